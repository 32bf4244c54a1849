//! Chooses the entries of the history that chat is sent: a plan that needs approval, is applied, fails or is rolled back.
//!
//! Invariant: a replica that catches up posts no old entry.

use quorate_documents::genesis::Genesis;
use quorate_explain::{
    HistoryEntry, HistoryKind,
    problems::{Subject, labels},
};
use quorate_knowledge::fold::Withdrawal;
use quorate_paging::Event;
use quorate_types::{Millis, TargetId, UnixMillis};

/// The age, beyond three windows, at which a block is old: the replica is catching up.
const MAX_EVENT_AGE: Millis = Millis::from_secs(60);

/// Returns the chat event for a history entry, or `None` if the entry is too old or not worth a message.
pub(crate) fn for_entry(entry: &HistoryEntry, genesis: &Genesis, now: UnixMillis) -> Option<Event> {
    // An old entry means that the replica is catching up, and must not post it.
    let max_age = genesis.parameters.window.times(3).plus(MAX_EVENT_AGE);
    if now.since(entry.time_ms) > max_age {
        return None;
    }
    let (title, command) = title_and_command(entry)?;

    let policy = entry.policies.first().map_or_else(String::new, |policy| format!(" Policy: {policy}."));
    let why = entry.why.as_ref().map_or_else(String::new, |why| format!(" Why: {why}."));
    // Only the text of a plan's entry is not preceded by its author.
    let who = if entry.kind == HistoryKind::Plan { String::new() } else { format!("{} ", entry.who) };
    // The policy may have been removed since, and the event is then about its target.
    let subject = match entry.policies.first().filter(|name| genesis.policy(name).is_some()) {
        Some(policy) => Subject::Policy(policy.clone()),
        None => Subject::Target(entry.targets.first().cloned().unwrap_or_default()),
    };
    Some(Event {
        subject: labels(&subject, Some(genesis)),
        is_routine: entry.kind == HistoryKind::ShadowPlan || entry.outcome.as_deref() == Some("applied"),
        time: entry.time_ms,
        title,
        text: format!("{who}{}.{policy}{why}", entry.what),
        command,
    })
}

/// Returns the title of an entry's message and the command that it suggests, or `None` if it gets no message.
fn title_and_command(entry: &HistoryEntry) -> Option<(&'static str, String)> {
    let history = || format!("quorate history --target {}", entry.targets.join(" "));
    let (title, command) = match (entry.kind, entry.outcome.as_deref().unwrap_or_default()) {
        (HistoryKind::ShadowPlan, _) => ("Shadow mode", format!("quorate why {}", entry.policies.first()?)),
        (HistoryKind::Plan, "awaiting_approval") => (
            "Approval needed",
            format!("quorate plan approve {:.12} --operator-key KEY", entry.digest?.to_string()),
        ),
        (HistoryKind::Proposal, "waiting") => (
            "Approval needed",
            format!("quorate proposal approve {:.12} --operator-key KEY", entry.digest?.to_string()),
        ),
        (HistoryKind::Proposal, "refused" | "ended") => ("Proposal ended", history()),
        (HistoryKind::Plan, "rollback") => ("Rolling back", history()),
        (HistoryKind::Receipt, "applied") => ("Applied", history()),
        (HistoryKind::Receipt, "reverted") => ("Rolled back", history()),
        // An agent may have applied the plan, and then have lost its engine or died.
        (HistoryKind::Target, "withdrawn") if entry.why == Some(Withdrawal::Unanswered.to_string()) => {
            ("Outcome unknown", history())
        }
        (HistoryKind::Receipt, "refused" | "partial") | (HistoryKind::Target, "withdrawn") => {
            ("Failed", history())
        }
        _ => return None,
    };
    Some((title, command))
}

/// Returns the event for a plan that an engine has refused. `error` is `None` if its text must not be sent.
pub(crate) fn for_engine_error(
    target: &TargetId,
    error: Option<&str>,
    genesis: &Genesis,
    now: UnixMillis,
) -> Event {
    let error =
        error.map_or_else(|| " an error".to_owned(), |error| format!(": {}", error.trim_end_matches('.')));
    Event {
        subject: labels(&Subject::Target(target.to_string()), Some(genesis)),
        is_routine: false,
        time: now,
        title: "Engine error",
        text: format!("the agent of {target} reports{error}."),
        command: format!("quorate why {target}"),
    }
}
