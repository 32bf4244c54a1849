//! The client for Airflow's REST API. Actuators, discovery and the reader of runs all use it.
//!
//! It has no logic specific to pools or DAGs. Invariant: only a client from [`AirflowApi::detect`] accepts Airflow 2,
//! so nothing that changes Airflow does.

mod login;
pub mod reader;

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use axum::http::{Method, StatusCode};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;

use self::login::{LoginMethod, PasswordCredentials, has_password_form};
use crate::{
    ActuatorError, Endpoint, Login, RequestError, SecretSource,
    connection::{Connection, Credentials, Request, StoredCredentials, Transport},
    http::{MAX_PAGES, next_step_for_status},
    percent_encode_value, redacted_excerpt,
};
use quorate_runtime::http::client::ResponseLimits;

/// The maximum response size. A task instance or DAG takes about 1.5 KB in a list, plus descriptions and
/// tags, and a request asks for at most a few hundred.
const MAX_RESPONSE_BYTES: usize = 4 * 1024 * 1024;

/// The limits for a reader. A page of runs includes their parameters, which can be large, and a busy database is slow.
const READER_LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(60), body_bytes: 8 * MAX_RESPONSE_BYTES };

/// The number of entries to ask for, which is Airflow's default `maximum_page_limit`. A server may send fewer.
const PAGE_SIZE: usize = 100;

/// The path and query that list all DAGs, including those whose files have errors.
pub const DAG_LIST: &str = "/api/v2/dags?order_by=dag_id&exclude_stale=false";
/// The path and query that list all pools.
pub const POOL_LIST: &str = "/api/v2/pools?order_by=id";

/// The way an agent authenticates to Airflow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AirflowLogin {
    /// A user name and password, which `POST /auth/token` exchanges for a token.
    Password {
        /// The Airflow user name.
        user: String,
        password: SecretSource,
    },
    /// A token that an external process keeps up to date.
    Token(SecretSource),
}

/// Clones share the login, the waits and the budget.
#[derive(Clone, Debug)]
pub struct AirflowApi {
    pub(crate) connection: Connection,
    generation: Generation,
}

/// The major versions of Airflow that have different APIs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Generation {
    Two,
    Three,
}

/// A version as Airflow reports it, such as `3.1.8+astro.1`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct AirflowVersion {
    version: String,
}

/// One page of any of Airflow's lists.
#[derive(Debug, Deserialize)]
#[serde(bound = "T: DeserializeOwned")]
pub struct Page<T> {
    #[serde(
        alias = "dags",
        alias = "pools",
        alias = "dag_runs",
        alias = "dag_versions",
        alias = "import_errors",
        alias = "task_instances",
        deserialize_with = "quorate_types::null_as_empty"
    )]
    pub entries: Vec<T>,
    pub total_entries: usize,
}

/// The fields that distinguish the instances of one task in a run.
#[derive(Debug, Deserialize)]
pub struct TaskCoordinates {
    /// It is -1 for a task that is not mapped.
    pub(crate) map_index: i64,
    /// Airflow 3.4 puts the passes of a loop and the instances of a mapped task into regions.
    region_id: Option<String>,
    region_index: Option<i64>,
}

impl TaskCoordinates {
    /// Returns the URL query that selects this instance. Airflow refuses a map index alone for a task in a loop.
    #[must_use]
    pub fn to_query(&self) -> String {
        match (&self.region_id, self.region_index) {
            (Some(id), Some(index)) => format!("region_id={}&region_index={index}", percent_encode_value(id)),
            (None, _) | (_, None) => format!("map_index={}", self.map_index),
        }
    }
}

impl From<AirflowLogin> for Login {
    fn from(login: AirflowLogin) -> Self {
        match login {
            AirflowLogin::Password { user, password } => Self::new(Some(user), Some(password)),
            AirflowLogin::Token(token) => Self::new(None, Some(token)),
        }
    }
}

impl AirflowApi {
    /// Creates a client for Airflow 3. It sends no request. `timeout` applies to each request.
    #[must_use]
    pub fn new(endpoint: Endpoint, login: Login, timeout: Duration) -> Self {
        let transport = Transport::new(endpoint, ResponseLimits { timeout, body_bytes: MAX_RESPONSE_BYTES });
        Self::over(Connection::new(transport, credentials(login, Some(LoginMethod::Token))))
    }

