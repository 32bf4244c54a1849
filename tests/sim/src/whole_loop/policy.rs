//! The policies and targets of a run, and the genesis that declares them.

use std::{collections::BTreeSet, ops::Range};
use strum::VariantArray;

use super::{
    engine::{INITIAL_SLOTS, IncidentKind, MIN_SLOTS},
    exporter::{EngineMetric, source},
    root::{OTHER_OWNER, OWNER, agent_key, other_agent_key},
    scenario::LoopScenario,
    setup::{PolicySetup, TargetOwnership},
    time::{Seconds, WINDOW},
};
use quorate_documents::{
    genesis::{Genesis, Parameters},
    observation::{AttributeValue, Attributes},
    policy::{
        ActionKind, CapacityModelSpec, Condition, DetectorSpec, ForEach, Goal, IfWorse, Indicator, Policy,
        PolicyAction, PolicyControls, PolicyMode, Risk, Selector, SeriesAggregation, Statistic,
        SuccessCriterion, Target, TargetKind, TargetLabels, ThresholdSide,
        expression::{Comparison, Expression, ExpressionStep},
    },
    rules::Rules,
};
use quorate_explain::problems::Subject;
use quorate_types::{Millis, Quantity, TargetId};

/// The number of waiting jobs at or above which a backlog is a symptom.
pub(super) const BACKLOG_THRESHOLD: u64 = 30;
/// The number of waiting jobs at which a backlog ends, if its policy has hysteresis.
const BACKLOG_CLEAR_THRESHOLD: u64 = 20;
/// The number of failures per `over` period at or above which a DAG is paused.
pub(super) const FAILURE_THRESHOLD: u64 = 5;
/// The period over which policies aggregate their series, in seconds: the shortest `over` setting, and the capacity
/// model's `keep` setting.
pub(super) const AGGREGATION_PERIOD: Seconds = 60;
/// The longest time that a job may wait under a goal, and the time that its workers are assumed to take to start.
pub(super) const GOAL_WAIT: Seconds = 10;
/// Every policy's cooldown.
pub(super) const POLICY_COOLDOWN: Seconds = 60;
/// The cooldown of every target. It is shorter than the policies' cooldown, so it matters only after a manual
/// change.
pub(super) const TARGET_COOLDOWN: Seconds = 30;
/// The `verify_within` setting (the time allowed for a plan to take effect) of policy templates that limit
/// concurrent changes or evaluate their plans' effects.
pub(super) const FLEET_VERIFY_TIMEOUT: Seconds = AGGREGATION_PERIOD;
/// The maximum number of series in a report.
pub(super) const SERIES_LIMIT: u32 = 40;

/// The symptom that a simulated policy detects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, VariantArray)]
pub(super) enum PolicyKind {
    /// An `absent` condition on a gauge, which fires when its samples stop arriving.
    Absent,
    /// An `inactive` condition on a heartbeat counter, which fires when the counter stops increasing.
    Inactive,
    /// An `above` threshold on the total length of the workers' queues.
    Backlog,
    /// A `below` threshold on the workers' total number of pollers (threads that fetch jobs).
    FewPollers,
    /// A `below` threshold on the number of completed jobs, summed over the policy's `over` period.
    FewJobs,
    /// A `below` threshold on the number of completed jobs, without an `over` period.
    FewCompletions,
    /// An `above` threshold on the number of failed jobs, summed over the policy's `over` period. The policy
    /// is a template that pauses DAGs.
    Failures,
    /// An `above` threshold on the 90th percentile of a latency histogram.
    Latency,
    /// A capacity model, which computes the number of slots that the load needs.
    Scale,
    /// A stall: no jobs complete although jobs are waiting.
    Stall,
    /// A goal for the time that jobs wait.
    Goal,
    /// An expression that holds if there is a backlog or there are too few or too many pollers.
    Expression,
}

