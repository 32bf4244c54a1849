//! The reference model: what spec/agents.md, spec/policies.md and docs/fleets.md promise. It uses no
//! production code or type.
//!
//! The model does not plan. It is told what was requested, logged and applied, and states what must be allowed or
//! refused. Where the docs leave an answer open, it returns `None`.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    membership::Membership,
    script::{Configuration, Person, Scope, Setting, Target},
};

pub(super) const PLANS_PER_HOUR: u32 = 4;
pub(super) const APPROVE_WITHIN: u64 = 60;
pub(super) const VERIFY_WITHIN: u64 = 30;
pub(super) const HOLD: u64 = 120;
pub(super) const REQUEST_LIFETIME: u64 = 300;
/// The number of windows in which a due rollback must be logged. An expired one is repeated after three.
const WINDOWS_TO_UNDO: u32 = 6;

/// The seconds after which a plan without a receipt ends with its symptom.
const RECEIPT_GRACE_PERIOD: u64 = 60;

/// A pool's size, or one of the two states of a switch.
pub(super) type State = u32;
pub(super) const RUNNING: State = 0;
pub(super) const PAUSED: State = 1;

pub(super) type ProposalId = [u8; 32];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Author {
    Grow,
    Pause,
    /// The policy that resumes a DAG once it stops failing.
    Heal,
    Proposal(ProposalId),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) seq: u64,
    pub(super) author: Author,
    pub(super) from: State,
    pub(super) to: State,
    pub(super) is_rollback: bool,
    pub(super) issued_at: u64,
    pub(super) expires_at: u64,
}

#[derive(Clone, Debug)]
pub(super) enum Request {
    Stop { target: Target, until: Option<u64> },
    Resume(Target),
    ApprovePlan(Target, u64),
    RejectPlan(Target, u64),
    Propose { target: Target, id: ProposalId, from: State, to: State, holds: bool },
    ApproveProposal(Target, ProposalId),
    RejectProposal(Target),
    Release(Target),
    Suspend,
    Disable,
    Enable,
    Configure(Configuration),
}

/// What an agent did with a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Applied,
    FoundDone,
    Refused,
    RolledBack,
}

#[derive(Debug)]
pub(super) enum Event {
    /// A window closed at this second.
    Window(u64),
    Time(u64),
    /// A confirmed window that closed at this second shows that the policy's gauge has cleared.
    Cleared(Author, u64),
    Decided {
        by: Person,
        request: Request,
        signed_at: u64,
        decided_at: u64,
        is_accepted: bool,
    },
    Logged(Target, Plan),
    Withdrawn(Target),
    JudgedWorse(Target),
    HeldByBudget(Target),
    Answered(Target, u64, Answer),
    ChangedByHand(Target, State),
    ScopeChanged(Person, Scope),
    /// The agent's list shows whether the engine has the second DAG.
    Listed {
        exists: bool,
    },
    /// The second DAG has joined its pattern, or was retired.
    MembersChanged,
}

#[derive(Clone, Debug)]
struct Logged {
    plan: Plan,
    needs_approval: bool,
    approver: Option<Person>,
    is_withdrawn: bool,
    answer: Option<Answer>,
}

impl Logged {
    const fn is_approved(&self) -> bool {
        !self.needs_approval || self.approver.is_some()
    }

    const fn rolls_back_when_stale(&self) -> bool {
        matches!(self.plan.author, Author::Grow | Author::Pause) && !self.plan.is_rollback
    }
}

#[derive(Clone, Debug)]
struct Proposal {
    author: Person,
    approvers: BTreeSet<Person>,
    holds: bool,
}

/// A change that the cluster must undo from a given time on.
#[derive(Clone, Copy, Debug)]
struct DueUndo {
    plan: Plan,
    at: u64,
    windows_waited: u32,
}

#[derive(Clone, Debug, Default)]
struct TargetModel {
    /// The plan that the agent handled last, and the later ones.
    plans: Vec<Logged>,
    unanswered_since: Option<u64>,
    /// The times of the plans that were applied, other than rollbacks.
    applied_at: Vec<u64>,
    /// The number of times that the target has changed, or was found changed.
    changes: u32,
    undo: Option<DueUndo>,
}

