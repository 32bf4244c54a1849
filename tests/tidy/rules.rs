//! The per-file rules and their tables. Each rule checks the text of one file, which the caller has read.
//!
//! Invariant: a file or directory may perform I/O only if it is listed here.

use std::fmt;

use super::source::{find_rust_paths, without_comments_and_strings, without_tests};

/// The files and directories that may perform I/O: use the clock, files, sockets, threads or the environment.
pub(crate) const IO_ALLOWED_FILES: &[&str] = &[
    "src/main.rs",
    "src/agent/",
    "src/api/",
    "src/backtest/io/",
    "src/bench/",
    "src/cli/",
    "src/client/",
    "src/config/",
    "src/consensus/io/",
    "src/console/",
    "src/dev/",
    "src/disk/direct.rs",
    "src/disk/files.rs",
    "src/disk/lock.rs",
    "src/disk/platform.rs",
    "src/engines/",
    "src/knowledge/store/",
    "src/monitor/ingest/origins.rs",
    "src/monitor/ingest/recording.rs",
    "src/monitor/ingest/telemetry_log.rs",
    "src/monitor/ingest/telemetry_log/replay.rs",
    "src/monitor/ingest/telemetry_log/writer.rs",
    "src/paging/io/",
    "src/relay/",
    "src/replica/",
    "src/runtime/",
    "src/team/",
    "src/watch/",
    "tests/sim/src/main.rs",
];

/// The standard library paths that only the files in [`IO_ALLOWED_FILES`] may use.
const IO_ONLY_PATHS: &[&[&str]] = &[
    &["std", "env"],
    &["std", "fs"],
    &["std", "net"],
    &["std", "process"],
    &["std", "thread"],
    &["std", "time", "Instant"],
    &["std", "time", "SystemTime"],
    &["std", "collections", "HashMap"],
    &["std", "collections", "HashSet"],
];

/// The only file that may compute fault bounds and quorum sizes.
const QUORUM_ARITHMETIC_FILE: &str = "src/types/quorum.rs";

/// Phrases that mark unfinished work or describe how the text was produced. Each is split in two so that this
/// file passes its own check.
const FORBIDDEN_PHRASES: &[&str] = &[
    concat!("todo", "!"),
    concat!("unimplemented", "!"),
    concat!("TO", "DO"),
    concat!("FIX", "ME"),
    concat!("XX", "X"),
    concat!("for", " now"),
    concat!("in a", " real system"),
    concat!("in a", " real implementation"),
    concat!("simplified", " version"),
    concat!("as", " requested"),
    concat!("as", " instructed"),
];

const MAX_MAIN_LINES: usize = 60;

/// A violation of one rule at one line of a file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TidyViolation {
    path: String,
    line: usize,
    rule: String,
}

impl TidyViolation {
    pub(crate) fn new(path: &str, line: usize, rule: String) -> Self {
        Self { path: path.to_owned(), line, rule }
    }
}

impl fmt::Display for TidyViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.path, self.line, self.rule)
    }
}

/// Returns all violations in one file.
pub(crate) fn find_violations(path: &str, text: &str) -> Vec<TidyViolation> {
    let mut breaches = Vec::new();
    let mut breach = |line: usize, rule: String| breaches.push(TidyViolation::new(path, line, rule));
    for (number, line) in text.lines().enumerate() {
        for word in FORBIDDEN_PHRASES.iter().filter(|word| contains_word(line, word)) {
            breach(number + 1, format!("{word:?} is not allowed in the project"));
        }
    }
    if !path.ends_with(".rs") {
        return breaches;
    }
    if !text.starts_with("//!") {
        breach(
            1,
            "a file must start with a `//!` comment that states its purpose, its scope and one invariant"
                .to_owned(),
        );
    }
    if path == "src/main.rs" && text.lines().count() > MAX_MAIN_LINES {
        breach(MAX_MAIN_LINES + 1, format!("main.rs must have at most {MAX_MAIN_LINES} lines"));
    }
    let code = without_comments_and_strings(text);
    let shipped = without_tests(path, &code);
    for (line, named) in find_rust_paths(shipped) {
        check_io_usage(path, line, &named, &mut breach);
    }
    if path.starts_with("src/") {
        for line in logs_without_target(shipped) {
            breach(line, "a log event or span must start with `target: LOG_TARGET`".to_owned());
        }
    }
    if path != QUORUM_ARITHMETIC_FILE {
        for (number, line) in shipped.lines().enumerate().filter(|(_, line)| is_quorum_arithmetic(line)) {
            breach(
                number + 1,
                format!("`{}`: only {QUORUM_ARITHMETIC_FILE} may compute quorums", line.trim()),
            );
        }
    }
    breaches
}

