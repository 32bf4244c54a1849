//! Selects the targets that discovery may add or remove, and proposes those changes.
//!
//! It writes no file. Invariant: a target outside the scope is neither added nor removed.

use quorate_config::{DiscoveryProposal, EngineListing};
use quorate_documents::policy::matches_glob;
use quorate_runtime::config_file::{ConfigError, ConfigText};
use quorate_types::TargetId;

/// The targets that discovery may add or remove.
#[derive(Debug)]
pub struct DiscoveryScope {
    /// The first segment of the targets' names, such as `airflow`.
    pub prefix: String,
    /// The Kubernetes namespace to search, or `None` for all but the system's.
    pub namespace: Option<String>,
    /// A target's name must match one of these patterns.
    pub only: Vec<String>,
    /// A target's name must match none of these patterns.
    pub except: Vec<String>,
}

impl DiscoveryScope {
    /// Returns whether a target of this kind can be in scope. If not, that kind is not requested from the
    /// engine, so the engine account needs no access to it.
    pub(super) fn may_include_kind(&self, kind: &str) -> bool {
        let start = format!("{}/{kind}/", self.prefix);
        self.only.iter().any(|pattern| {
            pattern.starts_with(&start)
                || pattern.split_once('*').is_some_and(|(fixed, _)| start.starts_with(fixed))
        })
    }

    fn includes(&self, id: &TargetId) -> bool {
        let any = |patterns: &[String]| patterns.iter().any(|pattern| matches_glob(pattern, id));
        // A workload's name is PREFIX/KIND/NAMESPACE/NAME.
        let after_prefix = id.as_str().strip_prefix(&self.prefix).unwrap_or_default();
        let is_within = |namespace: &String| after_prefix.split('/').nth(2) == Some(namespace);
        any(&self.only) && !any(&self.except) && self.namespace.as_ref().is_none_or(is_within)
    }

    /// Proposes the changes that match a policy file to a listing. `new_table_keys` holds the TOML lines to add
    /// to a new `[[target]]` table.
    pub fn propose(
        &self,
        listing: &EngineListing,
        source: ConfigText<'_>,
        new_table_keys: &str,
    ) -> Result<DiscoveryProposal, ConfigError> {
        listing.propose_target_changes(source, |id| self.includes(id), new_table_keys)
    }
}
