//! Merges the events of two replays into one timeline, like a diff.

use serde::Serialize;
use std::collections::{BTreeMap, VecDeque};

use super::{ReplayEvent, ReplayEventKind};
use quorate_explain::text::format_elapsed;
use quorate_types::UnixMillis;

/// The replays in which an event happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Side {
    /// The event happened only with the policy file that is being tested.
    File,
    /// The event happened only with the baseline policies.
    Baseline,
    /// The event happened in both replays, at the same time.
    Both,
    /// Both replays made the same change, less than one cooldown apart. Cooldowns have a jitter that differs
    /// between any two sets of policies, so this alone is no sign of different behaviour.
    Shifted,
}

/// The kind of an event and the policy or target that it is about. Only events with the same subject can match.
/// Events of one moment are shown in the order of these variants.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Cleared { policy: String },
    Fired { policy: String },
    Plan { target: String },
    Vetoed { policy: String },
}

impl Subject {
    fn of(event: &ReplayEvent) -> Self {
        match &event.kind {
            ReplayEventKind::Cleared => Self::Cleared { policy: event.policy.clone() },
            ReplayEventKind::Fired => Self::Fired { policy: event.policy.clone() },
            ReplayEventKind::Plan { target, .. } => Self::Plan { target: target.to_string() },
            ReplayEventKind::Vetoed => Self::Vetoed { policy: event.policy.clone() },
        }
    }
}

/// Returns the events of both replays, oldest first, each with the replays in which it happened. `file` has
/// the events of the policy file under test, and `baseline` those of the policies that it is compared with.
/// Plans are compared by their change, whichever policy made them.
#[must_use]
pub fn compare(file: Vec<ReplayEvent>, baseline: Vec<ReplayEvent>) -> Vec<(Side, ReplayEvent)> {
    let mut unmatched_baseline: BTreeMap<Subject, VecDeque<ReplayEvent>> = BTreeMap::new();
    for event in baseline {
        unmatched_baseline.entry(Subject::of(&event)).or_default().push_back(event);
    }
    let mut timeline = Vec::new();
    for mut event in file {
        let candidates = unmatched_baseline.entry(Subject::of(&event)).or_default();
        // Cooldowns have a jitter, so plans match if they are at most one cooldown apart.
        let earliest = event.at_ms.minus(event.cooldown);
        let latest = event.at_ms.plus(event.cooldown);
        // Both lists are in time order, so these baseline events cannot match a later event either.
        let too_old = candidates.partition_point(|other| other.at_ms < earliest);
        timeline.extend(candidates.drain(..too_old).map(|other| (Side::Baseline, other)));
        let side = match take_nearest_match(candidates, &event, latest) {
            None => Side::File,
            Some(other) if other.at_ms == event.at_ms => Side::Both,
            Some(other) => {
                event.text = format!("{}, {}", event.text, describe_shift(event.at_ms, other.at_ms));
                Side::Shifted
            }
        };
        timeline.push((side, event));
    }
    timeline.extend(unmatched_baseline.into_values().flatten().map(|other| (Side::Baseline, other)));
    // As in a diff, the baseline's event comes before the one that replaces it.
    timeline.sort_by_cached_key(|(side, event)| (event.at_ms, Subject::of(event), *side != Side::Baseline));
    timeline
}

/// Removes and returns the candidate of the same kind that is closest in time to `event`, up to `latest`.
fn take_nearest_match(
    candidates: &mut VecDeque<ReplayEvent>,
    event: &ReplayEvent,
    latest: UnixMillis,
) -> Option<ReplayEvent> {
    let in_time = candidates.iter().take_while(|other| other.at_ms <= latest).enumerate();
    let same_kind = in_time.filter(|(_, other)| other.kind == event.kind);
    let (index, _) =
        same_kind.min_by_key(|(_, other)| other.at_ms.as_millis().abs_diff(event.at_ms.as_millis()))?;
    candidates.remove(index)
}

/// Describes how much later or earlier than in the baseline an event happened.
fn describe_shift(at: UnixMillis, baseline_at: UnixMillis) -> String {
    if at > baseline_at {
        format!("{} later", format_elapsed(at.since(baseline_at)))
    } else {
        format!("{} earlier", format_elapsed(baseline_at.since(at)))
    }
}
