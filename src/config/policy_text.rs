//! Serializes a genesis as a policy file. A cluster stores this file next to its root, for people to read and
//! for replicas to load. Invariant: parsing the text produces a bit-identical genesis, apart from the
//! members of patterns, which it omits.

use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
};

use crate::{
    policy_file::{DAY_NAMES, ROW_KEYS},
    time_zones::{format_local_minute, format_minutes, zone_table},
};
use quorate_documents::{
    genesis::Genesis,
    governance::{CalendarBound, Governance, ProposalSettings},
    observation::AttributeValue,
    pattern::{Pattern, PoolLimits, SizeLimit},
    policy::{
        ActionKind, Approvals, BoundSource, Brake, CapacityModelSpec, Condition, DetectorSpec,
        DirectionState, Fallback, Goal, IfWorse, Indicator, LabelFilter, OwnersApproval, Policy,
        PolicyAction, PolicyControls, PolicyMode, Risk, Selector, SeriesAggregation, SuccessCriterion,
        Target, TargetKind, TargetLabels, ThresholdSide, TunableDetector,
    },
};
use quorate_types::{Digest, Millis, Quantity, format_duration};

/// Returns the policy file of a genesis, without the members of its patterns.
#[must_use]
pub fn policy_text(genesis: &Genesis) -> String {
    let genesis = &*genesis.without_members();
    // Targets with the same ID pattern and the same shared keys become the rows of one table.
    let mut tables: Vec<Vec<&Target>> = Vec::new();
    let mut table_indexes = BTreeMap::new();
    for (_, target) in genesis.present_targets() {
        let mut shared_keys = PolicyTextWriter::default();
        write_shared_target_keys(&mut shared_keys, target);
        let table_header = (TargetRow::new(target).id_pattern, shared_keys.text);
        let index = *table_indexes.entry(table_header).or_insert_with(|| {
            tables.push(Vec::new());
            tables.len() - 1
        });
        tables[index].push(target);
    }
    render_with_targets(genesis, |lines| tables.iter().for_each(|targets| write_target_group(lines, targets)))
}

/// Returns the policy file of a genesis in the form that diffs compare: each target has its own table, and
/// `[proposals]` is always present. The members of patterns are omitted.
pub(crate) fn flat_policy_text(genesis: &Genesis) -> String {
    let genesis = &*genesis.without_members();
    render_with_targets(genesis, |lines| {
        genesis.present_targets().for_each(|(_, target)| write_target(lines, target));
        // `render_with_targets` omits default settings, so a return to them would look like a removal.
        if genesis.governance.proposals == ProposalSettings::default() {
            write_proposal_settings(lines, &genesis.governance.proposals);
        }
    })
}

