//! The actuator for Apache Airflow 3. It uses the public REST API to set a pool's slots, pause or unpause a
//! DAG, and retry a DAG's failed tasks.
//!
//! It makes no decisions and is specific to Airflow. It uses only calls that versions 3.0 to 3.4 all support.
//! They have these pitfalls:
//!
//! 1. A PATCH of a pool requires `pool` and `include_deferred`, although the OpenAPI document marks them
//!    optional. The actuator reads the pool's current value first and writes it back. Only `default_pool`
//!    accepts `slots` alone.
//! 2. `update_mask` names the one field to change, so the rest of the pool or DAG is untouched.
//! 3. A pool with -1 slots is unlimited, which a plan cannot compare with a number.
//! 4. In a path, `~` matches every DAG, so it is rejected as a name.
//! 5. Pausing a DAG freezes its active runs: running tasks continue, but no downstream task starts and no
//!    pending retry runs. A drop in failures after a pause is therefore not a recovery.
//! 6. When clearing tasks, `dry_run` defaults to true. Airflow then returns 200 and does nothing.
//! 7. Clearing by date range skips manually triggered runs, because they have no logical date. The actuator
//!    therefore looks up failed tasks by end time and clears them one run at a time.
//! 8. Clearing a run clears all of its failed tasks, no matter when they failed. The actuator therefore lists
//!    tasks explicitly: by id, or by id and index if they are mapped. A dry run returns their downstream
//!    tasks.
//! 9. Each run is cleared by a separate request, so a retry can fail partway. Tasks that were already cleared
//!    still run again.
//! 10. Airflow 3.0 ignores unknown filters, including `end_date_gt`, and would return every old failure.
//! 11. Before 3.2, a request that names one index of a mapped task together with other tasks clears all
//!     failed indexes of that task. A request that names an index is therefore sent as a dry run first.
//! 12. A task's process posts its metrics before Airflow records the failure. The actuator therefore waits a
//!     while after the plan's period ends, and extends the period by the same amount. A plan that arrives
//!     immediately then still finds all the failures that triggered it.
//!
//! Invariant: a request that fails authentication is retried at most once, with a new token.

mod audit_log;
mod list;
mod period;
mod reruns;
mod settings;

pub use settings::{AirflowSettings, AirflowSettingsError, AirflowTarget};

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use axum::http::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use self::{
    list::AirflowListCache,
    period::{TaskFailurePeriod, format_time_just_after},
};
use super::{Actuator, ActuatorError, ListedTargetState, describe_target_kind, switch_state};
use crate::engine::EngineLimiter;
use quorate_documents::{
    certified::Certified,
    genesis::MAX_RETRIED_TASKS,
    pattern::ObjectKind,
    plan::{DesiredState, Limits, Plan},
};
use quorate_engines::{
    Endpoint,
    airflow::{AirflowApi, AirflowLogin, DAG_LIST, POOL_LIST, counts_as_paused},
    discovery::{EngineClient, Permission},
    percent_encode_value,
};
use quorate_execute::agent::{ApplyGoal, PlanAttempt};
use quorate_runtime::{
    clock,
    http::client::{HttpClient, is_confidential},
};
use quorate_types::{Millis, UnixMillis, Utc};

const LOG_TARGET: &str = "quorate::agent::actuator::airflow";

/// The environment variable that holds the password if no password file is given.
pub const PASSWORD_VARIABLE: &str = "QUORATE_AIRFLOW_PASSWORD";
/// The only pool whose PATCH request accepts `slots` alone.
const DEFAULT_POOL: &str = "default_pool";
/// The maximum delay between a task reporting its failure and Airflow recording it. On a loaded machine, 5 s
/// has been observed.
const MAX_RECORDING_DELAY: Millis = Millis::from_secs(10);
/// The prefixes of the Airflow versions that the actuator's API calls were reviewed or tested against.
const SUPPORTED_VERSION_PREFIXES: [&str; 5] = ["3.0.", "3.1.", "3.2.", "3.3.", "3.4."];
/// The minimum number of targets on one Airflow at which the agent polls their states by listing all DAGs or
/// pools. With fewer targets, one request per target is cheaper than listing an Airflow with many DAGs.
const MIN_TARGETS_FOR_LISTING: usize = 32;

