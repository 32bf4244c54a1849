//! Reports which targets each policy template covers, with names, counts and warnings for operators to review
//! before they sign.
//!
//! Invariant: this module never rejects a genesis. The validation of the genesis rejects configurations that
//! cannot run.

use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use quorate_cycle::own_name;
use quorate_documents::{
    genesis::{Genesis, Template, format_truncated_names},
    observation::AttributeValue,
    pattern::Pattern,
    policy::{ActionKind, Policy, PolicyMode, Selector, matches_glob},
};
use quorate_types::{SourceId, TargetId, matches_wildcards};

/// The minimum number of targets that a policy template must newly cover to cause a warning about its growth.
/// The template must also cover at least twice as many targets as before. Smaller additions need no warning,
/// because operators can review them one by one.
const GROWTH_WARNING_MIN_TARGETS: usize = 10;

/// A report of the targets that the policy templates of a genesis cover.
#[derive(Clone, Debug, Default, Serialize)]
pub struct CoverageReport {
    /// The coverage of each template.
    pub templates: Vec<TemplateCoverage>,
    /// Human-readable warnings about likely mistakes.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
pub struct TemplateCoverage {
    policy: String,
    instances: usize,
    in_shadow: usize,
    /// The targets that the template did not cover in the previous genesis. Empty if no previous genesis was
    /// given.
    gained: Vec<TargetId>,
    lost: Vec<TargetId>,
}

impl CoverageReport {
    /// Returns how many targets each policy template covers, with warnings about likely mistakes. Given the
    /// previous genesis, it also lists the targets that each template gains and loses.
    pub fn from_genesis(genesis: &Genesis, before: Option<&Genesis>) -> Self {
        let mut coverage = Self::default();
        for template in genesis.templates() {
            let name = &template.policy.name;
            let covered = covered_targets(genesis, name);
            // Without a previous genesis, nothing counts as gained or lost.
            let covered_before =
                before.map_or_else(|| covered.clone(), |before| covered_targets(before, name));
            let gained: Vec<TargetId> = covered.difference(&covered_before).copied().cloned().collect();
            coverage.warnings.extend(growth_warning(name, covered.len(), covered_before.len(), &gained));
            coverage.warnings.extend(template_warnings(template, genesis));
            coverage.templates.push(TemplateCoverage {
                policy: name.clone(),
                instances: covered.len(),
                in_shadow: count_in_shadow_mode(template, genesis),
                gained,
                lost: covered_before.difference(&covered).copied().cloned().collect(),
            });
        }

        coverage.warnings.extend(overlap_warnings(genesis));
        coverage.warnings.extend(uncarried_sources_warning(genesis));
        coverage.warnings.extend(missing_for_each_warnings(genesis));
        coverage
    }

    /// Removes and returns the warning that a valid setup can also cause, so that `--strict` accepts it.
    pub fn take_note(&mut self, genesis: &Genesis) -> Option<String> {
        let note = uncarried_sources_warning(genesis)?;
        self.warnings.retain(|warning| *warning != note);
        Some(note)
    }