/// Writes all tables of a policy file. `write_targets` writes the `[[target]]` tables, whose layout varies.
fn render_with_targets(genesis: &Genesis, write_targets: impl Fn(&mut PolicyTextWriter)) -> String {
    let mut lines = PolicyTextWriter::default();
    let parameters = &genesis.parameters;
    lines.write_line("[cycle]");
    // Versions that support only rules 1 do not accept this key.
    lines.write_key("rules", genesis.rules.is_numbered().then(|| genesis.rules.number()));
    lines.write_key("window", format_duration(parameters.window));
    lines.write_key("grace", format_duration(parameters.grace));
    lines.write_key("settle", format_duration(parameters.settle));
    lines.write_key("deadline", format_duration(parameters.deadline));
    lines.write_key("activation_limit", format_duration(parameters.activation_limit));
    lines.write_key("head_slot", format_duration(parameters.head_slot));
    lines.write_key("stale_after", format_duration(parameters.stale_after));
    lines.write_key("longest_hold", format_duration(parameters.longest_hold));
    lines.write_key("series_limit", parameters.series_limit);
    lines.write_key("checkpoint_interval", parameters.checkpoint_interval);
    lines.write_key("changing_at_once", format_thousandths(parameters.changing_milli));
    lines.write_names("ha_labels", &genesis.governance.ha_labels);

    write_targets(&mut lines);
    genesis.patterns().iter().for_each(|pattern| write_pattern(&mut lines, pattern));
    for BoundSource { id, owner } in &genesis.sources {
        lines.write_line("\n[[source]]");
        lines.write_key("name", id);
        lines.write_key("owner", owner);
    }
    for relay in &genesis.relays {
        lines.write_line("\n[[relay]]");
        lines.write_key("name", &relay.name);
        lines.write_key("key", relay.ed25519);
        lines.write_key("sources", &relay.sources);
    }
    write_proposers(&mut lines, &genesis.governance);
    write_calendars(&mut lines, &genesis.governance);
    for (policy, indices) in genesis.declarations() {
        // A brake's policies are omitted, because parsing generates them again from their goal.
        if matches!(policy.condition, Condition::Brake { .. }) {
            continue;
        }
        // The action's keys depend on the kind of target. A template's first instance supplies that kind.
        let action = genesis.policies[indices].first().unwrap_or(policy).action.as_ref();
        let target = action.and_then(|action| genesis.target(&action.target));
        write_policy(&mut lines, policy, target.map(|target| &target.kind), genesis);
        // These keys continue the `[policy.then]` table that `write_policy` wrote last.
        lines.write_key(
            "max_paused",
            genesis.governance.pause_caps.get(&policy.name).copied().map(format_thousandths),
        );
        if let Some(schedule) = genesis.governance.schedules.get(&policy.name) {
            lines.write_key(schedule.keyword(), &schedule.calendar);
        }
    }
    lines.text
}

/// Writes one `[[pattern]]` table.
fn write_pattern(lines: &mut PolicyTextWriter, pattern: &Pattern) {
    lines.write_line("\n[[pattern]]");
    lines.write_key("target", pattern.name());
    lines.write_names("except", &pattern.names.except);
    lines.write_key("engine", pattern.objects.engine());
    if let Some(PoolLimits { min, max, max_step, ceiling }) = &pattern.pool {
        let [min, max, max_step] = [min, max, max_step].map(|limit| match limit {
            SizeLimit::Number(number) => number.to_string(),
            SizeLimit::Formula(_) => format_toml_value(limit.formula_text()),
        });
        lines.write_line(format_args!(
            "pool = {{ min = {min}, max = {max}, max_step = {max_step}, ceiling = {ceiling} }}"
        ));
    }
    lines.write_key("cooldown", format_duration(pattern.cooldown));
    lines.write_key("plans_per_hour", pattern.plans_per_hour);
    lines.write_key("mode", pattern.mode);
    lines.write_key("max_members", pattern.max_members);
    lines.write_key("max_changing", pattern.max_changing);
    lines.write_key("owner", &pattern.owner);
    lines.write_key("agent", Digest::from_bytes(pattern.agent.to_bytes()));
}

fn write_proposal_settings(lines: &mut PolicyTextWriter, proposals: &ProposalSettings) {
    lines.write_line("\n[proposals]");
    lines.write_key("approvals", proposals.approvals);
    lines.write_key("approve_within", format_duration(proposals.approve_within));
    lines.write_key("max_hold", format_duration(proposals.max_hold));
    lines.write_key("verify_within", format_duration(proposals.verify_within));
}

/// Writes `[proposals]`, unless it has only defaults, and a `[[proposer]]` table for each proposer.
fn write_proposers(lines: &mut PolicyTextWriter, Governance { proposals, proposers, .. }: &Governance) {
    if *proposals != ProposalSettings::default() {
        write_proposal_settings(lines, proposals);
    }
    for (name, proposer) in proposers {
        lines.write_line("\n[[proposer]]");
        lines.write_key("name", name);
        lines.write_key("key", proposer.ed25519);
        lines.write_key("owner", &proposer.owner);
        lines.write_key("targets", &proposer.targets);
        lines.write_key("changes", &proposer.changes);
        lines.write_key("max_step", proposer.max_step);
        lines.write_key("per_hour", proposer.per_hour);
        lines.write_key("approvals", proposer.approvals);
        lines.write_key("mode", proposer.mode);
        lines.write_key("only_when", &proposer.only_when);
    }
}

