//! Applies the action of an operator's request, after its rights and counter have been checked.
//!
//! - **FOLD-O4** Any operator may stop any target. The stops of different operators are independent, and a
//!   target is stopped while any of them is active. A stop raises the target's mode to at least hold, or to
//!   revoked. Another stop never lowers the mode.
//! - **FOLD-O26** Under rules 3, a stop can have a reason and a duration. If an operator stops a target again,
//!   the later end applies, and a stop without a duration has no end. The duration starts at the agreed time, or
//!   five minutes before the request's expiry if that is later.

use std::collections::BTreeSet;

use super::{OperatorState, RequestEffects, check_pools_are_scaled, target_indexes};
use crate::{
    fold::{
        epoch_context::EpochContext,
        policies::{PolicySignature, RequestedChange},
        target_controls::{OperatorStop, StopDetails, TargetControls},
    },
    log::refusal::OperatorRefusal,
    operator_request::{
        OperatorAction, REQUEST_LIFETIME, StopMode, TargetSelection, VerifiedOperatorRequest,
    },
};
use quorate_types::{CycleNumber, UnixMillis};

impl OperatorState {
    /// Applies the action of a request whose counter has been checked (FOLD-O3 to FOLD-O18). A vote on
    /// conduct or a request about a proposal depends on other state, so the caller has decided it, and this
    /// only passes on `callers_result`. `has_plan` returns whether the target at an index has a logged plan.
    pub(super) fn apply_action(
        &mut self,
        request: &VerifiedOperatorRequest,
        parties: EpochContext<'_>,
        callers_result: Result<(), OperatorRefusal>,
        now: Option<UnixMillis>,
        cycle: CycleNumber,
        has_plan: impl Fn(usize) -> bool,
    ) -> Result<RequestEffects, OperatorRefusal> {
        let operator = request.operator();
        let signed = request.request();
        match &signed.request {
            OperatorAction::Stop { targets, mode } => {
                self.stop(request, parties, targets, *mode, now, &StopDetails::default())
            }
            OperatorAction::StopWithDetails { targets, mode, reason, lasts } => {
                // FOLD-O26: right after an outage, the agreed time is still that of the outage's start. So
                // the stop starts no earlier than the signing time that the request's expiry implies.
                let start = now.unwrap_or_default().max(signed.expires_at.minus(REQUEST_LIFETIME));
                let until = lasts.map(|lasts| start.plus(lasts));
                self.stop(
                    request,
                    parties,
                    targets,
                    *mode,
                    now,
                    &StopDetails { reason: reason.clone(), until },
                )
            }
            OperatorAction::Resume { targets, seen } => {
                let lifted = self.stops_removed_by_resume(targets, seen, operator, parties)?;
                Ok(RequestEffects::for_targets(self.lift_stops(&lifted, parties.genesis, cycle, has_plan)))
            }
            action @ (OperatorAction::BindAgent { .. }
            | OperatorAction::UnbindAgent { .. }
            | OperatorAction::ChangeAgents { .. }) => {
                for (home, controls) in self.changed_keys(action, operator, parties)? {
                    self.store_keys(home, controls, parties.genesis);
                }
                Ok(RequestEffects::default())
            }
            OperatorAction::ChangePolicies { in_force, policies, targets, sources, times } => {
                let asked = RequestedChange {
                    in_force: *in_force,
                    policies,
                    targets: targets.as_ref(),
                    sources: sources.as_deref(),
                    times: times.as_deref(),
                };
                self.sign_change(request, &asked, parties, now)
            }
            OperatorAction::Conduct { .. } | OperatorAction::Proposal { .. } => {
                callers_result.map(|()| RequestEffects::default())
            }
            OperatorAction::Relearn { targets } => {
                check_pools_are_scaled(targets, parties.genesis).map(|()| RequestEffects::default())
            }
            OperatorAction::Suspend { keyid } => {
                self.suspended.insert(*keyid);
                // FOLD-O23: the key may be compromised, so its pending signatures no longer count.
                self.retain_pending_signatures(|key| key != *keyid);
                Ok(RequestEffects::default())
            }
            OperatorAction::WithdrawPolicies {} => {
                self.policies.withdraw(operator.key.id())?; // FOLD-O16
                Ok(RequestEffects::default())
            }
            OperatorAction::Approve { target, plan } => {
                let (index, owner) = self.check_approval(target, *plan, operator, parties, now)?;
                if let Some(controls) = self.target_mut(index) {
                    controls.approve(operator, owner, parties.operators);
                }
                Ok(RequestEffects::for_targets(BTreeSet::from([index])))
            }
            OperatorAction::Reject { target, plan } => {
                // A rejection does not depend on the approvals that the plan already has.
                let (index, _) = self.check_awaiting_approval(target, *plan, parties.genesis, now)?;
                if let Some(controls) = self.target_mut(index) {
                    controls.reject_plan();
                }
                Ok(RequestEffects::for_targets(BTreeSet::from([index])))
            }
        }
    }

    /// Validates a change of the configuration, and records the request as one signature for it (FOLD-O13 to
    /// FOLD-O15, FOLD-O17).
    fn sign_change(
        &mut self,
        request: &VerifiedOperatorRequest,
        asked: &RequestedChange<'_>,
        parties: EpochContext<'_>,
        now: Option<UnixMillis>,
    ) -> Result<RequestEffects, OperatorRefusal> {
        let wanted = self.validate_change(asked, parties)?;
        let signature = PolicySignature {
            policies: wanted.digest,
            request: request.digest(),
            until: request.request().expires_at,
        };
        let signer = request.operator().key.id();
        // This is `None` until enough owners have signed the same change.
        let signing_requests = self.policies.record_signature(signer, signature, &wanted, parties, now);
        let adopted = signing_requests.map(|requests| (wanted, requests));
        Ok(RequestEffects { target_indexes: BTreeSet::new(), adopted })
    }

    /// Records the operator's stop on the selected targets. A stop of all targets is also kept for targets
    /// that are added later.
    fn stop(
        &mut self,
        request: &VerifiedOperatorRequest,
        parties: EpochContext<'_>,
        targets: &TargetSelection,
        mode: StopMode,
        now: Option<UnixMillis>,
        details: &StopDetails,
    ) -> Result<RequestEffects, OperatorRefusal> {
        let indices = target_indexes(targets, request.operator(), parties)?;
        let signer = request.operator().key.id();
        let add_stop = |controls: &mut TargetControls| {
            controls.stop(signer, mode, request.request().counter, now, details.clone());
        };
        for index in &indices {
            if let Some(controls) = self.target_mut(*index) {
                add_stop(controls);
            }
        }
        // FOLD-M8: a stop of all targets also applies to the members that the present patterns gain later.
        let stops_all = matches!(targets, TargetSelection::All(_));
        if stops_all {
            for pattern in parties.genesis.patterns() {
                if parties.operators.scope_of(signer).overlaps(pattern.name()) {
                    self.removed.stop_future_members(pattern, parties.genesis.rules, add_stop);
                }
            }
        }

        // Under rules 4, targets and patterns that a later signed change adds inherit the stop too.
        if stops_all && parties.genesis.rules.has_patterns() {
            let inherited =
                OperatorStop { mode: mode.mode(), since: now, counter: request.request().counter };
            self.stops_of_all.record(signer, inherited, details);
        }
        Ok(RequestEffects::for_targets(indices))
    }
}
