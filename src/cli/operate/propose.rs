//! `quorate propose`: proposes a change to a target, and follows it until it is applied or refused, or waits.
//!
//! Invariant: nothing is signed unless a dry run shows that the proposal is allowed.

use anyhow::anyhow;
use serde::Serialize;
use std::fmt;

use crate::{
    ExitCode, Failure,
    common::{
        cluster::parse_target, connection::accept_any, operator::OperatorArguments, proposals::ProposalEvent,
        text::parse_reason,
    },
    output::CliOutput,
};
use quorate_api::{
    proposals::{ProposalCheck, ProposalStatus},
    routes,
};
use quorate_client::{OperatorSession, answers::with_query, operator::parse_hold_duration};
use quorate_documents::plan::DesiredState;
use quorate_explain::proposals::{describe_proposal, is_outcome_unknown};
use quorate_knowledge::{
    operator_request::OperatorAction,
    proposal::{ProposalAction, ProposalState, ProposedChange},
};
use quorate_types::{Digest, Millis, ShortName, TargetId};

const HELP_EXAMPLES: &str = "\
Examples:
  quorate propose airflow/extract_pool --slots 6 --for 2h --reason \"backfill of March\"
  quorate propose airflow/dag/billing --pause --reason \"bad input\" --dry-run

The target's limits, cooldown, budget, stops and freezes apply, as they do to policies. By default, an operator of \
another owner must approve. A script or an AI agent passes its proposer key as --operator-key. See docs/policies.md.

Exit codes: 0 applied (with --dry-run: allowed), 1 the outcome is not known yet, 2 usage error, 3 waiting for \
approval or recorded in shadow mode, 4 refused.";

/// Propose a change to a target
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub(crate) struct ProposeArgs {
    /// The target to change
    #[arg(value_parser = parse_target)]
    target: TargetId,
    #[command(flatten)]
    wanted: WantedState,
    /// Why you want the change; approvers and the history show it [required without --dry-run]
    #[arg(long, value_name = "TEXT", value_parser = parse_reason, required_unless_present = "dry_run")]
    reason: Option<String>,
    /// Hold the new state against policies for this long, such as 2h, and then restore the earlier state
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_hold_duration)]
    hold: Option<Millis>,
    /// Refuse unless the target is now at this number or choice [default: whatever it is now]
    #[arg(long, value_name = "STATE", conflicts_with_all = ["pause", "resume"])]
    from: Option<String>,
    /// The policy whose finding the change should end; if it does not help, it is rolled back, unless it pauses or adds capacity
    #[arg(long, value_name = "POLICY")]
    finding: Option<String>,
    /// Only show what would happen
    #[arg(long)]
    dry_run: bool,
    /// Keep following the proposal while it waits for approval, until --timeout
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
    #[command(flatten)]
    operator: OperatorArguments,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct WantedState {
    /// Set a pool to this many slots
    #[arg(long, value_name = "COUNT")]
    slots: Option<u32>,
    /// Set a number to this value
    #[arg(long, value_name = "NUMBER")]
    value: Option<u32>,
    /// Select this value of a choice
    #[arg(long, value_name = "NAME", value_parser = |name: &str| ShortName::new(name))]
    choose: Option<ShortName>,
    /// Pause a switch
    #[arg(long)]
    pause: bool,
    /// Resume a switch
    #[arg(long)]
    resume: bool,
}

impl WantedState {
    fn to_state(&self) -> DesiredState {
        match *self {
            Self { slots: Some(slots), .. } => DesiredState::Slots { slots },
            Self { value: Some(value), .. } => DesiredState::Number { value },
            Self { choose: Some(choice), .. } => DesiredState::Chosen { choice },
            Self { pause: true, .. } => DesiredState::Paused {},
            Self { pause: false, .. } => DesiredState::Running {},
        }
    }

