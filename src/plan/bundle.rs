//! The evidence bundle: all inputs from which the plans of one control cycle were derived. Each of those
//! plans stores the bundle's SHA-256 as `evidence`.
//!
//! Anyone can recompute the exact plan bytes from a bundle, without a database, a policy file or a network:
//! [`EvidenceBundle::replay`] runs the real planner. A bundle does not explain how analysis reached its
//! findings, and does not prove that a plan was certified. Invariant: a decoded bundle encodes back to
//! exactly the same bytes, and its genesis is valid.
//!
//! The bytes are the canonical (borsh) encoding of the snapshot, including its genesis, followed by the
//! findings. As in a genesis, the rules version comes first ([`Rules`]).

use borsh::BorshDeserialize;
use std::collections::BTreeMap;

use crate::planner::{PlanningResult, plan};
use quorate_documents::{
    finding::Finding,
    genesis::{Genesis, GenesisError},
    observation::MissedSamples,
    reading::IndicatorReading,
    rules::Rules,
};
use quorate_knowledge::windows::{
    restraints::PlanningBlockers,
    snapshot::{Finality, Snapshot, TargetState},
};
use quorate_types::{CycleNumber, Digest, Epoch, ReplicaIndex, TargetId, UnixMillis, WindowIndex};

/// The maximum size of a bundle that is stored, served or read. It is enough for 20,000 targets and instances
/// with their state.
pub const MAX_BUNDLE_BYTES: usize = 32 * 1024 * 1024;

/// The inputs from which one cycle's plans were derived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EvidenceBundle {
    inputs: BundleInputs,
    restraints: PlanningBlockers,
    findings: Vec<Finding>,
}

/// The reason why bytes could not be decoded as an evidence bundle.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BundleError {
    /// The input is longer than [`MAX_BUNDLE_BYTES`].
    #[error("{got} bytes is too large; an evidence bundle has at most {MAX_BUNDLE_BYTES} bytes")]
    TooLong {
        /// The length of the input in bytes.
        got: usize,
    },
    /// The bytes are not a valid bundle encoding.
    #[error("not a valid evidence bundle for this version of quorate: {0}")]
    Malformed(String),
    /// The bundle's genesis is inconsistent, so no plan can have been derived from it.
    #[error("the genesis in the bundle is invalid: {0}")]
    Genesis(#[from] GenesisError),
}

/// The fields of a [`Snapshot`] that exist under all rules versions, in encoding order. Unlike a snapshot,
/// this struct holds the genesis by value.
#[derive(Clone, Debug, PartialEq, Eq, BorshDeserialize)]
struct BundleInputs {
    cluster: Digest,
    epoch: Epoch,
    cycle: CycleNumber,
    now: UnixMillis,
    window: WindowIndex,
    finality: Finality,
    reporters: Vec<(ReplicaIndex, MissedSamples)>,
    readings: Vec<IndicatorReading>,
    targets: BTreeMap<TargetId, TargetState>,
    stopped: BTreeMap<TargetId, Vec<String>>,
    awaiting: BTreeMap<TargetId, UnixMillis>,
    genesis: Genesis,
}

impl EvidenceBundle {
    #[must_use]
    pub(crate) fn encode(snapshot: &Snapshot<'_>, findings: &[Finding]) -> Vec<u8> {
        borsh::to_vec(&(snapshot.genesis.rules, snapshot, findings)).expect("writing to memory does not fail")
    }

    /// Decodes a bundle. Before trusting it, compare [`Self::digest`] with the `evidence` of a certified
    /// plan.
    ///
    /// # Errors
    /// Returns [`BundleError`] if the bytes are too long, are malformed or contain an invalid genesis.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, BundleError> {
        if bytes.len() > MAX_BUNDLE_BYTES {
            return Err(BundleError::TooLong { got: bytes.len() });
        }
        let malformed = |error: std::io::Error| BundleError::Malformed(error.to_string());
        let mut unread = bytes;
        let (rules, mut reader) = Rules::read(&mut unread).map_err(malformed)?;
        let inputs = BundleInputs::deserialize_reader(&mut reader).map_err(malformed)?;
        // Bundles of earlier rules versions lack these fields.
        let mut restraints = PlanningBlockers::default();
        if rules.observes_targets() {
            restraints = PlanningBlockers::deserialize_reader(&mut reader).map_err(malformed)?;
        }
        if rules.caps_pauses() {
            (restraints.pauses, restraints.minimums) =
                BorshDeserialize::deserialize_reader(&mut reader).map_err(malformed)?;
        }
        let findings = Vec::<Finding>::try_from_reader(&mut reader).map_err(malformed)?;
        if rules != inputs.genesis.rules {
            return Err(BundleError::Malformed(format!(
                "the bundle uses {rules}, but its genesis uses {}",
                inputs.genesis.rules
            )));
        }
        inputs.genesis.check()?;
        Ok(Self { inputs, restraints, findings })
    }

    /// Returns the SHA-256 of the bundle's bytes, which its plans store as `evidence`.
    #[must_use]
    pub fn digest(&self) -> Digest {
        Digest::of(&Self::encode(&self.snapshot(), &self.findings))
    }

    /// Returns the snapshot that the planner read in this cycle.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot<'_> {
        let inputs = &self.inputs;
        Snapshot {
            cluster: inputs.cluster,
            epoch: inputs.epoch,
            cycle: inputs.cycle,
            now: inputs.now,
            window: inputs.window,
            finality: inputs.finality,
            reporters: inputs.reporters.clone(),
            readings: inputs.readings.clone(),
            targets: inputs.targets.clone(),
            stopped: inputs.stopped.clone(),
            awaiting: inputs.awaiting.clone(),
            genesis: &inputs.genesis,
            restraints: self.restraints.clone(),
        }
    }

    /// Returns the findings that the planner was given.
    #[must_use]
    pub fn findings(&self) -> &[Finding] {
        &self.findings
    }

    /// Runs the planner again. Returns the cycle's plans and each policy's decision, exactly as every replica
    /// derived them.
    #[must_use]
    pub fn replay(&self) -> PlanningResult {
        plan(&self.snapshot(), &self.findings)
    }
}

#[cfg(test)]
mod tests;
