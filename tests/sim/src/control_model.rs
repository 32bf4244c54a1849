//! A reference model of the rules for operator requests and agent receipts, written from their documentation.
//! It checks which requests take effect, which targets are stopped and which receipts are accepted. It also
//! checks that no plan is logged for a stopped target, and that no head lets an agent apply a plan that lacks
//! an approval.
//!
//! The model reads the fold's changes in height order and compares them with its own state. It verifies no
//! signatures. Instead, everything that takes effect must have been submitted by an operator or an agent.
//! Invariant: each height is read once.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    ballots::PolicyVotes,
    requests::{
        OPERATOR_COUNT, agent_key, is_valid_agent_key, operator_key, operator_name, owner_of_operator, target,
    },
    telemetry::{TARGET_NAMES, approvals, owner_name},
};
use quorate_cycle::FoldedBlock;
use quorate_documents::receipt::{ReceiptOutcome, Refusal};
use quorate_documents::{
    head::{Head, Mode},
    plan::{Plan, PlanReason},
    policy::Policy,
    receipt::Receipt,
};
use quorate_knowledge::{
    conduct::{ConductFact, ConductResponse, Motion},
    log::change::{FoldChange, ReceiptOrder, TargetUpdate},
    operator_request::{OperatorAction, OperatorRequest, TargetSelection},
};
use quorate_types::{Digest, Envelope, KeyId, ReplicaIndex, TargetId, UnixMillis};

/// Counts of the operator requests, plans and receipts that were accepted or refused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ControlCounts {
    /// The number of operator requests that took effect.
    pub requests: u64,
    /// The number of operator requests that were refused.
    pub refused_requests: u64,
    /// The number of policy changes that took effect.
    pub policy_changes: u64,
    /// The number of plans that were logged.
    pub plans: u64,
    /// The number of certified plans that were refused.
    pub refused_plans: u64,
    /// The number of receipts that were logged.
    pub receipts: u64,
    /// The number of receipts that were refused.
    pub refused_receipts: u64,
}

impl ControlCounts {
    /// Adds the counts of another run.
    pub const fn add(&mut self, other: Self) {
        let Self {
            requests,
            refused_requests,
            policy_changes,
            plans,
            refused_plans,
            receipts,
            refused_receipts,
        } = other;
        self.policy_changes += policy_changes;
        self.requests += requests;
        self.refused_requests += refused_requests;
        self.plans += plans;
        self.refused_plans += refused_plans;
        self.receipts += receipts;
        self.refused_receipts += refused_receipts;
    }
}

/// A newly logged plan, to be passed to its target's agent.
#[derive(Clone, Debug)]
pub struct NewlyLoggedPlan {
    /// The index of the plan's target in the genesis.
    pub place: usize,
    /// The plan.
    pub plan: Plan,
    /// The SHA-256 digest of the plan's body.
    pub digest: Digest,
}

#[derive(Debug, Default)]
struct TargetModel {
    owner: String,
    /// The operators with an active stop on this target, each with the counter of its newest stop request.
    stopped_by: BTreeMap<KeyId, u64>,
    /// The number of the newest control cycle at the time when the last operator stop on this target was
    /// lifted.
    resumed_cycle: u64,
    /// Whether a plan has failed, or was withdrawn or undone. The owner may then have to resume the target
    /// even though no operator stopped it.
    had_setback: bool,
    /// The newest logged plan's sequence number.
    newest: u64,
    logged: BTreeMap<u64, Digest>,
    bound: BTreeSet<KeyId>,
    /// The approval that the newest plan needs from the target's owner, if any.
    approval: Option<PlanApproval>,
}

