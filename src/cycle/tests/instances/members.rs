//! Tests of patterns and their members (FOLD-M1 to FOLD-M10), from the agents' lists through to the plans.

use super::{
    DagFleetFixture, EXAMPLE, NO_PLANS, genesis,
    observed::{EVALUATED, RUNNING, dag_target_id, expected_pause_plan},
};
use crate::Veto;
use quorate_documents::{
    fixtures::{agent_key, operator_keys},
    genesis::Genesis,
    object_list::{ListedObject, ObjectList, SkippedObjects},
    pattern::stand_in_for,
    plan::DesiredState,
    policy::TargetKind,
    receipt::{ReceiptOutcome, Refusal},
};
use quorate_knowledge::{
    fold::{ApplyObstacle, Withdrawal},
    log::{change::FoldChange, command::ControlCommand},
    operator_request::{AllTargets, OperatorAction, OperatorRequest, StopMode, TargetSelection},
    proposal::{Proposal, ProposalAction, ProposalState, ProposedChange},
};
use quorate_types::{Digest, Millis, SecretKey, TargetId};

const DAGS: &str = "airflow/dag/*";
const POOLS: &str = "airflow/pool/*";
/// The number of windows in which a missing member is certainly retired.
const RETIREMENT_WINDOWS: u64 = 36;

fn pattern(target: &str, keys: &str) -> String {
    format!("[[pattern]]\ntarget = '{target}'\ncooldown = '10m'\nplans_per_hour = 4\n{keys}\n")
}

/// Returns a genesis with the row `row`, the example policy with these `action_keys`, and a pattern for the other DAGs.
fn with_pattern(pattern_keys: &str, action_keys: &str) -> Genesis {
    genesis(&format!("{}{EXAMPLE}{action_keys}\n", pattern(DAGS, pattern_keys)), "row")
}

fn ordinary() -> Genesis {
    with_pattern("max_members = 10\nmax_changing = 10", "")
}

/// Returns a fleet whose member `a` the example policy has paused, after the cooldown. A proposer may resume it with
/// this many `approvals`.
fn with_proposer(pages: bool, approvals: u32) -> DagFleetFixture {
    let policy = EXAMPLE.replace("[[policy]]\n", &format!("[[policy]]\npage = {pages}\n"));
    let proposer = format!(
        "[[proposer]]\nname = 'bot'\nkey = '{}'\ntargets = ['{DAGS}']\nchanges = ['resume']\nper_hour = 4\n\
         mode = 'act'\napprovals = {approvals}\n",
        raw(&other_key())
    );
    let text = pattern(DAGS, "max_members = 10\nmax_changing = 10") + &proposer + &policy;
    let mut fleet = DagFleetFixture::from_genesis(&genesis(&text, "row"));
    fleet.keep_listing(3, &["a"]);
    assert_eq!(fleet.fail_dags_until_plan(&["a"], 1), expected_pause_plan("a"));
    fleet.keep_listing(120, &["a"]);
    fleet
}

fn other_key() -> SecretKey {
    SecretKey::from_seed(&[77; 32])
}

fn raw(key: &SecretKey) -> Digest {
    Digest::from_bytes(key.public().to_bytes())
}

impl DagFleetFixture {
    /// Returns the list of an honest agent whose engine has these objects.
    fn list_of(&mut self, pattern: &str, objects: &[(&str, DesiredState)]) -> ObjectList {
        self.counter += 1;
        let mut list = ObjectList::new(self.cluster.committee.cluster(), self.now(), pattern);
        list.listed = objects.len().try_into().expect("there are few");
        list.new = objects
            .iter()
            .map(|(name, state)| ListedObject { name: vec![(*name).to_owned()], state: *state })
            .collect();
        let is_listed =
            |id: &TargetId| objects.iter().any(|(name, _)| id.as_str() == pattern.replace('*', name));
        let members = self.current_genesis().members(pattern).map(|(_, member)| member.id.clone());
        list.missing = members.filter(|id| !is_listed(id)).collect();
        list
    }

    fn commit_list(&mut self, list: &ObjectList, key: &SecretKey) {
        self.commit_command(ControlCommand::ObjectList { envelope: list.sign(key).to_json() });
    }

    fn list_dags(&mut self, dags: &[&str], key: &SecretKey) {
        let list =
            self.list_of(DAGS, &Vec::from_iter(dags.iter().map(|dag| (*dag, DesiredState::Running {}))));
        self.commit_list(&list, key);
    }

    /// Calls `list` every 30 s for this many windows.
    fn run_listing(&mut self, windows: u64, list: impl Fn(&mut Self)) {
        for _ in 0..windows / 3 {
            list(self);
            self.run_idle_windows(3);
        }
    }

    fn keep_listing(&mut self, windows: u64, dags: &[&str]) {
        self.run_listing(windows, |fleet| fleet.list_dags(dags, &agent_key()));
    }

