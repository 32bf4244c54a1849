//! OpenLineage events for tests, as clients write them.

use serde_json::{Value, json};

use quorate_types::{Millis, UnixMillis};

pub const REBUILD_SQL: &str = "DELETE FROM t; INSERT INTO t SELECT * FROM u WHERE name = 'Ada Private'";

pub const fn time_at_second(second: u64) -> UnixMillis {
    UnixMillis::new(1_800_000_000_000).plus(Millis::from_secs(second))
}

/// Returns an event of a run whose job has the same name as the run.
pub fn run_event(second: u64, kind: &str, run: &str) -> Value {
    let time = jiff::Timestamp::from_millisecond(time_at_second(second).as_millis().cast_signed())
        .expect("it is in range");
    json!({"eventTime": time.to_string(), "eventType": kind, "run": {"runId": run}, "job": {"namespace": "shop", "name": run}})
}

/// Returns the START event of a run that accesses the table `t`.
pub fn start_event(second: u64, run: &str, sql: &str) -> Value {
    let side = if sql.starts_with("SELECT") && !sql.contains(';') { "inputs" } else { "outputs" };
    let table = json!([{"namespace": "postgres://db:5432", "name": "shop.public.t"}]);
    run_event(second, "START", run).with("job.facets.sql.query", sql).with(side, table)
}

pub fn complete_event(second: u64, run: &str) -> Value {
    run_event(second, "COMPLETE", run)
}

pub trait Edit: Sized {
    /// Sets the value at a dotted path.
    fn with(self, path: &str, value: impl Into<Value>) -> Self;

    fn within(self, parent: &str) -> Self {
        self.with("run.facets.parent.run.runId", parent)
    }

    fn task(self, workflow: &str, id: &str, upstream: &str) -> Self {
        self.within(workflow)
            .with("run.facets.airflow.task", json!({"task_id": id, "upstream_task_ids": upstream}))
    }
}

impl Edit for Value {
    fn with(mut self, path: &str, value: impl Into<Value>) -> Self {
        *path
            .split('.')
            .fold(&mut self, |json, step| if step == "0" { &mut json[0] } else { &mut json[step] }) =
            value.into();
        self
    }
}
