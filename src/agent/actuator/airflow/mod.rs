//! The actuator for Apache Airflow 3: a pool's slots, whether a DAG is paused, and retries of a DAG's failed tasks,
//! by its public REST API.
//!
//! It decides nothing and knows no other engine. The calls are those that all versions from 3.0 to 3.4 know, with their traps:
//!
//! 1. A pool's PATCH needs `pool` and `include_deferred`, though the OpenAPI document calls them optional; the
//!    pool's own value is read first and written back. Only `default_pool` takes `slots` alone.
//! 2. `update_mask` names the one field that changes, so nothing else of the pool or the DAG does.
//! 3. -1 slots means no limit, which is not a number that a plan can compare with.
//! 4. `~` stands for every DAG in a path, so it is not a name.
//! 5. Pausing a DAG freezes its running work: tasks that run go on, but nothing that follows them starts, and
//!    what waits for a retry waits on. Fewer failures after that are not a recovery.
//! 6. Clearing tasks has `dry_run` true unless the request says otherwise, and then answers 200 and does nothing.
//! 7. Clearing by a window of dates passes runs by that were started by hand: they have no logical date. So failed
//!    tasks are looked up by when they ended, and cleared run by run.
//! 8. Clearing a run clears all its failed tasks, whenever they failed, so tasks are named: by id, or by id and index
//!    where they are mapped. A dry run tells what waits for them.
//! 9. Each run is cleared by a request of its own, so a retry can fail in the middle; what was cleared runs again.
//! 10. Airflow 3.0 ignores filters that it does not know, `end_date_gt` among them, and would name every old failure.
//! 11. Before 3.2, whoever names one index of a mapped task along with other tasks clears all its failed indexes. So where a
//!     request names an index, a dry run of that very request comes first.
//! 12. A task's process posts its metrics before Airflow notes that it has failed. So failed tasks are looked up a while
//!     after the plan's span, and as long past its end: a plan that is on its way at once finds all that it was made for.
//!
//! Invariant: a request that the engine did not authenticate is repeated once with a new token, never more.

mod api;
mod list;

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use axum::http::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use self::{api::Api, list::List};
use super::{Actuator, ActuatorError, Listed, SecretSource, http::percent_encoded, kind};
use crate::engine::Engine;
use quorate_documents::{
    certified::Certified,
    genesis::MOST_RETRIES,
    plan::{DesiredState, Limits, Plan},
};
use quorate_execute::agent::{Aim, Attempt};
use quorate_runtime::{
    clock,
    http::client::{HttpClient, HttpError, is_confidential},
};
use quorate_types::{Millis, UnixMillis, Utc};

const LOG_TARGET: &str = "quorate::agent::actuator::airflow";

/// What holds the password when no file does.
pub const PASSWORD_VARIABLE: &str = "QUORATE_AIRFLOW_PASSWORD";
/// Its PATCH takes `slots` alone.
const DEFAULT_POOL: &str = "default_pool";
/// How long after a failure was told Airflow may note it. On a loaded machine it has taken 5 s.
const NOTED_WITHIN: Millis = Millis::from_secs(10);
/// How the versions begin that the calls were read or run against.
const TRIED_VERSIONS: [&str; 5] = ["3.0.", "3.1.", "3.2.", "3.3.", "3.4."];
/// Airflow's columns for names have 250 (DAGs) and 256 (pools) characters.
const LONGEST_NAME: usize = 256;

/// From so many targets of one Airflow on, routine reads use its lists. Fewer are cheaper to read one by one if it has many DAGs.
const LISTS_FROM: usize = 32;

/// What an agent of Airflow is given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AirflowSettings {
    /// Where its API server is, such as `http://127.0.0.1:8080`, with the path below which it is served.
    pub url: String,
    /// Whether the password or token may go over http:// to another machine.
    pub in_clear: bool,
    /// How it lets the agent in.
    pub login: AirflowLogin,
    /// What the agent is for.
    pub target: AirflowTarget,
    /// How long one request may take.
    pub timeout: Duration,
}

/// How Airflow lets an agent in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AirflowLogin {
    /// A user and a password, for which `POST /auth/token` gives a token.
    Password {
        /// The user.
        user: String,
        /// Where the password is.
        password: SecretSource,
    },
    /// A token that something else renews.
    Token(SecretSource),
}

/// What of an Airflow is the target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AirflowTarget {
    /// The slots of the pool with this name.
    Pool(String),
    /// Whether the DAG with this id is paused.
    Dag(String),
    /// The failed tasks of the DAG with this id.
    FailedTasks(String),
}

