//! Tests of observed states, manual changes, unanswered plans and halts (FOLD-S1 to FOLD-S10), from the log
//! through to the plans.

use super::{DagFleetFixture, EXAMPLE, NO_PLANS, genesis};
use crate::tests::cycle_for_genesis;
use quorate_documents::{
    fixtures::{agent_key, operator_keys, replica_keys},
    genesis::Genesis,
    head::Mode,
    plan::{DesiredState, Plan},
    policy::TargetKind,
    receipt::{ReceiptOutcome, Refusal},
    rules::Rules,
    state_report::{StateReport, TargetObservation, TargetReadResult},
};
use quorate_knowledge::{
    fold::{ReplicatedState, TargetControls},
    log::{change::FoldChange, command::ControlCommand},
    operator_request::{OperatorAction, TargetSelection},
};
use quorate_types::{CycleNumber, Millis, SecretKey, TargetId};

pub(super) const RUNNING: TargetReadResult = TargetReadResult::State(DesiredState::Running {});
pub(super) const PAUSED: TargetReadResult = TargetReadResult::State(DesiredState::Paused {});

/// The keys with which a resume counts against a pause, as it does against any other plan.
pub(super) const EVALUATED: &str = "if_worse = 'resume'";

pub(super) fn dag_target_id(dag: &str) -> TargetId {
    TargetId::new(format!("airflow/dag/{dag}")).expect("a valid name")
}

pub(super) fn expected_pause_plan(dag: &str) -> [String; 1] {
    [format!("{} paused", dag_target_id(dag))]
}

/// Returns the example policy as TOML, with a one-minute cooldown and with the TOML lines in `keys` appended
/// to its action.
fn short_cooldown_policy(keys: &str) -> String {
    EXAMPLE.replace("\"10m\"", "\"1m\"") + keys + "\n"
}

impl DagFleetFixture {
    pub(super) fn state(&self) -> &ReplicatedState {
        self.cluster.cycles[0].state()
    }

    pub(super) fn newest_plan(&self, dag: &str) -> Plan {
        let mut plans = self.state().newest_plans().map(|plan| plan.document());
        plans.find(|plan| plan.target == dag_target_id(dag)).expect("the DAG has a plan").clone()
    }

    fn next_observation(&mut self, dag: &str, found: TargetReadResult) -> TargetObservation {
        self.counter += 1;
        TargetObservation {
            seq: self.state().newest_seq(&dag_target_id(dag)).expect("it exists"),
            at: self.now(),
            found,
        }
    }

    /// Commits an agent's report of a DAG's state. Returns the name of each event that the fold records for
    /// the target as a result, or "refused" if the report is rejected.
    fn commit_state_report(
        &mut self,
        dag: &str,
        observation: TargetObservation,
        key: &SecretKey,
    ) -> Vec<&'static str> {
        let (cluster, known) = (self.cluster.committee.cluster(), self.cluster.outputs[0].changes.len());
        let report = StateReport {
            v: 1,
            cluster,
            at: observation.at,
            targets: [(dag_target_id(dag), observation)].into(),
        };
        self.commit_command(ControlCommand::StateReport { envelope: report.sign(key).to_json() });
        let name = |change: &FoldChange| {
            if let FoldChange::Target { fact, .. } = change { (&**fact).into() } else { "refused" }
        };
        let changes = self.cluster.outputs[0].changes[known..].iter();
        changes.filter(|change| !matches!(change, FoldChange::HeadDerived(_))).map(name).collect()
    }

    pub(super) fn report_dag_state(&mut self, dag: &str, found: TargetReadResult) -> Vec<&'static str> {
        let observation = self.next_observation(dag, found);
        self.commit_state_report(dag, observation, &agent_key())
    }

    pub(super) fn report_state(&mut self, target: &TargetId, state: DesiredState) {
        self.counter += 1;
        let cluster = self.cluster.committee.cluster();
        let at = self.now();
        let seq = self.state().newest_seq(target).unwrap_or(CycleNumber::ZERO);
        let seen = TargetObservation { seq, at, found: TargetReadResult::State(state) };
        let report = StateReport { v: 1, cluster, at, targets: [(target.clone(), seen)].into() };
        self.commit_command(ControlCommand::StateReport { envelope: report.sign(&agent_key()).to_json() });
    }

    pub(super) fn resume(&mut self, operator: usize, dag: &str) {
        let seen = [(operator_keys()[operator].public().id(), 0)].into();
        self.commit_operator_request(
            &[operator],
            OperatorAction::Resume { targets: TargetSelection::These([dag_target_id(dag)].into()), seen },
        );
    }

    /// Fails each of these DAGs three times per window, for up to `windows` windows. Returns the first plans
    /// that are logged.
    pub(super) fn fail_dags_until_plan(&mut self, dags: &[&str], windows: u64) -> Vec<String> {
        let failures: Vec<_> = dags.iter().map(|dag| (*dag, 3)).collect();
        (0..windows)
            .map(|_| self.run_window_with_failures(&failures))
            .find(|plans| !plans.is_empty())
            .unwrap_or_default()
    }

    pub(super) fn restart(&mut self, created: &Genesis) {
        for index in 0..4 {
            let mut restarted = cycle_for_genesis(created, &self.cluster.committee, index);
            restarted.install(&self.cluster.cycles[3].snapshot()).expect("it is this cluster's");
            self.cluster.cycles[usize::from(index)] = restarted;
        }
    }
}