/// Writes the `[[calendar]]` tables, and one `[[time_zone]]` table for each zone that they use, except UTC.
fn write_calendars(lines: &mut PolicyTextWriter, Governance { calendars, .. }: &Governance) {
    for (name, calendar) in calendars {
        lines.write_line("\n[[calendar]]");
        lines.write_key("name", name);
        lines.write_key("time_zone", &calendar.zone.name);
        let weekly = calendar.weekly.iter().map(|period| {
            let mut days = Vec::new();
            for (bit, day) in DAY_NAMES.iter().enumerate() {
                if period.days & (1 << bit) != 0 {
                    days.push(day);
                }
            }
            let from = format_minutes(period.from);
            let to = format_minutes(period.to);
            format!("{{ days = {days:?}, from = {from:?}, to = {to:?} }}")
        });
        let once = calendar.once.iter().map(|(from, to)| {
            format!("{{ from = {:?}, to = {:?} }}", format_local_minute(*from), format_local_minute(*to))
        });
        for (key, periods) in [("weekly", Vec::from_iter(weekly)), ("once", once.collect())] {
            if !periods.is_empty() {
                lines.write_line(format_args!("{key} = [{}]", periods.join(", ")));
            }
        }
        lines.write_names("freezes", &calendar.freezes);
    }
    let zones: BTreeMap<_, _> =
        calendars.values().map(|calendar| (calendar.zone.name.as_str(), &calendar.zone)).collect();
    for zone in zones.into_values().filter(|zone| zone.name != "UTC") {
        lines.write_line(zone_table(zone));
    }
}

#[derive(Default)]
struct PolicyTextWriter {
    text: String,
}

impl PolicyTextWriter {
    fn write_line(&mut self, line: impl std::fmt::Display) {
        writeln!(self.text, "{line}").expect("writing to memory does not fail");
    }

    /// Writes a list of names, unless it is empty.
    fn write_names(&mut self, key: &str, names: &BTreeSet<String>) {
        if !names.is_empty() {
            self.write_key(key, names);
        }
    }

    /// Writes `name = value`, unless the value is `None`.
    fn write_key(&mut self, name: &str, value: impl Serialize) {
        let value = format_toml_value(value);
        if value != "null" {
            self.write_line(format_args!("{name} = {value}"));
        }
    }
}

fn write_target(lines: &mut PolicyTextWriter, target: &Target) {
    lines.write_line("\n[[target]]");
    lines.write_key("id", &target.id);
    write_shared_target_keys(lines, target);
    for key in per_target_keys(&target.labels, target.mode) {
        lines.write_line(key);
    }
}

/// Writes one table for targets that differ only in their labels and their mode.
fn write_target_group(lines: &mut PolicyTextWriter, targets: &[&Target]) {
    let Some(first) = targets.first() else { return };
    let id_pattern = TargetRow::new(first).id_pattern;
    // A single target whose ID has no placeholders needs no `each` list.
    if targets.len() == 1 && id_pattern == first.id.as_str() {
        write_target(lines, first);
        return;
    }
    lines.write_line("\n[[target]]");
    lines.write_key("id", id_pattern);
    write_shared_target_keys(lines, first);
    lines.write_line("each = [");
    for target in targets {
        lines.write_line(format_args!("  {{ {} }},", TargetRow::new(target).keys.join(", ")));
    }
    lines.write_line("]");
}

/// A target as a row of a table's `each` list.
struct TargetRow {
    /// The target's ID, with its label values replaced by `{label}` placeholders.
    id_pattern: String,
    /// The row's `key = value` pairs, starting with those that fill in the placeholders.
    keys: Vec<String>,
}

