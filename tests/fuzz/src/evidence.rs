//! Fuzzes evidence verification: JSON documents as operators exchange them, encoded evidence as replicas
//! order it, and arbitrary statements signed by an offender.
//!
//! Invariant: evidence that verifies round-trips through its JSON document.

use borsh::BorshSerialize;

const PROTOCOL: u8 = Protocol::HotStuff2.number();

use crate::{
    script::FuzzScript,
    seeds::{Seed, seed},
    world::{CLUSTER, REPLICA_COUNT, replica_index, signed_envelope},
};
use quorate_knowledge::{
    conduct::{CASE_TYPE, CaseError, VerifiedCase},
    evidence::VerifiedEvidence,
    log::command::{ControlCommand, SharedBody},
};
use quorate_plan::EvidenceBundle;
use quorate_types::{
    Digest, Evidence, Protocol, SecretKey, SignedStatement, StatementKind, View, statement_bytes,
};

/// Fuzzes evidence verification. The first byte selects how the rest is used: as a JSON document, as encoded
/// evidence, as statements that one replica signs, as a plan's evidence bundle, or as the body of a signed
/// case.
pub fn fuzz_evidence(bytes: &[u8]) {
    let mut script = FuzzScript::new(bytes);
    assert!(
        VerifiedCase::verify(bytes.get(1..).unwrap_or_default(), CLUSTER.committee()).is_err(),
        "arbitrary bytes never verify as a signed case"
    );
    let read = match script.pick(5) {
        3 => return check_bundle(script.take_rest()),
        4 => return drop(sign_and_verify_case(script.take_rest())),
        0 => VerifiedEvidence::from_json(script.take_rest(), CLUSTER.committee()).ok(),
        1 => borsh::from_slice(script.take_rest()).ok().and_then(try_verify),
        _ => try_verify(generate_signed_evidence(&mut script)),
    };
    if let Some(read) = read {
        let again = VerifiedEvidence::from_json(&read.to_json(), CLUSTER.committee());
        assert_eq!(again.as_ref(), Ok(&read), "evidence round-trips");
    }
}

fn sign_and_verify_case(body: &[u8]) -> Result<VerifiedCase, CaseError> {
    let envelope = signed_envelope(CASE_TYPE, body.to_vec(), &CLUSTER.replicas[..2]);
    VerifiedCase::verify(&envelope, CLUSTER.committee())
}

/// Decodes an evidence bundle and plans from it, as `quorate plan replay` does.
fn check_bundle(bytes: &[u8]) {
    let Ok(bundle) = EvidenceBundle::from_bytes(bytes) else { return };
    assert_eq!(bundle.digest(), Digest::of(bytes), "a bundle has one encoding");
    drop(bundle.replay());
}

fn try_verify(evidence: Evidence) -> Option<VerifiedEvidence> {
    VerifiedEvidence::verify(evidence, CLUSTER.committee()).ok()
}

/// Generates evidence from statements that one replica signs. The fuzz input selects the replica and the
/// statements.
fn generate_signed_evidence(script: &mut FuzzScript<'_>) -> Evidence {
    let offender = script.pick(REPLICA_COUNT);
    let key = &CLUSTER.replicas[offender];
    if script.read_bool() {
        let mut one = || {
            let kind = u8::try_from(script.pick(8)).ok().and_then(StatementKind::from_number);
            let (kind, protocol) = (kind.unwrap_or(StatementKind::Vote), script.read_u8());
            sign(key, kind, protocol, script.read_bytes())
        };
        let (first, second) = (one(), one());
        return Evidence::from_contradiction(replica_index(offender), first, second);
    }
    let (view, block) = (View::new(script.read_u64()), Digest::of(&[script.read_u8()]));
    let certificates = script.take_rest().to_vec();
    let proposal =
        sign_value(key, StatementKind::Proposal, PROTOCOL, &(view, block, Digest::of(&certificates)));
    Evidence::InvalidCertificate { offender: replica_index(offender), proposal, certificates }
}

/// Returns evidence of two conflicting votes by one replica in one view.
pub(crate) fn double_vote(offender: usize, view: u64) -> Evidence {
    let vote = |block: &[u8]| {
        let body = (View::new(view), 1_u64, Digest::of(block));
        sign_value(&CLUSTER.replicas[offender], StatementKind::Vote, PROTOCOL, &body)
    };
    Evidence::from_contradiction(replica_index(offender), vote(b"one"), vote(b"other"))
}

/// Returns evidence of a proposal that carries invalid certificates.
pub(crate) fn invalid_certificate(offender: usize, certificates: Vec<u8>) -> Evidence {
    let body = (View::new(1), Digest::of(b"block"), Digest::of(&certificates));
    let proposal = sign_value(&CLUSTER.replicas[offender], StatementKind::Proposal, PROTOCOL, &body);
    Evidence::InvalidCertificate { offender: replica_index(offender), proposal, certificates }
}

fn sign_value(
    key: &SecretKey,
    kind: StatementKind,
    protocol: u8,
    body: &impl BorshSerialize,
) -> SignedStatement {
    sign(key, kind, protocol, &borsh::to_vec(body).expect("writing to memory does not fail"))
}

fn sign(key: &SecretKey, kind: StatementKind, protocol: u8, body: &[u8]) -> SignedStatement {
    let bytes = statement_bytes(kind, &CLUSTER.committee().domain(protocol), body);
    let signature = key.sign(&bytes);
    SignedStatement { bytes, signature }
}

/// Returns the body of a case about a replica with a proven double vote.
pub(crate) fn seeds() -> Vec<Seed> {
    let (mut state, proven) = (CLUSTER.initial_state(), ControlCommand::Evidence(double_vote(1, 1)).encode());
    drop(state.apply(&proven.head, &SharedBody::new(&proven.body)));
    let conduct = state.conduct().expect("the newest rules track conduct");
    let case = conduct.build_conduct_case(
        replica_index(1),
        CLUSTER.committee(),
        CLUSTER.root.operators(),
        state.evidence(),
    );
    let body = serde_json::to_vec(&case.expect("the replica is a member")).expect("a case is valid JSON");
    vec![seed("evidence", "case", [&[4], &*body].concat())]
}

#[cfg(test)]
mod tests {
    use super::{seeds, sign_and_verify_case};
    use crate::seeds::find_seed;

    #[test]
    fn the_case_seed_verifies_and_holds_a_proof() {
        let verified = sign_and_verify_case(&find_seed(&seeds(), "evidence", "case")[1..]).unwrap();
        assert_eq!(verified.case().proofs.len(), 1);
    }
}