    /// Creates a client for Airflow 3 on an existing connection.
    pub(crate) const fn over(connection: Connection) -> Self {
        Self { connection, generation: Generation::Three }
    }

    /// Asks the server for its version, and creates a reader's client with the matching login method. Refuses
    /// versions before 2.10.
    pub async fn detect(endpoint: Endpoint, login: Login) -> Result<(Self, AirflowVersion), RequestError> {
        let transport = Transport::new(endpoint, READER_LIMITS);
        // Airflow gives its version to anyone, but a proxy may ask for the token.
        let token_only = if let Login::Token(_) = login { login.clone() } else { Login::Anonymous };
        let no_login_step = None;
        let before_login = Connection::new(transport.clone(), credentials(token_only, no_login_step));
        let version: AirflowVersion = match before_login.read(&Request::get("/api/v2/version")).await {
            Ok(version) => version,
            Err(error @ RequestError::Http(_)) => return Err(error),
            // The server answered, so it may be Airflow 2. If not, the first error is the relevant one.
            Err(error) => before_login.read(&Request::get("/api/v1/version")).await.map_err(|_| error)?,
        };
        version.require((2, 10), "quorate reads Airflow 2.10 or later")?;
        let generation = if version.is_before((3, 0)) { Generation::Two } else { Generation::Three };
        // How a password is exchanged for a session. With `None`, the login itself is sent with each request.
        let method = match (generation, &login) {
            (Generation::Three, _) => Some(LoginMethod::Token),
            (Generation::Two, Login::Password { .. }) => {
                // Without a login form, the password is sent with each request instead.
                has_password_form(&transport).await?.then_some(LoginMethod::Form)
            }
            (Generation::Two, Login::Anonymous | Login::Token(_)) => None,
        };
        let connection = Connection::new(transport, credentials(login, method));
        Ok((Self { connection, generation }, version))
    }

    /// Returns the same client, which waits less for each response.
    pub(crate) fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            connection: self.connection.with_limits(ResponseLimits { timeout, ..READER_LIMITS }),
            generation: self.generation,
        }
    }

    /// Sends an actuator's request once, and parses the response. `doing` describes the request in errors.
    pub async fn call<T: DeserializeOwned>(
        &self,
        doing: &str,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<T, ActuatorError> {
        let mut request = Request::new(method, path);
        if let Some(body) = body {
            request = request.with_json("application/json", body);
        }
        match self.connection.call(&request).await {
            Ok(answer) => Ok(answer),
            Err(error) => {
                let doing = format!("{doing} at {}", self.connection.url());
                Err(self.diagnose_airflow_2(error).await.while_doing(doing, next_step_for_status))
            }
        }
    }

    /// Sends a request that changes nothing, and repeats it after a rate limit or a brief failure.
    pub(crate) async fn read<T: DeserializeOwned>(&self, request: &Request) -> Result<T, RequestError> {
        match self.connection.read(request).await {
            Ok(answer) => Ok(answer),
            Err(error) => Err(self.diagnose_airflow_2(error).await),
        }
    }

    /// Reads all pages of the list at the path `list` into a map by `key`. The result has every entry that
    /// exists throughout the read. If the list changes meanwhile, the read adjusts instead of starting over,
    /// because a large fleet changes too often.
    pub(crate) async fn list<T: DeserializeOwned, K: Ord>(
        &self,
        list: &str,
        key: impl Fn(&T) -> K,
    ) -> Result<BTreeMap<K, T>, RequestError> {
        let mut all = BTreeMap::new();
        let mut offset = 0_usize;
        let mut previous_total = None;
        for _ in 0..MAX_PAGES {
            let Page { entries, total_entries: total } =
                self.read(&Request::get(page_path(list, offset))).await?;
            // The first page shows the server's page size, and so whether the list can be read to its end.
            let limit = entries.len() * MAX_PAGES;
            if previous_total.is_none() && !entries.is_empty() && total > limit {
                return Err(RequestError::TooManyEntries { count: total, limit });
            }
            let total_before = previous_total.replace(total).unwrap_or(total);
            let deleted = total_before.saturating_sub(total);
            if deleted > 0 {
                // Deletions have moved later entries into pages that were already read, so step back.
                offset = offset.saturating_sub(deleted);
                continue;
            }
            offset += entries.len();
            let count_before = all.len();
            all.extend(entries.into_iter().map(|entry| (key(&entry), entry)));
            let is_last_page = offset >= total;
            let has_new_entries = all.len() > count_before;
            match (has_new_entries, is_last_page) {
                (true, true) => return Ok(all),
                (true, false) => {}
                // The last page only repeats known entries, but none is missing.
                (false, true) if all.len() >= total => return Ok(all),
                // Insertions have pushed known entries into this page, so read on.
                (false, _) if total > total_before => {}
                // The page repeats known entries although the list has not grown, so its order has changed.
                (false, _) => return Err(RequestError::ListChanged),
            }
        }
        Err(RequestError::TooManyPages(MAX_PAGES))
    }

    /// Fails if Airflow is older than 3.3, whose metrics are needed to count runs, or if the login is
    /// refused.
    pub(crate) async fn check_counts_runs(&self) -> Result<(), RequestError> {
        match self.read::<AirflowVersion>(&Request::get("/api/v2/version")).await {
            Ok(version) => version.require(
                (3, 3),
                "the starter policy needs the run counts that Airflow exports since 3.3; upgrade Airflow, \
                 and run this command again",
            ),
            Err(error @ (RequestError::OldAirflow { .. } | RequestError::LoginRefused { .. })) => Err(error),
            // A proxy may hide the version.
            Err(_) => Ok(()),
        }
    }

    /// Returns an error about the version if `error` arose because the server is Airflow 2, and otherwise
    /// `error`.
    async fn diagnose_airflow_2(&self, error: RequestError) -> RequestError {
        // Airflow 2 answers a route of Airflow 3 with an error page instead of JSON.
        let is_unknown_route = matches!(
            error,
            RequestError::Refused {
                status: StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED,
                is_from_api: false,
                ..
            }
        );
        if !is_unknown_route || self.generation == Generation::Two {
            return error;
        }
        let anonymous =
            Connection::new(self.connection.transport().clone(), credentials(Login::Anonymous, None));
        // Only Airflow 2 has this route.
        if let Ok(version) = anonymous.call::<AirflowVersion>(&Request::get("/api/v1/version")).await
            && let Err(too_old) = version.require((3, 0), "this needs Airflow 3")
        {
            return too_old;
        }
        error
    }
}