/// Returns whether `word` appears in `line` as a whole word. This keeps `mktemp` templates from counting as
/// unfinished work.
fn contains_word(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(at, _)| {
        let after = &line[at + word.len()..];
        !line[..at].ends_with(char::is_alphanumeric) && !after.starts_with(char::is_alphanumeric)
    })
}

fn check_io_usage(path: &str, line: usize, named: &[String], breach: &mut impl FnMut(usize, String)) {
    let is_core = path.starts_with("src/") || path.starts_with("tests/sim/src/");
    if !is_core || IO_ALLOWED_FILES.iter().any(|entry| entry_covers_path(entry, path)) {
        return;
    }
    for world in IO_ONLY_PATHS {
        if named.len() >= world.len() && named.iter().zip(*world).all(|(part, other)| part == other) {
            breach(line, format!("`{}` is only allowed in the files listed as I/O", world.join("::")));
        }
    }
}

fn entry_covers_path(entry: &str, path: &str) -> bool {
    path == entry || (entry.ends_with('/') && path.starts_with(entry))
}

/// Checks that an entry of [`IO_ALLOWED_FILES`] exists.
pub(crate) fn check_io_entry(entry: &str, files: &[(String, String)]) -> Option<TidyViolation> {
    let exists = files.iter().any(|(path, _)| entry_covers_path(entry, path));
    (!exists).then(|| TidyViolation::new(entry, 1, "is listed as I/O but does not exist".to_owned()))
}

