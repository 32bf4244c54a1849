//! What a cluster starts from: its parameters, targets and policies. The first root commits to its digest.

use borsh::{BorshDeserialize, BorshSerialize, io};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

use crate::{
    head::SHARD_TARGETS,
    policy::{BoundSource, Indicator, Labels, Mode, Policy, Target, TargetKind},
    rules::Rules,
};
use quorate_types::{Digest, MAX_DOCUMENT_BYTES, Millis, SourceId, TargetId};

mod changing;
mod instances;
mod policies;

pub use changing::Changing;
pub use instances::{Instances, MAX_INSTANCES, Template, some_names};
pub use policies::{
    MAX_WITNESSES, asked_policy, check_capacity, check_detection, check_fallback, check_over, check_witness,
};

/// The most targets a genesis may have: all shards that a shard's number can name, of 16 bits.
pub const MAX_TARGETS: usize = SHARD_TARGETS << 16;
/// The most policies that a genesis may declare. A template counts once, however many instances it has.
pub const MAX_POLICIES: usize = 256;
/// The most bytes that all policies may have together, as they are committed to: a kibibyte for each. The replicated state and
/// every evidence bundle carry them.
pub const MAX_POLICIES_BYTES: usize = MAX_POLICIES * 1024;
/// The longest name of a policy: it stands in findings, logs and the labels of metrics.
pub const MAX_POLICY_NAME_BYTES: usize = 64;
/// The most operators of a root: several for each owner of a large committee, and few enough that the stops of
/// all of them are kept for every target.
pub const MAX_OPERATORS: usize = 64;
/// The most sources that are bound to owners: as many as policies, because only they read whose a source is.
pub const MAX_SOURCES: usize = MAX_POLICIES;
/// The most windows that a conservation check adds up: each is remembered in the replicated state. Those of an hour
/// are 360; a replay's rounding makes some more of them.
pub const MAX_CONSERVATION_WINDOWS: u64 = 512;
/// The most plans an hour that a target may allow: one a second, more than any window's length gives.
pub const MAX_PLANS_PER_HOUR: u32 = 3600;
/// The most tasks that one plan may tell to run again: one page of an engine's API, read before and after. More
/// failures at once have a cause that a retry does not mend.
pub const MOST_RETRIES: u32 = 100;
/// The most series that a target names to be seen by: an engine tells of a pool's slots by some four states.
pub const MAX_SEEN_SERIES: usize = 8;
/// The most labels of a target: a series is told from others by a few attributes.
const MAX_LABELS: usize = 8;
/// The longest key or value of a label: Airflow's and Kubernetes' longest names fit.
const MAX_LABEL_BYTES: usize = 255;
/// A head's line without the target's name: field names, a digest, a sequence number, a mode.
const HEAD_LINE_BYTES: usize = 140;
/// A head without its lines: field names, two digests, numbers.
const HEAD_FRAME_BYTES: usize = 512;
/// After how many heights there is a checkpoint, unless the genesis says otherwise: a restart and a replica that is
/// behind then replay seconds of a busy cluster, and a checkpoint costs little of what so many blocks cost.
pub const CHECKPOINT_INTERVAL: u64 = 256;
/// The longest interval: a day of blocks in a cluster with windows of ten seconds.
const MAX_CHECKPOINT_INTERVAL: u64 = 65_536;
/// The most names that a choice may declare: every plan carries them all.
pub const MOST_CHOICES: usize = 32;
/// The longest unit of a number, in bytes: a few words.
pub const MAX_UNIT_BYTES: usize = 64;
/// The longest that a plan may stay applicable: a day-old order is no longer about what was seen.
pub const LONGEST_EXPIRY: Millis = Millis::from_secs(24 * 60 * 60);
/// How far back plans are remembered. No cooldown may be longer, because nothing would remember its start.
pub const REMEMBERED: Millis = Millis::from_secs(3600);

/// Everything that all replicas must hold equally before the first command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Genesis {
    /// By which rules all of it is meant.
    pub rules: Rules,
    /// Times and bounds of the control cycle.
    pub parameters: Parameters,
    /// Targets, each once: first those of the founding, sorted by name, then those that were added. From rules 3 on, an added
    /// target can also take the slot of a removed one.
    pub targets: Vec<Target>,
    /// The sources that belong to somebody, sorted by name, each once.
    pub sources: Vec<BoundSource>,
    /// Policies, in the order in which they are tried, with instances in the place of their templates.
    pub policies: Vec<Policy>,
    /// Which of the policies are instances; [`Self::with_policies`] sets both.
    pub instances: Instances,
}

impl BorshSerialize for Genesis {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        let Self { rules, parameters, targets, sources, .. } = self;
        (rules, parameters, targets, sources, self.declared()).serialize(writer)
    }
}

