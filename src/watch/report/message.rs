//! Turns what a fleet shows into the messages of pages and warnings.
//!
//! Invariants: a title has no measured value, and text that the engine's users wrote is only in `errors`, or is a name.

use super::{NO_PIPELINES, list_other_load_errors, words};
use crate::{
    Entry, Fleet,
    config::EngineName,
    fleet::{MAX_READ_GAP, entry::Knowledge},
    incidents::{Finding, MIN_ABSENCE, Observation},
    unmatched::to_subject,
};
use quorate_engines::{
    RequestError,
    facts::{Cause, Component, LoadError},
};
use quorate_explain::text::{capitalize, format_date};
use quorate_paging::{Labels, Message};
use quorate_pipelines::{Labels as PipelineLabels, Reason, Status};
use quorate_runtime::http::client::HttpError;
use quorate_types::{Millis, UnixMillis};

/// How long a pipeline that has vanished stays a warning. Most were removed on purpose.
const VANISHED_WARNING_TIME: Millis = Millis::from_secs(86_400);
const WRONG_URL: &str =
    "Check that the link is where Airflow's web interface starts, and any proxy in front of it.";
const ONLY_WATCHES: &str = "quorate only watches, and has changed nothing.";

/// Writes the messages about one engine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EngineMessages<'a> {
    pub(crate) name: &'a EngineName,
    pub(crate) url: &'a str,
    pub(crate) now: UnixMillis,
}

