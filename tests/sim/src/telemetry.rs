//! The telemetry that the simulated monitors receive: one queue-length series, its incidents, and the data
//! that some replicas miss.
//!
//! This module produces window summaries directly. Grouping samples into windows is done by the monitor's
//! code, which reads no clock here. Invariant: a replica's summary of a window depends only on the seed, the
//! window and the replica.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    requests::{agent_key, target},
    rng::{Cause, Stream},
};
use quorate_documents::{
    genesis::{Genesis, MAX_PLANS_PER_HOUR, Parameters},
    observation::{SeriesKey, SeriesSummary, WindowSummary},
    plan::OnStale,
    policy::{
        ActionKind, Approvals, Condition, Indicator, OwnersApproval, Policy, PolicyAction, PolicyControls,
        PolicyMode, Risk, Selector, SeriesAggregation, Statistic, Target, TargetKind, ThresholdSide,
    },
    rules::Rules,
};
use quorate_monitor::UnseenSources;
use quorate_types::{Millis, Quantity, ReplicaIndex, SourceId, UnixMillis, WindowIndex};

/// The length of a window in a short run.
pub const SHORT_WINDOW: Millis = Millis::new(2_000);

/// The length of a window in a long run: the default of real clusters.
pub const LONG_WINDOW: Millis = Millis::new(10_000);

/// The targets of the simulated genesis.
pub const TARGET_NAMES: [&str; 2] = ["other-pool", "pool"];

/// The wall-clock time at which a run starts.
const START_TIME: UnixMillis = UnixMillis::new(1_800_000_000_000);

/// The number of windows that are still reported after all faults end.
const WINDOWS_AFTER_HEALING: u64 = 10;

/// The number of windows for which the control cycle's timers keep running after the last window has been
/// reported.
const WINDOWS_TO_SETTLE: u64 = 6;

const SERIES_NAME: &str = "queue.length";
const SHORT_QUEUE_LENGTH: i64 = 2;
const LONG_QUEUE_LENGTH: i64 = 37;

/// The telemetry of one run.
#[derive(Clone, Debug)]
pub struct SimulatedTelemetry {
    seed: u64,
    heal_ms: u64,
    window: Millis,
    /// The windows in which the queue switches between short and long. It is always long after all faults
    /// end.
    transitions: BTreeSet<WindowIndex>,
}

impl SimulatedTelemetry {
    /// Generates the telemetry for a seed whose faults end at `heal_ms`.
    #[must_use]
    pub fn from_seed(seed: u64, heal_ms: u64, is_long: bool) -> Self {
        let mut stream = Stream::new(seed, Cause::Telemetry, 0);
        let window = if is_long { LONG_WINDOW } else { SHORT_WINDOW };
        let windows = heal_ms / window.as_millis();
        let turns = (0..1 + stream.below(1 + windows / 8)).map(|_| {
            let turn_ms = stream.below(heal_ms + window.as_millis());
            WindowIndex::from_time(wall_clock(turn_ms, 0), window)
        });
        Self { seed, heal_ms, window, transitions: turns.collect() }
    }

    /// Returns the length of a window.
    #[must_use]
    pub const fn window(&self) -> Millis {
        self.window
    }

    /// Returns the last window that is reported.
    #[must_use]
    pub fn last_window(&self) -> WindowIndex {
        let last_ms = self.heal_ms + WINDOWS_AFTER_HEALING * self.window.as_millis();
        WindowIndex::from_time(wall_clock(last_ms, 0), self.window)
    }

    /// Returns the time after which the control cycle's periodic timer no longer needs to fire, in
    /// milliseconds since the start of the run.
    #[must_use]
    pub fn end_ms(&self) -> u64 {
        let end = self.last_window().end_time(self.window).plus(self.window.times(WINDOWS_TO_SETTLE));
        end.as_millis() - START_TIME.as_millis()
    }

    /// Returns a replica's summary of a window, and which data it missed. After all faults end, all replicas
    /// get the same summary.
    #[must_use]
    pub fn observed_window(&self, window: WindowIndex, by: ReplicaIndex) -> (WindowSummary, UnseenSources) {
        let index = (window.index() % 1_000_000) * 64 + u64::from(by.as_u16());
        let mut stream = Stream::new(self.seed, Cause::Telemetry, 1 + index);
        let healed = window.start(self.window) >= wall_clock(self.heal_ms, 0);
        let crowded = healed || self.transitions.range(..=window).count() % 2 == 1;
        let value = if crowded { LONG_QUEUE_LENGTH } else { SHORT_QUEUE_LENGTH };
        if healed {
            return (queue_summary(value), UnseenSources::default());
        }
        match stream.below(20) {
            0 => (WindowSummary::default(), UnseenSources::all_sources()),
            1 => (WindowSummary::default(), UnseenSources::default()),
            // The replica missed data from its engine, which no policy names. Which sources count as unnamed
            // depends on the policies in force, so this case exercises policy changes.
            2 => (
                queue_summary(SHORT_QUEUE_LENGTH),
                UnseenSources { others: true, ..UnseenSources::default() },
            ),
            3 => (queue_summary(value + 1), UnseenSources::default()),
            _ => (queue_summary(value), UnseenSources::default()),
        }
    }
}

