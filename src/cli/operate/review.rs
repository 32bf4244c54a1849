//! `quorate review`: shows everything that waits for an operator, and asks before signing each item.
//!
//! Invariant: nothing is signed unless it was shown in full and the operator typed the action's full name.

use serde::Serialize;
use std::{fmt, io, time::Duration};

use crate::{
    ExitCode, Failure,
    common::{
        motion::MotionSignedEvent,
        operator::{ReplicaQueryArgs, submit_and_report},
        proposals::ProposalEvent,
    },
    output::{CliOutput, OutputFormat, Printed, print_error},
};
use quorate_api::{on_call::ReviewItem, proposals::ProposalStatus, status::PolicySignatureStatus};
use quorate_client::{
    AwaitingPlan, ClusterConnection, OperatorSession, operator::has_signed, pending_plan::PlanDescriber,
    policy_change::PolicyChange,
};
use quorate_documents::root::Operator;
use quorate_explain::text::format_count;
use quorate_knowledge::{
    conduct::OpenMotion,
    operator_request::OperatorAction,
    proposal::{Party, ProposalAction, ProposalState},
};
use quorate_types::Digest;

const HELP_EXAMPLES: &str = "\
Examples:
  quorate review --operator-key operator.key
      show each item that waits for this operator, and ask whether to sign it
  quorate review
      list what waits for anyone, without signing

With --list or -o jsonl the command asks nothing. Scripts approve with `quorate plan approve`.

Exit codes: 0 done, 1 the replicas do not respond, or an item could not be shown or signed, 4 the key is not an operator's.";

/// The number of items that a human-readable list shows.
const MAX_LISTED: usize = 20;

/// Show and sign the plans, proposals, policy changes and motions that wait for you
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub(crate) struct ReviewArgs {
    /// Only list the items
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    replicas: ReplicaQueryArgs,
}

enum Item {
    Listed(ReviewItem),
    Proposal(Box<ProposalStatus>),
}

enum Reviewer {
    Anyone(Box<ClusterConnection>),
    Operator(Box<OperatorSession>),
}

struct ReviewRun {
    reviewer: Reviewer,
    me: Option<Operator>,
    /// Whether to ask. It ends when the operator quits or standard input ends.
    is_asking: bool,
    timeout: Duration,
    plans: PlanDescriber,
    output: CliOutput,
}

/// Shows the items that wait for a signature: plans, policy changes, motions and proposals. With an
/// operator's key, human-readable output and no `--list`, it asks whether to sign each. Otherwise
/// human-readable output ends after [`MAX_LISTED`] items.
pub(crate) async fn run(
    ReviewArgs { list, replicas }: ReviewArgs,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let timeout = replicas.timeout();
    let is_human = output.format() == OutputFormat::Human;
    let (me, reviewer) = match replicas.cluster.access.operator_key {
        Some(_) => {
            let session = replicas.for_signing().open_session(output).await?;
            (session.operator().cloned(), Reviewer::Operator(Box::new(session)))
        }
        None => (None, Reviewer::Anyone(Box::new(replicas.connect(output).await?))),
    };
    let is_interactive = me.is_some() && is_human && !list;
    let mut review = ReviewRun {
        reviewer,
        me,
        is_asking: is_interactive,
        timeout,
        plans: PlanDescriber::default(),
        output,
    };

    let items = review.fetch_waiting_items().await?;
    let whom = review.me.as_ref().map_or("operators", |me| &me.name);
    output.human_line(format_args!("waiting for {whom}: {}", format_count(items.len(), "item")))?;
    let mut code = ExitCode::Done;
    let total = items.len();
    for (index, item) in items.into_iter().enumerate() {
        // `is_asking` is cleared when the operator types `quit`.
        let has_quit = is_interactive && !review.is_asking;
        let is_list_full = is_human && !is_interactive && index == MAX_LISTED;
        if has_quit || is_list_full {
            output.human_line(format_args!(
                "\nnot shown: {}; `-o jsonl` lists all",
                format_count(total - index, "item")
            ))?;
            break;
        }
        output.human_line("")?;
        // An item can expire while the operator reads. That must not end the review of the others.
        let reviewed = match item {
            Item::Listed(item) => review.review(item).await,
            Item::Proposal(status) => review.review_proposal(&status).await,
        };
        match reviewed {
            Err(Failure::OutputClosed) => return Err(Failure::OutputClosed),
            Err(failure) => {
                print_error(format_args!("quorate: {failure}"));
                code = ExitCode::Failed;
            }
            Ok(()) => {}
        }
    }
    Ok(code)
}

impl ReviewRun {
    fn cluster(&self) -> &ClusterConnection {
        self.reviewer.cluster()
    }

    /// Fetches the items that wait for this operator, or for any operator if there is no key.
    async fn fetch_waiting_items(&self) -> Result<Vec<Item>, Failure> {
        let cluster = self.cluster();
        let mut listed = cluster.client.fetch_review_items(&cluster.root).await?;
        let mut proposals = cluster.fetch_proposals().await?.proposals;
        proposals.retain(|status| status.proposal.state == ProposalState::Waiting);
        if let Some(me) = &self.me {
            listed.retain(|item| !has_signed(item, &me.owner));
            let party = Party::from(me);
            proposals.retain(|status| status.proposal.needs_approval_from(&party));
        }
        let proposals = proposals.into_iter().map(|status| Item::Proposal(Box::new(status)));
        Ok(listed.into_iter().map(Item::Listed).chain(proposals).collect())
    }

