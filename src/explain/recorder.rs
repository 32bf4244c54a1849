//! Follows the committed blocks, and records history entries and the reasons that have changed.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::{Discriminant, discriminant},
};

use crate::{
    chain::{
        LocalFacts, {self},
    },
    evaluation::Evaluation,
    explanation::Explanation,
    history::{HistoryBuilder, HistoryEntry},
    problems::{JobCounts, progress_limit},
    thresholds::PolicyThresholds,
};
use quorate_cycle::{Cycle, CycleResult, FoldedBlock, RecentVetoes};
use quorate_documents::{
    finding::{Certainty, Symptom},
    genesis::Genesis,
    observation::SeriesKey,
    policy::{Condition, JobSeries, Policy, TargetKind, ThresholdSide},
    reading::IndicatorReading,
};
use quorate_knowledge::{
    log::change::{FoldChange, MergedWindow, PolicyChange},
    operator_request::OperatorAction,
    windows::snapshot::Finality,
};
use quorate_monitor::Catalog;
use quorate_plan::{PolicyDecision, QuietReason};
use quorate_types::{CycleNumber, Quantity, TargetId, UnixMillis};

/// The number of cycles after which all reasons are recorded again, about an hour. It fills a database that
/// missed the first complete record. The store skips reasons that it already has.
const COMPLETE_RECORD_INTERVAL: u64 = 360;

/// A function that renders the differences between two configurations.
pub type DiffRenderer = fn(&Genesis, &Genesis) -> String;

/// The history entries and policy explanations recorded for one block.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BlockRecord {
    pub entries: Vec<HistoryEntry>,
    /// The explanations of the policies whose reason has changed.
    pub reasons: Vec<Explanation>,
    /// Whether `reasons` has every policy in force, changed or not.
    pub is_complete: bool,
    /// The thresholds of all policies in their order, if they may have changed, with the start of the first window
    /// to which they apply.
    pub thresholds: Option<(UnixMillis, Vec<PolicyThresholds>)>,
}

/// All that determines the reason of a policy that has nothing to decide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IdleInputs {
    Quiet { reading: Discriminant<IndicatorReading>, never_seen: bool, is_stopped: bool },
    AwaitsAgent { plan: CycleNumber, is_stopped: bool },
}

#[derive(Clone, Debug, Default)]
struct RecordedReason {
    key: String,
    /// The inputs of that reason, if the policy was idle. See [`DecisionRecorder::idle_inputs`].
    idle_inputs: Option<IdleInputs>,
}

/// An observer of one replica's control cycle.
#[derive(Debug)]
pub struct DecisionRecorder {
    render_diff: DiffRenderer,
    /// The configuration in force before the next block.
    genesis: Genesis,
    by_target: BTreeMap<TargetId, Vec<usize>>,
    evaluation: Option<Evaluation>,
    /// The last recorded explanation of each policy, by index. If it is empty, the next record includes all
    /// policies instead of only those whose explanation changed.
    recorded: Vec<RecordedReason>,
    has_recorded_thresholds: bool,
    /// The policies whose symptom has started and not ended.
    firing: BTreeSet<String>,
    vetoes: RecentVetoes,
    /// The policies whose symptom has ended without samples, and until when that may turn out to be a loss.
    unobserved_ends: BTreeMap<String, UnixMillis>,
    /// The end of the newest window that closed with a quorum of reports.
    running_until: Option<UnixMillis>,
}

impl DecisionRecorder {
    /// Starts observing at the cycle's current state.
    #[must_use]
    pub fn new(cycle: &Cycle, render_diff: DiffRenderer) -> Self {
        let genesis = cycle.state().genesis().clone();
        let firing = cycle.policies_with_symptom().map(str::to_owned).collect();
        let running_until =
            cycle.state().newest_closed_window().map(|window| window.end_time(genesis.parameters.window));
        Self {
            running_until,
            render_diff,
            by_target: index_by_target(&genesis),
            genesis,
            evaluation: None,
            recorded: Vec::new(),
            has_recorded_thresholds: false,
            firing,
            vetoes: RecentVetoes::default(),
            unobserved_ends: BTreeMap::new(),
        }
    }

