//! `quorate proposal` and `quorate proposer`: list proposals and proposers, and decide on them.
//!
//! Invariant: an operator signs only the full digest of a proposal that f+1 replicas agree on.

use anyhow::anyhow;
use serde::Serialize;
use std::fmt;

use crate::{
    ExitCode, Failure,
    common::{
        cluster::parse_target,
        operator::{OperatorArguments, ReplicaQueryArgs, submit_and_report},
        proposals::ProposalEvent,
    },
    output::CliOutput,
};
use quorate_api::proposals::{ProposalStatus, ProposerStatus};
use quorate_client::OperatorSession;
use quorate_knowledge::{operator_request::OperatorAction, proposal::ProposalAction};
use quorate_types::{Digest, TargetId};

/// The shortest accepted start of a digest. An author cannot practically make two proposals that share it.
const MIN_ID_LENGTH: usize = 12;

const PROPOSAL_EXAMPLES: &str = "\
Examples:
  quorate proposal new airflow/pool/extract --slots 6 --for 2h --reason \"backfill of March\"
  quorate proposal list
  quorate proposal approve 3f9c01ab77de --operator-key operator.key
  quorate proposal release 3f9c01ab77de --operator-key operator.key

`quorate propose` is short for `quorate proposal new`. `quorate review` shows each proposal before you sign.

Exit codes: 0 done, 1 the replicas do not respond or do not agree, 4 refused.";

const PROPOSER_EXAMPLES: &str = "\
Examples:
  quorate proposal proposer list
  quorate proposal proposer disable on-call-agent --operator-key operator.key

Proposers are defined in the policy file: see docs/policies.md.

Exit codes: 0 done, 1 the replicas do not respond or do not agree, 4 refused.";

