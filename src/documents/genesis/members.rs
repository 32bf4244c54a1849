//! The members of patterns among a genesis' targets: the views that leave them out, and the checks that reserve space for
//! them (rules FOLD-M1 and FOLD-M2).
//!
//! Invariant: no check here depends on the current members, which an agent's key controls.

use std::{borrow::Cow, collections::BTreeSet};

use super::{Genesis, GenesisError, MAX_INSTANCES, instances::MAX_INSTANCES_BYTES};
use crate::{
    governance::GovernanceError,
    head::SHARD_TARGETS,
    pattern::{MAX_GENERATED_ID_BYTES, MAX_PATTERNS, Pattern, covering_pattern, is_stand_in},
    policy::{Policy, Target, TargetKind},
};
use quorate_types::TargetId;

/// The number of series of ordinary size that fit into a report's 3 MiB, whatever `series_limit` allows.
const MAX_RESERVED_SERIES: usize = 12_000;

impl Genesis {
    /// Returns the patterns, sorted by name.
    #[must_use]
    pub fn patterns(&self) -> &[Pattern] {
        &self.governance.patterns
    }

    /// Returns the pattern with this name.
    #[must_use]
    pub fn pattern(&self, name: &str) -> Option<&Pattern> {
        self.patterns().iter().find(|pattern| pattern.name() == name)
    }

    /// Returns the pattern that covers a target's name, whether or not such a target exists.
    #[must_use]
    pub fn covering_pattern(&self, id: &TargetId) -> Option<&Pattern> {
        covering_pattern(self.patterns(), |pattern| &pattern.names, id)
    }

    /// Returns the pattern whose [`Pattern::stand_in_id`] is this name.
    #[must_use]
    pub fn pattern_for_stand_in(&self, id: &TargetId) -> Option<&Pattern> {
        if !is_stand_in(id) {
            return None;
        }
        self.patterns().iter().find(|pattern| pattern.stand_in_id() == *id)
    }