/// An actuator that reads and sets one Airflow pool or DAG.
#[derive(Debug)]
pub struct AirflowActuator {
    api: AirflowApi,
    /// The cached lists of DAGs and pools, shared by all targets of this Airflow.
    lists: Arc<[AirflowListCache; 2]>,
    target: AirflowTarget,
    /// Whether a retry clears whole runs. The released `AirflowTarget` cannot have another variant for that.
    reruns: bool,
    recording_delay: Millis,
}

impl AirflowActuator {
    /// Validates the settings and checks that the secret is readable. Sends no request.
    #[expect(clippy::needless_pass_by_value, reason = "the signature is released")]
    pub fn new(settings: AirflowSettings, client: HttpClient) -> Result<Self, AirflowSettingsError> {
        Self::with_shared_api(settings, &client, None)
    }

    /// Validates the settings, checks that the secret is readable, and creates the actuator. It reuses `api`,
    /// an existing client for the same Airflow, if one is given. Sends no request.
    pub(crate) fn with_shared_api(
        settings: AirflowSettings,
        client: &HttpClient,
        api: Option<AirflowApi>,
    ) -> Result<Self, AirflowSettingsError> {
        let url = settings.url.trim_end_matches('/');
        client.check_address(&format!("{url}/"))?;
        if !settings.in_clear && !is_confidential(url) {
            return Err(AirflowSettingsError::InClear(url.to_owned()));
        }
        settings.target.check()?;
        let (AirflowLogin::Password { password: secret, .. } | AirflowLogin::Token(secret)) = &settings.login;
        // An unreadable secret must fail at startup, and not with the first plan.
        secret.read()?;
        Ok(Self {
            api: api.unwrap_or_else(|| settings.open_api(Endpoint::new(client.clone(), url))),
            lists: Arc::new([DAG_LIST, POOL_LIST].map(AirflowListCache::new)),
            target: settings.target,
            reruns: false,
            recording_delay: MAX_RECORDING_DELAY,
        })
    }

    /// Creates an actuator for another target of the same Airflow, sharing the connections and token.
    pub fn for_target(&self, target: AirflowTarget) -> Result<Self, AirflowSettingsError> {
        target.check()?;
        Ok(Self {
            api: self.api.clone(),
            lists: Arc::clone(&self.lists),
            target,
            reruns: self.reruns,
            recording_delay: self.recording_delay,
        })
    }

    /// Sets whether a target of failed tasks reruns whole runs.
    pub(crate) fn with_reruns(self, reruns: bool) -> Self {
        Self { reruns, ..self }
    }

    /// Reads the Airflow version and the target once, to verify the URL, credentials and name at startup.
    pub async fn check(&self) -> Result<(), ActuatorError> {
        self.check_version_support().await?;
        match &self.target {
            AirflowTarget::Pool(name) => {
                let (AirflowPoolResponse { include_deferred, .. }, _slots) = self.get_pool(name).await?;
                if include_deferred {
                    tracing::info!(
                        target: LOG_TARGET,
                        pool = name,
                        "deferred tasks occupy slots in this pool: if this target has a `seen` list \
                             (the series that add up to the pool's size) in the policy file, add \
                             airflow.pool.deferred_slots to that list"
                    );
                }
                Ok(())
            }
            AirflowTarget::Dag(id) | AirflowTarget::FailedTasks(id) => self.get_dag(id).await.map(drop),
        }
    }

