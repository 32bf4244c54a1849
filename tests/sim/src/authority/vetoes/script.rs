//! The configuration and the steps of a sequence, and their generator.

use strum::VariantArray;

use crate::{
    authority::script::{Person, Target, pick},
    rng::{Cause, Stream},
};

const STEPS: usize = 24;

pub(super) const DAGS: [Target; 2] = [Target::DagA, Target::DagB];

/// A template that acts while a gauge with its name is 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, VariantArray)]
pub(super) enum Gauge {
    /// It pauses, and pages.
    Failing,
    /// It pauses once an operator approves.
    Costly,
    /// It resumes.
    Healed,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Configuration {
    pub(super) max_changing: usize,
    pub(super) max_paused: usize,
    /// Whether a calendar pauses the DAGs at night, and resumes them by day.
    pub(super) has_nights: bool,
}

/// What becomes of the jobs in the pool, which otherwise finish at a steady rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PoolFault {
    /// They finish, but the exports of their counter are lost.
    LostExports,
    /// None finishes, and the counter says so.
    Stall,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    ToggleGauge(Gauge, Target),
    /// Stops or starts the exports of the DAGs' gauges.
    ToggleExports,
    ChangeByHand(Target),
    /// Proposes the other state. An operator's proposal is approved at once.
    Propose {
        by: Person,
        target: Target,
        holds: bool,
    },
    Approve(Target),
    /// Only the first one in a sequence has an effect.
    BreakPool(PoolFault),
    Restart,
    /// Restores the cluster, and lifts the stops that follow.
    Restore,
    Wait {
        windows: u64,
    },
}

pub(super) fn generate(seed: u64) -> (Configuration, Vec<Step>) {
    let rng = &mut Stream::new(seed, Cause::Scenario, 2);
    let configuration = Configuration {
        max_changing: pick(rng, &[1, 2]),
        max_paused: pick(rng, &[1, 2]),
        has_nights: rng.chance(400),
    };
    let mut steps = Vec::new();
    for _ in 0..STEPS {
        steps.push(random_step(rng));
        steps.extend(rng.chance(700).then(|| Step::Wait { windows: pick(rng, &[1, 1, 2, 4, 9]) }));
    }
    (configuration, steps)
}

fn random_step(rng: &mut Stream) -> Step {
    let target = pick(rng, &DAGS);
    match rng.below(20) {
        0..=2 => Step::ToggleGauge(Gauge::Failing, target),
        3 => Step::ToggleGauge(Gauge::Costly, target),
        4..=7 => Step::ToggleGauge(pick(rng, Gauge::VARIANTS), target),
        8 | 9 => Step::ToggleExports,
        10 | 11 => Step::ChangeByHand(target),
        12..=14 => {
            Step::Propose { by: pick(rng, &[Person::Bot, Person::Ana]), target, holds: rng.chance(600) }
        }
        15 | 16 => Step::Approve(target),
        17 => Step::BreakPool(pick(rng, &[PoolFault::LostExports, PoolFault::Stall])),
        18 => Step::Restart,
        _ => Step::Restore,
    }
}
