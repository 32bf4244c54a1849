//! The settings that decide when targets may change and who may propose a change: calendars, proposers and the
//! approvals of proposals (since rules version 3). They also include the cluster's settings that later rules added.
//!
//! They are signed and changed together with the policies.

mod bounds;
mod calendar;
mod encoding;
mod proposer;

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

pub use self::{
    bounds::{CalendarBound, SizeBounds},
    calendar::{Calendar, MINUTES_PER_DAY, WeeklyPeriod, ZoneOffsets},
    proposer::{ChangeKind, Proposer},
};
use crate::{
    observation::AttributeValue,
    pattern::Pattern,
    policy::goal::goal_of_engaging_policy,
    policy::{
        ActionKind, Condition, Indicator, Policy, PolicyMode, Selector, SeriesAggregation, Statistic, Target,
        TargetKind, ThresholdSide, matches_glob, split_instance_name,
    },
    rules::Rules,
};
use quorate_types::{Digest, Millis, Quantity, ShortName, TargetId};

/// The labels with which the Prometheus operator, and Mimir and Cortex, identify the server within a high-availability pair.
pub const STANDARD_HA_LABELS: [&str; 2] = ["prometheus_replica", "__replica__"];
/// The maximum number of further such labels. Every label of every remote-write series is compared with each.
const MAX_HA_LABELS: usize = 8;
/// The name of the series that stands for a calendar in a policy's condition.
const CALENDAR_SERIES: &str = "quorate.calendar";
/// The maximum encoded size of these settings, so that they fit into one request together with some policies.
const MAX_ENCODED_BYTES: usize = 24 * 1024;
/// The maximum number of calendars. Each is evaluated for every plan.
const MAX_CALENDARS: usize = 32;
/// The maximum number of proposers. The replicated state keeps each one's recent proposals.
const MAX_PROPOSERS: usize = 64;
/// The maximum of every duration in [`ProposalSettings`].
const MAX_DURATION: Millis = Millis::from_secs(31 * 86_400);

/// The share of its targets that a template holds paused at most, in thousandths, unless it states another.
const DEFAULT_PAUSE_CAP_MILLI: usize = 100;
/// The least that this default allows. One or two failing targets need not have a common cause.
const MIN_DEFAULT_PAUSE_CAP: usize = 3;

/// The calendars, the proposers and the settings for proposals.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Governance {
    pub proposals: ProposalSettings,
    /// The scripts and AI agents that may propose changes, by name.
    pub proposers: BTreeMap<String, Proposer>,
    pub calendars: BTreeMap<String, Calendar>,
    /// The policies that may act only during or outside a calendar, by the policy's declared name.
    pub schedules: BTreeMap<String, Schedule>,
    /// The labels that identify the Prometheus server within a high-availability pair, besides [`STANDARD_HA_LABELS`]
    /// (since rules version 4).
    pub ha_labels: BTreeSet<String>,
    /// The patterns whose members become targets, sorted by name (since rules version 4).
    pub patterns: Vec<Pattern>,
    /// The declared names of the policies that page while their symptom lasts (since rules version 4).
    pub pages: BTreeSet<String>,
    /// The share of its targets that a template may hold paused, in thousandths, if it states one (since rules version 4).
    pub pause_caps: BTreeMap<String, u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ProposalSettings {
    /// The number of approvals that an operator's proposal needs.
    pub approvals: u32,
    /// The time within which a proposal must be approved and become a plan.
    pub approve_within: Millis,
    /// The longest time for which a proposal may hold its value.
    pub max_hold: Millis,
    /// The time after which the effect of a proposal's plan is evaluated.
    pub verify_within: Millis,
}

impl Default for ProposalSettings {
    fn default() -> Self {
        Self {
            approvals: 1,
            approve_within: Millis::from_secs(3600),
            max_hold: Millis::from_secs(86_400),
            verify_within: Millis::from_secs(300),
        }
    }
}

/// The times during a calendar, or those outside it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Schedule {
    pub calendar: String,
    /// Whether these are the times during the calendar.
    pub is_during: bool,
}

