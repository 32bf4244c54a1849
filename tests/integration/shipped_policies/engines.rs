//! The requests that each engine sends in one window. The engines follow a script and do not react to plans.
//!
//! Airflow, Temporal and OpenLineage follow recordings of the real programs. Prefect and Dagster follow
//! `examples/engines/poll.py`. Argo and kube-state-metrics follow their documentation and source code.

use jiff::Timestamp;
use opentelemetry_proto::tonic::metrics::v1::Metric;
use serde_json::{Value, json};

use super::{
    bodies::{EngineRequest, ExportTimes, LabelPairs, with_unit},
    timeline::{ScenarioPhase, ScenarioWindow},
};
use quorate_ingest::form::IngestProtocol;
use quorate_types::Millis;

/// The value of each counter when the replica starts.
const INITIAL_COUNT: u32 = 1_000;

/// Drops all requests during the incident, as when the sender is dead.
pub(super) fn drop_during_incident(at: ScenarioWindow, bodies: Vec<EngineRequest>) -> Vec<EngineRequest> {
    at.value_for_phase(bodies, Vec::new())
}

/// What goes wrong in Airflow during the incident.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AirflowFault {
    Nothing,
    /// Tasks wait in an Airflow pool. The value is the pool's name as it appears in the metrics.
    Backlog(&'static str),
    /// The scheduler's loop is blocked, while its exporter thread keeps running.
    Hang,
    /// The task of `nightly_load` is killed every 30 s. Its process sends nothing, so there is no
    /// `ti.finish`.
    KilledTask,
}

pub(super) fn airflow_requests(at: ScenarioWindow, fault: AirflowFault) -> Vec<EngineRequest> {
    let export = ExportTimes::new(at);
    let beats = at.running_total(2, if fault == AirflowFault::Hang { 0 } else { 2 });
    let run = |dag: &'static str| [("dag_id", dag), ("run_type", "scheduled")];
    let mut metrics = vec![
        export.counter("airflow.scheduler_heartbeat", &[], INITIAL_COUNT + beats),
        export.timer("airflow.dagrun.duration.success", &run("steady_etl"), INITIAL_COUNT + beats / 6),
    ];
    for pool in ["extract_pool", "nightly_etl"] {
        let waiting = if fault == AirflowFault::Backlog(pool) { at.value_for_phase(2, 37) } else { 2 };
        metrics.push(export.gauge("airflow.pool.scheduled_slots", &[("pool_name", pool)], waiting));
    }
    if fault == AirflowFault::KilledTask && at.phase() != ScenarioPhase::Healthy {
        // The Python SDK creates a series with its first observation.
        let export = ExportTimes { start: at.incident_start_time(), ..export };
        let failed = at.running_total(0, 1).div_ceil(3);
        metrics.push(export.timer("airflow.dagrun.duration.failed", &run("nightly_load"), failed));
        if at.phase() == ScenarioPhase::Recovery {
            metrics.push(export.timer("airflow.dagrun.duration.success", &run("nightly_load"), 1));
        }
    }
    let resource = [
        ("service.name", "airflow"),
        ("service.instance.id", "5d1c0f0e-7a55-4c0b-9f43-3a4b1e6c2d10"),
        ("telemetry.sdk.language", "python"),
        ("telemetry.sdk.name", "opentelemetry"),
    ];
    vec![EngineRequest::otlp(&resource, "airflow._shared.observability.metrics.otel_logger", metrics)]
}

/// What goes wrong in Argo Workflows during the incident.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ArgoFault {
    Nothing,
    PendingPods,
    Failures,
    OnlyFailures,
    NoLeader,
    NothingStarts,
    InvalidCronWorkflow,
}

