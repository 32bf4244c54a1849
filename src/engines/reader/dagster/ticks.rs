//! Finds since when a schedule or sensor has been failing, or has existed. Dagster lists ticks only newest first.
//!
//! Invariant: the start of a failure is searched once, and then kept until a tick works again.

use std::{collections::BTreeMap, sync::PoisonError};

use serde::Deserialize;
use serde_json::json;

use super::{DagsterReader, Names};
use crate::{
    RequestError,
    reader::{
        Definition,
        time::{from_seconds, to_seconds},
    },
};
use quorate_types::{Millis, UnixMillis};

/// How far to look back for ticks. Without a limit, Dagster sorts all ticks ever stored.
pub(super) const TICK_DAYS: u64 = 22;
/// The most searches for ticks in one request.
const SEARCHES_PER_QUERY: usize = 50;
/// The precision with which the start of a failure is found.
const PRECISION: Millis = Millis::from_secs(10);
/// The number of ages at which to look for a tick: 1 minute, 2 minutes, 4 minutes and so on. The last is 11
/// days, which is more than the seven days for which Dagster keeps skipped ticks.
const AGE_DOUBLINGS: u32 = 15;
const GOOD: &str = "[SUCCESS, SKIPPED]";
const FAILED: &str = "[FAILURE]";

/// A search for the newest tick with one of `statuses` in a period.
struct Search<'a> {
    names: Names<'a>,
    statuses: &'static str,
    after: UnixMillis,
    before: UnixMillis,
}

/// The start of a schedule's or sensor's failure.
#[derive(Clone, Copy, Debug)]
pub(super) struct FailureStart {
    at: UnixMillis,
    /// Whether `at` comes from a search of the ticks. If not, it is only the earliest failed tick that a poll
    /// happened to see, and the failure may be older.
    is_searched: bool,
}

#[derive(Deserialize)]
struct Found {
    #[serde(default)]
    ticks: Vec<Tick>,
}

#[derive(Deserialize)]
struct Tick {
    timestamp: f64,
}

pub(super) const fn oldest_tick_time(now: UnixMillis) -> UnixMillis {
    now.minus(Millis::from_secs(TICK_DAYS * 86_400))
}

/// Returns the search for a pipeline's last good tick before its newest failed tick, or `None` if its schedule
/// or sensor is not failing. The search goes back to the pipeline's creation, but at most [`TICK_DAYS`].
fn last_good_tick_search(pipeline: &Definition, now: UnixMillis) -> Option<Search<'_>> {
    let newest_failure = pipeline.trigger_failure.as_ref()?.since;
    // A search excludes the time `after`, so start 1 ms early to include a tick at the time of creation.
    let before_creation = pipeline.created.unwrap_or_default().minus(Millis::new(1));
    let after = oldest_tick_time(now).max(before_creation);
    Some(Search { names: Names::of(pipeline), statuses: GOOD, after, before: newest_failure })
}

impl DagsterReader {
    /// Moves `trigger_failure.since` of each failing schedule or sensor back to the start of its failure.
    ///
    /// The list of pipelines gives only a recent failed tick (evaluation). A sensor that has failed every 30
    /// seconds for a day would therefore always seem to have just failed. So this searches for the first
    /// failed tick in a row, and caches its time for the next poll. If the search fails, it uses the earliest
    /// time seen so far, and returns the error.
    pub(super) async fn date_failures(
        &self,
        pipelines: &mut [Definition],
        now: UnixMillis,
    ) -> Result<(), RequestError> {
        let earlier = self.failing_since.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let found = self.find_starts(pipelines, &earlier, now).await;
        let mut starts = BTreeMap::new();
        for Definition { id, trigger_failure, .. } in pipelines {
            let Some(failure) = trigger_failure else { continue };
            let known_start = match &found {
                Ok(found) => found.get(id).map(|at| FailureStart { at: *at, is_searched: true }),
                Err(_) => earlier.get(id).copied(),
            };
            // Without either, only the newest failed tick is known, and a later call must still search.
            let start = known_start.unwrap_or(FailureStart { at: failure.since, is_searched: false });
            failure.since = failure.since.min(start.at);
            starts.insert(id.clone(), FailureStart { at: failure.since, ..start });
        }
        *self.failing_since.lock().unwrap_or_else(PoisonError::into_inner) = starts;
        found.map(drop)
    }

