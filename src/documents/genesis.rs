//! The genesis: a cluster's initial parameters, targets and policies. The first root commits to its digest.

use borsh::{BorshDeserialize, BorshSerialize, io};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

use crate::{
    governance::{Governance, GovernanceError},
    head::SHARD_TARGETS,
    pattern::check_member_labels,
    policy::{BoundSource, Indicator, Policy, PolicyMode, Target, TargetKind},
    rules::Rules,
};
use quorate_types::{Digest, MAX_DOCUMENT_BYTES, Millis, SourceId, TargetId};

mod blast_radius;
mod instances;
mod limits;
mod members;
mod policies;
mod relays;

pub use blast_radius::ChangingTargets;
pub use instances::{Template, TemplateInstanceIndex, format_truncated_names};
pub use limits::{
    MAX_CHOICES_PER_TARGET, MAX_INSTANCES, MAX_PLANS_PER_HOUR, MAX_RETRIED_TASKS, MAX_UNIT_BYTES,
    PLAN_HISTORY_RETENTION, check_labels, check_target_limits,
};
pub use policies::{
    MAX_WITNESSES, TemplateMisfit, check_capacity, check_detection, check_event_count_period, check_fallback,
    check_witness, referenced_policy,
};
pub use relays::RegisteredRelay;

/// The maximum number of targets in a genesis: the number of targets per shard, times the number of shards
/// that a 16-bit shard number can address.
pub const MAX_TARGETS: usize = SHARD_TARGETS << 16;
/// The maximum number of policies in a genesis. A policy with `for_each` counts once, however many targets it
/// covers.
pub const MAX_POLICIES: usize = 256;
/// The maximum encoded size of all policies together: 1 KiB per policy. The replicated state and every
/// evidence bundle contain them.
pub const MAX_POLICIES_BYTES: usize = MAX_POLICIES * 1024;
/// The maximum length of a policy name, which appears in findings, logs and metric labels.
pub const MAX_POLICY_NAME_BYTES: usize = 64;
/// The maximum number of operators in a root. It allows several per owner in a large committee, and is small
/// enough to store a stop request from each operator for every target.
pub const MAX_OPERATORS: usize = 64;
/// The maximum number of sources that a genesis may assign to owners. It equals the maximum number of
/// policies, because a source's owner matters only to the policies that read the source.
pub const MAX_SOURCES: usize = MAX_POLICIES;
/// The maximum number of windows that a conservation check (inflow minus outflow equals the change in stock)
/// sums over. The replicated state stores each of them. One hour is 360 windows, and rounding in a replay can
/// add a few more.
pub const MAX_CONSERVATION_WINDOWS: u64 = 512;
/// The maximum number of series in a target's `seen` list, which names the series that measure the target's
/// state. A workflow engine reports a pool's slots in about four series, one per slot state.
pub const MAX_TARGET_STATE_SERIES: usize = 8;
/// The size of one head entry without the target's name: field names, a digest, a sequence number and a mode.
const HEAD_ENTRY_BYTES: usize = 140;
/// The size of a head without its entries: field names, two digests and some numbers.
const HEAD_OVERHEAD_BYTES: usize = 512;
/// The default number of blocks between checkpoints. A restarted or lagging replica then replays only seconds
/// of a busy cluster's blocks, and a checkpoint costs little compared with the blocks that it covers.
pub const CHECKPOINT_INTERVAL: u64 = 256;
/// The maximum checkpoint interval: about one day of blocks in a cluster with 10 s windows.
const MAX_CHECKPOINT_INTERVAL: u64 = 65_536;
/// The maximum lifetime of a plan. After a day, the observations behind a plan are out of date.
pub const MAX_PLAN_LIFETIME: Millis = Millis::from_secs(24 * 60 * 60);

