//! The cluster's health according to the replicas' status responses: their merged problems, and the overall level.
//!
//! Invariant: this module judges only what no replica can, which is who has answered.

use std::collections::{BTreeMap, BTreeSet};

use crate::status::ReplicaStatusResult;
use quorate_api::status::{ServiceLevel, StatusSnapshot};
use quorate_explain::problems::{
    Area, MergedProblem, Problem, ProblemKind, ProblemLine, Severity, Subject, merge, summarize,
};
use quorate_types::{CommitteeSize, UnixMillis};

const STARTING: &str = "running, but still starting: it has not seen all senders yet";

#[derive(Debug)]
pub struct Health {
    pub level: ServiceLevel,
    pub problems: Vec<MergedProblem>,
    /// Why a cluster without problems still protects nothing, as a headline.
    caveat: Option<&'static str>,
}

impl Health {
    /// Merges the problems that the replicas report, adds those that only the client can see (replicas that
    /// did not answer), and derives the overall level.
    #[must_use]
    pub fn assess(lines: &[ReplicaStatusResult]) -> Self {
        // An address that is listed twice counts once.
        let lines: BTreeMap<&str, &ReplicaStatusResult> =
            lines.iter().map(|line| (line.url.trim_end_matches('/'), line)).collect();
        // Each replica that answered is paired with its status.
        let answered =
            Vec::from_iter(lines.values().filter_map(|line| Some((*line, line.response.as_ref().ok()?))));
        let size = median_committee_size(&answered);

        let names = unique_names(&answered);
        let max_faults = size.map_or(0, CommitteeSize::max_faults);
        let mut problems = merge_problem_lists(&answered, &names, max_faults);

        let mut client_problems = unanswered(lines.values().copied(), &problems, &names);
        if let Some(size) = size {
            client_problems.extend(too_few_answers(answered.len(), lines.len(), size, &problems));
        }
        // No replica has reported these.
        problems.extend(client_problems.into_iter().map(|problem| MergedProblem { problem, reported_by: 0 }));
        Self {
            level: overall_level(&problems, answered.len(), size),
            problems,
            caveat: find_caveat(&answered),
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Problem> + Clone {
        self.problems.iter().map(|merged| &merged.problem)
    }

    /// Returns one line for each cause, the most urgent first.
    #[must_use]
    pub fn lines(&self, now: UnixMillis) -> Vec<ProblemLine<'_>> {
        summarize(self.iter(), now)
    }

    /// Returns the severity of the most urgent problem.
    #[must_use]
    pub fn severity(&self) -> Option<Severity> {
        self.iter().map(|problem| problem.severity).min()
    }

    /// Returns whether the replicas themselves work, whatever the state of policies, agents and sources.
    #[must_use]
    pub fn are_replicas_well(&self) -> bool {
        let is_about_replicas = |problem: &&Problem| {
            matches!(problem.kind.area(), Area::Replicas | Area::Clock | Area::Database | Area::Links)
        };
        // `Unconfirmed` stands for a problem of any kind that too few replicas report, so it does not count.
        let mut replica_problems =
            self.iter().filter(is_about_replicas).filter(|problem| problem.kind != ProblemKind::Unconfirmed);
        replica_problems.all(|problem| problem.level() == ServiceLevel::Full)
    }

    /// Returns whether a replica is starting, and nothing lowers the level except policies that lack data.
    fn is_only_starting(&self) -> bool {
        let mut causes = self.iter().filter(|problem| problem.level() != ServiceLevel::Full).peekable();
        let has_cause = causes.peek().is_some();
        self.caveat == Some(STARTING)
            && has_cause
            && causes.all(|problem| problem.kind == ProblemKind::PolicyBlind)
    }

    /// Returns the overall health in one line.
    #[must_use]
    pub fn headline(&self) -> &'static str {
        match (self.level, self.severity()) {
            (ServiceLevel::Holding, _) => "holding: no new plans are certified",
            (ServiceLevel::Blind, _) => "blind: telemetry is missing",
            (ServiceLevel::Degraded | ServiceLevel::Full, Some(Severity::Page)) => {
                "degraded: a problem needs a person now"
            }
            (ServiceLevel::Degraded, _) if self.is_only_starting() => {
                "degraded: quorate is starting, and its policies need about two minutes to get complete data"
            }
            (ServiceLevel::Degraded, _) => "degraded: the loop runs, but something is unavailable",
            (ServiceLevel::Full, Some(Severity::Warning)) => "running, but something needs attention",
            (ServiceLevel::Full, Some(Severity::Note) | None) => {
                self.caveat.unwrap_or("full: everything works")
            }
        }
    }
}

