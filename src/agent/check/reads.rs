//! Reads each target once, concurrently and within the limits of its engine.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use tokio::{sync::watch, task::JoinSet};

use super::{CheckKind, CheckOutcome, CheckResult};
use crate::{
    actuator::{Actuator, ActuatorError},
    engine::EngineLimiter,
};
use quorate_documents::plan::Plan;
use quorate_runtime::causes::error_chain;
use quorate_types::Millis;

/// The number of consecutive failures of an engine as a whole after which its other targets are not read.
/// Otherwise an engine that is down would cost one timeout for each of thousands of targets.
const MAX_ENGINE_FAILURES: u32 = 16;

/// The maximum age of an engine's list of targets. It is long enough that a check reads each list only once.
const MAX_LIST_AGE: Millis = Millis::from_secs(3600);

/// A target to read. `probe` is the placeholder plan that identifies the target and its kind.
pub(super) struct TargetRead<A> {
    pub(super) actuator: A,
    pub(super) engine: EngineLimiter,
    pub(super) probe: Plan,
}

/// Reads all targets concurrently, and returns the results sorted by target.
pub(super) async fn read_targets<A: Actuator + 'static>(reads: Vec<TargetRead<A>>) -> Vec<CheckResult> {
    let mut tasks = JoinSet::new();
    let mut failures_by_engine = BTreeMap::<String, watch::Sender<u32>>::new();
    for read in reads {
        let failures = failures_by_engine.entry(read.engine.name().to_owned()).or_default().clone();
        // Return the actuator to keep it alive until all reads are done. Airflow's actuators use one list
        // request instead of many single reads only while enough of them exist.
        tasks.spawn(async move { (read.check(&failures).await, read.actuator) });
    }
    let mut results: Vec<CheckResult> =
        tasks.join_all().await.into_iter().map(|(result, _)| result).collect();
    results.sort_by(|one, other| one.subject.cmp(&other.subject));
    results
}

impl<A: Actuator> TargetRead<A> {
    /// Waits for a permit, reads the target, and updates `failures`, the count of its engine's consecutive
    /// failures. Returns `None` without reading if that count reaches the limit first.
    async fn read_unless_engine_is_down(
        &self,
        failures: &watch::Sender<u32>,
    ) -> Option<Result<(), ActuatorError>> {
        let Self { actuator, engine, probe } = self;
        let mut count = failures.subscribe();
        let limit_reached = async { drop(count.wait_for(|count| *count >= MAX_ENGINE_FAILURES).await) };
        let _permit = tokio::select! {
            biased;
            () = limit_reached => return None,
            permit = engine.acquire_for_check() => permit,
        };
        let read = actuator.read(probe).await;
        let engine_failure = read.as_ref().err().filter(|error| is_engine_failure(error));
        if let Some(error) = engine_failure {
            engine.back_off(error);
        }
        failures.send_if_modified(|count| {
            *count = if engine_failure.is_some() { *count + 1 } else { 0 };
            // Wake the waiting targets only at the limit, because there can be thousands of them.
            *count >= MAX_ENGINE_FAILURES
        });
        Some(read.map(drop))
    }

    /// Reads the target, and tries a change as a dry run if its actuator can. A target for retries or
    /// notifications has no state, and is skipped. `failures` counts the consecutive failures of its engine.
    /// An actuator needs a plan even for a read, so `self.probe` is a placeholder.
    async fn check(&self, failures: &watch::Sender<u32>) -> CheckResult {
        let Self { actuator, engine, probe } = self;
        let passed = |detail: &str| CheckResult::passed(CheckKind::Read, &probe.target, detail);
        if !probe.desired.is_persistent() {
            return passed("no state to read: plans retry tasks or send notifications")
                .with_outcome(CheckOutcome::Skipped);
        }
        let read = match actuator.observe(probe, engine, MAX_LIST_AGE).await {
            Some(Ok(listed)) if listed.state.is_some() => Ok(()),
            Some(Err(error)) => Err(error),
            // No list of the engine's targets has this one, so read it by itself.
            Some(Ok(_)) | None => {
                let Some(read) = self.read_unless_engine_is_down(failures).await else {
                    let detail = format!(
                        "not read, because engine {} failed {MAX_ENGINE_FAILURES} times in a row",
                        engine.name()
                    );
                    let next = "fix the engine's other failures, then run the check again";
                    return CheckResult::failed(CheckKind::Read, &probe.target, detail, next);
                };
                read
            }
        };

        let access = match read {
            Ok(()) => self.try_dry_run().await,
            Err(error) => Err(error),
        };
        // This fails if the engine (KEDA) has not fetched an earlier change in time.
        let delivery = actuator.has_delivered().await;
        match access.and(delivery) {
            Ok(_) => passed(&format!("readable through {}", engine.name())),
            Err(error) => describe_failure(probe, &error),
        }
    }

