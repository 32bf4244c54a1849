//! The task that drives a replica's control cycle. It feeds windows and committed blocks to the [`Cycle`] and
//! executes its outputs.
//!
//! The [`SafetyGate`] decides what the replica may report and sign. Each step is in a separate module and
//! receives only the data that it needs:
//!
//! 1. [`windows`]: the monitor closes a window when it is due, and the cycle reports its contents.
//! 2. Consensus orders the report, along with the other commands that [`endorsements`] submits.
//! 3. A committed block is folded, analyzed and used for planning. The changes go to the API
//!    ([`StatePublisher`], [`feed`]), the [`traces`](CycleTimes), the metrics, the [`ReplicaStatusBuilder`],
//!    the [`events`] and the [`store`].
//! 4. [`endorsements`] persists and then sends this replica's signatures. A plan's quorum certificate is
//!    ordered like a report, and a head's is served by the [`feed`].
//! 5. [`oversight`] applies the restrictions that conduct and drills require of this replica, and measures
//!    its health.
//!
//! A block's changes are published in a fixed order: first the API data, then the status, and finally request
//! outcomes and events. So everything named in the status is available from the API, and every event is
//! already reflected in the status. Invariant: journal records that must be durable go to the consensus task,
//! which owns the journal, in the same request as the messages that depend on them.

mod context;
mod endorsements;
mod events;
mod feed;
pub(crate) mod gate;
mod on_call;
mod oversight;
pub(crate) mod publisher;
mod store;
#[cfg(test)]
mod tests;
mod windows;

use std::{collections::VecDeque, sync::Arc, time::Duration};
use tokio::sync::{oneshot, watch};

pub(crate) use self::context::ControlContext;
use self::{
    endorsements::{ConsensusRequestSender, OutgoingBatch},
    events::ReplicaEventEmitter,
    feed::FeedPublisher,
    on_call::OnCallRecorder,
    oversight::DrillAndHealthTracker,
    store::StoreHandle,
    windows::{WindowCloser, delay_at_epoch_end},
};
use crate::{
    control::{gate::SafetyGate, publisher::StatePublisher},
    observability::{metrics::Metrics, tracing_cycle::CycleTimes},
    status::{builder::ReplicaStatusBuilder, external::ExternalState},
};
use quorate_api::status::StatusSnapshot;
use quorate_consensus::{
    CheckpointRecord, CommittedBlock, SnapshotId, StableCheckpoint, StateSnapshot, journal::TornTail,
};
use quorate_consensus_io::{
    task::{ConsensusEvent, ConsensusStatus},
    transport::LinkSender,
};
use quorate_cycle::{
    Cycle, CycleAlarm, CycleOutput, CycleResult, FoldedBlock, ReportSchedule, SigningRecord,
};
use quorate_documents::finding::Certainty;
use quorate_execute::feed::{Feed, RestoredDocuments};
use quorate_explain::BlockRecord;
use quorate_knowledge::{fold::RestoreError, log::change::FoldChange};
use quorate_monitor::WindowResult;
use quorate_runtime::clock;
use quorate_types::{Height, Millis, ReplicaIndex, WindowIndex};

const LOG_TARGET: &str = "quorate::replica::control";

/// The data recovered at startup: the journal entries after the cycle's state, and the previously served
/// documents from the database.
#[derive(Debug, Default)]
pub(crate) struct ControlRecoveryData {
    pub(crate) base: Option<CheckpointRecord>,
    pub(crate) seals: Vec<SigningRecord>,
    pub(crate) blocks: Vec<CommittedBlock>,
    pub(crate) torn: Option<TornTail>,
    /// The journal's record of the last report that this replica signed in the previous epoch, if the current
    /// epoch has just started.
    pub(crate) reported: Option<SigningRecord>,
    pub(crate) served: RestoredDocuments,
    /// The feed of the previous epoch, if this process ran in it. `served` is then empty.
    pub(crate) previous_feed: Option<Arc<Feed>>,
    /// A sender that is dropped once the API shows the recovered state.
    pub(crate) restoring: Option<oneshot::Sender<()>>,
}

impl ControlRecoveryData {
    /// Returns the newest committed height.
    pub(crate) fn height(&self) -> Height {
        let base = self.base.as_ref().map_or(Height::ZERO, |base| base.checkpoint.height());
        self.blocks.last().map_or(base, |last| last.block.height())
    }
}

