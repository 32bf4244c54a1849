//! The pacemaker, which tracks the current view, the view timer and the peers' timeouts (rules HS-P1 to
//! HS-P5).
//!
//! It signs and sends nothing. Invariant: the view only increases, and only with a verified certificate.

use std::collections::BTreeMap;

use crate::{
    machine::{TimerAdjustment, ViewTimeouts},
    message::Timeout,
    voting::certificate::{SignedTimeoutView, TimeoutCertificate, Verified},
};
use quorate_types::{CommitteeSize, Millis, ReplicaIndex, View};

/// The divisor that shortens the view timeout for a silent leader, one that missed its last turn. The result
/// still lets a recovered leader deliver a proposal.
const SILENT_LEADER_TIMEOUT_DIVISOR: u64 = 8;

/// The initial number of turns between full view timeouts for a leader that missed a turn and now gets
/// shortened timeouts. An occasional full timeout lets a high-latency leader recover (rule HS-P5). The number
/// doubles each time the leader also misses a full timeout.
const TURNS_PER_FULL_TIMEOUT: u64 = 8;

/// The view timeout for a leader that missed its last turn and sends no messages at all. It is presumed down,
/// so replicas do not wait for it.
const ABSENT_LEADER_TIMER: Millis = Millis::ZERO;

/// The number of views without a commit after which unresponsive leaders no longer get a shortened timeout.
/// More than f leaders are failing by then, and short timeouts would only pile up uncommitted blocks.
const MAX_VIEWS_WITH_SHORT_TURNS: u64 = 256;

/// An unresponsive leader gets a full view timeout only occasionally. This is the maximum number of times
/// that the interval between those full timeouts can double. At the limit, waiting for a dead leader takes
/// less than 1% of the time.
const MAX_INTERVAL_DOUBLINGS: u32 = 9;

/// The view timeout as a multiple of the slowest recent view. The margin is wide because view durations vary
/// with block size, disk speed and load.
const SLOWEST_VIEW_MULTIPLIER: u64 = 16;

/// The divisor of the initial timeout that gives the minimum timeout. A disk or scheduler may stall for
/// longer than any recent view took.
const MIN_TIMEOUT_DIVISOR: u64 = 5;

#[derive(Clone, Debug)]
pub(super) struct Pacemaker {
    size: CommitteeSize,
    times: ViewTimeouts,
    timer_adjustment: TimerAdjustment,
    /// The number of consecutive successful views that a commit needs.
    pipeline: u64,
    view: View,
    /// The timeout certificate with the highest view. The current view was entered with it, unless that view
    /// was entered with a QC.
    high_tc: Option<Verified<TimeoutCertificate>>,
    last_commit_view: View,
    deadline: Option<Millis>,
    /// When the current view's timer started.
    timer_started_at: Option<Millis>,
    /// Whether the previous view ended with a QC for its block.
    previous_view_succeeded: bool,
    /// The duration of the slowest successful view in the current leader rotation, and in the previous one.
    slowest: [Millis; 2],
    /// The number of the leader rotation that the first entry of `slowest` belongs to.
    measured_rotation: u64,
    timeouts: BTreeMap<ReplicaIndex, Verified<Timeout>>,
    /// The leaders that missed their last turn.
    silent: BTreeMap<ReplicaIndex, SilentLeader>,
    /// Whether the current leader is skipped, because it was presumed down when the view timer started.
    skips_leader: bool,
}

/// The record of a leader that has missed its turns to propose.
#[derive(Clone, Copy, Debug, Default)]
struct SilentLeader {
    /// The longest view timeout within which the leader failed to propose.
    longest_missed: Millis,
    /// The number of full-length view timeouts within which the leader has failed to propose since it first
    /// missed a turn.
    missed_full_timeouts: u32,
    /// When the last message from the leader arrived. If none has arrived, when its first turn with a
    /// shortened timeout started.
    last_seen: Option<Millis>,
}

impl Pacemaker {
    pub(super) fn new(size: CommitteeSize, times: ViewTimeouts, pipeline: u64) -> Self {
        Self {
            size,
            times,
            timer_adjustment: TimerAdjustment::default(),
            pipeline,
            view: View::new(1),
            high_tc: None,
            last_commit_view: View::ZERO,
            deadline: None,
            timer_started_at: None,
            previous_view_succeeded: false,
            slowest: [Millis::ZERO; 2],
            measured_rotation: 0,
            timeouts: BTreeMap::new(),
            silent: BTreeMap::new(),
            skips_leader: false,
        }
    }