/// The approval state of a target's newest plan.
#[derive(Debug)]
struct PlanApproval {
    until: UnixMillis,
    /// The owners whose operators have approved the plan.
    approved_for: BTreeSet<String>,
    answer: ExpectedApproval,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpectedApproval {
    Open,
    Yes,
    No,
}

/// The reference model's state: the expected stops, plans, key bindings and receipts.
#[derive(Debug)]
pub struct ControlModel {
    height: u64,
    now: Option<UnixMillis>,
    cycle: u64,
    counters: BTreeMap<KeyId, u64>,
    /// The counters of logged receipts, by signing key.
    receipts: BTreeMap<KeyId, BTreeSet<u64>>,
    /// The target and body digest of each logged receipt.
    receipt_bodies: BTreeSet<(TargetId, Digest)>,
    targets: BTreeMap<TargetId, TargetModel>,
    /// The signed requests, by body digest and operator. Two operators may sign the same body.
    signed_requests: BTreeMap<(Digest, u8), OperatorRequest>,
    /// The digests of the receipt envelopes that agents signed.
    signed_receipts: BTreeSet<Digest>,
    ballots: PolicyVotes,
    /// The replicas for which a quarantine is proposed.
    proposed: BTreeSet<ReplicaIndex>,
    counts: ControlCounts,
}

impl ControlModel {
    /// Creates the model as it is before the first block, with these policies in force.
    #[must_use]
    pub fn new(policies: Vec<Policy>) -> Self {
        let book = |index| {
            let bound = BTreeSet::from([agent_key(index, 0).public().id()]);
            (target(index), TargetModel { owner: owner_name(index), bound, ..TargetModel::default() })
        };
        Self {
            height: 0,
            now: None,
            cycle: 0,
            counters: BTreeMap::new(),
            receipts: BTreeMap::new(),
            receipt_bodies: BTreeSet::new(),
            targets: (0..TARGET_NAMES.len()).map(book).collect(),
            signed_requests: BTreeMap::new(),
            signed_receipts: BTreeSet::new(),
            ballots: PolicyVotes::new(policies),
            proposed: BTreeSet::new(),
            counts: ControlCounts::default(),
        }
    }

    /// Records that an operator signed a request.
    pub fn record_request(&mut self, by: u8, request: &OperatorRequest) {
        self.signed_requests.insert((Digest::of(&request.to_bytes()), by), request.clone());
    }

    /// Records that an agent signed a receipt.
    pub fn record_receipt(&mut self, envelope: &[u8]) {
        self.signed_receipts.insert(Digest::of(envelope));
    }

    /// Checks and applies the changes of a folded block, unless its height was already read. Returns the
    /// newly logged plans.
    pub fn check_block(&mut self, folded: &FoldedBlock) -> Result<Vec<NewlyLoggedPlan>, String> {
        let height = folded.block.height().number();
        if height != self.height + 1 {
            return Ok(Vec::new());
        }
        self.height = height;
        let mut logged = Vec::new();
        for change in &folded.changes {
            self.count_change(change);
            self.apply_change(change, &mut logged).map_err(|what| format!("height {height}: {what}"))?;
        }
        self.ballots.check_all_reported().map_err(|what| format!("height {height}: {what}"))?;
        Ok(logged)
    }

    /// Returns the last height that was read. The model stops advancing if no replica folds the next height,
    /// which happens when all replicas restart from a later checkpoint.
    #[must_use]
    pub const fn height(&self) -> u64 {
        self.height
    }

    /// Returns the digest of the policies in force.
    #[must_use]
    pub fn policies_digest(&self) -> Digest {
        self.ballots.active_policies_digest()
    }

    /// Returns, for each operator with an active stop, the counter value in that operator's newest stop
    /// request.
    #[must_use]
    pub fn stop_counters(&self) -> BTreeMap<KeyId, u64> {
        let mut stops = BTreeMap::new();
        for (key, counter) in self.targets.values().flat_map(|book| &book.stopped_by) {
            let newest = stops.entry(*key).or_insert(*counter);
            *newest = (*newest).max(*counter);
        }
        stops
    }

