//! Cumulative streams: how much each rose from window to window.
//!
//! The counting rule:
//!
//! 1. A stream is a series and a start time. Clients of one series that started at different times are
//!    different streams, whose rises add up: a process that lives for one task posts its counters once.
//! 2. A stream that is seen for the first time rose by its whole value, if it started no earlier than the
//!    monitor did; otherwise, or when its start is unknown, the first value is only where counting begins: by how much it
//!    rose in that window nobody knows.
//! 3. From then on it rises by max(0, value - last value), in the order of the points' own times; of points
//!    with equal times the largest counts, so a resend adds nothing.
//! 4. A stream that one process alone tells may begin again at zero, and then rises by its whole value. Under rules 1 it did wherever
//!    it falls. Since rules 2 it did where at most half is left and the window has no value as high as before. Where nine tenths are
//!    left it did not: two servers that scrape one target tell its values out of turn. In between, and where it is soon as high
//!    again, nobody knows, and counting begins anew in the next window.
//! 5. A rise belongs to the window of the later point.
//!
//! The rule is evaluated when a window closes, over the set of its samples, so it does not depend on the
//! order in which they came. Invariant: a stream that was forgotten is never counted from zero again.

use std::collections::BTreeMap;

use crate::{
    point::{Amount, UnixNanos},
    samples::Samples,
    series::{SeriesId, SeriesIndex},
};
use quorate_documents::rules::Rules;
use quorate_types::{Quantity, SourceId, UnixMillis};

/// The most cumulative streams of a share whose last value is kept. Past it the ones that were silent for longest are
/// forgotten; those that were for [`crate::SERIES_IDLE`] are in any case. A process for every task, ten streams each and twenty tasks a second fill it in eight minutes.
pub const MAX_STREAMS: usize = 100_000;

/// And the most buckets of histograms in those last values, for each stream that there may be: 32 MB in all. Past it they are forgotten
/// likewise.
const BUCKETS_A_STREAM: usize = 20;

/// A series and the start of one of its streams.
pub(crate) type StreamKey = (SeriesId, UnixNanos);

#[derive(Clone, Debug)]
struct Position {
    last: Amount,
    time: UnixNanos,
}

/// What a window has of a cumulative stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct StreamSamples {
    pub(crate) samples: Samples<Amount>,
    /// Whether a value that falls began again at zero.
    pub(crate) restarts: bool,
}

/// What it means that a stream falls which one process alone tells.
enum Fall {
    BeganAgain,
    /// Another one scraped before and is heard later.
    OutOfTurn,
    Unclear,
}

impl Fall {
    fn of(rules: Rules, before: Quantity, after: Quantity, comes_back: impl FnOnce() -> bool) -> Self {
        if !rules.tolerates_small_counter_drops() {
            Self::BeganAgain
        } else if after.times(10) >= before.times(9) {
            Self::OutOfTurn
        } else if after.times(2) <= before && !comes_back() {
            Self::BeganAgain
        } else {
            Self::Unclear
        }
    }
}

/// The last value of every cumulative stream of a share, as of the newest closed window.
#[derive(Clone, Debug)]
pub(crate) struct Streams {
    rules: Rules,
    positions: BTreeMap<StreamKey, Position>,
    /// How many buckets all positions hold.
    buckets: usize,
    /// The most streams that are kept.
    most: usize,
    started_at: UnixNanos,
}

impl Streams {
    pub(crate) const fn new(rules: Rules, most: usize, started_at: UnixNanos) -> Self {
        Self { rules, positions: BTreeMap::new(), buckets: 0, most, started_at }
    }

    /// Takes out the streams of series that have other places now.
    pub(crate) fn split(&mut self, moved: &BTreeMap<SeriesId, SeriesId>) -> Self {
        let mut own = Self::new(self.rules, self.most, self.started_at);
        let keys: Vec<StreamKey> =
            self.positions.keys().filter(|(series, _)| moved.contains_key(series)).copied().collect();
        for key in keys {
            if let Some(position) = self.remove(&key) {
                own.buckets += position.last.bucket_count();
                own.positions.insert((moved[&key.0], key.1), position);
            }
        }
        own
    }

