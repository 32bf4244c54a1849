//! Writes the changes of the replicated state to Postgres, for dashboards and ad hoc queries.
//!
//! Safety depends on the journal, not on this database, and the fold never reads it.
//! `docs/reference/tables.md` lists the tables.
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

mod address;
mod aliases;
mod applied_height;
mod apply;
mod budget;
mod classify;
mod connect;
mod decisions;
mod error;
mod gaps;
mod history;
mod packed_windows;
mod plans;
mod reader;
mod recent_documents;
mod retention;
mod tls;
mod values;
mod windows;

pub use address::{DatabaseAddress, connect_options};
pub use applied_height::{AppliedHeight, LogGap};
pub use apply::{AppliedBlock, ApplyOutcome, BlockHeader};
pub use budget::StorageBudget;
pub use connect::{ExpectedContents, StoreIdentity, StoreWriter};
pub use error::{ApplyError, ConnectError, CorruptRow, RecordHeadError, StatementError, StoreReadError};
pub use gaps::StoreCheckpoint;
pub use reader::{ArchiveReader, AuditDocuments, RecordedPeriods};
pub use recent_documents::NewestDocuments;
pub use retention::{PRECREATED_DAYS, SweepOutcome};
