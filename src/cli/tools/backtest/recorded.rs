//! `quorate backtest --prometheus` and `--history`: replays recorded metrics through a policy file, and through
//! the policies that it is compared with.

use anyhow::{Context as _, anyhow};
use std::{
    ops::Range,
    path::{Path, PathBuf},
};

use super::report;
use crate::{
    ExitCode, Failure,
    common::{
        connection::{ClusterFlags, accept_any},
        operator::ReplicaQueryArgs,
        time::{TypedTime, parse_time},
    },
    output::{CliOutput, print_error},
};
use quorate_backtest::{OWNER_NAME, agent_key, recorded::prometheus::NameMapping};
use quorate_backtest_io::{
    charts::BacktestCharts,
    history::{
        HistoryError, {self},
    },
    prometheus::{PrometheusError, PrometheusReader, WatcherQueries},
    replays::{MAX_PERIOD, Replays},
};
use quorate_client::{ReplicaClient, served_genesis};
use quorate_config::{GenesisDefaults, PolicyFile};
use quorate_documents::{genesis::Genesis, policy::TargetKind, rules::Rules};
use quorate_explain::{remedies::is_remedy, text::format_date};
use quorate_knowledge::fold::preview_members;
use quorate_runtime::{
    clock::wall_clock,
    prometheus::{PrometheusClient, RequestFailure, SetupError},
};
use quorate_team::{TeamDirectory, list_members, prometheus_names};
use quorate_types::{Millis, UnixMillis};
use quorate_watch::WatchFile;

/// The value of `--compare-with` that selects the policies in force.
const CLUSTER: &str = "cluster";

const NO_GAUGES: &str =
    "These policies read the watcher's gauges, which Prometheus has only once it scrapes the watcher.
  next: `quorate scan --since 7d` estimates last week's pages from the engine's own records";

const DEFAULT_PERIOD: Millis = Millis::from_secs(7 * 86_400);

/// How long to wait for the policies in force, in seconds.
const CLUSTER_TIMEOUT_S: u64 = 20;

/// The flags for a backtest on recorded metrics.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "On recorded metrics")]
pub(super) struct MetricsReplayFlags {
    /// Read raw samples from this Prometheus-compatible server, such as http://localhost:9090
    #[arg(long, value_name = "URL")]
    #[expect(clippy::doc_markdown, reason = "this is help text")]
    prometheus: Option<String>,
    /// Read the statistics that the cluster has stored for each window
    #[arg(long, conflicts_with_all = ["map", "map_label", "prometheus_headers", "prometheus_ca", "queries"])]
    history: bool,
    /// The start of the period, such as "2d ago", 03:00 or 2026-03-01 [default: 7 days before its end]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<TypedTime>,
    /// The end of the period [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<TypedTime>,
    /// Another policy file to replay and compare with, or `cluster` for the policies in force [default with
    /// --history: cluster]
    #[arg(long, value_name = "FILE|cluster")]
    compare_with: Option<PathBuf>,
    /// Show at most this many lines of the timeline; `-o jsonl` has all
    #[arg(long, value_name = "COUNT", default_value_t = 50)]
    limit: usize,
    /// Read a policy's metric from these Prometheus series; repeat for each metric [default: the same name,
    /// with the source as `job`]
    #[arg(long, value_name = "[SOURCE:]METRIC=SELECTOR", value_parser = parse_pair)]
    map: Vec<(String, String)>,
    /// Read a policy's attribute from this Prometheus label; repeat for each attribute
    #[arg(long, value_name = "ATTRIBUTE=LABEL", value_parser = parse_pair)]
    map_label: Vec<(String, String)>,
    /// A file with one `Name: value` line for each header to send, such as Authorization or X-Scope-OrgID
    #[arg(long, value_name = "FILE")]
    prometheus_headers: Option<PathBuf>,
    /// CA certificates (PEM) for verifying the server [default: the system's trust store]
    #[arg(long, value_name = "FILE")]
    prometheus_ca: Option<PathBuf>,
    /// A watcher's file, whose queries are then evaluated for the past [default: the team's watch.toml]
    #[arg(long, value_name = "FILE")]
    queries: Option<PathBuf>,
    #[command(flatten)]
    replicas: ClusterFlags,
}

fn parse_pair(text: &str) -> anyhow::Result<(String, String)> {
    let pair = text.split_once('=').map(|(ours, theirs)| (ours.trim().to_owned(), theirs.trim().to_owned()));
    pair.filter(|(ours, theirs)| !ours.is_empty() && !theirs.is_empty())
        .context("expected NAME_IN_THE_POLICY=NAME_IN_PROMETHEUS")
}

