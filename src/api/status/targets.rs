//! The status of each target: its newest plan, its stops, its pending approvals, and how its shadow-mode
//! plans were evaluated.

use serde::{Deserialize, Serialize};

use std::collections::BTreeMap;

use super::RecordStatus;
use quorate_documents::{head::Mode, plan::DesiredState, policy::Target, root::Operators};
use quorate_knowledge::{
    fold::{OperatorState, OperatorStop, StopDetails},
    windows::snapshot::AdviceRecord,
};
use quorate_types::{CycleNumber, Digest, KeyId, TargetId, UnixMillis};

/// The status of a target and its newest logged plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TargetStatus {
    /// The target's name.
    pub target: TargetId,
    /// The plan's sequence number. Zero if the target has no plan.
    pub seq: CycleNumber,
    /// SHA-256 of the plan's body. All zeros if the target has no plan.
    pub plan: Digest,
    /// The plan's mode, which determines whether agents may apply it.
    pub mode: Mode,
    /// The owner that the target belongs to.
    pub owner: String,
    /// The active operator stops. Empty if the target is not stopped.
    pub stopped_by: Vec<StopStatus>,
    /// The approvals that the newest plan is waiting for. Absent if it is not waiting for any.
    #[serde(default)]
    pub awaits: Option<AwaitedApprovals>,
    /// The identifiers of the agent keys that are bound to the target.
    pub agents: Vec<KeyId>,
    /// The agreed time since which the target's series have contradicted the state that its agent reported.
    /// Absent if they do not.
    #[serde(default)]
    pub contradicted_since_ms: Option<UnixMillis>,
    /// The state in which an agent last observed the target. Absent before the first observation, and before
    /// rules version 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<DesiredState>,
    /// The agreed time since which the agent has been unable to read the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreadable_since_ms: Option<UnixMillis>,
    /// The last time that something other than a plan changed the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed_by_hand_ms: Option<UnixMillis>,
    /// The number of consecutive plans whose change was then undone by something other than quorate. Present
    /// only if that happened so often that the target gets no more plans.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contested: Option<u32>,
    /// The time until which the target gets no new plan, because its recent plans were not applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff_until_ms: Option<UnixMillis>,
    /// The time since which this replica has had no contact with an agent for the target. Before rules
    /// version 3, it is absent if the target never had an agent.
    #[serde(default)]
    pub agent_silent_since_ms: Option<UnixMillis>,
    /// The last time that an agent sent this replica a report on the target, or named the target in a request
    /// for heads. Absent if no agent has.
    #[serde(default)]
    pub agent_asked_ms: Option<UnixMillis>,
    /// The time at which the newest plan was issued. Present only if agents are allowed to apply that plan,
    /// but none has reported a result for a minute.
    #[serde(default)]
    pub unapplied_since_ms: Option<UnixMillis>,
    /// For each policy whose plans are checked for their effect, how often the symptom improved afterwards.
    #[serde(default)]
    pub records: Vec<RecordStatus>,
    /// The evaluation of each policy's shadow-mode plans, sorted by policy name.
    #[serde(default)]
    pub advice: Vec<AdviceStatus>,
}

impl TargetStatus {
    /// Returns the status of a target that has no plan, stop or report from its agent yet.
    #[must_use]
    #[doc(hidden)]
    pub fn new_without_plan(target: &Target) -> Self {
        Self {
            target: target.id.clone(),
            seq: CycleNumber::ZERO,
            plan: Digest::ZERO,
            mode: Mode::Act,
            owner: target.owner.clone(),
            stopped_by: Vec::new(),
            awaits: None,
            agents: vec![target.agent.id()],
            contradicted_since_ms: None,
            state: None,
            unreadable_since_ms: None,
            changed_by_hand_ms: None,
            contested: None,
            backoff_until_ms: None,
            agent_silent_since_ms: None,
            agent_asked_ms: None,
            unapplied_since_ms: None,
            records: Vec::new(),
            advice: Vec::new(),
        }
    }
}

/// The statistics for the plans that a policy in shadow mode would have issued for a target. Use them to
/// decide whether the policy should be allowed to act.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AdviceStatus {
    /// The name of the policy in shadow mode.
    pub policy: String,
    /// The policy's newest shadow-mode plan. Present only while it is still unknown whether the symptom ends
    /// without that plan being applied.
    pub standing: Option<PendingAdviceStatus>,
    /// The number of shadow-mode plans after which the symptom ended without any action.
    pub needless: u32,
    /// The number of shadow-mode plans after which the symptom was unchanged or worse.
    pub regretted: u32,
    /// The number of shadow-mode plans for which the symptom's later course could not be determined.
    pub unknown: u32,
}

