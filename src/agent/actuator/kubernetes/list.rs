//! Reads the states of all objects of one kind in one namespace with a list request, for periodic reads.
//!
//! Invariant: a list only saves requests. If it fails or lacks an object, that object is read by itself,
//! which also gives the more precise error.

use std::{collections::BTreeMap, time::Duration};

use axum::http::StatusCode;
use serde::Deserialize;
use tokio::{sync::Mutex, time::Instant};

use super::object::KubernetesObject;
use crate::{
    actuator::{ActuatorError, ListedTargetState},
    engine::EngineLimiter,
};
use quorate_documents::plan::DesiredState;
use quorate_engines::{
    kubernetes::{Control, KubernetesApi, KubernetesResource},
    percent_encode_value,
};
use quorate_runtime::clock::wall_clock;
use quorate_types::{Millis, UnixMillis};

/// The number of objects per page. A Deployment with its managed fields is often 10 KB.
const PAGE_SIZE: usize = 250;
/// The page limit, which guards against endless pagination.
const MAX_PAGES: usize = 400;
/// How long to wait before listing again without the permission. Each attempt appears in the audit log.
const FORBIDDEN_BACKOFF: Duration = Duration::from_secs(600);

/// The latest list of one kind in one namespace.
#[derive(Debug, Default)]
pub(super) struct ListCache(Mutex<Option<Snapshot>>);

#[derive(Debug)]
struct Snapshot {
    started: Instant,
    at: UnixMillis,
    states: BTreeMap<String, DesiredState>,
    is_forbidden: bool,
}

#[derive(Deserialize)]
struct Page {
    #[serde(deserialize_with = "quorate_types::null_as_empty")]
    items: Vec<KubernetesObject>,
    metadata: PageMetadata,
}

#[derive(Deserialize)]
struct PageMetadata {
    #[serde(default, rename = "continue")]
    next: String,
}

impl ListCache {
    /// Returns the object's state from a list that is at most `max_age` old, and lists the objects again if
    /// necessary. Returns `None` if the caller must read the object by itself.
    pub(super) async fn find(
        &self,
        api: &KubernetesApi,
        resource: &KubernetesResource,
        engine: &EngineLimiter,
        max_age: Millis,
    ) -> Option<ListedTargetState> {
        let control = resource.control?;
        // The age is measured before waiting, or a slow list would be read again for every target.
        let called_at = Instant::now();
        let mut latest = self.0.lock().await;
        let is_old = |snapshot: &Snapshot| {
            // Each forbidden request appears in the cluster's audit log, so it is repeated rarely.
            let lifetime = if snapshot.is_forbidden {
                FORBIDDEN_BACKOFF
            } else {
                Duration::from_millis(max_age.as_millis())
            };
            called_at.saturating_duration_since(snapshot.started) >= lifetime
        };
        if latest.as_ref().is_none_or(is_old) {
            let mut snapshot = Snapshot {
                started: Instant::now(),
                at: wall_clock(),
                states: BTreeMap::new(),
                is_forbidden: false,
            };
            if let Err(error) = snapshot.read_pages(api, &resource.collection, control, engine).await {
                engine.back_off(&error);
                snapshot.is_forbidden =
                    matches!(error, ActuatorError::EngineRefused { status: StatusCode::FORBIDDEN, .. });
            }
            // A failed list is cached too, or every target would repeat it.
            *latest = Some(snapshot);
        }
        let snapshot = latest.as_ref()?;
        let state = *snapshot.states.get(&resource.name)?;
        Some(ListedTargetState { state: Some(state), at: snapshot.at })
    }
}

impl Snapshot {
    /// Adds the states of the objects in `collection` to the snapshot, from at most `MAX_PAGES` pages.
    /// `control` selects the state: the number of replicas, or whether the object is suspended.
    async fn read_pages(
        &mut self,
        api: &KubernetesApi,
        collection: &str,
        control: Control,
        engine: &EngineLimiter,
    ) -> Result<(), ActuatorError> {
        let mut continue_parameter = String::new();
        for _ in 0..MAX_PAGES {
            let _permit = engine.acquire_for_periodic_read().await;
            let page: Page = api
                .call("list objects", &format!("{collection}?limit={PAGE_SIZE}{continue_parameter}"), None)
                .await?;
            // A workload that is listed without `spec.replicas` is left out, and later read by itself.
            let is_known =
                |object: &KubernetesObject| control == Control::Suspend || object.spec.replicas.is_some();
            let known = page.items.into_iter().filter(is_known);
            self.states.extend(known.map(|object| (object.metadata.name, object.spec.state(control))));
            if page.metadata.next.is_empty() {
                break;
            }
            continue_parameter = format!("&continue={}", percent_encode_value(&page.metadata.next));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn null_is_an_empty_list() {
        let page = serde_json::from_str::<super::Page>(r#"{"items": null, "metadata": {}}"#);
        assert!(page.is_ok_and(|page| page.items.is_empty()));
    }
}
