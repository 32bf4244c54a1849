//! Lists Dagster's schedules and sensors, and the code locations that do not load.
//!
//! Invariant: a tick that skipped on purpose owes no run, and neither does a time before a schedule was changed.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    DagsterReader, ERROR_FIELDS, Names, PythonError, Tag,
    ticks::{TICK_DAYS, oldest_tick_time},
};
use crate::{
    RequestError,
    facts::{Blocker, LoadError, Unscheduled, bounded_text},
    reader::{
        Definition, DueTimes, Listing, bounded_labels,
        definition::{TriggerFailure, is_due_at, to_tag},
        time::from_seconds,
        timetable::{RepeatedHour, Timetable},
    },
};
use quorate_pipelines::Labels;
use quorate_types::{UnixMillis, null_as_empty};

#[derive(Deserialize)]
pub(in crate::reader) struct WorkspaceData {
    workspace: Workspace,
}

#[derive(Deserialize)]
struct Workspace {
    entries: Vec<LocationEntry>,
}

#[derive(Deserialize)]
struct LocationEntry {
    name: String,
    /// When the web server last loaded the location, after a deploy, a reload or its own restart.
    loaded: f64,
    /// It is absent while the location loads for the first time.
    location: Option<Location>,
}

#[derive(Deserialize)]
#[serde(tag = "__typename")]
enum Location {
    RepositoryLocation { repositories: Vec<Repository> },
    PythonError(PythonError),
}

#[derive(Deserialize)]
pub(in crate::reader) struct Repository {
    name: String,
    jobs: Vec<Job>,
    schedules: Vec<Instigator>,
    sensors: Vec<Instigator>,
}

#[derive(Deserialize)]
struct Job {
    name: String,
    #[serde(default)]
    tags: Vec<Tag>,
}

/// A schedule or a sensor.
#[derive(Deserialize)]
struct Instigator {
    name: String,
    tags: Vec<Tag>,
    state: InstigatorState,
    /// A schedule has one job, and a sensor has targets.
    job: Option<String>,
    #[serde(default, deserialize_with = "null_as_empty")]
    targets: Vec<Job>,
    kind: Option<String>,
    cron: Option<String>,
    zone: Option<String>,
}

#[derive(Deserialize)]
struct InstigatorState {
    status: String,
    schedule: Option<ScheduleData>,
    /// The newest tick that has ended.
    ticks: Vec<Tick>,
}

#[derive(Deserialize)]
struct ScheduleData {
    /// When the schedule was last started. A deploy that changes the schedule does not move it.
    start: Option<f64>,
    /// The cron expressions that the schedule had at that time.
    cron: String,
}

#[derive(Deserialize)]
struct Tick {
    timestamp: f64,
    status: Option<String>,
    error: Option<PythonError>,
}

