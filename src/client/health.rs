//! Derives the headline and the problems, in order of urgency, from the replicas' status responses.
//!
//! Invariant: one replica's claims add only a few problems of each kind.

use std::collections::{BTreeMap, BTreeSet};

use crate::status::{ReplicaStatusResult, overall_health};
use quorate_api::{
    on_call::{ReviewItem, review_items},
    status::{BlockedPolicyStatus, NotReadyReason, ServiceLevel, SourceStatus, StatusSnapshot, TargetStatus},
};
use quorate_explain::text::{describe_stop_details, format_count, format_date};
use quorate_types::{Millis, UnixMillis};

/// How long before a TLS certificate, a token or the root expires the status starts to warn about it. This
/// leaves enough time to get a new one.
pub const EXPIRY_WARNING_PERIOD: Millis = Millis::from_secs(21 * 86_400);

/// The number of problems of one kind that are listed.
const MAX_PER_KIND: usize = 2;

pub const SEE_DETAILS: &str = "`quorate status --details`";

/// The cluster's health according to these responses.
#[derive(Clone, Copy, Debug)]
pub struct Health<'a> {
    pub lines: &'a [ReplicaStatusResult],
}

#[derive(Debug)]
pub struct Problem {
    pub text: String,
    pub next: String,
    /// The number of replicas that report it, if it is about those replicas themselves.
    pub reporters: Option<usize>,
}

impl Problem {
    pub const fn new(text: String, next: String) -> Self {
        Self { text, next, reporters: None }
    }
}

impl<'a> Health<'a> {
    pub fn statuses(&self) -> impl Iterator<Item = &'a StatusSnapshot> + use<'a> {
        self.lines.iter().filter_map(|line| line.response.as_ref().ok())
    }

    /// Returns the replica with the median progress, and its address. Neither lagging nor claiming to be ahead
    /// makes a replica the source of the summary.
    pub fn median(&self) -> Option<(&'a str, &'a StatusSnapshot)> {
        let answered =
            self.lines.iter().filter_map(|line| Some((line.url.as_str(), line.response.as_ref().ok()?)));
        let mut answered = Vec::from_iter(answered);
        answered.sort_by_key(|(_, status)| (status.epoch, status.cycle));
        answered.get(answered.len() / 2).copied()
    }

    /// Returns one problem for each distinct text that `texts` gives for the replicas, with those replicas.
    fn grouped(&self, next: &str, texts: impl Fn(&StatusSnapshot) -> Vec<String>) -> Vec<Problem> {
        let mut replicas: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for status in self.statuses() {
            BTreeSet::from_iter(texts(status))
                .into_iter()
                .for_each(|text| replicas.entry(text).or_default().push(&status.replica));
        }
        let problem = |(text, replicas): (String, Vec<&str>)| Problem {
            text: format!("{}: {text}", shorten(&replicas)),
            next: next.to_owned(),
            reporters: Some(replicas.len()),
        };
        // A few lines of each kind, the most widely reported first, so that one replica cannot fill the screen.
        let mut replicas = Vec::from_iter(replicas);
        replicas.sort_by_key(|(_, replicas)| std::cmp::Reverse(replicas.len()));
        let omitted = replicas.len().saturating_sub(MAX_PER_KIND);
        let mut problems = Vec::from_iter(replicas.into_iter().take(MAX_PER_KIND).map(problem));
        if let Some(Problem { next, .. }) = problems.last_mut().filter(|_| omitted > 0) {
            *next += &format!("; --details lists {omitted} more of this kind");
        }
        problems
    }

    /// Returns the overall health in one line.
    pub fn headline(&self, median: &StatusSnapshot, problems: &[Problem]) -> String {
        let blind = median.hindered.iter().filter(|policy| lacks_data(policy)).count();
        match overall_health(self.lines).0 {
            ServiceLevel::Holding => "holding: no new plans are certified".to_owned(),
            ServiceLevel::Blind => "blind: telemetry is missing".to_owned(),
            ServiceLevel::Degraded => "degraded: the loop runs, but something is unavailable".to_owned(),
            ServiceLevel::Full if blind > 0 => {
                format!("running, but without data for {}", format_count(blind, "policy"))
            }
            ServiceLevel::Full if problems.is_empty() => "full: everything works".to_owned(),
            ServiceLevel::Full => "running, but something needs attention".to_owned(),
        }
    }

