//! Byzantine replicas, one behaviour per file. Each holds a valid replica key.
//!
//! An adversary may do anything except forge another replica's signature. Adversaries coordinate through a
//! tag on their messages that honest replicas cannot read. Invariant: an adversary sends a bounded number of
//! dishonest messages and fabricates a bounded number of commands, so the cluster can become idle.

mod command_generator;
mod delaying_leader;
mod double_voter;
mod dripping_sync_peer;
mod equivocating_leader;
mod false_accuser;
mod false_genesis;
mod flooder;
mod forger;
mod hidden_lock;
mod impatient;
mod lying_reporter;
mod lying_sync_peer;
mod memory;
mod mutator;
mod pbft;
mod puppet;
mod puppeteer;
mod replayer;
mod reporting;
mod selective_sender;
mod signer;
mod silent;
mod stale_proposer;
mod twin;
mod unfair_leader;
mod vote_withholder;

use std::fmt;

use self::{
    delaying_leader::DelayingLeader,
    double_voter::DoubleVoter,
    dripping_sync_peer::DrippingSyncPeer,
    equivocating_leader::EquivocatingLeader,
    false_accuser::FalseAccuser,
    false_genesis::FalseGenesis,
    flooder::Flooder,
    forger::Forger,
    hidden_lock::HiddenLock,
    impatient::ImpatientReplica,
    lying_reporter::LyingReporter,
    lying_sync_peer::LyingSyncPeer,
    mutator::Mutator,
    pbft::{PbftAdversary, PbftAttack},
    puppeteer::Puppeteer,
    replayer::Replayer,
    selective_sender::SelectiveSender,
    signer::AdversarySigner,
    silent::SilentReplica,
    stale_proposer::StaleProposer,
    twin::Twin,
    unfair_leader::{UnfairLeader, UnfairStrategy as Unfairness},
    vote_withholder::VoteWithholder,
};
use crate::{rng::Stream, wire::SimMessage};
use quorate_consensus::{Command, Config};
use quorate_types::{Protocol, ReplicaIndex};

pub use reporting::with_reports;
pub use twin::{TwinSchedule, TwinSide};

/// A Byzantine replica. All times are in milliseconds.
pub trait Adversary: fmt::Debug {
    /// Handles an incoming message.
    fn receive(&mut self, now_ms: u64, letter: SimMessage);
    /// Handles a command from a client that assumes this replica is honest.
    fn submit(&mut self, now_ms: u64, command: &Command);
    /// Handles a new connection to `peer`.
    fn connected(&mut self, now_ms: u64, peer: ReplicaIndex);
    /// Handles the expiry of the adversary's timer.
    fn timer(&mut self, now_ms: u64);
    /// Returns the time at which the adversary's timer next expires.
    fn next_wake_ms(&self) -> Option<u64>;
    /// Takes the outgoing messages, in send order.
    fn take_outgoing_messages(&mut self) -> Vec<SimMessage>;
}

/// The Byzantine behaviours that the simulator implements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum AdversaryKind {
    /// Sends no messages
    Silent,
    /// Proposes two blocks for each view that it leads
    EquivocatingLeader,
    /// Votes for every proposed block, and for blocks that do not exist
    DoubleVoter,
    /// Delays its proposals until about the view timeout
    DelayingLeader,
    /// Withholds its votes
    VoteWithholder,
    /// Sends messages to a random subset of its peers
    SelectiveSender,
    /// Replays received messages, to other peers and in other contexts
    Replayer,
    /// Forges signatures and certificates
    Forger,
    /// Makes a single honest replica lock on a block
    HiddenLock,
    /// Floods its peers with messages for far-future views and heights
    Flooder,
    /// Answers block requests with invalid blocks
    LyingSyncPeer,
    /// Answers block requests with one block at a time
    DrippingSyncPeer,
    /// Sends fabricated and conflicting reports, and endorses plans that no replica derived
    LyingReporter,
    /// Corrupts single bytes of its messages
    Mutator,
    /// Proposes blocks that extend old certificates
    StaleProposer,
    /// Treats the first block it receives as genesis; in PBFT, omits one replica's commands
    FalseGenesis,
    /// Sends a timeout for every view before the view starts
    Impatient,
    /// Submits false evidence against honest replicas
    FalseAccuser,
    /// Runs two honest replicas with one key, each connected to part of the committee
    Twin,
    /// Orders one command per submitter at a time, plus many self-generated commands
    ThrottlingLeader,
    /// Never orders the commands of one submitter
    CensoringLeader,
    /// Orders the large commands of its batches, and leaves the tiny ones waiting
    HoardingLeader,
}

