//! Shows that most pipelines are well from their newest runs, which one request reads for many of them.
//!
//! Invariant: a pipeline that this cannot clear stays unread, so a failed or crowded request costs only time.

use super::{
    Fleet, Progress, Stage,
    entry::Coverage,
    gather::{Deadline, gather},
};
use quorate_engines::reader::NewestRuns;
use quorate_pipelines::Run;
use quorate_runtime::clock::wall_clock;
use quorate_types::UnixMillis;

/// The number of pipelines in one request, in each round. A page has 100 runs or more, and a pipeline that is well usually
/// needs six. Later rounds take the pipelines that busier ones have crowded out.
const GROUP_SIZES: [usize; 4] = [16, 10, 8, 4];
/// The number of a pipeline's runs after which more of them would not clear it.
const DECISIVE_RUNS: usize = 10;

impl Fleet {
    /// Reads the newest runs of many pipelines in each request, and accepts those that are clearly well. The
    /// others stay unread, as do those that are not reached by `deadline`, so their histories are read later.
    pub(super) async fn screen(&mut self, deadline: Deadline, progress: &dyn Fn(Progress)) {
        let mut undecided = self.unread_by_frequency();
        let total = undecided.len();
        // Each round retries the undecided pipelines in smaller groups.
        for size in GROUP_SIZES {
            let ids = Vec::from_iter(undecided.iter().map(String::as_str));
            let now = wall_clock();
            let reads = ids.chunks(size).map(|group| self.reader.read_newest_runs(group, now));
            let on_done = |groups: usize| {
                let decided_earlier = total - ids.len();
                let done = (decided_earlier + groups * size).min(total);
                progress(Progress { stage: Stage::NewestRuns, done, total });
            };
            let pages = gather(deadline.limit(reads), on_done).await;
            let mut crowded_out = Vec::new();
            for (group, page) in ids.chunks(size).zip(pages) {
                // After a failed request, the group's histories are read one by one instead.
                let Ok(NewestRuns { mut runs, is_complete }) = page else { continue };
                for id in group {
                    let newest = runs.remove(*id).unwrap_or_default();
                    // With this many runs, a smaller group would not change the result.
                    let is_decisive = is_complete || newest.len() >= DECISIVE_RUNS;
                    let is_well = self.screen_pipeline(id, newest, is_complete, now);
                    if !is_well && !is_decisive {
                        // Busier pipelines filled the page, so try this one again in a smaller group.
                        crowded_out.push((*id).to_owned());
                    }
                }
            }
            undecided = crowded_out;
        }
    }

    /// Returns the IDs of the unread pipelines that can be screened. Those that run equally often are adjacent, so that
    /// none crowds the others in its group out of a page of runs.
    fn unread_by_frequency(&self) -> Vec<String> {
        // Only a history restores a failure that the engine has deleted, so such a pipeline is not screened.
        let entries = self.entries.values();
        let mut unread = Vec::from_iter(
            entries.filter(|entry| entry.needs_history() && entry.remembered_failure.is_none()),
        );
        unread.sort_by_cached_key(|entry| {
            (entry.definition.is_paused, entry.definition.schedule.as_deref().map(frequency_key))
        });
        unread.into_iter().map(|entry| entry.definition.id.clone()).collect()
    }

    /// Adds a pipeline's `newest` runs, which are all of them if `is_complete`. Accepts the pipeline if they show
    /// that it is well, and returns whether they do.
    fn screen_pipeline(&mut self, id: &str, newest: Vec<Run>, is_complete: bool, now: UnixMillis) -> bool {
        let entry = self.entries.get_mut(id).expect("the IDs come from the entries");
        // Runs from an earlier round are as new as these, so together they still have no gap.
        newest.into_iter().for_each(|run| entry.records.runs.insert(run));
        let coverage = if is_complete { Coverage::Complete } else { Coverage::NewestRuns };
        entry.accept_if_well(coverage, &self.memory.outages, now)
    }
}

/// Returns a text that is equal for schedules that differ only in their offset, such as `5 * * * *` and `20 * * * *`.
fn frequency_key(schedule: &str) -> String {
    let fields = Vec::from_iter(schedule.split_whitespace());
    // This is not a cron expression.
    if fields.len() < 5 {
        return schedule.to_owned();
    }
    // Keep a step such as `/15`, and drop all other numbers.
    let without_offset = |field: &&str| match field.split_once('/') {
        Some((_, step)) => format!("/{step} "),
        None => field.replace(|character: char| character.is_ascii_digit(), "") + " ",
    };
    fields.iter().map(without_offset).collect()
}
