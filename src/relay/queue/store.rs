//! [`Queue`]: the segments, the lanes, and what is written. Reading is in `reading`, what a full queue does in `room`.
//!
//! Invariant: the end of a [`Segment`] in memory never lies behind what a sync has reported as durable.

use std::collections::VecDeque;

use super::{
    backlog::Lane,
    format::{Cursor, Kept, Note, Progress, RecordKind, SegmentHeader, encode_record},
    reading::Chunk,
    recovery::{Contents, Damage, OpenError, Recovery, file_name, read_all},
    segment::{Located, Segment},
    speakers::{Speaker, Speakers},
    told::{Dropped, LaneStatus, Outcome, QueueStatus, SpeakerProgress},
};
use quorate_disk::{Disk, DiskError, Salt};
use quorate_types::{Millis, UnixMillis};

/// The smallest bound of a queue: sixteen segments, any of which may hold one body of the largest size.
pub const LEAST_QUEUE_BYTES: u64 = 64 * 1024 * 1024;

/// A segment is a sixteenth of the bound, so that dropping the oldest one drops little, and no longer than
/// this, so that recovery holds little in memory.
pub(super) const LONGEST_SEGMENT_BYTES: u64 = 16 * 1024 * 1024;

/// How much room must be left at the start, and before bodies are taken again after a failed write: some ten
/// bodies of a busy engine. With less it would fail at once.
const ROOM_BYTES: usize = 256 * 1024;

/// What a queue is opened with.
#[derive(Clone, Debug)]
pub struct QueueConfig {
    /// The replicas' names, each once; a lane is a place in this list.
    pub replicas: Vec<String>,
    /// How many bytes the files may have together.
    pub bytes: u64,
    /// How old a body may become.
    pub max_age: Millis,
    /// Random bytes for a new queue; one that exists keeps its own.
    pub salt: Salt,
}

/// Records that are to be appended together.
#[derive(Debug, Default)]
pub(super) struct Staged {
    pub(super) bytes: Vec<u8>,
    pub(super) bodies: Vec<(Speaker, Located)>,
    /// They are bodies that the queue has already.
    pub(super) is_again: bool,
}

/// The queue.
#[derive(Debug)]
pub struct Queue<D> {
    pub(super) disk: D,
    pub(super) config: QueueConfig,
    salt: Salt,
    /// In order; the last one is appended to unless the queue is broken.
    pub(super) segments: VecDeque<Segment>,
    pub(super) lanes: Vec<Lane>,
    speakers: Speakers,
    pub(super) chunk: Chunk,
    /// The number of the next body.
    next: u64,
    /// The newest body that is durable.
    durable: u64,
    /// The number of the newest file that was tried.
    newest: u64,
    cursors_moved: bool,
    /// The same with single speakers; at the next tick a note says so.
    progress_moved: bool,
    /// Whether a segment went from the middle: that is noted with the next commit.
    pub(super) is_gap_new: bool,
    broken: Option<DiskError>,
    committed: u64,
    failures: u64,
    pub(super) read_failures: u64,
    pub(super) unreadable: Option<Damage>,
}