/// The initial configuration, which must be identical on all replicas before the first command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Genesis {
    /// The rules version under which the genesis is interpreted.
    pub rules: Rules,
    /// The timings and limits of the control cycle.
    pub parameters: Parameters,
    /// The targets, without duplicates: first the initial ones, sorted by name, then those added later. From
    /// rules 3 on, an added target can also reuse the index of a removed one.
    pub targets: Vec<Target>,
    /// The sources that are bound to an owner, sorted by name and without duplicates.
    pub sources: Vec<BoundSource>,
    /// The relays that have keys, sorted by name (since rules version 3).
    pub relays: Vec<RegisteredRelay>,
    /// The calendars, the proposers and the settings for proposals (since rules version 3).
    pub governance: Governance,
    /// The policies in evaluation order. Each policy with `for_each` is replaced by one policy per target
    /// that it covers.
    pub policies: Vec<Policy>,
    /// The policies with `for_each`, from which the per-target entries in `policies` were generated.
    /// [`Self::with_policies`] sets both fields.
    pub instances: TemplateInstanceIndex,
}

impl BorshSerialize for Genesis {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        let Self { rules, parameters, targets, sources, .. } = self;
        (rules, parameters, targets, sources, self.declared_policies()).serialize(writer)?;
        // Relays and governance exist only from rules 3 on. Earlier encodings end here.
        let has_relays_and_governance = rules.authenticates_by_key();
        if has_relays_and_governance {
            BorshSerialize::serialize(&(&self.relays, &self.governance), writer)
        } else {
            Ok(())
        }
    }
}

impl BorshDeserialize for Genesis {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let (rules, mut reader) = Rules::read(reader)?;
        let (parameters, targets, sources) = BorshDeserialize::deserialize_reader(&mut reader)?;
        let policies = Vec::deserialize_reader(&mut reader)?;
        // Relays and governance are encoded only from rules 3 on.
        let has_relays_and_governance = rules.authenticates_by_key();
        let (relays, governance) = if has_relays_and_governance {
            BorshDeserialize::deserialize_reader(&mut reader)?
        } else {
            Default::default()
        };
        Self { relays, governance, ..Self::new(rules, parameters, targets, sources) }
            .with_policies(&policies)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

impl Genesis {
    /// Creates a genesis without policies.
    #[must_use]
    pub fn new(
        rules: Rules,
        parameters: Parameters,
        targets: Vec<Target>,
        sources: Vec<BoundSource>,
    ) -> Self {
        Self {
            rules,
            parameters,
            targets,
            sources,
            relays: Vec::new(),
            governance: Governance::default(),
            policies: Vec::new(),
            instances: TemplateInstanceIndex::default(),
        }
    }

    /// Returns the digest that the first root commits to.
    #[must_use]
    pub fn digest(&self) -> Digest {
        Digest::of_value(self)
    }

    /// Returns the digest of the policies as written, before `for_each` is expanded. A request to change the
    /// policies includes this digest to identify the version that it replaces. It also covers the calendars and
    /// proposers, if there are any.
    #[must_use]
    pub fn policies_digest(&self) -> Digest {
        self.governance
            .digest_with(Digest::of_value(&self.declarations().map(|(policy, _)| policy).collect::<Vec<_>>()))
    }

    /// Iterates over the targets that have not been removed, with their indices.
    pub fn present_targets(&self) -> impl Iterator<Item = (usize, &Target)> {
        self.targets.iter().enumerate().filter(|(_, target)| target.kind != TargetKind::Removed)
    }

    /// Returns the target with this name.
    #[must_use]
    pub fn target(&self, id: &TargetId) -> Option<&Target> {
        self.targets.get(self.target_index(id)?)
    }

    /// Iterates over all metric queries (indicators) that are computed from reports. The main query of each
    /// policy comes first, then the additional queries of the policies' conditions, both in policy order.
    pub fn indicators(&self) -> impl Iterator<Item = &Indicator> {
        let own = self.policies.iter().map(|policy| &policy.indicator);
        own.chain(self.policies.iter().flat_map(|policy| policy.condition.additional_indicators()))
    }

    /// Returns the sources that are named in the series selectors of any policy or target.
    #[must_use]
    pub fn named_sources(&self) -> BTreeSet<&SourceId> {
        let read = self.declarations().flat_map(|(policy, _)| policy.selectors());
        let seen = self.targets.iter().flat_map(|target| &target.seen);
        read.chain(seen).filter_map(|selector| selector.source.as_ref()).collect()
    }

