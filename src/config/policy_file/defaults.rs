//! Completes a policy file from the configuration of a running cluster.
//!
//! Invariant: what the file does not mention stays as it is, and a new target or pattern never gets a key that was
//! unbound from those that it joins.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use super::{GenesisDefaults, IncompleteTarget, PolicyFile};
use quorate_documents::{
    genesis::Genesis,
    pattern::{Pattern, base_of},
    policy::{BoundSource, Target},
};
use quorate_types::{PublicKey, TargetId};

/// A target or a pattern of the running cluster. `agent` is its first key: the one in the genesis, which
/// operators may since have replaced. A pattern has a placeholder ID.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Sibling {
    id: TargetId,
    owner: String,
    agent: PublicKey,
}

impl From<&Target> for Sibling {
    fn from(target: &Target) -> Self {
        Self { id: target.id.clone(), owner: target.owner.clone(), agent: target.agent }
    }
}

impl From<&Pattern> for Sibling {
    fn from(pattern: &Pattern) -> Self {
        Self { id: pattern.stand_in_id(), owner: pattern.owner.clone(), agent: pattern.agent }
    }
}

/// The targets and patterns in force that a new one joins.
#[derive(Default)]
struct Siblings {
    all: Vec<Sibling>,
    /// One for each pair of owner and first key.
    distinct: Vec<Sibling>,
}

impl FromIterator<Sibling> for Siblings {
    fn from_iter<I: IntoIterator<Item = Sibling>>(siblings: I) -> Self {
        let all = Vec::from_iter(siblings);
        let mut seen = BTreeSet::new();
        let distinct =
            all.iter().filter(|sibling| seen.insert((&sibling.owner, sibling.agent))).cloned().collect();
        Self { all, distinct }
    }
}

/// Returns the value that all siblings have in common.
fn common_value<T: PartialEq>(siblings: &[Sibling], value: impl Fn(&Sibling) -> T) -> Option<T> {
    let first = value(siblings.first()?);
    siblings.iter().all(|sibling| value(sibling) == first).then_some(first)
}

/// The owner and the key of a target or a pattern in the file, with what can supply them.
struct Entry<'a> {
    id: &'a TargetId,
    owner: &'a mut Option<String>,
    agent: &'a mut Option<PublicKey>,
    /// The same target or pattern in force.
    known: Option<Sibling>,
    /// The targets and patterns in force that it joins.
    siblings: Rc<Siblings>,
}

/// Chooses the agent key for a new target or pattern, from the keys that its `siblings` (the existing targets
/// that it joins) accept now. `bound` has those keys by target, and `written` is the key in the file.
/// Returns `None` if there is no clear choice.
fn current_key(
    written: Option<PublicKey>,
    siblings: &[&Sibling],
    bound: &BTreeMap<TargetId, Vec<PublicKey>>,
) -> Option<PublicKey> {
    let keys_per_sibling = Vec::from_iter(siblings.iter().filter_map(|sibling| bound.get(&sibling.id)));
    // With nothing to compare it with, the file's key is used.
    let Some(candidates) = keys_per_sibling.first() else { return written };
    let is_written_key_accepted =
        written.is_some_and(|key| keys_per_sibling.iter().any(|keys| keys.contains(&key)));
    if is_written_key_accepted {
        return written;
    }
    // Otherwise, look for a key that every sibling accepts.
    let is_accepted_by_all = |key: &PublicKey| keys_per_sibling.iter().all(|keys| keys.contains(key));
    let common_keys = Vec::from_iter(candidates.iter().copied().filter(is_accepted_by_all));
    if let [only] = common_keys[..] {
        return Some(only);
    }
    // Among several keys, one may be a standby agent's, so only the key in the genesis is a safe choice.
    let genesis_key = siblings[0].agent;
    common_keys.contains(&genesis_key).then_some(genesis_key)
}