    /// Parses the value of `--from` as a state of the same kind as the wanted one.
    fn parse_same_kind(&self, text: &str) -> Result<DesiredState, Failure> {
        let state = match self {
            Self { slots: Some(_), .. } => text.parse().ok().map(|slots| DesiredState::Slots { slots }),
            Self { value: Some(_), .. } => text.parse().ok().map(|value| DesiredState::Number { value }),
            Self { choose: Some(_), .. } => {
                ShortName::new(text).ok().map(|choice| DesiredState::Chosen { choice })
            }
            // `--from` cannot be combined with `--pause` or `--resume`.
            Self { .. } => None,
        };
        state.ok_or_else(|| {
            Failure::usage_error(anyhow!("--from must be a value of the same kind as the wanted one"))
        })
    }
}

/// Asks the replicas whether the change is allowed. If so, and unless this is a dry run, it submits the
/// proposal and follows it.
pub(crate) async fn run(arguments: ProposeArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let ProposeArgs { target, wanted, reason, hold, from, finding, dry_run, wait, operator } = arguments;
    let to = wanted.to_state();
    let from = from.map(|text| wanted.parse_same_kind(&text)).transpose()?;
    let session = operator.open_session_with_any_key(output).await?;

    let json = |state| serde_json::json!(state).to_string();
    let query = [
        ("keyid", Some(session.key_id().to_string())),
        ("target", Some(target.to_string())),
        ("to", Some(json(to))),
        ("from", from.map(json)),
        ("hold", hold.map(|hold| hold.as_millis().to_string())),
        ("finding", finding.clone()),
    ];
    let check = fetch_check(&session, &target, &query).await?;

    let change = ProposedChange {
        target: target.clone(),
        from: check.from,
        to,
        reason: reason.unwrap_or_default(),
        hold,
        finding,
    };
    if dry_run || check.refusal.is_some() {
        output.event(&CheckEvent { change: &change, allowed: check.refusal.is_none(), check: &check })?;
        return Ok(if check.refusal.is_some() { ExitCode::Refused } else { ExitCode::Done });
    }

    let request = OperatorAction::Proposal { action: ProposalAction::Submit(Box::new(change)) };
    let (_request, committed) = session.commit(request).await.map_err(|error| {
        let failure = Failure::from(error);
        // A refusal is final. After any other error, the request may still be committed.
        if failure.code() == ExitCode::Refused {
            return failure;
        }
        failure.with_hint("the proposal may still be committed within five minutes; check `quorate proposal list` before you propose it again")
    })?;
    follow(&session, &target, committed.outcome.digest, wait, output).await
}

/// Asks the replicas whether they would allow the proposal for `target` that `query` describes. It waits
/// while the cluster is starting, because that refuses everything.
async fn fetch_check(
    session: &OperatorSession,
    target: &TargetId,
    query: &[(&str, Option<String>)],
) -> Result<ProposalCheck, Failure> {
    let is_starting =
        |check: &ProposalCheck| check.refusal.as_ref().is_some_and(|refusal| refusal.limit == "starting");
    // `fetch_agreed` keeps waiting if this returns `None`. A replica's own answer is `None` if it does not
    // know the target, and is passed on as `Some(None)`.
    let skip_while_starting = |answer: Option<ProposalCheck>| {
        if answer.as_ref().is_some_and(is_starting) { None } else { Some(answer) }
    };
    let cluster = &session.replicas;
    let path = with_query(routes::PROPOSAL_CHECK, query);
    let agreed = cluster.client.fetch_agreed(path, &cluster.root, skip_while_starting).await?;
    agreed.ok_or_else(|| {
        Failure::refusal_error(anyhow!("there is no target {target}"))
            .with_hint("`quorate plan list` shows the targets; if it is there, the replicas need an upgrade")
    })
}

