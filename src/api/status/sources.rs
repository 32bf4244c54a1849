//! What a status says of the telemetry of each source, as this replica counted it since its start. Invariant: it names only sources with
//! series or that policies or tokens name, and the rest together.

use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

use quorate_monitor::{Incomplete, OverQuota, Reason, SourceCounts, Tally};
use quorate_types::{SourceId, UnixMillis, Utc};

const RELAY_IS_DOWN: &str = "a relay that carries it is down, or does not send to this replica";

/// What became of a source's telemetry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SourceStatus {
    /// The source; absent for all that have no series.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<SourceId>,
    /// How many series it has.
    pub series: usize,
    /// How many of them no policy or target names: reports do not carry these, and they count against no quota.
    #[serde(default)]
    pub unselected: usize,
    /// What it lost in the newest window in which it reached a quota; absent after five minutes without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub over_quota: Option<OverQuota>,
    /// Data points that count.
    pub accepted: u64,
    /// Data points that do not, by reason.
    pub refused: BTreeMap<String, u64>,
    /// The same in words, with an example of each reason; empty when all count.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// How many of its series the newest report leaves out.
    pub left_out: usize,
    /// Cumulative streams that were forgotten because it has more than its share.
    pub forgotten: u64,
    /// Whether its silence does not count, because a relay that carries it is away or behind.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unheard: bool,
    /// Why samples of it may be missing, so that its silence is unknown and its values are only bounds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unknown: Option<UnknownStatus>,
}

/// Why a source's silence is unknown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct UnknownStatus {
    /// The cause's name, such as `late` or `relay_unconfirmed`.
    pub cause: String,
    /// The cause and the next step, for people.
    pub detail: String,
    /// The start of the first window with a loss.
    pub since_ms: UnixMillis,
    /// The identifier of the relay that sends nothing to this replica, if that is the cause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<String>,
}

impl UnknownStatus {
    fn of(Incomplete { cause, since, relay }: &Incomplete) -> Self {
        Self {
            cause: cause.as_str().to_owned(),
            detail: if relay.is_some() { RELAY_IS_DOWN } else { cause.advice() }.to_owned(),
            since_ms: *since,
            relay: relay.clone(),
        }
    }
}

impl SourceStatus {
    /// All that sent something.
    #[must_use]
    pub fn all(tally: &Tally) -> Vec<Self> {
        let named = tally.by_source.iter().map(|(source, counts)| Self::of(Some(source), counts));
        let others = Some(&tally.others).filter(|others| **others != SourceCounts::default());
        named.chain(others.map(|others| Self::of(None, others))).collect()
    }

    fn of(source: Option<&SourceId>, counts: &SourceCounts) -> Self {
        let refused = counts.refused.iter().map(|(reason, points)| (reason.to_string(), *points));
        Self {
            source: source.cloned(),
            series: counts.series,
            unselected: counts.unselected,
            over_quota: counts.over_quota,
            accepted: counts.accepted,
            refused: refused.collect(),
            why: counts.refused_in_words(),
            left_out: counts.left_out,
            forgotten: counts.forgotten,
            unheard: counts.unheard,
            unknown: counts.incomplete.as_ref().map(UnknownStatus::of),
        }
    }

    /// Explains why no policy treats the source as silent, if that is so.
    #[must_use]
    pub fn stopped(&self) -> Option<String> {
        let source = self.source.as_ref()?;
        let Some(UnknownStatus { detail, since_ms, relay, .. }) = &self.unknown else {
            // A replica of an earlier release gives no cause.
            return self.unheard.then(|| {
                format!("source {source}: silence is unknown: a relay that carries it is down or behind")
            });
        };
        let forget = relay.as_ref().map_or_else(String::new, |relay| {
            format!(
                "; if it is gone for good, run `quorate relay --forget {} --to ...`",
                relay.escape_debug()
            )
        });
        Some(format!("source {source}: silence is unknown since {}: {detail}{forget}", Utc(*since_ms)))
    }

    /// What is wrong with a source of whose points a tenth or more do not count.
    #[must_use]
    pub fn mostly_refused(&self) -> Option<String> {
        let refused: u64 = self.refused.values().sum();
        let all = refused.saturating_add(self.accepted);
        let source = self
            .source
            .as_ref()
            .map_or_else(|| "sources without series".to_owned(), |source| format!("source {source}"));
        (refused > 0 && refused >= all / 10).then(|| {
            let is_time =
                |reason: &String| [Reason::Late, Reason::Future].iter().any(|time| time.as_str() == reason);
            let advice = if self.refused.keys().all(is_time) {
                "; check its clock, unless a relay was catching up"
            } else {
                ""
            };
            format!("{source}: {refused} of {all} points since the start do not count: {}{advice}", self.why)
        })
    }

