//! Signs a replica's per-window statement about its peers' conduct (rule COND-S1), and derives the consensus
//! timer adjustments from the agreed conduct.
//!
//! This module counts only endorsements; consensus supplies the other counts. Invariant: totals never
//! decrease, even across a restart, because the newest totals are stored in a signing record.

use crate::{Cycle, CycleOutput, SigningRecord};
use quorate_consensus::TimerAdjustment;
use quorate_knowledge::{
    conduct::{ConductResponse, ConductStatement},
    log::command::ControlCommand,
};
use quorate_types::{ConductCounts, WindowIndex};

/// The conduct counts that the control cycle adds to those from consensus.
#[derive(Debug, Default)]
pub(crate) struct LocalConductCounts {
    /// The last conduct totals that this replica signed before this process started. `None` until they are
    /// first looked up.
    before_start: Option<ConductCounts>,
    /// The counts for peers' endorsements since this process started.
    pub(crate) endorsements: ConductCounts,
}

impl Cycle {
    /// Signs and submits this replica's conduct statement for a window, at most once. `observed` holds the
    /// counts from consensus since the process started. Call it before reporting the window, so that the
    /// statement is already logged when the window closes.
    pub fn submit_conduct_statement(&mut self, window: WindowIndex, observed: &ConductCounts) {
        let newest = self.signing_records.newest_conduct();
        let has_peers = self.committee.size().replicas() > 1;
        if self.state.conduct().is_none() || !has_peers || newest.is_some_and(|(newest, _)| window <= *newest)
        {
            return;
        }
        let sealed = || newest.map(|(_, totals)| totals.clone()).unwrap_or_default();
        let mut totals = self.counts.before_start.get_or_insert_with(sealed).clone();
        let is_peer = |peer| peer != self.me && self.committee.key(peer).is_some();
        totals.extend(
            observed.iter().chain(self.counts.endorsements.iter()).filter(|(peer, ..)| is_peer(*peer)),
        );
        let statement = ConductStatement::sign(self.me, window, &totals, &self.committee, &self.key);
        self.record_signature(SigningRecord::Conduct { window, totals });
        self.outputs.push_back(CycleOutput::Submit(ControlCommand::Conduct(statement).encode()));
    }

    /// Returns the leader timeout adjustments that consensus should apply in the current state.
    #[must_use]
    pub fn timer_adjustment(&self) -> TimerAdjustment {
        self.state.conduct().map_or_else(TimerAdjustment::default, |conduct| TimerAdjustment {
            distrusted: conduct.replicas_under_response(ConductResponse::LessInfluence),
            halves_timer: conduct.settings().respond && conduct.threat_level().halves_timer(),
        })
    }
}

/// Aliases for names from earlier releases.
#[doc(hidden)]
impl Cycle {
    #[must_use]
    pub fn caution(&self) -> TimerAdjustment {
        self.timer_adjustment()
    }

    pub fn testify(&mut self, window: WindowIndex, observed: &ConductCounts) {
        self.submit_conduct_statement(window, observed);
    }
}
