//! The policy file, in which operators define timing parameters, targets and policies. It contains no
//! addresses and no secrets.
//!
//! Target owners and agents' public keys can be set in the file or supplied when the cluster is created.
//! Invariant: a [`PolicyFile`] is valid input for the planner, except that owners and agent keys may be
//! missing.

mod action;
mod advice;
mod calendar;
mod candidate;
mod condition;
mod conservation;
mod controls;
mod cycle;
mod defaults;
mod detection;
mod each;
mod experimental;
mod expression;
mod failing;
mod fallback;
mod fields;
mod governance;
mod limit;
mod notes;
mod opposition;
mod pattern;
mod policy;
mod proposal;
mod scaling;
mod tables;
mod target;
mod text;
mod trust;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

pub use self::advice::warnings_under_rules;
use self::pattern::FilePattern;
pub use self::proposal::{DiscoveredState, DiscoveryProposal, EngineListing};
use self::target::FileTarget;
use self::text::PolicyFileText;
pub(crate) use self::{calendar::DAY_NAMES, each::ROW_KEYS};
pub use quorate_documents::pattern::MetricLabel;
use quorate_documents::{
    genesis::{Genesis, Parameters},
    governance::Governance,
    pattern::{Pattern, display_name},
    policy::{IfWorse, Policy, Selector},
    rules::Rules,
};
use quorate_runtime::config_file::{ConfigError, ConfigText};
use quorate_types::{PublicKey, TargetId};

/// The maximum number of targets in a file. It is five times the number that `for_each` can cover.
const MAX_FILE_TARGETS: usize = 5 * quorate_documents::genesis::MAX_INSTANCES;

/// A validated policy file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyFile {
    /// The rules that the file specifies, if any.
    rules: Option<Rules>,
    /// The genesis of the file, with placeholders for missing owners and keys. It uses the newest rules if
    /// the file specifies none.
    outline: Box<Genesis>,
    mentions: MentionedTables,
    /// The timing parameters as rules version 1 interprets them. That version has different defaults for
    /// omitted keys.
    rules_1_parameters: Box<Parameters>,
    targets: Vec<FileTarget>,
    patterns: Vec<FilePattern>,
    /// The policies that keep added capacity only because rules 4 make that the default.
    keep_by_default: BTreeSet<String>,
}

/// Which optional tables a file has. A running cluster keeps its settings for the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MentionedTables {
    cycle: bool,
    sources: bool,
    relays: bool,
}

/// The reason why a target cannot be included in a genesis.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IncompleteTarget {
    #[error("target {} has no agent: its key is missing or was replaced; set `agent` in the policy file to the current public key", display_name(.0))]
    Agent(TargetId),
    #[error("target {} has no owner: set `owner` to the name of one of the root's owners", display_name(.0))]
    Owner(TargetId),
}

/// Default values for the settings that a policy file omits. They never override the file.
#[derive(Clone, Debug, Default)]
pub struct GenesisDefaults {
    /// The agent key for each of [`PolicyFile::targets_without_agent`].
    pub agents: BTreeMap<TargetId, PublicKey>,
    /// The owner of the targets that specify none.
    pub owner: Option<String>,
    /// The rules version to use if the policy file specifies none. Use version 1 when reading the genesis of
    /// an existing cluster.
    pub rules: Rules,
}

