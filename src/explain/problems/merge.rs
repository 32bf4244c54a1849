//! The one rule by which clients merge the replicas' lists of problems. `dashboards/alerts.yml` states it in PromQL.
//!
//! Invariant: if 2f + 1 replicas answer, f of them can neither hide a problem that the others report, nor add one
//! that is not about themselves. With fewer answers they still cannot hide one.

use serde::Serialize;
use std::collections::BTreeMap;

use super::{Problem, ProblemKey, ProblemKind, ServiceLevel, Severity, Subject, kind::Paging};

/// The number of a replica's unconfirmed problems that are quoted.
const MAX_QUOTED: usize = 3;

/// A problem of the merged list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MergedProblem {
    #[serde(flatten)]
    pub problem: Problem,
    /// The number of replicas that report it. It is 0 if the client has found it.
    pub reported_by: usize,
}

/// One replica's name and its version of a problem.
type Version<'a> = (&'a str, &'a Problem);

/// Merges the problem lists of the named replicas into one. A problem is listed if enough replicas report it,
/// or if only its own replica can observe it. Other serious claims are summarized in one problem for each
/// replica that made them. The committee tolerates `max_faults` (f) faulty replicas.
#[must_use]
pub fn merge(lists: &[(&str, &[Problem])], max_faults: usize) -> Vec<MergedProblem> {
    // Normally f + 1 reports are needed, because they include a correct replica's. If fewer than 2f + 1
    // replicas answer, all but f of them are enough, so that f faulty ones cannot hide a problem. With f = 1,
    // that is two reports if three or four replicas answer, and one report if only one or two do.
    let needed = lists.len().saturating_sub(max_faults).clamp(1, max_faults + 1);
    let mut shared: BTreeMap<ProblemKey, Vec<Version<'_>>> = BTreeMap::new();
    let mut merged = Vec::new();
    for (replica, problems) in lists {
        merged.extend(local_problems(replica, problems));
        let others = problems.iter().filter(|problem| !is_local(problem));
        // The map removes duplicates, so that one replica cannot confirm its own claim.
        for (key, problem) in BTreeMap::from_iter(others.map(|problem| (problem.key(), problem))) {
            shared.entry(key).or_default().push((replica, problem));
        }
    }
    let mut unconfirmed: BTreeMap<&str, Vec<&Problem>> = BTreeMap::new();
    for versions in shared.values() {
        if versions.len() >= needed {
            merged.push(MergedProblem { problem: combine(versions, needed), reported_by: versions.len() });
        } else {
            // An unconfirmed claim is listed only if it would lower the service level.
            for (replica, problem) in
                versions.iter().filter(|(_, problem)| problem.level() > ServiceLevel::Full)
            {
                unconfirmed.entry(replica).or_default().push(problem);
            }
        }
    }
    for (replica, claims) in unconfirmed {
        let problem = unconfirmed_claims(replica, &claims, &merged);
        merged.push(MergedProblem { problem, reported_by: 1 });
    }
    merged.sort_by_cached_key(|listed| listed.problem.key());
    merged
}

/// Returns whether only the reporting replica can observe the problem, so that it needs no confirmation.
fn is_local(problem: &Problem) -> bool {
    problem.kind.is_local() && matches!(problem.subject, Subject::Replica(_))
}

/// Returns the problems that only `replica` itself can observe, one of each kind.
fn local_problems(replica: &str, problems: &[Problem]) -> Vec<MergedProblem> {
    let local = problems.iter().filter(|problem| is_local(problem));
    let by_kind = BTreeMap::from_iter(local.map(|problem| (problem.kind, problem)));
    by_kind
        .values()
        .map(|problem| MergedProblem { problem: about_itself(replica, problem), reported_by: 1 })
        .collect()
}

