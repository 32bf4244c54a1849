//! The invariants **Granted**, **Approved**, **Timely**, **Held** and **Stopped**.
//!
//! Invariant: what is allowed follows only from the scenario, the signed requests and the targets' true states.
//! A plan is read only to find the request that it came from.

use std::collections::BTreeMap;

use super::{
    parties::SignedRequest,
    scenario::{
        CALENDAR_POOL, FROZEN_TARGETS, MAX_HOLD, MAX_STEP, ProposalScenario, SCHEDULED_POOL, Signer, covers,
    },
};
use crate::whole_loop::{
    cluster::LoopCluster,
    contained::AGREED_TIME_LAG,
    engine::MIN_SLOTS,
    fault::LoopFaultKind,
    root::OWNER,
    summary::{CoverageEvent, PROPOSAL_LIMITS, ProposalEvent},
    target::SimulatedTarget,
    time::{Seconds, WINDOW, end_of_window},
    worker::AgentChange,
};
use quorate_cycle::CycleResult;
use quorate_documents::{governance::ChangeKind, plan::DesiredState, policy::PolicyMode};
use quorate_knowledge::{
    fold::TargetControls,
    log::{
        change::{FoldChange, TargetUpdate},
        refusal::OperatorRefusal,
    },
    operator_request::OperatorAction,
    proposal::{ProposalAction, ProposalState, ProposedChange},
};
use quorate_plan::{HoldReason, PolicyDecision, PolicyReport};
use quorate_types::{CycleNumber, Digest, Millis, TargetId};

/// The time without faults or stops within which the end of a hold or a stop must take effect. An agent that
/// has restarted first waits for a new head.
const END_DEADLINE: Seconds = 6 * WINDOW;

#[derive(Clone, Copy, Debug)]
struct DecidedPlan {
    /// The digest of the policy or of the proposal's request.
    origin: Digest,
    at: Seconds,
    window_end: Seconds,
}

#[derive(Clone, Copy, Debug)]
struct Hold {
    proposal: Digest,
    lasts: Seconds,
    applied: Seconds,
    /// The time at which the log committed the agent's receipt.
    reported: Seconds,
}

#[derive(Debug)]
pub(super) struct ProposalChecker<'a> {
    scenario: &'a ProposalScenario,
    plans: BTreeMap<(TargetId, CycleNumber), DecidedPlan>,
    /// The author of each proposal that has changed its target.
    applied: BTreeMap<Digest, Signer>,
    /// The holds that are not restored yet, by target index.
    holds: BTreeMap<usize, Hold>,
    /// The last time at which a fault could keep the loop from working.
    last_fault: Seconds,
    /// The last time at which the cluster showed a stop.
    last_stop: Seconds,
    /// Whether each request that the cluster has decided was accepted.
    verdicts: BTreeMap<Digest, bool>,
    /// The requests that were refused because a later one of the same key took effect first.
    overtaken: Vec<Digest>,
    pub(super) counts: BTreeMap<CoverageEvent, u64>,
}

impl<'a> ProposalChecker<'a> {
    pub(super) fn new(scenario: &'a ProposalScenario) -> Self {
        let plans = BTreeMap::new();
        let applied = BTreeMap::new();
        let holds = BTreeMap::new();
        Self {
            scenario,
            plans,
            applied,
            holds,
            last_fault: 0,
            last_stop: 0,
            verdicts: BTreeMap::new(),
            overtaken: Vec::new(),
            counts: BTreeMap::new(),
        }
    }

    fn count(&mut self, has_happened: bool, event: ProposalEvent) {
        if has_happened {
            *self.counts.entry(CoverageEvent::Proposals(event)).or_default() += 1;
        }
    }

    pub(super) fn record_cycle(&mut self, decided: &CycleResult, now: Seconds) {
        let is_frozen = |report: &PolicyReport| {
            matches!(report.decision, PolicyDecision::Held { why: HoldReason::Frozen { .. } })
        };
        let is_due_to_jump = self.scenario.freeze.contains(&self.scenario.local_clock(now))
            && !self.scenario.freeze.contains(&self.scenario.unadjusted_clock(now));
        let has_frozen_policy = decided.report.policies.iter().any(is_frozen);
        self.count(is_due_to_jump && has_frozen_policy, ProposalEvent::PolicyFrozenByJump);
        for (_, plan) in &decided.plans {
            let known =
                DecidedPlan { origin: plan.policy, at: now, window_end: end_of_window(decided.window) };
            self.plans.entry((plan.target.clone(), plan.seq)).or_insert(known);
        }
    }

