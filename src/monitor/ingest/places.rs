//! Permits with per-tenant quotas, which limit queued bodies, batches and their memory.
//!
//! A tenant is the set of sources that a token permits. All clients without such a token form one tenant.
//! Acquiring permits never waits: it succeeds or fails immediately.
//!
//! Invariant: a tenant never holds more than half of the permits, so no single tenant can starve the others.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use quorate_types::SourceId;

/// The sources that a request may post telemetry for. The authentication layer adds this to the request's
/// extensions. If it is absent, all sources are allowed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SpeaksFor(pub Arc<BTreeSet<SourceId>>);

/// The number of tracked tenants at which idle tenants are evicted.
const MANY_SPEAKERS: usize = 64;

/// A pool of permits with a quota for each tenant. Clones share it.
#[derive(Clone, Debug)]
pub struct Places {
    each: usize,
    all: Arc<Semaphore>,
    of_speakers: Arc<Mutex<BTreeMap<Option<SpeaksFor>, Arc<Semaphore>>>>,
}

impl Places {
    /// Creates a pool with a quota of `each` permits per tenant, and twice that in total.
    pub(crate) fn new(each: usize) -> Self {
        Self { each, all: Arc::new(Semaphore::new(2 * each)), of_speakers: Arc::default() }
    }

    /// Returns a handle for acquiring permits within one tenant's quota.
    pub fn of(&self, speaker: Option<&SpeaksFor>) -> OwnPlaces {
        let mut speakers = self.of_speakers.lock().unwrap_or_else(PoisonError::into_inner);
        if speakers.len() >= MANY_SPEAKERS {
            speakers.retain(|_, own| own.available_permits() < self.each || Arc::strong_count(own) > 1);
        }
        let own = speakers.entry(speaker.cloned()).or_insert_with(|| Arc::new(Semaphore::new(self.each)));
        OwnPlaces { own: Arc::clone(own), all: Arc::clone(&self.all) }
    }

    /// Returns the number of permits in use.
    pub(crate) fn taken(&self) -> usize {
        2 * self.each - self.all.available_permits()
    }
}

/// A handle for acquiring permits within one tenant's quota.
#[derive(Clone, Debug)]
pub struct OwnPlaces {
    own: Arc<Semaphore>,
    all: Arc<Semaphore>,
}

impl OwnPlaces {
    /// Acquires `places` permits. Returns `None` if the tenant's quota or the pool has too few left.
    pub(crate) fn take(&self, places: usize) -> Option<Held> {
        let places = u32::try_from(places).ok()?;
        let own = Arc::clone(&self.own).try_acquire_many_owned(places).ok()?;
        let all = Arc::clone(&self.all).try_acquire_many_owned(places).ok()?;
        Some(Held { own, all })
    }
}

/// Acquired permits, which are released on drop.
#[derive(Debug)]
pub struct Held {
    own: OwnedSemaphorePermit,
    all: OwnedSemaphorePermit,
}

impl Held {
    /// Merges in more permits from the same tenant and pool.
    pub(crate) fn merge(&mut self, more: Self) {
        self.own.merge(more.own);
        self.all.merge(more.all);
    }

    /// Returns the number of permits held.
    pub(crate) fn places(&self) -> usize {
        self.all.num_permits()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{Places, SpeaksFor};
    use quorate_types::SourceId;

    fn speaker(name: &str) -> SpeaksFor {
        SpeaksFor(Arc::new([SourceId::new(name).expect("a valid name")].into()))
    }

    #[test]
    fn one_speaker_takes_half_and_no_more_and_gives_it_back() {
        let places = Places::new(4);
        let loud = speaker("loud");
        let held: Vec<_> = (0..4).map(|_| places.of(Some(&loud)).take(1)).collect();
        assert!(held.iter().all(Option::is_some));
        assert!(places.of(Some(&loud)).take(1).is_none());
        assert!(places.of(Some(&speaker("quiet"))).take(3).is_some(), "another tenant has a separate quota");
        assert!(places.of(None).take(4).is_some(), "clients without a token have a separate quota");
        assert_eq!(places.taken(), 4);
        drop(held);
        assert!(places.of(Some(&loud)).take(4).is_some());
    }

    #[test]
    fn speakers_that_hold_nothing_are_forgotten() {
        let places = Places::new(1);
        let held = places.of(Some(&speaker("stays"))).take(1);
        for n in 0..1_000 {
            places.of(Some(&speaker(&format!("s{n}")))).take(1);
        }
        assert!(
            places.of_speakers.lock().expect("the lock is not poisoned").len() <= super::MANY_SPEAKERS + 1
        );
        assert!(
            places.of(Some(&speaker("stays"))).take(1).is_none(),
            "a tenant that holds permits is not evicted"
        );
        drop(held);
    }
}