/// Propose a change to a target, or list, approve or reject proposals
#[derive(Debug, clap::Args)]
#[command(after_help = PROPOSAL_EXAMPLES)]
pub(crate) struct ProposalArgs {
    #[command(subcommand)]
    command: ProposalCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ProposalCommand {
    New(Box<super::propose::ProposeArgs>),
    /// List the unfinished and the recent proposals, oldest first
    List {
        /// List only this target's proposals
        #[arg(long, value_name = "NAME", value_parser = parse_target)]
        target: Option<TargetId>,
        #[command(flatten)]
        replicas: ReplicaQueryArgs,
    },
    /// Approve a waiting proposal
    Approve(DecisionArgs),
    /// Reject a proposal that has no plan yet, such as your own
    Reject(DecisionArgs),
    /// End a proposal's hold now, which restores the earlier state
    Release(DecisionArgs),
    Proposer(ProposerArgs),
}

#[derive(Debug, clap::Args)]
struct DecisionArgs {
    /// The proposal's digest, or its first 12 or more characters
    id: String,
    #[command(flatten)]
    operator: OperatorArguments,
}

/// Show the scripts and AI agents that may propose changes, or disable one
#[derive(Debug, clap::Args)]
#[command(after_help = PROPOSER_EXAMPLES)]
pub(crate) struct ProposerArgs {
    #[command(subcommand)]
    command: ProposerCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ProposerCommand {
    /// List the proposers with their modes and track records
    List(ReplicaQueryArgs),
    /// Refuse a proposer's proposals, including those that are not applied yet
    Disable(NamedProposer),
    /// Enable a proposer that you disabled
    Enable(NamedProposer),
}

#[derive(Debug, clap::Args)]
struct NamedProposer {
    /// The proposer's name
    name: String,
    #[command(flatten)]
    operator: OperatorArguments,
}

pub(crate) async fn run(arguments: ProposalArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    match arguments.command {
        ProposalCommand::New(arguments) => super::propose::run(*arguments, output).await,
        ProposalCommand::Proposer(arguments) => run_proposer(arguments, output).await,
        ProposalCommand::List { target, replicas } => list(target, replicas, output).await,
        ProposalCommand::Approve(arguments) => {
            let approve = |target, proposal| ProposalAction::Approve { target, proposal };
            find_and_decide(arguments, approve, output).await
        }
        ProposalCommand::Reject(arguments) => {
            let reject = |target, proposal| ProposalAction::Reject { target, proposal };
            find_and_decide(arguments, reject, output).await
        }
        ProposalCommand::Release(arguments) => {
            let release = |target, proposal| ProposalAction::EndHold { target, proposal };
            find_and_decide(arguments, release, output).await
        }
    }
}

/// Prints the recent proposals, oldest first, for `target` or else for all targets.
async fn list(
    target: Option<TargetId>,
    replicas: ReplicaQueryArgs,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let mut proposals = replicas.connect(output).await?.fetch_proposals().await?.proposals;
    if let Some(target) = target {
        proposals.retain(|status| status.proposal.change.target == target);
    }
    proposals.sort_by_key(|status| status.proposal.submitted_ms);
    if proposals.is_empty() {
        output.human_line("there are no recent proposals")?;
    }
    for status in &proposals {
        output.event(&ProposalEvent { status })?;
    }
    Ok(ExitCode::Done)
}

/// Finds the one proposal whose digest starts with `id`, and signs a decision on it.
async fn find_and_decide(
    DecisionArgs { id, operator }: DecisionArgs,
    action: fn(TargetId, Digest) -> ProposalAction,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    if id.len() < MIN_ID_LENGTH {
        return Err(Failure::usage_error(anyhow!(
            "give at least {MIN_ID_LENGTH} characters of the proposal's digest"
        )));
    }
    let session = operator.open_session(output).await?;
    let mut matching = session.replicas.fetch_proposals().await?.proposals;
    matching.retain(|status| status.proposal.id.to_string().starts_with(&id));
    let [status] = &matching[..] else {
        let count = if matching.is_empty() { "no" } else { "more than one" };
        return Err(Failure::refusal_error(anyhow!(
            "{count} recent proposal has a digest that starts with {id:?}"
        ))
        .with_hint("see `quorate proposal list`"));
    };
    decide(&session, status, action, output).await.map(|()| ExitCode::Done)
}

/// Signs a decision on a proposal, and prints the proposal afterwards.
///
/// `before` is the proposal's status before the decision. `action` builds the decision from the proposal's
/// target and ID.
pub(super) async fn decide(
    session: &OperatorSession,
    before: &ProposalStatus,
    action: fn(TargetId, Digest) -> ProposalAction,
    output: CliOutput,
) -> Result<(), Failure> {
    let target = &before.proposal.change.target;
    let id = before.proposal.id;
    submit_and_report(session, OperatorAction::Proposal { action: action(target.clone(), id) }, output)
        .await?;
    // Wait until the replicas show the decision's effect on the proposal.
    let status =
        session.replicas.await_proposal((target, id), |status| status.proposal != before.proposal).await?;
    Ok(output.event(&ProposalEvent { status: &status })?)
}

/// Runs `quorate proposer`, which lists, enables or disables proposers: the scripts and AI agents that may
/// propose changes.
pub(crate) async fn run_proposer(arguments: ProposerArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    match arguments.command {
        ProposerCommand::List(replicas) => {
            let proposers = replicas.connect(output).await?.fetch_proposals().await?.proposers;
            if proposers.is_empty() {
                output.human_line("the policy file has no [[proposer]]")?;
            }
            proposers.iter().try_for_each(|(name, status)| output.event(&ProposerEvent { name, status }))?;
            Ok(ExitCode::Done)
        }
        ProposerCommand::Enable(NamedProposer { name, operator }) => {
            let action = ProposalAction::Enable { proposer: name };
            let session = operator.open_session(output).await?;
            submit_and_report(&session, OperatorAction::Proposal { action }, output).await
        }
        ProposerCommand::Disable(NamedProposer { name, operator }) => {
            let session = operator.open_session(output).await?;
            let author = format!("proposer {name}");
            let action = ProposalAction::Disable { proposer: name };
            let code = submit_and_report(&session, OperatorAction::Proposal { action }, output).await?;
            // Show the proposals with which it still holds targets. It is already disabled, so a failed query
            // must not fail the command.
            let all = session.replicas.fetch_proposals().await.unwrap_or_default().proposals;
            for status in &all {
                if status.proposal.author.name == author && status.proposal.holds_target() {
                    output.event(&ProposalEvent { status })?;
                }
            }
            Ok(code)
        }
    }
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "proposer")]
struct ProposerEvent<'a> {
    name: &'a str,
    #[serde(flatten)]
    status: &'a ProposerStatus,
}

impl fmt::Display for ProposerEvent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ProposerStatus { shadow, record } = self.status;
        write!(f, "proposer {}: {} mode", self.name, if *shadow { "shadow" } else { "act" })?;
        record.disabled_by.values().try_for_each(|operator| write!(f, ", disabled by {operator}"))?;
        let effects: Vec<String> =
            record.effects.iter().map(|(effect, count)| format!("{count} {effect}")).collect();
        write!(
            f,
            "; track record: {}",
            if effects.is_empty() { "none yet".to_owned() } else { effects.join(", ") }
        )
    }
}
