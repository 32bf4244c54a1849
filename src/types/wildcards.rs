//! Patterns in which `*` matches any text. They have no other special character.
//!
//! Invariant: matching takes linear time. Glob crates that backtrack take quadratic time.

/// Returns whether `pattern` matches the whole of `text`.
#[must_use]
pub fn matches_wildcards(pattern: &str, text: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(rest) = parts.next().and_then(|first| text.strip_prefix(first)) else { return false };
    let Some(last) = parts.next_back() else { return rest.is_empty() };
    let rest = parts.try_fold(rest, |rest, part| Some(rest.split_once(part)?.1));
    rest.is_some_and(|rest| rest.ends_with(last))
}
