//! [I/O] The task that runs a replica's consensus. It owns the core, the journal and the links to peers.
//!
//! The task executes the core's outputs in order and makes no protocol decisions. Invariant: when the core or
//! the application asks for a record to be durable, the record is synced before any later output leaves the
//! replica. Records that are written together share one sync.

mod backlog;
mod ends;
mod frame;
mod hindrance;
mod opened;
mod overflow;

use borsh::BorshSerialize as _;
use bytes::Bytes;
use std::time::Duration;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::Instant,
};

use backlog::Backlog;
pub use ends::{ConsensusRequest, ConsensusStatus, Ends, Event, Handles, channels};
use frame::passes;
pub use frame::{Frame, batch_in};
pub use hindrance::Hindrance;
use hindrance::{Addressed, Held};
pub use opened::{Opened, StartError, begin, open, read_past};

use crate::{
    task::overflow::Overflow,
    transport::{Class, Inbound, Inbox, LinkSender},
};
use quorate_consensus::{
    ArchiveError, Command, Core, History, Input, Message, Output, PeerAnswer, Record, Rejected, Restated,
    Share, Snapshot, StableCheckpoint,
    batches::{BatchOutput, Batches, LEAST_NAMED_BYTES},
    certify::MAX_SUBJECT_NAME_BYTES,
    journal::JournalError,
    limits::MAX_GOSSIP_COMMANDS,
};
use quorate_disk::Disk;
use quorate_types::{ConductCounter, ConductCounts, Millis, ReplicaIndex};

const LOG_TARGET: &str = "quorate::consensus::task";

/// The maximum number of inputs processed in one round. The outputs of a round are executed together, with
/// one sync.
const ROUND_INPUTS: usize = 256;

/// The interval at which the task checks the links and publishes its status.
const HOUSEKEEPING: Duration = Duration::from_millis(100);

/// The maximum time spent on inputs in one round before the outputs are executed. It is too short for a peer
/// to notice.
const ROUND_TIME: Duration = Duration::from_millis(5);

/// The cooldown during which nothing is read from a peer that sent an invalid message (rule CONS-L2). It
/// limits such a peer to 100 messages per second, each costing at most the signature checks of a few
/// certificates.
const UNSOUND_PAUSE: Duration = Duration::from_millis(10);

/// Runs consensus until all request senders are dropped or the journal fails.
///
/// # Errors
/// Returns [`JournalError`] if the journal can no longer be written. The process must then exit.
pub async fn run(opened: Opened, links: LinkSender, inbox: Inbox, ends: Ends) -> Result<(), JournalError> {
    run_boxed(opened, links, inbox, ends).await
}

/// Boxes the future so that it is compiled here, fully optimised, and not in the crate that awaits it.
fn run_boxed(
    opened: Opened,
    links: LinkSender,
    inbox: Inbox,
    ends: Ends,
) -> std::pin::Pin<Box<dyn Future<Output = Result<(), JournalError>> + Send>> {
    Box::pin(event_loop(opened, links, inbox, ends))
}

async fn event_loop(
    opened: Opened,
    links: LinkSender,
    mut inbox: Inbox,
    ends: Ends,
) -> Result<(), JournalError> {
    let Ends { mut requests, events, status } = ends;
    inbox.let_pass(passes);
    inbox.read_batches(batch_in);
    let mut task = Task::new(opened, links, events.clone());
    task.carry_out()?;
    let mut housekeeping = tokio::time::interval(HOUSEKEEPING);
    housekeeping.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let timer = task.next_timer();
        tokio::select! {
            inbound = inbox.recv(), if !task.is_behind() => match inbound {
                Some(inbound) => task.receive(inbound),
                None => return Ok(()),
            },
            request = requests.recv() => match request {
                Some(request) => task.serve_batch(request, &mut requests)?,
                None => return Ok(()),
            },
            () = tokio::time::sleep_until(timer), if !task.is_behind() => task.input(None, Input::Timer),
            _ = housekeeping.tick() => task.keep_house(&status),
            permit = events.reserve(), if !task.backlog.is_empty() => match (permit, task.backlog.pop()) {
                (Ok(permit), Some(event)) => permit.send(event),
                (Ok(_), None) => {}
                (Err(_), _) => return Ok(()),
            },
        }
        task.slow_down(&mut inbox);
        let round_began = Instant::now();
        for _ in 0..ROUND_INPUTS {
            // Alternate between peer messages and application requests, so that neither starves the other.
            let inbound = if task.is_behind() { None } else { inbox.try_recv() };
            let request = requests.try_recv().ok();
            let is_idle = inbound.is_none() && request.is_none();
            if let Some(inbound) = inbound {
                task.receive(inbound);
                task.slow_down(&mut inbox);
            }
            if let Some(request) = request {
                task.serve_batch(request, &mut requests)?;
                task.slow_down(&mut inbox);
            }
            if is_idle || round_began.elapsed() >= ROUND_TIME {
                break;
            }
        }
        if !task.is_behind() {
            task.batches.handle_timer(task.now());
            task.deliver();
        }
        task.carry_out()?;
    }
}

