//! The condition `failing`, which counts failures since the last success (since rules version 4).
//!
//! The fold computes the count (FOLD-R11 to FOLD-R13). This module only describes and validates it.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

use super::{Indicator, SeriesAggregation, Statistic};
use crate::observation::SeriesKey;
use quorate_types::Quantity;

/// The largest `times`. More failures in a row than this are better counted over a period.
const MAX_TIMES: u32 = 1_000_000;

/// A number of failures without a success in between. The policy's main query counts the failures.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Failing {
    /// The count at which the symptom starts.
    pub times: u32,
    pub failure_filter: LabelFilter,
    /// The query whose increase resets the count.
    pub successes: Indicator,
    pub success_filter: LabelFilter,
}

/// Narrows a selector by sets of label values.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct LabelFilter {
    /// A series must have each of these labels, with one of its values.
    pub only: BTreeMap<String, BTreeSet<String>>,
    /// A series must have none of these values.
    pub except: BTreeMap<String, BTreeSet<String>>,
}

impl LabelFilter {
    #[must_use]
    pub fn allows(&self, key: &SeriesKey) -> bool {
        let has = |label: &String, values: &BTreeSet<String>| {
            let value = key.attributes.get(label).or_else(|| key.resource.get(label));
            value.is_some_and(|value| values.contains(&value.to_string()))
        };
        self.only.iter().all(|(label, values)| has(label, values))
            && !self.except.iter().any(|(label, values)| has(label, values))
    }
}

impl Failing {
    #[must_use]
    pub fn threshold(&self) -> Quantity {
        Quantity::from_u64(self.times.into())
    }

    /// Validates the condition. `failures` is the policy's main query.
    ///
    /// # Errors
    /// Returns a message that names the invalid key.
    pub fn check(&self, failures: &Indicator) -> Result<(), &'static str> {
        let is_count = |query: &Indicator| {
            query.statistic == Statistic::Increase && query.combine == SeriesAggregation::Sum
        };
        let filters = [&self.failure_filter, &self.success_filter];
        let mut value_sets =
            filters.iter().flat_map(|filter| filter.only.values().chain(filter.except.values()));
        if !(1..=MAX_TIMES).contains(&self.times) {
            Err("`times` must be from 1 to 1,000,000")
        } else if !is_count(failures) || !is_count(&self.successes) {
            Err("`failures` and `successes` are counters, whose increases are added up")
        } else if *failures == self.successes && self.failure_filter == self.success_filter {
            Err("`failures` and `successes` select the same series, so every failure would reset the count")
        } else if value_sets.any(BTreeSet::is_empty) {
            Err("each label in `only` and `except` needs at least one value")
        } else {
            Ok(())
        }
    }
}
