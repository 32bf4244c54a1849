//! The page of one plan: what was seen, the rule, the change, who signed, the receipt and the effect.
//!
//! Invariant: a plan is shown only if its certificate is valid, and its context only if it has the digest that the plan names.

use axum::{
    extract::{Query, rejection::QueryRejection},
    response::Response,
};
use maud::{Html, html};
use serde::Deserialize;
use std::collections::BTreeSet;

use super::{detail::buttons, missing, parameters};
use crate::{
    context::{Context, Page},
    history::History,
    parts::{Trust, address, card, named_link, or_failure},
    source::QUERY_TIMEOUT,
};
use quorate_api::{Plans, routes};
use quorate_client::{
    ClientError, NoAnswer, ReplicaClient, pending_plan::PlanContext, text::describe_reason,
};
use quorate_documents::{certified::Certified, plan::Plan, policy::Risk};
use quorate_explain::text::{describe_change, describe_limits};
use quorate_html::date;
use quorate_types::{CycleNumber, TargetId};

const MAX_ENTRIES: usize = 50;
const MAX_PAGE_BYTES: usize = 1024 * 1024;

#[derive(Deserialize)]
pub(crate) struct PlanQuery {
    target: TargetId,
    seq: u64,
}

/// Whether a plan's card names the replicas that signed it.
#[derive(Clone, Copy)]
pub(crate) enum SignerNames {
    Shown,
    /// For a confirmation page, which must be the same each time. Replicas may serve different quorums.
    Hidden,
}

pub(crate) async fn show(context: Context, query: Result<Query<PlanQuery>, QueryRejection>) -> Response {
    context.respond("targets", build(&context, query).await)
}

/// Builds the page of the plan that the query names.
async fn build(
    context: &Context,
    query: Result<Query<PlanQuery>, QueryRejection>,
) -> Result<Page, Box<Page>> {
    let PlanQuery { target, seq } = parameters(query)?;

    let (plan, history) =
        tokio::join!(fetch_plan(context, &target, seq), fetch_outcome(context, &target, seq));
    let plan = plan.ok_or_else(|| {
        missing(&format!("No replica serves a plan {seq} for {target} with a valid certificate."))
    })?;
    let row = context.loaded().ok().and_then(|loaded| loaded.agreement.target(&target));
    let outcome = history.as_ref().map(|history| {
        history.table(MAX_ENTRIES, "The replicas have no record of what became of this plan.")
    });
    let content = html! {
        div.heading {
            h1 { "Plan " (seq) " for " (named_link("target", target.as_str())) }
            @if let Some((row, _)) = row { (buttons(context, row)) }
        }
        div.columns { (plan_cards(context, &plan, SignerNames::Shown).await) }
        (card("Approvals, receipt and effect", &html! {}, &or_failure(outcome)))
    };
    Ok(Page::new(format!("Plan {seq} for {target}"), content))
}

/// Fetches plan number `seq` of `target` from the replicas, and returns the first copy whose certificate is
/// valid.
async fn fetch_plan(context: &Context, target: &TargetId, seq: u64) -> Option<Certified<Plan>> {
    let after = seq.saturating_sub(1).to_string();
    let before = seq.saturating_add(1).to_string();
    // Both bounds are exclusive. Replicas of earlier releases reject `before`, so the fallback omits it.
    let path = address(routes::PLANS, &[("target", target.as_str()), ("after", &after), ("before", &before)]);
    let fallback_path = address(routes::PLANS, &[("target", target.as_str()), ("after", &after)]);
    let ask = |replica: ReplicaClient| {
        let path = path.clone();
        let fallback_path = fallback_path.clone();
        async move {
            match replica.get(&path, MAX_PAGE_BYTES).await {
                Err(_) => replica.get(&fallback_path, MAX_PAGE_BYTES).await.map_err(NoAnswer::new),
                Ok(body) => Ok(body),
            }
        }
    };
    for (_url, response) in context.responding().replicas.gather(ask).await {
        let Ok(body) = response else { continue };
        let Ok(served) = serde_json::from_slice::<Plans>(&body) else { continue };
        for envelope in served.plans.into_iter().take(MAX_ENTRIES) {
            let committees = context.link.roots.committees();
            if let Ok(plan) = Certified::<Plan>::verify_with_any_committee(&envelope.to_json(), committees)
                && plan.document().target == *target
                && plan.document().seq == CycleNumber::new(seq)
            {
                return Some(plan);
            }
        }
    }
    None
}

