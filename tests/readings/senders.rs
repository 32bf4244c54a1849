//! Generates the processes of one job from a seed, and what each of them exports. It uses no product code.

use std::ops::Range;

/// Times are in milliseconds since the start of the run. Earlier times are negative.
pub(crate) type Time = i64;

pub(crate) const WINDOW: Time = 10_000;
pub(crate) const LOOKBACK: Time = 90_000;
pub(crate) const DURATION: Time = 480_000;
/// How long a condition must last in the policies that watch for the incident.
pub(crate) const HOLD: Time = 30_000;
/// The depth that only the incident reaches.
pub(crate) const BACKLOG: i64 = 1_000;
/// The upper bounds of the histogram's buckets, except for the last.
pub(crate) const BOUNDS: [i64; 4] = [10, 50, 100, 500];

/// Timestamps are multiples of this, plus a remainder that is unique to each exporter. No two samples then have the
/// same time, and none lies on the boundary of a window.
const TICK: Time = 250;

/// A small generator, so that a seed means the same on every machine.
pub(crate) struct Random(u64);

impl Random {
    pub(crate) const fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    /// Returns a number from 0 up to, but not including, `limit`.
    pub(crate) const fn below(&mut self, limit: i64) -> i64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 8).cast_signed() % limit
    }

    fn ticks_below(&mut self, limit: Time) -> Time {
        self.below(limit / TICK) * TICK
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transport {
    OtlpCumulative,
    OtlpDelta,
    RemoteWrite,
    /// Two Prometheus servers scrape each process at different times.
    RemoteWritePair,
}

impl Transport {
    pub(crate) const fn is_scraped(self) -> bool {
        matches!(self, Self::RemoteWrite | Self::RemoteWritePair)
    }
}

/// A job that finished, and how long it took.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Event {
    pub(crate) at: Time,
    pub(crate) latency: i64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Export {
    pub(crate) at: Time,
    /// The time of the previous export, or else of the process's start.
    pub(crate) previous: Time,
    /// Which server of a pair scraped the process.
    pub(crate) server: usize,
    /// The values of the gauge and of the up-down counter.
    pub(crate) depth: i64,
    pub(crate) active: i64,
}

#[derive(Clone, Debug)]
pub(crate) struct Process {
    pub(crate) id: i64,
    pub(crate) queue: &'static str,
    pub(crate) started: Time,
    pub(crate) interval: Time,
    pub(crate) events: Vec<Event>,
    pub(crate) exports: Vec<Export>,
    /// The timestamp of the staleness markers of a scraped process that ended, and when they arrive.
    pub(crate) marker: Option<(Time, Time)>,
}

impl Process {
    pub(crate) fn events_in(&self, after: Time, until: Time) -> &[Event] {
        let position = |time| self.events.partition_point(|event| event.at <= time);
        &self.events[position(after.min(until))..position(until)]
    }

    pub(crate) fn exports_before(&self, time: Time) -> &[Export] {
        &self.exports[..self.exports.partition_point(|export| export.at < time)]
    }
}

#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) name: String,
    pub(crate) transport: Transport,
    pub(crate) processes: Vec<Process>,
    /// The period in which processes or servers end and start, if any do.
    pub(crate) deploy: Option<(Time, Time)>,
    /// The period in which every queue has a backlog and no job is active. It lasts for [`HOLD`] and two exports.
    pub(crate) incident: Range<Time>,
}

impl Job {
    pub(crate) fn draw(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let transports = [
            Transport::OtlpCumulative,
            Transport::OtlpDelta,
            Transport::RemoteWrite,
            Transport::RemoteWritePair,
        ];
        let transport = transports[usize::try_from(seed % 4).expect("it is small")];
        let most = [1, 3, 8, 50][usize::try_from(random.below(4)).expect("it is small")];
        let count = 1 + random.below(most);
        let shared_interval = (random.below(2) == 0).then(|| 1_000 + random.ticks_below(59_250));
        let deploys = random.below(2) == 0;
        let mut job = Self {
            name: format!("job-{seed}"),
            transport,
            processes: Vec::new(),
            deploy: None,
            incident: 0..0,
        };
        for slot in 0..count {
            let interval = shared_interval.unwrap_or_else(|| 1_000 + random.ticks_below(59_250));
            let queue = if slot % 2 == 0 { "a" } else { "b" };
            let replaced = (deploys && random.below(3) > 0).then(|| 130_000 + random.ticks_below(60_000));
            let started = -600_000 - random.ticks_below(60_000);
            job.add_process(&mut random, queue, interval, (started, replaced));
            if let Some(ended) = replaced {
                // A restart leaves a gap, and a rolling deploy starts the new process first.
                let started = ended - 20_000 + random.ticks_below(30_000);
                job.add_process(&mut random, queue, interval, (started, None));
                let (first, last) = job.deploy.unwrap_or((started, ended));
                job.deploy =
                    Some((first.min(started).min(ended - interval), last.max(ended).max(started + interval)));
            }
        }
        job.add_incident(&mut random);
        if transport == Transport::RemoteWritePair && !deploys {
            job.stop_one_server(130_000 + random.ticks_below(60_000));
        }
        job
    }

