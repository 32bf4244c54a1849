//! Counts the changes of all authors against each pattern's `max_changing` and each template's cap on pauses.
//!
//! The planner counts a waiting plan or a pause only against its own template (PLAN-44, PLAN-45).

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use super::{
    Veto,
    conditions::{Change, Purpose, last_applied_plan, proposed_resume},
};
use quorate_documents::{
    certified::Certified,
    genesis::{Genesis, Template},
    plan::{DesiredState, Plan, PlanReason},
    policy::{Policy, PolicyMode},
};
use quorate_knowledge::{fold::ReplicatedState, proposal::Proposal, windows::snapshot::Snapshot};
use quorate_plan::PlanSource;
use quorate_types::{Millis, UnixMillis};

/// How long a resume at a cap spares the other targets. By then, a daily pipeline has run again.
const RESUME_COUNTS_FOR: Millis = Millis::from_secs(25 * 3_600);

/// A limit on how many targets of a group may be in some state. The targets are indexes.
#[derive(Debug, Default)]
struct Limit {
    most: usize,
    group: BTreeSet<usize>,
    counted: BTreeSet<usize>,
    /// For a cap on pauses, the recent ones that a person has ended.
    ended: Vec<Range<UnixMillis>>,
}

impl Limit {
    fn is_full_for(&self, target: usize) -> bool {
        let others = self.counted.len() - usize::from(self.counted.contains(&target));
        self.group.contains(&target) && others >= self.most
    }

    fn count(&mut self, target: usize) {
        if self.group.contains(&target) {
            self.counted.insert(target);
        }
    }
}

/// The limits that policies and proposals share, with the targets that count towards each.
#[derive(Debug)]
pub(super) struct SharedLimits<'a> {
    genesis: &'a Genesis,
    /// By the name of the pattern.
    changing: BTreeMap<&'a str, Limit>,
    /// A template has one cap for its listed targets, and one for the members of each pattern.
    pauses: Vec<(&'a Template, Limit)>,
}

impl<'a> SharedLimits<'a> {
    pub(super) fn new(state: &'a ReplicatedState, snapshot: &Snapshot<'a>) -> Self {
        let genesis = snapshot.genesis;
        let capped =
            genesis.templates().iter().filter(|template| template.policy.has_pause_cap(genesis.rules));
        let pauses = capped
            .flat_map(|template| pause_caps(state, snapshot, template).map(move |limit| (template, limit)));
        Self { genesis, changing: changing_limits(state, snapshot), pauses: pauses.collect() }
    }

    /// Returns the veto for a change that would exceed its pattern's `max_changing` or a template's cap on
    /// pauses.
    pub(super) fn veto(&self, change: Change<'_>, target: usize) -> Option<Veto> {
        if let Some((pattern, limit)) = self.changing.iter().find(|(_, limit)| limit.is_full_for(target)) {
            return Some(Veto::TooManyChanging { pattern: (*pattern).to_owned(), most: limit.most });
        }
        if !is_capped_pause(change) {
            return None;
        }
        let (template, limit) = self
            .pauses
            .iter()
            .find(|(template, limit)| limit.is_full_for(target) && self.binds(template, change.source))?;
        Some(Veto::PauseCap { template: template.policy.name.clone(), most: limit.most })
    }

    /// Returns the veto for a pause that fits a template's cap only because people have resumed other targets
    /// after `since`, when its symptom began. People resume targets once a common cause is fixed, so this
    /// target may be healthy and just not have run again.
    ///
    /// For example, an outage makes ten DAGs fail, and the cap lets three be paused. After the outage, a
    /// person resumes those three. Without this veto, three of the other seven would be paused for their old
    /// failures.
    pub(super) fn veto_after_resumes(
        &self,
        change: Change<'_>,
        target: usize,
        since: UnixMillis,
    ) -> Option<Veto> {
        if !is_capped_pause(change) {
            return None;
        }
        for (template, limit) in &self.pauses {
            if !limit.group.contains(&target) {
                continue;
            }
            let resumed_since = || limit.ended.iter().filter(|pause| pause.end >= since);
            let Some(first_resume) = resumed_since().map(|pause| pause.end).min() else { continue };
            // The cap was full if the targets that are still paused, and those that were paused just before
            // the first resume, fill it together.
            let resumed = resumed_since().filter(|pause| pause.start <= first_resume).count();
            let still_paused = limit.counted.len();
            if still_paused + resumed >= limit.most && self.binds(template, change.source) {
                return Some(Veto::ResumedAtCap { template: template.policy.name.clone() });
            }
        }
        None
    }

    /// Counts an accepted change of the target at index `target` towards every limit that covers it.
    pub(super) fn count(&mut self, change: Change<'_>, target: usize) {
        for limit in self.changing.values_mut() {
            limit.count(target);
        }
        if is_capped_pause(change) {
            for (_, limit) in &mut self.pauses {
                limit.count(target);
            }
        }
    }

    /// Returns whether the cap of `template` applies to this author.
    fn binds(&self, template: &Template, source: PlanSource<'_>) -> bool {
        let PlanSource::Policy(policy) = source else {
            // Every cap applies to a proposer's pause, even that of a template in shadow mode, which may
            // exist only to guide a proposer (PLAN-44).
            return true;
        };
        match self.genesis.template_for_policy(policy).filter(|own| own.policy.acts_on_each_target()) {
            // An instance obeys only its own template's cap. Another template's default would override an
            // explicit `max_paused`. A template is identified by `places`, the indexes of its instances.
            Some(own) => own.places == template.places,
            // Any other policy obeys the caps of all templates that act.
            None => {
                template.policy.action.as_ref().is_some_and(|action| action.controls.mode == PolicyMode::Act)
            }
        }
    }
}