impl TargetRow {
    /// Splits a target into an ID pattern and the keys of its row. For example, `airflow/dag/etl` with the
    /// label `dag = "etl"` becomes the pattern `airflow/dag/{dag}` and the key `dag = "etl"`.
    fn new(target: &Target) -> Self {
        let mut labels = target.labels.clone();
        let mut keys = Vec::new();
        let mut parts: Vec<String> = target.id.as_str().split('/').map(str::to_owned).collect();
        for (label, value) in target.labels.iter() {
            // A label with the name of a row's own key, such as `mode`, cannot become a placeholder.
            if ROW_KEYS.contains(&label.as_str()) {
                continue;
            }
            if let Some(part) = parts.iter_mut().rfind(|part| *part == value) {
                *part = format!("{{{label}}}");
                keys.push(format!("{label} = {}", format_toml_value(value)));
                labels.remove(label);
            }
        }
        keys.extend(per_target_keys(&labels, target.mode));
        Self { id_pattern: parts.join("/"), keys }
    }
}

/// Returns the `labels` and `mode` keys of a target, unless they have their default values.
fn per_target_keys(labels: &TargetLabels, mode: PolicyMode) -> Vec<String> {
    let mut keys = Vec::new();
    let pairs: Vec<String> =
        labels.iter().map(|(key, value)| format!("{key} = {}", format_toml_value(value))).collect();
    if !pairs.is_empty() {
        keys.push(format!("labels = {{ {} }}", pairs.join(", ")));
    }
    if mode == PolicyMode::Shadow {
        keys.push(format!("mode = {}", format_toml_value(mode)));
    }
    keys
}

/// Writes the keys that all rows of a `[[target]]` table have in common.
fn write_shared_target_keys(lines: &mut PolicyTextWriter, target: &Target) {
    match &target.kind {
        TargetKind::Pool { initial, min, max, max_step } => lines.write_line(format_args!(
            "pool = {{ initial = {initial}, min = {min}, max = {max}, max_step = {max_step} }}"
        )),
        TargetKind::Switch { initially_paused } => {
            let state = if *initially_paused { "paused" } else { "running" };
            lines.write_line(format_args!("switch = {{ initially = \"{state}\" }}"));
        }
        TargetKind::Tasks { most, within } => {
            lines.write_line(format_args!(
                "tasks = {{ most = {most}, within = \"{}\" }}",
                format_duration(*within)
            ));
        }
        TargetKind::Number { unit, initial, min, max, max_step } => lines.write_line(format_args!(
            "number = {{ unit = {}, initial = {initial}, min = {min}, max = {max}, max_step = {max_step} }}",
            format_toml_value(unit)
        )),
        TargetKind::Choice { initial, values } => {
            lines.write_line(format_args!("choice = {{ initial = \"{initial}\", values = {values:?} }}"));
        }
        TargetKind::Notice => lines.write_line("notice = true"),
        TargetKind::Removed => {}
    }
    lines.write_key("cooldown", format_duration(target.cooldown));
    lines.write_key("plans_per_hour", target.plans_per_hour);
    lines.write_key("owner", &target.owner);
    if !target.seen.is_empty() {
        let seen: Vec<String> = target.seen.iter().map(format_selector).collect();
        lines.write_line(format_args!("seen = [{}]", seen.join(", ")));
    }
    lines.write_key("agent", Digest::from_bytes(target.agent.to_bytes()));
}

fn format_selector(selector: &Selector) -> String {
    format!("{{ {} }}", format_selector_keys(selector))
}

fn format_selector_keys(Selector { source, name, attributes }: &Selector) -> String {
    let source = source.as_ref().map_or(String::new(), |source| format!("source = \"{source}\", "));
    let attributes = attributes
        .iter()
        .map(|(name, value)| format!("{} = {}", format_toml_value(name), attribute_text(value)));
    let attributes: Vec<String> = attributes.collect();
    format!("{source}name = {}, attributes = {{ {} }}", format_toml_value(name), attributes.join(", "))
}

