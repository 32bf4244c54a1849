//! The checks of `quorate doctor` that compare the replicas' own reports.
//!
//! Invariant: a check that lacks its data is never reported as passed.

use std::{collections::BTreeMap, time::Duration};

use super::report::Report;
use crate::{Failure, common::connection::ClusterFlags};
use quorate_api::status::{NotReadyReason, StatusSnapshot, StoreState, TargetStatus};
use quorate_client::{
    OperatorClient, ReplicaClient, Round, access::Connection, files::read_root, served_genesis,
};
use quorate_documents::{
    genesis::{Genesis, format_truncated_names},
    root::VerifiedRoot,
};
use quorate_explain::text::{format_count, format_date, format_elapsed};
use quorate_runtime::{causes::error_chain, clock::wall_clock};
use quorate_types::Millis;

/// How long to wait for the replicas to agree on the root and the policies.
const TIMEOUT: Duration = Duration::from_secs(10);

/// How far a clock may be from the agreed time, beyond the delay with which that time advances.
const CLOCK_TOLERANCE: Millis = Millis::from_secs(5);

const EXPIRY_WARNING: Millis = Millis::from_secs(30 * 86_400);

pub(super) async fn check(flags: &ClusterFlags, report: &mut Report) {
    let connection = match flags.to_access().connect().await {
        Ok(connection) => connection,
        Err(error) => return report_failure("access", error.into(), report),
    };
    let statuses = fetch_statuses(&connection, report).await;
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
    let statuses: Vec<&StatusSnapshot> = statuses.iter().collect();
    check_replicas(&statuses, &root, report);
    check_operators(&statuses, &connection, (&root, &genesis), report);
    check_clocks(&statuses, &genesis, report);
    check_databases(&statuses, report);
    check_links(&statuses, report);
    check_telemetry(&statuses, &genesis, report);
    check_agents(&statuses, report);
    check_versions_and_expiry(&statuses, &root, report);
}

fn report_failure(area: &'static str, failure: Failure, report: &mut Report) {
    if let Failure::Told { error, next, .. } = failure {
        let next = next.unwrap_or_else(|| "check --root, --operator-key and the profile".to_owned());
        report.fail(area, format_args!("{error:#}; the cluster was not checked further"), next);
    }
}

async fn fetch_statuses(connection: &Connection, report: &mut Report) -> Vec<StatusSnapshot> {
    let round = Round::ask(connection.urls.iter().map(|url| {
        let replica = ReplicaClient::new(connection.client.clone(), url);
        async move { replica.status().await }
    }));
    let responses = round.gather(|_| None).await.into_iter().flatten();
    let next =
        "start that replica, open its port for this machine, and check that the root has its address and key";
    responses
        .filter_map(|response| {
            response.map_err(|error| report.fail("replicas", error_chain(&error), next)).ok()
        })
        .collect()
}

async fn fetch_configuration(
    flags: &ClusterFlags,
    connection: &Connection,
    client: &OperatorClient,
) -> Result<(VerifiedRoot, Genesis), Failure> {
    let roots = match (&connection.roots, &flags.access.root) {
        (Some(roots), _) => roots.clone(),
        (None, Some(path)) => client.fetch_root_chain(read_root(path)?).await,
        (None, None) => {
            client
                .fetch_root_chain(
                    client.fetch_first_root(|_, _| {}).await.map_err(Failure::operation_error)?.root,
                )
                .await
        }
    };
    let root = VerifiedRoot::clone(roots.newest_root());
    let served = client.with_extended_deadline(TIMEOUT).await_policies(&root, |_| true, |_, _| {}).await;
    Ok((root, served_genesis(&served.map_err(Failure::operation_error)?)?))
}

/// Returns each distinct text that `texts` gives, with the replicas that it applies to.
fn group(
    statuses: &[&StatusSnapshot],
    texts: impl Fn(&StatusSnapshot) -> Vec<String>,
) -> Vec<(String, String)> {
    let mut replicas: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for status in statuses {
        texts(status).into_iter().for_each(|text| replicas.entry(text).or_default().push(&status.replica));
    }
    replicas.into_iter().map(|(text, replicas)| (format_truncated_names(replicas), text)).collect()
}

fn check_replicas(statuses: &[&StatusSnapshot], root: &VerifiedRoot, report: &mut Report) {
    let committee = root.committee();
    let problems = |status: &StatusSnapshot| {
        let has_own_check =
            |reason| matches!(reason, NotReadyReason::ClockOff | NotReadyReason::StoreFailing);
        let not_ready = status
            .not_ready
            .iter()
            .filter(|cause| !has_own_check(cause.reason))
            .map(|cause| cause.detail.clone());
        let foreign =
            (status.cluster != committee.cluster()).then(|| "it belongs to another cluster".to_owned());
        let epoch = (status.epoch != committee.epoch())
            .then(|| format!("it is in epoch {}, not {}", status.epoch, committee.epoch()));
        not_ready
            .chain(foreign)
            .chain(epoch)
            .chain(status.alarms.iter().map(|alarm| format!("alarm: {}", alarm.detail)))
            .collect()
    };
    for (replicas, problem) in group(statuses, problems) {
        report.fail(
            "replicas",
            format_args!("{replicas}: {problem}"),
            "docs/runbooks.md has the steps for each cause",
        );
    }
    let count = statuses.len();
    let all = committee.size().replicas();
    report.otherwise_pass(
        "replicas",
        format_args!("{count} of {all} respond and are ready, in epoch {}", committee.epoch()),
    );
}

