//! Tests of freezes and schedules. The fixture's first window ends on 1970-01-01 at 02:46:50 UTC.

use super::{ANA, BACKLOG, CALM, PoolFixture, SCALES, change};
use quorate_documents::plan::PlanReason;
use quorate_types::UnixMillis;

/// A calendar that starts seven windows after the first one, and lasts twelve windows.
const NIGHT: &str = "[[calendar]]\nname = 'night'\ntime_zone = 'UTC'\nweekly = [{ days = ['thu'], from = '02:48', to = '02:50' }]\n";
const START: UnixMillis = UnixMillis::new((2 * 60 + 48) * 60_000);

#[test]
fn a_freeze_ends_earlier_plans_and_blocks_policies_and_proposals() {
    let mut pool = PoolFixture::new(&format!("{SCALES}{NIGHT}freezes = ['extract_*']"));
    assert_eq!(pool.run(1, BACKLOG)[0].expires_at, START);
    pool.run(6, CALM);
    assert_eq!(pool.moves(11, BACKLOG), []);
    pool.assert_refused(ANA, change(4, 6, None), "freeze", None);
    assert_eq!(pool.moves(1, BACKLOG), [(PlanReason::Threshold, 5)]);
}

#[test]
fn a_freeze_does_not_delay_the_end_of_a_hold() {
    let mut pool = PoolFixture::new(&format!("{NIGHT}freezes = ['*']"));
    pool.approved(change(3, 6, Some(100)));
    assert_eq!(pool.run(8, CALM)[0].expires_at, START);
    assert_eq!(pool.moves(5, CALM), [(PlanReason::Rollback, 3)]);
}

#[test]
fn a_policy_acts_only_within_its_schedule() {
    let mut pool = PoolFixture::new(&format!("{}{NIGHT}", SCALES.replace("mode", "during = 'night', mode")));
    assert_eq!(pool.moves(6, BACKLOG), []);
    assert_eq!(pool.moves(1, BACKLOG), [(PlanReason::Threshold, 4)]);
    pool.run(11, CALM);
    assert_eq!(pool.moves(9, BACKLOG), []);
}

#[test]
fn a_calendar_can_be_a_condition() {
    let policy = |when, slots| {
        format!(
            "[[policy]]\nname = '{when}'\nwhen.{when} = 'night'\n\
             then = {{ target = 'extract_pool', set_slots = {slots}, cooldown = '30s', risk = 'low', mode = 'act' }}\n"
        )
    };
    let mut pool = PoolFixture::new(&format!("{}{}{NIGHT}", policy("during", 6), policy("outside", 3)));
    assert_eq!(pool.moves(6, CALM), []);
    assert_eq!(pool.moves(12, CALM), [(PlanReason::Threshold, 6)]);
    assert_eq!(pool.moves(2, CALM), [(PlanReason::Threshold, 3)]);
}

#[test]
fn a_freeze_holds_once_its_offsets_have_run_out() {
    let zone = "[[time_zone]]\nname = 'Europe/Berlin'\nuntil = '1970-01-02T00:00:00Z'\noffsets = ['1970-01-01T00:00:00Z +01:00']";
    let mut pool = PoolFixture::new(&format!(
        "{SCALES}{}freezes = ['*']\n{zone}",
        NIGHT.replace("UTC", "Europe/Berlin")
    ));
    assert_eq!(pool.moves(1, BACKLOG), [(PlanReason::Threshold, 4)]);
    pool.window = 2 * 8640;
    assert_eq!(pool.moves(40, BACKLOG), []);
    pool.assert_refused(ANA, change(4, 6, None), "freeze", None);
}

#[test]
fn a_new_freeze_or_schedule_withdraws_a_plan_that_is_not_applied_yet() {
    let all_day = NIGHT.replace("02:48", "00:00");
    for (wanted, stays) in [
        (format!("{SCALES}{all_day}freezes = ['*']"), false),
        (format!("{}{all_day}", SCALES.replace("mode", "outside = 'night', mode")), false),
        (format!("{}{all_day}", SCALES.replace("mode", "during = 'night', mode")), true),
    ] {
        let mut pool = PoolFixture::new(SCALES);
        pool.outcome = None;
        assert_eq!(pool.run(1, BACKLOG).len(), 1);
        pool.reconfigure(&wanted);
        pool.run(1, BACKLOG);
        assert_eq!(pool.may_apply(), stays, "{wanted}");
    }
}

fn bound(change: &str) -> String {
    format!(
        "[[policy]]\nname = 'bound'\nwhen.during = 'night'\nthen = {{ target = 'extract_pool', {change}, risk = 'low', mode = 'act' }}\n{NIGHT}"
    )
}

fn sizes(moves: Vec<(PlanReason, u32)>) -> Vec<u32> {
    moves.into_iter().map(|(_, size)| size).collect()
}

#[test]
fn other_policies_work_above_a_calendars_min() {
    let idle = "[[policy]]\nname = 'idle'\nseries.name = 'backlog'\nstatistic = 'last'\nwhen = { below = 2, until = 5 }\n\
                then = { target = 'extract_pool', set_slots = 3, risk = 'low', mode = 'act', judged = false }\n";
    let mut pool = PoolFixture::new(&format!("{SCALES}{idle}{}", bound("min = 6")));
    assert_eq!(sizes(pool.moves(10, CALM)), [6]);
    assert_eq!(sizes(pool.moves(1, BACKLOG)), [7]);
    assert_eq!(sizes(pool.moves(7, CALM)), [6]);
    assert_eq!(sizes(pool.moves(3, CALM)), [3]);
}

#[test]
fn other_policies_work_below_a_calendars_max() {
    let mut pool = PoolFixture::new(&format!("{SCALES}{}", bound("max = 3")));
    assert_eq!(sizes(pool.moves(6, BACKLOG)), [4]);
    assert_eq!(sizes(pool.moves(12, BACKLOG)), [3]);
    assert_eq!(sizes(pool.moves(4, BACKLOG)), [4]);
}

#[test]
fn a_plan_that_is_not_applied_yet_is_withdrawn_when_a_bound_starts_or_its_condition_ends() {
    let patient = SCALES.replace("'20s'", "'20m'");
    for (policies, stays) in [
        (format!("{patient}{}", bound("max = 3")), false),
        (format!("{patient}{}", bound("max = 4")), true),
        (bound("max = 1, verify_within = '20m'").replace("during", "outside"), false),
    ] {
        let mut pool = PoolFixture::new("");
        pool.outcome = None;
        pool.reconfigure(&policies);
        assert_eq!(pool.run(4, BACKLOG).len(), 1);
        assert!(pool.may_apply());
        pool.run(4, BACKLOG);
        assert_eq!(pool.may_apply(), stays, "{policies}");
    }
}

#[test]
fn a_calendar_takes_over_right_after_a_hold() {
    let mut pool = PoolFixture::new(&bound("min = 6"));
    pool.approved(change(3, 6, Some(80)));
    let [_, rollback, next] = &pool.run(14, CALM)[..] else { panic!("three plans") };
    assert_eq!((rollback.reason, next.reason), (PlanReason::Rollback, PlanReason::Threshold));
    assert!(next.issued_at.since(rollback.issued_at).as_millis() < 30_000, "the cooldown does not apply");
}
