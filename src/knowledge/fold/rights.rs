//! Decides what an operator's key may request: its scope and its suspension (rules FOLD-O20 to FOLD-O24).
//!
//! # Scopes and suspensions
//!
//! - **FOLD-O20** Under rules 3, a request is refused if the operator's scope does not include its kind, or a
//!   target that it names. Its counter is not consumed.
//! - **FOLD-O21** "All targets" in a stop or a resume means all targets in the operator's scope.
//! - **FOLD-O22** Under rules 3, an operator's key is suspended by a request that is signed with that key or
//!   with its owner's key. Such a request needs no scope, and its epoch, counter and expiry are ignored.
//! - **FOLD-O23** A suspension is permanent, also in later epochs. The key's pending approvals, policy
//!   signatures and votes are dropped, and its requests are refused. Its stops stay.
//! - **FOLD-O24** Under rules 3, a root or a policy change is refused if a target would be left without an
//!   operator of its owner who is not suspended and may stop and resume it. A policy change and a recovery root
//!   are exempt for a target that already has none. A standby root is checked as if no key were suspended.

use std::collections::BTreeSet;

use super::epoch_context::EpochContext;
use crate::{
    log::refusal::OperatorRefusal,
    operator_request::{OperatorAction, TargetSelection, VerifiedOperatorRequest},
    proposal::ProposalAction,
};
use quorate_documents::{
    genesis::Genesis,
    policy::Target,
    root::{GenesisMismatch, Operators, RequestKind},
};
use quorate_types::{KeyId, TargetId};

/// Checks that the signer may make this request (FOLD-O20, FOLD-O22, FOLD-O23).
pub(super) fn check_rights(
    request: &VerifiedOperatorRequest,
    suspended: &BTreeSet<KeyId>,
    parties: EpochContext<'_>,
) -> Result<(), OperatorRefusal> {
    let signer = request.operator();
    let action = &request.request().request;
    // The first two arms decide at once. The others find the request's kind and targets, which are then
    // checked against the signer's scope.
    let (kind, targets): (_, Vec<&TargetId>) = match action {
        // A suspension needs no scope.
        OperatorAction::Suspend { keyid } => {
            return check_suspension(request, *keyid, suspended, parties);
        }
        _ if suspended.contains(&signer.key.id()) => {
            return Err(OperatorRefusal::Suspended(signer.name.clone()));
        }
        OperatorAction::Proposal { action } => {
            let kind = match action {
                ProposalAction::Submit(_) => RequestKind::Propose,
                ProposalAction::Approve { .. } => RequestKind::Approve,
                ProposalAction::Reject { .. } => RequestKind::Reject,
                ProposalAction::EndHold { .. } | ProposalAction::Disable { .. } => RequestKind::Stop,
                ProposalAction::Enable { .. } => RequestKind::Resume,
            };
            (kind, Vec::from_iter(action.target()))
        }
        OperatorAction::Stop { targets, .. } | OperatorAction::StopWithDetails { targets, .. } => {
            (RequestKind::Stop, named_targets(targets))
        }
        OperatorAction::Resume { targets, .. } => (RequestKind::Resume, named_targets(targets)),
        OperatorAction::Relearn { targets } => (RequestKind::Resume, targets.iter().collect()),
        OperatorAction::Approve { target, .. } => (RequestKind::Approve, vec![target]),
        OperatorAction::Reject { target, .. } => (RequestKind::Reject, vec![target]),
        OperatorAction::BindAgent { target, .. } | OperatorAction::UnbindAgent { target, .. } => {
            (RequestKind::Agents, vec![target])
        }
        OperatorAction::ChangeAgents { targets, .. } => (RequestKind::Agents, targets.iter().collect()),
        OperatorAction::ChangePolicies { .. } | OperatorAction::WithdrawPolicies {} => {
            (RequestKind::Policies, Vec::new())
        }
        OperatorAction::Conduct { .. } => (RequestKind::Conduct, Vec::new()),
    };
    check_scope(request, kind, targets, parties)
}

/// Checks that a request to suspend `keyid` is signed with that key or its owner's key, and is no duplicate.
fn check_suspension(
    request: &VerifiedOperatorRequest,
    keyid: KeyId,
    suspended: &BTreeSet<KeyId>,
    EpochContext { operators, .. }: EpochContext<'_>,
) -> Result<(), OperatorRefusal> {
    let signer = request.operator();
    let operator = operators.find_by_key(keyid).ok_or(OperatorRefusal::NotAnOperator(keyid))?;
    let is_owner = operators.is_owner(signer.key.id()) && signer.owner == operator.owner;
    if !is_owner && signer.key != operator.key {
        Err(OperatorRefusal::MayNotSuspend { operator: operator.name.clone(), owner: operator.owner.clone() })
    } else if suspended.contains(&keyid) {
        Err(OperatorRefusal::Duplicate { took_effect: true })
    } else {
        Ok(())
    }
}

/// Checks that the signer's scope includes the request's kind and the targets that it names (FOLD-O20).
fn check_scope(
    request: &VerifiedOperatorRequest,
    kind: RequestKind,
    targets: Vec<&TargetId>,
    EpochContext { genesis, operators, .. }: EpochContext<'_>,
) -> Result<(), OperatorRefusal> {
    let signer = request.operator();
    let action = &request.request().request;
    let scope = operators.scope_of(signer.key.id());

    // A stop of all targets is refused if a limited scope covers none, because it would stop nothing.
    let stops_all = matches!(action.stopped_targets(), Some(TargetSelection::All(_)));
    let covers_anything = || {
        genesis.present_targets().any(|(_, target)| scope.covers(&target.id))
            || genesis.patterns().iter().any(|pattern| scope.covers(&pattern.stand_in_id()))
    };
    let is_limited = scope.targets.is_some();
    let out_of_scope = if !scope.allows(kind) {
        format!("requests of the kind `{}`", kind.as_str())
    } else if let Some(target) = targets.into_iter().find(|target| !scope.covers(target)) {
        format!("target {target}")
    } else if stops_all && is_limited && !covers_anything() {
        "any existing target".to_owned()
    } else {
        return Ok(());
    };
    Err(OperatorRefusal::OutOfScope {
        operator: signer.name.clone(),
        what: out_of_scope,
        scope: scope.to_string(),
    })
}

fn named_targets(selection: &TargetSelection) -> Vec<&TargetId> {
    match selection {
        TargetSelection::All(_) => Vec::new(),
        TargetSelection::These(names) => names.iter().collect(),
    }
}

/// Checks that `operators` leave each target of `genesis` with an operator of its owner who can stop and resume it
/// (FOLD-O24). A target that already had none in the configuration `before` does not block the change.
pub(super) fn check_targets_stay_controlled(
    before: Option<(&Genesis, &Operators)>,
    genesis: &Genesis,
    operators: &Operators,
    suspended: &BTreeSet<KeyId>,
) -> Result<(), GenesisMismatch> {
    // A stand-in is a placeholder target for a pattern, so the check also covers future members.
    let before = before.map(|(genesis, operators)| (genesis.with_stand_ins(), operators));
    let was_uncontrolled = |target: &Target| {
        let Some((genesis, operators)) = &before else { return false };
        let former = genesis.target(&target.id);
        former.is_some_and(|former| {
            former.owner == target.owner && !operators.can_stop_and_resume(former, suspended)
        })
    };
    let genesis = genesis.with_stand_ins();
    for (_, target) in genesis.present_targets() {
        if !operators.can_stop_and_resume(target, suspended) && !was_uncontrolled(target) {
            return Err(GenesisMismatch::uncontrolled(target));
        }
    }
    Ok(())
}
