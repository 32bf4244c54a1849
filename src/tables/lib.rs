//! Parses text tables (CSV and similar) as saved by spreadsheets, dashboards, programs and people. Takes
//! bytes and returns rows with their line numbers.
//!
//! This crate opens no files, and the time column is the only one with a built-in meaning. `csv` splits the
//! cells, `encoding_rs` decodes the text, and `jiff` handles the calendar. Invariant: an ambiguous cell is
//! rejected unless other cells in its column resolve the ambiguity.
//!
//! # Rules
//!
//! - **TABLE-H1** The header is the first row that names a time column and every wanted column, in any order.
//!   Failing that, it is the first row that names a time column and is followed by a row with a time. Rows
//!   above the header are a title.
//! - **TABLE-H2** Cells are separated by commas, semicolons or tabs, whichever yields a header. A `sep=` line
//!   sets the separator explicitly.
//! - **TABLE-H3** If no header is found and the caller supplied default column names, the first row is the
//!   header unless it starts with a time. The first column is then the time.
//! - **TABLE-R1** A row of empty cells is skipped. A row with more cells than the header is rejected; for
//!   example, an unquoted `1,990` is two cells.
//! - **TABLE-N1** `1,990` can mean 1990 or 1.99. The other numbers in the column determine whether the comma
//!   is a thousands separator or a decimal mark. The same applies to `1.990`. If no other number resolves it,
//!   `1.990` is 1.99 in a comma-separated file and is rejected in any other file.
//! - **TABLE-T1** The other dates in the column determine whether the day or the month comes first in
//!   `04/05/2024`.
//! - **TABLE-T2** If all times are between 36526 and 54789, they are ambiguous: they may be seconds, or
//!   spreadsheet serial dates for the years 2000 to 2050.

mod aliases;
mod number;
mod text;
mod time;

use std::{
    borrow::Cow,
    cell::{OnceCell, RefCell},
    collections::{BTreeMap, BTreeSet},
};

use csv::StringRecord;

use number::ParsedNumber;
use quorate_types::UnixMillis;
use text::CsvRecords;
use time::ParsedDate;

/// The accepted names of the time column, ignoring case, whitespace and punctuation.
const TIME_COLUMN_NAMES: [&str; 5] = ["timestamp", "time", "date", "datetime", "ts"];

/// The maximum number of title rows above the header. This is more than programs write in practice.
const MAX_TITLE_ROWS: usize = 100;
/// The length to which an error message shortens a line that is not a header.
const MAX_QUOTED_LINE_CHARACTERS: usize = 40;

/// The separators to try, most common first (TABLE-H2).
const SEPARATORS: [u8; 3] = *b",;\t";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}{}: {why}", column.as_ref().map_or_else(String::new, |name| format!(", column {name}")))]
pub struct TableError {
    /// The line number, starting at 1.
    pub line: u64,
    /// The column name, if the error is about a single cell.
    pub column: Option<String>,
    /// A description of the problem and how to fix it.
    pub why: String,
}

/// A text table whose header and separator have been detected.
#[derive(Debug)]
pub struct CsvTable<'t> {
    text: Cow<'t, str>,
    separator: u8,
    header: CsvHeader,
    /// The decimal marks that the unambiguous numbers of each column use, by column index.
    decimal_marks: RefCell<BTreeMap<usize, BTreeSet<char>>>,
    is_day_first: OnceCell<Option<bool>>,
    has_serial_dates: OnceCell<bool>,
}

/// The column names of a table and the position of its first data row.
#[derive(Debug)]
struct CsvHeader {
    line: u64,
    /// The number of rows to skip before the first data row.
    rows: usize,
    names: Vec<String>,
    time: usize,
    /// The index of the time-of-day column, if date and time are in separate columns.
    time_of_day: Option<usize>,
    is_in_file: bool,
}

