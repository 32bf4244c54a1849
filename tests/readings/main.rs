//! Checks the readings of rules 4 against oracles that share no code with them: a real Prometheus server for gauges
//! and histograms, and the generator's own events for counters. `spec/readings.md` is the contract.
//!
//! `QUORATE_SEEDS=100..200` runs other seeds than the first few.

mod cluster;
mod golden;
mod pages;
mod policies;
mod prometheus;
mod requests;
mod senders;
mod situations;
#[path = "../support/transcript.rs"]
mod transcript;

use std::{collections::BTreeMap, ops::Range};

use self::{
    cluster::{Faults, Firings, Outcome},
    policies::{OVER, genesis},
    prometheus::Prometheus,
    requests::to_float,
    senders::{Event, Export, HOLD, Job, LOOKBACK, Process, Time, Transport, WINDOW},
};
use quorate_documents::{
    finding::Interval,
    policy::{Policy, SeriesAggregation, Statistic},
    reading::IndicatorReading,
};
use quorate_types::UnixMillis;

const QUICK_SEEDS: Range<u64> = 0..8;
/// A counter first rises soon after a start or an outage, an end marker shares a window with a sample, two exports in
/// a row are deferred, and replicas restart during an outage.
const RARE_SEEDS: [u64; 5] = [1_677, 1_781, 1_862, 3_789, 3_857];
/// The number of seeds that share one Prometheus server, which keeps all their series in memory.
const SEEDS_PER_SERVER: usize = 100;
/// The Unix time at which every run starts. It is a multiple of the window.
const ORIGIN: i64 = 1_700_000_000_000;
/// Covers the nine decimal places of a quantity, and the exclusive lower bound of a bucket.
const TOLERANCE: f64 = 1e-6;

fn count(events: &[Event]) -> f64 {
    to_float(i64::try_from(events.len()).expect("there are few"))
}

/// One seed's job and faults.
struct Case {
    job: Job,
    faults: Faults,
    grace: Time,
}

impl Case {
    fn new(seed: u64, faults: Faults) -> Self {
        let job = Job::draw(seed);
        let grace = genesis(&job).parameters.grace.as_millis().cast_signed();
        Self { job, faults, grace }
    }

    /// Returns whether no sender started or ended, no replica started and nothing was lost, in the `period` before `end`.
    fn is_settled(&self, end: Time, period: Time) -> bool {
        let restarts = self.faults.restarts.iter().map(|time| (*time, time + 2 * WINDOW));
        let outage = self.faults.outage.iter().map(|outage| (outage.start - WINDOW, outage.end + 2 * WINDOW));
        let resumes = self
            .faults
            .resumes
            .iter()
            .map(|resume| (resume.downtime.start - 2 * WINDOW, resume.downtime.end + 2 * WINDOW));
        restarts
            .chain(resumes)
            .chain(outage)
            .chain(self.job.deploy)
            .chain([(0, 0)])
            .all(|(from, to)| end <= from || end >= to + period)
    }

    /// Returns whether a process's newest export leaves out a delta so late in the window that it counts in the next one.
    fn is_deferred(&self, process: &Process, end: Time) -> bool {
        let newest = process.exports_before(end).last().filter(|newest| newest.at >= end - WINDOW / 20);
        self.job.transport == Transport::OtlpDelta
            && newest.is_some_and(|newest| process.events_in(newest.previous, newest.at).is_empty())
    }

    /// Returns whether the newest window with an OTLP histogram is the first that a replica has, whose weight is an estimate.
    fn has_first_values(&self, process: &Process, end: Time) -> bool {
        let exports = process.exports_before(end);
        let first_after = |time| {
            exports
                .iter()
                .find(|export| export.at > time && !process.events_in(export.previous, export.at).is_empty())
        };
        let is_newest = |first: &Export| {
            exports
                .last()
                .is_some_and(|newest| newest.at / WINDOW == first.at / WINDOW && newest.at >= end - LOOKBACK)
        };
        !self.job.transport.is_scraped()
            && [0, self.received_from(end)].into_iter().filter_map(first_after).any(is_newest)
    }

