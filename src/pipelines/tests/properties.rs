//! Compares the product with the oracle on generated records and histories, and checks what the rule promises.
//!
//! `PROPTEST_CASES` continues the same sequence of cases. Invariant: a test fails if its cases rarely reach what it checks.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
};

use proptest::{
    prelude::*,
    test_runner::{RngSeed, TestRunner},
};
use quorate_types::UnixMillis;

use super::{
    DAY, HOUR, MINUTE, ORIGIN, Snapshot,
    engine::{Action, Backlog, History, Outcome},
    histories::{broken_histories, histories, recorded_histories, records},
    oracle::{self, Expected, Sender},
    situations::on_event,
    time,
};
use crate::{
    Alerts, Notice, Reason, Run, RunState, SUCCESSES_NEEDED, SentNotice, Settings, Status, Verdict,
    is_certainly_well, replay,
};

/// The number of cases that must reach each event that a test requires.
const MIN_CASES_PER_EVENT: usize = 5;

const REASONS: &str =
    "Overdue PastDeadline NoSuccess PausedByQuorate FailureLimit NotLoading Failed Late Stuck Flaky Idle";
const NOTICES: &str = "Warning Page PageEnded";

/// The names of the events that one case has reached.
#[derive(Default)]
struct Reached(BTreeSet<String>);

impl Reached {
    fn all<T: Debug>(&mut self, events: impl IntoIterator<Item = T>) {
        self.0.extend(events.into_iter().map(|event| format!("{event:?}")));
    }

    fn when(&mut self, condition: bool, event: &str) {
        if condition {
            self.0.insert(event.to_owned());
        }
    }
}

/// Runs `property` on `multiple` times the configured number of cases. `required` lists events, separated by spaces.
fn check<S: Strategy>(
    strategy: &S,
    multiple: u32,
    required: &str,
    property: impl Fn(S::Value, &mut Reached),
) {
    let defaults = ProptestConfig::default();
    let cases = defaults.cases * multiple;
    let config = ProptestConfig { cases, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..defaults };
    let counts = RefCell::new(BTreeMap::<String, usize>::new());
    let result = TestRunner::new(config).run(strategy, |case| {
        let mut reached = Reached::default();
        property(case, &mut reached);
        for event in reached.0 {
            *counts.borrow_mut().entry(event).or_default() += 1;
        }
        Ok(())
    });
    if let Err(failure) = result {
        panic!("{failure}");
    }
    let counts = counts.into_inner();
    println!("events in {cases} cases: {counts:?}");
    for event in required.split(' ') {
        assert!(counts.get(event) >= Some(&MIN_CASES_PER_EVENT), "too few cases reach {event}");
    }
}

fn reasons(verdict: &Verdict) -> Vec<Reason> {
    verdict.problems.iter().map(|problem| problem.reason).collect()
}

fn assert_agrees(verdict: &Verdict, expected: &Expected) {
    assert_eq!(reasons(verdict), Vec::from_iter(expected.reasons.iter().copied()));
    assert_eq!(verdict.status, expected.status);
    if matches!(expected.status, Status::Ignored | Status::Manual) {
        return;
    }
    assert_eq!(verdict.is_paused, expected.is_paused, "paused");
    assert_eq!(verdict.norms.period.as_millis(), expected.period, "period");
    assert_eq!(verdict.norms.allowance.as_millis(), expected.allowance, "allowance");
    assert_eq!(verdict.norms.page_limit.as_millis(), expected.page_limit, "page limit");
    assert_eq!(
        verdict.debt.as_ref().map(|debt| (debt.clock_start.as_millis(), debt.oldest_due.as_millis())),
        expected.clock.map(|clock| (clock.start, clock.oldest_due)),
        "the clock's start and the oldest owed run"
    );
}

/// Generates few runs as often as many, because each kind has its own edge cases.
fn any_records() -> impl Strategy<Value = Snapshot> {
    prop_oneof![1 => records(0..1), 4 => records(1..8), 4 => records(8..40)]
}

