//! Vitals: health measurements of consensus, the network and replicas, sampled once per window and tracked as
//! trends.
//!
//! They are local measurements since this replica entered the epoch, and no decision depends on them.
//! Invariant: a warning is shown exactly as long as its cause persists.

use std::{collections::BTreeMap, time::Duration};

use crate::status::trend::Trend;
use quorate_api::status::{Vital, VitalKind};
use quorate_consensus_io::{task::ConsensusStatus, transport::LinksStatus};
use quorate_types::{ConductCounter, Millis, ReplicaIndex, UnixMillis, Utc};

/// The minimum slowdown for a warning, in microseconds. A latency must exceed both twice its baseline and its
/// baseline plus this margin. Smaller changes are noise on a busy machine.
const MIN_SLOWDOWN_MICROS: i64 = 25_000;

/// How far in advance operators are warned that a limit will be reached. It is long enough that an operator
/// who is away for a week still sees the warning in time.
const WARNING_LEAD_TIME: Millis = Millis::from_secs(14 * 86_400);

/// The minimum change in clock offset that counts as drift, in microseconds. Pings measure the offset only to
/// within half a round trip.
const MIN_DRIFT_US: i64 = 100_000;

/// The minimum loss of free space that counts as a filling disk. It exceeds the variation of an idle
/// journal's size between checkpoints.
const MIN_DISK_GROWTH_BYTES: i64 = 64 * 1024 * 1024;

const MICROS_PER_MILLI: i64 = 1_000;

pub(crate) struct HealthMeasurementInputs<'a> {
    pub(crate) consensus: &'a ConsensusStatus,
    pub(crate) links: &'a LinksStatus,
    pub(crate) commit_time: Option<Millis>,
    pub(crate) disk_free_bytes: Option<u64>,
    pub(crate) clock_tolerance: Millis,
}

#[derive(Debug, Default)]
pub(crate) struct HealthTrends {
    trends: BTreeMap<(VitalKind, Option<ReplicaIndex>), Trend>,
    /// The consensus status at the previous measurement.
    before: ConsensusStatus,
}

impl HealthTrends {
    /// Records one window's health measurements, and returns the current value, baseline and any warning for
    /// each.
    pub(crate) fn record_measurements(
        &mut self,
        measured: &HealthMeasurementInputs<'_>,
        now: UnixMillis,
    ) -> Vec<Vital> {
        let before = std::mem::replace(&mut self.before, measured.consensus.clone());
        for (kind, peer, value) in collect_samples(measured, &before) {
            self.trends.entry((kind, peer)).or_default().add(now, value);
        }
        let mut vitals = Vec::new();
        for (&(kind, peer), trend) in &self.trends {
            let Some(current) = trend.recent_median() else { continue };
            let warning = warning_for_trend(kind, peer, trend, measured.clock_tolerance, now);
            vitals.push(Vital { kind, peer, now: current, usual: trend.baseline(), warning });
        }
        vitals
    }
}

