//! Classifies faulty responses from replicas, and counts them per replica.
//!
//! Documents are validated by the decision logic, not here. Invariant: text from a replica is truncated to
//! [`MAX_QUOTED_CHARS`] and stripped of control characters before it reaches a terminal or log.

use std::{collections::BTreeMap, fmt, sync::Arc};

use serde::{Deserialize, Serialize};

use quorate_documents::certified::CertificateError;
use quorate_runtime::http::client::HttpError;

/// The maximum number of characters to quote from a replica's response.
const MAX_QUOTED_CHARS: usize = 200;

/// The kinds of faulty replica response, ranging from no response to conflicting certified documents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ResponseFaultKind {
    /// The replica is unreachable, has an untrusted certificate, closed the connection, or does not speak
    /// HTTP.
    Unreachable,
    /// The complete response did not arrive in time.
    Slow,
    /// The response is larger than any that an honest replica sends.
    TooLarge,
    /// The response has an unexpected HTTP status. Redirects are not followed.
    Status,
    /// The response body is not the expected JSON.
    Malformed,
    /// A document failed verification.
    Uncertified,
    /// A document is validly signed but is for a different shard, target or plan.
    Foreign,
    /// The head is older than one received earlier. An honest replica that lags also causes this.
    OldHead,
    /// The head is not from the latest epoch that the agent has seen. This can also happen with an honest
    /// replica that is in an earlier or a later epoch than the agent.
    OtherEpoch,
    /// The replica does not have the plan that the head references. An honest replica that lags also causes
    /// this.
    NoPlan,
    /// A certified document contradicts another one.
    Contradiction,
}

impl ResponseFaultKind {
    pub(crate) const fn from_certificate_error(error: &CertificateError) -> Self {
        match error {
            CertificateError::Envelope(_) | CertificateError::Body(_) => Self::Uncertified,
            CertificateError::WrongCluster { .. } | CertificateError::WrongEpoch { .. } => Self::Foreign,
        }
    }

    /// Returns true if only a malicious replica can cause this fault, and false if a lagging or overloaded
    /// honest replica can too. The agent's receipts count the faults of the first kind.
    #[must_use]
    pub const fn is_sign_of_attack(self) -> bool {
        match self {
            Self::Uncertified | Self::Foreign | Self::Contradiction => true,
            Self::Unreachable
            | Self::Slow
            | Self::TooLarge
            | Self::Status
            | Self::Malformed
            | Self::OldHead
            | Self::OtherEpoch
            | Self::NoPlan => false,
        }
    }
}

impl fmt::Display for ResponseFaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unreachable => "no response",
            Self::Slow => "response timed out",
            Self::TooLarge => "response too large",
            Self::Status => "unexpected HTTP status",
            Self::Malformed => "malformed response",
            Self::Uncertified => "document failed verification",
            Self::Foreign => "unrelated document",
            Self::OldHead => "outdated head",
            Self::OtherEpoch => "head from another epoch",
            Self::NoPlan => "missing plan",
            Self::Contradiction => "contradiction",
        })
    }
}

/// A faulty replica response, with its kind and an explanation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResponseFault {
    pub(crate) kind: ResponseFaultKind,
    pub(crate) why: String,
}

impl ResponseFault {
    pub(crate) fn new(kind: ResponseFaultKind, why: impl fmt::Display) -> Self {
        Self { kind, why: sanitize_untrusted_text(&why.to_string()) }
    }

    pub(crate) fn from_http_error(error: &HttpError) -> Self {
        let kind = match error {
            HttpError::Address(_)
            | HttpError::TokenInClear(_)
            | HttpError::Untrusted { .. }
            | HttpError::MediaType(_)
            | HttpError::Unreachable { .. } => ResponseFaultKind::Unreachable,
            HttpError::Timeout { .. } => ResponseFaultKind::Slow,
            HttpError::TooLarge { .. } => ResponseFaultKind::TooLarge,
        };
        Self::new(kind, error)
    }
}

/// The number of faults per replica and kind since the agent started.
#[derive(Debug, Default)]
pub(crate) struct ResponseFaultCounts(BTreeMap<(Arc<str>, ResponseFaultKind), u64>);

impl ResponseFaultCounts {
    /// Counts one fault. Returns the new count if it should be logged, which is at 1, 2, 4, 8 and so on. A
    /// replica whose every response is faulty then cannot flood the log, and the log still shows its count
    /// within a factor of two.
    pub(crate) fn record_fault(&mut self, replica: &Arc<str>, kind: ResponseFaultKind) -> Option<u64> {
        let count = self.0.entry((Arc::clone(replica), kind)).or_default();
        *count = count.saturating_add(1);
        count.is_power_of_two().then_some(*count)
    }
}

/// Truncates untrusted text and replaces its control characters with spaces.
fn sanitize_untrusted_text(words: &str) -> String {
    let plain = |char: char| if char.is_control() { ' ' } else { char };
    let mut quoted: String = words.chars().take(MAX_QUOTED_CHARS).map(plain).collect();
    if words.chars().nth(MAX_QUOTED_CHARS).is_some() {
        quoted.push('…');
    }
    quoted
}

#[cfg(test)]
mod tests {
    use super::{MAX_QUOTED_CHARS, ResponseFault, ResponseFaultCounts, ResponseFaultKind};
    use std::sync::Arc;

    #[test]
    fn fault_counts_are_reported_at_powers_of_two_per_replica_and_kind() {
        let (mut tally, a, b) = (ResponseFaultCounts::default(), Arc::from("a"), Arc::from("b"));
        let reported: Vec<u64> =
            (0..10).filter_map(|_| tally.record_fault(&a, ResponseFaultKind::Slow)).collect();
        assert_eq!(reported, [1, 2, 4, 8]);
        assert_eq!(tally.record_fault(&a, ResponseFaultKind::Status), Some(1));
        assert_eq!(tally.record_fault(&b, ResponseFaultKind::Slow), Some(1));
    }

    #[test]
    fn untrusted_text_is_truncated_and_stripped_of_control_characters() {
        let fault =
            ResponseFault::new(ResponseFaultKind::Malformed, format!("\u{1b}[2J\n{}", "x".repeat(10_000)));
        assert!(fault.why.starts_with(" [2J xxx"), "{}", fault.why);
        assert_eq!(fault.why.chars().count(), MAX_QUOTED_CHARS + 1);
        assert_eq!(ResponseFault::new(ResponseFaultKind::Malformed, "short").why, "short");
    }
}
