//! Decides how much of the loop works, for the status. The API puts the result into words, and the simulator checks it against the truth.
//!
//! Nothing in the loop depends on it. Invariant: the level is [`Level::Full`] only if there is no [`Problem`].

use std::collections::BTreeMap;

use crate::hindered::{HALTED, is_blind};
use quorate_documents::{genesis::Parameters, policy::Mode};
use quorate_knowledge::{fold::State, log::change::ClosedWindow};
use quorate_types::{CycleNumber, Millis, SourceId, TargetId, UnixMillis, WindowIndex};

/// How far windows may lag, in addition to the length of three of them, before nothing new counts as certified.
const MAX_LAG: Millis = Millis::from_secs(30);

/// For how many windows after a start telemetry is not judged. The sources that relays carry are not known earlier.
const SETTLING_WINDOWS: u64 = 4;

/// How many targets are named for what they lack. One agent may serve thousands, and each has its own line in the status.
const MAX_NAMED_TARGETS: usize = 16;

/// How much of the loop works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// There is no problem.
    Full,
    /// The loop runs despite a problem.
    Degraded,
    /// The loop runs, but no series arrive, or too few replicas receive a source.
    Blind,
    /// Nothing new is certified.
    Holding,
}

/// A replica's observations, before any threshold is applied.
#[derive(Clone, Debug, Default)]
pub struct Facts<'a> {
    /// For each reason why the replica is not ready: what it lacks, and whether that keeps it from certifying.
    pub not_ready: Vec<(&'a str, bool)>,
    /// The agreed time.
    pub now: UnixMillis,
    /// See [`Progress::lag`].
    pub window_lag: Millis,
    /// See [`Progress::without_series_since`].
    pub without_series_since: Option<UnixMillis>,
    /// See [`Progress::is_settled`].
    pub is_settled: bool,
    /// The peers to which it has no link.
    pub unreachable_peers: Vec<&'a str>,
    /// The linked peers that do not vote.
    pub peers_not_voting: Vec<&'a str>,
    /// The targets with a silent agent or an overdue receipt.
    pub unserved_targets: Vec<UnservedTarget<'a>>,
    /// The sources whose silence is unknown, each with the cause.
    pub unknown_sources: Vec<(&'a SourceId, &'a str)>,
    /// The replicas that lack a source which the others receive.
    pub replicas_without_telemetry: Vec<&'a str>,
    /// Whether too few replicas receive some source to read it.
    pub has_unreadable_source: bool,
    /// The name and `by` of each [`BlockedPolicy`](crate::hindered::BlockedPolicy).
    pub blocked_policies: Vec<(&'a str, &'a str)>,
    /// The exports of the replica's own telemetry that fail.
    pub failing_collectors: Vec<&'a str>,
}

/// A target that its agent does not serve.
#[derive(Clone, Copy, Debug)]
pub struct UnservedTarget<'a> {
    /// The target's name.
    pub target: &'a TargetId,
    /// Whether no live agent serves it.
    pub is_agent_silent: bool,
    /// What else keeps plans from changing it.
    pub fault: Option<TargetFault>,
    /// The plan whose receipt is overdue, and when it was issued.
    pub unapplied: Option<(CycleNumber, UnixMillis)>,
}

/// Why plans cannot change a target although it may have a live agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetFault {
    /// Its agent cannot read it.
    Unreadable,
    /// Something else keeps resetting it.
    Contested,
    /// Its last plans were not applied, so it backs off.
    BackingOff,
}

impl TargetFault {
    /// Returns the fault that explains most.
    #[must_use]
    pub fn of(is_unreadable: bool, is_contested: bool, is_backing_off: bool) -> Option<Self> {
        let faults = [
            (is_unreadable, Self::Unreadable),
            (is_contested, Self::Contested),
            (is_backing_off, Self::BackingOff),
        ];
        faults.into_iter().find_map(|(holds, fault)| holds.then_some(fault))
    }
}

/// Returns whether it is a problem if the target at this place has never had an agent. It is none if the target is stopped or in shadow.
#[must_use]
pub fn needs_agent(state: &State, place: usize) -> bool {
    state.operations().target(place).is_some_and(|permit| !permit.is_stopped())
        && state.genesis().targets.get(place).is_some_and(|target| target.mode == Mode::Act)
}

