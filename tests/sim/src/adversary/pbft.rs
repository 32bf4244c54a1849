//! PBFT versions of the adversaries. In a PBFT committee they replace the behaviours written for the two
//! HotStuff variants.
//!
//! They are otherwise honest. Invariant: each forges no more than its HotStuff counterpart, and sends a
//! bounded number of extra messages.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    AdversaryKind,
    command_generator::CommandFabricator,
    memory::MessageHistory,
    puppeteer::{AddressedPayload, ByzantineBehaviour},
    signer::AdversarySigner,
};
use crate::rng::Stream;
use quorate_consensus::{
    Block, Command, Message, NewView, Payload, PbftMessage, PbftStatus, PrePrepare, PreparedBlock,
    QuorumCertificate, ViewChange, Vote,
};
use quorate_types::{Digest, Height, ReplicaIndex, View};

/// The probability, per mille, that a received message triggers an extra message.
const ADDED_PER_MILLE: u64 = 200;

/// An attack on PBFT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PbftAttack {
    /// Proposes two blocks in each slot, and sends each peer a vote for the block that peer received.
    TwoProposals,
    /// Votes for every proposed block, and for blocks that do not exist.
    TwoVotes,
    /// Lets a single honest replica commit, and omits all prepared and decided blocks from its view changes.
    HiddenCommit,
    /// Starts new views from the least up-to-date view-change messages, and proposes different blocks than
    /// the protocol requires.
    StaleView,
    /// Sends a view change for every view before it starts, and withholds its votes.
    Impatience,
    /// Forges votes and certificates.
    Forgery,
    /// Floods its peers with messages for far-future views and heights.
    Flood,
    /// Replays received messages in another phase or slot.
    Replay,
    /// Omits the commands of one replica when it is the primary.
    Omission,
}

impl PbftAttack {
    /// Returns the PBFT attack for this kind of adversary, or `None` if it behaves as it does under HotStuff.
    pub(super) const fn for_adversary(kind: AdversaryKind) -> Option<Self> {
        match kind {
            AdversaryKind::EquivocatingLeader => Some(Self::TwoProposals),
            AdversaryKind::DoubleVoter => Some(Self::TwoVotes),
            AdversaryKind::HiddenLock => Some(Self::HiddenCommit),
            AdversaryKind::StaleProposer => Some(Self::StaleView),
            AdversaryKind::Impatient => Some(Self::Impatience),
            AdversaryKind::Forger => Some(Self::Forgery),
            AdversaryKind::Flooder => Some(Self::Flood),
            AdversaryKind::Replayer => Some(Self::Replay),
            AdversaryKind::FalseGenesis => Some(Self::Omission),
            AdversaryKind::Silent
            | AdversaryKind::DelayingLeader
            | AdversaryKind::VoteWithholder
            | AdversaryKind::SelectiveSender
            | AdversaryKind::LyingSyncPeer
            | AdversaryKind::DrippingSyncPeer
            | AdversaryKind::LyingReporter
            | AdversaryKind::Mutator
            | AdversaryKind::FalseAccuser
            | AdversaryKind::ThrottlingLeader
            | AdversaryKind::CensoringLeader
            | AdversaryKind::HoardingLeader
            | AdversaryKind::Twin => None,
        }
    }
}

/// An adversary that carries out one attack on PBFT.
#[derive(Debug)]
pub(super) struct PbftAdversary {
    trick: PbftAttack,
    signer: AdversarySigner,
    stream: Stream,
    memory: MessageHistory,
    inventor: CommandFabricator,
    /// For each view and height at which the adversary proposed a block: its second, conflicting proposal,
    /// and the peers that received only that second proposal.
    conflicting: BTreeMap<(View, Height), (PrePrepare, Vec<ReplicaIndex>)>,
    /// The latest view change from each replica.
    changes: BTreeMap<ReplicaIndex, ViewChange>,
    victim: (View, Option<ReplicaIndex>),
    requested_view: View,
    /// The digests of the commands that the adversary leaves out of its blocks.
    left_out: BTreeSet<Digest>,
    /// The latest proposed block received for each height.
    proposed_blocks: BTreeMap<Height, Arc<Block>>,
    extra: Vec<AddressedPayload>,
}

impl PbftAdversary {
    pub(super) fn new(trick: PbftAttack, signer: AdversarySigner, stream: Stream) -> Self {
        Self {
            trick,
            signer,
            stream,
            memory: MessageHistory::default(),
            inventor: CommandFabricator::default(),
            conflicting: BTreeMap::new(),
            changes: BTreeMap::new(),
            victim: (View::ZERO, None),
            requested_view: View::ZERO,
            left_out: BTreeSet::new(),
            proposed_blocks: BTreeMap::new(),
            extra: Vec::new(),
        }
    }

