//! The root: the signed document that lists the replicas, owners and operators of an epoch. It is the agents'
//! trust anchor.
//!
//! Operator requests are defined elsewhere. Invariant: each key has one role, and every replica and operator
//! belongs to an owner.

mod chain;
mod parameters;
mod recovery;
mod scope;

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use crate::{
    genesis::{Genesis, MAX_OPERATORS},
    pattern::display_name,
    policy::{Approvals, OwnersApproval, Policy, Target, TargetKind},
};
use quorate_types::{
    Committee, CommitteeError, Digest, Envelope, EnvelopeError, Epoch, EpochOrigin, KeyError, KeyId,
    Protocol, PublicKey, ReplicaIndex, SecretKey, Signature, TargetId, UnixMillis, encode_pae,
    from_strict_json, on_off,
};

pub use chain::{PredecessorRoot, Roots, is_address};
pub use parameters::EpochParameters;
pub use recovery::{RECOVERY_SEQUENCE_OFFSET, RecoveryPoint};
pub(crate) use scope::TargetPatternsError;
pub use scope::{OperatorScope, RequestKind};

pub const ROOT_TYPE: &str = "application/vnd.quorate.root.v1+json";

/// The maximum length of an operator's name, in bytes. The name appears in plan details, logs and status
/// lines.
const MAX_OPERATOR_NAME_BYTES: usize = 64;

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

    /// Signs like [`Self::sign`] or, if `before` is given, like [`Self::sign_as_successor`]. `sign` returns the
    /// signature of the key `public`, and is called only if that key may sign.
    ///
    /// # Errors
    /// The outer error is that of those functions, and the inner one that of `sign`.
    pub fn sign_with<E>(
        &self,
        before: Option<PredecessorRoot<'_>>,
        earlier: Option<&Envelope>,
        public: PublicKey,
        sign: impl FnOnce(&[u8]) -> Result<Signature, E>,
    ) -> Result<Result<Envelope, E>, RootError> {
        let owners = &match before {
            None => self.validate_first_root()?,
            Some(before) => {
                self.check_as_successor(before)?;
                self.owner_keys()?.into_iter().chain(before.operators.owners.values().copied()).collect()
            }
        };
        let body = self.to_bytes();
        if !owners.contains(&public) {
            return Err(RootError::NotAnOwner);
        }
        let mut signatures = Vec::new();
        if let Some(earlier) = earlier {
            if earlier.unverified_body() != body {
                return Err(RootError::OtherRoot);
            }
            earlier.verify(ROOT_TYPE, owners, 1)?;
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

    /// Validates an unsigned first root and the genesis that it commits to. Runs every check of verification
    /// except the signatures.
    pub fn check(&self, genesis: &Genesis) -> Result<(), UnsignedRootError> {
        let (keys, operators) = self.validate_members(&self.validate_first_root()?)?;
        Committee::new(Digest::ZERO, self.epoch, keys).map_err(RootError::from)?;
        self.check_genesis(&operators, genesis)?;
        let genesis = genesis.with_stand_ins();
        if !genesis.rules.authenticates_by_key() {
            return Ok(());
        }
        for (_, target) in genesis.present_targets() {
            if !operators.can_stop_and_resume(target, &BTreeSet::new()) {
                return Err(GenesisMismatch::uncontrolled(target).into());
            }
        }
        Ok(())
    }

    /// Checks that this is a well-formed first root, and returns its owners' keys.
    fn validate_first_root(&self) -> Result<Vec<PublicKey>, RootError> {
        let refused = |why: &str| Err(RootError::Body(why.to_owned()));
        if self.v != 1 || self.epoch != Epoch::new(1) {
            return refused("the first root must have format version `v` = 1 and `epoch` = 1");
        }
        if self.cluster != Digest::ZERO || self.prev != Digest::ZERO {
            return refused("the first root must have all-zero `cluster` and `prev` digests");
        }
        let lacks_successor_fields = self.rules.is_none()
            && is_default_protocol(&self.protocol)
            && self.parameters.is_empty()
            && self.recovery.is_none()
            && !self.standby;
        let has_unpaired_address =
            self.replicas.iter().any(|replica| replica.address.is_some() != replica.api.is_some());
        if has_unpaired_address || !lacks_successor_fields {
            return refused(
                "the first root must not set rules, protocol, parameters, recovery or standby, and has peer \
                 addresses only together with API addresses",
            );
        }
        self.owner_keys()
    }

    /// Returns the owners' keys, after checking that `owner_threshold` is in range.
    fn owner_keys(&self) -> Result<Vec<PublicKey>, RootError> {
        let owners = decode_keys(self.owners.iter().map(|owner| (owner.name.as_str(), owner.ed25519)))?;
        if !(1..=owners.len()).contains(&(self.owner_threshold as usize)) {
            return Err(RootError::Body(
                "owner_threshold must be between 1 and the number of owners".to_owned(),
            ));
        }
        Ok(owners)
    }

    /// Returns the replicas' keys and the operators. First checks that no key is used for more than one role
    /// (replica, owner or operator), and that every replica and operator belongs to an owner.
    fn validate_members(&self, owners: &[PublicKey]) -> Result<(Vec<PublicKey>, Operators), RootError> {
        let keys =
            decode_keys(self.replicas.iter().map(|replica| (replica.owner.as_str(), replica.ed25519)))?;
        let named = self.operators.iter().map(|operator| (operator.name.as_str(), operator.ed25519));
        let operator_keys = decode_keys(named)?;
        check_roles(self, owners, &keys, &operator_keys)?;
        check_operators(self)?;
        check_api_addresses(self)?;
        let operators = self.operators.iter().zip(operator_keys).map(|(operator, key)| Operator {
            name: operator.name.clone(),
            key,
            owner: operator.owner.clone(),
        });
        let mut operators = Operators::new(operators, owners, self.owner_threshold as usize);
        let id = |raw: Digest| Digest::of(raw.as_bytes());
        operators.owner_names =
            self.owners.iter().map(|owner| (id(owner.ed25519), owner.name.clone())).collect();
        let limited = self.operators.iter().filter(|operator| !operator.scope.is_unlimited());
        operators.scopes = limited.map(|operator| (id(operator.ed25519), operator.scope.clone())).collect();
        Ok((keys, operators.with_replica_owners(self.replicas.iter().map(|replica| replica.owner.clone()))))
    }

    fn check_genesis(&self, operators: &Operators, genesis: &Genesis) -> Result<(), GenesisMismatch> {
        let got = genesis.digest();
        let expected = self.genesis;
        if got != expected {
            return Err(GenesisMismatch::Digest { got, expected });
        }
        if self.needs_rules_3() && self.rules.is_none() && !genesis.rules.authenticates_by_key() {
            return Err(GenesisMismatch::OldRules);
        }
        self.check_configuration(operators, genesis)
    }

    fn check_configuration(&self, operators: &Operators, genesis: &Genesis) -> Result<(), GenesisMismatch> {
        let genesis = genesis.with_stand_ins();
        self.check_targets(&genesis)?;
        operators.check_approvals(&genesis, &genesis.policies)
    }

    /// Checks that every target and source belongs to an owner in this root, and that no agent key is also a
    /// replica, owner or operator key.
    fn check_targets(&self, genesis: &Genesis) -> Result<(), GenesisMismatch> {
        let owners: Vec<&str> = self.owners.iter().map(|owner| owner.name.as_str()).collect();
        let root_keys: BTreeSet<Digest> = (self.owners.iter().map(|owner| owner.ed25519))
            .chain(self.replicas.iter().map(|replica| replica.ed25519))
            .chain(self.operators.iter().map(|operator| operator.ed25519))
            .collect();
        let present_targets = genesis.targets.iter().filter(|target| target.kind != TargetKind::Removed);
        let targets = present_targets
            .clone()
            .map(|target| (format!("target {}", display_name(&target.id)), &target.owner));
        let sources = genesis.sources.iter().map(|source| (format!("source {}", source.id), &source.owner));
        if let Some((what, owner)) =
            targets.chain(sources).find(|(_, owner)| !owners.contains(&owner.as_str()))
        {
            return Err(GenesisMismatch::UnknownOwner {
                what,
                owner: owner.clone(),
                known: owners.join(", "),
            });
        }
        if let Some(relay) = genesis.relays.iter().find(|relay| root_keys.contains(&relay.ed25519)) {
            return Err(GenesisMismatch::RelayKeyTaken { relay: relay.name.clone() });
        }
        for (name, proposer) in &genesis.governance.proposers {
            if let Some(owner) = proposer.owner.as_ref().filter(|owner| !owners.contains(&owner.as_str())) {
                return Err(GenesisMismatch::UnknownOwner {
                    what: format!("proposer {name}"),
                    owner: owner.clone(),
                    known: owners.join(", "),
                });
            }
            if root_keys.contains(&proposer.ed25519) {
                return Err(GenesisMismatch::ProposerKeyTaken { proposer: name.clone() });
            }
        }
        for target in present_targets {
            if root_keys.contains(&Digest::from_bytes(target.agent.to_bytes())) {
                return Err(GenesisMismatch::AgentKeyTaken { target: target.id.clone() });
            }
        }
        Ok(())
    }
}

/// An operator with a validated public key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operator {
    pub name: String,
    pub key: PublicKey,
    pub owner: String,
}

