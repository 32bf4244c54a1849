//! Heartbeats: each replica is told up to when it has everything that clients gave the relay for it, by source. Without that it takes
//! an engine whose relay is away for one that has fallen silent.
//!
//! Bodies travel side by side, so a heartbeat counts a time as delivered only once every body that came before has been answered. It
//! begins anew where something was turned away or dropped: what a client did not send again is missing then.
//! Nothing here sends telemetry. Invariant: no heartbeat covers a body that the replica has not answered.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use axum::http::StatusCode;
use tokio::sync::watch;

use crate::{
    keeper::{Keeper, LaneProgress},
    queue::{MAX_SPEAKERS, Speaker, SpeakerProgress},
};
use quorate_ingest::relays::{CARRIED, CarriedSource, Delivered, Heartbeat, HeartbeatAnswer, MAX_CARRIED};
use quorate_monitor::{Batch, OverQuotas};
use quorate_runtime::{
    clock::wall_clock,
    http::client::{Bounds, HttpClient},
};
use quorate_types::{SourceId, UnixMillis};

/// A replica that has not answered within this time is away; what a heartbeat says grows older meanwhile.
const BOUNDS: Bounds = Bounds { timeout: Duration::from_secs(1), body_bytes: 256 * 1_024 };

/// The time to the next heartbeat where the replica does not say.
const PAUSE: Duration = Duration::from_secs(1);

/// The same for a replica that knows no heartbeats: it may be upgraded.
const UNKNOWN_PAUSE: Duration = Duration::from_secs(60);

/// The shortest time that a replica may ask for, so that none keeps the relay busy.
const SHORTEST_PAUSE: Duration = Duration::from_millis(10);

/// How many times are remembered with what was durable then: some minute of them.
const MAX_MARKS: usize = 128;

/// What the door was given, by source. Copies share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Carried(Arc<Mutex<Sources>>);

#[derive(Debug, Default)]
struct Sources {
    known: BTreeMap<SourceId, Source>,
    /// What each lane's replica said of quotas in its newest answer.
    over_quota: BTreeMap<usize, OverQuotas>,
    /// When something was last turned away of which nobody knows whose it was.
    missed_at: UnixMillis,
    /// When a request was last lost of a source that heartbeats do not list.
    unlisted_missed_at: UnixMillis,
    /// Where the relay reads a topic: everything that was in it at this time is in the queue.
    read_until: Option<UnixMillis>,
}

#[derive(Debug, Default)]
struct Source {
    carried_at: UnixMillis,
    /// Under whose name its bodies wait.
    speakers: BTreeSet<Speaker>,
    missed_at: UnixMillis,
}

impl Sources {
    /// Records that a source is in use. Returns `None` if a heartbeat has no space to list it.
    fn carry(&mut self, source: &str, now: UnixMillis) -> Option<&mut Source> {
        if !self.known.contains_key(source) && self.known.len() < MAX_CARRIED {
            self.known.extend(SourceId::new(source).map(|source| (source, Source::default())));
        }
        let source = self.known.get_mut(source)?;
        source.carried_at = now;
        Some(source)
    }
}

impl Carried {
    /// A speaker gave the relay a batch.
    pub(crate) fn note(&self, batch: &Batch, speaker: &Speaker, now: UnixMillis) {
        let mut sources = self.lock();
        for source in batch.source_runs() {
            if let Some(source) = sources.carry(source, now)
                && source.speakers.len() < MAX_SPEAKERS
                && !source.speakers.contains(speaker)
            {
                source.speakers.insert(speaker.clone());
            }
        }
    }

    /// Records the loss of a request from a client that has sent these sources, and whose token permits those.
    pub(crate) fn miss_sources(
        &self,
        sent: &BTreeSet<SourceId>,
        permitted: Option<&BTreeSet<SourceId>>,
        now: UnixMillis,
    ) {
        let mut sources = self.lock();
        // A source that has never used this relay must not start to wait for it.
        for source in permitted.into_iter().flatten() {
            sources.known.get_mut(source).into_iter().for_each(|known| known.missed_at = now);
        }
        for source in sent {
            match sources.carry(source.as_str(), now) {
                Some(source) => source.missed_at = now,
                None => sources.unlisted_missed_at = now,
            }
        }
    }

