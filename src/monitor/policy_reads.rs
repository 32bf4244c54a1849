//! What the policies do with their series, as far as a report depends on it.

use quorate_documents::{
    genesis::Genesis,
    policy::{Condition, Selector, SeriesAggregation},
};
use quorate_knowledge::windows::selection::SeriesSelection;

/// The series that policies use in ways that change what a report must contain.
#[doc(hidden)]
#[derive(Debug)]
pub struct PolicyReads {
    /// The selectors of failures and of successes, for each policy with `failing`.
    pub(crate) failure_counts: Vec<(Selector, Selector)>,
    /// The series that some policy adds up.
    pub(crate) sums: SeriesSelection,
}

impl PolicyReads {
    /// Collects the selectors of failures and successes of each `failing` policy, and the selectors whose
    /// series a policy adds up.
    #[must_use]
    pub fn from_genesis(genesis: &Genesis) -> Self {
        let failures_and_successes = genesis.policies.iter().filter_map(|policy| {
            let Condition::Failing(failing) = &policy.condition else { return None };
            Some((policy.indicator.selector.clone(), failing.successes.selector.clone()))
        });
        let sums = genesis.indicators().filter(|indicator| indicator.combine == SeriesAggregation::Sum);
        Self {
            failure_counts: failures_and_successes.collect(),
            sums: SeriesSelection::new(sums.map(|indicator| &indicator.selector)),
        }
    }
}
