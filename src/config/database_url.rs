//! The URL of a replica's database, which a secret manager may rewrite in its file at any time.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use quorate_runtime::config_file::ConfigError;

/// A database URL. It may contain a password, so its `Debug` output is redacted.
#[derive(Clone, PartialEq, Eq)]
pub struct DatabaseUrl {
    first_read: String,
    file: Option<PathBuf>,
}

impl DatabaseUrl {
    pub(crate) fn read(url: Option<String>, file: Option<&Path>) -> Result<Option<Self>, ConfigError> {
        Ok(match (url, file) {
            (None, None) => None,
            (Some(url), _) => Some(Self { first_read: check_scheme(url)?, file: None }),
            (None, Some(file)) => Some(Self { first_read: read_file(file)?, file: Some(file.to_owned()) }),
        })
    }

    /// Returns the URL, including any password.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.first_read
    }

    /// Returns the URL that its file contains now. If the file cannot be read, returns the URL that it had at first.
    #[must_use]
    pub fn reveal_current(&self) -> String {
        self.read_again().unwrap_or_else(|_| self.first_read.clone())
    }

    /// Returns the URL that its file contains now, including any password.
    ///
    /// # Errors
    /// Returns [`ConfigError`] if the file cannot be read, or contains no URL.
    pub fn read_again(&self) -> Result<String, ConfigError> {
        self.file.as_deref().map_or_else(|| Ok(self.first_read.clone()), read_file)
    }

    /// Returns the setting, which stays the same when its file is rewritten.
    pub(crate) fn setting(&self) -> &Path {
        self.file.as_deref().unwrap_or(self.first_read.as_ref())
    }
}

fn read_file(path: &Path) -> Result<String, ConfigError> {
    let text = quorate_runtime::text_file::read(path).map_err(|error| {
        ConfigError::for_whole_file(&path.display().to_string(), format!("cannot be read: {error}"))
    })?;
    check_scheme(text.trim().to_owned())
}

fn check_scheme(url: String) -> Result<String, ConfigError> {
    if url.starts_with("postgres://") || url.starts_with("postgresql://") {
        Ok(url)
    } else {
        // The URL may contain a password, so the error does not include it.
        Err(ConfigError::for_whole_file("database_url", "must start with postgres:// or postgresql://"))
    }
}

#[cfg(test)]
impl From<&str> for DatabaseUrl {
    fn from(url: &str) -> Self {
        Self { first_read: url.to_owned(), file: None }
    }
}

impl fmt::Debug for DatabaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DatabaseUrl(..)")
    }
}