impl PolicyKind {
    pub(super) const fn sizes_a_pool(self) -> bool {
        matches!(self, Self::Scale | Self::Goal)
    }

    /// Returns whether a lower bound can show the symptom, so that the policy need not wait for a lookback after a loss.
    pub(super) const fn acts_on_lower_bounds(self) -> bool {
        matches!(self, Self::Backlog | Self::Failures | Self::Goal)
    }

    /// Returns the metrics that the policy reads, starting with its indicator's metric.
    pub(super) const fn metrics(self) -> &'static [EngineMetric] {
        match self {
            Self::Absent | Self::FewPollers => &[EngineMetric::Pollers],
            Self::Inactive => &[EngineMetric::Heartbeat],
            Self::Backlog => &[EngineMetric::Queue],
            Self::FewJobs | Self::FewCompletions => &[EngineMetric::Completed],
            Self::Failures => &[EngineMetric::Failed(0), EngineMetric::Failed(1), EngineMetric::Failed(2)],
            Self::Latency => &[EngineMetric::Latency],
            Self::Expression => &[EngineMetric::Queue, EngineMetric::Pollers],
            Self::Scale | Self::Goal => {
                &[EngineMetric::Arrived, EngineMetric::Work, EngineMetric::Completed, EngineMetric::Queue]
            }
            Self::Stall => &[EngineMetric::Completed, EngineMetric::Queue],
        }
    }

    /// Returns the incidents that cause the policy's symptom.
    pub(super) const fn incidents(self) -> &'static [IncidentKind] {
        use IncidentKind as Kind;
        match self {
            Self::Absent => &[Kind::Dead],
            Self::Inactive | Self::Stall => &[Kind::Hung, Kind::Hung, Kind::Dead],
            Self::Backlog => &[Kind::Surge, Kind::Hung],
            Self::FewPollers => &[Kind::PollersLost],
            Self::FewJobs | Self::FewCompletions | Self::Scale => &[Kind::Lull, Kind::Lull, Kind::Surge],
            Self::Failures => &[Kind::Failing(0), Kind::Failing(1), Kind::Failing(2)],
            Self::Latency => &[Kind::Slow],
            Self::Goal => &[Kind::Surge, Kind::Surge, Kind::Lull],
            Self::Expression => &[Kind::Surge, Kind::PollersLost],
        }
    }
}

/// A policy, or one instance of a template, together with its dedicated target. The simulator calls this pair
/// a watch.
#[derive(Clone, Debug)]
pub(super) struct PolicyWithTarget {
    pub(super) kind: PolicyKind,
    pub(super) engine: usize,
    /// The index of the DAG that this policy watches, if the policy is an instance of a template.
    pub(super) dag: usize,
    /// How long a threshold must be crossed before the policy fires, if the policy does not use `over`.
    pub(super) hold: Seconds,
    /// Whether the threshold that ends a backlog is lower than the one that starts it.
    pub(super) has_hysteresis: bool,
    /// The number of pollers or completed jobs at or below which the policy fires. Half of a healthy engine has fewer.
    pub(super) low_threshold: u64,
    /// How long a series may be silent before an `absent` or `inactive` condition fires, in thousandths of
    /// its export interval.
    pub(super) milli_intervals: u32,
    /// The threshold on the latency, in milliseconds.
    pub(super) latency: u64,
    /// The period during which the policy should be in force.
    pub(super) wanted: Range<Seconds>,
    pub(super) setup: PolicySetup,
}

impl PolicyWithTarget {
    /// Returns whether a problem's subject is this policy, which may be an instance of a template.
    pub(super) fn is_subject(&self, subject: &Subject) -> bool {
        matches!(subject, Subject::Policy(name) if self.is_named(name))
    }

    pub(super) fn is_named(&self, name: &str) -> bool {
        name == self.name() || name == format!("{}@{}", self.name(), self.target_id())
    }

    /// Returns the name of the declared policy.
    pub(super) fn name(&self) -> String {
        format!("{:?}-{}", self.kind, self.engine)
    }

