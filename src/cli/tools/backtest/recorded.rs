//! `quorate backtest --prometheus` and `--history`: replays recorded metrics through a policy file, and through
//! the policies that it is compared with.

use std::{
    ops::Range,
    path::{Path, PathBuf},
};

use super::{
    history, prometheus,
    replays::{MAX_PERIOD, Replays},
    report,
};
use crate::{
    ExitCode, Failure,
    common::{
        connection::ClusterFlags,
        operator::ReplicaQueryArgs,
        time::{TypedTime, parse_time},
    },
    output::CliOutput,
};
use quorate_backtest::{OWNER_NAME, agent_key};
use quorate_client::{ClusterConnection, served_genesis};
use quorate_config::{GenesisDefaults, PolicyFile};
use quorate_documents::{genesis::Genesis, rules::Rules};
use quorate_explain::text::format_date;
use quorate_plan::check_witness_independence;
use quorate_runtime::clock::wall_clock;
use quorate_types::{Millis, UnixMillis};

/// The value of `--compare-with` that selects the policies in force.
const CLUSTER: &str = "cluster";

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
    #[arg(long, conflicts_with_all = ["map", "map_label", "prometheus_headers", "prometheus_ca"])]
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
    #[command(flatten)]
    server: prometheus::PrometheusFlags,
    #[command(flatten)]
    replicas: ClusterFlags,
}

pub(super) async fn run(
    path: &Path,
    flags: &MetricsReplayFlags,
    report_path: Option<&Path>,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let requested = requested_period(flags, output)?;
    let file = PolicyFile::read(path).map_err(Failure::config_error)?;
    let other = flags.compare_with.as_deref().filter(|path| *path != Path::new(CLUSTER));
    let other_file = other.map(PolicyFile::read).transpose().map_err(Failure::config_error)?;
    let in_force = if flags.history || (flags.compare_with.is_some() && other.is_none()) {
        let cluster = ClusterConnection::open(
            ReplicaQueryArgs { cluster: flags.replicas.clone(), timeout: CLUSTER_TIMEOUT_S },
            output,
        )
        .await?;
        Some(served_genesis(&cluster.await_policies(|_| true).await?)?)
    } else {
        None
    };
    let baseline = other_file.map(|file| build_genesis(&file, in_force.as_ref())).transpose()?;
    let (file, baseline) = (build_genesis(&file, in_force.as_ref())?, baseline.or_else(|| in_force.clone()));
    let mut replays = Replays::new(file, baseline, requested);
    replays.charts = report_path.map(|_| super::charts::BacktestCharts::new(&replays.file));
    if replays.file.policies.is_empty() {
        let error = anyhow::anyhow!("{} has no policies to test", path.display());
        return Err(Failure::config_error(error).with_hint(
            "a policy with `for_each` needs targets that match it; see `quorate targets discover`",
        ));
    }
    let input = match (&flags.prometheus, &in_force) {
        (Some(url), _) => prometheus::replay(url, &flags.server, &mut replays).await?,
        (None, in_force) => {
            history::replay(&flags.replicas, in_force.as_ref(), flags.until.is_none(), &mut replays).await?
        }
    };
    if let Some(replayed) = replays.replayed.as_ref().filter(|_| flags.since.is_some())
        && replayed.start.since(replays.requested.start) > replays.file.parameters.longest_hold
    {
        let start = format_date(replayed.start);
        replays
            .warnings
            .push(format!("nothing was recorded between --since and {start}, so the replay starts there"));
    }
    warn_about_witnesses(&mut replays);
    let outcomes = replays.finish();
    if let Some((report_path, charts)) = report_path.zip(replays.charts.as_ref()) {
        charts.write(report_path, path, &report::html_summary(&replays, outcomes.first()))?;
    }
    let baseline = other.map_or("the policies in force".to_owned(), |path| path.display().to_string());
    report::print(
        &replays,
        outcomes,
        report::ReportSettings { input: &input, baseline: &baseline, limit: flags.limit },
        output,
    )?;
    Ok(ExitCode::Done)
}

fn requested_period(flags: &MetricsReplayFlags, output: CliOutput) -> Result<Range<UnixMillis>, Failure> {
    for (word, time) in [("since", &flags.since), ("until", &flags.until)] {
        time.iter().try_for_each(|time| output.human_line(format_args!("{word} {time}")))?;
    }
    let now = wall_clock();
    let until = flags.until.as_ref().map_or(now, |until| until.at.min(now));
    let since = flags.since.as_ref().map_or(until.minus(DEFAULT_PERIOD), |since| since.at);
    if since >= until {
        return Err(Failure::usage_error(anyhow::anyhow!("--since must be before {}", format_date(until))));
    }
    if until.since(since) > MAX_PERIOD {
        return Err(Failure::usage_error(anyhow::anyhow!(
            "the period is longer than 366 days; set a later --since"
        )));
    }
    Ok(since..until)
}

/// Builds a genesis with the backtest's keys. `rules` applies unless the file sets a version.
pub(super) fn complete_genesis(file: &PolicyFile, rules: Rules) -> Result<Genesis, Failure> {
    let completion = GenesisDefaults {
        agents: file.targets().map(|target| (target.clone(), agent_key(target).public())).collect(),
        owner: Some(OWNER_NAME.to_owned()),
        rules,
    };
    file.genesis(&completion).map_err(Failure::config_error)
}

/// Builds the genesis of a policy file. The cluster's rules and timing apply unless the file sets its own.
fn build_genesis(file: &PolicyFile, in_force: Option<&Genesis>) -> Result<Genesis, Failure> {
    let mut genesis = complete_genesis(file, in_force.map_or(Rules::NEWEST, |in_force| in_force.rules))?;
    if let Some(in_force) = in_force {
        let known = Genesis { parameters: in_force.parameters, ..genesis };
        genesis = file.genesis_with_defaults_from(&known).map_err(Failure::config_error)?;
    }
    genesis.check().map_err(Failure::config_error)?;
    Ok(genesis)
}

fn warn_about_witnesses(replays: &mut Replays) {
    let genesis = &replays.file;
    let unwitnessed = genesis.declarations().filter_map(|(declared, instances)| {
        let why = genesis.policies[instances]
            .iter()
            .find_map(|policy| check_witness_independence(policy, policy.action.as_ref()?, genesis).err())?;
        Some(format!("in a cluster, policy {} would stay in shadow mode: {why}", declared.name))
    });
    replays.warnings.extend(unwitnessed);
}