    /// Returns whether there is nothing to show.
    pub const fn is_empty(&self) -> bool {
        self.templates.is_empty() && self.warnings.is_empty()
    }
}

/// Warns if an existing template at least doubles its targets, and gains too many to review one by one.
fn growth_warning(name: &str, count: usize, count_before: usize, gained: &[TargetId]) -> Option<String> {
    let has_doubled = count_before > 0 && gained.len() >= count_before;
    if !has_doubled || gained.len() < GROWTH_WARNING_MIN_TARGETS {
        return None;
    }
    let new = format_truncated_names(gained);
    Some(format!("policy {name} would cover {count} targets instead of {count_before}; new targets: {new}"))
}

/// Counts the template's instances that are in shadow mode, or whose target is.
fn count_in_shadow_mode(template: &Template, genesis: &Genesis) -> usize {
    let instances = &genesis.policies[template.places.clone()];
    let actions = instances.iter().filter_map(|policy| policy.action.as_ref());
    let in_shadow = actions.filter(|action| {
        action.controls.mode == PolicyMode::Shadow
            || genesis.target(&action.target).is_some_and(|target| target.mode == PolicyMode::Shadow)
    });
    in_shadow.count()
}

/// Warns about each pattern that no template covers, and each policy that has placeholders but is no template.
fn missing_for_each_warnings(genesis: &Genesis) -> Vec<String> {
    let mut warnings = Vec::new();
    for pattern in genesis.patterns() {
        if genesis.templates_for(pattern).next().is_none() {
            warnings
                .push(format!("no policy's `for_each` covers the members of the pattern {}", pattern.name()));
        }
    }
    for (policy, _) in genesis.declarations().filter(|(policy, _)| policy.for_each.is_none()) {
        if policy.selectors().into_iter().any(Selector::has_placeholder) {
            warnings.push(format!(
                "policy {} has no `for_each`, so nothing fills in its placeholders",
                policy.name
            ));
        }
    }
    warnings
}

/// Returns a warning if the cluster has relays, and policies name sources that none of them carries.
#[must_use]
pub fn uncarried_sources_warning(genesis: &Genesis) -> Option<String> {
    let uncarried: BTreeSet<&SourceId> = all_selectors(genesis)
        .filter_map(|selector| selector.source.as_ref())
        .filter(|source| !genesis.relays.iter().any(|relay| relay.sources.contains(*source)))
        .collect();
    if genesis.relays.is_empty() || uncarried.is_empty() {
        return None;
    }
    Some(format!(
        "policies read sources that no relay carries: {}; add them to a relay's `sources`, unless they are \
             sent directly to the replicas",
        format_truncated_names(uncarried)
    ))
}

/// Returns the selectors of all declared policies, and those of the targets' `seen` keys.
fn all_selectors(genesis: &Genesis) -> impl Iterator<Item = &Selector> {
    let of_policies = genesis.declarations().flat_map(|(policy, _)| policy.selectors());
    of_policies.chain(genesis.targets.iter().flat_map(|target| &target.seen))
}

/// Returns the sources that the policies of `after` may read, and that only the relays of `before` carry.
#[must_use]
pub fn cut_off_sources<'a>(before: &'a Genesis, after: &Genesis) -> BTreeSet<&'a SourceId> {
    // A selector without a source reads every source.
    let is_read = |source: &&SourceId| {
        all_selectors(after).any(|selector| selector.source.as_ref().is_none_or(|named| named == *source))
    };
    let is_carried = |source: &&SourceId| after.relays.iter().any(|relay| relay.sources.contains(*source));
    before
        .relays
        .iter()
        .flat_map(|relay| &relay.sources)
        .filter(|source| !is_carried(source))
        .filter(is_read)
        .collect()
}

/// Returns the targets of the declared policy with this name.
fn covered_targets<'a>(genesis: &'a Genesis, name: &str) -> BTreeSet<&'a TargetId> {
    match genesis.templates().iter().find(|template| template.policy.name == name) {
        Some(template) => template.targets.iter().map(|index| &genesis.targets[*index].id).collect(),
        None => {
            genesis.policy(name).iter().filter_map(|policy| Some(&policy.action.as_ref()?.target)).collect()
        }
    }
}

/// Returns whether two members of a pattern may have the same name in the metrics that their engine pushes, because
/// no template could confuse them. Only the watcher's gauges are known to have a pool's exact name.
#[must_use]
pub fn allows_shared_metric_names(genesis: &Genesis, pattern: &Pattern) -> bool {
    let exact_name = AttributeValue::Text("{target.pool}".to_owned());
    let is_exact = |selector: &Selector| {
        selector.name.starts_with("quorate_pool_") && selector.attributes.get("pool") == Some(&exact_name)
    };
    let policies = genesis.templates().iter().map(|template| &template.policy);
    policies
        .filter(|policy| policy.for_each.as_ref().is_some_and(|each| pattern.may_overlap(&each.target)))
        .flat_map(Policy::selectors)
        .all(|selector| !selector.has_placeholder() || is_exact(selector))
}

/// Returns warnings about likely mistakes in a template.
fn template_warnings(template: &Template, genesis: &Genesis) -> Vec<String> {
    let Some(each) = &template.policy.for_each else { return Vec::new() };
    let name = &template.policy.name;
    let count = template.targets.len();
    let mut warnings = Vec::new();
    let all: Vec<&TargetId> = genesis.present_targets().map(|(_, target)| &target.id).collect();
    let matched: BTreeSet<&TargetId> =
        all.iter().copied().filter(|id| matches_glob(&each.target, id)).collect();
    // A pattern's members join at run time, so a glob that overlaps a pattern may match targets later.
    let may_get_members = |glob: &str| genesis.patterns().iter().any(|pattern| pattern.may_overlap(glob));
    if count == 0 && !may_get_members(&each.target) {
        let why = why_no_instances(&each.target, &all, matched.len());
        warnings.push(format!("policy {name} has no instances and does nothing: {why}"));
    }

    // A veto protects a target that matches only by its own name.
    let own_names = Vec::from_iter(matched.iter().filter_map(|id| own_name(genesis.target(id)?)));
    let excludes_nothing = |exception: &&String| {
        let matches_id = match TargetId::new(*exception) {
            // A valid ID has no wildcard, so a lookup is enough.
            Ok(id) => matched.contains(&id),
            Err(_) => matched.iter().any(|id| matches_glob(exception, id)),
        };
        !matches_id && !own_names.iter().any(|name| matches_wildcards(exception, name))
    };
    let unused_exceptions = format_truncated_names(
        each.except.iter().filter(|glob| !may_get_members(glob)).filter(excludes_nothing),
    );
    if !unused_exceptions.is_empty() {
        warnings.push(format!(
            "policy {name} has `except` entries that match none of its targets: {unused_exceptions}; \
             an entry must match the full target name"
        ));
    }

    if count > 1 && !instances_differ(&template.policy, genesis) {
        warnings.push(format!(
            "all {count} instances of policy {name} read the same series; use a placeholder such as \
             {{target.name}} to select a separate series for each target"
        ));
    }
    warnings
}

