//! Advice: the plan that a policy in shadow would have made. Replicas certify it like a plan, so that a quorum stands behind
//! it, and nobody applies it.
//!
//! Its body is that plan's, and its type is its own: the signatures cover the type, so no verifier of plans takes it.
//! Invariant: a [`Certified<Advice>`](crate::certified::Certified) never becomes a certified plan.

use serde::{Deserialize, Serialize};

use crate::plan::Plan;

/// The DSSE type of an advice.
pub const ADVICE_TYPE: &str = "application/vnd.quorate.advice.v1+json";

/// The plan that a policy would have made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Advice(Plan);

impl Advice {
    /// Advises what the plan says.
    #[must_use]
    pub const fn new(plan: Plan) -> Self {
        Self(plan)
    }

    /// What the policy would have done.
    #[must_use]
    pub const fn plan(&self) -> &Plan {
        &self.0
    }

    /// The canonical bytes: what replicas sign.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.0.to_bytes()
    }
}
