//! The audit trail: a directory with the cluster's signed documents, which can be verified offline.
//!
//! The files that end in `.jsonl` have one envelope per line.

mod export;
mod verify;

pub use export::{ExportError, ExportedEvent, export};
pub use verify::{AuditReport, VerifyError, verify_export};

const ROOTS_FILE: &str = "roots.jsonl";
pub const HEAD_FILE: &str = "head.json";
const POLICIES_FILE: &str = "policies.toml";
/// A file that exists if the exporting database lacks blocks.
const GAPS_FILE: &str = "INCOMPLETE";