impl DagsterReader {
    async fn read_workspace(&self) -> Result<Vec<LocationEntry>, RequestError> {
        let ticks = format!(
            "ticks(limit: 1, dayRange: {TICK_DAYS}, statuses: [SUCCESS, SKIPPED, FAILURE]) {{
               timestamp status error {{ {ERROR_FIELDS} }} }}"
        );
        let query = format!(
            "{{ workspace: workspaceOrError {{ ... on PythonError {{ message }} ... on Workspace {{
               entries: locationEntries {{ name loaded: updatedTimestamp
                 location: locationOrLoadError {{ __typename
                 ... on PythonError {{ {ERROR_FIELDS} }}
                 ... on RepositoryLocation {{ repositories {{ name
                   jobs: pipelines {{ name tags {{ key value }} }}
                   schedules {{ name tags {{ key value }} job: pipelineName cron: cronSchedule zone: executionTimezone
                     state: scheduleState {{ status {ticks}
                       schedule: typeSpecificData {{
                         ... on ScheduleData {{ start: startTimestamp cron: cronSchedule }} }} }} }}
                   sensors {{ name kind: sensorType tags {{ key value }} targets {{ name: pipelineName }}
                     state: sensorState {{ status {ticks} }} }}
             }} }} }} }} }} }} }}"
        );
        Ok(self.query::<WorkspaceData>(&query, json!({})).await?.workspace.entries)
    }

    /// Lists the pipelines of all code locations, the locations that do not load, and the failing sensors
    /// that have no job.
    pub(super) async fn list_workspace(&self, now: UnixMillis) -> Result<Listing, RequestError> {
        let mut pipelines = Vec::new();
        let mut load_errors = Vec::new();
        let mut blockers = Vec::new();
        for LocationEntry { name, loaded, location } in self.read_workspace().await? {
            match location {
                Some(Location::RepositoryLocation { repositories }) => {
                    for repository in &repositories {
                        pipelines.extend(repository.list_pipelines(&name, from_seconds(loaded), now));
                        blockers.extend(repository.list_failing_sensors_without_jobs());
                    }
                }
                Some(Location::PythonError(error)) => {
                    load_errors.push(LoadError { file: bounded_text(&name), error: error.root_cause() });
                }
                // The location is still loading for the first time.
                None => {}
            }
        }
        qualify_repeated_names(&mut pipelines);
        // A failed search for the start of the failures does not fail the listing. It is reported in place of
        // the blockers.
        let blockers = self.date_failures(&mut pipelines, now).await.map(|()| blockers);
        Ok(Listing { load_errors: Ok(load_errors), blockers, ..Listing::of(pipelines) })
    }

    /// Counts the jobs and assets that no schedule or sensor starts, and which are therefore not judged.
    pub(super) async fn count_other_work(&self) -> Result<Vec<Unscheduled>, RequestError> {
        let mut jobs = 0;
        for entry in self.read_workspace().await? {
            let Some(Location::RepositoryLocation { repositories }) = entry.location else { continue };
            jobs += repositories.iter().map(Repository::count_unscheduled_jobs).sum::<usize>();
        }
        let assets: BTreeMap<String, Vec<Value>> =
            self.query("{ assetNodes { automationCondition { __typename } } }", json!({})).await?;
        let automated = assets.values().flatten().filter(|asset| !asset["automationCondition"].is_null());
        Ok(vec![
            Unscheduled { count: jobs as u64, what: "jobs without a schedule or sensor" },
            Unscheduled { count: automated.count() as u64, what: "assets with declarative automation" },
        ])
    }
}

impl Tick {
    fn time(&self) -> UnixMillis {
        from_seconds(self.timestamp)
    }
}

impl Repository {
    /// Returns one pipeline for each pair of a schedule or sensor and a job that it starts.
    pub(in crate::reader) fn list_pipelines(
        &self,
        location: &str,
        loaded: UnixMillis,
        now: UnixMillis,
    ) -> Vec<Definition> {
        let mut pipelines = Vec::new();
        for instigator in self.schedules.iter().chain(&self.sensors) {
            for job in instigator.jobs() {
                let is_schedule = instigator.cron.is_some();
                let names =
                    Names { location, repository: &self.name, job, trigger: &instigator.name, is_schedule };
                let job_tags = self.jobs.iter().filter(|listed| listed.name == job).flat_map(|job| &job.tags);
                // The schedule's or sensor's tags come last, so they take precedence over the job's.
                let tags = job_tags.chain(&instigator.tags).map(|tag| to_tag(&tag.key, &tag.value));
                pipelines.push(instigator.to_definition(names, bounded_labels(tags), loaded, now));
            }
        }
        pipelines
    }

    fn list_failing_sensors_without_jobs(&self) -> impl Iterator<Item = Blocker> {
        self.sensors.iter().filter(|sensor| sensor.jobs().next().is_none()).filter_map(|sensor| {
            Some(Blocker::FailingSensor { name: bounded_text(&sensor.name), error: sensor.failure()?.error })
        })
    }

