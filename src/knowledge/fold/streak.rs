//! Counts one policy's failures since the last success (rules FOLD-R11 to FOLD-R13, since rules version 4).
//!
//! Counters do not show the order of their events. Invariant: the lower end of the count has only failures that no
//! success can have followed, and the upper end has every reported failure that no success is known to have followed.
//!
//! # Failures in a row
//!
//! - **FOLD-R11** The reading of a policy with `failing` is the range of its failures since the last success. A failure
//!   counts 1.5 export intervals after its own export, when every sender has reported or is overdue. A success removes
//!   the failures that were exported before its period began, and makes the others only possible.
//! - **FOLD-R12** A success may be hidden in a gap: an unreported or unconfirmed window, a loss of samples, or an outage of
//!   a source that sent steadily. Failures that may precede it are only possible. One lookback later, the running totals of
//!   the same senders show the missed events, if any. They cannot for a sender that stops without a final export.
//! - **FOLD-R13** The count starts over when its switch is resumed or changed manually, and stays zero during a manual
//!   pause. It survives any change of policies that leaves its series and its target as they are. When a template is at the
//!   cap of PLAN-45 and one of its targets is resumed, the counts of those that run are lowered to one less than the threshold.
//!   Failures while the switch is unreadable are only possible, because an outage of the engine fails healthy jobs too.

mod baseline;

use borsh::{BorshDeserialize, BorshSerialize};

use self::baseline::{Baseline, GapContents};
use crate::windows::merge::{MergeOutcome, readings::MergedIndicator};
use quorate_documents::{
    finding::Interval,
    genesis::Parameters,
    observation::combined::{IncreaseAge, overdue_after},
};
use quorate_types::{Millis, Quantity, UnixMillis, WindowIndex};

/// One policy's count of failures since the last success.
///
/// Senders export counts, not single events, so the order of a failure and a success is often unknown. A
/// failure is *certain* if no success can have followed it, and otherwise only *possible*. For example, one
/// export has two failures and one success. The count is then 0 to 2.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct Streak {
    /// The failures, oldest first. Those that are older than one lookback share the first entry.
    batches: Vec<Batch>,
    /// The time of the last resume, or at which the count began.
    reset_at: UnixMillis,
    /// The latest time at which a success may have happened.
    doubt_until: UnixMillis,
    /// The end of a gap of which it is not yet known whether it hides a success.
    gap_until: Option<UnixMillis>,
    /// The running totals before that gap, or else the newest.
    baseline: Option<Baseline>,
    /// The newest known export interval. A restarted sender has none at first.
    interval: Millis,
    /// The end of the newest window in which no success can have been missed.
    complete_until: UnixMillis,
    /// The first and the last time of the source's newest stretch of sending.
    sending: (UnixMillis, UnixMillis),
    /// Whether the policy's switch was paused in the previous window.
    was_paused: bool,
    /// Whether the policy's template had paused as many targets as it may in the previous window.
    was_at_cap: bool,
    /// Whether the counter of failures has ever had a value.
    has_series: bool,
}

/// The failures that were exported in one window.
#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
struct Batch {
    /// The earliest time at which the certain ones may have happened.
    began: UnixMillis,
    /// The end of the window.
    exported: UnixMillis,
    /// The time by which every sender has exported the successes that may lie between these failures, or is overdue.
    due: UnixMillis,
    certain: Quantity,
    possible: Quantity,
}

/// The state of the switch whose resume resets the count.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Switch {
    pub(super) is_paused: bool,
    pub(super) is_paused_by_hand: bool,
    pub(super) changed_by_hand: Option<UnixMillis>,
    pub(super) is_unreadable: bool,
}

/// A window that is being closed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    start: UnixMillis,
    end: UnixMillis,
    lookback: Millis,
}

impl Span {
    pub(super) const fn new(window: WindowIndex, parameters: &Parameters) -> Self {
        Self {
            start: window.start(parameters.window),
            end: window.end_time(parameters.window),
            lookback: parameters.longest_hold,
        }
    }

    fn length(self) -> Millis {
        self.end.since(self.start)
    }

    /// Returns the start of the window in which the period of an increase of this age starts.
    fn start_of(self, age: IncreaseAge) -> UnixMillis {
        age.windows().map_or(UnixMillis::ZERO, |windows| self.start.minus(self.length().times(windows)))
    }
}

impl Streak {
    pub(super) fn new(span: Span) -> Self {
        Self { reset_at: span.start, doubt_until: span.start, ..Self::default() }
    }

    /// Records that events may have been missed as late as `time`.
    pub(super) fn record_gap(&mut self, time: UnixMillis) {
        self.gap_until = self.gap_until.max(Some(time));
    }

