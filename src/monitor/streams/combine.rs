//! Combines the streams of one series into its entry in a report, as the OpenTelemetry data model prescribes: the
//! newest sample of a gauge wins, and sums add up.

mod handover;

use super::{
    Closing,
    counter::{Counter, IncreasesByAge, Pace},
    histogram::PooledValues,
    stream::{Stream, StreamValue, StreamWindow, is_overdue},
    turnover::Lifetime,
};
use crate::{
    point::MetricKind,
    samples::SampleSet,
    senders::{INSTANCE_LABEL, SenderId},
    series::SeriesEntry,
    windows::{SampleCursor, take_if_next},
};
use quorate_documents::observation::combined::{
    CombinedGrowth, CombinedLevel, CombinedSeries, CombinedValue, Freshness, LevelDoubt, Totals, Turnover,
    longest_export_interval,
};
use quorate_documents::observation::time_unit::TimeUnit;
use quorate_types::{Millis, Quantity, UnixMillis, WindowIndex};

/// A stream that has a value in the window.
struct Part<'a> {
    stream: &'a Stream,
    freshness: Freshness,
    interval: Option<Millis>,
    is_one_process: bool,
    totals: Option<Totals>,
    /// The statistics of a level's samples in the window.
    sampled: Option<CombinedLevel>,
}

/// How one sender's newest increase counts in its series.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Contribution {
    Certain,
    /// The sender is late but may export again, so its increase raises only the upper bound.
    Doubtful,
    /// The sender is late and is not expected to export again.
    None,
}

/// The facts about a counter's whole series that decide whether a late sender still counts.
struct SeriesOutlook {
    are_all_overdue: bool,
    /// The start of the series' newest window with samples.
    newest_window_start: UnixMillis,
    /// Whether short tasks export once each, and the next one is not overdue yet.
    expects_next_task: bool,
}

impl SeriesOutlook {
    /// Decides whether the newest increase of one sender counts as certain, as doubtful, or not at all.
    /// `counter` is the value of the sender's `part`.
    fn classify(&self, part: &Part<'_>, counter: &Counter, closing: &Closing<'_>) -> Contribution {
        if part.is_on_time() {
            return Contribution::Certain;
        }
        let may_continue = part.may_export_again(counter, closing);
        // If all senders are overdue, the series keeps the value of its newest window with samples for as long
        // as another export is expected.
        let has_last_value = self.are_all_overdue && part.stream.newest >= self.newest_window_start;
        if has_last_value && (may_continue || self.expects_next_task) {
            Contribution::Certain
        } else if may_continue {
            Contribution::Doubtful
        } else {
            Contribution::None
        }
    }
}

/// A recent counter that has had no final export, and so should have a further sample.
struct UnfinishedCounter {
    sender: SenderId,
    /// The time of its newest sample.
    newest: UnixMillis,
    /// Its export interval, if that is known.
    interval: Option<Millis>,
}

/// Collects the streams of one series. It is reused for all series, to avoid allocations.
#[derive(Default)]
pub(super) struct SeriesCombiner<'a> {
    parts: Vec<Part<'a>>,
    increases: IncreasesByAge,
    /// Whether one of the series' senders has exported regularly, even if it has ended since.
    has_regular_sender: bool,
    /// The time of the newest sample of each recent counter, including those that no longer have a value.
    recent_times: Vec<UnixMillis>,
    unfinished: Vec<UnfinishedCounter>,
    /// The longest export interval of any stream, including those that no longer have a value.
    longest_interval: Option<Millis>,
    /// The senders whose running total has fallen in this window.
    pub(super) reset_senders: Vec<SenderId>,
    /// Whether a stream is unreachable because the scrapes of its sender fail.
    pub(super) has_failing_target: bool,
}

