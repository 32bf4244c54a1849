//! Tracks how much of the log is stored: the `applied_height` row, which every block transaction locks and
//! advances, and the gaps below that height.

use sqlx::PgConnection;
use std::time::Duration;

use crate::{
    error::{ApplyError, StatementError, StoreReadError},
    values::{RowDecoder, to_bigint_checked, to_timestamp_ms},
};
use quorate_types::{Digest, Epoch, Height, UnixMillis, View};

/// The time after which a transaction is abandoned and its connection is considered dead. A transaction
/// normally takes milliseconds, or a second with many blocks. The value exceeds the server's lock and
/// statement timeouts, so that the server's more specific error arrives first.
pub(crate) const APPLY_TIMEOUT: Duration = Duration::from_secs(15);

/// The log position up to which the database is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppliedHeight {
    /// The height of the newest applied block, or 0 if there is none.
    pub height: Height,
    /// The digest of the newest applied block, or zeros if there is none.
    pub digest: Digest,
    /// The agreed time after the newest applied block.
    pub agreed_time: UnixMillis,
    /// The epoch of the newest applied block. The replica has signed no message for an earlier epoch since it
    /// applied that block.
    pub signed_epoch: Epoch,
    /// The highest view in `signed_epoch` in which the replica is known to have signed a message.
    pub signed_view: View,
    /// The highest block height for which the replica is known to have signed a message in `signed_view`, or
    /// zero if none was recorded.
    pub signed_height: Height,
}

/// A range of heights that is missing from the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogGap {
    /// The first missing height.
    pub first: Height,
    /// The last missing height.
    pub last: Height,
}

#[derive(Clone, Copy)]
pub(crate) struct NewestStoredBlock {
    pub(crate) height: Height,
    pub(crate) digest: Digest,
    pub(crate) agreed_time: UnixMillis,
}

impl AppliedHeight {
    pub(crate) const fn with_newest_block(self, newest: NewestStoredBlock) -> Self {
        Self { height: newest.height, digest: newest.digest, agreed_time: newest.agreed_time, ..self }
    }
}

/// Reads the stored log position.
pub(crate) async fn read_applied_height(
    connection: &mut PgConnection,
) -> Result<AppliedHeight, StoreReadError> {
    // Earlier releases advance `height` without updating `signed_height`. So it counts only if it was written
    // at the current height (`signed_height_at`), and is otherwise zero.
    let applied = sqlx::query!(
        r#"SELECT height, digest, to_unix_ms(agreed_time) AS "agreed_time_ms!", signed_epoch, signed_view,
                  CASE signed_height_at WHEN height THEN signed_height END AS signed_height
           FROM applied_height"#
    )
    .fetch_one(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("applied_height"))?;
    let row = RowDecoder::new("applied_height", "singleton");
    Ok(AppliedHeight {
        height: Height::new(row.decode_counter("height", applied.height)?),
        digest: row.decode_digest("digest", &applied.digest)?,
        agreed_time: row.decode_time("agreed_time", applied.agreed_time_ms)?,
        signed_epoch: Epoch::new(row.decode_counter("signed_epoch", applied.signed_epoch)?),
        signed_view: View::new(row.decode_counter("signed_view", applied.signed_view)?),
        signed_height: Height::new(row.decode_counter("signed_height", applied.signed_height.unwrap_or(0))?),
    })
}

/// Locks the `applied_height` row until the transaction ends, and returns the newest stored block.
/// `generation` is the number that this connection got when it claimed the database. Fails if a later
/// connection has claimed it.
pub(crate) async fn lock_applied_height(
    connection: &mut PgConnection,
    generation: i64,
) -> Result<NewestStoredBlock, ApplyError> {
    let newest = sqlx::query!(
        r#"SELECT a.height, a.digest, to_unix_ms(a.agreed_time) AS "agreed_time_ms!", m.generation
           FROM applied_height a CROSS JOIN replica_meta m
           FOR UPDATE OF a FOR SHARE OF m"#
    )
    .fetch_one(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("applied_height"))?;
    // A later connection has claimed the database.
    if newest.generation != generation {
        return Err(ApplyError::Superseded);
    }
    let row = RowDecoder::new("applied_height", "singleton");
    Ok(NewestStoredBlock {
        height: Height::new(row.decode_counter("height", newest.height)?),
        digest: row.decode_digest("digest", &newest.digest)?,
        agreed_time: row.decode_time("agreed_time", newest.agreed_time_ms)?,
    })
}

pub(crate) async fn update_applied_height(
    connection: &mut PgConnection,
    to: &AppliedHeight,
) -> Result<(), ApplyError> {
    sqlx::query!(
        "UPDATE applied_height SET height = $1, digest = $2, agreed_time = from_unix_ms($3),
                                   signed_epoch = $4, signed_view = $5, signed_height = $6, signed_height_at = $1",
        to_bigint_checked("applied_height", "height", to.height.number())?,
        to.digest.as_bytes().as_slice(),
        to_timestamp_ms(to.agreed_time),
        to_bigint_checked("applied_height", "signed_epoch", to.signed_epoch.number())?,
        to_bigint_checked("applied_height", "signed_view", to.signed_view.number())?,
        to_bigint_checked("applied_height", "signed_height", to.signed_height.number())?,
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("applied_height"))?;
    Ok(())
}

/// Reads the most recent gap in the stored log, if there is one.
pub(crate) async fn read_newest_gap(connection: &mut PgConnection) -> Result<Option<LogGap>, StoreReadError> {
    let newest =
        sqlx::query!("SELECT first_height, last_height FROM log_gaps ORDER BY first_height DESC LIMIT 1")
            .fetch_optional(connection)
            .await
            .map_err(StatementError::error_mapper_for_table("log_gaps"))?;
    let Some(newest) = newest else { return Ok(None) };
    let row = RowDecoder::new("log_gaps", newest.first_height);
    Ok(Some(LogGap {
        first: Height::new(row.decode_counter("first_height", newest.first_height)?),
        last: Height::new(row.decode_counter("last_height", newest.last_height)?),
    }))
}
