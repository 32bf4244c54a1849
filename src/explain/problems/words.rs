//! Describes a problem to someone who has never read quorate's manual. A policy's own problems bring their words along.
//!
//! Invariant: a title starts with the broken thing, and uses none of quorate's own terms.

use super::{Problem, ProblemKind as Kind, Subject};
use crate::text::{capitalize, name_target};
use quorate_documents::{genesis::Genesis, policy::split_instance_name};
use quorate_paging::Message;

const STOPPED: &str =
    "Until this ends, quorate notices no broken pipeline and changes nothing. Your pipelines keep running.";
const UNWATCHED: &str =
    "Until the data is back, quorate cannot tell whether these are healthy, and will not help them.";
const NOT_FIXED: &str = "Until it is back, quorate cannot change anything there.";

pub(super) fn describe(problem: &Problem, genesis: Option<&Genesis>) -> Message {
    let thing = name_thing(problem, genesis);
    let (wrong, action) = wording(problem.kind);
    let mut errors = problem.details.clone();
    let mut seen = problem.headline(None);
    if problem.kind == Kind::Unprotected {
        // Its cause can be an engine's error.
        errors.push(problem.cause.clone());
        seen.clone_from(&problem.summary);
    }
    Message {
        title: if wrong.is_empty() {
            format!("{thing}: {}", problem.summary)
        } else {
            format!("{thing} {wrong}")
        },
        thing,
        since: problem.since_ms.unwrap_or_default(),
        seen: format!("quorate found: {seen}."),
        action: action.to_owned(),
        next: match &problem.next {
            command if command.starts_with('`') => format!("Run {command}."),
            advice => format!("{}. `quorate status` has the details.", capitalize(advice)),
        },
        errors,
        ..Message::default()
    }
}

fn name_thing(problem: &Problem, genesis: Option<&Genesis>) -> String {
    match &problem.subject {
        Subject::Cluster => "quorate itself".to_owned(),
        Subject::Replica(name) => format!("quorate's server {name}"),
        Subject::Source(name) => capitalize(name),
        Subject::Target(name) => name_target(genesis, name),
        Subject::Policy(name) if matches!(problem.kind, Kind::PauseCap | Kind::PolicyHalted) => {
            let mut instances = genesis.into_iter().flat_map(|genesis| &genesis.policies);
            let target =
                instances.find_map(|policy| split_instance_name(&policy.name).filter(|(of, _)| of == name));
            let group =
                target.and_then(|(_, target)| target.rsplit_once('/')).map(|(group, _)| format!("{group}/*"));
            group.map_or_else(|| name.clone(), |group| name_target(genesis, &group))
        }
        Subject::Policy(name) => {
            split_instance_name(name).map_or_else(|| name.clone(), |(_, it)| name_target(genesis, it))
        }
    }
}

/// Returns the rest of the title, and what quorate does meanwhile. The other kinds only warn, with their summary.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "only the kinds that page, or that cause pages, have words of their own"
)]
const fn wording(kind: Kind) -> (&'static str, &'static str) {
    match kind {
        Kind::QuorumLost => ("has stopped: too few of its servers are running or connected", STOPPED),
        Kind::TimeAhead => ("has stopped: its servers' clocks were ahead", STOPPED),
        Kind::Stalled => ("has stopped watching your pipelines", STOPPED),
        Kind::NotSigning => ("has stopped working", STOPPED),
        Kind::WrongClock => ("has a wrong clock", STOPPED),
        Kind::Restarting => (
            "keeps restarting",
            "It takes about two minutes after each start to see everything, so it may miss broken pipelines.",
        ),
        Kind::DiskFull => {
            ("has almost no disk space left", "It stops once the disk is full. Your pipelines keep running.")
        }
        Kind::ReplicaDown => {
            ("is down", "quorate still works, but may stop if one more of its servers fails.")
        }
        Kind::Evidence => (
            "is faulty or compromised: it has signed something forbidden",
            "The other servers keep working, and have the proof.",
        ),
        Kind::Alarm => (
            "has detected an internal fault",
            "It keeps running if it safely can. Your pipelines are not affected.",
        ),
        Kind::Threat => (
            "may be unsafe: too many of its servers misbehave",
            "It keeps running, but its changes may not be trustworthy.",
        ),
        Kind::Expiring => (
            "has a certificate or credential that is about to expire",
            "What depends on it stops working at that time.",
        ),
        Kind::NoTelemetry => ("receives no metrics from your pipelines", UNWATCHED),
        Kind::SourceSilent => ("has stopped sending metrics", UNWATCHED),
        Kind::SourceUnreadable | Kind::SourceLoss => {
            ("is not being checked: its metrics get lost on their way", UNWATCHED)
        }
        Kind::TargetUnreadable => ("cannot be read by quorate", NOT_FIXED),
        Kind::NoAgent => ("is out of quorate's reach: its agent is not running", NOT_FIXED),
        Kind::PolicyHalted => (
            "are no longer being fixed automatically",
            "quorate has stopped its changes to them, because these did not help or were undone.",
        ),
        Kind::PauseCap => (
            "are failing in large numbers",
            "quorate has paused as many as it may. It pauses no others, and resumes none.",
        ),
        Kind::NotRestored => (
            "still has a temporary change that should have ended",
            "quorate has not been able to undo that change.",
        ),
        Kind::UntrackedPause => (
            "is paused, perhaps by quorate, and will stay paused",
            "quorate cannot tell whether a person paused it, so it leaves it alone.",
        ),
        Kind::Symptom | Kind::Unanswered => ("has a problem", ""),
        Kind::PolicyBlind => ("is not being checked: its metrics are incomplete", ""),
        _ => ("", ""),
    }
}
