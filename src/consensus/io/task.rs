//! [I/O] The task that runs a replica's consensus. It owns the core, the journal and the links to peers.
//!
//! The task executes the core's outputs in order and makes no protocol decisions. Invariant: when the core or
//! the application asks for a record to be durable, the record is synced before any later output leaves the
//! replica. Records that are written together share one sync.

mod backlog;
mod frame;
mod injected_faults;
mod interface;
mod overflow;
mod startup;

use borsh::BorshSerialize as _;
use bytes::Bytes;
use std::time::Duration;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::Instant,
};

use backlog::EventBacklog;
use frame::is_priority_frame;
pub use frame::{PeerPayload, decode_batch};
pub use injected_faults::InjectedFaults;
use injected_faults::{DelayedFrames, OutgoingFrame};
pub use interface::{
    ConsensusEvent, ConsensusHandles, ConsensusRequest, ConsensusStatus, TaskChannels, channels,
};
pub use startup::{OpenedConsensus, StartError, init_journal, open, serve_past_epoch_reads};

use crate::{
    task::overflow::CommandRetryQueue,
    transport::{InboundFrame, LinkInbox, LinkSender, SendPriority},
};
use quorate_consensus::{
    ArchiveError, Command, CommandClass, ConsensusHistory, ConsensusRecord, Core, Input, InputRejection,
    Message, Output, PeerAnswer, SavedConsensusState, StableCheckpoint, StateSnapshot,
    batches::{BatchOutput, BatchTracker, MIN_REFERENCED_BATCH_BYTES},
    certify::MAX_SUBJECT_NAME_BYTES,
    journal::JournalError,
    limits::MAX_GOSSIP_COMMANDS,
};
use quorate_disk::Disk;
use quorate_types::{ConductCounter, ConductCounts, Millis, ReplicaIndex};

const LOG_TARGET: &str = "quorate::consensus::task";

/// The maximum number of inputs processed in one iteration of the event loop. The outputs of an iteration are
/// executed together, with one journal sync.
const MAX_INPUTS_PER_ITERATION: usize = 256;

/// The interval at which the task checks the links and publishes its status.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum time that one iteration of the event loop spends on inputs before it executes the outputs. The
/// delay is too short for a peer to notice.
const MAX_ITERATION_TIME: Duration = Duration::from_millis(5);

/// The cooldown during which nothing is read from a peer that sent an invalid message (rule CONS-L2). It
/// limits such a peer to 100 messages per second, each costing at most the signature checks of a few
/// certificates.
const INVALID_MESSAGE_COOLDOWN: Duration = Duration::from_millis(10);

/// Runs consensus until all request senders are dropped or the journal fails.
///
/// # Errors
/// Returns [`JournalError`] if the journal can no longer be written. The process must then exit.
pub async fn run(
    opened: OpenedConsensus,
    links: LinkSender,
    inbox: LinkInbox,
    ends: TaskChannels,
) -> Result<(), JournalError> {
    run_boxed(opened, links, inbox, ends).await
}

/// Boxes the future so that it is compiled here, fully optimised, and not in the crate that awaits it.
fn run_boxed(
    opened: OpenedConsensus,
    links: LinkSender,
    inbox: LinkInbox,
    ends: TaskChannels,
) -> std::pin::Pin<Box<dyn Future<Output = Result<(), JournalError>> + Send>> {
    Box::pin(event_loop(opened, links, inbox, ends))
}

