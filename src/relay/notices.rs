//! Records lineage events that were lost after the relay accepted them, so that the relay can report the loss
//! in its next response to the client.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use crate::queue::{MAX_QUEUE_CLIENTS, QueueClient};

/// The maximum number of characters of a replica's error message that the relay forwards to a client.
const MAX_MESSAGE_CHARS: usize = 1_024;

/// The maximum number of messages about lost lineage events that one response includes.
const MAX_MESSAGES: usize = 8;

/// The maximum number of requests per client that the relay remembers in order not to report their lost
/// events twice.
const MAX_REPORTED_REQUESTS: usize = 1_024;

/// The lost lineage events that the relay has not yet reported to each client. Clones share the same data.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnreportedLosses(Arc<Mutex<BTreeMap<QueueClient, ClientLosses>>>);

#[derive(Debug, Default)]
struct ClientLosses {
    /// The sequence numbers of recent requests whose rejected events are already recorded. The other replicas
    /// usually reject the same events, which must not be reported twice.
    reported: BTreeSet<u64>,
    messages: Vec<String>,
    has_dropped: bool,
}

impl UnreportedLosses {
    /// Records the events that a replica rejected for their timestamps. The relay has already reported all
    /// other rejections itself. `response` is the replica's JSON response to the request numbered `sequence`.
    pub(crate) fn record_rejected_events(&self, client: &QueueClient, sequence: u64, response: &[u8]) {
        let Some(message) = describe_rejected_timestamps(response) else { return };
        self.update(client, |notice| {
            // Several replicas usually reject the same request, which is reported only once.
            let is_new = notice.reported.insert(sequence);
            if is_new && notice.messages.len() < MAX_MESSAGES {
                notice.messages.push(format!("a replica rejected events of an earlier request: {message}"));
            } else if is_new && notice.messages.len() == MAX_MESSAGES {
                // The list is full, so one last message covers all further requests.
                let summary =
                    "a replica also rejected events of further earlier requests, which are not listed here";
                notice.messages.push(summary.to_owned());
            }
            // Forget the oldest request, to bound memory.
            if notice.reported.len() > MAX_REPORTED_REQUESTS {
                notice.reported.pop_first();
            }
        });
    }

    /// Records that requests of a client will never reach a replica.
    pub(crate) fn record_dropped_requests(&self, client: &QueueClient) {
        self.update(client, |notice| notice.has_dropped = true);
    }

    /// Returns and clears a client's unreported losses.
    pub(crate) fn take_loss_message(&self, client: &QueueClient) -> Option<String> {
        let mut notices = self.lock();
        let notice = notices.get_mut(client)?;
        let mut messages = std::mem::take(&mut notice.messages);
        if std::mem::take(&mut notice.has_dropped) {
            let dropped = "earlier requests did not reach a replica, so that replica is missing lineage events and \
                 cannot determine the hazards of any data set";
            messages.insert(0, dropped.to_owned());
        }
        (!messages.is_empty()).then(|| messages.join("; "))
    }

    fn update(&self, client: &QueueClient, change: impl FnOnce(&mut ClientLosses)) {
        let mut notices = self.lock();
        // Clients choose their own names, so the map must be bounded.
        if notices.len() > MAX_QUEUE_CLIENTS && !notices.contains_key(client) {
            notices.pop_first();
        }
        change(notices.entry(client.clone()).or_default());
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<QueueClient, ClientLosses>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the explanation in a replica's JSON response, if it rejected events as too late or too early.
fn describe_rejected_timestamps(response: &[u8]) -> Option<String> {
    let response = serde_json::from_slice::<serde_json::Value>(response).ok()?;
    let has_rejected_timestamps =
        ["late", "future"].iter().any(|reason| response["rejected"].get(reason).is_some());
    if !has_rejected_timestamps {
        return None;
    }
    // In the response, `why` explains the rejection and `lost` describes the lost data.
    let texts: Vec<&str> = ["why", "lost"].into_iter().filter_map(|field| response[field].as_str()).collect();
    Some(texts.join("; ").chars().take(MAX_MESSAGE_CHARS).collect())
}
