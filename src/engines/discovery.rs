//! Lists candidate targets in Airflow, Prefect, Dagster and Kubernetes through their public APIs. It is
//! read-only.
//!
//! Invariant: a listing is either complete or an error, because any missing item would be proposed for
//! removal.

mod kubernetes;
mod metrics;
mod permission;
mod scope;

pub use metrics::{MetricsPoller, Poll};
pub(crate) use metrics::{TagLimits, limits_runs, needs_pool};
pub use permission::Permission;
pub use scope::DiscoveryScope;

use axum::http::{HeaderName, StatusCode};
use serde::{
    Deserialize, Serialize,
    de::{DeserializeOwned, IgnoredAny},
};
use serde_json::Value;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

use self::kubernetes::KubernetesSearch;
use crate::{
    Endpoint, Login, RequestError,
    airflow::{AirflowApi, DAG_LIST, POOL_LIST},
    connection::{Connection, Credentials, Reply, Request, StoredCredentials, Transport},
    http::MAX_PAGES,
    kubernetes::KubernetesApi,
    prefect::PrefectCredentials,
};
use quorate_config::{DiscoveredState, EngineListing};
use quorate_documents::pattern::{MetricLabel, ObjectKind};
use quorate_runtime::http::client::ResponseLimits;

/// The limits on a response from an engine's API. They are generous because a page of Kubernetes Deployments
/// includes all their pod templates.
const REQUEST_LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(60), body_bytes: 64 * 1024 * 1024 };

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
    /// Returns the base URL of the engine's API. `url` may be that already, or the server's root.
    #[must_use]
    pub fn api_url(self, url: &str) -> String {
        let url = url.trim_end_matches('/');
        // Skip `https:`, the empty text between the two slashes, and the host.
        let has_api_segment = url.split('/').skip(3).any(|segment| segment == "api");
        let suffix = match self {
            // Prefect's own API URL setting already contains /api, optionally followed by a workspace path.
            Self::Prefect if !has_api_segment => "/api",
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
    Request(#[from] RequestError),
    #[error("the namespace {0:?} does not exist")]
    UnknownNamespace(String),
    #[error("unexpected response for this engine: {0:?} is missing or invalid")]
    Malformed(String),
}

impl ListError {
    /// Returns whether Kubernetes refused to list workloads for lack of permission.
    pub fn is_forbidden_workload_list(&self) -> bool {
        matches!(
            self,
            Self::Request(RequestError::Refused { status: StatusCode::FORBIDDEN, address, .. })
                if address.contains("/apis/apps/")
        )
    }
}

/// A view of an engine's connection for listing its objects. Clones share the connection.
#[derive(Clone, Debug)]
pub struct EngineClient {
    engine: EngineKind,
    pub(crate) connection: Connection,
}

#[derive(Deserialize)]
struct ListedDag {
    dag_id: String,
    is_stale: Option<bool>,
    has_import_errors: Option<bool>,
    is_paused: Option<bool>,
}

/// A pool of Airflow, a work pool of Prefect or a concurrency limit of Dagster.
#[derive(Deserialize)]
struct ListedPool {
    #[serde(alias = "concurrencyKey")]
    name: String,
    #[serde(alias = "concurrency_limit", alias = "limit", default)]
    slots: Size,
}

/// The size of a pool or workload. An unusable one must not fail the list, because its target would be removed.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(untagged)]
enum Size {
    /// Engines use -1 or null for an unlimited pool.
    Reported(Option<i64>),
    Unusable(IgnoredAny),
}

#[derive(Deserialize)]
struct GraphQlResponse<T> {
    data: Option<T>,
    #[serde(default, deserialize_with = "quorate_types::null_as_empty")]
    errors: Vec<IgnoredAny>,
}

impl EngineClient {
    /// Creates a connection to an engine. It sends no request.
    #[must_use]
    pub fn open(engine: EngineKind, endpoint: Endpoint, login: Login) -> Self {
        let endpoint = Endpoint { url: engine.api_url(&endpoint.url), ..endpoint };
        let credentials: Arc<dyn Credentials> = match engine {
            EngineKind::Airflow => {
                return Self::for_airflow(&AirflowApi::new(endpoint, login, REQUEST_LIMITS.timeout));
            }
            EngineKind::Prefect => Arc::new(PrefectCredentials::new(login)),
            // Dagster+ reads this header, and a proxy in front of a self-hosted Dagster reads the usual one.
            EngineKind::Dagster => Arc::new(StoredCredentials::new(
                login,
                Some(HeaderName::from_static("dagster-cloud-api-token")),
            )),
            EngineKind::Kubernetes => Arc::new(StoredCredentials::new(login, None)),
        };
        Self { engine, connection: Connection::new(Transport::new(endpoint, REQUEST_LIMITS), credentials) }
    }

    #[must_use]
    pub fn for_airflow(airflow: &AirflowApi) -> Self {
        Self { engine: EngineKind::Airflow, connection: airflow.connection.with_limits(REQUEST_LIMITS) }
    }

    #[must_use]
    pub fn for_cluster(cluster: &KubernetesApi) -> Self {
        Self { engine: EngineKind::Kubernetes, connection: cluster.connection.with_limits(REQUEST_LIMITS) }
    }

    #[must_use]
    pub const fn engine(&self) -> EngineKind {
        self.engine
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
        for object_kind in kinds {
            let kind = object_kind.segment();
            let found = match object_kind {
                ObjectKind::AirflowDag => self.list_airflow_dags().await?,
                ObjectKind::AirflowPool => self.list_airflow_pools().await?,
                ObjectKind::PrefectWorkPool => self.list_prefect_work_pools().await?,
                ObjectKind::DagsterPool => self.list_dagster_pools().await?,
                ObjectKind::KubernetesDeployment | ObjectKind::KubernetesStatefulSet => {
                    match self.list_kubernetes_workloads(kind, &search).await {
                        // Earlier releases needed only the permission for Deployments, which are listed first.
                        Err(error) if error.is_forbidden_workload_list() && !listings.is_empty() => {
                            warnings.push(format!("skipped {kind}s, because this account may not list them"));
                            continue;
                        }
                        listed => listed?,
                    }
                }
            };
            let prefix = format!("{}/{kind}", scope.prefix);
            listings.push(EngineListing {
                prefix,
                labels: object_kind.labels(),
                metric_label: object_kind.metric_label(),
                found,
            });
        }
        Ok(listings)
    }

    /// Fails if Airflow reports a version whose metrics do not count runs. A proxy may hide the version, which is no error.
    pub async fn check_airflow_counts_runs(&self) -> Result<(), ListError> {
        Ok(self.airflow().check_counts_runs().await?)
    }

    fn airflow(&self) -> AirflowApi {
        AirflowApi::over(self.connection.clone())
    }

    async fn list_airflow_dags(&self) -> Result<DiscoveredItems, ListError> {
        let dags = self.airflow().list(DAG_LIST, |dag: &ListedDag| dag.dag_id.clone()).await?;
        Ok(dags.into_iter().filter_map(|(id, dag)| Some((vec![id], dag_state(&dag)?))).collect())
    }

    async fn list_airflow_pools(&self) -> Result<DiscoveredItems, ListError> {
        let pools = self.airflow().list(POOL_LIST, |pool: &ListedPool| pool.name.clone()).await?;
        Ok(index_pools(pools.into_values()))
    }

    /// Lists all work pools. Paging can skip one while the list changes, so their number is checked against a
    /// count.
    async fn list_prefect_work_pools(&self) -> Result<DiscoveredItems, ListError> {
        #[derive(Serialize)]
        struct NoFilter {}

        let total: usize = self.connection.read(&Request::post("/work_pools/count", &NoFilter {})).await?;
        let pools = index_pools(self.list_prefect_items("/work_pools/filter").await?);
        if pools.len() == total { Ok(pools) } else { Err(RequestError::ListChanged.into()) }
    }

    /// Reads all pages of one of Prefect's lists. It names no limit, because a server refuses one above its own.
    /// It does not wait after a rate limit, because a poller calls it for each pool.
    async fn list_prefect_items<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>, ListError> {
        #[derive(Serialize)]
        struct PageStart {
            offset: usize,
        }

        let mut all = Vec::new();
        for _ in 0..MAX_PAGES {
            let request = Request::post(path, &PageStart { offset: all.len() });
            let page: Vec<T> = self.connection.call::<Option<_>>(&request).await?.unwrap_or_default();
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
        Err(RequestError::TooManyPages(MAX_PAGES).into())
    }

    async fn list_dagster_pools(&self) -> Result<DiscoveredItems, ListError> {
        #[derive(Serialize)]
        struct Query {
            query: &'static str,
        }
        #[derive(Deserialize)]
        struct Data {
            instance: Instance,
        }
        #[derive(Deserialize)]
        struct Instance {
            #[serde(rename = "concurrencyLimits", deserialize_with = "quorate_types::null_as_empty")]
            pools: Vec<ListedPool>,
        }

        let reply =
            self.connection.read_reply(&Request::post("", &Query { query: DAGSTER_POOLS_QUERY })).await?;
        let response: GraphQlResponse<Data> = without_graphql_errors(reply)?.parse()?;
        let data = response.data.ok_or_else(|| ListError::Malformed("data".to_owned()))?;
        Ok(index_pools(data.instance.pools))
    }

    /// Sends a poller's GET request to `path`, or a POST if there is a body. The next poll repeats one that fails.
    async fn call(&self, path: &str, body: Option<Value>) -> Result<Value, ListError> {
        let request = body.map_or_else(|| Request::get(path), |body| Request::post(path, &body));
        Ok(without_graphql_errors(self.connection.send(&request).await?)?.parse()?)
    }
}

/// Turns a response with GraphQL errors, which come with status 200 and partial data, into an error.
pub(crate) fn without_graphql_errors(reply: Reply) -> Result<Reply, RequestError> {
    // Serde would also read a JSON array as this struct, and Prefect's lists are arrays.
    let is_object = reply.body().trim_ascii_start().starts_with(b"{");
    match serde_json::from_slice::<GraphQlResponse<IgnoredAny>>(reply.body()) {
        Ok(response) if is_object && !response.errors.is_empty() => Err(reply.into_refusal()),
        Ok(_) | Err(_) => Ok(reply),
    }
}

/// Returns the state of an Airflow DAG, or `None` if its file no longer exists.
fn dag_state(dag: &ListedDag) -> Option<DiscoveredState> {
    // Airflow calls a DAG stale when its file is gone, but also while that file has an error.
    match dag {
        ListedDag { is_stale: Some(true), has_import_errors: Some(false), .. } => None,
        ListedDag { is_stale: Some(true), has_import_errors: Some(true), .. } => {
            Some(DiscoveredState::Unfit("not added, because Airflow cannot import the DAG's file"))
        }
        ListedDag { is_stale: Some(false), is_paused: Some(true), .. } => Some(DiscoveredState::Paused),
        ListedDag { is_stale: Some(false), is_paused: Some(false), .. } => Some(DiscoveredState::Running),
        _ => Some(DiscoveredState::Unfit("not added, because Airflow does not report its state")),
    }
}

fn deserialize_field<T: DeserializeOwned>(value: &Value, pointer: &str) -> Result<T, ListError> {
    let found = value.pointer(pointer).and_then(|found| T::deserialize(found).ok());
    found.ok_or_else(|| ListError::Malformed(pointer.to_owned()))
}

/// Like [`deserialize_field`], but accepts `null` for an empty list.
fn deserialize_list<T: DeserializeOwned>(value: &Value, pointer: &str) -> Result<Vec<T>, ListError> {
    deserialize_field(value, pointer).map(Option::unwrap_or_default)
}

/// Marks objects as unfit if their names become equal in the metrics that the engine pushes. A policy that reads those
/// would size each by the other's load.
pub fn exclude_shared_metrics(label: MetricLabel, found: &mut DiscoveredItems) {
    let mut states_by_metric_name = BTreeMap::<_, Vec<_>>::new();
    for (name_parts, state) in found {
        let name_in_metrics = (label.value)(&name_parts.concat());
        states_by_metric_name.entry(name_in_metrics).or_default().push(state);
    }
    let colliding = states_by_metric_name.into_values().filter(|states| states.len() > 1);
    for state in colliding.flatten() {
        *state = DiscoveredState::Unfit(
            "not added, because another pool has the same name in metrics; rename one",
        );
    }
}

fn index_pools(pools: impl IntoIterator<Item = ListedPool>) -> DiscoveredItems {
    pools.into_iter().map(|pool| (vec![pool.name], pool.slots.into())).collect()
}

impl Default for Size {
    fn default() -> Self {
        Self::Unusable(IgnoredAny)
    }
}

impl From<Size> for DiscoveredState {
    fn from(size: Size) -> Self {
        let unusable =
            Self::Unfit("not added, because its size is missing or not a whole number up to 4294967295");
        match size {
            // Engines report an unlimited size as null or as a negative number.
            Size::Reported(None | Some(..0)) => Self::Unfit(
                "not added, because it has no limit; set a concurrency limit for it in the engine",
            ),
            Size::Reported(Some(size)) => u32::try_from(size).map_or(unusable, Self::Slots),
            Size::Unusable(_) => unusable,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{ObjectKind, dag_state, exclude_shared_metrics, index_pools};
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
        let mut found = super::DiscoveredItems::from(pools);
        exclude_shared_metrics(ObjectKind::AirflowPool.metric_label().expect("pools have one"), &mut found);
        found.retain(|_, state| matches!(state, DiscoveredState::Slots(_)));
        assert_eq!(Vec::from_iter(found.into_keys().flatten()), ["c d"]);
    }

    #[test]
    fn a_resource_with_an_unusable_value_is_still_listed_so_its_target_is_kept() {
        for mut pool in
            [json!({}), json!({"slots": "many"}), json!({"slots": 1.5}), json!({"slots": u64::MAX})]
        {
            pool["name"] = "bad".into();
            let pools: Vec<_> =
                serde_json::from_value(json!([pool, {"name": "good", "slots": 2}])).expect("it is a list");
            let found = Vec::from_iter(index_pools(pools).into_values());
            assert!(matches!(found[..], [DiscoveredState::Unfit(_), DiscoveredState::Slots(2)]), "{found:?}");
        }
        let dag = json!({"dag_id": "etl", "is_stale": false, "is_paused": null});
        assert!(matches!(
            dag_state(&serde_json::from_value(dag).expect("it is a DAG")),
            Some(DiscoveredState::Unfit(_))
        ));
    }
}
