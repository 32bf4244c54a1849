//! Tests `examples/policies/fleet.toml`: failures since the last success, resumes, and the cap on pauses.

use super::{
    DagFleetFixture, NO_PLANS, genesis,
    observed::{PAUSED, RUNNING, dag_target_id, expected_pause_plan},
};
use crate::{automatic_pause, list_resumes};
use quorate_documents::{
    plan::DesiredState,
    receipt::{ReceiptOutcome, Refusal},
    state_report::TargetReadResult,
};
use quorate_knowledge::{
    fold::{ApplyObstacle, Withdrawal},
    operator_request::{OperatorAction, StopMode, TargetSelection},
    proposal::{ProposalAction, ProposedChange},
};
use quorate_types::{Digest, EpochOrigin, Height, KeyId, Millis};

const FLEET: &str = include_str!("../../../../examples/policies/fleet.toml");

/// Fails each DAG three times, and returns the plans of the next minutes.
fn fail(fleet: &mut DagFleetFixture, dags: &[&str]) -> Vec<String> {
    let failures = Vec::from_iter(dags.iter().map(|dag| (*dag, 3)));
    let first = fleet.run_window_with_failures(&failures);
    first.into_iter().chain((0..12).flat_map(|_| fleet.run_window_with_failures(&[]))).collect()
}

#[test]
fn a_count_survives_a_restart_and_a_policy_change() {
    let created = genesis(FLEET, "a b");
    let mut fleet = DagFleetFixture::from_genesis(&created);
    assert_eq!(fleet.run_window_with_failures(&[("b", 2)]), NO_PLANS);
    fleet.restart(&created);
    fleet.sign_policy_change(&[0, 1, 2], &genesis(&format!("{FLEET}cooldown = '9m'\n"), "a a2 b"));
    assert_eq!(fleet.current_genesis().policies.len(), 3);
    fleet.run_idle_windows(30);
    let plans = fleet.run_window_with_failures(&[("a", 1), ("a2", 1), ("b", 1)]);
    assert_eq!(Vec::from_iter(plans.into_iter().chain(fail(&mut fleet, &[]))), expected_pause_plan("b"));
}

#[test]
fn a_template_pauses_only_up_to_its_cap_and_resumes_free_it_without_a_halt() {
    let mut fleet = DagFleetFixture::from_genesis(&genesis(FLEET, "a b c d e f"));
    assert_eq!(fail(&mut fleet, &["a", "b", "c", "d"]).len(), 3);
    assert!(fleet.state().pause_quotas()["keeps-failing"].is_used_up());
    for dag in ["a", "b", "c"] {
        assert_eq!(fleet.report_dag_state(dag, RUNNING), ["changed_by_hand"]);
    }
    assert_eq!(fail(&mut fleet, &[]), NO_PLANS, "the common cause may be fixed");
    let plans =
        fleet.run_window_with_failures(&[("a", 1), ("d", 1)]).into_iter().chain(fail(&mut fleet, &[]));
    assert_eq!(Vec::from_iter(plans), expected_pause_plan("d"), "only a resume resets the count");
    assert_eq!(fail(&mut fleet, &["e"]), expected_pause_plan("e"));
}

#[test]
fn a_resume_concerns_the_other_targets_only_if_the_cap_was_full() {
    for (failing, concerned) in [(&["a", "b"][..], 1), (&["a", "b", "c", "d"], 6)] {
        let mut fleet = DagFleetFixture::from_genesis(&genesis(FLEET, "a b c d e f"));
        fail(&mut fleet, failing);
        assert!(list_resumes(fleet.state()).is_empty());
        fleet.report_dag_state("a", RUNNING);
        let resumes = list_resumes(fleet.state());
        assert_eq!(resumes.len(), concerned, "{failing:?}");
        assert!(resumes.values().all(|time| *time == resumes[&0]));
    }
}

/// Returns whether the automatic pause of `a` is confirmed, or `None` if any pause of it is a person's.
fn is_pause_confirmed(fleet: &DagFleetFixture) -> Option<bool> {
    automatic_pause(fleet.state(), 0).map(|pause| pause.is_confirmed)
}

