//! Commands and their memory layout.
//!
//! The commands of a batch stay in the buffer in which they were received, called a *page*. This avoids a
//! copy and allocations per command, and keeps digests that are accessed together adjacent in memory.
//! Invariant: after [`compact`], a list of commands uses at least half of each page that it keeps alive.

use borsh::{BorshDeserialize, BorshSerialize, io};
use bytes::Bytes;
use std::{collections::BTreeSet, fmt, ops::Range, sync::Arc};

use crate::limits::{MAX_COMMAND_BYTES, MAX_GOSSIP_COMMANDS};
use quorate_types::Digest;

/// The size of a borsh length prefix.
const LENGTH_BYTES: usize = 4;

/// A command for consensus to order. It consists of two opaque byte strings: a submitter-specific part
/// (`head`) and a `body` that other commands may share. Identical bodies are sent once per block.
#[derive(Clone)]
pub struct Command(CommandStorage);

#[derive(Clone)]
enum CommandStorage {
    Alone(Arc<StandaloneCommand>),
    InPage(Arc<CommandPage>, usize),
}

struct StandaloneCommand {
    head: Arc<[u8]>,
    body: Arc<[u8]>,
    digests: CommandDigests,
}

struct CommandPage {
    bytes: Bytes,
    rows: Box<[CommandPageEntry]>,
}

struct CommandPageEntry {
    head: Range<usize>,
    body: Range<usize>,
    digests: CommandDigests,
}

struct CommandDigests {
    body: Digest,
    command: Digest,
}

impl CommandPage {
    /// Creates one command for each `(head, body)` pair of ranges in `bytes`. The commands share that buffer
    /// (a page), and their digests are computed in bulk. Fails if a command is too large.
    fn build_commands(
        bytes: Bytes,
        ranges: Vec<(Range<usize>, Range<usize>)>,
    ) -> Result<Vec<Command>, CommandError> {
        ranges.iter().try_for_each(|(head, body)| check_size(head.len() + body.len()))?;
        let bodies = Vec::from_iter(ranges.iter().map(|(_, body)| &bytes[body.clone()]));
        let heads = ranges.iter().map(|(head, _)| &bytes[head.clone()]);
        let digests = CommandDigests::for_each(heads, Digest::of_each(&bodies));
        let rows = ranges.into_iter().zip(digests).map(|((head, body), digests)| CommandPageEntry {
            head,
            body,
            digests,
        });
        let page = Arc::new(Self { rows: rows.collect(), bytes });
        Ok((0..page.rows.len()).map(|row| Command(CommandStorage::InPage(Arc::clone(&page), row))).collect())
    }
}

impl CommandDigests {
    fn new(head: &[u8], body: Digest) -> Self {
        Self { body, command: Digest::of_parts(&[body.as_bytes(), head]) }
    }

    /// Computes the digests of many commands in bulk, from each command's head and the digest of its body.
    fn for_each<'a>(heads: impl Iterator<Item = &'a [u8]>, body_digests: Vec<Digest>) -> Vec<Self> {
        // Each command's digest covers its body's digest, followed by its head.
        let mut buffer = Vec::new();
        let mut ranges = Vec::with_capacity(body_digests.len());
        for (body_digest, head) in body_digests.iter().zip(heads) {
            let start = buffer.len();
            buffer.extend_from_slice(body_digest.as_bytes());
            buffer.extend_from_slice(head);
            ranges.push(start..buffer.len());
        }
        let hash_inputs = Vec::from_iter(ranges.into_iter().map(|range| &buffer[range]));
        let command_digests = Digest::of_each(&hash_inputs);
        body_digests.into_iter().zip(command_digests).map(|(body, command)| Self { body, command }).collect()
    }
}

/// The reason why a command is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// The command exceeds the maximum command size.
    #[error("the command has {got} bytes; at most {MAX_COMMAND_BYTES} are allowed")]
    TooLarge {
        /// The command's size in bytes.
        got: usize,
    },
}

impl Command {
    /// Creates a command from a head and a body. Several commands may share the same body.
    pub fn new(head: impl Into<Arc<[u8]>>, body: impl Into<Arc<[u8]>>) -> Result<Self, CommandError> {
        let head = head.into();
        let body = body.into();
        check_size(head.len() + body.len())?;
        let body_digest = Digest::of(&body);
        Ok(Self::with_body_digest(head, body, body_digest))
    }

