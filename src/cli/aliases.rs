//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use std::fmt::Display;

use serde::Serialize;

use crate::{
    Failure,
    output::{CliOutput, OutputError},
};

quorate_types::aliases! {
    impl CliOutput: fn happened[T: Display + Serialize](self, event: &T) -> Result<(), OutputError> = timestamped_event;
    impl CliOutput: fn say(self, text: impl Display) -> Result<(), OutputError> = human_line;
    impl Failure: fn failed(error: impl Into<anyhow::Error>) -> Self = operation_error;
    impl Failure: fn usage(error: impl Into<anyhow::Error>) -> Self = usage_error;
    impl Failure: fn refused(error: impl Into<anyhow::Error>) -> Self = refusal_error;
    impl Failure: fn configuration(error: impl Into<anyhow::Error>) -> Self = config_error;
    impl Failure: fn next(self, advice: impl Into<String>) -> Self = with_hint;
}