    /// Validates everything that the stages of the control loop rely on.
    ///
    /// # Errors
    /// Returns the first [`GenesisError`]. Parameters are checked first, then targets, sources and policies.
    pub fn check(&self) -> Result<(), GenesisError> {
        self.parameters.check()?;
        check_targets(&self.targets, self.rules)?;
        check_sources(&self.sources)?;
        self.check_relays()?;
        self.check_policies()
    }
}

fn check_sources(sources: &[BoundSource]) -> Result<(), GenesisError> {
    if sources.len() > MAX_SOURCES {
        return Err(GenesisError::TooMany { what: "sources", got: sources.len(), most: MAX_SOURCES });
    }
    if !sources.is_sorted_by(|earlier, later| earlier.id < later.id) {
        return Err(GenesisError::Sources("the list must be sorted by name, without duplicates"));
    }
    if sources.iter().any(|source| source.owner.is_empty()) {
        return Err(GenesisError::Sources("a source has no owner; remove it from the list"));
    }
    Ok(())
}

#[must_use]
pub fn policies_digest(policies: &[Policy]) -> Digest {
    Digest::of_value(policies)
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GenesisError {
    #[error("parameters: {0}")]
    Parameters(&'static str),
    /// The number or size of the targets, sources or policies exceeds a limit.
    #[error("too many {what}: {got}, but at most {most} are allowed")]
    TooMany {
        /// The name of what was counted, such as `targets` or `policies`.
        what: &'static str,
        got: usize,
        most: usize,
    },
    #[error("targets must be sorted by name, without duplicates: {later} comes after {earlier}")]
    TargetOrder {
        earlier: TargetId,
        /// The target that is listed directly after `earlier`.
        later: TargetId,
    },
    #[error("target {target}: {why}")]
    Target { target: TargetId, why: &'static str },
    /// The list of sources and their owners is invalid.
    #[error("sources: {0}")]
    Sources(&'static str),
    #[error("relay {name:?}: {why}")]
    Relay { name: String, why: String },
    /// A calendar, a proposer or the settings for proposals are invalid.
    #[error(transparent)]
    Governance(#[from] GovernanceError),
    /// A policy names a witness (another policy that must also have a finding) that does not exist.
    #[error(
        "policy {policy:?}: its witness {witness:?} is not a known policy; `witness` must name another \
         policy, which has to confirm the symptom"
    )]
    UnknownWitness { policy: String, witness: String },
    #[error("policy {name:?}: a policy's name must be unique and 1 to 64 bytes long")]
    PolicyName { name: String },
    #[error("policy {policy:?}: there is no target {target}")]
    UnknownTarget { policy: String, target: TargetId },
    /// A policy with `for_each` is invalid for some of the targets that it covers.
    #[error(
        "policy {name:?} does not fit {targets}: {why}; change those targets, or exclude them by listing \
         them in the policy's `except`"
    )]
    Instances {
        /// The name of the policy with `for_each`.
        name: String,
        /// The number of affected targets and the names of the first few.
        targets: String,
        why: String,
    },
    /// A policy's condition or action is invalid.
    #[error("policy {name:?}: {why}")]
    Policy { name: String, why: &'static str },
}

/// Validates the number and order of the targets, that each shard fits into a head, and each target's
/// settings.
fn check_targets(targets: &[Target], rules: Rules) -> Result<(), GenesisError> {
    if targets.len() > MAX_TARGETS {
        return Err(GenesisError::TooMany { what: "targets", got: targets.len(), most: MAX_TARGETS });
    }
    check_target_order(targets, rules)?;
    for shard in targets.chunks(SHARD_TARGETS) {
        // A shard's head lists all of its targets by name, and must fit into one document.
        let bytes: usize = shard.iter().map(|target| target.id.as_str().len() + HEAD_ENTRY_BYTES).sum();
        if bytes + HEAD_OVERHEAD_BYTES > MAX_DOCUMENT_BYTES
            && let Some(first) = shard.first()
        {
            let why = "this target is the first of a shard (a group of targets that share one head), and the \
                 shard's target names together are too long for one head, which is limited to 64 KiB; \
                 shorten the names";
            return Err(GenesisError::Target { target: first.id.clone(), why });
        }
    }
    for target in targets {
        let refused = |why| GenesisError::Target { target: target.id.clone(), why };
        if target.kind == TargetKind::Removed && !rules.reconfigures_within_an_epoch() {
            return Err(refused("removing a target needs rules 2, but this cluster uses rules 1"));
        }
        if !rules.targets_have_labels_and_mode()
            && (!target.labels.is_empty() || target.mode == PolicyMode::Shadow)
        {
            return Err(refused("target labels and `mode` need rules 2, but this cluster uses rules 1"));
        }
        check_target_limits(&target.kind).map_err(refused)?;
        // A member also has its pattern's label, whose key is otherwise invalid.
        if rules.has_patterns() && target.pattern().is_some() {
            check_member_labels(target).map_err(refused)?;
        } else {
            check_labels(&target.labels).map_err(refused)?;
        }
        if !(1..=MAX_PLANS_PER_HOUR).contains(&target.plans_per_hour) {
            return Err(refused("plans_per_hour must be 1 to 3600"));
        }
        // The plan that started a longer cooldown would already be dropped from the history.
        if target.cooldown > PLAN_HISTORY_RETENTION {
            return Err(refused("cooldown must be at most 1 hour"));
        }
        if target.owner.is_empty() {
            return Err(refused("the target has no owner"));
        }
        if !target.seen.is_empty()
            && !matches!(target.kind, TargetKind::Pool { .. } | TargetKind::Number { .. })
        {
            return Err(refused("only pool and number targets can list series that measure their value"));
        }
        if target.seen.len() > MAX_TARGET_STATE_SERIES {
            return Err(refused("at most 8 series may measure a target's value"));
        }
    }
    Ok(())
}

/// Checks that target names are unique. Under rules 1 they must also be sorted; from rules 2 on, added
/// targets are appended. The error names the first two neighbours that are not in strict order, which need
/// not be the duplicates.
fn check_target_order(targets: &[Target], rules: Rules) -> Result<(), GenesisError> {
    let Some([earlier, later]) = targets.windows(2).find(|pair| pair[0].id >= pair[1].id) else {
        return Ok(()); // Strictly sorted names are also unique.
    };
    let names: BTreeSet<&TargetId> = targets.iter().map(|target| &target.id).collect();
    let allows_unsorted = rules.reconfigures_within_an_epoch();
    if allows_unsorted && names.len() == targets.len() {
        return Ok(());
    }
    Err(GenesisError::TargetOrder { earlier: earlier.id.clone(), later: later.id.clone() })
}

/// The timings and limits of the control cycle. `quorate config example` prints the defaults and explains
/// them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Parameters {
    /// The length of a window. Each replica sends one report per window.
    pub window: Millis,
    /// How long a replica waits for late samples after a window closes, before it reports.
    pub grace: Millis,
    /// How long the cluster waits for the remaining reports once it has a quorum of them, measured from the
    /// end of the window plus `grace`.
    pub settle: Millis,
    /// The maximum time after the end of a window until the cluster stops waiting for its reports.
    pub deadline: Millis,
    /// The maximum time from issuing a plan to logging it.
    pub activation_limit: Millis,
    /// The interval at which each shard gets a new head, even if nothing changed.
    pub head_slot: Millis,
    /// How long an agent may go without receiving a new head before it treats its newest head as stale.
    pub stale_after: Millis,
    /// The maximum time for which a series' last value stays valid without new samples.
    pub longest_hold: Millis,
    /// The maximum number of series in one report.
    pub series_limit: u32,
    /// The number of blocks between checkpoints. Replicas certify their state at each checkpoint and drop
    /// data that is older than two checkpoints.
    pub checkpoint_interval: u64,
    /// The maximum fraction of all targets that may be changing at once, in thousandths.
    pub changing_milli: u32,
}

/// The default wait for late samples from rules 2 on. By default, Prometheus sends a sample within 5 s of
/// scraping it.
const DEFAULT_GRACE_PERIOD: Millis = Millis::from_secs(6);

/// The maximum clock skew between a replica and its peers, from rules 2 on. A clock that is ahead shortens
/// the replica's wait for late samples by the same amount.
const CLOCK_TOLERANCE: Millis = Millis::from_secs(2);

impl Parameters {
    /// Returns the default parameters of these rules for a window length. From rules 2 on, the grace period
    /// is fixed instead of a fraction of the window, and the deadline grows with it if necessary.
    #[must_use]
    pub fn defaults_for_rules(rules: Rules, window: Millis) -> Self {
        let of_rules_1 = Self::for_window(window);
        if !rules.has_fixed_default_grace() {
            return of_rules_1;
        }
        let grace = DEFAULT_GRACE_PERIOD.min(window);
        let deadline = of_rules_1.deadline.max(grace.plus(of_rules_1.settle).plus(window.times(2)));
        Self { grace, deadline, ..of_rules_1 }
    }

    /// Returns how far a replica's clock may differ from its peers' clocks before the replica stops sending
    /// reports.
    #[must_use]
    pub fn clock_tolerance(&self, rules: Rules) -> Millis {
        if rules.caps_clock_tolerance() { self.grace.min(CLOCK_TOLERANCE) } else { self.grace }
    }

    /// Returns the default parameters of rules 1 for this window length.
    #[must_use]
    pub const fn for_window(window: Millis) -> Self {
        let millis = window.as_millis();
        // With a window of 10 s, `grace` is 2 s, `settle` 3 s, the deadline 30 s, the activation limit 20 s
        // and `longest_hold` 90 s.
        let grace = millis / 5;
        let settle = millis * 3 / 10;
        let three_windows = millis * 3;
        let two_windows = millis * 2;
        let min_deadline = grace + settle + two_windows;
        let min_activation_limit = 10_000; // 10 s
        // `Ord::max` is not available in a `const fn`.
        let deadline = if three_windows > min_deadline { three_windows } else { min_deadline };
        let activation_limit =
            if two_windows > min_activation_limit { two_windows } else { min_activation_limit };
        Self {
            window,
            grace: Millis::new(grace),
            settle: Millis::new(settle),
            deadline: Millis::new(deadline),
            activation_limit: Millis::new(activation_limit),
            head_slot: window,
            stale_after: Millis::new(three_windows),
            longest_hold: Millis::new(millis * 9),
            series_limit: 10_000,
            checkpoint_interval: CHECKPOINT_INTERVAL,
            changing_milli: 1000, // All targets may change at once.
        }
    }

    /// Checks that the parameters are in range and consistent with each other.
    pub fn check(&self) -> Result<(), GenesisError> {
        let settled_after = self.grace.plus(self.settle);
        let bounds = [
            (self.window > Millis::ZERO, "window must not be zero"),
            (self.grace <= self.window, "grace must be at most one window"),
            (
                self.deadline >= settled_after.plus(self.window),
                "deadline must be at least grace + settle + window",
            ),
            (self.activation_limit >= self.window, "activation_limit must be at least one window"),
            (self.head_slot >= self.window, "head_slot must be at least one window"),
            (
                self.head_slot.times(3) <= self.stale_after,
                "head_slot must be at most a third of stale_after, so that agents receive a new head \
                 before the previous one becomes stale",
            ),
            (self.longest_hold >= self.window, "longest_hold must be at least one window"),
            (self.series_limit > 0, "series_limit must not be zero"),
            (
                (1..=MAX_CHECKPOINT_INTERVAL).contains(&self.checkpoint_interval),
                "checkpoint_interval must be from 1 to 65536",
            ),
            ((1..=1000).contains(&self.changing_milli), "changing_at_once must be more than 0 and at most 1"),
        ];
        match bounds.iter().find(|(holds, _)| !holds) {
            Some((_, why)) => Err(GenesisError::Parameters(why)),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
