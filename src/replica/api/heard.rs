//! Which agents ask for heads: one that no longer does is away, and nobody applies its target's plans.
//!
//! An agent names its target or its key in a header, which proves nothing and lets nobody in. The first released agents do not. Invariant:
//! the names kept are bounded, whatever clients send.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use axum::http::HeaderMap;

use quorate_execute::feed::TARGET_HEADER;
use quorate_types::{KeyId, Millis, TargetId, UnixMillis};

/// More than a cluster's targets; further names are not kept.
const MAX_NAMES: usize = 16_384;

/// An agent asks again within a third of the time after which heads are stale, and no answer takes longer than 30 s.
const SILENT_AFTER: Millis = Millis::from_secs(60);

/// How often the targets of a key are looked up. Its agent asks after each block while plans are logged.
const LOOK_UP_EVERY: Millis = Millis::from_secs(5);

/// When an agent of each target last asked, by this replica's clock.
#[derive(Clone, Debug, Default)]
pub struct HeardAgents(Arc<Mutex<Heard>>);

#[derive(Debug, Default)]
struct Heard {
    named: BTreeMap<TargetId, UnixMillis>,
    /// When the targets of each bound key were last looked up.
    keys: BTreeMap<KeyId, UnixMillis>,
    /// When somebody last asked without a name: it may be the agent of any target.
    unnamed: Option<UnixMillis>,
}

impl HeardAgents {
    /// Notes whom a request names.
    pub(super) fn note(&self, headers: &HeaderMap, now: UnixMillis) {
        let target = headers.get(TARGET_HEADER).and_then(|name| TargetId::new(name.to_str().ok()?).ok());
        let mut heard = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match target {
            Some(target) if heard.named.len() < MAX_NAMES || heard.named.contains_key(&target) => {
                heard.named.insert(target, now);
            }
            Some(_) => {}
            None => heard.unnamed = Some(now),
        }
    }

    /// Notes that the agent of these targets, to which its key is bound, has asked.
    pub(super) fn note_key<'a>(
        &self,
        key: KeyId,
        targets: impl Iterator<Item = &'a TargetId>,
        now: UnixMillis,
    ) {
        let heard = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if heard().keys.get(&key).is_some_and(|last| now.since(*last) < LOOK_UP_EVERY) {
            return;
        }
        let asked: Vec<_> = targets.map(|target| (target.clone(), now)).collect();
        if !asked.is_empty() {
            let mut heard = heard();
            heard.keys.insert(key, now);
            heard.named.extend(asked);
        }
    }

    /// When an agent that named this target last asked.
    #[must_use]
    pub fn last_asked(&self, target: &TargetId) -> Option<UnixMillis> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).named.get(target).copied()
    }

    /// Since when the target's agent is silent; `None` while it asks. One that was never heard here is silent since `unheard`, if that
    /// is given, or since somebody last asked without a name.
    #[must_use]
    pub fn silent_since(
        &self,
        target: &TargetId,
        unheard: Option<UnixMillis>,
        now: UnixMillis,
    ) -> Option<UnixMillis> {
        let heard = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let unheard = unheard.map(|unheard| heard.unnamed.map_or(unheard, |unnamed| unnamed.max(unheard)));
        heard.named.get(target).copied().or(unheard).filter(|last| now.since(*last) >= SILENT_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::{HeardAgents, TARGET_HEADER};
    use axum::http::HeaderMap;
    use quorate_types::{TargetId, UnixMillis};

    #[test]
    fn an_agent_that_asked_and_no_longer_does_is_silent() {
        let heard = HeardAgents::default();
        let of = |name: &str| {
            HeaderMap::from_iter([(TARGET_HEADER.parse().expect("a header"), name.parse().expect("a value"))])
        };
        heard.note(&of("airflow/pool"), UnixMillis::new(1_000));
        heard.note(&of("no name!"), UnixMillis::new(1_000));
        heard.note(&HeaderMap::new(), UnixMillis::new(1_000));
        let since = |name: &str, unheard: Option<u64>, now| {
            let target = TargetId::new(name).expect("a name");
            heard.silent_since(&target, unheard.map(UnixMillis::new), UnixMillis::new(now))
        };
        assert_eq!(
            heard.last_asked(&TargetId::new("airflow/pool").expect("a name")),
            Some(UnixMillis::new(1_000))
        );
        assert_eq!(since("airflow/pool", Some(0), 60_999), None);
        assert_eq!(since("airflow/pool", Some(0), 61_000), Some(UnixMillis::new(1_000)));
        assert_eq!(since("airflow/other", None, 61_000), None);
        assert_eq!(since("airflow/other", Some(500), 61_000), Some(UnixMillis::new(1_000)));
        // A released agent, which tells nobody its name.
        heard.note(&HeaderMap::new(), UnixMillis::new(50_000));
        assert_eq!(since("airflow/other", Some(500), 109_999), None);
        assert_eq!(
            since("airflow/pool", None, 61_000),
            Some(UnixMillis::new(1_000)),
            "this one has said its name"
        );
    }
}
