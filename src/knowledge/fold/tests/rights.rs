//! Tests for scopes, suspensions, relays and requests that are signed by digest (rules FOLD-O20 to FOLD-O25).

use super::{
    approvals::{approve, plan_needing_approvals},
    epochs::cluster_and_next_root,
    operators::{
        OPERATOR_ANA, OPERATOR_BEA, OPERATOR_BOB, bind_agent_key, numbered_agent_key, operator_refusal,
        resume, resume_all, stop,
    },
    policies::policy_change_request,
    targets::change_targets,
    *,
};
use crate::{
    log::refusal::{OperatorRefusal, RootRefusal},
    operator_request::{
        AllTargets, OperatorAction, OperatorRequest, StopMode, TargetSelection, source_owners::SourceChange,
    },
};
use quorate_documents::{
    fixtures::{operator_keys, owner_keys, replica_keys, root, signed_envelope},
    genesis::RegisteredRelay,
    policy::{BoundSource, OwnersApproval},
    root::{OperatorScope, Operators, ROOT_TYPE, RequestKind, Root, VerifiedRoot},
};

const STOP_ALL: OperatorAction =
    OperatorAction::Stop { targets: TargetSelection::All(AllTargets::All), mode: StopMode::Hold };

fn scope(targets: Option<&str>, requests: Option<&[RequestKind]>) -> OperatorScope {
    OperatorScope {
        targets: targets.map(|it| [it.to_owned()].into()),
        requests: requests.map(|it| it.iter().copied().collect()),
    }
}

fn operators_with_scope(operator: usize, scope: OperatorScope) -> Operators {
    let mut root = root();
    root.operators[operator].scope = scope;
    let envelope = signed_envelope(ROOT_TYPE, root.to_bytes(), &owner_keys());
    VerifiedRoot::verify_first(&envelope).expect("all have signed").operators().clone()
}

impl FoldHarness {
    fn with_scope(operator: usize, scope: OperatorScope) -> Self {
        Self::with_agreed_time(4).next_epoch(&[0, 1, 2, 3], operators_with_scope(operator, scope))
    }

    fn suspend(&mut self, operator: usize, signer: &SecretKey) -> Option<OperatorRefusal> {
        let request = OperatorRequest::suspension(
            self.state.committee().cluster(),
            operator_keys()[operator].public().id(),
        );
        operator_refusal(
            &self.apply(ControlCommand::OperatorRequest { envelope: request.sign(signer).to_json() }),
        )
    }

    fn refusal(&mut self, operator: usize, counter: u64, request: OperatorAction) -> Option<OperatorRefusal> {
        operator_refusal(&self.submit_request(operator, counter, request))
    }
}

/// Checks rule FOLD-O20.
#[test]
fn a_request_outside_the_operators_scope_is_refused() {
    let state = FoldHarness::new(4).state;
    let policies = policy_change_request(&state, &state.genesis().policies[..1]);
    let bind = bind_agent_key("dag", &numbered_agent_key(1));
    let (only_stop, only_dag) = (scope(None, Some(&[RequestKind::Stop])), scope(Some("d*"), None));
    let cases = [
        (&only_stop, stop(&["dag", "pool"]), true),
        (&only_stop, resume(&["dag"]), false),
        (&only_stop, bind.clone(), false),
        (&only_stop, policies.clone(), false),
        (&only_dag, stop(&["dag"]), true),
        (&only_dag, bind, true),
        (&only_dag, stop(&["dag", "pool"]), false),
        (&only_dag, policies.clone(), false),
        (&scope(Some("dag"), Some(&[RequestKind::Policies])), policies, true),
        (&scope(None, Some(&[])), stop(&["dag"]), false),
        (&scope(Some("other"), None), STOP_ALL, false),
    ];
    for (scope, request, is_allowed) in cases {
        let mut replicas = FoldHarness::with_scope(OPERATOR_BOB, scope.clone());
        let before = replicas.state.state_digest();
        match replicas.refusal(OPERATOR_BOB, 1, request.clone()) {
            None => assert!(is_allowed, "{scope}: {request}"),
            Some(OperatorRefusal::OutOfScope { .. }) if !is_allowed => {
                assert_eq!(replicas.state.state_digest(), before);
            }
            Some(why) => panic!("{scope}: {request}: {why}"),
        }
    }
}

