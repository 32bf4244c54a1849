//! A minimal replicated application. It hashes committed commands into a digest and tracks the epoch.
//!
//! It ignores block certificates and makes no decisions. Invariant: equal command sequences give equal
//! digests, regardless of block boundaries.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_consensus::Block;
use quorate_cycle::EpochEndProof;
use quorate_documents::root::{ROOT_TYPE, Root};
use quorate_types::{Digest, Envelope, Epoch, Hasher, SecretKey, from_strict_json};

/// The application state: a running digest of the committed commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct DigestApplication {
    digest: Digest,
    commands: u64,
    /// The epoch that the next command belongs to.
    epoch: Epoch,
}

impl Default for DigestApplication {
    fn default() -> Self {
        Self { digest: Digest::ZERO, commands: 0, epoch: Epoch::new(1) }
    }
}

impl DigestApplication {
    /// Applies a block's commands. If a command ends the epoch, discards the later commands and returns the
    /// body of the command that ended it.
    pub fn apply(&mut self, block: &Block) -> Option<Vec<u8>> {
        for command in block.payload().commands() {
            let mut hasher = Hasher::default();
            hasher.update(self.digest.as_bytes());
            hasher.update(command.head());
            hasher.update(command.body());
            self.digest = hasher.finish();
            self.commands += 1;
            if ends_epoch(command.body(), self.epoch) {
                self.epoch = self.epoch.next();
                return Some(command.body().to_vec());
            }
        }
        None
    }

    /// Returns the digest of all commands applied so far, in order.
    #[must_use]
    pub const fn digest(&self) -> Digest {
        self.digest
    }

    /// Returns the epoch that the next command belongs to.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the number of commands applied.
    #[must_use]
    pub const fn command_count(&self) -> u64 {
        self.commands
    }
}

/// Returns whether a command body holds the root of the next epoch, encoded as in the first chunk of an
/// epoch's final snapshot.
fn ends_epoch(body: &[u8], epoch: Epoch) -> bool {
    next_root(body).is_some_and(|root| root.epoch == epoch.next())
}

/// Extracts the next root from the command that ended an epoch. Returns `None` unless the owner signed it.
#[must_use]
pub fn next_root(body: &[u8]) -> Option<Root> {
    let next = Envelope::from_json(&EpochEndProof::decode_next_root_chunk(body)?).ok()?;
    next.verify(ROOT_TYPE, &[owner_key().public()], 1).ok()?;
    from_strict_json(next.unverified_body()).ok()
}

/// Returns the owner key that signs roots.
#[must_use]
pub fn owner_key() -> SecretKey {
    SecretKey::from_seed(&[200; 32])
}