impl CsvHeader {
    /// Interprets a row as a header. Returns `None` if it names no time column. `rows` is the number of rows
    /// up to and including this one.
    fn from_record(record: &text::CsvRecord, rows: usize) -> Option<Self> {
        let names = column_names(record);
        let normalized: Vec<String> = names.iter().map(|name| normalize_name(name)).collect();
        let index = |name: &str| normalized.iter().position(|column| column == name);
        let first_time_column =
            normalized.iter().position(|name| TIME_COLUMN_NAMES.contains(&name.as_str()))?;
        // If a table has both `date` and `time`, and no other time column precedes them, they form one
        // timestamp.
        let (time, time_of_day) = match (index("date"), index("time")) {
            (Some(date), Some(time_of_day)) if first_time_column == date.min(time_of_day) => {
                (date, Some(time_of_day))
            }
            _ => (first_time_column, None),
        };
        Some(Self { line: record.line, rows, names, time, time_of_day, is_in_file: true })
    }

    fn column_index(&self, name: &str) -> Option<usize> {
        let exact = self.names.iter().position(|column| column.eq_ignore_ascii_case(name));
        exact.or_else(|| self.names.iter().position(|column| normalize_name(column) == normalize_name(name)))
    }

    /// Returns the timestamp text of a row, joining the date and time columns if they are separate.
    fn time_text<'r>(&self, cells: &'r StringRecord) -> Cow<'r, str> {
        let time = cells.get(self.time).unwrap_or_default();
        match self.time_of_day.and_then(|column| cells.get(column)) {
            Some(clock) if time::is_time_of_day(clock) => format!("{time} {clock}").into(),
            Some(_) | None => time.into(),
        }
    }
}

impl<'t> CsvTable<'t> {
    /// Finds the header that contains the `wanted` columns. `unnamed` gives the column names for a table
    /// without a header. If it is empty, a header is required.
    ///
    /// # Errors
    /// Returns [`TableError`] if the bytes are not a table, or if a required header is missing.
    pub fn parse(bytes: &'t [u8], wanted: &[&str], unnamed: &[&str]) -> Result<Self, TableError> {
        let (text, declared_separator) = text::decode(bytes)?;
        let separators = declared_separator.as_ref().map_or(SEPARATORS.as_slice(), std::slice::from_ref);
        // Rows of titles may precede the header, so search for it: first by the wanted names, and then by a
        // time in the row below.
        let found = find_header_with_columns(&text, separators, wanted)
            .or_else(|| find_header_above_time(&text, separators));
        let (separator, header) = match found {
            Some(found) => found,
            None => fallback_header(&text, declared_separator, unnamed)?,
        };
        Ok(Self {
            text,
            separator,
            header,
            decimal_marks: RefCell::default(),
            is_day_first: OnceCell::new(),
            has_serial_dates: OnceCell::new(),
        })
    }

    #[must_use]
    pub const fn has_header(&self) -> bool {
        self.header.is_in_file
    }

    #[must_use]
    pub const fn header_line(&self) -> u64 {
        self.header.line
    }

    #[must_use]
    pub fn column_names(&self) -> &[String] {
        &self.header.names
    }

    /// Returns the index of the column with this name, ignoring case, whitespace and punctuation.
    #[must_use]
    pub fn column_index(&self, name: &str) -> Option<usize> {
        self.header.column_index(name)
    }

    /// Returns the indexes of all named columns other than the date and time columns.
    pub fn value_columns(&self) -> impl Iterator<Item = usize> {
        let CsvHeader { names, time, time_of_day, .. } = &self.header;
        let is_other = |column: &usize| *column != *time && Some(*column) != *time_of_day;
        (0..names.len()).filter(is_other).filter(|column| !names[*column].is_empty())
    }

