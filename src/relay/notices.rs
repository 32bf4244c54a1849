//! Keeps what was lost of each client's lineage events after the relay had accepted them, for its next response to that client.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use crate::queue::{MAX_SPEAKERS, Speaker};

/// The most characters of a replica's message that are passed on.
const MAX_MESSAGE_CHARS: usize = 1_024;

/// The newest loss of each client. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct LossNotices(Arc<Mutex<BTreeMap<Speaker, Notice>>>);

#[derive(Debug, Default)]
struct Notice {
    /// The newest request that a replica rejected in part. The other replicas usually reject the same events.
    sequence: u64,
    unsent: Option<String>,
}

impl LossNotices {
    /// Records the events that a replica rejected for their time. The relay has already reported all other rejections itself.
    pub(crate) fn note_response(&self, client: &Speaker, sequence: u64, response: &[u8]) {
        let Ok(response) = serde_json::from_slice::<serde_json::Value>(response) else { return };
        if ["late", "future"].iter().all(|reason| response["rejected"].get(reason).is_none()) {
            return;
        }
        let texts = ["why", "lost"].into_iter().filter_map(|field| response[field].as_str());
        let message: String = Vec::from_iter(texts).join("; ").chars().take(MAX_MESSAGE_CHARS).collect();
        self.update(client, |notice| {
            if sequence > notice.sequence {
                let unsent = Some(format!("a replica rejected events of an earlier request: {message}"));
                *notice = Notice { sequence, unsent };
            }
        });
    }

    /// Records that requests of a client will never reach a replica.
    pub(crate) fn note_dropped(&self, client: &Speaker) {
        let message = "earlier requests did not reach a replica, so its hazards are unknown for all data sets; see the relay's log";
        self.update(client, |notice| notice.unsent = Some(message.to_owned()));
    }

    /// Returns a client's newest loss, once.
    pub(crate) fn take(&self, client: &Speaker) -> Option<String> {
        self.lock().get_mut(client)?.unsent.take()
    }

    fn update(&self, client: &Speaker, change: impl FnOnce(&mut Notice)) {
        let mut notices = self.lock();
        if notices.len() > MAX_SPEAKERS && !notices.contains_key(client) {
            notices.pop_first();
        }
        change(notices.entry(client.clone()).or_default());
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Speaker, Notice>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
