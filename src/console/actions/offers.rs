//! The content of the confirmation pages, and the requests that they offer to sign.
//!
//! Invariant: an offer is built from verified documents and from what f + 1 replicas confirm now, never from the
//! console's last view or from the browser's input.

use maud::{Html, html};
use serde::Deserialize;
use std::{collections::BTreeMap, time::Duration};

use crate::{
    ConsoleError,
    context::Context,
    pages::plan::{SignerNames, plan_cards},
    parts::{address, card, empty, named_link, notice},
};
use quorate_api::{on_call::ReviewItem, status::PolicySignatureStatus};
use quorate_client::{
    AwaitingPlan, ClusterConnection,
    operator::{has_signed, resume_request},
    policy_change::PolicyChange,
    text::{ApprovalProgress, mode_name},
};
use quorate_documents::root::Operator;
use quorate_explain::text::{describe_stop_details, format_count};
use quorate_html::{Tone, date};
use quorate_knowledge::{
    conduct::comma_separated,
    operator_request::{AllTargets, OperatorAction, TargetSelection},
    proposal::{Party, ProposalAction, ProposalState},
};
use quorate_types::{Digest, TargetId};

/// The time limit for building an offer.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The number of a stop's targets that are named.
const MAX_NAMED: usize = 10;

/// The action that a confirmation page asks for, and the target or document that it applies to.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Subject {
    action: Kind,
    target: Option<TargetId>,
    digest: Option<Digest>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Kind {
    Stop,
    Resume,
    Plan,
    Proposal,
    Policies,
    Motion,
}

pub(super) struct Offer {
    pub(super) title: String,
    pub(super) content: Html,
    pub(super) choices: Vec<Choice>,
    /// The address of the page to return to.
    pub(super) back: String,
}

/// A button, and the request that it signs.
pub(super) struct Choice {
    pub(super) label: &'static str,
    /// The title of the page after it is committed.
    pub(super) done: &'static str,
    pub(super) tone: Tone,
    pub(super) request: OperatorAction,
}

impl Choice {
    /// Returns the buttons that sign these two requests. "Approve" is first, which callers rely on to remove
    /// it.
    fn approve_or_reject(approve: OperatorAction, reject: OperatorAction) -> Vec<Self> {
        vec![
            Self {
                label: "Approve",
                done: "Your approval is committed",
                tone: Tone::Active,
                request: approve,
            },
            Self { label: "Reject", done: "Rejected", tone: Tone::Quiet, request: reject },
        ]
    }

    const fn sign(request: OperatorAction) -> Self {
        Self { label: "Sign", done: "Your signature is committed", tone: Tone::Active, request }
    }
}

impl Offer {
    /// Builds the content and the buttons of the confirmation page for an action, from what the replicas
    /// confirm now. Fails if the page's address lacks the target or digest that the action needs, or has one
    /// too many.
    pub(super) async fn build(
        context: &Context,
        Subject { action, target, digest }: &Subject,
    ) -> Result<Self, ConsoleError> {
        let cluster = context.link.cluster(TIMEOUT);
        // A stop is urgent and needs nothing confirmed, so it is offered even with too few replicas.
        if !matches!(action, Kind::Stop) {
            context.link.check_replica_count()?;
        }
        let mut offer = match (action, target.clone(), *digest) {
            (Kind::Stop, target, None) => stop(context, target),
            (Kind::Resume, target, None) => resume(context, &cluster, target).await?,
            (Kind::Plan, Some(target), Some(digest)) => plan(context, &cluster, target, digest).await?,
            (Kind::Proposal, Some(target), Some(digest)) => {
                proposal(context, &cluster, target, digest).await?
            }
            (Kind::Policies, None, Some(digest)) => policy_change(context, &cluster, digest).await?,
            (Kind::Motion, None, Some(digest)) => motion(context, &cluster, digest).await?,
            _ => return Err(ConsoleError::InvalidAddress),
        };
        if context.operator().is_none() {
            offer.choices.clear(); // The console is read-only.
        }
        Ok(offer)
    }