    /// Records that a success may have happened as late as `time`.
    fn record_possible_success(&mut self, time: UnixMillis) {
        self.doubt_until = self.doubt_until.max(time);
        for batch in self.batches.iter_mut().filter(|batch| batch.began < time) {
            batch.certain = Quantity::ZERO;
        }
    }

    /// Restarts the count of failures after the target is resumed or changed manually, and keeps it at zero
    /// while a person has paused the target (FOLD-R13). `span` is the window that is being closed.
    pub(super) fn follow_switch(&mut self, switch: Switch, span: Span) {
        if switch.is_unreadable {
            // An outage of the engine fails healthy jobs too, so failures during it count as only possible.
            // Earlier ones stay certain, so that a brief outage does not hide a daily job's count.
            self.doubt_until = self.doubt_until.max(span.end);
        }
        let is_resumed = self.was_paused && !switch.is_paused;
        self.was_paused = switch.is_paused;
        let restarts_now = switch.is_paused_by_hand || is_resumed;
        // Any other manual change also restarts the count, from the time of that change.
        let restart_at = match (restarts_now, switch.changed_by_hand) {
            (true, Some(changed_at)) => Some(changed_at.max(span.end)),
            (true, None) => Some(span.end),
            (false, changed_at) => changed_at,
        };
        if let Some(time) = restart_at
            && time > self.reset_at
        {
            self.reset_at = time;
            self.batches.retain(|batch| batch.exported > time);
            self.record_possible_success(time);
        }
    }

    pub(super) const fn is_resumed(&self, switch: Switch) -> bool {
        self.was_paused && !switch.is_paused
    }

    /// Lowers the count to at most `max_failures` when a common cause of failures seems to be fixed
    /// (FOLD-R13).
    ///
    /// For example, a database outage makes 20 DAGs fail, and the template may pause only 3. After the
    /// outage, a person resumes one, which frees a slot under the cap. The other 17 still have their old
    /// failures, so one of them would be paused at once. With a lower count, it is paused only if it fails
    /// again.
    ///
    /// `has_resume` is whether a target under the same cap was just resumed. `is_at_cap` is stored for the
    /// next window, because a resume has already lowered the number of paused targets when it is seen.
    pub(super) fn follow_cap(&mut self, is_at_cap: bool, has_resume: bool, max_failures: Quantity) {
        if self.was_at_cap && has_resume && !self.was_paused {
            let mut remaining = max_failures;
            // Keep the newest failures.
            for batch in self.batches.iter_mut().rev() {
                batch.possible = batch.possible.min(remaining);
                batch.certain = batch.certain.min(batch.possible);
                remaining = remaining.minus(batch.possible);
            }
        }
        self.was_at_cap = is_at_cap;
    }

    /// Tracks whether the policy's source is sending, and records a gap in the data if a steady source stops.
    /// Events may be lost in such an outage. A lookback is the longest time for which a value is held without
    /// a new sample.
    pub(super) fn follow_source(&mut self, is_sending: bool, span: Span) {
        // The start and end of the newest period in which the source sent without a break of over one
        // lookback.
        let (sending_since, last_sent) = self.sending;
        let is_interrupted = span.start.since(last_sent) > span.lookback;
        if is_sending {
            let since = if is_interrupted { span.start } else { sending_since };
            self.sending = (since, span.end);
        } else if is_interrupted && last_sent.since(sending_since) > span.lookback.times(2) {
            // The source had been sending for over two lookbacks, which counts as steady.
            self.record_gap(span.end);
        }
    }

    /// Adds a confirmed window's increases, and returns the number of failures since the last success
    /// (FOLD-R11, FOLD-R12). The result is a range from the certain failures to the possible ones. A batch
    /// holds the failures that were exported in one window.
    pub(super) fn count(
        &mut self,
        failures: &MergedIndicator,
        successes: &MergedIndicator,
        span: Span,
    ) -> MergeOutcome {
        let has_all_successes = !is_incomplete(successes);
        if successes.continuity.has_cut_off_sender {
            // A sender stopped without a final export, so it may have lost a success. The totals of other
            // senders cannot show that.
            self.record_possible_success(span.start);
        }
        self.add_successes(successes, span);
        self.add_failures(failures, successes, span);
        if has_all_successes {
            let running_totals = Baseline::new(failures, successes, span.end);
            self.update_baseline(running_totals, span);
        }
        self.join_old_batches(span);
        self.has_series |= matches!(failures.outcome, MergeOutcome::Value(_));

        // There is no count until the counter of failures has had a value.
        if !self.has_series {
            return failures.outcome;
        }

        let count = self.count_due_failures(span.end);
        MergeOutcome::Value(if !has_all_successes {
            // A missing success may have ended the streak, so no failure is certain.
            Interval { low: Quantity::ZERO, median: Quantity::ZERO, high: count.high }.without_upper_bound()
        } else if is_incomplete(failures) {
            count.without_upper_bound()
        } else {
            count
        })
    }

