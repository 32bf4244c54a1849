//! Scales the durations of a genesis, for replaying a recording faster than real time. Only durations change.
//! Policy actions and target limits stay the same. Invariant: a valid genesis is still valid after scaling.

use quorate_documents::{
    genesis::{Genesis, Parameters},
    policy::{Condition, DetectorSpec, PolicyAction},
};
use quorate_types::Millis;

/// The lower bound on a window's grace period for late samples when a replay scales it down, unless the
/// scaled window is shorter. Real exporters, relays and disks do not speed up with the replay.
const MIN_GRACE_PERIOD: Millis = Millis::new(500);
/// The lower bound on the `settle` time (a wait for more reports) when a replay scales it down. Reports from
/// a busy machine do not arrive sooner in a replay.
const MIN_SETTLE_TIME: Millis = Millis::new(300);
/// The lower bound on the deadline for a window's reports when a replay scales it down. Consensus does not
/// order reports faster in a replay. The deadline adds no delay while all replicas report.
const MIN_REPORT_DEADLINE: Millis = Millis::new(3000);
/// The lower bound on `activation_limit` when a replay scales it down. Certificates do not form faster in a
/// replay.
const MIN_ACTIVATION_LIMIT: Millis = Millis::new(5000);
/// The lower bound on `stale_after` (how long an agent treats a head as current) when a replay scales it
/// down. Agents poll over real networks, which do not speed up with the replay.
const MIN_STALE_AFTER: Millis = Millis::new(5000);
/// The minimum of any scaled duration that was not zero.
const MIN_DURATION: Millis = Millis::new(1);

/// The speed of a replay as a multiple of real time. It is at least 1 and is stored in thousandths.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplaySpeed(u32);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid speed: use a number from 1 to {max} with at most three decimal places", max = ReplaySpeed::MAX)]
pub struct SpeedError(String);

impl ReplaySpeed {
    /// Real-time speed, a factor of 1.
    pub const REAL_TIME: Self = Self(1000);
    /// The maximum speed, at which a 10 s window takes 10 ms.
    pub const MAX: u32 = 1000;

    /// Divides a duration by this speed, rounding down. A non-zero duration becomes at least 1 ms.
    #[must_use]
    pub fn scale_duration(self, span: Millis) -> Millis {
        if span == Millis::ZERO {
            return span;
        }
        // The quotient is at most the original duration, because a speed is at least 1.
        let shortened = u128::from(span.as_millis()) * 1000 / u128::from(self.0);
        Millis::new(u64::try_from(shortened).unwrap_or(u64::MAX)).max(MIN_DURATION)
    }
}

impl std::fmt::Display for ReplaySpeed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        quorate_types::Quantity::from_nanos(i128::from(self.0) * 1_000_000).fmt(f)
    }
}

impl std::str::FromStr for ReplaySpeed {
    type Err = SpeedError;

    fn from_str(text: &str) -> Result<Self, SpeedError> {
        let refused = || SpeedError(text.to_owned());
        let quantity: quorate_types::Quantity = text.parse().map_err(|_| refused())?;
        let thousandths = quantity.times(1000).to_i64().and_then(|number| u32::try_from(number).ok());
        thousandths.filter(|number| (1000..=Self::MAX * 1000).contains(number)).map(Self).ok_or_else(refused)
    }
}

/// Returns the genesis for a replay at `speed`. The window, the cooldowns, and the durations of conditions
/// and actions are divided by the speed. Time limits for approvals are not, because operators work in real
/// time.
///
/// Timeouts that depend on real machines and networks are not reduced below a minimum. Limits on plans per
/// hour still apply per real hour, because a replay is no reason to act more often.
///
/// # Panics
/// Panics if the genesis has more policies than are allowed.
#[must_use]
pub fn scale_genesis(genesis: &Genesis, speed: ReplaySpeed) -> Genesis {
    let mut scaled = genesis.clone();
    scaled.parameters = scale_parameters(&genesis.parameters, speed);
    for target in &mut scaled.targets {
        target.cooldown = speed.scale_duration(target.cooldown);
    }
    for pattern in &mut scaled.governance.patterns {
        pattern.cooldown = speed.scale_duration(pattern.cooldown);
    }
    let mut policies = genesis.declared_policies();
    for policy in &mut policies {
        policy.over = policy.over.map(|over| speed.scale_duration(over));
        scale_condition(&mut policy.condition, speed);
        if let Some(action) = &mut policy.action {
            scale_action(action, scaled.parameters.activation_limit, speed);
        }
    }
    scaled.with_policies(&policies).expect("scaling durations does not change the set of instances")
}

