//! Per-target state: the newest logged plans, the observed states, and the heads that publish the plans to
//! agents (rules FOLD-P2 to FOLD-P6, FOLD-H1, FOLD-H2, FOLD-A1, FOLD-A2, FOLD-A4, FOLD-D2, FOLD-D4, FOLD-E1,
//! FOLD-E4 to FOLD-E10, FOLD-F3, FOLD-F4). This module verifies no signatures: its input types guarantee that
//! they are already verified.

mod observations;

use borsh::{BorshDeserialize, BorshSerialize};
use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    ops::Range,
    sync::{Arc, OnceLock},
};

use super::{
    claim::{self, AgentReportedState},
    effect::{PlanAwaitingEvaluation, evaluate_symptom, has_worsened, keeps_added_capacity},
    operations::OperatorState,
    provenance::MAX_PLANS_ACCEPTING_RECEIPTS,
    readings::IndicatorHistory,
    record::{MAX_RECEIPT_DIGESTS, TargetRecord, recent_history::RecentHistory},
    restore_error::RestoreError,
    roster::build_roster,
    setbacks::{TemplateFailures, is_same_but_for_timing},
    target_controls::TargetControls,
};
use crate::{
    log::{
        change::{AdviceOutcome, FoldChange, MergedWindow, PlanEffect, ReceiptOrder},
        refusal::{PlanRefusal, ReceiptRefusal},
    },
    windows::{
        selection::SeriesLookup,
        snapshot::{IndicatorObservation, PendingAdvice, RecentPlan, TargetState},
    },
};
use quorate_documents::{
    advice::Advice,
    certified::Certified,
    genesis::{ChangingTargets, Genesis, MAX_PLANS_PER_HOUR, PLAN_HISTORY_RETENTION},
    head::{Head, HeadEntry, Mode, SHARD_TARGETS},
    plan::{DesiredState, Plan, PlanReason},
    policy::{Policy, Selector, Target, TargetKind, notification_name},
    receipt::{Receipt, ReceiptOutcome},
    rules::Rules,
};
use quorate_types::{
    Committee, CommitteeSize, CycleNumber, Digest, HeadNumber, MerkleTree, Millis, Shard, TargetId,
    UnixMillis, WindowIndex,
};

/// Returns a target's plan that was already verified against this cluster's roots. If a snapshot holds exactly
/// that envelope, its signatures are not verified again, which saves most of the time of restoring a fleet.
pub type VerifiedPlans<'a> = &'a dyn Fn(&TargetId) -> Option<Arc<Certified<Plan>>>;

/// The records of all targets in genesis order, together with the plan log and the head numbers.
#[derive(Clone, Debug)]
pub(super) struct TargetTable {
    records: Vec<TargetRecord>,
    log: MerkleTree,
    /// The number of each shard's newest head.
    numbers: Vec<HeadNumber>,
    /// The number of the current time slot. Agreed time is divided into slots of equal length, and every
    /// shard gets a new head in each slot.
    slot: Option<u64>,
    /// A cache of which targets have a change in progress (FOLD-P6), reused between plans. It is derived from
    /// the rest of the state and is not encoded.
    changing: Option<ChangingTargets>,
    /// A cache of the digest of each shard's roster (its targets' owners, agent keys and labels), filled when
    /// a head first needs it. It is derived from the rest of the state and is not encoded.
    rosters: Vec<OnceLock<Digest>>,
    setbacks: TemplateFailures,
}

/// The policy or proposal that a plan was derived from.
pub(super) struct PlanOrigin {
    pub(super) name: String,
    pub(super) is_proposal: bool,
    /// The index of the policy whose symptom shows the plan's effect.
    pub(super) policy: Option<usize>,
    /// The newest values of that policy's indicator.
    pub(super) baseline: Vec<IndicatorObservation>,
}

impl PlanOrigin {
    /// Returns the policy that made the plan, or `None` if it came from a proposal.
    pub(super) fn authoring_policy<'a>(&self, genesis: &'a Genesis) -> Option<&'a Policy> {
        if self.is_proposal { None } else { genesis.policies.get(self.policy?) }
    }
}

/// The encoding of the targets in a snapshot. The envelopes of the newest plans are stored separately from
/// the records.
type EncodedTargetTable = (Vec<TargetRecord>, Vec<Option<Vec<u8>>>, MerkleTree, Vec<HeadNumber>, Option<u64>);

impl BorshSerialize for TargetTable {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        self.records.serialize(writer)?;
        // Same encoding as a `Vec`, but without holding every envelope's JSON in memory at once.
        u32::try_from(self.records.len()).map_err(io::Error::other)?.serialize(writer)?;
        for record in &self.records {
            record.newest.as_ref().map(|newest| newest.envelope().to_json()).serialize(writer)?;
        }
        (&self.log, &self.numbers, self.slot).serialize(writer)
    }
}

