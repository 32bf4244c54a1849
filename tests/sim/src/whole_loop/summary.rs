//! The result of a run, and the totals over many. The counts show that the runs exercised every policy and
//! fault.

use std::{collections::BTreeMap, fmt};
use strum::VariantArray;

use super::{fault::LoopFaultKind, paged::EXPECTED_PAGES, policy::PolicyKind, sound::FalseReasonException};
use quorate_explain::problems::ProblemKind;

/// A kind of event that a run counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CoverageEvent {
    /// A plan whose stated reason matched the simulation's ground truth.
    Plan(PolicyKind),
    /// A plan that removed slots, and whose stated reason matched the simulation's ground truth.
    ScaleDown,
    /// A plan that removed slots because a bottleneck keeps them from finishing more jobs.
    Bottleneck,
    /// A plan that rolls back an earlier plan whose effect was evaluated as harmful.
    Rollback,
    /// A plan that the agent applied or found already satisfied.
    Answered,
    /// A plan that the agent rolled back because heads were stale.
    StaleRollback,
    /// A status that reported a contested target (one whose plans keep being undone).
    Contested,
    /// A status that reported a policy template as halted, because its plans were harmful or were undone.
    Halted,
    /// A plan that was withdrawn because no agent sent a receipt for it.
    Withdrawn,
    /// A plan whose stated reason was false, but in a way that no replica could detect.
    Excused(FalseReasonException),
    Fault(LoopFaultKind),
    /// A standby root (a pre-signed next root that switches the consensus protocol) that took effect.
    StandbySwitch,
    /// A replica status that was `full`, which means fully operational.
    Full,
    /// A replica status other than `full` (fully operational).
    NotFull,
    /// A moment at which the merged list had a page of this kind.
    Paged(ProblemKind),
    /// A moment at which the world had always been healthy, for longer than any delay of a page.
    Healthy,
    Proposals(ProposalEvent),
    /// A proposal that was refused because of one of the [`PROPOSAL_LIMITS`].
    ProposalRefused(&'static str),
}

/// The names of the limits that the simulated proposals must run into.
pub(super) const PROPOSAL_LIMITS: [&str; 12] = [
    "bounds",
    "cooldown",
    "disabled",
    "finding",
    "freeze",
    "grant",
    "held",
    "max_hold",
    "proposer_budget",
    "state",
    "step",
    "stopped",
];

/// A kind of event that only a run with proposals counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, VariantArray)]
pub(super) enum ProposalEvent {
    AppliedForOperator,
    AppliedForProposer,
    /// A change by a policy that may act only during or outside a calendar.
    AppliedOnSchedule,
    /// A change by a policy whose condition is a calendar.
    AppliedForCalendar,
    RecordedInShadow,
    OperatorRequestOfProposerRefused,
    RestoredAfterHold,
    /// A hold that an operator ended early.
    RestoredOnRequest,
    /// A proposal that was rolled back because the finding that it named continued.
    RestoredAsUseless,
    RestoredInFreeze,
    /// A proposal that was refused in a freeze that applied only because the clocks had jumped forward.
    FrozenAfterSkippedHour,
    /// A proposal that was refused in a freeze that applied only because the clocks had jumped back.
    FrozenInRepeatedHour,
    /// A policy that made no plan in a freeze that applied only because the clocks had jumped.
    PolicyFrozenByJump,
    /// A change to a target that would have been frozen if the clocks had not jumped.
    FreezeEndedByJump,
    /// A stop that stayed in force when another operator's stop expired.
    StopOutlastedAnother,
}

/// The result of one seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoopOutcome {
    /// The seed of the run.
    pub seed: u64,
    /// The first invariant violation, with its time.
    pub violation: Option<String>,
    pub(super) counts: BTreeMap<CoverageEvent, u64>,
}

/// The totals over several seeds.
#[derive(Clone, Debug, Default)]
pub struct LoopSummary {
    /// The number of runs.
    pub seeds: u64,
    /// The number of runs that violated an invariant.
    pub violations: u64,
    counts: BTreeMap<CoverageEvent, u64>,
}

impl LoopSummary {
    /// Adds a run.
    pub fn add(&mut self, outcome: &LoopOutcome) {
        self.seeds += 1;
        self.violations += u64::from(outcome.violation.is_some());
        for (what, count) in &outcome.counts {
            *self.counts.entry(*what).or_default() += count;
        }
    }

    /// Returns the kinds of plans, faults, statuses and outcomes of proposals that no run had.
    #[must_use]
    pub fn unexercised_cases(&self) -> Vec<String> {
        let plans = PolicyKind::VARIANTS.iter().copied().map(CoverageEvent::Plan);
        let faults = LoopFaultKind::VARIANTS.iter().copied().map(CoverageEvent::Fault);
        let proposals = ProposalEvent::VARIANTS.iter().copied().map(CoverageEvent::Proposals);
        let refusals = PROPOSAL_LIMITS.map(CoverageEvent::ProposalRefused);
        let all = plans
            .chain(faults)
            .chain(proposals)
            .chain(refusals)
            .chain(EXPECTED_PAGES.map(CoverageEvent::Paged))
            .chain([
                CoverageEvent::ScaleDown,
                CoverageEvent::Rollback,
                CoverageEvent::Answered,
                CoverageEvent::Contested,
                CoverageEvent::Halted,
                CoverageEvent::Withdrawn,
                CoverageEvent::StandbySwitch,
                CoverageEvent::Full,
                CoverageEvent::NotFull,
                CoverageEvent::Healthy,
            ]);
        all.filter(|what| !self.counts.contains_key(what)).map(|what| format!("{what:?}")).collect()
    }
}

impl fmt::Display for LoopSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (what, count) in &self.counts {
            writeln!(f, "{count:>9} {what:?}")?;
        }
        write!(f, "seeds={} violations={}", self.seeds, self.violations)
    }
}
