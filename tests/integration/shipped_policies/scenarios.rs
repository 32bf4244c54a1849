//! The incidents, and what each shipped policy must do in them.

use serde_json::json;

use super::{
    bodies::EngineRequest,
    engines::{
        AirflowFault, ArgoFault, TemporalFault, active_dag_requests, airflow_requests, all_symptoms_requests,
        argo_requests, dagster_requests, drop_during_incident, job_queue_requests, kubernetes_requests,
        poller_requests, pool_deadlock_requests, prefect_requests, race_events, rate_limited_requests,
        service_requests, stuck_pool_requests, temporal_requests, worker_slot_requests,
    },
    timeline::ScenarioWindow,
};

pub(super) struct PolicyScenario {
    /// The name of a file in `examples/policies/`.
    pub(super) file: &'static str,
    pub(super) incident: &'static str,
    /// Targets to append to a file that has only templates.
    pub(super) targets: &'static str,
    /// The lengths of the healthy phase, the incident and the recovery.
    pub(super) minutes: [u32; 3],
    pub(super) engine: fn(ScenarioWindow) -> Vec<EngineRequest>,
    /// The policies or template instances that must react to the incident. The other policies in the file
    /// must not.
    pub(super) expected: &'static [(&'static str, ExpectedReaction)],
}

impl PolicyScenario {
    pub(super) fn expectation(&self, policy: &str) -> Option<ExpectedReaction> {
        self.expected.iter().find(|(name, _)| *name == policy).map(|(_, expected)| *expected)
    }
}

/// What a policy must do. No policy may make a plan in the healthy phase.
#[derive(Clone, Copy)]
pub(super) enum ExpectedReaction {
    /// The policy has no finding while the system is healthy, has a finding during the incident, and has none
    /// at the end.
    Finding,
    /// Like `Finding`, and the policy also makes a plan in the incident.
    Plan(Goal),
    /// The policy makes no plan until the incident is over, and then one that undoes the response to the
    /// incident. Its condition also holds while the system is healthy.
    Restore(Goal),
    /// The policy has a goal, so it has a finding in every window. It adds slots in the incident and removes
    /// slots afterwards.
    ScaleUpAndDown,
    /// The policy confirms another one's plans while the system is healthy, but not in the incident.
    Witness,
}

