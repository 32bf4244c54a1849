//! Checks, just before a write, that what a plan assumes is still true (ADR 0028).
//!
//! Invariant: a check can only drop or delay a plan. It never changes what is written.

use std::{collections::BTreeMap, time::Duration};

use tokio::{runtime::Handle, sync::oneshot, time::Instant};

use super::TargetWorker;
use crate::{
    actuator::Actuator, error::AgentError, event::AgentEvent, lister::EngineLister, observations::FailedStep,
};
use quorate_api::premise::{GaugePremise, ServedPremise};
use quorate_documents::{
    certified::Certified,
    engine_errors::EngineError,
    finding::Interval,
    plan::{DesiredState, Plan, PlanReason},
    receipt::Refusal,
};
use quorate_engines::{
    RequestError,
    discovery::EngineClient,
    reader::{EngineGauge, GaugeReading, PipelineGauge},
};
use quorate_execute::{agent::ApplyGoal, dropped_plan::dropped_plan_error};
use quorate_runtime::{causes::error_chain, clock::wall_clock};
use quorate_types::{Quantity, TargetId};

/// The time after which an engine that could not answer a check is asked again.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The number of times that a plan waits for such an engine.
const MAX_RETRIES: u8 = 3;
/// The duration of a check after which the target is read again before the write.
const MAX_READ_AGE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Confirmation {
    Confirmed,
    /// The target must be read again, because it may have changed meanwhile.
    ConfirmedSlowly,
    /// The plan was dropped, or waits for a later round.
    Unconfirmed,
}

/// The result of checking, just before a plan is applied, that the reason for it (its premise) still holds.
#[derive(Debug, PartialEq, Eq)]
enum PremiseCheck {
    Holds,
    /// The reason completes "it dropped the plan, because".
    Gone(String),
    /// The gauge could not be read.
    Unknown(String),
    /// The request for who paused the target failed.
    UnknownPauser(String),
}

impl<A: Actuator> TargetWorker<A> {
    /// Checks that a plan's premise (the reason for which it was made) still holds, and returns whether the
    /// plan may be applied now. Drops the plan if the premise has gone, and postpones it if the engine cannot
    /// answer. After `MAX_RETRIES` postponements it refuses the plan, unless all that is unknown is who
    /// paused the target. `state` is the target's state, which was just read.
    pub(super) async fn confirm_premise(
        &mut self,
        plan: Certified<Plan>,
        state: DesiredState,
        aim: ApplyGoal,
    ) -> Result<Confirmation, AgentError> {
        let started = Instant::now();
        // The engine could not answer recently, and its backoff is not over.
        if let Some(at) = self.premise_retry_at.filter(|at| started < *at) {
            self.schedule_retry(at);
            return Ok(Confirmation::Unconfirmed);
        }
        let check = self.run_unless_interrupted(self.check_premise(&plan, aim)).await;
        // Every result resets the count, except a further retry below.
        let retries = std::mem::take(&mut self.premise_retries);
        match check {
            // The target may have changed during a slow check, so the caller must read it again.
            Some(PremiseCheck::Holds) if started.elapsed() > MAX_READ_AGE => {
                return Ok(Confirmation::ConfirmedSlowly);
            }
            Some(PremiseCheck::Holds) => return Ok(Confirmation::Confirmed),
            Some(PremiseCheck::Gone(reason)) => self.drop_plan(plan, state, &reason).await?,
            Some(PremiseCheck::Unknown(error) | PremiseCheck::UnknownPauser(error))
                if retries < MAX_RETRIES =>
            {
                self.premise_retries = retries + 1;
                self.postpone_plan(plan.document(), error).await?;
            }
            // The retries are used up. Without a receipt, the replicas would plan again and again, and never
            // page.
            Some(PremiseCheck::Unknown(_)) => {
                self.refuse_plan(plan, Refusal::TargetFailed, Some(state)).await?;
            }
            // An unreadable record of who paused the target must not keep it paused for good. So go ahead,
            // after a fresh read of the target.
            Some(PremiseCheck::UnknownPauser(_)) => return Ok(Confirmation::ConfirmedSlowly),
            // A new head or a shutdown interrupted the check.
            None => {}
        }
        Ok(Confirmation::Unconfirmed)
    }