async fn event_loop(
    opened: OpenedConsensus,
    links: LinkSender,
    mut inbox: LinkInbox,
    ends: TaskChannels,
) -> Result<(), JournalError> {
    let TaskChannels { mut requests, events, status } = ends;
    inbox.set_priority_filter(is_priority_frame);
    inbox.set_batch_decoder(decode_batch);
    let mut task = ConsensusTask::new(opened, links, events.clone());
    task.flush_outputs()?;
    let mut housekeeping = tokio::time::interval(HOUSEKEEPING_INTERVAL);
    housekeeping.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let timer = task.next_timer();
        tokio::select! {
            inbound = inbox.recv(), if !task.is_application_behind() => match inbound {
                Some(inbound) => task.receive(inbound),
                None => return Ok(()),
            },
            request = requests.recv() => match request {
                Some(request) => task.serve_batch(request, &mut requests)?,
                None => return Ok(()),
            },
            () = tokio::time::sleep_until(timer), if !task.is_application_behind() => task.pass_input_to_core(None, Input::Timer),
            _ = housekeeping.tick() => task.run_housekeeping(&status),
            permit = events.reserve(), if !task.backlog.is_empty() => match (permit, task.backlog.pop()) {
                (Ok(permit), Some(event)) => permit.send(event),
                (Ok(_), None) => {}
                (Err(_), _) => return Ok(()),
            },
        }
        task.throttle_invalid_sender(&mut inbox);
        let round_began = Instant::now();
        for _ in 0..MAX_INPUTS_PER_ITERATION {
            // Alternate between peer messages and application requests, so that neither starves the other.
            let inbound = if task.is_application_behind() { None } else { inbox.try_recv() };
            let request = requests.try_recv().ok();
            let is_idle = inbound.is_none() && request.is_none();
            if let Some(inbound) = inbound {
                task.receive(inbound);
                task.throttle_invalid_sender(&mut inbox);
            }
            if let Some(request) = request {
                task.serve_batch(request, &mut requests)?;
                task.throttle_invalid_sender(&mut inbox);
            }
            if is_idle || round_began.elapsed() >= MAX_ITERATION_TIME {
                break;
            }
        }
        if !task.is_application_behind() {
            task.batches.handle_timer(task.now());
            task.handle_batch_outputs();
        }
        task.flush_outputs()?;
    }
}

struct ConsensusTask<D> {
    core: Core,
    history: ConsensusHistory<D>,
    batches: BatchTracker,
    peers: Vec<ReplicaIndex>,
    links: LinkSender,
    events: mpsc::Sender<ConsensusEvent>,
    /// The smallest number of replicas that must include an honest one (f + 1).
    one_honest: usize,
    started_at: Instant,
    backlog: EventBacklog,
    /// This replica's own commands that did not fit in the mempool.
    overflow: CommandRetryQueue,
    /// Whether commands were queued since the core last received `Input::Seal`, which makes it act on them.
    has_new_commands: bool,
    /// Whether the journal has unsynced records that must be durable before any further output is released.
    must_sync: bool,
    /// The outputs to release after the next sync, in order.
    pending_outputs: Vec<PendingOutput>,
    /// For each peer, how many times this replica had connected to it at the last check. An increase reveals
    /// a reconnection.
    connects: Vec<u64>,
    /// The peer that just sent an invalid message, one that no honest replica would send.
    peer_to_throttle: Option<ReplicaIndex>,
    /// Counts of the messages rejected before they reached the core. The core counts all others (rule
    /// CONS-O1).
    refused: ConductCounts,
    faults: InjectedFaults,
    delayed_frames: DelayedFrames,
    status: ConsensusStatus,
}

enum PendingOutput {
    Frame { to: Option<ReplicaIndex>, frame: PeerPayload, class: SendPriority },
    Answer(oneshot::Sender<Result<(), InputRejection>>, Result<(), InputRejection>),
    Durable(oneshot::Sender<()>),
    Event(ConsensusEvent),
}

impl<D: Disk> ConsensusTask<D> {
    fn new(mut opened: OpenedConsensus<D>, links: LinkSender, events: mpsc::Sender<ConsensusEvent>) -> Self {
        if !opened.keeps_formats_1 {
            opened.history.use_checksums();
        }
        Self {
            core: opened.core,
            history: opened.history,
            batches: BatchTracker::new(
                opened.me,
                if opened.keeps_formats_1 { usize::MAX } else { MIN_REFERENCED_BATCH_BYTES },
            ),
            peers: opened.peers,
            links,
            events,
            one_honest: opened.one_honest,
            started_at: Instant::now(),
            backlog: EventBacklog::default(),
            overflow: CommandRetryQueue::default(),
            has_new_commands: false,
            must_sync: false,
            pending_outputs: Vec::new(),
            connects: Vec::new(),
            peer_to_throttle: None,
            refused: ConductCounts::default(),
            faults: InjectedFaults::default(),
            delayed_frames: DelayedFrames::default(),
            status: ConsensusStatus::default(),
        }
    }

