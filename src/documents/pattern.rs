//! A pattern: a change of targets that owners sign in advance (since rules version 4). Each object that the owner's
//! agent lists under it becomes a target, which is called a member.
//!
//! The fold decides when members come and go. Invariant: a member's definition depends only on its pattern, its name in
//! the engine and its first logged state.

mod limit;
mod objects;

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

pub use self::{
    limit::{PoolLimits, SizeLimit},
    objects::{MetricLabel, ObjectKind, object_target_id},
};
use crate::{
    genesis::{MAX_INSTANCES, MAX_PLANS_PER_HOUR, PLAN_HISTORY_RETENTION, check_labels, check_target_limits},
    plan::DesiredState,
    policy::{ForEach, PolicyMode, Target, TargetKind},
};
pub(crate) use objects::MAX_GENERATED_ID_BYTES;
use objects::sanitized_id;
use quorate_types::{Millis, PublicKey, TargetId};

/// The maximum number of patterns. It allows several for each owner of a large committee.
pub const MAX_PATTERNS: usize = 64;
/// The label that holds the name of a member's pattern. No policy file can set it, because its key has a dot.
pub const PATTERN_LABEL: &str = "quorate.pattern";
/// The maximum length of a pattern's name. A sanitized ID keeps more than this of its start, so it still matches.
const MAX_NAME_BYTES: usize = 100;

/// The signed rule by which an engine's objects become targets.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Pattern {
    /// The names of the members. Its `target` is a fixed start and one `*`, and is also the pattern's name.
    pub names: ForEach,
    pub objects: ObjectKind,
    /// The limits of the members, if they are pools.
    pub pool: Option<PoolLimits>,
    pub cooldown: Millis,
    pub plans_per_hour: u32,
    pub mode: PolicyMode,
    pub max_members: u32,
    /// The number of members that may be changing at once.
    pub max_changing: u32,
    pub owner: String,
    /// The first agent key. Later requests can bind and unbind keys, for all members at once.
    pub agent: PublicKey,
}

/// The reason why an object cannot be a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    #[error("its name is empty, starts with `-`, has control characters or is longer than 255 bytes")]
    Name,
    #[error("its size conflicts with the pattern's `min`, `max`, `max_step` or `ceiling`")]
    Size,
}

