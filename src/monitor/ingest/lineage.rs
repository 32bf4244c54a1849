//! Connects lineage analysis to the monitor. Events arrive at the ingest endpoint, and gauges with the source
//! `lineage` are added to each window just before it closes.
//!
//! The analysis is in [`quorate_lineage`]. This module handles what is specific to a replica: its clock,
//! relays and restarts. The endpoint locks only the inbox, so it never waits for a window's analysis.
//!
//! Invariant: a hazard series is exact only if this replica missed no event that the series depends on.

use borsh::{BorshDeserialize, BorshSerialize};
use std::{
    cmp::Reverse,
    collections::{BTreeSet, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use crate::{
    body::{DecodeError, Encoding, decompress},
    form::IngestProtocol,
    origins::SharedOrigins,
    permits::AllowedSources,
};
use quorate_documents::{
    observation::{AttributeValue, Attributes, SeriesKey},
    policy::Selector,
    rules::Rules,
};
use quorate_lineage::{
    BadEvent, EventInbox, EventTimeError, Flaws, Gauge, Hazard, LineageEvent, LossSummary, PROCESSING_DELAY,
    Rejection, RejectionCause, RulesVersion, Tracker, UNKNOWN_METRIC, copy_gauges_to_alternate_names,
};
use quorate_monitor::{
    Batch, IngestOutcome, LINEAGE_SOURCE, MetricKind, MetricSample, Monitor, RefusalReason, SampleValue,
    UnixNanos,
};
use quorate_types::{Digest, Quantity, SourceId, UnixMillis, WindowIndex};

const LOG_TARGET: &str = "quorate::monitor::lineage";

/// The number of hazards that are kept for the API, and the size above which one loses its timeline. Together they
/// bound the response to a few megabytes.
const MAX_RECENT_HAZARDS: usize = 100;
const MAX_HAZARD_BYTES: usize = 32 * 1024;

/// The prefix of a saved state. It is followed by a digest of the remaining bytes.
const MAGIC: &[u8] = b"quorate lineage 1\n";

/// Returns the source ID under which all gauges about lineage hazards are reported.
#[must_use]
#[expect(clippy::missing_panics_doc, reason = "the name is a valid constant")]
pub fn lineage_source_id() -> SourceId {
    SourceId::new(LINEAGE_SOURCE).expect("it is a valid name")
}

const fn lineage_rules_version(rules: Rules) -> RulesVersion {
    // Each test is for a feature that the version introduced.
    if rules.doubts_unread_comparisons() {
        RulesVersion::Four
    } else if rules.joins_lineage_names_and_runs() {
        RulesVersion::Three
    } else {
        RulesVersion::Two
    }
}

/// Decodes the lineage events in a body that is at most `most` bytes after decompression.
pub(crate) fn decode(
    body: &[u8],
    content_encoding: Option<&str>,
    most: usize,
    rules: Rules,
) -> Result<Batch, DecodeError> {
    let plain = decompress(body, Encoding::from_header(content_encoding)?, most)?;
    let events = quorate_lineage::decode_with_version(&plain, lineage_rules_version(rules))
        .map_err(|error| malformed_body_error(&error))?;
    let mut batch = Batch::default();
    // A request that consists of one invalid event gets an error response.
    if let [Err(rejection)] = &events[..] {
        batch.invalid_event = Some(rejection.cause.to_string());
    }
    for (number, event) in (1..).zip(events) {
        match event {
            Ok(event) => batch.events.extend(event),
            Err(Rejection { cause, placeholder }) => {
                let reason = match cause {
                    RejectionCause::Invalid(BadEvent::Time) => RefusalReason::NoTime,
                    RejectionCause::Invalid(BadEvent::Type) => RefusalReason::UnknownKind,
                    RejectionCause::Invalid(BadEvent::Name(_)) => RefusalReason::BadName,
                    RejectionCause::Invalid(BadEvent::List(_)) => RefusalReason::IdentityTooLarge,
                    RejectionCause::TooMuchSql => RefusalReason::TooManyPoints,
                };
                batch.refuse(Some(&lineage_source_id()), reason, 1, || format!("event {number}: {cause}"));
                // The placeholder marks the data sets that may lack an event.
                batch.events.extend(placeholder.map(|event| *event));
            }
        }
    }
    Ok(batch)
}

/// Returns whether an unreadable request may have contained lineage events: it was posted to a lineage path
/// by a client that is allowed to post them.
#[must_use]
pub fn may_hold_events(protocol: IngestProtocol, client: Option<&AllowedSources>) -> bool {
    protocol == IngestProtocol::Lineage
        && client.is_none_or(|AllowedSources(own)| own.contains(&lineage_source_id()))
}

/// Extends `why`, the error message for an unreadable request, with a warning that hazards may have been
/// missed on any data set.
pub fn append_data_loss_warning(why: &mut String) {
    let mut losses = LossSummary::default();
    losses.add(&LineageEvent::unreadable_request_placeholder());
    *why = format!("{why}; {losses}");
}

pub(crate) fn malformed_body_error(why: &impl ToString) -> DecodeError {
    DecodeError::Malformed { expected: "an OpenLineage event or a list of them", why: why.to_string() }
}

/// The result of a request with lineage events.
#[derive(Clone, Debug)]
pub struct EventsOutcome {
    /// The number of accepted events, and the reasons for rejected ones.
    pub ingested: IngestOutcome,
    /// The error to return if the request consists of a single invalid event.
    pub invalid: Option<DecodeError>,
    /// The data sets on which hazards may have been missed, because events in this request were lost.
    pub losses: LossSummary,
}

impl EventsOutcome {
    /// Returns the outcome after decoding, before the event times are checked.
    #[must_use]
    pub fn from_decoded_batch(batch: &Batch) -> Self {
        let mut losses = LossSummary::default();
        for event in batch.events.iter().filter(|event| event.is_placeholder()) {
            losses.add(event);
        }
        let invalid = batch.invalid_event.as_ref().map(malformed_body_error);
        Self { ingested: IngestOutcome::from_decoded_batch(batch), invalid, losses }
    }
}

/// A replica's lineage state: pending events and their analysis. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct SharedLineageState {
    arrivals: Arc<Mutex<IncomingEvents>>,
    analysis: Arc<Mutex<AnalysisState>>,
    /// The newest hazards, newest first. They are not saved.
    hazards: Arc<Mutex<VecDeque<Hazard>>>,
}

/// The lineage events that wait for analysis. This is the only lineage state that the endpoint locks.
#[derive(Debug, Default, BorshSerialize, BorshDeserialize)]
struct IncomingEvents {
    inbox: EventInbox,
    /// The last time at which the replica could not receive lineage events. Those events count as lost,
    /// unless a relay delivers them later.
    last_unavailable_at: Option<UnixMillis>,
}

/// The state of lineage analysis, which advances when a window closes.
#[derive(Debug, Default, BorshSerialize, BorshDeserialize)]
struct AnalysisState {
    tracker: Tracker,
    /// The time up to which relays have confirmed delivery of all events.
    delivered_until: Option<UnixMillis>,
    /// The data quality problems found in the previous window's events, kept so that only new ones are
    /// logged.
    #[borsh(skip)]
    flaws: Flaws,
    /// Whether events may have been missing in the previous window. It is kept so that only a change is
    /// logged.
    #[borsh(skip)]
    was_partial: bool,
    /// The data sets on which a race may have been missed in the previous window. Only new ones are logged.
    #[borsh(skip)]
    unknown: BTreeSet<GaugeAttributes>,
}

/// The attributes of a lineage gauge, such as the namespace and name of its data set.
type GaugeAttributes = Vec<(&'static str, String)>;

/// Whether the replica was still accepting events when its lineage state was saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum IngestStateAtSave {
    /// The ingest endpoint was accepting events, so a crash may have lost later ones.
    Running,
    /// The ingest endpoint had stopped.
    Stopped,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // A poisoned lock is safe to use: at worst, some events are not counted.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SharedLineageState {
    /// Returns the newest hazards that were found since the replica started, newest first.
    #[must_use]
    pub fn recent_hazards(&self) -> Vec<Hazard> {
        lock(&self.hazards).iter().cloned().collect()
    }

    /// Keeps a hazard for the API, without its timeline if its description of `text_bytes` bytes is too long.
    fn remember_hazard(&self, mut hazard: Hazard, text_bytes: usize) {
        if text_bytes > MAX_HAZARD_BYTES {
            hazard.runs = Vec::new();
            hazard.timeline = Vec::new();
            hazard.notes = vec!["the timeline is too long to keep; the replica's log has it".to_owned()];
        }
        let mut hazards = lock(&self.hazards);
        hazards.truncate(MAX_RECENT_HAZARDS - 1);
        hazards.push_front(hazard);
    }

    /// Restores the state from the output of [`Self::save`]. Returns `None` if the bytes are corrupt or from
    /// another version.
    #[must_use]
    pub fn restore(bytes: &[u8], now: UnixMillis) -> Option<Self> {
        let (digest, mut state) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
        if Digest::of(state).as_bytes() != digest {
            return None;
        }
        let (saved, mut analysis, mut arrivals): (IngestStateAtSave, AnalysisState, IncomingEvents) =
            BorshDeserialize::deserialize(&mut state).ok()?;
        // Only state from rules 3 or later has further bytes, with the history and the seen events.
        let appendix = if state.is_empty() { None } else { Some(borsh::from_slice(state).ok()?) };
        let (history, seen) = appendix.unzip();
        analysis.tracker.restore_history(history);
        arrivals.inbox.restore_seen_events(seen.unwrap_or_default());
        match saved {
            // After a crash, events that were acknowledged since the save are lost for good.
            IngestStateAtSave::Running => analysis.tracker.record_missed_events(now),
            // After a clean stop, a relay may still deliver the events of the downtime.
            IngestStateAtSave::Stopped => arrivals.last_unavailable_at = Some(now),
        }
        Some(Self {
            arrivals: Arc::new(arrivals.into()),
            analysis: Arc::new(analysis.into()),
            hazards: Arc::default(),
        })
    }

    /// Serializes the lineage state. `saved` records whether the replica has stopped, or may still
    /// acknowledge further events. Returns `None` if no event has been received yet.
    #[must_use]
    pub fn save(&self, saved: IngestStateAtSave) -> Option<Vec<u8>> {
        let state = {
            let analysis = lock(&self.analysis);
            let arrivals = lock(&self.arrivals);
            let has_events = analysis.tracker.has_events() || !arrivals.inbox.is_empty();
            if !has_events {
                return None;
            }
            let state = (saved, &*analysis, &*arrivals);
            // Rules version 2 keeps no history, so an earlier release can read state saved under it.
            let bytes = match analysis.tracker.history() {
                Some(history) => borsh::to_vec(&(state, history, arrivals.inbox.seen_events())),
                None => borsh::to_vec(&state),
            };
            bytes.expect("writing to memory does not fail")
        };
        Some([MAGIC, Digest::of(&state).as_bytes(), &state].concat())
    }

    /// Switches to the rules version of a new monitor.
    pub(crate) fn set_rules(&self, rules: Rules) {
        let tracker = &mut lock(&self.analysis).tracker;
        tracker.set_rules_version(lineage_rules_version(rules));
        lock(&self.arrivals).inbox.sync_with_tracker(tracker);
    }

    /// Moves a batch's lineage events to the buffer of pending events, and counts the rejected ones in the
    /// batch. Returns `None` if the buffer is full.
    ///
    /// Otherwise returns the counts of accepted and rejected events, and the data sets that lose an event.
    pub(crate) fn accept_events(
        &self,
        batch: &mut Batch,
        now: UnixMillis,
        rules: Rules,
    ) -> Option<EventsOutcome> {
        let EventsOutcome { ingested, invalid, mut losses } = EventsOutcome::from_decoded_batch(batch);
        let inbox = &mut lock(&self.arrivals).inbox;
        if !inbox.has_capacity_for(&batch.events) {
            return None;
        }
        let mut accepted = ingested.accepted;
        // Add the newest events first. Once a run's end event has arrived on time, its older events do not
        // count as late.
        batch.events.sort_by_key(|event| Reverse(event.timestamp()));
        for event in std::mem::take(&mut batch.events) {
            // From rules 3 on, the response names the data sets that a late or future event affects.
            if lineage_rules_version(rules) >= RulesVersion::Three && inbox.check_time(&event, now).is_some()
            {
                losses.add(&event);
            }
            let Err(why) = inbox.add(event, now) else { continue };
            let reason = match why {
                EventTimeError::Late(_) => RefusalReason::Late,
                EventTimeError::Future(_) => RefusalReason::Future,
            };
            batch.refuse(Some(&lineage_source_id()), reason, 1, || why.to_string());
            accepted -= 1;
        }
        Some(EventsOutcome {
            ingested: IngestOutcome { accepted, ..IngestOutcome::from_decoded_batch(batch) },
            invalid,
            losses,
        })
    }

    /// Records the loss of a request that could not be read. Requires rules version 3.
    pub(crate) fn record_unreadable_request(&self, now: UnixMillis) {
        // A placeholder is never rejected as late or early, and at most one is stored per second.
        let _ = lock(&self.arrivals).inbox.add(LineageEvent::unreadable_request_placeholder(), now);
    }

    pub(crate) fn record_overload(&self, now: UnixMillis) {
        lock(&self.arrivals).last_unavailable_at = Some(now);
    }

    /// Adds the lineage gauges to a window that is about to close. Returns whether they may be incomplete
    /// because events were missed or are still in flight. Adds nothing, and returns `false`, if the window is
    /// already closed or no event has ever arrived.
    pub(crate) fn add_gauges_to_window(
        &self,
        monitor: &mut Monitor,
        window: WindowIndex,
        origins: &SharedOrigins,
    ) -> bool {
        if window < monitor.oldest_open_window() {
            return false; // The window is already closed.
        }
        let start = window.start(monitor.window_length());
        let close = window.end_time(monitor.window_length());
        let mut analysis = lock(&self.analysis);
        let mut arrivals = lock(&self.arrivals);
        // The delay gives events that are out of order time to arrive.
        let process_until = close.minus(PROCESSING_DELAY);
        let events = arrivals.inbox.take_before(process_until);
        let delivered = origins.with_locked_origins(|origins| origins.confirmed_period(&lineage_source_id()));
        let may_await_events =
            analysis.record_lost_events(&mut arrivals.last_unavailable_at, delivered, close);
        drop(arrivals);
        let mut measured = analysis.tracker.advance(events, process_until);
        // A replica that has never received lineage reports no gauges.
        if !analysis.tracker.has_events() {
            return false;
        }
        lock(&self.arrivals).inbox.sync_with_tracker(&analysis.tracker);
        let has_rules_3 = lineage_rules_version(monitor.rules()) >= RulesVersion::Three;
        if has_rules_3 {
            add_selected_spellings(&mut measured.gauges, monitor, window);
        }
        let is_partial = measured.is_partial || may_await_events;
        analysis.log_changes(measured.flaws, is_partial);
        if is_partial {
            if has_rules_3 && !may_await_events {
                // A confirmed race still counts, although others may have been missed.
                keep_races_as_lower_bounds(&mut measured.gauges, monitor);
            } else {
                // Rules 2 have no lower bounds, and a lagging relay may hold the end event of any run.
                measured.gauges.clear();
            }
        }
        self.log_and_remember_hazards(std::mem::take(&mut measured.witnesses), is_partial);
        measured.gauges.push(Gauge {
            name: "lineage.partial",
            attributes: Vec::new(),
            value: is_partial.into(),
        });
        analysis.mark_uncertain_gauges(&measured.gauges, monitor);
        monitor.reserve_partition(&lineage_source_id());
        monitor.ingest(&gauges_to_batch(measured.gauges, start), close);
        is_partial
    }

    /// Logs each hazard on one line, and keeps it for the API. `is_partial` means that events may be missing.
    fn log_and_remember_hazards(&self, hazards: Vec<Hazard>, is_partial: bool) {
        for hazard in hazards {
            let witness = hazard.to_string().replace("\n  ", "; ");
            tracing::warn!(target: LOG_TARGET, witness, is_partial, "lineage analysis found a hazard");
            self.remember_hazard(hazard, witness.len());
        }
    }
}

impl AnalysisState {
    /// Notifies the hazard tracker of periods in which lineage events were lost. Returns whether more events
    /// for the closing window may still be in flight. `delivered` is the period that relays have confirmed,
    /// or `None` if events arrive without a relay.
    ///
    /// `last_unavailable_at` is when this replica last could not accept events, and `close` is the window's
    /// end.
    fn record_lost_events(
        &mut self,
        last_unavailable_at: &mut Option<UnixMillis>,
        delivered: Option<(UnixMillis, UnixMillis)>,
        close: UnixMillis,
    ) -> bool {
        let Some((since, until)) = delivered else {
            // The outage counts as a loss only once relays have had `PROCESSING_DELAY` to announce that they
            // will deliver its events.
            if let Some(at) = last_unavailable_at.take_if(|at| at.plus(PROCESSING_DELAY) < close) {
                self.tracker.record_missed_events(at);
            }
            return last_unavailable_at.is_some();
        };
        // Relays retry, so only a gap between two confirmed periods is a loss.
        *last_unavailable_at = None;
        if self.delivered_until.is_some_and(|before| before < since) {
            self.tracker.record_missed_events(since);
        }
        // After a relay's loss, `until` can lie before `since`. The same gap must not be recorded again.
        self.delivered_until = Some(until.max(since));
        until < close
    }

    /// Marks the gauges of data sets on which a race may have been missed as lower bounds, and logs the newly
    /// affected data sets.
    fn mark_uncertain_gauges(&mut self, gauges: &[Gauge], monitor: &mut Monitor) {
        // A data set is identified by its gauges' attributes, and has a gauge that flags it as uncertain.
        let flags = gauges.iter().filter(|gauge| gauge.name == UNKNOWN_METRIC && gauge.value > 0);
        let unknown: BTreeSet<_> = flags.map(|gauge| gauge.attributes.clone()).collect();
        for gauge in gauges.iter().filter(|gauge| unknown.contains(&gauge.attributes)) {
            monitor.mark_as_lower_bound(gauge_series_key(gauge.name, gauge.attributes.clone()));
        }
        if let Some(first) = unknown.difference(&self.unknown).next() {
            let example = Vec::from_iter(first.iter().map(|(key, value)| format!("{key}={value}"))).join(" ");
            tracing::warn!(
                target: LOG_TARGET,
                example, unknown = unknown.len(), "races on some data sets may have been missed; the hazard metrics of those data sets \
                     may be too low"
            );
        }
        self.unknown = unknown;
    }

    /// Logs the flaws that the previous window did not have, and any change in whether events may be missing.
    fn log_changes(&mut self, flaws: Flaws, is_partial: bool) {
        for flawed in flaws.iter().filter(|flawed| self.flaws.count(flawed.flaw) == 0) {
            tracing::warn!(target: LOG_TARGET, %flawed, "lineage events are incomplete or inconsistent");
        }
        match (self.was_partial, is_partial) {
            (false, true) => tracing::warn!(
                target: LOG_TARGET,
                "lineage events may be missing; this replica reports only confirmed races until every \
                     workflow run in progress has ended or sent another event"
            ),
            (true, false) => {
                tracing::info!(target: LOG_TARGET, "lineage events are no longer missing; this replica reports all races again");
            }
            (false, false) | (true, true) => {}
        }
        self.flaws = flaws;
        self.was_partial = is_partial;
    }
}

fn text_attribute<'a>(selector: &'a Selector, attribute: &str) -> Option<&'a str> {
    if let Some(AttributeValue::Text(text)) = selector.attributes.get(attribute) { Some(text) } else { None }
}

