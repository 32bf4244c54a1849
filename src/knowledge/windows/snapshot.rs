//! The snapshot: all state that one control cycle may read. It is immutable, and a plan references its digest
//! as evidence.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::collections::BTreeMap;
use strum::IntoStaticStr;

pub use super::observation::IndicatorObservation;
use super::restraints::PlanningBlockers;
use quorate_documents::{
    finding::Interval,
    genesis::{Genesis, PLAN_HISTORY_RETENTION},
    governance::SizeBounds,
    observation::MissedSamples,
    plan::{DesiredState, PlanReason},
    reading::IndicatorReading,
    rules::Rules,
};
use quorate_types::{CycleNumber, Digest, Epoch, Millis, ReplicaIndex, TargetId, UnixMillis, WindowIndex};

/// Whether a window closed with a quorum of reports.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize, IntoStaticStr,
)]
#[strum(serialize_all = "snake_case")]
pub enum Finality {
    /// The window closed with enough reports: either from all replicas, or from a quorum after a short wait
    /// for the rest.
    Confirmed,
    /// The deadline passed without a quorum of reports.
    Unconfirmed,
}

impl Finality {
    /// Returns the name used in Postgres and as a metric label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// A summary of a recently logged plan, kept to enforce cooldowns and hourly limits on plans.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct RecentPlan {
    /// The agreed time at which the plan was logged.
    pub at: UnixMillis,
    pub policy: String,
    pub from: DesiredState,
    /// The state that the plan requests.
    pub to: DesiredState,
    pub reason: PlanReason,
    /// Whether a receipt has confirmed that the plan is applied.
    pub applied: bool,
}

/// A target's newest logged plan, after it was evaluated as having made things worse.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct FailedPlan {
    /// The SHA-256 digest of the policy that produced the plan.
    pub policy: Digest,
    /// The state that the plan set.
    pub made: DesiredState,
    /// The plan's rollback state.
    pub back: DesiredState,
}

/// A target's newest plan, while it is applied and its effect has not been evaluated yet.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PendingEvaluation {
    /// The name of the policy that produced the plan.
    pub policy: String,
    /// The evaluation deadline. The plan is evaluated after the first window that ends at or after this time.
    pub by: UnixMillis,
}

/// A mismatch between a target's metrics and the state that its agent reported, which has lasted longer than
/// allowed (FOLD-D3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Contradiction {
    /// The SHA-256 digest of the body of the receipt that reported the target's state.
    pub receipt: Digest,
    /// The state that the metrics show, computed as the sum of the target's series.
    pub seen: Interval,
    /// The agreed time since which the target's metrics have disagreed with the state that its agent
    /// reported.
    pub since: UnixMillis,
}

/// The outcomes of one policy's plans for one target, excluding rollback plans (FOLD-E4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct TrackRecord {
    /// The number of plans after which the symptom ended.
    pub better: u32,
    /// The number of plans after which the symptom was as bad as before, or worse.
    pub worse: u32,
    /// The number of plans whose effect was inconclusive.
    pub inconclusive: u32,
    /// The number of plans with a worse outcome since the last plan with a better one. Inconclusive plans are
    /// ignored.
    pub failures_in_a_row: u32,
    /// For a target that sends notifications, the start time of the last symptom that was notified (FOLD-A5).
    pub told: Option<UnixMillis>,
}

/// A policy's newest shadow-mode plan (advice) for a target, kept until its outcome is evaluated.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PendingAdvice {
    /// The control cycle in which the shadow-mode plan was made.
    pub seq: CycleNumber,
    /// The SHA-256 digest of the shadow-mode plan's body.
    pub digest: Digest,
    /// The evaluation deadline. The shadow-mode plan is evaluated after the first window that ends at or
    /// after this time.
    pub by: UnixMillis,
    /// The target's state when the shadow-mode plan was made.
    pub from: DesiredState,
    /// The state that the shadow-mode plan would have set.
    pub to: DesiredState,
    /// The digest of the target's newest logged plan when the shadow-mode plan was made.
    pub newest_plan: Digest,
    /// The most recent values of the policy's indicator when the shadow-mode plan was made, oldest first.
    pub seen: Vec<IndicatorObservation>,
}

/// The outcomes of one policy's shadow-mode plans for one target (FOLD-E7 and FOLD-E8).
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct AdviceRecord {
    /// The newest shadow-mode plan, if its outcome has not been evaluated yet.
    pub standing: Option<PendingAdvice>,
    /// The number of shadow-mode plans after which the symptom ended without intervention.
    pub needless: u32,
    /// The number of shadow-mode plans after which the symptom was as bad as before, or worse.
    pub regretted: u32,
    /// The number of shadow-mode plans whose outcome was inconclusive.
    pub unknown: u32,
}

