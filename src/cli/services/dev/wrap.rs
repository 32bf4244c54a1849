//! Wraps text to the terminal's width at word boundaries, and indents continuation lines.
//!
//! Output to a file or a pipe is not wrapped. Invariant: wrapping changes only whitespace.

/// The indentation of continuation lines.
const INDENT: &str = "    ";

/// Wraps `text` to at most `width` characters per line. A longer word is put on a separate line.
pub(super) fn wrap_text(text: &str, width: usize) -> String {
    text.lines().map(|line| wrap_line(line, width)).collect::<Vec<_>>().join("\n")
}

/// Wraps one line at spaces to at most `width` characters, and indents the continuation lines.
fn wrap_line(line: &str, width: usize) -> String {
    if line.chars().count() <= width {
        return line.to_owned();
    }
    let mut wrapped = String::new();
    let mut current = String::new();
    let mut length = 0;
    // Leading and repeated spaces are preserved, so that table columns stay aligned.
    for word in line.split_inclusive(' ') {
        let length_with_word = length + word.trim_end().chars().count();
        // A word that is too long for any line stays where it is, instead of leaving an empty line.
        if length_with_word > width && !current.trim().is_empty() {
            wrapped.push_str(current.trim_end());
            wrapped.push('\n');
            current = INDENT.to_owned();
            length = INDENT.len();
        }
        current.push_str(word);
        length += word.chars().count();
    }
    wrapped.push_str(current.trim_end());
    wrapped
}

#[cfg(test)]
mod tests {
    use super::wrap_text;

    #[test]
    fn long_lines_are_broken_between_words_and_short_ones_left_alone() {
        let rows = [
            ("short", "short"),
            ("one two three four", "one two\n    three\n    four"),
            ("averyveryverylongword and", "averyveryverylongword\n    and"),
            ("  a table  row", "  a table\n    row"),
            ("two\nlines", "two\nlines"),
            ("", ""),
        ];
        for (text, expected) in rows {
            assert_eq!(wrap_text(text, 10), expected, "{text:?}");
        }
    }

    #[test]
    fn wrapping_changes_only_whitespace() {
        let text =
            "agent-airflow_extract_pool: verified plan 31 under head 33 (1 of 1 signatures: 45c86c84..)";
        for width in 1..120 {
            let broken = wrap_text(text, width);
            let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
            assert_eq!(words(&broken), words(text), "{width}");
        }
    }
}
