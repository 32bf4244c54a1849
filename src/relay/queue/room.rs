//! What a full queue does: those who fill it lose their oldest bodies. RELAY-13.
//!
//! Invariant: a body that is spared is durable at its new place before the old one goes.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    format::{Kept, MAX_HEADER_BYTES, RECORD_HEAD_BYTES},
    segment::{Located, Segment},
    speakers::Speaker,
    store::{Queue, Staged},
};
use quorate_disk::{Disk, DiskError};

/// A body, with the lanes for which it is not settled.
struct Spared {
    speaker: Speaker,
    sequence: u64,
    lanes: Vec<usize>,
}

impl<D: Disk> Queue<D> {
    /// Drops segments until these bodies fit, and one more segment for what is spared of the next. When nobody is to be
    /// spared, appending makes the room that it needs.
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

    /// Drops the oldest closed segment that is mostly of these speakers, and spares the others.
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
        // It may have gone meanwhile, because nobody needs it any more.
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

    /// Writes again what some lane still needs of a segment, but for what these speakers sent.
    fn write_again(&mut self, number: u64, large: &BTreeSet<Speaker>) -> Result<(), DiskError> {
        let mut staged = Staged { is_again: true, ..Staged::default() };
        let mut renumbered: Vec<(Spared, Located)> = Vec::new();
        for spared in self.needed_in(number, large) {
            // What cannot be read goes with its segment, and is counted there.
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
        // In the order of the file, which is read in pieces.
        needed.sort_unstable_by_key(|spared| spared.sequence);
        needed
    }
}
