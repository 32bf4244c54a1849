//! Every case is checked twice: by this crate and by `examples/verify.py`, which shares no code with it. They
//! must agree, or agents written in other languages would accept documents that ours reject.

use std::{fs, path::Path, process::Command};

use super::{DocumentsRefusal, verify_documents};
use quorate_documents::{
    fixtures::{
        certified_head, certified_plan, head, head_listing_plan, owner_keys, plan, replica_keys, root,
        signed_envelope,
    },
    head::{HEAD_TYPE, Head, Mode},
    plan::{DesiredState, Limits, PLAN_TYPE, Plan, Preconditions},
    root::{ROOT_TYPE, Root},
};
use quorate_types::{Digest, Envelope, Epoch, SecretKey, Signature, TargetId, UnixMillis, encode_pae};

#[derive(Clone)]
struct DocumentSet {
    root: Vec<u8>,
    plan: Vec<u8>,
    head: Option<Vec<u8>>,
}

fn valid_documents() -> DocumentSet {
    DocumentSet {
        root: signed_root(&root()),
        plan: certified_plan(&plan()).envelope().to_json(),
        head: Some(certified_head(&head(7, Mode::Act)).envelope().to_json()),
    }
}

fn signed_root(root: &Root) -> Vec<u8> {
    signed_envelope(ROOT_TYPE, root.to_bytes(), &owner_keys()[..3])
}

/// Returns a valid root, a plan with this body signed by `signers`, and a head that names that plan.
fn documents_with_plan(body: Vec<u8>, signers: &[SecretKey]) -> DocumentSet {
    let mut head = head(7, Mode::Act);
    head.targets[0].plan = Digest::of(&body);
    DocumentSet {
        plan: signed_envelope(PLAN_TYPE, body, signers),
        head: Some(signed_head(&head)),
        ..valid_documents()
    }
}

fn signed_head(head: &Head) -> Vec<u8> {
    signed_envelope(HEAD_TYPE, head.to_bytes(), &replica_keys()[1..])
}

/// Returns documents in which `from` is replaced by `to` in the plan's JSON, signed by a quorum.
fn with_edited_plan_json(from: &str, to: &str) -> DocumentSet {
    let text = String::from_utf8(plan().to_bytes()).expect("JSON is UTF-8");
    let changed = text.replacen(from, to, 1);
    assert_ne!(changed, text, "{from} does not occur in {text}");
    documents_with_plan(changed.into_bytes(), &replica_keys())
}

fn with_edited_envelope_json(from: &str, to: &str) -> DocumentSet {
    let text = String::from_utf8(valid_documents().plan).expect("JSON is UTF-8");
    let changed = text.replacen(from, to, 1);
    assert_ne!(changed, text, "{from} does not occur in {text}");
    DocumentSet { plan: changed.into_bytes(), ..valid_documents() }
}

fn documents_with_edited_root(change: impl FnOnce(&mut Root)) -> DocumentSet {
    let mut root = root();
    change(&mut root);
    DocumentSet { root: signed_root(&root), ..valid_documents() }
}

fn verify_in_rust(documents: &DocumentSet) -> Result<(), DocumentsRefusal> {
    verify_documents(&documents.root, &documents.plan, documents.head.as_deref()).map(drop)
}

/// Runs `examples/verify.py`, and returns its exit code and standard error.
fn verify_in_python(documents: &DocumentSet) -> (Option<i32>, String) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = |name: &str, bytes: &[u8]| {
        let path = directory.path().join(name);
        fs::write(&path, bytes).expect("the directory is writable");
        path
    };
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/verify.py");
    let output = Command::new("python3")
        .arg("-I")
        .arg(script)
        .arg(file("root.json", &documents.root))
        .arg(file("plan.json", &documents.plan))
        .args(documents.head.iter().map(|head| file("head.json", head)))
        .output()
        .expect("python3 is installed (scripts/setup test)");
    let complaint = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        !complaint.contains("ModuleNotFoundError"),
        "python3-cryptography is missing (scripts/setup test)"
    );
    (output.status.code(), complaint)
}

fn assert_refused(cases: Vec<(&str, DocumentSet)>) {
    for (what, documents) in cases {
        assert!(verify_in_rust(&documents).is_err(), "{what}: the Rust verifier accepted it");
        let (code, complaint) = verify_in_python(&documents);
        assert_eq!(code, Some(4), "{what}: verify.py printed {complaint}");
        assert!(complaint.starts_with("refused: "), "{what}: {complaint}");
    }
}