    /// Returns the data rows below the header.
    pub fn rows(&self) -> impl Iterator<Item = Result<CsvRow<'_>, TableError>> {
        self.records().map(|text::CsvRecord { line, cells, has_unclosed_quote }| {
            let row = CsvRow { table: self, line, cells };
            if has_unclosed_quote {
                return Err(row.build_error(None, "a quoted cell starts here but has no closing quote"));
            }
            let most = self.header.names.len();
            if row.cells.iter().skip(most).any(|cell| !cell.is_empty()) {
                // TABLE-R1: an unquoted `1,990` is two cells, so extra cells must not be ignored.
                let why = format!(
                    "the row has {} cells, but the header has {most}: {}; write numbers without commas \
                         between their digits, and quote text that contains commas",
                    row.cells.len(),
                    self.header.names.join(", ")
                );
                return Err(row.build_error(None, why));
            }
            Ok(row)
        })
    }

    fn records(&self) -> impl Iterator<Item = text::CsvRecord> {
        CsvRecords::new(&self.text, self.separator).skip(self.header.rows)
    }

    /// Returns the decimal mark that the other numbers of `column` show, to resolve an ambiguous number such
    /// as `1,990`, whose only separator is `mark` (TABLE-N1). Returns `None` if the column does not settle
    /// it.
    fn decimal_mark(&self, column: usize, mark: char) -> Option<char> {
        let mut cache = self.decimal_marks.borrow_mut();
        let marks = cache.entry(column).or_insert_with(|| {
            let mark_in_row =
                |record: text::CsvRecord| number::parse(record.cells.get(column)?)?.decimal_mark();
            self.records().filter_map(mark_in_row).collect()
        });
        match marks.len() {
            // No other number resolves it. Only a point in a comma-separated file is a safe guess.
            0 => (self.separator == b',' && mark == '.').then_some(mark),
            1 => marks.first().copied(),
            _ => None, // The column uses both marks.
        }
    }

    /// Returns whether dates put the day before the month, or `None` if no date shows the order or the dates
    /// conflict (TABLE-T1).
    fn is_day_first(&self) -> Option<bool> {
        *self.is_day_first.get_or_init(|| {
            let is_day_first_in =
                |record: text::CsvRecord| match time::parse_date(&self.header.time_text(&record.cells))? {
                    ParsedDate::DayFirst(_) => Some(true),
                    ParsedDate::MonthFirst(_) => Some(false),
                    ParsedDate::Unambiguous(_) | ParsedDate::Ambiguous { .. } => None,
                };
            let orders: BTreeSet<bool> = self.records().filter_map(is_day_first_in).collect();
            if orders.len() == 1 { orders.first().copied() } else { None }
        })
    }

    /// Returns whether all times could be spreadsheet serial dates (TABLE-T2).
    fn has_serial_dates(&self) -> bool {
        *self.has_serial_dates.get_or_init(|| {
            self.records().all(|record| {
                match number::parse(record.cells.get(self.header.time).unwrap_or_default()) {
                    Some(
                        ParsedNumber::Unambiguous { digits, .. }
                        | ParsedNumber::Ambiguous { whole: digits, .. },
                    ) => time::is_serial_date(&digits),
                    None => false,
                }
            })
        })
    }
}

/// Normalizes a column name such as `_time`, `Date/Time` or `date_time` by lowercasing it and removing
/// punctuation.
fn normalize_name(name: &str) -> String {
    name.chars().filter(|c| c.is_alphanumeric()).map(|c| c.to_ascii_lowercase()).collect()
}

/// Returns the column names in a header row, without the trailing empty cells that spreadsheets may write.
fn column_names(record: &text::CsvRecord) -> Vec<String> {
    let mut names: Vec<String> = record.cells.iter().map(str::to_owned).collect();
    while names.last().is_some_and(String::is_empty) {
        names.pop();
    }
    names
}

/// Finds the first row that names a time column and every `wanted` column (TABLE-H1). Tries each of the `separators`
/// in turn, and returns the one that works with the header.
fn find_header_with_columns(text: &str, separators: &[u8], wanted: &[&str]) -> Option<(u8, CsvHeader)> {
    if wanted.is_empty() {
        // With nothing to look for, even a title that mentions a time column would pass as the header.
        return None;
    }
    let has_wanted_columns =
        |header: &CsvHeader| wanted.iter().all(|name| header.column_index(name).is_some());
    separators.iter().find_map(|&separator| {
        let header = header_candidates(text, separator).find(has_wanted_columns)?;
        Some((separator, header))
    })
}

