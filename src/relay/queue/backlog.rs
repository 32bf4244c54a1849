//! Tracks the pending bodies of each client for one replica, and schedules the clients round-robin. See
//! [`ReplicaBacklog`], RELAY-9 and RELAY-12.
//!
//! This module does no I/O. Invariant: for every client with pending bodies, it stores the sequence number of
//! the first one.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Bound,
};

use super::{
    clients::QueueClient,
    segment::{BodyLocation, Segment, find_first_sequence},
    stats::{ClientProgress, DroppedBodies, Lag},
};
use quorate_types::UnixMillis;

/// A request body that was handed to a sender, which has not yet reported a final delivery outcome for it.
#[derive(Clone, Debug)]
struct InFlightBody {
    client: QueueClient,
    bytes: u64,
    at: UnixMillis,
    /// The body's new location, if it was copied to the end of the queue because its segment was deleted
    /// while the sender held it.
    rewritten: Option<BodyLocation>,
}

/// One client's bodies that are waiting to be handed to the sender.
#[derive(Debug, Default)]
pub(super) struct ClientBacklog {
    /// The sequence number of the first pending body, if there is one.
    from: u64,
    bodies: u64,
    bytes: u64,
    /// The sequence numbers of request bodies that are handed to the sender before the client's other pending
    /// bodies. These bodies were either requeued by the sender, or copied to the end of a full queue to save
    /// them from eviction.
    requeued: BTreeSet<u64>,
    /// The sequence number of the last requeued body. The sender's next retry uses a different body, in case
    /// this one caused the failure.
    last_requeued: u64,
    /// The number of the client's request bodies that the replica will never receive under their original
    /// sequence number. Each was either lost, or copied to the end of the queue under a new number to save it
    /// from eviction.
    lost: u64,
}

impl ClientBacklog {
    fn is_empty(&self) -> bool {
        self.bodies == 0 && self.requeued.is_empty()
    }

    /// Returns the sequence number of the body to send next, or `None` if the backlog is empty. Requeued
    /// bodies come first. The most recently requeued one may have caused the failure, so it and those before
    /// it come last.
    fn next_sequence(&self) -> Option<u64> {
        if let Some(later_requeued) = self.requeued.range(self.last_requeued + 1..).next() {
            return Some(*later_requeued);
        }
        if self.bodies > 0 {
            return Some(self.from);
        }
        self.requeued.first().copied()
    }

    /// Removes the body that [`Self::next_sequence`] returned, whose number is `sequence` and whose size is
    /// `bytes`. `segments` is searched for the next body of this backlog's `client`.
    fn remove_next(&mut self, segments: &VecDeque<Segment>, client: &QueueClient, sequence: u64, bytes: u64) {
        // Requeued bodies with numbers up to `last_requeued` are handed out last. This resets that rule:
        // sequence numbers start at 1, so 0 covers no body.
        self.last_requeued = 0;
        let was_requeued = self.requeued.remove(&sequence);
        if was_requeued {
            return; // It left the counts when it was first handed to the sender.
        }
        self.bodies -= 1;
        self.bytes = self.bytes.saturating_sub(bytes);
        // `from` is the client's first pending body. All clients share one numbering, so it must be looked
        // up.
        let next_pending =
            if self.bodies > 0 { find_first_sequence(segments, client, sequence + 1) } else { None };
        self.from = next_pending.unwrap_or(sequence + 1);
    }
}

/// The bodies that were handed to a sender and have no final delivery outcome yet, by sequence number. A
/// requeued body stays here until it has one.
#[derive(Debug, Default)]
struct InFlightBodies {
    bodies: BTreeMap<u64, InFlightBody>,
    bytes: u64,
    /// A map from new to original sequence number, for each request body that was copied to the end of the
    /// queue to save it from eviction.
    rewritten: BTreeMap<u64, u64>,
}

impl InFlightBodies {
    fn insert(&mut self, sequence: u64, body: InFlightBody) {
        self.bytes += body.bytes;
        if let Some(before) = self.bodies.insert(sequence, body) {
            self.bytes -= before.bytes;
        }
    }

