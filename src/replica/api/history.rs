//! `GET /v1/history`: the timeline of the control loop, from the database or else from memory.
//!
//! Invariant: the response names every part of the requested period that the replica lacks.

use axum::{
    Json, Router,
    extract::{Query, State, rejection::QueryRejection},
    routing::get,
};
use serde::Deserialize;
use std::sync::Arc;

use super::{AgentApi, ApiError, OnCallSources, on_call::parse_cursor, why::check_name};
use quorate_api::{
    on_call::{HistoryPage, MAX_ITEMS_PER_PAGE},
    routes,
};
use quorate_documents::genesis::Genesis;
use quorate_explain::{HistoryEntry, HistoryFilter, text::format_date};
use quorate_store::{ArchiveReader, ConnectError};
use quorate_types::{CycleNumber, Millis, UnixMillis};

/// How far the database may lag behind agreed time before the response mentions it.
const TOLERATED_LAG: Millis = Millis::from_secs(60);

pub(super) fn router() -> Router<AgentApi> {
    Router::new().route(routes::HISTORY, get(get_history))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .get("/v1/history", "The timeline of findings, plans, requests and changes")
        .query_parameters::<HistoryQuery>()
        .json_response::<HistoryPage>(200, "One page, newest first")
        .error_responses(&[
            (400, "A parameter is unknown or malformed"),
            (404, "Neither the history nor the configuration has this target or policy"),
        ]);
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct HistoryQuery {
    /// The earliest agreed time, in Unix milliseconds.
    since: Option<UnixMillis>,
    /// The latest agreed time, in Unix milliseconds.
    until: Option<UnixMillis>,
    /// Return only entries about this target.
    target: Option<String>,
    /// Return only entries about this policy. A policy with `for_each` selects all its instances.
    policy: Option<String>,
    /// Return only entries about plans.
    plans: Option<bool>,
    /// Return only entries about plans with this sequence number.
    plan: Option<CycleNumber>,
    /// The value of `next` from the previous page.
    before: Option<String>,
    /// The maximum number of entries, at most 500.
    limit: Option<usize>,
}

/// Serves one page of history from the database. If there is none, or it cannot be read, this serves the
/// entries in memory. The response states which parts of the requested period are missing.
async fn get_history(
    State(api): State<AgentApi>,
    sources: OnCallSources,
    query: Result<Query<HistoryQuery>, QueryRejection>,
) -> Result<Json<HistoryPage>, ApiError> {
    let Query(HistoryQuery { since, until, target, policy, plans, plan, before, limit }) = query?;
    let before = before.as_deref().map(parse_cursor).transpose()?;
    let filter =
        HistoryFilter { since, until, target, policy, only_plans: plans.unwrap_or(false), plan, before };
    let limit = limit.unwrap_or(MAX_ITEMS_PER_PAGE).clamp(1, MAX_ITEMS_PER_PAGE);
    let now = sources.status.borrow().agreed_time_ms;

    let stored = match &sources.archive {
        Some(archive) => {
            read_stored(archive, &filter, limit, now).await.map_err(|_| "it cannot read its database")
        }
        None => Err("it has no database"),
    };
    let (entries, missing) = stored.unwrap_or_else(|cause| {
        let (entries, complete_since) = sources.recent.newest(&filter, limit);
        let mut missing = Vec::new();
        if since.unwrap_or_default() < complete_since {
            missing.push(format!("entries before {}, because {cause}", format_date(complete_since)));
        }
        (entries, missing)
    });
    let in_force = Arc::clone(&api.in_force.borrow());
    let is_first_page = before.is_none();
    if is_first_page {
        check_filter_names(&filter, &entries, &in_force.genesis)?;
    }
    let last_entry_of_full_page = entries.get(limit - 1);
    let next = last_entry_of_full_page.map(|last| format!("{}.{}", last.height.number(), last.ordinal));
    Ok(Json(HistoryPage { entries, next, missing }))
}

/// Rejects a mistyped target or policy in `filter`. A name is valid if it is in force, or if one of the
/// matching `entries` mentions it, because it may have been removed since.
fn check_filter_names(
    filter: &HistoryFilter,
    entries: &[HistoryEntry],
    genesis: &Genesis,
) -> Result<(), ApiError> {
    for name in filter.target.iter().chain(&filter.policy) {
        // An entry for all targets matches any name, but mentions none.
        let mentions_name = |entry: &HistoryEntry| {
            entry.targets.contains(name) || entry.policy_names().any(|policy| policy == name)
        };
        if !entries.iter().any(mentions_name) {
            check_name(genesis, name)?;
        }
    }
    Ok(())
}

/// Returns the stored entries, and describes each part of the requested period that the database lacks.
async fn read_stored(
    archive: &ArchiveReader,
    filter: &HistoryFilter,
    limit: usize,
    now: UnixMillis,
) -> Result<(Vec<HistoryEntry>, Vec<String>), ConnectError> {
    let entries = archive.fetch_history(filter, limit).await?;
    let recorded = archive.fetch_recorded_periods(now).await?;
    let since = filter.since.unwrap_or_default();
    let until = filter.until.unwrap_or(now);

    let mut missing = describe_gaps(&recorded.periods, since, until);

    if let Some(&(_, end)) = recorded.periods.last()
        && until.min(now).since(end) > TOLERATED_LAG
    {
        missing.push(format!("entries after {}, because its database is behind", format_date(end)));
    }

    // Findings expire with their windows, before other entries. Mention that only if the client has asked for
    // a start time and nothing else is missing.
    if filter.since.is_some()
        && missing.is_empty()
        && let Some(oldest) = recorded.oldest_window
        && since < oldest
    {
        missing.push(format!("findings before {}, the start of its oldest window", format_date(oldest)));
    }
    Ok((entries, missing))
}

/// Describes each gap before or between the `recorded` periods that overlaps the time from `since` to `until`.
fn describe_gaps(recorded: &[(UnixMillis, UnixMillis)], since: UnixMillis, until: UnixMillis) -> Vec<String> {
    let mut gaps = Vec::new();
    if let Some(&(first_start, _)) = recorded.first()
        && since < first_start
    {
        gaps.push(format!("some or all entries before {}", format_date(first_start)));
    }
    for (&(_, gap_start), &(gap_end, _)) in recorded.iter().zip(recorded.iter().skip(1)) {
        if since < gap_end && gap_start < until {
            gaps.push(format!("entries from {} to {}", format_date(gap_start), format_date(gap_end)));
        }
    }
    gaps
}
