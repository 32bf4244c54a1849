//! The default output of `quorate status`: a headline, the problems in order of urgency, and counts.
//!
//! Invariant: it has at most 24 lines, whatever the size of the fleet.

use std::fmt;

use super::problems::ProblemList;
use quorate_api::{on_call::WhyPage, status::StatusSnapshot};
use quorate_client::{
    ReplicaClient,
    answers::fetch_page,
    health::{Health, firing_policies, median_status},
    status::ReplicaStatusResult,
};
use quorate_runtime::{clock::wall_clock, http::client::HttpClient};

/// The number of lines that the problems may take.
const MAX_PROBLEM_LINES: usize = 15;
/// The number of consequences and details that are shown for each cause.
const MAX_DETAILS: usize = 3;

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
    /// Builds the summary, and asks one replica to explain the first few firing policies.
    pub(super) async fn fetch(lines: &'a [ReplicaStatusResult], client: &HttpClient) -> Self {
        let mut summary = Self { lines, reasons: Vec::new() };
        let Some((url, status)) = median_status(lines) else { return summary };
        let replica = ReplicaClient::new(client.clone(), url);
        for policy in firing_policies(status).take(MAX_REASONS) {
            let page = fetch_page::<WhyPage>(&replica, "/v1/why", &[("name", Some(policy.to_owned()))]).await;
            // The reasons are optional, so the first failure ends the requests.
            let Ok(WhyPage { explanations, .. }) = page else { break };
            if let Some(explanation) = explanations.iter().find(|explanation| explanation.policy == policy) {
                summary.reasons.push(format!("{policy}: {}", explanation.summary));
            }
        }
        summary
    }
}

impl fmt::Display for StatusSummary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut write_clipped = |line: String| {
            if line.chars().count() <= MAX_LINE_CHARS {
                return writeln!(f, "{line}");
            }
            let start = String::from_iter(line.chars().take(MAX_LINE_CHARS - "...".len()));
            writeln!(f, "{start}...")
        };
        let health = Health::assess(self.lines);
        let list = ProblemList {
            health: &health,
            now: wall_clock(),
            max_lines: MAX_PROBLEM_LINES,
            max_details: MAX_DETAILS,
        };
        // The counts come from the replica with the median progress, so a lagging or lying one cannot skew
        // them.
        let Some((_, median)) = median_status(self.lines) else {
            return write_no_answer(f, self.lines);
        };

        list.to_string().lines().try_for_each(|line| write_clipped(line.to_owned()))?;
        let ready = self.lines.iter().filter(|line| line.is_ready()).count();
        let asked = self.lines.len();
        let StatusSnapshot { quorum, replicas, targets, .. } = median;
        let needed =
            if *replicas > 1 { format!("; the quorum is {quorum} of {replicas}") } else { String::new() };
        write_clipped(format!("replicas  {ready} of {asked} ready{needed}"))?;
        let stopped = targets.iter().filter(|target| !target.stopped_by.is_empty()).count();
        write_clipped(format!("targets   {}, of which {stopped} stopped", targets.len()))?;
        write_clipped(format!(
            "policies  {}, of which {} firing",
            median.policies.count,
            firing_policies(median).count()
        ))?;
        self.reasons.iter().try_for_each(|reason| write_clipped(format!("    {reason}")))?;
        write!(f, "more: `quorate status --details`, `quorate why NAME`, `quorate history`")
    }
}

/// Writes the summary of a cluster in which no replica answers, with the first errors.
fn write_no_answer(f: &mut fmt::Formatter<'_>, lines: &[ReplicaStatusResult]) -> fmt::Result {
    writeln!(f, "no replica answers")?;
    let errors = lines.iter().filter_map(|line| Some((&line.url, line.response.as_ref().err()?)));
    for (url, error) in errors.take(MAX_PROBLEM_LINES) {
        writeln!(f, "      - {url}: {error}")?;
    }
    f.write_str("      next: check the addresses, that the replicas run, and that your key or token is valid")
}
