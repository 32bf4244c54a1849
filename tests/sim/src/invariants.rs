//! What must hold after every event, restated without the production code's rules: own bookkeeping of what
//! left each honest replica, own quorum arithmetic, own signed bytes.
//!
//! It changes nothing in the run. Invariant: the first broken invariant is kept, with its time and place.

mod pbft;
mod said;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use crate::{
    application::Application,
    letter::Words,
    node::Begun,
    orders::{Counts, Logged, Orders},
    statements,
};
use quorate_consensus::{
    Block, BlockId, Buffered, Checkpoint, Command, CommittedBlock, Message, PbftMessage, PrePrepare,
    QuorumCertificate, StableCheckpoint, Timeout,
};
use quorate_cycle::{Decided, Folded};
use quorate_documents::policy::Policy;
use quorate_knowledge::{
    evidence::{EvidenceKind, VerifiedEvidence},
    operator_request::OperatorRequest,
};
use quorate_types::{Committee, Digest, Evidence, Height, KeyId, Protocol, ReplicaIndex, TargetId, View};
use said::Said;

/// A broken invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The virtual time in milliseconds.
    pub at_ms: u64,
    /// What was seen, where.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at {}.{:03} s: {}", self.at_ms / 1000, self.at_ms % 1000, self.what)
    }
}

/// What one honest replica was told since its last start.
#[derive(Debug, Default)]
struct Heard {
    /// In which it started.
    first_view: Option<View>,
    /// By peer, the newest view that it gave up.
    given_up: BTreeMap<ReplicaIndex, View>,
}

/// A height that some honest replica has committed.
#[derive(Debug)]
struct DecidedHeight {
    block: BlockId,
    /// The application's state after it.
    state: Digest,
    /// The control cycle's root after it, where there is a cycle.
    root: Option<Digest>,
    commands: Vec<Digest>,
}

/// The invariants with what they remember.
#[derive(Debug)]
pub struct Invariants {
    committee: Arc<Committee>,
    replicas: usize,
    /// The fewest votes that decide.
    quorum: usize,
    /// How many of any quorum keep to the rules and have a disk that keeps what it synced, at the least.
    sound_in_a_quorum: usize,
    now_ms: u64,
    said: BTreeMap<ReplicaIndex, Said>,
    heard: BTreeMap<ReplicaIndex, Heard>,
    /// The newest height that reached the application since the last start, and the application, restated.
    applied: BTreeMap<ReplicaIndex, (u64, Application)>,
    decided: BTreeMap<u64, DecidedHeight>,
    blocks: BTreeMap<BlockId, Arc<Block>>,
    /// Those that quorums' votes commit.
    completed: BTreeSet<BlockId>,
    /// In PBFT by height, with the view in which that was seen first.
    completed_at: BTreeMap<Height, (View, BlockId)>,
    submitted: BTreeSet<Digest>,
    committed: BTreeMap<ReplicaIndex, BTreeSet<Digest>>,
    /// Derived plans by target and sequence number, and those with a certificate.
    derived: BTreeMap<(String, u64), Digest>,
    certificates: BTreeMap<(String, u64), Digest>,
    /// Certified checkpoints.
    checkpoints: BTreeMap<Height, Checkpoint>,
    orders: Orders,
    /// How many heights have commands.
    busy: u64,
    witnessed: BTreeSet<(ReplicaIndex, EvidenceKind)>,
    proven: BTreeSet<(ReplicaIndex, EvidenceKind)>,
    broken: Option<Violation>,
}