impl TargetTable {
    pub(super) fn new(genesis: &Genesis) -> Self {
        let records: Vec<TargetRecord> = genesis
            .targets
            .iter()
            .map(|target| TargetRecord::for_new_target(target, genesis.rules))
            .collect();
        let shards = genesis.shard_count();
        Self {
            records,
            log: MerkleTree::default(),
            numbers: vec![HeadNumber::ZERO; shards],
            slot: None,
            changing: None,
            rosters: vec![OnceLock::new(); shards],
            setbacks: TemplateFailures::default(),
        }
    }

    /// Adds records for the targets that were appended to the genesis (FOLD-F5).
    pub(super) fn add_targets(&mut self, genesis: &Genesis) {
        self.records.extend(
            genesis
                .targets
                .iter()
                .skip(self.records.len())
                .map(|target| TargetRecord::for_new_target(target, genesis.rules)),
        );
        self.numbers.resize(genesis.shard_count(), HeadNumber::ZERO);
    }

    /// Reinitializes the record at index `index` for a removed target that was added again (FOLD-F7). Returns
    /// whether the target had plans before.
    pub(super) fn reset_readded_target(&mut self, index: usize, target: &Target, rules: Rules) -> bool {
        let Some(record) = self.records.get_mut(index) else { return false };
        record.reset_for_readded_target(target, rules);
        record.newest.is_some()
    }

    /// Clears all state of the target that previously had this index (FOLD-F9).
    pub(super) fn reset(&mut self, index: usize, target: &Target, rules: Rules) {
        if let Some(record) = self.records.get_mut(index) {
            *record = TargetRecord::for_new_target(target, rules);
            // A member's first size is from its agent's list, so any other size is a manual change (PLAN-47).
            record.tracking.is_observed =
                target.pattern().is_some() && record.state.state.numeric_value().is_some();
        }
    }

    pub(super) fn recent_history(&self, index: usize) -> Option<RecentHistory> {
        self.records.get(index).map(TargetRecord::recent_history)
    }

    /// Gives the returning member at this index what was remembered of it (FOLD-M7).
    pub(super) fn restore_history(&mut self, index: usize, history: RecentHistory, genesis: &Genesis) {
        let acts_on = |policy: &str| Some(&genesis.policy(policy)?.action.as_ref()?.target);
        if let Some((record, target)) = self.records.get_mut(index).zip(genesis.targets.get(index)) {
            record.restore_history(history, target, |policy| acts_on(policy) == Some(&target.id));
        }
    }

    /// Decodes the targets and validates them against the genesis and the committees of all epochs, newest
    /// first.
    pub(super) fn restore<'a, R: io::Read, C: Iterator<Item = &'a Committee>>(
        reader: &mut R,
        genesis: &Genesis,
        committees: impl Fn() -> C,
        verified: VerifiedPlans<'_>,
    ) -> Result<Self, RestoreError> {
        let malformed = |error: io::Error| RestoreError::Malformed(error.to_string());
        let (mut records, envelopes, log, numbers, slot): EncodedTargetTable =
            BorshDeserialize::deserialize_reader(reader).map_err(malformed)?;
        let shards = genesis.shard_count();
        if records.len() != genesis.targets.len() || envelopes.len() != records.len() {
            return Err(RestoreError::Unsound("it does not have exactly one record per target"));
        }
        if numbers.len() != shards || !log.is_well_formed() {
            return Err(RestoreError::Unsound(
                "it does not have one head number per shard, or its plan log is invalid",
            ));
        }
        for ((record, envelope), target) in records.iter_mut().zip(envelopes).zip(&genesis.targets) {
            record.newest = match (envelope, verified(&target.id)) {
                (Some(envelope), Some(plan)) if plan.envelope().to_json() == envelope => Some(plan),
                (Some(envelope), _) => {
                    // FOLD-N3: a plan keeps the certificate of its own epoch.
                    let certified = Certified::verify_with_any_committee(&envelope, committees());
                    let certified = certified.map_err(|error| RestoreError::Malformed(error.to_string()))?;
                    Some(Arc::new(certified))
                }
                (None, _) => None,
            };
            if !record.is_consistent_with(target, genesis) {
                return Err(RestoreError::Unsound(
                    "the stored plan history of a target is too long, or does not match its newest plan",
                ));
            }
        }
        let rosters = vec![OnceLock::new(); shards];
        Ok(Self {
            records,
            log,
            numbers,
            slot,
            changing: None,
            rosters,
            setbacks: TemplateFailures::default(),
        })
    }

    /// Returns the newest logged plan of each target that has one.
    pub(super) fn newest_plans(&self) -> impl Iterator<Item = &Arc<Certified<Plan>>> {
        self.records.iter().filter_map(|record| record.newest.as_ref())
    }

