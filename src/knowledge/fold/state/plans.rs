//! Applies certified plans and their receipts to the state (rules FOLD-P1 to FOLD-P5, FOLD-A1 to FOLD-A4).

use super::{ReplicatedState, recent_values_lookup};
use crate::{
    fold::{approvals::PlanApprovals, targets::PlanOrigin},
    log::{
        change::{FoldChange, ReceiptOrder},
        refusal::{PlanRefusal, ReceiptRefusal},
    },
};
use quorate_documents::{
    certified::{CertificateError, Certified},
    head::SHARD_TARGETS,
    plan::Plan,
    policy::{Policy, PolicyMode as TargetMode},
    receipt::{ReceiptError, VerifiedReceipt, claimed_target},
};
use quorate_types::{Digest, Envelope, EnvelopeError, TargetId, UnixMillis};

impl ReplicatedState {
    /// Verifies a plan's certificate, and logs or refuses the plan. A logged plan starts a new head.
    pub(super) fn apply_certified_plan(&mut self, envelope: &[u8], changes: &mut Vec<FoldChange>) {
        let envelope = Envelope::from_json(envelope).map_err(CertificateError::from);
        if let Some(plan) = envelope.as_ref().ok().and_then(|envelope| self.duplicate_plan_digest(envelope)) {
            // FOLD-P2: duplicates are refused before the costly verification, because busy replicas submit copies.
            changes.push(FoldChange::PlanRefused { plan: Some(plan), why: PlanRefusal::Duplicate });
            return;
        }
        let certified = match envelope
            .and_then(|envelope| Certified::<Plan>::verify_envelope(envelope, &self.committee))
        {
            Ok(certified) => certified,
            Err(error) => {
                let why = PlanRefusal::NotCertified(error.to_string());
                changes.push(FoldChange::PlanRefused { plan: None, why }); // FOLD-P1
                return;
            }
        };
        let digest = certified.digest();
        match self.log_plan(&certified) {
            Ok((index, now, superseded)) => {
                changes.push(FoldChange::PlanLogged(Box::new(certified))); // FOLD-P4
                changes.extend(superseded); // FOLD-E1
                self.targets.update_changing_targets(index, &self.genesis, &self.operations, now);
                self.renew_head(index / SHARD_TARGETS, changes); // FOLD-H1, FOLD-H2
            }
            Err(why) => changes.push(FoldChange::PlanRefused { plan: Some(digest), why }),
        }
    }

    /// Returns the plan's digest if `envelope` holds a duplicate of the newest plan that is logged for the
    /// same target, even if different replicas signed it (FOLD-P2).
    fn duplicate_plan_digest(&self, envelope: &Envelope) -> Option<Digest> {
        if !self.genesis.rules.refuses_duplicate_plans_first() {
            return None;
        }
        let body = envelope.unverified_body();
        let plan: Plan = serde_json::from_slice(body).ok()?;
        let newest = self.targets.state(self.genesis.target_index(&plan.target)?)?.newest_plan;
        (Digest::of(body) == newest).then_some(newest)
    }

    /// Checks and logs a certified plan (FOLD-P1 to FOLD-P5, FOLD-O7). Returns the target's index and the
    /// current agreed time. If the plan supersedes one whose effect was not yet evaluated, also returns that
    /// effect.
    fn log_plan(
        &mut self,
        certified: &Certified<Plan>,
    ) -> Result<(usize, UnixMillis, Option<FoldChange>), PlanRefusal> {
        let plan = certified.document();
        let index = self.genesis.target_index(&plan.target).ok_or(PlanRefusal::UnknownTarget)?;
        let origin = self.plan_origin(plan).ok_or(PlanRefusal::UnknownPolicy)?;
        let now = self.agreed.now().ok_or(PlanRefusal::Late)?; // FOLD-P3
        let policy = origin.authoring_policy(&self.genesis);
        self.check_target_accepts_plan(index, plan, policy)?;
        let superseded =
            self.targets.log_plan(index, origin, certified, &self.genesis, &self.operations, now)?;

        let approvals = policy.and_then(|policy| PlanApprovals::for_plan(plan, certified.digest(), policy));
        let author = self.author_of(plan);
        let controls = self.operations.target_mut(index).ok_or(PlanRefusal::UnknownTarget)?;
        if let Some(provenance) = self.targets.provenance_mut(index) {
            if controls.lacks_approvals() {
                // The previous plan never got its approvals, so no agent can have applied it.
                provenance.forget_newest_plan();
            }
            let is_applied = false;
            provenance.record_plan(plan, author, is_applied);
        }
        controls.record_new_plan(approvals); // FOLD-O6, FOLD-G1
        self.record_proposal_plan(certified);
        self.update_resumable_flag(index);
        Ok((index, now, superseded))
    }

    /// Checks that the target's limits, stops and pause cap still allow a plan that was decided in an earlier
    /// cycle. `policy` is `None` for a proposal's plan.
    fn check_target_accepts_plan(
        &self,
        index: usize,
        plan: &Plan,
        policy: Option<&Policy>,
    ) -> Result<(), PlanRefusal> {
        let target = self.genesis.targets.get(index).ok_or(PlanRefusal::UnknownTarget)?;
        if self.genesis.rules.checks_plan_limits()
            && (plan.limits != target.kind.limits() || target.mode == TargetMode::Shadow)
        {
            return Err(PlanRefusal::OtherLimits); // FOLD-F6: the plan was decided under earlier limits.
        }
        let controls = self.operations.target(index).ok_or(PlanRefusal::UnknownTarget)?;
        if controls.is_stopped() {
            return Err(PlanRefusal::Stopped); // FOLD-O7
        }
        if plan.seq <= controls.resumed_in_cycle() {
            // FOLD-O7: the plan was decided before the target was resumed.
            return Err(PlanRefusal::BeforeResume);
        }
        if policy.is_some_and(|policy| self.exceeds_pause_cap(plan, policy, index)) {
            return Err(PlanRefusal::TooManyChanging); // PLAN-45
        }
        Ok(())
    }

