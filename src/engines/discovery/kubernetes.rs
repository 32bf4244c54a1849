//! Lists Kubernetes workloads, and marks those that should not become targets.
//!
//! Invariant: a skipped workload is still listed, so that an existing target is not removed.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use serde_json::Value;

use super::{
    DiscoveredItems, EngineClient, MAX_PAGES, PAGE_SIZE, UnknownNamespace, deserialize_field, error_status,
    extract_pools, too_many_pages_error,
};
use crate::percent_encode_value;
use quorate_api::routes;
use quorate_config::{DiscoveredState, EngineListing};

const IN_SYSTEM_NAMESPACE: &str =
    "not added, because it is in a system namespace; to add it, pass --namespace";
const SCALED_BY_HPA: &str = "unsuitable as a target, because a HorizontalPodAutoscaler scales it and would undo the plans; \
     delete the autoscaler to let quorate scale it";
const OWNED_BY_CONTROLLER: &str = "unsuitable as a target, because a controller owns it and would undo the plans; \
     scale the owning object instead";
const SCALED_BY_KEDA: &str = "unsuitable as a target, because KEDA scales it and would undo the plans; let KEDA read the \
     size from the agent (docs/kubernetes.md)";

/// The part of a cluster that is searched, and the autoscalers in it.
#[derive(Default)]
struct Scope {
    /// The path segments that select one namespace. It is empty for all namespaces.
    within: String,
    /// The note for each workload that has an autoscaler, by lowercase kind, namespace and name.
    autoscaled: BTreeMap<[String; 3], &'static str>,
}

impl EngineClient {
    pub(super) async fn list_kubernetes(
        &self,
        prefix: &str,
        kinds: &[&(&str, &'static [&'static str])],
        namespace: Option<&str>,
        warnings: &mut Vec<String>,
    ) -> anyhow::Result<Vec<EngineListing>> {
        let scope = self.read_kubernetes_scope(namespace, warnings).await?;
        let mut listings = Vec::new();
        for (kind, labels) in kinds {
            match self.list_kubernetes_workloads(kind, &scope).await {
                Ok(found) => listings.push(EngineListing {
                    prefix: format!("{prefix}/{kind}"),
                    labels,
                    metric_label: None,
                    found,
                }),
                // Earlier releases needed only the permission for Deployments, which are listed first.
                Err(error) if error_status(&error) == Some(StatusCode::FORBIDDEN) && !listings.is_empty() => {
                    warnings.push(format!("skipped {kind}s, because this account may not list them"));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(listings)
    }

    async fn read_kubernetes_scope(
        &self,
        namespace: Option<&str>,
        warnings: &mut Vec<String>,
    ) -> anyhow::Result<Scope> {
        let mut scope = Scope::default();
        if let Some(name) = namespace {
            scope.within = format!("/namespaces/{}", percent_encode_value(name));
            // A list in a missing namespace is empty and successful, which would remove all of its targets.
            match self.call(&format!("/api/v1{}", scope.within), None).await {
                Err(error) if error_status(&error) == Some(StatusCode::NOT_FOUND) => {
                    return Err(UnknownNamespace(name.to_owned()).into());
                }
                Err(error) if error_status(&error) != Some(StatusCode::FORBIDDEN) => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
        for (api, plural) in
            [("autoscaling/v2", "horizontalpodautoscalers"), ("keda.sh/v1alpha1", "scaledobjects")]
        {
            let path = format!("/apis/{api}{}/{plural}", scope.within);
            let listed = self.read_kubernetes_pages(&path, |autoscalers| {
                autoscalers.iter().for_each(|autoscaler| scope.add_autoscaler(autoscaler));
                Ok(())
            });
            let Err(error) = listed.await else { continue };
            match error_status(&error) {
                Some(StatusCode::NOT_FOUND) => {}
                Some(StatusCode::FORBIDDEN) => warnings.push(format!(
                    "this account may not list {plural}; check by hand that none of them scales a target"
                )),
                Some(status) if status.is_server_error() => warnings.push(format!(
                    "cannot list {plural}: {status}; check by hand that none of them scales a target"
                )),
                _ => return Err(error),
            }
        }
        Ok(scope)
    }

    async fn list_kubernetes_workloads(&self, kind: &str, scope: &Scope) -> anyhow::Result<DiscoveredItems> {
        let mut found = DiscoveredItems::new();
        self.read_kubernetes_pages(&format!("/apis/apps/v1{}/{kind}s", scope.within), |items| {
            found.extend(extract_pools(items, &["/metadata/namespace", "/metadata/name"], "/spec/replicas")?);
            for item in items.iter().filter(|item| has_controller(item)) {
                let labels = vec![
                    deserialize_field(item, "/metadata/namespace")?,
                    deserialize_field(item, "/metadata/name")?,
                ];
                found.insert(labels, DiscoveredState::Contested(OWNED_BY_CONTROLLER));
            }

            Ok(())
        })
        .await?;
        for (labels, state) in &mut found {
            let [namespace, name] = &labels[..] else { continue };
            if let Some(note) = scope.autoscaled.get(&[kind, namespace, name].map(str::to_owned)) {
                *state = DiscoveredState::Contested(note);
            } else if scope.within.is_empty() && is_system_namespace(namespace) {
                *state = DiscoveredState::Unfit(IN_SYSTEM_NAMESPACE);
            }
        }
        Ok(found)
    }

    async fn read_kubernetes_pages(
        &self,
        path: &str,
        mut on_page: impl FnMut(&[Value]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut next = String::new();
        for _ in 0..MAX_PAGES {
            let page = self.call(&format!("{path}?limit={PAGE_SIZE}&continue={next}"), None).await?;
            on_page(&deserialize_field::<Vec<Value>>(&page, "/items")?)?;
            next = percent_encode_value(page["metadata"]["continue"].as_str().unwrap_or_default());
            if next.is_empty() {
                return Ok(());
            }
        }
        Err(too_many_pages_error())
    }
}

impl Scope {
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
    workload["metadata"]["ownerReferences"]
        .as_array()
        .into_iter()
        .flatten()
        .any(|owner| owner["controller"] == true)
}

fn is_system_namespace(name: &str) -> bool {
    ["kube-", "openshift-", "gke-"].iter().any(|prefix| name.starts_with(prefix)) || name.ends_with("-system")
}