    /// Returns whether the freeze covers a target when the local clock shows `clock`.
    fn is_frozen(&self, target: &TargetId, clock: u16) -> bool {
        self.scenario.freeze.contains(&clock)
            && FROZEN_TARGETS.iter().any(|pattern| covers(pattern, target.as_str()))
    }

    /// Checks and counts the cluster's answer to a request.
    pub(super) fn check_verdict(
        &mut self,
        log: &[SignedRequest],
        change: &FoldChange,
        now: Seconds,
    ) -> Result<(), String> {
        let scenario = self.scenario;
        if let FoldChange::OperatorRequestLogged { request, .. } = change {
            self.verdicts.insert(request.digest(), true);
        } else if let FoldChange::OperatorRequestRefused { request: Some((id, _)), why } = change {
            let was_accepted = *self.verdicts.entry(*id).or_default();
            if !was_accepted && matches!(why, OperatorRefusal::OldCounter { .. }) {
                self.overtaken.push(*id);
            }
        }
        let find = |id| log.iter().rfind(|request| request.id == id);
        if let FoldChange::OperatorRequestLogged { request, .. } = change
            && let Some(signed) = find(request.digest())
            && !signed.signer.is_operator()
            && signed.proposed_change().is_none()
        {
            return Err(format!(
                "not granted: the cluster accepted a proposer's request to {}",
                signed.action
            ));
        } else if let FoldChange::OperatorRequestRefused { request: None, .. } = change {
            self.count(true, ProposalEvent::OperatorRequestOfProposerRefused);
        } else if let FoldChange::OperatorRequestRefused { request: Some((id, _)), why } = change
            && let OperatorRefusal::Proposal(why) = why
            && let Some((request, change)) =
                find(*id).and_then(|request| Some((request, request.proposed_change()?)))
        {
            if let Some(limit) = PROPOSAL_LIMITS.into_iter().find(|limit| *limit == why.limit) {
                *self.counts.entry(CoverageEvent::ProposalRefused(limit)).or_default() += 1;
            }
            if why.limit == "freeze" {
                let is_frozen = |time| self.is_frozen(&change.target, scenario.local_clock(time));
                // After an outage, the agreed time is still that of the outage's start.
                let is_time_stale = request.signed <= self.last_fault + AGREED_TIME_LAG;
                let mut times = request.signed.saturating_sub(AGREED_TIME_LAG)..=now + 1;
                if !is_time_stale && !times.any(is_frozen) {
                    return Err(format!("not timely: {} was refused outside the freeze", request.action));
                }
                let is_due_to_jump =
                    is_frozen(now) && !self.is_frozen(&change.target, scenario.unadjusted_clock(now));
                self.count(is_due_to_jump && scenario.skips_hour, ProposalEvent::FrozenAfterSkippedHour);
                self.count(is_due_to_jump && !scenario.skips_hour, ProposalEvent::FrozenInRepeatedHour);
            }
        } else if let FoldChange::Target { fact, .. } = change {
            if let TargetUpdate::Proposal(proposal) = &**fact {
                self.count(proposal.state == ProposalState::Shadow, ProposalEvent::RecordedInShadow);
            } else if let TargetUpdate::StopEnded(_) = &**fact {
                self.count(must_be_stopped(log, now), ProposalEvent::StopOutlastedAnother);
            }
        }
        Ok(())
    }