    fn members(&self) -> Vec<&str> {
        let members =
            self.current_genesis().present_targets().filter(|(_, target)| target.pattern().is_some());
        let mut names =
            Vec::from_iter(members.filter_map(|(_, member)| member.id.as_str().rsplit('/').next()));
        names.sort_unstable();
        names
    }

    fn skipped(&self, pattern: &str) -> Vec<(String, u32)> {
        let list = self.state().inventory().best_list(pattern, self.now()).expect("there is a list");
        list.skipped.iter().map(|(why, objects)| (why.clone(), objects.count)).collect()
    }

    fn last_refusal(&self) -> Option<String> {
        let mut outcomes = self.cluster.outputs[0].changes.iter().rev();
        outcomes.find_map(|change| {
            if let FoldChange::OperatorRequestRefused { why, .. } = change {
                Some(Some(why.to_string()))
            } else {
                matches!(change, FoldChange::OperatorRequestLogged { .. }).then_some(None)
            }
        })?
    }

    fn bind(&mut self, target: TargetId, key: &SecretKey, replaces: Option<&SecretKey>) {
        let replaces = replaces.map(|key| key.public().id());
        self.commit_operator_request(&[0], OperatorAction::BindAgent { target, ed25519: raw(key), replaces });
    }

    fn is_bound(&self, dag: &str, key: &SecretKey) -> bool {
        let index = self.current_genesis().target_index(&dag_target_id(dag)).expect("it is a target");
        self.state()
            .operator_state()
            .target(index)
            .is_some_and(|controls| controls.is_bound(key.public().id()))
    }

    fn stop(&mut self, targets: TargetSelection) {
        self.commit_operator_request(&[0], OperatorAction::Stop { targets, mode: StopMode::Hold });
    }

    /// Proposes a change with a hold of one minute, and waits for its plan.
    fn hold(&mut self, target: TargetId, from: DesiredState, to: DesiredState) {
        let hold = Some(Millis::from_secs(60));
        let change = ProposedChange { target, from, to, reason: "backfill".to_owned(), hold, finding: None };
        let action = ProposalAction::Submit(Box::new(change));
        self.commit_operator_request(&[0], OperatorAction::Proposal { action });
        assert_eq!(self.fail_dags_until_plan(&[], 3).len(), 1);
    }

    /// Proposes with the key of `with_proposer` to resume the DAG `a`, and returns the proposal's ID.
    fn propose_resume(&mut self) -> Digest {
        let change = ProposedChange {
            target: dag_target_id("a"),
            from: DesiredState::Paused {},
            to: DesiredState::Running {},
            reason: "fixed".to_owned(),
            hold: None,
            finding: None,
        };
        self.counter += 1;
        let request = OperatorRequest {
            v: 1,
            cluster: self.cluster.committee.cluster(),
            epoch: self.cluster.committee.epoch(),
            counter: self.counter,
            expires_at: self.now().plus(Millis::from_secs(60)),
            request: OperatorAction::Proposal { action: ProposalAction::Submit(Box::new(change)) },
        };
        self.commit_command(ControlCommand::OperatorRequest {
            envelope: request.sign(&other_key()).to_json(),
        });
        assert_eq!(self.last_refusal(), None);
        self.only_proposal().id
    }

    fn only_proposal(&self) -> &Proposal {
        self.state().proposals().iter().next().expect("there is a proposal")
    }

    /// Runs until a plan is applied, for at most two windows. Returns the last vetoes, and whether the DAG `a` is then running.
    fn resume_outcome(&mut self) -> (Vec<Veto>, bool) {
        self.fail_dags_until_plan(&[], 2);
        let vetoes = self.cluster.cycles[0].vetoes_in(self.state().cycle());
        let index = self.current_genesis().target_index(&dag_target_id("a")).expect("it is a target");
        let state = self.state().target(index).expect("it is a target").state;
        (vetoes.map(|vetoed| vetoed.veto.clone()).collect(), state == DesiredState::Running {})
    }

    fn resume_all(&mut self) {
        let seen = [(operator_keys()[0].public().id(), u64::MAX)].into();
        self.commit_operator_request(
            &[0],
            OperatorAction::Resume { targets: TargetSelection::All(AllTargets::All), seen },
        );
    }
}

#[test]
fn a_listed_dag_is_protected_without_a_signature_and_also_after_a_restart() {
    let created = ordinary();
    let mut fleet = DagFleetFixture::from_genesis(&created);
    fleet.keep_listing(3, &["a", "row"]);
    assert_eq!(fleet.members(), ["a"], "a row overrides the pattern");
    assert_eq!(fleet.current_genesis().policies_digest(), created.policies_digest());
    fleet.restart(&created);
    assert_eq!(fleet.fail_dags_until_plan(&["a", "unlisted"], 1), expected_pause_plan("a"));
}

