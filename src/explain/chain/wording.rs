//! Describes a policy's problem to someone who has never read its definition.
//!
//! Invariant: a title starts with the thing in the engine, and has no measured value.

use super::{ChainWalk, Judgement, Verdict, losses::Loss};
use crate::{
    explanation::{Link, Obstacle},
    text::{capitalize, describe_symptom, format_count, format_elapsed, format_time, name_target},
};
use quorate_documents::{
    finding::{Interval, Symptom},
    observation::time_unit::TimeUnit,
    plan::DesiredState,
    policy::{ActionKind, Condition, Indicator, Statistic, ThresholdSide, split_instance_name},
};
use quorate_paging::Message;
use quorate_types::{Quantity, SourceId, TargetId};

impl ChainWalk<'_> {
    /// Builds the text of a page about the policy's symptom: what is affected, what was measured, what the
    /// loop does about it, and the next step.
    pub(super) fn word_symptom(&self, judgement: Option<&Judgement>) -> Message {
        let thing = self.thing();
        let engine = self.engine();
        let next = if self.has_paused_its_target() {
            format!("Fix the cause, then resume it in {engine}")
        } else if self.is_pausing(judgement) {
            format!("Fix the cause, then resume it in {engine} if it is paused")
        } else if let Some(repair) = judgement.and_then(repair_advice) {
            capitalize(repair)
        } else {
            format!("Find the cause in {engine}")
        };
        Message {
            title: format!("{thing}{}", self.describe_fault()),
            thing: self.distinct(thing),
            seen: self.describe_observation(),
            action: self.describe_response(judgement),
            next: self.next_step(&next),
            errors: self.engine_errors(),
            ..Message::default()
        }
    }

    /// Describes the loss of an input.
    pub(super) fn word_blindness(&self, obstacle: Option<&Obstacle>) -> Message {
        let thing = self.thing();
        let lost = self.lost_input();
        let is_missing = lost.as_ref().is_some_and(|lost| {
            matches!(
                lost.loss,
                Loss::Stopped(_) | Loss::SourceSilent(_) | Loss::StoppedBeforeStart(_) | Loss::NeverRead
            )
        });
        let state = if is_missing { "does not arrive" } else { "is incomplete" };
        let metric = metric_name(lost.map_or(&self.policy.indicator, |lost| lost.indicator));
        Message {
            title: format!("{thing} is not being checked: the data for \"{metric}\" {state}"),
            thing: self.distinct(thing),
            seen: obstacle
                .map_or_else(String::new, |obstacle| format!("{}.", capitalize(&obstacle.step.detail))),
            action: "It may be healthy or broken. Until the data is back, quorate cannot tell.".to_owned(),
            next: self.next_step(&format!(
                "Check it in {} yourself, and then find out what happened to its metrics",
                self.engine()
            )),
            ..Message::default()
        }
    }

    /// Returns whether a plan to pause the target is in flight. A page starts a moment before that plan is
    /// applied.
    fn is_pausing(&self, judgement: Option<&Judgement>) -> bool {
        let Some(Judgement { verdict, obstacle, .. }) = judgement else { return false };
        self.policy.action.as_ref().is_some_and(|action| action.change == ActionKind::Pause)
            && matches!(verdict, Verdict::Uncertified | Verdict::InProgress)
            && obstacle.as_ref().is_none_or(|obstacle| obstacle.step.link != Link::Cooldown)
    }

    /// Adds the policy's name to `thing` if that is only a source, which would not tell its policies apart in
    /// a list.
    fn distinct(&self, thing: String) -> String {
        let source = self.policy.indicator.selector.source.as_ref();
        if source.is_some_and(|source| capitalize(source.as_str()) == thing) {
            format!("{thing} ({})", words(&self.policy.name))
        } else {
            thing
        }
    }

    fn next_step(&self, advice: &str) -> String {
        format!("{advice}. `quorate why {}` has the details.", self.policy.name)
    }

    /// Returns the engine's name: the first part of the target's ID, or else the metric's source.
    fn engine(&self) -> String {
        let target = self.target();
        let of_target =
            target.as_ref().and_then(|target| target.as_str().split_once('/')).map(|(engine, _)| engine);
        let source = self.policy.indicator.selector.source.as_ref().map(SourceId::as_str);
        of_target.or(source).map_or_else(|| "the engine".to_owned(), capitalize)
    }

    fn target(&self) -> Option<TargetId> {
        match &self.policy.action {
            Some(action) => Some(action.target.clone()),
            None => {
                let (_, target) = split_instance_name(&self.policy.name)?;
                TargetId::new(target).ok()
            }
        }
    }

    /// Names what a page is about: the policy's target, or else the source and the series that have the
    /// symptom. If there are none of these, it is the policy's name.
    fn thing(&self) -> String {
        if let Some(target) = self.target() {
            return name_target(Some(self.cycle.state().genesis()), target.as_str());
        }
        let selector = &self.policy.indicator.selector;
        let source = selector.source.as_ref().map(|source| capitalize(source.as_str()));
        // `dag_id=etl` becomes "dag etl".
        let selected = selector.attributes.iter().map(|(name, value)| {
            format!("{} {value}", words(name.trim_end_matches("_name").trim_end_matches("_id")))
        });
        let worst = self.evaluation.worst_series.name(self.policy);
        let part = worst.unwrap_or_else(|| Vec::from_iter(selected).join(", "));
        match source {
            Some(source) => format!("{source} {part}").trim_end().to_owned(),
            None if part.is_empty() => self.policy.name.clone(),
            None => part,
        }
    }

    /// Returns the rest of a page's title after the affected thing, such as " keeps failing".
    fn describe_fault(&self) -> String {
        let name =
            words(split_instance_name(&self.policy.name).map_or(&self.policy.name, |(template, _)| template));
        let metric = metric_name(&self.policy.indicator);
        // A policy with an action is named after that action. One without is usually named after the fault.
        let omits_name = self.policy.action.is_some() || name == metric;
        let with_fact =
            |fact: String| if omits_name { format!(": {fact}") } else { format!(": {name} ({fact})") };
        match self.policy.condition {
            _ if self.policy.calendar_condition().is_some() => " does not follow its calendar".to_owned(),
            Condition::Failing(_) => " keeps failing".to_owned(),
            Condition::Capacity(_) | Condition::Goal(_) | Condition::Brake { .. } => {
                " cannot keep up with its work".to_owned()
            }
            Condition::Expression { .. } | Condition::Conservation { .. } | Condition::Detection { .. } => {
                format!(": {name}")
            }
            Condition::Threshold { side: ThresholdSide::Above, .. } => {
                with_fact(format!("\"{metric}\" is too high"))
            }
            Condition::Threshold { side: ThresholdSide::Below, .. } => {
                with_fact(format!("\"{metric}\" is too low"))
            }
            Condition::Absence { .. } => with_fact(format!("\"{metric}\" no longer arrives")),
            Condition::Inactivity { .. } => with_fact(format!("\"{metric}\" has stopped")),
        }
    }

    /// Returns a sentence with the measured values, or an empty text if there are none.
    fn describe_observation(&self) -> String {
        let at = format_time(self.window_end());
        let indicator = &self.policy.indicator;
        if let Some(schedule) = self.policy.calendar_condition() {
            return format!("At {at}, the calendar {} called for a change.", schedule.calendar);
        }
        match (&self.policy.condition, self.reading().value(), self.symptom()) {
            (Condition::Threshold { enter, leave, .. }, Some(value), _) => {
                let unit = self.unit();
                let period = self.policy.over.map(|over| format!(" in the last {}", format_elapsed(over)));
                format!(
                    "At {at}, {} was {}{unit}{}. This alert starts at {enter}{unit} and clears at {leave}{unit}.",
                    describe_metric(indicator),
                    describe_value(value),
                    period.unwrap_or_default(),
                )
            }
            (Condition::Failing(_), _, Some(finding)) => {
                let count = finding.observed.and_then(|count| count.low.to_i64()).unwrap_or_default();
                format!(
                    "At {at}, it had failed {} in a row.",
                    format_count(count.try_into().unwrap_or(0), "time")
                )
            }
            (Condition::Expression { expression, .. }, ..) => {
                let inputs = expression.names().iter().zip(self.inputs());
                let values = inputs.filter_map(|(name, (_, reading))| {
                    Some(format!("{}: {}", words(name), describe_value(reading.value()?)))
                });
                let values = Vec::from_iter(values).join(", ");
                if values.is_empty() { values } else { format!("At {at}, the values were {values}.") }
            }
            (_, _, Some(finding)) if finding.symptom == Symptom::Absence => {
                format!(
                    "The metric {} has shown no activity since {}.",
                    indicator.selector.name,
                    format_time(finding.since)
                )
            }
            (_, _, Some(finding)) => format!("At {at}, {}.", describe_symptom(self.policy, finding)),
            (_, _, None) => String::new(),
        }
    }

    /// Returns the unit of time that a histogram's sender states. Any other unit is at most in the metric's name.
    fn unit(&self) -> &'static str {
        let indicator = &self.policy.indicator;
        if indicator.statistic == Statistic::Increase {
            return ""; // It counts events, whatever they measure.
        }
        match self.local.catalog.and_then(|catalog| catalog.time_unit(indicator)) {
            Some(TimeUnit::Nanoseconds) => " ns",
            Some(TimeUnit::Microseconds) => " µs",
            Some(TimeUnit::Milliseconds) => " ms",
            Some(TimeUnit::Seconds) => " s",
            Some(TimeUnit::Minutes) => " min",
            Some(TimeUnit::Hours) => " h",
            Some(TimeUnit::Mixed) | None => "",
        }
    }

    /// Describes the policy's last applied plan, and what the loop does about the symptom now.
    fn describe_response(&self, judgement: Option<&Judgement>) -> String {
        if self.policy.action.is_none() {
            return "quorate has changed nothing. It only reports this.".to_owned();
        }
        if self.has_paused_its_target() {
            return "quorate has paused it.".to_owned();
        }
        if self.is_pausing(judgement) {
            return "quorate is trying to pause it.".to_owned();
        }
        let last_change = self.describe_last_change().unwrap_or_default();
        let reason =
            judgement.and_then(|judgement| Some((judgement.verdict, judgement.obstacle.as_deref()?)));
        let current = match reason {
            Some((Verdict::Held, obstacle)) => {
                format!("quorate holds back on purpose: {}.", plain_reason(obstacle))
            }
            Some((Verdict::Pending, _)) => "quorate could not act, because its data has gaps.".to_owned(),
            Some((Verdict::Unanswered | Verdict::Exhausted, obstacle)) => {
                format!("quorate cannot fix this: {}.", plain_reason(obstacle))
            }
            // Nothing blocks the policy, so its last change is the whole answer.
            None if !last_change.is_empty() => String::new(),
            Some(_) | None => "quorate is trying to fix it.".to_owned(),
        };
        format!("{last_change}{current}").trim_end().to_owned()
    }

    /// Describes the target's newest plan in a sentence, if that is this policy's and was applied.
    fn describe_last_change(&self) -> Option<String> {
        let plan = self.newest_plan()?.record;
        if !plan.applied || plan.policy != self.policy.name {
            return None;
        }
        Some(match plan.to {
            // A notification or a retry is an event, with no states that are worth showing.
            DesiredState::Told { .. } | DesiredState::Untold {} | DesiredState::Retried { .. } => {
                format!("quorate last responded at {}. ", format_time(plan.at))
            }
            DesiredState::Slots { .. }
            | DesiredState::Number { .. }
            | DesiredState::Chosen { .. }
            | DesiredState::Paused {}
            | DesiredState::Running {} => {
                format!(
                    "quorate last changed {} from {} to {}, at {}. ",
                    self.thing(),
                    plan.from,
                    plan.to,
                    format_time(plan.at)
                )
            }
        })
    }

    fn engine_errors(&self) -> Vec<String> {
        let (Some(target), Some(look_up)) = (self.target(), self.local.engine_error) else {
            return Vec::new();
        };
        look_up(&target).map(|error| error.text).into_iter().collect()
    }
}

