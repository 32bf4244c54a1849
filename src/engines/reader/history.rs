//! Reads the part of a pipeline's history that the rule needs, from an engine that lists runs newest first.
//!
//! Invariant: the number of requests is bounded, however many runs have failed since the last success.

use super::{Definition, History};
use crate::RequestError;
use quorate_pipelines::{Run, RunState, Runs, SUCCESSES_NEEDED};
use quorate_types::UnixMillis;

/// The most records to search for successes. If a pipeline has failed more often, its problem dates from the oldest of them.
const MAX_SEARCHED_RECORDS: usize = 400;
/// The most records to read for a past period, which is a month of a pipeline that runs every minute.
const MAX_PERIOD_RECORDS: usize = 50_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Selection {
    All,
    Successes,
    Open,
}

/// The records of one pipeline's runs. A run that was retried can have several.
pub(super) trait RunPages {
    type Record;

    /// Returns the records from `cursor` on, and the cursor of the next page unless this is the last.
    async fn read_page(
        &self,
        selection: Selection,
        cursor: Option<String>,
    ) -> Result<(Vec<Self::Record>, Option<String>), RequestError>;

    /// Translates records, which can repeat.
    fn to_runs(&self, records: &[Self::Record]) -> Runs;

    /// Returns a due time after which these first pages have every run, if the list is not ordered by due time.
    fn complete_after(&self, _records: &[Self::Record]) -> Option<UnixMillis> {
        None
    }
}

/// Where paging through a list has stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    EndOfList,
    Enough,
    Limit,
}

/// Reads a pipeline's newest runs, and then the older successes and open runs that a verdict needs. Returns
/// the history, and the engine's records from which it was translated. `known` has the runs from the previous
/// read, if there was one. With `since`, it reads enough to judge every time from then on.
pub(super) async fn read_history<P: RunPages>(
    pages: &P,
    pipeline: &Definition,
    known: Option<&Runs>,
    since: Option<UnixMillis>,
) -> Result<(History, Vec<P::Record>), RequestError> {
    // Enough runs are needed from before `start`. Without a past period, every run counts as before it.
    let start = since.unwrap_or(UnixMillis::new(u64::MAX));
    let limit = if since.is_some() { MAX_PERIOD_RECORDS } else { MAX_SEARCHED_RECORDS };
    let is_enough = |runs: &Runs| has_enough_runs_before(pipeline, runs, start);
    let mut records = Vec::new();
    let stop = read_pages(pages, Selection::All, limit, is_enough, &mut records).await?;
    let newest = pages.to_runs(&records);
    let mut history = History::default();
    if stop == Stop::Limit {
        // The read was cut short. Record whether it has missed the newest success, or the start of the
        // period.
        history.omits_owed_runs = newest.automatic_successes().next().is_none();
        history.period_cut_at = newest.iter().next().map(|oldest| oldest.due).filter(|due| *due > start);
    }
    let lacks_success = newest.iter().all(|run| run.succeeded_at().is_none());
    let needs_older_successes = match stop {
        Stop::Limit => true,
        Stop::Enough => lacks_success,
        Stop::EndOfList => false,
    };
    if needs_older_successes {
        let one_page_is_enough = |_: &Runs| true;
        let limit_for_one_page = 0; // The first page is always read.
        read_pages(pages, Selection::Successes, limit_for_one_page, one_page_is_enough, &mut records).await?;
    }
    // An old run that is stuck matters too. Without `known`, nothing rules one out.
    let is_unseen = |run: &Run| run.state == RunState::Open && newest.iter().all(|seen| seen.id != run.id);
    let may_have_unseen_open_run = || known.is_none_or(|known| known.iter().any(is_unseen));
    if stop != Stop::EndOfList && may_have_unseen_open_run() {
        let never_enough = |_: &Runs| false;
        read_pages(pages, Selection::Open, MAX_SEARCHED_RECORDS, never_enough, &mut records).await?;
    }
    history.runs = pages.to_runs(&records);
    Ok((history, records))
}

/// Returns whether `runs` reach back far enough to judge the pipeline from `start` on.
fn has_enough_runs_before(pipeline: &Definition, runs: &Runs, start: UnixMillis) -> bool {
    // Without a schedule, a page of manual runs shows that people start this pipeline, so one earlier run suffices.
    let is_manual = pipeline.schedule.is_none() && runs.automatic().next().is_none();
    if is_manual && runs.iter().any(|run| run.due < start) {
        return true;
    }
    runs.automatic_successes().filter(|run| run.due < start).count() >= SUCCESSES_NEEDED
}

/// Adds pages to `records`, at least one, until there are enough runs or it has added `limit` records.
async fn read_pages<P: RunPages>(
    pages: &P,
    selection: Selection,
    limit: usize,
    is_enough: impl Fn(&Runs) -> bool,
    records: &mut Vec<P::Record>,
) -> Result<Stop, RequestError> {
    let mut cursor = None;
    let mut added = 0;
    let mut added_at_last_check = 0;
    loop {
        let (page, next) = pages.read_page(selection, cursor).await?;
        // An empty page counts too, so that a list without an end stops.
        added += page.len().max(1);
        records.extend(page);
        cursor = next;
        if cursor.is_none() {
            return Ok(Stop::EndOfList);
        }
        // Each check translates all records, so check again only once they have grown by a quarter.
        let has_grown_by_a_quarter = added - added_at_last_check > added_at_last_check / 4;
        if added >= limit || has_grown_by_a_quarter {
            added_at_last_check = added;
            if is_enough(&runs_without_gaps(pages, records)) {
                return Ok(Stop::Enough);
            }
        }
        if added >= limit {
            return Ok(Stop::Limit);
        }
    }
}

/// Translates `records` into runs. If the list is not ordered by due time, it omits the older runs, between which
/// others may still be missing.
fn runs_without_gaps<P: RunPages>(pages: &P, records: &[P::Record]) -> Runs {
    let mut runs = pages.to_runs(records);
    if let Some(complete_after) = pages.complete_after(records) {
        runs.retain(|run| run.due > complete_after);
    }
    runs
}
