//! Merges the events of two replays into one timeline, like a diff.

use serde::Serialize;
use std::collections::{BTreeMap, VecDeque};

use super::{ReplayEvent, ReplayEventKind};
use quorate_explain::text::format_elapsed;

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

/// Returns the events of both replays, oldest first. Plans are compared by their change, whichever policy made
/// them.
#[must_use]
pub fn compare(file: Vec<ReplayEvent>, baseline: Vec<ReplayEvent>) -> Vec<(Side, ReplayEvent)> {
    // Only events with the same subject can match. The number orders the events of one moment.
    let subject = |event: &ReplayEvent| match &event.kind {
        ReplayEventKind::Cleared => (0, event.policy.clone()),
        ReplayEventKind::Fired => (1, event.policy.clone()),
        ReplayEventKind::Plan { target, .. } => (2, target.to_string()),
        ReplayEventKind::Vetoed => (3, event.policy.clone()),
    };
    let mut unmatched: BTreeMap<_, VecDeque<ReplayEvent>> = BTreeMap::new();
    for event in baseline {
        unmatched.entry(subject(&event)).or_default().push_back(event);
    }
    let mut timeline = Vec::new();
    for mut event in file {
        let others = unmatched.entry(subject(&event)).or_default();
        // Cooldowns have a jitter, so plans match if they are at most one cooldown apart.
        let earliest = event.at_ms.minus(event.cooldown);
        let latest = event.at_ms.plus(event.cooldown);
        let too_old = others.partition_point(|other| other.at_ms < earliest);
        timeline.extend(others.drain(..too_old).map(|other| (Side::Baseline, other)));
        let near = others.iter().take_while(|other| other.at_ms <= latest).enumerate();
        let nearest = near
            .filter(|(_, other)| other.kind == event.kind)
            .min_by_key(|(_, other)| other.at_ms.as_millis().abs_diff(event.at_ms.as_millis()));
        let side = match nearest.map(|(index, _)| index).and_then(|index| others.remove(index)) {
            None => Side::File,
            Some(other) if other.at_ms == event.at_ms => Side::Both,
            Some(other) => {
                let later = event.at_ms.since(other.at_ms);
                let earlier = other.at_ms.since(event.at_ms);
                let direction = if later > earlier { "later" } else { "earlier" };
                event.text = format!("{}, {} {direction}", event.text, format_elapsed(later.max(earlier)));
                Side::Shifted
            }
        };
        timeline.push((side, event));
    }
    timeline.extend(unmatched.into_values().flatten().map(|other| (Side::Baseline, other)));
    // As in a diff, the baseline's event comes before the one that replaces it.
    timeline.sort_by_cached_key(|(side, event)| (event.at_ms, subject(event), *side != Side::Baseline));
    timeline
}
