//! The responses of `GET /v1/why`, `/v1/history`, `/v1/review`, `/v1/audit` and `/v1/windows`.
//!
//! Explanations and history entries are one replica's claims. Clients compare those of several replicas.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::status::{AwaitedApprovals, PolicySignatureStatus, StatusSnapshot};
use quorate_explain::{Explanation, HistoryEntry};
use quorate_knowledge::conduct::OpenMotion;
use quorate_types::{CycleNumber, Digest, Envelope, SourceId, TargetId, UnixMillis};

/// The maximum number of explanations, history entries, review items or documents in one page.
pub const MAX_ITEMS_PER_PAGE: usize = 500;

/// One page of explanations, sorted by policy name.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct WhyPage {
    /// One explanation for each policy that the name selects.
    pub explanations: Vec<Explanation>,
    /// The value of `after` for the next page. Absent on the last page.
    pub next: Option<String>,
}

/// One page of the history, newest first.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HistoryPage {
    /// The entries that match the filter.
    pub entries: Vec<HistoryEntry>,
    /// The value of `before` for the next page. Absent on the last page.
    pub next: Option<String>,
    /// Descriptions of the data that this replica is missing for the requested period.
    pub missing: Vec<String>,
}

/// One page of stored windows, oldest first.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct WindowsPage {
    /// The windows of the requested period that closed with a quorum of reports.
    pub windows: Vec<StoredWindow>,
    /// The series of the requested metrics, by an ID that is valid only at this replica.
    pub series: BTreeMap<String, StoredSeries>,
    /// The value of `since` for the next page. Absent on the last page.
    pub next: Option<UnixMillis>,
    /// The start of the oldest stored window.
    pub oldest_ms: Option<UnixMillis>,
    /// The start of the newest stored window.
    pub newest_ms: Option<UnixMillis>,
}

/// The merged statistics of one window.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StoredWindow {
    /// The start of the window, in Unix milliseconds.
    pub start_ms: UnixMillis,
    /// The window's start divided by its length.
    pub index: u64,
    /// The sources of which at least a third of the reports may lack samples. An entry is a source's name,
    /// `whether SOURCE is silent`, `whether any source is silent`, or a phrase that ends in `no policy names`.
    pub missed: Vec<String>,
    /// Whether a policy read an unknown value. A series without values may then have had samples.
    pub has_unknown: bool,
    /// For each value: the series ID, the statistic, the median, and the lower and upper end if they differ
    /// from the median. Numbers are decimal strings.
    pub values: Vec<StoredValue>,
}

/// A series ID, a statistic, a median, a lower end and an upper end.
pub type StoredValue = (u64, String, String, Option<String>, Option<String>);

/// The identity of a stored series.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StoredSeries {
    /// The source that sent the series.
    pub source: SourceId,
    /// The metric's name.
    pub name: String,
    /// The attributes of the data points.
    pub attributes: BTreeMap<String, serde_json::Value>,
    /// The attributes of the resource.
    pub resource: BTreeMap<String, serde_json::Value>,
}

/// One page of the things that wait for operators.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReviewPage {
    /// The items: motions, then policy changes, then plans.
    pub items: Vec<ReviewItem>,
    /// The value of `after` for the next page. Absent on the last page.
    pub next: Option<String>,
}

/// Something that waits for the signatures of operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum ReviewItem {
    /// A motion about replicas.
    Motion {
        /// The motion and its votes.
        open: OpenMotion,
    },
    /// A change of policies, targets, sources or timing.
    PolicyChange {
        /// The digest that identifies the change.
        digest: Digest,
        /// The signatures so far.
        signatures: Vec<PolicySignatureStatus>,
    },
    /// A plan that needs approval.
    Plan {
        /// The plan's target.
        target: TargetId,
        /// The plan's sequence number.
        seq: CycleNumber,
        /// SHA-256 of the plan's body.
        plan: Digest,
        /// The approvals that the plan has and needs.
        awaits: AwaitedApprovals,
    },
}

/// Returns the motions, policy changes and plans that wait for operators, each under a key that sorts it and
/// serves as a page cursor. Proposals are not included, because a status only counts them.
#[must_use]
pub fn review_items(status: &StatusSnapshot) -> BTreeMap<String, ReviewItem> {
    // The number in each key sorts motions first, then policy changes, then plans.
    let mut items = BTreeMap::new();
    for open in status.conduct.iter().flat_map(|conduct| &conduct.motions) {
        items.insert(
            format!("1-{}", Digest::of_value(&open.motion)),
            ReviewItem::Motion { open: open.clone() },
        );
    }
    let unexpired_signatures =
        || status.policies.waiting.iter().filter(|signature| signature.until_ms >= status.agreed_time_ms);
    for digest in unexpired_signatures().map(|signature| signature.policies) {
        let signatures =
            unexpired_signatures().filter(|signature| signature.policies == digest).cloned().collect();
        items.insert(format!("2-{digest}"), ReviewItem::PolicyChange { digest, signatures });
    }
    for row in &status.targets {
        let Some(awaits) = row.awaits.clone() else { continue };
        let plan = ReviewItem::Plan { target: row.target.clone(), seq: row.seq, plan: row.plan, awaits };
        items.insert(format!("3-{}", row.target), plan);
    }
    items
}

/// One page of signed documents, in log order.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AuditPage {
    /// The envelopes as JSON text, not yet verified.
    pub documents: Vec<String>,
    /// The value of `after` for the next page. Absent on the last page.
    pub next: Option<String>,
    /// Whether this database lacks blocks, because it continued from a checkpoint.
    pub has_gaps: bool,
}

/// A signed request for a pending policy change.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PendingChange {
    /// The envelope of the request as JSON text, not yet verified.
    pub request: String,
}

impl PendingChange {
    /// Wraps a request's envelope.
    #[must_use]
    pub fn from_envelope(envelope: &Envelope) -> Self {
        Self { request: String::from_utf8_lossy(&envelope.to_json()).into_owned() }
    }
}
