//! Rejects two forms of product code that are short to write and slow to read: `let (a, b) = (x, y)`, and `String` as an
//! error type.
//!
//! Invariant: a file has exactly as many `String` errors as the table allows it, so the table cannot go stale.

use super::{
    rules::TidyViolation,
    source::{without_comments_and_strings, without_tests},
};

/// The files that have or pass on the `String` errors of released signatures, each with the number of places.
const RELEASED_STRING_ERRORS: &[(&str, usize)] = &[
    ("src/agent/config/mod.rs", 1),
    ("src/agent/config/pattern.rs", 2),
    ("src/agent/config/targets.rs", 2),
    ("src/agent/fleet/provider.rs", 2),
    ("src/api/status.rs", 2),
    ("src/cli/services/agent/check.rs", 1),
    ("src/config/key_file.rs", 2),
    ("src/config/policy_file/text.rs", 2),
    ("src/documents/aliases.rs", 2),
    ("src/documents/policy/template.rs", 3),
    ("src/documents/root/scope.rs", 1),
    ("src/knowledge/aliases.rs", 1),
    ("src/knowledge/conduct/drill.rs", 1),
    ("src/knowledge/conduct/settings.rs", 1),
    ("src/knowledge/operator_request/target_list.rs", 2),
    ("src/knowledge/proposal.rs", 1),
    ("src/runtime/http/client.rs", 1),
    ("src/runtime/http/client/trust.rs", 1),
];

/// Returns the violations in one file.
pub(crate) fn check_plain_forms(path: &str, text: &str) -> Vec<TidyViolation> {
    if !path.starts_with("src/") || !path.ends_with(".rs") {
        return Vec::new();
    }
    let code = without_comments_and_strings(text);
    let code = without_tests(path, &code);
    let line_at = |offset: usize| code[..offset].matches('\n').count() + 1;
    let mut violations = Vec::new();
    for (offset, _) in code.match_indices("let (") {
        if is_tuple_assignment(&code[offset + "let ".len()..]) {
            let rule = "write one `let` for each value, instead of `let (a, b) = (x, y)`";
            violations.push(TidyViolation::new(path, line_at(offset), rule.to_owned()));
        }
    }
    let found = find_string_errors(code);
    let entry = RELEASED_STRING_ERRORS.iter().find(|(file, _)| *file == path);
    let allowed = entry.map_or(0, |(_, count)| *count);
    if found.len() != allowed {
        let rule =
            format!("{} `String` errors, but {allowed} are released; return an error type", found.len());
        violations.push(TidyViolation::new(path, found.last().copied().map_or(1, line_at), rule));
    }
    violations
}

/// `code` starts at the pattern of a `let`.
fn is_tuple_assignment(code: &str) -> bool {
    let (_, after_pattern) = split_list(code, ('(', ')'));
    let Some((annotation, value)) = after_pattern.split_once('=') else { return false };
    let value = value.trim_start();
    if annotation.contains(';') || !value.starts_with('(') {
        return false;
    }
    let (elements, after_value) = split_list(value, ('(', ')'));
    elements.len() > 1 && after_value.starts_with(';')
}

/// Returns the offsets of `Result<_, String>` and of associated error types that are `String`.
fn find_string_errors(code: &str) -> Vec<usize> {
    let mut offsets = Vec::new();
    for (offset, _) in code.match_indices("Result<") {
        let (arguments, _) = split_list(&code[offset + "Result".len()..], ('<', '>'));
        if arguments.len() > 1 && arguments.last() == Some(&"String") {
            offsets.push(offset);
        }
    }
    for associated in ["type Err = String;", "type Error = String;"] {
        offsets.extend(code.match_indices(associated).map(|(offset, _)| offset));
    }
    offsets
}

/// Returns the elements of the list in brackets at the start of `code`, and the code after it.
fn split_list(code: &str, brackets: (char, char)) -> (Vec<&str>, &str) {
    let (open, close) = brackets;
    let mut elements = Vec::new();
    let mut depth = 0;
    let mut start = 1;
    for (offset, letter) in code.char_indices() {
        if letter == open {
            depth += 1;
        } else if letter == close {
            depth -= 1;
        }
        if depth == 0 || depth == 1 && letter == ',' {
            elements.push(code[start..offset].trim());
            start = offset + 1;
        }
        if depth == 0 {
            break;
        }
    }
    elements.retain(|element| !element.is_empty());
    (elements, &code[start..])
}

#[test]
fn tuple_assignments_and_string_errors_are_rejected() {
    for (code, violations) in [
        ("let (a, b) = (f(x, y), z);", 1),
        ("let (mut a, b): (u8, u8) =\n (1, 2);", 1),
        ("let (a, b) = split(x, y);", 0),
        ("let (a, b) = (x + y).div_rem(z);", 0),
        ("if let (Some(a), Some(b)) = (x, y) { g() }", 0),
        ("let (Some(a), Some(b)) = (x, y) else { return };", 0),
        ("fn f() -> Result<Vec<(u8, u8)>, String> {}", 1),
        ("type Err = String;", 1),
        ("fn f() -> Result<BTreeMap<u8, String>, Error> {}", 0),
        ("fn f() -> io::Result<String> {}", 0),
    ] {
        assert_eq!(check_plain_forms("src/plan/x.rs", code).len(), violations, "{code}");
        assert_eq!(check_plain_forms("src/plan/tests.rs", code), []);
    }
}
