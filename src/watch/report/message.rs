//! Turns what a fleet shows into the messages of pages and warnings.
//!
//! Invariants: a title has no measured value, and text that the engine's users wrote is only in `errors`, or is a name.

use super::{list_other_load_errors, words};
use crate::{
    Entry, Fleet,
    config::EngineName,
    fleet::{MAX_READ_GAP, ReadError, entry::Knowledge},
    incidents::{Finding, MIN_ABSENCE, Observation},
    unmatched::to_subject,
};
use quorate_engines::{
    RequestError,
    facts::{Blocker, Cause, Component, LoadError},
    reader::{Definition, EngineType},
};
use quorate_explain::text::{capitalize, format_date};
use quorate_paging::{Labels, Message};
use quorate_pipelines::{Labels as PipelineLabels, Pause, Reason, Status};
use quorate_runtime::http::client::HttpError;
use quorate_types::{Millis, UnixMillis};

/// How long a pipeline that has vanished stays a warning. Most were removed on purpose.
const VANISHED_WARNING_TIME: Millis = Millis::from_secs(86_400);
const NO_ACTION: &str = "quorate has changed nothing.";

/// Writes the messages about one engine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EngineMessages<'a> {
    pub(crate) name: &'a EngineName,
    pub(crate) url: &'a str,
    pub(crate) now: UnixMillis,
}