#[test]
fn valid_documents_pass_both_verifiers() {
    let spaced =
        format!(" {}\n", String::from_utf8(plan().to_bytes()).expect("JSON is UTF-8").replace(',', " ,\t"));
    let switch = Plan {
        limits: Limits::Switch {},
        preconditions: Preconditions { state: DesiredState::Running {} },
        desired: DesiredState::Paused {},
        rollback: DesiredState::Running {},
        ..plan()
    };
    let held = DocumentSet { head: Some(signed_head(&head(7, Mode::Hold))), ..valid_documents() };
    for (what, documents) in [
        ("unmodified", valid_documents()),
        ("without a head", DocumentSet { head: None, ..valid_documents() }),
        ("all replicas signed", documents_with_plan(plan().to_bytes(), &replica_keys())),
        ("on hold", held),
        ("a switch", documents_with_plan(switch.to_bytes(), &replica_keys())),
        ("spaces in a body", documents_with_plan(spaced.into_bytes(), &replica_keys())),
    ] {
        assert_eq!(verify_in_rust(&documents), Ok(()), "{what}");
        assert_eq!(verify_in_python(&documents), (Some(0), String::new()), "{what}");
    }
}

#[test]
fn both_verifiers_reject_too_few_or_wrong_signatures() {
    let keys = replica_keys();
    let stranger = [keys[0].clone(), keys[1].clone(), SecretKey::from_seed(&[99; 32])];
    let by = |signers: &[SecretKey]| DocumentSet {
        plan: signed_envelope(PLAN_TYPE, plan().to_bytes(), signers),
        ..valid_documents()
    };
    let unsigned_root = DocumentSet {
        root: signed_envelope(ROOT_TYPE, root().to_bytes(), &owner_keys()[..2]),
        ..valid_documents()
    };
    let replicas_root =
        DocumentSet { root: signed_envelope(ROOT_TYPE, root().to_bytes(), &keys), ..valid_documents() };
    let few = signed_envelope(HEAD_TYPE, head(7, Mode::Act).to_bytes(), &keys[..2]);
    assert_refused(vec![
        ("two of three signatures", by(&keys[..2])),
        ("no signatures", by(&[])),
        ("a stranger's signature", by(&stranger)),
        ("owners' signatures", by(&owner_keys())),
        ("a head with two signatures", DocumentSet { head: Some(few), ..valid_documents() }),
        ("a root of two owners", unsigned_root),
        ("a root that replicas signed", replicas_root),
        ("a head as a plan", DocumentSet { plan: signed_head(&head(7, Mode::Act)), ..valid_documents() }),
        ("a plan as a head", DocumentSet { head: Some(valid_documents().plan), ..valid_documents() }),
    ]);
}

#[test]
fn both_verifiers_reject_non_canonical_envelopes() {
    let text = String::from_utf8(valid_documents().plan).expect("JSON is UTF-8");
    let list = text.find("[{").expect("there are signatures");
    let first_end = text[list..].find("},").expect("there are several") + list + 2;
    let first = &text[list + 1..first_end];
    let swapped =
        text.replacen(first, "", 1).replacen("}]", &format!("}},{}]", first.trim_end_matches(',')), 1);
    let payload = text.find("\"payload\":\"").expect("it has one") + 11;
    let payload_end = text[payload..].find('"').expect("it ends") + payload;
    let padded = &text[payload..payload_end];
    let keyid = replica_keys()[0].public().id().to_string();
    assert_refused(vec![
        ("a repeated signature", with_edited_envelope_json(first, &format!("{first}{first}"))),
        ("signatures out of order", DocumentSet { plan: swapped.into_bytes(), ..valid_documents() }),
        ("an unknown field", with_edited_envelope_json("{", "{\"more\":\"\",")),
        ("a repeated field", with_edited_envelope_json("{", "{\"payloadType\":\"x\",")),
        ("capitals in a keyid", with_edited_envelope_json(&keyid, &keyid.to_uppercase())),
        (
            "a line break in base64",
            with_edited_envelope_json(padded, &format!("{}\\n{}", &padded[..4], &padded[4..])),
        ),
        ("more padding", with_edited_envelope_json(padded, &format!("{padded}===="))),
        ("trailing data", DocumentSet { plan: format!("{text} x").into_bytes(), ..valid_documents() }),
        (
            "too large",
            DocumentSet { plan: [text.as_bytes(), &[b' '; 130_000]].concat(), ..valid_documents() },
        ),
        ("empty", DocumentSet { plan: Vec::new(), ..valid_documents() }),
    ]);
}

