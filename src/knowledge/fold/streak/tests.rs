//! Tests of one count, on exports that are a minute apart.

use proptest::{collection::vec, prelude::*};

use super::{
    IncreaseAge, Interval, MergeOutcome, MergedIndicator, Millis, Parameters, Quantity, Span, Streak, Switch,
    WindowIndex,
};
use crate::windows::merge::readings::Continuity;
use quorate_documents::observation::combined::Totals;

const WINDOWS_PER_EXPORT: u64 = 6;

struct Dag {
    streak: Streak,
    window: u64,
    is_sending: bool,
    switch: Switch,
    /// The running totals of failures and successes, if the sender exports any.
    totals: Option<[Totals; 2]>,
}

fn span(window: u64) -> Span {
    Span::new(WindowIndex::new(window), &Parameters::for_window(Millis::from_secs(10)))
}

/// Returns a counter's increase over the last `windows` windows.
fn counter(events: usize, windows: u64) -> MergedIndicator {
    let increase = Quantity::from_u64(events as u64);
    MergedIndicator {
        outcome: MergeOutcome::Value(Interval::point(increase)),
        is_sampled: true,
        is_level: false,
        interval: Some(Millis::from_secs(60)),
        increases: Vec::from_iter((events > 0).then(|| (IncreaseAge::from_windows(windows), increase))),
        continuity: Continuity::default(),
    }
}

impl Dag {
    fn new() -> Self {
        let mut dag = Self {
            streak: Streak::new(span(1000)),
            window: 1000,
            is_sending: true,
            switch: Switch::default(),
            totals: None,
        };
        dag.run("||||");
        dag
    }

    fn close(&mut self, failures: &MergedIndicator, successes: &MergedIndicator) -> Interval {
        self.window += 1;
        let span = span(self.window);
        self.streak.follow_switch(self.switch, span);
        self.streak.follow_source(self.is_sending, span);
        let mut counters = [failures.clone(), successes.clone()];
        for (counter, totals) in counters.iter_mut().zip(self.totals.iter_mut().flatten()) {
            totals.events += u32::from(!counter.increases.is_empty());
            counter.continuity.totals = Some(*totals);
        }
        let MergeOutcome::Value(count) = self.streak.count(&counters[0], &counters[1], span) else {
            panic!("the series exists")
        };
        count
    }

    /// Runs exports that `|` separates, in which `F` is a failure and `S` a success. Returns the last count.
    fn run(&mut self, exports: &str) -> String {
        let counts = exports.split('|').map(|runs| {
            for _ in 1..WINDOWS_PER_EXPORT {
                self.close(&counter(0, 0), &counter(0, 0));
            }
            let [failures, successes] =
                ['F', 'S'].map(|run| counter(runs.matches(run).count(), WINDOWS_PER_EXPORT));
            self.close(&failures, &successes)
        });
        counts.fold(String::new(), |_, count| count.to_string())
    }
}

#[test]
fn the_count_is_a_range_only_where_the_order_is_unknown() {
    for (exports, count) in [
        ("F|F|F||", "3"),
        ("FFF||", "3"),
        ("F|F|F|S", "0"),
        ("F|F|S|F||", "1"),
        ("F|S|F|S|F|S|F||", "1"),
        ("F|F|SF||", "0..1"),
        ("SFFF||", "0..3"),
        ("SF|F|F||", "2..3"),
        ("SF|F|F|F||", "3..4"),
    ] {
        assert_eq!(Dag::new().run(exports), count, "{exports}");
    }
}

#[test]
fn daily_failures_add_up_in_a_bounded_state() {
    let mut dag = Dag::new();
    assert_eq!(dag.run(&format!("F{}", "|".repeat(1440)).repeat(3)), "3");
    assert_eq!(dag.run(&("F|".repeat(100) + "|")), "103");
    assert!(dag.streak.batches.len() <= 3);
}

#[test]
fn a_failure_waits_for_the_export_of_a_second_scheduler() {
    let mut dag = Dag::new();
    assert_eq!(dag.run("F|F||F"), "2");
    // That scheduler exports half a minute later, so its success may lie before the last failure.
    dag.close(&counter(0, 0), &counter(0, 0));
    dag.close(&counter(0, 0), &counter(0, 0));
    dag.close(&counter(0, 0), &counter(1, WINDOWS_PER_EXPORT));
    assert_eq!(dag.run("|"), "0..1");
}

#[test]
fn a_gap_leaves_earlier_failures_only_possible() {
    let unknown = MergedIndicator { outcome: MergeOutcome::Unknown, ..counter(0, 0) };
    for windows in [1, 9, 50] {
        let mut dag = Dag::new();
        dag.run("F|F||");
        for _ in 0..windows {
            assert_eq!(dag.close(&counter(0, 0), &unknown).to_string(), "at least 0");
        }
        assert_eq!(dag.run("|F||"), "1..3", "{windows}");
    }
}