    /// Tries a change as a dry run. Only atomic actuators have one, so the others pass without taking a permit.
    async fn try_dry_run(&self) -> Result<(), ActuatorError> {
        if !self.actuator.is_atomic() {
            return Ok(());
        }
        let _permit = self.engine.acquire_for_check().await;
        self.actuator.check_permission(&self.probe).await
    }
}

/// Converts an actuator's error into a failed check, with advice on what to do next.
fn describe_failure(probe: &Plan, error: &ActuatorError) -> CheckResult {
    let text = error_chain(error);
    // An engine's refusal ends with the actuator's own advice. For a server error, that is only to wait, so it is
    // not used.
    let has_advice =
        matches!(error, ActuatorError::EngineRefused { status, .. } if !status.is_server_error());
    let (detail, next) = match text.rsplit_once("; next: ") {
        Some((detail, advice)) if has_advice => (detail, advice),
        Some(_) | None => (text.as_str(), next_step(error)),
    };
    CheckResult::failed(CheckKind::Read, &probe.target, detail, next)
}

/// Returns whether an error is likely to affect all targets of the engine, and is costly to repeat.
const fn is_engine_failure(error: &ActuatorError) -> bool {
    matches!(
        error,
        ActuatorError::NoAnswer { .. }
            | ActuatorError::Timeout { .. }
            | ActuatorError::EngineRefused {
                status: StatusCode::UNAUTHORIZED | StatusCode::TOO_MANY_REQUESTS,
                ..
            }
    )
}

const fn next_step(error: &ActuatorError) -> &'static str {
    match error {
        ActuatorError::Command { .. } => "check the command's path, and that the agent's user may run it",
        ActuatorError::Timeout { .. } | ActuatorError::Failed { .. } | ActuatorError::NoState { .. } => {
            "run the command with `read` as its last argument; it must print the target's state and exit with code 0"
        }
        ActuatorError::NoAnswer { .. } => {
            "check that the engine is running, and check its URL, CA file and proxy"
        }
        ActuatorError::Secret(_) | ActuatorError::Header { .. } => {
            "check the file or variable that holds the engine's secret"
        }
        ActuatorError::EngineRefused { .. } => "check the engine's health and its log",
        ActuatorError::WrongAnswer { .. }
        | ActuatorError::OtherKind { .. }
        | ActuatorError::TooMany { .. }
        | ActuatorError::Halfway { .. }
        | ActuatorError::Pool(_) => {
            "compare the actuator's settings with the target in the engine and in the policy file"
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{num::NonZeroU16, time::Duration};

    use super::{CheckOutcome, EngineLimiter, MAX_ENGINE_FAILURES, TargetRead, read_targets};
    use crate::actuator::ExecActuator;
    use quorate_documents::fixtures;

    #[tokio::test]
    async fn an_engine_that_never_responds_costs_a_fixed_number_of_timeouts() {
        let engine = EngineLimiter::new("hung", NonZeroU16::MIN);
        let arguments = ["-c", "exec sleep 600"].map(str::to_owned);
        let read = |_| TargetRead {
            actuator: ExecActuator::new("sh".to_owned(), arguments.to_vec(), Duration::from_millis(1)),
            engine: engine.clone(),
            probe: fixtures::plan(),
        };
        let results = read_targets((0..200).map(read).collect()).await;
        assert_eq!(results.iter().filter(|result| result.outcome == CheckOutcome::Failed).count(), 200);
        let timeouts = results.iter().filter(|result| result.detail.contains("timed out")).count();
        assert_eq!(timeouts, MAX_ENGINE_FAILURES as usize);
    }
}
