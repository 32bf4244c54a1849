//! A receipt: an agent's signed record of what it did with a plan.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use crate::plan::DesiredState;
use quorate_types::{
    CycleNumber, Digest, Envelope, EnvelopeError, KeyId, PublicKey, TargetId, UnixMillis, from_strict_json,
};

pub const RECEIPT_TYPE: &str = "application/vnd.quorate.receipt.v1+json";

/// The result of an agent's attempt to apply a plan.
#[derive(
    Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, IntoStaticStr,
)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
#[strum(serialize_all = "snake_case")]
pub enum ReceiptOutcome {
    /// The target was changed, and reading it back returned the desired state.
    Applied {},
    /// The target was already in the desired state.
    Noop {},
    /// The agent refused the plan and changed nothing.
    Refused {
        /// The reason for the refusal.
        why: Refusal,
    },
    /// The change is no longer in effect. It was rolled back, or the target was changed externally.
    Reverted {},
    /// The target accepted part of the change and rejected the rest. The applied part is not rolled back.
    Partial {},
}

impl ReceiptOutcome {
    /// Returns the outcome's name as used in JSON, the store and metric labels.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        self.into()
    }
}

/// Why an agent refused a plan that was certified and fresh.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Refusal {
    /// The plan had expired.
    Expired,
    /// The target was not in the state that the plan requires as its precondition.
    Precondition,
    /// The target could not be read or changed.
    TargetFailed,
    /// The plan violates its own limits.
    Limits,
    /// The quorum signed two different documents with the same sequence number. The agent stops acting and
    /// leaves the target unchanged, even if it applied the plan earlier.
    Contradiction,
}

impl Refusal {
    /// Returns the refusal's name as used in JSON, the store and metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The body of a receipt, in which an agent records what it did with a plan.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Receipt {
    /// The format's version: 1.
    pub v: u32,
    /// The ID of the cluster that issued the plan.
    pub cluster: Digest,
    /// The target of the plan.
    pub target: TargetId,
    /// The plan's sequence number.
    pub seq: CycleNumber,
    /// SHA-256 of the plan's body.
    pub plan: Digest,
    /// The result of applying the plan.
    pub outcome: ReceiptOutcome,
    /// The target's state before the agent acted.
    pub before: DesiredState,
    /// The target's state after the agent acted.
    pub after: DesiredState,
    /// The time of the receipt, by the agent's clock.
    pub at: UnixMillis,
    /// A counter that increases by 1 for each receipt of the agent. The fold uses it to log each receipt only
    /// once.
    pub counter: u64,
    /// The number of documents that failed the agent's verification since its last receipt.
    pub refused_documents: u64,
    /// The total number of receipts that the agent dropped because replicas did not accept them in time. It
    /// is omitted if zero.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub lost_receipts: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes the field by reference")]
const fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Receipt {
    /// Returns the bytes that the agent signs.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("integers and strings are valid JSON")
    }
}

/// A receipt with a valid agent signature. It can be constructed only by verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedReceipt {
    receipt: Receipt,
    signer: KeyId,
    envelope: Envelope,
}

/// An error from verifying a receipt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReceiptError {
    /// The envelope has an invalid size, encoding, type or signature.
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    /// More than one agent signed.
    #[error("{0} agents signed the receipt; it must have exactly one signature")]
    Signatures(usize),
    /// The agent signed bytes that are not a receipt.
    #[error("the body is malformed: {0}")]
    Body(String),
    /// The receipt belongs to another cluster.
    #[error("the receipt belongs to cluster {got}, not to {expected}")]
    WrongCluster {
        /// The cluster ID in the receipt.
        got: Digest,
        /// The ID of this cluster.
        expected: Digest,
    },
}

impl VerifiedReceipt {
    /// Verifies a receipt like [`Self::verify_with_any_key`], for a single agent key.
    pub fn verify(envelope_bytes: &[u8], agent: &PublicKey, cluster: Digest) -> Result<Self, ReceiptError> {
        Self::verify_with_any_key(envelope_bytes, [agent], cluster)
    }

