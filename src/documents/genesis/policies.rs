//! Validates the policies in a genesis, and the instances of its templates. This module fixes the order of
//! the checks, which decides the error that is reported first.

mod actions;
mod conditions;
mod references;

use self::{
    actions::{check_action, check_approvals},
    conditions::{check_condition, check_conservation},
    references::{check_expression, check_witnesses},
};
use super::{Genesis, GenesisError, MAX_POLICIES, MAX_POLICIES_BYTES, MAX_POLICY_NAME_BYTES, Template};
use crate::{
    policy::{
        ActionKind, Condition, DetectorSpec, Policy, PolicyAction, Target, goal::check_brake_policies,
        split_instance_name,
    },
    rules::Rules,
};
use quorate_types::{ShortName, TargetId};

pub use actions::check_fallback;
pub use conditions::{check_capacity, check_detection, check_event_count_period};
pub use references::{MAX_WITNESSES, check_witness, referenced_policy};

impl Genesis {
    /// Validates all policies, including the per-target policies that `for_each` generates. Also validates
    /// the governance settings and the patterns, which are checked against the policies.
    pub fn check_policies(&self) -> Result<(), GenesisError> {
        let policies = &self.declared_policies();
        let bytes = borsh::object_length(policies).unwrap_or(usize::MAX);
        for (what, got, most) in
            [("policies", policies.len(), MAX_POLICIES), ("bytes of policies", bytes, MAX_POLICIES_BYTES)]
        {
            if got > most {
                return Err(GenesisError::TooMany { what, got, most });
            }
        }
        for index in 0..policies.len() {
            check_policy(self, policies, index)?;
        }

        self.check_rules_for_patterns()?;
        // No proposer may have the key of an agent or a relay. Their raw bytes are compared, in the form of a
        // `Digest`.
        let agent_keys = self.present_targets().map(|(_, target)| target.agent);
        let agent_keys = agent_keys.chain(self.patterns().iter().map(|pattern| pattern.agent));
        let agent_keys = agent_keys.map(|key| quorate_types::Digest::from_bytes(key.to_bytes()));
        self.governance.check(
            self.rules,
            policies,
            self.relays.iter().map(|relay| relay.ed25519).chain(agent_keys),
        )?;
        self.templates().iter().try_for_each(|template| self.check_instances(template))?;
        self.check_patterns()
    }

    /// Checks that the templates that cover a new target would be valid for it.
    pub fn check_fits_templates(&self, target: &Target) -> Result<(), TemplateMisfit> {
        let covers = |template: &&Policy| {
            template.for_each.as_ref().is_some_and(|names| names.target_matcher()(&target.id))
        };
        let covering =
            Vec::from_iter(self.templates().iter().map(|template| &template.policy).filter(covers));
        // A referenced instance will exist if its template also covers the new target.
        let exists = |name: &str| match split_instance_name(name) {
            Some((template, _)) => covering.iter().any(|other| other.name == template),
            None => self.policy(name).is_some(),
        };
        let find_target = |id: &TargetId| if *id == target.id { Some(target) } else { self.target(id) };
        let names = self.template_names();
        for template in &covering {
            let misfit = |why| TemplateMisfit { policy: template.name.clone(), why, lacks_label: false };
            let instance = template
                .instantiate(target, &names)
                .map_err(|why| TemplateMisfit { lacks_label: true, ..misfit(why) })?;
            if let Some(why) = instance_error(&instance, exists, find_target) {
                return Err(misfit(why));
            }
        }
        Ok(())
    }

    /// Validates each per-target policy that a policy with `for_each` expands to. Its action must fit its
    /// target's limits, and the policies that it depends on must cover the same target.
    fn check_instances(&self, template: &Template) -> Result<(), GenesisError> {
        let fault =
            |instance| instance_error(instance, |name| self.policy(name).is_some(), |id| self.target(id));
        let mut faults = Vec::new();
        for (instance, target) in self.policies[template.places.clone()].iter().zip(&template.targets) {
            if let Some(why) = fault(instance) {
                faults.push((&self.targets[*target].id, why));
            }
        }
        template.check_no_target_errors(&faults)
    }
}

/// The reason why a template would be invalid for a new target.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("policy {policy} does not fit: {why}")]
pub struct TemplateMisfit {
    pub policy: String,
    why: String,
    /// Whether a placeholder has no value for the target.
    pub lacks_label: bool,
}

/// Returns why a template's instance is invalid, or `None` if it is valid. `exists` returns whether there is
/// a policy with a given name.
fn instance_error<'a>(
    instance: &Policy,
    exists: impl Fn(&str) -> bool,
    find_target: impl Fn(&TargetId) -> Option<&'a Target>,
) -> Option<String> {
    if let Some(missing) = instance.policy_dependencies().find(|name| !exists(name)) {
        let other = split_instance_name(missing).map_or(missing, |(template, _)| template);
        return Some(format!(
            "it depends on policy {other}, whose `for_each` does not include these targets"
        ));
    }
    let action = instance.action.as_ref()?;
    // An unknown target is reported when the template itself is validated.
    let kind = &find_target(&action.target)?.kind;
    if let Err(why) = check_action(action, kind) {
        return Some(why.to_owned());
    }
    if action.exceeded_max_step(kind).is_some() {
        let why = "its step is larger than the target's max_step (the largest change that one plan may make)";
        return Some(why.to_owned());
    }
    None
}

