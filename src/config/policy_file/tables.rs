//! Validates all tables of a parsed policy file, and combines them into a [`PolicyFile`].
//!
//! It checks the references between tables. Each kind of table has its own module for its keys.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use toml::Spanned;

use super::{
    MentionedTables, PolicyFile,
    action::KnownTargets,
    cycle::{check_cycle, check_rules},
    each, expression,
    fields::placeholder_key,
    governance, pattern,
    text::{ConservationText, PolicyFileText, PolicyText, RelayText},
    trust,
};
use quorate_documents::{
    genesis::{Genesis, GenesisError, Parameters},
    policy::Policy,
    rules::Rules,
};
use quorate_runtime::config_file::{ConfigError, ConfigText};

impl PolicyFileText {
    const fn mentioned_tables(&self) -> MentionedTables {
        MentionedTables {
            cycle: self.cycle.is_some(),
            sources: self.source.is_some(),
            relays: self.relay.is_some(),
        }
    }

    /// Validates each table, and then the file as a whole by building a genesis from it.
    pub(super) fn into_policy_file(self, source: ConfigText<'_>) -> Result<PolicyFile, ConfigError> {
        let rules = self.cycle.as_ref().and_then(|cycle| cycle.get_ref().rules.clone());
        let rules = rules.map(|number| check_rules(&number, source)).transpose()?;
        let parameters = check_cycle(self.cycle.as_ref(), rules.unwrap_or(Rules::NEWEST), source)?;
        // Rules 1 have other defaults, and the rules may not be known until the genesis is built.
        let rules_1_parameters = Box::new(check_cycle(self.cycle.as_ref(), Rules::OLDEST, source)?);

        let (mut governance, locations) = governance::check_governance(&self, source)?;
        let mentions = self.mentioned_tables();
        let patterns = pattern::check_patterns(self.pattern, source)?;
        governance.patterns = patterns.iter().map(|pattern| pattern.outline.clone()).collect();
        let targets = each::check_targets(self.target, source)?;
        let sources = trust::check_sources(self.source.unwrap_or_default(), source)?;
        let known = KnownTargets { rows: &targets, patterns: &governance.patterns };
        let CheckedPolicies { policies, names, keep_by_default } = check_policies(
            self.policy,
            self.conservation,
            known,
            rules.unwrap_or(Rules::NEWEST),
            &parameters,
            source,
        )?;

        // Build the outline: a genesis with placeholders for all owners and agent keys. Those may still be
        // missing, and validation does not depend on them.
        let any_key = placeholder_key();
        let placeholder_targets =
            targets.iter().map(|target| target.to_target("owner".to_owned(), any_key)).collect();
        let relays = trust::sorted_relays(self.relay.as_deref().unwrap_or_default());
        let locate =
            |error: GenesisError| match locate_error(&error, &names, self.relay.as_deref(), &locations) {
                Some(span) => source.error(span, error.to_string()),
                None => ConfigError::for_whole_file(source.file, error.to_string()),
            };
        let without_policies =
            Genesis::new(rules.unwrap_or(Rules::NEWEST), parameters, placeholder_targets, sources);
        let outline = Box::new(
            Genesis { relays, governance, ..without_policies }.with_policies(&policies).map_err(locate)?,
        );
        outline.check().map_err(locate)?;
        Ok(PolicyFile { rules, outline, mentions, rules_1_parameters, targets, patterns, keep_by_default })
    }
}

/// The policies of a file, including its conservation checks.
struct CheckedPolicies {
    policies: Vec<Policy>,
    /// The location of each policy's name.
    names: BTreeMap<String, Range<usize>>,
    /// The policies that keep added capacity only because rules 4 make that the default.
    keep_by_default: BTreeSet<String>,
}

/// Validates the `[[policy]]` and `[[conservation]]` tables, and the references between them.
fn check_policies(
    tables: Vec<Spanned<PolicyText>>,
    conservation_tables: Vec<Spanned<ConservationText>>,
    known: KnownTargets<'_>,
    rules: Rules,
    parameters: &Parameters,
    source: ConfigText<'_>,
) -> Result<CheckedPolicies, ConfigError> {
    let mut policies = Vec::new();
    let mut names = BTreeMap::new();
    let mut keep_by_default = BTreeSet::new();
    // A policy may refer to a later one, so references are checked last. These locations are for their errors.
    let mut witness_keys = Vec::new(); // A policy's index, and the location of its `witness` key.
    let mut step_offsets = Vec::new(); // For each policy, the file offsets of its expression's steps.
    for table in tables {
        let whole = table.span();
        let text = table.into_inner();
        let name = &text.name;
        if names.insert(name.get_ref().clone(), name.span()).is_some() {
            let message = format!("policy {} appears twice", name.get_ref());
            return Err(source.error(name.span(), message));
        }
        let then = text.then.as_ref().map(Spanned::get_ref);
        if let Some(witness) = then.and_then(|then| then.witness.as_ref()) {
            witness_keys.push((policies.len(), witness.span()));
        }
        let omits_if_worse = then.is_some_and(|then| then.if_worse.is_none());
        let (mut policy, steps) = text.into_policy(whole, known, parameters, source)?;
        // Under rules 4, a policy that adds capacity keeps it by default. Record which policies got that
        // default, so that it can be undone if the cluster turns out to have older rules.
        if omits_if_worse && rules.keeps_added_capacity() {
            let was_defaulted = known.keep_added_capacity(&mut policy);
            if was_defaulted {
                keep_by_default.insert(policy.name.clone());
            }
        }
        let brakes = policy.brake_policies();
        policies.push(policy);
        step_offsets.push(steps);
        // A goal with a brake generates policies that must follow it. They have no text, and so no offsets.
        for brake in brakes {
            policies.push(brake);
            step_offsets.push(Vec::new());
        }
    }
    for table in conservation_tables {
        let text = table.into_inner();
        let name = &text.name;
        if names.insert(name.get_ref().clone(), name.span()).is_some() {
            let message = format!("{} is already the name of a policy or another check", name.get_ref());
            return Err(source.error(name.span(), message));
        }
        policies.push(text.into_policy(parameters, source)?);
    }

    expression::resolve_policy_references(&mut policies, &step_offsets, source)?;
    for (index, written) in witness_keys {
        trust::check_witnesses(&policies[index], &written, &policies, source)?;
    }
    Ok(CheckedPolicies { policies, names, keep_by_default })
}

/// Returns the byte range in the file to which an error refers, or `None` if it has no known location.
/// `names` has the ranges of the policies' names, and `locations` those of other named tables.
fn locate_error(
    error: &GenesisError,
    names: &BTreeMap<String, Range<usize>>,
    relays: Option<&[RelayText]>,
    locations: &governance::NameLocations,
) -> Option<Range<usize>> {
    if let GenesisError::Instances { name, .. } = error {
        names.get(name).cloned()
    } else if let GenesisError::Relay { name, .. } = error {
        // If the name is a duplicate, its last use is the one at fault.
        relays?.iter().map(|relay| &relay.name).rfind(|written| name == written.get_ref()).map(Spanned::span)
    } else if let GenesisError::Governance(error) = error {
        locations.find(error)
    } else {
        None
    }
}
