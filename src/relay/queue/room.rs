//! Frees space in a full queue by dropping the oldest bodies of the clients that fill it (RELAY-13).
//!
//! Invariant: a preserved body is durable at its new location before its old segment is deleted.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    format::{Kept, MAX_HEADER_BYTES, RECORD_HEAD_BYTES},
    segment::{Located, Segment},
    speakers::Speaker,
    store::{Queue, Staged},
};
use quorate_disk::{Disk, DiskError};

/// A body to preserve during eviction, with the indexes of the replicas that still need it.
struct Spared {
    speaker: Speaker,
    sequence: u64,
    lanes: Vec<usize>,
}

impl<D: Disk> Queue<D> {
    /// Drops segments until there is space for `bodies` plus one segment for rewriting preserved bodies. If
    /// no client qualifies for preservation, `append` frees the space instead.
    pub(super) fn make_room(&mut self, bodies: &[Kept]) -> Result<(), DiskError> {
        let bytes = |body: &Kept| (body.body.len() + 2 * MAX_HEADER_BYTES + 2 * RECORD_HEAD_BYTES) as u64;
        let needed = bodies.iter().map(bytes).sum::<u64>() + self.segment_bytes();
        for _ in 0..self.segments.len() {
            if bodies.is_empty() || self.segments.len() < 3 || self.bytes() + needed <= self.config.bytes {
                break;
            }
            let all = self.speakers_bytes();
            let equal = all.values().sum::<u64>() / (all.len() as u64).max(1);
            let is_large =
                |(speaker, bytes): (&&Speaker, &u64)| (2 * bytes >= equal).then(|| (*speaker).clone());
            let large: BTreeSet<Speaker> = all.iter().filter_map(is_large).collect();
            if large.len() == all.len() {
                break;
            }
            self.drop_one_of(&large)?;
        }
        Ok(())
    }

    /// Drops the oldest closed segment that mostly holds bodies of the `large` clients, and preserves the
    /// bodies of the other clients.
    fn drop_one_of(&mut self, large: &BTreeSet<Speaker>) -> Result<(), DiskError> {
        let is_mostly_large = |segment: &&Segment| {
            let parts = segment.parts.iter().filter(|(speaker, _)| large.contains(speaker));
            2 * parts.map(|(_, part)| part.bytes).sum::<u64>() >= segment.bytes
        };
        let mut closed = self.segments.iter().take(self.segments.len() - 1);
        let Some(number) =
            closed.find(is_mostly_large).or(self.segments.front()).map(|segment| segment.number)
        else {
            return Ok(());
        };
        self.write_again(number, large)?;
        // The segment may already be gone, because no replica needed it any more.
        if let Some(place) = self.segments.iter().position(|segment| segment.number == number) {
            self.drop_segment(place, |dropped| &mut dropped.bytes);
            self.is_gap_new |= place > 0;
        }
        Ok(())
    }

    fn speakers_bytes(&self) -> BTreeMap<&Speaker, u64> {
        let mut all: BTreeMap<&Speaker, u64> = BTreeMap::new();
        for (speaker, part) in self.segments.iter().flat_map(|segment| &segment.parts) {
            *all.entry(speaker).or_default() += part.bytes;
        }
        all
    }

    /// Rewrites the bodies of a segment that a replica still needs, except those of the `large` clients.
    fn write_again(&mut self, number: u64, large: &BTreeSet<Speaker>) -> Result<(), DiskError> {
        let mut staged = Staged { is_again: true, ..Staged::default() };
        let mut renumbered: Vec<(Spared, Located)> = Vec::new();
        for spared in self.needed_in(number, large) {
            // An unreadable body is dropped and counted with its segment.
            let Ok((_, Some((at, kept)))) = self.read_body(&spared.speaker, spared.sequence) else {
                continue;
            };
            self.stage(&mut staged, spared.speaker.clone(), &kept, at)?;
            let located = staged.bodies.last().map(|(_, located)| *located);
            renumbered.extend(located.map(|located| (spared, located)));
        }
        self.append(staged)?;
        for (Spared { speaker, sequence, lanes }, located) in &renumbered {
            for lane in lanes {
                self.lanes[*lane].renumber(speaker, *sequence, *located);
            }
        }
        let moved = renumbered.iter().map(|(spared, _)| spared.sequence).collect();
        if let Some(segment) = self.segments.iter_mut().find(|segment| segment.number == number) {
            segment.forget(&moved);
        }
        Ok(())
    }

    fn needed_in(&self, number: u64, large: &BTreeSet<Speaker>) -> Vec<Spared> {
        let Some(segment) = self.segments.iter().find(|segment| segment.number == number) else {
            return Vec::new();
        };
        let mut needed = Vec::new();
        for speaker in segment.parts.keys().filter(|speaker| !large.contains(speaker)) {
            for (sequence, is_again) in segment.numbers_of(speaker) {
                let lanes = self.lanes.iter().enumerate();
                let needing = lanes.filter(|(_, lane)| lane.needs(speaker, sequence, is_again));
                let lanes: Vec<usize> = needing.map(|(lane, _)| lane).collect();
                if !lanes.is_empty() {
                    needed.push(Spared { speaker: speaker.clone(), sequence, lanes });
                }
            }
        }
        // Sort in file order, because the file is read in chunks.
        needed.sort_unstable_by_key(|spared| spared.sequence);
        needed
    }
}