#[test]
fn members_change_at_most_every_30_s_and_wait_for_no_further_list() {
    let mut fleet = DagFleetFixture::from_genesis(&ordinary());
    fleet.list_dags(&["a"], &agent_key());
    fleet.list_dags(&["a", "b"], &agent_key());
    fleet.run_idle_windows(2);
    assert_eq!(fleet.members(), ["a"]);
    fleet.run_idle_windows(1);
    assert_eq!(fleet.members(), ["a", "b"]);
}

#[test]
fn a_list_counts_only_if_it_is_fresh_and_signed_by_a_key_of_its_pattern() {
    let mut fleet = DagFleetFixture::from_genesis(&ordinary());
    fleet.bind(dag_target_id("row"), &other_key(), None);
    fleet.list_dags(&["stranger"], &other_key());
    let replayed = fleet.list_of(DAGS, &[("replayed", DesiredState::Running {})]);
    fleet.list_dags(&["row"], &agent_key());
    fleet.commit_list(&replayed, &agent_key());
    let old = fleet.list_of(DAGS, &[("old", DesiredState::Running {})]);
    fleet.run_idle_windows(14);
    fleet.commit_list(&old, &agent_key());
    fleet.run_idle_windows(1);
    assert_eq!(fleet.members(), NO_PLANS);
}

#[test]
fn an_agent_cannot_add_more_or_other_members_than_were_signed() {
    let narrower = pattern("airflow/dag/team_*", "max_members = 1\nmax_changing = 1");
    let keys = format!("max_members = 2\nmax_changing = 1\nexcept = ['airflow/dag/secret']\n{narrower}");
    let mut fleet = DagFleetFixture::from_genesis(&with_pattern(&keys, ""));
    fleet.keep_listing(6, &["-rf", "a\n", "x:each:", "secret", "team_x", "a", "a", "b", "c"]);
    assert_eq!(fleet.members(), ["a", "b"]);
    let skipped = fleet.skipped(DAGS);
    assert!(skipped[0].0.starts_with("its name") && skipped[0].1 == 3, "{skipped:?}");
    assert_eq!(skipped[1..], [(SkippedObjects::OVER_LIMIT.to_owned(), 1)]);
}

#[test]
fn a_member_is_retired_only_after_all_live_agents_have_missed_it_for_five_minutes() {
    let mut fleet = DagFleetFixture::from_genesis(&ordinary());
    fleet.bind(stand_in_for(DAGS), &other_key(), None);
    fleet.keep_listing(3, &["a", "b"]);
    fleet.run_listing(RETIREMENT_WINDOWS, |fleet| {
        fleet.list_dags(&["a"], &agent_key());
        fleet.list_dags(&["a", "b"], &other_key());
    });
    assert_eq!(fleet.members(), ["a", "b"], "the second agent still lists it");
    fleet.keep_listing(15, &["a"]);
    assert_eq!(fleet.members(), ["a"], "the second agent is no longer live");
}

#[test]
fn an_empty_list_an_error_or_a_silent_agent_restarts_the_time_until_retirement() {
    let interruptions: [fn(&mut DagFleetFixture); 3] = [
        |fleet| fleet.keep_listing(RETIREMENT_WINDOWS, &[]),
        |fleet| {
            let list = ObjectList {
                error: Some("refused".to_owned()),
                ..fleet.list_of(DAGS, &[("a", DesiredState::Running {})])
            };
            fleet.commit_list(&list, &agent_key());
        },
        |fleet| fleet.run_idle_windows(12),
    ];
    for interrupt in interruptions {
        let mut fleet = DagFleetFixture::from_genesis(&ordinary());
        fleet.keep_listing(3, &["a", "b"]);
        fleet.keep_listing(24, &["a"]);
        interrupt(&mut fleet);
        fleet.keep_listing(30, &["a"]);
        assert_eq!(fleet.members(), ["a", "b"]);
        fleet.keep_listing(3, &["a"]);
        assert_eq!(fleet.members(), ["a"]);
    }
}

#[test]
fn a_member_that_returns_keeps_its_stop_and_its_cooldown() {
    let created = ordinary();
    let mut fleet = DagFleetFixture::from_genesis(&created);
    fleet.keep_listing(3, &["cooling", "stopped"]);
    assert_eq!(fleet.fail_dags_until_plan(&["cooling"], 1), expected_pause_plan("cooling"));
    fleet.stop(TargetSelection::These([dag_target_id("stopped")].into()));
    fleet.keep_listing(RETIREMENT_WINDOWS, &["row"]);
    assert_eq!(fleet.members(), NO_PLANS);
    fleet.restart(&created);
    fleet.keep_listing(3, &["cooling", "new", "stopped"]);
    assert_eq!(fleet.fail_dags_until_plan(&["cooling", "new", "stopped"], 1), expected_pause_plan("new"));
    assert_eq!(fleet.fail_dags_until_plan(&["cooling", "stopped"], 15), NO_PLANS);
    assert_eq!(fleet.fail_dags_until_plan(&["cooling", "stopped"], 30), expected_pause_plan("cooling"));
}