/// The desired state of a plan.
#[derive(Clone, Copy, Debug)]
pub(super) enum Goal {
    /// Exactly this state, as it is displayed.
    State(&'static str),
    More,
    Fewer,
    Notice,
    Retry,
}

const DAG_TARGETS_TOML: &str = r#"
[[target]]
id = "airflow/dag/{dag_id}"
switch = { initially = "running" }
cooldown = "5m"
plans_per_hour = 4
each = [{ dag_id = "nightly_load" }, { dag_id = "steady_etl" }]
"#;

const DEPLOYMENT_TOML: &str = r#"
[[target]]
id = "kubernetes/deployment/workers/mail"
labels = { deployment = "mail" }
pool = { initial = 5, min = 5, max = 20, max_step = 5 }
cooldown = "1m"
plans_per_hour = 30
"#;

const TASK_QUEUE_TOML: &str = r#"
[[target]]
id = "kubernetes/deployment/temporal-workers/mail"
labels = { deployment = "mail" }
pool = { initial = 2, min = 2, max = 4, max_step = 2 }
cooldown = "2m"
plans_per_hour = 10
"#;

const STUCK_POOL_TOML: &str = r#"
[[target]]
id = "airflow/pool/etl"
labels = { pool_name = "etl" }
pool = { initial = 8, min = 8, max = 16, max_step = 8 }
cooldown = "2m"
plans_per_hour = 10
"#;

const POOL_TARGETS_TOML: &str = r#"
[[target]]
id = "airflow/pool/{pool}"
pool = { min = "(initial + 1) / 2", max = "max(1, 4 * initial)", max_step = "max(1, initial)" }
cooldown = "5m"
plans_per_hour = 4
each = [
  { pool = "extract_pool", initial = 3 },
  { pool = "nightly etl", id = "airflow/pool/nightly", labels = { pool_name = "nightly_etl" }, initial = 2 },
]
"#;

pub(super) const SCENARIOS: &[PolicyScenario] = &[
    PolicyScenario {
        file: "actions.toml",
        incident: "everything fails at once",
        targets: "",
        minutes: [1, 4, 12],
        engine: all_symptoms_requests,
        expected: &[
            ("backlog", ExpectedReaction::Plan(Goal::State("6 slots"))),
            ("database-is-busy", ExpectedReaction::Plan(Goal::State("6"))),
            ("partner-turns-us-away", ExpectedReaction::Plan(Goal::State("10"))),
            ("flaky-fails", ExpectedReaction::Plan(Goal::State("paused"))),
            ("flaky-source-is-back", ExpectedReaction::Restore(Goal::State("running"))),
            ("tasks-failed", ExpectedReaction::Plan(Goal::Retry)),
            ("primary-is-slow", ExpectedReaction::Plan(Goal::State("secondary"))),
            ("candidate-fails", ExpectedReaction::Plan(Goal::State("stable"))),
            ("loads-lock-each-other", ExpectedReaction::Plan(Goal::State("serial"))),
            ("scheduler-silent", ExpectedReaction::Plan(Goal::Notice)),
        ],
    },
    PolicyScenario {
        file: "airflow.toml",
        incident: "a backlog",
        targets: "",
        minutes: [1, 2, 1],
        engine: |at| airflow_requests(at, AirflowFault::Backlog("extract_pool")),
        expected: &[("extract-backlog", ExpectedReaction::Plan(Goal::State("6 slots")))],
    },
    PolicyScenario {
        file: "airflow.toml",
        incident: "the scheduler hangs",
        targets: "",
        minutes: [1, 2, 1],
        engine: |at| airflow_requests(at, AirflowFault::Hang),
        expected: &[("scheduler-silent", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "airflow.toml",
        incident: "the scheduler is dead",
        targets: "",
        minutes: [1, 2, 1],
        engine: |at| drop_during_incident(at, airflow_requests(at, AirflowFault::Nothing)),
        expected: &[("scheduler-silent", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "silent-engine.toml",
        incident: "the scheduler hangs",
        targets: "",
        minutes: [1, 2, 1],
        engine: |at| airflow_requests(at, AirflowFault::Hang),
        expected: &[("scheduler-silent", ExpectedReaction::Plan(Goal::Notice))],
    },
    PolicyScenario {
        file: "silent-engine.toml",
        incident: "the scheduler is dead",
        targets: "",
        minutes: [1, 2, 1],
        engine: |at| drop_during_incident(at, airflow_requests(at, AirflowFault::Nothing)),
        expected: &[("scheduler-silent", ExpectedReaction::Plan(Goal::Notice))],
    },
    PolicyScenario {
        file: "failing-dag.toml",
        incident: "a task is killed",
        targets: "",
        minutes: [1, 2, 1],
        engine: |at| airflow_requests(at, AirflowFault::KilledTask),
        expected: &[("nightly-load-keeps-failing", ExpectedReaction::Plan(Goal::State("paused")))],
    },
    PolicyScenario {
        file: "fleet.toml",
        incident: "a task is killed",
        targets: DAG_TARGETS_TOML,
        minutes: [1, 2, 1],
        engine: |at| airflow_requests(at, AirflowFault::KilledTask),
        expected: &[(
            "keeps-failing@airflow/dag/nightly_load",
            ExpectedReaction::Plan(Goal::State("paused")),
        )],
    },
    PolicyScenario {
        file: "fleet-pools.toml",
        incident: "a backlog in a pool without a label",
        targets: POOL_TARGETS_TOML,
        minutes: [1, 2, 1],
        engine: |at| airflow_requests(at, AirflowFault::Backlog("extract_pool")),
        expected: &[(
            "pool-backlog@airflow/pool/extract_pool",
            ExpectedReaction::Plan(Goal::State("4 slots")),
        )],
    },
    PolicyScenario {
        file: "fleet-pools.toml",
        incident: "a backlog in a pool with a space in its name",
        targets: POOL_TARGETS_TOML,
        minutes: [1, 2, 1],
        engine: |at| airflow_requests(at, AirflowFault::Backlog("nightly_etl")),
        expected: &[("pool-backlog@airflow/pool/nightly", ExpectedReaction::Plan(Goal::State("3 slots")))],
    },
    PolicyScenario {
        file: "argo.toml",
        incident: "pods are pending",
        targets: "",
        minutes: [6, 4, 8],
        engine: |at| argo_requests(at, ArgoFault::PendingPods),
        expected: &[
            ("pods-wait", ExpectedReaction::Plan(Goal::State("paused"))),
            ("pods-fit", ExpectedReaction::Restore(Goal::State("running"))),
        ],
    },
    PolicyScenario {
        file: "argo.toml",
        incident: "workflows fail",
        targets: "",
        minutes: [1, 2, 1],
        engine: |at| argo_requests(at, ArgoFault::Failures),
        expected: &[("workflows-fail", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "argo.toml",
        incident: "no controller leads",
        targets: "",
        minutes: [1, 2, 1],
        engine: |at| argo_requests(at, ArgoFault::NoLeader),
        expected: &[("no-leader", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "argo.toml",
        incident: "all controllers are dead",
        targets: "",
        minutes: [1, 2, 1],
        engine: |at| drop_during_incident(at, argo_requests(at, ArgoFault::Nothing)),
        expected: &[("controller-silent", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "temporal.toml",
        incident: "activities wait, then the load is light",
        targets: "",
        minutes: [1, 2, 12],
        engine: |at| temporal_requests(at, TemporalFault::LongWaits),
        expected: &[
            ("ingest-waits", ExpectedReaction::Plan(Goal::State("4 slots"))),
            ("ingest-idle", ExpectedReaction::Restore(Goal::State("3 slots"))),
        ],
    },
    PolicyScenario {
        file: "temporal.toml",
        incident: "activities wait, then the queue is empty",
        targets: "",
        minutes: [1, 2, 12],
        engine: |at| temporal_requests(at, TemporalFault::LongWaitsThenEmpty),
        expected: &[
            ("ingest-waits", ExpectedReaction::Plan(Goal::State("4 slots"))),
            ("ingest-idle", ExpectedReaction::Restore(Goal::State("3 slots"))),
        ],
    },
    PolicyScenario {
        file: "temporal.toml",
        incident: "waits stay below the threshold",
        targets: "",
        minutes: [1, 2, 1],
        engine: |at| temporal_requests(at, TemporalFault::ShortWaits),
        expected: &[],
    },
    PolicyScenario {
        file: "temporal.toml",
        incident: "activities fail",
        targets: "",
        minutes: [1, 2, 1],
        engine: |at| temporal_requests(at, TemporalFault::Failures),
        expected: &[("ingest-fails", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "temporal.toml",
        incident: "all workers are dead",
        targets: "",
        minutes: [1, 2, 1],
        engine: |at| drop_during_incident(at, temporal_requests(at, TemporalFault::Nothing)),
        expected: &[("ingest-without-workers", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "prefect.toml",
        incident: "runs are late",
        targets: "",
        minutes: [1, 2, 11],
        engine: |at| prefect_requests(at, at.value_for_phase(1, 25), 0, 2),
        expected: &[
            ("etl-late", ExpectedReaction::Plan(Goal::State("8 slots"))),
            ("etl-on-time", ExpectedReaction::Restore(Goal::State("4 slots"))),
        ],
    },
    PolicyScenario {
        file: "prefect.toml",
        incident: "runs fail",
        targets: "",
        minutes: [1, 2, 1],
        engine: |at| prefect_requests(at, 1, at.value_for_phase(0, 4), 2),
        expected: &[("etl-fails", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "prefect.toml",
        incident: "no worker is online",
        targets: "",
        minutes: [1, 2, 1],
        engine: |at| prefect_requests(at, at.value_for_phase(1, 25), 0, at.value_for_phase(2, 0)),
        expected: &[("etl-without-workers", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "prefect.toml",
        incident: "the server is down",
        targets: "",
        minutes: [1, 2, 1],
        engine: |at| drop_during_incident(at, prefect_requests(at, 1, 0, 2)),
        expected: &[("prefect-silent", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "dagster.toml",
        incident: "runs are queued",
        targets: "",
        minutes: [1, 2, 11],
        engine: |at| dagster_requests(at, at.value_for_phase(0, 25), 0, 15),
        expected: &[
            ("runs-wait", ExpectedReaction::Plan(Goal::State("8 slots"))),
            ("nothing-waits", ExpectedReaction::Restore(Goal::State("4 slots"))),
        ],
    },
    PolicyScenario {
        file: "dagster.toml",
        incident: "runs fail",
        targets: "",
        minutes: [1, 2, 1],
        engine: |at| dagster_requests(at, 0, at.value_for_phase(0, 4), 15),
        expected: &[("runs-fail", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "dagster.toml",
        incident: "a daemon is dead",
        targets: "",
        minutes: [1, 3, 1],
        engine: |at| dagster_requests(at, 0, 0, at.value_for_phase(15, 15 + at.running_total(0, 10))),
        expected: &[("daemon-dead", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "dagster.toml",
        incident: "the web server is down",
        targets: "",
        minutes: [1, 2, 1],
        engine: |at| drop_during_incident(at, dagster_requests(at, 0, 0, 15)),
        expected: &[("dagster-silent", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "../starters/airflow.toml",
        incident: "deferred tasks fill a pool",
        targets: STUCK_POOL_TOML,
        minutes: [1, 11, 1],
        engine: |at| {
            stuck_pool_requests(at, &[("scheduled", 12), ("deferred", 8), ("running", 0), ("open", 0)])
        },
        expected: &[
            ("few-tasks-start@airflow/pool/etl", ExpectedReaction::Finding),
            ("no-triggerer", ExpectedReaction::Finding),
            ("pool-is-the-limit@airflow/pool/etl", ExpectedReaction::Witness),
        ],
    },
    PolicyScenario {
        file: "../starters/airflow.toml",
        incident: "most workers are lost",
        targets: STUCK_POOL_TOML,
        minutes: [1, 11, 1],
        engine: |at| stuck_pool_requests(at, &[("scheduled", 100), ("queued", 7), ("open", 0)]),
        expected: &[
            ("few-tasks-start@airflow/pool/etl", ExpectedReaction::Finding),
            ("pool-is-the-limit@airflow/pool/etl", ExpectedReaction::Witness),
        ],
    },
    PolicyScenario {
        file: "../starters/airflow.toml",
        incident: "a task needs more slots than its pool has",
        targets: STUCK_POOL_TOML,
        minutes: [1, 6, 1],
        engine: |at| {
            stuck_pool_requests(at, &[("scheduled", 9), ("running", 0), ("open", 8), ("starving", 1)])
        },
        expected: &[
            ("tasks-do-not-start@airflow/pool/etl", ExpectedReaction::Finding),
            ("pool-is-the-limit@airflow/pool/etl", ExpectedReaction::Witness),
        ],
    },
    PolicyScenario {
        file: "../starters/airflow.toml",
        incident: "tasks are deferred without a triggerer",
        targets: STUCK_POOL_TOML,
        minutes: [1, 6, 1],
        engine: |at| stuck_pool_requests(at, &[("deferred", 3)]),
        expected: &[("no-triggerer", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "../starters/prefect.toml",
        incident: "a run is lost in a pool with free slots",
        targets: "",
        minutes: [1, 5, 1],
        engine: |at| {
            let silent = ("prefect.run_silent_seconds", "gauge", at.value_for_phase(0, 400), json!({}));
            poller_requests(at, "prefect", &[("prefect.stalled_seconds", "gauge", 0, json!({})), silent])
        },
        expected: &[("runs-lost", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "../starters/prefect.toml",
        incident: "a pool that is no target stalls",
        targets: "",
        minutes: [1, 2, 1],
        engine: |at| {
            let pool = json!({"pool_kind": "limited", "work_pool": "etl"});
            poller_requests(
                at,
                "prefect",
                &[("prefect.stalled_seconds", "gauge", at.value_for_phase(0, 1_300), pool)],
            )
        },
        expected: &[("runs-stay-stalled", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "../starters/dagster.toml",
        incident: "a lost run blocks its pool",
        targets: "",
        minutes: [1, 4, 1],
        engine: |at| {
            let stalled = ("dagster.stalled_seconds", "gauge", at.value_for_phase(0, 7_300), json!({}));
            poller_requests(
                at,
                "dagster",
                &[("dagster.runs", "gauge", 3, json!({"status": "queued"})), stalled],
            )
        },
        expected: &[("runs-stalled", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "../starters/dagster.toml",
        incident: "the web server is down",
        targets: "",
        minutes: [1, 4, 1],
        engine: |at| drop_during_incident(at, dagster_requests(at, 0, 0, 15)),
        expected: &[("dagster-silent", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "../starters/argo.toml",
        incident: "pods are pending",
        targets: "",
        minutes: [1, 11, 1],
        engine: |at| argo_requests(at, ArgoFault::PendingPods),
        expected: &[("many-pods-wait", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "../starters/argo.toml",
        incident: "workflows fail",
        targets: "",
        minutes: [1, 2, 12],
        engine: |at| argo_requests(at, ArgoFault::OnlyFailures),
        expected: &[
            ("workflows-keep-failing", ExpectedReaction::Finding),
            ("workflows-fail", ExpectedReaction::Finding),
        ],
    },
    PolicyScenario {
        file: "../starters/argo.toml",
        incident: "no controller leads",
        targets: "",
        minutes: [1, 4, 1],
        engine: |at| argo_requests(at, ArgoFault::NoLeader),
        expected: &[("no-leader", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "../starters/argo.toml",
        incident: "all controllers are dead",
        targets: "",
        minutes: [1, 4, 1],
        engine: |at| drop_during_incident(at, argo_requests(at, ArgoFault::Nothing)),
        expected: &[("controller-silent", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "../starters/argo.toml",
        incident: "a few pods are pending and none runs",
        targets: "",
        minutes: [1, 16, 1],
        engine: |at| argo_requests(at, ArgoFault::NothingStarts),
        expected: &[
            ("nothing-starts", ExpectedReaction::Finding),
            ("workflows-succeed", ExpectedReaction::Witness),
        ],
    },
    PolicyScenario {
        file: "../starters/argo.toml",
        incident: "a CronWorkflow is invalid",
        targets: "",
        minutes: [1, 1, 32],
        engine: |at| argo_requests(at, ArgoFault::InvalidCronWorkflow),
        expected: &[("cron-workflow-invalid", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "../starters/kubernetes.toml",
        incident: "ready pods take no jobs",
        targets: DEPLOYMENT_TOML,
        minutes: [3, 11, 1],
        engine: |at| kubernetes_requests(at, 0, 0),
        expected: &[
            ("jobs-finish@kubernetes/deployment/workers/mail", ExpectedReaction::Witness),
            ("jobs-do-not-start@kubernetes/deployment/workers/mail", ExpectedReaction::Finding),
            ("pods-start@kubernetes/deployment/workers/mail", ExpectedReaction::Witness),
        ],
    },
    PolicyScenario {
        file: "../starters/kubernetes.toml",
        incident: "the load triples",
        targets: DEPLOYMENT_TOML,
        minutes: [3, 8, 12],
        engine: |at| kubernetes_requests(at, 0, 5),
        expected: &[("pool-size@kubernetes/deployment/workers/mail", ExpectedReaction::ScaleUpAndDown)],
    },
    PolicyScenario {
        file: "../starters/kubernetes.toml",
        incident: "jobs wait because pods do not start",
        targets: DEPLOYMENT_TOML,
        minutes: [3, 11, 1],
        engine: |at| kubernetes_requests(at, at.value_for_phase(0, 2), 5),
        expected: &[
            ("pods-do-not-start@kubernetes/deployment/workers/mail", ExpectedReaction::Finding),
            ("pods-start@kubernetes/deployment/workers/mail", ExpectedReaction::Witness),
        ],
    },
    PolicyScenario {
        file: "../starters/kubernetes.toml",
        incident: "the metrics stop",
        targets: DEPLOYMENT_TOML,
        minutes: [1, 4, 1],
        engine: |at| drop_during_incident(at, kubernetes_requests(at, 0, 5)),
        expected: &[("metrics-silent", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "../starters/kubernetes.toml",
        incident: "only one pod takes jobs",
        targets: DEPLOYMENT_TOML,
        minutes: [3, 11, 1],
        engine: |at| kubernetes_requests(at, 0, 1),
        expected: &[
            ("few-jobs-start@kubernetes/deployment/workers/mail", ExpectedReaction::Finding),
            ("pods-start@kubernetes/deployment/workers/mail", ExpectedReaction::Witness),
        ],
    },
    PolicyScenario {
        file: "../starters/temporal.toml",
        incident: "local activities use all their slots",
        targets: TASK_QUEUE_TOML,
        minutes: [1, 2, 11],
        engine: |at| worker_slot_requests(at, "LocalActivityWorker"),
        expected: &[
            (
                "local-activities-busy@kubernetes/deployment/temporal-workers/mail",
                ExpectedReaction::Plan(Goal::More),
            ),
            (
                "workers-idle@kubernetes/deployment/temporal-workers/mail",
                ExpectedReaction::Restore(Goal::Fewer),
            ),
        ],
    },
    PolicyScenario {
        file: "../starters/temporal.toml",
        incident: "workflow tasks block a worker",
        targets: TASK_QUEUE_TOML,
        minutes: [1, 2, 1],
        engine: |at| worker_slot_requests(at, "WorkflowWorker"),
        expected: &[],
    },
    PolicyScenario {
        file: "../starters/airflow.toml",
        incident: "a task hangs",
        targets: DAG_TARGETS_TOML,
        minutes: [1, 10, 7],
        engine: |at| active_dag_requests(at, 0),
        expected: &[
            ("runs-stay-active@airflow/dag/nightly_load", ExpectedReaction::Finding),
            ("runs-succeed@airflow/dag/nightly_load", ExpectedReaction::Witness),
            ("runs-do-not-finish@airflow/dag/nightly_load", ExpectedReaction::Finding),
        ],
    },
    PolicyScenario {
        file: "../starters/airflow.toml",
        incident: "healthy runs overlap",
        targets: DAG_TARGETS_TOML,
        minutes: [1, 10, 7],
        engine: |at| active_dag_requests(at, 1),
        expected: &[("runs-stay-active@airflow/dag/nightly_load", ExpectedReaction::Finding)],
    },
    PolicyScenario {
        file: "races.toml",
        incident: "two writers in one pool overlap",
        targets: "",
        minutes: [2, 2, 61],
        engine: |at| race_events(at, "stock", "stock_writers"),
        expected: &[
            ("stock-race", ExpectedReaction::Plan(Goal::State("1 slot"))),
            ("stock-quiet", ExpectedReaction::Restore(Goal::State("8 slots"))),
        ],
    },
    PolicyScenario {
        file: "races.toml",
        incident: "two writers without a pool overlap",
        targets: "",
        minutes: [2, 2, 1],
        engine: |at| race_events(at, "orders", "default_pool"),
        expected: &[("race-without-shared-pool", ExpectedReaction::Plan(Goal::Notice))],
    },
    PolicyScenario {
        file: "races.toml",
        incident: "a sensor deadlocks its pool",
        targets: "",
        minutes: [1, 11, 2],
        engine: pool_deadlock_requests,
        expected: &[
            ("waiting-circle", ExpectedReaction::Plan(Goal::State("3 slots"))),
            ("waiting-circle-lasts", ExpectedReaction::Plan(Goal::Notice)),
        ],
    },
    PolicyScenario {
        file: "fragile-source.toml",
        incident: "the source answers 429",
        targets: "",
        minutes: [1, 1, 21],
        engine: rate_limited_requests,
        expected: &[
            ("turned-away", ExpectedReaction::Plan(Goal::State("45"))),
            ("source-is-calm", ExpectedReaction::Restore(Goal::State("49"))),
        ],
    },
    PolicyScenario {
        file: "goal.toml",
        incident: "the load triples",
        targets: "",
        minutes: [3, 4, 4],
        engine: job_queue_requests,
        expected: &[("workers-by-load", ExpectedReaction::ScaleUpAndDown)],
    },
    PolicyScenario {
        file: "scaling.toml",
        incident: "the load triples",
        targets: "",
        minutes: [3, 4, 4],
        engine: job_queue_requests,
        expected: &[("workers-by-load", ExpectedReaction::ScaleUpAndDown)],
    },
    PolicyScenario {
        file: "service.toml",
        incident: "the load quadruples",
        targets: "",
        minutes: [2, 3, 16],
        engine: service_requests,
        expected: &[
            ("workers-by-load", ExpectedReaction::ScaleUpAndDown),
            ("workers-by-load+brake", ExpectedReaction::Plan(Goal::State("short"))),
            ("workers-by-load+release", ExpectedReaction::Restore(Goal::State("full"))),
        ],
    },
];
