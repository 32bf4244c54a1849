//! Decides whether this replica may report windows, sign documents and store what it folds.
//!
//! Invariant: no decision depends on the status, which only displays the [`BlockingConditions`] found here.

use quorate_consensus_io::{task::ConsensusStatus, transport::LinksStatus};
use quorate_cycle::WithheldEndorsements;
use quorate_documents::genesis::Genesis;
use quorate_types::{Height, Millis};

/// The conditions that keep a replica from reporting or signing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BlockingConditions {
    /// This clock's offset from the quorum's median, if it exceeds the tolerance.
    pub(crate) clock_off_ms: Option<i64>,
    /// Whether the replica must not sign because it might contradict an earlier signature. This applies if
    /// its journal is lost or stale, it has closed the epoch for recovery, or another process uses its key.
    pub(crate) is_silent: bool,
    /// The height at which a quorum certified a state that differs from the local one.
    pub(crate) diverged: Option<Height>,
    /// Whether the database lags by more blocks than `database_lag_max_blocks`.
    pub(crate) holds_plans: bool,
}

/// The state that determines whether the control loop may fold, report, sign and store. Each epoch starts
/// with a new one.
#[derive(Debug)]
pub(crate) struct SafetyGate {
    quorum: usize,
    clock_tolerance: Millis,
    store_lag_max: u64,
    blockers: BlockingConditions,
    awaits_state: bool,
}

impl SafetyGate {
    pub(crate) fn new(quorum: usize, clock_tolerance: Millis, store_lag_max: u64) -> Self {
        Self {
            quorum,
            clock_tolerance,
            store_lag_max,
            blockers: BlockingConditions::default(),
            awaits_state: false,
        }
    }

    /// Adopts the clock tolerance of this genesis. It takes effect at the next call to
    /// [`Self::update_polled_blockers`].
    pub(crate) fn update_clock_tolerance(&mut self, genesis: &Genesis) {
        self.clock_tolerance = genesis.parameters.clock_tolerance(genesis.rules);
    }