impl Invariants {
    /// Before anything has happened, where so many replicas are adversaries or have a disk that will be damaged, and these
    /// policies are in force.
    #[must_use]
    pub fn new(committee: Arc<Committee>, unsound: usize, policies: Vec<Policy>) -> Self {
        let replicas = committee.iter().count();
        let faulty = (0..replicas).take_while(|faulty| 3 * faulty < replicas).last().unwrap_or(0);
        let quorum = (1..=replicas).find(|quorum| 2 * quorum > replicas + faulty).unwrap_or(replicas);
        Self {
            committee,
            replicas,
            quorum,
            sound_in_a_quorum: quorum.saturating_sub(faulty.max(unsound)),
            now_ms: 0,
            said: BTreeMap::new(),
            heard: BTreeMap::new(),
            applied: BTreeMap::new(),
            decided: BTreeMap::new(),
            blocks: BTreeMap::new(),
            completed: BTreeSet::new(),
            completed_at: BTreeMap::new(),
            submitted: BTreeSet::new(),
            committed: BTreeMap::new(),
            derived: BTreeMap::new(),
            certificates: BTreeMap::new(),
            checkpoints: BTreeMap::new(),
            orders: Orders::new(policies),
            busy: 0,
            witnessed: BTreeSet::new(),
            proven: BTreeSet::new(),
            broken: None,
        }
    }

    /// The time of what follows.
    pub const fn at(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
    }

    /// The first broken invariant.
    #[must_use]
    pub const fn broken(&self) -> Option<&Violation> {
        self.broken.as_ref()
    }

    /// What consensus at some honest replica saw of replicas that broke a rule.
    #[must_use]
    pub const fn offences_witnessed(&self) -> &BTreeSet<(ReplicaIndex, EvidenceKind)> {
        &self.witnessed
    }

    /// What is logged of replicas that broke a rule.
    #[must_use]
    pub const fn offences_proven(&self) -> &BTreeSet<(ReplicaIndex, EvidenceKind)> {
        &self.proven
    }

    /// A replica's consensus put evidence out. It is against nobody who keeps to the rules and whose disk keeps what it
    /// synced, and it verifies.
    pub fn witnessed(&mut self, replica: ReplicaIndex, evidence: &Evidence, offender_is_sound: bool) {
        self.claim(!offender_is_sound, || format!("{replica} incriminates a sound replica: {evidence:?}"));
        match VerifiedEvidence::verify(evidence.clone(), &self.committee) {
            Ok(verified) => {
                self.witnessed.insert((verified.offender(), verified.kind()));
            }
            Err(error) => self.claim(false, || format!("{replica} puts out no evidence: {error}")),
        }
    }

    /// A replica logged evidence.
    pub fn proven(
        &mut self,
        replica: ReplicaIndex,
        offender: ReplicaIndex,
        kind: EvidenceKind,
        is_sound: bool,
    ) {
        self.claim(!is_sound, || format!("{replica} logged {kind:?} against {offender}, which is sound"));
        self.proven.insert((offender, kind));
    }

    /// How many heights have been committed by somebody.
    #[must_use]
    pub fn heights(&self) -> u64 {
        self.decided.len() as u64
    }

    /// How many of them have commands.
    #[must_use]
    pub const fn busy_heights(&self) -> u64 {
        self.busy
    }

    /// The committee.
    #[must_use]
    pub fn committee(&self) -> &Committee {
        &self.committee
    }

    /// An operator signed a request.
    pub fn asked(&mut self, by: u8, request: &OperatorRequest) {
        self.orders.asked(by, request);
    }

    /// An agent signed a receipt.
    pub fn answered(&mut self, envelope: &[u8]) {
        self.orders.answered(envelope);
    }

    /// A replica folded a block. Gives the plans that became logged, when it is the first to fold that height.
    pub fn folded(&mut self, folded: &Folded) -> Vec<Logged> {
        match self.orders.read(folded) {
            Ok(logged) => logged,
            Err(what) => {
                self.claim(false, || what);
                Vec::new()
            }
        }
    }

    /// Up to which height what operators and agents did was read.
    #[must_use]
    pub const fn read_to(&self) -> u64 {
        self.orders.height()
    }

    /// The digest of the policies in force.
    #[must_use]
    pub fn policies(&self) -> Digest {
        self.orders.policies()
    }

    /// The counter of each operator's newest stop that holds.
    #[must_use]
    pub fn stops(&self) -> BTreeMap<KeyId, u64> {
        self.orders.stops()
    }

