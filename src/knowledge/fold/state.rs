//! The replicated state, and [`ReplicatedState::apply`], the function that changes it (rules FOLD-C1 to
//! FOLD-C4).
//!
//! It dispatches each command to the component that implements its rules, and collects the resulting changes
//! in order. Invariant: a refused command changes only what the rules specify, and no input causes a panic.
//!
//! # Commands
//!
//! - **FOLD-C1** Bytes that do not decode as a command change nothing ([`Change::Malformed`]). A command that
//!   only a later rules version defines is also malformed. Any other refused command produces a reason, and
//!   changes only what the other rules specify.
//! - **FOLD-C2** The signature of a report or tick (a replica's signed clock reading) must verify with the
//!   key of the replica that it names, in the committee's domain with protocol 0. Otherwise the command
//!   changes nothing.
//! - **FOLD-C3** A report is processed in three steps. First its time is recorded (FOLD-T1). Then its body is
//!   checked: the digest must match the header, and the size and the number of series must be within their
//!   limits. The list of incomplete series does not count as a series. Then its window is checked (FOLD-W2 to
//!   FOLD-W5).
//! - **FOLD-C4** After every report and tick, the fold closes the windows that are ready (FOLD-W6 to
//!   FOLD-W9, FOLD-W12).
//!
//! [`Change::Malformed`]: crate::log::change::FoldChange::Malformed

mod authority;
mod before_rules_4;
mod changes;
mod conduct;
mod encoding;
mod evidence;
mod heads;
mod members;
mod operator_requests;
mod pauses;
mod plans;
mod proposal_progress;
mod proposal_requests;
mod proposers;
mod reports;
mod size_bounds;
mod state_reports;
mod succession;
mod timers;
mod waiting_requests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    agreed_time::AgreedTime,
    conduct::ConductState,
    epoch_context::EpochContext,
    inventory::Inventory,
    offences::EvidenceLog,
    operations::OperatorState,
    proposal_book::ProposalBook,
    readings::{IndicatorHistory, ValueOrigin},
    selections::SeriesSelectionHistory,
    sliding_counts::SlidingCounts,
    streaks::Streaks,
    targets::TargetTable,
    waiting::WaitingRequests,
    windows::OpenWindows,
};
use crate::{
    log::change::{PlanEffect, TargetUpdate},
    log::{
        change::{FoldChange, MergedWindow},
        command::{ControlCommand, SharedBody},
    },
    windows::{
        restraints::PlanningBlockers,
        selection::SeriesSelection,
        snapshot::{IndicatorObservation, Snapshot, TargetState},
    },
};
use quorate_documents::{
    advice::Advice,
    certified::Certified,
    genesis::{Genesis, GenesisError},
    plan::Plan,
    policy::Policy,
    root::{Operators, VerifiedRoot},
};
use quorate_types::{Committee, CycleNumber, Digest, ReplicaIndex, Shard, TargetId, UnixMillis, WindowIndex};

/// The maximum size of a report's body, in bytes. It fits the default limit of 10,000 series at 300 bytes
/// each, and equals the size that consensus can carry in one command. Because at most 8 reports are stored
/// per replica, this also bounds their memory.
pub const MAX_REPORT_BODY_BYTES: usize = 3 * 1024 * 1024;

/// The replicated state. It is identical on all replicas that have applied the same commands.
#[derive(Clone, Debug)]
pub struct ReplicatedState {
    /// The digest of the initial genesis, to which the root commits.
    initial_genesis_digest: Digest,
    /// The genesis with the current parameters, targets and policies.
    genesis: Genesis,
    /// The committees of earlier epochs, oldest first.
    former_committees: Vec<Committee>,
    committee: Committee,
    operators: Operators,
    /// The root that has ended the epoch, if any.
    next_root: Option<Box<VerifiedRoot>>,
    /// The indexes of the current policies, keyed by the policy digest that plans use.
    policies: BTreeMap<Digest, usize>,
    agreed: AgreedTime,
    selections: SeriesSelectionHistory,
    windows: OpenWindows,
    /// The history of each indicator, in indicator order.
    histories: Vec<IndicatorHistory>,
    sliding_counts: SlidingCounts,
    streaks: Streaks,
    /// The number of the newest control cycle.
    cycle: CycleNumber,
    targets: TargetTable,
    operations: OperatorState,
    waiting: WaitingRequests,
    proposals: ProposalBook,
    inventory: Inventory,
    evidence: EvidenceLog,

