//! Policies: what operators want done about which finding. And targets with their limits: what no plan may
//! ever do to them.
//!
//! These are the checked, typed forms, as the genesis commits them; reading them from TOML is the
//! service's business, but for the words that stand there for what has no parameters.

pub mod expression;

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use strum::{IntoStaticStr, VariantArray};

pub use crate::plan::Risk;
use crate::{
    observation::Attributes,
    plan::{DesiredState, Limits, OnStale},
    policy::expression::Expression,
    rules::Rules,
};
use quorate_types::{Millis, PublicKey, Quantity, Sensitivity, ShortName, SourceId, TargetId, UnixMillis};

mod encoding;
mod template;

pub use template::{ForEach, Labels, instance_name, matches, notice_name, split_instance_name};

/// Which series an indicator reads: those that have all that is named here.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Selector {
    /// The posting engine; any when absent.
    pub source: Option<SourceId>,
    /// The metric's exact name.
    pub name: String,
    /// Attributes that the series has, among its own or its resource's.
    pub attributes: Attributes,
}

/// What is computed from one series' summary of a window.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    IntoStaticStr,
    VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Statistic {
    /// The newest value of a level.
    Last,
    /// The smallest value of a level.
    Min,
    /// The largest value of a level.
    Max,
    /// The mean value of a level or of a distribution's new values.
    Mean,
    /// By how much a rising sum rose, or how many values a distribution gained.
    Increase,
    /// What half of a distribution's new values do not exceed.
    P50,
    /// What nine tenths of them do not exceed.
    P90,
    /// What all but a hundredth of them do not exceed.
    P99,
}

impl Statistic {
    /// Every statistic, in order.
    pub const ALL: [Self; Self::VARIANTS.len()] = *Self::VARIANTS.first_chunk().expect("as many");

    /// Its name in policy files and in the store.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Of a quantile, which share of the values does not exceed it, in thousandths.
    #[must_use]
    pub const fn quantile(self) -> Option<u64> {
        match self {
            Self::P50 => Some(500),
            Self::P90 => Some(900),
            Self::P99 => Some(990),
            Self::Last | Self::Min | Self::Max | Self::Mean | Self::Increase => None,
        }
    }
}

/// How several matching series become one value, within one report.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Combine {
    /// Their sum (for means and quantiles: the one over all their values).
    #[default]
    Sum,
    /// The smallest.
    Min,
    /// The largest.
    Max,
}

/// One number per report and window, which is then merged over the reports.
///
/// It is computed within each report first: a sum or a mean of separately merged parts could be a value
/// that no replica saw.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Indicator {
    /// Which series.
    pub selector: Selector,
    /// What of each.
    pub statistic: Statistic,
    /// And of all of them.
    pub combine: Combine,
}

/// On which side of a threshold the symptom lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum Side {
    /// The symptom is a value at or above the threshold.
    Above,
    /// The symptom is a value at or below the threshold.
    Below,
}

/// When a policy's symptom is there.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Condition {
    /// The indicator reaches `enter` and stays for `hold`; the symptom ends past `leave`.
    Threshold {
        /// On which side the symptom lies.
        side: Side,
        /// Where the symptom begins.
        enter: Quantity,
        /// Where it ends; at or on the healthy side of `enter`.
        leave: Quantity,
        /// How long the value must have been past `enter` without a break; zero acts at once.
        hold: Millis,
    },
    /// The indicator has no samples for this many thousandths of its learned interval (usually 1,500).
    Absence {
        /// Thousandths of the learned interval.
        after_milli_intervals: u32,
    },
    /// What flowed in (the indicator's series) less what flowed out is not by how much the stock changed. It raises
    /// findings about its source and has no action.
    Conservation {
        /// The rising sums of what flowed out.
        outflow: Selector,
        /// The levels of what is there.
        stock: Selector,
        /// How much may be missing or too much.
        tolerance: Quantity,
        /// Over which span all of it is added up.
        over: Millis,
    },
    /// The indicator counts the jobs that arrive, and what is found is how many slots they ask for.
    Capacity(Box<Capacity>),
    /// A detector that learns from the indicator's values finds something in them, and has for `hold`.
    Detection {
        /// What it looks for.
        detection: Box<Detection>,
        /// How long it must have lasted; zero for what is found in one value.
        hold: Millis,
    },
    /// An expression holds, and has held for `hold`.
    Expression {
        /// The expression. The first series that it names is the indicator; an expression over findings alone has the
        /// indicator of the first policy that it asks.
        expression: Box<Expression>,
        /// The other series, in the order of their names.
        others: Vec<Indicator>,
        /// How long it must have held without a break; zero acts at once.
        hold: Millis,
    },
    /// Like `Absence`, but a counter that does not rise counts as silent too (rules 3).
    Inactivity {
        /// Thousandths of the learned interval between rises.
        after_milli_intervals: u32,
    },
}