    /// Updates the blockers that must be polled: database lag, clock offset, a lost journal and a duplicate
    /// key. `stored` is the database's height, if there is a database.
    pub(crate) fn update_polled_blockers(
        &mut self,
        consensus: &ConsensusStatus,
        links: &LinksStatus,
        stored: Option<Height>,
    ) {
        let lag = stored.map_or(0, |stored| consensus.height.number().saturating_sub(stored.number()));
        self.blockers.holds_plans = lag > self.store_lag_max;
        self.blockers.clock_off_ms = excessive_clock_offset(links, self.quorum, self.clock_tolerance);
        self.blockers.is_silent = consensus.forgotten.is_some() || !consensus.key_in_use.is_empty();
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

    /// Returns whether the results of folding may be written to the database.
    pub(crate) const fn may_store(&self) -> bool {
        self.blockers.diverged.is_none()
    }

    /// Returns which kinds of documents the control cycle must not sign.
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

/// Returns this clock's offset from the median of all known clocks, its own included, if that exceeds the
/// tolerance. Returns `None` while fewer than a quorum of clocks are known.
fn excessive_clock_offset(links: &LinksStatus, quorum: usize, tolerance: Millis) -> Option<i64> {
    let mut ahead: Vec<i64> = links.peers.iter().filter_map(|link| link.clock_ahead_ms).collect();
    ahead.push(0);
    if ahead.len() < quorum || ahead.len() < 2 {
        return None;
    }
    ahead.sort_unstable();
    let median = ahead[(ahead.len() - 1) / 2];
    (median.unsigned_abs() > tolerance.as_millis()).then_some(-median)
}

#[cfg(test)]
mod tests {
    use super::{SafetyGate, excessive_clock_offset};
    use quorate_consensus_io::{
        task::ConsensusStatus,
        transport::{LinkStatus, LinksStatus},
    };
    use quorate_cycle::WithheldEndorsements;
    use quorate_types::{Height, Millis, ReplicaIndex, View};

    /// An input to a gate that tolerates 2 s of clock offset and 10 blocks of database lag.
    #[derive(Clone, Copy, Debug)]
    enum GateInput {
        Healthy,
        ClockOff,
        JournalLost,
        KeyInUse,
        /// The height stored in the database. The committed height in this test is 100.
        Stored(u64),
        AwaitState,
        Diverge,
        Install,
    }

    fn apply(gate: &mut SafetyGate, step: GateInput) {
        let mut consensus = ConsensusStatus { height: Height::new(100), ..ConsensusStatus::default() };
        let (mut ahead, mut stored) = (0, None);
        match step {
            GateInput::Healthy => {}
            GateInput::ClockOff => ahead = 2_001,
            GateInput::JournalLost => consensus.forgotten = Some(View::new(7)),
            GateInput::KeyInUse => consensus.key_in_use = vec![ReplicaIndex::new(1)],
            GateInput::Stored(height) => stored = Some(Height::new(height)),
            GateInput::AwaitState => return gate.await_state(),
            GateInput::Diverge => return gate.record_divergence(Height::new(64)),
            GateInput::Install => return gate.record_state_installed(),
        }
        gate.update_polled_blockers(&consensus, &links_with_clock_offsets(&[Some(ahead); 3]), stored);
    }

    #[test]
    fn each_fault_blocks_only_the_operations_it_makes_unsafe_until_it_clears() {
        use GateInput::{AwaitState, ClockOff, Diverge, Healthy, Install, JournalLost, KeyInUse, Stored};
        use WithheldEndorsements::{Everything, Nothing, Plans};
        // The steps, whether the replica may then fold, report and store, and what it withholds.
        let rows: &[(&[GateInput], [bool; 3], WithheldEndorsements)] = &[
            (&[], [true, true, true], Nothing),
            (&[Healthy], [true, true, true], Nothing),
            (&[ClockOff], [true, false, true], Nothing),
            (&[ClockOff, Healthy], [true, true, true], Nothing),
            (&[JournalLost], [true, false, true], Everything),
            (&[JournalLost, Install], [true, false, true], Everything),
            (&[KeyInUse], [true, false, true], Everything),
            (&[Stored(90)], [true, true, true], Nothing),
            (&[Stored(89)], [true, true, true], Plans),
            (&[Stored(89), Stored(101)], [true, true, true], Nothing),
            (&[Diverge, Healthy], [true, true, false], Everything),
            (&[Stored(89), Diverge], [true, true, false], Everything),
            (&[Stored(89), Diverge, Install], [true, true, true], Plans),
            (&[AwaitState, Healthy], [false, false, true], Nothing),
            (&[AwaitState, Install], [true, true, true], Nothing),
        ];
        for (steps, allowed, withheld) in rows {
            let mut gate = SafetyGate::new(3, Millis::from_secs(2), 10);
            steps.iter().for_each(|step| apply(&mut gate, *step));
            assert_eq!([gate.may_fold(), gate.may_report(), gate.may_store()], *allowed, "{steps:?}");
            assert_eq!(gate.withheld_endorsements(), *withheld, "{steps:?}");
        }
    }

    fn links_with_clock_offsets(ahead: &[Option<i64>]) -> LinksStatus {
        let peers = (1u16..).zip(ahead).map(|(index, ahead)| LinkStatus {
            clock_ahead_ms: *ahead,
            ..LinkStatus::new(ReplicaIndex::new(index), "r:1")
        });
        LinksStatus { peers: peers.collect(), ..LinksStatus::default() }
    }

    #[test]
    fn a_clock_is_off_when_it_differs_from_the_quorum_median_by_more_than_the_tolerance() {
        // Each case has the peers' offsets from the local clock, and the expected local offset from the
        // median.
        let cases: [(&[Option<i64>], Option<i64>); 5] = [
            (&[Some(5), Some(-5), Some(0)], None),
            (&[Some(90_000), Some(0), Some(1)], None),
            (&[Some(2_500), Some(2_600), Some(2_400)], Some(-2_400)),
            (&[Some(-9_000), Some(-9_000), Some(-9_000)], Some(9_000)),
            (&[Some(90_000), None, None], None),
        ];
        for (ahead, expected) in cases {
            assert_eq!(
                excessive_clock_offset(&links_with_clock_offsets(ahead), 3, Millis::from_secs(2)),
                expected,
                "{ahead:?}"
            );
        }
    }
}
