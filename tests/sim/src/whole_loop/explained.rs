//! The invariant **Explained**: for a lasting symptom without a plan, every replica's `quorate why` gives a
//! reason, and a fault of that kind has really occurred.

use super::{fault::LoopFaultKind, responsive::PolicyContext, status::LoopStatus, time::Seconds};
use quorate_explain::Link;

/// The last time at which each kind of cause could keep a policy from acting.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentCauses {
    /// Telemetry was lost or delayed, or no cycles ran.
    hidden: Option<Seconds>,
    /// An operator had stopped the targets.
    stopped: Option<Seconds>,
    /// No agent could change the target.
    unserved: Option<Seconds>,
    /// Something else kept resetting the target.
    contested: Option<Seconds>,
}

impl RecentCauses {
    pub(super) fn update(&mut self, situation: PolicyContext<'_>, has_loss: bool, awaits_resume: bool) {
        let PolicyContext { scenario, ledger, watch, index, now, is_served, .. } = situation;
        let mut blocking = scenario.faults.iter().filter(|it| it.blocks_plans(scenario, index, now));
        let is_hidden =
            scenario.faults.iter().any(|it| it.hides_telemetry(scenario, ledger, watch.engine, now));
        for (last, is_now) in [
            (&mut self.hidden, is_hidden || has_loss),
            (&mut self.stopped, blocking.clone().any(|it| it.kind == LoopFaultKind::Stop)),
            (&mut self.unserved, !is_served || blocking.any(|it| it.kind != LoopFaultKind::Stop)),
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
        let [hidden, stopped, unserved, contested] =
            [self.hidden, self.stopped, self.unserved, self.contested]
                .map(|last| last.is_some_and(|last| situation.now - last <= patience));
        let name = situation.watch.name();
        for status in statuses {
            let Some(explanation) = status.explanations.iter().find(|it| it.policy == name) else { continue };
            let is_true = match explanation.steps.last().map(|step| step.link) {
                Some(Link::Telemetry | Link::Series | Link::Reading | Link::Condition) => hidden,
                // A replica that is cut off from the log still shows a stop that has been lifted.
                Some(Link::Stop) => stopped || hidden && self.stopped.is_some(),
                Some(Link::Target) => contested || hidden && self.contested.is_some(),
                // The plan for the symptom is on its way, or the replica has just started.
                Some(Link::Cycle | Link::Certificate | Link::Agent) => true,
                // A plan that no agent applied still uses the cooldown and counts as a change.
                Some(Link::Cooldown | Link::Budget | Link::BlastRadius | Link::Effect | Link::Change) => {
                    unserved || contested || stopped || hidden
                }
                // No policy in these runs has witnesses, a calendar or a goal, needs approval or is in shadow mode.
                Some(Link::Witness | Link::Mode | Link::Calendar | Link::Approval | Link::Learned) | None => {
                    false
                }
            };
            if !is_true {
                return Err(format!(
                    "r{} gives a false reason for the lasting symptom: {explanation:?}",
                    status.replica
                ));
            }
        }
        Ok(())
    }
}