#[test]
fn planning_starts_from_the_observed_state_and_only_a_later_change_starts_the_cooldown() {
    let mut fleet = DagFleetFixture::from_genesis(&genesis(EXAMPLE, "a b"));
    assert_eq!(
        [fleet.report_dag_state("a", PAUSED), fleet.report_dag_state("b", RUNNING)],
        [["observed"], ["observed"]]
    );
    assert_eq!(fleet.report_dag_state("b", RUNNING), NO_PLANS);
    assert_eq!(fleet.run_window_with_failures(&[("a", 3), ("b", 3)]), expected_pause_plan("b"));
    assert_eq!(fleet.report_dag_state("a", RUNNING), ["changed_by_hand"]);
    assert_eq!(fleet.fail_dags_until_plan(&["a"], 6), NO_PLANS);
    assert_eq!(fleet.fail_dags_until_plan(&["a"], 1), expected_pause_plan("a"));
}

#[test]
fn a_state_report_counts_only_if_it_is_fresh_signed_by_the_agent_and_newer_than_its_receipt() {
    let mut fleet = DagFleetFixture::from_genesis(&genesis(EXAMPLE, "a"));
    let before_the_plan = fleet.next_observation("a", RUNNING);
    assert_eq!(fleet.commit_state_report("a", before_the_plan, &replica_keys()[0]), ["refused"]);
    assert_eq!(fleet.run_window_with_failures(&[("a", 3)]), expected_pause_plan("a"));
    let fresh = fleet.next_observation("a", RUNNING);
    for old in [
        TargetObservation { seq: CycleNumber::ZERO, ..fresh },
        TargetObservation { at: before_the_plan.at, ..fresh },
    ] {
        assert_eq!(fleet.commit_state_report("a", old, &agent_key()), NO_PLANS);
    }
    fleet.run_idle_windows(13);
    assert_eq!(fleet.commit_state_report("a", fresh, &agent_key()), ["refused"]);
    let mut earlier_rules =
        DagFleetFixture::from_genesis(&Genesis { rules: Rules::Two, ..genesis(EXAMPLE, "a") });
    assert_eq!(earlier_rules.report_dag_state("a", PAUSED), ["refused"]);
}

#[test]
fn reaching_the_desired_state_of_a_plan_without_a_receipt_is_not_a_manual_change() {
    let mut fleet = DagFleetFixture::from_genesis(&genesis(EXAMPLE, "a"));
    fleet.report_dag_state("a", RUNNING);
    fleet.is_agent_down = true;
    assert_eq!(fleet.run_window_with_failures(&[("a", 3)]), expected_pause_plan("a"));
    assert_eq!(fleet.report_dag_state("a", PAUSED), ["observed"]);
}

#[test]
fn a_dag_that_a_person_has_resumed_is_paused_again_only_for_new_failures() {
    let mut fleet = DagFleetFixture::from_genesis(&genesis(&short_cooldown_policy(""), "a"));
    assert_eq!(fleet.run_window_with_failures(&[("a", 3)]), expected_pause_plan("a"));
    assert_eq!(
        fleet.run_window_with_failures(&[("a", 4)]),
        NO_PLANS,
        "tasks that were already running still fail"
    );
    fleet.report_dag_state("a", RUNNING);
    fleet.run_idle_windows(9);
    assert_eq!(fleet.run_window_with_failures(&[("a", 2)]), NO_PLANS);
    assert_eq!(fleet.run_window_with_failures(&[("a", 1)]), expected_pause_plan("a"));
}

