//! The keys and signed roots of a run. One owner, with one operator, runs everything.

use std::sync::LazyLock;

use quorate_documents::{
    genesis::Genesis,
    root::{EpochParameters, ROOT_TYPE, Root, RootOperator, RootOwner, RootReplica, VerifiedRoot},
    rules::Rules,
};
use quorate_types::{Digest, Envelope, Epoch, Protocol, SecretKey, UnixMillis, pae};

pub(super) const OWNER: &str = "owner";

/// The keys of the owner, the operator, the agent and the replicas. Deriving them in each run would be slow.
static KEYS: LazyLock<Vec<SecretKey>> =
    LazyLock::new(|| (1..=10).map(|seed| SecretKey::from_seed(&[seed; 32])).collect());

fn owner_key() -> &'static SecretKey {
    &KEYS[0]
}

pub(super) fn operator_key() -> &'static SecretKey {
    &KEYS[1]
}

pub(super) fn agent_key() -> &'static SecretKey {
    &KEYS[2]
}

pub(super) fn replica_key(replica: usize) -> &'static SecretKey {
    &KEYS[3 + replica]
}

pub(super) fn first(genesis: &Genesis, replicas: usize) -> VerifiedRoot {
    let raw = |key: &SecretKey| Digest::from_bytes(key.public().to_bytes());
    let replica = |key: &SecretKey| RootReplica {
        keyid: key.public().id(),
        ed25519: raw(key),
        owner: OWNER.to_owned(),
        address: None,
    };
    let operator =
        RootOperator { name: "operator".to_owned(), ed25519: raw(operator_key()), owner: OWNER.to_owned() };
    let root = Root {
        v: 1,
        cluster: Digest::ZERO,
        epoch: Epoch::new(1),
        replicas: (0..replicas).map(replica_key).map(replica).collect(),
        owners: vec![RootOwner { name: OWNER.to_owned(), ed25519: raw(owner_key()) }],
        operators: vec![operator],
        owner_threshold: 1,
        genesis: genesis.digest(),
        not_after: UnixMillis::new(u64::MAX),
        prev: Digest::ZERO,
        rules: None,
        protocol: Protocol::default(),
        parameters: EpochParameters::default(),
        recovery: None,
        standby: false,
    };
    VerifiedRoot::first(&sign(&root, 0)).expect("its owner has signed it")
}

/// Returns the envelope of the next root, with the same replicas and rules 3.
pub(super) fn next(before: &VerifiedRoot) -> Vec<u8> {
    let committee = before.committee();
    let mut root = Root {
        v: 2,
        cluster: committee.cluster(),
        epoch: committee.epoch().next(),
        prev: committee.root(),
        rules: Some(Rules::Three.number()),
        ..before.root().clone()
    };
    for (index, replica) in root.replicas.iter_mut().enumerate() {
        replica.address = Some(format!("replica-{index}.invalid:7100"));
    }
    sign(&root, root.replicas.len())
}

/// Signs a root with the keys of the owner and of so many replicas.
fn sign(root: &Root, replicas: usize) -> Vec<u8> {
    let body = root.to_bytes();
    let signers = std::iter::once(owner_key()).chain((0..replicas).map(replica_key));
    let signatures = signers.map(|key| (key.public().id(), key.sign(&pae(ROOT_TYPE, &body)))).collect();
    Envelope::new(ROOT_TYPE, body, signatures).to_json()
}
