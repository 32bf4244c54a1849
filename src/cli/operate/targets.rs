//! `quorate targets discover`: compares a policy file's targets with an engine's resources, and proposes
//! additions and removals.
//!
//! It contacts no replica. Invariant: it changes only the file, so adding or removing a target still needs
//! operators' signatures.

use anyhow::{Context as _, anyhow};
use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::PathBuf,
    time::Duration,
};

use crate::{
    ExitCode, Failure,
    common::{
        engine::{EngineLoginArgs, ProxyArgs},
        files::rewrite_file,
    },
    output::CliOutput,
};
use quorate_config::{
    DiscoveredState, DiscoveryProposal, EngineListing, PolicyFile, coverage::CoverageReport,
};
use quorate_documents::genesis::format_truncated_names;
use quorate_engines::{
    RequestError,
    discovery::{DiscoveryScope, EngineClient, EngineKind, ListError, exclude_shared_metrics},
    kubernetes::{KubernetesApi, KubernetesSettings},
};
use quorate_runtime::{config_file::ConfigText, http::client::HttpError, text_file};
use quorate_types::{Digest, TargetId};

const HELP_EXAMPLES: &str = "\
Examples:
  quorate targets discover airflow policy.toml --url https://airflow.example \\
      --user quorate --password-file password
      show the DAGs and pools missing from the file, and the targets that no longer exist
  quorate targets discover kubernetes policy.toml --kube-context production --namespace data --write
      update the file; operators then sign it with `quorate policy apply`

New targets start in shadow mode: policies only give advice for them until you delete `mode = \"shadow\"` from their rows.

Exit codes: 0 success, 1 the engine did not return a complete list, 2 usage error, 4 most targets would be removed, \
78 the file is invalid or would become invalid.";

/// Find targets in Airflow, Prefect, Dagster or Kubernetes
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub struct TargetsArgs {
    #[command(subcommand)]
    command: TargetsCommand,
}

#[derive(Debug, clap::Subcommand)]
enum TargetsCommand {
    /// Propose which targets to add to a policy file, and which to remove
    #[command(after_help = HELP_EXAMPLES)]
    Discover(DiscoverArgs),
}

