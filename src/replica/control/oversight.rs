//! Passes conduct-based precautions against suspect replicas to consensus, runs drills, and measures health.
//!
//! Conduct itself is judged by the fold. Invariant: this replica injects no faults for a drill that started
//! before this process did, or while the replica was catching up.

use std::path::PathBuf;
use tokio::sync::watch;

use super::endorsements::Endorsements;
use crate::{
    drill::LocalDrill,
    pace::PaceLog,
    vitals::{Measured, Vitals},
};
use quorate_api::status::{DrillReport, Vital};
use quorate_consensus::Caution;
use quorate_consensus_io::{
    task::{ConsensusRequest, ConsensusStatus},
    transport::LinksStatus,
};
use quorate_cycle::{Cycle, Folded};
use quorate_knowledge::{
    conduct::{Fact, Trouble},
    fold::{Conduct, State},
    log::{change::Change, refusal::PlanRefusal},
};
use quorate_runtime::clock::Stopwatch;
use quorate_types::{CycleNumber, Millis, ReplicaIndex, UnixMillis};

const LOG_TARGET: &str = "quorate::replica::control::oversight";

pub(super) struct Oversight {
    me: ReplicaIndex,
    /// The precautions last sent to consensus.
    caution: Caution,
    pub(super) pace: PaceLog,
    drill: Option<(LocalDrill, Stopwatch)>,
    /// The channel that publishes the drill's injected fault to the store and the ingest endpoint.
    trouble: watch::Sender<Option<Trouble>>,
    vitals: Vitals,
    /// The time when the health indicators were last measured.
    measured: UnixMillis,
    /// The directory that contains the journal.
    folder: PathBuf,
}

impl Oversight {
    pub(super) fn new(
        me: ReplicaIndex,
        trouble: watch::Sender<Option<Trouble>>,
        folder: PathBuf,
        now: UnixMillis,
    ) -> Self {
        let (caution, pace, vitals) = (Caution::default(), PaceLog::default(), Vitals::default());
        Self { me, caution, pace, drill: None, trouble, vitals, measured: now, folder }
    }

    /// Processes a newly committed block. `since_close` returns the time since a cycle's window closed.
    pub(super) fn folded(
        &mut self,
        folded: &Folded,
        state: &State,
        since_close: impl Fn(CycleNumber) -> Millis,
        now: UnixMillis,
    ) {
        let parameters = state.genesis().parameters;
        self.pace.committed(&folded.block, now);
        for change in &folded.changes {
            if let Change::WindowClosed(closed) = change {
                self.pace.cycle_ran(now.since(closed.window.close(parameters.window)), now);
            } else if let Change::PlanLogged(plan) = change {
                self.pace.plan_logged(since_close(plan.document().seq), now);
            } else if let Change::PlanRefused { why: PlanRefusal::Late, .. } = change {
                self.pace.plan_lost(now);
            } else if let Change::Conduct(fact) = change
                && let Fact::DrillBegan { .. } = **fact
                && let Some(record) = state.conduct().and_then(Conduct::drill)
                && now.since(record.began_ms) <= parameters.window.times(2).plus(parameters.deadline)
            {
                self.drill =
                    Some((LocalDrill::begin(self.me, record.clone(), &self.pace, now), Stopwatch::start()));
            }
        }
    }

    /// Sends changed precautions to consensus, and changed drill faults to consensus, the store and the
    /// ingest endpoint.
    pub(super) async fn steer(&mut self, cycle: &Cycle, links: &LinksStatus, consensus: &Endorsements) {
        let (state, caution) = (cycle.state(), cycle.caution());
        if caution != self.caution {
            self.caution = caution.clone();
            consensus.request(ConsensusRequest::Heed(caution)).await;
        }
        let Some((drill, stopwatch)) = &mut self.drill else { return };
        let ordered = state.conduct().and_then(Conduct::drill);
        drill.follow(
            stopwatch.elapsed(),
            ordered,
            (links, state.now(), state.genesis().parameters.window),
            &self.pace,
        );
        let trouble = drill.trouble();
        if self.trouble.borrow().as_ref() != trouble {
            tracing::warn!(
                target: LOG_TARGET,
                ?trouble, ended_for = ?drill.report().ended_for, "a drill's fault injection starts or stops on this replica"
            );
            self.trouble.send_replace(trouble.cloned());
            consensus.request(ConsensusRequest::Hinder(drill.hindrance(state.committee().size()))).await;
        }
    }

    pub(super) fn drill_report(&self) -> Option<DrillReport> {
        self.drill.as_ref().map(|(drill, _)| drill.report().clone())
    }

    /// Measures the health indicators once per window. Returns `None` if no measurement is due.
    pub(super) fn measure(
        &mut self,
        state: &State,
        consensus: &ConsensusStatus,
        links: &LinksStatus,
        now: UnixMillis,
    ) -> Option<Vec<Vital>> {
        let genesis = state.genesis();
        if (self.measured..self.measured.plus(genesis.parameters.window)).contains(&now) {
            return None;
        }
        let disk = rustix::fs::statvfs(&self.folder).ok();
        let measured = Measured {
            consensus,
            links,
            commit_time: self.pace.commit_time(std::mem::replace(&mut self.measured, now)),
            disk_room: disk.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize)),
            clock_tolerance: genesis.parameters.clock_tolerance(genesis.rules),
        };
        Some(self.vitals.measure(&measured, now))
    }
}