    /// Returns the minimum number of waiting jobs at which an existing backlog continues.
    pub(super) const fn min_continuing_backlog(&self) -> u64 {
        if self.has_hysteresis { BACKLOG_CLEAR_THRESHOLD + 1 } else { BACKLOG_THRESHOLD }
    }

    /// Returns the number of pollers that an engine reaches only while old and new processes run side by side.
    pub(super) const fn high_threshold(&self) -> u64 {
        2 * self.low_threshold + 1
    }

    pub(super) fn target_id(&self) -> TargetId {
        let name = self.name();
        let id = if self.kind == PolicyKind::Failures { format!("{name}/dag/d{}", self.dag) } else { name };
        TargetId::new(id).expect("a valid name")
    }

    fn pauses_dags(&self) -> bool {
        self.kind == PolicyKind::Failures && !self.setup.adds_slots
    }

    /// Returns whether a resume is the normal end of the policy's pauses. Otherwise it undoes a plan, as any reset does.
    pub(super) fn expects_resumes(&self) -> bool {
        self.pauses_dags() && (self.setup.is_judged || self.setup.is_limited)
    }

    pub(super) fn max_slots(&self) -> u32 {
        if self.kind.sizes_a_pool() { 24 } else { 100 }
    }

    /// Returns this policy's target as the agent's owner declares it.
    pub(super) fn target(&self) -> Target {
        let (max, is_switch) = (self.max_slots(), self.pauses_dags() || self.setup.resume.is_some());
        let pool =
            TargetKind::Pool { initial: INITIAL_SLOTS, min: MIN_SLOTS, max, max_step: self.setup.max_step };
        let switch = TargetKind::Switch { initially_paused: self.setup.is_declared_paused };
        Target {
            id: self.target_id(),
            kind: if is_switch { switch } else { pool },
            cooldown: Millis::from_secs(TARGET_COOLDOWN),
            plans_per_hour: self.setup.plans_per_hour,
            owner: OWNER.to_owned(),
            agent: agent_key().public(),
            seen: Vec::new(),
            labels: TargetLabels::new(),
            mode: PolicyMode::Act,
        }
    }

    /// Returns this policy's target with the owner and agent key that it should have at this time.
    fn target_at(&self, now: Seconds) -> Target {
        let (own, holder) = (self.target(), self.setup.holder);
        let (owner, agent) = (OTHER_OWNER.to_owned(), other_agent_key().public());
        match if now < self.setup.removed.start { TargetOwnership::Own } else { holder } {
            TargetOwnership::Own | TargetOwnership::Uncovered => own,
            TargetOwnership::OtherKey => Target { agent, ..own },
            TargetOwnership::OtherOwner => Target { owner, ..own },
            TargetOwnership::OtherOwnerAndKey => Target { owner, agent, ..own },
        }
    }