    /// Returns whether the counter has been exported, with nothing lost, for all of `over` before `end`.
    fn has_whole_period(&self, end: Time) -> bool {
        let received_from = self.faults.outage.as_ref().map_or(0, |outage| outage.end).max(LOOKBACK);
        let has_counter = |process: &Process| {
            let exports = process.exports_before(end - OVER - WINDOW);
            exports.iter().any(|export| {
                export.at > received_from && !process.events_in(export.previous, export.at).is_empty()
            })
        };
        self.is_settled(end, LOOKBACK + OVER + WINDOW) && self.job.processes.iter().any(has_counter)
    }

    /// Returns whether an outage starts in the window, so that a sender's newest sample that arrived may not be its last.
    fn is_cut_short(&self, end: Time) -> bool {
        self.faults
            .outage
            .as_ref()
            .is_some_and(|outage| (end - WINDOW..end + self.grace).contains(&outage.start))
    }

    /// Returns the events in a process's newest window with samples, if the counter has a value at `end`.
    fn newest_increase(&self, process: &Process, end: Time) -> Option<f64> {
        let exports =
            process.exports_before(if self.is_deferred(process, end) { end - WINDOW / 20 } else { end });
        let newest = exports.last().filter(|newest| newest.at >= end - LOOKBACK)?;
        let has_ended = requests::ended_at(process, self.grace).is_some_and(|ended| ended < end);
        let start = newest.at / WINDOW * WINDOW;
        let first = exports.iter().find(|export| export.at >= start)?;
        // A deferred export is the only one of the window in which it counts.
        let first = if newest.at >= start + WINDOW - WINDOW / 20 && self.is_deferred(process, start + WINDOW)
        {
            newest
        } else {
            first
        };
        let is_live = !has_ended || newest.at >= end - WINDOW;
        is_live.then(|| count(process.events_in(first.previous, newest.at)))
    }

    /// Returns the time since which every replica has received everything.
    fn received_from(&self, end: Time) -> Time {
        let losses =
            self.faults.restarts.iter().copied().chain(self.faults.outage.as_ref().map(|outage| outage.end));
        losses.filter(|time| *time < end).max().unwrap_or(0)
    }

    /// Returns whether some replica has received only one export of the process, and the next one is overdue. It then
    /// looks like a task, whose increase does not last for a whole lookback.
    fn looks_like_task(&self, process: &Process, end: Time) -> bool {
        let received_from = self.received_from(end);
        let mut received = process.exports_before(end).iter().filter(|export| export.at > received_from);
        let only = received.next().filter(|_| received.next().is_none() && !self.job.transport.is_scraped());
        only.is_some_and(|only| (end - only.at) * 2 > (only.at - only.previous) * 3)
    }

    /// Returns whether the replicas have received only two exports of the process, over a lookback apart, and the third
    /// is not overdue at `end`. It then looks like a sender that exports that rarely.
    fn looks_slow(&self, process: &Process, end: Time) -> bool {
        let is_received = |export: &&Export| {
            let closes = (export.at / WINDOW + 1) * WINDOW + self.grace;
            !self
                .faults
                .outage
                .as_ref()
                .is_some_and(|outage| outage.start <= export.at && closes <= outage.end)
        };
        let received = Vec::from_iter(process.exports_before(end).iter().filter(is_received));
        let [first, second] = received[..] else { return false };
        let gap = second.at - first.at;
        let age = end - second.at;
        // A restarted replica has not seen the gap, and the merge drops the doubt of a single replica.
        let restarted = self.faults.restarts.iter().filter(|time| **time > first.at).count();
        process.marker.is_none() && restarted < 3 && gap > LOOKBACK && age > LOOKBACK && age * 2 <= gap * 3
    }

    /// Returns the values that a counter's reading may have. A minimum depends on which series exist, which differs
    /// between temporalities, so it may or may not include those that did not rise.
    fn increases(&self, combine: SeriesAggregation, end: Time, has_tasks: bool) -> Vec<f64> {
        let mut series: BTreeMap<String, f64> = BTreeMap::new();
        for process in
            self.job.processes.iter().filter(|process| has_tasks || !self.looks_like_task(process, end))
        {
            let key = if self.job.transport.is_scraped() {
                process.id.to_string()
            } else {
                process.queue.to_owned()
            };
            if let Some(increase) = self.newest_increase(process, end) {
                *series.entry(key).or_default() += increase;
            }
        }
        let values = series.values().copied();
        match combine {
            SeriesAggregation::Sum => vec![values.sum()],
            SeriesAggregation::Max => vec![values.fold(0.0, f64::max)],
            SeriesAggregation::Min => {
                let risen = values.clone().filter(|increase| *increase > 0.0).reduce(f64::min);
                values.reduce(f64::min).into_iter().chain(risen).collect()
            }
        }
    }

