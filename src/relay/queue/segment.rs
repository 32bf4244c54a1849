//! [`Segment`]: a file of the queue, and where each speaker's bodies lie in it.
//!
//! It reads and writes nothing. Invariant: the spots of a speaker are in the order of their numbers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::speakers::Speaker;
use quorate_disk::Salt;
use quorate_types::{Millis, UnixMillis};

/// A file of the queue.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) number: u64,
    /// The number of the first body that may be in it.
    pub(super) first: u64,
    /// The number of the last body in it; one below the first when there is none.
    pub(super) last: u64,
    /// How much of the file counts.
    pub(super) end: u64,
    /// `None` when nothing in it can be read.
    pub(super) salt: Option<Salt>,
    pub(super) bodies: u64,
    /// The bytes of the bodies' records.
    pub(super) bytes: u64,
    pub(super) oldest_at: UnixMillis,
    pub(super) newest_at: UnixMillis,
    /// How often the disk could not read it.
    pub(super) read_failures: u32,
    /// Whose the next body is unless a note says otherwise.
    pub(super) speaker: Speaker,
    pub(super) parts: BTreeMap<Speaker, Part>,
}

/// A speaker's part of a segment.
#[derive(Debug, Default)]
pub(super) struct Part {
    /// The bytes of its records.
    pub(super) bytes: u64,
    spots: Vec<Spot>,
    /// Bodies that were written again (RELAY-13): lanes that lack them know their numbers.
    again: Vec<Spot>,
}

/// Where a body's record lies. There are as many of these in memory as bodies in the queue.
#[derive(Clone, Copy, Debug)]
struct Spot {
    /// The body's number, from the segment's first one on.
    number: u32,
    offset: u32,
    bytes: u32,
    /// How many milliseconds after the segment's first body it came.
    after: u32,
}

/// A body's record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Located {
    /// The body's number.
    pub(super) sequence: u64,
    pub(super) offset: u64,
    pub(super) bytes: u64,
    /// When the body came.
    pub(super) at: UnixMillis,
}

impl Part {
    fn find(&self, number: u32) -> Option<Spot> {
        let find = |spots: &[Spot]| {
            let place = spots.binary_search_by_key(&number, |spot| spot.number).ok()?;
            spots.get(place).copied()
        };
        find(&self.spots).or_else(|| find(&self.again))
    }
}

impl Segment {
    /// One without bodies.
    pub(super) const fn empty(number: u64, first: u64, end: u64, salt: Option<Salt>) -> Self {
        Self {
            number,
            first,
            last: first - 1,
            end,
            salt,
            bodies: 0,
            bytes: 0,
            oldest_at: UnixMillis::ZERO,
            newest_at: UnixMillis::ZERO,
            read_failures: 0,
            speaker: Speaker(None),
            parts: BTreeMap::new(),
        }
    }

    /// When a body of it came.
    pub(super) fn came_at(&self, sequence: u64) -> Option<UnixMillis> {
        let number = u32::try_from(sequence.checked_sub(self.first)?).ok()?;
        let spot = self.parts.values().find_map(|part| part.find(number))?;
        Some(self.oldest_at.plus(Millis::new(spot.after.into())))
    }

    /// Counts a body that lies behind all others. What is not such body, or lies too far behind, is in no lane's way.
    pub(super) fn add(&mut self, speaker: &Speaker, body: Located, is_again: bool) {
        let number = |number: u64| u32::try_from(number).ok();
        let first_at = if self.bodies == 0 { body.at } else { self.oldest_at };
        let after = number(body.at.since(first_at).as_millis()).unwrap_or(u32::MAX);
        let spot = body.sequence.checked_sub(self.first).and_then(number).and_then(|first| {
            Some(Spot { number: first, offset: number(body.offset)?, bytes: number(body.bytes)?, after })
        });
        let Some(spot) = spot.filter(|_| body.sequence > self.last || self.bodies == 0) else { return };
        if self.bodies == 0 {
            self.oldest_at = body.at;
        }
        self.last = body.sequence;
        self.bodies += 1;
        self.bytes += body.bytes;
        self.newest_at = self.newest_at.max(body.at);
        let part = self.parts.entry(speaker.clone()).or_default();
        part.bytes += body.bytes;
        if is_again { part.again.push(spot) } else { part.spots.push(spot) }
    }

    /// The first of a speaker's bodies from this number on; none that was written again.
    fn first_of(&self, speaker: &Speaker, from: u64) -> Option<u64> {
        self.from(speaker, from).next().map(|spot| self.first + u64::from(spot.number))
    }

    fn from(&self, speaker: &Speaker, from: u64) -> impl Iterator<Item = &Spot> {
        let from = from.saturating_sub(self.first);
        let spots = self.parts.get(speaker).map_or(&[][..], |part| &part.spots);
        spots[spots.partition_point(|spot| u64::from(spot.number) < from)..].iter()
    }

    /// How many of a speaker's bodies there are from this number on, and their bytes; none that were written again.
    pub(super) fn count_from(&self, speaker: &Speaker, from: u64) -> (u64, u64) {
        self.from(speaker, from)
            .fold((0, 0), |(bodies, bytes), spot| (bodies + 1, bytes + u64::from(spot.bytes)))
    }

    /// Where a body's record lies, and how long it is.
    pub(super) fn locate(&self, speaker: &Speaker, sequence: u64) -> Option<(u64, u64)> {
        let number = u32::try_from(sequence.checked_sub(self.first)?).ok()?;
        let spot = self.parts.get(speaker)?.find(number)?;
        Some((u64::from(spot.offset), u64::from(spot.bytes)))
    }

    /// These bodies are elsewhere now.
    pub(super) fn forget(&mut self, moved: &BTreeSet<u64>) {
        let stays = |spot: &Spot| !moved.contains(&(self.first + u64::from(spot.number)));
        for part in self.parts.values_mut() {
            part.spots.retain(stays);
            part.again.retain(stays);
        }
    }

    /// Nothing is added any more.
    pub(super) fn close(&mut self) {
        for part in self.parts.values_mut() {
            part.spots.shrink_to_fit();
            part.again.shrink_to_fit();
        }
    }

    /// The numbers of a speaker's bodies, in order, each with whether it was written again.
    pub(super) fn numbers_of(&self, speaker: &Speaker) -> Vec<(u64, bool)> {
        let Some(part) = self.parts.get(speaker) else { return Vec::new() };
        let numbered = |is_again| move |spot: &Spot| (self.first + u64::from(spot.number), is_again);
        let again = part.again.iter().map(numbered(true));
        let mut numbers: Vec<(u64, bool)> = part.spots.iter().map(numbered(false)).chain(again).collect();
        numbers.sort_unstable();
        numbers
    }
}

/// The first of a speaker's bodies from this number on, in whatever segment.
pub(super) fn first_of(segments: &VecDeque<Segment>, speaker: &Speaker, from: u64) -> Option<u64> {
    let start = segments.partition_point(|segment| segment.last < from);
    segments.range(start..).find_map(|segment| segment.first_of(speaker, from))
}