    fn now(&self) -> Millis {
        Millis::new(u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    fn next_timer(&self) -> Instant {
        // `select!` needs a deadline even if no timer is set, so use one that is an hour away.
        let never = Millis::from_secs(3600).plus(self.now());
        let due =
            self.core.next_timeout().into_iter().chain(self.batches.next_timeout()).min().unwrap_or(never);
        let due = self.started_at + Duration::from_millis(due.as_millis());
        self.delayed_frames.next_send_time().map_or(due, |held| held.min(due))
    }

    /// Returns whether reading from peers is paused until the application catches up (rule CONS-L1).
    const fn is_application_behind(&self) -> bool {
        self.backlog.is_full()
    }

    fn receive(&mut self, inbound: InboundFrame) {
        let InboundFrame { from, frame: bytes, batch } = inbound;
        if self.faults.is_deaf && self.faults.cut.contains(&from) {
            return;
        }
        let payload = match batch {
            // The task that received the batch has already decoded it.
            Some(commands) => Ok(PeerPayload::Consensus(Message::Commands(commands))),
            None => borsh::from_slice(&bytes),
        };
        match payload {
            Ok(PeerPayload::Consensus(message)) => self.batches.receive(self.now(), from, message),
            Ok(PeerPayload::Batch(message)) => self.batches.handle(self.now(), from, message),
            Ok(PeerPayload::Endorsement(endorsement)) => {
                if endorsement.subject.of.len() > MAX_SUBJECT_NAME_BYTES {
                    self.record_invalid_message(from, ConductCounter::RefusedMalformed);
                    return self.count_rejection(
                        from,
                        "long_name",
                        "a peer sent an endorsement (a signature for a certificate) whose subject name \
                             is too long",
                    );
                }
                if !self.backlog.push_endorsement(from, endorsement) {
                    self.refused.add(from, ConductCounter::RefusedUntimely, 1);
                    self.count_rejection(
                        from,
                        "endorsements",
                        "too many endorsements (signatures for certificates) from this peer are \
                             waiting to be processed",
                    );
                }
            }
            Err(error) => {
                self.record_invalid_message(from, ConductCounter::RefusedMalformed);
                let why = format!("a frame of {} bytes is malformed: {error}", bytes.len());
                self.count_rejection(from, "malformed", &why);
            }
        }
        self.handle_batch_outputs();
    }

    /// Handles the outputs of the layer that replaces command batches with digests: delivers peer messages to
    /// the core, sends requests for full proposals and responses to them, and counts rejections.
    fn handle_batch_outputs(&mut self) {
        while let Some(output) = self.batches.poll_output() {
            match output {
                BatchOutput::Deliver(from, message) => {
                    self.history.queue_batch(&message);
                    self.pass_input_to_core(Some(from), Input::Message { from, message });
                }
                BatchOutput::Ask(to, missing) => {
                    self.queue_frame(Some(to), PeerPayload::Batch(missing), SendPriority::Urgent);
                }
                BatchOutput::Answer(to, whole) => {
                    self.queue_frame(Some(to), PeerPayload::Consensus(whole), SendPriority::Urgent);
                }
                BatchOutput::Refuse(from, rejected) => {
                    self.refused.add(from, rejected.conduct_counter(), 1);
                    self.handle_rejection(from, rejected);
                }
            }
        }
    }

    fn pass_input_to_core(&mut self, from: Option<ReplicaIndex>, input: Input) {
        let now = self.now();
        if let Err(rejected) = self.core.handle(now, input)
            && let Some(from) = from
        {
            self.handle_rejection(from, rejected);
        }
    }

    fn handle_rejection(&mut self, from: ReplicaIndex, rejected: InputRejection) {
        if rejected.proves_faulty_sender() {
            self.peer_to_throttle = Some(from);
        }
        self.count_rejection(from, rejected.as_str(), &rejected.to_string());
    }

    /// Records that the peer sent an invalid message that never reached the core.
    fn record_invalid_message(&mut self, peer: ReplicaIndex, counter: ConductCounter) {
        self.peer_to_throttle = Some(peer);
        self.refused.add(peer, counter, 1);
    }

    fn count_rejection(&mut self, from: ReplicaIndex, kind: &'static str, why: &str) {
        let count = self.status.rejected.entry((from, kind)).or_default();
        *count += 1;
        if *count == 1 {
            tracing::warn!(
                target: LOG_TARGET,
                peer = %from, kind, why, "rejected a message from a peer; further rejections of this kind are counted but not \
                     logged"
            );
        }
    }

    /// Starts the cooldown of the peer that just sent an invalid message, if there is one (rule CONS-L2).
    fn throttle_invalid_sender(&mut self, inbox: &mut LinkInbox) {
        if let Some(peer) = self.peer_to_throttle.take() {
            inbox.pause_peer(peer, INVALID_MESSAGE_COOLDOWN);
        }
    }

    /// Serves queued requests up to and including the first that is not a `Submit`, so that commands that
    /// arrive together are sent as one batch.
    fn serve_batch(
        &mut self,
        first: ConsensusRequest,
        requests: &mut mpsc::Receiver<ConsensusRequest>,
    ) -> Result<(), JournalError> {
        let waiting = std::iter::from_fn(|| requests.try_recv().ok());
        for request in [first].into_iter().chain(waiting).take(MAX_GOSSIP_COMMANDS) {
            let is_command = matches!(request, ConsensusRequest::Submit { .. });
            self.serve_request(request)?;
            if !is_command {
                break;
            }
        }
        Ok(())
    }

    fn serve_request(&mut self, request: ConsensusRequest) -> Result<(), JournalError> {
        match request {
            ConsensusRequest::Submit { share, command, answer } => {
                let result = self.submit(share, command);
                if let Some(answer) = answer {
                    self.pending_outputs.push(PendingOutput::Answer(answer, result));
                }
            }
            ConsensusRequest::SubmitAll(commands) => self.submit_own_commands(commands),
            ConsensusRequest::Endorse { notes, then, submit, durable } => {
                // Collect the core's earlier outputs first, to preserve their order.
                self.collect_outputs()?;
                for note in notes {
                    self.history.append_application_record(&note)?;
                    self.must_sync = true;
                }
                let frames = then.into_iter().map(|endorsement| PendingOutput::Frame {
                    to: None,
                    frame: PeerPayload::Endorsement(endorsement),
                    class: SendPriority::Expedited,
                });
                self.pending_outputs.extend(frames);
                self.pending_outputs.extend(durable.map(PendingOutput::Durable));
                self.submit_own_commands(submit);
            }
            ConsensusRequest::Remind { to, endorsements } => {
                let frames = endorsements.into_iter().map(|endorsement| PendingOutput::Frame {
                    to: Some(to),
                    frame: PeerPayload::Endorsement(endorsement),
                    class: SendPriority::Expedited,
                });
                self.pending_outputs.extend(frames);
            }
            ConsensusRequest::Checkpoint { height, snapshot, notes, installed, ends } => {
                // Ignore a stale snapshot: an event that resets the application to another state may still be
                // queued.
                if installed == self.core.installed_height() {
                    let state = snapshot.id();
                    self.history.stage_snapshot(height, snapshot, notes);
                    let input = match ends {
                        Some(end) => Input::Ends { end, snapshot: state, installed },
                        None => Input::StateAt { height, snapshot: state, installed },
                    };
                    self.pass_input_to_core(None, input);
                }
            }
            ConsensusRequest::Unsound(peer) => {
                self.record_invalid_message(peer, ConductCounter::RefusedSignatures);
            }
            ConsensusRequest::Heed(adjustment) => self.pass_input_to_core(None, Input::Caution(adjustment)),
            ConsensusRequest::Hinder(faults) => {
                let previous = std::mem::replace(&mut self.faults, faults);
                // The peers that were cut off have missed frames, as if their links had been down.
                for peer in previous.cut {
                    self.handle_reconnect(peer);
                }
            }
            ConsensusRequest::KeepAbove(height) => self.history.retain_blocks_above(height),
            ConsensusRequest::ReadBase { for_height, answer } => {
                // Ignore the error if the requester has dropped its receiver.
                drop(answer.send(self.history.checkpoint_record_for(for_height)));
            }
            ConsensusRequest::Read { above, answer } => {
                // Ignore the error if the requester has dropped its receiver.
                drop(answer.send(self.history.read_blocks_above(above)));
            }
        }
        Ok(())
    }

    fn submit(&mut self, share: CommandClass, command: Command) -> Result<(), InputRejection> {
        let now = self.now();
        let result = self.core.handle(now, Input::Queue(share, command));
        self.has_new_commands = true;
        if result.is_err() {
            self.status.without_room += 1;
        }
        result
    }

    fn submit_own_commands(&mut self, commands: Vec<Command>) {
        self.has_new_commands |= !commands.is_empty();
        if self.core.handle(self.now(), Input::QueueAll(commands.clone())).is_ok() {
            return;
        }
        for command in commands {
            if let Err(error) = self.submit(CommandClass::Own, command.clone()) {
                tracing::warn!(target: LOG_TARGET, %error, "the mempool rejected one of this replica's own commands; it will be retried");
                self.overflow.push(command);
            }
        }
    }

    /// Drains the core's outputs: appends records to the journal and queues everything else for release.
    fn collect_outputs(&mut self) -> Result<(), JournalError> {
        if std::mem::take(&mut self.has_new_commands) {
            self.pass_input_to_core(None, Input::Seal);
        }
        while let Some(output) = self.core.poll_output() {
            match output {
                Output::Persist(record) => {
                    if !self.must_sync {
                        // Outputs that precede this record need not wait for its sync.
                        self.release_pending_outputs();
                    }
                    self.append(&record)?;
                    self.must_sync = true;
                }
                Output::Append(record) => self.append(&record)?,
                Output::Send { to, message } => self.send(Some(to), message),
                Output::Broadcast(message) => {
                    self.history.queue_batch(&message);
                    self.send(None, message);
                }
                Output::Commit(committed) => {
                    self.batches.record_commit(self.now(), &committed.block);
                    self.pending_outputs.push(PendingOutput::Event(ConsensusEvent::Committed(committed)));
                }
                Output::Stable { checkpoint, restated, reload } => {
                    self.handle_stable_checkpoint(checkpoint, &restated, reload)?;
                }
                Output::Evidence(evidence) => {
                    self.pending_outputs.push(PendingOutput::Event(ConsensusEvent::Evidence(evidence)));
                }
                Output::Diverged { certified, own } => {
                    self.pending_outputs
                        .push(PendingOutput::Event(ConsensusEvent::Diverged { certified, own }));
                }
                Output::Install { checkpoint, snapshot, restated } => {
                    self.install_checkpoint(checkpoint, snapshot, &restated)?;
                }
                Output::ServeFromJournal { to, request } => {
                    self.send_journal_response(to, self.history.answer_block_request(&request));
                }
                Output::ServeChunks { to, request } => {
                    let answer = self.history.answer_chunk_request(&request);
                    self.send_journal_response(to, answer);
                }
            }
        }
        Ok(())
    }

    fn send_journal_response(&mut self, to: ReplicaIndex, answer: Result<PeerAnswer, ArchiveError>) {
        match answer {
            Ok(answer) => {
                if let Some(message) = answer.into_message() {
                    self.send(Some(to), message);
                }
            }
            Err(error) => tracing::error!(
                target: LOG_TARGET, %error, "cannot read the journal to answer a peer's request"
            ),
        }
    }

    fn handle_stable_checkpoint(
        &mut self,
        checkpoint: StableCheckpoint,
        restated: &SavedConsensusState,
        reload: bool,
    ) -> Result<(), JournalError> {
        let height = checkpoint.height();
        if !self.history.write_stable_checkpoint(checkpoint.clone(), restated)? {
            tracing::warn!(
                target: LOG_TARGET,
                %height, "no checkpoint record was written to the journal at this height; the next checkpoint \
                     may write one"
            );
        }
        self.pending_outputs.push(PendingOutput::Event(ConsensusEvent::Stable(checkpoint.clone())));
        if !reload {
            return Ok(());
        }
        match self.history.reload(height) {
            Ok(Some(snapshot)) => {
                self.reset_application_to(checkpoint, snapshot);
                self.pass_input_to_core(None, Input::Reloaded(height));
            }
            Ok(None) => tracing::warn!(
                target: LOG_TARGET, %height, "the journal has no snapshot of the certified state at this height; the next \
                     checkpoint may provide one"
            ),
            Err(error) => tracing::error!(
                target: LOG_TARGET, %error, "the certified state cannot be read from the journal"
            ),
        }
        Ok(())
    }

    /// Installs a checkpoint fetched from peers and resets the application to it.
    fn install_checkpoint(
        &mut self,
        checkpoint: StableCheckpoint,
        snapshot: StateSnapshot,
        restated: &SavedConsensusState,
    ) -> Result<(), JournalError> {
        if !self.history.install(checkpoint.clone(), &snapshot, restated)? {
            let height = checkpoint.height().number();
            tracing::error!(
                target: LOG_TARGET, height, "no checkpoint record was written to the journal for the installed checkpoint"
            );
        }
        self.reset_application_to(checkpoint, snapshot);
        Ok(())
    }

    /// Resets the application to a checkpoint, then redelivers the blocks above it that this replica has
    /// already committed.
    fn reset_application_to(&mut self, checkpoint: StableCheckpoint, snapshot: StateSnapshot) {
        let above = self.history.read_all_blocks_above(checkpoint.height());
        self.pending_outputs.push(PendingOutput::Event(ConsensusEvent::Installed { checkpoint, snapshot }));
        match above {
            Ok(above) => {
                let again = above
                    .into_iter()
                    .map(|committed| PendingOutput::Event(ConsensusEvent::Committed(committed)));
                self.pending_outputs.extend(again);
            }
            Err(error) => tracing::error!(
                target: LOG_TARGET, %error, "committed blocks cannot be read from the journal"
            ),
        }
    }

    fn append(&mut self, record: &ConsensusRecord) -> Result<(), JournalError> {
        self.history.append(record)
    }

    fn send(&mut self, to: Option<ReplicaIndex>, message: Message) {
        if self.faults.should_drop_message(&message) {
            return;
        }
        let class = send_priority(&message);
        let now = self.now();
        self.batches.record_sent(now, &message);
        if to.is_some() {
            // Only a broadcast is shortened to an outline.
            return self.queue_frame(to, PeerPayload::Consensus(message), class);
        }
        let outlines: Vec<_> = self
            .peers
            .iter()
            .map(|peer| (*peer, self.batches.outline_proposal(now, *peer, &message)))
            .collect();
        if outlines.iter().all(|(_, outline)| outline.is_none()) {
            return self.queue_frame(None, PeerPayload::Consensus(message), class);
        }
        for (peer, outline) in outlines {
            let frame = match outline {
                Some(outline) => PeerPayload::Batch(outline),
                None => PeerPayload::Consensus(message.clone()),
            };
            self.queue_frame(Some(peer), frame, class);
        }
    }

    fn queue_frame(&mut self, to: Option<ReplicaIndex>, frame: PeerPayload, class: SendPriority) {
        self.pending_outputs.push(PendingOutput::Frame { to, frame, class });
    }

    /// Executes the core's outputs: syncs the journal if required, then releases all pending outputs in
    /// order.
    fn flush_outputs(&mut self) -> Result<(), JournalError> {
        self.collect_outputs()?;
        if self.must_sync && !self.pending_outputs.is_empty() {
            let began = Instant::now();
            std::thread::sleep(self.faults.sync_delay);
            self.history.sync()?;
            self.must_sync = false;
            self.status.syncs += 1;
            self.status.sync_time += began.elapsed();
            let signed = self.core.signed_slot();
            self.status.signed = signed.view;
            self.status.signed_height = signed.height;
        }
        self.release_pending_outputs();
        self.history.write_queued_batches()
    }

    /// Releases all pending outputs in order: frames to the links, responses and events to the application.
    fn release_pending_outputs(&mut self) {
        for output in std::mem::take(&mut self.pending_outputs) {
            match output {
                PendingOutput::Frame { to, frame, class } => self.transmit(to, &frame, class),
                // Ignore the error if the requester has dropped its receiver.
                PendingOutput::Answer(answer, result) => drop(answer.send(result)),
                PendingOutput::Durable(durable) => drop(durable.send(())),
                PendingOutput::Event(event) => self.backlog.push(event),
            }
        }
        while let Some(frame) = self.delayed_frames.pop_due(Instant::now()) {
            self.send_to_links(frame);
        }
        self.forward_events();
    }

    fn transmit(&mut self, to: Option<ReplicaIndex>, frame: &PeerPayload, class: SendPriority) {
        let mut bytes = Vec::with_capacity(borsh::object_length(frame).unwrap_or(0));
        frame.serialize(&mut bytes).expect("writing to memory does not fail");
        let frame = OutgoingFrame { to, bytes: Bytes::from(bytes), class };
        if self.faults.link_delay.is_zero() && self.delayed_frames.next_send_time().is_none() {
            self.send_to_links(frame);
        } else {
            self.delayed_frames.push(Instant::now() + self.faults.link_delay, frame);
        }
    }

    fn send_to_links(&self, frame: OutgoingFrame) {
        let OutgoingFrame { to, bytes, class } = frame;
        let cut = &self.faults.cut;
        let sent = match to {
            Some(peer) if cut.contains(&peer) => Ok(()),
            Some(peer) => self.links.send(peer, bytes, class),
            None if cut.is_empty() => self.links.broadcast(&bytes, class),
            None => {
                // A broadcast would also reach the peers that a drill has cut off.
                for peer in &self.peers {
                    self.send_to_links(OutgoingFrame { to: Some(*peer), bytes: bytes.clone(), class });
                }
                return;
            }
        };
        if let Err(error) = sent {
            tracing::error!(target: LOG_TARGET, %error, "cannot send a frame to a peer");
        }
    }

    /// Moves events from the backlog to the application's channel until it is full. This never blocks, so
    /// consensus continues while the application is slow.
    fn forward_events(&mut self) {
        while !self.backlog.is_empty()
            && let Ok(permit) = self.events.try_reserve()
            && let Some(event) = self.backlog.pop()
        {
            permit.send(event);
        }
    }

    fn log_failed_removals(&mut self) {
        if let Some((times, error)) = self.history.failed_removals()
            && *times > self.status.failed_removals
        {
            tracing::warn!(
                target: LOG_TARGET, times, %error, "cannot remove old journal segments; retrying at the next checkpoint"
            );
            self.status.failed_removals = *times;
        }
    }

    /// Handles reports from `tellers` that another process is using this replica's key. Stops signing once
    /// f + 1 peers report it (rule CONS-R3).
    fn handle_key_in_use_reports(&mut self, tellers: Vec<ReplicaIndex>) {
        if tellers.len() < self.one_honest || tellers.len() <= self.status.key_in_use.len() {
            return;
        }
        if self.status.key_in_use.is_empty() {
            tracing::error!(
                target: LOG_TARGET,
                ?tellers, "another process has this replica's key; this replica has stopped signing"
            );
            self.pass_input_to_core(None, Input::KeyInUse);
        }
        self.status.key_in_use = tellers;
    }

    /// Notifies the core and the application that a peer has reconnected, so that they resend what it may
    /// have missed.
    fn handle_reconnect(&mut self, peer: ReplicaIndex) {
        self.pass_input_to_core(None, Input::PeerConnected(peer));
        self.pending_outputs.push(PendingOutput::Event(ConsensusEvent::PeerConnected(peer)));
    }

    fn run_housekeeping(&mut self, status: &watch::Sender<ConsensusStatus>) {
        let peers = self.links.status().peers;
        self.connects.resize(peers.len(), 0);
        for (peer, seen) in peers.iter().zip(std::mem::take(&mut self.connects)) {
            self.connects.push(peer.connects);
            if peer.connects > seen && peer.sending_since.is_some() {
                self.handle_reconnect(peer.peer);
            }
        }
        let tellers = peers.iter().filter(|peer| peer.says_key_in_use).map(|peer| peer.peer);
        self.handle_key_in_use_reports(tellers.collect());
        let now = self.now();
        self.overflow.retry(|command| self.core.handle(now, Input::Submit(command)).is_ok());
        self.status.view = self.core.view();
        self.status.height = self.core.committed_height();
        self.status.pending = self.core.pending_commands();
        self.status.fetching = self.core.fetch_target_height();
        self.status.forgotten = self.core.lost_journal_view();
        self.status.transfer = self.core.transfer_progress();
        self.status.checkpoint = self.core.stable_checkpoint().map(|stable| *stable.checkpoint());
        self.status.backlog = self.backlog.len();
        self.status.observed = self.core.conduct_counts().iter().chain(self.refused.iter()).collect();
        self.status.not_voting = self.core.non_voting_peers(now);
        self.status.sent_bytes = peers.iter().map(|peer| (peer.peer, peer.sent_bytes)).collect();
        self.log_failed_removals();
        if *status.borrow() != self.status {
            status.send_replace(self.status.clone());
        }
    }
}

fn send_priority(message: &Message) -> SendPriority {
    match message {
        Message::Pbft(message) if message.is_bulk() => SendPriority::Bulk,
        Message::Proposal(_)
        | Message::Vote(_)
        | Message::Timeout(_)
        | Message::Certificates(_)
        | Message::BlockRequest(_)
        | Message::ChunkRequest(_)
        | Message::Pbft(_) => SendPriority::Urgent,
        Message::Commands(_)
        | Message::BlockResponse(_)
        | Message::CheckpointVote(_)
        | Message::Checkpoint(_)
        | Message::Gone(_)
        | Message::Chunks(_)
        | Message::Committed(_) => SendPriority::Bulk,
    }
}

#[cfg(test)]
mod tests;
