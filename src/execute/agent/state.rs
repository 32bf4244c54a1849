//! An agent's persistent state: its high-water marks, the accepted plan and its progress, and the receipts
//! that no replica has accepted yet. The caller decides where the state is stored.
//!
//! Invariant: high-water marks never decrease, and the plan in the state is always verified, including after
//! the state is read back.

use serde::{Deserialize, Serialize};
use std::{fmt, sync::Arc};

use quorate_documents::{
    certified::{CertificateError, Certified},
    head::Head,
    plan::{DesiredState, Plan},
    receipt::{RECEIPT_TYPE, Receipt, ReceiptOutcome},
    root::Roots,
};
use quorate_types::{
    Digest, Envelope, Epoch, HeadNumber, SecretKey, Shard, StrictJsonError, TargetId, UnixMillis, encode_pae,
    from_strict_json,
};

/// The maximum number of receipts that an agent queues for sending. Plans arrive at most every few seconds,
/// so this covers minutes without any reachable replica. When the queue is full, the oldest receipt is
/// dropped, because the newest one has the target's current state.
pub(super) const MAX_PENDING_RECEIPTS: usize = 64;

/// The newest head that the agent has accepted. The agent rejects any older head.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HeadHighWaterMark {
    pub epoch: Epoch,
    pub shard: Shard,
    pub number: HeadNumber,
    /// SHA-256 of the head's body.
    pub digest: Digest,
    /// The signed head, kept as evidence in case a different head with the same number appears.
    pub envelope: Envelope,
}

impl HeadHighWaterMark {
    #[must_use]
    pub fn from_head(head: &Certified<Head>) -> Self {
        let document = head.document();
        Self {
            epoch: document.epoch,
            shard: document.shard,
            number: document.number,
            digest: head.digest(),
            envelope: head.envelope().clone(),
        }
    }

    /// Parses the stored head, which was verified when the agent accepted it.
    #[must_use]
    pub fn head(&self) -> Option<Head> {
        from_strict_json(self.envelope.unverified_body()).ok()
    }
}

/// Which of a plan's two states, desired or rollback, the agent sets the target to, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ApplyGoal {
    /// The plan's desired state.
    Desired,
    /// The plan's rollback state, because the agent has stopped receiving new heads.
    Rollback,
    /// The plan's rollback state, because applying the plan left the target in an unexpected state.
    /// The agent never starts such a change, but an older state file may contain one.
    Revert,
}

