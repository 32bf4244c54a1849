//! The response of `GET /v1/status`: [`StatusSnapshot`] and its parts.
//!
//! The snapshot is this replica's own word, unsigned: it is for operators, and no decision rests on it. The
//! wiring makes it and publishes it through a `watch` channel; `/metrics`, `/readyz` and the console read
//! the same one. Invariant: a snapshot's size is bounded by the committee, the targets and the policies.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

mod drill;
mod margin;
mod policies;
mod sources;
mod targets;
mod vitals;
mod working;

pub use drill::{DrillReport, Pace};
pub use margin::Margin;
pub use policies::{HinderedPolicyStatus, PoliciesStatus, PolicySignatureStatus, RecordStatus};
pub use sources::{AboveShare, SourceStatus, UnknownStatus};
pub use targets::{AdviceStatus, ApprovalStatus, AwaitedApprovals, StandingStatus, StopStatus, TargetStatus};
pub use vitals::{Vital, VitalKind};
pub use working::Working;

use crate::entrance::Expiry;
use quorate_documents::{finding::Finding, genesis::Genesis};
use quorate_knowledge::{StoreTrouble, conduct::Overview, evidence::EvidenceKind, fold::Proven};
use quorate_runtime::edges::EdgeStatus;
use quorate_types::{
    Committee, CycleNumber, Digest, Epoch, HeadNumber, Height, KeyId, Millis, ReplicaIndex, UnixMillis, View,
    WindowIndex,
};

/// A replica's state at one moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StatusSnapshot {
    /// The product's version.
    pub version: String,
    /// The replica's name: its place in the committee, such as `r0`.
    pub replica: String,
    /// The cluster.
    pub cluster: Digest,
    /// The epoch.
    pub epoch: Epoch,
    /// How many replicas the committee has.
    pub replicas: usize,
    /// How many of them decide.
    pub quorum: usize,
    /// The consensus view.
    pub view: View,
    /// The newest committed height.
    pub height: Height,
    /// The newest checkpoint: the state that a quorum has certified and that this replica has as well.
    pub checkpoint: Option<CheckpointStatus>,
    /// How far the transfer of a certified state has come, while peers give it to this replica.
    pub transfer: Option<TransferStatus>,
    /// Agreed time; zero before the first report was ordered.
    pub agreed_time_ms: UnixMillis,
    /// The newest control cycle.
    pub cycle: CycleNumber,
    /// How far the windows are.
    pub windows: WindowStatus,
    /// What analysis found in the newest closed window.
    #[serde(default)]
    pub findings: Vec<FindingStatus>,
    /// The links to the other replicas.
    pub peers: Vec<PeerStatus>,
    /// The Postgres store.
    pub store: StoreStatus,
    /// The newest head of the first shard.
    pub head: Option<HeadStatus>,
    /// The newest logged plan of each target.
    pub targets: Vec<TargetStatus>,
    /// Documents that were refused.
    pub refused: Vec<RefusedStatus>,
    /// What is proven of replicas that broke a rule.
    #[serde(default)]
    pub evidence: Vec<EvidenceStatus>,
    /// The policies in force, and who wants others.
    #[serde(default)]
    pub policies: PoliciesStatus,
    /// The newest counter of each operator's key that signed a request.
    #[serde(default)]
    pub counters: BTreeMap<KeyId, u64>,
    /// The policies that do nothing as things are.
    #[serde(default)]
    pub hindered: Vec<HinderedPolicyStatus>,
    /// What this replica's door took of each source.
    #[serde(default)]
    pub sources: Vec<SourceStatus>,
    /// Why the replica is not ready; empty when it is.
    pub not_ready: Vec<NotReady>,
    /// What operators should look at.
    pub alarms: Vec<Alarm>,
    /// The alarm that a peer has followed a recovery root which this replica refuses. It is apart from `alarms`, because clients of earlier
    /// releases cannot read a status with a new kind there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_alarm: Option<String>,
    /// How much works.
    #[serde(default)]
    pub works: Working,
    /// Without what; empty when everything works.
    #[serde(default)]
    pub without: Vec<String>,
    /// What the replica depends on beside its peers, and whether it answers.
    #[serde(default)]
    pub edges: Vec<EdgeStatus>,
    /// What expires, and when.
    #[serde(default)]
    pub expires: Vec<Expiry>,
    /// What the committee holds of its members; absent under rules 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conduct: Option<Overview>,
    /// How many more faults the committee bears.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub margin: Option<Margin>,
    /// The health of consensus, links and replicas.
    #[serde(default)]
    pub vitals: Vec<Vital>,
    /// What this replica has measured of the newest drill.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill: Option<DrillReport>,
}

/// A certified state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CheckpointStatus {
    /// The height of the block after which it is the state.
    pub height: Height,
    /// Its root: equal at all replicas.
    pub state: Digest,
}

/// A certified state on its way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TransferStatus {
    /// The height of the block after which it is the state.
    pub height: Height,
    /// How many of its chunks are here.
    pub here: u32,
    /// How many it has.
    pub chunks: u32,
    /// Who was asked last.
    pub from: Option<String>,
}

