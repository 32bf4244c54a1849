//! [`Monitor`]: samples in, closed windows out. It owns the series, the streams and the open windows of one
//! replica; it reads no clock and sends nothing.
//!
//! Invariant: windows close in order, and the same accepted samples give a byte-identical summary, in
//! whatever order and batches they came.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    alive::Alive,
    gaps::Gaps,
    point::{Batch, Example, Examples, Point, Refused},
    quota::{OverQuotas, Quotas},
    reason::{Reason, refused_in_words},
    room::Room,
    selecting::Selecting,
    share::{Kinds, Share},
    tally::Tally,
    unselected::UnselectedSeries,
    windows::{MAX_OPEN_WINDOWS, ShareLimits},
};
use quorate_documents::{
    genesis::Parameters,
    observation::{SeriesKey, WindowSummary},
    rules::Rules,
};
use quorate_knowledge::{fold::MAX_REPORT_BODY_BYTES, windows::selection::SeriesSelection};
use quorate_types::{Digest, Millis, SourceId, UnixMillis, WindowIndex};

/// How many samples of a level or of a cumulative stream are kept in a window: the newest ones. An engine
/// that exports every second fills a sixth of it in ten seconds; of a stream that only rises, the newest
/// sample alone tells the whole rise.
pub const SAMPLES_PER_STREAM: usize = 64;

/// The most bytes of a summary's series: what a report may have, which consensus carries in one command together with its
/// signed header.
pub const MAX_SUMMARY_BYTES: usize = MAX_REPORT_BODY_BYTES - 4_096;

/// What a monitor is built with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MonitorParameters {
    /// The rules in force.
    pub rules: Rules,
    /// A window's length.
    pub window: Millis,
    /// How far ahead of the monitor's clock a sample's time may lie.
    pub ahead: Millis,
    /// The most series that a summary may carry.
    pub series_limit: usize,
    /// How many samples of a level or of a cumulative stream are kept in a window.
    pub samples_per_stream: usize,
    /// What each source may have of the monitor's memory.
    pub share: ShareLimits,
}

impl MonitorParameters {
    /// The monitor's part of the cluster's parameters. A clock may be two windows fast: agreed time does not
    /// move further in one step either.
    #[must_use]
    pub const fn of(rules: Rules, parameters: &Parameters) -> Self {
        Self {
            rules,
            window: parameters.window,
            ahead: parameters.window.times(2),
            series_limit: parameters.series_limit as usize,
            samples_per_stream: SAMPLES_PER_STREAM,
            share: ShareLimits::DEFAULT,
        }
    }
}

/// What became of a batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ingested {
    /// How many points count, resends among them.
    pub accepted: u64,
    /// How many were refused, in decoding and here, and why.
    pub rejected: Refused,
    /// The first of them for each reason.
    pub examples: Examples,
    /// Those of its sources that reached a quota lately. The door adds them, also when it does not wait for the monitor.
    pub over_quota: OverQuotas,
}

impl Ingested {
    /// What is known of a batch before it is counted.
    #[must_use]
    pub fn as_decoded(batch: &Batch) -> Self {
        Self {
            accepted: batch.len() as u64,
            rejected: batch.refused().clone(),
            examples: batch.examples().clone(),
            over_quota: OverQuotas::new(),
        }
    }

    /// Whether nothing counts because of how it is named, which the next request will do as well.
    #[must_use]
    pub fn is_misnamed(&self) -> bool {
        let is_name =
            |reason: &Reason| matches!(reason, Reason::BadName | Reason::BadSource | Reason::BadAttribute);
        self.accepted == 0 && !self.rejected.is_empty() && self.rejected.keys().all(is_name)
    }

    /// How many points do not count for which reasons, with an example of each; nothing when all do.
    #[must_use]
    pub fn refused_in_words(&self) -> Option<String> {
        let example = |reason: &Reason| self.examples.get(reason).map(|example| example.text.as_str());
        (!self.rejected.is_empty()).then(|| refused_in_words(&self.rejected, example))
    }
}

/// A window that takes no more samples.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Closed {
    /// Which one.
    pub window: WindowIndex,
    /// What was seen in it.
    pub summary: WindowSummary,
    /// What the monitor may have missed of it.
    pub unseen: Unseen,
    /// How many series are not in the summary: those that it has no room for, and those whose identity also came
    /// with another kind.
    pub left_out: usize,
}