/// The operators of an epoch, indexed by key ID, together with the owners' keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Operators {
    operators: BTreeMap<KeyId, Operator>,
    owners: BTreeMap<KeyId, PublicKey>,
    owners_needed: usize,
    /// The name of each replica's owner, by replica index.
    replica_owners: Vec<String>,
    owner_names: BTreeMap<KeyId, String>,
    /// The scopes of the operators that are limited.
    scopes: BTreeMap<KeyId, OperatorScope>,
}

impl Operators {
    /// Creates the set of an epoch's operators from their list, the owners' keys, and the number of owners
    /// whose operators must sign a configuration change.
    #[must_use]
    pub fn new(
        operators: impl IntoIterator<Item = Operator>,
        owners: &[PublicKey],
        owners_needed: usize,
    ) -> Self {
        let operators = operators.into_iter().map(|operator| (operator.key.id(), operator)).collect();
        Self {
            operators,
            owners: owners.iter().map(|key| (key.id(), *key)).collect(),
            owners_needed,
            replica_owners: Vec::new(),
            owner_names: BTreeMap::new(),
            scopes: BTreeMap::new(),
        }
    }

    /// Sets the owner of each replica, in committee order.
    #[must_use]
    pub fn with_replica_owners(self, owners: impl IntoIterator<Item = String>) -> Self {
        Self { replica_owners: owners.into_iter().collect(), ..self }
    }

