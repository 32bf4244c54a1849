//! What found no room on its way to the monitor, by whose it was, until the monitor is told. It holds no sample.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, PoisonError},
};

use crate::places::SpeaksFor;
use quorate_monitor::{Batch, Loss};
use quorate_types::{SourceId, UnixMillis};

/// Whose samples were missed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Whose {
    /// That is not known: nobody read the body, and no token says it.
    Anybodys,
    /// Those of a source without a share of its own. They come before those of one that is about to get its own: it takes them along.
    Others,
    /// Those of a source with one.
    Of(SourceId),
}

/// From a first to a last time.
type Span = (UnixMillis, UnixMillis);

#[derive(Debug, Default)]
struct Known {
    own: BTreeSet<SourceId>,
    spans: BTreeMap<Whose, Span>,
    /// Losses of requests that were never decoded. A client has a bounded number of sources.
    unread: BTreeMap<(SourceId, Loss), Span>,
}

/// The spans of the samples turned away that the monitor was not told of yet.
#[derive(Debug, Default)]
pub(crate) struct TurnedAway(Mutex<Known>);

impl TurnedAway {
    /// From now on this source has a share of its own.
    pub(crate) fn tell_apart(&self, source: SourceId) {
        self.known(|known| {
            // What was turned away of the others may have been its own.
            if let Some(span) = known.spans.get(&Whose::Others).copied() {
                known.add(Whose::Of(source.clone()), span);
            }
            known.own.insert(source);
        });
    }

    pub(crate) fn add(&self, whose: Whose, from: UnixMillis, to: UnixMillis) {
        self.known(|known| known.add(whose, (from, to)));
    }

    /// Adds all points of a batch, each by its source. What a token names has a share of its own, whether or not it was told apart yet.
    pub(crate) fn add_batch(&self, batch: &Batch, speaker: Option<&SpeaksFor>, now: UnixMillis) {
        let mut spans: BTreeMap<&str, Span> = BTreeMap::new();
        for point in batch.points() {
            let time = point.sample.time.to_millis();
            // Late points mark the window in which they arrive.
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
        // Each change is whole by itself, so it is also after a panic.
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
