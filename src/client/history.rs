//! Fetches and merges the replicas' histories.
//!
//! Invariant: an entry that too few replicas have is marked as unconfirmed.

use serde::Serialize;
use std::collections::BTreeMap;

use crate::{NoAnswer, ReplicaClient, answers::fetch_page, most_frequent};
use quorate_api::on_call::HistoryPage;
use quorate_explain::HistoryEntry;
use quorate_types::Millis;

/// How far apart the replicas may record a lost source, or the start or the end of one page.
const MAX_LOCAL_SKEW: Millis = Millis::from_secs(120);

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "history")]
pub struct HistoryLine<'a> {
    #[serde(flatten)]
    pub entry: &'a HistoryEntry,
    pub confirmed: bool,
    pub confirmed_by: usize,
}

/// Fetches one replica's newest entries for a query, as one page. It has up to `limit + 1` entries, because
/// the extra one shows that there are older entries.
pub async fn fetch_newest(
    replica: ReplicaClient,
    query: Vec<(&'static str, Option<String>)>,
    limit: usize,
) -> Result<HistoryPage, NoAnswer> {
    let mut all = HistoryPage { entries: Vec::new(), next: None, missing: Vec::new() };
    loop {
        let still_wanted = limit + 1 - all.entries.len();
        let paging = [("before", all.next.take()), ("limit", Some(still_wanted.to_string()))];
        let page: HistoryPage = fetch_page(&replica, "/v1/history", &[&query[..], &paging].concat()).await?;
        // A faulty replica could serve empty pages forever.
        all.next = if page.entries.is_empty() { None } else { page.next };
        all.missing = page.missing;
        all.entries.extend(page.entries);
        all.entries.truncate(limit + 1);
        if all.next.is_none() || all.entries.len() > limit {
            return Ok(all);
        }
    }
}

/// Merges the replicas' entries into the newest `limit` lines, oldest first. A line is confirmed if `needed`
/// replicas have it. Also returns whether older entries were left out.
pub fn merge<'a>(pages: &[&'a HistoryPage], needed: usize, limit: usize) -> (Vec<HistoryLine<'a>>, bool) {
    // Each replica records a local entry, such as a page, by its own clock. Its block therefore differs
    // between replicas, so such entries are matched by time instead.
    let mut local_entries = Vec::new();
    for (replica, page) in pages.iter().enumerate() {
        let local = page.entries.iter().filter(|entry| entry.is_local());
        local_entries.extend(local.map(|entry| (replica, entry)));
    }
    let mut lines = merge_committed_entries(pages, needed);
    lines.extend(merge_local_entries(local_entries, needed));
    lines.sort_by_key(|line| (line.entry.height, line.entry.ordinal));

    let enough_answered = pages.len() >= needed;
    let first_kept = first_index_within_limit(&lines, limit, enough_answered);

    // One faulty replica must not be able to claim that there are older entries, so `needed` replicas must
    // have another page. If fewer answered, all of them must, and at least one.
    let claims_needed = needed.min(pages.len()).max(1);
    let replicas_with_more = pages.iter().filter(|page| page.next.is_some()).count();
    let has_older = first_kept > 0 || replicas_with_more >= claims_needed;
    (lines.split_off(first_kept), has_older)
}

