//! The serde schema of a policy file: its keys and their types. Constraints between keys are checked
//! elsewhere. Invariant: unknown keys are rejected.

use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use toml::Spanned;

use super::{
    calendar::{CalendarText, ZoneText},
    failing::FailingText,
    governance::{ProposalsText, ProposerText},
    limit::LimitText,
    pattern::PatternText,
};
use crate::{
    resolve_target_name,
    values::{AttributeLiteral, Decimal, SilenceLimit},
};
use quorate_documents::{
    plan::OnStale,
    policy::{DetectorSpec, IfWorse, PolicyMode, Risk, SeriesAggregation, Statistic, TargetLabels},
};
use quorate_runtime::config_file::DurationText;
use quorate_types::{Digest, Millis, Sensitivity, ShortName, SourceId, TargetId};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PolicyFileText {
    pub(super) cycle: Option<Spanned<CycleText>>,
    #[serde(default)]
    pub(super) target: Vec<Spanned<TargetTableText>>,
    #[serde(default)]
    pub(super) pattern: Vec<PatternText>,
    pub(super) source: Option<Vec<BoundSourceText>>,
    pub(super) relay: Option<Vec<RelayText>>,
    #[serde(default)]
    pub(super) proposals: ProposalsText,
    #[serde(default)]
    pub(super) proposer: Vec<ProposerText>,
    #[serde(default)]
    pub(super) calendar: Vec<CalendarText>,
    #[serde(default)]
    pub(super) time_zone: Vec<ZoneText>,
    #[serde(default)]
    pub(super) policy: Vec<Spanned<PolicyText>>,
    #[serde(default)]
    pub(super) conservation: Vec<Spanned<ConservationText>>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CycleText {
    pub(super) rules: Option<Spanned<u32>>,
    pub(super) window: Option<DurationText>,
    pub(super) grace: Option<DurationText>,
    pub(super) settle: Option<DurationText>,
    pub(super) deadline: Option<DurationText>,
    pub(super) activation_limit: Option<DurationText>,
    pub(super) head_slot: Option<DurationText>,
    pub(super) stale_after: Option<DurationText>,
    pub(super) longest_hold: Option<DurationText>,
    pub(super) series_limit: Option<u32>,
    pub(super) checkpoint_interval: Option<u64>,
    pub(super) changing_at_once: Option<Spanned<Decimal>>,
    pub(super) ha_labels: Option<Spanned<BTreeSet<String>>>,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TargetTableText {
    pub(super) id: Spanned<String>,
    pub(super) each: Option<Spanned<Vec<Spanned<RowText>>>>,
    #[serde(default)]
    pub(super) labels: TargetLabels,
    pub(super) mode: Option<PolicyMode>,
    pub(super) pool: Option<Spanned<NumericTargetToml>>,
    pub(super) switch: Option<SwitchText>,
    pub(super) tasks: Option<Spanned<TasksText>>,
    pub(super) number: Option<Spanned<NumericTargetToml>>,
    pub(super) choice: Option<Spanned<ChoiceText>>,
    pub(super) notice: Option<Spanned<bool>>,
    pub(super) cooldown: Spanned<DurationText>,
    pub(super) plans_per_hour: Spanned<u32>,
    pub(super) owner: Option<Spanned<String>>,
    pub(super) agent: Option<Spanned<KeyText>>,
    pub(super) seen: Option<Spanned<Vec<SeriesText>>>,
}

/// One row of a `[[target]]` table's `each` list. A row defines one target. The allowed keys depend on the
/// table.
pub(super) type RowText = BTreeMap<Spanned<String>, toml::Value>;

/// The settings of a `pool`, or of a `number` with its unit.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NumericTargetToml {
    pub(super) unit: Option<String>,
    pub(super) initial: Option<u32>,
    pub(super) min: LimitText,
    pub(super) max: LimitText,
    pub(super) max_step: LimitText,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ForEachText {
    pub(super) target: String,
    #[serde(default)]
    pub(super) except: Vec<Spanned<String>>,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ChoiceText {
    pub(super) initial: ShortName,
    pub(super) values: Vec<ShortName>,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SwitchText {
    pub(super) initially: SwitchState,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TasksText {
    pub(super) most: u32,
    pub(super) within: DurationText,
}

/// A public key in any supported form.
#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct KeyText(pub(super) Digest);

impl TryFrom<String> for KeyText {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        crate::key_file::parse_raw_public_key(&text).map(Self)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RelayText {
    pub(super) name: Spanned<String>,
    pub(super) key: KeyText,
    pub(super) sources: BTreeSet<SourceId>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BoundSourceText {
    pub(super) name: Spanned<SourceId>,
    pub(super) owner: Spanned<String>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum SwitchState {
    Running,
    Paused,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PolicyText {
    pub(super) name: Spanned<String>,
    pub(super) for_each: Option<Spanned<ForEachText>>,
    pub(super) series: Option<SeriesText>,
    pub(super) statistic: Option<Statistic>,
    pub(super) combine: Option<SeriesAggregation>,
    #[serde(default)]
    pub(super) inputs: BTreeMap<Spanned<String>, InputText>,
    pub(super) when: Spanned<WhenText>,
    #[serde(default)]
    pub(super) page: bool,
    pub(super) then: Option<Spanned<ThenText>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ConservationText {
    pub(super) name: Spanned<String>,
    pub(super) source: SourceId,
    pub(super) inflow: TermText,
    pub(super) outflow: TermText,
    pub(super) stock: TermText,
    pub(super) tolerance: Spanned<Decimal>,
    pub(super) over: Spanned<DurationText>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TermText {
    pub(super) name: Spanned<String>,
    #[serde(default)]
    pub(super) attributes: BTreeMap<String, AttributeLiteral>,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a series, such as { name = \"queue.depth\" }")]
pub(super) struct SeriesText {
    pub(super) name: Spanned<String>,
    pub(super) source: Option<SourceId>,
    #[serde(default)]
    pub(super) attributes: BTreeMap<String, AttributeLiteral>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a series, such as { name = \"queue.depth\" }")]
pub(super) struct BacklogText {
    pub(super) name: Spanned<String>,
    pub(super) source: Option<SourceId>,
    #[serde(default)]
    pub(super) attributes: BTreeMap<String, AttributeLiteral>,
    #[serde(default)]
    pub(super) combine: SeriesAggregation,
}

/// One of the series that an expression reads.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct InputText {
    pub(super) name: Spanned<String>,
    pub(super) source: Option<SourceId>,
    #[serde(default)]
    pub(super) attributes: BTreeMap<String, AttributeLiteral>,
    pub(super) statistic: Statistic,
    #[serde(default)]
    pub(super) combine: SeriesAggregation,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct WhenText {
    pub(super) above: Option<Decimal>,
    pub(super) below: Option<Decimal>,
    pub(super) until: Option<Spanned<Decimal>>,
    #[serde(rename = "for")]
    pub(super) hold: Option<Spanned<DurationText>>,
    pub(super) over: Option<DurationText>,
    pub(super) absent: Option<Spanned<SilenceLimit>>,
    pub(super) inactive: Option<Spanned<SilenceLimit>>,
    pub(super) capacity: Option<Spanned<CapacityText>>,
    pub(super) goal: Option<Spanned<GoalText>>,
    pub(super) failing: Option<Spanned<FailingText>>,
    pub(super) unusual: Option<Spanned<DetectorSpec>>,
    pub(super) sensitivity: Option<Spanned<Sensitivity>>,
    pub(super) burns: Option<Spanned<BurnsText>>,
    pub(super) reaches: Option<Spanned<ReachesText>>,
    pub(super) stalls_while: Option<Spanned<SeriesText>>,
    pub(super) expr: Option<Spanned<String>>,
    pub(super) during: Option<Spanned<String>>,
    pub(super) outside: Option<Spanned<String>>,
}

impl WhenText {
    /// Returns the period of the condition: `over`, or else the duration of `absent` or `inactive`.
    pub(super) fn period(&self) -> Option<Millis> {
        let silence = self.absent.as_ref().or(self.inactive.as_ref()).map(Spanned::get_ref);
        match (self.over, silence) {
            (Some(over), _) => Some(over.0),
            (None, Some(SilenceLimit::Duration(duration))) => Some(*duration),
            (None, Some(SilenceLimit::Intervals(_)) | None) => None,
        }
    }

    /// Returns whether the condition has a threshold, `absent`, `inactive`, `failing`, a capacity model or a goal.
    pub(super) const fn has_non_detector_condition(&self) -> bool {
        let has_threshold = self.above.is_some() || self.below.is_some() || self.until.is_some();
        has_threshold
            || self.absent.is_some()
            || self.inactive.is_some()
            || self.capacity.is_some()
            || self.goal.is_some()
            || self.failing.is_some()
    }

    pub(super) const fn has_detector(&self) -> bool {
        let learns = self.unusual.is_some() || self.burns.is_some();
        learns || self.reaches.is_some() || self.stalls_while.is_some()
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BurnsText {
    pub(super) objective: Spanned<Decimal>,
    pub(super) of: SeriesText,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ReachesText {
    pub(super) limit: Decimal,
    pub(super) within: DurationText,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CapacityText {
    pub(super) work: SeriesText,
    pub(super) completions: SeriesText,
    pub(super) backlog: SeriesText,
    pub(super) utilization: Spanned<Decimal>,
    pub(super) drain: Spanned<DurationText>,
    pub(super) lead: Spanned<DurationText>,
    pub(super) smooth: Option<Spanned<DurationText>>,
    pub(super) keep: Spanned<DurationText>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with `wait`, `backlog` and `running`")]
pub(super) struct GoalText {
    pub(super) wait: DurationText,
    pub(super) work: Option<SeriesText>,
    pub(super) completions: Option<SeriesText>,
    pub(super) backlog: BacklogText,
    pub(super) running: Option<SeriesText>,
    pub(super) startup: Option<DurationText>,
    pub(super) concurrency: Option<u32>,
    pub(super) brake: Option<Spanned<BrakeText>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with `target`, `on` and `off`")]
pub(super) struct BrakeText {
    pub(super) target: TargetId,
    pub(super) on: ShortName,
    pub(super) off: ShortName,
}

/// A target's name, which may be spelt as in its engine.
#[derive(Deserialize)]
#[serde(try_from = "String")]
pub(super) struct TargetName(pub(super) TargetId);

impl TryFrom<String> for TargetName {
    type Error = quorate_types::InvalidName;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        TargetId::new(resolve_target_name(&name)).map(Self)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ThenText {
    pub(super) target: Option<Spanned<TargetName>>,
    pub(super) add_slots: Option<Spanned<i32>>,
    pub(super) set_slots: Option<Spanned<u32>>,
    pub(super) add: Option<Spanned<i32>>,
    pub(super) set: Option<Spanned<u32>>,
    pub(super) choose: Option<Spanned<ShortName>>,
    pub(super) notify: Option<Spanned<bool>>,
    pub(super) pause: Option<Spanned<bool>>,
    pub(super) resume: Option<Spanned<bool>>,
    pub(super) undo_manual_pause: Option<Spanned<bool>>,
    pub(super) retry: Option<Spanned<bool>>,
    pub(super) scale: Option<Spanned<bool>>,
    pub(super) min: Option<Spanned<u32>>,
    pub(super) max: Option<Spanned<u32>>,
    pub(super) cooldown: Option<Spanned<DurationText>>,
    pub(super) max_paused: Option<Spanned<Decimal>>,
    pub(super) expiry: Option<Spanned<DurationText>>,
    pub(super) risk: Risk,
    #[serde(default)]
    pub(super) on_stale: OnStale,
    pub(super) verify_within: Option<Spanned<DurationText>>,
    #[serde(default)]
    pub(super) mode: PolicyMode,
    pub(super) max_step: Option<Spanned<u32>>,
    pub(super) up: Option<Spanned<bool>>,
    pub(super) down: Option<Spanned<bool>>,
    pub(super) dead_band: Option<Spanned<u32>>,
    pub(super) up_dead_band: Option<Spanned<u32>>,
    pub(super) down_dead_band: Option<Spanned<u32>>,
    pub(super) plans_per_hour: Option<Spanned<u32>>,
    pub(super) changing_at_once: Option<Spanned<Decimal>>,
    pub(super) up_per_hour: Option<Spanned<u32>>,
    pub(super) down_per_hour: Option<Spanned<u32>>,
    pub(super) up_after_down: Option<Spanned<DurationText>>,
    pub(super) down_after_up: Option<Spanned<DurationText>>,
    pub(super) judged: Option<bool>,
    pub(super) if_worse: Option<IfWorse>,
    pub(super) fallback: Option<Spanned<FallbackText>>,
    pub(super) witness: Option<Spanned<NamesText>>,
    pub(super) approvals: Option<Spanned<ApprovalsText>>,
    pub(super) during: Option<Spanned<String>>,
    pub(super) outside: Option<Spanned<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FallbackText {
    pub(super) set_slots: Option<u32>,
    pub(super) set: Option<u32>,
    pub(super) choose: Option<ShortName>,
    pub(super) pause: Option<bool>,
    pub(super) resume: Option<bool>,
    pub(super) after: Spanned<DurationText>,
}

/// One name, or a list of names.
#[derive(Deserialize)]
#[serde(untagged, expecting = "the name of a policy, or a list of such names")]
pub(super) enum NamesText {
    One(String),
    More(Vec<String>),
}

impl From<NamesText> for Vec<String> {
    fn from(written: NamesText) -> Self {
        match written {
            NamesText::One(name) => vec![name],
            NamesText::More(names) => names,
        }
    }
}

#[derive(Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ApprovalsText {
    pub(super) needed: Option<u32>,
    pub(super) within: Option<DurationText>,
    #[serde(default)]
    pub(super) owner: bool,
}
