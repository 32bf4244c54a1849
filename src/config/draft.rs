//! The draft of a cluster: a readable file that several parties pass round and complete before any root is signed.
//!
//! It holds no secret, and nothing is decided by it: the root is what owners sign. Invariant: whoever put a key into it has shown
//! that the key is theirs, and equal drafts give the same root, byte for byte.

mod closings;
mod text;

use std::{fmt, fs, io, path::Path};

use jiff::{civil::Date, tz::TimeZone};
use serde::Deserialize;

pub use closings::NoRecovery;
use closings::{ClosedText, recovery};

use crate::{
    policy_file::{Completion, IncompleteTarget, PolicyFile},
    policy_text::policy_text,
};
use quorate_consensus::{Closing, limits::LEAST_CHECKPOINT_INTERVAL};
use quorate_documents::{
    genesis::Genesis,
    root::{
        EpochParameters, Root, RootOperator, RootOwner, RootReplica, UnsignedRootError, VerifiedRoot,
        is_address,
    },
    rules::Rules,
};
use quorate_runtime::{
    config_file::{ConfigError, Source, SpanText},
    durable::replace_file,
};
use quorate_types::{
    CommitteeSize, CommitteeSizeError, Digest, Epoch, KeyError, Millis, Protocol, PublicKey, SecretKey,
    Signature, UnixMillis, pae,
};

/// Under which a key signs that its holder drafts with it.
const PROOF_TYPE: &str = "application/vnd.quorate.draft.v1+text";

/// As long as an operator's name may be.
const MAX_NAME_BYTES: usize = 64;

/// What a cluster will be founded with.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Draft {
    /// The day from which the root is not trusted any more, in UTC.
    expires: String,
    /// How many owners must sign a root; a quorum of them when absent.
    owners_needed: Option<u32>,
    /// The rules of the next epoch; [`Self::default_rules`] when absent.
    rules: Option<u32>,
    /// By which protocol its committee agrees; as before when absent, like the next three.
    protocol: Option<Protocol>,
    /// Whether the root waits for a threat level that recommends its protocol.
    #[serde(default)]
    standby: bool,
    /// How long its windows are.
    window: Option<SpanText>,
    /// The most series that one report may carry.
    series_limit: Option<u32>,
    /// After how many heights the replicas certify their state.
    checkpoint_interval: Option<u64>,
    #[serde(default, rename = "party")]
    parties: Vec<Party>,
    /// Who has closed the epoch before, because that lost its quorum.
    #[serde(default)]
    closed: Vec<ClosedText>,
    genesis: Option<GenesisText>,
}

/// One owner, with what it brings.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Party {
    name: String,
    owner: Option<Key>,
    #[serde(default)]
    replicas: Vec<Key>,
    #[serde(default)]
    operators: Vec<Key>,
}

/// A public key with the proof that its holder has put it here.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Key {
    /// A replica's address, an operator's name; an owner is called as its party.
    #[serde(default)]
    name: String,
    key: Digest,
    /// What the root in force names needs none.
    #[serde(default)]
    proof: String,
}

/// Who takes part, as a root names them.
struct Members {
    owners: Vec<RootOwner>,
    replicas: Vec<RootReplica>,
    operators: Vec<RootOperator>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct GenesisText {
    policies: String,
}

/// What a key will be used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Signs roots.
    Owner,
    /// Takes part in the consensus.
    Replica,
    /// Signs stops, approvals and policies.
    Operator,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Owner => "owner",
            Self::Replica => "replica",
            Self::Operator => "operator",
        })
    }
}

