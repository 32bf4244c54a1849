//! Decides which stops a resume lifts (rules FOLD-O3, FOLD-O5, FOLD-O29).

use std::collections::{BTreeMap, BTreeSet};

use super::{OperatorState, not_permitted_refusal, target_indexes};
use crate::{
    fold::{epoch_context::EpochContext, target_controls::OperatorStop},
    log::refusal::OperatorRefusal,
    operator_request::TargetSelection,
};
use quorate_documents::{
    genesis::Genesis,
    pattern::{display_name, is_stand_in},
    root::{Operator, Operators},
};
use quorate_types::{CycleNumber, KeyId, TargetId};

/// For each target, the keys of the operators whose stops are lifted.
type LiftedStops = BTreeMap<TargetId, BTreeSet<KeyId>>;

/// A present or removed target that a resume selects.
struct Selected<'a> {
    id: &'a TargetId,
    owner: &'a str,
    stops: &'a BTreeMap<KeyId, OperatorStop>,
    /// Whether a resume has an effect even without a stop (FOLD-S10).
    is_resumable: bool,
}

impl OperatorState {
    /// Returns, for each target, the operators whose stops a resume lifts. `seen` maps each operator to the
    /// counter of their newest stop that the signer knew of. A later stop is unseen, and remains (FOLD-O5).
    /// Fails if nothing can be resumed, and names an unseen stop as the reason if there is one.
    pub(super) fn stops_removed_by_resume(
        &self,
        targets: &TargetSelection,
        seen: &BTreeMap<KeyId, u64>,
        operator: &Operator,
        parties: EpochContext<'_>,
    ) -> Result<LiftedStops, OperatorRefusal> {
        let mut lifted = LiftedStops::new();
        let mut first_unseen_refusal = None;
        for target in self.select_for_resume(targets, operator, parties)? {
            let is_owner = operator.owner == target.owner;
            let (stops, unseen_refusal) = liftable_stops(&target, seen, operator, parties.operators);
            // FOLD-S10: the owner may also resume a target that is not stopped, to end its backoff or halt.
            let resumes_without_stop = target.is_resumable && is_owner && target.stops.is_empty();
            if !stops.is_empty() || resumes_without_stop {
                lifted.insert(target.id.clone(), stops);
            } else if matches!(targets, TargetSelection::These(_)) {
                // A request that names its targets succeeds for all or none. "All targets" skips this one.
                return Err(unseen_refusal.unwrap_or_else(|| nothing_to_resume_refusal(&target, operator)));
            }
            first_unseen_refusal = first_unseen_refusal.or(unseen_refusal);
        }
        if lifted.is_empty() {
            return Err(first_unseen_refusal
                .unwrap_or_else(|| OperatorRefusal::NothingToResume(operator.name.clone())));
        }
        Ok(lifted)
    }

    /// Returns the present targets that a resume names, followed by the removed ones that still have stops.
    fn select_for_resume<'a>(
        &'a self,
        targets: &TargetSelection,
        operator: &Operator,
        parties: EpochContext<'a>,
    ) -> Result<Vec<Selected<'a>>, OperatorRefusal> {
        let scope = parties.operators.scope_of(operator.key.id());
        let is_selected = |id: &TargetId| match targets {
            TargetSelection::All(_) => {
                // A stand-in is the entry that holds the stops of a pattern's future members.
                scope.covers(id) || (is_stand_in(id) && scope.overlaps(&display_name(id)))
            }
            TargetSelection::These(names) => names.contains(id),
        };

        // `target_indexes` would refuse the names of removed targets as unknown.
        let mut without_removed = targets.clone();
        if let TargetSelection::These(names) = &mut without_removed {
            names.retain(|name| !self.removed.0.contains_key(name));
        }
        let present = target_indexes(&without_removed, operator, parties)?.into_iter().filter_map(|index| {
            let target = parties.genesis.targets.get(index)?;
            let stops = &self.targets.get(index)?.stops;
            Some(Selected {
                id: &target.id,
                owner: &target.owner,
                stops,
                is_resumable: self.resumable.contains(&index),
            })
        });
        let removed = self.removed.0.iter().filter(|(id, _)| is_selected(id)).map(|(id, removed)| Selected {
            id,
            owner: &removed.owner,
            stops: &removed.stops,
            is_resumable: false,
        });
        Ok(present.chain(removed).collect())
    }

    /// Lifts these stops, and returns the indexes of their targets that are present.
    pub(super) fn lift_stops(
        &mut self,
        lifted: &LiftedStops,
        genesis: &Genesis,
        cycle: CycleNumber,
        has_plan: impl Fn(usize) -> bool,
    ) -> BTreeSet<usize> {
        let mut indexes = BTreeSet::new();
        for (target, stops) in lifted {
            self.removed.lift(target, stops);
            if let Some(index) = genesis.target_index(target)
                && let Some(controls) = self.target_mut(index)
            {
                controls.remove_stops(stops, cycle, has_plan(index));
                indexes.insert(index);
            }
        }
        self.end_unused_stops_of_all();
        indexes
    }

    /// Ends a stop of all targets with the last stop that `status` can show for its operator (FOLD-M8).
    pub(in crate::fold) fn end_unused_stops_of_all(&mut self) {
        self.stops_of_all.0.retain(|by, _| {
            self.targets.iter().any(|target| target.stops.contains_key(by))
                || self.removed.0.values().any(|target| target.stops.contains_key(by))
        });
    }
}

/// Returns the operators whose stops of the target `operator` may lift and has `seen`. If it has not seen one
/// that it may lift, also returns the refusal that names that stop.
fn liftable_stops(
    target: &Selected<'_>,
    seen: &BTreeMap<KeyId, u64>,
    operator: &Operator,
    operators: &Operators,
) -> (BTreeSet<KeyId>, Option<OperatorRefusal>) {
    // The target's owner may lift any stop. Other operators may lift only their own.
    let may_lift = |by: &KeyId| operator.owner == target.owner || *by == operator.key.id();
    let mut stops = BTreeSet::new();
    let mut unseen_refusal = None;
    for (by, stop) in target.stops.iter().filter(|(by, _)| may_lift(by)) {
        if seen.get(by).is_some_and(|seen| *seen >= stop.counter) {
            stops.insert(*by);
        } else {
            unseen_refusal = Some(stopped_later_refusal(target.id, *by, operators));
        }
    }
    (stops, unseen_refusal)
}

fn stopped_later_refusal(target: &TargetId, by: KeyId, operators: &Operators) -> OperatorRefusal {
    let name = operators.find_by_key(by).map_or_else(|| by.to_string(), |operator| operator.name.clone());
    OperatorRefusal::StoppedLater { target: target.clone(), operator: name }
}

fn nothing_to_resume_refusal(target: &Selected<'_>, operator: &Operator) -> OperatorRefusal {
    if target.stops.is_empty() {
        return OperatorRefusal::NotStopped(target.id.clone());
    }
    let also = "; only an operator of that owner, or the operator who stopped it, may resume it";
    not_permitted_refusal(operator, target.id, target.owner, also)
}
