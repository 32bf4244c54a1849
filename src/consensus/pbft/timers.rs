//! The PBFT timers, which decide when a replica resends its messages and when it requests a new primary
//! (rules PBFT-V1, PBFT-I2).
//!
//! They sign and send nothing. Invariant: nothing times out unless a timer is running.

use std::collections::BTreeMap;

use crate::machine::{TimerAdjustment, ViewTimeouts};
use quorate_types::{CommitteeSize, Digest, Millis, ReplicaIndex, View};

/// How many times per view timeout a replica checks for new commits, and resends its messages if there are
/// none. A lost message then delays consensus by only part of the timeout.
const CHECKS_PER_VIEW_TIMEOUT: u64 = 4;

/// How many view timeouts a submitter's oldest command may wait while other commands are committed.
///
/// A primary that serves submitters round-robin includes the command in one of its next blocks, even if other
/// submitters flood it.
const MAX_COMMAND_WAIT_TIMEOUTS: u64 = 4;

#[derive(Clone, Debug)]
pub(super) struct ProgressTimers {
    size: CommitteeSize,
    times: ViewTimeouts,
    timer_adjustment: TimerAdjustment,
    last_commit: View,
    view_deadline: Option<Millis>,
    next_check: Option<Millis>,
    /// Whether anything was committed since the last progress check.
    progressed: bool,
    /// Each submitter's oldest pending command at the last progress check, and when it was first seen as the
    /// oldest.
    oldest: BTreeMap<ReplicaIndex, (Digest, Millis)>,
}

/// The result of a periodic check of whether the primary is committing pending commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ProgressCheck {
    /// Whether nothing was committed since the last check.
    pub(super) is_stuck: bool,
    /// Whether some submitter's oldest command has been pending since the last check.
    pub(super) has_delayed_command: bool,
    /// Whether some submitter has waited for so long that the primary must be censoring it.
    pub(super) has_censored_submitter: bool,
}

impl ProgressTimers {
    pub(super) fn new(size: CommitteeSize, times: ViewTimeouts) -> Self {
        Self {
            size,
            times,
            timer_adjustment: TimerAdjustment::default(),
            last_commit: View::ZERO,
            view_deadline: None,
            next_check: None,
            progressed: false,
            oldest: BTreeMap::new(),
        }
    }

    /// Returns the timeout of `view`, which grows with each view since the last commit. Views start at 1.
    fn view_timeout(&self, view: View) -> Millis {
        let times = ViewTimeouts { base: self.base_timeout(), ..self.times };
        // Before the first commit, `last_commit` is view 0. Counting from view 1 gives the first view the
        // base timeout.
        let grown =
            times.timeout_after_failures(view.number().saturating_sub(self.last_commit.number().max(1)));
        // CONS-O4: a distrusted primary gets less time.
        self.timer_adjustment.timeout_for_leader(self.size.leader(view), grown)
    }

    /// Returns the view timeout that applies right after a commit.
    pub(super) const fn base_timeout(&self) -> Millis {
        self.timer_adjustment.max_base_timeout(self.times)
    }

    pub(super) fn set_timer_adjustment(&mut self, adjustment: TimerAdjustment) {
        self.timer_adjustment = adjustment;
    }

    /// Returns how long a command may stay pending while other commands are committed, before the primary is
    /// suspected of censoring it.
    pub(super) fn max_command_wait(&self, view: View) -> Millis {
        self.view_timeout(view).times(MAX_COMMAND_WAIT_TIMEOUTS)
    }

    pub(super) fn has_max_timeout(&self, view: View) -> bool {
        self.view_timeout(view) >= self.times.most
    }

    pub(super) fn record_commit(&mut self, view: View) {
        self.last_commit = view.max(self.last_commit);
        self.progressed = true;
        self.view_deadline = None;
    }

    /// Resets the view timer, so that a newly requested or started view gets its full timeout.
    pub(super) const fn reset_view_timer(&mut self) {
        self.view_deadline = None;
    }

    /// Starts the view timer and the progress check timer, unless they are already running.
    pub(super) fn start(&mut self, now: Millis, view: View) {
        let duration = self.view_timeout(view);
        self.view_deadline.get_or_insert(now.plus(duration));
        self.next_check.get_or_insert(now.plus(progress_check_interval(duration)));
    }

    pub(super) fn stop(&mut self) {
        self.view_deadline = None;
        self.next_check = None;
        self.oldest.clear();
    }

    pub(super) fn deadline(&self) -> Option<Millis> {
        self.view_deadline.into_iter().chain(self.next_check).min()
    }