/// Why a draft cannot be changed, or gives no root.
#[derive(Debug, thiserror::Error)]
pub enum DraftError {
    /// The file.
    #[error(transparent)]
    File(#[from] ConfigError),
    /// It cannot be written.
    #[error("{path}: {error}")]
    Io {
        /// Which file.
        path: String,
        /// Why.
        #[source]
        error: io::Error,
    },
    /// A name that cannot stand in a root.
    #[error("{0:?} is not a name: 1 to {MAX_NAME_BYTES} characters of a-z A-Z 0-9 . _ - / : @ are allowed")]
    Name(String),
    /// An address that no replica can be reached at.
    #[error("{0:?} is not an address: a replica has HOST:PORT, such as 10.0.0.1:7100")]
    Address(String),
    /// The policy file lacks something.
    #[error("the policy file: {0}")]
    Incomplete(#[from] IncompleteTarget),
    /// It cannot be quoted.
    #[error("the policy file has ''' in a text: write it without")]
    Quotes,
    /// Not everything is there.
    #[error("the draft is not complete: {0}")]
    Missing(String),
    /// A key is none.
    #[error("party {party}, {role} {name:?}: {error}")]
    Key {
        /// Whose.
        party: String,
        /// For what.
        role: Role,
        /// Its name.
        name: String,
        /// What is wrong.
        error: KeyError,
    },
    /// Somebody has changed the entry, or named a key that is not theirs.
    #[error(
        "party {party}, {role} {name:?}: the key's holder has not signed this entry; it must be added by who has the secret key"
    )]
    Unproven {
        /// Whose.
        party: String,
        /// For what.
        role: Role,
        /// Its name.
        name: String,
    },
    /// Rules of a later program, or none.
    #[error("rules = {0}: this program knows rules 1 to {newest}", newest = Rules::NEWEST.number())]
    Rules(u32),
    /// The number of replicas.
    #[error(transparent)]
    Size(#[from] CommitteeSizeError),
    /// A closing is not that of this replica in this epoch.
    #[error(
        "what the draft says of {replica} does not show that it has closed epoch {epoch}: let its holder close it anew"
    )]
    NotClosed {
        /// Whom it names.
        replica: String,
        /// The epoch in force.
        epoch: Epoch,
    },
    /// The epoch in force has lost its quorum, and the next one cannot begin yet.
    #[error(transparent)]
    NoRecovery(#[from] NoRecovery),
    /// Its checkpoints would be too close to each other.
    #[error(
        "checkpoint_interval is {0}, and must be at least {LEAST_CHECKPOINT_INTERVAL}: with less, a busy cluster certifies no state, \
         and its journals only grow"
    )]
    Interval(u64),
    /// What comes of it contradicts itself.
    #[error(transparent)]
    Root(#[from] UnsignedRootError),
}