    /// Logs in and checks that this Airflow version supports this kind of target. An untested version may
    /// handle the calls differently. Such a version is accepted for setting slots and pausing, because the
    /// agent reads the result back. It is rejected for task retries, because their result cannot be read
    /// back.
    pub async fn check_version_support(&self) -> Result<(), ActuatorError> {
        if let Some(warning) = self.find_version_warning().await? {
            tracing::warn!(target: LOG_TARGET, "{warning}");
        }
        Ok(())
    }

    /// Reads the Airflow version, and returns a warning if it is untested. For a target that retries tasks,
    /// an untested version is an error instead.
    pub async fn find_version_warning(&self) -> Result<Option<String>, ActuatorError> {
        let doing = "read the Airflow version";
        let AirflowVersionResponse { version } =
            self.api.call(doing, Method::GET, "/api/v2/version", None).await?;
        if SUPPORTED_VERSION_PREFIXES.iter().any(|prefix| version.starts_with(prefix)) {
            return Ok(None);
        }
        let supported = "only 3.0 to 3.4 are known to work";
        // A retry cannot be read back, so a version that handles it differently would go unnoticed.
        if matches!(self.target, AirflowTarget::FailedTasks(_)) {
            let problem = format!(
                "Airflow is version {version}, but {supported}; next: retry the tasks manually, or use a \
                 quorate release that supports this version"
            );
            return Err(ActuatorError::WrongAnswer { doing: "retry Airflow tasks".to_owned(), problem });
        }
        Ok(Some(format!("Airflow is version {version}, but {supported}")))
    }

    /// Returns a description of the kind of object that the actuator changes, and whether its login may
    /// change them.
    #[doc(hidden)]
    pub async fn find_permission(&self) -> (&'static str, Permission) {
        let client = EngineClient::for_airflow(&self.api);
        match self.target {
            AirflowTarget::Pool(_) => {
                ("Airflow's pools", client.check_permission(ObjectKind::AirflowPool, None).await)
            }
            AirflowTarget::Dag(_) => {
                ("Airflow's DAGs", client.check_permission(ObjectKind::AirflowDag, None).await)
            }
            AirflowTarget::FailedTasks(_) => {
                ("Airflow's runs", Permission::Unknown("there is no check for reruns".to_owned()))
            }
        }
    }

    /// Returns the pool and its number of slots. Fails for an unlimited pool, which has -1 slots.
    async fn get_pool(&self, name: &str) -> Result<(AirflowPoolResponse, u32), ActuatorError> {
        let doing = format!("read Airflow pool {name}");
        let path = format!("/api/v2/pools/{}", percent_encode_value(name));
        let pool: AirflowPoolResponse = self.api.call(&doing, Method::GET, &path, None).await?;
        match u32::try_from(pool.slots) {
            Ok(slots) => Ok((pool, slots)),
            Err(_) => {
                let problem = format!(
                    "the pool has {} slots, which means no limit; next: in Airflow, set its slots to \
                     the `initial` value from the policy file",
                    pool.slots
                );
                Err(ActuatorError::WrongAnswer { doing, problem })
            }
        }
    }

    async fn get_dag(&self, id: &str) -> Result<AirflowDagResponse, ActuatorError> {
        let path = format!("/api/v2/dags/{}", percent_encode_value(id));
        self.api.call(&format!("read Airflow DAG {id}"), Method::GET, &path, None).await
    }

    async fn set_slots(&self, name: &str, slots: u32) -> Result<(), ActuatorError> {
        // Except for the default pool, Airflow requires `pool` and `include_deferred`, so they are written
        // back.
        let body = if name == DEFAULT_POOL {
            json!({ "slots": slots })
        } else {
            let (AirflowPoolResponse { include_deferred, .. }, _slots) = self.get_pool(name).await?;
            json!({ "pool": name, "slots": slots, "include_deferred": include_deferred })
        };
        let path = format!("/api/v2/pools/{}?update_mask=slots", percent_encode_value(name));
        let doing = format!("set Airflow pool {name} to {slots} slots");
        self.api.call::<AirflowPoolResponse>(&doing, Method::PATCH, &path, Some(&body)).await.map(drop)
    }

