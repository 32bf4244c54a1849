//! Tracks the client names under which bodies are queued (RELAY-11).
//!
//! The caller chooses the names. Invariant: no matter how many names are used, about [`MAX_SPEAKERS`] are
//! tracked.

use std::{collections::BTreeMap, sync::Arc};

use borsh::{BorshDeserialize, BorshSerialize};

use quorate_types::{Millis, UnixMillis};

/// The maximum number of clients with a dedicated slot. It exceeds the number of engines that post to one
/// relay, and is small enough to keep round-robin delays short.
pub const MAX_SPEAKERS: usize = 64;

/// The minimum time for which an idle client keeps its slot. Idle engines post about once a minute.
const SILENCE: Millis = Millis::from_secs(600);

/// The name of the client that sent a body. The default value is shared by all clients without a dedicated
/// slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Speaker(pub(super) Option<Arc<str>>);

impl Speaker {
    /// Returns the client with this name.
    #[must_use]
    pub fn named(name: &str) -> Self {
        Self(Some(name.into()))
    }
}

/// The clients that have a dedicated slot, with the time each was last seen.
#[derive(Debug)]
pub(super) struct Speakers {
    heard: BTreeMap<Speaker, UnixMillis>,
    silence: Millis,
}

impl Speakers {
    /// Creates an empty table. A client keeps its slot for at least as long as its bodies may stay queued.
    pub(super) fn new(max_age: Millis) -> Self {
        Self { heard: BTreeMap::new(), silence: max_age.max(SILENCE) }
    }

    /// Marks a client as seen, and returns the name to queue it under: its own if a slot is available, and
    /// otherwise the shared one.
    pub(super) fn place_of(&mut self, speaker: &Speaker, now: UnixMillis) -> Speaker {
        if speaker.0.is_none() {
            return Speaker::default();
        }
        if !self.knows(speaker) && self.heard.len() >= MAX_SPEAKERS {
            let silent_since = now.minus(self.silence);
            let silent = self.heard.iter().find(|(_, heard)| **heard < silent_since);
            let Some(silent) = silent.map(|(silent, _)| silent.clone()) else { return Speaker::default() };
            self.heard.remove(&silent);
        }
        self.heard.insert(speaker.clone(), now);
        speaker.clone()
    }

    /// Returns whether the client has a dedicated slot.
    pub(super) fn knows(&self, speaker: &Speaker) -> bool {
        self.heard.contains_key(speaker)
    }
}

#[cfg(test)]
mod tests {
    use super::{MAX_SPEAKERS, SILENCE, Speaker, Speakers};
    use quorate_types::{Millis, UnixMillis};

    #[test]
    fn invented_names_share_a_place_and_take_nobodys() {
        let now = UnixMillis::new(10_000_000);
        let mut speakers = Speakers::new(Millis::from_secs(1));
        let known = Speaker::named("known");
        assert_eq!(speakers.place_of(&known, now), known);
        let invented = |number: usize| Speaker::named(&format!("invented {number}"));
        let later = now.plus(SILENCE);
        let own = (0..10_000).filter(|n| speakers.place_of(&invented(*n), later) != Speaker::default());
        assert_eq!(own.count(), MAX_SPEAKERS - 1);
        assert_eq!(speakers.place_of(&known, later), known);
        let much_later = later.plus(Millis::new(1));
        assert_eq!(speakers.place_of(&invented(9_999), much_later), Speaker::default());
        let at_last = later.plus(SILENCE).plus(Millis::new(1));
        assert_eq!(
            speakers.place_of(&invented(9_999), at_last),
            invented(9_999),
            "an idle client loses its slot"
        );
    }
}
