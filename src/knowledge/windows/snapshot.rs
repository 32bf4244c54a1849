//! The snapshot: everything that one control cycle may read. It is immutable, and its digest is the
//! evidence that a plan names.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::collections::BTreeMap;
use strum::IntoStaticStr;

use super::restraints::Restraints;
use quorate_documents::{
    finding::Interval,
    genesis::Genesis,
    observation::Missed,
    plan::{DesiredState, Reason},
    reading::Reading,
};
use quorate_types::{CycleNumber, Digest, Epoch, ReplicaIndex, TargetId, UnixMillis, WindowIndex};

/// How a window closed.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize, IntoStaticStr,
)]
#[strum(serialize_all = "snake_case")]
pub enum Finality {
    /// All replicas' reports were logged, or a quorum's and the settle time had passed.
    Confirmed,
    /// The deadline passed without a quorum.
    Unconfirmed,
}

impl Finality {
    /// Its name in the store and as a label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// An indicator's value in a confirmed window with samples.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Seen {
    /// The window.
    pub window: WindowIndex,
    /// The value.
    pub value: Interval,
}

/// A logged plan, as limits remember it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct RecentPlan {
    /// When it was logged.
    pub at: UnixMillis,
    /// By which policy.
    pub policy: String,
    /// From which state.
    pub from: DesiredState,
    /// To which state.
    pub to: DesiredState,
    /// Why.
    pub reason: Reason,
    /// Whether a receipt has said that it is in force.
    pub applied: bool,
}

/// A target's newest logged plan, once it was judged to have made things worse.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct FailedPlan {
    /// SHA-256 of the policy that made it.
    pub policy: Digest,
    /// The state that it made.
    pub made: DesiredState,
    /// The state that it carries as the way back.
    pub back: DesiredState,
}

/// A target's newest plan, applied and not judged yet.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Judging {
    /// The policy that made it.
    pub policy: String,
    /// It is judged after the first window that ends then or later.
    pub by: UnixMillis,
}

/// A target's series say otherwise than its agent, and have done so for longer than they may (FOLD-D3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Contradiction {
    /// SHA-256 of the body of the receipt that tells the target's state.
    pub receipt: Digest,
    /// What the series add up to.
    pub seen: Interval,
    /// Since when, in agreed time.
    pub since: UnixMillis,
}

/// What became of one policy's plans for a target, those that took something back left out (FOLD-E4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct TrackRecord {
    /// After how many the symptom was gone.
    pub better: u32,
    /// After how many it was as bad as before, or worse.
    pub worse: u32,
    /// Of how many nothing could be told.
    pub inconclusive: u32,
    /// How many of the newest that could be told made it worse, without one that made it better.
    pub failures_in_a_row: u32,
    /// Of a notice: since when the symptom lasted that people were last told of (FOLD-A5).
    pub told: Option<UnixMillis>,
}

/// A policy's newest advice for a target, until it is scored.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct StandingAdvice {
    /// The control cycle in which it was given.
    pub seq: CycleNumber,
    /// SHA-256 of its body.
    pub digest: Digest,
    /// It is scored after the first window that ends then or later.
    pub by: UnixMillis,
    /// From which state.
    pub from: DesiredState,
    /// To which state.
    pub to: DesiredState,
    /// The target's newest logged plan then.
    pub newest_plan: Digest,
    /// The newest values of the policy's indicator then, oldest first.
    pub seen: Vec<Seen>,
}

/// What became of one policy's advice for a target (FOLD-E7 and FOLD-E8).
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct AdviceRecord {
    /// The newest, until it is scored.
    pub standing: Option<StandingAdvice>,
    /// After how many the symptom ended by itself.
    pub needless: u32,
    /// After how many it was as bad as before, or worse.
    pub regretted: u32,
    /// Of how many nothing can be told.
    pub unknown: u32,
}

/// What is known of a target.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct TargetState {
    /// The state it was last seen or declared in: by the newest receipt or observation, otherwise by the genesis.
    pub state: DesiredState,
    /// Digest of its newest logged plan's body; zeros when it has none.
    pub newest_plan: Digest,
    /// The newest logged plan's sequence number; zero when it has none.
    pub newest_seq: CycleNumber,
    /// Its plans that were logged in the last hour of agreed time, oldest first.
    pub recent_plans: Vec<RecentPlan>,
    /// Its newest logged plan, while it is applied and waits to be judged by whether its symptom ends.
    pub judging: Option<Judging>,
    /// While the target is changing (rule FOLD-P6): when its newest logged plan must have helped.
    pub changing_until: Option<UnixMillis>,
    /// Its newest logged plan, if that made things worse and nothing was done about it yet.
    pub failed: Option<FailedPlan>,
    /// What became of the plans by each policy, by its name.
    pub records: BTreeMap<String, TrackRecord>,
    /// What became of the advice of each policy in shadow, by its name.
    pub advice: BTreeMap<String, AdviceRecord>,
    /// What contradicts [`Self::state`], while something does.
    pub contradiction: Option<Contradiction>,
}

/// Everything that one control cycle may read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot<'a> {
    /// The cluster.
    pub cluster: Digest,
    /// The epoch.
    pub epoch: Epoch,
    /// The cycle's number.
    pub cycle: CycleNumber,
    /// Agreed time.
    pub now: UnixMillis,
    /// The window that was finalised.
    pub window: WindowIndex,
    /// How it closed.
    pub finality: Finality,
    /// The replicas whose reports on it were logged by then, and what each of them may have missed (MERGE-1 and MERGE-9).
    pub reporters: Vec<(ReplicaIndex, Missed)>,
    /// One reading for each of the genesis' indicators, in their order: those of the policies come first.
    pub readings: Vec<Reading>,
    /// What is known of each target.
    pub targets: BTreeMap<TargetId, TargetState>,
    /// The targets that are stopped, and by which operators: nothing is planned for them.
    pub stopped: BTreeMap<TargetId, Vec<String>>,
    /// The targets whose newest plan waits for operators' approvals, and until when.
    pub awaiting: BTreeMap<TargetId, UnixMillis>,
    /// Parameters, targets' limits and policies.
    pub genesis: &'a Genesis,
    /// What people and agents have done that holds planning back. Empty and not encoded before rules 3.
    pub restraints: Restraints,
}

impl BorshSerialize for Snapshot<'_> {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        let Self { cluster, epoch, cycle, now, window, finality, reporters, readings, .. } = self;
        (cluster, epoch, cycle, now, window, finality, reporters, readings).serialize(writer)?;
        (&self.targets, &self.stopped, &self.awaiting, self.genesis).serialize(writer)?;
        if self.genesis.rules.observes_targets() { self.restraints.serialize(writer) } else { Ok(()) }
    }
}
