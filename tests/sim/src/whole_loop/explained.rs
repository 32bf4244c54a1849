//! The invariant **Explained**: for a lasting symptom without a plan, every replica's `quorate why` gives a
//! reason, and a cause of that kind has really occurred.

use super::{
    fault::LoopFaultKind,
    responsive::{PIPELINE_LATENCY, PolicyContext},
    status::LoopStatus,
    time::{Seconds, WINDOW},
};
use quorate_explain::Link;

/// The last time at which each kind of cause could keep a policy from acting.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentCauses {
    /// The reading could be unknown or a range, or no cycles ran.
    hidden: Option<Seconds>,
    /// The log committed nothing, or some replicas could not sign.
    stalled: Option<Seconds>,
    /// An operator had stopped the targets.
    stopped: Option<Seconds>,
    /// No agent could change the target.
    unserved: Option<Seconds>,
    /// Something else kept resetting the target.
    contested: Option<Seconds>,
}

impl RecentCauses {
    pub(super) fn update(&mut self, situation: PolicyContext<'_>, is_hidden: bool, awaits_resume: bool) {
        use LoopFaultKind::{ClusterDown, LogDelay, ReplicaDown, Stop};
        let PolicyContext { scenario, index, now, is_served, .. } = situation;
        let mut blocking = scenario.faults.iter().filter(|fault| fault.blocks_plans(scenario, index, now));
        let is_stalled = scenario
            .active_faults(now)
            .any(|fault| matches!(fault.kind, ClusterDown | LogDelay | ReplicaDown));
        for (last, is_now) in [
            (&mut self.hidden, is_hidden),
            (&mut self.stalled, is_stalled),
            (&mut self.stopped, blocking.clone().any(|fault| fault.kind == Stop)),
            (&mut self.unserved, !is_served || blocking.any(|fault| fault.kind != Stop)),
            (&mut self.contested, awaits_resume),
        ] {
            *last = is_now.then_some(now).or(*last);
        }
    }

    /// Checks the replicas' reasons. A cause counts for `patience` after its end.
    pub(super) fn check_reasons(
        &self,
        situation: PolicyContext<'_>,
        statuses: &[LoopStatus],
        patience: Seconds,
    ) -> Result<(), String> {
        for status in statuses {
            let mut explanations = status.explanations.iter();
            let Some(explanation) = explanations.find(|found| situation.watch.is_named(&found.policy)) else {
                continue;
            };
            let link = explanation.steps.last().map(|step| step.link);
            let follows_receipt = explanation.reason == "veto_stale_sample" && has_recent_receipt(situation);
            if !follows_receipt && !link.is_some_and(|link| self.is_true(link, situation, status, patience)) {
                return Err(format!(
                    "r{} gives a false reason for the lasting symptom: {explanation:?}",
                    status.replica
                ));
            }
        }
        Ok(())
    }

    fn is_true(
        &self,
        link: Link,
        situation: PolicyContext<'_>,
        status: &LoopStatus,
        patience: Seconds,
    ) -> bool {
        let PolicyContext { scenario, history, index, targets, last_operator_request, now, .. } = situation;
        let [hidden, stalled, stopped, unserved, contested] =
            [self.hidden, self.stalled, self.stopped, self.unserved, self.contested]
                .map(|last| last.is_some_and(|last| now - last <= patience));
        let target = &targets[index];
        // A plan stays in flight while the log is stalled, and a replica that is cut off does not see its receipt.
        let is_in_flight = target.last_decided.is_some_and(|decided| {
            now - decided <= PIPELINE_LATENCY
                || stalled && decided + PIPELINE_LATENCY > target.answered.unwrap_or(0)
        });
        let mut related = scenario.template_instances_of(index).chain([index]);
        let has_changed = related.any(|index| targets[index].last_decided.or(targets[index].moved).is_some());
        match link {
            Link::Telemetry | Link::Series | Link::Reading | Link::Condition => hidden,
            // A replica that is cut off from the log still shows a stop that has been lifted.
            Link::Stop => stopped || stalled && self.stopped.is_some(),
            Link::Target => contested || stalled && self.contested.is_some(),
            // The replica has closed no window since it started or the state changed. A model decides only on samples.
            Link::Cycle => {
                status.closed <= status.started.max(last_operator_request) + WINDOW
                    || situation.watch.kind.sizes_a_pool() && hidden
            }
            Link::Certificate => is_in_flight,
            Link::Agent => {
                unserved || is_in_flight || target.last_decided > target.answered && (stopped || stalled)
            }
            // A model without an upper bound leaves its pool as it is.
            Link::Change if situation.watch.kind.sizes_a_pool() && hidden => true,
            // A plan that no agent applied still uses the cooldown and counts as a change.
            Link::Cooldown | Link::Budget | Link::BlastRadius | Link::Effect | Link::Change => {
                has_changed && (unserved || contested || stopped || hidden)
            }
            // Only a hang keeps more slots from finishing more jobs.
            Link::Learned => history.iter().any(|second| second.is_hung),
            // No policy in these runs has witnesses or a calendar, needs approval or is in shadow mode.
            Link::Witness | Link::Mode | Link::Calendar | Link::Approval => false,
        }
    }
}

/// Returns whether a receipt is so recent that a policy on gauges may not have a later sample yet.
fn has_recent_receipt(situation: PolicyContext<'_>) -> bool {
    let PolicyContext { scenario, watch, index, targets, now, .. } = situation;
    let delay = scenario.engines[watch.engine].longest_gap() + PIPELINE_LATENCY;
    watch.kind.metrics().iter().all(|metric| metric.is_level())
        && targets[index].last_receipt.is_some_and(|sent| now - sent <= delay)
}