/// A program that does not tell its newest whole window never will, so nobody may wait for it.
const fn first_window() -> Option<WindowIndex> {
    Some(WindowIndex::new(0))
}

/// How far the windows are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct WindowStatus {
    /// The newest window that this replica reported.
    pub reported: Option<WindowIndex>,
    /// The newest one of which it missed nothing; null after its start until there is one.
    #[serde(default = "first_window")]
    pub whole: Option<WindowIndex>,
    /// The newest window that closed.
    pub closed: Option<WindowIndex>,
    /// How far that one's end lay behind agreed time when it closed; once the next one is overdue, how long ago that ended.
    pub lag_ms: Millis,
    /// Since when, in agreed time, windows close without any series; absent while they have some.
    #[serde(default)]
    pub without_series_since_ms: Option<UnixMillis>,
}

/// A symptom that lasts: it leaves with the first window that does not show it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct FindingStatus {
    /// The policy; absent for findings about the loop itself.
    pub policy: Option<String>,
    /// The symptom's name.
    pub symptom: String,
    /// The window that shows it.
    pub window: WindowIndex,
    /// Since when, in agreed time.
    pub since_ms: UnixMillis,
    /// What was seen; absent where the symptom is that nothing was.
    pub observed: Option<String>,
    /// What it was compared with: the bound that starts the symptom in its first window, and the one that ends it afterwards. For an
    /// absence, the longest allowed silence in seconds.
    pub against: Option<String>,
    /// What an agent said that the series contradict; absent for every other symptom.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<String>,
}

impl FindingStatus {
    /// What analysis found.
    #[must_use]
    pub fn of(finding: &Finding) -> Self {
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
    /// The other replica.
    pub replica: String,
    /// Where it is dialled.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub address: String,
    /// Whether the link is up.
    pub connected: bool,
    /// Whether its votes have been missing here for five seconds. Only this replica observes it, and it changes no standing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub not_voting: bool,
}

impl PeerStatus {
    fn unknown(place: ReplicaIndex) -> Self {
        Self { replica: place.to_string(), address: String::new(), connected: false, not_voting: false }
    }
}

/// The Postgres store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StoreStatus {
    /// What it does, or what is wrong with it.
    pub state: StoreState,
    /// The newest height that it holds; until that is known, what the journal held at the start.
    pub applied_height: Height,
    /// How many committed heights it lacks.
    pub lag_heights: u64,
    /// Agreed time from the newest block that it holds to the newest committed one.
    #[serde(default)]
    pub lag_ms: Millis,
    /// How many it may lack before the replica signs no plans.
    pub lag_max_heights: u64,
    /// Whether the replica signs no plans, because the store lacks more than that.
    pub holds_plans: bool,
    /// The particulars of what is wrong, for people; none when nothing is.
    pub failure: Option<String>,
    /// The newest heights below the applied one that it does not hold; none when it holds all of them.
    pub gap: Option<GapStatus>,
    /// How often something was tried again since the start.
    pub retries: u64,
    /// How many tables of old days were dropped since the start.
    pub tables_dropped: u64,
    /// How often old days could not be dropped since the start.
    pub sweeps_failed: u64,
}

/// Heights that a store does not hold, because the replica went on from a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GapStatus {
    /// The first of them.
    pub first: Height,
    /// The last of them.
    pub last: Height,
}

/// What a replica's store does, or what is wrong with it: by name in JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(extend("enum" = Self::all().map(Self::as_str).collect::<Vec<_>>())))]
#[serde(into = "String", try_from = "String")]
pub enum StoreState {
    /// The replica has no database.
    #[default]
    Absent,
    /// It was not reached yet.
    Connecting,
    /// It stores what is committed.
    Storing,
    /// It does not.
    Trouble(StoreTrouble),
}

impl StoreState {
    /// All of them, in order.
    pub fn all() -> impl Iterator<Item = Self> {
        [Self::Absent, Self::Connecting, Self::Storing]
            .into_iter()
            .chain(StoreTrouble::ALL.into_iter().map(Self::Trouble))
    }

    /// Its name in JSON and as a label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Absent => "absent",
            Self::Connecting => "connecting",
            Self::Storing => "storing",
            Self::Trouble(trouble) => trouble.as_str(),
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
        Self::all()
            .find(|state| state.as_str() == name)
            .ok_or_else(|| format!("no state of a store: {name:?}"))
    }
}

/// The newest certified head.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HeadStatus {
    /// Its number.
    pub number: HeadNumber,
    /// Its agreed time.
    pub time_ms: UnixMillis,
}

/// How many documents of a kind were refused for one reason since the replica's start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RefusedStatus {
    /// `receipt` or `operator_request`.
    pub document: String,
    /// `api` when it was not queued, `fold` when it was ordered and changed nothing.
    pub stage: String,
    /// The reason's name.
    pub reason: String,
    /// How many.
    pub count: u64,
}

/// An offence that is proven: `GET /v1/evidence/{digest}` serves the proof.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EvidenceStatus {
    /// The replica whose key signed.
    pub replica: String,
    /// What it did.
    pub kind: EvidenceKind,
    /// What the statements are about, for people.
    pub about: String,
    /// SHA-256 of the evidence.
    pub digest: Digest,
    /// Agreed time of its logging; absent when it came before the first agreed time.
    pub at_ms: Option<UnixMillis>,
}