    /// Iterates over the members of the pattern with this name, with their indices.
    pub fn members<'a>(&'a self, pattern: &'a str) -> impl Iterator<Item = (usize, &'a Target)> {
        self.present_targets().filter(move |(_, target)| target.pattern() == Some(pattern))
    }

    /// Returns the number of shards. Under rules 4 there is always one, so that an agent has a head to follow before
    /// its pattern has a member.
    #[must_use]
    pub fn shard_count(&self) -> usize {
        self.targets.len().div_ceil(SHARD_TARGETS).max(self.rules.has_patterns().into())
    }

    /// Returns the targets against which a change is signed. If there are patterns, it has neither members nor the
    /// entries of removed targets, because both change without signatures.
    #[must_use]
    pub fn signed_targets(&self) -> Cow<'_, [Target]> {
        if self.patterns().is_empty() {
            return Cow::Borrowed(&self.targets);
        }
        let present = self.present_targets().map(|(_, target)| target);
        present.filter(|target| target.pattern().is_none()).cloned().collect()
    }

    /// Returns what the owners have signed: this genesis with only its [`Self::signed_targets`].
    #[must_use]
    pub fn without_members(&self) -> Cow<'_, Self> {
        if self.patterns().is_empty() {
            return Cow::Borrowed(self);
        }
        Cow::Owned(
            self.with_targets(self.signed_targets().into_owned())
                .expect("fewer targets still fit the policies"),
        )
    }

    /// Returns this genesis with each pattern's [`Pattern::stand_in`] in place of its members.
    #[must_use]
    pub fn with_stand_ins(&self) -> Cow<'_, Self> {
        if self.patterns().is_empty() {
            return Cow::Borrowed(self);
        }
        let mut targets = self.signed_targets().into_owned();
        targets.extend(self.patterns().iter().map(Pattern::stand_in));
        // An invalid genesis is refused by its own check.
        self.with_targets(targets).map_or(Cow::Borrowed(self), Cow::Owned)
    }

    /// Returns this configuration with `members` added. It stays without them if they belong to a later one.
    #[must_use]
    pub fn with_members(&self, members: Vec<Target>) -> Self {
        let members = members.into_iter().filter(|member| self.target(&member.id).is_none());
        self.with_targets(self.targets.iter().cloned().chain(members).collect())
            .unwrap_or_else(|_| self.clone())
    }

    /// Returns this configuration for other targets, with the templates expanded again.
    pub fn with_targets(&self, targets: Vec<Target>) -> Result<Self, GenesisError> {
        let plain = Self::new(self.rules, self.parameters, targets, self.sources.clone());
        Self { relays: self.relays.clone(), governance: self.governance.clone(), ..plain }
            .with_policies(&self.declared_policies())
    }

    /// Iterates over the templates that could cover a member of the pattern.
    pub fn templates_for<'a>(&'a self, pattern: &'a Pattern) -> impl Iterator<Item = &'a Policy> {
        let templates = self.templates().iter().map(|template| &template.policy);
        templates.filter(|template| {
            template
                .for_each
                .as_ref()
                .is_some_and(|names| pattern.may_overlap(&names.target) && !pattern.is_excluded_by(names))
        })
    }

    /// Returns one example instance for each pattern and each template that covers it, so that members can be
    /// validated before they exist. If the template acts on its members, the action names a placeholder
    /// target.
    pub(crate) fn future_instances(&self) -> Vec<Policy> {
        let mut instances = Vec::new();
        for pattern in self.patterns() {
            for mut template in self.templates_for(pattern).cloned() {
                let is_for_member = template.acts_on_each_target();
                if is_for_member
                    && let Some(names) = &template.for_each
                    && let Some(action) = &mut template.action
                {
                    action.target = pattern.stand_in_within(&names.target);
                }
                instances.push(template);
            }
        }
        instances
    }

    pub(super) fn check_rules_for_patterns(&self) -> Result<(), GenesisError> {
        let Some(pattern) = self.patterns().first() else { return Ok(()) };
        match self.governance.unsupported_setting(self.rules) {
            Some(why) => Err(refuse(pattern, why.to_owned())),
            None => Ok(()),
        }
    }

    /// Validates each pattern, the targets' membership in them, and that the cluster has capacity for all
    /// members.
    pub(super) fn check_patterns(&self) -> Result<(), GenesisError> {
        let patterns = self.patterns();
        if patterns.len() > MAX_PATTERNS {
            return Err(GenesisError::TooMany { what: "patterns", got: patterns.len(), most: MAX_PATTERNS });
        }
        for (index, pattern) in patterns.iter().enumerate() {
            pattern.check().map_err(|why| refuse(pattern, why.to_owned()))?;
            self.check_pattern(pattern, &patterns[..index])?;
        }

        // A member must be covered by its own pattern. A listed target must not have the name of a stand-in,
        // the placeholder for a pattern's members.
        let is_misplaced = |target: &Target| match target.pattern() {
            Some(name) => self.covering_pattern(&target.id).is_none_or(|pattern| pattern.name() != name),
            None => !patterns.is_empty() && is_stand_in(&target.id),
        };
        if let Some((_, target)) = self.present_targets().find(|(_, target)| is_misplaced(target)) {
            return Err(GenesisError::Target {
                target: target.id.clone(),
                why: "its name or label is reserved for patterns",
            });
        }

        // If the capacity is exceeded, the error names the largest pattern.
        let largest = patterns.iter().max_by_key(|pattern| pattern.max_members);
        let Some(largest) = largest else { return Ok(()) };
        self.check_reserved_space(largest)
    }

    /// Checks a valid pattern against the `earlier` patterns in the list, its current number of members, and
    /// the templates that cover it.
    fn check_pattern(&self, pattern: &Pattern, earlier: &[Pattern]) -> Result<(), GenesisError> {
        if earlier.last().is_some_and(|previous| previous.name() >= pattern.name()) {
            return Err(refuse(pattern, "it appears twice, or the list is not sorted".to_owned()));
        }
        check_overlaps(pattern, earlier)?;
        if self.members(pattern.name()).count() > pattern.max_members as usize {
            return Err(refuse(pattern, "it has more members than its `max_members`".to_owned()));
        }
        self.check_shared_targets(pattern)?;
        let example_member = pattern.stand_in();
        self.check_fits_templates(&example_member).map_err(|misfit| refuse(pattern, misfit.to_string()))
    }

    /// Checks that no template for the pattern's members acts on one fixed target, unless that target only
    /// notifies people. An agent decides which members exist, and could otherwise influence that target.
    fn check_shared_targets(&self, pattern: &Pattern) -> Result<(), GenesisError> {
        for template in self.templates_for(pattern).filter(|template| !template.acts_on_each_target()) {
            let shared = template.action.as_ref().and_then(|action| self.target(&action.target));
            if let Some(shared) = shared.filter(|target| target.kind != TargetKind::Notice) {
                let why = format!(
                    "policy {} would let its members change {}, which is outside the pattern; members may share only a notice",
                    template.name, shared.id
                );
                return Err(refuse(pattern, why));
            }
        }
        Ok(())
    }

    /// Checks that the instances and the series fit their limits when every pattern is full (FOLD-M2). All
    /// patterns share that space, so the caller chooses the one that the error names, `blamed`.
    fn check_reserved_space(&self, blamed: &Pattern) -> Result<(), GenesisError> {
        let mut space = self.space_without_members();
        let names = self.template_names();
        for pattern in self.patterns() {
            self.add_space_of_full_pattern(&mut space, pattern, &names);
        }

        let series_limit = MAX_RESERVED_SERIES.min(self.parameters.series_limit as usize);
        let members = self.patterns().iter().map(|pattern| pattern.max_members as usize).sum();
        let needs = [
            (members, MAX_INSTANCES, "members"),
            (space.instances, MAX_INSTANCES, "policy instances"),
            (space.instance_bytes, MAX_INSTANCES_BYTES, "bytes of policy instances"),
            (space.series, series_limit, "series in a report (`series_limit`)"),
        ];
        let exceeded = needs.into_iter().find(|(needed, most, _)| needed > most);
        let Some((needed, most, what)) = exceeded else { return Ok(()) };
        let why = format!(
            "with every pattern full, the cluster would need {needed} {what}, but at most {most} fit; lower \
             `max_members`, or cover the members with fewer policies"
        );
        Err(refuse(blamed, why))
    }

    /// Returns the space that the configuration needs while no pattern has any members.
    fn space_without_members(&self) -> NeededSpace {
        let signed = self.without_members();
        let instances =
            || signed.templates().iter().flat_map(|template| &signed.policies[template.places.clone()]);
        let policy_selectors = signed.policies.iter().flat_map(Policy::selectors);
        let target_selectors = signed.targets.iter().flat_map(|target| &target.seen);
        #[expect(
            clippy::mutable_key_type,
            reason = "a selector's only mutable part is a cache, which comparisons never read"
        )]
        let selectors: BTreeSet<_> = policy_selectors.chain(target_selectors).collect();
        NeededSpace {
            instances: instances().count(),
            instance_bytes: instances().map(encoded_size).sum(),
            series: selectors.len(),
        }
    }

    /// Adds a pattern's worst case to `space`: `max_members` members with the longest names and labels.
    fn add_space_of_full_pattern(
        &self,
        space: &mut NeededSpace,
        pattern: &Pattern,
        template_names: &BTreeSet<&str>,
    ) {
        let members = pattern.max_members as usize;
        let mut largest_member = pattern.stand_in();
        largest_member.id = TargetId::new("x".repeat(MAX_GENERATED_ID_BYTES)).expect("the length is allowed");
        #[expect(
            clippy::mutable_key_type,
            reason = "a selector's only mutable part is a cache, which comparisons never read"
        )]
        let mut selectors = BTreeSet::new();
        for template in self.templates_for(pattern) {
            let instance = template.instantiate(&largest_member, template_names);
            space.instances += members;
            space.instance_bytes += members * encoded_size(instance.as_ref().unwrap_or(template));
            selectors.extend(template.selectors());
        }
        for selector in selectors {
            // A selector with a placeholder selects one series for each member. Any other is shared.
            space.series += if selector.has_placeholder() { members } else { 1 };
        }
    }
}