    pub(super) const fn view(&self) -> View {
        self.view
    }

    pub(super) const fn high_tc(&self) -> Option<&Verified<TimeoutCertificate>> {
        self.high_tc.as_ref()
    }

    /// Returns the TC with which the current view was entered, or `None` if it was entered with a QC.
    pub(super) fn entry_tc(&self) -> Option<&Verified<TimeoutCertificate>> {
        self.high_tc.as_ref().filter(|tc| tc.get().view.next() == self.view)
    }

    /// Returns the leader of `view`. Leaders rotate round-robin, and the schedule never changes within an
    /// epoch.
    pub(super) fn leader(&self, view: View) -> ReplicaIndex {
        self.size.leader(view)
    }

    /// Enters the view after `certified`, the view of a verified certificate, unless that is not later than
    /// the current one (rule HS-P1). Stops the timer and drops the timeouts of earlier views. Returns whether
    /// the view increased.
    pub(super) fn enter_view_after(&mut self, certified: View) -> bool {
        let next = certified.next();
        let rises = next > self.view;
        if rises {
            self.view = next;
            self.deadline = None;
            self.skips_leader = false;
            self.timeouts.retain(|_, timeout| timeout.get().view >= next);
        }
        rises
    }

    pub(super) fn store_tc_if_higher(&mut self, tc: &Verified<TimeoutCertificate>) {
        if self.high_tc.as_ref().is_none_or(|known| known.get().view < tc.get().view) {
            self.high_tc = Some(tc.clone());
        }
    }

    pub(super) fn record_commit(&mut self, view: View) {
        self.last_commit_view = self.last_commit_view.max(view);
    }

    /// Starts the view timer unless it is already running. The timer expires at once if the leader is
    /// presumed down.
    pub(super) fn start_timer(&mut self, now: Millis) {
        if self.deadline.is_none() {
            self.record_view_duration(now);
            let leader_last_seen = match self.silent.get_mut(&self.size.leader(self.view)) {
                // If the leader has sent nothing since it missed a turn, its absence is timed from now.
                Some(record) => *record.last_seen.get_or_insert(now),
                None => now,
            };
            // HS-P7: a leader that missed its turn and sends no messages at all is presumed down.
            let is_leader_absent = leader_last_seen.plus(self.times.base) <= now;
            self.skips_leader = self.is_leader_unresponsive() && is_leader_absent;
            let timeout = if self.skips_leader { ABSENT_LEADER_TIMER } else { self.current_view_timeout() };
            self.deadline = Some(now.plus(timeout));
        }
    }

    pub(super) fn record_peer_activity(&mut self, now: Millis, peer: ReplicaIndex) {
        self.silent.entry(peer).and_modify(|silence| silence.last_seen = Some(now));
    }

    /// Returns whether the current view is expected to fail, because its leader missed its last turn to
    /// propose.
    pub(super) fn is_leader_unresponsive(&self) -> bool {
        self.silent_leader_record().is_some()
    }

    /// Records that the previous view ended with a QC for its block.
    pub(super) const fn record_view_success(&mut self) {
        self.previous_view_succeeded = true;
    }

    /// Measures the previous view at the start of a new one, if it succeeded. Only the slowest view of the
    /// current and of the previous leader rotation is kept. In a rotation, each replica leads one view.
    fn record_view_duration(&mut self, now: Millis) {
        let Some(previous_start) = self.timer_started_at.replace(now) else { return };
        if !self.previous_view_succeeded {
            return;
        }
        self.previous_view_succeeded = false;
        // At least 1 ms, because zero means that no view has been measured.
        let took = Millis::new(now.as_millis().saturating_sub(previous_start.as_millis()).max(1));
        let rotation = self.view.number() / self.size.replicas() as u64;
        let [slowest_in_current, slowest_in_previous] = &mut self.slowest;
        if rotation != self.measured_rotation {
            self.measured_rotation = rotation;
            *slowest_in_previous = *slowest_in_current;
            *slowest_in_current = Millis::ZERO;
        }
        *slowest_in_current = took.max(*slowest_in_current);
    }

    /// Returns the view timeout right after a commit. It adapts to recent view durations, and never exceeds
    /// the initial timeout.
    pub(super) fn base_timeout(&self) -> Millis {
        let [in_current_rotation, in_previous_rotation] = self.slowest;
        let slowest = in_current_rotation.max(in_previous_rotation);
        let longest = self.timer_adjustment.max_base_timeout(self.times);
        if slowest == Millis::ZERO {
            // No view has been measured yet.
            return longest;
        }
        let shortest = Millis::new(self.times.base.as_millis() / MIN_TIMEOUT_DIVISOR);
        slowest.times(SLOWEST_VIEW_MULTIPLIER).clamp(shortest, longest)
    }

