//! Tests when a policy without an action pages, as most starter policies do, if its gauge is noisy or has gaps.

use super::{
    bodies::{EngineRequest, ExportTimes},
    replica::ScenarioReplica,
    timeline::{START_TIME, ScenarioWindow, WINDOW},
};
use quorate_explain::problems::Severity;
use quorate_types::WindowIndex;

const POLICY: &str = "
[[policy]]
name = 'backlog'
series = { source = 'engine', name = 'backlog' }
statistic = 'last'
when = { above = 20, until = 5, for = '3m' }
page = true
";

/// Returns whether anything pages in each window of 25 minutes. `backlog` gives a window's sample, if it has one.
fn paging_windows(backlog: impl Fn(u32) -> Option<u32>) -> Vec<bool> {
    let mut replica = ScenarioReplica::new("policy.toml", POLICY, START_TIME);
    let pages_in = |at: ScenarioWindow| {
        let gauge = |name, value| ExportTimes::new(at).gauge(name, &[], value);
        let metrics =
            backlog(at.window).map(|value| gauge("backlog", value)).into_iter().chain([gauge("other", 1)]);
        let request = EngineRequest::otlp(&[("service.name", "engine")], "test", metrics.collect());
        assert_eq!(replica.receive(&request, at.time()), None);
        replica.close_window(WindowIndex::from_time(at.time(), WINDOW));
        replica.problems(at.time().plus(WINDOW)).iter().any(|problem| problem.severity == Severity::Page)
    };
    ScenarioWindow::all_windows([25, 0, 0]).map(pages_in).collect()
}

#[test]
fn one_bad_sample_does_not_complete_the_hold_time() {
    assert!(!paging_windows(|window| Some(if window == 10 { 25 } else { 6 })).contains(&true));
    assert!(!paging_windows(|window| Some(if window < 20 { 25 } else { 6 }))[20..].contains(&false));
}

#[test]
fn gaps_that_keep_restarting_the_hold_time_page() {
    assert!(!paging_windows(|window| (window % 20 < 10).then_some(80))[120..].contains(&false));
    assert!(!paging_windows(|window| (window % 20 < 10).then_some(0)).contains(&true));
}

#[test]
fn a_page_outlasts_lost_data_and_ends_with_an_observed_recovery() {
    let pages = paging_windows(|window| match window {
        ..30 | 60..90 => Some(80),
        30..60 | 90..120 => None,
        120.. => Some(0),
    });
    assert!(!pages[20..120].contains(&false) && !pages[122..].contains(&true), "{pages:?}");
}
