//! Lists Kubernetes workloads, and marks those that should not become targets.
//!
//! Invariant: a skipped workload is still listed, so that an existing target is not removed.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use serde::{
    Deserialize,
    de::{DeserializeOwned, IgnoredAny},
};

use super::{DiscoveredItems, EngineClient, ListError, Size};
use crate::{RequestError, connection::Request, http::MAX_PAGES, percent_encode_value};
use quorate_api::routes;
use quorate_config::DiscoveredState;
use quorate_types::null_as_empty;

/// The number of objects per page.
const PAGE_SIZE: usize = 100;

pub(super) const IN_SYSTEM_NAMESPACE: &str =
    "not added, because it is in a system namespace; to add it, pass --namespace";
const SCALED_BY_HPA: &str = "unsuitable as a target, because a HorizontalPodAutoscaler scales it and would undo the plans; \
     delete the autoscaler to let quorate scale it";
const OWNED_BY_CONTROLLER: &str = "unsuitable as a target, because a controller owns it and would undo the plans; \
     scale the owning object instead";
const SCALED_BY_KEDA: &str = "unsuitable as a target, because KEDA scales it and would undo the plans; let KEDA read the \
     size from the agent (docs/kubernetes.md)";

/// The part of a cluster that is searched, and the autoscalers in it.
#[derive(Default)]
pub(super) struct KubernetesSearch {
    /// The path segments that select one namespace. It is empty for all namespaces.
    within: String,
    /// The note for each workload that has an autoscaler, by lowercase kind, namespace and name.
    autoscaled: BTreeMap<[String; 3], &'static str>,
}

#[derive(Deserialize)]
#[serde(bound = "T: DeserializeOwned + Default")]
struct ListPage<T> {
    #[serde(deserialize_with = "null_as_empty")]
    items: Vec<Object<T>>,
    #[serde(default)]
    metadata: ListMetadata,
}

#[derive(Default, Deserialize)]
struct ListMetadata {
    #[serde(rename = "continue")]
    next_page: Option<String>,
}

#[derive(Deserialize)]
struct Object<T> {
    metadata: Metadata,
    #[serde(default)]
    spec: T,
}

#[derive(Deserialize)]
struct Metadata {
    namespace: String,
    name: String,
    #[serde(rename = "ownerReferences", default, deserialize_with = "null_as_empty")]
    owners: Vec<Owner>,
}

#[derive(Deserialize)]
struct Owner {
    kind: Option<String>,
    controller: Option<bool>,
}

#[derive(Default, Deserialize)]
struct WorkloadSpec {
    #[serde(default)]
    replicas: Size,
}

/// The specification of a `HorizontalPodAutoscaler`, or of a `ScaledObject`, which has triggers.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct AutoscalerSpec {
    scale_target_ref: ScaleTarget,
    triggers: Option<Vec<KedaTrigger>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ScaleTarget {
    kind: Option<String>,
    name: String,
}

#[derive(Deserialize)]
struct KedaTrigger {
    metadata: Option<TriggerMetadata>,
}

#[derive(Deserialize)]
struct TriggerMetadata {
    url: Option<String>,
}

impl EngineClient {
    /// Checks that `namespace` exists, and finds the workloads that an autoscaler controls. Autoscalers that
    /// cannot be listed only add to `warnings`.
    pub(super) async fn prepare_kubernetes_search(
        &self,
        namespace: Option<&str>,
        warnings: &mut Vec<String>,
    ) -> Result<KubernetesSearch, ListError> {
        let mut search = KubernetesSearch::default();
        if let Some(name) = namespace {
            search.within = format!("/namespaces/{}", percent_encode_value(name));
            self.check_namespace_exists(name).await?;
        }
        for (api, plural) in
            [("autoscaling/v2", "horizontalpodautoscalers"), ("keda.sh/v1alpha1", "scaledobjects")]
        {
            let path = format!("/apis/{api}{}/{plural}", search.within);
            let listed = self.read_kubernetes_pages(&path, |autoscaler| search.add_autoscaler(&autoscaler));
            let Err(error) = listed.await else { continue };
            let problem = match error.status() {
                // The cluster lacks this API, as it does without KEDA.
                Some(StatusCode::NOT_FOUND) => continue,
                Some(StatusCode::FORBIDDEN) => format!("this account may not list {plural}"),
                Some(status) if status.is_server_error() => format!("cannot list {plural}: {status}"),
                _ => return Err(error.into()),
            };
            warnings.push(format!("{problem}; check by hand that none of them scales a target"));
        }
        Ok(search)
    }

