//! Limits the number of connections, in total and per address. Excess connections are rejected rather than
//! queued, because a queue would be another resource to exhaust.
//!
//! Invariant: neither limit is ever exceeded, and dropping a permit releases it.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use super::{HttpCounters, ServerLimits, TerminationReason};

#[derive(Debug)]
pub(super) struct ConnectionLimiter {
    max_total: usize,
    max_per_address: usize,
    counts: Mutex<ConnectionCounts>,
    counters: Arc<HttpCounters>,
}

#[derive(Debug, Default)]
struct ConnectionCounts {
    total: usize,
    by_address: BTreeMap<IpAddr, usize>,
}

/// A permit for one connection, released on drop.
#[derive(Debug)]
pub(super) struct ConnectionPermit {
    limiter: Arc<ConnectionLimiter>,
    address: IpAddr,
}

impl ConnectionLimiter {
    pub(super) fn new(bounds: &ServerLimits, counters: Arc<HttpCounters>) -> Arc<Self> {
        let max_total = bounds.connections;
        let max_per_address = bounds.connections_per_address;
        Arc::new(Self { max_total, max_per_address, counts: Mutex::default(), counters })
    }

    /// Acquires a permit for this address, or returns the limit that was reached.
    pub(super) fn try_acquire(
        self: &Arc<Self>,
        address: IpAddr,
    ) -> Result<ConnectionPermit, TerminationReason> {
        let address = host_key(address);
        let mut counts = self.lock_counts();
        if counts.total >= self.max_total {
            return Err(TerminationReason::Full);
        }
        let address_count = counts.by_address.entry(address).or_default();
        if *address_count >= self.max_per_address {
            return Err(TerminationReason::AddressFull);
        }
        *address_count += 1;
        counts.total += 1;
        self.counters.record_open();
        Ok(ConnectionPermit { limiter: Arc::clone(self), address })
    }

    fn lock_counts(&self) -> MutexGuard<'_, ConnectionCounts> {
        // Poisoning is not a concern, because nothing panics while holding this lock.
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut counts = self.limiter.lock_counts();
        counts.total -= 1;
        if let Some(address_count) = counts.by_address.get_mut(&self.address) {
            *address_count -= 1;
            // Remove the entry, so that the map does not grow with every address ever seen.
            if *address_count == 0 {
                counts.by_address.remove(&self.address);
            }
        }
        self.limiter.counters.record_close();
    }
}

/// Normalises an address to identify one host: an IPv4 address, even if IPv6-mapped, or the /64 prefix of an
/// IPv6 address.
fn host_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => IpAddr::V4(address),
        IpAddr::V6(address) => {
            let network = address.to_bits() & (u128::MAX << 64);
            IpAddr::V6(Ipv6Addr::from_bits(network))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{ConnectionLimiter, HttpCounters, ServerLimits, TerminationReason};

    #[test]
    fn permits_are_limited_in_total_and_per_address_and_released_on_drop() {
        let counters = Arc::new(HttpCounters::default());
        let bounds = ServerLimits { connections: 3, connections_per_address: 2, ..ServerLimits::default() };
        let limiter = ConnectionLimiter::new(&bounds, Arc::clone(&counters));
        let take = |address: &str| limiter.try_acquire(address.parse().expect("an address"));
        let first = take("10.0.0.1").expect("a permit is available");
        let _second = take("::ffff:10.0.0.1").expect("a second connection from the same host");
        assert_eq!(take("10.0.0.1").map(drop), Err(TerminationReason::AddressFull));
        let third = take("2001:db8::1").expect("another host");
        assert_eq!(take("10.0.0.2").map(drop), Err(TerminationReason::Full));
        assert_eq!(counters.open_connections(), 3);
        drop((first, third));
        let _fourth = take("2001:db8::1").expect("a permit is available again");
        let _fifth = take("2001:db8::2").expect("a second connection from the same /64");
        assert_eq!(counters.open_connections(), 3);
        drop(_second);
        assert_eq!(
            take("2001:db8::3").map(drop),
            Err(TerminationReason::AddressFull),
            "a third connection from the same /64"
        );
    }
}
