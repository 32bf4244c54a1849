//! What the readers of CronJobs and CronWorkflows share: lists from a Kubernetes API server, and its cron syntax.
//!
//! Invariant: a list of runs is read after the list of their owners, so it is at least as new.

use std::{collections::BTreeMap, num::NonZeroU16};

use axum::http::StatusCode;
use futures_util::future::LocalBoxFuture;
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, IgnoredAny},
};

use super::{
    Definition, DueTimes, History, Read, answer, bounded_labels,
    definition::{ListedRuns, to_tag},
    time::Time,
    timetable::{RepeatedHour, Timetable},
};
use crate::{
    RequestError,
    connection::{Connection, Request},
    facts::{Cause, bounded_text},
    http::MAX_PAGES,
    percent_encode_value,
};
use quorate_pipelines::{Labels, Run, Runs};
use quorate_types::{Millis, UnixMillis, null_as_empty};

const PAGE_SIZE: usize = 100;

#[derive(Debug)]
pub(super) struct Cluster {
    connection: Connection,
    /// The path segments that select one namespace. It is empty for all namespaces.
    within: String,
}

#[derive(Debug, Deserialize)]
#[serde(bound = "Spec: DeserializeOwned + Default, Status: DeserializeOwned + Default")]
pub(super) struct Object<Spec, Status> {
    pub(super) metadata: Metadata,
    #[serde(default, deserialize_with = "or_default")]
    pub(super) spec: Spec,
    #[serde(default, deserialize_with = "or_default")]
    pub(super) status: Status,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Metadata {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: String,
    pub(super) creation_timestamp: Time,
    #[serde(default)]
    pub(super) labels: BTreeMap<String, String>,
    #[serde(default)]
    pub(super) annotations: BTreeMap<String, String>,
    #[serde(default)]
    pub(super) owner_references: Vec<Owner>,
    #[serde(default)]
    managed_fields: Vec<ManagedFields>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Owner {
    pub(super) kind: String,
    pub(super) uid: String,
}

/// The fields that one client has set, and when it last changed any of them.
#[derive(Debug, Deserialize)]
struct ManagedFields {
    time: Option<Time>,
    #[serde(rename = "fieldsV1", default)]
    fields: BTreeMap<String, IgnoredAny>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Condition {
    #[serde(rename = "type")]
    pub(super) kind: String,
    pub(super) status: String,
    pub(super) reason: String,
    pub(super) message: String,
    pub(super) last_transition_time: Option<Time>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Event {
    reason: String,
    message: String,
    last_timestamp: Option<Time>,
}

impl Cluster {
    pub(super) fn new(connection: Connection, namespace: Option<&str>) -> Self {
        let within = namespace.map(|name| format!("/namespaces/{}", percent_encode_value(name)));
        Self { connection, within: within.unwrap_or_default() }
    }

    pub(super) fn set_budget(&self, per_minute: Option<NonZeroU16>) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.connection.transport().set_budget(per_minute))
    }

    /// Lists the objects of one kind that match a label selector, which may be empty.
    pub(super) async fn list<T: DeserializeOwned>(
        &self,
        api: &str,
        plural: &str,
        labels: &str,
    ) -> Result<Vec<T>, RequestError> {
        self.read_all(&format!(
            "/apis/{api}{}/{plural}?labelSelector={}",
            self.within,
            percent_encode_value(labels)
        ))
        .await
    }

    /// Reads all pages of a list, and starts over once if the list expires in between.
    async fn read_all<T: DeserializeOwned>(&self, list: &str) -> Result<Vec<T>, RequestError> {
        match self.read_pages(list).await {
            Err(RequestError::ListChanged) => self.read_pages(list).await,
            other => other,
        }
    }

    /// Reads all pages of a Kubernetes list. `list` is its path, which must already have a query string.
    async fn read_pages<T: DeserializeOwned>(&self, list: &str) -> Result<Vec<T>, RequestError> {
        #[derive(Deserialize)]
        #[serde(bound = "T: DeserializeOwned")]
        struct Page<T> {
            #[serde(deserialize_with = "null_as_empty")]
            items: Vec<T>,
            metadata: PageMetadata,
        }
        #[derive(Deserialize)]
        struct PageMetadata {
            #[serde(rename = "continue", default)]
            next: String,
        }

        let mut all = Vec::new();
        let mut next = String::new();
        for _ in 0..MAX_PAGES {
            let request =
                Request::get(format!("{list}&limit={PAGE_SIZE}&continue={}", percent_encode_value(&next)));
            let page: Page<T> = match self.connection.read(&request).await {
                // The server has compacted the version of the list that the earlier pages were from.
                Err(error) if error.status() == Some(StatusCode::GONE) && !next.is_empty() => {
                    return Err(RequestError::ListChanged);
                }
                other => other?,
            };
            all.extend(page.items);
            next = page.metadata.next;
            if next.is_empty() {
                return Ok(all);
            }
        }
        Err(RequestError::TooManyPages(MAX_PAGES))
    }

    /// Returns the newest warning event about a pipeline or its run. Only events show that a quota refused
    /// it.
    pub(super) async fn find_warning(
        &self,
        pipeline: &Definition,
        run: Option<&Run>,
    ) -> Result<Option<Cause>, RequestError> {
        let (namespace, name) = split_id(pipeline);
        let name = run.map_or(name, |run| &run.id);
        let fields = percent_encode_value(&format!("type=Warning,involvedObject.name={name}"));
        let list =
            format!("/api/v1/namespaces/{}/events?fieldSelector={fields}", percent_encode_value(namespace));
        let events = match self.read_all::<Event>(&list).await {
            // The permission to list events is optional.
            Err(error) if error.is_denied() => Vec::new(),
            other => other?,
        };
        Ok(events.into_iter().max_by_key(|event| event.last_timestamp).map(|event| Cause::Reported {
            summary: format!("Kubernetes reports {}", bounded_text(&event.reason)),
            error: Some(bounded_text(&event.message)),
        }))
    }
}

/// Reads a part of an object that can have any form, as that of a custom resource can. It must not fail the whole list.
fn or_default<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(serde_json::Value::deserialize(deserializer)?).unwrap_or_default())
}