    /// Returns the sequence number of a target's newest logged plan, and whether no further plan is required.
    /// No further plan is required if the target is stopped, or if that plan was decided after the target was
    /// last resumed.
    #[must_use]
    pub fn newest_plan_status(&self, target: &TargetId) -> (u64, bool) {
        self.targets.get(target).map_or((0, false), |book| {
            (book.newest, !book.stopped_by.is_empty() || book.newest > book.resumed_cycle)
        })
    }

    /// Returns the SHA-256 digest of each target's newest logged plan.
    #[must_use]
    pub fn newest_plans(&self) -> BTreeMap<TargetId, Digest> {
        let newest = |book: &TargetModel| book.logged.get(&book.newest).copied();
        self.targets.iter().filter_map(|(target, book)| Some((target.clone(), newest(book)?))).collect()
    }

    /// Returns the counts of accepted and refused requests, plans and receipts.
    #[must_use]
    pub const fn counts(&self) -> ControlCounts {
        self.counts
    }

    fn apply_change(&mut self, change: &FoldChange, logged: &mut Vec<NewlyLoggedPlan>) -> Result<(), String> {
        use ConductFact::{ResponseBegan, ResponseEnded};
        use ConductResponse::QuarantineProposed;
        self.record_plan_failure(change);
        match change {
            FoldChange::TimeMoved(now) => {
                let rises = self.now.is_none_or(|before| before < *now);
                self.now = Some(*now);
                if rises { Ok(()) } else { Err(format!("agreed time moved back to {now}")) }
            }
            FoldChange::WindowClosed(closed) => self.advance_cycle_number(closed.cycle.number()),
            FoldChange::Gap { cycle, .. } => self.advance_cycle_number(cycle.number()),
            FoldChange::PlanLogged(certified) => {
                let (plan, digest) = (certified.document().clone(), certified.digest());
                let index = TARGET_NAMES.iter().position(|name| *name == plan.target.as_str());
                self.log_plan(&plan, digest)?;
                logged.extend(index.map(|index| NewlyLoggedPlan { place: index, plan, digest }));
                Ok(())
            }
            FoldChange::OperatorRequestLogged { request, .. } => {
                let (by, request) = self.find_request(request.digest(), &request.operator().name)?;
                match self.expected_verdict(by, &request) {
                    RequestVerdict::Accepted => {}
                    RequestVerdict::NotPermitted if self.may_end_backoff(by, &request.request) => {}
                    refused @ (RequestVerdict::Stale | RequestVerdict::NotPermitted) => {
                        return Err(format!("{request:?} of operator {by} took effect, but is {refused:?}"));
                    }
                }
                self.apply_request(by, &request);
                Ok(())
            }
            // A request without a valid operator signature has no digest.
            FoldChange::OperatorRequestRefused { request: None, .. } => Ok(()),
            FoldChange::OperatorRequestRefused { request: Some((digest, name)), why } => {
                let (by, request) = self.find_request(*digest, name)?;
                match self.expected_verdict(by, &request) {
                    RequestVerdict::Stale => {}
                    RequestVerdict::NotPermitted => {
                        self.counters.insert(operator_key(by).public().id(), request.counter);
                    }
                    RequestVerdict::Accepted => {
                        return Err(format!("{request:?} of operator {by} was refused: {why}"));
                    }
                }
                Ok(())
            }
            FoldChange::PoliciesChanged(change) => self.ballots.check_change(change),
            FoldChange::ReceiptLogged { receipt, envelope, turn } => {
                self.check_receipt(receipt, envelope, *turn)
            }
            FoldChange::HeadDerived(head) => self.check_head(head),
            FoldChange::Conduct(fact) => {
                if let ResponseBegan { replica, response: QuarantineProposed, .. } = **fact {
                    self.proposed.insert(replica);
                } else if let ResponseEnded { replica, response: QuarantineProposed } = **fact {
                    self.proposed.remove(&replica);
                }
                Ok(())
            }
            FoldChange::Found { .. }
            | FoldChange::PlanRefused { .. }
            | FoldChange::ReceiptRefused { .. }
            | FoldChange::EffectSettled { .. }
            | FoldChange::AdviceScored { .. }
            | FoldChange::ReportRefused { .. }
            | FoldChange::EvidenceLogged(_)
            | FoldChange::EvidenceRefused { .. }
            | FoldChange::EpochEnded(_)
            | FoldChange::RootRefused(_)
            | FoldChange::Target { .. }
            | FoldChange::Malformed => Ok(()),
        }
    }