/// Returns how current the value is of a stream that has no new counter sample. `has_level_sample` is whether
/// the stream is a level with a sample in this window. A failed scrape takes precedence over such a sample.
fn freshness_of_value(stream: &Stream, has_level_sample: bool, window: &StreamWindow<'_>) -> Freshness {
    if stream.is_unreachable {
        let has_expired = stream.newest < window.closing.oldest_live();
        if has_expired { Freshness::LongUnreachable } else { Freshness::Unreachable }
    } else if has_level_sample {
        Freshness::Sampled
    } else if stream.is_on_time(window) {
        Freshness::Carried
    } else {
        Freshness::Overdue
    }
}

/// Returns whether a stream's sender exports regularly, unlike a task that exports once.
fn is_long_running(stream: &Stream, window: &StreamWindow<'_>) -> bool {
    let has_interval = stream.gaps.interval(window.closing.lookback).is_some();
    // A second export of one process also shows that, even if an outage has hidden its interval.
    let is_from_one_process = stream.has_total() || window.key.sender.is_one_process();
    has_interval || (is_from_one_process && stream.first < stream.newest)
}

/// Returns the time between samples from which a delta counter's export interval is estimated. `gap` is the
/// measured time, and `period` is the one that the delta states.
fn gap_between_deltas(gap: Millis, period: Millis, lookback: Millis) -> Millis {
    // Processes that share an identity fill each other's gaps, so the stated period may be the longer and true
    // interval.
    let is_outage = period > lookback;
    if gap > Millis::ZERO && !is_outage { gap.max(period) } else { gap }
}

/// Returns the time unit of a series' values, which is `Mixed` for one lookback after the unit has changed.
fn unit_in_window(entry: &SeriesEntry, closing: &Closing<'_>) -> Option<TimeUnit> {
    // A time of zero means that the unit has not changed.
    let is_recent = |at| at > UnixMillis::ZERO && closing.start().since(at) <= closing.lookback;
    if entry.unit_changed_at.is_some_and(is_recent) { Some(TimeUnit::Mixed) } else { entry.unit }
}

impl<'a> SeriesCombiner<'a> {
    /// Applies a stream's samples in this window, and records what they show about its series. If the stream
    /// has a value, it becomes one of the parts that [`Self::finish`] combines.
    pub(super) fn add(
        &mut self,
        stream: &'a mut Stream,
        samples: &mut SampleCursor<'_>,
        window: &StreamWindow<'_>,
    ) {
        let level_statistics = take_if_next(&mut samples.levels, window.key)
            .and_then(|levels| apply_levels(stream, levels, window));
        let has_counter_sample = self.apply_counter_samples(stream, samples, window);
        let marker = samples.ended.get(&window.key.without_start());
        stream.apply_end_marker(marker.map(|marker| marker.to_millis()), window);
        self.has_failing_target |= stream.is_unreachable && window.failed_scrape.is_some();
        let interval = stream.established_interval(window);
        self.record_timing(stream, interval, window);

        // A counter's last increase happened, even if the stream has ended since.
        if has_counter_sample || stream.is_live(window.closing) || stream.is_unreachable {
            let freshness = if has_counter_sample {
                Freshness::Sampled
            } else {
                freshness_of_value(stream, level_statistics.is_some(), window)
            };
            self.parts.push(Part {
                stream,
                freshness,
                interval,
                is_one_process: window.key.sender.is_one_process(),
                totals: stream.totals(window.key),
                sampled: level_statistics,
            });
        }
    }

    /// Records what one sender's `stream` of the series shows about that sender: whether it exports
    /// regularly, has reset its counter, or still owes an export. `interval` is the stream's export interval,
    /// if that is known.
    fn record_timing(&mut self, stream: &Stream, interval: Option<Millis>, window: &StreamWindow<'_>) {
        self.has_regular_sender |= is_long_running(stream, window);
        if stream.is_recent_counter(window.closing) {
            self.recent_times.push(stream.newest);
        }
        self.longest_interval = self.longest_interval.max(interval);
        if stream.was_reset_in(window.closing) {
            self.reset_senders.push(window.key.sender);
        }
        // An unfinished counter has had no final export, so a missing next one would show a crash.
        if stream.is_recent_counter(window.closing) && stream.is_unfinished(window) {
            // A counter whose first increase is unknown predates this replica, so its process is long-running
            // and must export again within the longest interval.
            let assumed = stream.is_undated().then(|| longest_export_interval(window.closing.lookback));
            self.unfinished.push(UnfinishedCounter {
                sender: window.key.sender,
                newest: stream.newest,
                interval: interval.or(assumed),
            });
        }
    }