    /// Creates commands from `(head, body)` pairs in one shared buffer. For many small commands this is much
    /// cheaper than [`Self::new`].
    pub fn new_batch(parts: &[(impl AsRef<[u8]>, impl AsRef<[u8]>)]) -> Result<Vec<Self>, CommandError> {
        let total_bytes = parts.iter().map(|(head, body)| head.as_ref().len() + body.as_ref().len()).sum();
        let mut bytes = Vec::with_capacity(total_bytes);
        let mut append = |part: &[u8]| -> Range<usize> {
            let start = bytes.len();
            bytes.extend_from_slice(part);
            start..bytes.len()
        };
        let ranges: Vec<_> =
            parts.iter().map(|(head, body)| (append(head.as_ref()), append(body.as_ref()))).collect();
        CommandPage::build_commands(bytes.into(), ranges)
    }

    pub(crate) fn with_body_digest(head: Arc<[u8]>, body: Arc<[u8]>, body_digest: Digest) -> Self {
        Self(CommandStorage::Alone(Arc::new(StandaloneCommand {
            digests: CommandDigests::new(&head, body_digest),
            head,
            body,
        })))
    }

    fn digests(&self) -> &CommandDigests {
        match &self.0 {
            CommandStorage::Alone(parts) => &parts.digests,
            CommandStorage::InPage(page, row) => &page.rows[*row].digests,
        }
    }

    /// Returns the command's header bytes, which are specific to its submitter.
    #[must_use]
    pub fn head(&self) -> &[u8] {
        match &self.0 {
            CommandStorage::Alone(parts) => &parts.head,
            CommandStorage::InPage(page, row) => &page.bytes[page.rows[*row].head.clone()],
        }
    }

    /// Returns the body, which other commands may share.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        match &self.0 {
            CommandStorage::Alone(parts) => &parts.body,
            CommandStorage::InPage(page, row) => &page.bytes[page.rows[*row].body.clone()],
        }
    }

    /// Returns the SHA-256 of the body. Compare these to find identical bodies, because thousands of commands
    /// may share a body of several megabytes.
    #[must_use]
    pub fn body_digest(&self) -> Digest {
        self.digests().body
    }

    /// Returns the command's ID: the SHA-256 of its body's digest and its header bytes.
    #[must_use]
    pub fn digest(&self) -> Digest {
        self.digests().command
    }

    /// Returns the combined size of the head and body.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        match &self.0 {
            CommandStorage::Alone(parts) => parts.head.len() + parts.body.len(),
            CommandStorage::InPage(page, row) => page.rows[*row].head.len() + page.rows[*row].body.len(),
        }
    }
}

impl PartialEq for Command {
    fn eq(&self, other: &Self) -> bool {
        // Most comparisons are between clones, for which a pointer check avoids reading memory.
        std::ptr::eq(self.digests(), other.digests()) || self.digest() == other.digest()
    }
}

impl Eq for Command {}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Command").field("head", &self.head()).field("body", &self.body()).finish()
    }
}

impl BorshSerialize for Command {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        self.head().serialize(writer)?;
        self.body().serialize(writer)
    }
}

impl BorshDeserialize for Command {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let (head, body): (Vec<u8>, Vec<u8>) = BorshDeserialize::deserialize_reader(reader)?;
        Self::new(head, body).map_err(invalid_data_error)
    }
}

/// Returns the SHA-256 of the commands' digests, in order.
pub(crate) fn digest_of_commands(commands: &[Command]) -> Digest {
    let digests: Vec<_> = commands.iter().map(|command| *command.digest().as_bytes()).collect();
    Digest::of(digests.as_flattened())
}

/// Decodes a borsh-encoded batch: the number of commands, and then each command's head and body, each with a
/// length prefix. Returns `None` unless `bytes` is exactly one valid batch.
#[must_use]
pub fn read_batch(bytes: Bytes) -> Option<Vec<Command>> {
    let u32_at = |at: usize| Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?) as usize);
    // Returns the range of the bytes that follow the length prefix at `at`.
    let part_at = |at: usize| {
        let start = at + LENGTH_BYTES;
        let end = start.checked_add(u32_at(at)?)?;
        Some(start..end)
    };
    let count = u32_at(0).filter(|count| *count <= MAX_GOSSIP_COMMANDS)?;
    let mut ranges = Vec::with_capacity(count);
    let mut end = LENGTH_BYTES;
    for _ in 0..count {
        let head = part_at(end)?;
        let body = part_at(head.end)?;
        end = body.end;
        ranges.push((head, body));
    }
    if end != bytes.len() {
        return None;
    }
    CommandPage::build_commands(bytes, ranges).ok()
}

