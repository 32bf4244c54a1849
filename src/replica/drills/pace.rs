//! Recent throughput and latency at this replica, used as the baseline for drills.
//!
//! No decision depends on this data. Invariant: the number of one-second buckets, and of latency samples in
//! each, is bounded.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use crate::status::trend::median;
use quorate_api::status::DrillMeasurements;
use quorate_consensus::{Block, Command};
use quorate_knowledge::conduct::MAX_DRILL_DURATION;
use quorate_types::{Digest, Millis, UnixMillis};

/// The length of the baseline period before a drill.
pub(crate) const DRILL_BASELINE_PERIOD: Millis = Millis::from_secs(300);

/// How long the per-second measurements are kept. This covers the longest drill, the baseline period before
/// the drill, and an equally long period afterwards in which the drill's result is reported.
const RETENTION: Millis = MAX_DRILL_DURATION.plus(DRILL_BASELINE_PERIOD.times(2));

/// The maximum number of latency samples of each kind that are kept per second. It also limits how many of
/// this replica's submitted commands are timed at once.
const MAX_SAMPLES: usize = 64;

#[derive(Debug, Default)]
struct SecondBucket {
    commands: u64,
    commits: Vec<Millis>,
    cycles: Vec<Millis>,
    plan_times: Vec<Millis>,
    plans: u64,
    plans_lost: u64,
}

#[derive(Debug, Default)]
pub(crate) struct PerformanceHistory {
    seconds: BTreeMap<u64, SecondBucket>,
    /// Commands submitted by this replica and not yet committed, oldest first.
    submitted: VecDeque<(Digest, UnixMillis)>,
}

impl PerformanceHistory {
    pub(crate) fn record_submission(&mut self, command: &Command, now: UnixMillis) {
        // Expire old entries: a command committed below an installed checkpoint is never delivered here.
        self.submitted.retain(|(_, at)| now.since(*at) < RETENTION);
        if self.submitted.len() < MAX_SAMPLES {
            self.submitted.push_back((command.digest(), now));
        }
    }

    /// Counts a block's commands, and records the commit latency of those that this replica submitted.
    pub(crate) fn record_commit(&mut self, block: &Block, now: UnixMillis) {
        let commands = block.payload().commands();
        self.bucket_at(now).commands += commands.len() as u64;
        for command in commands {
            let index = self.submitted.iter().position(|(digest, _)| *digest == command.digest());
            if let Some((_, at)) = index.and_then(|index| self.submitted.remove(index)) {
                push_sample(&mut self.bucket_at(now).commits, now.since(at));
            }
        }
    }

    pub(crate) fn record_cycle(&mut self, since_close: Millis, now: UnixMillis) {
        push_sample(&mut self.bucket_at(now).cycles, since_close);
    }

    pub(crate) fn record_logged_plan(&mut self, since_close: Millis, now: UnixMillis) {
        let second = self.bucket_at(now);
        second.plans += 1;
        push_sample(&mut second.plan_times, since_close);
    }

    pub(crate) fn record_late_plan(&mut self, now: UnixMillis) {
        self.bucket_at(now).plans_lost += 1;
    }

    fn bucket_at(&mut self, now: UnixMillis) -> &mut SecondBucket {
        let kept = unix_second(now.minus(RETENTION))..=unix_second(now);
        if !self.seconds.contains_key(kept.end()) {
            self.seconds.retain(|second, _| kept.contains(second));
        }
        self.seconds.entry(*kept.end()).or_default()
    }

    pub(crate) fn median_commit_latency(&self, since: UnixMillis) -> Option<Millis> {
        median(self.seconds.range(unix_second(since)..).flat_map(|(_, second)| &second.commits).copied())
    }

    /// Returns throughput and latency over the whole seconds of a period, limited to the part in which this
    /// replica was running.
    pub(crate) fn summarize(&self, period: Range<UnixMillis>) -> DrillMeasurements {
        // `self.seconds` has the measurements of each Unix second in which this replica has recorded any.
        let first = match self.seconds.first_key_value() {
            Some((first_measured, _)) => unix_second(period.start).max(*first_measured),
            None => u64::MAX, // This makes the range below empty.
        };
        let end = unix_second(period.end).max(first);
        let seconds = || self.seconds.range(first..end).map(|(_, second)| second);
        let mut commits: Vec<Millis> = seconds().flat_map(|second| &second.commits).copied().collect();
        commits.sort_unstable();
        DrillMeasurements {
            seconds: end - first,
            commands: seconds().map(|second| second.commands).sum(),
            commit_p99_ms: commits.get(commits.len() * 99 / 100).copied(),
            cycle_ms: median(seconds().flat_map(|second| &second.cycles).copied()),
            plan_ms: median(seconds().flat_map(|second| &second.plan_times).copied()),
            plans: seconds().map(|second| second.plans).sum(),
            plans_lost: seconds().map(|second| second.plans_lost).sum(),
        }
    }
}

const fn unix_second(time: UnixMillis) -> u64 {
    time.as_millis() / 1_000
}

fn push_sample(times: &mut Vec<Millis>, time: Millis) {
    if times.len() < MAX_SAMPLES {
        times.push(time);
    }
}