impl ApplyGoal {
    /// Returns the state to set the target to: the desired state of `plan` or its rollback state.
    #[must_use]
    pub const fn target_state_for(self, plan: &Plan) -> DesiredState {
        match self {
            Self::Desired => plan.desired,
            Self::Rollback | Self::Revert => plan.rollback,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum PlanProgress {
    /// The target is being changed. Only reading the target shows whether the change took effect.
    Applying {
        before: DesiredState,
        /// The state that is being set.
        aim: ApplyGoal,
    },
    /// The target was not changed, and the plan must be evaluated again.
    Interrupted {},
    /// The plan is finished.
    Done { outcome: ReceiptOutcome },
    /// The plan was applied, and then rolled back because the agent stopped receiving new heads.
    RolledBack {},
}

/// The number of times that an agent has applied a plan. It starts at 1, and increases whenever the agent
/// reapplies a plan that it had rolled back because no new heads arrived. Retrying a failed change does not
/// increase it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PlanAttempt(u32);

impl PlanAttempt {
    pub const FIRST: Self = Self(1);

    /// Returns whether this is the first attempt, for which the state file omits the number.
    const fn is_first(&self) -> bool {
        self.0 == Self::FIRST.0
    }

    /// Returns the next attempt. The number saturates.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl Default for PlanAttempt {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for PlanAttempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The accepted plan with the highest sequence number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcceptedPlan {
    pub plan: Certified<Plan>,
    pub progress: PlanProgress,
    /// The number of times that the agent has applied the plan, including reapplying it after a rollback.
    pub attempt: PlanAttempt,
}

impl AcceptedPlan {
    /// Returns whether the target was set to the plan's desired state, or was already in it, and has not been
    /// rolled back since.
    #[must_use]
    pub const fn is_applied(&self) -> bool {
        match &self.progress {
            PlanProgress::Done { outcome: ReceiptOutcome::Applied {} | ReceiptOutcome::Noop {} } => true,
            PlanProgress::Done {
                outcome:
                    ReceiptOutcome::Refused { .. } | ReceiptOutcome::Reverted {} | ReceiptOutcome::Partial {},
            }
            | PlanProgress::Applying { .. }
            | PlanProgress::Interrupted {}
            | PlanProgress::RolledBack {} => false,
        }
    }

    /// AGENT-9: returns the state in which the target should be while the agent is idle. One-time actions,
    /// such as a task retry or a notification, leave no lasting state and return `None`.
    #[must_use]
    pub fn expected_idle_state(&self) -> Option<DesiredState> {
        let desired = self.plan.document().desired;
        (desired.is_persistent() && self.is_applied()).then_some(desired)
    }
}

/// Two certified documents that contradict each other. They prove that more replicas have signed falsely than
/// the committee can tolerate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Equivocation {
    /// The document that the agent received first.
    pub kept: Envelope,
    /// The document that contradicts `kept`.
    pub other: Envelope,
}

impl Equivocation {
    /// Returns an identifier for this pair of conflicting documents: the SHA-256 of the digests of their
    /// bodies.
    #[must_use]
    pub fn digest(&self) -> Digest {
        let parts = [&self.kept, &self.other].map(|envelope| Digest::of(envelope.unverified_body()));
        Digest::of(&parts.map(|digest| *digest.as_bytes()).concat())
    }
}

/// The result of reading a target back after setting it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadBackResult {
    /// The target is in the requested state.
    Reached,
    /// The target is still in its previous state.
    Unchanged,
    /// The target is in some other state.
    Elsewhere,
}

impl ReadBackResult {
    /// Compares the observed state with the previous state and the requested state.
    #[must_use]
    pub fn classify(before: DesiredState, wanted: DesiredState, observed: DesiredState) -> Self {
        if observed == wanted {
            Self::Reached
        } else if observed == before {
            Self::Unchanged
        } else {
            Self::Elsewhere
        }
    }
}

/// An agent's persistent state for one target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentState {
    cluster: Digest,
    target: TargetId,
    /// The newest head that the agent has accepted, which all targets of a shard share.
    head: Option<Arc<HeadHighWaterMark>>,
    plan: Option<AcceptedPlan>,
    receipts: u64,
    lost_receipts: u64,
    refused_documents: u64,
    outbox: Vec<Envelope>,
    equivocation: Option<Equivocation>,
}