    /// Makes the next record complete, because earlier records may not have been stored.
    pub fn repeat_all_reasons(&mut self) {
        self.recorded.clear();
        self.has_recorded_thresholds = false;
    }

    /// Explains the policy at `index` of the policies in force.
    ///
    /// # Panics
    /// Panics if there is no such policy.
    #[must_use]
    pub fn explain(&self, cycle: &Cycle, index: usize, local: LocalFacts<'_>) -> Explanation {
        chain::explain(cycle, self.evaluation.as_ref(), index, local)
    }

    /// Returns the newest window's evaluation, if a quorum has reported it under the policies in force.
    pub(crate) fn confirmed_evaluation(&self) -> Option<&Evaluation> {
        self.evaluation.as_ref().filter(|evaluation| evaluation.window.finality == Finality::Confirmed)
    }

    /// Returns the policies that count the events of `series`, and cannot decide whether there are too many.
    pub(crate) fn policies_undecided_by(
        &self,
        cycle: &Cycle,
        series: &SeriesKey,
        catalog: Option<&Catalog>,
    ) -> Vec<&str> {
        let Some(evaluation) = &self.evaluation else { return Vec::new() };
        let policies = self.genesis.policies.iter().enumerate();
        let undecided =
            policies.filter(|(index, _)| chain::is_undecided_by(cycle, evaluation, *index, series, catalog));
        undecided.map(|(_, policy)| policy.name.as_str()).collect()
    }

    /// Returns whether a symptom of the policy at `index` would cause neither a plan nor a page.
    pub(crate) fn would_ignore_symptom(&self, cycle: &Cycle, index: usize) -> bool {
        self.evaluation.as_ref().is_some_and(|evaluation| !chain::would_respond(cycle, evaluation, index))
    }

    /// Iterates over the autoscaling policies whose counter of arrivals or completions has stopped. Each item
    /// has the policy's name and its job counts in the newest window.
    pub(crate) fn jobs_of_models_without_a_counter(&self) -> impl Iterator<Item = (&str, JobCounts)> {
        let policies = self.genesis.policies.iter().enumerate();
        let models = policies
            .filter(|(_, policy)| matches!(policy.condition, Condition::Capacity(_) | Condition::Goal(_)));
        models.filter_map(|(index, policy)| {
            let evaluation = self.evaluation.as_ref()?;
            let series = policy.job_series();
            let reading = |wanted: JobSeries| evaluation.readings(index).nth(wanted.position_in(&series)?);
            let arrivals = reading(JobSeries::Arrivals)?;
            let completions = reading(JobSeries::Completions)?;
            let backlog = reading(JobSeries::Backlog)?;
            let target = self.genesis.target(&policy.action.as_ref()?.target)?;
            let (TargetKind::Pool { max, .. } | TargetKind::Number { max, .. }) = target.kind else {
                return None;
            };
            // `None` is a counter that has stopped. Any other reading without a new value adds no jobs.
            let count = |reading| match reading {
                IndicatorReading::Fresh(value) => Some(value.low),
                IndicatorReading::NoSamples { since: Some(_), .. } => None,
                IndicatorReading::Held { .. }
                | IndicatorReading::NoSamples { .. }
                | IndicatorReading::Unknown => Some(Quantity::ZERO),
            };
            let jobs = JobCounts {
                window: evaluation.window.window,
                arrived: count(arrivals),
                completed: count(completions),
                waiting: backlog.value()?.low,
                slots: Quantity::from_u64(max.into()),
            };
            let lacks_counter = jobs.arrived.is_none() || jobs.completed.is_none();
            lacks_counter.then_some((policy.name.as_str(), jobs))
        })
    }

