//! Secrets that actuators include in requests. They are read from a file or the environment, and are never
//! written anywhere.
//!
//! Invariant: this module never formats a secret, so none can end up in a log, event or error.

use std::{fmt, io::Read as _, path::PathBuf};

use quorate_runtime::{
    secret_file::{SecretFileError, open_secret},
    text_file,
};

/// The maximum size of a secret. Even large JWTs are only about 4 KiB, so a file above this limit is assumed
/// to be the wrong file.
const MAX_SECRET_BYTES: u64 = 16 * 1024;

/// The minimum length of a component of a secret URL that is also redacted where it appears without the rest
/// of the URL. A component of this length may itself be a credential.
const MIN_REDACTED_PART_LENGTH: usize = 8;

/// The text that replaces a redacted secret.
pub const REDACTION_MARKER: &str = "(secret)";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretSource {
    /// The contents of a file, without the trailing newline.
    File(PathBuf),
    Environment(String),
}

/// A secret value. It can be compared and sent, but not printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// The file is unreadable, or is readable by other users.
    #[error(transparent)]
    File(#[from] SecretFileError),
    #[error("the environment variable {0} is not set; it must hold the secret")]
    NotSet(String),
    /// The secret is empty, too long, or contains a control character.
    #[error("the secret in {place} cannot be used: {problem}")]
    Unusable {
        /// The file or variable that holds the secret.
        place: String,
        /// The problem, described without quoting the secret.
        problem: &'static str,
    },
}

impl SecretSource {
    /// Reads the secret. It is not cached, because the file may be replaced while the process runs.
    #[doc(hidden)]
    pub fn read(&self) -> Result<Secret, SecretError> {
        let (place, text) = match self {
            Self::File(path) => {
                let unreadable = |source| SecretFileError::Unreadable { path: path.clone(), source };
                // UTF-16 takes two bytes for an ASCII character. Read twice the limit and a few bytes more,
                // so that an oversized secret is still too long after truncation.
                let text = text_file::read_from(open_secret(path)?.take(2 * MAX_SECRET_BYTES + 8))
                    .map_err(unreadable)?;
                (path.display().to_string(), text)
            }
            Self::Environment(name) => {
                let text = std::env::var(name).map_err(|_| SecretError::NotSet(name.clone()))?;
                (format!("the variable {name}"), text)
            }
        };
        // Remove only trailing blank lines, because spaces on the secret's own line may be part of it.
        let text = match text.split_once(['\r', '\n']) {
            Some((line, rest)) if rest.trim().is_empty() => line,
            Some(_) | None => &text,
        };
        let problem = if text.is_empty() {
            Some("it is empty")
        } else if text.len() as u64 > MAX_SECRET_BYTES {
            Some("it is longer than 16 KiB")
        } else if text.contains(char::is_control) {
            Some("it has more than one line or a control character")
        } else {
            None
        };
        match problem {
            Some(problem) => Err(SecretError::Unusable { place, problem }),
            None => Ok(Secret(text.to_owned())),
        }
    }
}

impl Secret {
    /// Wraps a secret that was received over the network.
    pub const fn from_network(text: String) -> Self {
        Self(text)
    }

    /// Returns the secret's value for use in a request.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Redacts this secret from `text`, in case an engine echoed it. If the secret is a URL, its long
    /// components are redacted too.
    pub(crate) fn redact(&self, text: &str) -> String {
        let text = text.replace(&self.0, REDACTION_MARKER);
        let parts = self.0.split(['/', '?', '&', '=']).filter(|part| part.len() >= MIN_REDACTED_PART_LENGTH);
        parts.filter(|part| *part != self.0).fold(text, |text, part| text.replace(part, REDACTION_MARKER))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::{SecretError, SecretFileError, SecretSource};
    use std::{fs, os::unix::fs::PermissionsExt as _};

    #[test]
    fn a_secret_file_must_hold_one_line_and_not_be_world_readable() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("token");
        let source = SecretSource::File(path.clone());
        assert!(matches!(source.read(), Err(SecretError::File(SecretFileError::Unreadable { .. }))));
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755))
            .expect("the test owns the path");
        let rows: [(&[u8], u32, Option<&str>); 8] = [
            (b"s3cret\r\n  \n", 0o600, None),
            (b"s3cret\n", 0o600, None),
            (b"s3cret", 0o640, None),
            (b"s3cret\n", 0o644, Some("chmod 600")),
            (b"\n", 0o600, Some("it is empty")),
            (b"two\nlines\n", 0o600, Some("more than one line")),
            (&[b'x'; 16 * 1024 + 1], 0o600, Some("longer than")),
            (&[0xc3, 0x28], 0o600, Some("cannot read the secret")),
        ];
        for (content, mode, problem) in rows {
            fs::write(&path, content).expect("the directory is writable");
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).expect("the test owns the file");
            match (source.read(), problem) {
                (Ok(secret), None) => assert_eq!(secret.expose(), "s3cret"),
                (Err(error), Some(problem)) => {
                    let error = error.to_string();
                    assert!(error.contains(problem) && error.contains("token"), "{error}");
                }
                (got, expected) => panic!("{got:?}, but {expected:?}"),
            }
        }
    }

    #[test]
    fn the_error_names_a_missing_variable() {
        let missing = SecretSource::Environment("QUORATE_NO_SUCH_VARIABLE".to_owned()).read();
        assert!(missing.expect_err("it is not set").to_string().contains("QUORATE_NO_SUCH_VARIABLE"));
        assert!(SecretSource::Environment("PATH".to_owned()).read().is_ok());
    }

    #[test]
    fn a_secret_is_redacted_from_debug_output_and_responses() {
        let secret = super::Secret::from_network("s3cret".to_owned());
        assert_eq!(format!("{secret:?}"), "Secret(..)");
        assert_eq!(secret.redact("bad token s3cret!"), "bad token (secret)!");
        let hook = super::Secret::from_network(
            "https://chat.example/services/team/hook-4711?sig=signature".to_owned(),
        );
        assert_eq!(
            hook.redact("no /services/team/hook-4711, signature"),
            "no /(secret)/team/(secret), (secret)"
        );
    }
}
