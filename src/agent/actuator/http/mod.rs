//! The actuator that controls an engine with HTTP requests defined in a file. spec/agents.md describes the
//! file format.
//!
//! It inspects only a response's status and the one value that the file's JSON pointer selects. A file cannot hold
//! Prefect's CSRF token, which expires, so the engine's client supplies that.
//! Invariant: secrets are redacted from every URL in an error or log.

mod file;
mod template;

pub use file::HttpFile;

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    body::Bytes,
    http::{HeaderMap, HeaderName, StatusCode, header},
};
use serde_json::Value;

use self::{
    file::{HttpTargetSpec, RequestTemplate},
    template::{Placeholder, PlaceholderValues, ValueEscaping},
};
use super::{Actuator, ActuatorError, describe_target_kind, switch_state};
use quorate_documents::{
    certified::Certified,
    plan::{DesiredState, Plan},
};
use quorate_engines::{
    LoginBackoff, Secret, discovery::EngineClient, redacted_excerpt, refusal_error, response_excerpt,
    sensitive_header,
};
use quorate_execute::agent::{ApplyGoal, PlanAttempt};
use quorate_runtime::http::client::{
    HttpClient, HttpError, HttpResponse, ResponseLimits, is_confidential, split_login, without_logins,
};
use quorate_types::{Digest, ShortName, Utc};

const LOG_TARGET: &str = "quorate::agent::actuator::http";

/// An actuator that reads and sets a target with the HTTP requests defined in a file.
#[derive(Clone, Debug)]
pub struct HttpActuator {
    client: Arc<HttpClient>,
    file: Arc<HttpFile>,
    labels: BTreeMap<String, String>,
    backoff: Arc<LoginBackoff>,
    /// The client of `[engine.prefect]`, which gets CSRF tokens.
    prefect: Option<EngineClient>,
}

impl HttpActuator {
    #[must_use]
    pub fn new(file: HttpFile, client: HttpClient) -> Self {
        Self {
            client: Arc::new(client.allowing_login_in_clear(file.in_clear)),
            file: Arc::new(file),
            labels: BTreeMap::new(),
            backoff: Arc::default(),
            prefect: None,
        }
    }

    /// Returns an actuator that gets a CSRF token from `prefect` whenever a response asks for one.
    pub(crate) fn with_prefect(self, prefect: Option<EngineClient>) -> Self {
        Self { prefect, ..self }
    }

    /// Returns an actuator that shares these requests and connections, and uses `labels` as the values of
    /// `{target.NAME}`.
    #[must_use]
    pub fn clone_with_labels(&self, labels: BTreeMap<String, String>) -> Self {
        Self { labels, ..self.clone() }
    }

    fn kind_mismatch_error(&self, plan: &Plan) -> ActuatorError {
        let actuator = match &self.file.target {
            HttpTargetSpec::Value { word: Placeholder::Slots, .. } => {
                "a pool's slots ([state] slots)".to_owned()
            }
            HttpTargetSpec::Value { word, .. } => format!("a {0} ([state] {0})", word.name()),
            HttpTargetSpec::Switch { .. } => "a switch ([state] paused)".to_owned(),
            HttpTargetSpec::Notice { .. } => "a notification ([tell])".to_owned(),
        };
        ActuatorError::OtherKind { plan: describe_target_kind(plan), actuator }
    }

