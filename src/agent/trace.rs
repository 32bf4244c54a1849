//! Builds the agent's stage of a control cycle's trace from the agent's events.
//!
//! The plan's sequence number is also the cycle number, so the stage automatically joins the replicas' trace.
//! Invariant: a plan's stage is recorded once, after its receipt has been sent.

use crate::event::{Event, TargetEvent};
use quorate_runtime::telemetry::{CycleTracer, Stage, system_time};
use quorate_types::{CycleNumber, Digest, TargetId, UnixMillis};

/// A tracer that covers one plan at a time, from its verification to its receipt.
#[derive(Clone, Debug)]
pub struct AgentTrace {
    cluster: Digest,
    tracer: CycleTracer,
    acting: Option<Acting>,
}

#[derive(Clone, Debug)]
struct Acting {
    seq: CycleNumber,
    began: UnixMillis,
    last: UnixMillis,
    parts: Vec<Stage>,
}

impl AgentTrace {
    /// Creates a tracer for an agent of this cluster.
    #[must_use]
    pub const fn new(cluster: Digest, tracer: CycleTracer) -> Self {
        Self { cluster, tracer, acting: None }
    }

    /// Records an event that occurred at `now`.
    pub fn note(&mut self, TargetEvent { event, target }: &TargetEvent, now: UnixMillis) {
        match event {
            Event::Verified { seq, .. } => {
                self.acting = Some(Acting { seq: *seq, began: now, last: now, parts: Vec::new() });
            }
            Event::Applied { .. } => self.part("apply", now),
            Event::ReadBack { .. } => self.part("read back", now),
            Event::AlreadyThere { .. } => self.part("nothing to do", now),
            Event::PlanRefused { .. } => self.part("refuse", now),
            Event::TakenBack { .. } => self.part("take back", now),
            Event::ReceiptSent { .. } => {
                self.part("receipt", now);
                self.record(target.as_ref(), now);
            }
            Event::Started { .. }
            | Event::Serving { .. }
            | Event::NotServed { .. }
            | Event::Warning { .. }
            | Event::Answers { .. }
            | Event::ReplicaFault { .. }
            | Event::DocumentRefused { .. }
            | Event::Moved { .. }
            | Event::TargetFailed { .. }
            | Event::ReceiptDelayed { .. }
            | Event::DoneInPart { .. }
            | Event::ReceiptLost { .. }
            | Event::Idle { .. }
            | Event::NextEpoch { .. }
            | Event::Equivocation { .. } => {}
        }
    }

    /// Returns whether a plan is being traced whose receipt has not been sent yet.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        self.acting.is_some()
    }

    fn part(&mut self, name: &'static str, now: UnixMillis) {
        if let Some(acting) = &mut self.acting {
            acting.parts.push(Stage::new(name, system_time(acting.last), system_time(now)));
            acting.last = now;
        }
    }

    fn record(&mut self, target: Option<&TargetId>, now: UnixMillis) {
        let Some(Acting { seq, began, parts, .. }) = self.acting.take() else { return };
        let cycle = i64::try_from(seq.number()).unwrap_or(i64::MAX);
        let stage = Stage::new("act", system_time(began), system_time(now)).with("quorate.cycle", cycle);
        let stage =
            target.into_iter().fold(stage, |stage, target| stage.with("quorate.target", target.to_string()));
        self.tracer.record(self.cluster, seq, parts.into_iter().fold(stage, Stage::part));
    }
}