/// Of which sources a monitor may have missed samples.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unseen {
    /// Of any.
    pub anything: bool,
    /// Of these, which have a share of their own.
    pub sources: BTreeSet<SourceId>,
    /// Of those without their own.
    pub others: bool,
    /// Of these not even whether they were silent: a relay that carries them did not say that it delivered everything.
    pub unheard: BTreeSet<SourceId>,
    /// The selection outside of which it did not look, if there is one.
    pub selection: Option<Digest>,
}

impl Unseen {
    /// Samples of any source.
    #[must_use]
    pub fn of_any() -> Self {
        Self { anything: true, ..Self::default() }
    }

    /// Whether it is nothing of what was selected.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self { selection: self.selection, ..Self::default() }
    }
}

/// A window that was closed before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("window {window} is closed already; the oldest open one is {oldest_open}")]
pub struct AlreadyClosed {
    /// The window that was asked for.
    pub window: WindowIndex,
    /// The oldest window that may be closed.
    pub oldest_open: WindowIndex,
}

/// How far a refused time is from the clock, where that is why.
fn off(time: UnixMillis, reason: Reason, now: UnixMillis) -> String {
    let seconds = |span: Millis| span.as_millis().div_ceil(1_000);
    if reason == Reason::Late {
        format!("; by this replica's clock it is {} s old", seconds(now.since(time)))
    } else if reason == Reason::Future {
        format!("; by this replica's clock it comes from {} s ahead", seconds(time.since(now)))
    } else {
        String::new()
    }
}

/// One replica's monitor.
#[derive(Clone, Debug)]
pub struct Monitor {
    parameters: MonitorParameters,
    started_at: UnixMillis,
    oldest_open: WindowIndex,
    /// Those of the sources that policies or tokens name.
    own: BTreeMap<SourceId, Share>,
    /// That of all others.
    others: Share,
    /// The sources that policies name: their series come first in a report.
    first: BTreeSet<SourceId>,
    tally: Tally,
    selecting: Selecting,
    alive: Alive,
    quotas: Quotas,
    /// When samples of any source may have been missed.
    gaps: Gaps,
}

impl Monitor {
    /// A monitor that begins to listen at `started_at`.
    ///
    /// # Panics
    /// When the window's length is zero; parameters are checked before they reach a monitor.
    #[must_use]
    pub const fn new(parameters: MonitorParameters, started_at: UnixMillis) -> Self {
        Self {
            parameters,
            started_at,
            oldest_open: WindowIndex::containing(started_at, parameters.window),
            own: BTreeMap::new(),
            others: Share::of_others(parameters.rules, parameters.share, started_at),
            first: BTreeSet::new(),
            tally: Tally::new(),
            selecting: Selecting::new(),
            alive: Alive::new(),
            quotas: Quotas::new(),
            gaps: Gaps::new(),
        }
    }

    /// Takes up the sources that the policies in force name. Each has a share of its own from now on, and its series come first in
    /// reports; under rules 1 those of all sources take turns.
    pub fn name_sources(&mut self, sources: BTreeSet<SourceId>) {
        for source in &sources {
            self.keep_share(source);
        }
        if self.parameters.rules.reports_put_named_sources_first() {
            self.first = sources;
        }
    }

    /// Takes up the selection in force. Until there is one, and under rules 1, all series are reported.
    pub fn select(&mut self, selection: Arc<SeriesSelection>) {
        if self.parameters.rules.reports_carry_a_selection() && self.selecting.follow(selection) {
            self.own.values_mut().chain([&mut self.others]).for_each(|share| share.unselected.unsettle());
        }
    }

    /// Keeps a share for a source that nobody can have invented, from now on; whether that is new.
    pub fn keep_share(&mut self, source: &SourceId) -> bool {
        let is_new = !self.own.contains_key(source);
        if is_new {
            let share = self.others.split(self.parameters.share, source);
            self.own.insert(source.clone(), share);
        }
        is_new
    }