/// Returns the metric exports of two Argo controllers, a leader and a standby. They have the same OTLP
/// resource attributes, and the standby exports last.
pub(super) fn argo_requests(at: ScenarioWindow, fault: ArgoFault) -> Vec<EngineRequest> {
    let body = |metrics| {
        EngineRequest::otlp(&[("service.name", "workflows-controller")], "workflows-controller", metrics)
    };
    let is_leader =
        |export: ExportTimes, value: u32| with_unit("{leader}", export.gauge("is_leader", &[], value));
    let export = ExportTimes::new(at);
    let standby =
        body(vec![is_leader(ExportTimes { time: export.time.plus(Millis::new(500)), ..export }, 0)]);
    if fault == ArgoFault::NoLeader && at.phase() == ScenarioPhase::Incident {
        return vec![standby];
    }
    let pods =
        |phase: &str, count: u32| with_unit("{pod}", export.gauge("pods_gauge", &[("phase", phase)], count));
    let workflows = |phase: &str, total: u32| {
        with_unit(
            "{workflow}",
            export.counter("total_count", &[("namespace", "argo"), ("phase", phase)], total),
        )
    };
    let mut metrics = vec![
        is_leader(export, 1),
        counter(
            at,
            "error_count",
            &[("cause", "CronWorkflowSpecError")],
            0,
            (fault == ArgoFault::InvalidCronWorkflow).into(),
        ),
        pods("Running", if fault == ArgoFault::NothingStarts { at.value_for_phase(20, 0) } else { 20 }),
        pods("Pending", if fault == ArgoFault::PendingPods { at.value_for_phase(3, 80) } else { 3 }),
        workflows(
            "Succeeded",
            INITIAL_COUNT
                + at.running_total(
                    8,
                    if matches!(fault, ArgoFault::OnlyFailures | ArgoFault::NothingStarts) { 0 } else { 8 },
                ),
        ),
    ];
    if matches!(fault, ArgoFault::Failures | ArgoFault::OnlyFailures) && at.phase() != ScenarioPhase::Healthy
    {
        // The series appears with the first failure, but has the start time of the process.
        metrics.push(workflows("Failed", at.running_total(0, 6)));
    }
    vec![body(metrics), standby]
}

/// What goes wrong in a Temporal task queue during the incident.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TemporalFault {
    Nothing,
    /// Activities wait 2.4 s, which is in the bucket below the policy's threshold.
    ShortWaits,
    /// Activities wait 8.2 s.
    LongWaits,
    /// Activities wait 8.2 s, and none arrive after the incident.
    LongWaitsThenEmpty,
    Failures,
}

/// Returns the metric exports of two Temporal workers. They have the same OTLP resource attributes, so only
/// their start times distinguish them.
pub(super) fn temporal_requests(at: ScenarioWindow, fault: TemporalFault) -> Vec<EngineRequest> {
    const BUCKET_BOUNDS_MS: [f64; 7] = [100.0, 500.0, 1_000.0, 5_000.0, 10_000.0, 100_000.0, 1_000_000.0];
    const WORKER_SLOTS: u32 = 100;
    let (wait_ms, used) = match fault {
        TemporalFault::Nothing | TemporalFault::Failures => (2.0, 10),
        TemporalFault::ShortWaits => (2_400.0, at.value_for_phase(10, WORKER_SLOTS)),
        TemporalFault::LongWaits | TemporalFault::LongWaitsThenEmpty => {
            (8_200.0, at.value_for_phase(10, WORKER_SLOTS))
        }
    };
    let is_empty = fault == TemporalFault::LongWaitsThenEmpty && at.phase() == ScenarioPhase::Recovery;
    let (prompt, used) = if is_empty { (20 * at.incident_start, 0) } else { (at.running_total(20, 0), used) };
    let waits = [(2.0, INITIAL_COUNT + prompt), (wait_ms, at.running_total(0, 20))];
    let failed = INITIAL_COUNT + at.running_total(1, if fault == TemporalFault::Failures { 15 } else { 1 });

    let queue = [("service_name", "temporal-core-sdk"), ("namespace", "default"), ("task_queue", "ingest")];
    let with = |label: (&'static str, &'static str)| [queue[0], queue[1], queue[2], label];
    let slots = with(("worker_type", "ActivityWorker"));
    let resource = [
        ("service.name", "temporal-core-sdk"),
        ("telemetry.sdk.language", "rust"),
        ("telemetry.sdk.name", "opentelemetry"),
    ];
    let worker = |offset: Millis| {
        let ExportTimes { start, time } = ExportTimes::new(at);
        let export = ExportTimes { start: start.plus(offset), time: time.plus(offset) };
        let metrics = vec![
            export.histogram(
                "temporal_activity_schedule_to_start_latency",
                "ms",
                &queue,
                &BUCKET_BOUNDS_MS,
                &waits,
            ),
            export.counter("temporal_activity_execution_failed", &with(("activity_type", "fetch")), failed),
            export.gauge("temporal_num_pollers", &with(("poller_type", "activity_task")), 5),
            export.gauge("temporal_worker_task_slots_available", &slots, WORKER_SLOTS - used),
            export.gauge("temporal_worker_task_slots_used", &slots, used),
        ];
        EngineRequest::otlp(&resource, "temporal-core-sdk", metrics)
    };
    vec![worker(Millis::ZERO), worker(Millis::new(500))]
}

