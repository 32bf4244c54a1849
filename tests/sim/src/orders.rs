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
    ballots::Ballots,
    requests::{OPERATORS, acts_for, agent_key, is_admissible, operator_key, operator_name, target},
    telemetry::{TARGETS, approvals, owner},
};
use quorate_cycle::Folded;
use quorate_documents::receipt::{Outcome, Refusal};
use quorate_documents::{
    head::{Head, Mode},
    plan::{Plan, Reason},
    policy::Policy,
    receipt::Receipt,
};
use quorate_knowledge::{
    conduct::{Fact, Motion, Response},
    log::change::{Change, Turn},
    operator_request::{OperatorAction, OperatorRequest, Selection},
};
use quorate_types::{Digest, Envelope, KeyId, ReplicaIndex, TargetId, UnixMillis};

/// Counts of the operator requests, plans and receipts that were accepted or refused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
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

impl Counts {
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
pub struct Logged {
    /// The index of the plan's target in the genesis.
    pub place: usize,
    /// The plan.
    pub plan: Plan,
    /// The SHA-256 digest of the plan's body.
    pub digest: Digest,
}

#[derive(Debug, Default)]
struct Book {
    owner: String,
    /// The operators with an active stop on this target, each with the counter of its newest stop request.
    stopped_by: BTreeMap<KeyId, u64>,
    /// The newest control cycle at the time when the last stop was lifted.
    lifted: u64,
    /// Whether a plan has failed, or was withdrawn or undone, so that the owner may have to resume it without a stop.
    had_setback: bool,
    /// The newest logged plan's sequence number.
    newest: u64,
    logged: BTreeMap<u64, Digest>,
    bound: BTreeSet<KeyId>,
    /// The approval that the newest plan needs from the target's owner, if any.
    question: Option<Question>,
}

/// The approval state of a target's newest plan.
#[derive(Debug)]
struct Question {
    until: UnixMillis,
    /// The owners whose operators have approved the plan.
    approved_for: BTreeSet<String>,
    answer: Permission,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Permission {
    Open,
    Yes,
    No,
}

/// The reference model's state: the expected stops, plans, key bindings and receipts.
#[derive(Debug)]
pub struct Orders {
    height: u64,
    now: Option<UnixMillis>,
    cycle: u64,
    counters: BTreeMap<KeyId, u64>,
    /// The counters of logged receipts, by signing key.
    receipts: BTreeMap<KeyId, BTreeSet<u64>>,
    /// The target and body digest of each logged receipt.
    accounts: BTreeSet<(TargetId, Digest)>,
    books: BTreeMap<TargetId, Book>,
    /// The signed requests, by body digest and operator. Two operators may sign the same body.
    asked: BTreeMap<(Digest, u8), OperatorRequest>,
    /// The digests of the receipt envelopes that agents signed.
    answered: BTreeSet<Digest>,
    ballots: Ballots,
    /// The replicas for which a quarantine is proposed.
    proposed: BTreeSet<ReplicaIndex>,
    counts: Counts,
}

impl Orders {
    /// Creates the model as it is before the first block, with these policies in force.
    #[must_use]
    pub fn new(policies: Vec<Policy>) -> Self {
        let book = |place| {
            let bound = BTreeSet::from([agent_key(place, 0).public().id()]);
            (target(place), Book { owner: owner(place), bound, ..Book::default() })
        };
        Self {
            height: 0,
            now: None,
            cycle: 0,
            counters: BTreeMap::new(),
            receipts: BTreeMap::new(),
            accounts: BTreeSet::new(),
            books: (0..TARGETS.len()).map(book).collect(),
            asked: BTreeMap::new(),
            answered: BTreeSet::new(),
            ballots: Ballots::new(policies),
            proposed: BTreeSet::new(),
            counts: Counts::default(),
        }
    }

    /// Records that an operator signed a request.
    pub fn asked(&mut self, by: u8, request: &OperatorRequest) {
        self.asked.insert((Digest::of(&request.to_bytes()), by), request.clone());
    }

    /// Records that an agent signed a receipt.
    pub fn answered(&mut self, envelope: &[u8]) {
        self.answered.insert(Digest::of(envelope));
    }

