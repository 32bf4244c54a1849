//! What a replica says of its peers once a window (rule COND-S1), and what conduct asks of its consensus.
//!
//! It counts only endorsements itself. Invariant: totals never fall, also across a restart, because the newest are sealed.

use crate::{Cycle, Output, Seal};
use quorate_consensus::Caution;
use quorate_knowledge::{
    conduct::{ConductStatement, Response},
    log::command::ControlCommand,
};
use quorate_types::{ConductCounts, WindowIndex};

/// What is added to consensus' counts.
#[derive(Debug, Default)]
pub(crate) struct OwnCounts {
    /// The totals that were signed last before this start, once they were looked up.
    before_start: Option<ConductCounts>,
    /// Of peers' endorsements, since the start.
    pub(crate) endorsements: ConductCounts,
}

impl Cycle {
    /// Signs and submits this replica's statement on a window, once. `observed` is what consensus has counted since the start. It comes
    /// before the report, so that it is logged when the window closes.
    pub fn testify(&mut self, window: WindowIndex, observed: &ConductCounts) {
        let newest = self.seals.newest_conduct();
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
        self.seal(Seal::Conduct { window, totals });
        self.outputs.push_back(Output::Submit(ControlCommand::Conduct(statement).encode()));
    }

    /// How consensus is to wait for leaders, as the state is now.
    #[must_use]
    pub fn caution(&self) -> Caution {
        self.state.conduct().map_or_else(Caution::default, |conduct| Caution {
            distrusted: conduct.in_force(Response::LessInfluence),
            halves_timer: conduct.settings().respond && conduct.threat_level().halves_timer(),
        })
    }
}