impl EvidenceStatus {
    /// A logged proof.
    #[must_use]
    pub fn of(proven: Proven<'_>) -> Self {
        Self {
            replica: proven.offender.to_string(),
            kind: proven.kind,
            about: proven.slot.to_string(),
            digest: proven.proof.digest,
            at_ms: proven.proof.at,
        }
    }
}

/// Why a replica does not take part fully.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NotReady {
    /// The kind of reason.
    pub reason: NotReadyReason,
    /// The particulars, for people.
    pub detail: String,
}

/// The kinds of reasons for which a replica is not ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum NotReadyReason {
    /// It recovers its journal.
    Starting,
    /// It fetches blocks that a quorum has committed.
    CatchingUp,
    /// Fewer than a quorum of replicas, itself counted, are linked.
    NoQuorum,
    /// Its journal is refused: it does not vote.
    JournalRefused,
    /// It has closed its epoch, which had lost its quorum: it does not vote until the next root comes.
    EpochClosed,
    /// Another process has its key: it does not vote until it is started again.
    KeyInUse,
    /// A quorum certified another state than its own: it endorses nothing and takes the certified one.
    Diverged,
    /// The store does not store: the status says in which state it is.
    StoreFailing,
    /// The store works and is far behind.
    StoreBehind,
    /// Its clock is further from the others' than it may be: it does not report.
    ClockOff,
}

impl NotReadyReason {
    /// All of them, in order.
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

    /// Its name in JSON and as a label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Something that operators should look at. Equal alarms are counted, not repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Alarm {
    /// What kind.
    pub kind: AlarmKind,
    /// The replica that it names.
    pub replica: String,
    /// The newest occurrence, for people.
    pub detail: String,
    /// When it was first seen, by this replica's clock.
    pub first_ms: UnixMillis,
    /// When it was last seen.
    pub last_ms: UnixMillis,
    /// How often it was seen.
    pub count: u64,
}

/// The kinds of alarms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum AlarmKind {
    /// The replica signed another plan, or another advice, than this one derived.
    OtherPlan,
    /// The replica signed another head than this one derived.
    OtherHead,
    /// The replica sent something whose signature does not verify.
    BadSignature,
    /// This replica derived something else than it had signed before: it signs nothing for it.
    OwnContradiction,
    /// A quorum certified another state than this replica's own.
    Diverged,
    /// Two processes connect with the replica's key.
    KeyInUse,
}

impl AlarmKind {
    /// Its name in JSON and as a label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl StatusSnapshot {
    /// What a replica says of itself until it has read its journal.
    #[must_use]
    pub fn starting(
        committee: &Committee,
        me: ReplicaIndex,
        genesis: &Genesis,
        lag_max_heights: u64,
    ) -> Self {
        let others = committee.replicas().filter(|place| *place != me);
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
            peers: others.map(PeerStatus::unknown).collect(),
            store: StoreStatus { lag_max_heights, ..StoreStatus::default() },
            head: None,
            targets: genesis.targets.iter().map(TargetStatus::without_plan).collect(),
            refused: Vec::new(),
            evidence: Vec::new(),
            policies: PoliciesStatus::default(),
            counters: BTreeMap::new(),
            hindered: Vec::new(),
            sources: Vec::new(),
            not_ready: vec![NotReady {
                reason: NotReadyReason::Starting,
                detail: "reading the journal".to_owned(),
            }],
            alarms: Vec::new(),
            recovery_alarm: None,
            works: Working::Holding,
            without: vec!["its journal (being read)".to_owned()],
            edges: Vec::new(),
            expires: Vec::new(),
            conduct: None,
            margin: None,
            vitals: Vec::new(),
            drill: None,
        }
    }

    /// Whether the replica takes part fully.
    #[must_use]
    pub const fn is_ready(&self) -> bool {
        self.not_ready.is_empty()
    }

    /// Raises an alarm, or counts it once more.
    pub fn raise(&mut self, kind: AlarmKind, replica: &str, detail: String, now: UnixMillis) {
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
    fn every_state_of_a_store_is_read_back_by_its_name() {
        for state in StoreState::all() {
            let text = serde_json::to_string(&state).expect("a name is JSON");
            assert_eq!(text, format!("{:?}", state.as_str()));
            assert_eq!(serde_json::from_str::<StoreState>(&text).expect("it reads its own form"), state);
        }
        assert!(serde_json::from_str::<StoreState>("\"none\"").is_err());
    }

    #[test]
    fn an_alarm_that_comes_again_is_counted() {
        let mut status = snapshot();
        for (kind, replica, at) in [
            (AlarmKind::OtherPlan, "r3", 10),
            (AlarmKind::OtherPlan, "r3", 20),
            (AlarmKind::OtherPlan, "r2", 30),
            (AlarmKind::BadSignature, "r3", 40),
        ] {
            status.raise(kind, replica, format!("at {at}"), UnixMillis::new(at));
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