    /// Returns the problems, the most urgent first.
    pub fn problems(&self, median: &StatusSnapshot) -> Vec<Problem> {
        let not_ready = |is_quorum: bool| {
            move |status: &StatusSnapshot| {
                let reasons = status
                    .not_ready
                    .iter()
                    .filter(|cause| (cause.reason == NotReadyReason::NoQuorum) == is_quorum);
                reasons.map(|cause| format!("not ready: {}", cause.detail)).collect()
            }
        };
        let mut problems = self.grouped(
            "start or reconnect the missing replicas; docs/recovery.md covers a lost quorum",
            not_ready(true),
        );
        problems.extend(self.grouped("`quorate status --details`, then docs/runbooks.md", |status| {
            let alarms = status.alarms.iter().map(|alarm| {
                format!("alarm {} caused by {}: {}", alarm.kind.as_str(), alarm.replica, alarm.detail)
            });
            alarms.chain(status.recovery_alarm.iter().map(|alarm| format!("alarm: {alarm}"))).collect()
        }));
        problems.extend(self.grouped("`quorate evidence list`", |status| {
            status
                .evidence
                .iter()
                .map(|proof| format!("holds evidence against {}: {}", proof.replica, proof.kind.as_str()))
                .collect()
        }));
        let silent = self.lines.iter().filter_map(|line| Some((&line.url, line.response.as_ref().err()?)));
        problems.extend(silent.map(|(url, error)| {
            Problem::new(
                format!("{url}: {error}"),
                "check that this replica runs and is reachable".to_owned(),
            )
        }));
        problems.extend(self.grouped("docs/runbooks.md has the steps for each cause", not_ready(false)));
        // Targets, policies and replicas that are not ready have their own, more specific lines.
        let is_covered = |what: &&String| {
            ["the agent", "a receipt", "control of", "the policy", "a usable reading"]
                .iter()
                .any(|start| what.starts_with(start))
        };
        problems.extend(self.grouped(SEE_DETAILS, |status| {
            let lacking = status.without.iter().skip(status.not_ready.len()).filter(|what| !is_covered(what));
            lacking.map(|what| format!("lacks {what}")).collect()
        }));
        problems.extend(self.grouped("`quorate replica list`", conduct_problems));
        problems.extend(target_problems(median));
        problems.extend(policy_problems(median));
        problems.extend(review_problem(median));
        problems.extend(self.grouped(SEE_DETAILS, |status| {
            let sources = status.sources.iter().flat_map(|source| {
                source
                    .quota_loss()
                    .map(|loss| loss.to_string())
                    .into_iter()
                    .chain(SourceStatus::rejected_points_warning(source))
            });
            let gap = status
                .store
                .gap
                .map(|gap| format!("its database lacks heights {} to {}", gap.first, gap.last));
            sources.chain(status.vitals.iter().filter_map(|vital| vital.warning.clone())).chain(gap).collect()
        }));
        problems.extend(self.grouped("renew it; see docs/operations.md", expiry_problems));
        problems
    }
}

fn expiry_problems(status: &StatusSnapshot) -> Vec<String> {
    let is_known = status.agreed_time_ms != UnixMillis::ZERO;
    let soon = status
        .expires
        .iter()
        .filter(|expiry| is_known && expiry.at_ms.since(status.agreed_time_ms) <= EXPIRY_WARNING_PERIOD);
    let verb = |at| if at <= status.agreed_time_ms { "expired" } else { "expires" };
    soon.map(|expiry| format!("the {} {} on {}", expiry.what, verb(expiry.at_ms), format_date(expiry.at_ms)))
        .collect()
}

fn conduct_problems(status: &StatusSnapshot) -> Vec<String> {
    let Some(conduct) = &status.conduct else { return Vec::new() };
    let level = conduct.threat.level;
    let mut problems = Vec::from_iter(
        (level > quorate_knowledge::conduct::ThreatLevel::Low)
            .then(|| format!("the threat level is {level}")),
    );
    problems.extend(conduct.reach.problems());
    let answered = conduct.replicas.iter().filter(|summary| !summary.responses.is_empty());
    problems.extend(answered.map(|summary| {
        format!("replica {}: {}", summary.replica, summary.format_responses(conduct.settings.respond))
    }));
    let drill = conduct.drill.as_ref().filter(|record| record.end.is_none());
    problems.extend(drill.map(|record| format!("a drill is running: {}", record.drill)));
    problems
}

pub fn firing_policies(status: &StatusSnapshot) -> impl Iterator<Item = &str> {
    let findings = status
        .findings
        .iter()
        .filter(|finding| !["capacity", "unconfirmed", "disputed"].contains(&finding.symptom.as_str()));
    findings.filter_map(|finding| finding.policy.as_deref())
}

/// Lists the first two names, and counts the others.
fn shorten(names: &[&str]) -> String {
    match names {
        [first, second, rest @ ..] if rest.len() > 2 => format!("{first}, {second} and {} more", rest.len()),
        _ => names.join(", "),
    }
}