impl AirflowTarget {
    pub(crate) const fn name_mut(&mut self) -> &mut String {
        let (Self::Pool(name) | Self::Dag(name) | Self::FailedTasks(name)) = self;
        name
    }

    fn check(&self) -> Result<(), AirflowSettingsError> {
        let (Self::Pool(name) | Self::Dag(name) | Self::FailedTasks(name)) = self;
        if name.is_empty() || name == "~" || name.chars().count() > LONGEST_NAME {
            return Err(AirflowSettingsError::Name(name.clone()));
        }
        Ok(())
    }
}

impl fmt::Display for AirflowTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pool(name) => write!(f, "pool {name}"),
            Self::Dag(id) => write!(f, "DAG {id}"),
            Self::FailedTasks(id) => write!(f, "failed tasks of DAG {id}"),
        }
    }
}

/// Why these settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum AirflowSettingsError {
    /// The address is none.
    #[error(transparent)]
    Address(#[from] HttpError),
    /// Whoever is on the way could read the secret.
    #[error("{0} is not on this machine: a password or token is sent there only over https://")]
    InClear(String),
    /// Nothing can have this name.
    #[error(
        "{0:?} is not the name of a pool or DAG: 1 to 256 characters, and not `~`, which means all of them"
    )]
    Name(String),
    /// The secret cannot be had.
    #[error(transparent)]
    Secret(#[from] super::SecretError),
}

/// Reads and sets one pool or DAG of an Airflow.
#[derive(Debug)]
pub struct Airflow {
    api: Arc<Api>,
    /// The lists of DAGs and of pools.
    lists: Arc<[List; 2]>,
    target: AirflowTarget,
    noted_within: Millis,
}

impl Airflow {
    /// Checks the settings, and reads the secret once to see that it is there. Nothing is sent.
    ///
    /// # Errors
    /// [`AirflowSettingsError`] says which of them cannot be used.
    pub fn new(settings: AirflowSettings, client: HttpClient) -> Result<Self, AirflowSettingsError> {
        let AirflowSettings { url, in_clear, login, target, timeout } = settings;
        let url = url.trim_end_matches('/').to_owned();
        client.check(&format!("{url}/"))?;
        if !in_clear && !is_confidential(&url) {
            return Err(AirflowSettingsError::InClear(url));
        }
        target.check()?;
        let (AirflowLogin::Password { password: secret, .. } | AirflowLogin::Token(secret)) = &login;
        secret.read()?;
        let lists = Arc::new([List::of_dags(), List::of_pools()]);
        Ok(Self {
            api: Arc::new(Api::new(client, url, login, timeout)),
            lists,
            target,
            noted_within: NOTED_WITHIN,
        })
    }

    /// Another target of the same Airflow, with the same connections and token.
    ///
    /// # Errors
    /// [`AirflowSettingsError::Name`].
    pub fn for_target(&self, target: AirflowTarget) -> Result<Self, AirflowSettingsError> {
        target.check()?;
        Ok(Self {
            api: Arc::clone(&self.api),
            lists: Arc::clone(&self.lists),
            target,
            noted_within: self.noted_within,
        })
    }

    /// Reads the version and the target once, to see at the start whether the address, the login and the name are right.
    ///
    /// # Errors
    /// [`ActuatorError`] as for reading, and where the version is not one of those that were tried.
    pub async fn check(&self) -> Result<(), ActuatorError> {
        self.check_kind().await?;
        match &self.target {
            AirflowTarget::Pool(name) => {
                let (PoolAnswer { include_deferred, .. }, _) = self.pool(name).await?;
                if include_deferred {
                    tracing::info!(
                        target: LOG_TARGET,
                        pool = name,
                        "this pool counts deferred tasks: where the policy file's target has `seen`, \
                         airflow.pool.deferred_slots belongs to it"
                    );
                }
                Ok(())
            }
            AirflowTarget::Dag(id) | AirflowTarget::FailedTasks(id) => self.dag(id).await.map(drop),
        }
    }