/// Returns one window's value of each health measurement, with the peer that it concerns. Times are in
/// microseconds. `before` is the consensus status at the previous measurement.
fn collect_samples(
    measured: &HealthMeasurementInputs<'_>,
    before: &ConsensusStatus,
) -> Vec<(VitalKind, Option<ReplicaIndex>, i64)> {
    let HealthMeasurementInputs { consensus, links, commit_time, disk_free_bytes, .. } = measured;
    let mean_micros =
        |took: Duration, times: u64| i64::try_from(took.as_micros().checked_div(times.into())?).ok();
    let flush_time = mean_micros(
        consensus.sync_time.saturating_sub(before.sync_time),
        consensus.syncs.saturating_sub(before.syncs),
    );
    let to_micros = |took: Duration| i64::try_from(took.as_micros()).ok();
    let commit_time = commit_time.and_then(|took| to_micros(Duration::from_millis(took.as_millis())));
    let mut samples = vec![
        (VitalKind::CommitTime, None, commit_time),
        (VitalKind::FlushTime, None, flush_time),
        (VitalKind::ClockOffset, None, clock_offset_micros(links)),
        (VitalKind::DiskRoom, None, disk_free_bytes.and_then(|capacity| i64::try_from(capacity).ok())),
    ];
    for link in &links.peers {
        let increase = |counter| {
            consensus.observed.get(link.peer, counter).saturating_sub(before.observed.get(link.peer, counter))
        };
        // A vote that never arrived has no delay, so it is left out of the mean.
        let votes =
            increase(ConductCounter::VotesAwaited).saturating_sub(increase(ConductCounter::VotesWithheld));
        samples.push((
            VitalKind::VoteDelay,
            Some(link.peer),
            mean_micros(Duration::from_millis(increase(ConductCounter::VoteDelayMs)), votes),
        ));
        samples.push((VitalKind::RoundTrip, Some(link.peer), link.round_trip.and_then(to_micros)));
    }
    samples.into_iter().filter_map(|(kind, peer, value)| Some((kind, peer, value?))).collect()
}

/// Returns how far this replica's clock is ahead of the median clock, or `None` if no peer's clock is known.
fn clock_offset_micros(links: &LinksStatus) -> Option<i64> {
    let mut clocks_ahead_ms = Vec::from_iter(links.peers.iter().filter_map(|link| link.clock_ahead_ms));
    if clocks_ahead_ms.is_empty() {
        return None;
    }
    // The median includes this replica's own clock, which is not ahead of itself.
    clocks_ahead_ms.push(0);
    let median_ahead_ms = crate::status::trend::median(clocks_ahead_ms.into_iter())?;
    // The median is measured against this clock, so this clock's offset has the opposite sign.
    Some(median_ahead_ms.saturating_mul(-MICROS_PER_MILLI))
}

/// Returns a warning if a latency has risen well above its baseline, or if the clock or the disk will soon
/// reach its limit. `trend` holds microseconds, or free bytes for the disk. `tolerance` is the largest clock
/// offset at which the replica still sends reports.
fn warning_for_trend(
    kind: VitalKind,
    peer: Option<ReplicaIndex>,
    trend: &Trend,
    tolerance: Millis,
    now: UnixMillis,
) -> Option<String> {
    // A limit is reported only if it is near. One that is already overdue is dated today.
    let day_if_soon = |at: UnixMillis| (at.since(now) <= WARNING_LEAD_TIME).then(|| format_day(at.max(now)));
    let slower = |what: String| {
        let current = trend.recent_median()?;
        let usual = trend.baseline()?;
        // Require both a relative and an absolute rise, because small latencies are noisy.
        let is_slower =
            current > usual.saturating_mul(2) && current > usual.saturating_add(MIN_SLOWDOWN_MICROS);
        is_slower.then(|| {
            format!("{what} {} ms, usually {} ms", current / MICROS_PER_MILLI, usual / MICROS_PER_MILLI)
        })
    };
    let peer = peer.map_or_default(|peer| peer.to_string());
    match kind {
        VitalKind::CommitTime => slower("consensus has slowed down: a commit takes".to_owned()),
        VitalKind::RoundTrip => slower(format!("the link to {peer} has slowed down: a round trip takes")),
        VitalKind::VoteDelay => slower(format!("{peer} has slowed down: its votes are behind by")),
        VitalKind::FlushTime => slower("the journal's disk has slowed down: a flush takes".to_owned()),
        VitalKind::ClockOffset => {
            let tolerance_micros = i64::try_from(tolerance.times(1_000).as_millis()).ok()?;
            let offset_micros = trend.recent_median()?;
            // The limit lies on the side to which the clock is off. An exact clock has no such side.
            let limit = tolerance_micros * offset_micros.signum();
            if limit == 0 {
                return None;
            }
            let at = trend.predict_crossing(limit, MIN_DRIFT_US)?;
            Some(format!(
                "the clock drifts: it is {} ms off, and at this rate the replica will stop sending \
                     reports on {}",
                offset_micros / MICROS_PER_MILLI,
                day_if_soon(at)?
            ))
        }
        VitalKind::DiskRoom => {
            let no_free_bytes = 0;
            let full_at = trend.predict_crossing(no_free_bytes, MIN_DISK_GROWTH_BYTES)?;
            Some(format!("the journal's disk will be full on {}", day_if_soon(full_at)?))
        }
    }
}

