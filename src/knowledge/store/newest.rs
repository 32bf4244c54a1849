//! Reading back what a replica served before its restart: its newest plans, and what they were derived from.
//!
//! Invariant: what is read is bounded, however much is stored.

use crate::{
    connect::Writer,
    error::{ApplyError, StatementError},
    retention::in_time,
};

/// The most plans of all targets together: they are verified while the replica starts.
const PLANS: i64 = 256;

/// The most bytes of bundles, unless the newest alone is larger. One bundle can have 32 MiB.
const BUNDLE_BYTES: i64 = 8 * 1024 * 1024;

/// Documents as they were stored, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewestDocuments {
    /// The envelopes of logged plans.
    pub plans: Vec<Vec<u8>>,
    /// Evidence bundles.
    pub bundles: Vec<Vec<u8>>,
}

impl Writer {
    /// The newest plans, and at most so many of the newest evidence bundles, within 8 MiB.
    ///
    /// # Errors
    /// [`ApplyError`] when the server refuses or does not answer.
    pub async fn newest_documents(&mut self, bundles: usize) -> Result<NewestDocuments, ApplyError> {
        in_time(self.read_newest(i64::try_from(bundles).unwrap_or(i64::MAX))).await
    }

    async fn read_newest(&mut self, bundles: i64) -> Result<NewestDocuments, StatementError> {
        let mut plans = sqlx::query_scalar!(
            "SELECT c.envelope FROM plans p JOIN certificates c ON c.plan = p.digest
             ORDER BY p.height DESC, p.target LIMIT $1",
            PLANS
        )
        .fetch_all(&mut self.connection)
        .await
        .map_err(StatementError::on("plans"))?;
        let mut bundles = sqlx::query_scalar!(
            "SELECT bundle FROM evidence_bundles JOIN (
                 SELECT digest, row_number() OVER newest AS rank, sum(octet_length(bundle)) OVER newest AS bytes
                 FROM evidence_bundles WINDOW newest AS (ORDER BY height DESC, digest)) AS sized USING (digest)
             WHERE rank <= $1 AND (rank = 1 OR bytes <= $2) ORDER BY rank",
            bundles,
            BUNDLE_BYTES,
        )
        .fetch_all(&mut self.connection)
        .await
        .map_err(StatementError::on("evidence_bundles"))?;
        plans.reverse();
        bundles.reverse();
        Ok(NewestDocuments { plans, bundles })
    }
}