impl Entry<'_> {
    /// Fills in the owner and agent key that the file omits. An existing entry keeps those that it has in the
    /// cluster. A new one gets those that its siblings (the existing targets that it joins) have in common.
    fn inherit_owner_and_agent(self) {
        let Self { owner, agent, known: existing, siblings, .. } = self;
        // The donors are the targets or patterns in the cluster from which this entry inherits.
        let donors = match existing {
            Some(existing) => {
                // A table has one `agent` for all its rows, but a row that was added after a key rotation has
                // a newer key in the cluster. So if the file's key is one that the table's targets already
                // have, it is no request for a change. Clear it, so that the entry keeps its own key below.
                let is_table_key = siblings.distinct.iter().any(|sibling| Some(sibling.agent) == *agent);
                if is_table_key {
                    *agent = None;
                }
                vec![existing]
            }
            None => siblings.distinct.clone(),
        };
        if owner.is_none() {
            *owner = common_value(&donors, |donor| donor.owner.clone());
        }
        if agent.is_none() {
            *agent = common_value(&donors, |donor| donor.agent);
        }
    }

    /// Returns whether the entry is new, or the file gives it a key other than its first.
    fn needs_bound_keys(&self) -> bool {
        self.known.as_ref().is_none_or(|known| self.agent.is_some_and(|key| key != known.agent))
    }

    /// Returns the siblings whose bound keys decide a new entry's key. `all` are all targets and patterns in force.
    fn key_sources<'a>(&'a self, all: &'a [Sibling]) -> Vec<&'a Sibling> {
        match *self.agent {
            None => self.siblings.all.iter().collect(),
            Some(key) => all.iter().filter(|other| other.agent == key).collect(),
        }
    }

    /// Returns a value that is equal for entries with the same [`Self::key_sources`].
    fn group(&self) -> (Option<PublicKey>, *const Siblings) {
        (*self.agent, Rc::as_ptr(&self.siblings))
    }
}

impl PolicyFile {
    /// Builds the genesis, taking from `known` the timing parameters, owners, agent keys, sources and relays that the
    /// file omits. A new target inherits the owner that the existing targets of its `[[target]]` table share, or else
    /// that of the pattern which covers it. A new pattern inherits from the targets and patterns of the same kind.
    /// The same applies to the agent key.
    ///
    /// # Errors
    /// Returns [`IncompleteTarget`] for the first target that has no owner or no agent key in either the file
    /// or `known`.
    pub fn genesis_with_defaults_from(&self, known: &Genesis) -> Result<Genesis, IncompleteTarget> {
        let mut file = self.clone();
        for entry in file.entries(known) {
            entry.inherit_owner_and_agent();
        }

        let mut genesis =
            file.genesis(&GenesisDefaults { rules: known.rules, ..GenesisDefaults::default() })?;
        if !self.mentions.cycle {
            genesis.parameters = known.parameters;
            // `ha_labels` is also a key of `[cycle]`.
            genesis.governance.ha_labels.clone_from(&known.governance.ha_labels);
        }
        if !self.mentions.relays {
            genesis.relays.clone_from(&known.relays);
        }

        let kept = self.omitted_sources_to_keep(&genesis, known);
        genesis.sources.extend(kept);
        genesis.sources.sort_by(|one, other| one.id.cmp(&other.id));
        Ok(genesis)
    }

    /// Returns the `known` sources that the file's `genesis` omits but that must stay. If the file lists sources, an
    /// omitted one is removed, unless a relay carries it and so needs its owner.
    fn omitted_sources_to_keep(&self, genesis: &Genesis, known: &Genesis) -> Vec<BoundSource> {
        let relayed_sources = BTreeSet::from_iter(genesis.relays.iter().flat_map(|relay| &relay.sources));
        let mut kept = Vec::new();
        for source in &known.sources {
            let is_removed = self.mentions.sources && !relayed_sources.contains(&source.id);
            let is_in_file = genesis.source_owner(&source.id).is_some();
            if !is_removed && !is_in_file {
                kept.push(source.clone());
            }
        }
        kept
    }

    /// Returns the IDs of the targets and patterns in `known` whose current agent keys the caller must fetch
    /// for [`Self::with_bound_keys`].
    #[doc(hidden)]
    #[must_use]
    pub fn key_sources(&self, known: &Genesis) -> BTreeSet<TargetId> {
        let all = all_siblings(known);
        let mut own = self.clone();
        let entries = own.entries(known);
        let mut seen = BTreeSet::new();
        let new = entries.iter().filter(|entry| entry.needs_bound_keys() && seen.insert(entry.group()));
        new.flat_map(|entry| entry.key_sources(&all)).map(|sibling| sibling.id.clone()).collect()
    }