    async fn set_paused(&self, id: &str, is_paused: bool) -> Result<(), ActuatorError> {
        if is_paused {
            tracing::warn!(
                target: LOG_TARGET,
                dag = %id,
                "pausing this DAG also freezes its active runs: running tasks finish, but no \
                 downstream task starts"
            );
        }
        let path = format!("/api/v2/dags/{}?update_mask=is_paused", percent_encode_value(id));
        let doing = format!("{} Airflow DAG {id}", if is_paused { "pause" } else { "unpause" });
        let body = json!({ "is_paused": is_paused });
        self.api.call::<AirflowDagResponse>(&doing, Method::PATCH, &path, Some(&body)).await.map(drop)
    }

    /// Waits until Airflow has had time to record all task failures between `after` and `until`. Returns that
    /// period with its end extended by the recording delay.
    ///
    /// The extended period overlaps that of the next retry plan. This is harmless, because a retried task is
    /// no longer in the failed state.
    async fn wait_for_recorded_failures(&self, after: UnixMillis, until: UnixMillis) -> TaskFailurePeriod {
        let until = until.plus(self.recording_delay);
        let left = until.since(clock::wall_clock()).min(self.recording_delay);
        tokio::time::sleep(Duration::from_millis(left.as_millis())).await;
        TaskFailurePeriod { after, until }
    }

    /// Returns the first page of tasks that failed in `period`, oldest first, and their total count.
    async fn list_failed_tasks(
        &self,
        dag: &str,
        period: TaskFailurePeriod,
    ) -> Result<AirflowTasksResponse, ActuatorError> {
        let path = format!(
            "/api/v2/dags/{}/dagRuns/~/taskInstances?state=failed&end_date_gte={}&end_date_lte={}\
             &order_by=end_date&limit={MAX_RETRIED_TASKS}",
            percent_encode_value(dag),
            format_time_just_after(period.after),
            Utc(period.until).to_rfc_3339(),
        );
        self.api.call(&format!("read the failed tasks of Airflow DAG {dag}"), Method::GET, &path, None).await
    }

    /// Clears the Airflow tasks that failed in `period`, and their downstream tasks, so that Airflow
    /// runs them again. Clears nothing if there are more than `max_tasks` such tasks in total.
    ///
    /// The tasks are first listed by a dry run and then cleared explicitly, because a DAG run may contain
    /// older failures that the plan does not cover.
    async fn retry_failed_tasks(
        &self,
        dag: &str,
        period: TaskFailurePeriod,
        max_tasks: u32,
    ) -> Result<(), ActuatorError> {
        let doing = format!("retry the failed tasks of Airflow DAG {dag}");
        let failed = self.list_failed_tasks(dag, period).await?.into_all_tasks(&doing, max_tasks)?;
        let mut failed_by_run: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
        for task in &failed {
            failed_by_run.entry(&task.dag_run_id).or_default().push(task.to_task_ids_entry());
        }

        // A dry run for each DAG run adds the downstream tasks, which count towards the limit.
        let mut tasks_to_clear = 0;
        let mut planned = Vec::new();
        for (run, tasks) in failed_by_run {
            let mut body = clear_request_body(run, &tasks);
            body["dry_run"] = true.into();
            body["include_downstream"] = true.into();
            let mut tasks =
                self.send_clear_request(dag, run, &body).await?.into_all_tasks(&doing, max_tasks)?;
            // Airflow also lists other instances of a mapped task that failed before `period`. Drop those.
            let failed_in_period = |task: &FailedTask| failed.iter().any(|other| other.is_same_task(task));
            tasks.retain(|task| !task.has_failed() || failed_in_period(task));
            tasks_to_clear += tasks.len() as u64;
            planned.push((run, tasks));
        }
        if tasks_to_clear > u64::from(max_tasks) {
            return Err(ActuatorError::TooMany { doing, found: tasks_to_clear, most: max_tasks });
        }

        // Check every request before sending the first, so that a refusal leaves nothing half done.
        for (run, tasks) in &planned {
            self.check_clear_request(dag, run, tasks, &doing, max_tasks).await?;
        }
        for (run, tasks) in planned {
            // The tasks may have been cleared externally in the meantime, and Airflow rejects a request
            // without tasks.
            if tasks.is_empty() {
                continue;
            }
            let body = clear_request_body(run, &to_task_ids_entries(&tasks));
            if let Err(error) = self.send_clear_request(dag, run, &body).await {
                return Err(self.partial_retry_error(dag, period, &failed, run, error).await);
            }
        }
        Ok(())
    }