    /// Applies a counter's totals or deltas in this window, or an export that omits the counter and so shows
    /// an increase of zero. Returns `false` if there is none of these, or if the stream is a level (a gauge
    /// or an up-down counter).
    fn apply_counter_samples(
        &mut self,
        stream: &mut Stream,
        samples: &mut SampleCursor<'_>,
        window: &StreamWindow<'_>,
    ) -> bool {
        let totals = take_if_next(&mut samples.cumulative, window.key);
        let deltas = take_if_next(&mut samples.deltas, window.key);
        let StreamValue::Counter(counter) = &stream.value else { return false };
        let is_left_out = totals.is_none() && deltas.is_none();
        let export = if is_left_out && !stream.has_ended {
            counter.omitting_export_time(stream.newest, stream.gaps, window)
        } else {
            None
        };
        if is_left_out && export.is_none() {
            return false;
        }

        // Move the stream on to this window's samples. An omitting export counts as a sample.
        let has_earlier_sample = stream.first > UnixMillis::ZERO;
        let previous = has_earlier_sample.then_some(stream.newest);
        let total_times = totals.iter().flat_map(|totals| totals.samples.times());
        let delta_times = deltas.into_iter().flat_map(SampleSet::times);
        let sample_times = total_times.chain(delta_times).chain(export);
        let gap = stream.advance(sample_times, window.closing.lookback);
        // `advance` needed the whole stream, so the counter is borrowed again.
        let StreamValue::Counter(counter) = &mut stream.value else { return false };
        let elapsed = previous.map_or(Millis::ZERO, |previous| stream.newest.since(previous));
        counter.begin_window(elapsed, stream.gaps, window.closing);

        // Add the increases, and record the gap from which the export interval is estimated.
        if let Some(totals) = totals {
            counter.add_totals(totals, stream.gaps, window, &mut self.increases);
            stream.gaps.push(gap);
        } else if let Some(deltas) = deltas {
            counter.add_deltas(deltas, window.closing, &mut self.increases);
            stream.gaps.push(gap_between_deltas(gap, counter.period, window.closing.lookback));
        } else {
            counter.mark_left_out();
            // With a shared identity, the export may be another process's. A gap of zero is not recorded.
            stream.gaps.push(if window.key.sender.is_one_process() { gap } else { Millis::ZERO });
        }
        true
    }

    /// Combines the streams that were added, one for each sender, into the report entry of their series.
    /// Returns `None` if none has a value. `lost_until` is the end of a recent loss of the series' samples,
    /// if there was one.
    pub(super) fn finish(
        &mut self,
        closing: &Closing<'_>,
        entry: &SeriesEntry,
        lost_until: Option<UnixMillis>,
    ) -> Option<CombinedSeries> {
        let freshness = self.parts.iter().map(|part| part.freshness).max()?;
        // After a start or a loss, a regular sender may look new, because its earlier exports were missed.
        // Assume that there is one, so that `add_rate` spreads a first increase over its period.
        self.has_regular_sender |= lost_until.is_some();
        // The loss reaches into this window, so the window's statistics may lack samples.
        let is_partial = lost_until.is_some_and(|until| until > closing.start());
        let interval = self.parts.iter().filter_map(|part| part.interval).max();
        let mut value = match entry.kind {
            MetricKind::Gauge => {
                // A recent loss may hide a whole sender, unless `instance` shows that the series has only
                // one.
                let may_lack_sender = !closing.losses.is_complete(&entry.key, closing.has_quota)
                    && !entry.key.attributes.contains_key(INSTANCE_LABEL);
                CombinedValue::Level(CombinedLevel {
                    is_partial: is_partial || may_lack_sender,
                    ..self.gauge()?
                })
            }
            MetricKind::Sum => {
                CombinedValue::Level(CombinedLevel { is_partial, ..self.sum_of_levels(freshness) })
            }
            MetricKind::RisingSum => {
                let observed_values = None;
                self.growth(closing, freshness, observed_values)
            }
            MetricKind::Histogram | MetricKind::ExponentialHistogram | MetricKind::Summary => {
                self.growth(closing, freshness, Some(PooledValues::default()))
            }
        };
        if let CombinedValue::Growth(growth) = &mut value {
            growth.unit = unit_in_window(entry, closing);
        }
        let totals = Totals::sum(self.parts.iter().map(|part| part.totals));
        Some(CombinedSeries {
            freshness,
            interval: interval.unwrap_or(Millis::ZERO),
            value,
            totals,
            turnover: Turnover::None,
        })
    }