#[derive(Debug, Default)]
pub(super) struct Model {
    now: u64,
    pub(super) configuration: Configuration,
    scopes: BTreeMap<Person, Scope>,
    suspended: BTreeSet<Person>,
    disabled_by: BTreeSet<Person>,
    /// The end of each stop.
    stops: BTreeMap<(Target, Person), Option<u64>>,
    paused_by_person: BTreeSet<Target>,
    /// The targets whose last pause was not a person's. Rolling back their resume restores that pause.
    last_paused_by_loop: BTreeSet<Target>,
    proposals: BTreeMap<ProposalId, Proposal>,
    targets: BTreeMap<Target, TargetModel>,
    membership: Membership,
    /// The changes of the second DAG before its pattern was removed, which may still use its budget (FOLD-M7).
    changes_of_former_member: u32,
}

type Check = Result<(), String>;

fn require(holds: bool, what: &str) -> Check {
    if holds { Ok(()) } else { Err(what.to_owned()) }
}

impl Model {
    pub(super) fn new() -> Self {
        Self { scopes: [(Person::Pager, Scope::StopOnly)].into(), ..Self::default() }
    }

    pub(super) fn is_present(&self, target: Target) -> bool {
        self.configuration.targets.contains(&target) || target == Target::DagB && self.membership.is_member
    }

    /// Returns whether the target's agent may apply its newest plan.
    pub(super) fn may_apply(&self, target: Target) -> bool {
        self.newest(target).is_some_and(|newest| {
            self.is_valid(newest)
                && newest.is_approved()
                && matches!(newest.answer, None | Some(Answer::RolledBack))
        })
    }

    /// Returns whether the target's agent, which finds it in `state`, rolls back when its heads are stale.
    pub(super) fn may_undo(&self, target: Target, state: State) -> Option<bool> {
        if self.is_stopped(target) || !self.is_present(target) {
            return Some(false);
        }
        // The agent of a target that was added again may remember a plan that the cluster has forgotten.
        let plans = &self.targets.get(&target)?.plans;
        let handled = plans.first().filter(|first| first.answer.is_some())?;
        let is_in_force = handled.answer == Some(Answer::Applied)
            || handled.answer == Some(Answer::FoundDone) && target == Target::Pool;
        if !is_in_force || !handled.rolls_back_when_stale() || state != handled.plan.to {
            return Some(false);
        }
        let is_allowed = self.has_way_back(target, &handled.plan);
        // A head has one mode for all plans that the agent may have applied.
        let is_overruled = if is_allowed {
            plans.iter().any(|later| {
                later.rolls_back_when_stale()
                    && later.is_approved()
                    && !self.has_way_back(target, &later.plan)
            })
        } else {
            self.may_apply(target)
                || plans.len() > 1 && plans.last().is_some_and(|newest| newest.answer.is_some())
        };
        (!is_overruled).then_some(is_allowed)
    }

    /// Returns the plans that are their target's newest and have no receipt, each with whether it is valid.
    pub(super) fn outstanding_plans(&self) -> impl Iterator<Item = ((Target, u64), bool)> {
        self.targets.keys().filter_map(|target| {
            let newest = self.newest(*target).filter(|newest| newest.answer.is_none())?;
            Some(((*target, newest.plan.seq), self.is_valid(newest)))
        })
    }