    fn condition(&self) -> Condition {
        let read = |metric| indicator(self.engine, metric);
        let after_milli_intervals = self.milli_intervals;
        match self.kind {
            PolicyKind::Absent => Condition::Absence { after_milli_intervals },
            PolicyKind::Inactive => Condition::Inactivity { after_milli_intervals },
            PolicyKind::Backlog => Condition::Threshold {
                side: ThresholdSide::Above,
                enter: Quantity::from_u64(BACKLOG_THRESHOLD),
                leave: Quantity::from_u64(if self.has_hysteresis {
                    BACKLOG_CLEAR_THRESHOLD
                } else {
                    BACKLOG_THRESHOLD
                }),
                hold: Millis::from_secs(self.hold),
            },
            PolicyKind::FewCompletions | PolicyKind::FewPollers => {
                threshold(ThresholdSide::Below, self.low_threshold, self.hold)
            }
            PolicyKind::FewJobs => threshold(ThresholdSide::Below, self.low_threshold, 0),
            PolicyKind::Failures => threshold(ThresholdSide::Above, FAILURE_THRESHOLD, 0),
            PolicyKind::Latency => threshold(ThresholdSide::Above, self.latency, 0),
            PolicyKind::Scale => Condition::Capacity(Box::new(CapacityModelSpec {
                work: read(EngineMetric::Work),
                completions: read(EngineMetric::Completed),
                backlog: read(EngineMetric::Queue),
                utilization_milli: 800,
                drain: Millis::from_secs(AGGREGATION_PERIOD),
                lead: Millis::ZERO,
                smooth: Millis::from_secs(WINDOW),
                keep: Millis::from_secs(AGGREGATION_PERIOD),
            })),
            PolicyKind::Stall => Condition::Detection {
                detection: Box::new(DetectorSpec::Stall { backlog: read(EngineMetric::Queue) }),
                hold: Millis::ZERO,
            },
            PolicyKind::Goal => Condition::Goal(Box::new(Goal {
                wait: Millis::from_secs(GOAL_WAIT),
                counts_arrivals: true,
                work: Some(read(EngineMetric::Work)),
                completions: Some(read(EngineMetric::Completed)),
                backlog: read(EngineMetric::Queue),
                running: None,
                startup: Millis::from_secs(GOAL_WAIT),
                concurrency: 1,
                brake: None,
            })),
            PolicyKind::Expression => Condition::Expression {
                expression: Box::new(self.expression()),
                others: vec![read(EngineMetric::Pollers)],
                hold: Millis::from_secs(self.hold),
            },
        }
    }

    fn expression(&self) -> Expression {
        use ExpressionStep::{Any, Compare, Input, Number};
        let steps = vec![
            Input(0),
            Number(Quantity::from_u64(BACKLOG_THRESHOLD)),
            Compare(Comparison::AtLeast),
            Input(1),
            Number(Quantity::from_u64(self.low_threshold)),
            Compare(Comparison::AtMost),
            Input(1),
            Number(Quantity::from_u64(self.high_threshold())),
            Compare(Comparison::AtLeast),
            Any(3),
        ];
        Expression::new(vec!["queue".to_owned(), "pollers".to_owned()], steps)
            .expect("the expression is valid")
    }

    fn policy(&self, rules: Rules) -> Policy {
        let is_template = self.kind == PolicyKind::Failures;
        let own_target = || TargetId::new(ForEach::OWN_TARGET).expect("a valid name");
        let change = if self.kind.sizes_a_pool() { ActionKind::Scale } else { ActionKind::AddSlots(1) };
        let PolicySetup { resume, is_limited, is_judged, span, on_stale, .. } = self.setup;
        let action = PolicyAction {
            target: if is_template { own_target() } else { self.target_id() },
            change: if self.pauses_dags() { ActionKind::Pause } else { resume.unwrap_or(change) },
            cooldown: Millis::from_secs(POLICY_COOLDOWN),
            // A plan without a receipt can exceed `changing_at_once` only if it outlasts `verify_within`.
            expiry: Millis::from_secs(if is_limited { 5 * FLEET_VERIFY_TIMEOUT } else { POLICY_COOLDOWN }),
            risk: Risk::Low,
            on_stale,
            verify_within: Millis::from_secs(if is_limited || is_judged {
                FLEET_VERIFY_TIMEOUT
            } else {
                WINDOW
            }),
            controls: PolicyControls {
                // In this simulation most actions do not resolve their symptom, so judging them would roll
                // them back.
                judged: if is_judged { SuccessCriterion::BySymptom } else { SuccessCriterion::ByNothing },
                changing_milli: is_limited.then_some(100),
                if_worse: if self.pauses_dags() && !self.expects_resumes() && rules >= Rules::Three {
                    IfWorse::Resume
                } else {
                    IfWorse::Rollback
                },
                ..PolicyControls::ACTING
            },
            witnesses: Vec::new(),
        };
        let for_each = || ForEach { target: format!("{}/dag/*", self.name()), except: BTreeSet::new() };
        Policy {
            name: self.name(),
            indicator: indicator(self.engine, self.kind.metrics()[0]),
            condition: self.condition(),
            action: Some(action),
            for_each: is_template.then(|| Box::new(for_each())),
            over: (is_template || self.kind == PolicyKind::FewJobs).then_some(Millis::from_secs(span)),
        }
    }
}

