//! Checks project-specific rules on the text of the repository: import cycles, log targets, where I/O is
//! allowed, where quorum arithmetic is allowed, citations of numbered rules, links, wording, and dense forms of code.
//!
//! Style is left to the compiler, clippy and rustfmt. Invariant: every rule has a test that violates it.

mod glossary;
mod import_cycles;
mod labels;
mod library_docs;
mod links;
mod messages;
mod plain_forms;
mod rules;
mod source;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use glossary::check_glossary;
use import_cycles::check_import_cycles;
use labels::check_labels;
use library_docs::check_library_docs;
use links::check_links;
use plain_forms::check_plain_forms;
use rules::{IO_ALLOWED_FILES, check_io_entry, find_violations};

#[test]
fn the_repository_has_no_rule_violations() {
    let files = project_files();
    assert!(files.iter().any(|(path, _)| path == "src/lib.rs"), "the repository's files were not found");
    let breaches: Vec<String> = files
        .iter()
        .flat_map(|(path, text)| find_violations(path, text))
        .chain(files.iter().flat_map(|(path, text)| check_plain_forms(path, text)))
        .chain(IO_ALLOWED_FILES.iter().filter_map(|entry| check_io_entry(entry, &files)))
        .chain(check_labels(&files))
        .chain(check_glossary(&files))
        .chain(check_library_docs(&files))
        .chain(check_import_cycles(&files))
        .chain(check_links(Path::new(env!("CARGO_MANIFEST_DIR")), &files))
        .map(|violation| violation.to_string())
        .collect();
    assert!(breaches.is_empty(), "{} violations:\n{}", breaches.len(), breaches.join("\n"));
}

#[test]
fn the_two_pages_for_someone_who_only_watches_have_no_term_from_consensus() {
    const TERMS: [&str; 9] = [
        "byzantine",
        "certificate",
        "certified",
        "committee",
        "consensus",
        "epoch",
        "genesis",
        "quorum",
        "replica",
    ];
    for (page, text) in
        [("scan", include_str!("../../docs/scan.md")), ("watch", include_str!("../../docs/watch.md"))]
    {
        let text = text.to_lowercase().replace("tls certificate", "").replace("tls_certificate", "");
        let used = Vec::from_iter(TERMS.into_iter().filter(|term| text.contains(term)));
        assert_eq!(used, [""; 0], "in docs/{page}.md");
    }
}

/// Checks that migration numbers are unique. The database tracks migrations by number and rejects a second
/// one with the same number.
#[test]
fn migration_numbers_are_unique() {
    let files = project_files();
    let numbers: Vec<&str> = files
        .iter()
        .filter_map(|(path, _)| path.strip_prefix("migrations/")?.split_once('_').map(|(number, _)| number))
        .collect();
    assert!(!numbers.is_empty() && numbers.windows(2).all(|pair| pair[0] != pair[1]), "{numbers:?}");
}

/// Checks that the additional migrations are backward compatible. Binaries for rules 1 must keep working on a
/// migrated database: they insert rows without the added columns and read only the original ones.
#[test]
fn additional_migrations_are_backward_compatible() {
    let adds = |statement: &str| {
        let words = statement.split_whitespace().collect::<Vec<_>>().join(" ");
        let is_new = ["CREATE TABLE ", "CREATE INDEX ", "CREATE VIEW ", "CREATE FUNCTION ", "COMMENT ON "];
        let adds_column = words.starts_with("ALTER TABLE ") && words.matches(" ADD COLUMN ").count() == 1;
        let is_optional = !words.contains(" NOT NULL") || words.contains(" DEFAULT ");
        // Postgres only replaces a view with one that has the same columns, and a column's storage mode does
        // not affect query results.
        let keeps_columns = words.starts_with("CREATE OR REPLACE VIEW ")
            || (words.starts_with("ALTER TABLE ")
                && words.split(',').all(|part| part.ends_with(" SET STORAGE MAIN")));
        words.is_empty()
            || keeps_columns
            || is_new.iter().any(|new| words.starts_with(new))
            || (adds_column && is_optional)
    };
    assert!(adds("ALTER TABLE a ADD COLUMN b integer NOT NULL DEFAULT 1"));
    assert!(!adds("ALTER TABLE a ADD COLUMN b integer NOT NULL") && !adds("DROP TABLE a"));
    let files = project_files();
    let additions = files.iter().filter(|(path, _)| path.starts_with("migrations/additions/"));
    for (path, text) in additions {
        let code: Vec<&str> = text.lines().filter(|line| !line.trim_start().starts_with("--")).collect();
        for statement in code.join("\n").split(';') {
            // Earlier releases never use a table that this file creates, so it may be constrained and filled.
            let words: Vec<&str> = statement.split_whitespace().collect();
            let is_on_new_table = matches!(
                words[..],
                ["CREATE", "UNIQUE", "INDEX", _, "ON", table, ..] | ["INSERT", "INTO", table, ..]
                    if text.contains(&format!("CREATE TABLE {table} ("))
            );
            assert!(adds(statement) || is_on_new_table, "{path}: {statement}");
        }
    }
}

