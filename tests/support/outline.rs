//! Compact `Debug` output for transcripts: `{:#?}` alone takes a line for every byte and newtype.

use std::fmt::Debug;

const MAX_WIDTH: usize = 160;

/// Formats `value` as `{:#?}` does, but joins each block that fits on one line and packs lists of numbers.
pub(crate) fn compact_debug_lines(value: &impl Debug) -> Vec<String> {
    let starts_with_digit = |line: &str| line.trim_start().starts_with(|first: char| first.is_ascii_digit());
    let is_numbers = |line: &str| starts_with_digit(line) && line.ends_with(',') && !line.contains(':');
    let mut lines: Vec<String> = Vec::new();
    let mut open_blocks: Vec<usize> = Vec::new();
    for line in format!("{value:#?}").lines() {
        match lines.last_mut() {
            Some(last) if is_numbers(line) && is_numbers(last) && last.len() < MAX_WIDTH => {
                last.push(' ');
                last.push_str(line.trim_start());
            }
            _ => lines.push(line.to_owned()),
        }
        if line.trim_start().starts_with(['}', ']', ')']) {
            let start = open_blocks.pop().expect("brackets are balanced");
            let rest: Vec<&str> = lines[start + 1..].iter().map(|line| line.trim_start()).collect();
            let mut joined = format!("{} {}", lines[start], rest.join(" "));
            for (loose, tight) in [("( ", "("), ("[ ", "["), (", )", ")"), (", ]", "]"), (", }", " }")] {
                joined = joined.replace(loose, tight);
            }
            if joined.len() <= MAX_WIDTH {
                lines.truncate(start);
                lines.push(joined);
            }
        }
        if line.ends_with(['{', '[', '(']) {
            open_blocks.push(lines.len() - 1);
        }
    }
    lines
}
