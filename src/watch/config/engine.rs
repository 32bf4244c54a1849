//! The `[[engine]]` tables of a watcher's file.
//!
//! Invariant: names are unique and plain, because they are part of the keys of pages.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use serde::Deserialize;
use toml::Spanned;

use quorate_engines::{
    EngineAccess, SecretSource,
    reader::{EngineRoute, EngineSource, EngineType},
    web_address,
};
use quorate_paging::Labels;
use quorate_pipelines::Override;
use quorate_runtime::{
    config_file::{ConfigError, ConfigText},
    http::client::{has_ambiguous_login, is_confidential},
};

/// The most engines of one watcher. One task reads them all.
const MAX_ENGINES: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EngineSettings {
    pub name: EngineName,
    pub source: EngineSource,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EngineName {
    text: String,
    pub(crate) engine: EngineType,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawEngine {
    name: Option<String>,
    #[serde(rename = "type")]
    engine: EngineType,
    url: Option<String>,
    kubeconfig: Option<PathBuf>,
    context: Option<String>,
    namespace: Option<String>,
    user: Option<String>,
    password_file: Option<PathBuf>,
    password_env: Option<String>,
    token_file: Option<PathBuf>,
    token_env: Option<String>,
    ca_file: Option<PathBuf>,
    header_file: Option<PathBuf>,
    #[serde(default)]
    allow_http: bool,
}

impl EngineName {
    /// Returns the name of an engine that is given none.
    #[must_use]
    pub fn of_type(engine: EngineType) -> Self {
        Self { text: <&str>::from(engine).to_owned(), engine }
    }

    /// Returns the name unless it is the default, which would tell a reader nothing.
    pub(crate) fn qualifier(&self) -> Option<&str> {
        (self.text != <&str>::from(self.engine)).then_some(&self.text)
    }

    /// Lets routes and silences select something in this engine by the engine's default name. Any other name is
    /// already among the subject's names.
    pub(crate) fn qualify(&self, subject: Labels) -> Labels {
        // Names in Argo start with a namespace, which is often `argo`. `argo/*` must select only that namespace.
        if self.qualifier().is_some() || self.engine == EngineType::Argo {
            return subject;
        }
        Labels { default_engine: Some(self.text.clone()), ..subject }
    }

    /// Returns a table as it applies to this engine's pipelines. Its name may start with that of the engine.
    #[must_use]
    pub fn localize(&self, table: &Override) -> Override {
        let own_name = table.name.as_ref().and_then(|name| name.strip_prefix(&format!("{self}/")));
        Override { name: own_name.map(str::to_owned).or(table.name.clone()), ..table.clone() }
    }

    pub(crate) fn pipeline_key(&self, id: &str) -> String {
        format!("pipeline/{self}/{id}")
    }
}

impl Default for EngineName {
    fn default() -> Self {
        Self::of_type(EngineType::default())
    }
}

impl fmt::Display for EngineName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

pub(super) fn read_engines(
    tables: &[Spanned<RawEngine>],
    source: ConfigText<'_>,
    directory: &Path,
) -> Result<Vec<EngineSettings>, ConfigError> {
    let mut engines: Vec<EngineSettings> = Vec::new();
    for table in tables {
        let error = |message: &str| source.error(table.span(), message);
        let engine = table.get_ref().read(directory).map_err(error)?;
        if engines.iter().any(|known| known.name.text == engine.name.text) {
            return Err(error(&format!(
                "two engines are called {}; give this one another `name`",
                engine.name
            )));
        }
        if engines.len() == MAX_ENGINES {
            return Err(error(&format!("there can be at most {MAX_ENGINES} engines")));
        }
        engines.push(engine);
    }
    Ok(engines)
}

impl RawEngine {
    /// Validates an `[[engine]]` table, and returns its settings or the error message. Paths are relative to
    /// `directory`.
    fn read(&self, directory: &Path) -> Result<EngineSettings, &'static str> {
        let engine = self.engine;
        let name =
            self.name.clone().map_or_else(|| EngineName::of_type(engine), |text| EngineName { text, engine });
        let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_.".contains(character);
        if !(1..=64).contains(&name.text.len()) || !name.text.chars().all(is_plain) {
            return Err("name: use up to 64 letters, digits, `-`, `_` and `.`");
        }
        if self.namespace.is_some() && !engine.has_namespaces() {
            return Err("namespace: it applies only to the types `temporal`, `kubernetes` and `argo`");
        }
        let route = match &self.url {
            Some(_) if self.kubeconfig.is_some() || self.context.is_some() => {
                return Err("set either `url`, or `kubeconfig` and `context`");
            }
            Some(url) => EngineRoute::Url(self.read_access(url, directory)?),
            None => self.read_kubeconfig(directory)?,
        };
        Ok(EngineSettings { name, source: EngineSource { engine, route, namespace: self.namespace.clone() } })
    }

    /// Returns the route of a table without `url`, which only an engine in a Kubernetes cluster may omit.
    fn read_kubeconfig(&self, directory: &Path) -> Result<EngineRoute, &'static str> {
        if !self.engine.is_in_cluster() {
            return Err("`url` is missing");
        }
        let credential_files = [&self.password_file, &self.token_file, &self.header_file];
        let credential_values = [&self.user, &self.password_env, &self.token_env];
        if credential_files.iter().any(|file| file.is_some())
            || credential_values.iter().any(|text| text.is_some())
        {
            return Err("a login or a header file needs `url`; without it, the kubeconfig has the login");
        }
        let resolve = |file: &Option<PathBuf>| file.as_ref().map(|file| directory.join(file));
        Ok(EngineRoute::Kubeconfig {
            file: resolve(&self.kubeconfig),
            context: self.context.clone(),
            ca_file: resolve(&self.ca_file),
        })
    }

    /// Checks the URL and the credentials of a table with `url`. Paths are relative to `directory`.
    fn read_access(&self, url: &str, directory: &Path) -> Result<EngineAccess, &'static str> {
        let url = web_address(url);
        if !url.starts_with("https://") && !url.starts_with("http://") {
            return Err("url: it must start with https:// or http://");
        }
        if has_ambiguous_login(url) {
            return Err(
                "url: in a password, write `/`, `?` and `#` as %2F, %3F and %23, and in a path, `@` as %40",
            );
        }
        let resolve = |file: &Option<PathBuf>| file.as_ref().map(|file| directory.join(file));
        let secret = self.read_secret_source(directory)?;
        let has_credentials = secret.is_some() || self.header_file.is_some();
        if has_credentials && !self.allow_http && !is_confidential(url) {
            return Err(
                "the credentials would be sent unencrypted; use https://, or set `allow_http = true` if you trust the network",
            );
        }
        Ok(EngineAccess {
            url: url.to_owned(),
            user: self.user.clone(),
            secret,
            ca_file: resolve(&self.ca_file),
            header_file: resolve(&self.header_file),
            allows_http: self.allow_http,
        })
    }

    /// Returns the file or environment variable with the password or token. At most one may be set, and `user` must
    /// be set exactly if it is a password.
    fn read_secret_source(&self, directory: &Path) -> Result<Option<SecretSource>, &'static str> {
        let files = self
            .password_file
            .iter()
            .chain(&self.token_file)
            .map(|file| SecretSource::File(directory.join(file)));
        let variables =
            self.password_env.iter().chain(&self.token_env).cloned().map(SecretSource::Environment);
        let mut secrets = Vec::from_iter(files.chain(variables));
        if secrets.len() > 1 {
            return Err("set only one of `password_file`, `password_env`, `token_file` and `token_env`");
        }
        let has_password = self.password_file.is_some() || self.password_env.is_some();
        if self.user.is_some() != has_password {
            return Err("set `user` together with `password_file` or `password_env`");
        }
        Ok(secrets.pop())
    }
}
