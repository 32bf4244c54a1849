//! Clients for the engines that quorate controls, shared by the agent's actuators, discovery and the readers of runs.
//!
//! This crate reads no plans and makes no decisions. Invariant: no error or log contains a secret.

mod access;
pub mod airflow;
mod command;
mod connection;
pub mod discovery;
mod error;
pub mod facts;
mod http;
pub mod kubernetes;
mod prefect;
pub mod reader;
mod secret;
#[cfg(test)]
mod testing;

pub use access::{AccessError, EngineAccess, web_address};
pub use command::run_command;
pub use connection::{Endpoint, HeaderFile, Login, LoginBackoff, RequestError, StoredSecret};
pub use error::ActuatorError;
pub use http::{percent_encode_value, redacted_excerpt, refusal_error, response_excerpt, sensitive_header};
pub use secret::{REDACTION_MARKER, Secret, SecretError, SecretSource};
