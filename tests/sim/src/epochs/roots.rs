//! Builds the roots of all epochs. A single owner signs any root on request.
//!
//! Invariant: members keep the same keys in all epochs.

use std::sync::LazyLock;

use crate::application::owner_key;
use quorate_documents::root::{
    EpochParameters, ROOT_TYPE, RecoveryPoint, Root, RootOwner, RootReplica, VerifiedRoot,
};
use quorate_types::{
    Digest, Envelope, Epoch, Protocol, PublicKey, ReplicaIndex, SecretKey, UnixMillis, encode_pae,
};

const OWNER: &str = "owner";

/// Returns a member's secret key.
pub(super) fn key(member: u8) -> SecretKey {
    SecretKey::from_seed(&[member + 1; 32])
}

/// The public keys of all members of any epoch, indexed by member ID.
static PUBLIC_KEYS: LazyLock<Vec<PublicKey>> =
    LazyLock::new(|| (0..10).map(|member| key(member).public()).collect());

/// Returns a member's public key.
pub(super) fn public_key(member: u8) -> &'static PublicKey {
    &PUBLIC_KEYS[usize::from(member)]
}

/// Returns the ID of the member at a replica index of a root.
pub(super) fn member_at(root: &VerifiedRoot, index: ReplicaIndex) -> Option<u8> {
    let there = root.committee().key(index)?;
    (0..).zip(&*PUBLIC_KEYS).find(|(_, key)| *key == there).map(|(member, _)| member)
}

/// Returns the member IDs in the order of the root.
pub(super) fn members_of(root: &VerifiedRoot) -> Vec<u8> {
    root.committee().replicas().filter_map(|index| member_at(root, index)).collect()
}

/// Builds the root of the first epoch with the given members.
pub(super) fn first_root(members: &[u8]) -> VerifiedRoot {
    let replicas = members.iter().map(|member| RootReplica { address: None, ..replica(*member) }).collect();
    let root = Root {
        v: 1,
        cluster: Digest::ZERO,
        epoch: Epoch::new(1),
        replicas,
        owners: vec![RootOwner { name: OWNER.to_owned(), ed25519: public_key_bytes(&owner_key()) }],
        operators: Vec::new(),
        owner_threshold: 1,
        genesis: Digest::ZERO,
        not_after: UnixMillis::new(u64::MAX),
        prev: Digest::ZERO,
        rules: None,
        protocol: Protocol::default(),
        parameters: EpochParameters::default(),
        recovery: None,
        standby: false,
    };
    VerifiedRoot::verify_first(&sign_root(&root)).expect("the owner signed the root")
}

/// Builds the signed envelope of the next root with the given members. Competing roots for one epoch differ
/// in their expiry time, `ends`.
pub(super) fn next_root_envelope(
    before: &VerifiedRoot,
    members: &[u8],
    ends: UnixMillis,
    recovery: Option<RecoveryPoint>,
) -> Vec<u8> {
    let committee = before.committee();
    sign_root(&Root {
        v: 2,
        cluster: committee.cluster(),
        epoch: committee.epoch().next(),
        replicas: members.iter().map(|member| replica(*member)).collect(),
        not_after: ends,
        prev: committee.root(),
        rules: Some(2),
        protocol: protocol_of(committee.epoch().next()),
        recovery,
        ..before.root().clone()
    })
}

/// Returns an epoch's consensus protocol. Consecutive epochs use different protocols.
fn protocol_of(epoch: Epoch) -> Protocol {
    let epoch = usize::try_from(epoch.number()).expect("the epoch number is small");
    Protocol::ALL[(epoch + 1) % Protocol::ALL.len()]
}

fn sign_root(root: &Root) -> Vec<u8> {
    let (body, owner) = (root.to_bytes(), owner_key());
    let signature = owner.sign(&encode_pae(ROOT_TYPE, &body));
    Envelope::new(ROOT_TYPE, body, vec![(owner.public().id(), signature)]).to_json()
}

fn replica(member: u8) -> RootReplica {
    let key = key(member);
    RootReplica {
        keyid: key.public().id(),
        ed25519: public_key_bytes(&key),
        owner: OWNER.to_owned(),
        address: Some(format!("10.0.0.{member}:7100")),
        api: None,
    }
}

fn public_key_bytes(key: &SecretKey) -> Digest {
    Digest::from_bytes(key.public().to_bytes())
}
