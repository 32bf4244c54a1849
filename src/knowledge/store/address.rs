//! Parses a database URL as libpq does, and opens connections to it.
//!
//! Invariant: a setting is honoured, refused, or named in a warning. No message quotes the URL, which may contain a password.

use percent_encoding::percent_decode_str;
use sqlx::{
    ConnectOptions as _, PgConnection,
    postgres::{PgConnectOptions, PgSslMode},
};
use std::{collections::BTreeMap, env, path::Path};

use crate::{
    error::ConnectError,
    tls::{self, Authorities, TlsSettings},
};

/// The parameters that sqlx reads. Unknown ones are rejected, because sqlx would log them with their values,
/// which could leak a mistyped `password` parameter.
const SUPPORTED_PARAMETERS: [&str; 10] =
    ["host", "hostaddr", "port", "dbname", "user", "password", "sslmode", "sslrootcert", "sslcert", "sslkey"];

/// The other libpq parameters that hosting providers add to their URLs, each with the values that hold anyway.
const OTHER_PARAMETERS: [(&str, &[&str]); 15] = [
    ("application_name", &[]),
    ("channel_binding", &["disable", "prefer"]),
    ("client_encoding", &["UTF8", "utf8"]),
    ("connect_timeout", &[]),
    ("fallback_application_name", &[]),
    ("gssencmode", &["disable", "prefer"]),
    ("keepalives", &[]),
    ("keepalives_count", &[]),
    ("keepalives_idle", &[]),
    ("keepalives_interval", &[]),
    ("sslcompression", &["0"]),
    ("sslsni", &["0", "1"]),
    ("ssl_min_protocol_version", &["TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3"]),
    ("target_session_attrs", &["any", "read-write", "primary"]),
    ("tcp_user_timeout", &[]),
];

/// The environment variables that libpq reads if the URL lacks a parameter, except those that only sqlx needs.
const VARIABLES: [(&str, &str); 12] = [
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("sslsni", "PGSSLSNI"),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("gssencmode", "PGGSSENCMODE"),
    ("sslcrl", "PGSSLCRL"),
    ("sslcrldir", "PGSSLCRLDIR"),
    ("require_auth", "PGREQUIREAUTH"),
    ("service", "PGSERVICE"),
];

/// The files in `~/.postgresql` that libpq uses by default, if they exist.
const DEFAULT_FILES: [(&str, &str); 4] = [
    ("sslrootcert", "root.crt"),
    ("sslcrl", "root.crl"),
    ("sslcert", "postgresql.crt"),
    ("sslkey", "postgresql.key"),
];

type Parameters = BTreeMap<String, String>;

/// A database, and the way to connect to it.
#[derive(Clone)]
pub struct DatabaseAddress {
    pub options: PgConnectOptions,
    /// The settings that cannot be honoured.
    pub warnings: Vec<String>,
    /// Whether `sslrootcert` names a file that does not exist.
    pub lacks_ca_file: bool,
    tls: TlsSettings,
}

/// Parses a database URL into options for sqlx, whose own TLS client trusts other servers than libpq does.
///
/// # Errors
/// Returns [`ConnectError::Url`] if the URL is malformed, or [`ConnectError::UrlParameter`] if it has an
/// unknown parameter.
pub fn connect_options(url: &str) -> Result<PgConnectOptions, ConnectError> {
    Ok(DatabaseAddress::parse(url)?.options)
}

impl DatabaseAddress {
    /// Fails like [`connect_options`].
    pub fn parse(url: &str) -> Result<Self, ConnectError> {
        Self::parse_in(url, |name| env::var(name).ok())
    }

