//! Computes what a relay's [`Heartbeat`] confirms: for each source, the period for which a replica has
//! received everything that clients sent.
//!
//! Request bodies are forwarded concurrently, so a time counts as delivered only once the replica has
//! responded to every earlier body. The period restarts whenever a request is refused or dropped. `S`
//! identifies the sender under which a body is queued in the relay. Its default value represents all senders
//! that share one queue.
//!
//! Invariant: a heartbeat never covers a body that the replica has not responded to.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::{
    heartbeat::{CarriedSource, DeliveryConfirmation, Heartbeat, MAX_RELAYED_SOURCES, SOURCE_LISTING_TTL},
    intake::EXPORT_TIMEOUT,
    point::Batch,
};
use quorate_types::{SourceId, UnixMillis};

/// The maximum number of senders (clients with their own relay queue) that are tracked per source. If a
/// source has more, its delivery is confirmed only for the period in which the requests of all the relay's
/// senders were delivered.
const MAX_SENDERS: usize = 64;

/// The number of records of a relay queue's progress to keep, enough for about a minute of heartbeats. Each
/// record holds a time and the sequence number of the newest request that was on disk at that time.
const MAX_PROGRESS_RECORDS: usize = 128;

/// The sources that clients have sent through a relay, with the time of each source's last lost request.
#[derive(Debug, Default)]
pub struct RelayedSources<S> {
    sources: BTreeMap<SourceId, RelayedSourceState<S>>,
    /// The time of the last lost request whose sources are unknown.
    missed_at: UnixMillis,
    /// The time of the last lost request from a source that heartbeats do not list.
    unlisted_missed_at: UnixMillis,
    /// For a relay that reads a topic, the time up to which all of the topic's records are in the queue.
    read_until: Option<UnixMillis>,
}

/// What a relay remembers about one source whose telemetry it forwards.
#[derive(Debug, Default)]
struct RelayedSourceState<S> {
    /// When a request last contained the source, or may have.
    carried_at: UnixMillis,
    /// The relay's queues through which the source's requests have passed.
    senders: BTreeSet<S>,
    /// When a request that may have contained the source was last lost. No earlier time is confirmed.
    missed_at: UnixMillis,
}

impl<S: Clone + Default + Ord> RelayedSources<S> {
    /// Records that a source is in use. Returns `None` if a heartbeat has no capacity to list it.
    fn touch_source(&mut self, source: &str, now: UnixMillis) -> Option<&mut RelayedSourceState<S>> {
        if !self.sources.contains_key(source) && self.sources.len() < MAX_RELAYED_SOURCES {
            // A request that was lost while the source was unlisted may have contained it.
            let new =
                RelayedSourceState { missed_at: self.unlisted_missed_at, ..RelayedSourceState::default() };
            if let Ok(source) = SourceId::new(source) {
                self.sources.insert(source, new);
            }
        }
        let source = self.sources.get_mut(source)?;
        source.carried_at = now;
        Some(source)
    }

    /// Records that the relay received a batch from a sender. Sources and senders beyond their limits are not
    /// recorded.
    pub fn record_batch(&mut self, batch: &Batch, sender: &S, now: UnixMillis) {
        for source in batch.sources_without_repeats() {
            if let Some(source) = self.touch_source(source, now)
                && source.senders.len() < MAX_SENDERS
                && !source.senders.contains(sender)
            {
                source.senders.insert(sender.clone());
            }
        }
    }

    /// Records a lost request from a client that has previously sent the sources in `sent` and whose token
    /// allows the sources in `permitted`.
    ///
    /// The request's contents are unknown, so each of these sources may have lost samples. Heartbeats will
    /// confirm delivery for them only from `now` on.
    pub fn record_loss_for_sources(
        &mut self,
        sent: &BTreeSet<SourceId>,
        permitted: Option<&BTreeSet<SourceId>>,
        now: UnixMillis,
    ) {
        // A source that has never used this relay must not start to depend on its confirmation.
        for source in permitted.into_iter().flatten() {
            if let Some(known) = self.sources.get_mut(source) {
                known.missed_at = now;
            }
        }
        for source in sent {
            match self.touch_source(source.as_str(), now) {
                Some(source) => source.missed_at = now,
                None => self.unlisted_missed_at = now,
            }
        }
    }

