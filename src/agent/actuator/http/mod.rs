//! The actuator that controls an engine with HTTP requests defined in a file. docs/actuators.md describes the
//! file format.
//!
//! It has no engine-specific logic. It inspects only a response's status and the one value that the file's
//! JSON pointer selects. Invariant: secrets are redacted from every URL in an error or log.

mod file;
mod template;

pub use file::HttpFile;
pub use template::percent_encoded;

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    body::Bytes,
    http::{HeaderMap, HeaderValue},
};
use serde_json::Value;

use self::{
    file::{Described, RequestTemplate},
    template::{Form, Values, Word},
};
use super::{Actuator, ActuatorError, Secret, advice, kind, said, shown};
use quorate_documents::{
    certified::Certified,
    plan::{DesiredState, Plan},
};
use quorate_execute::agent::{Aim, Attempt};
use quorate_runtime::http::client::{Bounds, HttpAnswer, HttpClient, HttpError, is_confidential};
use quorate_types::{Digest, ShortName, Utc};

const LOG_TARGET: &str = "quorate::agent::actuator::http";

/// An actuator that reads and sets a target with the HTTP requests defined in a file.
#[derive(Clone, Debug)]
pub struct Http {
    client: Arc<HttpClient>,
    file: Arc<HttpFile>,
    labels: BTreeMap<String, String>,
}

impl Http {
    /// Creates an actuator from a validated file.
    #[must_use]
    pub fn new(file: HttpFile, client: HttpClient) -> Self {
        Self { client: Arc::new(client), file: Arc::new(file), labels: BTreeMap::new() }
    }

    /// Returns an actuator that shares these requests and connections, and uses `labels` as the values of
    /// `{target.NAME}`.
    #[must_use]
    pub fn for_target(&self, labels: BTreeMap<String, String>) -> Self {
        Self { labels, ..self.clone() }
    }

    fn other_kind(&self, plan: &Plan) -> ActuatorError {
        let actuator = match &self.file.target {
            Described::Value { word: Word::Slots, .. } => "a pool's slots ([state] slots)".to_owned(),
            Described::Value { word, .. } => format!("a {0} ([state] {0})", word.name()),
            Described::Switch { .. } => "a switch ([state] paused)".to_owned(),
            Described::Notice { .. } => "a notification ([tell])".to_owned(),
        };
        ActuatorError::OtherKind { plan: kind(plan), actuator }
    }

    /// Sends a request and fails unless the file defines its status as a success. Returns the response and
    /// the secrets used, which the caller must redact if it quotes the response.
    async fn send(
        &self,
        verb: &'static str,
        request: &RequestTemplate,
        words: BTreeMap<Word, String>,
    ) -> Result<(HttpAnswer, Secrets), ActuatorError> {
        let mut values = Values { words, secrets: BTreeMap::new(), labels: self.labels.clone() };
        for (name, source) in &self.file.secrets {
            values.secrets.insert(name.clone(), source.read()?);
        }
        let url = request.url.render(&values, Form::Url);
        let shown = request.url.shown(&values);
        let doing = || format!("{verb} the target at {shown}");
        let no_answer =
            |error: HttpError| ActuatorError::NoAnswer { doing: doing(), source: error.naming(&shown) };
        // A secret in the URL may have changed since the file was validated.
        if request.url.names_secret() && !self.file.in_clear && !is_confidential(&url) {
            return Err(no_answer(HttpError::TokenInClear(url)));
        }
        let mut headers = HeaderMap::new();
        for (name, value) in &request.headers {
            let mut value = HeaderValue::from_str(&value.render(&values, Form::Plain))
                .map_err(|_| ActuatorError::Header { doing: doing(), header: name.to_string() })?;
            value.set_sensitive(true);
            headers.append(name.clone(), value);
        }
        let body =
            request.body.as_ref().map_or_else(Bytes::new, |(body, form)| body.render(&values, *form).into());
        let bounds = Bounds { timeout: self.file.timeout, body_bytes: self.file.answer_bytes };
        let answer =
            self.client.send(request.method.clone(), &url, headers, body, bounds).await.map_err(no_answer)?;
        if request.was_done_before(answer.status) {
            tracing::info!(
                target: LOG_TARGET,
                url = shown, status = %answer.status, "the engine reports that this change was already applied"
            );
        }
        if request.is_success(answer.status) {
            Ok((answer, values.secrets))
        } else {
            Err(ActuatorError::EngineRefused {
                doing: doing(),
                status: answer.status,
                said: said(&answer, values.secrets.values()),
                next: advice(answer.status),
                retry_after: answer.retry_after,
            })
        }
    }
}

/// Builds the error for a response that does not match the file's description.
fn wrong(problem: String) -> ActuatorError {
    ActuatorError::WrongAnswer { doing: "read the target's state".to_owned(), problem }
}

/// Secrets, keyed by their names in the file.
type Secrets = BTreeMap<String, Secret>;

/// The value in a response that the file's JSON pointer selects.
struct Found<'a> {
    value: &'a Value,
    pointer: &'a str,
    /// The secrets to redact from error messages, in case the engine echoes them.
    secrets: &'a Secrets,
}

