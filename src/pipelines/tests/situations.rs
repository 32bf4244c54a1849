//! Situations from the operation of real pipelines, with the notices that each must cause and their times.
//!
//! Pools, pausing by policy and the limit on pages across pipelines are not part of the rule. Invariant: each
//! expected time follows from spec/pipelines.md and the norms that [`hourly`] and [`daily`] state.

use std::num::NonZeroU16;

use super::{
    DAY, HOUR, MINUTE, ORIGIN, duration,
    engine::{
        Action::{
            self, Clear, EngineDown, EngineUp, Fire, LoadError, MarkFailed, MarkSucceeded, Pause,
            PauseByQuorate, Postpone, Resume, Rewind, RunByHand, Runs,
        },
        Backlog, History,
        Outcome::{self, Fails, Hangs, Succeeds},
    },
    time,
};
use crate::{
    Alerts, Notice,
    Reason::{
        self, Failed, FailureLimit, Flaky, Idle, Late, NoSuccess, NotLoading, Overdue, PastDeadline,
        PausedByQuorate, Stuck,
    },
    Settings, Status, Trigger, replay,
};

const SUCCESS: Outcome = Succeeds(HOUR);
const FAILURE: Outcome = Fails(HOUR);

/// A pipeline that has succeeded for 30 nights, in 1 h each. Its allowance is 4 h, and its page limit 28 h.
fn daily(days: u64, actions: impl IntoIterator<Item = (u64, Action)>) -> History {
    History {
        tick: HOUR,
        trigger: Trigger::Schedule,
        period: DAY,
        past_successes: 30,
        run_time: HOUR,
        max_active_runs: 16,
        backlog: Backlog::CatchUp,
        failure_limit: None,
        has_creation_time: true,
        settings: Settings::default(),
        actions: Vec::from_iter(actions),
        length: days * DAY,
    }
}

/// A pipeline that has succeeded for 30 hours, in 5 min each. Its allowance is 20 min, and its page limit 80 min.
fn hourly(hours: u64, actions: impl IntoIterator<Item = (u64, Action)>) -> History {
    History {
        tick: 5 * MINUTE,
        period: HOUR,
        run_time: 5 * MINUTE,
        length: hours * HOUR,
        ..daily(0, actions)
    }
}

/// A pipeline like [`daily`], whose runs an event has started.
pub(super) fn on_event(days: u64, actions: impl IntoIterator<Item = (u64, Action)>) -> History {
    History { trigger: Trigger::Event, ..daily(days, actions) }
}

fn one_run_at_a_time(history: History) -> History {
    History { max_active_runs: 1, ..history }
}

fn without_catch_up(history: History) -> History {
    History { backlog: Backlog::Miss, ..history }
}

fn with_every(limit: u64, history: History) -> History {
    History { settings: Settings { every: Some(duration(limit)), ..history.settings }, ..history }
}

fn always(outcome: Outcome) -> Action {
    Runs(vec![outcome])
}

/// Returns the same action on each of the first `days` days.
fn each_day(days: u64, time_of_day: u64, action: &Action) -> Vec<(u64, Action)> {
    (0..days).map(|day| (day * DAY + time_of_day, action.clone())).collect()
}

/// A notice with the worst reason at its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sent {
    Warning(Reason),
    Page(Reason),
    PageEnded(Option<Reason>),
}
use Sent::{Page, PageEnded, Warning};

