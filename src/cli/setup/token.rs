//! `quorate token`: creates, lists and revokes the access tokens of one server.
//!
//! It works offline: it edits the server's token file, which the server reloads. Invariant: a token is output
//! once, at creation, and the token file stores only its hash.

use serde::Serialize;
use std::{fmt, io::Write as _, os::unix::fs::OpenOptionsExt as _, path::PathBuf};

use crate::{ExitCode, Failure, common::time::parse_long_duration, output::CliOutput};
use quorate_api::tokens::{
    ListedToken, Token, TokenFileError, TokenName, TokenScope, add_token, read_tokens, revoke_token,
};
use quorate_runtime::clock::wall_clock;
use quorate_types::{Millis, SourceId, Utc};

const EXAMPLES: &str = "\
Examples:
  export QUORATE_TOKENS=tokens.json
  quorate token create --name airflow --scope ingest --source airflow --out airflow.token
  quorate token create --name pool-agent --scope agent --expires 90d --out agent.token
  quorate token create --name grafana --scope read
      without --out, the token is printed once
  quorate token list
  quorate token revoke airflow

A running server reloads the token file when it changes, so new and revoked tokens take effect after one second. \
Clients read their token from the file given by --token-file. For an engine's exporter, set OTEL_EXPORTER_OTLP_HEADERS.

Exit codes: 0 success, 1 failed, 2 usage error, 78 the token file is unusable.";

/// Create, list and revoke a server's access tokens
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct TokenArgs {
    #[command(subcommand)]
    action: TokenSubcommand,
}

#[derive(Debug, clap::Subcommand)]
enum TokenSubcommand {
    /// Create a token; it is shown only once
    Create(TokenCreateArgs),
    /// List the tokens with their names, scopes and expiry times
    List(TokenFileArgs),
    /// Revoke a token, so that the server rejects it
    Revoke(TokenRevokeArgs),
}

#[derive(Debug, clap::Args)]
struct TokenFileArgs {
    /// The token file named in the server's configuration; created if it does not exist
    #[arg(long, env = "QUORATE_TOKENS", value_name = "FILE")]
    tokens: PathBuf,
}

#[derive(Debug, clap::Args)]
struct TokenCreateArgs {
    #[command(flatten)]
    file: TokenFileArgs,
    /// A name that identifies the token's holder
    #[arg(long, value_name = "NAME")]
    name: TokenName,
    /// The token's scopes, separated by commas
    #[arg(long, value_enum, value_name = "SCOPE", required = true, value_delimiter = ',')]
    scope: Vec<TokenScope>,
    /// A source (`service.name`) whose telemetry the token may send; may be repeated [default: any source]
    #[arg(long = "source", value_name = "NAME", value_parser = parse_source)]
    sources: Vec<SourceId>,
    /// How long the token is valid, such as 12h or 90d [default: no expiry]
    #[arg(long, value_name = "DURATION", value_parser = parse_long_duration)]
    expires: Option<Millis>,
    /// File to create for the token, readable only by its owner [default: standard output]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
struct TokenRevokeArgs {
    #[command(flatten)]
    file: TokenFileArgs,
    /// The token's name
    #[arg(value_name = "NAME")]
    name: TokenName,
}

fn parse_source(name: &str) -> Result<SourceId, quorate_types::InvalidName> {
    SourceId::new(name)
}

/// Runs `quorate token`.
pub fn run(arguments: &TokenArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    match &arguments.action {
        TokenSubcommand::Create(create) => create_token(create, output)?,
        TokenSubcommand::List(TokenFileArgs { tokens }) => {
            let now = wall_clock();
            let listed = read_tokens(tokens).map_err(token_file_failure)?;
            if listed.entries().is_empty() {
                output.human_line("no token is listed")?;
            }
            for token in listed.entries() {
                output.event(&TokenListEntry { token, expired: token.has_expired(now) })?;
            }
        }
        TokenSubcommand::Revoke(TokenRevokeArgs { file, name }) => {
            revoke_token(&file.tokens, name).map_err(token_file_failure)?;
            output.event(&TokenRevokedEvent { name })?;
        }
    }
    Ok(ExitCode::Done)
}

/// Generates a token, and adds its hash to the server's token file. The token itself goes to `--out`, or else
/// is printed.
fn create_token(create: &TokenCreateArgs, output: CliOutput) -> Result<(), Failure> {
    let TokenCreateArgs { file, name, scope, sources, expires, out } = create;
    let token = Token::generate().map_err(Failure::operation_error)?;
    let now = wall_clock();
    let listed = ListedToken {
        name: name.clone(),
        scopes: scope.iter().copied().collect(),
        sha256: token.digest(),
        created_ms: now,
        sources: sources.iter().cloned().collect(),
        expires_ms: expires.map(|span| now.plus(span)),
    };
    // Write the secret before registering it. If the write failed afterwards, the registered token would be
    // unusable and need revoking.
    let written = out.as_ref().map(|path| write_token_to_new_file(path, &token)).transpose()?;
    if let Err(error) = add_token(&file.tokens, listed.clone()) {
        if let Some(path) = written {
            // Cleanup is best effort, because an unregistered token is harmless.
            let _ = std::fs::remove_file(path);
        }
        return Err(token_file_failure(error));
    }
    // The token is printed only if it was not written to a file.
    let secret = out.is_none().then(|| token.reveal());
    output.event(&TokenCreatedEvent { token: &listed, secret, out: out.as_ref() })?;
    Ok(())
}

/// Writes the token to a file that must not exist yet, and that only its owner can read. Returns `path`.
fn write_token_to_new_file<'a>(path: &'a PathBuf, token: &Token) -> Result<&'a PathBuf, Failure> {
    let failed = |error| {
        let error = anyhow::Error::new(error).context(format!("cannot write {}", path.display()));
        Failure::operation_error(error)
    };
    let mut options = std::fs::OpenOptions::new();
    let mut file = options.write(true).create_new(true).mode(0o600).open(path).map_err(failed)?;
    // The Prometheus Operator and KEDA would send a final newline as part of the token.
    write!(file, "{}", token.reveal()).and_then(|()| file.sync_all()).map_err(failed)?;
    Ok(path)
}

