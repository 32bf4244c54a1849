//! Edges as tasks share them: with their clock, their randomness, a name, and the last trouble in words.
//!
//! Invariant: an attempt that is dropped, as when its task ends, holds nobody up.

use std::{
    fmt::Display,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};
use serde::{Deserialize, Serialize};

use crate::{
    clock::{Stopwatch, wall_clock},
    edge::{Attempt, Edge, EdgeLimits, EdgeState},
};
use quorate_types::{Millis, UnixMillis};

/// How often an edge is looked at on which as much is under way as may be.
const FULL_POLL: Duration = Duration::from_millis(20);

/// An edge that several tasks use.
#[derive(Clone, Debug)]
pub struct SharedEdge(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    name: String,
    clock: Stopwatch,
    known: Mutex<Known>,
}

#[derive(Debug)]
struct Known {
    edge: Edge,
    trouble: Option<String>,
    /// When it came to answer or to be away, and when it is tried next.
    since: Option<UnixMillis>,
    next_try: Option<UnixMillis>,
}

/// What an edge is like at one moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EdgeStatus {
    /// What is on the other side.
    pub name: String,
    /// Whether it answers.
    pub state: EdgeState,
    /// Since when it does, or does not, by this process' clock; absent before the first answer or failure.
    pub since_ms: Option<UnixMillis>,
    /// What was wrong the last time that something was.
    pub trouble: Option<String>,
    /// When it is tried next; absent while it answers.
    pub next_try_ms: Option<UnixMillis>,
    /// How many attempts have ended since the process began.
    pub attempts: u64,
    /// How many of them failed.
    pub failures: u64,
}

impl SharedEdge {
    /// An edge that was not tried yet.
    #[must_use]
    pub fn new(name: impl Into<String>, limits: EdgeLimits) -> Self {
        let known = Mutex::new(Known { edge: Edge::new(limits), trouble: None, since: None, next_try: None });
        Self(Arc::new(Inner { name: name.into(), clock: Stopwatch::start(), known }))
    }

    /// Begins an attempt, if there may be one now.
    #[must_use]
    pub fn begin(&self) -> Option<UnderWay> {
        let attempt = self.lock().edge.begin(|| self.0.clock.elapsed())?;
        Some(UnderWay { edge: self.clone(), attempt: Some(attempt) })
    }

    /// Waits until there may be an attempt, and begins it.
    pub async fn ready(&self) -> UnderWay {
        loop {
            match self.begin() {
                Some(attempt) => return attempt,
                None => tokio::time::sleep(self.pause_left().max(FULL_POLL)).await,
            }
        }
    }

    /// How long until something may begin, unless what is under way is waited for.
    #[must_use]
    pub fn pause_left(&self) -> Duration {
        Duration::from_millis(self.lock().edge.pause_left(self.0.clock.elapsed()).as_millis())
    }

    /// Ends the pause: something else shows that the other side may be back.
    pub fn wake(&self) {
        self.lock().edge.wake(self.0.clock.elapsed());
    }

    /// Whether the other side is away.
    #[must_use]
    pub fn is_away(&self) -> bool {
        matches!(self.lock().edge.state(), EdgeState::Away | EdgeState::Probing)
    }

    /// What it is like now.
    #[must_use]
    pub fn status(&self) -> EdgeStatus {
        let known = self.lock();
        let (attempts, failures) = known.edge.counts();
        EdgeStatus {
            name: self.0.name.clone(),
            state: known.edge.state(),
            since_ms: known.since,
            trouble: known.trouble.clone(),
            next_try_ms: known.next_try,
            attempts,
            failures,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        // Each change is whole by itself, so it is also after a panic.
        self.0.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The metrics of edges, labelled with their names.
///
/// # Errors
/// When the encoder cannot write.
pub fn encode_edges(
    encoder: &mut DescriptorEncoder<'_>,
    edges: &[EdgeStatus],
) -> Result<(), std::fmt::Error> {
    let help = "1 while what the process depends on answers, by edge";
    let mut up = encoder.encode_descriptor("edge_up", help, None, MetricType::Gauge)?;
    for edge in edges {
        let labels = [("edge", edge.name.as_str())];
        ConstGauge::new(u64::from(edge.state == EdgeState::Up)).encode(up.encode_family(&labels)?)?;
    }
    type Count = fn(&EdgeStatus) -> u64;
    let counts: [(&str, &str, Count); 2] = [
        ("edge_attempts", "Attempts that have ended, by edge", |edge| edge.attempts),
        ("edge_failures", "Attempts that have failed, by edge", |edge| edge.failures),
    ];
    for (name, help, count) in counts {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for edge in edges {
            let labels = [("edge", edge.name.as_str())];
            ConstCounter::new(count(edge)).encode(family.encode_family(&labels)?)?;
        }
    }
    Ok(())
}

/// An attempt that is under way. Dropped without an end, it tells nothing of the other side.
#[derive(Debug)]
#[must_use]
pub struct UnderWay {
    edge: SharedEdge,
    attempt: Option<Attempt>,
}

impl UnderWay {
    /// There was an answer. Whether the other side was away until now.
    pub fn answered(mut self) -> bool {
        let Some(attempt) = self.attempt.take() else { return false };
        let mut known = self.edge.lock();
        let was_away = known.edge.answered(attempt, || self.edge.0.clock.elapsed());
        if was_away || known.since.is_none() {
            (known.since, known.next_try) = (Some(wall_clock()), None);
        }
        was_away
    }

    /// There was none, or one that asks to be left alone for so long.
    pub fn failed(mut self, trouble: impl Display, asked: Option<Duration>) {
        let asked = asked.map(|asked| Millis::new(u64::try_from(asked.as_millis()).unwrap_or(u64::MAX)));
        // Without randomness those that fail together only pause alike.
        let (now, random) = (self.edge.0.clock.elapsed(), getrandom::u64().unwrap_or_default());
        if let Some(attempt) = self.attempt.take() {
            let (mut known, wall) = (self.edge.lock(), wall_clock());
            if !matches!(known.edge.state(), EdgeState::Away | EdgeState::Probing) {
                known.since = Some(wall);
            }
            known.edge.failed(attempt, now, asked, random);
            known.next_try = Some(wall.plus(known.edge.pause_left(now)));
            known.trouble = Some(trouble.to_string());
        }
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        if let Some(attempt) = &self.attempt {
            self.edge.lock().edge.cancelled(attempt);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{EdgeLimits, EdgeState, SharedEdge};
    use quorate_types::Millis;

    #[tokio::test]
    async fn an_edge_tells_what_it_is_like_and_an_attempt_that_is_dropped_holds_nobody_up() {
        let limits = EdgeLimits {
            at_once: 1,
            first: Millis::new(50),
            longest: Millis::new(50),
            longest_asked: Millis::ZERO,
        };
        let edge = SharedEdge::new("database", limits);
        drop(edge.begin().expect("nothing is under way"));
        edge.begin().expect("the other one was dropped").failed("it is away", None);
        let status = edge.status();
        assert_eq!((status.name.as_str(), status.state), ("database", EdgeState::Away));
        assert_eq!((status.trouble.as_deref(), status.attempts, status.failures), (Some("it is away"), 1, 1));
        assert!(status.since_ms.is_some() && status.next_try_ms.is_some() && edge.is_away());
        assert!(edge.ready().await.answered(), "it was away");
        let status = edge.status();
        assert_eq!((status.state, status.next_try_ms, status.failures), (EdgeState::Up, None, 1));
    }
}