/// Returns the exit code for a proposal's outcome, or `None` if the command should keep following it.
/// `waits_for_approval` is `--wait`; without it, a proposal that needs approval ends the command.
fn final_exit_code(status: &ProposalStatus, waits_for_approval: bool) -> Option<ExitCode> {
    match status.proposal.state {
        ProposalState::Waiting if waits_for_approval => None,
        // One agent has refused the plan, but another may still apply it.
        ProposalState::Refused { .. } if status.delay.is_some() => None,
        ProposalState::Approved | ProposalState::Planned => None,
        ProposalState::Waiting | ProposalState::Shadow => Some(ExitCode::Degraded),
        ProposalState::Refused { .. } => Some(ExitCode::Refused),
        ProposalState::Applied
        | ProposalState::Holding { .. }
        | ProposalState::Restoring { .. }
        | ProposalState::Restored
        | ProposalState::Ended { .. } => Some(ExitCode::Done),
    }
}

/// Returns a value that orders the statuses of one proposal from earlier to later.
fn progress(ProposalStatus { proposal, .. }: &ProposalStatus) -> (bool, usize, bool) {
    let has_plan = proposal.plan.is_some();
    let is_closed = !proposal.is_open();
    (has_plan, proposal.approved_by.len(), is_closed)
}

/// Prints the proposal's progress until its outcome is known, or it waits for approval and `wait` is not set.
///
/// If its status does not change within `--timeout`, the result is degraded if it waits for approval, and
/// otherwise an error. A plan that gets no receipt is an error too, because it may have been applied.
async fn follow(
    session: &OperatorSession,
    target: &TargetId,
    id: Digest,
    wait: bool,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let mut status = session.replicas.await_proposal((target, id), accept_any).await?;
    loop {
        if is_outcome_unknown(&status.proposal.state) {
            output.event(&ProposalEvent { status: &status })?;
            return Err(Failure::operation_error(anyhow!("it is unknown whether the change was applied"))
                .with_hint(format!("check {target} in its engine before you propose the change again")));
        }
        if let Some(final_code) = final_exit_code(&status, wait) {
            output.event(&ProposalEvent { status: &status })?;
            return Ok(final_code);
        }

        let delay = status.delay.as_ref().map_or_else(String::new, |delay| format!(": {delay}"));
        output.human_line(format_args!("{}{delay}", describe_proposal(&status.proposal)))?;
        // A replica that is behind still has an earlier status, which must not count as a change.
        let is_newer = |newer: &ProposalStatus| *newer != status && progress(newer) >= progress(&status);
        if let Ok(newer) = session.replicas.await_proposal((target, id), is_newer).await {
            status = newer;
            continue;
        }

        // The status has not changed within `--timeout`.
        output.event(&ProposalEvent { status: &status })?;
        if status.proposal.state == ProposalState::Waiting {
            return Ok(ExitCode::Degraded);
        }
        return Err(Failure::operation_error(anyhow!(
            "the proposal is still in progress after --timeout{delay}"
        ))
        .with_hint(format!(
            "follow it with `quorate proposal list --target {target}`; do not propose it again"
        )));
    }
}

/// The result of a dry run.
#[derive(Serialize)]
#[serde(tag = "event", rename = "proposal_check")]
struct CheckEvent<'a> {
    change: &'a ProposedChange,
    allowed: bool,
    #[serde(flatten)]
    check: &'a ProposalCheck,
}

impl fmt::Display for CheckEvent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { change, check: ProposalCheck { refusal, shadow, needs, .. }, .. } = self;
        match (refusal, needs) {
            (Some(refusal), _) => write!(f, "refused: {change}\n  {refusal}"),
            (None, _) if *shadow => {
                write!(f, "allowed: {change}\n  it would only be recorded, because of shadow mode")
            }
            (None, Some(needs)) => write!(f, "allowed: {change}\n  it would need {needs}"),
            (None, None) => write!(f, "allowed: {change}\n  it would need no approval"),
        }?;
        f.write_str("\n  nothing was submitted")
    }
}
