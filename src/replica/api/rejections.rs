//! Counts the documents rejected at the API or after ordering, for metrics and the status.
//!
//! Invariant: kinds, stages and reasons are compile-time constants, so the number of counters is bounded.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SubmissionKind {
    Receipt,
    OperatorRequest,
    /// The root of the next epoch.
    Root,
}

impl SubmissionKind {
    /// Returns the metric label for this document kind.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Receipt => "receipt",
            Self::OperatorRequest => "operator_request",
            Self::Root => "root",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RejectionStage {
    /// The API rejected the document without queueing it.
    Api,
    /// The fold rejected the document after it was ordered, so it had no effect.
    Fold,
}

impl RejectionStage {
    /// Returns the metric label for this stage.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Api => "api",
            Self::Fold => "fold",
        }
    }
}

type RejectionCounts = BTreeMap<(SubmissionKind, RejectionStage, &'static str), u64>;

/// Counters of rejected documents. Clones share the same counters.
#[derive(Clone, Debug, Default)]
pub struct RefusedDocuments(Arc<Mutex<RejectionCounts>>);

impl RefusedDocuments {
    pub fn increment(&self, kind: SubmissionKind, stage: RejectionStage, reason: &'static str) {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry((kind, stage, reason)).or_default();
        *count = count.saturating_add(1);
    }

    /// Returns all counts, sorted by kind, stage and reason.
    #[must_use]
    pub fn counts(&self) -> Vec<(SubmissionKind, RejectionStage, &'static str, u64)> {
        let counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        counts.iter().map(|((kind, stage, reason), count)| (*kind, *stage, *reason, *count)).collect()
    }
}