    /// Logs in and checks that this version can serve this kind of target. Nobody knows what a later version does with these
    /// calls: setting slots or a switch is read back, but a retry cannot be.
    ///
    /// # Errors
    /// As [`Self::check`].
    pub async fn check_kind(&self) -> Result<(), ActuatorError> {
        if let AirflowTarget::Dag(id) = &self.target {
            tracing::warn!(
                target: LOG_TARGET,
                dag = %id,
                "pausing this DAG freezes its running work too: running tasks finish, and nothing after them \
                 starts"
            );
        }
        let doing = "read the version of Airflow";
        let VersionAnswer { version } = self.api.call(doing, Method::GET, "/api/v2/version", None).await?;
        if TRIED_VERSIONS.iter().any(|tried| version.starts_with(tried)) {
            return Ok(());
        }
        let tried = "3.0 to 3.4 are known to work";
        if matches!(self.target, AirflowTarget::FailedTasks(_)) {
            let problem = format!(
                "it is version {version}, and {tried}; next: retry by hand, or use a quorate that knows this version"
            );
            return Err(ActuatorError::WrongAnswer {
                doing: "retry tasks of this Airflow".to_owned(),
                problem,
            });
        }
        tracing::warn!(target: LOG_TARGET, "this is Airflow {version}, and {tried}");
        Ok(())
    }

    async fn pool(&self, name: &str) -> Result<(PoolAnswer, u32), ActuatorError> {
        let doing = format!("read pool {name} of Airflow");
        let path = format!("/api/v2/pools/{}", percent_encoded(name));
        let pool: PoolAnswer = self.api.call(&doing, Method::GET, &path, None).await?;
        match u32::try_from(pool.slots) {
            Ok(slots) => Ok((pool, slots)),
            Err(_) => {
                let problem = format!(
                    "it has {} slots, which means no limit; next: in Airflow, give it the number that the \
                     policy file calls `initial`",
                    pool.slots
                );
                Err(ActuatorError::WrongAnswer { doing, problem })
            }
        }
    }

    async fn dag(&self, id: &str) -> Result<DagAnswer, ActuatorError> {
        let path = format!("/api/v2/dags/{}", percent_encoded(id));
        self.api.call(&format!("read DAG {id} of Airflow"), Method::GET, &path, None).await
    }

    async fn set_slots(&self, name: &str, slots: u32) -> Result<(), ActuatorError> {
        let body = if name == DEFAULT_POOL {
            json!({ "slots": slots })
        } else {
            let (PoolAnswer { include_deferred, .. }, _) = self.pool(name).await?;
            json!({ "pool": name, "slots": slots, "include_deferred": include_deferred })
        };
        let path = format!("/api/v2/pools/{}?update_mask=slots", percent_encoded(name));
        let doing = format!("set pool {name} of Airflow to {slots} slots");
        self.api.call::<PoolAnswer>(&doing, Method::PATCH, &path, Some(&body)).await.map(drop)
    }

    async fn set_paused(&self, id: &str, is_paused: bool) -> Result<(), ActuatorError> {
        let path = format!("/api/v2/dags/{}?update_mask=is_paused", percent_encoded(id));
        let doing = format!("{} DAG {id} of Airflow", if is_paused { "pause" } else { "unpause" });
        let body = json!({ "is_paused": is_paused });
        self.api.call::<DagAnswer>(&doing, Method::PATCH, &path, Some(&body)).await.map(drop)
    }

    /// The span in which Airflow notes what failed in a plan's span, once it is over. Its end reaches into the next plan's,
    /// which harms nothing: what was told to run again is not failed any more.
    async fn noted(&self, after: UnixMillis, until: UnixMillis) -> Span {
        let until = until.plus(self.noted_within);
        let left = until.since(clock::wall_clock()).min(self.noted_within);
        tokio::time::sleep(Duration::from_millis(left.as_millis())).await;
        Span { after, until }
    }

    /// Tasks that failed in the span, oldest first: one page of them, and how many there are.
    async fn failed(&self, id: &str, span: Span) -> Result<TasksAnswer, ActuatorError> {
        let path = format!(
            "/api/v2/dags/{}/dagRuns/~/taskInstances?state=failed&end_date_gte={}&end_date_lte={}\
             &order_by=end_date&limit={MOST_RETRIES}",
            percent_encoded(id),
            just_after(span.after),
            Utc(span.until).rfc_3339(),
        );
        self.api
            .call(&format!("read the failed tasks of DAG {id} of Airflow"), Method::GET, &path, None)
            .await
    }

