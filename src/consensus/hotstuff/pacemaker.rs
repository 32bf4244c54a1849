//! The pacemaker: which view this replica is in, when it gives it up, and who else did (rules HS-P1 to HS-P5).
//!
//! It signs nothing and sends nothing. Invariant: the view only rises, and only by a verified certificate.

use std::collections::BTreeMap;

use crate::{
    machine::{Caution, ViewTimes},
    message::Timeout,
    voting::certificate::{SignedTimeoutView, TimeoutCertificate, Verified},
};
use quorate_types::{CommitteeSize, Millis, ReplicaIndex, View};

/// A silent leader's view gets this fraction of the timer: enough for a leader that is back to be heard.
const SILENT_LEADER_FRACTION: u64 = 8;

/// In every so many turns a silent leader gets the timer that the views began with (rule HS-P5), so that a distant one is back after some
/// rounds; twice as seldom after each that it missed.
const TURNS_TO_A_WHOLE_TIMER: u64 = 8;

/// The timer of a silent leader that sends nothing at all: it is down, so nobody waits for it.
const ABSENT_LEADER_TIMER: Millis = Millis::ZERO;

/// After so many views without a commit no turn is short. More than f leaders fail then, and haste only piles up blocks that nothing commits.
const HOPELESS_VIEWS: u64 = 256;

/// So often that doubles: a dead leader then costs less than a hundredth of the time.
const MOST_DOUBLINGS: u32 = 9;

/// The timer is so many times what the slowest of the last views took: they vary with the blocks, the disks and the load.
const TIMES_THE_SLOWEST: u64 = 16;

/// It is never shorter than this part of the one that the views begin with: a disk or a scheduler may pause for longer than all views took.
const LEAST_PART: u64 = 5;

#[derive(Clone, Debug)]
pub(super) struct Pacemaker {
    size: CommitteeSize,
    times: ViewTimes,
    caution: Caution,
    /// A commit needs so many views in a row.
    pipeline: u64,
    view: View,
    /// The TC with the highest view; the entry certificate of the current view when no QC is.
    high_tc: Option<Verified<TimeoutCertificate>>,
    last_commit_view: View,
    deadline: Option<Millis>,
    /// When the timer of the current view began to run.
    began: Option<Millis>,
    /// Whether a certificate of its block ended the view before.
    succeeded: bool,
    /// How long the slowest view took that did, in this round of leaders and in the one before.
    slowest: [Millis; 2],
    round: u64,
    timeouts: BTreeMap<ReplicaIndex, Verified<Timeout>>,
    /// Silent leaders.
    silent: BTreeMap<ReplicaIndex, Silence>,
    /// Whether the current leader was absent when the timer began.
    skips: bool,
}

/// What a leader missed.
#[derive(Clone, Copy, Debug, Default)]
struct Silence {
    /// The longest timer in which nothing of its came.
    longest: Millis,
    /// How many whole timers it has had since it fell silent.
    whole_timers: u32,
    /// When the newest message of any kind came from it; without one, when its first short turn began.
    last_sign: Option<Millis>,
}

impl Pacemaker {
    pub(super) fn new(size: CommitteeSize, times: ViewTimes, pipeline: u64) -> Self {
        Self {
            size,
            times,
            caution: Caution::default(),
            pipeline,
            view: View::new(1),
            high_tc: None,
            last_commit_view: View::ZERO,
            deadline: None,
            began: None,
            succeeded: false,
            slowest: [Millis::ZERO; 2],
            round: 0,
            timeouts: BTreeMap::new(),
            silent: BTreeMap::new(),
            skips: false,
        }
    }

    pub(super) const fn view(&self) -> View {
        self.view
    }

    pub(super) const fn high_tc(&self) -> Option<&Verified<TimeoutCertificate>> {
        self.high_tc.as_ref()
    }

    /// The TC by which the current view was entered; `None` when it was a QC.
    pub(super) fn entry_tc(&self) -> Option<&Verified<TimeoutCertificate>> {
        self.high_tc.as_ref().filter(|tc| tc.get().view.next() == self.view)
    }

    /// Who leads a view: each in turn, whatever happened. The schedule never changes inside an epoch.
    pub(super) fn leader(&self, view: View) -> ReplicaIndex {
        self.size.leader(view)
    }

    /// Enters the view after a verified certificate's (rule HS-P1); says whether the view rose.
    pub(super) fn enter(&mut self, certified: View) -> bool {
        let next = certified.next();
        let rises = next > self.view;
        if rises {
            self.view = next;
            (self.deadline, self.skips) = (None, false);
            self.timeouts.retain(|_, timeout| timeout.get().view >= next);
        }
        rises
    }

