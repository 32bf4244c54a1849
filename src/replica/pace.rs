//! Recent throughput and latency at this replica, used as the baseline for drills.
//!
//! No decision depends on this data. Invariant: the number of one-second buckets, and of latency samples in
//! each, is bounded.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use crate::trend::median;
use quorate_api::status::DrillMeasurements;
use quorate_consensus::{Block, Command};
use quorate_knowledge::conduct::LONGEST_DRILL;
use quorate_types::{Digest, Millis, UnixMillis};

/// The length of the baseline period before a drill.
pub(crate) const DRILL_BASELINE_PERIOD: Millis = Millis::from_secs(300);

/// How long the per-second measurements are kept: long enough for the longest drill, the baseline period
/// before it, and an equally long period after it in which its end is reported.
const RETENTION: Millis = LONGEST_DRILL.plus(DRILL_BASELINE_PERIOD.times(2));

/// The maximum number of latency samples of each kind per second, and of local commands that are timed at
/// once.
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
pub(crate) struct PaceLog {
    seconds: BTreeMap<u64, SecondBucket>,
    /// Commands submitted by this replica and not yet committed, oldest first.
    submitted: VecDeque<(Digest, UnixMillis)>,
}

impl PaceLog {
    pub(crate) fn submitted(&mut self, command: &Command, now: UnixMillis) {
        // Expire old entries: a command committed below an installed checkpoint is never delivered here.
        self.submitted.retain(|(_, at)| now.since(*at) < RETENTION);
        if self.submitted.len() < MAX_SAMPLES {
            self.submitted.push_back((command.digest(), now));
        }
    }

    pub(crate) fn committed(&mut self, block: &Block, now: UnixMillis) {
        let commands = block.payload().commands();
        self.second(now).commands += commands.len() as u64;
        for command in commands {
            let index = self.submitted.iter().position(|(digest, _)| *digest == command.digest());
            if let Some((_, at)) = index.and_then(|index| self.submitted.remove(index)) {
                push_sample(&mut self.second(now).commits, now.since(at));
            }
        }
    }

    pub(crate) fn cycle_ran(&mut self, since_close: Millis, now: UnixMillis) {
        push_sample(&mut self.second(now).cycles, since_close);
    }

    pub(crate) fn plan_logged(&mut self, since_close: Millis, now: UnixMillis) {
        let second = self.second(now);
        second.plans += 1;
        push_sample(&mut second.plan_times, since_close);
    }

    pub(crate) fn plan_lost(&mut self, now: UnixMillis) {
        self.second(now).plans_lost += 1;
    }

    fn second(&mut self, now: UnixMillis) -> &mut SecondBucket {
        let kept = second_of(now.minus(RETENTION))..=second_of(now);
        if !self.seconds.contains_key(kept.end()) {
            self.seconds.retain(|second, _| kept.contains(second));
        }
        self.seconds.entry(*kept.end()).or_default()
    }

    /// Returns the median commit latency since `since`.
    pub(crate) fn commit_time(&self, since: UnixMillis) -> Option<Millis> {
        median(self.seconds.range(second_of(since)..).flat_map(|(_, second)| &second.commits).copied())
    }

    /// Returns throughput and latency over the whole seconds of a period, limited to the part in which this
    /// replica was running.
    pub(crate) fn summarize(&self, span: Range<UnixMillis>) -> DrillMeasurements {
        let first = self.seconds.keys().next().map_or(u64::MAX, |first| second_of(span.start).max(*first));
        let end = second_of(span.end).max(first);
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

const fn second_of(time: UnixMillis) -> u64 {
    time.as_millis() / 1_000
}

fn push_sample(times: &mut Vec<Millis>, time: Millis) {
    if times.len() < MAX_SAMPLES {
        times.push(time);
    }
}
