//! The task that drives a replica's control cycle. It feeds windows and committed blocks to the [`Cycle`] and
//! executes its outputs.
//!
//! The [`Gate`] decides what the replica may report and sign. Each step is in a separate module and receives
//! only the data that it needs:
//!
//! 1. [`windows`]: the monitor closes a window when it is due, and the cycle reports its contents.
//! 2. Consensus orders the report, along with the other commands that [`endorsements`] submits.
//! 3. A committed block is folded, analyzed and used for planning. The changes go to the API ([`Published`],
//!    [`feed`]), the [`traces`](CycleTimes), the metrics, the [`Board`], the [`events`] and the [`store`].
//! 4. [`endorsements`] persists and then sends this replica's signatures. A plan's quorum certificate is
//!    ordered like a report, and a head's is served by the [`feed`].
//! 5. [`oversight`] applies the measures that conduct and drills require of this replica, and measures its
//!    health.
//!
//! A block's changes are published in a fixed order: first the API data, then the status, and finally request
//! outcomes and events. So everything named in the status is available from the API, and every event is
//! already reflected in the status. Invariant: journal records that must be durable go to the consensus task,
//! which owns the journal, in the same request as the messages that depend on them.

mod endorsements;
mod events;
mod feed;
mod oversight;
mod store;
mod surroundings;
#[cfg(test)]
mod tests;
mod windows;

use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

pub(crate) use self::surroundings::Surroundings;
use self::{
    endorsements::{Endorsements, Leaving},
    events::Events,
    feed::Served,
    oversight::Oversight,
    store::Store,
    windows::Windows,
};
use crate::{
    board::Board, gate::Gate, metrics::Metrics, outside::Outside, published::Published,
    tracing_cycle::CycleTimes,
};
use quorate_api::status::StatusSnapshot;
use quorate_consensus::{Base, CommittedBlock, Snapshot, SnapshotId, StableCheckpoint, journal::TornTail};
use quorate_consensus_io::{
    task::{ConsensusStatus, Event},
    transport::LinkSender,
};
use quorate_cycle::{Alarm, Cycle, Decided, Folded, Output, Reporting, Seal};
use quorate_execute::feed::{Feed, Recalled};
use quorate_knowledge::{fold::RestoreError, log::change::Change};
use quorate_monitor::Closed;
use quorate_runtime::clock;
use quorate_types::{Height, ReplicaIndex, WindowIndex};

const LOG_TARGET: &str = "quorate::replica::control";

/// The data recovered at startup: the journal entries after the cycle's state, and the previously served
/// documents from the database.
#[derive(Debug, Default)]
pub(crate) struct Remembered {
    pub(crate) base: Option<Base>,
    pub(crate) seals: Vec<Seal>,
    pub(crate) blocks: Vec<CommittedBlock>,
    pub(crate) torn: Option<TornTail>,
    /// The signing record of the previous epoch's last report, if the current epoch has just started.
    pub(crate) reported: Option<Seal>,
    pub(crate) served: Recalled,
}

impl Remembered {
    /// Returns the newest committed height.
    pub(crate) fn height(&self) -> Height {
        let base = self.base.as_ref().map_or(Height::ZERO, |base| base.checkpoint.height());
        self.blocks.last().map_or(base, |last| last.block.height())
    }
}

/// The reason why the control task exited.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    /// The task was asked to stop.
    Stopped,
    /// The epoch is over, and a quorum has certified its end.
    Epoch,
    /// The consensus task has exited.
    ConsensusGone,
    /// The certified state at this height could not be decoded.
    Unreadable(Height, RestoreError),
}

pub(crate) struct Control {
    me: ReplicaIndex,
    cycle: Cycle,
    gate: Gate,
    windows: Windows,
    endorsements: Endorsements,
    published: Published,
    feed: Served,
    times: CycleTimes,
    metrics: Arc<Metrics>,
    board: Board,
    status: watch::Sender<StatusSnapshot>,
    events: Events,
    store: Store,
    oversight: Oversight,
    /// The consensus status, sampled on each tick together with the peer links.
    consensus: watch::Receiver<ConsensusStatus>,
    links: LinkSender,
    /// External dependencies, shown in the status.
    outside: Outside,
    /// Whether the journal is being replayed. Nothing is sent during replay, because it was sent before the
    /// restart.
    replaying: bool,
    /// The height of the newest certified state installed by consensus since startup.
    installed: Height,
    /// The last height of the epoch, once its block is folded.
    ended: Option<Height>,
}

