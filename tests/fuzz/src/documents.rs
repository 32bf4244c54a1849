//! Fuzzes document parsing: raw envelopes, arbitrary bodies with valid signatures, and the API responses that
//! agents read.
//!
//! Invariant: an accepted document round-trips through its canonical bytes.

use serde_json::json;

use crate::{
    seeds::{Seed, seed},
    world::{CLUSTER, signed_envelope},
};
use quorate_api::{
    Heads, Plans,
    on_call::{HistoryPage, WindowsPage},
    proposals::{ProposalStatus, ProposalsPage, ProposerStatus, TargetOverview},
    status::StatusSnapshot,
};
use quorate_cycle::EpochEndProof;
use quorate_documents::{
    advice::Advice,
    certified::{Certified, QuorumDocument},
    engine_errors::{ENGINE_ERRORS_TYPE, EngineErrorReport, MAX_ERROR_BYTES},
    head::Head,
    object_list::{OBJECT_LIST_TYPE, ObjectList},
    pattern::object_target_id,
    plan::Plan,
    receipt::{RECEIPT_TYPE, VerifiedReceipt, claimed_target},
    root::{ROOT_TYPE, VerifiedRoot},
    roster::Roster,
    state_report::{STATE_REPORT_TYPE, VerifiedStateReport},
};
use quorate_execute::agent::AgentState;
use quorate_knowledge::{
    fold::{ProposerRecord, ReplicatedState, build_roster},
    operator_request::{OPERATOR_REQUEST_TYPE, VerifiedOperatorRequest},
};
use quorate_types::{Digest, Envelope, Epoch, PublicKey, Signature, from_strict_json};

/// Parses the input as an envelope, and as each type of enveloped document.
pub fn fuzz_envelopes(bytes: &[u8]) {
    let committee = CLUSTER.committee();
    let decoded = Envelope::from_json(bytes);
    if let Ok(envelope) = &decoded {
        let again = Envelope::from_json(&envelope.to_json());
        assert_eq!(again.as_ref(), Ok(envelope), "an envelope round-trips");
    }
    let taken = [
        Certified::<Plan>::verify(bytes, committee).is_ok(),
        Certified::<Head>::verify(bytes, committee).is_ok(),
        VerifiedRoot::verify_first(bytes).is_ok(),
        VerifiedReceipt::verify(bytes, &CLUSTER.agents[0].public(), committee.cluster()).is_ok(),
        claimed_target(bytes).is_ok(),
        VerifiedOperatorRequest::verify(bytes, CLUSTER.root.operators(), committee.cluster(), Epoch::new(1))
            .is_ok(),
    ];
    assert!(decoded.is_ok() || taken == [false; 6], "an invalid envelope is never accepted as a document");
}

/// Signs an arbitrary body with all required keys and verifies it. The first byte selects the document type.
pub fn fuzz_documents(bytes: &[u8]) {
    let Some((kind, body)) = bytes.split_first() else { return };
    let cluster = CLUSTER.committee().cluster();
    match kind % 7 {
        0 => check_certified_round_trip::<Plan>(body, Plan::to_bytes),
        1 => check_certified_round_trip::<Head>(body, Head::to_bytes),
        2 => {
            let envelope = signed_envelope(RECEIPT_TYPE, body.to_vec(), [&CLUSTER.agents[0]]);
            let verify = |bytes: &[u8]| VerifiedReceipt::verify(bytes, &CLUSTER.agents[0].public(), cluster);
            if let Ok(receipt) = verify(&envelope) {
                let again = signed_envelope(RECEIPT_TYPE, receipt.receipt().to_bytes(), [&CLUSTER.agents[0]]);
                assert_eq!(
                    verify(&again).map(|again| again.receipt().clone()).as_ref(),
                    Ok(receipt.receipt())
                );
                assert_eq!(claimed_target(&envelope).as_ref(), Ok(&receipt.receipt().target));
            }
        }
        3 => check_certified_round_trip::<Advice>(body, Advice::to_bytes),
        5 => check_next_root(body),
        6 => {
            let agent = &CLUSTER.agents[0];
            let key = agent.public();
            let verify =
                |bytes: &[u8]| VerifiedStateReport::verify(bytes, |_| Some([&key].into_iter()), cluster);
            check_engine_errors(body);
            check_object_list(body);
            if let Ok(verified) = verify(&signed_envelope(STATE_REPORT_TYPE, body.to_vec(), [agent])) {
                let again = verify(&verified.report().sign(agent).to_json());
                assert_eq!(again.expect("a state report round-trips").report(), verified.report());
            }
        }
        _ => {
            let envelope = signed_envelope(ROOT_TYPE, body.to_vec(), &CLUSTER.owners);
            if let Ok(root) = VerifiedRoot::verify_first(&envelope) {
                let again = VerifiedRoot::verify_first(&signed_envelope(
                    ROOT_TYPE,
                    root.root().to_bytes(),
                    &CLUSTER.owners,
                ));
                assert_eq!(again.map(|again| again.root().clone()).as_ref(), Ok(root.root()));
            }
        }
    }
}

