//! `quorate policy`: checks a policy file, compares it with the active policies, and signs the change.
//!
//! A change takes effect only after operators of enough owners have signed the same policies. Invariant: the
//! operator signs exactly the diff that was printed, against active policies confirmed by f+1 replicas.

mod change;
mod list;
pub(crate) mod series;
mod starter;
mod zones;

use anyhow::Context as _;
use std::{fmt, path::PathBuf};

use self::change::{ApplyArguments, apply, prepare_change, warn_of_ended_holds};
use crate::{
    ExitCode, Failure,
    common::{
        connection::accept_any,
        files::rewrite_file,
        operator::{OperatorArguments, ReplicaQueryArgs, submit_and_report},
        profile::POLICY_VARIABLE,
    },
    output::{CliOutput, Printed},
};
use quorate_client::policy_change::{PolicyChange, PolicyProgress};
use quorate_config::{PolicyFile, enable_policy, expand_group, warnings_under_rules, without_defaults};
use quorate_documents::{genesis::Genesis, pattern::Pattern};
use quorate_knowledge::operator_request::OperatorAction;
use quorate_runtime::{config_file::ConfigText, text_file};
use quorate_types::Utc;

const HELP_EXAMPLES: &str = "\
Examples:
  quorate policy list
  quorate policy enable keeps-failing
      let a policy of your team's file act
  quorate policy show --brief > policy.toml
      save the active policies to a file that you can edit
  quorate policy diff policy.toml
      list the changes key by key, and who has signed them
  quorate policy apply policy.toml --operator-key operator.key
      sign the change; it takes effect once operators of enough owners have signed

A policy file can change policies, targets and their limits, patterns, source owners, calendars, proposers, and timing parameters. Changing window, series_limit or \
checkpoint_interval needs a new epoch: see `quorate cluster propose`.

Exit codes: 0 done, 1 the replicas do not respond or do not agree, 3 `starter --apply` must be run again, 4 refused, 78 the file is invalid.";

/// Show, enable or change the policies
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub struct PolicyArgs {
    #[command(subcommand)]
    command: PolicyCommand,
}

#[derive(Debug, clap::Subcommand)]
enum PolicyCommand {
    /// Validate a policy file; with --replica or `QUORATE_REPLICAS`, also check that its series exist
    #[command(hide = true)]
    Check(series::PolicyCheckArgs),
    /// List the active policies, what each does, and whether it may act
    List(ReplicaQueryArgs),
    /// Show how a team's policies differ from the starter that acts on the watcher's gauges, or move to that starter
    Starter {
        /// Add the watcher if there is none, and otherwise sign the change
        #[arg(long)]
        apply: bool,
        #[command(flatten)]
        arguments: ApplyArguments,
    },
    /// Print the active policies as a policy file
    Show {
        /// Leave out the settings that have their default value
        #[arg(long)]
        brief: bool,
        #[command(flatten)]
        replicas: ReplicaQueryArgs,
    },
    /// Set a policy's mode to "act" in a policy file that matches the active policies, and apply that file
    Enable {
        /// The policy's name, or the part of several names before a dot
        name: String,
        #[command(flatten)]
        apply: ApplyArguments,
    },
    /// Show the changes that a policy file would make, and who has signed them
    Diff(DiffArguments),
    /// Vote to replace the active policies with those in a file
    Apply(ApplyArguments),
    /// Withdraw this operator's signature from a pending policy change
    Withdraw(OperatorArguments),
    /// Write the offsets of the calendars' time zones into a policy file
    Zones(zones::ZonesArgs),
}

#[derive(Debug, clap::Args)]
struct DiffArguments {
    /// The policy file [default: the team's]
    #[arg(env = POLICY_VARIABLE, hide_env = true)]
    file: PathBuf,
    #[command(flatten)]
    replicas: ReplicaQueryArgs,
}

/// Runs `quorate policy`.
///
/// # Errors
/// Returns [`Failure`] if the file is invalid, the replicas do not agree, or the request is refused.
pub async fn run(arguments: PolicyArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    match arguments.command {
        PolicyCommand::Check(arguments) => series::run(arguments, output).await.map(|_| ExitCode::Done),
        PolicyCommand::Enable { name, apply } => Box::pin(enable(&name, apply, output)).await,
        PolicyCommand::List(replicas) => Box::pin(list::run(replicas, output)).await,
        PolicyCommand::Starter { apply, arguments } => Box::pin(starter::run(apply, arguments, output)).await,
        PolicyCommand::Zones(arguments) => zones::run(&arguments, output),
        PolicyCommand::Show { brief, replicas } => {
            // Warnings go to standard error, so that the policies can be redirected to a file.
            let output = output.beside_document();
            let served = replicas.connect(output).await?.await_policies(accept_any).await?;
            output.document(if brief { without_defaults(&served.text) } else { served.text.clone() })?;
            if let Ok(file) = PolicyFile::parse("the policies in force", &served.text) {
                for warning in warnings_under_rules(file.placeholder_genesis()) {
                    output.warn(warning)?;
                }
            }
            Ok(ExitCode::Done)
        }
        PolicyCommand::Diff(DiffArguments { file, replicas }) => {
            let file = PolicyFile::read(&file).map_err(Failure::config_error)?;
            let access = &replicas.cluster.access;
            let replicas = replicas.connect(output).await?;
            let wanted = PolicyChange::from_file(file, &replicas).await?;
            change::report_unmatched_names(&wanted, access, output).await?;
            if let Some(note) = wanted.note_on_kept_relays() {
                output.human_line(note)?;
            }
            warn_of_ended_holds(&wanted, &replicas, output).await?;
            if let Some(warning) = wanted.warning_on_enabled_proposers(&replicas).await? {
                output.warn(warning)?;
            }
            output.event(&Printed(&wanted.progress(&replicas.root)))?;
            Ok(ExitCode::Done)
        }
        PolicyCommand::Apply(arguments) => {
            let file = PolicyFile::read(&arguments.file).map_err(Failure::config_error)?;
            let (session, wanted) = prepare_change(file, &arguments, output).await?;
            apply(wanted, &arguments, &session, output).await
        }
        PolicyCommand::Withdraw(operator) => {
            let session = operator.open_session(output).await?;
            submit_and_report(&session, OperatorAction::WithdrawPolicies {}, output).await
        }
    }
}

