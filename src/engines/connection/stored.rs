//! Credentials in files, which another program may renew at any time: a secret, and extra headers.
//!
//! Invariant: once a file has been read, a failure to read it again leaves its last content in use.

use std::{
    io::Read as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use axum::http::HeaderName;

use super::RequestError;
use crate::{Secret, SecretError, SecretSource};
use quorate_runtime::{
    secret_file::{SecretFileError, open_secret},
    text_file,
};

/// The largest file of headers. Servers refuse far smaller headers.
const MAX_HEADER_FILE_BYTES: u64 = 64 * 1024;

/// A password or token. Clones share the last value.
#[derive(Clone, Debug)]
pub struct StoredSecret {
    source: Origin,
    last: LastRead<Secret>,
}

#[derive(Clone, Debug)]
enum Origin {
    Stored(SecretSource),
    Given(Secret),
}

/// A secret file with one `Name: value` on each line. Clones share the last content.
#[derive(Clone, Debug)]
pub struct HeaderFile {
    path: PathBuf,
    last: LastRead<Vec<(HeaderName, Secret)>>,
}

/// The value from the last successful read of a secret or a header file. Clones share it.
#[derive(Clone, Debug)]
struct LastRead<T>(Arc<Mutex<Option<T>>>);

impl StoredSecret {
    /// Returns the current secret. A regular file is read again each time, and a variable only once.
    pub fn read(&self) -> Result<Secret, SecretError> {
        match &self.source {
            Origin::Stored(source @ SecretSource::File(path)) => {
                self.last.refresh(Some(path), || source.read())
            }
            Origin::Stored(source @ SecretSource::Environment(_)) => {
                self.last.refresh(None, || source.read())
            }
            Origin::Given(secret) => Ok(secret.clone()),
        }
    }
}

impl From<Secret> for StoredSecret {
    fn from(secret: Secret) -> Self {
        Self { source: Origin::Given(secret), last: LastRead(Arc::default()) }
    }
}

impl From<SecretSource> for StoredSecret {
    fn from(source: SecretSource) -> Self {
        Self { source: Origin::Stored(source), last: LastRead(Arc::default()) }
    }
}

impl HeaderFile {
    /// Reads the file, to report a mistake in it before any request.
    pub fn open(path: &Path) -> Result<Self, RequestError> {
        let file = Self { path: path.to_owned(), last: LastRead(Arc::default()) };
        file.read()?;
        Ok(file)
    }

    pub(super) fn read(&self) -> Result<Vec<(HeaderName, Secret)>, RequestError> {
        self.last.refresh(Some(&self.path), || parse_header_file(&self.path))
    }
}

impl<T: Clone> LastRead<T> {
    /// Returns a fresh value from `read`, and caches it. After the first success, the cached value is
    /// returned instead if `path` is not a regular file, or if `read` fails.
    fn refresh<E>(&self, path: Option<&Path>, read: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // A pipe, such as the shell's `<(command)`, can be read only once.
        if let Some(value) = &*last
            && !path.is_some_and(Path::is_file)
        {
            return Ok(value.clone());
        }
        match read() {
            Ok(value) => Ok(last.insert(value).clone()),
            // A file that is rewritten in place is briefly empty.
            Err(error) => last.clone().ok_or(error),
        }
    }
}

/// Reads a file with one `Name: value` on each line. Blank lines and `#` comments are skipped.
fn parse_header_file(path: &Path) -> Result<Vec<(HeaderName, Secret)>, RequestError> {
    let unreadable =
        |source| SecretError::File(SecretFileError::Unreadable { path: path.to_owned(), source });
    let invalid = |problem: String| RequestError::Credentials(format!("{}: {problem}", path.display()));
    let mut file = open_secret(path).map_err(SecretError::File)?.take(MAX_HEADER_FILE_BYTES + 1);
    let text = text_file::read_from(&mut file);
    // The reader allows one byte more than the maximum, so using it up means that the file is too long.
    if file.limit() == 0 {
        return Err(invalid("the file is longer than 64 KiB".to_owned()));
    }
    let mut headers = Vec::new();
    for (number, line) in (1..).zip(text.map_err(unreadable)?.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        // The line is not quoted, because it may be a bare secret.
        headers
            .push(parse_header(line).ok_or_else(|| invalid(format!("line {number} is not `Name: value`")))?);
    }
    if headers.is_empty() { Err(invalid("the file has no header".to_owned())) } else { Ok(headers) }
}

fn parse_header(line: &str) -> Option<(HeaderName, Secret)> {
    let (name, value) = line.split_once(':')?;
    let value = value.trim();
    if value.is_empty() || value.contains(char::is_control) {
        return None;
    }
    Some((name.trim_end().parse().ok()?, Secret::from_network(value.to_owned())))
}