/// Returns the slots of a Temporal worker. Those of the type `full` are all in use during the incident.
pub(super) fn worker_slot_requests(at: ScenarioWindow, full: &str) -> Vec<EngineRequest> {
    let samples = ["ActivityWorker", "LocalActivityWorker", "WorkflowWorker"].map(|worker_type| {
        let used = if worker_type == full { at.value_for_phase(1, 10) } else { 0 };
        let labels = json!({"task_queue": "mail", "worker_type": worker_type});
        [
            ("temporal_worker_task_slots_available", "gauge", 10 - used, labels.clone()),
            ("temporal_worker_task_slots_used", "gauge", used, labels),
        ]
    });
    poller_requests(at, "temporal-core-sdk", &samples.concat())
}

/// Builds the request of `poll.py` from each sample's name, kind, value and attributes.
pub(super) fn poller_requests(
    at: ScenarioWindow,
    source: &str,
    samples: &[(&str, &str, u32, Value)],
) -> Vec<EngineRequest> {
    let sample = |(name, kind, value, attributes): &(&str, &str, u32, Value)| {
        let at_ms = at.time().as_millis();
        json!({"name": name, "kind": kind, "value": value, "attributes": attributes, "at_ms": at_ms})
    };
    let samples: Vec<Value> = samples.iter().map(sample).collect();
    vec![EngineRequest::json(IngestProtocol::Samples, &json!({"source": source, "samples": samples}))]
}

pub(super) fn prefect_requests(
    at: ScenarioWindow,
    late: u32,
    failed: u32,
    workers: u32,
) -> Vec<EngineRequest> {
    let samples = [
        ("prefect.flow_runs", "gauge", late, json!({"work_pool": "etl", "state": "Late"})),
        ("prefect.flow_runs", "gauge", 30, json!({"work_pool": "etl", "state": "Pending"})),
        ("prefect.flow_runs_failed", "increase", failed, json!({"work_pool": "etl"})),
        ("prefect.workers_online", "gauge", workers, json!({"work_pool": "etl"})),
    ];
    poller_requests(at, "prefect", &samples)
}

pub(super) fn dagster_requests(
    at: ScenarioWindow,
    queued: u32,
    failed: u32,
    heartbeat_age: u32,
) -> Vec<EngineRequest> {
    let samples = [
        ("dagster.runs", "gauge", queued, json!({"status": "queued"})),
        ("dagster.runs", "gauge", 4, json!({"status": "started"})),
        ("dagster.runs_failed", "increase", failed, json!({})),
        ("dagster.daemon_silent_seconds", "gauge", 15, json!({"daemon": "SCHEDULER"})),
        (
            "dagster.daemon_silent_seconds",
            "gauge",
            heartbeat_age,
            json!({"daemon": "QUEUED_RUN_COORDINATOR"}),
        ),
    ];
    poller_requests(at, "dagster", &samples)
}

/// Returns the metrics of an Airflow pool with 8 slots and no triggerer. `stuck` has the gauges that differ in the incident.
pub(super) fn stuck_pool_requests(at: ScenarioWindow, stuck: &[(&str, u32)]) -> Vec<EngineRequest> {
    let healthy = [
        ("airflow.pool.scheduled_slots", 0),
        ("airflow.pool.queued_slots", 0),
        ("airflow.pool.running_slots", 1),
        ("airflow.pool.open_slots", 7),
        ("airflow.pool.deferred_slots", 0),
        ("airflow.pool.starving_tasks", 0),
        ("airflow.scheduler.tasks.starving", 0),
    ];
    let slots = healthy.map(|(name, usual)| {
        let changed = stuck.iter().find(|(part, _)| name.contains(part));
        (name, at.value_for_phase(usual, changed.map_or(usual, |(_, value)| *value)))
    });
    let mut samples = slots.map(|(name, slots)| (name, "gauge", slots, json!({"pool_name": "etl"}))).to_vec();
    samples.push(("airflow.scheduler_heartbeat", "increase", 2, json!({})));
    poller_requests(at, "airflow", &samples)
}

