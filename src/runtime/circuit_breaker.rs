//! A circuit breaker for one network dependency of this process. It decides when a request to the dependency
//! may be attempted.
//!
//! It performs no I/O, reads no clock and generates no random numbers; [`crate::dependencies`] supplies all
//! three. The time is passed as a function, because reading the clock costs more than everything else here
//! and is not needed while the dependency is up. Rules:
//!
//! - **EDGE-1** While the dependency is up, the number of attempts in flight is capped by the limits.
//! - **EDGE-2** A failure starts a backoff, which grows with each further failure up to a maximum.
//!   Concurrent attempts that fail count as one failure.
//! - **EDGE-3** After the backoff, a single attempt probes the dependency. No other attempt starts until the
//!   probe finishes.
//! - **EDGE-4** The backoff is at least as long as the dependency requested, up to a maximum. It is jittered,
//!   so that clients that failed together do not retry together.
//!
//! Invariant: for a dependency that never responds, the gap between attempts grows to at least 80% of the
//! maximum backoff.

use quorate_types::Millis;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CircuitBreakerLimits {
    /// The maximum number of attempts in flight.
    pub at_once: u32,
    /// The backoff after a dependency's first failure.
    pub first: Millis,
    /// The maximum backoff. A dependency that recovers is noticed within this time.
    pub longest: Millis,
    /// The maximum retry delay that the dependency may request.
    pub longest_asked: Millis,
}

impl CircuitBreakerLimits {
    /// Returns the backoff after `failures` consecutive failures (starting at 1). `asked` is the delay that
    /// the dependency requested, and `random` is any random number, used for jitter.
    #[must_use]
    pub fn backoff(&self, failures: u32, asked: Option<Millis>, random: u64) -> Millis {
        self.backoff_on(RetryCurve::Exponential, failures, asked, random)
    }

    fn backoff_on(&self, curve: RetryCurve, failures: u32, asked: Option<Millis>, random: u64) -> Millis {
        let grown =
            self.first.as_millis().saturating_mul(curve.factor(failures)).min(self.longest.as_millis());
        // EDGE-4: jitter takes off up to a fifth, so that clients do not retry together. The spread is at
        // least 1 ms, because it is the divisor of `%`.
        let spread = (grown / 5).max(1);
        let jittered = grown - spread + random % spread;
        let requested = asked.unwrap_or(Millis::ZERO).min(self.longest_asked);
        Millis::new(jittered.max(requested.as_millis()))
    }
}

/// How the backoff grows with consecutive failures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RetryCurve {
    /// 1, 2, 4, 8 and 16 times the first backoff.
    #[default]
    Exponential,
    /// 1, 2, 3, 4 and 5 times the first backoff.
    Linear,
    /// 1, 2, 3, 5 and 8 times the first backoff.
    Fibonacci,
}

impl RetryCurve {
    /// Returns the multiple of the first backoff that applies after `failures` consecutive failures.
    fn factor(self, failures: u32) -> u64 {
        // More than 63 steps would overflow a `u64`.
        let steps = failures.saturating_sub(1).min(63);
        match self {
            Self::Exponential => 1 << steps,
            Self::Linear => failures.max(1).into(),
            Self::Fibonacci => {
                let mut factor = 1;
                let mut next = 2;
                for _ in 0..steps {
                    let sum = factor + next;
                    factor = next;
                    next = sum;
                }
                factor
            }
        }
    }
}

/// The health of a dependency.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize, strum::IntoStaticStr,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "EdgeState"))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum DependencyState {
    /// No attempt has completed yet.
    #[default]
    Untried,
    /// The last attempt succeeded.
    Up,
    /// The last attempt failed. The next one waits for a backoff.
    Away,
    /// The last attempt failed, and a retry is in flight.
    Probing,
}

/// A token for one attempt in flight. Its holder must report the outcome to the circuit breaker.
#[derive(Debug)]
#[must_use]
pub struct AttemptToken {
    is_probe: bool,
}

/// A circuit breaker for one dependency. All times must come from the same monotonic clock.
#[derive(Clone, Debug)]
pub struct CircuitBreaker {
    limits: CircuitBreakerLimits,
    curve: RetryCurve,
    in_flight: u32,
    probe_in_flight: bool,
    /// The number of consecutive failures, or 0 while the dependency is up.
    failures: u32,
    next_try: Millis,
    /// When the dependency last came up or went down, or `None` before the first attempt completes.
    since: Option<Millis>,
    attempts: u64,
    failed: u64,
}

impl CircuitBreaker {
    /// Creates a circuit breaker with no attempts yet.
    #[must_use]
    pub const fn new(limits: CircuitBreakerLimits) -> Self {
        Self {
            limits,
            curve: RetryCurve::Exponential,
            in_flight: 0,
            probe_in_flight: false,
            failures: 0,
            next_try: Millis::ZERO,
            since: None,
            attempts: 0,
            failed: 0,
        }
    }

