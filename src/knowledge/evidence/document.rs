//! The evidence document: the JSON form in which evidence is exported, and verified by third parties.
//!
//! Invariant: a document is accepted only if its summary equals what its signed bytes prove.

use base64::Engine as _;
use serde::{Deserialize, Serialize};

use super::{
    VerifiedEvidence,
    error::{EvidenceError, check_size},
    statement::EvidenceKind,
};
use quorate_types::{
    Committee, Digest, Epoch, Evidence, KeyId, MAX_CERTIFICATES_BYTES, ReplicaIndex, Signature,
    SignedStatement, StrictJsonError, from_strict_json,
};

/// The value of the `type` field in an evidence document.
pub const EVIDENCE_TYPE: &str = "application/vnd.quorate.evidence.v1+json";

/// The maximum size of an evidence document, in bytes: its base64-encoded certificates plus the other fields.
pub const MAX_EVIDENCE_DOCUMENT_BYTES: usize = MAX_CERTIFICATES_BYTES / 3 * 4 + 8 * 1024;

impl VerifiedEvidence {
    /// Serializes the evidence document as compact JSON.
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(&self.document()).expect("strings and integers are valid JSON")
    }

    /// Parses an evidence document and verifies it against the committee.
    ///
    /// # Errors
    /// Returns an [`EvidenceError`] if the document is invalid, or if the offence that it names differs from
    /// what its signed messages prove.
    pub fn from_json(bytes: &[u8], committee: &Committee) -> Result<Self, EvidenceError> {
        check_size("the document", bytes.len(), MAX_EVIDENCE_DOCUMENT_BYTES)?;
        let malformed = |error: StrictJsonError| EvidenceError::Malformed(error.to_string());
        let document: EvidenceDocument = from_strict_json(bytes).map_err(malformed)?;
        let verified = Self::verify(document.evidence()?, committee)?;
        let proven = verified.document();
        // The readable summary is not signed, so it must equal the one derived from the signed bytes.
        if document == proven {
            return Ok(verified);
        }
        Err(EvidenceError::OtherClaim {
            claimed: document.describe_offence(),
            proven: proven.describe_offence(),
        })
    }

    /// Builds the exported form of this evidence.
    fn document(&self) -> EvidenceDocument {
        let (statements, certificates): (&[SignedStatement], &[u8]) = match &self.evidence {
            Evidence::Contradiction { statements, .. } => (statements, &[]),
            Evidence::InvalidCertificate { proposal, certificates, .. } => {
                (std::slice::from_ref(proposal), certificates)
            }
        };
        EvidenceDocument {
            document_type: EVIDENCE_TYPE.to_owned(),
            cluster: self.cluster,
            epoch: self.epoch,
            replica: self.offender(),
            keyid: self.keyid,
            kind: self.kind,
            about: self.slot.to_string(),
            digest: self.digest,
            statements: statements.iter().map(Base64Statement::encode).collect(),
            certificates: base64_engine().encode(certificates),
        }
    }
}

/// The exported form of evidence: the exact signed bytes in base64, with a readable summary of what they
/// prove.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct EvidenceDocument {
    #[serde(rename = "type")]
    document_type: String,
    cluster: Digest,
    epoch: Epoch,
    replica: ReplicaIndex,
    keyid: KeyId,
    kind: EvidenceKind,
    about: String,
    digest: Digest,
    statements: Vec<Base64Statement>,
    /// The proposal's certificates in base64. Empty unless the evidence is a single proposal.
    certificates: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "SignedStatement"))]
#[serde(deny_unknown_fields)]
struct Base64Statement {
    statement: String,
    signature: String,
}

impl Base64Statement {
    fn encode(statement: &SignedStatement) -> Self {
        let SignedStatement { bytes, signature } = statement;
        Self {
            statement: base64_engine().encode(bytes),
            signature: base64_engine().encode(signature.as_bytes()),
        }
    }

    fn decode(&self) -> Result<SignedStatement, EvidenceError> {
        let signature: [u8; 64] = decode_base64("signature", &self.signature)?
            .try_into()
            .map_err(|_| EvidenceError::Malformed("a signature must be 64 bytes long".to_owned()))?;
        let bytes = decode_base64("statement", &self.statement)?;
        Ok(SignedStatement { bytes, signature: Signature::from_bytes(signature) })
    }
}

impl EvidenceDocument {
    /// Decodes the evidence in the document without verifying it.
    fn evidence(&self) -> Result<Evidence, EvidenceError> {
        let offender = self.replica;
        let certificates = decode_base64("certificates", &self.certificates)?;
        match self.statements.as_slice() {
            [first, second] if certificates.is_empty() => {
                Ok(Evidence::Contradiction { offender, statements: [first.decode()?, second.decode()?] })
            }
            [proposal] => {
                Ok(Evidence::InvalidCertificate { offender, proposal: proposal.decode()?, certificates })
            }
            _ => Err(EvidenceError::Malformed(
                "evidence must contain either two signed statements, or one statement with certificates"
                    .to_owned(),
            )),
        }
    }

    /// Describes what the document claims to prove.
    fn describe_offence(&self) -> String {
        let Self { document_type, cluster, epoch, replica, keyid, kind, about, digest, .. } = self;
        let kind = kind.as_str();
        format!(
            "{document_type} {digest}: {kind} by {replica} ({keyid}), {about}, epoch {epoch} of {cluster}"
        )
    }
}

const fn base64_engine() -> &'static base64::engine::GeneralPurpose {
    &base64::engine::general_purpose::STANDARD
}

fn decode_base64(field: &str, text: &str) -> Result<Vec<u8>, EvidenceError> {
    base64_engine().decode(text).map_err(|error| EvidenceError::Malformed(format!("{field}: {error}")))
}
