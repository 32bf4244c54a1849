//! Serializes a genesis as a policy file. A cluster stores this file next to its root, for people to read and
//! for replicas to load. Invariant: parsing the text produces a bit-identical genesis.

use serde::Serialize;
use std::{collections::BTreeMap, fmt::Write as _};

use crate::policy_file::ROW_KEYS;
use quorate_documents::{
    genesis::Genesis,
    observation::AttributeValue,
    policy::{
        ActionKind, Approvals, BoundSource, CapacityModelSpec, Condition, DetectorSpec, DirectionState,
        Fallback, IfWorse, Indicator, OwnersApproval, Policy, PolicyAction, PolicyControls, PolicyMode,
        Selector, SuccessCriterion, Target, TargetKind, TargetLabels, ThresholdSide, TunableDetector,
    },
};
use quorate_types::{Digest, Millis, Quantity, format_duration};

/// Returns the text of a policy file that produces this genesis.
#[must_use]
pub fn policy_text(genesis: &Genesis) -> String {
    let (mut tables, mut indices) = (Vec::<Vec<&Target>>::new(), BTreeMap::new());
    for (_, target) in genesis.present_targets() {
        let mut common = PolicyTextWriter::default();
        put_common(&mut common, target);
        let index = *indices.entry((row(target).0, common.0)).or_insert(tables.len());
        match tables.get_mut(index) {
            Some(table) => table.push(target),
            None => tables.push(vec![target]),
        }
    }
    render_with_targets(genesis, |lines| tables.iter().for_each(|targets| put_targets(lines, targets)))
}

/// Returns the same policy file as [`policy_text`], but with a separate table for each target.
pub(crate) fn flat_policy_text(genesis: &Genesis) -> String {
    render_with_targets(genesis, |lines| {
        genesis.present_targets().for_each(|(_, target)| put_target(lines, target));
    })
}

fn render_with_targets(genesis: &Genesis, put_tables: impl Fn(&mut PolicyTextWriter)) -> String {
    let mut lines = PolicyTextWriter::default();
    let parameters = &genesis.parameters;
    lines.put("[cycle]");
    // Versions that support only rules 1 do not accept this key.
    lines.key("rules", genesis.rules.is_numbered().then(|| genesis.rules.number()));
    lines.key("window", format_duration(parameters.window));
    lines.key("grace", format_duration(parameters.grace));
    lines.key("settle", format_duration(parameters.settle));
    lines.key("deadline", format_duration(parameters.deadline));
    lines.key("activation_limit", format_duration(parameters.activation_limit));
    lines.key("head_slot", format_duration(parameters.head_slot));
    lines.key("stale_after", format_duration(parameters.stale_after));
    lines.key("longest_hold", format_duration(parameters.longest_hold));
    lines.key("series_limit", parameters.series_limit);
    lines.key("checkpoint_interval", parameters.checkpoint_interval);
    lines.key("changing_at_once", format_thousandths(parameters.changing_milli));
    put_tables(&mut lines);
    for BoundSource { id, owner } in &genesis.sources {
        lines.put("\n[[source]]");
        lines.key("name", id);
        lines.key("owner", owner);
    }
    for (policy, indices) in genesis.declarations() {
        let action = genesis.policies[indices].first().unwrap_or(policy).action.as_ref();
        let target = action.and_then(|action| genesis.target(&action.target));
        put_policy(&mut lines, policy, target.map(|target| &target.kind));
    }
    lines.0
}

#[derive(Default)]
struct PolicyTextWriter(String);

impl PolicyTextWriter {
    fn put(&mut self, line: impl std::fmt::Display) {
        writeln!(self.0, "{line}").expect("writing to memory does not fail");
    }

    /// Writes a key and its value, unless the value is `None`.
    fn key(&mut self, name: &str, value: impl Serialize) {
        let value = text(value);
        if value != "null" {
            self.put(format_args!("{name} = {value}"));
        }
    }
}

fn put_target(lines: &mut PolicyTextWriter, target: &Target) {
    lines.put("\n[[target]]");
    lines.key("id", &target.id);
    put_common(lines, target);
    per_target_keys(&target.labels, target.mode).for_each(|key| lines.put(key));
}

