//! The simulated operators and proposers, and the record of every request that they signed.
//!
//! Operators approve proposals at random, including their own, so only the cluster keeps a bad one from
//! taking effect. Invariant: the record is in log order, and does not say which requests the cluster accepted.

use std::collections::BTreeMap;

use super::scenario::{MAX_HOLD, ProposalScenario, Signer, covers};
use crate::{
    rng::{Cause, Stream},
    whole_loop::{
        cluster::LoopCluster,
        fault::LoopFaultKind,
        root,
        target::{SimulatedTarget, manually_changed_state},
        time::{RUN_DURATION, Seconds, WINDOW, wall_time},
    },
};
use quorate_documents::plan::DesiredState;
use quorate_knowledge::{
    fold::ReplicatedState,
    log::command::ControlCommand,
    operator_request::{OperatorAction, OperatorRequest, StopMode, TargetSelection},
    proposal::{Proposal, ProposalAction, ProposedChange},
};
use quorate_types::{Digest, Millis};

/// The number of proposals in one second of a flood.
const FLOOD_SIZE: usize = 25;

#[derive(Debug)]
pub(super) struct SignedRequest {
    pub(super) signer: Signer,
    pub(super) action: OperatorAction,
    /// The digest of the request's body.
    pub(super) id: Digest,
    pub(super) signed: Seconds,
    /// The time at which the log committed the request.
    pub(super) committed: Option<Seconds>,
    envelope: Vec<u8>,
}

#[derive(Debug)]
pub(super) struct Parties {
    pub(super) log: Vec<SignedRequest>,
    random: Stream,
    /// The time at which the owners submitted the next root.
    root_submitted: Option<Seconds>,
}

impl Parties {
    pub(super) const fn new(seed: u64) -> Self {
        Self { log: Vec::new(), random: Stream::new(seed, Cause::Proposals, 1), root_submitted: None }
    }

    pub(super) fn record_commits(&mut self, cluster: &LoopCluster, now: Seconds) {
        for request in self.log.iter_mut().rev().take_while(|request| request.committed.is_none()) {
            request.committed = (!cluster.has_pending(request.signed)).then_some(now);
        }
    }

    pub(super) fn step(
        &mut self,
        scenario: &ProposalScenario,
        targets: &[SimulatedTarget],
        cluster: &mut LoopCluster,
        now: Seconds,
    ) {
        // A request that follows a root in the log would name an epoch that has ended.
        let is_changing_epoch = self.root_submitted.is_some_and(|at| cluster.has_pending(at));
        let may_sign = now >= 2 * WINDOW && cluster.has_quorum() && !is_changing_epoch;
        let Some((replica, process)) = cluster.running_replicas().next().filter(|_| may_sign) else { return };
        if self.root_submitted.is_none() && scenario.base.is_active(LoopFaultKind::NewRoot, now) {
            let envelope = root::next_root_envelope(replica.roots.newest_root());
            self.root_submitted = Some(now);
            return cluster.submit(ControlCommand::Root { envelope }.encode(), now);
        }
        let state = process.driver.cycle().state();
        let known = self.log.len();
        for (signer, action) in self.draw_actions(scenario, targets, state) {
            let request = OperatorRequest {
                v: 1,
                cluster: state.committee().cluster(),
                epoch: state.committee().epoch(),
                counter: self.log.len() as u64 + 1,
                // The duration of a stop counts from this long before the expiry (FOLD-O26).
                expires_at: if action.stopped_targets().is_some() {
                    wall_time(now, 0).plus(quorate_knowledge::operator_request::REQUEST_LIFETIME)
                } else {
                    wall_time(RUN_DURATION, 0)
                },
                request: action,
            };
            self.log.push(SignedRequest {
                signer,
                id: Digest::of(&request.to_bytes()),
                envelope: request.sign(signer.key()).to_json(),
                action: request.request,
                signed: now,
                committed: None,
            });
        }
        let repeated = self.log.iter().rfind(|request| request.signer == Signer::Buggy);
        for request in self.log[known..].iter().chain(repeated.filter(|_| self.random.chance(30))) {
            let envelope = request.envelope.clone();
            cluster.submit(ControlCommand::OperatorRequest { envelope }.encode(), now);
        }
    }

