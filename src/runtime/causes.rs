//! An error with its causes in one line, as logs, events and the command line tell it.
//!
//! It judges no error. Invariant: a cause that the error before it tells itself is not told again.

use std::error::Error;

/// The error and what caused it, joined by colons.
#[must_use]
pub fn with_causes(error: &(dyn Error + 'static)) -> String {
    let mut last = error.to_string();
    let mut line = last.clone();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        let cause = cause.to_string();
        if !last.contains(&cause) {
            line = format!("{line}: {cause}");
            last = cause;
        }
    }
    line
}