struct Task<D> {
    core: Core,
    history: History<D>,
    batches: Batches,
    peers: Vec<ReplicaIndex>,
    links: LinkSender,
    events: mpsc::Sender<Event>,
    /// The smallest number of replicas that must include an honest one (f + 1).
    one_honest: usize,
    began: Instant,
    backlog: Backlog,
    /// This replica's own commands that did not fit in the mempool.
    overflow: Overflow,
    /// Whether commands were queued since the core last received `Input::Seal`, which makes it act on them.
    is_unsealed: bool,
    /// Whether the journal has unsynced records that must be durable before any further output is released.
    must_sync: bool,
    /// The outputs to release after the next sync, in order.
    leaving: Vec<Leaving>,
    /// The connection count of each peer at the last check.
    connects: Vec<u64>,
    /// The peer that just sent an invalid message, one that no honest replica would send.
    unsound: Option<ReplicaIndex>,
    /// Counts of the messages rejected before they reached the core. The core counts all others (rule
    /// CONS-O1).
    refused: ConductCounts,
    hindrance: Hindrance,
    held: Held,
    status: ConsensusStatus,
}

enum Leaving {
    Frame { to: Option<ReplicaIndex>, frame: Frame, class: Class },
    Answer(oneshot::Sender<Result<(), Rejected>>, Result<(), Rejected>),
    Durable(oneshot::Sender<()>),
    Event(Event),
}

impl<D: Disk> Task<D> {
    fn new(mut opened: Opened<D>, links: LinkSender, events: mpsc::Sender<Event>) -> Self {
        if !opened.keeps_formats_1 {
            opened.history.use_checksums();
        }
        Self {
            core: opened.core,
            history: opened.history,
            batches: Batches::new(
                opened.me,
                if opened.keeps_formats_1 { usize::MAX } else { LEAST_NAMED_BYTES },
            ),
            peers: opened.peers,
            links,
            events,
            one_honest: opened.one_honest,
            began: Instant::now(),
            backlog: Backlog::default(),
            overflow: Overflow::default(),
            is_unsealed: false,
            must_sync: false,
            leaving: Vec::new(),
            connects: Vec::new(),
            unsound: None,
            refused: ConductCounts::default(),
            hindrance: Hindrance::default(),
            held: Held::default(),
            status: ConsensusStatus::default(),
        }
    }