#[test]
fn running_totals_show_what_a_gap_has_hidden() {
    let unknown = MergedIndicator { outcome: MergeOutcome::Unknown, ..counter(0, 0) };
    let totals = |streams, events| Totals { streams, events };
    let none = Totals::default();
    for (what, successes, after, count) in [
        ("nothing", totals(7, 5), [totals(1, 2), totals(7, 5)], "3"),
        ("nothing, and there never was a success", none, [totals(1, 2), none], "3"),
        ("a failure", totals(7, 5), [totals(1, 3), totals(7, 5)], "4"),
        ("a success", totals(7, 5), [totals(1, 2), totals(7, 6)], "1"),
        ("a success and a failure", totals(7, 5), [totals(1, 3), totals(7, 6)], "1..2"),
        ("the first success", none, [totals(1, 2), totals(7, 1)], "1"),
        ("a restart of the sender", totals(7, 5), [totals(2, 2), totals(8, 5)], "1..3"),
        ("a restart before the first success", none, [totals(2, 2), none], "1..3"),
    ] {
        let mut dag = Dag { totals: Some([totals(1, 0), successes]), ..Dag::new() };
        dag.run("F|F||");
        for _ in 0..10 {
            dag.close(&unknown, &unknown);
        }
        dag.totals = Some(after);
        assert_eq!(dag.run("|F||"), count, "{what}");
    }
}

#[test]
fn first_failures_in_a_gap_are_possible_until_a_success_follows() {
    let unknown = MergedIndicator { outcome: MergeOutcome::Unknown, ..counter(0, 0) };
    for (exports, count) in [("||", "0..3"), ("|S|", "0")] {
        let mut dag = Dag { totals: Some([Totals::default(); 2]), ..Dag::new() };
        dag.run("");
        for _ in 0..10 {
            dag.close(&unknown, &unknown);
        }
        dag.totals = Some([Totals { streams: 1, events: 3 }, Totals::default()]);
        assert_eq!(dag.run(exports), count, "{exports}");
    }
}

#[test]
fn a_sender_that_is_cut_off_may_have_hidden_a_success() {
    // The totals are those of another sender, and do not change.
    let mut dag = Dag { totals: Some([Totals { streams: 1, events: 0 }; 2]), ..Dag::new() };
    dag.run("F|F||");
    let continuity = Continuity { has_cut_off_sender: true, totals: None };
    assert_eq!(
        dag.close(&counter(0, 0), &MergedIndicator { continuity, ..counter(0, 0) }).to_string(),
        "0..2"
    );
    assert_eq!(dag.run("F|||"), "1..3");
}

#[test]
fn an_outage_of_the_source_is_a_gap_but_a_quick_restart_is_not() {
    for (silence, count) in [("", "3"), ("|||", "1..3")] {
        let mut dag = Dag::new();
        dag.run("F|F||");
        dag.is_sending = false;
        dag.run(silence);
        dag.is_sending = true;
        assert_eq!(dag.run("|F||"), count);
    }
}

#[test]
fn a_resume_resets_the_count_but_the_policys_own_pause_does_not() {
    let mut dag = Dag::new();
    dag.run("F|F|F|");
    dag.switch.is_paused = true;
    assert_eq!(dag.run("|"), "3");
    dag.switch.is_paused = false;
    assert_eq!(dag.run("|F||"), "1");
    dag.switch = Switch { is_paused: true, is_paused_by_hand: true, ..Switch::default() };
    assert_eq!(dag.run("FFF|"), "0");
}

#[test]
fn failures_during_an_outage_of_the_engine_are_only_possible() {
    let mut dag = Dag::new();
    dag.run("F|");
    dag.switch.is_unreadable = true;
    assert_eq!(dag.run("F|F|F||"), "1..4");
    dag.switch.is_unreadable = false;
    assert_eq!(dag.run("|F|F||"), "3..6");
}

#[test]
fn the_history_of_a_newly_selected_counter_is_not_counted() {
    let mut dag = Dag::new();
    dag.close(&counter(7, 1000), &counter(500, 1000));
    assert_eq!(dag.run("|"), "0");
}

proptest! {
    #[test]
    fn the_range_contains_the_true_count(exports in vec("[FFS]{0,3}", 1..30)) {
        let mut dag = Dag::new();
        dag.run(&(exports.join("|") + "||"));
        let count = dag.close(&counter(0, 0), &counter(0, 0));
        let truth = Quantity::from_u64(exports.concat().chars().rev().take_while(|run| *run == 'F').count() as u64);
        prop_assert!(count.low <= truth && truth <= count.high, "{count}");
    }
}
