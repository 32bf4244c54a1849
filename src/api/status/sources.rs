//! The telemetry status of each source, as counted by this replica since it started.
//!
//! Invariant: a source is listed by name only if it has series, or if a policy or token names it. All other
//! sources share one entry.

use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

use quorate_monitor::{IncompleteData, IngestTally, OverQuota, RefusalReason, SourceCounts};
use quorate_types::{SourceId, UnixMillis, Utc};

const RELAY_IS_DOWN: &str = "a relay that forwards it is down, is lagging, or does not send to this replica";

/// The telemetry counters of one source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SourceStatus {
    /// The source. Absent for the entry that combines all sources without series.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<SourceId>,
    /// The number of series that the source has.
    pub series: usize,
    /// The number of series that no policy or target selects. They are not included in reports and do not
    /// count against any quota.
    #[serde(default)]
    pub unselected: usize,
    /// The data that was dropped in the newest window in which the source exceeded an ingest quota. Absent if
    /// that has not happened in the last five minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub over_quota: Option<OverQuota>,
    /// The number of accepted data points.
    pub accepted: u64,
    /// The number of rejected data points, by reason.
    pub refused: BTreeMap<String, u64>,
    /// A human-readable summary of `refused`, with an example for each reason. Empty if no points were
    /// rejected.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// The number of the source's series that this replica left out of its newest window report.
    pub left_out: usize,
    /// The number of cumulative streams that were evicted because the source exceeded its quota.
    pub forgotten: u64,
    /// Whether a lack of samples from this source is not treated as a symptom, because a relay that forwards
    /// the source is down or lagging.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unheard: bool,
    /// The reason why this replica may have missed samples of the source. If present, a lack of samples does
    /// not prove that the source stopped sending, and values computed from its samples are only lower or
    /// upper bounds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unknown: Option<DataGapStatus>,
}

/// The reason why a replica may have missed samples of a source, so that it cannot tell whether the source
/// has stopped sending.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DataGapStatus {
    /// The machine-readable cause, such as `late` or `relay_unconfirmed`.
    pub cause: String,
    /// A human-readable description of the cause and of what to do.
    pub detail: String,
    /// The start of the first window that lost data.
    pub since_ms: UnixMillis,
    /// The identifier of the relay that sends nothing to this replica, if that is the cause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<String>,
}

impl DataGapStatus {
    fn from_incomplete_data(IncompleteData { cause, since, relay }: &IncompleteData) -> Self {
        Self {
            cause: cause.as_str().to_owned(),
            detail: if relay.is_some() { RELAY_IS_DOWN } else { cause.description_and_remedy() }.to_owned(),
            since_ms: *since,
            relay: relay.clone(),
        }
    }
}

impl SourceStatus {
    /// Returns the status of every source that has sent data.
    #[must_use]
    pub fn list_from_tally(tally: &IngestTally) -> Vec<Self> {
        let named = tally.by_source.iter().map(|(source, counts)| Self::from_counts(Some(source), counts));
        let mut statuses = Vec::from_iter(named);
        if tally.others != SourceCounts::default() {
            statuses.push(Self::from_counts(None, &tally.others));
        }
        statuses
    }

    /// Converts the monitor's counts for a source to its status. `source` is `None` for the entry that all
    /// unlisted sources share.
    fn from_counts(source: Option<&SourceId>, counts: &SourceCounts) -> Self {
        let refused = counts.refused.iter().map(|(reason, points)| (reason.to_string(), *points));
        Self {
            source: source.cloned(),
            series: counts.series,
            unselected: counts.unselected,
            over_quota: counts.over_quota,
            accepted: counts.accepted,
            refused: refused.collect(),
            why: counts.describe_refused_points(),
            left_out: counts.left_out,
            forgotten: counts.forgotten,
            unheard: counts.unheard,
            unknown: counts.incomplete.as_ref().map(DataGapStatus::from_incomplete_data),
        }
    }

    /// Returns a warning if this replica may have lost data of the source, so that missing samples do not
    /// prove that it has stopped sending. `unknown` is such a gap, and `unheard` means that its relay is down
    /// or lagging. Returns `None` if neither applies, and for the entry that all unlisted sources share.
    #[must_use]
    pub fn unknown_silence_message(&self) -> Option<String> {
        let source = self.source.as_ref()?;
        let Some(DataGapStatus { detail, since_ms, relay, .. }) = &self.unknown else {
            // A replica of an earlier release reports no cause.
            return self.unheard.then(|| {
                format!(
                    "source {source}: cannot tell whether it has stopped sending: a relay that forwards it \
                     is down or lagging"
                )
            });
        };
        let forget = relay.as_ref().map_or_else(String::new, |relay| {
            format!(
                "; if the relay was removed permanently, run `quorate relay --forget {} --to ...`",
                relay.escape_debug()
            )
        });
        Some(format!(
            "source {source}: data may be missing since {}, so policies cannot tell whether it has stopped \
             sending: {detail}{forget}",
            Utc(*since_ms)
        ))
    }