impl EngineMessages<'_> {
    /// Returns what the incident tracker needs from one read: the state of every pipeline, and a warning for
    /// each broken file, dead run, failing sensor, invalid tag, vanished pipeline and unneeded component that
    /// is down.
    pub(crate) fn observations<'a>(&self, fleet: &'a Fleet) -> Vec<Observation<'a>> {
        let mut observations = Vec::from_iter(fleet.entries().map(|entry| Observation {
            key: self.name.pipeline_key(&entry.definition.id),
            finding: match &entry.knowledge {
                Knowledge::Unread => Finding::Unread,
                // One error proves no lasting fault, so only a retry that has been sent can lead to a page.
                Knowledge::Unreadable { .. } if entry.awaits_retry(fleet.listed_at) => Finding::Unread,
                Knowledge::Unreadable { .. } => Finding::Unreadable,
                Knowledge::Screened(verdict) | Knowledge::Read(verdict) => Finding::Judged(verdict),
            },
            subject: to_subject(&entry.definition.labels, self.name.qualifier()),
            message: self.about_pipeline(entry, fleet),
        }));
        let mut warn = |key: &str, subject: Labels, message: Message| {
            let key = format!("warning/{}/{key}", self.name);
            observations.push(Observation { key, finding: Finding::Warning, subject, message });
        };
        for error in list_other_load_errors(fleet) {
            warn(
                &format!("file/{}", error.file),
                self.subject_named(&error.file),
                self.about_load_error(error),
            );
        }
        for blocker in fleet.blockers.iter().flatten() {
            let (name, message) = self.about_blocker(blocker);
            warn(&format!("blocker/{name}"), self.subject_named(name), message);
        }
        for entry in fleet.entries() {
            let Some(error) = entry.invalid_tags.first() else { continue };
            let message = Message {
                seen: format!("{}.", capitalize(&error.to_string())),
                next: format!("Correct the tag. Until then, the {} may page at the wrong time.", self.noun()),
                link: fleet.link(entry, None),
                ..self.about_named(&entry.definition.labels.name, "has a tag that has no effect")
            };
            let subject = to_subject(&entry.definition.labels, self.name.qualifier());
            warn(&format!("tag/{}", entry.definition.id), subject, message);
        }
        for (name, since) in &fleet.memory.vanished {
            // A deploy can hide a pipeline briefly, and one that stays away was probably removed on purpose.
            if (MIN_ABSENCE..VANISHED_WARNING_TIME).contains(&self.now.since(*since)) {
                warn(
                    &format!("vanished/{name}"),
                    self.subject_named(name),
                    self.about_vanished(name, *since),
                );
            }
        }
        // `is_needed` is false only for a component that is down while nothing needs it. A needed one that is
        // down is reported as a fault of the engine instead.
        for component in
            fleet.components.iter().flatten().filter(|component| component.is_needed == Some(false))
        {
            warn(&format!("component/{}", component.name), self.subject(), self.about_component(component));
        }
        observations
    }

    /// Returns whether the subject with this key can be missing from the observations only because a query has failed.
    pub(crate) fn is_unknown(&self, fleet: &Fleet, key: &str) -> bool {
        let is_about = |kind: &str| key.starts_with(&format!("warning/{}/{kind}/", self.name));
        (fleet.load_errors.is_err() && is_about("file"))
            || (fleet.blockers.is_err() && is_about("blocker"))
            || (!fleet.knows_components() && is_about("component"))
    }

    /// Returns whether it is unknown if the component that messages call `thing` is down and needed.
    pub(crate) fn is_unknown_component(&self, fleet: &Fleet, thing: &str) -> bool {
        let Ok(components) = &fleet.components else { return true };
        let mut undecided = components.iter().filter(|component| component.is_needed.is_none());
        undecided.any(|component| self.about_component(component).thing == thing)
    }

    const fn product(&self) -> &'static str {
        self.name.engine.product()
    }

    const fn noun(&self) -> &'static str {
        self.name.engine.pipeline()
    }

    /// Starts a message about the pipeline with this name.
    fn about_named(&self, name: &str, state: &str) -> Message {
        self.message(&format!("{} {} {name}", self.product(), self.noun()), state)
    }

    fn about_load_error(&self, LoadError { file, error }: &LoadError) -> Message {
        let product = self.product();
        let code = self.name.engine.code();
        Message {
            seen: format!("{product} cannot create or update the {}s in it.", self.noun()),
            next: format!("Fix the {code}, or delete it. {product}'s web interface has the whole error."),
            errors: vec![error.clone()],
            ..self.message(&format!("{product} {code} {file}"), "does not load")
        }
    }

    /// Returns the name of the run or the sensor, and the message.
    fn about_blocker<'a>(&self, blocker: &'a Blocker) -> (&'a str, Message) {
        let product = self.product();
        match blocker {
            Blocker::HeldSlot { run, pool, command } => {
                let state = format!("is dead, and holds a slot{}", words::in_pool(pool.as_ref()));
                let message = Message {
                    seen: "Other work cannot use that slot.".to_owned(),
                    next: format!("Free it with: {command}"),
                    ..self.message(&format!("{product} run {run}"), &state)
                };
                (run, message)
            }
            Blocker::FailingSensor { name, error } => {
                let message = Message {
                    seen: "Its newest tick has failed.".to_owned(),
                    next: "Read the error of that tick.".to_owned(),
                    errors: vec![error.clone()],
                    ..self.message(&format!("{product} sensor {name}"), "is failing")
                };
                (name, message)
            }
        }
    }

    fn about_vanished(&self, name: &str, since: UnixMillis) -> Message {
        Message {
            since,
            seen: "It was removed, or its file crashes or hangs the parser. Airflow reports no error.".to_owned(),
            action: "It no longer runs, and quorate no longer watches it.".to_owned(),
            next: "If it was not removed on purpose, read the DAG processor's log. This warning ends after a day.".to_owned(),
            ..self.about_named(name, "is no longer loaded")
        }
    }

    fn subject_named(&self, name: &str) -> Labels {
        to_subject(
            &PipelineLabels { name: name.to_owned(), ..PipelineLabels::default() },
            self.name.qualifier(),
        )
    }

    fn subject(&self) -> Labels {
        Labels::named(self.name.to_string())
    }

    /// Writes the message about a pipeline's problem. It is empty if the pipeline is well or is not judged.
    fn about_pipeline(&self, entry: &Entry, fleet: &Fleet) -> Message {
        if matches!(entry.status(), Status::Well | Status::Manual | Status::Ignored) {
            return Message::default();
        }
        let name = &entry.definition.labels.name;
        let noun = self.noun();
        let product = self.product();
        let run = entry.run_to_inspect().map(|run| &*run.id);
        let mut message = self.about_named(name, state_of(entry));
        message.link = fleet.link(entry, run);
        if let Knowledge::Unreadable { error, .. } = &entry.knowledge {
            message.seen = format!(
                "{product} answers, but does not return this {noun}'s runs. The {noun} may be broken."
            );
            message.next = format!(
                "Look at its runs in {product}. Then check the error, and that quorate's login may read this {noun}."
            );
            message.errors.push(error.to_string());
            return message;
        }
        message.since = entry.problem_start().unwrap_or(self.now);
        let (cause, error) = split_cause(entry, self.name.engine);
        let expected = words::describe_expectation(entry, self.name.engine)
            .map(|expected| format!("expected {expected}"));
        let parts = [words::describe_problem(entry), cause, expected].into_iter().flatten();
        message.seen = Vec::from_iter(parts.map(|part| format!("{}.", capitalize(&part)))).join(" ");
        message.errors.extend(error);
        message.action = describe_action(entry, noun);
        let name = name_for_command(name);
        let command = fleet.command(entry, run).map_or_default(|command| format!(" `{command}` shows it."));
        message.next = format!(
            "{}{command} `quorate why {name}` shows its last runs.",
            next_step(entry, self.name.engine)
        );
        message
    }

    /// Describes the scheduler, if it is down.
    pub(crate) fn about_scheduler(&self, fleet: &Fleet) -> Option<Message> {
        let mut components = fleet.components.iter().flatten();
        components
            .find(|component| component.is_scheduler && !component.is_healthy)
            .map(|scheduler| self.about_component(scheduler))
    }

    /// Describes the needed components that are down, if any.
    pub(crate) fn about_needed_components(&self, fleet: &Fleet) -> Option<Message> {
        let components = fleet.components.iter().flatten();
        let mut down =
            components.filter(|component| component.is_needed == Some(true) && !component.is_healthy);
        let mut message = self.about_component(down.next()?);
        message.related.extend(down.map(|component| self.about_component(component).title));
        // Do not count from an old heartbeat, which would page at once. The component may have been unneeded
        // until now, or may be starting after an outage of the whole engine.
        if self.now.since(message.since) > MAX_READ_GAP {
            message.since = self.now;
        }
        Some(message)
    }

    /// Describes a component that is down, and the effect on the pipelines.
    fn about_component(&self, component: &Component) -> Message {
        let last_sign = match component.last_heartbeat {
            Some(time) => format!("Its last heartbeat was at {}.", format_date(time)),
            None => format!("{} reports it as unhealthy.", self.product()),
        };
        let effect = match component {
            Component { is_scheduler: true, .. } => {
                format!("No run starts. Until it is back, no {} gets a page of its own.", self.noun())
            }
            Component { is_needed: Some(true), .. } => {
                format!("{}s that depend on it will be late or out of date.", capitalize(self.noun()))
            }
            Component { .. } => "No task waits for it now.".to_owned(),
        };
        Message {
            since: component.last_heartbeat.unwrap_or(self.now).min(self.now),
            seen: format!("{last_sign} {effect}"),
            action: NO_ACTION.to_owned(),
            next: format!("Read the {}'s log, and start it again.", component.name),
            ..self.message(&format!("{}'s {}", self.product(), component.name), "is down")
        }
    }

    /// Describes an engine whose pipelines cannot be listed. `cause` is absent if the requests only took too long.
    pub(crate) fn about_unreadable_engine(&self, error: String, cause: Option<&RequestError>) -> Message {
        let engine = self.name.engine;
        let wrong_url =
            || format!("Check that the link is {}, and any proxy in front of it.", engine.address());
        let next = match cause {
            Some(cause) if cause.is_denied() => {
                format!("Check the login that quorate uses, and that it {}.", engine.permission())
            }
            Some(RequestError::Http(HttpError::Untrusted { .. })) => {
                format!("Check {}'s certificate, and the CA that quorate is given for it.", self.product())
            }
            Some(RequestError::TooManyEntries { .. }) => {
                format!("Give quorate a login that may read fewer {}s.", self.noun())
            }
            // An unexpected body, a 4xx status or a redirect suggests that something other than the API
            // answered.
            Some(RequestError::Malformed { .. }) => wrong_url(),
            Some(cause)
                if cause
                    .status()
                    .is_some_and(|status| status.is_client_error() || status.is_redirection()) =>
            {
                wrong_url()
            }
            Some(_) | None => {
                format!("Check that {} and database are running, and that the link opens.", engine.server())
            }
        };
        Message {
            seen: format!(
                "quorate cannot list its {0}s. Until it can, no {0} gets a page of its own.",
                self.noun()
            ),
            action: "quorate keeps trying.".to_owned(),
            next,
            errors: vec![error],
            ..self.message(self.product(), "cannot be read")
        }
    }

    /// Describes a replica from which the watcher cannot fetch what its policies have done.
    pub(crate) fn about_replica(&self, error: String) -> Message {
        Message {
            seen: format!(
                "Its replica does not answer. {}s still page, but nothing is paused or resized.",
                capitalize(self.noun())
            ),
            action: "quorate keeps trying.".to_owned(),
            next: "Read the log of `quorate up` or of the replica, and run `quorate doctor`. If the address is wrong, set `replica` in the watcher's file.".to_owned(),
            errors: vec![error],
            link: None,
            ..self.message("quorate", &format!("cannot act on {}", self.product()))
        }
    }

    /// Describes an engine that can be read only in part: some queries fail, or it lists no pipelines at all.
    /// Returns `None` if neither applies.
    pub(crate) fn about_failed_queries(
        &self,
        fleet: &Fleet,
        pools_error: Option<&String>,
    ) -> Option<Message> {
        // The health check worked, but a second query, for whether a stopped Airflow triggerer is needed, did
        // not.
        let triggerer_error = (fleet.components.is_ok() && !fleet.knows_components())
            .then_some("the query for deferred tasks failed");
        let has_waited_too_long = |entry: &Entry| {
            entry.verdict().is_none() && fleet.listed_at.since(entry.read_at) > Fleet::REFRESH_INTERVAL
        };
        let backlog_error = fleet
            .entries()
            .any(has_waited_too_long)
            .then_some("some histories have waited for over an hour; the engine may be overloaded");
        let queries = [
            ("every history in time", backlog_error),
            ("whether its triggerer is needed", triggerer_error),
            ("the state of its scheduler", fleet.components.as_ref().err().map(ReadError::message)),
            ("its import errors", fleet.load_errors.as_ref().err().map(ReadError::message)),
            ("its dead runs and failing sensors", fleet.blockers.as_ref().err().map(ReadError::message)),
            ("its newest runs", fleet.changes_error.as_ref().map(ReadError::message)),
            ("its pools", pools_error.map(String::as_str)),
        ];
        let mut unreadable_parts = Vec::new();
        let mut errors = Vec::new();
        for (what, error) in queries {
            if let Some(error) = error {
                unreadable_parts.push(what);
                errors.push(error.to_owned());
            }
        }
        let seen = if fleet.entries.is_empty() {
            format!("{}.", words::describe_empty_engine(self.name.engine))
        } else if unreadable_parts.is_empty() {
            return None;
        } else {
            format!(
                "quorate cannot read {}, so it can miss problems. It still judges the {}s.",
                unreadable_parts.join(" or "),
                self.noun()
            )
        };
        Some(Message {
            seen,
            action: "quorate keeps trying.".to_owned(),
            next: format!(
                "Check the log of {}, and that quorate's login {}.",
                self.name.engine.server(),
                self.name.engine.permission()
            ),
            errors,
            ..self.message(self.product(), "can be read only in part")
        })
    }

    fn message(&self, thing: &str, state: &str) -> Message {
        let thing =
            self.name.qualifier().map_or_else(|| thing.to_owned(), |name| format!("{thing} in {name}"));
        let title = format!("{thing} {state}");
        Message { thing, title, since: self.now, link: Some(self.url.to_owned()), ..Message::default() }
    }
}

