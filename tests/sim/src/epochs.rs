//! Simulates a sequence of epochs. The committee grows, shrinks and loses members while replicas crash, stay
//! offline and join, and one may be Byzantine. Finally so many replicas are lost that the rest cannot form a
//! quorum.
//!
//! A replica that contacts a peer in a later epoch receives the proof of how its epoch ended, and verifies it
//! with the production code.
//!
//! Invariants:
//! - All replicas apply the same blocks, each height once, in any epoch.
//! - No block above an epoch's last height is applied in that epoch.
//! - The roots form a single chain, whatever the Byzantine member sends.
//! - A replica that has closed an epoch signs nothing more in it.
//! - Every epoch ends and the next one starts, once most members of both committees are up.

mod byzantine;
mod events;
mod handover;
mod loss;
mod roots;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use self::{
    byzantine::ByzantineMember,
    events::EpochEvent,
    loss::QuorumLoss,
    roots::{key, members_of, public_key},
};
use crate::{
    adversary::AdversaryKind,
    disk::SimDisk,
    node::{SimClock, SimNode},
    rng::{Cause, Stream},
    wire::RoundTripCodec,
};
use quorate_consensus::{Config, Core, StateSnapshot, ViewTimeouts};
use quorate_cycle::{EpochChain, EpochEndProof, EpochEndProofError, EpochProgress};
use quorate_documents::root::{Roots, VerifiedRoot};
use quorate_types::{Digest, View};

/// The member IDs of each epoch's committee. The size goes from 4 to 5, 7 and back to 4. In the last change,
/// members leave and one joins on a new machine.
const COMMITTEES: [&[u8]; 4] = [&[0, 1, 2, 3], &[0, 1, 2, 3, 4], &[0, 1, 2, 3, 4, 5, 6], &[0, 4, 5, 7]];

/// The member that goes offline for a long time and returns in the last epoch. It goes offline in the first
/// epoch or, if another member is Byzantine, while the committee is largest.
const OFFLINE_MEMBER: u8 = 0;

/// The two members that stay in the committee after the third epoch, besides `OFFLINE_MEMBER`. One of them
/// may be Byzantine. In some runs the other has slow links, so that the only fast replicas with the current
/// state are those that are leaving the committee.
const REMAINING_MEMBERS: [u8; 2] = [4, 5];

/// The members of which one may be chosen to be Byzantine. The first leaves in the last committee change but
/// keeps signing, and the others stay in the committee.
const BYZANTINE_CANDIDATES: [u8; 3] = [3, 4, 5];

/// How long an epoch lasts before the command that ends it is submitted, in milliseconds.
const EPOCH_DURATION_MS: u64 = 6_000;

/// The deadline by which a run must finish, in milliseconds.
const RUN_DEADLINE_MS: u64 = 300_000;

/// The interval at which clients check their commands and joining replicas poll, in milliseconds.
const POLL_INTERVAL_MS: u64 = 250;

/// The counters of a multi-epoch run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EpochRunStats {
    /// The number of heights applied.
    pub heights: u64,
    /// The number of replica crashes.
    pub crashes: u64,
    /// The number of times a replica started from a peer's snapshot.
    pub transfers: u64,
    /// The number of times a replica learned from a peer that its epoch had ended.
    pub overtaken: u64,
    /// The number of forged end-of-epoch proofs that replicas received.
    pub lies: u64,
    /// The number of times a replica rejected a recovery root that would have rolled it back.
    pub refused_recoveries: u64,
    /// The number of departing replicas that finished their handover and stopped.
    pub handovers: u64,
    /// The number of blocks that a replay after a crash applied before any other replica did.
    pub first_applied_by_replay: u64,
}

impl EpochRunStats {
    /// Adds another run's counts.
    pub const fn add(&mut self, other: Self) {
        let Self {
            heights,
            crashes,
            transfers,
            overtaken,
            lies,
            refused_recoveries,
            handovers,
            first_applied_by_replay,
        } = other;
        self.heights += heights;
        self.crashes += crashes;
        self.transfers += transfers;
        self.overtaken += overtaken;
        self.lies += lies;
        self.refused_recoveries += refused_recoveries;
        self.handovers += handovers;
        self.first_applied_by_replay += first_applied_by_replay;
    }
}

impl fmt::Display for EpochRunStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { heights, crashes, transfers, overtaken, lies, refused_recoveries, handovers, .. } = self;
        write!(
            f,
            "{heights} heights, {crashes} crashes, {transfers} state transfers, {overtaken} endings from peers, {lies} forged endings, \
             {refused_recoveries} recovery roots refused, {handovers} handovers"
        )
    }
}

/// An honest committee member, with the epochs and roots that it has learned of.
#[derive(Debug)]
struct EpochMember {
    chain: EpochChain,
    /// The member's node, or `None` if it is not in the committee of the latest epoch it has learned of.
    node: Option<SimNode>,
    is_up: bool,
    /// The highest view in which the member had signed when it closed its epoch after a quorum loss.
    closed: Option<View>,
    /// Whether the member has left the committee, finished handing over its state, and stopped.
    is_gone: bool,
}