#[test]
fn a_proposer_resumes_a_pause_that_pages_only_with_an_approval() {
    let mut fleet = with_proposer(true, 0);
    fleet.propose_resume();
    let (vetoes, is_running) = fleet.resume_outcome();
    assert!(matches!(vetoes[..], [Veto::PagedPause { .. }]) && !is_running, "{vetoes:?}");
    let windows_left = fleet.only_proposal().deadline_ms.since(fleet.now()).as_millis() / 10_000;
    fleet.run_idle_windows(windows_left + 2);
    assert!(matches!(fleet.only_proposal().state, ProposalState::Refused { .. }), "it expires");

    let mut fleet = with_proposer(true, 1);
    let action = ProposalAction::Approve { target: dag_target_id("a"), proposal: fleet.propose_resume() };
    fleet.commit_operator_request(&[0], OperatorAction::Proposal { action });
    assert_eq!(fleet.resume_outcome(), (vec![], true));

    let mut fleet = with_proposer(false, 0);
    fleet.propose_resume();
    assert_eq!(fleet.resume_outcome(), (vec![], true), "this pause does not page");
}

#[test]
fn a_proposer_resumes_the_pause_of_a_returned_member_only_with_an_approval() {
    // `new` takes the index of `a`, which then returns without its plan.
    for meanwhile in [&["row"][..], &["row", "new"]] {
        for approvals in [0, 1] {
            let mut fleet = with_proposer(false, approvals);
            fleet.keep_listing(RETIREMENT_WINDOWS, &["row"]);
            fleet.keep_listing(3, meanwhile);
            let list = fleet.list_of(DAGS, &[("a", DesiredState::Paused {})]);
            fleet.commit_list(&list, &agent_key());
            fleet.run_idle_windows(3);
            fleet.report_state(&dag_target_id("a"), DesiredState::Paused {});
            let proposal = fleet.propose_resume();
            if approvals == 0 {
                assert_eq!(
                    fleet.resume_outcome(),
                    (vec![Veto::PauseFromBeforeReturn], false),
                    "{meanwhile:?}"
                );
            } else {
                let action = ProposalAction::Approve { target: dag_target_id("a"), proposal };
                fleet.commit_operator_request(&[0], OperatorAction::Proposal { action });
                assert_eq!(fleet.resume_outcome(), (vec![], true), "{meanwhile:?}");
            }
        }
    }
}

#[test]
fn a_stop_of_all_targets_also_stops_later_members() {
    let mut fleet = DagFleetFixture::from_genesis(&ordinary());
    fleet.stop(TargetSelection::All(AllTargets::All));
    fleet.keep_listing(3, &["a"]);
    assert_eq!(fleet.fail_dags_until_plan(&["a"], 2), NO_PLANS);
    fleet.resume_all();
    assert_eq!(fleet.fail_dags_until_plan(&["a"], 2), expected_pause_plan("a"));
    fleet.keep_listing(3, &["a", "b"]);
    assert_eq!(fleet.fail_dags_until_plan(&["b"], 1), expected_pause_plan("b"));
}

#[test]
fn members_neither_raise_nor_use_the_allowance_of_other_targets() {
    let text =
        format!("{}{EXAMPLE}changing_at_once = 0.5\n", pattern(DAGS, "max_members = 10\nmax_changing = 2"));
    let mut fleet = DagFleetFixture::from_genesis(&genesis(&text, "x y"));
    let dags = ["a", "b", "c", "d", "e", "f", "g", "h", "x", "y"];
    fleet.keep_listing(3, &dags);
    let plans = fleet.fail_dags_until_plan(&dags, 1);
    let of_rows = plans.iter().filter(|plan| plan.contains("/x ") || plan.contains("/y ")).count();
    assert_eq!((plans.len() - of_rows, of_rows), (2, 1), "{plans:?}");
}

#[test]
fn members_halt_a_template_only_for_their_pattern_and_stay_while_it_is_halted() {
    let mut fleet =
        DagFleetFixture::from_genesis(&with_pattern("max_members = 10\nmax_changing = 10", EVALUATED));
    fleet.keep_listing(3, &["a", "b", "c", "d"]);
    assert_eq!(fleet.fail_dags_until_plan(&["a", "b", "c"], 1).len(), 3);
    for dag in ["a", "b", "c"] {
        fleet.report_dag_state(dag, RUNNING);
    }
    fleet.keep_listing(RETIREMENT_WINDOWS, &["d"]);
    assert_eq!(fleet.members(), ["a", "b", "c", "d"]);
    assert_eq!(fleet.fail_dags_until_plan(&["d", "row"], 1), expected_pause_plan("row"));
    fleet.resume(0, "a");
    assert_eq!(fleet.fail_dags_until_plan(&["d"], 1), expected_pause_plan("d"));
}

