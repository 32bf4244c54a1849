//! Clients for the engines that quorate controls, shared by the agent's actuators and by discovery.
//!
//! This crate reads no plans and makes no decisions. Invariant: no error or log contains a secret.

pub mod airflow;
mod command;
pub mod discovery;
mod error;
mod http;
pub mod kubernetes;
mod secret;

pub use command::run_command;
pub use error::ActuatorError;
pub use http::{percent_encode_value, redacted_excerpt, refusal_error, response_excerpt, sensitive_header};
pub use secret::{REDACTION_MARKER, Secret, SecretError, SecretSource};