/// The reason why stored bytes cannot be loaded as this agent's state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    #[error("the state is malformed: {0}")]
    Malformed(#[from] StrictJsonError),
    #[error("the state belongs to target {target:?} of cluster {cluster}")]
    Foreign { target: String, cluster: Digest },
    #[error("the plan in the state does not verify: {0}")]
    Plan(#[from] CertificateError),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StateRecord {
    v: u32,
    cluster: Digest,
    target: TargetId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    head: Option<HeadHighWaterMark>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    plan: Option<PlanRecord>,
    receipts: u64,
    /// The number of receipts dropped because the queue of unsent receipts was full. It is absent in files
    /// written by earlier versions.
    #[serde(default)]
    lost_receipts: u64,
    refused_documents: u64,
    outbox: Vec<Envelope>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    equivocation: Option<Equivocation>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PlanRecord {
    envelope: Envelope,
    progress: PlanProgress,
    #[serde(default, skip_serializing_if = "PlanAttempt::is_first")]
    attempt: PlanAttempt,
}

impl AgentState {
    /// Creates the state of an agent that has done nothing yet.
    #[must_use]
    pub const fn new(cluster: Digest, target: TargetId) -> Self {
        Self {
            cluster,
            target,
            head: None,
            plan: None,
            receipts: 0,
            lost_receipts: 0,
            refused_documents: 0,
            outbox: Vec::new(),
            equivocation: None,
        }
    }

    /// Returns the counter of the newest receipt, or zero.
    #[doc(hidden)]
    #[must_use]
    pub const fn receipt_counter(&self) -> u64 {
        self.receipts
    }

    /// Makes all later receipts use counters above `used`.
    #[doc(hidden)]
    pub fn skip_receipt_counters(&mut self, used: u64) {
        self.receipts = self.receipts.max(used);
    }

    /// Reads what [`Self::to_bytes`] wrote for this target, and verifies the stored plan again.
    ///
    /// # Errors
    /// Returns [`StateError`] if the bytes are malformed, belong to a different target or cluster, or contain
    /// a plan that fails verification.
    pub fn from_bytes(bytes: &[u8], roots: &Roots, target: &TargetId) -> Result<Self, StateError> {
        let record: StateRecord = from_strict_json(bytes)?;
        if record.cluster != roots.newest_root().committee().cluster() || record.target != *target {
            return Err(StateError::Foreign { target: record.target.into(), cluster: record.cluster });
        }
        let plan = match record.plan {
            Some(PlanRecord { envelope, progress, attempt }) => {
                let plan = Certified::verify_with_any_committee(&envelope.to_json(), roots.committees())?;
                Some(AcceptedPlan { plan, progress, attempt })
            }
            None => None,
        };
        Ok(Self {
            cluster: record.cluster,
            target: record.target,
            head: record.head.map(Arc::new),
            plan,
            receipts: record.receipts,
            lost_receipts: record.lost_receipts,
            refused_documents: record.refused_documents,
            outbox: record.outbox,
            equivocation: record.equivocation,
        })
    }

    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode(self.head().cloned())
    }

    /// Serializes the state without the newest accepted head, for callers that store that head once per
    /// shard.
    #[must_use]
    pub fn to_bytes_without_head(&self) -> Vec<u8> {
        self.encode(None)
    }

    /// Serializes the state as JSON, with `head` in place of its own newest head.
    fn encode(&self, head: Option<HeadHighWaterMark>) -> Vec<u8> {
        let record = StateRecord {
            v: 1,
            cluster: self.cluster,
            target: self.target.clone(),
            head,
            plan: self.plan.as_ref().map(|accepted| PlanRecord {
                envelope: accepted.plan.envelope().clone(),
                progress: accepted.progress.clone(),
                attempt: accepted.attempt,
            }),
            receipts: self.receipts,
            lost_receipts: self.lost_receipts,
            refused_documents: self.refused_documents,
            outbox: self.outbox.clone(),
            equivocation: self.equivocation.clone(),
        };
        serde_json::to_vec(&record).expect("integers and strings are valid JSON")
    }

    /// Returns the newest head that the agent has accepted.
    #[must_use]
    pub fn head(&self) -> Option<&HeadHighWaterMark> {
        self.head.as_deref()
    }

    /// Returns the newest accepted plan.
    #[must_use]
    pub const fn plan(&self) -> Option<&AcceptedPlan> {
        self.plan.as_ref()
    }

    /// Returns the equivocation that stopped the agent, if there is one.
    #[must_use]
    pub const fn equivocation(&self) -> Option<&Equivocation> {
        self.equivocation.as_ref()
    }

    /// Returns the receipts that are waiting to be sent, oldest first.
    #[must_use]
    pub fn outbox(&self) -> &[Envelope] {
        &self.outbox
    }

    /// Returns the total number of receipts that were dropped because the queue of unsent receipts was full.
    #[must_use]
    pub const fn lost_receipts(&self) -> u64 {
        self.lost_receipts
    }

    /// Stores this head as the newest accepted head (the high-water mark), unless the stored one is for the
    /// same shard and at least as new. Returns whether the stored head changed.
    pub fn store_head_if_newer(&mut self, head: &Certified<Head>) -> bool {
        self.store_shared_head_if_newer(&Arc::new(HeadHighWaterMark::from_head(head)))
    }

    /// Stores `mark` as the newest accepted head, unless the stored one is from the same shard and at least
    /// as new. Returns whether it did. The head is shared with other targets, not copied.
    pub fn store_shared_head_if_newer(&mut self, mark: &Arc<HeadHighWaterMark>) -> bool {
        // AGENT-12: a target can be added again in another shard, whose heads are numbered independently.
        if let Some(stored) = self.head()
            && stored.shard == mark.shard
            && (stored.epoch, stored.number) >= (mark.epoch, mark.number)
        {
            return false;
        }
        self.head = Some(Arc::clone(mark));
        true
    }

    /// Adds to the count of documents that failed verification, which the next receipt reports.
    pub const fn count_refused_documents(&mut self, count: u64) {
        self.refused_documents = self.refused_documents.saturating_add(count);
    }

    /// Stops the agent until [`Self::clear_equivocation`] is called.
    pub fn stop_on_equivocation(&mut self, equivocation: Equivocation) {
        self.equivocation = Some(equivocation);
    }

    /// Lets an agent that stopped because of an equivocation continue, after an operator has investigated it.
    /// `contradiction` must be the equivocation's digest. Returns whether the digest matched.
    ///
    /// All high-water marks are kept, so the agent resumes only once the quorum has moved past the number at
    /// which it equivocated.
    pub fn clear_equivocation(&mut self, contradiction: Digest) -> bool {
        self.equivocation.take_if(|kept| kept.digest() == contradiction).is_some()
    }

    /// Accepts a plan and records that the target is about to be set. The caller must persist the state
    /// before it sets the target.
    pub fn start_applying(&mut self, plan: Certified<Plan>, before: DesiredState, aim: ApplyGoal) {
        self.set_plan_progress(plan, PlanProgress::Applying { before, aim });
    }

    /// Stores the accepted plan and its progress. Taking up a plan again after its rollback counts as a new
    /// attempt.
    fn set_plan_progress(&mut self, plan: Certified<Plan>, progress: PlanProgress) {
        let known = self.plan.as_ref().filter(|mark| mark.plan.digest() == plan.digest());
        let attempt = match known {
            None => PlanAttempt::FIRST,
            Some(AcceptedPlan { progress: PlanProgress::RolledBack {}, attempt, .. }) => attempt.next(),
            Some(AcceptedPlan { attempt, .. }) => *attempt,
        };
        self.plan = Some(AcceptedPlan { plan, progress, attempt });
    }

    /// Records that an attempt to change the target had no effect. After a failed attempt to apply a plan,
    /// the agent evaluates the plan again. After a failed rollback, the plan still counts as applied.
    pub fn record_target_unchanged(&mut self) {
        if let Some(accepted) = &mut self.plan
            && let PlanProgress::Applying { aim, .. } = accepted.progress
        {
            accepted.progress = match aim {
                ApplyGoal::Desired => PlanProgress::Interrupted {},
                ApplyGoal::Rollback | ApplyGoal::Revert => {
                    PlanProgress::Done { outcome: ReceiptOutcome::Applied {} }
                }
            };
        }
    }

    /// Records a plan's outcome and adds the signed receipt to the outbox. The caller must persist the state
    /// before it sends the receipt.
    pub fn record_outcome(
        &mut self,
        plan: Certified<Plan>,
        progress: PlanProgress,
        details: ReceiptDetails,
        key: &SecretKey,
    ) -> &Envelope {
        self.receipts = self.receipts.saturating_add(1);
        // Drop the oldest receipt, because the newest one has the target's current state.
        if self.outbox.len() == MAX_PENDING_RECEIPTS {
            self.outbox.remove(0);
            self.lost_receipts = self.lost_receipts.saturating_add(1);
        }
        let receipt = Receipt {
            v: 1,
            cluster: self.cluster,
            target: self.target.clone(),
            seq: plan.document().seq,
            plan: plan.digest(),
            outcome: details.outcome,
            before: details.before,
            after: details.after,
            at: details.at,
            counter: self.receipts,
            refused_documents: self.refused_documents,
            lost_receipts: self.lost_receipts,
        };
        // Each receipt reports only the refusals since the previous one.
        self.refused_documents = 0;
        self.set_plan_progress(plan, progress);
        self.outbox.push(sign_receipt(receipt.to_bytes(), key));
        self.outbox.last().expect("a receipt was just added")
    }

    /// Re-signs with `key` all pending receipts that another key signed. Returns whether there were any.
    ///
    /// After a key rotation, replicas reject the old key, and one rejected receipt would block all newer
    /// ones.
    pub fn sign_pending_receipts_again(&mut self, key: &SecretKey) -> bool {
        let id = key.public().id();
        let mut changed = false;
        for envelope in &mut self.outbox {
            let has_only_current_signature = matches!(envelope.signatures(), [(signer, _)] if *signer == id);
            if !has_only_current_signature {
                *envelope = sign_receipt(envelope.unverified_body().to_vec(), key);
                changed = true;
            }
        }
        changed
    }

    /// Removes the oldest receipt from the outbox, after replicas have accepted it.
    pub fn remove_accepted_receipt(&mut self) {
        if !self.outbox.is_empty() {
            self.outbox.remove(0);
        }
    }
}

fn sign_receipt(receipt: Vec<u8>, key: &SecretKey) -> Envelope {
    let signature = key.sign(&encode_pae(RECEIPT_TYPE, &receipt));
    Envelope::new(RECEIPT_TYPE, receipt, vec![(key.public().id(), signature)])
}

/// The fields of a receipt that describe what happened to the target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceiptDetails {
    pub outcome: ReceiptOutcome,
    pub before: DesiredState,
    pub after: DesiredState,
    /// The time by the agent's wall clock.
    pub at: UnixMillis,
}