/// Returns whether a gauge shows a race on a data set.
fn is_race(gauge: &Gauge) -> bool {
    gauge.value > 0
        && gauge.name != UNKNOWN_METRIC
        && gauge.attributes.iter().any(|(key, _)| *key == "dataset")
}

/// Keeps only the gauges that count races, and marks them as lower bounds, because events may be missing.
fn keep_races_as_lower_bounds(gauges: &mut Vec<Gauge>, monitor: &mut Monitor) {
    gauges.retain(is_race);
    for gauge in gauges {
        monitor.mark_as_lower_bound(gauge_series_key(gauge.name, gauge.attributes.clone()));
    }
}

/// Copies each data set's gauges under the alternate names by which the selectors of `window` refer to it.
///
/// Analysis reports each data set under one name. A policy that spells the name differently would otherwise
/// match no gauge.
fn add_selected_spellings(gauges: &mut Vec<Gauge>, monitor: &Monitor, window: WindowIndex) {
    let Some(selection) = monitor.selection(window) else { return };
    let selected_datasets = selection
        .selectors()
        .iter()
        .filter(|selector| selector.name.starts_with("lineage."))
        .map(|selector| (text_attribute(selector, "namespace"), text_attribute(selector, "dataset")))
        .collect();
    copy_gauges_to_alternate_names(gauges, &selected_datasets);
}

fn gauge_series_key(name: &str, attributes: GaugeAttributes) -> SeriesKey {
    let attributes =
        attributes.into_iter().map(|(key, value)| (key.to_owned(), AttributeValue::Text(value))).collect();
    SeriesKey {
        source: lineage_source_id(),
        name: name.to_owned(),
        attributes,
        resource: Attributes::default(),
    }
}

fn gauges_to_batch(gauges: Vec<Gauge>, at: UnixMillis) -> Batch {
    let mut batch = Batch::default();
    for Gauge { name, attributes, value } in gauges {
        let series = gauge_series_key(name, attributes);
        let measure = SampleValue::Level(Quantity::from_i64(value.try_into().unwrap_or(i64::MAX)));
        let time = UnixNanos::from_millis(at);
        batch.push(&series, MetricSample { kind: MetricKind::Gauge, start: UnixNanos::ZERO, time, measure });
    }
    batch
}

#[cfg(test)]
mod tests;