impl Condition {
    /// What it reads beside the policy's own indicator.
    #[must_use]
    pub fn further_indicators(&self) -> Vec<&Indicator> {
        match self {
            Self::Threshold { .. }
            | Self::Absence { .. }
            | Self::Inactivity { .. }
            | Self::Conservation { .. } => Vec::new(),
            Self::Capacity(capacity) => vec![&capacity.work, &capacity.completions, &capacity.backlog],
            Self::Detection { detection, .. } => detection.besides().into_iter().collect(),
            Self::Expression { others, .. } => others.iter().collect(),
        }
    }
}

/// What a detector over a series looks for (rules ANA-U1 to ANA-U8). Policy files write those without parameters as a
/// word.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Detection {
    /// A value unlike every earlier one, alone or beside the mean of the last ones.
    Novelty,
    /// A value that level and trend did not predict.
    Holt,
    /// A value outside of the range of all earlier ones.
    Range,
    /// A level that has moved and stays there.
    LevelShift,
    /// The indicator counts errors, and they use up the error budget too fast.
    #[serde(skip)]
    BurnRate {
        /// The share of successes that is promised: above 0 and below 1.
        objective: Quantity,
        /// How many there were of both, errors and successes.
        of: Indicator,
    },
    /// A trend that reaches a limit from below.
    #[serde(skip)]
    Limit {
        /// The limit.
        limit: Quantity,
        /// How soon it is reached.
        within: Millis,
    },
    /// The indicator counts what is completed, and nothing is while work waits.
    #[serde(skip)]
    Stall {
        /// How much work waits.
        backlog: Indicator,
    },
    /// A value farther from the series' level than values usually are (rules 2).
    Outlier,
    /// One of these at another sensitivity than the normal one (rules 2).
    #[serde(skip)]
    Tuned {
        /// Which.
        unusual: Tunable,
        /// How readily it speaks.
        sensitivity: Sensitivity,
    },
    /// A level that usually moves stands still (rules 2).
    Frozen,
}

/// The detectors that have a sensitivity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Tunable {
    /// [`Detection::Novelty`].
    Novelty,
    /// [`Detection::Outlier`].
    Outlier,
}

impl Detection {
    /// What it reads beside the policy's own indicator.
    #[must_use]
    pub const fn besides(&self) -> Option<&Indicator> {
        match self {
            Self::BurnRate { of: other, .. } | Self::Stall { backlog: other } => Some(other),
            Self::Novelty
            | Self::Holt
            | Self::Range
            | Self::LevelShift
            | Self::Limit { .. }
            | Self::Outlier
            | Self::Tuned { .. }
            | Self::Frozen => None,
        }
    }

    /// Whether it is found in one value: it is not a state that lasts.
    #[must_use]
    pub const fn is_of_one_value(&self) -> bool {
        match self {
            Self::Novelty
            | Self::Holt
            | Self::Range
            | Self::LevelShift
            | Self::Outlier
            | Self::Tuned { .. } => true,
            Self::BurnRate { .. } | Self::Limit { .. } | Self::Stall { .. } | Self::Frozen => false,
        }
    }

    /// The same at this sensitivity, if it has any. Under rules 2 `holt` and `range` are other names of `outlier`.
    #[must_use]
    pub const fn tuned(&self, sensitivity: Sensitivity) -> Option<Self> {
        let unusual = match self {
            Self::Novelty => Tunable::Novelty,
            Self::Outlier | Self::Holt | Self::Range => Tunable::Outlier,
            Self::Tuned { unusual, .. } => *unusual,
            Self::LevelShift
            | Self::BurnRate { .. }
            | Self::Limit { .. }
            | Self::Stall { .. }
            | Self::Frozen => return None,
        };
        Some(Self::Tuned { unusual, sensitivity })
    }
}