/// Writes a `[[policy]]` or `[[conservation]]` table. `kind` is the kind of the policy's target, if it has
/// one.
fn write_policy(lines: &mut PolicyTextWriter, policy: &Policy, kind: Option<&TargetKind>, genesis: &Genesis) {
    let Policy { name, indicator, condition, action, for_each, over } = policy;
    let is_conservation = matches!(condition, Condition::Conservation { .. });
    lines.write_line(if is_conservation { "\n[[conservation]]" } else { "\n[[policy]]" });
    lines.write_key("name", name);
    lines.write_key("page", genesis.governance.pages.contains(name).then_some(true));
    if let Some(each) = for_each {
        lines.write_line(format_args!(
            "for_each = {{ target = {}, except = {} }}",
            format_toml_value(&each.target),
            format_toml_value(&each.except)
        ));
    }
    let schedule = policy.calendar_condition();
    // These conditions name their series themselves.
    let condition_has_series = matches!(condition, Condition::Expression { .. } | Condition::Failing(_))
        || matches!(condition, Condition::Goal(goal) if !goal.counts_arrivals);
    // A calendar reads no series, and `write_condition` writes those of a conservation check.
    let needs_series_keys = schedule.is_none() && !is_conservation && !condition_has_series;
    if needs_series_keys {
        lines.write_line(format_args!("series = {}", format_selector(&indicator.selector)));
        lines.write_key("statistic", indicator.statistic);
        lines.write_key("combine", indicator.combine);
    }
    match schedule {
        Some(schedule) => lines.write_line(format_args!(
            "when = {{ {} = {} }}",
            schedule.keyword(),
            format_toml_value(&schedule.calendar)
        )),
        None => write_condition(lines, condition, indicator, *over),
    }
    if let Some(action) = action {
        write_then_table(lines, policy, action, kind, genesis);
    }
}

/// Writes a policy's `[policy.then]` table.
fn write_then_table(
    lines: &mut PolicyTextWriter,
    policy: &Policy,
    action: &PolicyAction,
    kind: Option<&TargetKind>,
    genesis: &Genesis,
) {
    lines.write_line("[policy.then]");
    lines.write_key("target", (!policy.acts_on_each_target()).then_some(&action.target));
    // `min` and `max` are accepted only at low risk, and bind other policies only under these rules.
    // Otherwise, the same action is written as a fixed size with one direction disabled.
    let writes_bound = genesis.rules.calendars_set_bounds() && action.risk == Risk::Low;
    let bound = if writes_bound { policy.calendar_bound() } else { None };
    write_action(lines, action, kind, bound);
    // `write_action` omits a rollback as the default. But under rules 4, a policy that may add capacity
    // can default to `keep`, so its rollback must be explicit.
    let may_add = matches!(action.change, ActionKind::AddSlots(1..) | ActionKind::SetSlots(_));
    let may_keep = genesis.rules.keeps_added_capacity() && may_add && policy.evaluates_plan_effects();
    if may_keep && action.controls.if_worse == IfWorse::Rollback {
        lines.write_key("if_worse", IfWorse::Rollback);
    }
}