    /// Fails if the namespace does not exist. A list in a missing namespace is empty and successful, which would
    /// remove all of its targets.
    async fn check_namespace_exists(&self, name: &str) -> Result<(), ListError> {
        let request = Request::get(format!("/api/v1/namespaces/{}", percent_encode_value(name)));
        let Err(error) = self.connection.read::<IgnoredAny>(&request).await else { return Ok(()) };
        match error.status() {
            Some(StatusCode::NOT_FOUND) => Err(ListError::UnknownNamespace(name.to_owned())),
            // An account may be allowed to list workloads, but not to read their namespace.
            Some(StatusCode::FORBIDDEN) => Ok(()),
            _ => Err(error.into()),
        }
    }

    /// Lists the workloads of one kind by namespace and name, and marks those that something else scales.
    pub(super) async fn list_kubernetes_workloads(
        &self,
        kind: &str,
        search: &KubernetesSearch,
    ) -> Result<DiscoveredItems, ListError> {
        let mut found = DiscoveredItems::new();
        let path = format!("/apis/apps/v1{}/{kind}s", search.within);
        self.read_kubernetes_pages(&path, |Object { metadata, spec: WorkloadSpec { replicas } }| {
            let has_controller = metadata.owners.iter().any(|owner| owner.controller == Some(true));
            let state = if has_controller {
                DiscoveredState::Contested(OWNED_BY_CONTROLLER)
            } else {
                replicas.into()
            };
            found.insert(vec![metadata.namespace, metadata.name], state);
        })
        .await?;
        let searches_all_namespaces = search.within.is_empty();
        for (labels, state) in &mut found {
            let [namespace, name] = &labels[..] else { continue };
            if let Some(note) = search.autoscaled.get(&[kind, namespace, name].map(str::to_owned)) {
                *state = DiscoveredState::Contested(note);
            } else if searches_all_namespaces && is_system_namespace(namespace) {
                // Workloads in a system namespace become targets only if the search names that namespace.
                *state = DiscoveredState::Unfit(IN_SYSTEM_NAMESPACE);
            }
        }
        Ok(found)
    }

    /// Calls `on_object` for each object of the Kubernetes list at `path`, following its continuation tokens.
    async fn read_kubernetes_pages<T: DeserializeOwned + Default>(
        &self,
        path: &str,
        mut on_object: impl FnMut(Object<T>),
    ) -> Result<(), RequestError> {
        let mut next = String::new();
        for _ in 0..MAX_PAGES {
            let request = Request::get(format!("{path}?limit={PAGE_SIZE}&continue={next}"));
            let ListPage { items, metadata } = self.connection.read(&request).await?;
            items.into_iter().for_each(&mut on_object);
            next = percent_encode_value(&metadata.next_page.unwrap_or_default());
            if next.is_empty() {
                return Ok(());
            }
        }
        Err(RequestError::TooManyPages(MAX_PAGES))
    }
}

impl KubernetesSearch {
    /// Records the workload that a `HorizontalPodAutoscaler` (HPA) or a KEDA `ScaledObject` scales. KEDA
    /// creates an HPA for each `ScaledObject`. Add all HPAs first, so that the `ScaledObject` can correct
    /// that entry.
    fn add_autoscaler(&mut self, Object { metadata, spec }: &Object<AutoscalerSpec>) {
        let ScaleTarget { kind, name } = &spec.scale_target_ref;
        let workload =
            [kind.as_deref().unwrap_or("Deployment"), &metadata.namespace, name].map(str::to_lowercase);
        let reads_agent = |trigger: &KedaTrigger| {
            let url = trigger.metadata.as_ref().and_then(|metadata| metadata.url.as_ref());
            url.is_some_and(|url| url.contains(routes::KEDA))
        };
        // Only a `ScaledObject` has triggers, and an HPA that KEDA has created is owned by one.
        let triggers = spec.triggers.as_ref();
        let owner_kind = metadata.owners.first().and_then(|owner| owner.kind.as_deref());
        // An HPA that is not KEDA's is a conflict whatever else scales the workload.
        if self.autoscaled.get(&workload) == Some(&SCALED_BY_HPA) {
            return;
        }
        // KEDA is no conflict if it only follows the agent. It uses the largest size among its triggers, so
        // all of them must read the agent.
        if triggers.is_some_and(|triggers| triggers.iter().all(reads_agent)) {
            self.autoscaled.remove(&workload);
        } else if triggers.is_some() || owner_kind == Some("ScaledObject") {
            self.autoscaled.insert(workload, SCALED_BY_KEDA);
        } else {
            self.autoscaled.insert(workload, SCALED_BY_HPA);
        }
    }
}

fn is_system_namespace(name: &str) -> bool {
    ["kube-", "openshift-", "gke-"].iter().any(|prefix| name.starts_with(prefix)) || name.ends_with("-system")
}
