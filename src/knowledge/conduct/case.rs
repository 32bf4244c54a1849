//! Reports on replica conduct: an overview of all replicas, and a signed case document about one replica.
//!
//! Invariant: a [`VerifiedCase`] has signatures from f + 1 replicas over the same bytes, so at least one
//! honest replica derived it from the log.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use super::{
    ActivePattern, ConductResponse, ConductSettings, DrillRecord, OpenMotion, Reachability, Threat,
    comma_separated,
};
use crate::evidence::{EvidenceError, EvidenceKind, VerifiedEvidence};
use quorate_types::{
    Committee, ConductCounter, Digest, Envelope, EnvelopeError, Epoch, KeyId, Millis, Protocol, ReplicaIndex,
    SecretKey, UnixMillis, encode_pae, from_strict_json, on_off,
};

/// The DSSE payload type of a case: a signed document about one replica's conduct.
pub const CASE_TYPE: &str = "application/vnd.quorate.case.v1+json";

/// The maximum size in bytes of a signed document about one replica's conduct (a case). Even with 100
/// replicas and the largest evidence of each kind, such a document needs less than half of this.
pub const MAX_CASE_BYTES: usize = 2 * 1024 * 1024;

/// A summary of the conduct of all replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "ConductOverview"))]
pub struct ConductOverview {
    /// The current epoch.
    pub epoch: Epoch,
    /// The consensus protocol of the epoch.
    pub protocol: Protocol,
    /// The agreed time at which conduct was last evaluated, or zero before the first evaluation.
    pub judged_ms: UnixMillis,
    /// A summary of each replica, ordered by replica index.
    pub replicas: Vec<ReplicaSummary>,
    /// Which replicas receive messages from which others.
    pub reach: Reachability,
    /// The cluster-wide threat level and its recent history.
    pub threat: Threat,
    /// The queued roots that the owners signed in advance. Each takes effect when the cluster-wide threat
    /// level recommends the consensus protocol that it names.
    pub standby: Vec<StandbyRootSummary>,
    /// The current conduct settings.
    pub settings: ConductSettings,
    /// The proposed actions on replicas that still need signatures from more operators.
    pub motions: Vec<OpenMotion>,
    /// The running fault-injection drill, or the most recent one.
    pub drill: Option<DrillRecord>,
}

/// A summary of one replica's conduct.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReplicaSummary {
    /// The index of the replica.
    pub replica: ReplicaIndex,
    /// The owner that runs the replica.
    pub owner: String,
    /// The replica's standing, a score from 0 (worst) to 100 (best).
    pub standing: u8,
    /// The patterns of misbehaviour that the replica currently shows.
    pub patterns: Vec<ActivePattern>,
    /// The protocol violations that evidence has proven against the replica's key, within the period for
    /// which evidence is retained.
    pub offences: Vec<LoggedOffence>,
    /// The sanctions imposed in response to the replica's conduct. `less_influence` and `quarantine` are
    /// enforced only while the `respond` setting is on.
    pub responses: BTreeSet<ConductResponse>,
    /// The number of times that the replica has been quarantined.
    pub quarantines: u32,
    /// The time remaining in the replica's latest quarantine, during which the values in its reports are
    /// ignored. It runs down twice as fast during windows in which the replica votes and shows no
    /// misbehaviour.
    pub quarantine_left_ms: Millis,
}

impl ReplicaSummary {
    /// Formats the sanctions imposed against the replica as a list. If `respond` is false, marks those that
    /// are not enforced.
    #[must_use]
    pub fn format_responses(&self, respond: bool) -> String {
        comma_separated(self.responses.iter().map(|response| {
            if respond || !response.needs_consent() {
                response.to_string()
            } else {
                format!("{response} (not enforced)")
            }
        }))
    }
}

/// A proven offence by a replica, recorded when its evidence is logged.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "Offence"))]
pub struct LoggedOffence {
    /// The kind of offence that the evidence proves.
    pub kind: EvidenceKind,
    /// The epoch in which the offence occurred.
    pub epoch: Epoch,
    /// A description of what the offending messages were signed for, such as `view 7`.
    pub about: String,
    /// The SHA-256 digest of the evidence.
    pub digest: Digest,
    /// The agreed time at which the evidence was logged.
    pub at_ms: UnixMillis,
}

/// A root that the owners have signed in advance, to switch the consensus protocol when the cluster-wide
/// threat level changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "Standby"))]
pub struct StandbyRootSummary {
    /// The epoch that the root would start.
    pub epoch: Epoch,
    /// The consensus protocol that the epoch would use.
    pub protocol: Protocol,
    /// The SHA-256 digest of the root's body.
    pub digest: Digest,
}

impl fmt::Display for StandbyRootSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the root for epoch {} is signed in advance, and takes effect when the cluster-wide threat \
                 level calls for consensus protocol {}",
            self.epoch,
            self.protocol.name()
        )
    }
}

/// A signable document with all observations and proofs about one replica's conduct.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConductCase {
    /// The format version, always 1.
    pub v: u32,
    pub cluster: Digest,
    /// The epoch of the committee that signs this document.
    pub epoch: Epoch,
    /// The agreed time at which conduct was last evaluated.
    pub judged_ms: UnixMillis,
    pub keyid: KeyId,
    /// The replica's standing, its repeated misbehaviour, its proven offences and the sanctions imposed
    /// against it.
    pub summary: ReplicaSummary,
    /// Whether sanctions against misbehaving replicas are enforced, rather than only reported.
    #[serde(with = "on_off")]
    pub respond: bool,
    /// The counters that each peer has reported about the replica in this epoch.
    pub observed: BTreeMap<ReplicaIndex, BTreeMap<ConductCounter, u64>>,
    /// The (f + 1)-th largest value that peers reported for each counter. At least one honest peer reported
    /// this value or a higher one.
    pub merged: BTreeMap<ConductCounter, u64>,
    /// Which replicas receive messages from which others.
    pub reach: Reachability,
    /// One evidence document, as JSON text, for each kind of offence proven in this epoch.
    pub proofs: Vec<String>,
}

