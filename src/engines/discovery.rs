//! Lists candidate targets in Airflow, Prefect, Dagster and Kubernetes through their public APIs. It is
//! read-only.
//!
//! Invariant: a listing is either complete or an error, because any missing item would be proposed for
//! removal.

mod kubernetes;
mod metrics;
mod scope;

pub use metrics::MetricsPoller;
pub use scope::DiscoveryScope;

use axum::http::{
    HeaderMap, HeaderValue, Method, StatusCode,
    header::{self, InvalidHeaderValue},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::{collections::BTreeMap, time::Duration};

use self::kubernetes::KubernetesSearch;
use crate::{
    Secret,
    airflow::{DAG_LIST, OldAirflow, POOL_LIST, check_counts_runs, check_version, page_path},
    http::message_excerpt,
    kubernetes::{KubeconfigError, KubernetesApi},
    sensitive_header,
};
use quorate_config::{DiscoveredState, EngineListing};
use quorate_documents::pattern::ObjectKind;
use quorate_runtime::http::client::{HttpClient, HttpError, ResponseLimits};

/// The limits on a response from an engine's API. They are generous because a page of Kubernetes Deployments
/// includes all their pod templates.
const REQUEST_LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(60), body_bytes: 64 * 1024 * 1024 };
/// The page limit, which guards against endless pagination. It allows far more targets than one cluster
/// supports.
const MAX_PAGES: usize = 1000;

const DAGSTER_POOLS_QUERY: &str = "{ instance { concurrencyLimits { concurrencyKey limit } } }";

type DiscoveredItems = BTreeMap<Vec<String>, DiscoveredState>;

/// An engine in which targets can be discovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum EngineKind {
    /// DAGs and pools of Airflow 3: airflow/dag/{dag_id}, airflow/pool/{pool}
    Airflow,
    /// Work pools of Prefect 3: prefect/work-pool/{work_pool}
    Prefect,
    /// Concurrency pools: dagster/pool/{pool}
    Dagster,
    /// Deployments and StatefulSets: kubernetes/deployment/{namespace}/{deployment},
    /// kubernetes/statefulset/{namespace}/{statefulset}
    Kubernetes,
}

impl EngineKind {
    /// Returns the URL below which requests go, given that or the server's own.
    #[must_use]
    pub fn api_url(self, url: &str) -> String {
        let url = url.trim_end_matches('/');
        let suffix = match self {
            // Prefect's own API URL setting already contains /api, optionally followed by a workspace path.
            Self::Prefect if !url.split('/').skip(3).any(|part| part == "api") => "/api",
            Self::Dagster if !url.ends_with("/graphql") => "/graphql",
            Self::Airflow | Self::Prefect | Self::Dagster | Self::Kubernetes => "",
        };
        format!("{url}{suffix}")
    }
}

impl From<ObjectKind> for EngineKind {
    fn from(objects: ObjectKind) -> Self {
        match objects {
            ObjectKind::AirflowDag | ObjectKind::AirflowPool => Self::Airflow,
            ObjectKind::PrefectWorkPool => Self::Prefect,
            ObjectKind::DagsterPool => Self::Dagster,
            ObjectKind::KubernetesDeployment | ObjectKind::KubernetesStatefulSet => Self::Kubernetes,
        }
    }
}

/// Returns whether discovery leaves an object out on purpose, because it is not quorate's to change.
#[must_use]
pub fn is_excluded(state: DiscoveredState) -> bool {
    matches!(state, DiscoveredState::Contested(_) | DiscoveredState::Unfit(kubernetes::IN_SYSTEM_NAMESPACE))
}