impl Pattern {
    /// Returns the pattern as owners wrote it, such as `airflow/dag/*`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.names.target
    }

    /// Returns the text with which the name of every member starts.
    #[must_use]
    pub fn prefix(&self) -> &str {
        prefix_of(self.name())
    }

    /// Returns the first two segments of the members' names, such as `airflow/dag`.
    #[must_use]
    pub fn base(&self) -> &str {
        base_of(self.name())
    }

    /// Returns the name that stands for all present and future members in a request.
    #[must_use]
    pub fn stand_in_id(&self) -> TargetId {
        stand_in_for(self.name())
    }

    /// Returns a target that stands for the members in checks that must not depend on who the members are. It has the
    /// widest limits and the longest labels.
    #[must_use]
    pub fn stand_in(&self) -> Target {
        let kind = match &self.pool {
            Some(pool) => TargetKind::Pool { initial: 0, min: 0, max: pool.ceiling, max_step: pool.ceiling },
            None => TargetKind::Switch { initially_paused: false },
        };
        let name = vec!["x".repeat(255); self.objects.labels().len()];
        self.build_target(self.stand_in_id(), &name, kind)
    }

    /// Returns whether a glob, in which `*` matches any text, could match a member.
    #[must_use]
    pub fn may_overlap(&self, glob: &str) -> bool {
        may_overlap(self.name(), glob)
    }

    /// Returns the target ID of the object with this name in the engine.
    #[must_use]
    pub fn target_id(&self, name: &[String]) -> TargetId {
        object_target_id(self.base(), name)
    }

    /// Returns the target for an object that the engine lists. `name` has the parts of its name, such as a
    /// namespace and a workload, and `state` is the state in which it was first found. Fails if that state
    /// does not suit the pattern or its limits, or if the name is invalid or reserved.
    pub fn member(&self, name: &[String], state: DesiredState) -> Result<Target, MemberError> {
        let kind = match (&self.pool, state) {
            // The state must suit the pattern: a size for pools, and running or paused for switches.
            (Some(pool), DesiredState::Slots { slots }) => pool.for_size(slots),
            (None, DesiredState::Running {}) => Some(TargetKind::Switch { initially_paused: false }),
            (None, DesiredState::Paused {}) => Some(TargetKind::Switch { initially_paused: true }),
            (_, _) => None,
        };
        let kind = kind.filter(|kind| check_target_limits(kind).is_ok()).ok_or(MemberError::Size)?;
        let member = self.build_target(self.target_id(name), name, kind);
        // IDs of this form are reserved for the placeholders of patterns.
        let is_reserved = is_stand_in(&member.id);
        if !self.is_valid_object_name(name) || is_reserved || check_member_labels(&member).is_err() {
            return Err(MemberError::Name);
        }
        Ok(member)
    }

    /// Returns whether an object's name has all of its parts, and whether an agent can safely pass each of them
    /// to a program or put it into a path. Only the last part may contain a slash.
    fn is_valid_object_name(&self, name: &[String]) -> bool {
        let has_all_parts = name.len() == self.objects.labels().len();
        let has_unsafe_part = name.iter().any(|part| part.starts_with('-') || part == "." || part == "..");
        let has_early_slash = name.iter().rev().skip(1).any(|part| part.contains('/'));
        has_all_parts && !has_unsafe_part && !has_early_slash
    }

    /// Returns the name in the engine of a target that this pattern covers: from its labels, or else from its ID.
    #[must_use]
    pub fn object_name(&self, target: &Target) -> Vec<String> {
        let keys = self.objects.labels();
        let labelled: Option<Vec<String>> = keys.iter().map(|key| target.labels.get(*key).cloned()).collect();
        labelled.unwrap_or_else(|| {
            target.id.as_str().splitn(keys.len() + 2, '/').skip(2).map(str::to_owned).collect()
        })
    }

    /// Builds a member with the pattern's settings. Its labels are the parts of its name in the engine, its
    /// name in the metrics if that differs, and the pattern's name.
    fn build_target(&self, id: TargetId, name: &[String], kind: TargetKind) -> Target {
        let name_labels = self.objects.labels().iter().copied().zip(name.iter().cloned());
        let metric_label =
            self.objects.metric_label().and_then(|label| label.for_target(self.base(), &id, name));
        let labels = name_labels.chain(metric_label).chain([(PATTERN_LABEL, self.name().to_owned())]);
        Target {
            id,
            kind,
            cooldown: self.cooldown,
            plans_per_hour: self.plans_per_hour,
            owner: self.owner.clone(),
            agent: self.agent,
            seen: Vec::new(),
            labels: labels.map(|(key, value)| (key.to_owned(), value)).collect::<BTreeMap<_, _>>().into(),
            mode: self.mode,
        }
    }

    /// Validates the pattern by itself.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        self.names.check().map_err(|_| {
            "`target` and `except` may contain only a-z A-Z 0-9 . _ - / : *, and at most 16 exceptions may have a `*`"
        })?;
        let allowed_members = 1..=u32::try_from(MAX_INSTANCES).unwrap_or(u32::MAX);
        // Each entry is a condition that must hold, and the error if it does not.
        let requirements = [
            (
                self.has_valid_name(),
                "`target` must be a fixed start of at most 99 characters and one `*`, such as \"airflow/dag/team_*\"",
            ),
            (
                self.pool.is_some() || !self.objects.is_pool(),
                "these objects are pools, so the pattern needs `pool`",
            ),
            (self.pool.is_none() || self.objects.is_pool(), "DAGs have no size; remove `pool`"),
            (
                self.pool.as_ref().is_none_or(PoolLimits::is_well_formed),
                "`ceiling` must be at least 1, and formulas may read only `initial`",
            ),
            (allowed_members.contains(&self.max_members), "`max_members` must be 1 to 20000"),
            (
                (1..=self.max_members).contains(&self.max_changing),
                "`max_changing` must be from 1 to `max_members`",
            ),
            ((1..=MAX_PLANS_PER_HOUR).contains(&self.plans_per_hour), "plans_per_hour must be 1 to 3600"),
            (self.cooldown <= PLAN_HISTORY_RETENTION, "cooldown must be at most 1 hour"),
            (!self.owner.is_empty(), "the pattern has no owner"),
        ];
        match requirements.into_iter().find(|(holds, _)| !holds) {
            Some((_, why)) => Err(why),
            None => Ok(()),
        }
    }

    /// Returns whether the name is short enough, ends with its only `*`, and starts with two segments that name
    /// an engine and the kind of the pattern's objects, such as `airflow/dag`.
    fn has_valid_name(&self) -> bool {
        let is_prefix_and_star = self.name().strip_suffix('*').is_some_and(|prefix| !prefix.contains('*'));
        let has_kind_segment = self
            .base()
            .split_once('/')
            .is_some_and(|(engine, kind)| !engine.is_empty() && kind == self.objects.segment());
        is_prefix_and_star && has_kind_segment && self.name().len() <= MAX_NAME_BYTES
    }

    /// Checks that this pattern may replace `known`, the current one with the same name. Its owner, kind of
    /// object and first agent key must stay the same.
    pub fn check_replaces(&self, known: &Self) -> Result<(), &'static str> {
        if self.owner != known.owner || self.objects != known.objects {
            Err("its owner and engine cannot change; remove the pattern first, and then add it again")
        } else if self.agent != known.agent {
            Err(
                "`agent` is only its first key, and cannot change; omit it, and use `quorate agent enroll` to change keys",
            )
        } else {
            Ok(())
        }
    }

    /// Returns whether one exception in `names` leaves out every member.
    pub(crate) fn is_excluded_by(&self, names: &ForEach) -> bool {
        let mut starts = names.except.iter().filter_map(|glob| glob.strip_suffix('*'));
        starts.any(|start| self.prefix().starts_with(start))
    }

    /// Returns a name that stands for the members which an overlapping glob matches.
    pub(crate) fn stand_in_within(&self, glob: &str) -> TargetId {
        let narrowed = match glob.split_once('*') {
            Some((_, rest)) if !glob.starts_with(self.prefix()) => format!("{}{rest}", self.name()),
            Some(_) | None => glob.to_owned(),
        };
        sanitized_id(&narrowed.replace('*', ForEach::OWN_TARGET))
    }
}