    /// Records a lost request that can only have contained this source. It does not add the source to this
    /// relay's heartbeats, so replicas do not start to wait for this relay.
    pub fn record_loss_for_source(&mut self, source: &SourceId, now: UnixMillis) {
        match self.sources.get_mut(source) {
            Some(known) => known.missed_at = now,
            None => self.unlisted_missed_at = now,
        }
    }

    /// Records a lost request for every source that this sender has carried. If `sender` is `None`, it is
    /// unknown, so the loss applies to all sources.
    pub fn record_loss_for_sender(&mut self, sender: Option<&S>, now: UnixMillis) {
        let Some(sender) = sender else {
            self.missed_at = now;
            return;
        };
        for source in self.sources.values_mut() {
            if source.senders.contains(sender) {
                source.missed_at = now;
            }
        }
    }

    /// Records how far the relay has read its Kafka topic. From then on, no heartbeat covers a later time.
    pub const fn record_topic_position(&mut self, time: UnixMillis) {
        self.read_until = Some(time);
    }
}

/// The progress of delivering one sender's request bodies to a replica.
#[derive(Clone, Debug)]
pub struct SenderProgress<S> {
    /// The sender whose bodies are being delivered.
    pub sender: S,
    /// The sequence number of the first request body that the replica has not responded to. If it has
    /// responded to all, this is one more than the number of the newest body on disk.
    pub next: u64,
    /// The number of this sender's bodies that were lost for this replica since the relay started.
    pub lost: u64,
}

/// Tracks what a relay has delivered to one replica.
#[derive(Debug)]
pub struct DeliveryTracker<S> {
    started_at: UnixMillis,
    /// The time at which the relay built its previous heartbeat for this replica. The next field,
    /// `resumed_at`, is the time at which heartbeats last resumed after a long pause.
    last_heartbeat_at: UnixMillis,
    resumed_at: UnixMillis,
    /// Past times, each with the sequence number of the newest body that was durable at that time.
    progress_records: VecDeque<(UnixMillis, u64)>,
    senders: BTreeMap<S, SenderPeriod>,
    read_until: Option<UnixMillis>,
}

/// A period for which all of a sender's bodies were delivered.
#[derive(Clone, Copy, Debug)]
struct SenderPeriod {
    since: UnixMillis,
    until: UnixMillis,
    /// The number of bodies that had been lost when the period started.
    lost: u64,
}

impl<S: Default + Ord> DeliveryTracker<S> {
    /// Creates the tracker for a relay that started at `started_at`. It never confirms an earlier time.
    #[must_use]
    pub const fn new(started_at: UnixMillis) -> Self {
        Self {
            started_at,
            last_heartbeat_at: started_at,
            resumed_at: started_at,
            progress_records: VecDeque::new(),
            senders: BTreeMap::new(),
            read_until: None,
        }
    }

    /// Copies the relay's read position in its Kafka topic. Call it before reading the queue's progress, so
    /// that everything read from the topic is durable by then.
    pub const fn copy_topic_position(&mut self, carried: &RelayedSources<S>) {
        self.read_until = carried.read_until;
    }

