//! Decides whether this replica may report windows, sign documents and store what it folds.
//!
//! Invariant: no decision depends on the status, which only displays the [`BlockingConditions`] found here.

use crate::WithheldEndorsements;
use quorate_types::{Height, Millis, UnixMillis};

/// How far a clock that no peer has confirmed may be ahead of the agreed time.
const MAX_UNCONFIRMED_LEAD: Millis = Millis::from_secs(30);

/// The measurements of consensus, the peer links and the database from which the gate decides.
#[derive(Debug, Default)]
pub struct PolledConditions {
    /// How far each peer's clock is ahead of this replica's, for the peers whose clocks are known.
    pub peer_clocks_ahead_ms: Vec<i64>,
    /// The size of a recent forward step of this clock, while it may still be corrected.
    pub clock_step_ms: Option<i64>,
    /// Whether the journal is lost or stale, or the replica has closed the epoch for recovery.
    pub is_journal_refused: bool,
    /// Whether another process uses this replica's key.
    pub is_key_in_use: bool,
    /// The newest height that consensus has committed.
    pub committed: Height,
    /// The newest height in the database, if there is a database.
    pub stored: Option<Height>,
    /// Whether the database may hold blocks that the journal has lost, and that no peer can supply.
    pub may_lack_blocks: bool,
}

/// The conditions that keep a replica from reporting or signing.
#[derive(Clone, Copy, Debug, Default)]
pub struct BlockingConditions {
    /// This clock's offset from the quorum's median, if it exceeds the tolerance, or else its recent forward step.
    pub clock_off_ms: Option<i64>,
    /// Whether the replica must not sign because it might contradict an earlier signature. This applies if
    /// its journal is lost or stale, it has closed the epoch for recovery, or another process uses its key.
    pub is_silent: bool,
    /// The height at which a quorum certified a state that differs from the local one.
    pub diverged: Option<Height>,
    /// Whether the database lags by more blocks than `database_lag_max_blocks`, or may hold blocks that the
    /// journal has lost.
    pub holds_plans: bool,
}

/// The state that determines whether the control loop may fold, report, sign and store. Each epoch starts
/// with a new one.
#[derive(Debug)]
pub(crate) struct SafetyGate {
    quorum: usize,
    store_lag_max: u64,
    blockers: BlockingConditions,
    awaits_state: bool,
    /// Whether a quorum of clocks has been known. `None` if nothing polls them, as in a backtest.
    has_compared_clocks: Option<bool>,
}

impl SafetyGate {
    pub(crate) fn new(quorum: usize, store_lag_max: u64) -> Self {
        Self {
            quorum,
            store_lag_max,
            blockers: BlockingConditions::default(),
            awaits_state: false,
            has_compared_clocks: None,
        }
    }

    /// Recomputes from the latest measurements whether the database lags, the clock is wrong, or signing is
    /// unsafe.
    pub(crate) fn update_polled_blockers(&mut self, polled: &PolledConditions, clock_tolerance: Millis) {
        let database_lag_blocks =
            polled.stored.map_or(0, |stored| polled.committed.number().saturating_sub(stored.number()));
        self.blockers.holds_plans = database_lag_blocks > self.store_lag_max || polled.may_lack_blocks;

        // The clock is wrong if it differs too much from the peers', or has recently jumped forward.
        self.blockers.clock_off_ms =
            excessive_clock_offset(&polled.peer_clocks_ahead_ms, self.quorum, clock_tolerance)
                .or(polled.clock_step_ms);
        // Once a quorum of clocks has been known, this stays true even if peers disconnect.
        let known_clocks = polled.peer_clocks_ahead_ms.len() + 1; // Including this replica's.
        let had_compared_clocks = self.has_compared_clocks == Some(true);
        self.has_compared_clocks = Some(had_compared_clocks || known_clocks >= self.quorum);
        // In both cases, a new signature might contradict one that this process has no record of.
        self.blockers.is_silent = polled.is_journal_refused || polled.is_key_in_use;
    }

    /// Records that this replica must fetch a certified state from its peers before it can fold blocks or
    /// report windows.
    pub(crate) const fn await_state(&mut self) {
        self.awaits_state = true;
    }

    /// Records that a quorum certified a different state at this height.
    pub(crate) const fn record_divergence(&mut self, height: Height) {
        self.blockers.diverged = Some(height);
    }

    /// Records that a certified state has replaced the local one.
    pub(crate) const fn record_state_installed(&mut self) {
        self.blockers.diverged = None;
        self.awaits_state = false;
    }

    pub(crate) const fn blockers(&self) -> BlockingConditions {
        self.blockers
    }

    pub(crate) const fn may_fold(&self) -> bool {
        !self.awaits_state
    }

    /// Returns whether windows may be reported. A replica whose state differs from the certified state may
    /// still report, because reports are built from its own telemetry.
    pub(crate) const fn may_report(&self) -> bool {
        self.blockers.clock_off_ms.is_none() && !self.blockers.is_silent && !self.awaits_state
    }

    /// Returns whether `now` may be signed. A signed time cannot be withdrawn, so a clock that was wrong at the start
    /// must first agree with the peers' clocks or with the agreed time.
    pub(crate) fn trusts_time(&self, now: UnixMillis, agreed: Option<UnixMillis>) -> bool {
        self.has_compared_clocks != Some(false)
            || agreed.is_some_and(|agreed| now.since(agreed) <= MAX_UNCONFIRMED_LEAD)
    }

    /// Returns whether the results of folding may be written to the database.
    pub(crate) const fn may_store(&self) -> bool {
        self.blockers.diverged.is_none()
    }