#[derive(Debug, clap::Args)]
struct DiscoverArgs {
    /// The engine to query
    engine: EngineKind,
    /// The policy file
    #[arg(default_value = "policy.toml")]
    file: PathBuf,
    /// Update the policy file [default: only show the difference]
    #[arg(long)]
    write: bool,
    /// Write the file even if more than half of the targets of one kind would be removed
    #[arg(long, requires = "write")]
    force: bool,
    /// Only add or remove targets whose names match this pattern, such as 'airflow/dag/etl_*'; may be
    /// repeated
    #[arg(long, value_name = "PATTERN", default_value = "*")]
    only: Vec<String>,
    /// Ignore targets whose names match this pattern; may be repeated
    #[arg(long, value_name = "PATTERN")]
    except: Vec<String>,
    /// Only search this Kubernetes namespace [default: all except kube-*, openshift-*, gke-* and *-system]
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    namespace: Option<String>,
    /// Prefix for target names, to distinguish two installations of an engine [default: the engine's name]
    #[arg(long, value_name = "NAME", value_parser = |name: &str| TargetId::new(name.trim_end_matches('/')))]
    prefix: Option<TargetId>,
    /// Owner of the targets in a new [[target]] table; required for a running cluster
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
    /// Public key of the new targets' agent, as printed by `quorate key new`; required for a running cluster
    #[arg(long, value_name = "KEY", value_parser = quorate_config::key_file::parse_raw_public_key)]
    agent: Option<Digest>,
    #[command(flatten)]
    access: EngineConnectionArgs,
    #[command(flatten, next_help_heading = "Engine connection")]
    proxy: ProxyArgs,
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Engine connection")]
pub(crate) struct EngineConnectionArgs {
    /// URL of the engine's API server [default for Kubernetes: the one in the kubeconfig]
    #[arg(long, value_name = "URL", required_if_eq_any([("engine", "airflow"), ("engine", "prefect"), ("engine", "dagster")]))]
    pub(crate) url: Option<String>,
    /// Kubeconfig file [default: $KUBECONFIG, the pod's service account, or ~/.kube/config]
    #[arg(long, value_name = "FILE", conflicts_with_all = ["url", "user", "engine_token_file"])]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Context in the kubeconfig file [default: its current context]
    #[arg(long, value_name = "NAME", conflicts_with_all = ["url", "user", "engine_token_file"])]
    pub(crate) kube_context: Option<String>,
    #[command(flatten)]
    pub(crate) login: EngineLoginArgs,
}

/// Runs `quorate targets discover`: lists the engine's objects, and prints which targets the policy file
/// would gain and lose. Only `--write` saves the result. The file is unchanged if it fails.
pub async fn run(arguments: TargetsArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let TargetsCommand::Discover(flags) = arguments.command;
    if flags.namespace.is_some() && flags.engine != EngineKind::Kubernetes {
        return Err(Failure::usage_error(anyhow!(
            "--namespace applies only to Kubernetes; for other engines, select targets with --only PATTERN"
        )));
    }
    let before = PolicyFile::read(&flags.file).map_err(Failure::config_error)?;
    let scope = flags.scope();
    let listings = list_objects(&flags, &scope, output).await?;

    // Apply each listing to the text in memory. The file is written only at the end.
    let file = flags.file.display().to_string();
    let mut text = text_file::read(&flags.file).context(file.clone()).map_err(Failure::config_error)?;
    let mut after = before.clone();
    let mut removes_most = false;
    for mut listing in listings {
        // A row is never checked again, and a policy that reads the pushed metrics may be added later.
        if let Some(label) = listing.metric_label {
            exclude_shared_metrics(label, &mut listing.found);
        }
        let source = ConfigText { file: &file, text: &text };
        let proposal =
            scope.propose(&listing, source, &flags.owner_and_agent_toml()).map_err(Failure::config_error)?;
        output.event(&DiscoveryReport::from_proposal(&listing.prefix, &proposal))?;
        // If more targets of a kind vanish than remain, the URL or the login is probably wrong.
        removes_most |= proposal.removed.len() > proposal.unchanged;
        text = proposal.text;
        after = PolicyFile::parse(&file, &text).map_err(|error| {
            Failure::config_error(anyhow!("{file} would be invalid with these targets: {}", error.message()))
                .with_hint("edit the file, or exclude targets with --except PATTERN")
        })?;
    }

    let coverage =
        CoverageReport::from_genesis(after.placeholder_genesis(), Some(before.placeholder_genesis()));
    if !coverage.is_empty() {
        output.human_line(coverage)?;
    }
    if after.placeholder_genesis() == before.placeholder_genesis() {
        output.human_line(format_args!("{file} needs no change"))?;
    } else {
        save_if_allowed(&flags, &text, removes_most, output)?;
    }
    Ok(ExitCode::Done)
}

/// Saves the changed `text` if `--write` is given. If it `removes_most` targets of a kind, that also needs
/// `--force`.
fn save_if_allowed(
    flags: &DiscoverArgs,
    text: &str,
    removes_most: bool,
    output: CliOutput,
) -> Result<(), Failure> {
    let file = flags.file.display();
    if !flags.write {
        output
            .human_line(format_args!("nothing was changed; pass --write to save these changes to {file}"))?;
        return Ok(());
    }
    if removes_most && !flags.force {
        return Err(Failure::refusal_error(anyhow!(
            "nothing was written, because the engine no longer lists most of the file's targets of one \
             kind (such as pools), and they would be removed"
        ))
        .with_hint(
            "check --url and this login's permissions; if the targets really were deleted, add --force",
        ));
    }
    rewrite_file(&flags.file, text)?;
    output.human_line(format_args!(
        "wrote {file}; next: `quorate policy diff {file}`, then `quorate policy apply`"
    ))?;
    Ok(())
}

/// Lists the engine's objects, and prints its warnings. There is one listing for each kind of target that
/// `--only` can match, and it is an error if there is none.
async fn list_objects(
    flags: &DiscoverArgs,
    scope: &DiscoveryScope,
    output: CliOutput,
) -> Result<Vec<EngineListing>, Failure> {
    let api = flags.access.open(flags.engine, &flags.proxy)?;
    let mut warnings = Vec::new();
    let listed = api.list(scope, &mut warnings).await;
    let listings = listed.map_err(|error| listing_failure(error, &flags.access))?;
    warnings.iter().try_for_each(|warning| output.warn(warning))?;
    if listings.is_empty() {
        let error = anyhow!(
            "--only must match full target names, which start with {}/ followed by the kind of target",
            scope.prefix
        );
        return Err(Failure::usage_error(error)
            .with_hint("`quorate targets discover --help` lists the formats of target names"));
    }
    Ok(listings)
}

/// Converts an error in listing the engine's objects into a failure, with a hint at the likely cause.
fn listing_failure(error: ListError, access: &EngineConnectionArgs) -> Failure {
    if let ListError::UnknownNamespace(_) = error {
        return Failure::usage_error(error)
            .with_hint("check the name; to remove the targets of a deleted namespace, omit --namespace");
    }
    let hint = if matches!(
        error,
        ListError::Request(RequestError::Credentials(_) | RequestError::OldAirflow { .. })
    ) {
        None // These errors explain themselves.
    } else if matches!(error, ListError::Request(RequestError::Http(HttpError::Untrusted { .. }))) {
        let has_ca_flag = access.login.engine_ca.is_some();
        (!has_ca_flag).then_some("the flag for the CA file is --engine-ca")
    } else if error.is_forbidden_workload_list() {
        Some("grant `list` on deployments, or pass a --namespace in which this account has it")
    } else if access.url.is_none() {
        Some("check that `kubectl get deployments` works with the same kubeconfig and context")
    } else {
        Some("check --url and the login: --engine-token-file, or --user with --password-file")
    };
    let failure = Failure::operation_error(error);
    match hint {
        Some(hint) => failure.with_hint(hint),
        None => failure,
    }
}

impl DiscoverArgs {
    fn scope(&self) -> DiscoveryScope {
        let engine: &'static str = self.engine.into();
        DiscoveryScope {
            prefix: self.prefix.as_ref().map_or(engine, TargetId::as_str).to_owned(),
            namespace: self.namespace.clone(),
            only: self.only.clone(),
            except: self.except.clone(),
        }
    }

