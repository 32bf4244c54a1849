//! The invariant **Responsive**: a persistent symptom leads to an applied plan, or the status reports what
//! prevents that.
//!
//! The status counts as an explanation only if the obstacle is real. Otherwise a replica could satisfy the
//! invariant by reporting every source as unknown.

use std::collections::BTreeSet;

use super::{
    contained::MAX_UNDONE_PLANS,
    engine::{DAG_COUNT, EngineSnapshot, INITIAL_SLOTS, MAX_QUEUE, MIN_SLOTS, Measurement},
    explained::RecentCauses,
    exporter::{EngineMetric, LATENCY_BUCKETS_MS, source},
    fault::{LoopFault, LoopFaultKind},
    fault_effects::is_undisturbed,
    ledger::{ExportRecord, Ledger},
    paged::PageDeadline,
    policy::{
        AGGREGATION_PERIOD, BACKLOG_THRESHOLD, FAILURE_THRESHOLD, FLEET_VERIFY_TIMEOUT, POLICY_COOLDOWN,
        PolicyKind, PolicyWithTarget,
    },
    scenario::LoopScenario,
    senders::Transport,
    setup::TargetOwnership,
    status::{LoopStatus, OVERDUE_THRESHOLD},
    target::{MAX_OBSERVATION_DELAY, SimulatedTarget},
    time::{LOOKBACK, Seconds, WINDOW, window_end},
};
use quorate_documents::{plan::DesiredState, policy::ActionKind};
use quorate_explain::problems::{Problem, ProblemKind, Subject};

/// The maximum time from a window's last sample until the resulting plan is applied. It covers the grace
/// period, closing the window, ordering and signing, with some slack.
pub(super) const PIPELINE_LATENCY: Seconds = 3 * WINDOW;

/// The number of windows with completions and waiting jobs that the stall detector needs to warm up.
const STALL_WARM_UP: usize = 20;

/// The longest export interval that replicas assume without having seen it: two thirds of the lookback.
const LONGEST_ASSUMED_INTERVAL: Seconds = 60;

/// The timestamps from which the simulator computes the deadline for one policy to produce a plan.
#[derive(Clone, Debug, Default)]
pub(super) struct PlanDeadline {
    /// The time since which the policy has been in force under rules 4.
    pub(super) in_force_since: Seconds,
    /// The time since which the symptom has required a plan.
    due: Seconds,
    /// The time until which the policy's reading may be unknown or a range.
    hidden_until: Seconds,
    /// The last time at which a fault prevented a plan.
    obstructed: Seconds,
    /// The last time at which a missing plan was excused: either the status reported a problem that prevents
    /// a plan, or there was such a problem that no replica could detect.
    explained: Seconds,
    causes: RecentCauses,
    pub(super) page: PageDeadline,
}

/// The ground truth about one policy at one point in time.
#[derive(Clone, Copy, Debug)]
pub(super) struct PolicyContext<'a> {
    pub(super) scenario: &'a LoopScenario,
    pub(super) ledger: &'a Ledger,
    pub(super) watch: &'a PolicyWithTarget,
    pub(super) history: &'a [EngineSnapshot],
    /// The index of the policy in the scenario, which is also the index of its target.
    pub(super) index: usize,
    pub(super) targets: &'a [SimulatedTarget],
    /// Whether the agent's configuration covers the target, and the agent is authorized to change it.
    pub(super) is_served: bool,
    /// Whether the policy is in force under rules 4.
    pub(super) is_in_force: bool,
    /// The last time at which an operator's request may have taken effect.
    pub(super) last_operator_request: Seconds,
    pub(super) now: Seconds,
}

