//! The metric types that metadata declared in earlier bodies (REMOTE-5).
//!
//! Metadata names no job, so it applies to everything that its client posts. Invariant: one client's metadata
//! never changes how another client's samples are read.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
};

use super::has_counter_suffix;
use crate::permits::AllowedSources;

/// The maximum number of names in each set of [`DeclaredTypes`]. A large server has a few thousand metric
/// names.
const MAX_NAMES: usize = 10_000;

/// The metric types that one client's metadata declared. Types that agree with the metric's name and types
/// that differ from it have separate limits, so that the many ordinary metrics cannot displace the few
/// exceptions.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeclaredTypes {
    /// The metrics whose declared type differs from the one that their name suggests.
    exceptions: BTreeSet<String>,
    /// The metrics whose declared type is the one that their name suggests. A policy must not override such a
    /// type (REMOTE-7).
    confirmed: BTreeSet<String>,
}

impl DeclaredTypes {
    /// Returns whether a metric is a counter. Metadata takes precedence over the policies, and the policies
    /// take precedence over the metric's name.
    pub(super) fn is_counter(&self, name: &str, policies_override_name: bool) -> bool {
        let is_exception =
            self.exceptions.contains(name) || (policies_override_name && !self.confirmed.contains(name));
        has_counter_suffix(name) != is_exception
    }

    fn would_change(&self, name: &str, is_counter: bool) -> bool {
        let is_new = |names: &BTreeSet<String>| names.len() < MAX_NAMES && !names.contains(name);
        if is_counter == has_counter_suffix(name) {
            self.exceptions.contains(name) || is_new(&self.confirmed)
        } else {
            is_new(&self.exceptions)
        }
    }

    /// Records a metric's declared type, replacing any earlier declaration. The name goes into `confirmed` if
    /// its suffix suggests that type, and into `exceptions` otherwise. A full set takes no new names.
    fn insert(&mut self, name: &str, is_counter: bool) {
        let (names, others) = if is_counter == has_counter_suffix(name) {
            (&mut self.confirmed, &mut self.exceptions)
        } else {
            (&mut self.exceptions, &mut self.confirmed)
        };
        others.remove(name);
        if names.len() < MAX_NAMES {
            names.insert(name.to_owned());
        }
    }
}

/// The metric types that each Prometheus remote-write client has declared. Clones share the same data.
#[derive(Clone, Debug, Default)]
pub(crate) struct MetricTypes(Arc<Mutex<BTreeMap<Option<AllowedSources>, Arc<DeclaredTypes>>>>);

impl MetricTypes {
    /// Returns the types that a client has declared.
    pub(crate) fn types_declared_by(&self, client: Option<&AllowedSources>) -> Arc<DeclaredTypes> {
        // The sets are valid after every single change, so a poisoned lock is harmless.
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(&client.cloned()).cloned().unwrap_or_default()
    }

    /// Stores a client's metadata: for each metric name, whether it is a counter.
    pub(crate) fn record_declared_types(&self, client: Option<&AllowedSources>, declared: &[(String, bool)]) {
        if declared.is_empty() {
            return;
        }
        // Filter and limit the changes before locking, because every request needs the lock.
        let changes: Vec<_> = {
            let known = self.types_declared_by(client);
            declared
                .iter()
                .filter(|(name, is_counter)| known.would_change(name, *is_counter))
                .take(2 * MAX_NAMES) // The two sets of names together hold no more.
                .collect()
        };
        if changes.is_empty() {
            return;
        }
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let types = Arc::make_mut(all.entry(client.cloned()).or_default());
        for (name, is_counter) in changes {
            types.insert(name, *is_counter);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{AllowedSources, MAX_NAMES, MetricTypes};
    use quorate_types::SourceId;

    #[test]
    fn each_tenant_uses_its_own_latest_metadata() {
        let types = MetricTypes::default();
        let client =
            AllowedSources(std::sync::Arc::new([SourceId::new("etl").expect("a valid name")].into()));
        let rises = |client, name| types.types_declared_by(client).is_counter(name, false);
        assert!(!rises(None, "runs") && rises(None, "open_total"));
        types.record_declared_types(None, &[("runs".to_owned(), true), ("open_total".to_owned(), false)]);
        assert!(rises(None, "runs") && !rises(None, "open_total"));
        assert!(!rises(Some(&client), "runs"), "another tenant's metadata does not apply");
        types.record_declared_types(None, &[("runs".to_owned(), false)]);
        assert!(!rises(None, "runs"));
        let many: Vec<_> = (0..=MAX_NAMES).map(|n| (format!("m{n}"), true)).collect();
        types.record_declared_types(None, &many);
        assert_eq!(types.types_declared_by(None).exceptions.len(), MAX_NAMES);
    }

    #[test]
    fn ordinary_metrics_do_not_displace_exceptions() {
        let types = MetricTypes::default();
        let many: Vec<_> = (0..=MAX_NAMES).map(|n| (format!("m{n}"), false)).collect();
        types.record_declared_types(None, &many);
        types.record_declared_types(None, &[("runs".to_owned(), true)]);
        assert_eq!(types.types_declared_by(None).confirmed.len(), MAX_NAMES);
        assert!(types.types_declared_by(None).is_counter("runs", false));
    }
}
