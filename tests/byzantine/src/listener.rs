//! The listener: a replica that records its traffic. It votes according to the protocol and writes every
//! frame that it receives to a file, in the form needed to search for equivocation: with signatures, and with
//! complete proposals.
//!
//! It sends no reports and no endorsements. Invariant: a frame is written to the file before it is processed.

use std::{
    fs::File,
    io::{BufWriter, Write as _},
    path::Path,
    sync::Arc,
    time::Duration,
};

use quorate_config::ReplicaConfig;
use quorate_consensus::{
    Config, ConsensusHistory, Core, Input, Message, Output, ViewTimeouts,
    batches::{BatchOutput, BatchTracker, MIN_REFERENCED_BATCH_BYTES},
    journal::{JournalConfig, JournalIdentity, SEGMENT_BYTES},
};
use quorate_consensus_io::{
    task::PeerPayload,
    transport::{LinkSender, LinksConfig, LinksStatus, PastEpochs, PeerLinks, SendPriority},
};
use quorate_disk::{FileDisk, SALT_BYTES, Salt};
use quorate_documents::rules::Rules;
use quorate_replica::Membership;
use quorate_runtime::{clock::wall_clock, http::server, lifecycle::wait_for_shutdown_request};
use quorate_types::Millis;
use tokio::time::{Instant, MissedTickBehavior};

/// The interval at which the status of the peer links is polled and the file of recorded frames is flushed.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(100);

/// Records frames until shutdown is requested.
pub(crate) async fn run(config: &ReplicaConfig, membership: Membership, file: &Path) -> anyhow::Result<()> {
    let (links, mut inbox) = PeerLinks::start(LinksConfig {
        past: PastEpochs::default(),
        committee: membership.root.committee().clone(),
        me: membership.me,
        secret: membership.key.clone(),
        listener: server::listen(config.listen).await?,
        peers: membership.addresses(config),
        now: wall_clock,
    })?;
    let mut seat = RecordingReplica::open(membership, links.sender())?;
    let mut wire = BufWriter::new(File::create(file)?);
    let mut housekeeping = tokio::time::interval(HOUSEKEEPING_INTERVAL);
    housekeeping.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut end = tokio::spawn(wait_for_shutdown_request());
    let (began, mut connects) = (Instant::now(), Vec::new());
    let clock = || Millis::new(u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX));
    loop {
        let never = Millis::from_secs(3600).plus(clock());
        let timer = began + Duration::from_millis(seat.core.next_timeout().unwrap_or(never).as_millis());
        let mut inputs = Vec::new();
        tokio::select! {
            inbound = inbox.recv() => {
                let Some(inbound) = inbound else { break };
                match borsh::from_slice(&inbound.frame) {
                    Ok(PeerPayload::Consensus(message)) => seat.batches.receive(clock(), inbound.from, message),
                    Ok(PeerPayload::Batch(message)) => seat.batches.handle(clock(), inbound.from, message),
                    Ok(PeerPayload::Endorsement(_)) | Err(_) => borsh::to_writer(&mut wire, &(inbound.from, &*inbound.frame))?,
                }
            }
            () = tokio::time::sleep_until(timer) => inputs.push(Input::Timer),
            _ = housekeeping.tick() => {
                wire.flush()?;
                inputs.extend(new_connection_inputs(&links.sender().status(), &mut connects));
            }
            _ = &mut end => break,
        }
        inputs.extend(seat.record_messages(clock(), &mut wire)?);
        for input in inputs {
            // An invalid message from a peer has already been recorded, so the error is ignored.
            let _ = seat.core.handle(clock(), input);
        }
        seat.process_outputs()?;
    }
    wire.flush()?;
    links.shutdown().await;
    Ok(())
}

/// A replica that votes honestly and records the frames that it receives. It uses the consensus core and
/// journal of the replica that it replaces.
struct RecordingReplica {
    core: Core,
    batches: BatchTracker,
    history: ConsensusHistory<FileDisk>,
    links: LinkSender,
}

