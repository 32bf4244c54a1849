//! The state changes caused by committed commands. The fold emits them in order, for the store, the plan feed
//! and the logs.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeMap;
use strum::IntoStaticStr;

use super::refusal::{
    EvidenceRefusal, OperatorRefusal, PlanRefusal, ReceiptRefusal, ReportRefusal, RootRefusal,
};
use crate::{
    conduct::ConductFact,
    evidence::VerifiedEvidence,
    operator_request::VerifiedOperatorRequest,
    proposal::Proposal,
    windows::{
        merge::PerReportValues,
        snapshot::{Finality, PendingAdvice},
        uneven_telemetry::UnevenTelemetry,
    },
};
use quorate_documents::{
    certified::Certified,
    finding::{Finding, Interval},
    head::Head,
    observation::{MissedSamples, SeriesKey},
    plan::{DesiredState, Plan},
    policy::{Policy, Statistic},
    reading::IndicatorReading,
    receipt::Receipt,
    root::VerifiedRoot,
};
use quorate_types::{
    CycleNumber, Digest, HeadNumber, ReplicaIndex, Shard, TargetId, UnixMillis, WindowIndex,
};

/// A closed window with the merged values of its reports.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct MergedWindow {
    pub window: WindowIndex,
    /// The number of the control cycle that started when the window closed.
    pub cycle: CycleNumber,
    /// The agreed time at which the window closed.
    pub closed_at: UnixMillis,
    /// Whether the window closed with a quorum of reports.
    pub finality: Finality,
    /// The replicas whose reports were logged, and the sources from which each may have missed samples.
    pub reporters: Vec<(ReplicaIndex, MissedSamples)>,
    /// One reading for each metric query (indicator) of the current policies. Each policy's main query comes
    /// first, in policy order, followed by the policies' additional queries.
    pub readings: Vec<IndicatorReading>,
    /// Every series in the reports that were merged, with each statistic merged separately.
    pub series: BTreeMap<SeriesKey, BTreeMap<Statistic, Interval>>,
    /// The per-report values for each policy that compares several series, keyed by policy index. Present
    /// only if the reports differ.
    pub by_report: BTreeMap<usize, PerReportValues>,
    /// The replicas that received less or more telemetry than the others. This is for display only, so it is
    /// never encoded.
    #[borsh(skip)]
    pub uneven: Vec<UnevenTelemetry>,
}

impl MergedWindow {
    /// Returns a copy with only the data that planning needs. It omits the per-series values, which can take
    /// megabytes.
    #[must_use]
    pub fn without_series(&self) -> Self {
        Self {
            reporters: self.reporters.clone(),
            readings: self.readings.clone(),
            series: BTreeMap::new(),
            by_report: BTreeMap::new(),
            uneven: Vec::new(),
            ..*self
        }
    }
}

/// How a receipt's counter compares with those already logged for the same agent key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReceiptOrder {
    /// The counter is the highest so far, so the receipt gives the target's current state.
    Newest,
    /// A receipt with a higher counter from the same agent key is already logged. This receipt was committed
    /// late and describes only a past state of the target.
    Late,
}

/// The effect of a logged plan on its symptom, according to the merged metrics.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize, IntoStaticStr,
)]
#[strum(serialize_all = "snake_case")]
pub enum PlanEffect {
    /// The symptom has ended.
    Better,
    /// The symptom persists and is no weaker than when the plan was logged.
    Worse,
    /// The plan's effect cannot be determined: the symptom is weaker but persists, the metrics are unclear,
    /// the plan was not applied, or a newer plan superseded it.
    Inconclusive,
}

impl PlanEffect {
    pub const ALL: [Self; 3] = [Self::Better, Self::Worse, Self::Inconclusive];

    /// Returns the name used in JSON, in Postgres and as a metric label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// A replacement of the current policies or targets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyChange {
    pub before: Vec<Policy>,
    pub after: Vec<Policy>,
    /// The policies before the change, with each template expanded into its instances.
    pub ran: Vec<Policy>,
    /// The digests of the policies, calendars and proposers before and after the change.
    pub digests: (Digest, Digest),
    /// The targets that were added or whose limits changed.
    pub targets: Vec<TargetId>,
    /// The operators who signed the change, with the digests of their requests.
    pub signed_by: BTreeMap<String, Digest>,
}

impl PolicyChange {
    /// Returns whether operators signed the change. Otherwise only the members of patterns have changed (FOLD-M6).
    #[must_use]
    pub fn is_signed(&self) -> bool {
        !self.signed_by.is_empty()
    }
}

/// What happened to a symptom after a policy in shadow mode proposed a plan that was not applied.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize, IntoStaticStr,
)]
#[strum(serialize_all = "snake_case")]
pub enum AdviceOutcome {
    /// The symptom ended without intervention, so the shadow-mode plan was unnecessary.
    Needless,
    /// The symptom is at least as bad as when the shadow-mode plan was made, so not applying that plan counts
    /// as a mistake.
    Regretted,
    /// The shadow-mode plan cannot be evaluated: the symptom is weaker but persists, the metrics are unclear,
    /// or the target changed in the meantime.
    Unknown,
}

impl AdviceOutcome {
    /// Returns the name used in Postgres and as a metric label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl From<PlanEffect> for AdviceOutcome {
    /// Converts the way a symptom developed without any action into the outcome of the shadow-mode plan that
    /// was not applied.
    fn from(effect: PlanEffect) -> Self {
        match effect {
            PlanEffect::Better => Self::Needless,
            PlanEffect::Worse => Self::Regretted,
            PlanEffect::Inconclusive => Self::Unknown,
        }
    }
}

