//! Adds the points of a batch to their windows, and records those that are refused.

use super::{IngestOutcome, Monitor, MonitorParameters};
use crate::{
    loss::LossCause,
    point::{
        ANY_METRIC, Batch, BatchPoint, LostMetric, MetricKind, RefusalExample, SampleValue, Temporality,
    },
    reason::RefusalReason,
    recent_losses::LostPart,
    senders::{PointContext, PointInContext, PointRole, SCRAPE_TIMEOUT, is_failed_scrape},
    windows::MAX_OPEN_WINDOWS,
};
use quorate_documents::observation::{SeriesKey, combined::QUANTILE_ATTRIBUTE, is_overflow};
use quorate_knowledge::windows::selection::is_heartbeat;
use quorate_types::{Millis, SourceId, UnixMillis, WindowIndex};

/// The open window in which a point takes effect.
struct PointWindow {
    /// The window of the point's timestamp, or the oldest open one if that has closed.
    window: WindowIndex,
    /// Whether the point's value must be refused because its own window has closed.
    is_late: bool,
}

impl Monitor {
    /// Adds the points of a batch to their windows. A refused point does not affect the others. A data point
    /// with several parts, such as a summary with its quantiles, is counted as accepted only if all of its
    /// parts are.
    pub fn ingest(&mut self, batch: &Batch, now: UnixMillis) -> IngestOutcome {
        let mut ingested = IngestOutcome { accepted: 0, ..IngestOutcome::from_decoded_batch(batch) };
        for (source, refused) in batch.refused_by_source() {
            for (reason, points) in refused {
                self.count_refused(source.as_ref(), *reason, *points);
            }
        }
        self.record_refused_metrics(batch, now);
        // Rules 1 to 3 do not record overflows.
        if batch.may_have_overflow && self.parameters.rules.tracks_senders() {
            self.record_overflows(batch, now);
        }

        self.ingest_points(batch, now, &mut ingested);

        for (point, bounds) in batch.bounds() {
            self.catalog.set_bounds(point.source(), point.name(), bounds);
        }
        for (reason, RefusalExample { source, text }) in &ingested.examples {
            self.tally.record_example(source.as_ref(), *reason, text);
        }
        ingested
    }

    /// Adds each data point of a batch to its window, and counts it as accepted or refused in `ingested` and in
    /// its source's statistics.
    fn ingest_points(&mut self, batch: &Batch, now: UnixMillis, ingested: &mut IngestOutcome) {
        let mut points = batch.points_in_context().peekable();
        // Most requests contain a single source, so accepted points are added to its counters only when the
        // source changes.
        let mut source = ""; // No source has this name, so the first point sets it.
        let mut uncounted_accepted = 0;
        while let Some((point, context)) = points.next() {
            if !point.has_source(source) {
                self.count_accepted(source, std::mem::take(&mut uncounted_accepted));
                source = point.source();
            }
            let mut result = self.ingest_point(&point, context, source, now);
            // The further parts of the same data point follow it directly.
            while let Some((part, context)) = points.next_if(|(next, _)| next.continues) {
                result = result.and(self.ingest_point(&part, context, source, now));
            }
            match result {
                Ok(()) => {
                    ingested.accepted += 1;
                    uncounted_accepted += 1;
                }
                Err(reason) => {
                    // Flush the count first, because a source gets its own counters only once one of its
                    // points is accepted.
                    self.count_accepted(source, std::mem::take(&mut uncounted_accepted));
                    self.refuse_point(&point, reason, now, ingested);
                }
            }
        }
        self.count_accepted(source, uncounted_accepted);
    }

    /// Counts a refused point, records it as a loss if a policy reads its series, and keeps the request's
    /// first example for each reason.
    fn refuse_point(
        &mut self,
        point: &BatchPoint<'_>,
        reason: RefusalReason,
        now: UnixMillis,
        ingested: &mut IngestOutcome,
    ) {
        *ingested.rejected.entry(reason).or_default() += 1;
        let key = point.series_key();
        self.record_refused_point(&key, point.sample.time.to_millis(), reason, now);
        let SeriesKey { source, name, .. } = key;
        self.count_refused(Some(&source), reason, 1);
        ingested.examples.entry(reason).or_insert_with(|| {
            let clock_offset = describe_clock_offset(point.sample.time.to_millis(), reason, now);
            let text = reason.format_example(&name, source.as_str()) + &clock_offset;
            RefusalExample { source: Some(source), text }
        });
    }

    /// Records a loss for each selected metric whose overflow series has risen. An OpenTelemetry SDK counts
    /// events there once it reaches its cardinality limit, so the metric's other series are incomplete.
    fn record_overflows(&mut self, batch: &Batch, now: UnixMillis) {
        let period = (now.minus(self.parameters.window), now);
        for (point, context) in batch.points_in_context() {
            let key = point.series_key();
            if !is_overflow(&key) || !self.selecting.is_metric_selected(&key.source, &key.name) {
                continue;
            }
            let has_new_overflow = self.overflows.record(&point, context);
            if has_new_overflow {
                // The overflow series of a counter has all the surplus events, so a sum over the whole metric
                // is still right. That of a gauge keeps only one of the surplus values, so the whole metric
                // is incomplete.
                let part = if point.sample.kind == MetricKind::Gauge {
                    LostPart::Metric(&key.name)
                } else {
                    LostPart::Value(&key)
                };
                self.record_lost_point(&key.source, part, LossCause::SeriesQuota, period);
            }
        }
    }

