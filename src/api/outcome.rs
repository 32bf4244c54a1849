//! The response of `GET /v1/operator-requests/{digest}`: the outcome of an operator's request.

use serde::{Deserialize, Serialize};

use quorate_knowledge::operator_request::OperatorAction;
use quorate_types::{Digest, HeadNumber, Height, Shard};

/// What became of a request that was ordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RequestOutcome {
    /// SHA-256 of the request's body.
    pub digest: Digest,
    /// The operator's name.
    pub operator: String,
    /// The height of the block that it stands in; `None` when this replica never saw the block.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub height: Option<Height>,
    /// What became of it.
    #[serde(flatten)]
    pub outcome: Outcome,
}

/// Whether a request took effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "status", rename_all = "snake_case")]
pub enum Outcome {
    /// It took effect: it stands in a committed block, and the fold accepted it.
    Committed {
        /// What was asked for.
        request: OperatorAction,
        /// The first heads that tell of it, one a shard; none when it changes no head.
        heads: Vec<HeadMark>,
    },
    /// It stands in a committed block and changed nothing.
    Refused {
        /// The reason's name.
        reason: String,
        /// The reason, for people.
        why: String,
    },
    /// It was ordered before what this replica remembers of requests, whose state tells only this of it.
    OrderedBefore {
        /// Whether it took effect.
        took_effect: bool,
    },
}

impl Outcome {
    /// Whether the request took effect.
    #[must_use]
    pub const fn took_effect(&self) -> bool {
        match self {
            Self::Committed { .. } => true,
            Self::Refused { .. } => false,
            Self::OrderedBefore { took_effect } => *took_effect,
        }
    }
}

/// A head by its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HeadMark {
    /// Its shard.
    pub shard: Shard,
    /// Its number.
    pub number: HeadNumber,
}