/// Returns the index from which on `lines` are the newest `limit`. If enough replicas answered, unconfirmed
/// lines do not count towards the limit, so that one replica cannot push the others' entries out of view.
fn first_index_within_limit(lines: &[HistoryLine<'_>], limit: usize, enough_answered: bool) -> usize {
    let counts_towards_limit = |index: &usize| lines[*index].confirmed || !enough_answered;
    let counted_indexes = Vec::from_iter((0..lines.len()).filter(counts_towards_limit));
    if counted_indexes.len() <= limit {
        return 0;
    }
    counted_indexes[counted_indexes.len() - limit]
}

/// Returns one line for each entry that comes from a committed block, in the version that most replicas have.
/// A line is confirmed if `needed` replicas have that version.
fn merge_committed_entries<'a>(pages: &[&'a HistoryPage], needed: usize) -> Vec<HistoryLine<'a>> {
    let mut versions_by_event: BTreeMap<_, Vec<&HistoryEntry>> = BTreeMap::new();
    for page in pages {
        // A block can have equal entries. Numbering them keeps them apart, so that a replica's second copy
        // does not count as a second confirmation of the first.
        let mut occurrences: BTreeMap<_, usize> = BTreeMap::new();
        for entry in page.entries.iter().rev().filter(|entry| !entry.is_local()) {
            let event = (entry.height, entry.kind, &entry.who, &entry.what);
            let occurrence = occurrences.entry(event).or_default();
            versions_by_event.entry((event, *occurrence)).or_default().push(entry);
            *occurrence += 1;
        }
    }
    let without_position_in_block = |entry: &&HistoryEntry| HistoryEntry { ordinal: 0, ..(*entry).clone() };
    let lines = versions_by_event.values().filter_map(|versions| {
        let (entry, confirmed_by) = most_frequent(versions, without_position_in_block)?;
        Some(HistoryLine { entry, confirmed: confirmed_by >= needed, confirmed_by })
    });
    lines.collect()
}

/// Merges the entries about pages and lost sources, which replicas record at slightly different times. Each
/// entry comes with the index of its replica. Returns one line for each event, which is confirmed if `needed`
/// replicas agree on its details.
fn merge_local_entries(entries: Vec<(usize, &HistoryEntry)>, needed: usize) -> Vec<HistoryLine<'_>> {
    let groups = group_by_event(entries);
    let lines = groups.iter().filter_map(|group| {
        let (&(_, entry), confirmed_by) =
            most_frequent(group, |(_, entry)| (&entry.who, &entry.why, &entry.policies, &entry.targets))?;
        Some(HistoryLine { entry, confirmed: confirmed_by >= needed, confirmed_by })
    });
    lines.collect()
}

/// Groups the replicas' local entries (such as pages) that have the same text and lie within
/// [`MAX_LOCAL_SKEW`] of their group's first. Each entry comes with the index of its replica, and a group has
/// at most one entry of each replica.
fn group_by_event(mut entries: Vec<(usize, &HistoryEntry)>) -> Vec<Vec<(usize, &HistoryEntry)>> {
    entries.sort_by_key(|(_, entry)| (&entry.what, entry.time_ms));
    let is_same_event = |first: &HistoryEntry, later: &HistoryEntry| {
        first.what == later.what && later.time_ms.since(first.time_ms) <= MAX_LOCAL_SKEW
    };
    let mut groups: Vec<Vec<(usize, &HistoryEntry)>> = Vec::new();
    for (replica, entry) in entries {
        if let Some(group) = groups.last_mut()
            && let (_first_replica, first) = group[0]
            && is_same_event(first, entry)
        {
            let is_replica_counted = group.iter().any(|(other, _)| *other == replica);
            if !is_replica_counted {
                group.push((replica, entry));
            }
        } else {
            groups.push(vec![(replica, entry)]);
        }
    }
    groups
}

/// Returns what the merged history lacks. An entry is confirmed only if `needed` replicas have it, so that many
/// must be complete.
pub fn missing_parts(pages: &[&HistoryPage], needed: usize) -> Vec<String> {
    let mut missing = Vec::from_iter(pages.iter().map(|page| &page.missing));
    missing.sort_by_key(|parts| parts.len());
    missing.get(needed - 1).or(missing.last()).copied().cloned().unwrap_or_default()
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
        let honest = page(&[(1, "old"), (2, "b"), (3, "c")]);
        let liar = page(&[(4, "lie"), (4, "lie"), (5, "lie")]);
        let (lines, has_more) = merge(&[&liar, &honest, &honest], 2, 2);
        let shown: Vec<_> = lines.iter().map(|line| (line.entry.what.as_str(), line.confirmed)).collect();
        assert_eq!(shown, [("b", true), ("c", true), ("lie", false), ("lie", false), ("lie", false)]);
        assert!(has_more);
    }
}