    /// SHA-256 of each target's newest logged plan.
    #[must_use]
    pub fn newest_plans(&self) -> BTreeMap<TargetId, Digest> {
        self.orders.newest_plans()
    }

    /// The newest logged plan of a target, and whether it is decided after the last stop, where none holds.
    #[must_use]
    pub fn newest_plan(&self, target: &TargetId) -> (u64, bool) {
        self.orders.newest_plan(target)
    }

    /// What operators and agents achieved.
    #[must_use]
    pub const fn orders(&self) -> Counts {
        self.orders.counts()
    }

    /// Whether this replica has applied the command since it was first started.
    #[must_use]
    pub fn has_committed(&self, replica: ReplicaIndex, command: Digest) -> bool {
        self.committed.get(&replica).is_some_and(|commands| commands.contains(&command))
    }

    /// Breaks, unless the claim holds.
    pub fn claim(&mut self, holds: bool, what: impl FnOnce() -> String) {
        if !holds && self.broken.is_none() {
            self.broken = Some(Violation { at_ms: self.now_ms, what: what() });
        }
    }

    /// A client submitted a command.
    pub fn submitted(&mut self, command: &Command) {
        self.submitted.insert(command.digest());
    }

    /// An adversary sent something: its commands count as submitted, its blocks are known.
    pub fn adversary_sent(&mut self, words: &Words) {
        let Words::Consensus(message) = words else { return };
        match message {
            Message::Proposal(proposal) => {
                self.blocks.entry(proposal.block.id()).or_insert_with(|| Arc::clone(&proposal.block));
                self.submitted.extend(proposal.block.payload().commands().iter().map(Command::digest));
            }
            Message::Commands(commands) => self.submitted.extend(commands.iter().map(Command::digest)),
            Message::Pbft(PbftMessage::PrePrepare(PrePrepare { block, .. }) | PbftMessage::Block(block)) => {
                self.blocks.entry(block.id()).or_insert_with(|| Arc::clone(block));
                self.submitted.extend(block.payload().commands().iter().map(Command::digest));
            }
            Message::Vote(_)
            | Message::Timeout(_)
            | Message::Certificates(_)
            | Message::BlockRequest(_)
            | Message::BlockResponse(_)
            | Message::CheckpointVote(_)
            | Message::Checkpoint(_)
            | Message::Gone(_)
            | Message::ChunkRequest(_)
            | Message::Chunks(_)
            | Message::Committed(_)
            | Message::Pbft(_) => {}
        }
    }

    /// A replica took a peer's timeout in.
    pub fn timeout_taken(&mut self, replica: ReplicaIndex, timeout: &Timeout) {
        let given_up = &mut self.heard.entry(replica).or_default().given_up;
        let newest = given_up.entry(timeout.sender).or_insert(timeout.view);
        *newest = timeout.view.max(*newest);
    }

    /// A replica that knows of a third that they gave its view up does so as well, before its own timer ends.
    pub fn invariant_gives_up_with_others(&mut self, replica: ReplicaIndex, view: View) {
        let heard = self.heard.entry(replica).or_default();
        // Of the view in which it crashed its timeout may be written and not yet sent.
        let started_here = *heard.first_view.get_or_insert(view) == view;
        let others = heard.given_up.values().filter(|given_up| **given_up == view).count();
        let gave_up = self.said.get(&replica).is_some_and(|said| said.timeouts.contains_key(&view));
        self.claim(started_here || gave_up || 3 * others < self.replicas, || {
            format!("{replica} holds on to view {view} that {others} others gave up")
        });
    }