    /// Returns whether the view timer has expired. If so, clears it, so that it can start again.
    pub(super) fn view_timer_expired(&mut self, now: Millis) -> bool {
        let is_over = self.view_deadline.is_some_and(|deadline| deadline <= now);
        if is_over {
            self.view_deadline = None;
        }
        is_over
    }

    /// Returns whether anything was committed since the last check, and whether a submitter's oldest command
    /// has waited since then (delayed) or beyond the limit (censored). Returns `None` if no check is due.
    /// `oldest` yields each submitter's oldest pending command.
    pub(super) fn check_progress(
        &mut self,
        now: Millis,
        view: View,
        oldest: impl Iterator<Item = (ReplicaIndex, Digest)>,
    ) -> Option<ProgressCheck> {
        let is_due = self.next_check.is_some_and(|due| due <= now);
        if !is_due {
            return None;
        }
        self.next_check = None;
        let previous_oldest = std::mem::take(&mut self.oldest);
        let max_wait = self.max_command_wait(view);
        let mut progress = ProgressCheck { is_stuck: !self.progressed, ..ProgressCheck::default() };
        self.progressed = false;
        for (submitter, command) in oldest {
            let waiting_since = match previous_oldest.get(&submitter) {
                Some(&(previous_command, since)) if previous_command == command => {
                    progress.has_delayed_command = true;
                    progress.has_censored_submitter |= since.plus(max_wait) <= now;
                    since
                }
                Some(_) | None => now,
            };
            self.oldest.insert(submitter, (command, waiting_since));
        }
        Some(progress)
    }

    /// Resets the wait time of all pending commands, so that a new primary is not blamed for the old one's
    /// delay.
    pub(super) fn reset_command_waits(&mut self) {
        self.oldest.clear();
    }
}

fn progress_check_interval(duration: Millis) -> Millis {
    // At least 1 ms, so that the next check is always in the future.
    Millis::new((duration.as_millis() / CHECKS_PER_VIEW_TIMEOUT).max(1))
}

#[cfg(test)]
mod tests {
    use super::{ProgressCheck, ProgressTimers};
    use crate::ViewTimeouts;
    use quorate_types::{CommitteeSize, Digest, Millis, ReplicaIndex, View};

    const VIEW: View = View::new(1);

    fn new_timers() -> ProgressTimers {
        ProgressTimers::new(
            CommitteeSize::new(4).expect("4 is a valid committee size"),
            ViewTimeouts::default(),
        )
    }

    fn run_next_check(patience: &mut ProgressTimers, oldest: &[(u16, &str)]) -> ProgressCheck {
        let now = patience.next_check.expect("the timer is running");
        let oldest = oldest
            .iter()
            .map(|(submitter, name)| (ReplicaIndex::new(*submitter), Digest::of(name.as_bytes())));
        let look = patience.check_progress(now, VIEW, oldest).expect("a check is due");
        patience.start(now, VIEW);
        look
    }

    /// Tests censorship detection (rule PBFT-V1).
    #[test]
    fn a_submitter_whose_oldest_command_stays_pending_during_commits_counts_as_censored() {
        let mut patience = new_timers();
        patience.start(Millis::ZERO, VIEW);
        for number in 0..16 {
            patience.record_commit(VIEW);
            let served = format!("command {number}");
            let look = run_next_check(&mut patience, &[(0, &served), (1, "left out")]);
            let expected = ProgressCheck {
                is_stuck: false,
                has_delayed_command: number > 0,
                has_censored_submitter: false,
            };
            assert_eq!(look, expected, "check {number}");
        }
        patience.record_commit(VIEW);
        assert!(run_next_check(&mut patience, &[(1, "left out")]).has_censored_submitter);
        patience.reset_command_waits();
        assert!(!run_next_check(&mut patience, &[(1, "left out")]).has_censored_submitter);
    }

    #[test]
    fn the_view_timeout_grows_without_commits_and_resets_with_each_commit() {
        let mut patience = new_timers();
        let time = |patience: &mut ProgressTimers, view| {
            patience.reset_view_timer();
            patience.start(Millis::ZERO, View::new(view));
            patience.view_deadline.expect("the timer is running").as_millis()
        };
        assert_eq!([1, 2, 3, 4].map(|view| time(&mut patience, view)), [1_000, 1_500, 2_250, 3_375]);
        patience.record_commit(View::new(4));
        assert_eq!([4, 5].map(|view| time(&mut patience, view)), [1_000, 1_500]);
        assert!(
            !patience.view_timer_expired(Millis::new(1_499))
                && patience.view_timer_expired(Millis::new(1_500))
        );
        patience.stop();
        assert_eq!((patience.deadline(), patience.view_timer_expired(Millis::from_secs(99))), (None, false));
    }
}