impl BorshDeserialize for Genesis {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let (rules, mut reader) = Rules::read(reader)?;
        let (parameters, targets, sources) = BorshDeserialize::deserialize_reader(&mut reader)?;
        Self::new(rules, parameters, targets, sources)
            .with_policies(&Vec::deserialize_reader(&mut reader)?)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

impl Genesis {
    /// One without policies.
    #[must_use]
    pub fn new(
        rules: Rules,
        parameters: Parameters,
        targets: Vec<Target>,
        sources: Vec<BoundSource>,
    ) -> Self {
        Self { rules, parameters, targets, sources, policies: Vec::new(), instances: Instances::default() }
    }

    /// The digest that the first root commits to.
    #[must_use]
    pub fn digest(&self) -> Digest {
        Digest::of_value(self)
    }

    /// The digest by which a change of policies names those in force.
    #[must_use]
    pub fn policies_digest(&self) -> Digest {
        Digest::of_value(&self.declarations().map(|(policy, _)| policy).collect::<Vec<_>>())
    }

    /// The targets that were not removed, with their places.
    pub fn present_targets(&self) -> impl Iterator<Item = (usize, &Target)> {
        self.targets.iter().enumerate().filter(|(_, target)| target.kind != TargetKind::Removed)
    }

    /// The target with this name.
    #[must_use]
    pub fn target(&self, id: &TargetId) -> Option<&Target> {
        self.targets.get(self.place(id)?)
    }

    /// Every indicator that is read from the reports: those of the policies, in their order, then those that their
    /// conditions read besides, in the same order.
    pub fn indicators(&self) -> impl Iterator<Item = &Indicator> {
        let own = self.policies.iter().map(|policy| &policy.indicator);
        own.chain(self.policies.iter().flat_map(|policy| policy.condition.further_indicators()))
    }

    /// The sources that policies and targets name for their series.
    #[must_use]
    pub fn named_sources(&self) -> BTreeSet<&SourceId> {
        let read = self.declarations().flat_map(|(policy, _)| policy.selectors());
        let seen = self.targets.iter().flat_map(|target| &target.seen);
        read.chain(seen).filter_map(|selector| selector.source.as_ref()).collect()
    }

