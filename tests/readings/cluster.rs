//! Sends a job's requests through the decoders and monitors of four replicas, folds their reports, and
//! analyzes the result.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use crate::{
    requests::Request,
    senders::{DURATION, Random, Time, WINDOW},
};
use quorate_analyze::Analyzer;
use quorate_documents::{
    finding::Certainty,
    genesis::Genesis,
    observation::{
        MissedSamples, MissedSources, ReportHeader, SeriesSummary, UnconfirmedSources, WindowSummary,
        combined::{CombinedValue, Freshness, IncreaseAge},
    },
    reading::IndicatorReading,
    root::Operators,
};
use quorate_knowledge::{
    fold::ReplicatedState,
    log::{
        change::MergedWindow,
        command::{ControlCommand, SharedBody},
    },
    windows::selection::SeriesSelection,
};
use quorate_monitor::{Batch, LossCause, Monitor, MonitorParameters, RefusalReason};
use quorate_types::{
    Committee, Digest, Epoch, Millis, Quantity, ReplicaIndex, SecretKey, UnixMillis, WindowIndex,
};

/// What goes wrong at the replicas.
#[derive(Debug, Default)]
pub(crate) struct Faults {
    /// What the last replica adds to every value.
    lie: i64,
    /// The times at which the first replicas restart, one each.
    pub(crate) restarts: Vec<Time>,
    /// The period in which the relay holds all requests back.
    pub(crate) outage: Option<Range<Time>>,
    /// The time at which all replicas start.
    started: Time,
    /// The times at which all replicas continue from their logs at once, as the only replica of a team does.
    pub(crate) resumes: Vec<Resume>,
}

/// A downtime of all replicas. Senders repeat their requests after it.
#[derive(Debug)]
pub(crate) struct Resume {
    pub(crate) downtime: Range<Time>,
    /// The window length that a short epoch in the downtime had, if any.
    other_window: Option<Millis>,
}

impl Faults {
    /// Returns two restarts of all replicas and no other loss. With an odd seed, the second also changes the window.
    pub(crate) fn draw_resumes(seed: u64) -> Self {
        let mut random = Random::new(!seed);
        let mut resumes = Vec::new();
        for earliest in [100_000, 260_000] {
            let stop = earliest + random.below(60_000);
            let changes_window = seed % 2 == 1 && !resumes.is_empty();
            // A replica keeps listening while its window changes.
            let length = if changes_window { 0 } else { random.below(25_000) };
            let other_window = changes_window.then_some(Millis::from_secs(7));
            resumes.push(Resume { downtime: stop..stop + length, other_window });
        }
        Self { resumes, ..Self::default() }
    }

    pub(crate) fn draw(seed: u64) -> Self {
        let mut random = Random::new(!seed);
        let first = 20_000 + random.below(60_000);
        let apart = 5_000 + random.below(60_000);
        let restarts = (0..random.below(4)).map(|replica| first + replica * apart).collect();
        let lie = [-1_000, 0, 7, 1_000][usize::try_from(random.below(4)).expect("it is small")];
        let from = 20_000 + random.below(40_000);
        let outage = (random.below(3) == 0).then(|| from..from + 1_000 + random.below(240_000));
        Self { lie, restarts, outage, ..Self::default() }
    }

    /// Returns the faults that a backtest from `started` on has in common with a cluster: none but the liar.
    pub(crate) fn without_losses(&self, started: Time) -> Self {
        Self { lie: self.lie, started, ..Self::default() }
    }

    /// Returns an outage of the relay, and no other fault.
    pub(crate) fn relay_outage(period: Range<Time>) -> Self {
        Self { outage: Some(period), ..Self::default() }
    }

    /// Returns a downtime after which all replicas continue from their logs, and no other fault.
    pub(crate) fn downtime(downtime: Range<Time>) -> Self {
        Self { resumes: vec![Resume { downtime, other_window: None }], ..Self::default() }
    }

    fn hold_back(&self, requests: &mut [Request]) {
        for outage in self.outage.iter().chain(self.resumes.iter().map(|resume| &resume.downtime)) {
            for request in requests.iter_mut().filter(|request| outage.contains(&request.arrives)) {
                request.arrives = outage.end;
            }
        }
    }