    /// Checks and applies the changes of a folded block, unless its height was already read. Returns the
    /// newly logged plans.
    ///
    /// # Errors
    /// Returns a description of the rule that was violated.
    pub fn read(&mut self, folded: &Folded) -> Result<Vec<Logged>, String> {
        let height = folded.block.height().number();
        if height != self.height + 1 {
            return Ok(Vec::new());
        }
        self.height = height;
        let mut logged = Vec::new();
        for change in &folded.changes {
            self.count(change);
            self.change(change, &mut logged).map_err(|what| format!("height {height}: {what}"))?;
        }
        self.ballots.settled().map_err(|what| format!("height {height}: {what}"))?;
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
    pub fn policies(&self) -> Digest {
        self.ballots.in_force()
    }

    /// Returns the counter of each operator's newest active stop.
    #[must_use]
    pub fn stops(&self) -> BTreeMap<KeyId, u64> {
        let mut stops = BTreeMap::new();
        for (key, counter) in self.books.values().flat_map(|book| &book.stopped_by) {
            let newest = stops.entry(*key).or_insert(*counter);
            *newest = (*newest).max(*counter);
        }
        stops
    }

    /// Returns the sequence number of a target's newest logged plan, and whether the target is stopped or
    /// that plan was decided after the last resume.
    #[must_use]
    pub fn newest_plan(&self, target: &TargetId) -> (u64, bool) {
        self.books.get(target).map_or((0, false), |book| {
            (book.newest, !book.stopped_by.is_empty() || book.newest > book.lifted)
        })
    }

    /// Returns the SHA-256 digest of each target's newest logged plan.
    #[must_use]
    pub fn newest_plans(&self) -> BTreeMap<TargetId, Digest> {
        let newest = |book: &Book| book.logged.get(&book.newest).copied();
        self.books.iter().filter_map(|(target, book)| Some((target.clone(), newest(book)?))).collect()
    }

    /// Returns the counts of accepted and refused requests, plans and receipts.
    #[must_use]
    pub const fn counts(&self) -> Counts {
        self.counts
    }

    fn change(&mut self, change: &Change, logged: &mut Vec<Logged>) -> Result<(), String> {
        self.note_setback(change);
        match change {
            Change::TimeMoved(now) => {
                let rises = self.now.is_none_or(|before| before < *now);
                self.now = Some(*now);
                if rises { Ok(()) } else { Err(format!("agreed time moved back to {now}")) }
            }
            Change::WindowClosed(closed) => self.enter_cycle(closed.cycle.number()),
            Change::Gap { cycle, .. } => self.enter_cycle(cycle.number()),
            Change::PlanLogged(certified) => {
                let (plan, digest) = (certified.document().clone(), certified.digest());
                let place = TARGETS.iter().position(|name| *name == plan.target.as_str());
                self.log(&plan, digest)?;
                logged.extend(place.map(|place| Logged { place, plan, digest }));
                Ok(())
            }
            Change::OperatorRequestLogged { request, .. } => {
                let (by, request) = self.request(request.digest(), &request.operator().name)?;
                match self.judge(by, &request) {
                    Verdict::Accepted => {}
                    Verdict::NotPermitted if self.may_end_backoff(by, &request.request) => {}
                    refused @ (Verdict::Stale | Verdict::NotPermitted) => {
                        return Err(format!("{request:?} of operator {by} took effect, but is {refused:?}"));
                    }
                }
                self.take(by, &request);
                Ok(())
            }
            // A request without a valid operator signature has no digest.
            Change::OperatorRequestRefused { request: None, .. } => Ok(()),
            Change::OperatorRequestRefused { request: Some((digest, name)), why } => {
                let (by, request) = self.request(*digest, name)?;
                match self.judge(by, &request) {
                    Verdict::Stale => {}
                    Verdict::NotPermitted => {
                        self.counters.insert(operator_key(by).public().id(), request.counter);
                    }
                    Verdict::Accepted => {
                        return Err(format!("{request:?} of operator {by} was refused: {why}"));
                    }
                }
                Ok(())
            }
            Change::PoliciesChanged(change) => self.ballots.told(change),
            Change::ReceiptLogged { receipt, envelope, turn } => self.receipt(receipt, envelope, *turn),
            Change::HeadDerived(head) => self.head(head),
            Change::Conduct(fact) => {
                if let Fact::ResponseBegan { replica, response: Response::QuarantineProposed, .. } = **fact {
                    self.proposed.insert(replica);
                } else if let Fact::ResponseEnded { replica, response: Response::QuarantineProposed } = **fact
                {
                    self.proposed.remove(&replica);
                }
                Ok(())
            }
            Change::Found { .. }
            | Change::PlanRefused { .. }
            | Change::ReceiptRefused { .. }
            | Change::EffectSettled { .. }
            | Change::AdviceScored { .. }
            | Change::ReportRefused { .. }
            | Change::EvidenceLogged(_)
            | Change::EvidenceRefused { .. }
            | Change::EpochEnded(_)
            | Change::RootRefused(_)
            | Change::Target { .. }
            | Change::Malformed => Ok(()),
        }
    }

    const fn count(&mut self, change: &Change) {
        let counts = &mut self.counts;
        match change {
            Change::OperatorRequestLogged { .. } => counts.requests += 1,
            Change::OperatorRequestRefused { .. } => counts.refused_requests += 1,
            Change::PoliciesChanged(_) => counts.policy_changes += 1,
            Change::PlanLogged(_) => counts.plans += 1,
            Change::PlanRefused { .. } => counts.refused_plans += 1,
            Change::ReceiptLogged { .. } => counts.receipts += 1,
            Change::ReceiptRefused { .. } => counts.refused_receipts += 1,
            Change::TimeMoved(_)
            | Change::WindowClosed(_)
            | Change::Gap { .. }
            | Change::Found { .. }
            | Change::HeadDerived(_)
            | Change::EffectSettled { .. }
            | Change::AdviceScored { .. }
            | Change::ReportRefused { .. }
            | Change::EvidenceLogged(_)
            | Change::EvidenceRefused { .. }
            | Change::EpochEnded(_)
            | Change::RootRefused(_)
            | Change::Target { .. }
            | Change::Conduct(_)
            | Change::Malformed => {}
        }
    }

    fn enter_cycle(&mut self, cycle: u64) -> Result<(), String> {
        let before = std::mem::replace(&mut self.cycle, cycle);
        if cycle == before + 1 { Ok(()) } else { Err(format!("control cycle {cycle} after {before}")) }
    }

    /// Checks and records a logged plan. Its target must not be stopped, and the plan must have been decided
    /// after the last resume. Each target's sequence numbers must increase, and each plan must reference the
    /// previous one.
    fn log(&mut self, plan: &Plan, digest: Digest) -> Result<(), String> {
        let seq = plan.seq.number();
        let Some(book) = self.books.get_mut(&plan.target) else {
            return Err(format!("a plan was logged for {}, which is not a target", plan.target));
        };
        let before = book.logged.get(&book.newest).copied().unwrap_or(Digest::ZERO);
        let what = if !self.ballots.has(plan.policy) {
            "by a policy that is not in force"
        } else if !book.stopped_by.is_empty() {
            "while the target is stopped"
        } else if seq <= book.lifted {
            "though it was decided before the target was resumed"
        } else if seq <= book.newest {
            "after a newer one"
        } else if plan.prev != before {
            "though it does not follow the newest one"
        } else {
            book.newest = seq;
            book.logged.insert(seq, digest);
            let asks = plan.reason != Reason::Rollback && plan.target == target(1);
            let until = plan.issued_at.plus(approvals(1).within);
            let question = Question { until, approved_for: BTreeSet::new(), answer: Permission::Open };
            book.question = asks.then_some(question);
            return Ok(());
        };
        Err(format!("plan {seq} of {} was logged {what}", plan.target))
    }

    /// Checks that the head does not let an agent apply a plan that lacks an approval.
    fn head(&self, head: &Head) -> Result<(), String> {
        for line in &head.targets {
            let Some(book) = self.books.get(&line.target) else { continue };
            let Some(question) = &book.question else { continue };
            let is_approved = question.answer == Permission::Yes;
            if line.mode == Mode::Act && !is_approved {
                return Err(format!("head {} lets {} be changed without approval", head.number, line.target));
            }
        }
        Ok(())
    }

    fn request(&self, digest: Digest, name: &str) -> Result<(u8, OperatorRequest), String> {
        let by = (0..OPERATORS).find(|by| operator_name(*by) == name);
        by.and_then(|by| Some((by, self.asked.get(&(digest, by)).cloned()?)))
            .ok_or_else(|| format!("a request was ordered that {name} did not sign: {digest:?}"))
    }

    /// Returns whether a request should take effect now, or why it should be refused.
    fn judge(&self, by: u8, signed: &OperatorRequest) -> Verdict {
        let key = operator_key(by).public().id();
        let expired = self.now.is_some_and(|now| now > signed.expires_at);
        if expired || self.counters.get(&key).is_some_and(|last| signed.counter <= *last) {
            return Verdict::Stale;
        }
        let owns = |book: &Book| book.owner == acts_for(by);
        let may = match &signed.request {
            OperatorAction::Stop { .. } => true,
            OperatorAction::Resume { targets, seen } => {
                let lifts = |book: &Book| !book.lifted_by(by, seen).is_empty();
                match targets {
                    Selection::All(_) => self.selected(targets).any(lifts),
                    Selection::These(_) => self.selected(targets).all(lifts),
                }
            }
            OperatorAction::BindAgent { target, ed25519, replaces } => {
                let new = Digest::of(ed25519.as_bytes());
                self.books.get(target).is_some_and(|book| {
                    let replaceable = replaces.is_none_or(|replaced| book.bound.contains(&replaced));
                    owns(book) && is_admissible(*ed25519) && !book.bound.contains(&new) && replaceable
                })
            }
            OperatorAction::UnbindAgent { target, keyid } => self
                .books
                .get(target)
                .is_some_and(|book| owns(book) && book.bound.contains(keyid) && book.bound.len() > 1),
            OperatorAction::ChangeAgents { targets, bind, unbind } => targets.iter().all(|target| {
                self.books.get(target).is_some_and(|book| {
                    let keeps_one = book.bound.iter().any(|key| Some(*key) != *unbind);
                    owns(book) && bind.map_or(keeps_one, is_admissible)
                })
            }),
            request @ (OperatorAction::ChangePolicies { .. } | OperatorAction::WithdrawPolicies {}) => {
                self.ballots.may(by, request)
            }
            OperatorAction::Approve { target, plan } => self
                .open_question(target, *plan)
                .is_some_and(|question| !question.approved_for.contains(&acts_for(by))),
            OperatorAction::Reject { target, plan } => self.open_question(target, *plan).is_some(),
            OperatorAction::Conduct { motion: Motion::Quarantine { replica } } => {
                self.proposed.contains(replica)
            }
            OperatorAction::Conduct { .. } => true,
        };
        if may { Verdict::Accepted } else { Verdict::NotPermitted }
    }

    fn note_setback(&mut self, change: &Change) {
        let failed = Outcome::Refused { why: Refusal::TargetFailed };
        let target = if let Change::Target { target, .. } = change {
            Some(target)
        } else if let Change::ReceiptLogged { receipt, .. } = change {
            (receipt.outcome == failed).then_some(&receipt.target)
        } else {
            None
        };
        if let Some(book) = target.and_then(|target| self.books.get_mut(target)) {
            book.had_setback = true;
        }
    }

    /// FOLD-S10: returns whether this may be an owner's request to resume a target that is in backoff. The
    /// duration of the backoff is not modelled.
    fn may_end_backoff(&self, by: u8, request: &OperatorAction) -> bool {
        let OperatorAction::Resume { targets, seen } = request else { return false };
        let is_permitted = |book: &Book| {
            let may_wait = book.had_setback && book.stopped_by.is_empty() && book.owner == acts_for(by);
            may_wait || !book.lifted_by(by, seen).is_empty()
        };
        match targets {
            Selection::All(_) => self.selected(targets).any(is_permitted),
            Selection::These(_) => self.selected(targets).all(is_permitted),
        }
    }

    /// Returns the approval state of this plan, if it is the target's newest plan and still awaits approval.
    fn open_question(&self, target: &TargetId, plan: Digest) -> Option<&Question> {
        let book = self.books.get(target)?;
        let is_newest = book.logged.get(&book.newest) == Some(&plan);
        let is_open = |question: &&Question| {
            question.answer == Permission::Open && self.now.is_some_and(|now| now <= question.until)
        };
        book.question.as_ref().filter(is_open).filter(|_| is_newest)
    }

    fn selected<'a>(&'a self, targets: &'a Selection) -> impl Iterator<Item = &'a Book> {
        self.books.iter().filter(|(target, _)| names(targets, target)).map(|(_, book)| book)
    }

    fn take(&mut self, by: u8, signed: &OperatorRequest) {
        let (key, cycle) = (operator_key(by).public().id(), self.cycle);
        self.counters.insert(key, signed.counter);
        self.ballots.take(by, &signed.request, signed.expires_at, self.now);
        for (target, book) in &mut self.books {
            match &signed.request {
                OperatorAction::Stop { targets, .. } if names(targets, target) => {
                    book.stopped_by.insert(key, signed.counter);
                    if let Some(question) = book.question.as_mut().filter(|it| it.answer == Permission::Open)
                    {
                        question.answer = Permission::No;
                    }
                }
                OperatorAction::Resume { targets, seen } if names(targets, target) => {
                    book.resume(by, seen, cycle);
                    book.had_setback &= book.owner != acts_for(by) || !book.stopped_by.is_empty();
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
                    let owner = acts_for(by);
                    if let Some(question) = &mut book.question {
                        if owner == book.owner {
                            question.answer = Permission::Yes;
                        }
                        question.approved_for.insert(owner);
                    }
                }
                OperatorAction::Reject { target: of, .. } if of == target => {
                    if let Some(question) = &mut book.question {
                        question.answer = Permission::No;
                    }
                }
                OperatorAction::Stop { .. }
                | OperatorAction::Resume { .. }
                | OperatorAction::BindAgent { .. }
                | OperatorAction::UnbindAgent { .. }
                | OperatorAction::ChangeAgents { .. }
                | OperatorAction::Approve { .. }
                | OperatorAction::Reject { .. }
                | OperatorAction::Conduct { .. }
                | OperatorAction::ChangePolicies { .. }
                | OperatorAction::WithdrawPolicies {} => {}
            }
        }
    }

    /// Checks and records a logged receipt. It must be for a logged plan and signed by a bound key, and each
    /// key's counters must increase.
    fn receipt(&mut self, receipt: &Receipt, envelope: &[u8], turn: Turn) -> Result<(), String> {
        let refused = |what: &str| Err(format!("a receipt of {} was logged {what}", receipt.target));
        if !self.answered.contains(&Digest::of(envelope)) {
            return refused("that no agent signed");
        }
        let Some(book) = self.books.get(&receipt.target) else { return refused("for an unknown target") };
        let envelope = Envelope::from_json(envelope).map_err(|error| error.to_string())?;
        let Some((key, _)) = envelope.signatures().first() else { return refused("without a signature") };
        if !book.bound.contains(key) {
            return refused("by a key that is not bound");
        }
        if book.logged.get(&receipt.seq.number()) != Some(&receipt.plan) {
            return refused("for a plan that was not logged");
        }
        if !self.accounts.insert((receipt.target.clone(), Digest::of(&receipt.to_bytes()))) {
            return refused("under two keys");
        }
        let counters = self.receipts.entry(*key).or_default();
        let newest = counters.last().copied().unwrap_or(0);
        let is_new = counters.insert(receipt.counter);
        if !is_new {
            return refused("twice");
        }
        match (turn, newest.saturating_sub(receipt.counter)) {
            (Turn::Newest, 0) | (Turn::Late, 1..=64) => Ok(()),
            (Turn::Newest, _) => refused("as the newest, although a newer one exists"),
            (Turn::Late, 0) => refused("as late, although it is the newest"),
            (Turn::Late, _) => refused("long after a newer one"),
        }
    }
}

impl Book {
    /// Returns the operators whose stops are lifted when operator `by` resumes the target. An operator lifts
    /// its own stop, or all stops if it acts for the owner. Stops newer than those in `seen` remain.
    fn lifted_by(&self, by: u8, seen: &BTreeMap<KeyId, u64>) -> BTreeSet<KeyId> {
        let own = operator_key(by).public().id();
        let may_all = self.owner == acts_for(by);
        let stops = self.stopped_by.iter().filter(|(of, _)| may_all || **of == own);
        stops.filter(|(of, counter)| seen.get(of) >= Some(counter)).map(|(of, _)| *of).collect()
    }

    fn resume(&mut self, by: u8, seen: &BTreeMap<KeyId, u64>, cycle: u64) {
        let was_stopped = !self.stopped_by.is_empty();
        let lifted = self.lifted_by(by, seen);
        self.stopped_by.retain(|of, _| !lifted.contains(of));
        if self.stopped_by.is_empty() && was_stopped {
            self.lifted = cycle;
        }
    }
}

/// The expected outcome of an operator request.
#[derive(Clone, Copy, Debug)]
enum Verdict {
    /// The request takes effect.
    Accepted,
    /// The request has expired, or its counter did not increase.
    Stale,
    /// The request consumes its counter but has no other effect.
    NotPermitted,
}

fn names(targets: &Selection, target: &TargetId) -> bool {
    match targets {
        Selection::All(_) => true,
        Selection::These(names) => names.contains(target),
    }
}
