//! Responses of bounded size, for data that grows with the fleet.
//!
//! A client reads the pages one after another, so they can reflect different points in time. Lists are paged
//! by name, so a change between two pages cannot hide or repeat another target.

use serde::{Deserialize, Serialize};

use crate::status::{PoliciesStatus, StatusSnapshot, TargetStatus};
use quorate_knowledge::operator_request::target_list::TargetList;
use quorate_types::{Digest, TargetId};

/// The maximum number of targets on one page. A target's status is usually below 1 KB, and 16 KB if every
/// operator has stopped it.
pub const MAX_TARGETS_PER_PAGE: usize = 256;

/// The maximum number of bytes of policy text on one page.
pub const MAX_TEXT_BYTES_PER_PAGE: usize = 1024 * 1024;

/// One page of the targets' status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TargetPage {
    /// At most 256 targets, sorted by name.
    pub targets: Vec<TargetStatus>,
    /// The value of `after` for the next page; null on the last page.
    pub next: Option<TargetId>,
}

/// One page of the policy file in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PoliciesPage {
    /// The policies in force, and the signatures for proposed changes.
    pub status: PoliciesStatus,
    /// SHA-256 of the entire policy file. If the concatenated pages have a different digest, the policies
    /// changed while the pages were being read.
    pub digest: Digest,
    /// At most 1 MiB of the text.
    pub text: String,
    /// The value of `offset` for the next page; null on the last page.
    pub next: Option<usize>,
}

/// One page of the list of removed targets. The genesis keeps a target's entry after the target is removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RemovedPage {
    /// At most 256 entries, sorted by name and encoded like the targets of a `change_policies` request.
    pub targets: TargetList,
    /// The value of `after` for the next page; null on the last page.
    pub next: Option<TargetId>,
}

/// Returns the first page of the items whose names sort after `after`, and the cursor of the next page.
pub fn page_after_cursor<'a, T: Clone + 'a>(
    items: impl Iterator<Item = &'a T>,
    name: fn(&T) -> &TargetId,
    after: Option<&TargetId>,
) -> (Vec<T>, Option<TargetId>) {
    let mut page: Vec<&T> = items.filter(|item| after.is_none_or(|after| name(item) > after)).collect();
    let has_more = page.len() > MAX_TARGETS_PER_PAGE;
    // Targets are mostly in order already, and the stable sort is linear then.
    page.sort_by_key(|item| name(item));
    page.truncate(MAX_TARGETS_PER_PAGE);
    let next = if has_more { page.last().map(|last| name(last).clone()) } else { None };
    (page.into_iter().cloned().collect(), next)
}

/// Returns the page of `text` that starts at this byte, and the offset of the next page. Returns `None` if no
/// character starts there.
#[must_use]
pub fn text_page(text: &str, offset: usize) -> Option<(&str, Option<usize>)> {
    let rest = text.get(offset..)?;
    let end = (0..=rest.len().min(MAX_TEXT_BYTES_PER_PAGE)).rfind(|end| rest.is_char_boundary(*end))?;
    let next = (end < rest.len()).then_some(offset + end);
    Some((&rest[..end], next))
}

impl StatusSnapshot {
    /// Returns a copy in which the lists that grow with the fleet are empty: `targets`, `findings` and
    /// `hindered` (the policies that cannot act).
    #[must_use]
    pub fn summary(&self) -> Self {
        Self {
            targets: Vec::new(),
            findings: Vec::new(),
            hindered: Vec::new(),
            version: self.version.clone(),
            replica: self.replica.clone(),
            transfer: self.transfer.clone(),
            peers: self.peers.clone(),
            store: self.store.clone(),
            refused: self.refused.clone(),
            evidence: self.evidence.clone(),
            policies: self.policies.clone(),
            counters: self.counters.clone(),
            sources: self.sources.clone(),
            not_ready: self.not_ready.clone(),
            alarms: self.alarms.clone(),
            suspended: self.suspended.clone(),
            recovery_alarm: self.recovery_alarm.clone(),
            without: self.without.clone(),
            edges: self.edges.clone(),
            expires: self.expires.clone(),
            conduct: self.conduct.clone(),
            margin: self.margin.clone(),
            vitals: self.vitals.clone(),
            drill: self.drill.clone(),
            ..*self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{MAX_TEXT_BYTES_PER_PAGE, text_page};

    #[test]
    fn a_page_of_text_never_splits_a_utf8_character() {
        let text = "x".repeat(MAX_TEXT_BYTES_PER_PAGE - 1) + "äb";
        assert_eq!(text_page(&text, 0).map(|(_, next)| next), Some(Some(MAX_TEXT_BYTES_PER_PAGE - 1)));
        assert_eq!(text_page(&text, MAX_TEXT_BYTES_PER_PAGE - 1), Some(("äb", None)));
        assert_eq!([MAX_TEXT_BYTES_PER_PAGE, usize::MAX].map(|offset| text_page(&text, offset)), [None; 2]);
    }
}
