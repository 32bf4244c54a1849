//! `quorate why`: shows when a pipeline pages, why a policy does not act, or how far its plan has come.
//!
//! Invariant: a reason that too few replicas share is marked as unconfirmed.

use serde::Serialize;
use std::{collections::BTreeMap, fmt};

use crate::{
    ExitCode, Failure,
    common::{
        connection::ClusterFlags,
        proposals::ProposalEvent,
        time::{TypedTime, parse_time},
        watcher::{WatcherClient, WatcherFlag},
    },
    output::{CliOutput, Printed},
};
use quorate_api::proposals::{ProposalStatus, ProposalsPage, TargetOverview};
use quorate_client::{
    ClientError, ReplicaClient,
    answers::{Replicas, fetch_page},
    served_genesis,
    why::{WhyLine, fetch_all, merge},
};
use quorate_config::{is_in_group, resolve_target_name};
use quorate_documents::genesis::format_truncated_names;
use quorate_engines::percent_encode_value;
use quorate_explain::{
    Explanation, Step,
    remedies::pipeline_of,
    text::{format_count, format_date, format_elapsed, format_time},
};
use quorate_knowledge::proposal::ProposalState;
use quorate_runtime::clock::wall_clock;
use quorate_types::{Millis, TargetId, UnixMillis};
use quorate_watch::PipelineExplanation;

const HELP_EXAMPLES: &str = "\
Examples:
  quorate why extract-backlog
  quorate why nightly_etl --watcher http://127.0.0.1:7400
  quorate why airflow/extract_pool --at '2h ago'
  quorate why extract-backlog --at 03:00

The output follows the chain from telemetry to effect, and stops at the first link that is not satisfied. Times are \
shown in UTC. A time that you type without an offset is in this machine's zone. --at needs a replica with a database.

Exit codes: 0 explained, 1 no replica responds, the name is unknown, or nothing was recorded at that time.";

/// The number of policies above which the output groups them by reason.
const MAX_SHOWN_IN_FULL: usize = 5;

/// Show when a pipeline pages, why a policy does not act, or how far its plan has come
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub(crate) struct WhyArgs {
    /// A pipeline, a policy, or a target to explain all its policies
    #[arg(value_name = "NAME")]
    name: String,
    /// Explain an earlier time, such as "2h ago", 03:00 or 2026-03-01T03:00:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    at: Option<TypedTime>,
    #[command(flatten)]
    watcher: WatcherFlag,
    #[command(flatten)]
    replicas: ClusterFlags,
}

/// Explains the pipeline, policy or target that `quorate why NAME` names. A standalone watcher is asked
/// alone. Otherwise the team's watcher explains matching pipelines, and the replicas explain policies and
/// targets.
pub(crate) async fn run(arguments: WhyArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    // A name that was copied from a chat message may have a zero-width space after `@`.
    let name = &resolve_target_name(&arguments.name.replace('\u{200b}', ""));
    let at = arguments.at.as_ref().map(|time| time.at);
    if let Some(watcher) = arguments.watcher.connect(&arguments.replicas).await? {
        if at.is_some() {
            let error = anyhow::anyhow!("a watcher keeps no history, so --at needs a replica");
            return Err(
                Failure::usage_error(error).with_hint("`quorate scan --since` estimates earlier pages")
            );
        }
        let pipelines: Vec<PipelineExplanation> = watcher.get(&pipelines_path(name)).await?;
        pipelines.iter().try_for_each(|pipeline| output.event(pipeline))?;
        return Ok(ExitCode::Done);
    }

    if let Some(time) = &arguments.at {
        if time.at > wall_clock() {
            return Err(Failure::usage_error(anyhow::anyhow!("{time} is in the future")));
        }
        output.human_line(format_args!("at {time}"))?;
    }
    let path = pipelines_path(name);
    let pipelines =
        WatcherClient::ask_team::<Vec<PipelineExplanation>>(&arguments.replicas.access, &path).await;
    let pipelines = match pipelines {
        // The watcher explains only the present.
        Some(Ok(pipelines)) if at.is_none() => pipelines,
        Some(_) | None => Vec::new(),
    };
    pipelines.iter().try_for_each(|pipeline| output.event(pipeline))?;

    let explained = explain_name_or_related(&arguments.replicas, name, at, output).await;
    // A pipeline need not have a policy. So if one was explained, any error from the replicas is ignored.
    if pipelines.is_empty() { explained } else { Ok(ExitCode::Done) }
}

