//! Turns a list of problems into one line for each cause, for people.
//!
//! Invariant: every problem belongs to exactly one line, which is as severe as its most severe problem.

use std::collections::{BTreeMap, BTreeSet};

use super::{Problem, ProblemKey, ProblemKind, Severity};
use crate::text::{format_date, format_time};
use quorate_types::{Millis, UnixMillis};

/// The number of problems of one kind from which they share a line.
const MIN_GROUPED: usize = 3;
/// The number of causes on one line that get details of their own.
const MAX_NAMED: usize = 40;
/// The age up to which a time is shown without its date.
const RECENT: Millis = Millis::from_secs(12 * 3600);
/// The length of the longest chain of causes that is followed. A faulty replica could send a cycle.
const MAX_CHAIN: usize = 8;

/// One cause with its consequences, or several causes of one kind.
#[derive(Clone, Debug)]
pub struct ProblemLine<'a> {
    pub severity: Severity,
    pub headline: String,
    /// The headlines of the consequences, the most severe first, and then the details.
    pub details: Vec<String>,
    pub next: String,
    /// The causes, and then the consequences.
    pub problems: Vec<&'a Problem>,
}

impl<'a> ProblemLine<'a> {
    /// Returns the first cause.
    #[must_use]
    pub fn cause(&self) -> &'a Problem {
        self.problems[0]
    }
}

impl Problem {
    /// Returns the summary, the start and the cause. The start is left out if the time `now` is not given.
    #[must_use]
    pub fn headline(&self, now: Option<UnixMillis>) -> String {
        let since = self.since_ms.zip(now).map(|(since, now)| {
            format!(
                " since {}",
                if now.since(since) < RECENT { format_time(since) } else { format_date(since) }
            )
        });
        let separator = if self.cause.is_empty() { "" } else { ": " };
        format!("{}{}{separator}{}", self.summary, since.unwrap_or_default(), self.cause)
    }
}

/// Returns one line for each root cause among `problems`, with its consequences as details, the most urgent
/// first. Many root causes of the same kind share a line.
pub fn summarize<'a>(
    problems: impl IntoIterator<Item = &'a Problem>,
    now: UnixMillis,
) -> Vec<ProblemLine<'a>> {
    let mut causes = group_by_root_cause(problems);
    causes.sort_by_key(|cause| cause.severity);
    let mut lines = Vec::new();
    // Root causes of the same kind and severity share a line if there are enough of them.
    for alike in
        causes.chunk_by(|one, next| one.severity == next.severity && one.problem.kind == next.problem.kind)
    {
        for group in alike.chunks(group_size(alike.len())) {
            let causes = Vec::from_iter(group.iter().map(|cause| cause.problem));
            let consequences = group.iter().flat_map(|cause| &cause.consequences).copied().collect();
            lines.push(build_line(group[0].severity, causes, consequences, now));
        }
    }
    lines
}

/// Returns each root cause among `problems` with its consequences, in the order of their keys.
fn group_by_root_cause<'a>(problems: impl IntoIterator<Item = &'a Problem>) -> Vec<RootCause<'a>> {
    let by_key: BTreeMap<ProblemKey, &Problem> =
        problems.into_iter().map(|problem| (problem.key(), problem)).collect();
    let mut consequences: BTreeMap<&ProblemKey, Vec<&Problem>> = BTreeMap::new();
    for (key, problem) in &by_key {
        // A problem in a cycle of causes is its own root.
        let root = root_cause(key, &by_key).unwrap_or(key);
        let of_root = consequences.entry(root).or_default();
        if root != key {
            of_root.push(*problem);
        }
    }
    Vec::from_iter(consequences.into_iter().map(|(key, consequences)| {
        let cause = by_key[key];
        // A line is as urgent as its most urgent problem, which has the lowest `Severity`.
        let severity =
            consequences.iter().map(|problem| problem.severity).fold(cause.severity, Severity::min);
        RootCause { severity, problem: cause, consequences }
    }))
}

/// A problem that no other problem causes, with all that follow from it.
struct RootCause<'a> {
    /// The most urgent severity among the problem and its consequences.
    severity: Severity,
    problem: &'a Problem,
    consequences: Vec<&'a Problem>,
}

const fn group_size(alike: usize) -> usize {
    if alike >= MIN_GROUPED { alike } else { 1 }
}

/// Follows the causes of a problem to the first one that has none. Returns `None` if they form a cycle.
pub(super) fn root_cause<'a>(
    key: &'a ProblemKey,
    by_key: &'a BTreeMap<ProblemKey, &Problem>,
) -> Option<&'a ProblemKey> {
    let cause_of =
        |key: &ProblemKey| by_key[key].caused_by.as_ref().filter(|cause| by_key.contains_key(*cause));
    let mut chain = std::iter::successors(Some(key), |key| cause_of(key)).take(MAX_CHAIN);
    chain.find(|key| cause_of(key).is_none())
}

/// Builds the line for one cause, or several of one kind. Its details list the consequences, and then the
/// causes.
fn build_line<'a>(
    severity: Severity,
    causes: Vec<&'a Problem>,
    mut consequences: Vec<&'a Problem>,
    now: UnixMillis,
) -> ProblemLine<'a> {
    consequences.sort_by_key(|problem| (problem.severity, problem.kind));
    let details = line_details(&causes, &consequences, now);
    let headline = group_headline(&causes, now);
    let first = causes[0];
    let next = if causes.iter().all(|cause| cause.next == first.next) {
        first.next.clone()
    } else if let Some(pattern) =
        causes.iter().find(|cause| cause.kind == ProblemKind::Stopped && cause.subject.name().ends_with('*'))
    {
        // `--target` accepts no pattern, so the pattern's own next step, which lifts all stops, is used.
        pattern.next.clone()
    } else {
        format!("for each of them: {}", first.kind.next_step("NAME"))
    };
    ProblemLine { severity, headline, details, next, problems: [causes, consequences].concat() }
}

/// Returns a line's details without duplicates: the headlines of the consequences, then the first few causes
/// with their details, then the details of the first few consequences. `consequences` must be sorted.
fn line_details(causes: &[&Problem], consequences: &[&Problem], now: UnixMillis) -> Vec<String> {
    let mut details = Vec::new();
    // Consequences of the same severity and kind share a headline if there are enough of them.
    for alike in consequences.chunk_by(|one, next| (one.severity, one.kind) == (next.severity, next.kind)) {
        for group in alike.chunks(group_size(alike.len())) {
            details.push(group_headline(group, now));
        }
    }
    for cause in causes.iter().take(MAX_NAMED) {
        // The headline of a single cause is already that of the line.
        if causes.len() > 1 {
            details.push(cause.headline(Some(now)));
        }
        details.extend_from_slice(&cause.details);
    }
    for consequence in consequences.iter().take(MIN_GROUPED) {
        details.extend_from_slice(&consequence.details);
    }
    let mut seen = BTreeSet::new();
    details.retain(|detail| seen.insert(detail.clone()));
    details
}

/// Returns the headline of one problem, or of several of one kind. `problems` must have one element or at
/// least three, because two would end in "and 0 more".
fn group_headline(problems: &[&Problem], now: UnixMillis) -> String {
    let [first, second, rest @ ..] = problems else { return problems[0].headline(Some(now)) };
    // "1 more" would be no shorter than the name.
    let others = match rest {
        [third] => third.subject.name().to_owned(),
        _ => format!("{} more", rest.len()),
    };
    let summary = first.kind.summary_of_many(problems.len());
    format!("{summary}: {}, {} and {others}", first.subject.name(), second.subject.name())
}
