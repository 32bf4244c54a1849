//! [`Certified`] wraps a document that a quorum of the committee has signed. External input becomes
//! `Certified` only through verification, so code that publishes or applies an uncertified plan does not
//! compile.

use serde::{Serialize, de::DeserializeOwned};

use crate::{
    advice::{ADVICE_TYPE, Advice},
    head::{HEAD_TYPE, Head},
    plan::{PLAN_TYPE, Plan},
};
use quorate_types::{Committee, Digest, Envelope, EnvelopeError, Epoch, KeyId, from_strict_json};

pub trait QuorumDocument: DeserializeOwned + Serialize {
    /// The document's DSSE payload type.
    const TYPE: &'static str;
    fn cluster(&self) -> Digest;
    fn epoch(&self) -> Epoch;
    fn version(&self) -> u32;
}

impl QuorumDocument for Plan {
    const TYPE: &'static str = PLAN_TYPE;
    fn cluster(&self) -> Digest {
        self.cluster
    }
    fn epoch(&self) -> Epoch {
        self.epoch
    }
    fn version(&self) -> u32 {
        self.v
    }
}

impl QuorumDocument for Advice {
    const TYPE: &'static str = ADVICE_TYPE;
    fn cluster(&self) -> Digest {
        self.plan().cluster
    }
    fn epoch(&self) -> Epoch {
        self.plan().epoch
    }
    fn version(&self) -> u32 {
        self.plan().v
    }
}

impl QuorumDocument for Head {
    const TYPE: &'static str = HEAD_TYPE;
    fn cluster(&self) -> Digest {
        self.cluster
    }
    fn epoch(&self) -> Epoch {
        self.epoch
    }
    fn version(&self) -> u32 {
        self.v
    }
}

/// A document with at least a quorum of distinct replicas' signatures over its exact bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certified<T> {
    document: T,
    digest: Digest,
    signers: Vec<KeyId>,
    envelope: Envelope,
}

/// An error from verifying a certified document.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// The envelope has an invalid size, encoding, type or signature.
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    /// A quorum signed the body, but it is not a valid document of this type.
    #[error("the body is malformed: {0}")]
    Body(String),
    /// The document belongs to another cluster.
    #[error("the document belongs to cluster {got}, not to {expected}")]
    WrongCluster {
        /// The cluster ID in the document.
        got: Digest,
        /// The cluster ID of the trusted root.
        expected: Digest,
    },
    /// The document belongs to another epoch.
    #[error("the document belongs to epoch {got}, not to {expected}")]
    WrongEpoch {
        /// The epoch in the document.
        got: Epoch,
        /// The epoch of the trusted root.
        expected: Epoch,
    },
}

impl<T: QuorumDocument> Certified<T> {
    /// Verifies a JSON envelope against the committee. Checks its size, encoding, type and quorum of distinct
    /// signers, and then the body, its cluster and its epoch.
    pub fn verify(envelope_bytes: &[u8], committee: &Committee) -> Result<Self, CertificateError> {
        Self::verify_envelope(Envelope::from_json(envelope_bytes)?, committee)
    }

    /// Returns the document in a JSON envelope, if a quorum of any one of these committees has certified it.
    ///
    /// # Errors
    /// Returns the [`CertificateError`] for the first committee if no committee matches.
    pub fn verify_with_any_committee<'a>(
        envelope_bytes: &[u8],
        committees: impl Iterator<Item = &'a Committee>,
    ) -> Result<Self, CertificateError> {
        let envelope = Envelope::from_json(envelope_bytes)?;
        let mut first_error = None;
        let mut signed_epoch = None;
        for committee in committees {
            // Epochs often share their keys, so each attempt would verify all signatures again. Once an
            // attempt has revealed the document's epoch, only that epoch's committee is tried.
            if signed_epoch.is_some_and(|epoch| epoch != committee.epoch()) {
                continue;
            }
            match Self::verify_envelope(envelope.clone(), committee) {
                Ok(certified) => return Ok(certified),
                Err(error) => {
                    if let CertificateError::WrongEpoch { got, .. } = error {
                        signed_epoch = Some(got);
                    }
                    first_error = first_error.or(Some(error));
                }
            }
        }
        // Without any committee, there is no key whose signature could count.
        Err(first_error.unwrap_or(EnvelopeError::TooFewSignatures { got: 0, needed: 1 }.into()))
    }

    /// Returns the document in a decoded envelope, if a quorum of the committee has signed it, and it has
    /// format version 1 and names that committee's cluster and epoch.
    pub fn verify_envelope(envelope: Envelope, committee: &Committee) -> Result<Self, CertificateError> {
        let keys = committee.iter().map(|(_, key)| key);
        let signed = envelope.verify(T::TYPE, keys, committee.size().quorum())?;
        let document: T =
            from_strict_json(&signed.body).map_err(|error| CertificateError::Body(error.to_string()))?;
        if document.version() != 1 {
            return Err(CertificateError::Body(format!("unsupported format version {}", document.version())));
        }
        if document.cluster() != committee.cluster() {
            return Err(CertificateError::WrongCluster {
                got: document.cluster(),
                expected: committee.cluster(),
            });
        }
        if document.epoch() != committee.epoch() {
            return Err(CertificateError::WrongEpoch { got: document.epoch(), expected: committee.epoch() });
        }
        Ok(Self { document, digest: Digest::of(&signed.body), signers: signed.signers, envelope })
    }

    /// Returns the verified document.
    #[must_use]
    pub const fn document(&self) -> &T {
        &self.document
    }

    /// Returns the SHA-256 digest of the document's body.
    #[must_use]
    pub const fn digest(&self) -> Digest {
        self.digest
    }

    /// Returns the key IDs of the signers, in ascending order.
    #[must_use]
    pub fn signers(&self) -> &[KeyId] {
        &self.signers
    }

    /// Returns the envelope that contained the document.
    #[must_use]
    pub const fn envelope(&self) -> &Envelope {
        &self.envelope
    }
}

