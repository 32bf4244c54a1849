//! `quorate status`: shows the status of all replicas side by side.
//!
//! Status responses are unsigned, so they are only displayed and never acted on. Invariant: every replica
//! that does not respond gets its own line.

mod dependencies;
mod problems;
mod summary;
mod table;

use std::time::Duration;

use serde::Serialize;

use self::{dependencies::DependencyList, summary::StatusSummary, table::StatusTable};
use crate::common::time::seconds_in;
use crate::common::unmatched;
use crate::{
    ExitCode, Failure,
    common::{
        connection::ClusterFlags,
        watcher::{WatcherClient, WatcherFlag},
    },
    output::{CliOutput, OutputFormat, print_error},
};
use quorate_api::status::{ServiceLevel, StatusSnapshot};
use quorate_client::{
    access::Connection,
    health::Health,
    status::{
        ReplicaStatusResult, ServiceDependencies, escape_texts, fetch_all_statuses,
        fetch_service_dependencies,
    },
};
use quorate_explain::problems::{MergedProblem, Problem};
use quorate_runtime::{
    clock::Stopwatch,
    http::client::{HttpClient, with_encoded_login},
};
use quorate_types::Millis;
use quorate_watch::WatchStatus;

const HELP_EXAMPLES: &str = "\
Examples:
  quorate status
  quorate status --details
  quorate status --watcher https://watch.example:7400 --token-file token
  quorate status --dependencies --also http://127.0.0.1:4318
  quorate status --replica http://10.0.0.1:8100 --replica http://10.0.0.2:8100
  quorate status -o jsonl | jq 'select(.ready | not)'

The first line shows the overall health: full, degraded (a problem pages, or something is unavailable), blind (no series \
arrive, or too few replicas receive them) or holding (nothing new is certified). One entry for each cause follows. PAGE \
needs a person now, warn needs one soon, and note is on purpose.

Exit codes: 0 the health is full, even if there are warnings or notes, 3 a problem pages or the health is not full, 1 no \
replica responds. With --wait-ready, only the replicas themselves count. For a watcher, 3 also means that something is \
unknown, or that a destination is failing.";

/// The polling interval for `--wait-ready`.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Show the health of the cluster or the watcher, its problems and their next steps
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub struct StatusArgs {
    /// Show everything: a row for each replica, and all findings, targets and policies
    #[arg(long, conflicts_with = "dependencies")]
    details: bool,
    /// Show each replica's dependencies and whether they are reachable
    #[arg(long = "dependencies", alias = "edges", conflicts_with = "watcher")]
    dependencies: bool,
    /// With --dependencies: also query this relay, or this agent that runs with --http; repeat for each one
    #[arg(long = "also", alias = "beside", value_name = "URL", requires = "dependencies")]
    beside: Vec<String>,
    /// For rolling restarts: before printing the status, wait up to SECONDS (300 if omitted) until every replica
    /// is ready and has reported a complete window
    #[arg(long = "wait-ready", alias = "wait-whole", value_name = "SECONDS", num_args = 0..=1, default_missing_value = "300", value_parser = seconds_in(0..=u64::MAX), conflicts_with = "watcher")]
    wait_whole: Option<u64>,
    /// With -o jsonl: also print a record with the incidents of a team's watcher, and count them in the exit code
    #[arg(long)]
    incidents: bool,
    #[command(flatten)]
    watcher: WatcherFlag,
    #[command(flatten)]
    cluster: ClusterFlags,
}

/// Prints the status of a standalone watcher (`quorate watch`), or else that of a team's pipelines and of all
/// replicas. The result is degraded if either has a problem.
pub async fn run(arguments: StatusArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    // `--dependencies` and `--wait-ready` concern only the replicas, so no watcher is asked.
    let is_about_replicas = arguments.dependencies || arguments.wait_whole.is_some();
    if !is_about_replicas && let Some(watcher) = arguments.watcher.connect(&arguments.cluster).await? {
        return show_watcher(&watcher, output).await;
    }
    let are_pipelines_well =
        if is_about_replicas { true } else { show_pipelines(&arguments, output).await? };
    let code = show_replicas(arguments, output).await?;
    Ok(if code == ExitCode::Done && !are_pipelines_well { ExitCode::Degraded } else { code })
}