    /// Returns the name of the owner that runs a replica.
    #[must_use]
    pub fn owner_of(&self, replica: ReplicaIndex) -> Option<&str> {
        self.replica_owners.get(replica.as_usize()).map(String::as_str)
    }

    /// Returns how many different owners must each have an operator sign a configuration change, such as a
    /// change of the policies.
    #[must_use]
    pub const fn required_owner_count(&self) -> usize {
        self.owners_needed
    }

    /// Checks that the plans of each policy can get the approvals that they need, that is, that enough
    /// different owners have an operator.
    ///
    /// # Errors
    /// Returns [`GenesisMismatch::TooFewOperators`] for the first policy whose plans could never be approved.
    pub fn check_approvals(&self, genesis: &Genesis, policies: &[Policy]) -> Result<(), GenesisMismatch> {
        for policy in policies.iter().chain(&genesis.future_instances()) {
            let Some(action) = &policy.action else { continue };
            if action.controls.approvals == Approvals::NONE {
                continue;
            }
            let may_approve = |key: KeyId| {
                self.scope_of(key).allows(RequestKind::Approve) && self.scope_of(key).covers(&action.target)
            };
            let approvers = self.iter().filter(|(key, _)| may_approve(*key));
            let approving_owners: BTreeSet<&str> =
                approvers.map(|(_, operator)| operator.owner.as_str()).collect();

            let Approvals { needed, of_owner, within: _ } = action.controls.approvals;
            let required_owner = match of_owner {
                OwnersApproval::Optional => None,
                OwnersApproval::Required => {
                    let of_pattern =
                        || genesis.covering_pattern(&action.target).map(|pattern| pattern.owner.as_str());
                    genesis.target(&action.target).map(|target| target.owner.as_str()).or_else(of_pattern)
                }
            };
            let has_owner = required_owner.is_none_or(|owner| approving_owners.contains(owner));
            if usize::try_from(needed).is_ok_and(|needed| needed <= approving_owners.len()) && has_owner {
                continue;
            }
            return Err(GenesisMismatch::TooFewOperators {
                policy: policy.name.clone(),
                needed,
                owner: required_owner.map_or_else(String::new, |owner| format!(", including {owner}")),
                known: approving_owners.into_iter().collect::<Vec<_>>().join(", "),
            });
        }
        Ok(())
    }