/// Wraps a document that this replica derived itself, without checking its signatures. The replica has
/// already verified each signature when it collected them from its peers (CERT-2, CERT-4).
///
/// Verifying them again would cost a quarter of an idle replica's CPU time. A plan is verified again when it
/// is logged. This is a free function, not a method, so that users of the public library, which exports
/// [`Certified`], cannot skip verification.
pub fn assume_verified<T: QuorumDocument>(envelope: Envelope) -> Result<Certified<T>, serde_json::Error> {
    let body = envelope.unverified_body();
    let document = serde_json::from_slice(body)?;
    let digest = Digest::of(body);
    let signers = envelope.signatures().iter().map(|(signer, _)| *signer).collect();
    Ok(Certified { document, digest, signers, envelope })
}

#[cfg(test)]
mod tests {
    use super::{CertificateError, Certified};
    use crate::{
        advice::{ADVICE_TYPE, Advice},
        fixtures::{certified_head, certified_plan, committee, head, plan, replica_keys, signed_envelope},
        head::{HEAD_TYPE, Head, Mode},
        plan::{DesiredState, PLAN_TYPE, Plan},
    };
    use quorate_types::{Committee, Digest, EnvelopeError, Epoch, SecretKey};

    fn verify(body: Vec<u8>, signers: &[SecretKey]) -> Result<Certified<Plan>, CertificateError> {
        Certified::verify(&signed_envelope(PLAN_TYPE, body, signers), &committee())
    }

    #[test]
    fn a_quorums_plan_and_head_are_certified() {
        let certified = certified_plan(&plan());
        assert_eq!(certified.document(), &plan());
        assert_eq!(certified.digest(), Digest::of(&plan().to_bytes()));
        assert_eq!(certified.signers().len(), 3);
        let again = Certified::<Plan>::verify(&certified.envelope().to_json(), &committee());
        assert_eq!(again, Ok(certified));
        assert_eq!(certified_head(&head(7, Mode::Act)).document(), &head(7, Mode::Act));
    }

    #[test]
    fn one_signature_fewer_than_a_quorum_is_refused() {
        assert_eq!(
            verify(plan().to_bytes(), &replica_keys()[..2]),
            Err(EnvelopeError::TooFewSignatures { got: 2, needed: 3 }.into())
        );
    }

    #[test]
    fn a_head_envelope_is_rejected_as_a_plan() {
        let envelope = signed_envelope(HEAD_TYPE, plan().to_bytes(), &replica_keys());
        assert!(matches!(
            Certified::<Plan>::verify(&envelope, &committee()),
            Err(CertificateError::Envelope(EnvelopeError::WrongType { .. }))
        ));
        let envelope = signed_envelope(HEAD_TYPE, plan().to_bytes(), &replica_keys());
        assert!(matches!(Certified::<Head>::verify(&envelope, &committee()), Err(CertificateError::Body(_))));
    }

    #[test]
    fn shadow_plans_and_real_plans_are_not_interchangeable() {
        let (plan, keys) = (plan(), replica_keys());
        let advice = Advice::new(plan.clone());
        assert_eq!(advice.to_bytes(), plan.to_bytes(), "advice and plan differ only in their DSSE type");
        let envelope = signed_envelope(ADVICE_TYPE, advice.to_bytes(), &keys);
        let certified = Certified::<Advice>::verify(&envelope, &committee()).expect("a quorum signed it");
        assert_eq!(certified.document().plan(), &plan);
        let is_of_another_type =
            |error| matches!(error, CertificateError::Envelope(EnvelopeError::WrongType { .. }));
        assert!(Certified::<Plan>::verify(&envelope, &committee()).is_err_and(is_of_another_type));
        let envelope = signed_envelope(PLAN_TYPE, plan.to_bytes(), &keys);
        assert!(Certified::<Advice>::verify(&envelope, &committee()).is_err_and(is_of_another_type));
        // Changing the envelope's type invalidates the signatures.
        let envelope =
            String::from_utf8(signed_envelope(ADVICE_TYPE, advice.to_bytes(), &keys)).expect("JSON");
        let renamed = envelope.replace(ADVICE_TYPE, PLAN_TYPE);
        assert_ne!(renamed, envelope);
        assert!(Certified::<Plan>::verify(renamed.as_bytes(), &committee()).is_err());
    }

