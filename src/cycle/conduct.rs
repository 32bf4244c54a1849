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

/// The counters about peers' behaviour that the control cycle tracks. They are added to the counters that
/// consensus tracks.
#[derive(Debug, Default)]
pub(crate) struct LocalConductCounts {
    /// The counters about peers' behaviour that this replica last signed before this process started. `None`
    /// until they have been loaded from the signing records.
    before_start: Option<ConductCounts>,
    /// The counters about the endorsements (signatures on plans and heads) that peers have sent since this
    /// process started.
    pub(crate) endorsements: ConductCounts,
}

impl Cycle {
    /// Signs this replica's counters about its peers' conduct and submits them to consensus, at most once per
    /// window. `observed` holds the counters that consensus has collected since the process started. Call
    /// this before submitting the window's report, so that the counters are already logged when the window
    /// closes.
    pub fn submit_conduct_statement(&mut self, window: WindowIndex, observed: &ConductCounts) {
        let newest = self.signing_records.newest_conduct_counts();
        let has_peers = self.committee.size().replicas() > 1;
        let is_already_signed = newest.is_some_and(|(newest, _)| window <= *newest);
        // Sign nothing if conduct is not tracked, there is no other replica, or this one has already signed
        // for this window or a later one.
        if self.state.conduct().is_none() || !has_peers || is_already_signed {
            return;
        }
        // Totals must never decrease, so this process's counts are added to those signed before it started.
        let last_signed_totals = || newest.map_or_default(|(_, totals)| totals.clone());
        let mut totals = self.counts.before_start.get_or_insert_with(last_signed_totals).clone();
        let is_peer = |peer| peer != self.me && self.committee.key(peer).is_some();
        // The cycle itself counts the peers' differing endorsements. `extend` adds to the existing totals.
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
            halves_timer: conduct.settings().respond && conduct.threat_level().halves_view_timeout(),
        })
    }
}
