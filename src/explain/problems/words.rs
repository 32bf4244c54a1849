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
    "The pipelines may be healthy or broken. Until their metrics are back, quorate cannot tell.";
const UNREACHABLE: &str = "Until this ends, quorate cannot make changes to it.";
const CHECK_EXPORTER: &str = "Check that the engine is up, and then the program that exports its metrics";
const DISTRUST: &str =
    "Call the people who run quorate. If you doubt its changes, `quorate stop --all` prevents further ones";

/// Returns the message for a problem that has no wording of its own.
pub(super) fn describe(problem: &Problem, genesis: Option<&Genesis>) -> Message {
    let thing = name_thing(problem, genesis);
    let Words { title, action, next } = words(problem.kind);
    let mut errors = problem.details.clone();
    let mut seen =
        if problem.cause.is_empty() { String::new() } else { format!("{}.", capitalize(&problem.cause)) };
    // This kind's cause can quote an engine's error, so it is shown among the errors.
    if problem.kind == Kind::Unprotected {
        errors.push(std::mem::take(&mut seen));
    }
    let next = next.map_or_else(|| problem.next.clone(), |next| next.replace("NAME", problem.subject.name()));
    Message {
        title: match &problem.subject {
            _ if !title.is_empty() => format!("{thing} {title}"),
            // The summary already starts with the replica, so its name is not repeated in front.
            Subject::Replica(_) => problem.kind.summary(&thing),
            Subject::Cluster | Subject::Source(_) | Subject::Target(_) | Subject::Policy(_) => {
                format!("{thing}: {}", problem.summary)
            }
        },
        thing,
        since: problem.since_ms.unwrap_or_default(),
        seen,
        action: action.to_owned(),
        next: to_sentence_with_command(&next),
        errors,
        ..Message::default()
    }
}

/// Returns the message for an agent that cannot serve an engine's targets, while the policies of the `waiting`
/// problems need a change.
pub(super) fn describe_agent_failure<'a>(
    cause: &Problem,
    waiting: impl Iterator<Item = &'a Problem>,
    genesis: Option<&Genesis>,
) -> Message {
    let title = if cause.kind == Kind::NoAgent {
        "quorate's agent is not running, so changes are overdue"
    } else {
        "quorate's agent cannot read a target, so changes are overdue"
    };
    Message {
        // The page also ends if no change is needed any more, which does not show that the agent has recovered.
        thing: "quorate's overdue changes".to_owned(),
        title: title.to_owned(),
        seen: String::new(),
        action: "Until this ends, quorate cannot make them. It still pages for broken pipelines.".to_owned(),
        related: waiting.map(|problem| format!("{} needs a change", name_thing(problem, genesis))).collect(),
        ..describe(cause, genesis)
    }
}

/// Turns a next step into a sentence that names a command.
fn to_sentence_with_command(next: &str) -> String {
    if next.starts_with('`') {
        format!("Run {next}.")
    } else if next.contains("`quorate ") {
        format!("{}.", capitalize(next))
    } else {
        format!("{}. `quorate status` has the details.", capitalize(next))
    }
}

/// Names a problem's subject as its users know it, such as "Airflow DAG etl".
fn name_thing(problem: &Problem, genesis: Option<&Genesis>) -> String {
    match &problem.subject {
        Subject::Cluster => "quorate itself".to_owned(),
        Subject::Replica(name) => format!("quorate's server {name}"),
        Subject::Source(name) => capitalize(name),
        Subject::Target(name) => name_target(genesis, name),
        // These concern a whole template, which is named by the group of its targets, such as "Airflow DAGs".
        Subject::Policy(name) if matches!(problem.kind, Kind::PauseCap | Kind::PolicyHalted) => {
            let mut policies = genesis.into_iter().flat_map(|genesis| &genesis.policies);
            let first_target = policies.find_map(|policy| {
                let (template, target) = split_instance_name(&policy.name)?;
                (template == name).then_some(target)
            });
            // `airflow/dag/etl` belongs to the group `airflow/dag/*`.
            match first_target.and_then(|target| target.rsplit_once('/')) {
                Some((group, _)) => name_target(genesis, &format!("{group}/*")),
                None => name.clone(),
            }
        }
        Subject::Policy(name) => {
            split_instance_name(name).map_or_else(|| name.clone(), |(_, target)| name_target(genesis, target))
        }
    }
}

