//! A cluster draft: a human-readable file that several parties pass around and complete before a root is
//! signed.
//!
//! A draft contains no secrets and has no authority, because the owners sign the root and not the draft.
//! Invariant: every key that was added to a draft has a proof of possession, and equal drafts produce
//! byte-identical roots.

mod closings;
mod error;
mod proof;
mod root;
#[cfg(test)]
mod tests;
mod text;

use std::{collections::BTreeSet, fmt, io, path::Path};

use jiff::{civil::Date, tz::TimeZone};
use serde::Deserialize;

use closings::ClosingEntry;
pub use closings::DraftRecoveryError;
pub use error::DraftError;
use error::missing_part_error;
use proof::proof_payload;

use crate::{
    policy_file::{GenesisDefaults, PolicyFile},
    policy_text::policy_text,
};
use quorate_consensus::ClosingStatement;
use quorate_documents::{
    genesis::{Genesis, RegisteredRelay},
    policy::BoundSource,
    root::{OperatorScope, Root, RootOwner, VerifiedRoot, is_address},
    rules::Rules,
};
use quorate_runtime::{
    config_file::{ConfigError, ConfigText, DurationText},
    durable::replace_file,
    text_file,
};
use quorate_types::{Digest, Millis, Protocol, PublicKey, SecretKey, Signature, UnixMillis};

/// The default validity period of a root, used if the draft sets no expiry date.
pub const ROOT_LIFETIME: Millis = Millis::from_secs(10 * 365 * 24 * 3600);

/// The maximum length of a name. It equals the limit for operator names.
const MAX_NAME_BYTES: usize = 64;

/// The members and settings from which the first or the next root of a cluster is derived.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Draft {
    /// The date (UTC) from which the root is no longer trusted.
    expires: String,
    /// The number of owners that must sign a root. Defaults to a quorum of the owners.
    owners_needed: Option<u32>,
    /// The rules of the next epoch. Defaults to [`Self::default_rules_version`].
    rules: Option<u32>,
    /// The consensus protocol of the next epoch. Omit it to keep the current protocol.
    protocol: Option<Protocol>,
    /// Whether the root is a standby root: one that is signed in advance, and takes effect only when the
    /// cluster-wide threat level recommends its consensus protocol.
    #[serde(default)]
    standby: bool,
    /// The window length of the next epoch. Omit it to keep the current value.
    window: Option<DurationText>,
    /// The maximum number of series in one report. Omit it to keep the current value.
    series_limit: Option<u32>,
    /// The number of blocks between two checkpoints. Omit it to keep the current value.
    checkpoint_interval: Option<u64>,
    #[serde(default, rename = "party")]
    parties: Vec<DraftParty>,
    /// The signed final statements of the replicas that have closed the previous epoch because it lost its
    /// quorum.
    #[serde(default)]
    closed: Vec<ClosingEntry>,
    genesis: Option<GenesisText>,
}

/// One owner with its replicas and operators.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct DraftParty {
    name: String,
    owner: Option<DraftKey>,
    #[serde(default)]
    replicas: Vec<DraftKey>,
    #[serde(default)]
    operators: Vec<DraftKey>,
}

/// A public key with its proof of possession.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct DraftKey {
    /// The address if this is a replica's key, or the name if it is an operator's key. An owner's key is
    /// identified by the name of its party (the organization that it belongs to) instead.
    #[serde(default)]
    name: String,
    key: Digest,
    /// The signature that proves possession. Keys that are already in the current root need none.
    #[serde(default)]
    proof: String,
    /// A replica's API address.
    api: Option<String>,
    /// An operator's scope. The proof does not cover it, because the owners decide it.
    #[serde(default)]
    scope: OperatorScope,
}

#[derive(Clone, Debug)]
pub struct DraftMember<'a> {
    pub party: &'a str,
    pub role: KeyRole,
    /// A replica's peer address or an operator's name. It is empty for an owner.
    pub name: &'a str,
    pub key: PublicKey,
    /// A replica's API address.
    pub api: Option<&'a str>,
    pub scope: OperatorScope,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct GenesisText {
    policies: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyRole {
    /// An owner key, which signs roots.
    Owner,
    /// A replica key, which takes part in consensus.
    Replica,
    /// An operator key, which signs stops, approvals and policies.
    Operator,
}

impl fmt::Display for KeyRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Owner => "owner",
            Self::Replica => "replica",
            Self::Operator => "operator",
        })
    }
}

