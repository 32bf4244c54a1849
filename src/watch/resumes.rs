//! The time after which a pipeline must have failed for a policy to act on its failures.
//!
//! A replica dates a symptom by its samples, so any gap in the gauges makes old failures look new. The watcher
//! therefore reports no attempts that a person may have answered. Invariant: each time only moves forward.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Fleet, config::EngineName};
use quorate_explain::remedies::Remedy;
use quorate_types::{Millis, UnixMillis};

/// How long a resume is stored. It is longer than the two periods for which a quarterly pipeline's failure counts.
const RESUME_KEPT_FOR: Millis = Millis::from_secs(200 * 86_400);

/// The resumes in one engine that the watcher may not have seen itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Resumes {
    /// When this state was restored from a backup. A person may have resumed any pipeline in the lost period.
    pub(crate) restored_at: UnixMillis,
    /// The latest resume that the replica has reported, by the pipeline's name. The replica forgets it after a day.
    by_pipeline: BTreeMap<String, UnixMillis>,
}

impl Resumes {
    /// Stores the resumes that a replica reports for the pipelines that `engine` lists in `fleet`.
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
        for remedy in remedies.iter().filter(is_relevant) {
            let Some(resumed_at) = remedy.resumed_at else { continue };
            let latest = self.by_pipeline.entry(remedy.pipeline.clone()).or_default();
            // The time only moves forward, and never past `now`: a time in the future would hide every
            // failure until then.
            *latest = resumed_at.min(now).max(*latest);
        }
        self.by_pipeline.retain(|_, resumed_at| now.since(*resumed_at) < RESUME_KEPT_FOR);
    }

    /// Returns the latest resume or restore that concerns the pipeline with this name, or zero.
    pub(crate) fn latest(&self, pipeline: &str) -> UnixMillis {
        self.by_pipeline.get(pipeline).copied().unwrap_or_default().max(self.restored_at)
    }
}
