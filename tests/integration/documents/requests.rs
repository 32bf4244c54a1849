//! Generates test vectors for operator requests: well-formed requests of every kind, and signed requests that
//! must be rejected. They are committed in `docs/vectors` for implementations in other languages.
//!
//! Invariant: the committed file equals the output of this test.

use serde::{Deserialize, Serialize};
use std::{fs, path::Path};

use crate::harness::fixture::{
    agent_key, operator_key, owner_keys, request, root, sign_envelope, signed_root, target, verified_root,
};
use quorate_knowledge::operator_request::{
    AllTargets, OPERATOR_REQUEST_TYPE, OperatorAction, OperatorRequest, StopMode, TargetSelection,
    VerifiedOperatorRequest, policy_list::PolicyList,
};
use quorate_types::{Digest, SecretKey};

const VECTORS_PATH: &str = "docs/vectors/operator-requests.json";

/// The contents of the committed vector file. Envelopes are stored as strings to preserve their exact bytes.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RequestVectorFile {
    about: String,
    root: String,
    cases: Vec<RequestVector>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RequestVector {
    what: String,
    well_formed: bool,
    envelope: String,
}

fn utf8_string(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).expect("JSON is UTF-8")
}

fn request_with_action(request: OperatorAction) -> OperatorRequest {
    OperatorRequest { request, ..crate::harness::fixture::request() }
}

fn resume_request(targets: TargetSelection) -> OperatorRequest {
    let seen = [(operator_key().public().id(), 1), (Digest::of(b"another operator's key"), u64::MAX)];
    request_with_action(OperatorAction::Resume { targets, seen: seen.into() })
}

/// Returns a request to change the policies to `list`, a base64-encoded policy list.
fn change_policies_request(list: &str) -> OperatorRequest {
    let policies = PolicyList::try_from(list.to_owned()).expect("it is a list");
    request_with_action(OperatorAction::ChangePolicies {
        in_force: Digest::of(b"the policies in force"),
        policies,
        targets: None,
        sources: None,
        times: None,
    })
}

fn well_formed_requests() -> Vec<(&'static str, OperatorRequest)> {
    let agent = Digest::from_bytes(agent_key().public().to_bytes());
    let (keyid, target) = (agent_key().public().id(), target());
    let all = || TargetSelection::All(AllTargets::All);
    let bind = |replaces| OperatorAction::BindAgent { target: target.clone(), ed25519: agent, replaces };
    vec![
        ("a stop", request()),
        (
            "a stop of all that revokes",
            request_with_action(OperatorAction::Stop { targets: all(), mode: StopMode::Revoked }),
        ),
        ("a resume", resume_request(TargetSelection::These([target.clone()].into()))),
        ("a resume of all", resume_request(all())),
        ("a binding", request_with_action(bind(None))),
        ("a binding in the place of another", request_with_action(bind(Some(keyid)))),
        ("an unbinding", request_with_action(OperatorAction::UnbindAgent { target: target.clone(), keyid })),
        ("a change that keeps the third policy and the first", change_policies_request("AgAAAAACAAAAAA==")),
        ("a withdrawal of what was signed for", request_with_action(OperatorAction::WithdrawPolicies {})),
        (
            "an approval",
            request_with_action(OperatorAction::Approve {
                target: target.clone(),
                plan: Digest::of(b"a plan's body"),
            }),
        ),
        (
            "a rejection",
            request_with_action(OperatorAction::Reject {
                target: target.clone(),
                plan: Digest::of(b"a plan's body"),
            }),
        ),
    ]
}

/// Returns bodies that are not valid requests, even when the operator signs them.
fn malformed_bodies() -> Vec<(&'static str, String)> {
    let body = utf8_string(resume_request(TargetSelection::All(AllTargets::All)).to_bytes());
    let (before, seen) = body.split_once(",\"seen\":{").expect("it has seen stops");
    let (one, other) = seen.split_once(',').expect("two of them");
    let other = other.trim_end_matches('}');
    let with = |seen: String| format!("{before}{seen}}}}}");
    let with_list =
        |list| utf8_string(change_policies_request("AAAAAA==").to_bytes()).replace("AAAAAA==", list);
    vec![
        ("a resume that has seen nothing", with(",\"seen\":{}".to_owned())),
        ("a resume without what it has seen", with(String::new())),
        ("a resume with a list", with(format!(",\"seen\":[{{{one}}}]"))),
        ("a resume with one key twice", with(format!(",\"seen\":{{{one},{one}}}"))),
        ("a resume with a key in capitals", with(format!(",\"seen\":{{{},{other}}}", one.to_uppercase()))),
        ("a resume with a name for a key", with(",\"seen\":{\"ana\":1}".to_owned())),
        ("a resume with a negative counter", with(format!(",\"seen\":{{{}}}", one.replace("\":", "\":-")))),
        (
            "a stop that has seen something",
            utf8_string(request().to_bytes()).replace("\"mode\"", "\"seen\":{},\"mode\""),
        ),
        ("a change to a list with more behind it", with_list("AAAAAAA=")),
        ("a change to a list in lax base64", with_list("AAAAAA")),
        ("a change to a list of what is neither kept nor new", with_list("AQAAAAIAAA==")),
    ]
}

fn generate_vectors() -> RequestVectorFile {
    let key = operator_key();
    let sealed =
        |body: Vec<u8>, keys: &[SecretKey]| utf8_string(sign_envelope(OPERATOR_REQUEST_TYPE, body, keys));
    let good = well_formed_requests().into_iter().map(|(what, request)| RequestVector {
        what: what.to_owned(),
        well_formed: true,
        envelope: sealed(request.to_bytes(), std::slice::from_ref(&key)),
    });
    let bad = malformed_bodies().into_iter().map(|(what, body)| RequestVector {
        what: what.to_owned(),
        well_formed: false,
        envelope: sealed(body.into_bytes(), std::slice::from_ref(&key)),
    });
    let by_an_owner = RequestVector {
        what: "a stop that an owner signed".to_owned(),
        well_formed: false,
        envelope: sealed(request().to_bytes(), &owner_keys()[..1]),
    };
    RequestVectorFile {
        about: "Operators' requests under this root: those of every kind that are well formed (the fold judges them by \
                the rules FOLD-O2 to FOLD-O18 and FOLD-G1 to FOLD-G6), and others; made by tests/integration/documents/requests.rs"
            .to_owned(),
        root: utf8_string(signed_root(&root())),
        cases: good.chain(bad).chain([by_an_owner]).collect(),
    }
}

#[test]
fn operator_requests_match_the_committed_vectors_and_only_well_formed_ones_verify() {
    let made = generate_vectors();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(VECTORS_PATH);
    if std::env::var_os("QUORATE_WRITE_VECTORS").is_some() {
        let text = serde_json::to_string_pretty(&made).expect("texts are valid JSON");
        fs::write(&path, text + "\n").expect("the directory is writable");
    }
    let committed: RequestVectorFile =
        serde_json::from_slice(&fs::read(&path).expect("it is committed")).expect("it is JSON");
    assert_eq!(committed, made);
    let root = verified_root();
    let (cluster, epoch) = (root.committee().cluster(), root.committee().epoch());
    for RequestVector { what, well_formed, envelope } in &committed.cases {
        let verdict = VerifiedOperatorRequest::verify(envelope.as_bytes(), root.operators(), cluster, epoch);
        assert_eq!(verdict.is_ok(), *well_formed, "{what}: {verdict:?}");
    }
}
