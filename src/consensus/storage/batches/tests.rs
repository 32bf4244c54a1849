//! Writes batches and blocks in any order, and reads the blocks back.

use proptest::prelude::{prop, proptest};

use super::{
    BATCH_ENTRY_KIND, BatchWriter, BlockOutline, OUTLINE_ENTRY_KIND, OutlineReader, read_outline_at,
};
use crate::{
    Block, Command, Payload, QuorumCertificate,
    journal::{Journal, tests::config},
};
use quorate_disk::testing::MemoryDisk;
use quorate_types::{Digest, Height, ReplicaIndex, View};

const SEGMENT_BYTES: u64 = 8_000;

fn commands(numbers: impl IntoIterator<Item = u8>) -> Vec<Command> {
    numbers.into_iter().map(|number| Command::new([number; 100], [number % 3]).unwrap()).collect()
}

fn block(commands: Vec<Command>) -> Block {
    let parent = QuorumCertificate {
        view: View::new(1),
        height: Height::ZERO,
        block: Digest::ZERO,
        signatures: Vec::new(),
    };
    Block::new(View::new(2), ReplicaIndex::new(0), parent, Payload::new(commands))
}

struct Opened {
    journal: Journal<MemoryDisk>,
    writer: BatchWriter,
    outlined: Vec<Block>,
    batch_bytes: usize,
}

impl Opened {
    fn new(disk: &MemoryDisk) -> Self {
        let mut reader = OutlineReader::default();
        let mut outlined = Vec::new();
        let mut batch_bytes = 0;
        let (journal, _) = Journal::open(disk.clone(), config(SEGMENT_BYTES), |entry| {
            if entry.kind == BATCH_ENTRY_KIND {
                batch_bytes += entry.payload.len();
                reader.add_batch(&entry).unwrap();
            } else if entry.kind == OUTLINE_ENTRY_KIND {
                outlined.push(Block::clone(&reader.read_outline(&entry).unwrap()));
            }
        })
        .unwrap();
        Self {
            journal,
            writer: BatchWriter { min_bytes: Some(0), ..reader.into_writer() },
            outlined,
            batch_bytes,
        }
    }

    fn write(&mut self, commands: &[Command]) {
        self.writer.queue(commands);
        self.writer.write_queued(&mut self.journal).unwrap();
    }

    /// Stores a block, and returns the size of its outline if it has one.
    fn store(&mut self, block: Block) -> Option<usize> {
        let Some(location) = self.writer.append_outline(&mut self.journal, &block).unwrap() else {
            self.journal.append_value(1, &block).unwrap();
            return None;
        };
        let (_, payload) = self.journal.read(location).unwrap();
        assert_eq!(read_outline_at(&self.journal, location, &payload).unwrap().as_deref(), Some(&block));
        self.outlined.push(block);
        Some(payload.len())
    }
}

#[test]
fn each_command_is_stored_once_whether_its_batch_or_its_block_comes_first() {
    let disk = MemoryDisk::default();
    let mut opened = Opened::new(&disk);
    opened.writer.queue(&commands(0..9));
    assert_eq!(opened.store(block(commands(0..3))), None);
    opened.write(&commands(3..9));
    for part in [3..6, 6..9] {
        assert!(opened.store(block(commands(part))).is_some_and(|bytes| bytes < 200));
    }
    assert_eq!(opened.writer.unused, 0);
    assert_eq!(Opened::new(&disk).batch_bytes, borsh::object_length(&commands(3..9)).unwrap());
}

#[test]
fn batches_that_are_never_proposed_fill_at_most_a_quarter_of_a_segment_across_restarts() {
    let disk = MemoryDisk::default();
    for restart in 0..10 {
        let mut opened = Opened::new(&disk);
        (0..20).for_each(|number| opened.write(&commands([20 * restart + number])));
    }
    assert!((1..=SEGMENT_BYTES / 4).contains(&(Opened::new(&disk).batch_bytes as u64)));
}

#[test]
fn an_outline_that_yields_another_block_is_rejected() {
    let mut opened = Opened::new(&MemoryDisk::default());
    opened.write(&commands(0..4));
    let location =
        opened.writer.append_outline(&mut opened.journal, &block(commands(0..2))).unwrap().unwrap();
    let mut outline: BlockOutline = borsh::from_slice(&opened.journal.read(location).unwrap().1).unwrap();
    for first in [1, 3, usize::MAX] {
        outline.runs[0].first = first;
        assert_eq!(read_outline_at(&opened.journal, location, &borsh::to_vec(&outline).unwrap()), Ok(None));
    }
}

#[test]
fn a_small_block_does_not_refer_to_a_large_batch() {
    let mut opened = Opened::new(&MemoryDisk::default());
    opened.write(&commands(0..9));
    assert_eq!(opened.store(block(commands(0..1))), None);
    assert!(opened.store(block(commands(1..9))).is_some());
}

proptest! {
    #[test]
    fn blocks_are_read_back_whatever_was_written_before(
        steps in prop::collection::vec((0..12, 0..8_u8, 0..5_u8, 0..8_u8), 0..90),
    ) {
        let disk = MemoryDisk::default();
        let mut opened = Opened::new(&disk);
        for (step, first, count, other) in steps.into_iter().chain([(0, 0, 0, 0)]) {
            let run = first..first + count;
            match step {
                0 => {
                    let before = std::mem::replace(&mut opened, Opened::new(&disk));
                    assert_eq!(opened.outlined, before.outlined);
                }
                1 => opened.writer.queue(&commands(run)),
                2..7 => opened.write(&commands(run)),
                _ => drop(opened.store(block(commands(run.chain(other..other + 3))))),
            }
        }
    }
}