fn check_engine_errors(body: &[u8]) {
    let agent = &CLUSTER.agents[0];
    let key = agent.public();
    let verify = |bytes: &[u8]| {
        EngineErrorReport::verify(bytes, |_| Some([&key].into_iter()), CLUSTER.committee().cluster())
    };
    if let Ok(report) = verify(&signed_envelope(ENGINE_ERRORS_TYPE, body.to_vec(), [agent])) {
        assert!(report.errors.values().all(|error| error.text.len() <= MAX_ERROR_BYTES));
        assert_eq!(verify(&report.sign(agent).to_json()).expect("a report of errors round-trips"), report);
    }
}

fn check_object_list(body: &[u8]) {
    let agent = &CLUSTER.agents[0];
    let key = agent.public();
    let verify =
        |bytes: &[u8]| ObjectList::verify(bytes, |_| Some([&key].into_iter()), CLUSTER.committee().cluster());
    if let Ok((list, _)) = verify(&signed_envelope(OBJECT_LIST_TYPE, body.to_vec(), [agent])) {
        for object in &list.new {
            assert!(object_target_id("engine/dag", &object.name).as_str().starts_with("engine/dag/"));
        }
        assert_eq!(verify(&list.sign(agent).to_json()).expect("an object list round-trips").0, list);
    }
}

/// Signs an arbitrary body with an operator's key and verifies it as a request. Unlike other documents, a
/// request can hold borsh-encoded policies and targets, so it needs a higher memory limit.
pub fn fuzz_operator_requests(body: &[u8]) {
    let (committee, key) = (CLUSTER.committee(), &CLUSTER.operators[0]);
    let verify = |bytes: &[u8]| {
        VerifiedOperatorRequest::verify(
            bytes,
            CLUSTER.root.operators(),
            committee.cluster(),
            committee.epoch(),
        )
    };
    if let Ok(request) = verify(&signed_envelope(OPERATOR_REQUEST_TYPE, body.to_vec(), [key])) {
        let again = request.request().sign(key).to_json();
        assert_eq!(verify(&again).map(|again| again.request().clone()).as_ref(), Ok(request.request()));
        assert!(!request.request().request.to_string().is_empty());
    }
}

/// Decodes the input as the proof of an epoch's end, and as the snapshot chunk that holds the next root.
pub fn fuzz_epoch_ends(bytes: &[u8]) {
    drop(EpochEndProof::decode_next_root_chunk(bytes));
    drop(borsh::from_slice::<EpochEndProof>(bytes).map(|proof| proof.verify(&CLUSTER.root)));
}

/// Verifies a root as the successor of the first root, as a pinned root and as a recovery root.
fn check_next_root(body: &[u8]) {
    let envelope = CLUSTER.sign_next_root(body.to_vec());
    let pinned = VerifiedRoot::verify_pinned(&envelope);
    let verify = |bytes: &[u8]| VerifiedRoot::verify_successor(CLUSTER.root.as_predecessor(), bytes);
    let Ok(next) = verify(&envelope) else { return };
    assert_eq!(pinned.expect("a valid successor can be pinned").root(), next.root());
    let again = verify(&CLUSTER.sign_next_root(next.root().to_bytes()));
    assert_eq!(again.expect("a root round-trips").root(), next.root());
    drop(EpochEndProof::from_recovery_root(&next).verify(&CLUSTER.root));
}

fn check_certified_round_trip<T: QuorumDocument + Clone + PartialEq + std::fmt::Debug>(
    body: &[u8],
    to_bytes: fn(&T) -> Vec<u8>,
) {
    let committee = CLUSTER.committee();
    let verify =
        |body: Vec<u8>| Certified::<T>::verify(&signed_envelope(T::TYPE, body, &CLUSTER.replicas), committee);
    if let Ok(certified) = verify(body.to_vec()) {
        let again = verify(to_bytes(certified.document()));
        assert_eq!(again.map(|again| again.document().clone()).as_ref(), Ok(certified.document()));
    }
}