    /// Records the points that the decoder refused in the catalog, and as a loss if a policy may read their
    /// metric. Their timestamps are unknown, so the loss is recorded in the window in which they arrived.
    fn record_refused_metrics(&mut self, batch: &Batch, now: UnixMillis) {
        let period = (now.minus(self.parameters.window), now);
        let tracks_senders = self.parameters.rules.tracks_senders();
        if tracks_senders {
            self.record_not_finite_series(batch, period);
        }
        for (source, metrics) in &batch.lost {
            for (name, LostMetric { reason, is_listed }) in metrics {
                let (part, is_read) = if name == ANY_METRIC {
                    // The metric of these points is unknown, so any policy may read it.
                    (LostPart::Source, true)
                } else {
                    let is_read = self.selecting.is_metric_selected(source, name);
                    self.catalog.add_refusal(
                        source,
                        name,
                        *reason,
                        is_read && self.dedicated.contains_key(source),
                    );
                    (LostPart::Metric(name), is_read)
                };
                // `is_listed` means that the batch names each refused series, and those were recorded above.
                let is_recorded = *is_listed && tracks_senders;
                if is_read
                    && !is_recorded
                    && let Some(loss) = LossCause::from_refusal(*reason)
                {
                    self.record_lost_point(source, part, loss, period);
                }
            }
        }
    }

    /// Records a lost value for each series that a policy reads and that had a value which is not finite.
    fn record_not_finite_series(&mut self, batch: &Batch, period: (UnixMillis, UnixMillis)) {
        for key in batch.not_finite_series() {
            // An idle summary's quantiles are NaN, which is a loss only if a selector names the quantile.
            let is_read = if key.attributes.contains_key(QUANTILE_ATTRIBUTE) {
                self.selecting.is_read_by_attribute(&key, QUANTILE_ATTRIBUTE)
            } else {
                self.selecting.is_read_by_selector(&key)
            };
            if is_read {
                self.record_lost_point(&key.source, LostPart::Value(&key), LossCause::InvalidPoint, period);
            }
        }
    }

    /// Records a point that the monitor refused in the catalog, and as a loss if a policy reads its series.
    /// If the point is late or in the future, the loss is recorded in the window in which it arrived.
    fn record_refused_point(
        &mut self,
        key: &SeriesKey,
        time: UnixMillis,
        reason: RefusalReason,
        now: UnixMillis,
    ) {
        let is_read = self.selecting.is_read_by_selector(key);
        self.catalog.add_refusal(
            &key.source,
            &key.name,
            reason,
            is_read && self.dedicated.contains_key(&key.source),
        );

        if is_read && let Some(loss) = LossCause::from_refusal(reason) {
            let is_open = !matches!(loss, LossCause::Late | LossCause::Future);
            let period = if is_open { (time, time) } else { (now.minus(self.parameters.window), now) };
            // An overflow series has events of any series of its metric.
            let part = if is_overflow(key) { LostPart::Metric(&key.name) } else { LostPart::Series(key) };
            self.record_lost_point(&key.source, part, loss, period);
        }
    }

    /// Records that a point was lost within `period`. Before rules 4, that affects its whole source.
    fn record_lost_point(
        &mut self,
        source: &SourceId,
        part: LostPart<'_>,
        loss: LossCause,
        period: (UnixMillis, UnixMillis),
    ) {
        let MonitorParameters { rules, window, .. } = self.parameters;
        let (from, to) = period;
        // Under rules 1 to 3, every loss affects its whole source.
        let can_narrow_loss = rules.tracks_senders();
        if !can_narrow_loss || matches!(part, LostPart::Source) {
            return self.record_loss(source, loss, from, to);
        }
        let has_quota = self.dedicated.contains_key(source);
        let window_end = WindowIndex::from_time(to, window).end_time(window);
        self.recent_losses.record(source, has_quota, part, window_end);
        self.coverage.record_part(source, has_quota, loss, from, to);
    }

    fn count_accepted(&mut self, source: &str, points: u64) {
        if points > 0 {
            let has_series =
                self.dedicated.get(source).unwrap_or(&self.others).source_series_count(source) > 0;
            self.tally.count_accepted(source, has_series, points);
        }
    }

