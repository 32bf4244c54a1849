//! Computes the health level of the control loop for the status. The API renders the result as text, and the
//! simulator compares it with the ground truth.
//!
//! The control loop does not depend on this module. Invariant: the level is [`HealthLevel::Full`] only if
//! there is no [`HealthProblem`].

use std::collections::BTreeMap;

use crate::blocked_policies::{REASON_TEMPLATE_HALTED, reason_prevents_detection};
use quorate_documents::{genesis::Parameters, policy::PolicyMode};
use quorate_knowledge::{fold::ReplicatedState, log::change::MergedWindow};
use quorate_types::{CycleNumber, Millis, SourceId, TargetId, UnixMillis, WindowIndex};

/// The fixed part of the limit on the age of the newest closed window. The limit is this value plus three
/// window lengths. Beyond it, the health level is [`HealthLevel::Holding`].
const MAX_LAG: Millis = Millis::from_secs(30);

/// The number of windows after startup during which missing telemetry is not reported as a health problem.
/// Until then, the replica may not have seen all sources that its relays forward.
const WARM_UP_WINDOWS: u64 = 4;

/// The maximum number of targets whose problems are listed individually. One agent may serve thousands, and
/// each listed target takes a line in the status.
const MAX_NAMED_TARGETS: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealthLevel {
    /// There is no problem.
    Full,
    /// The loop runs despite a problem.
    Degraded,
    /// The control loop runs but lacks telemetry: no series arrive, or too few replicas receive the samples
    /// of some source.
    Blind,
    /// The control loop certifies no new plans or heads.
    Holding,
}

/// The raw facts from which a replica computes its health level.
#[derive(Clone, Debug, Default)]
pub struct HealthInputs<'a> {
    /// The reasons why the replica is not ready. Each entry describes what the replica lacks, such as "a
    /// quorum", and states whether that keeps plans and heads from being certified.
    pub not_ready: Vec<(&'a str, bool)>,
    /// The agreed time.
    pub now: UnixMillis,
    /// How far the newest closed window lags behind the current time. See [`WindowProgress::window_lag`].
    pub window_lag: Millis,
    /// The time since which all closed windows were empty. See [`WindowProgress::empty_windows_since`].
    pub without_series_since: Option<UnixMillis>,
    /// Whether the replica has run long enough to assess its telemetry. See
    /// [`WindowProgress::is_past_warm_up`].
    pub is_settled: bool,
    /// The peers that the replica is not connected to.
    pub unreachable_peers: Vec<&'a str>,
    /// The peers that are connected but do not vote.
    pub peers_not_voting: Vec<&'a str>,
    /// The targets that plans may not reach, for example because the agent is not responding or a receipt is
    /// overdue.
    pub unserved_targets: Vec<UnservedTarget<'a>>,
    /// The sources whose samples may have been lost, each with the reason. For them, a lack of samples does
    /// not prove that the source is silent.
    pub unknown_sources: Vec<(&'a SourceId, &'a str)>,
    /// The replicas that receive no telemetry from a source that the other replicas do receive.
    pub replicas_without_telemetry: Vec<&'a str>,
    /// Whether some source's telemetry reaches too few replicas for them to agree on its values.
    pub has_unreadable_source: bool,
    /// The name and reason label (`by`) of each [`BlockedPolicy`](crate::blocked_policies::BlockedPolicy).
    pub blocked_policies: Vec<(&'a str, &'a str)>,
    /// The failing exports of the replica's own telemetry.
    pub failing_collectors: Vec<&'a str>,
}

/// A target with a problem: its agent is not contacting the replicas, the target cannot be changed, or a
/// receipt for its plan is overdue.
#[derive(Clone, Copy, Debug)]
pub struct UnservedTarget<'a> {
    pub target: &'a TargetId,
    pub is_agent_silent: bool,
    /// Any other fault that prevents plans from changing the target.
    pub fault: Option<TargetFault>,
    /// The plan whose receipt is overdue, and when it was issued.
    pub unapplied: Option<(CycleNumber, UnixMillis)>,
}

/// The reason why plans cannot change a target, even if it has a live agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetFault {
    /// The agent cannot read the target's state.
    Unreadable,
    /// Something outside quorate keeps resetting the target.
    Contested,
    /// The target is in backoff because its last plans were not applied.
    BackingOff,
}