/// Writes the keys of a condition. `indicator` is the policy's first input, and `over` is its period.
fn write_condition(
    lines: &mut PolicyTextWriter,
    condition: &Condition,
    indicator: &Indicator,
    over: Option<Millis>,
) {
    match condition {
        Condition::Conservation { outflow, stock, tolerance, over } => {
            let inflow = &indicator.selector;
            lines.write_key("source", &inflow.source);
            for (term, selector) in [("inflow", inflow), ("outflow", outflow), ("stock", stock)] {
                // The table states the source once for all three series.
                let selector = Selector { source: None, ..selector.clone() };
                lines.write_line(format_args!("{term} = {}", format_selector(&selector)));
            }
            lines.write_key("tolerance", tolerance.to_string());
            lines.write_key("over", format_duration(*over));
        }
        Condition::Expression { expression, others, hold } => {
            let written = format_toml_value(expression.text());
            let hold = format_duration(*hold);
            lines.write_line(format_args!("when = {{ expr = {written}, for = \"{hold}\" }}"));
            if !expression.names().is_empty() {
                lines.write_line("[policy.inputs]");
            }
            for (name, input) in expression.names().iter().zip(std::iter::once(indicator).chain(others)) {
                let series = format_selector_keys(&input.selector);
                let statistic = format_toml_value(input.statistic);
                let combine = format_toml_value(input.combine);
                lines.write_line(format_args!(
                    "{name} = {{ {series}, statistic = {statistic}, combine = {combine} }}"
                ));
            }
        }
        Condition::Threshold { side, enter, leave, hold } => {
            let side = match side {
                ThresholdSide::Above => "above",
                ThresholdSide::Below => "below",
            };
            let hold = format_duration(*hold);
            let over =
                over.map_or_else(String::new, |over| format!(", over = \"{}\"", format_duration(over)));
            lines.write_line(format_args!(
                "when = {{ {side} = \"{enter}\", until = \"{leave}\", for = \"{hold}\"{over} }}"
            ));
        }
        Condition::Absence { after_milli_intervals } | Condition::Inactivity { after_milli_intervals } => {
            let key = if matches!(condition, Condition::Absence { .. }) { "absent" } else { "inactive" };
            // A fixed duration of silence is stored as the policy's period.
            let limit =
                over.map_or_else(|| format_thousandths(*after_milli_intervals).to_string(), format_duration);
            lines.write_line(format_args!("when = {{ {key} = \"{limit}\" }}"));
        }
        Condition::Capacity(capacity) => write_capacity_model(lines, capacity),
        Condition::Goal(goal) => write_goal(lines, goal),
        Condition::Failing(failing) => {
            lines.write_line("[policy.when.failing]");
            lines.write_key("times", failing.times);
            lines.write_line(format_args!(
                "failures = {}",
                format_counter(indicator, &failing.failure_filter)
            ));
            lines.write_line(format_args!(
                "successes = {}",
                format_counter(&failing.successes, &failing.success_filter)
            ));
        }
        // A brake is written as part of its goal.
        Condition::Brake { .. } => {}
        Condition::Detection { detection, hold } => {
            let hold = if *hold == Millis::ZERO {
                String::new()
            } else {
                format!(", for = \"{}\"", format_duration(*hold))
            };
            lines.write_line(format_args!("when = {{ {}{hold} }}", format_detector(detection)));
        }
    }
}

/// Formats a counter of a `failing` condition as an inline table, with its `only` and `except` label filters.
fn format_counter(counter: &Indicator, filter: &LabelFilter) -> String {
    let mut keys = vec![format_selector_keys(&counter.selector)];
    for (key, labels) in [("only", &filter.only), ("except", &filter.except)] {
        let pairs = labels
            .iter()
            .map(|(label, values)| format!("{} = {}", format_toml_value(label), format_toml_value(values)));
        if !labels.is_empty() {
            keys.push(format!("{key} = {{ {} }}", Vec::from_iter(pairs).join(", ")));
        }
    }
    format!("{{ {} }}", keys.join(", "))
}

/// Formats the keys of a `when` table that select this detector, such as `unusual = "auto"`.
fn format_detector(detection: &DetectorSpec) -> String {
    match detection {
        DetectorSpec::Novelty
        | DetectorSpec::Holt
        | DetectorSpec::Range
        | DetectorSpec::LevelShift
        | DetectorSpec::Outlier
        | DetectorSpec::Auto
        | DetectorSpec::Frozen => {
            format!("unusual = {}", format_toml_value(detection))
        }
        DetectorSpec::Tuned { unusual, sensitivity } => {
            let unusual = match unusual {
                TunableDetector::Novelty => DetectorSpec::Novelty,
                TunableDetector::Outlier => DetectorSpec::Outlier,
                TunableDetector::Auto => DetectorSpec::Auto,
            };
            format!(
                "unusual = {}, sensitivity = {}",
                format_toml_value(&unusual),
                format_toml_value(sensitivity)
            )
        }
        DetectorSpec::BurnRate { objective, of } => {
            format!("burns = {{ objective = \"{objective}\", of = {} }}", format_selector(&of.selector))
        }
        DetectorSpec::Limit { limit, within } => {
            format!("reaches = {{ limit = \"{limit}\", within = \"{}\" }}", format_duration(*within))
        }
        DetectorSpec::Stall { backlog } => format!("stalls_while = {}", format_selector(&backlog.selector)),
    }
}