    /// Returns when the series began and when it last had a sample, or `None` if it has no value.
    pub(super) fn lifetime(&self, closing: &Closing<'_>) -> Option<Lifetime> {
        let first = self.parts.iter().map(|part| part.stream.first).min()?;
        let newest = self.parts.iter().map(|part| part.stream.newest).max()?;
        Some(Lifetime { began: (first >= closing.oldest_live()).then_some(first), newest })
    }

    /// Returns the senders whose counters became overdue in this window, each with the time of its last export. A process
    /// that is killed soon after its start has no interval yet, so it gets that of the series' other senders.
    pub(super) fn newly_overdue(
        &self,
        closing: &Closing<'_>,
    ) -> impl Iterator<Item = (SenderId, UnixMillis)> {
        self.unfinished.iter().filter_map(|UnfinishedCounter { sender, newest, interval }| {
            let interval = interval.or(self.longest_interval)?;
            let is_overdue_at = |time: UnixMillis| is_overdue(time.since(*newest), interval);
            (is_overdue_at(closing.end()) && !is_overdue_at(closing.start())).then_some((*sender, *newest))
        })
    }

    pub(super) fn clear(&mut self) {
        self.parts.clear();
        self.increases.clear();
        self.has_regular_sender = false;
        self.recent_times.clear();
        self.unfinished.clear();
        self.longest_interval = None;
        self.reset_senders.clear();
        self.has_failing_target = false;
    }