    const fn count_change(&mut self, change: &FoldChange) {
        let counts = &mut self.counts;
        match change {
            FoldChange::OperatorRequestLogged { .. } => counts.requests += 1,
            FoldChange::OperatorRequestRefused { .. } => counts.refused_requests += 1,
            FoldChange::PoliciesChanged(_) => counts.policy_changes += 1,
            FoldChange::PlanLogged(_) => counts.plans += 1,
            FoldChange::PlanRefused { .. } => counts.refused_plans += 1,
            FoldChange::ReceiptLogged { .. } => counts.receipts += 1,
            FoldChange::ReceiptRefused { .. } => counts.refused_receipts += 1,
            FoldChange::TimeMoved(_)
            | FoldChange::WindowClosed(_)
            | FoldChange::Gap { .. }
            | FoldChange::Found { .. }
            | FoldChange::HeadDerived(_)
            | FoldChange::EffectSettled { .. }
            | FoldChange::AdviceScored { .. }
            | FoldChange::ReportRefused { .. }
            | FoldChange::EvidenceLogged(_)
            | FoldChange::EvidenceRefused { .. }
            | FoldChange::EpochEnded(_)
            | FoldChange::RootRefused(_)
            | FoldChange::Target { .. }
            | FoldChange::Conduct(_)
            | FoldChange::Malformed => {}
        }
    }

    fn advance_cycle_number(&mut self, cycle: u64) -> Result<(), String> {
        let before = std::mem::replace(&mut self.cycle, cycle);
        if cycle == before + 1 { Ok(()) } else { Err(format!("control cycle {cycle} after {before}")) }
    }

    /// Checks and records a logged plan. Its target must not be stopped, and the plan must have been decided
    /// after the last resume. Each target's sequence numbers must increase, and each plan must reference the
    /// previous one.
    fn log_plan(&mut self, plan: &Plan, digest: Digest) -> Result<(), String> {
        let seq = plan.seq.number();
        let Some(book) = self.targets.get_mut(&plan.target) else {
            return Err(format!("a plan was logged for {}, which is not a target", plan.target));
        };
        let before = book.logged.get(&book.newest).copied().unwrap_or(Digest::ZERO);
        let what = if !self.ballots.has_active_policy(plan.policy) {
            "by a policy that is not in force"
        } else if !book.stopped_by.is_empty() {
            "while the target is stopped"
        } else if seq <= book.resumed_cycle {
            "though it was decided before the target was resumed"
        } else if seq <= book.newest {
            "after a newer one"
        } else if plan.prev != before {
            "though it does not follow the newest one"
        } else {
            book.newest = seq;
            book.logged.insert(seq, digest);
            let asks = plan.reason != PlanReason::Rollback && plan.target == target(1);
            let until = plan.issued_at.plus(approvals(1).within);
            let question =
                PlanApproval { until, approved_for: BTreeSet::new(), answer: ExpectedApproval::Open };
            book.approval = asks.then_some(question);
            return Ok(());
        };
        Err(format!("plan {seq} of {} was logged {what}", plan.target))
    }

    /// Checks that the head does not let an agent apply a plan that lacks an approval.
    fn check_head(&self, head: &Head) -> Result<(), String> {
        for line in &head.targets {
            let Some(book) = self.targets.get(&line.target) else { continue };
            let Some(question) = &book.approval else { continue };
            let is_approved = question.answer == ExpectedApproval::Yes;
            if line.mode == Mode::Act && !is_approved {
                return Err(format!("head {} lets {} be changed without approval", head.number, line.target));
            }
        }
        Ok(())
    }