    /// Returns a conflicting proposal for the same slot. Repeated calls return the same one.
    fn conflicting_proposal(&mut self, first: &PrePrepare) -> PrePrepare {
        let slot = (first.prepare.view, first.prepare.height);
        if let Some((other, _)) = self.conflicting.get(&slot) {
            return other.clone();
        }
        let mut commands = first.block.payload().commands().to_vec();
        commands.push(self.inventor.fabricate_command(&mut self.stream));
        let (me, link) = (self.signer.config.me, first.block.justify().clone());
        let block = Arc::new(Block::new(slot.0, me, link, Payload::new(commands)));
        let prepare = self.signer.prepare(slot.0, slot.1, block.id());
        let other = PrePrepare { block, prepare };
        self.conflicting.insert(slot, (other.clone(), Vec::new()));
        other
    }

    fn equivocate_on_proposals(&mut self, to: ReplicaIndex, message: PbftMessage) -> Vec<PbftMessage> {
        if let PbftMessage::PrePrepare(first) = &message {
            let other = PbftMessage::PrePrepare(self.conflicting_proposal(first));
            let slot = (first.prepare.view, first.prepare.height);
            return match self.stream.below(5) {
                0 | 1 => vec![message],
                2 => vec![message, other],
                _ => {
                    self.conflicting.entry(slot).and_modify(|(_, fooled)| fooled.push(to));
                    vec![other]
                }
            };
        }
        if let PbftMessage::Commit(vote) = &message
            && let Some((other, fooled)) = self.conflicting.get(&(vote.view, vote.height))
            && fooled.contains(&to)
        {
            let vote = self.signer.vote(vote.view, vote.height, other.block.id());
            return vec![PbftMessage::Commit(vote)];
        }
        vec![message]
    }

    fn equivocate_on_votes(&mut self, message: PbftMessage) -> Vec<PbftMessage> {
        let (PbftMessage::Prepare(vote) | PbftMessage::Commit(vote)) = &message else { return vec![message] };
        let Vote { view, height, block, .. } = *vote;
        let nothing = Digest::of(block.as_bytes());
        let also = match self.stream.below(5) {
            0 => PbftMessage::Commit(self.signer.vote(view, height, block)),
            1 => PbftMessage::Commit(self.signer.vote(view, height, nothing)),
            2 => PbftMessage::Prepare(self.signer.prepare(view, height, nothing)),
            3 => PbftMessage::Commit(self.signer.vote(view, height.next(), block)),
            _ => PbftMessage::Prepare(self.signer.prepare(view.next(), height, block)),
        };
        if self.stream.chance(500) { vec![also, message] } else { vec![message, also] }
    }

    /// Builds a view change that claims no block was ever prepared or decided.
    fn empty_view_change(&self, view: View) -> ViewChange {
        let decided = QuorumCertificate::genesis(&self.signer.config.committee);
        self.signer.view_change(view, decided, None)
    }

    fn hide_commit(&mut self, to: ReplicaIndex, message: PbftMessage) -> Vec<PbftMessage> {
        match &message {
            PbftMessage::Commit(vote) => {
                if vote.view > self.victim.0 {
                    let peers = self.signer.peers();
                    self.victim = (vote.view, Some(peers[self.stream.index(peers.len())]));
                }
                if self.victim.1 == Some(to) { vec![message] } else { Vec::new() }
            }
            PbftMessage::ViewChange(change) => {
                vec![PbftMessage::ViewChange(self.empty_view_change(change.view))]
            }
            // Sending its status or decided blocks would reveal the hidden commit.
            PbftMessage::Status(_) | PbftMessage::Decided(_) => Vec::new(),
            PbftMessage::PrePrepare(_)
            | PbftMessage::Prepare(_)
            | PbftMessage::NewView(_)
            | PbftMessage::Wanted(_)
            | PbftMessage::Suspicion(_)
            | PbftMessage::Suspected(_)
            | PbftMessage::Block(_) => vec![message],
        }
    }

    fn start_stale_view(&mut self, message: PbftMessage) -> Vec<PbftMessage> {
        if let PbftMessage::NewView(honest) = &message
            && self.stream.chance(700)
        {
            return vec![self.stale_new_view(honest.view)];
        }
        if let PbftMessage::PrePrepare(honest) = &message
            && honest.prepare.view > View::new(1)
            && self.stream.chance(600)
        {
            let below =
                honest.block.height().previous().and_then(|below| self.proposed_blocks.get(&below)).cloned();
            let other = match below.filter(|_| self.stream.chance(500)) {
                // A lagging replica may not have learned yet that this height is decided.
                Some(block) => {
                    let prepare = Vote { height: block.height(), ..honest.prepare.clone() };
                    self.conflicting_proposal(&PrePrepare { block, prepare })
                }
                None => self.conflicting_proposal(honest),
            };
            return vec![PbftMessage::PrePrepare(other), message];
        }
        vec![message]
    }

