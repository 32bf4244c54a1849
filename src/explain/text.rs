//! Describes policies, readings and changes in words, and escapes text that comes from outside.

use std::borrow::Cow;

use quorate_cycle::VetoedChange;
use quorate_documents::{
    finding::{Finding, Symptom},
    genesis::Genesis,
    plan::{DesiredState, Limits},
    policy::{
        Condition, DetectorSpec, Indicator, Policy, Selector, SeriesAggregation, Statistic, ThresholdSide,
        TunableDetector,
    },
    reading::IndicatorReading,
};
use quorate_types::{Millis, Quantity, TargetId, UnixMillis, Utc};

/// Escapes every character that could control a terminal, start a new line or reorder the text around it.
#[must_use]
pub fn escape_line(text: &str) -> Cow<'_, str> {
    escape_except(text, &[])
}

/// Escapes like [`escape_line`], but keeps line feeds and tabs.
#[must_use]
pub fn escape_lines(text: &str) -> Cow<'_, str> {
    escape_except(text, &['\n', '\t'])
}

/// Escapes the characters that could forge a line or reorder text in a terminal, except those in `kept`.
fn escape_except<'a>(text: &'a str, kept: &[char]) -> Cow<'a, str> {
    // The ranges hold the line and paragraph separators, and the controls for bidirectional text.
    let is_unsafe = |character: char| {
        let changes_layout = matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        (character.is_control() || changes_layout) && !kept.contains(&character)
    };
    // Most texts are plain ASCII, which is faster to check byte by byte.
    let is_printable_ascii = text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    if is_printable_ascii || !text.contains(is_unsafe) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len() + 8);
    for character in text.chars() {
        if is_unsafe(character) {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped.into()
}

/// Formats a time to the second, such as `2026-03-01 02:31:40 UTC`.
#[must_use]
pub fn format_date(time: UnixMillis) -> String {
    let full = Utc(time).to_string();
    format!("{} UTC", full.split('.').next().unwrap_or_default())
}

/// Formats a time without its date, such as `02:31:40 UTC`.
#[must_use]
pub fn format_time(time: UnixMillis) -> String {
    format_date(time).split_once(' ').map_or_default(|(_, time)| time.to_owned())
}

/// Formats a configured duration exactly, in seconds or milliseconds.
#[must_use]
pub fn format_duration(duration: Millis) -> String {
    let millis = duration.as_millis();
    if millis.is_multiple_of(1000) { format!("{} s", millis / 1000) } else { format!("{millis} ms") }
}

/// Formats a measured duration, rounded down to a unit that suits its size.
#[must_use]
pub fn format_elapsed(duration: Millis) -> String {
    match duration.as_millis() / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Formats a count with its noun, such as "1 plan" or "2 policies".
#[must_use]
pub fn format_count(count: usize, noun: &str) -> String {
    match (count, noun.strip_suffix("cy")) {
        (1, _) => format!("1 {noun}"),
        (_, Some(stem)) => format!("{count} {stem}cies"),
        (_, None) => format!("{count} {noun}s"),
    }
}

/// Describes a change of a target with its unit, such as `3 -> 6 slots`.
#[must_use]
pub fn describe_change(from: DesiredState, to: DesiredState, limits: Option<&Limits>) -> String {
    match (from, to, limits) {
        (DesiredState::Slots { slots }, DesiredState::Slots { .. }, _) => format!("{slots} -> {to}"),
        (_, DesiredState::Number { .. }, Some(Limits::Number { unit, .. })) => {
            format!("{from} -> {to} {}", escape_line(unit))
        }
        (_, DesiredState::Told { policy, since }, _) => {
            format!("notify: {policy}, firing since {}", format_time(since))
        }
        // A state with an empty period retries nothing.
        (_, DesiredState::Retried { after, until }, _) if after < until => {
            // The period is often a whole day, so times without dates would look equal.
            format!("retry the failures from {} to {}", format_date(after), format_date(until))
        }
        _ => format!("{from} -> {to}"),
    }
}

/// Describes the states that a target allows.
#[must_use]
pub fn describe_limits(limits: &Limits) -> String {
    match limits {
        Limits::Slots { min, max, max_step } => {
            format!("{min} to {max} slots, changing by at most {max_step} per plan")
        }
        Limits::Switch {} => "none (the target is a switch)".to_owned(),
        Limits::Tasks { most, within } => {
            format!("at most {most} tasks that failed within {}", format_duration(*within))
        }
        Limits::Number { unit, min, max, max_step } => {
            format!("{min} to {max} {unit}, changing by at most {max_step} per plan")
        }
        Limits::Choice { values } => {
            let values: Vec<&str> = values.iter().map(quorate_types::ShortName::as_str).collect();
            format!("one of {}", values.join(", "))
        }
        Limits::Notice {} => "none (the target only sends notifications)".to_owned(),
    }
}

#[must_use]
pub fn capitalize(name: &str) -> String {
    let mut characters = name.chars();
    characters
        .next()
        .map_or_else(String::new, |first| format!("{}{}", first.to_uppercase(), characters.as_str()))
}

/// Names a target as its engine does, such as "Airflow DAG etl", or "Airflow DAGs" for the pattern `airflow/dag/*`.
#[must_use]
pub fn name_target(genesis: Option<&Genesis>, id: &str) -> String {
    let mut parts = id.splitn(3, '/');
    let (Some(engine), Some(kind), Some(rest)) = (parts.next(), parts.next(), parts.next()) else {
        return id.to_owned();
    };
    let kind = if kind == "dag" { "DAG".to_owned() } else { kind.replace('-', " ") };
    // A pattern becomes the plural of its kind.
    let name = if rest == "*" { "s".to_owned() } else { format!(" {}", engine_name_of(genesis, id)) };
    format!("{} {kind}{name}", capitalize(engine))
}

/// Returns a target's name in its engine, which its ID may spell differently.
pub(crate) fn engine_name_of(genesis: Option<&Genesis>, id: &str) -> String {
    let listed = || {
        let target = genesis?.target(&TargetId::new(id).ok()?)?;
        let pattern = genesis?.patterns().iter().find(|pattern| Some(pattern.name()) == target.pattern())?;
        Some(pattern.object_name(target).join("/"))
    };
    listed().unwrap_or_else(|| id.splitn(3, '/').last().unwrap_or(id).to_owned())
}

/// Describes the series that a selector matches, such as `queued{pool=a} of airflow`.
#[must_use]
pub fn describe_selector(selector: &Selector) -> String {
    let source = selector.source.as_ref().map_or(String::new(), |source| format!(" of {source}"));
    let attributes: Vec<String> =
        selector.attributes.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let attributes =
        if attributes.is_empty() { String::new() } else { format!("{{{}}}", attributes.join(",")) };
    escape_line(&format!("{}{attributes}{source}", selector.name)).into_owned()
}

/// Describes what a policy found, with the numbers, such as `80 >= 20`.
#[must_use]
pub fn describe_symptom(policy: &Policy, finding: &Finding) -> String {
    // A calendar's condition has the form of a threshold, but its numbers mean nothing to a reader.
    if finding.symptom == Symptom::Threshold
        && let Some(schedule) = policy.calendar_condition()
    {
        return format!("it is {schedule}");
    }
    let since = format_time(finding.since);
    let against = finding.against.unwrap_or(Quantity::ZERO);
    match (&policy.condition, finding.symptom, finding.observed) {
        (_, Symptom::Blind, _) => format!("no usable reading since {since}, so the fallback is due"),
        (_, Symptom::Absence, _) => format!("no activity since {since}"),
        (Condition::Brake { engages }, Symptom::Capacity, Some(wait)) => format!(
            "at full quality, jobs would wait {wait} s, which is {} the goal of {against} s",
            if *engages { "above" } else { "well within" }
        ),
        // A model sets `against` to the size that the load needs only if a bottleneck caps the pool.
        (_, Symptom::Capacity, Some(slots)) if against > Quantity::ZERO => {
            format!(
                "the load and its backlog need {against} slots, but only {slots} are allowed until more prove to help"
            )
        }
        (_, Symptom::Capacity, Some(slots)) => format!("{slots} slots are recommended for the load"),
        (Condition::Threshold { side, enter, leave, .. }, Symptom::Threshold, Some(value)) => match side {
            ThresholdSide::Above if value.low >= *enter => format!("{value} >= {enter}"),
            ThresholdSide::Below if value.high <= *enter => format!("{value} <= {enter}"),
            // The value has left the threshold, but has not recovered far enough to end the symptom.
            ThresholdSide::Above => format!("{value} > {leave} after reaching {enter}"),
            ThresholdSide::Below => format!("{value} < {leave} after reaching {enter}"),
        },
        (Condition::Failing(_), Symptom::Threshold, Some(count)) => {
            format!("{count} failures in a row")
        }
        (Condition::Expression { expression, .. }, Symptom::Expression, _) => {
            format!("{} is true", escape_line(&expression.text()))
        }
        _ => finding.to_string(),
    }
}

/// Describes what an indicator reads, such as "newest value of queued{pool=a} of airflow".
#[must_use]
pub fn describe_indicator(indicator: &Indicator) -> String {
    let statistic = match indicator.statistic {
        Statistic::Last => "newest value",
        Statistic::Min => "smallest value",
        Statistic::Max => "largest value",
        Statistic::Mean => "mean",
        Statistic::Increase => "increase",
        Statistic::P50 => "median",
        Statistic::P90 => "90 % quantile",
        Statistic::P99 => "99 % quantile",
    };
    let combine = match indicator.combine {
        SeriesAggregation::Sum => "summed over all series",
        SeriesAggregation::Min => "minimum over all series",
        SeriesAggregation::Max => "maximum over all series",
    };
    format!("{statistic} of {}, {combine}", describe_selector(&indicator.selector))
}

/// Describes when a policy's condition holds, such as "at least 20 for 60 s, until it is down to 5".
#[must_use]
pub fn describe_condition(policy: &Policy) -> String {
    if let Some(calendar) = policy.calendar_condition() {
        return calendar.to_string();
    }
    // A policy gives either a duration, or a multiple of the series' usual interval, in thousandths.
    let silence_limit = |milli_intervals: u32| {
        let whole = milli_intervals / 1000;
        let thousandths = milli_intervals % 1000;
        let multiple = || format!("{whole}.{thousandths:03} times the series' usual interval");
        policy.silence_duration().map_or_else(multiple, format_duration)
    };
    match &policy.condition {
        Condition::Threshold { side, enter, leave, hold } => {
            let (from, back) = match side {
                ThresholdSide::Above => ("at least", "down to"),
                ThresholdSide::Below => ("at most", "up to"),
            };
            let hold = if *hold == Millis::ZERO {
                String::new()
            } else {
                format!(" for {}", format_duration(*hold))
            };
            format!("{from} {enter}{hold}, until it is {back} {leave}")
        }
        Condition::Inactivity { after_milli_intervals } => {
            format!("silent or not rising for {}", silence_limit(*after_milli_intervals))
        }
        Condition::Absence { after_milli_intervals } => {
            format!("silent for {}", silence_limit(*after_milli_intervals))
        }
        Condition::Conservation { outflow, stock, tolerance, over } => format!(
            "the inflow minus the outflow {} must match the change in the stock {}, within \
                 {tolerance}, over {}",
            outflow.name,
            stock.name,
            format_duration(*over)
        ),
        Condition::Capacity(capacity) => {
            let drain = format_duration(capacity.drain);
            let whole = capacity.utilization_milli / 1000;
            let thousandths = capacity.utilization_milli % 1000;
            format!(
                "enough slots for the load at a utilization of {whole}.{thousandths:03}, and enough to \
                     drain the backlog within {drain}"
            )
        }
        Condition::Failing(failing) => format!("at least {} failures since the last success", failing.times),
        Condition::Goal(goal) => {
            format!("enough slots for every job to start within {}", format_duration(goal.wait))
        }
        Condition::Brake { engages: true } => {
            "jobs would wait longer than the goal allows, and the brake is off".to_owned()
        }
        Condition::Brake { engages: false } => {
            "the brake is on, and the ready workers can serve the load at full quality".to_owned()
        }
        Condition::Detection { detection, hold } => {
            let hold = if *hold == Millis::ZERO {
                String::new()
            } else {
                format!(", for {}", format_duration(*hold))
            };
            describe_detector(detection) + &hold
        }
        Condition::Expression { expression, hold, .. } if *hold == Millis::ZERO => expression.text(),
        Condition::Expression { expression, hold, .. } => {
            format!("{}, for {}", expression.text(), format_duration(*hold))
        }
    }
}

fn describe_detector(detection: &DetectorSpec) -> String {
    match detection {
        DetectorSpec::Novelty | DetectorSpec::Tuned { unusual: TunableDetector::Novelty, .. } => {
            "the value, or its combination with the mean of the last 300 values, is unlike any seen \
                 before"
                .to_owned()
        }
        // Rules 1 and 2 compute the expected value with different methods.
        DetectorSpec::Holt | DetectorSpec::Range => "far from the expected value".to_owned(),
        DetectorSpec::Outlier | DetectorSpec::Tuned { unusual: TunableDetector::Outlier, .. } => {
            "unusually far from its normal level, even for this time of day".to_owned()
        }
        DetectorSpec::Auto | DetectorSpec::Tuned { unusual: TunableDetector::Auto, .. } => {
            "far from the previous values, or unusually far from its normal level".to_owned()
        }
        DetectorSpec::LevelShift => "the level of the series has shifted".to_owned(),
        DetectorSpec::Frozen => "a value that usually changes is constant".to_owned(),
        DetectorSpec::BurnRate { objective, of } => {
            format!(
                "errors, as a fraction of {}, burn the error budget of the objective {objective} too fast",
                of.selector.name
            )
        }
        DetectorSpec::Limit { limit, within } => {
            format!("reaches {limit} within {}", format_duration(*within))
        }
        DetectorSpec::Stall { backlog } => {
            format!("nothing completes while {} shows a backlog", backlog.selector.name)
        }
    }
}

/// Describes a reading's value, or why it has none.
#[must_use]
pub fn describe_reading(reading: &IndicatorReading) -> String {
    match reading {
        IndicatorReading::Fresh(value) => value.to_string(),
        IndicatorReading::Held { value, since } => format!("{value}, carried forward since {}", Utc(*since)),
        IndicatorReading::NoSamples { since: None, .. } => "no samples yet".to_owned(),
        IndicatorReading::NoSamples { since: Some(since), learned_interval_ms } => {
            let interval = format_duration(Millis::new(*learned_interval_ms));
            format!("no samples since {}, the expected interval is {interval}", Utc(*since))
        }
        IndicatorReading::Unknown => "too few valid and complete reports from replicas".to_owned(),
    }
}

/// Describes the end and the reason of a stop, to follow the operator's name. The reason is quoted and escaped.
#[must_use]
pub fn describe_stop_details(until: Option<UnixMillis>, reason: Option<&str>) -> String {
    let until = until.map_or_else(String::new, |until| format!(" until {}", format_date(until)));
    let reason =
        reason.map_or_else(String::new, |reason| format!(" (\"{}\")", escape_line(reason).replace('"', "'")));
    until + &reason
}

/// Describes a vetoed change and the reason.
#[must_use]
pub fn describe_veto(vetoed: &VetoedChange, genesis: &Genesis) -> String {
    let VetoedChange { target, from, to, veto, .. } = vetoed;
    let limits = genesis.target(target).map(|target| target.kind.limits());
    format!("{target}: {} is vetoed, because {veto}", describe_change(*from, *to, limits.as_ref()))
}

#[cfg(test)]
mod tests {
    use super::{escape_line, escape_lines, format_count, format_date, format_elapsed, format_time};
    use quorate_types::{Millis, UnixMillis};

    #[test]
    fn control_characters_are_escaped_and_other_text_is_kept() {
        let hostile = "a\u{1b}[2J\r\n\u{9b}\u{202e}é";
        assert_eq!(escape_line(hostile), r"a\u{1b}[2J\r\n\u{9b}\u{202e}é");
        assert_eq!(escape_lines(hostile), "a\\u{1b}[2J\\r\n\\u{9b}\\u{202e}é");
    }

    #[test]
    fn times_and_counts_are_short() {
        let time = UnixMillis::new(1_700_000_000_123);
        assert_eq!(
            (format_date(time), format_time(time)),
            ("2023-11-14 22:13:20 UTC".into(), "22:13:20 UTC".into())
        );
        let elapsed = [119, 120, 7_200, 200_000].map(|seconds| format_elapsed(Millis::from_secs(seconds)));
        assert_eq!(elapsed, ["119 s", "2 min", "2 h", "2 days"]);
        assert_eq!(
            [format_count(1, "policy"), format_count(2, "policy"), format_count(0, "plan")],
            ["1 policy", "2 policies", "0 plans"]
        );
    }
}