fn check_operators(
    statuses: &[&StatusSnapshot],
    connection: &Connection,
    (root, genesis): (&VerifiedRoot, &Genesis),
    report: &mut Report,
) {
    let operators = root.operators();
    let needed = root.committee().size().weak_quorum().min(statuses.len());
    let is_suspended =
        |name| statuses.iter().filter(|status| status.suspended.contains(name)).count() >= needed;
    let suspended =
        operators.iter().filter(|(_, operator)| is_suspended(&operator.name)).map(|(key, _)| key).collect();
    let uncontrolled =
        genesis.targets.iter().filter(|target| !operators.can_stop_and_resume(target, &suspended));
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
    match operators.find_by_key(key).filter(|_| !suspended.contains(&key)) {
        Some(me) => report.otherwise_pass(
            "operators",
            format_args!("you are {} of {}: {}", me.name, me.owner, operators.scope_of(key)),
        ),
        None => report.fail("operators", "your key is suspended, or is not an operator's key", add_one),
    }
}

fn check_clocks(statuses: &[&StatusSnapshot], genesis: &Genesis, report: &mut Report) {
    let next = "synchronize that machine's clock, for example with chrony";
    let off = |status: &StatusSnapshot| {
        status
            .not_ready
            .iter()
            .filter(|cause| cause.reason == NotReadyReason::ClockOff)
            .map(|cause| cause.detail.clone())
            .collect()
    };
    group(statuses, off)
        .iter()
        .for_each(|(replicas, detail)| report.fail("clock", format_args!("{replicas}: {detail}"), next));
    let mut times: Vec<_> = statuses
        .iter()
        .filter(|status| status.not_ready.is_empty() && status.agreed_time_ms.as_millis() > 0)
        .map(|status| status.agreed_time_ms)
        .collect();
    times.sort_unstable();
    let Some(agreed) = times.get(times.len() / 2) else {
        return report.warn(
            "clock",
            "not checked, because the replicas have no current agreed time",
            "run this again when they are ready",
        );
    };
    let now = wall_clock();
    let delay = genesis.parameters.window.plus(genesis.parameters.deadline);
    if agreed.since(now) > CLOCK_TOLERANCE {
        report.fail(
            "clock",
            format_args!("this machine is {} behind the cluster", format_elapsed(agreed.since(now))),
            next,
        );
    } else if now.since(*agreed) > delay.plus(CLOCK_TOLERANCE) {
        report.fail(
            "clock",
            format_args!("this machine is {} ahead of the cluster", format_elapsed(now.since(*agreed))),
            next,
        );
    }
    report.otherwise_pass("clock", "this machine and the replicas are close to the agreed time");
}

fn check_databases(statuses: &[&StatusSnapshot], report: &mut Report) {
    let failure = |status: &StatusSnapshot| match status.store.state {
        StoreState::Absent | StoreState::Storing => Vec::new(),
        state @ (StoreState::Connecting | StoreState::Trouble(_)) => {
            vec![status.store.failure.clone().unwrap_or_else(|| state.as_str().to_owned())]
        }
    };
    for (replicas, why) in group(statuses, failure) {
        report.fail(
            "database",
            format_args!("{replicas}: {why}"),
            "check Postgres and `database_url_file` there (docs/knowledge.md)",
        );
    }
    let names = format_truncated_names(
        statuses
            .iter()
            .filter(|status| status.store.state == StoreState::Absent)
            .map(|status| &status.replica),
    );
    if !names.is_empty() {
        let next = "set `database_url_file` in replica.toml, to keep the history and to use the dashboards";
        report.warn("database", format_args!("{names}: no database"), next);
    }
    report.otherwise_pass("database", "every replica that responds stores its history");
}

