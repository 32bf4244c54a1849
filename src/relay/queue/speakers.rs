//! Who speaks: the names under which bodies wait. RELAY-11.
//!
//! It does not know where a name comes from. Invariant: however many names come, about [`MAX_SPEAKERS`] are known.

use std::{collections::BTreeMap, sync::Arc};

use borsh::{BorshDeserialize, BorshSerialize};

use quorate_types::{Millis, UnixMillis};

/// How many speakers have a place of their own: more than engines post to one relay, and few enough that everybody's
/// turn comes soon.
pub const MAX_SPEAKERS: usize = 64;

/// How long a name keeps its place in silence, at least: engines with nothing to do post every minute or so.
const SILENCE: Millis = Millis::from_secs(600);

/// Whose a body is. The default is that of all who have no place of their own.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Speaker(pub(super) Option<Arc<str>>);

impl Speaker {
    /// The speaker of this name.
    #[must_use]
    pub fn named(name: &str) -> Self {
        Self(Some(name.into()))
    }
}

/// The speakers that have a place of their own.
#[derive(Debug)]
pub(super) struct Speakers {
    heard: BTreeMap<Speaker, UnixMillis>,
    silence: Millis,
}

impl Speakers {
    /// None yet. Names stay for as long as their bodies may.
    pub(super) fn new(max_age: Millis) -> Self {
        Self { heard: BTreeMap::new(), silence: max_age.max(SILENCE) }
    }

    /// Whose place a speaker has that is heard of now: its own, or that of all others.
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

    /// Whether it has a place of its own.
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
        assert_eq!(speakers.place_of(&invented(9_999), at_last), invented(9_999), "the silent make room");
    }
}
