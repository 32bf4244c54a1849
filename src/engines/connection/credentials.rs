//! The credentials of a connection, and their simplest kind: a token or password that every request carries.
//!
//! Invariant: a stored secret is read for each request, so a renewed one needs no restart.

use std::{fmt::Debug, sync::Arc};

use axum::http::{HeaderName, StatusCode, header};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures_util::future::BoxFuture;

use super::{
    LoginBackoff, RequestError, StoredSecret,
    transport::{Reply, Session, Transport},
};
use crate::{Secret, SecretError, SecretSource};
use quorate_runtime::http::client::split_login;

/// The login that a user has configured for an engine.
#[derive(Clone, Debug)]
pub enum Login {
    Anonymous,
    Token(StoredSecret),
    Password { user: String, password: StoredSecret },
}

impl Login {
    /// Creates the login whose secret is the password of `user`, or without a user a token.
    #[must_use]
    pub fn new(user: Option<String>, secret: Option<SecretSource>) -> Self {
        match (user, secret.map(StoredSecret::from)) {
            (Some(user), Some(password)) => Self::Password { user, password },
            (None, Some(token)) => Self::Token(token),
            (_, None) => Self::Anonymous,
        }
    }

    /// Returns the login in a URL, unless this is one already.
    #[must_use]
    pub fn or_from_url(self, url: &str) -> Self {
        let (_, url_login) = split_login(url);
        match (self, url_login) {
            (Self::Anonymous, Some((user, password))) => {
                Self::Password { user, password: Secret::from_network(password).into() }
            }
            (login, _) => login,
        }
    }

    /// Reads the secret, to report a problem with it before any request.
    pub fn check(&self) -> Result<(), SecretError> {
        match self {
            Self::Anonymous => Ok(()),
            Self::Token(secret) | Self::Password { password: secret, .. } => secret.read().map(drop),
        }
    }
}

pub(crate) type SessionFuture<'a> = BoxFuture<'a, Result<Arc<Session>, RequestError>>;

/// A response that may mean that a session's credentials have expired.
#[derive(Clone, Copy)]
pub(crate) struct Rejection<'a> {
    pub(crate) session: &'a Arc<Session>,
    pub(crate) reply: &'a Reply,
}

pub(crate) trait Credentials: Debug + Send + Sync {
    /// Returns the session for the next request. After a rejection, the same session means that there is no other to try.
    fn session<'a>(&'a self, transport: &'a Transport, rejection: Option<Rejection<'a>>)
    -> SessionFuture<'a>;

    /// Takes the final response to a request.
    fn record(&self, _reply: &Reply) {}
}

/// A bearer token, or basic authentication.
#[derive(Debug)]
pub(crate) struct StoredCredentials {
    login: Login,
    /// A header that repeats the token, without a scheme.
    token_header: Option<HeaderName>,
    backoff: LoginBackoff,
}

impl StoredCredentials {
    pub(crate) fn new(login: Login, token_header: Option<HeaderName>) -> Self {
        Self { login, token_header, backoff: LoginBackoff::default() }
    }

    /// Reads the login's secret, and returns the headers that carry it. A token also goes into
    /// `token_header`, if set.
    fn read(&self) -> Result<Session, RequestError> {
        match &self.login {
            Login::Anonymous => Ok(Session::default()),
            Login::Token(source) => {
                let token = source.read()?;
                let mut session = Session::bearer(&token)?;
                if let Some(name) = &self.token_header {
                    session.add_plain_header(name, &token)?;
                }
                Ok(session)
            }
            Login::Password { user, password } => basic_session(user, &password.read()?),
        }
    }

    /// Reads the stored secret, and returns a session with it. Fails without a request if the password was
    /// refused recently.
    fn current(
        &self,
        transport: &Transport,
        rejection: Option<Rejection<'_>>,
    ) -> Result<Arc<Session>, RequestError> {
        let fresh = self.read()?;
        let secrets = transport.secrets_with(&fresh.secrets)?;
        // The secrets have not changed. Returning the rejected session signals that a retry is pointless.
        if let Some(Rejection { session, reply }) = rejection
            && reply.secrets == secrets
        {
            return Ok(Arc::clone(session));
        }
        // Only passwords back off, because only they can lock an account.
        if let Login::Password { user, .. } = &self.login
            && let Some((status, excerpt)) = self.backoff.held_back(&secrets)
        {
            return Err(RequestError::LoginRefused { user: user.clone(), status, excerpt });
        }
        Ok(Arc::new(fresh))
    }
}

impl Credentials for StoredCredentials {
    fn session<'a>(
        &'a self,
        transport: &'a Transport,
        rejection: Option<Rejection<'a>>,
    ) -> SessionFuture<'a> {
        Box::pin(std::future::ready(self.current(transport, rejection)))
    }

    fn record(&self, reply: &Reply) {
        if reply.status() == StatusCode::UNAUTHORIZED {
            self.backoff.refused(&reply.secrets, reply.status(), &reply.excerpt());
        } else {
            self.backoff.accepted();
        }
    }
}

fn basic_session(user: &str, password: &Secret) -> Result<Session, RequestError> {
    let encoded = Secret::from_network(STANDARD.encode(format!("{user}:{}", password.expose())));
    let mut session = Session { secrets: vec![password.clone()], ..Session::default() };
    session.add_header(&header::AUTHORIZATION, "Basic ", &encoded)?;
    Ok(session)
}
