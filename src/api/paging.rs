//! The requests and responses of silences and test pages.
//!
//! Invariant: they concern only the process that is asked, and never reach the log.

use serde::{Deserialize, Serialize};

use quorate_types::{Millis, UnixMillis};

/// The body of `POST /v1/silences`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SilenceRequest {
    /// The name of what to silence, in which `*` stands for any text.
    pub name: String,
    /// How long the silence lasts, up to 30 days. Zero ends the silence with this name.
    pub duration_ms: Millis,
    /// Why, in one line. It may be empty only if the duration is zero.
    #[serde(default)]
    pub reason: String,
}

/// The response of `POST /v1/silences`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SilenceResponse {
    /// When the silence ends, or has ended.
    pub until_ms: UnixMillis,
}

/// The body of `POST /v1/test-page`. It is required, so that a web page cannot make a browser send the request.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TestPageRequest {}

/// The response of `POST /v1/test-page`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TestPageResponse {
    /// The result for each destination.
    pub destinations: Vec<TestPageResult>,
}

/// Whether one destination has accepted a test page.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TestPageResult {
    /// The destination's name.
    pub destination: String,
    /// Why the page has not arrived, if it has not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