/// Writes one table for targets that differ only in their labels and their mode.
fn put_targets(lines: &mut PolicyTextWriter, targets: &[&Target]) {
    match targets {
        [] => {}
        [only] if row(only).0 == only.id.as_str() => put_target(lines, only),
        [first, ..] => {
            lines.put("\n[[target]]");
            lines.key("id", row(first).0);
            put_common(lines, first);
            lines.put("each = [");
            targets
                .iter()
                .for_each(|target| lines.put(format_args!("  {{ {} }},", row(target).1.join(", "))));
            lines.put("]");
        }
    }
}

/// Returns the target's ID with label values replaced by `{label}` placeholders, and the keys of the row that
/// fills them in.
fn row(target: &Target) -> (String, Vec<String>) {
    let (mut labels, mut keys) = (target.labels.clone(), Vec::new());
    let mut parts: Vec<String> = target.id.as_str().split('/').map(str::to_owned).collect();
    labels.retain(|key, value| {
        let part = parts.iter_mut().rfind(|part| *part == value && !ROW_KEYS.contains(&key.as_str()));
        let Some(part) = part else { return true };
        *part = format!("{{{key}}}");
        keys.push(format!("{key} = {}", text(value)));
        false
    });
    keys.extend(per_target_keys(&labels, target.mode));
    (parts.join("/"), keys)
}

fn per_target_keys(labels: &TargetLabels, mode: PolicyMode) -> impl Iterator<Item = String> {
    let pairs: Vec<String> = labels.iter().map(|(key, value)| format!("{key} = {}", text(value))).collect();
    let labels = (!pairs.is_empty()).then(|| format!("labels = {{ {} }}", pairs.join(", ")));
    labels.into_iter().chain((mode == PolicyMode::Shadow).then(|| format!("mode = {}", text(mode))))
}

fn put_common(lines: &mut PolicyTextWriter, target: &Target) {
    match &target.kind {
        TargetKind::Pool { initial, min, max, max_step } => lines.put(format_args!(
            "pool = {{ initial = {initial}, min = {min}, max = {max}, max_step = {max_step} }}"
        )),
        TargetKind::Switch { initially_paused } => {
            let state = if *initially_paused { "paused" } else { "running" };
            lines.put(format_args!("switch = {{ initially = \"{state}\" }}"));
        }
        TargetKind::Tasks { most, within } => {
            lines.put(format_args!("tasks = {{ most = {most}, within = \"{}\" }}", format_duration(*within)));
        }
        TargetKind::Number { unit, initial, min, max, max_step } => lines.put(format_args!(
            "number = {{ unit = {}, initial = {initial}, min = {min}, max = {max}, max_step = {max_step} }}",
            text(unit)
        )),
        TargetKind::Choice { initial, values } => {
            lines.put(format_args!("choice = {{ initial = \"{initial}\", values = {values:?} }}"));
        }
        TargetKind::Notice => lines.put("notice = true"),
        TargetKind::Removed => {}
    }
    lines.key("cooldown", format_duration(target.cooldown));
    lines.key("plans_per_hour", target.plans_per_hour);
    lines.key("owner", &target.owner);
    if !target.seen.is_empty() {
        let seen: Vec<String> = target.seen.iter().map(series).collect();
        lines.put(format_args!("seen = [{}]", seen.join(", ")));
    }
    lines.key("agent", Digest::from_bytes(target.agent.to_bytes()));
}

fn series(selector: &Selector) -> String {
    format!("{{ {} }}", keys_of_series(selector))
}

fn keys_of_series(Selector { source, name, attributes }: &Selector) -> String {
    let source = source.as_ref().map_or(String::new(), |source| format!("source = \"{source}\", "));
    let attributes =
        attributes.iter().map(|(name, value)| format!("{} = {}", text(name), attribute_text(value)));
    let attributes: Vec<String> = attributes.collect();
    format!("{source}name = {}, attributes = {{ {} }}", text(name), attributes.join(", "))
}

