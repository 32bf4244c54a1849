//! From the policies that operators declare to those that run: each template gives way to its instances, in the order of their
//! targets' names.
//!
//! Only declared policies are signed and stored. Invariant: the instances follow from them and the targets alone.

use std::{collections::BTreeSet, ops::Range};

use super::{Genesis, GenesisError, MAX_POLICIES};
use crate::policy::{Policy, Target, TargetKind, split_instance_name};
use quorate_types::TargetId;

/// The most instances of all templates together: four for each of 5,000 targets. Each is looked at in every window.
pub const MAX_INSTANCES: usize = 20_000;
/// The most bytes of all instances together, which every replica holds in memory.
const MAX_INSTANCES_BYTES: usize = MAX_INSTANCES * 1024;
/// How many names a message gives before it counts the rest.
const NAMES_TOLD: usize = 5;

/// Where a genesis' instances come from. The default is that of a genesis without templates.
#[derive(Clone, Debug, Default, Eq)]
pub struct Instances {
    templates: Vec<Template>,
    /// The targets' places in the order of their names. Without it, targets are found more slowly.
    by_name: Vec<usize>,
}

impl PartialEq for Instances {
    fn eq(&self, other: &Self) -> bool {
        self.templates == other.templates
    }
}

/// A policy with `for_each`, and what it covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template {
    /// The policy as it was declared.
    pub policy: Policy,
    /// The places of its instances among the policies.
    pub places: Range<usize>,
    /// The place of each instance's target.
    pub targets: Vec<usize>,
}

impl Template {
    /// Refuses it for the first of these faults, with all targets that have the same one.
    pub(super) fn refuse(&self, faults: &[(&TargetId, String)]) -> Result<(), GenesisError> {
        let Some((_, why)) = faults.first() else { return Ok(()) };
        let alike: Vec<_> = faults.iter().filter(|(_, other)| other == why).map(|(id, _)| id).collect();
        let targets =
            format!("{} of its {} targets ({})", alike.len(), self.targets.len(), some_names(&alike));
        Err(GenesisError::Instances { name: self.policy.name.clone(), targets, why: why.clone() })
    }
}

/// The first few names, and how many more there are.
pub fn some_names(names: impl IntoIterator<Item = impl ToString>) -> String {
    let mut names = names.into_iter();
    let first: Vec<String> = names.by_ref().take(NAMES_TOLD).map(|name| name.to_string()).collect();
    match names.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

impl Genesis {
    /// The same without any policy.
    #[must_use]
    pub fn without_policies(self) -> Self {
        let mut by_name: Vec<usize> = (0..self.targets.len()).collect();
        by_name.sort_by_key(|place| &self.targets[*place].id);
        Self { policies: Vec::new(), instances: Instances { templates: Vec::new(), by_name }, ..self }
    }

    /// The same with these declared policies, and their instances for its targets. [`Self::check`] judges the result.
    ///
    /// # Errors
    /// [`GenesisError`] when there would be too many, or a target lacks a label that a template needs.
    pub fn with_policies(self, declared: &[Policy]) -> Result<Self, GenesisError> {
        let at_most = |what, got, most| {
            if got > most { Err(GenesisError::TooMany { what, got, most }) } else { Ok(()) }
        };
        at_most("policies", declared.len(), MAX_POLICIES)?;
        let templates = declared.iter().filter(|policy| policy.for_each.is_some());
        let templates: BTreeSet<&str> = templates.map(|policy| policy.name.as_str()).collect();
        let mut genesis = self.without_policies();
        let (mut count, mut bytes) = (0, 0_usize);
        for policy in declared {
            let Some(for_each) = &policy.for_each else {
                genesis.policies.push(policy.clone());
                continue;
            };
            for_each.check().map_err(|why| GenesisError::Policy { name: policy.name.clone(), why })?;
            let covers = for_each.covers();
            let is_covered = |target: &Target| target.kind != TargetKind::Removed && covers(&target.id);
            let places = genesis.instances.by_name.iter().copied();
            let targets: Vec<usize> = places.filter(|place| is_covered(&genesis.targets[*place])).collect();
            count += targets.len();
            at_most("instances of policies", count, MAX_INSTANCES)?;
            let (first, mut faults) = (genesis.policies.len(), Vec::new());
            genesis.policies.reserve_exact(targets.len());
            for target in targets.iter().map(|place| &genesis.targets[*place]) {
                let instance = policy.instance(target, &templates);
                bytes = bytes.saturating_add(borsh::object_length(&instance).unwrap_or(usize::MAX));
                at_most("bytes of instances", bytes, MAX_INSTANCES_BYTES)?;
                match instance {
                    Ok(instance) => genesis.policies.push(instance),
                    Err(why) => faults.push((&target.id, why)),
                }
            }
            let template =
                Template { policy: policy.clone(), places: first..genesis.policies.len(), targets };
            template.refuse(&faults)?;
            genesis.instances.templates.push(template);
        }
        Ok(genesis)
    }

    /// The policies as operators declared them: templates in the place of their instances.
    #[must_use]
    pub fn declared(&self) -> Vec<Policy> {
        self.declarations().map(|(policy, _)| policy.clone()).collect()
    }

    /// Each declared policy, with the places of the policies that it gives.
    pub fn declarations(&self) -> impl Iterator<Item = (&Policy, Range<usize>)> {
        let (mut templates, mut next) = (self.templates().iter().peekable(), 0);
        std::iter::from_fn(move || {
            let (policy, places) = match templates.next_if(|template| template.places.start == next) {
                Some(template) => (&template.policy, template.places.clone()),
                None => (self.policies.get(next)?, next..next + 1),
            };
            next = places.end;
            Some((policy, places))
        })
    }

    /// The policies with `for_each`.
    #[must_use]
    pub fn templates(&self) -> &[Template] {
        &self.instances.templates
    }

    /// The template of which this policy is an instance.
    #[must_use]
    pub fn set_of(&self, policy: &Policy) -> Option<&Template> {
        self.template_of(&policy.name)
    }

    fn template_of(&self, instance: &str) -> Option<&Template> {
        let (name, _) = split_instance_name(instance)?;
        self.templates().iter().find(|template| template.policy.name == name)
    }

    /// The policy or instance with this name.
    #[must_use]
    pub fn policy(&self, name: &str) -> Option<&Policy> {
        self.policies.get(self.policy_place(name)?)
    }

    /// The place of the policy or instance with this name.
    #[must_use]
    pub fn policy_place(&self, name: &str) -> Option<usize> {
        let places = match self.template_of(name) {
            Some(template) => template.places.clone(),
            None => self.declarations().find(|(policy, _)| policy.name == name)?.1,
        };
        let among = self.policies.get(places.clone())?;
        Some(places.start + among.binary_search_by(|policy| policy.name.as_str().cmp(name)).ok()?)
    }

    /// The place of the target with this name, which it keeps for life.
    #[must_use]
    pub fn place(&self, id: &TargetId) -> Option<usize> {
        let by_name = &self.instances.by_name;
        let place = if by_name.len() == self.targets.len() {
            by_name[by_name.binary_search_by_key(&id, |place| &self.targets[*place].id).ok()?]
        } else {
            let sorted = self.targets.binary_search_by_key(&id, |target| &target.id).ok();
            // Targets that were added later stand behind the others.
            sorted.or_else(|| self.targets.iter().position(|target| target.id == *id))?
        };
        (self.targets[place].kind != TargetKind::Removed).then_some(place)
    }
}
