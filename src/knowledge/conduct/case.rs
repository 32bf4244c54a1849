//! What the committee holds of its members: an overview of all, and the case of one as a document that replicas sign.
//!
//! Invariant: a [`VerifiedCase`] carries the signatures of f + 1 replicas over the same bytes, so an honest one derived it from the log.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use super::{ConductSettings, DrillRecord, NotedPattern, OpenMotion, Reach, Response, Threat, listed};
use crate::evidence::{EvidenceError, EvidenceKind, VerifiedEvidence};
use quorate_types::{
    Committee, ConductCounter, Digest, Envelope, EnvelopeError, Epoch, KeyId, Millis, Protocol, ReplicaIndex,
    SecretKey, UnixMillis, from_strict_json, on_off, pae,
};

/// The DSSE type of a case.
pub const CASE_TYPE: &str = "application/vnd.quorate.case.v1+json";

/// The most bytes of a case's envelope: in a committee of a hundred, with the largest proof of each kind, it has less than half.
pub const MAX_CASE_BYTES: usize = 2 * 1024 * 1024;

/// All replicas at a glance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "ConductOverview"))]
pub struct Overview {
    /// The epoch.
    pub epoch: Epoch,
    /// By which protocol it agrees.
    pub protocol: Protocol,
    /// Agreed time when conduct was last judged; zero before the first time.
    pub judged_ms: UnixMillis,
    /// The replicas, in the order of their places.
    pub replicas: Vec<ReplicaSummary>,
    /// Who hears whom.
    pub reach: Reach,
    /// The threat level.
    pub threat: Threat,
    /// The roots that wait for a level that recommends their protocol, in order.
    pub standby: Vec<Standby>,
    /// The settings in force.
    pub settings: ConductSettings,
    /// What waits for more operators' signatures.
    pub motions: Vec<OpenMotion>,
    /// The drill that runs, or ran last.
    pub drill: Option<DrillRecord>,
}

/// One replica at a glance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReplicaSummary {
    /// Which.
    pub replica: ReplicaIndex,
    /// Who runs it.
    pub owner: String,
    /// From 0 to 100.
    pub standing: u8,
    /// The patterns that it shows.
    pub patterns: Vec<NotedPattern>,
    /// What is proven of its key, within the retention.
    pub offences: Vec<Offence>,
    /// What follows; `less_influence` and `quarantine` take effect only while `respond` is on.
    pub responses: BTreeSet<Response>,
    /// How many quarantines it has had.
    pub quarantines: u32,
    /// How much is left of the newest; a window of good votes counts twice.
    pub quarantine_left_ms: Millis,
}

impl ReplicaSummary {
    /// Its responses, where `respond` is on or off.
    #[must_use]
    pub fn responses_in_words(&self, respond: bool) -> String {
        listed(self.responses.iter().map(|response| {
            if respond || !response.needs_consent() {
                response.to_string()
            } else {
                format!("{response} (only shown)")
            }
        }))
    }
}

/// One logged piece of evidence.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Offence {
    /// What it proves.
    pub kind: EvidenceKind,
    /// In which epoch.
    pub epoch: Epoch,
    /// What the statements are about, for people.
    pub about: String,
    /// SHA-256 of the evidence.
    pub digest: Digest,
    /// Agreed time of its logging.
    pub at_ms: UnixMillis,
}

/// A root that the owners have signed in advance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Standby {
    /// The epoch that it would begin.
    pub epoch: Epoch,
    /// By which protocol that would agree.
    pub protocol: Protocol,
    /// SHA-256 of its body.
    pub digest: Digest,
}

impl fmt::Display for Standby {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the root of epoch {} stands by until the threat level recommends {}",
            self.epoch,
            self.protocol.name()
        )
    }
}

/// Everything that is observed and proven of one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Case {
    /// The format's version: 1.
    pub v: u32,
    /// The cluster.
    pub cluster: Digest,
    /// The epoch whose replicas sign it.
    pub epoch: Epoch,
    /// Agreed time when conduct was last judged.
    pub judged_ms: UnixMillis,
    /// The replica's key.
    pub keyid: KeyId,
    /// Its standing, patterns, offences and responses.
    pub summary: ReplicaSummary,
    /// Whether responses take effect.
    #[serde(with = "on_off")]
    pub respond: bool,
    /// What each peer has counted of it in this epoch.
    pub observed: BTreeMap<ReplicaIndex, BTreeMap<ConductCounter, u64>>,
    /// Of each count the (f + 1)-th largest: an honest peer has counted as much.
    pub merged: BTreeMap<ConductCounter, u64>,
    /// Who hears whom.
    pub reach: Reach,
    /// Of each kind of offence in this epoch one proof, as the text of its document.
    pub proofs: Vec<String>,
}

