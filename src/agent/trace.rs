//! Builds the agent's stage of a control cycle's trace from the agent's events.
//!
//! The plan's sequence number is also the cycle number, so the stage automatically joins the replicas' trace.
//! Invariant: a plan's stage is recorded once, after its receipt has been sent.

use crate::event::{AgentEvent, TargetEvent};
use quorate_runtime::telemetry::{CycleStage, CycleTracer, system_time};
use quorate_types::{CycleNumber, Digest, TargetId, UnixMillis};

/// A tracer that covers one plan at a time, from its verification to its receipt.
#[derive(Clone, Debug)]
pub struct AgentTrace {
    cluster: Digest,
    tracer: CycleTracer,
    current_plan: Option<TracedPlan>,
}

#[derive(Clone, Debug)]
struct TracedPlan {
    seq: CycleNumber,
    started: UnixMillis,
    last_event_at: UnixMillis,
    parts: Vec<CycleStage>,
}

impl AgentTrace {
    #[must_use]
    pub const fn new(cluster: Digest, tracer: CycleTracer) -> Self {
        Self { cluster, tracer, current_plan: None }
    }

    /// Starts a plan's trace when it is verified, adds a substage for each step, and finishes it with the
    /// receipt.
    pub fn record_event(&mut self, TargetEvent { event, target }: &TargetEvent, now: UnixMillis) {
        match event {
            AgentEvent::Verified { seq, .. } => {
                self.current_plan =
                    Some(TracedPlan { seq: *seq, started: now, last_event_at: now, parts: Vec::new() });
            }
            AgentEvent::Applied { .. } => self.add_substage("apply", now),
            AgentEvent::ReadBack { .. } => self.add_substage("read back", now),
            AgentEvent::AlreadyThere { .. } => self.add_substage("nothing to do", now),
            AgentEvent::PlanRefused { .. } => self.add_substage("refuse", now),
            AgentEvent::TakenBack { .. } => self.add_substage("take back", now),
            AgentEvent::ReceiptSent { .. } => {
                self.add_substage("receipt", now);
                self.finish_plan_trace(target.as_ref(), now);
            }
            AgentEvent::Started { .. }
            | AgentEvent::Serving { .. }
            | AgentEvent::NotServed { .. }
            | AgentEvent::Warning { .. }
            | AgentEvent::Answers { .. }
            | AgentEvent::ReplicaFault { .. }
            | AgentEvent::DocumentRefused { .. }
            | AgentEvent::Moved { .. }
            | AgentEvent::TargetFailed { .. }
            | AgentEvent::ReceiptDelayed { .. }
            | AgentEvent::DoneInPart { .. }
            | AgentEvent::ReceiptLost { .. }
            | AgentEvent::Idle { .. }
            | AgentEvent::NextEpoch { .. }
            | AgentEvent::Equivocation { .. } => {}
        }
    }

    /// Returns whether a plan is being traced whose receipt has not been sent yet.
    #[must_use]
    pub const fn has_active_plan(&self) -> bool {
        self.current_plan.is_some()
    }

    fn add_substage(&mut self, name: &'static str, now: UnixMillis) {
        if let Some(plan) = &mut self.current_plan {
            plan.parts.push(CycleStage::new(name, system_time(plan.last_event_at), system_time(now)));
            plan.last_event_at = now;
        }
    }

    /// Records the current plan's substages as the "act" stage of its cycle's trace.
    fn finish_plan_trace(&mut self, target: Option<&TargetId>, now: UnixMillis) {
        let Some(TracedPlan { seq, started, parts, .. }) = self.current_plan.take() else { return };
        let cycle = i64::try_from(seq.number()).unwrap_or(i64::MAX);
        let mut stage = CycleStage::new("act", system_time(started), system_time(now))
            .with_attribute("quorate.cycle", cycle);
        if let Some(target) = target {
            stage = stage.with_attribute("quorate.target", target.to_string());
        }
        for part in parts {
            stage = stage.with_child(part);
        }
        self.tracer.record_under_root(self.cluster, seq, vec![stage]);
    }
}
