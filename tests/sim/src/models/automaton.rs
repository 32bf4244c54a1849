//! Wraps the production core as a state machine. Each distinct state is stored once, with the transition for
//! each input.
//!
//! There is no network here. Each model decides which messages are delivered. Invariant: states with the same
//! ID react identically to every input, because a state is identified by the core's full `Debug` output. Only
//! the block size limit is excluded, since all commands here fit in the smallest one.

use std::{collections::BTreeMap, rc::Rc, sync::Arc};

use super::{config, replica};
use quorate_consensus::{
    Block, BlockId, Command, Config, ConsensusRecord, Core, CoreRecovery, Input, Message, Output,
    PbftMessage, PrePrepare, Proposal, Slot, Timeout, Vote,
};
use quorate_types::{Committee, Digest, Height, Millis, Protocol, StatementKind, View};

/// A time by which the timer of any view that started at time zero has expired.
pub const TIMER_EXPIRY: Millis = Millis::from_secs(10);

/// The ID of a replica state in the automaton.
pub type ReplicaStateId = u32;

/// An input event for one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ModelEvent {
    /// The replica receives a message.
    Receive {
        /// The index of the sender.
        from: u8,
        /// The ID of the message.
        message: u32,
    },
    /// The replica's timer expires.
    Timer,
    /// The replica connects to this peer.
    Reaches(u8),
    /// The replica crashes and restarts with its journal.
    Restart,
    /// The replica crashes and restarts without its journal. This is an injected bug.
    Forget,
}

/// A message that a replica sends to one peer or broadcasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModelOutput {
    /// The recipient, or `None` for a broadcast.
    pub to: Option<u8>,
    /// The ID of the message.
    pub message: u32,
}