impl Draft {
    /// A draft without parties, of a root that is trusted until the end of this time's day.
    #[must_use]
    pub fn new(until: UnixMillis) -> Self {
        let until = until.plus(Millis::from_secs(24 * 3600));
        let at =
            i64::try_from(until.as_millis()).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        let day = at.map_or(Date::MAX, |at| at.to_zoned_datetime(TimeZone::UTC).date());
        Self {
            expires: day.to_string(),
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

    /// The draft of a root that changes nothing of the one in force but how long it is trusted. Its replicas are reached at these
    /// addresses.
    #[must_use]
    pub fn of(in_force: &Root, addresses: &[String], until: UnixMillis) -> Self {
        let key = |name: &str, key| Key { name: name.to_owned(), key, proof: String::new() };
        let party = |owner: &RootOwner| {
            let replicas = in_force.replicas.iter().zip(addresses).filter(|(it, _)| it.owner == owner.name);
            let operators = in_force.operators.iter().filter(|it| it.owner == owner.name);
            Party {
                name: owner.name.clone(),
                owner: Some(key("", owner.ed25519)),
                replicas: replicas.map(|(it, address)| key(address, it.ed25519)).collect(),
                operators: operators.map(|it| key(&it.name, it.ed25519)).collect(),
            }
        };
        let parties = in_force.owners.iter().map(party).collect();
        let rules = Some(Self::default_rules(in_force.rules));
        let (protocol, owners_needed) = (Some(in_force.protocol), Some(in_force.owner_threshold));
        Self { parties, rules, protocol, owners_needed, ..Self::new(until) }
    }

    /// Returns the rules that a next root gets unless others are requested: those in force, or newer ones that need no upgrade
    /// of agents.
    ///
    /// A first root does not state its rules, so [`Self::of`] and [`Self::next`] assume the oldest. In the first epoch, pass the
    /// rules of the genesis to this function and the result to [`Self::set_rules`].
    #[must_use]
    pub fn default_rules(in_force: Option<u32>) -> u32 {
        let known = (Rules::OLDEST.number()..=Rules::NEWEST.number()).filter_map(Rules::numbered);
        let compatible = known.filter(|rules| !rules.requires_upgraded_agents());
        compatible.map(Rules::number).fold(in_force.unwrap_or_default(), u32::max)
    }

    /// Returns the number of the rules that the draft states, if any.
    #[must_use]
    pub const fn rules(&self) -> Option<u32> {
        self.rules
    }

    /// Sets the rules of the next epoch. [`Self::next`] refuses an unknown number.
    pub const fn set_rules(&mut self, number: u32) {
        self.rules = Some(number);
    }

    /// Has the next committee agree by another protocol.
    pub const fn agree_by(&mut self, protocol: Protocol, standby: bool) {
        (self.protocol, self.standby) = (Some(protocol), standby);
    }

    /// Gives a replica's place to a new key, as when its machine is lost.
    ///
    /// # Errors
    /// [`DraftError::Missing`] when the draft does not have that replica, and those of [`Self::add`].
    pub fn replace(&mut self, replica: Digest, address: &str, key: &SecretKey) -> Result<(), DraftError> {
        let party = self.remove(replica)?;
        self.add(&party, Role::Replica, address, key)
    }

    /// Takes a replica out; gives its party's name.
    ///
    /// # Errors
    /// [`DraftError::Missing`] when the draft does not have it.
    pub fn remove(&mut self, replica: Digest) -> Result<String, DraftError> {
        let has = |party: &&mut Party| party.replicas.iter().any(|known| known.key == replica);
        let party = self.parties.iter_mut().find(has);
        let party = party.ok_or_else(|| missing("it does not have this replica any more"))?;
        party.replicas.retain(|known| known.key != replica);
        Ok(party.name.clone())
    }

    /// The draft in a file; `None` when there is no such file.
    ///
    /// # Errors
    /// [`ConfigError`] says what is wrong and where.
    pub fn read(path: &Path) -> Result<Option<Self>, ConfigError> {
        let name = path.display().to_string();
        match fs::read_to_string(path) {
            Ok(text) => Source { file: &name, text: &text }.parse().map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(ConfigError::of_file(&name, format!("cannot be read: {error}"))),
        }
    }

    /// Writes it, whole or not at all.
    ///
    /// # Errors
    /// [`DraftError::Io`].
    pub fn write(&self, path: &Path) -> Result<(), DraftError> {
        replace_file(path, self.to_string().as_bytes())
            .map_err(|error| DraftError::Io { path: path.display().to_string(), error })
    }

    /// Takes a key in, with the proof that it is there with its holder's will; another one of that role and name leaves.
    ///
    /// # Errors
    /// [`DraftError::Name`] and [`DraftError::Address`].
    pub fn add(&mut self, party: &str, role: Role, name: &str, key: &SecretKey) -> Result<(), DraftError> {
        check_name(party)?;
        match role {
            Role::Owner => {}
            Role::Replica => check_address(name)?,
            Role::Operator => check_name(name)?,
        }
        let raw = Digest::from_bytes(key.public().to_bytes());
        let proof = base16ct::lower::encode_string(key.sign(&statement(party, role, name, raw)).as_bytes());
        let entry = Key { name: name.to_owned(), key: raw, proof };
        let place = self.parties.iter().position(|known| known.name == party).unwrap_or_else(|| {
            let (owner, replicas, operators) = (None, Vec::new(), Vec::new());
            self.parties.push(Party { name: party.to_owned(), owner, replicas, operators });
            self.parties.len() - 1
        });
        let party = &mut self.parties[place];
        let list = match role {
            Role::Owner => {
                party.owner = Some(entry);
                return Ok(());
            }
            Role::Replica => &mut party.replicas,
            Role::Operator => &mut party.operators,
        };
        match list.iter_mut().find(|known| known.name == entry.name || known.key == entry.key) {
            Some(known) => *known = entry,
            None => list.push(entry),
        }
        Ok(())
    }

    /// Takes in that a replica has closed the epoch of this root. What was closed in others leaves.
    pub fn close(&mut self, closing: &Closing, epoch: &VerifiedRoot) {
        self.closed.retain(|known| known.stands_beside(closing, epoch));
        self.closed.push(ClosedText::of(closing));
    }

    /// Takes in times, targets and first policies.
    ///
    /// # Errors
    /// [`DraftError`] when a target has no owner or no agent.
    pub fn set_policies(&mut self, file: &PolicyFile, completion: &Completion) -> Result<(), DraftError> {
        let policies = policy_text(&file.genesis(completion)?);
        if policies.contains("'''") {
            return Err(DraftError::Quotes);
        }
        self.genesis = Some(GenesisText { policies });
        Ok(())
    }

    /// What the cluster will start from.
    ///
    /// # Errors
    /// [`DraftError`] when nobody has given it yet, or it is wrong.
    pub fn genesis(&self) -> Result<Genesis, DraftError> {
        let text =
            self.genesis.as_ref().ok_or_else(|| missing("nobody has given a policy file (--policy)"))?;
        Ok(PolicyFile::parse("the draft's policies", &text.policies)?.genesis(&Completion::default())?)
    }

    /// Whether it is the draft of a root that follows another: what is in force stands in it without proofs.
    #[must_use]
    pub fn is_next(&self) -> bool {
        let keys = |party: &'_ Party| {
            let members = party.replicas.iter().chain(&party.operators).chain(&party.owner);
            members.map(|key| key.proof.is_empty()).collect::<Vec<_>>()
        };
        self.parties.iter().flat_map(keys).any(|is_in_force| is_in_force)
    }

    /// The replicas' addresses, in the root's order.
    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        self.parties.iter().flat_map(|party| &party.replicas).map(|replica| replica.name.as_str())
    }