    /// Returns the policy or proposal that the plan came from, or `None` if neither is in effect.
    fn plan_origin(&self, plan: &Plan) -> Option<PlanOrigin> {
        // FOLD-E3: the plan's effect is judged against the policy's recent values.
        let baseline_of = recent_values_lookup(&self.histories);
        if let Some(&index) = self.policies.get(&plan.policy) {
            let name = self.genesis.policies.get(index)?.name.clone();
            return Some(PlanOrigin {
                name,
                is_proposal: false,
                policy: Some(index),
                baseline: baseline_of(index),
            });
        }
        let proposal = self.proposal_for_plan(plan)?; // FOLD-Q5

        // A proposal is evaluated by the policy whose finding it names. One that is no longer open is being
        // rolled back, and a rollback is not evaluated in that way.
        let finding = if proposal.is_open() { proposal.change.finding.as_ref() } else { None };
        let policy = finding.and_then(|name| self.genesis.policy_index(name));
        let baseline = policy.map_or_default(baseline_of);
        Some(PlanOrigin { name: proposal.label(), is_proposal: true, policy, baseline })
    }

    /// Logs or refuses an agent's receipt, and appends the resulting changes.
    pub(super) fn apply_receipt(&mut self, envelope: Vec<u8>, changes: &mut Vec<FoldChange>) {
        let target = match claimed_target(&envelope) {
            Ok(target) => target,
            Err(error) => {
                let why = ReceiptRefusal::NotVerified(error.to_string());
                changes.push(FoldChange::ReceiptRefused { target: None, why }); // FOLD-A1
                return;
            }
        };
        // Check this first, because logging the receipt clears the withdrawal.
        let withdrawn_index =
            self.genesis.target_index(&target).filter(|index| self.targets.is_withdrawn(*index));
        match self.log_receipt(&target, &envelope) {
            Ok((verified, order, manual_change)) => {
                let receipt = Box::new(verified.receipt().clone());
                changes.push(FoldChange::ReceiptLogged { receipt, envelope, turn: order }); // FOLD-A4
                changes.extend(manual_change);
                if let Some(index) = withdrawn_index {
                    self.reinstate_withdrawn_plan(index, verified.receipt(), changes);
                }
            }
            Err(why) => changes.push(FoldChange::ReceiptRefused { target: Some(target), why }),
        }
    }

    /// Verifies a receipt and updates its target. Returns the receipt, whether it is its key's newest, and
    /// the manual change that it reveals, if any.
    fn log_receipt(
        &mut self,
        id: &TargetId,
        envelope: &[u8],
    ) -> Result<(VerifiedReceipt, ReceiptOrder, Option<FoldChange>), ReceiptRefusal> {
        let index = self.genesis.target_index(id).ok_or(ReceiptRefusal::UnknownTarget)?; // FOLD-A1
        let target = self.genesis.targets.get(index).ok_or(ReceiptRefusal::UnknownTarget)?;
        let controls = self.operations.target(index).ok_or(ReceiptRefusal::UnknownTarget)?;
        let verified = VerifiedReceipt::verify_with_any_key(
            envelope,
            controls.bound_agent_keys(),
            self.committee.cluster(),
        )
        .map_err(|error| match error {
            ReceiptError::Envelope(EnvelopeError::UnknownKey(key)) => ReceiptRefusal::UnboundKey(key),
            other @ (ReceiptError::Envelope(_)
            | ReceiptError::Signatures(_)
            | ReceiptError::Body(_)
            | ReceiptError::WrongCluster { .. }) => ReceiptRefusal::NotVerified(other.to_string()),
        })?; // FOLD-A1
        let receipt = verified.receipt();
        self.targets.check_receipt(index, target, receipt)?; // FOLD-A1, FOLD-A2
        let digest = verified.digest();

        // After a key rotation, an agent signs its queued receipts again, so the counter alone misses
        // replays.
        if self.targets.has_recent_receipt(index, digest) {
            return Err(ReceiptRefusal::Replayed); // FOLD-A3
        }
        let consumed = self.operations.consume_receipt_counter(index, verified.signer(), receipt.counter);
        let order = consumed.ok_or(ReceiptRefusal::Replayed)?; // FOLD-A3
        // A late receipt describes a past state.
        let manual_change =
            if order == ReceiptOrder::Newest { self.observe_receipt(index, receipt) } else { None };
        let is_newly_applied = self.targets.log_receipt(index, receipt, digest, order); // FOLD-A4
        if let Some(now) = self.agreed.now() {
            if is_newly_applied {
                // FOLD-E10: a plan that was applied late gets a new verification period.
                self.targets.postpone_evaluation(
                    index,
                    now,
                    &self.genesis,
                    recent_values_lookup(&self.histories),
                );
            }
            self.targets.update_changing_targets(index, &self.genesis, &self.operations, now);
        }
        Ok((verified, order, manual_change))
    }
}
