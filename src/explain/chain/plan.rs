//! The links from a derived plan to its effect.

use super::{ChainWalk, Check};
use crate::{
    explanation::{Link, Obstacle, StepState},
    text::{describe_change, format_count, format_time},
};
use quorate_cycle::Cycle;
use quorate_documents::{
    head::Mode,
    plan::{DesiredState, OnStale, Plan},
    policy::{IfWorse, OwnersApproval, Policy},
};
use quorate_knowledge::{
    fold::{ApplyObstacle, PlanApprovals, Withdrawal},
    windows::snapshot::RecentPlan,
};
use quorate_types::{CycleNumber, Digest, UnixMillis};

/// The newest logged plan of a policy's target. Any of the target's policies may have made it.
pub(super) struct NewestPlan<'a> {
    pub(super) document: &'a Plan,
    digest: Digest,
    signers: usize,
    pub(super) record: &'a RecentPlan,
    mode: Mode,
    /// Why agents may not apply the plan, under rules 4.
    obstacle: Option<ApplyObstacle>,
    /// The approvals so far and their deadline, while the plan waits for them.
    awaited: Option<(&'a PlanApprovals, UnixMillis)>,
    has_receipt: bool,
    is_undone: bool,
}

impl NewestPlan<'_> {
    /// Describes the plan and how far it has come, such as "plan 7 of grow (2 -> 4 slots, ..., applied)".
    pub(super) fn describe(&self) -> String {
        let progress = if self.record.applied {
            if self.is_undone { "applied, and undone since" } else { "applied" }.to_owned()
        } else if self.awaited.is_some() {
            "waiting for approval".to_owned()
        } else {
            match (&self.obstacle, self.mode) {
                (Some(obstacle), _) if !self.has_receipt => format!("not applied, because {obstacle}"),
                (None, Mode::Waiting) => "not approved".to_owned(),
                (None, Mode::Act) if !self.has_receipt => "no receipt".to_owned(),
                (_, _) => "not applied".to_owned(),
            }
        };
        let seq = self.document.seq;
        let policy = &self.record.policy;
        format!(
            "plan {seq} of {policy} ({}, issued at {}, {progress})",
            self.change(),
            format_time(self.document.issued_at)
        )
    }

    pub(super) fn is_in_flight(&self) -> bool {
        let awaits_receipt = self.mode == Mode::Act && !self.has_receipt;
        self.awaited.is_some() || awaits_receipt
    }

    /// Returns the obstacle if the plan waits for approvals, with their count and deadline.
    fn approval_obstacle(&self) -> Option<Box<Obstacle>> {
        let (approvals, deadline) = self.awaited?;
        let required = approvals.required_approvals();
        let owner =
            if required.of_owner == OwnersApproval::Required { ", including the target's owner" } else { "" };
        let detail = format!("{} of {} approvals{owner}", approvals.approver_keys().count(), required.needed);
        let summary = format!("plan {} waits for approval", self.document.seq);
        let obstacle = Obstacle::new(Link::Approval, StepState::Waiting, "approval", summary, detail);
        let next = format!("`quorate review`, or `quorate plan approve {:.12}`", self.digest.to_string());
        Some(obstacle.until(Some(deadline)).next(next))
    }

    fn change(&self) -> String {
        describe_change(self.record.from, self.record.to, Some(&self.document.limits))
    }
}

