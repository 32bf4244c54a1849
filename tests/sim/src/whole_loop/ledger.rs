//! The world's record of what each engine really measured, and of what became of each request. The invariants read it.

use super::{
    engine::{Measurement, WORKERS},
    time::Seconds,
};

/// The position of a body in the ledger.
#[derive(Clone, Copy, Debug)]
pub(super) struct BodyId {
    pub(super) engine: usize,
    pub(super) export: usize,
    pub(super) worker: usize,
}

/// One worker's part of an export.
#[derive(Clone, Debug)]
pub(super) struct Body {
    pub(super) truth: Measurement,
    /// Whether no replica could know in time that it was sent: it was lost or held up before its first hop, or its relay was forgotten.
    pub(super) is_hidden: bool,
    /// The time that its points claim, if its exporter's clock is ahead.
    pub(super) false_time: Option<Seconds>,
    /// When it reached its first hop.
    pub(super) arrived: Option<Seconds>,
    /// How many replicas accepted all of its points.
    pub(super) accepted_by: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Export {
    /// The true time of the measurement.
    pub(super) at: Seconds,
    pub(super) bodies: [Body; WORKERS],
}

/// Each engine's exports, oldest first.
#[derive(Debug)]
pub(super) struct Ledger(pub(super) Vec<Vec<Export>>);

impl Ledger {
    pub(super) fn body(&mut self, id: BodyId) -> &mut Body {
        &mut self.0[id.engine][id.export].bodies[id.worker]
    }

    /// Returns an engine's exports from `start` up to, but excluding, `end`.
    pub(super) fn between(&self, engine: usize, start: Seconds, end: Seconds) -> &[Export] {
        let exports = &self.0[engine];
        let [start, end] =
            [start.min(end), end].map(|time| exports.partition_point(|export| export.at < time));
        &exports[start..end]
    }
}