    /// Sends a request and fails unless the request file lists the response's status as a success. Returns
    /// the response and the secrets used, which the caller must redact if it quotes the response.
    async fn send(
        &self,
        verb: &'static str,
        request: &RequestTemplate,
        placeholders: BTreeMap<Placeholder, String>,
    ) -> Result<(HttpResponse, Secrets), ActuatorError> {
        let mut values =
            PlaceholderValues { placeholders, secrets: BTreeMap::new(), labels: self.labels.clone() };
        for (name, source) in &self.file.secrets {
            values.secrets.insert(name.clone(), source.read()?);
        }
        let url = request.url.render(&values, ValueEscaping::Url);
        // Errors are reported to the replicas and can end up in notifications, so they must not contain
        // secrets.
        let redacted_url = without_logins(&request.url.render_redacted(&values)).into_owned();
        let doing = || format!("{verb} the target at {redacted_url}");
        let no_answer = |error: HttpError| ActuatorError::NoAnswer {
            doing: doing(),
            source: error.with_address(&redacted_url),
        };
        // A secret in the URL may have changed since the file was validated, so check the encryption again.
        let may_send_secrets = self.file.in_clear || is_confidential(&url);
        if request.url.uses_secret() && !may_send_secrets {
            return Err(no_answer(HttpError::TokenInClear(url)));
        }

        let mut headers = render_headers(request, &values)
            .map_err(|name| ActuatorError::Header { doing: doing(), header: name.to_string() })?;
        let body = request
            .body
            .as_ref()
            .map_or_else(Bytes::new, |(body, escaping)| body.render(&values, *escaping).into());
        let limits = ResponseLimits { timeout: self.file.timeout, body_bytes: self.file.answer_bytes };

        // Repeated failures can lock an account, so a refused password starts a backoff. A refused token does
        // not, because it may be valid for the other targets.
        let has_password = sends_password(&headers, &url);
        let secrets = Vec::from_iter(values.secrets.values().cloned());
        // The engine refused this password recently, so repeat its refusal without sending a request.
        if has_password && let Some((status, earlier_body)) = self.backoff.held_back(&secrets) {
            let refusal = HttpResponse { status, body: earlier_body.into(), retry_after: None };
            return Err(refusal_error(doing(), &refusal, &secrets));
        }
        let send = |headers| self.client.send(request.method.clone(), &url, headers, body.clone(), limits);
        let mut response = send(headers.clone()).await.map_err(no_answer)?;
        if let Some(prefect) = &self.prefect
            && let Some(csrf_headers) = prefect.request_csrf_headers(&response, limits).await?
        {
            headers.extend(csrf_headers);
            response = send(headers).await.map_err(no_answer)?;
        }
        if has_password && response.status == StatusCode::UNAUTHORIZED {
            self.backoff.refused(&secrets, response.status, &response_excerpt(&response, &secrets));
        } else {
            self.backoff.accepted();
        }

        if request.means_already_applied(response.status) {
            tracing::info!(
                target: LOG_TARGET,
                url = redacted_url, status = %response.status, "the engine reports that this change was already applied"
            );
        }
        if request.is_success(response.status) {
            Ok((response, values.secrets))
        } else {
            Err(refusal_error(doing(), &response, values.secrets.values()))
        }
    }
}

/// Fills in the request's headers. The error is the name of a header whose value HTTP does not allow.
fn render_headers<'a>(
    request: &'a RequestTemplate,
    values: &PlaceholderValues,
) -> Result<HeaderMap, &'a HeaderName> {
    let mut headers = HeaderMap::new();
    for (name, value) in &request.headers {
        let value = sensitive_header(&value.render(values, ValueEscaping::Plain)).map_err(|_| name)?;
        headers.append(name.clone(), value);
    }
    Ok(headers)
}

/// Builds the error for a response that lacks the content that the request file specifies.
fn unexpected_response_error(problem: String) -> ActuatorError {
    ActuatorError::WrongAnswer { doing: "read the target's state".to_owned(), problem }
}

/// Secrets, keyed by their names in the request file.
type Secrets = BTreeMap<String, Secret>;

/// The value in a response that the request file's JSON pointer selects.
struct ResponseValue<'a> {
    value: &'a Value,
    pointer: &'a str,
    /// The secrets to redact from error messages, in case the engine echoes them.
    secrets: &'a Secrets,
}

impl ResponseValue<'_> {
    fn invalid_value_error(&self, what: &str) -> ActuatorError {
        let value = redacted_excerpt(self.value.to_string(), self.secrets.values());
        unexpected_response_error(format!("the value {value} at {:?} is {what}", self.pointer))
    }

    fn as_number(&self, what: &str) -> Result<u32, ActuatorError> {
        let number = self.value.as_u64().and_then(|number| u32::try_from(number).ok());
        number.ok_or_else(|| self.invalid_value_error(&format!("not a {what} (0 to 4294967295)")))
    }

    fn as_choice(&self) -> Result<ShortName, ActuatorError> {
        let text = self.value.as_str().ok_or_else(|| self.invalid_value_error("not a string"))?;
        // Discard the original error, because it quotes the text, which may contain a secret.
        ShortName::new(text).map_err(|_| {
            self.invalid_value_error("not a valid name (1 to 64 characters of a-z A-Z 0-9 . _ - / :)")
        })
    }

    fn as_bool(&self) -> Result<bool, ActuatorError> {
        self.value.as_bool().ok_or_else(|| self.invalid_value_error("neither true nor false"))
    }
}

/// Returns whether a request logs in with a password. An `Authorization` header overrides a login in the URL.
fn sends_password(headers: &HeaderMap, url: &str) -> bool {
    if let Some(authorization) = headers.get(header::AUTHORIZATION) {
        return authorization.as_bytes().starts_with(b"Basic ");
    }
    let (_, login) = split_login(url);
    login.is_some()
}