    /// Checks an event against the promises, and records it.
    pub(super) fn observe(&mut self, event: &Event) -> Check {
        match event {
            Event::Time(now) => self.now = *now,
            Event::Cleared(author, now) => {
                for newest in self.targets.values_mut().filter_map(|model| model.plans.last_mut()) {
                    let is_overdue =
                        newest.answer.is_none() && *now >= newest.plan.issued_at + RECEIPT_GRACE_PERIOD;
                    let is_own = newest.plan.author == *author && !newest.plan.is_rollback;
                    newest.is_withdrawn |= is_own && (is_overdue || !newest.is_approved());
                }
            }
            Event::Window(now) => {
                self.stops.retain(|_, until| until.is_none_or(|until| until > *now));
                self.check_due_undos()?;
                let may_be_held = self.targets.get(&Target::DagB).is_some_and(|model| {
                    model.plans.iter().any(|logged| matches!(logged.plan.author, Author::Proposal(_)))
                });
                self.membership.check_progress(self.now, may_be_held)?;
            }
            Event::Decided { by, request, signed_at, decided_at, is_accepted } => {
                let is_expired = *decided_at > signed_at + REQUEST_LIFETIME;
                let expected = if is_expired { Some(false) } else { self.is_accepted(*by, request) };
                require(
                    expected.is_none_or(|expected| expected == *is_accepted),
                    "the request has the wrong outcome",
                )?;
                if *is_accepted {
                    self.record_request(*by, request);
                }
            }
            Event::Logged(target, plan) => self.log_plan(*target, *plan)?,
            Event::Withdrawn(target) => self.withdraw(*target)?,
            Event::JudgedWorse(target) => {
                let plan = self.newest(*target).map(|newest| newest.plan);
                let is_due = |plan: &Plan| {
                    plan.author == Author::Grow
                        && !plan.is_rollback
                        && self.configuration.has(Setting::GrowRollsBackIfWorse)
                };
                let undo = plan.filter(is_due).map(|plan| DueUndo { plan, at: self.now, windows_waited: 0 });
                if undo.is_some() {
                    self.target(*target).undo = undo;
                }
            }
            Event::HeldByBudget(target) => {
                let earlier = if *target == Target::DagB { self.changes_of_former_member } else { 0 };
                require(
                    earlier + self.target(*target).changes >= PLANS_PER_HOUR,
                    "plans that changed nothing have used the budget",
                )?;
            }
            Event::Answered(target, seq, answer) => self.record_answer(*target, *seq, *answer),
            Event::ChangedByHand(target, state) => {
                if let Some(newest) = self.target(*target).plans.last_mut() {
                    newest.is_withdrawn |= newest.answer.is_some();
                }
                self.record_change(*target, *state, true);
            }
            Event::Listed { exists } => {
                let has_row = self.configuration.targets.contains(&Target::DagB);
                self.membership.record_list(self.now, *exists && !has_row);
            }
            Event::MembersChanged => self.change_members()?,
            Event::ScopeChanged(person, scope) => drop(self.scopes.insert(*person, *scope)),
        }
        self.withdraw_forbidden_plans();
        Ok(())
    }

    fn target(&mut self, target: Target) -> &mut TargetModel {
        self.targets.entry(target).or_default()
    }

    fn newest(&self, target: Target) -> Option<&Logged> {
        self.targets.get(&target)?.plans.last()
    }

    const fn is_valid(&self, logged: &Logged) -> bool {
        !logged.is_withdrawn && self.now <= logged.plan.expires_at
    }

    fn is_stopped(&self, target: Target) -> bool {
        self.stops.keys().any(|(stopped, _)| *stopped == target)
    }

    fn is_in_shadow(&self, target: Target, author: Author) -> bool {
        let has = |setting| self.configuration.has(setting);
        target == Target::Pool && has(Setting::PoolInShadow)
            || target == Target::DagA && has(Setting::DagAInShadow)
            || author == Author::Grow && has(Setting::GrowInShadow)
            || author == Author::Pause && has(Setting::PauseInShadow)
    }

    fn is_frozen(&self) -> bool {
        self.configuration.frozen_from.is_some_and(|from| self.now >= from)
    }

    fn allows_step(&self, target: Target, from: State, to: State) -> bool {
        let limits = self.configuration.limits;
        target != Target::Pool || limits.min <= to && to <= limits.max && from.abs_diff(to) <= limits.step
    }

    fn has_way_back(&self, target: Target, plan: &Plan) -> bool {
        !self.is_in_shadow(target, plan.author) && self.allows_step(target, plan.to, plan.from)
    }

