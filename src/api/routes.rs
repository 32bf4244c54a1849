//! The API's paths, each with the token scopes that may use it. Both the routers and the guard use these
//! definitions.
//!
//! The telemetry paths are defined in `quorate_ingest`, and need the scope `ingest`.

use crate::tokens::TokenScope;

/// The scope list of a route that needs no token, such as a health check. Process supervisors have no token,
/// and these responses contain nothing sensitive.
const OPEN: &[TokenScope] = &[];
const READERS: &[TokenScope] = &[TokenScope::Read, TokenScope::Operator];
const AGENTS_AND_READERS: &[TokenScope] = &[TokenScope::Agent, TokenScope::Read, TokenScope::Operator];
const AGENTS: &[TokenScope] = &[TokenScope::Agent];
const OPERATORS: &[TokenScope] = &[TokenScope::Operator];

macro_rules! routes {
    ($($name:ident = $path:literal, $scopes:ident;)*) => {
        $(#[doc = concat!("`", $path, "`")] pub const $name: &str = $path;)*
        const ALL: &[(&str, &[TokenScope])] = &[$(($name, $scopes)),*];
    };
}

routes! {
    LIVE = "/livez", OPEN;
    READY = "/readyz", OPEN;
    OPENAPI = "/v1/openapi.json", OPEN;
    METRICS = "/metrics", READERS;
    STATUS = "/v1/status", READERS;
    STATUS_SUMMARY = "/v1/status/summary", READERS;
    STATUS_TARGETS = "/v1/status/targets", READERS;
    ADVICE = "/v1/advice", READERS;
    BUNDLE = "/v1/bundles/{digest}", READERS;
    EVIDENCE_LIST = "/v1/evidence", READERS;
    EVIDENCE = "/v1/evidence/{digest}", READERS;
    OUTDATED_AGENTS = "/v1/outdated-agents", READERS;
    POLICIES = "/v1/policies", READERS;
    POLICIES_TEXT = "/v1/policies/text", READERS;
    REMOVED_TARGETS = "/v1/removed-targets", READERS;
    REPLICAS = "/v1/replicas", READERS;
    REPLICA_CASE = "/v1/replicas/{replica}/case", READERS;
    SERIES = "/v1/series", READERS;
    HEADS = "/v1/heads", AGENTS_AND_READERS;
    PLANS = "/v1/plans", AGENTS_AND_READERS;
    ROOT = "/v1/roots/{epoch}", AGENTS_AND_READERS;
    ROSTER = "/v1/rosters/{shard}", AGENTS_AND_READERS;
    RECEIPTS = "/v1/receipts", AGENTS;
    STATE_REPORTS = "/v1/state-reports", AGENTS;
    NEXT_ROOT = "/v1/roots", OPERATORS;
    OPERATOR_REQUESTS = "/v1/operator-requests", OPERATORS;
    OPERATOR_REQUEST = "/v1/operator-requests/{digest}", OPERATORS;
}

/// Returns the scopes of the route that serves `path`, or `None` if no listed route does. The slice is empty
/// if no token is needed.
#[must_use]
pub fn scopes(path: &str) -> Option<&'static [TokenScope]> {
    let serves = |route: &str| {
        let mut parts = path.split('/');
        let fits = |part: &str| parts.next().is_some_and(|given| given == part || part.starts_with('{'));
        route.split('/').all(fits) && parts.next().is_none()
    };
    ALL.iter().find(|(route, _)| serves(route)).map(|(_, scopes)| *scopes)
}
