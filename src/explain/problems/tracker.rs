//! Keeps the [`Health`] of everything that can page, with the newest description of what is wrong.
//!
//! Invariant: it has an entry for exactly the keys that are not healthy.

use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

use super::{Fault, ProblemKey, ProblemKind, incidents::Membership, watch::POLICY_KINDS};
use quorate_paging::{Ending, Health, Input};
use quorate_types::{Millis, UnixMillis};

/// One input, with the fault that it shows and the reason that it gives if it ends a page.
#[derive(Debug)]
pub(super) struct Observation {
    input: Input,
    fault: Option<Fault>,
    ending: Ending,
}

impl From<Input> for Observation {
    fn from(input: Input) -> Self {
        Self { input, fault: None, ending: Ending::Recovered }
    }
}

impl Observation {
    pub(super) fn of(input: Input, fault: Fault) -> Self {
        Self { fault: Some(fault), ..input.into() }
    }

    pub(super) fn gone(ending: Ending) -> Self {
        Self::from(Input::Gone).ending_as(ending)
    }

    pub(super) fn ending_as(self, ending: Ending) -> Self {
        Self { ending, ..self }
    }

    pub(super) fn shown_after(self, delay: Millis) -> Self {
        Self { fault: self.fault.map(|fault| fault.shown_after(delay)), ..self }
    }
}

/// The state of one problem in a [`Tracker`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Tracked {
    pub(super) health: Health,
    pub(super) fault: Fault,
    /// The page that it is part of, once it pages.
    pub(super) page: Option<Membership>,
    /// Whether it comes from a backup, and nothing has shown it since.
    pub(super) is_restored: bool,
}

/// Follows each problem from one observation to the next, to decide when it pages and when its page ends.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Vec<Tracked>", into = "Vec<Tracked>")]
pub(super) struct Tracker {
    pub(super) entries: BTreeMap<ProblemKey, Tracked>,
    /// Why the entries that have stopped paging did so, by the keys of their pages.
    pub(super) endings: BTreeMap<String, Ending>,
    pub(super) has_changed: bool,
}

impl From<Vec<Tracked>> for Tracker {
    fn from(entries: Vec<Tracked>) -> Self {
        Self {
            entries: entries.into_iter().map(|entry| (entry.fault.problem.key(), entry)).collect(),
            ..Self::default()
        }
    }
}

impl From<Tracker> for Vec<Tracked> {
    fn from(tracker: Tracker) -> Self {
        tracker.entries.into_values().collect()
    }
}

impl Tracker {
    pub(super) fn health(&self, key: &ProblemKey) -> Health {
        self.entries.get(key).map_or(Health::Healthy, |entry| entry.health)
    }

    /// Updates the health of `key` from an observation, and returns the fault to list without paging:
    ///
    /// - If `key` is healthy afterwards: the observation's own fault, if it has one.
    /// - If the input is `Bad`, but `key` does not page yet: the stored fault, if there is one.
    /// - Otherwise `None`: `key` pages, or it is unhealthy and the input is not `Bad`.
    ///
    /// `is_fresh` is whether this process has enough data of its own to confirm a page that was restored from
    /// a backup.
    pub(super) fn observe(
        &mut self,
        key: &ProblemKey,
        observation: Observation,
        is_fresh: bool,
        now: UnixMillis,
    ) -> Option<Fault> {
        let Observation { input, fault, ending } = observation;
        let before = self.health(key);
        // One policy can cover many pipelines. If another fails while the first recovers, the old page ends
        // now, and the next review opens a new one. `words.thing` is the name of what is broken, such as
        // "Airflow DAG etl", and serves here as the pipeline's identity.
        let is_other_pipeline = before.is_recovering()
            && key.kind == ProblemKind::Symptom
            && fault.as_ref().is_some_and(|fault| fault.words.thing != self.entries[key].fault.words.thing);
        let health = before.after(if is_other_pipeline { Input::Gone } else { input }, now);
        self.has_changed |= health != before;
        // An observation that ends the page may still have a fault to list, such as data that nothing needs.
        if health == Health::Healthy {
            self.remove(key, ending);
            return fault;
        }
        if !matches!(input, Input::Bad { .. }) {
            // Only a bad input replaces the stored description, or is listed.
            self.set_health(key, health);
            return None;
        }
        match fault {
            Some(fault) => self.store(key, health, fault, is_fresh),
            None => self.set_health(key, health),
        }
        if health.is_paging() { None } else { self.entries.get(key).map(|entry| entry.fault.clone()) }
    }

    /// Updates the health of `key`, if it is tracked.
    fn set_health(&mut self, key: &ProblemKey, health: Health) {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.health = health;
        }
    }

    /// Stores the health and the newest description of a fault. `is_fresh` is whether this observation
    /// confirms an entry that was restored from a backup.
    fn store(&mut self, key: &ProblemKey, health: Health, mut fault: Fault, is_fresh: bool) {
        let Some(entry) = self.entries.get_mut(key) else {
            fault.set_since(fault.problem.since_ms.or(health.since()));
            self.entries.insert(key.clone(), Tracked { health, fault, page: None, is_restored: false });
            return;
        };
        if entry.is_restored && is_fresh {
            entry.is_restored = false;
            self.has_changed = true;
        }
        self.has_changed |= entry.fault.words.title != fault.words.title;
        entry.health = health;
        // The fault keeps its first start time.
        fault.set_since(entry.fault.problem.since_ms.or(fault.problem.since_ms));
        // A symptom keeps its causes, so that it stays in the shared page that it has joined.
        if key.kind == ProblemKind::Symptom {
            fault.causes = Arc::clone(&entry.fault.causes);
        }
        // Replacing thousands of equal texts in every review would fragment the heap.
        if entry.fault != fault {
            entry.fault = fault;
        }
    }

    /// Removes an entry that has become healthy, and records why its page has ended, if it had one. That
    /// reason is `ending`, except that `Recovered` may be replaced by a more precise one.
    fn remove(&mut self, key: &ProblemKey, ending: Ending) {
        let Some(Tracked { page: Some(page), fault, .. }) = self.entries.remove(key) else { return };
        // It is no recovery if the policy pages for another reason, or if a pause was merely lifted.
        let is_still_paging =
            POLICY_KINDS.iter().any(|kind| self.health(&kind.about(key.subject.clone())).is_paging());
        let ending = if ending != Ending::Recovered {
            ending
        } else if is_still_paging {
            Ending::Moved
        } else if fault.is_pause {
            Ending::Resumed
        } else {
            Ending::Recovered
        };
        // A later ending replaces this one, so the last member of a page decides.
        self.endings.insert(page.key(), ending);
    }

    /// Keeps only the pages, each of which then waits for fresh data. Nothing shows what happened after the backup.
    pub(super) fn doubt_after_restore(&mut self) {
        self.entries.retain(|_, entry| entry.health.is_paging());
        self.entries.values_mut().for_each(|entry| entry.is_restored = true);
    }

    pub(super) fn paging_symptoms(&mut self) -> impl Iterator<Item = &mut Fault> {
        self.entries
            .iter_mut()
            .filter(|(key, _)| key.kind == ProblemKind::Symptom)
            .map(|(_, entry)| &mut entry.fault)
    }
}
