//! A user's description of how to reach an engine and log in to it, from flags or from a file.
//!
//! Invariant: no secret is sent to another machine unencrypted unless the user allows it.

use std::path::PathBuf;

use crate::{
    Endpoint, HeaderFile, Login, RequestError, SecretError, SecretSource, kubernetes::KubeconfigError,
};
use quorate_runtime::http::client::{
    ClientSettingsError, HttpClient, HttpError, has_ambiguous_login, is_confidential, split_login,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EngineAccess {
    pub url: String,
    pub user: Option<String>,
    /// The user's password, or without a user a token.
    pub secret: Option<SecretSource>,
    pub ca_file: Option<PathBuf>,
    pub header_file: Option<PathBuf>,
    pub allows_http: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    #[error(transparent)]
    Address(HttpError),
    #[error("the credentials would be sent to {0} unencrypted")]
    Unencrypted(String),
    #[error(transparent)]
    Authorities(#[from] ClientSettingsError),
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error(transparent)]
    Headers(#[from] RequestError),
    #[error(transparent)]
    Kubeconfig(#[from] KubeconfigError),
}

impl EngineAccess {
    /// Checks the URL, and reads the files. Sends no request.
    pub fn open(&self) -> Result<(Endpoint, Login), AccessError> {
        let client = HttpClient::with_ca(self.ca_file.as_deref())?;
        client.check_address(&self.url).map_err(AccessError::Address)?;
        let login = Login::new(self.user.clone(), self.secret.clone()).or_from_url(&self.url);
        let has_secret = !matches!(login, Login::Anonymous) || self.header_file.is_some();
        if has_secret && !self.allows_http && !is_confidential(&self.url) {
            return Err(AccessError::Unencrypted(split_login(&self.url).0.into_owned()));
        }
        login.check()?;
        let header_file = self.header_file.as_deref().map(HeaderFile::open).transpose()?;
        Ok((Endpoint { header_file, ..Endpoint::new(client, &self.url) }, login))
    }
}

/// Returns the URL of the web interface, given that or the API's.
#[must_use]
pub fn web_address(url: &str) -> &str {
    if has_ambiguous_login(url) {
        // Without its `@`, the start of a password would look like a host.
        return url;
    }
    let url = url.split(['?', '#']).next().unwrap_or(url).trim_end_matches('/');
    ["/api/v2", "/api/v1"].iter().find_map(|api| url.strip_suffix(api)).unwrap_or(url)
}
