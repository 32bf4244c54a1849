//! The checks of `quorate doctor` that need the cluster: its list of problems, and how this machine and the
//! configuration fit it.
//!
//! Invariant: a check that lacks its data is never reported as passed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::report::Report;
use crate::{
    Failure,
    common::connection::{ClusterFlags, accept_any},
};
use quorate_api::status::{ServiceLevel, StatusSnapshot, StoreState};
use quorate_client::{
    OperatorClient, access::Connection, files::read_root, health::Health, served_genesis,
    status::fetch_all_statuses,
};
use quorate_documents::{
    genesis::{Genesis, format_truncated_names},
    policy::PolicyMode,
    root::VerifiedRoot,
};
use quorate_explain::{
    problems::{Area, Severity},
    text::format_elapsed,
};
use quorate_runtime::clock::wall_clock;
use quorate_types::{Millis, UnixMillis};

/// How long to wait for the replicas to agree on the root and the policies.
const TIMEOUT: Duration = Duration::from_secs(10);

/// How far a clock may be from the agreed time, beyond the delay with which that time advances.
const CLOCK_TOLERANCE: Millis = Millis::from_secs(5);

/// The number of consequences and details that are shown for each cause.
const MAX_DETAILS: usize = 5;

/// Runs all checks that need the cluster. It stops at the first step without which the rest cannot run.
pub(super) async fn check(flags: &ClusterFlags, report: &mut Report) {
    let connection = match flags.to_access().connect().await {
        Ok(connection) => connection,
        Err(error) => return report_failure("access", error.into(), report),
    };
    let lines = fetch_all_statuses(&connection.client, &connection.urls).await;
    let health = Health::assess(&lines);
    report_problems(&health, report);
    let statuses = Vec::from_iter(lines.iter().filter_map(|line| line.response.as_ref().ok()));
    if statuses.is_empty() {
        return report.warn(
            "cluster",
            "no replica responds, so the other checks were skipped",
            "fix the failures above",
        );
    }

    let client = OperatorClient::new(connection.client.clone(), &connection.urls, TIMEOUT);
    let (root, genesis) = match fetch_configuration(flags, &connection, &client).await {
        Ok(configuration) => configuration,
        Err(failure) => return report_failure("cluster", failure, report),
    };
    check_membership(&statuses, &root, report);
    check_operators(&statuses, &connection, &root, &genesis, report);
    check_clock(&statuses, &health, &genesis, report);
    check_setup(&statuses, &genesis, report);
    pass_areas_without_problems(&statuses, &health, report);
}

/// Reports as passed each area that the replicas can assess, and in which they list nothing worse than a
/// note. An area gets no result if its data is not current, or, for links, if any replica sees a broken one.
fn pass_areas_without_problems(statuses: &[&StatusSnapshot], health: &Health, report: &mut Report) {
    for area in [Area::Database, Area::Links, Area::Telemetry, Area::Agents, Area::Policies, Area::Expiry] {
        // The cluster is holding while nothing new is certified. It then has no current data on these areas.
        let lacks_current_data = health.level == ServiceLevel::Holding
            && matches!(area, Area::Telemetry | Area::Agents | Area::Policies);
        // A link that fails in one direction is seen by only one replica, too few for a confirmed problem.
        let has_broken_link = area == Area::Links
            && statuses.iter().flat_map(|status| &status.peers).any(|peer| !peer.connected);
        if lacks_current_data || has_broken_link {
            continue;
        }
        // A problem that follows from another is printed under its cause's area. Its own area may therefore
        // have no result yet, and must still not pass.
        let has_problem =
            health.iter().any(|problem| problem.kind.area() == area && problem.severity != Severity::Note);
        if !has_problem {
            report.otherwise_pass(area.into(), "the replicas list no problem");
        }
    }
}

/// Adds one result for each root cause among the replicas' problems: a failure if the cause or one of its
/// consequences reduces the service level, a warning for a warning, and otherwise a pass.
fn report_problems(health: &Health, report: &mut Report) {
    for line in health.lines(wall_clock()) {
        let cause = line.cause();
        let details = line.details.iter().take(MAX_DETAILS).map(|detail| format!("; {detail}"));
        let text = format!("{}{}", line.headline, String::from_iter(details));
        // The levels are ordered from best to worst.
        let reduces_service = line.problems.iter().any(|problem| problem.level() > ServiceLevel::Full);
        if reduces_service {
            report.fail(cause.kind.area().into(), text, &line.next);
        } else if line.severity == Severity::Warning {
            report.warn(cause.kind.area().into(), text, &line.next);
        } else {
            report.pass(cause.kind.area().into(), text);
        }
    }
}

