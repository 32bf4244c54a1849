//! Lists what can be a target in Airflow, Prefect, Dagster and Kubernetes, by their public APIs. It only reads.
//!
//! Invariant: a listing is whole or there is none, because what it lacks would be proposed for removal.

use anyhow::{Context as _, bail, ensure};
use axum::http::{HeaderMap, HeaderValue, Method, header};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::{collections::BTreeMap, time::Duration};

use quorate_agent::actuator::{Secret, percent_encoded, said};
use quorate_config::{Found, Listing};
use quorate_runtime::http::client::{Bounds, HttpClient};

/// A page of Deployments has all their pod templates.
const BOUNDS: Bounds = Bounds { timeout: Duration::from_secs(60), body_bytes: 64 * 1024 * 1024 };
/// The most that Airflow gives at once by default.
const PAGE: usize = 100;
/// Far more than one cluster carries: an engine that goes on beyond it would never end.
const MAX_PAGES: usize = 1000;

const CHANGED: &str = "the list changed while it was read; run the command again";
const DAGSTER_POOLS: &str = "{ instance { concurrencyLimits { concurrencyKey limit } } }";

type Things = BTreeMap<Vec<String>, Found>;

/// Where targets come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub(super) enum Engine {
    /// DAGs and pools of Airflow 3: airflow/dag/{dag_id}, airflow/pool/{pool}
    Airflow,
    /// Work pools of Prefect 3: prefect/work-pool/{work_pool}
    Prefect,
    /// Concurrency pools: dagster/pool/{pool}
    Dagster,
    /// Deployments: kubernetes/deployment/{namespace}/{deployment}
    Kubernetes,
}

/// An engine's API.
pub(super) struct Api {
    engine: Engine,
    client: HttpClient,
    url: String,
    headers: HeaderMap,
    /// What an error must not repeat.
    secrets: Vec<Secret>,
}

impl Api {
    pub(super) fn new(engine: Engine, client: HttpClient, url: &str) -> Self {
        let headers =
            HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        Self { engine, client, url: url.trim_end_matches('/').to_owned(), headers, secrets: Vec::new() }
    }

    /// From now on it sends this token, or what this user's password gives.
    pub(super) async fn log_in(&mut self, user: Option<&str>, secret: Secret) -> anyhow::Result<()> {
        self.secrets.push(secret.clone());
        let (scheme, credential) = match user {
            None => ("Bearer", secret.expose().to_owned()),
            Some(user) if self.engine == Engine::Airflow => {
                let login = json!({ "username": user, "password": secret.expose() });
                ("Bearer", field(&self.call("/auth/token", Some(login)).await?, "/access_token")?)
            }
            Some(user) => ("Basic", STANDARD.encode(format!("{user}:{}", secret.expose()))),
        };
        let mut value = HeaderValue::from_str(&format!("{scheme} {credential}"))?;
        value.set_sensitive(true);
        self.headers.insert(header::AUTHORIZATION, value);
        self.secrets.push(Secret::received(credential));
        Ok(())
    }

