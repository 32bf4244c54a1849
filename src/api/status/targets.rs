//! What a status says of each target: its newest plan, who has stopped it, what it waits for, and what became of advice.

use serde::{Deserialize, Serialize};

use super::RecordStatus;
use quorate_documents::{head::Mode, plan::DesiredState, policy::Target};
use quorate_knowledge::windows::snapshot::AdviceRecord;
use quorate_types::{CycleNumber, Digest, KeyId, TargetId, UnixMillis};

/// A target's newest logged plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TargetStatus {
    /// The target.
    pub target: TargetId,
    /// The plan's sequence number; zero when there is none.
    pub seq: CycleNumber,
    /// SHA-256 of its body; zeros when there is none.
    pub plan: Digest,
    /// What agents may do with it.
    pub mode: Mode,
    /// The owner that the target belongs to.
    pub owner: String,
    /// Whose stops hold; empty when the target is not stopped.
    pub stopped_by: Vec<StopStatus>,
    /// What its newest plan waits for; absent when it waits for no approval.
    #[serde(default)]
    pub awaits: Option<AwaitedApprovals>,
    /// The identifiers of the agents' keys that are bound to the target.
    pub agents: Vec<KeyId>,
    /// Since when the target's series contradict its agent, in agreed time; absent when they do not.
    #[serde(default)]
    pub contradicted_since_ms: Option<UnixMillis>,
    /// The state in which an agent last found it; absent before the first observation, and before rules 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<DesiredState>,
    /// Since when its agent cannot read it, in agreed time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreadable_since_ms: Option<UnixMillis>,
    /// When something other than a plan last changed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed_by_hand_ms: Option<UnixMillis>,
    /// After how many plans in a row something else has reset it, if that was so often that it gets no more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contested: Option<u32>,
    /// Until when it gets no plan, because its last ones were not applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff_until_ms: Option<UnixMillis>,
    /// Since when this replica has no sign of an agent that serves the target. Before rules 3 it is absent if the target never had one.
    #[serde(default)]
    pub agent_silent_since_ms: Option<UnixMillis>,
    /// When an agent last reported on this target to this replica, or named it in a request for heads; absent when none has.
    #[serde(default)]
    pub agent_asked_ms: Option<UnixMillis>,
    /// When the newest plan was issued, if agents may apply it and none has said for a minute what became of it.
    #[serde(default)]
    pub unapplied_since_ms: Option<UnixMillis>,
    /// What became of the plans of each policy that is judged.
    #[serde(default)]
    pub records: Vec<RecordStatus>,
    /// What became of the advice of policies in shadow, in the order of their names.
    #[serde(default)]
    pub advice: Vec<AdviceStatus>,
}

impl TargetStatus {
    /// A target of the genesis, before its first plan.
    #[must_use]
    #[doc(hidden)]
    pub fn without_plan(target: &Target) -> Self {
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

/// What became of a policy's advice for a target: whether it may act is decided by it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AdviceStatus {
    /// The policy in shadow.
    pub policy: String,
    /// The newest advice, until it is scored.
    pub standing: Option<StandingStatus>,
    /// After how many the symptom ended by itself.
    pub needless: u32,
    /// After how many it was as bad as before, or worse.
    pub regretted: u32,
    /// Of how many nothing can be told.
    pub unknown: u32,
}

/// An advice that is not scored yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StandingStatus {
    /// The control cycle in which it was given.
    pub seq: CycleNumber,
    /// SHA-256 of its body.
    pub digest: Digest,
    /// From which state.
    pub from: DesiredState,
    /// To which state.
    pub to: DesiredState,
    /// It is scored after the first window that ends then or later.
    pub by_ms: UnixMillis,
}

impl AdviceStatus {
    /// What the state says of a policy's advice.
    #[must_use]
    pub fn of(policy: &str, record: &AdviceRecord) -> Self {
        let AdviceRecord { standing, needless, regretted, unknown } = record;
        let standing = standing.as_ref().map(|standing| StandingStatus {
            seq: standing.seq,
            digest: standing.digest,
            from: standing.from,
            to: standing.to,
            by_ms: standing.by,
        });
        let (needless, regretted, unknown) = (*needless, *regretted, *unknown);
        Self { policy: policy.to_owned(), standing, needless, regretted, unknown }
    }
}

/// What a plan lacks before agents may apply it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AwaitedApprovals {
    /// How many operators must approve it, each acting for another owner.
    pub needed: u32,
    /// Whether one of them must act for the target's owner.
    pub of_owner: bool,
    /// Until when, in agreed time.
    pub until_ms: UnixMillis,
    /// Who has.
    pub approved_by: Vec<ApprovalStatus>,
}

impl AwaitedApprovals {
    /// How many are missing: at least one, because nothing waits that has all of them.
    #[must_use]
    pub fn missing(&self) -> u32 {
        let given = u32::try_from(self.approved_by.len()).unwrap_or(u32::MAX);
        self.needed.saturating_sub(given).max(1)
    }
}

/// An operator who has approved a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ApprovalStatus {
    /// The operator.
    pub operator: String,
    /// For which owner.
    pub owner: String,
}

/// One operator's stop of a target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StopStatus {
    /// The operator.
    pub operator: String,
    /// What it makes of the newest plan.
    pub mode: Mode,
    /// The identifier of the operator's key.
    pub keyid: KeyId,
    /// The counter of the operator's newest request to stop the target: a resume names it.
    pub counter: u64,
    /// Since when, in agreed time; absent when it came before the first agreed time.
    pub since_ms: Option<UnixMillis>,
}