/// Returns the credentials for a login. Without a `method`, a password is sent with each request.
fn credentials(login: Login, method: Option<LoginMethod>) -> Arc<dyn Credentials> {
    match (login, method) {
        (Login::Password { user, password }, Some(method)) => {
            Arc::new(PasswordCredentials::new(method, user, password))
        }
        (login, _) => Arc::new(StoredCredentials::new(login, None)),
    }
}

impl AirflowVersion {
    /// Returns whether this is known to be older than the given major and minor version.
    fn is_before(&self, oldest: (u32, u32)) -> bool {
        let mut numbers = self.version.split('.').map(str::parse::<u32>);
        let Some(Ok(major)) = numbers.next() else { return false };
        let Some(Ok(minor)) = numbers.next() else { return false };
        (major, minor) < oldest
    }

    /// Fails if this version is older than `oldest`, which is a major and a minor number. The error quotes
    /// `requirement`.
    fn require(&self, oldest: (u32, u32), requirement: &'static str) -> Result<(), RequestError> {
        if self.is_before(oldest) {
            return Err(RequestError::OldAirflow { version: self.to_string(), requirement });
        }
        Ok(())
    }
}

impl fmt::Display for AirflowVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&redacted_excerpt(self.version.clone(), []))
    }
}

/// Returns the path of the page of a list, such as [`DAG_LIST`], that starts at `offset`.
#[must_use]
pub fn page_path(list: &str, offset: usize) -> String {
    format!("{list}&limit={PAGE_SIZE}&offset={offset}")
}

/// Returns whether a DAG counts as paused. In Airflow 3.4, a person can also drain it: it starts no scheduled run, and
/// pauses once its runs have ended. A real pause would freeze those runs.
#[must_use]
pub fn counts_as_paused(is_paused: bool, scheduling_state: Option<&str>) -> bool {
    is_paused || scheduling_state == Some("draining")
}

#[cfg(test)]
mod tests;
