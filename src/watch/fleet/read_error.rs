//! The error that a fleet stores when a read from its engine fails.

use quorate_engines::RequestError;
use quorate_runtime::causes::error_chain;

/// The message of a failed request, followed by its causes. It is stored as text so that it can be cloned.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct ReadError {
    pub(super) message: String,
}

impl ReadError {
    pub(super) fn new(error: &RequestError) -> Self {
        Self { message: error_chain(error) }
    }

    pub(crate) fn message(&self) -> &str {
        &self.message
    }
}
