//! `quorate relay --forget`: asks each replica to stop waiting for a relay that will not return.

use serde::Serialize;
use std::{fmt, time::Duration};

use crate::{ExitCode, Failure, output::CliOutput};
use quorate_client::NoAnswer;
use quorate_documents::genesis::format_truncated_names;
use quorate_ingest::relays::{FORGET_RELAY_PATH, ForgetRelay, ForgetRelayResponse};
use quorate_relay::RelayDestination;
use quorate_runtime::{
    causes::error_chain,
    http::client::{HttpClient, ResponseLimits},
};

/// The maximum number of characters to show from a replica's error response.
const MAX_ERROR_MESSAGE_CHARS: usize = 200;

const REQUEST_LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(10), body_bytes: 1024 * 1024 };

/// Asks every replica to stop waiting for a relay that is permanently gone. Fails if any replica is
/// unreachable or rejects the request, or if no replica was waiting for that relay.
pub(super) async fn run(
    relay: &str,
    replicas: &[RelayDestination],
    client: &HttpClient,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let body =
        serde_json::to_vec(&ForgetRelay { relay: relay.to_owned() }).map_err(Failure::operation_error)?;
    let mut errors = Vec::new();
    let mut was_known = false;
    for replica in replicas {
        match send_forget_request(replica, body.clone(), client).await {
            Ok(forgotten) => {
                was_known |= !forgotten.sources.is_empty();
                output.event(&RelayForgottenEvent { replica: &replica.name, relay, forgotten })?;
            }
            Err(error) => errors.push(format!("{}: {error}", replica.name)),
        }
    }
    if !errors.is_empty() {
        let error = anyhow::anyhow!("some replicas did not accept the request: {}", errors.join("; "));
        return Err(Failure::operation_error(error).with_hint(
            "check that those replicas run this version of quorate and accept the relay's key or token, then \
                 run the command again",
        ));
    }
    if !was_known {
        let error = anyhow::anyhow!(
            "no replica waits for data from relay {relay:?} (if you pass a token, only the sources \
                 that the token allows are checked)"
        );
        return Err(Failure::operation_error(error)
            .with_hint("`quorate status` shows the identifier of each relay that is down"));
    }
    Ok(ExitCode::Done)
}

/// Posts the request to one replica. Any response that does not parse is an error, whose start is quoted.
async fn send_forget_request(
    replica: &RelayDestination,
    body: Vec<u8>,
    client: &HttpClient,
) -> Result<ForgetRelayResponse, NoAnswer> {
    let address = replica.url_for_path(FORGET_RELAY_PATH);
    let answer = client
        .post(&address, "application/json", body, REQUEST_LIMITS)
        .await
        .map_err(|error| NoAnswer::unescaped(error_chain(&error)))?;
    serde_json::from_slice(&answer.body).map_err(|_| {
        let message: String =
            String::from_utf8_lossy(&answer.body).trim().chars().take(MAX_ERROR_MESSAGE_CHARS).collect();
        NoAnswer::unescaped(format!("{address} returned {}: {message:?}", answer.status))
    })
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "relay_forgotten")]
struct RelayForgottenEvent<'a> {
    replica: &'a str,
    relay: &'a str,
    #[serde(flatten)]
    forgotten: ForgetRelayResponse,
}

impl fmt::Display for RelayForgottenEvent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { replica, relay, forgotten: ForgetRelayResponse { sources } } = self;
        if sources.is_empty() {
            write!(f, "{replica}: was not waiting for data from relay {relay}")
        } else {
            write!(
                f,
                "{replica}: no longer waits for data from relay {relay}, which forwarded the sources {}",
                format_truncated_names(sources)
            )
        }
    }
}