/// Checks that every replica that responds is in the root's cluster and epoch.
fn check_membership(statuses: &[&StatusSnapshot], root: &VerifiedRoot, report: &mut Report) {
    let committee = root.committee();
    let differences = |status: &StatusSnapshot| {
        let mut found = Vec::new();
        if status.cluster != committee.cluster() {
            found.push("it belongs to another cluster".to_owned());
        }
        if status.epoch != committee.epoch() {
            found.push(format!("it is in epoch {}, not {}", status.epoch, committee.epoch()));
        }
        found
    };
    for (replicas, difference) in group_replicas_by_text(statuses, differences) {
        report.fail(
            "replicas",
            format_args!("{replicas}: {difference}"),
            "docs/runbooks.md has the steps for each cause",
        );
    }
    let all = committee.size().replicas();
    report.otherwise_pass(
        "replicas",
        format_args!("{} of {all} respond, in epoch {}", statuses.len(), committee.epoch()),
    );
}

/// Looks for signs of an unfinished setup or upgrade: replicas without a database, targets whose agent has
/// never connected, and mixed versions.
fn check_setup(statuses: &[&StatusSnapshot], genesis: &Genesis, report: &mut Report) {
    check_databases(statuses, report);
    check_agents_have_connected(statuses, genesis, report);
    check_versions(statuses, report);
}

fn check_databases(statuses: &[&StatusSnapshot], report: &mut Report) {
    let without_database = statuses.iter().filter(|status| status.store.state == StoreState::Absent);
    let names = format_truncated_names(without_database.map(|status| &status.replica));
    if !names.is_empty() {
        let next = "set `database_url_file` in replica.toml, to keep the history and to use the dashboards";
        report.warn("database", format_args!("{names}: no database"), next);
    }
}

/// Reports a failure for the targets in act mode whose agent has never connected. The replicas themselves
/// report a silent agent only after a minute.
fn check_agents_have_connected(statuses: &[&StatusSnapshot], genesis: &Genesis, report: &mut Report) {
    // These targets need no failure here, because their agent has connected or they are reported already.
    let mut accounted_for = BTreeSet::new();
    for row in statuses.iter().flat_map(|status| &status.targets) {
        let has_connected = row.agent_asked_ms.is_some();
        let is_listed_as_problem = row.agent_silent_since_ms.is_some() || !row.stopped_by.is_empty();
        if has_connected || is_listed_as_problem {
            accounted_for.insert(&row.target);
        }
    }
    let acting =
        genesis.present_targets().map(|(_, target)| target).filter(|target| target.mode == PolicyMode::Act);
    let without_agent = acting.map(|target| &target.id).filter(|target| !accounted_for.contains(target));
    let names = format_truncated_names(without_agent);
    if !names.is_empty() {
        let next = "start the agent, or run `quorate agent check` on its machine";
        report.fail("agents", format_args!("no agent has connected for {names} yet"), next);
    }
}

/// Warns about the replicas whose version differs from this program's.
fn check_versions(statuses: &[&StatusSnapshot], report: &mut Report) {
    let own_version = env!("CARGO_PKG_VERSION");
    let other_version = |status: &StatusSnapshot| {
        if status.version == own_version { Vec::new() } else { vec![status.version.clone()] }
    };
    for (replicas, version) in group_replicas_by_text(statuses, other_version) {
        let detail = format_args!("{replicas}: version {version}, but this program is {own_version}");
        report.warn("versions", detail, "finish the upgrade (docs/upgrade.md)");
    }
    report
        .otherwise_pass("versions", format_args!("this program and the replicas are version {own_version}"));
}

fn report_failure(area: &'static str, failure: Failure, report: &mut Report) {
    if let Failure::Told { error, next, .. } = failure {
        let next = next.unwrap_or_else(|| "check --root, --operator-key and the profile".to_owned());
        report.fail(area, format_args!("{error:#}; the cluster was not checked further"), next);
    }
}

/// Fetches the newest root, and the policies in force with the members of their patterns.
async fn fetch_configuration(
    flags: &ClusterFlags,
    connection: &Connection,
    client: &OperatorClient,
) -> Result<(VerifiedRoot, Genesis), Failure> {
    let ignore_progress = |_: &str, _: &_| {};
    let roots = match (&connection.roots, &flags.access.root) {
        (Some(roots), _) => roots.clone(),
        (None, Some(path)) => client.fetch_root_chain(read_root(path)?).await,
        // No root is pinned, so the replicas' first root is the starting point.
        (None, None) => {
            let first = client.fetch_first_root(ignore_progress).await.map_err(Failure::operation_error)?;
            client.fetch_root_chain(first.root).await
        }
    };
    let root = VerifiedRoot::clone(roots.newest_root());
    // Each request gets a new deadline, because one replica that is down can use up the previous one.
    let served =
        client.with_extended_deadline(TIMEOUT).await_policies(&root, accept_any, ignore_progress).await;
    let signed = served_genesis(&served.map_err(Failure::operation_error)?)?;
    let genesis = client.with_extended_deadline(TIMEOUT).with_members(signed, &root).await;
    Ok((root, genesis.map_err(Failure::operation_error)?))
}

