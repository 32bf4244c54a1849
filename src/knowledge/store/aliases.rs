//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use quorate_knowledge::StoreFailureKind;
use quorate_types::{Digest, View};

use crate::{
    AppliedHeight, ApplyError, ApplyOutcome, ArchiveReader, ConnectError, LogGap, RecordHeadError,
    StatementError, StoreCheckpoint, StoreWriter, SweepOutcome,
};

quorate_types::aliases! {
    impl ApplyError: fn trouble(&self) -> StoreFailureKind = failure_kind;
    impl ArchiveReader: async fn bundle(&self, digest: Digest) -> Result<Option<Vec<u8>>, ConnectError> = fetch_bundle;
    impl ConnectError: fn trouble(&self) -> StoreFailureKind = failure_kind;
    impl RecordHeadError: fn trouble(&self) -> Option<StoreFailureKind> = failure_kind;
    impl StatementError: fn trouble(&self) -> StoreFailureKind = failure_kind;
    impl StoreWriter: const fn gap(&self) -> Option<LogGap> = newest_log_gap;
    impl StoreWriter: const fn applied(&self) -> AppliedHeight = applied_height;
    impl StoreWriter: async fn begin_at(&mut self, base: &StoreCheckpoint, signed: View) -> Result<ApplyOutcome, ApplyError> = skip_to_checkpoint;
    impl StoreWriter: async fn drop_leftovers(&mut self) -> Result<SweepOutcome, ApplyError> = drop_detached_partitions;
}
