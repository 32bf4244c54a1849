//! Table-driven tests of tampered documents: wrong signers, incomplete quorums, other epochs, clusters and
//! types, alternative encodings, and size limits.

use base64::Engine as _;

use super::verifiers::{DocumentFiles, VerifierInput, assert_all_verifiers_return, library_accepts};
use crate::harness::fixture::{
    agent_key, cluster_id, head_with_plan, operator_key, owner_keys, plan, receipt, replica_keys, request,
    root, sign_envelope, signed_head, signed_plan, signed_receipt, signed_root, verified_root,
};
use quorate_documents::{
    head::{HEAD_TYPE, Mode},
    plan::{PLAN_TYPE, Plan},
    receipt::{RECEIPT_TYPE, Receipt, VerifiedReceipt},
    root::{ROOT_TYPE, Root, RootOperator},
};
use quorate_knowledge::operator_request::{OPERATOR_REQUEST_TYPE, OperatorRequest, VerifiedOperatorRequest};
use quorate_types::{
    Digest, Envelope, Epoch, MAX_DOCUMENT_BYTES, MAX_ENVELOPE_BYTES, SecretKey, Signature, encode_pae,
};

type Cases = Vec<(String, VerifierInput)>;

fn to_named_cases<const N: usize>(cases: [(&str, VerifierInput); N]) -> Cases {
    cases.map(|(what, documents)| (what.to_owned(), documents)).into()
}

/// Returns the valid documents with the plan's envelope replaced.
fn documents_with_plan(envelope: Vec<u8>) -> VerifierInput {
    VerifierInput { plan: envelope, ..VerifierInput::valid_documents() }
}

/// Returns a modified root with a matching plan and head, so that only the modification can cause a
/// rejection.
fn documents_with_modified_root(change: impl FnOnce(&mut Root)) -> VerifierInput {
    let mut root = root();
    change(&mut root);
    let plan = Plan { cluster: cluster_id(&root), ..plan() };
    let head = signed_head(&head_with_plan(7, Mode::Act, &plan));
    VerifierInput { root: signed_root(&root), plan: signed_plan(&plan), head: Some(head) }
}

fn add_operator(root: &mut Root, name: &str, seed: u8) {
    let key = SecretKey::from_seed(&[seed; 32]).public();
    let ed25519 = Digest::from_bytes(key.to_bytes());
    root.operators.push(RootOperator {
        name: name.to_owned(),
        ed25519,
        owner: "owner-0".to_owned(),
        scope: quorate_documents::root::OperatorScope::UNLIMITED,
    });
}

/// Returns the valid documents with `from` replaced by `to` in the plan's envelope.
fn documents_with_envelope_edit(from: &str, to: &str) -> VerifierInput {
    let text = String::from_utf8(VerifierInput::valid_documents().plan).expect("JSON is UTF-8");
    assert!(text.contains(from), "{from} does not occur in {text}");
    documents_with_plan(text.replacen(from, to, 1).into_bytes())
}

/// Returns documents with a quorum-signed plan that has this body, and a head that references it.
fn documents_with_plan_body(body: Vec<u8>) -> VerifierInput {
    let mut head = head_with_plan(7, Mode::Act, &plan());
    head.targets[0].plan = Digest::of(&body);
    VerifierInput {
        plan: sign_envelope(PLAN_TYPE, body, &replica_keys()[..3]),
        head: Some(signed_head(&head)),
        ..VerifierInput::valid_documents()
    }
}

fn documents_with_body_edit(from: &str, to: &str) -> VerifierInput {
    let text = String::from_utf8(plan().to_bytes()).expect("JSON is UTF-8");
    assert!(text.contains(from), "{from} does not occur in {text}");
    documents_with_plan_body(text.replacen(from, to, 1).into_bytes())
}

/// Returns documents whose plan body is padded with spaces to `bytes` bytes.
fn documents_with_padded_plan(bytes: usize) -> VerifierInput {
    let mut body = plan().to_bytes();
    body.resize(bytes, b' ');
    documents_with_plan_body(body)
}

