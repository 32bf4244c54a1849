//! Tests the precedence of flags and the file, and which configurations are rejected.

use clap::Parser as _;
use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use super::{ReplicaConfig, ReplicaFlags};
use crate::{OnCallSettings, REPLICA_EXAMPLE};
use quorate_runtime::{
    config_file::{ConfigError, FilePosition},
    telemetry::LogFormat,
};

#[derive(clap::Parser)]
struct ReplicaTestCli {
    #[command(flatten)]
    flags: ReplicaFlags,
}

fn parse_flags(line: &[&str]) -> ReplicaFlags {
    let line = std::iter::once("run").chain(line.iter().copied());
    ReplicaTestCli::try_parse_from(line).expect("the flags are right").flags
}

/// Resolves the flags together with a replica file that contains `text`. The file's directory also contains a
/// database URL with a password.
fn resolve(text: &str, line: &[&str]) -> (PathBuf, Result<ReplicaConfig, ConfigError>) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("replica.toml");
    fs::write(&file, text).expect("the directory is writable");
    fs::write(directory.path().join("database.url"), "postgres://user:secret@/one\n")
        .expect("the directory is writable");
    let mut flags = parse_flags(line);
    flags.config = Some(file);
    (directory.path().to_owned(), ReplicaConfig::resolve(flags))
}

#[test]
fn the_example_replica_file_is_complete_and_documents_the_real_defaults() {
    let (directory, config) = resolve(REPLICA_EXAMPLE, &[]);
    let config = config.expect("it is valid");
    assert_eq!(config.data_dir, directory.join("data"));
    assert_eq!(config.genesis_file, directory.join("genesis.toml"));
    assert_eq!((config.peers.len(), config.log), (4, LogFormat::Text));
    let database = config.database.as_ref().expect("a database is named");
    assert_eq!(database.reveal(), "postgres://user:secret@/one");
    assert!(!format!("{config:?}").contains("secret"), "a password is never printed");
}

#[test]
fn a_flag_overrides_the_file() {
    let line = [
        "--data-dir",
        "elsewhere",
        "--peers",
        "a:1,b:2",
        "--log",
        "json",
        "--database-url",
        "postgres:///other",
    ];
    let (directory, config) = resolve(REPLICA_EXAMPLE, &line);
    let config = config.expect("it is valid");
    assert_eq!(config.data_dir, Path::new("elsewhere"), "relative to the working directory");
    assert_eq!(config.key_file, directory.join("replica.key"), "relative to the file's directory");
    assert_eq!((config.peers, config.log), (vec!["a:1".to_owned(), "b:2".to_owned()], LogFormat::Json));
    assert_eq!(config.database.as_ref().map(super::DatabaseUrl::reveal), Some("postgres:///other"));
}

#[test]
fn the_error_for_a_missing_setting_lists_all_three_ways_to_set_it() {
    let without = REPLICA_EXAMPLE.replace("key_file = ", "# key_file = ");
    let (_, config) = resolve(&without, &[]);
    let error = config.expect_err("the key is missing");
    assert_eq!(
        error.message(),
        "key_file is not set: set --key-file, QUORATE_KEY_FILE, or key_file in the replica file"
    );
    let error = ReplicaConfig::resolve(parse_flags(&["--peers", "a:1"])).expect_err("everything is missing");
    assert!(error.to_string().starts_with("command line: data_dir is not set"), "{error}");
}

/// Each row has a part of the example, its replacement, and a substring of the expected error message.
#[test]
fn errors_are_reported_with_their_location() {
    let rows = [
        ("listen = ", "lisen = ", "`lisen` is not known here; did you mean `listen`?"),
        ("\"127.0.0.1:8100\"", "\"8100\"", "invalid socket address"),
        ("\"127.0.0.1:7101\"", "\"127.0.0.1\"", "peers: \"127.0.0.1\" is not HOST:PORT"),
        ("\"127.0.0.1:7101\"", "\"host:0\"", "peers: \"host:0\" is not HOST:PORT"),
        ("database_url_file", "database_url = \"postgres:///a\"\ndatabase_url_file", "not both"),
        ("log = \"text\"", "log = \"jsn\"", "`jsn` is not known here; did you mean `json`?"),
    ];
    for (part, instead, words) in rows {
        assert!(REPLICA_EXAMPLE.contains(part), "{part}");
        let text = REPLICA_EXAMPLE.replacen(part, instead, 1);
        let (_, config) = resolve(&text, &[]);
        let error = config.expect_err(instead);
        assert!(error.message().contains(words), "{instead}: {error}");
        let line =
            REPLICA_EXAMPLE[..REPLICA_EXAMPLE.find(part).expect("it is there")].matches('\n').count() + 1;
        assert_eq!(error.position().map(|FilePosition { line, .. }| line), Some(line), "{instead}: {error}");
        assert_eq!(
            ReplicaConfig::check_text("replica.toml", &text).map_err(|e| e.position()),
            Err(error.position())
        );
    }
}

#[test]
fn a_non_postgres_url_is_rejected_without_being_printed() {
    let (_, config) = resolve(REPLICA_EXAMPLE, &["--database-url", "mysql://user:secret@host"]);
    let error = config.expect_err("it is not Postgres").to_string();
    assert_eq!(error, "database_url: must start with postgres:// or postgresql://");
}