    /// Returns the exported events of the period before `end`, and the sum of each sender's largest export in it.
    fn events_over(&self, end: Time) -> (f64, f64) {
        let mut inside = 0.0;
        let mut one_export = 0.0;
        for process in &self.job.processes {
            let exports = process.exports_before(end);
            inside += exports.last().map_or(0.0, |newest| count(process.events_in(end - OVER, newest.at)));
            let recent = exports.iter().filter(|export| export.at > end - OVER);
            one_export +=
                recent.map(|export| count(process.events_in(export.previous, export.at))).fold(0.0, f64::max);
        }
        (inside, one_export)
    }
}

#[derive(Debug, Default)]
struct Score {
    violations: Vec<String>,
    checked: u32,
    settled_levels: u32,
    exact_levels: u32,
    settled_increases: u32,
    exact_increases: u32,
    incidents: u32,
    compared_firings: usize,
    events_across_restarts: f64,
    settled_levels_after_resume: u32,
    exact_levels_after_resume: u32,
}

impl Score {
    fn check_seed(&mut self, seed: u64, prometheus: &Prometheus) {
        let case = Case::new(seed, Faults::draw(seed));
        prometheus.write(&requests::for_prometheus(&case.job, ORIGIN, case.grace));
        let outcome = self.check_readings(seed, &case, prometheus);
        assert!(outcome.readings.len() >= 45, "seed {seed}: only {} windows closed", outcome.readings.len());
        let context = format!("seed {seed} ({:?}, {:?})", case.job.transport, case.faults);
        let wrong = [self.check_incident(&case, &outcome.firings), self.check_backtest(case, prometheus)];
        self.violations.extend(wrong.into_iter().flatten().map(|what| format!("{context}: {what}")));
        self.check_resumes(seed, prometheus);
    }

    /// Checks that a restart of all replicas, and a change of their window, neither loses an event nor counts one twice.
    fn check_resumes(&mut self, seed: u64, prometheus: &Prometheus) {
        let case = Case::new(seed, Faults::draw_resumes(seed));
        // Until the first restart, this is a start without a log, which the seed's other case has scored.
        let mut own = Self::default();
        let events = own.check_readings(seed, &case, prometheus).events;
        self.violations.append(&mut own.violations);
        self.checked += own.checked;
        self.settled_levels_after_resume += own.settled_levels_after_resume;
        self.exact_levels_after_resume += own.exact_levels_after_resume;
        let requests = requests::for_replicas(&case.job, ORIGIN);
        let expected = cluster::run(&genesis(&case.job), requests, &Faults::default(), ORIGIN).events;
        self.events_across_restarts += expected.to_f64();
        if events != expected {
            let Case { job, faults, .. } = case;
            self.violations.push(format!(
                "seed {seed} ({:?}, {faults:?}): {events} of {expected} events were reported",
                job.transport
            ));
        }
    }

    fn check_readings(&mut self, seed: u64, case: &Case, prometheus: &Prometheus) -> Outcome {
        let genesis = genesis(&case.job);
        let outcome = cluster::run(&genesis, requests::for_replicas(&case.job, ORIGIN), &case.faults, ORIGIN);
        let windows = &outcome.readings;
        for (index, policy) in genesis.policies.iter().enumerate() {
            let is_counter = policy.indicator.statistic == Statistic::Increase;
            let answers = (!is_counter)
                .then(|| prometheus.query(&prometheus::promql(&case.job, &policy.indicator), ORIGIN));
            let violation = windows.iter().find_map(|(end, readings)| {
                let answer = answers.as_ref().and_then(|answers| answers.get(end).copied());
                let what = self.check_reading(case, policy, (*end, readings[index]), answer)?;
                let Case { job, faults, .. } = case;
                let name = &policy.name;
                Some(format!(
                    "seed {seed} ({:?}, {faults:?}), {name} at {end}: {what}: {:?}",
                    job.transport, readings[index]
                ))
            });
            self.violations.extend(violation);
        }
        outcome
    }

