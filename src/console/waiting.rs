//! The plans, proposals, policy changes and motions that wait for operators, as lines of a list.

use maud::{Markup, html};

use super::{
    context::{Context, Loaded},
    parts::{Trust, address},
};
use quorate_api::on_call::{ReviewItem, review_items};
use quorate_client::{operator::has_signed, text::ApprovalProgress};
use quorate_documents::root::Operator;
use quorate_explain::text::format_count;
use quorate_html::{Tone, badge};
use quorate_knowledge::proposal::{Party, Proposal, ProposalState};
use quorate_types::Digest;

/// One line of the list.
pub(crate) struct Waiting {
    kind: &'static str,
    title: String,
    progress: String,
    /// The address of its confirmation page.
    link: String,
    /// Whether the console's operator can add a signature.
    pub(crate) needs_me: bool,
    /// The number of replicas that report it, unless it is known to be confirmed.
    shared_by: Option<usize>,
}

/// Returns what waits for `me`, or for any operator.
pub(crate) fn items_to_review(loaded: Loaded<'_>, me: Option<&Operator>) -> Vec<Waiting> {
    all_items(loaded, me).into_iter().filter(|item| item.needs_me).collect()
}

pub(crate) fn all_items(Loaded { view, agreement, .. }: Loaded<'_>, me: Option<&Operator>) -> Vec<Waiting> {
    let link = |action: &str, target: Option<&str>, digest: Digest| {
        let digest = digest.to_string();
        address(
            "confirm",
            &Vec::from_iter(
                [("action", action), ("digest", &digest)]
                    .into_iter()
                    .chain(target.map(|target| ("target", target))),
            ),
        )
    };
    let listed = |item: ReviewItem| {
        let needs_me = me.is_none_or(|me| !has_signed(&item, &me.owner));
        match item {
            ReviewItem::Plan { target, seq, plan, awaits } => Waiting {
                kind: "plan",
                title: format!("Plan {seq} for {target}"),
                progress: format!("approvals: {}", ApprovalProgress(&awaits)),
                link: link("plan", Some(target.as_str()), plan),
                needs_me,
                shared_by: agreement.target(&target).map(|(_, count)| count),
            },
            ReviewItem::PolicyChange { digest, signatures } => Waiting {
                kind: "policy change",
                title: format!("Policy change {:.12}", digest.to_string()),
                progress: format!(
                    "signed by {}",
                    Vec::from_iter(signatures.iter().map(|signature| signature.operator.as_str())).join(", ")
                ),
                link: link("policies", None, digest),
                needs_me,
                shared_by: Some(agreement.policies_shared_by),
            },
            ReviewItem::Motion { open } => Waiting {
                kind: "motion",
                title: open.motion.to_string(),
                progress: format!("needs {}", format_count(open.missing, "more owner")),
                link: link("motion", None, Digest::of_value(&open.motion)),
                needs_me,
                shared_by: Some(agreement.conduct_shared_by),
            },
        }
    };
    let proposal = |proposal: &Proposal| Waiting {
        kind: "proposal",
        title: proposal.change.to_string(),
        progress: proposal.to_string(),
        link: link("proposal", Some(proposal.change.target.as_str()), proposal.id),
        needs_me: me.is_none_or(|me| proposal.needs_approval_from(&Party::from(me))),
        shared_by: None,
    };
    let proposals = view
        .proposals
        .iter()
        .flatten()
        .map(|status| &status.proposal)
        .filter(|proposal| proposal.state == ProposalState::Waiting);
    proposals.map(proposal).chain(review_items(&agreement.status).into_values().map(listed)).collect()
}

pub(crate) fn review_table(context: &Context, items: &[Waiting]) -> Markup {
    html! { ul.list { @for item in items { li {
        (badge(Tone::Active, item.kind)) " " a href=(item.link) { (item.title) } " "
        @if let Some(trust) = item.shared_by.map(|count| context.trust(count)).filter(|trust| Trust::is_claim(*trust)) { (trust) }
        small { (item.progress) }
    } } } }
}
