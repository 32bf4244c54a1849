//! The committee: replicas, owners, the fault margin, links, standing, evidence and epochs.

use axum::response::Response;
use maud::{Html, html};

use crate::{
    agreement::Agreement,
    context::{Context, Page},
    parts::{Trust, card, empty, prose},
    source::View,
};
use quorate_api::status::StatusSnapshot;
use quorate_html::{Tone, badge, date, table};
use quorate_knowledge::conduct::{ThreatLevel, comma_separated};

/// Serves the committee page: the fault margin, the replicas and their statuses, the evidence and the epochs.
pub(crate) async fn show(context: Context) -> Response {
    let build = || {
        let view = context.view()?;
        let agreement = view.agreement.as_ref();
        let content = html! {
            h1 { "Committee" }
            @if let Some(agreement) = agreement { (margin_notice(&context, agreement)) }
            (members(&context, agreement))
            (card("What each replica reports", &html! { span.trust.claimed { "each row is one replica's claim" } }, &claims(view)))
            div.columns { (evidence(agreement)) (epochs(&context)) }
        };
        Ok(Page::new("Committee", content))
    };
    context.respond("committee", build())
}

/// Returns the notice about the margin, which is how many more crashed (`failures`) or Byzantine (`liars`)
/// replicas the committee tolerates. It is empty if the replicas report no margin.
fn margin_notice(context: &Context, agreement: &Agreement) -> Html {
    let Some(margin) = &agreement.status.margin else { return html! {} };
    let tone = match margin.failures.min(margin.liars) {
        ..0 => Tone::Bad, // More replicas are faulty than the committee tolerates.
        0 => Tone::Warning,
        1.. => Tone::Good,
    };
    html! { p.notice.(tone.class()) { "Margin: " (margin) " " (context.trust(agreement.margin_shared_by)) } }
}

/// Returns the card that lists the root's replicas, each with its standing and conduct if the replicas report
/// them.
fn members(context: &Context, agreement: Option<&Agreement>) -> Html {
    let root = context.link.roots.newest_root();
    let conduct = agreement.and_then(|agreement| agreement.status.conduct.as_ref());
    // Returns a replica's conduct, and whether sanctions against it are enforced or only reported.
    let conduct_of = |index| {
        let conduct = conduct?;
        let summary = conduct.replicas.iter().find(|summary| summary.replica == index)?;
        Some((summary, conduct.settings.respond))
    };
    let rows = html! { @for (index, replica) in root.committee().size().indices().zip(&root.root().replicas) { tr {
        td { strong { (index) } }
        td.fit { (replica.owner) }
        td.fit { code { (format!("{:.12}", replica.keyid.to_string())) } }
        @match conduct_of(index) {
            Some((summary, are_sanctions_enforced)) => {
                td.number { (summary.standing) }
                td.wide {
                    @if summary.patterns.is_empty() && summary.responses.is_empty() { (badge(Tone::Good, "no faults seen")) }
                    @if !summary.patterns.is_empty() { (badge(Tone::Warning, &comma_separated(summary.patterns.iter().map(|found| found.pattern)))) " " }
                    @if !summary.responses.is_empty() { (summary.format_responses(are_sanctions_enforced)) }
                }
            },
            None => td.muted colspan="2" { "not known" },
        }
    } } };
    let trust_marks = html! {
        (Trust::Verified)
        @if let Some((agreement, conduct)) = agreement.zip(conduct) {
            span.muted { @if conduct.threat.level > ThreatLevel::Low { "Threat level " (conduct.threat.level) ". " } "Standing and conduct:" } (context.trust(agreement.conduct_shared_by))
        }
    };
    let operators =
        root.operators().iter().map(|(_, operator)| format!("{} ({})", operator.name, operator.owner));
    let content = html! {
        (table(&["Replica", "Owner", "Key", "Standing", "Conduct"], &rows))
        p.muted {
            "A plan needs " (root.committee().size().quorum()) " replicas, and a new root " (root.root().owner_threshold) " of "
            (root.root().owners.len()) " owners. Operators: " (comma_separated(std::collections::BTreeSet::from_iter(operators))) "."
        }
    };
    card("Replicas", &trust_marks, &content)
}

/// Returns a table of what each replica reports about itself. None of it is verified, so its lists are cut
/// short.
fn claims(view: &View) -> Html {
    const MAX_PEERS: usize = 16;
    const MAX_REASONS: usize = 3;
    let peer_badges = |status: &StatusSnapshot| {
        html! { @for peer in status.peers.iter().take(MAX_PEERS) {
            @match (peer.connected, peer.not_voting) {
                (false, _) => (badge(Tone::Bad, &format!("{} down", peer.replica))),
                (true, true) => (badge(Tone::Warning, &format!("{} not voting", peer.replica))),
                (true, false) => (badge(Tone::Good, &peer.replica)),
            }
            " "
        } }
    };
    let rows = html! { @for line in &view.statuses { tr {
        td.fit { (line.url) }
        @match &line.response {
            Ok(status) => {
                td { (status.replica) }
                td {
                    @if status.is_ready() { (badge(Tone::Good, "ready")) } @else { (badge(Tone::Bad, "not ready")) }
                    @for reason in status.not_ready.iter().take(MAX_REASONS) { small { (reason.detail) } }
                }
                td.number { (status.height) }
                td.wide { (peer_badges(status)) }
                td.fit { (status.store.state.as_str()) }
                td.fit { (status.version) }
            },
            Err(why) => { td {} td colspan="5" { (badge(Tone::Bad, "no answer")) small { (why) } } },
        }
    } } };
    table(&["Address", "Name", "Status", "Height", "Links", "Database", "Version"], &rows)
}

/// Returns the card that lists the proofs of misbehaviour on which the replicas agree.
fn evidence(agreement: Option<&Agreement>) -> Html {
    let content = match agreement.map(|agreement| &agreement.status.evidence[..]) {
        None => empty("No replica answers."),
        Some([]) => empty("No replica has been proven to break a rule."),
        Some(proofs) => html! {
            ul.list { @for proof in proofs { li {
                (badge(Tone::Bad, &proof.replica)) " " (proof.kind.as_str()) ": " (proof.about)
                small { code { (proof.digest) } }
            } } }
            p.muted { (prose("The replicas list these proofs. `quorate evidence` verifies them.")) }
        },
    };
    card("Evidence", &html! {}, &content)
}

/// Returns the card that lists the newest roots.
fn epochs(context: &Context) -> Html {
    /// An expiry from this time on (about the year 6400) is shown as "never".
    const FAR_FUTURE_MS: u64 = 1 << 47;
    const MAX_ROOTS: usize = 20;
    let rows = html! { @for root in context.link.roots.iter().take(MAX_ROOTS) { tr {
        td.number { (root.root().epoch) }
        td.number { (root.root().replicas.len()) }
        td.fit { (root.root().protocol.name()) @if root.root().recovery.is_some() { ", recovered" } }
        td { @if root.root().not_after.as_millis() < FAR_FUTURE_MS { (date(root.root().not_after)) } @else { "never" } }
    } } };
    card(
        "Epochs",
        &html! { (Trust::Verified) },
        &table(&["Epoch", "Replicas", "Protocol", "Root expires"], &rows),
    )
}