impl RecordingReplica {
    /// Opens the replica's journal and resumes from it.
    fn open(membership: Membership, links: LinkSender) -> anyhow::Result<Self> {
        let Membership { root, genesis, me, key, epochs } = membership;
        let identity = JournalIdentity { cluster: root.committee().cluster(), key: key.public().id() };
        let consensus = Config {
            committee: Arc::new(root.committee().clone()),
            me,
            key,
            times: ViewTimeouts::default(),
            checkpoint_interval: genesis.parameters.checkpoint_interval,
        };
        let disk = FileDisk::open(&epochs.journal_path(root.committee().epoch()))?;
        // A fixed salt is enough, because this journal is never attacked.
        let salt = Salt::new([0; SALT_BYTES]);
        let journal = JournalConfig { identity, salt, segment_bytes: SEGMENT_BYTES };
        let (history, mut core, _) = ConsensusHistory::open(disk, journal, consensus)?;
        if root
            .root()
            .rules
            .and_then(Rules::from_number)
            .unwrap_or(genesis.rules)
            .suspects_before_view_changes()
        {
            core.enable_suspicions();
        }
        Ok(Self { core, batches: BatchTracker::new(me, MIN_REFERENCED_BATCH_BYTES), history, links })
    }

    /// Writes the consensus messages whose command batches have all arrived to `wire`, and returns them.
    /// Missing batches are requested from the leader immediately.
    fn record_messages(&mut self, now: Millis, wire: &mut BufWriter<File>) -> anyhow::Result<Vec<Input>> {
        self.batches.handle_timer(self.batches.next_timeout().unwrap_or(now));
        let mut inputs = Vec::new();
        while let Some(output) = self.batches.poll_output() {
            match output {
                BatchOutput::Deliver(from, message) => {
                    borsh::to_writer(
                        &mut *wire,
                        &(from, borsh::to_vec(&PeerPayload::Consensus(message.clone()))?),
                    )?;
                    inputs.push(Input::Message { from, message });
                }
                BatchOutput::Ask(to, missing) => {
                    self.links.send(
                        to,
                        borsh::to_vec(&PeerPayload::Batch(missing))?.into(),
                        SendPriority::Urgent,
                    )?;
                }
                BatchOutput::Answer(..) | BatchOutput::Refuse(..) => {}
            }
        }
        Ok(inputs)
    }

    /// Processes the consensus core's outputs, except those meant for the application.
    fn process_outputs(&mut self) -> anyhow::Result<()> {
        while let Some(output) = self.core.poll_output() {
            let (to, message) = match output {
                Output::Persist(record) | Output::Append(record) => {
                    self.history.append(&record)?;
                    self.history.sync()?;
                    continue;
                }
                Output::Send { to, message } => (Some(to), message),
                Output::Broadcast(message) => (None, message),
                // Other replicas serve fetch requests, and the listener runs no state machine.
                Output::Commit(_)
                | Output::ServeFromJournal { .. }
                | Output::ServeChunks { .. }
                | Output::Stable { .. }
                | Output::Diverged { .. }
                | Output::Evidence(_)
                | Output::Install { .. } => continue,
            };
            let class = send_priority(&message);
            let frame = borsh::to_vec(&PeerPayload::Consensus(message))?.into();
            // The link layer handles links that are down.
            let _ = match to {
                Some(peer) => self.links.send(peer, frame, class),
                None => self.links.broadcast(&frame, class),
            };
        }
        Ok(())
    }
}

/// Returns an input for each peer whose link came up since the last call.
fn new_connection_inputs(status: &LinksStatus, seen: &mut Vec<u64>) -> Vec<Input> {
    seen.resize(status.peers.len(), 0);
    let new = status.peers.iter().zip(seen).filter_map(|(peer, seen)| {
        let before = std::mem::replace(seen, peer.connects);
        (peer.connects > before && peer.sending_since.is_some()).then_some(Input::PeerConnected(peer.peer))
    });
    new.collect()
}

const fn send_priority(message: &Message) -> SendPriority {
    match message {
        Message::Pbft(message) if message.is_bulk() => SendPriority::Bulk,
        Message::Commands(_)
        | Message::Committed(_)
        | Message::BlockResponse(_)
        | Message::CheckpointVote(_)
        | Message::Checkpoint(_)
        | Message::Gone(_)
        | Message::ChunkRequest(_)
        | Message::Chunks(_) => SendPriority::Bulk,
        Message::Proposal(_)
        | Message::Vote(_)
        | Message::Timeout(_)
        | Message::Certificates(_)
        | Message::BlockRequest(_)
        | Message::Pbft(_) => SendPriority::Urgent,
    }
}