    /// The root that the owners will sign.
    ///
    /// # Errors
    /// [`DraftError`] says what is missing or wrong.
    pub fn root(&self) -> Result<Root, DraftError> {
        let genesis = self.genesis()?;
        if self.protocol.is_some() || self.standby {
            return Err(missing("the first epoch always agrees by hotstuff-2; a later root can change that"));
        }
        if !self.parameters()?.is_empty() {
            return Err(missing(
                "a first root takes window, series_limit and checkpoint_interval from the policy file",
            ));
        }
        let Members { owners, mut replicas, operators } = self.members(None)?;
        replicas.iter_mut().for_each(|replica| replica.address = None);
        let root = Root {
            v: 1,
            cluster: Digest::ZERO,
            epoch: Epoch::new(1),
            owner_threshold: self.threshold(&owners)?,
            replicas,
            owners,
            operators,
            genesis: genesis.digest(),
            not_after: self.until()?,
            prev: Digest::ZERO,
            rules: None,
            protocol: Protocol::default(),
            parameters: EpochParameters::default(),
            recovery: None,
            standby: false,
        };
        root.check(&genesis)?;
        Ok(root)
    }

    /// The root that would follow the one in force. Who stays keeps the place; who is new takes one that became free, or the next.
    ///
    /// # Errors
    /// [`DraftError`] says what is missing or wrong.
    pub fn next(&self, before: &VerifiedRoot) -> Result<Root, DraftError> {
        let (in_force, committee) = (before.root(), before.committee());
        let Members { owners, replicas, operators } = self.members(Some(in_force))?;
        let rules = self.rules.unwrap_or_else(|| Self::default_rules(in_force.rules));
        Rules::numbered(rules).ok_or(DraftError::Rules(rules))?;
        let replicas = in_places(&in_force.replicas, replicas);
        let root = Root {
            v: 2,
            cluster: committee.cluster(),
            epoch: committee.epoch().next(),
            owner_threshold: self.threshold(&owners)?,
            recovery: recovery(&self.closed, before, &replicas)?,
            replicas,
            owners,
            operators,
            genesis: in_force.genesis,
            not_after: self.until()?,
            prev: committee.root(),
            rules: Some(rules),
            protocol: self.protocol.unwrap_or(in_force.protocol),
            standby: self.standby,
            parameters: self.parameters()?,
        };
        root.check_after(before.before()).map_err(UnsignedRootError::from)?;
        Ok(root)
    }

    fn parameters(&self) -> Result<EpochParameters, DraftError> {
        let Self { window, series_limit, checkpoint_interval, .. } = self;
        if let Some(interval) = checkpoint_interval.filter(|interval| *interval < LEAST_CHECKPOINT_INTERVAL) {
            return Err(DraftError::Interval(interval));
        }
        let window = window.as_ref().map(|window| window.0);
        Ok(EpochParameters { window, series_limit: *series_limit, checkpoint_interval: *checkpoint_interval })
    }

    /// How many owners must sign: those that the draft says, otherwise a quorum.
    fn threshold(&self, owners: &[RootOwner]) -> Result<u32, DraftError> {
        let needed = CommitteeSize::new(owners.len())?.quorum();
        Ok(self.owners_needed.unwrap_or(u32::try_from(needed).unwrap_or(u32::MAX)))
    }