    fn find_request(&self, digest: Digest, name: &str) -> Result<(u8, OperatorRequest), String> {
        let by = (0..OPERATOR_COUNT).find(|by| operator_name(*by) == name);
        by.and_then(|by| Some((by, self.signed_requests.get(&(digest, by)).cloned()?)))
            .ok_or_else(|| format!("a request was ordered that {name} did not sign: {digest:?}"))
    }

    /// Returns whether a request should take effect now, or why it should be refused.
    fn expected_verdict(&self, by: u8, signed: &OperatorRequest) -> RequestVerdict {
        let key = operator_key(by).public().id();
        let expired = self.now.is_some_and(|now| now > signed.expires_at);
        if expired || self.counters.get(&key).is_some_and(|last| signed.counter <= *last) {
            return RequestVerdict::Stale;
        }
        let owns = |book: &TargetModel| book.owner == owner_of_operator(by);
        let may = match &signed.request {
            OperatorAction::Stop { .. } => true,
            OperatorAction::Suspend { .. }
            | OperatorAction::Relearn { .. }
            | OperatorAction::StopWithDetails { .. }
            | OperatorAction::Proposal { .. } => {
                unreachable!("this model's operators do not send {signed:?}")
            }
            OperatorAction::Resume { targets, seen } => {
                let lifts = |book: &TargetModel| !book.stops_lifted_by(by, seen).is_empty();
                match targets {
                    TargetSelection::All(_) => self.selected_targets(targets).any(lifts),
                    TargetSelection::These(_) => self.selected_targets(targets).all(lifts),
                }
            }
            OperatorAction::BindAgent { target, ed25519, replaces } => {
                let new = Digest::of(ed25519.as_bytes());
                self.targets.get(target).is_some_and(|book| {
                    let replaceable = replaces.is_none_or(|replaced| book.bound.contains(&replaced));
                    owns(book) && is_valid_agent_key(*ed25519) && !book.bound.contains(&new) && replaceable
                })
            }
            OperatorAction::UnbindAgent { target, keyid } => self
                .targets
                .get(target)
                .is_some_and(|book| owns(book) && book.bound.contains(keyid) && book.bound.len() > 1),
            OperatorAction::ChangeAgents { targets, bind, unbind } => targets.iter().all(|target| {
                self.targets.get(target).is_some_and(|book| {
                    let keeps_one = book.bound.iter().any(|key| Some(*key) != *unbind);
                    owns(book) && bind.map_or(keeps_one, is_valid_agent_key)
                })
            }),
            request @ (OperatorAction::ChangePolicies { .. } | OperatorAction::WithdrawPolicies {}) => {
                self.ballots.allows_request(by, request)
            }
            OperatorAction::Approve { target, plan } => self
                .pending_approval(target, *plan)
                .is_some_and(|question| !question.approved_for.contains(&owner_of_operator(by))),
            OperatorAction::Reject { target, plan } => self.pending_approval(target, *plan).is_some(),
            OperatorAction::Conduct { motion: Motion::Quarantine { replica } } => {
                self.proposed.contains(replica)
            }
            OperatorAction::Conduct { .. } => true,
        };
        if may { RequestVerdict::Accepted } else { RequestVerdict::NotPermitted }
    }

    fn record_plan_failure(&mut self, change: &FoldChange) {
        // The authority model checks the reasons for withdrawals.
        if let FoldChange::Target { target, fact } = change
            && matches!(**fact, TargetUpdate::PlanWithdrawn(_))
            && let Some(question) = self.targets.get_mut(target).and_then(|book| book.approval.as_mut())
            && question.answer == ExpectedApproval::Open
        {
            question.answer = ExpectedApproval::No;
        }
        let failed = ReceiptOutcome::Refused { why: Refusal::TargetFailed };
        let target = if let FoldChange::Target { target, .. } = change {
            Some(target)
        } else if let FoldChange::ReceiptLogged { receipt, .. } = change {
            (receipt.outcome == failed).then_some(&receipt.target)
        } else {
            None
        };
        if let Some(book) = target.and_then(|target| self.targets.get_mut(target)) {
            book.had_setback = true;
        }
    }