    /// Returns the digest of what is shown, of the requests, and of who would sign them.
    pub(super) fn digest(&self, context: &Context) -> Digest {
        let requests = Vec::from_iter(self.choices.iter().map(|choice| (choice.label, &choice.request)));
        let requests = serde_json::to_string(&requests).expect("a request has a JSON form");
        let content = self.content.clone().into_string();
        Digest::of_value(&(&self.title, content, requests, context.operator().map(|me| &me.name)))
    }
}

/// The targets that a stop or a resume applies to.
struct SelectedTargets {
    targets: TargetSelection,
    /// Their name in headings.
    name: String,
    /// The address of the page to return to.
    back: String,
}

/// Selects one target, or all for `None`.
fn selection(target: Option<TargetId>) -> SelectedTargets {
    match target {
        Some(target) => {
            let name = target.to_string();
            let back = address("target", &[("name", target.as_str())]);
            SelectedTargets { targets: TargetSelection::These([target].into()), name, back }
        }
        None => SelectedTargets {
            targets: TargetSelection::All(AllTargets::All),
            name: "all targets".to_owned(),
            back: "targets".to_owned(),
        },
    }
}

/// Builds the offer to stop one target, or all if `target` is `None`. A stop is urgent, so this asks no
/// replica.
fn stop(context: &Context, target: Option<TargetId>) -> Offer {
    let SelectedTargets { targets, name, back } = selection(target);
    let scope =
        context.operator().map(|me| context.link.roots.newest_root().operators().scope_of(me.key.id()));
    let content = html! { section.card {
        "This stops " strong { (name) } ". Agents then apply no new plans until the stop is lifted. Earlier changes stay in place."
        @if let Some(scope) = scope.filter(|scope| scope.targets.is_some()) { p { "Only the targets in your scope are stopped: " (scope) } }
    } };
    let request = OperatorAction::Stop { targets, mode: quorate_knowledge::operator_request::StopMode::Hold };
    let choices = vec![Choice { label: "Stop", done: "Stopped", tone: Tone::Bad, request }];
    Offer { title: format!("Stop {name}"), content, choices, back }
}

/// Builds the offer to resume one target, or all if `target` is `None`. It lists their active stops.
async fn resume(
    context: &Context,
    cluster: &ClusterConnection,
    target: Option<TargetId>,
) -> Result<Offer, ConsoleError> {
    let SelectedTargets { targets, name, back } = selection(target);
    let ignore_progress = |_: &str, _: &_| {};
    let active = cluster.client.fetch_active_stops(&targets, &cluster.root, ignore_progress).await?;
    // Group by description, so that one stop of many targets is listed once.
    let mut targets_by_stop: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (target, target_stops) in &active.stops {
        for stop in target_stops {
            let since = match stop.since_ms {
                Some(since) => format!(" since {}", quorate_explain::text::format_date(since)),
                None => String::new(),
            };
            let details = describe_stop_details(stop.until_ms, stop.reason.as_deref());
            let description = format!("{} by {}{since}{details}", mode_name(stop.mode), stop.operator);
            targets_by_stop.entry(description).or_default().push(target.as_str());
        }
    }
    let list = html! {
        @if targets_by_stop.is_empty() { (empty("Nothing is stopped. Resuming only clears a backoff, a conflict or a halt.")) }
        ul.list { @for (stop, targets) in &targets_by_stop { li {
            (stop)
            small { (format_count(targets.len(), "target")) ": " (targets[..targets.len().min(MAX_NAMED)].join(", ")) @if targets.len() > MAX_NAMED { ", …" } }
        } } }
        p.muted { "You can lift your own stops, and all stops of your owner's targets. The next plan is then applied." }
    };
    let choice = |me: &Operator| Choice {
        label: "Resume",
        done: "The resume is committed",
        tone: Tone::Active,
        request: resume_request(targets, &active, me.key.id()),
    };
    let content = card("Active stops", &confirmed(), &list);
    let choices = Vec::from_iter(context.operator().map(choice));
    Ok(Offer { title: format!("Resume {name}"), content, choices, back })
}

/// Marks what f + 1 replicas agree on. How many more do varies between requests, so it is left out.
fn confirmed() -> Html {
    html! { span.trust { "confirmed" } }
}