/// Returns the runs that were listed with a pipeline.
pub(super) fn listed_history(pipeline: &Definition) -> Read<'_, History> {
    if matches!(pipeline.due_times, DueTimes::Unreadable) {
        let error = RequestError::UnknownSchedule(pipeline.schedule.clone().unwrap_or_default());
        return Box::pin(std::future::ready(Err(error)));
    }
    let runs = pipeline.listed_runs.as_ref().map_or_default(|listed| listed.runs.clone());
    answer(History { runs, ..History::default() })
}

/// Returns a pipeline's namespace and name.
pub(super) fn split_id(pipeline: &Definition) -> (&str, &str) {
    pipeline.id.split_once('/').unwrap_or_default()
}

impl Metadata {
    /// Returns a definition with the fields that CronJobs and CronWorkflows have in common.
    pub(super) fn to_definition(&self, listed: ListedRuns) -> Definition {
        let id = format!("{}/{}", self.namespace, self.name);
        let settings = self.annotations.iter().filter(|(key, _)| key.starts_with("quorate/"));
        // Annotations come after labels, because a later tag takes precedence.
        let tags = bounded_labels(self.labels.iter().chain(settings).map(|(key, value)| to_tag(key, value)));
        let is_failing = has_failed_since_last_success(&listed.runs);
        Definition {
            labels: Labels { name: bounded_text(&id), owners: vec![bounded_text(&self.namespace)], tags },
            id,
            created: Some(self.creation_timestamp.0),
            // Runs that were missed before the last change of the spec do not count, because the change may
            // have been a resume. It may also have been a deploy, so that does not apply to a pipeline that
            // is failing.
            changed: (!is_failing).then(|| self.spec_changed()),
            listed_runs: Some(listed),
            ..Definition::default()
        }
    }

    /// Returns when the specification last changed, as it does with a resume or a new schedule.
    fn spec_changed(&self) -> UnixMillis {
        let changes = self.managed_fields.iter().filter(|managed| managed.fields.contains_key("f:spec"));
        changes.filter_map(|managed| managed.time).max().unwrap_or(self.creation_timestamp).0
    }
}

/// A watcher notices a change of the schedule by this text, so it has everything that decides the due times.
pub(super) fn describe_schedule(schedule: &str, zone: Option<&str>) -> String {
    bounded_text(&zone.map_or_else(|| schedule.to_owned(), |zone| format!("{schedule} in {zone}")))
}

/// Returns whether an automatic run has failed since the last automatic success.
fn has_failed_since_last_success(runs: &Runs) -> bool {
    let newest_first = runs.automatic().rev();
    newest_first.take_while(|run| run.succeeded_at().is_none()).any(|run| run.failed_at().is_some())
}

/// Parses a schedule of Kubernetes or Argo: a cron expression or `@every DURATION`, with an optional time
/// zone prefix. An interval counts from `anchor`, the last time that it was due.
pub(super) fn to_timetable(schedule: &str, zone: Option<&str>, anchor: UnixMillis) -> Option<Timetable> {
    let schedule = schedule.trim();
    let prefixed =
        ["CRON_TZ=", "TZ="].iter().find_map(|prefix| schedule.strip_prefix(prefix)?.split_once(' '));
    let (zone, expression) = match prefixed {
        Some((zone, rest)) => (Some(zone), rest),
        None => (zone, schedule),
    };
    let Some(interval) = expression.trim().strip_prefix("@every ") else {
        return Timetable::cron(&simplify_day_wildcards(expression), zone, RepeatedHour::RunsTwice);
    };
    let duration: jiff::SignedDuration = interval.trim().parse().ok()?;
    // At least 1 s, because the duration can be shorter or negative, and the anchor is divided by it.
    let seconds = duration.as_secs().max(1).cast_unsigned();
    let interval_millis = seconds.checked_mul(1_000)?;
    // Move the anchor back by whole intervals to 1970, so that earlier runs fit the timetable too.
    let anchor = UnixMillis::new(anchor.as_millis() % interval_millis);
    Some(Timetable::Interval { anchor, every: Millis::from_secs(seconds) })
}

/// Rewrites a day field that has a wildcard among its items, such as `*/1` or `*,9`, as `*`. Kubernetes and Argo then
/// use only the other day field, whereas the library would match either field, and so every day.
fn simplify_day_wildcards(expression: &str) -> String {
    let is_wildcard = |item: &str| {
        let (range, step) = item.split_once('/').unwrap_or((item, "1"));
        matches!(range, "*" | "?") && step.parse() == Ok(1_u32)
    };
    let mut fields = Vec::from_iter(expression.split_whitespace());
    if let [_, _, days, _, weekdays] = &mut fields[..] {
        for field in [days, weekdays] {
            if field.split(',').any(is_wildcard) {
                *field = "*";
            }
        }
    }
    fields.join(" ")
}