    /// Sets how the backoff grows.
    pub const fn set_curve(&mut self, curve: RetryCurve) {
        self.curve = curve;
    }

    /// Starts an attempt, or returns `None` if none is allowed now.
    pub fn try_start(&mut self, now: impl FnOnce() -> Millis) -> Option<AttemptToken> {
        // While the dependency is down, each attempt is a probe of whether it has recovered.
        let is_probe = self.failures > 0;
        let is_allowed = if is_probe {
            !self.probe_in_flight && now() >= self.next_try // EDGE-3: a single probe after the backoff.
        } else {
            self.in_flight < self.limits.at_once // EDGE-1: attempts in flight are capped.
        };
        if !is_allowed {
            return None;
        }
        self.in_flight += 1;
        self.probe_in_flight |= is_probe;
        Some(AttemptToken { is_probe })
    }

    /// Records a successful attempt. Returns `true` if the dependency was down until now.
    pub fn record_success(
        &mut self,
        AttemptToken { is_probe }: AttemptToken,
        now: impl FnOnce() -> Millis,
    ) -> bool {
        self.finish_attempt(is_probe);
        self.attempts += 1;
        let was_down = self.failures > 0;
        // The state changes on a recovery, and on the very first result.
        if was_down || self.since.is_none() {
            self.since = Some(now());
        }
        self.failures = 0;
        was_down
    }

    /// Records a failed attempt. `asked` is the retry delay that the dependency requested, and `random` is
    /// any random number, used for jitter.
    pub fn record_failure(
        &mut self,
        AttemptToken { is_probe }: AttemptToken,
        now: Millis,
        asked: Option<Millis>,
        random: u64,
    ) {
        self.finish_attempt(is_probe);
        self.attempts += 1;
        self.failed += 1;
        // EDGE-2: only the first failure and a failed probe start a backoff. Any other attempt was already in
        // flight with the first, and counts as the same failure.
        let starts_outage = self.failures == 0;
        if is_probe || starts_outage {
            if starts_outage {
                self.since = Some(now);
            }
            self.failures = self.failures.saturating_add(1);
            // EDGE-4: the backoff is jittered, and honours the delay that the dependency requested.
            let backoff = self.limits.backoff_on(self.curve, self.failures, asked, random);
            self.next_try = now.plus(backoff);
        }
    }

    /// Records a cancelled attempt, which counts as neither a success nor a failure.
    pub const fn record_cancellation(&mut self, attempt: &AttemptToken) {
        self.finish_attempt(attempt.is_probe);
    }

    const fn finish_attempt(&mut self, is_probe: bool) {
        self.in_flight = self.in_flight.saturating_sub(1);
        if is_probe {
            self.probe_in_flight = false;
        }
    }

    /// Ends the backoff early. Call this when there is another sign that the dependency may have recovered.
    pub fn end_backoff(&mut self, now: Millis) {
        self.next_try = self.next_try.min(now);
    }

    /// Returns the remaining backoff. Attempts in flight may delay the next attempt further.
    #[must_use]
    pub fn remaining_backoff(&self, now: Millis) -> Millis {
        if self.failures > 0 {
            Millis::new(self.next_try.as_millis().saturating_sub(now.as_millis()))
        } else {
            Millis::ZERO
        }
    }

    #[must_use]
    pub const fn state(&self) -> DependencyState {
        match (self.since, self.failures, self.probe_in_flight) {
            (None, ..) => DependencyState::Untried,
            (Some(_), 0, _) => DependencyState::Up,
            (Some(_), _, false) => DependencyState::Away,
            (Some(_), _, true) => DependencyState::Probing,
        }
    }

    /// Returns when the dependency last came up or went down.
    #[must_use]
    pub const fn state_changed_at(&self) -> Option<Millis> {
        self.since
    }

    /// Returns the number of completed attempts and the number of failed ones.
    #[must_use]
    pub const fn attempt_and_failure_counts(&self) -> (u64, u64) {
        (self.attempts, self.failed)
    }
}

#[cfg(test)]
mod tests {
    use super::{CircuitBreaker, CircuitBreakerLimits, DependencyState};
    use quorate_types::Millis;

    const TEST_BREAKER_LIMITS: CircuitBreakerLimits = CircuitBreakerLimits {
        at_once: 3,
        first: Millis::new(100),
        longest: Millis::from_secs(5),
        longest_asked: Millis::from_secs(1),
    };

    fn from_millis(millis: u64) -> Millis {
        Millis::new(millis)
    }

