//! Tests of proposers' grants, shadow mode and track records.

use super::{ANA, BACKLOG, BEA, BOB, BOT, CALM, PoolFixture, SCALES, change, key};
use quorate_documents::{fixtures::target, plan::PlanReason};
use quorate_knowledge::{
    operator_request::{OperatorAction, StopMode, TargetSelection},
    proposal::{ProposalAction, ProposalState},
};
use quorate_types::Digest;

/// Returns the tables for a proposer that may add up to two slots, three times an hour.
fn proposer(more: &str) -> String {
    format!(
        "[proposals]\nverify_within = '30s'\n[[proposer]]\nname = 'bot'\nkey = '{}'\ntargets = ['extract_*']\n\
         changes = ['increase']\nmax_step = 2\nper_hour = 3\n{more}",
        Digest::from_bytes(key(BOT).public().to_bytes())
    )
}

fn track_record(pool: &PoolFixture) -> Vec<(&str, u32)> {
    let record = pool.cluster.cycles[0].state().proposals().proposer(key(BOT).public().id());
    record.into_iter().flat_map(|it| &it.effects).map(|(effect, count)| (effect.as_str(), *count)).collect()
}

#[test]
fn a_proposer_stays_within_its_grant_and_can_sign_nothing_else() {
    let mut pool = PoolFixture::new(&proposer("mode = 'act'"));
    pool.assert_refused(BOT, change(3, 6, None), "step", Some(5));
    pool.assert_refused(BOT, change(3, 2, None), "grant", None);
    pool.assert_refused(BOT, change(3, 4, Some(60)), "grant", None);
    let ids = [4, 5, 5].map(|to| pool.propose(BOT, change(3, to, None)).expect("it is within the grant"));
    pool.assert_refused(BOT, change(3, 4, None), "proposer_budget", None);
    let others = pool.propose(ANA, change(3, 6, None)).expect("Ana has her own budget");
    let stop =
        OperatorAction::Stop { targets: TargetSelection::These([target()].into()), mode: StopMode::Hold };
    for refused in [pool.approve(BOT, ids[0]), pool.approve(BOT, others), pool.request(BOT, stop)] {
        assert!(refused.is_err());
    }
    pool.approve(BEA, ids[0]).expect("it counts");
    assert_eq!(pool.moves(2, CALM), [], "the target's owner has not agreed");
    pool.approve(ANA, ids[0]).expect("it counts");
    assert_eq!(pool.moves(6, CALM), [(PlanReason::Proposal, 4)]);

    let mut pool = PoolFixture::new(&proposer("").replace("extract_*", "load_*"));
    pool.assert_refused(BOT, change(3, 4, None), "grant", None);
}

#[test]
fn a_proposer_starts_in_shadow_mode_and_uses_no_cooldown() {
    let mut pool = PoolFixture::new(&format!("{SCALES}{}", proposer("approvals = 0")));
    let id = pool.propose(BOT, change(3, 5, None)).expect("it is recorded");
    assert!(pool.approve(ANA, id).is_err());
    assert_eq!(pool.moves(1, BACKLOG), [(PlanReason::Threshold, 4)]);
    assert_eq!(pool.proposal(id).state, ProposalState::Shadow);
}

#[test]
fn disabling_a_proposer_withdraws_its_plan_until_the_same_operator_enables_it() {
    let mut pool = PoolFixture::new(&proposer("mode = 'act'\napprovals = 0"));
    pool.outcome = None;
    let id = pool.propose(BOT, change(3, 5, None)).expect("it is within the grant");
    assert_eq!(pool.moves(1, CALM), [(PlanReason::Proposal, 5)]);
    assert!(pool.may_apply());
    pool.act(BOB, ProposalAction::Disable { proposer: "bot".to_owned() }).expect("any operator may");
    assert!(!pool.may_apply());
    pool.assert_state(id, "bob has disabled");
    pool.run(6, CALM);
    pool.reconfigure("");
    pool.reconfigure(&proposer("mode = 'act'\napprovals = 0"));
    pool.assert_refused(BOT, change(3, 4, None), "disabled", None);
    let enable = ProposalAction::Enable { proposer: "bot".to_owned() };
    assert!(pool.act(BOT, enable.clone()).is_err() && pool.act(ANA, enable.clone()).is_err());
    pool.act(BOB, enable).expect("Bob disabled it");
    assert_ne!(pool.dry_run(BOT, &change(3, 4, None)).map(|(limit, _)| limit).as_deref(), Some("disabled"));
}