    pub(super) fn keep_tc(&mut self, tc: &Verified<TimeoutCertificate>) {
        if self.high_tc.as_ref().is_none_or(|known| known.get().view < tc.get().view) {
            self.high_tc = Some(tc.clone());
        }
    }

    pub(super) fn committed(&mut self, view: View) {
        self.last_commit_view = self.last_commit_view.max(view);
    }

    /// Starts the view's timer if none runs.
    pub(super) fn start_timer(&mut self, now: Millis) {
        if self.deadline.is_none() {
            self.measure(now);
            let silence = self.silent.get_mut(&self.size.leader(self.view));
            let last_sign = silence.map_or(now, |silence| *silence.last_sign.get_or_insert(now));
            self.skips = self.is_short_turn() && last_sign.plus(self.times.base) <= now;
            self.deadline = Some(now.plus(if self.skips { ABSENT_LEADER_TIMER } else { self.duration() }));
        }
    }

    /// Something came over a peer's link.
    pub(super) fn saw(&mut self, now: Millis, peer: ReplicaIndex) {
        self.silent.entry(peer).and_modify(|silence| silence.last_sign = Some(now));
    }

    /// Whether the view is expected to fail, since its leader is silent.
    pub(super) fn is_short_turn(&self) -> bool {
        self.short_turn_of().is_some()
    }

    /// A certificate of its block ended the view before this one.
    pub(super) const fn view_succeeded(&mut self) {
        self.succeeded = true;
    }

    /// Another view begins now: takes note of how long the one before took.
    fn measure(&mut self, now: Millis) {
        let began = self.began.replace(now).filter(|_| std::mem::take(&mut self.succeeded));
        let Some(took) =
            began.map(|began| Millis::new(now.as_millis().saturating_sub(began.as_millis()).max(1)))
        else {
            return;
        };
        let round = self.view.number() / self.size.replicas() as u64;
        if round != self.round {
            (self.slowest, self.round) = ([Millis::ZERO, self.slowest[0]], round);
        }
        self.slowest[0] = took.max(self.slowest[0]);
    }

    /// The timer of a view right after a commit: it follows the views that were, and is never longer than the one that they begin with.
    pub(super) fn base(&self) -> Millis {
        let (slowest, most) = (self.slowest[0].max(self.slowest[1]), self.caution.base(self.times));
        if slowest == Millis::ZERO {
            return most;
        }
        let least = Millis::new(self.times.base.as_millis() / LEAST_PART);
        slowest.times(TIMES_THE_SLOWEST).clamp(least, most)
    }

    pub(super) fn heed(&mut self, caution: Caution) {
        self.caution = caution;
    }

    pub(super) const fn stop_timer(&mut self) {
        (self.deadline, self.began, self.succeeded) = (None, None, false);
    }

    pub(super) const fn deadline(&self) -> Option<Millis> {
        self.deadline
    }

    /// Whether the timer has ended; if so it starts again, so that the timeout is sent again.
    pub(super) fn timer_ended(&mut self, now: Millis) -> bool {
        let ended = self.deadline.is_some_and(|deadline| deadline <= now);
        if ended {
            self.deadline = Some(now.plus(self.duration()));
        }
        ended
    }

    /// Whether the view has the longest time that there is: so many views have passed since the last commit.
    pub(super) fn has_longest_timer(&self) -> bool {
        self.grown() >= self.times.most
    }

    /// The view's time (rule HS-P5).
    pub(super) fn duration(&self) -> Millis {
        let grown = self.grown();
        match self.short_turn_of() {
            None => grown,
            Some(silence) if self.has_whole_timer(silence) => grown.max(self.times.base),
            Some(_) => Millis::new((grown.as_millis() / SILENT_LEADER_FRACTION).max(1)),
        }
    }

    /// What the current leader missed, if it is silent and has missed no shorter timers than this view's.
    fn short_turn_of(&self) -> Option<Silence> {
        let silence = self.silent.get(&self.leader(self.view)).copied();
        let has_hope = self.view.number() < self.last_commit_view.number().saturating_add(HOPELESS_VIEWS);
        silence.filter(|silence| has_hope && self.grown() <= silence.longest)
    }

    /// Whether the view has the whole timer though its leader is silent. The view's number decides, so that all replicas wait in the same one,
    /// also those that count one turn more; and a round has few such turns, so that it does not wait for all dead leaders.
    fn has_whole_timer(&self, silence: Silence) -> bool {
        let (view, replicas) = (self.view.number(), self.size.replicas() as u64);
        let turns = TURNS_TO_A_WHOLE_TIMER << silence.whole_timers.min(MOST_DOUBLINGS);
        !self.skips && (view / replicas + view % replicas).is_multiple_of(turns)
    }