#[test]
fn the_verdict_on_arbitrary_records_equals_the_oracle() {
    let required = format!("{REASONS} Page Warning Unknown Well Manual Ignored repair");
    check(&any_records(), 12, &required, |snapshot, reached| {
        let expected = oracle::judge(&snapshot);
        assert_agrees(&snapshot.judge(), &expected);
        reached.all(&expected.reasons);
        reached.all([expected.status]);
        reached.when(expected.repair.is_some(), "repair");
    });
}

#[test]
fn the_verdicts_and_notices_of_a_history_equal_the_oracle() {
    check(&histories(), 2, &format!("{REASONS} {NOTICES} held_back held_open"), |history, reached| {
        let mut alerts = Alerts::default();
        let mut sender = Sender::default();
        history.play(|snapshot| {
            let verdict = snapshot.judge();
            let expected = oracle::judge(snapshot);
            assert_agrees(&verdict, &expected);
            let notice = alerts.update(&verdict, time(snapshot.now));
            let step = (snapshot.now - ORIGIN) / snapshot.tick;
            assert_eq!(notice, sender.update(&expected, snapshot.now), "at tick {step}");
            assert_eq!(alerts.is_paging(), sender.is_page_open, "at tick {step}");
            assert_eq!(alerts.held_back_until(), sender.held_back_until.map(time), "at tick {step}");
            reached.all(&expected.reasons);
            reached.all(notice);
            reached.when(sender.held_back_until.is_some(), "held_back");
            reached.when(sender.is_page_open && expected.status != Status::Page, "held_open");
        });
    });
}

/// Unrelated records take each step between two verdicts, including those that an engine rarely produces.
#[test]
fn the_notices_for_any_sequence_of_verdicts_equal_the_oracle() {
    let sequences =
        (prop::collection::vec(records(0..6), 6), prop::collection::vec((0..6_usize, 0..3_u64), 60));
    check(&sequences, 1, &format!("{NOTICES} unknown_while_paging"), |(snapshots, steps), reached| {
        let verdicts: Vec<_> = snapshots.iter().map(|input| (input.judge(), oracle::judge(input))).collect();
        let mut alerts = Alerts::default();
        let mut sender = Sender::default();
        let mut now = ORIGIN;
        for (index, wait) in steps {
            now += wait * DAY / 4;
            let (verdict, expected) = &verdicts[index];
            let notice = alerts.update(verdict, time(now));
            assert_eq!(notice, sender.update(expected, now));
            reached.all(notice);
            reached.when(sender.is_page_open && expected.status == Status::Unknown, "unknown_while_paging");
        }
    });
}

#[test]
fn a_pipeline_pages_at_its_limit_and_not_sooner_and_warns_at_most_once_a_day() {
    check(&histories(), 1, "at_limit default_page second_warning", |history, reached| {
        let mut alerts = Alerts::default();
        let mut last_warning = None;
        history.play(|snapshot| {
            let notice = alerts.update(&snapshot.judge(), time(snapshot.now));
            let terms = oracle::judge(snapshot);
            let is_at_limit = terms.clock.is_some_and(|clock| clock.reading >= terms.page_limit);
            if is_at_limit
                && !terms.is_paused
                && !snapshot.settings.ignore
                && snapshot.settings.deadline.is_none()
            {
                assert!(alerts.is_paging());
                reached.when(true, "at_limit");
            }
            if notice == Some(Notice::Page) && !terms.is_paused && snapshot.settings == Settings::default() {
                assert!(is_at_limit);
                assert!(terms.clock.is_some_and(|clock| clock.oldest_due + 25 * MINUTE <= snapshot.now));
                reached.when(true, "default_page");
            }
            if notice == Some(Notice::Warning) {
                assert!(last_warning.is_none_or(|sent| sent + DAY <= snapshot.now));
                reached.when(last_warning.is_some(), "second_warning");
                last_warning = Some(snapshot.now);
            }
        });
    });
}

#[test]
fn manual_successes_short_pauses_and_outages_cannot_put_off_a_page_for_ever() {
    check(&broken_histories(), 1, "repaired", |history, reached| {
        let mut has_paged = false;
        history.play(|snapshot| {
            if has_paged {
                return;
            }
            has_paged = snapshot.judge().status == Status::Page;
            // A repair that delays the page comes within one page limit. The next run is due within a period of
            // the repair, and has a whole page limit of its own.
            let terms = oracle::judge(snapshot);
            assert!(
                has_paged || oracle::counted_since(snapshot, ORIGIN) < 2 * terms.page_limit + history.period
            );
            reached.when(terms.repair.is_some(), "repaired");
        });
        assert!(has_paged);
    });
}

