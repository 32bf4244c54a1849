//! Compares a policy file with the active policies, and signs the change.

use std::{
    fs::File,
    io::{self, IsTerminal as _, Write as _},
    path::PathBuf,
};

use crate::{
    ExitCode, Failure,
    common::{connection::AccessFlags, operator::OperatorArguments, profile::POLICY_VARIABLE, unmatched},
    output::{CliOutput, OutputFormat, Printed, print_error},
};
use quorate_client::{ClusterConnection, OperatorSession, policy_change::PolicyChange};
use quorate_config::{
    DifferenceKind, PolicyFile, time_zones::time_zone_warnings, unmatched::KnownObjects, warnings_under_rules,
};
use quorate_runtime::clock::wall_clock;

/// The number of removed policies or targets that is large in any cluster. So is half of them.
const MANY: usize = 20;

#[derive(Debug, clap::Args)]
pub(super) struct ApplyArguments {
    /// The policy file [default: the team's]
    #[arg(env = POLICY_VARIABLE, hide_env = true)]
    pub(super) file: PathBuf,
    /// Sign the change even if it removes much or everything, leaves a source that policies read without a relay, or
    /// enables a disabled proposer
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    pub(super) operator: OperatorArguments,
}

/// Connects as an operator, and compares the file with the active policies. It signs nothing.
pub(super) async fn prepare_change(
    file: PolicyFile,
    arguments: &ApplyArguments,
    output: CliOutput,
) -> Result<(OperatorSession, PolicyChange), Failure> {
    file.conflict_warnings().iter().try_for_each(|warning| output.warn(warning))?;
    let session = arguments.operator.open_session(output).await?;
    let wanted = PolicyChange::from_file(file, &session.replicas).await?;
    Ok((session, wanted))
}

/// Prints the change with its warnings, and signs it. It needs `--force` if it leaves a source without a
/// relay, enables a disabled proposer, or removes all policies and targets. Nothing is signed if it is
/// already in force.
pub(super) async fn apply(
    wanted: PolicyChange,
    arguments: &ApplyArguments,
    session: &OperatorSession,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    if let Some(note) = wanted.note_on_kept_relays() {
        output.human_line(note)?;
    }
    report_unmatched_names(&wanted, &arguments.operator.cluster().access, output).await?;
    // These policies are already in force, so there is nothing to sign.
    if wanted.diff.is_empty() {
        output.event(&Printed(&wanted.progress(&session.replicas.root)))?;
        return Ok(ExitCode::Done);
    }

    output.human_line(&wanted.diff)?;
    for warning in time_zone_warnings(&wanted.genesis.governance, wall_clock()) {
        output.warn(warning)?;
    }
    for warning in warnings_under_rules(&wanted.genesis) {
        output.warn(warning)?;
    }
    warn_of_ended_holds(&wanted, &session.replicas, output).await?;
    print_coverage(&wanted, output)?;

    if arguments.force {
        if let Some(warning) = wanted.warning_on_enabled_proposers(&session.replicas).await? {
            output.warn(warning)?;
        }
    } else {
        refuse_risky_change(&wanted, &session.replicas).await?;
        confirm_removals(&wanted, output).await?;
    }
    output.event(&Printed(&wanted.sign(session).await?))?;
    Ok(ExitCode::Done)
}

/// Prints the targets that each template (a policy with `for_each`) covers, and any warnings about them. If
/// only modes change, the templates are not listed.
fn print_coverage(wanted: &PolicyChange, output: CliOutput) -> Result<(), Failure> {
    let Some(mut coverage) = wanted.coverage_report() else { return Ok(()) };
    // Leave out the templates if only policies' modes change, as with `quorate policy enable`. That changes
    // no template's targets, and a list of all templates would look as if all had changed.
    let mut other_changes = wanted.diff.clone();
    other_changes.policies.retain(|entry| {
        let changes_only_mode = entry.keys.keys().eq(["then.mode"]);
        !changes_only_mode
    });
    if other_changes.is_empty() {
        coverage.templates.clear();
    }
    if !coverage.is_empty() {
        output.human_line(coverage)?;
    }
    Ok(())
}

