//! Metrics whose type is another than their names say, as metadata tells (REMOTE-5).
//!
//! Metadata names no job, so what it says holds for all that its speaker posts. Invariant: nothing that one speaker says changes how
//! the samples of another are read.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use super::rises_by_name;
use crate::places::SpeaksFor;

/// The most names of a speaker that are remembered; a large server has some hundred such metrics.
const MAX_NAMES: usize = 10_000;

/// Whether each of these metrics only rises.
pub(crate) type Exceptions = BTreeMap<String, bool>;

/// What each speaker's metadata said. Copies share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct MetricTypes(Arc<Mutex<BTreeMap<Option<SpeaksFor>, Arc<Exceptions>>>>);

impl MetricTypes {
    /// What is known of a speaker's metrics.
    pub(crate) fn of(&self, speaker: Option<&SpeaksFor>) -> Arc<Exceptions> {
        // A speaker's part is replaced whole, so it is whole also after a panic.
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.get(&speaker.cloned()).cloned().unwrap_or_default()
    }

    /// Takes up which of a speaker's metrics only rise.
    pub(crate) fn learn(&self, speaker: Option<&SpeaksFor>, told: &[(String, bool)]) {
        let known = self.of(speaker);
        let is_news = |(name, rises): &&(String, bool)| rises_of(&known, name) != *rises;
        let mut news = told.iter().filter(is_news).peekable();
        if news.peek().is_none() {
            return;
        }
        let mut changed = (*known).clone();
        for (name, rises) in news {
            if rises_by_name(name) == *rises {
                changed.remove(name);
            } else if changed.len() < MAX_NAMES {
                changed.insert(name.clone(), *rises);
            }
        }
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.insert(speaker.cloned(), Arc::new(changed));
    }
}

/// Whether a metric only rises.
pub(super) fn rises_of(known: &Exceptions, name: &str) -> bool {
    known.get(name).copied().unwrap_or_else(|| rises_by_name(name))
}

#[cfg(test)]
mod tests {
    use super::{MAX_NAMES, MetricTypes, SpeaksFor, rises_of};
    use quorate_types::SourceId;

    #[test]
    fn each_speaker_is_read_by_what_it_said_last() {
        let types = MetricTypes::default();
        let speaker = SpeaksFor(std::sync::Arc::new([SourceId::new("etl").expect("a valid name")].into()));
        let rises = |speaker, name| rises_of(&types.of(speaker), name);
        assert!(!rises(None, "runs") && rises(None, "open_total"));
        types.learn(None, &[("runs".to_owned(), true), ("open_total".to_owned(), false)]);
        assert!(rises(None, "runs") && !rises(None, "open_total"));
        assert!(!rises(Some(&speaker), "runs"), "that was said by others");
        types.learn(None, &[("runs".to_owned(), false)]);
        assert!(!rises(None, "runs"));
        let many: Vec<_> = (0..=MAX_NAMES).map(|n| (format!("m{n}"), true)).collect();
        types.learn(None, &many);
        assert_eq!(types.of(None).len(), MAX_NAMES);
    }
}
