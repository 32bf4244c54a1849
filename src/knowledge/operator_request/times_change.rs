//! Other times of the control cycle, as an operator's request asks for them beside policies.
//!
//! Invariant: what the parts of a replica are built from stays: the windows' length, the limit of series and the checkpoints'
//! interval.

use serde::{Deserialize, Serialize};

use quorate_documents::genesis::Parameters;
use quorate_types::Digest;

/// Other times.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TimesChange {
    /// The digest of the parameters that the signer saw in force.
    pub before: Digest,
    /// Those that are to be.
    pub after: Parameters,
}

impl TimesChange {
    /// What makes the wanted times of those in force; `None` when nothing has to.
    #[must_use]
    pub fn between(in_force: &Parameters, wanted: &Parameters) -> Option<Self> {
        (in_force != wanted).then(|| Self { before: Digest::of_value(in_force), after: *wanted })
    }

    /// Whether nothing else changes than what can.
    #[must_use]
    pub fn is_possible(&self, in_force: &Parameters) -> bool {
        let Parameters { window, series_limit, checkpoint_interval, .. } = *in_force;
        Parameters { window, series_limit, checkpoint_interval, ..self.after } == self.after
    }
}
