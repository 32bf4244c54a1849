//! Exchanges a password for a session: a token in Airflow 3, and a cookie of the web interface in Airflow 2.
//!
//! Invariant: all users of a connection share one session, and only one of them logs in at a time.

use std::{sync::Arc, time::Duration};

use axum::http::{Method, StatusCode, header};
use serde::{Deserialize, Serialize};
use tokio::{sync::Mutex, time::Instant};

use crate::{
    Secret, StoredSecret,
    connection::{
        Credentials, LoginBackoff, Rejection, Reply, Request, RequestError, Session, SessionFuture, Transport,
    },
    percent_encode_value,
};
use quorate_runtime::http::client::HttpError;

/// The shortest time between two logins, unless a 401 says that the session has expired. Airflow 3 returns 403 for a token
/// from before a restart, but also for each request that the user may not make, and a proxy can refuse any request.
const RENEWAL_COOLDOWN: Duration = Duration::from_secs(60);
const FORM_PATH: &str = "/login/";

#[derive(Clone, Copy, Debug)]
pub(super) enum LoginMethod {
    Token,
    /// By default, the API of Airflow 2 accepts only the sessions of its web interface.
    Form,
}

#[derive(Debug)]
pub(super) struct PasswordCredentials {
    method: LoginMethod,
    user: String,
    password: StoredSecret,
    state: Mutex<LoginState>,
    backoff: LoginBackoff,
}

#[derive(Debug, Default)]
struct LoginState {
    /// The result of the last login, which all requests share until it is renewed.
    session: Option<Arc<Session>>,
    last_renewal_without_401: Option<Instant>,
}

/// The outcome of sending a password.
enum Attempt {
    Accepted(Session),
    Refused(StatusCode, String),
}

impl PasswordCredentials {
    pub(super) fn new(method: LoginMethod, user: String, password: StoredSecret) -> Self {
        Self { method, user, password, state: Mutex::default(), backoff: LoginBackoff::default() }
    }

    /// Returns the shared session, and logs in if there is none or the server has just rejected it.
    async fn current(
        &self,
        transport: &Transport,
        rejection: Option<Rejection<'_>>,
    ) -> Result<Arc<Session>, RequestError> {
        // Limit the wait, so that the timeouts of hanging logins do not accumulate.
        let timeout = transport.limits().timeout;
        let locked = tokio::time::timeout(timeout, self.state.lock()).await;
        let mut state =
            locked.map_err(|_| HttpError::Timeout { address: transport.url().to_owned(), timeout })?;
        if let Some(rejection) = rejection {
            state.discard_if_expired(rejection);
        }
        if let Some(session) = &state.session {
            return Ok(Arc::clone(session));
        }
        let session = Arc::new(self.log_in(transport).await?);
        state.session = Some(Arc::clone(&session));
        Ok(session)
    }

    /// Exchanges the password for a session. A password that was refused recently is not sent again, because
    /// repeated failures can lock the account.
    async fn log_in(&self, transport: &Transport) -> Result<Session, RequestError> {
        let password = self.password.read()?;
        let secrets = transport.secrets_with(std::slice::from_ref(&password))?;
        let refused =
            |status, excerpt| RequestError::LoginRefused { user: self.user.clone(), status, excerpt };
        if let Some((status, excerpt)) = self.backoff.held_back(&secrets) {
            return Err(refused(status, excerpt));
        }
        let attempt = match self.method {
            LoginMethod::Token => request_token(transport, &self.user, password).await?,
            LoginMethod::Form => submit_form(transport, &self.user, password).await?,
        };
        match attempt {
            Attempt::Accepted(session) => {
                self.backoff.accepted();
                Ok(session)
            }
            Attempt::Refused(status, excerpt) => {
                self.backoff.refused(&secrets, status, &excerpt);
                Err(refused(status, excerpt))
            }
        }
    }
}

impl LoginState {
    /// Discards the stored session if `rejection` suggests that it has expired.
    fn discard_if_expired(&mut self, rejection: Rejection<'_>) {
        let is_current_session =
            self.session.as_ref().is_some_and(|stored| Arc::ptr_eq(stored, rejection.session));
        if !is_current_session {
            return; // Another request has renewed the session already.
        }
        if rejection.reply.status() == StatusCode::UNAUTHORIZED {
            self.session = None;
        } else if self.last_renewal_without_401.is_none_or(|at| at.elapsed() >= RENEWAL_COOLDOWN) {
            // Other statuses do not prove expiry, so they cause at most one login in `RENEWAL_COOLDOWN`.
            self.last_renewal_without_401 = Some(Instant::now());
            self.session = None;
        }
    }
}

