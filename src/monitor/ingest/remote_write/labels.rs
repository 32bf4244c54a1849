//! Splits the labels of a series into its metric name, source and attributes (REMOTE-1, REMOTE-2, REMOTE-6).
//!
//! Labels make up most of a body, so their usual encoding has a fast path. Invariant: the fast path gives the
//! same result as the general path, and falls back to it for all other input, including errors.

use super::{Malformed, Message, each, error_at};
use crate::body::{MAX_ATTRIBUTES, wire::WireError};
use quorate_documents::rules::Rules;

/// The labels that distinguish the servers of a high-availability pair: one used by the Prometheus operator,
/// and one by Mimir and Cortex.
pub(super) const REPLICA: [&str; 2] = ["prometheus_replica", "__replica__"];

const NAME: &str = "__name__";
const JOB: &str = "job";

/// The protobuf tags of length-delimited fields 1 and 2.
const FIRST: u8 = 0x0a;
const SECOND: u8 = 0x12;

/// The parsed labels of a series. One instance is reused for all series in a body, to avoid allocations.
#[derive(Default)]
pub(super) struct Labels<'a> {
    /// The metric name, or empty if the series has none.
    pub(super) name: &'a str,
    pub(super) job: Option<&'a str>,
    /// The other labels. At most one more than the limit is stored, which is enough for the assembler to
    /// reject the series.
    pub(super) attributes: Vec<(&'a str, &'a str)>,
    /// Whether any label is invalid or duplicated (REMOTE-2).
    pub(super) is_flawed: bool,
    previous: &'a str,
    is_unsorted: bool,
}

impl<'a> Labels<'a> {
    /// Reads all labels of a series. Returns the remainder of the message, which includes all its other
    /// fields.
    pub(super) fn read(&mut self, series: Message<'a>, rules: Rules) -> Result<Message<'a>, Malformed> {
        self.attributes.clear();
        *self = Self { attributes: std::mem::take(&mut self.attributes), ..Self::default() };
        let (mut short, mut rest) = (leading_short_labels(series.fields.0), series);
        rest.fields.0 = &series.fields.0[short.len()..];
        while let Some((name_end, end)) = short_label(short.as_bytes()) {
            // Each slice boundary is next to a tag or length byte, which is ASCII, so no character is split.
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

/// Returns the run of [short labels](short_label) at the start of a series, or an empty string if one is not
/// UTF-8. Their tags and lengths are ASCII, so one UTF-8 check covers all names and values.
fn leading_short_labels(series: &[u8]) -> &str {
    let mut length = 0;
    while let Some((_, end)) = short_label(&series[length..]) {
        length += end;
    }
    std::str::from_utf8(&series[..length]).unwrap_or_default()
}

/// Returns the end offsets of the name and the value, if the first field is a label of under 128 bytes with
/// only a name and a value.
#[inline]
fn short_label(fields: &[u8]) -> Option<(usize, usize)> {
    let &[FIRST, length @ 0..=0x7f, FIRST, name_length, ..] = fields else { return None };
    let (name_end, end) = (4 + usize::from(name_length), 2 + usize::from(length));
    let [SECOND, value_length, value @ ..] = fields.get(name_end..end)? else { return None };
    (usize::from(*value_length) == value.len()).then_some((name_end, end))
}

/// Reads a label's name and value. Returns `None` if either is not UTF-8.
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
