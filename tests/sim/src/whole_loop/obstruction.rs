//! The world's view of when a fault may hide an engine's telemetry, or keep the loop from acting. All three invariants use it.

use super::{
    fault::{Fault, FaultKind as Kind},
    ledger::Ledger,
    policy::COOLDOWN,
    scenario::Scenario,
    time::{Seconds, WINDOW},
};

impl Fault {
    /// Returns whether it affects which of an engine's requests the replicas accept.
    pub(super) fn concerns_delivery(&self, scenario: &Scenario, engine: usize) -> bool {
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
        }
    }

    /// Returns whether it may keep the loop from seeing an engine at this time.
    pub(super) fn obscures(&self, scenario: &Scenario, ledger: &Ledger, engine: usize, now: Seconds) -> bool {
        let (is_active, is_concerned) =
            (self.during.contains(&now), self.concerns_delivery(scenario, engine));
        match self.kind {
            Kind::HeartbeatFlood | Kind::NoisyNeighbour | Kind::HandChange | Kind::AgentDown | Kind::Stop => {
                false
            }
            Kind::ReplicaDown | Kind::ReplicaClock | Kind::ReplicaUntold => {
                is_active && scenario.tolerated() == 0
            }
            // Series keep their part of the quota for an hour.
            Kind::SeriesQuota => is_concerned && now >= self.during.start,
            Kind::ReportFull | Kind::SlowClock | Kind::FastClock | Kind::InvalidPoints => {
                is_concerned && is_active
            }
            Kind::UnreadableBodies | Kind::Unreachable => is_concerned && is_active,
            Kind::MemoryQuota => is_concerned && self.is_recent(2 * WINDOW, now),
            Kind::Delay => is_concerned && self.is_recent(self.amount, now),
            Kind::RelayDown | Kind::RelayGone | Kind::RelayForgotten | Kind::RelayCut => {
                is_concerned && is_active
            }
            // The replicas wait for the relay until the source has arrived without it.
            Kind::RelayBypassed => {
                let direct = ledger.between(engine, self.handled_at(), now.saturating_sub(WINDOW));
                is_concerned
                    && is_active
                    && direct.iter().all(|it| it.accepted_by.len() < scenario.clocks.len())
            }
            Kind::ClusterDown | Kind::LogDelay => is_active,
            Kind::PolicyChange | Kind::TargetChange | Kind::NewRoot | Kind::Upgrade => {
                now == self.during.start
            }
        }
    }

    /// Returns whether it may keep plans from being applied. A plan that was issued meanwhile still starts a cooldown.
    pub(super) fn blocks_plans(&self, now: Seconds) -> bool {
        matches!(self.kind, Kind::AgentDown | Kind::Stop) && self.is_recent(COOLDOWN, now)
    }

    fn is_recent(&self, seconds: Seconds, now: Seconds) -> bool {
        (self.during.start..self.during.end + seconds).contains(&now)
    }
}

/// Returns whether neither a fault nor the replicas' start has disturbed the window that ends at `end`, or the round of exports before it.
pub(super) fn is_undisturbed(scenario: &Scenario, ledger: &Ledger, engine: usize, end: Seconds) -> bool {
    // A loss marks the window in which it is noticed, and a report follows its window.
    let Some(start) = end.checked_sub(scenario.engines[engine].longest_gap() + 2 * WINDOW) else {
        return false;
    };
    let times = start..end + WINDOW;
    !times
        .into_iter()
        .any(|time| scenario.faults.iter().any(|it| it.obscures(scenario, ledger, engine, time)))
}
