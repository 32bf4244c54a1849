//! What a plan assumes, which an agent asks just before it applies the plan (ADR 0028).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use quorate_documents::finding::Interval;
use quorate_types::Quantity;

/// The response of `GET /v1/premise`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ServedPremise {
    pub premise: Premise,
    /// Whether the newest window proves that the symptom is over. Events that have merely become rare do not.
    pub has_gone: bool,
}

/// What a plan assumes besides its target's state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Premise {
    /// The policy that made the plan. A proposal's plan has none.
    pub policy: Option<String>,
    /// The policy's condition, if it is a threshold on a gauge.
    pub gauge: Option<GaugePremise>,
    /// Whether the plan resumes its target on the assumption that quorate paused it.
    pub resumes_own_pause: bool,
}

/// A threshold on a gauge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GaugePremise {
    /// The metric's name.
    pub name: String,
    /// The attributes that select its series.
    pub attributes: BTreeMap<String, String>,
    /// Whether the symptom is a high value.
    pub is_above: bool,
    /// The value at which the symptom starts, as a decimal number.
    pub threshold: String,
    /// The value at which the symptom ends, as a decimal number.
    pub until: String,
}

impl GaugePremise {
    /// Returns whether every value in this range ends the symptom.
    #[must_use]
    pub fn is_ended_by(&self, value: Interval) -> bool {
        let (Ok(threshold), Ok(until)) = (self.threshold.parse::<Quantity>(), self.until.parse::<Quantity>())
        else {
            // A threshold that cannot be parsed proves nothing.
            return false;
        };
        // The symptom starts at `threshold` and ends at `until`. The two may be equal, and a value that is
        // exactly on them still starts it, so both tests are needed.
        if self.is_above {
            value.high <= until && value.high < threshold
        } else {
            value.low >= until && value.low > threshold
        }
    }
}
