//! Converts a `[[conservation]]` table into a policy without an action. The policy checks that a source's
//! inflow minus its outflow matches the change in its stock.
//!
//! Invariant: the inflow, outflow and stock series all come from the one source that the table names.

use super::{
    fields::{check_policy_name, check_series},
    text::{ConservationText, SeriesText, TermText},
};
use quorate_documents::{
    genesis::Parameters,
    policy::{Condition, Indicator, Policy, SeriesAggregation, Statistic},
};
use quorate_runtime::config_file::{ConfigError, ConfigText};
use quorate_types::Quantity;

/// The maximum number of windows over which a conservation check (inflow minus outflow must match the change
/// in stock) in a policy file may sum: one hour of 10 s windows. A genesis allows more windows, because
/// durations are rounded when they are scaled for a replay.
const MAX_SUMMED_WINDOWS: u64 = 360;

impl ConservationText {
    /// Converts the table into a policy without an action. The inflow is the policy's indicator.
    pub(super) fn into_policy(
        self,
        parameters: &Parameters,
        source: ConfigText<'_>,
    ) -> Result<Policy, ConfigError> {
        check_policy_name(&self.name, source)?;
        let selector_of = |TermText { name, attributes }: TermText| {
            check_series(SeriesText { name, source: Some(self.source.clone()), attributes }, source)
        };
        let selector = selector_of(self.inflow)?;
        let outflow = selector_of(self.outflow)?;
        let stock = selector_of(self.stock)?;
        let tolerance = self.tolerance.get_ref().0;
        if tolerance < Quantity::ZERO {
            return Err(source.error(self.tolerance.span(), "tolerance must not be below zero"));
        }
        let over = self.over.get_ref().0;
        if !(parameters.window..=parameters.window.times(MAX_SUMMED_WINDOWS)).contains(&over) {
            let message = format!("`over` must be a duration of 1 to {MAX_SUMMED_WINDOWS} windows");
            return Err(source.error(self.over.span(), message));
        }
        Ok(Policy {
            name: self.name.into_inner(),
            indicator: Indicator {
                selector,
                statistic: Statistic::Increase,
                combine: SeriesAggregation::Sum,
            },
            condition: Condition::Conservation { outflow, stock, tolerance, over },
            action: None,
            for_each: None,
            over: None,
        })
    }
}