/// Returns `name` for a command that people copy, in quotes if it has spaces. Returns a placeholder if it is
/// unsafe in a shell or looks like a flag.
fn name_for_command(name: &str) -> String {
    let is_plain =
        name.chars().all(|character| character.is_ascii_alphanumeric() || "-_./ ".contains(character));
    if !is_plain || name.starts_with('-') {
        "NAME".to_owned()
    } else if name.contains(' ') {
        format!("'{name}'")
    } else {
        name.to_owned()
    }
}

/// Describes what quorate has done about a pipeline.
fn describe_action(entry: &Entry, noun: &str) -> String {
    let newest_pause = entry.records.pauses.iter().rfind(|pause| pause.is_by_quorate);
    let Some(pause) = newest_pause.filter(|pause| concerns_current_problem(pause, entry)) else {
        return entry.remedy.clone().unwrap_or_else(|| NO_ACTION.to_owned());
    };
    // `paused_target` is set if a proposer or a policy that is no remedy made the pause, which may then end
    // by itself.
    match (pause.during.end, &entry.paused_target) {
        (None, None) => format!("Only a person resumes this {noun}."),
        (None, Some(target)) => {
            format!(
                "One of your policies or proposers has paused it. `quorate why {}` shows which.",
                name_for_command(target)
            )
        }
        (Some(end), _) => entry.remedy.clone().unwrap_or_else(|| {
            format!("quorate had paused this {noun}, and it was resumed by {}.", format_date(end))
        }),
    }
}