/// Returns the string value of the first occurrence of `field` in the valid plan's envelope.
fn envelope_field(field: &str) -> String {
    let text = String::from_utf8(VerifierInput::valid_documents().plan).expect("JSON is UTF-8");
    let start = text.find(&format!("\"{field}\":\"")).expect("it has the field") + field.len() + 4;
    let end = text[start..].find('"').expect("the string ends") + start;
    text[start..end].to_owned()
}

#[test]
fn all_verifiers_accept_well_formed_documents() {
    let text = String::from_utf8(VerifierInput::valid_documents().plan).expect("JSON is UTF-8");
    let (payload, kind) = (envelope_field("payload"), envelope_field("payloadType"));
    let fields = format!("\"payload\":\"{payload}\",\"payloadType\":\"{kind}\"");
    let swapped = format!("\"payloadType\":\"{kind}\",\"payload\":\"{payload}\"");
    assert_all_verifiers_return(
        true,
        &to_named_cases([
            ("as made", VerifierInput::valid_documents()),
            ("without a head", VerifierInput { head: None, ..VerifierInput::valid_documents() }),
            (
                "all replicas signed",
                documents_with_plan(sign_envelope(PLAN_TYPE, plan().to_bytes(), &replica_keys())),
            ),
            ("fields in another order", documents_with_envelope_edit(&fields, &swapped)),
            ("spaces between", documents_with_plan(text.replace(',', " ,\n\t").into_bytes())),
            (
                "letters as escapes in an envelope",
                documents_with_envelope_edit("payloadType", "payload\\u0054ype"),
            ),
            ("letters as escapes in a body", documents_with_body_edit("\"seq\"", "\"s\\u0065q\"")),
            ("a verification without a bound", documents_with_body_edit("\"at_most\"", "\"ended\"")),
            ("a reason of an expression", documents_with_body_edit("\"threshold\"", "\"expression\"")),
            ("a body of the largest size", documents_with_padded_plan(MAX_DOCUMENT_BYTES)),
        ]),
    );
}

/// Returns the valid plan's first signature, and its whole envelope with the signatures in reverse order.
fn signatures_as_text() -> (String, String) {
    let text = String::from_utf8(VerifierInput::valid_documents().plan).expect("JSON is UTF-8");
    let list = text.find("[{").expect("there are signatures") + 1;
    let first = &text[list..text[list..].find("},").expect("there are several") + list + 1];
    let reversed = {
        let mut pairs: Vec<&str> = text[list..text.len() - 2].split_inclusive('}').collect();
        pairs.reverse();
        let pairs: Vec<&str> = pairs.iter().map(|pair| pair.trim_start_matches(',')).collect();
        format!("{}{}]}}", &text[..list], pairs.join(","))
    };
    (first.to_owned(), reversed)
}

#[test]
fn too_few_wrong_or_repeated_signers_are_refused() {
    let keys = replica_keys();
    let message = encode_pae(PLAN_TYPE, &plan().to_bytes());
    let by =
        |signers: &[SecretKey]| documents_with_plan(sign_envelope(PLAN_TYPE, plan().to_bytes(), signers));
    let signatures = |pairs: Vec<(Digest, Signature)>| {
        documents_with_plan(Envelope::new(PLAN_TYPE, plan().to_bytes(), pairs).to_json())
    };
    let signed = |key: &SecretKey| (key.public().id(), key.sign(&message));
    let stranger = SecretKey::from_seed(&[99; 32]);
    let (first, reversed) = signatures_as_text();
    assert_all_verifiers_return(
        false,
        &to_named_cases([
            ("a quorum minus one", by(&keys[..2])),
            ("one", by(&keys[..1])),
            ("none", by(&[])),
            ("owners", by(&owner_keys())),
            (
                "a quorum minus one and an owner",
                by(&[keys[0].clone(), keys[1].clone(), owner_keys()[0].clone()]),
            ),
            ("a quorum and a stranger", by(&[&keys[..3], std::slice::from_ref(&stranger)].concat())),
            ("more than n signatures", by(&[&keys[..], &[stranger]].concat())),
            ("one signer twice", documents_with_envelope_edit(&first, &format!("{first},{first}"))),
            (
                "one key under a second id",
                signatures(vec![
                    signed(&keys[0]),
                    signed(&keys[1]),
                    (keys[2].public().id(), keys[0].sign(&message)),
                ]),
            ),
            (
                "one key under an unknown id",
                signatures(vec![
                    signed(&keys[0]),
                    signed(&keys[1]),
                    (Digest::of(b"x"), keys[0].sign(&message)),
                ]),
            ),
            (
                "a false signature beside a quorum",
                signatures(vec![
                    signed(&keys[0]),
                    signed(&keys[1]),
                    signed(&keys[2]),
                    (keys[3].public().id(), keys[0].sign(&message)),
                ]),
            ),
            ("signatures out of order", documents_with_plan(reversed.into_bytes())),
            (
                "a signature of the body alone",
                signatures(
                    keys.iter().map(|key| (key.public().id(), key.sign(&plan().to_bytes()))).collect(),
                ),
            ),
            (
                "a signature for another type",
                signatures(
                    keys.iter()
                        .map(|key| (key.public().id(), key.sign(&encode_pae(HEAD_TYPE, &plan().to_bytes()))))
                        .collect(),
                ),
            ),
        ]),
    );
}

