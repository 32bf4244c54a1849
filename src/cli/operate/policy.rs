//! `quorate policy`: checks a policy file, compares it with the active policies, and signs the change.
//!
//! A change takes effect only after operators of enough owners have signed the same policies. Invariant: the
//! operator signs exactly the diff that was printed, against active policies confirmed by f+1 replicas.

pub(crate) mod pending;
pub(crate) mod series;
mod zones;

use serde::Serialize;
use std::{collections::BTreeSet, fmt, path::PathBuf};

use crate::{
    ExitCode, Failure,
    common::operator::{ClusterConnection, OperatorArguments, OperatorSession, ReplicaQueryArgs},
    output::CliOutput,
};
use quorate_api::ServedPolicies;
use quorate_config::{PolicyDiff, PolicyFile, coverage::CoverageReport, time_zones::time_zone_warnings};
use quorate_documents::{genesis::Genesis, root::VerifiedRoot};
use quorate_knowledge::{
    fold::requested_change_digest,
    operator_request::{
        OperatorAction,
        policy_list::PolicyList,
        source_owners::SourceChange,
        target_list::{RequiredOwners, TargetChange},
        times_change::TimingChange,
    },
};
use quorate_runtime::clock::wall_clock;
use quorate_types::{Digest, UnixMillis, Utc};

const HELP_EXAMPLES: &str = "\
Examples:
  quorate policy show > policy.toml
      save the active policies to a file that you can edit
  quorate policy check policy.toml --replica http://10.0.0.1:8100
      validate the file, and check that the cluster receives the series it refers to
  quorate policy diff policy.toml
      list the changes key by key, and who has signed them
  quorate policy apply policy.toml --operator-key operator.key
      sign the change; it takes effect once operators of enough owners have signed

A policy file can change policies, targets and their limits, source owners, calendars, proposers, and timing parameters. Changing window, series_limit or \
checkpoint_interval needs a new epoch: see `quorate cluster propose`.

Exit codes: 0 done, 1 the replicas do not respond or do not agree, 4 refused, 78 the file is invalid.";

/// Show the active policies, or change them together with other owners
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub struct PolicyArgs {
    #[command(subcommand)]
    command: PolicyCommand,
}

#[derive(Debug, clap::Subcommand)]
enum PolicyCommand {
    /// Validate a policy file; with --replica or `QUORATE_REPLICAS`, also check that its series exist
    Check(series::PolicyCheckArgs),
    /// Print the active policies as a policy file
    Show(ReplicaQueryArgs),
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
    /// The policy file
    file: PathBuf,
    #[command(flatten)]
    replicas: ReplicaQueryArgs,
}

#[derive(Debug, clap::Args)]
struct ApplyArguments {
    /// The policy file
    file: PathBuf,
    #[command(flatten)]
    operator: OperatorArguments,
}

/// Runs `quorate policy`.
///
/// # Errors
/// Returns [`Failure`] if the file is invalid, the replicas do not agree, or the request is refused.
pub async fn run(arguments: PolicyArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    match arguments.command {
        PolicyCommand::Check(arguments) => series::run(arguments, output).await,
        PolicyCommand::Zones(arguments) => zones::run(&arguments, output),
        PolicyCommand::Show(replicas) => {
            let served = ClusterConnection::open(replicas, output).await?.await_policies(|_| true).await?;
            output.document(&served.text)?;
            Ok(ExitCode::Done)
        }
        PolicyCommand::Diff(DiffArguments { file, replicas }) => {
            let file = PolicyFile::read(&file).map_err(Failure::config_error)?;
            let replicas = ClusterConnection::open(replicas, output).await?;
            let served = replicas.await_policies(|_| true).await?;
            let wanted = RequestedPolicyChange::fetch(&file, &served, &replicas).await?;
            output.event(&PolicyProgress::new(&wanted, &served, &replicas.root))?;
            Ok(ExitCode::Done)
        }
        PolicyCommand::Apply(arguments) => apply(arguments, output).await,
        PolicyCommand::Withdraw(operator) => {
            OperatorSession::open(operator, output)
                .await?
                .submit_and_report(OperatorAction::WithdrawPolicies {})
                .await
        }
    }
}

