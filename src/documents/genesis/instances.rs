//! Expands the declared policies into the policies that run. Each template is replaced by its instances,
//! sorted by target name.
//!
//! Only declared policies are signed and stored. Invariant: the instances depend only on the declared
//! policies and the targets.

use std::{collections::BTreeSet, ops::Range};

use super::{Genesis, GenesisError, MAX_INSTANCES, MAX_POLICIES};
use crate::policy::{Policy, Target, TargetKind, split_instance_name};
use quorate_types::TargetId;

/// The maximum encoded size of all per-target policy instances together. Every replica keeps them in memory.
pub(super) const MAX_INSTANCES_BYTES: usize = MAX_INSTANCES * 1024;
/// The number of names that a message lists before it summarizes the rest as a count.
const MAX_LISTED_NAMES: usize = 5;

/// An index from each policy with `for_each` to the per-target policies that it expands to. The default value
/// is empty.
#[derive(Clone, Debug, Default, Eq)]
pub struct TemplateInstanceIndex {
    templates: Vec<Template>,
    /// The target indices, sorted by target name. If it is empty, lookups use a slower search.
    by_name: Vec<usize>,
    /// The likely index of a target, by the hash of its name. It spares most lookups the binary search.
    hints: Vec<u32>,
}

impl TemplateInstanceIndex {
    /// Builds two lookup tables from a target's name to its index: `by_name` for binary search, and `hints`,
    /// a hash table in which a collision overwrites the earlier entry. The result has no templates.
    fn for_targets(targets: &[Target]) -> Self {
        let mut by_name: Vec<usize> = (0..targets.len()).collect();
        by_name.sort_by_key(|index| &targets[*index].id);
        // Eight slots for each target keep hash collisions rare.
        let mut this = Self { templates: Vec::new(), by_name, hints: vec![0; 8 * targets.len()] };
        for (index, target) in (0..).zip(targets) {
            let slot = this.hint_slot(&target.id);
            this.hints[slot] = index;
        }
        this
    }

    /// Hashes a name with FNV-1a. A collision costs only a binary search.
    fn hint_slot(&self, id: &TargetId) -> usize {
        let mix = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        id.as_str().bytes().fold(0x811c_9dc5, mix) as usize % self.hints.len().max(1)
    }
}

impl PartialEq for TemplateInstanceIndex {
    fn eq(&self, other: &Self) -> bool {
        self.templates == other.templates
    }
}

/// A policy with `for_each`, together with the targets that it covers and the positions of the per-target
/// policies that it expands to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template {
    /// The policy as it was written, before `for_each` is expanded.
    pub policy: Policy,
    /// The index range in [`Genesis::policies`] of the per-target policies that this policy expands to.
    pub places: Range<usize>,
    /// The target index of each per-target policy that this policy expands to.
    pub targets: Vec<usize>,
}

impl Template {
    /// Returns an error that describes the first problem in `faults` and lists all targets with that same
    /// problem. Returns `Ok` if `faults` is empty.
    pub(super) fn check_no_target_errors(&self, faults: &[(&TargetId, String)]) -> Result<(), GenesisError> {
        let Some((_, why)) = faults.first() else { return Ok(()) };
        let alike: Vec<_> = faults.iter().filter(|(_, other)| other == why).map(|(id, _)| id).collect();
        let targets = format!(
            "{} of its {} targets ({})",
            alike.len(),
            self.targets.len(),
            format_truncated_names(&alike)
        );
        Err(GenesisError::Instances { name: self.policy.name.clone(), targets, why: why.clone() })
    }
}