    /// What the source lost because it sends more than its share; nothing else of it is lost, and nothing of others.
    #[must_use]
    pub fn above_its_share(&self) -> Option<AboveShare<'_>> {
        let is_above = self.forgotten > 0 || self.without_room() > 0;
        is_above.then_some(AboveShare(self))
    }

    fn without_room(&self) -> u64 {
        self.refused.get(Reason::TooManySamples.as_str()).copied().unwrap_or_default()
    }
}

/// A source above its share, for people.
#[derive(Clone, Copy, Debug)]
pub struct AboveShare<'a>(&'a SourceStatus);

impl fmt::Display for AboveShare<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(status) = self;
        match &status.source {
            Some(source) => write!(f, "source {source} sends")?,
            None => f.write_str("sources without series send")?,
        }
        f.write_str(" more than the share of one source; lost since the start:")?;
        match (status.without_room(), status.forgotten) {
            (points, 0) => write!(f, " {points} points"),
            (0, streams) => write!(f, " the last values of {streams} streams"),
            (points, streams) => write!(f, " {points} points and the last values of {streams} streams"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::SourceStatus;
    use quorate_monitor::{Reason, SourceCounts, Tally};
    use quorate_types::SourceId;

    #[test]
    fn a_source_whose_points_do_not_count_is_told_with_the_reason() {
        let told = |accepted, late| {
            let counts = SourceCounts {
                accepted,
                refused: BTreeMap::from([(Reason::Late, late)]),
                examples: BTreeMap::from([(Reason::Late, "its clock".to_owned())]),
                ..SourceCounts::default()
            };
            let source = SourceId::new("etl").expect("a valid name");
            SourceStatus::of(Some(&source), &counts).mostly_refused()
        };
        let all = "source etl: 6 of 6 points since the start do not count: 6 late (its clock); check its clock, unless a relay was catching up";
        assert_eq!(told(0, 6).as_deref(), Some(all));
        assert!(told(9, 1).is_some());
        assert_eq!((told(100, 1), told(0, 0)), (None, None));
    }

    #[test]
    fn a_source_whose_relay_is_away_is_told() {
        let source = SourceId::new("etl").expect("a valid name");
        let told = |unheard| {
            SourceStatus::of(Some(&source), &SourceCounts { unheard, ..SourceCounts::default() }).stopped()
        };
        assert!(told(true).is_some_and(|told| told.starts_with("source etl: silence is unknown: a relay")));
        assert_eq!(told(false), None);
    }

    #[test]
    fn only_a_source_above_its_share_is_told_of() {
        let counts = |refused: &[(Reason, u64)], forgotten| SourceCounts {
            series: 3,
            accepted: 5,
            refused: refused.iter().copied().collect(),
            examples: BTreeMap::new(),
            left_out: 0,
            forgotten,
            ..SourceCounts::default()
        };
        let rows = [
            ("calm", counts(&[(Reason::Late, 2)], 0), None),
            ("loud", counts(&[(Reason::TooManySamples, 7)], 0), Some("start: 7 points")),
            ("many", counts(&[], 9), Some("start: the last values of 9 streams")),
            (
                "both",
                counts(&[(Reason::TooManySamples, 1)], 2),
                Some("1 points and the last values of 2 streams"),
            ),
        ];
        let mut tally = Tally::default();
        for (name, counts, _) in &rows {
            tally.by_source.insert(SourceId::new(*name).expect("a valid name"), counts.clone());
        }
        let told = SourceStatus::all(&tally);
        assert_eq!(told.len(), rows.len(), "nothing came from others");
        for (name, _, words) in rows {
            let status =
                told.iter().find(|one| one.source.as_ref().is_some_and(|source| source.as_str() == name));
            let text = status.and_then(SourceStatus::above_its_share).map(|above| above.to_string());
            assert_eq!(text.is_some(), words.is_some(), "{name}: {text:?}");
            assert!(text.zip(words).is_none_or(|(text, words)| text.contains(words)), "{name}");
        }
    }
}