    /// Returns a policy's main reading in the newest window, if a quorum has reported that window.
    #[must_use]
    pub fn confirmed_reading(&self, policy: &str) -> Option<IndicatorReading> {
        let window = &self.evaluation.as_ref()?.window;
        if window.finality != Finality::Confirmed {
            return None;
        }
        window.readings.get(self.genesis.policy_index(policy)?).copied()
    }

    /// Describes the main reading of each policy that had a value in the newest window.
    #[must_use]
    pub fn current_readings(&self) -> BTreeMap<String, String> {
        let readings = self.evaluation.iter().flat_map(|evaluation| &evaluation.window.readings);
        let policies = self.genesis.policies.iter().zip(readings);
        let measured = policies.filter(|(policy, _)| policy.calendar_condition().is_none());
        measured
            .filter_map(|(policy, reading)| Some((policy.name.clone(), reading.value()?.to_string())))
            .collect()
    }

    /// Returns what to store for a block that `cycle` has just applied: its history entries, the policies
    /// whose reason for not acting has changed, and any new thresholds. `results` are the control cycles that
    /// it triggered.
    pub fn record_block(
        &mut self,
        cycle: &Cycle,
        folded: &FoldedBlock,
        results: &[&CycleResult],
    ) -> BlockRecord {
        let mut history =
            HistoryBuilder { state: cycle.state(), height: folded.block.height(), entries: Vec::new() };
        let last_policy_change = folded.changes.iter().rposition(is_policy_change);
        // The state has only the block's last policies, so a window that closed before a policy change cannot
        // be evaluated. The exception is a single batch of pattern members, which changes no other policy.
        let is_one_member_batch = has_only_one_member_batch(&folded.changes);
        let genesis_before_batch = is_one_member_batch.then(|| self.switch_configuration(cycle));

        let mut last_request = None;
        let mut policies_to_explain = BTreeSet::new();
        let mut has_evaluated_window = false;
        let mut thresholds = None;
        for (position, change) in folded.changes.iter().enumerate() {
            history.add_change(change, self.evaluation.as_ref());
            if let FoldChange::WindowClosed(window) = change {
                self.record_outage(window, &mut history);
                let precedes_policy_change = last_policy_change.is_some_and(|last| position < last);
                let are_policies_known = !precedes_policy_change || is_one_member_batch;
                if are_policies_known
                    && let Some(result) = results.iter().find(|result| result.cycle == window.cycle)
                {
                    let evaluation = if precedes_policy_change && let Some(before) = &genesis_before_batch {
                        self.evaluate_before_batch(window, result, cycle, before)
                    } else {
                        thresholds = thresholds.or_else(|| self.unrecorded_thresholds(window));
                        Evaluation::new(window, result, cycle, &self.genesis, self.evaluation.take())
                    };
                    self.record_cycle(cycle, evaluation, result, &mut history);
                    has_evaluated_window = true;
                }
            } else if let FoldChange::OperatorRequestLogged { request: logged, .. } = change {
                last_request = Some(&logged.request().request);
            } else if let FoldChange::PoliciesChanged(change) = change {
                let is_last = last_policy_change == Some(position);
                if change.is_signed() {
                    self.record_signed_change(cycle, change, is_last, last_request, &mut history);
                } else {
                    history.add_member_change(change, genesis_before_batch.as_ref().unwrap_or(&self.genesis));
                }
                // A single batch of members was already followed, before the loop.
                if is_last && !is_one_member_batch {
                    self.switch_configuration(cycle);
                }
            }
            if let Some(target) = changed_target(change)
                && let Some(policies) = self.by_target.get(target)
            {
                policies_to_explain.extend(policies);
            }
        }
        self.record_vetoes(cycle, results, &mut history);

        let mut record = BlockRecord { entries: history.entries, thresholds, ..BlockRecord::default() };
        // A cycle or an operator's request can change any policy's reason.
        let affects_all_policies = has_evaluated_window || last_request.is_some();
        if affects_all_policies {
            policies_to_explain = (0..self.genesis.policies.len()).collect();
        }
        self.add_changed_reasons(cycle, policies_to_explain, &mut record);
        record
    }

