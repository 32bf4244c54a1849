//! A client's credentials and trusted certificate authorities: [`ClientSettings`] and the files that it
//! names.
//!
//! This module sends no requests. Invariant: tokens are read only from files with secret-file permissions,
//! never from the command line, and they are never printed.

use std::{
    collections::BTreeMap,
    fmt,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use axum::http::{HeaderValue, Uri};

use crate::secret_file::{SecretFileError, open_secret};

/// The maximum size of a token file. Such a file holds either a single token, or one token for each replica
/// of a committee.
const MAX_TOKEN_FILE_BYTES: u64 = 64 * 1024;

/// The settings for connections to replicas and relays, which every client command accepts. The default
/// trusts the system's certificate authorities and has no token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientSettings {
    /// A PEM file of CA certificates for verifying servers. If absent, the system's are used.
    pub ca: Option<PathBuf>,
    /// A token file: either a single line with a token for all servers, or lines of the form
    /// `https://HOST:PORT TOKEN`.
    pub token_file: Option<PathBuf>,
    /// Whether the client connects to engines, and so honours `HTTPS_PROXY` and `NO_PROXY`. Connections to
    /// replicas never use a proxy.
    pub is_for_engines: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum ClientSettingsError {
    #[error("cannot read {}", path.display())]
    Unreadable {
        path: PathBuf,
        #[source]
        error: io::Error,
    },
    /// The token file is unreadable, or readable by other users.
    #[error(transparent)]
    Secret(#[from] SecretFileError),
    #[error("{}:{line}: expected a token, or an address such as https://10.0.0.1:8100 and a token", path.display())]
    TokenLine { path: PathBuf, line: usize },
    #[error("{} holds no token", .0.display())]
    NoToken(PathBuf),
    /// The CA file contains no valid certificate.
    #[error("{} holds no certificate in PEM form{}", path.display(), reason_suffix(why))]
    NoCertificate {
        path: PathBuf,
        /// The parser's error message, if there is one.
        why: Option<String>,
    },
}

fn reason_suffix(why: &Option<String>) -> String {
    why.as_ref().map_or_else(String::new, |why| format!(": {why}"))
}

/// A client's bearer tokens, by server.
#[derive(Clone, Default)]
pub(super) struct Credentials {
    /// The default token, for servers that have no specific one.
    default_token: Option<HeaderValue>,
    by_server: BTreeMap<String, HeaderValue>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials(..)")
    }
}

impl Credentials {
    /// Reads a token file, skipping blank lines and `#` comments. Fails if it holds no token.
    pub(super) fn read(path: &Path) -> Result<Self, ClientSettingsError> {
        let unreadable = |error| ClientSettingsError::Unreadable { path: path.to_owned(), error };
        // Reading one byte more than the limit shows whether the file exceeds it.
        let mut file = open_secret(path)?.take(MAX_TOKEN_FILE_BYTES + 1);
        let text = crate::text_file::read_from(&mut file);
        if file.limit() == 0 {
            let error = io::Error::new(io::ErrorKind::FileTooLarge, "the file is larger than 64 KiB");
            return Err(unreadable(error));
        }
        let text = text.map_err(unreadable)?;
        let mut credentials = Self::default();
        for (number, line) in text.lines().enumerate() {
            if !line.trim().is_empty() && !line.starts_with('#') {
                credentials.add(line).ok_or_else(|| ClientSettingsError::TokenLine {
                    path: path.to_owned(),
                    line: number + 1,
                })?;
            }
        }
        if credentials.default_token.is_none() && credentials.by_server.is_empty() {
            return Err(ClientSettingsError::NoToken(path.to_owned()));
        }
        Ok(credentials)
    }

    /// Adds a line of the form `TOKEN` or `ADDRESS TOKEN`. Returns `None` if it is malformed.
    fn add(&mut self, line: &str) -> Option<()> {
        let mut words = line.split_whitespace();
        let first = words.next()?;
        let second = words.next();
        if words.next().is_some() {
            return None;
        }
        match second {
            None => self.default_token = Some(bearer_header(first)?),
            Some(token) => {
                let server = canonical_origin(&first.parse().ok()?)?;
                self.by_server.insert(server, bearer_header(token)?);
            }
        }
        Some(())
    }

    /// Returns the `Authorization` header value for this address, if a token applies to it.
    pub(super) fn authorization_header(&self, address: &Uri) -> Option<&HeaderValue> {
        canonical_origin(address)
            .and_then(|server| self.by_server.get(&server))
            .or(self.default_token.as_ref())
    }
}

/// Builds an `Authorization: Bearer` header value. Returns `None` if `token` has a character outside RFC
/// 6750's `b64token`. This keeps a token file line that has only an address from being read as a token.
fn bearer_header(token: &str) -> Option<HeaderValue> {
    let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~+/=".contains(&byte);
    if token.contains("://") || !token.bytes().all(is_token) {
        return None;
    }
    let mut value = HeaderValue::from_str(&format!("Bearer {token}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// Returns the address's scheme, host and port in canonical form.
pub(super) fn canonical_origin(address: &Uri) -> Option<String> {
    let scheme = address.scheme_str()?;
    let default_port = match scheme {
        "https" => 443,
        "http" => 80,
        _ => return None,
    };
    let host = address.host()?.to_ascii_lowercase();
    Some(format!("{scheme}://{host}:{}", address.port_u16().unwrap_or(default_port)))
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _, path::PathBuf};

    use super::{super::trust::TrustStore, ClientSettingsError, Credentials, SecretFileError};

    fn write_token_file(text: &str, mode: u32) -> (tempfile::TempDir, PathBuf) {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("token");
        fs::write(&path, text).expect("the directory is writable");
        for (path, mode) in [(directory.path(), 0o755), (&path, mode)] {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("the test owns the file");
        }
        (directory, path)
    }

    #[test]
    fn a_server_specific_token_overrides_the_default_token() {
        let (_directory, path) = write_token_file(
            "# ours\nhttps://Replica-0.example:8100 first\n\nhttps://[::1] second\nhttp://127.0.0.1:1 third\n",
            0o600,
        );
        let rows = [
            ("https://replica-0.example:8100/v1/heads", Some("Bearer first")),
            ("https://[::1]:443/", Some("Bearer second")),
            ("http://127.0.0.1:1/", Some("Bearer third")),
            ("https://127.0.0.1:1/", None),
            ("https://replica-0.example/", None),
        ];
        let reported = Credentials::read(&path).expect("it is right");
        for (address, expected) in rows {
            let found = reported.authorization_header(&address.parse().expect("an address"));
            assert_eq!(found.map(|value| value.to_str().expect("it is text")), expected, "{address}");
        }
        assert_eq!(format!("{reported:?}"), "Credentials(..)");
        let (_directory, path) = write_token_file("common\nhttps://a:1 own\n", 0o400);
        let reported = Credentials::read(&path).expect("it is right");
        let of =
            |address: &str| reported.authorization_header(&address.parse().expect("an address")).cloned();
        assert_eq!(of("https://b:1/").expect("the default token applies"), "Bearer common");
        assert_eq!(of("https://a:1/").expect("the server has a specific token"), "Bearer own");
    }

    #[test]
    fn an_invalid_token_file_is_rejected_with_the_line_number() {
        let rows = [
            ("", 0o600, " holds no token"),
            ("\n# nothing\n", 0o600, " holds no token"),
            ("good\ntwo words here\n", 0o600, ":2: expected a token, or an address"),
            ("https://10.0.0.1:8100\n", 0o600, ":1: expected a token, or an address"),
            ("ftp://10.0.0.1 token\n", 0o600, ":1: expected a token, or an address"),
            ("to\u{e9}ken\n", 0o600, ":1: expected a token, or an address"),
            ("token\n", 0o644, ": run chmod 600 "),
        ];
        for (text, mode, words) in rows {
            let (_directory, path) = write_token_file(text, mode);
            let error = Credentials::read(&path).expect_err(text).to_string();
            assert!(error.contains(words), "{text:?}: {error}");
        }
        let missing = Credentials::read(&PathBuf::from("/nowhere/token"));
        assert!(matches!(missing, Err(ClientSettingsError::Secret(SecretFileError::Unreadable { .. }))));
    }

    #[test]
    fn an_oversized_token_file_is_rejected() {
        let (_directory, path) = write_token_file(&"a".repeat(64 * 1024), 0o600);
        Credentials::read(&path).expect("the file is within the limit");
        let (_directory, path) = write_token_file(&"a".repeat(64 * 1024 + 1), 0o600);
        let error = Credentials::read(&path).expect_err("the file is too large");
        assert!(crate::causes::error_chain(&error).ends_with("larger than 64 KiB"), "{error:?}");
    }

    #[test]
    fn a_ca_file_without_valid_certificates_is_rejected() {
        let (_directory, path) = write_token_file("no certificate\n", 0o644);
        let error = TrustStore::from_file(&path).expect_err("the file has no certificate").to_string();
        assert!(error.ends_with("holds no certificate in PEM form"), "{error}");
        let (_directory, path) =
            write_token_file("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n", 0o644);
        let error = TrustStore::from_file(&path).expect_err("the certificate is invalid").to_string();
        assert!(error.contains("holds no certificate in PEM form: "), "{error}");
    }
}
