//! Sets up the target-related faults. Each fault gets the policies and incidents that it needs to have an
//! effect.

use std::ops::Range;

use super::{
    engine::{DAG_COUNT, EngineIncident, IncidentKind},
    fault::{LoopFault, LoopFaultKind},
    policy::{AGGREGATION_PERIOD, PolicyKind},
    scenario::LoopScenario,
    time::{LOOKBACK, RUN_DURATION, Seconds},
};
use crate::rng::Stream;
use quorate_documents::{genesis::MAX_PLANS_PER_HOUR, plan::OnStale, policy::ActionKind};

/// The settings in which a simulated policy and its target may differ from the defaults.
#[derive(Clone, Debug)]
pub(super) struct PolicySetup {
    /// The policy's action, if it resumes a paused target instead of adding slots.
    pub(super) resume: Option<ActionKind>,
    pub(super) is_declared_paused: bool,
    /// Whether `changing_at_once` lets only one of the template's targets change at a time.
    pub(super) is_limited: bool,
    /// Whether the cluster evaluates the effect of the policy's plans on the symptom.
    pub(super) is_judged: bool,
    /// Whether a template adds slots to pools instead of pausing DAGs.
    pub(super) adds_slots: bool,
    pub(super) max_step: u32,
    pub(super) plans_per_hour: u32,
    /// The period over which a template sums its series (the policy's `over` setting).
    pub(super) span: Seconds,
    pub(super) on_stale: OnStale,
    /// The period during which the target should be absent from the cluster's configuration.
    pub(super) removed: Range<Seconds>,
    /// The owner and agent key that the target has from the start of its `removed` period onwards.
    pub(super) holder: TargetOwnership,
}

/// The owner of a target and the agent key that is bound to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TargetOwnership {
    /// The target belongs to the agent's owner and is bound to the agent's key.
    Own,
    /// The target belongs to the agent's owner and is bound to the agent's key, but the agent's configuration
    /// file does not cover it.
    Uncovered,
    /// The target belongs to the agent's owner, but is bound to a different agent key.
    OtherKey,
    /// The target belongs to a different owner, who has bound it to the agent's key.
    OtherOwner,
    /// The target belongs to a different owner and is bound to a different agent key.
    OtherOwnerAndKey,
}

impl Default for PolicySetup {
    fn default() -> Self {
        Self {
            resume: None,
            is_declared_paused: false,
            is_limited: false,
            is_judged: false,
            adds_slots: false,
            max_step: 24,
            plans_per_hour: MAX_PLANS_PER_HOUR,
            span: AGGREGATION_PERIOD,
            on_stale: OnStale::Hold,
            removed: 0..0,
            holder: TargetOwnership::Own,
        }
    }
}

impl LoopScenario {
    /// Adds a target-related fault, which is [`LoopFaultKind::WrongInitial`] or any later variant.
    pub(super) fn add_target_fault(&mut self, kind: LoopFaultKind, random: &mut Stream) {
        use LoopFaultKind as Kind;
        let changes_fleet = matches!(kind, Kind::Removal | Kind::NotEntitled);
        // The other target-related faults require a template that pauses DAGs.
        let excludes =
            |other: Kind| other >= Kind::WrongInitial && [kind, other].contains(&Kind::HarmfulTemplate);
        let conflicts = |it: &LoopFault| {
            it.kind == kind || changes_fleet && it.kind == Kind::TargetChange || excludes(it.kind)
        };
        if self.faults.iter().any(conflicts) {
            return;
        }
        let mut fault =
            LoopFault::draw(kind, random.index(self.engines.len()), self.clocks.len() as u64, random);
        let takes_any =
            [Kind::WrongInitial, Kind::Controller, Kind::Unreadable, Kind::Unchangeable, Kind::NotServed];
        let is_single = matches!(kind, Kind::ResumingPolicy | Kind::TightLimits)
            || (kind == Kind::NewTimes || takes_any.contains(&kind)) && random.chance(400);
        fault.watch = if is_single {
            self.add_poller_loss(fault.engine, random)
        } else {
            self.break_dags(&fault, random)
        };
        let lasts_to_end = kind == Kind::Unreadable && random.chance(400);
        if lasts_to_end || kind == Kind::FixAndResume {
            fault.during = if lasts_to_end { random.between(50, 150) } else { 50 }..RUN_DURATION;
        } else if matches!(kind, Kind::Controller | Kind::MassUndo | Kind::HarmfulTemplate) {
            fault.during = 50..random.between(200, RUN_DURATION - 40);
        } else if changes_fleet {
            fault.during = random.between(50, 200)..random.between(230, 300);
        } else if kind == Kind::NewTimes {
            fault.during.start = fault.during.start.min(random.between(50, 200));
        } else if kind == Kind::LimitedOutage {
            let start = random.between(50, 120);
            let during = start..start + random.between(20, 250);
            self.faults.push(LoopFault { kind: Kind::AgentDown, during, ..fault });
        }
        self.adapt_policies_to_fault(&fault, random);
        self.faults.push(fault);
    }