    fn remove(&mut self, sequence: u64) -> Option<InFlightBody> {
        let body = self.bodies.remove(&sequence)?;
        self.bytes -= body.bytes;
        if let Some(copy) = body.rewritten {
            self.rewritten.remove(&copy.sequence);
        }
        Some(body)
    }
}

/// The queue's delivery state for one replica.
#[derive(Debug, Default)]
pub(super) struct ReplicaBacklog {
    pub(super) name: String,
    backlogs: BTreeMap<QueueClient, ClientBacklog>,
    in_flight: InFlightBodies,
    /// The client that was served last.
    last_served: QueueClient,
    pub(super) sent: u64,
    pub(super) refused: u64,
    pub(super) dropped: DroppedBodies,
}

impl ReplicaBacklog {
    /// Creates the state of a replica that needs each client's bodies starting at the sequence number that
    /// `first_needed` returns.
    pub(super) fn new(
        name: String,
        segments: &VecDeque<Segment>,
        first_needed: impl Fn(&QueueClient) -> u64,
    ) -> Self {
        let mut replica = Self { name, ..Self::default() };
        for segment in segments {
            for client in segment.parts.keys() {
                let needed_from = first_needed(client);
                let (bodies, bytes) = segment.count_and_bytes_from(client, needed_from);
                let backlog = replica.backlogs.entry(client.clone()).or_insert_with(|| {
                    // All clients share one numbering, so the body at `needed_from` may be another client's.
                    let first_pending =
                        find_first_sequence(segments, client, needed_from).unwrap_or(needed_from);
                    ClientBacklog { from: first_pending, ..ClientBacklog::default() }
                });
                backlog.bodies += bodies;
                backlog.bytes += bytes;
            }
        }
        replica
    }

    /// Adds a newly committed body to its client's backlog.
    pub(super) fn add(&mut self, client: &QueueClient, body: BodyLocation) {
        let backlog = self.backlogs.entry(client.clone()).or_default();
        if backlog.bodies == 0 {
            backlog.from = body.sequence;
        }
        backlog.bodies += 1;
        backlog.bytes += body.bytes;
    }

    /// Returns the next client in round-robin order that `allowed` accepts, and the sequence number of its next
    /// body.
    pub(super) fn peek_next_body(
        &self,
        allowed: impl Fn(&QueueClient) -> bool,
    ) -> Option<(QueueClient, u64)> {
        // Start after the client that was served last, and wrap around.
        let after_last_served = self.backlogs.range((Bound::Excluded(&self.last_served), Bound::Unbounded));
        let up_to_last_served = self.backlogs.range(..=&self.last_served);
        let mut round_robin = after_last_served.chain(up_to_last_served);
        let (client, backlog) =
            round_robin.find(|(client, backlog)| !backlog.is_empty() && allowed(client))?;
        Some((client.clone(), backlog.next_sequence()?))
    }

    /// Moves a client's next body from its backlog to the bodies in flight, because the sender has taken it.
    pub(super) fn mark_in_flight(
        &mut self,
        segments: &VecDeque<Segment>,
        client: &QueueClient,
        sequence: u64,
        bytes: u64,
        arrived_at: UnixMillis,
    ) {
        let Some(backlog) = self.backlogs.get_mut(client) else { return };
        backlog.remove_next(segments, client, sequence, bytes);
        let body = InFlightBody { client: client.clone(), bytes, at: arrived_at, rewritten: None };
        self.in_flight.insert(sequence, body);
        self.last_served = client.clone();
    }

    /// Removes a client's next body from its backlog, and counts it as lost.
    pub(super) fn mark_lost(
        &mut self,
        segments: &VecDeque<Segment>,
        client: &QueueClient,
        sequence: u64,
        bytes: u64,
    ) {
        let Some(backlog) = self.backlogs.get_mut(client) else { return };
        backlog.remove_next(segments, client, sequence, bytes);
        backlog.lost += 1;
        // A requeued body is still listed as in flight.
        self.in_flight.remove(sequence);
    }