    fn owner_and_agent_toml(&self) -> String {
        let owner = self.owner.iter().map(|owner| format!("owner = {}\n", serde_json::json!(owner)));
        owner.chain(self.agent.map(|key| format!("agent = \"{key}\"\n"))).collect()
    }
}

impl EngineConnectionArgs {
    /// Creates a client for the engine at `--url`. Only Kubernetes may omit that flag, and then uses a
    /// kubeconfig.
    fn open(&self, engine: EngineKind, proxy: &ProxyArgs) -> Result<EngineClient, Failure> {
        if let Some(url) = &self.url {
            let (endpoint, login) = self.login.open(url, proxy)?;
            return Ok(EngineClient::open(engine, endpoint, login));
        }
        let cluster = KubernetesApi::open(&KubernetesSettings {
            kubeconfig: self.kubeconfig.clone(),
            context: self.kube_context.clone(),
            ca_file: self.login.engine_ca.clone(),
            timeout: Duration::from_secs(60),
        });
        Ok(EngineClient::for_cluster(&cluster.map_err(Failure::config_error)?))
    }
}

/// The proposed changes for one kind of target.
#[derive(Serialize)]
#[serde(tag = "event", rename = "discovered")]
struct DiscoveryReport<'a> {
    kind: &'a str,
    /// The targets to add, each with its current state in the engine.
    added: BTreeMap<&'a TargetId, String>,
    removed: &'a BTreeSet<TargetId>,
    unchanged: usize,
    passed_over: &'a BTreeMap<&'static str, Vec<TargetId>>,
    new_table: Option<&'a str>,
}

impl<'a> DiscoveryReport<'a> {
    /// Describes the proposed changes to one `kind` of target, which is the common prefix of their names.
    fn from_proposal(kind: &'a str, proposal: &'a DiscoveryProposal) -> Self {
        let DiscoveryProposal { added, removed, unchanged, passed_over, table, text: _ } = proposal;
        let state = |found: DiscoveredState| match found {
            DiscoveredState::Running => "running".to_owned(),
            DiscoveredState::Paused => "paused".to_owned(),
            DiscoveredState::Slots(slots) => format!("size {slots}"),
            DiscoveredState::Unfit(why) | DiscoveredState::Contested(why) => why.to_owned(),
        };
        let added = added.iter().map(|(id, found)| (id, state(*found))).collect();
        Self { kind, added, removed, unchanged: *unchanged, passed_over, new_table: table.as_deref() }
    }
}

impl fmt::Display for DiscoveryReport<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, added, removed, unchanged, passed_over, new_table } = self;
        if let Some(table) = new_table {
            writeln!(f, "+ [[target]]")?;
            table.lines().try_for_each(|line| writeln!(f, "    {line}"))?;
        }
        added.iter().try_for_each(|(id, state)| writeln!(f, "+ {id} ({state})"))?;
        removed.iter().try_for_each(|id| writeln!(f, "- {id}"))?;
        write!(
            f,
            "{kind}: {} to add in shadow mode, {} to remove, {unchanged} unchanged",
            added.len(),
            removed.len()
        )?;
        passed_over
            .iter()
            .try_for_each(|(why, ids)| write!(f, "\n  note: {}: {why}", format_truncated_names(ids)))
    }
}
