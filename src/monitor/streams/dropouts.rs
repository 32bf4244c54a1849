//! Keeps a level in its metric's sums, as a possible part, after its sender has stopped exporting it without saying why.
//!
//! Many senders export a gauge only when it is set, so its last value may still be true. Invariant: such a series only
//! widens a range, and has no value by itself.

use std::collections::BTreeMap;

use super::{Closing, SenderStreams, combine::constant, stream::StreamValue};
use crate::{
    point::MetricKind,
    senders::{SenderId, WindowExports},
    series::{SeriesIndex, SeriesTable},
    windows::StreamKey,
};
use quorate_documents::observation::{
    SeriesSummary,
    combined::{CombinedLevel, CombinedSeries, CombinedValue, Freshness, LevelDoubt, Turnover},
};
use quorate_types::{Millis, Quantity, SourceId, UnixMillis};

/// With the default settings, a series that was really removed is forgotten before its range can cause a page.
const KEPT_FOR_LOOKBACKS: u64 = 5;

/// A level whose value has expired while its sender still exports. Dropouts sort from oldest to newest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Dropout {
    /// The time of its last sample.
    newest: UnixMillis,
    key: StreamKey,
    /// The value of that sample.
    last: Quantity,
}

impl SenderStreams {
    /// Gives a summary to each dropout: a gauge or up-down counter whose value has expired without an end
    /// marker, while its sender still exports. Its last value may still be true, so it stays a possible part
    /// of its metric's sums for a while.
    ///
    /// It is kept only if a policy adds up its series, its metric has a live stream, and no newer stream may
    /// have replaced it.
    ///
    /// For example, a sender last set the length of queue A to 50, and now exports only queue B with 3. The
    /// sum over both queues is then reported as 3 to 53, because A may still have its jobs.
    pub(super) fn keep_dropouts(
        &mut self,
        closing: &Closing<'_>,
        exports: &WindowExports,
        index: &SeriesIndex,
        summaries: &mut SeriesTable<SeriesSummary>,
    ) {
        // Only sums keep such values. Some senders omit a series instead of sending 0, and an alert on a
        // maximum must then end.
        let Some(sums) = closing.sums else { return };

        let mut dropouts = self.find_dropouts(closing, exports, summaries);
        if dropouts.is_empty() {
            return;
        }

        let latest_starts = self.latest_start_by_metric(closing, index);
        // Of several senders of one series, the newest is written last.
        dropouts.sort_unstable();
        for Dropout { newest, key, last } in dropouts {
            let Some((entry, stream)) = index.entry(key.series).zip(self.streams.get_mut(&key)) else {
                continue;
            };
            // Without other series, there is no sum that could seem complete.
            let Some(latest_start) = latest_starts.get(&(&entry.key.source, &entry.key.name)) else {
                continue;
            };
            // A stream that began later than the dropout, and not long before its last sample, may be its
            // replacement.
            let may_be_replaced = *latest_start > stream.first.max(newest.minus(closing.lookback));
            if !may_be_replaced && sums.is_read_by_selector(&entry.key) {
                stream.is_unreachable = true;
                *summaries.slot(key.series) = Some(possible_level(entry.kind, last));
            }
        }
    }

    /// Returns when each metric, by source and name, last gained a stream that is still live.
    fn latest_start_by_metric<'a>(
        &self,
        closing: &Closing<'_>,
        index: &'a SeriesIndex,
    ) -> BTreeMap<(&'a SourceId, &'a String), UnixMillis> {
        let mut latest_starts = BTreeMap::new();
        for (key, stream) in self.streams.iter().filter(|(_, stream)| stream.is_live(closing)) {
            let Some(entry) = index.entry(key.series) else { continue };
            let latest =
                latest_starts.entry((&entry.key.source, &entry.key.name)).or_insert(UnixMillis::ZERO);
            *latest = stream.first.max(*latest);
        }
        latest_starts
    }

    /// Returns the streams whose value has recently expired without an end marker, while their sender still
    /// exports and their series has no summary.
    fn find_dropouts(
        &self,
        closing: &Closing<'_>,
        exports: &WindowExports,
        summaries: &mut SeriesTable<SeriesSummary>,
    ) -> Vec<Dropout> {
        let oldest_kept = closing.end().minus(closing.lookback.times(KEPT_FOR_LOOKBACKS));
        let recently_expired = oldest_kept..closing.oldest_live();
        let exported_recently = |sender| {
            self.exports.earlier(sender).is_some_and(|earlier| earlier.export.at >= closing.oldest_live())
        };
        let may_still_export = |sender: SenderId| {
            sender == SenderId::UNKNOWN || exports.contains_key(&sender) || exported_recently(sender)
        };
        let mut dropouts = Vec::new();
        for (key, stream) in &self.streams {
            if let StreamValue::Level(last) = stream.value
                && recently_expired.contains(&stream.newest)
                && !stream.has_ended
                && !stream.is_dormant
                && summaries.slot(key.series).is_none()
                && may_still_export(key.sender)
            {
                dropouts.push(Dropout { newest: stream.newest, key: *key, last });
            }
        }
        dropouts
    }
}

/// Returns the summary of a series that may still have the value `last`. It only widens the range of a sum,
/// and has no value by itself.
fn possible_level(kind: MetricKind, last: Quantity) -> SeriesSummary {
    // The freshness alone marks the value as only possible. `doubt` just has the form that the kind requires.
    let doubt = if kind == MetricKind::Sum {
        LevelDoubt::Sum { fall: Quantity::ZERO, rise: Quantity::ZERO }
    } else {
        LevelDoubt::None
    };
    SeriesSummary::Combined(CombinedSeries {
        freshness: Freshness::LongUnreachable,
        interval: Millis::ZERO,
        value: CombinedValue::Level(CombinedLevel { doubt, ..constant(last) }),
        totals: None,
        turnover: Turnover::None,
    })
}
