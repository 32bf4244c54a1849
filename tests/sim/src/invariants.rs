//! The invariants that are checked after every event. They share no logic with the production code: this
//! module tracks what each honest replica sent, and computes quorums and signed bytes itself.
//!
//! The checks never affect the run. Invariant: the first violation is kept, with its time and location.

mod pbft;
mod sent_messages;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use crate::{
    application::DigestApplication,
    control_model::{ControlCounts, ControlModel, NewlyLoggedPlan},
    node::RestoredCheckpoint,
    statements,
    wire::WirePayload,
};
use quorate_consensus::{
    Block, BlockId, BufferUsage, Checkpoint, Command, CommittedBlock, Message, PbftMessage, PrePrepare,
    QuorumCertificate, StableCheckpoint, Timeout,
};
use quorate_cycle::{CycleResult, FoldedBlock};
use quorate_documents::policy::Policy;
use quorate_knowledge::{
    evidence::{EvidenceKind, VerifiedEvidence},
    operator_request::OperatorRequest,
};
use quorate_types::{Committee, Digest, Evidence, Height, KeyId, Protocol, ReplicaIndex, TargetId, View};
use sent_messages::SentMessages;

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvariantViolation {
    /// The virtual time in milliseconds.
    pub at_ms: u64,
    /// A description of the violation and the replica involved.
    pub what: String,
}

impl fmt::Display for InvariantViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at {}.{:03} s: {}", self.at_ms / 1000, self.at_ms % 1000, self.what)
    }
}

/// The timeouts that one honest replica has received since it last started.
#[derive(Debug, Default)]
struct PeerTimeouts {
    /// The view in which the replica started.
    first_view: Option<View>,
    /// The latest view for which each peer sent a timeout.
    latest_timeouts: BTreeMap<ReplicaIndex, View>,
}

/// A height that at least one honest replica has committed.
#[derive(Debug)]
struct DecidedHeight {
    block: BlockId,
    /// The application digest after this height.
    state: Digest,
    /// The control cycle's state root after this height, if the scenario has a control cycle.
    root: Option<Digest>,
    commands: Vec<Digest>,
}

/// The invariant checker and the history that it needs.
#[derive(Debug)]
pub struct Invariants {
    committee: Arc<Committee>,
    replicas: usize,
    /// The minimum number of votes in a quorum.
    quorum: usize,
    /// The minimum number of correct replicas in any quorum. A correct replica is honest and its disk keeps
    /// all synced data.
    min_correct_in_quorum: usize,
    now_ms: u64,
    sent: BTreeMap<ReplicaIndex, SentMessages>,
    received_timeouts: BTreeMap<ReplicaIndex, PeerTimeouts>,
    /// For each replica, the latest height applied since its last start, and an independent copy of its
    /// application state.
    applied: BTreeMap<ReplicaIndex, (u64, DigestApplication)>,
    decided: BTreeMap<u64, DecidedHeight>,
    blocks: BTreeMap<BlockId, Arc<Block>>,
    /// The blocks that have received enough votes so far for the protocol's commit rule to allow committing
    /// them.
    committable: BTreeSet<BlockId>,
    /// For PBFT, the committable block at each height, with the view in which it first became committable.
    committable_at: BTreeMap<Height, (View, BlockId)>,
    submitted: BTreeSet<Digest>,
    committed: BTreeMap<ReplicaIndex, BTreeSet<Digest>>,
    /// The digests of derived plans, by target and sequence number. `certificates` holds those of certified
    /// plans.
    derived: BTreeMap<(String, u64), Digest>,
    certificates: BTreeMap<(String, u64), Digest>,
    /// The certified checkpoints, by height.
    checkpoints: BTreeMap<Height, Checkpoint>,
    orders: ControlModel,
    /// The number of committed heights that contain commands.
    non_empty_heights: u64,
    witnessed: BTreeSet<(ReplicaIndex, EvidenceKind)>,
    proven: BTreeSet<(ReplicaIndex, EvidenceKind)>,
    broken: Option<InvariantViolation>,
}