    /// Checks everything that the stages of the control loop rely on.
    ///
    /// # Errors
    /// The first [`GenesisError`], in the order parameters, targets, sources, policies.
    pub fn check(&self) -> Result<(), GenesisError> {
        self.parameters.check()?;
        check_targets(&self.targets, self.rules)?;
        check_sources(&self.sources)?;
        self.check_policies()
    }
}

fn check_sources(sources: &[BoundSource]) -> Result<(), GenesisError> {
    if sources.len() > MAX_SOURCES {
        return Err(GenesisError::TooMany { what: "sources", got: sources.len(), most: MAX_SOURCES });
    }
    if !sources.is_sorted_by(|earlier, later| earlier.id < later.id) {
        return Err(GenesisError::Sources("they must be sorted by name, each once"));
    }
    if sources.iter().any(|source| source.owner.is_empty()) {
        return Err(GenesisError::Sources("one belongs to no owner; leave it out"));
    }
    Ok(())
}

/// The digest of policies in their order.
#[must_use]
pub fn policies_digest(policies: &[Policy]) -> Digest {
    Digest::of_value(policies)
}

/// Why a genesis is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GenesisError {
    /// A parameter is out of its bounds.
    #[error("parameters: {0}")]
    Parameters(&'static str),
    /// There are more targets or policies than the loop can carry.
    #[error("{got} {what}; at most {most} are allowed")]
    TooMany {
        /// Targets or policies.
        what: &'static str,
        /// How many there are.
        got: usize,
        /// The limit.
        most: usize,
    },
    /// Targets are not sorted by name, or one stands twice.
    #[error("targets must be sorted by name, each once: {later} stands after {earlier}")]
    TargetOrder {
        /// The target that stands first.
        earlier: TargetId,
        /// The one after it.
        later: TargetId,
    },
    /// A target's limits contradict each other.
    #[error("target {target}: {why}")]
    Target {
        /// Which target.
        target: TargetId,
        /// What is wrong.
        why: &'static str,
    },
    /// The sources' owners are not written as they must be.
    #[error("sources: {0}")]
    Sources(&'static str),
    /// A policy names a witness that does not exist.
    #[error("policy {policy:?}: there is no policy {witness:?} to be its witness")]
    UnknownWitness {
        /// Which policy.
        policy: String,
        /// What it names.
        witness: String,
    },
    /// A policy has no name, or another has it too.
    #[error("policy {name:?}: a policy's name has 1 to 64 bytes and stands only once")]
    PolicyName {
        /// The name.
        name: String,
    },
    /// A policy acts on a target that does not exist.
    #[error("policy {policy:?}: there is no target {target}")]
    UnknownTarget {
        /// Which policy.
        policy: String,
        /// What it names.
        target: TargetId,
    },
    /// A template does not fit some of its targets.
    #[error("policy {name:?} does not fit {targets}: {why}; change them, or name them in `except`")]
    Instances {
        /// Which template.
        name: String,
        /// How many targets, and the first names.
        targets: String,
        /// What is wrong.
        why: String,
    },
    /// A policy's condition or action cannot be.
    #[error("policy {name:?}: {why}")]
    Policy {
        /// Which policy.
        name: String,
        /// What is wrong.
        why: &'static str,
    },
}

fn check_targets(targets: &[Target], rules: Rules) -> Result<(), GenesisError> {
    if targets.len() > MAX_TARGETS {
        return Err(GenesisError::TooMany { what: "targets", got: targets.len(), most: MAX_TARGETS });
    }
    check_order(targets, rules)?;
    for shard in targets.chunks(SHARD_TARGETS) {
        let bytes: usize = shard.iter().map(|target| target.id.as_str().len() + HEAD_LINE_BYTES).sum();
        if bytes + HEAD_FRAME_BYTES > MAX_DOCUMENT_BYTES
            && let Some(first) = shard.first()
        {
            let why = "the names from here on are too long for one head of 64 KiB";
            return Err(GenesisError::Target { target: first.id.clone(), why });
        }
    }
    for target in targets {
        let refused = |why| GenesisError::Target { target: target.id.clone(), why };
        if target.kind == TargetKind::Removed && !rules.reconfigures_within_an_epoch() {
            return Err(refused("this cluster has rules 1, where a target cannot be removed"));
        }
        if !rules.targets_have_labels_and_mode() && (!target.labels.is_empty() || target.mode == Mode::Shadow)
        {
            return Err(refused("this cluster has rules 1, where targets have no labels and no `mode`"));
        }
        check_kind(&target.kind).map_err(refused)?;
        check_labels(&target.labels).map_err(refused)?;
        if !(1..=MAX_PLANS_PER_HOUR).contains(&target.plans_per_hour) {
            return Err(refused("plans_per_hour must be 1 to 3600"));
        }
        if target.cooldown > REMEMBERED {
            return Err(refused("cooldown must be at most 1 hour"));
        }
        if target.owner.is_empty() {
            return Err(refused("it belongs to no owner"));
        }
        if !target.seen.is_empty()
            && !matches!(target.kind, TargetKind::Pool { .. } | TargetKind::Number { .. })
        {
            return Err(refused("only a pool and a number are seen by series, and it is neither"));
        }
        if target.seen.len() > MAX_SEEN_SERIES {
            return Err(refused("at most 8 series may say how much it has"));
        }
    }
    Ok(())
}

/// Since rules 2, targets that are added stand behind the others.
fn check_order(targets: &[Target], rules: Rules) -> Result<(), GenesisError> {
    let pair = targets.windows(2).find_map(|pair| match pair {
        [earlier, later] if earlier.id >= later.id => Some((earlier.id.clone(), later.id.clone())),
        _ => None,
    });
    let Some((earlier, later)) = pair else { return Ok(()) };
    let names: BTreeSet<&TargetId> = targets.iter().map(|target| &target.id).collect();
    if rules.reconfigures_within_an_epoch() && names.len() == targets.len() {
        return Ok(());
    }
    Err(GenesisError::TargetOrder { earlier, later })
}

/// What a target's labels must be.
///
/// # Errors
/// What is wrong with them.
pub fn check_labels(labels: &Labels) -> Result<(), &'static str> {
    let is_text =
        |text: &String| (1..=MAX_LABEL_BYTES).contains(&text.len()) && !text.contains(char::is_control);
    let is_key =
        |key: &String| is_text(key) && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if labels.len() <= MAX_LABELS && labels.keys().all(is_key) && labels.values().all(is_text) {
        return Ok(());
    }
    Err(
        "a target has at most 8 labels, with keys of letters, digits and `_`, and values of 1 to 255 bytes without control characters",
    )
}

/// What a target's bounds must be for plans to be possible.
///
/// # Errors
/// What is wrong with them.
pub fn check_kind(kind: &TargetKind) -> Result<(), &'static str> {
    match kind {
        TargetKind::Pool { initial, min, max, .. } | TargetKind::Number { initial, min, max, .. }
            if !(min..=max).contains(&initial) =>
        {
            Err("min <= initial <= max must hold")
        }
        TargetKind::Pool { max_step: 0, .. } | TargetKind::Number { max_step: 0, .. } => {
            Err("max_step must be at least 1")
        }
        TargetKind::Number { unit, .. }
            if !(1..=MAX_UNIT_BYTES).contains(&unit.len()) || unit.chars().any(char::is_control) =>
        {
            Err("unit must have 1 to 64 bytes and no control characters")
        }
        TargetKind::Tasks { most, within }
            if !(1..=MOST_RETRIES).contains(most) || *within == Millis::ZERO =>
        {
            Err("most must be from 1 to 100, and within more than 0")
        }
        TargetKind::Choice { values, .. } if !(2..=MOST_CHOICES).contains(&values.len()) => {
            Err("values must be 2 to 32 names")
        }
        TargetKind::Choice { values, .. }
            if (1..values.len()).any(|at| values[..at].contains(&values[at])) =>
        {
            Err("a name stands twice among the values")
        }
        TargetKind::Choice { initial, values } if !values.contains(initial) => {
            Err("initial must be one of the values")
        }
        TargetKind::Pool { .. }
        | TargetKind::Switch { .. }
        | TargetKind::Tasks { .. }
        | TargetKind::Number { .. }
        | TargetKind::Choice { .. }
        | TargetKind::Notice
        | TargetKind::Removed => Ok(()),
    }
}