    /// Sends the request to clear `tasks` as a dry run, and fails if Airflow would also clear other tasks.
    /// That can only happen if one of `tasks` is a mapped task.
    async fn check_clear_request(
        &self,
        dag: &str,
        run: &str,
        tasks: &[FailedTask],
        doing: &str,
        max_tasks: u32,
    ) -> Result<(), ActuatorError> {
        // A mapped task runs once for each of its inputs. Other tasks have the index -1.
        let has_mapped_task = tasks.iter().any(|task| task.map_index >= 0);
        if !has_mapped_task {
            return Ok(());
        }
        let mut body = clear_request_body(run, &to_task_ids_entries(tasks));
        body["dry_run"] = true.into();
        let cleared = self.send_clear_request(dag, run, &body).await?.into_all_tasks(doing, max_tasks)?;
        let is_requested = |other: &FailedTask| tasks.iter().any(|task| task.is_same_task(other));
        match cleared.iter().find(|task| !is_requested(task)) {
            None => Ok(()),
            Some(FailedTask { task_id, map_index, .. }) => {
                let problem = format!(
                    "Airflow would also rerun {task_id}[{map_index}] of run {run}, a task instance \
                         that failed earlier and is not part of this retry; next: retry the tasks manually, \
                         or use Airflow 3.2 or later"
                );
                Err(ActuatorError::WrongAnswer { doing: doing.to_owned(), problem })
            }
        }
    }

    /// Adds the number of tasks that were already retried to `error`, which occurred while clearing the DAG
    /// run `run`. The number is queried from Airflow, because a request that got no response may still have
    /// been executed. If that query fails too, only the tasks of the runs cleared earlier are counted.
    /// `failed` has all tasks that were to be retried. If none was, `error` is returned unchanged.
    async fn partial_retry_error(
        &self,
        dag: &str,
        period: TaskFailurePeriod,
        failed: &[FailedTask],
        run: &str,
        error: ActuatorError,
    ) -> ActuatorError {
        let total = failed.len() as u64;
        let retried = match self.list_failed_tasks(dag, period).await {
            Ok(still_failed) => total.saturating_sub(still_failed.total_entries),
            // Runs are cleared in the order of their names.
            Err(_) => failed.iter().filter(|task| task.dag_run_id.as_str() < run).count() as u64,
        };
        if retried == 0 {
            error
        } else {
            ActuatorError::Halfway { done: retried, of: total, source: Box::new(error) }
        }
    }

    async fn send_clear_request(
        &self,
        id: &str,
        run: &str,
        body: &Value,
    ) -> Result<AirflowTasksResponse, ActuatorError> {
        let path = format!("/api/v2/dags/{}/clearTaskInstances", percent_encode_value(id));
        let doing = format!("clear the failed tasks in run {run} of Airflow DAG {id}");
        self.api.call(&doing, Method::POST, &path, Some(body)).await
    }

    fn kind_mismatch_error(&self, plan: &Plan) -> ActuatorError {
        ActuatorError::OtherKind { plan: describe_target_kind(plan), actuator: format!("{}", self.target) }
    }
}

fn to_task_ids_entries(tasks: &[FailedTask]) -> Vec<Value> {
    tasks.iter().map(FailedTask::to_task_ids_entry).collect()
}