impl<'a> ChainWalk<'a> {
    /// Returns the newest logged plan of the policy's target, with its approvals and its progress.
    pub(super) fn newest_plan(&self) -> Option<NewestPlan<'a>> {
        let state = self.cycle.state();
        let target = &self.policy.action.as_ref()?.target;
        let index = state.genesis().target_index(target)?;
        let plan = state.newest_plan(target)?;
        let controls = state.operator_state().target(index)?;
        let awaited = controls.plan_approvals().and_then(|approvals| {
            let deadline = approvals.pending_deadline(state.now()?)?;
            Some((approvals, deadline))
        });
        Some(NewestPlan {
            document: plan.document(),
            digest: plan.digest(),
            signers: plan.signers().len(),
            record: state.target(index)?.recent_plans.last()?,
            mode: controls.mode(),
            obstacle: state.apply_obstacle(index),
            awaited,
            has_receipt: state.plan_without_receipt(index).is_none(),
            // A retry or a notification leaves no state that could be undone.
            is_undone: plan.document().desired.is_persistent()
                && state.target(index)?.state == plan.document().rollback,
        })
    }

    /// Returns the obstacle if the target's newest plan waits for operators, and an agent could apply it.
    pub(super) fn pending_approval(&self) -> Option<Box<Obstacle>> {
        let obstacle = self.newest_plan()?.approval_obstacle()?;
        // An approval would not help, so the missing agent is reported instead.
        if self.missing_agent().is_some() {
            return None;
        }
        Some(obstacle)
    }

    /// Returns whether a plan for one of the template's targets waits for approval.
    pub(super) fn has_unapproved_sibling(&self) -> bool {
        let state = self.cycle.state();
        let deadline = |index: &usize| {
            state.operator_state().target(*index)?.plan_approvals()?.pending_deadline(state.now()?)
        };
        let template = state.genesis().template_for_policy(self.policy);
        template.is_some_and(|template| template.targets.iter().find_map(deadline).is_some())
    }

    /// Returns how many of the target's recent plans in a row were not applied. A plan in flight does not count.
    pub(super) fn unapplied_plans(&self) -> usize {
        let state = self.cycle.state();
        let Some(newest) = self.newest_plan() else { return 0 };
        let target =
            state.genesis().target_index(&newest.document.target).and_then(|index| state.target(index));
        let plans = target.into_iter().flat_map(|target| target.recent_plans.iter().rev());
        plans.skip(usize::from(newest.is_in_flight())).take_while(|plan| !plan.applied).count()
    }

    /// Returns the target's newest plan, if it may be applied and its receipt is long overdue. Rules 1 to 3
    /// issue such a plan again, so this applies only from rules 4.
    pub(super) fn overdue_plan(&self) -> Option<NewestPlan<'a>> {
        let state = self.cycle.state();
        let genesis = state.genesis();
        let plan = self.newest_plan().filter(|plan| plan.mode == Mode::Act && !plan.has_receipt)?;
        let is_overdue = state.now()?.since(plan.record.at) > genesis.parameters.stale_after.times(4);
        let is_never_reissued = genesis.rules.budgets_count_changes();
        (is_overdue && is_never_reissued).then_some(plan)
    }

    /// Describes what keeps the plan that is in force from being undone, if this policy would ever undo it.
    pub(super) fn undo_note(&self) -> Option<String> {
        let action = self.policy.action.as_ref()?;
        let state = self.cycle.state();
        let (seq, obstacle) = state.undo_obstacle(state.genesis().target_index(&action.target)?)?;
        let may_undo = action.on_stale == OnStale::Rollback || action.controls.if_worse != IfWorse::Keep;
        let plan =
            if seq.number() == 0 { "a plan from before rules 4".to_owned() } else { format!("plan {seq}") };
        may_undo.then(|| format!("; {plan} cannot be undone, because {obstacle}"))
    }

    /// Returns the obstacle as the error if this policy's newest plan waits for approvals or for an agent,
    /// and `Ok` if it has no such plan.
    pub(super) fn check_plan_in_flight(&mut self) -> Check {
        let Some(plan) = self.newest_plan().filter(|plan| plan.record.policy == self.policy.name) else {
            return Ok(());
        };
        let seq = plan.document.seq;
        let obstacle = if let Some(approval) = plan.approval_obstacle() {
            // Without an agent, an approval would not help.
            self.missing_agent().unwrap_or(approval)
        } else if plan_awaiting_agent(self.cycle, self.policy).is_some() {
            let (state, detail) = match self.missing_agent() {
                Some(missing) => (StepState::Blocked, missing.step.detail),
                None => (
                    StepState::Waiting,
                    format!("no receipt yet; the plan expires at {}", format_time(plan.document.expires_at)),
                ),
            };
            Obstacle::new(Link::Agent, state, "agent", format!("plan {seq} waits for its agent"), detail)
                .next("if this lasts, check that the target's agent runs, and read its log")
        } else {
            // The plan has a receipt, has expired or may not be applied, so it is not in flight.
            return Ok(());
        };
        self.pass_certificate(&plan);
        Err(obstacle.about(seq))
    }

    fn pass_certificate(&mut self, plan: &NewestPlan<'_>) {
        let seq = plan.document.seq;
        self.pass(
            Link::Certificate,
            format!("plan {seq} ({}), {}", plan.change(), format_count(plan.signers, "signature")),
        );
    }

    /// Returns how far the plan of cycle `seq` has come: it is not certified yet, was applied, or was not
    /// applied. That is always an `Err`, because it is the last step of the explanation. The caller has ruled
    /// out that the plan waits for approvals or an agent.
    pub(super) fn check_new_plan(&mut self, seq: CycleNumber, from: DesiredState, to: DesiredState) -> Check {
        let Some(plan) = self.newest_plan().filter(|plan| plan.document.seq == seq) else {
            let detail =
                format!("{} is derived, but not signed and logged yet", describe_change(from, to, None));
            return Err(awaits_certificate(detail));
        };
        self.pass_certificate(&plan);
        let obstacle = if plan.record.applied {
            self.pass(Link::Agent, "applied");
            let detail = if self.policy.is_evaluated_under(self.cycle.state().genesis().rules) {
                "not evaluated yet"
            } else if self.cycle.learned_scaling(self.index).is_some() {
                "added workers are judged by the throughput that they gain while jobs wait"
            } else {
                "this policy's plans are not evaluated"
            };
            Obstacle::new(
                Link::Effect,
                StepState::Quiet,
                "applied",
                format!("plan {seq} was applied"),
                detail,
            )
        } else {
            // A plan can also be in the mode `Waiting` for reasons that have nothing to do with approvals.
            let is_unapproved = plan.mode == Mode::Waiting
                && matches!(
                    plan.obstacle,
                    None | Some(ApplyObstacle::Unapproved | ApplyObstacle::Withdrawn(Withdrawal::Rejected))
                );
            let link = if is_unapproved { Link::Approval } else { Link::Agent };
            Obstacle::new(
                link,
                StepState::Blocked,
                "not_applied",
                format!("plan {seq} was not applied"),
                plan.describe(),
            )
            .next(format!("`quorate history --target {}` shows why", plan.document.target))
        };
        Err(obstacle.about(seq))
    }
}