impl PlanDeadline {
    /// Updates the deadline for this second and checks it. `statuses` is empty in seconds in which the status
    /// is not read.
    pub(super) fn check_deadline(
        &mut self,
        situation: PolicyContext<'_>,
        statuses: &[LoopStatus],
    ) -> Result<(), String> {
        let PolicyContext { scenario, watch, index, targets, now, .. } = situation;
        let target = &targets[index];
        if !situation.is_in_force || !situation.has_symptom() || target.decided >= watch.setup.plans_per_hour
        {
            self.due = now;
        }
        // A new selector may match processes that have not exported yet, so its sum is only a lower bound at first.
        let readable_since = self.in_force_since + situation.recovery_time();
        self.due = self.due.max(readable_since);
        // A cooldown can be up to 25% longer than the policy specifies.
        self.due = self.due.max(target.answered.map_or(0, |answered| answered + POLICY_COOLDOWN * 5 / 4));
        // A plan based on an outdated target state is refused, but still starts a cooldown.
        if target.unobserved_since.is_some() || target.moved == Some(now) {
            self.due = self.due.max(now + POLICY_COOLDOWN * 5 / 4);
        }
        let changed = situation.competing_instances().filter_map(|rival| targets[rival].answered).max();
        self.due = self.due.max(changed.map_or(0, |changed| changed + FLEET_VERIFY_TIMEOUT + WINDOW));
        self.hidden_until = self.hidden_until.max(situation.hidden_until().unwrap_or(0));
        // A replica that has lost a delta counter's stream cannot see that the counter is left out.
        if now <= self.hidden_until.max(readable_since) && situation.is_counter_left_out() {
            self.hidden_until = self.hidden_until.max(now + 1);
        }
        let is_hidden = now <= self.hidden_until;
        let is_blocked = scenario.faults.iter().any(|fault| fault.blocks_plans(scenario, index, now));
        if is_hidden || is_blocked || !situation.is_served || situation.awaits_resume() {
            self.obstructed = now;
        }
        if situation.is_in_force {
            self.postpone_if_not_ready(situation, statuses)?;
        } else {
            self.in_force_since = now;
        }
        let is_unprepared =
            statuses.iter().flat_map(|status| &status.unprepared).any(|(policy, _)| *policy == watch.name());
        let mut named = statuses.iter().flat_map(|status| &status.problems);
        if is_unprepared
            || named.any(|problem| situation.is_affected_by(problem))
            || situation.has_undetectable_loss()
        {
            self.explained = now;
        }
        self.page.update(situation, is_unprepared || now <= readable_since);
        self.causes.update(situation, is_hidden, situation.awaits_resume());
        let waited = now.saturating_sub(self.due);
        if waited <= PIPELINE_LATENCY {
            return Ok(());
        }
        let patience = situation.allowed_delay();
        if waited > patience {
            self.causes.check_reasons(situation, statuses, patience)?;
        }
        if waited.min(now - self.obstructed) > patience {
            return Err(format!(
                "{} got no plan for {waited} s, although no fault prevented one",
                watch.target_id()
            ));
        }
        if waited.min(now - self.explained) > patience + OVERDUE_THRESHOLD + PIPELINE_LATENCY {
            return Err(format!(
                "{} got no plan for {waited} s, and the status reported no obstacle",
                watch.target_id()
            ));
        }
        Ok(())
    }

    /// Postpones the deadline while a replica's status lists the policy as unprepared (not yet able to
    /// decide, for example while it is still learning). Fails if that status is false.
    fn postpone_if_not_ready(
        &mut self,
        situation: PolicyContext<'_>,
        statuses: &[LoopStatus],
    ) -> Result<(), String> {
        for (status, (policy, by)) in
            statuses.iter().flat_map(|status| status.unprepared.iter().map(move |policy| (status, policy)))
        {
            if *policy != situation.watch.name() {
                continue;
            }
            if !situation.lacks_data_to_decide(by, self.in_force_since, status.closed) {
                return Err(format!(
                    "the status of r{} lists {policy} as {by}, which is false",
                    status.replica
                ));
            }
            self.due = self.due.max(situation.now);
        }
        Ok(())
    }
}