/// Formats the first five names, followed by a count of the rest.
pub fn format_truncated_names(names: impl IntoIterator<Item = impl ToString>) -> String {
    let mut names = names.into_iter();
    let first: Vec<String> = names.by_ref().take(MAX_LISTED_NAMES).map(|name| name.to_string()).collect();
    match names.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

impl Genesis {
    /// Returns this genesis with all policies removed.
    #[must_use]
    pub fn without_policies(self) -> Self {
        Self { policies: Vec::new(), instances: TemplateInstanceIndex::for_targets(&self.targets), ..self }
    }

    /// Replaces the policies with `declared` and expands each policy with `for_each` into one instance per
    /// matching target. Validate the result with [`Self::check`].
    ///
    /// # Errors
    /// Returns [`GenesisError`] if there are too many policies or instances, or a target lacks a label that a
    /// template needs.
    pub fn with_policies(self, declared: &[Policy]) -> Result<Self, GenesisError> {
        check_limit("policies", declared.len(), MAX_POLICIES)?;
        let templates = declared.iter().filter(|policy| policy.for_each.is_some());
        let template_names: BTreeSet<&str> = templates.map(|policy| policy.name.as_str()).collect();
        let mut genesis = self.without_policies();
        let mut instance_count = 0;
        let mut instance_bytes = 0_usize;
        for policy in declared {
            let Some(for_each) = &policy.for_each else {
                genesis.policies.push(policy.clone());
                continue;
            };
            for_each.check().map_err(|why| GenesisError::Policy { name: policy.name.clone(), why })?;
            let targets = genesis.indices_of_targets_matching(for_each.target_matcher());
            instance_count += targets.len();
            check_limit(
                "instances of policies (`for_each` creates one per target)",
                instance_count,
                MAX_INSTANCES,
            )?;

            genesis.add_template(policy, targets, &template_names, &mut instance_bytes)?;
        }
        Ok(genesis)
    }

    /// Returns the indices of the present targets that `covers` accepts, in the order of their names.
    fn indices_of_targets_matching(&self, covers: impl Fn(&TargetId) -> bool) -> Vec<usize> {
        let is_covered = |target: &Target| target.kind != TargetKind::Removed && covers(&target.id);
        let indices = self.instances.by_name.iter().copied();
        indices.filter(|index| is_covered(&self.targets[*index])).collect()
    }

    /// Appends the template `policy` with one instance for each of the `targets`. `instance_bytes` is the
    /// running total of the encoded sizes of all templates' instances, which must stay within its limit.
    fn add_template(
        &mut self,
        policy: &Policy,
        targets: Vec<usize>,
        template_names: &BTreeSet<&str>,
        instance_bytes: &mut usize,
    ) -> Result<(), GenesisError> {
        let first = self.policies.len();
        // Collect the failures, so that one error can name all affected targets.
        let mut faults = Vec::new();
        self.policies.reserve_exact(targets.len());
        for target in targets.iter().map(|index| &self.targets[*index]) {
            let instance = policy.instantiate(target, template_names);
            *instance_bytes =
                instance_bytes.saturating_add(borsh::object_length(&instance).unwrap_or(usize::MAX));
            check_limit(
                "bytes in the per-target instances of `for_each` policies",
                *instance_bytes,
                MAX_INSTANCES_BYTES,
            )?;
            match instance {
                Ok(instance) => self.policies.push(instance),
                Err(why) => faults.push((&target.id, why)),
            }
        }
        let template = Template { policy: policy.clone(), places: first..self.policies.len(), targets };
        template.check_no_target_errors(&faults)?;
        self.instances.templates.push(template);
        Ok(())
    }

    /// Returns the policies as operators wrote them, without expanding those with `for_each` into per-target
    /// policies.
    #[must_use]
    pub fn declared_policies(&self) -> Vec<Policy> {
        self.declarations().map(|(policy, _)| policy.clone()).collect()
    }

    /// Iterates over the policies as operators wrote them. Each comes with the index range of its entries in
    /// [`Genesis::policies`]: one entry, or one per target for a policy with `for_each`.
    pub fn declarations(&self) -> impl Iterator<Item = (&Policy, Range<usize>)> {
        let mut templates = self.templates().iter().peekable();
        let mut next = 0;
        std::iter::from_fn(move || {
            // The entries from `next` on are either all instances of the next template, or one plain policy.
            let (policy, indices) = match templates.next_if(|template| template.places.start == next) {
                Some(template) => (&template.policy, template.places.clone()),
                None => (self.policies.get(next)?, next..next + 1),
            };
            next = indices.end;
            Some((policy, indices))
        })
    }

    /// Returns the templates, which are the policies with `for_each`.
    #[must_use]
    pub fn templates(&self) -> &[Template] {
        &self.instances.templates
    }

    pub(super) fn template_names(&self) -> BTreeSet<&str> {
        self.templates().iter().map(|template| template.policy.name.as_str()).collect()
    }

    /// Returns the policy with `for_each` from which `policy` was generated, if any.
    #[must_use]
    pub fn template_for_policy(&self, policy: &Policy) -> Option<&Template> {
        self.template_for_instance_name(&policy.name)
    }

    fn template_for_instance_name(&self, instance: &str) -> Option<&Template> {
        let (name, _) = split_instance_name(instance)?;
        self.templates().iter().find(|template| template.policy.name == name)
    }

    /// Returns the policy with this name, which may be a per-target policy generated by `for_each`.
    #[must_use]
    pub fn policy(&self, name: &str) -> Option<&Policy> {
        self.policies.get(self.policy_index(name)?)
    }

    /// Returns the index of the policy with this name, which may be a per-target policy generated by
    /// `for_each`.
    #[must_use]
    pub fn policy_index(&self, name: &str) -> Option<usize> {
        let indices = match self.template_for_instance_name(name) {
            Some(template) => template.places.clone(),
            None => {
                let (_, indices) = self.declarations().find(|(policy, _)| policy.name == name)?;
                indices
            }
        };
        // A template's instances are sorted by name.
        let candidates = self.policies.get(indices.clone())?;
        let offset = candidates.binary_search_by(|policy| policy.name.as_str().cmp(name)).ok()?;
        Some(indices.start + offset)
    }

    /// Returns the index of the target with this name, unless it is removed. A target's index never changes.
    #[must_use]
    pub fn target_index(&self, id: &TargetId) -> Option<usize> {
        let by_name = &self.instances.by_name;
        // `hints` is a hash table that ignores collisions, so its entry must be checked.
        let hint = self.instances.hints.get(self.instances.hint_slot(id)).map(|hint| *hint as usize);
        let is_correct = |hint: &usize| self.targets.get(*hint).is_some_and(|target| target.id == *id);
        let has_sorted_index = by_name.len() == self.targets.len();
        let index = if let Some(index) = hint.filter(is_correct) {
            index
        } else if has_sorted_index {
            let rank = by_name.binary_search_by_key(&id, |index| &self.targets[*index].id).ok()?;
            by_name[rank]
        } else {
            // There is no index before the policies are expanded. The targets are usually sorted, but those
            // that were added later are appended, so a miss needs a linear search.
            let found_if_sorted = self.targets.binary_search_by_key(&id, |target| &target.id).ok();
            found_if_sorted.or_else(|| self.targets.iter().position(|target| target.id == *id))?
        };
        (self.targets[index].kind != TargetKind::Removed).then_some(index)
    }
}

const fn check_limit(what: &'static str, got: usize, most: usize) -> Result<(), GenesisError> {
    if got > most { Err(GenesisError::TooMany { what, got, most }) } else { Ok(()) }
}