    /// Returns what the operator with this key may request.
    #[must_use]
    pub fn scope_of(&self, key: KeyId) -> &OperatorScope {
        static UNLIMITED: OperatorScope = OperatorScope::UNLIMITED;
        self.scopes.get(&key).unwrap_or(&UNLIMITED)
    }

    /// Returns whether the target's owner has an operator who is not suspended and may both stop and resume it.
    #[must_use]
    pub fn can_stop_and_resume(&self, target: &Target, suspended: &BTreeSet<KeyId>) -> bool {
        let mut own =
            self.iter().filter(|(key, operator)| operator.owner == target.owner && !suspended.contains(key));
        own.any(|(key, _)| {
            let scope = self.scope_of(key);
            scope.allows(RequestKind::Stop) && scope.allows(RequestKind::Resume) && scope.covers(&target.id)
        })
    }

    /// Returns the name and the key of the owner with this key ID.
    #[must_use]
    pub fn find_owner(&self, key: KeyId) -> Option<(&str, &PublicKey)> {
        self.owner_names.get(&key).map(String::as_str).zip(self.owners.get(&key))
    }

    /// Returns the operator with this key ID.
    #[must_use]
    pub fn find_by_key(&self, key: KeyId) -> Option<&Operator> {
        self.operators.get(&key)
    }

    /// Iterates over all operators, sorted by key ID.
    pub fn iter(&self) -> impl Iterator<Item = (KeyId, &Operator)> {
        self.operators.iter().map(|(id, operator)| (*id, operator))
    }

    #[must_use]
    pub fn is_operator_or_owner(&self, key: &PublicKey) -> bool {
        self.find_by_key(key.id()).is_some() || self.is_owner(key.id())
    }

    /// Returns whether the key belongs to an owner, and so may sign roots.
    #[must_use]
    pub fn is_owner(&self, key: KeyId) -> bool {
        self.owners.contains_key(&key)
    }
}

/// A root whose owners' signatures have been checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedRoot {
    root: Root,
    committee: Committee,
    operators: Operators,
    envelope: Envelope,
}

/// An error from validating, signing or verifying a root.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RootError {
    /// The envelope has an invalid size, encoding, type or signature.
    #[error("root: {0}")]
    Envelope(#[from] EnvelopeError),
    /// The body is not a valid root.
    #[error("root: the body is malformed: {0}")]
    Body(String),
    /// A public key in the root is invalid.
    #[error("root: invalid key for {who}: {error}")]
    Key {
        /// The name of the owner or operator whose key is invalid. If the key is a replica's, this is the
        /// name of the replica's owner.
        who: String,
        /// The reason that the key is invalid.
        error: KeyError,
    },
    /// The replicas do not form a valid committee.
    #[error("root: {0}")]
    Committee(#[from] CommitteeError),
    /// The signing key does not belong to an owner.
    #[error("the key does not belong to any of the root's owners")]
    NotAnOwner,
    /// The root is not for the epoch after the current one.
    #[error("root: it is for epoch {got}, but the next epoch is {expected}")]
    NotTheNextEpoch {
        /// The epoch in the root.
        got: Epoch,
        /// The epoch after the current one.
        expected: Epoch,
    },
    /// The root names a different cluster, previous root or genesis.
    #[error("root: it does not follow the current root of this cluster; propose a new root")]
    OtherPredecessor,
    /// The root is not the predecessor that the root of the given epoch names.
    #[error("root: it is not the predecessor of the root of epoch {0}")]
    NotThePredecessor(Epoch),
    /// Fewer owners have signed than the threshold requires.
    #[error("root: only {got} of {whose} owners have signed; {needed} are required")]
    TooFewOwners {
        /// A message fragment that states whose signatures are missing: those of the current root's owners or
        /// of the next root's owners.
        whose: &'static str,
        /// The number of owners that have signed.
        got: usize,
        /// The number of owners that must sign.
        needed: usize,
    },
    /// The existing signatures are for a root with different contents.
    #[error(
        "the existing signatures are for a different root; the draft has changed, so all owners must \
         sign again"
    )]
    OtherRoot,
}