    /// All parties' keys. Those that are not in force in the same role have a proof.
    fn members(&self, in_force: Option<&Root>) -> Result<Members, DraftError> {
        let (mut owners, mut replicas, mut operators) = (Vec::new(), Vec::new(), Vec::new());
        let proven = |party: &str, role, entry: &Key| proven(party, role, entry, in_force);
        for Party { name: party, owner, replicas: own, operators: acting } in &self.parties {
            let owner = owner.as_ref().ok_or_else(|| missing(format!("party {party} has no owner's key")))?;
            proven(party, Role::Owner, owner)?;
            owners.push(RootOwner { name: party.clone(), ed25519: owner.key });
            for replica in own {
                let key = proven(party, Role::Replica, replica)?;
                replicas.push(RootReplica {
                    keyid: key.id(),
                    ed25519: replica.key,
                    owner: party.clone(),
                    address: Some(replica.name.clone()),
                });
            }
            for operator in acting {
                proven(party, Role::Operator, operator)?;
                let (name, ed25519) = (operator.name.clone(), operator.key);
                operators.push(RootOperator { name, ed25519, owner: party.clone() });
            }
        }
        if replicas.is_empty() {
            return Err(missing("no party has added a replica"));
        }
        CommitteeSize::new(replicas.len())?;
        Ok(Members { owners, replicas, operators })
    }

    fn until(&self) -> Result<UnixMillis, DraftError> {
        let day = self.expires.parse::<Date>().ok().and_then(|day| day.to_zoned_datetime(TimeZone::UTC).ok());
        let ms = day.and_then(|day| u64::try_from(day.timestamp().as_millisecond()).ok());
        let ms = ms.ok_or_else(|| {
            missing(format!("expires = {:?} is not a day such as \"2036-12-31\"", self.expires))
        })?;
        Ok(UnixMillis::new(ms))
    }
}

fn missing(what: impl Into<String>) -> DraftError {
    DraftError::Missing(what.into())
}

fn check_name(name: &str) -> Result<(), DraftError> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/:@".contains(&byte);
    let is_name = (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(plain);
    if is_name { Ok(()) } else { Err(DraftError::Name(name.to_owned())) }
}

fn check_address(address: &str) -> Result<(), DraftError> {
    if is_address(address) { Ok(()) } else { Err(DraftError::Address(address.to_owned())) }
}

/// What a key signs: names have no line ends, so no two entries have the same bytes.
fn statement(party: &str, role: Role, name: &str, key: Digest) -> Vec<u8> {
    pae(PROOF_TYPE, format!("{party}\n{role}\n{name}\n{key}").as_bytes())
}

/// Those who stay at their places, and the others where there is room.
fn in_places(before: &[RootReplica], mut now: Vec<RootReplica>) -> Vec<RootReplica> {
    let mut take = |old: &RootReplica| {
        let place = now.iter().position(|replica| replica.ed25519 == old.ed25519)?;
        Some(now.remove(place))
    };
    let mut places: Vec<Option<RootReplica>> = before.iter().map(&mut take).collect();
    let mut new = now.into_iter();
    for free in places.iter_mut().filter(|place| place.is_none()) {
        *free = new.next();
    }
    places.into_iter().flatten().chain(new).collect()
}

/// Whether the root in force names this key for the same party and role.
fn stands_in(in_force: &Root, party: &str, role: Role, key: Digest) -> bool {
    let is_it = |ed25519: &Digest, owner: &str| *ed25519 == key && owner == party;
    match role {
        Role::Owner => in_force.owners.iter().any(|it| is_it(&it.ed25519, &it.name)),
        Role::Replica => in_force.replicas.iter().any(|it| is_it(&it.ed25519, &it.owner)),
        Role::Operator => in_force.operators.iter().any(|it| is_it(&it.ed25519, &it.owner)),
    }
}