    fn adapt_policies_to_fault(&mut self, fault: &LoopFault, random: &mut Stream) {
        use LoopFaultKind as Kind;
        let (kind, fleet): (_, Vec<usize>) = (fault.kind, self.template_instances_of(fault.watch).collect());
        let is_limited = kind == Kind::LimitedOutage
            || !matches!(kind, Kind::MassUndo | Kind::HarmfulTemplate) && random.chance(400);
        for dag in fleet {
            let setup = &mut self.watches[dag].setup;
            setup.is_limited |= is_limited;
            setup.adds_slots |= kind == Kind::HarmfulTemplate;
            setup.is_judged |= kind == Kind::RunningTasksFail || setup.adds_slots;
            // Old failures can trigger a policy again only if they outlast its cooldown. Judging a plan takes
            // the whole `over` period.
            let span = if kind == Kind::FixAndResume { 3 * AGGREGATION_PERIOD } else { setup.span };
            setup.span = if setup.is_judged { AGGREGATION_PERIOD } else { span };
        }
        let setup = &mut self.watches[fault.watch].setup;
        if kind == Kind::WrongInitial {
            setup.is_declared_paused = random.chance(700);
        } else if kind == Kind::ResumingPolicy {
            setup.resume =
                Some(if random.chance(700) { ActionKind::Resume } else { ActionKind::ResumeManualPause });
            setup.is_declared_paused = random.chance(500);
        } else if kind == Kind::NotServed {
            setup.holder = TargetOwnership::Uncovered;
        } else if kind == Kind::NotEntitled {
            setup.holder =
                [TargetOwnership::OtherKey, TargetOwnership::OtherOwner, TargetOwnership::OtherOwnerAndKey]
                    [random.index(3)];
            setup.removed = if random.chance(500) { fault.during.clone() } else { 0..0 };
        } else if kind == Kind::Removal && setup.holder == TargetOwnership::Own {
            setup.removed = fault.during.clone();
        } else if kind == Kind::TightLimits {
            for watch in self.watches.iter_mut().filter(|watch| watch.kind != PolicyKind::Failures) {
                (watch.setup.max_step, watch.setup.plans_per_hour) = (2, 2);
            }
        } else if kind == Kind::NewTimes {
            self.watches.iter_mut().for_each(|watch| watch.setup.on_stale = OnStale::Rollback);
        }
    }

    /// Returns the index of an engine's first policy of this kind. Adds such a policy if there is none.
    fn find_or_add_policy(&mut self, kind: PolicyKind, engine: usize, random: &mut Stream) -> usize {
        let found = self.watches.iter().position(|watch| watch.kind == kind && watch.engine == engine);
        found.unwrap_or_else(|| {
            let next = self.watches.len();
            self.add_policy(kind, engine, random);
            next
        })
    }

    /// Adds an incident in which an engine loses its pollers (threads that fetch jobs), which no plan can
    /// fix. Returns the index of the policy that detects it.
    fn add_poller_loss(&mut self, engine: usize, random: &mut Stream) -> usize {
        let during = random.between(60, 120)..RUN_DURATION;
        self.incidents.push(EngineIncident { kind: IncidentKind::PollersLost, engine, during });
        self.find_or_add_policy(PolicyKind::FewPollers, engine, random)
    }

    /// Makes one DAG or all DAGs fail, and returns the index of the template instance for a failing DAG. It
    /// never returns the last DAG's instance, because that target must never be removed.
    fn break_dags(&mut self, fault: &LoopFault, random: &mut Stream) -> usize {
        let engine = fault.engine;
        let own = random.index(DAG_COUNT - 1);
        // A plan is judged against an earlier count, which has no upper bound at first.
        let is_judged =
            matches!(fault.kind, LoopFaultKind::HarmfulTemplate | LoopFaultKind::RunningTasksFail);
        let start = random.between(60, 150) + if is_judged { LOOKBACK } else { 0 };
        let are_all = matches!(
            fault.kind,
            LoopFaultKind::MassUndo | LoopFaultKind::LimitedOutage | LoopFaultKind::HarmfulTemplate
        ) || random.chance(500);
        for dag in (0..DAG_COUNT).filter(|dag| are_all || *dag == own) {
            // A plan is judged as harmful only if the failures come faster than before it.
            let breaks = start + if is_judged { AGGREGATION_PERIOD / 2 } else { 0 };
            let stages = [
                (IncidentKind::Failing(dag), start..breaks),
                (IncidentKind::Broken(dag), breaks..RUN_DURATION),
            ];
            let stages = stages.into_iter().filter(|(_, during)| !during.is_empty());
            self.incidents.extend(stages.map(|(kind, during)| EngineIncident { kind, engine, during }));
        }
        self.find_or_add_policy(PolicyKind::Failures, engine, random) + own
    }
}
