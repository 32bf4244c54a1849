//! The root: the signed document that lists the replicas, owners and operators of an epoch. It is the agents'
//! trust anchor.
//!
//! Operator requests are defined elsewhere. Invariant: each key has one role, and every replica and operator
//! belongs to an owner.

mod chain;
mod error;
mod operators;
mod parameters;
mod recovery;
mod scope;
mod validation;
mod verified;

use serde::{Deserialize, Serialize};

use quorate_types::{
    Digest, Envelope, Epoch, Protocol, PublicKey, SecretKey, Signature, UnixMillis, encode_pae, on_off,
};

pub use chain::{PredecessorRoot, Roots, is_address};
pub use error::{GenesisMismatch, RootError, UnsignedRootError};
pub use operators::{Operator, Operators};
pub use parameters::EpochParameters;
pub use recovery::{RECOVERY_SEQUENCE_OFFSET, RecoveryPoint};
pub(crate) use scope::TargetPatternsError;
pub use scope::{OperatorScope, RequestKind};
pub use verified::VerifiedRoot;

pub const ROOT_TYPE: &str = "application/vnd.quorate.root.v1+json";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RootReplica {
    /// SHA-256 of the raw public key.
    pub keyid: Digest,
    /// The raw public key, 64 lower-case hexadecimal characters.
    pub ed25519: Digest,
    pub owner: String,
    /// The `host:port` at which peers reach the replica. A first root has it only together with `api`.
    /// Otherwise the replicas' configuration files provide it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The `host:port` at which clients reach the replica and authenticate with their keys (since rules
    /// version 3). Either all replicas have one, or none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api: Option<String>,
}

/// An owner that a root lists, with the public half of its offline signing key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RootOwner {
    pub name: String,
    /// The raw public key, 64 lower-case hexadecimal characters.
    pub ed25519: Digest,
}

/// An operator in a root: a person or role that may sign requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RootOperator {
    pub name: String,
    /// The raw public key, 64 lower-case hexadecimal characters.
    pub ed25519: Digest,
    pub owner: String,
    /// What the operator may request (limited only since rules version 3).
    #[serde(default, skip_serializing_if = "OperatorScope::is_unlimited")]
    pub scope: OperatorScope,
}

/// The body of a root, which lists the replicas, owners and operators of an epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Root {
    /// The format's version: 1 for the first root, 2 for those that follow.
    pub v: u32,
    /// SHA-256 of the first root's body; zeros in the first root itself, which cannot hold its own digest.
    pub cluster: Digest,
    /// The epoch that this root starts.
    pub epoch: Epoch,
    /// The committee, in order.
    pub replicas: Vec<RootReplica>,
    /// The owners, who sign roots.
    pub owners: Vec<RootOwner>,
    /// The operators, who sign requests on behalf of the owners.
    pub operators: Vec<RootOperator>,
    /// How many owners must sign a root.
    pub owner_threshold: u32,
    /// The digest of the genesis: the parameters, the targets with their limits, and the initial policies.
    pub genesis: Digest,
    /// The time after which the root must not be trusted.
    pub not_after: UnixMillis,
    /// SHA-256 of the previous root's body; zeros in the first.
    pub prev: Digest,
    /// The [rules](crate::rules) version of the epoch. It is absent in the first root, where the genesis
    /// provides it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rules: Option<u32>,
    /// The consensus protocol of the epoch's committee.
    #[serde(default, skip_serializing_if = "is_default_protocol")]
    pub protocol: Protocol,
    /// The parameters that this root changes.
    #[serde(default, skip_serializing_if = "EpochParameters::is_empty")]
    pub parameters: EpochParameters,
    /// The state from which this epoch starts, if the previous epoch lost its quorum. It is absent after a
    /// normal epoch change, where the previous committee certifies the starting state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<RecoveryPoint>,
    /// Whether this root is signed in advance and kept in reserve. Such a root starts its epoch only when the
    /// cluster-wide threat level recommends the consensus protocol that the root names (rule COND-T3).
    #[serde(default, with = "on_off", skip_serializing_if = "std::ops::Not::not")]
    pub standby: bool,
}

fn is_default_protocol(protocol: &Protocol) -> bool {
    *protocol == Protocol::default()
}