impl Schedule {
    /// Returns `during` or `outside`, which is also the key in a policy file.
    #[must_use]
    pub const fn keyword(&self) -> &'static str {
        if self.is_during { "during" } else { "outside" }
    }

    /// Returns the query and the condition of a policy that fires at these times. The fold gives that query the
    /// value 1 during the calendar and 0 outside it, regardless of the telemetry (FOLD-K1).
    #[must_use]
    pub fn to_condition(&self) -> (Indicator, Condition) {
        let attributes =
            [("name".to_owned(), AttributeValue::Text(self.calendar.clone()))].into_iter().collect();
        let selector = Selector { source: None, name: CALENDAR_SERIES.to_owned(), attributes };
        // The condition starts at the value 1 and ends at 0 for `during`, and the reverse for `outside`.
        let (side, enter, leave) =
            if self.is_during { (ThresholdSide::Above, 1, 0) } else { (ThresholdSide::Below, 0, 1) };
        let enter = Quantity::from_u64(enter);
        let leave = Quantity::from_u64(leave);
        let indicator = Indicator { selector, statistic: Statistic::Last, combine: SeriesAggregation::Sum };
        (indicator, Condition::Threshold { side, enter, leave, hold: Millis::ZERO })
    }
}

impl std::fmt::Display for Schedule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} calendar {}", self.keyword(), self.calendar)
    }
}

impl Policy {
    /// Returns whether the policy is a template that may hold only a share of its targets paused (PLAN-45).
    #[doc(hidden)]
    #[must_use]
    pub fn has_pause_cap(&self, rules: Rules) -> bool {
        rules.caps_pauses()
            && self.acts_on_each_target()
            && self.action.as_ref().is_some_and(|action| action.change == ActionKind::Pause)
            && self.calendar_condition().is_none()
    }

    /// Returns the times at which the policy fires, if its condition is a calendar.
    #[must_use]
    pub fn calendar_condition(&self) -> Option<Schedule> {
        let selector = &self.indicator.selector;
        if selector.name != CALENDAR_SERIES || self.over.is_some() {
            return None;
        }
        // The first attribute's value should be the calendar's name. The comparison below checks its key.
        let (_, AttributeValue::Text(calendar)) = selector.attributes.iter().next()? else { return None };
        // The policy has a calendar condition only if it is exactly what one of the two schedules produces.
        let schedules = [true, false].map(|is_during| Schedule { calendar: calendar.clone(), is_during });
        schedules
            .into_iter()
            .find(|schedule| schedule.to_condition() == (self.indicator.clone(), self.condition.clone()))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {why}", format!("{table} {}", name.escape_debug()).trim_end())]
pub struct GovernanceError {
    /// The table in the policy file.
    pub table: &'static str,
    /// The name of the entry. It is empty for a table that occurs once.
    pub name: String,
    pub why: String,
}

impl Governance {
    /// Returns whether nothing is configured.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Combines the digest of the policies with these settings. Default settings leave it as it is.
    #[must_use]
    pub fn digest_with(&self, policies: Digest) -> Digest {
        if self.is_default() { policies } else { Digest::of_value(&(policies, self)) }
    }

    /// Returns the proposer with this key ID, and its name.
    #[must_use]
    pub fn proposer_by_key(&self, key: Digest) -> Option<(&String, &Proposer)> {
        self.proposers.iter().find(|(_, proposer)| proposer.key_id() == key)
    }

    /// Returns the name under which the requests of the proposer with this key are logged.
    #[must_use]
    pub fn proposer_label(&self, key: Digest) -> Option<String> {
        self.proposer_by_key(key).map(|(name, _)| format!("proposer {name}"))
    }

    /// Returns the schedule of a policy, or of the template that it is an instance of.
    #[must_use]
    pub fn schedule_for(&self, policy: &str) -> Option<&Schedule> {
        // A brake is engaged on its goal's schedule, and can always be released.
        let template = split_instance_name(policy).map(|(template, _)| template);
        self.schedules.get(template.or(goal_of_engaging_policy(policy)).unwrap_or(policy))
    }

    /// Returns whether a policy, or the template that it is an instance of, asks for a page.
    #[must_use]
    pub fn asks_for_page(&self, policy: &str) -> bool {
        self.pages.contains(split_instance_name(policy).map_or(policy, |(template, _)| template))
    }

    /// Returns how many of its `targets` a template may hold paused (PLAN-45).
    #[must_use]
    pub fn pause_cap(&self, template: &str, targets: usize) -> usize {
        match self.pause_caps.get(template) {
            // Rounding down must not keep a template with few targets from pausing any.
            Some(milli) => (targets * *milli as usize / 1000).max(1),
            None => (targets * DEFAULT_PAUSE_CAP_MILLI / 1000).max(MIN_DEFAULT_PAUSE_CAP),
        }
    }

    /// Returns the calendars that can freeze a target, with their names.
    pub fn freezes_for(&self, target: &TargetId) -> impl Iterator<Item = (&String, &Calendar)> {
        self.calendars
            .iter()
            .filter(|(_, calendar)| calendar.freezes.iter().any(|pattern| matches_glob(pattern, target)))
    }

    /// Returns the owners that must sign a change from `before`: the owner of each new or changed proposer, and the
    /// owners of the `targets` and patterns that such a proposer may change without approval.
    #[must_use]
    pub fn owners_of_changed_proposers(&self, before: &Self, targets: &[Target]) -> BTreeSet<String> {
        let mut owners = BTreeSet::new();
        for (name, proposer) in &self.proposers {
            if before.proposers.get(name) == Some(proposer) {
                continue;
            }
            owners.extend(proposer.owner.clone());
            let acts_alone = proposer.approvals == 0 && proposer.mode == PolicyMode::Act;
            if !acts_alone {
                continue;
            }
            let is_covered = |target: &&Target| {
                target.kind != TargetKind::Removed
                    && proposer.targets.iter().any(|glob| matches_glob(glob, &target.id))
            };
            owners.extend(targets.iter().filter(is_covered).map(|target| target.owner.clone()));
            let reaches = |pattern: &&Pattern| proposer.targets.iter().any(|glob| pattern.may_overlap(glob));
            owners.extend(self.patterns.iter().filter(reaches).map(|pattern| pattern.owner.clone()));
        }
        owners
    }

    /// Returns an error message if a setting needs newer rules than `rules`.
    #[must_use]
    pub fn unsupported_setting(&self, rules: Rules) -> Option<&'static str> {
        if !self.patterns.is_empty() && !rules.has_patterns() {
            return Some("`[[pattern]]` needs rules 4: see docs/upgrade.md");
        }
        let supports_pages = rules.counts_failures_in_a_row(); // Rules 4 introduced both.
        if !self.pages.is_empty() && !supports_pages {
            return Some("`page` needs rules 4: see docs/upgrade.md");
        }
        if !self.pause_caps.is_empty() && !rules.caps_pauses() {
            return Some("`max_paused` needs rules 4: see docs/upgrade.md");
        }
        if !self.ha_labels.is_empty() && !rules.has_ha_labels_setting() {
            return Some("`ha_labels` needs rules 4: see docs/upgrade.md");
        }
        None
    }

    /// Validates `ha_labels`: the labels that tell the members of a highly available Prometheus pair apart,
    /// and that are dropped from remote write. First checks that `rules` support this and every other
    /// governance setting.
    fn check_ha_labels(&self, rules: Rules) -> Result<(), &'static str> {
        let is_reserved = |label: &String| ["__name__", "job", "instance", "le"].contains(&label.as_str());
        if let Some(why) = self.unsupported_setting(rules) {
            Err(why)
        } else if self.ha_labels.len() > MAX_HA_LABELS
            || self.ha_labels.iter().any(|label| check_name(label).is_err())
        {
            Err("`ha_labels` takes at most 8 label names of 1 to 64 characters")
        } else if self.ha_labels.iter().any(is_reserved) {
            Err(
                "`ha_labels` cannot contain `__name__`, `job`, `instance` or `le`, because they identify a series",
            )
        } else {
            Ok(())
        }
    }