/// Builds the body of a request that clears `tasks` in the DAG run `run`. A task is cleared only if it failed
/// or one of its upstream tasks did.
fn clear_request_body(run: &str, tasks: &[Value]) -> Value {
    json!({
        "dry_run": false, "only_failed": true, "dag_run_id": run, "reset_dag_runs": true, "task_ids": tasks
    })
}

/// The fields that the actuator uses from a list of task instances.
#[derive(Debug, Deserialize)]
struct AirflowTasksResponse {
    #[serde(deserialize_with = "quorate_types::null_as_empty")]
    task_instances: Vec<FailedTask>,
    total_entries: u64,
}

impl AirflowTasksResponse {
    /// Returns the tasks in this Airflow response. Fails if Airflow counts more than `most` tasks, or if the
    /// response omits some of them.
    fn into_all_tasks(self, doing: &str, most: u32) -> Result<Vec<FailedTask>, ActuatorError> {
        let Self { task_instances, total_entries: found } = self;
        let doing = || doing.to_owned();
        if found > u64::from(most) {
            Err(ActuatorError::TooMany { doing: doing(), found, most })
        } else if found == task_instances.len() as u64 {
            Ok(task_instances)
        } else {
            let problem = format!(
                "the response reports a total of {found} tasks, but its list contains {}",
                task_instances.len()
            );
            Err(ActuatorError::WrongAnswer { doing: doing(), problem })
        }
    }
}

#[derive(Debug, Deserialize)]
struct FailedTask {
    dag_run_id: String,
    task_id: String,
    map_index: i64,
    state: Option<String>,
}

impl FailedTask {
    /// Returns whether the task itself failed. A task downstream of a failure has the state `upstream_failed`
    /// instead.
    fn has_failed(&self) -> bool {
        self.state.as_deref() == Some("failed")
    }

    fn is_same_task(&self, other: &Self) -> bool {
        self.dag_run_id == other.dag_run_id
            && self.task_id == other.task_id
            && self.map_index == other.map_index
    }

    /// Returns the task's entry for `task_ids` in a request. An unmapped task has index -1 and is identified
    /// by its id alone.
    fn to_task_ids_entry(&self) -> Value {
        if self.map_index < 0 { json!(self.task_id) } else { json!([self.task_id, self.map_index]) }
    }
}

#[derive(Debug, Deserialize)]
struct AirflowVersionResponse {
    version: String,
}

/// The fields that the actuator uses from an Airflow pool.
#[derive(Debug, Deserialize)]
struct AirflowPoolResponse {
    slots: i64,
    include_deferred: bool,
}

/// The fields that the actuator uses from an Airflow DAG.
#[derive(Debug, Deserialize)]
struct AirflowDagResponse {
    is_paused: bool,
    scheduling_state: Option<String>,
}

impl Actuator for AirflowActuator {
    async fn find_other_pauser(&self) -> Result<Option<String>, ActuatorError> {
        let AirflowTarget::Dag(id) = &self.target else { return Ok(None) };
        audit_log::find_other_pauser(&self.api, id).await
    }