/// A model of how many slots a load asks for (rules ANA-C1 to ANA-C9).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Capacity {
    /// How long the finished jobs were worked on, in seconds, as an increase.
    pub work: Indicator,
    /// How many jobs were finished, as an increase.
    pub completions: Indicator,
    /// How many jobs wait.
    pub backlog: Indicator,
    /// Which share of the slots' time is to be work, in thousandths.
    pub utilization_milli: u32,
    /// Within which time the backlog is to be gone.
    pub drain: Millis,
    /// How long a new slot takes to work: so far ahead the load is forecast.
    pub lead: Millis,
    /// How long a change of the load takes to be believed, beyond its window.
    pub smooth: Millis,
    /// How long the highest recommendation holds before there may be fewer slots.
    pub keep: Millis,
}

/// How a policy's action changes its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Change {
    /// Adds slots to a pool or so much to a number (takes it away when negative), within the target's limits.
    AddSlots(i32),
    /// Gives a pool exactly so many slots, or a number this value.
    SetSlots(u32),
    /// Stops the target from starting new work.
    Pause,
    /// Lets it start new work again.
    Resume,
    /// Tells tasks that failed since the last retry to run again.
    Retry,
    /// Gives a pool as many slots as the condition's capacity model found, within the target's limits.
    Scale,
    /// Puts one of a choice's names in force.
    Choose(ShortName),
    /// Tells people of the symptom, once.
    Notify,
    /// Like `Resume`, but also if a person has paused the target (rules 3).
    ResumeManualPause,
}

/// How many operators must approve a policy's plans before agents may apply them (rules FOLD-G1 to FOLD-G6).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Approvals {
    /// How many, each acting for another owner. Where none is needed, nothing else is said.
    pub needed: u32,
    /// How long they have, from the plan's issue.
    pub within: Millis,
    /// Whether one of them must act for the target's owner.
    pub of_owner: OwnersApproval,
}

impl Approvals {
    /// Plans that agents may apply at once.
    pub const NONE: Self = Self { needed: 0, within: Millis::ZERO, of_owner: OwnersApproval::Optional };
}

/// Whether the target's owner must be among those who approve.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum OwnersApproval {
    /// It counts as any other's.
    #[default]
    Optional,
    /// Without it there are never enough.
    Required,
}

/// A source of telemetry and who answers for it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct BoundSource {
    /// The posting engine's name.
    pub id: SourceId,
    /// The owner that it belongs to, by its name in the root.
    pub owner: String,
}

/// Whether a policy's plans are made or only told.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// What it would do is derived and reported as advice. It never makes a plan.
    #[default]
    Shadow,
    /// It makes plans.
    Act,
}

/// Whether a policy may move its target's number in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Way {
    /// It may.
    #[default]
    Open,
    /// Operators have paused it.
    Paused,
}

/// In one direction, up or down: what holds a policy back that moves its target's number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Direction {
    /// Whether it may.
    pub way: Way,
    /// The most slots that its plans of the last 60 minutes may have moved this way.
    pub slots_per_hour: Option<u32>,
    /// How long after any plan that moved its target the other way it waits.
    pub after_reversal: Millis,
    /// The least that a plan of it moves this way: less is not worth a change.
    pub dead_band: u32,
}

impl Direction {
    /// Nothing holds it back.
    pub const OPEN: Self =
        Self { way: Way::Open, slots_per_hour: None, after_reversal: Millis::ZERO, dead_band: 0 };
}

/// What is done about a plan that made things worse.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum IfWorse {
    /// A new plan takes it back.
    #[default]
    Rollback,
    /// It stays: taking it back would do more harm, or operators want to look first.
    Keep,
    /// Like `Rollback`, but also for a pause, which otherwise stays (rules 3).
    Resume,
}

/// What a policy's plans are judged by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Judged {
    /// Whether its symptom ends.
    #[default]
    BySymptom,
    /// Nothing: what it does is not meant to end what it acts on, as when it gives back what is not needed any more.
    ByNothing,
}

/// Where a policy's target goes when the policy has been blind for long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Fallback {
    /// To which state: a change that says it whatever the present one is.
    pub change: Change,
    /// For how long the policy's input must have been disputed, unconfirmed or missing.
    pub after: Millis,
}

/// What holds a policy back, beside its target's limits. The default is that of a new policy: in shadow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Controls {
    /// Whether it acts.
    pub mode: Mode,
    /// The most slots that one plan of it may add or take away, where that is less than its target allows.
    pub max_step: Option<u32>,
    /// At most so many plans of it in any 60 minutes of agreed time.
    pub plans_per_hour: Option<u32>,
    /// The largest share of all targets, or of its template's, in thousandths, that changes at once when it plans.
    pub changing_milli: Option<u32>,
    /// Where it adds slots.
    pub up: Direction,
    /// Where it takes slots away.
    pub down: Direction,
    /// What its plans are judged by.
    pub judged: Judged,
    /// What is done about a plan of it that made things worse.
    pub if_worse: IfWorse,
    /// What is done when it is blind; nothing, unless it says so.
    pub fallback: Option<Fallback>,
    /// Who must approve its plans.
    pub approvals: Approvals,
}