/// A reason why the level is not [`Level::Full`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Problem<'a> {
    /// The replica is not ready, because it lacks this.
    NotReady(&'a str),
    /// The newest window is this old.
    StaleWindows(Millis),
    /// No window has had series since this time.
    NoSeries(UnixMillis),
    /// This peer is unreachable.
    UnreachablePeer(&'a str),
    /// This peer is linked, and does not vote.
    PeerNotVoting(&'a str),
    /// This target's agent is silent.
    SilentAgent(&'a TargetId),
    /// This target has no receipt for the plan with this number and time of issue.
    MissingReceipt(&'a TargetId, CycleNumber, UnixMillis),
    /// Plans cannot change this target.
    FaultyTarget(&'a TargetId, TargetFault),
    /// So many further targets have one of the last three problems.
    MoreTargets(usize),
    /// These templates have halted.
    HaltedPolicies(Vec<&'a str>),
    /// For this cause, samples of these sources may be missing.
    UnknownSources(&'a str, Vec<&'a SourceId>),
    /// This replica lacks a source that the others receive.
    ReplicaWithoutTelemetry(&'a str),
    /// These policies could not see their symptoms.
    BlindPolicies(Vec<&'a str>),
    /// The collector of this export fails.
    FailingCollector(&'a str),
}

impl<'a> Facts<'a> {
    /// Returns the level, and the problems in the order in which the status lists them.
    #[must_use]
    pub fn assess(&self, parameters: &Parameters) -> (Level, Vec<Problem<'a>>) {
        let is_stale = self.window_lag > parameters.window.times(3).plus(MAX_LAG);
        // Exporters may post as rarely as values are held.
        let blind_since =
            self.without_series_since.filter(|since| self.now.since(*since) >= parameters.longest_hold);
        let mut problems: Vec<_> = self.not_ready.iter().map(|(lacks, _)| Problem::NotReady(lacks)).collect();
        problems.extend(is_stale.then_some(Problem::StaleWindows(self.window_lag)));
        problems.extend(blind_since.map(Problem::NoSeries));
        problems.extend(self.unreachable_peers.iter().copied().map(Problem::UnreachablePeer));
        problems.extend(self.peers_not_voting.iter().copied().map(Problem::PeerNotVoting));
        for unserved in self.unserved_targets.iter().take(MAX_NAMED_TARGETS) {
            let UnservedTarget { target, is_agent_silent, fault, unapplied } = *unserved;
            // An agent is not counted as alive for a target that it cannot read.
            let is_silent = is_agent_silent && fault != Some(TargetFault::Unreadable);
            problems.extend(is_silent.then_some(Problem::SilentAgent(target)));
            problems.extend(fault.map(|fault| Problem::FaultyTarget(target, fault)));
            problems.extend(unapplied.map(|(seq, issued)| Problem::MissingReceipt(target, seq, issued)));
        }
        if let more @ 1.. = self.unserved_targets.len().saturating_sub(MAX_NAMED_TARGETS) {
            problems.push(Problem::MoreTargets(more));
        }
        let halted = self.blocked_policies.iter().filter(|(_, by)| *by == HALTED);
        let halted: Vec<&str> = halted.map(|(policy, _)| *policy).collect();
        problems.extend((!halted.is_empty()).then_some(Problem::HaltedPolicies(halted)));
        if self.is_settled {
            problems.extend(self.telemetry_problems());
        }
        problems.extend(self.failing_collectors.iter().copied().map(Problem::FailingCollector));
        let level = if is_stale || self.not_ready.iter().any(|(_, holds)| *holds) {
            Level::Holding
        } else if blind_since.is_some() || self.has_unreadable_source {
            Level::Blind
        } else if problems.is_empty() {
            Level::Full
        } else {
            Level::Degraded
        };
        (level, problems)
    }

    /// Lists what keeps the loop from seeing symptoms.
    fn telemetry_problems(&self) -> impl Iterator<Item = Problem<'a>> {
        let mut by_cause: BTreeMap<&str, Vec<&SourceId>> = BTreeMap::new();
        for (source, cause) in &self.unknown_sources {
            by_cause.entry(cause).or_default().push(source);
        }
        let sources = by_cause.into_iter().map(|(cause, sources)| Problem::UnknownSources(cause, sources));
        let replicas = self.replicas_without_telemetry.iter().copied().map(Problem::ReplicaWithoutTelemetry);
        let blind = self.blocked_policies.iter().filter(|(_, by)| is_blind(by));
        let blind: Vec<&str> = blind.map(|(policy, _)| *policy).collect();
        sources.chain(replicas).chain((!blind.is_empty()).then_some(Problem::BlindPolicies(blind)))
    }
}

/// How agreed time and windows have advanced since a replica, or its epoch, started.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// Zero until there is an agreed time.
    began: UnixMillis,
    /// How far the newest closed window's end lay behind agreed time when it closed.
    closing_lag: Millis,
    without_series_since: Option<UnixMillis>,
}

impl Progress {
    /// Records the agreed time, which is zero while there is none.
    pub fn record_time(&mut self, agreed: UnixMillis) {
        if self.began == UnixMillis::ZERO {
            self.began = agreed;
        }
    }

    /// Records the next closed window, and returns how late it closed.
    pub fn record_window(&mut self, closed: &ClosedWindow, parameters: &Parameters) -> Millis {
        let since = self.without_series_since.unwrap_or(closed.closed_at);
        self.without_series_since = closed.series.is_empty().then_some(since);
        self.closing_lag = closed.closed_at.since(closed.window.close(parameters.window));
        self.closing_lag
    }

    /// Returns the first agreed time that was recorded, or zero.
    #[must_use]
    pub const fn began(&self) -> UnixMillis {
        self.began
    }

    /// Returns whether the replica has run long enough to judge its telemetry.
    #[must_use]
    pub fn is_settled(&self, agreed: UnixMillis, parameters: &Parameters) -> bool {
        self.began > UnixMillis::ZERO && agreed >= self.began.plus(parameters.window.times(SETTLING_WINDOWS))
    }

    /// Returns how far windows are behind. It needs the replica's own clock, because agreed time stops without a quorum.
    #[must_use]
    pub fn lag(&self, newest: Option<WindowIndex>, now: UnixMillis, parameters: &Parameters) -> Millis {
        let Some(newest) = newest else { return self.closing_lag };
        let overdue = now.since(newest.next().close(parameters.window));
        if overdue > self.closing_lag.plus(parameters.window) { overdue } else { self.closing_lag }
    }

    /// Returns the time since when every closed window was empty.
    #[must_use]
    pub const fn without_series_since(&self) -> Option<UnixMillis> {
        self.without_series_since
    }
}