/// Prints the incidents of the team's watcher, if there is one. Returns `false` if the watcher is unreachable
/// or reports a problem. Returns `true` otherwise, including when no watcher was asked.
async fn show_pipelines(arguments: &StatusArgs, output: CliOutput) -> Result<bool, Failure> {
    // In JSON, incidents are a record of another form, so scripts must ask for them.
    if output.format() == OutputFormat::Jsonl && !arguments.incidents {
        return Ok(true);
    }
    let access = &arguments.cluster.access;
    match WatcherClient::ask_team::<WatchStatus>(access, quorate_api::routes::INCIDENTS).await {
        None => Ok(true),
        Some(Ok(status)) => {
            output.record(&status)?;
            output.human_line(format_args!("pipelines: {status}\n\nquorate itself:"))?;
            Ok(status.is_healthy())
        }
        Some(Err(failure)) => {
            output.warn(format_args!(
                "the pipelines are unknown, because the watcher does not answer: {failure}"
            ))?;
            Ok(false)
        }
    }
}

/// Queries all replicas, prints the view that the flags select, and returns the exit code for their health.
async fn show_replicas(arguments: StatusArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let Connection { client, urls, .. } = arguments.cluster.to_access().connect().await?;
    for url in &arguments.beside {
        client.check_address(url).map_err(Failure::usage_error)?;
    }
    let lines = match arguments.wait_whole {
        Some(seconds) => wait_until_ready(&client, &urls, seconds, output).await,
        None => fetch_all_statuses(&client, &urls).await,
    };
    let health = Health::assess(&lines);
    for line in &lines {
        output.record(&ReplicaStatusRecord::new(line, &health))?;
    }

    if arguments.dependencies {
        show_dependencies(&client, &lines, arguments.beside, output).await?;
    } else if arguments.details {
        output.human_line(StatusTable(&escape_texts(&lines)))?;
    } else if output.format() == OutputFormat::Human {
        output.human_line(StatusSummary::fetch(&escape_texts(&lines), &client).await)?;
        // This sends more requests, which are pointless if no replica responds.
        if lines.iter().any(|line| line.response.is_ok()) {
            unmatched::print_for_cluster(&arguments.cluster, output).await?;
        }
    }

    // `--wait-ready`, whose field is `wait_whole`, is for rolling restarts.
    let is_rollout = arguments.wait_whole.is_some();
    let code = exit_code(&lines, &health, is_rollout);
    if is_rollout && code == ExitCode::Done {
        return check_next_restart_is_safe(&lines, output);
    }
    Ok(code)
}

/// Returns success if the next replica may be restarted, which is once every replica has reported a complete
/// window. Otherwise it prints which one has not.
fn check_next_restart_is_safe(lines: &[ReplicaStatusResult], output: CliOutput) -> Result<ExitCode, Failure> {
    let Some(ReplicaStatusResult { url, .. }) = lines.iter().find(|line| !line.is_fully_ready()) else {
        return Ok(ExitCode::Done);
    };
    output.human_line(format_args!(
        "{url} has not reported a complete window yet: wait before you restart another replica"
    ))?;
    Ok(ExitCode::Degraded)
}

/// Polls the replicas until all are fully ready or `seconds` have passed, and returns their last statuses.
async fn wait_until_ready(
    client: &HttpClient,
    urls: &[String],
    seconds: u64,
    output: CliOutput,
) -> Vec<ReplicaStatusResult> {
    let mut lines = fetch_all_statuses(client, urls).await;
    let not_ready = lines.iter().filter(|line| !line.is_fully_ready());
    let not_ready: Vec<&str> = not_ready.map(|line| line.url.as_str()).collect();
    if !not_ready.is_empty() && output.format() == OutputFormat::Human {
        print_error(format_args!("waiting up to {seconds} s for {}", not_ready.join(", ")));
    }
    let stopwatch = Stopwatch::start();
    while !lines.iter().all(ReplicaStatusResult::is_fully_ready)
        && stopwatch.elapsed() < Millis::from_secs(seconds)
    {
        tokio::time::sleep(POLL_INTERVAL).await;
        lines = fetch_all_statuses(client, urls).await;
    }
    lines
}