/// Returns the median of the committee sizes that the replicas report, which a faulty replica cannot decide.
fn median_committee_size(answered: &[(&ReplicaStatusResult, &StatusSnapshot)]) -> Option<CommitteeSize> {
    let mut sizes = Vec::from_iter(answered.iter().map(|(_, status)| status.replicas));
    sizes.sort_unstable();
    CommitteeSize::new(*sizes.get(sizes.len() / 2)?).ok()
}

/// Returns a name for each replica that answered. If two claim one name, their URLs identify them, so that
/// neither can impersonate the other.
fn unique_names<'a>(answered: &[(&'a ReplicaStatusResult, &'a StatusSnapshot)]) -> Vec<&'a str> {
    let mut names = Vec::new();
    for &(line, status) in answered {
        let is_unique = answered.iter().filter(|(_, other)| other.replica == status.replica).count() == 1;
        names.push(if is_unique { &*status.replica } else { &*line.url });
    }
    names
}

/// Merges the problem lists of the replicas that answered, which have these `names`.
///
/// A replica of an earlier release sends no list, so a less complete one is inferred from its status. If the
/// releases are mixed, the lists that were really sent take precedence.
fn merge_problem_lists(
    answered: &[(&ReplicaStatusResult, &StatusSnapshot)],
    names: &[&str],
    max_faults: usize,
) -> Vec<MergedProblem> {
    let mut all_lists = Vec::new();
    let mut sent_lists = Vec::new();
    for ((line, _), name) in answered.iter().zip(names) {
        let list = (*name, &line.problems[..]);
        all_lists.push(list);
        if !line.is_inferred {
            sent_lists.push(list);
        }
    }
    let mut problems = merge(&all_lists, max_faults);
    let has_mixed_releases = !sent_lists.is_empty() && sent_lists.len() < all_lists.len();
    if has_mixed_releases {
        prefer_sent_lists(&mut problems, merge(&sent_lists, max_faults));
    }
    problems
}

/// Returns a headline to show instead of "everything works" if a cluster without problems falls short: a
/// replica is still starting, there are no policies, or no replica can page anyone.
fn find_caveat(answered: &[(&ReplicaStatusResult, &StatusSnapshot)]) -> Option<&'static str> {
    if answered.iter().any(|(line, _)| !line.is_fully_ready()) {
        Some(STARTING)
    } else if answered.iter().all(|(_, status)| status.policies.count == 0) {
        Some("running, but it has no policies, so it acts on nothing")
    } else if answered.iter().all(|(line, _)| line.can_page == Some(false)) {
        Some("running, but a page would reach nobody: add a destination (docs/paging.md), or scrape /metrics")
    } else {
        None
    }
}

/// Corrects the merged `problems` of a cluster with mixed releases. Earlier releases cannot judge policies,
/// so they must not outvote newer ones. `sent` is merged from the newer replicas alone, and its problems that
/// page or concern a policy replace those in `problems`.
fn prefer_sent_lists(problems: &mut Vec<MergedProblem>, mut sent: Vec<MergedProblem>) {
    let is_about_policy = |problem: &Problem| matches!(problem.subject, Subject::Policy(_));
    sent.retain(|merged| merged.problem.severity == Severity::Page || is_about_policy(&merged.problem));
    let keys = BTreeSet::from_iter(sent.iter().map(|merged| merged.problem.key()));
    let has_page = sent.iter().any(|merged| merged.problem.severity == Severity::Page);
    let is_replaced = |problem: &Problem| {
        // Earlier releases do report a halted policy.
        let needs_newer_release = is_about_policy(problem) && problem.kind != ProblemKind::PolicyHalted;
        // `Unconfirmed` means that too few replicas report some problem, and `sent` now confirms one.
        let is_now_confirmed = problem.kind == ProblemKind::Unconfirmed && has_page;
        keys.contains(&problem.key()) || needs_newer_release || is_now_confirmed
    };
    problems.retain(|merged| !is_replaced(&merged.problem));
    problems.extend(sent);
    problems.sort_by_cached_key(|merged| merged.problem.key());
}

