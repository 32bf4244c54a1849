//! The DSSE envelope that wraps every signed document, and the only function that verifies it.
//!
//! An envelope is the JSON object `{"payload", "payloadType", "signatures": [{"keyid",
//! "sig"}]}`. Each signature covers the [`encode_pae`] encoding of the type and the body. Decoding and
//! verification are strict. They reject unknown or duplicate fields, non-canonical base64, unsorted or
//! duplicate key IDs, and more signatures than the verifier has keys. The keys and the threshold come from
//! the caller, never from the envelope.

use base64::Engine as _;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

use crate::{
    keys::{KeyId, PublicKey, Signature},
    strict_json::from_strict_json,
};

/// The maximum size of a document's body, in bytes.
pub const MAX_DOCUMENT_BYTES: usize = 64 * 1024;

/// The maximum size of an envelope's JSON, in bytes. It allows for the body in base64, 100 signatures of
/// about 180 bytes each, and the field names.
pub const MAX_ENVELOPE_BYTES: usize = MAX_DOCUMENT_BYTES / 3 * 4 + 32 * 1024;

/// Returns DSSE's pre-authentication encoding (PAE): `DSSEv1 SP len(type) SP type SP len(body) SP body`.
#[must_use]
pub fn encode_pae(document_type: &str, body: &[u8]) -> Vec<u8> {
    let mut bytes = format!("DSSEv1 {} {document_type} {} ", document_type.len(), body.len()).into_bytes();
    bytes.extend_from_slice(body);
    bytes
}

/// A decoded envelope. Its contents are untrusted until [`Envelope::verify`] succeeds.
///
/// It implements serde's traits so that it can be embedded in other JSON. That decoding is strict only
/// through [`from_strict_json`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(description = "A signed document in a DSSE envelope")
)]
#[serde(try_from = "WireEnvelope", into = "WireEnvelope")]
pub struct Envelope {
    document_type: String,
    /// Shared, because the state, the feed and the queue for Postgres each hold a plan.
    body: Arc<[u8]>,
    signatures: Vec<(KeyId, Signature)>,
}

/// An error from decoding or verifying an envelope.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnvelopeError {
    /// The envelope or its body exceeds the size limit.
    #[error("the document has {got} bytes; at most {most} are allowed")]
    TooLarge {
        /// The actual size, in bytes.
        got: usize,
        /// The maximum size, in bytes.
        most: usize,
    },
    /// The bytes are not a valid JSON envelope.
    #[error("the envelope is malformed: {0}")]
    Malformed(String),
    /// The envelope contains a different document type than the caller expected.
    #[error("the document is of type {got:?}, not {expected:?}")]
    WrongType {
        /// The type in the envelope.
        got: String,
        /// The type that the caller expected.
        expected: String,
    },
    /// A signature names a key that is not among the allowed signers.
    #[error("key {0} is not one of the keys that may sign this document")]
    UnknownKey(KeyId),
    /// A signature does not verify.
    #[error("the signature by key {0} does not verify")]
    BadSignature(KeyId),
    /// Fewer allowed keys signed than the threshold requires.
    #[error("too few signatures: {got}, but at least {needed} are needed")]
    TooFewSignatures {
        /// The number of distinct allowed keys that signed.
        got: usize,
        /// The number of signatures required.
        needed: usize,
    },
}

/// The result of verifying an envelope: its exact body and its signers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedPayload {
    /// The exact bytes that were signed.
    pub body: Vec<u8>,
    /// The IDs of the signing keys, in ascending order.
    pub signers: Vec<KeyId>,
}

/// An error from converting an envelope's JSON fields into an [`Envelope`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct WireEnvelopeError(String);

#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct WireEnvelope {
    /// The document in base64.
    payload: String,
    /// The media type of the document.
    #[serde(rename = "payloadType")]
    payload_type: String,
    /// The signatures, sorted by key ID.
    signatures: Vec<WireSignature>,
}

#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Signature"))]
#[serde(deny_unknown_fields)]
struct WireSignature {
    /// The SHA-256 digest of the signer's public key.
    keyid: String,
    /// The Ed25519 signature in base64.
    sig: String,
}

impl Envelope {
    /// Creates an envelope from a body and signatures over its [`encode_pae`] encoding. Sorts the signatures
    /// by key ID.
    #[must_use]
    pub fn new(document_type: &str, body: Vec<u8>, mut signatures: Vec<(KeyId, Signature)>) -> Self {
        signatures.sort_unstable();
        signatures.dedup_by_key(|(key, _)| *key);
        Self { document_type: document_type.to_owned(), body: body.into(), signatures }
    }

    /// Decodes an envelope strictly.
    ///
    /// # Errors
    /// Returns [`EnvelopeError::TooLarge`] or [`EnvelopeError::Malformed`].
    pub fn from_json(bytes: &[u8]) -> Result<Self, EnvelopeError> {
        check_size(bytes.len(), MAX_ENVELOPE_BYTES)?;
        from_strict_json(bytes).map_err(|error| EnvelopeError::Malformed(error.to_string()))
    }

