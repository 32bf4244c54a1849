//! `GET /v1/replicas`: the agreed conduct of all replicas. `GET /v1/replicas/{replica}/case`: one replica's
//! case (its conduct record), signed by this replica.
//!
//! Each response is only this replica's own view. Combining f + 1 identical cases gives a verifiable
//! document. Invariant: only data derived from the log is served.

use axum::{
    Json, Router,
    extract::{Path, State, rejection::PathRejection},
    routing::get,
};
use std::sync::Arc;

use super::{AgentApi, ApiError, EpochMembers};
use quorate_api::routes;
use quorate_knowledge::{conduct::ConductOverview, fold::ConductState};
use quorate_types::{Envelope, ReplicaIndex};

pub(super) fn router() -> Router<AgentApi> {
    Router::new()
        .route(routes::REPLICAS, get(get_conduct_overview))
        .route(routes::REPLICA_CASE, get(get_conduct_record))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .get(
            "/v1/replicas",
            "Each replica's standing, its misbehaviour patterns and the sanctions against it, the \
                 connectivity between replicas, and the cluster-wide threat level",
        )
        .json_response::<ConductOverview>(200, "The conduct of all replicas as of the newest closed window")
        .error_responses(&[(404, "The cluster runs rules 1, which do not track conduct")]);
    document
        .get("/v1/replicas/{replica}/case", "All observed and proven misbehaviour of one replica")
        .path_parameter::<ReplicaIndex>("replica", "The replica's name, such as `r2`")
        .json_response::<Envelope>(
            200,
            "The named replica's conduct record, signed by the responding replica. `quorate replica \
                 show --out` collects signatures from f+1 replicas, so that at least one is honest",
        )
        .error_responses(&[
            (400, "The name is malformed"),
            (404, "The replica does not exist, or the cluster runs rules 1"),
        ]);
}

impl AgentApi {
    pub(super) fn conduct_state(&self) -> Result<Arc<ConductState>, ApiError> {
        let why = "this cluster runs rules 1, which do not track conduct: start an epoch with rules 2, see \
             docs/upgrade.md";
        self.conduct.borrow().clone().ok_or_else(|| ApiError::NotFound(why.to_owned()))
    }
}

async fn get_conduct_overview(State(api): State<AgentApi>) -> Result<Json<ConductOverview>, ApiError> {
    Ok(Json(api.conduct_state()?.overview(&api.members.committee, &api.members.operators)))
}

/// Serves one replica's conduct record (its case), signed with this replica's key.
async fn get_conduct_record(
    State(api): State<AgentApi>,
    path: Result<Path<ReplicaIndex>, PathRejection>,
) -> Result<Json<Envelope>, ApiError> {
    let Path(replica) = path?;
    let EpochMembers { operators, committee, key } = &*api.members;
    let conduct = api.conduct_state()?;
    let evidence_log = Arc::clone(&api.evidence.borrow());
    let case = conduct.build_conduct_case(replica, committee, operators, &evidence_log);
    case.map(|case| Json(case.sign(key)))
        .ok_or_else(|| ApiError::NotFound(format!("there is no replica {replica}")))
}