    /// Returns what is wrong with the firings of the policies that watch for the incident, if anything.
    fn check_incident(&mut self, case: &Case, firings: &Firings) -> Option<String> {
        let incident = &case.job.incident;
        // A low sum needs every sender, so it is proven only after one lookback without a change.
        let after_one_export = incident.start + (incident.end - incident.start - HOLD) / 2;
        let has_every_sender = case.is_settled(incident.start, LOOKBACK)
            && !case.job.processes.iter().any(|process| case.looks_slow(process, after_one_export));
        let rows = [("backlog", true), ("idle", has_every_sender)];
        rows.into_iter().find_map(|(name, is_due)| {
            let ends =
                Vec::from_iter(firings.iter().filter(|(_, policy)| policy == name).map(|(end, _)| *end));
            let is_right = match ends[..] {
                [] => !is_due,
                [end] => end >= incident.start + HOLD && (!is_due || end <= incident.end + WINDOW),
                _ => false,
            };
            self.incidents += u32::from(is_due);
            (!is_right).then(|| format!("{name} fired at {ends:?} for the incident in {incident:?}"))
        })
    }

    /// Returns how a backtest of a scraped job differs from a cluster that lost nothing, if it does.
    fn check_backtest(&mut self, case: Case, prometheus: &Prometheus) -> Option<String> {
        let job = Some(Job { name: format!("stored-{}", case.job.name), ..case.job });
        let job = job.filter(|job| job.transport.is_scraped())?;
        let genesis = genesis(&job);
        prometheus.write(&requests::for_backtest(&job, ORIGIN));
        let replayed = prometheus.backtest(&genesis, ORIGIN);
        let first = job.processes.iter().filter_map(|process| Some(process.exports.first()?.at)).min()?;
        let faults = case.faults.without_losses(first / WINDOW * WINDOW);
        let live = cluster::run(&genesis, requests::for_replicas(&job, ORIGIN), &faults, ORIGIN).firings;
        self.compared_firings += live.len();
        let only_live = live.difference(&replayed).next();
        let only_replayed = replayed.difference(&live).next();
        (live != replayed)
            .then(|| format!("only the cluster has {only_live:?}, and only the backtest {only_replayed:?}"))
    }

    fn count_settled_level(&mut self, case: &Case, end: Time, reading: IndicatorReading) {
        let is_exact = reading.value().is_some_and(|range| range.low == range.high);
        self.settled_levels += 1;
        self.exact_levels += u32::from(is_exact);
        if case.faults.resumes.iter().any(|resume| resume.downtime.end < end) {
            self.settled_levels_after_resume += 1;
            self.exact_levels_after_resume += u32::from(is_exact);
        }
    }