    fn now(&self) -> Millis {
        Millis::new(u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    fn next_timer(&self) -> Instant {
        // `select!` needs a deadline even if no timer is set, so use one that is an hour away.
        let never = Millis::from_secs(3600).plus(self.now());
        let due =
            self.core.next_timeout().into_iter().chain(self.batches.next_timeout()).min().unwrap_or(never);
        let due = self.began + Duration::from_millis(due.as_millis());
        self.held.due().map_or(due, |held| held.min(due))
    }

    /// Returns whether reading from peers is paused until the application catches up (rule CONS-L1).
    const fn is_behind(&self) -> bool {
        self.backlog.is_full()
    }

    fn receive(&mut self, Inbound { from, frame: bytes, batch }: Inbound) {
        if self.hindrance.is_deaf && self.hindrance.cut.contains(&from) {
            return;
        }
        let batch = batch.map(|commands| Frame::Consensus(Message::Commands(commands)));
        match batch.map_or_else(|| borsh::from_slice(&bytes), Ok) {
            Ok(Frame::Consensus(message)) => self.batches.receive(self.now(), from, message),
            Ok(Frame::Batch(message)) => self.batches.handle(self.now(), from, message),
            Ok(Frame::Endorsement(endorsement)) => {
                if endorsement.subject.of.len() > MAX_SUBJECT_NAME_BYTES {
                    self.blame(from, ConductCounter::RefusedMalformed);
                    return self.refuse(from, "long_name", "the subject name of an endorsement is too long");
                }
                if !self.backlog.endorse(from, endorsement) {
                    self.refused.add(from, ConductCounter::RefusedUntimely, 1);
                    self.refuse(
                        from,
                        "endorsements",
                        "too many endorsements from this peer are queued for the application",
                    );
                }
            }
            Err(error) => {
                self.blame(from, ConductCounter::RefusedMalformed);
                let why = format!("a frame of {} bytes is malformed: {error}", bytes.len());
                self.refuse(from, "malformed", &why);
            }
        }
        self.deliver();
    }

    /// Handles the outputs of the batch layer: delivers peer messages to the core, sends requests and
    /// responses, and counts rejections.
    fn deliver(&mut self) {
        while let Some(output) = self.batches.poll_output() {
            match output {
                BatchOutput::Deliver(from, message) => {
                    self.input(Some(from), Input::Message { from, message });
                }
                BatchOutput::Ask(to, missing) => self.leave(Some(to), Frame::Batch(missing), Class::Urgent),
                BatchOutput::Answer(to, whole) => {
                    self.leave(Some(to), Frame::Consensus(whole), Class::Urgent);
                }
                BatchOutput::Refuse(from, rejected) => {
                    self.refused.add(from, rejected.counter(), 1);
                    self.reject(from, rejected);
                }
            }
        }
    }

    fn input(&mut self, from: Option<ReplicaIndex>, input: Input) {
        let now = self.now();
        if let Err(rejected) = self.core.handle(now, input)
            && let Some(from) = from
        {
            self.reject(from, rejected);
        }
    }

    fn reject(&mut self, from: ReplicaIndex, rejected: Rejected) {
        if rejected.is_unsound() {
            self.unsound = Some(from);
        }
        self.refuse(from, rejected.as_str(), &rejected.to_string());
    }

    /// Records that the peer sent an invalid message that never reached the core.
    fn blame(&mut self, peer: ReplicaIndex, counter: ConductCounter) {
        self.unsound = Some(peer);
        self.refused.add(peer, counter, 1);
    }

    fn refuse(&mut self, from: ReplicaIndex, kind: &'static str, why: &str) {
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
    fn slow_down(&mut self, inbox: &mut Inbox) {
        if let Some(peer) = self.unsound.take() {
            inbox.rest(peer, UNSOUND_PAUSE);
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
            self.serve(request)?;
            if !is_command {
                break;
            }
        }
        Ok(())
    }

    fn serve(&mut self, request: ConsensusRequest) -> Result<(), JournalError> {
        match request {
            ConsensusRequest::Submit { share, command, answer } => {
                let result = self.submit(share, command);
                if let Some(answer) = answer {
                    self.leaving.push(Leaving::Answer(answer, result));
                }
            }
            ConsensusRequest::SubmitAll(commands) => self.submit_own(commands),
            ConsensusRequest::Endorse { notes, then, submit, durable } => {
                // Collect the core's earlier outputs first, to preserve their order.
                self.collect()?;
                for note in notes {
                    self.history.note(&note)?;
                    self.must_sync = true;
                }
                let frames = then.into_iter().map(|endorsement| Leaving::Frame {
                    to: None,
                    frame: Frame::Endorsement(endorsement),
                    class: Class::Expedited,
                });
                self.leaving.extend(frames);
                self.leaving.extend(durable.map(Leaving::Durable));
                self.submit_own(submit);
            }
            ConsensusRequest::Remind { to, endorsements } => {
                let frames = endorsements.into_iter().map(|endorsement| Leaving::Frame {
                    to: Some(to),
                    frame: Frame::Endorsement(endorsement),
                    class: Class::Expedited,
                });
                self.leaving.extend(frames);
            }
            ConsensusRequest::Checkpoint { height, snapshot, notes, installed, ends } => {
                // Ignore a stale snapshot: an event that resets the application to another state may still be
                // queued.
                if installed == self.core.installed() {
                    let state = snapshot.id();
                    self.history.name_state(height, snapshot, notes);
                    let input = match ends {
                        Some(end) => Input::Ends { end, snapshot: state, installed },
                        None => Input::StateAt { height, snapshot: state, installed },
                    };
                    self.input(None, input);
                }
            }
            ConsensusRequest::Unsound(peer) => self.blame(peer, ConductCounter::RefusedSignatures),
            ConsensusRequest::Heed(caution) => self.input(None, Input::Caution(caution)),
            ConsensusRequest::Hinder(hindrance) => {
                for peer in std::mem::replace(&mut self.hindrance, hindrance).cut {
                    self.reconnected(peer);
                }
            }
            ConsensusRequest::KeepAbove(height) => self.history.keep_above(height),
            ConsensusRequest::ReadBase { for_height, answer } => {
                // Ignore the error if the requester has dropped its receiver.
                drop(answer.send(self.history.base_for(for_height)));
            }
            ConsensusRequest::Read { above, answer } => {
                // Ignore the error if the requester has dropped its receiver.
                drop(answer.send(self.history.blocks_above(above)));
            }
        }
        Ok(())
    }

    fn submit(&mut self, share: Share, command: Command) -> Result<(), Rejected> {
        let now = self.now();
        let result = self.core.handle(now, Input::Queue(share, command));
        self.is_unsealed = true;
        if result.is_err() {
            self.status.without_room += 1;
        }
        result
    }

    fn submit_own(&mut self, commands: Vec<Command>) {
        self.is_unsealed |= !commands.is_empty();
        if self.core.handle(self.now(), Input::QueueAll(commands.clone())).is_ok() {
            return;
        }
        for command in commands {
            if let Err(error) = self.submit(Share::Own, command.clone()) {
                tracing::warn!(target: LOG_TARGET, %error, "the mempool rejected one of this replica's own commands; it will be retried");
                self.overflow.keep(command);
            }
        }
    }

    /// Drains the core's outputs: appends records to the journal and queues everything else for release.
    fn collect(&mut self) -> Result<(), JournalError> {
        if std::mem::take(&mut self.is_unsealed) {
            self.input(None, Input::Seal);
        }
        while let Some(output) = self.core.poll_output() {
            match output {
                Output::Persist(record) => {
                    if !self.must_sync {
                        // Outputs that precede this record need not wait for its sync.
                        self.release();
                    }
                    self.append(&record)?;
                    self.must_sync = true;
                }
                Output::Append(record) => self.append(&record)?,
                Output::Send { to, message } => self.send(Some(to), message),
                Output::Broadcast(message) => self.send(None, message),
                Output::Commit(committed) => {
                    self.batches.committed(self.now(), &committed.block);
                    self.leaving.push(Leaving::Event(Event::Committed(committed)));
                }
                Output::Stable { checkpoint, restated, reload } => {
                    self.stable(checkpoint, &restated, reload)?;
                }
                Output::Evidence(evidence) => {
                    self.leaving.push(Leaving::Event(Event::Evidence(evidence)));
                }
                Output::Diverged { certified, own } => {
                    self.leaving.push(Leaving::Event(Event::Diverged { certified, own }));
                }
                Output::Install { checkpoint, snapshot, restated } => {
                    self.install(checkpoint, snapshot, &restated)?;
                }
                Output::ServeFromJournal { to, request } => self.answer(to, self.history.answer(&request)),
                Output::ServeChunks { to, request } => {
                    let answer = self.history.chunks(&request);
                    self.answer(to, answer);
                }
            }
        }
        Ok(())
    }

    fn answer(&mut self, to: ReplicaIndex, answer: Result<PeerAnswer, ArchiveError>) {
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

    fn stable(
        &mut self,
        checkpoint: StableCheckpoint,
        restated: &Restated,
        reload: bool,
    ) -> Result<(), JournalError> {
        let height = checkpoint.height();
        if !self.history.stable(checkpoint.clone(), restated)? {
            tracing::warn!(
                target: LOG_TARGET,
                %height, "no checkpoint record was written to the journal at this height; the next checkpoint \
                     may write one"
            );
        }
        self.leaving.push(Leaving::Event(Event::Stable(checkpoint.clone())));
        if !reload {
            return Ok(());
        }
        match self.history.reload(height) {
            Ok(Some(snapshot)) => {
                self.begin_at(checkpoint, snapshot);
                self.input(None, Input::Reloaded(height));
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
    fn install(
        &mut self,
        checkpoint: StableCheckpoint,
        snapshot: Snapshot,
        restated: &Restated,
    ) -> Result<(), JournalError> {
        if !self.history.install(checkpoint.clone(), &snapshot, restated)? {
            let height = checkpoint.height().number();
            tracing::error!(
                target: LOG_TARGET, height, "no checkpoint record was written to the journal for the installed checkpoint"
            );
        }
        self.begin_at(checkpoint, snapshot);
        Ok(())
    }

    /// Resets the application to a checkpoint, then redelivers the blocks above it that this replica has
    /// already committed.
    fn begin_at(&mut self, checkpoint: StableCheckpoint, snapshot: Snapshot) {
        let above = self.history.committed_above(checkpoint.height());
        self.leaving.push(Leaving::Event(Event::Installed { checkpoint, snapshot }));
        match above {
            Ok(above) => {
                let again = above.into_iter().map(|committed| Leaving::Event(Event::Committed(committed)));
                self.leaving.extend(again);
            }
            Err(error) => tracing::error!(
                target: LOG_TARGET, %error, "committed blocks cannot be read from the journal"
            ),
        }
    }

    fn append(&mut self, record: &Record) -> Result<(), JournalError> {
        self.history.append(record)
    }

    fn send(&mut self, to: Option<ReplicaIndex>, message: Message) {
        if self.hindrance.withholds(&message) {
            return;
        }
        let class = match &message {
            Message::Pbft(message) if message.is_bulk() => Class::Bulk,
            Message::Proposal(_)
            | Message::Vote(_)
            | Message::Timeout(_)
            | Message::Certificates(_)
            | Message::BlockRequest(_)
            | Message::ChunkRequest(_)
            | Message::Pbft(_) => Class::Urgent,
            Message::Commands(_)
            | Message::BlockResponse(_)
            | Message::CheckpointVote(_)
            | Message::Checkpoint(_)
            | Message::Gone(_)
            | Message::Chunks(_)
            | Message::Committed(_) => Class::Bulk,
        };
        let now = self.now();
        self.batches.sent(now, &message);
        let receivers = self.peers.iter().filter(|_| to.is_none());
        let outlines: Vec<_> =
            receivers.map(|peer| (*peer, self.batches.outline(now, *peer, &message))).collect();
        if outlines.iter().all(|(_, outline)| outline.is_none()) {
            return self.leave(to, Frame::Consensus(message), class);
        }
        for (peer, outline) in outlines {
            self.leave(
                Some(peer),
                outline.map_or_else(|| Frame::Consensus(message.clone()), Frame::Batch),
                class,
            );
        }
    }

    fn leave(&mut self, to: Option<ReplicaIndex>, frame: Frame, class: Class) {
        self.leaving.push(Leaving::Frame { to, frame, class });
    }

    /// Executes the core's outputs: syncs the journal if required, then releases all pending outputs in
    /// order.
    fn carry_out(&mut self) -> Result<(), JournalError> {
        self.collect()?;
        if self.must_sync && !self.leaving.is_empty() {
            let began = Instant::now();
            std::thread::sleep(self.hindrance.sync_delay);
            self.history.sync()?;
            self.must_sync = false;
            self.status.syncs += 1;
            self.status.sync_time += began.elapsed();
            let signed = self.core.signed_slot();
            (self.status.signed, self.status.signed_height) = (signed.view, signed.height);
        }
        self.release();
        Ok(())
    }

    /// Releases all pending outputs in order: frames to the links, responses and events to the application.
    fn release(&mut self) {
        for leaving in std::mem::take(&mut self.leaving) {
            match leaving {
                Leaving::Frame { to, frame, class } => self.transmit(to, &frame, class),
                // Ignore the error if the requester has dropped its receiver.
                Leaving::Answer(answer, result) => drop(answer.send(result)),
                Leaving::Durable(durable) => drop(durable.send(())),
                Leaving::Event(event) => self.backlog.push(event),
            }
        }
        while let Some(frame) = self.held.pop_due(Instant::now()) {
            self.hand_to_links(frame);
        }
        self.hand_over();
    }

    fn transmit(&mut self, to: Option<ReplicaIndex>, frame: &Frame, class: Class) {
        let mut bytes = Vec::with_capacity(borsh::object_length(frame).unwrap_or(0));
        frame.serialize(&mut bytes).expect("writing to memory does not fail");
        let frame = (to, Bytes::from(bytes), class);
        if self.hindrance.link_delay.is_zero() && self.held.due().is_none() {
            self.hand_to_links(frame);
        } else {
            self.held.push(Instant::now() + self.hindrance.link_delay, frame);
        }
    }

    fn hand_to_links(&self, (to, bytes, class): Addressed) {
        let cut = &self.hindrance.cut;
        let sent = match to {
            Some(peer) if cut.contains(&peer) => Ok(()),
            Some(peer) => self.links.send(peer, bytes, class),
            None if cut.is_empty() => self.links.broadcast(&bytes, class),
            None => {
                return self
                    .peers
                    .iter()
                    .for_each(|peer| self.hand_to_links((Some(*peer), bytes.clone(), class)));
            }
        };
        if let Err(error) = sent {
            tracing::error!(target: LOG_TARGET, %error, "cannot send a frame to a peer");
        }
    }

    /// Moves events from the backlog to the application's channel until it is full. This never blocks, so
    /// consensus continues while the application is slow.
    fn hand_over(&mut self) {
        while !self.backlog.is_empty()
            && let Ok(place) = self.events.try_reserve()
            && let Some(event) = self.backlog.pop()
        {
            place.send(event);
        }
    }

    fn tell_failed_removals(&mut self) {
        if let Some((times, error)) = self.history.failed_removals()
            && *times > self.status.failed_removals
        {
            tracing::warn!(
                target: LOG_TARGET, times, %error, "cannot remove old journal segments; retrying at the next checkpoint"
            );
            self.status.failed_removals = *times;
        }
    }

    /// Handles reports from `tellers` that another process is using this replica's key. Stops signing once f +
    /// 1 peers report it (rule CONS-R3).
    fn hear_of_own_key(&mut self, tellers: Vec<ReplicaIndex>) {
        if tellers.len() < self.one_honest || tellers.len() <= self.status.key_in_use.len() {
            return;
        }
        if self.status.key_in_use.is_empty() {
            tracing::error!(
                target: LOG_TARGET,
                ?tellers, "another process has this replica's key; this replica has stopped signing"
            );
            self.input(None, Input::KeyInUse);
        }
        self.status.key_in_use = tellers;
    }

    /// Notifies the core and the application that a peer has reconnected, so that they resend what it may
    /// have missed.
    fn reconnected(&mut self, peer: ReplicaIndex) {
        self.input(None, Input::PeerConnected(peer));
        self.leaving.push(Leaving::Event(Event::PeerConnected(peer)));
    }

    fn keep_house(&mut self, status: &watch::Sender<ConsensusStatus>) {
        let peers = self.links.status().peers;
        self.connects.resize(peers.len(), 0);
        for (peer, seen) in peers.iter().zip(std::mem::take(&mut self.connects)) {
            self.connects.push(peer.connects);
            if peer.connects > seen && peer.sending_since.is_some() {
                self.reconnected(peer.peer);
            }
        }
        let tellers = peers.iter().filter(|peer| peer.says_key_in_use).map(|peer| peer.peer);
        self.hear_of_own_key(tellers.collect());
        let now = self.now();
        self.overflow.try_again(|command| self.core.handle(now, Input::Submit(command)).is_ok());
        self.status.view = self.core.view();
        self.status.height = self.core.committed_height();
        self.status.pending = self.core.pending_commands();
        self.status.fetching = self.core.fetching();
        self.status.forgotten = self.core.forgotten();
        self.status.transfer = self.core.transfer();
        self.status.checkpoint = self.core.stable_checkpoint().map(|stable| *stable.checkpoint());
        self.status.backlog = self.backlog.len();
        self.status.observed = self.core.observed().iter().chain(self.refused.iter()).collect();
        self.status.not_voting = self.core.not_voting(now);
        self.tell_failed_removals();
        if *status.borrow() != self.status {
            status.send_replace(self.status.clone());
        }
    }
}

#[cfg(test)]
mod tests;