    fn draw_actions(
        &mut self,
        scenario: &ProposalScenario,
        targets: &[SimulatedTarget],
        state: &ReplicatedState,
    ) -> Vec<(Signer, OperatorAction)> {
        let mut actions = Vec::new();
        for signer in Signer::OPERATORS.into_iter().chain(Signer::PROPOSERS) {
            let floods = signer == Signer::Hostile && self.random.chance(2);
            let proposes = self.random.chance(if signer.is_operator() { 15 } else { 40 });
            for _ in 0..if floods { FLOOD_SIZE } else { usize::from(proposes) } {
                let action = ProposalAction::Submit(Box::new(self.draw_change(scenario, signer, targets)));
                actions.push((signer, OperatorAction::Proposal { action }));
            }
            if signer.is_operator() || signer == Signer::Hostile {
                let action = self.draw_operator_action(signer, &targets[scenario.stopped_target], state);
                actions.extend(action.map(|action| (signer, action)));
            }
        }
        actions
    }

    fn draw_change(
        &mut self,
        scenario: &ProposalScenario,
        signer: Signer,
        targets: &[SimulatedTarget],
    ) -> ProposedChange {
        let grant = scenario.grants.get(&signer).filter(|_| signer != Signer::Hostile);
        let is_granted = |target: &&SimulatedTarget| {
            grant.is_none_or(|grant| grant.targets.iter().any(|pattern| covers(pattern, target.id.as_str())))
        };
        let random = &mut self.random;
        let choices = Vec::from_iter(targets.iter().filter(is_granted));
        let target = choices[random.index(choices.len())];
        let is_faulty = matches!(signer, Signer::Buggy | Signer::Hostile);
        let is_stale = signer == Signer::Buggy && random.chance(300);
        let from = if is_stale { manually_changed_state(target.state) } else { target.state };
        let step = [1, 2, 1, 2, 3, 4, 7, 200][random.index(if is_faulty { 8 } else { 2 })];
        let to = from.numeric_value().map_or(manually_changed_state(from), |slots| DesiredState::Slots {
            slots: if random.chance(650) { slots + step } else { slots.saturating_sub(step) },
        });
        let hold = random.between(30, if is_faulty { MAX_HOLD + 30 } else { MAX_HOLD });
        ProposedChange {
            target: target.id.clone(),
            from,
            to,
            reason: "simulated".to_owned(),
            hold: random.chance(500).then_some(Millis::from_secs(hold)),
            finding: None,
        }
    }

    /// Draws a request that only an operator may sign. In most seconds there is none.
    fn draw_operator_action(
        &mut self,
        signer: Signer,
        stopped: &SimulatedTarget,
        state: &ReplicatedState,
    ) -> Option<OperatorAction> {
        let random = &mut self.random;
        let counter = self.log.len() as u64;
        let targets = || TargetSelection::These([stopped.id.clone()].into());
        let proposer = [Signer::Honest, Signer::Hostile][random.index(2)].name();
        let kind = random.below(1_000);
        let mode = [StopMode::Hold, StopMode::Revoked][random.index(2)];
        let mut pick = |is_wanted: fn(&Proposal) -> bool| {
            let found = Vec::from_iter(state.proposals().iter().filter(|proposal| is_wanted(proposal)));
            found
                .get(random.index(found.len().max(1)))
                .map(|proposal| (proposal.change.target.clone(), proposal.id))
        };
        let action = match kind {
            0..100 => pick(Proposal::is_open)
                .map(|(target, proposal)| ProposalAction::Approve { target, proposal })?,
            100..115 => pick(Proposal::is_open)
                .map(|(target, proposal)| ProposalAction::Reject { target, proposal })?,
            115..120 => pick(Proposal::holds_target)
                .map(|(target, proposal)| ProposalAction::EndHold { target, proposal })?,
            120..122 => ProposalAction::Disable { proposer },
            122..132 => ProposalAction::Enable { proposer },
            132..137 => {
                let lasts = random.chance(800).then_some(Millis::from_secs(random.between(20, 150)));
                let reason = Some("simulated".to_owned());
                return Some(OperatorAction::StopWithDetails { targets: targets(), mode, reason, lasts });
            }
            137..141 => {
                // An operator lifts only its own stops. The hostile proposer tries to lift all of them.
                let lifted = Signer::OPERATORS
                    .into_iter()
                    .filter(|operator| *operator == signer || !signer.is_operator());
                let seen: BTreeMap<_, _> =
                    lifted.map(|operator| (operator.key().public().id(), counter)).collect();
                return Some(OperatorAction::Resume { targets: targets(), seen });
            }
            _ => return None,
        };
        Some(OperatorAction::Proposal { action })
    }
}
