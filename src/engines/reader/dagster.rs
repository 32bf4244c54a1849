//! Reads Dagster, in which a pipeline is a job with one schedule or sensor.
//!
//! Invariant: no query asks for a schedule's next tick, because one schedule without a next date fails it for all.

pub(super) mod instance;
pub(super) mod pools;
pub(super) mod runs;
mod ticks;
pub(super) mod workspace;

use std::{collections::BTreeMap, num::NonZeroU16, sync::Mutex};

use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::{Changes, Definition, DueTimes, EngineType, History, Known, Listing, Read, Reader, answer};
use crate::{
    RequestError,
    connection::{Connection, Request},
    discovery::without_graphql_errors,
    facts::{Cause, Component, PoolLoad, Unscheduled, bounded_text},
    percent_encode_value,
};
use quorate_pipelines::{Run, Runs};
use quorate_runtime::http::client::has_ambiguous_login;
use quorate_types::UnixMillis;

/// The fields of an error that [`PythonError`] reads.
const ERROR_FIELDS: &str = "message causes { message }";
/// The name of a code location's repository, unless its code defines repositories with `@repository`.
const DEFAULT_REPOSITORY: &str = "__repository__";

#[derive(Debug)]
pub(super) struct DagsterReader {
    connection: Connection,
    /// The first failed tick of each pipeline whose schedule or sensor fails.
    failing_since: Mutex<BTreeMap<String, ticks::FailureStart>>,
    /// The size at which each pool first held back the runs that are queued for it. Dagster keeps no earlier sizes.
    limiting_sizes: Mutex<BTreeMap<String, u64>>,
}

/// The names that identify a pipeline. Its ID joins them with slashes, which only a location's name can contain.
#[derive(Clone, Copy, Debug)]
struct Names<'a> {
    location: &'a str,
    repository: &'a str,
    job: &'a str,
    trigger: &'a str,
    is_schedule: bool,
}

#[derive(Clone, Debug, Deserialize)]
struct Tag {
    key: String,
    value: String,
}

#[derive(Debug, Deserialize)]
struct PythonError {
    message: String,
    #[serde(default)]
    causes: Vec<Self>,
}

impl Reader for DagsterReader {
    fn engine(&self) -> EngineType {
        EngineType::Dagster
    }

    fn set_budget(&self, per_minute: Option<NonZeroU16>) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.connection.transport().set_budget(per_minute))
    }

    fn read_health(&self, now: UnixMillis) -> Read<'_, Vec<Component>> {
        Box::pin(self.list_daemons(now))
    }

    fn list(&self, now: UnixMillis) -> Read<'_, Listing> {
        Box::pin(async move {
            let listing = self.list_workspace(now).await?;
            let held_slots = self.list_held_slots(now).await;
            let blockers = listing.blockers.and_then(|sensors| Ok([sensors, held_slots?].concat()));
            Ok(Listing { blockers, ..listing })
        })
    }

    fn read_changes<'a>(
        &'a self,
        known: &'a [Known<'a>],
        since: UnixMillis,
        _: UnixMillis,
    ) -> Read<'a, Changes> {
        Box::pin(self.list_changed_runs(known, since))
    }

    fn read_history<'a>(
        &'a self,
        pipeline: &'a Definition,
        _: Option<&'a Runs>,
        since: Option<UnixMillis>,
        _: UnixMillis,
    ) -> Read<'a, History> {
        Box::pin(self.read_runs(pipeline, since))
    }

    fn read_creation_time<'a>(
        &'a self,
        pipeline: &'a Definition,
        now: UnixMillis,
    ) -> Read<'a, Option<UnixMillis>> {
        Box::pin(self.find_sign_of_life(pipeline, now))
    }

    fn find_cause<'a>(&'a self, _: &'a Definition, run: Option<&'a Run>) -> Read<'a, Option<Cause>> {
        match run {
            Some(run) => Box::pin(self.explain_run(&run.id)),
            None => answer(None),
        }
    }

    fn read_pools<'a>(&'a self, _: &'a dyn Fn(&str) -> bool, now: UnixMillis) -> Read<'a, Vec<PoolLoad>> {
        Box::pin(self.list_pools(now))
    }

    fn count_unscheduled(&self, _: UnixMillis) -> Read<'_, Vec<Unscheduled>> {
        Box::pin(self.count_other_work())
    }

    fn link(&self, pipeline: &Definition, run: Option<&str>) -> Option<String> {
        let url = self.connection.url();
        let interface = url.strip_suffix("/graphql").unwrap_or(url);
        if let Some(run) = run {
            return Some(format!("{interface}/runs/{}", percent_encode_value(run)));
        }
        Some(Names::of(pipeline).link(interface))
    }
}