#[cfg(test)]
mod tests {
    use super::{
        AgentState, ApplyGoal, Equivocation, MAX_PENDING_RECEIPTS, PlanAttempt, PlanProgress, ReadBackResult,
        ReceiptDetails, StateError,
    };
    use quorate_documents::{
        fixtures::{agent_key, certified_head, certified_plan, committee, head, plan, roots, target},
        head::Mode,
        plan::DesiredState,
        receipt::{ReceiptOutcome, VerifiedReceipt},
    };
    use quorate_types::{Digest, SecretKey, TargetId, UnixMillis};

    const SLOTS_STATE: fn(u32) -> DesiredState = |slots| DesiredState::Slots { slots };

    fn new_state() -> AgentState {
        AgentState::new(committee().cluster(), target())
    }

    fn receipt_details() -> ReceiptDetails {
        ReceiptDetails {
            outcome: ReceiptOutcome::Applied {},
            before: SLOTS_STATE(3),
            after: SLOTS_STATE(6),
            at: UnixMillis::new(1_002_000),
        }
    }

    fn record_applied_plan(state: &mut AgentState) -> VerifiedReceipt {
        let progress = PlanProgress::Done { outcome: ReceiptOutcome::Applied {} };
        let envelope = state
            .record_outcome(certified_plan(&plan()), progress, receipt_details(), &agent_key())
            .to_json();
        VerifiedReceipt::verify(&envelope, &agent_key().public(), committee().cluster())
            .expect("the receipt is signed")
    }

