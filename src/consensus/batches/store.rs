//! The batches that a replica keeps, and where a block's commands lie in them (rule BATCH-1).
//!
//! Only a few commands of each batch are indexed, its *anchors*; a run is found by one of them and then followed both ways. Invariant: a
//! submitter's batches push out only its own.

use borsh::{BorshDeserialize, BorshSerialize};
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use crate::{
    chain::command::{Command, digest_of_all},
    limits::{MAX_PENDING_BYTES, MAX_PENDING_COMMANDS},
};
use quorate_types::{Digest, Millis, ReplicaIndex};

/// The distance between anchors: a shorter run from the middle of a batch may be missed, and is carried then.
const ANCHOR_BYTES: usize = 32 * 1024;

/// How long a batch is kept that no block ends, as one that came after its commit: longer than the longest view.
const LIFETIME: Millis = Millis::from_secs(10);

/// Commands that follow each other both in a batch and in a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Run {
    /// The place of the first one in the block.
    pub at: u16,
    /// The batch.
    pub batch: Digest,
    /// The place of the first one in the batch.
    pub first: u16,
    /// How many they are.
    pub count: u16,
}

impl Run {
    pub(super) fn in_batch(&self) -> Range<usize> {
        usize::from(self.first)..usize::from(self.first) + usize::from(self.count)
    }
}

#[derive(Debug)]
struct Batch {
    submitter: ReplicaIndex,
    commands: Vec<Command>,
    bytes: usize,
    anchors: Vec<Digest>,
}

/// What is kept of one submitter.
#[derive(Debug, Default)]
struct Account {
    /// Oldest first, each with the end of its life.
    batches: VecDeque<(Millis, Digest)>,
    commands: usize,
    bytes: usize,
}

#[derive(Debug)]
pub(super) struct Store {
    least_bytes: usize,
    batches: BTreeMap<Digest, Batch>,
    /// By a command's digest: the first batch that had it, and its place there.
    anchors: BTreeMap<Digest, (Digest, usize)>,
    accounts: BTreeMap<ReplicaIndex, Account>,
}

impl Store {
    pub(super) const fn new(least_bytes: usize) -> Self {
        Self { least_bytes, batches: BTreeMap::new(), anchors: BTreeMap::new(), accounts: BTreeMap::new() }
    }

    pub(super) fn get(&self, batch: &Digest) -> Option<&[Command]> {
        self.batches.get(batch).map(|batch| batch.commands.as_slice())
    }

    pub(super) fn keep(&mut self, now: Millis, submitter: ReplicaIndex, commands: &[Command]) {
        let bytes = commands.iter().map(Command::size_bytes).sum();
        let digest = (bytes >= self.least_bytes.max(1)).then(|| digest_of_all(commands));
        let Some(digest) = digest.filter(|digest| !self.batches.contains_key(digest)) else { return };
        let (mut anchors, mut distance) = (Vec::new(), ANCHOR_BYTES);
        for (place, command) in commands.iter().enumerate() {
            distance += command.size_bytes();
            let is_due = distance >= ANCHOR_BYTES || place + 1 == commands.len();
            if is_due && *self.anchors.entry(command.digest()).or_insert((digest, place)) == (digest, place) {
                anchors.push(command.digest());
            }
            if is_due {
                distance = 0;
            }
        }
        self.batches.insert(digest, Batch { submitter, commands: commands.to_vec(), bytes, anchors });
        let account = self.accounts.entry(submitter).or_default();
        account.batches.push_back((now.plus(LIFETIME), digest));
        account.commands += commands.len();
        account.bytes += bytes;
        self.trim(now);
    }

    /// The runs of a block's commands, in order, each with its batch's submitter.
    pub(super) fn runs(&self, commands: &[Command]) -> Vec<(ReplicaIndex, Run)> {
        let commands = &commands[..commands.len().min(u16::MAX.into())];
        let short = |number| u16::try_from(number).expect("neither blocks nor batches are longer");
        let is_same = |(one, other): &(&Command, &Command)| one == other;
        let (mut runs, mut covered, mut next) = (Vec::new(), 0, 0);
        while let Some(command) = commands.get(next) {
            let Some((digest, place)) = self.anchors.get(&command.digest()) else {
                next += 1;
                continue;
            };
            let batch = &self.batches[digest];
            let (earlier, later) = batch.commands.split_at(*place);
            let back =
                commands[covered..next].iter().rev().zip(earlier.iter().rev()).take_while(is_same).count();
            let forth = commands[next..].iter().zip(later).take_while(is_same).count();
            let (at, first, count) = (short(next - back), short(place - back), short(back + forth));
            runs.push((batch.submitter, Run { at, batch: *digest, first, count }));
            next += forth;
            covered = next;
        }
        runs
    }

    /// Drops the batches that end in these committed commands.
    pub(super) fn forget(&mut self, now: Millis, committed: &[Command]) {
        for (_, run) in self.runs(committed) {
            if self.get(&run.batch).is_some_and(|batch| batch.len() == run.in_batch().end) {
                self.remove(&run.batch);
            }
        }
        self.trim(now);
    }

    fn trim(&mut self, now: Millis) {
        let surplus = |account: &Account| {
            let is_full = account.commands > MAX_PENDING_COMMANDS || account.bytes > MAX_PENDING_BYTES;
            account.batches.front().filter(|(ends, _)| is_full || *ends <= now).map(|(_, oldest)| *oldest)
        };
        while let Some(oldest) = self.accounts.values().find_map(surplus) {
            self.remove(&oldest);
        }
    }

    fn remove(&mut self, digest: &Digest) {
        let batch = self.batches.remove(digest).expect("only what is kept is removed");
        for anchor in &batch.anchors {
            self.anchors.remove(anchor);
        }
        let account = self.accounts.entry(batch.submitter).or_default();
        let place = account.batches.iter().position(|(_, kept)| kept == digest);
        account.batches.remove(place.expect("each batch is in its submitter's account"));
        account.commands -= batch.commands.len();
        account.bytes -= batch.bytes;
    }
}