/// Explains the policies or the target with this name. If that fails, the name may be that of a pipeline or
/// of a group, whose policies are then explained until one fails.
async fn explain_name_or_related(
    cluster: &ClusterFlags,
    name: &str,
    at: Option<UnixMillis>,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let failure = match explain_policies(cluster, name, at, output).await {
        Ok(code) => return Ok(code),
        Err(failure) => failure,
    };
    // Without related policies, the first failure is the result.
    let mut result = Err(failure);
    for policy in find_related(cluster, name).await.unwrap_or_default() {
        result = Ok(explain_policies(cluster, &policy, at, output).await?);
    }
    result
}

/// Returns the path at which a watcher explains the pipelines called `name`.
fn pipelines_path(name: &str) -> String {
    format!("{}?name={}", quorate_api::routes::PIPELINES, percent_encode_value(name))
}

/// Returns the names of the policies that act on the pipeline `name` (its remedies), followed by those in the
/// group of policies `name`.
async fn find_related(cluster: &ClusterFlags, name: &str) -> Result<Vec<String>, ClientError> {
    let replica = cluster.to_access().connect_to_one().await?;
    let genesis = replica.with_members(served_genesis(&replica.fetch_policies().await?)?).await?;
    let remedies = genesis
        .policies
        .iter()
        .filter(|policy| pipeline_of(policy).is_some_and(|(_, pipeline)| pipeline == name));
    let grouped =
        genesis.declarations().map(|(policy, _)| policy).filter(|policy| is_in_group(&policy.name, name));
    Ok(remedies.chain(grouped).map(|policy| policy.name.clone()).collect())
}

/// Prints the replicas' merged explanation of the policy `name`, or of each policy on the target `name`.
async fn explain_policies(
    cluster: &ClusterFlags,
    name: &str,
    at: Option<UnixMillis>,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let replicas = cluster.to_access().connect_to_all().await?;
    let answers =
        replicas.ask_all(|replica| fetch_all(replica, name.to_owned(), at), BTreeMap::is_empty).await?;
    let lines = merge(&answers, at);
    // A target's state and proposals are available only for the present.
    if at.is_none() && TargetId::new(name).is_ok() {
        show_target(&replicas, name, output).await?;
    }
    if lines.is_empty() {
        output.human_line(format_args!("no policy acts on {name}"))?;
        // Only a name without a slash can be that of a template, which has no policies until it has targets.
        if !name.contains('/') {
            output.human_line("  next: if this is a policy with `for_each`, it has no targets yet; `quorate status` shows why")?;
        }
    } else if lines.len() > MAX_SHOWN_IN_FULL {
        output.human_line(ReasonGroups(&lines))?;
        lines.iter().try_for_each(|line| output.record(line))?;
    } else {
        lines.iter().try_for_each(|line| output.event(&Printed(line)))?;
    }
    Ok(ExitCode::Done)
}

/// Prints a target's state, and the proposals that explain it or wait to change it. Each is printed only if
/// `answers.needed` replicas (f + 1) report the same.
async fn show_target(replicas: &Replicas, target: &str, output: CliOutput) -> Result<(), Failure> {
    let fetch = |replica: ReplicaClient| {
        let query = [("target", Some(target.to_owned()))];
        async move { fetch_page::<ProposalsPage>(&replica, quorate_api::routes::PROPOSALS, &query).await }
    };
    // A page without proposals still counts, so other replicas' "not found" cannot outvote it.
    let is_never_empty = |_: &ProposalsPage| false;
    // Replicas of earlier releases do not serve proposals, so an error is not reported.
    let Ok(answers) = replicas.ask_all(fetch, is_never_empty).await else { return Ok(()) };
    let pages: Vec<&ProposalsPage> = answers.by_url.iter().map(|(_, page)| page).collect();
    let overviews: Vec<&TargetOverview> = pages.iter().filter_map(|page| page.target.as_ref()).collect();
    let is_confirmed = |overview: &TargetOverview| {
        overviews.iter().filter(|other| **other == overview).count() >= answers.needed
    };
    let Some(overview) = overviews.iter().find(|overview| is_confirmed(overview)) else { return Ok(()) };
    output.event(&TargetEvent { overview })?;

    let is_listed_by_enough = |status: &ProposalStatus| {
        pages.iter().filter(|page| page.proposals.contains(status)).count() >= answers.needed
    };
    // Every replica lists the same proposals, and each is shown once.
    let mut shown_ids = Vec::new();
    for status in pages.iter().flat_map(|page| &page.proposals) {
        let is_shown = shown_ids.contains(&status.proposal.id);
        if !is_shown && concerns_current_state(status, overview) && is_listed_by_enough(status) {
            shown_ids.push(status.proposal.id);
            output.event(&ProposalEvent { status })?;
        }
    }
    Ok(())
}