    /// Validates the settings against the declared policies and the raw `keys` of the agents and relays.
    pub(crate) fn check(
        &self,
        rules: Rules,
        policies: &[Policy],
        keys: impl Iterator<Item = Digest>,
    ) -> Result<(), GovernanceError> {
        // An error names a table and an entry in it, which is empty for a table that occurs only once.
        // `ha_labels` is a key of `[cycle]`.
        self.check_ha_labels(rules).map_err(|why| error("cycle", "", why))?;
        if !rules.accepts_proposals() && !self.is_default() {
            let why = "they need rules 3: see docs/upgrade.md";
            return Err(error("calendars and proposals", "", why));
        }
        let ProposalSettings { approve_within, max_hold, verify_within, .. } = self.proposals;
        let is_any_too_long =
            [approve_within, max_hold, verify_within].iter().any(|duration| *duration > MAX_DURATION);
        if is_any_too_long || approve_within == Millis::ZERO || verify_within == Millis::ZERO {
            let why = "durations must be at most 744h (31 days), and only `max_hold` may be 0s";
            return Err(error("proposals", "", why));
        }
        if self.calendars.len() > MAX_CALENDARS
            || self.proposers.len() > MAX_PROPOSERS
            || borsh::object_length(self).unwrap_or(usize::MAX) > MAX_ENCODED_BYTES
        {
            let why = format!(
                "at most {MAX_CALENDARS} calendars and {MAX_PROPOSERS} proposers are allowed, with {MAX_ENCODED_BYTES} bytes in total including patterns"
            );
            return Err(error("calendars and proposers", "", why));
        }
        self.check_calendars()?;
        self.check_proposers(policies, keys)?;
        self.check_schedules(policies)?;
        self.check_pages_and_caps(rules, policies)
    }