    /// Returns the state of each target at agreed time `now` (FOLD-P5).
    pub(super) fn target_states(
        &self,
        now: UnixMillis,
        genesis: &Genesis,
        operations: &OperatorState,
        is_wanted: impl Fn(usize) -> bool,
    ) -> impl Iterator<Item = (TargetId, TargetState)> {
        self.records.iter().zip(&genesis.targets).enumerate().filter_map(move |(index, (record, target))| {
            let changing_until = record.change_in_progress_until(target, operations.target(index), now);
            let is_needed = is_wanted(index) || changing_until.is_some() || record.state.has_failures();
            if !is_needed || target.kind == TargetKind::Removed {
                return None; // FOLD-F7
            }
            let mut state = record.state.clone();
            drop_old_plans(&mut state.recent_plans, now);
            // PLAN-42: a plan can stay valid for more than an hour.
            if genesis.rules.budgets_count_changes()
                && state.recent_plans.is_empty()
                && self.plan_without_receipt(index).is_some_and(|plan| now < plan.document().expires_at)
            {
                state.recent_plans.extend(record.state.recent_plans.last().cloned());
            }
            state.judging = record.pending_evaluation(genesis);
            state.changing_until = changing_until;
            Some((target.id.clone(), state))
        })
    }

    /// Returns the state of the target at index `index`.
    pub(super) fn state(&self, index: usize) -> Option<&TargetState> {
        self.records.get(index).map(|record| &record.state)
    }

    /// Returns the newest plan of the target at index `index`, if no receipt for that plan has been logged.
    pub(super) fn plan_without_receipt(&self, index: usize) -> Option<&Certified<Plan>> {
        let record = self.records.get(index)?;
        record.newest.as_deref().filter(|newest| record.reported < newest.document().seq)
    }

    pub(super) fn newest_plan(&self, index: usize) -> Option<&Arc<Certified<Plan>>> {
        self.records.get(index)?.newest.as_ref()
    }

    pub(super) fn newest_seq(&self, index: usize) -> Option<CycleNumber> {
        self.records.get(index).map(|record| record.state.newest_seq)
    }

    /// Converts the stored window indexes to a new window length (FOLD-N9).
    pub(super) fn resize_windows(&mut self, resized: impl Fn(WindowIndex) -> WindowIndex) {
        for record in &mut self.records {
            let pending = record.pending.iter_mut().flat_map(|pending| &mut pending.baseline);
            let advice = record.state.advice.values_mut().filter_map(|advice| advice.standing.as_mut());
            let advice = advice.flat_map(|advice| &mut advice.seen);
            pending.chain(advice).for_each(|seen| seen.window = resized(seen.window));
        }
    }

    /// Forgets the values with which the effects of plans and of shadow plans would be compared (FOLD-N10).
    pub(super) fn forget_baselines(&mut self) {
        for record in &mut self.records {
            if let Some(pending) = &mut record.pending {
                pending.baseline.clear();
            }
            let advice = record.state.advice.values_mut().filter_map(|advice| advice.standing.as_mut());
            advice.for_each(|advice| advice.seen.clear());
        }
    }

    /// Updates the current time slot (a fixed-length period) after agreed time has advanced, and returns the
    /// shards that need a new head. Every shard needs one when a new slot starts (FOLD-H2).
    pub(super) fn advance_time_slot(&mut self, genesis: &Genesis, now: UnixMillis) -> Range<usize> {
        let slot = time_slot_number(now, genesis.parameters.head_slot);
        if self.slot.replace(slot) == Some(slot) { 0..0 } else { 0..self.numbers.len() }
    }

    /// Increments the shard's head number and returns the shard with its new number (FOLD-H2).
    pub(super) fn increment_head_number(&mut self, shard: usize) -> Option<(Shard, HeadNumber)> {
        let number = self.numbers.get_mut(shard)?;
        *number = number.next();
        Some((Shard::new(u16::try_from(shard).ok()?), *number))
    }

    /// Builds the newest head of a shard (FOLD-H1).
    pub(super) fn build_head(
        &self,
        shard: usize,
        genesis: &Genesis,
        committee: &Committee,
        operations: &OperatorState,
        now: UnixMillis,
    ) -> Option<Head> {
        let number = self.numbers.get(shard)?;
        let first = shard * SHARD_TARGETS;
        let rows = genesis.targets.iter().zip(&self.records).enumerate().skip(first).take(SHARD_TARGETS);
        let present = rows.filter(|(_, (target, _))| target.kind != TargetKind::Removed);
        let targets = present.map(|(index, (target, record))| HeadEntry {
            target: target.id.clone(),
            seq: record.state.newest_seq,
            plan: record.state.newest_plan,
            // Fail safe: a target without controls is on hold.
            mode: operations.target(index).map_or(Mode::Hold, TargetControls::mode),
        });
        let digest = || build_roster(shard, genesis, operations).digest();
        let roster = || self.rosters.get(shard).map_or_else(digest, |kept| *kept.get_or_init(digest));
        let has_roster = genesis.rules.heads_carry_rosters(); // FOLD-H4
        Some(Head {
            v: 1,
            cluster: committee.cluster(),
            epoch: committee.epoch(),
            shard: Shard::new(u16::try_from(shard).ok()?),
            number: *number,
            time: now,
            targets: targets.collect(),
            log_size: self.log.size(),
            log_root: self.log.root(),
            roster: has_roster.then(roster),
            stale_after: has_roster.then_some(genesis.parameters.stale_after),
        })
    }