/// An epoch's last checkpoint and this replica's signing records. They are passed to the next epoch in memory,
/// because reading the journal again would prolong the pause between the epochs.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FinalState {
    pub(crate) record: CheckpointRecord,
    pub(crate) signing_records: Vec<SigningRecord>,
}

/// The reason why the control task exited.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ControlExit {
    /// The task was asked to stop.
    Stopped,
    /// The epoch is over, and a quorum has certified its end. Holds this replica's state, if it is the
    /// certified one.
    Epoch(Option<Box<FinalState>>),
    /// The consensus task has exited.
    ConsensusGone,
    /// The certified state at this height could not be decoded.
    Unreadable(Height, RestoreError),
}

pub(crate) struct ControlTask {
    me: ReplicaIndex,
    cycle: Cycle,
    gate: SafetyGate,
    windows: WindowCloser,
    endorsements: ConsensusRequestSender,
    published: StatePublisher,
    feed: FeedPublisher,
    times: CycleTimes,
    metrics: Arc<Metrics>,
    status_builder: ReplicaStatusBuilder,
    status: watch::Sender<StatusSnapshot>,
    events: ReplicaEventEmitter,
    store: StoreHandle,
    on_call: OnCallRecorder,
    oversight: DrillAndHealthTracker,
    /// The consensus status, sampled periodically together with the peer links.
    consensus: watch::Receiver<ConsensusStatus>,
    links: LinkSender,
    /// External dependencies, shown in the status.
    outside: ExternalState,
    /// Whether the journal is being replayed. Nothing is sent during replay, because it was sent before the
    /// restart.
    replaying: bool,
    /// The height of the newest certified state installed by consensus since startup.
    installed: Height,
    /// The last height of the epoch, once its block is folded.
    ended: Option<Height>,
}