/// Returns whether the pause lasts, no run has succeeded since it ended, or the problem began before it ended.
fn concerns_current_problem(pause: &Pause, entry: &Entry) -> bool {
    let Some(resumed_at) = pause.during.end else { return true };
    let has_succeeded = entry.records.runs.iter().any(|run| run.succeeded_at() > Some(resumed_at));
    !has_succeeded || entry.problem_start().is_some_and(|start| start <= resumed_at)
}

/// Returns the words for a pipeline's worst problem, which follow its name in a title.
fn state_of(entry: &Entry) -> &'static str {
    let Some(verdict) = entry.verdict() else { return "cannot be checked" };
    let Some(problem) = verdict.problems.first() else { return "cannot be checked" };
    match problem.reason {
        Reason::Overdue | Reason::PastDeadline | Reason::Failed | Reason::Late => match &verdict.debt {
            // The debt describes the runs that were due since the last success.
            Some(debt) if debt.failed > 0 => "is failing",
            Some(debt) if debt.oldest_run.is_some() => "has a run that has not ended",
            Some(_) | None => "has not started its run",
        },
        Reason::NoSuccess => "has not succeeded for too long",
        Reason::PausedByQuorate => "was paused by quorate",
        Reason::FailureLimit => "is paused after repeated failures",
        Reason::NotLoading => "does not load",
        Reason::Stuck => "has an old run that has not ended",
        Reason::Flaky => "fails most of its runs",
        Reason::Idle => "has not been started for a long time",
    }
}