    /// The conduct state. Under rules 1 it keeps its initial value.
    conduct: ConductState,
    /// The shards that need a new head at the end of the current block.
    pending_heads: BTreeSet<usize>,
    /// Whether the changes omit what only agents and Postgres read. It is not part of the replicated state.
    is_for_decisions_only: bool,
}

/// The changes that one command made to the replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedChanges {
    /// The changes, in the order in which they happened.
    pub changes: Vec<FoldChange>,
}

impl AppliedChanges {
    /// Returns the windows that closed, oldest first. Detectors process all of them.
    pub fn closed_windows(&self) -> impl Iterator<Item = &MergedWindow> {
        self.changes.iter().filter_map(as_closed_window)
    }

    /// Returns the newest of the windows that this command closed. Plans are made only from that window, not
    /// from the older ones.
    #[must_use]
    pub fn newest_closed_window(&self) -> Option<&MergedWindow> {
        self.changes.iter().rev().find_map(as_closed_window)
    }
}

const fn as_closed_window(change: &FoldChange) -> Option<&MergedWindow> {
    match change {
        FoldChange::WindowClosed(closed) => Some(closed),
        FoldChange::TimeMoved(_)
        | FoldChange::Gap { .. }
        | FoldChange::Found { .. }
        | FoldChange::PlanLogged(_)
        | FoldChange::PlanRefused { .. }
        | FoldChange::HeadDerived(_)
        | FoldChange::ReceiptLogged { .. }
        | FoldChange::ReceiptRefused { .. }
        | FoldChange::EffectSettled { .. }
        | FoldChange::AdviceScored { .. }
        | FoldChange::ReportRefused { .. }
        | FoldChange::OperatorRequestLogged { .. }
        | FoldChange::OperatorRequestRefused { .. }
        | FoldChange::PoliciesChanged(_)
        | FoldChange::EvidenceLogged(_)
        | FoldChange::EvidenceRefused { .. }
        | FoldChange::Conduct(_)
        | FoldChange::EpochEnded(_)
        | FoldChange::RootRefused(_)
        | FoldChange::Target { .. }
        | FoldChange::Malformed => None,
    }
}

fn indexes_by_digest(policies: &[Policy]) -> BTreeMap<Digest, usize> {
    policies.iter().enumerate().map(|(index, policy)| (Digest::of_value(policy), index)).collect()
}

impl ReplicatedState {
    /// Creates the initial state, before any command is applied.
    pub fn new(genesis: Genesis, committee: Committee, operators: Operators) -> Result<Self, GenesisError> {
        genesis.check()?;
        Ok(Self {
            initial_genesis_digest: genesis.digest(),
            policies: indexes_by_digest(&genesis.policies),
            agreed: AgreedTime::new(committee.size()),
            windows: OpenWindows::default(),
            selections: SeriesSelectionHistory::new(&genesis),
            histories: vec![IndicatorHistory::default(); genesis.indicators().count()],
            sliding_counts: SlidingCounts::default(),
            streaks: Streaks::default(),
            cycle: CycleNumber::ZERO,
            targets: TargetTable::new(&genesis),
            operations: OperatorState::new(&genesis),
            waiting: WaitingRequests::default(),
            proposals: ProposalBook::default(),
            inventory: Inventory::default(),
            evidence: EvidenceLog::default(),
            conduct: ConductState::new(committee.size()),
            pending_heads: BTreeSet::new(),
            is_for_decisions_only: false,
            genesis,
            former_committees: Vec::new(),
            committee,
            operators,
            next_root: None,
        })
    }