/// A description, a history, and the notices with their times.
type Situation = (&'static str, History, Vec<(u64, Sent)>);

/// Returns what a sender that starts at `since` sends.
fn notices(history: &History, since: u64) -> Vec<(u64, Sent)> {
    let mut alerts = Alerts::default();
    let mut sent = Vec::new();
    history.play(|snapshot| {
        let offset = snapshot.now - ORIGIN;
        if offset < since {
            return;
        }
        let verdict = snapshot.judge();
        let worst = verdict.problems.first().map(|problem| problem.reason);
        match alerts.update(&verdict, time(snapshot.now)) {
            Some(Notice::Warning) => sent.push((offset, Warning(worst.unwrap()))),
            Some(Notice::Page) => sent.push((offset, Page(worst.unwrap()))),
            Some(Notice::PageEnded) => sent.push((offset, PageEnded(worst))),
            None => {}
        }
    });
    sent
}

fn check(situations: impl IntoIterator<Item = Situation>) {
    let format = |notices: &[(u64, Sent)]| -> Vec<String> {
        notices.iter().map(|(offset, sent)| format!("{sent:?} after {}", duration(*offset))).collect()
    };
    let mut mismatches = Vec::new();
    for (description, history, expected) in situations {
        let sent = notices(&history, 0);
        if sent != expected {
            mismatches.push(format!(
                "{description}: sent {:?}, expected {:?}",
                format(&sent),
                format(&expected)
            ));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

/// The notices for a pipeline like [`daily`] whose first run fails, and that does not recover.
fn warning_then_page() -> Vec<(u64, Sent)> {
    vec![(HOUR, Warning(Failed)), (28 * HOUR, Page(Overdue))]
}

#[test]
fn a_pipeline_that_keeps_failing_warns_and_then_pages() {
    let broken = (0, always(FAILURE));
    let nightly_pause =
        [each_day(3, 12 * HOUR, &Pause), each_day(3, 12 * HOUR + 10 * MINUTE, &Resume)].concat();
    let customers = Runs(vec![SUCCESS, SUCCESS, FAILURE, FAILURE, FAILURE]);
    let five_children = vec![each_day(3, 0, &Fire); 5].concat();
    check([
        ("every scheduled run fails", daily(5, [broken.clone()]), warning_then_page()),
        (
            "a manual run succeeds every noon, and only the first counts as a repair",
            daily(5, [vec![broken.clone()], each_day(5, 12 * HOUR, &RunByHand(0, SUCCESS))].concat()),
            vec![(HOUR, Warning(Failed)), (25 * HOUR, Warning(Failed)), (52 * HOUR, Page(Overdue))],
        ),
        (
            "it is paused for ten minutes each day, and only the first resume counts as a repair",
            History { tick: 10 * MINUTE, ..daily(3, [vec![broken.clone()], nightly_pause].concat()) },
            vec![
                (HOUR, Warning(Failed)),
                (25 * HOUR, Warning(Failed)),
                (52 * HOUR + 10 * MINUTE, Page(Overdue)),
                // Each later pause ends the page, and its resume opens another.
                (60 * HOUR, PageEnded(Some(Failed))),
                (60 * HOUR + 10 * MINUTE, Page(Overdue)),
            ],
        ),
        (
            "it fails for four nights, recovers, and a week later pages as promptly as before",
            daily(13, [broken.clone(), (4 * DAY, always(SUCCESS)), (11 * DAY, always(FAILURE))]),
            vec![
                (HOUR, Warning(Failed)),
                (28 * HOUR, Page(Overdue)),
                (4 * DAY + HOUR, PageEnded(None)),
                (11 * DAY + HOUR, Warning(Failed)),
                (11 * DAY + 28 * HOUR, Page(Overdue)),
            ],
        ),
        (
            "the engine pauses it at its own limit of two failures",
            History { failure_limit: NonZeroU16::new(2), ..daily(5, [broken.clone()]) },
            vec![(HOUR, Warning(Failed)), (25 * HOUR, Page(FailureLimit))],
        ),
        (
            "one run after an event fails, no other follows, and a manual run repairs it on the fourth day",
            on_event(3, [broken, (0, Fire), (3 * DAY - HOUR, RunByHand(0, SUCCESS))]),
            [warning_then_page(), vec![(3 * DAY, PageEnded(None))]].concat(),
        ),
        (
            "a parent starts a child for each of five customers every day, and the last three fail",
            History {
                trigger: Trigger::Pipeline,
                ..daily(3, [vec![(0, customers)], five_children].concat())
            },
            vec![(HOUR, Warning(Failed))],
        ),
    ]);
}

#[test]
fn a_sender_that_starts_late_pages_at_once_with_the_true_start() {
    let third_failure = 2 * DAY + HOUR;
    let broken = daily(4, [(0, always(FAILURE))]);
    for since in [third_failure, 4 * DAY] {
        assert_eq!(notices(&broken, since), [(since, Page(Overdue))]);
    }
    assert_eq!(broken.play(|_| {}).judge().debt.map(|debt| debt.clock_start), Some(time(ORIGIN)));

    let fix = [(84 * HOUR, always(SUCCESS)), (84 * HOUR, RunByHand(0, SUCCESS))];
    let fixed = daily(7, [(0, always(FAILURE))].into_iter().chain(fix));
    assert_eq!(notices(&fixed, 90 * HOUR), []);
}

#[test]
fn a_replay_dates_the_notices_of_a_pipeline_that_has_no_records_and_never_starts() {
    let never_starts =
        History { past_successes: 0, has_creation_time: false, max_active_runs: 0, ..daily(5, []) };
    let last = never_starts.play(|_| {});
    let sent = replay(&last.pipeline, &last.settings, time(0), time(last.now));
    let sent: Vec<_> = sent.iter().map(|sent| (sent.at, sent.notice)).collect();
    assert_eq!(sent, [(time(ORIGIN + DAY), Notice::Warning), (time(ORIGIN + 2 * DAY), Notice::Page)]);
}

#[test]
fn a_pipeline_that_hangs_or_does_not_start_warns_and_then_pages() {
    let late_then_page = vec![(20 * MINUTE, Warning(Late)), (80 * MINUTE, Page(Overdue))];
    let one_hangs = [(0, always(Hangs)), (HOUR, always(Succeeds(5 * MINUTE)))];
    let cancelled = (1..4).map(|hour| (hour * HOUR + 5 * MINUTE, MarkFailed(0)));
    check([
        (
            "every run hangs, or waits for a pool or a worker",
            hourly(4, [(0, always(Hangs))]),
            late_then_page.clone(),
        ),
        (
            "a hung run blocks the later ones",
            one_run_at_a_time(hourly(4, one_hangs.clone())),
            late_then_page.clone(),
        ),
        (
            "a hung run makes the engine skip the later ones",
            without_catch_up(one_run_at_a_time(hourly(4, one_hangs.clone()))),
            late_then_page.clone(),
        ),
        (
            "a hung run makes the engine cancel the later ones",
            hourly(4, one_hangs.clone().into_iter().chain(cancelled)),
            late_then_page,
        ),
        ("one run hangs while later ones succeed", hourly(30, one_hangs), vec![(20 * MINUTE, Warning(Late))]),
        (
            "one run exceeds its allowance, and succeeds within a further period",
            one_run_at_a_time(daily(4, [(0, always(Succeeds(27 * HOUR))), (HOUR, always(SUCCESS))])),
            vec![(4 * HOUR, Warning(Late))],
        ),
        (
            "its file gets an import error, 12 h before the next run",
            daily(4, [(12 * HOUR, LoadError(true))]),
            vec![(12 * HOUR, Warning(NotLoading)), (DAY + 28 * HOUR, Page(Overdue))],
        ),
    ]);
}

#[test]
fn a_mistyped_trigger_warns_after_four_days_and_pages_only_with_every() {
    // The last run was due a day before the origin, and ended an hour later.
    let wrong_start_date = daily(6, [(0, Postpone(3_650 * DAY))]);
    check([
        ("the start date is ten years ahead", wrong_start_date.clone(), vec![(3 * DAY, Warning(Idle))]),
        ("the event never comes", on_event(6, []), vec![(3 * DAY, Warning(Idle))]),
        (
            "a weekly event never comes, so three periods are longer than four days",
            History { period: 7 * DAY, ..on_event(15, []) },
            vec![(14 * DAY, Warning(Idle))],
        ),
        (
            "it must succeed every two days",
            with_every(2 * DAY, wrong_start_date),
            vec![(25 * HOUR, Page(NoSuccess))],
        ),
    ]);
}

#[test]
fn failures_between_successes_warn_once_a_day_and_never_page() {
    let pattern = Runs(vec![Fails(MINUTE), Fails(MINUTE), Succeeds(MINUTE)]);
    let every_minute =
        History { tick: MINUTE, period: MINUTE, run_time: MINUTE, ..hourly(25, [(0, pattern)]) };
    let marks = [vec![(0, always(FAILURE))], each_day(3, 9 * HOUR, &MarkSucceeded(0))].concat();
    check([
        (
            "two failures and a success repeat every minute",
            every_minute,
            vec![(MINUTE, Warning(Failed)), (DAY + MINUTE, Warning(Failed))],
        ),
        (
            "a person marks each failed run as successful",
            daily(3, marks),
            vec![(HOUR, Warning(Failed)), (25 * HOUR, Warning(Failed)), (49 * HOUR, Warning(Failed))],
        ),
    ]);
}

#[test]
fn clearing_runs_does_not_page_sooner() {
    let cleared_twice = [(3 * HOUR, Clear(0, FAILURE)), (6 * HOUR, Clear(0, FAILURE))];
    let one_failure = [(0, always(FAILURE)), (HOUR, always(SUCCESS))];
    let old_days = (5..8).map(|index| (12 * HOUR, Clear(index, FAILURE)));
    check([
        (
            "a person clears one failed run twice, it fails again, and the next night succeeds",
            daily(3, one_failure.into_iter().chain(cleared_twice)),
            vec![(HOUR, Warning(Failed))],
        ),
        (
            "a person clears a failed run after the page, which stays open until a success",
            on_event(
                3,
                [
                    (0, always(FAILURE)),
                    (0, Fire),
                    (30 * HOUR, Clear(0, FAILURE)),
                    (40 * HOUR, Clear(0, SUCCESS)),
                ],
            ),
            [warning_then_page(), vec![(41 * HOUR, PageEnded(None))]].concat(),
        ),
        ("a person clears three old days, which fail", daily(3, old_days), vec![]),
        (
            "a person backfills three old days, which fail",
            daily(3, (5..8).map(|age| (12 * HOUR, RunByHand(age * DAY, FAILURE)))),
            vec![],
        ),
        (
            "a person clears a week of successes",
            daily(3, (0..7).map(|index| (12 * HOUR, Clear(index, SUCCESS)))),
            vec![],
        ),
        (
            "a person clears a week of successes, which then end one after the other",
            daily(
                3,
                (0..7)
                    .zip((1..8).rev())
                    .map(|(index, hours)| (12 * HOUR, Clear(index, Succeeds(hours * HOUR)))),
            ),
            vec![],
        ),
    ]);
}

#[test]
fn a_success_ends_a_page_even_if_an_earlier_success_had_the_same_due_time() {
    let outcomes = (0, Runs(vec![SUCCESS, FAILURE, FAILURE]));
    let actions = [outcomes, (0, Fire), (0, Fire), (0, Fire), (30 * HOUR, Clear(1, SUCCESS))];
    check([(
        "of three runs that are due at once, two fail, and a person fixes the first of those",
        on_event(2, actions),
        vec![(HOUR, Warning(Failed)), (29 * HOUR, Page(Overdue)), (31 * HOUR, PageEnded(Some(Failed)))],
    )]);
}

/// The records of a cleared run do not show that it had succeeded, so it no longer settles an older failure (term 5).
#[test]
fn clearing_every_success_after_an_old_failure_pages_until_one_succeeds_again() {
    let cleared_at = 6 * DAY + 12 * HOUR;
    let week = |cleared: &[usize]| {
        let clears = cleared.iter().map(|index| (cleared_at, Clear(*index, SUCCESS)));
        let failure = [(2 * DAY, always(FAILURE)), (3 * DAY, always(SUCCESS))];
        daily(8, failure.into_iter().chain(clears))
    };
    let warning = (2 * DAY + HOUR, Warning(Failed));
    check([
        ("the failed run is cleared too", week(&[0, 1, 2, 3, 4, 5, 6]), vec![warning]),
        ("the newest success is not cleared", week(&[1, 2, 3, 5, 6]), vec![warning]),
        (
            "all successes are cleared, and the failed run is not",
            week(&[0, 1, 2, 3, 5, 6]),
            vec![warning, (cleared_at, Page(Overdue)), (cleared_at + HOUR, PageEnded(None))],
        ),
    ]);
}

/// A new daily pipeline whose start date is `days` days ago.
fn catch_up(days: u64, actions: impl IntoIterator<Item = (u64, Action)>) -> History {
    History { past_successes: 0, ..daily(4, [(0, Rewind(days * DAY))].into_iter().chain(actions)) }
}

#[test]
fn a_catch_up_does_not_page() {
    let oldest_fail =
        |failure, success| [(0, Runs(vec![failure, failure, success, success])), (HOUR, always(SUCCESS))];
    let cancellations = (1..4).map(|index| (HOUR, MarkFailed(index)));
    check([
        ("40 days run one at a time", one_run_at_a_time(catch_up(40, [])), vec![]),
        (
            "a person marks three unwanted runs as failed, and then the newest succeeds",
            catch_up(3, [(0, always(Succeeds(2 * HOUR)))].into_iter().chain(cancellations)),
            vec![(HOUR, Warning(Failed))],
        ),
        (
            "the oldest days fail before the newest succeed",
            catch_up(3, oldest_fail(FAILURE, Succeeds(2 * HOUR))),
            vec![(HOUR, Warning(Failed))],
        ),
        (
            "the oldest days fail after the newest succeed",
            catch_up(3, oldest_fail(Fails(2 * HOUR), SUCCESS)),
            vec![],
        ),
        (
            "the scheduler is down for five hours, and the pipeline then catches up",
            one_run_at_a_time(hourly(8, [(30 * MINUTE, EngineDown), (330 * MINUTE, EngineUp)])),
            vec![],
        ),
    ]);
}

#[test]
fn a_pause_stops_the_clock_and_a_resume_repairs() {
    let weekly = |actions: Vec<_>| History { period: 7 * DAY, past_successes: 5, ..daily(15, actions) };
    let failed_event = [(0, always(FAILURE)), (0, Fire)];
    check([
        (
            "a person pauses a failing pipeline, which ends the page and leaves the warning",
            daily(5, [(0, always(FAILURE)), (30 * HOUR, Pause)]),
            [warning_then_page(), vec![(30 * HOUR, PageEnded(Some(Failed)))]].concat(),
        ),
        (
            "a person pauses a healthy pipeline during a run, and resumes it two days later",
            hourly(50, [(0, always(Succeeds(10 * MINUTE))), (5 * MINUTE, Pause), (2 * DAY, Resume)]),
            vec![],
        ),
        (
            "quorate pauses a rarely triggered pipeline, a person fixes and resumes it, and no run follows",
            on_event(5, failed_event.into_iter().chain([(2 * HOUR, PauseByQuorate), (2 * DAY, Resume)])),
            vec![(HOUR, Warning(Failed)), (2 * HOUR, Page(PausedByQuorate)), (2 * DAY, PageEnded(None))],
        ),
        (
            "a weekly run falls into a pause",
            without_catch_up(weekly(vec![(6 * DAY, Pause), (8 * DAY, Resume)])),
            vec![],
        ),
        ("the schedule skips a weekly run on purpose", weekly(vec![(DAY, Postpone(7 * DAY))]), vec![]),
    ]);
}

#[test]
fn a_pipeline_whose_automatic_runs_succeed_stays_quiet() {
    check([
        ("a task succeeds on its retry", daily(3, [(0, Runs(vec![Succeeds(3 * HOUR), SUCCESS]))]), vec![]),
        (
            "a sensor waits for 20 h, as it always does",
            History { run_time: 20 * HOUR, ..daily(3, []) },
            vec![],
        ),
        (
            "the engine records a skipped run, or a hidden failure, as a success",
            hourly(6, [(0, always(Succeeds(0)))]),
            vec![],
        ),
        ("manual runs fail", daily(8, each_day(8, 12 * HOUR, &RunByHand(0, FAILURE))), vec![]),
    ]);
}

#[test]
fn a_growing_lag_pages_only_with_a_deadline() {
    // The run of hour N ends after (N + 1) * 90 min, which is N * 30 min + 90 min after it was due.
    let lagging = one_run_at_a_time(History {
        run_time: 30 * MINUTE,
        ..hourly(24, [(0, always(Succeeds(90 * MINUTE)))])
    });
    let settings = Settings { deadline: Some(duration(4 * HOUR)), ..Settings::default() };
    check([
        ("it has no deadline", lagging.clone(), vec![]),
        (
            "it has a deadline of 4 h, which the run of hour 6 is the first to miss",
            History { settings, length: 10 * HOUR, ..lagging },
            vec![(10 * HOUR, Page(PastDeadline))],
        ),
    ]);
}

#[test]
fn a_pipeline_that_only_people_start_is_judged_only_with_every() {
    let by_hand = History { trigger: Trigger::Manual, ..daily(6, each_day(6, 0, &RunByHand(0, FAILURE))) };
    assert_eq!(by_hand.play(|_| {}).judge().status, Status::Manual);
    check([
        ("it has no setting", by_hand.clone(), vec![]),
        ("it must succeed every two days", with_every(2 * DAY, by_hand), vec![(25 * HOUR, Page(NoSuccess))]),
    ]);
}

#[test]
fn a_warning_outlasts_newer_successes_if_a_run_is_stuck_or_most_runs_fail() {
    let one_hangs = hourly(3, [(0, always(Hangs)), (HOUR, always(Succeeds(5 * MINUTE)))]);
    assert_eq!(notices(&one_hangs, 150 * MINUTE), [(150 * MINUTE, Warning(Stuck))]);
    let flaky = daily(9, [(0, Runs(vec![FAILURE, FAILURE, SUCCESS]))]);
    assert_eq!(notices(&flaky, 8 * DAY + HOUR), [(8 * DAY + HOUR, Warning(Flaky))]);
}

#[test]
fn a_pause_by_the_engine_pages_whatever_the_runs_show() {
    let reports = |actions: Vec<(u64, Action)>| {
        let mut records = daily(1, actions).play(|_| {});
        records.pipeline.is_paused_by_engine = true;
        let worst = records.judge().problems.remove(0);
        assert_eq!(worst.reason, FailureLimit);
        let sent = replay(&records.pipeline, &records.settings, time(ORIGIN), time(records.now));
        let pages = sent.iter().filter(|sent| sent.notice != Notice::Warning);
        (worst.since, Vec::from_iter(pages.map(|sent| (sent.notice, sent.at))))
    };
    // A backfill of an old day fails, and a manual run succeeds during the pause.
    let failed_at = time(ORIGIN + 3 * HOUR);
    let mut actions = vec![(2 * HOUR, RunByHand(5 * DAY, FAILURE)), (3 * HOUR, Pause)];
    actions.extend([(5 * HOUR, RunByHand(0, SUCCESS)), (6 * HOUR, MarkSucceeded(0))]);
    assert_eq!(reports(actions), (Some(failed_at), vec![(Notice::Page, failed_at)]));
    // No failure is left, as after a successful reset.
    assert_eq!(reports(vec![(3 * HOUR, Pause)]), (None, vec![(Notice::Page, time(ORIGIN + DAY))]));
}
