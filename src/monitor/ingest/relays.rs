//! What relays vouch for: up to when they delivered everything that sources gave them. Without it, an engine whose relay is away looks
//! like one that is silent.
//!
//! It holds no sample and moves none. Invariant: a source that a relay carried within the last hour counts as heard in a window only if
//! every such relay was there for all of it and has delivered everything since.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, PoisonError},
};

use serde::{Deserialize, Serialize};

use crate::places::SpeaksFor;
use quorate_monitor::OverQuotas;
use quorate_types::{Millis, SourceId, UnixMillis};

/// Where a replica takes heartbeats.
pub const HEARTBEATS_PATH: &str = "/v1/heartbeats";

/// For how long a relay that carried a source is expected to vouch for it.
pub const CARRIED: Millis = Millis::from_secs(3_600);

/// The most sources that a heartbeat names, and of which a replica remembers which relays carry them. Those of further ones
/// are taken as if they posted to the replica themselves.
pub const MAX_CARRIED: usize = 1_024;

/// The most bytes that name a relay.
pub const MAX_RELAY_BYTES: usize = 64;

/// The most relays of one source.
const MAX_RELAYS: usize = 16;

/// A relay's heartbeat. It gives times as how long ago they were, so that its clock does not matter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Heartbeat {
    /// Which relay it is; a restart changes nothing.
    pub relay: String,
    /// What holds for all sources that are not named here.
    #[serde(flatten)]
    pub delivered: Delivered,
    /// The sources of which it was given something within the last hour.
    pub sources: BTreeMap<SourceId, CarriedSource>,
}

/// A source that a relay carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CarriedSource {
    /// How many milliseconds ago something of it came last.
    pub carried_ms: u64,
    /// What of it was delivered.
    #[serde(flatten)]
    pub delivered: Delivered,
}

/// A span of time of which everything that came was delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Delivered {
    /// How many milliseconds ago it began.
    pub since_ms: u64,
    /// How many milliseconds ago it ended.
    pub until_ms: u64,
}

/// The answer to a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HeartbeatAnswer {
    /// After how many milliseconds the next one is wanted.
    pub again_in_ms: u64,
    /// Those of its sources that reached a quota lately: the relay tells their exporters.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub over_quota: OverQuotas,
}

/// What is known of one relay and one source, by the replica's clock.
#[derive(Clone, Copy, Debug)]
struct Carrier {
    carried_at: UnixMillis,
    since: UnixMillis,
    until: UnixMillis,
}

/// The relays of each source.
#[derive(Debug, Default)]
pub(crate) struct Relays(Mutex<BTreeMap<SourceId, BTreeMap<String, Carrier>>>);

impl Relays {
    /// Takes up a heartbeat, as far as its sender may speak for the sources.
    pub(crate) fn hear(
        &self,
        heartbeat: &Heartbeat,
        speaker: Option<&SpeaksFor>,
        is_named: impl Fn(&SourceId) -> bool,
        now: UnixMillis,
    ) {
        let may = |source: &SourceId| speaker.is_none_or(|SpeaksFor(sources)| sources.contains(source));
        let ago = |millis| now.minus(Millis::new(millis));
        let mut sources = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (source, carried) in heartbeat.sources.iter().filter(|(source, _)| may(source)) {
            // Anybody can invent names, but for those that policies name.
            if !sources.contains_key(source) && sources.len() >= MAX_CARRIED && !is_named(source) {
                continue;
            }
            let relays = sources.entry(source.clone()).or_default();
            if relays.len() < MAX_RELAYS || relays.contains_key(&heartbeat.relay) {
                let nothing = Carrier {
                    carried_at: UnixMillis::ZERO,
                    since: UnixMillis::ZERO,
                    until: UnixMillis::ZERO,
                };
                let carrier = relays.entry(heartbeat.relay.clone()).or_insert(nothing);
                carrier.carried_at = carrier.carried_at.max(ago(carried.carried_ms));
            }
        }
        // Also where the relay names it no longer: after a restart it does not know what it carried before.
        for (source, relays) in sources.iter_mut().filter(|(source, _)| may(source)) {
            if let Some(carrier) = relays.get_mut(&heartbeat.relay) {
                let carried = heartbeat.sources.get(source);
                let delivered = carried.map_or(heartbeat.delivered, |carried| carried.delivered);
                (carrier.since, carrier.until) = (ago(delivered.since_ms), ago(delivered.until_ms));
            }
        }
    }

    /// From when to when all relays of a source have delivered everything of it; none if no relay carries it.
    pub(crate) fn delivered(&self, source: &SourceId) -> Option<(UnixMillis, UnixMillis)> {
        let sources = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let spans = sources.get(source)?.values().map(|carrier| (carrier.since, carrier.until));
        spans.reduce(|all, one| (all.0.max(one.0), all.1.min(one.1)))
    }