#[test]
fn a_change_of_members_voids_no_pending_signature() {
    let mut fleet = DagFleetFixture::from_genesis(&ordinary());
    fleet.keep_listing(3, &["a", "b"]);
    let text =
        pattern(DAGS, "max_members = 10\nmax_changing = 10") + &EXAMPLE.replace("above = 3", "above = 2");
    let wanted = genesis(&text, "a b row");
    fleet.sign_policy_change(&[0], &wanted);
    fleet.keep_listing(RETIREMENT_WINDOWS, &["b", "c"]);
    assert_eq!(fleet.members(), ["b", "c"]);
    fleet.sign_policy_change(&[1], &wanted);
    assert_eq!(fleet.current_genesis().policies_digest(), wanted.policies_digest());
    assert_eq!(fleet.members(), ["c"]);
}

#[test]
fn rows_become_members_without_losing_their_stops_and_leave_with_their_pattern() {
    let mut fleet = DagFleetFixture::from_genesis(&genesis(EXAMPLE, "a b row"));
    fleet.stop(TargetSelection::These([dag_target_id("a")].into()));
    fleet.sign_policy_change(&[0, 1], &ordinary());
    assert_eq!(fleet.members(), ["a", "b"]);
    assert_eq!(fleet.fail_dags_until_plan(&["a", "b"], 1), expected_pause_plan("b"));
    fleet.sign_policy_change(&[0, 1], &genesis(EXAMPLE, "row"));
    assert_eq!(fleet.current_genesis().present_targets().count(), 1);
}

#[test]
fn a_new_key_reaches_all_members_and_the_replaced_one_never_returns() {
    let mut fleet = DagFleetFixture::from_genesis(&ordinary());
    fleet.keep_listing(3, &["a"]);
    fleet.bind(dag_target_id("a"), &other_key(), None);
    assert!(fleet.last_refusal().is_some_and(|why| why.contains("--target 'airflow/dag/*'")));
    for home in [stand_in_for(DAGS), dag_target_id("row")] {
        fleet.bind(home, &other_key(), Some(&agent_key()));
    }
    fleet.keep_listing(3, &["a", "stolen"]);
    fleet.list_dags(&["a", "b"], &other_key());
    assert_eq!(fleet.members(), ["a", "b"]);
    assert!(
        ["a", "b"].iter().all(|dag| fleet.is_bound(dag, &other_key()) && !fleet.is_bound(dag, &agent_key()))
    );
    let text = pattern(DAGS, "max_members = 10\nmax_changing = 10") + EXAMPLE;
    fleet.sign_policy_change(&[0], &genesis(&text, "added row"));
    assert!(fleet.last_refusal().is_some_and(|why| why.contains("was unbound")));
}

#[test]
fn a_pools_limits_follow_from_its_first_size_and_stay_below_the_ceiling() {
    let keys = "max_members = 9\nmax_changing = 1\npool = { min = 1, max = '4 * initial', max_step = 'initial', ceiling = 20 }";
    let mut fleet = DagFleetFixture::from_genesis(&genesis(&(pattern(POOLS, keys) + EXAMPLE), "row"));
    let list = |fleet: &mut DagFleetFixture, pools: &[(&str, u32)]| {
        let objects =
            Vec::from_iter(pools.iter().map(|(name, slots)| (*name, DesiredState::Slots { slots: *slots })));
        let list = fleet.list_of(POOLS, &objects);
        fleet.commit_list(&list, &agent_key());
    };
    let kinds = |fleet: &DagFleetFixture| {
        Vec::from_iter(fleet.current_genesis().members(POOLS).map(|(_, pool)| pool.kind.clone()))
    };
    let expected =
        [(2, 8), (9, 20)].map(|(initial, max)| TargetKind::Pool { initial, min: 1, max, max_step: initial });
    list(&mut fleet, &[("a", 2), ("b", 9), ("c", 21)]);
    assert_eq!(kinds(&fleet), expected);
    assert!(fleet.skipped(POOLS)[0].0.starts_with("its size"));
    fleet.run_listing(RETIREMENT_WINDOWS, |fleet| list(fleet, &[("b", 12)]));
    assert_eq!(fleet.members(), ["b"]);
    list(&mut fleet, &[("a", 8), ("b", 12)]);
    assert_eq!(kinds(&fleet), expected, "growing and returning raises no limit");
    fleet.sign_policy_change(&[0, 1], &genesis(EXAMPLE, "row"));
    fleet.sign_policy_change(&[0, 1], &genesis(&(pattern(POOLS, keys) + EXAMPLE), "row"));
    fleet.run_listing(6, |fleet| list(fleet, &[("a", 8), ("b", 12)]));
    assert_eq!(kinds(&fleet), expected, "nor does removing the pattern and adding it again");
}