    /// Clears the tasks that failed in the span and what waits for them, at most so many together, or none. Only what
    /// a dry run has named is cleared: a run may hold older failures, which are no business of this plan.
    async fn retry(&self, id: &str, span: Span, most: u32) -> Result<(), ActuatorError> {
        let doing = format!("retry the failed tasks of DAG {id} of Airflow");
        let failed = self.failed(id, span).await?.complete(&doing, most)?;
        let mut runs: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
        for task in &failed {
            runs.entry(&task.dag_run_id).or_default().push(task.marker());
        }
        let (mut found, mut planned) = (0, Vec::new());
        for (run, tasks) in runs {
            let mut body = clearing(run, &tasks);
            body["dry_run"] = true.into();
            body["include_downstream"] = true.into();
            let mut tasks = self.clear(id, run, &body).await?.complete(&doing, most)?;
            // A mapped task may have failed at other indexes before, which wait for nobody.
            tasks.retain(|task| !task.has_failed() || failed.iter().any(|failed| failed.is_same(task)));
            found += tasks.len() as u64;
            planned.push((run, tasks));
        }
        if found > u64::from(most) {
            return Err(ActuatorError::TooMany { doing, found, most });
        }
        for (run, tasks) in &planned {
            self.try_clearing(id, run, tasks, &doing, most).await?;
        }
        for (run, tasks) in planned {
            // Somebody else may have cleared them since; without a task Airflow would refuse the request.
            if tasks.is_empty() {
                continue;
            }
            if let Err(error) = self.clear(id, run, &clearing(run, &markers(&tasks))).await {
                return Err(self.halfway(id, span, &failed, run, error).await);
            }
        }
        Ok(())
    }

    /// Refuses a request that would clear more than it names, which only requests with an index do.
    async fn try_clearing(
        &self,
        id: &str,
        run: &str,
        tasks: &[FailedTask],
        doing: &str,
        most: u32,
    ) -> Result<(), ActuatorError> {
        if tasks.iter().all(|task| task.map_index < 0) {
            return Ok(());
        }
        let mut body = clearing(run, &markers(tasks));
        body["dry_run"] = true.into();
        let cleared = self.clear(id, run, &body).await?.complete(doing, most)?;
        match cleared.iter().find(|cleared| !tasks.iter().any(|task| task.is_same(cleared))) {
            None => Ok(()),
            Some(FailedTask { task_id, map_index, .. }) => {
                let problem = format!(
                    "it would also rerun {task_id}[{map_index}] of run {run}, which failed earlier; next: retry \
                     them by hand, or use Airflow 3.2 or later"
                );
                Err(ActuatorError::WrongAnswer { doing: doing.to_owned(), problem })
            }
        }
    }

    /// Why clearing the tasks of one run failed, with what became of the others. A request without an answer may have been
    /// carried out, so the engine is asked; when it does not say, what it answered before counts.
    async fn halfway(
        &self,
        id: &str,
        span: Span,
        failed: &[FailedTask],
        run: &str,
        error: ActuatorError,
    ) -> ActuatorError {
        let of = failed.len() as u64;
        let done = match self.failed(id, span).await {
            Ok(left) => of.saturating_sub(left.total_entries),
            // Runs are cleared in the order of their names.
            Err(_) => failed.iter().filter(|task| task.dag_run_id.as_str() < run).count() as u64,
        };
        if done == 0 { error } else { ActuatorError::Halfway { done, of, source: Box::new(error) } }
    }

    async fn clear(&self, id: &str, run: &str, body: &Value) -> Result<TasksAnswer, ActuatorError> {
        let path = format!("/api/v2/dags/{}/clearTaskInstances", percent_encoded(id));
        let doing = format!("clear failed tasks of run {run} of DAG {id} of Airflow");
        self.api.call(&doing, Method::POST, &path, Some(body)).await
    }

    fn other_kind(&self, plan: &Plan) -> ActuatorError {
        ActuatorError::OtherKind { plan: kind(plan), actuator: format!("{} of Airflow", self.target) }
    }
}

/// A span of time: after the one and up to the other.
#[derive(Clone, Copy, Debug)]
struct Span {
    after: UnixMillis,
    until: UnixMillis,
}

/// The first moment after this one that Airflow can tell from it: it keeps microseconds.
fn just_after(moment: UnixMillis) -> String {
    Utc(moment).rfc_3339().replace('Z', "001Z")
}

fn markers(tasks: &[FailedTask]) -> Vec<Value> {
    tasks.iter().map(FailedTask::marker).collect()
}

/// The request that clears these tasks of a run, where they failed or wait for one that did.
fn clearing(run: &str, tasks: &[Value]) -> Value {
    json!({
        "dry_run": false, "only_failed": true, "dag_run_id": run, "reset_dag_runs": true, "task_ids": tasks
    })
}

/// What is used of a list of task instances.
#[derive(Debug, Deserialize)]
struct TasksAnswer {
    task_instances: Vec<FailedTask>,
    total_entries: u64,
}