/// Returns the metrics of a DAG that always has an active run until the incident ends. `successes` is the number of runs
/// that succeed in each window of the incident.
pub(super) fn active_dag_requests(at: ScenarioWindow, successes: u32) -> Vec<EngineRequest> {
    let active = u32::from(at.phase() != ScenarioPhase::Recovery);
    let dag = json!({"dag_id": "nightly_load", "run_type": "scheduled"});
    let samples = [
        ("airflow.dagrun.dependency-check", "increase", 10 * active, dag.clone()),
        ("airflow.dagrun.duration.success", "increase", at.value_for_phase(active, successes), dag),
        ("airflow.scheduler_heartbeat", "increase", 2, json!({})),
    ];
    poller_requests(at, "airflow", &samples)
}

/// Returns the metrics of a Deployment whose jobs normally need its 5 pods, and queue up during the incident.
pub(super) fn kubernetes_requests(at: ScenarioWindow, unavailable: u32, running: u32) -> Vec<EngineRequest> {
    let export = ExportTimes::new(at);
    let labels = &[("namespace", "workers"), ("deployment", "mail")];
    application_export(vec![
        counter(at, "jobs_finished_total", labels, 10, if running > 0 { 11 } else { 0 }),
        export.gauge("jobs_waiting", labels, at.value_for_phase(0, at.running_total(0, 20))),
        export.gauge("jobs_running", labels, at.value_for_phase(4, running)),
        export.gauge("kube_deployment_status_replicas_available", labels, 5 - unavailable),
        export.gauge("kube_deployment_status_replicas_unavailable", labels, unavailable),
    ])
}

/// Builds an OpenLineage event for one run of an Airflow task. Each run belongs to a separate DAG run.
fn task_event(at: ScenarioWindow, kind: &str, run: u32, job: &str, task: &Value) -> Value {
    let parent = json!({"run": {"runId": format!("01a2940a-0000-7000-8000-{run:012}")}});
    let facets = json!({"parent": parent, "airflow": {"task": task, "taskInstance": {"try_number": 1}}});
    json!({
        "eventType": kind,
        "eventTime": event_time(at),
        "job": {"namespace": "default", "name": job},
        "run": {"runId": format!("01a2940a-0001-7000-8000-{run:012}"), "facets": facets},
    })
}

fn event_time(at: ScenarioWindow) -> String {
    let millis = i64::try_from(at.time().as_millis()).expect("the time fits");
    Timestamp::from_millisecond(millis).expect("the time is valid").to_string()
}

/// Returns the lineage events of a task that reads a table and then updates it. Its first run overlaps no
/// other run. Two more runs overlap each other during the incident.
pub(super) fn race_events(at: ScenarioWindow, table: &str, pool: &str) -> Vec<EngineRequest> {
    let task = json!({"task_id": "recount", "pool": pool, "upstream_task_ids": "[]"});
    let dataset = json!([{"namespace": "postgres://db:5432", "name": format!("warehouse.public.{table}")}]);
    let query = format!(
        "CREATE TEMP TABLE seen AS SELECT sku, pieces FROM {table};\n\
         UPDATE {table} SET pieces = seen.pieces - 1 FROM seen WHERE seen.sku = {table}.sku"
    );
    let mut bodies = Vec::new();
    for (run, start) in [(1, 0), (2, at.incident_start), (3, at.incident_start + 1)] {
        let kind = match at.window.checked_sub(start) {
            Some(0) => "START",
            Some(4) => "COMPLETE",
            _ => continue,
        };
        let mut event = task_event(at, kind, run, "stock_sync.recount", &task);
        event["job"]["facets"] = json!({"sql": {"query": query}});
        event["inputs"] = dataset.clone();
        event["outputs"] = dataset.clone();
        bodies.push(EngineRequest::json(IngestProtocol::Lineage, &event));
    }
    bodies
}

/// Returns the lineage events of an Airflow sensor that fills its pool while it waits for a task in the same
/// pool. Also returns the events that `airflow_pools.py` sends.
pub(super) fn pool_deadlock_requests(at: ScenarioWindow) -> Vec<EngineRequest> {
    let sensor = json!([{"job": "needs_prices.wait", "slots": 2, "downstream": []}]);
    let awaited = json!([{"job": "prices.fetch", "slots": 1, "downstream": ["prices.publish"]}]);
    let (running, waiting) = at.value_for_phase((json!([]), json!([])), (sensor, awaited));
    let pool = json!({"name": "shared", "slots": 2, "running": running, "waiting": waiting});
    let id = format!("01a2940a-0002-7000-8000-{:012}", at.window);
    let mut events = vec![json!({
        "eventType": "OTHER",
        "eventTime": event_time(at),
        "job": {"namespace": "default", "name": "pools"},
        "run": {"runId": id, "facets": {"quorate_pools": {"pools": [pool]}}},
    })];
    let task = json!({"task_id": "wait", "pool": "shared", "external_dag_id": "prices", "external_task_id": "publish"});
    for (window, kind) in [(at.incident_start, "START"), (at.incident_end, "COMPLETE")] {
        if at.window == window {
            events.push(task_event(at, kind, 1, "needs_prices.wait", &task));
        }
    }
    events.iter().map(|event| EngineRequest::json(IngestProtocol::Lineage, event)).collect()
}