/// Returns the time on a wall clock that is `skew_ms` ahead of the true time, or behind it if `skew_ms` is
/// negative.
#[must_use]
pub const fn wall_clock(now_ms: u64, skew_ms: i64) -> UnixMillis {
    let shown = START_TIME.plus(Millis::new(now_ms)).as_millis();
    UnixMillis::new(shown.saturating_add_signed(skew_ms))
}

/// Returns the summary of a window with this queue length.
#[must_use]
pub fn queue_summary(length: i64) -> WindowSummary {
    let key = SeriesKey {
        source: SourceId::new("engine").expect("a valid name"),
        name: SERIES_NAME.to_owned(),
        attributes: Default::default(),
        resource: Default::default(),
    };
    let value = Quantity::from_i64(length);
    let level = SeriesSummary::Level { last: value, min: value, max: value, sum: value, samples: 1 };
    WindowSummary { series: BTreeMap::from([(key, level)]) }
}

/// Returns the name of the owner with this number.
#[must_use]
pub fn owner_name(number: usize) -> String {
    format!("owner-{number}")
}

/// Returns a genesis with two pools of different owners. Each pool has a policy that adds slots while the
/// queue is long.
#[must_use]
pub fn genesis(window: Millis) -> Genesis {
    Genesis {
        // The synthetic reports have the form of these rules. The whole-loop simulation runs rules 4.
        rules: Rules::Three,
        parameters: Parameters::for_window(window),
        sources: Vec::new(),
        targets: (0..TARGET_NAMES.len()).map(|index| pool_target(index, window)).collect(),
        policies: (0..TARGET_NAMES.len()).map(|index| policy(index, window)).collect(),
        instances: Default::default(),
        relays: Vec::new(),
        governance: quorate_documents::governance::Governance::default(),
    }
}

/// The number of alternative policy lists that the simulated operators can vote for.
pub const POLICY_LIST_COUNT: u8 = 4;

/// Returns one of four policy lists: the genesis policies, the genesis policies in reverse order, with one
/// policy modified, or with one policy added. Every list reacts to a long queue, so plans are expected
/// whichever list is in force.
#[must_use]
pub fn policy_list_variant(window: Millis, choice: u8) -> Vec<Policy> {
    let mut policies = genesis(window).policies;
    match choice % POLICY_LIST_COUNT {
        0 => {}
        1 => policies.reverse(),
        2 => policies[0].action.iter_mut().for_each(|action| action.expiry = Millis::from_secs(600)),
        _ => {
            let (name, action) = ("long queue".to_owned(), None);
            policies.insert(1, Policy { name, action, ..policies[0].clone() });
        }
    }
    policies
}

/// Returns a pool whose bounds are so wide that no run reaches them.
fn pool_target(index: usize, window: Millis) -> Target {
    Target {
        id: target(index),
        kind: TargetKind::Pool { initial: 3, min: 1, max: 1_000_000, max_step: 4 },
        cooldown: cooldown(window),
        plans_per_hour: MAX_PLANS_PER_HOUR,
        agent: agent_key(index, 0).public(),
        seen: Vec::new(),
        owner: owner_name(index),
        labels: Default::default(),
        mode: PolicyMode::Act,
    }
}

fn policy(index: usize, window: Millis) -> Policy {
    Policy {
        name: format!("long queue of {}", TARGET_NAMES[index]),
        indicator: Indicator {
            selector: Selector { source: None, name: SERIES_NAME.to_owned(), attributes: Default::default() },
            statistic: Statistic::Last,
            combine: SeriesAggregation::Sum,
        },
        condition: Condition::Threshold {
            side: ThresholdSide::Above,
            enter: Quantity::from_i64(20),
            leave: Quantity::from_i64(5),
            hold: Millis::ZERO,
        },
        action: Some(PolicyAction {
            target: target(index),
            change: ActionKind::AddSlots(3),
            cooldown: cooldown(window),
            expiry: Millis::from_secs(900),
            risk: Risk::Low,
            on_stale: OnStale::Hold,
            verify_within: window.times(6),
            controls: PolicyControls { approvals: approvals(index), ..PolicyControls::ACTING },
            witnesses: Vec::new(),
        }),
        for_each: None,
        over: None,
    }
}

/// Returns the approvals that a pool's plans need. Plans for the second pool wait for its owner's approval
/// for up to 20 s, which is ten windows of a short run or two of a long run.
#[must_use]
pub const fn approvals(index: usize) -> Approvals {
    match index {
        0 => Approvals::NONE,
        _ => Approvals { needed: 1, within: Millis::from_secs(20), of_owner: OwnersApproval::Required },
    }
}

/// Returns the cooldown of a target and a policy after a plan: 2.5 windows.
const fn cooldown(window: Millis) -> Millis {
    Millis::new(window.as_millis() * 5 / 2)
}
