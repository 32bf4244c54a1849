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
pub struct AllowedSources(pub Arc<BTreeSet<SourceId>>);

/// The number of tracked tenants at which idle tenants are evicted.
const TENANT_EVICTION_THRESHOLD: usize = 64;

/// A pool of permits with a quota for each tenant. Clones share it.
#[derive(Clone, Debug)]
pub struct PermitPool {
    per_tenant: usize,
    all: Arc<Semaphore>,
    tenants: Arc<Mutex<BTreeMap<Option<AllowedSources>, Arc<Semaphore>>>>,
}

impl PermitPool {
    /// Creates a pool with a quota of `per_tenant` permits per tenant, and twice that in total.
    pub(crate) fn new(per_tenant: usize) -> Self {
        Self { per_tenant, all: Arc::new(Semaphore::new(2 * per_tenant)), tenants: Arc::default() }
    }

    /// Returns a handle for acquiring permits within one tenant's quota.
    pub fn quota_for(&self, client: Option<&AllowedSources>) -> TenantQuota {
        let mut clients = self.tenants.lock().unwrap_or_else(PoisonError::into_inner);
        if clients.len() >= TENANT_EVICTION_THRESHOLD {
            // A tenant stays while it holds permits, or while a request has a handle to its quota.
            clients.retain(|_, own| own.available_permits() < self.per_tenant || Arc::strong_count(own) > 1);
        }
        let own = clients.entry(client.cloned()).or_insert_with(|| Arc::new(Semaphore::new(self.per_tenant)));
        TenantQuota { own: Arc::clone(own), all: Arc::clone(&self.all) }
    }

    pub(crate) fn in_use(&self) -> usize {
        2 * self.per_tenant - self.all.available_permits()
    }
}

/// A handle for acquiring permits within one tenant's quota.
#[derive(Clone, Debug)]
pub struct TenantQuota {
    own: Arc<Semaphore>,
    all: Arc<Semaphore>,
}

impl TenantQuota {
    /// Acquires `count` permits. Returns `None` if the tenant's quota or the pool has too few left.
    pub(crate) fn try_acquire(&self, count: usize) -> Option<QuotaPermit> {
        let count = u32::try_from(count).ok()?;
        let own = Arc::clone(&self.own).try_acquire_many_owned(count).ok()?;
        let all = Arc::clone(&self.all).try_acquire_many_owned(count).ok()?;
        Some(QuotaPermit { own, all })
    }
}

/// Acquired permits, which are released on drop.
#[derive(Debug)]
pub struct QuotaPermit {
    own: OwnedSemaphorePermit,
    all: OwnedSemaphorePermit,
}

impl QuotaPermit {
    /// Merges in more permits from the same tenant and pool.
    pub(crate) fn merge(&mut self, more: Self) {
        self.own.merge(more.own);
        self.all.merge(more.all);
    }

    pub(crate) fn num_permits(&self) -> usize {
        self.all.num_permits()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{AllowedSources, PermitPool};
    use quorate_types::SourceId;

    fn tenant(name: &str) -> AllowedSources {
        AllowedSources(Arc::new([SourceId::new(name).expect("a valid name")].into()))
    }

    #[test]
    fn a_tenant_holds_at_most_half_the_permits_and_releases_them_on_drop() {
        let pool = PermitPool::new(4);
        let loud = tenant("loud");
        let held: Vec<_> = (0..4).map(|_| pool.quota_for(Some(&loud)).try_acquire(1)).collect();
        assert!(held.iter().all(Option::is_some));
        assert!(pool.quota_for(Some(&loud)).try_acquire(1).is_none());
        assert!(
            pool.quota_for(Some(&tenant("quiet"))).try_acquire(3).is_some(),
            "another tenant has a separate quota"
        );
        assert!(
            pool.quota_for(None).try_acquire(4).is_some(),
            "clients without a token have a separate quota"
        );
        assert_eq!(pool.in_use(), 4);
        drop(held);
        assert!(pool.quota_for(Some(&loud)).try_acquire(4).is_some());
    }

    #[test]
    fn idle_tenants_are_evicted() {
        let pool = PermitPool::new(1);
        let held = pool.quota_for(Some(&tenant("stays"))).try_acquire(1);
        for n in 0..1_000 {
            pool.quota_for(Some(&tenant(&format!("s{n}")))).try_acquire(1);
        }
        assert!(
            pool.tenants.lock().expect("the lock is not poisoned").len()
                <= super::TENANT_EVICTION_THRESHOLD + 1
        );
        assert!(
            pool.quota_for(Some(&tenant("stays"))).try_acquire(1).is_none(),
            "a tenant that holds permits is not evicted"
        );
        drop(held);
    }
}
