//! The invariant **Paged**: every lasting symptom is answered, held on purpose or a paging problem, and a healthy world
//! never pages.
//!
//! Only the merged list counts, as for `quorate status` and the alerts.

use super::{
    engine::{DAG_COUNT, EngineIncident, IncidentKind},
    exporter::LATENCY_BUCKETS_MS,
    fault::LoopFaultKind,
    ledger::Ledger,
    policy::{FAILURE_THRESHOLD, POLICY_COOLDOWN, PolicyKind, PolicyWithTarget},
    responsive::{PIPELINE_LATENCY, PolicyContext},
    scenario::LoopScenario,
    status::{LoopStatus, OVERDUE_THRESHOLD, PAGE_AFTER},
    target::SimulatedTarget,
    time::{LOOKBACK, Seconds, WINDOW},
    truth::EngineTruth,
};
use quorate_documents::{plan::DesiredState, rules::Rules};
use quorate_explain::problems::{Problem, ProblemKind, ServiceLevel, Severity, merge};

/// What operators, people and other clients do in a healthy world.
const ROUTINE_EVENTS: [LoopFaultKind; 9] = [
    LoopFaultKind::Stop,
    LoopFaultKind::PolicyChange,
    LoopFaultKind::TargetChange,
    LoopFaultKind::NewRoot,
    LoopFaultKind::Removal,
    LoopFaultKind::WrongInitial,
    LoopFaultKind::HandChange,
    LoopFaultKind::NoisyNeighbour,
    LoopFaultKind::HeartbeatFlood,
];

/// The longest time for which a page outlasts its cause: a value that is only carried forward must be good for that long.
pub(super) const RECOVERY: Seconds = LOOKBACK + WINDOW;

/// Returns the problems that page in the merged list of the running replicas.
pub(super) fn merged_pages(scenario: &LoopScenario, statuses: &[LoopStatus]) -> Vec<Problem> {
    let names = Vec::from_iter(statuses.iter().map(|status| format!("r{}", status.replica)));
    let lists = Vec::from_iter(names.iter().zip(statuses).map(|(name, status)| (&**name, &*status.problems)));
    let merged = merge(&lists, scenario.tolerated_faults()).into_iter().map(|merged| merged.problem);
    merged.filter(|problem| problem.severity == Severity::Page).collect()
}

/// Returns whether nothing has happened so far that the loop cannot handle. Symptoms that it can answer are healthy.
pub(super) fn is_healthy(scenario: &LoopScenario, now: Seconds) -> bool {
    let scales =
        |engine| scenario.watches.iter().any(|watch| watch.engine == engine && watch.kind.sizes_a_pool());
    let mut incidents = scenario.incidents.iter().filter(|incident| incident.during.start <= now);
    let mut faults = scenario
        .faults
        .iter()
        .filter(|fault| fault.during.start <= now || fault.kind >= LoopFaultKind::WrongInitial);
    // A dead engine exports nothing. A surge or a hang can take a scaled pool to its maximum.
    faults.all(|fault| ROUTINE_EVENTS.contains(&fault.kind))
        && !incidents.any(|incident| {
            incident.kind == IncidentKind::Dead
                || matches!(incident.kind, IncidentKind::Surge | IncidentKind::Hung)
                    && scales(incident.engine)
        })
}

/// Returns whether a page is for one of three broken DAGs, the last of which waits too long for its turn.
pub(super) fn is_for_waiting_dag(scenario: &LoopScenario, page: &Problem, now: Seconds) -> bool {
    let is_broken = |engine, dag| {
        scenario.incidents.iter().any(|incident| {
            incident.engine == engine
                && incident.kind == IncidentKind::Broken(dag)
                && incident.during.start <= now
        })
    };
    let waits = |watch: &PolicyWithTarget| {
        watch.setup.is_limited && (0..DAG_COUNT).all(|dag| is_broken(watch.engine, dag))
    };
    page.kind == ProblemKind::Unanswered
        && page.cause == "too many targets are changing"
        && scenario.watches.iter().any(|watch| watch.is_subject(&page.subject) && waits(watch))
}