/// A plan that a policy in shadow mode would have issued, for which it is not yet known whether the symptom
/// ends without it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "StandingStatus"))]
pub struct PendingAdviceStatus {
    /// The control cycle that produced the shadow-mode plan.
    pub seq: CycleNumber,
    /// SHA-256 of the shadow-mode plan's body.
    pub digest: Digest,
    /// The state that the shadow-mode plan would change the target from.
    pub from: DesiredState,
    /// The state that the shadow-mode plan would change the target to.
    pub to: DesiredState,
    /// The time at which the cluster checks whether the symptom ended without this shadow-mode plan. The
    /// check uses the first window that ends at or after this time.
    pub by_ms: UnixMillis,
}

impl AdviceStatus {
    /// Converts the record of a policy's shadow-mode plans to its status.
    #[must_use]
    pub fn from_record(policy: &str, record: &AdviceRecord) -> Self {
        // `standing` is the plan that the policy still proposes. The others count the outcomes of earlier
        // ones.
        let AdviceRecord { standing, needless, regretted, unknown } = record;
        let standing = standing.as_ref().map(|standing| PendingAdviceStatus {
            seq: standing.seq,
            digest: standing.digest,
            from: standing.from,
            to: standing.to,
            by_ms: standing.by,
        });
        Self {
            policy: policy.to_owned(),
            standing,
            needless: *needless,
            regretted: *regretted,
            unknown: *unknown,
        }
    }
}

/// The approvals that a plan needs before agents may apply it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AwaitedApprovals {
    /// The number of operators that must approve the plan, each acting for a different owner.
    pub needed: u32,
    /// Whether one of the approving operators must act for the target's owner.
    pub of_owner: bool,
    /// The deadline for the approvals, in agreed time.
    pub until_ms: UnixMillis,
    /// The operators who have approved the plan so far.
    pub approved_by: Vec<ApprovalStatus>,
}

impl AwaitedApprovals {
    /// Returns the number of missing approvals. It is at least 1, because a fully approved plan is no longer
    /// waiting.
    #[must_use]
    pub fn missing_count(&self) -> u32 {
        let given = u32::try_from(self.approved_by.len()).unwrap_or(u32::MAX);
        self.needed.saturating_sub(given).max(1)
    }
}

/// An operator who has approved a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ApprovalStatus {
    /// The operator's name.
    pub operator: String,
    /// The owner that the operator acts for.
    pub owner: String,
}

/// One operator's stop of a target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StopStatus {
    /// The operator's name.
    pub operator: String,
    /// The mode that this stop sets for the target's newest plan, which determines whether agents keep that
    /// plan in place or roll it back.
    pub mode: Mode,
    /// The identifier of the operator's key.
    pub keyid: KeyId,
    /// The counter of the operator's newest request to stop the target. A resume request refers to it.
    pub counter: u64,
    /// The agreed time at which the stop took effect. Absent if there was no agreed time yet.
    pub since_ms: Option<UnixMillis>,
    /// The agreed time at which the stop ends. Absent if it lasts until it is lifted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<UnixMillis>,
    /// The operator's reason, which is untrusted text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl StopStatus {
    /// Describes the stop by the operator with the key `by`.
    #[must_use]
    pub fn new(by: KeyId, stop: OperatorStop, details: StopDetails, operators: &Operators) -> Self {
        let operator = match operators.find_by_key(by) {
            Some(operator) => operator.name.clone(),
            // A recovery from a lost quorum stops targets in the name of the zero key (FOLD-N8).
            None if by == KeyId::ZERO => "a lost quorum".to_owned(),
            None => by.to_string(),
        };
        Self {
            operator,
            mode: stop.mode,
            keyid: by,
            counter: stop.counter,
            since_ms: stop.since,
            until_ms: details.until,
            reason: details.reason,
        }
    }
}

/// The stops of the targets that were removed while they were stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct RemovedStops {
    /// The stops of at most 1,024 targets.
    pub stops: BTreeMap<TargetId, Vec<StopStatus>>,
}

impl RemovedStops {
    #[must_use]
    pub fn new(state: &OperatorState, operators: &Operators) -> Self {
        let targets = state.removed_stopped_targets().iter().map(|(target, removed)| {
            let stops =
                removed.stops().map(|(by, stop, details)| StopStatus::new(by, stop, details, operators));
            (target.clone(), stops.collect())
        });
        Self { stops: targets.collect() }
    }
}
