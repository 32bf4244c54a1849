//! The result of a run, and the totals over many. The counts show that the runs exercised every policy and
//! fault.

use std::{collections::BTreeMap, fmt};
use strum::VariantArray as _;

use super::{fault::LoopFaultKind, policy::PolicyKind, sound::FalseReasonException};

/// A kind of event that a run counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CoverageEvent {
    /// A plan whose stated reason matched the simulation's ground truth.
    Plan(PolicyKind),
    /// A plan that removed slots, and whose stated reason matched the simulation's ground truth.
    ScaleDown,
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

    /// Returns the kinds of plans, faults and statuses that no run had.
    #[must_use]
    pub fn unexercised_cases(&self) -> Vec<String> {
        let plans = PolicyKind::VARIANTS.iter().copied().map(CoverageEvent::Plan);
        let faults = LoopFaultKind::VARIANTS.iter().copied().map(CoverageEvent::Fault);
        let all = plans.chain(faults).chain([
            CoverageEvent::ScaleDown,
            CoverageEvent::Rollback,
            CoverageEvent::Answered,
            CoverageEvent::Contested,
            CoverageEvent::Halted,
            CoverageEvent::Withdrawn,
            CoverageEvent::StandbySwitch,
            CoverageEvent::Full,
            CoverageEvent::NotFull,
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