fn check_links(statuses: &[&StatusSnapshot], report: &mut Report) {
    let address = |of: &str| {
        let peer = statuses.iter().flat_map(|status| &status.peers).find(|peer| peer.replica == of);
        peer.map_or("its peer address", |peer| &peer.address).to_owned()
    };
    let mut blocked: BTreeMap<&str, std::collections::BTreeSet<&str>> = BTreeMap::new();
    for status in statuses {
        for peer in status.peers.iter().filter(|peer| !peer.connected) {
            let own = &status.replica;
            let other = &peer.replica;
            let (from, to) = if peer.only_outbound == Some(true) { (other, own) } else { (own, other) };
            blocked.entry(to).or_default().insert(from);
        }
    }
    for (to, from) in blocked {
        let detail =
            format_args!("{} cannot connect to {to} at {}", format_truncated_names(from), address(to));
        report.fail(
            "links",
            detail,
            format_args!("check that {to} runs and listens there, and open that port for the other replicas"),
        );
    }
    report.otherwise_pass(
        "links",
        "every replica that responds is connected to all others, in both directions",
    );
}

fn check_telemetry(statuses: &[&StatusSnapshot], genesis: &Genesis, report: &mut Report) {
    let named = genesis.named_sources();
    let missing = |status: &StatusSnapshot| {
        let has_series = |source| {
            status.sources.iter().any(|received| {
                received.source.as_ref() == Some(source) && received.series + received.unselected > 0
            })
        };
        let names = format_truncated_names(named.iter().filter(|source| !has_series(**source)));
        Vec::from_iter((!names.is_empty()).then_some(names))
    };
    for (replicas, sources) in group(statuses, missing) {
        let next = "check that the engine exports to a relay, and that a [[relay]] in `quorate policy show` lists the source, or that the relay's --to lists the replica";
        report.fail("telemetry", format_args!("{replicas}: no telemetry from {sources}"), next);
    }
    let losses = |status: &StatusSnapshot| {
        let losses = status.sources.iter().filter_map(|source| {
            source.unknown_silence_message().or_else(|| source.rejected_points_warning())
        });
        losses.take(2).collect()
    };
    for (replicas, loss) in group(statuses, losses) {
        report.warn(
            "telemetry",
            format_args!("{replicas}: {loss}"),
            "see docs/telemetry.md, \"Silence and data loss\"",
        );
    }
    match named.len() {
        0 => report.otherwise_pass("telemetry", "no policy names a source, so there is nothing to compare"),
        count => report.otherwise_pass(
            "telemetry",
            format_args!(
                "every replica that responds has series from the {} that policies name",
                format_count(count, "source")
            ),
        ),
    }
}

fn check_agents(statuses: &[&StatusSnapshot], report: &mut Report) {
    // An agent needs only f + 1 replicas, so it is missing only if no replica sees it.
    let everywhere = |has_problem: fn(&TargetStatus) -> bool| {
        let mut counts = BTreeMap::new();
        let targets = statuses.iter().flat_map(|status| &status.targets).filter(|target| has_problem(target));
        targets.for_each(|target| *counts.entry(&target.target).or_insert(0) += 1);
        format_truncated_names(
            counts.into_iter().filter(|(_, count)| *count >= statuses.len()).map(|(target, _)| target),
        )
    };
    let checks = [
        (
            "no agent serves",
            everywhere(|target| target.agent_silent_since_ms.is_some() || target.agent_asked_ms.is_none()),
        ),
        ("the agent cannot read", everywhere(|target| target.unreadable_since_ms.is_some())),
    ];
    for (problem, names) in checks.into_iter().filter(|(_, names)| !names.is_empty()) {
        report.fail(
            "agents",
            format_args!("{problem} {names}"),
            "start the agent, or run `quorate agent check` on its machine",
        );
    }
    report.otherwise_pass(
        "agents",
        format_args!("{} served", format_count(statuses[0].targets.len(), "target")),
    );
}

fn check_versions_and_expiry(statuses: &[&StatusSnapshot], root: &VerifiedRoot, report: &mut Report) {
    let own = env!("CARGO_PKG_VERSION");
    for (replicas, version) in
        group(statuses, |status| vec![status.version.clone()]).iter().filter(|(_, version)| version != own)
    {
        report.warn(
            "versions",
            format_args!("{replicas}: version {version}, but this program is {own}"),
            "finish the upgrade (docs/upgrade.md)",
        );
    }
    report.otherwise_pass("versions", format_args!("this program and the replicas are version {own}"));
    let soon = wall_clock().plus(EXPIRY_WARNING);
    let until = root.root().not_after;
    if until < soon {
        report.warn(
            "expiry",
            format_args!("the root expires on {}", format_date(until)),
            "renew it with `quorate cluster propose`",
        );
    }
    let expiring = |status: &StatusSnapshot| {
        let expiring = status.expires.iter().filter(|expiry| expiry.at_ms < soon && expiry.what != "root");
        expiring
            .take(3)
            .map(|expiry| format!("the {} expires on {}", expiry.what, format_date(expiry.at_ms)))
            .collect()
    };
    for (replicas, what) in group(statuses, expiring) {
        report.warn(
            "expiry",
            format_args!("{replicas}: {what}"),
            "replace it; the replica reloads the file by itself",
        );
    }
    report.otherwise_pass("expiry", "no root, certificate or token expires within 30 days");
}