#[test]
fn both_verifiers_reject_malformed_bodies_that_a_quorum_signed() {
    let seq = |to: &str| with_edited_plan_json("\"seq\":37", &format!("\"seq\":{to}"));
    assert_refused(vec![
        ("a float", seq("37.0")),
        ("an exponent", seq("37e0")),
        ("minus zero", seq("-0")),
        ("a negative number", seq("-37")),
        ("65 bits", seq("18446744073709551616")),
        ("a boolean", seq("true")),
        ("null", seq("null")),
        ("a text", seq("\"37\"")),
        ("a field twice", seq("37,\"seq\":37")),
        ("not a number", seq("NaN")),
        ("an unknown field", with_edited_plan_json("{", "{\"more\":1,")),
        ("a missing field", with_edited_plan_json("\"seq\":37,", "")),
        ("a boolean version", with_edited_plan_json("\"v\":1", "\"v\":true")),
        ("another version", with_edited_plan_json("\"v\":1", "\"v\":2")),
        (
            "a state with an extra field",
            with_edited_plan_json(
                "{\"kind\":\"slots\",\"slots\":6}",
                "{\"kind\":\"slots\",\"slots\":6,\"x\":1}",
            ),
        ),
        (
            "a pause with slots",
            with_edited_plan_json("{\"kind\":\"slots\",\"slots\":6}", "{\"kind\":\"paused\",\"slots\":6}"),
        ),
        ("a state as a list", with_edited_plan_json("{\"kind\":\"slots\",\"slots\":6}", "[\"slots\",6]")),
        ("33 bits of slots", with_edited_plan_json("\"slots\":6", "\"slots\":4294967296")),
        ("an unknown reason", with_edited_plan_json("\"threshold\"", "\"boredom\"")),
        ("a name with a space", with_edited_plan_json("extract_pool", "extract pool")),
        ("a lone surrogate", with_edited_plan_json("pool.queued_slots", "\\ud800")),
        ("deep nesting", documents_with_plan("[".repeat(60_000).into_bytes(), &replica_keys())),
    ]);
}

#[test]
fn both_verifiers_reject_documents_that_contradict_each_other() {
    let of = |plan: Plan| DocumentSet {
        plan: certified_plan(&plan).envelope().to_json(),
        head: Some(signed_head(&head_listing_plan(7, Mode::Act, &plan))),
        ..valid_documents()
    };
    let uncertified = |plan: Plan| documents_with_plan(plan.to_bytes(), &replica_keys());
    let headed = |head: Head| DocumentSet { head: Some(signed_head(&head)), ..valid_documents() };
    let bounded = |min, max, max_step| Plan { limits: Limits::Slots { min, max, max_step }, ..plan() };
    let twice = [head(7, Mode::Act).targets, head(7, Mode::Act).targets].concat();
    let other = TargetId::new("other").expect("a valid name");
    assert_refused(vec![
        ("another cluster", uncertified(Plan { cluster: Digest::ZERO, ..plan() })),
        ("another epoch", uncertified(Plan { epoch: Epoch::new(2), ..plan() })),
        ("starts before it is issued", of(Plan { not_before: UnixMillis::ZERO, ..plan() })),
        ("expires before it starts", of(Plan { expires_at: UnixMillis::ZERO, ..plan() })),
        ("above the maximum", of(bounded(1, 5, 4))),
        ("below the minimum", of(bounded(7, 12, 4))),
        ("too large a step", of(bounded(1, 12, 2))),
        ("a rollback outside the limits", of(Plan { rollback: DesiredState::Slots { slots: 13 }, ..plan() })),
        ("states of two kinds", of(Plan { desired: DesiredState::Paused {}, ..plan() })),
        ("slots under a switch", of(Plan { limits: Limits::Switch {}, ..plan() })),
        ("a head of another plan", headed(head_listing_plan(7, Mode::Act, &bounded(1, 12, 5)))),
        (
            "a head of another target",
            headed(head_listing_plan(7, Mode::Act, &Plan { target: other, ..plan() })),
        ),
        ("a head without entries", headed(Head { targets: Vec::new(), ..head(7, Mode::Act) })),
        ("a head that names it twice", headed(Head { targets: twice, ..head(7, Mode::Act) })),
        ("a head of another cluster", headed(Head { cluster: Digest::ZERO, ..head(7, Mode::Act) })),
    ]);
}