fn threshold(side: ThresholdSide, bound: u64, hold: Seconds) -> Condition {
    let bound = Quantity::from_u64(bound);
    Condition::Threshold { side, enter: bound, leave: bound, hold: Millis::from_secs(hold) }
}

fn indicator(engine: usize, metric: EngineMetric) -> Indicator {
    let attributes = if matches!(metric, EngineMetric::Failed(_)) {
        [("dag".to_owned(), AttributeValue::Text("{target.dag}".to_owned()))].into()
    } else {
        Attributes::new()
    };
    let statistic = if metric.is_level() { Statistic::Last } else { Statistic::Increase };
    Indicator {
        selector: Selector { source: Some(source(engine)), name: metric.name().to_owned(), attributes },
        statistic: if metric == EngineMetric::Latency { Statistic::P90 } else { statistic },
        combine: SeriesAggregation::Sum,
    }
}

/// Returns the policies that should be in force at this time, omitting those that the rules do not support.
pub(super) fn scheduled_policies(scenario: &LoopScenario, rules: Rules, now: Seconds) -> Vec<Policy> {
    let is_allowed = |watch: &&PolicyWithTarget| {
        !matches!(watch.kind, PolicyKind::Inactive | PolicyKind::Goal) || rules >= Rules::Three
    };
    let wanted = scenario.watches.iter().filter(|watch| watch.wanted.contains(&now)).filter(is_allowed);
    let mut policies: Vec<Policy> = wanted.map(|watch| watch.policy(rules)).collect();
    policies.dedup();
    let surplus = scenario.faults.iter().find(|fault| fault.kind.needs_surplus_policy());
    policies.extend(surplus.map(|fault| Policy {
        name: "surplus".to_owned(),
        indicator: indicator(fault.engine, EngineMetric::Surplus),
        condition: threshold(ThresholdSide::Above, 1, 0),
        action: None,
        for_each: None,
        over: None,
    }));
    policies
}

/// Returns the targets that should exist at this time, sorted by name.
pub(super) fn scheduled_targets(scenario: &LoopScenario, now: Seconds) -> Vec<Target> {
    let is_wanted = |watch: &&PolicyWithTarget| {
        watch.kind != PolicyKind::Failures
            || watch.wanted.contains(&now) && !watch.setup.removed.contains(&now)
    };
    let mut targets: Vec<Target> =
        scenario.watches.iter().filter(is_wanted).map(|watch| watch.target_at(now)).collect();
    targets.sort_by(|one, other| one.id.cmp(&other.id));
    targets
}

/// Returns `parameters` with the timing settings that should be in force at this time.
pub(super) fn scheduled_parameters(
    scenario: &LoopScenario,
    parameters: &Parameters,
    now: Seconds,
) -> Parameters {
    let head_slot = Millis::from_secs(scenario.head_slot(now));
    Parameters { series_limit: SERIES_LIMIT, head_slot, stale_after: head_slot.times(3), ..*parameters }
}

pub(super) fn genesis(scenario: &LoopScenario) -> Genesis {
    let defaults = Parameters::defaults_for_rules(scenario.first_rules, Millis::from_secs(WINDOW));
    let parameters = scheduled_parameters(scenario, &defaults, 0);
    Genesis::new(scenario.first_rules, parameters, scheduled_targets(scenario, 0), Vec::new())
        .with_policies(&scheduled_policies(scenario, scenario.first_rules, 0))
        .expect("the policies fit their targets")
}