async fn apply(arguments: ApplyArguments, output: CliOutput) -> Result<ExitCode, Failure> {
    let file = PolicyFile::read(&arguments.file).map_err(Failure::config_error)?;
    let session = OperatorSession::open(arguments.operator, output).await?;
    let served = session.replicas.await_policies(|_| true).await?;
    let wanted = RequestedPolicyChange::fetch(&file, &served, &session.replicas).await?;
    if wanted.diff.is_empty() {
        output.event(&PolicyProgress::new(&wanted, &served, &session.replicas.root))?;
        return Ok(ExitCode::Done);
    }
    output.human_line(&wanted.diff)?;
    time_zone_warnings(&wanted.genesis.governance, wall_clock())
        .iter()
        .try_for_each(|warning| output.warn(warning))?;
    if let Some(coverage) = wanted.coverage_report() {
        output.human_line(coverage)?;
    }
    sign_change(&session, &file, served, wanted, output).await
}

/// Signs a change that was shown to the operator, and prints how many signatures it still needs.
async fn sign_change(
    session: &OperatorSession,
    file: &PolicyFile,
    served: ServedPolicies,
    wanted: RequestedPolicyChange,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    session.commit(wanted.build_request()).await.map_err(|failure| {
        if wanted.lacks_removed && failure.code() == ExitCode::Refused {
            failure.with_hint(
                "if the file adds a target that was removed earlier, upgrade the replicas first: they \
                     could not report which targets were removed",
            )
        } else {
            failure
        }
    })?;
    let me = session.operator().map(|operator| operator.name.clone()).unwrap_or_default();
    // Replicas that have not applied the request yet still serve the previous state.
    let before = served.text;
    let is_reported = |served: &ServedPolicies| {
        let mut signatures = served.status.waiting.iter();
        served.text != before || signatures.any(|one| one.operator == me && one.policies == wanted.digest)
    };
    let served = session.replicas.await_policies(is_reported).await?;
    let is_changed = served.text != before;
    let wanted = if is_changed { RequestedPolicyChange::new(file, &served)? } else { wanted };
    let progress = PolicyProgress::new(&wanted, &served, &session.replicas.root);
    if is_changed && !progress.in_force {
        let error = anyhow::anyhow!("a different policy change took effect in the meantime");
        return Err(Failure::refusal_error(error).with_hint("compare again with `quorate policy diff FILE`"));
    }
    output.event(&PolicyProgress { changes: None, coverage: None, warnings: Vec::new(), ..progress })?;
    Ok(ExitCode::Done)
}

/// The change that a policy file requests, relative to the active policies.
struct RequestedPolicyChange {
    in_force: Genesis,
    genesis: Genesis,
    /// The changes to targets, if any.
    targets: Option<TargetChange>,
    /// The changes to source owners, if any.
    sources: Option<SourceChange>,
    /// The changes to timing parameters, if any.
    times: Option<TimingChange>,
    /// The digest that identifies this change. Signatures for the same change have the same digest.
    digest: Digest,
    diff: PolicyDiff,
    /// Whether the file adds targets, and the replicas could not report which of those targets existed before
    /// and were removed.
    lacks_removed: bool,
}

impl RequestedPolicyChange {
    /// Compares the file with the active policies, including the entries of removed targets that the file
    /// adds again.
    ///
    /// The policy text that replicas serve omits removed targets, but the digests that identify a change
    /// include them (FOLD-O17).
    async fn fetch(
        file: &PolicyFile,
        served: &ServedPolicies,
        replicas: &ClusterConnection,
    ) -> Result<Self, Failure> {
        let wanted = Self::new(file, served)?;
        let Self { in_force, genesis, sources, times, .. } = &wanted;
        let added: BTreeSet<_> = file.targets().filter(|id| in_force.target(id).is_none()).collect();
        if added.is_empty() {
            return Ok(wanted);
        }
        // Replicas of earlier releases do not support this query. A target with a new name can still be
        // added.
        let Ok(removed) = replicas.client.fetch_removed_targets(&added, &replicas.root).await else {
            return Ok(Self { lacks_removed: true, ..wanted });
        };
        let entries = in_force.targets.iter().cloned().chain(removed).collect();
        let before = Genesis {
            relays: in_force.relays.clone(),
            governance: in_force.governance.clone(),
            ..Genesis::new(in_force.rules, in_force.parameters, entries, in_force.sources.clone())
        };
        let targets = TargetChange::from_difference(&before.targets, &genesis.targets);
        let list = targets.as_ref().map(|change| &change.targets);
        let digest = requested_change_digest(genesis, list, sources.as_ref(), times.as_ref(), &before);
        Ok(Self { targets, digest, ..wanted })
    }

