//! The Byzantine member: in each epoch it plays its part, goes on in all that are over, and tells whoever is behind that another root took
//! effect.
//!
//! Invariant: it forges no signature but its own.

use std::{collections::BTreeMap, sync::Arc};

use super::roots::{self, key, members_of};
use crate::{
    adversary::{Adversary, AdversaryKind, Sides, adversary},
    letter::Letter,
    rng::{Cause, Stream},
};
use quorate_consensus::{
    Checkpoint, CheckpointCertificate, Config, ProvenChunk, QuorumCertificate, Snapshot, StableCheckpoint,
};
use quorate_cycle::Ending;
use quorate_documents::root::VerifiedRoot;
use quorate_types::{InclusionProof, UnixMillis, View, leaf_hash};

#[derive(Debug)]
pub(super) struct Traitor {
    pub(super) who: u8,
    kind: AdversaryKind,
    seed: u64,
    /// Its part in each epoch.
    parts: BTreeMap<u64, Box<dyn Adversary>>,
    /// The newest checkpoint that others certified in each epoch, with its state.
    heard: BTreeMap<u64, (StableCheckpoint, Snapshot)>,
}

impl Traitor {
    pub(super) const fn new(seed: u64, who: u8, kind: AdversaryKind) -> Self {
        Self { who, kind, seed, parts: BTreeMap::new(), heard: BTreeMap::new() }
    }

    pub(super) const fn kind(&self) -> AdversaryKind {
        self.kind
    }

    /// An epoch begins in which it is a member.
    pub(super) fn enter(&mut self, epoch: u64, config: Config) {
        let stream = Stream::new(self.seed, Cause::Adversary, epoch);
        self.parts.entry(epoch).or_insert_with(|| adversary(self.kind, config, &Sides::default(), stream));
    }

    pub(super) fn part(&mut self, epoch: u64) -> Option<&mut Box<dyn Adversary>> {
        self.parts.get_mut(&epoch)
    }

    /// What it wants to say now, with the epochs that it belongs to.
    pub(super) fn letters(&mut self) -> Vec<(u64, Letter)> {
        let said = |(epoch, part): (&u64, &mut Box<dyn Adversary>)| {
            let epoch = *epoch;
            part.letters().into_iter().map(move |letter| (epoch, letter)).collect::<Vec<_>>()
        };
        self.parts.iter_mut().flat_map(said).collect()
    }

    /// Takes its turn in all epochs.
    pub(super) fn wake(&mut self, now_ms: u64) {
        for part in self.parts.values_mut() {
            if part.next_wake_ms().is_some_and(|due_ms| due_ms <= now_ms) {
                part.timer(now_ms);
            }
        }
    }

    pub(super) fn next_wake_ms(&self) -> Option<u64> {
        self.parts.values().filter_map(|part| part.next_wake_ms()).min()
    }

    /// A checkpoint that a quorum has certified within an epoch.
    pub(super) fn hear(&mut self, epoch: u64, checkpoint: StableCheckpoint, state: Snapshot) {
        self.heard.insert(epoch, (checkpoint, state));
    }

    /// How an epoch did not end, in some way that might convince somebody.
    pub(super) fn forged_ending(&self, before: &VerifiedRoot, chance: &mut Stream) -> Ending {
        let epoch = before.committee().epoch();
        let ends = UnixMillis::new(u64::MAX - 7);
        let next = |members: &[u8]| roots::next(before, members, ends, None);
        let alone = next(&[self.who]);
        let signed = VerifiedRoot::following(before.before(), &alone).expect("its owner has signed it");
        let heard = self.heard.get(&epoch.number());
        match (chance.index(4), heard) {
            // The owners have signed it, and nobody has ordered it.
            (0, _) => Ending::lost(&signed),
            // A quorum has certified a state, and the epoch went on.
            (1, Some((checkpoint, state))) => certified(checkpoint.clone(), state),
            // The same, with a root beside it by which all who signed the state would stay.
            (2, Some((checkpoint, _))) => {
                certified(checkpoint.clone(), &ended_in(&next(&members_of(before))))
            }
            // It alone says that the epoch ended so.
            _ => {
                let state = ended_in(&alone);
                let genesis = QuorumCertificate::genesis(before.committee());
                let view = View::new(3);
                let checkpoint = Checkpoint {
                    height: genesis.height.next(),
                    view,
                    block: genesis.block,
                    state: state.id(),
                };
                let me = before.committee().place_of(&key(self.who).public());
                let signature = key(self.who).sign(b"whatever");
                let signatures: Vec<_> = me.map(|me| (me, signature)).into_iter().collect();
                let certificate = CheckpointCertificate { checkpoint, signatures: signatures.clone() };
                let qc = QuorumCertificate { view, height: checkpoint.height, signatures, ..genesis };
                certified(StableCheckpoint { certificate, qc }, &state)
            }
        }
    }
}

/// A state in which the epoch ended with this root.
fn ended_in(next: &[u8]) -> Snapshot {
    Snapshot::of_chunks(vec![Ending::chunk(next.to_vec()).into()]).expect("it is small")
}

fn certified(last: StableCheckpoint, state: &Snapshot) -> Ending {
    let leaves: Vec<_> = state.chunks().iter().map(|chunk| leaf_hash(chunk)).collect();
    let proof = InclusionProof::of(&leaves, 0).expect("it has chunks");
    let bytes = Arc::clone(&state.chunks()[0]);
    Ending::Certified { last: Box::new(last), next: ProvenChunk { bytes, proof } }
}