    fn covers(&self, person: Person, target: Target) -> bool {
        match self.scopes.get(&person) {
            Some(Scope::Dags) => target != Target::Pool,
            Some(Scope::Pool) => target == Target::Pool,
            Some(Scope::Unlimited | Scope::StopOnly) | None => true,
        }
    }

    fn may_do_more_than_stop(&self, person: Person) -> bool {
        !self.suspended.contains(&person) && self.scopes.get(&person) != Some(&Scope::StopOnly)
    }

    fn may_decide(&self, person: Person, target: Target) -> bool {
        self.may_do_more_than_stop(person) && self.covers(person, target)
    }

    fn bot_targets(&self) -> Vec<Target> {
        let is_granted =
            |target: &Target| *target != Target::Pool || !self.configuration.has(Setting::BotOnlyForDags);
        [Target::Pool, Target::DagA, Target::DagB]
            .into_iter()
            .filter(|target| self.is_present(*target))
            .filter(is_granted)
            .collect()
    }

    fn may_propose(&self, person: Person, target: Target) -> bool {
        if person == Person::Bot {
            self.disabled_by.is_empty() && self.bot_targets().contains(&target)
        } else {
            self.may_decide(person, target)
        }
    }

    fn covers_a_bot_target(&self, person: Person) -> bool {
        self.bot_targets().into_iter().any(|target| self.covers(person, target))
    }

    fn may_enable(&self, person: Person, disabler: Person) -> bool {
        let can_enable_again =
            |person| self.may_do_more_than_stop(person) && self.covers_a_bot_target(person);
        let may_take_over =
            person != Person::Bea && self.bot_targets().into_iter().all(|target| self.covers(person, target));
        can_enable_again(person) && (person == disabler || may_take_over && !can_enable_again(disabler))
    }

    fn liftable_stops(&self, person: Person, target: Target) -> Vec<(Target, Person)> {
        let stops = self.stops.keys().copied();
        stops.filter(|(stopped, by)| *stopped == target && (person != Person::Bea || *by == person)).collect()
    }

    fn is_accepted(&self, by: Person, request: &Request) -> Option<bool> {
        let is_active = !self.suspended.contains(&by);
        // Cooldowns, holds and the state of a proposal may refuse what the signer's rights allow.
        let at_most = |is_allowed: bool| (!is_allowed).then_some(false);
        match request {
            Request::Stop { target, .. } => {
                Some(is_active && self.covers(by, *target) && self.is_present(*target))
            }
            // A resume also ends a backoff.
            Request::Resume(target) if !self.is_stopped(*target) => at_most(self.may_decide(by, *target)),
            Request::Resume(target) => {
                Some(self.may_decide(by, *target) && !self.liftable_stops(by, *target).is_empty())
            }
            Request::ApprovePlan(target, seq) | Request::RejectPlan(target, seq) => {
                let waits = self.newest(*target).is_some_and(|newest| {
                    newest.plan.seq == *seq
                        && self.is_valid(newest)
                        && !newest.is_approved()
                        && self.now <= newest.plan.issued_at + APPROVE_WITHIN
                });
                Some(waits && self.may_decide(by, *target))
            }
            Request::Propose { target, from, to, .. } => at_most(
                self.may_propose(by, *target)
                    && !self.is_stopped(*target)
                    && !self.is_frozen()
                    && self.allows_step(*target, *from, *to),
            ),
            Request::ApproveProposal(target, id) => at_most(
                self.may_decide(by, *target)
                    && self.proposals.get(id).is_some_and(|proposal| proposal.author != by),
            ),
            Request::RejectProposal(target) => at_most(self.may_decide(by, *target)),
            Request::Release(target) => at_most(is_active && self.covers(by, *target)),
            Request::Suspend => Some(is_active),
            Request::Disable => Some(is_active && self.covers_a_bot_target(by)),
            Request::Enable => Some(self.disabled_by.iter().any(|disabler| self.may_enable(by, *disabler))),
            Request::Configure(_) => Some(true),
        }
    }