    fn count_unscheduled_jobs(&self) -> usize {
        let started =
            BTreeSet::from_iter(self.schedules.iter().chain(&self.sensors).flat_map(Instigator::jobs));
        self.jobs
            .iter()
            .filter(|job| !is_generated(&job.name) && !started.contains(job.name.as_str()))
            .count()
    }
}

/// Returns whether Dagster has made this job for a selection of assets.
fn is_generated(job: &str) -> bool {
    job.starts_with("__")
}

impl Instigator {
    fn jobs(&self) -> impl Iterator<Item = &str> {
        // Declarative automation starts runs of ever different assets, which are not one pipeline.
        let is_automation = matches!(self.kind.as_deref(), Some("AUTO_MATERIALIZE" | "AUTOMATION"));
        let targets = if is_automation { &[][..] } else { &self.targets };
        self.job.iter().chain(targets.iter().map(|job| &job.name)).map(String::as_str)
    }

    fn is_stopped(&self) -> bool {
        self.state.status == "STOPPED"
    }

    fn started(&self) -> Option<UnixMillis> {
        self.state.schedule.as_ref()?.start.map(from_seconds)
    }

    /// Returns the failure of the newest tick, unless the schedule or sensor was stopped or restarted since.
    fn failure(&self) -> Option<TriggerFailure> {
        let tick = self.state.ticks.first()?;
        let is_current = !self.is_stopped()
            && Some(tick.time()) >= self.started()
            && tick.status.as_deref() == Some("FAILURE");
        let error = tick.error.as_ref().map_or_default(PythonError::root_cause);
        is_current.then(|| TriggerFailure { since: tick.time(), error })
    }

    /// Translates a schedule or sensor. `loaded` is when its code location was last loaded.
    fn to_definition(
        &self,
        names: Names<'_>,
        tags: Vec<String>,
        loaded: UnixMillis,
        now: UnixMillis,
    ) -> Definition {
        // A generated job's name means nothing to people.
        let name =
            if is_generated(names.job) { self.name.clone() } else { format!("{}/{}", names.job, self.name) };
        Definition {
            id: names.id(),
            labels: Labels { name: bounded_text(&name), owners: Vec::new(), tags },
            is_paused: self.is_stopped(),
            schedule: Some(bounded_text(self.cron.as_deref().unwrap_or("sensor"))),
            source: Some(bounded_text(names.location)),
            trigger_failure: self.failure(),
            newest_failed_tick: self.failure().map(|failure| failure.since),
            created: self.started(),
            // Dagster does not record when a schedule was changed, but the change is no newer than the load.
            changed: self.may_have_changed().then_some(loaded),
            due_times: self.due_times(now),
            ..Definition::default()
        }
    }

    /// Returns a schedule's timetables, and the time after which a due time without a run counts as missed.
    fn due_times(&self, now: UnixMillis) -> DueTimes {
        let Some(cron) = &self.cron else { return DueTimes::Unknown };
        let timetables = self.parse_timetables(cron);
        let last_tick = self.state.ticks.first().map(Tick::time);
        // Nothing was missed up to the last tick or the schedule's start. Without either, the daemon has not seen the
        // schedule yet.
        let after = last_tick.max(self.started()).unwrap_or(now);
        // Older ticks are not read, so a due time before `oldest_tick_time` must not count as missed.
        DueTimes::SinceLastRun { timetables, after: after.max(oldest_tick_time(now)) }
    }

    /// Returns whether a schedule's cron expression or time zone may have been changed since its last tick,
    /// or since its start if it has had no tick.
    fn may_have_changed(&self) -> bool {
        let Some(cron) = &self.cron else { return false };
        let cron_at_start = self.state.schedule.as_ref().map(|schedule| &schedule.cron);
        // Dagster stores the expression from when the schedule was started. If it differs, the change may
        // have happened at any time since, even after the last tick.
        if cron_at_start.is_some_and(|at_start| at_start != cron) {
            return true;
        }
        // Dagster keeps no earlier time zone. A change of the zone shows only as a tick at a time that is no
        // longer due.
        let last_tick = self.state.ticks.first().map(Tick::time);
        last_tick.is_some_and(|tick| {
            let is_since_start = self.started().is_none_or(|started| tick >= started);
            is_since_start && !is_due_at(&self.parse_timetables(cron), tick)
        })
    }