#[test]
fn documents_for_the_wrong_cluster_epoch_type_or_plan_are_rejected() {
    let of = |plan: Plan| documents_with_plan_body(plan.to_bytes());
    let good = VerifierInput::valid_documents();
    let head = good.head.clone().expect("it has one");
    let other_plan = Plan { desired: quorate_documents::plan::DesiredState::Slots { slots: 5 }, ..plan() };
    let kind = envelope_field("payloadType");
    assert_all_verifiers_return(
        false,
        &to_named_cases([
            ("another cluster", of(Plan { cluster: Digest::of(b"other"), ..plan() })),
            ("another epoch", of(Plan { epoch: Epoch::new(2), ..plan() })),
            ("epoch zero", of(Plan { epoch: Epoch::new(0), ..plan() })),
            ("another version", of(Plan { v: 2, ..plan() })),
            ("a head as a plan", documents_with_plan(head.clone())),
            ("a plan as a head", VerifierInput { head: Some(good.plan.clone()), ..good.clone() }),
            ("a plan as a root", VerifierInput { root: good.plan.clone(), ..good.clone() }),
            ("a receipt as a plan", documents_with_plan(signed_receipt(&receipt()))),
            (
                "a receipt that replicas signed",
                documents_with_plan(sign_envelope(RECEIPT_TYPE, receipt().to_bytes(), &replica_keys())),
            ),
            (
                "a receipt's body as a plan",
                documents_with_plan(sign_envelope(PLAN_TYPE, receipt().to_bytes(), &replica_keys())),
            ),
            ("the type in capitals", documents_with_envelope_edit(&kind, &kind.to_uppercase())),
            ("the type with a parameter", documents_with_envelope_edit(&kind, &format!("{kind};v=1"))),
            (
                "the head of another plan",
                VerifierInput {
                    head: Some(signed_head(&head_with_plan(7, Mode::Act, &other_plan))),
                    ..good.clone()
                },
            ),
            (
                "a root of another cluster",
                VerifierInput {
                    root: {
                        let mut other = root();
                        other.genesis = Digest::of(b"other");
                        sign_envelope(ROOT_TYPE, other.to_bytes(), &owner_keys())
                    },
                    ..good
                },
            ),
        ]),
    );
}

