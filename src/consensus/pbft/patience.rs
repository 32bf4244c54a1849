//! The PBFT timers, which decide when a replica resends its messages and when it requests a new primary
//! (rules PBFT-V1, PBFT-I2).
//!
//! They sign and send nothing. Invariant: nothing times out unless a timer is running.

use std::collections::BTreeMap;

use crate::machine::{Caution, ViewTimes};
use quorate_types::{CommitteeSize, Digest, Millis, ReplicaIndex, View};

/// The number of progress checks per view timeout. A lost message then costs only part of the timeout.
const LOOKS_IN_A_VIEW: u64 = 4;

/// How many view timeouts a submitter's oldest command may wait while other commands are committed.
///
/// A primary that serves submitters round-robin includes the command in one of its next blocks, even if other
/// submitters flood it.
const TURNS_TO_BE_SERVED: u64 = 4;

#[derive(Clone, Debug)]
pub(super) struct Patience {
    size: CommitteeSize,
    times: ViewTimes,
    caution: Caution,
    /// The view of the most recent commit.
    last_commit: View,
    gives_up: Option<Millis>,
    looks: Option<Millis>,
    /// Whether anything was committed since the last progress check.
    progressed: bool,
    /// Each submitter's oldest pending command at the last progress check, and when it was first seen as the
    /// oldest.
    oldest: BTreeMap<ReplicaIndex, (Digest, Millis)>,
}

/// The result of a progress check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Look {
    /// Whether nothing was committed since the last check.
    pub(super) is_stuck: bool,
    /// Whether some submitter's oldest command has been pending since the last check.
    pub(super) some_wait: bool,
    /// Whether some submitter has waited for so long that the primary must be censoring it.
    pub(super) some_are_left_out: bool,
}

impl Patience {
    pub(super) fn new(size: CommitteeSize, times: ViewTimes) -> Self {
        Self {
            size,
            times,
            caution: Caution::default(),
            last_commit: View::ZERO,
            gives_up: None,
            looks: None,
            progressed: false,
            oldest: BTreeMap::new(),
        }
    }

    /// Returns the timeout of `view`.
    fn duration(&self, view: View) -> Millis {
        let times = ViewTimes { base: self.base(), ..self.times };
        let grown = times.after(view.number().saturating_sub(self.last_commit.number().max(1)));
        self.caution.share_of(self.size.leader(view), grown) // CONS-O4
    }

    /// Returns the view timeout that applies right after a commit.
    pub(super) const fn base(&self) -> Millis {
        self.caution.base(self.times)
    }

    pub(super) fn heed(&mut self, caution: Caution) {
        self.caution = caution;
    }

    /// Returns how long a command may wait while others are committed.
    pub(super) fn longest_wait(&self, view: View) -> Millis {
        self.duration(view).times(TURNS_TO_BE_SERVED)
    }

    /// Returns whether the timeout of `view` has reached the maximum.
    pub(super) fn is_longest(&self, view: View) -> bool {
        self.duration(view) >= self.times.most
    }

    /// Records a commit in `view`, and resets the view timer.
    pub(super) fn committed(&mut self, view: View) {
        self.last_commit = view.max(self.last_commit);
        self.progressed = true;
        self.gives_up = None;
    }

    /// Resets the view timer, so that a newly requested or started view gets its full timeout.
    pub(super) const fn begin(&mut self) {
        self.gives_up = None;
    }

    /// Starts the view timer and the progress check timer, unless they are already running.
    pub(super) fn start(&mut self, now: Millis, view: View) {
        let duration = self.duration(view);
        self.gives_up.get_or_insert(now.plus(duration));
        self.looks.get_or_insert(now.plus(look_after(duration)));
    }

    pub(super) fn stop(&mut self) {
        (self.gives_up, self.looks) = (None, None);
        self.oldest.clear();
    }

    pub(super) fn deadline(&self) -> Option<Millis> {
        self.gives_up.into_iter().chain(self.looks).min()
    }