    /// Checks that the cluster's stops are the signed ones, and that no hold is overdue.
    pub(super) fn check_targets(
        &mut self,
        log: &[SignedRequest],
        targets: &[SimulatedTarget],
        cluster: &LoopCluster,
        now: Seconds,
    ) -> Result<(), String> {
        let base = &self.scenario.base;
        let stopped = self.scenario.stopped_target;
        let blocks = [LoopFaultKind::AgentDown, LoopFaultKind::LogDelay];
        if !cluster.has_quorum() || blocks.into_iter().any(|kind| base.is_active(kind, now)) {
            self.last_fault = now;
        }
        // The end of an epoch drops the requests that wait for confirmations.
        let has_one_epoch = base.faults.iter().all(|fault| fault.kind != LoopFaultKind::NewRoot);
        let is_overdue = |request: &&SignedRequest| {
            matches!(request.action, OperatorAction::Resume { .. })
                && request.signer.is_operator()
                && request
                    .committed
                    .is_some_and(|committed| now > committed.max(self.last_fault) + END_DEADLINE)
                && !self.verdicts.contains_key(&request.id)
        };
        if let Some(request) = log.iter().find(is_overdue).filter(|_| has_one_epoch) {
            return Err(format!(
                "not stopped correctly: the request to {} was never decided",
                request.action
            ));
        }
        let is_accepted = |resume: &SignedRequest| self.verdicts.get(&resume.id) == Some(&true);
        let may_be_stopped = unlifted_stops(log, &is_accepted).any(|(stop, lasts)| {
            let end = stop.committed.zip(lasts).map(|(committed, lasts)| committed + lasts);
            end.is_none_or(|end| now <= end.max(self.last_fault) + END_DEADLINE)
        });
        for (replica, process) in cluster.running_replicas() {
            let state = process.driver.cycle().state();
            let id = &targets[stopped].id;
            let replica = replica.index;
            let controls =
                state.genesis().target_index(id).and_then(|index| state.operator_state().target(index));
            let is_stopped = controls.is_some_and(TargetControls::is_stopped);
            if is_stopped && !may_be_stopped {
                return Err(format!("not stopped correctly: r{replica} keeps a stop of {id} that has ended"));
            } else if !is_stopped && must_be_stopped(log, now) {
                return Err(format!("not stopped: r{replica} lifted a stop of {id} before its end"));
            } else if is_stopped {
                self.last_stop = now;
            }
        }
        self.holds.retain(|index, _| targets[*index].moved != Some(now));
        for (index, hold) in &mut self.holds {
            if cluster.has_pending(hold.applied) {
                hold.reported = now + 1;
            }
            let ended = requests_to_end(log, hold.proposal)
                .filter(|request| request.signed >= hold.applied && !self.overtaken.contains(&request.id));
            let end =
                ended.filter_map(|request| request.committed).fold(hold.reported + hold.lasts, Seconds::min);
            let blocked = self.last_fault.max(if *index == stopped { self.last_stop } else { 0 });
            if now > end.max(blocked) + END_DEADLINE {
                let id = &targets[*index].id;
                return Err(format!("not held: the hold of {id} ended at {end} s, but was not restored"));
            }
        }
        Ok(())
    }

