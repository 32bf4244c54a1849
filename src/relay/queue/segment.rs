//! [`Segment`]: the in-memory index of one queue file, with the location of each client's bodies.
//!
//! This module does no I/O. Invariant: a client's index entries are sorted by sequence number.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::clients::QueueClient;
use quorate_disk::Salt;
use quorate_types::{Millis, UnixMillis};

/// The in-memory index of one queue file.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) number: u64,
    /// The lowest sequence number that the segment can contain.
    pub(super) first: u64,
    /// The sequence number of the last body, or `first - 1` if the segment is empty.
    pub(super) last: u64,
    /// The length of the valid part of the file in bytes.
    pub(super) end: u64,
    /// The salt for the record checksums, or `None` if nothing in the file can be read.
    pub(super) salt: Option<Salt>,
    pub(super) bodies: u64,
    /// The total size of the body records in bytes.
    pub(super) bytes: u64,
    pub(super) oldest_at: UnixMillis,
    pub(super) newest_at: UnixMillis,
    pub(super) read_failures: u32,
    /// The client to which the segment's next body belongs, unless a metadata record names another client
    /// first.
    pub(super) current_client: QueueClient,
    pub(super) parts: BTreeMap<QueueClient, ClientIndex>,
}

#[derive(Debug, Default)]
pub(super) struct ClientIndex {
    /// The total size of the client's records in bytes.
    pub(super) bytes: u64,
    entries: Vec<BodyIndexEntry>,
    /// The request bodies that were copied here from an evicted segment (RELAY-13). The queue tracks the new
    /// sequence number of such a body for each replica that still needs it.
    rewritten: Vec<BodyIndexEntry>,
}

/// The compact location of a body's record. One is kept in memory for every queued body.
#[derive(Clone, Copy, Debug)]
struct BodyIndexEntry {
    /// The body's sequence number, relative to the segment's first one.
    number: u32,
    offset: u32,
    bytes: u32,
    /// The arrival time in milliseconds after the segment's first body.
    after: u32,
}

/// The location and arrival time of a body's record.
#[derive(Clone, Copy, Debug)]
pub(super) struct BodyLocation {
    pub(super) sequence: u64,
    pub(super) offset: u64,
    pub(super) bytes: u64,
    /// The time at which the body arrived.
    pub(super) at: UnixMillis,
}

impl ClientIndex {
    fn find(&self, number: u32) -> Option<BodyIndexEntry> {
        let find = |entries: &[BodyIndexEntry]| {
            let index = entries.binary_search_by_key(&number, |entry| entry.number).ok()?;
            entries.get(index).copied()
        };
        find(&self.entries).or_else(|| find(&self.rewritten))
    }
}

impl Segment {
    /// Creates a segment without bodies. `first` is the sequence number that its first body will get, and `end`
    /// is the file's length in bytes.
    pub(super) const fn empty(number: u64, first: u64, end: u64, salt: Option<Salt>) -> Self {
        Self {
            number,
            first,
            last: first - 1, // The range `first..=last` is empty.
            end,
            salt,
            bodies: 0,
            bytes: 0,
            oldest_at: UnixMillis::ZERO,
            newest_at: UnixMillis::ZERO,
            read_failures: 0,
            current_client: QueueClient(None),
            parts: BTreeMap::new(),
        }
    }

    pub(super) fn arrival_time(&self, sequence: u64) -> Option<UnixMillis> {
        let number = u32::try_from(sequence.checked_sub(self.first)?).ok()?;
        let entry = self.parts.values().find_map(|part| part.find(number))?;
        Some(self.oldest_at.plus(Millis::new(entry.after.into())))
    }

    /// Appends a body to the index. The body is ignored if it is out of order, or if its position does not
    /// fit in 32 bits. `is_copy` marks a body that was copied here from an evicted segment.
    pub(super) fn add(&mut self, client: &QueueClient, body: BodyLocation, is_copy: bool) {
        let is_in_order = self.bodies == 0 || body.sequence > self.last;
        if !is_in_order {
            return;
        }
        let Some(entry) = self.index_entry_for(body) else { return };
        if self.bodies == 0 {
            self.oldest_at = body.at;
        }
        self.last = body.sequence;
        self.bodies += 1;
        self.bytes += body.bytes;
        self.newest_at = self.newest_at.max(body.at);
        let part = self.parts.entry(client.clone()).or_default();
        part.bytes += body.bytes;
        if is_copy { part.rewritten.push(entry) } else { part.entries.push(entry) }
    }

