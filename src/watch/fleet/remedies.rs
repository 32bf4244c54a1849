//! Takes what a replica says about the plans for a fleet's pipelines, and decides who has made each pause.
//!
//! Invariants: a pause that was once known to be quorate's stays so until it ends, whatever the replica says later.
//! A pause is a person's only by an answer that is dated after the watcher saw that pause. A pause of unknown origin
//! neither starts nor ends a page.

use std::collections::{BTreeMap, BTreeSet};

use super::{Deadline, Entry, Fleet};
use crate::config::EngineName;
use quorate_api::watcher::ServedRemedies;
use quorate_explain::{remedies::Remedy, text::escape_line};
use quorate_pipelines::{Pipeline, Status};
use quorate_runtime::clock::wall_clock;
use quorate_types::{Millis, UnixMillis};

/// How much earlier than the watcher the replica may date the same pause. Their clocks differ, a write can be slow,
/// and a deploy can hide the pipeline from the watcher.
const MAX_DATING_ERROR: Millis = Millis::from_secs(5 * 60);

/// Who has made a pipeline's current pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PauseOrigin {
    Quorate,
    /// A person, a calendar or the engine.
    Other,
    Unknown,
}

impl Fleet {
    /// Records in each entry what the replica's policies have done about it, including which pauses are
    /// quorate's. `served` is `None` if the replica has not answered. `pauses_seen` keeps, from one call to
    /// the next, when each paused pipeline was first seen paused.
    ///
    /// Returns the IDs of the pipelines whose verdict would be a page if their pause turned out to be
    /// quorate's.
    pub(crate) async fn apply_remedies(
        &mut self,
        engine: &EngineName,
        served: Option<&ServedRemedies>,
        pauses_seen: &mut BTreeMap<String, UnixMillis>,
    ) -> BTreeSet<String> {
        let engine = engine.to_string();
        let mut by_pipeline = BTreeMap::<&str, Vec<&Remedy>>::new();
        let remedies = served.into_iter().flat_map(|served| &served.remedies);
        for remedy in remedies.filter(|remedy| remedy.applies_to(&engine)) {
            by_pipeline.entry(&remedy.pipeline).or_default().push(remedy);
        }
        pauses_seen.retain(|id, _| self.entries.get(id).is_some_and(|entry| entry.definition.is_paused));
        let mut changed = Vec::new();
        let mut undecided = BTreeSet::new();
        for (id, entry) in &mut self.entries {
            let its_remedies = by_pipeline.get(&*entry.definition.labels.name).map_or(&[][..], Vec::as_slice);
            if served.is_some() {
                record_progress(entry, its_remedies);
            }
            if !entry.definition.is_paused {
                continue;
            }
            // A plan is logged before it pauses anything. So if the pause is quorate's, any answer that the
            // replica dates after `seen_at` includes that plan.
            let seen_at = *pauses_seen.entry(id.clone()).or_insert_with(wall_clock);
            let answered_at = served.and_then(|served| served.as_of);
            let is_answer_current = answered_at.is_some_and(|as_of| as_of >= seen_at);
            match pause_origin(&entry.records, its_remedies, is_answer_current) {
                Some(PauseOrigin::Quorate) => {
                    if attribute_pause_to_quorate(&mut entry.records) {
                        changed.push(id.clone());
                    }
                }
                // No other status depends on the origin of the pause.
                Some(PauseOrigin::Unknown) if matches!(entry.status(), Status::Warning | Status::Well) => {
                    undecided.insert(id.clone());
                }
                Some(PauseOrigin::Unknown | PauseOrigin::Other) | None => {}
            }
        }
        // A pause by quorate pages, and a verdict may get worse only after a full read.
        self.read_each(&changed, None, Deadline::Never, &|_| ()).await;
        undecided
    }
}

