//! Parses and validates the TOML file that defines the requests of the `http` actuator.
//!
//! This module sends no requests. Invariant: the requests of a [`HttpFile`] can be rendered for every plan of
//! its kind, and every secret that they use was readable when the file was loaded.

use std::{
    collections::BTreeMap,
    ops::Range,
    path::{Path, PathBuf},
    time::Duration,
};

use axum::http::{HeaderName, HeaderValue, Method, StatusCode, header};
use serde::Deserialize;
use toml::Spanned;

use super::template::{AllowedPlaceholders, Placeholder, PlaceholderValues, TextTemplate, ValueEscaping};
use quorate_engines::{Secret, SecretSource};
use quorate_runtime::{
    causes::error_chain,
    config_file::{ConfigError, ConfigText, DurationText},
    http::client::{HttpClient, is_confidential, without_possible_login},
    text_file,
};
use quorate_types::ShortName;

/// The placeholders that every request may use.
const COMMON_PLACEHOLDERS: [Placeholder; 3] = [Placeholder::Target, Placeholder::Seq, Placeholder::Plan];

/// The default request timeout. An engine on the same network responds within seconds, and a plan's deadlines
/// do not allow for a longer wait.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum request timeout. The agent is blocked during a request, so a longer timeout would delay an
/// operator's stop.
const MAX_TIMEOUT: Duration = Duration::from_secs(60);
/// The default response size limit, enough for one pool or job with its description.
const DEFAULT_MAX_RESPONSE_BYTES: usize = 64 * 1024;
/// The largest configurable response size limit. A request that returns more is not suitable for reading one
/// target's state.
const MAX_RESPONSE_BYTES: usize = 4 * 1024 * 1024;
/// The maximum file size. A larger file is assumed to be the wrong file.
const MAX_FILE_BYTES: u64 = 64 * 1024;

/// A validated request file for the `http` actuator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpFile {
    pub(super) timeout: Duration,
    pub(super) answer_bytes: usize,
    /// Whether to allow sending secrets to other machines over plain http://.
    pub(super) in_clear: bool,
    pub(super) secrets: BTreeMap<String, SecretSource>,
    pub(super) target: HttpTargetSpec,
    /// The state if the response omits the field that holds it.
    pub(super) default: Option<serde_json::Value>,
}

/// The kind of target, the location of its state in a response, and the requests that read and set it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum HttpTargetSpec {
    /// A target whose state is a slot count, a number or a named choice. `word` is the placeholder that
    /// stands for the state in requests, and `pointer` is the JSON pointer to the state in a response.
    Value { word: Placeholder, pointer: String, read: RequestTemplate, set: RequestTemplate },
    /// A pause/resume switch. `paused` is the JSON pointer to its paused flag.
    Switch { paused: String, read: RequestTemplate, pause: RequestTemplate, resume: RequestTemplate },
    /// A notification, which has no state to read.
    Notice { tell: RequestTemplate },
}

/// One HTTP request from the file, with placeholders for its values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RequestTemplate {
    pub(super) method: Method,
    pub(super) url: TextTemplate,
    pub(super) headers: Vec<(HeaderName, TextTemplate)>,
    pub(super) body: Option<(TextTemplate, ValueEscaping)>,
    /// The statuses that mean success. If it is empty, any 2xx status does.
    expect: Vec<StatusCode>,
    /// The statuses that mean that an earlier request has already applied the change, such as 409.
    done: Vec<StatusCode>,
}

impl RequestTemplate {
    /// Returns whether this HTTP status means that the requested change has been applied, either by this
    /// request or by an earlier one.
    pub(super) fn is_success(&self, status: StatusCode) -> bool {
        let expected =
            if self.expect.is_empty() { status.is_success() } else { self.expect.contains(&status) };
        expected || self.done.contains(&status)
    }

    /// Returns whether this HTTP status means that an earlier request already applied the requested change.
    pub(super) fn means_already_applied(&self, status: StatusCode) -> bool {
        self.done.contains(&status)
    }
}

impl HttpFile {
    /// Returns the names used in the file's `{target.NAME}` placeholders.
    pub fn target_label_names(&self) -> impl Iterator<Item = &str> {
        self.templates().flat_map(TextTemplate::target_placeholder_names)
    }