    /// Omits heads from the changes, and also the values of single series unless a policy or target needs them.
    #[doc(hidden)]
    pub const fn fold_for_decisions_only(&mut self) {
        self.is_for_decisions_only = true;
    }

    /// Applies a block that contains a single command. `head` and `body` are the two parts of the encoded
    /// command.
    pub fn apply(&mut self, head: &[u8], body: &SharedBody<'_>) -> AppliedChanges {
        let mut applied = self.apply_in_block(head, body);
        applied.changes.extend(self.end_block());
        applied
    }

    /// Applies one command of a block. Call [`Self::end_block`] after the block's last command.
    pub fn apply_in_block(&mut self, head: &[u8], body: &SharedBody<'_>) -> AppliedChanges {
        let mut changes = Vec::new();
        let time_before = self.agreed.now();
        // Reuse the decoded summary of an identical report. Such reports are large and arrive in consecutive
        // blocks.
        if body.size_bytes() > 0
            && let Some(cached) = self.windows.find_summary(body.digest())
        {
            body.cache_summary(cached);
        }
        let command = ControlCommand::decode(head, body);
        // Plans and receipts update the cache of changing targets themselves, and conduct does not affect it.
        let keeps_changing_targets = matches!(
            command,
            Ok(ControlCommand::Certified { .. }
                | ControlCommand::Receipt { .. }
                | ControlCommand::Conduct(_))
                | Err(_)
        );
        if !keeps_changing_targets {
            self.targets.invalidate_changing_targets();
        }
        match command {
            Ok(command) if self.is_defined_by_rules(&command) => {
                self.apply_command(command, body, &mut changes);
            }
            // FOLD-C1: a command that only later rules define is malformed, like one that cannot be decoded.
            Ok(_) | Err(_) => changes.push(FoldChange::Malformed),
        }

        // Any command can affect these, so update them after each one.
        self.settle_waiting_requests(&mut changes);
        self.update_authority(time_before, &mut changes);
        self.update_proposals(&mut changes);
        AppliedChanges { changes }
    }

    /// Returns whether the rules in force define this command and all of its contents (FOLD-C1).
    fn is_defined_by_rules(&self, command: &ControlCommand) -> bool {
        let rules = self.genesis.rules;
        match command {
            ControlCommand::Report { report, summary } => {
                report.header.is_valid_under(rules) && summary.is_valid_under(rules)
            }
            ControlCommand::StateReport { .. } => rules.observes_targets(),
            ControlCommand::ObjectList { .. } => rules.has_patterns(),
            ControlCommand::EvidenceAt { .. } => rules.evidence_names_the_false_signature(),
            ControlCommand::Conduct(_) => self.is_conduct_tracked(),
            ControlCommand::Confirmation(_) => rules.confirms_grants(),
            ControlCommand::Tick(_)
            | ControlCommand::Certified { .. }
            | ControlCommand::Receipt { .. }
            | ControlCommand::OperatorRequest { .. }
            | ControlCommand::Evidence(_)
            | ControlCommand::Root { .. } => true,
        }
    }