impl Invariants {
    /// Creates a checker for a new run. `unsound` is the number of replicas that are Byzantine or whose disk
    /// will be damaged. `policies` are the policies initially in force.
    #[must_use]
    pub fn new(committee: Arc<Committee>, unsound: usize, policies: Vec<Policy>) -> Self {
        let replicas = committee.iter().count();
        let faulty = (0..replicas).take_while(|faulty| 3 * faulty < replicas).last().unwrap_or(0);
        let quorum = (1..=replicas).find(|quorum| 2 * quorum > replicas + faulty).unwrap_or(replicas);
        Self {
            committee,
            replicas,
            quorum,
            min_correct_in_quorum: quorum.saturating_sub(faulty.max(unsound)),
            now_ms: 0,
            sent: BTreeMap::new(),
            received_timeouts: BTreeMap::new(),
            applied: BTreeMap::new(),
            decided: BTreeMap::new(),
            blocks: BTreeMap::new(),
            committable: BTreeSet::new(),
            committable_at: BTreeMap::new(),
            submitted: BTreeSet::new(),
            committed: BTreeMap::new(),
            derived: BTreeMap::new(),
            certificates: BTreeMap::new(),
            checkpoints: BTreeMap::new(),
            orders: ControlModel::new(policies),
            non_empty_heights: 0,
            witnessed: BTreeSet::new(),
            proven: BTreeSet::new(),
            broken: None,
        }
    }

    /// Sets the virtual time that later violations are stamped with.
    pub const fn set_time(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
    }

    /// Returns the first violation, if any.
    #[must_use]
    pub const fn violation(&self) -> Option<&InvariantViolation> {
        self.broken.as_ref()
    }

    /// Returns the offences that the consensus core of any honest replica detected.
    #[must_use]
    pub const fn offences_detected(&self) -> &BTreeSet<(ReplicaIndex, EvidenceKind)> {
        &self.witnessed
    }

    /// Returns the offences whose evidence was logged.
    #[must_use]
    pub const fn offences_proven(&self) -> &BTreeSet<(ReplicaIndex, EvidenceKind)> {
        &self.proven
    }

    /// Checks evidence emitted by a replica's consensus core. It must verify, and must not accuse an honest
    /// replica with an intact disk.
    pub fn check_evidence(&mut self, replica: ReplicaIndex, evidence: &Evidence, offender_is_sound: bool) {
        self.require(!offender_is_sound, || {
            format!("{replica} produced evidence against a correct replica: {evidence:?}")
        });
        match VerifiedEvidence::verify(evidence.clone(), &self.committee) {
            Ok(verified) => {
                self.witnessed.insert((verified.offender(), verified.kind()));
            }
            Err(error) => self.require(false, || format!("{replica} produced invalid evidence: {error}")),
        }
    }

    /// Records evidence that a replica logged, and checks that the offender is not a correct replica.
    pub fn check_logged_evidence(
        &mut self,
        replica: ReplicaIndex,
        offender: ReplicaIndex,
        kind: EvidenceKind,
        is_sound: bool,
    ) {
        self.require(!is_sound, || {
            format!("{replica} logged {kind:?} against {offender}, which is a correct replica")
        });
        self.proven.insert((offender, kind));
    }

    /// Returns the number of heights that at least one replica has committed.
    #[must_use]
    pub fn committed_height_count(&self) -> u64 {
        self.decided.len() as u64
    }

    /// Returns the number of committed heights that contain commands.
    #[must_use]
    pub const fn non_empty_height_count(&self) -> u64 {
        self.non_empty_heights
    }

    /// Returns the committee being checked.
    #[must_use]
    pub fn committee(&self) -> &Committee {
        &self.committee
    }

    /// Records a request that an operator signed.
    pub fn record_request(&mut self, by: u8, request: &OperatorRequest) {
        self.orders.record_request(by, request);
    }

    /// Records a receipt that an agent signed.
    pub fn record_receipt(&mut self, envelope: &[u8]) {
        self.orders.record_receipt(envelope);
    }

