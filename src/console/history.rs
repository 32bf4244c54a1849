//! The history as the replicas agree on it, and its table.

use maud::{Html, html};

use super::{
    context::Context,
    parts::{Trust, address, empty, plan_address, prose},
};
use quorate_client::{
    ClientError,
    history::{fetch_newest, merge, missing_parts},
};
use quorate_explain::{HistoryEntry, HistoryKind};
use quorate_html::{Tone, badge, date, table};

/// History entries that were merged from the replicas.
pub(crate) struct History {
    /// The entries, oldest first.
    pub(crate) entries: Vec<(HistoryEntry, Trust)>,
    pub(crate) has_more: bool,
    /// Descriptions of the history that too many replicas are missing.
    missing: Vec<String>,
    is_confirmable: bool,
}

impl History {
    /// Fetches the newest `limit` entries that match `query`, each marked with the number of replicas that
    /// report it.
    pub(crate) async fn fetch(
        context: &Context,
        query: &[(&'static str, String)],
        limit: usize,
    ) -> Result<Self, ClientError> {
        let query = Vec::from_iter(query.iter().map(|(key, value)| (*key, Some(value.clone()))));
        let ask = |replica| fetch_newest(replica, query.clone(), limit);
        let answers = context.responding().replicas.ask_all(ask, |page| page.entries.is_empty()).await?;
        let pages = Vec::from_iter(answers.by_url.iter().map(|(_, page)| page));
        let (lines, has_more) = merge(&pages, answers.needed, limit);
        let entries =
            lines.iter().map(|line| (line.entry.clone(), context.trust(line.confirmed_by))).collect();
        Ok(Self {
            entries,
            has_more,
            missing: missing_parts(&pages, answers.needed),
            is_confirmable: pages.len() >= answers.needed,
        })
    }

    /// Returns whether no entry other than an expired finding is missing, and enough replicas answered to confirm them.
    pub(crate) fn is_complete(&self) -> bool {
        !self.has_more
            && self.missing.iter().all(|missing| missing.starts_with("findings before"))
            && self.is_confirmable
    }

    /// Returns the entries that enough replicas confirm, oldest first.
    pub(crate) fn confirmed(&self) -> impl Iterator<Item = &HistoryEntry> {
        self.entries.iter().filter(|(_, trust)| !trust.is_claim()).map(|(entry, _)| entry)
    }

    /// Returns the newest `limit` confirmed entries as a table, with a few unconfirmed ones (claims) among
    /// them. If none is confirmed, it shows up to `limit` claims. `if_empty` is the text for a history
    /// without entries.
    pub(crate) fn table(&self, limit: usize, if_empty: &str) -> Html {
        const MAX_CLAIMS: usize = 5;
        const MAX_GAPS: usize = 3;
        // Claims have their own limit, so that one replica cannot crowd out confirmed entries.
        let has_confirmed_entries = self.confirmed().next().is_some();
        let mut claims_left = if has_confirmed_entries { MAX_CLAIMS } else { limit };
        let mut confirmed_left = limit;
        let mut shown = Vec::new();
        for (entry, trust) in self.entries.iter().rev() {
            let rows_left = if trust.is_claim() { &mut claims_left } else { &mut confirmed_left };
            if *rows_left > 0 {
                *rows_left -= 1;
                shown.push((entry, trust));
            }
        }
        let rows = html! { @for (entry, trust) in shown { (history_row(entry, *trust)) } };
        html! {
            @if self.entries.is_empty() { (empty(if_empty)) } @else { (table(&["Time", "Event", "What happened", "Source"], &rows)) }
            @for missing in self.missing.iter().take(MAX_GAPS) { p.muted { "The history lacks " (missing) "." } }
            @if self.has_more || self.entries.len() > limit { p.muted { (prose("`quorate history` shows older entries.")) } }
        }
    }
}

/// Returns an entry's table row, coloured by its outcome and linked to its plan, policy or target.
fn history_row(entry: &HistoryEntry, trust: Trust) -> Html {
    let tone = match (entry.kind, entry.outcome.as_deref()) {
        (HistoryKind::Stop, _)
        | (_, Some("worse" | "refused" | "lost" | "source_lost" | "outage" | "paged")) => Tone::Bad,
        (HistoryKind::ManualChange, _) | (_, Some("started" | "overridden" | "withdrawn" | "bottleneck")) => {
            Tone::Warning
        }
        // A symptom's end has a `why` only if no recovery was observed, and is then not shown as good news.
        (HistoryKind::Finding, Some("ended")) if entry.why.is_some() => Tone::Quiet,
        (HistoryKind::Resume, _) | (_, Some("better" | "applied" | "ended" | "approved")) => Tone::Good,
        (HistoryKind::Plan | HistoryKind::Proposal | HistoryKind::PolicyChange | HistoryKind::Epoch, _) => {
            Tone::Active
        }
        _ => Tone::Quiet,
    };
    // Link to the most specific page: the plan, or else the only policy, or else the only target.
    let link = match (&entry.targets[..], entry.plan, &entry.policies[..]) {
        ([target], Some(seq), _) => Some(plan_address(target, seq)),
        (_, _, [policy]) => Some(address("policy", &[("name", policy)])),
        ([target], ..) if target != HistoryEntry::ALL_TARGETS => Some(address("target", &[("name", target)])),
        _ => None,
    };
    html! { tr {
        td.fit.muted {
            @if entry.time_ms.as_millis() == 0 { "before the first window" } @else { (date(entry.time_ms)) }
        }
        td.fit { (badge(tone, &<&str>::from(entry.kind).replace('_', " "))) }
        td.wide {
            (entry.who) ": "
            @if let Some(link) = link { a href=(link) { (entry.what) } } @else { (entry.what) }
            @if let Some(why) = &entry.why { small { (why) } }
        }
        td.fit { (trust) }
    } }
}
