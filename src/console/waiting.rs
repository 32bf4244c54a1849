//! The plans, proposals, policy changes and motions that wait for operators, as lines of a list.

use maud::{Html, html};
use std::time::Duration;

use super::{
    context::{Context, Loaded},
    parts::{Trust, address},
};
use quorate_api::on_call::{ReviewItem, review_items};
use quorate_client::{
    AwaitingPlan, ClusterConnection, operator::has_signed, policy_change::PolicyChange,
    text::ApprovalProgress,
};
use quorate_documents::root::Operator;
use quorate_explain::text::{describe_change, format_count};
use quorate_html::{Tone, badge};
use quorate_knowledge::proposal::{Party, Proposal, ProposalState};
use quorate_types::Digest;

/// The time limit for fetching the changes of one page.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The number of items whose change is fetched for one page.
const MAX_DESCRIBED: usize = 100;
/// The number of descriptions that are kept.
const MAX_KNOWN_CHANGES: usize = 1_000;
/// The number of lines of a policy change that the list shows. Its own page has all of them.
const MAX_DIFF_LINES: usize = 12;

/// One line of the list.
pub(crate) struct Waiting {
    kind: &'static str,
    title: String,
    progress: String,
    /// Where to find what would change, unless the title states it.
    source: Option<ChangeSource>,
    /// What would change, once [`describe_changes`] has fetched it.
    change: Option<String>,
    /// The address of its confirmation page.
    link: String,
    /// Whether the console's operator can add a signature.
    pub(crate) needs_me: bool,
    /// The number of replicas that report it, unless it is known to be confirmed.
    shared_by: Option<usize>,
}

enum ChangeSource {
    Plan(AwaitingPlan),
    Policies(Digest),
}

/// Sets `change` in the first [`MAX_DESCRIBED`] items to a verified description of what their plan or policy
/// change would do. Descriptions are cached for as long as the policies in force stay the same.
pub(crate) async fn describe_changes(context: &Context, loaded: Loaded<'_>, items: &mut [Waiting]) {
    let cluster = context.responding().cluster(TIMEOUT);
    let in_force = loaded.agreement.status.policies.in_force;
    let mut cache = context.console.changes.lock().await;
    // Entries are never removed one by one, so this bounds the memory.
    if cache.len() > MAX_KNOWN_CHANGES {
        cache.clear();
    }
    for item in items.iter_mut().take(MAX_DESCRIBED) {
        // `source` is the plan or policy change to describe. Motions and proposals have none, because their
        // titles already describe them.
        let Some(source) = &item.source else { continue };
        let (ChangeSource::Plan(AwaitingPlan { plan: digest, .. }) | ChangeSource::Policies(digest)) = source;
        let key = (in_force, *digest);
        if !cache.contains_key(&key)
            && let Some(change) = fetch_change(&cluster, source).await
        {
            cache.insert(key, change);
        }
        item.change = cache.get(&key).cloned();
    }
}

/// Describes a plan's change, or the first lines of a policy change. Returns `None` if it cannot be fetched.
async fn fetch_change(cluster: &ClusterConnection, source: &ChangeSource) -> Option<String> {
    match source {
        ChangeSource::Plan(awaiting) => {
            let certified = cluster.client.fetch_pending_plan(awaiting, &cluster.roots).await.ok()?;
            let plan = certified.document();
            Some(describe_change(plan.preconditions.state, plan.desired, Some(&plan.limits)))
        }
        ChangeSource::Policies(digest) => {
            let diff = PolicyChange::fetch_pending(cluster, *digest).await.ok()?.diff.to_string();
            let shown = Vec::from_iter(diff.lines().take(MAX_DIFF_LINES)).join("\n");
            Some(match diff.lines().skip(MAX_DIFF_LINES).count() {
                0 => shown,
                more => format!("{shown}\n{}", format_count(more, "more line")),
            })
        }
    }
}

/// Returns what waits for `me`, or for any operator.
pub(crate) fn items_to_review(loaded: Loaded<'_>, me: Option<&Operator>) -> Vec<Waiting> {
    all_items(loaded, me).into_iter().filter(|item| item.needs_me).collect()
}

/// Returns everything that waits for operators, proposals first. `needs_me` marks those that the operator
/// `me` has still to sign, or all of them without `me`.
pub(crate) fn all_items(Loaded { view, agreement, .. }: Loaded<'_>, me: Option<&Operator>) -> Vec<Waiting> {
    // Returns the address of an item's confirmation page.
    let link = |action: &str, target: Option<&str>, digest: Digest| {
        let digest = digest.to_string();
        let mut query = vec![("action", action), ("digest", &digest)];
        if let Some(target) = target {
            query.push(("target", target));
        }
        address("confirm", &query)
    };
    let from_review_item = |item: ReviewItem| {
        let needs_me = me.is_none_or(|me| !has_signed(&item, &me.owner));
        match item {
            ReviewItem::Plan { target, seq, plan, awaits } => Waiting {
                kind: "plan",
                title: format!("Plan {seq} for {target}"),
                progress: format!("approvals: {}", ApprovalProgress(&awaits)),
                link: link("plan", Some(target.as_str()), plan),
                needs_me,
                shared_by: agreement.target(&target).map(|(_, count)| count),
                source: Some(ChangeSource::Plan(AwaitingPlan { target, seq, plan, awaits })),
                change: None,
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
                source: Some(ChangeSource::Policies(digest)),
                change: None,
            },
            ReviewItem::Motion { open } => Waiting {
                kind: "motion",
                title: open.motion.to_string(),
                progress: format!("needs {}", format_count(open.missing, "more owner")),
                link: link("motion", None, Digest::of_value(&open.motion)),
                needs_me,
                shared_by: Some(agreement.conduct_shared_by),
                source: None,
                change: None,
            },
        }
    };
    let from_proposal = |proposal: &Proposal| Waiting {
        kind: "proposal",
        title: proposal.change.to_string(),
        progress: proposal.to_string(),
        link: link("proposal", Some(proposal.change.target.as_str()), proposal.id),
        needs_me: me.is_none_or(|me| proposal.needs_approval_from(&Party::from(me))),
        shared_by: None,
        source: None,
        change: None,
    };
    let proposals = view
        .proposals
        .iter()
        .flatten()
        .map(|status| &status.proposal)
        .filter(|proposal| proposal.state == ProposalState::Waiting);
    proposals
        .map(from_proposal)
        .chain(review_items(&agreement.status).into_values().map(from_review_item))
        .collect()
}

/// Returns the items as a list. Only those that too few replicas report get a trust mark.
pub(crate) fn review_table(context: &Context, items: &[Waiting]) -> Html {
    let unconfirmed_mark = |item: &Waiting| {
        let trust: Trust = context.trust(item.shared_by?);
        trust.is_claim().then_some(trust)
    };
    html! { ul.list { @for item in items { li {
        (badge(Tone::Active, item.kind)) " " a href=(item.link) { (item.title) } " "
        @if let Some(trust) = unconfirmed_mark(item) { (trust) }
        @match (&item.change, &item.source) {
            (Some(diff), Some(ChangeSource::Policies(_))) => pre { (diff) },
            (Some(change), _) => small { strong { (change) } },
            (None, _) => {},
        }
        small { (item.progress) }
    } } } }
}
