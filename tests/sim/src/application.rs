//! A small application behind each replica: it folds committed commands into a digest, and counts epochs.
//!
//! It knows nothing of blocks' certificates and decides nothing. Invariant: equal sequences of commands give
//! equal digests, whatever the block boundaries.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_consensus::Block;
use quorate_cycle::Ending;
use quorate_documents::root::{ROOT_TYPE, Root};
use quorate_types::{Digest, Envelope, Epoch, Hasher, SecretKey, from_strict_json};

/// The folded state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Application {
    digest: Digest,
    commands: u64,
    /// The epoch that the next command belongs to.
    epoch: Epoch,
}

impl Default for Application {
    fn default() -> Self {
        Self { digest: Digest::ZERO, commands: 0, epoch: Epoch::new(1) }
    }
}

impl Application {
    /// Folds a block's commands in, up to one that ends the epoch: those behind it are void. Gives that one's body.
    pub fn apply(&mut self, block: &Block) -> Option<Vec<u8>> {
        for command in block.payload().commands() {
            let mut hasher = Hasher::default();
            hasher.update(self.digest.as_bytes());
            hasher.update(command.head());
            hasher.update(command.body());
            self.digest = hasher.finish();
            self.commands += 1;
            if ends(command.body(), self.epoch) {
                self.epoch = self.epoch.next();
                return Some(command.body().to_vec());
            }
        }
        None
    }

    /// The digest of all commands so far, in their order.
    #[must_use]
    pub const fn digest(&self) -> Digest {
        self.digest
    }

    /// The epoch that the next command belongs to.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// How many commands there were.
    #[must_use]
    pub const fn commands(&self) -> u64 {
        self.commands
    }
}

/// Whether a command's body is a root that ends this epoch, as the state at its end begins with it.
fn ends(body: &[u8], epoch: Epoch) -> bool {
    next_root(body).is_some_and(|root| root.epoch == epoch.next())
}

/// The root in the command that ended an epoch, if its owner has signed it.
#[must_use]
pub fn next_root(body: &[u8]) -> Option<Root> {
    let next = Envelope::from_json(&Ending::next_in(body)?).ok()?;
    next.verify(ROOT_TYPE, &[owner().public()], 1).ok()?;
    from_strict_json(next.unverified_body()).ok()
}

/// Who signs roots.
#[must_use]
pub fn owner() -> SecretKey {
    SecretKey::from_seed(&[200; 32])
}