    /// Verifies a receipt's JSON envelope. Checks its size, encoding and type, that exactly one of `agents`
    /// signed it, and then the body and its cluster. Use [`claimed_target`] to look up the keys that are
    /// bound to the target.
    pub fn verify_with_any_key<'a>(
        envelope_bytes: &[u8],
        agents: impl IntoIterator<Item = &'a PublicKey>,
        cluster: Digest,
    ) -> Result<Self, ReceiptError> {
        let envelope = Envelope::from_json(envelope_bytes)?;
        let signed = envelope.verify(RECEIPT_TYPE, agents, 1)?;
        let [signer] = signed.signers[..] else {
            return Err(ReceiptError::Signatures(signed.signers.len()));
        };
        let receipt = parse(&signed.body)?;
        if receipt.cluster != cluster {
            return Err(ReceiptError::WrongCluster { got: receipt.cluster, expected: cluster });
        }
        Ok(Self { receipt, signer, envelope })
    }

    /// Returns the receipt's body.
    #[must_use]
    pub const fn receipt(&self) -> &Receipt {
        &self.receipt
    }

    /// Returns the ID of the key that signed the receipt.
    #[must_use]
    pub const fn signer(&self) -> KeyId {
        self.signer
    }

    /// Returns the SHA-256 digest of the receipt's body. It does not depend on the signing key.
    #[must_use]
    pub fn digest(&self) -> Digest {
        Digest::of(self.envelope.unverified_body())
    }

    /// Returns the envelope that contained the receipt.
    #[must_use]
    pub const fn envelope(&self) -> &Envelope {
        &self.envelope
    }
}

/// Returns the target named in a receipt's envelope without verifying it, so that the caller can look up the
/// agent's keys.
///
/// # Errors
/// Returns [`ReceiptError::Envelope`] or [`ReceiptError::Body`] if the bytes are not a receipt.
pub fn claimed_target(envelope_bytes: &[u8]) -> Result<TargetId, ReceiptError> {
    let envelope = Envelope::from_json(envelope_bytes)?;
    Ok(parse(envelope.unverified_body())?.target)
}

fn parse(body: &[u8]) -> Result<Receipt, ReceiptError> {
    let receipt: Receipt = from_strict_json(body).map_err(|error| ReceiptError::Body(error.to_string()))?;
    if receipt.v != 1 {
        return Err(ReceiptError::Body(format!("unsupported format version {}", receipt.v)));
    }
    Ok(receipt)
}

#[cfg(test)]
mod tests {
    use super::{
        RECEIPT_TYPE, Receipt, ReceiptError, ReceiptOutcome, Refusal, VerifiedReceipt, claimed_target,
    };
    use crate::fixtures::{agent_key, receipt, signed_envelope};
    use quorate_types::{Digest, EnvelopeError, SecretKey};

    fn agent_signed_envelope(document_type: &str, body: Vec<u8>) -> Vec<u8> {
        signed_envelope(document_type, body, &[agent_key()])
    }

    fn verify(envelope: &[u8]) -> Result<VerifiedReceipt, ReceiptError> {
        VerifiedReceipt::verify(envelope, &agent_key().public(), receipt().cluster)
    }

    #[test]
    fn a_signed_receipt_verifies_and_parses_to_the_same_value() {
        for outcome in [
            ReceiptOutcome::Applied {},
            ReceiptOutcome::Noop {},
            ReceiptOutcome::Refused { why: Refusal::Expired },
            ReceiptOutcome::Refused { why: Refusal::Limits },
            ReceiptOutcome::Refused { why: Refusal::TargetFailed },
            ReceiptOutcome::Refused { why: Refusal::Contradiction },
            ReceiptOutcome::Reverted {},
            ReceiptOutcome::Partial {},
        ] {
            let receipt = Receipt { outcome, ..receipt() };
            let envelope = agent_signed_envelope(RECEIPT_TYPE, receipt.to_bytes());
            assert_eq!(verify(&envelope).map(|verified| verified.receipt().clone()), Ok(receipt));
            assert_eq!(
                claimed_target(&envelope).map(|target| target.to_string()),
                Ok("extract_pool".to_owned())
            );
        }
    }

    #[test]
    fn lost_receipts_is_serialized_only_if_not_zero() {
        assert!(!String::from_utf8(receipt().to_bytes()).expect("JSON is UTF-8").contains("lost_receipts"));
        let reported = Receipt { lost_receipts: 3, ..receipt() };
        let verified = verify(&agent_signed_envelope(RECEIPT_TYPE, reported.to_bytes()));
        assert_eq!(verified.map(|verified| verified.receipt().clone()), Ok(reported));
    }

