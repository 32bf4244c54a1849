//! The connection flags of every client command: trusted CA certificates and the access token.
//!
//! This module sends no requests. Invariant: tokens are read from files and never passed as arguments, which
//! other users of the machine could read.

use std::path::PathBuf;

use crate::Failure;
use quorate_runtime::http::client::{ClientSettings, HttpClient};

/// Flags of every command that sends requests
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Connection options")]
pub struct ClientFlags {
    /// CA certificates (PEM) for verifying servers [default: the system's trust store]
    #[arg(long, env = "QUORATE_CA", value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// A file with the access token, or with one `https://HOST:PORT TOKEN` line per server
    #[arg(long, env = "QUORATE_TOKEN_FILE", value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
}

impl ClientFlags {
    /// Fills in unset flags with the values from a configuration file.
    pub(crate) fn with_defaults(self, ca: Option<PathBuf>, token_file: Option<PathBuf>) -> Self {
        Self { ca: self.ca.or(ca), token_file: self.token_file.or(token_file) }
    }

    /// Creates an HTTP client with these settings, and checks that it may send requests to all of
    /// `addresses`.
    ///
    /// # Errors
    /// Returns [`Failure`] with code 78 if a file cannot be used, and 2 if an address is not allowed.
    pub(crate) fn client(&self, addresses: &[String]) -> Result<HttpClient, Failure> {
        Ok(quorate_client::access::checked_client(&self.settings(), addresses)?)
    }

    pub(crate) fn settings(&self) -> ClientSettings {
        ClientSettings {
            ca: self.ca.clone(),
            token_file: self.token_file.clone(),
            ..ClientSettings::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use super::ClientFlags;
    use crate::ExitCode;

    #[test]
    fn a_token_is_sent_only_to_loopback_or_over_tls() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("token");
        fs::write(&path, "secret\n").expect("the directory is writable");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("the test owns the file");
        let with_token = ClientFlags { ca: None, token_file: Some(path) };
        let without = ClientFlags::default();
        let code = |flags: &ClientFlags, address: &str| {
            flags.client(&[address.to_owned()]).map(drop).map_err(|failure| failure.code())
        };
        for address in ["http://127.0.0.1:1", "http://localhost:1/x", "http://[::1]:1", "https://10.0.0.1"] {
            assert_eq!(code(&with_token, address), Ok(()), "{address}");
        }
        for address in ["http://10.0.0.1:1", "http://replica.example", "http://localhost.example:1"] {
            assert_eq!(code(&with_token, address), Err(ExitCode::Usage), "{address}");
            assert_eq!(code(&without, address), Ok(()), "{address}");
        }
        let missing = ClientFlags { ca: Some(directory.path().join("ca.pem")), token_file: None };
        assert_eq!(code(&missing, "https://10.0.0.1"), Err(ExitCode::Configuration));
    }
}