#[test]
fn non_canonical_envelope_encodings_are_rejected() {
    let (payload, sig, keyid) = (envelope_field("payload"), envelope_field("sig"), envelope_field("keyid"));
    let engine = base64::engine::general_purpose::STANDARD;
    let signature = engine.decode(&sig).expect("it is base64");
    // The base64 of a 64-byte signature ends in a group of two characters. The last one has four unused bits.
    assert!(sig.ends_with("=="));
    let next = |char: char| char::from(char as u8 + 1);
    let last = sig.chars().rev().nth(2).expect("it is long");
    let trailing_bits = format!("{}{}==", &sig[..sig.len() - 3], next(last));
    let too_long = engine.encode([&signature[..], &[0]].concat());
    let other_alphabet = |text: &str| text.replace('+', "-").replace('/', "_");
    assert_ne!(other_alphabet(&sig), sig, "another seed is needed");
    assert_all_verifiers_return(
        false,
        &to_named_cases([
            ("no padding", documents_with_envelope_edit(&sig, sig.trim_end_matches('='))),
            ("more padding", documents_with_envelope_edit(&sig, &format!("{sig}===="))),
            ("trailing bits", documents_with_envelope_edit(&sig, &trailing_bits)),
            ("the alphabet of URLs", documents_with_envelope_edit(&sig, &other_alphabet(&sig))),
            (
                "a line break in base64",
                documents_with_envelope_edit(&payload, &format!("{}\\n{}", &payload[..64], &payload[64..])),
            ),
            ("a space in base64", documents_with_envelope_edit(&payload, &format!("{payload} "))),
            ("63 bytes of signature", documents_with_envelope_edit(&sig, &engine.encode(&signature[..63]))),
            ("65 bytes of signature", documents_with_envelope_edit(&sig, &too_long)),
            ("no signature bytes", documents_with_envelope_edit(&sig, "")),
            ("a keyid in capitals", documents_with_envelope_edit(&keyid, &keyid.to_uppercase())),
            ("a keyid with a space", documents_with_envelope_edit(&keyid, &format!("{keyid} "))),
            ("half a keyid", documents_with_envelope_edit(&keyid, &keyid[..32])),
            ("an unknown field", documents_with_envelope_edit("{\"payload\"", "{\"more\":1,\"payload\"")),
            (
                "an unknown field of a signature",
                documents_with_envelope_edit("{\"keyid\"", "{\"more\":1,\"keyid\""),
            ),
            ("a field twice", documents_with_envelope_edit("{\"payload\"", "{\"payload\":\"\",\"payload\"")),
            (
                "a field twice, spelled with an escape",
                documents_with_envelope_edit("{\"payload\"", "{\"payl\\u006fad\":\"\",\"payload\""),
            ),
            (
                "a keyid twice in a signature",
                documents_with_envelope_edit("{\"keyid\"", "{\"keyid\":\"\",\"keyid\""),
            ),
            ("a missing field", documents_with_envelope_edit("\"payloadType\"", "\"payloadtype\"")),
            (
                "null signatures",
                documents_with_plan(
                    format!(
                        "{{\"payload\":\"{payload}\",\"payloadType\":\"{PLAN_TYPE}\",\"signatures\":null}}"
                    )
                    .into_bytes(),
                ),
            ),
            (
                "an array for the envelope",
                documents_with_plan(format!("[\"{payload}\",\"{PLAN_TYPE}\",[]]").into_bytes()),
            ),
            (
                "two values",
                documents_with_plan(
                    [VerifierInput::valid_documents().plan, VerifierInput::valid_documents().plan].concat(),
                ),
            ),
            ("nothing", documents_with_plan(Vec::new())),
            (
                "bytes that are not UTF-8",
                documents_with_plan([VerifierInput::valid_documents().plan, vec![0xff]].concat()),
            ),
        ]),
    );
}

#[test]
fn a_byte_order_mark_is_skipped_in_files_but_rejected_by_the_library() {
    let (mut files, saved) = (
        DocumentFiles::new(),
        documents_with_plan([b"\xef\xbb\xbf".to_vec(), VerifierInput::valid_documents().plan].concat()),
    );
    assert_eq!(
        (library_accepts(&saved), files.cli_accepts(&saved), files.python_accepts(&[saved])),
        (false, true, vec![true])
    );
}

