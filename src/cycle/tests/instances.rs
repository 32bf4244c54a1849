//! Runs `tests/data/policies/failures-over-a-period.toml` on four replicas. Each DAG has a separate count, plan,
//! evaluation and evidence.

mod failing;
mod members;
mod observed;

use super::{CycleTestCluster, FIRST_WINDOW, cycle_for_genesis};
use quorate_config::{GenesisDefaults, PolicyFile};
use quorate_documents::{
    fixtures::{agent_key, operator_keys, receipt, signed_envelope},
    genesis::Genesis,
    observation::{AttributeValue, SeriesKey, SeriesSummary, WindowSummary},
    plan::Plan,
    receipt::{RECEIPT_TYPE, Receipt, ReceiptOutcome},
    rules::Rules,
};
use quorate_knowledge::{
    log::{
        change::{FoldChange, PlanEffect},
        command::ControlCommand,
    },
    operator_request::{OperatorAction, OperatorRequest, policy_list::PolicyList, target_list::TargetChange},
};
use quorate_monitor::UnseenSources;
use quorate_types::{Digest, Millis, Quantity, SourceId, UnixMillis, WindowIndex};

const EXAMPLE: &str = include_str!("../../../tests/data/policies/failures-over-a-period.toml");

/// Returns the TOML that declares these Airflow DAGs as targets. A DAG whose name ends in `?` is put in
/// shadow mode.
fn dag_targets_toml(names: &str) -> String {
    let row = |name: &str| match name.strip_suffix('?') {
        Some(name) => format!("{{ dag_id = '{name}', mode = 'shadow' }},"),
        None => format!("{{ dag_id = '{name}' }},"),
    };
    let rows: String = names.split_whitespace().map(row).collect();
    if rows.is_empty() {
        return rows;
    }
    format!(
        "[[target]]\nid = 'airflow/dag/{{dag_id}}'\nswitch.initially = 'running'\ncooldown = '1m'\nplans_per_hour = 4\neach = [{rows}]\n"
    )
}

fn genesis(policies: &str, names: &str) -> Genesis {
    let file = PolicyFile::parse("fleet.toml", &(dag_targets_toml(names) + policies)).expect("it is valid");
    let agents = file.targets_without_agent().map(|target| (target.clone(), agent_key().public())).collect();
    let completion = GenesisDefaults { agents, owner: Some("owner-0".to_owned()), rules: Rules::NEWEST };
    file.genesis(&completion).expect("it is complete")
}

/// A test cluster whose targets are Airflow DAGs. Its simulated agent applies every plan, unless the test
/// marks the agent as down.
struct DagFleetFixture {
    cluster: CycleTestCluster,
    window: u64,
    counter: u64,
    is_agent_down: bool,
}

impl DagFleetFixture {
    fn from_genesis(genesis: &Genesis) -> Self {
        let mut fleet = Self {
            cluster: CycleTestCluster::from_genesis(genesis),
            window: FIRST_WINDOW,
            counter: 0,
            is_agent_down: false,
        };
        fleet.run_idle_windows(1);
        fleet
    }

    /// Runs one window in which each listed DAG has the given number of failed runs. Returns the plans that
    /// were logged.
    fn run_window_with_failures(&mut self, failures: &[(&str, i64)]) -> Vec<String> {
        self.run_window_with_runs("failed", failures)
    }

