//! The settings of the Airflow actuator: the server, the login, and the pool or DAG to control.

use std::{fmt, time::Duration};

use crate::actuator::SecretError;
use quorate_engines::{
    Endpoint,
    airflow::{AirflowApi, AirflowLogin},
};
use quorate_runtime::http::client::HttpError;

/// The maximum name length. Airflow's name columns hold 250 characters for DAGs and 256 for pools.
const MAX_NAME_LENGTH: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AirflowSettings {
    /// The base URL of Airflow's API server, including any path prefix, such as `http://127.0.0.1:8080`.
    pub url: String,
    /// Whether to allow sending the Airflow password or token to another machine over plain http://.
    pub in_clear: bool,
    /// The credentials that the agent uses for Airflow.
    pub login: AirflowLogin,
    /// The pool or DAG that the agent controls.
    pub target: AirflowTarget,
    /// The timeout for one request.
    pub timeout: Duration,
}

impl AirflowSettings {
    pub(crate) fn open_api(&self, endpoint: Endpoint) -> AirflowApi {
        AirflowApi::new(endpoint, self.login.clone().into(), self.timeout)
    }
}

/// The Airflow resource that a target refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AirflowTarget {
    /// The slots of the pool with this name.
    Pool(String),
    /// The paused state of the DAG with this id.
    Dag(String),
    /// The failed tasks of the DAG with this id.
    FailedTasks(String),
}

impl AirflowTarget {
    pub(crate) const fn name_mut(&mut self) -> &mut String {
        let (Self::Pool(name) | Self::Dag(name) | Self::FailedTasks(name)) = self;
        name
    }

    pub(super) fn check(&self) -> Result<(), AirflowSettingsError> {
        let (Self::Pool(name) | Self::Dag(name) | Self::FailedTasks(name)) = self;
        if name.is_empty() || name == "~" || name.chars().count() > MAX_NAME_LENGTH {
            return Err(AirflowSettingsError::Name(name.clone()));
        }
        Ok(())
    }
}

impl fmt::Display for AirflowTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pool(name) => write!(f, "Airflow pool {name}"),
            Self::Dag(id) => write!(f, "Airflow DAG {id}"),
            Self::FailedTasks(id) => write!(f, "the failed tasks of Airflow DAG {id}"),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum AirflowSettingsError {
    #[error(transparent)]
    Address(#[from] HttpError),
    /// The secret would be sent unencrypted to another machine.
    #[error("{0} is not on this machine: use https:// to send a password or token there")]
    InClear(String),
    #[error(
        "{0:?} is not a valid pool or DAG name: it must have 1 to 256 characters and must not be `~`, \
             which Airflow treats as a wildcard"
    )]
    Name(String),
    #[error(transparent)]
    Secret(#[from] SecretError),
}