async fn find_item<T>(
    cluster: &ClusterConnection,
    find: impl Fn(ReviewItem) -> Option<T>,
) -> Result<Option<T>, ConsoleError> {
    Ok(cluster.client.fetch_review_items(&cluster.root).await?.into_iter().find_map(find))
}

/// Builds the offer to approve or reject the plan with this digest. It can only be rejected if the operator's
/// owner has already approved it. Fails if the plan no longer waits.
async fn plan(
    context: &Context,
    cluster: &ClusterConnection,
    target: TargetId,
    digest: Digest,
) -> Result<Offer, ConsoleError> {
    let find = |item| match item {
        ReviewItem::Plan { target: item_target, seq, plan, awaits }
            if (&item_target, plan) == (&target, digest) =>
        {
            Some(AwaitingPlan { target: item_target, seq, plan, awaits })
        }
        ReviewItem::Plan { .. } | ReviewItem::PolicyChange { .. } | ReviewItem::Motion { .. } => None,
    };
    let awaiting = find_item(cluster, find).await?.ok_or(ConsoleError::Gone("plan"))?;
    let certified = cluster.client.fetch_pending_plan(&awaiting, &cluster.roots).await?;
    let content = html! {
        (plan_cards(context, &certified, SignerNames::Hidden).await)
        (card("Approvals", &confirmed(), &html! { (ApprovalProgress(&awaiting.awaits)) }))
    };
    let title = format!("Plan {} for {target}", awaiting.seq);
    let back = "review".to_owned();
    let mut choices = Choice::approve_or_reject(
        OperatorAction::Approve { target: target.clone(), plan: digest },
        OperatorAction::Reject { target, plan: digest },
    );
    let approvals = &awaiting.awaits.approved_by;
    if let Some(me) = context.operator()
        && approvals.iter().any(|approval| approval.owner == me.owner)
    {
        choices.remove(0); // Only "Reject" remains, because this owner has already approved.
    }
    Ok(Offer { title, content, choices, back })
}

/// Builds the offer to approve or reject the waiting proposal with this ID. It can only be rejected if this
/// operator's approval would not count.
async fn proposal(
    context: &Context,
    cluster: &ClusterConnection,
    target: TargetId,
    id: Digest,
) -> Result<Offer, ConsoleError> {
    let mut proposals = cluster.fetch_proposals().await?.proposals.into_iter().map(|status| status.proposal);
    let found = proposals.find(|proposal| {
        (&proposal.change.target, proposal.id) == (&target, id) && proposal.state == ProposalState::Waiting
    });
    let proposal = found.ok_or(ConsoleError::Gone("proposal"))?;
    let change = &proposal.change;
    let facts = html! { dl.facts {
        dt { "Target" } dd { (named_link("target", target.as_str())) }
        dt { "Change" } dd { strong { (change.from) " -> " (change.to) } }
        @if let Some(hold) = change.hold { dt { "Held for" } dd { (quorate_types::format_duration(hold)) } }
        dt { "Proposed" } dd { "by " (proposal.author.name) " at " (date(proposal.submitted_ms)) }
        dt { "Their reason" } dd { q { (change.reason) } }
        @if let Some(finding) = &change.finding { dt { "Finding" } dd { (named_link("policy", finding)) } }
        dt { "State" } dd { (proposal.describe_state()) }
        dt { "Digest" } dd { code { (id) } }
    } };
    let request = |action| OperatorAction::Proposal { action };
    let mut choices = Choice::approve_or_reject(
        request(ProposalAction::Approve { target: target.clone(), proposal: id }),
        request(ProposalAction::Reject { target: target.clone(), proposal: id }),
    );
    if context.operator().is_some_and(|me| !proposal.needs_approval_from(&Party::from(me))) {
        choices.remove(0); // Only "Reject" remains, because this operator's approval would not count.
    }
    let content = card("The proposal", &confirmed(), &facts);
    Ok(Offer { title: format!("Proposal for {target}"), content, choices, back: "review".to_owned() })
}

