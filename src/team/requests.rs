//! Writes the requests with which a team's agent changes the pools of Prefect or Dagster.
//!
//! Invariant: each secret is in a file of its own, so the requests can be shown to anyone.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use std::path::Path;
use toml::{Table, toml};

use crate::{
    Starter, TeamDirectory, TeamError, TeamSettings, create::SECRET, directory::REQUESTS, error::at,
};
use quorate_engines::SecretSource;
use quorate_runtime::{config_file::ConfigText, text_file};

/// Writes the file of HTTP requests with which the agent reads and changes its targets. `text` is that file
/// without credentials. Each request gets headers for the engine's login and for a proxy. Their values are
/// stored in separate files, to which a header refers as `{secret.NAME}`.
pub(crate) fn write_requests(
    directory: &TeamDirectory,
    settings: &TeamSettings,
    text: &str,
) -> Result<(), TeamError> {
    let access = &settings.engine;
    let mut credentials = Credentials::default();
    credentials.add_login(directory, settings)?;
    if let Some(file) = &access.header_file {
        credentials.add_header_file(directory, file)?;
    }
    let Credentials { headers, secrets } = credentials;

    // Only the URL in `text` comes from the user, so a parse error names that flag.
    let mut requests: Table = ConfigText { file: "--url", text }.parse()?;
    if !secrets.is_empty() {
        // Every table except `[state]` is a request.
        for (_, request) in requests.iter_mut().filter(|(name, _)| *name != "state") {
            if let Some(request) = request.as_table_mut() {
                request.insert("headers".to_owned(), headers.clone().into());
            }
        }
        requests.insert("in_clear".to_owned(), access.allows_http.into());
        requests.insert("secret".to_owned(), secrets.into());
    }
    directory.write(REQUESTS, requests.to_string())
}

/// The headers that authenticate each request, and the files with their secret values.
#[derive(Default)]
struct Credentials {
    headers: Table,
    /// The file of each secret, by the name that the headers use for it.
    secrets: Table,
}

impl Credentials {
    fn add_secret(&mut self, name: String, file: &str) {
        self.secrets.insert(name, toml! { file = file }.into());
    }

    /// Adds the engine's login, if there is one: a user with a password, or else a token.
    fn add_login(&mut self, directory: &TeamDirectory, settings: &TeamSettings) -> Result<(), TeamError> {
        if let Some(user) = &settings.engine.user {
            let password = SecretSource::File(directory.join(SECRET)).read()?;
            directory
                .write("engine.basic", BASE64_STANDARD.encode(format!("{user}:{}", password.expose())))?;
            self.add_secret("login".to_owned(), "engine.basic");
            self.headers.insert("authorization".to_owned(), "Basic {secret.login}".into());
        } else if settings.engine.secret.is_some() {
            self.add_secret("login".to_owned(), SECRET);
            self.headers.insert("authorization".to_owned(), "Bearer {secret.login}".into());
            // Dagster's cloud service expects the token in its own header.
            if settings.starter == Starter::Dagster {
                self.headers.insert("dagster-cloud-api-token".to_owned(), "{secret.login}".into());
            }
        }
        Ok(())
    }

    /// Adds a header for each line `NAME: VALUE` in the file. Any value may be a secret, so each is written
    /// to a file of its own in `directory`.
    fn add_header_file(&mut self, directory: &TeamDirectory, path: &Path) -> Result<(), TeamError> {
        let text = text_file::read(path).map_err(at(path))?;
        let lines = text.lines().map(str::trim).filter(|line| !line.starts_with('#'));
        for (number, (name, value)) in (1..).zip(lines.filter_map(|line| line.split_once(':'))) {
            let file = format!("engine.header{number}");
            directory.write(&file, value.trim())?;
            self.add_secret(format!("header{number}"), &file);
            self.headers.insert(name.trim_end().to_lowercase(), format!("{{secret.header{number}}}").into());
        }
        Ok(())
    }
}
