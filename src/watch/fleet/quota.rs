//! Reads many histories with few requests, from an engine whose rate limit the watcher shares.
//!
//! Invariant: a group's page stands for a history only if it has all the runs that the rule needs.

use super::{Fleet, gather::gather};
use quorate_engines::reader::{History, NewestRuns};
use quorate_pipelines::{RunState, Runs, SUCCESSES_NEEDED};
use quorate_runtime::clock::wall_clock;

/// The number of pipelines in one request. A page of 200 has 40 runs of each.
const GROUP_SIZE: usize = 5;

impl Fleet {
    /// Reduces `ids` to at most `limit` pipelines whose histories must be read one by one. If there are more,
    /// it first reads them in groups, in at most `limit` requests. Any that remain wait for later polls.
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
                let entry = self.entries.get_mut(*id).expect("the IDs come from the entries");
                let newest = Runs::from(runs.remove(*id).unwrap_or_default());
                let mut open = entry.records.runs.iter().filter(|run| run.state == RunState::Open);
                let has_all_open_runs =
                    self.knows_open_runs && open.all(|open| newest.iter().any(|run| run.id == open.id));
                let has_needed_runs = is_complete
                    || (has_all_open_runs && newest.automatic_successes().count() >= SUCCESSES_NEEDED);
                let history = History { runs: newest, planned: entry.planned, ..History::default() };
                let judged = entry.clone().with_history(history, None, &self.memory.outages, now);
                // Only a pipeline's own history shows whether an overdue run was skipped on purpose.
                let is_overdue =
                    !judged.definition.is_paused && judged.records.next_due.is_some_and(|due| due <= now);
                if has_needed_runs && !is_overdue {
                    *entry = judged;
                } else {
                    read_singly.push((*id).to_owned());
                }
            }
        }
        // Restore the order of urgency.
        read_singly.sort_by_key(|id| ids.iter().position(|ranked| ranked == id));
        read_singly.truncate(limit);
        read_singly
    }
}
