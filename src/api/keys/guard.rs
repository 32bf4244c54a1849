//! The authorization middleware of the listener on which clients authenticate with their keys.
//!
//! A role has the routes of the token scope of the same name. Invariant: a key without a role reaches no route,
//! not even a health check.

use axum::{
    Json, Router,
    extract::Request,
    http::{StatusCode, header},
    middleware::{Next, from_fn},
    response::{IntoResponse as _, Response},
};
use serde_json::json;
use std::{collections::BTreeSet, sync::Arc};

use super::session::SessionGrant;
use crate::tokens::{Denial, GuardCounters, TokenScope, required_scopes};
use quorate_ingest::endpoint::AllowedSources;
use quorate_runtime::{
    clock::wall_clock,
    http::server::{ClientKey, ClientName},
};
use quorate_types::{Digest, KeyId, PublicKey, SourceId};

/// The key on whose behalf a request was sent. Only the listener for keys adds it to a request.
#[derive(Clone, Copy, Debug)]
pub struct AuthenticatedKey(pub KeyId);

/// The role of a key that is registered in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyHolder {
    /// An operator, or an owner.
    Operator,
    /// An agent that is bound to at least one target.
    Agent,
    /// A proposer, which may read and submit requests.
    Proposer,
    /// A registered relay.
    Relay {
        name: String,
        /// The sources that it may carry.
        sources: BTreeSet<SourceId>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyDenial {
    /// The key was never registered in the cluster, or has been removed.
    Unknown,
    /// The key is not registered in this replica's state, but that state may be out of date.
    NotYetKnown,
    /// The key belongs to this operator, and is suspended.
    Suspended(String),
}

/// Adds the middleware that admits a request only if its client's key has a role that may use the route.
/// `look_up` returns the current role of a key. Its second argument is whether the request is for a telemetry
/// route, which decides the role of a key that is both an agent's and a relay's.
pub fn protect_routes(
    routes: Router,
    cluster: Digest,
    counters: Arc<GuardCounters>,
    look_up: impl Fn(&PublicKey, bool) -> Result<KeyHolder, KeyDenial> + Clone + Send + Sync + 'static,
) -> Router {
    routes.layer(from_fn(move |mut request: Request, next: Next| {
        let verdict = authorize(&mut request, cluster, &look_up).map_err(|refusal| {
            counters.record_denial(refusal.denial);
            refusal.into_response()
        });
        async move {
            match verdict {
                Ok(()) => next.run(request).await,
                Err(response) => response,
            }
        }
    }))
}

struct Refusal {
    status: StatusCode,
    denial: Denial,
    why: String,
    /// The client's key, if it is suspended. A client that suspends its own key waits for this.
    suspended: Option<KeyId>,
}

impl Refusal {
    fn new(denial: Denial, why: impl Into<String>) -> Self {
        let status =
            if denial == Denial::WrongScope { StatusCode::FORBIDDEN } else { StatusCode::UNAUTHORIZED };
        Self { status, denial, why: why.into(), suspended: None }
    }

    fn into_response(self) -> Response {
        let mut body = json!({"error": self.why});
        if let Some(keyid) = self.suspended {
            body["suspended"] = json!(keyid);
        }
        (self.status, Json(body)).into_response()
    }
}

/// Checks that the client's key has a role that may use the request's route. On success, adds the key to the
/// request, and for a relay also its name and its allowed sources.
fn authorize(
    request: &mut Request,
    cluster: Digest,
    look_up: impl Fn(&PublicKey, bool) -> Result<KeyHolder, KeyDenial>,
) -> Result<(), Refusal> {
    let key = acting_key(request, cluster)?;
    let path = request.uri().path();
    let scopes = required_scopes(path);
    let is_telemetry_route = scopes.contains(&TokenScope::Ingest);
    let holder = look_up(&key, is_telemetry_route).map_err(|denial| describe_denial(denial, key.id()))?;
    let (role, scope) = role_and_scope(&holder, path);
    // Every role may use the routes without a scope, and may fetch roots, which it needs to follow epochs.
    let is_allowed = scopes.is_empty() || scopes.contains(&scope) || path.starts_with("/v1/roots/");
    if !is_allowed {
        return Err(Refusal::new(
            Denial::WrongScope,
            format!("the key belongs to {role}, and may not use this route"),
        ));
    }
    request.extensions_mut().insert(AuthenticatedKey(key.id()));
    if let KeyHolder::Relay { name, sources } = holder {
        request.extensions_mut().insert(AllowedSources(Arc::new(sources)));
        request.extensions_mut().insert(ClientName(format!("relay {name}").into()));
    }
    Ok(())
}

/// Returns the key on whose behalf the request acts: the signer of its session grant, or else the client's own.
fn acting_key(request: &Request, cluster: Digest) -> Result<PublicKey, Refusal> {
    let Some(&ClientKey(peer)) = request.extensions().get() else {
        return Err(Refusal::new(Denial::Missing, "the connection has no client key"));
    };
    let Some(grant) = request.headers().get(header::AUTHORIZATION) else { return Ok(peer) };
    SessionGrant::verify(grant, cluster, peer, wall_clock()).map_err(|why| Refusal::new(Denial::Expired, why))
}

/// Returns the name of the holder's role, for error messages, and the scope that it has on `path`.
fn role_and_scope(holder: &KeyHolder, path: &str) -> (&'static str, TokenScope) {
    match holder {
        KeyHolder::Operator => ("an operator", TokenScope::Operator),
        // A proposer submits its proposals on the operators' route, and may otherwise only read.
        KeyHolder::Proposer if path.starts_with(crate::routes::OPERATOR_REQUESTS) => {
            ("a proposer", TokenScope::Operator)
        }
        KeyHolder::Proposer => ("a proposer", TokenScope::Read),
        KeyHolder::Agent => ("an agent", TokenScope::Agent),
        KeyHolder::Relay { .. } => ("a relay", TokenScope::Ingest),
    }
}

/// Converts the reason why a key has no role into the refusal that its client receives.
fn describe_denial(denial: KeyDenial, keyid: KeyId) -> Refusal {
    match denial {
        KeyDenial::Unknown => Refusal::new(
            Denial::Unknown,
            format!(
                "the cluster does not know the key with keyid {keyid}: an operator must be in the root, an agent \
                 bound with `quorate agent enroll`, and a relay or proposer in the policy file"
            ),
        ),
        // The key may be valid, so the status invites a retry.
        KeyDenial::NotYetKnown => Refusal {
            status: StatusCode::SERVICE_UNAVAILABLE,
            ..Refusal::new(
                Denial::Unknown,
                "this replica is still catching up, and may not have applied the change that registers this key",
            )
        },
        KeyDenial::Suspended(operator) => Refusal {
            suspended: Some(keyid),
            ..Refusal::new(
                Denial::Unknown,
                format!(
                    "the key of operator {operator} is suspended; the owners can add a new key with the next root"
                ),
            )
        },
    }
}