/// Checks that a policy's name and settings do not conflict with the use of `for_each`, in this policy or in
/// others.
fn check_templates(genesis: &Genesis, policy: &Policy) -> Result<(), &'static str> {
    let is_template = |name: &str| genesis.templates().iter().any(|template| template.policy.name == name);
    if !genesis.templates().is_empty() && split_instance_name(&policy.name).is_some() {
        return Err("a policy name cannot contain `@`, which is reserved for template instances");
    }
    match (&policy.for_each, &policy.condition) {
        (Some(_), Condition::Conservation { .. }) => Err("a conservation check cannot use `for_each`"),
        (None, _) if policy.policy_dependencies().any(is_template) => {
            Err("this policy depends on a policy with `for_each`, which has one instance per target; add \
                 `for_each` to this policy too, so that each target uses its own instance")
        }
        (_, _) => Ok(()),
    }
}

/// Validates the policy at index `index` of `policies`, which are the genesis' current or proposed policies.
fn check_policy(genesis: &Genesis, policies: &[Policy], index: usize) -> Result<(), GenesisError> {
    let policy = &policies[index];
    let is_named = (1..=MAX_POLICY_NAME_BYTES).contains(&policy.name.len());
    if !is_named || policies[..index].iter().any(|other| other.name == policy.name) {
        return Err(GenesisError::PolicyName { name: policy.name.clone() });
    }

    let refused = |why| GenesisError::Policy { name: policy.name.clone(), why };
    check_condition(&policy.condition).map_err(refused)?;
    if let Condition::Failing(failing) = &policy.condition {
        failing.check(&policy.indicator).map_err(refused)?;
    }
    check_capacity(policy).map_err(refused)?;
    check_brake_policies(policies, index).map_err(refused)?;
    check_detection(policy).map_err(refused)?;
    check_rules(genesis.rules, policy).map_err(refused)?;
    check_event_count_period(policy).map_err(refused)?;
    check_templates(genesis, policy).map_err(refused)?;
    check_conservation(policy, &genesis.parameters).map_err(refused)?;
    check_expression(policies, index).map_err(refused)?;

    check_conservation_comes_last(policies, index).map_err(refused)?;
    check_fallback(policy).map_err(refused)?;
    if let Some(action) = &policy.action {
        check_policy_action(genesis, policy, action)?;
        check_witnesses(policy, action, policies)?;
    }
    Ok(())
}

/// Checks that the policy at `index` does not follow a conservation check, unless it is one too.
fn check_conservation_comes_last(policies: &[Policy], index: usize) -> Result<(), &'static str> {
    let is_conservation_check = |policy: &Policy| matches!(policy.condition, Condition::Conservation { .. });
    let follows_conservation_check = policies[..index].last().is_some_and(is_conservation_check);
    if follows_conservation_check && !is_conservation_check(&policies[index]) {
        return Err(
            "conservation checks (which compare a queue's inflow, outflow and size) must come after all \
             other policies",
        );
    }
    Ok(())
}

/// Checks that a policy's action suits its target, and has the approvals that its risk needs.
fn check_policy_action(
    genesis: &Genesis,
    policy: &Policy,
    action: &PolicyAction,
) -> Result<(), GenesisError> {
    let refused = |why| GenesisError::Policy { name: policy.name.clone(), why };
    if policy.acts_on_each_target() {
        // A template may cover no target yet, so its action is checked against the widest limits. Its
        // instances are checked separately.
        let fallback = action.controls.fallback.map(|fallback| fallback.change);
        check_action(action, &action.change.most_permissive_target_kind(fallback)).map_err(refused)?;
    } else {
        let target = genesis.target(&action.target).ok_or_else(|| GenesisError::UnknownTarget {
            policy: policy.name.clone(),
            target: action.target.clone(),
        })?;
        check_action(action, &target.kind).map_err(refused)?;
    }
    // The policy's name becomes part of the notification's plan, which allows only short names.
    if action.change == ActionKind::Notify && ShortName::new(&policy.name).is_err() {
        return Err(refused("the name of a policy that notifies may contain only a-z A-Z 0-9 . _ - / :"));
    }
    check_approvals(action, &genesis.parameters).map_err(refused)
}

/// Checks that the cluster's rules support every feature that the policy uses.
fn check_rules(rules: Rules, policy: &Policy) -> Result<(), &'static str> {
    let needs_tunable_detectors = match &policy.condition {
        Condition::Detection { detection, .. } => {
            matches!(**detection, DetectorSpec::Outlier | DetectorSpec::Frozen | DetectorSpec::Tuned { .. })
        }
        Condition::Threshold { .. }
        | Condition::Absence { .. }
        | Condition::Inactivity { .. }
        | Condition::Conservation { .. }
        | Condition::Capacity(_)
        | Condition::Goal(_)
        | Condition::Brake { .. }
        | Condition::Failing(_)
        | Condition::Expression { .. } => false,
    };
    if (policy.for_each.is_some() || policy.over.is_some()) && !rules.policies_have_for_each_and_over() {
        return Err("`for_each` and `over` need rules 2, but this cluster uses rules 1");
    }
    // Release 0.2.0 can decode such a policy, so it must be refused here and not as an unsupported setting.
    if policy.silence_duration().is_some() && !rules.measures_silence_by_duration() {
        return Err(
            "a duration for `absent` or `inactive` needs rules 4: see docs/upgrade.md, or use a multiple of the \
             series' interval",
        );
    }
    if let Some(why) = policy.unsupported_setting(rules) {
        return Err(why);
    }
    if needs_tunable_detectors && !rules.has_tunable_detectors() {
        return Err("`outlier`, `frozen` and `sensitivity` need rules 2, but this cluster uses rules 1");
    }
    Ok(())
}