impl TargetFault {
    /// Returns the most serious of the given faults of a target, or `None` if all flags are false.
    #[must_use]
    pub fn from_flags(is_unreadable: bool, is_contested: bool, is_backing_off: bool) -> Option<Self> {
        let faults = [
            (is_unreadable, Self::Unreadable),
            (is_contested, Self::Contested),
            (is_backing_off, Self::BackingOff),
        ];
        faults.into_iter().find_map(|(holds, fault)| holds.then_some(fault))
    }
}

/// Returns whether the target at `index` should have an agent, so that the lack of one is a health problem. A
/// target that is stopped or in shadow mode needs no agent.
#[must_use]
pub fn needs_agent(state: &ReplicatedState, index: usize) -> bool {
    state.operator_state().target(index).is_some_and(|permit| !permit.is_stopped())
        && state.genesis().targets.get(index).is_some_and(|target| target.mode == PolicyMode::Act)
}

/// A reason why the level is not [`HealthLevel::Full`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealthProblem<'a> {
    /// The replica is not ready. Carries the unmet requirement.
    NotReady(&'a str),
    /// The newest closed window is too old. Carries its age.
    StaleWindows(Millis),
    /// No window has had series since this time.
    NoSeries(UnixMillis),
    UnreachablePeer(&'a str),
    /// This peer is connected but does not vote.
    PeerNotVoting(&'a str),
    SilentAgent(&'a TargetId),
    /// This target has no receipt for a plan. Carries the plan's sequence number and issue time.
    MissingReceipt(&'a TargetId, CycleNumber, UnixMillis),
    /// Plans cannot change this target.
    FaultyTarget(&'a TargetId, TargetFault),
    /// This many more targets have a silent agent, a missing receipt or a fault, but are not listed
    /// individually.
    MoreTargets(usize),
    /// These policy templates (policies with `for_each`) have halted and issue no plans. A halt ends when an
    /// operator resumes a target that it names, the template changes, or all those targets are removed
    /// (FOLD-S10).
    HaltedPolicies(Vec<&'a str>),
    /// Samples from these sources may be missing. The first field is the cause.
    UnknownSources(&'a str, Vec<&'a SourceId>),
    /// This replica receives no telemetry from a source that the other replicas do receive.
    ReplicaWithoutTelemetry(&'a str),
    /// These policies cannot detect their symptoms with the data that arrives.
    BlindPolicies(Vec<&'a str>),
    /// This export of the replica's own telemetry to a collector is failing.
    FailingCollector(&'a str),
}

impl<'a> HealthInputs<'a> {
    /// Returns the health level, and the health problems in the order in which the status output lists them.
    #[must_use]
    pub fn assess(&self, parameters: &Parameters) -> (HealthLevel, Vec<HealthProblem<'a>>) {
        let is_stale = self.window_lag > parameters.window.times(3).plus(MAX_LAG);
        // Exporters may send as rarely as once per `longest_hold`, so a shorter gap is normal.
        let blind_since =
            self.without_series_since.filter(|since| self.now.since(*since) >= parameters.longest_hold);
        let mut problems: Vec<_> =
            self.not_ready.iter().map(|(lacks, _)| HealthProblem::NotReady(lacks)).collect();
        problems.extend(is_stale.then_some(HealthProblem::StaleWindows(self.window_lag)));
        problems.extend(blind_since.map(HealthProblem::NoSeries));
        problems.extend(self.unreachable_peers.iter().copied().map(HealthProblem::UnreachablePeer));
        problems.extend(self.peers_not_voting.iter().copied().map(HealthProblem::PeerNotVoting));
        for unserved in self.unserved_targets.iter().take(MAX_NAMED_TARGETS) {
            let UnservedTarget { target, is_agent_silent, fault, unapplied } = *unserved;
            // An agent is not counted as alive for a target that it cannot read.
            let is_silent = is_agent_silent && fault != Some(TargetFault::Unreadable);
            problems.extend(is_silent.then_some(HealthProblem::SilentAgent(target)));
            problems.extend(fault.map(|fault| HealthProblem::FaultyTarget(target, fault)));
            problems
                .extend(unapplied.map(|(seq, issued)| HealthProblem::MissingReceipt(target, seq, issued)));
        }
        if let more @ 1.. = self.unserved_targets.len().saturating_sub(MAX_NAMED_TARGETS) {
            problems.push(HealthProblem::MoreTargets(more));
        }
        let halted = self.blocked_policies.iter().filter(|(_, by)| *by == REASON_TEMPLATE_HALTED);
        let halted: Vec<&str> = halted.map(|(policy, _)| *policy).collect();
        problems.extend((!halted.is_empty()).then_some(HealthProblem::HaltedPolicies(halted)));
        if self.is_settled {
            problems.extend(self.telemetry_problems());
        }
        problems.extend(self.failing_collectors.iter().copied().map(HealthProblem::FailingCollector));
        let level = if is_stale || self.not_ready.iter().any(|(_, holds)| *holds) {
            HealthLevel::Holding
        } else if blind_since.is_some() || self.has_unreadable_source {
            HealthLevel::Blind
        } else if problems.is_empty() {
            HealthLevel::Full
        } else {
            HealthLevel::Degraded
        };
        (level, problems)
    }

    /// Lists the telemetry problems that prevent the control loop from detecting symptoms.
    fn telemetry_problems(&self) -> impl Iterator<Item = HealthProblem<'a>> {
        let mut by_cause: BTreeMap<&str, Vec<&SourceId>> = BTreeMap::new();
        for (source, cause) in &self.unknown_sources {
            by_cause.entry(cause).or_default().push(source);
        }
        let sources =
            by_cause.into_iter().map(|(cause, sources)| HealthProblem::UnknownSources(cause, sources));
        let replicas =
            self.replicas_without_telemetry.iter().copied().map(HealthProblem::ReplicaWithoutTelemetry);
        let blind = self.blocked_policies.iter().filter(|(_, by)| reason_prevents_detection(by));
        let blind: Vec<&str> = blind.map(|(policy, _)| *policy).collect();
        sources.chain(replicas).chain((!blind.is_empty()).then_some(HealthProblem::BlindPolicies(blind)))
    }
}

/// A tracker of how promptly windows have closed, and whether they contained series, since the replica or its
/// epoch started.
#[derive(Clone, Copy, Debug, Default)]
pub struct WindowProgress {
    /// The first agreed time that was recorded, or zero if there is none yet.
    started_at: UnixMillis,
    /// The delay, in agreed time, between the end of the newest closed window and the moment it closed.
    closing_lag: Millis,
    without_series_since: Option<UnixMillis>,
}

impl WindowProgress {
    /// Records the agreed time. `agreed` is zero if there is no agreed time yet.
    pub fn record_time(&mut self, agreed: UnixMillis) {
        if self.started_at == UnixMillis::ZERO {
            self.started_at = agreed;
        }
    }

    /// Records the next closed window, and returns how late it closed.
    pub fn record_window(&mut self, closed: &MergedWindow, parameters: &Parameters) -> Millis {
        let since = self.without_series_since.unwrap_or(closed.closed_at);
        self.without_series_since = closed.series.is_empty().then_some(since);
        self.closing_lag = closed.closed_at.since(closed.window.end_time(parameters.window));
        self.closing_lag
    }

    /// Returns the first agreed time that was recorded, or zero.
    #[must_use]
    pub const fn started_at(&self) -> UnixMillis {
        self.started_at
    }

    /// Returns whether the replica has run long enough to assess its telemetry.
    #[must_use]
    pub fn is_past_warm_up(&self, agreed: UnixMillis, parameters: &Parameters) -> bool {
        self.started_at > UnixMillis::ZERO
            && agreed >= self.started_at.plus(parameters.window.times(WARM_UP_WINDOWS))
    }

    /// Returns how far the newest closed window lags behind the current time. `now` must come from the
    /// replica's own clock, because the cluster's agreed time stops without a quorum.
    #[must_use]
    pub fn window_lag(
        &self,
        newest: Option<WindowIndex>,
        now: UnixMillis,
        parameters: &Parameters,
    ) -> Millis {
        let Some(newest) = newest else { return self.closing_lag };
        let overdue = now.since(newest.next().end_time(parameters.window));
        if overdue > self.closing_lag.plus(parameters.window) { overdue } else { self.closing_lag }
    }

    /// Returns the time since which every closed window has been empty.
    #[must_use]
    pub const fn empty_windows_since(&self) -> Option<UnixMillis> {
        self.without_series_since
    }
}