#[test]
fn malformed_bodies_are_rejected_even_if_signed() {
    assert_all_verifiers_return(
        false,
        &to_named_cases([
            ("an unknown field", documents_with_body_edit("{\"v\":1", "{\"more\":1,\"v\":1")),
            ("an unknown field inside", documents_with_body_edit("\"min\":1", "\"min\":1,\"more\":1")),
            ("a field twice", documents_with_body_edit("\"seq\":37", "\"seq\":37,\"seq\":37")),
            (
                "a field twice, spelled with an escape",
                documents_with_body_edit("\"seq\":37", "\"seq\":37,\"s\\u0065q\":37"),
            ),
            ("a float", documents_with_body_edit("\"seq\":37", "\"seq\":37.0")),
            ("an exponent", documents_with_body_edit("\"seq\":37", "\"seq\":37e0")),
            ("a leading zero", documents_with_body_edit("\"seq\":37", "\"seq\":037")),
            ("a plus sign", documents_with_body_edit("\"seq\":37", "\"seq\":+37")),
            ("true", documents_with_body_edit("\"seq\":37", "\"seq\":true")),
            ("null", documents_with_body_edit("\"seq\":37", "\"seq\":null")),
            ("something behind", documents_with_plan_body([plan().to_bytes(), b"{}".to_vec()].concat())),
            ("no JSON", documents_with_plan_body(b"plan".to_vec())),
        ]),
    );
}

#[test]
fn malformed_roots_and_oversized_documents_are_rejected_even_if_signed() {
    assert_all_verifiers_return(
        false,
        &to_named_cases([
            ("no owner's threshold", documents_with_modified_root(|root| root.owner_threshold = 0)),
            ("a threshold above the owners", documents_with_modified_root(|root| root.owner_threshold = 5)),
            ("two operators of one name", documents_with_modified_root(|root| add_operator(root, "ana", 81))),
            ("an operator's key twice", documents_with_modified_root(|root| add_operator(root, "bea", 31))),
            (
                "an operator with a replica's key",
                documents_with_modified_root(|root| add_operator(root, "bea", 1)),
            ),
            (
                "an operator with an owner's key",
                documents_with_modified_root(|root| add_operator(root, "bea", 11)),
            ),
            ("an operator without a name", documents_with_modified_root(|root| add_operator(root, "", 81))),
            (
                "an operator with a name of two lines",
                documents_with_modified_root(|root| add_operator(root, "b\n", 81)),
            ),
            (
                "an operator without an owner",
                documents_with_modified_root(|root| root.operators[0].owner = "owner-9".to_owned()),
            ),
            (
                "an operator's key of small order",
                documents_with_modified_root(|root| root.operators[0].ed25519 = Digest::ZERO),
            ),
            (
                "65 operators",
                documents_with_modified_root(|root| {
                    (100..164).for_each(|seed| add_operator(root, &format!("o{seed}"), seed));
                }),
            ),
            (
                "one replica's key twice",
                documents_with_modified_root(|root| root.replicas[1].ed25519 = root.replicas[0].ed25519),
            ),
            (
                "one replica twice",
                documents_with_modified_root(|root| root.replicas[1] = root.replicas[0].clone()),
            ),
            (
                "one key under two ids",
                documents_with_modified_root(|root| {
                    root.replicas[1].ed25519 = root.replicas[0].ed25519;
                    root.replicas[1].keyid = Digest::of(b"second");
                }),
            ),
            (
                "an owner's key as a replica's",
                documents_with_modified_root(|root| {
                    root.replicas[0].ed25519 = root.owners[0].ed25519;
                    root.replicas[0].keyid = Digest::of(root.owners[0].ed25519.as_bytes());
                }),
            ),
            ("epoch 2 as the first", documents_with_modified_root(|root| root.epoch = Epoch::new(2))),
            ("a body of one byte too many", documents_with_padded_plan(MAX_DOCUMENT_BYTES + 1)),
            (
                "an envelope of one byte too many",
                documents_with_plan({
                    let mut envelope = VerifierInput::valid_documents().plan;
                    envelope.resize(MAX_ENVELOPE_BYTES + 1, b' ');
                    envelope
                }),
            ),
        ]),
    );
}