/// Replays recorded metrics through the policy file at `path`, or else the team's, and prints the result. A
/// baseline is replayed beside it with `--compare-with` or `--history`.
pub(super) async fn run(
    path: Option<&Path>,
    flags: &MetricsReplayFlags,
    report_path: Option<&Path>,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let team = find_team(path)?;
    let team_policy = team.as_ref().map_or_default(TeamDirectory::policy);
    let path = path.unwrap_or(&team_policy);
    let requested = requested_period(flags, output)?;
    let file = PolicyFile::read(path).map_err(Failure::config_error)?;

    let Comparison { in_force, baseline, baseline_name } = load_comparison(flags, output).await?;
    let mut genesis = build_genesis(&file, in_force.as_ref())?;
    let mut names = NameMapping { metrics: flags.map.clone(), labels: flags.map_label.clone() };
    // Without the cluster's history, a team's targets come from its engine.
    if let Some(team) = &team
        && !flags.history
    {
        genesis = list_members(team, &genesis).await?;
        add_usual_prometheus_names(&genesis, flags, &mut names);
    }

    let requested_start = requested.start;
    let mut replays =
        Replays::new(genesis, baseline, requested, |line| print_error(format_args!("... {line}")));
    replays.charts = report_path.map(|_| BacktestCharts::new(&replays.file));
    if replays.file.policies.is_empty() {
        let error = anyhow!("{} has no policies to test", path.display());
        return Err(Failure::config_error(error).with_hint(
            "a policy with `for_each` needs targets that match it; see `quorate targets discover`",
        ));
    }

    let input = if let Some(url) = &flags.prometheus {
        match open_prometheus(url, flags, team.as_ref())?.replay(&names, &mut replays).await {
            // These policies read only the watcher's gauges, which a new team has not recorded yet.
            Err(error @ PrometheusError::NoSamples { .. }) if replays.file.policies.iter().all(is_remedy) => {
                output.warn(error)?;
                output.human_line(NO_GAUGES)?;
                return Ok(ExitCode::Done);
            }
            result => result.map_err(prometheus_failure)?,
        }
    } else {
        let in_force = in_force.expect("without --prometheus, the parser requires --history");
        replay_history(flags, &in_force, &mut replays).await?
    };

    if flags.since.is_some() {
        warn_of_late_start(&mut replays, requested_start);
    }
    let outcomes = replays.finish();
    if let Some((report_path, charts)) = report_path.zip(replays.charts.as_ref()) {
        let [file_outcome, _baseline_outcome] = &outcomes;
        report::write_charts(report_path, path, charts, &report::html_summary(&replays, file_outcome))?;
    }
    report::print(&replays, outcomes, &input, &baseline_name, flags.limit, output)?;
    if team.is_some() {
        output.human_line("  next: `quorate up`, and then `quorate policy enable NAME`")?;
    }
    Ok(ExitCode::Done)
}

/// Adds a warning if the replay, which starts at the first sample, starts much later than the user asked for.
fn warn_of_late_start(replays: &mut Replays, requested_start: UnixMillis) {
    let start = replays.period().start;
    if start.since(requested_start) > replays.file.parameters.longest_hold {
        let start = format_date(start);
        let warning = format!("nothing was recorded between --since and {start}, so the replay starts there");
        replays.warnings.push(warning);
    }
}

/// What the tested policy file is compared with.
struct Comparison {
    /// The cluster's policies, if `--history` or `--compare-with cluster` needs them.
    in_force: Option<Genesis>,
    /// The policies that are replayed beside the file.
    baseline: Option<Genesis>,
    baseline_name: String,
}

/// Loads the baseline. That is the file that `--compare-with` names, or else the policies in force, if
/// `--compare-with cluster` or `--history` asks for them.
async fn load_comparison(flags: &MetricsReplayFlags, output: CliOutput) -> Result<Comparison, Failure> {
    let baseline_path = flags.compare_with.as_deref().filter(|path| *path != Path::new(CLUSTER));
    let baseline_file = baseline_path.map(PolicyFile::read).transpose().map_err(Failure::config_error)?;
    let compares_with_cluster = flags.compare_with.as_deref() == Some(Path::new(CLUSTER));
    let in_force = if flags.history || compares_with_cluster {
        Some(fetch_policies_in_force(flags, output).await?)
    } else {
        None
    };
    let baseline = match baseline_file {
        Some(file) => Some(build_genesis(&file, in_force.as_ref())?),
        None => in_force.clone(),
    };
    let baseline_name =
        baseline_path.map_or("the policies in force".to_owned(), |path| path.display().to_string());
    Ok(Comparison { in_force, baseline, baseline_name })
}