impl EpochMember {
    fn epoch(&self) -> u64 {
        self.chain.epoch().number()
    }

    fn root(&self) -> &Arc<VerifiedRoot> {
        self.chain.roots().newest_root()
    }

    fn progress(&self) -> EpochProgress {
        let height = self.node.as_ref().and_then(SimNode::core).map(Core::committed_height);
        EpochProgress { height: height.unwrap_or_default(), is_closed: self.closed.is_some() }
    }
}

struct EpochSimulation {
    seed: u64,
    now_ms: u64,
    sequence: u64,
    events: BTreeMap<(u64, u64), EpochEvent>,
    members: BTreeMap<u8, EpochMember>,
    traitor: Option<ByzantineMember>,
    slow: Option<u8>,
    /// The chain of roots that took effect in this run. The `endings` field holds the proof of how each
    /// earlier epoch ended.
    actual_roots: Roots,
    endings: BTreeMap<u64, EpochEndProof>,
    loss: QuorumLoss,
    /// For each height, the digest of the applied block and of the application state after it.
    applied: BTreeMap<u64, (Digest, Digest)>,
    /// The client commands that no replica has applied yet.
    waiting: BTreeSet<u64>,
    next_command: u64,
    rng: Stream,
    codec: RoundTripCodec,
    stats: EpochRunStats,
}

/// Runs the multi-epoch simulation for a seed.
pub fn run(seed: u64) -> Result<EpochRunStats, String> {
    run_traced(seed, None)
}

/// Runs the simulation like [`run`], and passes one line per event to `trace`.
pub fn run_traced(seed: u64, trace: Option<&mut dyn FnMut(&str)>) -> Result<EpochRunStats, String> {
    let mut chance = Stream::new(seed, Cause::Casting, 0);
    // Twins are excluded because they need a schedule of partitions.
    let kinds: Vec<_> = AdversaryKind::ALL.into_iter().filter(|kind| *kind != AdversaryKind::Twin).collect();
    let traitor = chance.chance(700).then(|| {
        let (who, kind) = (
            BYZANTINE_CANDIDATES[chance.index(BYZANTINE_CANDIDATES.len())],
            kinds[chance.index(kinds.len())],
        );
        ByzantineMember::new(seed, who, kind)
    });
    let is_honest = |who: &u8| traitor.as_ref().is_none_or(|traitor| traitor.who != *who);
    let slow = REMAINING_MEMBERS.into_iter().rfind(is_honest).filter(|_| chance.chance(500));
    let first = roots::first_root(COMMITTEES[0]);
    let person = |who| {
        (
            who,
            EpochMember {
                chain: EpochChain::new(first.clone()),
                node: None,
                is_up: false,
                closed: None,
                is_gone: false,
            },
        )
    };
    let honest = (0..10).filter(|who| traitor.as_ref().is_none_or(|traitor| traitor.who != *who));
    let mut epochs = EpochSimulation {
        seed,
        now_ms: 0,
        sequence: 0,
        events: BTreeMap::new(),
        members: honest.map(person).collect(),
        loss: QuorumLoss::choose_lost_members(traitor.as_ref().map(|traitor| traitor.who)),
        traitor,
        slow,
        actual_roots: Roots::new(first.clone()),
        endings: BTreeMap::new(),
        applied: BTreeMap::new(),
        waiting: BTreeSet::new(),
        next_command: 0,
        rng: Stream::new(seed, Cause::Network, 1),
        codec: RoundTripCodec::default(),
        stats: EpochRunStats::default(),
    };
    let kind = epochs.traitor.as_ref().map(|traitor| (traitor.who, traitor.kind()));
    epochs.run(trace).map_err(|what| format!("at {} s: {what} (Byzantine: {kind:?})", epochs.now_ms / 1_000))
}

impl EpochSimulation {
    fn run(&mut self, mut trace: Option<&mut dyn FnMut(&str)>) -> Result<EpochRunStats, String> {
        for member in self.members.keys().copied().collect::<Vec<_>>() {
            self.enter_epoch(member, None)?;
        }
        self.schedule_event(POLL_INTERVAL_MS, EpochEvent::Beat);
        while let Some(((at_ms, _), event)) = self.events.pop_first() {
            self.now_ms = at_ms;
            if self.loss.is_pending() && self.has_converged() {
                self.lose_the_quorum();
            }
            if self.loss.is_recovered() && self.has_converged() {
                self.stats.heights = self.applied.len() as u64;
                return Ok(self.stats);
            }
            if at_ms > RUN_DEADLINE_MS {
                let stands = |(who, at): (&u8, &EpochMember)| {
                    let core = at.node.as_ref().and_then(SimNode::core);
                    let core =
                        core.map(|core| (core.view(), core.committed_height(), core.transfer_progress()));
                    format!("{who} in epoch {}: {core:?}", at.epoch())
                };
                let stand: Vec<String> = self.members.iter().map(stands).collect();
                let waiting = self.waiting.len();
                return Err(format!(
                    "{waiting} commands are still pending in the last epoch: {}",
                    stand.join("; ")
                ));
            }
            if let Some(trace) = &mut trace {
                trace(&format!("{at_ms:>7} ms {:.200}", format!("{event:?}")));
            }
            self.handle_event(event)?;
        }
        Err("the event queue is empty, but the run has not finished".to_owned())
    }

