//! Traces of control cycles. All replicas and the agent contribute to one trace per cycle, without
//! propagating any trace context.
//!
//! The trace ID is derived from the cluster and the cycle number. Every plan carries that number as its
//! sequence number, so an agent can compute the trace ID of the plan that it applies. A process records a
//! [`CycleStage`] with all its child stages once it has finished. Each process has one root span per cycle.
//! Invariant: a span is queued after its parent, so a process that crashes leaves no span without its parent.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, SystemTime},
};

use opentelemetry::{
    InstrumentationScope, KeyValue, Value,
    trace::{SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState},
};
use opentelemetry_sdk::trace::{IdGenerator as _, RandomIdGenerator, SpanData, SpanEvents, SpanLinks};

use super::export::TraceExporter;
use crate::dependencies::SharedCircuitBreaker;
use quorate_types::{CycleNumber, Digest, Hasher, UnixMillis};

/// The number of cycles whose root span ID is kept. An agent may apply a plan long after its cycle, for
/// example after an approval. Work in an older cycle starts another root span.
const MAX_ROOT_SPANS: usize = 1024;

/// The ID of this process's root span in each recent cycle, by cycle and cluster.
type RootSpans = Arc<Mutex<BTreeMap<(CycleNumber, Digest), SpanId>>>;

#[must_use]
pub fn trace_id(cluster: Digest, cycle: CycleNumber) -> TraceId {
    let mut hasher = Hasher::default();
    hasher.update(b"quorate/1 trace");
    hasher.update(cluster.as_bytes());
    hasher.update(&cycle.number().to_be_bytes());
    let digest = hasher.finish();
    let (half, _) = digest.as_bytes().split_first_chunk::<16>().expect("a digest has 32 bytes");
    TraceId::from_bytes(*half)
}

/// Converts a timestamp to the `SystemTime` that spans use.
#[must_use]
pub fn system_time(time: UnixMillis) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(time.as_millis())
}

/// A finished stage of a control cycle in one process, exported as a span.
#[derive(Clone, Debug, PartialEq)]
pub struct CycleStage {
    name: Cow<'static, str>,
    start: SystemTime,
    end: SystemTime,
    attributes: Vec<KeyValue>,
    failure: Option<String>,
    parts: Vec<CycleStage>,
}

impl CycleStage {
    /// Creates a stage that lasted from `start` to `end`. An end before the start is clamped to the start.
    pub fn new(name: impl Into<Cow<'static, str>>, start: SystemTime, end: SystemTime) -> Self {
        let end = end.max(start);
        Self { name: name.into(), start, end, attributes: Vec::new(), failure: None, parts: Vec::new() }
    }

    #[must_use]
    pub fn with_attribute(mut self, name: &'static str, value: impl Into<Value>) -> Self {
        self.attributes.push(KeyValue::new(name, value));
        self
    }

    /// Marks the stage as failed, with the reason.
    #[must_use]
    pub fn with_failure(mut self, reason: impl Into<String>) -> Self {
        self.failure = Some(reason.into());
        self
    }

    #[must_use]
    pub fn with_child(mut self, part: Self) -> Self {
        self.parts.push(part);
        self
    }
}

/// A cloneable handle that records control cycles as traces. It discards them if tracing is off.
#[derive(Clone, Debug)]
pub struct CycleTracer {
    exporter: Option<(TraceExporter, RootSpans)>,
}

impl CycleTracer {
    pub(super) fn new(exporter: Option<TraceExporter>) -> Self {
        Self { exporter: exporter.map(|exporter| (exporter, RootSpans::default())) }
    }

    /// Returns a tracer that records nothing.
    #[must_use]
    pub const fn new_disabled() -> Self {
        Self { exporter: None }
    }

    /// Returns the collector's circuit breaker, or `None` if tracing is off.
    #[must_use]
    pub fn circuit_breaker(&self) -> Option<SharedCircuitBreaker> {
        self.exporter.as_ref().map(|(exporter, _)| exporter.circuit_breaker().clone())
    }

    /// Returns whether tracing is on. If it is off, callers can skip building stages.
    #[must_use]
    pub const fn is_enabled(&self) -> bool {
        self.exporter.is_some()
    }

    /// Records a stage as a separate root span of the cycle's trace.
    pub fn record(&self, cluster: Digest, cycle: CycleNumber, stage: CycleStage) {
        if let Some((exporter, _)) = &self.exporter {
            queue_spans(exporter, trace_id(cluster, cycle), SpanId::INVALID, stage);
        }
    }

    /// Records stages as children of the cycle's root span, which this tracer shares with its clones.
    ///
    /// The first call for a cycle also records the root span, named `cycle`, which covers the stages of that
    /// call. The stages of later calls end after their parent, as OpenTelemetry allows. The root cannot wait
    /// for them, because a plan may never be certified and the process may crash in the meantime.
    pub fn record_under_root(&self, cluster: Digest, cycle: CycleNumber, stages: Vec<CycleStage>) {
        let Some((exporter, roots)) = &self.exporter else { return };
        let Some(start) = stages.iter().map(|stage| stage.start).min() else { return };
        let Some(end) = stages.iter().map(|stage| stage.end).max() else { return };
        let trace = trace_id(cluster, cycle);
        let mut roots = roots.lock().unwrap_or_else(PoisonError::into_inner);
        // Forget the oldest cycle, to bound memory.
        if roots.len() >= MAX_ROOT_SPANS && !roots.contains_key(&(cycle, cluster)) {
            roots.pop_first();
        }
        let root = *roots.entry((cycle, cluster)).or_insert_with(|| {
            let number = i64::try_from(cycle.number()).unwrap_or(i64::MAX);
            let root = CycleStage::new("cycle", start, end).with_attribute("quorate.cycle", number);
            // In OpenTelemetry, an invalid parent ID marks a root span.
            queue_spans(exporter, trace, SpanId::INVALID, root)
        });
        for stage in stages {
            queue_spans(exporter, trace, root, stage);
        }
    }
}

/// Queues a stage and then its children, so that a full queue drops children first. Returns the stage's ID.
fn queue_spans(exporter: &TraceExporter, trace: TraceId, parent: SpanId, stage: CycleStage) -> SpanId {
    let id = RandomIdGenerator::default().new_span_id();
    exporter.enqueue_span(SpanData {
        span_context: SpanContext::new(trace, id, TraceFlags::SAMPLED, false, TraceState::NONE),
        parent_span_id: parent,
        parent_span_is_remote: false,
        span_kind: SpanKind::Internal,
        name: stage.name,
        start_time: stage.start,
        end_time: stage.end,
        attributes: stage.attributes,
        dropped_attributes_count: 0,
        events: SpanEvents::default(),
        links: SpanLinks::default(),
        status: stage.failure.map_or(Status::Unset, Status::error),
        instrumentation_scope: InstrumentationScope::builder("quorate").build(),
    });
    for part in stage.parts {
        queue_spans(exporter, trace, id, part);
    }
    id
}

#[cfg(test)]
mod tests;