    /// FOLD-S10: returns whether this may be an owner's request to resume a target that is in backoff. The
    /// duration of the backoff is not modelled.
    fn may_end_backoff(&self, by: u8, request: &OperatorAction) -> bool {
        let OperatorAction::Resume { targets, seen } = request else { return false };
        let is_permitted = |book: &TargetModel| {
            let may_wait =
                book.had_setback && book.stopped_by.is_empty() && book.owner == owner_of_operator(by);
            may_wait || !book.stops_lifted_by(by, seen).is_empty()
        };
        match targets {
            TargetSelection::All(_) => self.selected_targets(targets).any(is_permitted),
            TargetSelection::These(_) => self.selected_targets(targets).all(is_permitted),
        }
    }

    /// Returns the approval state of this plan, if it is the target's newest plan and still awaits approval.
    fn pending_approval(&self, target: &TargetId, plan: Digest) -> Option<&PlanApproval> {
        let book = self.targets.get(target)?;
        let is_newest = book.logged.get(&book.newest) == Some(&plan);
        let is_open = |question: &&PlanApproval| {
            question.answer == ExpectedApproval::Open && self.now.is_some_and(|now| now <= question.until)
        };
        book.approval.as_ref().filter(is_open).filter(|_| is_newest)
    }

    fn selected_targets<'a>(&'a self, targets: &'a TargetSelection) -> impl Iterator<Item = &'a TargetModel> {
        self.targets.iter().filter(|(target, _)| is_selected(targets, target)).map(|(_, book)| book)
    }

    fn apply_request(&mut self, by: u8, signed: &OperatorRequest) {
        let (key, cycle) = (operator_key(by).public().id(), self.cycle);
        self.counters.insert(key, signed.counter);
        self.ballots.apply_request(by, &signed.request, signed.expires_at, self.now);
        for (target, book) in &mut self.targets {
            match &signed.request {
                OperatorAction::Stop { targets, .. } if is_selected(targets, target) => {
                    book.stopped_by.insert(key, signed.counter);
                    if let Some(question) =
                        book.approval.as_mut().filter(|it| it.answer == ExpectedApproval::Open)
                    {
                        question.answer = ExpectedApproval::No;
                    }
                }
                OperatorAction::Resume { targets, seen } if is_selected(targets, target) => {
                    book.resume(by, seen, cycle);
                    book.had_setback &= book.owner != owner_of_operator(by) || !book.stopped_by.is_empty();
                }
                OperatorAction::BindAgent { target: of, ed25519, replaces } if of == target => {
                    if let Some(replaced) = replaces {
                        book.bound.remove(replaced);
                    }
                    book.bound.insert(Digest::of(ed25519.as_bytes()));
                }
                OperatorAction::UnbindAgent { target: of, keyid } if of == target => {
                    book.bound.remove(keyid);
                }
                OperatorAction::ChangeAgents { targets, bind, unbind } if targets.contains(target) => {
                    book.bound.retain(|key| Some(*key) != *unbind);
                    book.bound.extend(bind.map(|key| Digest::of(key.as_bytes())));
                }
                OperatorAction::Approve { target: of, .. } if of == target => {
                    let owner = owner_of_operator(by);
                    if let Some(question) = &mut book.approval {
                        if owner == book.owner {
                            question.answer = ExpectedApproval::Yes;
                        }
                        question.approved_for.insert(owner);
                    }
                }
                OperatorAction::Reject { target: of, .. } if of == target => {
                    if let Some(question) = &mut book.approval {
                        question.answer = ExpectedApproval::No;
                    }
                }
                OperatorAction::Stop { .. }
                | OperatorAction::StopWithDetails { .. }
                | OperatorAction::Proposal { .. }
                | OperatorAction::Resume { .. }
                | OperatorAction::BindAgent { .. }
                | OperatorAction::UnbindAgent { .. }
                | OperatorAction::ChangeAgents { .. }
                | OperatorAction::Approve { .. }
                | OperatorAction::Reject { .. }
                | OperatorAction::Conduct { .. }
                | OperatorAction::Suspend { .. }
                | OperatorAction::Relearn { .. }
                | OperatorAction::ChangePolicies { .. }
                | OperatorAction::WithdrawPolicies {} => {}
            }
        }
    }