/// Returns whether a proposal is open, holds the target, or has ended and left the target in its present
/// state.
fn concerns_current_state(status: &ProposalStatus, target: &TargetOverview) -> bool {
    let proposal = &status.proposal;
    let is_left_in_force =
        matches!(proposal.state, ProposalState::Ended { .. }) && proposal.change.to == target.state;
    proposal.is_open() || proposal.holds_target() || is_left_in_force
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "target")]
struct TargetEvent<'a> {
    #[serde(flatten)]
    overview: &'a TargetOverview,
}

impl fmt::Display for TargetEvent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.overview.target, self.overview.state)?;
        self.overview.blocked_by.iter().try_for_each(|line| write!(f, "\n  {line}"))
    }
}

impl fmt::Display for Printed<'_, WhyLine<'_>> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let line = self.0;
        let Explanation { policy, summary, until_ms, next, steps, reason, time_ms, .. } = line.explanation;
        // These reasons are the stages that follow a plan's creation.
        let has_acted = ["certificate", "approval", "agent", "applied", "not_applied", "evaluating"]
            .contains(&reason.as_str());
        // `at_ms` is the past time that `--at` asked about, or `None` for the present.
        let outcome = match (has_acted, line.at_ms) {
            (true, _) => "made a plan",
            (false, Some(_)) => "did not act",
            // The policy may have acted a moment ago, for example if it is now in its cooldown.
            (false, None) => "is not acting",
        };
        write!(f, "{policy} {outcome}: {summary}")?;
        if let Some(until) = *until_ms {
            write_until(f, until, line.at_ms)?;
        }
        for Step { link, state, detail } in steps {
            write!(
                f,
                "\n  {:<8} {:<12} {detail}",
                <&str>::from(state),
                <&str>::from(link).replace('_', " ")
            )?;
        }
        if line.explanation.stopped && reason != "stopped" {
            write!(f, "\n  note: an operator has also stopped its target")?;
        }
        if line.at_ms.is_some() {
            // This is about the past, to which no next step applies.
            write!(f, "\n  this reason began at {}; the numbers are from then", format_date(*time_ms))?;
        } else if let Some(next) = next {
            write!(f, "\n  next: {next}")?;
        }
        if !line.confirmed {
            write!(
                f,
                "\n  unconfirmed: only {} of {} gave this reason",
                line.confirmed_by,
                format_count(line.asked, "replica")
            )?;
        }
        Ok(())
    }
}

/// Writes when a reason ends, such as `, until TIME (5 min from now)`. The remaining time counts from `at`,
/// or from the present for `None`, and is left out if it is less than a second.
fn write_until(f: &mut fmt::Formatter<'_>, until: UnixMillis, at: Option<UnixMillis>) -> fmt::Result {
    let (now, when) = match at {
        Some(at) => (at, "later"),
        None => (wall_clock(), "from now"),
    };
    write!(f, ", until {}", format_time(until))?;
    let remaining = until.since(now);
    if remaining >= Millis::from_secs(1) {
        write!(f, " ({} {when})", format_elapsed(remaining))?;
    }
    Ok(())
}

/// Displays many policies as one line for each reason.
struct ReasonGroups<'a>(&'a [WhyLine<'a>]);

impl ReasonGroups<'_> {
    /// Returns the name of the template, if all lines are about its instances, which are named `TEMPLATE@TARGET`.
    fn only_template(&self) -> Option<&str> {
        let (template, _target) = self.0.first()?.explanation.policy.split_once('@')?;
        let prefix = format!("{template}@");
        self.0.iter().all(|line| line.explanation.policy.starts_with(&prefix)).then_some(template)
    }
}

impl fmt::Display for ReasonGroups<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut groups: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for WhyLine { explanation, confirmed, .. } in self.0 {
            groups
                .entry((explanation.state(), &explanation.reason, confirmed))
                .or_default()
                .push(&explanation.policy);
        }
        match self.only_template() {
            Some(policy) => writeln!(f, "policy {policy} has {} targets, by reason:", self.0.len())?,
            None => writeln!(f, "{} policies, by reason:", self.0.len())?,
        }
        for ((state, reason, confirmed), policies) in groups {
            let state = <&str>::from(state);
            let reason = reason.replace('_', " ");
            let count = policies.len();
            let unconfirmed_mark = if *confirmed { "" } else { " (unconfirmed)" };
            writeln!(
                f,
                "  {state:<8} {count:>5}  {reason}{unconfirmed_mark}: {}",
                format_truncated_names(policies)
            )?;
        }
        let lacks_data =
            |line: &WhyLine<'_>| ["unknown", "undecided"].contains(&line.explanation.reason.as_str());
        if self.0.iter().any(lacks_data) {
            writeln!(f, "  note: incomplete data is normal for about two minutes after a start")?;
        }
        f.write_str("  next: `quorate why NAME` explains one of them, and `-o jsonl` all")
    }
}
