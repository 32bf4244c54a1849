//! Runs the planner on a closed window, and endorses the plans that no veto applies to.
//!
//! Invariant: the plans equal those that the planner derives from the complete snapshot.

use std::{cell::LazyCell, collections::BTreeSet, sync::Arc};

use crate::{
    Cycle, CycleOutput, CycleResult, FoldedBlock, Purpose,
    vetoes::{Planned, VetoCheck, plan_with_vetoes},
};
use quorate_consensus::certify::{EndorsementSubject, SubjectKind};
use quorate_documents::{
    advice::ADVICE_TYPE,
    finding::Finding,
    plan::{PLAN_TYPE, Plan, PlanReason},
};
use quorate_knowledge::log::change::MergedWindow;
use quorate_types::{CycleNumber, Digest, TargetId};

/// What stays the same when a plan is derived again because it was not logged.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PlanIdentity {
    target: TargetId,
    prev: Digest,
    policy: Digest,
    reason: PlanReason,
}

impl PlanIdentity {
    fn new(plan: &Plan) -> Self {
        Self { target: plan.target.clone(), prev: plan.prev, policy: plan.policy, reason: plan.reason }
    }
}

/// Returns the repeated plans that exceed `limit`. The choice rotates with the cycle number, so all replicas
/// make the same one, and every plan gets its turn. A plan is repeated if both this cycle and the previous
/// one derived it.
///
/// For example, with five repeated plans and a `limit` of 2, each cycle signs two of them, and three cycles
/// cover all five. A plan is certified only if a quorum signs it in the same cycle, so the choice cannot be
/// random.
fn plans_to_skip<'a>(
    current: &'a BTreeSet<PlanIdentity>,
    previous: &'a BTreeSet<PlanIdentity>,
    cycle: CycleNumber,
    limit: u64,
) -> BTreeSet<&'a PlanIdentity> {
    let repeats = current.intersection(previous);
    let count = repeats.clone().count() as u64;
    let mut skipped = BTreeSet::new();
    // The plans form a ring, in which the first `limit` positions are signed. Each cycle turns it by `limit`.
    let rotation = cycle.number() * limit;
    for (index, plan) in (0..).zip(repeats) {
        let position = (rotation + index) % count;
        if position >= limit {
            skipped.insert(plan);
        }
    }
    skipped
}

fn subject_of(plan: &Plan) -> EndorsementSubject {
    EndorsementSubject {
        number: plan.seq.number(),
        kind: SubjectKind::Plan,
        of: plan.target.as_str().to_owned(),
    }
}

impl Cycle {
    /// Derives the plans, including shadow-mode plans, for the newest closed window, and endorses them.
    pub(crate) fn derive_and_endorse_plans(
        &mut self,
        closed: &MergedWindow,
        findings: Vec<Finding>,
        folded: &mut FoldedBlock,
    ) {
        self.state.record_findings(&findings);
        let planned = self.run_planner(closed, &findings);
        let identities = planned.plans.iter().map(PlanIdentity::new).collect();
        let previous_plans = std::mem::replace(&mut self.newest_plans, identities);
        let mut plans = Vec::with_capacity(planned.plans.len());
        let mut to_endorse = Vec::with_capacity(planned.plans.len());
        // DRIVER-6: an overloaded replica signs only some of the repeated plans, so that it can catch up.
        let skipped = match self.repeat_limit {
            Some(limit) => plans_to_skip(&self.newest_plans, &previous_plans, closed.cycle, limit),
            None => BTreeSet::new(),
        };
        for plan in planned.plans {
            let mut body = plan.to_bytes();
            body.shrink_to_fit();
            let subject = subject_of(&plan);
            let is_skipped = skipped.contains(&PlanIdentity::new(&plan));
            plans.push((Digest::of(&body), plan));
            if !is_skipped {
                to_endorse.push((subject, body));
            }
        }
        let has_skipped = !skipped.is_empty();

        let bundles = Vec::from_iter(planned.bundles.into_iter().map(Arc::from));
        // There is more than one bundle only after a veto. The result refers to the first.
        let bundle = bundles.first().cloned();
        folded.bundles.extend(bundles);
        self.vetoes.extend(planned.vetoes);
        self.outputs.push_back(CycleOutput::Decided(CycleResult {
            cycle: closed.cycle,
            window: closed.window,
            findings,
            report: planned.report,
            plans,
            bundle,
        }));

        for (subject, body) in to_endorse {
            self.endorse(&subject, PLAN_TYPE, body);
        }
        // This replica vetoed these plans, but peers that run a release without the veto may sign them.
        self.expect_endorsements(&planned.unsigned);
        for (policy, advice) in planned.advice {
            folded.changes.extend(self.state.record_advice(&policy, &advice));
            let subject =
                EndorsementSubject { number: closed.cycle.number(), kind: SubjectKind::Advice, of: policy };
            self.endorse(&subject, ADVICE_TYPE, advice.to_bytes());
        }
        if has_skipped {
            // Otherwise the peers' endorsements of the skipped plans would look like disagreement.
            self.collector.forget_through_cycle(closed.cycle.number());
        }
        // All of this cycle's plans are now derived, so a peer that endorsed any other one disagrees.
        let disagreements = self.collector.mark_plans_derived_through(closed.cycle.number());
        self.handle_certifications(disagreements);
    }

    /// Accepts the peers' endorsements of vetoed plans, because a release without the veto signs them in good faith.
    fn expect_endorsements(&mut self, plans: &[Plan]) {
        if matches!(self.purpose, Purpose::Storing) {
            return;
        }
        for plan in plans {
            self.collect_without_signing(&subject_of(plan), PLAN_TYPE, plan.to_bytes());
        }
    }

    /// Runs the planner, with vetoes, on this window's findings and those that the analyzer remembers. It
    /// copies the state of all targets only if it must, which most cycles of a large fleet avoid.
    fn run_planner(&self, closed: &MergedWindow, findings: &[Finding]) -> Planned {
        let earlier = self.analyzer.remembered_findings().filter(|finding| finding.window != closed.window);
        let all_findings: Vec<Finding> = findings.iter().chain(earlier).cloned().collect();
        let genesis = self.state.genesis();
        let policies = all_findings.iter().filter_map(|finding| genesis.policy(finding.policy.as_deref()?));
        let targets_with_findings: BTreeSet<usize> =
            policies.filter_map(|policy| genesis.target_index(&policy.action.as_ref()?.target)).collect();
        let take_snapshot = |is_wanted: &dyn Fn(usize) -> bool| {
            let mut snapshot = self.state.partial_snapshot(closed, is_wanted);
            snapshot.restraints.floors = self.capacity_floors(snapshot.now);
            snapshot
        };
        let every_target = |_| true;
        let complete = LazyCell::new(|| take_snapshot(&every_target));
        let plan_from = |snapshot: &_| {
            let veto_check = VetoCheck::new(self, snapshot, &all_findings);
            plan_with_vetoes(veto_check, &|| &complete)
        };
        // The complete snapshot may be needed anyway, so a partial one pays off only if it is small.
        let affects_most_targets = 2 * targets_with_findings.len() > genesis.targets.len();
        if affects_most_targets {
            return plan_from(&complete);
        }
        let partial = take_snapshot(&|index| targets_with_findings.contains(&index));
        let planned = plan_from(&partial);
        debug_assert_eq!(planned, plan_from(&complete));
        planned
    }
}
