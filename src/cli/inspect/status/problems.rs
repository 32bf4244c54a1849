//! The headline and the problems, as both views of `quorate status` show them.

use std::fmt;

use quorate_client::health::Health;
use quorate_explain::{problems::Severity, text::format_count};
use quorate_types::UnixMillis;

/// The output lines that every cause takes: its headline and its next step.
const LINES_PER_CAUSE: usize = 2;

/// Displays the overall health, and then the most urgent causes with their details and next steps.
pub(super) struct ProblemList<'a> {
    pub(super) health: &'a Health,
    pub(super) now: UnixMillis,
    /// The number of output lines that the causes may take.
    pub(super) max_lines: usize,
    /// The number of details that are shown for each cause.
    pub(super) max_details: usize,
}

impl fmt::Display for ProblemList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.health.headline())?;
        let causes = self.health.lines(self.now);
        let mut lines_left = self.max_lines;
        for (index, cause) in causes.iter().enumerate() {
            let Some(spare_lines) = lines_left.checked_sub(LINES_PER_CAUSE) else {
                let more = format_count(causes.len() - index, "more problem");
                return writeln!(f, "{more}: run `quorate status -o jsonl` to list all of them");
            };
            // Details are optional, and must not push out the causes that follow.
            let later_causes = causes.len() - index - 1;
            let lines_for_details = spare_lines.saturating_sub(LINES_PER_CAUSE * later_causes);
            let detail_count = cause.details.len().min(self.max_details).min(lines_for_details);
            lines_left = spare_lines - detail_count;
            let mark = match cause.severity {
                Severity::Page => "PAGE",
                Severity::Warning => "warn",
                Severity::Note => "note",
            };
            writeln!(f, "{mark}  {}", cause.headline)?;
            cause.details[..detail_count].iter().try_for_each(|detail| writeln!(f, "      - {detail}"))?;
            writeln!(f, "      next: {}", cause.next)?;
        }
        Ok(())
    }
}