    /// Records a policy change that operators signed. `is_last` is whether it is the block's last one, and
    /// `request` is the operator request that was logged just before it.
    fn record_signed_change(
        &mut self,
        cycle: &Cycle,
        change: &PolicyChange,
        is_last: bool,
        request: Option<&OperatorAction>,
        history: &mut HistoryBuilder<'_>,
    ) {
        // Only the block's last change leads to the current genesis, so only that one can have a diff.
        let diff = is_last.then(|| (self.render_diff)(&self.genesis, cycle.state().genesis()));
        history.add_policy_change(change, request, &self.genesis, diff);
        self.reset_for_new_policies(cycle);
    }

    /// Adds to `record` the reasons that have changed among the policies at the indexes in `candidates`, or
    /// those of all policies if a complete record is due. Adds nothing unless the newest window has a quorum
    /// of reports.
    fn add_changed_reasons(&mut self, cycle: &Cycle, candidates: BTreeSet<usize>, record: &mut BlockRecord) {
        // An unconfirmed window changes the reason of every policy, and the stored window already shows it.
        if self.confirmed_evaluation().is_none() {
            return;
        }
        let count = self.genesis.policies.len();
        // `recorded` is cleared whenever all reasons must be stored again.
        record.is_complete = self.recorded.len() != count;
        self.recorded.resize(count, RecordedReason::default());
        let indexes = if record.is_complete { (0..count).collect() } else { candidates };
        record.reasons =
            indexes.into_iter().filter_map(|index| self.reason_if_changed(cycle, index)).collect();
    }

    fn reset_for_new_policies(&mut self, cycle: &Cycle) {
        self.evaluation = None;
        self.repeat_all_reasons();
        // A changed policy starts over. That is not the end of its symptom.
        let lasting: BTreeSet<&str> = cycle.policies_with_symptom().collect();
        self.firing.retain(|policy| lasting.contains(policy.as_str()));
    }

    /// Adds the vetoes that have started. They come last in their block, so that the other entries have the
    /// same ordinals in every release.
    fn record_vetoes(&mut self, cycle: &Cycle, results: &[&CycleResult], history: &mut HistoryBuilder<'_>) {
        for vetoed in results.iter().flat_map(|result| cycle.vetoes_in(result.cycle)) {
            if self.vetoes.insert(vetoed) {
                history.add_veto(vetoed);
            }
        }
    }

    /// Evaluates a window that closed under `before`, the configuration until patterns added or retired
    /// members in this block. The result is indexed by the policies that are in force now.
    fn evaluate_before_batch(
        &mut self,
        window: &MergedWindow,
        result: &CycleResult,
        cycle: &Cycle,
        before: &Genesis,
    ) -> Evaluation {
        let previous = self.evaluation.take().map(Evaluation::without_decisions);
        Evaluation::new(window, result, cycle, before, previous)
            .for_other_members(&self.genesis, &earlier_indexes(before, &self.genesis))
    }

    /// Switches to the configuration in force, and returns the previous one. What is stored about each policy
    /// moves to its new index, so that it survives a change of a pattern's members, which can come twice a
    /// minute.
    fn switch_configuration(&mut self, cycle: &Cycle) -> Genesis {
        let after = cycle.state().genesis();
        let earlier = earlier_indexes(&self.genesis, after);
        self.evaluation =
            self.evaluation.take().map(|evaluation| evaluation.for_other_members(after, &earlier));
        // The lengths differ if `recorded` was cleared, and then there is nothing to move.
        if self.recorded.len() == self.genesis.policies.len() {
            let mut known = std::mem::take(&mut self.recorded);
            let moved = earlier.iter().map(|old_index| match *old_index {
                Some(index) => std::mem::take(&mut known[index]),
                None => RecordedReason::default(),
            });
            self.recorded = moved.collect();
        }
        self.has_recorded_thresholds = false;
        self.by_target = index_by_target(after);
        self.firing.retain(|policy| after.policy(policy).is_some());
        std::mem::replace(&mut self.genesis, after.clone())
    }