    /// The sources of a batch that reached a quota at any replica. It is only a warning, so one replica's word is enough.
    pub(crate) fn over_quota(&self, batch: &Batch) -> OverQuotas {
        let all = self.lock().over_quota.values().flat_map(OverQuotas::clone).collect();
        batch.over_quota(&all)
    }

    /// Something was turned away; of whom, if that is known.
    pub(crate) fn miss(&self, speaker: Option<&Speaker>, now: UnixMillis) {
        let mut sources = self.lock();
        let Some(speaker) = speaker else {
            sources.missed_at = now;
            return;
        };
        let theirs = sources.known.values_mut().filter(|source| source.speakers.contains(speaker));
        theirs.for_each(|source| source.missed_at = now);
    }

    /// From now on no heartbeat covers a later time than the newest that is given here.
    #[cfg(any(test, feature = "kafka"))]
    pub(crate) fn topic_read_until(&self, time: UnixMillis) {
        self.lock().read_until = Some(time);
    }

    fn lock(&self) -> MutexGuard<'_, Sources> {
        // Each change is whole by itself, so it is also after a panic.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What a lane's heartbeats are started with.
#[derive(Debug)]
pub(crate) struct HeartbeatParts {
    /// By which replicas know the relay.
    pub(crate) relay: String,
    pub(crate) lane: usize,
    /// Where the replica takes heartbeats.
    pub(crate) address: String,
    pub(crate) keeper: Keeper,
    pub(crate) client: HttpClient,
    pub(crate) carried: Carried,
    pub(crate) ending: watch::Receiver<bool>,
}

/// Sends a lane's heartbeats until the relay ends.
pub(crate) async fn run(parts: HeartbeatParts) {
    let HeartbeatParts { relay, lane, address, keeper, client, carried, mut ending } = parts;
    let mut delivery = Delivery::new(wall_clock());
    loop {
        delivery.note_topic(&carried);
        let Ok(progress) = keeper.look(lane).await else { return };
        let heartbeat = delivery.heartbeat(&relay, progress, &carried);
        let body = serde_json::to_vec(&heartbeat).expect("a heartbeat is valid JSON");
        let mut reached = OverQuotas::new();
        let pause = match client.post(&address, "application/json", body, BOUNDS).await {
            Ok(answer)
                if [StatusCode::NOT_FOUND, StatusCode::METHOD_NOT_ALLOWED].contains(&answer.status) =>
            {
                UNKNOWN_PAUSE
            }
            // A replica that is away or refuses is the lane's to tell of.
            Ok(answer) => serde_json::from_slice(&answer.body).map_or(
                PAUSE,
                |HeartbeatAnswer { again_in_ms, over_quota }| {
                    reached = over_quota;
                    Duration::from_millis(again_in_ms).clamp(SHORTEST_PAUSE, PAUSE)
                },
            ),
            Err(_) => PAUSE,
        };
        carried.lock().over_quota.insert(lane, reached);
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            // Whoever changes it ends the relay; whoever is gone has ended it.
            _ = ending.changed() => return,
        }
    }
}

/// How far one replica is with what the door was given.
#[derive(Debug)]
struct Delivery {
    started_at: UnixMillis,
    /// Times, each with the newest body that was durable then.
    marks: VecDeque<(UnixMillis, u64)>,
    speakers: BTreeMap<Speaker, Span>,
    read_until: Option<UnixMillis>,
}

/// A span of time of which everything of a speaker was delivered.
#[derive(Clone, Copy, Debug)]
struct Span {
    since: UnixMillis,
    until: UnixMillis,
    /// How many bodies had been lost when it began.
    lost: u64,
}

impl Delivery {
    const fn new(started_at: UnixMillis) -> Self {
        Self { started_at, marks: VecDeque::new(), speakers: BTreeMap::new(), read_until: None }
    }