struct Words {
    /// What follows the thing in the title. If it is empty, the problem's summary does.
    title: &'static str,
    /// What quorate does meanwhile.
    action: &'static str,
    /// The next step, if the kind's usual one needs the manual. `NAME` stands for the subject.
    next: Option<&'static str>,
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "only the kinds that page, or that cause pages, have their own words"
)]
/// Returns the texts of a page of this kind: the title that follows the subject's name, what quorate does
/// now, and the next step. An empty title or a missing next step means that the problem's own is used.
#[expect(clippy::too_many_lines, reason = "one arm for each kind")]
const fn words(kind: Kind) -> Words {
    let (title, action, next) = match kind {
        Kind::QuorumLost => (
            "has stopped: too few of its servers are running or connected",
            STOPPED,
            Some("Start or reconnect the servers that `quorate status` lists as down"),
        ),
        Kind::TimeAhead => (
            "has stopped: its servers' clocks were ahead",
            STOPPED,
            Some("Check those clocks, and watch your pipelines yourself until that time"),
        ),
        Kind::Stalled => (
            "has stopped watching your pipelines",
            STOPPED,
            Some("Check the clocks, disks and logs of its servers"),
        ),
        Kind::NotSigning => ("has stopped working", STOPPED, None),
        Kind::WrongClock => ("has a wrong clock", STOPPED, None),
        Kind::Restarting => (
            "keeps restarting",
            "It needs about two minutes after each start to see everything, so it may miss broken pipelines.",
            None,
        ),
        Kind::DiskFull => (
            "has almost no disk space left",
            "It stops once the disk is full. Your pipelines keep running.",
            Some("Free or add space on the disk of its data directory, but delete nothing in that directory"),
        ),
        Kind::PollFailing => (
            "cannot read some metrics of your pipelines",
            UNWATCHED,
            Some("Check that the engine is up, and fix the cause of the error"),
        ),
        Kind::WatcherDown => (
            "has stopped watching your pipelines",
            UNWATCHED,
            Some("Read the log of `quorate up`, and run `quorate check watch.toml` in its directory"),
        ),
        Kind::ReplicaDown => (
            "is down",
            "If one more of its servers fails, quorate may stop watching your pipelines.",
            Some("Have the people who run NAME start it, or open its port for the other servers"),
        ),
        Kind::Evidence => (
            "is faulty or compromised",
            "It has signed messages that a correct server never signs. The other servers keep working.",
            Some(
                "Call the people who run NAME, and have them shut it down. `quorate evidence list` shows those messages",
            ),
        ),
        Kind::Alarm => {
            ("has detected a serious fault in quorate", "It keeps running if it safely can.", Some(DISTRUST))
        }
        Kind::Threat => (
            "may be unsafe: too many of its servers misbehave",
            "It keeps running, but its changes to your pipelines may be wrong.",
            Some(DISTRUST),
        ),
        Kind::Expiring => (
            "has a certificate or credential that is about to expire",
            "quorate or its clients stop working at that time.",
            Some("Have the people who run quorate renew it before then"),
        ),
        Kind::NoTelemetry => ("receives no metrics from your pipelines", UNWATCHED, Some(CHECK_EXPORTER)),
        Kind::SourceSilent => ("has stopped sending metrics", UNWATCHED, Some(CHECK_EXPORTER)),
        Kind::SourceUnreadable | Kind::SourceLoss => {
            ("is not being checked: its metrics get lost on their way", UNWATCHED, None)
        }
        Kind::TargetUnreadable => ("cannot be read by quorate", UNREACHABLE, None),
        Kind::NoAgent => ("cannot be changed: quorate's agent is not running", UNREACHABLE, None),
        Kind::PolicyHalted => (
            "no longer get automatic changes",
            "quorate has stopped its changes to them, so check them yourself.",
            None,
        ),
        Kind::PauseCap => (
            "are failing in large numbers",
            "quorate has paused as many as it may. It pauses no others, and resumes none.",
            Some("Fix the cause, then resume them. `quorate why NAME` lists them"),
        ),
        Kind::NotRestored => (
            "still has a temporary change that should have ended",
            "quorate made that change, and has not undone it.",
            Some("Undo it yourself, unless someone wants it to stay. `quorate why NAME` shows the change"),
        ),
        Kind::UntrackedPause => (
            "is paused, perhaps by quorate",
            "quorate cannot tell whether a person paused it, so it will not resume it.",
            Some(
                "Resume it, unless a colleague paused it. In that case, `quorate stop --target NAME` ends this page",
            ),
        ),
        Kind::Symptom | Kind::Unanswered => ("has a problem", "", None),
        Kind::PolicyBlind => ("is not being checked: its metrics are incomplete", "", None),
        _ => ("", "", None),
    };
    Words { title, action, next }
}