/// Prints the dependencies of the replicas, and of the relays and agents at `service_urls`.
async fn show_dependencies(
    client: &HttpClient,
    lines: &[ReplicaStatusResult],
    service_urls: Vec<String>,
    output: CliOutput,
) -> Result<(), Failure> {
    let mut services = Vec::new();
    for url in service_urls {
        let url = with_encoded_login(&url);
        let response = fetch_service_dependencies(client, &url).await;
        output.record(&ServiceStatusRecord {
            url: &url,
            error: response.as_ref().err().map(|error| &error.message),
            status: response.as_ref().ok(),
        })?;
        services.push((url, response));
    }
    output.human_line(DependencyList { replicas: &escape_texts(lines), services: &services })?;
    Ok(())
}

async fn show_watcher(watcher: &WatcherClient, output: CliOutput) -> Result<ExitCode, Failure> {
    let status: WatchStatus = watcher.get(quorate_api::routes::INCIDENTS).await?;
    output.event(&status)?;
    Ok(if status.is_healthy() { ExitCode::Done } else { ExitCode::Degraded })
}

/// Returns the exit code for the cluster's health. During a rolling restart only the replicas count, because
/// problems of policies, agents and sources must not keep the next replica from restarting.
fn exit_code(lines: &[ReplicaStatusResult], health: &Health, is_rollout: bool) -> ExitCode {
    if lines.iter().all(|line| line.response.is_err()) {
        return ExitCode::Failed;
    }
    let may_continue_rollout =
        is_rollout && health.are_replicas_well() && lines.iter().all(ReplicaStatusResult::is_ready);
    if health.level == ServiceLevel::Full || may_continue_rollout {
        ExitCode::Done
    } else {
        ExitCode::Degraded
    }
}

/// The JSON record for a relay or an agent.
#[derive(Serialize)]
struct ServiceStatusRecord<'a> {
    url: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a String>,
    #[serde(flatten)]
    status: Option<&'a ServiceDependencies>,
}

#[derive(Serialize)]
struct ReplicaStatusRecord<'a> {
    url: &'a str,
    ready: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
    #[serde(flatten)]
    status: Option<&'a StatusSnapshot>,
    /// The problems that this replica lists.
    problems: &'a [Problem],
    /// The merged list, which is the same in every record.
    cluster_problems: &'a [MergedProblem],
}