    #[test]
    fn the_state_round_trips_through_bytes() {
        let mut state = new_state();
        let read = |state: &AgentState| AgentState::from_bytes(&state.to_bytes(), &roots(), &target());
        assert_eq!(read(&state), Ok(state.clone()));
        assert!(state.store_head_if_newer(&certified_head(&head(7, Mode::Act))));
        state.count_refused_documents(1);
        state.start_applying(certified_plan(&plan()), SLOTS_STATE(3), ApplyGoal::Desired);
        assert_eq!(read(&state), Ok(state.clone()));
        state.record_target_unchanged();
        assert_eq!(read(&state), Ok(state.clone()));
        record_applied_plan(&mut state);
        assert_eq!(read(&state), Ok(state.clone()));
        let envelope = certified_plan(&plan()).envelope().clone();
        state.stop_on_equivocation(Equivocation { kept: envelope.clone(), other: envelope });
        assert_eq!(read(&state), Ok(state.clone()));
    }

    #[test]
    fn clearing_an_equivocation_needs_its_digest_and_keeps_the_high_water_marks() {
        let mut state = new_state();
        assert!(state.store_head_if_newer(&certified_head(&head(7, Mode::Act))));
        record_applied_plan(&mut state);
        let before = state.clone();
        let proof = Equivocation {
            kept: certified_head(&head(7, Mode::Act)).envelope().clone(),
            other: certified_head(&head(7, Mode::Hold)).envelope().clone(),
        };
        state.stop_on_equivocation(proof.clone());
        assert!(!state.clear_equivocation(Digest::ZERO));
        assert_eq!(state.equivocation(), Some(&proof));
        assert!(state.clear_equivocation(proof.digest()));
        assert_eq!(state, before);
        assert!(!state.clear_equivocation(proof.digest()));
    }

    #[test]
    fn another_agents_state_and_a_damaged_plan_are_refused() {
        let mut state = new_state();
        state.start_applying(certified_plan(&plan()), SLOTS_STATE(3), ApplyGoal::Desired);
        let other = TargetId::new("other").expect("a valid name");
        let read = AgentState::from_bytes(&state.to_bytes(), &roots(), &other);
        assert!(matches!(read, Err(StateError::Foreign { .. })));
        let text = String::from_utf8(state.to_bytes()).expect("JSON is UTF-8");
        let id = committee().iter().next().expect("it has replicas").1.id().to_string();
        let unknown = text.replace(&id, &Digest::ZERO.to_string());
        assert!(AgentState::from_bytes(unknown.as_bytes(), &roots(), &target()).is_err());
        assert!(AgentState::from_bytes(b"{}", &roots(), &target()).is_err());
    }

    #[test]
    fn the_head_high_water_mark_never_decreases() {
        let mut state = new_state();
        assert!(state.store_head_if_newer(&certified_head(&head(7, Mode::Act))));
        assert!(!state.store_head_if_newer(&certified_head(&head(7, Mode::Hold))));
        assert!(!state.store_head_if_newer(&certified_head(&head(6, Mode::Act))));
        assert_eq!(state.head().map(|mark| mark.number.number()), Some(7));
    }

