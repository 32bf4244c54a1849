//! Takes what a replica says about the plans for a fleet's pipelines.
//!
//! Invariant: a pause that was once known to be quorate's stays so until it ends, whatever the replica says later.

use super::Fleet;
use crate::config::EngineName;
use quorate_explain::{remedies::Remedy, text::escape_line};
use quorate_types::UnixMillis;

impl Fleet {
    /// `remedies` must have been fetched after the pipelines were listed, so that they include every pause that those show.
    pub(crate) async fn apply_remedies(&mut self, engine: &EngineName, remedies: &[Remedy]) {
        let engine = engine.to_string();
        let mut by_pipeline = std::collections::BTreeMap::<&str, Vec<&Remedy>>::new();
        for remedy in remedies.iter().filter(|remedy| remedy.engine.as_ref().is_none_or(|own| *own == engine))
        {
            by_pipeline.entry(&remedy.pipeline).or_default().push(remedy);
        }
        let mut changed = Vec::new();
        for (id, entry) in &mut self.entries {
            let own = by_pipeline.get(&*entry.definition.labels.name).map_or(&[][..], Vec::as_slice);
            entry.reruns_after =
                own.iter().filter_map(|remedy| remedy.reruns_after).max().unwrap_or(UnixMillis::ZERO);
            entry.remedy = own.iter().find_map(|remedy| describe(remedy));
            let pause = entry.records.pauses.iter_mut().find(|pause| pause.during.end.is_none());
            if let Some(pause) = pause
                && !pause.is_by_quorate
                && own.iter().any(|remedy| remedy.has_paused)
            {
                pause.is_by_quorate = true;
                changed.push(id.clone());
            }
        }
        self.read_histories(changed, None, &|_| ()).await;
    }
}

fn describe(Remedy { policy, progress, .. }: &Remedy) -> Option<String> {
    let progress = progress.as_ref()?;
    Some(escape_line(&format!("The policy {policy} has found this too: {progress}.")).into_owned())
}