/// Times and bounds of the control cycle. The defaults and their reasons: `quorate config example`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Parameters {
    /// A window's length, which is also the reports' cadence.
    pub window: Millis,
    /// How long after a window's close its report waits for late samples.
    pub grace: Millis,
    /// How long after close + grace a quorum of reports waits for the missing ones.
    pub settle: Millis,
    /// How long after its close a window is final at the latest.
    pub deadline: Millis,
    /// How long after its issue a certified plan may still be logged.
    pub activation_limit: Millis,
    /// How often every shard's head is derived anew, even when nothing changed.
    pub head_slot: Millis,
    /// When an agent calls a head stale.
    pub stale_after: Millis,
    /// The longest that one reading of a series may hold.
    pub longest_hold: Millis,
    /// The most series that one report may carry.
    pub series_limit: u32,
    /// After how many heights the replicas certify their state and drop what is older than two such checkpoints.
    pub checkpoint_interval: u64,
    /// The largest share of all targets, in thousandths, that may be changing at once.
    pub changing_milli: u32,
}

/// How long late samples have since rules 2: by default Prometheus sends a sample within 5 s of its scrape.
const GRACE: Millis = Millis::from_secs(6);

/// How far a replica's clock may be from the others' since rules 2. So much of the grace is lost to late samples.
const CLOCK_TOLERANCE: Millis = Millis::from_secs(2);

impl Parameters {
    /// The default times of a cluster with these rules, for a window of this length.
    #[must_use]
    pub fn default_times(rules: Rules, window: Millis) -> Self {
        let first = Self::for_window(window);
        if !rules.has_fixed_default_grace() {
            return first;
        }
        let grace = GRACE.min(window);
        let deadline = first.deadline.max(grace.plus(first.settle).plus(window.times(2)));
        Self { grace, deadline, ..first }
    }

    /// How far a replica's clock may be from the others' before it reports nothing.
    #[must_use]
    pub fn clock_tolerance(&self, rules: Rules) -> Millis {
        if rules.caps_clock_tolerance() { self.grace.min(CLOCK_TOLERANCE) } else { self.grace }
    }

    /// The default times of rules 1 for a window of this length.
    #[must_use]
    pub const fn for_window(window: Millis) -> Self {
        let millis = window.as_millis();
        let grace = millis / 5;
        let settle = millis * 3 / 10;
        let three_windows = millis * 3;
        let other = grace + settle + 2 * millis;
        Self {
            window,
            grace: Millis::new(grace),
            settle: Millis::new(settle),
            deadline: Millis::new(if three_windows > other { three_windows } else { other }),
            activation_limit: Millis::new(if 2 * millis > 10_000 { 2 * millis } else { 10_000 }),
            head_slot: window,
            stale_after: Millis::new(three_windows),
            longest_hold: Millis::new(millis * 9),
            series_limit: 10_000,
            checkpoint_interval: CHECKPOINT_INTERVAL,
            changing_milli: 1000,
        }
    }

    /// Checks the times against each other.
    ///
    /// # Errors
    /// [`GenesisError::Parameters`] names the bound that does not hold.
    pub fn check(&self) -> Result<(), GenesisError> {
        let finality = self.grace.plus(self.settle);
        let bounds = [
            (self.window > Millis::ZERO, "window must not be zero"),
            (self.grace <= self.window, "grace must be at most one window"),
            (
                self.deadline >= finality.plus(self.window),
                "deadline must be at least grace + settle + window",
            ),
            (self.activation_limit >= self.window, "activation_limit must be at least one window"),
            (self.head_slot >= self.window, "head_slot must be at least one window"),
            (self.head_slot.times(3) <= self.stale_after, "head_slot must be at most a third of stale_after"),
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