/// Returns the first ticks after now and before `end`, and the last millisecond before `end`.
fn moments_before(snapshot: &Snapshot, end: Option<UnixMillis>) -> Vec<u64> {
    let end = end.map_or(snapshot.now + 500 * snapshot.tick, UnixMillis::as_millis);
    let ticks = [1, 2, 3, 5, 8, 13, 21, 55].map(|count| snapshot.now + count * snapshot.tick);
    let last = (end - 1).min(snapshot.now + 1_000 * snapshot.tick);
    ticks.into_iter().filter(|moment| *moment < end).chain([last]).collect()
}

#[test]
fn the_reasons_stay_the_same_until_changes_at() {
    check(&any_records(), 4, "changes never_changes", |snapshot, reached| {
        let changes_at = snapshot.judge().changes_at;
        assert!(changes_at.is_none_or(|moment| moment > time(snapshot.now)));
        let present = oracle::judge(&snapshot);
        for moment in moments_before(&snapshot, changes_at) {
            let later = oracle::judge(&snapshot.at(moment));
            assert_eq!((later.status, &later.reasons), (present.status, &present.reasons), "at {moment}");
        }
        reached.when(changes_at.is_none(), "never_changes");
        if let Some(moment) = changes_at {
            reached.when(
                snapshot.at(moment.as_millis()).judge().problems.len() != present.reasons.len(),
                "changes",
            );
        }
    });
}

#[test]
fn the_first_page_is_at_pages_at() {
    check(&any_records(), 4, "Overdue PastDeadline NoSuccess", |snapshot, reached| {
        let verdict = snapshot.judge();
        let Some(pages_at) = verdict.pages_at else {
            let is_stopped = verdict.is_paused || snapshot.outages.iter().any(|outage| outage.end.is_none());
            assert!(verdict.status == Status::Page || verdict.debt.is_none() || is_stopped);
            return;
        };
        assert_ne!(verdict.status, Status::Page);
        for moment in moments_before(&snapshot, Some(pages_at)) {
            assert_ne!(oracle::judge(&snapshot.at(moment)).status, Status::Page, "at {moment}");
        }
        // The oracle needs too long to count the ticks of a year.
        if pages_at < time(snapshot.now + 300 * DAY) {
            let then = oracle::judge(&snapshot.at(pages_at.as_millis()));
            assert_eq!(then.status, Status::Page);
            reached.all(then.reasons.first());
        }
    });
}

/// Returns what a reader has after it fetched the open runs, and all runs from `cut` on.
fn suffix(whole: &Snapshot, cut: UnixMillis) -> Snapshot {
    let mut part = whole.clone();
    part.pipeline.runs.retain(|run| run.due >= cut || run.state == RunState::Open);
    part
}

#[test]
fn a_pipeline_that_is_certainly_well_has_no_problem_in_its_whole_history() {
    check(&any_records(), 8, "certain uncertain", |whole, reached| {
        let expected = oracle::judge(&whole);
        let cuts = whole.pipeline.runs.iter().rev().take(14).map(|run| run.due);
        for cut in cuts.chain([UnixMillis::ZERO, time(whole.now + DAY)]) {
            let part = suffix(&whole, cut);
            if is_certainly_well(&part.pipeline, &part.settings, &part.outages, time(part.now)) {
                assert_eq!(expected.reasons, BTreeSet::new(), "from {cut:?}");
                reached.when(part.pipeline != whole.pipeline, "certain");
            } else {
                reached.when(expected.status == Status::Well, "uncertain");
            }
        }
    });
}

