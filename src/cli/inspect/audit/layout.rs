//! The files of an export. Those that end in `.jsonl` have one envelope per line.

pub(super) const ROOTS_FILE: &str = "roots.jsonl";
pub(super) const HEAD_FILE: &str = "head.json";
pub(super) const POLICIES_FILE: &str = "policies.toml";
/// A file that exists if the exporting database lacks blocks.
pub(super) const GAPS_FILE: &str = "INCOMPLETE";