    /// Returns a warning if at least a tenth of the source's points were rejected.
    #[must_use]
    pub fn rejected_points_warning(&self) -> Option<String> {
        let refused: u64 = self.refused.values().sum();
        let all = refused.saturating_add(self.accepted);
        if refused == 0 || refused < all / 10 {
            return None;
        }
        let source = self.source.as_ref().map_or_else(
            || "sources that have no accepted series".to_owned(),
            |source| format!("source {source}"),
        );
        // If every rejected point was too late or too early, the source's clock is the likely cause.
        let is_time = |reason: &String| {
            [RefusalReason::Late, RefusalReason::Future].iter().any(|time| time.as_str() == reason)
        };
        let advice = if self.refused.keys().all(is_time) {
            "; check its clock, unless a relay was delivering a backlog of old points"
        } else {
            ""
        };
        Some(format!(
            "{source}: {refused} of {all} points were rejected since the replica started: {}{advice}",
            self.why
        ))
    }

    /// Returns the data that was dropped because the source exceeded its ingest quota, if any. The source's
    /// remaining data and other sources are not affected.
    #[must_use]
    pub fn quota_loss(&self) -> Option<QuotaLoss<'_>> {
        let is_above = self.forgotten > 0 || self.points_over_quota() > 0;
        is_above.then_some(QuotaLoss(self))
    }

    fn points_over_quota(&self) -> u64 {
        self.refused.get(RefusalReason::TooManySamples.as_str()).copied().unwrap_or_default()
    }
}

/// Displays what a source lost by exceeding its quota.
#[derive(Clone, Copy, Debug)]
pub struct QuotaLoss<'a>(&'a SourceStatus);

impl fmt::Display for QuotaLoss<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(status) = self;
        match &status.source {
            Some(source) => write!(f, "source {source} sends")?,
            None => f.write_str("sources that have no accepted series send")?,
        }
        f.write_str(" more than the per-source quota; lost since the replica started:")?;
        match (status.points_over_quota(), status.forgotten) {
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
    use quorate_monitor::{IngestTally, RefusalReason, SourceCounts};
    use quorate_types::SourceId;

    #[test]
    fn rejected_points_are_reported_with_the_reason() {
        let reported = |accepted, late| {
            let counts = SourceCounts {
                accepted,
                refused: BTreeMap::from([(RefusalReason::Late, late)]),
                examples: BTreeMap::from([(RefusalReason::Late, "its clock".to_owned())]),
                ..SourceCounts::default()
            };
            let source = SourceId::new("etl").expect("a valid name");
            SourceStatus::from_counts(Some(&source), &counts).rejected_points_warning()
        };
        let all = "source etl: 6 of 6 points were rejected since the replica started: 6 late (its clock); check \
             its clock, unless a relay was delivering a backlog of old points";
        assert_eq!(reported(0, 6).as_deref(), Some(all));
        assert!(reported(9, 1).is_some());
        assert_eq!((reported(100, 1), reported(0, 0)), (None, None));
    }

    #[test]
    fn a_source_whose_relay_is_down_is_reported() {
        let source = SourceId::new("etl").expect("a valid name");
        let reported = |unheard| {
            SourceStatus::from_counts(Some(&source), &SourceCounts { unheard, ..SourceCounts::default() })
                .unknown_silence_message()
        };
        assert!(reported(true).is_some_and(|reported| {
            reported.starts_with("source etl: cannot tell whether it has stopped sending: a relay")
        }));
        assert_eq!(reported(false), None);
    }

    #[test]
    fn only_sources_over_their_quota_are_reported() {
        let counts = |refused: &[(RefusalReason, u64)], forgotten| SourceCounts {
            series: 3,
            accepted: 5,
            refused: refused.iter().copied().collect(),
            examples: BTreeMap::new(),
            left_out: 0,
            forgotten,
            ..SourceCounts::default()
        };
        let rows = [
            ("calm", counts(&[(RefusalReason::Late, 2)], 0), None),
            ("loud", counts(&[(RefusalReason::TooManySamples, 7)], 0), Some("started: 7 points")),
            ("many", counts(&[], 9), Some("started: the last values of 9 streams")),
            (
                "both",
                counts(&[(RefusalReason::TooManySamples, 1)], 2),
                Some("1 points and the last values of 2 streams"),
            ),
        ];
        let mut tally = IngestTally::default();
        for (name, counts, _) in &rows {
            tally.by_source.insert(SourceId::new(*name).expect("a valid name"), counts.clone());
        }
        let reported = SourceStatus::list_from_tally(&tally);
        assert_eq!(reported.len(), rows.len(), "there is no entry for other sources");
        for (name, _, words) in rows {
            let status =
                reported.iter().find(|one| one.source.as_ref().is_some_and(|source| source.as_str() == name));
            let text = status.and_then(SourceStatus::quota_loss).map(|above| above.to_string());
            assert_eq!(text.is_some(), words.is_some(), "{name}: {text:?}");
            assert!(text.zip(words).is_none_or(|(text, words)| text.contains(words)), "{name}");
        }
    }
}
