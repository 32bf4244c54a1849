//! The knowledge base in Postgres: what the fold changed, for dashboards and people.
//!
//! It is not the safety record (that is the journal) and the fold never reads it. Invariants: a block's
//! changes appear in one transaction keyed by its height, exactly once, whoever crashes when, and never before those
//! of the blocks below it; a database belongs to one replica. `docs/knowledge.md` lists the tables.
//!
//! Text that telemetry or an agent chose never makes a block unstorable: columns for people hold it with
//! U+0000 replaced, and the exact bytes stand beside them.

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