    pub(super) fn set_timer_adjustment(&mut self, adjustment: TimerAdjustment) {
        self.timer_adjustment = adjustment;
    }

    pub(super) const fn stop_timer(&mut self) {
        self.deadline = None;
        self.timer_started_at = None;
        self.previous_view_succeeded = false;
    }

    pub(super) const fn deadline(&self) -> Option<Millis> {
        self.deadline
    }

    /// Returns whether the timer has expired. If so, restarts it, so that the timeout message is resent
    /// later.
    pub(super) fn timer_expired(&mut self, now: Millis) -> bool {
        let ended = self.deadline.is_some_and(|deadline| deadline <= now);
        if ended {
            self.deadline = Some(now.plus(self.current_view_timeout()));
        }
        ended
    }

    /// Returns whether the timeout has grown to its maximum because many views passed without a commit.
    pub(super) fn is_timeout_at_maximum(&self) -> bool {
        self.timeout_with_backoff() >= self.times.most
    }

    /// Returns the timeout of the current view (rule HS-P5).
    pub(super) fn current_view_timeout(&self) -> Millis {
        let timeout = self.timeout_with_backoff();
        match self.silent_leader_record() {
            None => timeout,
            // A leader that missed its last turn gets a short timeout, but occasionally a full one so that it
            // can recover.
            Some(silence) if self.gets_full_timeout(silence) => timeout.max(self.times.base),
            Some(_) => Millis::new((timeout.as_millis() / SILENT_LEADER_TIMEOUT_DIVISOR).max(1)),
        }
    }

    /// Returns the current leader's record of missed turns if that leader should get a shortened view
    /// timeout. Two conditions must hold: the leader has already failed to propose within a timeout at least
    /// as long as this view's, and a block was committed in the last [`MAX_VIEWS_WITH_SHORT_TURNS`] views.
    fn silent_leader_record(&self) -> Option<SilentLeader> {
        let silence = self.silent.get(&self.leader(self.view)).copied();
        let has_recent_commit =
            self.view.number() < self.last_commit_view.number().saturating_add(MAX_VIEWS_WITH_SHORT_TURNS);
        silence.filter(|silence| has_recent_commit && self.timeout_with_backoff() <= silence.longest_missed)
    }

    /// Returns whether the current view gets a full timeout although its leader missed its last turn.
    ///
    /// The view number selects these views, so that all replicas wait in the same view, even those that have
    /// counted one more missed turn. They are spread over the leader rotations, so that no rotation waits for
    /// every dead leader.
    fn gets_full_timeout(&self, silence: SilentLeader) -> bool {
        let view = self.view.number();
        let replicas = self.size.replicas() as u64;
        let turns = TURNS_PER_FULL_TIMEOUT << silence.missed_full_timeouts.min(MAX_INTERVAL_DOUBLINGS);
        !self.skips_leader && (view / replicas + view % replicas).is_multiple_of(turns)
    }

    /// Returns the view timeout after exponential backoff, up to its maximum.
    ///
    /// It grows by 50% for each view since the last commit, not counting the views that f dead leaders can
    /// cause to fail. Each dead leader can cause at most `pipeline` views to fail.
    fn timeout_with_backoff(&self) -> Millis {
        let tolerated_failures = self.pipeline * (self.size.max_faults() as u64 + 1);
        let last_view_without_backoff = self.last_commit_view.number().saturating_add(tolerated_failures);
        let times = ViewTimeouts { base: self.base_timeout(), ..self.times };
        let grown =
            times.timeout_after_failures(self.view.number().saturating_sub(last_view_without_backoff));
        // CONS-O4: a distrusted leader gets less time.
        self.timer_adjustment.timeout_for_leader(self.leader(self.view), grown)
    }

    /// Marks the current leader as silent, because it sent no proposal in its view.
    pub(super) fn mark_silent(&mut self) {
        let leader = self.leader(self.view);
        let given = self.current_view_timeout();
        let had_whole_timer =
            self.silent_leader_record().is_some_and(|silence| self.gets_full_timeout(silence));
        let silence = self.silent.entry(leader).or_default();
        silence.longest_missed = given.max(silence.longest_missed);
        silence.missed_full_timeouts += u32::from(had_whole_timer);
    }

    #[cfg(test)]
    pub(super) fn is_silent(&self, leader: ReplicaIndex) -> bool {
        self.silent.contains_key(&leader)
    }