    /// Compares the file with the active policies.
    ///
    /// # Errors
    /// Returns [`Failure`] with code 4 if the file makes a change that needs a new root.
    fn new(file: &PolicyFile, served: &ServedPolicies) -> Result<Self, Failure> {
        let in_force = series::served_genesis(served)?;
        let is_first = !in_force.rules.reconfigures_within_an_epoch();
        let fixed = if is_first {
            "changing timing parameters, targets or their limits needs a new root; start from the \
             output of `quorate policy show`"
        } else {
            "this change needs a new epoch: `quorate cluster propose --help`"
        };
        let unknown = file.targets().find(|target| is_first && in_force.target(target).is_none());
        if let Some(unknown) = unknown {
            return Err(
                Failure::refusal_error(anyhow::anyhow!("there is no target {unknown}")).with_hint(fixed)
            );
        }
        let genesis = file.genesis_with_defaults_from(&in_force).map_err(|error| {
            let next = "a new target needs `owner` and `agent`; set `agent` to the public key that `quorate key \
                 new` creates on the agent's machine";
            Failure::config_error(error).with_hint(next)
        })?;
        genesis.check().map_err(Failure::refusal_error)?;
        let diff = PolicyDiff::compute(&in_force, &genesis);
        if !diff.fixed.is_empty() {
            let fixed_lines: Vec<String> = diff.fixed.iter().map(ToString::to_string).collect();
            let error = anyhow::anyhow!(
                "the file changes settings that a policy update cannot change:\n{}",
                fixed_lines.join("\n")
            );
            return Err(Failure::refusal_error(error).with_hint(fixed));
        }
        let targets = TargetChange::from_difference(&in_force.targets, &genesis.targets);
        let list = targets.as_ref().map(|change| &change.targets);
        if let Some(why) = list.and_then(|list| list.apply_to(&in_force.targets).err()) {
            return Err(Failure::refusal_error(anyhow::anyhow!(why)));
        }
        let sources = SourceChange::from_geneses(&in_force, &genesis);
        let times = TimingChange::from_difference(&in_force.parameters, &genesis.parameters);
        let digest = requested_change_digest(&genesis, list, sources.as_ref(), times.as_ref(), &in_force);
        Ok(Self { targets, sources, times, digest, in_force, genesis, diff, lacks_removed: false })
    }

    /// Returns the targets that the file's templates would cover, or `None` if there is nothing to report.
    fn coverage_report(&self) -> Option<CoverageReport> {
        Some(CoverageReport::from_genesis(&self.genesis, Some(&self.in_force)))
            .filter(|coverage| !coverage.is_empty())
    }

    /// Builds the request that the operator signs for this policy change.
    fn build_request(&self) -> OperatorAction {
        OperatorAction::ChangePolicies {
            in_force: self.in_force.policies_digest(),
            policies: PolicyList::from_difference(
                &self.in_force.declared_policies(),
                &self.genesis.declared_policies(),
            )
            .with_governance(&self.in_force.governance, &self.genesis.governance),
            targets: self.targets.clone(),
            sources: self.sources.clone().map(Box::new),
            times: self.times.clone().map(Box::new),
        }
    }

    /// Returns the owners whose approval of this change is mandatory, and the minimum total number of owners
    /// that must approve it. An owner approves through the signature of one of its operators.
    fn required_owners(&self, owners_needed: usize) -> (BTreeSet<String>, usize) {
        let asked =
            self.targets.as_ref().map(|change| change.targets.required_owners(&self.in_force.targets));
        let RequiredOwners { mut of_wider, of_narrower } = asked.unwrap_or_default();
        let sources = self.sources.as_ref().map(|change| change.all_required_owners(&self.in_force));
        of_wider.extend(sources.into_iter().flatten());
        of_wider.extend(
            self.genesis
                .governance
                .owners_of_changed_proposers(&self.in_force.governance, &self.genesis.targets),
        );
        let only_less = of_wider.is_empty() && !of_narrower.is_empty();
        if only_less
            && self.genesis.policies_digest() == self.in_force.policies_digest()
            && self.times.is_none()
        {
            return (of_narrower, 0);
        }
        (of_wider, owners_needed)
    }
}