    /// Decodes an envelope strictly, but without the size limit. The caller must limit the size.
    #[doc(hidden)]
    pub fn from_large_json(bytes: &[u8]) -> Option<Self> {
        from_strict_json::<WireEnvelope>(bytes).ok()?.decode(bytes.len()).ok()
    }

    /// Encodes the envelope as JSON.
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings are valid JSON")
    }

    /// Returns the body without verifying any signature.
    #[must_use]
    pub fn unverified_body(&self) -> &[u8] {
        &self.body
    }

    /// Returns the payload type that the envelope claims.
    #[must_use]
    pub fn document_type(&self) -> &str {
        &self.document_type
    }

    /// Returns the unverified signatures, sorted by key ID.
    #[must_use]
    pub fn signatures(&self) -> &[(KeyId, Signature)] {
        &self.signatures
    }

    /// Checks that at least `threshold` distinct keys from `keys` signed this body with this document type.
    ///
    /// A single invalid signature, or one by an unknown key, rejects the whole envelope. An honest sender has
    /// no reason to include one.
    ///
    /// # Errors
    /// Returns any [`EnvelopeError`] except the decoding errors.
    pub fn verify<'a>(
        &self,
        document_type: &str,
        keys: impl IntoIterator<Item = &'a PublicKey>,
        threshold: usize,
    ) -> Result<VerifiedPayload, EnvelopeError> {
        if self.document_type != document_type {
            return Err(EnvelopeError::WrongType {
                got: self.document_type.clone(),
                expected: document_type.to_owned(),
            });
        }
        let keys: std::collections::BTreeMap<KeyId, &PublicKey> =
            keys.into_iter().map(|key| (key.id(), key)).collect();
        let bytes = encode_pae(document_type, &self.body);
        let mut signers = std::collections::BTreeSet::new();
        for (id, signature) in &self.signatures {
            let key = keys.get(id).ok_or(EnvelopeError::UnknownKey(*id))?;
            key.verify(&bytes, signature).map_err(|_| EnvelopeError::BadSignature(*id))?;
            signers.insert(*id);
        }
        // A threshold of zero would make an unsigned document pass.
        let needed = threshold.max(1);
        if signers.len() < needed {
            return Err(EnvelopeError::TooFewSignatures { got: signers.len(), needed });
        }
        Ok(VerifiedPayload { body: self.body.to_vec(), signers: signers.into_iter().collect() })
    }
}

impl TryFrom<WireEnvelope> for Envelope {
    type Error = WireEnvelopeError;

    fn try_from(wire: WireEnvelope) -> Result<Self, WireEnvelopeError> {
        wire.decode(MAX_DOCUMENT_BYTES)
    }
}

impl WireEnvelope {
    /// Decodes the base64 fields, and checks the body's size and the order of the signatures.
    fn decode(self, most_bytes: usize) -> Result<Envelope, WireEnvelopeError> {
        let body = decode_base64("payload", &self.payload)?;
        check_size(body.len(), most_bytes).map_err(|error| WireEnvelopeError(error.to_string()))?;
        let signatures: Vec<_> = self.signatures.iter().map(decode_signature).collect::<Result<_, _>>()?;
        if !signatures.is_sorted_by(|(earlier, _), (later, _)| earlier < later) {
            return Err(WireEnvelopeError(
                "the signatures must be sorted by key ID, without duplicates".to_owned(),
            ));
        }
        Ok(Envelope { document_type: self.payload_type, body: body.into(), signatures })
    }
}

impl From<Envelope> for WireEnvelope {
    fn from(envelope: Envelope) -> Self {
        let base64 = &base64::engine::general_purpose::STANDARD;
        let wire_signature = |(key, signature): &(KeyId, Signature)| WireSignature {
            keyid: key.to_string(),
            sig: base64.encode(signature.as_bytes()),
        };
        Self {
            payload: base64.encode(&envelope.body),
            payload_type: envelope.document_type,
            signatures: envelope.signatures.iter().map(wire_signature).collect(),
        }
    }
}

fn check_size(got: usize, most: usize) -> Result<(), EnvelopeError> {
    if got > most { Err(EnvelopeError::TooLarge { got, most }) } else { Ok(()) }
}

fn decode_base64(field: &str, text: &str) -> Result<Vec<u8>, WireEnvelopeError> {
    base64::engine::general_purpose::STANDARD
        .decode(text)
        .map_err(|error| WireEnvelopeError(format!("{field}: {error}")))
}

fn decode_signature(wire: &WireSignature) -> Result<(KeyId, Signature), WireEnvelopeError> {
    let key = wire.keyid.parse().map_err(|error| WireEnvelopeError(format!("keyid: {error}")))?;
    let bytes: [u8; 64] = decode_base64("sig", &wire.sig)?
        .try_into()
        .map_err(|_| WireEnvelopeError("sig: a signature must be 64 bytes long".to_owned()))?;
    Ok((key, Signature::from_bytes(bytes)))
}

#[cfg(test)]
#[path = "dsse/tests.rs"]
mod tests;