    /// Checks that the symptom behind a plan still holds, and that a resume does not undo someone else's
    /// pause.
    async fn check_premise(&self, plan: &Certified<Plan>, aim: ApplyGoal) -> PremiseCheck {
        let document = plan.document();
        let resumes = aim.target_state_for(document) == (DesiredState::Running {});
        let is_rollback_or_fallback = aim != ApplyGoal::Desired
            || matches!(document.reason, PlanReason::Rollback | PlanReason::Fallback);
        if is_rollback_or_fallback {
            // Rollbacks and fallbacks have no symptom, so the replicas are not asked. They never undo a
            // person's pause.
            return if resumes { self.check_last_pause().await } else { PremiseCheck::Holds };
        }
        // Only a lasting change in response to a threshold or to missing data has a symptom to check again.
        let answers_symptom = document.desired.is_persistent()
            && matches!(document.reason, PlanReason::Threshold | PlanReason::Absence);
        if resumes || answers_symptom {
            self.check_served_premise(plan, resumes).await
        } else {
            PremiseCheck::Holds
        }
    }

    /// Fetches a plan's premise from the replicas, and checks it against the engine. `resumes` is whether the plan
    /// resumes its target.
    async fn check_served_premise(&self, plan: &Certified<Plan>, resumes: bool) -> PremiseCheck {
        let ServedPremise { premise, has_gone } =
            self.context.replicas.fetch_premise(&self.trust.target, plan.digest()).await;
        if has_gone {
            return PremiseCheck::Gone("the replicas have read that its symptom is over".to_owned());
        }
        let gauge_check = match &premise.gauge {
            Some(gauge) => self.check_gauge(gauge).await,
            None => PremiseCheck::Holds,
        };
        // The plan assumes that quorate paused the target, but a person may have paused it again since.
        if gauge_check == PremiseCheck::Holds && resumes && premise.resumes_own_pause {
            return self.check_last_pause().await;
        }
        gauge_check
    }

    /// Checks that nobody else has paused the target last, because quorate must not undo another party's
    /// pause.
    async fn check_last_pause(&self) -> PremiseCheck {
        match self.actuator.find_other_pauser().await {
            Ok(None) => PremiseCheck::Holds,
            Ok(Some(who)) => PremiseCheck::Gone(format!("{who} paused the target last")),
            Err(error) => PremiseCheck::UnknownPauser(error_chain(&error)),
        }
    }

    /// Reads the gauge behind a symptom directly from the target's engine. The premise counts as holding if
    /// the agent has no engine that can provide this gauge.
    async fn check_gauge(&self, premise: &GaugePremise) -> PremiseCheck {
        let target = &self.trust.target;
        let labels = self.target_labels().unwrap_or_default();
        let Some((gauge, object)) = find_own_gauge(premise, target, &labels) else {
            return PremiseCheck::Holds;
        };
        let listers = self.context.listers.get().into_iter().flatten();
        let can_read = |lister: &&EngineLister| {
            lister.selects(target, &labels) && gauge.may_exist_in(lister.client.engine(), object)
        };
        for lister in listers.filter(can_read) {
            let description = format!("{} of {object}", premise.name);
            return match read_gauge(&lister.client, gauge, object).await {
                // Another of the agent's engines may have the object.
                Ok(GaugeReading::NoSuchObject) => continue,
                Ok(GaugeReading::Value(value))
                    if premise.is_ended_by(Interval::point(Quantity::from_u64(value))) =>
                {
                    PremiseCheck::Gone(format!("{description} is {value} in the engine"))
                }
                Ok(GaugeReading::Value(_)) => PremiseCheck::Holds,
                Ok(GaugeReading::Unknown) => {
                    PremiseCheck::Unknown(format!("the engine does not show {description}"))
                }
                Err(error) => {
                    PremiseCheck::Unknown(format!("cannot read {description}: {}", error_chain(&error)))
                }
            };
        }
        PremiseCheck::Holds
    }

    /// Returns the target's labels, if the roster lists it.
    fn target_labels(&self) -> Option<BTreeMap<String, String>> {
        let target = &self.trust.target;
        let view = self.rounds.borrow();
        Some(view.shard_of(target)?.roster.entry(target)?.labels.clone())
    }

