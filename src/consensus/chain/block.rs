//! Blocks and their payloads. A block is immutable. Its ID is a digest that never covers signature bytes.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::{collections::BTreeMap, sync::Arc};

use super::command::{Command, CommandError, compact, digest_of_commands, invalid_data_error};
use crate::{
    limits::{MAX_BLOCK_BYTES, MAX_BLOCK_COMMANDS, MAX_COMMAND_BYTES},
    voting::certificate::{BlockId, QuorumCertificate},
};
use quorate_types::{Digest, Height, ReplicaIndex, View};

/// The commands of a block, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Payload {
    commands: Vec<Command>,
    /// Maps the index of each command with a duplicate body to the index of the first command with that body.
    repeats: BTreeMap<usize, usize>,
    size_bytes: usize,
}

impl Payload {
    /// Creates a payload from commands. The caller must respect the limits in [`crate::limits`].
    #[must_use]
    pub fn new(mut commands: Vec<Command>) -> Self {
        compact(&mut commands);
        let repeats = find_duplicate_bodies(&commands);
        let repeated: usize = repeats.keys().map(|index| commands[*index].body().len()).sum();
        let size_bytes = commands.iter().map(Command::size_bytes).sum::<usize>() - repeated;
        Self { commands, repeats, size_bytes }
    }

    /// Returns the commands in order.
    #[must_use]
    pub fn commands(&self) -> &[Command] {
        &self.commands
    }

    /// Returns whether the payload has no commands.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Returns the total size of the commands. Identical bodies count once, as on the wire.
    #[must_use]
    pub const fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Returns the digest of the commands, which is part of the block's ID.
    #[must_use]
    pub fn digest(&self) -> Digest {
        digest_of_commands(&self.commands)
    }
}

/// Maps the index of each command that repeats an earlier body to the index of the first command with that
/// body.
fn find_duplicate_bodies(commands: &[Command]) -> BTreeMap<usize, usize> {
    // Large blocks rarely contain duplicates. Sorting digest prefixes rules them out in a tenth of the time
    // that a map takes.
    let mut prefixes: Vec<_> =
        commands.iter().map(|command| command.body_digest().first_two_u64s()[0]).collect();
    prefixes.sort_unstable();
    let are_all_distinct = prefixes.windows(2).all(|pair| pair[0] != pair[1]);
    if are_all_distinct {
        return BTreeMap::new();
    }
    let mut first_index_of_body = BTreeMap::new();
    let mut repeats = BTreeMap::new();
    for (index, command) in commands.iter().enumerate() {
        let first = *first_index_of_body.entry(command.body_digest()).or_insert(index);
        if first != index {
            repeats.insert(index, first);
        }
    }
    repeats
}

impl BorshSerialize for Payload {
    /// Writes each distinct body once, followed by one row per command with its head and the index of its
    /// body.
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        let mut bodies: Vec<&[u8]> = Vec::with_capacity(self.commands.len());
        let mut rows: Vec<(&[u8], u32)> = Vec::with_capacity(self.commands.len());
        for (index, command) in self.commands.iter().enumerate() {
            if let Some(first) = self.repeats.get(&index) {
                let (_, body_index) = rows[*first];
                rows.push((command.head(), body_index));
            } else {
                rows.push((command.head(), u32::try_from(bodies.len()).map_err(invalid_data_error)?));
                bodies.push(command.body());
            }
        }
        bodies.serialize(writer)?;
        rows.serialize(writer)
    }
}

impl BorshDeserialize for Payload {
    /// Reads the distinct bodies, then one row per command with its head and the index of its body.
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let bodies: Vec<Vec<u8>> = read_bounded_list(reader, MAX_BLOCK_COMMANDS)?;
        let rows: Vec<(Vec<u8>, u32)> = read_bounded_list(reader, MAX_BLOCK_COMMANDS)?;
        let size: usize = bodies.iter().chain(rows.iter().map(|(head, _)| head)).map(Vec::len).sum();
        if size > MAX_BLOCK_BYTES {
            return Err(invalid_data_error("the block exceeds the maximum block size"));
        }
        let bodies: Vec<(Digest, Arc<[u8]>)> =
            bodies.into_iter().map(|body| (Digest::of(&body), Arc::from(body))).collect();
        // Only accept the canonical encoding that `serialize` writes: distinct bodies, in order of first use.
        let mut bodies_used = 0;
        let mut commands = Vec::with_capacity(rows.len());
        for (head, index) in rows {
            let index = index as usize;
            let (digest, body) = bodies
                .get(index)
                .ok_or_else(|| invalid_data_error("a command refers to a body that is not in the block"))?;
            if index > bodies_used {
                return Err(invalid_data_error("command bodies are not in order of first use"));
            }
            if index == bodies_used {
                bodies_used += 1;
            }
            if head.len() + body.len() > MAX_COMMAND_BYTES {
                return Err(invalid_data_error(CommandError::TooLarge { got: head.len() + body.len() }));
            }
            commands.push(Command::with_body_digest(head.into(), Arc::clone(body), *digest));
        }
        let payload = Self::new(commands);
        let has_unused_body = bodies_used != bodies.len();
        // The payload finds repeated bodies by digest, so it counts fewer if the list has one body twice.
        let distinct_bodies = payload.commands.len() - payload.repeats.len();
        if has_unused_body || distinct_bodies != bodies_used {
            return Err(invalid_data_error("a command body is duplicated or unused"));
        }
        Ok(payload)
    }
}