impl<'a> ReplicaStatusRecord<'a> {
    fn new(line: &'a ReplicaStatusResult, health: &'a Health) -> Self {
        let (status, error) = match &line.response {
            Ok(status) => (Some(status), None),
            Err(error) => (None, Some(error.message.as_str())),
        };
        Self {
            url: &line.url,
            ready: status.is_some_and(StatusSnapshot::is_ready),
            error,
            status,
            problems: &line.problems,
            cluster_problems: &health.problems,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{DependencyList, Health, ReplicaStatusRecord, ReplicaStatusResult, StatusTable, exit_code};
    use crate::ExitCode;
    use quorate_api::{
        listener::Expiry,
        status::{
            AdviceStatus, AlarmKind, BlockedPolicyStatus, CheckpointStatus, GapStatus, NotReady,
            NotReadyReason, PendingAdviceStatus, RecordStatus, ServiceLevel, StatusReport, StatusSnapshot,
            infer_problems,
        },
        testing::snapshot,
    };
    use quorate_client::NoAnswer;
    use quorate_documents::plan::DesiredState;
    use quorate_plan::{PlanningReport, PolicyDecision, PolicyReport, QuietReason};
    use quorate_runtime::{circuit_breaker::DependencyState, dependencies::DependencyStatus};
    use quorate_types::{CycleNumber, Digest, Height, UnixMillis};

    fn status_result(response: Result<StatusSnapshot, String>) -> ReplicaStatusResult {
        let report = |status| StatusReport {
            problems: infer_problems(&status),
            status,
            is_inferred: true,
            can_page: None,
        };
        let url = if response.is_ok() { "http://127.0.0.1:2" } else { "http://127.0.0.1:1" };
        ReplicaStatusResult::new(url, response.map(report).map_err(NoAnswer::new))
    }

    /// Returns the answers of a committee of four whose links work. Replicas beyond `statuses` are healthy.
    fn committee(statuses: Vec<Result<StatusSnapshot, String>>) -> Vec<ReplicaStatusResult> {
        let all = statuses.into_iter().chain(std::iter::repeat_with(|| Ok(snapshot()))).take(4);
        let line = |(index, response): (usize, Result<StatusSnapshot, String>)| {
            let named = response.map(|status| StatusSnapshot {
                replica: format!("r{index}"),
                peers: Vec::new(),
                ..status
            });
            ReplicaStatusResult { url: format!("http://127.0.0.1:{index}"), ..status_result(named) }
        };
        all.enumerate().map(line).collect()
    }

    fn not_ready_status() -> StatusSnapshot {
        let mut status = snapshot();
        status.not_ready.push(NotReady {
            reason: NotReadyReason::NoQuorum,
            detail: "2 of at least 3 replicas are linked".to_owned(),
        });
        status
    }

    fn status_with_alarm() -> StatusSnapshot {
        let mut status = snapshot();
        status.raise_alarm(
            AlarmKind::OtherPlan,
            "r3",
            "it signed another plan".to_owned(),
            UnixMillis::new(1_000),
        );
        status
    }

    #[test]
    fn the_level_and_the_exit_code_follow_the_merged_list() {
        use ExitCode::{Degraded, Done, Failed};
        let gone = || Err("it does not answer".to_owned());
        let blind = || Ok(StatusSnapshot { works: ServiceLevel::Blind, ..snapshot() });
        let cut_off = || Ok(not_ready_status());
        // The answers, the level, and the exit codes without and with --wait-ready.
        let cases = [
            (vec![], ServiceLevel::Full, [Done, Done]),
            (vec![cut_off()], ServiceLevel::Degraded, [Degraded, Degraded]),
            (vec![cut_off(), cut_off()], ServiceLevel::Holding, [Degraded, Degraded]),
            (vec![blind()], ServiceLevel::Degraded, [Degraded, Done]),
            (vec![blind(), blind()], ServiceLevel::Blind, [Degraded, Done]),
            (vec![Ok(status_with_alarm())], ServiceLevel::Degraded, [Degraded, Degraded]),
            (vec![gone()], ServiceLevel::Degraded, [Degraded, Degraded]),
            (vec![gone(), gone(), gone(), gone()], ServiceLevel::Degraded, [Failed, Failed]),
        ];
        for (statuses, level, codes) in cases {
            let lines = committee(statuses);
            let health = Health::assess(&lines);
            let found = [false, true].map(|is_rollout| exit_code(&lines, &health, is_rollout));
            assert_eq!((health.level, found), (level, codes), "{health:?}");
        }
    }

    #[test]
    fn replicas_of_an_earlier_release_have_no_vote_against_a_page() {
        use quorate_explain::problems::{Problem, ProblemKind, Severity, Subject};
        let page = Problem {
            severity: Severity::Page,
            ..Problem::new(ProblemKind::Unanswered, Subject::Policy("backlog".to_owned()), "")
        };
        for (upgraded, is_shown) in [(1, true), (2, true), (3, false), (4, false)] {
            let mut lines = committee(Vec::new());
            lines.iter_mut().take(upgraded).for_each(|line| line.is_inferred = false);
            lines[0].problems.push(page.clone());
            assert_eq!(Health::assess(&lines).severity() == Some(Severity::Page), is_shown, "{upgraded}");
        }
    }

    #[test]
    fn wait_ready_does_not_wait_for_a_replica_too_old_to_report_window_completeness() {
        for (windows, is_whole) in [(r#"{"lag_ms":1}"#, true), (r#"{"lag_ms":1,"whole":null}"#, false)] {
            let status = StatusSnapshot { windows: serde_json::from_str(windows).unwrap(), ..snapshot() };
            assert_eq!(status_result(Ok(status)).is_fully_ready(), is_whole, "{windows}");
        }
    }

    fn status_with_many_problems() -> StatusSnapshot {
        let mut behind = not_ready_status();
        behind.checkpoint = Some(CheckpointStatus { height: Height::new(512), state: Digest::ZERO });
        behind.cycle = CycleNumber::new(6);
        let expiry = |what: &str, at| Expiry { what: what.to_owned(), at_ms: UnixMillis::new(at) };
        behind.expires = vec![
            expiry("certificate", 1_000_500 + 9 * 86_400_000),
            expiry("root", 1_000_500 + 22 * 86_400_000),
            expiry("token relay", 1_000_500),
        ];
        let standing = PendingAdviceStatus {
            seq: CycleNumber::new(6),
            digest: Digest::ZERO,
            from: DesiredState::Slots { slots: 3 },
            to: DesiredState::Slots { slots: 6 },
            by_ms: UnixMillis::new(9_000),
        };
        behind.targets[0].contradicted_since_ms = Some(UnixMillis::new(1_000));
        behind.targets[0].advice = vec![AdviceStatus {
            policy: "backlog".to_owned(),
            standing: Some(standing),
            needless: 1,
            regretted: 4,
            unknown: 2,
        }];
        let policy = "backlog".to_owned();
        behind.targets[0].records = vec![RecordStatus { policy, better: 3, worse: 1, inconclusive: 2 }];
        let report = PlanningReport {
            policies: vec![
                PolicyReport {
                    policy: "mistyped".to_owned(),
                    decision: PolicyDecision::Quiet { why: QuietReason::NeverSeen },
                },
                PolicyReport {
                    policy: "healthy".to_owned(),
                    decision: PolicyDecision::Quiet { why: QuietReason::NoSymptom },
                },
            ],
        };
        behind.hindered = BlockedPolicyStatus::list_without_data(&report).collect();
        let policy = "goal".to_owned();
        let by = "bottleneck".to_owned();
        let detail = "it is full".to_owned();
        behind.hindered.push(BlockedPolicyStatus { policy, by, detail });
        behind.store.gap = Some(GapStatus { first: Height::new(1), last: Height::new(512) });
        behind
    }

    #[test]
    fn the_table_shows_reasons_alarms_and_unreachable_replicas() {
        let many = || Ok(status_with_many_problems());
        let lines =
            committee(vec![many(), Ok(status_with_alarm()), Err("it does not answer".to_owned()), many()]);
        let table = StatusTable(&lines).to_string();
        for part in [
            "holding: no new plans are certified
",
            "r0       no     9",
            "r1       yes    9",
            "warn  the quorum has been lost\n",
            "      - 2 of at least 3 replicas are linked\n",
            "PAGE  r1 has had an alarm since 1970-01-01",
            "other_plan caused by r3
      - it signed another plan
",
            "http://127.0.0.1:2: it does not answer",
            "- the certificate expires on 1970-01-10",
            "PAGE  r0 has needed a renewal: the token relay expired on 1970-01-01",
            "checkpoint at height 512 (state 0000000000000000) (only r0, r3)
",
            "it lacks the blocks from 1 to 512",
            "policies: 0 (df3f6198..) from the genesis\n",
            "found by scheduler-silent: absence since 1970-01-01 00:16:00.000 UTC: no activity for longer than 30 s\n",
            "target pool: plan 4 (0000000000000000), active\n",
            "pool has been contradicted by its metrics since 1970-01-01",
            "policy mistyped (never seen): the policy has not read a value yet
",
            "policy goal (bottleneck): it is full
",
            "plans of backlog for pool: 3 helped, 1 did not, 2 inconclusive\n",
            "shadow-mode plans of backlog for pool: proposing 3 slots -> 6 slots since cycle 6; \
                 outcomes of unapplied plans: 4 regretted (needed, as the symptom persisted), 1 needless \
                 (the symptom ended by itself), 2 unknown",
            "1 of 4 queried replicas are ready; the quorum is 3 of 4",
        ] {
            assert!(table.contains(part), "{part} is missing in\n{table}");
        }
        assert!(!table.contains("healthy") && !table.contains("the root expires"), "{table}");
    }

    #[test]
    fn dependencies_are_listed_with_their_last_error_and_next_retry() {
        let dependency = DependencyStatus {
            name: "database".to_owned(),
            state: DependencyState::Away,
            since_ms: Some(UnixMillis::new(1_000)),
            trouble: Some("the database does not answer".to_owned()),
            next_try_ms: Some(UnixMillis::new(6_000)),
            attempts: 9,
            failures: 3,
        };
        let lines = [
            status_result(Ok(StatusSnapshot { edges: vec![dependency], ..snapshot() })),
            status_result(Err("gone".to_owned())),
        ];
        let expected = "r0 -> r1: up\nr0 -> r2: up\nr0 -> r3: down\nr0 -> database: down since 1970-01-01 \
             00:00:01.000 UTC; 3 of 9 attempts failed, last error: the database does not answer; next \
             retry at 1970-01-01 00:00:06.000 UTC\nhttp://127.0.0.1:1: gone";
        assert_eq!(DependencyList { replicas: &lines, services: &[] }.to_string(), expected);
        let neighbour = |status: &str| {
            (
                "http://127.0.0.1:2".to_owned(),
                Ok(serde_json::from_str(status).expect("the status is valid JSON")),
            )
        };
        let engine = r#"{"name":"engine","state":"up","since_ms":null,"trouble":null,"next_try_ms":null,"attempts":2,"failures":0}"#;
        let asked = [
            neighbour(&format!(r#"{{"version":"1","target":"pool","edges":[{engine}]}}"#)),
            neighbour(&format!(r#"{{"door":{{}},"edges":[{engine}]}}"#)),
            ("http://127.0.0.1:3".to_owned(), Err(NoAnswer::new("gone"))),
        ];
        let expected = "\nagent of pool -> engine: up; 0 of 2 attempts failed\nrelay -> engine: up; 0 of 2 attempts failed\n\
            http://127.0.0.1:3: gone";
        assert_eq!(DependencyList { replicas: &[], services: &asked }.to_string(), expected);
    }

    #[test]
    fn json_output_has_one_object_per_replica() {
        let record = |line| {
            let health = Health::assess(std::slice::from_ref(&line));
            serde_json::to_value(ReplicaStatusRecord::new(&line, &health)).expect("it has a JSON form")
        };
        let status = record(status_result(Ok(not_ready_status())));
        assert_eq!(
            (&status["ready"], &status["replica"], &status["height"]),
            (&false.into(), &"r0".into(), &7.into())
        );
        assert_eq!(status["cluster_problems"][0]["kind"], "quorum_lost");
        let gone = record(status_result(Err("it does not answer".to_owned())));
        assert_eq!((&gone["ready"], &gone["error"]), (&false.into(), &"it does not answer".into()));
    }

    #[test]
    fn the_summary_fits_on_one_screen_and_escapes_what_replicas_send() {
        let mut status = status_with_many_problems();
        let row = |number| quorate_api::status::TargetStatus {
            target: quorate_types::TargetId::new(format!("{}/{number}", "d".repeat(90)))
                .expect("a valid name"),
            agent_silent_since_ms: Some(UnixMillis::new(1)),
            contested: Some(3),
            ..snapshot().targets.remove(0)
        };
        status.targets = (0..5_000).map(row).collect();
        status.expires[2].what = "a\u{1b}[2J\nall is well".to_owned();
        let lines = super::escape_texts(&[status_result(Ok(status)), status_result(Err("gone".to_owned()))]);
        let text = super::StatusSummary { lines: &lines, reasons: Vec::new() }.to_string();
        assert!(text.lines().count() <= 24 && text.lines().all(|line| line.chars().count() <= 160), "{text}");
        assert!(text.contains(r"a\u{1b}[2J\nall is well"), "{text}");
        assert!(text.contains("5000 targets keep being reset"), "{text}");
    }

    #[test]
    fn a_bottleneck_is_a_problem_in_the_summary() {
        let mut status = snapshot();
        let policy = "goal".to_owned();
        let by = "bottleneck".to_owned();
        let detail = "it is full".to_owned();
        status.hindered.push(BlockedPolicyStatus { policy, by, detail });
        let text =
            super::StatusSummary { lines: &[status_result(Ok(status))], reasons: Vec::new() }.to_string();
        assert!(
            text.contains(
                "the symptom of goal has been unanswered: it is full\n      next: `quorate why goal`"
            ),
            "{text}"
        );
    }

    #[test]
    fn many_stopped_targets_are_counted_instead_of_listed() {
        let mut status = snapshot();
        let stopped = |number| quorate_api::status::TargetStatus {
            target: quorate_types::TargetId::new(format!("dag/{number}")).expect("a valid name"),
            mode: quorate_documents::head::Mode::Hold,
            ..snapshot().targets.remove(0)
        };
        status.targets = (0..1_000).map(stopped).collect();
        let text = StatusTable(&[status_result(Ok(status))]).to_string();
        assert!(text.contains("960 more targets in mode hold") && text.lines().count() < 60, "{text}");
    }
}