    /// Returns what is wrong with a reading, if anything. `answer` is that of Prometheus.
    fn check_reading(
        &mut self,
        case: &Case,
        policy: &Policy,
        (end, reading): (Time, IndicatorReading),
        answer: Option<f64>,
    ) -> Option<String> {
        let contains = |range: Interval, truth: &f64| {
            (range.low.to_f64() - TOLERANCE..=range.high.to_f64() + TOLERANCE).contains(truth)
        };
        if policy.name == "absent" {
            let (since, _) =
                reading.detect_absence(UnixMillis::new((ORIGIN + end).cast_unsigned()), 1_500)?;
            let since = since.as_millis().cast_signed() - ORIGIN;
            let is_late = |process: &Process| process.interval * 3 / 2 <= end - since;
            let has_sample = |process: &Process| {
                // A listed difference: the window that has a gauge's end marker has no value of it.
                let marked = requests::ended_at(process, case.grace).map(|ended| ended / WINDOW * WINDOW);
                let exports = process.exports_before(marked.map_or(end, |marked| marked.min(end)));
                exports.last().is_some_and(|newest| newest.at > since)
            };
            let processes = &case.job.processes;
            let is_false = case.is_settled(end, LOOKBACK)
                || processes.iter().any(has_sample)
                || !processes.iter().any(is_late);
            return is_false.then(|| "the job is not silent".to_owned());
        }
        let is_level = ["depth", "active"].contains(&policy.indicator.selector.name.as_str());
        let is_settled = case.is_settled(end, LOOKBACK);
        if is_level && is_settled {
            self.count_settled_level(case, end, reading);
        }
        let (inside, one_export) = case.events_over(end);
        let truths = if policy.over.is_some() {
            vec![inside]
        } else if policy.indicator.statistic == Statistic::Increase {
            [true, false].map(|has_tasks| case.increases(policy.indicator.combine, end, has_tasks)).concat()
        } else if is_level && case.is_cut_short(end)
            || !is_level
                && case
                    .job
                    .processes
                    .iter()
                    .any(|process| case.is_deferred(process, end) || case.has_first_values(process, end))
        {
            Vec::new()
        } else if is_level && answer.is_none() && reading.value().is_some() {
            return Some("Prometheus has no value".to_owned());
        } else {
            Vec::from_iter(answer)
        };
        // Too few events are proven only by a whole period in which the counter existed and nothing was lost.
        let is_settled = is_settled && (policy.name != "too-few" || case.has_whole_period(end));
        let Some(range) = reading.value() else {
            // Until `over` has passed, all of its events may have been exported before the replicas started.
            let is_due = is_settled && (policy.over.is_none() || end >= OVER);
            let is_missing =
                reading != IndicatorReading::Unknown && truths.iter().any(|truth| *truth > 0.0) && is_due;
            return (is_missing || is_settled && reading == IndicatorReading::Unknown)
                .then(|| format!("{truths:?} is not read"));
        };
        self.checked += u32::from(!truths.is_empty());
        if !truths.is_empty() && !truths.iter().any(|truth| contains(range, truth)) {
            return Some(format!("{truths:?} is outside the range"));
        }
        let is_sum = policy.over.is_none() && policy.indicator.statistic == Statistic::Increase;
        if is_sum && is_settled {
            self.settled_increases += 1;
            self.exact_increases += u32::from(range.low == range.high);
        }
        let is_vague = policy.over.is_some()
            && is_settled
            && case.is_settled(end, LOOKBACK + OVER)
            && range.high.minus(range.low).to_f64() > one_export;
        is_vague.then(|| format!("at most {one_export} events may be uncertain"))
    }
}

fn seeds() -> Vec<u64> {
    let Ok(text) = std::env::var("QUORATE_SEEDS") else { return QUICK_SEEDS.chain(RARE_SEEDS).collect() };
    let range = text.split_once("..").and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?));
    range.expect("QUORATE_SEEDS must be a range, such as 100..200").collect()
}

#[test]
fn readings_contain_the_true_value_and_are_decisive() {
    let mut score = Score::default();
    for seeds in seeds().chunks(SEEDS_PER_SERVER) {
        let prometheus = Prometheus::start();
        seeds.iter().for_each(|seed| score.check_seed(*seed, &prometheus));
    }
    let Score { checked, settled_levels, exact_levels, settled_increases, exact_increases, .. } = score;
    println!("{checked} readings were checked, and {} incidents had to be found", score.incidents);
    println!("{exact_levels} of {settled_levels} settled levels were a single value");
    println!("{exact_increases} of {settled_increases} settled increases were a single value");
    println!("{} firings were compared with a backtest", score.compared_firings);
    println!("{} events were counted across restarts of all replicas", score.events_across_restarts);
    let Score { settled_levels_after_resume, exact_levels_after_resume, .. } = score;
    println!(
        "{exact_levels_after_resume} of {settled_levels_after_resume} levels after them were a single value"
    );
    assert!(
        score.violations.is_empty(),
        "{} violations:\n{}",
        score.violations.len(),
        score.violations.join("\n")
    );
    assert!(checked > 0 && settled_levels_after_resume > 0);
    assert!(u64::from(exact_levels_after_resume) * 100 >= u64::from(settled_levels_after_resume) * 99);
    assert!(u64::from(exact_levels) * 100 >= u64::from(settled_levels) * 99);
    assert!(u64::from(exact_increases) * 100 >= u64::from(settled_increases) * 80);
}