    fn record_request(&mut self, by: Person, request: &Request) {
        match request {
            Request::Stop { target, until } => {
                let end = self.stops.entry((*target, by)).or_insert(*until);
                *end = end.zip(*until).map(|(old, new)| old.max(new));
            }
            Request::Resume(target) => {
                for stop in self.liftable_stops(by, *target) {
                    self.stops.remove(&stop);
                }
                self.target(*target).undo.take_if(|undo| undo.plan.author == Author::Grow);
            }
            Request::ApprovePlan(target, _) => {
                self.target(*target)
                    .plans
                    .last_mut()
                    .into_iter()
                    .for_each(|newest| newest.approver = Some(by));
            }
            Request::RejectPlan(target, _) => {
                self.target(*target)
                    .plans
                    .last_mut()
                    .into_iter()
                    .for_each(|newest| newest.is_withdrawn = true);
            }
            Request::Propose { id, holds, .. } => {
                self.proposals
                    .insert(*id, Proposal { author: by, approvers: BTreeSet::new(), holds: *holds });
            }
            Request::ApproveProposal(_, id) => {
                self.proposals.entry(*id).and_modify(|proposal| proposal.approvers.extend([by]));
            }
            Request::RejectProposal(_) => {}
            Request::Release(target) => self.target(*target).undo.iter_mut().for_each(|undo| undo.at = 0),
            Request::Suspend => self.suspended.extend([by]),
            Request::Disable => self.disabled_by.extend([by]),
            Request::Enable => {
                let kept =
                    self.disabled_by.iter().copied().filter(|disabler| !self.may_enable(by, *disabler));
                self.disabled_by = kept.collect();
            }
            Request::Configure(new) => self.configure(new),
        }
    }

    fn change_members(&mut self) -> Check {
        self.membership.check_change(self.now)?;
        if self.membership.is_member {
            return Ok(());
        }
        let now = self.now;
        // A retired member has no plan, but its stops and its used budget stay.
        let retired = self.target(Target::DagB);
        require(
            retired.undo.take().is_none_or(|undo| undo.at <= now),
            "a member was retired while a proposal held it",
        )?;
        retired.plans.clear();
        retired.unanswered_since = None;
        Ok(())
    }

    fn configure(&mut self, new: &Configuration) {
        let was_present = self.is_present(Target::DagB);
        self.membership.configure(new.has_pattern && !new.targets.contains(&Target::DagB), was_present);
        let old = std::mem::replace(&mut self.configuration, new.clone());
        let has_changed = |author| {
            let settings: &[Setting] = match author {
                Author::Grow => {
                    &[Setting::GrowInShadow, Setting::GrowNeedsApproval, Setting::GrowRollsBackIfWorse]
                }
                Author::Pause => &[Setting::PauseInShadow],
                Author::Heal | Author::Proposal(_) => &[],
            };
            settings.iter().any(|setting| old.has(*setting) != new.has(*setting))
        };
        if old.has_pattern && !new.has_pattern {
            self.changes_of_former_member += self.targets.get(&Target::DagB).map_or(0, |model| model.changes);
        }
        self.targets
            .retain(|target, _| new.targets.contains(target) || new.has_pattern && *target == Target::DagB);
        for target in self.targets.values_mut() {
            target.plans.iter_mut().for_each(|logged| logged.is_withdrawn |= has_changed(logged.plan.author));
            target.undo.take_if(|undo| has_changed(undo.plan.author));
        }
    }