impl PolicyFile {
    /// Reads and validates a policy file.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let file = path.display().to_string();
        let text = quorate_runtime::text_file::read(path)
            .map_err(|error| ConfigError::for_whole_file(&file, format!("cannot be read: {error}")))?;
        Self::parse(&file, &text)
    }

    /// Parses and validates the text of a policy file. `file` is the name to show in errors.
    pub fn parse(file: &str, text: &str) -> Result<Self, ConfigError> {
        let source = ConfigText { file, text };
        // Reject a huge file before the slow parse.
        check_target_count(file, Self::count_target_tables(text))?;
        let parsed = source.parse::<PolicyFileText>()?;
        // Check the count first, because some checks compare every policy with every other.
        let count = parsed.policy.len() + parsed.conservation.len();
        if count > quorate_documents::genesis::MAX_POLICIES {
            let most = quorate_documents::genesis::MAX_POLICIES;
            let message = format!(
                "the file has {count} policies, but at most {most} are allowed; use `for_each` to apply one policy to many targets"
            );
            return Err(ConfigError::for_whole_file(file, message));
        }
        // Count again, because a table with `each` defines several targets.
        let targets = parsed.target.iter().map(|table| table.get_ref().target_count()).sum();
        check_target_count(file, targets)?;
        parsed.into_policy_file(source)
    }

    /// Counts the `[[target]]` tables without parsing the text, which takes seconds for a huge file.
    #[doc(hidden)]
    #[must_use]
    pub fn count_target_tables(text: &str) -> usize {
        text.lines().filter(|line| line.trim_start().starts_with("[[target]]")).count()
    }

    /// Returns the timing parameters and limits of the control cycle.
    #[must_use]
    pub const fn parameters(&self) -> &Parameters {
        &self.outline.parameters
    }

    /// Returns the policies and template instances in the order in which they are tried.
    #[must_use]
    pub fn policies(&self) -> &[Policy] {
        &self.outline.policies
    }

    /// Returns the file's genesis, for inspection only. Its owners and agent keys are placeholders.
    #[doc(hidden)]
    pub const fn placeholder_genesis(&self) -> &Genesis {
        &self.outline
    }

    /// Returns the target IDs in sorted order.
    pub fn targets(&self) -> impl Iterator<Item = &TargetId> {
        self.targets.iter().map(|target| &target.id)
    }

    /// Returns each target that has a `seen` key, with the selectors in that key. They select the series that
    /// report the target's actual state.
    pub fn state_series_selectors(&self) -> impl Iterator<Item = (&TargetId, &[Selector])> {
        let targets = self.targets.iter().filter(|target| !target.seen.is_empty());
        targets.map(|target| (&target.id, target.seen.as_slice()))
    }

    /// Returns the targets that have no agent key in the file, and a name that stands for each such pattern.
    pub fn targets_without_agent(&self) -> impl Iterator<Item = &TargetId> {
        let patterns = self.patterns.iter().filter(|pattern| pattern.agent.is_none());
        let targets = self.targets.iter().filter(|target| target.agent.is_none());
        targets.map(|target| &target.id).chain(patterns.map(|pattern| &pattern.stand_in))
    }

    /// Builds the genesis. `completion` supplies the owners and agent keys that the file omits.
    ///
    /// # Errors
    /// Returns [`IncompleteTarget`] for the first target that has no owner or no agent key.
    pub fn genesis(&self, completion: &GenesisDefaults) -> Result<Genesis, IncompleteTarget> {
        let owner_and_agent = |id: &TargetId, owner: &Option<String>, agent: Option<PublicKey>| {
            let agent = agent.or_else(|| completion.agents.get(id).copied());
            let owner = owner.clone().or_else(|| completion.owner.clone());
            let owner = owner.ok_or_else(|| IncompleteTarget::Owner(id.clone()))?;
            Ok((owner, agent.ok_or_else(|| IncompleteTarget::Agent(id.clone()))?))
        };
        let targets = self.targets.iter().map(|target| {
            owner_and_agent(&target.id, &target.owner, target.agent)
                .map(|(owner, agent)| target.to_target(owner, agent))
        });
        let patterns = self.patterns.iter().map(|pattern| {
            let (owner, agent) = owner_and_agent(&pattern.stand_in, &pattern.owner, pattern.agent)?;
            Ok(Pattern { owner, agent, ..pattern.outline.clone() })
        });
        let rules = self.rules.unwrap_or(completion.rules);
        let genesis = Genesis {
            rules,
            // Rules 1 have other defaults for omitted timing keys, so the file was parsed both ways.
            parameters: if rules.has_fixed_default_grace() {
                *self.parameters()
            } else {
                *self.rules_1_parameters
            },
            targets: targets.collect::<Result<_, _>>()?,
            governance: Governance {
                patterns: patterns.collect::<Result<_, _>>()?,
                ..self.outline.governance.clone()
            },
            ..Genesis::clone(&self.outline)
        };
        // Parsing gave `if_worse = "keep"` to policies that add capacity. Older rules roll back by default.
        Ok(if rules.keeps_added_capacity() { genesis } else { self.with_earlier_defaults(genesis) })
    }

    /// Gives the policies the default of `if_worse` that rules 1 to 3 have.
    fn with_earlier_defaults(&self, genesis: Genesis) -> Genesis {
        let mut policies = genesis.declared_policies();
        let defaulted = policies.iter_mut().filter(|policy| self.keep_by_default.contains(&policy.name));
        for action in defaulted.filter_map(|policy| policy.action.as_mut()) {
            action.controls.if_worse = IfWorse::Rollback;
        }
        genesis.with_policies(&policies).expect("`if_worse` does not change the set of instances")
    }
}

fn check_target_count(file: &str, count: usize) -> Result<(), ConfigError> {
    if count <= MAX_FILE_TARGETS {
        return Ok(());
    }
    let message = format!(
        "the file has {count} targets, but at most {MAX_FILE_TARGETS} are allowed; divide them among several clusters"
    );
    Err(ConfigError::for_whole_file(file, message))
}

#[cfg(test)]
mod tests;