    /// Returns the target's state. A retry has none in Airflow, so it reads as the plan's desired state once
    /// nothing is left to retry, and as the plan's starting state until then.
    async fn read(&self, plan: &Plan) -> Result<DesiredState, ActuatorError> {
        match (plan.desired, &self.target) {
            (DesiredState::Slots { .. }, AirflowTarget::Pool(name)) => {
                let (_pool, slots) = self.get_pool(name).await?;
                Ok(DesiredState::Slots { slots })
            }
            (DesiredState::Paused {} | DesiredState::Running {}, AirflowTarget::Dag(id)) => {
                let AirflowDagResponse { is_paused, scheduling_state } = self.get_dag(id).await?;
                Ok(switch_state(counts_as_paused(is_paused, scheduling_state.as_deref())))
            }
            // The target reruns whole DAG runs. The plan counts as applied once none is left to rerun.
            (DesiredState::Retried { after, until }, AirflowTarget::FailedTasks(id)) if self.reruns => {
                let Limits::Tasks { most, .. } = plan.limits else {
                    return Err(self.kind_mismatch_error(plan));
                };
                let pending =
                    reruns::list_runs_to_rerun(&self.api, id, TaskFailurePeriod { after, until }, most)
                        .await?;
                Ok(if pending.is_empty() { plan.desired } else { plan.preconditions.state })
            }
            // The target retries single tasks, whose failures Airflow records later than their metrics
            // arrive.
            (DesiredState::Retried { after, until }, AirflowTarget::FailedTasks(id)) => {
                let period = self.wait_for_recorded_failures(after, until).await;
                let failed = self.list_failed_tasks(id, period).await?;
                // This plan does not cover failures before its period, so only two states are possible.
                Ok(if failed.total_entries == 0 { plan.desired } else { plan.preconditions.state })
            }
            (_, AirflowTarget::Pool(_) | AirflowTarget::Dag(_) | AirflowTarget::FailedTasks(_)) => {
                Err(self.kind_mismatch_error(plan))
            }
        }
    }

    /// Looks up the target's state in a shared list of all DAGs or pools. Returns `None` if the caller must
    /// read the target by itself. `probe` is a placeholder plan that gives the kind of target.
    async fn observe(
        &self,
        probe: &Plan,
        engine: &EngineLimiter,
        max_age: Millis,
    ) -> Option<Result<ListedTargetState, ActuatorError>> {
        // Each target of this Airflow holds one reference to the lists.
        let target_count = Arc::strong_count(&self.lists);
        // With few targets, reading each is cheaper than listing.
        if target_count < MIN_TARGETS_FOR_LISTING {
            return None;
        }
        let [dags, pools] = &*self.lists;
        let (list, name) = match (&probe.limits, &self.target) {
            (Limits::Switch {}, AirflowTarget::Dag(id)) => (dags, id),
            (Limits::Slots { .. }, AirflowTarget::Pool(name)) => (pools, name),
            (_, _) => return None,
        };
        Some(list.find_target_state(&self.api, name, &self.target, engine, max_age).await)
    }

    async fn set(&self, plan: &Certified<Plan>, aim: ApplyGoal, _: PlanAttempt) -> Result<(), ActuatorError> {
        let document = plan.document();
        match (aim.target_state_for(document), &self.target) {
            (DesiredState::Slots { slots }, AirflowTarget::Pool(name)) => self.set_slots(name, slots).await,
            (DesiredState::Paused {}, AirflowTarget::Dag(id)) => self.set_paused(id, true).await,
            (DesiredState::Running {}, AirflowTarget::Dag(id)) => self.set_paused(id, false).await,
            (DesiredState::Retried { after, until }, AirflowTarget::FailedTasks(id)) => {
                match (aim, &document.limits) {
                    // The target reruns whole DAG runs.
                    (ApplyGoal::Desired, Limits::Tasks { most, .. }) if self.reruns => {
                        reruns::rerun(&self.api, id, TaskFailurePeriod { after, until }, *most).await
                    }
                    // The target retries single tasks, whose failures Airflow records later than their
                    // metrics arrive.
                    (ApplyGoal::Desired, Limits::Tasks { most, .. }) => {
                        let period = self.wait_for_recorded_failures(after, until).await;
                        self.retry_failed_tasks(id, period, *most).await
                    }
                    // A retry cannot be rolled back.
                    (ApplyGoal::Rollback | ApplyGoal::Revert, Limits::Tasks { .. }) => Ok(()),
                    (_, _) => Err(self.kind_mismatch_error(document)),
                }
            }
            (_, AirflowTarget::Pool(_) | AirflowTarget::Dag(_) | AirflowTarget::FailedTasks(_)) => {
                Err(self.kind_mismatch_error(document))
            }
        }
    }
}

#[cfg(test)]
mod tests;
