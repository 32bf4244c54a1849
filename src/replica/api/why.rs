//! `GET /v1/why`: why a policy does not act, now or at an earlier time.
//!
//! Invariant: for a time at which nothing was recorded, the response is an error, never an older reason.

use axum::{
    Json, Router,
    extract::{Query, State, rejection::QueryRejection},
    routing::get,
};
use serde::Deserialize;
use std::sync::Arc;
use tokio::sync::oneshot;

use super::{AgentApi, ApiError, OnCallSources, Question};
use quorate_api::{
    on_call::{MAX_ITEMS_PER_PAGE, WhyPage},
    routes,
};
use quorate_documents::{
    genesis::Genesis,
    policy::{Policy, split_instance_name},
};
use quorate_explain::{Explanation, text::format_date};
use quorate_runtime::config_file::suggestion_suffix;
use quorate_store::RecordedPeriods;
use quorate_types::{Millis, UnixMillis};

/// The maximum length of a name for which similar names are suggested. The search takes time in proportion.
const MAX_SUGGESTED_BYTES: usize = 200;

/// How far the records may lag behind the requested time: this many windows, plus a margin.
const TOLERATED_LAG_WINDOWS: u64 = 3;
const TOLERATED_LAG_MARGIN: Millis = Millis::from_secs(5);

/// The number of recorded periods that an error lists.
const MAX_LISTED_PERIODS: usize = 3;