/// The reason why an engine's objects could not be listed completely.
#[derive(Debug, thiserror::Error)]
pub enum ListError {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error(transparent)]
    Kubeconfig(#[from] KubeconfigError),
    #[error(transparent)]
    Credential(#[from] InvalidHeaderValue),
    #[error("{address} returned {status}: {excerpt}")]
    Refused { address: String, status: StatusCode, excerpt: String },
    #[error(transparent)]
    OldAirflow(#[from] OldAirflow),
    #[error("the namespace {0:?} does not exist")]
    UnknownNamespace(String),
    #[error("the engine's list of resources changed while it was read; run the command again")]
    Changed,
    #[error("the engine's list of resources does not end after {MAX_PAGES} pages")]
    TooManyPages,
    #[error("unexpected response for this engine: {0:?} is missing or invalid")]
    Malformed(String),
}

impl ListError {
    /// Returns whether Kubernetes refused to list workloads for lack of permission.
    pub fn is_forbidden_workload_list(&self) -> bool {
        matches!(self, Self::Refused { status: StatusCode::FORBIDDEN, address, .. } if address.contains("/apis/apps/"))
    }
}

#[derive(Clone, Debug)]
pub struct EngineClient {
    engine: EngineKind,
    client: HttpClient,
    url: String,
    headers: HeaderMap,
    /// The secrets to redact from error messages.
    secrets: Vec<Secret>,
}

impl EngineClient {
    pub fn new(engine: EngineKind, client: HttpClient, url: &str) -> Self {
        let headers =
            HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        Self { engine, client, url: engine.api_url(url), headers, secrets: Vec::new() }
    }

    /// Creates a client with a Kubernetes cluster's current credentials, which it does not renew.
    pub async fn for_cluster(cluster: &KubernetesApi) -> Result<Self, ListError> {
        let (client, token) = cluster.credentials().await?;
        let mut api = Self::new(EngineKind::Kubernetes, client, cluster.server());
        if let Some(token) = token {
            api.log_in(None, token).await?;
        }
        Ok(api)
    }

    /// Sets the credentials for later requests. `secret` is the password if `user` is given, and a bearer
    /// token otherwise.
    pub async fn log_in(&mut self, user: Option<&str>, secret: Secret) -> Result<(), ListError> {
        self.secrets.push(secret.clone());
        let (scheme, credential) = match user {
            None => ("Bearer", secret.expose().to_owned()),
            Some(user) if self.engine == EngineKind::Airflow => {
                let login = json!({ "username": user, "password": secret.expose() });
                ("Bearer", deserialize_field(&self.call("/auth/token", Some(login)).await?, "/access_token")?)
            }
            Some(user) => ("Basic", STANDARD.encode(format!("{user}:{}", secret.expose()))),
        };
        self.headers.insert(header::AUTHORIZATION, sensitive_header(&format!("{scheme} {credential}"))?);
        if self.engine == EngineKind::Dagster && user.is_none() {
            // Dagster+ reads this header, and a proxy in front of a self-hosted Dagster reads the other.
            self.headers.insert("dagster-cloud-api-token", sensitive_header(&credential)?);
        }
        self.secrets.push(Secret::from_network(credential));
        Ok(())
    }

    /// Lists the objects of every kind that `scope` can include. What was left out for lack of permission is
    /// described in `warnings`.
    pub async fn list(
        &self,
        scope: &DiscoveryScope,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<EngineListing>, ListError> {
        let kinds = ObjectKind::ALL.iter().copied().filter(|kind| EngineKind::from(*kind) == self.engine);
        let kinds = Vec::from_iter(kinds.filter(|kind| scope.may_include_kind(kind.segment())));
        let mut search = KubernetesSearch::default();
        if self.engine == EngineKind::Kubernetes && !kinds.is_empty() {
            search = self.prepare_kubernetes_search(scope.namespace.as_deref(), warnings).await?;
        }
        let mut listings = Vec::new();
        for objects in kinds {
            let kind = objects.segment();
            let found = match objects {
                ObjectKind::AirflowDag => self.list_airflow_dags().await?,
                ObjectKind::AirflowPool => self.list_airflow_pools().await?,
                ObjectKind::PrefectWorkPool => self.list_prefect_work_pools().await?,
                ObjectKind::DagsterPool => self.list_dagster_pools().await?,
                ObjectKind::KubernetesDeployment | ObjectKind::KubernetesStatefulSet => match self
                    .list_kubernetes_workloads(kind, &search)
                    .await
                {
                    // Earlier releases needed only the permission for Deployments, which are listed first.
                    Err(ListError::Refused { status: StatusCode::FORBIDDEN, .. }) if !listings.is_empty() => {
                        warnings.push(format!("skipped {kind}s, because this account may not list them"));
                        continue;
                    }
                    listed => listed?,
                },
            };
            let prefix = format!("{}/{kind}", scope.prefix);
            listings.push(EngineListing {
                prefix,
                labels: objects.labels(),
                metric_label: objects.metric_label(),
                found,
            });
        }
        Ok(listings)
    }

    /// Fails if Airflow reports a version whose metrics do not count runs. A proxy may hide the version, which is no error.
    pub async fn check_airflow_counts_runs(&self) -> Result<(), ListError> {
        let answer = self.call("/api/v2/version", None).await.unwrap_or_default();
        Ok(check_counts_runs(answer["version"].as_str().unwrap_or_default())?)
    }

    async fn list_airflow_dags(&self) -> Result<DiscoveredItems, ListError> {
        let mut found = DiscoveredItems::new();
        for dag in self.list_airflow_resources(DAG_LIST, "/dags", "/dag_id").await? {
            let Some(state) = dag_state(&dag) else { continue };
            found.insert(vec![deserialize_field(&dag, "/dag_id")?], state);
        }
        Ok(found)
    }

    async fn list_airflow_pools(&self) -> Result<DiscoveredItems, ListError> {
        let pools = self.list_airflow_resources(POOL_LIST, "/pools", "/name").await?;
        Ok(exclude_shared_metrics(ObjectKind::AirflowPool, extract_pools(&pools, &["/name"], "/slots")?))
    }

    /// Returns every resource that exists while the pages are read. A large fleet changes too often to start over.
    async fn list_airflow_resources(
        &self,
        list: &str,
        entries: &str,
        key: &str,
    ) -> Result<Vec<Value>, ListError> {
        let mut all: BTreeMap<String, Value> = BTreeMap::new();
        let mut offset = 0_usize;
        let mut previous_total = None;
        for _ in 0..MAX_PAGES {
            let answer = self.call(&page_path(list, offset), None).await?;
            let total: usize = deserialize_field(&answer, "/total_entries")?;
            let page: Vec<Value> = deserialize_list(&answer, entries)?;
            let earlier = previous_total.replace(total).unwrap_or(total);
            if total < earlier {
                // Deletions have moved later entries into pages that were already read.
                offset = offset.saturating_sub(earlier - total);
                continue;
            }
            offset += page.len();
            let known = all.len();
            for entry in page {
                all.insert(deserialize_field(&entry, key)?, entry);
            }
            if offset >= total && (all.len() >= total || all.len() > known) {
                return Ok(all.into_values().collect());
            }
            if all.len() == known && total == earlier {
                return Err(ListError::Changed);
            }
        }
        Err(ListError::TooManyPages)
    }

    async fn list_prefect_work_pools(&self) -> Result<DiscoveredItems, ListError> {
        let total: usize = deserialize_field(&self.call("/work_pools/count", Some(json!({}))).await?, "")?;
        let all = self.list_prefect_items("/work_pools/filter").await?;
        if all.len() == total {
            extract_pools(&all, &["/name"], "/concurrency_limit")
        } else {
            Err(ListError::Changed)
        }
    }

    async fn list_prefect_items(&self, path: &str) -> Result<Vec<Value>, ListError> {
        let mut all = Vec::new();
        for _ in 0..MAX_PAGES {
            let page: Vec<Value> =
                deserialize_list(&self.call(path, Some(json!({ "offset": all.len() }))).await?, "")?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
        Err(ListError::TooManyPages)
    }

    async fn list_dagster_pools(&self) -> Result<DiscoveredItems, ListError> {
        let answer = self.call("", Some(json!({ "query": DAGSTER_POOLS_QUERY }))).await?;
        let pools: Vec<Value> = deserialize_list(&answer, "/data/instance/concurrencyLimits")?;
        extract_pools(&pools, &["/concurrencyKey"], "/limit")
    }

    /// Sends a GET request to `path`, or a POST if there is a body, and returns the JSON response.
    async fn call(&self, path: &str, body: Option<Value>) -> Result<Value, ListError> {
        let address = format!("{}{path}", self.url);
        let (method, body) =
            body.map_or((Method::GET, String::new()), |body| (Method::POST, body.to_string()));
        let answer =
            self.client.send(method, &address, self.headers.clone(), body.into(), REQUEST_LIMITS).await?;
        if self.engine == EngineKind::Airflow {
            check_version(&self.client, &self.url, self.headers.clone(), &answer, REQUEST_LIMITS).await?;
        }
        match serde_json::from_slice::<Value>(&answer.body) {
            // GraphQL can return status 200 with errors and partial data.
            Ok(value) if answer.status.is_success() && value["errors"][0].is_null() => Ok(value),
            Ok(_) | Err(_) => {
                let excerpt = message_excerpt(&answer, &self.secrets);
                Err(ListError::Refused { address, status: answer.status, excerpt })
            }
        }
    }
}

/// Returns the state of an Airflow DAG, or `None` if its file no longer exists.
fn dag_state(dag: &Value) -> Option<DiscoveredState> {
    // Airflow calls a DAG stale when its file is gone, but also while that file has an error.
    Some(match ["is_stale", "has_import_errors", "is_paused"].map(|flag| dag[flag].as_bool()) {
        [Some(true), Some(false), _] => return None,
        [Some(true), Some(true), _] => {
            DiscoveredState::Unfit("not added, because Airflow cannot import the DAG's file")
        }
        [Some(false), _, Some(true)] => DiscoveredState::Paused,
        [Some(false), _, Some(false)] => DiscoveredState::Running,
        _ => DiscoveredState::Unfit("not added, because Airflow does not report its state"),
    })
}

fn deserialize_field<T: DeserializeOwned>(value: &Value, pointer: &str) -> Result<T, ListError> {
    let found = value.pointer(pointer).and_then(|found| T::deserialize(found).ok());
    found.ok_or_else(|| ListError::Malformed(pointer.to_owned()))
}

/// Like [`deserialize_field`], but accepts `null` for an empty list.
fn deserialize_list<T: DeserializeOwned>(value: &Value, pointer: &str) -> Result<Vec<T>, ListError> {
    deserialize_field(value, pointer).map(Option::unwrap_or_default)
}

fn extract_labels(item: &Value, pointers: &[&str]) -> Result<Vec<String>, ListError> {
    pointers.iter().map(|pointer| deserialize_field(item, pointer)).collect()
}

/// Marks the objects that have the same name in the engine's metrics, because each would be sized by the other's load.
fn exclude_shared_metrics(objects: ObjectKind, mut found: DiscoveredItems) -> DiscoveredItems {
    let Some(label) = objects.metric_label() else { return found };
    let mut by_label = BTreeMap::<_, Vec<_>>::new();
    for (name, state) in &mut found {
        by_label.entry((label.value)(&name.concat())).or_default().push(state);
    }
    for state in by_label.into_values().filter(|states| states.len() > 1).flatten() {
        *state = DiscoveredState::Unfit(
            "not added, because another pool has the same name in metrics; rename one",
        );
    }
    found
}

/// Extracts each pool's labels and slot count at the given JSON pointers. Engines use -1 or null for an
/// unlimited pool.
fn extract_pools(items: &[Value], labels: &[&str], slots: &str) -> Result<DiscoveredItems, ListError> {
    let mut found = DiscoveredItems::new();
    for item in items {
        let values = extract_labels(item, labels)?;
        let size = item.pointer(slots);
        let is_unlimited =
            size.is_some_and(|size| size.is_null() || size.as_i64().is_some_and(i64::is_negative));
        let state = match size.and_then(Value::as_u64).and_then(|size| u32::try_from(size).ok()) {
            Some(size) => DiscoveredState::Slots(size),
            None if is_unlimited => DiscoveredState::Unfit(
                "not added, because it has no limit; set a concurrency limit for it in the engine",
            ),
            None => DiscoveredState::Unfit(
                "not added, because its size is missing or not a whole number up to 4294967295",
            ),
        };
        if found.insert(values, state).is_some() {
            return Err(ListError::Changed);
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{ObjectKind, dag_state, exclude_shared_metrics, extract_pools};
    use quorate_config::{DiscoveredState, DiscoveryProposal, EngineListing, MetricLabel, PolicyFile};
    use quorate_documents::{observation::AttributeValue, policy::Policy};
    use quorate_runtime::config_file::ConfigText;

    const POLICY_TEMPLATE: &str = include_str!("../../examples/policies/fleet-pools.toml");

    fn discover(text: &str, pools: &[&str], metric_label: Option<MetricLabel>) -> DiscoveryProposal {
        let found = pools.iter().map(|pool| (vec![(*pool).to_owned()], DiscoveredState::Slots(2))).collect();
        let listing =
            EngineListing { prefix: "airflow/pool".to_owned(), labels: &["pool"], metric_label, found };
        listing
            .propose_target_changes(ConfigText { file: "policy.toml", text }, |_| true, "")
            .expect("the file is valid")
    }

    /// Returns the `pool_name` that each instance of the template selects.
    fn selected_pools(text: &str) -> Vec<AttributeValue> {
        let file = PolicyFile::parse("policy.toml", text).expect(text);
        let pool = |policy: &Policy| {
            let (_, value) = policy.indicator.selector.attributes.iter().next().expect("it selects a pool");
            value.clone()
        };
        file.policies().iter().map(pool).collect()
    }

    #[test]
    fn null_is_an_empty_list_but_a_missing_list_is_an_error() {
        let list = |page| super::deserialize_list::<u32>(&page, "/items").ok();
        assert_eq!(list(json!({ "items": null })), Some(Vec::new()));
        assert_eq!(list(json!({})), None);
    }

    #[test]
    fn a_template_selects_a_discovered_pool_by_its_name_in_the_metrics() {
        let long = "x".repeat(200);
        let rows = [
            ("extract-1.a_b", "extract-1.a_b", false),
            ("nightly etl", "nightly_etl", true),
            ("team/etl:1", "team_etl_1", true),
            ("größe", "gr__e", true),
            (long.as_str(), long.as_str(), true),
        ];
        for (pool, in_metrics, needs_label) in rows {
            let text = discover(POLICY_TEMPLATE, &[pool], ObjectKind::AirflowPool.metric_label()).text;
            assert_eq!(selected_pools(&text), [AttributeValue::Text(in_metrics.to_owned())], "{text}");
            assert_eq!(text.contains("labels = "), needs_label, "{text}");
            let again = discover(&text, &[pool], ObjectKind::AirflowPool.metric_label());
            assert_eq!((again.unchanged, again.passed_over.len(), again.text), (1, 0, text));
        }
    }

    #[test]
    fn targets_without_a_pool_name_label_keep_working_and_a_missing_required_label_is_reported() {
        let pools = ["extract", "nightly etl"];
        let text = discover(POLICY_TEMPLATE, &pools, None).text;
        assert_eq!(selected_pools(&text)[0], AttributeValue::Text("extract".to_owned()));

        let again = discover(&text, &pools, ObjectKind::AirflowPool.metric_label());
        let reported: Vec<_> = again.passed_over.values().flatten().collect();
        assert_eq!(reported.len(), 1, "{reported:?}");
        assert!(reported[0].as_str().starts_with("airflow/pool/nightly_etl-"), "{reported:?}");
        assert_eq!((again.unchanged, &again.text), (2, &text));
    }

    #[test]
    fn pools_with_the_same_name_in_metrics_are_not_added() {
        let pools = ["a b", "a_b", "c d", "数据", "报表"]
            .map(|name| (vec![name.to_owned()], DiscoveredState::Slots(2)));
        let mut found = exclude_shared_metrics(ObjectKind::AirflowPool, pools.into());
        found.retain(|_, state| matches!(state, DiscoveredState::Slots(_)));
        assert_eq!(Vec::from_iter(found.into_keys().flatten()), ["c d"]);
    }

    #[test]
    fn a_resource_with_an_unusable_value_is_still_listed_so_its_target_is_kept() {
        for size in [json!({}), json!({"slots": "many"}), json!({"slots": 1.5}), json!({"slots": u64::MAX})] {
            let items = [json!({"name": "bad", "spec": size}), json!({"name": "good", "spec": {"slots": 2}})];
            let found = Vec::from_iter(
                extract_pools(&items, &["/name"], "/spec/slots").expect("the list is whole").into_values(),
            );
            assert!(matches!(found[..], [DiscoveredState::Unfit(_), DiscoveredState::Slots(2)]), "{found:?}");
        }
        assert!(matches!(
            dag_state(&json!({"is_stale": false, "is_paused": null})),
            Some(DiscoveredState::Unfit(_))
        ));
    }
}
