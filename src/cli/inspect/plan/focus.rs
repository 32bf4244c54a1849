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
/// the same target as the `selected` policy. If neither is given, the instances that have a finding are
/// shown.
pub(super) fn select_instances_to_omit(
    genesis: &Genesis,
    report: &PlanningReport,
    pattern: Option<&str>,
    selected: Option<&Policy>,
) -> (BTreeSet<usize>, Vec<OmittedInstances>) {
    let pattern = pattern.or_else(|| selected.and_then(target_of));
    // A policy is quiet if it has no finding.
    let is_quiet = |index: usize| matches!(report.policies[index].decision, PolicyDecision::Quiet { .. });
    let mut omitted = BTreeSet::new();
    let mut counts = Vec::new();
    for template in genesis.templates() {
        let mut left_out = 0;
        let mut quiet = 0;
        let policy_indices = template.places.clone();
        for (index, target_index) in policy_indices.zip(&template.targets) {
            let is_shown = match pattern {
                Some(pattern) => matches_glob(pattern, &genesis.targets[*target_index].id),
                None => !is_quiet(index),
            };
            if !is_shown {
                omitted.insert(index);
                left_out += 1;
                quiet += usize::from(is_quiet(index));
            }
        }
        if left_out > 0 {
            counts.push(OmittedInstances { policy: template.policy.name.clone(), left_out, quiet });
        }
    }
    (omitted, counts)
}

/// Returns the target in an instance's name, or else the target of the policy's action.
fn target_of(policy: &Policy) -> Option<&str> {
    match split_instance_name(&policy.name) {
        Some((_, target)) => Some(target),
        None => policy.action.as_ref().map(|action| action.target.as_str()),
    }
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
