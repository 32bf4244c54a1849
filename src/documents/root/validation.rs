//! Validates the body of a root, by itself and against a genesis. It checks no signatures.

use std::collections::BTreeSet;

use super::{
    GenesisMismatch, Operator, Operators, Root, RootError, RootReplica, UnsignedRootError, is_address,
    is_default_protocol,
};
use crate::{
    genesis::{Genesis, MAX_OPERATORS},
    pattern::display_name,
    policy::TargetKind,
};
use quorate_types::{Committee, Digest, Epoch, PublicKey};

/// The maximum length of an operator's name, in bytes. The name appears in plan details, logs and status
/// lines.
const MAX_OPERATOR_NAME_BYTES: usize = 64;

impl Root {
    /// Validates an unsigned first root and the genesis that it commits to. Runs every check of verification
    /// except the signatures.
    pub fn check(&self, genesis: &Genesis) -> Result<(), UnsignedRootError> {
        let (keys, operators) = self.validate_members(&self.validate_first_root()?)?;
        // The cluster ID is not needed to validate the committee.
        Committee::new(Digest::ZERO, self.epoch, keys).map_err(RootError::from)?;
        self.check_genesis(&operators, genesis)?;
        // From rules 3 on, scopes can limit operators. Each target, including future members of patterns,
        // must then keep an operator of its owner who can stop and resume it.
        let genesis = genesis.with_stand_ins();
        let has_operator_scopes = genesis.rules.authenticates_by_key();
        if !has_operator_scopes {
            return Ok(());
        }
        let suspended_keys = BTreeSet::new();
        for (_, target) in genesis.present_targets() {
            if !operators.can_stop_and_resume(target, &suspended_keys) {
                return Err(GenesisMismatch::uncontrolled(target).into());
            }
        }
        Ok(())
    }

    /// Checks that this is a well-formed first root, and returns its owners' keys.
    pub(super) fn validate_first_root(&self) -> Result<Vec<PublicKey>, RootError> {
        let refused = |why: &str| Err(RootError::Body(why.to_owned()));
        if self.v != 1 || self.epoch != Epoch::new(1) {
            return refused("the first root must have format version `v` = 1 and `epoch` = 1");
        }
        if self.cluster != Digest::ZERO || self.prev != Digest::ZERO {
            return refused("the first root must have all-zero `cluster` and `prev` digests");
        }
        let has_successor_fields = self.rules.is_some()
            || !is_default_protocol(&self.protocol)
            || !self.parameters.is_empty()
            || self.recovery.is_some()
            || self.standby;
        let has_unpaired_address =
            self.replicas.iter().any(|replica| replica.address.is_some() != replica.api.is_some());
        if has_unpaired_address || has_successor_fields {
            return refused(
                "the first root must not set rules, protocol, parameters, recovery or standby, and has peer \
                 addresses only together with API addresses",
            );
        }
        self.owner_keys()
    }

    /// Returns the owners' keys, after checking that `owner_threshold` is in range.
    pub(super) fn owner_keys(&self) -> Result<Vec<PublicKey>, RootError> {
        let owners = decode_keys(self.owners.iter().map(|owner| (owner.name.as_str(), owner.ed25519)))?;
        if !(1..=owners.len()).contains(&(self.owner_threshold as usize)) {
            return Err(RootError::Body(
                "owner_threshold must be between 1 and the number of owners".to_owned(),
            ));
        }
        Ok(owners)
    }

    /// Returns the replicas' keys and the operators. First checks that no key is used for more than one role
    /// (replica, owner or operator), and that every replica and operator belongs to an owner. Also validates
    /// the operators' names and scopes, and the replicas' API addresses.
    pub(super) fn validate_members(
        &self,
        owners: &[PublicKey],
    ) -> Result<(Vec<PublicKey>, Operators), RootError> {
        let replica_keys =
            decode_keys(self.replicas.iter().map(|replica| (replica.owner.as_str(), replica.ed25519)))?;
        let named = self.operators.iter().map(|operator| (operator.name.as_str(), operator.ed25519));
        let operator_keys = decode_keys(named)?;
        check_roles(self, owners, &replica_keys, &operator_keys)?;
        check_operators(self)?;
        check_api_addresses(self)?;

        let operators = self.operators.iter().zip(operator_keys).map(|(operator, key)| Operator {
            name: operator.name.clone(),
            key,
            owner: operator.owner.clone(),
        });
        let mut operators = Operators::new(operators, owners, self.owner_threshold as usize);
        // A key's ID is the digest of its raw bytes.
        let id = |raw: Digest| Digest::of(raw.as_bytes());
        operators.owner_names =
            self.owners.iter().map(|owner| (id(owner.ed25519), owner.name.clone())).collect();
        let limited = self.operators.iter().filter(|operator| !operator.scope.is_unlimited());
        operators.scopes = limited.map(|operator| (id(operator.ed25519), operator.scope.clone())).collect();
        Ok((
            replica_keys,
            operators.with_replica_owners(self.replicas.iter().map(|replica| replica.owner.clone())),
        ))
    }