    /// Stops treating a leader as silent, so that it gets full timeouts again. Call it when the leader's
    /// proposal for the current view arrives, or the QC that ends that view.
    pub(super) fn mark_responsive(&mut self, leader: ReplicaIndex) {
        self.silent.remove(&leader);
    }

    /// Stores a peer's timeout if its view is higher than that of the stored one (rule HS-P4).
    pub(super) fn record_timeout(&mut self, timeout: Verified<Timeout>) {
        let sender = timeout.get().sender;
        let newer = self.timeouts.get(&sender).is_none_or(|known| known.get().view < timeout.get().view);
        if newer && timeout.get().view >= self.view {
            self.timeouts.insert(sender, timeout);
        }
    }

    pub(super) fn timeout_count(&self) -> usize {
        self.timeouts.len()
    }

    fn current_timeouts(&self) -> impl Iterator<Item = &Timeout> {
        self.timeouts.values().map(Verified::get).filter(|timeout| timeout.view == self.view)
    }

    /// Returns whether f + 1 replicas, and so at least one honest one, have timed out in the current view
    /// (rule HS-P4).
    pub(super) fn has_honest_timeout(&self) -> bool {
        self.current_timeouts().count() >= self.size.weak_quorum()
    }

    /// Returns the current view's timeout certificate (TC) once a quorum of timeouts has arrived. The quorum
    /// certificate (QC) in each timeout is already verified.
    pub(super) fn timeout_certificate(&self) -> Option<Verified<TimeoutCertificate>> {
        if self.current_timeouts().count() < self.size.quorum() {
            return None;
        }
        let quorum = || self.current_timeouts().take(self.size.quorum());
        // The TC carries the highest QC of its signers, which proves where the next leader may build.
        let high_qc = quorum().map(|timeout| &timeout.high_qc).max_by_key(|qc| qc.view)?;
        let timeouts = quorum()
            .map(|timeout| SignedTimeoutView {
                signer: timeout.sender,
                high_qc_view: timeout.high_qc.view,
                signature: timeout.signature,
            })
            .collect();
        Some(Verified::new_unchecked(TimeoutCertificate {
            view: self.view,
            timeouts,
            high_qc: high_qc.clone(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::{Pacemaker, TimerAdjustment, ViewTimeouts};
    use quorate_types::{CommitteeSize, Millis, View};

    fn pacemaker() -> Pacemaker {
        Pacemaker::new(
            CommitteeSize::new(4).expect("4 is a valid committee size"),
            ViewTimeouts::default(),
            2,
        )
    }

    /// Tests the timeout backoff (rule HS-P5).
    #[test]
    fn the_timer_grows_with_the_views_since_the_last_commit_up_to_its_cap() {
        let mut pacemaker = pacemaker();
        let mut durations = Vec::new();
        for view in 1..=11 {
            durations.push(pacemaker.current_view_timeout().as_millis());
            pacemaker.enter_view_after(View::new(view));
        }
        assert_eq!(durations, [1000, 1000, 1000, 1000, 1500, 2250, 3375, 5062, 7593, 8000, 8000]);
        pacemaker.record_commit(View::new(8));
        assert_eq!(pacemaker.current_view_timeout(), Millis::from_secs(1));
    }

    /// Tests the shortened timeout for leaders that missed their last turn (rule HS-P5).
    #[test]
    fn a_leader_that_missed_its_turn_gets_a_short_timeout_until_it_responds() {
        let mut pacemaker = pacemaker();
        let leader = pacemaker.leader(pacemaker.view());
        pacemaker.mark_silent();
        assert_eq!(pacemaker.current_view_timeout(), Millis::new(125));
        pacemaker.mark_responsive(leader);
        assert_eq!(pacemaker.current_view_timeout(), Millis::from_secs(1));
    }

    /// Tests rule HS-P5. A large block on a slow network needs the longer timeouts that backoff provides, and
    /// by then every leader has missed a turn.
    #[test]
    fn a_silent_leader_gets_the_full_timeout_if_it_has_only_missed_shorter_ones() {
        let mut pacemaker = pacemaker();
        let mut durations = Vec::new();
        for view in 1..=15 {
            durations.push(pacemaker.current_view_timeout().as_millis());
            pacemaker.mark_silent();
            pacemaker.enter_view_after(View::new(view));
        }
        let growing = [1000, 1000, 1000, 1000, 1500, 2250, 3375, 5062, 7593, 8000, 8000, 8000, 8000];
        assert_eq!(durations, [&growing[..], &[1000, 1000]].concat());
        pacemaker.enter_view_after(View::new(super::MAX_VIEWS_WITH_SHORT_TURNS));
        assert_eq!(
            pacemaker.current_view_timeout().as_millis(),
            8000,
            "turns are no longer shortened after many views without a commit"
        );
    }

    /// Tests rule HS-P5. Two round trips to a high-latency leader take longer than the shortened timeout, an
    /// eighth of the full one, so that leader can succeed only with a full timeout.
    #[test]
    fn a_silent_leader_gets_a_full_timeout_soon_and_then_at_growing_intervals() {
        for replicas in [4, 7, 10] {
            let size = CommitteeSize::new(replicas).expect("the committee size is valid");
            let mut pacemaker = Pacemaker::new(size, ViewTimeouts::default(), 2);
            let mut whole = vec![Vec::new(); replicas];
            for view in 1..=2_000 * replicas as u64 {
                pacemaker.record_commit(pacemaker.view());
                if pacemaker.current_view_timeout() == Millis::from_secs(1) {
                    whole[pacemaker.leader(pacemaker.view()).as_usize()].push(view / replicas as u64);
                }
                pacemaker.mark_silent();
                pacemaker.enter_view_after(View::new(view));
            }
            for (index, turns) in whole.iter().enumerate() {
                assert!(turns[0] <= 1 && turns[1] <= 9, "replica {index} of {replicas}: {turns:?}");
                assert!((6..=10).contains(&turns.len()), "replica {index} of {replicas}: {turns:?}");
            }
        }
    }

    /// Tests the adaptive timeout (rule HS-P5).
    #[test]
    fn the_timeout_tracks_the_slowest_recent_view_within_its_bounds() {
        let mut pacemaker = pacemaker();
        let mut now = Millis::new(5_000);
        let mut after = |views: u64, took: u64| {
            for _ in 0..views {
                pacemaker.start_timer(now);
                now = now.plus(Millis::new(took));
                pacemaker.record_commit(pacemaker.view());
                pacemaker.enter_view_after(pacemaker.view());
                pacemaker.record_view_success();
            }
            pacemaker.start_timer(now);
            pacemaker.current_view_timeout().as_millis()
        };
        assert_eq!(after(4, 30), 480);
        assert_eq!(after(1, 500), 1_000, "the timeout never exceeds the initial one");
        assert_eq!(after(2, 1), 1_000, "the slow leader may need that long again in the next rotation");
        assert_eq!(after(8, 1), 200, "the timeout is at least a fifth of the initial one");
    }

    /// Tests the shorter timeouts that the application can request (rule CONS-O4).
    #[test]
    fn timeouts_shortened_by_the_application_still_back_off() {
        let mut pacemaker = pacemaker();
        let distrusted = [pacemaker.leader(View::new(2))].into();
        pacemaker.set_timer_adjustment(TimerAdjustment { distrusted, halves_timer: true });
        let mut durations = Vec::new();
        for view in 1..=14 {
            durations.push(pacemaker.current_view_timeout().as_millis());
            pacemaker.enter_view_after(View::new(view));
        }
        assert_eq!(durations[..6], [500, 125, 500, 500, 750, 282]);
        assert_eq!(durations[12..], [8_000, 2_000]);
    }

    /// Tests that absent leaders are skipped (rule HS-P7).
    #[test]
    fn an_absent_leader_is_skipped_until_it_sends_a_message() {
        let mut pacemaker = pacemaker();
        let leader = pacemaker.leader(pacemaker.view());
        pacemaker.mark_silent();
        for (now, is_seen, timer) in
            [(0, false, 125), (999, false, 125), (1_000, false, 0), (5_000, true, 125)]
        {
            let now = Millis::new(now);
            if is_seen {
                pacemaker.record_peer_activity(now, leader);
            }
            pacemaker.stop_timer();
            pacemaker.start_timer(now);
            assert_eq!(pacemaker.deadline(), Some(now.plus(Millis::new(timer))), "at {now:?}");
        }
    }

    #[test]
    fn the_timer_restarts_in_each_view() {
        let mut pacemaker = pacemaker();
        pacemaker.start_timer(Millis::new(700));
        assert!(!pacemaker.timer_expired(Millis::new(1_699)));
        pacemaker.enter_view_after(View::new(1));
        pacemaker.start_timer(Millis::new(1_600));
        assert_eq!(pacemaker.deadline(), Some(Millis::new(2_600)));
        assert!(
            !pacemaker.timer_expired(Millis::new(1_700)),
            "the previous view's deadline no longer applies"
        );
    }
}
