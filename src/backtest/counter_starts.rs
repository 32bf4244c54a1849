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
    /// Converts the next output of the simulated system to a batch of samples. Each counter gets a start time,
    /// at which it was zero. `begin` is the start of the backtest.
    pub(crate) fn convert(&mut self, answer: &PlantAnswer, begin: UnixMillis, genesis: &Genesis) -> Batch {
        // Under rules 1 to 3, every counter starts with the run.
        if !genesis.rules.tracks_senders() {
            return answer.to_batch(begin);
        }
        let batch = answer.to_batch_with_starts(|sample| {
            if sample.kind == PlantSampleKind::Gauge {
                return begin;
            }
            // A counter that appears after its source's first answer was still zero `longest_hold` ago. Once
            // a counter has a start time, it keeps it.
            let absent_at = sample.measured_at(answer.now_ms).minus(genesis.parameters.longest_hold);
            let has_source_answered = self.sources.contains(&sample.source);
            let start = if has_source_answered { absent_at.max(begin) } else { begin };
            *self.starts.entry(sample.series_key()).or_insert(start)
        });
        self.sources.extend(answer.samples.iter().map(|sample| sample.source.clone()));
        batch
    }
}