/// Copies commands out of any shared buffer (page) of which they use less than half. Otherwise a peer could
/// keep a whole page allocated with a one-byte command.
pub(crate) fn compact(commands: &mut [Command]) {
    let is_later_in_same_page = |Command(first): &Command, Command(second): &Command| match (first, second) {
        (CommandStorage::InPage(first_page, first_row), CommandStorage::InPage(second_page, second_row)) => {
            Arc::ptr_eq(first_page, second_page) && first_row < second_row
        }
        (CommandStorage::Alone(_), _) | (_, CommandStorage::Alone(_)) => false,
    };
    // Each run has distinct commands from one page, or is a single command with its own allocation.
    for run in commands.chunk_by_mut(is_later_in_same_page) {
        let Command(CommandStorage::InPage(page, _)) = &run[0] else { continue };
        let used_bytes = page_memory_bytes(run.iter().map(Command::size_bytes).sum(), run.len());
        let page_bytes = page_memory_bytes(page.bytes.len(), page.rows.len());
        if 2 * used_bytes < page_bytes {
            for command in run {
                let own_copy = Command::with_body_digest(
                    command.head().into(),
                    command.body().into(),
                    command.body_digest(),
                );
                *command = own_copy;
            }
        }
    }
}

/// Returns the memory that these commands keep allocated, counting each shared buffer in full.
pub(crate) fn retained_memory_bytes<'a>(commands: impl Iterator<Item = &'a Command>) -> usize {
    let mut pages = BTreeSet::new();
    let held = |command: &Command| match &command.0 {
        CommandStorage::Alone(_) => command.size_bytes(),
        CommandStorage::InPage(page, _) if pages.insert(Arc::as_ptr(page)) => page.bytes.len(),
        CommandStorage::InPage(..) => 0,
    };
    commands.map(held).sum()
}

/// Returns the memory used by a shared buffer that holds `commands` commands in `bytes` bytes of data.
pub const fn page_memory_bytes(bytes: usize, commands: usize) -> usize {
    bytes + commands * size_of::<CommandPageEntry>()
}

const fn check_size(got: usize) -> Result<(), CommandError> {
    if got > MAX_COMMAND_BYTES { Err(CommandError::TooLarge { got }) } else { Ok(()) }
}

pub(crate) fn invalid_data_error(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::{any, prop, proptest};

    use super::{Command, CommandStorage, MAX_COMMAND_BYTES, compact, read_batch};

    #[test]
    fn a_batch_round_trips_and_compaction_releases_a_mostly_unused_buffer() {
        let sizes = [0, 1, 512, 4096, 4097, 20_000].repeat(5);
        let sent: Vec<_> = (0..)
            .zip(sizes)
            .map(|(number, size)| Command::new([number], vec![number; size]).unwrap())
            .collect();
        let bytes = Bytes::from(borsh::to_vec(&sent).unwrap());
        let mut read = read_batch(bytes.clone()).unwrap();
        assert_eq!((&read, borsh::to_vec(&read).unwrap()), (&sent, bytes.to_vec()));
        for (kept, in_pages) in [(30, 30), (18, 18), (12, 0)] {
            read.truncate(kept);
            compact(&mut read);
            assert_eq!(read, sent[..kept]);
            assert_eq!(
                read.iter().filter(|command| matches!(command.0, CommandStorage::InPage(..))).count(),
                in_pages
            );
        }
    }

    #[test]
    fn bulk_creation_matches_creating_commands_one_by_one() {
        let parts = [(vec![], vec![1]), (vec![2, 3], vec![]), (vec![4], vec![0; MAX_COMMAND_BYTES])];
        let each = parts.clone().map(|(head, body)| Command::new(head, body));
        for count in 0..=parts.len() {
            let expected: Result<Vec<_>, _> = each[..count].iter().cloned().collect();
            let bytes = |commands: Vec<Command>| (borsh::to_vec(&commands).unwrap(), commands);
            assert!(Command::new_batch(&parts[..count]).map(bytes) == expected.map(bytes), "{count}");
        }
    }

    proptest! {
        #[test]
        fn read_batch_matches_borsh_decoding(
            parts in prop::collection::vec((0..3_usize, 0..9_usize), 0..4),
            changes in prop::collection::vec((any::<prop::sample::Index>(), 0..12_u8), 0..2),
            length in -2..=2_isize,
        ) {
            let parts = parts.into_iter().map(|(head, body)| (vec![1_u8; head], vec![0_u8; body]));
            let mut bytes = borsh::to_vec(&Vec::from_iter(parts)).unwrap();
            for (index, byte) in changes {
                *index.get_mut(&mut bytes) = byte;
            }
            bytes.resize(bytes.len().saturating_add_signed(length), 0);
            assert_eq!(borsh::from_slice::<Vec<Command>>(&bytes).ok(), read_batch(bytes.into()));
        }
    }
}
