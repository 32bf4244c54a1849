//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use quorate_documents::finding::Finding;
use quorate_knowledge::windows::snapshot::Snapshot;

use crate::{CheckContext, PolicyDecision};

quorate_types::aliases! {
    impl['a] CheckContext<'a>: fn of(snapshot: &'a Snapshot<'a>, all: &'a [Finding]) -> Self = from_snapshot;
    impl PolicyDecision: fn hindrance(&self) -> Option<(&'static str, String)> = blocked_reason;
}
