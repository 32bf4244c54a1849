//! Places that clients share: bodies, batches, or the memory that they take.
//!
//! Nobody waits here: there is a place, or there is none. Invariant: clients of one token, or all that have none which
//! names its sources, never hold more than half of the places; so none of them keeps the others out alone.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use quorate_types::SourceId;

/// For which sources whoever posts may speak; whoever guards the door puts it into the request's extensions. Without it, for any.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SpeaksFor(pub Arc<BTreeSet<SourceId>>);

/// From so many speakers on, those that hold nothing are forgotten.
const MANY_SPEAKERS: usize = 64;

/// Places for all clients. Copies share them.
#[derive(Clone, Debug)]
pub struct Places {
    each: usize,
    all: Arc<Semaphore>,
    of_speakers: Arc<Mutex<BTreeMap<Option<SpeaksFor>, Arc<Semaphore>>>>,
}

impl Places {
    /// So many for each speaker, and twice as many for all together.
    pub(crate) fn new(each: usize) -> Self {
        Self { each, all: Arc::new(Semaphore::new(2 * each)), of_speakers: Arc::default() }
    }

    /// Those that one speaker may take.
    pub fn of(&self, speaker: Option<&SpeaksFor>) -> OwnPlaces {
        let mut speakers = self.of_speakers.lock().unwrap_or_else(PoisonError::into_inner);
        if speakers.len() >= MANY_SPEAKERS {
            speakers.retain(|_, own| own.available_permits() < self.each || Arc::strong_count(own) > 1);
        }
        let own = speakers.entry(speaker.cloned()).or_insert_with(|| Arc::new(Semaphore::new(self.each)));
        OwnPlaces { own: Arc::clone(own), all: Arc::clone(&self.all) }
    }

    /// How many are taken.
    pub(crate) fn taken(&self) -> usize {
        2 * self.each - self.all.available_permits()
    }
}

/// What one speaker may take of the places.
#[derive(Clone, Debug)]
pub struct OwnPlaces {
    own: Arc<Semaphore>,
    all: Arc<Semaphore>,
}

impl OwnPlaces {
    /// So many places, if there are.
    pub(crate) fn take(&self, places: usize) -> Option<Held> {
        let places = u32::try_from(places).ok()?;
        let own = Arc::clone(&self.own).try_acquire_many_owned(places).ok()?;
        let all = Arc::clone(&self.all).try_acquire_many_owned(places).ok()?;
        Some(Held { own, all })
    }
}

/// Places that are given back when this is dropped.
#[derive(Debug)]
pub struct Held {
    own: OwnedSemaphorePermit,
    all: OwnedSemaphorePermit,
}

impl Held {
    /// Adds more of the same places.
    pub(crate) fn merge(&mut self, more: Self) {
        self.own.merge(more.own);
        self.all.merge(more.all);
    }

    /// How many they are.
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
        assert!(places.of(Some(&speaker("quiet"))).take(3).is_some(), "another one has its own");
        assert!(places.of(None).take(4).is_some(), "and so have those without");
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
        assert!(places.of_speakers.lock().expect("nobody panicked").len() <= super::MANY_SPEAKERS + 1);
        assert!(places.of(Some(&speaker("stays"))).take(1).is_none(), "what it holds is remembered");
        drop(held);
    }
}
