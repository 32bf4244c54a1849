//! Checks that the types which the library documents have doc comments, as do their public members.
//!
//! The `missing_docs` lint cannot tell them from the far more numerous items that are public only between
//! crates, where it would demand comments that repeat a name.

use std::collections::BTreeSet;

use super::{
    rules::TidyViolation,
    source::{find_rust_paths, without_comments_and_strings, without_tests},
};

pub(crate) fn check_library_docs(files: &[(String, String)]) -> Vec<TidyViolation> {
    let library = files.iter().find(|(path, _)| path == "src/lib.rs").map_or("", |(_, text)| text);
    let exports = find_rust_paths(&without_comments_and_strings(library));
    let mut violations = Vec::new();
    for (path, text) in files.iter().filter(|(path, _)| path.ends_with(".rs")) {
        // A nested crate is named after its own directory, or after both.
        let is_in_crate = |name: &str| {
            let directory = name.trim_start_matches("quorate_").replace('_', "/");
            path.starts_with("src/") && path.contains(&format!("/{directory}/"))
        };
        let exported = exports.iter().filter(|(_, item)| is_in_crate(&item[0]));
        let names = exported.filter_map(|(_, item)| item.last().map(String::as_str)).collect();
        for line in undocumented_lines(without_tests(path, text), &names) {
            let rule = "an item that the library documents needs a doc comment".to_owned();
            violations.push(TidyViolation::new(path, line, rule));
        }
    }
    violations
}

fn undocumented_lines(text: &str, exported: &BTreeSet<&str>) -> Vec<usize> {
    let mut lines = Vec::new();
    let mut is_exported = false;
    let mut has_doc = false;
    for (line, number) in text.lines().zip(1..) {
        let declaration = ["pub struct ", "pub enum ", "pub trait ", "impl "]
            .iter()
            .find_map(|start| line.strip_prefix(start));
        if let Some(rest) = declaration {
            let name = rest.split(|character: char| !character.is_alphanumeric()).next();
            is_exported = name.is_some_and(|name| exported.contains(name)) && !rest.contains(" for ");
        } else if line == "}" {
            is_exported = false;
        }
        let needs_doc = line.starts_with("    pub ") || declaration.is_some() && line.starts_with("pub ");
        if is_exported && needs_doc && !has_doc {
            lines.push(number);
        }
        if line.trim_start().starts_with("///") {
            has_doc = true;
        } else if needs_doc || line.is_empty() {
            has_doc = false;
        }
        is_exported &= !(declaration.is_some() && line.ends_with(';'));
    }
    lines
}

#[test]
fn only_exported_types_and_their_members_need_doc_comments() {
    let code = "pub struct Plan {\n    /// In slots.\n    pub size: u32,\n    pub seq: u64,\n}\n\npub struct Other;\n";
    assert_eq!(undocumented_lines(code, &["Plan"].into()), [1, 4]);
}