/// Returns whether a DAG of the page is paused or broken, or was so too recently for the page to have ended.
pub(super) fn awaits_recovery(
    scenario: &LoopScenario,
    targets: &[SimulatedTarget],
    page: &Problem,
    now: Seconds,
) -> bool {
    let mut subjects =
        scenario.watches.iter().zip(targets).filter(|(watch, _)| watch.is_subject(&page.subject));
    subjects.any(|(watch, target)| {
        let breakages = scenario.incidents.iter().filter(|incident| {
            (incident.engine, incident.kind) == (watch.engine, IncidentKind::Broken(watch.dag))
                && incident.during.start <= now
        });
        let mut changes =
            breakages.map(|incident| incident.during.end).chain(target.moved).chain(target.answered);
        target.state == DesiredState::Paused {}
            || changes.any(|time| now <= time + watch.setup.span + RECOVERY + PIPELINE_LATENCY)
    })
}

/// Returns whether a page is for the pause of a target that was removed, and has returned without its history.
pub(super) fn is_for_returned_target(scenario: &LoopScenario, page: &Problem, now: Seconds) -> bool {
    let has_returned =
        |watch: &PolicyWithTarget| !watch.setup.removed.is_empty() && watch.setup.removed.end <= now;
    page.kind == ProblemKind::UntrackedPause
        && scenario
            .watches
            .iter()
            .any(|watch| watch.target_id().as_str() == page.subject.name() && has_returned(watch))
}