/// Returns the team that owns the policy file, if any. Without a policy file, a team's directory is required.
fn find_team(policy_file: Option<&Path>) -> Result<Option<TeamDirectory>, Failure> {
    if let Some(file) = policy_file {
        return Ok(TeamDirectory::owning(file));
    }
    let team = TeamDirectory::find(None)
        .map_err(|error| Failure::from(error).with_hint("or name a policy file with --policy"))?;
    Ok(Some(team))
}

async fn fetch_policies_in_force(flags: &MetricsReplayFlags, output: CliOutput) -> Result<Genesis, Failure> {
    let query = ReplicaQueryArgs { cluster: flags.replicas.clone(), timeout: CLUSTER_TIMEOUT_S };
    let cluster = query.connect(output).await?;
    let signed = served_genesis(&cluster.await_policies(accept_any).await?)?;
    Ok(with_running_members(cluster.with_members(signed).await?))
}

/// Starts the patterns' switches as running. A member's initial state is the one in which it joined, and Airflow
/// creates DAGs paused.
fn with_running_members(mut genesis: Genesis) -> Genesis {
    for member in genesis.targets.iter_mut().filter(|target| target.pattern().is_some()) {
        if let TargetKind::Switch { initially_paused } = &mut member.kind {
            *initially_paused = false;
        }
    }
    genesis
}

/// Maps each metric that the policies read to its usual name in Prometheus, unless `--map` already names it,
/// as either `SOURCE:METRIC` or `METRIC`.
fn add_usual_prometheus_names(genesis: &Genesis, flags: &MetricsReplayFlags, names: &mut NameMapping) {
    let is_mapped = |metric: &str| {
        flags.map.iter().any(|(name, _)| metric == name || metric.ends_with(&format!(":{name}")))
    };
    names.metrics.extend(prometheus_names(genesis).into_iter().filter(|(metric, _)| !is_mapped(metric)));
}

/// Creates the reader for the server at `url`. A watcher's file, if there is one, provides its queries and
/// the default CA and headers.
fn open_prometheus(
    url: &str,
    flags: &MetricsReplayFlags,
    team: Option<&TeamDirectory>,
) -> Result<PrometheusReader, Failure> {
    let path = flags.queries.clone().or_else(|| team?.watch_config());
    let file =
        path.as_deref().map(WatchFile::read).transpose().map_err(Failure::config_error)?.unwrap_or_default();
    // The watcher's login goes only to the watcher's server.
    let same_server = file
        .prometheus
        .as_ref()
        .filter(|settings| settings.url.trim_end_matches('/') == url.trim_end_matches('/'));
    let ca = flags.prometheus_ca.as_deref().or_else(|| same_server?.ca_file.as_deref());
    let headers = flags.prometheus_headers.as_deref().or_else(|| same_server?.header_file.as_deref());
    let client = PrometheusClient::new(url, ca, headers).map_err(|error| match error {
        SetupError::UrlHasExtras => {
            Failure::usage_error(error).with_hint("put `Authorization: Basic ...` into --prometheus-headers")
        }
        SetupError::Address(_) => Failure::usage_error(error),
        SetupError::File(_) => Failure::config_error(error),
    })?;
    let source = file.source_or_default();
    let watcher = file.prometheus.map(|settings| WatcherQueries {
        source,
        interval: settings.interval,
        queries: settings.queries,
    });
    Ok(PrometheusReader::new(client, watcher))
}

/// Converts an error in reading from Prometheus into a failure, with a hint at the flag that is probably
/// wrong.
fn prometheus_failure(error: PrometheusError) -> Failure {
    // Usage and configuration errors get no hint. All others are operation errors with a hint.
    let hint = match &error {
        PrometheusError::Mapping { .. } => return Failure::usage_error(error),
        PrometheusError::Config(_) => return Failure::config_error(error),
        PrometheusError::NoSamples { suggestions, .. } => &suggestions.join("\n        "),
        PrometheusError::Request(failure, _) => match failure {
            RequestFailure::Unreachable => "check --prometheus and --prometheus-ca",
            RequestFailure::NotPrometheus => {
                "--prometheus takes the URL without /api/v1, such as http://HOST:9090 or https://HOST/prometheus"
            }
            RequestFailure::Unauthorized => "pass credentials with --prometheus-headers",
            RequestFailure::InvalidQuery => "check the selectors in --map, and the watcher's queries",
            RequestFailure::TooLarge => "select fewer series with --map",
            RequestFailure::Overloaded => "check that the server is running and not overloaded",
        },
    };
    Failure::operation_error(error).with_hint(hint)
}

