//! The Byzantine member of the multi-epoch simulation. It runs an adversary in each epoch, keeps running it
//! after the epoch ends, and sends forged epoch endings to lagging members.
//!
//! Invariant: it signs only with its own key.

use std::{collections::BTreeMap, sync::Arc};

use super::roots::{self, key, members_of};
use crate::{
    adversary::{Adversary, AdversaryKind, TwinSchedule, new_adversary},
    rng::{Cause, Stream},
    wire::SimMessage,
};
use quorate_consensus::{
    Checkpoint, CheckpointCertificate, Config, ProvenChunk, QuorumCertificate, StableCheckpoint,
    StateSnapshot,
};
use quorate_cycle::EpochEndProof;
use quorate_documents::root::VerifiedRoot;
use quorate_types::{InclusionProof, UnixMillis, View, leaf_hash};

#[derive(Debug)]
pub(super) struct ByzantineMember {
    pub(super) who: u8,
    kind: AdversaryKind,
    seed: u64,
    /// The adversary that this Byzantine member runs in each epoch, keyed by epoch.
    adversaries: BTreeMap<u64, Box<dyn Adversary>>,
    /// The latest certified checkpoint of each epoch, with its state.
    checkpoints: BTreeMap<u64, (StableCheckpoint, StateSnapshot)>,
}

impl ByzantineMember {
    pub(super) const fn new(seed: u64, who: u8, kind: AdversaryKind) -> Self {
        Self { who, kind, seed, adversaries: BTreeMap::new(), checkpoints: BTreeMap::new() }
    }

    pub(super) const fn kind(&self) -> AdversaryKind {
        self.kind
    }

    /// Starts an adversary for an epoch in which this member is in the committee.
    pub(super) fn enter_epoch(&mut self, epoch: u64, config: Config) {
        let stream = Stream::new(self.seed, Cause::Adversary, epoch);
        self.adversaries
            .entry(epoch)
            .or_insert_with(|| new_adversary(self.kind, config, &TwinSchedule::default(), stream));
    }

    pub(super) fn adversary_in(&mut self, epoch: u64) -> Option<&mut Box<dyn Adversary>> {
        self.adversaries.get_mut(&epoch)
    }

    /// Takes the outgoing messages of the adversaries that this member runs in all epochs. Each message is
    /// paired with its epoch.
    pub(super) fn take_messages(&mut self) -> Vec<(u64, SimMessage)> {
        let output = |(epoch, part): (&u64, &mut Box<dyn Adversary>)| {
            let epoch = *epoch;
            part.take_outgoing_messages().into_iter().map(move |letter| (epoch, letter)).collect::<Vec<_>>()
        };
        self.adversaries.iter_mut().flat_map(output).collect()
    }

    /// Fires the expired timers of the adversaries that this member runs in all epochs.
    pub(super) fn wake(&mut self, now_ms: u64) {
        for part in self.adversaries.values_mut() {
            if part.next_wake_ms().is_some_and(|due_ms| due_ms <= now_ms) {
                part.timer(now_ms);
            }
        }
    }

    pub(super) fn next_wake_ms(&self) -> Option<u64> {
        self.adversaries.values().filter_map(|part| part.next_wake_ms()).min()
    }

    /// Records a checkpoint that a quorum certified during an epoch.
    pub(super) fn record_checkpoint(
        &mut self,
        epoch: u64,
        checkpoint: StableCheckpoint,
        state: StateSnapshot,
    ) {
        self.checkpoints.insert(epoch, (checkpoint, state));
    }

    /// Forges a plausible but false proof of how the epoch of the root `before` ended.
    pub(super) fn forge_end_proof(&self, before: &VerifiedRoot, chance: &mut Stream) -> EpochEndProof {
        let epoch = before.committee().epoch();
        let ends = UnixMillis::new(u64::MAX - 7);
        let next = |members: &[u8]| roots::next_root_envelope(before, members, ends, None);
        let alone = next(&[self.who]);
        let signed = VerifiedRoot::verify_successor(before.as_predecessor(), &alone)
            .expect("the owner signed the root");
        let received = self.checkpoints.get(&epoch.number());
        match (chance.index(4), received) {
            // A root that the owners signed but that was never ordered.
            (0, _) => EpochEndProof::from_recovery_root(&signed),
            // A certified checkpoint from the middle of the epoch.
            (1, Some((checkpoint, state))) => certified_end_proof(checkpoint.clone(), state),
            // A certified checkpoint, paired with a root in which all its signers remain members.
            (2, Some((checkpoint, _))) => {
                certified_end_proof(checkpoint.clone(), &ending_snapshot(&next(&members_of(before))))
            }
            // An ending signed only by the Byzantine member.
            _ => {
                let state = ending_snapshot(&alone);
                let genesis = QuorumCertificate::genesis(before.committee());
                let view = View::new(3);
                let checkpoint = Checkpoint {
                    height: genesis.height.next(),
                    view,
                    block: genesis.block,
                    state: state.id(),
                };
                let me = before.committee().index_of(&key(self.who).public());
                let signature = key(self.who).sign(b"whatever");
                let signatures: Vec<_> = me.map(|me| (me, signature)).into_iter().collect();
                let certificate = CheckpointCertificate { checkpoint, signatures: signatures.clone() };
                let qc = QuorumCertificate { view, height: checkpoint.height, signatures, ..genesis };
                certified_end_proof(StableCheckpoint { certificate, qc }, &state)
            }
        }
    }
}

/// Builds a snapshot in which the epoch ended with the root `next`.
fn ending_snapshot(next: &[u8]) -> StateSnapshot {
    StateSnapshot::from_chunks(vec![EpochEndProof::encode_next_root_chunk(next.to_vec()).into()])
        .expect("it is small")
}

fn certified_end_proof(last: StableCheckpoint, state: &StateSnapshot) -> EpochEndProof {
    let leaves: Vec<_> = state.chunks().iter().map(|chunk| leaf_hash(chunk)).collect();
    let proof = InclusionProof::build_for_leaf(&leaves, 0).expect("it has chunks");
    let bytes = Arc::clone(&state.chunks()[0]);
    EpochEndProof::Certified { last: Box::new(last), next: ProvenChunk { bytes, proof } }
}