    fn falsify(&self, summary: &mut WindowSummary) {
        let lie = Quantity::from_i64(self.lie);
        for summary in summary.series.values_mut().filter(|_| self.lie != 0) {
            let SeriesSummary::Combined(series) = summary else { continue };
            series.freshness = Freshness::Sampled;
            series.interval = Millis::new(1);
            match &mut series.value {
                CombinedValue::Level(level) => {
                    for value in [&mut level.last, &mut level.min, &mut level.max, &mut level.sum] {
                        *value = value.plus(lie);
                    }
                }
                CombinedValue::Unchanged => {}
                CombinedValue::Growth(growth) => {
                    growth.newest = growth.newest.plus(lie);
                    let total = growth.increases.iter().fold(lie, |sum, (_, increase)| sum.plus(*increase));
                    growth.increases = vec![(IncreaseAge::from_windows(0), total)];
                }
            }
        }
    }
}

/// The policies that started to fire, each with the end of the window in which it did.
pub(crate) type Firings = BTreeSet<(Time, String)>;

#[derive(Default)]
pub(crate) struct Outcome {
    /// The agreed readings of all policies, by the end of their window.
    pub(crate) readings: BTreeMap<Time, Vec<IndicatorReading>>,
    pub(crate) firings: Firings,
    /// The digests of each window's summaries, and of the replicated state after them.
    pub(crate) digests: Vec<Digest>,
    /// The certain increases of all counters in the first replica's reports.
    pub(crate) events: Quantity,
    firing: BTreeSet<String>,
}

impl Outcome {
    fn record(&mut self, end: Time, closed: &MergedWindow, analyzer: &mut Analyzer) {
        self.readings.insert(end, closed.readings.clone());
        let findings = analyzer.advance(closed, closed.closed_at);
        let proven = findings.into_iter().filter(|finding| finding.symptom.certainty() == Certainty::Proven);
        let found = BTreeSet::from_iter(proven.filter_map(|finding| finding.policy));
        self.firings.extend(found.difference(&self.firing).map(|policy| (end, policy.clone())));
        self.firing.retain(|firing| analyzer.policies_with_symptom().any(|policy| policy == firing));
        self.firing.extend(found);
    }
}

fn count_events(summary: &WindowSummary) -> Quantity {
    let increases = summary.series.values().filter_map(|summary| {
        let SeriesSummary::Combined(series) = summary else { return None };
        let CombinedValue::Growth(growth) = &series.value else { return None };
        Some(&growth.increases)
    });
    let dated = increases.flatten().filter(|(age, _)| age.windows().is_some());
    dated.fold(Quantity::ZERO, |sum, (_, increase)| sum.plus(*increase))
}

/// Decodes a request, of whose points only NaN may be refused.
fn decode(genesis: &Genesis, request: &Request) -> Batch {
    let batch = request.format.decode_for(genesis, &request.body).expect("the request is valid");
    let is_valid = batch.refusal_counts().keys().all(|reason| *reason == RefusalReason::NotFinite);
    assert!(is_valid, "{:?}", batch.refusal_examples());
    batch
}

fn start_monitor(genesis: &Genesis, selection: &Arc<SeriesSelection>, time: UnixMillis) -> Monitor {
    let parameters = MonitorParameters::from_cluster_parameters(genesis.rules, &genesis.parameters);
    let mut monitor = Monitor::new(parameters, time);
    monitor.set_named_sources(genesis.named_sources().into_iter().cloned().collect());
    monitor.set_selection(Arc::clone(selection));
    monitor
}

/// The monitors of the four replicas, and the restarts that are still to come.
struct Monitors<'a> {
    monitors: [Monitor; 4],
    restarts: Vec<Option<Time>>,
    resumes: &'a [Resume],
}

