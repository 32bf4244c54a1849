//! A change to the control cycle's timing parameters, sent as part of a policy change.
//!
//! Invariant: it cannot change the parameters that a replica's components are built with: the window length,
//! the series limit and the checkpoint interval.

use serde::{Deserialize, Serialize};

use quorate_documents::genesis::Parameters;
use quorate_types::Digest;

/// A change to the timing parameters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", schemars(rename = "TimesChange"))]
pub struct TimingChange {
    /// The digest of the current parameters, as seen by the signer.
    pub before: Digest,
    /// The requested parameters.
    pub after: Parameters,
}

impl TimingChange {
    /// Returns the change from the current parameters to the `wanted` ones, or `None` if they are equal.
    #[must_use]
    pub fn from_difference(in_force: &Parameters, wanted: &Parameters) -> Option<Self> {
        (in_force != wanted).then(|| Self { before: Digest::of_value(in_force), after: *wanted })
    }

    /// Returns whether the change keeps the window length, the series limit and the checkpoint interval.
    #[must_use]
    pub fn keeps_fixed_parameters(&self, in_force: &Parameters) -> bool {
        let Parameters { window, series_limit, checkpoint_interval, .. } = *in_force;
        Parameters { window, series_limit, checkpoint_interval, ..self.after } == self.after
    }
}