/// Returns the problem of a replica whose claims too few others confirm. Its cause is looked up in `merged`.
fn unconfirmed_claims(replica: &str, claims: &[&Problem], merged: &[MergedProblem]) -> Problem {
    let subject = Subject::Replica(replica.to_owned());
    let describe = |claim: &&Problem| {
        let detail = claim.details.first().map_or_default(|detail| format!(" ({detail})"));
        quote(replica, &format!("{}{detail}", claim.headline(None)))
    };
    let mut problem = Problem::new(ProblemKind::Unconfirmed, subject.clone(), "");
    problem.details = claims.iter().take(MAX_QUOTED).map(describe).collect();
    let causes = [ProblemKind::ReplicaDown, ProblemKind::NotSigning, ProblemKind::WrongClock];
    let is_listed = |key: &ProblemKey| merged.iter().any(|listed| listed.problem.key() == *key);
    problem.caused_by = causes.into_iter().map(|kind| kind.about(subject.clone())).find(is_listed);
    problem
}

/// Rebuilds a replica's claim about itself, so that it cannot read as a statement about anything else.
fn about_itself(replica: &str, claim: &Problem) -> Problem {
    let mut problem = Problem::new(claim.kind, Subject::Replica(replica.to_owned()), &claim.cause);
    // A single replica can cause a page only with a kind that pages at once anyway.
    if claim.severity == Severity::Page && claim.kind.paging() == Paging::AtOnce {
        problem.severity = Severity::Page;
    }
    Problem { since_ms: claim.since_ms, details: claim.details.clone(), ..problem }
}

/// Combines the versions of one problem that at least `needed` replicas have reported. A cause or details
/// that fewer than `needed` of them share are quoted as one replica's claim. Other texts without such
/// agreement are dropped.
fn combine(versions: &[Version<'_>], needed: usize) -> Problem {
    let (_, first) = versions[0];
    let mut problem = Problem::new(first.kind, first.subject.clone(), "");
    let mut severities: Vec<Severity> = versions.iter().map(|(_, version)| version.severity).collect();
    severities.sort_unstable();
    // The most urgent sorts first, so this is the most urgent severity that at least `needed` versions reach.
    problem.severity = severities[needed - 1];
    let mut times = Vec::from_iter(versions.iter().filter_map(|(_, version)| version.since_ms));
    times.sort_unstable();
    // The median limits the effect of a wrong time.
    problem.since_ms = times.get(times.len() / 2).copied();
    // Without agreement, these three fields keep the defaults of the kind.
    if let Ok(caused_by) = agreed(versions, needed, |version| &version.caused_by) {
        problem.caused_by.clone_from(caused_by);
    }
    if let Ok(summary) = agreed(versions, needed, |version| &version.summary) {
        problem.summary.clone_from(summary);
    }
    if let Ok(next) = agreed(versions, needed, |version| &version.next) {
        problem.next.clone_from(next);
    }
    match agreed(versions, needed, |version| &version.cause) {
        Ok(cause) => problem.cause.clone_from(cause),
        Err((replica, cause)) => problem.details.push(quote(replica, cause)),
    }
    match agreed(versions, needed, |version| &version.details) {
        Ok(details) => problem.details.extend_from_slice(details),
        Err((replica, details)) => {
            problem.details.extend(details.iter().take(MAX_QUOTED).map(|detail| quote(replica, detail)));
        }
    }
    problem
}

/// Returns the most frequent value of a field. If fewer than `needed` versions have it, returns it as an error,
/// with a replica that has it.
fn agreed<'a, T: PartialEq>(
    versions: &[Version<'a>],
    needed: usize,
    field: fn(&Problem) -> &T,
) -> Result<&'a T, (&'a str, &'a T)> {
    let count = |value: &T| versions.iter().filter(|(_, other)| field(other) == value).count();
    let values = versions.iter().map(|&(replica, version)| (replica, field(version)));
    let (replica, value) = values.max_by_key(|(_, value)| count(value)).expect("a problem has a version");
    if count(value) >= needed { Ok(value) } else { Err((replica, value)) }
}

fn quote(replica: &str, text: &str) -> String {
    format!("according to {replica}: {text}")
}
