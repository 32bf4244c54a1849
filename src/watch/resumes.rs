//! The time after which a pipeline must have failed for a policy to act on its failures.
//!
//! A replica dates a symptom by its samples, so any gap in the gauges makes old failures look new. The watcher
//! therefore reports no attempts that a person may have answered. Invariant: each time only moves forward.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Fleet, config::EngineName, fleet::Entry};
use quorate_explain::remedies::Remedy;
use quorate_pipelines::Run;
use quorate_types::{Millis, UnixMillis};

/// How long a resume is stored. It is longer than the two periods for which a quarterly pipeline's failure counts.
const RESUME_KEPT_FOR: Millis = Millis::from_secs(200 * 86_400);

/// The resumes and recoveries in one engine that its records may not show.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Resumes {
    /// When this state was restored from a backup. A person may have resumed any pipeline in the lost period.
    pub(crate) restored_at: UnixMillis,
    /// The latest resume that the replica has reported, or failure that a success has followed, by the pipeline's
    /// name. The replica forgets a resume after a day, and a person can clear or delete a success.
    by_pipeline: BTreeMap<String, UnixMillis>,
}

impl Resumes {
    /// Stores the recoveries of the pipelines that `engine` lists in `fleet`, and the resumes that a replica reports.
    pub(crate) fn record(
        &mut self,
        engine: &EngineName,
        fleet: &Fleet,
        remedies: &[Remedy],
        now: UnixMillis,
    ) {
        let engine = engine.to_string();
        let listed = BTreeSet::from_iter(fleet.entries().map(|entry| &entry.definition.labels.name));
        let is_relevant = |remedy: &&Remedy| remedy.applies_to(&engine) && listed.contains(&remedy.pipeline);
        let resumes = remedies
            .iter()
            .filter(is_relevant)
            .filter_map(|remedy| Some((&remedy.pipeline, remedy.resumed_at?)));
        let recoveries = fleet
            .entries()
            .filter_map(|entry| Some((&entry.definition.labels.name, repaired_failure(entry)?)));
        for (pipeline, resumed_at) in resumes.chain(recoveries) {
            let latest = self.by_pipeline.entry(pipeline.clone()).or_default();
            // The time only moves forward, and never past `now`: a time in the future would hide every
            // failure until then.
            *latest = resumed_at.min(now).max(*latest);
        }
        self.by_pipeline.retain(|_, resumed_at| now.since(*resumed_at) < RESUME_KEPT_FOR);
    }

    /// Returns the time until which the failures of the pipeline with this name are answered, or zero.
    pub(crate) fn latest(&self, pipeline: &str) -> UnixMillis {
        self.by_pipeline.get(pipeline).copied().unwrap_or_default().max(self.restored_at)
    }
}

/// Returns the end of the newest failure before a success, if no failed run is owed. Unlike the end of that success,
/// it does not change with each run, so the stored state rarely does.
fn repaired_failure(entry: &Entry) -> Option<UnixMillis> {
    if entry.verdict()?.debt.as_ref().is_some_and(|debt| debt.failed > 0) {
        return None;
    }
    let runs = &entry.records.runs;
    let newest_success = runs.iter().filter_map(Run::succeeded_at).max()?;
    runs.iter().filter_map(Run::failed_at).filter(|ended| *ended <= newest_success).max()
}