/// Copies what the replica has answered about a pipeline into its entry.
fn record_progress(entry: &mut Entry, remedies: &[&Remedy]) {
    entry.remedy = remedies.iter().find_map(|remedy| describe(remedy));
    entry.reruns_after =
        remedies.iter().filter_map(|remedy| remedy.reruns_after).max().unwrap_or(UnixMillis::ZERO);
    entry.paused_target = remedies.iter().find_map(|remedy| remedy.other_target.clone());
}

/// Returns who has made the pipeline's current pause, or `None` if it is not paused. `is_answer_current` is
/// whether the replica's `remedies` are newer than the pause, and so would show it if it were quorate's.
fn pause_origin(records: &Pipeline, remedies: &[&Remedy], is_answer_current: bool) -> Option<PauseOrigin> {
    let pause = records.pauses.iter().find(|pause| pause.during.end.is_none())?;
    if pause.is_by_quorate {
        return Some(PauseOrigin::Quorate);
    }
    // The replica's times may be outdated, because an agent can be down or miss a resume. For example,
    // quorate paused the pipeline at 09:00, and a person resumed it at 10:00 and paused it again at 11:00.
    // The replica may still report 09:00. So only times after the pipeline was last seen running count.
    let last_resume = records.pauses.iter().filter_map(|pause| pause.during.end).max().unwrap_or_default();
    let seen_running = last_resume.max(pause.during.start.minus(MAX_DATING_ERROR));
    let is_current = |time: Option<UnixMillis>| time.is_some_and(|time| time > seen_running);
    let has_applied_pause = remedies.iter().any(|remedy| is_current(remedy.paused_at));
    let may_have_applied_pause = remedies.iter().any(|remedy| is_current(remedy.may_pause_until));
    Some(if has_applied_pause {
        PauseOrigin::Quorate
    } else if !is_answer_current || may_have_applied_pause {
        PauseOrigin::Unknown
    } else {
        PauseOrigin::Other
    })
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

#[cfg(test)]
mod tests {
    use super::{PauseOrigin, Remedy, pause_origin};
    use quorate_pipelines::{Interval, Pause, Pipeline};
    use quorate_types::UnixMillis;

    const fn at(second: u64) -> UnixMillis {
        UnixMillis::new(1_800_000_000_000 + second * 1_000)
    }

    #[test]
    fn only_an_answer_about_the_time_since_the_pipeline_last_ran_decides_who_has_paused() {
        let pause = |start, end, is_by_quorate| Pause { during: Interval { start, end }, is_by_quorate };
        let earlier = pause(at(0), Some(at(60)), true);
        let current = pause(at(90), None, false);
        let much_later = pause(at(600), None, false);
        let confirmed = |second| Some(Remedy { paused_at: Some(at(second)), ..Remedy::default() });
        let possible = |second| Some(Remedy { may_pause_until: Some(at(second)), ..Remedy::default() });
        let rows = [
            (vec![current], None, Some(PauseOrigin::Unknown)),
            (vec![current], Some(Remedy::default()), Some(PauseOrigin::Other)),
            (vec![current], possible(150), Some(PauseOrigin::Unknown)),
            (vec![current], confirmed(80), Some(PauseOrigin::Quorate)),
            (vec![earlier, current], confirmed(100), Some(PauseOrigin::Quorate)),
            (vec![earlier, current], confirmed(10), Some(PauseOrigin::Other)),
            (vec![earlier, current], possible(50), Some(PauseOrigin::Other)),
            (vec![much_later], confirmed(10), Some(PauseOrigin::Other)),
            (vec![much_later], possible(50), Some(PauseOrigin::Other)),
            (vec![pause(at(90), None, true)], Some(Remedy::default()), Some(PauseOrigin::Quorate)),
            (vec![earlier], confirmed(100), None),
        ];
        for (pauses, remedy, expected) in rows {
            let records = Pipeline { pauses, ..Pipeline::default() };
            let remedies = Vec::from_iter(&remedy);
            let origin = pause_origin(&records, &remedies, remedy.is_some());
            assert_eq!(origin, expected, "{:?}, {remedy:?}", records.pauses);
        }
    }
}