    /// Checks a block that a replica applied to the fold. Returns the newly logged plans if it is the first
    /// replica to apply that height.
    pub fn check_folded_block(&mut self, folded: &FoldedBlock) -> Vec<NewlyLoggedPlan> {
        match self.orders.check_block(folded) {
            Ok(logged) => logged,
            Err(what) => {
                self.require(false, || what);
                Vec::new()
            }
        }
    }

    /// Returns the height up to which operator requests and agent receipts have been checked.
    #[must_use]
    pub const fn checked_height(&self) -> u64 {
        self.orders.height()
    }

    /// Returns the digest of the policies in force.
    #[must_use]
    pub fn policies_digest(&self) -> Digest {
        self.orders.policies_digest()
    }

    /// Returns, for each operator with an active stop, the counter value in that operator's latest stop
    /// request.
    #[must_use]
    pub fn stop_counters(&self) -> BTreeMap<KeyId, u64> {
        self.orders.stop_counters()
    }

    /// Returns the SHA-256 digest of each target's latest logged plan.
    #[must_use]
    pub fn newest_plans(&self) -> BTreeMap<TargetId, Digest> {
        self.orders.newest_plans()
    }

    /// Returns the sequence number of a target's latest logged plan, and whether no further plan is required.
    /// No further plan is required if the target is stopped, or if that plan was decided after the target was
    /// last resumed.
    #[must_use]
    pub fn newest_plan_status(&self, target: &TargetId) -> (u64, bool) {
        self.orders.newest_plan_status(target)
    }

    /// Returns counts of the operator and agent actions that took effect.
    #[must_use]
    pub const fn control_counts(&self) -> ControlCounts {
        self.orders.counts()
    }

    /// Returns whether the replica has applied the command at any time in the run.
    #[must_use]
    pub fn has_committed(&self, replica: ReplicaIndex, command: Digest) -> bool {
        self.committed.get(&replica).is_some_and(|commands| commands.contains(&command))
    }

    /// Records a violation described by `what` unless `holds` is true. Only the first violation is kept.
    pub fn require(&mut self, holds: bool, what: impl FnOnce() -> String) {
        if !holds && self.broken.is_none() {
            self.broken = Some(InvariantViolation { at_ms: self.now_ms, what: what() });
        }
    }

    /// Records a command that a client submitted.
    pub fn record_submitted(&mut self, command: &Command) {
        self.submitted.insert(command.digest());
    }