fn write_capacity_model(lines: &mut PolicyTextWriter, capacity: &CapacityModelSpec) {
    lines.write_line("[policy.when.capacity]");
    lines.write_line(format_args!("work = {}", format_selector(&capacity.work.selector)));
    lines.write_line(format_args!("completions = {}", format_selector(&capacity.completions.selector)));
    lines.write_line(format_args!("backlog = {}", format_selector(&capacity.backlog.selector)));
    lines.write_key("utilization", format_thousandths(capacity.utilization_milli));
    lines.write_key("drain", format_duration(capacity.drain));
    lines.write_key("lead", format_duration(capacity.lead));
    lines.write_key("smooth", format_duration(capacity.smooth));
    lines.write_key("keep", format_duration(capacity.keep));
}

fn write_goal(lines: &mut PolicyTextWriter, goal: &Goal) {
    lines.write_line("[policy.when.goal]");
    lines.write_key("wait", format_duration(goal.wait));
    let series = [
        ("work", goal.work.as_ref()),
        ("completions", goal.completions.as_ref()),
        ("backlog", Some(&goal.backlog)),
        ("running", goal.running.as_ref()),
    ];
    for (key, series) in series {
        let Some(series) = series else { continue };
        let mut keys = format_selector_keys(&series.selector);
        // Only the backlog accepts `combine`. The other series are always summed.
        if series.combine != SeriesAggregation::Sum {
            keys += &format!(", combine = {}", format_toml_value(series.combine));
        }
        lines.write_line(format_args!("{key} = {{ {keys} }}"));
    }
    lines.write_key("startup", format_duration(goal.startup));
    lines.write_key("concurrency", goal.concurrency);
    if let Some(Brake { target, on, off }) = &goal.brake {
        lines.write_line(format_args!("brake = {{ target = \"{target}\", on = \"{on}\", off = \"{off}\" }}"));
    }
}

fn format_thousandths(milli: u32) -> String {
    Quantity::from_nanos(i128::from(milli) * 1_000_000).to_string()
}

/// Writes the keys of `[policy.then]` other than its target. If `bound` is set, it replaces the change.
fn write_action(
    lines: &mut PolicyTextWriter,
    action: &PolicyAction,
    kind: Option<&TargetKind>,
    bound: Option<CalendarBound>,
) {
    match bound {
        Some(CalendarBound::Min(min)) => lines.write_key("min", min),
        Some(CalendarBound::Max(max)) => lines.write_key("max", max),
        None => lines.write_line(change_text(action.change, kind)),
    }
    lines.write_key("cooldown", format_duration(action.cooldown));
    lines.write_key("expiry", format_duration(action.expiry));
    lines.write_key("risk", action.risk);
    lines.write_key("on_stale", action.on_stale);
    lines.write_key("verify_within", format_duration(action.verify_within));
    let is_bound = bound.is_some();
    write_controls(lines, &action.controls, kind, is_bound);
    if !action.witnesses.is_empty() {
        let witnesses: Vec<String> = action.witnesses.iter().map(format_toml_value).collect();
        lines.write_line(format_args!("witness = [{}]", witnesses.join(", ")));
    }
    let Approvals { needed, within, of_owner } = action.controls.approvals;
    if needed > 0 {
        let within = format_duration(within);
        let owner = of_owner == OwnersApproval::Required;
        lines.write_line(format_args!(
            "approvals = {{ needed = {needed}, within = \"{within}\", owner = {owner} }}"
        ));
    }
}