    /// To be called before the queue is looked at, so that what is durable then includes all that was read.
    fn note_topic(&mut self, carried: &Carried) {
        self.read_until = carried.lock().read_until;
    }

    fn heartbeat(&mut self, relay: &str, progress: LaneProgress, carried: &Carried) -> Heartbeat {
        let LaneProgress { at, durable, speakers } = progress;
        let complete = self.read_until.map_or(at, |until| until.min(at));
        self.marks.push_back((complete, durable));
        if self.marks.len() > MAX_MARKS {
            self.marks.pop_front();
        }
        self.speakers.retain(|speaker, _| speakers.iter().any(|progress| progress.speaker == *speaker));
        for progress in speakers {
            self.take_up(progress, at);
        }

        let mut sources = carried.lock();
        sources.known.retain(|_, source| at.since(source.carried_at) < CARRIED);
        let begun = self.started_at.max(sources.missed_at);
        let delivered = |begun, spans: &mut dyn Iterator<Item = &Span>| {
            let (since, until) =
                spans.fold((begun, complete), |(since, until): (UnixMillis, UnixMillis), span| {
                    (since.max(span.since), until.min(span.until))
                });
            Delivered { since_ms: at.since(since).as_millis(), until_ms: at.since(until).as_millis() }
        };
        let of = |source: &Source| CarriedSource {
            carried_ms: at.since(source.carried_at).as_millis(),
            delivered: delivered(begun.max(source.missed_at), &mut self.spans(source).into_iter()),
        };
        let is_known = |speaker| sources.known.values().any(|source| source.speakers.contains(speaker));
        let mut others =
            self.speakers.iter().filter(|(speaker, _)| !is_known(*speaker)).map(|(_, span)| span);
        Heartbeat {
            relay: relay.to_owned(),
            delivered: delivered(begun.max(sources.unlisted_missed_at), &mut others),
            sources: sources.known.iter().map(|(source, known)| (source.clone(), of(known))).collect(),
        }
    }

    /// Those of a source's speakers. One with none, or more than are remembered, may wait under any name.
    fn spans<'a>(&'a self, source: &'a Source) -> Vec<&'a Span> {
        if source.speakers.is_empty() || source.speakers.len() >= MAX_SPEAKERS {
            return self.speakers.values().collect();
        }
        // Those without a place of their own wait in that of all others.
        let others = self.speakers.get(&Speaker::default());
        source.speakers.iter().filter_map(|speaker| self.speakers.get(speaker).or(others)).collect()
    }