/// Returns each row near the top that names a time column, interpreted as a header. A title may precede the header.
fn header_candidates(text: &str, separator: u8) -> impl Iterator<Item = CsvHeader> {
    let rows = CsvRecords::new(text, separator).take(MAX_TITLE_ROWS);
    rows.enumerate().filter_map(|(index, record)| CsvHeader::from_record(&record, index + 1))
}

/// Finds the first row that names a time column, and has a time below it in that column (TABLE-H1). Tries each of
/// the `separators` in turn, and returns the one that works with the header.
fn find_header_above_time(text: &str, separators: &[u8]) -> Option<(u8, CsvHeader)> {
    separators.iter().find_map(|&separator| {
        let top_rows = Vec::from_iter(CsvRecords::new(text, separator).take(MAX_TITLE_ROWS + 1));
        let is_above_time = |header: &CsvHeader| {
            let first_data_row = top_rows.get(header.rows);
            first_data_row.is_some_and(|row| time::is_time(&header.time_text(&row.cells)))
        };
        let header = header_candidates(text, separator).find(is_above_time)?;
        Some((separator, header))
    })
}

/// Uses the first row as the header, or the default column names if that row holds data (TABLE-H3). `unnamed`
/// has those default names. If it is empty, the missing header is an error.
fn fallback_header(
    text: &str,
    separator: Option<u8>,
    unnamed: &[&str],
) -> Result<(u8, CsvHeader), TableError> {
    let error = |line, why| TableError { line, column: None, why };
    let first_line = text.lines().find(|line| !line.trim().is_empty()).unwrap_or_default();
    let separator = separator.unwrap_or_else(|| {
        // Searching backwards prefers tabs and semicolons, because a comma may be part of a number.
        let is_in_first_line = |separator: &&u8| first_line.as_bytes().contains(separator);
        SEPARATORS.iter().rev().find(is_in_first_line).copied().unwrap_or(b',')
    });
    let Some(first) = CsvRecords::new(text, separator).next() else {
        return Err(error(1, "there are no rows".to_owned()));
    };
    if unnamed.is_empty() {
        let found: String = first_line.chars().take(MAX_QUOTED_LINE_CHARACTERS).collect();
        let why = format!(
            "no header row found: add `timestamp,value` above the first sample, or rename the columns \
             to match; this line is {found:?}"
        );
        return Err(error(first.line, why));
    }
    // A first row that starts with a time holds data, so the file has no header.
    let is_in_file = !time::is_time(first.cells.get(0).unwrap_or_default());
    let names = if is_in_file {
        column_names(&first)
    } else {
        unnamed.iter().map(|name| (*name).to_owned()).collect()
    };
    let header_rows = usize::from(is_in_file);
    Ok((
        separator,
        CsvHeader { line: first.line, rows: header_rows, names, time: 0, time_of_day: None, is_in_file },
    ))
}

#[derive(Debug)]
pub struct CsvRow<'t> {
    table: &'t CsvTable<'t>,
    line: u64,
    cells: StringRecord,
}

