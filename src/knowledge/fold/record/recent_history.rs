//! The part of a target's record that limits its next plans, which a member keeps while it is retired (rule FOLD-M7).

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeMap;

use super::TargetRecord;
use crate::{
    fold::provenance::PlanAuthor,
    windows::{
        restraints::TargetBlockers,
        snapshot::{RecentPlan, TrackRecord},
    },
};
use quorate_documents::{genesis::PLAN_HISTORY_RETENTION, plan::DesiredState, policy::Target};
use quorate_types::UnixMillis;

#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(in crate::fold) struct RecentHistory {
    plans: Vec<RecentPlan>,
    records: BTreeMap<String, TrackRecord>,
    restraints: TargetBlockers,
    undone: Option<UnixMillis>,
    paused_by: Option<PlanAuthor>,
    /// Whether a policy or a proposer may have paused the switch.
    may_have_planned_pause: bool,
    manual_amount: Option<u32>,
    /// The last known size of a pool.
    size: Option<u32>,
}

impl RecentHistory {
    /// Returns what a removed row keeps, if anything: only the fact that a plan may have left it paused (FOLD-F9).
    pub(in crate::fold) fn for_row(&self) -> Option<Self> {
        self.may_have_planned_pause.then(|| Self { may_have_planned_pause: true, ..Self::default() })
    }

    /// Makes a pause page if the member returns with it, because its proposal will no longer end it.
    pub(in crate::fold) fn disown_pause(&mut self) {
        self.may_have_planned_pause |= self.paused_by.take().is_some();
    }

    /// Returns whether forgetting it could allow a plan sooner.
    pub(in crate::fold) fn restrains(&self, now: UnixMillis) -> bool {
        let last_change = self.plans.last().map(|plan| plan.at).max(self.restraints.changed_by_hand);
        last_change.is_some_and(|at| now.since(at) < PLAN_HISTORY_RETENTION)
            || self.restraints.has_too_many_undone_plans()
            || self.records.values().any(|record| record.failures_in_a_row > 0)
    }
}

impl TargetRecord {
    /// Returns the part of this record that is kept while the target is removed.
    pub(in crate::fold) fn recent_history(&self) -> RecentHistory {
        RecentHistory {
            plans: self.state.recent_plans.clone(),
            records: self.state.records.clone(),
            restraints: self.tracking.restraints,
            undone: self.tracking.undone,
            paused_by: self.provenance.as_ref().and_then(|provenance| provenance.paused_by.clone()),
            // Whether a plan, rather than a person, may have paused the target.
            may_have_planned_pause: self.provenance.as_ref().is_some_and(|provenance| {
                provenance.may_have_unreported_pause || !provenance.is_pause_by_person()
            }),
            manual_amount: self.provenance.as_ref().and_then(|provenance| provenance.manual_amount),
            size: self.state.state.numeric_value(),
        }
    }

    /// Gives a returning target the history that was kept for it. `acts_on_target` returns whether the policy
    /// with a given name still does.
    pub(in crate::fold) fn restore_history(
        &mut self,
        history: RecentHistory,
        member: &Target,
        acts_on_target: impl Fn(&str) -> bool,
    ) {
        self.state.recent_plans = history.plans;
        self.state.records =
            history.records.into_iter().filter(|(policy, _)| acts_on_target(policy)).collect();
        self.tracking.restraints = history.restraints;
        self.tracking.undone = history.undone;
        // Expect the size that the pool had when it was retired. No plan changes a retired pool, so any other
        // size that an agent then finds is a manual change (PLAN-47).
        if let (Some(slots), DesiredState::Slots { .. }) = (history.size, self.state.state) {
            self.state.state = DesiredState::Slots { slots };
            self.tracking.is_observed = true;
        }
        if let Some(provenance) = &mut self.provenance {
            provenance.manual_amount = history.manual_amount;
            let returns_paused = member.kind.initial_state() == DesiredState::Paused {};
            provenance.paused_by = if returns_paused { history.paused_by } else { None };
            // A member's first state comes from its agent's list. That of a declared target is only assumed,
            // so it may be paused.
            let may_be_paused = member.pattern().is_none() || self.state.state == DesiredState::Paused {};
            provenance.may_have_unreported_pause =
                history.may_have_planned_pause && may_be_paused && provenance.paused_by.is_none();
        }
    }
}
