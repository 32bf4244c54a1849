//! Verifies documents without a cluster: a trusted root, a plan, and optionally the head that names the plan.
//! It reads no clock, so it does not check whether the plan is currently valid.
//!
//! Invariant: documents pass here exactly if they would pass AGENT-1 and AGENT-7, apart from the checks
//! against the current time.

use crate::agent::{check_time_order, find_head_entry, is_within_limits};
use quorate_documents::{
    certified::{CertificateError, Certified},
    head::Head,
    plan::Plan,
    root::{RootError, Roots, VerifiedRoot},
};
use quorate_types::TargetId;

/// A root, a plan and an optional head that were verified against each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedDocuments {
    /// The root of the plan's epoch.
    pub root: VerifiedRoot,
    /// The certified plan.
    pub plan: Certified<Plan>,
    /// The head that names the plan, if one was given.
    pub head: Option<Certified<Head>>,
}

/// The reason why documents fail verification.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DocumentsRefusal {
    /// The root is invalid.
    #[error(transparent)]
    Root(#[from] RootError),
    /// The plan's certificate is invalid.
    #[error("plan: {0}")]
    Plan(CertificateError),
    /// The plan contradicts itself or the head.
    #[error("plan: {0}")]
    PlanFields(&'static str),
    /// The plan's states violate its own limits.
    #[error("plan: its desired or rollback state violates the limits stated in the plan")]
    Limits,
    /// The head's certificate is invalid.
    #[error("head: {0}")]
    Head(CertificateError),
    /// The head does not name the plan's target exactly once.
    #[error("head: it does not name target {0} exactly once")]
    NotNamed(TargetId),
    /// The head names another plan.
    #[error("head: it names a different plan for target {0}")]
    OtherPlan(TargetId),
}

/// Verifies a root, a plan and an optional head against each other, starting with the root. Each argument is
/// a JSON envelope.
pub fn verify_documents(
    root: &[u8],
    plan: &[u8],
    head: Option<&[u8]>,
) -> Result<VerifiedDocuments, DocumentsRefusal> {
    verify_by(&Roots::new(VerifiedRoot::verify_pinned(root)?), plan, head)
}

/// Verifies that a committee of one of `roots` certified the plan, and that the plan's times and limits are
/// consistent. If a head is given, it must be certified too and name this plan. Both arguments are JSON
/// envelopes.
pub fn verify_by(
    roots: &Roots,
    plan: &[u8],
    head: Option<&[u8]>,
) -> Result<VerifiedDocuments, DocumentsRefusal> {
    let plan = Certified::<Plan>::verify_with_any_committee(plan, roots.committees())
        .map_err(DocumentsRefusal::Plan)?;
    let root = roots.root_for_epoch(plan.document().epoch).unwrap_or_else(|| roots.newest_root());
    let document = plan.document();
    check_time_order(document).map_err(DocumentsRefusal::PlanFields)?;
    if !is_within_limits(document) {
        return Err(DocumentsRefusal::Limits);
    }
    let head = head
        .map(|head| Certified::<Head>::verify_with_any_committee(head, roots.committees()))
        .transpose()
        .map_err(DocumentsRefusal::Head)?;
    if let Some(head) = &head {
        let target = &document.target;
        let entry = find_head_entry(head.document(), target)
            .ok_or_else(|| DocumentsRefusal::NotNamed(target.clone()))?;
        if entry.seq != document.seq || entry.plan != plan.digest() {
            return Err(DocumentsRefusal::OtherPlan(target.clone()));
        }
    }
    Ok(VerifiedDocuments { root: VerifiedRoot::clone(root), plan, head })
}

#[cfg(test)]
mod tests;
