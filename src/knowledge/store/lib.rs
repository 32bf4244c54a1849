//! Writes the changes of the replicated state to Postgres, for dashboards and ad hoc queries.
//!
//! Safety depends on the journal, not on this database, and the fold never reads it. `docs/knowledge.md`
//! lists the tables.
//!
//! Invariants:
//!
//! - A block's changes are stored exactly once, in one transaction keyed by its height, even if a process
//!   crashes.
//! - They never become visible before the changes of lower blocks.
//! - A database belongs to one replica.
//!
//! Text from telemetry or from an agent can never prevent a block from being stored. Human-readable columns
//! hold it with U+0000 replaced, and another column holds the exact bytes.

mod applied;
mod apply;
mod budget;
mod connect;
mod decisions;
mod error;
mod gaps;
mod newest;
mod packed;
mod reader;
mod retention;
mod trouble;
mod values;
mod windows;

pub use applied::{AppliedHeight, LogGap};
pub use apply::{AppliedBlock, ApplyOutcome, BlockHeader};
pub use budget::Budget;
pub use connect::{StoreIdentity, Writer, connect_options};
pub use error::{ApplyError, ConnectError, CorruptRow, ReadError, RecordHeadError, StatementError};
pub use gaps::StoreBase;
pub use newest::NewestDocuments;
pub use reader::ArchiveReader;
pub use retention::{AHEAD_DAYS, Swept};
