//! Benchmarks the circuit breaker's overhead per attempt: admitting the attempt and recording its result. No
//! network is involved.

use std::fmt;

use serde::Serialize;

use quorate_runtime::{
    circuit_breaker::CircuitBreakerLimits, clock::Stopwatch, dependencies::SharedCircuitBreaker,
};
use quorate_types::Millis;

const ATTEMPT_COUNT: u64 = 2_000_000;

#[derive(Debug, Serialize)]
pub struct BreakerBenchResults {
    attempts: u64,
    nanoseconds_an_attempt: u64,
}

impl fmt::Display for BreakerBenchResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} attempts on one circuit breaker: {} ns per attempt",
            self.attempts, self.nanoseconds_an_attempt
        )
    }
}

/// Starts and finishes attempts sequentially, and measures the mean time per attempt.
#[must_use]
pub fn measure() -> BreakerBenchResults {
    let second = Millis::from_secs(1);
    let limits = CircuitBreakerLimits { at_once: 8, first: second, longest: second, longest_asked: second };
    let breaker = SharedCircuitBreaker::new("measured", limits);
    const NANOS_PER_MILLI: u64 = 1_000_000;
    let clock = Stopwatch::start();
    for _ in 0..ATTEMPT_COUNT {
        if let Some(attempt) = breaker.try_start() {
            attempt.record_success();
        }
    }
    BreakerBenchResults {
        attempts: ATTEMPT_COUNT,
        nanoseconds_an_attempt: clock.elapsed().as_millis() * NANOS_PER_MILLI / ATTEMPT_COUNT,
    }
}
