//! The requests and responses of silences and test pages, and the scope that they need.
//!
//! Invariant: they concern only the process that is asked, and never reach the log.

use serde::{Deserialize, Serialize};

use quorate_documents::root::{OperatorScope, RequestKind};
use quorate_types::{Millis, UnixMillis};

/// An operator's scope that does not allow silences and test pages.
#[derive(Debug, thiserror::Error)]
#[error("silences and test pages need a key that may `stop` without `--on`, but this key's scope is: {0}")]
pub struct PagingScopeError(OperatorScope);

/// Checks that an operator with this scope may start or end a silence, or send a test page.
///
/// A scope with target patterns never may, because a silence also matches policies, sources and the engines'
/// own names, which those patterns do not describe.
///
/// # Errors
/// Returns [`PagingScopeError`] unless the scope allows stopping and has no target patterns.
pub fn check_paging_scope(scope: &OperatorScope) -> Result<(), PagingScopeError> {
    if scope.allows(RequestKind::Stop) && scope.targets.is_none() {
        Ok(())
    } else {
        Err(PagingScopeError(scope.clone()))
    }
}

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

#[cfg(test)]
mod tests {
    use super::check_paging_scope;
    use quorate_documents::root::OperatorScope;

    #[test]
    fn only_a_scope_that_may_stop_every_target_controls_pages() {
        let cases = [
            ("{}", true),
            (r#"{"requests": ["stop"]}"#, true),
            (r#"{"requests": []}"#, false),
            (r#"{"requests": ["resume", "approve", "policies"]}"#, false),
            (r#"{"requests": ["stop"], "targets": ["dagster/*"]}"#, false),
            (r#"{"targets": ["dagster/*"]}"#, false),
        ];
        for (json, is_allowed) in cases {
            let scope: OperatorScope = serde_json::from_str(json).expect("the scope is valid");
            assert_eq!(check_paging_scope(&scope).is_ok(), is_allowed, "{json}");
        }
    }
}
