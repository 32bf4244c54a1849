//! The API's paths, each with the token scopes that may use it. Both the routers and the guard use these
//! definitions.
//!
//! The telemetry paths are defined in `quorate_ingest`, and need the scope `ingest`.

use crate::tokens::TokenScope;

/// The scope list of a route that needs no token, such as a health check. Process supervisors have no token,
/// and these responses contain nothing sensitive.
const NO_TOKEN_NEEDED: &[TokenScope] = &[];
pub(crate) const READER_SCOPES: &[TokenScope] = &[TokenScope::Read, TokenScope::Operator];
const AGENT_AND_READER_SCOPES: &[TokenScope] = &[TokenScope::Agent, TokenScope::Read, TokenScope::Operator];
const AGENT_SCOPES: &[TokenScope] = &[TokenScope::Agent];
const OPERATOR_SCOPES: &[TokenScope] = &[TokenScope::Operator];

/// A watcher's page, which readers may GET. A POST to the same path is telemetry.
pub const WATCH_PAGE: &str = "/";

macro_rules! routes {
    ($($name:ident = $path:literal, $scopes:ident;)*) => {
        $(#[doc = concat!("`", $path, "`")] pub const $name: &str = $path;)*
        const ALL: &[(&str, &[TokenScope])] = &[$(($name, $scopes)),*];
    };
}

routes! {
    LIVE = "/livez", NO_TOKEN_NEEDED;
    READY = "/readyz", NO_TOKEN_NEEDED;
    OPENAPI = "/v1/openapi.json", NO_TOKEN_NEEDED;
    METRICS = "/metrics", READER_SCOPES;
    STATUS = "/v1/status", READER_SCOPES;
    STATUS_SUMMARY = "/v1/status/summary", READER_SCOPES;
    STATUS_TARGETS = "/v1/status/targets", READER_SCOPES;
    INCIDENTS = "/v1/incidents", READER_SCOPES;
    PIPELINES = "/v1/pipelines", READER_SCOPES;
    ADVICE = "/v1/advice", READER_SCOPES;
    AUDIT = "/v1/audit/{kind}", READER_SCOPES;
    KEDA = "/v1/keda", READER_SCOPES;
    HAZARDS = "/v1/hazards", READER_SCOPES;
    READINGS = "/v1/readings", READER_SCOPES;
    CURRENT_READINGS = "/v1/readings/current", READER_SCOPES;
    HISTORY = "/v1/history", READER_SCOPES;
    REVIEW = "/v1/review", READER_SCOPES;
    REVIEW_CHANGE = "/v1/review/changes/{digest}", READER_SCOPES;
    WHY = "/v1/why", READER_SCOPES;
    WINDOWS = "/v1/windows", READER_SCOPES;
    BUNDLE = "/v1/bundles/{digest}", READER_SCOPES;
    EVIDENCE_LIST = "/v1/evidence", READER_SCOPES;
    EVIDENCE = "/v1/evidence/{digest}", READER_SCOPES;
    AGENT_KEYS = "/v1/agent-keys", READER_SCOPES;
    MEMBERS = "/v1/members", READER_SCOPES;
    OUTDATED_AGENTS = "/v1/outdated-agents", READER_SCOPES;
    POLICIES = "/v1/policies", READER_SCOPES;
    POLICIES_TEXT = "/v1/policies/text", READER_SCOPES;
    PROPOSALS = "/v1/proposals", READER_SCOPES;
    PROPOSAL_CHECK = "/v1/proposals/check", READER_SCOPES;
    REMEDIES = "/v1/remedies", READER_SCOPES;
    REMOVED_TARGETS = "/v1/removed-targets", READER_SCOPES;
    REMOVED_STOPS = "/v1/removed-targets/stops", READER_SCOPES;
    REPLICAS = "/v1/replicas", READER_SCOPES;
    REPLICA_CASE = "/v1/replicas/{replica}/case", READER_SCOPES;
    SERIES = "/v1/series", READER_SCOPES;
    HEADS = "/v1/heads", AGENT_AND_READER_SCOPES;
    PATTERNS = "/v1/patterns", AGENT_AND_READER_SCOPES;
    PLANS = "/v1/plans", AGENT_AND_READER_SCOPES;
    PREMISE = "/v1/premise", AGENT_AND_READER_SCOPES;
    ROOT = "/v1/roots/{epoch}", AGENT_AND_READER_SCOPES;
    ROSTER = "/v1/rosters/{shard}", AGENT_AND_READER_SCOPES;
    RECEIPTS = "/v1/receipts", AGENT_SCOPES;
    STATE_REPORTS = "/v1/state-reports", AGENT_SCOPES;
    OBJECT_LISTS = "/v1/object-lists", AGENT_SCOPES;
    ENGINE_ERRORS = "/v1/engine-errors", AGENT_SCOPES;
    SILENCES = "/v1/silences", OPERATOR_SCOPES;
    TEST_PAGE = "/v1/test-page", OPERATOR_SCOPES;
    NEXT_ROOT = "/v1/roots", OPERATOR_SCOPES;
    OPERATOR_REQUESTS = "/v1/operator-requests", OPERATOR_SCOPES;
    OPERATOR_REQUEST = "/v1/operator-requests/{digest}", OPERATOR_SCOPES;
}

/// Returns the scopes of the route that serves `path`, or `None` if no listed route does. The slice is empty
/// if no token is needed.
#[must_use]
pub fn scopes_for_path(path: &str) -> Option<&'static [TokenScope]> {
    let serves = |route: &str| {
        let mut parts = path.split('/');
        let fits = |part: &str| parts.next().is_some_and(|given| given == part || part.starts_with('{'));
        route.split('/').all(fits) && parts.next().is_none()
    };
    ALL.iter().find(|(route, _)| serves(route)).map(|(_, scopes)| *scopes)
}
