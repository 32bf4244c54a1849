//! Translates a sequence's configuration into a genesis, and its symptoms into telemetry.

use std::collections::BTreeMap;

use strum::VariantArray as _;

use super::{
    model::{APPROVE_WITHIN, Author, Model, is_night},
    script::{Configuration, DAGS, Gauge, PoolFault},
};
use crate::authority::{
    run::START,
    script::{self, Target},
    setup::{self, WINDOW},
};
use quorate_documents::{
    genesis::{Genesis, Parameters},
    governance::{Calendar, Governance, Schedule, ZoneOffsets},
    observation::{AttributeValue, SeriesKey, SeriesSummary, WindowSummary},
    plan::OnStale,
    policy::{
        ActionKind, Approvals, Condition, Goal, IfWorse, Indicator, OwnersApproval, Policy, PolicyControls,
        Selector, SeriesAggregation, Statistic, SuccessCriterion,
    },
    rules::Rules,
};
use quorate_types::{Millis, Quantity, SourceId};

const CALENDAR: &str = "night";
/// No sequence uses up this budget.
const PLANS_PER_HOUR: u32 = 360;
const UNJUDGED: PolicyControls =
    PolicyControls { judged: SuccessCriterion::ByNothing, if_worse: IfWorse::Keep, ..PolicyControls::ACTING };

const fn name_of(gauge: Gauge) -> &'static str {
    match gauge {
        Gauge::Failing => "failing",
        Gauge::Costly => "costly",
        Gauge::Healed => "healed",
    }
}

/// Returns the author that a policy or an instance with this name stands for.
pub(super) fn author_named(name: &str) -> Author {
    let gauge = Gauge::VARIANTS.iter().find(|gauge| name.starts_with(name_of(**gauge)));
    let other = if name.starts_with(CALENDAR) { Author::Calendar } else { Author::Goal };
    gauge.map_or(other, |gauge| Author::Template(*gauge))
}

pub(super) const fn dag_id(dag: Target) -> &'static str {
    if matches!(dag, Target::DagA) { "a" } else { "b" }
}

fn attributes(dag_id: &str) -> BTreeMap<String, AttributeValue> {
    [("dag_id".to_owned(), AttributeValue::Text(dag_id.to_owned()))].into()
}

fn template(gauge: Gauge) -> Policy {
    let mut controls = UNJUDGED;
    if gauge == Gauge::Costly {
        controls.approvals = Approvals {
            needed: 1,
            within: Millis::from_secs(APPROVE_WITHIN),
            of_owner: OwnersApproval::Optional,
        };
    }
    let change = if gauge == Gauge::Healed { ActionKind::Resume } else { ActionKind::Pause };
    let mut policy = setup::policy(name_of(gauge), change, OnStale::Hold, controls);
    policy.indicator.selector.attributes = attributes("{target.dag_id}").into_iter().collect();
    policy
}

fn scheduled(is_during: bool) -> Policy {
    let schedule = Schedule { calendar: CALENDAR.to_owned(), is_during };
    let (indicator, condition) = schedule.to_condition();
    let change = if is_during { ActionKind::Pause } else { ActionKind::Resume };
    let name = format!("{CALENDAR}-{}", schedule.keyword());
    Policy { indicator, condition, ..setup::policy(&name, change, OnStale::Hold, UNJUDGED) }
}

fn goal() -> Policy {
    let series = |name: &str, statistic| Indicator {
        selector: Selector { source: None, name: name.to_owned(), attributes: Default::default() },
        statistic,
        combine: SeriesAggregation::Sum,
    };
    let goal = Goal {
        wait: Millis::from_secs(600),
        counts_arrivals: false,
        work: None,
        completions: Some(series("completions", Statistic::Increase)),
        backlog: series("backlog", Statistic::Last),
        running: Some(series("running", Statistic::Last)),
        startup: Goal::DEFAULT_STARTUP,
        concurrency: 1,
        brake: None,
    };
    let mut policy = setup::policy("backlog", ActionKind::AddSlots(1), OnStale::Hold, UNJUDGED);
    policy.condition = Condition::Goal(Box::new(goal));
    policy.action.iter_mut().for_each(|action| action.change = ActionKind::Scale);
    policy
}

fn governance(configuration: Configuration, base: &script::Configuration) -> Governance {
    let mut governance = setup::governance(base);
    for pattern in &mut governance.patterns {
        pattern.plans_per_hour = PLANS_PER_HOUR;
        pattern.max_members = 2;
        pattern.max_changing = u32::try_from(configuration.max_changing).expect("it is small");
    }
    governance.pages.insert(name_of(Gauge::Failing).to_owned());
    for gauge in [Gauge::Failing, Gauge::Costly] {
        let most = u32::try_from(configuration.max_paused).expect("it is small");
        governance.pause_caps.insert(name_of(gauge).to_owned(), 500 * most);
    }
    let first = START / 60;
    let starts = (first..first + 60).filter(|minute| is_night(minute * 60) && !is_night(minute * 60 - 1));
    let end_of = |start: u64| (start..start + 60).find(|minute| !is_night(minute * 60)).unwrap_or(start);
    let once = starts.map(|start| (start, end_of(start))).collect();
    let nights = Calendar { zone: ZoneOffsets::utc(), weekly: Vec::new(), once, freezes: Default::default() };
    governance.calendars.insert(CALENDAR.to_owned(), nights);
    governance
}

pub(super) fn genesis(configuration: Configuration) -> Genesis {
    let base = script::Configuration { targets: vec![Target::Pool], has_pattern: true, ..Default::default() };
    let mut policies = Vec::from_iter(Gauge::VARIANTS.iter().copied().map(template));
    if configuration.has_nights {
        policies.extend([true, false].map(scheduled));
    }
    policies.push(goal());
    let parameters = Parameters::for_window(Millis::from_secs(WINDOW));
    let empty = Genesis::new(Rules::Four, parameters, setup::targets(&base), Vec::new());
    Genesis { governance: governance(configuration, &base), ..empty }
        .with_policies(&policies)
        .expect("the policies are valid")
}

/// Returns the telemetry of the next window. All of the pool's `slots` are busy.
pub(super) fn summary(model: &Model, slots: u32) -> WindowSummary {
    let key = |name: &str| SeriesKey {
        source: SourceId::new("engine").expect("the name is valid"),
        name: name.to_owned(),
        attributes: Default::default(),
        resource: Default::default(),
    };
    let level = |value: u64| {
        let value = Quantity::from_u64(value);
        SeriesSummary::Level { last: value, min: value, max: value, sum: value, samples: 1 }
    };
    let mut series = BTreeMap::from([(key("backlog"), level(6)), (key("running"), level(slots.into()))]);
    if model.pool_fault != Some(PoolFault::LostExports) {
        let finished = if model.pool_fault == Some(PoolFault::Stall) { 0 } else { 2 * u64::from(slots) };
        let increase = SeriesSummary::Increase { increase: Quantity::from_u64(finished), samples: 1 };
        series.insert(key("completions"), increase);
    }
    for dag in if model.is_exporting { &DAGS[..] } else { &[] } {
        for gauge in Gauge::VARIANTS {
            let attributes = attributes(dag_id(*dag)).into_iter().collect();
            let is_set = model.gauges.contains(&(*gauge, *dag));
            series.insert(SeriesKey { attributes, ..key(name_of(*gauge)) }, level(is_set.into()));
        }
    }
    WindowSummary { series }
}