#[test]
fn a_dag_stays_paused_although_more_tasks_fail_after_the_pause() {
    let policy = short_cooldown_policy("").replace("\"30m\"", "\"1m\"");
    for (rules, expected) in [(Rules::Two, &["airflow/dag/a running"][..]), (Rules::Three, &[])] {
        let mut fleet = DagFleetFixture::from_genesis(&Genesis { rules, ..genesis(&policy, "a") });
        assert_eq!(fleet.run_window_with_failures(&[("a", 3)]), expected_pause_plan("a"));
        assert_eq!(fleet.fail_dags_until_plan(&["a"], 15), expected, "{rules}");
    }
}

#[test]
fn only_a_policy_that_opts_in_undoes_a_manual_pause() {
    for (keys, expected) in [("", &[][..]), ("undo_manual_pause = true", &["airflow/dag/a running"])] {
        let mut fleet = DagFleetFixture::from_genesis(&genesis(
            &short_cooldown_policy(keys).replace("pause = true\ncool", "resume = true\ncool"),
            "a",
        ));
        fleet.report_dag_state("a", RUNNING);
        fleet.report_dag_state("a", PAUSED);
        assert_eq!(fleet.fail_dags_until_plan(&["a"], 9), expected);
    }
}

#[test]
fn a_target_that_was_paused_before_it_was_added_stays_paused() {
    let mut created =
        genesis(&short_cooldown_policy("").replace("pause = true\ncool", "resume = true\ncool"), "a");
    created.targets[0].kind = TargetKind::Switch { initially_paused: true };
    let mut fleet = DagFleetFixture::from_genesis(&created);
    assert_eq!(fleet.fail_dags_until_plan(&["a"], 2), NO_PLANS);
    fleet.report_dag_state("a", PAUSED);
    assert_eq!(fleet.fail_dags_until_plan(&["a"], 9), NO_PLANS);
}

#[test]
fn a_target_that_keeps_being_reset_gets_no_plan_until_its_owner_resumes_it() {
    let created = genesis(&short_cooldown_policy(EVALUATED), "a");
    let mut fleet = DagFleetFixture::from_genesis(&created);
    for _ in 0..3 {
        assert_eq!(fleet.fail_dags_until_plan(&["a"], 9), expected_pause_plan("a"));
        fleet.report_dag_state("a", RUNNING);
    }
    fleet.restart(&created);
    fleet.resume(1, "a");
    assert_eq!(fleet.fail_dags_until_plan(&["a"], 9), NO_PLANS);
    fleet.resume(0, "a");
    assert_eq!(fleet.fail_dags_until_plan(&["a"], 1), expected_pause_plan("a"));
}

#[test]
fn a_plan_between_two_manual_resets_does_not_clear_the_reset_count() {
    let mut fleet = DagFleetFixture::from_genesis(&genesis(&short_cooldown_policy(EVALUATED), "a"));
    for resets in 1..=2 {
        assert_eq!(fleet.fail_dags_until_plan(&["a"], 9), expected_pause_plan("a"));
        fleet.report_dag_state("a", RUNNING);
        fleet.is_agent_down = true;
        assert_eq!(fleet.fail_dags_until_plan(&["a"], 9), expected_pause_plan("a"));
        fleet.commit_receipt(&fleet.newest_plan("a"), ReceiptOutcome::Refused { why: Refusal::Precondition });
        fleet.is_agent_down = false;
        assert_eq!(fleet.state().target_view(0).map(|belief| belief.restraints.resets), Some(resets));
    }
}

#[test]
fn a_template_halts_when_people_undo_three_of_its_plans() {
    let created = genesis(&format!("{EXAMPLE}{EVALUATED}"), "a b c d e");
    let mut fleet = DagFleetFixture::from_genesis(&created);
    assert_eq!(fleet.fail_dags_until_plan(&["a", "b", "c"], 1).len(), 3);
    fleet.report_dag_state("a", RUNNING);
    fleet.report_dag_state("b", RUNNING);
    assert_eq!(fleet.fail_dags_until_plan(&["d"], 1), expected_pause_plan("d"));
    fleet.report_dag_state("c", RUNNING);
    assert_eq!(fleet.fail_dags_until_plan(&["e"], 2), NO_PLANS);
    fleet.restart(&created);
    assert_eq!(Vec::from_iter(fleet.state().halted_templates().keys()), ["keeps-failing"]);
    fleet.resume(0, "b");
    assert_eq!(fleet.fail_dags_until_plan(&["e"], 1), expected_pause_plan("e"));
}