    /// A replica holds a certified checkpoint: of one height all are equal, and a quorum signed each.
    pub fn certified_state(&mut self, replica: ReplicaIndex, stable: &StableCheckpoint) {
        let checkpoint = *stable.checkpoint();
        let height = checkpoint.height;
        if let Some(known) = self.checkpoints.get(&height) {
            let same = *known == checkpoint;
            return self
                .claim(same, || format!("{replica} holds another certified state for height {height}"));
        }
        let statement = statements::checkpoint(&self.committee, &checkpoint);
        let signatures = stable.certificate.signatures.iter();
        let signers: BTreeSet<ReplicaIndex> = signatures
            .filter(|(signer, signature)| {
                self.committee.key(*signer).is_some_and(|key| key.verify(&statement, signature).is_ok())
            })
            .map(|(signer, _)| *signer)
            .collect();
        let (quorum, signed) = (self.quorum, signers.len());
        self.claim(signed >= quorum, || {
            format!("{replica} holds a checkpoint for height {height} that only {signed} signed")
        });
        let decided = self.decided.get(&height.number()).map(|decided| decided.block);
        self.claim(decided == Some(checkpoint.block), || {
            format!(
                "{replica} holds a checkpoint for height {height} and a block that nobody committed there"
            )
        });
        self.checkpoints.insert(height, checkpoint);
    }

    /// A running replica's application goes on from a checkpoint above all that it had applied.
    pub fn jumped(&mut self, replica: ReplicaIndex, begun: &Begun) {
        let newest = self.applied.get(&replica).map_or(0, |(newest, _)| *newest);
        let height = begun.checkpoint.height().number();
        self.claim(height > newest, || format!("{replica} went back from height {newest} to {height}"));
        self.began(replica, begun);
    }

    /// A replica's application begins at a checkpoint: with the state that the others had there.
    pub fn began(&mut self, replica: ReplicaIndex, begun: &Begun) {
        self.certified_state(replica, &begun.checkpoint);
        let height = begun.checkpoint.height().number();
        let decided = self.decided.get(&height).map(|decided| (decided.state, decided.root));
        self.claim(decided == Some((begun.application.digest(), begun.root)), || {
            format!("{replica} begins at height {height} with a state that nobody had there")
        });
        self.applied.insert(replica, (height, begun.application));
        let below = self.decided.range(..=height).flat_map(|(_, decided)| decided.commands.iter().copied());
        self.committed.entry(replica).or_default().extend(below);
    }

    /// A replica's control cycle ran: what it planned, all others plan.
    pub fn decided(&mut self, replica: ReplicaIndex, decided: &Decided) {
        for (digest, plan) in &decided.plans {
            let key = (plan.target.to_string(), plan.seq.number());
            let known = *self.derived.entry(key.clone()).or_insert(*digest);
            self.claim(known == *digest, || format!("{replica} derived another plan for {key:?}"));
        }
    }

    /// A replica holds a quorum's endorsements of a plan.
    pub fn certified(&mut self, replica: ReplicaIndex, target: String, seq: u64, digest: Digest) {
        let key = (target, seq);
        let known = *self.certificates.entry(key.clone()).or_insert(digest);
        self.claim(known == digest, || format!("{replica} holds a second certificate for {key:?}"));
        let derived = self.derived.get(&key) == Some(&digest);
        self.claim(derived, || format!("{replica} holds a certificate for {key:?}, which nobody derived"));
    }

    /// A replica starts: its application is empty again.
    pub fn started(&mut self, replica: ReplicaIndex) {
        self.applied.remove(&replica);
        self.heard.remove(&replica);
    }

    /// A block reached a replica's application, for the first time or again after a restart.
    pub fn applied(&mut self, replica: ReplicaIndex, committed: &CommittedBlock, root: Option<Digest>) {
        let block = &committed.block;
        let height = block.height().number();
        let (newest, mut application) = self.applied.remove(&replica).unwrap_or_default();
        self.claim(height == newest + 1, || format!("{replica} committed height {height} after {newest}"));
        application.apply(block);
        self.applied.insert(replica, (height, application));
        let commands: Vec<Digest> = block.payload().commands().iter().map(Command::digest).collect();
        let stranger = commands.iter().find(|command| !self.submitted.contains(*command)).copied();
        self.claim(stranger.is_none(), || {
            format!("{replica} committed command {stranger:?} at height {height}, which nobody submitted")
        });
        self.committed.entry(replica).or_default().extend(commands.iter().copied());
        self.invariant_one_block_a_height(replica, committed, (application.digest(), root), commands);
    }

