//! The errors of the operator's client, each with its kind and its next step.
//!
//! This crate prints nothing. The command line turns a kind into an exit code, and the console into an HTTP status.

use std::{error::Error, fmt::Display, io, path::PathBuf};

use crate::{OperatorClientError, ReplicaClientError, RootChainError};
use quorate_config::{IncompleteTarget, key_file::KeyFileError, signer::SignerError};
use quorate_documents::{genesis::format_truncated_names, root::RootError};
use quorate_explain::text::escape_line;
use quorate_knowledge::operator_request::{MAX_TARGET_CHANGE_BYTES, TargetSelection};
use quorate_runtime::{
    causes::error_chain,
    config_file::ConfigError,
    http::client::{ClientSettingsError, HttpError},
};
use quorate_types::ReplicaIndex;

/// What to do when the replicas cannot commit a stop.
pub const STOP_THE_AGENTS: &str = "a stop needs a quorum of replicas. Until it is back, stop the agents instead: run \
    `systemctl stop 'quorate-agent@*'` on their machines, or scale their Deployment to 0. Then see `quorate status`, and \
    repeat this stop before you start them again. If `quorate up` runs the agent, stop that or its unit quorate-up, \
    which also stops its pages. To start it without the agent, first rename agent.toml. Once `quorate stop` \
    has succeeded, rename that back and restart `quorate up`";

/// What the user must do about an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The operation was attempted and failed. It may succeed later.
    Failed,
    /// An argument is missing or wrong.
    Usage,
    /// A verification failed, or permission was denied.
    Refused,
    /// A configuration file is invalid.
    Configuration,
}

/// An error that is ready to be shown to an operator.
pub trait Diagnosis: Error + Sized + Send + Sync + 'static {
    fn kind(&self) -> ErrorKind;

    fn next_step(&self) -> Option<String>;

    /// Returns the error with its causes, and its next step on a second line.
    fn describe(&self) -> String {
        describe_error(self, self.next_step().as_deref())
    }
}

