//! [I/O] The state of the consensus task, and the helpers that all its parts use to reach the core and count
//! rejected messages.

use std::time::Duration;
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

use super::{
    backlog::EventBacklog,
    frame::PeerPayload,
    injected_faults::{DelayedFrames, InjectedFaults},
    interface::{ConsensusEvent, ConsensusStatus},
    overflow::CommandRetryQueue,
    startup::OpenedConsensus,
};
use crate::transport::{LinkSender, SendPriority};
use quorate_consensus::{
    ConsensusHistory, Core, Input, InputRejection,
    batches::{BatchTracker, MIN_REFERENCED_BATCH_BYTES},
};
use quorate_disk::Disk;
use quorate_types::{ConductCounter, ConductCounts, Millis, ReplicaIndex};

pub(super) const LOG_TARGET: &str = "quorate::consensus::task";

pub(super) struct ConsensusTask<D> {
    pub(super) core: Core,
    pub(super) history: ConsensusHistory<D>,
    pub(super) batches: BatchTracker,
    pub(super) peers: Vec<ReplicaIndex>,
    pub(super) links: LinkSender,
    pub(super) events: mpsc::Sender<ConsensusEvent>,
    /// The smallest number of replicas that must include an honest one (f + 1).
    pub(super) one_honest: usize,
    pub(super) started_at: Instant,
    pub(super) backlog: EventBacklog,
    /// This replica's own commands that did not fit in the mempool.
    pub(super) overflow: CommandRetryQueue,
    /// Whether commands were queued since the core last received `Input::Seal`, which makes it act on them.
    pub(super) has_new_commands: bool,
    /// Whether the journal has unsynced records that must be durable before any further output is released.
    pub(super) must_sync: bool,
    /// The outputs to release after the next sync, in order.
    pub(super) pending_outputs: Vec<PendingOutput>,
    /// For each peer, how many times this replica had connected to it at the last check. An increase reveals
    /// a reconnection.
    pub(super) connects: Vec<u64>,
    /// The peer that just sent an invalid message, one that no honest replica would send.
    pub(super) peer_to_throttle: Option<ReplicaIndex>,
    /// Counts of the messages rejected before they reached the core. The core counts all others (rule
    /// CONS-O1).
    pub(super) refused: ConductCounts,
    pub(super) faults: InjectedFaults,
    pub(super) delayed_frames: DelayedFrames,
    pub(super) status: ConsensusStatus,
}

pub(super) enum PendingOutput {
    Frame { to: Option<ReplicaIndex>, frame: PeerPayload, class: SendPriority },
    Answer(oneshot::Sender<Result<(), InputRejection>>, Result<(), InputRejection>),
    Durable(oneshot::Sender<()>),
    Event(ConsensusEvent),
}

impl<D: Disk> ConsensusTask<D> {
    pub(super) fn new(
        mut opened: OpenedConsensus<D>,
        links: LinkSender,
        events: mpsc::Sender<ConsensusEvent>,
    ) -> Self {
        // `keeps_formats_1` keeps the journal and the messages readable for older releases, which support
        // neither the fast checksum nor references to batches.
        if !opened.keeps_formats_1 {
            opened.history.use_checksums();
        }
        Self {
            core: opened.core,
            history: opened.history,
            batches: BatchTracker::new(
                opened.me,
                // No batch reaches `usize::MAX` bytes, so none is referenced.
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

    pub(super) fn now(&self) -> Millis {
        Millis::new(u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    /// Returns the earliest deadline of the core, the batch layer and the frames that a drill delays.
    pub(super) fn next_timer(&self) -> Instant {
        // `select!` needs a deadline even if no timer is set, so use one that is an hour away.
        let never = Millis::from_secs(3600).plus(self.now());
        let due =
            self.core.next_timeout().into_iter().chain(self.batches.next_timeout()).min().unwrap_or(never);
        let due = self.started_at + Duration::from_millis(due.as_millis());
        self.delayed_frames.next_send_time().map_or(due, |held| held.min(due))
    }

    /// Returns whether reading from peers is paused until the application catches up (rule CONS-L1).
    pub(super) const fn is_application_behind(&self) -> bool {
        self.backlog.is_full()
    }

    /// Passes an input that does not come from a peer to the core.
    pub(super) fn pass_local_input_to_core(&mut self, input: Input) {
        self.pass_input_to_core(None, input);
    }

    /// Passes an input to the core. If it is a message from the peer `from`, a rejection counts against that
    /// peer.
    pub(super) fn pass_input_to_core(&mut self, from: Option<ReplicaIndex>, input: Input) {
        let now = self.now();
        if let Err(rejected) = self.core.handle(now, input)
            && let Some(from) = from
        {
            self.handle_rejection(from, rejected);
        }
    }

    pub(super) fn handle_rejection(&mut self, from: ReplicaIndex, rejected: InputRejection) {
        if rejected.proves_faulty_sender() {
            self.peer_to_throttle = Some(from);
        }
        self.count_rejection(from, rejected.as_str(), &rejected.to_string());
    }

    /// Records that the peer sent an invalid message that never reached the core.
    pub(super) fn record_invalid_message(&mut self, peer: ReplicaIndex, counter: ConductCounter) {
        self.peer_to_throttle = Some(peer);
        self.refused.add(peer, counter, 1);
    }

    /// Counts a rejected message. Only the first of each kind from a peer is logged, so that a peer cannot
    /// flood the log.
    pub(super) fn count_rejection(&mut self, from: ReplicaIndex, kind: &'static str, why: &str) {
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

    pub(super) fn queue_frame(&mut self, to: Option<ReplicaIndex>, frame: PeerPayload, class: SendPriority) {
        self.pending_outputs.push(PendingOutput::Frame { to, frame, class });
    }
}