    /// Adds an outage to `history` if `window` has a quorum of reports, and no window has had one for longer
    /// than the progress limit before it.
    fn record_outage(&mut self, window: &MergedWindow, history: &mut HistoryBuilder<'_>) {
        let parameters = &self.genesis.parameters;
        let start = window.window.start(parameters.window);
        if window.finality != Finality::Confirmed {
            return;
        }
        let previous_end = self.running_until.replace(window.window.end_time(parameters.window));
        if let Some(since) = previous_end
            && start.since(since) > progress_limit(parameters)
        {
            history.add_outage(since, start);
        }
    }

    /// Returns the thresholds of all policies and the start of `window`, once after each change of the
    /// configuration.
    fn unrecorded_thresholds(
        &mut self,
        window: &MergedWindow,
    ) -> Option<(UnixMillis, Vec<PolicyThresholds>)> {
        if self.has_recorded_thresholds {
            return None;
        }
        self.has_recorded_thresholds = true;
        let since = window.window.start(self.genesis.parameters.window);
        let thresholds = self.genesis.policies.iter().map(PolicyThresholds::from_policy).collect();
        Some((since, thresholds))
    }

    /// Adds the symptoms that started or ended in a control cycle, and its shadow plans. Then stores
    /// `evaluation`.
    fn record_cycle(
        &mut self,
        cycle: &Cycle,
        evaluation: Evaluation,
        result: &CycleResult,
        history: &mut HistoryBuilder<'_>,
    ) {
        let state = cycle.state();
        let window = &evaluation.window;
        // A detector keeps its symptom through a window with an unknown reading.
        let lasting: BTreeSet<&str> = cycle.policies_with_symptom().collect();
        // The condition of a goal's witness can hold in a healthy system, so it is no symptom.
        let witnesses = state.genesis().goal_witnesses();
        let policies = state.genesis().policies.iter().enumerate();
        for (index, policy) in policies.filter(|(_, policy)| !witnesses.contains(policy.name.as_str())) {
            let finding = evaluation.finding(index);
            // `firing` has the policies whose symptom has an entry for its start, and none for its end.
            if let Some(found) = finding {
                // An autoscaler has a finding in every window, and a doubtful finding starts no symptom.
                let is_symptom =
                    found.symptom.certainty() == Certainty::Proven && found.symptom != Symptom::Capacity;
                if is_symptom && self.firing.insert(policy.name.clone()) {
                    history.add_finding(policy, finding);
                }
            } else {
                let is_over =
                    window.finality == Finality::Confirmed && !lasting.contains(policy.name.as_str());
                if is_over && self.firing.remove(&policy.name) {
                    self.record_end_of_symptom(cycle, &evaluation, index, history);
                }
            }
            record_new_shadow_plan(cycle, &evaluation, index, result, history);
        }
        if result.cycle.number().is_multiple_of(COMPLETE_RECORD_INTERVAL) {
            self.repeat_all_reasons();
        }
        self.expire_unobserved_ends(state.genesis(), &evaluation);
        self.evaluation = Some(evaluation);
    }

    /// Forgets each symptom's doubtful end once its deadline has passed or its samples have returned.
    fn expire_unobserved_ends(&mut self, genesis: &Genesis, evaluation: &Evaluation) {
        self.unobserved_ends.retain(|name, until| {
            let Some(index) = genesis.policy_index(name) else { return false };
            evaluation.window.closed_at <= *until
                && may_lack_samples(&genesis.policies[index], evaluation, index)
        });
    }

