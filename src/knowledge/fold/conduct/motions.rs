//! Collects operators' signatures for motions (proposed actions on replicas, such as a quarantine), and
//! counts the signatures that are still missing (rule COND-M1).
//!
//! The caller applies the motions. Invariant: there is at most one pending signature per operator.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

use crate::{
    conduct::{Motion, OpenMotion},
    operator_request::VerifiedOperatorRequest,
};
use quorate_documents::root::Operators;
use quorate_types::{KeyId, UnixMillis};

/// The pending vote of each operator: a proposed action on replicas, such as a quarantine, and the time at
/// which the vote expires.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct PendingOperatorVotes(BTreeMap<KeyId, (Motion, UnixMillis)>);

impl PendingOperatorVotes {
    /// Records an operator's signature for a proposed action. Returns whether the action now has enough
    /// signatures. If it has, those signatures are used up.
    pub(super) fn record_signature(
        &mut self,
        motion: &Motion,
        request: &VerifiedOperatorRequest,
        operators: &Operators,
    ) -> bool {
        let signer = request.operator().key.id();
        let expires_at = request.request().expires_at;
        self.0.insert(signer, (motion.clone(), expires_at));
        let has_passed = self.count_signatures(motion, operators).missing == 0;
        if has_passed {
            self.discard_signatures(motion);
        }
        has_passed
    }

    pub(super) fn discard_signatures(&mut self, motion: &Motion) {
        self.0.retain(|_, (signed, _)| signed != motion);
    }

    pub(super) fn drop_signature(&mut self, key: KeyId) {
        self.0.remove(&key);
    }

    pub(super) fn drop_expired_signatures(&mut self, now: UnixMillis) {
        self.0.retain(|_, (_, until)| now <= *until);
    }

    /// Returns the proposed actions that still need signatures, without duplicates.
    pub(super) fn pending_motions(&self, operators: &Operators) -> Vec<OpenMotion> {
        let mut open: Vec<OpenMotion> = Vec::new();
        for (motion, _) in self.0.values() {
            if open.iter().all(|known| known.motion != *motion) {
                open.push(self.count_signatures(motion, operators));
            }
        }
        open
    }

    /// Returns the owners that have signed for a motion, and the number of owners that still must.
    fn count_signatures(&self, motion: &Motion, operators: &Operators) -> OpenMotion {
        let signers = self.0.iter().filter(|(_, (signed, _))| signed == motion);
        let signed_for: BTreeSet<String> =
            signers.filter_map(|(key, _)| Some(operators.find_by_key(*key)?.owner.clone())).collect();
        let missing = match motion {
            Motion::Settings { .. } | Motion::Lift { .. } | Motion::Quarantine { .. } => {
                operators.required_owner_count().saturating_sub(signed_for.len())
            }
            // The owner of each replica in the drill must consent.
            Motion::Drill { drill } => {
                let owners: BTreeSet<_> =
                    drill.replicas.iter().map(|replica| operators.owner_of(*replica)).collect();
                owners
                    .into_iter()
                    .filter(|owner| owner.is_none_or(|owner| !signed_for.contains(owner)))
                    .count()
            }
            // Any single operator may end a drill.
            Motion::EndDrill {} => 0,
        };
        OpenMotion { motion: motion.clone(), signed_for, missing }
    }
}