/// Reads a borsh-encoded list, and rejects it before allocating if its length prefix exceeds `most`. The
/// limit is needed because a small item uses far more memory than its encoded size.
pub(crate) fn read_bounded_list<T: BorshDeserialize, R: io::Read>(
    reader: &mut R,
    most: usize,
) -> io::Result<Vec<T>> {
    let claimed = u32::deserialize_reader(reader)? as usize;
    if claimed > most {
        return Err(invalid_data_error(format!(
            "a list has {claimed} items, but at most {most} are allowed"
        )));
    }
    (0..claimed).map(|_| T::deserialize_reader(reader)).collect()
}

/// A block of commands in the consensus chain (rule HS-B1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    height: Height,
    view: View,
    proposer: ReplicaIndex,
    justify: QuorumCertificate,
    payload: Payload,
    id: BlockId,
}

/// The fields that a block's ID covers. The header is enough to locate the block in the chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ConsensusBlockHeader {
    pub height: Height,
    pub view: View,
    pub proposer: ReplicaIndex,
    /// The ID of the parent block.
    pub parent: BlockId,
    /// The view of the parent block's certificate.
    pub justify_view: View,
    /// The digest of the block's commands.
    pub payload: Digest,
}

impl ConsensusBlockHeader {
    #[must_use]
    pub fn id(&self) -> BlockId {
        Digest::of_value(self)
    }
}

impl Block {
    /// Creates a child of the block that `justify` certifies. The block is bound to a cluster and epoch
    /// through its ancestors, because each chain starts at a distinct genesis.
    #[must_use]
    pub fn new(view: View, proposer: ReplicaIndex, justify: QuorumCertificate, payload: Payload) -> Self {
        let height = justify.height.next();
        let mut block = Self { height, view, proposer, justify, payload, id: Digest::ZERO };
        block.id = block.header().id();
        block
    }

    /// Returns the header, which holds the fields that the block's ID covers.
    #[must_use]
    pub fn header(&self) -> ConsensusBlockHeader {
        ConsensusBlockHeader {
            height: self.height,
            view: self.view,
            proposer: self.proposer,
            parent: self.justify.block,
            justify_view: self.justify.view,
            payload: self.payload.digest(),
        }
    }

    /// Returns the block's ID.
    #[must_use]
    pub const fn id(&self) -> BlockId {
        self.id
    }

    /// Returns the block's distance from genesis.
    #[must_use]
    pub const fn height(&self) -> Height {
        self.height
    }

    /// Returns the view in which the block was proposed.
    #[must_use]
    pub const fn view(&self) -> View {
        self.view
    }

    /// Returns the replica that proposed the block.
    #[must_use]
    pub const fn proposer(&self) -> ReplicaIndex {
        self.proposer
    }

    /// Returns the ID of the parent block.
    #[must_use]
    pub const fn parent(&self) -> BlockId {
        self.justify.block
    }

    /// Returns the certificate of the parent block.
    #[must_use]
    pub const fn justify(&self) -> &QuorumCertificate {
        &self.justify
    }

    /// Returns the block's commands.
    #[must_use]
    pub const fn payload(&self) -> &Payload {
        &self.payload
    }

    /// Replaces the parent certificate with an equivalent one signed by another quorum. The block's ID does
    /// not change.
    #[must_use]
    pub(crate) fn with_justify(mut self, justify: QuorumCertificate) -> Self {
        debug_assert!(
            justify.certifies_same_block(&self.justify),
            "the new certificate must certify the same statement"
        );
        self.justify = justify;
        self
    }

    /// Returns the total size of the block's commands.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.payload.size_bytes()
    }
}

impl BorshSerialize for Block {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        self.view.serialize(writer)?;
        self.proposer.serialize(writer)?;
        self.justify.serialize(writer)?;
        self.payload.serialize(writer)
    }
}

impl BorshDeserialize for Block {
    /// Recomputes the block's ID, so that the sender cannot forge it.
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let view = View::deserialize_reader(reader)?;
        let proposer = ReplicaIndex::deserialize_reader(reader)?;
        let justify = QuorumCertificate::deserialize_reader(reader)?;
        let payload = Payload::deserialize_reader(reader)?;
        Ok(Self::new(view, proposer, justify, payload))
    }
}