impl Control {
    /// Replays the recovered journal, then runs until it is stopped. `http` is the address to report in the
    /// ready event.
    pub(crate) async fn run(
        cycle: Cycle,
        feed: Feed,
        around: Surroundings,
        recovered: Remembered,
        http: String,
    ) -> Ended {
        let (mut control, mut inputs) = around.hand_out(cycle, feed);
        let height = recovered.height();
        control.replay(recovered).await;
        control.events.ready(http, height);
        let beat = Reporting::beat(&control.cycle.state().genesis().parameters);
        let mut beats = tokio::time::interval(Duration::from_millis(beat.as_millis()));
        beats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                event = inputs.consensus.recv() => match event {
                    Some(event) => if let Err(unreadable) = control.take(event).await { return unreadable },
                    None => return Ended::ConsensusGone,
                },
                Some(submission) = inputs.submissions.next() => control.endorsements.order(submission).await,
                (window, closed) = control.windows.next() => control.report(window, closed),
                _ = beats.tick() => control.beat().await,
                () = stopped(&mut inputs.stop) => return Ended::Stopped,
            }
            control.carry_out().await;
        }
    }

    #[tracing::instrument(
        target = LOG_TARGET,
        name = "replay", skip_all, fields(blocks = recovered.blocks.len())
    )]
    async fn replay(&mut self, recovered: Remembered) {
        let Remembered { base, seals, blocks, torn, served, reported } = recovered;
        if let Some(torn) = torn {
            tracing::warn!(target: LOG_TARGET, ?torn, "truncated a partially written record at the end of the journal");
        }
        seals.into_iter().for_each(|seal| self.cycle.restore(seal));
        if base.is_none() && self.cycle.state().committee().origin().is_some() {
            self.gate.await_state();
        }
        let (parameters, now) = (self.cycle.state().genesis().parameters, clock::wall_clock());
        match &reported {
            Some(Seal::Report { window, .. }) => self.windows.go_on_after(*window, parameters),
            Some(Seal::Endorsed { .. } | Seal::Forgotten(_) | Seal::Conduct { .. }) | None => {
                self.windows.resume_after(self.cycle.newest_report(), parameters, now);
            }
        }
        self.set_replaying(true);
        self.restored();
        self.feed.recall(served);
        if let Some(base) = &base {
            self.store.begin_above(base.checkpoint.height());
        }
        for committed in blocks {
            self.commit(&committed).await;
        }
        self.set_replaying(false);
        if let Some(reported) = &reported {
            self.cycle.report_again(reported, now);
        }
        self.cycle.resubmit();
        self.carry_out().await;
        self.publish();
    }

    const fn set_replaying(&mut self, replaying: bool) {
        self.replaying = replaying;
        self.events.set_replaying(replaying);
    }

    /// Runs the periodic work: refreshes the status, closes windows whose grace period is over, then runs the
    /// cycle's timers.
    async fn beat(&mut self) {
        let now = clock::wall_clock();
        let (consensus, links) = (self.consensus.borrow().clone(), self.links.status());
        let store = self.store.progress();
        self.gate.observe(&consensus, &links, store.as_ref().map(|store| store.applied));
        let blockers = self.gate.blockers();
        self.board.look(&consensus, &links, store, blockers, self.cycle.state(), now);
        self.board.weigh(&self.outside, self.cycle.state(), now);
        self.oversight.steer(&self.cycle, &links, &self.endorsements).await;
        let vitals = self.oversight.measure(self.cycle.state(), &consensus, &links, now);
        self.board.oversee(vitals, self.oversight.drill_report(), blockers, self.cycle.state());
        self.windows.close_due(now).await;
        if self.gate.may_report() {
            self.cycle.tick(now);
        } else {
            self.cycle.pass(now);
        }
        self.board.set_reported(self.cycle.newest_report());
        self.publish();
    }

    /// Reports a window that the monitor has closed.
    fn report(&mut self, window: WindowIndex, closed: Option<Closed>) {
        let Some(Closed { summary, unseen, .. }) = closed else { return };
        self.board.sources(&self.windows.sources(), self.windows.catalog());
        self.published.arrived(self.windows.unselected(), self.windows.catalog());
        if !self.gate.may_report() {
            tracing::debug!(
                target: LOG_TARGET,
                %window, "skipping the window's report: the clock is off, the journal was lost, or the \
                     certified state has not arrived yet"
            );
            return;
        }
        tracing::debug!(target: LOG_TARGET, %window, series = summary.series.len(), ?unseen, "reporting");
        let now = clock::wall_clock();
        self.times.reported(window, now);
        if unseen.is_empty() {
            self.board.set_whole(window);
        }
        self.cycle.testify(window, &self.consensus.borrow().observed);
        self.cycle.report(window, summary, &unseen, now);
    }

    /// Handles an event from consensus.
    async fn take(&mut self, event: Event) -> Result<(), Ended> {
        match event {
            Event::Committed(committed) => self.commit(&committed).await,
            Event::Endorsement { from, endorsement } => {
                if let Err(error) = self.cycle.receive(from, endorsement) {
                    self.board.bad_signature(from, &error, clock::wall_clock());
                    self.endorsements.refuse(from).await;
                }
            }
            Event::Evidence(evidence) => self.cycle.accuse(*evidence),
            Event::PeerConnected(peer) => self.endorsements.remind(peer, &self.cycle).await,
            Event::Stable(stable) => {
                self.events.checkpoint(stable.height(), stable.checkpoint().state.root());
                if self.ended == Some(stable.height()) {
                    return Err(Ended::Epoch);
                }
            }
            Event::Diverged { certified, own } => self.diverge(&certified, own),
            Event::Installed { checkpoint, snapshot } => self.install(&checkpoint, &snapshot)?,
        }
        Ok(())
    }

    /// Folds a block and executes the resulting outputs. At a checkpoint height, also sends a state snapshot
    /// to consensus.
    async fn commit(&mut self, committed: &CommittedBlock) {
        if !self.gate.may_fold() || self.ended.is_some() {
            return;
        }
        let height = committed.block.height();
        self.cycle.commit(&committed.block);
        self.carry_out().await;
        let interval = self.cycle.state().genesis().parameters.checkpoint_interval;
        self.ended = self.cycle.state().next_root().map(|_| height);
        if self.ended.is_some() || height.number().is_multiple_of(interval) {
            let ends = self.cycle.end_with(committed);
            self.endorsements.name_state(height, &self.cycle, self.installed, ends).await;
        }
    }

    /// Executes the cycle's outputs in order.
    async fn carry_out(&mut self) {
        let mut leaving = Leaving::default();
        let (mut heads, mut advice) = (Vec::new(), Vec::new());
        let mut changed = self.events.is_waiting();
        while let Some(output) = self.cycle.poll_output() {
            changed = true;
            match output {
                Output::Folded(folded) => self.folded(folded),
                Output::Decided(decided) => self.decided(&decided),
                Output::Seal(seal) => leaving.note(&seal),
                Output::Endorse(endorsement) => leaving.endorse(endorsement),
                Output::Submit(command) => leaving.submit(command),
                Output::PlanCertified(plan) => {
                    self.times.certified(plan.document().seq, clock::wall_clock());
                    self.events.certified(&plan);
                }
                Output::HeadCertified(head) => heads.push(head),
                Output::AdviceCertified { policy, advice: certified } => advice.push((policy, certified)),
                Output::Alarm(alarm) => self.alarm(&alarm),
            }
        }
        if self.replaying {
            leaving.keep_notes_only();
        }
        leaving
            .commands()
            .iter()
            .for_each(|command| self.oversight.pace.submitted(command, clock::wall_clock()));
        // A certificate contains this replica's signature, which must not be published before its journal
        // record is durable.
        let is_awaited = !heads.is_empty() || !advice.is_empty();
        if !self.endorsements.send(leaving, is_awaited).await {
            return;
        }
        for head in heads {
            if !self.replaying {
                self.store.head(&head);
            }
            self.board.head(head.document());
            self.feed.head(*head);
        }
        advice.into_iter().for_each(|(policy, advice)| self.feed.advice(&policy, *advice));
        if changed && !self.replaying {
            self.publish();
        }
    }

    /// Passes a block's changes to each component.
    fn folded(&mut self, folded: Folded) {
        let (now, state) = (clock::wall_clock(), self.cycle.state());
        let Folded { block, changes, .. } = &folded;
        self.published.changed(changes, state);
        self.feed.changed(changes, state);
        self.times.changed(changes, now);
        let since_close = |cycle| self.times.since_close(cycle, now);
        for change in changes {
            self.metrics.changed(change);
            if let Change::PlanLogged(plan) = change {
                // Skip the latency metric while catching up, because the plan was logged by the other
                // replicas long before.
                if !self.replaying && !self.consensus.borrow().is_behind() {
                    self.metrics.plan_took(since_close(plan.document().seq));
                }
            } else if let Change::PoliciesChanged(change) = change {
                self.metrics.drop_removed(&change.targets, state.genesis());
                self.windows.follow(state);
                self.gate.retime(state.genesis());
                self.board.retime(state.genesis());
            }
        }
        if !self.replaying {
            self.oversight.folded(&folded, state, since_close, now);
        }
        self.events.changed(changes, since_close);
        self.board.folded(&folded, state);
        self.show();
        self.published.ordered(changes, block);
        if self.gate.may_store() {
            self.store.folded(folded);
        } else {
            // The store folds these blocks itself, starting from a certified state.
            self.store.begin_above(folded.block.height());
        }
    }

    /// Passes the cycle's findings and plans to each component.
    fn decided(&mut self, decided: &Decided) {
        self.times.decided(decided, clock::wall_clock());
        self.board.decided(&decided.report, &self.cycle);
        if let Some(bundle) = &decided.bundle {
            self.feed.bundle(bundle);
        }
        self.events.decided(decided);
    }

    fn alarm(&mut self, alarm: &Alarm) {
        let by = self.board.alarm(alarm, self.me, clock::wall_clock());
        self.events.alarm(&by, alarm);
    }

    /// Handles divergence from the certified state: raises an alarm and stops endorsing until that state is
    /// installed.
    fn diverge(&mut self, certified: &StableCheckpoint, own: SnapshotId) {
        let (height, certified) = (certified.height(), certified.checkpoint().state.root());
        let own = own.root();
        let detail = format!(
            "at height {height} a quorum certified the state {certified}, but this replica's state is {own}"
        );
        tracing::error!(
            target: LOG_TARGET, %height, %certified, %own, "this replica's state differs from the certified state"
        );
        self.gate.diverge(height);
        self.board.diverged(detail.clone(), self.me, clock::wall_clock());
        self.events.diverged(detail);
        self.publish();
    }

    /// Installs a certified state from peers or from the journal.
    fn install(&mut self, checkpoint: &StableCheckpoint, snapshot: &Snapshot) -> Result<(), Ended> {
        let (height, state) = (checkpoint.height(), snapshot.id().root());
        if let Err(error) = self.cycle.install(&snapshot.to_bytes()) {
            return Err(Ended::Unreadable(height, error));
        }
        tracing::info!(target: LOG_TARGET, %height, %state, "installed a certified state");
        self.installed = height;
        self.gate.state_installed();
        self.restored();
        self.store.begin_above(height);
        self.events.installed(height, state);
        self.publish();
        Ok(())
    }

    /// Updates the API data and the status from a restored state.
    fn restored(&mut self) {
        let state = self.cycle.state();
        self.windows.follow(state);
        self.gate.retime(state.genesis());
        self.board.retime(state.genesis());
        self.board.restored(state);
        self.feed.restored(state);
        self.published.state(state);
        self.show();
        self.published.passed_over(self.cycle.state());
    }

    /// Updates which endorsements the cycle must withhold, then publishes the status.
    fn publish(&mut self) {
        self.cycle.withhold(self.gate.withheld());
        self.show();
    }

    /// Publishes the status, then emits the buffered events.
    fn show(&mut self) {
        self.board.refused(self.published.refused());
        self.status.send_if_modified(|shown| self.board.show(shown));
        self.events.tell();
    }
}

async fn stopped(stop: &mut watch::Receiver<bool>) {
    // A dropped sender also means stop.
    let _ = stop.wait_for(|stop| *stop).await;
}
