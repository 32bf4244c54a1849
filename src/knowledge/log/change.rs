//! What a committed command changed: the fold's account, in order, for the store, the feed and the logs.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeMap;
use strum::IntoStaticStr;

use super::refusal::{
    EvidenceRefusal, OperatorRefusal, PlanRefusal, ReceiptRefusal, ReportRefusal, RootRefusal,
};
use crate::{
    conduct::Fact,
    evidence::VerifiedEvidence,
    operator_request::VerifiedOperatorRequest,
    windows::{
        merge::ByReport,
        snapshot::{Finality, StandingAdvice},
        uneven::Uneven,
    },
};
use quorate_documents::{
    certified::Certified,
    finding::{Finding, Interval},
    head::Head,
    observation::{Missed, SeriesKey},
    plan::{DesiredState, Plan},
    policy::{Policy, Statistic},
    reading::Reading,
    receipt::Receipt,
    root::VerifiedRoot,
};
use quorate_types::{
    CycleNumber, Digest, HeadNumber, ReplicaIndex, Shard, TargetId, UnixMillis, WindowIndex,
};

/// One window after its reports were merged.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ClosedWindow {
    /// Which window.
    pub window: WindowIndex,
    /// The control cycle that its closing began.
    pub cycle: CycleNumber,
    /// Agreed time of its closing.
    pub closed_at: UnixMillis,
    /// How it closed.
    pub finality: Finality,
    /// Whose reports were logged, and what each of them may have missed.
    pub reporters: Vec<(ReplicaIndex, Missed)>,
    /// One reading for each indicator of the policies in force, in their order: the policies' own come first.
    pub readings: Vec<Reading>,
    /// Every series of the counted reports, each statistic merged by itself.
    pub series: BTreeMap<SeriesKey, BTreeMap<Statistic, Interval>>,
    /// Of each policy that compares several series, by its place: what each report says of them, where reports differ.
    pub by_report: BTreeMap<usize, ByReport>,
    /// The replicas that received less or more telemetry than the others. It is only shown, so it is not part of any encoding.
    #[borsh(skip)]
    pub uneven: Vec<Uneven>,
}

impl ClosedWindow {
    /// What a control cycle plans from: all of it but the values of each series, which are megabytes.
    #[must_use]
    pub fn without_series(&self) -> Self {
        let (reporters, readings) = (self.reporters.clone(), self.readings.clone());
        Self {
            reporters,
            readings,
            series: BTreeMap::new(),
            by_report: BTreeMap::new(),
            uneven: Vec::new(),
            ..*self
        }
    }
}

/// Where a receipt's counter stands among those of its key that were logged before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// Above all of them: it tells what the target is.
    Newest,
    /// Below the newest: it was ordered late, and tells only what was.
    Late,
}

/// What became of a logged plan's symptom, as the quorum's merged metrics show it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize, IntoStaticStr,
)]
#[strum(serialize_all = "snake_case")]
pub enum Effect {
    /// The symptom has ended.
    Better,
    /// The symptom is still there, no weaker than when the plan was logged.
    Worse,
    /// The symptom is weaker and still there, the metrics do not say, the plan was not applied, or a newer plan came before.
    Inconclusive,
}

impl Effect {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Better, Self::Worse, Self::Inconclusive];

    /// Its name in JSON, in the store and as a label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Other policies in the place of those that were in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyChange {
    /// Those that were in force.
    pub before: Vec<Policy>,
    /// Those that are.
    pub after: Vec<Policy>,
    /// Those that were in force, with instances in the place of their templates.
    pub ran: Vec<Policy>,
    /// The targets that are new or have other limits.
    pub targets: Vec<TargetId>,
    /// The operators who signed for them, and the digests of their requests.
    pub signed_by: BTreeMap<String, Digest>,
}

/// What became of a symptom after an advice that nobody followed.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize, IntoStaticStr,
)]
#[strum(serialize_all = "snake_case")]
pub enum Regret {
    /// It ended by itself: the action was needless.
    Needless,
    /// It is no weaker than when the advice was given: not to act is regretted.
    Regretted,
    /// It is weaker and still there, the metrics do not say, or the target changed meanwhile.
    Unknown,
}

impl Regret {
    /// Its name as a label and in Postgres.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl From<Effect> for Regret {
    /// The effect of doing nothing.
    fn from(effect: Effect) -> Self {
        match effect {
            Effect::Better => Self::Needless,
            Effect::Worse => Self::Regretted,
            Effect::Inconclusive => Self::Unknown,
        }
    }
}