    /// Checks that the root commits to this genesis, and that its rules, owners and operators suit it.
    pub(super) fn check_genesis(
        &self,
        operators: &Operators,
        genesis: &Genesis,
    ) -> Result<(), GenesisMismatch> {
        let got = genesis.digest();
        let expected = self.genesis;
        if got != expected {
            return Err(GenesisMismatch::Digest { got, expected });
        }
        // A first root states no rules of its own, so the genesis must have the rules that it needs.
        let is_first_root = self.rules.is_none();
        let genesis_has_rules_3 = genesis.rules.authenticates_by_key();
        if is_first_root && self.needs_rules_3() && !genesis_has_rules_3 {
            return Err(GenesisMismatch::OldRules);
        }
        self.check_configuration(operators, genesis)
    }

    pub(super) fn check_configuration(
        &self,
        operators: &Operators,
        genesis: &Genesis,
    ) -> Result<(), GenesisMismatch> {
        let genesis = genesis.with_stand_ins();
        self.check_targets(&genesis)?;
        operators.check_approvals(&genesis, &genesis.policies)
    }

    /// Checks that every target, source and proposer belongs to an owner in this root, and that no key of an
    /// agent, relay or proposer is also a replica, owner or operator key.
    fn check_targets(&self, genesis: &Genesis) -> Result<(), GenesisMismatch> {
        let root_keys: BTreeSet<Digest> = (self.owners.iter().map(|owner| owner.ed25519))
            .chain(self.replicas.iter().map(|replica| replica.ed25519))
            .chain(self.operators.iter().map(|operator| operator.ed25519))
            .collect();

        let present_targets = genesis.targets.iter().filter(|target| target.kind != TargetKind::Removed);
        for target in present_targets.clone() {
            self.check_is_owner(&target.owner, || format!("target {}", display_name(&target.id)))?;
        }
        for source in &genesis.sources {
            self.check_is_owner(&source.owner, || format!("source {}", source.id))?;
        }

        if let Some(relay) = genesis.relays.iter().find(|relay| root_keys.contains(&relay.ed25519)) {
            return Err(GenesisMismatch::RelayKeyTaken { relay: relay.name.clone() });
        }
        for (name, proposer) in &genesis.governance.proposers {
            if let Some(owner) = &proposer.owner {
                self.check_is_owner(owner, || format!("proposer {name}"))?;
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

    /// Checks that `owner` is an owner in this root. `describe` names the thing that it owns, for the error.
    fn check_is_owner(&self, owner: &str, describe: impl FnOnce() -> String) -> Result<(), GenesisMismatch> {
        if self.owners.iter().any(|known| known.name == owner) {
            return Ok(());
        }
        let known: Vec<&str> = self.owners.iter().map(|known| known.name.as_str()).collect();
        Err(GenesisMismatch::UnknownOwner {
            what: describe(),
            owner: owner.to_owned(),
            known: known.join(", "),
        })
    }
}

/// Checks that either no replica has an API address, or each has a valid one of its own.
fn check_api_addresses(root: &Root) -> Result<(), RootError> {
    if root.replicas.iter().all(|replica| replica.api.is_none()) {
        return Ok(());
    }
    // An API address must differ from every peer address too. Host names ignore case.
    let mut taken: BTreeSet<String> = root
        .replicas
        .iter()
        .filter_map(|replica| replica.address.as_deref())
        .map(str::to_ascii_lowercase)
        .collect();
    for (index, RootReplica { address, api, owner, .. }) in root.replicas.iter().enumerate() {
        let refused = |why: &str| Err(RootError::Body(format!("replica r{index} of {owner} {why}")));
        let has_peer_address = address.as_deref().is_some_and(is_address);
        let api = match api.as_deref() {
            Some(api) if has_peer_address && is_address(api) => api,
            Some(_) | None => {
                return refused(
                    "needs a peer address and an API address of the form HOST:PORT, because other replicas have both",
                );
            }
        };
        if !taken.insert(api.to_ascii_lowercase()) {
            return refused("has an API address that is already in use");
        }
    }
    Ok(())
}

/// Checks that no key is used for more than one role (replica, owner or operator), that owner names are
/// unique, and that every replica has the ID of its own key and belongs to an owner in this root.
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

/// Checks the number of operators, that they have unique, valid names and valid scopes, and that each acts
/// for an owner in this root.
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