    /// Removes the scrapes of the second server for a minute.
    fn stop_one_server(&mut self, from: Time) {
        let down = from..from + 60_000;
        for process in &mut self.processes {
            process.exports.retain(|export| export.server == 0 || !down.contains(&export.at));
            for index in 1..process.exports.len() {
                process.exports[index].previous = process.exports[index - 1].at;
            }
        }
        self.deploy = Some((down.start, down.end));
    }

    fn add_incident(&mut self, random: &mut Random) {
        // A policy sees at most one export in each window.
        let interval = self.processes.iter().map(|process| process.interval + TICK).fold(WINDOW, Time::max);
        let end = DURATION - 2 * WINDOW - random.ticks_below(WINDOW);
        self.incident = end - HOLD - 2 * interval..end;
        let exports = self.processes.iter_mut().flat_map(|process| &mut process.exports);
        for export in exports.filter(|export| self.incident.contains(&export.at)) {
            export.depth += BACKLOG;
            export.active = 0;
        }
    }

    fn add_process(
        &mut self,
        random: &mut Random,
        queue: &'static str,
        interval: Time,
        life: (Time, Option<Time>),
    ) {
        let id = i64::try_from(self.processes.len()).expect("it is small");
        let started = life.0 + 1 + 2 * id;
        let ended = life.1.unwrap_or(DURATION);
        // Some counters are created late, and some stop rising for a while.
        let mut at = if random.below(3) == 0 { started.max(0) + random.below(300_000) } else { started };
        let mean_gap = [500, 3_000, 40_000][usize::try_from(random.below(3)).expect("it is small")];
        let mut events = Vec::new();
        while at < ended {
            at += 1 + random.below(2 * mean_gap) + if random.below(100) == 0 { 100_000 } else { 0 };
            let limit = [20, 120, 900][usize::try_from(random.below(3)).expect("it is small")];
            events.push(Event { at, latency: 1 + random.below(limit) });
        }
        let mut times = Vec::new();
        for server in 0..if self.transport == Transport::RemoteWritePair { 2 } else { 1 } {
            let phase =
                if self.transport.is_scraped() { TICK + random.ticks_below(interval) } else { interval };
            for due in
                (started + phase + server..ended).step_by(usize::try_from(interval).expect("it is positive"))
            {
                let jitter = if interval >= 5_000 { random.ticks_below(2 * TICK) } else { 0 };
                times.push((due + jitter, usize::try_from(server).expect("it is small")));
            }
        }
        times.sort_unstable();
        let mut previous = started;
        let exports = times.into_iter().map(|(at, server)| Export {
            at,
            previous: std::mem::replace(&mut previous, at),
            server,
            depth: random.below(100),
            active: 1 + random.below(20),
        });
        let exports: Vec<Export> = exports.filter(|export| export.at > 0).collect();
        let last = exports.last().filter(|_| life.1.is_some() && self.transport.is_scraped());
        let marker = last.map(|last| {
            let previous = exports.iter().rev().skip(1).find(|export| export.server == last.server);
            let gap = previous.map_or(interval, |previous| last.at - previous.at);
            (last.at + gap, last.at + gap * 21 / 10)
        });
        self.processes.push(Process { id, queue, started, interval, events, exports, marker });
    }
}

/// Returns the number of events in each bucket.
pub(crate) fn bucket_counts(events: &[Event]) -> [i64; BOUNDS.len() + 1] {
    let mut counts = [0; BOUNDS.len() + 1];
    for event in events {
        counts[BOUNDS.partition_point(|bound| *bound < event.latency)] += 1;
    }
    counts
}