    /// Parses a URL, and fills in missing settings from the environment, which `variable` reads.
    fn parse_in(url: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Self, ConnectError> {
        let (address, query) = url.split_once('?').unwrap_or((url, ""));

        let (mut parameters, for_sqlx) = split_query(query)?;
        add_defaults(&mut parameters, &variable);

        let mut options: PgConnectOptions =
            format!("{address}?{}", for_sqlx.join("&")).parse().map_err(ConnectError::Url)?;
        let mut server_name = options.get_host().to_owned();
        // With `hostaddr`, libpq connects to that address, and uses the host only to check the server's
        // certificate. sqlx's options do not expose that address, so store it as their host, to which TLS
        // connections go.
        let host_address = parameters.get("hostaddr").cloned().or_else(|| variable("PGHOSTADDR"));
        if let Some(host_address) = host_address.filter(|text| !text.is_empty()) {
            options = options.host(&host_address);
            // A socket's directory is no server name.
            if server_name.starts_with('/') {
                server_name = host_address;
            }
        }

        let options = apply_environment(options, address, &parameters, variable);

        let mut warnings = unhonoured_settings(&parameters);
        let tls = tls_settings(options.get_ssl_mode(), server_name, &parameters, &mut warnings);
        let lacks_ca_file = !matches!(tls.mode, PgSslMode::Disable)
            && parameters.get("sslrootcert").is_some_and(|file| file != "system" && tls::is_missing(file));
        // Poolers reject `extra_float_digits`. Postgres 12 and later output floats exactly without it.
        Ok(Self { options: options.extra_float_digits(None), warnings, lacks_ca_file, tls })
    }

    /// Returns whether the server's certificate and name are checked against the system's CAs.
    #[must_use]
    pub const fn trusts_the_system(&self) -> bool {
        matches!(self.tls.authorities, Some(Authorities::System))
    }

    pub(crate) fn named(self, application_name: &str) -> Self {
        Self { options: self.options.application_name(application_name), ..self }
    }

    /// Opens a connection. Settings that the server does not meet are a [`sqlx::Error::Configuration`].
    pub async fn connect(&self) -> Result<PgConnection, sqlx::Error> {
        Box::pin(self.negotiate()).await
    }

    /// Connects with or without TLS, in the order that libpq uses for each `sslmode`. `allow` and `prefer`
    /// try the other way only after an error that may depend on TLS. If both attempts fail under `prefer`,
    /// the first error is returned.
    async fn negotiate(&self) -> Result<PgConnection, sqlx::Error> {
        let plain = self.options.clone().ssl_mode(PgSslMode::Disable);
        // libpq never uses TLS on a Unix socket.
        if plain.get_socket().is_some() || plain.get_host().starts_with('/') {
            return plain.connect().await;
        }
        // This returns `Ok(None)` if the server does not offer TLS.
        let connect_with_tls = || tls::connect(&plain, &self.tls);
        match self.tls.mode {
            PgSslMode::Disable if self.tls.needs_channel_binding => Err(sqlx::Error::Configuration(
                "channel_binding=require needs TLS; remove sslmode=disable".into(),
            )),
            PgSslMode::Disable => plain.connect().await,
            PgSslMode::Allow => match plain.connect().await {
                Err(first_error) if may_depend_on_tls(&first_error) => {
                    connect_with_tls().await?.ok_or(first_error)
                }
                connected => connected,
            },
            PgSslMode::Prefer => match connect_with_tls().await {
                Ok(Some(connection)) => Ok(connection),
                Ok(None) => plain.connect().await,
                Err(first_error) if may_depend_on_tls(&first_error) => {
                    plain.connect().await.map_err(|_| first_error)
                }
                Err(first_error) => Err(first_error),
            },
            PgSslMode::Require | PgSslMode::VerifyCa | PgSslMode::VerifyFull => {
                let problem = "the URL requires TLS, but the server does not offer it; set `ssl = on` there";
                connect_with_tls().await?.ok_or_else(|| sqlx::Error::Configuration(problem.into()))
            }
        }
    }
}

/// Returns all of libpq's parameters in a URL's query, decoded, and the `name=value` pairs that sqlx supports.
/// Fails on a parameter that libpq does not have.
fn split_query(query: &str) -> Result<(Parameters, Vec<&str>), ConnectError> {
    let mut parameters = Parameters::new();
    let mut for_sqlx = Vec::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        if SUPPORTED_PARAMETERS.contains(&name) {
            for_sqlx.push(pair);
        } else if !OTHER_PARAMETERS.iter().any(|(other, _)| *other == name) {
            return Err(ConnectError::UrlParameter(&SUPPORTED_PARAMETERS));
        }
        parameters.insert(name.to_owned(), percent_decode_str(value).decode_utf8_lossy().into_owned());
    }
    Ok((parameters, for_sqlx))
}