/// An error from validating a root before it is signed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnsignedRootError {
    #[error(transparent)]
    Root(#[from] RootError),
    #[error("the genesis: {0}")]
    Genesis(#[from] GenesisMismatch),
}

impl VerifiedRoot {
    /// Verifies a cluster's first root, which is trusted because it was distributed out of band. At least
    /// `owner_threshold` of its own owners must have signed it.
    pub fn verify_first(envelope_bytes: &[u8]) -> Result<Self, RootError> {
        let envelope = Envelope::from_json(envelope_bytes)?;
        let root: Root = from_strict_json(envelope.unverified_body())
            .map_err(|error| RootError::Body(error.to_string()))?;
        let owners = root.validate_first_root()?;
        envelope.verify(ROOT_TYPE, &owners, root.owner_threshold as usize)?;
        let (keys, operators) = root.validate_members(&owners)?;
        let cluster = Digest::of(envelope.unverified_body());
        let committee = Committee::new(cluster, root.epoch, keys)?;
        Ok(Self { root, committee, operators, envelope })
    }

    /// Returns the root's body.
    #[must_use]
    pub const fn root(&self) -> &Root {
        &self.root
    }

    /// Returns the committee that the root defines.
    #[must_use]
    pub const fn committee(&self) -> &Committee {
        &self.committee
    }

    /// Returns the operators that the root lists.
    #[must_use]
    pub const fn operators(&self) -> &Operators {
        &self.operators
    }

    /// Returns the envelope that contained the root.
    #[must_use]
    pub const fn envelope(&self) -> &Envelope {
        &self.envelope
    }

    /// Sets the state from which the root's epoch starts.
    #[must_use]
    pub fn with_origin(self, origin: EpochOrigin) -> Self {
        Self { committee: self.committee.with_origin(origin), ..self }
    }

    /// Checks a genesis against the root. The digest must match, every target and every listed source must
    /// belong to one of the root's owners, no agent key may also be a replica, owner or operator key, and
    /// there must be enough operators to approve plans.
    pub fn check_genesis(&self, genesis: &Genesis) -> Result<(), GenesisMismatch> {
        self.root.check_genesis(&self.operators, genesis)?;
        let signers: BTreeSet<&str> = self.root.signing_owners(&self.envelope).collect();
        let is_first_root = self.root.v == 1;
        if is_first_root {
            for owner in genesis.owners_of_relayed_sources() {
                if !signers.contains(owner) {
                    return Err(GenesisMismatch::RelayNotAgreed { owner: owner.to_owned() });
                }
            }
        }
        Ok(())
    }

    /// Checks the current configuration like [`Self::check_genesis`], but does not compare its digest,
    /// because operators may have changed the configuration since the genesis.
    pub fn check_current_genesis(&self, genesis: &Genesis) -> Result<(), GenesisMismatch> {
        self.root.check_configuration(&self.operators, genesis)
    }
}

/// An inconsistency between a genesis and its root.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GenesisMismatch {
    #[error("its digest is {got}, but the root commits to {expected}; use the file that was signed")]
    Digest { got: Digest, expected: Digest },
    /// A target or source names an owner that is not in the root.
    #[error("{what} belongs to {owner:?}, which is not an owner of the root; the root's owners are: {known}")]
    UnknownOwner {
        what: String,
        owner: String,
        /// The names of the root's owners, separated by commas.
        known: String,
    },
    #[error(
        "policy {policy:?} needs approvals from operators of {needed} owners{owner}, but only these \
         owners have operators in the root who may approve: {known}"
    )]
    TooFewOperators {
        policy: String,
        needed: u32,
        /// A message fragment that names the owner whose approval is required, or empty if there is none.
        owner: String,
        known: String,
    },
    #[error(
        "target {}: its agent key also belongs to a replica, an owner or an operator; give the agent \
         a separate key",
        display_name(target)
    )]
    AgentKeyTaken { target: TargetId },
    #[error(
        "relay {relay}: its key also belongs to a replica, an owner or an operator; give it a separate key"
    )]
    RelayKeyTaken { relay: String },
    /// A proposer's key also has a role in the root.
    #[error("proposer {proposer} uses the key of a replica, an owner or an operator; give it a separate key")]
    ProposerKeyTaken { proposer: String },
    #[error("a relay carries a source of {owner}, so {owner} must also sign the root")]
    RelayNotAgreed { owner: String },
    /// The root uses features that the genesis's rules lack.
    #[error("API addresses and operator scopes need rules 3")]
    OldRules,
    #[error(
        "target {}: its owner {owner} would have no operator who can stop and resume it; add one, or \
         widen a scope",
        display_name(target)
    )]
    Uncontrolled { target: TargetId, owner: String },
}