    /// Records that a body held by the sender was delivered or lost. Returns `false` if the body was not
    /// waiting for an outcome.
    pub(super) fn record_outcome(&mut self, sequence: u64, is_lost: bool) -> bool {
        let settled = self.in_flight.remove(sequence);
        if let Some(backlog) = settled.as_ref().and_then(|body| self.backlogs.get_mut(&body.client)) {
            backlog.requeued.remove(&sequence);
            backlog.lost += u64::from(is_lost);
        }
        settled.is_some()
    }

    /// Requeues a body that was handed to the sender. Returns the number of bodies lost: 1 if this one has
    /// since been deleted from disk, and otherwise 0.
    pub(super) fn requeue(&mut self, segments: &VecDeque<Segment>, sequence: u64) -> u64 {
        let Some(body) = self.in_flight.bodies.get(&sequence) else { return 0 };
        let client = body.client.clone();
        // To save a body from eviction, the queue copies it to its end, under a new sequence number.
        let current_sequence = body.rewritten.map_or(sequence, |copy| copy.sequence);
        let is_on_disk = segments.iter().any(|segment| segment.locate(&client, current_sequence).is_some());
        if !is_on_disk {
            self.in_flight.remove(sequence);
            self.backlogs.entry(client).or_default().lost += 1;
            return 1;
        }
        match body.rewritten {
            // Eviction copied the body while the sender held it, so only the copy is on disk.
            Some(copy) => {
                self.in_flight.remove(sequence);
                self.requeue_rewritten(&client, copy);
            }
            None => {
                let backlog = self.backlogs.entry(client).or_default();
                backlog.requeued.insert(sequence);
                backlog.last_requeued = sequence;
            }
        }
        0
    }

    /// Returns whether this replica still needs a request body. `is_copy` marks a copy that was written to
    /// the end of the queue to save the body from eviction. Only the replicas that were waiting for the
    /// original need the copy.
    pub(super) fn needs_body(&self, client: &QueueClient, sequence: u64, is_copy: bool) -> bool {
        let backlog = self.backlogs.get(client);
        let is_pending = backlog.is_some_and(|backlog| backlog.bodies > 0 && sequence >= backlog.from);
        let InFlightBodies { bodies, rewritten, .. } = &self.in_flight;
        let is_in_flight = bodies.contains_key(&sequence) || rewritten.contains_key(&sequence);
        is_in_flight || (is_pending && !is_copy)
    }

    /// Records that eviction copied a body that this replica needs from sequence number `old` to `new`. The
    /// copy is requeued, unless the sender holds the original.
    pub(super) fn renumber(&mut self, client: &QueueClient, old: u64, new: BodyLocation) {
        // If `old` is itself a copy of a body in flight, continue with the number that the sender has.
        let old = self.in_flight.rewritten.remove(&old).unwrap_or(old);
        let backlog = self.backlogs.entry(client.clone()).or_default();
        // The replica may never receive the old number. Counting it as lost keeps the relay's heartbeats from
        // confirming its delivery.
        backlog.lost += 1;
        if backlog.requeued.remove(&old) {
            // The original was waiting for a retry, and the copy takes its place.
            self.in_flight.remove(old);
        } else if let Some(body) = self.in_flight.bodies.get_mut(&old) {
            // The sender holds the body, and needs the copy only if it requeues it.
            body.rewritten = Some(new);
            self.in_flight.rewritten.insert(new.sequence, old);
            return;
        } else {
            // The original was never handed out, so it still counts as pending.
            backlog.bodies = backlog.bodies.saturating_sub(1);
            backlog.bytes = backlog.bytes.saturating_sub(new.bytes);
        }
        self.requeue_rewritten(client, new);
    }

    fn requeue_rewritten(
        &mut self,
        client: &QueueClient,
        BodyLocation { sequence, bytes, at, .. }: BodyLocation,
    ) {
        self.backlogs.entry(client.clone()).or_default().requeued.insert(sequence);
        self.in_flight.insert(sequence, InFlightBody { client: client.clone(), bytes, at, rewritten: None });
    }