    /// Checks a change that the agent has just made. The error completes a sentence about that change.
    pub(super) fn check_change(
        &mut self,
        log: &[SignedRequest],
        target: &SimulatedTarget,
        change: AgentChange,
        now: Seconds,
    ) -> Result<(), &'static str> {
        let scenario = self.scenario;
        let index = change.watch;
        let plan = *self.plans.get(&(target.id.clone(), change.seq)).ok_or("without a plan")?;
        require(index != scenario.stopped_target || !must_be_stopped(log, now), "during a stop")?;
        let is_frozen = self.is_frozen(&target.id, scenario.local_clock(now));
        let is_in_shift =
            |time| scenario.shift.contains(&scenario.local_clock(time)) == scenario.acts_during_shift;
        if let Some(position) = log.iter().position(|request| request.id == plan.origin) {
            let request = &log[position];
            let proposed = request.proposed_change().ok_or("for a request that is no proposal")?;
            require(proposed.target == target.id, "for another target's proposal")?;
            self.check_approvals(log, request, plan.at)?;
            if (change.before, target.state) == (proposed.to, proposed.from) {
                self.count(is_frozen, ProposalEvent::RestoredInFreeze);
                return self.check_restore(log, request, (index, target), now);
            }
            require((change.before, target.state) == (proposed.from, proposed.to), "against its proposal")?;
            require(self.applied.insert(request.id, request.signer).is_none(), "for a used proposal")?;
            self.check_grant(log, position, proposed)?;
            require(!self.holds.contains_key(&index), "during another proposal's hold")?;
            let hold = |lasts| Hold { proposal: request.id, lasts, applied: now, reported: now + 1 };
            self.holds.extend(proposed.hold.map(|lasts| (index, hold(seconds(lasts)))));
            self.count(request.signer.is_operator(), ProposalEvent::AppliedForOperator);
            self.count(!request.signer.is_operator(), ProposalEvent::AppliedForProposer);
        } else {
            require(!self.holds.contains_key(&index), "for a policy during a hold")?;
            require(index != SCHEDULED_POOL || is_in_shift(now), "outside its policy's schedule")?;
            require(index != CALENDAR_POOL || is_in_shift(plan.window_end), "outside its policy's calendar")?;
            self.count(index == SCHEDULED_POOL, ProposalEvent::AppliedOnSchedule);
            self.count(index == CALENDAR_POOL, ProposalEvent::AppliedForCalendar);
        }
        let would_be_frozen = self.is_frozen(&target.id, scenario.unadjusted_clock(now));
        self.count(would_be_frozen, ProposalEvent::FreezeEndedByJump);
        require(!is_frozen, "during a freeze")
    }

    /// Checks the approvals that were committed by the time at which the plan was `decided`.
    fn check_approvals(
        &self,
        log: &[SignedRequest],
        request: &SignedRequest,
        decided: Seconds,
    ) -> Result<(), &'static str> {
        let scenario = self.scenario;
        let own = self.scenario.owner_of(request.signer);
        let has_approved = |operator: &Signer| {
            committed_actions(log).any(|(approval, action)| {
                matches!(action, ProposalAction::Approve { proposal, .. } if *proposal == request.id)
                    && approval.signer == *operator
                    && approval.committed <= Some(decided)
            })
        };
        let approvers = Signer::OPERATORS.into_iter().filter(has_approved);
        let others = Vec::from_iter(
            approvers.map(|approver| scenario.owner_of(approver)).filter(|owner| *owner != own),
        );
        let grant = scenario.grants.get(&request.signer);
        let needed = grant.map_or(scenario.approvals, |grant| grant.approvals) as usize;
        require(others.len() >= needed, "without enough approvals from other owners")?;
        let has_consent = own == Some(OWNER) || others.contains(&Some(OWNER));
        require(has_consent || grant.is_some() && needed == 0, "without its owner's consent")?;
        // A rejection has no effect once the proposal has a plan.
        let planned = self.plans.values().filter(|plan| plan.origin == request.id).map(|plan| plan.at).min();
        let is_rejected = committed_actions(log).any(|(rejection, action)| {
            matches!(action, ProposalAction::Reject { proposal, .. } if *proposal == request.id)
                && rejection.committed < planned
        });
        require(!is_rejected, "for a rejected proposal")
    }

    /// Checks the proposal at `position` in the log against the target's limits and its author's grant.
    fn check_grant(
        &self,
        log: &[SignedRequest],
        position: usize,
        change: &ProposedChange,
    ) -> Result<(), &'static str> {
        let request = &log[position];
        let slots = change.from.numeric_value().zip(change.to.numeric_value());
        let step = slots.map_or(0, |(from, to)| from.abs_diff(to));
        require(step <= MAX_STEP && slots.is_none_or(|(_, to)| to >= MIN_SLOTS), "beyond its limits")?;
        require(change.hold.is_none_or(|hold| seconds(hold) <= MAX_HOLD), "for longer than max_hold")?;
        let Some(grant) = self.scenario.grants.get(&request.signer) else { return Ok(()) };
        let kind = match slots {
            Some((from, to)) if to > from => ChangeKind::Increase,
            Some(_) => ChangeKind::Decrease,
            None if change.to == (DesiredState::Paused {}) => ChangeKind::Pause,
            None => ChangeKind::Resume,
        };
        let mut kinds = [kind].into_iter().chain(change.hold.map(|_| ChangeKind::Hold));
        let is_covered = grant.targets.iter().any(|pattern| covers(pattern, change.target.as_str()));
        let has_finding = request.committed >= Some(self.scenario.base.incidents[0].during.start);
        let used = self.applied.values().filter(|signer| **signer == request.signer).count();
        // Enabling a proposer does not revive the proposals from before.
        let name = request.signer.name();
        let is_disabled_by = |operator| {
            let own = |part| committed_actions(part).filter(move |(signed, _)| signed.signer == operator);
            let disables = |action: &ProposalAction| match action {
                ProposalAction::Disable { proposer } | ProposalAction::Enable { proposer } => {
                    (*proposer == name).then_some(matches!(action, ProposalAction::Disable { .. }))
                }
                ProposalAction::Submit(_)
                | ProposalAction::Approve { .. }
                | ProposalAction::Reject { .. }
                | ProposalAction::EndHold { .. } => None,
            };
            own(&log[..position]).filter_map(|(_, action)| disables(action)).last() == Some(true)
                || own(&log[position..]).any(|(_, action)| disables(action) == Some(true))
        };
        require(grant.mode == PolicyMode::Act, "for a proposer in shadow mode")?;
        require(is_covered, "for a proposer whose grant lacks that target")?;
        require(
            kinds.all(|kind| grant.changes.contains(&kind)),
            "for a proposer without that kind of change",
        )?;
        require(grant.max_step.is_none_or(|most| step <= most), "by more than its proposer's max_step")?;
        require(grant.only_when.is_none() || has_finding, "without the finding that its proposer needs")?;
        // A run is shorter than an hour.
        require(used <= grant.per_hour as usize, "beyond its proposer's hourly budget")?;
        require(!Signer::OPERATORS.into_iter().any(is_disabled_by), "for a disabled proposer")
    }

    /// Checks a change that restores the state from before a proposal.
    fn check_restore(
        &mut self,
        log: &[SignedRequest],
        request: &SignedRequest,
        (index, target): (usize, &SimulatedTarget),
        now: Seconds,
    ) -> Result<(), &'static str> {
        let hold = self.holds.remove(&index);
        require(hold.is_none_or(|hold| hold.proposal == request.id), "during another proposal's hold")?;
        // A person may have set the proposed state before the agent did.
        let was_applied = self.applied.contains_key(&request.id);
        require(was_applied || target.moved.is_some(), "to undo a proposal that was never applied")?;
        let has_expired = hold.is_some_and(|hold| now + AGREED_TIME_LAG >= hold.applied + hold.lasts);
        let was_ended = hold.is_some() && requests_to_end(log, request.id).next().is_some();
        // No change helps against the only finding that a proposal can name.
        let was_useless =
            self.scenario.grants.get(&request.signer).is_some_and(|grant| grant.only_when.is_some());
        self.count(has_expired, ProposalEvent::RestoredAfterHold);
        self.count(!has_expired && was_ended, ProposalEvent::RestoredOnRequest);
        self.count(!has_expired && !was_ended && was_useless, ProposalEvent::RestoredAsUseless);
        require(has_expired || was_ended || was_useless || !was_applied, "although no hold had ended")
    }
}

