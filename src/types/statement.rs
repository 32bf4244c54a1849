//! Domain separation: the exact bytes that a replica signs for consensus and for reports.
//!
//! The bytes are `"quorate/1" 0x00`, the kind, the cluster, the epoch, the protocol, and the length-prefixed
//! body. They cover everything that a receiver uses. Documents use [`crate::encode_pae`] instead, whose
//! output starts with `DSSEv1` and so can never collide with a statement.

use borsh::BorshSerialize;

use crate::{digest::Digest, ids::Epoch};

/// The kind of a signed statement. The numbers are part of the signed bytes and must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum StatementKind {
    Proposal = 1,
    Vote = 2,
    /// A replica's timeout in a consensus view. It includes the view of the highest quorum certificate that
    /// the replica has.
    Timeout = 3,
    /// A monitor's report on one window.
    Report = 4,
    /// A signed clock reading, which a replica sends on its own rather than in a report.
    Tick = 5,
    /// A checkpoint: the state after a committed block.
    Checkpoint = 6,
    /// A replica's signature on the digest of one document, such as a plan or a head. Two endorsements of
    /// different digests for the same document prove equivocation, even without the documents.
    Endorsement = 7,
    /// PBFT prepare: the replica has received the block that the primary proposed for a height.
    Prepare = 8,
    /// PBFT commit: a quorum has prepared a block.
    Commit = 9,
    /// PBFT view change: a request for a new primary, with the replica's state for the heights above the last
    /// decided one.
    ViewChange = 10,
    /// PBFT new view: the view-change messages that justify starting a view.
    NewView = 11,
    /// A replica's counts of its peers' behaviour, up to a given window.
    Conduct = 12,
}

impl StatementKind {
    /// Returns the kind with this number, if there is one.
    #[must_use]
    pub const fn from_number(number: u8) -> Option<Self> {
        match number {
            1 => Some(Self::Proposal),
            2 => Some(Self::Vote),
            3 => Some(Self::Timeout),
            4 => Some(Self::Report),
            5 => Some(Self::Tick),
            6 => Some(Self::Checkpoint),
            7 => Some(Self::Endorsement),
            8 => Some(Self::Prepare),
            9 => Some(Self::Commit),
            10 => Some(Self::ViewChange),
            11 => Some(Self::NewView),
            12 => Some(Self::Conduct),
            _ => None,
        }
    }
}

/// The signing domain of a statement. A signature made for one cluster, epoch or protocol is invalid in any
/// other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize)]
pub struct Domain {
    /// The cluster ID: the SHA-256 digest of the first root's body.
    pub cluster: Digest,
    /// The epoch in which the statement is valid.
    pub epoch: Epoch,
    /// The consensus protocol's number, or 0 if the statement is not a consensus message.
    pub protocol: u8,
}

/// The prefix of every statement: the product name and the encoding version.
const STATEMENT_PREFIX: &[u8] = b"quorate/1\0";

/// Returns the bytes that a replica signs for a statement. They include its kind and `domain`, so that a
/// signature is not valid for another kind of statement, cluster, epoch or protocol.
#[must_use]
pub fn statement_bytes(kind: StatementKind, domain: &Domain, body: &[u8]) -> Vec<u8> {
    // The kind, cluster, epoch, protocol and body length.
    const HEADER_BYTES: usize = 1 + 32 + 8 + 1 + 8;
    let mut bytes = Vec::with_capacity(STATEMENT_PREFIX.len() + HEADER_BYTES + body.len());
    bytes.extend_from_slice(STATEMENT_PREFIX);
    bytes.push(kind as u8);
    bytes.extend_from_slice(domain.cluster.as_bytes());
    bytes.extend_from_slice(&domain.epoch.number().to_le_bytes());
    bytes.push(domain.protocol);
    bytes.extend_from_slice(&(body.len() as u64).to_le_bytes());
    bytes.extend_from_slice(body);
    bytes
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParsedStatement<'a> {
    pub kind: StatementKind,
    /// The cluster, epoch and protocol that the statement was signed for.
    pub domain: Domain,
    /// The encoded content of the statement.
    pub body: &'a [u8],
}

impl<'a> ParsedStatement<'a> {
    /// Parses the output of [`statement_bytes`]. Returns `None` for any other input.
    #[must_use]
    pub fn read(bytes: &'a [u8]) -> Option<Self> {
        let (kind, rest) = bytes.strip_prefix(STATEMENT_PREFIX)?.split_first()?;
        let (cluster, rest) = rest.split_first_chunk::<32>()?;
        let (epoch, rest) = rest.split_first_chunk::<8>()?;
        let (protocol, rest) = rest.split_first()?;
        let (length, body) = rest.split_first_chunk::<8>()?;
        let domain = Domain {
            cluster: Digest::from_bytes(*cluster),
            epoch: Epoch::new(u64::from_le_bytes(*epoch)),
            protocol: *protocol,
        };
        let kind = StatementKind::from_number(*kind)?;
        (u64::from_le_bytes(*length) == body.len() as u64).then_some(Self { kind, domain, body })
    }
}

#[cfg(test)]
mod tests {
    use super::{Domain, ParsedStatement, StatementKind, statement_bytes};
    use crate::{Digest, Epoch};

    #[test]
    fn a_statement_round_trips_and_malformed_bytes_are_rejected() {
        let domain = Domain { cluster: Digest::of(b"cluster"), epoch: Epoch::new(3), protocol: 1 };
        let bytes = statement_bytes(StatementKind::Vote, &domain, b"body");
        let read = ParsedStatement::read(&bytes).expect("it is a statement");
        assert_eq!((read.kind, read.domain, read.body), (StatementKind::Vote, domain, &b"body"[..]));
        for length in 0..bytes.len() {
            assert_eq!(ParsedStatement::read(&bytes[..length]), None, "cut after {length} bytes");
        }
        let longer = [&bytes[..], b"."].concat();
        assert_eq!(ParsedStatement::read(&longer), None, "bytes after the body");
        for number in 0..=u8::MAX {
            let kind = StatementKind::from_number(number);
            assert!(kind.is_none_or(|kind| kind as u8 == number), "kind {number}");
        }
    }
}