/// Returns the number of the policy's plan, if it is its target's newest and only an agent has yet to act on it.
pub(crate) fn plan_awaiting_agent(cycle: &Cycle, policy: &Policy) -> Option<CycleNumber> {
    let state = cycle.state();
    let index = state.genesis().target_index(&policy.action.as_ref()?.target)?;
    let plan = state.plan_without_receipt(index)?.document();
    let controls = state.operator_state().target(index)?;
    let now = state.now()?;
    let is_applicable = controls.mode() == Mode::Act && now < plan.expires_at;
    let awaits_approval =
        controls.plan_approvals().is_some_and(|approvals| approvals.pending_deadline(now).is_some());
    let author = &state.target(index)?.recent_plans.last()?.policy;
    let awaits_agent = is_applicable && !awaits_approval && *author == policy.name;
    awaits_agent.then_some(plan.seq)
}

/// Returns the obstacle of a plan that is not certified yet. It has no cycle number, because such a plan is
/// derived again in every cycle.
pub(super) fn awaits_certificate(detail: impl Into<String>) -> Box<Obstacle> {
    Obstacle::new(
        Link::Certificate,
        StepState::Waiting,
        "certificate",
        "its plan waits for a certificate",
        detail,
    )
    .next("if this lasts, check `quorate status` for replicas that do not sign, and their logs for `is overloaded`")
}
