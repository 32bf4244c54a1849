//! Selects the policy instances that an explanation shows. A cycle may have thousands of instances, but a
//! plan concerns only one target.
//!
//! Invariant: a policy without `for_each` is always shown, and every instance is either shown or counted.

use serde::Serialize;
use std::{collections::BTreeSet, fmt};

use quorate_documents::{
    genesis::Genesis,
    policy::{Policy, matches_glob, split_instance_name},
};
use quorate_plan::{PlanningReport, PolicyDecision};

/// The number of instances of one policy template that a plan's explanation omits.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "instances")]
pub(super) struct OmittedInstances {
    policy: String,
    left_out: usize,
    /// The number of omitted instances that have no finding.
    quiet: usize,
}

/// Returns the indices of the policy instances to omit from an explanation, and their number for each policy
/// template.
///
/// An instance is shown if its target matches `pattern`. Without a pattern, an instance is shown if it has
/// the same target as the policy named by `meant`. If neither is given, the instances that have a finding are
/// shown.
pub(super) fn select_instances_to_omit(
    genesis: &Genesis,
    report: &PlanningReport,
    pattern: Option<&str>,
    meant: Option<&Policy>,
) -> (BTreeSet<usize>, Vec<OmittedInstances>) {
    let own = meant.and_then(|policy| Some(split_instance_name(&policy.name)?.1));
    let pattern = pattern.or(own).or_else(|| Some(meant?.action.as_ref()?.target.as_str()));
    let is_quiet = |index: &usize| matches!(report.policies[*index].decision, PolicyDecision::Quiet { .. });
    let mut all = BTreeSet::new();
    let mut reported = Vec::new();
    for template in genesis.templates() {
        let hidden = template.places.clone().zip(&template.targets).filter(|(index, target)| {
            pattern.map_or_else(
                || is_quiet(index),
                |pattern| !matches_glob(pattern, &genesis.targets[**target].id),
            )
        });
        let hidden: Vec<usize> = hidden.map(|(index, _)| index).collect();
        if !hidden.is_empty() {
            let quiet = hidden.iter().copied().filter(is_quiet).count();
            reported.push(OmittedInstances {
                policy: template.policy.name.clone(),
                left_out: hidden.len(),
                quiet,
            });
        }
        all.extend(hidden);
    }
    (all, reported)
}

impl fmt::Display for OmittedInstances {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { policy, left_out, quiet } = self;
        write!(
            f,
            "policy {policy}: {left_out} more instances are not shown, {quiet} of them without a \
                 symptom; use --target PATTERN to show the instances for specific targets"
        )
    }
}