impl Controls {
    /// Of a policy that acts within its target's limits alone.
    pub const ACTING: Self = Self {
        mode: Mode::Act,
        max_step: None,
        plans_per_hour: None,
        changing_milli: None,
        up: Direction::OPEN,
        down: Direction::OPEN,
        judged: Judged::BySymptom,
        if_worse: IfWorse::Rollback,
        fallback: None,
        approvals: Approvals::NONE,
    };
}

/// What a policy does about its symptom.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Action {
    /// To which target.
    pub target: TargetId,
    /// What.
    pub change: Change,
    /// No further plan of this policy so long after its last one.
    pub cooldown: Millis,
    /// How long a plan may be applied after it was issued.
    pub expiry: Millis,
    /// How much harm it can do.
    pub risk: Risk,
    /// What the agent does with an applied plan when heads grow stale.
    pub on_stale: OnStale,
    /// How long after the application the indicator must be back at `leave` for the plan to have helped.
    pub verify_within: Millis,
    /// What holds it back.
    pub controls: Controls,
    /// The policies that must see something as well, by their names.
    pub witnesses: Vec<String>,
}

/// One policy. Without an action it only raises a finding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Its name, unique in the genesis.
    pub name: String,
    /// What it looks at.
    pub indicator: Indicator,
    /// When it acts.
    pub condition: Condition,
    /// What it does.
    pub action: Option<Action>,
    /// Of a template: the targets for which it has instances (rules 2).
    pub for_each: Option<Box<ForEach>>,
    /// The span over which its indicator's increases are added up, if not over one window (rules 2).
    pub over: Option<Millis>,
}

impl Policy {
    /// Every selector by which it reads series.
    #[must_use]
    pub fn selectors(&self) -> Vec<&Selector> {
        let further = self.condition.further_indicators();
        let read = std::iter::once(&self.indicator).chain(further).map(|indicator| &indicator.selector);
        let added_up = match &self.condition {
            Condition::Conservation { outflow, stock, .. } => vec![outflow, stock],
            Condition::Threshold { .. }
            | Condition::Absence { .. }
            | Condition::Inactivity { .. }
            | Condition::Capacity(_)
            | Condition::Detection { .. }
            | Condition::Expression { .. } => Vec::new(),
        };
        read.chain(added_up).collect()
    }

    /// Returns the setting in it that needs newer rules than these, if there is one.
    #[must_use]
    pub fn newer_setting(&self, rules: Rules) -> Option<&'static str> {
        let acts = |is: fn(&Action) -> bool| self.action.as_ref().is_some_and(is);
        if matches!(self.condition, Condition::Inactivity { .. }) && !rules.has_inactivity_condition() {
            Some("`inactive` needs rules 3: see docs/upgrade.md, or use `below = 0` with `over`")
        } else if acts(|action| action.change == Change::ResumeManualPause) && !rules.observes_targets() {
            Some("`undo_manual_pause` needs rules 3: see docs/upgrade.md")
        } else if acts(|action| action.controls.if_worse == IfWorse::Resume) && !rules.protects_pauses() {
            Some("`if_worse = \"resume\"` needs rules 3: see docs/upgrade.md")
        } else {
            None
        }
    }

    /// Whether its plans are judged by whether its symptom ends.
    #[must_use]
    pub fn is_judged(&self) -> bool {
        let by_symptom = match &self.condition {
            Condition::Threshold { .. } | Condition::Absence { .. } | Condition::Inactivity { .. } => true,
            // Findings are not metrics, and only metrics judge.
            Condition::Expression { expression, .. } => !expression.names().is_empty(),
            // What a load asked for is not a bound to come back to: the next recommendation is the judgement.
            Condition::Capacity(_) | Condition::Conservation { .. } => false,
            // What a detector calls usual moves with what it sees: there is no bound to come back to.
            Condition::Detection { .. } => false,
        };
        self.action.as_ref().is_some_and(|action| match (action.change, action.controls.judged) {
            // To tell people ends no symptom.
            (Change::Notify, Judged::BySymptom | Judged::ByNothing) | (_, Judged::ByNothing) => false,
            (_, Judged::BySymptom) => by_symptom,
        })
    }
}

