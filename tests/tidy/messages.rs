//! Maintains the list of all user-facing text: every command's help, and every string literal in the source
//! that has more than one word.
//!
//! The list is for review, so that a changed message can be read next to related ones. Invariant: the
//! committed list is up to date.

use std::{collections::BTreeSet, fmt::Write as _, fs, path::Path, process::Command};

use super::{
    project_files,
    source::{SourceSpan, split_source, without_tests},
};

/// The path of the checked-in list of all user-facing messages. `just references` regenerates it.
const MESSAGE_LIST_PATH: &str = "tests/data/messages.txt";

/// The code that precedes string literals that only developers see.
const DEVELOPER_TEXT_PREFIXES: [&str; 7] =
    [".expect(", "panic!(", "unreachable!(", "reason = ", "describe(", "env!(", "env::var_os("];

/// The prefixes that identify SQL statements.
const SQL_PREFIXES: [&str; 9] =
    ["SELECT ", "INSERT ", "UPDATE ", "DELETE ", "CREATE ", "DROP ", "ALTER ", "SET ", "RESET "];

#[test]
fn the_message_list_is_up_to_date() {
    let mut list = String::new();
    append_help(&[], &mut list);
    for (path, text) in project_files().into_iter().filter(|(path, _)| is_product_source(path)) {
        let messages = extract_messages(without_tests(&path, &text));
        if !messages.is_empty() {
            write!(list, "\n== {path}\n{}\n", messages.join("\n")).expect("writing to memory does not fail");
        }
    }
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(MESSAGE_LIST_PATH);
    if std::env::var_os("QUORATE_WRITE_REFERENCES").is_some() {
        fs::write(&file, &list).expect("the directory is writable");
    }
    let committed = fs::read_to_string(file).expect("the message list is committed");
    let differs = list.lines().zip(committed.lines()).find(|(now, then)| now != then);
    assert!(
        list == committed,
        "{MESSAGE_LIST_PATH} is out of date, first at {differs:?}: run `just references` and review the diff"
    );
}

fn is_product_source(path: &str) -> bool {
    let helpers = ["fixtures.rs", "testing.rs", "tests.rs", "properties.rs", "openapi_check.rs", "build.rs"];
    path.starts_with("src/") && path.ends_with(".rs") && !helpers.iter().any(|name| path.ends_with(name))
}

/// Appends the help of a command and all its subcommands to `list`.
fn append_help(command: &[&str], list: &mut String) {
    let mut program = Command::new(env!("CARGO_BIN_EXE_quorate"));
    let flags: &[&str] = if command.is_empty() { &["help", "--all"] } else { &["--help"] };
    let help = program.env_clear().args(command).args(flags).output().expect("the program starts");
    let help = String::from_utf8(help.stdout).expect("help is text");
    let name = ["quorate"].iter().chain(command).copied().collect::<Vec<_>>().join(" ");
    write!(list, "== {name} --help\n{help}\n").expect("writing to memory does not fail");
    let first_heading = if command.is_empty() { "\nEveryday commands:\n" } else { "\nCommands:\n" };
    let commands = help.split_once(first_heading).map_or("", |(_, commands)| commands);
    let is_name = |line: &&str| line.starts_with("  ") && !line.starts_with("   ");
    for below in commands
        .lines()
        .take_while(|line| !line.is_empty() || command.is_empty())
        .take_while(|line| *line != "Options:")
        .filter(is_name)
    {
        let below = below.split_whitespace().next().unwrap_or_default();
        if below != "help" {
            append_help(&[command, &[below]].concat(), list);
        }
    }
}

/// Returns the string literals that have more than one word, in order and without duplicates.
fn extract_messages(source: &str) -> Vec<String> {
    let (mut before, mut seen, mut found) = ("", BTreeSet::new(), Vec::new());
    for piece in split_source(source) {
        match piece {
            SourceSpan::Code(code) => {
                if !code.trim().is_empty() {
                    before = code.trim_end();
                }
            }
            SourceSpan::Text(text) => {
                let is_hidden = DEVELOPER_TEXT_PREFIXES.iter().any(|call| before.ends_with(call.trim_end()));
                let text = literal_content(text);
                let words = text.split_whitespace().filter(|word| word.chars().any(char::is_alphabetic));
                let is_statement = SQL_PREFIXES.iter().any(|begin| text.trim_start().starts_with(begin));
                if words.count() > 1 && !is_hidden && !is_statement && seen.insert(text.clone()) {
                    found.push(text);
                }
            }
            SourceSpan::Other(_) => {}
        }
    }
    found
}

/// Returns the content of a string literal, without its quotes and line continuations.
fn literal_content(literal: &str) -> String {
    let inner = literal.trim_start_matches(['r', '#']).trim_end_matches('#');
    let inner = inner.strip_prefix('"').and_then(|inner| inner.strip_suffix('"')).unwrap_or(inner);
    let mut parts = inner.split("\\\n");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| text + part.trim_start())
}

#[test]
fn messages_are_extracted_without_quotes_and_line_continuations() {
    let source = "fn a() { say(\"one two\"); b.expect(\"three four\"); // \"five six\"\n say(\"word\"); say(\"seven \\\n   eight\"); \
        query(\"SELECT a FROM b\"); say(r#\"nine \"ten\"\"#); say(\"one two\") }";
    assert_eq!(extract_messages(source), ["one two", "seven eight", "nine \"ten\""]);
}
