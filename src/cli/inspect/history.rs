//! `quorate history`: one timeline of findings, plans, approvals, receipts, effects, stops and changes.
//!
//! Invariant: an entry that too few replicas have is marked as unconfirmed.

use serde::Serialize;
use std::{collections::BTreeMap, fmt};

use crate::{
    ExitCode, Failure,
    common::{
        connection::ClusterFlags,
        replicas::{NoAnswer, fetch_page},
        time::{TypedTime, parse_time},
    },
    output::CliOutput,
};
use quorate_api::on_call::HistoryPage;
use quorate_client::{ReplicaClient, most_frequent};
use quorate_explain::{HistoryEntry, text::format_date};

const HELP_EXAMPLES: &str = "\
Examples:
  quorate history
  quorate history --since 02:30 --until 03:30
  quorate history --target airflow/extract_pool --since '2d ago'

Times are shown in UTC. A time that you type without an offset is in this machine's zone. A replica without a database \
has only recent entries.

Exit codes: 0 done, 1 no replica responds or a name is unknown.";

/// The number of lines of a policy change's diff that the human-readable output shows.
const MAX_DIFF_LINES: usize = 30;

/// Show what happened: findings, plans, approvals, stops and policy changes
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub(crate) struct HistoryArgs {
    /// The earliest time, such as "2h ago", 03:00 or 2026-03-01T03:00:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<TypedTime>,
    /// The latest time
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<TypedTime>,
    /// Show only entries about this target
    #[arg(long, value_name = "NAME")]
    target: Option<String>,
    /// Show only entries about this policy
    #[arg(long, value_name = "NAME")]
    policy: Option<String>,
    /// Show at most this many entries, the newest ones
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    limit: u32,
    #[command(flatten)]
    replicas: ClusterFlags,
}

pub(crate) async fn run(arguments: HistoryArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let HistoryArgs { since, until, target, policy, limit, replicas } = arguments;
    if let (Some(since), Some(until)) = (&since, &until)
        && since.at > until.at
    {
        return Err(Failure::usage_error(anyhow::anyhow!("--since {since} is after --until {until}")));
    }
    for (word, time) in [("since", &since), ("until", &until)] {
        time.iter().try_for_each(|time| output.human_line(format_args!("{word} {time}")))?;
    }
    let millis = |time: Option<TypedTime>| time.map(|time| time.at.as_millis().to_string());
    let query =
        vec![("since", millis(since)), ("until", millis(until)), ("target", target), ("policy", policy)];
    let answers = replicas
        .ask_all(
            |replica| fetch_newest(replica, query.clone(), limit as usize),
            |page| page.entries.is_empty(),
        )
        .await?;
    let pages: Vec<&HistoryPage> = answers.by_url.iter().map(|(_, page)| page).collect();
    let (lines, has_more) = merge(&pages, answers.needed, limit as usize);
    // An entry is confirmed only if enough replicas have it, so that many must be complete.
    let mut by_completeness = pages.clone();
    by_completeness.sort_by_key(|page| page.missing.len());
    if let Some(page) = by_completeness.get(answers.needed - 1).or(by_completeness.last()) {
        page.missing
            .iter()
            .try_for_each(|missing| output.warn(format_args!("the history lacks {missing}")))?;
    }
    if has_more {
        output.warn("older entries are left out; raise --limit, or use --until")?;
    }
    if lines.is_empty() {
        output.human_line("no entries")?;
    }
    lines.iter().try_for_each(|line| output.event(line))?;
    Ok(ExitCode::Done)
}