/// Groups the replicas by the texts that `texts` returns for their statuses. Returns one pair for each
/// distinct text, such as `("r0, r2", "it belongs to another cluster")`.
fn group_replicas_by_text(
    statuses: &[&StatusSnapshot],
    texts: impl Fn(&StatusSnapshot) -> Vec<String>,
) -> Vec<(String, String)> {
    let mut replicas: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for status in statuses {
        for text in texts(status) {
            replicas.entry(text).or_default().push(&status.replica);
        }
    }
    replicas.into_iter().map(|(text, replicas)| (format_truncated_names(replicas), text)).collect()
}

/// Checks that every target has an operator who can stop and resume it, and that the user's key, if given, is
/// an active operator's.
fn check_operators(
    statuses: &[&StatusSnapshot],
    connection: &Connection,
    root: &VerifiedRoot,
    genesis: &Genesis,
    report: &mut Report,
) {
    let operators = root.operators();
    // A suspension counts if f + 1 replicas report it, so that one of them is honest. If fewer respond, all
    // of them must report it.
    let needed = root.committee().size().weak_quorum().min(statuses.len());
    let is_suspended =
        |name| statuses.iter().filter(|status| status.suspended.contains(name)).count() >= needed;
    let suspended_keys =
        operators.iter().filter(|(_, operator)| is_suspended(&operator.name)).map(|(key, _)| key).collect();
    let uncontrolled =
        genesis.targets.iter().filter(|target| !operators.can_stop_and_resume(target, &suspended_keys));
    let names = format_truncated_names(uncontrolled.map(|target| &target.id));
    let add_one = "add an operator with the next root (docs/deploy.md)";
    if !names.is_empty() {
        report.fail(
            "operators",
            format_args!("no operator of the owner can stop and resume {names}"),
            add_one,
        );
    }

    let Some(key) = connection.signer.as_ref().map(|signer| signer.public().id()) else {
        return report.otherwise_pass("operators", "every target has an operator who can stop and resume it");
    };
    match operators.find_by_key(key) {
        Some(me) if !suspended_keys.contains(&key) => report.otherwise_pass(
            "operators",
            format_args!("you are {} of {}: {}", me.name, me.owner, operators.scope_of(key)),
        ),
        Some(_) | None => {
            report.fail("operators", "your key is suspended, or is not an operator's key", add_one);
        }
    }
}

/// Compares this machine's clock with the agreed time, which is current only while the loop runs.
fn check_clock(statuses: &[&StatusSnapshot], health: &Health, genesis: &Genesis, report: &mut Report) {
    let next = "synchronize this machine's clock, for example with chrony";
    let Some(agreed) = current_agreed_time(statuses, health) else {
        return report.warn(
            "clock",
            "not checked, because the replicas have no current agreed time",
            "run this again when they are ready",
        );
    };
    let now = wall_clock();
    // The agreed time advances once per window, so even a correct clock is ahead of it by up to this much.
    let delay = genesis.parameters.window.plus(genesis.parameters.deadline);
    if agreed.since(now) > CLOCK_TOLERANCE {
        report.fail(
            "clock",
            format_args!("this machine is {} behind the cluster", format_elapsed(agreed.since(now))),
            next,
        );
    } else if now.since(agreed) > delay.plus(CLOCK_TOLERANCE) {
        report.fail(
            "clock",
            format_args!("this machine is {} ahead of the cluster", format_elapsed(now.since(agreed))),
            next,
        );
    }
    report.otherwise_pass("clock", "this machine and the replicas are close to the agreed time");
}

/// Returns the median agreed time of the replicas that are ready, or `None` if they have no current one.
fn current_agreed_time(statuses: &[&StatusSnapshot], health: &Health) -> Option<UnixMillis> {
    if health.level == ServiceLevel::Holding {
        return None; // Nothing new is certified, so the agreed time may be old.
    }
    // A replica has no agreed time, shown as 0, before the first reports.
    let mut times: Vec<_> = statuses
        .iter()
        .filter(|status| status.not_ready.is_empty() && status.agreed_time_ms.as_millis() > 0)
        .map(|status| status.agreed_time_ms)
        .collect();
    times.sort_unstable();
    times.get(times.len() / 2).copied()
}