/// Parses the input as each response that replicas send to agents and operator tools, and as an agent's
/// stored state.
pub fn fuzz_responses(bytes: &[u8]) {
    let committee = CLUSTER.committee();
    // Each parser may accept or reject the input. The only requirement is that none panics.
    if let Ok(Heads { heads }) = from_strict_json(bytes) {
        heads.into_iter().for_each(|head| drop(Certified::<Head>::verify_envelope(head, committee)));
    }
    if let Ok(Plans { plans }) = from_strict_json(bytes) {
        plans.into_iter().for_each(|plan| drop(Certified::<Plan>::verify_envelope(plan, committee)));
    }
    drop(serde_json::from_slice::<StatusSnapshot>(bytes));
    drop(serde_json::from_slice::<Roster>(bytes).map(|roster| roster.digest()));
    drop(serde_json::from_slice::<HistoryPage>(bytes));
    drop(serde_json::from_slice::<ProposalsPage>(bytes));
    drop(serde_json::from_slice::<WindowsPage>(bytes));
    if let Ok(state) = AgentState::from_bytes(bytes, &CLUSTER.roots(), &CLUSTER.target(1)) {
        let again = AgentState::from_bytes(&state.to_bytes(), &CLUSTER.roots(), &CLUSTER.target(1));
        assert!(
            again.is_ok_and(|again| again.to_bytes() == state.to_bytes()),
            "an agent's state round-trips"
        );
    }
    if let Some((key, rest)) = bytes.split_first_chunk::<32>()
        && let Ok(key) = PublicKey::from_bytes(key)
        && let Some((signature, message)) = rest.split_first_chunk::<64>()
    {
        // Either result is fine, as long as verification does not panic.
        let _ = key.verify(message, &Signature::from_bytes(*signature));
    }
}

/// Returns a roster, a page of the proposals in `state`, a page of history and a page of windows.
pub(crate) fn response_seeds(state: &ReplicatedState) -> Vec<Seed> {
    let pool = &state.genesis().targets[1];
    let proposer = ProposerStatus { shadow: false, record: ProposerRecord::default() };
    let statuses = state.proposals().iter().map(|it| ProposalStatus { proposal: it.clone(), delay: None });
    let proposals = ProposalsPage {
        proposals: statuses.collect(),
        proposers: [("assistant".to_owned(), proposer)].into(),
        next: Some(pool.id.clone()),
        target: Some(TargetOverview {
            target: pool.id.clone(),
            state: pool.kind.initial_state(),
            limits: pool.kind.limits(),
            blocked_by: vec!["stopped by ana".to_owned()],
        }),
    };
    let entry = json!({"height": 7, "ordinal": 1, "time_ms": 1_000, "kind": "plan", "who": "backlog",
        "what": "8 -> 12 slots", "why": "queue is 30", "targets": ["pool"], "policies": ["backlog"],
        "plan": 3, "digest": Digest::of(b"plan"), "outcome": "applied",
        "states": [{"kind": "slots", "slots": 8}, {"kind": "slots", "slots": 12}]});
    let history = json!({"entries": [entry], "next": "7.1", "missing": ["receipts"]});
    let window = json!({"start_ms": 10_000, "index": 1, "missed": ["other"], "has_unknown": false,
        "values": [[1, "last", "30", "29.5", null]]});
    let series = json!({"source": "engine", "name": "queue", "attributes": {"shard": 3},
        "resource": {"service.name": "engine"}});
    let windows = json!({"windows": [window], "series": {"1": series}, "next": 20_000, "oldest_ms": 10_000,
        "newest_ms": 20_000});
    vec![
        seed("answers", "roster", build_roster(0, state.genesis(), state.operator_state()).to_bytes()),
        seed("answers", "proposals", serde_json::to_vec(&proposals).expect("a page is valid JSON")),
        seed("answers", "history", history.to_string()),
        seed("answers", "windows", windows.to_string()),
    ]
}

#[cfg(test)]
mod tests {
    use super::{
        Advice, CLUSTER, Certified, EpochEndProof, HistoryPage, ProposalsPage, Roster, VerifiedRoot,
        WindowsPage, signed_envelope,
    };
    use crate::seeds::{all_seeds, find_seed};
    use quorate_documents::advice::ADVICE_TYPE;
    use serde_json::from_slice;

    /// Mutations of a rejected seed test little more than the rejection.
    #[test]
    fn the_document_and_response_seeds_are_accepted() {
        let seeds = all_seeds();
        let advice = find_seed(&seeds, "documents", "advice")[1..].to_vec();
        let advice = signed_envelope(ADVICE_TYPE, advice, &CLUSTER.replicas);
        Certified::<Advice>::verify(&advice, CLUSTER.committee()).unwrap();
        let next = EpochEndProof::decode_next_root_chunk(find_seed(&seeds, "epoch_ends", "next-root-chunk"));
        VerifiedRoot::verify_successor(CLUSTER.root.as_predecessor(), &next.unwrap()).unwrap();
        let response = |name| find_seed(&seeds, "answers", name);
        assert!(!from_slice::<Roster>(response("roster")).unwrap().targets.is_empty());
        assert!(!from_slice::<ProposalsPage>(response("proposals")).unwrap().proposals.is_empty());
        assert!(!from_slice::<HistoryPage>(response("history")).unwrap().entries.is_empty());
        assert!(!from_slice::<WindowsPage>(response("windows")).unwrap().windows.is_empty());
    }
}