impl TasksAnswer {
    /// All of them, when there are at most so many.
    fn complete(self, doing: &str, most: u32) -> Result<Vec<FailedTask>, ActuatorError> {
        let Self { task_instances, total_entries: found } = self;
        let doing = || doing.to_owned();
        if found > u64::from(most) {
            Err(ActuatorError::TooMany { doing: doing(), found, most })
        } else if found == task_instances.len() as u64 {
            Ok(task_instances)
        } else {
            let problem = format!("of {found} tasks it names {}", task_instances.len());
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
    /// Whether it failed itself. What waits for a failed task is `upstream_failed`.
    fn has_failed(&self) -> bool {
        self.state.as_deref() == Some("failed")
    }

    fn is_same(&self, other: &Self) -> bool {
        (&self.dag_run_id, &self.task_id, self.map_index)
            == (&other.dag_run_id, &other.task_id, other.map_index)
    }

    /// How a request names it. A task that is not mapped has the index -1 and is named by its id alone.
    fn marker(&self) -> Value {
        if self.map_index < 0 { json!(self.task_id) } else { json!([self.task_id, self.map_index]) }
    }
}

#[derive(Debug, Deserialize)]
struct VersionAnswer {
    version: String,
}

/// What is used of a pool.
#[derive(Debug, Deserialize)]
struct PoolAnswer {
    slots: i64,
    include_deferred: bool,
}

/// What is used of a DAG.
#[derive(Debug, Deserialize)]
struct DagAnswer {
    is_paused: bool,
}

impl Actuator for Airflow {
    async fn read(&self, plan: &Plan) -> Result<DesiredState, ActuatorError> {
        match (plan.desired, &self.target) {
            (DesiredState::Slots { .. }, AirflowTarget::Pool(name)) => {
                let (_, slots) = self.pool(name).await?;
                Ok(DesiredState::Slots { slots })
            }
            (DesiredState::Paused {} | DesiredState::Running {}, AirflowTarget::Dag(id)) => {
                let DagAnswer { is_paused } = self.dag(id).await?;
                Ok(if is_paused { DesiredState::Paused {} } else { DesiredState::Running {} })
            }
            (DesiredState::Retried { after, until }, AirflowTarget::FailedTasks(id)) => {
                let failed = self.failed(id, self.noted(after, until).await).await?;
                // What failed before the span is not this plan's business, so there are only two states to tell.
                Ok(if failed.total_entries == 0 { plan.desired } else { plan.preconditions.state })
            }
            (_, AirflowTarget::Pool(_) | AirflowTarget::Dag(_) | AirflowTarget::FailedTasks(_)) => {
                Err(self.other_kind(plan))
            }
        }
    }

    async fn observe(
        &self,
        probe: &Plan,
        engine: &Engine,
        max_age: Millis,
    ) -> Option<Result<Listed, ActuatorError>> {
        let [dags, pools] = &*self.lists;
        let (list, name) = match (&probe.limits, &self.target) {
            _ if Arc::strong_count(&self.lists) < LISTS_FROM => return None,
            (Limits::Switch {}, AirflowTarget::Dag(id)) => (dags, id),
            (Limits::Slots { .. }, AirflowTarget::Pool(name)) => (pools, name),
            (_, _) => return None,
        };
        Some(list.find(&self.api, (name, self.target.to_string()), engine, max_age).await)
    }

    async fn set(&self, plan: &Certified<Plan>, aim: Aim, _: Attempt) -> Result<(), ActuatorError> {
        let document = plan.document();
        match (aim.of(document), &self.target) {
            (DesiredState::Slots { slots }, AirflowTarget::Pool(name)) => self.set_slots(name, slots).await,
            (DesiredState::Paused {}, AirflowTarget::Dag(id)) => self.set_paused(id, true).await,
            (DesiredState::Running {}, AirflowTarget::Dag(id)) => self.set_paused(id, false).await,
            (DesiredState::Retried { after, until }, AirflowTarget::FailedTasks(id)) => {
                match (aim, &document.limits) {
                    (Aim::Desired, Limits::Tasks { most, .. }) => {
                        self.retry(id, self.noted(after, until).await, *most).await
                    }
                    // What runs again cannot be taken back.
                    (Aim::Rollback | Aim::Revert, Limits::Tasks { .. }) => Ok(()),
                    (_, _) => Err(self.other_kind(document)),
                }
            }
            (_, AirflowTarget::Pool(_) | AirflowTarget::Dag(_) | AirflowTarget::FailedTasks(_)) => {
                Err(self.other_kind(document))
            }
        }
    }
}

#[cfg(test)]
mod tests;
