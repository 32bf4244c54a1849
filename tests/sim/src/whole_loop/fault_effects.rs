//! Determines when a fault may hide an engine's telemetry or prevent the loop from acting. Several invariant
//! checks use this.

use super::{
    fault::{LoopFault, LoopFaultKind as Kind},
    ledger::Ledger,
    policy::POLICY_COOLDOWN,
    scenario::LoopScenario,
    time::{LOOKBACK, Seconds, WINDOW},
};

impl LoopFault {
    /// Returns whether the fault affects which of an engine's requests the replicas accept.
    pub(super) fn affects_delivery(&self, scenario: &LoopScenario, engine: usize) -> bool {
        match self.kind {
            Kind::ReportFull | Kind::SeriesQuota | Kind::MemoryQuota => self.engine == engine,
            Kind::SlowClock | Kind::FastClock | Kind::InvalidPoints | Kind::UnreadableBodies => {
                self.engine == engine
            }
            Kind::Delay | Kind::Unreachable => self.engine == engine,
            Kind::RelayDown
            | Kind::RelayGone
            | Kind::RelayForgotten
            | Kind::RelayBypassed
            | Kind::RelayCut => scenario.engines[self.engine].relay == scenario.engines[engine].relay,
            Kind::ReplicaDown | Kind::ReplicaClock | Kind::ReplicaUntold | Kind::ClusterDown => true,
            Kind::HeartbeatFlood | Kind::NoisyNeighbour | Kind::LogDelay | Kind::AgentDown | Kind::Stop => {
                false
            }
            Kind::HandChange | Kind::PolicyChange | Kind::TargetChange | Kind::NewRoot | Kind::Upgrade => {
                false
            }
            Kind::WrongInitial
            | Kind::ResumingPolicy
            | Kind::FixAndResume
            | Kind::RunningTasksFail
            | Kind::Controller
            | Kind::MassUndo
            | Kind::Unreadable
            | Kind::Unchangeable
            | Kind::NotServed
            | Kind::NotEntitled
            | Kind::Removal
            | Kind::NewTimes
            | Kind::LimitedOutage
            | Kind::TightLimits
            | Kind::HarmfulTemplate => false,
        }
    }

    /// Returns whether the fault may hide an engine's telemetry from the loop at this time.
    pub(super) fn hides_telemetry(
        &self,
        scenario: &LoopScenario,
        ledger: &Ledger,
        engine: usize,
        now: Seconds,
    ) -> bool {
        let (is_active, is_concerned) = (self.during.contains(&now), self.affects_delivery(scenario, engine));
        match self.kind {
            Kind::HeartbeatFlood | Kind::NoisyNeighbour | Kind::HandChange | Kind::AgentDown | Kind::Stop => {
                false
            }
            Kind::WrongInitial
            | Kind::ResumingPolicy
            | Kind::FixAndResume
            | Kind::RunningTasksFail
            | Kind::Controller
            | Kind::MassUndo
            | Kind::Unreadable
            | Kind::Unchangeable
            | Kind::NotServed
            | Kind::LimitedOutage
            | Kind::TightLimits
            | Kind::HarmfulTemplate => false,
            Kind::ReplicaDown | Kind::ReplicaClock | Kind::ReplicaUntold => {
                is_active && scenario.tolerated_faults() == 0
            }
            // Series count against the quota for an hour.
            Kind::SeriesQuota => is_concerned && now >= self.during.start,
            // A series takes space in reports for as long as it has a value.
            Kind::ReportFull => is_concerned && self.is_recent(LOOKBACK, now),
            Kind::SlowClock | Kind::FastClock | Kind::InvalidPoints => is_concerned && is_active,
            Kind::UnreadableBodies | Kind::Unreachable => is_concerned && is_active,
            Kind::MemoryQuota => is_concerned && self.is_recent(2 * WINDOW, now),
            Kind::Delay => is_concerned && self.is_recent(self.amount, now),
            Kind::RelayDown | Kind::RelayGone | Kind::RelayForgotten | Kind::RelayCut => {
                is_concerned && is_active
            }
            // The replicas wait for the relay until they have received the source's data directly.
            Kind::RelayBypassed => {
                let direct =
                    ledger.exports_between(engine, self.operator_reacts_at(), now.saturating_sub(WINDOW));
                is_concerned
                    && is_active
                    && direct.iter().all(|it| it.accepted_by.len() < scenario.clocks.len())
            }
            Kind::ClusterDown | Kind::LogDelay => is_active,
            Kind::PolicyChange | Kind::TargetChange | Kind::NewRoot | Kind::Upgrade | Kind::NewTimes => {
                now == self.during.start
            }
            Kind::NotEntitled | Kind::Removal => now == self.during.start || now == self.during.end,
        }
    }

    /// Returns whether the samples that the fault hides are lost, so that sums are lower bounds for another lookback.
    pub(super) fn drops_samples(&self, scenario: &LoopScenario, engine: usize) -> bool {
        self.kind != Kind::ReportFull && self.affects_delivery(scenario, engine)
    }

    /// Returns whether the fault may prevent the plans for the target with index `watch` from being applied.
    /// A plan that was issued during the fault still starts a cooldown, or a backoff if the target failed.
    pub(super) fn blocks_plans(&self, scenario: &LoopScenario, watch: usize, now: Seconds) -> bool {
        if matches!(self.kind, Kind::Unreadable | Kind::Unchangeable) {
            // An exponential backoff is never longer than the initial backoff plus the time for which the
            // target has been failing.
            let backoff = 2 * scenario.longest_stale_after() + (self.during.end - self.during.start);
            return self.watch == watch && self.is_recent(backoff, now);
        }
        matches!(self.kind, Kind::AgentDown | Kind::Stop) && self.is_recent(POLICY_COOLDOWN, now)
    }

    /// Returns whether the fault may prevent the state of the target with index `watch` from reaching the log
    /// at this time.
    pub(super) fn hides_state(&self, watch: usize, now: Seconds) -> bool {
        let hides = matches!(self.kind, Kind::AgentDown | Kind::LogDelay | Kind::ClusterDown)
            || self.kind == Kind::Unreadable && self.watch == watch;
        hides && self.during.contains(&now)
    }
}

/// Returns whether no fault and no replica startup affected an engine's telemetry, either in the window that
/// ends at `end` or in the lookback before that window.
pub(super) fn is_undisturbed(scenario: &LoopScenario, ledger: &Ledger, engine: usize, end: Seconds) -> bool {
    // A loss is recorded in the window in which it is detected, and a report is sent after its window ends.
    // A running total needs two samples.
    let recovery = LOOKBACK.max(2 * scenario.engines[engine].longest_gap());
    let start = end.checked_sub(recovery + 2 * WINDOW).filter(|start| Some(*start) > ledger.upgraded);
    let Some(start) = start else { return false };
    !scenario.faults.iter().any(|fault| {
        (start.max(fault.during.start)..end + WINDOW)
            .any(|time| fault.hides_telemetry(scenario, ledger, engine, time))
    })
}