    fn check_calendars(&self) -> Result<(), GovernanceError> {
        let mut zones = BTreeMap::new();
        for (name, calendar) in &self.calendars {
            check_name(name).map_err(|why| error("calendar", name, why))?;
            calendar.check().map_err(|why| error("calendar", name, why))?;
            // Calendars in one time zone must agree on its offsets.
            let same_zone = zones.insert(&calendar.zone.name, &calendar.zone);
            if same_zone.is_some_and(|other| *other != calendar.zone) {
                return Err(error("calendar", name, "another calendar has other offsets for its time zone"));
            }
        }
        Ok(())
    }

    /// Validates each proposer, and checks that its key is neither another proposer's nor one of
    /// `other_keys`.
    fn check_proposers(
        &self,
        policies: &[Policy],
        other_keys: impl Iterator<Item = Digest>,
    ) -> Result<(), GovernanceError> {
        // Return early to avoid collecting the keys of all agents.
        if self.proposers.is_empty() {
            return Ok(());
        }
        let has_policy = |name: &str| policies.iter().any(|policy| policy.name == name);
        let mut keys: BTreeSet<Digest> = other_keys.collect();
        for (name, proposer) in &self.proposers {
            check_name(name).map_err(|why| error("proposer", name, why))?;
            proposer.check(has_policy).map_err(|why| error("proposer", name, why))?;
            if !keys.insert(proposer.ed25519) {
                return Err(error(
                    "proposer",
                    name,
                    "an agent, a relay or another proposer has the same key",
                ));
            }
        }
        Ok(())
    }

    /// Checks that every calendar that a policy names exists, and that every policy with a schedule has an
    /// action and does not operate a goal's brake.
    fn check_schedules(&self, policies: &[Policy]) -> Result<(), GovernanceError> {
        let scheduled = self.schedules.iter().map(|(policy, schedule)| (policy, schedule.calendar.clone()));
        let conditions =
            policies.iter().filter_map(|policy| Some((&policy.name, policy.calendar_condition()?.calendar)));
        for (policy, calendar) in scheduled.chain(conditions) {
            if !self.calendars.contains_key(&calendar) {
                return Err(error("policy", policy, format!("there is no calendar {calendar:?}")));
            }
        }
        // A goal's brake makes jobs cheaper during an overload, and has no schedule of its own. It engages on
        // its goal's schedule, and can always be released.
        let has_own_action = |name: &&String| {
            policies.iter().any(|policy| {
                policy.name == **name
                    && policy.action.is_some()
                    && !matches!(policy.condition, Condition::Brake { .. })
            })
        };
        if let Some(name) = self.schedules.keys().find(|name| !has_own_action(name)) {
            return Err(error("policy", name, "it has a schedule, but no action"));
        }
        Ok(())
    }

    /// Validates the `page` and `max_paused` settings of the policies.
    fn check_pages_and_caps(&self, rules: Rules, policies: &[Policy]) -> Result<(), GovernanceError> {
        let find = |name: &String| policies.iter().find(|policy| policy.name == *name);
        let has_symptom = |policy: &Policy| {
            !policy.recommends()
                && policy.calendar_condition().is_none()
                && !matches!(policy.condition, Condition::Conservation { .. })
        };
        let may_page = |name: &String| find(name).is_some_and(has_symptom);
        if let Some(name) = self.pages.iter().find(|name| !may_page(name)) {
            return Err(error(
                "policy",
                name,
                "`page` needs a symptom, which a goal, a capacity model or a calendar does not have",
            ));
        }
        for (name, thousandths) in &self.pause_caps {
            let is_fraction = (1..=1000).contains(thousandths);
            let suits_policy = find(name).is_some_and(|policy| policy.has_pause_cap(rules));
            if !is_fraction || !suits_policy {
                return Err(error(
                    "policy",
                    name,
                    "`max_paused` is a fraction, for a policy that pauses each target of its `for_each` because of a symptom",
                ));
            }
        }
        Ok(())
    }
}

fn error(table: &'static str, name: &str, why: impl std::fmt::Display) -> GovernanceError {
    GovernanceError { table, name: name.to_owned(), why: why.to_string() }
}

fn check_name(name: &str) -> Result<(), &'static str> {
    ShortName::new(name)
        .map(drop)
        .map_err(|_| "the name must have 1 to 64 characters of a-z A-Z 0-9 . _ - / :")
}