impl PolicyContext<'_> {
    /// Returns for how long after a start, a loss or a new selector the policy may be unable to decide.
    const fn recovery_time(&self) -> Seconds {
        if self.watch.kind.acts_on_lower_bounds() { 0 } else { LOOKBACK }
    }

    /// Returns whether the policy needs the value of a delta counter that has not risen in this second.
    fn is_counter_left_out(&self) -> bool {
        matches!(self.watch.kind, PolicyKind::FewCompletions | PolicyKind::Scale | PolicyKind::Stall)
            && self.scenario.engines[self.watch.engine].transport == Transport::Delta
            && matches!(self.history, [.., before, newest] if newest.completed == before.completed)
    }

    /// Returns until when the reading may be unknown or a range because of what happens in this second, if anything does.
    fn hidden_until(&self) -> Option<Seconds> {
        let Self { scenario, ledger, watch, history, now, .. } = *self;
        let hiding =
            scenario.faults.iter().filter(|fault| fault.hides_telemetry(scenario, ledger, watch.engine, now));
        let after_faults = hiding
            .map(|fault| if fault.drops_samples(scenario, watch.engine) { self.recovery_time() } else { 0 });
        // A new sender makes a range until its second export, and one that has ended does for a lookback.
        let has_changed = ledger.has_changed_senders(watch.engine, now..now + 1)
            && !history.last().is_some_and(|newest| newest.is_dead && watch.kind != PolicyKind::FewJobs)
            && watch.kind != PolicyKind::Absent;
        let after_change =
            has_changed.then(|| self.recovery_time().max(2 * scenario.engines[watch.engine].longest_gap()));
        after_faults.chain(after_change).max().map(|duration| now + duration)
    }

    /// Returns the indices of the template's other instances, if `changing_at_once` lets only one instance
    /// change its target at a time.
    fn competing_instances(&self) -> impl Iterator<Item = usize> {
        self.scenario
            .template_instances_of(self.index)
            .filter(|dag| self.watch.setup.is_limited && *dag != self.index)
    }

    /// Returns how long this template instance may have to wait for its turn when `changing_at_once` allows
    /// only one change at a time. The wait is caused by other instances whose plans are never applied. Each
    /// of those blocks the template until its plan can no longer be applied, once at first and again after
    /// each operator resume, which ends its backoff.
    fn max_slot_wait(&self) -> Seconds {
        let scenario = self.scenario;
        let is_stuck = |rival: &usize| {
            scenario.watches[*rival].setup.holder != TargetOwnership::Own
                || scenario.faults_of_target(*rival, LoopFaultKind::Unreadable).next().is_some()
        };
        let stuck = self.competing_instances().filter(is_stuck).count() as u64;
        let resumes = [LoopFaultKind::Stop, LoopFaultKind::Controller, LoopFaultKind::MassUndo];
        let is_resumed = |fault: &&LoopFault| resumes.contains(&fault.kind) && fault.during.end <= self.now;
        let turns = 1 + scenario.faults.iter().filter(is_resumed).count() as u64;
        turns * stuck * (FLEET_VERIFY_TIMEOUT + scenario.longest_stale_after() + 2 * WINDOW)
    }

    /// Returns whether so many plans were undone manually that the cluster may have stopped planning until an
    /// operator sends a resume request. The simulated operator sends it once the manual changes have stopped.
    fn awaits_resume(&self) -> bool {
        let undone_in_fleet =
            self.scenario.template_instances_of(self.index).filter(|dag| self.targets[*dag].undone > 0);
        let undoes = |fault: &LoopFault| {
            matches!(fault.kind, LoopFaultKind::Controller | LoopFaultKind::MassUndo)
                && fault.is_recent(MAX_OBSERVATION_DELAY, self.now)
        };
        (self.targets[self.index].undone >= MAX_UNDONE_PLANS || undone_in_fleet.count() == DAG_COUNT)
            && self.scenario.faults.iter().any(undoes)
    }

    /// Returns whether the policy's target is paused and the action `change` is allowed to resume a manual
    /// pause. No plan pauses such a target, so every pause is manual.
    fn must_resume(&self, change: ActionKind) -> bool {
        self.targets[self.index].state == (DesiredState::Paused {}) && change == ActionKind::ResumeManualPause
    }

    /// Returns whether the engine clearly has the symptom now, and the action would change the target.
    pub(super) fn has_symptom(&self) -> bool {
        let newest = self.history[self.history.len() - 1];
        let ago = |seconds| self.history.get(usize::try_from(self.now.checked_sub(seconds)?).ok()?);
        let (dag, state) = (self.watch.dag, self.targets[self.index].state);
        let lacks_pollers = !newest.is_dead && newest.pollers <= self.watch.low_threshold;
        match self.watch.kind {
            PolicyKind::Absent => newest.is_dead,
            PolicyKind::Inactive => newest.is_dead || newest.is_hung,
            PolicyKind::Backlog => newest.queue >= BACKLOG_THRESHOLD,
            PolicyKind::FewPollers => {
                lacks_pollers && self.watch.setup.resume.is_none_or(|change| self.must_resume(change))
            }
            PolicyKind::Expression => lacks_pollers || newest.queue >= BACKLOG_THRESHOLD,
            // A full queue takes these slots longer than the goal allows, and more jobs keep arriving.
            PolicyKind::Goal => {
                !newest.is_hung && newest.queue == MAX_QUEUE && state.numeric_value() <= Some(INITIAL_SLOTS)
            }
            PolicyKind::FewCompletions => {
                !newest.is_dead && ago(1).is_some_and(|before| newest.completed == before.completed)
            }
            PolicyKind::FewJobs => ago(self.watch.setup.span).is_some_and(|before| {
                (newest.completed - before.completed) * 3 <= self.watch.low_threshold * 2
            }),
            PolicyKind::Failures => {
                let fails = ago(AGGREGATION_PERIOD / 2)
                    .is_some_and(|before| newest.failed[dag] - before.failed[dag] >= 2 * FAILURE_THRESHOLD);
                fails && state == DesiredState::Running {}
            }
            PolicyKind::Latency => newest.fastest >= self.watch.latency,
            PolicyKind::Scale => {
                let is_idle = !newest.is_dead && newest.queue == 0;
                is_idle && state.numeric_value() > Some(MIN_SLOTS)
            }
            PolicyKind::Stall => !newest.is_dead && newest.is_hung && newest.queue > 0,
        }
    }

    /// Returns how long the policy is allowed to take to produce a plan. The limit depends on the policy's
    /// settings, and includes time to recover from lost telemetry.
    pub(super) fn allowed_delay(&self) -> Seconds {
        let gap = self.scenario.engines[self.watch.engine].longest_gap();
        let own = match self.watch.kind {
            PolicyKind::Absent | PolicyKind::Inactive => {
                self.apparent_interval().max(gap) * u64::from(self.watch.milli_intervals) / 1_000
            }
            // The hold time ends at a sample.
            PolicyKind::Backlog
            | PolicyKind::FewPollers
            | PolicyKind::Expression
            | PolicyKind::FewCompletions => self.watch.hold.next_multiple_of(gap),
            PolicyKind::Failures | PolicyKind::Latency => 0,
            PolicyKind::FewJobs => self.watch.setup.span,
            PolicyKind::Scale | PolicyKind::Goal => AGGREGATION_PERIOD + 2 * gap,
            PolicyKind::Stall => 3 * self.longest_completion_gap().max(gap),
        };
        // A counter needs two samples after a restart.
        own + 2 * gap + PIPELINE_LATENCY + self.max_slot_wait()
    }

    /// Returns the longest interval that the replicas may attribute to one of the engine's processes.
    fn apparent_interval(&self) -> Seconds {
        let Self { scenario, ledger, watch, now, .. } = *self;
        let processes = 0..ledger.processes[watch.engine].len();
        let intervals =
            processes.map(|process| ledger.apparent_interval(scenario, watch.engine, process, now));
        let longest = intervals.max().unwrap_or(0);
        // One server of a pair may restart.
        let is_paired = scenario.engines[watch.engine].transport == Transport::ScrapedByPair;
        let newest = ledger.exports_between(watch.engine, 0, now).last().map(|export| export.at);
        // A new process is assumed to be slow until it has had four gaps (FOLD-R10).
        let is_untried = ledger.processes[watch.engine].iter().any(|process| {
            let exports = process.exports.iter().filter(|at| **at <= now);
            let windows = BTreeSet::from_iter(exports.map(|at| window_end(*at)));
            let is_among_newest = windows.last().is_some_and(|last| Some(last + LOOKBACK) >= newest);
            !process.predates_run() && (1..=4).contains(&windows.len()) && is_among_newest
        });
        if is_untried {
            longest.max(LONGEST_ASSUMED_INTERVAL)
        } else if is_paired {
            longest.max((2 * longest).min(LONGEST_ASSUMED_INTERVAL))
        } else {
            longest
        }
    }

    /// Returns the longest time between two exports with completed jobs. The stall detector defines a stall
    /// relative to that time.
    fn longest_completion_gap(&self) -> Seconds {
        let engine = self.watch.engine;
        let mut totals = vec![0; self.ledger.processes[engine].len()];
        let mut busy = Vec::new();
        let is_cumulative = self.scenario.engines[engine].transport != Transport::Delta;
        for export in self.ledger.exports_between(engine, 0, self.now) {
            // A cumulative counter adds the completions of hidden exports to its next one.
            let total = &mut totals[export.process];
            *total = if is_cumulative { *total } else { 0 } + export.truth.completed;
            if !export.is_hidden && std::mem::take(total) > 0 {
                busy.push(export.at);
            }
        }
        let pauses = busy.windows(2).map(|pair| pair[1] - pair[0]);
        pauses.max().unwrap_or(0).next_multiple_of(WINDOW)
    }

    /// Returns whether a recent export was lost in a way that no replica can detect.
    pub(super) fn has_undetectable_loss(&self) -> bool {
        let engine = self.watch.engine;
        let start = self.now.saturating_sub(self.scenario.engines[engine].longest_gap());
        self.ledger.exports_between(engine, start, self.now + 1).iter().any(|export| export.is_hidden)
    }

    /// Returns whether the policy really cannot decide yet for the reason labelled `by`, given the exports
    /// from `start` to `end`.
    fn lacks_data_to_decide(&self, by: &str, start: Seconds, end: Seconds) -> bool {
        let (scenario, watch) = (self.scenario, self.watch);
        let settings = &scenario.engines[watch.engine];
        // Lists the windows in which such a measurement certainly reached the loop, and was read exactly.
        let windows = |has: &dyn Fn(&Measurement) -> bool| {
            let is_seen = |export: &&ExportRecord| {
                has(&export.truth) && !export.is_hidden && export.is_delivered(scenario)
            };
            let exports = self
                .ledger
                .exports_between(
                    watch.engine,
                    window_end(start) + LOOKBACK.max(2 * settings.longest_gap()),
                    end,
                )
                .iter();
            let mut ends: Vec<Seconds> =
                exports.filter(is_seen).map(|export| window_end(export.at)).collect();
            ends.dedup();
            ends.retain(|end| {
                let recently = end.saturating_sub(LOOKBACK + settings.longest_gap())..*end;
                !self.ledger.has_changed_senders(watch.engine, recently)
                    && is_undisturbed(scenario, self.ledger, watch.engine, *end)
            });
            ends
        };
        let is_sent = |measured: &Measurement| match watch.kind.metrics()[0] {
            // The status lists a template only if none of its instances has received data. The last instance
            // is never removed.
            EngineMetric::Failed(_) => measured.failed[DAG_COUNT - 1] > 0,
            metric @ (EngineMetric::Heartbeat
            | EngineMetric::Latency
            | EngineMetric::Arrived
            | EngineMetric::Completed
            | EngineMetric::Work) => metric.value(measured) > 0,
            EngineMetric::Queue | EngineMetric::Pollers | EngineMetric::Surplus => true,
        };
        match (by, watch.kind) {
            ("never_seen", _) => windows(&is_sent).is_empty(),
            // An interval counts once a stream has had four gaps or has existed for one lookback.
            ("interval_not_learned", PolicyKind::Absent | PolicyKind::Inactive) => {
                let ends = windows(&is_sent);
                ends.first().is_none_or(|first| ends.iter().all(|end| *end <= first + settings.longest_gap()))
            }
            ("learning", PolicyKind::Stall) => {
                windows(&|measured| measured.completed > 0 && measured.queue > 0).len() <= STALL_WARM_UP
            }
            ("learning", PolicyKind::Scale | PolicyKind::Goal) => {
                // A rate spreads an export's jobs over its interval, and a goal needs a whole job.
                let spread = if watch.kind == PolicyKind::Goal { settings.longest_gap() - WINDOW } else { 0 };
                windows(&|measured| measured.completed > 0).first().is_none_or(|first| end < first + spread)
            }
            // Only a hang keeps more slots of a simulated engine from finishing more jobs.
            ("bottleneck", PolicyKind::Scale | PolicyKind::Goal) => self.history.iter().any(|it| it.is_hung),
            ("threshold_inside_bucket", PolicyKind::Latency) => {
                LATENCY_BUCKETS_MS.iter().all(|bound| u64::from(*bound) != watch.latency)
            }
            _ => false,
        }
    }

    fn is_affected_by(&self, problem: &Problem) -> bool {
        match &problem.subject {
            Subject::Cluster | Subject::Replica(_) => true,
            Subject::Source(named) => named == source(self.watch.engine).as_str(),
            Subject::Target(target) => target == self.targets[self.index].id.as_str(),
            // That a symptom is unanswered does not explain it.
            Subject::Policy(_) => {
                problem.kind != ProblemKind::Unanswered && self.watch.is_subject(&problem.subject)
            }
        }
    }
}