/// Returns what the reader of a page should do first.
fn next_step(entry: &Entry, engine: EngineType) -> String {
    let noun = engine.pipeline();
    let log = if engine == EngineType::Airflow { "the failed task's log" } else { "its error" };
    if entry.definition.load_error.is_some() {
        return format!("Fix its {}.", engine.code());
    }
    match entry.run_to_inspect() {
        // The run stands for a failed attempt of a schedule or sensor to start one.
        Some(run) if !Definition::is_recorded(&run.id) => {
            "Read the error of its schedule or sensor.".to_owned()
        }
        // The engine has deleted the run.
        Some(run) if !Definition::can_show(&run.id) => {
            "Its run is gone, so look in the stored logs, or start one by hand.".to_owned()
        }
        Some(run) if run.failed_at().is_some() && entry.definition.is_paused => {
            format!("Open the run, and read {log}. Resume the {noun} once it is fixed.")
        }
        Some(run) if run.failed_at().is_some() => format!("Open the run, and read {log}."),
        Some(_) | None if entry.definition.is_paused => {
            format!("Open its last failed run, and read {log}. Resume the {noun} once it is fixed.")
        }
        Some(_) => "Open the run, and see what holds it up.".to_owned(),
        None => format!("Open the {noun}, and check its schedule and its active runs."),
    }
}

/// Returns the cause in quorate's words, and separately the engine's error text, which can hold secrets.
fn split_cause(entry: &Entry, engine: EngineType) -> (Option<String>, Option<String>) {
    if let Some(LoadError { file, error }) = &entry.definition.load_error {
        return (Some(format!("the {} {file} does not load", engine.code())), Some(error.clone()));
    }
    match &entry.cause {
        Ok(Some(Cause::TaskFailed { task, error })) => (Some(format!("task {task} failed")), error.clone()),
        Ok(Some(Cause::Reported { summary, error })) => (Some(summary.clone()), error.clone()),
        Ok(Some(_)) => (words::describe_cause(entry), None),
        Ok(None) | Err(_) => (None, None),
    }
}

#[cfg(test)]
mod tests {
    use super::name_for_command;

    #[test]
    fn a_name_in_a_command_can_be_pasted_into_a_shell() {
        let names = ["etl/prod", "Daily Sales/prod", "it's", "$(id)", "--all"];
        assert_eq!(names.map(name_for_command), ["etl/prod", "'Daily Sales/prod'", "NAME", "NAME", "NAME"]);
    }
}