/// Formats a date with its weekday, to help operators plan.
fn format_day(at: UnixMillis) -> String {
    const WEEKDAYS_FROM_UNIX_EPOCH: [&str; 7] =
        ["Thursday", "Friday", "Saturday", "Sunday", "Monday", "Tuesday", "Wednesday"];
    let name = WEEKDAYS_FROM_UNIX_EPOCH[(at.as_millis() / 86_400_000 % 7) as usize];
    format!("{name}, {}", Utc(at).to_rfc_3339().get(..10).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{HealthMeasurementInputs, HealthTrends};
    use quorate_consensus_io::{
        task::ConsensusStatus,
        transport::{LinkStatus, LinksStatus},
    };
    use quorate_types::{ConductCounter, Millis, ReplicaIndex, UnixMillis};

    /// Friday, 2027-01-01.
    const START_MS: u64 = 1_798_761_600_000;

    /// Simulates six hours of healthy or degrading measurements and returns the final warnings.
    fn simulate_warnings(goes_wrong: bool) -> Vec<String> {
        let mut vitals = HealthTrends::default();
        let mut consensus = ConsensusStatus::default();
        let mut shown = Vec::new();
        for window in 0..2_160_u32 {
            let worn = if goes_wrong { window } else { window % 7 };
            let is_late = goes_wrong && window > 2_150;
            consensus.syncs += 10;
            consensus.sync_time += Duration::from_millis(if is_late { 900 } else { 20 });
            let link = |index: u16| {
                let peer = ReplicaIndex::new(index);
                consensus.observed.add(peer, ConductCounter::VotesAwaited, 10);
                consensus.observed.add(
                    peer,
                    ConductCounter::VoteDelayMs,
                    if is_late && index == 2 { 1_200 } else { 30 },
                );
                let round_trip = Some(Duration::from_millis(8));
                let clock_ahead_ms = Some(-i64::from(worn / 4));
                LinkStatus { round_trip, clock_ahead_ms, ..LinkStatus::new(peer, "r:1") }
            };
            let links = LinksStatus { peers: (1..4).map(link).collect(), ..LinksStatus::default() };
            let measured = HealthMeasurementInputs {
                consensus: &consensus,
                links: &links,
                commit_time: Some(Millis::new(20)),
                disk_free_bytes: Some(38_000_000_000 - u64::from(worn) * 1_000_000),
                clock_tolerance: Millis::from_secs(5),
            };
            shown =
                vitals.record_measurements(&measured, UnixMillis::new(START_MS + u64::from(window) * 10_000));
        }
        shown.into_iter().filter_map(|vital| vital.warning).collect()
    }

    #[test]
    fn slowdowns_clock_drift_and_a_filling_disk_raise_early_warnings() {
        assert_eq!(simulate_warnings(false), [""; 0]);
        let expected = [
            "r2 has slowed down: its votes are behind by 120 ms, usually 3 ms",
            "the journal's disk has slowed down: a flush takes 90 ms, usually 2 ms",
            "the clock drifts: it is 539 ms off, and at this rate the replica will stop sending \
                 reports on Sunday, 2027-01-03",
            "the journal's disk will be full on Tuesday, 2027-01-05",
        ];
        assert_eq!(simulate_warnings(true), expected);
    }
}
