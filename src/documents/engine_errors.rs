//! An agent's signed report of the errors that its engines returned.
//!
//! Replicas show these texts to people. Invariant: the report is never ordered, and no decision depends on it.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::receipt::ReceiptError;
use quorate_types::{
    CycleNumber, Digest, Envelope, KeyId, PublicKey, SecretKey, TargetId, UnixMillis, encode_pae,
    from_strict_json,
};

pub const ENGINE_ERRORS_TYPE: &str = "application/vnd.quorate.engine-errors.v1+json";
/// The maximum length of an error's text in bytes. It fits a line of a chat message.
pub const MAX_ERROR_BYTES: usize = 400;
/// The maximum number of errors in one report, which keeps the report within the 64 KiB document limit.
pub const MAX_REPORTED_ERRORS: usize = 32;

/// The newest failure to read or change one target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EngineError {
    /// The sequence number of the plan that was being applied, or 0 for a periodic read.
    pub seq: CycleNumber,
    pub text: String,
}

impl EngineError {
    /// Creates an error whose text is one line of at most [`MAX_ERROR_BYTES`].
    #[must_use]
    pub fn new(seq: CycleNumber, text: &str) -> Self {
        let mut text = text.replace(char::is_control, " ");
        if text.len() > MAX_ERROR_BYTES {
            text.truncate(text.floor_char_boundary(MAX_ERROR_BYTES - "...".len()));
            text.push_str("...");
        }
        Self { seq, text }
    }
}

/// The body of a report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EngineErrorReport {
    /// The format's version: 1.
    pub v: u32,
    pub cluster: Digest,
    /// The time of signing, by the agent's clock.
    pub at: UnixMillis,
    pub errors: BTreeMap<TargetId, EngineError>,
}

impl EngineErrorReport {
    #[must_use]
    pub fn sign(&self, key: &SecretKey) -> Envelope {
        let body = serde_json::to_vec(self).expect("integers and strings are valid JSON");
        let signature = key.sign(&encode_pae(ENGINE_ERRORS_TYPE, &body));
        Envelope::new(ENGINE_ERRORS_TYPE, body, vec![(key.public().id(), signature)])
    }

    /// Verifies a report's JSON envelope, which exactly one agent must have signed, and drops the errors of
    /// targets to which the signer is not bound. `agents` returns the keys that are bound to a target.
    pub fn verify<'a, K: Iterator<Item = &'a PublicKey>>(
        envelope: &[u8],
        agents: impl Fn(&TargetId) -> Option<K>,
        cluster: Digest,
    ) -> Result<Self, ReceiptError> {
        let envelope = Envelope::from_json(envelope)?;
        let mut report: Self = from_strict_json(envelope.unverified_body())
            .map_err(|error| ReceiptError::Body(error.to_string()))?;
        let is_too_long = |error: &EngineError| error.text.len() > MAX_ERROR_BYTES;
        if report.v != 1
            || report.errors.len() > MAX_REPORTED_ERRORS
            || report.errors.values().any(is_too_long)
        {
            return Err(ReceiptError::Body(format!(
                "a report must have format version 1, and at most {MAX_REPORTED_ERRORS} errors of {MAX_ERROR_BYTES} bytes"
            )));
        }
        // The signer may be any agent of a target that the report names.
        let keys: BTreeMap<KeyId, &PublicKey> =
            report.errors.keys().filter_map(&agents).flatten().map(|key| (key.id(), key)).collect();
        let signatures_needed = 1;
        let signed = envelope.verify(ENGINE_ERRORS_TYPE, keys.into_values(), signatures_needed)?;
        let [signer] = signed.signers[..] else {
            return Err(ReceiptError::Signatures(signed.signers.len()));
        };
        if report.cluster != cluster {
            return Err(ReceiptError::WrongCluster { got: report.cluster, expected: cluster });
        }
        report
            .errors
            .retain(|target, _| agents(target).is_some_and(|mut keys| keys.any(|key| key.id() == signer)));
        Ok(report)
    }
}