/// Formats an error with its causes, and the next step on a second line.
pub fn describe_error(error: &(dyn Error + 'static), next_step: Option<&str>) -> String {
    let next_step = next_step.map(|step| format!("\n  next: {step}"));
    error_chain(error) + &next_step.unwrap_or_default()
}

/// A failure to connect to the replicas, to query them, or to get a request committed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("cannot read {}", .0.display())]
    Unreadable(PathBuf, #[source] io::Error),
    #[error("{path}: {error}", path = .0.display(), error = .1)]
    InvalidRoot(PathBuf, RootError),
    #[error("cannot read the profile {path}: {error}", path = .0.display(), error = .1)]
    UnreadableProfile(PathBuf, io::Error),
    #[error(transparent)]
    InvalidProfile(ConfigError),
    #[error("{} is neither a profile's name nor a .toml file", .0.display())]
    InvalidProfileName(PathBuf),
    #[error("neither XDG_CONFIG_HOME nor HOME is set; name the profile by its file")]
    NoProfileDirectory,
    #[error(transparent)]
    Settings(#[from] ClientSettingsError),
    #[error(transparent)]
    Address(HttpError),
    #[error(transparent)]
    Signer(#[from] SignerError),
    #[error(transparent)]
    SessionKey(KeyFileError),
    #[error("the replicas in this root require key authentication")]
    KeyRequired,
    #[error("QUORATE_DIR names no usable deployment")]
    NoDeployment,
    #[error("{0}")]
    KeyRefused(String),
    #[error("this command signs a request, so it needs --operator-key <FILE>")]
    NoSigningKey,
    #[error("{}: this key does not belong to any operator listed in the root", .0.display())]
    NotAnOperator(PathBuf),
    #[error(transparent)]
    Cluster(#[from] OperatorClientError),
    #[error(transparent)]
    Replica(#[from] ReplicaClientError),
    #[error(transparent)]
    RootChain(#[from] RootChainError),
    #[error(transparent)]
    NoAnswer(NoAnswer),
    #[error("no replica has answered in time")]
    NoAnswerInTime,
    #[error(transparent)]
    UnreadablePolicies(ConfigError),
    #[error(transparent)]
    IncompletePolicies(IncompleteTarget),
    #[error("the request has {0} bytes, but replicas accept at most {MAX_TARGET_CHANGE_BYTES}")]
    RequestTooLarge(usize),
    #[error("this cluster runs rules version 1, which does not track replica conduct")]
    ConductNotTracked,
    #[error("new evidence against {0} has cancelled the operators' vote to lift its quarantine")]
    LiftCancelled(ReplicaIndex),
    /// A stop has failed. The text names its targets.
    #[error("NOT stopped: {0}")]
    NotStopped(String, #[source] Box<Self>),
    /// Replicas have accepted a stop, but no certified head has shown it in time. The text names its targets.
    #[error("NOT known to be stopped: {0}")]
    StopUnconfirmed(String, #[source] Box<Self>),
    #[error(
        "the epoch changed after the request was sent, so it may have taken effect; see `quorate history`"
    )]
    OutcomeUnknown(#[source] Box<Self>),
}

impl ClientError {
    /// Wraps the error of a stop, so that it first states that these targets are not stopped, or may not be.
    #[must_use]
    pub fn of_stop(self, targets: &TargetSelection) -> Self {
        // After these errors, the stop may have been committed, or may still be.
        if matches!(
            self,
            Self::Cluster(OperatorClientError::NotCommitted { .. } | OperatorClientError::NoHead)
                | Self::OutcomeUnknown(_)
        ) {
            Self::StopUnconfirmed(describe_targets(targets), Box::new(self))
        } else {
            Self::NotStopped(describe_targets(targets), Box::new(self))
        }
    }
}

/// Names the selected targets, or the first few of them.
#[must_use]
pub fn describe_targets(targets: &TargetSelection) -> String {
    match targets {
        TargetSelection::All(_) => "all targets".to_owned(),
        TargetSelection::These(names) => format_truncated_names(names),
    }
}

impl Diagnosis for ClientError {
    fn kind(&self) -> ErrorKind {
        match self {
            Self::Cluster(error) => error.kind(),
            Self::NotStopped(_, error) | Self::StopUnconfirmed(_, error) => error.kind(),
            Self::OutcomeUnknown(_)
            | Self::Unreadable(..)
            | Self::SessionKey(_)
            | Self::Replica(_)
            | Self::RootChain(RootChainError::Request(_))
            | Self::NoAnswer(_)
            | Self::NoAnswerInTime
            | Self::UnreadablePolicies(_)
            | Self::IncompletePolicies(_) => ErrorKind::Failed,
            Self::InvalidProfileName(_)
            | Self::Address(_)
            | Self::KeyRequired
            | Self::NoDeployment
            | Self::NoSigningKey => ErrorKind::Usage,
            Self::InvalidRoot(..)
            | Self::Signer(_)
            | Self::KeyRefused(_)
            | Self::NotAnOperator(_)
            | Self::RootChain(RootChainError::Invalid { .. })
            | Self::RequestTooLarge(_)
            | Self::ConductNotTracked
            | Self::LiftCancelled(_) => ErrorKind::Refused,
            Self::UnreadableProfile(..)
            | Self::InvalidProfile(_)
            | Self::NoProfileDirectory
            | Self::Settings(_) => ErrorKind::Configuration,
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "a next step is optional")]
    fn next_step(&self) -> Option<String> {
        let step = match self {
            Self::Cluster(error) => return error.next_step(),
            // If the user can fix the cause, such as a wrong key, that is better than stopping the agents.
            Self::NotStopped(_, error) if error.kind() != ErrorKind::Failed => return error.next_step(),
            Self::NotStopped(..) | Self::StopUnconfirmed(..) => STOP_THE_AGENTS,
            Self::UnreadableProfile(..) => "see `quorate profile list`",
            Self::NoDeployment => {
                "correct the variable, run `quorate init --engine`, or unset it to reach `quorate dev`"
            }
            Self::KeyRequired => "pass --operator-key, or see `quorate profile --help`",
            Self::NoSigningKey => {
                "pass the flag, or save the key with `quorate profile new`; if the unit quorate-up runs here, use `sudo -u quorate`"
            }
            Self::NotAnOperator(_) => {
                "use an operator's key (a proposer's key can only run `quorate propose`), and check that the root is \
                 this cluster's; `quorate init` writes its operators' keys to DIR/operators"
            }
            // A definite answer shows that the replica was reached, so its address is right.
            Self::NoAnswer(answer) if !answer.is_definite => {
                "check the addresses in --replica or QUORATE_REPLICAS, and see `quorate status`"
            }
            Self::RequestTooLarge(_) => {
                "change some of the targets first, and then the rest in a second request"
            }
            Self::ConductNotTracked => "start an epoch with rules 2: `quorate cluster propose --help`",
            Self::LiftCancelled(replica) => {
                &format!("inspect the evidence with `quorate replica show {replica}`")
            }
            _ => return None,
        };
        Some(step.to_owned())
    }
}

impl Diagnosis for OperatorClientError {
    fn kind(&self) -> ErrorKind {
        if matches!(self, Self::Refused(_) | Self::UnknownTarget(_)) {
            ErrorKind::Refused
        } else {
            ErrorKind::Failed
        }
    }

    fn next_step(&self) -> Option<String> {
        let step = match self {
            Self::Unanswered(_) | Self::NoAgreement { .. } | Self::NoPlan(_) => {
                "see which replicas answer with `quorate status --replica URL`"
            }
            Self::Refused(_) if is_unknown_request(&self.to_string()) => {
                "this request needs newer rules: see docs/upgrade.md"
            }
            Self::NotCommitted { .. } | Self::NoHead => {
                "without a quorum the cluster commits nothing, and agents stop applying plans once their newest head \
                 is stale; check `quorate status`, then retry the request, which is safe"
            }
            Self::Root(_) | Self::Refused(_) | Self::UnknownTarget(_) => return None,
        };
        Some(step.to_owned())
    }
}

/// Returns whether a refusal indicates that the cluster's release or rules do not define the request.
pub(crate) fn is_unknown_request(refusal: &str) -> bool {
    refusal.contains("unknown variant")
}

/// The reason why a request to a replica returned no result.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct NoAnswer {
    pub message: String,
    /// Whether the replica responded that it has no such thing.
    pub(crate) is_definite: bool,
}

impl NoAnswer {
    pub fn new(message: impl Display) -> Self {
        Self::unescaped(escape_line(&message.to_string()))
    }

    /// Keeps control characters, for a message that is escaped later or encoded as JSON.
    pub fn unescaped(message: impl Into<String>) -> Self {
        Self { message: message.into(), is_definite: false }
    }
}