    #[test]
    fn a_receipt_with_the_wrong_key_type_or_cluster_is_refused() {
        let envelope = agent_signed_envelope(RECEIPT_TYPE, receipt().to_bytes());
        let stranger = SecretKey::from_seed(&[8; 32]).public();
        assert!(matches!(
            VerifiedReceipt::verify(&envelope, &stranger, receipt().cluster),
            Err(ReceiptError::Envelope(EnvelopeError::UnknownKey(_)))
        ));
        let other_type = agent_signed_envelope("application/vnd.quorate.plan.v1+json", receipt().to_bytes());
        assert!(matches!(verify(&other_type), Err(ReceiptError::Envelope(EnvelopeError::WrongType { .. }))));
        assert!(matches!(
            VerifiedReceipt::verify(&envelope, &agent_key().public(), Digest::of(b"other")),
            Err(ReceiptError::WrongCluster { .. })
        ));
        let two = signed_envelope(
            RECEIPT_TYPE,
            receipt().to_bytes(),
            &[agent_key(), SecretKey::from_seed(&[8; 32])],
        );
        let of_any =
            VerifiedReceipt::verify_with_any_key(&two, [&agent_key().public(), &stranger], receipt().cluster);
        assert_eq!(of_any, Err(ReceiptError::Signatures(2)));
        let later = agent_signed_envelope(RECEIPT_TYPE, Receipt { v: 2, ..receipt() }.to_bytes());
        assert!(matches!(verify(&later), Err(ReceiptError::Body(_))));
    }

    #[test]
    fn a_receipt_without_a_signature_is_refused() {
        let unsigned = signed_envelope(RECEIPT_TYPE, receipt().to_bytes(), &[]);
        assert_eq!(
            verify(&unsigned),
            Err(ReceiptError::Envelope(EnvelopeError::TooFewSignatures { got: 0, needed: 1 }))
        );
    }

    #[test]
    fn a_receipt_with_a_malformed_state_or_outcome_is_rejected_even_if_signed() {
        let body = String::from_utf8(receipt().to_bytes()).expect("JSON is UTF-8");
        let cases = [
            (r#"{"kind":"paused"}"#, r#"{"kind":"paused","slots":3}"#),
            (r#"{"kind":"paused"}"#, r#"{"kind":"paused","kind":"paused"}"#),
            (r#"{"kind":"paused"}"#, r#"["paused"]"#),
            (r#"{"kind":"paused"}"#, r#""paused""#),
            (r#"{"kind":"paused"}"#, r#"{"kind":"stopped"}"#),
            (r#""slots":3"#, r#""slots":3.0"#),
            (r#""slots":3"#, r#""slots":-3"#),
            (r#""slots":3"#, r#""slots":4294967296"#),
            (r#""slots":3"#, r#""slots":3,"slots":3"#),
            (r#""slots":3"#, r#""slots":null"#),
            (r#""why":"precondition""#, r#""why":"precondition","more":"x""#),
            (r#""why":"precondition""#, r#""why":"telemetry says so""#),
            (r#""why":"precondition""#, r#""why":{"precondition":null}"#),
            (r#""counter":5"#, r#""counter":true"#),
            (r#""counter":5"#, r#""counter":5,"counter":6"#),
            (r#""counter":5,"#, ""),
        ];
        for (from, to) in cases {
            let changed = body.replace(from, to);
            assert_ne!(changed, body, "{from} does not occur");
            let verdict = verify(&agent_signed_envelope(RECEIPT_TYPE, changed.into_bytes()));
            assert!(matches!(verdict, Err(ReceiptError::Body(_))), "{to}: {verdict:?}");
        }
    }

    #[test]
    fn changing_any_byte_invalidates_a_receipt() {
        let envelope = agent_signed_envelope(RECEIPT_TYPE, receipt().to_bytes());
        for index in 0..envelope.len() {
            for flip in [1, 0x20, 0x80] {
                let mut changed = envelope.clone();
                changed[index] ^= flip;
                assert!(verify(&changed).is_err(), "byte {index} xor {flip:#x}");
            }
        }
    }
}
