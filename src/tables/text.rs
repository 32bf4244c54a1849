//! Decodes a file's bytes to text and splits the text into cells with line numbers. It does not interpret the
//! cells.
//!
//! Invariant: line numbers match those in a text editor, for every kind of line ending.

use std::borrow::Cow;

use csv::{Reader, ReaderBuilder, StringRecord, Trim};
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

use crate::TableError;

/// The magic bytes of a zip archive, which is the format of spreadsheet workbooks.
const ZIP_MAGIC: &[u8] = b"PK\x03\x04";

/// Decodes the bytes. Returns the text, and the separator if the first line is a `sep=` line.
pub(crate) fn decode(bytes: &[u8]) -> Result<(Cow<'_, str>, Option<u8>), TableError> {
    if bytes.starts_with(ZIP_MAGIC) {
        let why = "the file is a workbook or a zip archive; save the sheet as CSV".to_owned();
        return Err(TableError { line: 1, column: None, why });
    }
    // In UTF-16, an ASCII character has a zero byte. A byte-order mark overrides this choice.
    let encoding: &Encoding = match bytes {
        [0, second, ..] if *second != 0 => UTF_16BE,
        [first, 0, ..] if *first != 0 => UTF_16LE,
        _ if std::str::from_utf8(bytes).is_ok() => UTF_8,
        // Times, numbers and separators have the same bytes in every code page.
        _ => WINDOWS_1252,
    };
    // Malformed bytes become replacement characters, and are not reported as an error here.
    let (mut text, ..) = encoding.decode(bytes);
    // Lines that end in a lone carriage return would not be counted.
    if text.contains('\r') && !text.contains('\n') {
        text = text.replace('\r', "\n").into();
    }
    // The CSV parser recognizes a quote only at the start of a cell, so remove the spaces before it.
    for (spaced, dense) in [(", \"", ",\""), ("; \"", ";\"")] {
        while text.contains(spaced) {
            text = text.replace(spaced, dense).into();
        }
    }

    // Spreadsheets may declare the separator in the first line. Only its text is removed, so that line
    // numbers stay correct.
    let first = text.lines().next().unwrap_or_default();
    let declared_separator = first.trim_matches('"').strip_prefix("sep=").map(str::as_bytes);
    if let Some([separator]) = declared_separator {
        let separator = *separator;
        let end = first.len();
        text.to_mut().replace_range(..end, "");
        return Ok((text, Some(separator)));
    }
    Ok((text, None))
}

/// A row of raw cells, with its line number.
#[derive(Debug)]
pub(crate) struct CsvRecord {
    pub(crate) line: u64,
    /// The cells, trimmed of surrounding whitespace.
    pub(crate) cells: StringRecord,
    /// Whether an unclosed quote made one cell extend to the end of the file.
    pub(crate) has_unclosed_quote: bool,
}

/// An iterator over the non-empty rows of a text.
pub(crate) struct CsvRecords<'t> {
    text: &'t str,
    reader: Reader<&'t [u8]>,
}

impl<'t> CsvRecords<'t> {
    pub(crate) fn new(text: &'t str, separator: u8) -> Self {
        let mut builder = ReaderBuilder::new();
        builder.delimiter(separator).has_headers(false).flexible(true).trim(Trim::All);
        Self { text, reader: builder.from_reader(text.as_bytes()) }
    }
}

impl Iterator for CsvRecords<'_> {
    type Item = CsvRecord;

    /// Returns the next row that is not empty, with its line number.
    fn next(&mut self) -> Option<CsvRecord> {
        loop {
            let position = self.reader.position().clone();
            let mut cells = StringRecord::new();
            let is_read = self.reader.read_record(&mut cells);
            if !is_read.expect("reading from memory cannot fail, and rows of any length are accepted") {
                return None;
            }
            // TABLE-R1: a row of empty cells is skipped.
            if cells.iter().all(str::is_empty) {
                continue;
            }
            let offset = |byte: u64| usize::try_from(byte).expect("the text is in memory");
            let rest = &self.text[offset(position.byte())..];
            let row = rest.trim_start_matches(['\r', '\n']);
            // The reader's position is the end of the previous row, so add the empty lines in between.
            let line_breaks = &rest[..rest.len() - row.len()];
            let skipped = line_breaks.matches('\n').count() as u64;
            // The parser accepts an unclosed quote, and then reads the rest of the file as one row.
            let is_last = offset(self.reader.position().byte()) == self.text.len();
            let spans_lines = || row.trim_end().contains('\n');
            let has_odd_quotes = || row.matches('"').count() % 2 == 1;
            let has_unclosed_quote = is_last && spans_lines() && has_odd_quotes();
            return Some(CsvRecord { line: position.line() + skipped, cells, has_unclosed_quote });
        }
    }
}