    /// Returns how much the stream rose in the next window to close, if that is known, and whether that is its whole rise.
    /// It is not if the first sample only set the baseline.
    pub(crate) fn advance(
        &mut self,
        key: StreamKey,
        told: &StreamSamples,
        index: &SeriesIndex,
    ) -> (Option<Amount>, bool) {
        let ((series, start), mut had_baseline) = (key, true);
        let mut samples = told.samples.by_time().peekable();
        let mut position = match self.positions.get(&key) {
            Some(position) => position.clone(),
            None if start >= self.started_at && start > index.forgotten(series) => {
                Position { last: Amount::default(), time: start }
            }
            None => {
                let Some((time, last)) = samples.next() else { return (None, true) };
                had_baseline = false;
                Position { last: last.clone(), time }
            }
        };
        let mut risen = samples.peek().map(|_| Amount::default());
        while let Some((time, amount)) = samples.next() {
            let falls = told.restarts && amount.value < position.last.value;
            let fall = falls.then(|| {
                let is_back = |(_, later): (_, &Amount)| later.value >= position.last.value;
                Fall::of(self.rules, position.last.value, amount.value, || samples.clone().any(is_back))
            });
            let rise = match fall {
                None => Some(amount.risen_since(&position.last)),
                Some(Fall::BeganAgain) => Some(amount.clone()),
                Some(Fall::OutOfTurn) => continue,
                Some(Fall::Unclear) => None,
            };
            risen = risen.zip(rise).map(|(risen, rise)| risen.plus(&rise));
            position = Position { last: amount.clone(), time };
        }
        self.buckets += position.last.bucket_count();
        if let Some(before) = self.positions.insert(key, position) {
            self.buckets -= before.last.bucket_count();
        }
        let is_whole = had_baseline && risen.is_some();
        (risen, is_whole)
    }

    /// Forgets the streams that were silent since before a time: tasks come and go while their series stays.
    pub(crate) fn forget_idle(&mut self, index: &mut SeriesIndex, since: UnixMillis) {
        let buckets = &mut self.buckets;
        self.positions.retain(|(series, start), position| {
            let stays = position.time.to_millis() >= since;
            if !stays {
                *buckets -= position.last.bucket_count();
                index.forget_stream(*series, *start);
            }
            stays
        });
    }

    /// Forgets streams down to the limits: of whichever source has most, the ones that were silent for longest. Gives how many of
    /// each.
    pub(crate) fn evict(&mut self, index: &mut SeriesIndex) -> BTreeMap<SourceId, u64> {
        let mut forgotten = BTreeMap::new();
        let (most, most_buckets) = (self.most, self.most.saturating_mul(BUCKETS_A_STREAM));
        if self.positions.len() <= most && self.buckets <= most_buckets {
            return forgotten;
        }
        let (mut streams, mut buckets) = (0, 0);
        for (key, held) in self.in_turn(index) {
            streams += 1;
            buckets += held;
            if streams <= most && buckets <= most_buckets {
                continue;
            }
            self.remove(&key);
            if let Some(entry) = index.entry(key.0) {
                *forgotten.entry(entry.key.source.clone()).or_default() += 1;
            }
            index.forget_stream(key.0, key.1);
        }
        forgotten
    }

    /// Every stream with how many buckets it holds. Sources take turns by how much they keep, each with its newest first.
    fn in_turn(&self, index: &SeriesIndex) -> Vec<(StreamKey, usize)> {
        // Series are told apart by their keys here: their places in the index depend on who came first.
        let name = |series| index.entry(series).map(|entry| (&*entry.key, entry.kind));
        let source = |series| index.entry(series).map(|entry| &entry.key.source);
        let mut newest_first: Vec<(&StreamKey, &Position)> = self.positions.iter().collect();
        newest_first.sort_unstable_by(|(key, position), (other_key, other)| {
            let by_source = source(key.0).cmp(&source(other_key.0));
            let by_time = (other.time, other_key.1).cmp(&(position.time, key.1));
            by_source.then(by_time).then_with(|| name(other_key.0).cmp(&name(key.0)))
        });
        let (mut of, mut turn) = (None, 0);
        let mut line: Vec<(usize, StreamKey, usize)> = Vec::with_capacity(newest_first.len());
        for (key, position) in newest_first {
            if of != source(key.0) {
                (of, turn) = (source(key.0), 0);
            }
            let buckets = position.last.bucket_count();
            turn += buckets.max(BUCKETS_A_STREAM);
            line.push((turn, *key, buckets));
        }
        line.sort_by_key(|(turn, ..)| *turn);
        line.into_iter().map(|(_, key, buckets)| (key, buckets)).collect()
    }

    fn remove(&mut self, key: &StreamKey) -> Option<Position> {
        let position = self.positions.remove(key)?;
        self.buckets -= position.last.bucket_count();
        Some(position)
    }

    /// Forgets all streams of a series; the newest start among them, or zero when there is none.
    pub(crate) fn drop_series(&mut self, series: SeriesId) -> UnixNanos {
        let range = (series, UnixNanos::ZERO)..=(series, UnixNanos::new(u64::MAX));
        let starts: Vec<UnixNanos> = self.positions.range(range).map(|((_, start), _)| *start).collect();
        for start in &starts {
            self.remove(&(series, *start));
        }
        starts.last().copied().unwrap_or_default()
    }

    pub(crate) fn len(&self) -> usize {
        self.positions.len()
    }
}