/// Each row has the listener's keys, the flags, and a substring of the expected error message, if any.
#[test]
fn a_non_loopback_address_needs_a_certificate_and_tokens() {
    let tls = "tls = { certificate = \"tls.pem\", key = \"tls.key\" }\n";
    let tokens = "tokens = \"tokens.json\"\n";
    let both = format!("{tls}{tokens}");
    let rows: [(&str, &[&str], Option<&str>); 8] = [
        ("", &[], Some("neither a TLS certificate nor a token file is configured")),
        (tls, &[], Some("no token file is configured")),
        (tokens, &[], Some("no TLS certificate is configured")),
        (&both, &[], None),
        (tls, &["--tokens", "t.json"], None),
        (tokens, &["--tls-certificate", "c.pem", "--tls-key", "c.key"], None),
        ("", &["--http", "127.0.0.1:1"], None),
        (tls, &["--http", "[::]:1"], Some("no token file is configured")),
    ];
    for (keys, line, words) in rows {
        let text = format!(
            "{keys}{}",
            REPLICA_EXAMPLE.replace("http = \"127.0.0.1:8100\"", "http = \"0.0.0.0:8100\"")
        );
        let (directory, config) = resolve(&text, line);
        match (config, words) {
            (Ok(config), None) if line.is_empty() => {
                let tls = config.entrance.tls.expect("it is configured");
                assert_eq!(
                    (tls.certificate, tls.key),
                    (directory.join("tls.pem"), directory.join("tls.key"))
                );
                assert_eq!(config.entrance.tokens, Some(directory.join("tokens.json")));
            }
            (Ok(_), None) => {}
            (Err(error), Some(words)) => {
                assert!(error.message().contains(words), "{keys} {line:?}: {error}");
                let index = text.find("\"0.0.0.0:8100\"").expect("it is there");
                let expected = line.is_empty().then(|| text[..index].matches('\n').count() + 1);
                assert_eq!(error.position().map(|FilePosition { line, .. }| line), expected, "{error}");
            }
            (config, words) => panic!("{keys} {line:?}: {config:?}, not {words:?}"),
        }
    }
    for (keys, words) in [
        ("tls = { certificate = \"c\" }\n", "missing field `key`"),
        ("tls = { certificate = \"c\", key = \"k\", ca = \"a\" }\n", "unknown field `ca`"),
        ("token = \"t\"\n", "did you mean `tokens`?"),
    ] {
        let (_, config) = resolve(&format!("{keys}{REPLICA_EXAMPLE}"), &[]);
        let error = config.expect_err(keys);
        assert!(error.message().contains(words), "{error}");
        assert_eq!(error.position().map(|FilePosition { line, .. }| line), Some(1), "{error}");
    }
}

#[test]
fn a_url_file_that_others_can_read_is_accepted_with_a_warning() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let [config, url] = ["replica.toml", "database.url"].map(|name| directory.path().join(name));
    fs::write(&config, REPLICA_EXAMPLE).expect("the directory is writable");
    fs::write(&url, "postgres:///one\n").expect("the directory is writable");
    let set_mode = |path: &Path, mode| {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("the test owns the path");
    };
    set_mode(directory.path(), 0o755);
    for (mode, warned) in [(0o644, 1), (0o640, 0)] {
        set_mode(&url, mode);
        let flags = ReplicaFlags { config: Some(config.clone()), ..ReplicaFlags::default() };
        let config = ReplicaConfig::resolve(flags).expect("the configuration is still accepted");
        assert!(config.database.is_some());
        let warnings = config.warnings();
        assert!(
            warnings.len() == warned && warnings.iter().all(|reported| reported.contains("chmod 600")),
            "{warnings:?}"
        );
    }
}

#[test]
fn the_delay_of_pages_is_read_from_the_file_and_must_be_in_range() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("replica.toml");
    let read = |text: &str| {
        fs::write(&path, text).expect("the file is written");
        OnCallSettings::read(Some(&path)).map(|settings| settings.page_after.as_millis())
    };
    assert_eq!(read("").ok(), Some(600_000));
    assert_eq!(read("page_after = '1h30m'").ok(), Some(5_400_000));
    let error = read("page_after = '0s'").expect_err("it would page for every symptom").to_string();
    assert!(error.contains("page_after"), "{error}");
}

#[test]
fn a_flag_does_not_leave_the_replicas_journal_behind() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| directory.path().join(name);
    let text = "data_dir = '.'\nkey_file = 'one.key'\nroot_file = 'r'\ngenesis_file = 'g'\n\
                listen = '127.0.0.1:1'\nhttp = '127.0.0.1:2'\npeers = ['a:1']";
    for (name, content) in [("replica.toml", text), ("one.key", "1"), ("copy.key", "1"), ("other.key", "2")] {
        fs::write(path(name), content).expect("the directory is writable");
    }
    let is_accepted = |key| {
        let config = Some(path("replica.toml"));
        ReplicaConfig::resolve(ReplicaFlags {
            config,
            data_dir: Some(path("new")),
            key_file: Some(path(key)),
            ..ReplicaFlags::default()
        })
        .is_ok()
    };
    assert!(is_accepted("copy.key"));
    fs::create_dir(path("journal")).expect("the directory is writable");
    assert_eq!(["copy.key", "other.key"].map(is_accepted), [false, true]);
    fs::create_dir_all(path("new/journal")).expect("the directory is writable");
    assert!(is_accepted("copy.key"));
}
