//! Advice: the plan that a policy in shadow mode would have issued. A quorum certifies it like a plan, but it
//! is never applied.
//!
//! It has the same body as the plan but a different DSSE type. Signatures cover the type, so advice never
//! verifies as a plan. Invariant: a [`Certified<Advice>`](crate::certified::Certified) never becomes a
//! certified plan.

use serde::{Deserialize, Serialize};

use crate::plan::Plan;

/// The DSSE type of an advice document: the plan that a policy in shadow mode would have issued.
pub const ADVICE_TYPE: &str = "application/vnd.quorate.advice.v1+json";

/// The plan that a policy in shadow mode would have issued.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Advice(Plan);

impl Advice {
    /// Marks a plan as a shadow-mode plan, which is never applied.
    #[must_use]
    pub const fn new(plan: Plan) -> Self {
        Self(plan)
    }

    /// Returns the plan that the policy would have issued.
    #[must_use]
    pub const fn plan(&self) -> &Plan {
        &self.0
    }

    /// Returns the canonical bytes that replicas sign.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.0.to_bytes()
    }
}
