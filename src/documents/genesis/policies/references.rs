//! The references between policies: witnesses, and the `found()` calls in expressions. This module validates
//! them, and finds the policies that exist only to be referred to.

use std::collections::BTreeSet;

use crate::{
    genesis::{Genesis, GenesisError},
    policy::{Condition, Policy, PolicyAction},
};

/// The maximum number of witnesses of one policy: other policies that must also have a finding before it
/// acts. Each additional witness only makes the policy less likely to act.
pub const MAX_WITNESSES: usize = 8;

impl Genesis {
    /// Returns the policies without an action or a page that only serve as input to others (since rules
    /// version 4): the witnesses of goals, and the policies that a paging expression refers to. Their
    /// condition can hold in a healthy system, as when a goal shrinks an idle pool, so it is no symptom.
    #[doc(hidden)]
    #[must_use]
    pub fn goal_witnesses(&self) -> BTreeSet<&str> {
        let has_rules_4 = self.rules.counts_failures_in_a_row();
        let mut input_names = self.page_inputs(&self.policies);
        for policy in &self.policies {
            if has_rules_4
                && matches!(policy.condition, Condition::Goal(_))
                && let Some(action) = &policy.action
            {
                input_names.extend(action.witnesses.iter().map(String::as_str));
            }
        }
        let inputs = input_names.into_iter().filter_map(|name| self.policy(name));
        inputs.filter(|input| self.only_reports(input)).map(|input| input.name.as_str()).collect()
    }

    /// Returns the policy names that appear as `found('NAME')` in the expressions of those `policies` that
    /// have `page = true`. The result is empty before rules 4, which introduced pages.
    #[doc(hidden)]
    #[must_use]
    pub fn page_inputs<'a>(&self, policies: &'a [Policy]) -> Vec<&'a str> {
        let has_rules_4 = self.rules.counts_failures_in_a_row();
        let mut names = Vec::new();
        for policy in policies {
            if let Condition::Expression { expression, .. } = &policy.condition
                && has_rules_4
                && self.governance.asks_for_page(&policy.name)
            {
                names.extend(expression.referenced_policies().map(|(_, name)| name));
            }
        }
        names
    }

    /// Iterates over the policies whose symptom reaches a person only as a finding.
    #[doc(hidden)]
    pub fn reporting_policies(&self) -> impl Iterator<Item = &Policy> {
        let witnesses = self.goal_witnesses();
        self.policies
            .iter()
            .filter(move |policy| self.only_reports(policy) && !witnesses.contains(policy.name.as_str()))
    }

    fn only_reports(&self, policy: &Policy) -> bool {
        policy.action.is_none() && !self.governance.asks_for_page(&policy.name)
    }
}

/// Checks that a policy's expression has a metric query for each series name that it uses, and refers only to
/// policies that are evaluated earlier.
pub(super) fn check_expression(policies: &[Policy], index: usize) -> Result<(), &'static str> {
    let policy = &policies[index];
    let Condition::Expression { expression, others, .. } = &policy.condition else { return Ok(()) };
    let mut first_other_policy = None;
    for (_, name) in expression.referenced_policies() {
        let referenced = referenced_policy(policies, index, name)?;
        if first_other_policy.is_none() && referenced.name != policy.name {
            first_other_policy = Some(referenced);
        }
    }
    let series_count = expression.names().len();
    let has_indicators = if series_count == 0 {
        // An expression without series copies the indicator of the first other policy that it refers to.
        others.is_empty() && first_other_policy.is_some_and(|first| policy.indicator == first.indicator)
    } else {
        // The policy's own indicator reads the first series, and `others` read the rest.
        others.len() + 1 == series_count
    };
    if has_indicators {
        Ok(())
    } else {
        Err("an expression needs exactly one indicator (a series selector and a statistic) for each series \
             that it names")
    }
}

/// Looks up a policy that is named in a `found()` call. `asking` is the index of the policy whose expression
/// contains the call.
///
/// # Errors
/// Returns a message if that policy does not exist or the expression may not refer to it.
pub fn referenced_policy<'a>(
    policies: &'a [Policy],
    asking: usize,
    name: &str,
) -> Result<&'a Policy, &'static str> {
    let referenced = policies.iter().enumerate().find(|(_, policy)| policy.name == name);
    match referenced {
        None => Err("the expression refers to a policy that does not exist"),
        Some((_, policy)) if policy.recommends() => {
            Err("an expression cannot refer to a capacity model or a goal, because those produce a \
                 finding in every window, even when nothing is wrong")
        }
        // Expressions are evaluated in order, so a later one has no result yet.
        Some((index, Policy { condition: Condition::Expression { .. }, .. })) if index > asking => {
            Err("an expression cannot refer to an expression that is declared after it; reorder the \
                 policies")
        }
        Some((_, policy)) => Ok(policy),
    }
}

/// Checks that an action's witnesses exist, are distinct, and may confirm the policy's symptom.
pub(super) fn check_witnesses(
    policy: &Policy,
    action: &PolicyAction,
    policies: &[Policy],
) -> Result<(), GenesisError> {
    let refused = |why| GenesisError::Policy { name: policy.name.clone(), why };
    if action.witnesses.len() > MAX_WITNESSES {
        return Err(refused(
            "a policy may have at most 8 witnesses (other policies that must confirm its symptom)",
        ));
    }
    for (index, name) in action.witnesses.iter().enumerate() {
        let unknown = || GenesisError::UnknownWitness { policy: policy.name.clone(), witness: name.clone() };
        let witness = policies.iter().find(|other| other.name == *name).ok_or_else(unknown)?;
        check_witness(policy, witness).map_err(refused)?;
        if action.witnesses[..index].contains(name) {
            return Err(refused("the same policy is listed twice in `witness`"));
        }
    }
    Ok(())
}

/// Checks that `witness` may be a witness of `policy`, that is, a policy that must also have a finding before
/// `policy` acts.
pub fn check_witness(policy: &Policy, witness: &Policy) -> Result<(), &'static str> {
    if witness.name == policy.name {
        return Err("a policy cannot be its own witness; `witness` must name another policy");
    }
    match witness.condition {
        Condition::Capacity(_) | Condition::Goal(_) | Condition::Brake { .. } => Err(
            "a capacity model or a goal cannot be a witness, because it produces a finding in every window and \
                 so would confirm any symptom",
        ),
        Condition::Threshold { .. }
        | Condition::Absence { .. }
        | Condition::Inactivity { .. }
        | Condition::Conservation { .. }
        | Condition::Detection { .. }
        | Condition::Failing(_)
        | Condition::Expression { .. } => Ok(()),
    }
}