fn is_capped_pause(change: Change<'_>) -> bool {
    let is_capped_author = match change.source {
        PlanSource::Policy(policy) => is_capped_policy(policy),
        PlanSource::Proposal(proposal) => proposal.is_from_proposer,
    };
    is_capped_author && change.to == (DesiredState::Paused {}) && change.purpose == Purpose::Response
}

fn is_capped_policy(policy: &Policy) -> bool {
    policy.calendar_condition().is_none()
}

/// Returns each pattern's `max_changing`, with the members that are changing or have a waiting plan counted.
fn changing_limits<'a>(state: &ReplicatedState, snapshot: &Snapshot<'a>) -> BTreeMap<&'a str, Limit> {
    let genesis = snapshot.genesis;
    let mut limits: BTreeMap<&str, Limit> = BTreeMap::new();
    for (index, target) in genesis.present_targets() {
        let Some(pattern) = target.pattern().and_then(|name| genesis.pattern(name)) else { continue };
        let limit = limits.entry(pattern.name()).or_default();
        limit.most = pattern.max_changing as usize;
        limit.group.insert(index);
        let is_changing =
            snapshot.targets.get(&target.id).is_some_and(|known| known.changing_until.is_some());
        // A rollback is issued again and again while its agent is dead, so it would use the limit for good.
        let is_waiting = snapshot.awaiting.contains_key(&target.id)
            && state
                .newest_plan(&target.id)
                .is_some_and(|plan| plan.document().reason != PlanReason::Rollback);
        if is_changing || is_waiting {
            limit.count(index);
        }
    }
    limits
}

/// Returns a template's caps on pauses, with the current pauses counted: one cap for its listed targets, and
/// one for the members of each pattern.
fn pause_caps(
    state: &ReplicatedState,
    snapshot: &Snapshot<'_>,
    template: &Template,
) -> impl Iterator<Item = Limit> + use<> {
    let genesis = state.genesis();
    let mut by_pattern: BTreeMap<Option<&str>, Limit> = BTreeMap::new();
    for index in template.targets.iter().copied() {
        let limit = by_pattern.entry(genesis.targets[index].pattern()).or_default();
        limit.group.insert(index);
        // A pause of unknown origin may be one whose plan a restore has lost.
        let is_paused = has_capped_pause(state, index) || state.has_pause_of_unknown_origin(index);
        // A target that an operator has stopped does not count towards the cap.
        if !state.is_taken_over(index) && (is_paused || awaits_capped_pause(state, snapshot, index)) {
            limit.count(index);
        } else {
            limit.ended.extend(pause_ended_by_person(state, index));
        }
    }
    let mut limits = Vec::from_iter(by_pattern.into_values());
    for limit in &mut limits {
        limit.most = genesis.governance.pause_cap(&template.policy.name, limit.group.len());
    }
    limits.into_iter()
}

/// Returns when the last pause of the running target at `index` began and ended, if a person has recently
/// ended it. A pause that was ended by hand counts only if a cap on pauses applies to its policy.
pub(super) fn pause_ended_by_person(state: &ReplicatedState, index: usize) -> Option<Range<UnixMillis>> {
    let id = &state.genesis().targets[index].id;
    let target = state.target(index)?;
    let plan = state.newest_plan(id)?.document();
    // A person resumed the target either by hand, which leaves the pause as the newest plan, or by a
    // proposal.
    let period = if plan.desired == (DesiredState::Paused {}) {
        if !state.policy_of_plan(plan).is_some_and(is_capped_policy) {
            return None;
        }
        let paused_at = last_applied_plan(target)?;
        let resumed_at = state.target_view(index)?.restraints.changed_by_hand?;
        paused_at..resumed_at
    } else {
        // The state no longer shows when the pause began.
        UnixMillis::ZERO..proposed_resume(state, id)?
    };
    let is_recent = state.now()?.since(period.end) <= RESUME_COUNTS_FOR;
    (is_recent && target.state == (DesiredState::Running {})).then_some(period)
}

pub(super) fn has_capped_pause(state: &ReplicatedState, index: usize) -> bool {
    let Some(author) = state.paused_by(index) else { return false };
    if Proposal::is_label(author) {
        // An operator's proposal counts as a manual pause (FOLD-U5).
        return state.target_view(index).is_some_and(|view| !view.restraints.is_paused_by_hand);
    }
    state.genesis().policy(author).is_some_and(is_capped_policy)
}

/// Returns whether the target has a capped pause that may still be approved or applied.
fn awaits_capped_pause(state: &ReplicatedState, snapshot: &Snapshot<'_>, index: usize) -> bool {
    let Some(plan) = state.plan_without_receipt(index).map(Certified::document) else { return false };
    snapshot.awaiting.contains_key(&plan.target)
        && plan.desired == (DesiredState::Paused {})
        && Purpose::from(plan.reason) == Purpose::Response
        && is_capped_plan(state, plan)
}

/// Returns whether the caps on pauses apply to the author of this plan.
pub(super) fn is_capped_plan(state: &ReplicatedState, plan: &Plan) -> bool {
    // A proposer's pause is capped, but an operator's is not.
    if plan.reason == PlanReason::Proposal {
        let mut proposals = state.proposals().by_target().get(&plan.target).into_iter().flatten();
        return proposals.any(|proposal| proposal.id == plan.policy && proposal.is_from_proposer);
    }
    state.policy_of_plan(plan).is_some_and(is_capped_policy)
}
