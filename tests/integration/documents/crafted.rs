//! Generates documents whose keys and signatures are crafted to fool lax verifiers. They are committed under
//! `docs/vectors` as test vectors for verifiers in other languages.
//!
//! To regenerate the file after a format change, run `QUORATE_WRITE_VECTORS=1 cargo test --test integration
//! documents::`.

use curve25519_dalek::{
    constants::{ED25519_BASEPOINT_TABLE, EIGHT_TORSION},
    edwards::EdwardsPoint,
    scalar::{Scalar, clamp_integer},
};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha512};
use std::{fs, path::Path};

use super::verifiers::{VerifierInput, assert_all_verifiers_return, library_accepts, run_python};
use crate::harness::fixture::{cluster_id, plan, replica_keys, root, signed_root};
use quorate_documents::{
    plan::{PLAN_TYPE, Plan},
    root::Root,
};
use quorate_types::{Digest, Envelope, SecretKey, Signature, UnixMillis, encode_pae};

const VECTORS_PATH: &str = "docs/vectors/documents-refused.json";

/// The non-canonical encodings of small-order points, little-endian: y + p where that fits, and x = 0 with
/// the sign bit set.
const NON_CANONICAL_ENCODINGS: [[u8; 32]; 6] = [
    filled_bytes(0x01, 0x00, 0x80),
    filled_bytes(0xec, 0xff, 0xff),
    filled_bytes(0xed, 0xff, 0x7f),
    filled_bytes(0xed, 0xff, 0xff),
    filled_bytes(0xee, 0xff, 0x7f),
    filled_bytes(0xee, 0xff, 0xff),
];

/// The order of the Ed25519 prime-order group, least significant byte first.
const GROUP_ORDER: [u8; 32] = [
    0xed, 0xd3, 0xf5, 0x5c, 0x1a, 0x63, 0x12, 0x58, 0xd6, 0x9c, 0xf7, 0xa2, 0xde, 0xf9, 0xde, 0x14, 0, 0, 0,
    0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x10,
];

const fn filled_bytes(first: u8, middle: u8, last: u8) -> [u8; 32] {
    let mut bytes = [middle; 32];
    bytes[0] = first;
    bytes[31] = last;
    bytes
}

/// The contents of the committed vector file. Envelopes are stored as strings to preserve their exact bytes.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct CraftedVectorFile {
    about: String,
    cases: Vec<CraftedVector>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct CraftedVector {
    what: String,
    root: String,
    plan: String,
}

/// Returns the secret scalar of replica 0, as Ed25519 derives it from the seed.
fn secret_scalar() -> Scalar {
    let hash = Sha512::digest(replica_keys()[0].to_seed());
    let half: [u8; 32] = hash[..32].try_into().expect("it is half of 64 bytes");
    Scalar::from_bytes_mod_order(clamp_integer(half))
}

fn ed25519_challenge(nonce: &[u8; 32], key: &[u8; 32], message: &[u8]) -> Scalar {
    let hash = Sha512::new().chain_update(nonce).chain_update(key).chain_update(message).finalize();
    Scalar::from_bytes_mod_order_wide(&hash.into())
}

fn signature(nonce: [u8; 32], s: [u8; 32]) -> Signature {
    let both = [nonce, s].concat();
    Signature::from_bytes(both.try_into().expect("it is 64 bytes"))
}

/// Returns the plan's envelope with the crafted signature for replica 0 and valid signatures from the other
/// replicas.
fn plan_with_crafted_signature(plan: &Plan, keyid: Digest, crafted: Signature) -> Vec<u8> {
    let body = plan.to_bytes();
    let message = encode_pae(PLAN_TYPE, &body);
    let mut signatures: Vec<_> =
        replica_keys()[1..].iter().map(|key| (key.public().id(), key.sign(&message))).collect();
    signatures.push((keyid, crafted));
    Envelope::new(PLAN_TYPE, body, signatures).to_json()
}

fn utf8_string(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).expect("JSON is UTF-8")
}

/// Returns test vectors with Ed25519 signatures (R, s) in which R encodes a small-order point and s is the
/// challenge times the secret scalar. If R is the identity, the equation that OpenSSL checks holds.
fn small_order_nonce_vectors() -> Vec<CraftedVector> {
    let (key, message) = (replica_keys()[0].public(), encode_pae(PLAN_TYPE, &plan().to_bytes()));
    let points = EIGHT_TORSION.map(|point| point.compress().to_bytes());
    let nonces = points.iter().chain(&NON_CANONICAL_ENCODINGS).enumerate();
    nonces
        .map(|(number, nonce)| {
            let s = ed25519_challenge(nonce, &key.to_bytes(), &message) * secret_scalar();
            let crafted = signature(*nonce, s.to_bytes());
            CraftedVector {
                what: format!("R is encoding {number} of the points of small order, s = k * a"),
                root: utf8_string(signed_root(&root())),
                plan: utf8_string(plan_with_crafted_signature(&plan(), key.id(), crafted)),
            }
        })
        .collect()
}