    /// Builds the `NewView` message for a view that the adversary leads, using the least up-to-date view
    /// changes.
    fn stale_new_view(&mut self, view: View) -> PbftMessage {
        let mut changes: Vec<_> =
            self.changes.values().filter(|change| change.view == view).cloned().collect();
        changes.push(self.empty_view_change(view));
        changes.sort_by_key(|change| (change.prepared.is_some(), change.decided.height));
        changes.dedup_by_key(|change| change.sender);
        let quorum = self.signer.config.committee.size().quorum();
        let missing = usize::from(self.stream.chance(200));
        changes.truncate(quorum - missing);
        changes.sort_by_key(|change| change.sender);
        PbftMessage::NewView(self.signer.new_view(view, changes))
    }

    fn forge_message(&mut self, vote: &Vote) -> PbftMessage {
        let Vote { view, height, block, .. } = *vote;
        let everybody = self.signer.config.committee.replicas();
        let own = self.signer.vote(view, height, block);
        let signatures = everybody.map(|signer| (signer, own.signature)).collect();
        let certificate = QuorumCertificate { view, height, block, signatures };
        match self.stream.below(5) {
            0 => PbftMessage::Commit(Vote { signature: own.signature, ..vote.clone() }),
            1 => PbftMessage::Status(PbftStatus { view, decided: certificate }),
            2 => {
                let change = self.signer.view_change(view.next(), certificate, None);
                PbftMessage::ViewChange(change)
            }
            3 => PbftMessage::ViewChange(self.forge_view_change(view, height)),
            _ => self.forge_new_view(view),
        }
    }

    /// Builds a `NewView` for the next view that it leads, from view changes that it signed in other
    /// replicas' names. Also broadcasts a proposal in that view.
    fn forge_new_view(&mut self, view: View) -> PbftMessage {
        let size = self.signer.config.committee.size();
        let mut next = view.next();
        while size.leader(next) != self.signer.config.me {
            next = next.next();
        }
        let own = self.empty_view_change(next);
        let replicas = self.signer.config.committee.replicas().take(size.quorum());
        let changes = replicas.map(|sender| ViewChange { sender, ..own.clone() }).collect();
        let new_view = PbftMessage::NewView(self.signer.new_view(next, changes));
        if let Some((_, newest)) = self.proposed_blocks.last_key_value() {
            let (view, height, block) = (newest.view(), newest.height(), newest.id());
            let link = QuorumCertificate { view, height, block, signatures: Vec::new() };
            let payload = Payload::new(vec![self.inventor.fabricate_command(&mut self.stream)]);
            let block = Arc::new(Block::new(next, self.signer.config.me, link, payload));
            let prepare = self.signer.prepare(next, block.height(), block.id());
            let proposal = PbftMessage::PrePrepare(PrePrepare { block, prepare });
            for output in [&new_view, &proposal] {
                self.extra.extend(self.signer.address_to_all_peers(Message::Pbft(output.clone())));
            }
        }
        new_view
    }

    /// Builds a view change that claims a fabricated block was prepared, using its own signature for every
    /// signer.
    fn forge_view_change(&mut self, view: View, height: Height) -> ViewChange {
        let known = self.changes.values().map(|change| change.decided.clone());
        let genesis = QuorumCertificate::genesis(&self.signer.config.committee);
        let decided = known.max_by_key(|decided| decided.height).unwrap_or(genesis);
        let payload = Payload::new(vec![self.inventor.fabricate_command(&mut self.stream)]);
        let link = QuorumCertificate { signatures: Vec::new(), ..decided.clone() };
        let block = Block::new(view, self.signer.config.me, link, payload);
        let own = self.signer.prepare(view, height, block.id());
        let signatures =
            self.signer.config.committee.replicas().map(|signer| (signer, own.signature)).collect();
        let certificate = QuorumCertificate { view, height: block.height(), block: block.id(), signatures };
        let prepared = PreparedBlock { header: block.header(), certificate };
        self.signer.view_change(view.next(), decided, Some(prepared))
    }

    fn flood_message(&mut self) -> PbftMessage {
        let (far, near) = (self.stream.next(), self.stream.below(40));
        let (view, height) = if self.stream.chance(500) { (far, near) } else { (near, far) };
        let (view, height) = (View::new(view), Height::new(height));
        let block = Digest::of(&far.to_le_bytes());
        match self.stream.below(4) {
            0 => PbftMessage::Prepare(self.signer.prepare(view, height, block)),
            1 => PbftMessage::Commit(self.signer.vote(view, height, block)),
            2 => PbftMessage::ViewChange(self.empty_view_change(view)),
            _ => PbftMessage::Wanted(block),
        }
    }