impl ControlTask {
    /// Replays the recovered journal, then runs until it is stopped. `http` is the address to report in the
    /// ready event.
    pub(crate) async fn run(
        cycle: Cycle,
        feed: Feed,
        around: ControlContext,
        recovered: ControlRecoveryData,
        http: String,
    ) -> ControlExit {
        let (mut control, mut inputs) = around.into_control(cycle, feed);
        let height = recovered.height();
        control.replay(recovered).await;
        control.events.emit_ready(http, height);
        let beat = ReportSchedule::check_interval(&control.cycle.state().genesis().parameters);
        let mut beats = tokio::time::interval(Duration::from_millis(beat.as_millis()));
        beats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                event = inputs.consensus.recv() => match event {
                    Some(event) => if let Err(unreadable) = control.handle_consensus_event(event).await { return unreadable },
                    None => return ControlExit::ConsensusGone,
                },
                Some(submission) = inputs.submissions.next() => control.endorsements.submit_for_ordering(submission).await,
                (window, closed) = control.windows.next_closed_window() => control.report_window(window, closed),
                Some(question) = inputs.questions.recv() => {
                    control.on_call.answer(question, &control.cycle, &control.status.borrow(), &control.windows.catalog());
                }
                _ = beats.tick() => control.run_periodic_work().await,
                () = wait_for_stop(&mut inputs.stop) => {
                    control.report_closing_windows().await;
                    return ControlExit::Stopped;
                }
            }
            control.execute_outputs().await;
        }
    }

    #[tracing::instrument(
        target = LOG_TARGET,
        name = "replay", skip_all, fields(blocks = recovered.blocks.len())
    )]
    async fn replay(&mut self, recovered: ControlRecoveryData) {
        let ControlRecoveryData { base, seals, blocks, torn, served, previous_feed, restoring, reported } =
            recovered;
        if let Some(torn) = torn {
            tracing::warn!(target: LOG_TARGET, ?torn, "truncated a partially written record at the end of the journal");
        }
        seals.into_iter().for_each(|seal| self.cycle.restore_signing_record(seal));
        if base.is_none() && self.cycle.state().committee().origin().is_some() {
            self.gate.await_state();
        }
        let (parameters, now) = (self.cycle.state().genesis().parameters, clock::wall_clock());
        match &reported {
            Some(SigningRecord::Report { window, .. }) => {
                self.windows.schedule_after_window(*window, parameters);
            }
            None if previous_feed.is_some() => self.windows.resume_with_open_windows(parameters, now),
            Some(
                SigningRecord::Endorsed { .. } | SigningRecord::Forgotten(_) | SigningRecord::Conduct { .. },
            )
            | None => {
                self.windows.resume_after_restart(self.cycle.newest_reported_window(), parameters, now);
            }
        }
        self.set_replaying(true);
        self.on_state_restored();
        self.feed.restore_documents(served);
        if let Some(previous) = previous_feed {
            self.feed.inherit_documents(&previous);
        }
        if let Some(base) = &base {
            self.store.reset_to_height(base.checkpoint.height());
        }
        for committed in blocks {
            self.commit(&committed).await;
        }
        self.set_replaying(false);
        self.on_call.finish_replay();
        if let Some(reported) = &reported {
            self.cycle.resubmit_report_in_new_epoch(reported, now);
        }
        self.cycle.resubmit_after_restart();
        self.execute_outputs().await;
        self.publish();
        drop(restoring);
    }

    const fn set_replaying(&mut self, replaying: bool) {
        self.replaying = replaying;
        self.events.set_replaying(replaying);
    }

    /// Runs the periodic work: refreshes the status, closes windows whose grace period is over, then runs the
    /// cycle's timers.
    async fn run_periodic_work(&mut self) {
        let now = clock::wall_clock();
        let (consensus, links) = (self.consensus.borrow().clone(), self.links.status());
        let store = self.store.progress();
        self.gate.update_polled_blockers(&consensus, &links, store.as_ref().map(|store| store.applied));
        let blockers = self.gate.blockers();
        self.status_builder.poll_components(&consensus, &links, store, blockers, self.cycle.state(), now);
        self.status_builder.update_dependencies(&self.outside, self.cycle.state(), now);
        self.oversight.sync_timeouts_and_faults(&self.cycle, &links, &self.endorsements).await;
        let vitals = self.oversight.measure_health(self.cycle.state(), &consensus, &links, now);
        self.status_builder.update_health(
            vitals,
            self.oversight.drill_report(),
            blockers,
            self.cycle.state(),
        );
        let delay =
            self.ended.map_or(Millis::ZERO, |_| delay_at_epoch_end(&self.cycle.state().genesis().parameters));
        self.windows.close_due_windows(now.minus(delay)).await;
        if self.gate.may_report() {
            self.cycle.run_periodic_work(now);
        } else {
            self.cycle.run_periodic_work_without_signing(now);
        }
        self.status_builder.set_reported_window(self.cycle.newest_reported_window());
        self.publish();
    }

    /// Reports a window that the monitor has closed.
    fn report_window(&mut self, window: WindowIndex, closed: Option<WindowResult>) {
        let Some(WindowResult { summary, unseen, .. }) = closed else { return };
        self.status_builder.update_sources(&self.windows.ingest_counts(), self.windows.catalog());
        self.published.publish_ingested_series(self.windows.unselected_series(), self.windows.catalog());
        if !self.gate.may_report() {
            tracing::debug!(
                target: LOG_TARGET,
                %window, "not sending a report for this window: this replica's clock is wrong, its journal was \
                     lost, or it is still waiting for the certified state from its peers"
            );
            return;
        }
        tracing::debug!(target: LOG_TARGET, %window, series = summary.series.len(), ?unseen, "reporting");
        let now = clock::wall_clock();
        self.times.record_report(window, now);
        if unseen.is_empty() {
            self.status_builder.set_complete_window(window);
        }
        self.cycle.submit_conduct_statement(window, &self.consensus.borrow().observed);
        self.cycle.report_window(window, summary, &unseen, now);
    }

    /// Reports the windows that the monitor has started to close, because it returns each window only once.
    async fn report_closing_windows(&mut self) {
        while self.windows.is_closing() {
            let (window, closed) = self.windows.next_closed_window().await;
            self.report_window(window, closed);
            self.execute_outputs().await;
        }
    }

    async fn handle_consensus_event(&mut self, event: ConsensusEvent) -> Result<(), ControlExit> {
        match event {
            ConsensusEvent::Committed(committed) => self.commit(&committed).await,
            ConsensusEvent::Endorsement { from, endorsement } => {
                if let Err(error) = self.cycle.receive_endorsement(from, endorsement) {
                    self.status_builder.raise_bad_signature_alarm(from, &error, clock::wall_clock());
                    self.endorsements.report_invalid_endorsement(from).await;
                }
            }
            ConsensusEvent::Evidence(evidence) => self.cycle.submit_evidence(*evidence),
            ConsensusEvent::PeerConnected(peer) => {
                self.endorsements.resend_endorsements(peer, &self.cycle).await;
            }
            ConsensusEvent::Stable(stable) => {
                self.events.emit_checkpoint(stable.height(), stable.checkpoint().state.root());
                if self.ended == Some(stable.height()) {
                    self.report_closing_windows().await;
                    return Err(ControlExit::Epoch(self.final_state(&stable).map(Box::new)));
                }
            }
            ConsensusEvent::Diverged { certified, own } => self.on_divergence(&certified, own),
            ConsensusEvent::Installed { checkpoint, snapshot } => self.install(&checkpoint, &snapshot)?,
        }
        Ok(())
    }

    fn final_state(&self, last: &StableCheckpoint) -> Option<FinalState> {
        let snapshot =
            self.cycle.snapshot_in_chunks().ok().filter(|it| it.id() == last.checkpoint().state)?;
        let record = CheckpointRecord { checkpoint: last.clone(), snapshot };
        Some(FinalState { record, signing_records: self.cycle.signing_records() })
    }

    /// Folds a block and executes the resulting outputs. At a checkpoint height, also sends a state snapshot
    /// to consensus.
    async fn commit(&mut self, committed: &CommittedBlock) {
        if !self.gate.may_fold() || self.ended.is_some() {
            return;
        }
        let height = committed.block.height();
        self.cycle.commit(&committed.block);
        self.execute_outputs().await;
        let interval = self.cycle.state().genesis().parameters.checkpoint_interval;
        self.ended = self.cycle.state().next_root().map(|_| height);
        if self.ended.is_some() || height.number().is_multiple_of(interval) {
            let ends = self.cycle.epoch_end_at_block(committed);
            self.endorsements.submit_checkpoint(height, &self.cycle, self.installed, ends).await;
        }
    }

    /// Executes the cycle's outputs in order.
    async fn execute_outputs(&mut self) {
        let mut leaving = OutgoingBatch::default();
        let (mut heads, mut advice) = (Vec::new(), Vec::new());
        let mut changed = self.events.has_buffered_events();
        let mut outputs: VecDeque<CycleOutput> = std::iter::from_fn(|| self.cycle.poll_output()).collect();
        while let Some(output) = outputs.pop_front() {
            changed = true;
            match output {
                CycleOutput::Folded(folded) => {
                    let results = Vec::from_iter(outputs.iter().filter_map(CycleOutput::as_result));
                    let record = self.on_call.record_block(&self.cycle, &folded, &results, self.replaying);
                    self.on_block_folded(folded, record);
                }
                CycleOutput::Decided(decided) => self.on_decision(&decided),
                CycleOutput::Seal(seal) => leaving.add_signing_record(&seal),
                CycleOutput::Endorse(endorsement) => leaving.endorse(endorsement),
                CycleOutput::Submit(command) => leaving.submit(command),
                CycleOutput::PlanCertified(plan) => {
                    self.times.record_certification(&plan, clock::wall_clock());
                    self.events.emit_plan_certified(&plan);
                }
                CycleOutput::HeadCertified(head) => heads.push(head),
                CycleOutput::AdviceCertified { policy, advice: certified } => {
                    advice.push((policy, certified));
                }
                CycleOutput::Alarm(alarm) => self.raise_alarm(&alarm),
            }
        }
        if self.replaying {
            leaving.keep_records_only();
        }
        leaving
            .commands()
            .iter()
            .for_each(|command| self.oversight.pace.record_submission(command, clock::wall_clock()));
        // A certificate contains this replica's signature, which must not be published before its journal
        // record is durable.
        let is_awaited = !heads.is_empty() || !advice.is_empty();
        if !self.endorsements.send(leaving, is_awaited).await {
            return;
        }
        for head in heads {
            if !self.replaying {
                self.store.push_head(&head);
            }
            self.status_builder.record_head(head.document());
            self.feed.publish_head(*head);
        }
        advice.into_iter().for_each(|(policy, advice)| self.feed.publish_shadow_plan(&policy, *advice));
        if changed && !self.replaying {
            self.publish();
        }
    }

    /// Passes the state changes that a committed block caused to each component of the control task.
    fn on_block_folded(&mut self, folded: FoldedBlock, record: BlockRecord) {
        let (now, state) = (clock::wall_clock(), self.cycle.state());
        let FoldedBlock { block, changes, .. } = &folded;
        self.published.publish_changes(changes, state);
        self.feed.apply_changes(changes, state);
        self.times.record_changes(changes, now);
        let since_close = |cycle| self.times.time_since_close(cycle, now);
        for change in changes {
            self.metrics.record_change(change);
            if let FoldChange::PlanLogged(plan) = change {
                // Skip the latency metric while catching up, because the plan was logged by the other
                // replicas long before.
                if !self.replaying && !self.consensus.borrow().is_behind() {
                    self.metrics.record_plan_latency(since_close(plan.document().seq));
                }
            } else if let FoldChange::PoliciesChanged(change) = change {
                self.metrics.drop_removed_targets(&change.targets, state.genesis());
                self.windows.apply_policies(state);
                self.gate.update_clock_tolerance(state.genesis());
                self.status_builder.update_parameters(state.genesis());
            }
        }
        if !self.replaying {
            self.oversight.on_block_folded(&folded, state, since_close, now);
        }
        self.events.record_changes(changes, since_close);
        self.status_builder.apply_block(&folded, state);
        self.publish_status();
        self.published.publish_outcomes(changes, block);
        if self.gate.may_store() {
            self.store.push_block(folded, record);
        } else {
            // The store folds these blocks itself, starting from a certified state.
            self.store.reset_to_height(folded.block.height());
        }
    }

    /// Passes the cycle's findings and plans to each component.
    fn on_decision(&mut self, decided: &CycleResult) {
        self.times.record_decision(decided, clock::wall_clock());
        let proven =
            decided.findings.iter().filter(|finding| finding.symptom.certainty() == Certainty::Proven);
        let found =
            proven.filter_map(|finding| finding.policy.as_deref()).chain(self.cycle.policies_with_symptom());
        self.metrics.record_findings(&self.cycle.state().genesis().policies, found);
        self.status_builder.update_blocked_policies(&decided.report, &self.cycle);
        if let Some(bundle) = &decided.bundle {
            self.feed.add_bundle(bundle);
        }
        self.events.emit_plans_derived(decided);
    }

    fn raise_alarm(&mut self, alarm: &CycleAlarm) {
        let by = self.status_builder.raise_alarm(alarm, self.me, clock::wall_clock());
        self.events.emit_alarm(&by, alarm);
    }

    /// Handles divergence from the certified state: raises an alarm and stops endorsing until that state is
    /// installed.
    fn on_divergence(&mut self, certified: &StableCheckpoint, own: SnapshotId) {
        let (height, certified) = (certified.height(), certified.checkpoint().state.root());
        let own = own.root();
        let detail = format!(
            "at height {height} a quorum certified the state {certified}, but this replica's state is {own}"
        );
        tracing::error!(
            target: LOG_TARGET, %height, %certified, %own, "this replica's state differs from the certified state"
        );
        self.gate.record_divergence(height);
        self.status_builder.raise_divergence_alarm(detail.clone(), self.me, clock::wall_clock());
        self.events.emit_divergence_alarm(detail);
        self.publish();
    }

    /// Installs a certified state from peers or from the journal.
    fn install(
        &mut self,
        checkpoint: &StableCheckpoint,
        snapshot: &StateSnapshot,
    ) -> Result<(), ControlExit> {
        let (height, state) = (checkpoint.height(), snapshot.id().root());
        if let Err(error) = self.cycle.install(&snapshot.to_bytes()) {
            return Err(ControlExit::Unreadable(height, error));
        }
        tracing::info!(target: LOG_TARGET, %height, %state, "replaced this replica's state with a snapshot that a quorum certified");
        self.installed = height;
        self.gate.record_state_installed();
        self.on_state_restored();
        self.store.reset_to_height(height);
        self.events.emit_state_installed(height, state);
        self.publish();
        Ok(())
    }

    /// Updates the API data and the status from a restored state.
    fn on_state_restored(&mut self) {
        self.on_call.restore_from(&self.cycle);
        let state = self.cycle.state();
        self.windows.apply_policies(state);
        self.gate.update_clock_tolerance(state.genesis());
        self.status_builder.update_parameters(state.genesis());
        self.status_builder.restore_from(state);
        self.feed.restore_from(state);
        self.published.publish_state(state);
        self.publish_status();
        self.published.publish_skipped_outcomes(self.cycle.state());
    }

    /// Updates which kinds of documents the control cycle must not sign, then publishes the status.
    fn publish(&mut self) {
        self.cycle.set_withheld_endorsements(self.gate.withheld_endorsements());
        self.publish_status();
    }

    /// Publishes the status, then emits the buffered events.
    fn publish_status(&mut self) {
        self.status_builder.update_rejections(self.published.refused_documents());
        self.status.send_if_modified(|shown| self.status_builder.publish_into(shown));
        self.events.flush();
    }
}

async fn wait_for_stop(stop: &mut watch::Receiver<bool>) {
    // A dropped sender also means stop.
    let _ = stop.wait_for(|stop| *stop).await;
}
