//! Patterns in which `*` matches any text. They have no other special character.
//!
//! Invariant: matching takes linear time. Glob crates that backtrack take quadratic time.

/// Returns whether `pattern` matches the whole of `text`.
#[must_use]
pub fn matches_wildcards(pattern: &str, text: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(mut rest) = parts.next().and_then(|first| text.strip_prefix(first)) else { return false };
    // A pattern without `*` must match the text exactly.
    let Some(last) = parts.next_back() else { return rest.is_empty() };
    // The earliest match of each part leaves the most text for the later parts.
    for part in parts {
        let Some((_, after)) = rest.split_once(part) else { return false };
        rest = after;
    }
    rest.ends_with(last)
}