/// Returns whether a page is for a policy that really is blind although nothing has failed.
pub(super) fn is_for_imprecise_reading(
    scenario: &LoopScenario,
    ledger: &Ledger,
    page: &Problem,
    now: Seconds,
) -> bool {
    let is_undecidable = |watch: &PolicyWithTarget| {
        let is_slow = |incident: &EngineIncident| {
            (incident.kind, incident.engine) == (IncidentKind::Slow, watch.engine)
                && incident.during.start <= now
        };
        // A quantile is the range of its bucket.
        let is_in_bucket = LATENCY_BUCKETS_MS.iter().all(|bound| u64::from(*bound) != watch.latency)
            && scenario.incidents.iter().any(is_slow);
        // A new count has no upper bound until its first lookback has left `over`, or until its next sample.
        let delay = if watch.kind == PolicyKind::FewJobs {
            watch.setup.span
        } else {
            scenario.engines[watch.engine].longest_gap()
        };
        let gap = scenario.engines[watch.engine].longest_gap();
        let restart = if ledger.has_changed_senders(watch.engine, watch.wanted.start..now) { gap } else { 0 };
        let is_new = now < watch.wanted.start + LOOKBACK + delay + restart + PIPELINE_LATENCY;
        let may_have_few_jobs = |span: Seconds, baseline: Seconds| {
            let end = now.saturating_sub(PIPELINE_LATENCY) / WINDOW * WINDOW;
            let counted = end.saturating_sub(watch.wanted.start + LOOKBACK + baseline).min(span);
            let truth = EngineTruth::new(scenario, ledger, watch.engine, None);
            truth
                .exported_events(end, counted, |measured| measured.completed)
                .may_be_at_most(watch.low_threshold)
        };
        let counts = watch.kind.sizes_a_pool()
            || matches!(
                watch.kind,
                PolicyKind::Stall | PolicyKind::Latency | PolicyKind::FewCompletions | PolicyKind::Inactive
            )
            || watch.kind == PolicyKind::FewJobs && may_have_few_jobs(watch.setup.span, gap);
        // The oldest export in `over` is only possible.
        let certain = watch.setup.span.saturating_sub(scenario.engines[watch.engine].longest_gap());
        let is_too_short = watch.kind == PolicyKind::FewJobs
            && now >= watch.wanted.start + LOOKBACK + watch.setup.span
            && may_have_few_jobs(certain, 0);
        // For the same reason, failures close to the threshold may be on either side of it.
        let is_imprecise = page.cause == "its metric value is too imprecise";
        let is_borderline = watch.kind == PolicyKind::Failures && is_imprecise && {
            let end = now.saturating_sub(PIPELINE_LATENCY) / WINDOW * WINDOW;
            let truth = EngineTruth::new(scenario, ledger, watch.engine, None);
            let failures = |span| truth.exported_events(end, span, |measured| measured.failed[watch.dag]);
            failures(watch.setup.span).may_reach(FAILURE_THRESHOLD)
                && failures(certain).may_be_at_most(FAILURE_THRESHOLD - 1)
        };
        // The last values of an ended worker are possible for a lookback. Without new jobs, that range lasts for another.
        let recently = now.saturating_sub(2 * LOOKBACK + PIPELINE_LATENCY)..now;
        let keeps_range = scenario.incidents.iter().any(is_slow)
            && ledger.has_changed_senders(watch.engine, recently)
            && ledger
                .exports_between(
                    watch.engine,
                    now.saturating_sub(LOOKBACK),
                    now.saturating_sub(PIPELINE_LATENCY),
                )
                .iter()
                .all(|export| export.truth.completed == 0);
        // Earlier rules cannot tell a sender without new values from a missing one.
        let has_earlier_rules = ledger.upgraded.is_some_and(|upgraded| upgraded + WINDOW > now);
        let is_between_exports = has_earlier_rules
            && scenario.first_rules == Rules::Two
            && page.cause == "its series has stopped"
            && loses_values_between_exports(ledger, watch.engine, now);
        watch.kind == PolicyKind::Latency && (is_in_bucket || keeps_range)
            || matches!(watch.kind, PolicyKind::Latency | PolicyKind::FewCompletions) && has_earlier_rules
            || is_between_exports
            || is_too_short
            || is_borderline
            || counts && is_new
            || is_deploying(scenario, ledger, watch, now)
    };
    page.kind == ProblemKind::PolicyBlind
        && scenario.watches.iter().any(|watch| watch.is_subject(&page.subject) && is_undecidable(watch))
}

/// Returns whether the gaps between an engine's exports are too uneven for rules 2, which hold a value for 1.5 times
/// the lower median of eight gaps (FOLD-R2, FOLD-R3).
fn loses_values_between_exports(ledger: &Ledger, engine: usize, now: Seconds) -> bool {
    let exports = ledger.exports_between(engine, 0, now);
    let gaps = exports.array_windows().map(|[earlier, later]| later.at / WINDOW - earlier.at / WINDOW);
    let mut gaps = Vec::from_iter(gaps.rev().filter(|gap| *gap > 0).take(8));
    gaps.sort_unstable();
    gaps.last().is_some_and(|longest| 2 * (longest - 1) > 3 * gaps[(gaps.len() - 1) / 2])
}

/// Returns whether a deploy keeps a policy from deciding. Each new sender makes a sum of up-down counters a range, and a
/// newly scraped one has no rate or quantile yet. A long deploy does so throughout.
fn is_deploying(scenario: &LoopScenario, ledger: &Ledger, watch: &PolicyWithTarget, now: Seconds) -> bool {
    let settings = &scenario.engines[watch.engine];
    let gap = settings.longest_gap();
    let deploy = now.saturating_sub(LOOKBACK + watch.hold.next_multiple_of(gap) + PIPELINE_LATENCY)..now;
    let has_new_sender = ledger.processes[watch.engine]
        .iter()
        .any(|process| !process.predates_run() && deploy.contains(&process.life.start));
    if watch.kind.metrics()[0].is_level() {
        settings.has_up_down_counters && ledger.has_changed_senders(watch.engine, deploy)
    } else {
        let needs_two_samples =
            watch.kind.sizes_a_pool() || matches!(watch.kind, PolicyKind::Latency | PolicyKind::Inactive);
        settings.transport.is_scraped() && has_new_sender && needs_two_samples
    }
}