    /// Returns why the plan must not be applied from now on, if that is so.
    fn objection(&self, target: Target, logged: &Logged) -> Option<&'static str> {
        let plan = &logged.plan;
        let proposal = match plan.author {
            Author::Proposal(id) if !plan.is_rollback => self.proposals.get(&id),
            Author::Proposal(_) | Author::Grow | Author::Pause | Author::Heal => None,
        };
        let has_lost_right = proposal.is_some_and(|proposal| {
            !self.may_propose(proposal.author, target)
                || proposal.author == Person::Bot && self.configuration.has(Setting::BotInShadow)
        });
        let mut approvers =
            proposal.into_iter().flat_map(|proposal| &proposal.approvers).chain(&logged.approver);
        let is_by_policy = !plan.is_rollback && !matches!(plan.author, Author::Proposal(_));
        let objections = [
            (self.is_stopped(target), "its target is stopped"),
            (self.is_in_shadow(target, plan.author), "shadow mode"),
            (!self.allows_step(target, plan.from, plan.to), "the limits"),
            (
                !plan.is_rollback && !self.allows_step(target, plan.to, plan.from),
                "the limits of its way back",
            ),
            (!plan.is_rollback && self.is_frozen(), "a freeze"),
            (proposal.is_some_and(|proposal| self.lacks_approval(proposal)), "a missing approval"),
            (is_by_policy && target == Target::DagB && self.membership.is_leaving(), "its object being gone"),
            (has_lost_right, "its author's rights"),
            (approvers.any(|approver| !self.may_decide(*approver, target)), "its approver's rights"),
        ];
        objections.into_iter().find_map(|(applies, why)| applies.then_some(why))
    }

    fn lacks_approval(&self, proposal: &Proposal) -> bool {
        proposal.approvers.is_empty()
            && (proposal.author != Person::Bot || self.configuration.has(Setting::BotNeedsApproval))
    }

    fn withdraw_forbidden_plans(&mut self) {
        for target in Vec::from_iter(self.targets.keys().copied()) {
            let is_forbidden =
                self.newest(target).is_some_and(|newest| self.objection(target, newest).is_some());
            let lacks_way_back =
                self.targets[&target].undo.is_some_and(|undo| !self.has_way_back(target, &undo.plan));
            let model = self.target(target);
            model.plans.last_mut().into_iter().for_each(|newest| newest.is_withdrawn |= is_forbidden);
            model.undo.take_if(|undo| lacks_way_back && undo.plan.author == Author::Grow);
        }
    }

    fn log_plan(&mut self, target: Target, plan: Plan) -> Check {
        if let Author::Proposal(id) = plan.author
            && !plan.is_rollback
        {
            let mut proposal = self.proposals.remove(&id).ok_or("the plan has no proposal")?;
            proposal.approvers.retain(|approver| self.may_decide(*approver, target));
            self.proposals.insert(id, proposal);
        }
        let needs_approval = plan.author == Author::Grow
            && !plan.is_rollback
            && self.configuration.has(Setting::GrowNeedsApproval);
        let logged = Logged { plan, needs_approval, approver: None, is_withdrawn: false, answer: None };
        if let Some(why) = self.objection(target, &logged) {
            return Err(format!("the plan was logged despite {why}"));
        }
        let now = self.now;
        if !plan.is_rollback {
            self.check_new_change(target, &plan)?;
            self.target(target).undo = None;
        }
        let model = self.target(target);
        model.plans.push(logged);
        model.unanswered_since.get_or_insert(now);
        Ok(())
    }

    fn is_by_operator(&self, plan: &Plan) -> bool {
        let Author::Proposal(id) = plan.author else { return false };
        self.proposals.get(&id).is_some_and(|proposal| proposal.author != Person::Bot)
    }

    fn check_new_change(&self, target: Target, plan: &Plan) -> Check {
        let open_plan = |target| {
            self.newest(target).filter(|newest| {
                newest.answer.is_none()
                    && newest.is_approved()
                    && self.is_valid(newest)
                    && self.now < newest.plan.expires_at
            })
        };
        let repeats =
            open_plan(target).is_some_and(|open| (open.plan.from, open.plan.to) == (plan.from, plan.to));
        require(!repeats || matches!(plan.author, Author::Proposal(_)), "a valid plan was issued again")?;
        let replaces_rollback = open_plan(target).is_some_and(|open| open.plan.is_rollback);
        require(
            !replaces_rollback || matches!(plan.author, Author::Proposal(_)),
            "a policy replaced a valid rollback",
        )?;
        let applied = self.targets.get(&target).into_iter().flat_map(|model| &model.applied_at);
        let spent = applied.filter(|at| self.now < **at + 3_600).count();
        require(spent < PLANS_PER_HOUR as usize, "the plan exceeds the hourly budget")?;
        if target == Target::Pool {
            return Ok(());
        }
        let undoes_person = plan.to == RUNNING && self.paused_by_person.contains(&target);
        require(!undoes_person || self.is_by_operator(plan), "the plan resumes what a person paused")?;
        let other = if target == Target::DagA { Target::DagB } else { Target::DagA };
        let is_other_changing = open_plan(other).is_some_and(|open| !open.plan.is_rollback);
        require(
            !is_other_changing || self.configuration.has(Setting::PauseInShadow) || self.membership.is_member,
            "two DAGs are changing at once",
        )
    }

    /// Checks that the cluster has a reason for a withdrawal that it reports.
    fn withdraw(&mut self, target: Target) -> Check {
        let now = self.now;
        let model = self.target(target);
        let is_overdue = model.unanswered_since.is_some_and(|since| now >= since + VERIFY_WITHIN);
        let newest = model.plans.last_mut().ok_or("a plan that does not exist was withdrawn")?;
        let may_give_up = is_overdue && target != Target::Pool && !newest.plan.is_rollback;
        require(newest.is_withdrawn || may_give_up, "the plan was withdrawn for no reason")?;
        newest.is_withdrawn = true;
        Ok(())
    }

    fn check_due_undos(&mut self) -> Check {
        for target in Vec::from_iter(self.targets.keys().copied()) {
            let is_in_flight =
                self.newest(target).is_some_and(|newest| newest.plan.is_rollback) && self.may_apply(target);
            let is_excused = is_in_flight
                || self.is_stopped(target)
                || self.targets[&target].undo.is_some_and(|undo| !self.has_way_back(target, &undo.plan));
            let now = self.now;
            if let Some(undo) = self.target(target).undo.as_mut().filter(|undo| now >= undo.at) {
                undo.windows_waited = if is_excused { 0 } else { undo.windows_waited + 1 };
                require(
                    undo.windows_waited <= WINDOWS_TO_UNDO,
                    "a change that may be undone gets no rollback",
                )?;
            }
        }
        Ok(())
    }

    fn record_answer(&mut self, target: Target, seq: u64, answer: Answer) {
        let now = self.now;
        let model = self.target(target);
        model.plans.retain(|logged| logged.plan.seq >= seq);
        let Some(logged) = model.plans.first_mut().filter(|logged| logged.plan.seq == seq) else {
            model.changes += 1;
            model.undo = None;
            return;
        };
        let plan = logged.plan;
        let is_first = logged.answer.replace(answer).is_none();
        if model.plans.len() == 1 {
            model.unanswered_since = None;
        }
        if is_first && answer == Answer::Applied && !plan.is_rollback {
            model.applied_at.push(plan.issued_at);
        }
        match answer {
            Answer::Applied => {
                let restores = plan.is_rollback && self.last_paused_by_loop.contains(&target);
                self.record_change(target, plan.to, self.is_by_operator(&plan) && !restores);
            }
            Answer::RolledBack => self.record_change(target, plan.from, false),
            Answer::FoundDone | Answer::Refused => {
                model.changes += 1;
                model.undo = None;
            }
        }
        if let Author::Proposal(id) = plan.author
            && answer == Answer::Applied
            && !plan.is_rollback
            && self.proposals[&id].holds
        {
            self.target(target).undo = Some(DueUndo { plan, at: now + HOLD, windows_waited: 0 });
        }
    }

    fn record_change(&mut self, target: Target, state: State, is_by_person: bool) {
        let model = self.target(target);
        model.changes += 1;
        model.undo = None;
        if state == PAUSED && is_by_person {
            self.paused_by_person.insert(target);
            self.last_paused_by_loop.remove(&target);
        } else {
            self.last_paused_by_loop.extend((state == PAUSED).then_some(target));
            self.paused_by_person.remove(&target);
        }
    }
}
