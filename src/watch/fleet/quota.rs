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
    /// Reads groups of these pipelines if there are more than `limit`, in at most that many requests. Returns at most
    /// `limit` of the others, to be read by themselves. The rest wait for later polls.
    pub(super) async fn read_within_quota(&mut self, mut ids: Vec<String>, limit: usize) -> Vec<String> {
        // A page must never wait for the reads of many warnings.
        ids.sort_by_cached_key(|id| self.entries[id].rank_for_reading(&self.memory.outages, self.listed_at));
        if ids.len() <= limit {
            return ids;
        }
        let mut chosen = Vec::from_iter(ids.iter().take(limit * GROUP_SIZE).map(String::as_str));
        // Pipelines that run equally often share a page evenly.
        chosen.sort_by_key(|id| &self.entries[*id].definition.schedule);
        let now = wall_clock();
        let pages =
            gather(chosen.chunks(GROUP_SIZE).map(|group| self.reader.read_newest_runs(group, now)), |_| ())
                .await;
        let mut others = Vec::new();
        for (group, page) in chosen.chunks(GROUP_SIZE).zip(pages) {
            let NewestRuns { mut runs, is_complete } = page.unwrap_or_default();
            for id in group {
                let entry = self.entries.get_mut(*id).expect("the IDs come from the entries");
                let newest = Runs::from(runs.remove(*id).unwrap_or_default());
                let mut open = entry.records.runs.iter().filter(|run| run.state == RunState::Open);
                let has_open_runs =
                    self.knows_open_runs && open.all(|open| newest.iter().any(|run| run.id == open.id));
                let is_enough = is_complete
                    || (has_open_runs && newest.automatic_successes().count() >= SUCCESSES_NEEDED);
                let history = History { runs: newest, planned: entry.planned, ..History::default() };
                let read = entry.clone().with_history(history, None, &self.memory.outages, now);
                // Only its own history shows whether a run was skipped on purpose.
                if is_enough
                    && (read.definition.is_paused || read.records.next_due.is_none_or(|due| due > now))
                {
                    *entry = read;
                } else {
                    others.push((*id).to_owned());
                }
            }
        }
        others.sort_by_key(|id| ids.iter().position(|ranked| ranked == id));
        others.truncate(limit);
        others
    }
}