#[test]
fn an_automatic_pause_is_confirmed_from_its_receipt_until_a_person_changes_the_target() {
    let mut fleet = with_unanswered_pause();
    assert_eq!(is_pause_confirmed(&fleet), Some(false));
    assert_eq!(automatic_pause(fleet.state(), 1), None);
    fleet.commit_receipt(&fleet.newest_plan("a"), ReceiptOutcome::Applied {});
    assert_eq!(is_pause_confirmed(&fleet), Some(true));
    fleet.report_dag_state("a", RUNNING);
    fleet.report_dag_state("a", PAUSED);
    assert_eq!(is_pause_confirmed(&fleet), None);
}

#[test]
fn a_later_outage_of_the_engine_does_not_move_the_date_of_a_pause() {
    let mut fleet = with_unanswered_pause();
    fleet.commit_receipt(&fleet.newest_plan("a"), ReceiptOutcome::Applied {});
    fleet.run_idle_windows(3);
    let before_outage = fleet.now();
    fleet.run_idle_windows(6);
    fleet.report_dag_state("a", TargetReadResult::Unreadable);
    fleet.report_dag_state("a", PAUSED);
    let pause = automatic_pause(fleet.state(), 0).expect("it is paused");
    assert!(pause.is_confirmed && pause.latest_start <= before_outage, "{pause:?}");
}

#[test]
fn a_pause_that_follows_a_failed_request_stays_possible_even_after_the_plan_has_expired() {
    for is_expired in [false, true] {
        let mut fleet = with_unanswered_pause();
        let plan = fleet.newest_plan("a");
        fleet.commit_receipt(&plan, ReceiptOutcome::Refused { why: Refusal::TargetFailed });
        // The success prevents another plan.
        fleet.run_window_with_runs("success", &[("a", 1)]);
        while is_expired && fleet.now() <= plan.expires_at {
            fleet.run_idle_windows(10);
        }
        fleet.report_dag_state("a", PAUSED);
        fleet.run_idle_windows(20);
        assert_eq!(is_pause_confirmed(&fleet), Some(false), "{is_expired}");
    }
}