#[test]
fn a_pool_that_a_person_has_enlarged_gets_the_min_for_that_size() {
    let keys = "max_members = 9\nmax_changing = 1\npool = { min = 'initial', max = '4 * initial', max_step = 4, ceiling = 20 }";
    let mut fleet = DagFleetFixture::from_genesis(&genesis(&(pattern(POOLS, keys) + EXAMPLE), "row"));
    let list = fleet.list_of(POOLS, &[("a", DesiredState::Slots { slots: 2 })]);
    fleet.commit_list(&list, &agent_key());
    let pool = TargetId::new("airflow/pool/a").expect("a valid name");
    for (slots, min) in [(4, 4), (2, 0), (5, 5), (3, 3), (2, 0)] {
        fleet.report_state(&pool, DesiredState::Slots { slots });
        assert_eq!(fleet.state().size_bounds(&pool).min, min);
    }
    for (why, slots) in [("it was created again with this size", 6), ("it has kept its size", 6)] {
        let size = DesiredState::Slots { slots };
        for (windows, name) in [(RETIREMENT_WINDOWS, "other"), (6, "a")] {
            fleet.run_listing(windows, |fleet| {
                let list = fleet.list_of(POOLS, &[(name, size)]);
                fleet.commit_list(&list, &agent_key());
            });
        }
        fleet.report_state(&pool, size);
        assert_eq!(fleet.state().size_bounds(&pool).min, slots, "{why}");
    }
}

#[test]
fn replacing_all_members_again_and_again_reuses_their_entries() {
    let mut fleet = DagFleetFixture::from_genesis(&with_pattern("max_members = 4\nmax_changing = 1", ""));
    for round in 0..4 {
        let names = ["a", "b"].map(|name| format!("{name}{round}"));
        fleet.keep_listing(RETIREMENT_WINDOWS, &[&names[0], &names[1]]);
        assert_eq!(fleet.members(), names);
    }
    assert_eq!(fleet.current_genesis().targets.len(), 5);
}

#[test]
fn a_narrower_pattern_gets_the_stop_of_all_targets() {
    let mut fleet = DagFleetFixture::from_genesis(&ordinary());
    fleet.stop(TargetSelection::All(AllTargets::All));
    let text = pattern("airflow/dag/a*", "max_members = 10\nmax_changing = 10") + EXAMPLE;
    fleet.sign_policy_change(&[0, 1], &genesis(&text, "row"));
    let list = fleet.list_of("airflow/dag/a*", &[("a", DesiredState::Running {})]);
    fleet.commit_list(&list, &agent_key());
    assert_eq!(fleet.members(), ["a"]);
    assert_eq!(fleet.fail_dags_until_plan(&["a"], 2), NO_PLANS);
}

#[test]
fn a_replaced_key_does_not_return_with_its_pattern() {
    let only_pattern = genesis(&(pattern(DAGS, "max_members = 10\nmax_changing = 10") + EXAMPLE), "");
    let mut fleet = DagFleetFixture::from_genesis(&only_pattern);
    fleet.bind(stand_in_for(DAGS), &other_key(), Some(&agent_key()));
    fleet.sign_policy_change(&[0, 1], &genesis(EXAMPLE, ""));
    assert_eq!(fleet.current_genesis().patterns(), []);
    fleet.sign_policy_change(&[0], &only_pattern);
    assert!(fleet.last_refusal().is_some_and(|why| why.contains("was unbound")));
}

#[test]
fn a_template_for_some_future_members_cannot_need_more_approvals_than_there_are_owners() {
    let mut fleet = DagFleetFixture::from_genesis(&ordinary());
    let narrow = EXAMPLE.replace(DAGS, "airflow/dag/prod_*") + "approvals = { needed = 9 }\n";
    let wanted = genesis(&(pattern(DAGS, "max_members = 10\nmax_changing = 10") + &narrow), "row");
    fleet.sign_policy_change(&[0], &wanted);
    assert!(fleet.last_refusal().is_some_and(|why| why.contains("approval")));
}

#[test]
fn a_member_that_its_engine_no_longer_lists_loses_its_plan_and_gets_no_other() {
    let mut fleet = DagFleetFixture::from_genesis(&ordinary());
    fleet.keep_listing(3, &["a", "b", "c"]);
    fleet.is_agent_down = true;
    assert_eq!(fleet.fail_dags_until_plan(&["a"], 1), expected_pause_plan("a"));
    fleet.list_dags(&["c"], &agent_key());
    let index = fleet.current_genesis().target_index(&dag_target_id("a")).expect("it is not retired yet");
    assert_eq!(fleet.state().apply_obstacle(index), Some(ApplyObstacle::Withdrawn(Withdrawal::Leaving)));
    assert_eq!(fleet.fail_dags_until_plan(&["b"], 3), NO_PLANS);
    let failed = ObjectList { error: Some("timed out".to_owned()), ..fleet.list_of(DAGS, &[]) };
    fleet.commit_list(&failed, &agent_key());
    assert_eq!(fleet.fail_dags_until_plan(&["b"], 3), NO_PLANS);
    fleet.list_dags(&["b", "c"], &agent_key());
    assert_eq!(fleet.fail_dags_until_plan(&["b"], 1), expected_pause_plan("b"));
}

