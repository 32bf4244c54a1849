//! Tests the watcher's file.

use std::path::Path;

use super::{WATCH_EXAMPLE, WatchFile};
use quorate_engines::{SecretSource, reader::EngineRoute};
use quorate_runtime::config_file::ConfigError;
use quorate_types::Millis;

const ENGINE: &str = "[[engine]]\ntype = 'airflow'\nurl = 'https://airflow.example'\n";

fn parse(text: &str) -> Result<WatchFile, ConfigError> {
    let file = WatchFile::parse(Path::new("etc/watch.toml"), text)?;
    file.check_delivery()?;
    Ok(file)
}

#[test]
fn the_example_is_read_with_paths_that_start_at_its_directory() {
    let example = parse(WATCH_EXAMPLE).unwrap();
    assert_eq!(example.overrides[0].every, Some(Millis::from_secs(93_600)));
    assert_eq!(example.state_dir, Some("etc/watch-state".into()));
    let EngineRoute::Url(access) = &example.engines[0].source.route else { panic!("it has a URL") };
    assert_eq!(access.secret, Some(SecretSource::File("etc/airflow.password".into())));
}

#[test]
fn a_mistake_is_named_with_its_line() {
    let engine = |more: &str| format!("{ENGINE}{more}");
    let query = |name: &str, missing: &str| format!("[[query]]\nname = '{name}'\nexpr = 'up'\n{missing}\n");
    let queries = |tables: String| format!("[prometheus]\nurl = 'http://localhost:9090'\n{tables}");
    for (text, expected) in [
        (query("a", "missing = 0"), ":2:8: a query needs a [prometheus] table"),
        (queries(query("a", "")), "missing"),
        (queries(query("a", "missing = 'zero'")), ":6:11: `missing` must be a number"),
        (queries(query("quorate_a", "missing = 0")), "only the watcher's own gauges"),
        (queries(query("a", "missing = 0.5").repeat(2)), ":8:8: an earlier query has this name"),
        (
            "[[pipeline]]\ndedline = '2h'".to_owned(),
            ":2:1: `dedline` is not known here; did you mean `deadline`?",
        ),
        ("[[pipeline]]\nevery = '0'".to_owned(), ":2:9: the duration must be at least 1s"),
        ("[[pipeline]]\nname = 'etl'".to_owned(), ":1:1: this table sets nothing"),
        (engine(ENGINE), ":4:1: two engines are called airflow"),
        (engine("namespace = 'data'"), ":1:1: namespace: it applies only to"),
        ("[[engine]]\ntype = 'prefect'".to_owned(), ":1:1: `url` is missing"),
        (
            "[[engine]]\ntype = 'argo'\ntoken_env = 'A'".to_owned(),
            ":1:1: a login or a header file needs `url`",
        ),
        (engine("context = 'a'"), ":1:1: set either `url`, or `kubeconfig`"),
        (engine("name = 'a/b'"), ":1:1: name: use up to 64 letters"),
        (engine("user = 'viewer'"), ":1:1: set `user` together with"),
        (engine("token_file = 'a'\ntoken_env = 'B'"), ":1:1: set only one of"),
        (
            engine("token_env = 'B'").replace("https", "http"),
            ":1:1: the credentials would be sent unencrypted",
        ),
        (engine("[[route]]\nto = ['pager']"), ":5:6: to: no destination is called \"pager\""),
        ("tls_key = 'key'".to_owned(), "set both `tls_certificate` and `tls_key`"),
    ] {
        let error = parse(&text).expect_err(&text).to_string();
        assert!(error.contains(expected) && !error.contains("secret@"), "{error}");
    }
}