    /// Clears the cached digests of the shards' rosters (their targets' owners, agent keys and labels),
    /// because these may have changed (FOLD-H4). Returns the indexes of all shards.
    pub(super) fn invalidate_metadata_digests(&mut self) -> Range<usize> {
        self.rosters = vec![OnceLock::new(); self.numbers.len()];
        0..self.numbers.len()
    }

    fn has_change_in_progress(
        &self,
        index: usize,
        genesis: &Genesis,
        operations: &OperatorState,
        now: UnixMillis,
    ) -> bool {
        let known = self.records.get(index).zip(genesis.targets.get(index));
        known.is_some_and(|(record, target)| {
            record.change_in_progress_until(target, operations.target(index), now).is_some()
        })
    }

    /// Returns the targets that have a change in progress (FOLD-P6). The result is cached, so only the first
    /// plan of a batch scans all targets.
    fn changing_targets(
        &mut self,
        genesis: &Genesis,
        operations: &OperatorState,
        now: UnixMillis,
    ) -> &ChangingTargets {
        let changing =
            self.changing.take().unwrap_or_else(|| self.find_changing_targets(genesis, operations, now));
        self.changing.insert(changing)
    }

    pub(super) fn find_changing_targets(
        &self,
        genesis: &Genesis,
        operations: &OperatorState,
        now: UnixMillis,
    ) -> ChangingTargets {
        ChangingTargets::new(
            genesis,
            (0..self.records.len())
                .filter(|index| self.has_change_in_progress(*index, genesis, operations, now)),
        )
    }

    /// Returns whether the effect of this plan of the target at index `index` is still to be evaluated.
    pub(super) fn is_being_evaluated(&self, index: usize, plan: Digest) -> bool {
        self.records
            .get(index)
            .and_then(|record| record.pending.as_ref())
            .is_some_and(|pending| pending.plan == plan)
    }

    /// Updates the cache of changing targets after one target received a new plan or receipt (FOLD-P6).
    pub(super) fn update_changing_targets(
        &mut self,
        index: usize,
        genesis: &Genesis,
        operations: &OperatorState,
        now: UnixMillis,
    ) {
        let is_changing = self.has_change_in_progress(index, genesis, operations, now);
        if let Some(changing) = &mut self.changing {
            changing.set_changing(genesis, index, is_changing);
        }
    }

    /// Clears the cached set of targets that have a change in progress, because that set may be outdated
    /// (FOLD-P6).
    pub(super) fn invalidate_changing_targets(&mut self) {
        self.changing = None;
    }

    /// Validates a certified plan and appends it to the plan log (FOLD-P2 to FOLD-P6).
    ///
    /// `index` is the genesis index of the plan's target. Returns the effect of the superseded plan, if that plan had
    /// not been evaluated yet (FOLD-E1).
    pub(super) fn log_plan(
        &mut self,
        index: usize,
        origin: PlanOrigin,
        certified: &Certified<Plan>,
        genesis: &Genesis,
        operations: &OperatorState,
        now: UnixMillis,
    ) -> Result<Option<FoldChange>, PlanRefusal> {
        let changing = self.changing_targets(genesis, operations, now);
        let too_many = match origin.authoring_policy(genesis) {
            Some(policy) => changing.exceeded_concurrency_limit(genesis, policy, index),
            None => changing.exceeded_cluster_limit(genesis, index),
        };
        let record = self.records.get_mut(index).ok_or(PlanRefusal::UnknownTarget)?;
        let plan = certified.document();
        let digest = certified.digest();
        if digest == record.state.newest_plan {
            return Err(PlanRefusal::Duplicate); // FOLD-P2
        }
        if plan.prev != record.state.newest_plan || plan.seq <= record.state.newest_seq {
            return Err(PlanRefusal::Superseded); // FOLD-P2
        }
        if now > plan.issued_at.plus(genesis.parameters.activation_limit) {
            return Err(PlanRefusal::Late); // FOLD-P3
        }
        let is_exempt =
            plan.reason == PlanReason::Rollback || matches!(plan.desired, DesiredState::Told { .. });
        if too_many.is_some() && !is_exempt {
            return Err(PlanRefusal::TooManyChanging); // FOLD-P6
        }
        self.log.append(certified.envelope().unverified_body()); // FOLD-P4
        record.track_plan(now);
        let superseded = record.pending.take().map(|pending| {
            record.record_effect(&pending, PlanEffect::Inconclusive, genesis); // FOLD-E4
            build_plan_effect_change(&plan.target, &pending, PlanEffect::Inconclusive)
        });
        let superseded = superseded.or_else(|| record.settle_gain(PlanEffect::Inconclusive, genesis));
        record.state.failed = None; // FOLD-E5
        if plan.reason != PlanReason::Rollback {
            record.unapplied_rollbacks = 0;
        }
        record.newest = Some(Arc::new(certified.clone()));
        record.state.newest_plan = digest;
        record.state.newest_seq = plan.seq;
        record.pending = Some(PlanAwaitingEvaluation {
            seq: plan.seq,
            plan: digest,
            by: plan.verify.by,
            policy: origin.policy,
            applied: false,
            answered: false,
            baseline: origin.baseline,
        });
        push_bounded(&mut record.answerable, (plan.seq, digest), MAX_PLANS_ACCEPTING_RECEIPTS);
        drop_old_plans(&mut record.state.recent_plans, now);
        // FOLD-P5: cooldowns and hourly budgets are computed from the recent plans.
        record.state.recent_plans.push(RecentPlan {
            at: now,
            policy: origin.name.clone(),
            from: plan.preconditions.state,
            to: plan.desired,
            reason: plan.reason,
            applied: false,
        });
        if let DesiredState::Told { .. } = plan.desired {
            // FOLD-A5: the receipt stores the start of the symptom in this track record.
            record.state.records.entry(origin.name).or_default();
        }
        let surplus = record.state.recent_plans.len().saturating_sub(MAX_PLANS_PER_HOUR as usize);
        record.state.recent_plans.drain(..surplus);
        Ok(superseded)
    }