/// Checks rule FOLD-O21.
#[test]
fn all_targets_means_all_targets_in_scope() {
    let mut replicas = FoldHarness::with_scope(OPERATOR_BOB, scope(Some("dag"), None));
    replicas.submit_and_expect_ok(OPERATOR_BOB, 1, STOP_ALL);
    assert_eq!(replicas.target_modes(), [Mode::Hold, Mode::Act]);
    replicas.submit_and_expect_ok(OPERATOR_ANA, 1, STOP_ALL);
    replicas.submit_and_expect_ok(OPERATOR_BOB, 2, resume_all());
    assert_eq!(replicas.target_modes(), [Mode::Act, Mode::Hold]);
}

/// Checks rule FOLD-O22.
#[test]
fn only_the_key_itself_or_its_owner_can_suspend_it() {
    let (owners, operators) = (owner_keys(), operator_keys());
    let signers = [
        (&operators[OPERATOR_BOB], true),
        (&owners[1], true),
        (&operators[OPERATOR_BEA], false),
        (&owners[0], false),
        (&replica_keys()[1], false),
    ];
    for (signer, may) in signers {
        // Neither an empty scope nor a later epoch prevents a suspension.
        let mut replicas = FoldHarness::with_scope(OPERATOR_BOB, scope(None, Some(&[])));
        assert_eq!(replicas.suspend(OPERATOR_BOB, signer).is_none(), may);
        assert_eq!(replicas.state.operator_state().suspended_keys().len(), usize::from(may));
    }
    let mut earlier = FoldHarness::with_genesis(4, Genesis { rules: Rules::Two, ..genesis() });
    assert!(matches!(
        earlier.suspend(OPERATOR_BOB, &operators[OPERATOR_BOB]),
        Some(OperatorRefusal::NotVerified(_))
    ));
}

/// Checks rule FOLD-O23.
#[test]
fn a_suspension_drops_pending_signatures_keeps_stops_and_is_permanent() {
    let (mut replicas, plan) = plan_needing_approvals(2, OwnersApproval::Optional);
    replicas.submit_and_expect_ok(OPERATOR_BOB, 1, approve(&plan));
    replicas.submit_and_expect_ok(OPERATOR_BOB, 2, stop(&["dag"]));
    let fewer = policy_change_request(&replicas.state, &replicas.state.genesis().policies[..1]);
    replicas.submit_and_expect_ok(OPERATOR_BOB, 1 << 40, fewer.clone());
    assert_eq!(replicas.suspend(OPERATOR_BOB, &operator_keys()[OPERATOR_BOB]), None, "it needs no counter");

    replicas.submit_and_expect_ok(OPERATOR_ANA, 1, approve(&plan));
    replicas.submit_and_expect_ok(OPERATOR_ANA, 2, fewer);
    assert_eq!(replicas.target_modes(), [Mode::Hold, Mode::Waiting]);
    assert_eq!(replicas.state.genesis().policies.len(), 2);

    let mut next = replicas.next_epoch(&[0, 1, 2, 3], operators());
    let written = borsh::to_vec(&next.state).expect("in memory");
    next.state = next.state.decode_state(&mut &written[..]).expect("the encoded state is valid");
    let refusal = next.refusal(OPERATOR_BOB, (1 << 40) + 1, resume(&["dag"]));
    assert_eq!(refusal, Some(OperatorRefusal::Suspended("bob".to_owned())));
    next.submit_and_expect_ok(OPERATOR_BEA, 1, resume(&["dag"]));
    assert_eq!(next.target_modes()[0], Mode::Act);
}

/// Checks rule FOLD-O24.
#[test]
fn a_change_cannot_leave_a_target_without_an_operator_who_can_stop_and_resume_it() {
    let (replicas, next) = cluster_and_next_root();
    let signers = [owner_keys(), replica_keys()].concat();
    for limited in [scope(None, Some(&[RequestKind::Stop])), scope(Some("dag"), None)] {
        let mut next = next.clone();
        next.operators[OPERATOR_ANA].scope = limited;
        let refusal = replicas.clone().end_epoch_signed_by(&next, &signers);
        assert!(matches!(&refusal, Some(RootRefusal::InForce(why)) if why.contains("pool")), "{refusal:?}");
    }
    let mut suspended = replicas;
    assert_eq!(suspended.suspend(OPERATOR_ANA, &owner_keys()[0]), None);
    assert!(matches!(suspended.end_epoch_signed_by(&next, &signers), Some(RootRefusal::InForce(_))));
    let mut with_new_key = next;
    with_new_key.operators[OPERATOR_ANA].ed25519 =
        Digest::from_bytes(numbered_agent_key(5).public().to_bytes());
    assert_eq!(suspended.end_epoch_signed_by(&with_new_key, &signers), None);

    let mut replicas = FoldHarness::with_scope(OPERATOR_ANA, scope(Some("pool"), None));
    let added = change_targets(&replicas.state, |targets| {
        targets.push(Target { id: target_id("second"), ..targets[1].clone() });
    });
    assert!(matches!(replicas.refusal(OPERATOR_BEA, 1, added), Some(OperatorRefusal::BadTargets(_))));
}

