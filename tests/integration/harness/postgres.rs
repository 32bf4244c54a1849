//! One private Postgres server per test binary, with a fresh database for each test. The server stops when
//! the binary exits.

use quorate_dev::postgres::PrivatePostgres;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::sync::OnceCell;

static SHARED_POSTGRES: OnceCell<PrivatePostgres> = OnceCell::const_new();
static DATABASE_COUNTER: AtomicU32 = AtomicU32::new(0);

/// Creates an empty database and returns its URL.
pub(crate) async fn fresh_database() -> String {
    let server = SHARED_POSTGRES
        .get_or_init(async || PrivatePostgres::start_temporary().await.expect("a private Postgres starts"))
        .await;
    let name = format!("test_{}", DATABASE_COUNTER.fetch_add(1, Ordering::Relaxed));
    server.ensure_database(&name).await.expect("the server creates a database");
    server.url(&name)
}