    /// Validates a receipt for `target`, whose index in the genesis is `index` (FOLD-A1 and FOLD-A2).
    pub(super) fn check_receipt(
        &self,
        index: usize,
        target: &Target,
        receipt: &Receipt,
    ) -> Result<(), ReceiptRefusal> {
        let record = self.records.get(index).ok_or(ReceiptRefusal::UnknownTarget)?;
        if !target.kind.accepts_state_kind(receipt.after) {
            let why = "the receipt's `after` state is not valid for this kind of target".to_owned();
            return Err(ReceiptRefusal::NotVerified(why)); // FOLD-A1
        }
        if !record.answerable.contains(&(receipt.seq, receipt.plan)) {
            return Err(ReceiptRefusal::UnknownPlan); // FOLD-A2
        }
        Ok(())
    }

    /// Returns whether a receipt with this body digest was logged recently, under any key (FOLD-A3).
    pub(super) fn has_recent_receipt(&self, index: usize, body: Digest) -> bool {
        self.records.get(index).is_some_and(|record| record.receipt_digests.contains(&body))
    }

    /// Records a receipt that has passed validation (FOLD-A1 to FOLD-A3), and updates its target's state
    /// (FOLD-A4). `body` is the digest of the receipt's body. Returns `true` if this receipt changes the
    /// newest plan from not applied to applied.
    pub(super) fn log_receipt(
        &mut self,
        index: usize,
        receipt: &Receipt,
        body: Digest,
        turn: ReceiptOrder,
    ) -> bool {
        let Some(record) = self.records.get_mut(index) else { return false };
        push_bounded(&mut record.receipt_digests, body, MAX_RECEIPT_DIGESTS);
        match turn {
            ReceiptOrder::Newest => {}
            // A newer receipt has already reported the target's state and the plan's outcome.
            ReceiptOrder::Late => return false,
        }
        if receipt.seq >= record.reported {
            record.reported = receipt.seq;
            record.claim = match record.claim {
                Some(claimed) if record.state.state == receipt.after => {
                    // FOLD-D2: the same state leaves a dispute unchanged.
                    Some(claimed.with_newer_receipt(receipt.seq, body))
                }
                Some(_) | None => {
                    record.state.contradiction = None; // FOLD-D2: a different state ends the dispute.
                    Some(AgentReportedState::new(receipt.seq, body))
                }
            };
            record.state.state = receipt.after; // FOLD-A4
        }
        if let DesiredState::Told { policy, since } = receipt.after
            && let Some((_, record)) =
                record.state.records.iter_mut().find(|(name, _)| notification_name(name) == Some(policy))
        {
            record.told = Some(since); // FOLD-A5
        }
        if receipt.plan == record.state.newest_plan
            && matches!(receipt.outcome, ReceiptOutcome::Applied {} | ReceiptOutcome::Noop {})
            && let Some(plan) = record.state.recent_plans.last_mut()
        {
            plan.applied = true; // FOLD-P5
        }
        let Some(pending) = record.pending.as_mut().filter(|pending| pending.plan == receipt.plan) else {
            return false;
        };
        let was_applied = pending.applied;
        match receipt.outcome {
            ReceiptOutcome::Applied {} | ReceiptOutcome::Noop {} => {
                pending.applied = true;
                pending.answered = true;
            }
            ReceiptOutcome::Reverted {} => {
                pending.applied = false;
                pending.answered = true;
            }
            // An applied plan stays in force, even if another agent or a later attempt refuses it.
            ReceiptOutcome::Refused { .. } => pending.answered = true,
            // The rest of the plan may still be applied.
            ReceiptOutcome::Partial {} => {}
        }
        pending.applied && !was_applied
    }