    fn run_window_with_runs(&mut self, outcome: &str, runs: &[(&str, i64)]) -> Vec<String> {
        let series = |(dag, tasks): &(&str, i64)| {
            let attributes = [("dag_id", *dag), ("run_type", "scheduled")];
            let key = SeriesKey {
                source: SourceId::new("airflow").expect("a valid name"),
                name: format!("airflow.dagrun.duration.{outcome}"),
                attributes: attributes
                    .map(|(key, value)| (key.to_owned(), AttributeValue::Text(value.to_owned())))
                    .into(),
                resource: Default::default(),
            };
            (key, SeriesSummary::Increase { increase: Quantity::from_i64(*tasks), samples: 1 })
        };
        let window = WindowIndex::new(self.window);
        let close = window.end_time(self.current_genesis().parameters.window);
        let cluster = &mut self.cluster;
        let reported = cluster.outputs[0].changes.len();
        for index in 0..4 {
            let summary = WindowSummary { series: runs.iter().map(series).collect() };
            cluster.cycles[index].report_window(
                window,
                summary,
                &UnseenSources::default(),
                close.plus(Millis::from_secs(2)),
            );
            cluster.collect_outputs(index);
        }
        cluster.commit_submitted_commands();
        cluster.deliver_endorsements(&[0, 1, 2, 3]);
        for index in 0..4 {
            cluster.cycles[index].run_periodic_work(close.plus(Millis::from_secs(9)));
            cluster.collect_outputs(index);
        }
        cluster.commit_submitted_commands();
        self.window += 1;
        let logged = |change: &FoldChange| {
            if let FoldChange::PlanLogged(plan) = change { Some(plan.document().clone()) } else { None }
        };
        let mut plans: Vec<Plan> = cluster.outputs[0].changes[reported..].iter().filter_map(logged).collect();
        plans.sort_by_key(|plan| plan.target.clone());
        if !self.is_agent_down {
            plans.iter().for_each(|plan| self.commit_receipt(plan, ReceiptOutcome::Applied {}));
        }
        plans.iter().map(|plan| format!("{} {}", plan.target, plan.desired)).collect()
    }

    fn run_idle_windows(&mut self, windows: u64) {
        (0..windows).for_each(|_| assert_eq!(self.run_window_with_failures(&[]), NO_PLANS));
    }

    fn commit_receipt(&mut self, plan: &Plan, outcome: ReceiptOutcome) {
        self.counter += 1;
        let receipt = Receipt {
            cluster: plan.cluster,
            target: plan.target.clone(),
            seq: plan.seq,
            plan: Digest::of(&plan.to_bytes()),
            before: plan.preconditions.state,
            after: if matches!(outcome, ReceiptOutcome::Applied {} | ReceiptOutcome::Noop {}) {
                plan.desired
            } else {
                plan.preconditions.state
            },
            outcome,
            at: self.now(),
            counter: self.counter,
            ..receipt()
        };
        self.commit_command(ControlCommand::Receipt {
            envelope: signed_envelope(RECEIPT_TYPE, receipt.to_bytes(), &[agent_key()]),
        });
    }

    fn commit_command(&mut self, command: ControlCommand) {
        self.cluster.outputs[0].submitted.push(command.encode());
        self.cluster.commit_submitted_commands();
    }

    /// Returns a time in the open window that is later than every time returned before.
    fn now(&self) -> UnixMillis {
        WindowIndex::new(self.window)
            .start(self.current_genesis().parameters.window)
            .plus(Millis::new(3_000 + self.counter))
    }

    fn current_genesis(&self) -> &Genesis {
        self.cluster.cycles[0].state().genesis()
    }

    /// Makes these operators sign a change to the policies and targets in `wanted`.
    fn sign_policy_change(&mut self, operators: &[usize], wanted: &Genesis) {
        let in_force = self.current_genesis();
        let action = OperatorAction::ChangePolicies {
            in_force: in_force.policies_digest(),
            policies: PolicyList::from_difference(&in_force.declared_policies(), &wanted.declared_policies())
                .with_governance(&in_force.governance, &wanted.governance),
            targets: TargetChange::from_difference(&in_force.signed_targets(), &wanted.targets),
            sources: None,
            times: None,
        };
        self.commit_operator_request(operators, action);
    }

    fn commit_operator_request(&mut self, operators: &[usize], request: OperatorAction) {
        self.counter += 1;
        let committee = &self.cluster.committee;
        let request = OperatorRequest {
            v: 1,
            cluster: committee.cluster(),
            epoch: committee.epoch(),
            counter: self.counter,
            expires_at: UnixMillis::new(4_000_000_000_000),
            request,
        };
        for operator in operators {
            let envelope = request.sign(&operator_keys()[*operator]).to_json();
            self.commit_command(ControlCommand::OperatorRequest { envelope });
        }
    }
}