    /// Parses one or several cron expressions in the schedule's time zone, and leaves out the unsupported ones.
    fn parse_timetables(&self, cron: &str) -> Vec<Timetable> {
        // Several expressions come as the text of a Python list, such as `['0 1 * * *', '0 2 * * *']`. Split
        // at the quotes, every second piece is an expression.
        let expressions =
            if cron.starts_with('[') { cron.split('\'').skip(1).step_by(2).collect() } else { vec![cron] };
        let to_timetable =
            |expression| Timetable::cron(expression, self.zone.as_deref(), RepeatedHour::RunsOnce);
        expressions.into_iter().filter_map(to_timetable).collect()
    }
}

/// Adds the location to the names that several pipelines have.
fn qualify_repeated_names(pipelines: &mut [Definition]) {
    let mut seen = BTreeSet::new();
    let names = pipelines.iter().map(|pipeline| pipeline.labels.name.clone());
    let repeated = BTreeSet::from_iter(names.filter(|name| !seen.insert(name.clone())));
    for pipeline in pipelines.iter_mut().filter(|pipeline| repeated.contains(&pipeline.labels.name)) {
        pipeline.labels.name = bounded_text(&pipeline.id.replace("/__repository__/", "/"));
    }
}

#[cfg(test)]
mod tests {
    use quorate_pipelines::{Pipeline, Run, RunState, Settings, Status, Trigger, judge};

    use super::{Instigator, Names, from_seconds, json};

    const HOUR: f64 = 3_600.0;
    const AT_THREE: &str = "0 3 * * *";

    /// Updates `records` from a schedule that was started at hour 0 with [`AT_THREE`], and now has `cron` and `zone`.
    /// It is read an hour after its location was loaded.
    fn read(records: &mut Pipeline, cron: &str, zone: &str, last_tick_hour: Option<f64>, loaded_hour: f64) {
        let ticks = Vec::from_iter(last_tick_hour.map(|hour| json!({ "timestamp": hour * HOUR })));
        let state =
            json!({ "status": "RUNNING", "schedule": { "start": 0.0, "cron": AT_THREE }, "ticks": ticks });
        let schedule = json!({ "name": "s", "tags": [], "cron": cron, "zone": zone, "state": state });
        let schedule: Instigator = serde_json::from_value(schedule).expect("it is a schedule");
        let names = Names { location: "l", repository: "r", job: "j", trigger: "s", is_schedule: true };
        let now = from_seconds((loaded_hour + 1.0) * HOUR);
        let definition = schedule.to_definition(names, Vec::new(), from_seconds(loaded_hour * HOUR), now);
        definition.describe(records, None, now);
    }

    /// Judges a schedule, or a sensor if `cron` is `None`, whose ticks have failed from hour 3 to `last_tick_hour`.
    /// Its runs were due at `success_hours`, and have succeeded. It is read two hours after that tick.
    fn judge_failing(
        cron: Option<&str>,
        last_tick_hour: f64,
        trigger: Trigger,
        success_hours: &[f64],
    ) -> Status {
        let ticks = [json!({ "timestamp": last_tick_hour * HOUR, "status": "FAILURE" })];
        let state = json!({ "status": "RUNNING", "ticks": ticks });
        let instigator = json!({ "name": "s", "tags": [], "cron": cron, "state": state });
        let instigator: Instigator = serde_json::from_value(instigator).expect("it is a schedule or sensor");
        let names =
            Names { location: "l", repository: "r", job: "j", trigger: "s", is_schedule: cron.is_some() };
        let now = from_seconds((last_tick_hour + 2.0) * HOUR);
        let mut definition = instigator.to_definition(names, Vec::new(), from_seconds(0.0), now);
        definition.trigger_failure.as_mut().expect("the tick has failed").since = from_seconds(3.0 * HOUR);
        let mut records = Pipeline::default();
        for hour in success_hours {
            let due = from_seconds(hour * HOUR);
            let state = RunState::Succeeded { ended: from_seconds(hour * HOUR + 60.0) };
            records.runs.insert(Run { id: format!("ff{hour}"), trigger, due, queued: due, state });
        }
        definition.describe(&mut records, None, now);
        judge(&records, &Settings::default(), &[], now).status
    }