    /// Postpones the evaluation of the target's newest plan if it was applied late (FOLD-E10). `seen` returns
    /// a policy's newest indicator values, which become the baseline if the symptom has grown in the
    /// meantime.
    pub(super) fn postpone_evaluation(
        &mut self,
        index: usize,
        now: UnixMillis,
        genesis: &Genesis,
        seen: impl Fn(usize) -> Vec<IndicatorObservation>,
    ) {
        let Some(record) = self.records.get_mut(index) else { return };
        let Some((verify_within, _)) = record.newest_plan_limits(genesis) else { return };
        let (Some(pending), Some(newest)) = (&mut record.pending, &record.newest) else { return };
        // An agent never applies an expired plan, however late its receipt arrives.
        let by = now.min(newest.document().expires_at).plus(verify_within);
        if by > pending.by.plus(genesis.parameters.window) {
            pending.by = by;
            let newest = pending.policy.map(seen).unwrap_or_default();
            if pending
                .policy(genesis)
                .is_some_and(|policy| has_worsened(&policy.condition, &pending.baseline, &newest))
            {
                pending.baseline = newest;
            }
        }
    }

    /// Evaluates the effect of each plan that is due in this closed window (FOLD-E1).
    pub(super) fn evaluate_due_plans(
        &mut self,
        closed: &MergedWindow,
        genesis: &Genesis,
        operations: &OperatorState,
        histories: &[IndicatorHistory],
    ) -> Vec<FoldChange> {
        let end = closed.window.end_time(genesis.parameters.window);
        let mut changes = Vec::new();
        for (index, (record, target)) in self.records.iter_mut().zip(&genesis.targets).enumerate() {
            let controls = operations.target(index);
            let is_catching_up = match (&mut record.pending, &record.newest) {
                (Some(pending), Some(plan)) => {
                    pending.catch_up_baseline(plan.document(), end, histories, genesis)
                }
                (None, _) | (_, None) => false,
            };
            let is_due = record.evaluation_due_at(controls).is_some_and(|due| end >= due);
            if is_due {
                record.await_gain(end, genesis);
            } else if record.tracking.awaits_gain_until.is_some_and(|until| end >= until) {
                changes.extend(record.settle_gain(PlanEffect::Inconclusive, genesis));
            }
            if !is_due {
                continue;
            }
            let Some(pending) = record.pending.take() else { continue };
            let plan = if record.newest_plan_is_fallback() {
                None // FOLD-E9: its policy had no data to act on, so the effect is inconclusive.
            } else {
                record.newest.as_ref().map(|plan| plan.document())
            };
            let effect = match plan.map(|plan| pending.evaluate_effect(plan, closed, genesis)) {
                // FOLD-E13: the newest exports still describe the time before the plan.
                Some(PlanEffect::Worse) if is_catching_up => PlanEffect::Inconclusive,
                Some(effect) => effect,
                None => PlanEffect::Inconclusive,
            };
            let is_own =
                plan.is_some_and(|plan| !matches!(plan.reason, PlanReason::Rollback | PlanReason::Proposal));
            if effect == PlanEffect::Worse
                && is_own
                && genesis.rules.halts_templates()
                && let Some(policy) = pending.policy(genesis)
                && !plan.is_some_and(|plan| keeps_added_capacity(plan, policy, genesis.rules))
            {
                self.setbacks.record_failure(&policy.name, &target.id, closed.closed_at, genesis); // FOLD-S9
            }
            record.record_effect(&pending, effect, genesis);
            if let Some(policy) = pending.policy(genesis) {
                record.retry_rollback(controls, policy, genesis.rules); // FOLD-E4
            }
            changes.push(build_plan_effect_change(&target.id, &pending, effect));
        }
        changes
    }

    /// Settles the effect of a target's newest plan, if that plan added workers (FOLD-E12).
    pub(super) fn record_gain(
        &mut self,
        index: usize,
        effect: PlanEffect,
        genesis: &Genesis,
    ) -> Option<FoldChange> {
        let record = self.records.get_mut(index)?;
        record.await_gain(UnixMillis::ZERO, genesis);
        self.changing = None;
        record.settle_gain(effect, genesis)
    }