    #[test]
    fn the_backoff_doubles_with_jitter_and_honours_a_requested_delay_up_to_a_limit() {
        let pause = |failures, random| TEST_BREAKER_LIMITS.backoff(failures, None, random).as_millis();
        assert_eq!([pause(1, 0), pause(1, 19), pause(2, 0), pause(2, 39)], [80, 99, 160, 199]);
        for failures in [7, 40, 100, u32::MAX] {
            for random in [0, 1, u64::MAX] {
                assert!((4_000..5_000).contains(&pause(failures, random)), "{failures} {random}");
            }
        }
        for (asked, pause) in [(0, 87), (200, 200), (30_000, 1_000), (u64::MAX, 1_000)] {
            assert_eq!(
                TEST_BREAKER_LIMITS.backoff(1, Some(from_millis(asked)), 7),
                from_millis(pause),
                "{asked}"
            );
        }
    }

    #[test]
    fn attempts_in_flight_are_limited_and_concurrent_failures_count_once() {
        let mut breaker = CircuitBreaker::new(TEST_BREAKER_LIMITS);
        assert_eq!((breaker.state(), breaker.state_changed_at()), (DependencyState::Untried, None));
        let mut attempts: Vec<_> = std::iter::from_fn(|| breaker.try_start(|| from_millis(0))).collect();
        assert_eq!(attempts.len(), 3);
        assert!(!breaker.record_success(attempts.pop().expect("there are three"), || from_millis(10)));
        assert_eq!(
            (breaker.state(), breaker.state_changed_at()),
            (DependencyState::Up, Some(from_millis(10)))
        );
        for attempt in attempts {
            breaker.record_failure(attempt, from_millis(20), None, 0);
        }
        assert_eq!(
            (breaker.state(), breaker.state_changed_at(), breaker.attempt_and_failure_counts()),
            (DependencyState::Away, Some(from_millis(20)), (3, 2))
        );
        assert_eq!(
            breaker.remaining_backoff(from_millis(20)),
            from_millis(80),
            "two concurrent failures count as one"
        );
    }

    #[test]
    fn only_one_probe_is_in_flight_at_a_time() {
        let mut breaker = CircuitBreaker::new(TEST_BREAKER_LIMITS);
        let first = breaker.try_start(|| from_millis(0)).expect("the first attempt is allowed");
        breaker.record_failure(first, from_millis(0), None, 0);
        assert!(breaker.try_start(|| from_millis(79)).is_none());
        let probe = breaker.try_start(|| from_millis(80)).expect("the backoff has expired");
        assert_eq!(breaker.state(), DependencyState::Probing);
        assert!(breaker.try_start(|| from_millis(9_000)).is_none());
        breaker.record_cancellation(&probe);
        let probe = breaker.try_start(|| from_millis(9_000)).expect("the previous probe was cancelled");
        breaker.record_failure(probe, from_millis(9_000), None, 0);
        assert_eq!(
            (breaker.remaining_backoff(from_millis(9_000)), breaker.state_changed_at()),
            (from_millis(160), Some(from_millis(0)))
        );
        breaker.end_backoff(from_millis(9_001));
        let probe = breaker.try_start(|| from_millis(9_001)).expect("the backoff was ended early");
        assert!(breaker.record_success(probe, || from_millis(9_002)), "the dependency was down");
        assert_eq!(
            (breaker.state(), breaker.state_changed_at()),
            (DependencyState::Up, Some(from_millis(9_002)))
        );
        assert!(
            breaker.try_start(|| from_millis(9_002)).is_some()
                && breaker.try_start(|| from_millis(9_002)).is_some()
        );
    }

    /// Checks the module's invariant with a dependency that is down for an hour.
    #[test]
    fn a_dependency_that_never_responds_is_retried_rarely() {
        let (mut breaker, mut tried) = (CircuitBreaker::new(TEST_BREAKER_LIMITS), Vec::new());
        for time in (0..3_600_000).step_by(10) {
            if let Some(attempt) = breaker.try_start(|| from_millis(time)) {
                breaker.record_failure(attempt, from_millis(time), None, time.wrapping_mul(7_919));
                tried.push(time);
            }
        }
        let late = tried.iter().filter(|now| **now >= 30_000).count();
        assert!((714..=893).contains(&late), "{late} in {} s", 3_570);
    }

    #[test]
    fn the_backoff_follows_the_chosen_curve() {
        use super::RetryCurve::{Exponential, Fibonacci, Linear};
        let longest = Millis::from_secs(10);
        let limits =
            CircuitBreakerLimits { at_once: 1, first: Millis::from_secs(1), longest, longest_asked: longest };
        for (curve, seconds) in [
            (Exponential, [1, 2, 4, 8, 10, 10]),
            (Linear, [1, 2, 3, 4, 5, 6]),
            (Fibonacci, [1, 2, 3, 5, 8, 10]),
        ] {
            let (mut breaker, mut now) = (CircuitBreaker::new(limits), Millis::ZERO);
            breaker.set_curve(curve);
            for expected in seconds {
                let attempt = breaker.try_start(|| now).expect("the backoff is over");
                breaker.record_failure(attempt, now, None, 0);
                assert_eq!(breaker.remaining_backoff(now), Millis::new(800 * expected), "{curve:?}");
                now = now.plus(longest);
            }
        }
    }
}
