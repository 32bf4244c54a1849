//! Reads many histories with few requests, from an engine whose rate limit the watcher shares.
//!
//! Invariant: a group's page stands for a history only if it has all the runs that the rule needs.

use super::{Fleet, gather::gather};
use quorate_engines::reader::{History, NewestRuns};
use quorate_pipelines::{Run, RunState, Runs, SUCCESSES_NEEDED};
use quorate_runtime::clock::wall_clock;
use quorate_types::UnixMillis;

/// The number of pipelines in one request. A page of 200 has 40 runs of each.
const GROUP_SIZE: usize = 5;

impl Fleet {
    /// Returns at most `limit` of the pipelines in `ids`, whose histories the caller must read one by one. If
    /// there are more, it first judges as many as it can from at most `limit` group requests. The rest wait
    /// for later polls.
    pub(super) async fn read_within_quota(&mut self, mut ids: Vec<String>, limit: usize) -> Vec<String> {
        // Pipelines that may page come first, so that they never wait behind many warnings.
        ids.sort_by_cached_key(|id| self.entries[id].rank_for_reading(&self.memory.outages, self.listed_at));
        if ids.len() <= limit {
            return ids;
        }
        let mut chosen = Vec::from_iter(ids.iter().take(limit * GROUP_SIZE).map(String::as_str));
        // Group pipelines that run equally often, so that none crowds the others out of a response.
        chosen.sort_by_key(|id| &self.entries[*id].definition.schedule);
        let now = wall_clock();
        let responses =
            gather(chosen.chunks(GROUP_SIZE).map(|group| self.reader.read_newest_runs(group, now)), |_| ())
                .await;
        let mut read_singly = Vec::new();
        for (group, response) in chosen.chunks(GROUP_SIZE).zip(responses) {
            // A failed request counts as an incomplete response without runs.
            let NewestRuns { mut runs, is_complete } = response.unwrap_or_default();
            for id in group {
                let newest = Runs::from(runs.remove(*id).unwrap_or_default());
                if !self.judge_by_newest_runs(id, newest, is_complete, now) {
                    read_singly.push((*id).to_owned());
                }
            }
        }
        // Restore the order of urgency.
        read_singly.sort_by_key(|id| ids.iter().position(|ranked| ranked == id));
        read_singly.truncate(limit);
        read_singly
    }

    /// Judges a pipeline by its `newest` runs from a group's response, which `is_complete` if it omits no
    /// run. Returns `false`, and changes nothing, if the pipeline's own history must be read instead.
    fn judge_by_newest_runs(&mut self, id: &str, newest: Runs, is_complete: bool, now: UnixMillis) -> bool {
        let entry = self.entries.get_mut(id).expect("the IDs come from the entries");
        let is_open_and_omitted =
            |known: &Run| known.state == RunState::Open && newest.iter().all(|run| run.id != known.id);
        let has_all_open_runs = self.knows_open_runs && !entry.records.runs.iter().any(is_open_and_omitted);
        let has_enough_successes = newest.automatic_successes().count() >= SUCCESSES_NEEDED;
        let has_needed_runs = is_complete || (has_all_open_runs && has_enough_successes);

        let history = History { runs: newest, planned: entry.planned, ..History::default() };
        let judged = entry.clone().with_history(history, None, &self.memory.outages, now);
        // Only a pipeline's own history shows whether an overdue run was skipped on purpose.
        let is_overdue =
            !judged.definition.is_paused && judged.records.next_due.is_some_and(|due| due <= now);
        if !has_needed_runs || is_overdue {
            return false;
        }
        *entry = judged;
        true
    }
}