    /// Refuses a plan whose premise has gone. This refusal starts no backoff.
    async fn drop_plan(
        &mut self,
        plan: Certified<Plan>,
        state: DesiredState,
        reason: &str,
    ) -> Result<(), AgentError> {
        let seq = plan.document().seq;
        let reported = dropped_plan_error(seq, reason);
        self.context.observations.record_error(&self.trust.target, FailedStep::Change, reported);
        self.emit(AgentEvent::Warning { message: format!("dropped plan {seq}, because {reason}") }).await?;
        self.refuse_plan(plan, Refusal::Precondition, Some(state)).await
    }

    /// Leaves the plan for a later round, and reports the error that prevented its check.
    async fn postpone_plan(&mut self, plan: &Plan, error: String) -> Result<(), AgentError> {
        let at = Instant::now() + RETRY_DELAY;
        self.premise_retry_at = Some(at);
        self.schedule_retry(at);
        self.context.observations.record_error(
            &self.trust.target,
            FailedStep::Change,
            EngineError::new(plan.seq, &error),
        );
        if self.last_emitted.error.as_ref() == Some(&error) {
            return Ok(());
        }
        self.last_emitted.error = Some(error.clone());
        self.emit(AgentEvent::TargetFailed { seq: plan.seq, error }).await
    }
}

/// Returns the gauge behind a plan's symptom, and the name of the object (such as a DAG) that it measures.
/// Returns `None` if the agent cannot check it: the metric is no engine gauge, it measures another object
/// than the target, or the agent's reading would not be comparable.
fn find_own_gauge<'a>(
    premise: &'a GaugePremise,
    target: &TargetId,
    labels: &BTreeMap<String, String>,
) -> Option<(EngineGauge, &'a str)> {
    let gauge = EngineGauge::from_metric(&premise.name)?;
    let object = premise.attributes.get(gauge.label())?;
    let is_own =
        target.as_str().ends_with(&format!("/{object}")) || labels.values().any(|value| value == object);
    // `quorate watch` resets its count of failed attempts at a resume, and the agent cannot. The agent's
    // count may therefore be too high, so it can disprove only a condition of the form "above".
    let may_read_too_high = gauge == EngineGauge::Pipeline(PipelineGauge::FailedAttempts);
    let is_comparable = premise.is_above || !may_read_too_high;
    (is_own && is_comparable).then_some((gauge, object))
}

/// Reads the gauge of `object` from the engine. The read runs on its own thread, because a reader's futures
/// are not `Send`. Dropping this future cancels the read.
async fn read_gauge(
    client: &EngineClient,
    gauge: EngineGauge,
    object: &str,
) -> Result<GaugeReading, RequestError> {
    // The name of a CronJob starts with its namespace.
    let reader = client.reader(object.split_once('/').map(|(namespace, _)| namespace));
    let object = object.to_owned();
    let (mut sender, receiver) = oneshot::channel();
    tokio::task::spawn_blocking(move || {
        Handle::current().block_on(async {
            tokio::select! {
                () = sender.closed() => {}
                reading = gauge.read(&*reader, &object, wall_clock()) => drop(sender.send(reading)),
            }
        });
    });
    receiver.await.unwrap_or(Ok(GaugeReading::Unknown))
}

#[cfg(test)]
mod tests {
    use super::{BTreeMap, GaugePremise, TargetId, find_own_gauge};

    #[test]
    fn only_a_watcher_s_gauge_of_the_target_itself_is_read_again() {
        let rows = [
            ("quorate_pipeline_failed_attempts", "pipeline", "orders", true, true),
            ("quorate_pipeline_failed_attempts", "pipeline", "orders", false, false),
            ("quorate_pipeline_failed_attempts", "pipeline", "ders", true, false),
            ("quorate_pipeline_gaps", "pipeline", "orders", false, true),
            ("quorate_pool_waiting_tasks", "pool", "etl", true, false),
            ("failures_in_a_row", "pipeline", "orders", true, false),
        ];
        let target = TargetId::new("airflow/dag/orders").expect("it is valid");
        for (name, label, object, is_above, is_read) in rows {
            let premise = GaugePremise {
                name: name.to_owned(),
                attributes: [(label.to_owned(), object.to_owned())].into(),
                is_above,
                threshold: "3".to_owned(),
                until: "2".to_owned(),
            };
            assert_eq!(find_own_gauge(&premise, &target, &BTreeMap::new()).is_some(), is_read, "{premise:?}");
        }
    }
}