#[test]
fn the_runs_that_a_reader_must_fetch_give_the_verdict_of_the_whole_history() {
    check(&records(30..70), 4, "shorter shared_due_times old_run_ended_last", |whole, reached| {
        let runs = &whole.pipeline.runs;
        let Some(oldest) = runs.automatic_successes().nth_back(SUCCESSES_NEEDED - 1) else { return };
        let due_times = BTreeSet::from_iter(runs.automatic().map(|run| run.due));
        let cut = oldest.due.min(due_times.into_iter().nth_back(19).unwrap_or_default());
        let mut part = suffix(&whole, cut);
        let ended_last = runs.iter().max_by_key(|run| run.succeeded_at()).unwrap();
        if whole.settings.every.is_some() && ended_last.due < cut {
            part.pipeline.runs.insert(ended_last.clone());
            reached.when(true, "old_run_ended_last");
        }
        assert_agrees(&part.judge(), &oracle::judge(&whole));
        reached.when(cut < oldest.due, "shared_due_times");
        reached.when(part.pipeline != whole.pipeline, "shorter");
    });
}

#[test]
fn forgetting_old_runs_changes_no_verdict_on_the_same_records() {
    check(&records(30..70), 4, "shorter", |whole, reached| {
        let mut part = whole.clone();
        part.pipeline.forget_old_runs(time(whole.now));
        for ticks in [0, 7, 100] {
            let now = whole.now + ticks * whole.tick;
            assert_eq!(part.at(now).judge(), whole.at(now).judge());
        }
        reached.when(part.pipeline != whole.pipeline, "shorter");
    });
}

/// Forgets old runs after each tick, and compares the verdicts. Returns whether any run was forgotten.
fn assert_forgetting_is_harmless(history: &History) -> bool {
    let mut forgotten = BTreeSet::new();
    let key = |run: &Run| (run.due, run.id.clone());
    history.play(|whole| {
        let mut part = whole.clone();
        part.pipeline.runs.retain(|run| !forgotten.contains(&key(run)));
        part.pipeline.forget_old_runs(time(whole.now));
        assert_eq!(part.judge(), whole.judge());
        let kept = BTreeSet::from_iter(part.pipeline.runs.iter().map(key));
        forgotten = whole.pipeline.runs.iter().map(key).filter(|run| !kept.contains(run)).collect();
    });
    !forgotten.is_empty()
}

#[test]
fn forgetting_old_runs_changes_no_later_verdict() {
    let backlogs = prop::sample::select(&[Backlog::CatchUp, Backlog::Miss][..]);
    check(&(recorded_histories(), backlogs), 1, "shorter", |(history, backlog), reached| {
        let history = History { past_successes: 24, backlog, ..history };
        reached.when(assert_forgetting_is_harmless(&history), "shorter");
    });
}

#[test]
fn a_manual_success_that_becomes_the_repair_when_a_slow_run_succeeds_is_not_forgotten() {
    let success = Outcome::Succeeds(MINUTE);
    let failure = Outcome::Fails(MINUTE);
    let mut actions = vec![
        (0, Action::Runs(vec![failure, Outcome::Succeeds(40 * MINUTE), failure])),
        (0, Action::Fire),
        (MINUTE, Action::RunByHand(0, success)),
        (2 * MINUTE, Action::Fire),
        (3 * MINUTE, Action::Fire),
        (4 * MINUTE, Action::RunByHand(0, success)),
        (5 * MINUTE, Action::RunByHand(DAY, success)),
    ];
    actions.extend((6..36).map(|minute| (minute * MINUTE, Action::RunByHand(0, failure))));
    assert_forgetting_is_harmless(&History { tick: MINUTE, length: HOUR, ..on_event(0, actions) });
}

#[test]
fn a_replay_of_the_last_records_equals_the_notices_of_the_history() {
    check(&(recorded_histories(), 0..20_u64), 1, NOTICES, |(history, start_ticks), reached| {
        let since = ORIGIN + start_ticks * history.tick;
        let mut sender = Sender::default();
        let mut sent = Vec::new();
        let last = history.play(|snapshot| {
            if snapshot.now < since {
                return;
            }
            let expected = oracle::judge(snapshot);
            if let Some(notice) = sender.update(&expected, snapshot.now) {
                sent.push(SentNotice {
                    at: time(snapshot.now),
                    notice,
                    reason: expected.reasons.first().copied(),
                });
                reached.all([notice]);
            }
        });
        assert_eq!(replay(&last.pipeline, &last.settings, time(since), time(last.now)), sent);
    });
}