    /// Records an adversary's message. The commands in the message count as submitted, and the blocks in it
    /// are stored for later checks.
    pub fn record_adversary_message(&mut self, words: &WirePayload) {
        let WirePayload::Consensus(message) = words else { return };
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

    /// Records that a replica accepted a peer's timeout.
    pub fn record_timeout_received(&mut self, replica: ReplicaIndex, timeout: &Timeout) {
        let given_up = &mut self.received_timeouts.entry(replica).or_default().latest_timeouts;
        let newest = given_up.entry(timeout.sender).or_insert(timeout.view);
        *newest = timeout.view.max(*newest);
    }

    /// Checks that a replica times out its view, without waiting for its own timer, once a third of the
    /// committee has timed out that view.
    pub fn check_joins_peer_timeouts(&mut self, replica: ReplicaIndex, view: View) {
        let received = self.received_timeouts.entry(replica).or_default();
        // In the view in which it crashed, its timeout may be in the journal but not yet sent.
        let started_here = *received.first_view.get_or_insert(view) == view;
        let others = received.latest_timeouts.values().filter(|given_up| **given_up == view).count();
        let gave_up = self.sent.get(&replica).is_some_and(|output| output.timeouts.contains_key(&view));
        self.require(started_here || gave_up || 3 * others < self.replicas, || {
            format!("{replica} did not time out view {view} although {others} peers did")
        });
    }

    /// Checks a replica's certified checkpoint. All checkpoints of one height must be equal and signed by a
    /// quorum.
    pub fn check_checkpoint(&mut self, replica: ReplicaIndex, stable: &StableCheckpoint) {
        let checkpoint = *stable.checkpoint();
        let height = checkpoint.height;
        if let Some(known) = self.checkpoints.get(&height) {
            let same = *known == checkpoint;
            return self.require(same, || {
                format!("{replica} holds a conflicting certified checkpoint for height {height}")
            });
        }
        let statement = statements::checkpoint_statement(&self.committee, &checkpoint);
        let signatures = stable.certificate.signatures.iter();
        let signers: BTreeSet<ReplicaIndex> = signatures
            .filter(|(signer, signature)| {
                self.committee.key(*signer).is_some_and(|key| key.verify(&statement, signature).is_ok())
            })
            .map(|(signer, _)| *signer)
            .collect();
        let (quorum, signed) = (self.quorum, signers.len());
        self.require(signed >= quorum, || {
            format!("{replica} holds a checkpoint for height {height} with only {signed} valid signatures")
        });
        let decided = self.decided.get(&height.number()).map(|decided| decided.block);
        self.require(decided == Some(checkpoint.block), || {
            format!(
                "{replica} holds a checkpoint for height {height} whose block was not committed at \
                 that height"
            )
        });
        self.checkpoints.insert(height, checkpoint);
    }

    /// Checks a state transfer to a running replica. The checkpoint must be above every height that it has
    /// applied.
    pub fn check_state_transfer(&mut self, replica: ReplicaIndex, begun: &RestoredCheckpoint) {
        let newest = self.applied.get(&replica).map_or(0, |(newest, _)| *newest);
        let height = begun.checkpoint.height().number();
        self.require(height > newest, || format!("{replica} rolled back from height {newest} to {height}"));
        self.check_restored_state(replica, begun);
    }

    /// Checks that a replica that starts from a checkpoint has the same state as the other replicas had at
    /// that height.
    pub fn check_restored_state(&mut self, replica: ReplicaIndex, begun: &RestoredCheckpoint) {
        self.check_checkpoint(replica, &begun.checkpoint);
        let height = begun.checkpoint.height().number();
        let decided = self.decided.get(&height).map(|decided| (decided.state, decided.root));
        self.require(decided == Some((begun.application.digest(), begun.root)), || {
            format!("{replica} started at height {height} from a state that no replica had at that height")
        });
        self.applied.insert(replica, (height, begun.application));
        let below = self.decided.range(..=height).flat_map(|(_, decided)| decided.commands.iter().copied());
        self.committed.entry(replica).or_default().extend(below);
    }

    /// Checks that the plans a replica derived match those of all other replicas.
    pub fn check_derived_plans(&mut self, replica: ReplicaIndex, decided: &CycleResult) {
        for (digest, plan) in &decided.plans {
            let key = (plan.target.to_string(), plan.seq.number());
            let known = *self.derived.entry(key.clone()).or_insert(*digest);
            self.require(known == *digest, || format!("{replica} derived a conflicting plan for {key:?}"));
        }
    }

    /// Checks a replica's plan certificate. It must be the only one for this target and sequence number, and
    /// match the derived plan.
    pub fn check_plan_certificate(
        &mut self,
        replica: ReplicaIndex,
        target: String,
        seq: u64,
        digest: Digest,
    ) {
        let key = (target, seq);
        let known = *self.certificates.entry(key.clone()).or_insert(digest);
        self.require(known == digest, || format!("{replica} holds a second certificate for {key:?}"));
        let derived = self.derived.get(&key) == Some(&digest);
        self.require(derived, || {
            format!("{replica} holds a certificate for {key:?}, which no replica derived")
        });
    }

    /// Records that a replica started, which resets its application state.
    pub fn record_start(&mut self, replica: ReplicaIndex) {
        self.applied.remove(&replica);
        self.received_timeouts.remove(&replica);
    }

    /// Checks a block that a replica applied, either for the first time or during replay after a restart.
    pub fn check_applied_block(
        &mut self,
        replica: ReplicaIndex,
        committed: &CommittedBlock,
        root: Option<Digest>,
    ) {
        let block = &committed.block;
        let height = block.height().number();
        let (newest, mut application) = self.applied.remove(&replica).unwrap_or_default();
        self.require(height == newest + 1, || format!("{replica} committed height {height} after {newest}"));
        application.apply(block);
        self.applied.insert(replica, (height, application));
        let commands: Vec<Digest> = block.payload().commands().iter().map(Command::digest).collect();
        let stranger = commands.iter().find(|command| !self.submitted.contains(*command)).copied();
        self.require(stranger.is_none(), || {
            format!("{replica} committed command {stranger:?} at height {height}, which was never submitted")
        });
        self.committed.entry(replica).or_default().extend(commands.iter().copied());
        self.check_one_block_per_height(replica, committed, (application.digest(), root), commands);
    }

    fn check_one_block_per_height(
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
            self.require(same, || format!("{replica} committed another block at height {height}"));
            self.require(equal, || {
                format!("{replica} has a different state from its peers after height {height}")
            });
            return;
        }
        let parent = match height.checked_sub(1) {
            Some(0) => Some(QuorumCertificate::genesis(&self.committee).block),
            Some(below) => self.decided.get(&below).map(|decided| decided.block),
            None => None,
        };
        self.require(parent == Some(block.parent()), || {
            format!(
                "{replica} committed a block at height {height} that is not a child of the previous block"
            )
        });
        // A single replica has no peers, so its votes are never sent.
        let is_completed = self.replicas == 1 || self.committable.contains(&block.id());
        self.require(is_completed, || {
            format!(
                "{replica} committed height {height} without the quorum votes in consecutive views \
                 that the commit rule requires"
            )
        });
        self.decided.insert(height, DecidedHeight { block: block.id(), state, root, commands });
        self.non_empty_heights += u64::from(!block.payload().is_empty());
        self.check_commit_has_quorum(replica, committed);
    }

