//! The labels of one series, sorted into its name, its source and its attributes (REMOTE-1, REMOTE-2, REMOTE-6).
//!
//! Labels are most of a body, so their usual encoding has a fast path. Invariant: that path reads what the general one
//! would, and leaves it everything else, errors included.

use super::{Malformed, Message, each, error_at};
use crate::body::{MAX_ATTRIBUTES, wire::WireError};
use quorate_documents::rules::Rules;

/// The labels by which a pair of servers is told apart: that of the Prometheus operator, and that of Mimir and Cortex.
pub(super) const REPLICA: [&str; 2] = ["prometheus_replica", "__replica__"];

const NAME: &str = "__name__";
const JOB: &str = "job";

/// The tags of fields 1 and 2 where they hold a message or a text.
const FIRST: u8 = 0x0a;
const SECOND: u8 = 0x12;

/// What the labels of a series say. One value serves all series of a body, so that reading one allocates nothing.
#[derive(Default)]
pub(super) struct Labels<'a> {
    /// Empty when it has none.
    pub(super) name: &'a str,
    pub(super) job: Option<&'a str>,
    /// At most one past the limit, which is enough for the assembler to refuse the series.
    pub(super) attributes: Vec<(&'a str, &'a str)>,
    /// Whether one of them is invalid or repeated (REMOTE-2).
    pub(super) is_flawed: bool,
    previous: &'a str,
    is_unsorted: bool,
}

impl<'a> Labels<'a> {
    /// Reads all labels of a series. Returns a tail of the series that holds all its other fields.
    pub(super) fn read(&mut self, series: Message<'a>, rules: Rules) -> Result<Message<'a>, Malformed> {
        self.attributes.clear();
        *self = Self { attributes: std::mem::take(&mut self.attributes), ..Self::default() };
        let (mut short, mut rest) = (leading_short_labels(series.fields.0), series);
        rest.fields.0 = &series.fields.0[short.len()..];
        while let Some((name_end, end)) = short_label(short.as_bytes()) {
            // Each cut is next to a tag or a length, which are ASCII, so it splits no character.
            self.add(&short[4..name_end], &short[name_end + 2..end], rules);
            short = &short[end..];
        }
        each(rest, 1, |label, byte| {
            match read_label(label, byte)? {
                Some((name, value)) => self.add(name, value, rules),
                None => self.is_flawed = true,
            }
            Ok(())
        })?;
        self.is_flawed |= self.is_unsorted && has_one_twice(series)?;
        Ok(rest)
    }

    #[inline]
    fn add(&mut self, name: &'a str, value: &'a str, rules: Rules) {
        match name {
            _ if value.is_empty() => return,
            NAME => self.name = value,
            JOB => self.job = Some(value),
            _ if rules.drops_prometheus_replica_labels() && REPLICA.contains(&name) => {} // REMOTE-6
            _ if self.attributes.len() > MAX_ATTRIBUTES => {}
            _ => self.attributes.push((name, value)),
        }
        self.is_flawed |= name.is_empty();
        // Names mostly differ in their first byte, so a loop beats `memcmp`.
        self.is_unsorted |= self.previous.bytes().ge(name.bytes());
        self.previous = name;
    }
}

/// The [short labels](short_label) that a series begins with, or none if one is not UTF-8. Their tags and lengths are ASCII, so
/// one check covers all names and values.
fn leading_short_labels(series: &[u8]) -> &str {
    let mut length = 0;
    while let Some((_, end)) = short_label(&series[length..]) {
        length += end;
    }
    std::str::from_utf8(&series[..length]).unwrap_or_default()
}

/// Where the name and the value end, if the first field is a label of under 128 bytes: a name, a value and nothing else.
#[inline]
fn short_label(fields: &[u8]) -> Option<(usize, usize)> {
    let &[FIRST, length @ 0..=0x7f, FIRST, name_length, ..] = fields else { return None };
    let (name_end, end) = (4 + usize::from(name_length), 2 + usize::from(length));
    let [SECOND, value_length, value @ ..] = fields.get(name_end..end)? else { return None };
    (usize::from(*value_length) == value.len()).then_some((name_end, end))
}

/// A label's name and value, or nothing where one of them is not text.
fn read_label<'a>(mut label: Message<'a>, byte: usize) -> Result<Option<(&'a str, &'a str)>, Malformed> {
    let mut texts = [""; 2];
    while let Some(field) = label.next()? {
        let Some(text) = texts.get_mut(field.number.wrapping_sub(1) as usize) else { continue };
        match field.text() {
            Ok(read) => *text = read,
            Err(WireError::NotText(_)) => return Ok(None),
            Err(error) => return Err(error_at(byte, error)),
        }
    }
    let [name, value] = texts;
    Ok(Some((name, value)))
}

fn has_one_twice(series: Message<'_>) -> Result<bool, Malformed> {
    let mut names = Vec::new();
    each(series, 1, |label, byte| {
        names.extend(read_label(label, byte)?.filter(|(_, value)| !value.is_empty()).map(|(name, _)| name));
        Ok(())
    })?;
    names.sort_unstable();
    Ok(names.array_windows().any(|[one, next]| one == next))
}
