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
    policy::Target,
};
use quorate_types::{PublicKey, TargetId};

/// A target or a pattern in force, with its first key. A pattern has the name of its stand-in.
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
fn shared<T: PartialEq>(siblings: &[Sibling], value: impl Fn(&Sibling) -> T) -> Option<T> {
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

/// Returns the key for a new target or pattern, for which the file has the key `written`. Returns `None` if there are
/// siblings but no key is bound to all of them, or if several could succeed their first key: one may be a standby's.
fn current_key(
    written: Option<PublicKey>,
    siblings: &[&Sibling],
    bound: &BTreeMap<TargetId, Vec<PublicKey>>,
) -> Option<PublicKey> {
    let keys = Vec::from_iter(siblings.iter().filter_map(|sibling| bound.get(&sibling.id)));
    if keys.is_empty() || written.is_some_and(|key| keys.iter().any(|keys| keys.contains(&key))) {
        return written;
    }
    let common =
        Vec::from_iter(keys[0].iter().copied().filter(|key| keys.iter().all(|keys| keys.contains(key))));
    if let [only] = common[..] {
        return Some(only);
    }
    common.into_iter().find(|key| *key == siblings[0].agent)
}

impl Entry<'_> {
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
        let mut own = self.clone();
        for Entry { owner, agent, known, siblings, .. } in own.entries(known) {
            // A table's `agent` is the first key of its oldest rows. Rows that were added after a new key have that one.
            agent.take_if(|key| {
                known.is_some() && siblings.distinct.iter().any(|sibling| sibling.agent == *key)
            });
            let sources = known.map_or_else(|| siblings.distinct.clone(), |known| vec![known]);
            *owner = owner.take().or_else(|| shared(&sources, |sibling| sibling.owner.clone()));
            *agent = agent.or_else(|| shared(&sources, |sibling| sibling.agent));
        }
        let mut genesis =
            own.genesis(&GenesisDefaults { rules: known.rules, ..GenesisDefaults::default() })?;
        if !self.mentions.cycle {
            genesis.parameters = known.parameters;
            genesis.governance.ha_labels.clone_from(&known.governance.ha_labels);
        }
        if !self.mentions.relays {
            genesis.relays.clone_from(&known.relays);
        }
        let carried = BTreeSet::from_iter(genesis.relays.iter().flat_map(|relay| &relay.sources));
        let kept =
            known.sources.iter().filter(|source| !self.mentions.sources || carried.contains(&source.id));
        let kept = Vec::from_iter(kept.filter(|source| genesis.source_owner(&source.id).is_none()).cloned());
        genesis.sources.extend(kept);
        genesis.sources.sort_by(|one, other| one.id.cmp(&other.id));
        Ok(genesis)
    }

    /// Returns the targets and patterns' stand-ins in `known` whose bound keys [`Self::with_bound_keys`] needs.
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

    /// Gives each new target and pattern a key that is bound to its siblings now, in place of their first key.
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
        let all = all_siblings(known);
        let mut keys = BTreeMap::new();
        let mut entries = self.entries(known);
        for entry in entries.iter_mut().filter(|entry| entry.needs_bound_keys()) {
            let key = *keys
                .entry(entry.group())
                .or_insert_with(|| current_key(*entry.agent, &entry.key_sources(&all), bound));
            if entry.known.is_none() {
                *entry.agent = Some(key.ok_or_else(|| IncompleteTarget::Agent(entry.id.clone()))?);
            } else if key != *entry.agent {
                // The file has a replaced key, so the entry got its successor when it was added.
                *entry.agent = None;
            }
        }
        Ok(self)
    }

    /// Returns a note if the cluster has relays or sources that the file leaves as they are by not mentioning them.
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

    /// Returns an entry for each target and pattern of the file, with its siblings in `known`.
    fn entries(&mut self, known: &Genesis) -> Vec<Entry<'_>> {
        let mut rows: BTreeMap<usize, Vec<Sibling>> = BTreeMap::new();
        for target in &self.targets {
            rows.entry(target.table).or_default().extend(known.target(&target.id).map(Sibling::from));
        }
        let by_table = BTreeMap::from_iter(
            rows.into_iter().map(|(table, rows)| (table, Rc::new(Siblings::from_iter(rows)))),
        );
        let targets = self.targets.iter_mut().map(|target| {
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
}

fn all_siblings(known: &Genesis) -> Vec<Sibling> {
    let targets = known.present_targets().map(|(_, target)| Sibling::from(target));
    known.patterns().iter().map(Sibling::from).chain(targets).collect()
}