    /// Pools the statistics of a gauge's senders, with the newest sample as the last value. Senders that may
    /// have ended or been replaced are pooled separately, in `doubt`. Returns `None` without senders.
    fn gauge(&self) -> Option<CombinedLevel> {
        let (newest, last) = self.parts.iter().map(|part| (part.stream.newest, part.level().last)).max()?;
        let latest_start = self.parts.iter().map(|part| part.stream.first).max()?;
        // A sender that has been silent since a new one started may have been replaced by it.
        let is_current = |part: &Part<'_>| {
            part.freshness == Freshness::Sampled
                || (part.freshness == Freshness::Carried && part.stream.newest >= latest_start)
        };
        // If no sender is current, the newest one is assumed to still exist.
        let is_none_current = !self.parts.iter().any(is_current);
        let is_certain =
            |part: &&Part<'_>| is_current(part) || (is_none_current && part.stream.newest == newest);
        let certain = self.parts.iter().filter(is_certain).map(Part::level).reduce(pooled)?;
        // Senders that have long been unreachable no longer count at all.
        let is_doubtful = |part: &&Part<'_>| !is_certain(part) && part.freshness > Freshness::LongUnreachable;
        let doubtful = self.parts.iter().filter(is_doubtful).map(Part::level).reduce(pooled);
        let doubt = doubtful.map_or(LevelDoubt::None, |CombinedLevel { min, max, sum, samples, .. }| {
            LevelDoubt::Gauge { min, max, sum, samples }
        });
        Some(CombinedLevel { last, doubt, ..certain })
    }

    /// Adds up the senders of an up-down counter, with how far the sum would fall or rise without those that
    /// may have ended.
    fn sum_of_levels(&self, freshness: Freshness) -> CombinedLevel {
        let mut total = constant(Quantity::ZERO);
        for level in self.parts.iter().map(Part::level) {
            total.last = total.last.plus(level.last);
            total.min = total.min.plus(level.min);
            total.max = total.max.plus(level.max);
            // The total counts as one sample, so its `sum` is the sum of the senders' means.
            total.sum = total.sum.plus(level.sum.divided_by(level.samples).unwrap_or(level.last));
        }
        // Without a positive sender the sum would fall, and without a negative one it would rise.
        let fall = self.doubtful_part(freshness, |level| level.max);
        let rise = self.doubtful_part(freshness, |level| Quantity::ZERO.minus(level.min));
        CombinedLevel { doubt: LevelDoubt::Sum { fall, rise }, ..total }
    }

    /// Returns the most that the senders which may have ended can contribute to a sum. `amount` maps a
    /// sender's statistics to its contribution, of which only positive ones count. `freshness` is that of the
    /// series' freshest sender.
    fn doubtful_part(&self, freshness: Freshness, amount: impl Fn(CombinedLevel) -> Quantity) -> Quantity {
        let amount = |part: &Part<'_>| amount(part.level()).max(Quantity::ZERO);
        if freshness == Freshness::Overdue {
            // Every stream is overdue. The newest is assumed to still exist, and all others may have ended.
            let newest = self.parts.iter().map(|part| part.stream.newest).max();
            let older = self.parts.iter().filter(|part| Some(part.stream.newest) != newest);
            return older.map(amount).fold(Quantity::ZERO, Quantity::plus);
        }
        // Short-lived streams are left to `largest_replaced_amounts`.
        let overdue = self.parts.iter().filter(|part| !part.is_on_time() && !part.may_be_short_lived());
        let possibly_ended = overdue.map(amount).chain(self.largest_replaced_amounts(amount));
        possibly_ended.fold(Quantity::ZERO, Quantity::plus)
    }

    /// Returns the amounts of the streams that may have ended because new ones appeared, in the worst case.
    /// Each new stream either replaces one that has been silent since it started, or is short-lived itself. So
    /// one such candidate may have ended per new stream, and the worst case takes the largest ones.
    ///
    /// For example, three workers have 5, 3 and 2 running jobs, and then a fourth one starts with 1. Until
    /// the three export again, it may have replaced any one of them. The result is `[5]`.
    fn largest_replaced_amounts(&self, amount: impl Fn(&Part<'_>) -> Quantity) -> Vec<Quantity> {
        let latest_start = self.parts.iter().map(|part| part.stream.first).max();
        let is_candidate = |part: &&Part<'_>| {
            let may_be_replaced = part.is_on_time() && Some(part.stream.newest) < latest_start;
            part.may_be_short_lived() || may_be_replaced
        };
        let mut candidates = Vec::from_iter(self.parts.iter().filter(is_candidate).map(amount));
        candidates.sort_unstable_by(|one, other| other.cmp(one));
        candidates.truncate(self.count_new_streams());
        candidates
    }

    /// Counts the streams that may be short-lived, or that started after the last sample of an on-time
    /// stream.
    fn count_new_streams(&self) -> usize {
        let on_time = self.parts.iter().filter(|part| part.is_on_time());
        let oldest_on_time = on_time.map(|part| part.stream.newest).min();
        let is_new = |part: &&Part<'_>| part.may_be_short_lived() || Some(part.stream.first) > oldest_on_time;
        self.parts.iter().filter(is_new).count()
    }

    /// Returns the longest gap between the newest samples of two consecutive senders. For tasks that export
    /// once each, it replaces the export interval. A gap longer than the `lookback` is an outage, and is
    /// ignored.
    fn longest_gap_between_senders(&self, lookback: Millis) -> Millis {
        let mut times = self.recent_times.clone();
        times.sort_unstable();
        let gaps = times.array_windows().map(|[one, next]| next.since(*one));
        gaps.filter(|gap| *gap <= lookback).max().unwrap_or(Millis::ZERO)
    }

    /// Combines the increases and rates of a counter's senders. `freshness` is that of the freshest sender. For
    /// a histogram or summary, `values` collects the observed values.
    fn growth(
        &self,
        closing: &Closing<'_>,
        freshness: Freshness,
        mut values: Option<PooledValues>,
    ) -> CombinedValue {
        let outlook = self.series_outlook(closing, freshness);
        let longest_interval =
            self.parts.iter().filter_map(|part| part.stream.gaps.interval(closing.lookback)).max();
        let duplicate_indexes = handover::duplicate_rates(&self.parts, &self.recent_times, closing);

        let mut growth = CombinedGrowth::default();
        for (index, part) in self.parts.iter().enumerate() {
            let StreamValue::Counter(counter) = &part.stream.value else { continue };
            let contribution = outlook.classify(part, counter, closing);
            match contribution {
                Contribution::Certain => {
                    growth.newest = growth.newest.plus(counter.newest.value);
                    growth.doubtful = growth.doubtful.plus(counter.doubtful.value);
                }
                Contribution::Doubtful => {
                    growth.doubtful = growth.doubtful.plus(counter.newest.value).plus(counter.doubtful.value);
                }
                Contribution::None => {}
            }
            if contribution != Contribution::None
                && let Some(values) = &mut values
            {
                // Values are weighted by the inverse of their period, which can be zero. So it counts as at
                // least one window.
                let period = part.period_of_values(counter, longest_interval).max(closing.length);
                values.add(counter, contribution == Contribution::Certain, period);
            }

            growth.lacks_rates |= counter.is_undated;
            // During a deploy, count only one of a worker and its replacement.
            if !duplicate_indexes.contains(&index) {
                self.add_rate(&mut growth, part, counter, closing);
            }
        }
        growth.increases.extend(self.increases.iter().map(|(age, increase)| (*age, *increase)));
        if growth == CombinedGrowth::default() {
            return CombinedValue::Unchanged;
        }
        growth.values = values.map(PooledValues::finish);
        CombinedValue::Growth(Box::new(growth))
    }

    /// Returns the facts about a whole series that decide whether the increases of its late senders still
    /// count. `freshness` is that of its freshest sender.
    fn series_outlook(&self, closing: &Closing<'_>, freshness: Freshness) -> SeriesOutlook {
        let newest = self.parts.iter().map(|part| part.stream.newest).max().unwrap_or_default();
        let are_all_overdue = freshness == Freshness::Overdue;
        // Tasks that export once each have no interval, so the gaps between them show when the next is due.
        let is_next_task_overdue =
            || is_overdue(closing.end().since(newest), self.longest_gap_between_senders(closing.lookback));
        SeriesOutlook {
            are_all_overdue,
            newest_window_start: WindowIndex::from_time(newest, closing.length).start(closing.length),
            expects_next_task: are_all_overdue && !is_next_task_overdue(),
        }
    }

    /// Adds one sender's rate to its series' `growth`. A new increase from which no rate follows, such as
    /// that of a task that exports once, is added to `growth.unpaced` instead. A late sender without a new
    /// increase adds nothing, and neither does a worker's first increase once its next export is overdue.
    fn add_rate(
        &self,
        growth: &mut CombinedGrowth,
        part: &Part<'_>,
        counter: &Counter,
        closing: &Closing<'_>,
    ) {
        let Pace { increase, elapsed } = counter.newest_pace();
        // A period longer than the lookback counts only if the increase is known to cover an outage.
        let has_measured_period =
            elapsed > Millis::ZERO && (elapsed <= closing.lookback || counter.is_catching_up);
        // A worker's first increase covers its export interval, and would be a burst if it counted in one window.
        let is_worker = self.has_regular_sender || part.stream.has_periodic_sender;
        // The deltas of processes that share an identity overlap, so their periods must not be added up.
        let covered =
            if counter.has_total() || part.is_one_process { counter.covered() } else { counter.period };
        let is_workers_first_increase = !has_measured_period && is_worker && covered > closing.length;
        let is_on_time = part.freshness > Freshness::Overdue;
        if is_workers_first_increase {
            // Use the period that the increase covers, until the worker's next export is overdue.
            if !is_overdue(closing.end().since(part.stream.newest), counter.period) {
                growth.add_rate(increase, covered);
            }
        } else if has_measured_period && is_on_time {
            // The usual case: the sender is on time, and the time between its samples is known.
            let pace = counter.pace();
            growth.add_rate(pace.increase, pace.elapsed);
        } else if part.freshness == Freshness::Sampled {
            growth.unpaced = growth.unpaced.plus(increase);
        }
    }
}