    /// Half as long again for each view since the last commit beyond those that dead leaders explain, up to the cap: each of f spoils no more
    /// than a pipeline of views.
    fn grown(&self) -> Millis {
        let explained = self.pipeline * (self.size.faults() as u64 + 1);
        let usual = self.last_commit_view.number().saturating_add(explained);
        let times = ViewTimes { base: self.base(), ..self.times };
        let grown = times.after(self.view.number().saturating_sub(usual));
        self.caution.share_of(self.leader(self.view), grown) // CONS-O4
    }

    /// The current leader said nothing in its view.
    pub(super) fn mark_silent(&mut self) {
        let (leader, given) = (self.leader(self.view), self.duration());
        let had_whole_timer = self.short_turn_of().is_some_and(|silence| self.has_whole_timer(silence));
        let silence = self.silent.entry(leader).or_default();
        silence.longest = given.max(silence.longest);
        silence.whole_timers += u32::from(had_whole_timer);
    }

    #[cfg(test)]
    pub(super) fn is_silent(&self, leader: ReplicaIndex) -> bool {
        self.silent.contains_key(&leader)
    }

    /// A leader's proposal for the current view arrived, or the certificate of its block that ends the view.
    pub(super) fn heard(&mut self, leader: ReplicaIndex) {
        self.silent.remove(&leader);
    }

    /// Keeps a peer's timeout when it is of a higher view than the one that is kept (rule HS-P4).
    pub(super) fn record_timeout(&mut self, timeout: Verified<Timeout>) {
        let sender = timeout.get().sender;
        let newer = self.timeouts.get(&sender).is_none_or(|known| known.get().view < timeout.get().view);
        if newer && timeout.get().view >= self.view {
            self.timeouts.insert(sender, timeout);
        }
    }

    pub(super) fn kept_timeouts(&self) -> usize {
        self.timeouts.len()
    }

    fn current_timeouts(&self) -> impl Iterator<Item = &Timeout> {
        self.timeouts.values().map(Verified::get).filter(|timeout| timeout.view == self.view)
    }

    /// Whether an honest replica gave the current view up: f + 1 timeouts (rule HS-P4).
    pub(super) fn others_timed_out(&self) -> bool {
        self.current_timeouts().count() >= self.size.one_honest()
    }

    /// The current view's TC once a quorum of timeouts is here. Every timeout's QC was verified before.
    pub(super) fn timeout_certificate(&self) -> Option<Verified<TimeoutCertificate>> {
        if self.current_timeouts().count() < self.size.quorum() {
            return None;
        }
        let quorum = || self.current_timeouts().take(self.size.quorum());
        let high_qc = quorum().map(|timeout| &timeout.high_qc).max_by_key(|qc| qc.view)?;
        let timeouts = quorum()
            .map(|timeout| SignedTimeoutView {
                signer: timeout.sender,
                high_qc_view: timeout.high_qc.view,
                signature: timeout.signature,
            })
            .collect();
        Some(Verified::vouch(TimeoutCertificate { view: self.view, timeouts, high_qc: high_qc.clone() }))
    }
}

#[cfg(test)]
mod tests {
    use super::{Caution, Pacemaker, ViewTimes};
    use quorate_types::{CommitteeSize, Millis, View};

    fn pacemaker() -> Pacemaker {
        Pacemaker::new(CommitteeSize::new(4).expect("four"), ViewTimes::default(), 2)
    }

    /// HS-P5.
    #[test]
    fn the_timer_grows_with_the_views_since_the_last_commit_up_to_its_cap() {
        let mut pacemaker = pacemaker();
        let mut durations = Vec::new();
        for view in 1..=11 {
            durations.push(pacemaker.duration().as_millis());
            pacemaker.enter(View::new(view));
        }
        assert_eq!(durations, [1000, 1000, 1000, 1000, 1500, 2250, 3375, 5062, 7593, 8000, 8000]);
        pacemaker.committed(View::new(8));
        assert_eq!(pacemaker.duration(), Millis::from_secs(1));
    }

    /// HS-P5.
    #[test]
    fn a_leader_that_missed_its_turn_gets_a_short_one_until_it_is_heard() {
        let mut pacemaker = pacemaker();
        let leader = pacemaker.leader(pacemaker.view());
        pacemaker.mark_silent();
        assert_eq!(pacemaker.duration(), Millis::new(125));
        pacemaker.heard(leader);
        assert_eq!(pacemaker.duration(), Millis::from_secs(1));
    }

