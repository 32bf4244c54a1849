//! The task that performs the I/O of a replica's control cycle. It feeds windows and committed blocks to the
//! [`CycleDriver`], which decides what happens when, and executes its outputs.
//!
//! Each step is in a separate module and receives only the data that it needs:
//!
//! 1. [`windows`]: the monitor closes a window when it is due, and the cycle reports its contents.
//! 2. Consensus orders the report, along with the other commands that [`endorsements`] submits.
//! 3. A committed block is folded, analyzed and used for planning. The changes go to the API
//!    ([`StatePublisher`], [`feed`]), the [`traces`](CycleTimes), the metrics, the [`ReplicaStatusBuilder`],
//!    the [`events`] and the [`store`].
//! 4. [`endorsements`] persists and then sends this replica's signatures. A plan's quorum certificate is
//!    ordered like a report, and a head's is served by the [`feed`].
//! 5. [`oversight`] injects the faults that a drill requires of this replica, and measures its health.
//!
//! A block's changes are published in a fixed order: first the API data, then the status, and finally request
//! outcomes and events. So everything named in the status is available from the API, and every event is
//! already reflected in the status. Invariant: journal records that must be durable go to the consensus task,
//! which owns the journal, in the same request as the messages that depend on them.

mod context;
mod endorsements;
mod events;
mod feed;
mod on_call;
mod oversight;
mod own_watcher;
pub(crate) mod problems;
pub(crate) mod publisher;
mod reviews;
mod store;
#[cfg(test)]
mod tests;
mod windows;

use std::{sync::Arc, time::Duration};
use tokio::sync::{oneshot, watch};

pub(crate) use self::context::ControlContext;
use self::{
    endorsements::{ConsensusRequestSender, to_commands},
    events::ReplicaEventEmitter,
    feed::FeedPublisher,
    on_call::OnCallRecorder,
    oversight::DrillAndHealthTracker,
    publisher::StatePublisher,
    store::StoreHandle,
    windows::WindowCloser,
};
use crate::{
    observability::{metrics::Metrics, tracing_cycle::CycleTimes},
    status::{builder::ReplicaStatusBuilder, external::ExternalState},
};
use quorate_api::status::StatusSnapshot;
use quorate_consensus::{
    CheckpointRecord, CommittedBlock, SnapshotId, StableCheckpoint, StateSnapshot, journal::TornTail,
};
use quorate_consensus_io::{
    task::{ConsensusEvent, ConsensusRequest, ConsensusStatus},
    transport::LinkSender,
};
use quorate_cycle::{
    Cycle, CycleAlarm, CycleDriver, CycleResult, DriverOutput, DriverStart, FinalState, FoldedBlock,
    OutgoingBatch, PolledConditions, ReportSchedule, SigningRecord,
};
use quorate_documents::finding::Certainty;
use quorate_execute::feed::{Feed, RestoredDocuments};
use quorate_knowledge::{fold::RestoreError, log::change::FoldChange};
use quorate_monitor::WindowResult;
use quorate_runtime::clock;
use quorate_types::{Digest, Height, ReplicaIndex, UnixMillis};

const LOG_TARGET: &str = "quorate::replica::control";