#[test]
fn a_pause_is_no_persons_after_its_target_or_its_policy_is_removed() {
    let without_a = FLEET.replace(r#""airflow/dag/*" }"#, r#""airflow/dag/*", except = ["airflow/dag/a"] }"#);
    for changed in [genesis(FLEET, "b"), genesis(&without_a, "a b")] {
        let mut fleet = with_unanswered_pause();
        fleet.commit_receipt(&fleet.newest_plan("a"), ReceiptOutcome::Applied {});
        fleet.sign_policy_change(&[0, 1, 2], &changed);
        fleet.run_idle_windows(1);
        assert_eq!(is_pause_confirmed(&fleet), Some(false));
    }
}

#[test]
fn a_withdrawn_pause_stays_possible_until_its_agent_returns() {
    for has_written in [true, false] {
        let mut fleet = with_unanswered_pause();
        let plan = fleet.newest_plan("a");
        fleet.run_window_with_runs("success", &[("a", 1)]);
        fleet.run_idle_windows(100);
        assert_eq!(is_pause_confirmed(&fleet), Some(false));
        fleet.report_dag_state("a", PAUSED);
        assert_eq!(is_pause_confirmed(&fleet), Some(false), "the receipt may follow the report");
        if has_written {
            fleet.commit_receipt(&plan, ReceiptOutcome::Applied {});
        }
        fleet.run_idle_windows(20);
        assert_eq!(is_pause_confirmed(&fleet), has_written.then_some(true));
    }
}

#[test]
fn a_pause_that_a_recovery_has_lost_counts_towards_the_cap() {
    let mut fleet = DagFleetFixture::from_genesis(&genesis(FLEET, "a b c d e f"));
    let origin = EpochOrigin { height: Height::new(9), leap: 100, root: Digest::ZERO, chunks: 1, bytes: 1 };
    let recovered = (*fleet.cluster.committee).clone().with_origin(origin);
    for cycle in &mut fleet.cluster.cycles {
        cycle.state = cycle.state.clone().into_next_epoch(recovered.clone(), cycle.state.operators().clone());
    }
    fleet.report_dag_state("a", PAUSED);
    assert!(fleet.state().has_pause_of_unknown_origin(0));
    let targets = TargetSelection::These(["a", "b", "c", "d"].map(dag_target_id).into());
    fleet.commit_operator_request(&[0], OperatorAction::Resume { targets, seen: [(KeyId::ZERO, 0)].into() });
    assert_eq!(fail(&mut fleet, &["b", "c", "d"]).len(), 2);
    fleet.report_dag_state("b", RUNNING);
    assert_eq!(list_resumes(fleet.state()).len(), 6, "the cap was full, so the resume concerns every target");
}

#[test]
fn a_higher_cap_pauses_the_targets_that_were_held_back() {
    let mut fleet = DagFleetFixture::from_genesis(&genesis(FLEET, "a b c d e f"));
    assert_eq!(fail(&mut fleet, &["a", "b", "c", "d"]).len(), 3);
    fleet.sign_policy_change(&[0, 1, 2], &genesis(&format!("{FLEET}max_paused = 0.9\n"), "a b c d e f"));
    assert_eq!(fail(&mut fleet, &[]), expected_pause_plan("d"));
}

/// Returns a fleet in which the plan to pause `a` waits for its agent.
fn with_unanswered_pause() -> DagFleetFixture {
    let mut fleet = DagFleetFixture::from_genesis(&genesis(FLEET, "a b"));
    fleet.is_agent_down = true;
    assert_eq!(fleet.fail_dags_until_plan(&["a"], 13), expected_pause_plan("a"));
    fleet
}

#[test]
fn a_pause_that_follows_a_failed_request_has_an_unknown_origin_until_it_ends() {
    let mut fleet = with_unanswered_pause();
    fleet.commit_receipt(&fleet.newest_plan("a"), ReceiptOutcome::Refused { why: Refusal::TargetFailed });
    for (found, is_unknown) in [(RUNNING, false), (PAUSED, true), (RUNNING, false), (PAUSED, false)] {
        fleet.report_dag_state("a", found);
        fleet.report_dag_state("b", found);
        assert_eq!([0, 1].map(|index| fleet.state().has_pause_of_unknown_origin(index)), [is_unknown, false]);
    }
}

#[test]
fn a_pause_that_waits_for_its_agent_is_withdrawn_by_a_success() {
    let mut fleet = with_unanswered_pause();
    fleet.run_idle_windows(3);
    assert_eq!(fleet.state().apply_obstacle(0), None);
    fleet.run_window_with_runs("success", &[("a", 1)]);
    assert_eq!(fleet.state().apply_obstacle(0), Some(ApplyObstacle::Withdrawn(Withdrawal::Recovered)));
}

#[test]
fn no_other_agent_may_apply_a_plan_that_a_person_has_undone() {
    let mut fleet = with_unanswered_pause();
    fleet.commit_receipt(&fleet.newest_plan("a"), ReceiptOutcome::Applied {});
    fleet.report_dag_state("a", RUNNING);
    assert_eq!(fleet.state().apply_obstacle(0), Some(ApplyObstacle::Withdrawn(Withdrawal::Overruled)));
    assert_eq!(fleet.fail_dags_until_plan(&["a"], 30), expected_pause_plan("a"));
    assert_eq!(fleet.state().apply_obstacle(0), None);
}

#[test]
fn a_timed_pause_ends_even_if_a_second_agent_reports_it_first() {
    let mut fleet =
        DagFleetFixture::from_genesis(&genesis(&format!("{FLEET}[proposals]\napprovals = 0"), "a"));
    fleet.is_agent_down = true;
    let change = ProposedChange {
        target: dag_target_id("a"),
        from: DesiredState::Running {},
        to: DesiredState::Paused {},
        reason: "a migration".to_owned(),
        hold: Some(Millis::from_secs(20)),
        finding: None,
    };
    fleet.commit_operator_request(
        &[0],
        OperatorAction::Proposal { action: ProposalAction::Submit(Box::new(change)) },
    );
    assert_eq!(fleet.fail_dags_until_plan(&[], 3), expected_pause_plan("a"));
    assert_eq!(is_pause_confirmed(&fleet), None, "an operator has proposed it");
    fleet.commit_receipt(&fleet.newest_plan("a"), ReceiptOutcome::Noop {});
    assert_eq!(fleet.fail_dags_until_plan(&[], 5), NO_PLANS, "a person may have paused it");
    fleet.commit_receipt(&fleet.newest_plan("a"), ReceiptOutcome::Applied {});
    assert_eq!(fleet.fail_dags_until_plan(&[], 5), ["airflow/dag/a running"]);
}

#[test]
fn the_end_of_a_timed_resume_gives_the_pause_back_to_its_policy() {
    let mut fleet =
        DagFleetFixture::from_genesis(&genesis(&format!("{FLEET}[proposals]\napprovals = 0"), "a"));
    assert_eq!(fail(&mut fleet, &["a"]), expected_pause_plan("a"));
    fleet.run_idle_windows(70);
    let change = ProposedChange {
        target: dag_target_id("a"),
        from: DesiredState::Paused {},
        to: DesiredState::Running {},
        reason: "to try a fix".to_owned(),
        hold: Some(Millis::from_secs(20)),
        finding: None,
    };
    fleet.commit_operator_request(
        &[0],
        OperatorAction::Proposal { action: ProposalAction::Submit(Box::new(change)) },
    );
    assert_eq!(fail(&mut fleet, &[]), ["airflow/dag/a running", "airflow/dag/a paused"]);
    assert_eq!(fleet.state().paused_by(0), Some("keeps-failing@airflow/dag/a"));
}

#[test]
fn a_row_that_returns_with_a_policys_pause_still_needs_a_person() {
    let created = genesis(FLEET, "a b c d");
    let mut fleet = DagFleetFixture::from_genesis(&created);
    assert_eq!(fail(&mut fleet, &["a", "b"]).len(), 2);
    fleet.report_dag_state("c", PAUSED);
    fleet.sign_policy_change(&[0, 1, 2], &genesis(FLEET, "d"));
    fleet.restart(&created);
    fleet.sign_policy_change(&[0, 1, 2], &created);
    fleet.run_idle_windows(1);
    fleet.report_dag_state("b", RUNNING);
    for dag in ["a", "b", "c"] {
        fleet.report_dag_state(dag, PAUSED);
    }
    assert_eq!([0, 1, 2].map(|index| fleet.state().has_pause_of_unknown_origin(index)), [true, false, false]);
}

#[test]
fn a_renamed_template_keeps_its_pauses_and_gains_no_manual_one() {
    let mut fleet = DagFleetFixture::from_genesis(&genesis(FLEET, "a b c d e f"));
    assert_eq!(fail(&mut fleet, &["a", "b", "c"]).len(), 3);
    fleet.report_dag_state("f", PAUSED);
    fleet.sign_policy_change(&[0, 1, 2], &genesis(&FLEET.replace("keeps-failing", "renamed"), "a b c d e f"));
    assert_eq!(fail(&mut fleet, &["d", "e"]), NO_PLANS);
    assert_eq!(fleet.state().pause_quotas()["renamed"].held, 3);
    assert_eq!(fleet.state().paused_by(0), Some("renamed@airflow/dag/a"));
}

#[test]
fn a_paused_target_that_an_operator_has_stopped_frees_its_share_of_the_cap() {
    let mut fleet = DagFleetFixture::from_genesis(&genesis(FLEET, "a b c d e f"));
    assert_eq!(fail(&mut fleet, &["a", "b", "c"]).len(), 3);
    let targets = TargetSelection::These([fleet.state().genesis().targets[0].id.clone()].into());
    fleet.commit_operator_request(&[0], OperatorAction::Stop { targets, mode: StopMode::Hold });
    assert_eq!(fail(&mut fleet, &["d", "e"]).len(), 1);
}

#[test]
fn a_failed_pause_counts_towards_the_cap_briefly_unless_the_engine_commits_it() {
    for (found, held) in [(RUNNING, 0), (PAUSED, 1)] {
        let mut fleet = with_unanswered_pause();
        fleet.commit_receipt(&fleet.newest_plan("a"), ReceiptOutcome::Refused { why: Refusal::TargetFailed });
        assert_eq!(fleet.state().pause_quotas()["keeps-failing"].held, 1);
        fleet.report_dag_state("a", found);
        fleet.run_window_with_runs("success", &[("a", 1)]);
        fleet.run_idle_windows(13);
        assert_eq!(fleet.state().pause_quotas()["keeps-failing"].held, held);
    }
}