/// Applies libpq's fallbacks for `sslmode` and the user. `address` is the URL without its query.
fn apply_environment(
    mut options: PgConnectOptions,
    address: &str,
    parameters: &Parameters,
    variable: impl Fn(&str) -> Option<String>,
) -> PgConnectOptions {
    // libpq still accepts this old variable in place of `sslmode=require`.
    if !parameters.contains_key("sslmode") && variable("PGREQUIRESSL").as_deref() == Some("1") {
        options = options.ssl_mode(PgSslMode::Require);
    }
    // Without a user, libpq takes the system's. sqlx may find none.
    let user = ["PGUSER", "USER", "LOGNAME"].into_iter().find_map(variable);
    let url_has_user = address.contains('@') || parameters.contains_key("user");
    if !url_has_user && let Some(user) = user {
        options = options.username(&user);
    }
    options
}

/// Returns whether a rule of Postgres (28000) or of a pooler (08P01) refused a connection, and may accept the other kind. A failure of
/// TLS itself is no reason to connect without it.
fn may_depend_on_tls(error: &sqlx::Error) -> bool {
    let code = error.as_database_error().and_then(sqlx::error::DatabaseError::code);
    matches!(code.as_deref(), Some("28000" | "08P01"))
}

/// Fills in missing parameters as libpq does: first from the environment, then from the files in
/// `~/.postgresql`.
fn add_defaults(parameters: &mut Parameters, variable: impl Fn(&str) -> Option<String>) {
    for (name, key) in VARIABLES {
        if let Some(value) = variable(key) {
            parameters.entry(name.to_owned()).or_insert(value);
        }
    }
    // An empty value overrides its environment variable, and then counts as not set.
    parameters.retain(|_, value| !value.is_empty());
    for (name, file) in DEFAULT_FILES {
        let path = variable("HOME").map(|home| format!("{home}/.postgresql/{file}"));
        if let Some(path) = path
            && Path::new(&path).exists()
        {
            parameters.entry(name.to_owned()).or_insert(path);
        }
    }
}

/// Returns a warning for each setting that is not supported, unless its value is what happens anyway.
fn unhonoured_settings(parameters: &Parameters) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, value) in parameters {
        let matches_actual_behaviour =
            OTHER_PARAMETERS.iter().any(|(other, values)| other == name && values.contains(&value.as_str()));
        if SUPPORTED_PARAMETERS.contains(&name.as_str()) || matches_actual_behaviour {
            continue;
        }
        warnings.push(match name.as_str() {
            "channel_binding" => {
                "the database setting channel_binding is not supported, and only forces TLS; \
                                  set sslmode=verify-full to authenticate the server"
                    .to_owned()
            }
            _ => format!("the database setting {name} is not supported, and is ignored"),
        });
    }
    warnings
}

/// Derives the TLS settings from libpq's parameters, and adds a warning for each that cannot be followed
/// exactly.
fn tls_settings(
    mut mode: PgSslMode,
    server_name: String,
    parameters: &Parameters,
    warnings: &mut Vec<String>,
) -> TlsSettings {
    let value = |name: &str| parameters.get(name).map(String::as_str);
    let needs_channel_binding = value("channel_binding") == Some("require");
    // Channel binding needs TLS, so there is no fallback to plain text.
    if needs_channel_binding && matches!(mode, PgSslMode::Allow | PgSslMode::Prefer) {
        mode = PgSslMode::Require;
    }
    let mut warn = |problem: &str| warnings.push(format!("the database setting {problem}"));
    // sqlx refuses an invalid mode in the URL, but ignores one in the environment.
    if value("sslmode").is_some_and(|name| name.parse::<PgSslMode>().is_err()) {
        warn("sslmode is invalid in PGSSLMODE, so it is verify-full");
        mode = PgSslMode::VerifyFull;
    }
    let certificate = value("sslcert").filter(|file| !tls::is_missing(file));
    if certificate != value("sslcert") {
        warn("sslcert names no file, so no client certificate is sent");
    }

    let authorities = choose_authorities(mode, value("sslrootcert"), warn);
    // Anyone can get a certificate for some name from a public CA, so the name must be checked too.
    if matches!(authorities, Some(Authorities::System)) {
        mode = PgSslMode::VerifyFull;
    }
    TlsSettings {
        mode,
        server_name,
        authorities,
        certificate: certificate.map(str::to_owned),
        key: value("sslkey").map(str::to_owned),
        needs_channel_binding,
        needs_version_1_3: value("ssl_min_protocol_version") == Some("TLSv1.3"),
        sends_server_name: value("sslsni") != Some("0"),
    }
}