/// The approval progress of the change in a policy file.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "policies")]
struct PolicyProgress {
    /// The digest of the requested policies.
    policies: Digest,
    in_force: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    changes: Option<PolicyDiff>,
    #[serde(skip_serializing_if = "Option::is_none")]
    coverage: Option<CoverageReport>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    /// The operators who have signed the change.
    signed_by: Vec<String>,
    /// The number of additional owners whose operators must sign.
    owners_missing: usize,
    /// The owners whose operators must sign because their targets or sources change.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    must_sign: Vec<String>,
    /// The operators who can still sign, because their owner has no signature yet.
    may_sign: Vec<String>,
    /// The time at which the earliest of the signatures expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    until_ms: Option<UnixMillis>,
}

impl PolicyProgress {
    fn new(wanted: &RequestedPolicyChange, served: &ServedPolicies, root: &VerifiedRoot) -> Self {
        let status = &served.status;
        let policies = wanted.digest;
        let settled = Self {
            policies,
            in_force: true,
            changes: None,
            coverage: None,
            warnings: time_zone_warnings(&wanted.genesis.governance, wall_clock()),
            signed_by: status.signed_by.clone(),
            owners_missing: 0,
            must_sign: Vec::new(),
            may_sign: Vec::new(),
            until_ms: None,
        };
        if wanted.diff.is_empty() {
            return Self { policies: status.in_force, ..settled };
        }
        let now = wall_clock();
        let signatures = status.waiting.iter().filter(|one| one.policies == policies && one.until_ms >= now);
        let owners: BTreeSet<&str> = signatures.clone().map(|one| one.owner.as_str()).collect();
        let (mut must_sign, needed) = wanted.required_owners(status.owners_needed);
        must_sign.retain(|owner| !owners.contains(owner.as_str()));
        let may_sign =
            |key| root.operators().scope_of(key).allows(quorate_documents::root::RequestKind::Policies);
        let others = root.operators().iter().filter(|(key, _)| may_sign(*key)).map(|(_, operator)| operator);
        // If only specific owners must sign, signatures from other owners do not count.
        let helps = |owner: &String| needed > 0 || must_sign.contains(owner);
        let others = others.filter(|one| helps(&one.owner) && !owners.contains(one.owner.as_str()));
        let may_sign = others.map(|operator| format!("{} ({})", operator.name, operator.owner)).collect();
        Self {
            in_force: false,
            changes: Some(wanted.diff.clone()),
            coverage: wanted.coverage_report(),
            signed_by: signatures.clone().map(|one| one.operator.clone()).collect(),
            owners_missing: needed.saturating_sub(owners.len()).max(must_sign.len()),
            must_sign: must_sign.into_iter().collect(),
            may_sign,
            until_ms: signatures.map(|one| one.until_ms).min(),
            ..settled
        }
    }
}

impl fmt::Display for PolicyProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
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
        } = self;
        if let Some(changes) = changes {
            writeln!(f, "{changes}")?;
        }
        if let Some(coverage) = coverage {
            writeln!(f, "{coverage}")?;
        }
        warnings.iter().try_for_each(|warning| writeln!(f, "warning: {warning}"))?;
        let signers = signed_by.join(", ");
        match (in_force, signed_by.is_empty()) {
            (true, true) => write!(
                f,
                "this configuration is in force; its policies ({policies:?}) are those from the genesis"
            ),
            (true, false) => write!(f, "these policies ({policies:?}) are in force, signed by {signers}"),
            (false, true) => write!(f, "no operator has signed these policies yet ({policies:?})"),
            (false, false) => {
                let until = until_ms.map_or_else(String::new, |until| format!(", until {}", Utc(until)));
                write!(f, "these policies ({policies:?}) are signed by {signers}{until}")
            }
        }?;
        if *in_force {
            return Ok(());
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