    /// Gives each new target and pattern an agent key that its siblings (the existing targets that it joins)
    /// accept now, because the key in the genesis may have been replaced. `bound` has their current keys.
    ///
    /// # Errors
    /// Returns [`IncompleteTarget`] for the first one whose siblings have no such key in common.
    #[doc(hidden)]
    pub fn with_bound_keys(
        mut self,
        known: &Genesis,
        bound: &BTreeMap<TargetId, Vec<PublicKey>>,
    ) -> Result<Self, IncompleteTarget> {
        if bound.is_empty() {
            return Ok(self);
        }
        let all_existing = all_siblings(known);
        // Entries with the same written key and the same siblings get the same key, so it is cached.
        let mut key_by_group = BTreeMap::new();
        let mut entries = self.entries(known);
        for entry in entries.iter_mut().filter(|entry| entry.needs_bound_keys()) {
            let written_key = *entry.agent;
            let accepted_key = *key_by_group
                .entry(entry.group())
                .or_insert_with(|| current_key(written_key, &entry.key_sources(&all_existing), bound));
            let is_new = entry.known.is_none();
            if is_new {
                *entry.agent = Some(accepted_key.ok_or_else(|| IncompleteTarget::Agent(entry.id.clone()))?);
            } else if accepted_key != written_key {
                // The file names a key that has been replaced. Clear it, so that this existing entry keeps
                // the key that it has in the cluster.
                *entry.agent = None;
            }
        }
        Ok(self)
    }

    /// Returns a note if the cluster has relays or sources that the file leaves as they are by not mentioning
    /// them. If both apply, the note is only about the relays.
    #[doc(hidden)]
    #[must_use]
    pub fn note_on_kept_relays(&self, known: &Genesis) -> Option<String> {
        let key = if !self.mentions.relays && !known.relays.is_empty() {
            "relay"
        } else if !self.mentions.sources && !known.sources.is_empty() {
            "source"
        } else {
            return None;
        };
        Some(format!(
            "the file has no [[{key}]], so the cluster's {key}s stay as they are; `{key} = []` on its first line removes them"
        ))
    }

    /// Returns an entry for each target and pattern of the file, with its siblings: the targets and patterns
    /// in `known` from which it can inherit an owner and an agent key.
    fn entries(&mut self, known: &Genesis) -> Vec<Entry<'_>> {
        let by_table = self.existing_targets_by_table(known);
        let targets = self.targets.iter_mut().map(|target| {
            // A target's siblings are the existing targets of its table, or else the pattern that covers it.
            let siblings = match known.covering_pattern(&target.id) {
                Some(pattern) if by_table[&target.table].all.is_empty() => {
                    Rc::new(Siblings::from_iter([pattern.into()]))
                }
                Some(_) | None => Rc::clone(&by_table[&target.table]),
            };
            let existing = known.target(&target.id).map(Sibling::from);
            Entry {
                id: &target.id,
                owner: &mut target.owner,
                agent: &mut target.agent,
                known: existing,
                siblings,
            }
        });
        let mut entries = Vec::from_iter(targets);

        entries.extend(self.patterns.iter_mut().map(|pattern| {
            let existing = known.pattern(pattern.outline.name()).map(Sibling::from);
            let rows = known.present_targets().map(|(_, target)| Sibling::from(target));
            let others = rows.chain(known.patterns().iter().map(Sibling::from));
            // A pattern's siblings have the same ID prefix, and the same owner if the file names one.
            let is_alike = |other: &Sibling| {
                base_of(other.id.as_str()) == pattern.outline.base()
                    && pattern.owner.as_ref().is_none_or(|owner| *owner == other.owner)
            };
            let siblings = Rc::new(others.filter(is_alike).collect());
            Entry {
                id: &pattern.stand_in,
                owner: &mut pattern.owner,
                agent: &mut pattern.agent,
                known: existing,
                siblings,
            }
        }));
        entries
    }

    /// Returns, for each `[[target]]` table, those of its targets that the cluster already has in `known`.
    fn existing_targets_by_table(&self, known: &Genesis) -> BTreeMap<usize, Rc<Siblings>> {
        let mut existing_rows: BTreeMap<usize, Vec<Sibling>> = BTreeMap::new();
        for target in &self.targets {
            let rows = existing_rows.entry(target.table).or_default();
            if let Some(existing) = known.target(&target.id) {
                rows.push(Sibling::from(existing));
            }
        }
        existing_rows.into_iter().map(|(table, rows)| (table, Rc::new(Siblings::from_iter(rows)))).collect()
    }
}

fn all_siblings(known: &Genesis) -> Vec<Sibling> {
    let targets = known.present_targets().map(|(_, target)| Sibling::from(target));
    known.patterns().iter().map(Sibling::from).chain(targets).collect()
}