/// Sets a policy, or each policy of a group, to `mode = "act"`, signs that change, and then saves the file.
/// It refuses if the file differs from the active policies in any other way.
async fn enable(name: &str, arguments: ApplyArguments, output: CliOutput) -> Result<ExitCode, Failure> {
    let file = arguments.file.display().to_string();
    let mut text = text_file::read(&arguments.file).context(file.clone()).map_err(Failure::config_error)?;
    let names = expand_group(ConfigText { file: &file, text: &text }, name).map_err(Failure::config_error)?;
    for name in &names {
        text = enable_policy(ConfigText { file: &file, text: &text }, name).map_err(Failure::config_error)?;
    }
    let edited = PolicyFile::parse(&file, &text).map_err(Failure::config_error)?;
    let (session, wanted) = prepare_change(edited, &arguments, output).await?;

    // An outdated file would undo every change that was made from another copy, such as a freeze.
    let mut other_changes = wanted.diff.clone();
    other_changes.policies.retain(|entry| {
        let changes_only_mode = entry.keys.keys().eq(["then.mode"]);
        let is_requested = names.contains(&entry.name) && changes_only_mode;
        !is_requested
    });
    if !other_changes.is_empty() {
        output.human_line(&other_changes)?;
        let error = anyhow::anyhow!("nothing was signed, because {file} differs from the active policies");
        return Err(Failure::refusal_error(error).with_hint(
            "if the file is outdated, update it from `quorate policy show`; \
             to make the changes above, run `quorate policy apply`",
        ));
    }

    report_permissions(&names, &wanted.genesis, &arguments, output).await?;
    let code = apply(wanted, &arguments, &session, output).await?;
    // The file is saved only after signing. Otherwise a refused edit would stay in it, and take effect with
    // the next unrelated change.
    rewrite_file(&arguments.file, &text).map_err(|failure| {
        failure
            .with_hint("the change is signed; make it in the file too, or the next `policy apply` undoes it")
    })?;
    for name in &names {
        output.human_line(format_args!("{file}: policy {name} has mode = \"act\""))?;
    }
    output.human_line(format_args!(
        "  next: `quorate why {name}`, and `quorate backup FILE` to keep the change"
    ))?;
    Ok(code)
}

/// Warns if the agent's login to the engine could not apply the plans of the policies with these `names`, or
/// notes that this was not checked.
async fn report_permissions(
    names: &[String],
    genesis: &Genesis,
    arguments: &ApplyArguments,
    output: CliOutput,
) -> Result<(), Failure> {
    // Find the patterns whose members these policies could change.
    let mut target_globs = Vec::new();
    for (policy, _instances) in genesis.declarations() {
        if names.contains(&policy.name)
            && let Some(for_each) = &policy.for_each
        {
            target_globs.push(&for_each.target);
        }
    }
    let is_affected = |pattern: &&Pattern| target_globs.iter().any(|glob| pattern.may_overlap(glob));
    let patterns = Vec::from_iter(genesis.patterns().iter().filter(is_affected));

    // Only a team's directory has the agent's login, and permissions are checked for each pattern.
    if let Some(team) = arguments.operator.cluster().access.team()
        && !patterns.is_empty()
    {
        return crate::team::print_permissions(&team, patterns, output).await;
    }
    output.human_line(
        "note: the agent's login was not checked; run `quorate agent check` on the agent's machine",
    )?;
    Ok(())
}

impl fmt::Display for Printed<'_, PolicyProgress> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PolicyProgress {
            policies,
            in_force,
            changes,
            coverage,
            warnings,
            signed_by,
            owners_missing,
            must_sign,
            may_sign,
            until_ms,
        } = self.0;
        if let Some(changes) = changes {
            writeln!(f, "{changes}")?;
        }
        if let Some(coverage) = coverage {
            writeln!(f, "{coverage}")?;
        }
        warnings.iter().try_for_each(|warning| writeln!(f, "warning: {warning}"))?;
        let signers = signed_by.join(", ");
        if *in_force {
            return if signed_by.is_empty() {
                write!(
                    f,
                    "this configuration is in force; its policies ({policies:?}) are those from the genesis"
                )
            } else {
                write!(f, "these policies ({policies:?}) are in force, signed by {signers}")
            };
        }

        if signed_by.is_empty() {
            write!(f, "no operator has signed these policies yet ({policies:?})")?;
        } else {
            let until = until_ms.map_or_else(String::new, |until| format!(", until {}", Utc(until)));
            write!(f, "these policies ({policies:?}) are signed by {signers}{until}")?;
        }

        let owners = if *owners_missing == 1 { "owner" } else { "owners" };
        write!(
            f,
            "\noperators of {owners_missing} more {owners} must sign, each with `quorate review --operator-key KEY`: {}",
            may_sign.join(", ")
        )?;
        if must_sign.is_empty() {
            return Ok(());
        }
        write!(
            f,
            "\n  the signers must include the owners of the changed targets, sources and proposers: {}",
            must_sign.join(", ")
        )
    }
}
