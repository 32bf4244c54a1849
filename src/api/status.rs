//! The response of `GET /v1/status`: [`StatusSnapshot`] and its parts.
//!
//! The snapshot is one replica's unsigned view. It is meant for operators, and no decision depends on it. The
//! replica builds it and publishes it through a `watch` channel, from which `/metrics`, `/readyz` and the
//! console all read. Invariant: a snapshot's size is bounded by the number of replicas, targets and policies.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

mod drill;
mod faults;
mod margin;
mod policies;
mod sources;
mod targets;
mod vitals;

pub use drill::{DrillMeasurements, DrillReport};
pub use faults::{FaultContext, StatusReport, infer_problems, list_faults, show_problems};
pub use margin::Margin;
pub use policies::{BlockedPolicyStatus, PoliciesStatus, PolicySignatureStatus, RecordStatus};
pub use quorate_explain::problems::ServiceLevel;
pub use sources::{DataGapStatus, QuotaLoss, SourceStatus};
pub use targets::{
    AdviceStatus, ApprovalStatus, AwaitedApprovals, PendingAdviceStatus, RemovedStops, StopStatus,
    TargetStatus,
};
pub use vitals::{Vital, VitalKind};

use crate::listener::Expiry;
use quorate_documents::{finding::Finding, genesis::Genesis};
use quorate_knowledge::{
    StoreFailureKind, conduct::ConductOverview, evidence::EvidenceKind, fold::ProvenOffence,
};
use quorate_runtime::dependencies::DependencyStatus;
use quorate_types::{
    Committee, CycleNumber, Digest, Epoch, HeadNumber, Height, KeyId, Millis, ReplicaIndex, UnixMillis, View,
    WindowIndex,
};

/// A replica's state at one moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StatusSnapshot {
    /// The version of quorate that the replica runs.
    pub version: String,
    /// The replica's name, which is its index in the committee, such as `r0`.
    pub replica: String,
    /// The cluster's identifier.
    pub cluster: Digest,
    /// The current epoch.
    pub epoch: Epoch,
    /// The number of replicas in the committee.
    pub replicas: usize,
    /// The number of replicas that form a quorum.
    pub quorum: usize,
    /// The consensus view.
    pub view: View,
    /// The newest committed height.
    pub height: Height,
    /// The newest checkpoint, which is a state that a quorum has certified and that this replica also has.
    pub checkpoint: Option<CheckpointStatus>,
    /// The progress of the state transfer, while this replica fetches a certified state from its peers.
    pub transfer: Option<TransferStatus>,
    /// The agreed time. Zero until the first report has been ordered.
    pub agreed_time_ms: UnixMillis,
    /// The newest control cycle.
    pub cycle: CycleNumber,
    /// The progress of the telemetry windows.
    pub windows: WindowStatus,
    /// The findings of the newest closed window.
    #[serde(default)]
    pub findings: Vec<FindingStatus>,
    /// The links to the other replicas.
    pub peers: Vec<PeerStatus>,
    /// The Postgres store.
    pub store: StoreStatus,
    /// The newest head of the first shard.
    pub head: Option<HeadStatus>,
    /// The status of each target, with its newest logged plan.
    pub targets: Vec<TargetStatus>,
    /// Counts of rejected documents.
    pub refused: Vec<RefusedStatus>,
    /// The proven protocol violations of replicas.
    #[serde(default)]
    pub evidence: Vec<EvidenceStatus>,
    /// The policies in force, and the signatures for proposed changes.
    #[serde(default)]
    pub policies: PoliciesStatus,
    /// The newest request counter of each operator key that has signed a request.
    #[serde(default)]
    pub counters: BTreeMap<KeyId, u64>,
    /// The names of this epoch's operators whose keys are suspended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub suspended: Vec<String>,
    /// The policies that currently cannot act.
    #[serde(default)]
    pub hindered: Vec<BlockedPolicyStatus>,
    /// The telemetry that this replica has received from each source.
    #[serde(default)]
    pub sources: Vec<SourceStatus>,
    /// The reasons why the replica is not ready. Empty if it is ready.
    pub not_ready: Vec<NotReady>,
    /// The alarms that need an operator's attention.
    pub alarms: Vec<Alarm>,
    /// An alarm that is raised when a peer has started a new epoch to recover from a lost quorum, and this
    /// replica rejects that epoch's root. It is not listed in `alarms`, because clients of earlier releases
    /// cannot parse a new alarm kind there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_alarm: Option<String>,
    /// The overall service level: whether the control loop works fully, partly or not at all.
    #[serde(default)]
    pub works: ServiceLevel,
    /// Descriptions of what the replica currently lacks to work fully, such as a quorum. Empty if everything
    /// works.
    #[serde(default)]
    pub without: Vec<String>,
    /// The replica's dependencies other than its peers, and whether each one responds.
    #[serde(default)]
    pub edges: Vec<DependencyStatus>,
    /// The expiry times of the certificate, the tokens, the root and the offsets of time zones.
    #[serde(default)]
    pub expires: Vec<Expiry>,
    /// The number of proposals that wait for approval.
    #[serde(default)]
    pub waiting_proposals: usize,
    /// The committee's agreed assessment of each replica's conduct. Absent under rules version 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conduct: Option<ConductOverview>,
    /// How many more faults the committee can tolerate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub margin: Option<Margin>,
    /// The health measurements of consensus, links, clocks and disks.
    #[serde(default)]
    pub vitals: Vec<Vital>,
    /// This replica's measurements of the newest drill (a planned fault injection).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill: Option<DrillReport>,
}