    /// Returns a received message, either unchanged or with its signature attached to different content.
    fn pick_replay(&mut self) -> Option<PbftMessage> {
        let Message::Pbft(received) = self.memory.random_message(&mut self.stream)? else { return None };
        Some(match (received, self.stream.below(5)) {
            (PbftMessage::Prepare(vote), 0) => PbftMessage::Commit(vote),
            (PbftMessage::Commit(vote), 0) => PbftMessage::Prepare(vote),
            (PbftMessage::Commit(vote), 1) => {
                PbftMessage::Commit(Vote { height: vote.height.next(), ..vote })
            }
            (PbftMessage::Commit(vote), 2) => PbftMessage::Commit(Vote { view: vote.view.next(), ..vote }),
            (PbftMessage::ViewChange(change), 0 | 1) => {
                PbftMessage::ViewChange(ViewChange { view: change.view.next(), ..change })
            }
            (PbftMessage::NewView(NewView { view, changes, signature }), 0) => {
                PbftMessage::NewView(NewView { view: view.next(), changes, signature })
            }
            (received, _) => received,
        })
    }

    /// Queues the extra message, if any, that this attack sends in reply to `message`.
    fn queue_extra_message(&mut self, from: ReplicaIndex, message: &Message) {
        let vote = if let Message::Pbft(
            PbftMessage::Prepare(vote)
            | PbftMessage::Commit(vote)
            | PbftMessage::PrePrepare(PrePrepare { prepare: vote, .. }),
        ) = message
        {
            Some(vote.clone())
        } else {
            None
        };
        let added = match (self.trick, vote) {
            (PbftAttack::Forgery, Some(vote)) => Some(self.forge_message(&vote)),
            (PbftAttack::Flood, _) => Some(self.flood_message()),
            (PbftAttack::Replay, _) => self.pick_replay(),
            (PbftAttack::TwoVotes, Some(vote)) => {
                Some(PbftMessage::Commit(self.signer.vote(vote.view, vote.height, vote.block)))
            }
            _ => None,
        };
        self.extra.extend(added.map(|added| (from, Message::Pbft(added).into())));
    }
}

impl ByzantineBehaviour for PbftAdversary {
    fn on_receive(&mut self, from: ReplicaIndex, message: &Message) -> bool {
        self.memory.record(message);
        if let Message::Commands(commands) = message
            && self.trick == PbftAttack::Omission
        {
            // The core cannot propose a command that it never received.
            if self.signer.peers().first() == Some(&from) {
                self.left_out.extend(commands.iter().map(Command::digest));
            }
            return !commands.iter().any(|command| self.left_out.contains(&command.digest()));
        }
        if let Message::Pbft(PbftMessage::PrePrepare(PrePrepare { block, .. })) = message {
            self.proposed_blocks.insert(block.height(), Arc::clone(block));
        }
        if let Message::Pbft(PbftMessage::ViewChange(change)) = message {
            self.changes.insert(change.sender, change.clone());
        }
        if let Message::Pbft(PbftMessage::Status(status)) = message
            && self.trick == PbftAttack::Impatience
            && status.view >= self.requested_view
        {
            self.requested_view = status.view.next();
            let change = self.signer.view_change(self.requested_view, status.decided.clone(), None);
            self.extra
                .extend(self.signer.address_to_all_peers(Message::Pbft(PbftMessage::ViewChange(change))));
        }
        if self.memory.should_send_extra(&mut self.stream, ADDED_PER_MILLE) {
            self.queue_extra_message(from, message);
        }
        true
    }

    fn on_send(&mut self, to: ReplicaIndex, message: Message) -> Vec<Message> {
        let Message::Pbft(honest) = message else { return vec![message] };
        let output = match self.trick {
            PbftAttack::TwoProposals => self.equivocate_on_proposals(to, honest),
            PbftAttack::TwoVotes => self.equivocate_on_votes(honest),
            PbftAttack::HiddenCommit => self.hide_commit(to, honest),
            PbftAttack::StaleView => self.start_stale_view(honest),
            PbftAttack::Impatience if matches!(honest, PbftMessage::Prepare(_) | PbftMessage::Commit(_)) => {
                Vec::new()
            }
            PbftAttack::Impatience
            | PbftAttack::Forgery
            | PbftAttack::Flood
            | PbftAttack::Replay
            | PbftAttack::Omission => {
                vec![honest]
            }
        };
        output.into_iter().map(Message::Pbft).collect()
    }

    fn take_extra_messages(&mut self) -> Vec<AddressedPayload> {
        std::mem::take(&mut self.extra)
    }
}
