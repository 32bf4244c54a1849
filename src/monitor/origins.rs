//! Tracks the relays and clients through which each source's telemetry arrives. Without this, a source whose
//! relay is down or whose requests are unreadable would look like one that has stopped.
//!
//! Invariant: a relay is removed only when the source has moved to another route or an operator requests it.
//! Neither a timeout nor a restart removes it.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

use crate::{
    before_rules_4::awaited::ExportIntervals,
    heartbeat::{Heartbeat, MAX_RELAYED_SOURCES},
};
use quorate_documents::policy::Selector;
use quorate_types::{Digest, Millis, SourceId, UnixMillis};

/// The prefix of the saved state. It is followed by a digest of the remaining bytes.
const MAGIC: &[u8] = b"quorate origins 1\n";

/// The route name for requests that did not pass through a relay.
const DIRECT_ROUTE_NAME: &str = "";

/// The placeholder name for relays whose identity the replica could not store. Delivery through this
/// placeholder is never confirmed.
const UNKNOWN_RELAY_NAME: &str = "unknown";

/// The maximum number of delivery routes tracked per source. A route is either direct delivery or one
/// particular relay.
const MAX_ROUTES: usize = 64;

/// The maximum number of (client, source) pairs. Above it, the client that has been idle longest is evicted.
const MAX_CLIENT_SOURCES: usize = 16_384;

/// How long a source may use both its old route and a new one (direct delivery or a relay) while it switches
/// over. Routes that overlap for longer are assumed to carry different parts of the source's data.
const MAX_ROUTE_OVERLAP: Millis = Millis::from_secs(60);

/// How long a relay's in-flight requests can still arrive after its last heartbeat.
const IN_FLIGHT_GRACE_PERIOD: Millis = Millis::from_secs(5);

/// How long a source that has no relay is tracked after its last request.
const SOURCE_IDLE_TIMEOUT: Millis = Millis::from_secs(300);

/// The interval at which updated timestamps are saved to disk, and so the most by which the saved timestamps
/// lag behind.
const SAVE_INTERVAL_MS: u64 = 30_000;

/// The sender of a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum RequestOrigin {
    Relay(String),
    /// Any other client, identified by its token's name or, without one, by its IP address.
    Direct(String),
}

impl RequestOrigin {
    /// Returns whether the client is a relay. The distinction matters when a request is lost: a relay records
    /// which sources the request contained, and stops confirming delivery for only those sources.
    #[must_use]
    pub const fn is_relay(&self) -> bool {
        matches!(self, Self::Relay(_))
    }
}

/// One route by which a source's data reaches this replica: directly, or through one particular relay. All
/// times use this replica's clock.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
struct Route {
    /// The time when the source first sent data by this route. `last` is the time of the most recent use.
    first: UnixMillis,
    last: UnixMillis,
    /// The time when anything was last received from the relay.
    seen: UnixMillis,
    /// For each of the source's other routes, the time when the source first used it. Use during a handover
    /// to this route does not count.
    others: BTreeMap<String, UnixMillis>,
    /// The period for which the relay has confirmed delivery. After a restart it must confirm again.
    #[borsh(skip)]
    confirmed: (UnixMillis, UnixMillis),
}

impl Route {
    /// Records that the source used this route at the time `used`, which is before `now` if a heartbeat
    /// reports it. Returns whether the change must be saved.
    fn record_use(&mut self, used: UnixMillis, now: UnixMillis) -> bool {
        let is_new_route = self.last == UnixMillis::ZERO;
        if is_new_route {
            self.first = used;
        }
        // A newer timestamp alone is saved only once per `SAVE_INTERVAL_MS`.
        let is_save_due = used.as_millis() / SAVE_INTERVAL_MS > self.last.as_millis() / SAVE_INTERVAL_MS;
        self.last = self.last.max(used);
        self.seen = now;
        is_new_route || is_save_due
    }

    /// Stores when the source first used the other route `name`, which later shows whether that route has
    /// replaced this one. Uses from the time when the source was still switching to this route are ignored.
    /// Returns whether anything changed.
    ///
    /// For example, a source moves from relay A to relay B. B's route must ignore the last requests through
    /// A. Otherwise A could later seem to have replaced B, and an outage of B would go unnoticed.
    fn record_use_of_other(&mut self, name: &str, used: UnixMillis) -> bool {
        let is_this_route_new = used <= self.first.plus(MAX_ROUTE_OVERLAP);
        let is_this_relay_alive = used <= self.seen.plus(IN_FLIGHT_GRACE_PERIOD);
        if is_this_route_new && is_this_relay_alive {
            return false; // The source is still moving from the other route to this one.
        }
        if self.others.contains_key(name) || self.others.len() >= MAX_ROUTES {
            return false;
        }
        self.others.insert(name.to_owned(), used);
        true
    }