impl Found<'_> {
    fn wrong(&self, what: &str) -> ActuatorError {
        let value = shown(self.value.to_string(), self.secrets.values());
        wrong(format!("{value} at {:?} is {what}", self.pointer))
    }

    fn number(&self, what: &str) -> Result<u32, ActuatorError> {
        let number = self.value.as_u64().and_then(|number| u32::try_from(number).ok());
        number.ok_or_else(|| self.wrong(&format!("not a {what} (0 to 4294967295)")))
    }

    fn choice(&self) -> Result<ShortName, ActuatorError> {
        let text = self.value.as_str().ok_or_else(|| self.wrong("not a string"))?;
        // Discard the original error, because it quotes the text, which may contain a secret.
        ShortName::new(text)
            .map_err(|_| self.wrong("not a valid name (1 to 64 characters of a-z A-Z 0-9 . _ - / :)"))
    }

    fn truth(&self) -> Result<bool, ActuatorError> {
        self.value.as_bool().ok_or_else(|| self.wrong("neither true nor false"))
    }
}

impl Actuator for Http {
    async fn read(&self, plan: &Plan) -> Result<DesiredState, ActuatorError> {
        let (request, pointer) = match &self.file.target {
            Described::Value { read, pointer, .. } | Described::Switch { read, paused: pointer, .. } => {
                (read, pointer)
            }
            Described::Notice { .. } => return Err(self.other_kind(plan)),
        };
        let (answer, secrets) = self.send("read", request, words(plan, Digest::of(&plan.to_bytes()))).await?;
        let json: Value = serde_json::from_slice(&answer.body).map_err(|error| {
            wrong(format!("the response is not JSON ({error}): {}", said(&answer, secrets.values())))
        })?;
        let value = json.pointer(pointer).ok_or_else(|| {
            wrong(format!(
                "the response has no value at {pointer:?}: compare [state] with {}",
                said(&answer, secrets.values())
            ))
        })?;
        let found = Found { value, pointer, secrets: &secrets };
        match (plan.desired, &self.file.target) {
            (DesiredState::Slots { .. }, Described::Value { word: Word::Slots, .. }) => {
                Ok(DesiredState::Slots { slots: found.number("number of slots")? })
            }
            (DesiredState::Number { .. }, Described::Value { word: Word::Number, .. }) => {
                Ok(DesiredState::Number { value: found.number("whole number")? })
            }
            (DesiredState::Chosen { .. }, Described::Value { word: Word::Choice, .. }) => {
                Ok(DesiredState::Chosen { choice: found.choice()? })
            }
            (DesiredState::Paused {} | DesiredState::Running {}, Described::Switch { .. }) => {
                Ok(if found.truth()? { DesiredState::Paused {} } else { DesiredState::Running {} })
            }
            (_, _) => Err(self.other_kind(plan)),
        }
    }

    async fn set(&self, plan: &Certified<Plan>, aim: Aim, attempt: Attempt) -> Result<(), ActuatorError> {
        let document = plan.document();
        let mut words = words(document, plan.digest());
        let way = match aim {
            Aim::Desired => "desired",
            Aim::Rollback | Aim::Revert => "rollback",
        };
        words.insert(Word::Key, format!("{}-{attempt}-{way}", plan.digest()));
        let request = match (aim.of(document), &self.file.target) {
            (
                DesiredState::Slots { slots: number },
                Described::Value { word: word @ Word::Slots, set, .. },
            )
            | (
                DesiredState::Number { value: number },
                Described::Value { word: word @ Word::Number, set, .. },
            ) => {
                words.insert(*word, number.to_string());
                set
            }
            (DesiredState::Chosen { choice }, Described::Value { word: Word::Choice, set, .. }) => {
                words.insert(Word::Choice, choice.to_string());
                set
            }
            (DesiredState::Paused {}, Described::Switch { pause, .. }) => {
                words.extend([(Word::Paused, "true".to_owned()), (Word::State, "paused".to_owned())]);
                pause
            }
            (DesiredState::Running {}, Described::Switch { resume, .. }) => {
                words.extend([(Word::Paused, "false".to_owned()), (Word::State, "running".to_owned())]);
                resume
            }
            (DesiredState::Told { policy, since }, Described::Notice { tell }) if aim == Aim::Desired => {
                words.insert(Word::Policy, policy.to_string());
                words.insert(Word::Since, Utc(since).rfc_3339());
                words.insert(Word::Series, document.verify.series.clone());
                tell
            }
            (_, _) => return Err(self.other_kind(document)),
        };
        self.send("set", request, words).await.map(drop)
    }
}

/// Returns the placeholder values that are available in every request.
fn words(plan: &Plan, digest: Digest) -> BTreeMap<Word, String> {
    [
        (Word::Target, plan.target.to_string()),
        (Word::Seq, plan.seq.to_string()),
        (Word::Plan, digest.to_string()),
    ]
    .into()
}

#[cfg(test)]
mod tests;