/// Builds the export of an application with an OpenTelemetry SDK, for the policy files whose series belong to
/// no particular engine.
fn application_export(metrics: Vec<Metric>) -> Vec<EngineRequest> {
    vec![EngineRequest::otlp(
        &[("service.name", "app"), ("telemetry.sdk.name", "opentelemetry")],
        "app",
        metrics,
    )]
}

/// Builds a counter from its increase per window outside the incident and during it.
fn counter(at: ScenarioWindow, name: &str, labels: LabelPairs<'_>, normal: u32, incident: u32) -> Metric {
    ExportTimes::new(at).counter(name, labels, INITIAL_COUNT + at.running_total(normal, incident))
}

/// Returns requests with the series that the policies in `actions.toml` read. During the incident, every
/// series shows the symptom that its policy detects.
pub(super) fn all_symptoms_requests(at: ScenarioWindow) -> Vec<EngineRequest> {
    // The bounds that OpenTelemetry's semantic conventions recommend for request durations.
    const BUCKET_BOUNDS: [f64; 14] =
        [0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1.0, 2.5, 5.0, 7.5, 10.0];
    let export = ExportTimes::new(at);
    let durations = [(0.8, INITIAL_COUNT + at.running_total(20, 0)), (6.0, at.running_total(0, 20))];
    application_export(vec![
        export.gauge("queue.waiting", &[], at.value_for_phase(5, 80)),
        export.gauge("database.connections", &[], at.value_for_phase(100, 190)),
        export.gauge("source.healthy", &[("job", "flaky")], at.value_for_phase(1, 0)),
        export.histogram("gateway.seconds", "s", &[("gateway", "primary")], &BUCKET_BOUNDS, &durations),
        counter(at, "partner.answers", &[("status", "429")], 0, 30),
        counter(at, "tasks.failed", &[("job", "flaky")], 0, 12),
        counter(at, "tasks.failed", &[("job", "ingest")], 0, 2),
        counter(at, "pricing.errors", &[], 1, 40),
        counter(at, "warehouse.deadlocks", &[], 0, 4),
        counter(at, "scheduler.heartbeat", &[], 2, 0),
    ])
}

pub(super) fn rate_limited_requests(at: ScenarioWindow) -> Vec<EngineRequest> {
    application_export(vec![
        counter(at, "partner.answers", &[("status", "200")], 10, 5),
        counter(at, "partner.answers", &[("status", "429")], 0, 5),
    ])
}

/// Returns the metrics of a queue of 4.5 s jobs. The jobs normally need 5 slots, and three times as many
/// arrive during the incident.
pub(super) fn job_queue_requests(at: ScenarioWindow) -> Vec<EngineRequest> {
    application_export(vec![
        counter(at, "queue.arrivals", &[], 10, 30),
        counter(at, "queue.completions", &[], 10, 11),
        counter(at, "queue.work_seconds", &[], 45, 50),
        ExportTimes::new(at).gauge("queue.depth", &[], at.value_for_phase(0, 200)),
        ExportTimes::new(at).gauge("queue.running", &[], at.value_for_phase(4, 5)),
    ])
}

/// Returns the metrics of a service whose requests take 0.2 s. Four times as many requests arrive during the
/// incident.
pub(super) fn service_requests(at: ScenarioWindow) -> Vec<EngineRequest> {
    let export = ExportTimes::new(at);
    application_export(vec![
        counter(at, "api.requests", &[], 100, 400),
        counter(at, "api.answers", &[], 100, 400),
        counter(at, "api.work_seconds", &[], 20, 80),
        export.gauge("api.waiting", &[], at.value_for_phase(0, 150)),
        export.ratio_gauge("api.busy_share", at.value_for_phase(0.3, 0.95)),
    ])
}