impl ConductCase {
    /// Signs this document about a replica's conduct with one replica's key and returns the envelope.
    #[must_use]
    pub fn sign(&self, key: &SecretKey) -> Envelope {
        let body = serde_json::to_vec(self).expect("integers and strings are valid JSON");
        let signature = key.sign(&encode_pae(CASE_TYPE, &body));
        Envelope::new(CASE_TYPE, body, vec![(key.public().id(), signature)])
    }
}

/// A document about one replica's conduct, signed by f + 1 replicas and so by at least one honest replica.
/// Every constructor verifies the signatures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedCase {
    case: ConductCase,
    signers: Vec<ReplicaIndex>,
    envelope: Envelope,
}

/// The reason that a signed document about a replica's conduct failed verification.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CaseError {
    #[error(
        "the input is not a case envelope (a signed record of one replica's conduct), or is larger than \
         {MAX_CASE_BYTES} bytes"
    )]
    NoEnvelope,
    /// The envelope has the wrong payload type or invalid signatures.
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    /// The signed body is not a valid document about a replica's conduct.
    #[error("the body is malformed: {0}")]
    Body(String),
    #[error(
        "the case (a signed record of one replica's conduct) belongs to epoch {epoch} of cluster \
             {cluster}: verify it against the root of that epoch"
    )]
    Elsewhere { cluster: Digest, epoch: Epoch },
    #[error("the case (a signed record of one replica's conduct) contains an invalid proof: {0}")]
    Proof(#[from] EvidenceError),
}

impl VerifiedCase {
    /// Parses a JSON envelope and verifies the signatures of f + 1 replicas, the cluster and epoch, and each
    /// piece of evidence in the document.
    pub fn verify(bytes: &[u8], committee: &Committee) -> Result<Self, CaseError> {
        Self::verify_envelope(parse_envelope(bytes).ok_or(CaseError::NoEnvelope)?, committee)
    }

    /// Combines the signed conduct documents that individual replicas returned into one with all of their
    /// signatures. Returns `None` unless f + 1 replicas have signed the same bytes, and those are a valid
    /// case for this committee.
    #[must_use]
    pub fn combine_envelopes<'a>(
        answers: impl IntoIterator<Item = &'a [u8]>,
        committee: &Committee,
    ) -> Option<Self> {
        // Honest replicas at different heights sign different bodies, so collect the signatures of each body.
        let mut by_body: BTreeMap<Vec<u8>, BTreeMap<_, _>> = BTreeMap::new();
        let keys = || committee.iter().map(|(_, key)| key);
        // One valid signature admits an answer. The f + 1 are required of the combined envelope below.
        let has_valid_signature = |envelope: &Envelope| envelope.verify(CASE_TYPE, keys(), 1).is_ok();
        for envelope in answers.into_iter().filter_map(parse_envelope).filter(has_valid_signature) {
            by_body
                .entry(envelope.unverified_body().to_vec())
                .or_default()
                .extend(envelope.signatures().iter().copied());
        }
        by_body.into_iter().find_map(|(body, signatures)| {
            Self::verify_envelope(Envelope::new(CASE_TYPE, body, signatures.into_iter().collect()), committee)
                .ok()
        })
    }

    /// Verifies that f + 1 replicas signed the case, that it belongs to this committee, and that each of its
    /// proofs is valid.
    fn verify_envelope(envelope: Envelope, committee: &Committee) -> Result<Self, CaseError> {
        let signed = envelope.verify(
            CASE_TYPE,
            committee.iter().map(|(_, key)| key),
            committee.size().weak_quorum(),
        )?;
        let case: ConductCase =
            from_strict_json(&signed.body).map_err(|error| CaseError::Body(error.to_string()))?;
        let ConductCase { v, cluster, epoch, .. } = case;
        if v != 1 {
            return Err(CaseError::Body(format!("version {v} is not supported")));
        }
        if (cluster, epoch) != (committee.cluster(), committee.epoch()) {
            return Err(CaseError::Elsewhere { cluster, epoch });
        }
        for proof in &case.proofs {
            VerifiedEvidence::from_json(proof.as_bytes(), committee)?;
        }
        let signers = committee.iter().filter(|(_, key)| signed.signers.contains(&key.id()));
        Ok(Self { case, signers: signers.map(|(index, _)| index).collect(), envelope })
    }

    /// Returns the verified document about the replica's conduct.
    #[must_use]
    pub const fn case(&self) -> &ConductCase {
        &self.case
    }

    #[must_use]
    pub fn signers(&self) -> &[ReplicaIndex] {
        &self.signers
    }

    /// Returns the envelope with all signatures.
    #[must_use]
    pub const fn envelope(&self) -> &Envelope {
        &self.envelope
    }
}

fn parse_envelope(bytes: &[u8]) -> Option<Envelope> {
    if bytes.len() > MAX_CASE_BYTES {
        return None;
    }
    Envelope::from_large_json(bytes)
}
