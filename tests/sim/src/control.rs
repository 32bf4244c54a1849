//! An honest replica's control cycle under a driver: when windows are reported, and what the cycle's outputs need.
//!
//! The driver does what the service's does: it reports the windows that are due, and seals what it signs before that
//! leaves. Invariant: an output is carried out by the node, in order.

use std::sync::Arc;

use crate::{
    requests::operators,
    telemetry::{Telemetry, genesis, wall_clock},
};
use quorate_consensus::{Block, Caution, Config};
use quorate_cycle::{Cycle, CycleConfig, Folded, Output, Reporting, Seal};
use quorate_types::{ConductCounts, Digest, ReplicaIndex, TargetId, UnixMillis};

/// The control cycle of one life of a replica.
#[derive(Debug)]
pub(crate) struct Control {
    cycle: Cycle,
    telemetry: Arc<Telemetry>,
    me: ReplicaIndex,
    skew_ms: i64,
    reporting: Reporting,
    next_beat_ms: u64,
    /// As the core was told last.
    caution: Caution,
    /// The cycle's root, which only commands change.
    root: Digest,
}

impl Control {
    /// A control cycle that is read back from the journal: all seals, then the committed blocks.
    pub(crate) fn new(config: &Config, telemetry: Arc<Telemetry>, skew_ms: i64) -> Self {
        let genesis = genesis(telemetry.window());
        let reporting = Reporting::resume_after(None, genesis.parameters, UnixMillis::ZERO);
        let cycle = Cycle::new(CycleConfig {
            former: Vec::new(),
            genesis,
            committee: Arc::clone(&config.committee),
            me: config.me,
            key: config.key.clone(),
            operators: operators(),
        });
        let cycle = cycle.expect("the genesis is sound");
        let root = cycle.root();
        Self {
            cycle,
            telemetry,
            me: config.me,
            skew_ms,
            reporting,
            next_beat_ms: 0,
            caution: Caution::default(),
            root,
        }
    }

    pub(crate) fn restore(&mut self, seal: Seal) {
        self.cycle.restore(seal);
    }

    /// Folds a committed block.
    pub(crate) fn commit(&mut self, block: &Arc<Block>) {
        self.cycle.commit(block);
        if !block.payload().is_empty() {
            self.root = self.cycle.root();
        }
    }

    /// Applies a block of the journal again; what had left before the crash does not leave again.
    pub(crate) fn replay(&mut self, block: &Arc<Block>) -> (Vec<Seal>, Option<Folded>) {
        self.commit(block);
        let (mut seals, mut folded) = (Vec::new(), None);
        while let Some(output) = self.cycle.poll_output() {
            match output {
                Output::Seal(seal) => seals.push(seal),
                Output::Folded(of_block) => folded = Some(of_block),
                Output::Endorse(_)
                | Output::Submit(_)
                | Output::Decided(_)
                | Output::PlanCertified(_)
                | Output::AdviceCertified { .. }
                | Output::HeadCertified(_)
                | Output::Alarm(_) => {}
            }
        }
        (seals, folded)
    }

    /// The journal is read: the newest report is submitted again.
    pub(crate) fn begin(&mut self, now_ms: u64) {
        let parameters = self.cycle.state().genesis().parameters;
        self.reporting = Reporting::resume_after(self.cycle.newest_report(), parameters, self.clock(now_ms));
        self.next_beat_ms = now_ms;
        self.cycle.resubmit();
    }

    /// Goes on from the state of a certified checkpoint.
    pub(crate) fn install(&mut self, snapshot: &[u8]) -> Result<(), String> {
        self.cycle.install(snapshot).map_err(|error| error.to_string())?;
        self.root = self.cycle.root();
        Ok(())
    }

    /// The replicated state as bytes, and this replica's seals.
    pub(crate) fn snapshot(&self) -> (Vec<u8>, Vec<Seal>) {
        (self.cycle.snapshot(), self.cycle.seals())
    }

    pub(crate) const fn cycle(&mut self) -> &mut Cycle {
        &mut self.cycle
    }

    pub(crate) const fn root(&self) -> Digest {
        self.root
    }

    /// The newest logged plan's sequence number of a target.
    pub(crate) fn newest_plan(&self, target: &TargetId) -> u64 {
        self.cycle.state().newest_seq(target).map_or(0, quorate_types::CycleNumber::number)
    }

    /// The most endorsements that are kept of one peer.
    pub(crate) fn kept_endorsements(&self) -> usize {
        self.cycle.kept_of_one_peer()
    }

    /// The caution that conduct asks for, if the core has not been told it.
    pub(crate) fn new_caution(&mut self) -> Option<Caution> {
        let caution = self.cycle.caution();
        (std::mem::replace(&mut self.caution, caution.clone()) != caution).then_some(caution)
    }

    /// Its wall clock was set.
    pub(crate) const fn set_clock(&mut self, skew_ms: i64) {
        self.skew_ms = skew_ms;
    }

    fn clock(&self, now_ms: u64) -> UnixMillis {
        wall_clock(now_ms, self.skew_ms)
    }

    /// When the driver wants to look at its clock; never again once all windows are reported and settled. That is one moment for all:
    /// a replica whose clock was set back would go on reporting windows that closed long ago, alone, and keep the others awake.
    pub(crate) fn next_beat_ms(&self) -> Option<u64> {
        (self.next_beat_ms < self.telemetry.end_ms()).then_some(self.next_beat_ms)
    }

    /// Looks at the clock, if it is time.
    pub(crate) fn beat(&mut self, now_ms: u64, observed: &ConductCounts) {
        if now_ms < self.next_beat_ms {
            return;
        }
        self.next_beat_ms = now_ms + Reporting::beat(&self.cycle.state().genesis().parameters).as_millis();
        let now = self.clock(now_ms);
        while let Some(window) = self.reporting.due(now) {
            // After the last one the engines are silent for good.
            if window <= self.telemetry.last_window() {
                let (summary, unseen) = self.telemetry.seen(window, self.me);
                self.cycle.testify(window, observed);
                self.cycle.report(window, summary, &unseen, now);
            }
        }
        self.cycle.tick(now);
    }
}
