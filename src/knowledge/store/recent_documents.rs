//! Loads the newest plans and evidence bundles, so that a replica can serve them again after a restart.
//!
//! Invariant: the amount read is bounded, regardless of the database's size.

use crate::{
    connect::StoreWriter,
    error::{ApplyError, StatementError},
    retention::with_apply_timeout,
};

/// The maximum number of plans to load across all targets. It is limited because they are verified during
/// startup.
const MAX_PLANS: i64 = 256;

/// The maximum total size of the bundles to load. The newest bundle is always loaded, and can be up to 32
/// MiB.
const MAX_TOTAL_BUNDLE_BYTES: i64 = 8 * 1024 * 1024;

/// The newest stored plans and evidence bundles as raw bytes, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewestDocuments {
    /// The envelopes of logged plans.
    pub plans: Vec<Vec<u8>>,
    /// The encoded evidence bundles.
    pub bundles: Vec<Vec<u8>>,
}

impl StoreWriter {
    /// Loads the newest plans, and up to `bundles` of the newest evidence bundles within a total of 8 MiB.
    pub async fn newest_documents(&mut self, bundles: usize) -> Result<NewestDocuments, ApplyError> {
        with_apply_timeout(self.query_newest_documents(i64::try_from(bundles).unwrap_or(i64::MAX))).await
    }

    /// Reads up to `MAX_PLANS` of the newest plans, and up to `max_bundles` of the newest evidence bundles
    /// within a limit on their total size. Returns both oldest first.
    async fn query_newest_documents(&mut self, max_bundles: i64) -> Result<NewestDocuments, StatementError> {
        let mut plans = sqlx::query_scalar!(
            "SELECT c.envelope FROM plans p JOIN certificates c ON c.plan = p.digest
             ORDER BY p.height DESC, p.target LIMIT $1",
            MAX_PLANS
        )
        .fetch_all(&mut self.connection)
        .await
        .map_err(StatementError::error_mapper_for_table("plans"))?;
        // The newest bundle is loaded even if it alone exceeds the size limit.
        let mut bundles = sqlx::query_scalar!(
            "SELECT bundle FROM evidence_bundles JOIN (
                 SELECT digest, row_number() OVER newest AS rank, sum(octet_length(bundle)) OVER newest AS bytes
                 FROM evidence_bundles WINDOW newest AS (ORDER BY height DESC, digest)) AS sized USING (digest)
             WHERE rank <= $1 AND (rank = 1 OR bytes <= $2) ORDER BY rank",
            max_bundles,
 MAX_TOTAL_BUNDLE_BYTES,
        )
        .fetch_all(&mut self.connection)
        .await
        .map_err(StatementError::error_mapper_for_table("evidence_bundles"))?;
        plans.reverse();
        bundles.reverse();
        Ok(NewestDocuments { plans, bundles })
    }
}