    /// Counts refused points in the source's statistics, and as a quota loss if a quota caused the refusal.
    fn count_refused(&mut self, source: Option<&SourceId>, reason: RefusalReason, points: u64) {
        // A source that a policy or token names gets its own counters even if none of its points is accepted.
        if let Some(named) = source.filter(|source| self.dedicated.contains_key(*source)) {
            self.tally.track_source(named);
        }
        self.tally.count_refused(source, reason, points);
        // Clients can make up source names, so quota losses are tracked only for a bounded number.
        let is_reported = |source: &&SourceId| {
            self.tally.by_source.contains_key(*source) || self.quotas.has_capacity_for(source)
        };
        let Some(source) = source.filter(is_reported) else { return };
        if reason == RefusalReason::TooManySeries {
            self.quotas.losses_mut(source).too_many_series += points;
        } else if matches!(reason, RefusalReason::TooManySamples | RefusalReason::TooManySources) {
            self.quotas.losses_mut(source).without_room += points;
        }
    }

    /// Checks that a point's window is open, and adds the point to its source's partition. Also records the
    /// point's metric in the catalog, and under rules 4 its sender's export.
    fn ingest_point(
        &mut self,
        point: &BatchPoint<'_>,
        context: PointContext,
        source: &str,
        now: UnixMillis,
    ) -> Result<(), RefusalReason> {
        let tracks_senders = self.parameters.rules.tracks_senders();
        let PointWindow { window, is_late } = self.find_window(point, context, now)?;
        let (has_quota, partition) = match self.dedicated.get_mut(source) {
            Some(dedicated) => (true, dedicated),
            None => (false, &mut self.others),
        };
        // A failed scrape is recorded even if its point is late.
        if tracks_senders {
            partition.exports().record_missed_scrape(point, context, window);
        }
        if is_late {
            return Err(RefusalReason::Late);
        }
        if tracks_senders {
            partition.exports().record(point, context, self.parameters.window);
        }

        // The partition calls this only for a series that it does not have yet.
        let add_to_catalog = |key: &SeriesKey, is_read: bool| {
            self.catalog.add_series(&key.source, &key.name, point.sample.kind, is_read && has_quota);
            // Other than heartbeats, deltas may be exported only when something happens.
            let is_delta = matches!(point.sample.measure, SampleValue::Growth(Temporality::Delta, _));
            if is_heartbeat(key) || !is_delta {
                self.catalog.mark_periodic(&key.source, &key.name);
            }
        };
        let added = partition.add_point(
            PointInContext { point, context },
            source,
            window,
            self.parameters.samples_per_stream,
            &mut self.selecting,
            add_to_catalog,
        );
        if matches!(context.role, PointRole::Bucket(bound) if bound.is_finite()) {
            self.catalog.mark_buckets(source, point.name());
        }
        // A report with a selection also lists the sources that sent anything.
        if added.is_ok() && self.selecting.has_selection() {
            self.active_sources.record(window, source, || has_quota);
        }
        added
    }

    /// Returns the open window for a point, or an error if its timestamp is too far ahead of `now` or of the
    /// oldest open window. A late point gets the oldest open window, because the caller records a failed
    /// scrape there before it refuses the point.
    fn find_window(
        &self,
        point: &BatchPoint<'_>,
        context: PointContext,
        now: UnixMillis,
    ) -> Result<PointWindow, RefusalReason> {
        let time = point.sample.time.to_millis();
        let own_window = WindowIndex::from_time(time, self.parameters.window);
        // After a restart, the windows of the downtime still accept samples.
        let oldest_open =
            self.unreported.as_ref().map_or(self.oldest_open, |unreported| unreported.oldest_open);
        // Under rules 4, a backdated point takes effect in the oldest open window.
        let counts_in_oldest_open = || {
            self.parameters.rules.tracks_senders()
                && is_backdated(point, context, oldest_open.start(self.parameters.window))
        };
        let is_late = own_window < oldest_open && !counts_in_oldest_open();
        let window = own_window.max(oldest_open);
        if !is_late && time > self.latest_accepted_timestamp(now) {
            return Err(RefusalReason::Future);
        }
        if window.index().saturating_sub(self.oldest_open.index()) >= MAX_OPEN_WINDOWS {
            return Err(RefusalReason::NotOpenYet);
        }
        Ok(PointWindow { window, is_late })
    }
}

/// Returns whether Prometheus has dated the point back by design: an end marker to the scrape that did not
/// happen, or a scrape that timed out to its start. `open_since` is the start of the oldest open window.
fn is_backdated(point: &BatchPoint<'_>, context: PointContext, open_since: UnixMillis) -> bool {
    if point.sample.measure == SampleValue::Ended {
        return true;
    }
    let lateness = open_since.since(point.sample.time.to_millis());
    is_failed_scrape(point, context.role) && lateness <= SCRAPE_TIMEOUT
}

/// Describes how far a late or future timestamp is from the replica's clock. Returns an empty string for
/// other reasons.
fn describe_clock_offset(time: UnixMillis, reason: RefusalReason, now: UnixMillis) -> String {
    let seconds = |span: Millis| span.as_millis().div_ceil(1_000);
    if reason == RefusalReason::Late {
        format!("; by this replica's clock it is {} s old", seconds(now.since(time)))
    } else if reason == RefusalReason::Future {
        format!("; by this replica's clock it is {} s in the future", seconds(time.since(now)))
    } else {
        String::new()
    }
}