/// Builds the offer to sign the pending policy change with this digest, or to withdraw the operator's
/// signature.
async fn policy_change(
    context: &Context,
    cluster: &ClusterConnection,
    digest: Digest,
) -> Result<Offer, ConsoleError> {
    let find = |item| match item {
        ReviewItem::PolicyChange { digest: item_digest, signatures } if item_digest == digest => {
            Some(signatures)
        }
        ReviewItem::Plan { .. } | ReviewItem::PolicyChange { .. } | ReviewItem::Motion { .. } => None,
    };
    let signatures = find_item(cluster, find).await?.ok_or(ConsoleError::Gone("policy change"))?;
    let change = PolicyChange::fetch_pending(cluster, digest).await?;
    let diff = colored_diff(&change);
    let signature_list = html! { ul.list { @for signature in &signatures { li { (signature.operator) " for " (signature.owner) ", valid until " (date(signature.until_ms)) } } } };
    let warning = change.warning_on_enabled_proposers(cluster).await?;
    let content = html! {
        @if let Some(warning) = warning { (notice(Tone::Warning, &html! { "With this change, " (warning) "." })) }
        (card("Differences from the policies in force", &html! { (crate::parts::Trust::Verified) }, &diff))
        (card("Signatures", &confirmed(), &signature_list))
    };

    let choice = context.operator().and_then(|me| policy_change_choice(me, &change, &signatures));
    Ok(Offer {
        title: format!("Policy change {:.12}", digest.to_string()),
        content,
        choices: Vec::from_iter(choice),
        back: "review".to_owned(),
    })
}

/// Returns what the operator `me` can do with a change that has these signatures: withdraw, sign, or nothing.
fn policy_change_choice(
    me: &Operator,
    change: &PolicyChange,
    signatures: &[PolicySignatureStatus],
) -> Option<Choice> {
    let have_i_signed = signatures.iter().any(|signature| signature.operator == me.name);
    if have_i_signed {
        return Some(Choice {
            label: "Withdraw my signature",
            done: "Your signature is withdrawn",
            tone: Tone::Quiet,
            request: OperatorAction::WithdrawPolicies {},
        });
    }
    // Each owner counts once, so a colleague's signature is enough.
    let has_my_owner_signed = signatures.iter().any(|signature| signature.owner == me.owner);
    let needs_my_signature = change.needs_owner(&me.owner) && !has_my_owner_signed;
    needs_my_signature.then(|| Choice::sign(change.build_request()))
}

/// Renders the differences and the coverage report of a change, with a colour for each kind of line.
fn colored_diff(change: &PolicyChange) -> Html {
    let class_of_line = |line: &str| match line.chars().next() {
        Some('+') => Some("good"),
        Some('-') => Some("bad"),
        Some('~') => Some("warning"),
        Some(_) | None => None,
    };
    let coverage = change.coverage_report().map(|report| format!("\n\n{report}"));
    let text = format!("{}{}", change.diff, coverage.unwrap_or_default());
    html! { pre { @for line in text.lines() { span class=[class_of_line(line)] { (line) } } } }
}

/// Builds the confirmation page for the open motion (a vote of operators) with this digest. It has no button
/// if the operator's owner has already signed.
async fn motion(
    context: &Context,
    cluster: &ClusterConnection,
    digest: Digest,
) -> Result<Offer, ConsoleError> {
    let find = |item: ReviewItem| {
        let is_signed = context.operator().is_some_and(|me| has_signed(&item, &me.owner));
        let ReviewItem::Motion { open } = item else { return None };
        (Digest::of_value(&open.motion) == digest).then_some((open, is_signed))
    };
    let (open, is_signed) = find_item(cluster, find).await?.ok_or(ConsoleError::Gone("motion"))?;
    let facts = html! { dl.facts {
        dt { "Motion" } dd { strong { (open.motion) } }
        dt { "Signed for" } dd { (comma_separated(&open.signed_for)) }
        dt { "Needs" } dd { (format_count(open.missing, "more owner")) }
    } };
    let choices = if is_signed {
        Vec::new()
    } else {
        vec![Choice::sign(OperatorAction::Conduct { motion: open.motion })]
    };
    Ok(Offer {
        title: "Motion".to_owned(),
        content: card("The motion", &confirmed(), &facts),
        choices,
        back: "review".to_owned(),
    })
}