    /// Adds the entry for the ended symptom of the policy at `index`: its data was lost, its events have
    /// stopped, or it has recovered. The entry depends only on the log, so all replicas add the same one.
    fn record_end_of_symptom(
        &mut self,
        cycle: &Cycle,
        evaluation: &Evaluation,
        index: usize,
        history: &mut HistoryBuilder<'_>,
    ) {
        let genesis = cycle.state().genesis();
        let policy = &genesis.policies[index];
        if chain::has_stopped_input(cycle, evaluation, index, LocalFacts::default()) {
            history.add_data_loss(policy);
        } else if may_lack_samples(policy, evaluation, index) {
            history.add_end_of_events(policy);
            // A source that has stopped counts as silent only after this time. Until then, `take_late_losses`
            // can correct the entry.
            let wait = genesis.parameters.longest_hold.plus(genesis.parameters.window.times(2));
            self.unobserved_ends.insert(policy.name.clone(), evaluation.window.closed_at.plus(wait));
        } else {
            history.add_finding(policy, None);
        }
    }

    /// Corrects the history of symptoms that ended when their samples stopped. Returns an entry for each one
    /// whose data, as `local` now shows, was lost, and stops tracking it.
    pub fn take_late_losses(&mut self, cycle: &Cycle, local: LocalFacts<'_>) -> Vec<HistoryEntry> {
        let Some(evaluation) = &self.evaluation else { return Vec::new() };
        let is_lost = |policy: &String, _: &mut UnixMillis| {
            self.genesis
                .policy_index(policy)
                .is_some_and(|index| chain::has_stopped_input(cycle, evaluation, index, local))
        };
        self.unobserved_ends
            .extract_if(.., is_lost)
            .map(|(policy, _)| HistoryEntry::for_late_loss(&policy))
            .collect()
    }

    /// Returns the explanation of the policy at `index`, if its reason differs from the recorded one.
    fn reason_if_changed(&mut self, cycle: &Cycle, index: usize) -> Option<Explanation> {
        let idle_inputs = self.idle_inputs(cycle, index);
        // The same inputs give the same reason, so the explanation need not be built.
        if idle_inputs.is_some() && self.recorded[index].idle_inputs == idle_inputs {
            // Debug builds check that shortcut for a plan that waits for its agent.
            if matches!(idle_inputs, Some(IdleInputs::AwaitsAgent { .. })) {
                debug_assert_eq!(
                    self.explain(cycle, index, LocalFacts::default()).key(),
                    self.recorded[index].key
                );
            }
            return None;
        }
        let explanation = self.explain(cycle, index, LocalFacts::default());
        let key = explanation.key();
        let has_changed = key != self.recorded[index].key;
        self.recorded[index] = RecordedReason { key, idle_inputs };
        has_changed.then_some(explanation)
    }

    /// Returns a cache key for the explanation of an idle policy: while the key stays the same, so does the
    /// reason. Returns `None` if the policy is not idle, and its explanation must be built. Most policies of
    /// a large fleet are idle.
    fn idle_inputs(&self, cycle: &Cycle, index: usize) -> Option<IdleInputs> {
        let evaluation = self.evaluation.as_ref()?;
        let state = cycle.state();
        let policy = &self.genesis.policies[index];
        let is_stopped = chain::is_target_stopped(cycle, policy);
        if let Some(plan) = chain::plan_awaiting_agent(cycle, policy) {
            return Some(IdleInputs::AwaitsAgent { plan, is_stopped });
        }
        let mut readings = evaluation.readings(index);
        let reading = readings.next()?;
        let (decision, _decided_in) = evaluation.decision(index);
        let is_quiet = matches!(
            decision,
            PolicyDecision::Quiet { why: QuietReason::NoSymptom | QuietReason::NeverSeen }
        );
        if !is_quiet || evaluation.window.finality != Finality::Confirmed {
            return None;
        }
        // The reason depends on more than the key if there are several inputs, the value is a range, the detector
        // is learning or counting its `for` time, or the target has a plan in flight or an unexplained pause.
        let has_one_exact_input =
            readings.next().is_none() && reading.value().is_none_or(|value| value.low == value.high);
        let is_detector_idle =
            evaluation.unready_reason(index).is_none() && cycle.pending_symptom(index).is_none();
        let target = policy.action.as_ref().and_then(|action| self.genesis.target_index(&action.target));
        let is_target_settled = target.is_none_or(|target| {
            state.plan_without_receipt(target).is_none() && !state.has_pause_of_unknown_origin(target)
        });
        let is_idle = has_one_exact_input && is_detector_idle && is_target_settled;
        let never_seen = matches!(reading, IndicatorReading::NoSamples { since: None, .. });
        is_idle.then_some(IdleInputs::Quiet { reading: discriminant(&reading), never_seen, is_stopped })
    }
}