    fn take_up(&mut self, progress: SpeakerProgress, at: UnixMillis) {
        let SpeakerProgress { speaker, next, lost } = progress;
        let begun = Span { since: self.started_at, until: self.started_at, lost: 0 };
        let span = self.speakers.entry(speaker).or_insert(begun);
        if let Some((delivered, _)) = self.marks.iter().rev().find(|(_, durable)| *durable < next) {
            span.until = span.until.max(*delivered);
        }
        if lost > span.lost {
            (span.since, span.lost) = (at, lost);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Carried, Delivery, LaneProgress, Speaker, SpeakerProgress, UnixMillis};
    use quorate_ingest::{form::Form, relays::Delivered};
    use quorate_types::{Millis, SourceId};

    fn at(second: u64) -> UnixMillis {
        UnixMillis::ZERO.plus(Millis::from_secs(second))
    }

    fn give(carried: &Carried, name: &str, second: u64) -> Speaker {
        let body =
            format!(r#"{{"source":"{name}","samples":[{{"name":"m","at_ms":5,"value":1,"kind":"gauge"}}]}}"#);
        let batch = Form::Samples.decode(body.as_bytes(), None, body.len()).expect("it is valid");
        let speaker = Speaker::named(name);
        carried.note(&batch, &speaker, at(second));
        speaker
    }

    /// From when to when everything of these was delivered, in seconds ago; without a name, of all that are not known.
    fn told<const N: usize>(
        delivery: &mut Delivery,
        carried: &Carried,
        (second, durable): (u64, u64),
        speakers: [(&Speaker, u64, u64); N],
        names: [&str; N],
    ) -> Vec<(u64, u64)> {
        let progress = |(speaker, next, lost): (&Speaker, u64, u64)| SpeakerProgress {
            speaker: speaker.clone(),
            next,
            lost,
        };
        let speakers = speakers.into_iter().map(progress).collect();
        let heartbeat = delivery.heartbeat("a", LaneProgress { at: at(second), durable, speakers }, carried);
        let of = |name: &str| match SourceId::new(name) {
            Ok(source) => heartbeat.sources[&source].delivered,
            Err(_) => heartbeat.delivered,
        };
        let seconds = |Delivered { since_ms, until_ms }| (since_ms / 1_000, until_ms / 1_000);
        names.into_iter().map(of).map(seconds).collect()
    }

    #[test]
    fn a_time_is_delivered_once_every_body_before_it_is_answered() {
        let (mut delivery, carried) = (Delivery::new(at(100)), Carried::default());
        let [quick, slow] = ["quick", "slow"].map(|name| give(&carried, name, 101));
        let names = ["quick", "slow"];
        let mut told = |moment, next: [u64; 2], lost| {
            let speakers = [(&quick, next[0], 0), (&slow, next[1], lost)];
            told(&mut delivery, &carried, moment, speakers, names)
        };
        assert_eq!(told((110, 5), [6, 6], 0), [(10, 0), (10, 0)], "all are answered");
        assert_eq!(told((111, 9), [10, 7], 0), [(11, 0), (11, 1)], "those up to 6 are, as at 110 s");
        assert_eq!(told((112, 9), [10, 9], 0), [(12, 0), (12, 2)], "of those up to 9 one is missing");
        assert_eq!(told((113, 9), [10, 10], 0), [(13, 0), (13, 0)]);
        assert_eq!(told((114, 9), [10, 10], 1), [(14, 0), (0, 0)], "one was dropped");
        assert_eq!(told((115, 9), [10, 10], 1), [(15, 0), (1, 0)]);
    }

    #[test]
    fn what_was_turned_away_is_missing_for_whom_it_may_be_of() {
        let (mut delivery, carried) = (Delivery::new(at(100)), Carried::default());
        let [quiet, loud] = ["quiet", "loud"].map(|name| give(&carried, name, 101));
        let speakers = [(&quiet, 6, 0), (&loud, 6, 0)];
        let names = ["quiet", "loud"];
        carried.miss(Some(&loud), at(108));
        assert_eq!(told(&mut delivery, &carried, (110, 5), speakers, names), [(10, 0), (2, 0)]);
        carried.miss(None, at(111));
        assert_eq!(told(&mut delivery, &carried, (112, 5), speakers, names), [(1, 0), (1, 0)]);
    }

    #[test]
    fn what_waits_from_before_a_restart_holds_back_the_sources_that_are_not_known_yet() {
        let (mut delivery, carried) = (Delivery::new(at(100)), Carried::default());
        let (old, new) = (Speaker::named("old"), give(&carried, "new", 105));
        let mut told = |second, next| {
            told(&mut delivery, &carried, (second, 9), [(&new, 10, 0), (&old, next, 0)], ["new", ""])
        };
        assert_eq!(told(110, 3), [(10, 0), (10, 10)]);
        assert_eq!(told(111, 10), [(11, 0), (11, 0)]);
    }

    #[test]
    fn a_relay_vouches_only_as_far_as_it_has_read_its_topic() {
        let (mut delivery, carried) = (Delivery::new(at(0)), Carried::default());
        for (read, now, behind_ms) in [(4, 5, 1_000), (4, 60, 56_000), (61, 61, 0)] {
            carried.topic_read_until(at(read));
            delivery.note_topic(&carried);
            let progress = LaneProgress { at: at(now), durable: 0, speakers: Vec::new() };
            assert_eq!(delivery.heartbeat("a", progress, &carried).delivered.until_ms, behind_ms);
        }
    }
}