/// Returns the TOML keys for a change. A number target uses `add` and `set`, and a pool `add_slots` and
/// `set_slots`.
fn change_text(change: ActionKind, kind: Option<&TargetKind>) -> String {
    let of_slots = if matches!(kind, Some(TargetKind::Number { .. })) { "" } else { "_slots" };
    match change {
        ActionKind::AddSlots(amount) => format!("add{of_slots} = {amount}"),
        ActionKind::SetSlots(amount) => format!("set{of_slots} = {amount}"),
        ActionKind::Choose(choice) => format!("choose = \"{choice}\""),
        ActionKind::Notify => "notify = true".to_owned(),
        ActionKind::Pause => "pause = true".to_owned(),
        ActionKind::Resume => "resume = true".to_owned(),
        ActionKind::ResumeManualPause => "resume = true\nundo_manual_pause = true".to_owned(),
        ActionKind::Retry => "retry = true".to_owned(),
        ActionKind::Scale => "scale = true".to_owned(),
    }
}

/// Writes the mode, and each other control that differs from its default. `is_bound` is set if the action is
/// written as a `min` or `max`.
fn write_controls(
    lines: &mut PolicyTextWriter,
    controls: &PolicyControls,
    kind: Option<&TargetKind>,
    is_bound: bool,
) {
    let PolicyControls { up, down, judged, if_worse, .. } = *controls;
    // Equal dead bands are written as one `dead_band`, and unequal ones for each direction. Zero means none.
    let is_one_band = up.dead_band == down.dead_band;
    lines.write_key("mode", controls.mode);
    lines.write_key("max_step", controls.max_step);
    if is_one_band && up.dead_band > 0 {
        lines.write_key("dead_band", up.dead_band);
    }
    lines.write_key("plans_per_hour", controls.plans_per_hour);
    lines.write_key("changing_at_once", controls.changing_milli.map(format_thousandths));
    for (name, opposite, direction) in [("up", "down", up), ("down", "up", down)] {
        let is_disabled = direction.way != DirectionState::Open;
        // A bound already implies its disabled direction, and the parser rejects `up` or `down` beside it.
        if is_disabled && !is_bound {
            lines.write_key(name, false);
        }
        lines.write_key(&format!("{name}_per_hour"), direction.slots_per_hour);
        if !is_one_band && direction.dead_band > 0 {
            lines.write_key(&format!("{name}_dead_band"), direction.dead_band);
        }
        if direction.after_reversal > Millis::ZERO {
            lines.write_key(&format!("{name}_after_{opposite}"), format_duration(direction.after_reversal));
        }
    }
    if judged != SuccessCriterion::BySymptom {
        lines.write_key("judged", false);
    }
    if if_worse != IfWorse::Rollback {
        lines.write_key("if_worse", if_worse);
    }
    if let Some(Fallback { change, after }) = controls.fallback {
        lines.write_line(format_args!(
            "fallback = {{ {}, after = \"{}\" }}",
            change_text(change, kind),
            format_duration(after)
        ));
    }
}

/// Formats an attribute value in policy file syntax.
pub fn attribute_text(value: &AttributeValue) -> String {
    match value {
        AttributeValue::Text(words) | AttributeValue::Other(words) => format_toml_value(words),
        AttributeValue::Bool(truth) => format_toml_value(truth),
        AttributeValue::Integer(number) => format_toml_value(number),
    }
}

/// Formats a string, number or boolean as TOML. The syntax is the same as in JSON, except that TOML also
/// escapes the control character 0x7F.
///
/// `toml_writer` would change the text of a genesis: it writes `\u001B` where this writes `\u001b`.
pub(crate) fn format_toml_value(value: impl Serialize) -> String {
    serde_json::to_string(&value).expect("a plain value always serializes").replace('\u{7f}', "\\u007F")
}
