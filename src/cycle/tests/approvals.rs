//! Tests of a high-risk policy. Sources of two owners must agree before the replicas derive its plan, and
//! operators of two owners must approve before a head lets an agent apply it.

use super::{CycleTestCluster, FIRST_WINDOW, genesis};
use quorate_documents::{
    fixtures::{operator_keys, target},
    genesis::Genesis,
    head::Mode,
    observation::{SeriesKey, SeriesSummary, WindowSummary},
    plan::Plan,
    policy::{Approvals, BoundSource, OwnersApproval, Risk},
};
use quorate_knowledge::{
    log::command::ControlCommand,
    operator_request::{OperatorAction, OperatorRequest},
};
use quorate_types::{Digest, Epoch, Millis, Quantity, SourceId, UnixMillis};

fn source(name: &str) -> SourceId {
    SourceId::new(name).expect("a valid name")
}

/// Returns a genesis with a high-risk policy on a workflow engine's backlog. The policy acts only if a second
/// policy also fires, which counts complaints at another owner's help desk. Operators have five minutes to
/// approve a plan.
fn high_risk_genesis() -> Genesis {
    let mut genesis = genesis();
    let mut witness = genesis.policies[0].clone();
    witness.name = "complaints".to_owned();
    witness.action = None;
    witness.indicator.selector.name = "complaints".to_owned();
    witness.indicator.selector.source = Some(source("desk"));
    let acting = &mut genesis.policies[0];
    acting.indicator.selector.source = Some(source("engine"));
    let action = acting.action.as_mut().expect("it acts");
    (action.risk, action.witnesses) = (Risk::High, vec![witness.name.clone()]);
    action.controls.approvals =
        Approvals { needed: 2, within: Millis::from_secs(300), of_owner: OwnersApproval::Optional };
    genesis.policies.push(witness);
    genesis.sources = [("desk", "owner-1"), ("engine", "owner-0")]
        .map(|(name, owner)| BoundSource { id: source(name), owner: owner.to_owned() })
        .to_vec();
    genesis
}

fn backlog_and_complaints(backlog: i64, complaints: i64) -> WindowSummary {
    let level = |(from, name, value): (&str, &str, i64)| {
        let (resource, attributes) = Default::default();
        let key = SeriesKey { source: source(from), name: name.to_owned(), attributes, resource };
        let value = Quantity::from_i64(value);
        (key, SeriesSummary::Level { last: value, min: value, max: value, sum: value, samples: 1 })
    };
    let series = [("engine", "backlog", backlog), ("desk", "complaints", complaints)];
    WindowSummary { series: series.into_iter().map(level).collect() }
}

impl CycleTestCluster {
    /// Returns the target's mode and plan digest in the newest certified head.
    fn newest_head_entry(&mut self) -> (Mode, Digest) {
        self.deliver_endorsements(&[0, 1, 2, 3]);
        let newest = self.outputs[2].certified_heads.iter().max_by_key(|head| head.document().number);
        let line = &newest.expect("heads are certified").document().targets[0];
        (line.mode, line.plan)
    }

    fn approve(&mut self, operator: usize, plan: &Plan) {
        let request = OperatorRequest {
            v: 1,
            cluster: self.committee.cluster(),
            epoch: Epoch::new(1),
            counter: 1,
            expires_at: UnixMillis::new(u64::MAX),
            request: OperatorAction::Approve { target: target(), plan: Digest::of(&plan.to_bytes()) },
        };
        let envelope = request.sign(&operator_keys()[operator]).to_json();
        self.outputs[0].submitted.push(ControlCommand::OperatorRequest { envelope }.encode());
        self.commit_submitted_commands();
    }
}

#[test]
fn a_high_risk_plan_requires_two_sources_and_two_operators() {
    let mut cluster = CycleTestCluster::from_genesis(&high_risk_genesis());
    assert_eq!(cluster.run_window(FIRST_WINDOW, &backlog_and_complaints(2, 2)), None);
    assert_eq!(
        cluster.run_window(FIRST_WINDOW + 1, &backlog_and_complaints(37, 2)),
        None,
        "only the engine shows the symptom"
    );
    assert_eq!(
        cluster.run_window(FIRST_WINDOW + 2, &backlog_and_complaints(2, 37)),
        None,
        "only the desk shows the symptom"
    );
    let plan = cluster
        .run_window(FIRST_WINDOW + 3, &backlog_and_complaints(37, 37))
        .expect("both sources show the symptom");
    let digest = Digest::of(&plan.to_bytes());
    assert_eq!(cluster.newest_head_entry(), (Mode::Waiting, digest));
    cluster.approve(0, &plan);
    assert_eq!(cluster.newest_head_entry(), (Mode::Waiting, digest));
    // The policy's one-minute cooldown passes, but it still waits for the operators.
    for index in 4..14 {
        assert_eq!(cluster.run_window(FIRST_WINDOW + index, &backlog_and_complaints(37, 37)), None);
    }
    cluster.approve(1, &plan);
    assert_eq!(cluster.newest_head_entry(), (Mode::Act, digest));
    let replacement = cluster.run_window(FIRST_WINDOW + 14, &backlog_and_complaints(37, 37));
    assert_eq!(replacement, None, "an approved plan is not replaced before its agent can apply it");
}

#[test]
fn an_unapproved_plan_expires_and_is_replaced() {
    let mut cluster = CycleTestCluster::from_genesis(&high_risk_genesis());
    cluster.run_window(FIRST_WINDOW, &backlog_and_complaints(2, 2));
    let planned: Vec<u64> = (1..70)
        .filter(|index| cluster.run_window(FIRST_WINDOW + index, &backlog_and_complaints(37, 37)).is_some())
        .collect();
    // Five minutes are thirty windows, and an unapproved plan does not count as a failure.
    assert_eq!(planned, [1, 32, 63]);
}