const NO_PLANS: [&str; 0] = [];

#[test]
fn the_example_pauses_the_dag_that_fails_three_times_in_half_an_hour_and_leaves_it_paused() {
    let mut fleet =
        DagFleetFixture::from_genesis(&genesis(&format!("{EXAMPLE}[cycle]\nwindow = '2m'"), "often rarely"));
    for _ in 0..2 {
        assert_eq!(fleet.run_window_with_failures(&[("often", 1), ("rarely", 1)]), NO_PLANS);
        fleet.run_idle_windows(5);
    }
    assert_eq!(fleet.run_window_with_failures(&[("often", 1)]), ["airflow/dag/often paused"]);
    assert_eq!(
        fleet.run_window_with_failures(&[("often", 5)]),
        NO_PLANS,
        "tasks that were already running still fail"
    );
    fleet.run_idle_windows(1);
    assert_eq!(
        fleet.run_window_with_failures(&[("rarely", 1)]),
        NO_PLANS,
        "its first failure is 30 minutes old"
    );
    fleet.run_idle_windows(20);
    let effect = |change: &FoldChange| {
        if let FoldChange::EffectSettled { effect, .. } = change { Some(*effect) } else { None }
    };
    assert_eq!(
        fleet.cluster.outputs[0].changes.iter().filter_map(effect).collect::<Vec<_>>(),
        [PlanEffect::Inconclusive],
        "a pause is not evaluated"
    );
}

#[test]
fn failure_counts_survive_target_changes_and_a_restart_and_a_shadow_target_gets_a_shadow_plan() {
    let created = genesis(EXAMPLE, "gone stays");
    let mut fleet = DagFleetFixture::from_genesis(&created);
    assert_eq!(fleet.run_window_with_failures(&[("gone", 1), ("stays", 2)]), NO_PLANS);
    fleet.sign_policy_change(&[0, 1], &genesis(EXAMPLE, "added? also stays"));
    for index in 0..4 {
        let mut restarted = cycle_for_genesis(&created, &fleet.cluster.committee, index);
        restarted.install(&fleet.cluster.cycles[3].snapshot()).expect("it is this cluster's");
        fleet.cluster.cycles[usize::from(index)] = restarted;
    }
    assert_eq!(
        fleet.run_window_with_failures(&[("added", 3), ("also", 2), ("gone", 9), ("stays", 1)]),
        ["airflow/dag/stays paused"]
    );
    let advised: Vec<_> =
        fleet.cluster.outputs[0].certified_advice.iter().map(|(policy, _)| policy).collect();
    assert_eq!(advised, ["keeps-failing@airflow/dag/added"]);
    let acting = genesis(EXAMPLE, "added also stays");
    fleet.sign_policy_change(&[0], &acting);
    assert_eq!(
        fleet.run_window_with_failures(&[]),
        NO_PLANS,
        "its owner alone cannot take it out of shadow mode"
    );
    fleet.sign_policy_change(&[1], &acting);
    assert_eq!(
        fleet.run_window_with_failures(&[]),
        ["airflow/dag/added paused"],
        "another instance's cooldown does not apply to it"
    );
}

#[test]
fn an_operators_signature_for_a_template_does_not_cover_targets_added_later() {
    let mut fleet = DagFleetFixture::from_genesis(&genesis("", "a"));
    fleet.sign_policy_change(&[2], &genesis(EXAMPLE, "a"));
    fleet.sign_policy_change(&[0, 1], &genesis("", "a b"));
    fleet.sign_policy_change(&[0], &genesis(EXAMPLE, "a b"));
    assert_eq!(fleet.current_genesis().policies.len(), 0);
    fleet.sign_policy_change(&[2], &genesis(EXAMPLE, "a b"));
    assert_eq!(fleet.current_genesis().policies.len(), 2);
}

