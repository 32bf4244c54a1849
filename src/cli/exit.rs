//! The exit codes that scripts rely on, and the error type of all commands.
//!
//! Invariant: a failure prints one line that states the problem, and optionally a second line that suggests
//! the next step.

use std::fmt;

use crate::output::OutputError;
use quorate_client::{
    ClientError, Diagnosis as _, ErrorKind, OperatorClientError, ReplicaClientError, audit::ExportError,
    describe_error, policy_change::PolicyChangeError,
};
use quorate_config::signer::SignerError;
use quorate_console::ConsoleError;

/// The process's exit code. The numbers are part of the public interface and never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ExitCode {
    /// The command succeeded.
    Done = 0,
    /// The operation was attempted and failed.
    Failed = 1,
    /// The command-line arguments are invalid.
    Usage = 2,
    /// The system works, but is degraded.
    Degraded = 3,
    /// A verification failed, or permission was denied.
    Refused = 4,
    Configuration = 78,
}

impl From<ExitCode> for std::process::ExitCode {
    fn from(code: ExitCode) -> Self {
        Self::from(code as u8)
    }
}

/// The error that ends a command.
#[derive(Debug)]
pub enum Failure {
    /// The reader closed standard output. The process exits silently.
    OutputClosed,
    /// An error to print on standard error.
    Told {
        code: ExitCode,
        error: anyhow::Error,
        /// A hint that suggests the next step to the user.
        next: Option<String>,
    },
}

impl Failure {
    pub fn new(code: ExitCode, error: impl Into<anyhow::Error>) -> Self {
        Self::Told { code, error: error.into(), next: None }
    }

    /// Creates a failure for an operation that was attempted and failed (exit code 1).
    pub fn operation_error(error: impl Into<anyhow::Error>) -> Self {
        Self::new(ExitCode::Failed, error)
    }

    /// Creates a failure for invalid command-line arguments (exit code 2).
    pub fn usage_error(error: impl Into<anyhow::Error>) -> Self {
        Self::new(ExitCode::Usage, error)
    }

    /// Creates a failure for a failed verification or a denied permission (exit code 4).
    pub fn refusal_error(error: impl Into<anyhow::Error>) -> Self {
        Self::new(ExitCode::Refused, error)
    }

    /// Creates a failure for an invalid configuration (exit code 78).
    pub fn config_error(error: impl Into<anyhow::Error>) -> Self {
        Self::new(ExitCode::Configuration, error)
    }

    /// Adds a hint that suggests the next step to the user.
    #[must_use]
    pub fn with_hint(self, advice: impl Into<String>) -> Self {
        match self {
            Self::OutputClosed => Self::OutputClosed,
            Self::Told { code, error, next: _ } => Self::Told { code, error, next: Some(advice.into()) },
        }
    }

    #[must_use]
    pub const fn code(&self) -> ExitCode {
        match self {
            Self::OutputClosed => ExitCode::Done,
            Self::Told { code, .. } => *code,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OutputClosed => f.write_str("standard output is closed"),
            Self::Told { error, next, .. } => f.write_str(&describe_error(error.as_ref(), next.as_deref())),
        }
    }
}

impl From<OutputError> for Failure {
    fn from(error: OutputError) -> Self {
        match error {
            OutputError::Closed => Self::OutputClosed,
            OutputError::Failed(_) | OutputError::Unencodable(_) => Self::operation_error(error),
        }
    }
}

impl From<ReplicaClientError> for Failure {
    fn from(error: ReplicaClientError) -> Self {
        Self::operation_error(error)
    }
}

macro_rules! from_diagnosis {
    ($($error:ty),*) => {$(
        impl From<$error> for Failure {
            fn from(error: $error) -> Self {
                let code = match error.kind() {
                    ErrorKind::Failed => ExitCode::Failed,
                    ErrorKind::Usage => ExitCode::Usage,
                    ErrorKind::Refused => ExitCode::Refused,
                    ErrorKind::Configuration => ExitCode::Configuration,
                };
                Self::Told { code, next: error.next_step(), error: error.into() }
            }
        }
    )*};
}

from_diagnosis!(ClientError, ConsoleError, ExportError, OperatorClientError, PolicyChangeError);

impl From<SignerError> for Failure {
    fn from(error: SignerError) -> Self {
        ClientError::from(error).into()
    }
}

#[cfg(test)]
mod tests {
    use super::{ExitCode, Failure};
    use crate::output::OutputError;

    #[test]
    fn a_failure_names_its_causes_and_what_to_do_next() {
        let cause = std::io::Error::from(std::io::ErrorKind::AddrInUse);
        let error = anyhow::Error::new(cause).context("cannot listen on 127.0.0.1:4318");
        let failure = Failure::operation_error(error).with_hint("choose another port with --otlp-port");
        assert_eq!(
            failure.to_string(),
            "cannot listen on 127.0.0.1:4318: address in use\n  next: choose another port with --otlp-port"
        );
        assert_eq!(failure.code(), ExitCode::Failed);
    }

    #[test]
    fn a_cause_already_included_in_the_message_is_printed_once() {
        #[derive(Debug, thiserror::Error)]
        #[error("root: {0}")]
        struct WrappingError(#[from] std::io::Error);
        let reported = || WrappingError(std::io::Error::other("it is cut"));
        assert_eq!(Failure::operation_error(reported()).to_string(), "root: it is cut");
        let wrapped = anyhow::Error::new(reported()).context("cannot verify root.json");
        assert_eq!(Failure::operation_error(wrapped).to_string(), "cannot verify root.json: root: it is cut");
    }

    #[test]
    fn a_closed_stdout_exits_successfully() {
        assert_eq!(Failure::from(OutputError::Closed).code(), ExitCode::Done);
    }
}