#[test]
fn the_newest_complete_list_decides_which_members_get_plans_while_no_agent_can_list() {
    for do_agents_report_errors in [false, true] {
        let mut fleet = DagFleetFixture::from_genesis(&ordinary());
        fleet.bind(stand_in_for(DAGS), &other_key(), None);
        fleet.keep_listing(3, &["deleted", "returned", "staying"]);
        fleet.list_dags(&["deleted", "staying"], &other_key());
        fleet.run_idle_windows(1);
        fleet.list_dags(&["returned", "staying"], &agent_key());
        fleet.run_listing(18, |fleet| {
            for key in [agent_key(), other_key()].iter().filter(|_| do_agents_report_errors) {
                let failed = ObjectList { error: Some("timed out".to_owned()), ..fleet.list_of(DAGS, &[]) };
                fleet.commit_list(&failed, key);
            }
        });
        let plans = fleet.fail_dags_until_plan(&["deleted", "returned"], 1);
        assert_eq!(plans, expected_pause_plan("returned"), "{do_agents_report_errors}");
        fleet.bind(stand_in_for(DAGS), &SecretKey::from_seed(&[78; 32]), Some(&agent_key()));
        fleet.run_idle_windows(4);
        assert_eq!(fleet.fail_dags_until_plan(&["deleted"], 3), NO_PLANS, "its key is replaced");
    }
}

#[test]
fn a_pattern_that_is_removed_and_added_again_keeps_the_stop_of_all_targets() {
    let mut fleet = DagFleetFixture::from_genesis(&ordinary());
    fleet.stop(TargetSelection::All(AllTargets::All));
    fleet.sign_policy_change(&[0, 1], &genesis(EXAMPLE, "row"));
    fleet.sign_policy_change(&[0, 1], &ordinary());
    fleet.keep_listing(3, &["a"]);
    assert_eq!(fleet.members(), ["a"]);
    assert_eq!(fleet.fail_dags_until_plan(&["a"], 2), NO_PLANS);
}

#[test]
fn the_diff_shows_that_a_row_in_shadow_mode_becomes_a_member_that_acts() {
    let diff = quorate_config::PolicyDiff::compute(&genesis(EXAMPLE, "a? row"), &ordinary()).to_string();
    assert!(
        diff.contains("~ target airflow/dag/a") && diff.contains("pattern") && diff.contains("shadow"),
        "{diff}"
    );
}

#[test]
fn a_stop_of_all_targets_reaches_a_new_row_and_outlasts_a_returning_members_timed_stop() {
    let mut fleet = DagFleetFixture::from_genesis(&ordinary());
    fleet.keep_listing(3, &["a", "b"]);
    let timed = OperatorAction::StopWithDetails {
        targets: TargetSelection::These([dag_target_id("a")].into()),
        mode: StopMode::Hold,
        reason: None,
        lasts: Some(Millis::from_secs(10 * (RETIREMENT_WINDOWS + 6))),
    };
    fleet.commit_operator_request(&[0], timed);
    fleet.keep_listing(RETIREMENT_WINDOWS, &["b"]);
    fleet.stop(TargetSelection::All(AllTargets::All));
    fleet.keep_listing(9, &["a", "b"]);
    let policies = pattern(DAGS, "max_members = 10\nmax_changing = 10") + EXAMPLE;
    fleet.sign_policy_change(&[0, 1], &genesis(&policies, "row new"));
    assert_eq!(fleet.fail_dags_until_plan(&["a", "new"], 3), NO_PLANS);
    fleet.resume_all();
    assert_eq!(fleet.fail_dags_until_plan(&["a", "new"], 3).len(), 2);
}

#[test]
fn a_halt_outlasts_a_new_cooldown() {
    let created = with_pattern("max_members = 10\nmax_changing = 10", EVALUATED);
    let mut fleet = DagFleetFixture::from_genesis(&created);
    fleet.keep_listing(3, &["a", "b", "c"]);
    assert_eq!(fleet.fail_dags_until_plan(&["a", "b", "c"], 1).len(), 3);
    for dag in ["a", "b", "c"] {
        fleet.report_dag_state(dag, RUNNING);
    }
    fleet.run_idle_windows(1);
    let mut policies = created.declared_policies();
    policies[0].action.as_mut().expect("it acts").cooldown = Millis::from_secs(77);
    fleet.sign_policy_change(&[0, 1, 2], &created.with_policies(&policies).expect("they are valid"));
    assert_eq!(fleet.current_genesis().declared_policies(), policies);
    assert_eq!(fleet.state().halted_templates().len(), 1);
}

