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
    was_paused: bool,
    was_at_cap: bool,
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
    fn doubt(&mut self, time: UnixMillis) {
        self.doubt_until = self.doubt_until.max(time);
        for batch in self.batches.iter_mut().filter(|batch| batch.began < time) {
            batch.certain = Quantity::ZERO;
        }
    }

    /// Starts over after a resume, and stays at zero while a person has paused the target (FOLD-R13).
    pub(super) fn follow_switch(&mut self, switch: Switch, span: Span) {
        if switch.is_unreadable {
            // An outage of the engine fails healthy jobs too, so failures during it are only possible.
            // Earlier ones stay certain, so that a brief outage does not hide a daily job's count.
            self.doubt_until = self.doubt_until.max(span.end);
        }
        let was_paused = std::mem::replace(&mut self.was_paused, switch.is_paused);
        let is_resumed = was_paused && !switch.is_paused;
        let restarts_now = switch.is_paused_by_hand || is_resumed;
        // Any other manual change also restarts the count, from the time of that change.
        let restart_at = restarts_now.then_some(span.end).max(switch.changed_by_hand);
        if let Some(time) = restart_at
            && time > self.reset_at
        {
            self.reset_at = time;
            self.batches.retain(|batch| batch.exported > time);
            self.doubt(time);
        }
    }

    pub(super) const fn is_resumed(&self, switch: Switch) -> bool {
        self.was_paused && !switch.is_paused
    }

    /// Lowers the count to `most` if the policy's template had used up its pause quota and one of its targets
    /// is resumed (FOLD-R13). People resume targets once their common cause is fixed, so only a further
    /// failure shows that this one is still broken.
    pub(super) fn follow_cap(&mut self, is_at_cap: bool, has_resume: bool, most: Quantity) {
        let was_at_cap = std::mem::replace(&mut self.was_at_cap, is_at_cap);
        if was_at_cap && has_resume && !self.was_paused {
            let mut remaining = most;
            // Keep the newest failures.
            for batch in self.batches.iter_mut().rev() {
                batch.possible = batch.possible.min(remaining);
                batch.certain = batch.certain.min(batch.possible);
                remaining = remaining.minus(batch.possible);
            }
        }
    }

    /// Treats an outage of a source that used to send steadily as a gap. Its deltas and restarts may be lost in it.
    pub(super) fn follow_source(&mut self, is_sending: bool, span: Span) {
        let (sending_since, last_sent) = self.sending;
        let is_interrupted = span.start.since(last_sent) > span.lookback;
        if is_sending {
            self.sending = (if is_interrupted { span.start } else { sending_since }, span.end);
        } else if is_interrupted && last_sent.since(sending_since) > span.lookback.times(2) {
            // The source had been sending for over two lookbacks, which counts as steady.
            self.record_gap(span.end);
        }
    }

    /// Adds a confirmed window's increases, and returns the number of failures since the last success
    /// (FOLD-R11, FOLD-R12). The result is a range from the certain failures to the possible ones.
    pub(super) fn count(
        &mut self,
        failures: &MergedIndicator,
        successes: &MergedIndicator,
        span: Span,
    ) -> MergeOutcome {
        let has_all_successes = !is_incomplete(successes);
        if successes.continuity.has_cut_off_sender {
            // The totals of other senders cannot show what this one has lost.
            self.doubt(span.start);
        }
        self.add_successes(successes, span);
        self.add_failures(failures, successes, span);
        if has_all_successes {
            self.compare_totals(Baseline::new(failures, successes, span.end), span);
        }
        self.join_old_batches(span);
        self.has_series |= matches!(failures.outcome, MergeOutcome::Value(_));

        // There is no count until the counter of failures has had a value.
        if !self.has_series {
            return failures.outcome;
        }

        // A failure counts only once every sender has had the time to export a success that followed it.
        let due = || self.batches.iter().filter(|batch| batch.due <= span.end);

        // A gap in the data may hide a success, so only the failures after it are certain.
        let after_gap = due().filter(|batch| Some(batch.began) >= self.gap_until);
        let certain = after_gap.map(|batch| batch.certain).fold(Quantity::ZERO, Quantity::plus);
        let high = due().map(|batch| batch.possible).fold(Quantity::ZERO, Quantity::plus);
        let low = if has_all_successes { certain } else { Quantity::ZERO };
        let count = Interval { low, median: low, high };
        MergeOutcome::Value(if has_all_successes && !is_incomplete(failures) {
            count
        } else {
            count.without_upper_bound()
        })
    }

    /// Drops the failures that a success has certainly followed, and marks the others as only possible. Also
    /// records a gap if successes may have been missed.
    fn add_successes(&mut self, successes: &MergedIndicator, span: Span) {
        // Reports stay incomplete for one lookback after a loss, so the loss lies at least that far back when they recover.
        let lost_until = span.end.minus(span.lookback);
        let incomplete_for = span.start.since(self.complete_until);
        if !is_incomplete(successes) {
            self.complete_until = span.end;
        }
        if is_incomplete(successes) || incomplete_for.plus(span.length()) >= span.lookback {
            self.record_gap(lost_until);
        } else if incomplete_for > Millis::ZERO {
            self.record_gap(span.start);
        }

        // The youngest increase is first. Failures that were exported before its period began preceded the
        // success.
        if let Some((age, _)) = successes.increases.first() {
            let earliest = span.start_of(*age).plus(span.length());
            self.batches.retain(|batch| batch.exported > earliest);
            // The events of an earlier gap no longer matter.
            if self.gap_until.is_some_and(|until| until <= earliest) {
                self.baseline = None;
            }
        }
        if may_have_risen(successes) {
            self.batches.iter_mut().for_each(|batch| batch.certain = Quantity::ZERO);
            // The period of the sender's next export starts in this window, after the success.
            self.doubt(span.start);
        }
    }

    /// Stores the window's failures as a batch. They are certain only if no success can have followed them.
    fn add_failures(&mut self, failures: &MergedIndicator, successes: &MergedIndicator, span: Span) {
        if let Some(interval) =
            failures.interval.max(successes.interval).filter(|known| *known > Millis::ZERO)
        {
            self.interval = interval.min(span.lookback);
        }
        let MergeOutcome::Value(total) = failures.outcome else { return };
        let has_success = may_have_risen(successes);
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
            if let Some(baseline) = &mut self.baseline {
                baseline.add_counted_failures(*increase);
            }
            // A counter that was just selected brings its whole history, so ignore increases from long before
            // the reset.
            if began >= self.reset_at.minus(span.lookback) {
                batch.possible = batch.possible.plus(*increase);
            }
            if began >= self.doubt_until && !has_success {
                batch.certain = batch.certain.plus(*increase);
                batch.began = began;
            }
        }

        // Failures of unknown age are only possible. They are ignored beside a success, or every healthy
        // target would be suspect.
        if !total.is_unbounded() && !has_success {
            batch.possible = batch.possible.plus(total.high.minus(total.low));
        }
        if batch.possible > Quantity::ZERO && span.end > self.reset_at {
            self.batches.push(batch);
        }
    }

    /// Ends a gap once every sender has had the time to export again, and keeps the running totals for the
    /// next gap. `now` holds the current totals, if they are known.
    fn compare_totals(&mut self, now: Option<Baseline>, span: Span) {
        if let Some(gap_until) = self.gap_until {
            if span.end.since(gap_until) < span.lookback {
                return;
            }
            self.gap_until = None;
            match self.baseline.take().zip(now) {
                Some((before, now)) => self.add_gap(now.since(before), before.at, gap_until, span),
                // Without totals from both sides, the gap may hide a success.
                None => self.doubt(gap_until),
            }
        }
        // Prefer totals that have series. Those of an unreachable sender end, but return with their totals.
        let earlier = self.baseline.filter(|before| before.has_series());
        self.baseline = now.filter(|now| now.has_series()).or(earlier).or(now);
    }

    /// Adds the events that the running totals show for the gap from `since` to `until` (FOLD-R12).
    fn add_gap(&mut self, missed: GapContents, since: UnixMillis, until: UnixMillis, span: Span) {
        // A success in the gap ends the failures before it. Even a possible one makes them uncertain.
        if missed.has_success == Some(true) {
            self.batches.retain(|batch| batch.exported > since);
        }
        if missed.has_success != Some(false) {
            self.doubt(until);
        }
        // Add the missed failures, unless the count was reset during the gap.
        if missed.failures > Quantity::ZERO && since >= self.reset_at {
            // The first export in the gap may cover up to one lookback before it.
            let began = since.minus(span.lookback);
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

    /// Merges the batches that are older than one lookback into one, which bounds the size of the state.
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