/// Fetches one replica's newest `limit` entries for a query, as one page.
pub(crate) async fn fetch_newest(
    replica: ReplicaClient,
    query: Vec<(&'static str, Option<String>)>,
    limit: usize,
) -> Result<HistoryPage, NoAnswer> {
    let mut all = HistoryPage { entries: Vec::new(), next: None, missing: Vec::new() };
    loop {
        // One more than the limit shows whether there are older entries.
        let paging =
            [("before", all.next.take()), ("limit", Some((limit + 1 - all.entries.len()).to_string()))];
        let page: HistoryPage = fetch_page(&replica, "/v1/history", &[&query[..], &paging].concat()).await?;
        (all.next, all.missing) = (page.next.filter(|_| !page.entries.is_empty()), page.missing);
        all.entries.extend(page.entries);
        all.entries.truncate(limit + 1);
        if all.next.is_none() || all.entries.len() > limit {
            return Ok(all);
        }
    }
}

/// Merges the replicas' entries, oldest first. Also returns whether older entries were left out.
pub(crate) fn merge<'a>(
    pages: &[&'a HistoryPage],
    needed: usize,
    limit: usize,
) -> (Vec<HistoryLine<'a>>, bool) {
    let mut versions: BTreeMap<_, Vec<&HistoryEntry>> = BTreeMap::new();
    for page in pages {
        // A block can have equal entries. Numbering them gives each replica one vote for each.
        let mut seen: BTreeMap<_, usize> = BTreeMap::new();
        for entry in page.entries.iter().rev() {
            let key = (entry.height, entry.kind, &entry.who, &entry.what);
            let nth = *seen.entry(key).and_modify(|count| *count += 1).or_default();
            versions.entry((key, nth)).or_default().push(entry);
        }
    }
    let chosen = versions.values().filter_map(|versions| {
        let (entry, confirmed_by) =
            most_frequent(versions, |it| HistoryEntry { ordinal: 0, ..(*it).clone() })?;
        Some(HistoryLine { entry, confirmed: confirmed_by >= needed, confirmed_by })
    });
    let mut lines: Vec<HistoryLine<'_>> = chosen.collect();
    lines.sort_by_key(|line| (line.entry.height, line.entry.ordinal));
    // If enough replicas answered, only confirmed entries count, so that one replica cannot push the others'
    // entries out of view.
    let counts = |line: &HistoryLine<'_>| line.confirmed || pages.len() < needed;
    let counted: Vec<usize> =
        lines.iter().enumerate().filter(|(_, line)| counts(line)).map(|(index, _)| index).collect();
    let first = counted.len().checked_sub(limit).filter(|nth| *nth > 0).map_or(0, |nth| counted[nth]);
    let with_more = pages.iter().filter(|page| page.next.is_some()).count();
    (lines.split_off(first), first > 0 || with_more >= needed.min(pages.len()).max(1))
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "history")]
pub(crate) struct HistoryLine<'a> {
    #[serde(flatten)]
    pub(crate) entry: &'a HistoryEntry,
    confirmed: bool,
    pub(crate) confirmed_by: usize,
}

impl fmt::Display for HistoryLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HistoryEntry { time_ms, kind, who, what, why, diff, .. } = self.entry;
        let doubt = if self.confirmed { "" } else { "[unconfirmed] " };
        write!(
            f,
            "{}  {:<13}  {doubt}{who}: {what}",
            format_date(*time_ms),
            <&str>::from(kind).replace('_', " ")
        )?;
        why.iter().try_for_each(|why| write!(f, " ({why})"))?;
        let mut lines = diff.iter().flat_map(|diff| diff.lines());
        lines.by_ref().take(MAX_DIFF_LINES).try_for_each(|line| write!(f, "\n    | {line}"))?;
        match lines.count() {
            0 => Ok(()),
            more => write!(f, "\n    {more} more lines; `-o jsonl` has the whole diff"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{HistoryEntry, HistoryPage, merge};

    fn page(entries: &[(u64, &str)]) -> HistoryPage {
        let entry = |(height, what): &(u64, &str)| {
            let json = serde_json::json!({"height": height, "ordinal": 0, "time_ms": 1, "kind": "stop", "who": "a", "what": what});
            serde_json::from_value::<HistoryEntry>(json).unwrap()
        };
        HistoryPage { entries: entries.iter().rev().map(entry).collect(), next: None, missing: Vec::new() }
    }

    #[test]
    fn one_replica_can_neither_confirm_an_entry_nor_hide_others() {
        let (honest, liar) =
            (page(&[(1, "old"), (2, "b"), (3, "c")]), page(&[(4, "lie"), (4, "lie"), (5, "lie")]));
        let (lines, has_more) = merge(&[&liar, &honest, &honest], 2, 2);
        let shown: Vec<_> = lines.iter().map(|line| (line.entry.what.as_str(), line.confirmed)).collect();
        assert_eq!(shown, [("b", true), ("c", true), ("lie", false), ("lie", false), ("lie", false)]);
        assert!(has_more);
    }
}
