//! Lists Kubernetes workloads, and marks those that should not become targets.
//!
//! Invariant: a skipped workload is still listed, so that an existing target is not removed.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use serde_json::Value;

use super::{
    DiscoveredItems, EngineClient, ListError, MAX_PAGES, deserialize_list, extract_labels, extract_pools,
};
use crate::percent_encode_value;
use quorate_api::routes;
use quorate_config::DiscoveredState;

/// The number of objects per page.
const PAGE_SIZE: usize = 100;
const NAME_POINTERS: [&str; 2] = ["/metadata/namespace", "/metadata/name"];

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

impl EngineClient {
    pub(super) async fn prepare_kubernetes_search(
        &self,
        namespace: Option<&str>,
        warnings: &mut Vec<String>,
    ) -> Result<KubernetesSearch, ListError> {
        let mut search = KubernetesSearch::default();
        if let Some(name) = namespace {
            search.within = format!("/namespaces/{}", percent_encode_value(name));
            // A list in a missing namespace is empty and successful, which would remove all of its targets.
            match self.call(&format!("/api/v1{}", search.within), None).await {
                Err(ListError::Refused { status: StatusCode::NOT_FOUND, .. }) => {
                    return Err(ListError::UnknownNamespace(name.to_owned()));
                }
                Ok(_) | Err(ListError::Refused { status: StatusCode::FORBIDDEN, .. }) => {}
                Err(error) => return Err(error),
            }
        }
        for (api, plural) in
            [("autoscaling/v2", "horizontalpodautoscalers"), ("keda.sh/v1alpha1", "scaledobjects")]
        {
            let path = format!("/apis/{api}{}/{plural}", search.within);
            let listed = self.read_kubernetes_pages(&path, |autoscalers| {
                autoscalers.iter().for_each(|autoscaler| search.add_autoscaler(autoscaler));
                Ok(())
            });
            let problem = match listed.await {
                Ok(()) | Err(ListError::Refused { status: StatusCode::NOT_FOUND, .. }) => continue,
                Err(ListError::Refused { status: StatusCode::FORBIDDEN, .. }) => {
                    format!("this account may not list {plural}")
                }
                Err(ListError::Refused { status, .. }) if status.is_server_error() => {
                    format!("cannot list {plural}: {status}")
                }
                Err(error) => return Err(error),
            };
            warnings.push(format!("{problem}; check by hand that none of them scales a target"));
        }
        Ok(search)
    }

    pub(super) async fn list_kubernetes_workloads(
        &self,
        kind: &str,
        search: &KubernetesSearch,
    ) -> Result<DiscoveredItems, ListError> {
        let mut found = DiscoveredItems::new();
        self.read_kubernetes_pages(&format!("/apis/apps/v1{}/{kind}s", search.within), |items| {
            found.extend(extract_pools(items, &NAME_POINTERS, "/spec/replicas")?);
            for item in items.iter().filter(|item| has_controller(item)) {
                found.insert(
                    extract_labels(item, &NAME_POINTERS)?,
                    DiscoveredState::Contested(OWNED_BY_CONTROLLER),
                );
            }
            Ok(())
        })
        .await?;
        for (labels, state) in &mut found {
            let [namespace, name] = &labels[..] else { continue };
            if let Some(note) = search.autoscaled.get(&[kind, namespace, name].map(str::to_owned)) {
                *state = DiscoveredState::Contested(note);
            } else if search.within.is_empty() && is_system_namespace(namespace) {
                *state = DiscoveredState::Unfit(IN_SYSTEM_NAMESPACE);
            }
        }
        Ok(found)
    }

    async fn read_kubernetes_pages(
        &self,
        path: &str,
        mut on_page: impl FnMut(&[Value]) -> Result<(), ListError>,
    ) -> Result<(), ListError> {
        let mut next = String::new();
        for _ in 0..MAX_PAGES {
            let page = self.call(&format!("{path}?limit={PAGE_SIZE}&continue={next}"), None).await?;
            on_page(&deserialize_list::<Value>(&page, "/items")?)?;
            next = percent_encode_value(page["metadata"]["continue"].as_str().unwrap_or_default());
            if next.is_empty() {
                return Ok(());
            }
        }
        Err(ListError::TooManyPages)
    }
}

impl KubernetesSearch {
    /// Adds a `HorizontalPodAutoscaler` or a `ScaledObject`. The latter must be added last.
    fn add_autoscaler(&mut self, autoscaler: &Value) {
        let text = |pointer| autoscaler.pointer(pointer).and_then(Value::as_str);
        let workload = [
            text("/spec/scaleTargetRef/kind").unwrap_or("Deployment"),
            text("/metadata/namespace").unwrap_or_default(),
            text("/spec/scaleTargetRef/name").unwrap_or_default(),
        ]
        .map(str::to_lowercase);
        let reads_agent = |trigger: &Value| {
            trigger["metadata"]["url"].as_str().is_some_and(|url| url.contains(routes::KEDA))
        };
        let triggers = autoscaler["spec"]["triggers"].as_array();
        if self.autoscaled.get(&workload) == Some(&SCALED_BY_HPA) {
            return;
        }
        // KEDA uses the largest size among the triggers, so one other trigger is enough for a conflict.
        if triggers.is_some_and(|triggers| triggers.iter().all(reads_agent)) {
            self.autoscaled.remove(&workload);
        } else if triggers.is_some() || text("/metadata/ownerReferences/0/kind") == Some("ScaledObject") {
            self.autoscaled.insert(workload, SCALED_BY_KEDA);
        } else {
            self.autoscaled.insert(workload, SCALED_BY_HPA);
        }
    }
}

fn has_controller(workload: &Value) -> bool {
    let owners = workload["metadata"]["ownerReferences"].as_array();
    owners.into_iter().flatten().any(|owner| owner["controller"] == true)
}

fn is_system_namespace(name: &str) -> bool {
    ["kube-", "openshift-", "gke-"].iter().any(|prefix| name.starts_with(prefix)) || name.ends_with("-system")
}