    /// Returns the compact form of a body's location, or `None` if it does not fit in 32 bits.
    fn index_entry_for(&self, body: BodyLocation) -> Option<BodyIndexEntry> {
        let first_at = if self.bodies == 0 { body.at } else { self.oldest_at };
        Some(BodyIndexEntry {
            number: u32::try_from(body.sequence.checked_sub(self.first)?).ok()?,
            offset: u32::try_from(body.offset).ok()?,
            bytes: u32::try_from(body.bytes).ok()?,
            after: u32::try_from(body.at.since(first_at).as_millis()).unwrap_or(u32::MAX),
        })
    }

    /// Returns the sequence number of a client's first body at or after `from`, excluding bodies copied from
    /// an evicted segment.
    fn first_sequence_from(&self, client: &QueueClient, from: u64) -> Option<u64> {
        self.entries_from(client, from).next().map(|entry| self.first + u64::from(entry.number))
    }

    fn entries_from(&self, client: &QueueClient, from: u64) -> impl Iterator<Item = &BodyIndexEntry> {
        let from = from.saturating_sub(self.first);
        let entries = self.parts.get(client).map_or(&[][..], |part| &part.entries);
        entries[entries.partition_point(|entry| u64::from(entry.number) < from)..].iter()
    }

    /// Returns the number and total size of a client's bodies at or after `from`, excluding bodies copied
    /// from an evicted segment.
    pub(super) fn count_and_bytes_from(&self, client: &QueueClient, from: u64) -> (u64, u64) {
        self.entries_from(client, from)
            .fold((0, 0), |(bodies, bytes), entry| (bodies + 1, bytes + u64::from(entry.bytes)))
    }

    /// Returns the offset and length of a body's record.
    pub(super) fn locate(&self, client: &QueueClient, sequence: u64) -> Option<(u64, u64)> {
        let number = u32::try_from(sequence.checked_sub(self.first)?).ok()?;
        let entry = self.parts.get(client)?.find(number)?;
        Some((u64::from(entry.offset), u64::from(entry.bytes)))
    }

    /// Removes the index entries of bodies that were copied to another segment.
    pub(super) fn remove_moved_bodies(&mut self, moved: &BTreeSet<u64>) {
        let stays = |entry: &BodyIndexEntry| !moved.contains(&(self.first + u64::from(entry.number)));
        for part in self.parts.values_mut() {
            part.entries.retain(stays);
            part.rewritten.retain(stays);
        }
    }

    /// Frees unused index capacity once the segment is no longer appended to.
    pub(super) fn close(&mut self) {
        for part in self.parts.values_mut() {
            part.entries.shrink_to_fit();
            part.rewritten.shrink_to_fit();
        }
    }

    /// Returns the sorted sequence numbers of a client's bodies, each with whether the body was copied from
    /// an evicted segment.
    pub(super) fn sequence_numbers(&self, client: &QueueClient) -> Vec<(u64, bool)> {
        let Some(part) = self.parts.get(client) else { return Vec::new() };
        let sequence_of = |entry: &BodyIndexEntry| self.first + u64::from(entry.number);
        let originals = part.entries.iter().map(|entry| (sequence_of(entry), false));
        let copies = part.rewritten.iter().map(|entry| (sequence_of(entry), true));
        let mut numbers: Vec<(u64, bool)> = originals.chain(copies).collect();
        numbers.sort_unstable();
        numbers
    }
}

/// Returns the sequence number of a client's first body at or after `from`, across all segments.
pub(super) fn find_first_sequence(
    segments: &VecDeque<Segment>,
    client: &QueueClient,
    from: u64,
) -> Option<u64> {
    let start = segments.partition_point(|segment| segment.last < from);
    segments.range(start..).find_map(|segment| segment.first_sequence_from(client, from))
}