    fn check_commit_has_quorum(&mut self, replica: ReplicaIndex, committed: &CommittedBlock) {
        let CommittedBlock { block, certificate } = committed;
        let is_pbft = self.committee.protocol() == Protocol::Pbft;
        let in_view = certificate.view == block.view() || is_pbft && certificate.view > block.view();
        let names_it = in_view && (certificate.height, certificate.block) == (block.height(), block.id());
        let statement =
            statements::vote_statement(&self.committee, certificate.view, block.height(), block.id());
        let voters: BTreeSet<ReplicaIndex> = certificate
            .signatures
            .iter()
            .filter(|(voter, signature)| {
                self.committee.key(*voter).is_some_and(|key| key.verify(&statement, signature).is_ok())
            })
            .map(|(voter, _)| *voter)
            .collect();
        let quorum = self.quorum;
        self.require(names_it && voters.len() >= quorum, || {
            let (height, voters) = (block.height(), voters.len());
            format!("{replica} committed height {height} with {voters} votes, but the quorum is {quorum}")
        });
    }

    /// Checks that a replica's buffers stay bounded, whatever its peers and clients send. The limits for
    /// HotStuff are two views of votes and one timeout per peer, three statements per peer in ten views,
    /// 1,024 uncommitted blocks, three quotas of 16,384 commands per submitter, and 1,024 endorsements per
    /// peer.
    pub fn check_memory_is_bounded(
        &mut self,
        replica: ReplicaIndex,
        buffered: BufferUsage,
        endorsements: usize,
    ) {
        let BufferUsage {
            votes,
            timeouts,
            uncommitted_blocks,
            committed_blocks,
            commands_of_one,
            answers_noted,
            statements,
        } = buffered;
        let replicas = self.replicas;
        // PBFT keeps two votes for each of eight heights, and three statements in about ten views for each of
        // sixteen heights.
        let slots = if self.committee.protocol() == Protocol::Pbft { (16, 160) } else { (2, 10) };
        let holds = votes <= slots.0 * replicas
            && timeouts <= replicas
            && answers_noted <= replicas
            && uncommitted_blocks <= 1_024
            && committed_blocks <= 64
            && statements <= slots.1 * 3 * replicas
            && commands_of_one <= 3 * 16_384
            && endorsements <= 1_024;
        self.require(holds, || {
            format!(
                "{replica} exceeds its buffer limits: {buffered:?} and {endorsements} endorsements from \
                 one peer"
            )
        });
    }
}