/// An update about a target that does not come from a plan or its receipt (since rules version 3).
#[derive(Clone, Debug, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum TargetUpdate {
    /// The agent observed the target in this state, and this does not count as a manual change.
    Observed(DesiredState),
    /// Something other than a plan changed the target.
    ChangedByHand {
        /// The target's previous state.
        from: DesiredState,
        /// The target's current state.
        to: DesiredState,
    },
    /// The agent cannot read the target's state.
    Unreadable,
    /// The agent can read the target's state again.
    Readable,
    /// The plan with this sequence number was withdrawn. Before rules 4, the reason is that no agent responded.
    PlanWithdrawn(CycleNumber),
    /// A plan failed or was undone on this target, which contributed to halting the named policy template.
    HaltedTemplate(String),
    /// The named operator's stop has reached its end.
    StopEnded(String),
    /// The plan with this sequence number was withdrawn, because the named calendar does not allow it.
    PlanFrozen(CycleNumber, String),
    /// A proposal was accepted, or has reached another state.
    Proposal(Box<Proposal>),
    /// More workers did not raise the pool's throughput, so its size is limited to this number until the next probe.
    Bottleneck(u32),
}

/// One state change caused by a committed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FoldChange {
    TimeMoved(UnixMillis),
    /// A window closed, and its values are final.
    WindowClosed(MergedWindow),
    /// A range of windows was skipped because no replica reported on them. The whole range produces one
    /// finding and uses up one cycle number, but no control cycle runs for it.
    Gap {
        /// The first skipped window.
        first: WindowIndex,
        /// The last skipped window.
        last: WindowIndex,
        /// The control cycle number that the skipped range of windows uses up.
        cycle: CycleNumber,
    },
    /// Analysis produced a finding.
    Found {
        /// The control cycle that produced the finding.
        cycle: CycleNumber,
        /// The detected symptom and its details.
        finding: Finding,
    },
    /// A plan took effect: it was certified by a quorum and committed by consensus.
    PlanLogged(Box<Certified<Plan>>),
    PlanRefused {
        /// The SHA-256 digest of the plan's body, if it could be decoded.
        plan: Option<Digest>,
        why: PlanRefusal,
    },
    /// A new head was derived, which all replicas must sign.
    HeadDerived(Box<Head>),
    ReceiptLogged {
        /// The agent's decoded receipt.
        receipt: Box<Receipt>,
        /// The signed envelope as JSON.
        envelope: Vec<u8>,
        /// Whether this is the newest receipt from the agent's key.
        turn: ReceiptOrder,
    },
    ReceiptRefused {
        /// The target named in the receipt, if it could be decoded.
        target: Option<TargetId>,
        why: ReceiptRefusal,
    },
    /// A logged plan reached its verification deadline, and its effect was evaluated.
    EffectSettled {
        target: TargetId,
        seq: CycleNumber,
        /// The SHA-256 digest of the plan's body.
        plan: Digest,
        /// The plan's effect on the symptom.
        effect: PlanEffect,
    },
    /// A shadow-mode plan reached its verification deadline, and was evaluated by how its symptom developed
    /// without the plan being applied.
    AdviceScored {
        /// The name of the policy that produced the shadow-mode plan.
        policy: String,
        /// The target of the shadow-mode plan.
        target: TargetId,
        /// The shadow-mode plan that was evaluated.
        advice: Box<PendingAdvice>,
        /// What happened to the symptom without the shadow-mode plan.
        regret: AdviceOutcome,
    },
    /// A replica's report, signed clock reading or conduct statement was refused.
    ReportRefused {
        /// The replica named as the signer.
        replica: ReplicaIndex,
        why: ReportRefusal,
    },
    /// An operator's request took effect.
    OperatorRequestLogged {
        request: Box<VerifiedOperatorRequest>,
        /// For each affected shard, the number of the first head that reflects the operator's request. These
        /// heads, or newer ones, are derived later in the same block.
        heads: Vec<(Shard, HeadNumber)>,
    },
    /// A target's status changed for a reason other than a plan or receipt.
    Target {
        target: TargetId,
        /// The update about the target.
        fact: Box<TargetUpdate>,
    },
    /// The policies were replaced. This entry comes after the `OperatorRequestLogged` entry of the request
    /// that supplied the last required signature.
    PoliciesChanged(Box<PolicyChange>),
    OperatorRequestRefused {
        /// The SHA-256 digest of the request's body and the operator's name, if the signature was verified.
        request: Option<(Digest, String)>,
        why: OperatorRefusal,
    },
    /// Evidence was logged that proves that a replica broke a protocol rule.
    EvidenceLogged(Box<VerifiedEvidence>),
    EvidenceRefused {
        /// The accused replica.
        offender: ReplicaIndex,
        why: EvidenceRefusal,
    },
    /// The agreed conduct state changed.
    Conduct(Box<ConductFact>),
    /// The epoch ends with this block, and this root starts the next epoch.
    EpochEnded(Box<VerifiedRoot>),
    RootRefused(RootRefusal),
    /// The committed bytes could not be decoded as a command.
    Malformed,
}

impl FoldChange {
    #[must_use]
    pub const fn may_affect_conduct(&self) -> bool {
        matches!(
            self,
            Self::WindowClosed(_)
                | Self::EvidenceLogged(_)
                | Self::OperatorRequestLogged { .. }
                | Self::Conduct(_)
        )
    }
}

impl From<ConductFact> for FoldChange {
    fn from(fact: ConductFact) -> Self {
        Self::Conduct(Box::new(fact))
    }
}