    pub(crate) const fn withheld_endorsements(&self) -> WithheldEndorsements {
        if self.blockers.is_silent || self.blockers.diverged.is_some() {
            WithheldEndorsements::Everything
        } else if self.blockers.holds_plans {
            WithheldEndorsements::Plans
        } else {
            WithheldEndorsements::Nothing
        }
    }
}

/// Returns by how many milliseconds this clock is ahead of the median of all known clocks, its own included,
/// or behind if negative. Returns `None` if that is within the tolerance, or while fewer than a quorum of
/// clocks are known.
fn excessive_clock_offset(peers_ahead_ms: &[i64], quorum: usize, tolerance: Millis) -> Option<i64> {
    let mut clocks_ahead_ms = peers_ahead_ms.to_vec();
    // This replica's own clock is ahead of itself by zero.
    clocks_ahead_ms.push(0);
    // A single clock has nothing to be compared with.
    if clocks_ahead_ms.len() < quorum || peers_ahead_ms.is_empty() {
        return None;
    }
    clocks_ahead_ms.sort_unstable();
    let median_ahead_ms = clocks_ahead_ms[(clocks_ahead_ms.len() - 1) / 2];
    let own_ahead_ms = -median_ahead_ms;
    (median_ahead_ms.unsigned_abs() > tolerance.as_millis()).then_some(own_ahead_ms)
}

#[cfg(test)]
mod tests {
    use super::{PolledConditions, SafetyGate, excessive_clock_offset};
    use crate::WithheldEndorsements;
    use quorate_types::{Height, Millis};

    /// An input to a gate that tolerates 2 s of clock offset and 10 blocks of database lag.
    #[derive(Clone, Copy, Debug)]
    enum GateInput {
        Healthy,
        ClockOff,
        ClockStep,
        JournalLost,
        KeyInUse,
        /// The height stored in the database. The committed height in this test is 100.
        Stored(u64),
        MayLackBlocks,
        AwaitState,
        Diverge,
        Install,
    }

    fn apply(gate: &mut SafetyGate, step: GateInput) {
        let mut polled = PolledConditions {
            peer_clocks_ahead_ms: vec![0; 3],
            committed: Height::new(100),
            ..PolledConditions::default()
        };
        match step {
            GateInput::Healthy => {}
            GateInput::ClockOff => polled.peer_clocks_ahead_ms.fill(2_001),
            GateInput::ClockStep => polled.clock_step_ms = Some(3_600_000),
            GateInput::JournalLost => polled.is_journal_refused = true,
            GateInput::KeyInUse => polled.is_key_in_use = true,
            GateInput::Stored(height) => polled.stored = Some(Height::new(height)),
            GateInput::MayLackBlocks => polled.may_lack_blocks = true,
            GateInput::AwaitState => return gate.await_state(),
            GateInput::Diverge => return gate.record_divergence(Height::new(64)),
            GateInput::Install => return gate.record_state_installed(),
        }
        gate.update_polled_blockers(&polled, Millis::from_secs(2));
    }

    #[test]
    fn each_fault_blocks_only_the_operations_it_makes_unsafe_until_it_clears() {
        use GateInput::{
            AwaitState, ClockOff, ClockStep, Diverge, Healthy, Install, JournalLost, KeyInUse, MayLackBlocks,
            Stored,
        };
        use WithheldEndorsements::{Everything, Nothing, Plans};
        // The steps, whether the replica may then fold, report and store, and what it withholds.
        let rows: &[(&[GateInput], [bool; 3], WithheldEndorsements)] = &[
            (&[], [true, true, true], Nothing),
            (&[Healthy], [true, true, true], Nothing),
            (&[ClockOff], [true, false, true], Nothing),
            (&[ClockOff, Healthy], [true, true, true], Nothing),
            (&[ClockStep], [true, false, true], Nothing),
            (&[JournalLost], [true, false, true], Everything),
            (&[JournalLost, Install], [true, false, true], Everything),
            (&[KeyInUse], [true, false, true], Everything),
            (&[Stored(90)], [true, true, true], Nothing),
            (&[Stored(89)], [true, true, true], Plans),
            (&[Stored(89), Stored(101)], [true, true, true], Nothing),
            (&[MayLackBlocks], [true, true, true], Plans),
            (&[MayLackBlocks, Healthy], [true, true, true], Nothing),
            (&[Diverge, Healthy], [true, true, false], Everything),
            (&[Stored(89), Diverge], [true, true, false], Everything),
            (&[Stored(89), Diverge, Install], [true, true, true], Plans),
            (&[AwaitState, Healthy], [false, false, true], Nothing),
            (&[AwaitState, Install], [true, true, true], Nothing),
        ];
        for (steps, allowed, withheld) in rows {
            let mut gate = SafetyGate::new(3, 10);
            steps.iter().for_each(|step| apply(&mut gate, *step));
            assert_eq!([gate.may_fold(), gate.may_report(), gate.may_store()], *allowed, "{steps:?}");
            assert_eq!(gate.withheld_endorsements(), *withheld, "{steps:?}");
        }
    }

    #[test]
    fn a_clock_is_off_when_it_differs_from_the_quorum_median_by_more_than_the_tolerance() {
        // Each case has the peers' offsets from the local clock, and the expected local offset from the
        // median.
        let cases: [(&[i64], Option<i64>); 5] = [
            (&[5, -5, 0], None),
            (&[90_000, 0, 1], None),
            (&[2_500, 2_600, 2_400], Some(-2_400)),
            (&[-9_000, -9_000, -9_000], Some(9_000)),
            (&[90_000], None),
        ];
        for (ahead, expected) in cases {
            assert_eq!(excessive_clock_offset(ahead, 3, Millis::from_secs(2)), expected, "{ahead:?}");
        }
    }
}