    /// Returns whether the view timer has expired. If so, clears it, so that it can start again.
    pub(super) fn is_over(&mut self, now: Millis) -> bool {
        let is_over = self.gives_up.is_some_and(|gives_up| gives_up <= now);
        if is_over {
            self.gives_up = None;
        }
        is_over
    }

    /// Checks the progress of the pending commands. Returns `None` if no check is due.
    pub(super) fn look(
        &mut self,
        now: Millis,
        view: View,
        oldest: impl Iterator<Item = (ReplicaIndex, Digest)>,
    ) -> Option<Look> {
        self.looks.take_if(|looks| *looks <= now)?;
        let before = std::mem::take(&mut self.oldest);
        let most = self.longest_wait(view);
        let mut look = Look { is_stuck: !std::mem::take(&mut self.progressed), ..Look::default() };
        for (submitter, command) in oldest {
            let since =
                before.get(&submitter).filter(|(known, _)| *known == command).map(|(_, since)| *since);
            look.some_wait |= since.is_some();
            look.some_are_left_out |= since.is_some_and(|since| since.plus(most) <= now);
            self.oldest.insert(submitter, (command, since.unwrap_or(now)));
        }
        Some(look)
    }

    /// Resets the wait time of all pending commands, so that a new primary is not blamed for the old one's
    /// delay.
    pub(super) fn forgive(&mut self) {
        self.oldest.clear();
    }
}

fn look_after(duration: Millis) -> Millis {
    Millis::new((duration.as_millis() / LOOKS_IN_A_VIEW).max(1))
}

#[cfg(test)]
mod tests {
    use super::{Look, Patience};
    use crate::ViewTimes;
    use quorate_types::{CommitteeSize, Digest, Millis, ReplicaIndex, View};

    const VIEW: View = View::new(1);

    fn patience() -> Patience {
        Patience::new(CommitteeSize::new(4).expect("4 is a valid committee size"), ViewTimes::default())
    }

    fn looks(patience: &mut Patience, oldest: &[(u16, &str)]) -> Look {
        let now = patience.looks.expect("the timer is running");
        let oldest = oldest
            .iter()
            .map(|(submitter, name)| (ReplicaIndex::new(*submitter), Digest::of(name.as_bytes())));
        let look = patience.look(now, VIEW, oldest).expect("a check is due");
        patience.start(now, VIEW);
        look
    }

    /// Tests censorship detection (rule PBFT-V1).
    #[test]
    fn a_submitter_whose_oldest_command_stays_while_others_are_committed_is_left_out() {
        let mut patience = patience();
        patience.start(Millis::ZERO, VIEW);
        for number in 0..16 {
            patience.committed(VIEW);
            let served = format!("command {number}");
            let look = looks(&mut patience, &[(0, &served), (1, "left out")]);
            let expected = Look { is_stuck: false, some_wait: number > 0, some_are_left_out: false };
            assert_eq!(look, expected, "check {number}");
        }
        patience.committed(VIEW);
        assert!(looks(&mut patience, &[(1, "left out")]).some_are_left_out);
        patience.forgive();
        assert!(!looks(&mut patience, &[(1, "left out")]).some_are_left_out);
    }

    #[test]
    fn the_time_of_a_view_grows_until_something_is_committed_and_begins_anew_with_each_commit() {
        let mut patience = patience();
        let time = |patience: &mut Patience, view| {
            patience.begin();
            patience.start(Millis::ZERO, View::new(view));
            patience.gives_up.expect("the timer is running").as_millis()
        };
        assert_eq!([1, 2, 3, 4].map(|view| time(&mut patience, view)), [1_000, 1_500, 2_250, 3_375]);
        patience.committed(View::new(4));
        assert_eq!([4, 5].map(|view| time(&mut patience, view)), [1_000, 1_500]);
        assert!(!patience.is_over(Millis::new(1_499)) && patience.is_over(Millis::new(1_500)));
        patience.stop();
        assert_eq!((patience.deadline(), patience.is_over(Millis::from_secs(99))), (None, false));
    }
}