/// A checkpoint that a quorum has certified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CheckpointStatus {
    /// The height of the last block included in the checkpoint.
    pub height: Height,
    /// The root hash of the state, which is the same on all replicas.
    pub state: Digest,
}

/// The progress of a state transfer from peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TransferStatus {
    /// The height of the last block included in the transferred state.
    pub height: Height,
    /// The number of chunks received so far.
    pub here: u32,
    /// The total number of chunks.
    pub chunks: u32,
    /// The peer from which chunks were last requested.
    pub from: Option<String>,
}

/// Returns the value of [`WindowStatus::whole`] (the newest window with complete data) to assume for a
/// replica of an earlier release, which omits that field. It is window 0 rather than `None`, so that clients
/// do not wait forever for such a replica to have a complete window.
const fn first_window() -> Option<WindowIndex> {
    Some(WindowIndex::new(0))
}

/// The progress of the telemetry windows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct WindowStatus {
    /// The newest window that this replica reported.
    pub reported: Option<WindowIndex>,
    /// The newest window for which this replica missed no telemetry. Null from the replica's startup until it
    /// has such a window.
    #[serde(default = "first_window")]
    pub whole: Option<WindowIndex>,
    /// The newest window that closed.
    pub closed: Option<WindowIndex>,
    /// The delay between the end of the newest closed window and the time at which the cluster closed it, in
    /// agreed time. If the following window is overdue, this is instead the time that has passed since that
    /// window ended.
    pub lag_ms: Millis,
    /// The agreed time since which windows have closed without any series. Absent while windows contain
    /// series.
    #[serde(default)]
    pub without_series_since_ms: Option<UnixMillis>,
}

/// An ongoing symptom that a policy has detected. It is removed from the status as soon as a window no longer
/// shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct FindingStatus {
    /// The policy that detected the symptom. Absent for findings about the control loop itself.
    pub policy: Option<String>,
    /// The symptom's name.
    pub symptom: String,
    /// The window that shows the symptom.
    pub window: WindowIndex,
    /// The agreed time at which the symptom started.
    pub since_ms: UnixMillis,
    /// The observed value. Absent if the symptom is the absence of data.
    pub observed: Option<String>,
    /// The threshold that the value was compared with. In the symptom's first window, this is the threshold
    /// that starts the symptom. In later windows, it is the threshold that ends it. For missing data, it is
    /// the longest allowed silence in seconds.
    pub against: Option<String>,
    /// The result that an agent reported for a target. Present only if the symptom is that the target's
    /// telemetry contradicts that result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<String>,
}

