//! Takes what a replica says about the plans for a fleet's pipelines.
//!
//! Invariant: a pause that was once known to be quorate's stays so until it ends, whatever the replica says later.

use super::Fleet;
use crate::config::EngineName;
use quorate_explain::{remedies::Remedy, text::escape_line};
use quorate_pipelines::Pipeline;
use quorate_types::UnixMillis;

impl Fleet {
    /// Records in each entry what the replica's policies have done about it, including which pauses are
    /// quorate's. Fetch `remedies` after listing the pipelines, so that they cover every listed pause.
    pub(crate) async fn apply_remedies(&mut self, engine: &EngineName, remedies: &[Remedy]) {
        let engine = engine.to_string();
        let mut by_pipeline = std::collections::BTreeMap::<&str, Vec<&Remedy>>::new();
        for remedy in remedies.iter().filter(|remedy| remedy.applies_to(&engine)) {
            by_pipeline.entry(&remedy.pipeline).or_default().push(remedy);
        }
        let mut changed = Vec::new();
        for (id, entry) in &mut self.entries {
            let its_remedies = by_pipeline.get(&*entry.definition.labels.name).map_or(&[][..], Vec::as_slice);
            entry.reruns_after = its_remedies
                .iter()
                .filter_map(|remedy| remedy.reruns_after)
                .max()
                .unwrap_or(UnixMillis::ZERO);
            entry.remedy = its_remedies.iter().find_map(|remedy| describe(remedy));
            entry.paused_target = its_remedies.iter().find_map(|remedy| remedy.other_target.clone());
            let is_paused_by_policy = its_remedies.iter().any(|remedy| remedy.has_paused);
            if is_paused_by_policy && attribute_pause_to_quorate(&mut entry.records) {
                changed.push(id.clone());
            }
        }
        // A pause by quorate pages, and a verdict may get worse only after a full read.
        self.read_histories(changed, None, &|_| ()).await;
    }
}

/// Marks the pipeline's current pause as quorate's. Returns false if it is not paused, or the pause was marked before.
fn attribute_pause_to_quorate(records: &mut Pipeline) -> bool {
    let Some(pause) = records.pauses.iter_mut().find(|pause| pause.during.end.is_none()) else {
        return false;
    };
    let was_marked = pause.is_by_quorate;
    pause.is_by_quorate = true;
    !was_marked
}

fn describe(Remedy { policy, progress, .. }: &Remedy) -> Option<String> {
    let progress = progress.as_ref()?;
    Some(escape_line(&format!("The policy {policy} has found this too: {progress}.")).into_owned())
}