/// The data recovered at startup: the journal entries after the cycle's state, and the previously served
/// documents from the database.
#[derive(Debug, Default)]
pub(crate) struct ControlRecoveryData {
    pub(crate) checkpoint_record: Option<CheckpointRecord>,
    pub(crate) signing_records: Vec<SigningRecord>,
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
        let base = self.checkpoint_record.as_ref().map_or(Height::ZERO, |record| record.checkpoint.height());
        self.blocks.last().map_or(base, |last| last.block.height())
    }

    /// Returns the digests of the checkpoint's block and of the committed blocks after it.
    pub(crate) fn block_digests(&self) -> Vec<Digest> {
        let base = self.checkpoint_record.iter().map(|record| record.checkpoint.checkpoint().block);
        base.chain(self.blocks.iter().map(|committed| committed.block.id())).collect()
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ControlExit {
    Stopped,
    /// The epoch is over, and a quorum has certified its end. Holds this replica's state, if it is the
    /// certified one.
    Epoch(Option<Box<FinalState>>),
    /// The consensus task has exited.
    ConsensusGone,
    /// The clock was set far back. The schedule and the monitor would wait until it is ahead again.
    ClockSetBack,
    /// The certified state at this height could not be decoded.
    Unreadable(Height, RestoreError),
}

pub(crate) struct ControlTask {
    me: ReplicaIndex,
    driver: CycleDriver,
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
    /// The latest time that a tick has seen.
    latest_time: UnixMillis,
}

impl ControlTask {
    /// Replays the recovered journal, then runs until it is stopped, the epoch ends or it cannot continue,
    /// and returns that reason. `http` is the address to report in the ready event.
    pub(crate) async fn run(
        cycle: Cycle,
        feed: Feed,
        context: ControlContext,
        mut recovered: ControlRecoveryData,
        http: String,
    ) -> ControlExit {
        let now = clock::steady_clock();
        let start = DriverStart {
            signing_records: std::mem::take(&mut recovered.signing_records),
            has_checkpoint: recovered.checkpoint_record.is_some(),
            previous_report: recovered.reported.take(),
            follows_previous_epoch: recovered.previous_feed.is_some(),
            store_lag_max_blocks: context.store_lag_max,
        };
        let (mut control, mut inputs) = context.into_control(CycleDriver::new(cycle, start, now), feed);
        let height = recovered.height();
        control.replay(recovered, now).await;
        control.events.emit_ready(http, height);

        let tick_interval =
            ReportSchedule::check_interval(&control.driver.cycle().state().genesis().parameters);
        let mut ticks = tokio::time::interval(Duration::from_millis(tick_interval.as_millis()));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                event = inputs.consensus.recv() => match event {
                    Some(event) => if let Err(unreadable) = control.handle_consensus_event(event).await { return unreadable },
                    None => return ControlExit::ConsensusGone,
                },
                Some(submission) = inputs.submissions.next() => control.endorsements.submit_for_ordering(submission).await,
                closed = control.windows.next_closed_window() => control.report_window(closed),
                Some(question) = inputs.questions.recv() => {
                    control.on_call.answer(question, control.driver.cycle(), &control.status_builder);
                }
                _ = ticks.tick() => if let Err(exit) = control.run_periodic_work().await { return exit },
                () = wait_for_stop(&mut inputs.stop) => {
                    control.report_closing_windows().await;
                    return ControlExit::Stopped;
                }
            }
            control.execute_outputs().await;
        }
    }

    /// Restores the served documents and folds the journal's blocks again, without emitting events.
    #[tracing::instrument(
        target = LOG_TARGET,
        name = "replay", skip_all, fields(blocks = recovered.blocks.len())
    )]
    async fn replay(&mut self, recovered: ControlRecoveryData, started_at: UnixMillis) {
        let ControlRecoveryData { checkpoint_record, blocks, torn, served, previous_feed, restoring, .. } =
            recovered;
        if let Some(torn) = torn {
            tracing::warn!(target: LOG_TARGET, ?torn, "truncated a partially written record at the end of the journal");
        }
        // The replay can sign plans before the first tick has polled the store (STORE-10).
        if self.store.progress().is_some_and(|store| store.may_lack_blocks) {
            self.driver.update_conditions(&PolledConditions { may_lack_blocks: true, ..Default::default() });
        }
        self.events.set_replaying(true);
        self.on_state_restored();
        self.feed.restore_documents(served);
        if let Some(previous) = previous_feed {
            self.feed.inherit_documents(&previous);
        }
        // The first replayed block follows the checkpoint, so the store's queue must start there.
        if let Some(checkpoint_record) = &checkpoint_record {
            self.store.reset_to_height(checkpoint_record.checkpoint.height());
        }
        for committed in blocks {
            self.commit(&committed).await;
        }

        self.events.set_replaying(false);
        self.on_call.finish_replay();
        self.driver.finish_replay(started_at);
        self.execute_outputs().await;
        self.windows.finish_replay(self.driver.cycle());
        self.publish_status();
        // Dropping this sender notifies the startup code that the API now shows the recovered state.
        drop(restoring);
    }

    /// Runs one tick: it polls consensus, the peer links and the store, advances the driver of the control
    /// loop, and updates the drill, the health measurements and the status. Fails only if the clock was set
    /// far back.
    async fn run_periodic_work(&mut self) -> Result<(), ControlExit> {
        let (now, step) = clock::steady_clock_and_step();
        // After a large step back of the clock, the schedule and the monitor would wait for the old time, so
        // the tasks restart.
        if self.latest_time.since(now) > clock::FAR_STEP {
            return Err(ControlExit::ClockSetBack);
        }
        self.latest_time = self.latest_time.max(now);
        self.status_builder.record_clock_step(step);

        let consensus = self.consensus.borrow().clone();
        let links = self.links.status();
        let store = self.store.progress();
        self.driver.update_conditions(&PolledConditions {
            peer_clocks_ahead_ms: links.peers.iter().filter_map(|link| link.clock_ahead_ms).collect(),
            clock_step_ms: step.map(|step| step.as_millis().cast_signed()),
            is_journal_refused: consensus.forgotten.is_some(),
            is_key_in_use: !consensus.key_in_use.is_empty(),
            committed: consensus.height,
            stored: store.as_ref().map(|store| store.applied),
            may_lack_blocks: store.as_ref().is_some_and(|store| store.may_lack_blocks),
        });

        let was_overloaded = self.driver.is_overloaded();
        self.driver.handle_tick(now);
        if self.driver.is_overloaded() && !was_overloaded {
            tracing::warn!(
                target: LOG_TARGET,
                "this replica is overloaded, and retries only some plans until it catches up; check its CPU load"
            );
        }

        let blockers = self.driver.blockers();
        let state = self.driver.cycle().state();
        self.status_builder.poll_components(&consensus, &links, store, blockers, state, now);
        self.status_builder.update_dependencies(&self.outside, state, now);
        self.oversight.update_drill(state, &links, &self.endorsements).await;
        let vitals = self.oversight.measure_health(state, &consensus, &links, now);
        self.status_builder.update_health(vitals, self.oversight.drill_report(), blockers, state);
        self.status_builder.set_reported_window(self.driver.cycle().newest_reported_window());
        self.publish_status();
        Ok(())
    }

    /// Updates the status of the sources, and signs and submits this replica's report of a closed window. The
    /// driver may withhold the report, for example while the clock is wrong. `closed` is `None` if the
    /// monitor had already closed the window, and then nothing happens.
    fn report_window(&mut self, closed: Option<WindowResult>) {
        let Some(closed) = closed else { return };
        self.status_builder.update_sources(&self.windows.ingest_counts(), self.windows.catalog());
        self.published.publish_ingested_series(self.windows.unselected_series(), self.windows.catalog());

        let window = closed.window;
        let series = closed.summary.series.len();
        // The sources whose samples may have been missed.
        let unseen = closed.unseen.clone();
        // After a start, slow senders have not exported yet, so their counters have no first value.
        let are_all_series_incomplete =
            closed.summary.incomplete_series().is_some_and(|list| list.everything);
        let lacks_history = are_all_series_incomplete || self.windows.awaits_senders();
        // This is cloned, because a borrow would block the consensus task while a large report is signed.
        let peer_conduct = self.consensus.borrow().observed.clone();
        let now = clock::steady_clock();
        let was_reported = self.driver.report_window(closed, Some(&peer_conduct), now);
        if !was_reported {
            tracing::debug!(
                target: LOG_TARGET,
                %window, "not sending a report for this window: this replica's clock is wrong or not yet compared, its \
                     journal was lost, or it is still waiting for the certified state from its peers"
            );
            return;
        }
        tracing::debug!(target: LOG_TARGET, %window, series, ?unseen, "reporting");
        self.times.record_report(window, now);
        // The window is complete only if no source's samples may have been missed.
        if unseen.is_empty() && !lacks_history {
            self.status_builder.set_complete_window(window);
        }
    }

    /// Reports the windows that the monitor has started to close, because it returns each window only once.
    async fn report_closing_windows(&mut self) {
        while self.windows.is_closing() {
            let closed = self.windows.next_closed_window().await;
            self.report_window(closed);
            self.execute_outputs().await;
        }
    }

    /// Handles one event from consensus. An `Err` ends the control task, also when the epoch ends normally.
    async fn handle_consensus_event(&mut self, event: ConsensusEvent) -> Result<(), ControlExit> {
        match event {
            ConsensusEvent::Committed(committed) => self.commit(&committed).await,
            ConsensusEvent::Endorsement { from, endorsement } => {
                if let Err(error) = self.driver.handle_endorsement(from, endorsement) {
                    self.status_builder.raise_bad_signature_alarm(from, &error, clock::steady_clock());
                    self.endorsements.report_invalid_endorsement(from).await;
                }
            }
            ConsensusEvent::Evidence(evidence) => self.driver.handle_evidence(*evidence),
            ConsensusEvent::PeerConnected(peer) => {
                self.endorsements.resend_endorsements(peer, self.driver.cycle()).await;
            }
            ConsensusEvent::Stable(stable) => {
                self.events.emit_checkpoint(stable.height(), stable.checkpoint().state.root());
                // A quorum has certified the epoch's final state, so the next epoch can start from it.
                if self.driver.is_last_checkpoint(&stable) {
                    self.report_closing_windows().await;
                    return Err(ControlExit::Epoch(self.driver.final_state(&stable).map(Box::new)));
                }
            }
            ConsensusEvent::Diverged { certified, own } => self.on_divergence(&certified, own),
            ConsensusEvent::Installed { checkpoint, snapshot } => self.install(&checkpoint, &snapshot)?,
        }
        Ok(())
    }

    /// Folds a block and executes the resulting outputs. At a checkpoint height, also sends a state snapshot
    /// to consensus.
    async fn commit(&mut self, committed: &CommittedBlock) {
        let checkpoint = self.driver.handle_commit(committed);
        self.execute_outputs().await;
        if let Some(checkpoint) = checkpoint {
            self.endorsements.submit_checkpoint(checkpoint, self.driver.cycle()).await;
        }
    }

    /// Performs all pending outputs of the driver, and publishes the status if anything has happened.
    async fn execute_outputs(&mut self) {
        let mut needs_publishing = self.events.has_buffered_events();
        while let Some(output) = self.driver.poll_output() {
            needs_publishing = true;
            match output {
                DriverOutput::CloseWindow(window) => self.windows.begin_close(window).await,
                DriverOutput::AdjustTimers(adjustment) => {
                    self.endorsements.request(ConsensusRequest::Heed(adjustment)).await;
                }
                DriverOutput::Send(batch) => self.send(batch).await,
                DriverOutput::ServeHead(head) => {
                    if !self.driver.is_replaying() {
                        self.store.push_head(&head);
                    }
                    self.status_builder.record_head(head.document());
                    self.on_call.record_head();
                    self.feed.publish_head(*head);
                }
                DriverOutput::ServeAdvice(policy, advice) => self.feed.publish_shadow_plan(&policy, *advice),
                DriverOutput::Folded(folded) => self.on_block_folded(folded),
                DriverOutput::Decided(decided) => self.on_decision(&decided),
                DriverOutput::PlanCertified(plan) => {
                    self.times.record_certification(&plan, clock::steady_clock());
                    self.events.emit_plan_certified(&plan);
                }
                DriverOutput::Alarm(alarm) => self.raise_alarm(&alarm),
            }
        }
        // The replay publishes the status itself when it finishes.
        if needs_publishing && !self.driver.is_replaying() {
            self.publish_status();
        }
    }

    /// Passes a batch of signing records, endorsements and commands to the consensus task. If the driver is
    /// holding back certificates until those records are on disk, waits for that and then releases them.
    async fn send(&mut self, batch: OutgoingBatch) {
        let OutgoingBatch { records, endorsements, commands, held: awaiting_durability } = batch;
        let commands = to_commands(commands);
        for command in &commands {
            self.oversight.pace.record_submission(command, clock::steady_clock());
        }
        let Some(awaiting_durability) = awaiting_durability else {
            return self.endorsements.send(records, endorsements, commands, None).await;
        };
        let (notify, durable) = oneshot::channel();
        self.endorsements.send(records, endorsements, commands, Some(notify)).await;
        // The channel closes without a reply if the consensus task has exited.
        if durable.await.is_ok() {
            self.driver.handle_durable(awaiting_durability);
        }
    }

    /// Passes the state changes that a committed block caused to each component of the control task.
    fn on_block_folded(&mut self, folded: FoldedBlock) {
        let cycle = self.driver.cycle();
        let is_replaying = self.driver.is_replaying();
        let record = self.on_call.record_block(cycle, &folded, &self.driver.pending_results(), is_replaying);
        let now = clock::steady_clock();
        let state = cycle.state();
        let FoldedBlock { block, changes, .. } = &folded;
        self.published.publish_changes(changes, state);
        self.feed.apply_changes(changes, state);
        self.times.record_changes(changes, now);

        let since_close = |seq| self.times.time_since_close(seq, now);
        for change in changes {
            self.metrics.record_change(change);
            if let FoldChange::PlanLogged(plan) = change {
                // While this replica catches up, its latency is meaningless: the others logged the plan long before.
                let is_catching_up = is_replaying || self.consensus.borrow().is_behind();
                if !is_catching_up {
                    self.metrics.record_plan_latency(since_close(plan.document().seq));
                }
            } else if let FoldChange::PoliciesChanged(change) = change {
                self.metrics.drop_removed_targets(&change.targets, state.genesis());
                if change.is_signed() {
                    // Operators signed the change, so it can alter the sources.
                    self.windows.apply_policies(state);
                } else {
                    // Only the members of patterns have changed.
                    self.windows.apply_members(state);
                }
                self.status_builder.update_parameters(state.genesis());
            }
        }

        // Replayed blocks must neither start a drill nor count as current performance.
        if !is_replaying {
            self.oversight.on_block_folded(&folded, state, since_close, now);
        }
        self.events.record_changes(changes, since_close);
        for bundle in &folded.bundles {
            self.feed.add_bundle(bundle);
        }

        // Publish the status before the outcomes, so that a client that sees an outcome also sees its effect.
        self.status_builder.apply_block(&folded, state);
        self.publish_status();
        self.published.publish_outcomes(changes, block);
        if self.driver.may_store() {
            self.store.push_block(folded, record);
        } else {
            // This replica's state has diverged, so its results must not be stored. The store folds these
            // blocks itself, starting from a certified state.
            self.store.reset_to_height(folded.block.height());
        }
    }

    /// Passes the findings and plans of one cycle to the timings, metrics, status and events.
    fn on_decision(&mut self, decided: &CycleResult) {
        self.times.record_decision(decided, clock::steady_clock());
        let proven =
            decided.findings.iter().filter(|finding| finding.symptom.certainty() == Certainty::Proven);
        let policies_with_finding = proven
            .filter_map(|finding| finding.policy.as_deref())
            .chain(self.driver.cycle().policies_with_symptom());
        self.metrics.record_findings(
            self.driver.cycle().state().genesis().reporting_policies(),
            policies_with_finding,
        );
        self.status_builder.update_blocked_policies(&decided.report, self.driver.cycle());
        self.events.emit_plans_derived(decided);
    }

    fn raise_alarm(&mut self, alarm: &CycleAlarm) {
        let by = self.status_builder.raise_alarm(alarm, self.me, clock::steady_clock());
        self.events.emit_alarm(&by, alarm);
    }

    /// Handles divergence from the certified state: raises an alarm and stops endorsing until that state is
    /// installed.
    fn on_divergence(&mut self, certified: &StableCheckpoint, own: SnapshotId) {
        let height = certified.height();
        let certified = certified.checkpoint().state.root();
        let own = own.root();
        let detail = format!(
            "at height {height} a quorum certified the state {certified}, but this replica's state is {own}"
        );
        tracing::error!(
            target: LOG_TARGET, %height, %certified, %own, "this replica's state differs from the certified state"
        );
        self.driver.handle_divergence(height);
        self.status_builder.raise_divergence_alarm(detail.clone(), self.me, clock::steady_clock());
        self.events.emit_divergence_alarm(detail);
        self.publish_status();
    }

    /// Installs a certified state from peers or from the journal.
    fn install(
        &mut self,
        checkpoint: &StableCheckpoint,
        snapshot: &StateSnapshot,
    ) -> Result<(), ControlExit> {
        let height = checkpoint.height();
        let state = snapshot.id().root();
        if let Err(error) = self.driver.install(height, &snapshot.to_bytes()) {
            return Err(ControlExit::Unreadable(height, error));
        }
        tracing::info!(target: LOG_TARGET, %height, %state, "replaced this replica's state with a snapshot that a quorum certified");
        self.on_state_restored();
        self.store.reset_to_height(height);
        self.events.emit_state_installed(height, state);
        self.publish_status();
        Ok(())
    }

    /// Updates the API data and the status from a restored state.
    fn on_state_restored(&mut self) {
        self.on_call.restore_from(self.driver.cycle());
        let state = self.driver.cycle().state();
        self.windows.apply_policies(state);
        self.status_builder.update_parameters(state.genesis());
        self.status_builder.restore_from(state);
        self.feed.restore_from(state);
        self.published.publish_state(state);
        // Publish the status before the outcomes, so that a client that sees an outcome also sees its effect.
        self.publish_status();
        self.published.publish_skipped_outcomes(self.driver.cycle().state());
    }

    /// Renews the list of problems if that is due, publishes the status, and then emits the buffered events.
    fn publish_status(&mut self) {
        self.status_builder.update_rejections(self.published.refused_documents());
        // A replayed state is old, so it must not start or end pages.
        if !self.driver.is_replaying() {
            self.on_call.update_problems(
                self.driver.cycle(),
                &mut self.status_builder,
                &self.windows.unselected_series(),
            );
        }
        self.status.send_if_modified(|shown| self.status_builder.publish_into(shown));
        self.events.flush();
    }
}

async fn wait_for_stop(stop: &mut watch::Receiver<bool>) {
    // A dropped sender also means stop.
    let _ = stop.wait_for(|stop| *stop).await;
}