/// Returns the advice for repairing the agent, the target or the cause of a veto, if that keeps the loop from
/// answering. Advice on tuning the policy is not urgent, so it does not go into a page.
fn repair_advice(judgement: &Judgement) -> Option<&str> {
    if judgement.verdict != Verdict::Unanswered {
        return None;
    }
    let obstacle = judgement.obstacle.as_deref()?;
    let needs_repair =
        matches!(obstacle.step.link, Link::Agent | Link::Target) || obstacle.reason.starts_with("veto_");
    if needs_repair { obstacle.next.as_deref() } else { None }
}

/// Returns an obstacle's reason for a page. The most common ones are reworded, because their summaries use
/// the terms of the policy file.
fn plain_reason(obstacle: &Obstacle) -> &str {
    match obstacle.reason {
        "at_maximum" => "that is the largest size that it may set",
        "at_set_size" => "it may do no more, and the problem remains",
        "backoff" | "keeps_failing" => "its changes did not help, so it has stopped making them",
        "target_budget" | "budget" | "slot_budget" => "it has made as many changes in this hour as it may",
        "shadow" => "it may only watch",
        _ => &obstacle.summary,
    }
}

/// Returns the metric's name in words, without the name of its source.
fn metric_name(indicator: &Indicator) -> String {
    let name = indicator.selector.name.as_str();
    let source = indicator.selector.source.as_ref().map_or("", |source| source.as_str());
    words(name.strip_prefix(source).and_then(|rest| rest.strip_prefix(['.', '_'])).unwrap_or(name))
}