/// Checks rule FOLD-N5.
#[test]
fn a_new_scope_drops_the_operators_pending_signatures() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let fewer = policy_change_request(&replicas.state, &replicas.state.genesis().policies[..1]);
    replicas.submit_and_expect_ok(OPERATOR_BOB, 1, fewer);
    for (limited, pending) in [(OPERATOR_BEA, 1), (OPERATOR_BOB, 0)] {
        let next =
            replicas.next_epoch(&[0, 1, 2, 3], operators_with_scope(limited, scope(Some("dag"), None)));
        assert_eq!(next.state.operator_state().policies().pending_signatures().count(), pending);
    }
}

#[test]
fn a_root_with_scopes_needs_rules_3() {
    let mut root = Root { genesis: Genesis { rules: Rules::Two, ..genesis() }.digest(), ..root() };
    root.operators[OPERATOR_BOB].scope = scope(Some("dag"), None);
    let root = VerifiedRoot::verify_first(&signed_envelope(ROOT_TYPE, root.to_bytes(), &owner_keys()));
    assert!(
        root.expect("all have signed").check_genesis(&Genesis { rules: Rules::Two, ..genesis() }).is_err()
    );
}

#[test]
fn a_relay_carries_a_source_only_after_its_owner_has_signed() {
    let id = SourceId::new("airflow").expect("a valid name");
    let in_force =
        Genesis { sources: vec![BoundSource { id: id.clone(), owner: "owner-0".to_owned() }], ..genesis() };
    let register = |key: &SecretKey| {
        let relay = RegisteredRelay {
            name: "edge".to_owned(),
            ed25519: Digest::from_bytes(key.public().to_bytes()),
            sources: [id.clone()].into(),
        };
        let mut request = policy_change_request(&FoldHarness::new(4).state, &in_force.policies);
        if let OperatorAction::ChangePolicies { sources, .. } = &mut request {
            *sources =
                SourceChange::from_geneses(&in_force, &Genesis { relays: vec![relay], ..in_force.clone() })
                    .map(Box::new);
        }
        request
    };
    // One owner is enough for other changes.
    let one_is_enough = Operators::new(operators().iter().map(|(_, it)| it.clone()), &[], 1);
    let mut replicas =
        FoldHarness::with_genesis(4, in_force.clone()).next_epoch(&[0, 1, 2, 3], one_is_enough);
    replicas.submit_all_clocks(START_SECS);
    let taken = replicas.refusal(OPERATOR_BEA, 1, register(&operator_keys()[OPERATOR_BOB]));
    assert!(matches!(taken, Some(OperatorRefusal::BadSources(_))), "{taken:?}");
    replicas.submit_and_expect_ok(OPERATOR_BEA, 2, register(&numbered_agent_key(1)));
    assert_eq!(replicas.state.genesis().relays, []);
    replicas.submit_and_expect_ok(OPERATOR_ANA, 1, register(&numbered_agent_key(1)));
    let written = borsh::to_vec(&replicas.state).expect("in memory");
    let restored = replicas.state.decode_state(&mut &written[..]).expect("the encoded state is valid");
    assert_eq!(restored.genesis().relays.len(), 1);
}

/// Checks rule FOLD-O25.
#[test]
fn a_signature_over_the_digest_counts_only_for_that_request_and_under_rules_3() {
    let key = &operator_keys()[OPERATOR_ANA];
    for (rules, signed, is_accepted) in
        [(Rules::Three, "pool", true), (Rules::Three, "dag", false), (Rules::Two, "pool", false)]
    {
        let mut replicas = FoldHarness::with_genesis(4, Genesis { rules, ..genesis() });
        let sign = |target| {
            let request = replicas.build_request(stop(&[target]), 1);
            request
                .sign_with(key.public().id(), true, |message| Ok::<_, ()>(key.sign(message)))
                .expect("a key can sign")
        };
        let sent = sign("pool");
        let envelope = Envelope::new(
            sent.document_type(),
            sent.unverified_body().to_vec(),
            sign(signed).signatures().to_vec(),
        );
        let applied = replicas.apply(ControlCommand::OperatorRequest { envelope: envelope.to_json() });
        assert_eq!(operator_refusal(&applied).is_none(), is_accepted, "{rules:?}, {signed}");
    }
}
