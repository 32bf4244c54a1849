//! The default output of `quorate status`: a headline, the problems in order of urgency, and counts.
//!
//! Invariant: it has at most 24 lines, whatever the size of the fleet.

use std::fmt;

use quorate_api::{on_call::WhyPage, status::StatusSnapshot};
use quorate_client::{
    ReplicaClient,
    answers::fetch_page,
    health::{Health, Problem, SEE_DETAILS, firing_policies},
    status::ReplicaStatusResult,
};
use quorate_documents::head::Mode;
use quorate_explain::text::format_count;
use quorate_runtime::http::client::HttpClient;

/// The number of problems that are listed. Each takes two lines.
const MAX_PROBLEMS: usize = 7;

/// The number of firing policies whose reason is shown.
const MAX_REASONS: usize = 3;

/// The length at which a line is cut.
const MAX_LINE_CHARS: usize = 160;

pub(super) struct StatusSummary<'a> {
    pub(super) lines: &'a [ReplicaStatusResult],
    /// For some of the firing policies, why they do not act or how far their plan has come.
    pub(super) reasons: Vec<String>,
}

impl<'a> StatusSummary<'a> {
    pub(super) async fn fetch(lines: &'a [ReplicaStatusResult], client: &HttpClient) -> Self {
        let mut summary = Self { lines, reasons: Vec::new() };
        let Some((url, status)) = (Health { lines }).median() else { return summary };
        let replica = ReplicaClient::new(client.clone(), url);
        for policy in firing_policies(status).take(MAX_REASONS) {
            let page = fetch_page::<WhyPage>(&replica, "/v1/why", &[("name", Some(policy.to_owned()))]).await;
            let Ok(WhyPage { explanations, .. }) = page else { break };
            summary.reasons.extend(
                explanations
                    .iter()
                    .find(|explanation| explanation.policy == policy)
                    .map(|explanation| format!("{policy}: {}", explanation.summary)),
            );
        }
        summary
    }
}

impl fmt::Display for StatusSummary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut write = |line: String| match line.char_indices().nth(MAX_LINE_CHARS) {
            Some(_) => writeln!(f, "{}...", String::from_iter(line.chars().take(MAX_LINE_CHARS - 3))),
            None => writeln!(f, "{line}"),
        };
        let health = Health { lines: self.lines };
        let Some((_, median)) = health.median() else {
            let errors = self
                .lines
                .iter()
                .filter_map(|line| Some(format!("{}: {}", line.url, line.response.as_ref().err()?)));
            errors.take(2 * MAX_PROBLEMS).try_for_each(|line| writeln!(f, "{line}"))?;
            return f.write_str("no replica answers");
        };
        let problems = health.problems(median);
        write(health.headline(median, &problems))?;
        for Problem { text, next, .. } in problems.iter().take(MAX_PROBLEMS) {
            write(format!("! {text}"))?;
            write(format!("    next: {next}"))?;
        }
        if let more @ 1.. = problems.len().saturating_sub(MAX_PROBLEMS) {
            write(format!("! {}: see {SEE_DETAILS}", format_count(more, "more problem")))?;
        }
        let ready = health.statuses().filter(|status| status.is_ready()).count();
        let asked = self.lines.len();
        let StatusSnapshot { quorum, replicas, epoch, cycle, targets, .. } = median;
        write(format!(
            "replicas  {ready} of {asked} ready; the quorum is {quorum} of {replicas}; epoch {epoch}, cycle {cycle}"
        ))?;
        let active = targets.iter().filter(|target| target.mode == Mode::Act).count();
        write(format!("targets   {}, of which {active} neither stopped nor waiting", targets.len()))?;
        write(format!(
            "policies  {}, of which {} firing",
            median.policies.count,
            firing_policies(median).count()
        ))?;
        self.reasons.iter().try_for_each(|reason| write(format!("    {reason}")))?;
        write!(f, "more: {SEE_DETAILS}, `quorate why NAME`, `quorate history`")
    }
}