impl Credentials for PasswordCredentials {
    fn session<'a>(
        &'a self,
        transport: &'a Transport,
        rejection: Option<Rejection<'a>>,
    ) -> SessionFuture<'a> {
        Box::pin(self.current(transport, rejection))
    }
}

/// Logs in to Airflow 3, which exchanges the password for a bearer token.
async fn request_token(transport: &Transport, user: &str, password: Secret) -> Result<Attempt, RequestError> {
    #[derive(Serialize)]
    struct TokenRequest<'a> {
        password: &'a str,
        username: &'a str,
    }
    #[derive(Deserialize)]
    struct TokenResponse {
        access_token: String,
    }

    let request = Request::post("/auth/token", &TokenRequest { password: password.expose(), username: user });
    let reply = transport.send(&request, &Session { secrets: vec![password], ..Session::default() }).await?;
    if matches!(reply.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
        return Ok(Attempt::Refused(reply.status(), reply.excerpt()));
    }
    let TokenResponse { access_token } = reply.parse()?;
    Session::bearer(&Secret::from_network(access_token)).map(Attempt::Accepted)
}

/// Returns whether Airflow 2 has a login form with a password. With single sign-on it has none.
pub(super) async fn has_password_form(transport: &Transport) -> Result<bool, RequestError> {
    let reply = transport.send(&Request::get(FORM_PATH).accepting("text/html"), &Session::default()).await?;
    Ok(reply.status().is_success()
        && find_input(&String::from_utf8_lossy(reply.body()), "password").is_some())
}

/// Logs in to Airflow 2 as a browser does: fetches the form for its CSRF token and cookies, and posts it.
async fn submit_form(transport: &Transport, user: &str, password: Secret) -> Result<Attempt, RequestError> {
    let page = Request::get(FORM_PATH).accepting("text/html");
    let form = transport.send(&page, &Session::default()).await?.into_success()?;
    let html = String::from_utf8_lossy(form.body());
    let csrf_token = find_input(&html, "csrf_token").and_then(|input| attribute(input, "value"));
    let fields =
        [("csrf_token", csrf_token.unwrap_or_default()), ("username", user), ("password", password.expose())];
    let body = fields.map(|(name, value)| format!("{name}={}", percent_encode_value(value))).join("&");
    let mut anonymous_session = cookie_session(&[&form])?;
    anonymous_session.secrets.push(password);
    // Over HTTPS, the protection against CSRF also requires a referrer on the same host.
    if let Ok(referrer) = format!("{}{FORM_PATH}", transport.url()).parse() {
        anonymous_session.headers.append(header::REFERER, referrer);
    }
    let request = Request::new(Method::POST, FORM_PATH)
        .accepting("text/html")
        .with_body("application/x-www-form-urlencoded", body);
    let reply = transport.send(&request, &anonymous_session).await?;
    // Airflow redirects to its home page after a login, and otherwise to the form.
    match reply.location() {
        Some(location) if !location.ends_with(FORM_PATH) => {
            cookie_session(&[&form, &reply]).map(Attempt::Accepted)
        }
        None if !reply.status().is_success() => Err(reply.into_refusal()),
        Some(_) | None => Ok(Attempt::Refused(
            reply.status(),
            "its login form did not accept the user and password".to_owned(),
        )),
    }
}

/// Returns a session with the cookies that the replies set. A later cookie replaces one of the same name.
fn cookie_session(replies: &[&Reply]) -> Result<Session, RequestError> {
    let set_cookies = replies.iter().flat_map(|reply| reply.headers.get_all(header::SET_COOKIE));
    let pairs = set_cookies.filter_map(|value| value.to_str().ok()?.split(';').next()?.split_once('='));
    let cookies = std::collections::BTreeMap::from_iter(pairs);
    let line = Vec::from_iter(cookies.iter().map(|(name, value)| format!("{name}={value}"))).join("; ");
    let mut session = Session::default();
    session.add_plain_header(&header::COOKIE, &Secret::from_network(line))?;
    Ok(session)
}

/// Returns the attributes of the `input` element with this name.
fn find_input<'a>(html: &'a str, name: &str) -> Option<&'a str> {
    let mut inputs = html.split("<input").skip(1).filter_map(|rest| rest.split('>').next());
    inputs.find(|input| attribute(input, "name") == Some(name))
}

/// Returns the value of the attribute `name` in the text of an HTML element, such as `<input name="x">`.
fn attribute<'a>(element: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = element.split_once(&format!(" {name}=\""))?;
    rest.split('"').next()
}
