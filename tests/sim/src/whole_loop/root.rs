//! The keys and signed roots of a run. One owner runs the whole cluster, and a second owner may own a target.
//! Each owner has one operator.

use std::sync::LazyLock;

use quorate_documents::{
    genesis::Genesis,
    root::{EpochParameters, ROOT_TYPE, Root, RootOperator, RootOwner, RootReplica, VerifiedRoot},
    rules::Rules,
};
use quorate_types::{Digest, Envelope, Epoch, Protocol, SecretKey, UnixMillis, encode_pae};

pub(super) const OWNER: &str = "owner";
pub(super) const OTHER_OWNER: &str = "other";

/// The keys of the owner, the operator, the agent, the replicas, and the other owner, operator and agent.
/// Deriving them in each run would be slow.
static KEYS: LazyLock<Vec<SecretKey>> =
    LazyLock::new(|| (1..=13).map(|seed| SecretKey::from_seed(&[seed; 32])).collect());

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

fn other_owner_key() -> &'static SecretKey {
    &KEYS[10]
}

pub(super) fn other_operator_key() -> &'static SecretKey {
    &KEYS[11]
}

pub(super) fn other_agent_key() -> &'static SecretKey {
    &KEYS[12]
}

pub(super) fn first_root(genesis: &Genesis, replicas: usize) -> VerifiedRoot {
    let raw = |key: &SecretKey| Digest::from_bytes(key.public().to_bytes());
    let replica = |key: &SecretKey| RootReplica {
        keyid: key.public().id(),
        ed25519: raw(key),
        owner: OWNER.to_owned(),
        address: None,
        api: None,
    };
    let owner = |name: &str, key| RootOwner { name: name.to_owned(), ed25519: raw(key) };
    let operator = |owner: &str, key| RootOperator {
        name: format!("{owner}-operator"),
        ed25519: raw(key),
        owner: owner.to_owned(),
        scope: quorate_documents::root::OperatorScope::UNLIMITED,
    };
    let root = Root {
        v: 1,
        cluster: Digest::ZERO,
        epoch: Epoch::new(1),
        replicas: (0..replicas).map(replica_key).map(replica).collect(),
        owners: vec![owner(OWNER, owner_key()), owner(OTHER_OWNER, other_owner_key())],
        operators: vec![operator(OWNER, operator_key()), operator(OTHER_OWNER, other_operator_key())],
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
    VerifiedRoot::verify_first(&sign(&root, 0)).expect("the owner signed the root")
}

/// Returns the envelope of the next root, with the same replicas and rules 4.
pub(super) fn next_root_envelope(before: &VerifiedRoot) -> Vec<u8> {
    let root = next_epoch_root(before);
    sign(&root, root.replicas.len())
}

/// Returns the envelope of a standby root: a pre-signed next root that switches the protocol to PBFT when the
/// cluster-wide threat level calls for it.
pub(super) fn standby_root_envelope(before: &VerifiedRoot) -> Vec<u8> {
    sign(&Root { protocol: Protocol::Pbft, standby: true, ..next_epoch_root(before) }, 0)
}

fn next_epoch_root(before: &VerifiedRoot) -> Root {
    let committee = before.committee();
    let mut root = Root {
        v: 2,
        cluster: committee.cluster(),
        epoch: committee.epoch().next(),
        prev: committee.root(),
        rules: Some(Rules::Four.number()),
        ..before.root().clone()
    };
    for (index, replica) in root.replicas.iter_mut().enumerate() {
        replica.address = Some(format!("replica-{index}.invalid:7100"));
    }
    root
}

/// Signs a root with the keys of the owners and of the first `replicas` replicas.
fn sign(root: &Root, replicas: usize) -> Vec<u8> {
    let body = root.to_bytes();
    let signers = [owner_key(), other_owner_key()].into_iter().chain((0..replicas).map(replica_key));
    let signatures =
        signers.map(|key| (key.public().id(), key.sign(&encode_pae(ROOT_TYPE, &body)))).collect();
    Envelope::new(ROOT_TYPE, body, signatures).to_json()
}
