//! Small exhaustive models: the production core in committees of four, over every schedule within a bound.
//!
//! They prove nothing beyond their bounds, and they know neither disks nor clocks: those are the simulator's.
//! [`twins`] takes every protocol, [`breadth`] both HotStuffs, and [`pbft`] PBFT. All walk an [`automaton`],
//! which asks the core itself for each step and remembers the answer. Invariant: a model takes nothing from the
//! core's rules but its answers; what must hold is restated here.

pub mod automaton;
pub mod breadth;
pub mod pbft;
pub mod twins;

use quorate_consensus::Config;
use quorate_types::{Committee, Digest, Epoch, Protocol, ReplicaIndex, SecretKey, View};
use std::sync::Arc;

/// How many replicas a model has: the fewest of which one may be Byzantine.
pub const REPLICAS: u8 = 4;

/// How many votes decide among four of which one may lie.
const QUORUM: usize = 3;

/// The secret key of a place.
fn key(place: u8) -> SecretKey {
    SecretKey::from_seed(&[place + 1; 32])
}

fn committee(protocol: Protocol) -> Arc<Committee> {
    let members = (0..REPLICAS).map(|place| key(place).public()).collect();
    let committee = Committee::new(Digest::of(b"model"), Epoch::new(1), members);
    Arc::new(committee.expect("the keys are distinct").agreeing_by(protocol))
}

fn config(committee: &Arc<Committee>, place: u8) -> Config {
    Config::new(Arc::clone(committee), replica(place), key(place))
}

fn replica(place: u8) -> ReplicaIndex {
    ReplicaIndex::new(u16::from(place))
}

fn place(replica: ReplicaIndex) -> u8 {
    u8::try_from(replica.place()).expect("a model has four replicas")
}

/// Who leads a view, restated from the rules: each in turn.
fn leader(view: View) -> u8 {
    u8::try_from(view.number() % u64::from(REPLICAS)).expect("it is below four")
}