    fn invariant_one_block_a_height(
        &mut self,
        replica: ReplicaIndex,
        committed: &CommittedBlock,
        (state, root): (Digest, Option<Digest>),
        commands: Vec<Digest>,
    ) {
        let block = &committed.block;
        let height = block.height().number();
        if let Some(decided) = self.decided.get(&height) {
            let (same, equal) = (decided.block == block.id(), (decided.state, decided.root) == (state, root));
            self.claim(same, || format!("{replica} committed another block at height {height}"));
            self.claim(equal, || format!("{replica} has another state after height {height}"));
            return;
        }
        let parent = match height.checked_sub(1) {
            Some(0) => Some(QuorumCertificate::genesis(&self.committee).block),
            Some(below) => self.decided.get(&below).map(|decided| decided.block),
            None => None,
        };
        self.claim(parent == Some(block.parent()), || {
            format!("{replica} committed a block at height {height} that is not a child of the one below")
        });
        // Who is alone tells nobody of its votes.
        let is_completed = self.replicas == 1 || self.completed.contains(&block.id());
        self.claim(is_completed, || {
            format!(
                "{replica} committed height {height}, and no quorums' votes in consecutive views complete it"
            )
        });
        self.decided.insert(height, DecidedHeight { block: block.id(), state, root, commands });
        self.busy += u64::from(!block.payload().is_empty());
        self.invariant_a_quorum_voted(replica, committed);
    }

    fn invariant_a_quorum_voted(&mut self, replica: ReplicaIndex, committed: &CommittedBlock) {
        let CommittedBlock { block, certificate } = committed;
        let is_pbft = self.committee.protocol() == Protocol::Pbft;
        let in_view = certificate.view == block.view() || is_pbft && certificate.view > block.view();
        let names_it = in_view && (certificate.height, certificate.block) == (block.height(), block.id());
        let statement = statements::vote(&self.committee, certificate.view, block.height(), block.id());
        let voters: BTreeSet<ReplicaIndex> = certificate
            .signatures
            .iter()
            .filter(|(voter, signature)| {
                self.committee.key(*voter).is_some_and(|key| key.verify(&statement, signature).is_ok())
            })
            .map(|(voter, _)| *voter)
            .collect();
        let quorum = self.quorum;
        self.claim(names_it && voters.len() >= quorum, || {
            let (height, voters) = (block.height(), voters.len());
            format!("{replica} committed height {height} with {voters} votes; {quorum} decide")
        });
    }

    /// What a running replica keeps of its peers' and submitters' words is bounded, whatever they send: a vote of each in
    /// two views, a timeout of each, three statements of each in ten views, a thousand blocks, three shares of at most sixteen thousand commands of one submitter,
    /// two hundred and fifty-six endorsements of one peer.
    pub fn invariant_bounded_memory(
        &mut self,
        replica: ReplicaIndex,
        buffered: Buffered,
        endorsements: usize,
    ) {
        let Buffered {
            votes,
            timeouts,
            uncommitted_blocks,
            committed_blocks,
            commands_of_one,
            answers_noted,
            statements,
        } = buffered;
        let replicas = self.replicas;
        // In PBFT two votes for each of eight heights, and three statements of some ten views about each of sixteen.
        let slots = if self.committee.protocol() == Protocol::Pbft { (16, 160) } else { (2, 10) };
        let holds = votes <= slots.0 * replicas
            && timeouts <= replicas
            && answers_noted <= replicas
            && uncommitted_blocks <= 1_024
            && committed_blocks <= 64
            && statements <= slots.1 * 3 * replicas
            && commands_of_one <= 3 * 16_384
            && endorsements <= 1_024;
        self.claim(holds, || {
            format!("{replica} keeps {buffered:?} and {endorsements} endorsements of one peer")
        });
    }
}