/// Returns Ed25519 test vectors in which replica 0's public key has a small-order component, which no
/// verifier detects. The signed plan is varied until a signature whose point R has small order satisfies the
/// cofactorless verification equation.
fn mixed_order_key_vectors() -> Vec<CraftedVector> {
    let torsion = EIGHT_TORSION[1];
    let mixed: EdwardsPoint = &secret_scalar() * ED25519_BASEPOINT_TABLE + torsion;
    let mixed = mixed.compress().to_bytes();
    let mut root = root();
    root.replicas[0].ed25519 = Digest::from_bytes(mixed);
    root.replicas[0].keyid = Digest::of(&mixed);
    let sealed = utf8_string(signed_root(&root));
    let crafted = |nonce_point: &EdwardsPoint| {
        let nonce = nonce_point.compress().to_bytes();
        (0..1000)
            .map(|variation| Plan {
                cluster: cluster_id(&root),
                expires_at: UnixMillis::new(1_900_000 + variation),
                ..plan()
            })
            .find_map(|plan| {
                let k = ed25519_challenge(&nonce, &mixed, &encode_pae(PLAN_TYPE, &plan.to_bytes()));
                let holds = -(torsion * k) == *nonce_point;
                holds.then(|| {
                    plan_with_crafted_signature(
                        &plan,
                        Digest::of(&mixed),
                        signature(nonce, (k * secret_scalar()).to_bytes()),
                    )
                })
            })
            .expect("one in eight variations satisfies the equation")
    };
    EIGHT_TORSION
        .iter()
        .enumerate()
        .map(|(number, point)| CraftedVector {
            what: format!("R is point {number} of small order, under a key with a torsion part"),
            root: sealed.clone(),
            plan: utf8_string(crafted(point)),
        })
        .collect()
}

/// Returns test vectors in which the scalar s of a valid Ed25519 signature is replaced with a value that is
/// not reduced modulo the group order.
fn unreduced_scalar_vectors() -> Vec<CraftedVector> {
    let key = &replica_keys()[0];
    let good = *key.sign(&encode_pae(PLAN_TYPE, &plan().to_bytes())).as_bytes();
    let (nonce, s) = good.split_first_chunk::<32>().expect("it has 64 bytes");
    let s: [u8; 32] = s.try_into().expect("it is the other half");
    let mut top_bits = s;
    top_bits[31] |= 0xe0;
    let mut all_bits = s;
    all_bits.fill(0xff);
    let mut spellings = vec![
        ("s with its highest bits set", top_bits),
        ("s is all ones", all_bits),
        ("s is the order", GROUP_ORDER),
    ];
    let mut more = s;
    for what in ["s + L", "s + 2 L", "s + 3 L"] {
        more = add_little_endian(more, GROUP_ORDER);
        spellings.push((what, more));
    }
    spellings
        .into_iter()
        .map(|(what, s)| CraftedVector {
            what: format!("s is not reduced: {what}"),
            root: utf8_string(signed_root(&root())),
            plan: utf8_string(plan_with_crafted_signature(&plan(), key.public().id(), signature(*nonce, s))),
        })
        .collect()
}

fn add_little_endian(a: [u8; 32], b: [u8; 32]) -> [u8; 32] {
    let mut carry = 0;
    std::array::from_fn(|index| {
        let digit = u16::from(a[index]) + u16::from(b[index]) + carry;
        carry = digit >> 8;
        digit.to_le_bytes()[0]
    })
}

/// Returns roots in which one replica's key is not a curve point, is non-canonical or has small order. A
/// quorum of the other replicas signs the plan.
fn invalid_key_vectors() -> Vec<CraftedVector> {
    let points = EIGHT_TORSION.map(|point| point.compress().to_bytes());
    // No curve point has y = 2. y = p + 3 and y = p + 4 are non-canonical encodings of other points.
    let others = [filled_bytes(2, 0, 0), filled_bytes(0xf0, 0xff, 0x7f), filled_bytes(0xf1, 0xff, 0x7f)];
    let keys = points.into_iter().chain(NON_CANONICAL_ENCODINGS).chain(others).enumerate();
    keys.map(|(number, key)| {
        let mut root: Root = root();
        root.replicas[0].ed25519 = Digest::from_bytes(key);
        root.replicas[0].keyid = Digest::of(&key);
        let plan = Plan { cluster: cluster_id(&root), ..plan() };
        let signers: &[SecretKey] = &replica_keys()[1..];
        CraftedVector {
            what: format!("inadmissible key {number} of a replica"),
            root: utf8_string(signed_root(&root)),
            plan: utf8_string(crate::harness::fixture::sign_envelope(PLAN_TYPE, plan.to_bytes(), signers)),
        }
    })
    .collect()
}