/// Replays the windows in a replica's database, and returns a description of that input for the report.
async fn replay_history(
    flags: &MetricsReplayFlags,
    in_force: &Genesis,
    replays: &mut Replays,
) -> Result<String, Failure> {
    let connection = flags.replicas.to_access().connect().await?;
    let replicas = connection.urls.iter().map(|url| ReplicaClient::new(connection.client.clone(), url));
    let is_open_ended = flags.until.is_none();
    history::replay(replicas, in_force, is_open_ended, replays).await.map_err(history_failure)
}

/// Converts an error in replaying the cluster's recorded windows (`--history`) into a failure with a hint.
fn history_failure(error: HistoryError) -> Failure {
    const OTHER_INPUT: &str = "use --prometheus, which reads raw samples";
    match error {
        HistoryError::Settings(_) => Failure::config_error(error),
        HistoryError::OtherWindow { .. } => Failure::refusal_error(error).with_hint(OTHER_INPUT),
        HistoryError::WindowChanged { .. } => Failure::refusal_error(error)
            .with_hint("if an epoch changed `window`, set --since to a time after it: see `quorate history`"),
        HistoryError::Unanswerable { .. } => Failure::refusal_error(error).with_hint(format!(
            "select a single series, or set `combine` to \"max\" or \"min\"; or {OTHER_INPUT}"
        )),
        HistoryError::Empty { .. } | HistoryError::MalformedValue => Failure::operation_error(error),
        HistoryError::Unavailable(_) => Failure::operation_error(error)
            .with_hint("--history needs a running replica with a database; see `quorate status`"),
    }
}

/// Returns the period to replay, which never extends into the future. It also prints how the typed times were
/// understood.
fn requested_period(flags: &MetricsReplayFlags, output: CliOutput) -> Result<Range<UnixMillis>, Failure> {
    for (word, time) in [("since", &flags.since), ("until", &flags.until)] {
        if let Some(time) = time {
            output.human_line(format_args!("{word} {time}"))?;
        }
    }
    let now = wall_clock();
    let until = flags.until.as_ref().map_or(now, |until| until.at.min(now));
    let since = flags.since.as_ref().map_or(until.minus(DEFAULT_PERIOD), |since| since.at);
    if since >= until {
        return Err(Failure::usage_error(anyhow!("--since must be before {}", format_date(until))));
    }
    if until.since(since) > MAX_PERIOD {
        return Err(Failure::usage_error(anyhow!("the period is longer than 366 days; set a later --since")));
    }
    Ok(since..until)
}

/// Builds a genesis from a policy file, with the backtest's own agent keys and owner for targets that name
/// none. `rules` applies unless the file sets a version.
pub(super) fn complete_genesis(file: &PolicyFile, rules: Rules) -> Result<Genesis, Failure> {
    let completion = GenesisDefaults {
        agents: file
            .targets_without_agent()
            .map(|target| (target.clone(), agent_key(target).public()))
            .collect(),
        owner: Some(OWNER_NAME.to_owned()),
        rules,
    };
    file.genesis(&completion).map_err(Failure::config_error)
}

/// Builds the genesis of a policy file. The cluster's rules and timing apply unless the file sets its own.
fn build_genesis(file: &PolicyFile, in_force: Option<&Genesis>) -> Result<Genesis, Failure> {
    let mut genesis = complete_genesis(file, in_force.map_or(Rules::NEWEST, |in_force| in_force.rules))?;
    if let Some(in_force) = in_force {
        let defaults = Genesis { parameters: in_force.parameters, ..genesis };
        let with_cluster_timing =
            file.genesis_with_defaults_from(&defaults).map_err(Failure::config_error)?;
        // A file does not list its patterns' members, so they come from the policies in force.
        genesis = preview_members(&with_cluster_timing, in_force);
    }
    genesis.check().map_err(Failure::config_error)?;
    Ok(genesis)
}

#[cfg(test)]
mod tests {
    use super::TeamDirectory;

    #[test]
    fn naming_a_teams_policy_file_selects_that_team() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let team = TeamDirectory::locate(Some(directory.path()));
        assert!(TeamDirectory::owning(&team.policy()).is_none());
        std::fs::write(team.profile(), "").expect("it is writable");
        assert!(TeamDirectory::owning(&team.policy()).is_some());
        assert!(TeamDirectory::owning(&team.path().join("other.toml")).is_none());
    }
}
