//! The token file: a JSON file with private permissions that is always replaced as a whole.
//!
//! `quorate token` writes it and a server reads it. Invariants: it contains only hashes and no secrets, and
//! concurrent commands never overwrite each other's changes.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::list::{ListedToken, MAX_TOKENS, TokenName, Tokens};
use quorate_runtime::{durable::replace_private_file, http::reload, secret_file::SecretFileError};

const FILE_FORMAT_VERSION: u32 = 1;

/// A failure to read or change the token file.
#[derive(Debug, thiserror::Error)]
pub enum TokenFileError {
    #[error("there is no token file {}; create it with `quorate token create`", .0.display())]
    Missing(PathBuf),
    #[error("cannot use the token file {}", path.display())]
    Io {
        path: PathBuf,
        #[source]
        error: io::Error,
    },
    /// The file cannot be read, or other users can read it.
    #[error(transparent)]
    Secret(SecretFileError),
    /// The file belongs to another user. Replacing it would change its owner, and the server could no longer
    /// read it.
    #[error("the token file {} belongs to another user: run this command as that user", .0.display())]
    OtherOwner(PathBuf),
    #[error("{}:{line}:{column}: not a list of tokens: {why}", path.display())]
    Malformed { path: PathBuf, line: usize, column: usize, why: String },
    #[error("{}: two tokens are called {name}, or have the same hash", path.display())]
    Twice { path: PathBuf, name: TokenName },
    #[error("{} has reached the limit of {MAX_TOKENS} tokens: revoke unused tokens with `quorate token revoke`", .0.display())]
    TooMany(PathBuf),
    #[error("{} has no token called {name}", path.display())]
    Unknown { path: PathBuf, name: TokenName },
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct TokenFileContents {
    version: u32,
    tokens: Vec<ListedToken>,
}

/// Reads the token file.
///
/// # Errors
/// Returns [`TokenFileError`] if the file is missing, malformed or readable by other users.
pub fn read_tokens(path: &Path) -> Result<Tokens, TokenFileError> {
    let bytes = reload::read_secret(path).map_err(|error| match error {
        SecretFileError::Unreadable { source, .. } if source.kind() == io::ErrorKind::NotFound => {
            TokenFileError::Missing(path.to_owned())
        }
        error @ (SecretFileError::Unreadable { .. } | SecretFileError::Exposed(_)) => {
            TokenFileError::Secret(error)
        }
    })?;
    parse_tokens(path, &quorate_runtime::text_file::to_utf8(bytes))
}

/// Parses the contents of a token file. `path` appears only in errors.
#[doc(hidden)]
pub fn parse_tokens(path: &Path, bytes: &[u8]) -> Result<Tokens, TokenFileError> {
    let malformed =
        |line, column, why| TokenFileError::Malformed { path: path.to_owned(), line, column, why };
    let text: TokenFileContents = serde_json::from_slice(bytes)
        .map_err(|error| malformed(error.line(), error.column(), error.to_string()))?;
    if text.version != FILE_FORMAT_VERSION {
        let why = format!(
            "its version is {}, but this program supports only version {FILE_FORMAT_VERSION}",
            text.version
        );
        return Err(malformed(1, 1, why)); // The position is unknown, so report the start of the file.
    }
    if text.tokens.len() > MAX_TOKENS {
        return Err(TokenFileError::TooMany(path.to_owned()));
    }
    for (index, token) in text.tokens.iter().enumerate() {
        if is_duplicate_token(&text.tokens[..index], token) {
            return Err(TokenFileError::Twice { path: path.to_owned(), name: token.name.clone() });
        }
    }
    Ok(Tokens(text.tokens))
}

fn is_duplicate_token(tokens: &[ListedToken], token: &ListedToken) -> bool {
    tokens.iter().any(|other| other.name == token.name || other.sha256 == token.sha256)
}

/// Adds a token to the file, and creates the file if it does not exist.
///
/// # Errors
/// Returns [`TokenFileError`] and leaves the file unchanged.
pub fn add_token(path: &Path, token: ListedToken) -> Result<(), TokenFileError> {
    update_file(path, |tokens| {
        if is_duplicate_token(tokens, &token) {
            return Err(TokenFileError::Twice { path: path.to_owned(), name: token.name });
        }
        if tokens.len() >= MAX_TOKENS {
            return Err(TokenFileError::TooMany(path.to_owned()));
        }
        tokens.push(token);
        Ok(())
    })
}

/// Removes a token from the file.
///
/// # Errors
/// Returns [`TokenFileError`] and leaves the file unchanged.
pub fn revoke_token(path: &Path, name: &TokenName) -> Result<(), TokenFileError> {
    update_file(path, |tokens| {
        let before = tokens.len();
        tokens.retain(|token| token.name != *name);
        if tokens.len() == before {
            return Err(TokenFileError::Unknown { path: path.to_owned(), name: name.clone() });
        }
        Ok(())
    })
}

/// Applies `change` to the file's tokens under a lock, and replaces the file. A missing file has no tokens.
fn update_file(
    path: &Path,
    change: impl FnOnce(&mut Vec<ListedToken>) -> Result<(), TokenFileError>,
) -> Result<(), TokenFileError> {
    let failed = |error| TokenFileError::Io { path: path.to_owned(), error };
    // The parent of a bare file name is the empty path.
    let directory =
        path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // Lock the directory instead of the file, because the file is replaced. Dropping `lock` releases the
    // lock.
    let lock = File::open(directory).map_err(failed)?;
    lock.lock().map_err(failed)?;
    let mut tokens = match read_tokens(path) {
        Ok(Tokens(tokens)) => tokens,
        Err(TokenFileError::Missing(_)) => Vec::new(),
        Err(error) => return Err(error),
    };
    // Replacing another user's file would change its owner, and the server could no longer read it.
    if fs::metadata(path).is_ok_and(|file| file.uid() != rustix::process::geteuid().as_raw()) {
        return Err(TokenFileError::OtherOwner(path.to_owned()));
    }
    change(&mut tokens)?;
    let text = serde_json::to_vec_pretty(&TokenFileContents { version: FILE_FORMAT_VERSION, tokens });
    let text = text.map_err(|error| failed(io::Error::other(error)))?;
    replace_private_file(path, &text).map_err(failed)
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

    use super::{TokenFileError, add_token, read_tokens, revoke_token};
    use crate::tokens::{ListedToken, Token, TokenScope};
    use quorate_types::UnixMillis;

    fn listed_token(name: &str, token: &Token) -> ListedToken {
        ListedToken {
            name: name.parse().expect("a valid name"),
            scopes: [TokenScope::Ingest].into(),
            sha256: token.digest(),
            created_ms: UnixMillis::new(7),
            expires_ms: None,
            sources: Default::default(),
        }
    }

    fn write_file(path: &Path, text: &str, mode: u32) {
        fs::write(path, text).expect("the directory is writable");
        let directory = path.parent().expect("the file has a parent directory");
        for (path, mode) in [(directory, 0o755), (path, mode)] {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("the test owns the path");
        }
    }

    #[test]
    fn the_file_contains_hashes_and_only_its_owner_can_read_it() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("tokens.json");
        assert!(matches!(read_tokens(&path), Err(TokenFileError::Missing(_))));
        let (one, two) = (Token::generate().expect("random"), Token::generate().expect("random"));
        add_token(&path, listed_token("one", &one)).expect("it is new");
        add_token(&path, listed_token("two", &two)).expect("it is new");
        for again in [listed_token("one", &Token::generate().expect("random")), listed_token("three", &one)] {
            assert!(matches!(add_token(&path, again), Err(TokenFileError::Twice { .. })));
        }
        let text = fs::read_to_string(&path).expect("it is there");
        assert!(!text.contains(one.reveal()) && text.contains(&one.digest().to_string()), "{text}");
        assert_eq!(fs::metadata(&path).expect("it is there").permissions().mode() & 0o777, 0o600);
        revoke_token(&path, &"one".parse().expect("a name")).expect("it is listed");
        assert_eq!(read_tokens(&path).expect("the file is valid").entries(), [listed_token("two", &two)]);
        let again = revoke_token(&path, &"one".parse().expect("a name"));
        assert!(matches!(again, Err(TokenFileError::Unknown { .. })));
        assert_eq!(
            fs::read_dir(directory.path()).expect("the directory is readable").count(),
            1,
            "no temporary file is left"
        );
    }