impl GenesisMismatch {
    /// Returns the error for a target that no operator of its owner can stop and resume.
    #[must_use]
    pub fn uncontrolled(target: &Target) -> Self {
        Self::Uncontrolled { target: target.id.clone(), owner: target.owner.clone() }
    }
}

/// Checks that either no replica has an API address, or each has a valid one of its own.
fn check_api_addresses(root: &Root) -> Result<(), RootError> {
    if root.replicas.iter().all(|replica| replica.api.is_none()) {
        return Ok(());
    }
    let mut taken: BTreeSet<String> = root
        .replicas
        .iter()
        .filter_map(|replica| replica.address.as_deref())
        .map(str::to_ascii_lowercase)
        .collect();
    for (index, RootReplica { address, api, owner, .. }) in root.replicas.iter().enumerate() {
        let has_peer_address = address.as_deref().is_some_and(is_address);
        let valid_api = api.as_deref().filter(|api| has_peer_address && is_address(api));
        let why = match valid_api {
            None => {
                "needs a peer address and an API address of the form HOST:PORT, because other replicas have both"
            }
            Some(api) if !taken.insert(api.to_ascii_lowercase()) => {
                "has an API address that is already in use"
            }
            Some(_) => continue,
        };
        return Err(RootError::Body(format!("replica r{index} of {owner} {why}")));
    }
    Ok(())
}

/// Checks that no key is used for more than one role (replica, owner or operator), that owner names are
/// unique, and that every replica belongs to an owner in this root.
fn check_roles(
    root: &Root,
    owners: &[PublicKey],
    replicas: &[PublicKey],
    operators: &[PublicKey],
) -> Result<(), RootError> {
    let refused = |what: String| Err(RootError::Body(what));
    let names: BTreeSet<&str> = root.owners.iter().map(|owner| owner.name.as_str()).collect();
    if names.len() != root.owners.len() {
        return refused("two owners have the same name".to_owned());
    }
    let keys: BTreeSet<&PublicKey> = owners.iter().chain(replicas).chain(operators).collect();
    if keys.len() != owners.len() + replicas.len() + operators.len() {
        return refused("the same key appears twice".to_owned());
    }
    for (replica, key) in root.replicas.iter().zip(replicas) {
        if replica.keyid != key.id() {
            return refused(format!("keyid {} does not match the replica's public key", replica.keyid));
        }
        if !names.contains(replica.owner.as_str()) {
            return refused(format!("replica {} does not belong to any of the owners", replica.keyid));
        }
    }
    Ok(())
}

/// Checks that operators have unique, valid names, and that each acts for an owner in this root.
fn check_operators(root: &Root) -> Result<(), RootError> {
    let refused = |what: String| Err(RootError::Body(what));
    if root.operators.len() > MAX_OPERATORS {
        return refused(format!(
            "the root lists {} operators; at most {MAX_OPERATORS} are allowed",
            root.operators.len()
        ));
    }
    let mut names = BTreeSet::new();
    for operator in &root.operators {
        let name = operator.name.as_str();
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/:@".contains(&byte);
        if !(1..=MAX_OPERATOR_NAME_BYTES).contains(&name.len()) || !name.bytes().all(plain) {
            return refused(format!(
                "operator {name:?}: the name must be 1 to {MAX_OPERATOR_NAME_BYTES} characters of a-z \
                 A-Z 0-9 . _ - / : @"
            ));
        }
        if let Err(why) = operator.scope.check() {
            return refused(format!("operator {name}: {why}"));
        }
        if !names.insert(name) {
            return refused(format!("two operators are named {name}"));
        }
        if !root.owners.iter().any(|owner| owner.name == operator.owner) {
            return refused(format!("operator {name} does not act for any of the owners"));
        }
    }
    Ok(())
}

fn decode_keys<'a>(keys: impl Iterator<Item = (&'a str, Digest)>) -> Result<Vec<PublicKey>, RootError> {
    keys.map(|(who, key)| {
        PublicKey::from_bytes(key.as_bytes()).map_err(|error| RootError::Key { who: who.to_owned(), error })
    })
    .collect()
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