/// Divides every duration in a condition by the speed.
fn scale_condition(condition: &mut Condition, speed: ReplaySpeed) {
    match condition {
        Condition::Threshold { hold: duration, .. }
        | Condition::Conservation { over: duration, .. }
        | Condition::Expression { hold: duration, .. } => {
            *duration = speed.scale_duration(*duration);
        }
        Condition::Absence { .. }
        | Condition::Inactivity { .. }
        | Condition::Brake { .. }
        | Condition::Failing(_) => {}
        Condition::Goal(goal) => {
            goal.wait = speed.scale_duration(goal.wait);
            goal.startup = speed.scale_duration(goal.startup);
        }
        Condition::Detection { detection, hold } => {
            *hold = speed.scale_duration(*hold);
            if let DetectorSpec::Limit { within, .. } = detection.as_mut() {
                *within = speed.scale_duration(*within);
            }
        }
        Condition::Capacity(capacity) => {
            for duration in
                [&mut capacity.drain, &mut capacity.lead, &mut capacity.smooth, &mut capacity.keep]
            {
                *duration = speed.scale_duration(*duration);
            }
        }
    }
}

/// Divides the durations of an action by the speed. `activation_limit` is the time within which a plan must be
/// logged during the replay.
fn scale_action(action: &mut PolicyAction, activation_limit: Millis, speed: ReplaySpeed) {
    action.cooldown = speed.scale_duration(action.cooldown);
    action.verify_within = speed.scale_duration(action.verify_within);
    if let Some(fallback) = &mut action.controls.fallback {
        fallback.after = speed.scale_duration(fallback.after);
    }
    for direction in [&mut action.controls.up, &mut action.controls.down] {
        direction.after_reversal = speed.scale_duration(direction.after_reversal);
    }
    // A plan could never be applied if it expired before it can be logged, or before operators can approve
    // it, so both are minimums for the expiry. The first is twice the activation limit, but no more than the
    // unscaled expiry. The second is not scaled, because operators still work in real time.
    let time_to_log = activation_limit.times(2).min(action.expiry);
    let time_to_approve = action.controls.approvals.within.plus(activation_limit);
    action.expiry = speed.scale_duration(action.expiry).max(time_to_log).max(time_to_approve);
}

/// Returns the timing parameters divided by `speed`. Timeouts that depend on real machines and networks have
/// a floor. The result is also clamped to the relations that [`Parameters::check`] requires.
fn scale_parameters(parameters: &Parameters, speed: ReplaySpeed) -> Parameters {
    // A minimum never makes a duration longer than its unscaled value.
    let with_floor =
        |duration: Millis, floor: Millis| speed.scale_duration(duration).max(floor.min(duration));
    let window = speed.scale_duration(parameters.window);
    // `Parameters::check` requires a grace period of at most one window. It requires at least one window for
    // `head_slot`, `activation_limit` and `longest_hold`.
    let grace = with_floor(parameters.grace, MIN_GRACE_PERIOD).min(window);
    let settle = with_floor(parameters.settle, MIN_SETTLE_TIME);
    let head_slot = speed.scale_duration(parameters.head_slot).max(window);
    // The check requires grace + settle + one window here, so the second window is a margin.
    let min_valid_deadline = grace.plus(settle).plus(window.times(2));
    // Agents must receive a new head well before the previous one becomes stale.
    let min_valid_stale_after = head_slot.times(3);
    Parameters {
        window,
        grace,
        settle,
        deadline: with_floor(parameters.deadline, MIN_REPORT_DEADLINE).max(min_valid_deadline),
        activation_limit: with_floor(parameters.activation_limit, MIN_ACTIVATION_LIMIT).max(window),
        head_slot,
        stale_after: with_floor(parameters.stale_after, MIN_STALE_AFTER).max(min_valid_stale_after),
        longest_hold: speed.scale_duration(parameters.longest_hold).max(window),
        series_limit: parameters.series_limit,
        checkpoint_interval: parameters.checkpoint_interval,
        changing_milli: parameters.changing_milli,
    }
}

#[cfg(test)]
mod tests;