impl EngineMessages<'_> {
    /// Returns every pipeline, and everything else that deserves a warning.
    pub(crate) fn observations<'a>(&self, fleet: &'a Fleet) -> Vec<Observation<'a>> {
        let mut observations = Vec::from_iter(fleet.entries().map(|entry| Observation {
            key: self.name.pipeline_key(&entry.dag.id),
            finding: entry.verdict().map_or(Finding::Unreadable, Finding::Judged),
            subject: to_subject(&entry.dag.labels, self.name.qualifier()),
            message: self.about_pipeline(entry, fleet),
        }));
        let mut warn = |key: &str, subject: Labels, message: Message| {
            let key = format!("warning/{}/{key}", self.name);
            observations.push(Observation { key, finding: Finding::Warning, subject, message });
        };
        for LoadError { file, error } in list_other_load_errors(fleet) {
            let message = Message {
                seen: "Airflow cannot create or update the DAGs in it.".to_owned(),
                next: "Fix the file, or delete it. Airflow's list of import errors has the whole error."
                    .to_owned(),
                errors: vec![error.clone()],
                ..self.message(&format!("Airflow file {file}"), "does not load")
            };
            warn(&format!("file/{file}"), self.subject_named(file), message);
        }
        for entry in fleet.entries() {
            let Some(error) = entry.invalid_tags.first() else { continue };
            let message = Message {
                seen: format!("{}.", capitalize(&error.to_string())),
                next: "Correct the tag. Until then, the DAG may page at the wrong time.".to_owned(),
                link: Some(fleet.reader.link(&entry.dag.id, None)),
                ..self.message(
                    &format!("Airflow DAG {}", entry.dag.labels.name),
                    "has a tag that has no effect",
                )
            };
            warn(
                &format!("tag/{}", entry.dag.id),
                to_subject(&entry.dag.labels, self.name.qualifier()),
                message,
            );
        }
        for (name, since) in &fleet.memory.vanished {
            if (MIN_ABSENCE..VANISHED_WARNING_TIME).contains(&self.now.since(*since)) {
                warn(
                    &format!("vanished/{name}"),
                    self.subject_named(name),
                    self.about_vanished(name, *since),
                );
            }
        }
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
        fleet.load_errors.is_err() && is_about("file") || !fleet.knows_components() && is_about("component")
    }

    /// Returns whether it is unknown if the component that messages call `thing` is down and needed.
    pub(crate) fn is_unknown_component(&self, fleet: &Fleet, thing: &str) -> bool {
        let Ok(components) = &fleet.components else { return true };
        let mut undecided = components.iter().filter(|component| component.is_needed.is_none());
        undecided.any(|component| self.about_component(component).thing == thing)
    }

    fn about_vanished(&self, name: &str, since: UnixMillis) -> Message {
        Message {
            since,
            seen: "It was removed, or its file crashes or hangs the parser. Airflow reports no error.".to_owned(),
            action: "It no longer runs, and quorate no longer watches it.".to_owned(),
            next: "If it was not removed on purpose, read the DAG processor's log. This warning ends after a day.".to_owned(),
            ..self.message(&format!("Airflow DAG {name}"), "is no longer loaded")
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

    fn about_pipeline(&self, entry: &Entry, fleet: &Fleet) -> Message {
        if entry.status() >= Status::Well {
            return Message::default();
        }
        let name = &entry.dag.labels.name;
        let mut message = self.message(&format!("Airflow DAG {name}"), state_of(entry));
        message.link = Some(fleet.reader.link(&entry.dag.id, entry.run_to_inspect().map(|run| &*run.id)));
        if let Knowledge::Unreadable { error, .. } = &entry.knowledge {
            "Airflow answers, but does not return this DAG's runs. The DAG may be broken."
                .clone_into(&mut message.seen);
            "Look at its runs in Airflow. Then check the error, and that quorate's login may read this DAG."
                .clone_into(&mut message.next);
            message.errors.push(error.clone());
            return message;
        }
        message.since = entry.problem_start().unwrap_or(self.now);
        let (cause, error) = split_cause(entry);
        let expected = words::describe_expectation(entry).map(|expected| format!("expected {expected}"));
        let parts = [words::describe_problem(entry), cause, expected].into_iter().flatten();
        message.seen = Vec::from_iter(parts.map(|part| format!("{}.", capitalize(&part)))).join(" ");
        message.errors.extend(error);
        ONLY_WATCHES.clone_into(&mut message.action);
        let is_plain =
            name.chars().all(|character| character.is_ascii_alphanumeric() || "-_.".contains(character));
        let name = if is_plain && !name.starts_with('-') { name } else { "NAME" };
        message.next = format!("{} `quorate why {name}` shows its last runs.", next_step(entry));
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
        // Nothing may have needed it until now, or it may be starting after an outage of the whole engine.
        if self.now.since(message.since) > MAX_READ_GAP {
            message.since = self.now;
        }
        Some(message)
    }

    fn about_component(&self, component: &Component) -> Message {
        let last_sign = match component.last_heartbeat {
            Some(time) => format!("Its last heartbeat was at {}.", format_date(time)),
            None => "Airflow reports it as unhealthy.".to_owned(),
        };
        let effect = match component {
            Component { is_scheduler: true, .. } => {
                "No run starts. Until it is back, no DAG gets a page of its own."
            }
            Component { is_needed: Some(true), .. } => "DAGs that depend on it will be late or out of date.",
            Component { .. } => "No task waits for it now.",
        };
        Message {
            since: component.last_heartbeat.unwrap_or(self.now).min(self.now),
            seen: format!("{last_sign} {effect}"),
            action: ONLY_WATCHES.to_owned(),
            next: format!("Read the {}'s log, and start it again.", component.name),
            ..self.message(&format!("Airflow's {}", component.name), "is down")
        }
    }

    /// Describes an engine whose pipelines cannot be listed. `cause` is absent if the requests only took too long.
    pub(crate) fn about_unreadable_engine(&self, error: String, cause: Option<&RequestError>) -> Message {
        let next = match cause {
            Some(cause) if cause.is_denied() => {
                "Check the login that quorate uses, and that it has the role Viewer."
            }
            Some(RequestError::Http(HttpError::Untrusted { .. })) => {
                "Check Airflow's certificate, and the CA that quorate is given for it."
            }
            Some(RequestError::Malformed { .. }) => WRONG_URL,
            Some(cause) if cause.status().is_some_and(|status| !status.is_server_error()) => WRONG_URL,
            Some(_) | None => {
                "Check that Airflow's web server and database are running, and that the link opens."
            }
        };
        Message {
            seen: "quorate cannot list its DAGs. Until it can, no DAG gets a page of its own.".to_owned(),
            action: "quorate keeps trying.".to_owned(),
            next: next.to_owned(),
            errors: vec![error],
            ..self.message("Airflow", "cannot be read")
        }
    }

    /// Describes the queries that fail although the pipelines can be listed, if any.
    pub(crate) fn about_failed_queries(
        &self,
        fleet: &Fleet,
        pools_error: Option<&String>,
    ) -> Option<Message> {
        let no_details = (fleet.components.is_ok() && !fleet.knows_components())
            .then(|| "the query for deferred tasks failed".to_owned());
        let queries = [
            ("whether its triggerer is needed", no_details.as_ref()),
            ("the state of its scheduler", fleet.components.as_ref().err()),
            ("its import errors", fleet.load_errors.as_ref().err()),
            ("its newest runs", fleet.changes_error.as_ref()),
            ("its pools", pools_error),
        ];
        let (unknown, errors): (Vec<_>, Vec<_>) =
            queries.into_iter().filter_map(|(what, error)| Some((what, error?.clone()))).unzip();
        let seen = if fleet.entries.is_empty() {
            format!("{NO_PIPELINES}.")
        } else if unknown.is_empty() {
            return None;
        } else {
            format!(
                "quorate cannot read {}, so it can miss problems. It still judges the DAGs.",
                unknown.join(" or ")
            )
        };
        Some(Message {
            seen,
            action: "quorate keeps trying.".to_owned(),
            next: "Check the log of Airflow's web server, and that quorate's login has the role Viewer."
                .to_owned(),
            errors,
            ..self.message("Airflow", "can be read only in part")
        })
    }

    fn message(&self, thing: &str, state: &str) -> Message {
        let thing =
            self.name.qualifier().map_or_else(|| thing.to_owned(), |name| format!("{thing} in {name}"));
        let title = format!("{thing} {state}");
        Message { thing, title, since: self.now, link: Some(self.url.to_owned()), ..Message::default() }
    }
}

/// Returns the end of a title.
fn state_of(entry: &Entry) -> &'static str {
    let Some(verdict) = entry.verdict() else { return "cannot be checked" };
    let Some(problem) = verdict.problems.first() else { return "cannot be checked" };
    match problem.reason {
        Reason::Overdue | Reason::PastDeadline | Reason::Failed | Reason::Late => match &verdict.debt {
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

fn next_step(entry: &Entry) -> &'static str {
    match entry.run_to_inspect() {
        _ if entry.dag.load_error.is_some() => "Fix its file.",
        Some(run) if run.failed_at().is_some() && entry.dag.is_paused => {
            "Open the run, and read the failed task's log. Resume the DAG once it is fixed."
        }
        Some(run) if run.failed_at().is_some() => "Open the run, and read the failed task's log.",
        Some(_) => "Open the run, and see which task holds it up.",
        None => "Open the DAG, and check its schedule and its active runs.",
    }
}

/// Returns the cause in quorate's words, and the engine's error text, which can hold secrets.
fn split_cause(entry: &Entry) -> (Option<String>, Option<String>) {
    if let Some(LoadError { file, error }) = &entry.dag.load_error {
        return (Some(format!("the file {file} has an import error")), Some(error.clone()));
    }
    match &entry.cause {
        Ok(Some(Cause::TaskFailed { task, error })) => (Some(format!("task {task} failed")), error.clone()),
        Ok(Some(_)) => (words::describe_cause(entry), None),
        Ok(None) | Err(_) => (None, None),
    }
}
