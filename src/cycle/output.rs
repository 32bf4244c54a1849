//! The actions and events that a control cycle returns to its driver.

use std::sync::Arc;

use crate::SigningRecord;
use quorate_consensus::{
    Block,
    certify::{Endorsement, EndorsementSubject},
};
use quorate_documents::{advice::Advice, certified::Certified, finding::Finding, head::Head, plan::Plan};
use quorate_knowledge::log::{change::FoldChange, command::EncodedCommand};
use quorate_plan::PlanningReport;
use quorate_types::{CycleNumber, Digest, ReplicaIndex, WindowIndex};

/// An action or event for the driver of a [`Cycle`](crate::Cycle). The driver must handle outputs in order.
#[derive(Clone, Debug)]
pub enum CycleOutput {
    /// Write this signing record to the journal. It must be durable before any later output leaves the
    /// replica.
    Seal(SigningRecord),
    /// Send this endorsement to every other replica.
    Endorse(Endorsement),
    Submit(EncodedCommand),
    /// A committed block was applied to the replicated state.
    Folded(FoldedBlock),
    /// A control cycle ran. Carries this replica's findings and plans.
    Decided(CycleResult),
    /// A quorum certified a plan. The plan is not logged yet.
    PlanCertified(Box<Certified<Plan>>),
    /// A quorum certified the plan that a policy in shadow mode would have issued. That plan is never
    /// applied.
    AdviceCertified {
        /// The name of the policy.
        policy: String,
        /// The certified shadow-mode plan.
        advice: Box<Certified<Advice>>,
    },
    /// A quorum certified a head.
    HeadCertified(Box<Certified<Head>>),
    /// An anomaly that should be reported to operators.
    Alarm(CycleAlarm),
}

impl CycleOutput {
    /// Returns the result of a control cycle, if this output is one.
    #[must_use]
    pub const fn as_result(&self) -> Option<&CycleResult> {
        if let Self::Decided(result) = self { Some(result) } else { None }
    }
}

/// A committed block and the changes that it made to the replicated state.
#[derive(Clone, Debug)]
pub struct FoldedBlock {
    pub block: Arc<Block>,
    /// The changes that the block's commands made, in command order. A window's findings come before its
    /// [`FoldChange::WindowClosed`].
    pub changes: Vec<FoldChange>,
    /// The evidence bundles of the control cycles that this block triggered. See [`CycleResult::bundle`].
    pub bundles: Vec<Arc<[u8]>>,
}

/// What one control cycle found and decided.
#[derive(Clone, Debug)]
pub struct CycleResult {
    pub cycle: CycleNumber,
    /// The window that the cycle analyzed.
    pub window: WindowIndex,
    pub findings: Vec<Finding>,
    /// The decision of each policy.
    pub report: PlanningReport,
    /// The plans that were derived, with the digests of their bodies.
    pub plans: Vec<(Digest, Plan)>,
    /// The encoded [`EvidenceBundle`](quorate_plan::EvidenceBundle) that the plans were derived from and
    /// refer to. After a veto, some of them may refer to a second one in [`FoldedBlock::bundles`].
    pub bundle: Option<Arc<[u8]>>,
}

/// An anomaly that does not stop the control loop but should be reported to operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CycleAlarm {
    /// A peer endorsed a different document from the one that this replica derived.
    Disagreement {
        /// The kind, sequence number and name of the endorsed document.
        subject: EndorsementSubject,
        /// The peer that sent the endorsement.
        by: ReplicaIndex,
        /// The digest that the peer endorsed.
        theirs: Digest,
        /// The digest that this replica derived, or `None` if it derived no such document.
        ours: Option<Digest>,
    },
    /// This replica computed a document that differs from one that it signed earlier with the same kind,
    /// sequence number and name. It does not sign the new one.
    OwnContradiction {
        /// The kind, sequence number and name of the document that was endorsed earlier.
        subject: EndorsementSubject,
        /// The digest that this replica endorsed earlier.
        endorsed: Digest,
        /// The digest that this replica derived now.
        derived: Digest,
    },
}
