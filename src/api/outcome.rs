//! The response of `GET /v1/operator-requests/{digest}`: the outcome of an operator's request.

use serde::{Deserialize, Serialize};

use quorate_knowledge::operator_request::OperatorAction;
use quorate_types::{Digest, HeadNumber, Height, Shard};

/// The outcome of an operator request that consensus has ordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RequestOutcome {
    /// SHA-256 of the request's body.
    pub digest: Digest,
    /// The operator's name.
    pub operator: String,
    /// The height of the block that contains the request. Absent if this replica never received that block.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub height: Option<Height>,
    /// Whether the request took effect.
    #[serde(flatten)]
    pub outcome: RequestEffect,
}

/// Whether a request took effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "status", rename_all = "snake_case")]
pub enum RequestEffect {
    /// The request took effect: it is in a committed block, and the state machine accepted it.
    Committed {
        /// The requested action.
        request: OperatorAction,
        /// The first head of each shard that reflects the request. Empty if the request changes no head.
        heads: Vec<HeadMark>,
    },
    /// The request is in a committed block, but was rejected and changed nothing.
    Refused {
        /// The machine-readable reason.
        reason: String,
        /// The human-readable reason.
        why: String,
    },
    /// The request is older than this replica's request history. The replica stores only whether it took
    /// effect.
    OrderedBefore {
        /// Whether the request took effect.
        took_effect: bool,
    },
}

impl RequestEffect {
    #[must_use]
    pub const fn took_effect(&self) -> bool {
        match self {
            Self::Committed { .. } => true,
            Self::Refused { .. } => false,
            Self::OrderedBefore { took_effect } => *took_effect,
        }
    }
}

/// A reference to a head, by shard and number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HeadMark {
    /// The head's shard.
    pub shard: Shard,
    /// The head's number.
    pub number: HeadNumber,
}