fn put_policy(lines: &mut PolicyTextWriter, policy: &Policy, kind: Option<&TargetKind>) {
    let Policy { name, indicator, condition, action, for_each, over } = policy;
    let is_check = matches!(condition, Condition::Conservation { .. });
    lines.put(if is_check { "\n[[conservation]]" } else { "\n[[policy]]" });
    lines.key("name", name);
    if let Some(each) = for_each {
        lines.put(format_args!(
            "for_each = {{ target = {}, except = {} }}",
            text(&each.target),
            text(&each.except)
        ));
    }
    if !is_check && !matches!(condition, Condition::Expression { .. }) {
        lines.put(format_args!("series = {}", series(&indicator.selector)));
        lines.key("statistic", indicator.statistic);
        lines.key("combine", indicator.combine);
    }
    put_condition(lines, condition, indicator, *over);
    if let Some(action) = action {
        lines.put("[policy.then]");
        lines.key("target", (!policy.acts_on_each()).then_some(&action.target));
        put_action(lines, action, kind);
    }
}

fn put_condition(
    lines: &mut PolicyTextWriter,
    condition: &Condition,
    indicator: &Indicator,
    over: Option<Millis>,
) {
    match condition {
        Condition::Conservation { outflow, stock, tolerance, over } => {
            let inflow = &indicator.selector;
            lines.key("source", &inflow.source);
            for (term, selector) in [("inflow", inflow), ("outflow", outflow), ("stock", stock)] {
                let selector = Selector { source: None, ..selector.clone() };
                lines.put(format_args!("{term} = {}", series(&selector)));
            }
            lines.key("tolerance", tolerance.to_string());
            lines.key("over", format_duration(*over));
        }
        Condition::Expression { expression, others, hold } => {
            let (written, hold) = (text(expression.text()), format_duration(*hold));
            lines.put(format_args!("when = {{ expr = {written}, for = \"{hold}\" }}"));
            if !expression.names().is_empty() {
                lines.put("[policy.inputs]");
            }
            for (name, input) in expression.names().iter().zip(std::iter::once(indicator).chain(others)) {
                let (series, statistic) = (keys_of_series(&input.selector), text(input.statistic));
                let combine = text(input.combine);
                lines.put(format_args!(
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
            lines.put(format_args!(
                "when = {{ {side} = \"{enter}\", until = \"{leave}\", for = \"{hold}\"{over} }}"
            ));
        }
        Condition::Inactivity { after_milli_intervals } => {
            lines.put(format_args!(
                "when = {{ inactive = \"{}\" }}",
                format_thousandths(*after_milli_intervals)
            ));
        }
        Condition::Absence { after_milli_intervals } => {
            lines.put(format_args!(
                "when = {{ absent = \"{}\" }}",
                format_thousandths(*after_milli_intervals)
            ));
        }
        Condition::Capacity(capacity) => put_capacity(lines, capacity),
        Condition::Detection { detection, hold } => {
            let hold = if *hold == Millis::ZERO {
                String::new()
            } else {
                format!(", for = \"{}\"", format_duration(*hold))
            };
            lines.put(format_args!("when = {{ {}{hold} }}", detector(detection)));
        }
    }
}

fn detector(detection: &DetectorSpec) -> String {
    match detection {
        DetectorSpec::Novelty
        | DetectorSpec::Holt
        | DetectorSpec::Range
        | DetectorSpec::LevelShift
        | DetectorSpec::Outlier
        | DetectorSpec::Frozen => {
            format!("unusual = {}", text(detection))
        }
        DetectorSpec::Tuned { unusual, sensitivity } => {
            let unusual = match unusual {
                TunableDetector::Novelty => DetectorSpec::Novelty,
                TunableDetector::Outlier => DetectorSpec::Outlier,
            };
            format!("unusual = {}, sensitivity = {}", text(&unusual), text(sensitivity))
        }
        DetectorSpec::BurnRate { objective, of } => {
            format!("burns = {{ objective = \"{objective}\", of = {} }}", series(&of.selector))
        }
        DetectorSpec::Limit { limit, within } => {
            format!("reaches = {{ limit = \"{limit}\", within = \"{}\" }}", format_duration(*within))
        }
        DetectorSpec::Stall { backlog } => format!("stalls_while = {}", series(&backlog.selector)),
    }
}

fn put_capacity(lines: &mut PolicyTextWriter, capacity: &CapacityModelSpec) {
    lines.put("[policy.when.capacity]");
    lines.put(format_args!("work = {}", series(&capacity.work.selector)));
    lines.put(format_args!("completions = {}", series(&capacity.completions.selector)));
    lines.put(format_args!("backlog = {}", series(&capacity.backlog.selector)));
    lines.key("utilization", format_thousandths(capacity.utilization_milli));
    lines.key("drain", format_duration(capacity.drain));
    lines.key("lead", format_duration(capacity.lead));
    lines.key("smooth", format_duration(capacity.smooth));
    lines.key("keep", format_duration(capacity.keep));
}

/// Formats a number of thousandths as a decimal.
fn format_thousandths(milli: u32) -> String {
    Quantity::from_nanos(i128::from(milli) * 1_000_000).to_string()
}

fn put_action(lines: &mut PolicyTextWriter, action: &PolicyAction, kind: Option<&TargetKind>) {
    lines.put(change_text(action.change, kind));
    lines.key("cooldown", format_duration(action.cooldown));
    lines.key("expiry", format_duration(action.expiry));
    lines.key("risk", action.risk);
    lines.key("on_stale", action.on_stale);
    lines.key("verify_within", format_duration(action.verify_within));
    put_controls(lines, &action.controls, kind);
    if !action.witnesses.is_empty() {
        let witnesses: Vec<String> = action.witnesses.iter().map(text).collect();
        lines.put(format_args!("witness = [{}]", witnesses.join(", ")));
    }
    let Approvals { needed, within, of_owner } = action.controls.approvals;
    if needed > 0 {
        let (within, owner) = (format_duration(within), of_owner == OwnersApproval::Required);
        lines
            .put(format_args!("approvals = {{ needed = {needed}, within = \"{within}\", owner = {owner} }}"));
    }
}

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

fn put_controls(lines: &mut PolicyTextWriter, controls: &PolicyControls, kind: Option<&TargetKind>) {
    let PolicyControls { up, down, judged, if_worse, .. } = *controls;
    let is_one_band = up.dead_band == down.dead_band;
    let band = |slots: u32, is_written: bool| (slots > 0 && is_written).then_some(slots);
    lines.key("mode", controls.mode);
    lines.key("max_step", controls.max_step);
    lines.key("dead_band", band(up.dead_band, is_one_band));
    lines.key("plans_per_hour", controls.plans_per_hour);
    lines.key("changing_at_once", controls.changing_milli.map(format_thousandths));
    for (name, other, direction) in [("up", "down", up), ("down", "up", down)] {
        lines.key(name, (direction.way != DirectionState::Open).then_some(false));
        lines.key(&format!("{name}_per_hour"), direction.slots_per_hour);
        lines.key(&format!("{name}_dead_band"), band(direction.dead_band, !is_one_band));
        let wait = Some(direction.after_reversal).filter(|wait| *wait > Millis::ZERO);
        lines.key(&format!("{name}_after_{other}"), wait.map(format_duration));
    }
    lines.key("judged", (judged != SuccessCriterion::BySymptom).then_some(false));
    lines.key("if_worse", (if_worse != IfWorse::Rollback).then_some(if_worse));
    if let Some(Fallback { change, after }) = controls.fallback {
        lines.put(format_args!(
            "fallback = {{ {}, after = \"{}\" }}",
            change_text(change, kind),
            format_duration(after)
        ));
    }
}

/// Formats an attribute value in policy file syntax.
pub fn attribute_text(value: &AttributeValue) -> String {
    match value {
        AttributeValue::Text(words) | AttributeValue::Other(words) => text(words),
        AttributeValue::Bool(truth) => text(truth),
        AttributeValue::Integer(number) => text(number),
    }
}

/// Formats a string, number or boolean as TOML. The syntax is the same as in JSON, except that TOML also
/// escapes the control character 0x7F.
///
/// `toml_writer` would change the text of a genesis: it writes `\u001B` where this writes `\u001b`.
pub(crate) fn text(value: impl Serialize) -> String {
    serde_json::to_string(&value).expect("a plain value always serializes").replace('\u{7f}', "\\u007F")
}
