//! The URL of a chat webhook. Anyone who has it can post, so it is read from a file and never printed.

use std::{fmt, path::Path};

use quorate_runtime::{config_file::ConfigError, http::client::is_confidential, text_file};

/// The secret URL of a chat webhook.
#[derive(Clone, PartialEq, Eq)]
pub struct WebhookUrl(String);

impl WebhookUrl {
    /// Reads the URL from a file that contains nothing else. It must use TLS unless it points to this
    /// machine, because the URL itself is the secret.
    pub(crate) fn read(path: &Path) -> Result<Self, ConfigError> {
        let error = |message: String| ConfigError::for_whole_file(&path.display().to_string(), message);
        let text = text_file::read(path).map_err(|cause| error(format!("cannot be read: {cause}")))?;
        let url = text.trim();
        if url.contains(char::is_whitespace) || !is_confidential(url) {
            let expected = "expected the webhook's URL alone; it must start with https://, or with http:// for this machine";
            return Err(error(expected.to_owned()));
        }
        Ok(Self(url.to_owned()))
    }

    /// Returns the URL, for sending a request.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for WebhookUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WebhookUrl(..)")
    }
}
