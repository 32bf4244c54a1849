//! Bounded model checking of the production consensus core: committees of four, over every schedule within a
//! bound.
//!
//! The models prove nothing beyond their bounds, and leave disks and clocks to the simulator. [`twins`]
//! covers every protocol, [`breadth`] both HotStuff variants, and [`pbft`] PBFT. All use an [`automaton`],
//! which runs the real core for each step and caches the result. Invariant: the models use only the core's
//! outputs, and implement the checked properties independently.

pub mod automaton;
pub mod breadth;
pub mod pbft;
pub mod twins;

use quorate_consensus::Config;
use quorate_types::{Committee, Digest, Epoch, Protocol, ReplicaIndex, SecretKey, View};
use std::sync::Arc;

/// The committee size in every model: the smallest that tolerates one Byzantine replica.
pub const REPLICAS: u8 = 4;

/// The quorum size for four replicas with one Byzantine.
const QUORUM: usize = 3;

/// Returns the secret key of the replica at an index.
fn key(index: u8) -> SecretKey {
    SecretKey::from_seed(&[index + 1; 32])
}

fn committee(protocol: Protocol) -> Arc<Committee> {
    let members = (0..REPLICAS).map(|index| key(index).public()).collect();
    let committee = Committee::new(Digest::of(b"model"), Epoch::new(1), members);
    Arc::new(committee.expect("the keys are distinct").with_protocol(protocol))
}

fn config(committee: &Arc<Committee>, index: u8) -> Config {
    Config::new(Arc::clone(committee), replica(index), key(index))
}

fn replica(index: u8) -> ReplicaIndex {
    ReplicaIndex::new(u16::from(index))
}

fn index_of(replica: ReplicaIndex) -> u8 {
    u8::try_from(replica.as_u16()).expect("a model has four replicas")
}

/// Returns the leader of a view. This is an independent implementation of the round-robin rule.
fn leader(view: View) -> u8 {
    u8::try_from(view.number() % u64::from(REPLICAS)).expect("it is below four")
}
