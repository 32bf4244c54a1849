//! A replica's response to a request, and the errors of the operator's client.

use quorate_knowledge::operator_request::IDENTICAL_REQUEST;
use quorate_types::{Digest, TargetId};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubmitResponse {
    /// The replica queued the request, or already has it.
    Taken,
    /// The replica rejected the request with this message.
    Refused(String),
    /// The replica did not respond or is temporarily unable to accept the request. The client retries.
    Unanswered(String),
}

/// A failed query or request of an [`OperatorClient`](super::OperatorClient).
#[derive(Debug, thiserror::Error)]
pub enum OperatorClientError {
    /// No root is served by more than half of the replicas.
    #[error("{0}; pin the root with --root")]
    Root(String),
    /// Too few replicas returned the same state.
    #[error("fewer than {needed} replicas agree on the current state: {}", troubles.join("; "))]
    NoAgreement {
        needed: usize,
        /// The errors of the replicas that returned no result.
        troubles: Vec<String>,
    },
    /// No replica serves the plan that awaits approval with a valid certificate.
    #[error("no replica serves plan {0} with a certificate that verifies against the root")]
    NoPlan(Digest),
    #[error("the cluster has no target {0}")]
    UnknownTarget(TargetId),
    #[error("no replica accepted the request: {}", .0.join("; "))]
    Unanswered(Vec<String>),
    /// The request was rejected, either by the state machine or by so many replicas that too few remain to
    /// confirm it.
    #[error("the request is refused: {}", .0.join("; "))]
    Refused(Vec<String>),
    /// Some replicas accepted the request, but it was not committed before the deadline.
    #[error(
        "{taken} of {given} replicas accepted the request, but it was not committed in time; it may \
         still be committed later{}",
        format_other_errors(said)
    )]
    NotCommitted { taken: usize, given: usize, said: Vec<String> },
    #[error(
        "the request is committed, but the client timed out waiting for a certified head that reflects \
             it; check the result with `quorate status`"
    )]
    NoHead,
}

impl OperatorClientError {
    /// Returns whether the request was rejected because its replay-protection counter was too low. The same
    /// operator key had already signed a request with an equal or higher counter.
    #[must_use]
    pub fn is_stale_counter_error(&self) -> bool {
        matches!(self, Self::Refused(reasons) if reasons.iter().any(|reason| is_stale_counter_error(reason)))
    }

    /// Returns whether the request had expired. That message starts the same in every release.
    pub(crate) fn is_expired(&self) -> bool {
        matches!(self, Self::Refused(reasons) if reasons.iter().any(|reason| reason.starts_with("the request expired at ")))
    }

    /// Returns whether the request was refused only because another key had signed the same body.
    pub(crate) fn is_identical_request(&self) -> bool {
        matches!(self, Self::Refused(reasons) if reasons.iter().any(|reason| reason == IDENTICAL_REQUEST))
    }
}

impl SubmitResponse {
    pub(super) const fn is_retried(&self) -> bool {
        matches!(self, Self::Unanswered(_))
    }

    pub(super) const fn is_refusal(&self) -> bool {
        matches!(self, Self::Refused(_))
    }

    /// Returns whether the request was refused for its epoch. That message starts the same in every release.
    pub(crate) fn is_other_epoch(&self) -> bool {
        matches!(self, Self::Refused(reason) if reason.starts_with("the request belongs to epoch "))
    }

    pub(super) fn error(&self) -> Option<&str> {
        match self {
            Self::Taken => None,
            Self::Refused(why) | Self::Unanswered(why) => Some(why),
        }
    }

    /// Returns whether the replica rejected the request because its replay-protection counter was too low.
    /// The same operator key had already signed a request with an equal or higher counter. See
    /// [`OperatorClientError::is_stale_counter_error`].
    #[must_use]
    pub fn is_stale_counter_error(&self) -> bool {
        matches!(self, Self::Refused(reason) if is_stale_counter_error(reason))
    }
}

/// Returns whether `reason` indicates that a request's counter was too low. Error responses have no error
/// code, so this matches the start of the message, which is the same in every release.
fn is_stale_counter_error(reason: &str) -> bool {
    reason.starts_with("its counter ") && reason.contains(" is not above ")
}

fn format_other_errors(response: &[String]) -> String {
    if response.is_empty() {
        String::new()
    } else {
        format!("; other replicas responded: {}", response.join("; "))
    }
}
