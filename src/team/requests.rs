//! Writes the requests with which a team's agent changes the pools of Prefect or Dagster.
//!
//! Invariant: each secret is in a file of its own, so the requests can be shown to anyone.

use base64::{Engine as _, prelude::BASE64_STANDARD};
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
    let mut headers = Table::new();
    let mut secrets = Table::new();
    let mut add_secret = |name: String, file: &str| secrets.insert(name, toml! { file = file }.into());
    if let Some(user) = &access.user {
        let password = SecretSource::File(directory.join(SECRET)).read()?;
        directory.write("engine.basic", BASE64_STANDARD.encode(format!("{user}:{}", password.expose())))?;
        add_secret("login".to_owned(), "engine.basic");
        headers.insert("authorization".to_owned(), "Basic {secret.login}".into());
    } else if access.secret.is_some() {
        add_secret("login".to_owned(), SECRET);
        headers.insert("authorization".to_owned(), "Bearer {secret.login}".into());
        // Dagster's cloud service expects the token in its own header.
        if settings.starter == Starter::Dagster {
            headers.insert("dagster-cloud-api-token".to_owned(), "{secret.login}".into());
        }
    }

    // Any header's value may be a secret, so each gets a file of its own.
    if let Some(file) = &access.header_file {
        let text = text_file::read(file).map_err(at(file))?;
        let lines = text.lines().map(str::trim).filter(|line| !line.starts_with('#'));
        for (number, (name, value)) in (1..).zip(lines.filter_map(|line| line.split_once(':'))) {
            let file = format!("engine.header{number}");
            directory.write(&file, value.trim())?;
            add_secret(format!("header{number}"), &file);
            headers.insert(name.trim_end().to_lowercase(), format!("{{secret.header{number}}}").into());
        }
    }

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
