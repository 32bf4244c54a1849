//! Decides when each of a plant's counters was zero.
//!
//! An engine often exports a counter only after its first event. Under rules 4, a replica knows from the sender's earlier
//! exports that such a counter is new. A plant names no sender, so its source takes that role.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::{PlantAnswer, PlantSampleKind};
use quorate_documents::{genesis::Genesis, observation::SeriesKey};
use quorate_monitor::Batch;
use quorate_types::{SourceId, UnixMillis};

#[derive(Default)]
pub(crate) struct CounterStarts {
    starts: BTreeMap<SeriesKey, UnixMillis>,
    /// The sources of the earlier answers.
    sources: BTreeSet<SourceId>,
}

impl CounterStarts {
    /// Converts the next answer of a run that started at `begin`.
    pub(crate) fn convert(&mut self, answer: &PlantAnswer, begin: UnixMillis, genesis: &Genesis) -> Batch {
        // Under rules 1 to 3, every counter starts with the run.
        if !genesis.rules.tracks_senders() {
            return answer.to_batch(begin);
        }
        let batch = answer.to_batch_with_starts(|sample| {
            if sample.kind == PlantSampleKind::Gauge {
                return begin;
            }
            // A new counter of a known source was still zero one lookback ago. Its first start time is kept.
            let absent_at = sample.measured_at(answer.now_ms).minus(genesis.parameters.longest_hold);
            let start = if self.sources.contains(&sample.source) { absent_at.max(begin) } else { begin };
            *self.starts.entry(sample.series_key()).or_insert(start)
        });
        self.sources.extend(answer.samples.iter().map(|sample| sample.source.clone()));
        batch
    }
}