    fn restart_deadline(&mut self) {
        match &mut self.reviewer {
            Reviewer::Anyone(cluster) => cluster.client.restart_deadline(self.timeout),
            Reviewer::Operator(session) => session.replicas.client.restart_deadline(self.timeout),
        }
    }

    /// Shows a plan, a policy change or a motion, and signs it if the operator confirms.
    async fn review(&mut self, item: ReviewItem) -> Result<(), Failure> {
        self.restart_deadline();
        let output = self.output;
        match item {
            ReviewItem::Plan { target, seq, plan, awaits } => {
                let awaiting = AwaitingPlan { target: target.clone(), seq, plan, awaits };
                let described =
                    self.plans.describe(self.reviewer.cluster(), &awaiting, self.me.as_ref()).await?;
                output.event(&Printed(&described))?;
                if let Some((word, session)) = self.ask(&["approve", "reject"]).await? {
                    let action = if word == "approve" {
                        OperatorAction::Approve { target, plan }
                    } else {
                        OperatorAction::Reject { target, plan }
                    };
                    submit_and_report(session, action, output).await?;
                }
            }
            ReviewItem::PolicyChange { digest, signatures } => {
                self.review_policy_change(digest, &signatures).await?;
            }
            ReviewItem::Motion { open } => {
                output.event(&OpenMotionEvent { open: &open })?;
                if let Some((_, session)) = self.ask(&["sign"]).await? {
                    let (request, still_open) = session.sign_motion(open.motion.clone()).await?;
                    output.event(&MotionSignedEvent::new(open.motion, request, still_open))?;
                }
            }
        }
        Ok(())
    }

    /// Shows the pending policy change with this digest, and signs it if that is needed and the operator
    /// confirms.
    async fn review_policy_change(
        &mut self,
        digest: Digest,
        signatures: &[PolicySignatureStatus],
    ) -> Result<(), Failure> {
        let output = self.output;
        let change = PolicyChange::fetch_pending(self.cluster(), digest).await?;
        let by = Vec::from_iter(signatures.iter().map(|signature| signature.operator.as_str())).join(", ");
        output.human_line(format_args!("policy change {digest:?}, signed by {by}"))?;
        output.event(&Printed(&change.progress(&self.cluster().root)))?;

        let mut confirmation = "sign";
        if let Some(warning) = change.warning_on_enabled_proposers(self.cluster()).await? {
            output.warn(warning)?;
            // A change that enables a disabled proposer needs a different word, so that it is not signed by
            // habit.
            confirmation = "enable";
        }
        if self.me.as_ref().is_some_and(|me| !change.needs_owner(&me.owner)) {
            output.human_line("this change needs no signature from your owner")?;
        } else if let Some((_, session)) = self.ask(&[confirmation]).await? {
            output.event(&Printed(&change.sign(session).await?))?;
        }
        Ok(())
    }

    /// Shows a proposal, and signs its approval or rejection if the operator chooses one.
    async fn review_proposal(&mut self, status: &ProposalStatus) -> Result<(), Failure> {
        let output = self.output;
        output.event(&ProposalEvent { status })?;
        let Some((word, session)) = self.ask(&["approve", "reject"]).await? else { return Ok(()) };
        let action: fn(_, _) -> ProposalAction = if word == "approve" {
            |target, proposal| ProposalAction::Approve { target, proposal }
        } else {
            |target, proposal| ProposalAction::Reject { target, proposal }
        };
        super::proposal::decide(session, status, action, output).await
    }

    /// Asks the operator for one of `words`, and returns it with the session that signs. Returns `None` if
    /// the operator skips the item or quits, or if the review is not interactive.
    async fn ask(
        &mut self,
        words: &[&'static str],
    ) -> Result<Option<(&'static str, &OperatorSession)>, Failure> {
        let mut chosen = None;
        while self.is_asking && chosen.is_none() {
            self.output.document(format!("type {}, skip or quit [skip]: ", words.join(", ")))?;
            let line = tokio::task::spawn_blocking(|| io::stdin().lines().next())
                .await
                .map_err(Failure::operation_error)?;
            match line.and_then(Result::ok).map(|line| line.trim().to_lowercase()).as_deref() {
                None | Some("quit" | "q") => self.is_asking = false,
                Some("" | "skip") => break,
                // An unknown word repeats the question.
                Some(typed) => chosen = words.iter().copied().find(|word| *word == typed),
            }
        }
        // The time that the operator took to answer must not count against `--timeout`.
        self.restart_deadline();
        Ok(match &self.reviewer {
            Reviewer::Operator(session) => chosen.map(|word| (word, &**session)),
            Reviewer::Anyone(_) => None,
        })
    }
}

impl Reviewer {
    fn cluster(&self) -> &ClusterConnection {
        match self {
            Self::Anyone(cluster) => cluster,
            Self::Operator(session) => &session.replicas,
        }
    }
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "open_motion")]
struct OpenMotionEvent<'a> {
    #[serde(flatten)]
    open: &'a OpenMotion,
}

impl fmt::Display for OpenMotionEvent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let OpenMotion { motion, signed_for, missing } = self.open;
        let owners = Vec::from_iter(signed_for.iter().map(String::as_str)).join(", ");
        write!(f, "motion: {motion}\n  signed for {owners}; needs {}", format_count(*missing, "more owner"))
    }
}