    #[test]
    fn receipts_are_numbered_and_report_each_rejected_document_once() {
        let mut state = new_state();
        state.count_refused_documents(1);
        state.count_refused_documents(1);
        let first = record_applied_plan(&mut state).receipt().clone();
        let second = record_applied_plan(&mut state).receipt().clone();
        assert_eq!((first.counter, first.refused_documents), (1, 2));
        assert_eq!((second.counter, second.refused_documents), (2, 0));
        assert_eq!(state.outbox().len(), 2);
        state.remove_accepted_receipt();
        assert_eq!(state.outbox().len(), 1);
    }

    #[test]
    fn a_full_outbox_drops_the_oldest_receipts_and_counts_them() {
        let mut state = new_state();
        for number in 0..MAX_PENDING_RECEIPTS + 3 {
            let reported = record_applied_plan(&mut state).receipt().lost_receipts;
            assert_eq!(reported, (number + 1).saturating_sub(MAX_PENDING_RECEIPTS) as u64);
        }
        assert_eq!((state.outbox().len(), state.lost_receipts()), (MAX_PENDING_RECEIPTS, 3));
        let read = AgentState::from_bytes(&state.to_bytes(), &roots(), &target());
        assert_eq!(read.as_ref().map(AgentState::lost_receipts), Ok(3));
        let newest = state.outbox().last().expect("it is full").to_json();
        let newest = VerifiedReceipt::verify(&newest, &agent_key().public(), committee().cluster());
        assert_eq!(newest.map(|newest| newest.receipt().counter), Ok(MAX_PENDING_RECEIPTS as u64 + 3));
    }

    #[test]
    fn pending_receipts_are_signed_again_after_a_key_rotation() {
        let mut state = new_state();
        let receipts = [record_applied_plan(&mut state), record_applied_plan(&mut state)]
            .map(|signed| signed.receipt().clone());
        let before = state.clone();
        assert!(!state.sign_pending_receipts_again(&agent_key()));
        assert_eq!(state, before);
        let rotated = SecretKey::from_seed(&[77; 32]);
        assert!(state.sign_pending_receipts_again(&rotated));
        let waiting = state.outbox().iter().map(|envelope| {
            let verified =
                VerifiedReceipt::verify(&envelope.to_json(), &rotated.public(), committee().cluster());
            verified.expect("the new key has signed").receipt().clone()
        });
        assert_eq!(waiting.collect::<Vec<_>>(), receipts);
    }

    #[test]
    fn the_attempt_number_increases_only_when_a_rolled_back_plan_is_reapplied() {
        let done = || PlanProgress::Done { outcome: ReceiptOutcome::Applied {} };
        let settle = |state: &mut AgentState, progress| {
            state.record_outcome(certified_plan(&plan()), progress, receipt_details(), &agent_key());
        };
        let attempt = |state: &AgentState| state.plan().map(|mark| mark.attempt);
        let (first, second) = (Some(PlanAttempt::FIRST), Some(PlanAttempt::FIRST.next()));
        let again: [fn(&mut AgentState); 2] = [
            |state| state.start_applying(certified_plan(&plan()), SLOTS_STATE(3), ApplyGoal::Desired),
            // The target was already in the desired state, so nothing is set before the next rollback.
            |state| drop(record_applied_plan(state)),
        ];
        for again in again {
            let mut state = new_state();
            for _ in 0..2 {
                state.start_applying(certified_plan(&plan()), SLOTS_STATE(3), ApplyGoal::Desired);
                assert_eq!(attempt(&state), first);
                state.record_target_unchanged();
            }
            settle(&mut state, done());
            state.start_applying(certified_plan(&plan()), SLOTS_STATE(6), ApplyGoal::Rollback);
            settle(&mut state, PlanProgress::RolledBack {});
            assert_eq!(attempt(&state), first);
            again(&mut state);
            assert_eq!(attempt(&state), second);
            let read = AgentState::from_bytes(&state.to_bytes(), &roots(), &target());
            assert_eq!(read.as_ref().map(attempt), Ok(second));
        }
    }

    #[test]
    fn a_targets_state_after_a_change_is_classified_as_desired_unchanged_or_other() {
        for (observed, expected) in
            [(6, ReadBackResult::Reached), (3, ReadBackResult::Unchanged), (5, ReadBackResult::Elsewhere)]
        {
            assert_eq!(
                ReadBackResult::classify(SLOTS_STATE(3), SLOTS_STATE(6), SLOTS_STATE(observed)),
                expected
            );
        }
    }
}