    /// Everything of the kinds whose names `may_match`, below this prefix.
    pub(super) async fn list(
        &self,
        prefix: &str,
        namespace: Option<&str>,
        may_match: impl Fn(&str) -> bool,
    ) -> anyhow::Result<Vec<Listing>> {
        let kinds: &[(&str, &'static [&str])] = match self.engine {
            Engine::Airflow => &[("dag", &["dag_id"]), ("pool", &["pool"])],
            Engine::Prefect => &[("work-pool", &["work_pool"])],
            Engine::Dagster => &[("pool", &["pool"])],
            Engine::Kubernetes => &[("deployment", &["namespace", "deployment"])],
        };
        let mut listings = Vec::new();
        for (kind, labels) in kinds.iter().filter(|(kind, _)| may_match(&format!("{prefix}/{kind}/"))) {
            let found = match self.engine {
                Engine::Airflow if *kind == "dag" => self.dags().await?,
                Engine::Airflow => pools(&self.airflow("pools", "order_by=id").await?, &["/name"], "/slots")?,
                Engine::Prefect => pools(&self.prefect().await?, &["/name"], "/concurrency_limit")?,
                Engine::Dagster => pools(&self.dagster().await?, &["/concurrencyKey"], "/limit")?,
                Engine::Kubernetes => self.deployments(namespace).await?,
            };
            listings.push(Listing { prefix: format!("{prefix}/{kind}"), labels, found });
        }
        Ok(listings)
    }

    async fn dags(&self) -> anyhow::Result<Things> {
        let mut found = Things::new();
        // Airflow calls a DAG stale when its file is gone, but also while that file has an error.
        for dag in self.airflow("dags", "order_by=dag_id&exclude_stale=false").await? {
            let state = match (
                field(&dag, "/is_stale")?,
                field(&dag, "/has_import_errors")?,
                field(&dag, "/is_paused")?,
            ) {
                (true, false, _) => continue,
                (true, true, _) => Found::Unfit("not added, because Airflow cannot import its file"),
                (false, _, true) => Found::Paused,
                (false, _, false) => Found::Running,
            };
            ensure!(found.insert(vec![field(&dag, "/dag_id")?], state).is_none(), CHANGED);
        }
        Ok(found)
    }

    async fn airflow(&self, what: &str, query: &str) -> anyhow::Result<Vec<Value>> {
        let (mut all, mut first_total) = (Vec::new(), None);
        for _ in 0..MAX_PAGES {
            let answer =
                self.call(&format!("/api/v2/{what}?{query}&limit={PAGE}&offset={}", all.len()), None).await?;
            let (total, page): (usize, Vec<Value>) =
                (field(&answer, "/total_entries")?, field(&answer, &format!("/{what}"))?);
            ensure!(*first_total.get_or_insert(total) == total && (total == 0 || !page.is_empty()), CHANGED);
            all.extend(page);
            if all.len() >= total {
                return Ok(all);
            }
        }
        Err(endless())
    }

    async fn prefect(&self) -> anyhow::Result<Vec<Value>> {
        // Prefect's own setting for its address ends in /api, or goes on from there to a workspace.
        let api = if self.url.split('/').skip(3).any(|part| part == "api") { "" } else { "/api" };
        let mut all = Vec::new();
        let total: usize = field(&self.call(&format!("{api}/work_pools/count"), Some(json!({}))).await?, "")?;
        for _ in 0..MAX_PAGES {
            let page =
                self.call(&format!("{api}/work_pools/filter"), Some(json!({ "offset": all.len() }))).await?;
            let page: Vec<Value> = field(&page, "")?;
            if page.is_empty() {
                ensure!(all.len() == total, CHANGED);
                return Ok(all);
            }
            all.extend(page);
        }
        Err(endless())
    }

    async fn dagster(&self) -> anyhow::Result<Vec<Value>> {
        let path = if self.url.ends_with("/graphql") { "" } else { "/graphql" };
        let answer = self.call(path, Some(json!({ "query": DAGSTER_POOLS }))).await?;
        field(&answer, "/data/instance/concurrencyLimits")
    }

    async fn deployments(&self, namespace: Option<&str>) -> anyhow::Result<Things> {
        let within =
            namespace.map_or_else(String::new, |name| format!("/namespaces/{}", percent_encoded(name)));
        let (mut found, mut next) = (Things::new(), String::new());
        for _ in 0..MAX_PAGES {
            let page = self
                .call(&format!("/apis/apps/v1{within}/deployments?limit={PAGE}&continue={next}"), None)
                .await?;
            let items: Vec<Value> = field(&page, "/items")?;
            found.extend(pools(&items, &["/metadata/namespace", "/metadata/name"], "/spec/replicas")?);
            next = percent_encoded(page["metadata"]["continue"].as_str().unwrap_or_default());
            if next.is_empty() {
                return Ok(found);
            }
        }
        Err(endless())
    }

    /// Gets a path, or posts a body to it.
    async fn call(&self, path: &str, body: Option<Value>) -> anyhow::Result<Value> {
        let address = format!("{}{path}", self.url);
        let (method, body) =
            body.map_or((Method::GET, String::new()), |body| (Method::POST, body.to_string()));
        let answer = self.client.send(method, &address, self.headers.clone(), body.into(), BOUNDS).await?;
        match serde_json::from_slice::<Value>(&answer.body) {
            // GraphQL answers 200 with errors and a part of the data.
            Ok(value) if answer.status.is_success() && value["errors"][0].is_null() => Ok(value),
            Ok(_) | Err(_) => {
                bail!("{address} answers {}: {}", answer.status, said(&answer, self.secrets.iter()))
            }
        }
    }
}

fn endless() -> anyhow::Error {
    anyhow::anyhow!("the list does not end after {MAX_PAGES} pages")
}

/// The value at a JSON pointer.
fn field<T: DeserializeOwned>(value: &Value, pointer: &str) -> anyhow::Result<T> {
    let found = value.pointer(pointer).and_then(|found| T::deserialize(found).ok());
    found.with_context(|| format!("the answer is not this engine's: it has no usable {pointer:?}"))
}

/// Pools, with their labels and their slots at these pointers. Engines write -1 or null for no limit.
fn pools(items: &[Value], labels: &[&str], slots: &str) -> anyhow::Result<Things> {
    let mut found = Things::new();
    for item in items {
        let values = labels.iter().map(|label| field(item, label)).collect::<Result<_, _>>()?;
        let slots = field::<Option<i64>>(item, slots)?.and_then(|slots| u32::try_from(slots).ok());
        let state = slots
            .map_or(Found::Unfit("not added, because it has no limit; set one in the engine"), Found::Slots);
        ensure!(found.insert(values, state).is_none(), CHANGED);
    }
    Ok(found)
}