fn generate_vectors() -> CraftedVectorFile {
    let groups = [
        small_order_nonce_vectors(),
        mixed_order_key_vectors(),
        unreduced_scalar_vectors(),
        invalid_key_vectors(),
    ];
    CraftedVectorFile {
        about: "Every verifier of quorate's documents refuses each of these plans under its root; made by \
                tests/integration/documents/crafted.rs"
            .to_owned(),
        cases: groups.into_iter().flatten().collect(),
    }
}

#[test]
fn crafted_documents_match_the_committed_vectors_and_all_three_verifiers_reject_them() {
    let made = generate_vectors();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(VECTORS_PATH);
    if std::env::var_os("QUORATE_WRITE_VECTORS").is_some() {
        let text = serde_json::to_string_pretty(&made).expect("texts are valid JSON");
        fs::write(&path, text + "\n").expect("the directory is writable");
    }
    let committed: CraftedVectorFile =
        serde_json::from_slice(&fs::read(&path).expect("it is committed")).expect("it is JSON");
    assert_eq!(committed, made);
    let cases = committed.cases.into_iter().map(|CraftedVector { what, root, plan }| {
        (what, VerifierInput { root: root.into_bytes(), plan: plan.into_bytes(), head: None })
    });
    assert_all_verifiers_return(false, &cases.collect::<Vec<_>>());
}

#[test]
fn documents_with_valid_instead_of_crafted_signatures_are_accepted() {
    // This shows that the crafted part is the only reason why the documents above are rejected.
    let key = &replica_keys()[0];
    let good = plan_with_crafted_signature(
        &plan(),
        key.public().id(),
        key.sign(&encode_pae(PLAN_TYPE, &plan().to_bytes())),
    );
    assert!(library_accepts(&VerifierInput { plan: good, head: None, ..VerifierInput::valid_documents() }));
    let under_a_mixed_key = &mixed_order_key_vectors()[0];
    let others: Plan = Plan { cluster: Digest::of(&body_of(&under_a_mixed_key.root)), ..plan() };
    let plan = crate::harness::fixture::sign_envelope(PLAN_TYPE, others.to_bytes(), &replica_keys()[1..]);
    let root = under_a_mixed_key.root.clone().into_bytes();
    assert!(
        library_accepts(&VerifierInput { root, plan, head: None }),
        "a key with a torsion part is admissible"
    );
}

fn body_of(envelope: &str) -> Vec<u8> {
    Envelope::from_json(envelope.as_bytes()).expect("it is well formed").unverified_body().to_vec()
}

/// Python code that loads the functions of the script in `argv[1]` without running it, and tests them on the
/// vectors.
const PYTHON_PRIMITIVES_TEST: &str = r#"
import hashlib, json, sys
functions = {}
exec(open(sys.argv[1]).read().split("files, other_roots = ")[0], functions)
vectors = json.load(sys.stdin)
def refused(what, call):
    try: call()
    except Exception as why: return print("refused")
    print("accepted: " + what)
for point in vectors["small_order_points"] + vectors["second_encodings_of_small_order_points"]:
    refused(point, lambda: functions["key"](bytes.fromhex(point)))
for one in vectors["signatures"]:
    raw, keyid = bytes.fromhex(one["key"]), hashlib.sha256(bytes.fromhex(one["key"])).hexdigest()
    key = functions["key"](raw)
    signature = [(keyid, bytes.fromhex(one["signature"]))]
    refused(one["what"], lambda: functions["signed"]("vector", signature, one["message"].encode(), {keyid: key}, 1))
"#;

#[test]
fn the_python_verifier_rejects_every_listed_invalid_ed25519_encoding() {
    let vectors = include_str!("../../../docs/vectors/ed25519-refused.json");
    let reported = run_python(PYTHON_PRIMITIVES_TEST, vectors);
    assert_eq!(reported.lines().count(), 24, "{reported}");
    assert!(reported.lines().all(|line| line == "refused"), "{reported}");
}