#[test]
fn both_verifiers_reject_inconsistent_roots() {
    let mut cases = vec![
        ("another epoch", documents_with_edited_root(|root| root.epoch = Epoch::new(2))),
        ("a predecessor", documents_with_edited_root(|root| root.prev = Digest::of(b"x"))),
        ("no threshold", documents_with_edited_root(|root| root.owner_threshold = 0)),
        ("too high a threshold", documents_with_edited_root(|root| root.owner_threshold = 5)),
        (
            "a name twice",
            documents_with_edited_root(|root| root.owners[1].name = root.owners[0].name.clone()),
        ),
        ("a key twice", documents_with_edited_root(|root| root.replicas[1] = root.replicas[0].clone())),
        (
            "a replica with an unknown owner",
            documents_with_edited_root(|root| root.replicas[0].owner = "x".to_owned()),
        ),
        ("a wrong keyid", documents_with_edited_root(|root| root.replicas[0].keyid = Digest::of(b"x"))),
        ("no replicas", documents_with_edited_root(|root| root.replicas.clear())),
    ];
    // The encoding is little-endian. No curve point has y = 2, and y = p is a non-canonical encoding of zero.
    let mut two = [0; 32];
    two[0] = 2;
    let mut prime = [0xff; 32];
    (prime[0], prime[31]) = (0xed, 0x7f);
    for (what, key) in
        [("a key of small order", [0; 32]), ("not a curve point", two), ("a non-canonical encoding", prime)]
    {
        cases.push((
            what,
            documents_with_edited_root(|root| {
                root.replicas[0].ed25519 = Digest::from_bytes(key);
                root.replicas[0].keyid = Digest::of(&key);
            }),
        ));
    }
    assert_refused(cases);
}

/// A Python script that signs the message `argv[2]` with the Ed25519 key whose seed is `argv[1]`, using the
/// identity point as the signature's R component. With `s = k * a`, the signature satisfies the verification
/// equation, so OpenSSL accepts it.
const SMALL_ORDER_SIGNATURE_SCRIPT: &str = r#"
import hashlib, sys
seed, message = bytes.fromhex(sys.argv[1]), bytes.fromhex(sys.argv[2])
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
public = Ed25519PrivateKey.from_private_bytes(seed).public_key()
raw = public.public_bytes(Encoding.Raw, PublicFormat.Raw)
order = 2**252 + 27742317777372353535851937790883648493
a = int.from_bytes(hashlib.sha512(seed).digest()[:32], "little") & (2**254 - 8) | 2**254
r = (1).to_bytes(32, "little")
k = int.from_bytes(hashlib.sha512(r + raw + message).digest(), "little")
signature = r + (k * a % order).to_bytes(32, "little")
public.verify(signature, message)
print(signature.hex())
"#;

#[test]
fn both_verifiers_reject_a_signature_with_a_small_order_point_that_openssl_accepts() {
    let body = plan().to_bytes();
    let message = encode_pae(PLAN_TYPE, &body);
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let key = &replica_keys()[0];
    let forged = Command::new("python3")
        .args(["-I", "-c", SMALL_ORDER_SIGNATURE_SCRIPT, &hex(&key.to_seed()), &hex(&message)])
        .output()
        .expect("python3 is installed (scripts/setup test)");
    assert!(forged.status.success(), "{}", String::from_utf8_lossy(&forged.stderr));
    let text = String::from_utf8(forged.stdout).expect("it is hexadecimal");
    let byte = |at: usize| u8::from_str_radix(&text[2 * at..2 * at + 2], 16).expect("it is hexadecimal");
    let signature = Signature::from_bytes(std::array::from_fn(byte));
    let mut signatures: Vec<_> =
        replica_keys()[1..3].iter().map(|key| (key.public().id(), key.sign(&message))).collect();
    signatures.push((key.public().id(), signature));
    let plan = Envelope::new(PLAN_TYPE, body, signatures).to_json();
    assert_refused(vec![("R is the identity", DocumentSet { plan, ..valid_documents() })]);
}

#[test]
fn the_error_names_the_document_and_what_is_wrong_with_it() {
    let few = DocumentSet {
        plan: signed_envelope(PLAN_TYPE, plan().to_bytes(), &replica_keys()[..2]),
        ..valid_documents()
    };
    assert_eq!(
        verify_in_rust(&few).map_err(|error| error.to_string()),
        Err("plan: too few signatures: 2, but at least 3 are needed".to_owned())
    );
    assert_eq!(verify_in_python(&few).1, "refused: plan: 2 of at least 3 signatures\n");
}