/// Chooses the CAs that the server's certificate is checked against, from `sslmode` and `sslrootcert`.
/// Returns `None` if the certificate is not checked.
fn choose_authorities(
    mode: PgSslMode,
    root_certificate: Option<&str>,
    mut warn: impl FnMut(&str),
) -> Option<Authorities> {
    match (mode, root_certificate) {
        (PgSslMode::Disable, _) | (PgSslMode::Allow | PgSslMode::Prefer | PgSslMode::Require, None) => None,
        (_, Some("system")) | (PgSslMode::VerifyFull, None) => Some(Authorities::System),
        (PgSslMode::VerifyCa, None) => {
            warn(
                "sslmode=verify-ca has no sslrootcert, so it uses the system's CAs and also checks the server's name",
            );
            Some(Authorities::System)
        }
        // The default file may be meant for another server, and libpq would then continue without TLS.
        (PgSslMode::Allow | PgSslMode::Prefer, Some(file)) if file.ends_with("/.postgresql/root.crt") => {
            warn("sslrootcert is the default file, which is ignored unless sslmode requires TLS");
            None
        }
        (PgSslMode::Allow | PgSslMode::Prefer | PgSslMode::Require, Some(file)) if tls::is_missing(file) => {
            warn("sslrootcert names no file, so the server's certificate is not checked");
            None
        }
        (_, Some(file)) => {
            if tls::is_missing(file) {
                warn("sslrootcert names no file, so every connection fails");
            }
            Some(Authorities::File(file.to_owned()))
        }
    }
}

/// Omits the password.
impl std::fmt::Debug for DatabaseAddress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DatabaseAddress").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::{DatabaseAddress, PgSslMode};

    fn parse(url: &str, variables: &[(&str, &str)]) -> DatabaseAddress {
        let variable = |name: &str| Some(variables.iter().find(|(key, _)| *key == name)?.1.to_owned());
        DatabaseAddress::parse_in(url, variable).expect("it is a URL")
    }

    #[test]
    fn a_url_without_a_user_defaults_to_the_system_user() {
        let user = |url| parse(url, &[("USER", "quorate")]).options.get_username().to_owned();
        assert_eq!(user("postgres:///history?host=/run/postgresql"), "quorate");
        assert_eq!(user("postgres:///history?host=/run/postgresql&user=ana"), "ana");
        assert_eq!(user("postgres://bea:secret@db/history"), "bea");
    }

    #[test]
    fn the_old_variable_requires_tls_unless_a_mode_is_set() {
        let mode = |url| parse(url, &[("PGREQUIRESSL", "1")]).tls.mode;
        assert!(matches!(mode("postgres://db/history"), PgSslMode::Require));
        assert!(matches!(mode("postgres://db/history?sslmode=prefer"), PgSslMode::Prefer));
    }

    #[test]
    fn a_setting_that_cannot_be_honoured_is_named_in_a_warning() {
        for (query, named) in [
            ("sslmode=require&channel_binding=require", "channel_binding"),
            ("gssencmode=require", "gssencmode"),
            ("connect_timeout=60", "connect_timeout"),
            ("sslmode=prefer&sslrootcert=/home/ana/.postgresql/root.crt", "sslrootcert"),
            ("sslmode=require&sslrootcert=/no/such/file", "sslrootcert"),
            ("sslmode=verify-full&sslrootcert=/no/such/file", "every connection fails"),
            ("sslmode=verify-ca", "verify-ca"),
            ("sslcert=/no/such/file", "sslcert"),
        ] {
            let warnings = parse(&format!("postgres://db/history?{query}"), &[]).warnings;
            assert!(matches!(&warnings[..], [warning] if warning.contains(named)), "{query}: {warnings:?}");
        }
        let honoured =
            "postgres://db/history?sslmode=verify-full&channel_binding=prefer&gssencmode=disable&sslsni=0";
        assert_eq!(parse(honoured, &[]).warnings, [""; 0]);
        for variable in
            [("PGCHANNELBINDING", "require"), ("PGSSLCRL", "root.crl"), ("PGSSLMODE", "verify_full")]
        {
            assert_eq!(parse("postgres://db/history", &[variable]).warnings.len(), 1, "{variable:?}");
        }
    }
}
