//! Builds the signed form of each action, together with what it means to the model.

use super::{
    model::{HOLD, PAUSED, RUNNING, Request, State},
    replica::Replica,
    script::{Action, Configuration, Person, Target},
    setup::{self, BOT, id_of, key_of, to_desired, to_state},
};
use quorate_knowledge::{
    fold::ReplicatedState,
    log::command::ControlCommand,
    operator_request::{
        OperatorAction, OperatorRequest, REQUEST_LIFETIME, StopMode, TargetSelection,
        policy_list::PolicyList, target_list::TargetChange,
    },
    proposal::{ProposalAction, ProposalState, ProposedChange},
};
use quorate_types::{Digest, KeyId, Millis, UnixMillis};

/// Signs a request with this counter, adds it to the next block, and returns its digest.
pub(super) fn submit(
    replica: &mut Replica,
    (by, counter): (Person, u64),
    request: OperatorAction,
    now: UnixMillis,
) -> Digest {
    let committee = replica.state().committee();
    let body = OperatorRequest {
        v: 1,
        cluster: committee.cluster(),
        epoch: committee.epoch(),
        counter,
        expires_at: now.plus(REQUEST_LIFETIME),
        request,
    };
    replica
        .pending
        .push(ControlCommand::OperatorRequest { envelope: body.sign(key_of(by)).to_json() }.encode());
    Digest::of(&body.to_bytes())
}

/// Returns `None` if the target has nothing that the action could refer to. A new proposal's ID is left as zeros.
pub(super) fn for_action(
    (by, action, target): (Person, Action, Target),
    state: &ReplicatedState,
    now: u64,
) -> Option<(OperatorAction, Request)> {
    let id = id_of(target);
    let targets = TargetSelection::These([id.clone()].into());
    let mut proposals = state.proposals().by_target().get(&id).into_iter().flatten();
    let waiting = proposals
        .clone()
        .find(|proposal| proposal.state == ProposalState::Waiting)
        .map(|proposal| proposal.id);
    let plan = state.newest_plan(&id).map(|plan| (plan.digest(), plan.document().seq.number()));
    let about_proposal = |action| OperatorAction::Proposal { action };
    Some(match (action, waiting) {
        (Action::Stop { seconds, revokes }, _) => {
            let mode = if revokes { StopMode::Revoked } else { StopMode::Hold };
            let stop = OperatorAction::StopWithDetails {
                targets,
                mode,
                reason: None,
                lasts: seconds.map(Millis::from_secs),
            };
            (stop, Request::Stop { target, until: seconds.map(|seconds| now + seconds) })
        }
        (Action::Resume, _) => {
            let seen =
                state.operators().iter().map(|(key, _)| (key, state.operator_state().request_counter(key)));
            // The stop that follows a restore has no operator.
            let seen = seen.chain([(KeyId::ZERO, 0)]).collect();
            (OperatorAction::Resume { targets, seen }, Request::Resume(target))
        }
        (Action::Approve, Some(proposal)) => (
            about_proposal(ProposalAction::Approve { target: id, proposal }),
            Request::ApproveProposal(target, *proposal.as_bytes()),
        ),
        (Action::Approve, None) => {
            (OperatorAction::Approve { target: id, plan: plan?.0 }, Request::ApprovePlan(target, plan?.1))
        }
        (Action::Reject, Some(proposal)) => {
            (about_proposal(ProposalAction::Reject { target: id, proposal }), Request::RejectProposal(target))
        }
        (Action::Reject, None) => {
            (OperatorAction::Reject { target: id, plan: plan?.0 }, Request::RejectPlan(target, plan?.1))
        }
        (Action::Propose { holds }, _) => {
            let from = to_state(state.target(state.genesis().target_index(&id)?)?.state);
            let (change, request) = proposed_change(target, from, holds);
            (about_proposal(ProposalAction::Submit(Box::new(change))), request)
        }
        (Action::Release, _) => {
            let proposal = proposals.find(|proposal| proposal.holds_target())?.id;
            (about_proposal(ProposalAction::EndHold { target: id, proposal }), Request::Release(target))
        }
        (Action::Suspend, _) => {
            (OperatorAction::Suspend { keyid: key_of(by).public().id() }, Request::Suspend)
        }
        (Action::Disable, _) => {
            (about_proposal(ProposalAction::Disable { proposer: BOT.to_owned() }), Request::Disable)
        }
        (Action::Enable, _) => {
            (about_proposal(ProposalAction::Enable { proposer: BOT.to_owned() }), Request::Enable)
        }
    })
}

fn proposed_change(target: Target, from: State, holds: bool) -> (ProposedChange, Request) {
    let to = match (target, from) {
        (Target::Pool, ..8) => from + 3,
        (Target::Pool, _) => from - 2,
        (Target::DagA | Target::DagB, PAUSED) => RUNNING,
        (Target::DagA | Target::DagB, _) => PAUSED,
    };
    let change = ProposedChange {
        target: id_of(target),
        from: to_desired(target, from),
        to: to_desired(target, to),
        reason: "a test".to_owned(),
        hold: holds.then_some(Millis::from_secs(HOLD)),
        finding: None,
    };
    (change, Request::Propose { target, id: [0; 32], from, to, holds })
}

/// Returns the request that puts `wanted` into effect, or `None` if it already is.
pub(super) fn for_configuration(
    wanted: Configuration,
    state: &ReplicatedState,
) -> Option<(OperatorAction, Request)> {
    let genesis = state.genesis();
    let in_force = genesis.declared_policies();
    let policies = setup::policies(&wanted);
    let governance = setup::governance(&wanted);
    let targets = TargetChange::from_difference(&genesis.signed_targets(), &setup::targets(&wanted));
    if targets.is_none() && policies == in_force && governance == genesis.governance {
        return None;
    }
    let policies =
        PolicyList::from_difference(&in_force, &policies).with_governance(&genesis.governance, &governance);
    let change = OperatorAction::ChangePolicies {
        in_force: genesis.policies_digest(),
        policies,
        targets,
        sources: None,
        times: None,
    };
    Some((change, Request::Configure(wanted)))
}
