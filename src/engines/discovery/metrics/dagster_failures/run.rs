//! Decides what a Dagster run counts for.
//!
//! A run that selects assets, or only checks, counts for each of them, and any other run counts for its job. A run of a partition also
//! counts for that partition, and for each of its dimensions that is not a date.
//!
//! Invariant: a run resets only the counts of what it selected.

use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const PARTITION_TAG: &str = "dagster/partition";
const DIMENSION_PREFIX: &str = "dagster/partition/";
pub(super) const MAX_LABEL_CHARS: usize = 200;

/// The key of one count of failures in a row: a job, an asset or a check, or some of its partitions.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DagsterJob {
    pub(super) subject: Subject,
    /// The tag of one partition, or of one value of a dimension.
    scope: Option<Tag>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    /// `name` is unique only within its code location. `ops` is empty for the whole job.
    Job {
        location: Option<String>,
        name: String,
        ops: Vec<String>,
    },
    Asset(Vec<String>),
    /// A check, when it runs without its asset.
    Check {
        path: Vec<String>,
        name: String,
    },
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Run {
    pub(super) id: String,
    job_name: String,
    pub(super) creation_time: f64,
    solid_selection: Option<Vec<String>>,
    asset_selection: Option<Vec<AssetKey>>,
    asset_check_selection: Option<Vec<AssetCheck>>,
    tags: Option<Vec<Tag>>,
}

