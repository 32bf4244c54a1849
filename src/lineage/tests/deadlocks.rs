//! Tests which full pools are reported as deadlocks.

use serde_json::{Value, json};

use super::{Edit as _, analyze_events, hazard_summary, run_event};

pub(super) fn sensor_event(job: &str, dag: &str, task: &str) -> Value {
    run_event(0, "START", job).with(
        "run.facets.airflow.task",
        json!({"task_id": job, "external_dag_id": dag, "external_task_id": task}),
    )
}

pub(super) fn pool_json(name: &str, slots: i8, running: &[&str], waiting: &[&str]) -> Value {
    let claims = |jobs: &[&str]| jobs.iter().map(|job| json!({"job": job})).collect::<Value>();
    json!({"name": name, "slots": slots, "running": claims(running), "waiting": claims(waiting)})
}

pub(super) fn pool_snapshot(second: u64, pools: &[Value]) -> Value {
    run_event(second, "OTHER", "pools").with("run.facets.quorate_pools.pools", pools)
}

#[test]
fn a_pool_is_deadlocked_only_when_none_of_its_tasks_can_finish() {
    let sensors = [
        sensor_event("for_a", "a", "t"),
        sensor_event("for_b", "b", ""),
        sensor_event("x.s", "y", "s"),
        sensor_event("y.s", "x", "s"),
    ];
    let rows: &[(&[Value], &[&str])] = &[
        (&[pool_json("p", 1, &["for_a"], &["a.t"])], &["p"]),
        (&[pool_json("p", 2, &["for_a"], &["a.t"])], &[]),
        (&[pool_json("p", -1, &["for_a"], &["a.t"])], &[]),
        (&[pool_json("p", 2, &["for_a"], &["a.t"]).with("waiting.0.slots", 2)], &["p"]),
        (&[pool_json("p", 2, &["for_a", "work"], &["a.t"])], &[]),
        (&[pool_json("p", 1, &["for_a"], &["a.first"])], &[]),
        (&[pool_json("p", 1, &["for_a"], &["a.first"]).with("waiting.0.downstream", json!(["a.t"]))], &["p"]),
        (&[pool_json("p", 1, &["for_a"], &["b.t"]), pool_json("q", 1, &["for_b"], &["a.t"])], &["p", "q"]),
        (&[pool_json("p", 1, &["for_a"], &["b.t"]), pool_json("q", 1, &["work"], &["a.t"])], &[]),
        (&[pool_json("p", 1, &["for_a"], &[]), pool_json("q", 0, &[], &["a.t"])], &[]),
        (&[pool_json("p", 9, &["x.s", "y.s"], &[])], &["p"]),
    ];
    for (pools, stuck) in rows {
        let hazards =
            analyze_events(&[&sensors[..], &[pool_snapshot(10, pools), pool_snapshot(20, pools)]].concat())
                .hazards;
        assert_eq!(
            hazards.iter().map(|it| it.dataset.name.as_str()).collect::<Vec<_>>(),
            *stuck,
            "{pools:?}"
        );
    }
}

#[test]
fn a_deadlock_is_inferred_when_a_ready_task_starts_as_its_sensor_fails() {
    for (ready, starts, expected) in
        [(5, 61, "observed waiting_circle"), (55, 61, ""), (5, 200, ""), (5, 50, "")]
    {
        let task = run_event(starts, "START", "a.t").within("a");
        assert_eq!(
            hazard_summary(&[
                sensor_event("s", "a", "t"),
                run_event(60, "FAIL", "s"),
                run_event(ready, "START", "a"),
                task
            ]),
            expected
        );
    }
}
