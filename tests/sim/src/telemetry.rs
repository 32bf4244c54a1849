//! What the simulated monitors see: one series of a queue's length, its incident, and what some replica misses of it.
//!
//! It cuts no windows from samples; that is the monitor's own code, which reads no clock here. Invariant: what a
//! replica saw in a window depends on the seed, the window and the replica alone.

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
        Action, Approvals, Change, Combine, Condition, Controls, Indicator, Mode, OwnersApproval, Policy,
        Risk, Selector, Side, Statistic, Target, TargetKind,
    },
    rules::Rules,
};
use quorate_monitor::Unseen;
use quorate_types::{Millis, Quantity, ReplicaIndex, SourceId, UnixMillis, WindowIndex};

/// The length of a window in a short run.
pub const SHORT_WINDOW: Millis = Millis::new(2_000);

/// The length of a window in a long run: the default of real clusters.
pub const LONG_WINDOW: Millis = Millis::new(10_000);

/// The targets of the simulated genesis.
pub const TARGETS: [&str; 2] = ["other-pool", "pool"];

/// What wall clocks show when a run begins.
const BEGIN: UnixMillis = UnixMillis::new(1_800_000_000_000);

/// How many windows are still reported once all faults are over.
const WINDOWS_AFTER_HEALING: u64 = 10;

/// How much later than the last report the control cycle's own timers matter, in windows.
const WINDOWS_TO_SETTLE: u64 = 6;

const SERIES: &str = "queue.length";
const QUIET: i64 = 2;
const CROWDED: i64 = 37;

/// The telemetry of one run.
#[derive(Clone, Debug)]
pub struct Telemetry {
    seed: u64,
    heal_ms: u64,
    window: Millis,
    /// The windows in which the queue's length changes between short and long. It is long once all faults are over.
    turns: BTreeSet<WindowIndex>,
}

impl Telemetry {
    /// The telemetry of a seed whose faults are over then.
    #[must_use]
    pub fn of_seed(seed: u64, heal_ms: u64, is_long: bool) -> Self {
        let mut stream = Stream::new(seed, Cause::Telemetry, 0);
        let window = if is_long { LONG_WINDOW } else { SHORT_WINDOW };
        let windows = heal_ms / window.as_millis();
        let turns = (0..1 + stream.below(1 + windows / 8)).map(|_| {
            let turn_ms = stream.below(heal_ms + window.as_millis());
            WindowIndex::containing(wall_clock(turn_ms, 0), window)
        });
        Self { seed, heal_ms, window, turns: turns.collect() }
    }

    /// The length of a window.
    #[must_use]
    pub const fn window(&self) -> Millis {
        self.window
    }

    /// The last window that is reported.
    #[must_use]
    pub fn last_window(&self) -> WindowIndex {
        let last_ms = self.heal_ms + WINDOWS_AFTER_HEALING * self.window.as_millis();
        WindowIndex::containing(wall_clock(last_ms, 0), self.window)
    }

    /// When the control cycle needs its clock no more, in milliseconds of the run.
    #[must_use]
    pub fn end_ms(&self) -> u64 {
        let end = self.last_window().close(self.window).plus(self.window.times(WINDOWS_TO_SETTLE));
        end.as_millis() - BEGIN.as_millis()
    }

    /// What this replica saw in this window, and whether it missed a part. Once the faults are over all see the same.
    #[must_use]
    pub fn seen(&self, window: WindowIndex, by: ReplicaIndex) -> (WindowSummary, Unseen) {
        let place = (window.index() % 1_000_000) * 64 + u64::from(by.place());
        let mut stream = Stream::new(self.seed, Cause::Telemetry, 1 + place);
        let healed = window.start(self.window) >= wall_clock(self.heal_ms, 0);
        let crowded = healed || self.turns.range(..=window).count() % 2 == 1;
        let value = if crowded { CROWDED } else { QUIET };
        if healed {
            return (summary(value), Unseen::default());
        }
        match stream.below(20) {
            0 => (WindowSummary::default(), Unseen::of_any()),
            1 => (WindowSummary::default(), Unseen::default()),
            // Of its engine, which no policy names: by which policies that is meant matters once others are in force.
            2 => (summary(QUIET), Unseen { others: true, ..Unseen::default() }),
            3 => (summary(value + 1), Unseen::default()),
            _ => (summary(value), Unseen::default()),
        }
    }
}