#[test]
fn replicas_refuse_a_target_that_is_incompatible_with_a_policy_template() {
    let mut fleet = DagFleetFixture::from_genesis(&genesis(EXAMPLE, "a"));
    let mut wanted = genesis(EXAMPLE, "a b");
    wanted.targets[1].kind = quorate_documents::policy::TargetKind::Notice;
    fleet.sign_policy_change(&[0, 1], &wanted);
    let Some(FoldChange::OperatorRequestRefused { why, .. }) = fleet.cluster.outputs[0].changes.last() else {
        panic!("the request was accepted")
    };
    assert!(why.to_string().contains("1 of its 2 targets (airflow/dag/b)"), "{why}");
}

#[test]
fn two_templates_make_one_plan_per_target_and_each_instance_notifies_once() {
    let tell = "[[policy]]\nname = 'tell'\nfor_each.target = 'airflow/dag/*'\nwhen.expr = \"found('keeps-failing')\"\n\
        then = { target = 'people', notify = true, cooldown = '0s', risk = 'low', mode = 'act' }\n\
        [[target]]\nid = 'people'\nnotice = true\ncooldown = '0s'\nplans_per_hour = 20";
    let policies = [EXAMPLE, &EXAMPLE.replace("keeps-failing", "again"), tell].concat();
    let mut fleet = DagFleetFixture::from_genesis(&genesis(&policies, "a b c"));
    let plans =
        [fleet.run_window_with_failures(&[("a", 3), ("c", 3)]), fleet.run_window_with_failures(&[])].concat();
    assert_eq!(plans[..2], ["airflow/dag/a paused", "airflow/dag/c paused"]);
    assert!(plans[2].contains("tell:airflow/dag/a") && plans[3].contains("tell:airflow/dag/c"), "{plans:?}");
    fleet.run_idle_windows(3);
}

#[test]
fn when_all_dags_fail_only_the_fraction_that_the_template_allows_is_paused() {
    let half = EXAMPLE.replace("dag/*", "dag/a*") + "changing_at_once = 0.5";
    let mut fleet = DagFleetFixture::from_genesis(&genesis(&half, "a1 a2 a3 a4 b c d e"));
    let all = ["a1", "a2", "a3", "a4", "b"].map(|dag| (dag, 3));
    assert_eq!(fleet.run_window_with_failures(&all), ["airflow/dag/a1 paused", "airflow/dag/a2 paused"]);
    assert_eq!(fleet.run_window_with_failures(&all), NO_PLANS);
}

#[test]
fn short_symptoms_that_share_a_notice_are_each_notified_once() {
    let tell = "[[policy]]\nname = 'tell'\nfor_each.target = 'airflow/dag/*'\nwhen.expr = \"found('keeps-failing')\"\n\
        then = { target = 'people', notify = true, cooldown = '0s', risk = 'low', mode = 'act' }\n\
        [[target]]\nid = 'people'\nnotice = true\ncooldown = '2m'\nplans_per_hour = 20";
    let created = genesis(&(EXAMPLE.replace("\"30m\"", "\"1m\"") + tell), "a b c");
    let mut fleet = DagFleetFixture::from_genesis(&created);
    let mut plans = fleet.run_window_with_failures(&[("a", 3), ("b", 3), ("c", 3)]);
    plans.extend((0..10).flat_map(|_| fleet.run_window_with_failures(&[])));
    fleet.restart(&created);
    plans.extend((0..40).flat_map(|_| fleet.run_window_with_failures(&[])));
    assert_eq!(plans.iter().filter(|plan| plan.contains("tell:")).count(), 3, "{plans:?}");
}

#[test]
fn plans_that_wait_for_approvals_use_up_only_their_own_templates_limit() {
    let careful = format!("{EXAMPLE}changing_at_once = 0.25\napprovals.needed = 1\n");
    let other = EXAMPLE.replace("keeps-failing", "other").replace("dag/*", "dag/d*");
    let mut fleet = DagFleetFixture::from_genesis(&genesis(&[careful, other].concat(), "a b c d1"));
    fleet.is_agent_down = true;
    assert_eq!(fleet.run_window_with_failures(&[("a", 3), ("b", 3)]), ["airflow/dag/a paused"]);
    fleet.run_idle_windows(2);
    assert_eq!(fleet.run_window_with_failures(&[("d1", 3)]), ["airflow/dag/d1 paused"]);
}
