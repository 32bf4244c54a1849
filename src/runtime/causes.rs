//! Formats an error and its causes on one line, for logs, events and the command line.
//!
//! This module does not classify errors. Invariant: a cause is omitted if the preceding message already
//! includes it.

use std::error::Error;

/// Returns the error's message followed by its causes, separated by colons.
#[must_use]
pub fn error_chain(error: &(dyn Error + 'static)) -> String {
    let mut previous_message = error.to_string();
    let mut line = previous_message.clone();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        let cause = cause.to_string();
        // Many errors already quote their cause, which must not appear twice.
        if !previous_message.contains(&cause) {
            line = format!("{line}: {cause}");
            previous_message = cause;
        }
    }
    line
}