#[test]
fn a_plan_without_a_receipt_counts_as_in_flight_until_a_head_puts_it_on_hold() {
    let policy =
        short_cooldown_policy("changing_at_once = 0.1\nverify_within = '1m'").replace("\"30m\"", "\"1m\"");
    let mut fleet = DagFleetFixture::from_genesis(&genesis(&policy, "a b c"));
    fleet.is_agent_down = true;
    let mut planned = Vec::new();
    for _ in 0..30 {
        planned.extend(fleet.fail_dags_until_plan(&["a", "b", "c"], 1));
        let state = fleet.state();
        let is_valid = |index: &usize| {
            state.plan_without_receipt(*index).is_some()
                && state.operator_state().target(*index).is_some_and(|it| it.mode() == Mode::Act)
        };
        assert!((0..3).filter(is_valid).count() <= 1);
    }
    planned.dedup();
    assert_eq!(
        planned[..3],
        [expected_pause_plan("a"), expected_pause_plan("b"), expected_pause_plan("c")].concat()
    );
}

#[test]
fn a_withdrawn_plan_is_reissued_as_soon_as_its_agent_is_back() {
    let mut fleet =
        DagFleetFixture::from_genesis(&genesis(&(EXAMPLE.to_owned() + "changing_at_once = 0.1"), "a"));
    fleet.is_agent_down = true;
    assert_eq!(fleet.run_window_with_failures(&[("a", 3)]), expected_pause_plan("a"));
    fleet.run_idle_windows(15);
    assert_eq!(fleet.state().operator_state().target(0).map(TargetControls::mode), Some(Mode::Waiting));
    fleet.report_dag_state("a", RUNNING);
    assert_eq!(fleet.run_window_with_failures(&[]), expected_pause_plan("a"));
}

#[test]
fn a_withdrawn_plan_that_was_applied_counts_as_in_flight_and_its_receipt_reinstates_it_only_under_rules_3() {
    for (rules, mode) in [(Rules::Three, Mode::Act), (Rules::Four, Mode::Waiting)] {
        let genesis = Genesis { rules, ..genesis(&(EXAMPLE.to_owned() + "changing_at_once = 0.1"), "a b") };
        let mut fleet = DagFleetFixture::from_genesis(&genesis);
        fleet.is_agent_down = true;
        assert_eq!(fleet.run_window_with_failures(&[("a", 3)]), expected_pause_plan("a"));
        fleet.run_idle_windows(15);
        let logged = fleet.newest_plan("a").issued_at;
        assert_eq!(fleet.report_dag_state("a", PAUSED), ["observed"]);
        let counts_from = fleet.state().target(0).map(|target| target.recent_plans[0].at);
        assert!(counts_from >= Some(logged.plus(Millis::from_secs(150))));
        assert!(fleet.report_dag_state("a", PAUSED).is_empty());
        assert_eq!(fleet.run_window_with_failures(&[("b", 3)]), NO_PLANS);
        fleet.commit_receipt(&fleet.newest_plan("a"), ReceiptOutcome::Applied {});
        assert_eq!(fleet.state().operator_state().target(0).map(TargetControls::mode), Some(mode));
    }
}

#[test]
fn a_target_that_cannot_be_changed_backs_off_for_longer_each_time() {
    let mut fleet = DagFleetFixture::from_genesis(&genesis(&short_cooldown_policy(""), "a"));
    fleet.is_agent_down = true;
    for seconds in [60, 120, 240] {
        assert_eq!(fleet.fail_dags_until_plan(&["a"], 14), expected_pause_plan("a"));
        fleet.commit_receipt(&fleet.newest_plan("a"), ReceiptOutcome::Refused { why: Refusal::TargetFailed });
        let until = fleet.state().target_view(0).and_then(|belief| belief.restraints.backoff_until);
        assert_eq!(until, fleet.state().now().map(|now| now.plus(Millis::from_secs(seconds))));
    }
    assert_eq!(fleet.fail_dags_until_plan(&["a"], 14), NO_PLANS);
}

#[test]
fn the_cooldown_of_a_plan_that_is_applied_late_starts_when_it_is_applied() {
    let mut fleet = DagFleetFixture::from_genesis(&genesis(EXAMPLE, "a"));
    fleet.is_agent_down = true;
    assert_eq!(fleet.run_window_with_failures(&[("a", 3)]), expected_pause_plan("a"));
    fleet.run_idle_windows(4);
    let counts_from =
        |fleet: &DagFleetFixture| fleet.state().target(0).map(|target| target.recent_plans[0].at);
    let logged = counts_from(&fleet).expect("the target exists");
    fleet.commit_receipt(&fleet.newest_plan("a"), ReceiptOutcome::Applied {});
    assert!(counts_from(&fleet) >= Some(logged.plus(Millis::from_secs(40))));
}