impl FindingStatus {
    #[must_use]
    pub fn from_finding(finding: &Finding) -> Self {
        Self {
            policy: finding.policy.clone(),
            symptom: finding.symptom.as_str().to_owned(),
            window: finding.window,
            since_ms: finding.since,
            observed: finding.observed.map(|seen| seen.to_string()),
            against: finding.against.map(|against| against.to_string()),
            claim: finding.claim.as_ref().map(ToString::to_string),
        }
    }
}

/// A link to another replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PeerStatus {
    /// The peer's name.
    pub replica: String,
    /// The address at which this replica connects to the peer.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub address: String,
    /// Whether the link is up.
    pub connected: bool,
    /// Present if only one of the two connections is up: `true` for the one that this replica opens, and
    /// `false` for the one that the peer opens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only_outbound: Option<bool>,
    /// Whether this replica has received no votes from the peer for five seconds. This is a local observation
    /// and does not affect the peer's standing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub not_voting: bool,
}

impl PeerStatus {
    fn new_disconnected(index: ReplicaIndex) -> Self {
        Self {
            replica: index.to_string(),
            address: String::new(),
            connected: false,
            only_outbound: None,
            not_voting: false,
        }
    }
}

/// The Postgres store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StoreStatus {
    /// The store's current activity or failure.
    pub state: StoreState,
    /// The newest block height in the Postgres store. Until the replica has queried the store, this is the
    /// newest height that its journal had at startup.
    pub applied_height: Height,
    /// The number of committed heights that are not stored yet.
    pub lag_heights: u64,
    /// How far the Postgres store lags: the difference in agreed time between the newest committed block and
    /// the newest stored block.
    #[serde(default)]
    pub lag_ms: Millis,
    /// The number of heights that the store may lag before the replica stops signing plans.
    pub lag_max_heights: u64,
    /// Whether the replica has stopped signing plans because the lag exceeds `lag_max_heights`, or is not known yet.
    pub holds_plans: bool,
    /// A human-readable description of the current failure, if there is one.
    pub failure: Option<String>,
    /// The newest range of heights below `applied_height` that the store lacks, if there is one.
    pub gap: Option<GapStatus>,
    /// The number of retries since the replica started.
    pub retries: u64,
    /// The number of expired daily tables that were dropped since the replica started.
    pub tables_dropped: u64,
    /// The number of failed attempts to delete expired data since the replica started.
    pub sweeps_failed: u64,
}

/// A range of heights that the store lacks because the replica resumed from a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GapStatus {
    /// The first missing height.
    pub first: Height,
    /// The last missing height.
    pub last: Height,
}

/// The current activity or failure of a replica's store. It is serialized as a name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(extend("enum" = Self::all().map(Self::as_str).collect::<Vec<_>>())))]
#[serde(into = "String", try_from = "String")]
pub enum StoreState {
    /// The replica has no database.
    #[default]
    Absent,
    /// The replica has not connected to the database yet.
    Connecting,
    /// Committed blocks are being stored.
    Storing,
    /// The store is failing.
    Trouble(StoreFailureKind),
}

impl StoreState {
    pub fn all_states() -> impl Iterator<Item = Self> {
        [Self::Absent, Self::Connecting, Self::Storing]
            .into_iter()
            .chain(StoreFailureKind::ALL.into_iter().map(Self::Trouble))
    }

    /// Returns the name used in JSON and in metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Absent => "absent",
            Self::Connecting => "connecting",
            Self::Storing => "storing",
            Self::Trouble(failure) => failure.as_str(),
        }
    }
}

impl From<StoreState> for String {
    fn from(state: StoreState) -> Self {
        state.as_str().to_owned()
    }
}

impl TryFrom<String> for StoreState {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        Self::all_states()
            .find(|state| state.as_str() == name)
            .ok_or_else(|| format!("unknown store state {name:?}"))
    }
}

/// The newest certified head.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HeadStatus {
    /// The head's number.
    pub number: HeadNumber,
    /// The head's agreed time.
    pub time_ms: UnixMillis,
}