    /// Returns whether several targets can share this request file even if it has no `{target.NAME}`
    /// placeholder. That is the case if it uses `{target}` or only sends notifications.
    #[must_use]
    pub fn is_target_independent(&self) -> bool {
        matches!(self.target, HttpTargetSpec::Notice { .. })
            || self.templates().any(|template| template.uses_any_placeholder(&[Placeholder::Target]))
    }

    /// Returns the templates of every request in the file: header values, bodies and URLs.
    fn templates(&self) -> impl Iterator<Item = &TextTemplate> {
        let requests = match &self.target {
            HttpTargetSpec::Value { read, set, .. } => vec![read, set],
            HttpTargetSpec::Switch { read, pause, resume, .. } => vec![read, pause, resume],
            HttpTargetSpec::Notice { tell } => vec![tell],
        };
        requests.into_iter().flat_map(|RequestTemplate { url, headers, body, .. }| {
            let headers = headers.iter().map(|(_, value)| value);
            headers.chain(body.iter().map(|(body, _)| body)).chain([url])
        })
    }

    /// Reads and validates a file, and checks that its secrets are readable.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        use std::io::Read as _;
        let name = path.display().to_string();
        let unreadable =
            |error: std::io::Error| ConfigError::for_whole_file(&name, format!("cannot be read: {error}"));
        // Reading one byte more than the limit shows whether the file exceeds it.
        let mut file = std::fs::File::open(path).map_err(unreadable)?.take(MAX_FILE_BYTES + 1);
        let text = text_file::read_from(&mut file);
        let is_too_large = file.limit() == 0;
        if is_too_large {
            let message = format!("the file is larger than {MAX_FILE_BYTES} bytes");
            return Err(ConfigError::for_whole_file(&name, message));
        }
        Self::parse(&name, &text.map_err(unreadable)?, path.parent().unwrap_or(Path::new("")))
    }

    /// Parses and validates a file's text. `file` is the name used in errors, and secret paths are relative
    /// to `base_dir`.
    pub fn parse(file: &str, text: &str, base_dir: &Path) -> Result<Self, ConfigError> {
        let source = ConfigText { file, text };
        let raw = source.parse::<RawHttpFile>()?;
        let in_clear = raw.in_clear;
        raw.check(HttpFileValidator { source, base_dir, in_clear, secrets: &BTreeMap::new() })
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawHttpFile {
    timeout: Option<Spanned<DurationText>>,
    answer_bytes: Option<Spanned<usize>>,
    #[serde(default)]
    in_clear: bool,
    #[serde(default)]
    secret: BTreeMap<Spanned<String>, Spanned<RawSecretConfig>>,
    read: Option<Spanned<RawRequestConfig>>,
    state: Option<Spanned<RawStateConfig>>,
    set: Option<Spanned<RawRequestConfig>>,
    pause: Option<Spanned<RawRequestConfig>>,
    resume: Option<Spanned<RawRequestConfig>>,
    tell: Option<Spanned<RawRequestConfig>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawSecretConfig {
    file: Option<PathBuf>,
    env: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawStateConfig {
    slots: Option<Spanned<String>>,
    number: Option<Spanned<String>>,
    choice: Option<Spanned<String>>,
    paused: Option<Spanned<String>>,
    default: Option<Spanned<serde_json::Value>>,
}

impl RawStateConfig {
    /// Returns the `default` of `[state]`, after checking that its type fits the kind of state.
    fn checked_default(&self, source: ConfigText<'_>) -> Result<Option<serde_json::Value>, ConfigError> {
        let Some(default) = &self.default else { return Ok(None) };
        let value = default.get_ref();
        let (is_valid, expected) = if self.paused.is_some() {
            (value.is_boolean(), "true or false")
        } else if self.choice.is_some() {
            (value.as_str().is_some_and(|name| ShortName::new(name).is_ok()), "the name of a choice")
        } else {
            (value.as_u64().is_some_and(|number| u32::try_from(number).is_ok()), "a whole number")
        };
        if is_valid {
            Ok(Some(value.clone()))
        } else {
            Err(source.error(default.span(), format!("`default` must be {expected}")))
        }
    }
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawRequestConfig {
    method: RawHttpMethod,
    url: Spanned<String>,
    #[serde(default)]
    headers: BTreeMap<Spanned<String>, Spanned<String>>,
    body: Option<Spanned<String>>,
    #[serde(default)]
    expect: Vec<Spanned<u16>>,
    #[serde(default)]
    done: Vec<Spanned<u16>>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum RawHttpMethod {
    Get,
    Post,
    Put,
    Patch,
    Delete,
}

/// The context needed to validate a request file.
#[derive(Clone, Copy, Debug)]
struct HttpFileValidator<'a> {
    source: ConfigText<'a>,
    base_dir: &'a Path,
    /// Whether to allow sending secrets to other machines over plain http://.
    in_clear: bool,
    /// The values of the secrets. A secret can be an entire URL, so its value is needed to validate the URL.
    secrets: &'a BTreeMap<String, Secret>,
}

impl RawHttpFile {
    /// Validates the file's limits, loads its secrets and parses its requests.
    fn check(self, validator: HttpFileValidator<'_>) -> Result<HttpFile, ConfigError> {
        let source = validator.source;
        let timeout = validate_timeout(self.timeout, source)?;
        let answer_bytes = validate_response_limit(self.answer_bytes, source)?;

        let mut secrets = BTreeMap::new();
        let mut secret_values = BTreeMap::new();
        for (name, secret) in self.secret {
            let (source_of_secret, content) = validator.load_secret(&name, secret)?;
            secret_values.insert(name.get_ref().clone(), content);
            secrets.insert(name.into_inner(), source_of_secret);
        }
        let validator = HttpFileValidator { secrets: &secret_values, ..validator };
        let secret_names: Vec<&str> = secrets.keys().map(String::as_str).collect();

        let requests = SetStateSections { set: self.set, pause: self.pause, resume: self.resume };
        let default = match &self.state {
            Some(state) => state.get_ref().checked_default(source)?,
            None => None,
        };
        let target = match (self.tell, self.read, self.state) {
            // A file that sends notifications.
            (Some(tell), None, None) => {
                if let Some(other) = requests.set.or(requests.pause).or(requests.resume) {
                    let message = "a file with [tell] must not have [set], [pause] or [resume]";
                    return Err(validator.error(other.span(), message));
                }
                let usable =
                    change_placeholders(&[Placeholder::Policy, Placeholder::Since, Placeholder::Series]);
                let allowed = AllowedPlaceholders { placeholders: &usable, secrets: &secret_names };
                let checked = validator.parse_request(tell.get_ref(), allowed)?;
                validator.require_placeholder(&tell, &checked, &[Placeholder::Policy], "{policy}")?;
                HttpTargetSpec::Notice { tell: checked }
            }
            // A file that controls a target.
            (None, Some(read), Some(state)) => {
                let allowed =
                    AllowedPlaceholders { placeholders: &COMMON_PLACEHOLDERS, secrets: &secret_names };
                let read = validator.parse_request(read.get_ref(), allowed)?;
                requests.into_target_spec(validator, &secret_names, &state, read)?
            }
            (_, _, _) => {
                let message = "the file has the wrong tables: to control a target, it needs [read], [state] and the \
                     requests that set the state; to send notifications, it needs only [tell]";
                return Err(ConfigError::for_whole_file(source.file, message));
            }
        };
        Ok(HttpFile { timeout, answer_bytes, in_clear: validator.in_clear, secrets, target, default })
    }
}

/// The sections of the `http` actuator's request file that define how to set a target's state.
struct SetStateSections {
    set: Option<Spanned<RawRequestConfig>>,
    pause: Option<Spanned<RawRequestConfig>>,
    resume: Option<Spanned<RawRequestConfig>>,
}

impl SetStateSections {
    /// Determines the kind of target from the one JSON pointer in `[state]`, and parses the requests that set
    /// it.
    fn into_target_spec(
        self,
        validator: HttpFileValidator<'_>,
        secrets: &[&str],
        state: &Spanned<RawStateConfig>,
        read: RequestTemplate,
    ) -> Result<HttpTargetSpec, ConfigError> {
        let RawStateConfig { slots, number, choice, paused, .. } = state.get_ref();
        let mut value_pointers = Vec::new();
        for (placeholder, pointer) in
            [(Placeholder::Slots, slots), (Placeholder::Number, number), (Placeholder::Choice, choice)]
        {
            if let Some(pointer) = pointer {
                value_pointers.push((placeholder, pointer));
            }
        }
        match (value_pointers.as_slice(), paused) {
            (&[(placeholder, pointer)], None) => {
                let pointer = validator.validate_json_pointer(pointer)?;
                let set = self.into_value_request(validator, secrets, placeholder)?;
                Ok(HttpTargetSpec::Value { word: placeholder, pointer, read, set })
            }
            ([], Some(paused)) => {
                let (pause, resume) = self.into_switch_requests(validator, secrets, state.span())?;
                let paused = validator.validate_json_pointer(paused)?;
                Ok(HttpTargetSpec::Switch { paused, read, pause, resume })
            }
            (_, _) => {
                let message = "[state] must have exactly one of `slots` (a pool), `number`, `choice` or `paused` (a \
                     switch), set to a JSON pointer into the response to [read]";
                Err(validator.error(state.span(), message))
            }
        }
    }

    /// Parses the `[set]` request of a pool, number or choice. `state_placeholder` stands for the new state.
    fn into_value_request(
        self,
        validator: HttpFileValidator<'_>,
        secrets: &[&str],
        state_placeholder: Placeholder,
    ) -> Result<RequestTemplate, ConfigError> {
        if let Some(other) = self.pause.or(self.resume) {
            let message = "[pause] and [resume] require `paused` in [state]; use [set] for other states";
            return Err(validator.error(other.span(), message));
        }
        // The name as it is written in a template, such as `{slots}`.
        let name = format!("{{{}}}", state_placeholder.name());
        let set = self.set.ok_or_else(|| {
            let message = format!("[set] is missing: add a request that sets {name}");
            ConfigError::for_whole_file(validator.source.file, message)
        })?;
        let usable = change_placeholders(&[state_placeholder]);
        let checked =
            validator.parse_request(set.get_ref(), AllowedPlaceholders { placeholders: &usable, secrets })?;
        validator.require_placeholder(&set, &checked, &[state_placeholder], &name)?;
        Ok(checked)
    }

    /// Returns the request that pauses a switch, and the one that resumes it.
    fn into_switch_requests(
        self,
        validator: HttpFileValidator<'_>,
        secrets: &[&str],
        state_span: Range<usize>,
    ) -> Result<(RequestTemplate, RequestTemplate), ConfigError> {
        let state_placeholders = [Placeholder::Paused, Placeholder::State];
        let usable = change_placeholders(&state_placeholders);
        let allowed = AllowedPlaceholders { placeholders: &usable, secrets };
        match (self.set, self.pause, self.resume) {
            // One request serves both directions, so it must contain the new state.
            (Some(set), None, None) => {
                let checked = validator.parse_request(set.get_ref(), allowed)?;
                validator.require_placeholder(&set, &checked, &state_placeholders, "{paused} or {state}")?;
                Ok((checked.clone(), checked))
            }
            (None, Some(pause), Some(resume)) => Ok((
                validator.parse_request(pause.get_ref(), allowed)?,
                validator.parse_request(resume.get_ref(), allowed)?,
            )),
            (Some(_), _, _) | (None, _, _) => {
                let message = "a switch needs either [set], or both [pause] and [resume]";
                Err(validator.error(state_span, message))
            }
        }
    }
}

impl HttpFileValidator<'_> {
    fn error(&self, span: Range<usize>, message: impl Into<String>) -> ConfigError {
        self.source.error(span, message)
    }

    fn load_secret(
        &self,
        name: &Spanned<String>,
        text: Spanned<RawSecretConfig>,
    ) -> Result<(SecretSource, Secret), ConfigError> {
        let span = text.span();
        let source_of_secret = match text.into_inner() {
            RawSecretConfig { file: Some(file), env: None } => SecretSource::File(self.base_dir.join(file)),
            RawSecretConfig { file: None, env: Some(variable) } => SecretSource::Environment(variable),
            RawSecretConfig { file: Some(_), env: Some(_) } | RawSecretConfig { file: None, env: None } => {
                let message = format!("secret {} must have exactly one of `file` and `env`", name.get_ref());
                return Err(self.error(span, message));
            }
        };
        match source_of_secret.read() {
            Ok(content) => Ok((source_of_secret, content)),
            Err(error) => Err(self.error(span, error_chain(&error))),
        }
    }

    /// Checks that a request that sets the target's state uses at least one of the given placeholders.
    /// Otherwise the request could not contain the new state.
    fn require_placeholder(
        &self,
        raw: &Spanned<RawRequestConfig>,
        request: &RequestTemplate,
        required: &[Placeholder],
        required_names: &str,
    ) -> Result<(), ConfigError> {
        let in_headers = request.headers.iter().any(|(_, value)| value.uses_any_placeholder(required));
        let in_body = request.body.as_ref().is_some_and(|(body, _)| body.uses_any_placeholder(required));
        if in_headers || in_body || request.url.uses_any_placeholder(required) {
            return Ok(());
        }
        let message = format!(
            "this request does not use {required_names}, so it cannot set the state: add the placeholder to \
             the URL, a header or the body"
        );
        Err(self.error(raw.span(), message))
    }

    fn validate_json_pointer(&self, pointer: &Spanned<String>) -> Result<String, ConfigError> {
        let text = pointer.get_ref();
        // The empty pointer selects the whole response.
        if text.is_empty() || text.starts_with('/') {
            Ok(text.clone())
        } else {
            let message =
                format!("{text:?} is not a JSON pointer: it must start with `/`, such as \"/{text}\"");
            Err(self.error(pointer.span(), message))
        }
    }

    /// Parses a request's templates, and renders them with sample values to find mistakes before the first
    /// plan.
    fn parse_request(
        &self,
        raw: &RawRequestConfig,
        allowed: AllowedPlaceholders<'_>,
    ) -> Result<RequestTemplate, ConfigError> {
        let samples = sample_values(allowed, self.secrets);
        let url = self.parse_template(&raw.url, allowed)?;
        let address = url.render(&samples, ValueEscaping::Url);
        HttpClient::new().check_request_address(&address).map_err(|error| {
            let redacted = url.render_redacted(&samples);
            self.error(raw.url.span(), error.with_address(&without_possible_login(&redacted)).to_string())
        })?;
        // `in_clear` is the file's explicit permission to send secrets over plain HTTP.
        let must_encrypt = !self.in_clear && !allowed.secrets.is_empty();
        if must_encrypt && !is_confidential(&address) {
            let message = "secrets are sent to another machine only over https://; if the network is trusted, set \
                 `in_clear = true` at the top of this file";
            return Err(self.error(raw.url.span(), message));
        }

        let mut headers = Vec::new();
        for (name, value) in &raw.headers {
            let template = self.parse_template(value, allowed)?;
            let name = name
                .get_ref()
                .parse::<HeaderName>()
                .map_err(|_| self.error(name.span(), format!("{:?} is not a header name", name.get_ref())))?;
            HeaderValue::from_str(&template.render(&samples, ValueEscaping::Plain)).map_err(|_| {
                let message = format!("the value of the header {name} contains invalid characters");
                self.error(value.span(), message)
            })?;
            headers.push((name, template));
        }
        let body = match &raw.body {
            None => None,
            Some(body) => Some(self.parse_body(body, &mut headers, &samples, allowed)?),
        };

        // `expect` lists the statuses of a success, and `done` those of a change that was already applied.
        let expect = self.parse_status_codes(&raw.expect)?;
        let done = self.parse_status_codes(&raw.done)?;
        let is_expected =
            |code: &&Spanned<u16>| raw.expect.iter().any(|other| other.get_ref() == code.get_ref());
        if let Some(in_both) = raw.done.iter().find(is_expected) {
            let message = format!(
                "HTTP status {} appears in both `expect` and `done`; remove it from one of them",
                in_both.get_ref()
            );
            return Err(self.error(in_both.span(), message));
        }

        let method = match raw.method {
            RawHttpMethod::Get => Method::GET,
            RawHttpMethod::Post => Method::POST,
            RawHttpMethod::Put => Method::PUT,
            RawHttpMethod::Patch => Method::PATCH,
            RawHttpMethod::Delete => Method::DELETE,
        };
        Ok(RequestTemplate { method, url, headers, body, expect, done })
    }

    /// Parses a body, and chooses its escaping by the `Content-Type` in `headers`. Without that header, the
    /// body must be JSON, and the header is added. A JSON body is checked with `samples` in its placeholders.
    fn parse_body(
        &self,
        text: &Spanned<String>,
        headers: &mut Vec<(HeaderName, TextTemplate)>,
        samples: &PlaceholderValues,
        allowed: AllowedPlaceholders<'_>,
    ) -> Result<(TextTemplate, ValueEscaping), ConfigError> {
        let body = self.parse_template(text, allowed)?;
        let media_type = headers.iter().find(|(name, _)| *name == header::CONTENT_TYPE);
        let escaping = match media_type.map(|(_, value)| value.render(samples, ValueEscaping::Plain)) {
            None => ValueEscaping::Json,
            Some(media_type) if media_type.contains("json") => ValueEscaping::Json,
            Some(media_type) if media_type.contains("x-www-form-urlencoded") => ValueEscaping::Encoded,
            Some(_) => ValueEscaping::Plain,
        };
        if media_type.is_none() {
            headers.push((header::CONTENT_TYPE, TextTemplate::from_literal("application/json")));
        }
        if escaping == ValueEscaping::Json {
            let sample = body.render(samples, ValueEscaping::Json);
            serde_json::from_str::<serde_json::Value>(&sample).map_err(|error| {
                let message = format!("with its placeholders filled in, the body is not JSON: {error}");
                self.error(text.span(), message)
            })?;
        }
        Ok((body, escaping))
    }

    fn parse_template(
        &self,
        text: &Spanned<String>,
        allowed: AllowedPlaceholders<'_>,
    ) -> Result<TextTemplate, ConfigError> {
        TextTemplate::parse(text.get_ref(), allowed).map_err(|bad| {
            // Point the error at the placeholder. TOML never escapes braces, so it appears verbatim in the
            // file.
            let span = text.span();
            let written = self.source.text.get(span.clone()).unwrap_or_default();
            let start = span.start + written.find(&bad.placeholder).unwrap_or_default();
            self.error(start..span.end, bad.message)
        })
    }

    fn parse_status_codes(&self, codes: &[Spanned<u16>]) -> Result<Vec<StatusCode>, ConfigError> {
        let status = |code: &Spanned<u16>| match StatusCode::from_u16(*code.get_ref()) {
            Ok(status) if status.as_u16() >= 200 && status.as_u16() < 600 => Ok(status),
            Ok(_) | Err(_) => {
                let message = format!("{} is not a final HTTP status: use 200 to 599", code.get_ref());
                Err(self.error(code.span(), message))
            }
        };
        codes.iter().map(status).collect()
    }
}

/// Returns the placeholders that a request may use if it changes the target: the common ones and `own`.
fn change_placeholders(own: &[Placeholder]) -> Vec<Placeholder> {
    [&COMMON_PLACEHOLDERS[..], &[Placeholder::Key], own].concat()
}

/// Returns the file's request timeout, or the default if it sets none.
fn validate_timeout(
    setting: Option<Spanned<DurationText>>,
    source: ConfigText<'_>,
) -> Result<Duration, ConfigError> {
    let Some(setting) = setting else { return Ok(DEFAULT_TIMEOUT) };
    let DurationText(millis) = setting.get_ref();
    let timeout = Duration::from_millis(millis.as_millis());
    if timeout.is_zero() || timeout > MAX_TIMEOUT {
        return Err(source.error(setting.span(), "timeout must be greater than 0 and at most \"60s\""));
    }
    Ok(timeout)
}

/// Returns the file's size limit for responses in bytes, or the default if it sets none.
fn validate_response_limit(
    setting: Option<Spanned<usize>>,
    source: ConfigText<'_>,
) -> Result<usize, ConfigError> {
    let Some(bytes) = setting else { return Ok(DEFAULT_MAX_RESPONSE_BYTES) };
    if !(1..=MAX_RESPONSE_BYTES).contains(bytes.get_ref()) {
        let message = format!("answer_bytes must be between 1 and {MAX_RESPONSE_BYTES}");
        return Err(source.error(bytes.span(), message));
    }
    Ok(bytes.into_inner())
}

/// Returns the real secrets and sample placeholder values, for test-rendering a template.
fn sample_values(allowed: AllowedPlaceholders<'_>, secrets: &BTreeMap<String, Secret>) -> PlaceholderValues {
    let sample = |placeholder: &Placeholder| {
        let value = match placeholder {
            Placeholder::Slots | Placeholder::Number | Placeholder::Seq => "1",
            Placeholder::Since => "2026-01-31T12:00:00.000Z",
            Placeholder::Paused => "true",
            Placeholder::State => "paused",
            Placeholder::Target
            | Placeholder::Plan
            | Placeholder::Key
            | Placeholder::Choice
            | Placeholder::Policy
            | Placeholder::Series => "x",
        };
        (*placeholder, value.to_owned())
    };
    PlaceholderValues {
        placeholders: allowed.placeholders.iter().map(sample).collect(),
        secrets: secrets.clone(),
        ..PlaceholderValues::default()
    }
}