fn describe_metric(indicator: &Indicator) -> String {
    let statistic = match indicator.statistic {
        Statistic::Last => "the metric",
        Statistic::Min => "the lowest value of",
        Statistic::Max => "the highest value of",
        Statistic::Mean => "the mean of",
        Statistic::Increase => "the count of",
        Statistic::P50 => "the median of",
        Statistic::P90 => "the 90th percentile of",
        Statistic::P99 => "the 99th percentile of",
    };
    format!("{statistic} {}", indicator.selector.name)
}

/// Formats a value or a range for a page. Decimals are cut to two, except in a number between -1 and 1 and in
/// a range without a bound.
fn describe_value(value: Interval) -> String {
    let shorten = |amount: Quantity| {
        let text = amount.to_string();
        // Two decimals are enough, unless they would hide a small value.
        match text.split_once('.') {
            Some((whole, fraction)) if !matches!(whole, "0" | "-0") && fraction.len() > 2 => {
                format!("{whole}.{}", &fraction[..2])
            }
            Some(_) | None => text,
        }
    };
    if value.is_unbounded() || value.is_unbounded_below() {
        value.to_string()
    } else if value.low == value.high {
        shorten(value.low)
    } else {
        format!("between {} and {}", shorten(value.low), shorten(value.high))
    }
}

fn words(name: &str) -> String {
    name.replace(['-', '_', '.'], " ")
}

#[cfg(test)]
mod tests {
    use super::{Interval, describe_value};

    #[test]
    fn a_small_value_keeps_its_decimals_whatever_its_sign() {
        for (text, expected) in [("0.001", "0.001"), ("-0.001", "-0.001"), ("-1.234", "-1.23")] {
            let value = text.parse().expect("it is a number");
            assert_eq!(describe_value(Interval { low: value, median: value, high: value }), expected);
        }
    }
}