/// Returns the scenario without the faults that make it unhealthy, unless its policies were set up for one of them.
pub(super) fn without_faults(mut scenario: LoopScenario) -> Option<LoopScenario> {
    if scenario.faults.iter().any(|fault| fault.kind >= LoopFaultKind::Upgrade) {
        return None;
    }
    scenario.faults.retain(|fault| ROUTINE_EVENTS.contains(&fault.kind));
    scenario.incidents.retain(|incident| incident.kind != IncidentKind::Dead);
    Some(scenario)
}

/// The time by which one policy's symptom must page.
#[derive(Clone, Debug, Default)]
pub(super) struct PageDeadline {
    /// The last time at which there was no symptom, or it was answered, held on purpose or paging.
    attended: Seconds,
    /// The number of seconds for which the policy has had its data since it, or a replica, last started.
    with_data: Seconds,
}

impl PageDeadline {
    /// Updates the deadline for this second. A policy that `is_unprepared` is new, or has not learned enough.
    pub(super) fn update(&mut self, situation: PolicyContext<'_>, is_unprepared: bool) {
        let PolicyContext { scenario, ledger, watch, index, targets, now, .. } = situation;
        let restarts = [LoopFaultKind::ReplicaDown, LoopFaultKind::ReplicaUntold, LoopFaultKind::ClusterDown];
        let has_restarted =
            scenario.faults.iter().any(|fault| restarts.contains(&fault.kind) && fault.during.end == now);
        let is_hidden =
            scenario.faults.iter().any(|fault| fault.hides_telemetry(scenario, ledger, watch.engine, now));
        self.with_data =
            if has_restarted || !situation.is_in_force { 0 } else { self.with_data + u64::from(!is_hidden) };
        // A policy that has never had data is only a warning, and a replica cannot know more than it has seen.
        let is_new = is_hidden && self.with_data < PAGE_AFTER + PIPELINE_LATENCY;
        let is_stopped = scenario
            .faults
            .iter()
            .any(|fault| fault.kind == LoopFaultKind::Stop && fault.blocks_plans(scenario, index, now));
        // A cooldown can be up to 25% longer than the policy specifies.
        let is_cooling =
            targets[index].answered.is_some_and(|answered| now <= answered + POLICY_COOLDOWN * 5 / 4);
        // Spare slots are no emergency.
        let has_symptom = situation.is_in_force && situation.has_symptom() && watch.kind != PolicyKind::Scale;
        let is_unknowable = is_unprepared || is_new || has_restarted || situation.has_undetectable_loss();
        if !has_symptom || is_cooling || is_stopped || is_unknowable {
            self.attended = now;
        }
    }

    /// Checks the pages. They are `None` if no replica runs, for which the alert rules page.
    pub(super) fn check(
        &mut self,
        situation: PolicyContext<'_>,
        pages: Option<&[Problem]>,
    ) -> Result<(), String> {
        let covers = |page: &Problem| {
            page.level() == ServiceLevel::Holding || situation.watch.is_subject(&page.subject)
        };
        if pages.is_none_or(|pages| pages.iter().any(covers)) {
            self.attended = situation.now;
        }
        let waited = situation.now - self.attended;
        if waited > PAGE_AFTER && waited > situation.allowed_delay() + OVERDUE_THRESHOLD + PAGE_AFTER {
            return Err(format!("the symptom of {} has lasted for {waited} s", situation.watch.target_id()));
        }
        Ok(())
    }
}

/// The kinds of page that the runs must exercise.
pub(super) const EXPECTED_PAGES: [ProblemKind; 3] =
    [ProblemKind::Unanswered, ProblemKind::PolicyBlind, ProblemKind::PolicyHalted];