/// Refuses a change that leaves a source without a relay, or enables a disabled proposer.
async fn refuse_risky_change(wanted: &PolicyChange, replicas: &ClusterConnection) -> Result<(), Failure> {
    let refuse = |why: String| Failure::refusal_error(anyhow::anyhow!("nothing was signed, because {why}"));
    if let Some(warning) = wanted.cut_off_warning() {
        return Err(refuse(warning)
            .with_hint("keep the [[relay]], or add --force if the telemetry arrives in another way"));
    }
    if let Some(warning) = wanted.warning_on_enabled_proposers(replicas).await? {
        return Err(
            refuse(warning).with_hint("add --force to enable it, or keep its old key until it may act again")
        );
    }
    Ok(())
}

/// Refuses to remove all policies and targets, and asks a person at a terminal before other large removals.
/// Without a terminal, or with JSON output, those only get a warning.
async fn confirm_removals(wanted: &PolicyChange, output: CliOutput) -> Result<(), Failure> {
    let refuse = |why: &str| Failure::refusal_error(anyhow::anyhow!("nothing was signed, because {why}"));
    if removes_everything(wanted) {
        return Err(refuse("the file has no policies and no targets")
            .with_hint("`quorate policy show` prints the active ones; to remove them all, add --force"));
    }

    // A removal is large if it has many items, or at least half of all and more than one.
    let is_large = |removed: usize, all: usize| removed >= MANY || (removed > 1 && 2 * removed >= all);
    let [(policies, all_policies), (targets, all_targets)] = wanted.count_removals();
    if !is_large(policies, all_policies) && !is_large(targets, all_targets) {
        return Ok(());
    }
    let summary =
        format!("this removes {policies} of {all_policies} policies and {targets} of {all_targets} targets");
    // A script cannot answer a question, so it only gets a warning.
    if !io::stdin().is_terminal() || output.format() != OutputFormat::Human {
        return Ok(output.warn(summary)?);
    }

    let is_confirmed = ask_for_yes(format!("{summary}; type yes to sign it: ")).await?;
    if is_confirmed { Ok(()) } else { Err(refuse("you did not confirm it")) }
}

/// Returns whether the change removes something, and leaves no policy, target or pattern.
fn removes_everything(wanted: &PolicyChange) -> bool {
    let new = &wanted.genesis;
    let is_file_empty = new.declarations().next().is_none()
        && new.present_targets().next().is_none()
        && new.patterns().is_empty();
    // `beside` has the differences outside policies, such as those in targets.
    let mut differences = wanted.diff.policies.iter().chain(&wanted.diff.beside);
    is_file_empty && differences.any(|entry| entry.kind == DifferenceKind::Removed)
}

/// Shows `question` on the terminal, and returns whether the answer is `yes`.
async fn ask_for_yes(question: String) -> Result<bool, Failure> {
    // The output may go to a pipe, where nobody would see the question.
    let terminal = File::options().write(true).open("/dev/tty");
    if terminal.and_then(|mut terminal| terminal.write_all(question.as_bytes())).is_err() {
        print_error(question);
    }
    let line =
        tokio::task::spawn_blocking(|| io::stdin().lines().next()).await.map_err(Failure::operation_error)?;
    Ok(line.and_then(Result::ok).is_some_and(|line| line.trim().eq_ignore_ascii_case("yes")))
}

pub(super) async fn report_unmatched_names(
    wanted: &PolicyChange,
    access: &AccessFlags,
    output: CliOutput,
) -> Result<(), Failure> {
    unmatched::print(&unmatched::find(&wanted.preview(), KnownObjects::Members, access).await, output)
}

/// Warns if the change removes a target that a proposal holds, which means keeps in a temporary state. The
/// target's earlier state would then never be restored.
pub(super) async fn warn_of_ended_holds(
    wanted: &PolicyChange,
    replicas: &ClusterConnection,
    output: CliOutput,
) -> Result<(), Failure> {
    // The warning is only advice, so a failed query must not prevent the change.
    let proposals = Box::pin(replicas.fetch_proposals()).await.unwrap_or_default().proposals;
    for held in proposals.iter().map(|status| &status.proposal).filter(|proposal| proposal.holds_target()) {
        let target = &held.change.target;
        let is_removed =
            wanted.genesis.target(target).is_none() && wanted.genesis.covering_pattern(target).is_none();
        if is_removed {
            output.warn(format_args!(
                "removing {target} ends {}, so nothing will return it to {}; do that in the engine",
                held.label(),
                held.change.from
            ))?;
        }
    }
    Ok(())
}