impl DagsterReader {
    pub(super) const fn new(connection: Connection) -> Self {
        Self {
            connection,
            failing_since: Mutex::new(BTreeMap::new()),
            limiting_sizes: Mutex::new(BTreeMap::new()),
        }
    }

    async fn query<T: DeserializeOwned>(&self, query: &str, variables: Value) -> Result<T, RequestError> {
        #[derive(Deserialize)]
        struct Response<T> {
            data: T,
        }

        let request = Request::post("", &json!({ "query": query, "variables": variables }));
        let response: Response<T> =
            without_graphql_errors(self.connection.read_reply(&request).await?)?.parse()?;
        Ok(response.data)
    }
}

impl<'a> Names<'a> {
    fn of(pipeline: &'a Definition) -> Self {
        // Split from the right, because the location comes first and can contain slashes.
        let mut parts = pipeline.id.rsplitn(4, '/');
        let [trigger, job, repository, location] = std::array::from_fn(|_| parts.next().unwrap_or_default());
        let is_schedule = matches!(pipeline.due_times, DueTimes::SinceLastRun { .. });
        Self { location, repository, job, trigger, is_schedule }
    }

    fn id(&self) -> String {
        [self.location, self.repository, self.job, self.trigger].join("/")
    }

    /// Returns a link to the pipeline's schedule or sensor in the web interface.
    ///
    /// Such a link can contain an `@`, and Dagster does not accept `%40` in its place. If printing or sending
    /// the link would change the `@`, this returns a link to the list of all schedules and sensors.
    fn link(&self, interface: &str) -> String {
        let [repository, location, trigger] =
            [self.repository, self.location, self.trigger].map(percent_encode_value);
        let kind = if self.is_schedule { "schedules" } else { "sensors" };
        if repository == DEFAULT_REPOSITORY {
            return format!("{interface}/locations/{location}/{kind}/{trigger}");
        }
        let link = format!("{interface}/locations/{repository}@{location}/{kind}/{trigger}");
        // Printed output hides `host:3000/...@` as a possible login, and chat messages escape `_@` as a mention.
        let would_be_changed = has_ambiguous_login(&link) || repository.ends_with('_');
        if would_be_changed { format!("{interface}/automation") } else { link }
    }

    /// Returns the `InstigationSelector` of its schedule or sensor.
    fn selector(&self) -> Value {
        json!({ "repositoryLocationName": self.location, "repositoryName": self.repository, "name": self.trigger })
    }
}

impl PythonError {
    /// Returns the innermost error, because Dagster wraps those of users' code.
    fn root_cause(&self) -> String {
        bounded_text(&self.causes.last().unwrap_or(self).message)
    }
}

#[cfg(test)]
mod tests {
    use super::Names;
    use quorate_runtime::http::client::without_logins;

    #[test]
    fn a_link_survives_the_removal_of_logins_and_the_escaping_of_mentions() {
        for (interface, repository, path) in [
            ("http://host:3000", "__repository__", "locations/defs.py/schedules/weekly"),
            ("https://host", "etl", "locations/etl@defs.py/schedules/weekly"),
            ("http://host:3000", "etl", "automation"),
            ("https://host", "etl_", "automation"),
        ] {
            let names =
                Names { location: "defs.py", repository, job: "job", trigger: "weekly", is_schedule: true };
            assert_eq!(without_logins(&names.link(interface)), format!("{interface}/{path}"));
        }
    }
}