fn token_file_failure(error: TokenFileError) -> Failure {
    match &error {
        TokenFileError::Unknown { .. } | TokenFileError::TooMany(_) => Failure::operation_error(error),
        TokenFileError::Twice { .. } => Failure::operation_error(error)
            .with_hint("choose another name, or revoke the existing token with this name"),
        TokenFileError::Missing(_)
        | TokenFileError::Io { .. }
        | TokenFileError::Secret(_)
        | TokenFileError::OtherOwner(_)
        | TokenFileError::Malformed { .. } => Failure::config_error(error),
    }
}

fn format_scopes(token: &ListedToken) -> String {
    token.scopes.iter().map(|scope| scope.as_str()).collect::<Vec<_>>().join(",")
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "token_created")]
struct TokenCreatedEvent<'a> {
    #[serde(flatten)]
    token: &'a ListedToken,
    #[serde(rename = "token", skip_serializing_if = "Option::is_none")]
    secret: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    out: Option<&'a PathBuf>,
}

impl fmt::Display for TokenCreatedEvent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.secret, self.out) {
            // Print only the token, so that it can be piped into a secret store.
            (Some(secret), _) => f.write_str(secret),
            (None, Some(path)) => {
                write!(f, "{}: contains the new token for {}", path.display(), self.token.name)
            }
            (None, None) => Ok(()),
        }
    }
}

#[derive(Serialize)]
struct TokenListEntry<'a> {
    #[serde(flatten)]
    token: &'a ListedToken,
    expired: bool,
}

impl fmt::Display for TokenListEntry<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let token = self.token;
        write!(f, "{}: {}", token.name, format_scopes(token))?;
        if !token.sources.is_empty() {
            let sources: Vec<&str> = token.sources.iter().map(SourceId::as_str).collect();
            write!(f, " as {}", sources.join(","))?;
        }
        write!(f, ", created {}", Utc(token.created_ms))?;
        match (token.expires_ms, self.expired) {
            (None, _) => Ok(()),
            (Some(end), false) => write!(f, ", valid until {}", Utc(end)),
            (Some(end), true) => write!(f, ", expired {}", Utc(end)),
        }
    }
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "token_revoked")]
struct TokenRevokedEvent<'a> {
    name: &'a TokenName,
}

impl fmt::Display for TokenRevokedEvent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "token {} revoked", self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::parse_long_duration;
    use quorate_types::Millis;

    #[test]
    fn durations_need_a_unit_and_have_an_upper_limit() {
        for (text, seconds) in
            [("45s", 45), ("30m", 1_800), ("12h", 43_200), ("90d", 7_776_000), ("1w1h", 608_400)]
        {
            assert_eq!(parse_long_duration(text), Ok(Millis::from_secs(seconds)), "{text}");
        }
        for text in ["", "d", "0d", "-1d", "1.5h", "10", "99999d", "18446744073709551615d"] {
            assert!(parse_long_duration(text).is_err(), "{text}");
        }
    }
}