    /// Returns the range from the certain to the possible failures in the batches that count at `now`.
    fn count_due_failures(&self, now: UnixMillis) -> Interval {
        // A failure counts only once every sender has had the time to export a success that followed it.
        let due = || self.batches.iter().filter(|batch| batch.due <= now);

        // A gap in the data may hide a success, so only the failures after it are certain.
        let after_gap = due().filter(|batch| self.gap_until.is_none_or(|gap_end| batch.began >= gap_end));
        let certain = after_gap.map(|batch| batch.certain).fold(Quantity::ZERO, Quantity::plus);
        let possible = due().map(|batch| batch.possible).fold(Quantity::ZERO, Quantity::plus);
        Interval { low: certain, median: certain, high: possible }
    }

    /// Records a gap if the counter of successes is incomplete in this window, or was in the windows before
    /// it. After a loss of samples, reports stay incomplete for one lookback (the longest time for which a
    /// value is held without a new sample).
    fn record_missed_successes(&mut self, successes: &MergedIndicator, span: Span) {
        let is_complete = !is_incomplete(successes);
        let incomplete_for = span.start.since(self.complete_until);
        if is_complete {
            self.complete_until = span.end;
        }
        let was_incomplete_for_a_lookback = incomplete_for.plus(span.length()) >= span.lookback;
        if !is_complete || was_incomplete_for_a_lookback {
            // A report stays incomplete for one lookback after a loss, so date the gap one lookback before
            // this window's end. Each further incomplete window moves it forward, towards the end of the
            // loss.
            self.record_gap(span.end.minus(span.lookback));
        } else if incomplete_for > Millis::ZERO {
            // The incomplete windows ended where this one starts.
            self.record_gap(span.start);
        }
    }

    /// Drops the failures that a success has certainly followed. If the window may have a success, the
    /// remaining failures count as only possible. Also records a gap if successes may have been missed.
    fn add_successes(&mut self, successes: &MergedIndicator, span: Span) {
        self.record_missed_successes(successes, span);

        // An increase covers the period since its sender's previous export, and the one whose period began
        // last is first. Failures that were exported before that period preceded the success.
        if let Some((age, _)) = successes.increases.first() {
            // `start_of` is the start of the window of the sender's previous export, so add one window.
            let success_period_start = span.start_of(*age).plus(span.length());
            self.batches.retain(|batch| batch.exported > success_period_start);
            // The events of an earlier gap no longer matter, so drop the totals from before it.
            if self.gap_until.is_some_and(|until| until <= success_period_start) {
                self.baseline = None;
            }
        }
        if may_have_risen(successes) {
            self.batches.iter_mut().for_each(|batch| batch.certain = Quantity::ZERO);
            // The period of the sender's next export starts in this window, after the success.
            self.record_possible_success(span.start);
        }
    }

    /// Stores the window's failures as a batch, with a count of the possible and of the certain ones. A
    /// failure is certain only if its export period began after the last possible success (`doubt_until`), so
    /// that no success can have followed it.
    fn add_failures(&mut self, failures: &MergedIndicator, successes: &MergedIndicator, span: Span) {
        self.update_export_interval(failures, successes, span);
        let MergeOutcome::Value(total) = failures.outcome else { return };
        let has_success = may_have_risen(successes);
        // The batch counts only once every sender has had the time to export a later success.
        let due = span.end.plus(overdue_after(self.interval));
        let mut batch = Batch {
            began: span.start,
            exported: span.end,
            due,
            certain: Quantity::ZERO,
            possible: Quantity::ZERO,
        };
        for (age, increase) in &failures.increases {
            let began = span.start_of(*age);
            // These failures must not be counted again from the running totals after a gap.
            if let Some(baseline) = &mut self.baseline {
                baseline.add_counted_failures(*increase);
            }
            // A counter that was just selected brings its whole history, which must not count.
            let is_old_history = began < self.reset_at.minus(span.lookback);
            if !is_old_history {
                batch.possible = batch.possible.plus(*increase);
            }
            let is_after_any_success = began >= self.doubt_until && !has_success;
            if is_after_any_success {
                batch.certain = batch.certain.plus(*increase);
                batch.began = began;
            }
        }

        if !total.is_unbounded() && !has_success {
            // `total.low` has the failures whose period is known. The rest, such as a counter's first total,
            // may be old, so they are only possible. They are ignored in a window with a success, or every
            // healthy target with a few old failures would look as if it may be failing.
            let of_unknown_age = total.high.minus(total.low);
            batch.possible = batch.possible.plus(of_unknown_age);
        }
        if batch.possible > Quantity::ZERO && span.end > self.reset_at {
            self.batches.push(batch);
        }
    }

