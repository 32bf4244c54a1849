//! Tracks the sources and time ranges of samples that were dropped before they reached the monitor, until the
//! monitor task collects them. The samples themselves are not stored.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, PoisonError},
};

use crate::places::SpeaksFor;
use quorate_monitor::{Batch, Loss};
use quorate_types::{SourceId, UnixMillis};

/// The sources that a loss of samples applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Whose {
    /// Any source, because the body was not read and its token lists no sources.
    Anybodys,
    /// The sources without a reserved quota. This sorts before `Of`, so that a source that is about to get a
    /// reserved quota inherits the loss.
    Others,
    /// One source that has a reserved quota.
    Of(SourceId),
}

/// A time range, from the first to the last timestamp.
type Span = (UnixMillis, UnixMillis);

#[derive(Debug, Default)]
struct Known {
    own: BTreeSet<SourceId>,
    spans: BTreeMap<Whose, Span>,
    /// The losses from requests that were never decoded. The map is bounded, because each client has a
    /// limited number of sources.
    unread: BTreeMap<(SourceId, Loss), Span>,
}

/// The time ranges of dropped samples that have not been passed to the monitor yet.
#[derive(Debug, Default)]
pub(crate) struct TurnedAway(Mutex<Known>);

impl TurnedAway {
    /// Starts tracking losses separately for a source that now has a reserved quota.
    pub(crate) fn tell_apart(&self, source: SourceId) {
        self.known(|known| {
            // Earlier losses of unreserved sources may have included this source.
            if let Some(span) = known.spans.get(&Whose::Others).copied() {
                known.add(Whose::Of(source.clone()), span);
            }
            known.own.insert(source);
        });
    }

    pub(crate) fn add(&self, whose: Whose, from: UnixMillis, to: UnixMillis) {
        self.known(|known| known.add(whose, (from, to)));
    }

    /// Records the time range of a dropped batch for each of its sources. A source listed in the token is
    /// always tracked separately, even before [`Self::tell_apart`] is called for it.
    pub(crate) fn add_batch(&self, batch: &Batch, speaker: Option<&SpeaksFor>, now: UnixMillis) {
        let mut spans: BTreeMap<&str, Span> = BTreeMap::new();
        for point in batch.points() {
            let time = point.sample.time.to_millis();
            // The range includes `now`, because late points mark the window in which they arrive.
            let (first, last) = spans.entry(point.source()).or_insert((now, now));
            (*first, *last) = ((*first).min(time), (*last).max(time));
        }
        self.known(|known| {
            for (source, span) in spans {
                let named = speaker.and_then(|SpeaksFor(sources)| sources.get(source));
                let own = named.or_else(|| known.own.get(source)).cloned();
                let whose = own.map_or(Whose::Others, Whose::Of);
                known.add(whose, span);
            }
        });
    }

    pub(crate) fn take(&self) -> BTreeMap<Whose, Span> {
        self.known(|known| std::mem::take(&mut known.spans))
    }

    pub(crate) fn add_unread(
        &self,
        sources: BTreeSet<SourceId>,
        loss: Loss,
        from: UnixMillis,
        to: UnixMillis,
    ) {
        self.known(|known| {
            for source in sources {
                let (first, last) = known.unread.entry((source, loss)).or_insert((from, to));
                (*first, *last) = ((*first).min(from), (*last).max(to));
            }
        });
    }

    pub(crate) fn take_unread(&self) -> BTreeMap<(SourceId, Loss), Span> {
        self.known(|known| std::mem::take(&mut known.unread))
    }

    fn known<T>(&self, change: impl FnOnce(&mut Known) -> T) -> T {
        // Every change leaves the state valid, so a poisoned lock is safe to use.
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Known {
    fn add(&mut self, whose: Whose, (from, to): Span) {
        let (first, last) = self.spans.entry(whose).or_insert((from, to));
        (*first, *last) = ((*first).min(from), (*last).max(to));
    }
}

#[cfg(test)]
mod tests {
    use super::{SourceId, TurnedAway, UnixMillis, Whose};

    #[test]
    fn what_was_turned_away_of_the_others_may_have_been_that_of_one_that_is_told_apart_later() {
        let (turned_away, source) = (TurnedAway::default(), SourceId::new("airflow").expect("a valid name"));
        let span = (UnixMillis::new(5), UnixMillis::new(7));
        turned_away.add(Whose::Others, span.0, span.1);
        turned_away.tell_apart(source.clone());
        assert_eq!(turned_away.take(), [(Whose::Others, span), (Whose::Of(source), span)].into());
    }
}