/// What became known of a target, other than by a plan or its receipt (rules 3).
#[derive(Clone, Debug, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum TargetFact {
    /// It was found in this state, which is no manual change.
    Observed(DesiredState),
    /// Something other than a plan has changed it.
    ChangedByHand {
        /// Its state before.
        from: DesiredState,
        /// Its state now.
        to: DesiredState,
    },
    /// Its agent cannot read it.
    Unreadable,
    /// Its agent can read it again.
    Readable,
    /// No agent has answered the plan with this number, so it is on hold.
    PlanWithdrawn(CycleNumber),
    /// Its setback is among those that have stopped this template.
    HaltedTemplate(String),
}

/// One thing that a committed command changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Agreed time moved to here.
    TimeMoved(UnixMillis),
    /// A window is final.
    WindowClosed(ClosedWindow),
    /// Windows that nobody reported were passed over: one finding, one cycle number, no cycle.
    Gap {
        /// The first of them.
        first: WindowIndex,
        /// The last of them.
        last: WindowIndex,
        /// The number that the gap took.
        cycle: CycleNumber,
    },
    /// Analysis saw something.
    Found {
        /// In which cycle.
        cycle: CycleNumber,
        /// What.
        finding: Finding,
    },
    /// A plan takes effect: certified by a quorum and ordered by consensus.
    PlanLogged(Box<Certified<Plan>>),
    /// A plan does not take effect.
    PlanRefused {
        /// SHA-256 of its body, when it could be read.
        plan: Option<Digest>,
        /// Why.
        why: PlanRefusal,
    },
    /// A head was derived, for all replicas to sign.
    HeadDerived(Box<Head>),
    /// A receipt was logged.
    ReceiptLogged {
        /// What the agent says.
        receipt: Box<Receipt>,
        /// The envelope's JSON.
        envelope: Vec<u8>,
        /// Whether it came in its turn.
        turn: Turn,
    },
    /// A receipt was refused.
    ReceiptRefused {
        /// The target it names, when it could be read.
        target: Option<TargetId>,
        /// Why.
        why: ReceiptRefusal,
    },
    /// The time by which a logged plan had to help has come.
    EffectSettled {
        /// The plan's target.
        target: TargetId,
        /// The plan's sequence number.
        seq: CycleNumber,
        /// SHA-256 of the plan's body.
        plan: Digest,
        /// The judgement.
        effect: Effect,
    },
    /// The time by which an advised plan would have had to help has come, and nobody followed the advice.
    AdviceScored {
        /// The policy in shadow.
        policy: String,
        /// Its target.
        target: TargetId,
        /// What it advised.
        advice: Box<StandingAdvice>,
        /// The score.
        regret: Regret,
    },
    /// A report, a tick or a statement of conduct was refused.
    ReportRefused {
        /// Whose it claims to be.
        replica: ReplicaIndex,
        /// Why.
        why: ReportRefusal,
    },
    /// An operator's request takes effect.
    OperatorRequestLogged {
        /// The request.
        request: Box<VerifiedOperatorRequest>,
        /// The first heads that show it; these or newer ones follow in its block.
        heads: Vec<(Shard, HeadNumber)>,
    },
    /// Something became known of a target.
    Target {
        /// The target.
        target: TargetId,
        /// What became known.
        fact: Box<TargetFact>,
    },
    /// Other policies are in force; the request that was missing for it comes before.
    PoliciesChanged(Box<PolicyChange>),
    /// An operator's request was refused.
    OperatorRequestRefused {
        /// SHA-256 of its body and the operator's name, when it was verified.
        request: Option<(Digest, String)>,
        /// Why.
        why: OperatorRefusal,
    },
    /// A replica is proven to have broken a rule.
    EvidenceLogged(Box<VerifiedEvidence>),
    /// Evidence changed nothing.
    EvidenceRefused {
        /// Whom it is against.
        offender: ReplicaIndex,
        /// Why.
        why: EvidenceRefusal,
    },
    /// The committee holds something else of its members.
    Conduct(Box<Fact>),
    /// The epoch ends with this block, and this root begins the next.
    EpochEnded(Box<VerifiedRoot>),
    /// A root does not begin the next epoch.
    RootRefused(RootRefusal),
    /// Bytes that are not a command.
    Malformed,
}

impl Change {
    /// Whether what is held of replicas may be different after it.
    #[must_use]
    pub const fn touches_conduct(&self) -> bool {
        matches!(
            self,
            Self::WindowClosed(_)
                | Self::EvidenceLogged(_)
                | Self::OperatorRequestLogged { .. }
                | Self::Conduct(_)
        )
    }
}

impl From<Fact> for Change {
    fn from(fact: Fact) -> Self {
        Self::Conduct(Box::new(fact))
    }
}
