//! Tests of decoding bundles and recomputing plans from them.

use super::{BundleError, EvidenceBundle, MAX_BUNDLE_BYTES};
use crate::{
    PlanningResult, plan,
    testing::{POOL, backlog_genesis, finding, genesis, policy, snapshot, target},
};
use quorate_documents::{
    finding::Symptom,
    policy::{ActionKind, Policy},
};
use quorate_types::Digest;

fn plan_for_backlog() -> PlanningResult {
    plan(&snapshot(&backlog_genesis()), &[finding("backlog", Symptom::Threshold)])
}

#[test]
fn a_plan_is_recomputed_byte_for_byte_from_its_bundle() {
    let planned = plan_for_backlog();
    let bytes = planned.bundle.as_deref().expect("it planned");
    let bundle = EvidenceBundle::from_bytes(bytes).expect("the bundle is valid");
    assert_eq!(bundle.digest(), Digest::of(bytes), "the encoding is canonical");
    assert_eq!(bundle.digest(), planned.plans[0].evidence, "the plan refers to the bundle");
    let again = bundle.replay();
    assert_eq!(again.plans[0].to_bytes(), planned.plans[0].to_bytes());
    assert_eq!(again, planned);
}

#[test]
fn a_cycle_without_a_plan_produces_no_evidence_bundle() {
    assert_eq!(plan(&snapshot(&backlog_genesis()), &[]).bundle, None);
}

#[test]
fn changing_any_byte_of_a_bundle_changes_the_evidence_digest() {
    let planned = plan_for_backlog();
    let bytes = planned.bundle.as_deref().expect("it planned");
    for at in 0..bytes.len() {
        let mut changed = bytes.to_vec();
        changed[at] ^= 1;
        if let Ok(bundle) = EvidenceBundle::from_bytes(&changed) {
            assert_ne!(bundle.digest(), planned.plans[0].evidence, "byte {at}");
            assert!(bundle.replay().plans.iter().all(|plan| plan.evidence == bundle.digest()), "byte {at}");
        }
    }
}

#[test]
fn an_invalid_bundle_is_rejected_with_the_reason() {
    let planned = plan_for_backlog();
    let bytes = planned.bundle.as_deref().expect("it planned");
    let cut = EvidenceBundle::from_bytes(&bytes[..bytes.len() - 1]);
    assert!(matches!(cut, Err(BundleError::Malformed(_))), "{cut:?}");
    let longer = EvidenceBundle::from_bytes(&[bytes, &[0]].concat());
    assert!(matches!(longer, Err(BundleError::Malformed(_))), "{longer:?}");
    let got = MAX_BUNDLE_BYTES + 1;
    assert_eq!(EvidenceBundle::from_bytes(&vec![0; got]), Err(BundleError::TooLong { got }));
    let twice: Vec<Policy> = vec![policy("same", "pool", ActionKind::AddSlots(3)); 2];
    let genesis = genesis(vec![target("pool", POOL)], twice);
    let unsound = EvidenceBundle::encode(&snapshot(&genesis), &[]);
    assert!(matches!(EvidenceBundle::from_bytes(&unsound), Err(BundleError::Genesis(_))));
}