/// The key of an entry that its holder has signed, or that is in force.
fn proven(party: &str, role: Role, entry: &Key, in_force: Option<&Root>) -> Result<PublicKey, DraftError> {
    let Key { name, key: raw, proof } = entry;
    let stands = in_force.is_some_and(|root| stands_in(root, party, role, *raw));
    let (party, name) = (party.to_owned(), name.clone());
    let key = match PublicKey::from_bytes(raw.as_bytes()) {
        Ok(key) => key,
        Err(error) => return Err(DraftError::Key { party, role, name, error }),
    };
    let signed = statement(&party, role, &name, *raw);
    let is_proven = signature(proof).is_some_and(|proof| key.verify(&signed, &proof).is_ok());
    if is_proven || stands { Ok(key) } else { Err(DraftError::Unproven { party, role, name }) }
}

/// Parses a signature from 128 lower-case hexadecimal digits.
fn signature(hex: &str) -> Option<Signature> {
    Some(Signature::from_bytes(base16ct::lower::decode_vec(hex).ok()?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::{Completion, Draft, DraftError, PolicyFile, Role};
    use quorate_documents::{
        fixtures::{next_root, owner_keys, seal, verified_root},
        root::{EpochParameters, ROOT_TYPE, Root, VerifiedRoot},
        rules::Rules,
    };
    use quorate_types::{Digest, Millis, SecretKey, UnixMillis};

    const POLICIES: &str = include_str!("../../examples/policies/airflow.toml");

    fn key(seed: u8) -> SecretKey {
        SecretKey::from_seed(&[seed; 32])
    }

    /// Four parties with a replica and an operator each.
    fn complete() -> Draft {
        let mut draft = Draft::new(UnixMillis::new(2_113_000_000_000));
        for (party, seed) in ["acme", "bolt", "core", "dyne"].into_iter().zip((10..).step_by(10)) {
            let address = format!("{party}.example:7100");
            draft.add(party, Role::Replica, &address, &key(seed)).expect("an address");
            draft.add(party, Role::Operator, &format!("ops@{party}"), &key(seed + 1)).expect("a name");
            draft.add(party, Role::Owner, "", &key(seed + 2)).expect("a name");
        }
        let file = PolicyFile::parse("policy.toml", POLICIES).expect("the example is sound");
        let agents = file.targets_without_agent().cloned().map(|target| (target, key(99).public())).collect();
        let completion = Completion { agents, owner: Some("bolt".to_owned()), rules: Rules::NEWEST };
        draft.set_policies(&file, &completion).expect("it is complete");
        draft
    }

    fn read(text: &str) -> Result<Draft, String> {
        let folder = tempfile::tempdir().expect("a folder for the test");
        let path = folder.path().join("draft.toml");
        std::fs::write(&path, text).expect("the folder is writable");
        Draft::read(&path)
            .map(|draft| draft.expect("it is there"))
            .map_err(|error| error.message().to_owned())
    }

    #[test]
    fn a_draft_reads_back_and_gives_every_party_the_same_root() {
        let draft = complete();
        let again = read(&draft.to_string()).expect("it was written");
        assert_eq!(again, draft);
        let root = again.root().expect("it is complete");
        assert_eq!(root.to_bytes(), draft.root().expect("it is complete").to_bytes());
        assert_eq!((root.replicas.len(), root.owners.len(), root.owner_threshold), (4, 4, 3));
        assert_eq!(draft.addresses().next(), Some("acme.example:7100"));
        assert_eq!(root.not_after, UnixMillis::new(2_113_084_800_000), "the midnight that follows");
    }

    #[test]
    fn a_key_takes_the_place_of_the_one_before() {
        let mut draft = complete();
        draft.add("bolt", Role::Replica, "bolt.example:7100", &key(77)).expect("an address");
        let root = draft.root().expect("it is complete");
        assert_eq!(root.replicas[1].keyid, key(77).public().id());
        draft.add("bolt", Role::Replica, "other.example:7100", &key(77)).expect("an address");
        assert_eq!(draft.addresses().nth(1), Some("other.example:7100"));
    }

    #[test]
    fn what_its_holder_did_not_put_there_is_refused_and_what_is_missing_is_named() {
        let text = complete().to_string();
        let (ours, theirs) = (key(12).public(), key(11).public());
        let hex = |key: quorate_types::PublicKey| Digest::from_bytes(key.to_bytes()).to_string();
        let rows = [
            // Someone claims another's key, or changes where a replica is.
            (text.replace(&hex(ours), &hex(theirs)), "has not signed this entry"),
            (
                text.replace("core.example:7100", "evil.example:7100"),
                "party core, replica \"evil.example:7100\"",
            ),
            (text.replace(&hex(ours), &"00".repeat(32)), "small order"),
            (text.replace("owner = {", "# owner = {"), "party acme has no owner's key"),
            (text.split("\n[genesis]").next().unwrap_or_default().to_owned(), "--policy"),
            (text.replace("expires = \"2036", "expires = \"36"), "is not a day"),
            (format!("window = \"1s\"\n{text}"), "from the policy file"),
            (text.replace("[[party]]", "[[party]]\nownr = 1"), "did you mean `owner`?"),
        ];
        for (text, expected) in rows {
            let told = read(&text).and_then(|draft| draft.root().map_err(|error| error.to_string()));
            assert!(told.as_ref().is_err_and(|told| told.contains(expected)), "{expected}: {told:?}");
        }
        let mut draft = complete();
        assert!(matches!(draft.add("a b", Role::Owner, "", &key(1)), Err(DraftError::Name(_))));
        assert!(matches!(draft.add("acme", Role::Replica, "here", &key(1)), Err(DraftError::Address(_))));
        draft.add("acme", Role::Operator, "ada", &key(10)).expect("a name");
        let twice = draft.root().expect_err("a replica's key is an operator's").to_string();
        assert!(twice.contains("a key stands twice"), "{twice}");
    }

    #[test]
    fn in_the_next_root_members_keep_their_places_and_only_newcomers_need_proofs() {
        let before = verified_root();
        let addresses = ["a:1", "b:1", "c:1", "d:1"].map(str::to_owned);
        let mut draft = Draft::of(before.root(), &addresses, UnixMillis::new(2_113_000_000_000));
        assert!(draft.is_next());
        assert_eq!(read(&draft.to_string()), Ok(draft.clone()));
        let keys = |root: &Root| root.replicas.iter().map(|replica| replica.ed25519).collect::<Vec<_>>();
        let mut expected = keys(before.root());
        let next = draft.next(&before).expect("nothing changes");
        assert_eq!((keys(&next), next.rules), (expected.clone(), Some(2)));
        let text = format!("window = \"30s\"\nseries_limit = 500\ncheckpoint_interval = 900\n{draft}");
        let other = read(&text).expect("it can be read");
        assert_eq!(read(&other.to_string()), Ok(other.clone()));
        let parameters = EpochParameters {
            window: Some(Millis::from_secs(30)),
            series_limit: Some(500),
            checkpoint_interval: Some(900),
        };
        assert_eq!(other.next(&before).expect("members are the same").parameters, parameters);

        draft.replace(expected[1], "e:1", &key(50)).expect("it is there");
        assert!(matches!(draft.replace(expected[1], "f:1", &key(51)), Err(DraftError::Missing(_))));
        let hex = |seed| Digest::from_bytes(key(seed).public().to_bytes());
        expected[1] = hex(50);
        assert_eq!(keys(&draft.next(&before).expect("one machine is another")), expected);

        let text = draft.to_string();
        for (text, why) in [
            (text.replace(&hex(50).to_string(), &hex(51).to_string()), "has not signed this entry"),
            (text.replace("rules = 2", "rules = 9"), "rules = 9: this program knows rules 1 to 3"),
            (format!("checkpoint_interval = 9\n{text}"), "checkpoint_interval is 9, and must be at least"),
        ] {
            let refused = read(&text).expect("it can be read").next(&before).expect_err("it is wrong");
            assert!(refused.to_string().contains(why), "{refused}");
        }
    }

    #[test]
    fn a_next_root_keeps_the_rules_in_force_but_leaves_rules_1() {
        let (first, addresses) = (verified_root(), ["a:1", "b:1", "c:1", "d:1"].map(str::to_owned));
        for (in_force, expected) in [(1, 2), (2, 2), (3, 3)] {
            let envelope =
                seal(ROOT_TYPE, Root { rules: Some(in_force), ..next_root() }.to_bytes(), &owner_keys());
            let before = VerifiedRoot::following(first.before(), &envelope).expect("it follows");
            let mut draft = Draft::of(before.root(), &addresses, UnixMillis::new(2_113_000_000_000));
            assert_eq!(draft.rules(), Some(expected));
            draft.rules = None;
            assert_eq!(draft.next(&before).expect("it is complete").rules, Some(expected));
            draft.set_rules(3);
            assert_eq!(draft.next(&before).expect("it is complete").rules, Some(3));
        }
    }
}
