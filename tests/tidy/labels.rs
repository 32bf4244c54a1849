//! Checks the labels of numbered rules: each label is defined once, and is cited where its rule is enforced.
//! The content of a rule is not checked.
//!
//! Invariant: a search for a label finds its rule and the code or test that enforces it.

use std::collections::{BTreeMap, BTreeSet};

use super::rules::TidyViolation;

/// Returns all violations of the checks on rule labels such as `HS-P5`, which must be defined once and cited
/// where they are enforced. `files` holds the path and text of each file.
pub(crate) fn check_labels(files: &[(String, String)]) -> Vec<TidyViolation> {
    let mut breaches = Vec::new();
    let mut breach =
        |path: &str, line: usize, rule: String| breaches.push(TidyViolation::new(path, line, rule));
    let mut defined = BTreeMap::new();
    for (path, line, text) in numbered_lines(files) {
        if let Some(label) = defined_label(text)
            && let Some((other, at)) = defined.insert(label, (path, line))
        {
            breach(path, line, format!("{label} is already defined at {other}:{at}"));
        }
    }
    let prefixes: BTreeSet<&str> = defined.keys().filter_map(|label| label_prefix(label)).collect();
    let homes = BTreeSet::from_iter(defined.iter().map(|(label, (path, _))| (label_prefix(label), *path)));
    let mut kept = BTreeSet::new();
    for (path, line, text) in numbered_lines(files) {
        let is_code = path.ends_with(".rs");
        let prose = if is_code { text.split_once("//").map_or("", |(_, comment)| comment) } else { text };
        for label in find_rule_labels(text) {
            if defined.contains_key(label) {
                // Rules with the same prefix refer to each other, which does not show where they are enforced.
                let is_in_rules = text.starts_with("//!") && homes.contains(&(label_prefix(label), path));
                if is_code && !is_in_rules {
                    kept.insert(label);
                }
            } else if label_prefix(label).is_some_and(|prefix| prefixes.contains(prefix)) {
                breach(path, line, format!("no rule has the label {label}"));
            }
        }
        for label in find_rule_labels(prose)
            .filter(|label| label_prefix(label).is_none() && !defined.contains_key(label))
        {
            breach(path, line, format!("{label} lacks the prefix of its rule's module"));
        }
    }
    for (label, (path, line)) in defined.iter().filter(|(label, _)| !kept.contains(*label)) {
        breach(
            path,
            *line,
            format!("{label} is never cited: cite it in the code or test that enforces the rule"),
        );
    }
    breaches
}

fn numbered_lines(files: &[(String, String)]) -> impl Iterator<Item = (&str, usize, &str)> {
    files.iter().filter(|(path, _)| path.ends_with(".rs") || path.ends_with(".md")).flat_map(
        |(path, text)| text.lines().zip(1..).map(move |(line, number)| (path.as_str(), number, line)),
    )
}

/// Returns the label of the rule that starts on this line of module documentation.
fn defined_label(line: &str) -> Option<&str> {
    let (label, _) = line.strip_prefix("//! - **")?.split_once("** ")?;
    find_rule_labels(label).next().filter(|found| *found == label)
}

/// Returns the labels in a text, such as `HS-P5`, `PLAN-12`, or `I7`, which is the form used in the plan
/// checker's output. A suffix such as a, b or c refers to a part of a rule and is not part of the label.
fn find_rule_labels(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_alphanumeric() && c != '-' && c != '_');
    words.map(|word| word.trim_end_matches(|c: char| c.is_ascii_lowercase())).filter(|word| is_label(word))
}

fn is_label(word: &str) -> bool {
    let number = word.rsplit_once('-').map_or(word, |(_, number)| number);
    let digits = number.strip_prefix(|c: char| c.is_ascii_uppercase()).unwrap_or(number);
    let begins = label_prefix(word)
        .map_or(digits != word, |prefix| prefix.len() > 1 && prefix.chars().all(|c| c.is_ascii_uppercase()));
    begins && (1..=2).contains(&digits.len()) && digits.chars().all(|c| c.is_ascii_digit())
}

fn label_prefix(label: &str) -> Option<&str> {
    label.rsplit_once('-').map(|(prefix, _)| prefix)
}

#[test]
fn a_label_is_defined_once_and_cited_where_its_rule_is_enforced() {
    let rules = "//! - **ZZ-A1** One.\n//! - **ZZ-A2** Two, see ZZ-A1.\n";
    let breaches = |code: &str, other: &str| {
        let files = [("src/z.rs", format!("{rules}{code}")), ("src/y.rs", other.to_owned())];
        check_labels(&files.map(|(path, text)| (path.to_owned(), text))).len()
    };
    let keeps = "fn a() {} // ZZ-A1\n/// The first part (ZZ-A2a), by SHA-256.\nfn b() {}";
    assert_eq!(breaches(keeps, ""), 0);
    for (code, other) in [
        ("fn a() {} // ZZ-A1", ""),
        (keeps, "//! - **ZZ-A2** Another."),
        (keeps, "//! By ZZ-A3."),
        (keeps, concat!("fn c() {} // A", "2")),
    ] {
        assert_eq!(breaches(code, other), 1, "{code} {other}");
    }
    assert_eq!(breaches(keeps, "const QUANTILE: Statistic = P90;"), 0);
}