impl Monitors<'_> {
    /// Performs the restarts up to `until`, after which a replica has nothing, and the resumes up to `now`.
    fn restart(&mut self, until: Time, now: Time, origin: i64, start: impl Fn(Time) -> Monitor) {
        for (monitor, restart) in self.monitors.iter_mut().zip(&mut self.restarts) {
            if let Some(time) = restart.take_if(|time| *time <= until) {
                *monitor = start(time);
            }
        }
        while let [resume, later @ ..] = self.resumes
            && resume.downtime.end <= now
        {
            let at = UnixMillis::new((origin + resume.downtime.end).cast_unsigned());
            for monitor in &mut self.monitors {
                for window in resume.other_window.into_iter().chain([monitor.window_length()]) {
                    monitor.resume(window, at);
                }
            }
            self.resumes = later;
        }
    }
}

pub(crate) fn run(genesis: &Genesis, mut requests: Vec<Request>, faults: &Faults, origin: i64) -> Outcome {
    faults.hold_back(&mut requests);
    let unix = |time: Time| UnixMillis::new((origin + time).cast_unsigned());
    let keys = [1, 2, 3, 4].map(|seed| SecretKey::from_seed(&[seed; 32]));
    let public = keys.iter().map(SecretKey::public).collect();
    let committee = Committee::new(Digest::of(b"cluster"), Epoch::new(1), public).expect("the keys differ");
    let domain = committee.domain(0);
    let mut state =
        ReplicatedState::new(genesis.clone(), committee, Operators::default()).expect("the genesis is valid");
    let selection = Arc::clone(state.selection());
    let start = |time| start_monitor(genesis, &selection, unix(time));
    let restarts = faults.restarts.iter().copied().map(Some).collect();
    let mut replicas =
        Monitors { monitors: [faults.started; 4].map(start), restarts, resumes: &faults.resumes };
    let mut requests = requests.into_iter().peekable();
    let mut analyzer = Analyzer::new(genesis);
    let mut outcome = Outcome::default();
    for end in (faults.started / WINDOW + 1..=DURATION / WINDOW).map(|window| window * WINDOW) {
        let now = end + genesis.parameters.grace.as_millis().cast_signed();
        while let Some(request) = requests.next_if(|request| request.arrives < now) {
            replicas.restart(request.arrives, request.arrives, origin, start);
            let batch = decode(genesis, &request);
            for monitor in &mut replicas.monitors {
                monitor.ingest(&batch, unix(request.arrives));
            }
        }
        // During an outage, no request arrives that would trigger the restart.
        replicas.restart(end - WINDOW, now, origin, start);
        if faults.resumes.iter().any(|resume| resume.downtime.start <= now && end <= resume.downtime.end) {
            continue;
        }
        let window = WindowIndex::from_time(unix(end - 1), genesis.parameters.window);
        for ((index, monitor), key) in (0..).zip(&mut replicas.monitors).zip(&keys) {
            let is_cut_off =
                faults.outage.as_ref().is_some_and(|outage| outage.start < now && outage.end >= now);
            let from = unix(end - WINDOW);
            for source in genesis.named_sources().into_iter().filter(|_| is_cut_off) {
                monitor.record_loss(source, LossCause::RelayUnconfirmed, from, from);
            }
            // A replica that has just restarted does not know the window, and says so.
            let closed = monitor.close(window).ok();
            let is_whole = closed.as_ref().is_some_and(|closed| closed.unseen.is_empty());
            let unheard = if is_whole { UnconfirmedSources::Nobody } else { UnconfirmedSources::Anybody };
            let mut summary = closed.map_or_default(|closed| closed.summary);
            if index == 0 {
                outcome.events = outcome.events.plus(count_events(&summary));
            }
            if index == 3 {
                faults.falsify(&mut summary);
            }
            let header = ReportHeader {
                replica: ReplicaIndex::new(index),
                window,
                selection: Some(selection.digest()),
                missed: MissedSamples::from_sources(MissedSources { unheard, ..MissedSources::default() }),
                signed_at: unix(now),
                body: Digest::of_value(&summary),
            };
            outcome.digests.push(header.body);
            let command =
                ControlCommand::Report { report: header.sign(&domain, key), summary: summary.into() }
                    .encode();
            let applied = state.apply(&command.head, &SharedBody::new(&command.body));
            applied.closed_windows().for_each(|closed| outcome.record(end, closed, &mut analyzer));
        }
        outcome.digests.push(state.state_digest());
    }
    outcome
}