    /// Returns whether the source had moved from this route to `other` by the time `start`.
    fn is_replaced_by(&self, name: &str, other: &Self, start: UnixMillis) -> bool {
        // The source started on `other` at about the time that it stopped using this route.
        let is_switchover = self
            .others
            .get(name)
            .is_some_and(|first| *first <= start && first.plus(MAX_ROUTE_OVERLAP) >= self.last);
        // It has also used `other` since this route's last requests could have arrived.
        is_switchover && other.last > self.seen.plus(IN_FLIGHT_GRACE_PERIOD)
    }
}

/// The sources that one client has sent, and the time of its last request.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
struct ClientActivity {
    last: UnixMillis,
    sources: BTreeSet<SourceId>,
}

/// The record of where telemetry comes from: whether each source's data arrives directly or through which
/// relays, how often it is exported, and which sources each client sends.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub struct Origins {
    routes: BTreeMap<SourceId, BTreeMap<String, Route>>,
    clients: BTreeMap<RequestOrigin, ClientActivity>,
    /// The interval at which each metric is exported. It is saved so that, after a restart, the monitor can compute
    /// how long a sum might still lack the samples of a process that exports rarely.
    intervals: ExportIntervals,
    /// The series selectors that have been in use for long enough that even rarely exporting processes have
    /// sent a matching sample. After a restart, any other selector is treated as newly added.
    settled: Option<Vec<Selector>>,
    /// Whether the saved state was unreadable, so that it is unknown which sources send through a relay.
    #[borsh(skip)]
    is_damaged: bool,
    #[borsh(skip)]
    is_unsaved: bool,
}

impl Origins {
    /// Restores the saved state, or returns `None` if it is corrupt.
    #[must_use]
    pub fn restore(bytes: &[u8]) -> Option<Self> {
        let (digest, body) = bytes.strip_prefix(MAGIC)?.split_first_chunk::<32>()?;
        if Digest::of(body).as_bytes() != digest {
            return None;
        }
        borsh::from_slice(body).ok()
    }

    /// Returns the state to use when the saved state cannot be read. See [`Self::register_named_source`] for
    /// the effect.
    #[must_use]
    pub fn new_after_corruption() -> Self {
        Self { is_damaged: true, ..Self::default() }
    }

    /// Returns whether something has changed since [`Self::save`].
    #[must_use]
    pub const fn has_unsaved_changes(&self) -> bool {
        self.is_unsaved
    }

    /// Serializes the state for [`Self::restore`] and marks it as saved.
    pub fn save(&mut self) -> Vec<u8> {
        self.is_unsaved = false;
        let body = borsh::to_vec(self).expect("writing to memory does not fail");
        [MAGIC, Digest::of(&body).as_bytes(), &body].concat()
    }

    pub(crate) const fn export_intervals(&self) -> &ExportIntervals {
        &self.intervals
    }

    /// Stores the newly measured export intervals, unless they differ from the stored ones only by timer
    /// jitter.
    pub(crate) fn record_intervals(&mut self, measured: ExportIntervals) {
        fn entries(intervals: &ExportIntervals) -> impl Iterator<Item = ((&SourceId, &String), u64)> {
            intervals.iter().flat_map(|(source, metrics)| {
                metrics.iter().map(move |(name, interval)| ((source, name), interval.as_millis()))
            })
        }
        let differs_by_jitter = |new_ms: u64, old_ms: u64| new_ms.abs_diff(old_ms) <= old_ms / 16;
        // Both maps are sorted, so the same metrics are at the same positions.
        let has_same_length = entries(&measured).count() == entries(&self.intervals).count();
        let is_same = has_same_length
            && entries(&measured).zip(entries(&self.intervals)).all(
                |((metric, new_ms), (old_metric, old_ms))| {
                    metric == old_metric && differs_by_jitter(new_ms, old_ms)
                },
            );
        if !is_same {
            self.intervals = measured;
            self.is_unsaved = true;
        }
    }

    pub(crate) fn warmed_up_selectors(&self) -> Option<&[Selector]> {
        self.settled.as_deref()
    }

