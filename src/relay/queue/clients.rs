//! Tracks the client names under which bodies are queued (RELAY-11).
//!
//! The caller chooses the names. Invariant: no matter how many names are used, about [`MAX_QUEUE_CLIENTS`]
//! are tracked.

use std::{collections::BTreeMap, sync::Arc};

use borsh::{BorshDeserialize, BorshSerialize};

use quorate_types::{Millis, UnixMillis};

/// The maximum number of clients that the queue schedules separately. Further clients share one slot. The
/// limit exceeds the number of engines that post to one relay, and is small enough to keep round-robin delays
/// short.
pub const MAX_QUEUE_CLIENTS: usize = 64;

/// The minimum time for which an idle client keeps its own slot in the queue's round-robin schedule. Idle
/// engines post about once a minute.
const MIN_IDLE_TIMEOUT: Millis = Millis::from_secs(600);

/// The name of the client that sent a body. The default value is shared by all clients that have no slot of
/// their own in the queue's round-robin schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct QueueClient(pub(super) Option<Arc<str>>);

impl QueueClient {
    #[must_use]
    pub fn from_name(name: &str) -> Self {
        Self(Some(name.into()))
    }
}

/// The clients that have their own slot in the queue's round-robin schedule, with the time each was last
/// seen.
#[derive(Debug)]
pub(super) struct ClientSlots {
    last_seen: BTreeMap<QueueClient, UnixMillis>,
    idle_timeout: Millis,
}

impl ClientSlots {
    /// Creates an empty table. A client keeps its slot for at least as long as its bodies may stay queued.
    pub(super) fn new(max_age: Millis) -> Self {
        Self { last_seen: BTreeMap::new(), idle_timeout: max_age.max(MIN_IDLE_TIMEOUT) }
    }

    /// Records that a client was seen, and returns the name to queue its bodies under: its own name if a
    /// scheduling slot is available, and otherwise the default name that all excess clients share.
    pub(super) fn assign_slot(&mut self, client: &QueueClient, now: UnixMillis) -> QueueClient {
        // An unnamed client always uses the shared slot.
        if client.0.is_none() {
            return QueueClient::default();
        }
        // When all slots are taken, a new client can only replace an idle one.
        if !self.has_slot(client) && self.last_seen.len() >= MAX_QUEUE_CLIENTS {
            let idle_before = now.minus(self.idle_timeout);
            let Some((idle_client, _)) = self.last_seen.iter().find(|(_, seen_at)| **seen_at < idle_before)
            else {
                return QueueClient::default();
            };
            let idle_client = idle_client.clone();
            self.last_seen.remove(&idle_client);
        }
        self.last_seen.insert(client.clone(), now);
        client.clone()
    }

    /// Returns whether the client has its own slot in the queue's round-robin schedule.
    pub(super) fn has_slot(&self, client: &QueueClient) -> bool {
        self.last_seen.contains_key(client)
    }
}

#[cfg(test)]
mod tests {
    use super::{ClientSlots, MAX_QUEUE_CLIENTS, MIN_IDLE_TIMEOUT, QueueClient};
    use quorate_types::{Millis, UnixMillis};

    #[test]
    fn clients_beyond_the_limit_share_one_slot_and_evict_no_active_client() {
        let now = UnixMillis::new(10_000_000);
        let mut clients = ClientSlots::new(Millis::from_secs(1));
        let known = QueueClient::from_name("known");
        assert_eq!(clients.assign_slot(&known, now), known);
        let invented = |number: usize| QueueClient::from_name(&format!("invented {number}"));
        let later = now.plus(MIN_IDLE_TIMEOUT);
        let own = (0..10_000).filter(|n| clients.assign_slot(&invented(*n), later) != QueueClient::default());
        assert_eq!(own.count(), MAX_QUEUE_CLIENTS - 1);
        assert_eq!(clients.assign_slot(&known, later), known);
        let much_later = later.plus(Millis::new(1));
        assert_eq!(clients.assign_slot(&invented(9_999), much_later), QueueClient::default());
        let at_last = later.plus(MIN_IDLE_TIMEOUT).plus(Millis::new(1));
        assert_eq!(
            clients.assign_slot(&invented(9_999), at_last),
            invented(9_999),
            "an idle client loses its slot"
        );
    }
}