fn refuse(pattern: &Pattern, why: String) -> GenesisError {
    GovernanceError { table: "pattern", name: pattern.name().to_owned(), why }.into()
}

fn encoded_size(policy: &Policy) -> usize {
    borsh::object_length(policy).expect("counting bytes does not fail")
}

impl Target {
    /// Returns the entry that keeps this target's index after its removal.
    #[must_use]
    pub fn tombstone(&self) -> Self {
        Self { kind: TargetKind::Removed, seen: Vec::new(), labels: Default::default(), ..self.clone() }
    }

    /// Returns the name under which a template is halted for this target. Each pattern has its own halts, so that one
    /// agent's members cannot halt the template for others (FOLD-M8).
    #[must_use]
    pub fn halt_name(&self, template: &str) -> String {
        self.pattern().map_or_else(|| template.to_owned(), |pattern| format!("{template}@{pattern}"))
    }
}

/// Checks that each broader pattern of another owner excludes `pattern`. `earlier` are the patterns that sort
/// before it.
fn check_overlaps(pattern: &Pattern, earlier: &[Pattern]) -> Result<(), GenesisError> {
    // `*` sorts before every character of a name, so a broader pattern comes first.
    for broader in earlier.iter().filter(|other| pattern.prefix().starts_with(other.prefix())) {
        if broader.owner != pattern.owner && !pattern.is_excluded_by(&broader.names) {
            let name = broader.name();
            let why = format!(
                "it overlaps the pattern {name} of another owner; add {:?} to that pattern's `except`",
                pattern.name()
            );
            return Err(refuse(pattern, why));
        }
    }
    Ok(())
}

/// The policy instances and the series that a configuration needs.
struct NeededSpace {
    instances: usize,
    instance_bytes: usize,
    series: usize,
}