/// Explains why a template has no instances. Its `glob` matches `matched` of the file's targets.
fn why_no_instances(glob: &str, all: &[&TargetId], matched: usize) -> String {
    match (all.len(), matched) {
        (0, _) => "the file has no targets; `quorate targets discover` finds them".to_owned(),
        (targets, 0) => {
            format!("{glob} matches none of the {targets} targets ({})", format_truncated_names(all))
        }
        (_, targets) => {
            format!("`except` excludes all {targets} targets that the `for_each` pattern matches")
        }
    }
}

/// Returns whether a template's instances read different data: it uses a placeholder, or each instance depends
/// on its own instance of another template.
fn instances_differ(template: &Policy, genesis: &Genesis) -> bool {
    // `Genesis::policy` finds only single policies, so a name that it does not find is a template's.
    let is_other_template = |other: &str| other != template.name && genesis.policy(other).is_none();
    template.policy_dependencies().any(is_other_template)
        || template.selectors().into_iter().any(Selector::has_placeholder)
}

/// Returns a warning for each set of policies that change the same targets, if at least one of them is a
/// template. There is none if all belong to one group, which is the part of their names before the first dot.
fn overlap_warnings(genesis: &Genesis) -> Vec<String> {
    let declared: Vec<_> = genesis.declarations().collect();
    let policy_at = |index: &usize| {
        let (policy, _) = declared[*index];
        policy
    };
    // The key is a set of competing policies, by their positions in `declared`. Each set gets one warning.
    let mut targets_by_rivals: BTreeMap<BTreeSet<usize>, Vec<&TargetId>> = BTreeMap::new();
    for (target, policies) in changing_policies_by_target(genesis) {
        // The policies of one group, such as `pool-size.up` and `pool-size.down`, are meant to share targets.
        let groups =
            BTreeSet::from_iter(policies.iter().map(|index| policy_at(index).name.split('.').next()));
        let includes_template = policies.iter().any(|index| policy_at(index).for_each.is_some());
        if groups.len() > 1 && includes_template {
            targets_by_rivals.entry(policies).or_default().push(target);
        }
    }

    let mut warnings = Vec::new();
    for (policies, targets) in targets_by_rivals {
        let policies = format_truncated_names(policies.iter().map(|index| &policy_at(index).name));
        warnings.push(format!(
            "policies {policies} share {} of their targets ({}); a target gets one plan at a time, and \
                 the policies are tried in the order listed here",
            targets.len(),
            format_truncated_names(targets)
        ));
    }
    warnings
}

/// Returns the policies that compete to change each target, by their positions in `Genesis::declarations`.
fn changing_policies_by_target(genesis: &Genesis) -> BTreeMap<&TargetId, BTreeSet<usize>> {
    let mut by_target: BTreeMap<&TargetId, BTreeSet<usize>> = BTreeMap::new();
    for (index, (policy, instances)) in genesis.declarations().enumerate() {
        // A calendar's bound limits the other policies on its target, and does not compete with them.
        if policy.calendar_bound().is_some() && genesis.rules.calendars_set_bounds() {
            continue;
        }
        let actions = genesis.policies[instances].iter().filter_map(|policy| policy.action.as_ref());
        // Notifications do not change a target, so they cannot conflict.
        for action in actions.filter(|action| action.change != ActionKind::Notify) {
            by_target.entry(&action.target).or_default().insert(index);
        }
    }
    by_target
}

impl fmt::Display for TemplateCoverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { policy, instances, in_shadow, gained, lost } = self;
        let noun = if *instances == 1 { "target" } else { "targets" };
        write!(f, "policy {policy} covers {instances} {noun}")?;
        if *in_shadow > 0 {
            write!(f, ", {in_shadow} in shadow mode")?;
        }
        for (change, targets) in [("new", gained), ("gone", lost)] {
            if !targets.is_empty() {
                write!(f, "; {} {change} ({})", targets.len(), format_truncated_names(targets))?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for CoverageReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let warnings = self.warnings.iter().map(|warning| format!("warning: {warning}"));
        let lines: Vec<String> = self.templates.iter().map(ToString::to_string).chain(warnings).collect();
        f.write_str(&lines.join("\n"))
    }
}