impl Part<'_> {
    fn is_on_time(&self) -> bool {
        self.freshness > Freshness::Overdue
    }

    /// Returns whether the stream has exported only once, and is no longer on time.
    fn may_be_short_lived(&self) -> bool {
        !self.is_on_time() && self.stream.first == self.stream.newest
    }

    /// Returns whether the sender of this part's `counter` may be a worker that exports again, and not a task
    /// that exports once.
    fn may_export_again(&self, counter: &Counter, closing: &Closing<'_>) -> bool {
        // A task looks like a new worker until its second export is overdue. Without a start time, it is
        // unknown when that is.
        let is_due_time_unknown = counter.is_undated || counter.period == Millis::ZERO;
        is_due_time_unknown
            || self.stream.has_periodic_sender
            || self.stream.gaps.interval(closing.lookback).is_some()
            || !is_overdue(closing.end().since(self.stream.newest), counter.period)
    }

    /// Returns the period that a histogram's newest values stand for. `slowest` is the longest interval in its series.
    fn period_of_values(&self, counter: &Counter, slowest: Option<Millis>) -> Millis {
        let has_exported_once = self.stream.first == self.stream.newest;
        if has_exported_once {
            // The period of a task's only export is its lifetime, which must not lower the weight of long
            // tasks.
            return slowest.unwrap_or(Millis::ZERO);
        }
        let stated_period = counter.covered();
        let since_previous_export = counter.newest_pace().elapsed;
        // Processes that share an identity take turns, so one export represents all of them. A delta without
        // a start time states no period.
        let is_stated_period_reliable = self.is_one_process && stated_period > Millis::ZERO;
        if is_stated_period_reliable || since_previous_export == Millis::ZERO {
            stated_period
        } else {
            since_previous_export
        }
    }

    /// Returns the statistics of the window's samples, or else of the last value.
    fn level(&self) -> CombinedLevel {
        self.sampled.unwrap_or(match self.stream.value {
            StreamValue::Level(last) => constant(last),
            StreamValue::Counter(_) => constant(Quantity::ZERO),
        })
    }
}

pub(super) const fn constant(value: Quantity) -> CombinedLevel {
    CombinedLevel {
        last: value,
        min: value,
        max: value,
        sum: value,
        samples: 1,
        doubt: LevelDoubt::None,
        is_partial: false,
    }
}

fn pooled(one: CombinedLevel, other: CombinedLevel) -> CombinedLevel {
    CombinedLevel {
        min: one.min.min(other.min),
        max: one.max.max(other.max),
        sum: one.sum.plus(other.sum),
        samples: one.samples + other.samples,
        ..one
    }
}

/// Applies the samples of a gauge or an up-down counter, and returns their statistics.
fn apply_levels(
    stream: &mut Stream,
    levels: &SampleSet<Quantity>,
    window: &StreamWindow<'_>,
) -> Option<CombinedLevel> {
    let statistics = levels.statistics()?;
    let gap = stream.advance(levels.times(), window.closing.lookback);
    stream.gaps.push(gap);
    stream.value = StreamValue::Level(statistics.last);
    Some(statistics)
}
