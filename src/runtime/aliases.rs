//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use std::{fmt::Display, time::Duration};

use opentelemetry::Value;
use quorate_types::{Millis, UnixMillis};

use crate::{
    circuit_breaker::{AttemptToken, CircuitBreaker, CircuitBreakerLimits},
    config_file::{ConfigError, FilePosition},
    dependencies::{InFlightAttempt, SharedCircuitBreaker},
    http::{
        client::{ClientSettings, ClientSettingsError, HttpClient, HttpError},
        server::{HttpCounters, TerminationReason, Tls},
    },
    telemetry::{CycleStage, CycleTracer},
};

quorate_types::aliases! {
    impl CircuitBreaker: const fn cancelled(&mut self, attempt: &AttemptToken) = record_cancellation;
    impl CircuitBreaker: fn wake(&mut self, now: Millis) = end_backoff;
    impl CircuitBreaker: const fn since(&self) -> Option<Millis> = state_changed_at;
    impl CircuitBreaker: const fn counts(&self) -> (u64, u64) = attempt_and_failure_counts;
    impl CircuitBreaker: fn begin(&mut self, now: impl FnOnce() -> Millis) -> Option<AttemptToken> = try_start;
    impl CircuitBreaker: fn answered(&mut self, attempt: AttemptToken, now: impl FnOnce() -> Millis) -> bool = record_success;
    impl CircuitBreaker: fn failed(&mut self, attempt: AttemptToken, now: Millis, asked: Option<Millis>, random: u64) = record_failure;
    impl CircuitBreaker: fn pause_left(&self, now: Millis) -> Millis = remaining_backoff;
    impl CircuitBreakerLimits: fn pause(&self, failures: u32, asked: Option<Millis>, random: u64) -> Millis = backoff;
    impl ConfigError: const fn place(&self) -> Option<FilePosition> = position;
    impl CycleStage: fn with(self, name: &'static str, value: impl Into<Value>) -> Self = with_attribute;
    impl CycleStage: fn failed(self, reason: impl Into<String>) -> Self = with_failure;
    impl CycleStage: fn part(self, part: Self) -> Self = with_child;
    impl CycleTracer: const fn is_on(&self) -> bool = is_enabled;
    impl CycleTracer: fn edge(&self) -> Option<SharedCircuitBreaker> = circuit_breaker;
    impl HttpClient: fn check(&self, address: &str) -> Result<(), HttpError> = check_address;
    impl HttpClient: fn with(settings: &ClientSettings) -> Result<Self, ClientSettingsError> = from_settings;
    impl HttpCounters: fn of(&self, cut: TerminationReason) -> u64 = terminations;
    impl HttpError: fn naming(self, shown: &str) -> Self = with_address;
    impl InFlightAttempt: fn succeeded(self) -> bool = record_success;
    impl InFlightAttempt: fn failed(self, failure: impl Display, asked: Option<Duration>) = record_failure;
    impl InFlightAttempt: fn answered(self) -> bool = record_success;
    impl SharedCircuitBreaker: async fn ready(&self) -> InFlightAttempt = wait_and_start;
    impl SharedCircuitBreaker: fn wake(&self) = end_backoff;
    impl SharedCircuitBreaker: fn begin(&self) -> Option<InFlightAttempt> = try_start;
    impl SharedCircuitBreaker: fn pause_left(&self) -> Duration = remaining_backoff;
    impl SharedCircuitBreaker: fn is_away(&self) -> bool = is_down;
    impl Tls: fn expires(&self) -> Option<UnixMillis> = expiry_time;
}