    #[test]
    fn a_plan_of_another_cluster_epoch_or_version_is_refused() {
        let other = Plan { cluster: Digest::of(b"x"), ..plan() };
        assert!(matches!(
            verify(other.to_bytes(), &replica_keys()),
            Err(CertificateError::WrongCluster { .. })
        ));
        let other = Plan { epoch: Epoch::new(2), ..plan() };
        assert!(matches!(
            verify(other.to_bytes(), &replica_keys()),
            Err(CertificateError::WrongEpoch { .. })
        ));
        let other = Plan { v: 2, ..plan() };
        assert!(matches!(verify(other.to_bytes(), &replica_keys()), Err(CertificateError::Body(_))));
    }

    #[test]
    fn a_plan_is_accepted_only_from_the_committee_of_its_own_epoch() {
        let committee_of = |epoch, keys: &[SecretKey]| {
            Committee::new(
                committee().cluster(),
                Epoch::new(epoch),
                keys.iter().map(SecretKey::public).collect(),
            )
            .expect("the keys differ")
        };
        let (keys, others) = (replica_keys(), [11, 12, 13, 14].map(|seed| SecretKey::from_seed(&[seed; 32])));
        let committees = [
            committee_of(4, &keys),
            committee_of(3, &others),
            committee_of(2, &keys),
            committee_of(1, &keys),
        ];
        let is_accepted = |epoch, signers: &[SecretKey]| {
            let body = Plan { epoch: Epoch::new(epoch), ..plan() }.to_bytes();
            let envelope = signed_envelope(PLAN_TYPE, body, signers);
            Certified::<Plan>::verify_with_any_committee(&envelope, committees.iter()).is_ok()
        };
        assert_eq!([1, 2, 3, 4, 5].map(|epoch| is_accepted(epoch, &keys)), [true, true, false, true, false]);
        assert_eq!([2, 3, 4].map(|epoch| is_accepted(epoch, &others)), [false, true, false]);
    }

    #[test]
    fn a_plan_that_fails_strict_parsing_is_rejected_even_if_a_quorum_signed_it() {
        let plan = Plan { rollback: DesiredState::Running {}, ..plan() };
        let body = String::from_utf8(plan.to_bytes()).expect("JSON is UTF-8");
        let cases = [
            (r#""rollback":{"kind":"running"}"#, r#""rollback":{"kind":"running","slots":1}"#),
            (r#""rollback":{"kind":"running"}"#, r#""rollback":["running"]"#),
            (r#""rollback":{"kind":"running"}"#, r#""rollback":{"kind":"running","kind":"paused"}"#),
            (r#""min":1"#, r#""min":1,"min":0"#),
            (r#""min":1"#, r#""min":1,"average":1"#),
            (r#""min":1"#, r#""min":1.0"#),
            (r#""min":1,"#, ""),
            (r#""kind":"slots","min""#, r#""kind":"switch","min""#),
            (r#""on_stale":"rollback""#, r#""on_stale":"Rollback""#),
            (r#""on_stale":"rollback""#, r#""on_stale":{"rollback":null}"#),
            (r#""reason":"threshold""#, r#""reason":"the operator said so""#),
            (r#""risk":"low""#, r#""risk":0"#),
            (r#""scale":0"#, r#""scale":false"#),
            (r#""v":1,"#, r#""v":1,"v":1,"#),
            (r#""v":1,"#, r#""v":1,"note":"x","#),
        ];
        for (from, to) in cases {
            let changed = body.replacen(from, to, 1);
            assert_ne!(changed, body, "{from} does not occur in {body}");
            let verdict = verify(changed.into_bytes(), &replica_keys());
            assert!(matches!(verdict, Err(CertificateError::Body(_))), "{to}: {verdict:?}");
        }
    }

    #[test]
    fn a_head_that_fails_strict_parsing_is_rejected_even_if_a_quorum_signed_it() {
        let body = String::from_utf8(head(7, Mode::Act).to_bytes()).expect("JSON is UTF-8");
        let cases = [
            (r#""mode":"act""#, r#""mode":"act","mode":"act""#),
            (r#""mode":"act""#, r#""mode":"obey""#),
            (r#""mode":"act""#, r#""mode":{"act":null}"#),
            (r#""number":7"#, r#""number":7.0"#),
            (r#""number":7"#, r#""number":-7"#),
            (r#""shard":0"#, r#""shard":65536"#),
            (r#""targets":["#, r#""targets":[null,"#),
        ];
        for (from, to) in cases {
            let changed = body.replacen(from, to, 1);
            assert_ne!(changed, body, "{from} does not occur in {body}");
            let envelope = signed_envelope(HEAD_TYPE, changed.into_bytes(), &replica_keys());
            let verdict = Certified::<Head>::verify(&envelope, &committee());
            assert!(matches!(verdict, Err(CertificateError::Body(_))), "{to}: {verdict:?}");
        }
    }
}
