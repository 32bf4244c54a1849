//! Decides what a Dagster run counts for.
//!
//! A run that selects assets, or only checks, counts for each of them, and any other run counts for its job. A run of a partition also
//! counts for that partition. Invariant: a run resets only the counts of what it selected.

use serde::Deserialize;
use serde_json::{Value, json};

const PARTITION_TAG: &str = "dagster/partition";
const MAX_LABEL_CHARS: usize = 200;

/// Something that has its own count.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DagsterJob {
    pub(super) subject: Subject,
    pub(super) partition: Option<String>,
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

#[derive(Deserialize)]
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

#[derive(Deserialize)]
struct AssetKey {
    path: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AssetCheck {
    name: String,
    asset_key: AssetKey,
}

#[derive(Deserialize)]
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
    fn is_backfill(&self) -> bool {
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

    /// Returns an ID that is shared by the partitions that automation starts together. One outage fails them all.
    pub(super) fn launch_id(&self) -> &str {
        self.tag("dagster/backfill").unwrap_or(&self.id)
    }

    fn checks(&self) -> impl Iterator<Item = Subject> {
        let checks = self.asset_check_selection.iter().flatten();
        checks.map(|check| Subject::Check { path: check.asset_key.path.clone(), name: check.name.clone() })
    }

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

    /// Returns whether the run's success ends the failures of `job`. A backfill repairs only its partition.
    pub(super) fn resets(&self, job: &DagsterJob) -> bool {
        let subjects = self.subjects();
        let includes_it = match &job.subject {
            Subject::Job { ops, .. } => {
                self.completes_its_job() && self.job_with_ops(ops.clone()) == job.subject
            }
            // Without a selection of checks, a run has all checks of its assets.
            Subject::Check { path, .. } if self.asset_check_selection.is_none() => {
                subjects.contains(&Subject::Asset(path.clone()))
            }
            Subject::Check { .. } => self.checks().any(|check| check == job.subject),
            // The retry of an asset whose check has failed selects only that check.
            Subject::Asset(path) => {
                self.is_asset_retry()
                    && self.asset_check_selection.iter().flatten().any(|check| check.asset_key.path == *path)
            }
        };
        let is_in_scope = job
            .partition
            .as_deref()
            .map_or(!self.is_backfill(), |name| self.tag(PARTITION_TAG) == Some(name));
        is_in_scope && (includes_it || subjects.contains(&job.subject))
    }

    /// Returns what the run's failure counts for. That is nothing if it is part of a backfill, or if Dagster retries it.
    pub(super) fn jobs(&self) -> Vec<DagsterJob> {
        if self.is_backfill() || self.tag("dagster/will_retry") == Some("true") {
            return Vec::new();
        }
        let mut jobs = Vec::new();
        for subject in self.subjects() {
            let partition = self.tag(PARTITION_TAG).map(|name| Some(name.to_owned()));
            jobs.extend(partition.map(|partition| DagsterJob { subject: subject.clone(), partition }));
            jobs.push(DagsterJob { subject, partition: None });
        }
        jobs
    }
}

impl DagsterJob {
    pub(super) fn labels(&self) -> Value {
        let shorten = |text: &str| String::from_iter(text.chars().take(MAX_LABEL_CHARS));
        let mut labels = match &self.subject {
            Subject::Job { name, .. } => json!({ "job": name }),
            Subject::Asset(path) | Subject::Check { path, .. } => {
                json!({ "asset": shorten(&path.join("/")) })
            }
        };
        if let Some(partition) = &self.partition {
            labels["partition"] = json!(shorten(partition));
        }
        labels
    }

    /// Returns a filter for the runs that may be its own.
    pub(super) fn filter(&self, status: &str, created_after: f64) -> Value {
        let name = if let Subject::Job { name, .. } = &self.subject { Some(name) } else { None };
        let tags = self.partition.as_ref().map(|name| json!([{ "key": PARTITION_TAG, "value": name }]));
        json!({ "statuses": [status], "pipelineName": name, "tags": tags, "createdAfter": created_after })
    }
}