#[derive(Clone, Deserialize)]
struct AssetKey {
    path: Vec<String>,
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct AssetCheck {
    name: String,
    asset_key: AssetKey,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Tag {
    key: String,
    value: String,
}

impl Run {
    fn tag(&self, key: &str) -> Option<&str> {
        self.tags.iter().flatten().find(|tag| tag.key == key).map(|tag| tag.value.as_str())
    }

    /// Returns whether the run is part of a person's backfill. Declarative automation starts its regular runs as a
    /// backfill too, whenever several partitions are due.
    pub(super) fn is_backfill(&self) -> bool {
        self.tag("dagster/backfill").is_some() && self.tag("dagster/auto_materialize") != Some("true")
    }

    fn job_with_ops(&self, ops: Vec<String>) -> Subject {
        let location = self.tag("dagster/code_location").map(str::to_owned);
        Subject::Job { location, name: self.job_name.clone(), ops }
    }

    /// Returns whether the run has its whole job, or repeats the assets that an earlier run did not write.
    fn completes_its_job(&self) -> bool {
        self.subjects() == [self.job_with_ops(Vec::new())] || self.is_asset_retry()
    }

    fn is_asset_retry(&self) -> bool {
        self.tag("dagster/is_asset_resume_retry") == Some("true")
    }

    pub(super) fn partition(&self) -> Option<&str> {
        self.tag(PARTITION_TAG)
    }

    /// Returns the run's launch and its date. Runs that share either count once, because one outage fails them all.
    pub(super) fn occasions(&self, job: &DagsterJob) -> BTreeSet<String> {
        let launch = self.tag("dagster/backfill").or_else(|| self.tag("dagster/tick")).unwrap_or(&self.id);
        let dates = self.dimensions().filter(|tag| job.partition().is_none() && is_date(&tag.value));
        dates.map(|tag| tag.value.clone()).chain([launch.to_owned()]).collect()
    }

    fn dimensions(&self) -> impl Iterator<Item = &Tag> {
        self.tags.iter().flatten().filter(|tag| tag.key.starts_with(DIMENSION_PREFIX))
    }

    /// Returns whether the run speaks for all partitions of `job`. A backfill speaks only for its own.
    pub(super) fn covers(&self, job: &DagsterJob) -> bool {
        (job.partition().is_some() || !self.is_backfill())
            && job.scope.as_ref().is_none_or(|tag| self.tag(&tag.key) == Some(tag.value.as_str()))
    }

    fn checks(&self) -> impl Iterator<Item = Subject> {
        let checks = self.asset_check_selection.iter().flatten();
        checks.map(|check| Subject::Check { path: check.asset_key.path.clone(), name: check.name.clone() })
    }

    /// Returns what the run has selected: its assets, or else its checks, or else its job.
    fn subjects(&self) -> Vec<Subject> {
        let assets = self.asset_selection.iter().flatten();
        let mut subjects = Vec::from_iter(assets.map(|asset| Subject::Asset(asset.path.clone())));
        if subjects.is_empty() {
            subjects.extend(self.checks());
        }
        if subjects.is_empty() {
            subjects.push(self.job_with_ops(self.solid_selection.clone().unwrap_or_default()));
        }
        subjects
    }

    /// Returns whether the run's success ends the failures of `job`. The run must cover the job's partitions, and
    /// include its subject (ops, an asset or a check).
    pub(super) fn resets(&self, job: &DagsterJob) -> bool {
        self.covers(job) && (self.subjects().contains(&job.subject) || self.includes_indirectly(&job.subject))
    }

    /// Returns whether the run counts for `subject` even if it has not selected it.
    fn includes_indirectly(&self, subject: &Subject) -> bool {
        match subject {
            // A run that completes a job counts for every selection of that job's ops (steps).
            Subject::Job { ops, .. } => {
                self.completes_its_job() && self.job_with_ops(ops.clone()) == *subject
            }
            // Without a selection of checks, a run has all checks of its assets.
            Subject::Check { path, .. } if self.asset_check_selection.is_none() => {
                self.subjects().contains(&Subject::Asset(path.clone()))
            }
            Subject::Check { .. } => self.checks().any(|check| check == *subject),
            // The retry of an asset whose check has failed selects only that check.
            Subject::Asset(path) => {
                self.is_asset_retry()
                    && self.asset_check_selection.iter().flatten().any(|check| check.asset_key.path == *path)
            }
        }
    }

    /// Returns the keys of the failure counts to which this run's failure adds. Each job, asset or check that
    /// the run has selected gets an overall count, one for the run's partition, and one for each dimension of
    /// that partition. A run of a backfill, or one that Dagster will retry, adds to none.
    pub(super) fn failure_keys(&self) -> Vec<DagsterJob> {
        if self.is_backfill() || self.tag("dagster/will_retry") == Some("true") {
            return Vec::new();
        }
        let mut jobs = Vec::new();
        for subject in self.subjects() {
            let whole = DagsterJob { subject, scope: None };
            jobs.extend(self.partition().map(|name| whole.with_partition(name)));
            // A dimension such as a region recurs, and so can fail in a row. A date does not.
            for tag in self.dimensions().filter(|tag| !is_date(&tag.value)) {
                jobs.push(DagsterJob { subject: whole.subject.clone(), scope: Some(tag.clone()) });
            }
            jobs.push(whole);
        }
        jobs
    }
}

impl DagsterJob {
    pub(super) fn partition(&self) -> Option<&str> {
        self.scope.as_ref().filter(|tag| tag.key == PARTITION_TAG).map(|tag| tag.value.as_str())
    }

    pub(super) fn with_partition(&self, name: &str) -> Self {
        let tag = Tag { key: PARTITION_TAG.to_owned(), value: name.to_owned() };
        Self { subject: self.subject.clone(), scope: Some(tag) }
    }

    /// Returns the labels of this count's series. A check is reported under its asset.
    pub(super) fn labels(&self) -> Value {
        let shorten = |text: &str| String::from_iter(text.chars().take(MAX_LABEL_CHARS));
        let mut labels = match &self.subject {
            Subject::Job { name, .. } => json!({ "job": name }),
            Subject::Asset(path) | Subject::Check { path, .. } => {
                json!({ "asset": shorten(&path.join("/")) })
            }
        };
        if let Some(tag) = &self.scope {
            labels["partition"] = json!(shorten(&tag.value));
        }
        labels
    }

    /// Returns a filter for the runs that may be its own.
    pub(super) fn filter(&self, status: &str, created_after: f64) -> Value {
        let name = if let Subject::Job { name, .. } = &self.subject { Some(name) } else { None };
        let tags = self.scope.as_ref().map(|tag| json!([{ "key": tag.key, "value": tag.value }]));
        json!({ "statuses": [status], "pipelineName": name, "tags": tags, "createdAfter": created_after })
    }
}

/// Returns whether a key starts with a year, as Dagster's time windows do by default.
fn is_date(key: &str) -> bool {
    key.split_once('-')
        .is_some_and(|(year, _)| year.len() == 4 && year.bytes().all(|byte| byte.is_ascii_digit()))
}