/// Returns the lines of log events and spans that do not name their target.
///
/// The default target is the module path. Users filter on targets, so moving a module must not change them.
fn logs_without_target(code: &str) -> Vec<usize> {
    let levels = ["trace", "debug", "info", "warn", "error"];
    let macros = levels.iter().flat_map(|level| [format!("{level}!("), format!("{level}_span!(")]);
    let mut lines = Vec::new();
    for call in macros.chain(["instrument(".to_owned()]) {
        for (at, _) in code.match_indices(&call) {
            let is_other_name = code[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_' || c == '.');
            let arguments = code[at + call.len()..].trim_start();
            let has_target =
                ["target: LOG_TARGET", "target = LOG_TARGET"].iter().any(|it| arguments.starts_with(it));
            if !is_other_name && !has_target {
                lines.push(code[..at].lines().count());
            }
        }
    }
    lines
}

/// Returns whether the line contains `f + 1`, `2 * f + 1`, `(n - 1) / 3` or a similar expression, with any
/// spacing.
fn is_quorum_arithmetic(line: &str) -> bool {
    let dense: String = line.chars().filter(|c| !c.is_whitespace()).collect();
    let ends_in_name = |text: &str, name: &str| {
        text.strip_suffix(name)
            .is_some_and(|before| !before.ends_with(|c: char| c.is_alphanumeric() || c == '_'))
    };
    let plus_one = dense.match_indices("+1").any(|(at, sign)| {
        let (before, after) = (&dense[..at], &dense[at + sign.len()..]);
        let one = !after.starts_with(|c: char| c.is_ascii_digit() || c == '_' || c == '.');
        one && ["f", "faults", "faults()"].iter().any(|name| ends_in_name(before, name))
    });
    plus_one || dense.contains("-1)/3") || dense.contains("*2/3")
}

fn violated_rules(path: &str, code: &str) -> Vec<String> {
    find_violations(path, &format!("//! A file.\n{code}")).into_iter().map(|breach| breach.rule).collect()
}

#[test]
fn io_is_rejected_outside_the_listed_files() {
    for code in [
        "use std::{collections::BTreeMap, fs};",
        "use std::time::{Duration, Instant};",
        "use std::collections::{BTreeMap, HashMap};",
        "fn f() { std::thread::yield_now() }",
        "fn f() { let _ = std::env::var(\"HOME\"); }",
        "use std::net::SocketAddr;",
    ] {
        assert_eq!(violated_rules("src/consensus/hotstuff/core.rs", code).len(), 1, "{code}");
        assert_eq!(violated_rules("src/runtime/clock.rs", code), Vec::<String>::new(), "{code}");
    }
    assert_eq!(
        violated_rules("src/consensus/hotstuff/core.rs", "use std::time::Duration;"),
        Vec::<String>::new()
    );
    let in_tests = "#[cfg(test)]\nmod tests {\n    use std::fs;\n}";
    assert_eq!(violated_rules("src/consensus/hotstuff/core.rs", in_tests), Vec::<String>::new());
}

#[test]
fn every_entry_of_the_io_allowlist_must_exist() {
    let tree = [("src/relay/run.rs".to_owned(), String::new())];
    assert_eq!(check_io_entry("src/relay/", &tree), None);
    assert!(check_io_entry("src/relay/gone.rs", &tree).is_some());
}

#[test]
fn log_events_and_spans_name_their_target() {
    for (code, breaches) in [
        ("fn f() { tracing::warn!(\"lost\"); }", 1),
        ("fn f() { let _ = info_span!(\"start\"); }", 1),
        ("#[tracing::instrument(skip_all)] fn f() {}", 1),
        ("fn f() { warn!(\n    target: LOG_TARGET,\n    \"lost\"\n); }", 0),
        ("fn f() { work().instrument(span); compile_error!(\"no\"); }", 0),
    ] {
        assert_eq!(violated_rules("src/relay/run.rs", code).len(), breaches, "{code}");
    }
}

#[test]
fn quorum_arithmetic_lives_in_one_file() {
    for code in [
        "let q = 2 * f + 1;",
        "let q = size.faults()+1;",
        "let f = (n - 1) / 3;",
        "let q = n * 2 / 3;",
        "if votes > 2 * self.faults + 1 {}",
    ] {
        assert_eq!(violated_rules("src/consensus/hotstuff/core.rs", code).len(), 1, "{code}");
        assert_eq!(violated_rules("src/types/quorum.rs", code), Vec::<String>::new(), "{code}");
    }
    for code in ["let next = buf + 1;", "let x = f + 10;", "let trimmed = 2 * size.faults();"] {
        assert_eq!(violated_rules("src/consensus/hotstuff/core.rs", code), Vec::<String>::new(), "{code}");
    }
}

#[test]
fn missing_module_docs_a_long_main_and_unfinished_work_are_rejected() {
    assert_eq!(find_violations("src/plan/policy.rs", "use std::fmt;").len(), 1);
    assert_eq!(violated_rules("src/main.rs", &"\n".repeat(60)).len(), 1);
    assert_eq!(violated_rules("src/main.rs", &"\n".repeat(59)).len(), 0);
    assert_eq!(violated_rules("src/plan/policy.rs", concat!("fn f() { to", "do!() }")).len(), 1);
    assert_eq!(find_violations("docs/on-call.md", concat!("This is enough for", " now.")).len(), 1);
    assert_eq!(find_violations("scripts/demo", concat!("# XX", "X: ports")).len(), 1);
    assert_eq!(find_violations("scripts/demo", "mktemp -d demo.XXXXXX").len(), 0);
}