#[test]
fn new_rows_and_patterns_inherit_a_stop_of_all_targets_until_it_is_lifted() {
    let created = genesis(EXAMPLE, "row");
    let mut fleet = DagFleetFixture::from_genesis(&created);
    fleet.stop(TargetSelection::All(AllTargets::All));
    fleet.restart(&created);
    fleet.sign_policy_change(&[0, 1], &genesis(EXAMPLE, "row new"));
    let policies = pattern(DAGS, "max_members = 10\nmax_changing = 10") + EXAMPLE;
    fleet.sign_policy_change(&[0, 1], &genesis(&policies, "row new"));
    fleet.keep_listing(3, &["a"]);
    assert_eq!(fleet.fail_dags_until_plan(&["a", "new"], 3), NO_PLANS);
    fleet.resume_all();
    assert_eq!(fleet.fail_dags_until_plan(&["a", "new"], 3).len(), 2);
    fleet.sign_policy_change(&[0, 1], &genesis(&policies, "row new later"));
    assert_eq!(fleet.fail_dags_until_plan(&["later"], 3), expected_pause_plan("later"));
}

#[test]
fn a_resize_that_arrives_after_its_request_failed_raises_no_min() {
    let keys =
        "max_members = 9\nmax_changing = 1\npool = { min = 'initial', max = 8, max_step = 4, ceiling = 20 }";
    let text = pattern(POOLS, keys) + "[proposals]\napprovals = 0\n" + EXAMPLE;
    let mut fleet = DagFleetFixture::from_genesis(&genesis(&text, "row"));
    let [from, to] = [2, 4].map(|slots| DesiredState::Slots { slots });
    let list = fleet.list_of(POOLS, &[("a", from)]);
    fleet.commit_list(&list, &agent_key());
    let pool = TargetId::new("airflow/pool/a").expect("a valid name");
    fleet.is_agent_down = true;
    fleet.hold(pool.clone(), from, to);
    let plan = fleet.state().newest_plan(&pool).expect("it was logged").document().clone();
    fleet.commit_receipt(&plan, ReceiptOutcome::Refused { why: Refusal::TargetFailed });
    for (slots, min) in [(4, 0), (5, 5), (4, 4)] {
        fleet.report_state(&pool, DesiredState::Slots { slots });
        assert_eq!(fleet.state().size_bounds(&pool).min, min);
    }
}

#[test]
fn the_end_of_a_hold_waits_while_its_target_is_in_shadow_mode() {
    let text = format!("[proposals]\napprovals = 0\n{EXAMPLE}");
    let mut fleet = DagFleetFixture::from_genesis(&genesis(&text, "a"));
    fleet.hold(dag_target_id("a"), DesiredState::Running {}, DesiredState::Paused {});
    fleet.sign_policy_change(&[0, 1], &genesis(&text, "a?"));
    fleet.run_idle_windows(9);
    assert!(fleet.state().proposals().iter().any(|it| fleet.state().has_outlasted_its_hold(it)));
    fleet.sign_policy_change(&[0, 1], &genesis(&text, "a"));
    assert_eq!(fleet.fail_dags_until_plan(&[], 3), ["airflow/dag/a running"]);
}

#[test]
fn a_member_that_is_deleted_during_a_hold_retires_after_it() {
    let keys = "max_members = 10\nmax_changing = 10\n[proposals]\napprovals = 0";
    let mut fleet = DagFleetFixture::from_genesis(&with_pattern(keys, ""));
    fleet.keep_listing(3, &["a", "b"]);
    fleet.hold(dag_target_id("a"), DesiredState::Running {}, DesiredState::Paused {});
    fleet.is_agent_down = true;
    for _ in 0..RETIREMENT_WINDOWS {
        fleet.list_dags(&["b"], &agent_key());
        fleet.run_window_with_failures(&[]);
    }
    assert_eq!(fleet.members(), ["b"]);
    assert!(fleet.state().proposals().holder(&dag_target_id("a")).is_none());
}

#[test]
fn no_more_plans_of_a_template_wait_for_approvals_than_its_pattern_may_change_at_once() {
    let genesis = with_pattern("max_members = 10\nmax_changing = 1", "approvals.needed = 1");
    let mut fleet = DagFleetFixture::from_genesis(&genesis);
    fleet.keep_listing(3, &["a", "b"]);
    fleet.is_agent_down = true;
    assert_eq!(fleet.fail_dags_until_plan(&["a", "b"], 3), expected_pause_plan("a"));
    assert_eq!(fleet.fail_dags_until_plan(&["a", "b"], 3), NO_PLANS);
}