/// The number of documents of one kind that were rejected for one reason since the replica started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RefusedStatus {
    /// The kind of document: `receipt` or `operator_request`.
    pub document: String,
    /// Where the documents were rejected: `api` if they were never queued for consensus, or `fold` if they
    /// were committed but the replicated state machine rejected them.
    pub stage: String,
    /// The machine-readable reason.
    pub reason: String,
    /// The number of rejected documents.
    pub count: u64,
}

/// A proven protocol violation. `GET /v1/evidence/{digest}` serves the proof.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EvidenceStatus {
    /// The replica whose key signed the offending statements.
    pub replica: String,
    /// The kind of violation.
    pub kind: EvidenceKind,
    /// A human-readable description of what the offending signed statements are about.
    pub about: String,
    /// SHA-256 of the evidence.
    pub digest: Digest,
    /// The agreed time at which the evidence was logged. Absent if there was no agreed time yet.
    pub at_ms: Option<UnixMillis>,
}

impl EvidenceStatus {
    /// Converts a logged proof to its status.
    #[must_use]
    pub fn from_offence(proven: ProvenOffence<'_>) -> Self {
        Self {
            replica: proven.offender.to_string(),
            kind: proven.kind,
            about: proven.slot.to_string(),
            digest: proven.proof.digest,
            at_ms: proven.proof.at,
        }
    }
}

/// A reason why a replica is not fully participating.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NotReady {
    /// The kind of reason.
    pub reason: NotReadyReason,
    /// A human-readable description.
    pub detail: String,
}

/// The kinds of reasons why a replica is not ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum NotReadyReason {
    /// The replica is recovering its journal.
    Starting,
    /// The replica is fetching blocks that a quorum has committed.
    CatchingUp,
    /// Fewer than a quorum of replicas are connected, counting this one.
    NoQuorum,
    /// The replica rejected its journal, so it does not vote.
    JournalRefused,
    /// After the cluster lost its quorum, an operator permanently stopped this replica from voting in the
    /// current epoch. It votes again once it receives the next epoch's root.
    EpochClosed,
    /// Another process is using the replica's key. The replica does not vote until it is restarted.
    KeyInUse,
    /// A quorum certified a state that differs from the replica's own. The replica signs no plans or heads,
    /// and fetches the certified state.
    Diverged,
    /// The store is failing. `store.state` has the details.
    StoreFailing,
    /// The store works but lags far behind.
    StoreBehind,
    /// The replica's clock differs too much from the other replicas' clocks, so it sends no reports.
    ClockOff,
}

impl NotReadyReason {
    /// All reasons, in order.
    pub const ALL: [Self; 10] = [
        Self::Starting,
        Self::CatchingUp,
        Self::NoQuorum,
        Self::JournalRefused,
        Self::EpochClosed,
        Self::KeyInUse,
        Self::Diverged,
        Self::StoreFailing,
        Self::StoreBehind,
        Self::ClockOff,
    ];

    /// Returns the name used in JSON and in metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// A problem that needs an operator's attention. A repeated alarm is counted instead of being listed again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Alarm {
    /// The kind of alarm.
    pub kind: AlarmKind,
    /// The replica that the alarm is about.
    pub replica: String,
    /// A human-readable description of the newest occurrence.
    pub detail: String,
    /// The time of the first occurrence, by this replica's clock.
    pub first_ms: UnixMillis,
    /// The time of the newest occurrence.
    pub last_ms: UnixMillis,
    /// The number of occurrences.
    pub count: u64,
}

/// The kinds of alarms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum AlarmKind {
    /// The named replica signed a plan, possibly in shadow mode, that differs from the one that this replica
    /// derived.
    OtherPlan,
    /// The named replica signed a head that differs from the one that this replica derived.
    OtherHead,
    /// The named replica sent a message with an invalid signature.
    BadSignature,
    /// This replica derived a document that differs from the one it signed earlier. It does not sign the new
    /// one.
    OwnContradiction,
    /// A quorum certified a state that differs from this replica's own.
    Diverged,
    /// Two processes are connecting with the named replica's key.
    KeyInUse,
}