impl Actuator for HttpActuator {
    async fn read(&self, plan: &Plan) -> Result<DesiredState, ActuatorError> {
        let (request, pointer) = match &self.file.target {
            HttpTargetSpec::Value { read, pointer, .. }
            | HttpTargetSpec::Switch { read, paused: pointer, .. } => (read, pointer),
            HttpTargetSpec::Notice { .. } => return Err(self.kind_mismatch_error(plan)),
        };
        let (response, secrets) =
            self.send("read", request, common_placeholder_values(plan, Digest::of(&plan.to_bytes()))).await?;
        let json: Value = serde_json::from_slice(&response.body).map_err(|error| {
            unexpected_response_error(format!(
                "the response is not JSON ({error}): {}",
                response_excerpt(&response, secrets.values())
            ))
        })?;
        // The default applies only if the field's enclosing object exists. Otherwise the response is not the
        // expected one.
        let has_parent = pointer
            .rsplit_once('/')
            .and_then(|(parent, _)| json.pointer(parent))
            .is_some_and(Value::is_object);
        let default = if has_parent { self.file.default.as_ref() } else { None };
        let Some(value) = json.pointer(pointer).or(default) else {
            return Err(unexpected_response_error(format!(
                "the response has no value at {pointer:?}: compare the JSON pointer in [state] with \
                 the response, which is {}",
                response_excerpt(&response, secrets.values())
            )));
        };

        let found = ResponseValue { value, pointer, secrets: &secrets };
        match (plan.desired, &self.file.target) {
            (DesiredState::Slots { .. }, HttpTargetSpec::Value { word: Placeholder::Slots, .. }) => {
                Ok(DesiredState::Slots { slots: found.as_number("number of slots")? })
            }
            (DesiredState::Number { .. }, HttpTargetSpec::Value { word: Placeholder::Number, .. }) => {
                Ok(DesiredState::Number { value: found.as_number("whole number")? })
            }
            (DesiredState::Chosen { .. }, HttpTargetSpec::Value { word: Placeholder::Choice, .. }) => {
                Ok(DesiredState::Chosen { choice: found.as_choice()? })
            }
            (DesiredState::Paused {} | DesiredState::Running {}, HttpTargetSpec::Switch { .. }) => {
                Ok(switch_state(found.as_bool()?))
            }
            (_, _) => Err(self.kind_mismatch_error(plan)),
        }
    }

    /// Picks the file's request for the new state, fills that state into its placeholders, and sends it.
    async fn set(
        &self,
        plan: &Certified<Plan>,
        aim: ApplyGoal,
        attempt: PlanAttempt,
    ) -> Result<(), ActuatorError> {
        let document = plan.document();
        let mut values = common_placeholder_values(document, plan.digest());
        let direction = match aim {
            ApplyGoal::Desired => "desired",
            ApplyGoal::Rollback | ApplyGoal::Revert => "rollback",
        };
        // The idempotency key is the same for retries of one change, and differs for its rollback.
        values.insert(Placeholder::Key, format!("{}-{attempt}-{direction}", plan.digest()));
        let request = match (aim.target_state_for(document), &self.file.target) {
            (DesiredState::Slots { slots }, HttpTargetSpec::Value { word: Placeholder::Slots, set, .. }) => {
                values.insert(Placeholder::Slots, slots.to_string());
                set
            }
            (
                DesiredState::Number { value },
                HttpTargetSpec::Value { word: Placeholder::Number, set, .. },
            ) => {
                values.insert(Placeholder::Number, value.to_string());
                set
            }
            (
                DesiredState::Chosen { choice },
                HttpTargetSpec::Value { word: Placeholder::Choice, set, .. },
            ) => {
                values.insert(Placeholder::Choice, choice.to_string());
                set
            }
            (DesiredState::Paused {}, HttpTargetSpec::Switch { pause, .. }) => {
                values.insert(Placeholder::Paused, "true".to_owned());
                values.insert(Placeholder::State, "paused".to_owned());
                pause
            }
            (DesiredState::Running {}, HttpTargetSpec::Switch { resume, .. }) => {
                values.insert(Placeholder::Paused, "false".to_owned());
                values.insert(Placeholder::State, "running".to_owned());
                resume
            }
            // A notification cannot be rolled back.
            (DesiredState::Told { policy, since }, HttpTargetSpec::Notice { tell })
                if aim == ApplyGoal::Desired =>
            {
                values.insert(Placeholder::Policy, policy.to_string());
                values.insert(Placeholder::Since, Utc(since).to_rfc_3339());
                values.insert(Placeholder::Series, document.verify.series.clone());
                tell
            }
            (_, _) => return Err(self.kind_mismatch_error(document)),
        };
        self.send("set", request, values).await.map(drop)
    }
}

/// Returns the placeholder values that are available in every request.
fn common_placeholder_values(plan: &Plan, digest: Digest) -> BTreeMap<Placeholder, String> {
    [
        (Placeholder::Target, plan.target.to_string()),
        (Placeholder::Seq, plan.seq.to_string()),
        (Placeholder::Plan, digest.to_string()),
    ]
    .into()
}

#[cfg(test)]
mod tests;
