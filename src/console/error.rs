//! The reasons why the console cannot start, or cannot offer an action.

use std::io;

use quorate_client::{
    ClientError, Diagnosis, ErrorKind, OperatorClientError, policy_change::PolicyChangeError,
};
use quorate_config::key_file::KeyFileError;
use quorate_runtime::http::server::ListenError;

/// A failure of the console itself, or of its client.
#[derive(Debug, thiserror::Error)]
pub enum ConsoleError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Cluster(#[from] OperatorClientError),
    #[error(transparent)]
    PolicyChange(#[from] PolicyChangeError),
    #[error("the console verifies what it shows, so it needs the cluster's root")]
    NoRoot,
    #[error("the console needs at least {needed} replicas to confirm anything, but has only {listed}")]
    TooFewReplicas { needed: usize, listed: usize },
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Secret(#[from] KeyFileError),
    #[error("This address is not valid.")]
    InvalidAddress,
    #[error("This {0} no longer waits for a signature. It was decided, replaced or has expired.")]
    Gone(&'static str),
}

impl Diagnosis for ConsoleError {
    fn kind(&self) -> ErrorKind {
        match self {
            Self::Client(error) => error.kind(),
            Self::Cluster(error) => error.kind(),
            Self::PolicyChange(error) => error.kind(),
            Self::NoRoot | Self::TooFewReplicas { .. } => ErrorKind::Usage,
            Self::Listen(_) | Self::Io(_) | Self::Secret(_) => ErrorKind::Failed,
            Self::InvalidAddress | Self::Gone(_) => ErrorKind::Refused,
        }
    }

    fn next_step(&self) -> Option<String> {
        match self {
            Self::Client(error) => error.next_step(),
            Self::Cluster(error) => error.next_step(),
            Self::PolicyChange(error) => error.next_step(),
            Self::NoRoot => Some(
                "pass --root FILE or use a profile; `quorate dev` prints the address of its own console"
                    .to_owned(),
            ),
            Self::TooFewReplicas { .. } => Some("pass --replica for every replica".to_owned()),
            Self::Listen(_) | Self::Io(_) | Self::Secret(_) | Self::InvalidAddress | Self::Gone(_) => None,
        }
    }
}