    fn newest_epoch(&self) -> u64 {
        self.actual_roots.newest_root().committee().epoch().number()
    }

    /// Returns whether the last committee has applied all client commands and agrees on the state.
    fn has_converged(&self) -> bool {
        let newest = self.newest_epoch();
        if !self.waiting.is_empty() || newest < COMMITTEES.len() as u64 {
            return false;
        }
        let honest =
            members_of(self.actual_roots.newest_root()).into_iter().filter_map(|who| self.members.get(&who));
        let states: BTreeSet<_> = honest
            .map(|at| at.node.as_ref().filter(|_| at.epoch() == newest).and_then(SimNode::application_digest))
            .collect();
        states.len() == 1 && !states.contains(&None)
    }

    fn schedule_event(&mut self, after_ms: u64, event: EpochEvent) {
        self.sequence += 1;
        self.events.insert((self.now_ms + after_ms, self.sequence), event);
    }

    /// Returns the epoch in which `OFFLINE_MEMBER` goes offline for its long outage.
    const fn offline_epoch(&self) -> u64 {
        if self.traitor.is_some() { COMMITTEES.len() as u64 - 1 } else { 1 }
    }

    fn is_byzantine(&self, who: u8) -> bool {
        self.traitor.as_ref().is_some_and(|traitor| traitor.who == who)
    }

    fn config(root: &VerifiedRoot, who: u8) -> Option<Config> {
        Some(Config {
            me: root.committee().index_of(public_key(who))?,
            committee: Arc::new(root.committee().clone()),
            key: key(who),
            times: ViewTimeouts::default(),
            checkpoint_interval: 8,
        })
    }

    /// Starts a member in the latest epoch that it has learned of. The member starts from that epoch's
    /// initial state if the state is available.
    fn enter_epoch(&mut self, who: u8, state: Option<StateSnapshot>) -> Result<(), String> {
        let Some(member) = self.members.get_mut(&who) else { return Ok(()) };
        let (root, epoch, now_ms) = (Arc::clone(member.root()), member.epoch(), self.now_ms);
        // A replica may have the final state even if a peer's notification arrived before it detected the end
        // of the epoch.
        let state = state.or_else(|| member.node.as_ref().and_then(SimNode::final_state));
        (member.node, member.is_up, member.closed) = (None, false, None);
        if let Some(traitor) = &mut self.traitor
            && let Some(config) = Self::config(&root, traitor.who)
        {
            traitor.enter_epoch(epoch, config);
        }
        let Some(config) = Self::config(&root, who) else { return Ok(()) };
        let stream = u64::from(who) + 100 * epoch;
        let disk = SimDisk::new(Stream::new(self.seed, Cause::Disk, stream));
        let salts = Stream::new(self.seed, Cause::Disk, stream + 1000);
        let clock = SimClock { offset_ms: 0, rate_per_mille: 1000, skew_ms: 0 };
        let node = member.node.insert(SimNode::new(config, clock, disk, salts, 1 << 16, None, None));
        // Odd seeds stand for earlier rules.
        node.writes_batches = self.seed.is_multiple_of(2);
        self.start(who)?;
        if let (Some(state), Some(node)) = (state, self.node(who)) {
            node.provide_initial_state(now_ms, state).map_err(|error| error.to_string())?;
        }
        self.drain_outputs(who)
    }

    fn node(&mut self, who: u8) -> Option<&mut SimNode> {
        self.members.get_mut(&who)?.node.as_mut()
    }

    /// Passes a member the proof of how its current epoch ended. Returns whether the member accepted the
    /// proof.
    fn deliver_end_proof(
        &mut self,
        who: u8,
        ending: &EpochEndProof,
        from_traitor: bool,
    ) -> Result<bool, String> {
        let Some(member) = self.members.get_mut(&who) else { return Ok(false) };
        let (ended, bytes) =
            (member.epoch(), borsh::to_vec(ending).expect("writing to memory does not fail"));
        match member.chain.advance_epoch(&bytes, member.progress()) {
            Ok(()) => {}
            Err(_) if from_traitor => return Ok(false),
            // A lost replica that came back may have committed more than those that closed the epoch.
            Err(EpochEndProofError::WouldRollBack { .. }) if member.closed.is_none() => return Ok(false),
            Err(error) => return Err(format!("member {who} rejected the ending of its epoch: {error}")),
        }
        let (next, epoch) = (member.root(), member.chain.epoch());
        if self.actual_roots.root_for_epoch(epoch).is_none() && !from_traitor {
            self.actual_roots.push(VerifiedRoot::clone(next));
            self.endings.insert(ended, ending.clone());
        }
        if self.actual_roots.root_for_epoch(epoch).is_none_or(|root| root.committee() != next.committee()) {
            return Err(format!("member {who} accepted the wrong committee for epoch {epoch}"));
        }
        Ok(true)
    }
}
