//! The flags that say how to reach an engine and log in to it.
//!
//! Invariant: no secret is sent to another machine unencrypted unless the user allows it.

use std::path::PathBuf;

use anyhow::anyhow;

use crate::Failure;
use quorate_engines::{Endpoint, HeaderFile, Login, SecretSource};
use quorate_runtime::http::client::{HttpClient, is_confidential};

#[derive(Debug, clap::Args)]
pub(crate) struct EngineLoginArgs {
    /// File containing a bearer token
    #[arg(long, value_name = "FILE", conflicts_with = "user", requires = "url")]
    pub(crate) engine_token_file: Option<PathBuf>,
    /// User name for Airflow's login, or for basic authentication with other engines
    #[arg(long, value_name = "NAME", requires_all = ["password_file", "url"])]
    pub(crate) user: Option<String>,
    /// File containing the user's password
    #[arg(long, value_name = "FILE", requires = "user")]
    pub(crate) password_file: Option<PathBuf>,
    /// CA certificates (PEM) for verifying the engine's certificate [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    pub(crate) engine_ca: Option<PathBuf>,
    /// Allow sending the password or token to another machine over unencrypted http://
    #[arg(long = "allow-http", alias = "in-clear")]
    pub(crate) in_clear: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ProxyArgs {
    /// File with extra headers for a proxy in front of the engine, one `Name: value` on each line
    #[arg(long, value_name = "FILE", requires = "url")]
    header_file: Option<PathBuf>,
}

impl EngineLoginArgs {
    pub(crate) fn secret_file(&self) -> Option<PathBuf> {
        self.password_file.clone().or_else(|| self.engine_token_file.clone())
    }

    /// Checks the URL, and reads the files that the flags name. Sends no request.
    pub(crate) fn open(&self, url: &str, proxy: &ProxyArgs) -> Result<(Endpoint, Login), Failure> {
        let client = HttpClient::with_ca(self.engine_ca.as_deref()).map_err(Failure::config_error)?;
        client.check_address(url).map_err(Failure::usage_error)?;
        let has_secret = self.secret_file().is_some() || proxy.header_file.is_some();
        if has_secret && !self.in_clear && !is_confidential(url) {
            return Err(Failure::usage_error(anyhow!("the credentials would be sent to {url} unencrypted"))
                .with_hint("use https://, or pass --allow-http if you trust the network"));
        }
        let login = Login::new(self.user.clone(), self.secret_file().map(SecretSource::File));
        login.check().map_err(Failure::config_error)?;
        let header_file = proxy.header_file.as_deref().map(HeaderFile::open).transpose();
        let header_file = header_file.map_err(Failure::config_error)?;
        Ok((Endpoint { header_file, ..Endpoint::new(client, url) }, login))
    }
}
