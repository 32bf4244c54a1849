//! Tracks the sources and time ranges of samples that were dropped before they reached the monitor, until the
//! monitor task collects them. The samples themselves are not stored.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, PoisonError},
};

use crate::permits::AllowedSources;
use quorate_monitor::{Batch, LossCause};
use quorate_types::{SourceId, UnixMillis};

/// The sources that a loss of samples applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AffectedSources {
    /// Any source may be affected, because the request body was not read and the client's token does not
    /// restrict its sources.
    AnySource,
    /// All sources without a reserved quota. This variant sorts before `Source`, so that its losses are
    /// processed first and also apply to a source that is about to get a reserved quota.
    UnreservedSources,
    /// One source that has a reserved quota.
    Source(SourceId),
}

/// A time range, from the first to the last timestamp.
type LossRange = (UnixMillis, UnixMillis);

/// The time ranges of dropped samples that the monitor task has not collected yet.
#[derive(Debug, Default)]
struct DroppedRanges {
    /// The sources with a dedicated partition. Their losses are tracked by name, and those of all others
    /// together.
    reserved_sources: BTreeSet<SourceId>,
    spans: BTreeMap<AffectedSources, LossRange>,
    /// The losses from requests that were never decoded. The map is bounded, because each client has a
    /// limited number of sources.
    unread: BTreeMap<(SourceId, LossCause), LossRange>,
}

/// The time ranges of dropped samples that have not been passed to the monitor yet.
#[derive(Debug, Default)]
pub(crate) struct DroppedSamples(Mutex<DroppedRanges>);

impl DroppedSamples {
    /// Starts tracking losses separately for a source that now has a reserved quota.
    pub(crate) fn track_separately(&self, source: SourceId) {
        self.with_state(|state| {
            // Earlier losses of unreserved sources may have included this source.
            if let Some(span) = state.spans.get(&AffectedSources::UnreservedSources).copied() {
                state.add(AffectedSources::Source(source.clone()), span);
            }
            state.reserved_sources.insert(source);
        });
    }

    pub(crate) fn add(&self, affected: AffectedSources, from: UnixMillis, to: UnixMillis) {
        self.with_state(|state| state.add(affected, (from, to)));
    }

    /// Records the time range of a dropped batch as a data loss for each source in the batch. A source that
    /// the client's token lists always gets its own entry, even before [`Self::track_separately`] is called
    /// for it.
    pub(crate) fn add_batch(&self, batch: &Batch, client: Option<&AllowedSources>, now: UnixMillis) {
        let mut spans: BTreeMap<&str, LossRange> = BTreeMap::new();
        for point in batch.points() {
            let time = point.sample.time.to_millis();
            // The range includes `now`, because late points mark the window in which they arrive.
            widen(spans.entry(point.source()).or_insert((now, now)), time, time);
        }
        self.with_state(|state| {
            for (source, span) in spans {
                let in_token = client.and_then(|AllowedSources(sources)| sources.get(source));
                // A source without a dedicated partition shares one entry with all others of its kind.
                let reserved = in_token.or_else(|| state.reserved_sources.get(source)).cloned();
                let affected = reserved.map_or(AffectedSources::UnreservedSources, AffectedSources::Source);
                state.add(affected, span);
            }
        });
    }

    pub(crate) fn take(&self) -> BTreeMap<AffectedSources, LossRange> {
        self.with_state(|state| std::mem::take(&mut state.spans))
    }

    /// Records that `sources` may have lost samples with times from `from` to `to`, because a request was
    /// dropped before it was decoded.
    pub(crate) fn record_undecoded_request(
        &self,
        sources: BTreeSet<SourceId>,
        loss: LossCause,
        from: UnixMillis,
        to: UnixMillis,
    ) {
        self.with_state(|state| {
            for source in sources {
                widen(state.unread.entry((source, loss)).or_insert((from, to)), from, to);
            }
        });
    }

    pub(crate) fn take_undecoded_losses(&self) -> BTreeMap<(SourceId, LossCause), LossRange> {
        self.with_state(|state| std::mem::take(&mut state.unread))
    }

    fn with_state<T>(&self, change: impl FnOnce(&mut DroppedRanges) -> T) -> T {
        // Every change leaves the state valid, so a poisoned lock is safe to use.
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl DroppedRanges {
    fn add(&mut self, affected: AffectedSources, range: LossRange) {
        let (from, to) = range;
        widen(self.spans.entry(affected).or_insert(range), from, to);
    }
}

/// Extends `range` to include the times from `from` to `to`.
fn widen(range: &mut LossRange, from: UnixMillis, to: UnixMillis) {
    let (first, last) = range;
    *first = (*first).min(from);
    *last = (*last).max(to);
}

#[cfg(test)]
mod tests {
    use super::{AffectedSources, DroppedSamples, SourceId, UnixMillis};

    #[test]
    fn a_newly_tracked_source_inherits_earlier_losses_of_unreserved_sources() {
        let (turned_away, source) =
            (DroppedSamples::default(), SourceId::new("airflow").expect("a valid name"));
        let span = (UnixMillis::new(5), UnixMillis::new(7));
        turned_away.add(AffectedSources::UnreservedSources, span.0, span.1);
        turned_away.track_separately(source.clone());
        assert_eq!(
            turned_away.take(),
            [(AffectedSources::UnreservedSources, span), (AffectedSources::Source(source), span)].into()
        );
    }
}
