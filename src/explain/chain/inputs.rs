//! The links from telemetry to a finding.

use super::{
    ChainWalk, Check,
    losses::{Loss, LostInput},
};
use crate::{
    explanation::{Link, Obstacle, StepState},
    text::{
        describe_condition, describe_reading, describe_selector, describe_symptom, format_duration,
        format_time,
    },
};
use quorate_cycle::{LearnedScaling, straddles_threshold};
use quorate_documents::{
    finding::{Finding, Symptom},
    governance::Schedule,
    policy::{Condition, ThresholdSide},
    reading::IndicatorReading,
};
use quorate_knowledge::windows::snapshot::Finality;
use quorate_plan::{HoldReason, PolicyDecision, QuietReason};
use quorate_types::{Millis, UnixMillis};

impl ChainWalk<'_> {
    /// Checks the preconditions ("links") from the arrival of telemetry up to the policy's condition, and
    /// records those that are satisfied. Returns the first obstacle as the error.
    pub(super) fn check_inputs(&mut self) -> Check {
        let (decision, _decided_in) = self.evaluation.decision(self.index);
        let finding = self.evaluation.finding(self.index);
        if self.evaluation.window.finality == Finality::Unconfirmed {
            return Err(self.too_few_reports());
        }
        // A calendar reads no metric, so it has no telemetry links.
        if let Some(schedule) = self.policy.calendar_condition() {
            return self.check_calendar(&schedule);
        }
        let lost = self.lost_input();
        if let Some(lost) = &lost
            && self.is_cause_of_inaction(lost.loss)
            && !self.works_around(lost)
        {
            // An imprecise value has arrived, so its telemetry links are satisfied.
            if lost.loss == Loss::Imprecise {
                self.pass_readings();
            }
            return Err(self.loss_obstacle(lost));
        }
        // A goal can work without some of its series. Their loss is shown with what it has learned.
        let optional_loss = if self.is_checked_goal() { lost } else { None };
        let is_quiet = matches!(decision, PolicyDecision::Quiet { .. });
        // No needed input is lost, so a quiet policy without a value has had no events to count.
        let may_lack_events =
            is_quiet && !self.is_decided() && !self.watches_silence() && optional_loss.is_none();
        if may_lack_events && let Some(no_events) = self.no_events_obstacle() {
            return Err(no_events);
        }
        self.pass_readings();
        if let Some(learned) = self.cycle.learned_scaling(self.index) {
            self.pass_learned(&learned, optional_loss.as_ref());
        }
        self.check_condition(decision, finding)
    }

    /// Returns whether this loss of an input is the reason why the policy does nothing.
    fn is_cause_of_inaction(&self, loss: Loss) -> bool {
        let (decision, _decided_in) = self.evaluation.decision(self.index);
        let symptom = self.evaluation.finding(self.index).map(|finding| finding.symptom);
        let found_nothing = matches!(decision, PolicyDecision::Quiet { .. });
        match loss {
            // A `Blind` finding means that the policy has a fallback, which acts on this very loss.
            Loss::Stopped(_) | Loss::SourceSilent(_) | Loss::StoppedBeforeStart(_) => {
                symptom != Some(Symptom::Blind)
            }
            // Without the jobs' duration, a goal has a finding, but that only repeats the pool's size.
            Loss::NeverRead | Loss::Unusable if self.lacks_job_duration() => true,
            Loss::NeverRead | Loss::Unusable | Loss::Unknown { .. } => {
                found_nothing || symptom == Some(Symptom::Unconfirmed)
            }
            Loss::Imprecise | Loss::Uncounted | Loss::UnprovenSilence(_) => found_nothing,
            // Between a series' first two samples, its interval is always unknown, so only a long gap counts.
            Loss::StoppedWithoutInterval(since) => {
                let longest_normal_gap = self.cycle.state().genesis().parameters.longest_hold;
                found_nothing && self.window_end().since(since) > longest_normal_gap
            }
        }
    }

    /// Records the policy's condition as satisfied, or returns why it is not as the error.
    fn check_condition(&mut self, decision: &PolicyDecision, finding: Option<&Finding>) -> Check {
        match (decision, finding) {
            (PolicyDecision::Held { why: HoldReason::Disputed | HoldReason::Unconfirmed }, _) => {
                Err(self.undecided_obstacle())
            }
            (PolicyDecision::Held { why: why @ HoldReason::Withheld }, _) => Err(Obstacle::new(
                Link::Condition,
                StepState::Waiting,
                "withheld",
                "its detector has reported too often",
                why.to_string(),
            )),
            (PolicyDecision::Quiet { why: QuietReason::NoValue { .. } }, _) => Err(self.undecided_obstacle()),
            (PolicyDecision::Quiet { why: why @ QuietReason::IntervalNotLearned }, _) => {
                Err(learning(why.to_string()))
            }
            (PolicyDecision::Quiet { .. }, _) => Err(self.explain_no_finding()),
            (_, Some(finding)) => {
                let mut detail = self.describe_finding(finding);
                // A start time means nothing for `Capacity`, whose finding is new in every window. The
                // descriptions of `Absence` and `Blind` already contain it.
                if !matches!(finding.symptom, Symptom::Capacity | Symptom::Absence | Symptom::Blind) {
                    detail += &format!(" since {}", format_time(finding.since));
                }
                self.pass(Link::Condition, detail);
                Ok(())
            }
            (_, None) => {
                self.pass(Link::Condition, "an earlier failure or plan still needs a response");
                Ok(())
            }
        }
    }

    /// Describes a finding with the series that cause it, if those are known.
    pub(super) fn describe_finding(&self, finding: &Finding) -> String {
        let series = self.evaluation.worst_series.describe(self.policy).unwrap_or_default();
        format!("{}{series}", describe_symptom(self.policy, finding))
    }

    /// Adds what a model has learned, and the loss of a series that it can do without.
    fn pass_learned(&mut self, learned: &LearnedScaling, optional_loss: Option<&LostInput<'_>>) {
        let loss = optional_loss.map(|lost| self.loss_obstacle(lost));
        let cause = loss.map_or_else(String::new, |loss| format!("; {}: {}", loss.summary, loss.step.detail));
        self.pass(Link::Learned, format!("{learned}{cause}"));
    }

    fn lacks_job_duration(&self) -> bool {
        self.is_checked_goal()
            && self.cycle.learned_scaling(self.index).is_some_and(|learned| learned.job_duration.is_none())
    }

    fn too_few_reports(&self) -> Box<Obstacle> {
        let detail = format!("only {} reported the last window", self.reporters());
        Obstacle::new(Link::Telemetry, StepState::Blocked, "unconfirmed", "too few replicas report", detail)
            .next("see `quorate status`")
    }

    /// Records the condition as satisfied if the newest window ends at a time at which the policy's schedule
    /// fires. Otherwise returns the obstacle as the error: the schedule does not fire, or its calendar does
    /// not cover that time.
    fn check_calendar(&mut self, schedule: &Schedule) -> Check {
        let calendar = self.cycle.state().genesis().governance.calendars.get(&schedule.calendar);
        let obstacle =
            |state, reason, summary, detail| Obstacle::new(Link::Condition, state, reason, summary, detail);
        match calendar.and_then(|calendar| calendar.contains(self.window_end())) {
            Some(is_in) if is_in == schedule.is_during => {
                self.pass(Link::Condition, schedule.to_string());
                Ok(())
            }
            Some(_) => Err(obstacle(
                StepState::Quiet,
                "not_scheduled",
                "it is outside its schedule",
                format!("it fires only {schedule}"),
            )),
            None => {
                let detail = format!("the time zone offsets of calendar {} have run out", schedule.calendar);
                Err(obstacle(StepState::Blocked, "calendar_unknown", "its calendar is out of date", detail)
                    .next(crate::holds::EXTEND_OFFSETS))
            }
        }
    }

    pub(super) fn reading(&self) -> IndicatorReading {
        self.evaluation.readings(self.index).next().unwrap_or(IndicatorReading::Unknown)
    }

    /// Describes each input of an expression by name, or the main reading of another condition.
    fn describe_inputs(&self) -> String {
        let Condition::Expression { expression, .. } = &self.policy.condition else {
            return describe_reading(&self.reading());
        };
        let inputs = expression.names().iter().zip(self.evaluation.readings(self.index));
        let inputs: Vec<String> =
            inputs.map(|(name, reading)| format!("{name} = {}", describe_reading(&reading))).collect();
        // An expression without inputs refers only to other policies.
        if inputs.is_empty() { "what other policies found".to_owned() } else { inputs.join(", ") }
    }

    fn reporters(&self) -> String {
        let replicas = self.cycle.state().committee().size().replicas();
        format!("{} of {replicas} replicas", self.evaluation.window.reporters.len())
    }

    pub(super) fn window_end(&self) -> UnixMillis {
        self.evaluation.window.window.end_time(self.cycle.state().genesis().parameters.window)
    }

    /// Adds the satisfied links for the main reading, if it has a value.
    fn pass_readings(&mut self) {
        let reading = self.reading();
        let indicator = &self.policy.indicator;
        let sampled = match reading {
            IndicatorReading::Fresh(_) => self.window_end(),
            IndicatorReading::Held { since, .. } => since,
            IndicatorReading::NoSamples { .. } | IndicatorReading::Unknown => return,
        };
        let source = indicator.selector.source.as_ref().map_or("any source", |source| source.as_str());
        // A sum over a period has a value in every window, even without samples.
        let what = if self.has_running_count() { "events counted up to" } else { "last samples by" };
        self.pass(
            Link::Telemetry,
            format!("{source}, {what} {}, {} reported", format_time(sampled), self.reporters()),
        );
        self.pass(Link::Series, describe_selector(&indicator.selector));
    }

    /// Returns the obstacle of a policy whose readings neither prove nor rule out its condition.
    pub(super) fn undecided_obstacle(&self) -> Box<Obstacle> {
        if let (PolicyDecision::Quiet { why: why @ QuietReason::NoValue { .. } }, _) =
            self.evaluation.decision(self.index)
        {
            let summary = "its expression has no value";
            return Obstacle::new(Link::Reading, StepState::Blocked, "no_value", summary, why.to_string());
        }
        let detail = format!(
            "{} is not precise enough to decide: {}",
            self.describe_inputs(),
            describe_condition(self.policy)
        );
        // With an upper bound, no samples are missing. Only the order of failures and successes is unknown.
        let is_bounded = self.reading().value().is_some_and(|count| !count.is_unbounded());
        if is_bounded && matches!(self.policy.condition, Condition::Failing(_)) {
            let summary = "it may be failing, but a success may lie between its failures";
            return Obstacle::new(Link::Reading, StepState::Blocked, "undecided", summary, detail)
                .next("check the latest runs in the engine; a success or further failures end this, and so does a manual pause of a switch");
        }
        let summary = "its metric value is too imprecise";
        Obstacle::new(Link::Reading, StepState::Blocked, "undecided", summary, detail)
            .next(
                "`quorate status --details` shows lost samples, replicas that disagree and wide histogram buckets; after a \
                 start or a loss, wait for `longest_hold` plus the policy's `over`; an expression's counters must be \
                 exported equally often",
            )
    }

    /// Explains why a policy that has its inputs has no finding: it is still learning, waits for samples or
    /// for its `for` time, or its condition is undecided or false.
    fn explain_no_finding(&self) -> Box<Obstacle> {
        if let Some(why) = self.evaluation.unready_reason(self.index) {
            return learning(why.to_owned());
        }
        let condition = &self.policy.condition;
        let reading = self.reading();
        // A model has a finding in every window in which it has new samples.
        if matches!(condition, Condition::Capacity(_) | Condition::Goal(_)) {
            let detail = "the pool is sized only in a window with new samples of all its series";
            return Obstacle::new(
                Link::Condition,
                StepState::Waiting,
                "awaits_samples",
                "it waits for new samples",
                detail,
            );
        }
        let pending = self.cycle.pending_symptom(self.index);
        if pending.is_none() && reading.value().is_some_and(|value| straddles_threshold(self.policy, value)) {
            return self.undecided_obstacle();
        }
        if let Some((started, hold)) = pending {
            let comparison = self.describe_met_condition();
            // `hold` is the policy's `for` time, and `held` how much of it has passed.
            let held_ms = self.window_end().since(started).min(hold).as_millis();
            let held = Millis::from_secs(held_ms / 1000); // Rounded down to whole seconds.
            let mut detail =
                format!("{comparison} for {} of {}", format_duration(held), format_duration(hold));
            // A carried value keeps the timer running, but only a new sample completes it.
            let is_due = self.window_end() >= started.plus(hold);
            if is_due {
                detail.push_str(", and a new sample must confirm it");
            }
            return Obstacle::new(
                Link::Condition,
                StepState::Waiting,
                "pending",
                "its condition must last",
                detail,
            )
            .until((!is_due).then_some(started.plus(hold)));
        }
        let detail =
            format!("reads {}; fires when: {}", self.describe_inputs(), describe_condition(self.policy));
        Obstacle::new(Link::Condition, StepState::Quiet, "no_symptom", "its condition is not met", detail)
    }

    /// Describes a condition that is met, such as `80 >= 20`. Only a threshold has numbers to show.
    fn describe_met_condition(&self) -> String {
        match (&self.policy.condition, self.reading().value()) {
            (Condition::Threshold { side: ThresholdSide::Above, enter, .. }, Some(value))
                if value.low >= *enter =>
            {
                format!("{value} >= {enter}")
            }
            (Condition::Threshold { side: ThresholdSide::Below, enter, .. }, Some(value))
                if value.high <= *enter =>
            {
                format!("{value} <= {enter}")
            }
            _ => "true".to_owned(),
        }
    }
}

fn learning(detail: String) -> Box<Obstacle> {
    Obstacle::new(Link::Condition, StepState::Waiting, "learning", "it is still learning", detail)
}