impl Draft {
    /// Creates a draft without parties. Its root expires at the end of the UTC day that contains `until`.
    #[must_use]
    pub fn new(until: UnixMillis) -> Self {
        // `expires` names the first day on which the root is no longer trusted.
        let one_day = Millis::from_secs(24 * 3600);
        let next_day_ms = i64::try_from(until.plus(one_day).as_millis()).ok();
        let next_day = match next_day_ms.and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok()) {
            Some(time) => time.to_zoned_datetime(TimeZone::UTC).date(),
            // The time is beyond the range of the calendar.
            None => Date::MAX,
        };
        Self {
            expires: next_day.to_string(),
            owners_needed: None,
            rules: None,
            protocol: None,
            standby: false,
            window: None,
            series_limit: None,
            checkpoint_interval: None,
            parties: Vec::new(),
            closed: Vec::new(),
            genesis: None,
        }
    }

    /// Creates a draft with the members, consensus protocol and signature threshold of the current root, and
    /// a new expiry. `addresses` lists the replicas' addresses in the root's order.
    #[must_use]
    pub fn from_root(in_force: &Root, addresses: &[String], until: UnixMillis) -> Self {
        // Keys that the current root lists need no proof of possession.
        let entry = |name: &str, key| DraftKey {
            name: name.to_owned(),
            key,
            proof: String::new(),
            api: None,
            scope: OperatorScope::UNLIMITED,
        };
        let party_of = |owner: &RootOwner| {
            let replicas = in_force
                .replicas
                .iter()
                .zip(addresses)
                .filter(|(replica, _)| replica.owner == owner.name)
                .map(|(replica, address)| DraftKey {
                    api: replica.api.clone(),
                    ..entry(address, replica.ed25519)
                })
                .collect();
            let operators = in_force
                .operators
                .iter()
                .filter(|operator| operator.owner == owner.name)
                .map(|operator| DraftKey {
                    scope: operator.scope.clone(),
                    ..entry(&operator.name, operator.ed25519)
                })
                .collect();
            // An owner's entry has no name of its own, because the party's name identifies it.
            let owner_entry = entry("", owner.ed25519);
            DraftParty { name: owner.name.clone(), owner: Some(owner_entry), replicas, operators }
        };
        let parties = in_force.owners.iter().map(party_of).collect();
        let rules = Some(Self::default_rules_version(in_force.known_rules()));
        let protocol = Some(in_force.protocol);
        // Omit the default threshold, so that it adapts when the number of owners changes.
        let is_default = in_force.owner_threshold == Self::default_threshold(in_force.owners.len());
        let owners_needed = if is_default { None } else { Some(in_force.owner_threshold) };
        Self { parties, rules, protocol, owners_needed, ..Self::new(until) }
    }

    /// Returns the default rules version for a next root: the higher of `in_force` and the newest version
    /// that needs no agent upgrade.
    ///
    /// A first root does not state its rules, so [`Self::from_root`] and [`Self::build_next_root`] assume the
    /// oldest version. In the first epoch, pass the rules of the genesis to this function and the result to
    /// [`Self::set_rules_version`].
    #[must_use]
    pub fn default_rules_version(in_force: Option<u32>) -> u32 {
        let known = (Rules::OLDEST.number()..=Rules::NEWEST.number()).filter_map(Rules::from_number);
        let compatible = known.filter(|rules| !rules.requires_upgraded_agents());
        compatible.map(Rules::number).fold(in_force.unwrap_or_default(), u32::max)
    }

    /// Returns the rules version that the draft specifies, if any.
    #[must_use]
    pub const fn rules_version(&self) -> Option<u32> {
        self.rules
    }

    /// Sets the rules version of the next epoch. [`Self::build_next_root`] rejects an unknown version.
    pub const fn set_rules_version(&mut self, number: u32) {
        self.rules = Some(number);
    }

    /// Sets the consensus protocol of the next epoch. If `standby` is set, the root takes effect only when
    /// the cluster-wide threat level recommends that protocol.
    pub const fn set_protocol(&mut self, protocol: Protocol, standby: bool) {
        self.protocol = Some(protocol);
        self.standby = standby;
    }

    /// Replaces a replica with a new key and address, for example after its machine was lost.
    ///
    /// # Errors
    /// Returns [`DraftError::Missing`] if the draft does not contain the replica, or an error of
    /// [`Self::add_key`].
    pub fn replace_replica(
        &mut self,
        replica: Digest,
        address: &str,
        key: &SecretKey,
    ) -> Result<(), DraftError> {
        let party = self.remove_replica(replica)?;
        self.add_key(&party, KeyRole::Replica, address, key)
    }

    /// Removes a replica and returns the name of its party.
    ///
    /// # Errors
    /// Returns [`DraftError::Missing`] if the draft does not contain the replica.
    pub fn remove_replica(&mut self, replica: Digest) -> Result<String, DraftError> {
        let has_replica = |party: &&mut DraftParty| party.replicas.iter().any(|known| known.key == replica);
        let party = self.parties.iter_mut().find(has_replica);
        let party = party.ok_or_else(|| {
            missing_part_error(
                "it does not contain this replica, which may already have been replaced or removed",
            )
        })?;
        party.replicas.retain(|known| known.key != replica);
        Ok(party.name.clone())
    }

    /// Reads a draft from a file. Returns `None` if the file does not exist.
    pub fn read(path: &Path) -> Result<Option<Self>, ConfigError> {
        let name = path.display().to_string();
        match text_file::read(path) {
            Ok(text) => ConfigText { file: &name, text: &text }.parse().map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(ConfigError::for_whole_file(&name, format!("cannot be read: {error}"))),
        }
    }

    pub fn write(&self, path: &Path) -> Result<(), DraftError> {
        replace_file(path, self.to_string().as_bytes())
            .map_err(|error| DraftError::Io { path: path.display().to_string(), error })
    }

    /// Adds a key with a proof of possession. It replaces an existing key with the same role and name.
    ///
    /// # Errors
    /// Returns [`DraftError::Name`] for an invalid name and [`DraftError::Address`] for an invalid address.
    pub fn add_key(
        &mut self,
        party: &str,
        role: KeyRole,
        name: &str,
        key: &SecretKey,
    ) -> Result<(), DraftError> {
        let member =
            DraftMember { party, role, name, key: key.public(), api: None, scope: OperatorScope::UNLIMITED };
        self.add_member(member, |message| Ok(key.sign(message)))
    }

    /// Adds an owner, replica or operator key to its party, and creates the party if it is new. The entry
    /// replaces one with the same role and the same name or key. `sign` makes the proof of possession.
    ///
    /// # Errors
    /// Returns [`DraftError`] for an invalid name, address or scope, or the error of `sign`.
    pub fn add_member<E: From<DraftError>>(
        &mut self,
        DraftMember { party, role, name, key, api, scope }: DraftMember<'_>,
        sign: impl FnOnce(&[u8]) -> Result<Signature, E>,
    ) -> Result<(), E> {
        check_name(party)?;
        if let Some(api) = api {
            check_address(api)?;
        }
        scope.check().map_err(|why| missing_part_error(format!("operator {name}: {why}")))?;
        // An owner's entry has no name, and a replica's name is its address.
        match role {
            KeyRole::Owner => {}
            KeyRole::Replica => check_address(name)?,
            KeyRole::Operator => check_name(name)?,
        }

        let key = Digest::from_bytes(key.to_bytes());
        let api = api.map(str::to_owned);
        let mut entry = DraftKey { name: name.to_owned(), key, proof: String::new(), api, scope };
        entry.proof = base16ct::lower::encode_string(sign(&proof_payload(party, role, &entry))?.as_bytes());

        let index = self.parties.iter().position(|known| known.name == party).unwrap_or_else(|| {
            self.parties.push(DraftParty {
                name: party.to_owned(),
                owner: None,
                replicas: Vec::new(),
                operators: Vec::new(),
            });
            self.parties.len() - 1
        });
        let party = &mut self.parties[index];
        let list = match role {
            KeyRole::Owner => {
                party.owner = Some(entry);
                return Ok(());
            }
            KeyRole::Replica => &mut party.replicas,
            KeyRole::Operator => &mut party.operators,
        };
        // The same name means a new key for that entry, and the same key means a new name or address.
        match list.iter_mut().find(|known| known.name == entry.name || known.key == entry.key) {
            Some(known) => *known = entry,
            None => list.push(entry),
        }
        Ok(())
    }

    /// Describes each owner, replica, operator, relay and agent, to show what a change replaces.
    #[doc(hidden)]
    #[must_use]
    pub fn describe_entries(&self) -> BTreeSet<String> {
        let short = |key: &Digest| format!("with the key {:.8}", key.to_string());
        let mut entries = BTreeSet::new();
        for DraftParty { name: party, owner, replicas, operators } in &self.parties {
            if let Some(owner) = owner {
                entries.insert(format!("the owner of {party} {}", short(&owner.key)));
            }
            for DraftKey { name, key, api, .. } in replicas {
                entries.insert(format!("replica {name} of {party} {}", short(key)));
                if let Some(api) = api {
                    entries.insert(format!("the API address {api} of replica {name}"));
                }
            }
            for DraftKey { name, key, scope, .. } in operators {
                entries.insert(format!("operator {name} of {party} {}", short(key)));
                if *scope != OperatorScope::UNLIMITED {
                    entries.insert(format!("the limits of operator {name} ({scope})"));
                }
            }
        }
        // Relays and agents are defined in the policy file, which may not have been added yet.
        let Ok(genesis) = self.parse_genesis() else { return entries };
        for relay in &genesis.relays {
            entries.extend(
                relay.sources.iter().map(|source| format!("the relay of {source} {}", short(&relay.ed25519))),
            );
        }
        let target_agents = genesis.targets.iter().map(|target| (target.id.as_str(), target.agent));
        let pattern_agents = genesis.patterns().iter().map(|pattern| (pattern.name(), pattern.agent));
        for (name, key) in target_agents.chain(pattern_agents) {
            entries.insert(format!("the agent of {name} {}", short(&Digest::from_bytes(key.to_bytes()))));
        }
        entries
    }

    /// Adds a replica's signed statement that it has closed the epoch of the root `epoch` after a loss of
    /// quorum, and removes any such statements about other epochs.
    pub fn add_closing_statement(&mut self, closing: &ClosingStatement, epoch: &VerifiedRoot) {
        self.closed.retain(|known| known.can_coexist_with(closing, epoch));
        self.closed.push(ClosingEntry::from_statement(closing));
    }

    /// Returns the names of the replicas of `before` that remain in `next` and have not closed their epoch.
    #[must_use]
    pub fn replicas_still_open(&self, before: &VerifiedRoot, next: &Root) -> Vec<String> {
        closings::replicas_still_open(&self.closed, before, &next.replicas)
    }

    /// Sets the timing parameters, targets and initial policies. Relays that are already in the draft are
    /// kept if they are valid with the new file.
    ///
    /// # Errors
    /// Returns [`DraftError`] if a target has no owner or no agent.
    pub fn set_policies(
        &mut self,
        file: &PolicyFile,
        completion: &GenesisDefaults,
    ) -> Result<(), DraftError> {
        let mut genesis = file.genesis(completion)?;
        // Keep the relays that other parties added to the earlier policy file, as long as they are valid in
        // the new one: their sources need owners, and names and keys must be unique.
        let earlier_relays = self.parse_genesis().map_or_default(|earlier| earlier.relays);
        for relay in earlier_relays {
            let sources_have_owners =
                relay.sources.iter().all(|source| genesis.source_owner(source).is_some());
            let is_new =
                genesis.relays.iter().all(|known| known.name != relay.name && known.ed25519 != relay.ed25519);
            if sources_have_owners && is_new {
                genesis.relays.push(relay);
            }
        }
        self.set_genesis(&genesis)
    }

    /// Registers the relay of `party` in the initial policies, in place of one with the same name. A source that
    /// has no owner yet becomes the party's.
    ///
    /// # Errors
    /// Returns [`DraftError`] if there is no policy file yet, or the relay is invalid.
    pub fn add_relay(&mut self, party: &str, relay: RegisteredRelay) -> Result<(), DraftError> {
        check_name(party)?;
        let mut genesis = self.parse_genesis()?;
        for source in &relay.sources {
            if genesis.source_owner(source).is_none() {
                genesis.sources.push(BoundSource { id: source.clone(), owner: party.to_owned() });
            }
        }
        genesis.relays.retain(|known| known.name != relay.name);
        genesis.relays.push(relay);
        self.set_genesis(&genesis)?;
        // Parsing the new text validates the relay.
        self.parse_genesis().map(drop)
    }

    fn set_genesis(&mut self, genesis: &Genesis) -> Result<(), DraftError> {
        let policies = policy_text(genesis);
        if policies.contains("'''") {
            return Err(DraftError::Quotes);
        }
        self.genesis = Some(GenesisText { policies });
        Ok(())
    }

    /// Returns the genesis that the cluster will start from.
    ///
    /// # Errors
    /// Returns [`DraftError`] if no policy file has been added yet, or if it is invalid.
    pub fn parse_genesis(&self) -> Result<Genesis, DraftError> {
        let text = self
            .genesis
            .as_ref()
            .ok_or_else(|| missing_part_error("no policy file has been added; add one with --policy"))?;
        Ok(PolicyFile::parse("the draft's policies", &text.policies)?.genesis(&GenesisDefaults::default())?)
    }

    /// Returns whether the draft is for the next root of a running cluster. Such a draft lists the current
    /// members' keys without proofs of possession.
    #[must_use]
    pub fn is_for_next_root(&self) -> bool {
        self.parties.iter().any(|party| {
            let mut members = party.replicas.iter().chain(&party.operators).chain(&party.owner);
            members.any(|member| member.proof.is_empty())
        })
    }

    /// Returns the replicas' addresses in the root's order.
    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        self.parties.iter().flat_map(|party| &party.replicas).map(|replica| replica.name.as_str())
    }
}

fn check_name(name: &str) -> Result<(), DraftError> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/:@".contains(&byte);
    let is_name = (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(plain);
    if is_name { Ok(()) } else { Err(DraftError::Name(name.to_owned())) }
}

fn check_address(address: &str) -> Result<(), DraftError> {
    if is_address(address) { Ok(()) } else { Err(DraftError::Address(address.to_owned())) }
}