    /// Stores the longer of the two counters' export intervals, up to the lookback, if either is known.
    fn update_export_interval(
        &mut self,
        failures: &MergedIndicator,
        successes: &MergedIndicator,
        span: Span,
    ) {
        let longest = failures.interval.unwrap_or_default().max(successes.interval.unwrap_or_default());
        let is_known = longest > Millis::ZERO;
        if is_known {
            self.interval = longest.min(span.lookback);
        }
    }

    /// Stores the counters' running `totals` as the baseline, from which the events in a later gap in the data
    /// are computed. If a gap is still open, it is first ended with the old baseline.
    fn update_baseline(&mut self, totals: Option<Baseline>, span: Span) {
        if let Some(gap_until) = self.gap_until {
            if span.end.since(gap_until) < span.lookback {
                return; // Some senders may not have exported since the gap, so it stays open.
            }
            self.end_gap(gap_until, totals, span);
        }
        // An unreachable sender's series disappear, and later return with their old totals. The old baseline
        // is kept for that return.
        let have_series_disappeared =
            self.baseline.is_some_and(Baseline::has_series) && !totals.is_some_and(Baseline::has_series);
        if !have_series_disappeared {
            self.baseline = totals;
        }
    }

    /// Ends the gap that lasted until `gap_until`, and adds the events by which the totals have risen across it.
    fn end_gap(&mut self, gap_until: UnixMillis, totals: Option<Baseline>, span: Span) {
        self.gap_until = None;
        match self.baseline.take().zip(totals) {
            Some((before, after)) => self.add_gap(after.since(before), before.at, gap_until, span),
            // Without totals from both sides, the gap may hide a success.
            None => self.record_possible_success(gap_until),
        }
    }

    /// Adds the events that were `missed` in a gap in the data from `since` to `until`, as the counters'
    /// running totals show them (FOLD-R12).
    fn add_gap(&mut self, missed: GapContents, since: UnixMillis, until: UnixMillis, span: Span) {
        // A success in the gap ends the failures before it. Even a possible one makes them uncertain.
        match missed.has_success {
            Some(true) => {
                self.batches.retain(|batch| batch.exported > since);
                self.record_possible_success(until);
            }
            // The totals cannot be compared, so there may have been a success.
            None => self.record_possible_success(until),
            Some(false) => {}
        }
        // Add the missed failures, unless the count was reset during the gap.
        if missed.failures > Quantity::ZERO && since >= self.reset_at {
            // The first export in the gap may cover up to one lookback before it.
            let began = since.minus(span.lookback);
            // They are certain if they lie within the gap, and no success can have followed them.
            let is_certain = missed.are_failures_dated && began >= self.doubt_until;
            let certain = if is_certain { missed.failures } else { Quantity::ZERO };
            self.batches.push(Batch {
                began,
                exported: span.end,
                due: span.end,
                certain,
                possible: missed.failures,
            });
        }
    }

    /// Merges the batches of failures that were exported more than one lookback ago into one, which bounds
    /// the size of the state. A lookback is the longest time for which a value is held without a new sample.
    fn join_old_batches(&mut self, span: Span) {
        while let [first, second, ..] = self.batches[..]
            && second.exported.plus(span.lookback) < span.end
        {
            self.batches[1] = Batch {
                began: first.began.min(second.began),
                certain: first.certain.plus(second.certain),
                possible: first.possible.plus(second.possible),
                ..second
            };
            self.batches.remove(0);
        }
    }
}

fn is_incomplete(counter: &MergedIndicator) -> bool {
    match counter.outcome {
        MergeOutcome::Value(increase) => increase.is_unbounded(),
        MergeOutcome::NoSamples => false,
        MergeOutcome::Unknown => true,
    }
}

/// Returns whether the reports show an increase, even one that may be old.
fn may_have_risen(counter: &MergedIndicator) -> bool {
    let MergeOutcome::Value(increase) = counter.outcome else { return false };
    let shown = if increase.is_unbounded() { increase.low } else { increase.high };
    shown > Quantity::ZERO
}

#[cfg(test)]
mod tests;