/// Fetches the history entries about one plan.
async fn fetch_outcome(context: &Context, target: &TargetId, seq: u64) -> Result<History, ClientError> {
    let filter = |key, value| [("target", target.to_string()), (key, value)];
    if let Ok(history) = History::fetch(context, &filter("plan", seq.to_string()), MAX_ENTRIES).await {
        return Ok(history);
    }
    // Replicas of earlier releases cannot select one plan, so fetch the entries of many and filter them here.
    let entries_to_search = 8 * MAX_ENTRIES;
    let mut history = History::fetch(context, &filter("plans", "true".to_owned()), entries_to_search).await?;
    history.entries.retain(|(entry, _)| entry.plan == Some(CycleNumber::new(seq)));
    Ok(history)
}

/// Returns the cards with a plan's change and its cause.
pub(crate) async fn plan_cards(
    context: &Context,
    certified: &Certified<Plan>,
    signer_names: SignerNames,
) -> Html {
    let plan = certified.document();
    let cluster = context.responding().cluster(QUERY_TIMEOUT);
    let cause = {
        let mut plans = context.console.plans.lock().await;
        // An evidence bundle that was missing at the last request may be available now.
        plans.forget_missing_bundle();
        plans.context(&cluster, plan).await
    };
    let root = cluster.roots.root_for_epoch(plan.epoch);
    let describe_signer = |key| {
        let index = root?.committee().index_of_key_id(key)?;
        Some(format!("{index} ({})", root?.operators().owner_of(index)?))
    };
    let sorted_signers = BTreeSet::from_iter(certified.signers().iter().copied().filter_map(describe_signer));
    let signers = match signer_names {
        SignerNames::Shown => Vec::from_iter(sorted_signers).join(", "),
        SignerNames::Hidden => "a quorum of replicas".to_owned(),
    };
    let risk = match plan.risk {
        Risk::Low => "low",
        Risk::Medium => "medium",
        Risk::High => "high",
    };
    let change = html! { dl.facts {
        dt { "Target" } dd { (named_link("target", plan.target.as_str())) }
        dt { "Change" } dd { strong { (describe_change(plan.preconditions.state, plan.desired, Some(&plan.limits))) } }
        dt { "Rollback" } dd { (plan.rollback) }
        dt { "Limits" } dd { (describe_limits(&plan.limits)) }
        dt { "Risk" } dd { (risk) }
        dt { "Issued" } dd { (date(plan.issued_at)) }
        dt { "Expires" } dd { (date(plan.expires_at)) }
        dt { "Signed by" } dd { (signers) " in epoch " (plan.epoch) }
        dt { "Digest" } dd { code { (certified.digest()) } }
    } };
    let cause_facts = html! { dl.facts {
        dt { "Cause" } dd { (describe_reason(plan.reason)) }
        @if let Some(PlanContext { policy, indicator, reading, condition, finding }) = &cause {
            dt { "Policy" } dd { (named_link("policy", policy)) }
            dt { "Reading" } dd { strong { (reading) } small { (indicator) } }
            dt { "Condition" } dd { (condition) }
            dt { "Found" } dd { (finding) }
        } @else {
            dt { "Reading" } dd.muted { "No finding led to this plan, or no replica has its evidence any more." }
        }
    } };
    html! {
        (card("The change", &html! { (Trust::Verified) }, &change))
        (card("What was seen", &html! { @if cause.is_some() { (Trust::Verified) } }, &cause_facts))
    }
}
