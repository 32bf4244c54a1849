//! Builds the requests that both the command line and the console offer, and reads the state of a vote.

use std::collections::BTreeMap;

use crate::{ActiveStops, ClientError};
use quorate_api::on_call::ReviewItem;
use quorate_knowledge::{
    conduct::{Motion, OpenMotion, ReplicaSummary},
    operator_request::{MAX_STOP_DURATION, OperatorAction, StopMode, TargetSelection},
};
use quorate_types::{InvalidDuration, KeyId, Millis, parse_duration_within};

/// Returns the request for a stop. Without a reason or an end, it has the form that all rules accept.
pub fn stop_request(
    targets: TargetSelection,
    mode: StopMode,
    reason: Option<String>,
    lasts: Option<Millis>,
) -> OperatorAction {
    if reason.is_none() && lasts.is_none() {
        OperatorAction::Stop { targets, mode }
    } else {
        OperatorAction::StopWithDetails { targets, mode, reason, lasts }
    }
}

/// Parses how long a stop or a proposal's hold lasts.
pub fn parse_hold_duration(text: &str) -> Result<Millis, InvalidDuration> {
    parse_duration_within(text, Millis::from_secs(1)..=MAX_STOP_DURATION)
}

/// Returns the request with which the operator with this key lifts exactly these stops.
pub fn resume_request(targets: TargetSelection, active: &ActiveStops, key: KeyId) -> OperatorAction {
    // A resume lists the highest counter of each operator's stops, so that it cannot lift a later stop.
    let mut seen = BTreeMap::new();
    for stop in active.stops.values().flatten() {
        let highest = seen.entry(stop.keyid).or_insert(stop.counter);
        *highest = stop.counter.max(*highest);
    }
    if seen.is_empty() {
        // There are no stops, but a request must list at least one operator. No stop has counter 0, so this
        // lifts none, and only clears the targets' halts, backoffs and conflicts.
        seen.insert(key, 0);
    }
    OperatorAction::Resume { targets, seen }
}

/// Returns whether an operator of `owner` has already signed or approved the item.
pub fn has_signed(item: &ReviewItem, owner: &str) -> bool {
    match item {
        ReviewItem::Motion { open } => open.signed_for.contains(owner),
        ReviewItem::PolicyChange { signatures, .. } => {
            signatures.iter().any(|signature| signature.owner == owner)
        }
        ReviewItem::Plan { awaits, .. } => awaits.approved_by.iter().any(|approval| approval.owner == owner),
    }
}

/// Looks up `motion`, a proposal that operators vote on, among the pending proposals in `open`. Returns
/// `None` if it is no longer pending because it has passed.
///
/// # Errors
/// Fails if a motion to lift a quarantine is no longer pending but the replica's
/// conduct record was not cleared, which means that new evidence cancelled the motion (rule COND-M2).
pub(super) fn find_pending_motion(
    motion: &Motion,
    open: Vec<OpenMotion>,
    replicas: &[ReplicaSummary],
) -> Result<Option<OpenMotion>, ClientError> {
    if let Some(pending) = open.into_iter().find(|open| open.motion == *motion) {
        return Ok(Some(pending));
    }
    if let Motion::Lift { replica } = motion {
        // A lift that passes resets the replica's count of quarantines.
        let is_still_on_record =
            replicas.get(replica.as_usize()).is_some_and(|summary| summary.quarantines > 0);
        if is_still_on_record {
            return Err(ClientError::LiftCancelled(*replica));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::find_pending_motion;
    use crate::{Diagnosis as _, ErrorKind};
    use quorate_knowledge::conduct::{Motion, OpenMotion, ReplicaSummary};
    use quorate_types::{Millis, ReplicaIndex};

    #[test]
    fn a_quarantine_lift_cancelled_by_evidence_is_not_reported_as_passed() {
        let replica = ReplicaIndex::new(0);
        let lift = Motion::Lift { replica };
        let waiting = OpenMotion { motion: lift.clone(), signed_for: ["acme".into()].into(), missing: 2 };
        let after = |open, quarantines| {
            let summary = ReplicaSummary {
                replica,
                owner: "acme".into(),
                standing: 40,
                patterns: vec![],
                offences: vec![],
                responses: [].into(),
                quarantines,
                quarantine_left_ms: Millis::ZERO,
            };
            find_pending_motion(&lift, open, &[summary]).map_err(|error| error.kind())
        };
        assert_eq!(after(vec![waiting.clone()], 1), Ok(Some(waiting)));
        assert_eq!(after(vec![], 0), Ok(None));
        assert_eq!(after(vec![], 1), Err(ErrorKind::Refused));
    }
}