impl AlarmKind {
    /// Returns the name used in JSON and in metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl StatusSnapshot {
    /// Returns the status of a replica that has not read its journal yet.
    #[must_use]
    pub fn new_at_startup(
        committee: &Committee,
        me: ReplicaIndex,
        genesis: &Genesis,
        lag_max_heights: u64,
    ) -> Self {
        let others = committee.replicas().filter(|index| *index != me);
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            replica: me.to_string(),
            cluster: committee.cluster(),
            epoch: committee.epoch(),
            replicas: committee.size().replicas(),
            quorum: committee.size().quorum(),
            view: View::ZERO,
            height: Height::ZERO,
            checkpoint: None,
            transfer: None,
            agreed_time_ms: UnixMillis::ZERO,
            cycle: CycleNumber::ZERO,
            windows: WindowStatus::default(),
            findings: Vec::new(),
            peers: others.map(PeerStatus::new_disconnected).collect(),
            store: StoreStatus { lag_max_heights, ..StoreStatus::default() },
            head: None,
            targets: genesis.targets.iter().map(TargetStatus::new_without_plan).collect(),
            refused: Vec::new(),
            evidence: Vec::new(),
            policies: PoliciesStatus::default(),
            counters: BTreeMap::new(),
            suspended: Vec::new(),
            hindered: Vec::new(),
            sources: Vec::new(),
            not_ready: vec![NotReady {
                reason: NotReadyReason::Starting,
                detail: "reading the journal, or entering the next epoch".to_owned(),
            }],
            alarms: Vec::new(),
            recovery_alarm: None,
            works: ServiceLevel::Holding,
            without: vec!["its journal (being read)".to_owned()],
            edges: Vec::new(),
            expires: Vec::new(),
            waiting_proposals: 0,
            conduct: None,
            margin: None,
            vitals: Vec::new(),
            drill: None,
        }
    }

    /// Returns whether the replica is fully participating.
    #[must_use]
    pub const fn is_ready(&self) -> bool {
        self.not_ready.is_empty()
    }

    /// Raises an alarm that `replica` caused. If it already has one of this kind, updates that alarm's
    /// detail, time and count.
    pub fn raise_alarm(&mut self, kind: AlarmKind, replica: &str, detail: String, now: UnixMillis) {
        match self.alarms.iter_mut().find(|alarm| alarm.kind == kind && alarm.replica == replica) {
            Some(alarm) => {
                alarm.detail = detail;
                alarm.last_ms = now;
                alarm.count = alarm.count.saturating_add(1);
            }
            None => self.alarms.push(Alarm {
                kind,
                replica: replica.to_owned(),
                detail,
                first_ms: now,
                last_ms: now,
                count: 1,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{AlarmKind, StoreState};
    use crate::testing::snapshot;
    use quorate_types::UnixMillis;

    #[test]
    fn every_store_state_round_trips_through_its_name() {
        for state in StoreState::all_states() {
            let text = serde_json::to_string(&state).expect("a name is JSON");
            assert_eq!(text, format!("{:?}", state.as_str()));
            assert_eq!(serde_json::from_str::<StoreState>(&text).expect("the name parses back"), state);
        }
        assert!(serde_json::from_str::<StoreState>("\"none\"").is_err());
    }

    #[test]
    fn a_repeated_alarm_is_counted() {
        let mut status = snapshot();
        for (kind, replica, at) in [
            (AlarmKind::OtherPlan, "r3", 10),
            (AlarmKind::OtherPlan, "r3", 20),
            (AlarmKind::OtherPlan, "r2", 30),
            (AlarmKind::BadSignature, "r3", 40),
        ] {
            status.raise_alarm(kind, replica, format!("at {at}"), UnixMillis::new(at));
        }
        assert_eq!(status.alarms.len(), 3);
        let first = &status.alarms[0];
        assert_eq!(
            (first.count, first.first_ms, first.last_ms),
            (2, UnixMillis::new(10), UnixMillis::new(20))
        );
        assert_eq!(first.detail, "at 20");
    }
}