/// Checks that the tests named in the documentation's table of faults exist. Each is written as `file::test`:
/// its file or directory, and the function name.
#[test]
fn every_test_in_the_fault_table_exists() {
    let files = project_files();
    let table =
        files.iter().find(|(path, _)| path == "tests/data/faults.md").expect("the fault table exists");
    let named: Vec<(&str, &str)> = table.1.split('`').filter_map(|name| name.split_once("::")).collect();
    let exists = |(index, test): &&(&str, &str)| {
        let function = format!("fn {test}()");
        files.iter().any(|(path, text)| {
            let within = path.trim_end_matches(".rs").split('/').any(|part| part == *index);
            within && path.ends_with(".rs") && text.contains(&function)
        })
    };
    let missing: Vec<_> = named.iter().filter(|name| !exists(name)).collect();
    assert!(named.len() > 30, "the fault table lists only {} tests", named.len());
    assert!(missing.is_empty(), "these tests do not exist: {missing:#?}");
}

/// Checks that every mutant patch still applies, because a stale patch injects no bug.
#[test]
fn every_mutation_testing_patch_still_applies() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut patches = Vec::new();
    for entry in fs::read_dir(root.join("tests/sim/mutants")).expect("the directory of mutant patches exists")
    {
        patches.push(entry.expect("the directory is readable").path());
    }
    patches.retain(|path| path.extension().is_some_and(|kind| kind == "patch"));
    patches.sort();
    let fails = |patch: &&PathBuf| {
        let applied = Command::new("git").current_dir(root).args(["apply", "--check"]).arg(patch).output();
        !applied.expect("git runs").status.success()
    };
    let failing: Vec<_> = patches.iter().filter(fails).collect();
    assert!(patches.len() >= 20, "only {} planted bugs", patches.len());
    assert!(failing.is_empty(), "these patches no longer apply: {failing:#?}");
}

/// Returns the path, relative to the repository root, and the content of every text file in the project.
fn project_files() -> Vec<(String, String)> {
    const SCANNED_DIRECTORIES: &[&str] = &[
        "src",
        "tests",
        "benches",
        "examples",
        "scripts",
        "docs",
        "spec",
        "migrations",
        "dashboards",
        "packaging",
    ];
    const SCANNED_FILES: &[&str] = &[
        "README.md",
        "ARCHITECTURE.md",
        "CONTRIBUTING.md",
        "CHANGELOG.md",
        "SECURITY.md",
        "justfile",
        "Cargo.toml",
    ];
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut found = Vec::new();
    for directory in SCANNED_DIRECTORIES {
        collect_files(root, &root.join(directory), &mut found);
    }
    for file in SCANNED_FILES {
        if let Ok(text) = fs::read_to_string(root.join(file)) {
            found.push(((*file).to_owned(), text));
        }
    }
    found.sort();
    found
}

fn collect_files(root: &Path, directory: &Path, found: &mut Vec<(String, String)>) {
    const SCANNED_EXTENSIONS: &[&str] = &["rs", "md", "toml", "sh", "py", "sql", "yaml", "service", ""];
    let Ok(entries) = fs::read_dir(directory) else { return };
    for entry in entries {
        let path = entry.expect("the directory is readable").path();
        if path.is_dir() {
            if !path.ends_with("target") {
                collect_files(root, &path, found);
            }
            continue;
        }
        let kind = path.extension().map_or("", |kind| kind.to_str().unwrap_or("not text"));
        let name = path.strip_prefix(root).expect("the path is under the repository root").to_string_lossy();
        match fs::read_to_string(&path) {
            Ok(text) if SCANNED_EXTENSIONS.contains(&kind) || name.starts_with("dashboards/") => {
                found.push((name.into_owned(), text));
            }
            // These rules do not apply to binary files such as recordings and images.
            Ok(_) | Err(_) => {}
        }
    }
}
