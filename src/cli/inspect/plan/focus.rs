//! Which instances an explanation shows: a cycle may have thousands, and a plan concerns one target.
//!
//! Invariant: a policy without `for_each` is always shown, and every instance is shown or counted.

use serde::Serialize;
use std::{collections::BTreeSet, fmt};

use quorate_documents::{
    genesis::Genesis,
    policy::{Policy, matches, split_instance_name},
};
use quorate_plan::{Decision, PlanningReport};

/// The instances of one template that are not shown.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "instances")]
pub(super) struct LeftOut {
    policy: String,
    left_out: usize,
    /// How many of those found nothing.
    quiet: usize,
}

/// The places of the instances that are not shown, and what is said of them instead. Shown are those whose targets match the
/// pattern, or else those for the target of the policy that is `meant`, or else those that found something.
pub(super) fn left_out(
    genesis: &Genesis,
    report: &PlanningReport,
    pattern: Option<&str>,
    meant: Option<&Policy>,
) -> (BTreeSet<usize>, Vec<LeftOut>) {
    let own = meant.and_then(|policy| Some(split_instance_name(&policy.name)?.1));
    let pattern = pattern.or(own).or_else(|| Some(meant?.action.as_ref()?.target.as_str()));
    let is_quiet = |place: &usize| matches!(report.policies[*place].decision, Decision::Quiet { .. });
    let (mut all, mut told) = (BTreeSet::new(), Vec::new());
    for template in genesis.templates() {
        let hidden = template.places.clone().zip(&template.targets).filter(|(place, target)| {
            pattern
                .map_or_else(|| is_quiet(place), |pattern| !matches(pattern, &genesis.targets[**target].id))
        });
        let hidden: Vec<usize> = hidden.map(|(place, _)| place).collect();
        if !hidden.is_empty() {
            let quiet = hidden.iter().copied().filter(is_quiet).count();
            told.push(LeftOut { policy: template.policy.name.clone(), left_out: hidden.len(), quiet });
        }
        all.extend(hidden);
    }
    (all, told)
}

impl fmt::Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { policy, left_out, quiet } = self;
        write!(
            f,
            "policy {policy}: {left_out} more instances, {quiet} of them quiet; --target PATTERN shows them"
        )
    }
}
