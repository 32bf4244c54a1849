//! Byzantine replicas: one behaviour per file, each with its real key.
//!
//! They may do anything but forge others' signatures, and they hear of each other through a mark on their
//! letters. Invariant: an adversary sends a bounded number of messages that no honest replica would, and invents a
//! bounded number of commands, so that the cluster can come to rest.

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
mod invented;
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
    impatient::Impatient,
    lying_reporter::LyingReporter,
    lying_sync_peer::LyingSyncPeer,
    mutator::Mutator,
    pbft::{PbftTraitor, Trick},
    puppeteer::Puppeteer,
    replayer::Replayer,
    selective_sender::SelectiveSender,
    signer::Signer,
    silent::Silent,
    stale_proposer::StaleProposer,
    twin::Twin,
    unfair_leader::{Trick as Unfairness, UnfairLeader},
    vote_withholder::VoteWithholder,
};
use crate::{letter::Letter, rng::Stream};
use quorate_consensus::{Command, Config};
use quorate_types::{Protocol, ReplicaIndex};

pub use reporting::reporting;
pub use twin::{Side, Sides};

/// A Byzantine replica. Time is in milliseconds.
pub trait Adversary: fmt::Debug {
    /// A letter arrived.
    fn receive(&mut self, now_ms: u64, letter: Letter);
    /// Somebody hands a command in, who takes it for an honest replica.
    fn submit(&mut self, now_ms: u64, command: &Command);
    /// A link came up.
    fn connected(&mut self, now_ms: u64, peer: ReplicaIndex);
    /// Its own time has come.
    fn timer(&mut self, now_ms: u64);
    /// When its own time comes.
    fn next_wake_ms(&self) -> Option<u64>;
    /// What it sends, in order.
    fn letters(&mut self) -> Vec<Letter>;
}

/// The kinds of adversaries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum AdversaryKind {
    /// Says nothing
    Silent,
    /// Proposes two blocks for each view that it leads
    EquivocatingLeader,
    /// Votes for everything and for nothing that exists
    DoubleVoter,
    /// Proposes as late as it can
    DelayingLeader,
    /// Keeps its votes to itself
    VoteWithholder,
    /// Talks to whom it likes
    SelectiveSender,
    /// Says again what it heard, elsewhere and otherwise
    Replayer,
    /// Forges signatures and certificates
    Forger,
    /// Makes one honest replica lock alone
    HiddenLock,
    /// Floods its peers with views and heights far ahead
    Flooder,
    /// Lies about blocks to who fetches
    LyingSyncPeer,
    /// Gives who fetches one block at a time
    DrippingSyncPeer,
    /// Reports what nobody saw, twice and differently, and endorses what nobody derived
    LyingReporter,
    /// Changes single bytes of what it says
    Mutator,
    /// Proposes on old certificates
    StaleProposer,
    /// Takes the first block it hears of for genesis; in PBFT, leaves one replica's commands out
    FalseGenesis,
    /// Gives every view up before it begins
    Impatient,
    /// Accuses honest replicas of offences
    FalseAccuser,
    /// Is two honest replicas with one key, each talking to a part of the committee
    Twin,
    /// Orders one command of each submitter at a time, and many of its own
    ThrottlingLeader,
    /// Orders no command of one submitter
    CensoringLeader,
    /// Orders the large commands of its batches, and leaves the tiny ones waiting
    HoardingLeader,
}

impl AdversaryKind {
    /// Those that random seeds draw. The unfair leaders need a load, which only stress scenarios have.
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

/// An adversary of this kind. `sides` says with which side of a twin each replica talks when.
#[must_use]
pub fn adversary(kind: AdversaryKind, config: Config, sides: &Sides, stream: Stream) -> Box<dyn Adversary> {
    let signer = Signer::new(config.clone());
    if config.committee.protocol() == Protocol::Pbft
        && let Some(trick) = Trick::of(kind)
    {
        return Box::new(Puppeteer::new(config, PbftTraitor::new(trick, signer, stream)));
    }
    match kind {
        AdversaryKind::Silent => Box::new(Silent),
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
        AdversaryKind::Impatient => Box::new(Puppeteer::new(config, Impatient::new(signer))),
        AdversaryKind::FalseAccuser => Box::new(Puppeteer::new(config, FalseAccuser::new(signer, stream))),
        AdversaryKind::Twin => Box::new(Twin::new(config, sides.clone())),
        AdversaryKind::ThrottlingLeader => Box::new(UnfairLeader::new(Unfairness::Throttles, config)),
        AdversaryKind::CensoringLeader => Box::new(UnfairLeader::new(Unfairness::Censors, config)),
        AdversaryKind::HoardingLeader => Box::new(UnfairLeader::new(Unfairness::Hoards, config)),
    }
}