/// Returns a problem for each address without an answer. `names` are the replicas that did answer. `merged`
/// has the problems that they report, one of which may be the cause.
fn unanswered<'a>(
    lines: impl Iterator<Item = &'a ReplicaStatusResult>,
    merged: &[MergedProblem],
    names: &[&str],
) -> Vec<Problem> {
    let silent = Vec::from_iter(lines.filter_map(|line| Some((&line.url, line.response.as_ref().err()?))));
    let merged_problems = || merged.iter().map(|merged| &merged.problem);
    let is_down_and_silent = |problem: &&Problem| {
        problem.kind == ProblemKind::ReplicaDown && !names.contains(&problem.subject.name())
    };
    // A URL does not show its replica's name, so a `ReplicaDown` problem is the cause only if there is
    // exactly one, and exactly one silent URL. Otherwise the cause is a lost quorum, if there is one.
    let down = Vec::from_iter(merged_problems().filter(is_down_and_silent));
    let cause = if down.len() == 1 && silent.len() == 1 {
        Some(down[0])
    } else {
        merged_problems().find(|problem| problem.kind == ProblemKind::QuorumLost)
    };
    silent
        .into_iter()
        .map(|(url, error)| Problem {
            details: vec![error.message.clone()],
            caused_by: cause.map(Problem::key),
            ..Problem::new(ProblemKind::NoAnswer, Subject::Replica(url.clone()), "")
        })
        .collect()
}

/// Returns a problem if fewer than 2f + 1 replicas answered, because the honest ones may then be a minority.
/// `listed` is the number of replicas that were asked.
fn too_few_answers(
    answered: usize,
    listed: usize,
    size: CommitteeSize,
    merged: &[MergedProblem],
) -> Option<Problem> {
    let needed = size.honest_majority_size();
    let quorum_lost = ProblemKind::QuorumLost.about(Subject::Cluster);
    (answered < needed).then(|| Problem {
        // If every listed replica answered, the user listed only a few on purpose, such as their own.
        severity: if answered < listed { Severity::Page } else { Severity::Note },
        caused_by: merged.iter().any(|merged| merged.problem.key() == quorum_lost).then_some(quorum_lost),
        ..Problem::new(
            ProblemKind::TooFewAnswers,
            Subject::Cluster,
            format!("{answered} of the {needed} that are needed"),
        )
    })
}

/// Returns the worst service level among the problems. Replicas that sign nothing only degrade the cluster,
/// as long as a quorum of others is left.
fn overall_level(problems: &[MergedProblem], answered: usize, size: Option<CommitteeSize>) -> ServiceLevel {
    let is_not_signing = |problem: &&Problem| problem.kind == ProblemKind::NotSigning;
    let problems = || problems.iter().map(|merged| &merged.problem);
    let not_signing_count = problems().filter(is_not_signing).count();
    let some_replica_signs = answered > not_signing_count;
    let others_form_quorum = size.is_some_and(|size| size.replicas() >= size.quorum() + not_signing_count);
    let has_quorum = some_replica_signs && others_form_quorum;
    let level = |problem: &Problem| {
        if has_quorum && is_not_signing(&problem) { ServiceLevel::Degraded } else { problem.level() }
    };
    problems().map(level).max().unwrap_or_default()
}

/// Returns the replica with the median progress, and its address. Neither lagging nor claiming to be ahead
/// makes a replica the source of the summary.
#[must_use]
pub fn median_status(lines: &[ReplicaStatusResult]) -> Option<(&str, &StatusSnapshot)> {
    let answered = lines.iter().filter_map(|line| Some((line.url.as_str(), line.response.as_ref().ok()?)));
    let mut answered = Vec::from_iter(answered);
    answered.sort_by_key(|(_, status)| (status.epoch, status.cycle));
    answered.get(answered.len() / 2).copied()
}

pub fn firing_policies(status: &StatusSnapshot) -> impl Iterator<Item = &str> {
    let findings = status
        .findings
        .iter()
        .filter(|finding| !["capacity", "unconfirmed", "disputed"].contains(&finding.symptom.as_str()));
    findings.filter_map(|finding| finding.policy.as_deref())
}

#[cfg(test)]
mod tests {
    use super::{Health, MergedProblem, Problem, ProblemKind, STARTING, ServiceLevel, Subject};

    #[test]
    fn only_blind_policies_are_explained_by_a_start() {
        let is_explained = |caveat, kinds: &[ProblemKind]| {
            let to_problem = |kind: &ProblemKind| MergedProblem {
                problem: Problem::new(*kind, Subject::Policy("backlog".to_owned()), ""),
                reported_by: 1,
            };
            let problems = kinds.iter().map(to_problem).collect();
            Health { level: ServiceLevel::Degraded, problems, caveat }.headline().contains("is starting")
        };
        assert!(is_explained(Some(STARTING), &[ProblemKind::PolicyBlind]));
        assert!(!is_explained(None, &[ProblemKind::PolicyBlind]));
        assert!(!is_explained(Some(STARTING), &[ProblemKind::PolicyBlind, ProblemKind::NotRestored]));
    }
}