    /// Updates the target records after a policy change (FOLD-F3 and FOLD-F4). Returns an inconclusive effect
    /// for each pending plan whose policy was changed or removed.
    pub(super) fn change_policies(&mut self, before: &[Policy], genesis: &Genesis) -> Vec<FoldChange> {
        let unchanged_index = |index: usize| {
            let policy = before.get(index)?;
            genesis.policy_index(&policy.name).filter(|index| genesis.policies[*index] == *policy)
        };
        let staying: BTreeSet<&String> = (0..before.len())
            .filter_map(unchanged_index)
            .map(|index| &genesis.policies[index].name)
            .collect();
        let stays = |name: &String| staying.contains(name);
        let digests: BTreeSet<Digest> = genesis.policies.iter().map(Digest::of_value).collect();
        let retimed_index = |index: usize| {
            let old = before.get(index)?;
            let index = genesis.policy_index(&old.name)?;
            is_same_but_for_timing(old, &genesis.policies[index], genesis.rules).then_some(index)
        };
        let new_digests: BTreeMap<Digest, Digest> = (0..before.len())
            .filter(|index| !stays(&before[*index].name))
            .filter_map(|index| Some((&before[index], &genesis.policies[retimed_index(index)?])))
            .map(|(old, new)| (Digest::of_value(old), Digest::of_value(new)))
            .collect();
        let mut changes = Vec::new();
        for (record, target) in self.records.iter_mut().zip(&genesis.targets) {
            if let Some(failed) = &mut record.state.failed {
                failed.policy = new_digests.get(&failed.policy).copied().unwrap_or(failed.policy);
            }
            if record.state.recent_plans.last().is_some_and(|plan| !stays(&plan.policy)) {
                changes.extend(record.settle_gain(PlanEffect::Inconclusive, genesis)); // FOLD-F3
            }
            let is_rollback = record.newest_plan_has_reason(PlanReason::Rollback);
            if let Some(pending) = &mut record.pending
                && let Some(old_index) = pending.policy
            {
                // FOLD-F4: an applied plan or a rollback is still evaluated if only the timing has changed.
                let outlasts_timing = pending.applied || is_rollback;
                pending.policy =
                    if outlasts_timing { retimed_index(old_index) } else { unchanged_index(old_index) };
                if pending.policy.is_none() {
                    // FOLD-F3: the plan's policy is no longer in effect.
                    changes.push(build_plan_effect_change(&target.id, pending, PlanEffect::Inconclusive));
                    record.pending = None;
                }
            }
            record.state.records.retain(|name, _| stays(name)); // FOLD-F4
            record.state.advice.retain(|name, _| stays(name)); // FOLD-F4
            record.tracking.answered.retain(|name, _| genesis.policy_index(name).is_some()); // FOLD-S6
            record.state.failed.take_if(|failed| !digests.contains(&failed.policy)); // FOLD-F4
        }
        changes
    }

    /// Records a policy's shadow-mode plan (FOLD-E7). `seen` holds the newest values of the policy's
    /// indicator. If the plan replaces an earlier shadow-mode plan, returns the evaluated outcome of the
    /// earlier one.
    pub(super) fn record_shadow_plan(
        &mut self,
        index: usize,
        policy: &str,
        advice: &Advice,
        seen: Vec<IndicatorObservation>,
    ) -> Option<FoldChange> {
        let plan = advice.plan();
        let record = self.records.get_mut(index)?.state.advice.entry(policy.to_owned()).or_default();
        let standing = PendingAdvice {
            seq: plan.seq,
            digest: Digest::of(&advice.to_bytes()),
            by: plan.verify.by,
            from: plan.preconditions.state,
            to: plan.desired,
            newest_plan: plan.prev,
            seen,
        };
        let superseded = record.standing.replace(standing)?;
        record.record_outcome(AdviceOutcome::Unknown);
        Some(build_shadow_outcome_change(policy, &plan.target, superseded, AdviceOutcome::Unknown))
    }

    /// Evaluates each shadow-mode plan whose deadline is at or before the end of this closed window. Such a
    /// plan is never applied, so the result shows how its symptom developed without it (FOLD-E8).
    pub(super) fn evaluate_shadow_plans(
        &mut self,
        closed: &MergedWindow,
        genesis: &Genesis,
    ) -> Vec<FoldChange> {
        let end = closed.window.end_time(genesis.parameters.window);
        let mut changes = Vec::new();
        for (TargetRecord { state, .. }, target) in self.records.iter_mut().zip(&genesis.targets) {
            let present = (state.state, state.newest_plan, state.contradiction);
            for (name, record) in &mut state.advice {
                let Some(advice) = record.standing.take_if(|advice| end >= advice.by) else { continue };
                // The outcome is known only if nothing has changed the target since the advice.
                let is_untouched = present == (advice.from, advice.newest_plan, None);
                let regret = match genesis.policy_index(name) {
                    Some(index) if is_untouched => {
                        evaluate_symptom(closed, genesis, index, &advice.seen).into()
                    }
                    Some(_) | None => AdviceOutcome::Unknown,
                };
                record.record_outcome(regret);
                changes.push(build_shadow_outcome_change(name, &target.id, advice, regret));
            }
        }
        changes
    }

    /// Compares the states that agents reported with this window's series, and returns a finding for each
    /// target whose metrics contradict its reported state (FOLD-D1 to FOLD-D4).
    pub(super) fn check_reported_states(
        &mut self,
        closed: &MergedWindow,
        genesis: &Genesis,
        size: CommitteeSize,
        is_too_new: impl Fn(&Selector) -> bool,
    ) -> Vec<FoldChange> {
        let series = LazyCell::new(|| SeriesLookup::new(genesis.rules, &closed.series));
        let mut changes = Vec::new();
        for (record, target) in self.records.iter_mut().zip(&genesis.targets) {
            let Some(claimed) = &mut record.claim else { continue };
            let state = &mut record.state;
            let before = state.contradiction;
            let is_reported = !target.seen.is_empty() && !target.seen.iter().any(&is_too_new); // MERGE-12
            let seen =
                if is_reported { claim::observed_sum(&target.seen, &series, closed, size) } else { None };
            state.contradiction =
                claimed.compare_with_metrics(state.state, before, seen, target, closed, &genesis.parameters);
            if let Some(contradiction) = &state.contradiction {
                let finding = claimed.build_mismatch_finding(contradiction, state.state, target, closed);
                changes.push(FoldChange::Found { cycle: closed.cycle, finding }); // FOLD-D4
            }
        }
        changes
    }

