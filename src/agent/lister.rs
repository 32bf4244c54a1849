//! Lists one engine's objects with the code of `quorate targets discover`, and the agent's own login.

use std::collections::BTreeMap;

use crate::config::TargetSelector;
use quorate_api::patterns::ServedPattern;
use quorate_config::DiscoveredState;
use quorate_documents::pattern::ObjectKind;
use quorate_documents::pattern::{base_of, prefix_of};
use quorate_engines::discovery::Permission;
use quorate_engines::discovery::{DiscoveryScope, EngineClient, EngineKind, ListError};
use quorate_types::TargetId;

/// An engine's objects of one kind, by name.
pub(crate) type Objects = BTreeMap<Vec<String>, DiscoveredState>;

/// The reason that there is no complete list of an engine's objects.
#[derive(Debug, thiserror::Error)]
pub enum ListingError {
    #[error("{0}")]
    NoEngine(String),
    #[error(transparent)]
    Engine(#[from] ListError),
    #[error("the engine did not list its objects within {seconds} s")]
    Timeout { seconds: u64 },
    #[error("the engine has no such objects")]
    UnknownKind,
    #[error("{0}, so it is unknown which workloads an autoscaler scales")]
    UnknownAutoscalers(String),
}

/// The means to list the objects of one `[[engine]]`.
#[derive(Clone, Debug)]
pub struct EngineLister {
    pub(crate) client: EngineClient,
    /// The targets that the agent serves in this engine.
    pub(crate) selectors: Vec<TargetSelector>,
}

/// Returns the part of an engine that one request lists: the first two segments of the pattern's name (its
/// base), and in Kubernetes the namespace that follows them. Patterns with the same scope share the result.
pub(crate) fn listing_scope(name: &str, engine: EngineKind) -> (&str, Option<&str>) {
    let base = base_of(name);
    if engine != EngineKind::Kubernetes {
        return (base, None);
    }
    let below_base = prefix_of(name).strip_prefix(base).and_then(|rest| rest.strip_prefix('/'));
    let namespace = below_base.and_then(|rest| rest.split_once('/')).map(|(namespace, _)| namespace);
    (base, namespace)
}

impl EngineLister {
    #[must_use]
    pub const fn engine(&self) -> EngineKind {
        self.client.engine()
    }

    #[must_use]
    pub const fn client(&self) -> &EngineClient {
        &self.client
    }

    /// Returns whether this engine has the pattern's kind of object, and the agent serves names like the pattern's in it.
    pub(crate) fn serves(&self, pattern: &ServedPattern) -> bool {
        self.engine() == pattern.objects.into()
            && self.selectors.iter().any(|selector| selector.may_overlap(&pattern.names.target))
    }

    pub(crate) fn selects(&self, target: &TargetId, labels: &BTreeMap<String, String>) -> bool {
        self.selectors.iter().any(|selector| selector.match_target(target, labels).is_some())
    }

    /// Returns whether the login may change the members of the pattern with this name.
    pub async fn check_permission(&self, pattern: &str, objects: ObjectKind) -> Permission {
        let (_, namespace) = listing_scope(pattern, self.engine());
        self.client.check_permission(objects, namespace).await
    }

    /// Lists all of the engine's objects of the kind that `pattern` covers, such as all DAGs. Fails if the
    /// list would be incomplete.
    pub async fn list(&self, pattern: &str) -> Result<Objects, ListingError> {
        // `base` is the start of the targets' names, such as `airflow/dag`.
        let (base, namespace) = listing_scope(pattern, self.engine());
        let scope = DiscoveryScope {
            prefix: base.split('/').next().unwrap_or_default().to_owned(),
            namespace: namespace.map(str::to_owned),
            only: vec![format!("{base}/*")],
            except: Vec::new(),
        };
        let mut warnings = Vec::new();
        let listed = self.client.list(&scope, &mut warnings).await;
        // The scope selects one kind of object, so there is at most one listing.
        let listing = listed?.pop().ok_or(ListingError::UnknownKind)?;
        // A warning means that the autoscalers could not be read. Nobody reviews this list, so it is refused,
        // or a workload that an autoscaler owns could become a target. The advice after `;` is left out.
        match warnings.first().and_then(|warning| warning.split(';').next()) {
            Some(problem) => Err(ListingError::UnknownAutoscalers(problem.to_owned())),
            None => Ok(listing.found),
        }
    }
}