    /// Returns the relay's next heartbeat, which reports the time up to which all requests were delivered.
    /// `durable` is the sequence number of the newest request body on disk, and must cover every body that
    /// arrived before `at`.
    ///
    /// A sender is one of the relay's queues. Each time in the heartbeat is an age in milliseconds before
    /// `at`.
    pub fn build_heartbeat(
        &mut self,
        relay: &str,
        at: UnixMillis,
        durable: u64,
        progress: Vec<SenderProgress<S>>,
        relayed: &mut RelayedSources<S>,
    ) -> Heartbeat {
        let queued_until = self.record_progress(at, durable, progress);

        relayed.sources.retain(|_, source| at.since(source.carried_at) < SOURCE_LISTING_TTL);

        // Nothing is confirmed from before a suspension, or before a loss whose sources are unknown.
        let earliest_start = self.resumed_at.max(relayed.missed_at);
        let delivered = |earliest_start: UnixMillis, periods: &mut dyn Iterator<Item = &SenderPeriod>| {
            // Only the intersection of the senders' periods is confirmed: the latest start and the earliest
            // end.
            let mut since = earliest_start;
            let mut until = queued_until;
            for period in periods {
                since = since.max(period.since);
                until = until.min(period.until);
            }
            DeliveryConfirmation {
                since_ms: at.since(since).as_millis(),
                until_ms: at.since(until).as_millis(),
            }
        };
        let describe_source = |source: &RelayedSourceState<S>| CarriedSource {
            carried_ms: at.since(source.carried_at).as_millis(),
            delivered: delivered(
                earliest_start.max(source.missed_at),
                &mut self.delivered_periods(source).into_iter(),
            ),
        };
        // Unlisted sources get the period of the senders that carry no listed source.
        let carries_listed_source =
            |sender| relayed.sources.values().any(|source| source.senders.contains(sender));
        let mut unlisted_periods = self
            .senders
            .iter()
            .filter(|(sender, _)| !carries_listed_source(*sender))
            .map(|(_, period)| period);
        Heartbeat {
            relay: relay.to_owned(),
            delivered: delivered(earliest_start.max(relayed.unlisted_missed_at), &mut unlisted_periods),
            sources: relayed
                .sources
                .iter()
                .map(|(source, state)| (source.clone(), describe_source(state)))
                .collect(),
        }
    }

    /// Records that the bodies up to the number `durable` were on disk at the time `at`, and how far each
    /// sender has delivered them. Returns the time up to which the relay has queued every request.
    fn record_progress(
        &mut self,
        at: UnixMillis,
        durable: u64,
        progress: Vec<SenderProgress<S>>,
    ) -> UnixMillis {
        // Exporters may have timed out while the relay was suspended. A clock that was set back must not
        // delay confirmation.
        let was_suspended = at.since(self.last_heartbeat_at) > EXPORT_TIMEOUT;
        self.last_heartbeat_at = at;
        self.resumed_at = if was_suspended { at } else { self.resumed_at.min(at) };

        // A relay that reads a Kafka topic can confirm only what it has read.
        let queued_until = self.read_until.map_or(at, |until| until.min(at));
        self.progress_records.push_back((queued_until, durable));
        if self.progress_records.len() > MAX_PROGRESS_RECORDS {
            self.progress_records.pop_front();
        }

        // Forget the senders that the relay no longer has.
        self.senders.retain(|sender, _| progress.iter().any(|progress| progress.sender == *sender));
        for progress in progress {
            self.record_sender_progress(progress, at);
        }
        queued_until
    }

    /// Returns, for each client that sends this source, the period in which all its requests were delivered.
    /// If the source's clients are unknown or too many to track, returns the periods of all the relay's
    /// clients, because its requests may be queued under any of them.
    fn delivered_periods<'a>(&'a self, source: &'a RelayedSourceState<S>) -> Vec<&'a SenderPeriod> {
        if source.senders.is_empty() || source.senders.len() >= MAX_SENDERS {
            return self.senders.values().collect();
        }
        // A sender without its own queue uses the shared one.
        let shared = self.senders.get(&S::default());
        source.senders.iter().filter_map(|sender| self.senders.get(sender).or(shared)).collect()
    }

    /// Updates the period for which all of a sender's bodies were delivered.
    ///
    /// `progress.next` is the number of its first undelivered body, and `progress.lost` its running count of
    /// lost ones.
    ///
    /// For example, bodies up to number 40 were on disk at 12:00:00, and up to 55 at 12:00:02. If `next` is
    /// 50, everything until 12:00:00 is delivered.
    fn record_sender_progress(&mut self, progress: SenderProgress<S>, at: UnixMillis) {
        let SenderProgress { sender, next, lost } = progress;
        let empty_period = SenderPeriod { since: self.started_at, until: self.started_at, lost: 0 };
        let period = self.senders.entry(sender).or_insert(empty_period);
        // Find the newest time for which the replica has responded to every body that was then on disk.
        let mut newest_first = self.progress_records.iter().rev();
        if let Some((queued_until, _)) = newest_first.find(|(_, newest_body)| *newest_body < next) {
            period.until = period.until.max(*queued_until);
        }
        if lost > period.lost {
            // A loss starts a new period.
            period.since = at;
            period.lost = lost;
        }
    }
}

#[cfg(test)]
mod tests;