    fn apply_command(
        &mut self,
        command: ControlCommand,
        body: &SharedBody<'_>,
        changes: &mut Vec<FoldChange>,
    ) {
        match command {
            ControlCommand::Report { report, summary } => {
                self.change_members(changes); // FOLD-M6: members change in batches, before a report.
                self.apply_report(&report, summary, body, changes);
            }
            ControlCommand::Tick(tick) => self.apply_clock_reading(&tick, changes),
            ControlCommand::Certified { envelope } => self.apply_certified_plan(&envelope, changes),
            ControlCommand::Receipt { envelope } => self.apply_receipt(envelope, changes),
            ControlCommand::StateReport { envelope } => self.apply_state_report(&envelope, changes),
            ControlCommand::ObjectList { envelope } => self.apply_object_list(&envelope, changes),
            ControlCommand::OperatorRequest { envelope } => self.apply_operator_request(&envelope, changes),
            // FOLD-V5: evidence that names no invalid signature refers to the first, at index 0.
            ControlCommand::Evidence(evidence) => self.apply_evidence(evidence, 0, changes),
            ControlCommand::EvidenceAt { evidence, place: index } => {
                self.apply_evidence(evidence, index, changes);
            }
            ControlCommand::Conduct(statement) => self.apply_conduct_statement(&statement, changes),
            ControlCommand::Confirmation(signed) => self.apply_confirmation(&signed, changes),
            ControlCommand::Root { envelope } => changes.push(self.apply_root(&envelope)),
        }
    }

    /// Records the shadow-mode plan that a policy produced in the control cycle that just ran (FOLD-E7). If
    /// it replaces an earlier shadow-mode plan, returns the evaluated outcome of the earlier plan.
    pub fn record_advice(&mut self, policy: &str, advice: &Advice) -> Option<FoldChange> {
        let index = self.genesis.target_index(&advice.plan().target)?;
        let indicator = self.genesis.policy_index(policy)?;
        let seen = recent_values_lookup(&self.histories)(indicator); // FOLD-E3
        self.targets.record_shadow_plan(index, policy, advice, seen)
    }

    /// Records whether the workers that were last added to a pool raised its throughput. `limit` is the best
    /// known size if they did not (FOLD-E12).
    pub fn record_gain(&mut self, target: &TargetId, limit: Option<u32>, changes: &mut Vec<FoldChange>) {
        let effect = if limit.is_some() { PlanEffect::Worse } else { PlanEffect::Better };
        let index = self.genesis.target_index(target);
        changes.extend(index.and_then(|index| self.targets.record_gain(index, effect, &self.genesis)));
        if let Some(best_size) = limit {
            let fact = Box::new(TargetUpdate::Bottleneck(best_size));
            changes.push(FoldChange::Target { target: target.clone(), fact });
        }
    }

    /// Returns the state of the target at this index in the genesis.
    #[must_use]
    pub fn target(&self, index: usize) -> Option<&TargetState> {
        self.targets.state(index)
    }

    /// Returns the newest plan of the target at this index, if that plan has no logged receipt.
    #[must_use]
    pub fn plan_without_receipt(&self, index: usize) -> Option<&Certified<Plan>> {
        self.targets.plan_without_receipt(index)
    }