    /// The sources of which samples from `start` to just before `close` may still wait at a relay, or have been lost there.
    pub(crate) fn unheard(
        &self,
        start: UnixMillis,
        close: UnixMillis,
        now: UnixMillis,
    ) -> BTreeSet<SourceId> {
        let mut sources = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        sources.retain(|_, relays| {
            relays.retain(|_, carrier| now.since(carrier.carried_at) < CARRIED);
            !relays.is_empty()
        });
        let vouches = |carrier: &Carrier| carrier.since <= start && carrier.until >= close;
        let unheard = sources.iter().filter(|(_, relays)| !relays.values().all(vouches));
        unheard.map(|(source, _)| source.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{
        CARRIED, CarriedSource, Delivered, Heartbeat, MAX_CARRIED, Relays, SourceId, SpeaksFor, UnixMillis,
    };
    use quorate_types::Millis;

    fn source(name: &str) -> SourceId {
        SourceId::new(name).expect("a valid name")
    }

    fn heartbeat(relay: &str, carried: &[&str], since_ms: u64, until_ms: u64) -> Heartbeat {
        let delivered = Delivered { since_ms, until_ms };
        let sources =
            carried.iter().map(|name| (source(name), CarriedSource { carried_ms: 0, delivered })).collect();
        Heartbeat { relay: relay.to_owned(), delivered, sources }
    }

    /// The sources unheard in the window from 10 to 20 s, at 22 s.
    fn unheard(relays: &Relays) -> Vec<String> {
        let at = |seconds| UnixMillis::ZERO.plus(Millis::from_secs(seconds));
        relays.unheard(at(10), at(20), at(22)).iter().map(ToString::to_string).collect()
    }

    fn hear(relays: &Relays, second: u64, heartbeat: &Heartbeat) {
        relays.hear(heartbeat, None, |_| false, UnixMillis::ZERO.plus(Millis::from_secs(second)));
    }

    #[test]
    fn a_window_is_heard_when_every_relay_was_there_for_all_of_it() {
        let rows = [
            (21, 15_000, 500, true, "it was there from 6 s to 20.5 s"),
            (21, 10_000, 0, false, "it began within the window"),
            (21, 15_000, 1_500, false, "something from before its end still waits"),
            (19, 15_000, 0, false, "nobody has heard of it since"),
        ];
        for (at, since_ms, until_ms, is_heard, why) in rows {
            let relays = Relays::default();
            assert!(unheard(&relays).is_empty(), "where no relay is known, nobody waits for one");
            hear(&relays, at, &heartbeat("a", &["airflow"], since_ms, until_ms));
            assert_eq!(unheard(&relays).is_empty(), is_heard, "{why}");
        }
        let relays = Relays::default();
        hear(&relays, 21, &heartbeat("a", &["airflow", "etl"], 15_000, 0));
        hear(&relays, 18, &heartbeat("b", &["airflow"], 15_000, 0));
        assert_eq!(unheard(&relays), ["airflow"], "the other relay is away");
        hear(&relays, 21, &heartbeat("b", &[], 15_000, 0));
        assert!(unheard(&relays).is_empty(), "it is back, and knows no source yet");
    }

    #[test]
    fn a_source_that_lags_holds_up_no_other() {
        let relays = Relays::default();
        let mut beat = heartbeat("a", &["airflow", "loud"], 15_000, 0);
        let lag = beat.sources.get_mut(&source("loud")).expect("it is there");
        lag.delivered.until_ms = 9_000;
        hear(&relays, 21, &beat);
        assert_eq!(unheard(&relays), ["loud"]);
    }

    #[test]
    fn a_relay_is_waited_for_an_hour_after_it_last_carried_a_source() {
        let relays = Relays::default();
        hear(&relays, 5, &heartbeat("a", &["airflow"], 0, 0));
        let at = |after: Millis| {
            let now = UnixMillis::ZERO.plus(Millis::from_secs(5)).plus(after);
            relays.unheard(now.minus(Millis::from_secs(10)), now, now)
        };
        assert_eq!(at(Millis::new(CARRIED.as_millis() - 1)).len(), 1);
        assert!(at(CARRIED).is_empty());
    }

    #[test]
    fn nobody_speaks_for_sources_of_others_or_fills_the_memory() {
        let relays = Relays::default();
        let speaker = SpeaksFor(Arc::new([source("etl")].into()));
        let beat = heartbeat("a", &["airflow", "etl"], 0, 0);
        relays.hear(&beat, Some(&speaker), |_| false, UnixMillis::ZERO.plus(Millis::from_secs(21)));
        assert_eq!(unheard(&relays), ["etl"]);
        for number in 0..2 * MAX_CARRIED {
            hear(&relays, 21, &heartbeat("a", &[&format!("invented-{number}")], 0, 0));
        }
        assert_eq!(unheard(&relays).len(), MAX_CARRIED);
        let named = |named: &SourceId| named.as_str() == "airflow";
        relays.hear(&beat, None, named, UnixMillis::ZERO.plus(Millis::from_secs(21)));
        assert!(unheard(&relays).contains(&"airflow".to_owned()), "policies name it");
    }
}