    #[test]
    fn a_good_run_of_a_failed_tick_does_not_hide_the_failure() {
        assert_eq!(judge_failing(None, 9.0, Trigger::Event, &[1.0, 2.0, 3.001]), Status::Page);
        assert_eq!(judge_failing(Some(AT_THREE), 3.0, Trigger::Schedule, &[3.0]), Status::Warning);
    }

    #[test]
    fn a_manual_success_repairs_a_schedule_until_its_next_tick_fails() {
        assert_eq!(judge_failing(Some(AT_THREE), 3.0, Trigger::Manual, &[4.0]), Status::Well);
        assert_ne!(judge_failing(Some(AT_THREE), 27.0, Trigger::Manual, &[4.0]), Status::Well);
        assert_ne!(judge_failing(Some(AT_THREE), 27.0, Trigger::Manual, &[4.0, 28.0]), Status::Well);
        assert_ne!(judge_failing(None, 3.0, Trigger::Manual, &[4.0]), Status::Well);
    }

    /// Checks the first owed hour at first sight of a schedule whose location was loaded at hour 20.
    fn check_first_owed_hour(cron: &str, zone: &str, last_tick_hour: Option<f64>, expected_hour: f64) {
        let mut records = Pipeline::default();
        read(&mut records, cron, zone, last_tick_hour, 20.0);
        assert_eq!(records.next_due, Some(from_seconds(expected_hour * HOUR)), "{cron} in {zone}");
    }

    #[test]
    fn a_changed_schedule_owes_nothing_from_before_its_deploy() {
        check_first_owed_hour("0 6 * * *", "UTC", Some(3.0), 30.0);
        check_first_owed_hour("0 6 * * *", "UTC", None, 30.0);
        check_first_owed_hour("0 3,6 * * *", "UTC", Some(3.0), 27.0);
        // The tick can be from a second expression, `0 6 * * *`, which Dagster has not stored.
        check_first_owed_hour("0 6,9 * * *", "UTC", Some(6.0), 30.0);
        check_first_owed_hour(AT_THREE, "Etc/GMT+5", Some(3.0), 32.0);
    }

    #[test]
    fn a_reload_hides_no_missed_run_of_a_schedule_that_has_not_changed() {
        check_first_owed_hour(AT_THREE, "UTC", None, 3.0);
    }

    #[test]
    fn a_watched_schedule_that_was_changed_and_later_stops_owes_its_run_across_reloads() {
        let reads = [
            ("healthy", "0 6 * * *", 6.0, 7.0, 30.0),
            ("a time is added", "0 6,9 * * *", 6.0, 20.0, 30.0),
            ("it has stopped", "0 6,9 * * *", 6.0, 40.0, 30.0),
            ("the next day's deploy", "0 6,9 * * *", 6.0, 64.0, 30.0),
            ("it ticks again", "0 6,9 * * *", 78.0, 79.0, 81.0),
            ("the next time is removed", "0 6 * * *", 78.0, 82.0, 102.0),
        ];
        let mut records = Pipeline::default();
        for (case, cron, last_tick_hour, loaded_hour, owed_hour) in reads {
            read(&mut records, cron, "UTC", Some(last_tick_hour), loaded_hour);
            assert_eq!(records.next_due, Some(from_seconds(owed_hour * HOUR)), "{case}");
        }
    }
}