#[test]
fn receipts_with_a_wrong_agent_cluster_type_or_size_are_rejected() {
    let (key, cluster) = (agent_key(), cluster_id(&root()));
    let verify = |envelope: &[u8]| VerifiedReceipt::verify(envelope, &key.public(), cluster).is_ok();
    assert!(verify(&signed_receipt(&receipt())));
    let body = receipt().to_bytes();
    let mut large = body.clone();
    large.resize(MAX_DOCUMENT_BYTES + 1, b' ');
    let stranger = SecretKey::from_seed(&[22; 32]);
    let of = |receipt: Receipt| signed_receipt(&receipt);
    let cases = [
        ("a stranger's", sign_envelope(RECEIPT_TYPE, body.clone(), std::slice::from_ref(&stranger))),
        ("the agent's and a stranger's", sign_envelope(RECEIPT_TYPE, body.clone(), &[key.clone(), stranger])),
        ("nobody's", sign_envelope(RECEIPT_TYPE, body.clone(), &[])),
        ("a quorum's", sign_envelope(RECEIPT_TYPE, body.clone(), &replica_keys())),
        ("of another type", sign_envelope(PLAN_TYPE, body, std::slice::from_ref(&key))),
        ("of another cluster", of(Receipt { cluster: Digest::of(b"other"), ..receipt() })),
        ("of another version", of(Receipt { v: 2, ..receipt() })),
        ("a byte too large", sign_envelope(RECEIPT_TYPE, large, std::slice::from_ref(&key))),
    ];
    for (what, envelope) in cases {
        assert!(!verify(&envelope), "{what}");
    }
}

#[test]
fn requests_with_a_wrong_signer_cluster_epoch_type_or_size_are_rejected() {
    let (key, root) = (operator_key(), verified_root());
    let verify = |envelope: &[u8]| {
        let (cluster, epoch) = (root.committee().cluster(), root.committee().epoch());
        VerifiedOperatorRequest::verify(envelope, root.operators(), cluster, epoch).is_ok()
    };
    assert!(verify(&request().sign(&key).to_json()));
    let body = request().to_bytes();
    let seal =
        |body: &[u8], signers: &[SecretKey]| sign_envelope(OPERATOR_REQUEST_TYPE, body.to_vec(), signers);
    let mut large = body.clone();
    large.resize(MAX_DOCUMENT_BYTES + 1, b' ');
    let text = String::from_utf8(body.clone()).expect("JSON is UTF-8");
    let changed = |from: &str, to: &str| {
        assert!(text.contains(from), "{from} does not occur in {text}");
        seal(text.replacen(from, to, 1).as_bytes(), std::slice::from_ref(&key))
    };
    let of = |request: OperatorRequest| request.sign(&key).to_json();
    let cases = [
        ("a stranger's", seal(&body, &[SecretKey::from_seed(&[22; 32])])),
        ("an owner's", seal(&body, &owner_keys()[..1])),
        ("an agent's", seal(&body, &[agent_key()])),
        ("a quorum's", seal(&body, &replica_keys())),
        ("the operator's and an owner's", seal(&body, &[key.clone(), owner_keys()[0].clone()])),
        ("nobody's", seal(&body, &[])),
        ("of another type", sign_envelope(RECEIPT_TYPE, body.clone(), std::slice::from_ref(&key))),
        ("for another cluster", of(OperatorRequest { cluster: Digest::of(b"other"), ..request() })),
        ("for another epoch", of(OperatorRequest { epoch: Epoch::new(2), ..request() })),
        ("of another version", of(OperatorRequest { v: 2, ..request() })),
        ("a byte too large", seal(&large, std::slice::from_ref(&key))),
        ("an unknown field", changed("{", "{\"more\":1,")),
        ("an unknown field inside", changed("\"mode\"", "\"more\":1,\"mode\"")),
        ("a field twice", changed("\"counter\":1", "\"counter\":1,\"counter\":1")),
        ("a float", changed("\"counter\":1", "\"counter\":1.0")),
        ("another kind", changed("\"stop\"", "\"pause\"")),
        ("another mode", changed("\"hold\"", "\"act\"")),
        ("a target twice", changed("[\"extract_pool\"]", "[\"extract_pool\",\"extract_pool\"]")),
        ("no target", changed("[\"extract_pool\"]", "[]")),
        ("another word for all", changed("[\"extract_pool\"]", "\"every\"")),
    ];
    for (what, envelope) in cases {
        assert!(!verify(&envelope), "{what}");
    }
}
