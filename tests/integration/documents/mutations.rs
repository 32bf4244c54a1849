//! Mutates every byte of every envelope, one at a time. Each result must either be rejected or decode to the
//! same body and signers.

use super::verifiers::{DocumentFiles, VerifierInput, library_accepts};
use crate::harness::fixture::{
    agent_key, cluster_id, committee, head_with_plan, operator_key, plan, receipt, request, root,
    signed_head, signed_plan, signed_receipt, signed_root, verified_root,
};
use quorate_documents::{
    certified::Certified,
    head::{Head, Mode},
    plan::Plan,
    receipt::VerifiedReceipt,
    root::VerifiedRoot,
};
use quorate_execute::offline::verify_documents;
use quorate_knowledge::operator_request::VerifiedOperatorRequest;
use quorate_types::{Digest, Envelope, KeyId};

/// The body digest and signers of an accepted envelope.
#[derive(Clone, Debug, PartialEq, Eq)]
struct EnvelopeContent {
    body: Digest,
    signers: Vec<KeyId>,
}

/// A function that mutates bytes at a given offset.
type ByteMutation = fn(&[u8], usize) -> Vec<u8>;

const MUTATIONS: [(&str, ByteMutation); 10] = [
    ("lowest bit", |bytes, at| flip_bits(bytes, at, 1)),
    ("case bit", |bytes, at| flip_bits(bytes, at, 0x20)),
    ("highest bit", |bytes, at| flip_bits(bytes, at, 0x80)),
    ("all bits", |bytes, at| flip_bits(bytes, at, 0xff)),
    ("left out", |bytes, at| [&bytes[..at], &bytes[at + 1..]].concat()),
    ("twice", |bytes, at| [&bytes[..=at], &bytes[at..]].concat()),
    ("a space before", |bytes, at| [&bytes[..at], b" ", &bytes[at..]].concat()),
    ("a zero before", |bytes, at| [&bytes[..at], b"0", &bytes[at..]].concat()),
    ("a quote before", |bytes, at| [&bytes[..at], b"\"", &bytes[at..]].concat()),
    ("cut off", |bytes, at| bytes[..at].to_vec()),
];

fn flip_bits(bytes: &[u8], at: usize, bits: u8) -> Vec<u8> {
    let mut changed = bytes.to_vec();
    changed[at] ^= bits;
    changed
}

/// Applies every mutation at every offset, and returns the number of mutated envelopes that were accepted.
fn count_accepted_mutations(envelope: &[u8], read: impl Fn(&[u8]) -> Option<EnvelopeContent>) -> usize {
    let meaning = read(envelope).expect("the envelope itself is accepted");
    let mut accepted = 0;
    for (what, change) in MUTATIONS {
        for at in 0..envelope.len() {
            if let Some(other) = read(&change(envelope, at)) {
                assert_eq!(other, meaning, "byte {at}, {what}");
                accepted += 1;
            }
        }
    }
    accepted
}

fn envelope_content(envelope: &Envelope, signers: &[KeyId]) -> EnvelopeContent {
    EnvelopeContent { body: Digest::of(envelope.unverified_body()), signers: signers.to_vec() }
}

/// Returns the number of JSON tokens in an envelope. A space can be inserted before each token, and nowhere
/// else, without changing the content.
const fn count_json_tokens(signatures: usize) -> usize {
    // The envelope has three fields of three tokens each, two commas, a list and an object. Each signature is
    // an object with two fields.
    let envelope = 13;
    envelope + signatures * 10
}

#[test]
fn no_byte_mutation_alters_an_accepted_root() {
    let read = |bytes: &[u8]| {
        let verified = VerifiedRoot::verify_first(bytes).ok()?;
        // Every signature in an accepted envelope has been verified.
        let signers: Vec<_> = verified.envelope().signatures().iter().map(|(id, _)| *id).collect();
        Some(envelope_content(verified.envelope(), &signers))
    };
    assert_eq!(count_accepted_mutations(&signed_root(&root()), read), count_json_tokens(3));
}

#[test]
fn no_byte_mutation_alters_an_accepted_head() {
    let committee = committee();
    let read = |bytes: &[u8]| {
        let verified = Certified::<Head>::verify(bytes, &committee).ok()?;
        Some(envelope_content(verified.envelope(), verified.signers()))
    };
    assert_eq!(
        count_accepted_mutations(&signed_head(&head_with_plan(7, Mode::Act, &plan())), read),
        count_json_tokens(3)
    );
}

#[test]
fn no_byte_mutation_alters_an_accepted_plan() {
    let committee = committee();
    let read = |bytes: &[u8]| {
        let verified = Certified::<Plan>::verify(bytes, &committee).ok()?;
        Some(envelope_content(verified.envelope(), verified.signers()))
    };
    assert_eq!(count_accepted_mutations(&signed_plan(&plan()), read), count_json_tokens(3));
}

#[test]
fn no_byte_mutation_alters_an_accepted_receipt() {
    let (agent, cluster) = (agent_key().public(), cluster_id(&root()));
    let read = |bytes: &[u8]| {
        let verified = VerifiedReceipt::verify(bytes, &agent, cluster).ok()?;
        Some(envelope_content(verified.envelope(), &[agent.id()]))
    };
    assert_eq!(count_accepted_mutations(&signed_receipt(&receipt()), read), count_json_tokens(1));
}

#[test]
fn no_byte_mutation_alters_an_accepted_operator_request() {
    let root = verified_root();
    let read = |bytes: &[u8]| {
        let cluster = root.committee().cluster();
        let verified =
            VerifiedOperatorRequest::verify(bytes, root.operators(), cluster, root.committee().epoch())
                .ok()?;
        assert_eq!(verified.digest(), Digest::of(verified.envelope().unverified_body()));
        Some(envelope_content(verified.envelope(), &[verified.operator().key.id()]))
    };
    assert_eq!(
        count_accepted_mutations(&request().sign(&operator_key()).to_json(), read),
        count_json_tokens(1)
    );
}

#[test]
fn the_python_verifier_agrees_with_the_library_on_mutated_bytes() {
    let good = VerifierInput::valid_documents();
    let fields: [fn(&mut VerifierInput) -> &mut Vec<u8>; 3] = [
        |documents| &mut documents.root,
        |documents| &mut documents.plan,
        |documents| documents.head.as_mut().expect("it has one"),
    ];
    let mut cases = Vec::new();
    for place in fields {
        let whole = place(&mut good.clone()).clone();
        // Mutate every third offset. Three and ten are coprime, so all ten mutations are used.
        for at in (0..whole.len()).step_by(3) {
            let (what, change) = MUTATIONS[at % MUTATIONS.len()];
            let mut documents = good.clone();
            *place(&mut documents) = change(&whole, at);
            cases.push((format!("byte {at} {what}"), documents));
        }
    }
    let documents: Vec<VerifierInput> = cases.iter().map(|(_, documents)| documents.clone()).collect();
    let python = DocumentFiles::new().python_accepts(&documents);
    assert_eq!(python.len(), cases.len());
    let mut accepted = 0;
    for ((what, documents), python) in cases.iter().zip(python) {
        assert_eq!(library_accepts(documents), python, "{what}: library and script");
        if python {
            accepted += 1;
            let verified = verify_documents(&documents.root, &documents.plan, documents.head.as_deref());
            assert_eq!(verified.expect("it was accepted").plan.document(), &plan(), "{what}");
        }
    }
    assert!(accepted > 0, "a space between two values is not a change");
}