#[test]
fn a_proposal_that_names_a_finding_is_judged_and_rolled_back_if_it_does_not_help() {
    for (mode, to, afterwards, moves, effect) in [
        ("act", 5, CALM, &[][..], "better"),
        ("act", 2, 90, &[(PlanReason::Rollback, 3)], "worse"),
        // Added capacity stays.
        ("act", 5, 90, &[], "worse"),
        ("shadow", 5, CALM, &[], "needless"),
        ("shadow", 5, 90, &[], "regretted"),
    ] {
        let grant = proposer(&format!("mode = '{mode}'\napprovals = 0\nonly_when = 'backlog'"));
        let mut pool = PoolFixture::new(&grant.replace("'increase'", "'increase', 'decrease'"));
        pool.assert_refused(BOT, change(3, to, None), "finding", None);
        pool.run(1, BACKLOG);
        pool.propose(BOT, change(3, to, None)).expect("the policy has a finding");
        assert_eq!(pool.moves(1, BACKLOG).len(), usize::from(mode == "act"));
        assert_eq!(pool.moves(7, afterwards), moves, "{effect}");
        assert_eq!(track_record(&pool), [(effect, 1)]);
    }
}

#[test]
fn narrowing_a_grant_withdraws_a_plan_that_it_no_longer_allows() {
    let granted = proposer("mode = 'act'\napprovals = 0");
    for (old, new, stays) in [
        ("'act'", "'shadow'", false),
        ("extract_*", "load_*", false),
        ("step = 2", "step = 1", false),
        ("hour = 3", "hour = 2", true),
    ] {
        let mut pool = PoolFixture::new(&granted);
        pool.outcome = None;
        pool.propose(BOT, change(3, 5, None)).expect("it is within the grant");
        assert_eq!(pool.moves(1, CALM), [(PlanReason::Proposal, 5)]);
        pool.reconfigure(&granted.replace(old, new));
        assert_eq!(pool.may_apply(), stays, "{new}");
    }
}

#[test]
fn a_proposer_acts_alone_only_if_its_targets_owners_sign_for_it() {
    let before = super::parse_genesis("").governance;
    let owners = |more| {
        let genesis = super::parse_genesis(&proposer(more));
        Vec::from_iter(genesis.governance.owners_of_changed_proposers(&before, &genesis.targets))
    };
    assert_eq!(owners("owner = 'owner-1'\nmode = 'act'"), ["owner-1"]);
    assert_eq!(owners("owner = 'owner-1'\nmode = 'act'\napprovals = 0"), ["owner-0", "owner-1"]);
}

#[test]
fn a_goal_admits_a_proposer_only_while_it_lacks_workers() {
    let goal = "[[policy]]\nname = 'size'\n\
                when.goal = { wait = '1m', backlog.name = 'backlog', running.name = 'running' }\n\
                then = { target = 'extract_pool', scale = true, risk = 'low' }\n";
    let run = |pool: &mut PoolFixture, backlog| {
        let mut summary = super::summary_with_backlog(backlog);
        let (mut key, value) = summary.series.clone().into_iter().next().expect("it has the backlog");
        key.name = "running".to_owned();
        summary.series.insert(key, value);
        (0..3).filter_map(|_| pool.run_window(&summary)).count()
    };
    for (backlog_at_approval, plans) in [(0, 0), (BACKLOG, 1)] {
        let mut pool = PoolFixture::new(&format!("{goal}{}", proposer("mode = 'act'\nonly_when = 'size'")));
        run(&mut pool, 0);
        pool.assert_refused(BOT, change(3, 5, None), "finding", None);
        run(&mut pool, BACKLOG);
        let id = pool.propose(BOT, change(3, 5, None)).expect("the goal lacks workers");
        run(&mut pool, backlog_at_approval);
        pool.approve(ANA, id).expect("it counts");
        assert_eq!(run(&mut pool, backlog_at_approval), plans);
    }
}

#[test]
fn an_unanswered_plan_is_withdrawn_once_the_finding_of_its_proposal_has_cleared() {
    for (backlog, stays) in [(BACKLOG, true), (CALM, false)] {
        let grant = proposer("mode = 'act'\napprovals = 0\nonly_when = 'backlog'");
        let mut pool = PoolFixture::new(&grant.replace("'30s'", "'5m'"));
        pool.outcome = None;
        pool.run(1, BACKLOG);
        pool.propose(BOT, change(3, 5, None)).expect("the policy has a finding");
        assert_eq!(pool.moves(1, BACKLOG), [(PlanReason::Proposal, 5)]);
        pool.run(8, backlog);
        assert_eq!(pool.may_apply(), stays, "{backlog}");
    }
}