pub(super) fn router() -> Router<AgentApi> {
    Router::new().route(routes::WHY, get(get_why))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .get("/v1/why", "Why policies do not act, or how far their plans have come")
        .query_parameters::<WhyQuery>()
        .json_response::<WhyPage>(200, "One page. It is empty for a target without policies")
        .error_responses(&[
            (400, "A parameter is missing, unknown or malformed"),
            (404, "There is no such name, or nothing was recorded for that time"),
            (503, "The replica is busy, or cannot read its database"),
        ]);
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct WhyQuery {
    /// The name of a policy, a policy with `for_each`, or a target.
    name: String,
    /// The agreed time to explain, in Unix milliseconds. Defaults to the present.
    at: Option<UnixMillis>,
    /// The value of `next` from the previous page.
    after: Option<String>,
}

/// Serves one page of explanations for the policies that `name` selects. Those of the past come from the
/// database, and those of the present from the control task.
async fn get_why(
    State(api): State<AgentApi>,
    sources: OnCallSources,
    query: Result<Query<WhyQuery>, QueryRejection>,
) -> Result<Json<WhyPage>, ApiError> {
    let Query(WhyQuery { name, at, after }) = query?;
    let in_force = Arc::clone(&api.in_force.borrow());
    let after = after.unwrap_or_default();
    let genesis = &in_force.genesis;
    let explanations = match at {
        Some(at) => explain_past(&sources, genesis, &name, &after, at).await?,
        None => {
            check_name(genesis, &name)?;
            let selected =
                genesis.policies.iter().filter(|policy| is_selected(policy, &name) && policy.name > after);
            let mut names: Vec<&String> = selected.map(|policy| &policy.name).collect();
            names.sort_unstable();
            let policies = names.into_iter().take(MAX_ITEMS_PER_PAGE).cloned().collect();
            let (answer, answered) = oneshot::channel();
            let busy = |_| ApiError::Unavailable("this replica is busy; try again".to_owned());
            sources.questions.try_send(Question::Why { policies, answer }).map_err(busy)?;
            answered.await.map_err(|_| ApiError::Stopping)?
        }
    };
    // Only a full page has a next one.
    let next = explanations.get(MAX_ITEMS_PER_PAGE - 1).map(|last| last.policy.clone());
    Ok(Json(WhyPage { explanations, next }))
}

fn is_selected(policy: &Policy, name: &str) -> bool {
    policy.name == name
        || split_instance_name(&policy.name).is_some_and(|(template, _)| template == name)
        || policy.action.as_ref().is_some_and(|action| action.target.as_str() == name)
}

/// Checks that a policy, template or target in force has this name. Otherwise the error explains that it is
/// no member of a pattern that it fits, or suggests a similar name.
pub(super) fn check_name(genesis: &Genesis, name: &str) -> Result<(), ApiError> {
    let known = || {
        let policies = genesis.declarations().map(|(policy, _)| policy.name.as_str());
        policies.chain(genesis.present_targets().map(|(_, target)| target.id.as_str()))
    };
    if genesis.policy_index(name).is_some() || known().any(|known| known == name) {
        return Ok(());
    }
    // A name that fits a pattern is probably no typo, but an object that is not a member.
    if genesis.patterns().iter().any(|pattern| name.starts_with(pattern.prefix())) {
        return Err(ApiError::NotFound(format!(
            "{name:?} is not a member of a pattern now; `quorate status` shows the objects that cannot join, and \
             `quorate history` those that were retired"
        )));
    }
    // The search for similar names takes time in proportion to the name's length.
    let suggestion =
        if name.len() <= MAX_SUGGESTED_BYTES { suggestion_suffix(name, known()) } else { String::new() };
    Err(ApiError::NotFound(format!("no policy or target is named {name:?}{suggestion}")))
}

/// Reads one page of the explanations that were recorded for the policy or target `name` at the time `at`.
/// `after` is the last policy of the previous page, and is empty for the first page.
async fn explain_past(
    sources: &OnCallSources,
    genesis: &Genesis,
    name: &str,
    after: &str,
    at: UnixMillis,
) -> Result<Vec<Explanation>, ApiError> {
    let archive = sources.require_archive("an explanation of the past")?;
    let recorded = archive.fetch_recorded_periods(at).await?;
    check_recorded(&recorded, at, genesis.parameters.window)?;
    let explanations = archive.fetch_reasons(name, at, after, MAX_ITEMS_PER_PAGE).await?;
    // An empty first page is an error: the name is unknown, or nothing was recorded for it.
    let is_first_page = after.is_empty();
    if explanations.is_empty() && is_first_page {
        check_name(genesis, name)?;
        return Err(ApiError::NotFound(format!(
            "nothing was recorded for {name} at {}; it may have had no policy then",
            format_date(at)
        )));
    }
    Ok(explanations)
}

/// Checks that the control loop was running and being recorded at `at`. The error states what is available.
fn check_recorded(recorded: &RecordedPeriods, at: UnixMillis, window: Millis) -> Result<(), ApiError> {
    let oldest = recorded.oldest_window.unwrap_or_default();
    let tolerated_lag = window.times(TOLERATED_LAG_WINDOWS).plus(TOLERATED_LAG_MARGIN);
    // Reasons expire with their windows, so each period is cut off at the oldest stored window.
    let periods: Vec<(UnixMillis, UnixMillis)> = recorded
        .periods
        .iter()
        .map(|(since, until)| (oldest.max(*since), *until))
        .filter(|(since, until)| since < until)
        .collect();
    // Agreed time is a little behind the clock, so the newest period also covers the moments after its end.
    let newest_end = periods.last().map(|(_, until)| *until);
    let is_recorded = periods.iter().any(|&(since, until)| {
        let covered_until = if Some(until) == newest_end { until.plus(tolerated_lag) } else { until };
        (since..=covered_until).contains(&at)
    });
    let nothing = format!("nothing was recorded at {}", format_date(at));
    if !is_recorded {
        return Err(ApiError::NotFound(format!(
            "{nothing}; the records cover {}",
            describe_periods(&periods)
        )));
    }

    // Policies are evaluated only in windows with a quorum of reports, so after a longer gap the stored
    // reasons are out of date.
    match recorded.last_cycle {
        Some(cycle) if at.since(cycle) > tolerated_lag => Err(ApiError::NotFound(format!(
            "{nothing}: no window had a quorum of reports since {}",
            format_date(cycle)
        ))),
        Some(_) | None => Ok(()),
    }
}

/// Lists the newest periods as dates, newest first.
fn describe_periods(periods: &[(UnixMillis, UnixMillis)]) -> String {
    if periods.is_empty() {
        return "no time yet".to_owned();
    }
    let newest = periods.iter().rev().take(MAX_LISTED_PERIODS);
    let texts = newest.map(|(since, until)| format!("{} to {}", format_date(*since), format_date(*until)));
    Vec::from_iter(texts).join(", and ")
}

#[cfg(test)]
mod tests {
    use super::{ApiError, Millis, RecordedPeriods, UnixMillis, check_recorded};

    #[test]
    fn a_time_is_explained_only_if_cycles_were_recorded_then() {
        let minute = |minutes: u64| UnixMillis::new(minutes * 60_000);
        let check = |at, last_cycle| {
            let periods = vec![(minute(0), minute(20)), (minute(30), minute(60))];
            let recorded = RecordedPeriods {
                periods,
                oldest_window: Some(minute(10)),
                last_cycle: Some(minute(last_cycle)),
                has_gaps: true,
            };
            check_recorded(&recorded, minute(at), Millis::from_secs(10)).map_err(|error| {
                let ApiError::NotFound(text) = error else { panic!("{error:?}") };
                text
            })
        };
        for at in [10, 20, 45, 60] {
            assert_eq!(check(at, at), Ok(()), "{at}");
        }
        for at in [9, 21, 61] {
            assert!(
                check(at, at).unwrap_err().contains("the records cover 1970-01-01 00:30:00 UTC to"),
                "{at}"
            );
        }
        assert!(
            check(45, 40)
                .unwrap_err()
                .ends_with("no window had a quorum of reports since 1970-01-01 00:40:00 UTC")
        );
    }
}