/// Adds an entry if the policy at `index` has made a shadow plan in this control cycle. Its decision repeats in every
/// cycle, so the decision alone does not show that.
fn record_new_shadow_plan(
    cycle: &Cycle,
    evaluation: &Evaluation,
    index: usize,
    result: &CycleResult,
    history: &mut HistoryBuilder<'_>,
) {
    let (PolicyDecision::Advised { target, from, to, .. }, _decided_in) = evaluation.decision(index) else {
        return;
    };
    let state = cycle.state();
    let policy = &state.genesis().policies[index];
    let target_state = state.genesis().target_index(target).and_then(|index| state.target(index));
    let shadow_plan =
        target_state.and_then(|target_state| target_state.advice.get(&policy.name)?.standing.as_ref());
    if shadow_plan.is_some_and(|plan| plan.seq == result.cycle) {
        history.add_shadow_plan(policy, target, *from, *to, evaluation.finding(index));
    }
}

/// Returns whether a policy's reading may be the result of missing samples. A sum over a period does not show that.
fn may_lack_samples(policy: &Policy, evaluation: &Evaluation, index: usize) -> bool {
    let is_upper_limit = matches!(policy.condition, Condition::Threshold { side: ThresholdSide::Above, .. });
    (policy.over.is_some() && is_upper_limit)
        || matches!(policy.condition, Condition::Failing(_))
        || evaluation.readings(index).next().is_some_and(|reading| {
            matches!(reading, IndicatorReading::NoSamples { since: Some(_), .. } | IndicatorReading::Unknown)
        })
}

/// Returns the index in `before` of each policy of `after`.
fn earlier_indexes(before: &Genesis, after: &Genesis) -> Vec<Option<usize>> {
    after.policies.iter().map(|policy| before.policy_index(&policy.name)).collect()
}

fn index_by_target(genesis: &Genesis) -> BTreeMap<TargetId, Vec<usize>> {
    let mut by_target: BTreeMap<TargetId, Vec<usize>> = BTreeMap::new();
    for (index, policy) in genesis.policies.iter().enumerate() {
        if let Some(action) = &policy.action {
            by_target.entry(action.target.clone()).or_default().push(index);
        }
    }
    by_target
}

/// Returns the target that a plan, a receipt or a target update is about.
#[expect(clippy::wildcard_enum_match_arm, reason = "other changes need no new explanation for one target")]
fn changed_target(change: &FoldChange) -> Option<&TargetId> {
    match change {
        FoldChange::PlanLogged(plan) => Some(&plan.document().target),
        FoldChange::ReceiptLogged { receipt, .. } => Some(&receipt.target),
        FoldChange::Target { target, .. } => Some(target),
        _ => None,
    }
}

const fn is_policy_change(change: &FoldChange) -> bool {
    matches!(change, FoldChange::PoliciesChanged(_))
}

/// Returns whether a block changes the policies exactly once, and only by a batch of pattern members.
fn has_only_one_member_batch(changes: &[FoldChange]) -> bool {
    let mut policy_changes = changes.iter().filter(|change| is_policy_change(change));
    let is_member_batch =
        matches!(policy_changes.next(), Some(FoldChange::PoliciesChanged(change)) if !change.is_signed());
    is_member_batch && policy_changes.next().is_none()
}