    /// Returns the time of the first failed tick in a row, by the ID of each pipeline whose schedule or
    /// sensor fails. `earlier` has the results of the previous search.
    async fn find_starts(
        &self,
        pipelines: &[Definition],
        earlier: &BTreeMap<String, FailureStart>,
        now: UnixMillis,
    ) -> Result<BTreeMap<String, UnixMillis>, RequestError> {
        let searches =
            Vec::from_iter(pipelines.iter().filter_map(|pipeline| last_good_tick_search(pipeline, now)));
        let last_good = self.search(&searches).await?;

        // Reuse the earlier result, or bisect the time since the last good tick for the first failure.
        let mut starts = BTreeMap::new();
        // In each of these periods, the tick at `before` has failed, and none up to `after` has.
        let mut periods = Vec::new();
        for (search, good) in searches.into_iter().zip(last_good) {
            let id = search.names.id();
            let failing_after = good.unwrap_or(search.after);
            // The search covers only the last `TICK_DAYS` days, and a cached start may be older than that. It
            // stays valid as long as the search finds no good tick.
            let fails_in_whole_lookback = good.is_none() && search.after == oldest_tick_time(now);
            if let Some(start) = earlier.get(&id)
                && start.is_searched
                && (failing_after < start.at || fails_in_whole_lookback)
            {
                // No tick has worked since that start, so this is still the same failure.
                starts.insert(id, start.at);
            } else {
                periods.push(Search { statuses: FAILED, after: failing_after, ..search });
            }
        }
        starts.extend(self.bisect_failures(periods).await?);
        Ok(starts)
    }

    /// Returns the time of the first failed tick in each period, to within `PRECISION`, by pipeline ID. Each
    /// period must end with a failed tick. All periods are bisected together, so that each step takes one
    /// search.
    async fn bisect_failures(
        &self,
        mut periods: Vec<Search<'_>>,
    ) -> Result<BTreeMap<String, UnixMillis>, RequestError> {
        let mut starts = BTreeMap::new();
        while !periods.is_empty() {
            let mut first_halves = Vec::new();
            for period in &periods {
                let half_length = Millis::new(period.before.since(period.after).as_millis() / 2);
                first_halves.push(Search { before: period.after.plus(half_length), ..*period });
            }
            let failed_ticks = self.search(&first_halves).await?;
            for (index, period) in periods.iter_mut().enumerate() {
                let midpoint = first_halves[index].before;
                match failed_ticks[index] {
                    // The first half has a failure. The cap halves the period whatever time the server
                    // returns, so that the loop ends.
                    Some(failed) => period.before = failed.min(midpoint),
                    // The first half has no failure. Overlap by a millisecond, so as not to skip a tick at
                    // the midpoint.
                    None => period.after = midpoint.minus(Millis::new(1)),
                }
                starts.insert(period.names.id(), period.before);
            }
            periods.retain(|period| period.before.since(period.after) > PRECISION);
        }
        Ok(starts)
    }

    /// Estimates since when a sensor has existed, by looking for a good tick older than 1 minute, 2 minutes,
    /// 4 minutes and so on. The result is at least half as old as its oldest such tick, or is `now` if it has
    /// none.
    pub(super) async fn find_sign_of_life(
        &self,
        pipeline: &Definition,
        now: UnixMillis,
    ) -> Result<Option<UnixMillis>, RequestError> {
        let to_search = |doublings| {
            let age_minutes = 2_u64.pow(doublings);
            let before = now.minus(Millis::from_secs(age_minutes * 60));
            Search { names: Names::of(pipeline), statuses: GOOD, after: oldest_tick_time(now), before }
        };
        let found = self.search(&Vec::from_iter((0..AGE_DOUBLINGS).map(to_search))).await?;
        Ok(found.into_iter().flatten().min().or(Some(now)))
    }

    /// Returns the time of the newest matching tick for each search, in order. Searches are batched into
    /// GraphQL queries under the aliases `s0`, `s1` and so on.
    async fn search(&self, searches: &[Search<'_>]) -> Result<Vec<Option<UnixMillis>>, RequestError> {
        let mut times = Vec::new();
        for group in searches.chunks(SEARCHES_PER_QUERY) {
            let mut parameters = Vec::new();
            let mut fields = Vec::new();
            let mut variables = json!({});
            for (index, Search { names, statuses, after, before }) in group.iter().enumerate() {
                let [after, before] = [*after, *before].map(to_seconds);
                parameters.push(format!("$s{index}: InstigationSelector!"));
                fields.push(format!(
                    "s{index}: instigationStateOrError(instigationSelector: $s{index}) {{ ... on InstigationState {{
                       ticks(limit: 1, statuses: {statuses}, afterTimestamp: {after:.3}, beforeTimestamp: {before:.3}) {{ timestamp }} }} }}"
                ));
                variables[format!("s{index}")] = names.selector();
            }
            let query = format!("query ({}) {{ {} }}", parameters.join(", "), fields.join(" "));
            let found: BTreeMap<String, Found> = self.query(&query, variables).await?;
            let newest =
                |index| Some(from_seconds(found.get(&format!("s{index}"))?.ticks.first()?.timestamp));
            times.extend((0..group.len()).map(newest));
        }
        Ok(times)
    }
}