/// Returns [`Pattern::prefix`] for a pattern's name.
#[must_use]
pub fn prefix_of(pattern: &str) -> &str {
    pattern.trim_end_matches('*')
}

/// Returns [`Pattern::base`] for a pattern's name.
#[must_use]
pub fn base_of(pattern: &str) -> &str {
    &pattern[..pattern.match_indices('/').nth(1).map_or(0, |(position, _)| position)]
}

/// Returns [`Pattern::stand_in_id`] for a pattern's name.
#[must_use]
pub fn stand_in_for(pattern: &str) -> TargetId {
    sanitized_id(&format!("{}{}", prefix_of(pattern), ForEach::OWN_TARGET))
}

/// Returns [`Pattern::may_overlap`] for a pattern's name.
#[must_use]
pub fn may_overlap(pattern: &str, glob: &str) -> bool {
    let prefix = prefix_of(pattern);
    glob.starts_with(prefix) || glob.split_once('*').is_some_and(|(fixed, _)| prefix.starts_with(fixed))
}

/// Returns the pattern that covers a target's name. The longest of the patterns that it starts with decides.
pub fn covering_pattern<'a, P>(patterns: &'a [P], names: fn(&P) -> &ForEach, id: &TargetId) -> Option<&'a P> {
    let candidates =
        patterns.iter().filter(|pattern| id.as_str().starts_with(prefix_of(&names(pattern).target)));
    candidates
        .max_by_key(|pattern| names(pattern).target.len())
        .filter(|pattern| names(pattern).target_matcher()(id))
}

/// Returns the owners that must sign a change from the patterns `before` to `after`.
#[must_use]
pub fn owners_of_changed_patterns(before: &[Pattern], after: &[Pattern]) -> BTreeSet<String> {
    let gone = before.iter().filter(|pattern| !after.contains(pattern));
    let new = after.iter().filter(|pattern| !before.contains(pattern));
    gone.chain(new).map(|pattern| pattern.owner.clone()).collect()
}

/// Returns whether a name has the form of [`Pattern::stand_in_id`].
#[must_use]
pub fn is_stand_in(id: &TargetId) -> bool {
    id.as_str().ends_with(ForEach::OWN_TARGET)
}

/// Returns a target's name for people, and for a stand-in the name of its pattern.
#[must_use]
pub fn display_name(id: &TargetId) -> String {
    id.as_str()
        .strip_suffix(ForEach::OWN_TARGET)
        .map_or_else(|| id.to_string(), |prefix| format!("{prefix}*"))
}

/// Splits a [`Target::halt_name`] into the names of its template and its pattern.
#[must_use]
pub fn split_halt_name(name: &str) -> (&str, Option<&str>) {
    name.split_once('@').map_or((name, None), |(template, pattern)| (template, Some(pattern)))
}

/// Validates a target's labels, other than the one that makes it a member.
pub(crate) fn check_member_labels(member: &Target) -> Result<(), &'static str> {
    let mut labels = member.labels.clone();
    labels.remove(PATTERN_LABEL);
    check_labels(&labels)
}

impl Target {
    /// Returns the name of the pattern of which this target is a member.
    #[must_use]
    pub fn pattern(&self) -> Option<&str> {
        self.labels.get(PATTERN_LABEL).map(String::as_str)
    }
}
