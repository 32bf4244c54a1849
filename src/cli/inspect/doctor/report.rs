//! Collects and prints the results of `quorate doctor`.

use serde::Serialize;
use std::fmt::{self, Display};
use strum::IntoStaticStr;

use crate::{ExitCode, Failure, output::CliOutput};
use quorate_explain::text::{escape_line, format_count};

#[derive(Clone, Copy, PartialEq, Eq, Serialize, IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
enum Outcome {
    Ok,
    Warning,
    #[strum(serialize = "FAILED")]
    Failed,
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "check")]
struct Check {
    area: &'static str,
    outcome: Outcome,
    detail: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

#[derive(Default)]
pub(super) struct Report(Vec<Check>);

impl Report {
    pub(super) fn fail(&mut self, area: &'static str, detail: impl Display, next: impl Display) {
        self.0.push(Check {
            area,
            outcome: Outcome::Failed,
            detail: detail.to_string(),
            next: Some(next.to_string()),
        });
    }

    pub(super) fn warn(&mut self, area: &'static str, detail: impl Display, next: impl Display) {
        self.0.push(Check {
            area,
            outcome: Outcome::Warning,
            detail: detail.to_string(),
            next: Some(next.to_string()),
        });
    }

    pub(super) fn pass(&mut self, area: &'static str, detail: impl Display) {
        self.0.push(Check { area, outcome: Outcome::Ok, detail: detail.to_string(), next: None });
    }

    /// Records that the area is fine, unless it already has a result.
    pub(super) fn otherwise_pass(&mut self, area: &'static str, detail: impl Display) {
        if self.0.iter().all(|check| check.area != area) {
            self.pass(area, detail);
        }
    }

    /// Prints each check and the totals. Returns the exit code for the worst outcome.
    pub(super) fn print(&self, output: CliOutput) -> Result<ExitCode, Failure> {
        self.0.iter().try_for_each(|check| output.event(check))?;
        let count = |outcome| self.0.iter().filter(|check| check.outcome == outcome).count();
        let failed = count(Outcome::Failed);
        let warnings = count(Outcome::Warning);
        output.human_line(format_args!(
            "{}, {}",
            format_count(failed, "failure"),
            format_count(warnings, "warning")
        ))?;
        Ok(match (failed, warnings) {
            (0, 0) => ExitCode::Done,
            (0, _) => ExitCode::Degraded,
            _ => ExitCode::Failed,
        })
    }
}

impl Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<8} {:<10} {}", <&str>::from(self.outcome), self.area, escape_line(&self.detail))?;
        self.next.iter().try_for_each(|next| write!(f, "\n{:<19} next: {}", "", escape_line(next)))
    }
}