    /// Returns the view of the state that a control cycle reads after this window. If one command closes
    /// several windows, detectors get a snapshot for each, but only the newest is used for planning.
    #[must_use]
    pub fn snapshot(&self, closed: &MergedWindow) -> Snapshot<'_> {
        self.partial_snapshot(closed, &|_| true)
    }

    /// Returns the planner's input for a closed window. To save copying, its `targets` has only those for
    /// whose index `is_wanted` returns true, and those that are changing or have failures. It has all of them
    /// while a proposal is due.
    #[doc(hidden)]
    #[must_use]
    pub fn partial_snapshot(&self, closed: &MergedWindow, is_wanted: &dyn Fn(usize) -> bool) -> Snapshot<'_> {
        let restraints = self.planning_blockers(closed.closed_at);
        let has_proposals = !restraints.proposals.due.is_empty();
        let is_included = |index| has_proposals || is_wanted(index);
        let targets =
            self.targets.target_states(closed.closed_at, &self.genesis, &self.operations, is_included);
        Snapshot {
            cluster: self.committee.cluster(),
            epoch: self.committee.epoch(),
            cycle: closed.cycle,
            now: closed.closed_at,
            window: closed.window,
            finality: closed.finality,
            reporters: closed.reporters.clone(),
            readings: closed.readings.clone(),
            targets: targets.collect(),
            stopped: self.stopped_targets(),
            awaiting: self.targets_awaiting_approval(closed.closed_at),
            genesis: &self.genesis,
            restraints,
        }
    }

    fn planning_blockers(&self, now: UnixMillis) -> PlanningBlockers {
        let mut blockers = self.targets.restraints(&self.genesis, &self.sliding_counts);
        blockers.proposals = self.proposal_inputs(now);
        blockers.pauses = self.pause_quotas();
        blockers.minimums = self.manual_minimums();
        self.block_leaving_members(&mut blockers, now);
        blockers
    }

    /// Returns the stopped targets, each with the names of the operators who stopped it, ordered by key
    /// (FOLD-O8).
    fn stopped_targets(&self) -> BTreeMap<TargetId, Vec<String>> {
        let stopped = self.genesis.targets.iter().enumerate().filter_map(|(index, target)| {
            let controls = self.operations.target(index).filter(|controls| controls.is_stopped())?;
            let names = controls.stops().filter_map(|(key, _)| self.operators.find_by_key(key));
            Some((target.id.clone(), names.map(|operator| operator.name.clone()).collect()))
        });
        stopped.collect()
    }

    /// Returns the targets whose newest plan is waiting for approvals at agreed time `now`, each with its
    /// deadline. Under rules 3, an approved plan also waits for its receipt, until it expires (PLAN-29). Under
    /// rules 4, every valid plan does (PLAN-42).
    fn targets_awaiting_approval(&self, now: UnixMillis) -> BTreeMap<TargetId, UnixMillis> {
        let awaiting = self.genesis.targets.iter().enumerate().filter_map(|(index, target)| {
            let controls = self.operations.target(index)?;
            let approvals = controls.plan_approvals();
            let receipt_deadline = || {
                let expires = self.targets.plan_without_receipt(index)?.document().expires_at;
                let rules = self.genesis.rules;
                // Rules 4 wait for the receipt of every valid plan (PLAN-42), and rules 3 only for that of an
                // approved one.
                let waits_for_receipt =
                    rules.budgets_count_changes() || (rules.keeps_approved_plans() && approvals.is_some());
                (waits_for_receipt && controls.is_plan_released() && now < expires).then_some(expires)
            };
            let until =
                approvals.and_then(|approvals| approvals.pending_deadline(now)).or_else(receipt_deadline)?;
            Some((target.id.clone(), until))
        });
        awaiting.collect()
    }

    /// Returns whether the replica should submit a tick (its signed clock reading) now, to advance agreed
    /// time (rule FOLD-W10). `clock` is its local time, and `reported` is the newest time that it has
    /// submitted.
    #[must_use]
    pub fn should_submit_clock_reading(
        &self,
        replica: ReplicaIndex,
        reported: UnixMillis,
        clock: UnixMillis,
    ) -> bool {
        let size = self.committee.size();
        let parameters = &self.genesis.parameters;
        self.windows.should_submit_clock_reading(replica, reported, clock, size, &self.agreed, parameters)
    }

    /// Returns whether the indicator at this position of `Genesis::indicators` has ever had a value.
    #[must_use]
    pub fn has_had_value(&self, indicator: usize) -> bool {
        self.histories.get(indicator).is_some_and(IndicatorHistory::has_values)
    }

    /// Returns the end of the newest window in which the indicator at this position had a new value.
    #[must_use]
    pub fn last_sampled(&self, indicator: usize) -> Option<UnixMillis> {
        Some(self.histories.get(indicator)?.last_sampled()?.end_time(self.genesis.parameters.window))
    }

    /// Returns what the mean or quantile at this position of `Genesis::indicators` was last computed from.
    #[must_use]
    pub fn value_origin(&self, indicator: usize) -> ValueOrigin {
        self.histories.get(indicator).map_or(ValueOrigin::Events, |history| history.origin)
    }

    /// Returns the policies whose events a plan or a manual change has already responded to (FOLD-S6).
    #[must_use]
    pub fn answered_policies(&self) -> BTreeSet<String> {
        self.targets.restraints(&self.genesis, &self.sliding_counts).answered
    }

    /// Returns the state root: the digest of the canonical encoding of the whole state.
    #[must_use]
    pub fn state_digest(&self) -> Digest {
        Digest::of_value(self)
    }

    /// Returns the newest logged plan of each target that has one, with the certificate that was ordered.
    pub fn newest_plans(&self) -> impl Iterator<Item = &Arc<Certified<Plan>>> {
        self.targets.newest_plans()
    }

    #[must_use]
    pub fn newest_plan(&self, target: &TargetId) -> Option<&Arc<Certified<Plan>>> {
        self.targets.newest_plan(self.genesis.target_index(target)?)
    }

    /// Returns the newest window that was closed or skipped, or `None` if the replicas have not yet agreed on
    /// a first time.
    #[must_use]
    pub fn newest_closed_window(&self) -> Option<WindowIndex> {
        self.windows.newest_closed_window()
    }

    /// Returns the time on which the replicas have agreed, or `None` until clock readings from a quorum of
    /// them are logged.
    #[must_use]
    pub const fn now(&self) -> Option<UnixMillis> {
        self.agreed.now()
    }

    /// Returns the sequence number of a target's newest logged plan, or zero if it has none. Returns `None`
    /// if the target is not in the genesis.
    #[must_use]
    pub fn newest_seq(&self, target: &TargetId) -> Option<CycleNumber> {
        self.targets.newest_seq(self.genesis.target_index(target)?)
    }

    /// Returns whether the target has a logged plan with this sequence number or a higher one.
    #[must_use]
    pub fn is_plan_logged(&self, target: &TargetId, seq: CycleNumber) -> bool {
        self.newest_seq(target).is_some_and(|newest| newest >= seq)
    }

    /// Returns the number of the newest control cycle, or zero before the first.
    #[must_use]
    pub const fn cycle(&self) -> CycleNumber {
        self.cycle
    }

    /// Returns the genesis with the current parameters, targets and policies.
    #[must_use]
    pub const fn genesis(&self) -> &Genesis {
        &self.genesis
    }

    /// Returns the selection of series that the current policies and targets refer to.
    #[must_use]
    pub const fn selection(&self) -> &Arc<SeriesSelection> {
        self.selections.current_selection()
    }

    /// Returns the state that operators control: stops, agent keys, approvals and policy signatures.
    #[must_use]
    pub const fn operator_state(&self) -> &OperatorState {
        &self.operations
    }

    #[must_use]
    pub const fn evidence(&self) -> &EvidenceLog {
        &self.evidence
    }

    /// Returns the operators of the current epoch.
    #[must_use]
    pub const fn operators(&self) -> &Operators {
        &self.operators
    }

    /// Returns the committee of the current epoch.
    #[must_use]
    pub const fn committee(&self) -> &Committee {
        &self.committee
    }

    #[must_use]
    pub fn has_target(&self, name: &str) -> bool {
        TargetId::new(name).is_ok_and(|target| self.genesis.target_index(&target).is_some())
    }

    #[must_use]
    pub fn has_policy(&self, name: &str) -> bool {
        self.genesis.policy_index(name).is_some()
    }

    /// Returns whether a shard with this name exists (FOLD-H1).
    #[must_use]
    pub fn has_shard(&self, name: &str) -> bool {
        let shards = self.genesis.shard_count();
        let shard = name.parse::<u16>().ok().filter(|shard| usize::from(*shard) < shards);
        shard.is_some_and(|shard| Shard::new(shard).to_string() == name)
    }
}

/// Returns a function that maps an indicator's index to its newest values, oldest first.
fn recent_values_lookup(histories: &[IndicatorHistory]) -> impl Fn(usize) -> Vec<IndicatorObservation> {
    |index| histories.get(index).map_or_else(Vec::new, IndicatorHistory::recent_values)
}