    /// HS-P5. A large block on slow links needs the time that views without a commit bring, and all leaders have missed
    /// a turn by then.
    #[test]
    fn a_silent_leader_has_the_whole_timer_while_that_is_longer_than_any_it_missed() {
        let mut pacemaker = pacemaker();
        let mut durations = Vec::new();
        for view in 1..=15 {
            durations.push(pacemaker.duration().as_millis());
            pacemaker.mark_silent();
            pacemaker.enter(View::new(view));
        }
        let growing = [1000, 1000, 1000, 1000, 1500, 2250, 3375, 5062, 7593, 8000, 8000, 8000, 8000];
        assert_eq!(durations, [&growing[..], &[1000, 1000]].concat());
        pacemaker.enter(View::new(super::HOPELESS_VIEWS));
        assert_eq!(pacemaker.duration().as_millis(), 8000, "and when short turns lead to no commit");
    }

    /// HS-P5. Two round trips of a distant leader are longer than an eighth of the timer, so that it is never heard in
    /// a short turn.
    #[test]
    fn a_silent_leader_has_the_whole_timer_soon_and_then_ever_more_seldom() {
        for replicas in [4, 7, 10] {
            let size = CommitteeSize::new(replicas).expect("a possible size");
            let mut pacemaker = Pacemaker::new(size, ViewTimes::default(), 2);
            let mut whole = vec![Vec::new(); replicas];
            for view in 1..=2_000 * replicas as u64 {
                pacemaker.committed(pacemaker.view());
                if pacemaker.duration() == Millis::from_secs(1) {
                    whole[pacemaker.leader(pacemaker.view()).as_usize()].push(view / replicas as u64);
                }
                pacemaker.mark_silent();
                pacemaker.enter(View::new(view));
            }
            for (place, turns) in whole.iter().enumerate() {
                assert!(turns[0] <= 1 && turns[1] <= 9, "replica {place} of {replicas}: {turns:?}");
                assert!((6..=10).contains(&turns.len()), "replica {place} of {replicas}: {turns:?}");
            }
        }
    }

    /// HS-P5.
    #[test]
    fn the_timer_follows_the_slowest_of_the_last_views_within_its_bounds() {
        let mut pacemaker = pacemaker();
        let mut now = Millis::new(5_000);
        let mut after = |views: u64, took: u64| {
            for _ in 0..views {
                pacemaker.start_timer(now);
                now = now.plus(Millis::new(took));
                pacemaker.committed(pacemaker.view());
                pacemaker.enter(pacemaker.view());
                pacemaker.view_succeeded();
            }
            pacemaker.start_timer(now);
            pacemaker.duration().as_millis()
        };
        assert_eq!(after(4, 30), 480);
        assert_eq!(after(1, 500), 1_000, "never longer than at first");
        assert_eq!(after(2, 1), 1_000, "its leader may need that again in the next round");
        assert_eq!(after(8, 1), 200, "never shorter than a fifth");
    }

    /// CONS-O4.
    #[test]
    fn caution_shortens_timers_that_still_grow() {
        let mut pacemaker = pacemaker();
        let distrusted = [pacemaker.leader(View::new(2))].into();
        pacemaker.heed(Caution { distrusted, halves_timer: true });
        let mut durations = Vec::new();
        for view in 1..=14 {
            durations.push(pacemaker.duration().as_millis());
            pacemaker.enter(View::new(view));
        }
        assert_eq!(durations[..6], [500, 125, 500, 500, 750, 282]);
        assert_eq!(durations[12..], [8_000, 2_000]);
    }

    /// HS-P7.
    #[test]
    fn nobody_waits_for_a_silent_leader_until_it_sends_something_again() {
        let mut pacemaker = pacemaker();
        let leader = pacemaker.leader(pacemaker.view());
        pacemaker.mark_silent();
        for (now, is_seen, timer) in
            [(0, false, 125), (999, false, 125), (1_000, false, 0), (5_000, true, 125)]
        {
            let now = Millis::new(now);
            if is_seen {
                pacemaker.saw(now, leader);
            }
            pacemaker.stop_timer();
            pacemaker.start_timer(now);
            assert_eq!(pacemaker.deadline(), Some(now.plus(Millis::new(timer))), "at {now:?}");
        }
    }

    #[test]
    fn every_view_has_a_timer_of_its_own() {
        let mut pacemaker = pacemaker();
        pacemaker.start_timer(Millis::new(700));
        assert!(!pacemaker.timer_ended(Millis::new(1_699)));
        pacemaker.enter(View::new(1));
        pacemaker.start_timer(Millis::new(1_600));
        assert_eq!(pacemaker.deadline(), Some(Millis::new(2_600)));
        assert!(!pacemaker.timer_ended(Millis::new(1_700)), "the view before had that one");
    }
}