    #[test]
    fn an_invalid_file_is_rejected_with_its_position_and_never_replaced() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("tokens.json");
        let token = |name: &str, sha256: &str| {
            format!("{{\"name\":\"{name}\",\"scopes\":[\"read\"],\"sha256\":\"{sha256}\",\"created_ms\":1}}")
        };
        let list = |tokens: &str| format!("{{\"version\":1,\n\"tokens\":[{tokens}]}}");
        let (a, b) = ("a".repeat(64), "b".repeat(64));
        let rows = [
            (String::new(), 0o600, ":1:0: not a list of tokens: "),
            (list("{}"), 0o600, ":2:12: not a list of tokens: missing field `name`"),
            (list(&token("x y", &a)), 0o600, "is not a name"),
            (list(&token("x", "abc")), 0o600, ":2:"),
            (list(&token("x", &a).replace("read", "raed")), 0o600, "unknown variant `raed`, expected one of"),
            (list(&token("x", &a)).replace("version\":1", "version\":2"), 0o600, "its version is 2"),
            (list(&format!("{},{}", token("x", &a), token("x", &b))), 0o600, "two tokens are called x"),
            (list(&format!("{},{}", token("x", &a), token("y", &a))), 0o600, "two tokens are called y"),
            (list(&token("x", &a)), 0o644, "chmod 600"),
        ];
        for (text, mode, words) in rows {
            write_file(&path, &text, mode);
            let error = read_tokens(&path).expect_err(&text).to_string();
            assert!(error.contains(words), "{text}: {error}");
            let new = listed_token("new", &Token::generate().expect("random"));
            add_token(&path, new).expect_err(&text);
            assert_eq!(fs::read_to_string(&path).expect("it is there"), text);
        }
        write_file(&path, &list(&token("x", &a)), 0o600);
        assert_eq!(read_tokens(&path).expect("the file is valid").entries().len(), 1);
    }
}
