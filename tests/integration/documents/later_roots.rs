//! Tests roots of later epochs, with every field that quorate writes.

use super::verifiers::{VerifierInput, assert_all_verifiers_return};
use crate::harness::fixture::{cluster_id, owner_keys, plan, replica_keys, root, sign_envelope, signed_plan};
use quorate_documents::{
    plan::Plan,
    root::{EpochParameters, ROOT_TYPE, RecoveryPoint, Root},
};
use quorate_types::{Digest, Epoch, Height, Millis, Protocol};

/// Returns a root of epoch 5. It lists every field, so that adding one breaks the build until this test shows
/// that `examples/verify.py` reads it.
fn later_root(protocol: Protocol, is_full: bool) -> Root {
    let Root { mut replicas, owners, operators, owner_threshold, genesis, not_after, .. } = root();
    replicas
        .iter_mut()
        .zip(7100..)
        .for_each(|(replica, port)| replica.address = Some(format!("[::1]:{port}")));
    Root {
        v: 2,
        cluster: cluster_id(&root()),
        epoch: Epoch::new(5),
        replicas,
        owners,
        operators,
        owner_threshold,
        genesis,
        not_after,
        prev: Digest::of(b"the root of epoch 4"),
        rules: Some(3),
        protocol,
        parameters: EpochParameters {
            window: is_full.then_some(Millis::from_secs(5)),
            series_limit: is_full.then_some(500),
            checkpoint_interval: is_full.then_some(256),
        },
        recovery: is_full.then_some(RecoveryPoint {
            height: Height::new(9),
            state: Digest::ZERO,
            chunks: 1,
            bytes: 9,
        }),
        standby: is_full,
    }
}

fn signed_documents(root: &Root, owners: usize, epoch: u64) -> VerifierInput {
    let signers: Vec<_> = owner_keys().into_iter().take(owners).chain(replica_keys()).collect();
    let plan = signed_plan(&Plan { epoch: Epoch::new(epoch), ..plan() });
    VerifierInput { root: sign_envelope(ROOT_TYPE, root.to_bytes(), &signers), plan, head: None }
}

#[test]
fn every_verifier_accepts_every_kind_of_root_after_the_first_epoch() {
    let kinds = Protocol::ALL.into_iter().flat_map(|protocol| [(protocol, false), (protocol, true)]);
    assert_all_verifiers_return(
        true,
        &Vec::from_iter(
            kinds.map(|kind| (format!("{kind:?}"), signed_documents(&later_root(kind.0, kind.1), 3, 5))),
        ),
    );
    let root = later_root(Protocol::Pbft, false);
    let refused = [
        ("too few owners", signed_documents(&root, 2, 5)),
        ("a plan of another epoch", signed_documents(&root, 3, 4)),
    ];
    assert_all_verifiers_return(false, &refused.map(|(what, documents)| (what.to_owned(), documents)));
    let body = String::from_utf8(root.to_bytes()).expect("JSON is UTF-8");
    let respelled = |from: &str, to: &str| {
        let sealed = sign_envelope(ROOT_TYPE, body.replacen(from, to, 1).into_bytes(), &owner_keys()[..3]);
        (to.to_owned(), VerifierInput { root: sealed, ..signed_documents(&root, 3, 5) })
    };
    let defaults = [r#""hotstuff-2""#, r#""pbft","standby":"off""#, r#""pbft","parameters":{}"#];
    assert_all_verifiers_return(false, &defaults.map(|to| respelled(r#""pbft""#, to)));
    assert_all_verifiers_return(
        true,
        &[respelled(r#""rules":3,"protocol":"pbft""#, r#""protocol":"pbft", "rules":3"#)],
    );
}