fn target_problems(status: &StatusSnapshot) -> impl Iterator<Item = Problem> {
    type TargetRule = (fn(&TargetStatus) -> bool, [&'static str; 2], &'static str);
    const STOPPED: [&str; 2] = ["is stopped", "are stopped"];
    let rules: [TargetRule; 7] = [
        (
            |target| target.unreadable_since_ms.is_some(),
            ["cannot be read by its agent", "cannot be read by their agents"],
            "read the agent's log",
        ),
        (
            |target| target.agent_silent_since_ms.is_some() && target.unreadable_since_ms.is_none(),
            ["has no live agent", "have no live agent"],
            "start the agent, or read its log",
        ),
        (
            |target| target.unapplied_since_ms.is_some(),
            ["has a plan without a receipt", "have plans without a receipt"],
            "`quorate why NAME`",
        ),
        (
            |target| target.backoff_until_ms.is_some(),
            ["is in backoff after a failed plan", "are in backoff after failed plans"],
            "`quorate history --target NAME`",
        ),
        (
            |target| target.contested.is_some(),
            ["keeps being reset from outside", "keep being reset from outside"],
            "remove the cause, then `quorate resume --target NAME`",
        ),
        (
            |target| target.contradicted_since_ms.is_some(),
            ["is contradicted by its metrics", "are contradicted by their metrics"],
            "`quorate why NAME`",
        ),
        (|target| !target.stopped_by.is_empty(), STOPPED, "`quorate resume --target NAME` when it is safe"),
    ];
    rules.into_iter().filter_map(|(applies, texts, next)| {
        let targets = Vec::from_iter(status.targets.iter().filter(|target| applies(target)));
        let names = Vec::from_iter(targets.iter().map(|target| target.target.as_str()));
        let next = next.replace("NAME", names.first()?);
        let text = texts[usize::from(names.len() > 1)];
        let stops = targets.iter().filter(|_| texts == STOPPED).flat_map(|target| &target.stopped_by);
        let stops = stops.filter(|stop| stop.reason.is_some() || stop.until_ms.is_some());
        let details: BTreeSet<String> = stops
            .map(|stop| {
                format!(
                    "; by {}{}",
                    stop.operator,
                    describe_stop_details(stop.until_ms, stop.reason.as_deref())
                )
            })
            .collect();
        let details: String = details.into_iter().take(3).collect();
        Some(Problem::new(
            format!("{} {text}: {}{details}", format_count(names.len(), "target"), shorten(&names)),
            next,
        ))
    })
}

/// Returns whether a policy cannot see its symptom, because it has no usable reading.
pub fn lacks_data(policy: &BlockedPolicyStatus) -> bool {
    policy.prevents_detection() || ["never_seen", "no_samples"].contains(&policy.by.as_str())
}

fn policy_problems(status: &StatusSnapshot) -> impl Iterator<Item = Problem> {
    let mut groups: BTreeMap<&str, Vec<&BlockedPolicyStatus>> = BTreeMap::new();
    for policy in &status.hindered {
        let what = match policy.by.as_str() {
            _ if lacks_data(policy) => "blind",
            "halted" | "keeps_failing" => "suspended",
            "bottleneck" | "at_maximum" => "limited",
            _ => continue,
        };
        groups.entry(what).or_default().push(policy);
    }
    groups.into_iter().map(|(what, policies)| {
        let names = Vec::from_iter(policies.iter().map(|policy| policy.policy.as_str()));
        let text = match policies[..] {
            [one] => format!("policy {} is {what}: {}", one.policy, one.detail),
            _ => format!("{} policies are {what}: {}", names.len(), shorten(&names)),
        };
        Problem::new(text, format!("`quorate why {}`", names[0]))
    })
}

pub fn review_problem(status: &StatusSnapshot) -> Option<Problem> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for item in review_items(status).values() {
        let noun = match item {
            ReviewItem::Motion { .. } => "motion",
            ReviewItem::PolicyChange { .. } => "policy change",
            ReviewItem::Plan { .. } => "plan",
        };
        *counts.entry(noun).or_default() += 1;
    }
    counts.extend((status.waiting_proposals > 0).then_some(("proposal", status.waiting_proposals)));
    let counts = Vec::from_iter(counts.into_iter().map(|(noun, count)| format_count(count, noun))).join(", ");
    (!counts.is_empty()).then(|| {
        Problem::new(
            format!("waiting for operators: {counts}"),
            "`quorate review --operator-key FILE`".to_owned(),
        )
    })
}