impl CsvRow<'_> {
    /// Returns the line number of the row, starting at 1.
    #[must_use]
    pub const fn line(&self) -> u64 {
        self.line
    }

    /// Builds an error about this row, or about its cell in `column`.
    pub fn build_error(&self, column: Option<usize>, why: impl Into<String>) -> TableError {
        let column = column.and_then(|column| self.table.header.names.get(column).cloned());
        TableError { line: self.line, column, why: why.into() }
    }

    /// Returns the trimmed cell in `column`, or `None` if the row is too short.
    #[must_use]
    pub fn cell(&self, column: usize) -> Option<&str> {
        self.cells.get(column)
    }

    /// Returns the number in `column` in a form that [`str::parse`] accepts: no digit grouping, and a point
    /// as the decimal mark. Returns `None` if the cell has no value.
    ///
    /// # Errors
    /// Returns [`TableError`] if the cell is missing, is not a number, or is ambiguous.
    pub fn normalized_number(&self, column: usize) -> Result<Option<String>, TableError> {
        let Some(text) = self.cell(column) else {
            let why = format!(
                "the row has only {} cell(s), so this column is missing; is a comma missing?",
                self.cells.len()
            );
            return Err(self.build_error(Some(column), why));
        };
        if number::is_missing(text) {
            return Ok(None);
        }
        let number = number::parse(text).ok_or_else(|| {
            let why = format!(
                "{:?} is not a number, such as 12.5 or -3e-4; leave the cell empty if there is no value",
                truncate_for_error(text)
            );
            self.build_error(Some(column), why)
        })?;
        self.resolve_number(column, text, number).map(Some)
    }

    /// Returns the digits of `number`, which was parsed from `text`. An ambiguous one, such as `1,990`, is a
    /// fraction if its mark is the decimal mark of its column, and otherwise a whole number.
    fn resolve_number(&self, column: usize, text: &str, number: ParsedNumber) -> Result<String, TableError> {
        match number {
            ParsedNumber::Unambiguous { digits, .. } => Ok(digits),
            ParsedNumber::Ambiguous { mark, whole, fraction } => {
                match self.table.decimal_mark(column, mark) {
                    Some(decimal) if decimal == mark => Ok(fraction),
                    Some(_) => Ok(whole),
                    // Suggest four digits after the mark, which can only be read as a fraction.
                    None => Err(self.build_error(
                        Some(column),
                        format!(
                            "{text:?} is ambiguous: it could mean {whole} or {fraction}; write {whole} \
                                 for the integer or {fraction}0 for the fraction"
                        ),
                    )),
                }
            }
        }
    }

    /// Returns the row's time, both as written and parsed. A time without a zone is in UTC.
    ///
    /// # Errors
    /// Returns [`TableError`] if the time is missing, invalid or ambiguous.
    pub fn parse_time(&self) -> Result<(Cow<'_, str>, UnixMillis), TableError> {
        let CsvTable { header, .. } = self.table;
        let written = header.time_text(&self.cells);
        let refuse = |why: String| self.build_error(Some(header.time), why);
        // A number is a Unix timestamp, and anything else must be a date.
        let at = if let Some(number) = number::parse(&written) {
            let digits = self.resolve_number(header.time, &written, number)?;
            if time::is_serial_date(&digits) && self.table.has_serial_dates() {
                return Err(refuse(format!(
                    "{written:?} is ambiguous: it could be a spreadsheet's serial date or a number of \
                         seconds; write dates, such as 2026-12-01 14:30:00"
                )));
            }
            time::parse_unix_timestamp(&digits)
        } else {
            match time::parse_date(&written) {
                Some(ParsedDate::Unambiguous(at) | ParsedDate::DayFirst(at) | ParsedDate::MonthFirst(at)) => {
                    Some(at)
                }
                Some(ParsedDate::Ambiguous { day_first, month_first }) => match self.table.is_day_first() {
                    Some(true) => Some(day_first.at),
                    Some(false) => Some(month_first.at),
                    None => {
                        let one = day_first.date;
                        let other = month_first.date;
                        return Err(refuse(format!(
                            "{written:?} is ambiguous: it could mean {one} or {other}; write the year \
                                 first (YYYY-MM-DD)"
                        )));
                    }
                },
                None => None,
            }
        };
        let at = at.ok_or_else(|| {
            refuse(format!(
                "{:?} is not a time; write a date such as 2026-12-01 14:30:00, optionally with a UTC \
                 offset, or the seconds or milliseconds since 1970",
                truncate_for_error(&written)
            ))
        })?;
        Ok((written, at))
    }
}

/// Truncates invalid input to 40 characters for an error message.
fn truncate_for_error(text: &str) -> String {
    text.chars().take(40).collect()
}

#[cfg(test)]
mod tests;