    /// Takes the points of a batch into their windows. A refused point never stops another. A data point of
    /// several parts counts when all of them do.
    pub fn ingest(&mut self, batch: &Batch, now: UnixMillis) -> Ingested {
        let mut ingested = Ingested { accepted: 0, ..Ingested::as_decoded(batch) };
        for (source, refused) in batch.refused_by_source() {
            for (reason, points) in refused {
                self.refuse(source.as_ref(), *reason, *points);
            }
        }
        let mut points = batch.points().peekable();
        // Most requests are of one source, which is looked up once.
        let (mut source, mut accepted) = ("", 0);
        while let Some(point) = points.next() {
            if !point.is_of(source) {
                self.tell_accepted(source, std::mem::take(&mut accepted));
                source = point.source();
            }
            let mut taken = self.take(&point, source, now);
            while let Some(part) = points.next_if(|next| next.continues) {
                taken = taken.and(self.take(&part, source, now));
            }
            match taken {
                Ok(()) => {
                    ingested.accepted += 1;
                    accepted += 1;
                }
                Err(reason) => {
                    // A source has counts of its own once a point of it counts.
                    self.tell_accepted(source, std::mem::take(&mut accepted));
                    *ingested.rejected.entry(reason).or_default() += 1;
                    let SeriesKey { source, name, .. } = point.series_key();
                    self.refuse(Some(&source), reason, 1);
                    ingested.examples.entry(reason).or_insert_with(|| {
                        let off = off(point.sample.time.to_millis(), reason, now);
                        let text = reason.example(&name, source.as_str()) + &off;
                        Example { source: Some(source), text }
                    });
                }
            }
        }
        self.tell_accepted(source, accepted);
        for (reason, Example { source, text }) in &ingested.examples {
            self.tally.explain(source.as_ref(), *reason, text);
        }
        ingested
    }

    /// So many points of a source count.
    fn tell_accepted(&mut self, source: &str, points: u64) {
        if points > 0 {
            let has_series = self.own.get(source).unwrap_or(&self.others).series_of(source) > 0;
            self.tally.accept(source, has_series, points);
        }
    }

    fn refuse(&mut self, source: Option<&SourceId>, reason: Reason, points: u64) {
        // What policies or tokens name is told apart even when nothing of it counts.
        if let Some(named) = source.filter(|source| self.own.contains_key(*source)) {
            self.tally.tell_apart(named);
        }
        self.tally.refuse(source, reason, points);
        let is_told = |source: &&SourceId| {
            self.tally.by_source.contains_key(*source) || self.quotas.has_room_for(source)
        };
        let Some(source) = source.filter(is_told) else { return };
        if reason == Reason::TooManySeries {
            self.quotas.of(source).too_many_series += points;
        } else if matches!(reason, Reason::TooManySamples | Reason::TooManySources) {
            self.quotas.of(source).without_room += points;
        }
    }

    fn take(&mut self, point: &Point<'_>, source: &str, now: UnixMillis) -> Result<(), Reason> {
        let time = point.sample.time.to_millis();
        let window = WindowIndex::containing(time, self.parameters.window);
        if window < self.oldest_open {
            return Err(Reason::Late);
        }
        if time > self.newest_taken(now) {
            return Err(Reason::Future);
        }
        let share = self.own.get_mut(source).unwrap_or(&mut self.others);
        if window.index() - self.oldest_open.index() >= MAX_OPEN_WINDOWS {
            // Windows were not closed in time, so other replicas have what is refused here.
            share.gaps().note(time, time);
            return Err(Reason::NotOpenYet);
        }
        let taken =
            share.take(point, source, window, self.parameters.samples_per_stream, &mut self.selecting);
        // Which samples found room depends on the order in which they came: nobody may go by what there is. One mark for all sources, as
        // rules 1 have it, would hide the others as well.
        if matches!(taken, Err(Reason::TooManySamples | Reason::TooManySources))
            && self.parameters.rules.counts_overflow_as_missed()
        {
            share.gaps().note(time, time);
        }
        if taken.is_ok() && self.selecting.selects() {
            self.alive.note(window, source, || self.own.contains_key(source));
        }
        taken
    }

    /// The newest time that a sample may have now.
    #[must_use]
    pub const fn newest_taken(&self, now: UnixMillis) -> UnixMillis {
        now.plus(self.parameters.ahead)
    }

    /// Notes that samples of any source with times from `from` to `to` may have been missed.
    pub fn note_gap(&mut self, from: UnixMillis, to: UnixMillis) {
        self.gaps.note(from, to);
    }

    /// The same of one source; without a share of its own, of all that have none.
    pub fn note_gap_of(&mut self, source: &SourceId, from: UnixMillis, to: UnixMillis) {
        self.own.get_mut(source).unwrap_or(&mut self.others).gaps().note(from, to);
    }

    /// The same of the sources that have none.
    pub fn note_gap_of_others(&mut self, from: UnixMillis, to: UnixMillis) {
        self.others.gaps().note(from, to);
    }