    pub(crate) fn record_warmed_up_selectors<'a>(
        &mut self,
        selectors: impl Iterator<Item = &'a Selector> + Clone,
    ) {
        if self.settled.as_ref().is_none_or(|saved| !selectors.clone().eq(saved)) {
            self.settled = Some(selectors.cloned().collect());
            self.is_unsaved = true;
        }
    }

    /// Registers a source that a policy names. If the saved state was corrupt, the source's relays are
    /// unknown, so its delivery counts as unconfirmed until its data arrives.
    pub fn register_named_source(&mut self, source: &SourceId) {
        if self.is_damaged && !self.routes.contains_key(source) {
            self.routes.insert(source.clone(), [(UNKNOWN_RELAY_NAME.to_owned(), Route::default())].into());
            self.is_unsaved = true;
        }
    }

    /// Records that a client sent data for a source, and whether it came directly or through which relay.
    /// `is_named` is true if a policy names the source.
    pub fn record_request(&mut self, client: &RequestOrigin, source: &str, is_named: bool, now: UnixMillis) {
        self.record_client(client, source, now);
        self.record_route(client, source, is_named, now);
    }

    /// Records whether a source's data came directly or through which relay, without linking the source to
    /// the client. Use it for a client whose token already lists its sources.
    pub fn record_route(&mut self, client: &RequestOrigin, source: &str, is_named: bool, now: UnixMillis) {
        let route = match client {
            RequestOrigin::Relay(relay) => relay,
            RequestOrigin::Direct(_) => DIRECT_ROUTE_NAME,
        };
        self.record_route_use(source, route, is_named, now, now);
    }

    /// Records that a client sent data for a source, without recording whether it came directly or through a
    /// relay.
    pub fn record_client(&mut self, client: &RequestOrigin, source: &str, now: UnixMillis) {
        if let Some(sent) = self.clients.get_mut(client) {
            sent.last = now;
            if sent.sources.contains(source) || sent.sources.len() >= MAX_RELAYED_SOURCES {
                return;
            }
        }
        let sent = self
            .clients
            .entry(client.clone())
            .or_insert_with(|| ClientActivity { last: now, ..ClientActivity::default() });
        if let Ok(source) = SourceId::new(source) {
            sent.sources.insert(source);
        }
        self.is_unsaved = true;
        // Bound the memory by evicting the client that has been idle longest.
        if self.clients.values().map(|sent| sent.sources.len()).sum::<usize>() > MAX_CLIENT_SOURCES {
            let idlest_client =
                self.clients.iter().min_by_key(|(_, sent)| sent.last).map(|(client, _)| client.clone());
            self.clients.retain(|client, _| Some(client) != idlest_client.as_ref());
        }
    }

    /// Returns the sources for which a client has sent data.
    #[must_use]
    pub fn sources_of_client(&self, client: &RequestOrigin) -> BTreeSet<SourceId> {
        self.clients.get(client).map_or_default(|sent| sent.sources.clone())
    }

    /// Returns the sources whose data an unreadable request might have contained. If the request's token
    /// lists sources, returns those. Otherwise returns the sources for which the same client sent data
    /// earlier.
    #[must_use]
    pub fn possible_sources(
        &self,
        client: &RequestOrigin,
        permitted: Option<&BTreeSet<SourceId>>,
    ) -> BTreeSet<SourceId> {
        permitted.cloned().unwrap_or_else(|| self.sources_of_client(client))
    }

    /// Records that a source used the route `name` at the time `used`. `is_named` is true if a policy names
    /// the source, which exempts it from the limit on sources.
    ///
    /// A route is a relay, or the direct connection to this replica.
    fn record_route_use(
        &mut self,
        source: &str,
        name: &str,
        is_named: bool,
        used: UnixMillis,
        now: UnixMillis,
    ) {
        if !self.routes.contains_key(source) && (is_named || self.routes.len() < MAX_RELAYED_SOURCES) {
            self.routes.extend(SourceId::new(source).map(|source| (source, BTreeMap::new())));
        }
        let Some(routes) = self.routes.get_mut(source) else { return };
        // Relays beyond the limit share a placeholder, whose delivery is never confirmed.
        let has_space = routes.len() < MAX_ROUTES || name == DIRECT_ROUTE_NAME || routes.contains_key(name);
        let name = if has_space { name } else { UNKNOWN_RELAY_NAME };

        // The source's other relays need this use to decide later whether this route has replaced them.
        for (relay_name, relay) in routes.iter_mut() {
            let is_other_relay = relay_name != name && relay_name != DIRECT_ROUTE_NAME;
            if is_other_relay {
                self.is_unsaved |= relay.record_use_of_other(name, used);
            }
        }
        // Look it up first, so that a known route costs no allocation.
        let route = match routes.get_mut(name) {
            Some(route) => route,
            None => routes.entry(name.to_owned()).or_default(),
        };
        self.is_unsaved |= route.record_use(used, now);
    }

    /// Records a relay's heartbeat, for the sources that its token permits.
    pub fn record_heartbeat(
        &mut self,
        heartbeat: &Heartbeat,
        permitted: Option<&BTreeSet<SourceId>>,
        is_named: impl Fn(&SourceId) -> bool,
        now: UnixMillis,
    ) {
        let is_permitted = |source: &SourceId| permitted.is_none_or(|permitted| permitted.contains(source));
        let ago = |millis| now.minus(Millis::new(millis));
        for (source, carried) in heartbeat.sources.iter().filter(|(source, _)| is_permitted(source)) {
            self.record_route_use(
                source.as_str(),
                &heartbeat.relay,
                is_named(source),
                ago(carried.carried_ms),
                now,
            );
        }
        // Update all routes through this relay, because after a restart it no longer lists earlier sources.
        // The heartbeat's general period applies to those.
        for (source, routes) in self.routes.iter_mut().filter(|(source, _)| is_permitted(source)) {
            if let Some(route) = routes.get_mut(&heartbeat.relay) {
                let delivered =
                    heartbeat.sources.get(source).map_or(heartbeat.delivered, |listed| listed.delivered);
                route.seen = now;
                route.confirmed = (ago(delivered.since_ms), ago(delivered.until_ms));
            }
        }
    }

    /// Stops waiting for a relay to confirm delivery, for the sources that the operator's token permits.
    /// Returns the sources that used the relay.
    pub fn forget_relay(&mut self, relay: &str, permitted: Option<&BTreeSet<SourceId>>) -> Vec<SourceId> {
        let is_permitted = |source: &SourceId| permitted.is_none_or(|permitted| permitted.contains(source));
        let routes = self.routes.iter_mut().filter(|(source, _)| is_permitted(source));
        let carried = routes.filter_map(|(source, routes)| routes.remove(relay).map(|_| source.clone()));
        self.is_unsaved = true;
        carried.collect()
    }

    /// Returns the period for which all relays of a source have confirmed delivery, or `None` if it has no
    /// relay.
    #[must_use]
    pub fn confirmed_period(&self, source: &SourceId) -> Option<(UnixMillis, UnixMillis)> {
        let relays = self.routes.get(source)?.iter().filter(|(name, _)| *name != DIRECT_ROUTE_NAME);
        relays.map(|(_, route)| route.confirmed).reduce(|(since, until), (other_since, other_until)| {
            (since.max(other_since), until.min(other_until))
        })
    }

    /// Returns whether anything was received from this relay of the source since `since`.
    pub(crate) fn relay_seen_since(&self, source: &SourceId, relay: &str, since: UnixMillis) -> bool {
        self.routes.get(source).and_then(|routes| routes.get(relay)).is_some_and(|route| route.seen >= since)
    }

    /// Returns the sources whose delivery from `start` to `close` is unconfirmed, each with a relay that has
    /// not confirmed it. Also removes the relays that a source has left, and idle sources without a relay.
    pub fn unconfirmed_sources(
        &mut self,
        start: UnixMillis,
        close: UnixMillis,
    ) -> BTreeMap<SourceId, String> {
        let mut unconfirmed = BTreeMap::new();
        for (source, routes) in &mut self.routes {
            let is_confirmed = |route: &Route| {
                let (since, until) = route.confirmed;
                since <= start && until >= close
            };
            let waiting =
                routes.iter().filter(|(name, route)| *name != DIRECT_ROUTE_NAME && !is_confirmed(route));
            // These are copies, because the loop removes routes.
            let waiting: Vec<(String, Route)> =
                waiting.map(|(name, route)| (name.clone(), route.clone())).collect();
            for (relay_name, relay) in waiting {
                // Stop waiting for a silent relay if another route has replaced it.
                let is_silent = relay.seen < start;
                let has_moved =
                    is_silent && routes.iter().any(|(name, other)| relay.is_replaced_by(name, other, start));
                if has_moved {
                    routes.remove(&relay_name);
                    self.is_unsaved = true;
                } else {
                    unconfirmed.insert(source.clone(), relay_name);
                }
            }
        }
        self.evict_idle_direct_sources(close);
        unconfirmed
    }

    /// Keeps only the sources that have a relay, or that arrived directly not long before `close`.
    fn evict_idle_direct_sources(&mut self, close: UnixMillis) {
        self.routes.retain(|_, routes| {
            routes.iter().any(|(name, route)| {
                name != DIRECT_ROUTE_NAME || close.since(route.last) <= SOURCE_IDLE_TIMEOUT
            })
        });
    }
}

#[cfg(test)]
mod tests;