impl Root {
    /// Returns the bytes that owners sign.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("integers and strings are valid JSON")
    }

    /// Signs the root as an owner, keeping the signatures from an `earlier` envelope of the same root.
    ///
    /// # Errors
    /// Returns [`RootError`] if the key is not an owner's, or if `earlier` is for a different root or has an
    /// invalid signature.
    pub fn sign(&self, earlier: Option<&Envelope>, key: &SecretKey) -> Result<Envelope, RootError> {
        self.sign_with(None, earlier, key.public(), |message| Ok(key.sign(message)))?
    }

    /// Returns an envelope of this root with the signature of the owner key `public`, and the others from an
    /// `earlier` envelope. `before` is the preceding root, whose owners may sign too, or `None` for a first
    /// root. `sign` makes the signature, and is called only if that key may sign.
    ///
    /// # Errors
    /// The outer error means that the root, the key or `earlier` is invalid. The inner one is that of `sign`.
    pub fn sign_with<E>(
        &self,
        before: Option<PredecessorRoot<'_>>,
        earlier: Option<&Envelope>,
        public: PublicKey,
        sign: impl FnOnce(&[u8]) -> Result<Signature, E>,
    ) -> Result<Result<Envelope, E>, RootError> {
        let allowed_signers = &match before {
            None => self.validate_first_root()?,
            Some(before) => {
                self.check_as_successor(before)?;
                self.owner_keys()?.into_iter().chain(before.operators.owners.values().copied()).collect()
            }
        };
        let body = self.to_bytes();
        if !allowed_signers.contains(&public) {
            return Err(RootError::NotAnOwner);
        }
        let mut signatures = Vec::new();
        if let Some(earlier) = earlier {
            if earlier.unverified_body() != body {
                return Err(RootError::OtherRoot);
            }
            // Keep the earlier signatures only if all are valid, and replace this key's own.
            earlier.verify(ROOT_TYPE, allowed_signers, 1)?;
            signatures
                .extend(earlier.signatures().iter().filter(|(signer, _)| *signer != public.id()).copied());
        }
        Ok(sign(&encode_pae(ROOT_TYPE, &body)).map(|signature| {
            signatures.push((public.id(), signature));
            Envelope::new(ROOT_TYPE, body, signatures)
        }))
    }

    /// Returns the root's rules version if it states one, or else the oldest one that its contents allow, if they imply one.
    #[must_use]
    pub fn known_rules(&self) -> Option<u32> {
        self.rules.or_else(|| self.needs_rules_3().then(|| crate::rules::Rules::Three.number()))
    }

    /// Returns whether the root has API addresses or operator scopes, which need rules 3.
    #[must_use]
    pub fn needs_rules_3(&self) -> bool {
        self.replicas.iter().any(|replica| replica.api.is_some())
            || self.operators.iter().any(|operator| !operator.scope.is_unlimited())
    }

    /// Returns the names of the owners with a valid signature in this envelope, in the root's order.
    pub fn signing_owners<'a>(&'a self, envelope: &'a Envelope) -> impl Iterator<Item = &'a str> {
        let signed = encode_pae(ROOT_TYPE, envelope.unverified_body());
        let has_signed = move |owner: &&RootOwner| {
            let key = PublicKey::from_bytes(owner.ed25519.as_bytes());
            key.is_ok_and(|key| {
                let mut own = envelope.signatures().iter().filter(|(signer, _)| *signer == key.id());
                own.any(|(_, signature)| key.verify(&signed, signature).is_ok())
            })
        };
        self.owners.iter().filter(has_signed).map(|owner| owner.name.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::{ROOT_TYPE, Root, RootError, RootOperator, VerifiedRoot};
    use crate::fixtures::{operator_keys, owner_keys, replica_keys, root, signed_envelope};
    use quorate_types::{Digest, EnvelopeError, Epoch, SecretKey};

    fn verify_as_first_root(root: &Root) -> Result<VerifiedRoot, RootError> {
        VerifiedRoot::verify_first(&signed_envelope(ROOT_TYPE, root.to_bytes(), &owner_keys()[..3]))
    }

    #[test]
    fn the_first_root_defines_the_cluster_and_its_committee() {
        let verified = verify_as_first_root(&root()).expect("the root is valid");
        assert_eq!(verified.committee().cluster(), Digest::of(&root().to_bytes()));
        assert_eq!(verified.committee().epoch(), Epoch::new(1));
        assert_eq!(verified.committee().size().replicas(), 4);
        assert_eq!(verified.root(), &root());
        let key = operator_keys()[1].public();
        let operator =
            verified.operators().find_by_key(key.id()).expect("the operator is listed in the root");
        assert_eq!((operator.name.as_str(), operator.owner.as_str(), operator.key), ("bea", "owner-1", key));
    }

    #[test]
    fn a_root_signed_by_too_few_owners_is_rejected() {
        let envelope = signed_envelope(ROOT_TYPE, root().to_bytes(), &owner_keys()[..2]);
        assert_eq!(
            VerifiedRoot::verify_first(&envelope),
            Err(RootError::Envelope(EnvelopeError::TooFewSignatures { got: 2, needed: 3 }))
        );
    }

    #[test]
    fn replicas_cannot_sign_a_root_for_the_owners() {
        let envelope = signed_envelope(ROOT_TYPE, root().to_bytes(), &replica_keys());
        assert!(matches!(
            VerifiedRoot::verify_first(&envelope),
            Err(RootError::Envelope(EnvelopeError::UnknownKey(_)))
        ));
    }

    #[test]
    fn an_inconsistent_root_is_rejected_even_if_signed() {
        type RootMutation = fn(&mut Root);
        let cases: [(&str, RootMutation); 21] = [
            ("another version", |root| root.v = 2),
            ("another epoch", |root| root.epoch = Epoch::new(2)),
            ("a cluster", |root| root.cluster = Digest::of(b"x")),
            ("a predecessor", |root| root.prev = Digest::of(b"x")),
            ("no threshold", |root| root.owner_threshold = 0),
            ("a threshold above the owners", |root| root.owner_threshold = 5),
            ("a repeated owner's name", |root| root.owners[1].name = root.owners[0].name.clone()),
            ("a repeated owner's key", |root| root.owners[3].ed25519 = root.owners[0].ed25519),
            ("a repeated replica", |root| root.replicas[1] = root.replicas[0].clone()),
            ("a replica with an owner's key", |root| {
                root.replicas[0].ed25519 = root.owners[0].ed25519;
                root.replicas[0].keyid = Digest::of(root.owners[0].ed25519.as_bytes());
            }),
            ("a replica with an unknown owner", |root| root.replicas[0].owner = "stranger".to_owned()),
            ("a wrong keyid", |root| root.replicas[0].keyid = Digest::of(b"x")),
            ("a key of small order", |root| root.replicas[0].ed25519 = Digest::ZERO),
            ("no replicas", |root| root.replicas.clear()),
            ("a repeated operator's name", |root| {
                root.operators[1].name = root.operators[0].name.clone();
            }),
            ("a repeated operator's key", |root| {
                root.operators[1].ed25519 = root.operators[0].ed25519;
            }),
            ("an operator with an owner's key", |root| root.operators[0].ed25519 = root.owners[2].ed25519),
            ("an operator with a replica's key", |root| root.operators[0].ed25519 = root.replicas[2].ed25519),
            ("an operator with an unknown owner", |root| root.operators[0].owner = "stranger".to_owned()),
            ("an operator without a name", |root| root.operators[0].name.clear()),
            ("too many operators", |root| {
                for seed in 100..100 + 65 {
                    let key = SecretKey::from_seed(&[seed; 32]).public();
                    root.operators.push(RootOperator {
                        name: format!("operator-{seed}"),
                        ed25519: Digest::from_bytes(key.to_bytes()),
                        owner: root.owners[0].name.clone(),
                        scope: crate::root::OperatorScope::UNLIMITED,
                    });
                }
            }),
        ];
        for (what, change) in cases {
            let mut changed = root();
            change(&mut changed);
            assert!(verify_as_first_root(&changed).is_err(), "{what}");
        }
    }

    #[test]
    fn owners_sign_in_turn_and_other_keys_or_changed_roots_are_rejected() {
        let (root, owners) = (root(), owner_keys());
        let mut envelope = None;
        for owner in [&owners[2], &owners[0], &owners[2], &owners[1]] {
            envelope = Some(root.sign(envelope.as_ref(), owner).expect("it is an owner"));
        }
        let envelope = envelope.expect("three have signed");
        assert_eq!(
            VerifiedRoot::verify_first(&envelope.to_json()).map(|verified| verified.root),
            Ok(root.clone())
        );
        assert_eq!(root.signing_owners(&envelope).collect::<Vec<_>>(), ["owner-0", "owner-1", "owner-2"]);
        assert_eq!(root.sign(None, &replica_keys()[0]), Err(RootError::NotAnOwner));
        let other = Root { owner_threshold: 2, ..root };
        assert_eq!(other.sign(Some(&envelope), &owners[3]), Err(RootError::OtherRoot));
    }

    #[test]
    fn changing_any_byte_invalidates_a_root() {
        let envelope = signed_envelope(ROOT_TYPE, root().to_bytes(), &owner_keys()[..3]);
        for index in 0..envelope.len() {
            let mut changed = envelope.clone();
            changed[index] ^= 1;
            assert!(VerifiedRoot::verify_first(&changed).is_err(), "byte {index}");
        }
    }
}