    /// Starts the evaluation period of the target's newest plan once it is approved (FOLD-G6). `seen` returns
    /// a policy's newest indicator values, which become the baseline.
    pub(super) fn start_evaluation(
        &mut self,
        index: usize,
        now: UnixMillis,
        genesis: &Genesis,
        seen: impl Fn(usize) -> Vec<IndicatorObservation>,
    ) {
        let Some(pending) = self.records.get_mut(index).and_then(|record| record.pending.as_mut()) else {
            return;
        };
        let action = pending.policy(genesis).and_then(|policy| policy.action.as_ref());
        if let Some(action) = action {
            pending.by = pending.by.min(now.plus(action.verify_within));
            pending.baseline = pending.policy.map(seen).unwrap_or_default();
        }
    }

    /// Marks the effect of the target's newest plan as inconclusive, because the plan can no longer be
    /// applied (FOLD-G4).
    pub(super) fn abandon_plan(
        &mut self,
        index: usize,
        now: Option<UnixMillis>,
        genesis: &Genesis,
    ) -> Option<FoldChange> {
        let (record, target) = self.records.get_mut(index).zip(genesis.targets.get(index))?;
        let pending = record.pending.take()?;
        if let Some((plan, now)) = record.state.recent_plans.last_mut().zip(now) {
            plan.at = now; // Cooldowns start now, so that operators are not asked again at once.
        }
        record.record_effect(&pending, PlanEffect::Inconclusive, genesis);
        Some(build_plan_effect_change(&target.id, &pending, PlanEffect::Inconclusive))
    }

    /// Makes a policy's rollback due again after it was withdrawn, before another plan can take its place (FOLD-U2).
    pub(super) fn retry_withdrawn_rollback(&mut self, index: usize, genesis: &Genesis) {
        if let Some(record) = self.records.get_mut(index)
            && record.newest_plan_lacks_receipt()
            && let Some(policy) = record.pending.as_ref().and_then(|pending| pending.policy(genesis))
        {
            record.retry_rollback(None, policy, genesis.rules);
        }
    }

    /// Cancels a policy's rollback for good (FOLD-U2).
    pub(super) fn cancel_rollback(&mut self, index: usize) {
        self.clear_failed_plan(index);
        self.give_up_rollback(index);
    }

    /// Stops repeating the target's newest plan, if that is a rollback.
    pub(super) fn give_up_rollback(&mut self, index: usize) {
        if let Some(record) = self.records.get_mut(index) {
            record.give_up_rollback();
        }
    }

    /// Clears the target's failed plan, because its rollback may violate the target's new limits (FOLD-F6).
    pub(super) fn clear_failed_plan(&mut self, index: usize) {
        if let Some(record) = self.records.get_mut(index) {
            record.state.failed = None;
        }
    }

    /// Clears the target's failed plans, and any disagreement between its reported state and its metrics,
    /// after an operator resumes it (FOLD-E6).
    pub(super) fn clear_failures_on_resume(&mut self, index: usize, rules: Rules) {
        let Some(record) = self.records.get_mut(index) else { return };
        record.state.failed = None;
        if rules.derives_modes() {
            record.give_up_rollback();
        }
        record.tracking.resume(); // FOLD-S10
        record.state.contradiction = None;
        record.claim.iter_mut().for_each(AgentReportedState::clear_mismatch);
        record.state.records.values_mut().for_each(|record| record.failures_in_a_row = 0);
    }
}

fn build_shadow_outcome_change(
    policy: &str,
    target: &TargetId,
    advice: PendingAdvice,
    regret: AdviceOutcome,
) -> FoldChange {
    FoldChange::AdviceScored {
        policy: policy.to_owned(),
        target: target.clone(),
        advice: Box::new(advice),
        regret,
    }
}

fn build_plan_effect_change(
    target: &TargetId,
    pending: &PlanAwaitingEvaluation,
    effect: PlanEffect,
) -> FoldChange {
    FoldChange::EffectSettled { target: target.clone(), seq: pending.seq, plan: pending.plan, effect }
}

/// Returns the number of the time slot that contains `now`. Slots have the length `slot` and are counted from
/// the Unix epoch, so that all replicas enter them together.
const fn time_slot_number(now: UnixMillis, slot: Millis) -> u64 {
    match now.as_millis().checked_div(slot.as_millis()) {
        Some(number) => number,
        None => 0,
    }
}

/// Drops the plans that were logged at least an hour ago (FOLD-P5).
fn drop_old_plans(plans: &mut Vec<RecentPlan>, now: UnixMillis) {
    plans.retain(|plan| now.since(plan.at) < PLAN_HISTORY_RETENTION);
}

fn push_bounded<T>(queue: &mut VecDeque<T>, item: T, most: usize) {
    // Pushing first would double the capacity of a full queue.
    if queue.len() >= most {
        queue.pop_front();
    }
    queue.push_back(item);
}
