//! The invariant **Responsive**: a lasting symptom gets a plan that is applied, or the status names what prevents it.
//!
//! The status excuses only a real obstacle. Otherwise a replica could satisfy this by calling every source unknown.

use super::{
    agent::Target,
    engine::{MIN_SLOTS, Moment},
    exporter::source,
    fault::{Fault, FaultKind},
    ledger::Ledger,
    policy::{BACKLOG, COOLDOWN, FAILURES, FEW_JOBS, FEW_POLLERS, PolicyKind, SPAN, Watch},
    scenario::Scenario,
    status::{OVERDUE, Obstacle, Status},
    time::{Seconds, WINDOW},
};
use quorate_documents::plan::DesiredState;

/// The time from a window's last sample to the applied plan, with slack: the grace period, settling, ordering and signing.
const PIPELINE: Seconds = 3 * WINDOW;

/// The deadlines of one policy.
#[derive(Clone, Debug, Default)]
pub(super) struct Deadline {
    /// Since when the symptom has called for a plan.
    due: Seconds,
    /// When a fault last stood in the way.
    obstructed: Seconds,
    /// When the status last named an obstacle, or the obstacle was one that no replica can see.
    explained: Seconds,
}

/// What the world knows about one policy at one time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Situation<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) ledger: &'a Ledger,
    pub(super) watch: &'a Watch,
    pub(super) history: &'a [Moment],
    pub(super) target: &'a Target,
    /// Whether the policy is in force under rules 3.
    pub(super) is_in_force: bool,
    pub(super) now: Seconds,
}

impl Deadline {
    /// Follows the world for one second. `statuses` is empty in the seconds in which nobody reads the status.
    pub(super) fn check(&mut self, situation: Situation<'_>, statuses: &[Status]) -> Result<(), String> {
        let Situation { scenario, watch, target, now, .. } = situation;
        if !situation.is_in_force || !situation.has_symptom() {
            self.due = now;
        }
        // A cooldown is up to a quarter longer than the policy says.
        self.due = self.due.max(target.answered.map_or(0, |answered| answered + COOLDOWN * 5 / 4));
        if scenario.faults.iter().any(|fault| situation.is_obstructed_by(fault)) {
            self.obstructed = now;
        }
        let mut named = statuses.iter().flat_map(|status| &status.obstacles);
        if named.clone().any(|it| matches!(it, Obstacle::Unprepared(policy) if *policy == watch.name())) {
            self.due = self.due.max(now);
        }
        if named.any(|obstacle| situation.concerns(obstacle)) || situation.is_unknowable() {
            self.explained = now;
        }
        let (patience, waited) = (situation.patience(), now.saturating_sub(self.due));
        if waited.min(now - self.obstructed) > patience {
            return Err(format!(
                "{} got no plan for {waited} s, although nothing stood in the way",
                watch.target_id()
            ));
        }
        if waited.min(now - self.explained) > patience + OVERDUE + PIPELINE {
            return Err(format!(
                "{} got no plan for {waited} s, and the status named no obstacle",
                watch.target_id()
            ));
        }
        Ok(())
    }
}

