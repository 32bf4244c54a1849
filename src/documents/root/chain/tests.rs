//! Tests of valid and invalid successor roots.

use super::{Roots, is_address};
use crate::{
    fixtures::{next_root, owner_keys, signed_envelope, verified_root},
    root::{ROOT_TYPE, Root, RootError, RootOwner, VerifiedRoot},
};
use quorate_types::{Digest, Envelope, Epoch, SecretKey};

fn sign_and_verify_successor(root: &Root, signers: &[SecretKey]) -> Result<VerifiedRoot, RootError> {
    let first = verified_root();
    VerifiedRoot::verify_successor(
        first.as_predecessor(),
        &signed_envelope(ROOT_TYPE, root.to_bytes(), signers),
    )
}

#[test]
fn the_next_root_needs_signatures_from_owners_of_both_epochs() {
    let (root, owners) = (next_root(), owner_keys());
    let next = sign_and_verify_successor(&root, &owners[..3]).expect("three of four have signed");
    let committee = next.committee();
    assert_eq!(
        (committee.epoch(), committee.cluster()),
        (Epoch::new(2), verified_root().committee().cluster())
    );
    assert_eq!(committee.root(), Digest::of(&root.to_bytes()));
    assert_eq!(
        sign_and_verify_successor(&root, &owners[..2]).err(),
        Some(RootError::TooFewOwners { whose: "the current", got: 2, needed: 3 })
    );
}

#[test]
fn departing_and_joining_owners_count_only_for_the_root_that_lists_them() {
    let newcomer = SecretKey::from_seed(&[99; 32]);
    let mut root = next_root();
    root.owners[3] =
        RootOwner { name: "owner-3".to_owned(), ed25519: Digest::from_bytes(newcomer.public().to_bytes()) };
    let owners = owner_keys();
    let signed = |signers: &[&SecretKey]| {
        let signers: Vec<SecretKey> = signers.iter().map(|key| (*key).clone()).collect();
        sign_and_verify_successor(&root, &signers).map(|_| ())
    };
    let [first, second, third, leaver] = [&owners[0], &owners[1], &owners[2], &owners[3]];
    assert_eq!(signed(&[first, second, third]), Ok(()));
    assert_eq!(signed(&[first, second, leaver, &newcomer]), Ok(()));
    let too_few = |whose| Err(RootError::TooFewOwners { whose, got: 2, needed: 3 });
    assert_eq!(signed(&[first, second, leaver]), too_few("the next root's"));
    assert_eq!(signed(&[first, second, &newcomer]), too_few("the current"));

    // The owners sign one at a time, as when they pass the file around.
    let (before, mut envelope) = (verified_root(), None::<Envelope>);
    for key in [leaver, &newcomer, first, second] {
        envelope = Some(
            root.sign_as_successor(before.as_predecessor(), envelope.as_ref(), key)
                .expect("the key belongs to an owner of one of the two roots"),
        );
    }
    let envelope = envelope.expect("four have signed").to_json();
    assert!(VerifiedRoot::verify_successor(before.as_predecessor(), &envelope).is_ok());
    let stranger = SecretKey::from_seed(&[98; 32]);
    assert_eq!(root.sign_as_successor(before.as_predecessor(), None, &stranger), Err(RootError::NotAnOwner));
}

#[test]
fn an_invalid_successor_root_is_rejected_even_if_signed() {
    type RootMutation = fn(&mut Root);
    let expected = Epoch::new(2);
    let cases: [(&str, RootMutation, Option<RootError>); 9] = [
        (
            "a skipped epoch",
            |root| root.epoch = Epoch::new(3),
            Some(RootError::NotTheNextEpoch { got: Epoch::new(3), expected }),
        ),
        (
            "the same epoch again",
            |root| root.epoch = Epoch::new(1),
            Some(RootError::NotTheNextEpoch { got: Epoch::new(1), expected }),
        ),
        ("another cluster", |root| root.cluster = Digest::of(b"x"), Some(RootError::OtherPredecessor)),
        ("another predecessor", |root| root.prev = Digest::of(b"x"), Some(RootError::OtherPredecessor)),
        ("another genesis", |root| root.genesis = Digest::of(b"x"), Some(RootError::OtherPredecessor)),
        ("the form of a first root", |root| root.v = 1, None),
        ("a replica without an address", |root| root.replicas[2].address = None, None),
        ("an invalid address", |root| root.replicas[2].address = Some("here".to_owned()), None),
        ("a threshold above the owners", |root| root.owner_threshold = 5, None),
    ];
    for (what, change, error) in cases {
        let mut root = next_root();
        change(&mut root);
        let refused = sign_and_verify_successor(&root, &owner_keys()).err();
        assert!(refused.is_some() && error.is_none_or(|error| refused == Some(error)), "{what}: {refused:?}");
    }
}

#[test]
fn the_chain_grows_one_root_at_a_time_and_keeps_every_epoch() {
    let mut roots = Roots::new(verified_root());
    let second = next_root();
    let envelope = signed_envelope(ROOT_TYPE, second.to_bytes(), &owner_keys());
    roots.append_successor(&envelope).expect("it follows the first");
    assert!(roots.append_successor(&envelope).is_err(), "the same root cannot be appended twice");
    let third = Root { epoch: Epoch::new(3), prev: roots.newest_root().committee().root(), ..second };
    roots
        .append_successor(&signed_envelope(ROOT_TYPE, third.to_bytes(), &owner_keys()))
        .expect("it follows the second");
    let epochs: Vec<u64> = roots.committees().map(|committee| committee.epoch().number()).collect();
    assert_eq!(epochs, [3, 2, 1]);
    assert_eq!(
        roots.root_for_epoch(Epoch::new(1)).map(|root| root.committee().root()),
        Some(verified_root().committee().root())
    );
    assert!(roots.root_for_epoch(Epoch::new(4)).is_none());
}

#[test]
fn an_address_has_a_host_and_a_port() {
    for address in ["10.0.0.1:7100", "r1.example.org:1", "[2001:db8::1]:7100"] {
        assert!(is_address(address), "{address}");
    }
    for text in ["", "r1", "r1:", ":7100", "r1:0", "r1:70000", "r 1:7100", "r1:7100\n"] {
        assert!(!is_address(text), "{text:?}");
    }
}
