//! Splits the labels of a series into its metric name, source and attributes (REMOTE-1, REMOTE-2, REMOTE-6).
//!
//! Labels make up most of a body, so their usual encoding has a fast path. Invariant: the fast path gives the
//! same result as the general path, and falls back to it for all other input, including errors.

use super::{DecodeContext, LABELS_FIELD, PositionedMessage, RemoteWriteError, error_at, for_each_message};
use crate::body::{
    MAX_ATTRIBUTES,
    wire::{FieldReader, ProtobufError},
};

const NAME_LABEL: &str = "__name__";
const JOB_LABEL: &str = "job";

/// The protobuf tags of length-delimited fields 1 and 2.
const FIELD_1_TAG: u8 = 0x0a;
const FIELD_2_TAG: u8 = 0x12;

/// The parsed labels of a series. One instance is reused for all series in a body, to avoid allocations.
#[derive(Default)]
pub(super) struct SeriesLabels<'a> {
    /// The metric name, or empty if the series has none.
    pub(super) name: &'a str,
    pub(super) job: Option<&'a str>,
    /// The labels other than the metric name and `job`. At most one more than the maximum number of
    /// attributes is stored, which is enough to detect that the series must be rejected.
    pub(super) attributes: Vec<(&'a str, &'a str)>,
    /// The value of the label that identifies the server within a high-availability pair, or empty.
    pub(super) server: &'a str,
    /// Whether any label is invalid or duplicated (REMOTE-2).
    pub(super) has_invalid_label: bool,
    previous: &'a str,
    is_unsorted: bool,
}

impl<'a> SeriesLabels<'a> {
    /// Reads all labels of a series. Returns the remainder of the message, which includes all its other
    /// fields.
    pub(super) fn read(
        &mut self,
        series: PositionedMessage<'a>,
        context: &DecodeContext,
    ) -> Result<PositionedMessage<'a>, RemoteWriteError> {
        const BYTES_BEFORE_NAME: usize = 4;
        const BYTES_BEFORE_VALUE: usize = 2;

        // Reset everything, but keep the allocation of the attributes.
        let mut attributes = std::mem::take(&mut self.attributes);
        attributes.clear();
        *self = Self { attributes, ..Self::default() };

        // Fast path: the leading labels whose tags and lengths take one byte each.
        let encoded = series.fields.unread();
        let mut short = leading_short_labels(encoded);
        let rest = PositionedMessage { fields: FieldReader(&encoded[short.len()..]), ..series };
        while let Some((name_end, end)) = parse_short_label(short.as_bytes()) {
            // Each slice boundary is next to a tag or length byte, which is ASCII, so no character is split.
            let name = &short[BYTES_BEFORE_NAME..name_end];
            let value = &short[name_end + BYTES_BEFORE_VALUE..end];
            self.add(name, value, context);
            short = &short[end..];
        }

        // General path: all remaining labels.
        for_each_message(rest, LABELS_FIELD, |label, byte| {
            match read_label(label, byte)? {
                Some((name, value)) => self.add(name, value, context),
                None => self.has_invalid_label = true,
            }
            Ok(())
        })?;
        // Strictly sorted names cannot repeat, so only unsorted ones are searched for duplicates.
        self.has_invalid_label |= self.is_unsorted && has_duplicate_label(series)?;
        Ok(rest)
    }

    /// Returns the value of a label other than the metric name and `job`.
    #[inline]
    pub(super) fn value(&self, name: &str) -> Option<&'a str> {
        self.attributes.iter().rfind(|(label, _)| *label == name).map(|(_, value)| *value)
    }

    /// Stores a label as the metric name, the job, the server or an attribute, and tracks whether labels are
    /// sorted. A label with an empty value is ignored.
    #[inline]
    fn add(&mut self, name: &'a str, value: &'a str, context: &DecodeContext) {
        match name {
            // REMOTE-2: as in Prometheus, an empty value means that the label is absent.
            _ if value.is_empty() => return,
            NAME_LABEL => self.name = value,
            JOB_LABEL => self.job = Some(value),
            // REMOTE-6: this label names one server of a high-availability pair. It is no attribute, so that
            // both servers write to the same series.
            _ if context.is_ha_label(name) => self.server = value,
            // One attribute beyond the limit is enough to refuse the series later.
            _ if self.attributes.len() > MAX_ATTRIBUTES => {}
            _ => self.attributes.push((name, value)),
        }
        self.has_invalid_label |= name.is_empty();
        // Names mostly differ in their first byte, so a loop beats `memcmp`.
        self.is_unsorted |= self.previous.bytes().ge(name.bytes());
        self.previous = name;
    }
}

/// Returns the consecutive [short labels](parse_short_label) at the start of a series, or an empty string if
/// one is not UTF-8. Their tags and lengths are ASCII, so one UTF-8 check covers all names and values.
fn leading_short_labels(series: &[u8]) -> &str {
    let mut length = 0;
    while let Some((_, end)) = parse_short_label(&series[length..]) {
        length += end;
    }
    std::str::from_utf8(&series[..length]).unwrap_or_default()
}

/// Parses the first protobuf field in `fields` if it is a short label: under 128 bytes, with only a name and
/// a value. Returns the offsets at which the name and the value end.
#[inline]
fn parse_short_label(fields: &[u8]) -> Option<(usize, usize)> {
    let &[FIELD_1_TAG, length @ 0..=0x7f, FIELD_1_TAG, name_length, ..] = fields else { return None };
    let name_end = 4 + usize::from(name_length); // Two tags and two lengths precede the name.
    let end = 2 + usize::from(length);
    let [FIELD_2_TAG, value_length, value @ ..] = fields.get(name_end..end)? else { return None };
    (usize::from(*value_length) == value.len()).then_some((name_end, end))
}

/// Reads a label's name and value. Returns `None` if either is not UTF-8. `byte` is the label's offset in the
/// body, for errors.
fn read_label<'a>(
    mut label: PositionedMessage<'a>,
    byte: usize,
) -> Result<Option<(&'a str, &'a str)>, RemoteWriteError> {
    let mut name = "";
    let mut value = "";
    while let Some(field) = label.next()? {
        let text = match field.number {
            1 => &mut name,
            2 => &mut value,
            _ => continue,
        };
        match field.as_str() {
            Ok(read) => *text = read,
            Err(ProtobufError::NotText(_)) => return Ok(None),
            Err(error) => return Err(error_at(byte, error)),
        }
    }
    Ok(Some((name, value)))
}

/// Returns whether two labels have the same name. Labels with an empty value count as absent.
fn has_duplicate_label(series: PositionedMessage<'_>) -> Result<bool, RemoteWriteError> {
    let mut names = Vec::new();
    for_each_message(series, LABELS_FIELD, |label, byte| {
        if let Some((name, value)) = read_label(label, byte)?
            && !value.is_empty()
        {
            names.push(name);
        }
        Ok(())
    })?;
    names.sort_unstable();
    Ok(names.array_windows().any(|[one, next]| one == next))
}