impl Situation<'_> {
    /// Returns whether the engine clearly has the symptom now, and the action would change the target.
    fn has_symptom(&self) -> bool {
        let newest = self.history[self.history.len() - 1];
        let ago = |seconds| self.history.get(usize::try_from(self.now.checked_sub(seconds)?).ok()?);
        let (dag, state) = (self.watch.dag, self.target.state);
        match self.watch.kind {
            PolicyKind::Absent => newest.is_dead,
            PolicyKind::Inactive => newest.is_dead || newest.is_hung,
            PolicyKind::Backlog => newest.queue >= BACKLOG,
            PolicyKind::FewPollers => !newest.is_dead && newest.pollers <= FEW_POLLERS,
            PolicyKind::FewJobs => {
                ago(SPAN).is_some_and(|before| newest.completed - before.completed <= FEW_JOBS - 50)
            }
            // The cluster does not observe targets, so it misses that a person has resumed a DAG.
            PolicyKind::Failures => {
                let fails = ago(SPAN / 2)
                    .is_some_and(|before| newest.failed[dag] - before.failed[dag] >= 2 * FAILURES);
                fails && state == DesiredState::Running {} && !self.target.is_changed_by_hand
            }
            PolicyKind::Latency => newest.fastest >= self.watch.latency,
            PolicyKind::Scale => {
                let is_idle = !newest.is_dead && newest.queue == 0;
                is_idle && state.amount() > Some(MIN_SLOTS) && !self.target.is_changed_by_hand
            }
            PolicyKind::Stall => !newest.is_dead && newest.is_hung && newest.queue > 0,
        }
    }

    /// Returns how long the policy may take by its own definition, also after a loss.
    fn patience(&self) -> Seconds {
        let gap = self.scenario.engines[self.watch.engine].longest_gap();
        let own = match self.watch.kind {
            PolicyKind::Absent | PolicyKind::Inactive => gap * u64::from(self.watch.milli_intervals) / 1_000,
            PolicyKind::Backlog | PolicyKind::FewPollers => self.watch.hold,
            PolicyKind::Failures | PolicyKind::Latency => 0,
            PolicyKind::FewJobs => SPAN,
            PolicyKind::Scale => SPAN + 2 * gap,
            PolicyKind::Stall => 3 * self.longest_pause().max(gap),
        };
        // A counter needs two samples after a restart.
        own + 2 * gap + PIPELINE
    }

    /// Returns the longest time between two exports with completions. A stall is defined relative to that.
    fn longest_pause(&self) -> Seconds {
        let exports = self.ledger.between(self.watch.engine, 0, self.now).iter();
        let busy =
            exports.filter(|it| it.bodies.iter().any(|body| body.truth.completed > 0 && !body.is_hidden));
        let pauses = busy.clone().zip(busy.skip(1)).map(|(one, next)| next.at - one.at);
        pauses.max().unwrap_or(0).next_multiple_of(WINDOW)
    }

    /// Returns whether the engine's newest export left no trace.
    fn is_unknowable(&self) -> bool {
        let newest = self.ledger.0[self.watch.engine].last();
        newest.is_some_and(|export| {
            export.at + SPAN > self.now && export.bodies.iter().any(|body| body.is_hidden)
        })
    }

    /// Returns whether a fault may keep this policy from acting now.
    fn is_obstructed_by(&self, fault: &Fault) -> bool {
        use FaultKind as Kind;
        let (scenario, engine, now) = (self.scenario, self.watch.engine, self.now);
        let (is_active, has_begun) = (fault.during.contains(&now), now >= fault.during.start);
        let is_recent = |seconds| has_begun && now < fault.during.end + seconds;
        let is_own = fault.engine == engine;
        let shares_relay = scenario.engines[fault.engine].relay == scenario.engines[engine].relay;
        match fault.kind {
            Kind::HeartbeatFlood | Kind::NoisyNeighbour | Kind::HandChange => false,
            Kind::ReplicaDown | Kind::ReplicaClock | Kind::ReplicaUntold => {
                is_active && scenario.tolerated() == 0
            }
            // Series keep their part of the quota for an hour.
            Kind::SeriesQuota => is_own && has_begun,
            Kind::ReportFull | Kind::SlowClock | Kind::FastClock | Kind::InvalidPoints => is_own && is_active,
            Kind::UnreadableBodies | Kind::Unreachable => is_own && is_active,
            Kind::MemoryQuota => is_own && is_recent(2 * WINDOW),
            Kind::Delay => is_own && is_recent(fault.amount),
            Kind::RelayDown | Kind::RelayGone | Kind::RelayForgotten | Kind::RelayCut => {
                shares_relay && is_active
            }
            // The replicas wait for the relay until the source has arrived without it.
            Kind::RelayBypassed => {
                let direct = self.ledger.between(engine, fault.handled_at(), now.saturating_sub(WINDOW));
                let has_moved = direct
                    .iter()
                    .flat_map(|export| &export.bodies)
                    .any(|body| body.accepted_by == scenario.clocks.len());
                shares_relay && is_active && !has_moved
            }
            Kind::ClusterDown | Kind::LogDelay => is_active,
            // A plan that was issued meanwhile is not applied, and still starts a cooldown.
            Kind::AgentDown | Kind::Stop => is_recent(COOLDOWN),
            Kind::PolicyChange | Kind::TargetChange | Kind::NewRoot | Kind::Upgrade => {
                now == fault.during.start
            }
        }
    }

    fn concerns(&self, obstacle: &Obstacle) -> bool {
        match obstacle {
            Obstacle::Replica
            | Obstacle::Windows
            | Obstacle::Agent
            | Obstacle::UnevenTelemetry
            | Obstacle::Series => true,
            Obstacle::Source(named) => *named == source(self.watch.engine),
            Obstacle::Undecided(policy) | Obstacle::Unprepared(policy) => *policy == self.watch.name(),
            Obstacle::Stopped(target) => *target == self.watch.target_id(),
        }
    }
}