impl SignedRequest {
    fn proposed_change(&self) -> Option<&ProposedChange> {
        let OperatorAction::Proposal { action: ProposalAction::Submit(change) } = &self.action else {
            return None;
        };
        Some(change)
    }
}

const fn require(holds: bool, violation: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(violation) }
}

const fn seconds(duration: Millis) -> Seconds {
    duration.as_millis() / 1_000
}

/// Returns the operators' committed requests about proposals and proposers.
fn committed_actions(log: &[SignedRequest]) -> impl Iterator<Item = (&SignedRequest, &ProposalAction)> {
    log.iter().filter(|request| request.signer.is_operator() && request.committed.is_some()).filter_map(
        |request| {
            if let OperatorAction::Proposal { action } = &request.action {
                Some((request, action))
            } else {
                None
            }
        },
    )
}

/// Returns the operators' committed requests to end a proposal's hold.
fn requests_to_end(log: &[SignedRequest], id: Digest) -> impl Iterator<Item = &SignedRequest> {
    committed_actions(log).filter_map(move |(request, action)| {
        matches!(action, ProposalAction::EndHold { proposal, .. } if *proposal == id).then_some(request)
    })
}

/// Returns the committed stops that their operators have not lifted, with their durations.
fn unlifted_stops<'a>(
    log: &'a [SignedRequest],
    lifts: &'a impl Fn(&SignedRequest) -> bool,
) -> impl Iterator<Item = (&'a SignedRequest, Option<Seconds>)> {
    Signer::OPERATORS.into_iter().flat_map(move |operator| {
        let own =
            log.iter().rev().filter(move |request| request.signer == operator && request.committed.is_some());
        own.take_while(|request| !(matches!(request.action, OperatorAction::Resume { .. }) && lifts(request)))
            .filter_map(|request| {
                let OperatorAction::StopWithDetails { lasts, .. } = request.action else { return None };
                Some((request, lasts.map(seconds)))
            })
    })
}

fn must_be_stopped(log: &[SignedRequest], now: Seconds) -> bool {
    unlifted_stops(log, &|_| true)
        .any(|(stop, lasts)| lasts.is_none_or(|duration| now + AGREED_TIME_LAG < stop.signed + duration))
}