impl<D: Disk> Queue<D> {
    /// Reads a queue back, or begins a new one. A disk that can be read and not written leaves it broken, as
    /// [`QueueStatus::broken`] says, and is tried again at each tick.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open(mut disk: D, config: QueueConfig) -> Result<(Self, Recovery), OpenError> {
        let mut contents = read_all(&disk)?;
        make_durable(&mut disk, &contents)?;
        let mut recovery = contents.report.clone();
        let forgotten = contents.cursors.iter().filter(|(name, _)| !config.replicas.contains(name));
        recovery.forgotten = forgotten
            .map(|(name, next)| (name.clone(), bodies_from(&contents.segments, *next)))
            .filter(|(_, bodies)| *bodies > 0)
            .collect();
        let mut queue = Self {
            salt: contents.salt.unwrap_or(config.salt),
            next: contents.next,
            durable: contents.durable,
            newest: contents.newest,
            segments: std::mem::take(&mut contents.segments).into(),
            lanes: Vec::new(),
            speakers: Speakers::new(config.max_age),
            chunk: Chunk::default(),
            disk,
            config,
            cursors_moved: false,
            progress_moved: false,
            is_gap_new: false,
            broken: None,
            committed: 0,
            failures: 0,
            read_failures: 0,
            unreadable: None,
        };
        for segment in &queue.segments {
            for speaker in segment.parts.keys() {
                queue.speakers.place_of(speaker, segment.newest_at);
            }
        }
        for name in queue.config.replicas.clone() {
            let lane = queue.resume(&name, &contents);
            queue.lanes.push(lane);
        }
        recovery.lost_bodies = queue.lanes.iter().map(|lane| lane.dropped.damage).max().unwrap_or(0);
        if let Err(error) = queue.begin_segment(ROOM_BYTES) {
            queue.fail(error);
        }
        recovery.waiting = queue.lanes.iter().map(|lane| lane.lag(&queue.segments).bodies).max().unwrap_or(0);
        Ok((queue, recovery))
    }

    /// Makes bodies durable, all of them or, after an error, perhaps some (RELAY-5). Nothing but an `Ok` is an
    /// acknowledgement. The bodies are within the bounds of `format`.
    ///
    /// # Errors
    /// [`DiskError`]; nothing is taken until a [`tick`](Self::tick) has found room again (RELAY-6).
    pub fn commit(&mut self, bodies: &[Kept], now: UnixMillis) -> Result<(), DiskError> {
        if let Some(error) = &self.broken {
            return Err(error.clone());
        }
        self.write(bodies, now).map_err(|error| self.fail(error))
    }

    /// Whether a commit would fail because an earlier write did.
    #[must_use]
    pub const fn is_broken(&self) -> bool {
        self.broken.is_some()
    }

    /// Says what became of a body that a lane took.
    pub fn settle(&mut self, lane: usize, sequence: u64, outcome: Outcome) {
        let Some(lane) = self.lanes.get_mut(lane) else { return };
        if !lane.settle(sequence, outcome != Outcome::Sent) {
            return;
        }
        match outcome {
            Outcome::Sent => lane.sent += 1,
            Outcome::Refused => lane.refused += 1,
            Outcome::TooOld => lane.dropped.age += 1,
        }
        self.note_moved_cursors();
    }

    /// Takes back bodies that a lane took, to be given out when their speaker's turn comes.
    pub fn give_back(&mut self, lane: usize, sequences: &[u64]) {
        let Some(lane) = self.lanes.get_mut(lane) else { return };
        for sequence in sequences {
            lane.dropped.bytes += lane.give_back(&self.segments, *sequence);
        }
    }

    /// What time brings: old segments go, cursors that moved become durable, and a broken queue is tried.
    pub fn tick(&mut self, now: UnixMillis) {
        let oldest = now.minus(self.config.max_age);
        while self.segments.len() > 1 && self.segments[0].newest_at < oldest {
            self.drop_segment(0, |dropped| &mut dropped.age);
        }
        for lane in &mut self.lanes {
            lane.forget(|speaker| self.speakers.knows(speaker));
        }
        if self.broken.is_some() {
            // Cursors cannot be made durable, and room is wanted: a resend is the smaller evil.
            self.remove_passed();
            match self.begin_segment(ROOM_BYTES) {
                Ok(()) => self.broken = None,
                Err(error) => self.broken = Some(error),
            }
        } else if self.cursors_moved || self.progress_moved {
            // The failure is kept and shown; cursors that are not durable cost a resend.
            let _ = self.commit(&[], now);
        }
    }

    /// What the queue is called where its relay is known by it. The salt stays unknown.
    #[must_use]
    pub fn id(&self) -> String {
        let digest = self.salt.digest(b'i', &[]).to_string();
        digest[..16].to_owned()
    }

    /// How far a lane's replica is with each speaker's bodies.
    #[must_use]
    pub fn progress(&self, lane: usize) -> Vec<SpeakerProgress> {
        self.lanes.get(lane).map_or_else(Vec::new, |lane| lane.progress(self.durable + 1))
    }

    /// How things stand.
    #[must_use]
    pub fn status(&self) -> QueueStatus {
        let lane = |lane: &Lane| LaneStatus {
            lag: lane.lag(&self.segments),
            sent: lane.sent,
            refused: lane.refused,
            dropped: lane.dropped,
        };
        QueueStatus {
            lanes: self.lanes.iter().map(lane).collect(),
            bytes: self.bytes(),
            segments: self.segments.len() as u64,
            broken: self.broken.clone(),
            committed: self.committed,
            failures: self.failures,
            read_failures: self.read_failures,
            unreadable: self.unreadable.clone(),
        }
    }

    /// The newest body that is durable; lanes wait for it to grow.
    #[must_use]
    pub const fn durable(&self) -> u64 {
        self.durable
    }

    pub(super) const fn max_age(&self) -> Millis {
        self.config.max_age
    }

    pub(super) fn note_moved_cursors(&mut self) {
        (self.cursors_moved, self.progress_moved) = (true, true);
    }

    pub(super) fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.end).sum()
    }

    pub(super) fn segment_bytes(&self) -> u64 {
        (self.config.bytes / 16).min(LONGEST_SEGMENT_BYTES)
    }

    fn write(&mut self, bodies: &[Kept], now: UnixMillis) -> Result<(), DiskError> {
        self.make_room(bodies)?;
        let mut staged = Staged::default();
        for body in bodies {
            let speaker = self.speakers.place_of(&body.speaker, now);
            self.stage(&mut staged, speaker, body, now)?;
        }
        if self.cursors_moved {
            encode_record(
                &mut staged.bytes,
                RecordKind::Cursors,
                self.next,
                now,
                &self.cursors(),
                &self.salt,
            );
        }
        if (self.progress_moved && bodies.is_empty()) || self.is_gap_new {
            self.note_progress(&mut staged.bytes, now);
        }
        self.append(staged)?;
        if std::mem::take(&mut self.cursors_moved) {
            self.remove_passed();
        }
        Ok(())
    }

    /// Adds a body to what is to be appended, under the next number; what is staged goes first when the segment is full.
    pub(super) fn stage(
        &mut self,
        staged: &mut Staged,
        speaker: Speaker,
        body: &Kept,
        at: UnixMillis,
    ) -> Result<(), DiskError> {
        let mut record = Vec::new();
        encode_record(&mut record, RecordKind::Body, self.next, at, body, &self.salt);
        let is_begun = self.current().bodies > 0 || !staged.bodies.is_empty();
        let end = self.current().end + staged.bytes.len() as u64 + record.len() as u64;
        if is_begun && end > self.segment_bytes() {
            let next = Staged { is_again: staged.is_again, ..Staged::default() };
            self.append(std::mem::replace(staged, next))?;
            self.begin_segment(0)?;
        }
        let before = staged.bodies.last().map_or(&self.current().speaker, |(speaker, _)| speaker);
        if *before != speaker {
            Note::Speaker(speaker.clone()).encode(&mut staged.bytes, self.next, at, &self.salt);
        }
        let offset = self.current().end + staged.bytes.len() as u64;
        let located = Located { sequence: self.next, offset, bytes: record.len() as u64, at };
        staged.bytes.append(&mut record);
        staged.bodies.push((speaker, located));
        self.next += 1;
        Ok(())
    }

    fn current(&self) -> &Segment {
        self.segments.back().expect("a queue that is not broken has begun a segment")
    }

    /// Appends to the newest segment and makes it durable; then lanes see the bodies.
    pub(super) fn append(&mut self, staged: Staged) -> Result<(), DiskError> {
        let Staged { bytes, bodies, is_again } = staged;
        if bytes.is_empty() {
            return Ok(());
        }
        // What is written again may lie in the oldest segment still, which goes right afterwards.
        while !is_again && self.segments.len() > 1 && self.bytes() + bytes.len() as u64 > self.config.bytes {
            self.drop_segment(0, |dropped| &mut dropped.bytes);
        }
        let file = file_name(self.current().number);
        self.disk.append(&file, &bytes)?;
        self.disk.sync(&file)?;
        let current = self.segments.back_mut().expect("it was there");
        current.end += bytes.len() as u64;
        for (speaker, body) in &bodies {
            current.add(speaker, *body, is_again);
            current.speaker.clone_from(speaker);
            self.durable = body.sequence;
        }
        if !is_again {
            self.committed += bodies.len() as u64;
            for lane in &mut self.lanes {
                bodies.iter().for_each(|(speaker, body)| lane.add(speaker, *body));
            }
        }
        Ok(())
    }

    /// RELAY-2. So many bytes more must fit for it to succeed.
    fn begin_segment(&mut self, room: usize) -> Result<(), DiskError> {
        self.newest = self.newest.saturating_add(1);
        let number = self.newest;
        let header =
            SegmentHeader { segment: number, first: self.next, durable: self.durable, salt: self.salt };
        let mut bytes = header.encode();
        encode_record(
            &mut bytes,
            RecordKind::Cursors,
            self.next,
            UnixMillis::ZERO,
            &self.cursors(),
            &self.salt,
        );
        self.note_progress(&mut bytes, UnixMillis::ZERO);
        let end = bytes.len() as u64;
        bytes.resize(bytes.len() + room, 0);
        let file = file_name(number);
        self.disk.create(&file)?;
        let written = self.write_new(&file, &bytes, end);
        if written.is_err() {
            // It holds nothing; where it stays, the next start finds nothing in it.
            let _ = self.disk.remove(&file);
        }
        written?;
        if let Some(empty) = self.segments.pop_back_if(|newest| newest.bodies == 0) {
            // Lanes that stand in it go on to the next; a file that stays is as empty at the next start.
            let _ = self.disk.remove(&file_name(empty.number));
        }
        self.segments.back_mut().into_iter().for_each(Segment::close);
        self.segments.push_back(Segment::empty(number, self.next, end, Some(self.salt)));
        self.remove_passed();
        Ok(())
    }

    fn write_new(&mut self, file: &str, bytes: &[u8], end: u64) -> Result<(), DiskError> {
        self.disk.append(file, bytes)?;
        self.disk.sync(file)?;
        if end < bytes.len() as u64 {
            self.disk.truncate(file, end)?;
            self.disk.sync(file)?;
        }
        self.disk.sync_folder()
    }

    fn cursors(&self) -> Vec<Cursor> {
        let end = self.durable + 1;
        let cursor = |lane: &Lane| Cursor { replica: lane.name.clone(), next: lane.cursor(end) };
        self.lanes.iter().map(cursor).collect()
    }

    /// RELAY-14, unless the cursors say everything.
    fn note_progress(&mut self, bytes: &mut Vec<u8>, now: UnixMillis) {
        let end = self.durable + 1;
        let ahead = |lane: &Lane| {
            let (name, cursor) = (lane.name.clone(), lane.cursor(end));
            let ahead = lane.progress(end).into_iter().filter(|progress| progress.next > cursor);
            ahead
                .map(|SpeakerProgress { speaker, next, .. }| (name.clone(), speaker, next))
                .collect::<Vec<_>>()
        };
        let segments = self.segments.iter().zip(self.segments.iter().skip(1));
        let progress = Progress {
            ahead: self.lanes.iter().flat_map(ahead).collect(),
            missing: segments
                .map(|(segment, next)| (segment.last + 1, next.first))
                .filter(|(from, to)| from < to)
                .collect(),
        };
        if progress != Progress::default() {
            Note::Progress(progress).encode(bytes, self.next, now, &self.salt);
        }
        (self.progress_moved, self.is_gap_new) = (false, false);
    }

    /// RELAY-6.
    fn fail(&mut self, error: DiskError) -> DiskError {
        self.failures += 1;
        if let Some(current) = self.segments.back() {
            // If it cannot be cut, its remains are whole records of bodies that were not acknowledged, or
            // none: recovery takes the former and skips the latter.
            let _ = self.disk.truncate(&file_name(current.number), current.end);
        }
        self.broken = Some(error.clone());
        error
    }

    /// Gives a segment up; each lane counts what it had not got.
    pub(super) fn drop_segment(&mut self, place: usize, counter: impl Fn(&mut Dropped) -> &mut u64) {
        let Some(gone) = self.remove_segment(place) else { return };
        for lane in &mut self.lanes {
            let lost = lane.lose(&self.segments, &gone);
            *counter(&mut lane.dropped) += lost;
        }
        self.note_moved_cursors();
    }

    /// Removes segments that every replica has passed. The cursors that say so are durable, so that recovery
    /// does not take for damage that they are gone.
    fn remove_passed(&mut self) {
        let Some(passed) = self.passed() else { return };
        while self.segments.len() > 1 && self.segments[0].last < passed {
            self.remove_segment(0);
        }
    }

    /// The first body that some replica still lacks.
    fn passed(&self) -> Option<u64> {
        self.lanes.iter().map(|lane| lane.cursor(self.durable + 1)).min()
    }

    fn remove_segment(&mut self, place: usize) -> Option<Segment> {
        let gone = self.segments.remove(place)?;
        // A file that stays is found, and found to be passed, at the next start.
        let _ = self.disk.remove(&file_name(gone.number));
        Some(gone)
    }

    /// RELAY-9.
    fn resume(&self, name: &str, contents: &Contents) -> Lane {
        let first = self.segments.front().map_or(self.next, |segment| segment.first);
        let cursor = contents.cursors.get(name).copied().unwrap_or(first).max(first);
        let from = |speaker: &Speaker| contents.cursor_of(name, speaker, cursor);
        let mut lane = Lane::new(name.to_owned(), &self.segments, from);
        lane.dropped.damage = contents.lost_from(cursor);
        lane
    }
}

/// RELAY-8, and the cut of RELAY-7.
fn make_durable<D: Disk>(disk: &mut D, contents: &Contents) -> Result<(), DiskError> {
    if let Some(unborn) = &contents.unborn {
        disk.remove(unborn)?;
    }
    if let Some((file, end)) = &contents.torn {
        disk.truncate(file, *end)?;
    }
    for segment in &contents.segments {
        disk.sync(&file_name(segment.number))?;
    }
    disk.sync_folder()
}

fn bodies_from(segments: &[Segment], cursor: u64) -> u64 {
    let waiting = |segment: &Segment| {
        let passed = cursor.saturating_sub(segment.first);
        segment.bodies.saturating_sub(passed)
    };
    segments.iter().filter(|segment| segment.last >= cursor).map(waiting).sum()
}