impl AdversaryKind {
    /// The kinds that random scenarios choose from. The throttling, censoring and hoarding leaders are
    /// excluded because they need client load, which only stress scenarios have.
    pub const ALL: [Self; 19] = [
        Self::Silent,
        Self::EquivocatingLeader,
        Self::DoubleVoter,
        Self::DelayingLeader,
        Self::VoteWithholder,
        Self::SelectiveSender,
        Self::Replayer,
        Self::Forger,
        Self::HiddenLock,
        Self::Flooder,
        Self::LyingSyncPeer,
        Self::DrippingSyncPeer,
        Self::LyingReporter,
        Self::Mutator,
        Self::StaleProposer,
        Self::FalseGenesis,
        Self::Impatient,
        Self::FalseAccuser,
        Self::Twin,
    ];
}

/// Creates an adversary of the given kind. A twin runs two instances with one key, and `sides` specifies
/// which instance each replica is connected to over time.
#[must_use]
pub fn new_adversary(
    kind: AdversaryKind,
    config: Config,
    sides: &TwinSchedule,
    stream: Stream,
) -> Box<dyn Adversary> {
    let signer = AdversarySigner::new(config.clone());
    if config.committee.protocol() == Protocol::Pbft
        && let Some(trick) = PbftAttack::for_adversary(kind)
    {
        return Box::new(Puppeteer::new(config, PbftAdversary::new(trick, signer, stream)));
    }
    match kind {
        AdversaryKind::Silent => Box::new(SilentReplica),
        AdversaryKind::EquivocatingLeader => {
            Box::new(Puppeteer::new(config, EquivocatingLeader::new(signer, stream)))
        }
        AdversaryKind::DoubleVoter => Box::new(Puppeteer::new(config, DoubleVoter::new(signer, stream))),
        AdversaryKind::DelayingLeader => Box::new(Puppeteer::new(config, DelayingLeader::new(stream))),
        AdversaryKind::VoteWithholder => Box::new(Puppeteer::new(config, VoteWithholder::new(stream))),
        AdversaryKind::SelectiveSender => {
            Box::new(Puppeteer::new(config, SelectiveSender::new(signer, stream)))
        }
        AdversaryKind::Replayer => Box::new(Puppeteer::new(config, Replayer::new(signer, stream))),
        AdversaryKind::Forger => Box::new(Puppeteer::new(config, Forger::new(signer, stream))),
        AdversaryKind::HiddenLock => Box::new(Puppeteer::new(config, HiddenLock::new(signer, stream))),
        AdversaryKind::Flooder => Box::new(Puppeteer::new(config, Flooder::new(signer, stream))),
        AdversaryKind::LyingSyncPeer => Box::new(Puppeteer::new(config, LyingSyncPeer::new(signer, stream))),
        AdversaryKind::DrippingSyncPeer => Box::new(Puppeteer::new(config, DrippingSyncPeer::new(signer))),
        AdversaryKind::LyingReporter => Box::new(Puppeteer::new(config, LyingReporter::new(signer, stream))),
        AdversaryKind::Mutator => Box::new(Puppeteer::new(config, Mutator::new(signer, stream))),
        AdversaryKind::StaleProposer => Box::new(Puppeteer::new(config, StaleProposer::new(signer, stream))),
        AdversaryKind::FalseGenesis => Box::new(Puppeteer::new(config, FalseGenesis::new(signer))),
        AdversaryKind::Impatient => Box::new(Puppeteer::new(config, ImpatientReplica::new(signer))),
        AdversaryKind::FalseAccuser => Box::new(Puppeteer::new(config, FalseAccuser::new(signer, stream))),
        AdversaryKind::Twin => Box::new(Twin::new(config, sides.clone())),
        AdversaryKind::ThrottlingLeader => Box::new(UnfairLeader::new(Unfairness::Throttles, config)),
        AdversaryKind::CensoringLeader => Box::new(UnfairLeader::new(Unfairness::Censors, config)),
        AdversaryKind::HoardingLeader => Box::new(UnfairLeader::new(Unfairness::Hoards, config)),
    }
}