/// One target's state and recent plans, as the planner reads them.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct TargetState {
    /// The target's last known state, from the newest receipt or observation, or otherwise as declared in the
    /// genesis.
    pub state: DesiredState,
    /// The digest of the body of the target's newest logged plan, or zeros if there is none.
    pub newest_plan: Digest,
    /// The sequence number of the target's newest logged plan, or zero if there is none.
    pub newest_seq: CycleNumber,
    /// The target's plans that were logged in the last hour of agreed time, oldest first.
    pub recent_plans: Vec<RecentPlan>,
    /// The target's newest logged plan, if it is applied and its effect on the symptom has not been evaluated
    /// yet.
    pub judging: Option<PendingEvaluation>,
    /// The deadline for evaluating the newest logged plan. It is set only while that plan counts towards the
    /// limit on the number of targets that may change at the same time (rule FOLD-P6).
    pub changing_until: Option<UnixMillis>,
    /// The target's newest logged plan, if it made things worse. It is cleared when another plan is logged or
    /// an operator resumes the target.
    pub failed: Option<FailedPlan>,
    /// The outcomes of each policy's plans, keyed by policy name.
    pub records: BTreeMap<String, TrackRecord>,
    /// The outcomes of each policy's shadow-mode plans, keyed by policy name.
    pub advice: BTreeMap<String, AdviceRecord>,
    /// The ongoing mismatch between the target's metrics and [`Self::state`], if there is one.
    pub contradiction: Option<Contradiction>,
}

impl TargetState {
    /// Returns whether a plan has made things worse, and still affects planning.
    #[doc(hidden)]
    #[must_use]
    pub fn has_failures(&self) -> bool {
        self.failed.is_some() || self.records.values().any(|record| record.failures_in_a_row > 0)
    }

    /// Returns a cooldown extended by jitter, in whole windows, derived from the target's newest plan (PLAN-25).
    #[must_use]
    pub fn cooldown_with_jitter(&self, cooldown: Millis, window: Millis, target: &TargetId) -> Millis {
        let drawn = Digest::of_value(&(target, self.newest_seq, self.newest_plan));
        let longer = cooldown.as_millis().saturating_mul(u64::from(drawn.as_bytes()[0])) / 1024;
        let windows = longer.checked_div(window.as_millis()).unwrap_or(0);
        cooldown.plus(window.times(windows)).min(PLAN_HISTORY_RETENTION)
    }

    /// Returns the recent plans that count towards hourly budgets (PLAN-43). Under rules 4, a plan that has
    /// certainly changed nothing does not count.
    pub fn charged_plans(&self, rules: Rules) -> impl Iterator<Item = &RecentPlan> {
        // The state after each plan is the one that the next plan started from, or else the current one.
        let later_states = self.recent_plans.iter().skip(1).map(|plan| plan.from).chain([self.state]);
        self.recent_plans.iter().zip(later_states).filter_map(move |(plan, later)| {
            // A retry that is done in part leaves the state as it was.
            let may_have_changed =
                plan.applied || later != plan.from || matches!(plan.to, DesiredState::Retried { .. });
            (may_have_changed || !rules.budgets_count_changes()).then_some(plan)
        })
    }

    /// Returns the time from which another plan fits within a limit of `most` per hour, if that many are logged.
    pub(crate) fn hourly_limit_end(&self, most: u32, rules: Rules) -> Option<UnixMillis> {
        let mut times: Vec<UnixMillis> = self.charged_plans(rules).map(|plan| plan.at).collect();
        times.sort_unstable();
        let oldest_counted = times.get(times.len().checked_sub(most as usize)?)?;
        Some(oldest_counted.plus(PLAN_HISTORY_RETENTION))
    }
}

/// All state that one control cycle may read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot<'a> {
    pub cluster: Digest,
    pub epoch: Epoch,
    pub cycle: CycleNumber,
    /// The current agreed time.
    pub now: UnixMillis,
    /// The window that has just closed.
    pub window: WindowIndex,
    /// Whether the window closed with a quorum of reports.
    pub finality: Finality,
    /// The replicas whose reports were logged before the window closed, and the sources from which each may
    /// have missed samples (MERGE-1 and MERGE-9).
    pub reporters: Vec<(ReplicaIndex, MissedSamples)>,
    /// One reading for each metric query (indicator) in the genesis. Each policy's main query comes first, in
    /// policy order, followed by the policies' additional queries.
    pub readings: Vec<IndicatorReading>,
    pub targets: BTreeMap<TargetId, TargetState>,
    /// The stopped targets, with the operators who stopped them. No plans are made for these targets.
    pub stopped: BTreeMap<TargetId, Vec<String>>,
    /// The targets whose newest plan awaits approval, or is valid and awaits its agent, with the end of that wait.
    pub awaiting: BTreeMap<TargetId, UnixMillis>,
    /// The current parameters, target limits and policies.
    pub genesis: &'a Genesis,
    /// The conditions that block planning, such as manual changes and backoffs. Before rules 3 this is empty
    /// and is not encoded.
    pub restraints: PlanningBlockers,
}

impl Snapshot<'_> {
    /// Returns the range that calendars and people leave to a target's policies (PLAN-46, PLAN-47).
    #[must_use]
    pub fn size_bounds(&self, target: &TargetId) -> SizeBounds<'_> {
        self.genesis.size_bounds(target, self.now, self.restraints.minimums.get(target).copied())
    }
}

impl BorshSerialize for Snapshot<'_> {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        let Self { cluster, epoch, cycle, now, window, finality, reporters, readings, .. } = self;
        (cluster, epoch, cycle, now, window, finality, reporters, readings).serialize(writer)?;
        (&self.targets, &self.stopped, &self.awaiting, self.genesis).serialize(writer)?;
        // Each part is written only under the rules that have it, so that earlier rules keep their digests.
        if self.genesis.rules.observes_targets() {
            self.restraints.serialize(writer)?;
        }
        if self.genesis.rules.caps_pauses() {
            (&self.restraints.pauses, &self.restraints.minimums).serialize(writer)?;
        }
        Ok(())
    }
}