/// A message classified by the statement that it makes about a view.
#[derive(Clone, Copy, Debug)]
pub enum ViewStatement<'a> {
    /// A leader's block proposal.
    Proposal(&'a Proposal),
    /// A vote. In PBFT this includes the prepare vote inside a primary's proposal.
    Vote(&'a Vote),
    /// A timeout for a view.
    Timeout(&'a Timeout),
    /// Any other message.
    Other,
}

/// A state transition of one replica.
#[derive(Clone, Debug)]
pub struct ModelTransition {
    /// The state after the transition.
    pub to: ReplicaStateId,
    /// The messages sent during the transition, in order.
    pub sent: Rc<[ModelOutput]>,
}

/// The state of one replica in a model.
#[derive(Clone, Debug)]
pub struct ModelReplica {
    /// The index of the replica.
    index: u8,
    client: u8,
    /// The production consensus core.
    pub core: Core,
    /// The committed blocks, lowest first.
    pub committed: Vec<BlockId>,
    /// The replica's unanswered block request, if any, as the index of the requested peer and the message ID.
    pub asked: Option<(u8, u32)>,
    /// The number of times the replica has restarted.
    pub restarts: u8,
    /// The number of commands that this replica's client has submitted.
    pub commands: u32,
    journal: Vec<ConsensusRecord>,
}

impl ModelReplica {
    /// Returns the view at which a HotStuff replica is locked (rule HS-V4), parsed from the core's `Debug`
    /// output.
    pub(super) fn locked_view(&self) -> View {
        let print = format!("{:?}", self.core);
        let (_, after) =
            print.split_once(", lock: ").expect("the Debug output of a HotStuff core has a `lock` field");
        let number =
            after.split(|letter: char| !letter.is_ascii_digit()).find_map(|digits| digits.parse().ok());
        View::new(number.expect("a view is a number"))
    }

    /// Returns whether the replica's timer has not yet expired in the current view.
    #[must_use]
    pub fn is_timer_running(&self) -> bool {
        self.core.next_timeout().is_some_and(|due| due <= TIMER_EXPIRY)
    }
}

/// A cache of the replica states, transitions and messages that a model has explored.
#[derive(Debug)]
pub struct Automaton {
    committee: Arc<Committee>,
    /// The maximum number of times a replica may restart with its journal.
    restarts: u8,
    /// The number of commands that each client submits.
    commands: u32,
    locals: Vec<ModelReplica>,
    by_fingerprint: BTreeMap<Digest, ReplicaStateId>,
    steps: BTreeMap<(ReplicaStateId, Millis, ModelEvent), ModelTransition>,
    messages: Vec<Message>,
    by_bytes: BTreeMap<Digest, u32>,
    blocks: BTreeMap<BlockId, Arc<Block>>,
}

impl Automaton {
    /// Creates an empty automaton in which each replica restarts at most `restarts` times. While a replica
    /// may still restart, its journal is part of its state.
    #[must_use]
    pub const fn new(committee: Arc<Committee>, restarts: u8) -> Self {
        Self {
            committee,
            restarts,
            commands: u32::MAX,
            locals: Vec::new(),
            by_fingerprint: BTreeMap::new(),
            steps: BTreeMap::new(),
            messages: Vec::new(),
            by_bytes: BTreeMap::new(),
            blocks: BTreeMap::new(),
        }
    }

    /// Limits the number of commands per client, so that a replica becomes idle once they are committed.
    #[must_use]
    pub fn with_commands(self, commands: u32) -> Self {
        Self { commands, ..self }
    }

    /// Starts a replica for the first time, and returns its state and initial messages. Different clients
    /// submit different commands.
    pub fn start(&mut self, index: u8, client: u8) -> ModelTransition {
        let core = CoreRecovery::new(self.config(index)).finish();
        let (committed, journal) = (Vec::new(), Vec::new());
        self.run_until_idle(
            ModelReplica { index, client, core, committed, asked: None, restarts: 0, commands: 0, journal },
            Millis::ZERO,
        )
    }

    /// Returns the state of a replica that starts from `journal` and has already restarted `restarts` times.
    ///
    /// # Panics
    /// Panics if the journal is not a consistent history of one replica.
    pub fn state_from_journal(
        &mut self,
        index: u8,
        journal: Vec<ConsensusRecord>,
        restarts: u8,
    ) -> ReplicaStateId {
        let core = CoreRecovery::new(self.config(index)).finish();
        let mut local = ModelReplica {
            index,
            client: 0,
            core,
            committed: Vec::new(),
            asked: None,
            restarts,
            commands: 0,
            journal,
        };
        self.restart(&mut local, Millis::ZERO);
        local.restarts = restarts;
        self.run_until_idle(local, Millis::ZERO).to
    }

    /// Returns the transition from `state` for an event at time `now` on the replica's clock.
    ///
    /// # Panics
    /// Panics if the core rejects a timer, a connection or its journal. No input should cause that.
    pub fn step(&mut self, state: ReplicaStateId, now: Millis, event: ModelEvent) -> ModelTransition {
        if let Some(step) = self.steps.get(&(state, now, event)) {
            return step.clone();
        }
        let mut next = self.replica_state(state).clone();
        self.apply_event(&mut next, now, event);
        let step = self.run_until_idle(next, now);
        self.steps.insert((state, now, event), step.clone());
        step
    }

    /// Applies a sequence of events to a state. Returns the transition only if the replica writes to its
    /// journal, learns of a higher certificate, or restarts. A timer event fires after all running timers
    /// have expired.
    pub fn apply_events(&mut self, state: ReplicaStateId, events: &[ModelEvent]) -> Option<ModelTransition> {
        let mut next = self.replica_state(state).clone();
        let progress = |local: &ModelReplica| (local.core.high_qc().get().height, local.restarts);
        for event in events {
            let ends = next.core.next_timeout().filter(|_| *event == ModelEvent::Timer);
            self.apply_event(&mut next, ends.map_or(Millis::ZERO, |due| due.plus(TIMER_EXPIRY)), *event);
        }
        let outputs: Vec<_> = std::iter::from_fn(|| next.core.poll_output()).collect();
        let is_act = |output: &Output| matches!(output, Output::Persist(_) | Output::Append(_));
        if !outputs.iter().any(is_act) && progress(&next) == progress(self.replica_state(state)) {
            return None;
        }
        let mut sent = Vec::new();
        outputs.into_iter().for_each(|output| self.execute_output(&mut next, output, &mut sent));
        let settled = self.run_until_idle(next, Millis::ZERO);
        sent.extend(settled.sent.iter());
        Some(ModelTransition { to: settled.to, sent: sent.into() })
    }

    fn apply_event(&self, next: &mut ModelReplica, now: Millis, event: ModelEvent) {
        match event {
            ModelEvent::Receive { from, message } => {
                let input =
                    Input::Message { from: replica(from), message: self.messages[message as usize].clone() };
                // Rejected messages are expected. The model only inspects the resulting state.
                let _refused = next.core.handle(now, input).is_err();
            }
            ModelEvent::Timer => {
                next.core.handle(now, Input::Timer).expect("the core accepts a timer event");
            }
            ModelEvent::Reaches(peer) => {
                let input = Input::PeerConnected(replica(peer));
                next.core.handle(now, input).expect("the core accepts a new connection");
            }
            ModelEvent::Restart => self.restart(next, now),
            ModelEvent::Forget => {
                next.journal.clear();
                self.restart(next, now);
            }
        }
    }

    fn restart(&self, local: &mut ModelReplica, now: Millis) {
        let mut recovery = CoreRecovery::new(self.config(local.index));
        local.committed.clear();
        for record in &local.journal {
            let committed =
                recovery.replay_record(record.clone()).expect("the replica's journal is consistent");
            local.committed.extend(committed.map(|committed| committed.block.id()));
        }
        local.core = recovery.finish();
        local.core.handle(now, Input::Timer).expect("the core accepts a timer event");
        local.restarts += 1;
    }

    /// Submits commands to keep the replica active, collects its messages, and returns the ID of the
    /// resulting state.
    fn run_until_idle(&mut self, mut local: ModelReplica, now: Millis) -> ModelTransition {
        let mut sent = Vec::new();
        loop {
            while let Some(output) = local.core.poll_output() {
                self.execute_output(&mut local, output, &mut sent);
            }
            if local.core.is_awake() || local.commands == self.commands {
                break;
            }
            let command = Command::new(local.commands.to_le_bytes().to_vec(), vec![local.client]);
            local.commands += 1;
            let submit = Input::Submit(command.expect("it is small"));
            local.core.handle(now, submit).expect("the command queue is empty");
        }
        if local.core.fetch_target_height().is_none() {
            local.asked = None;
        }
        ModelTransition { to: self.intern_state(local), sent: sent.into() }
    }

    fn execute_output(&mut self, local: &mut ModelReplica, output: Output, sent: &mut Vec<ModelOutput>) {
        match output {
            Output::Persist(record) | Output::Append(record) => {
                if let ConsensusRecord::Block(block) = &record {
                    self.store_block(block);
                }
                if local.restarts < self.restarts {
                    local.journal.push(record);
                }
            }
            Output::Send { to, message } => {
                let asks = matches!(message, Message::BlockRequest(_));
                let (to, message) = (super::index_of(to), self.intern_message(message));
                if asks {
                    local.asked = Some((to, message));
                }
                sent.push(ModelOutput { to: Some(to), message });
            }
            // Each client keeps its replica active, so commands only need to travel in blocks.
            Output::Broadcast(Message::Commands(_)) => {}
            Output::Broadcast(message) => {
                sent.push(ModelOutput { to: None, message: self.intern_message(message) });
            }
            Output::Commit(committed) => local.committed.push(committed.block.id()),
            // Evidence against other replicas does not affect voting.
            Output::Evidence(_) => {}
            Output::ServeFromJournal { .. }
            | Output::ServeChunks { .. }
            | Output::Stable { .. }
            | Output::Diverged { .. }
            | Output::Install { .. } => {
                panic!("unexpected output: models keep all blocks in memory and create no checkpoints")
            }
        }
    }

    fn intern_state(&mut self, local: ModelReplica) -> ReplicaStateId {
        let print = self.fingerprint(&local);
        let next = ReplicaStateId::try_from(self.locals.len()).expect("the number of states fits in a u32");
        let state = *self.by_fingerprint.entry(print).or_insert(next);
        if state == next {
            self.locals.push(local);
        }
        state
    }

    /// Hashes everything that determines a replica's future behaviour. If it may still restart, this includes
    /// its state after a restart.
    fn fingerprint(&self, local: &ModelReplica) -> Digest {
        let mut text = format!(
            "{:?}{:?}{:?}{:?}",
            local.core,
            local.committed,
            local.asked,
            (local.client, local.restarts, local.commands)
        );
        if local.restarts < self.restarts {
            let mut recovery = CoreRecovery::new(self.config(local.index));
            for record in &local.journal {
                recovery.replay_record(record.clone()).expect("the replica's journal is consistent");
            }
            text.push_str(&format!("{:?}", recovery.finish()));
        }
        Digest::of(text.as_bytes())
    }

    fn config(&self, index: u8) -> Config {
        config(&self.committee, index)
    }

    /// Returns the ID of a message, assigning one if the message is new.
    pub fn intern_message(&mut self, message: Message) -> u32 {
        if let Message::Proposal(Proposal { block, .. })
        | Message::Pbft(PbftMessage::PrePrepare(PrePrepare { block, .. })) = &message
        {
            self.store_block(block);
        }
        let bytes = borsh::to_vec(&message).expect("writing to memory does not fail");
        let next = u32::try_from(self.messages.len()).expect("the number of messages fits in a u32");
        let number = *self.by_bytes.entry(Digest::of(&bytes)).or_insert(next);
        if number == next {
            self.messages.push(message);
        }
        number
    }

    fn store_block(&mut self, block: &Arc<Block>) {
        self.blocks.entry(block.id()).or_insert_with(|| Arc::clone(block));
    }

    /// Returns the message with this ID.
    #[must_use]
    pub fn message_by_id(&self, message: u32) -> &Message {
        &self.messages[message as usize]
    }

    /// Classifies the message with this ID as a proposal, vote, timeout or other message.
    #[must_use]
    pub fn classify_message(&self, message: u32) -> ViewStatement<'_> {
        let message = self.message_by_id(message);
        if let Message::Proposal(proposal) = message {
            ViewStatement::Proposal(proposal)
        } else if let Message::Vote(vote)
        | Message::Pbft(
            PbftMessage::PrePrepare(PrePrepare { prepare: vote, .. })
            | PbftMessage::Prepare(vote)
            | PbftMessage::Commit(vote),
        ) = message
        {
            ViewStatement::Vote(vote)
        } else if let Message::Timeout(timeout) = message {
            ViewStatement::Timeout(timeout)
        } else {
            ViewStatement::Other
        }
    }

    /// Returns the consensus slot of a block, or of the votes for it: its view and, in PBFT, its height.
    #[must_use]
    pub fn slot(&self, view: View, height: Height) -> Slot {
        let votes = match self.committee.protocol() {
            Protocol::HotStuff2 | Protocol::ChainedHotStuff => StatementKind::Vote,
            Protocol::Pbft => StatementKind::Prepare,
        };
        Slot::for_statement(votes, view, height)
    }

    /// Returns the replica state with this ID.
    #[must_use]
    pub fn replica_state(&self, state: ReplicaStateId) -> &ModelReplica {
        &self.locals[state as usize]
    }

    /// Returns the proposed block with this ID.
    #[must_use]
    pub fn block(&self, id: BlockId) -> Option<&Arc<Block>> {
        self.blocks.get(&id)
    }

    /// Returns whether `block` is `from` or one of its descendants.
    #[must_use]
    pub fn is_descendant(&self, block: BlockId, from: BlockId) -> bool {
        let mut at = Some(block);
        while let Some(id) = at {
            if id == from {
                return true;
            }
            at = self.block(id).map(|block| block.parent());
        }
        false
    }

    /// Returns the number of distinct replica states found.
    #[must_use]
    pub fn state_count(&self) -> usize {
        self.locals.len()
    }

    /// Returns the number of cached transitions.
    #[must_use]
    pub fn transition_count(&self) -> usize {
        self.steps.len()
    }
}