    /// Checks and records a logged receipt. It must be for a logged plan and be signed by an agent key that
    /// is bound to the target. The receipt counters of each key must increase.
    fn check_receipt(
        &mut self,
        receipt: &Receipt,
        envelope: &[u8],
        turn: ReceiptOrder,
    ) -> Result<(), String> {
        let refused = |what: &str| Err(format!("a receipt of {} was logged {what}", receipt.target));
        if !self.signed_receipts.contains(&Digest::of(envelope)) {
            return refused("that no agent signed");
        }
        let Some(book) = self.targets.get(&receipt.target) else { return refused("for an unknown target") };
        let envelope = Envelope::from_json(envelope).map_err(|error| error.to_string())?;
        let Some((key, _)) = envelope.signatures().first() else { return refused("without a signature") };
        if !book.bound.contains(key) {
            return refused("by a key that is not bound");
        }
        if book.logged.get(&receipt.seq.number()) != Some(&receipt.plan) {
            return refused("for a plan that was not logged");
        }
        if !self.receipt_bodies.insert((receipt.target.clone(), Digest::of(&receipt.to_bytes()))) {
            return refused("under two keys");
        }
        let counters = self.receipts.entry(*key).or_default();
        let newest = counters.last().copied().unwrap_or(0);
        let is_new = counters.insert(receipt.counter);
        if !is_new {
            return refused("twice");
        }
        match (turn, newest.saturating_sub(receipt.counter)) {
            (ReceiptOrder::Newest, 0) | (ReceiptOrder::Late, 1..=64) => Ok(()),
            (ReceiptOrder::Newest, _) => refused("as the newest, although a newer one exists"),
            (ReceiptOrder::Late, 0) => refused("as late, although it is the newest"),
            (ReceiptOrder::Late, _) => refused("long after a newer one"),
        }
    }
}

impl TargetModel {
    /// Returns the operators whose stops are lifted when operator `by` resumes the target. An operator lifts
    /// its own stop, or all stops if it acts for the target's owner. `seen` holds each operator's newest stop
    /// counter that `by` has seen, and newer stops remain.
    fn stops_lifted_by(&self, by: u8, seen: &BTreeMap<KeyId, u64>) -> BTreeSet<KeyId> {
        let own = operator_key(by).public().id();
        let may_all = self.owner == owner_of_operator(by);
        let stops = self.stopped_by.iter().filter(|(of, _)| may_all || **of == own);
        stops.filter(|(of, counter)| seen.get(of) >= Some(counter)).map(|(of, _)| *of).collect()
    }

    fn resume(&mut self, by: u8, seen: &BTreeMap<KeyId, u64>, cycle: u64) {
        let was_stopped = !self.stopped_by.is_empty();
        let lifted = self.stops_lifted_by(by, seen);
        self.stopped_by.retain(|of, _| !lifted.contains(of));
        if self.stopped_by.is_empty() && was_stopped {
            self.resumed_cycle = cycle;
        }
    }
}

/// The expected outcome of an operator request.
#[derive(Clone, Copy, Debug)]
enum RequestVerdict {
    /// The request takes effect.
    Accepted,
    /// The request has expired, or its counter did not increase.
    Stale,
    /// The request uses up its counter value, so it cannot be replayed, but has no other effect.
    NotPermitted,
}

fn is_selected(targets: &TargetSelection, target: &TargetId) -> bool {
    match targets {
        TargetSelection::All(_) => true,
        TargetSelection::These(names) => names.contains(target),
    }
}