impl Case {
    /// The case in its envelope, with one replica's signature.
    ///
    /// # Panics
    /// Never: the fields are integers and strings.
    #[must_use]
    pub fn sign(&self, key: &SecretKey) -> Envelope {
        let body = serde_json::to_vec(self).expect("integers and strings are valid JSON");
        let signature = key.sign(&pae(CASE_TYPE, &body));
        Envelope::new(CASE_TYPE, body, vec![(key.public().id(), signature)])
    }
}

/// A case that an honest replica has signed. Its constructors verify.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedCase {
    case: Case,
    signers: Vec<ReplicaIndex>,
    envelope: Envelope,
}

/// Why a document is not a case.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CaseError {
    /// It is too large, or not an envelope.
    #[error("it is not the envelope of a case, of at most {MAX_CASE_BYTES} bytes")]
    NoEnvelope,
    /// Its type or its signatures are wrong.
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    /// The replicas signed something else than a case.
    #[error("the body is malformed: {0}")]
    Body(String),
    /// It is of another committee.
    #[error("it is of epoch {epoch} of cluster {cluster}: verify it against the root of that epoch")]
    Elsewhere {
        /// The cluster that it names.
        cluster: Digest,
        /// The epoch that it names.
        epoch: Epoch,
    },
    /// A proof in it proves nothing.
    #[error("a proof in it: {0}")]
    Proof(#[from] EvidenceError),
}

impl VerifiedCase {
    /// Verifies an envelope's JSON: the signatures of f + 1 replicas, the committee, and each proof.
    ///
    /// # Errors
    /// [`CaseError`] says which check failed.
    pub fn verify(bytes: &[u8], committee: &Committee) -> Result<Self, CaseError> {
        Self::of(read(bytes).ok_or(CaseError::NoEnvelope)?, committee)
    }

    /// Joins the answers of single replicas; `None` until f + 1 have signed the same bytes.
    #[must_use]
    pub fn gather<'a>(answers: impl IntoIterator<Item = &'a [u8]>, committee: &Committee) -> Option<Self> {
        let mut by_body: BTreeMap<Vec<u8>, BTreeMap<_, _>> = BTreeMap::new();
        let is_signed =
            |envelope: &Envelope| envelope.verify(CASE_TYPE, committee.iter().map(|(_, key)| key), 1).is_ok();
        for envelope in answers.into_iter().filter_map(read).filter(is_signed) {
            by_body
                .entry(envelope.unverified_body().to_vec())
                .or_default()
                .extend(envelope.signatures().iter().copied());
        }
        by_body.into_iter().find_map(|(body, signatures)| {
            Self::of(Envelope::new(CASE_TYPE, body, signatures.into_iter().collect()), committee).ok()
        })
    }

    fn of(envelope: Envelope, committee: &Committee) -> Result<Self, CaseError> {
        let signed = envelope.verify(
            CASE_TYPE,
            committee.iter().map(|(_, key)| key),
            committee.size().one_honest(),
        )?;
        let case: Case =
            from_strict_json(&signed.body).map_err(|error| CaseError::Body(error.to_string()))?;
        let Case { v, cluster, epoch, .. } = case;
        if v != 1 {
            return Err(CaseError::Body(format!("version {v} is not known")));
        }
        if (cluster, epoch) != (committee.cluster(), committee.epoch()) {
            return Err(CaseError::Elsewhere { cluster, epoch });
        }
        for proof in &case.proofs {
            VerifiedEvidence::from_json(proof.as_bytes(), committee)?;
        }
        let signers = committee.iter().filter(|(_, key)| signed.signers.contains(&key.id()));
        Ok(Self { case, signers: signers.map(|(place, _)| place).collect(), envelope })
    }

    /// What they signed.
    #[must_use]
    pub const fn case(&self) -> &Case {
        &self.case
    }

    /// Who signed it.
    #[must_use]
    pub fn signers(&self) -> &[ReplicaIndex] {
        &self.signers
    }

    /// The envelope with all their signatures.
    #[must_use]
    pub const fn envelope(&self) -> &Envelope {
        &self.envelope
    }
}

fn read(bytes: &[u8]) -> Option<Envelope> {
    (bytes.len() <= MAX_CASE_BYTES).then(|| Envelope::from_large_json(bytes))?
}
