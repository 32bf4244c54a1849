//! Runs `examples/postgres/create.sql` with psql, and uses the roles that it creates.

use std::process::Command;

use super::*;
use quorate_dev::postgres::program_path;

#[tokio::test]
async fn the_reader_sees_every_table_that_the_replica_creates_later_and_changes_none() {
    let administrator = fresh_database().await;
    let create = || {
        let mut psql = Command::new(program_path("psql"));
        psql.args([
            &administrator,
            "--no-psqlrc",
            "--file",
            concat!(env!("CARGO_MANIFEST_DIR"), "/examples/postgres/create.sql"),
        ]);
        let done =
            psql.args(["--set=database=Own-Roles", "--set=replica=writer", "--set=reader=viewer"]).output();
        let done = done.expect("psql starts");
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    };
    create();
    let url = |role| format!("{administrator}&dbname=Own-Roles&user={role}");
    let mut writer =
        connect_writer(&url("writer"), identity()).await.expect("the role may create the tables");
    writer.apply(&block(1, vec![]), SIGNED_VIEW).await.expect("the block has the next height");

    let mut reader = PgConnection::connect(&url("viewer")).await.expect("the role may connect");
    let wrong = "SELECT relname::text FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'p', 'v')
        AND (NOT has_table_privilege(oid, 'SELECT') OR has_table_privilege(oid, 'INSERT, UPDATE, DELETE, TRUNCATE'))";
    let wrong: Vec<String> =
        sqlx::query_scalar(wrong).fetch_all(&mut reader).await.expect("the query is right");
    assert_eq!(wrong, [""; 0]);
    sqlx::raw_sql("CREATE TABLE own ()").execute(&mut reader).await.expect_err("the role only reads");
    create();
    assert_eq!(count_rows(&url("viewer"), "block_headers").await, 1);
}