/// What a replica's wall clock shows, `skew_ms` ahead of the true time or, below zero, behind it.
#[must_use]
pub const fn wall_clock(now_ms: u64, skew_ms: i64) -> UnixMillis {
    let shown = BEGIN.plus(Millis::new(now_ms)).as_millis();
    UnixMillis::new(shown.saturating_add_signed(skew_ms))
}

/// One window with this queue length.
#[must_use]
pub fn summary(length: i64) -> WindowSummary {
    let key = SeriesKey {
        source: SourceId::new("engine").expect("a valid name"),
        name: SERIES.to_owned(),
        attributes: Default::default(),
        resource: Default::default(),
    };
    let value = Quantity::from_i64(length);
    let level = SeriesSummary::Level { last: value, min: value, max: value, sum: value, samples: 1 };
    WindowSummary { series: BTreeMap::from([(key, level)]) }
}

/// The owner with this number.
#[must_use]
pub fn owner(number: usize) -> String {
    format!("owner-{number}")
}

/// Two pools of two owners, each with a policy that widens it while the queue is long.
#[must_use]
pub fn genesis(window: Millis) -> Genesis {
    Genesis {
        rules: Rules::NEWEST,
        parameters: Parameters::for_window(window),
        sources: Vec::new(),
        targets: (0..TARGETS.len()).map(|place| pool(place, window)).collect(),
        policies: (0..TARGETS.len()).map(|place| policy(place, window)).collect(),
        instances: Default::default(),
    }
}

/// How many lists of policies there are to choose from.
pub const POLICIES: u8 = 4;

/// Policies that operators may want: those of the genesis, the same in another order, one that differs, and one more. With
/// each of them the queue is worked off, so that plans must come whatever is in force.
#[must_use]
pub fn policies(window: Millis, choice: u8) -> Vec<Policy> {
    let mut policies = genesis(window).policies;
    match choice % POLICIES {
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

/// So wide that no run reaches its limits.
fn pool(place: usize, window: Millis) -> Target {
    Target {
        id: target(place),
        kind: TargetKind::Pool { initial: 3, min: 1, max: 1_000_000, max_step: 4 },
        cooldown: rest(window),
        plans_per_hour: MAX_PLANS_PER_HOUR,
        agent: agent_key(place, 0).public(),
        seen: Vec::new(),
        owner: owner(place),
        labels: Default::default(),
        mode: Mode::Act,
    }
}

fn policy(place: usize, window: Millis) -> Policy {
    Policy {
        name: format!("long queue of {}", TARGETS[place]),
        indicator: Indicator {
            selector: Selector { source: None, name: SERIES.to_owned(), attributes: Default::default() },
            statistic: Statistic::Last,
            combine: Combine::Sum,
        },
        condition: Condition::Threshold {
            side: Side::Above,
            enter: Quantity::from_i64(20),
            leave: Quantity::from_i64(5),
            hold: Millis::ZERO,
        },
        action: Some(Action {
            target: target(place),
            change: Change::AddSlots(3),
            cooldown: rest(window),
            expiry: Millis::from_secs(900),
            risk: Risk::Low,
            on_stale: OnStale::Hold,
            verify_within: window.times(6),
            controls: Controls { approvals: approvals(place), ..Controls::ACTING },
            witnesses: Vec::new(),
        }),
        for_each: None,
        over: None,
    }
}

/// Of the second pool, plans wait for its owner's approval: for ten short windows, or two long ones.
#[must_use]
pub const fn approvals(place: usize) -> Approvals {
    match place {
        0 => Approvals::NONE,
        _ => Approvals { needed: 1, within: Millis::from_secs(20), of_owner: OwnersApproval::Required },
    }
}

/// How long a target and a policy rest after a plan: two windows and a half.
const fn rest(window: Millis) -> Millis {
    Millis::new(window.as_millis() * 5 / 2)
}