    /// Drops the pending bodies of a segment that was removed from `segments`, and returns their number.
    pub(super) fn drop_segment_bodies(&mut self, segments: &VecDeque<Segment>, gone: &Segment) -> u64 {
        let mut lost = 0;
        for (client, backlog) in &mut self.backlogs {
            // A client whose first pending body is in a later segment has none in this one.
            if backlog.from <= gone.last {
                let (bodies, bytes) = gone.count_and_bytes_from(client, backlog.from);
                lost += bodies;
                backlog.lost += bodies;
                backlog.bodies = backlog.bodies.saturating_sub(bodies);
                backlog.bytes = backlog.bytes.saturating_sub(bytes);
                backlog.from = find_first_sequence(segments, client, backlog.from).unwrap_or(gone.last + 1);
            }
            // Requeued bodies are not part of the counts above, so they are dropped one by one.
            while let Some(sequence) = backlog.requeued.range(gone.first..=gone.last).next().copied() {
                backlog.requeued.remove(&sequence);
                self.in_flight.remove(sequence);
                lost += 1;
                backlog.lost += 1;
            }
        }
        lost
    }

    /// Removes the clients that have no pending bodies and for which `is_known` returns false.
    pub(super) fn remove_idle_clients(&mut self, is_known: impl Fn(&QueueClient) -> bool) {
        self.backlogs.retain(|client, backlog| !backlog.is_empty() || is_known(client));
    }

    /// Returns the sequence number of the first request body that has not yet been delivered, rejected or
    /// dropped. Returns `end` if there is no such body.
    pub(super) fn cursor(&self, end: u64) -> u64 {
        let waiting = self.backlogs.values().filter(|backlog| backlog.bodies > 0).map(|backlog| backlog.from);
        waiting.chain(self.in_flight.bodies.keys().next().copied()).min().unwrap_or(end)
    }

    /// Returns, for each client, its first body without a final delivery outcome and its number of lost
    /// bodies. A client with no such body gets the sequence number `end`.
    pub(super) fn progress(&self, end: u64) -> Vec<ClientProgress> {
        let mut by_client = BTreeMap::new();
        for (client, backlog) in &self.backlogs {
            let next = if backlog.bodies > 0 { backlog.from } else { end };
            by_client.insert(client, ClientProgress { speaker: client.clone(), next, lost: backlog.lost });
        }
        // A body in flight has no outcome yet, so it holds back its client's progress.
        for (sequence, body) in &self.in_flight.bodies {
            let progress = by_client.entry(&body.client).or_insert_with(|| ClientProgress {
                speaker: body.client.clone(),
                next: end,
                lost: 0,
            });
            progress.next = progress.next.min(*sequence);
        }
        by_client.into_values().collect()
    }

    /// Returns the number, total size and oldest arrival time of the bodies that are pending or in flight for
    /// this replica.
    pub(super) fn lag(&self, segments: &VecDeque<Segment>) -> Lag {
        /// A number that no body has, because sequence numbers start at 1.
        const NO_BODY: u64 = 0;
        // The cursor is the first body without a final outcome, or the given number if there is none.
        let oldest_sequence = self.cursor(NO_BODY);
        let mut lag = Lag {
            bodies: self.in_flight.bodies.len() as u64,
            bytes: self.in_flight.bytes,
            oldest_at: self.in_flight.bodies.get(&oldest_sequence).map(|body| body.at),
        };
        for backlog in self.backlogs.values() {
            lag.bodies += backlog.bodies;
            lag.bytes += backlog.bytes;
        }
        // If the oldest body is not in flight, its arrival time comes from the segment index.
        if lag.bodies > 0
            && lag.oldest_at.is_none()
            && let Some(segment) = segments.iter().find(|segment| segment.last >= oldest_sequence)
        {
            lag.oldest_at = Some(segment.arrival_time(oldest_sequence).unwrap_or(segment.oldest_at));
        }
        lag
    }
}