    /// Closes a window, and those before it that are still open.
    ///
    /// # Errors
    /// [`AlreadyClosed`] when it was closed before, or passed before the monitor began.
    pub fn close(&mut self, window: WindowIndex) -> Result<Closed, AlreadyClosed> {
        let mut unseen = self.unseen(window);
        let mut kinds = self.close_by_kind(window)?;
        if let Some(selection) = self.selecting.close(window) {
            // What only another window wants has only some of its samples here, and others at each replica.
            kinds.retain(|(key, _), _| selection.has(key));
            unseen.selection = Some(selection.digest());
        }
        if self.selecting.take_leftovers() {
            for share in self.own.values_mut().chain([&mut self.others]) {
                share.drop_leftovers(&mut self.selecting);
            }
        }
        let second_kinds = second_kinds(&kinds);
        let room = Room { series: self.parameters.series_limit, bytes: MAX_SUMMARY_BYTES };
        let (mut summary, left_out) = room.share(kinds, &self.first, self.parameters.rules);
        self.alive.close(window, &mut summary, room);
        self.tally.leave_out(&left_out);
        for (source, series) in &left_out {
            self.quotas.of(source).left_out = (series - second_kinds.get(source).unwrap_or(&0)) as u64;
        }
        self.quotas.close(window.close(self.parameters.window));
        let reached = self.quotas.reached();
        for (source, counts) in &mut self.tally.by_source {
            counts.unselected =
                self.own.get(source).unwrap_or(&self.others).unselected.series_of(source.as_str());
            counts.over_quota = reached.get(source).copied();
        }
        Ok(Closed { window, summary, unseen, left_out: left_out.values().sum() })
    }

    /// As [`Self::close`], with each series' kind, for those who look at a recording.
    ///
    /// # Errors
    /// [`AlreadyClosed`] when it was closed before, or passed before the monitor began.
    pub fn close_by_kind(&mut self, window: WindowIndex) -> Result<Kinds, AlreadyClosed> {
        if window < self.oldest_open {
            return Err(AlreadyClosed { window, oldest_open: self.oldest_open });
        }
        let (mut kinds, length) = (Vec::new(), self.parameters.window);
        let mut forgotten = BTreeMap::new();
        for share in self.own.values_mut().chain([&mut self.others]) {
            forgotten.extend(share.close(window, length, &mut kinds));
        }
        self.tally.forget(&forgotten);
        forgotten.iter().for_each(|(source, streams)| self.quotas.of(source).forgotten = *streams);
        self.oldest_open = window.next();
        self.gaps.forget_before(window.close(length));
        let (own, others) = (&self.own, &self.others);
        self.tally.settle(
            |source| own.get(source).unwrap_or(others).series_of(source.as_str()),
            |source| own.contains_key(source),
        );
        Ok(kinds.into_iter().collect())
    }

    fn unseen(&self, window: WindowIndex) -> Unseen {
        let (start, close) = (window.start(self.parameters.window), window.close(self.parameters.window));
        let missed = self.own.iter().filter(|(_, share)| share.missed(start, close));
        Unseen {
            anything: self.started_at > start || self.gaps.touch(start, close),
            sources: missed.map(|(source, _)| source.clone()).collect(),
            others: self.others.missed(start, close),
            ..Unseen::default()
        }
    }

    /// By which rules it counts.
    #[must_use]
    pub const fn rules(&self) -> Rules {
        self.parameters.rules
    }

    /// A window's length.
    #[must_use]
    pub const fn window(&self) -> Millis {
        self.parameters.window
    }

    /// The oldest window that may be closed.
    #[must_use]
    pub const fn oldest_open(&self) -> WindowIndex {
        self.oldest_open
    }

    /// What each source sent, as of the newest closed window in the number of its series.
    #[must_use]
    pub const fn sources(&self) -> &Tally {
        &self.tally
    }

    /// The sources that reached a quota lately.
    #[must_use]
    pub fn over_quota(&self) -> OverQuotas {
        self.quotas.reached()
    }

    /// The series of the last hour that no policy or target names.
    pub fn unselected(&self) -> impl Iterator<Item = &UnselectedSeries> {
        self.shares().flat_map(|share| share.unselected.iter())
    }

    /// How many series it knows.
    #[must_use]
    pub fn series_count(&self) -> usize {
        self.shares().map(Share::series_count).sum()
    }

    /// How many cumulative streams it knows the last value of.
    #[must_use]
    pub fn stream_count(&self) -> usize {
        self.shares().map(Share::stream_count).sum()
    }

    fn shares(&self) -> impl Iterator<Item = &Share> {
        self.own.values().chain([&self.others])
    }
}

/// How many series of each source a report leaves out because their identity has another kind too, which is no matter of room.
fn second_kinds(kinds: &Kinds) -> BTreeMap<SourceId, usize> {
    let mut counts = BTreeMap::new();
    for ((key, _), _) in kinds.keys().zip(kinds.keys().skip(1)).filter(|((key, _), (next, _))| key == next) {
        *counts.entry(key.source.clone()).or_default() += 1;
    }
    counts
}