/// What a target is and the bounds of its absolute state.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TargetKind {
    /// A pool of worker slots.
    Pool {
        /// Slots it has before the first plan.
        initial: u32,
        /// The fewest slots a plan may give it.
        min: u32,
        /// The most slots a plan may give it.
        max: u32,
        /// The most slots one plan may add or take away.
        max_step: u32,
    },
    /// Something that runs or is paused.
    Switch {
        /// Whether it is paused before the first plan.
        initially_paused: bool,
    },
    /// Tasks that can be told to run again after they failed.
    Tasks {
        /// The most tasks that one plan may tell to run again: failed ones, and those that wait for them.
        most: u32,
        /// How long ago they may have failed.
        within: Millis,
    },
    /// Any other number that plans may change: runs at once, starts a minute.
    Number {
        /// What is counted.
        unit: String,
        /// Its value before the first plan.
        initial: u32,
        /// The least that a plan may make it.
        min: u32,
        /// The most that a plan may make it.
        max: u32,
        /// The most by which one plan may change it.
        max_step: u32,
    },
    /// Something of which one of several names is in force: a route, a version, one after another or side by side.
    Choice {
        /// What is in force before the first plan.
        initial: ShortName,
        /// All names, each once.
        values: Vec<ShortName>,
    },
    /// People who are told of symptoms.
    Notice,
    /// Nothing any more. Its place stays empty, because targets keep theirs for life.
    Removed,
}

impl TargetKind {
    /// What a plan for it is checked against.
    #[must_use]
    pub fn limits(&self) -> Limits {
        match self.clone() {
            Self::Pool { min, max, max_step, .. } => Limits::Slots { min, max, max_step },
            Self::Switch { .. } => Limits::Switch {},
            Self::Tasks { most, within } => Limits::Tasks { most, within },
            Self::Number { unit, min, max, max_step, .. } => Limits::Number { unit, min, max, max_step },
            Self::Choice { values, .. } => Limits::Choice { values },
            Self::Notice | Self::Removed => Limits::Notice {},
        }
    }

    /// The state before the first plan.
    #[must_use]
    pub const fn first_state(&self) -> DesiredState {
        match self {
            Self::Pool { initial, .. } => DesiredState::Slots { slots: *initial },
            Self::Switch { initially_paused: true } => DesiredState::Paused {},
            Self::Switch { initially_paused: false } => DesiredState::Running {},
            Self::Tasks { .. } => DesiredState::Retried { after: UnixMillis::ZERO, until: UnixMillis::ZERO },
            Self::Number { initial, .. } => DesiredState::Number { value: *initial },
            Self::Choice { initial, .. } => DesiredState::Chosen { choice: *initial },
            Self::Notice | Self::Removed => DesiredState::Untold {},
        }
    }

    /// Whether such a target can be in this state, within its bounds or not.
    #[must_use]
    pub const fn can_be(&self, state: DesiredState) -> bool {
        match state {
            DesiredState::Slots { .. } => matches!(self, Self::Pool { .. }),
            DesiredState::Paused {} | DesiredState::Running {} => matches!(self, Self::Switch { .. }),
            DesiredState::Retried { .. } => matches!(self, Self::Tasks { .. }),
            DesiredState::Number { .. } => matches!(self, Self::Number { .. }),
            DesiredState::Chosen { .. } => matches!(self, Self::Choice { .. }),
            DesiredState::Untold {} | DesiredState::Told { .. } => matches!(self, Self::Notice),
        }
    }
}

/// A target with its limits: the invariants that `plan::check` holds every plan against.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// Its name.
    pub id: TargetId,
    /// What it is.
    pub kind: TargetKind,
    /// No plan so long after the last one for this target, whichever policy asks.
    pub cooldown: Millis,
    /// At most so many plans in any 60 minutes of agreed time.
    pub plans_per_hour: u32,
    /// The owner that the target belongs to, by its name in the root: its operators bind agents' keys and lift
    /// anybody's stop.
    pub owner: String,
    /// The first key that is bound to the target: whose receipts count.
    pub agent: PublicKey,
    /// The series that add up to a pool's slots, so that what its agent says can be compared with them; empty when none do.
    pub seen: Vec<Selector>,
    /// What templates fill in for it (rules 2).
    pub labels: Labels,
    /// In shadow, every policy only advises for it (rules 2).
    pub mode: Mode,
}
