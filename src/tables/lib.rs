//! Tables of text as spreadsheets, dashboards, programs and people save them: bytes in, rows with their lines out.
//!
//! It opens no file and knows no column but the time. Crates do what they can: `csv` splits, `encoding_rs` decodes, `jiff`
//! knows the calendar. Invariant: a cell with two meanings is refused, unless its column shows which one holds.
//!
//! # Rules
//!
//! - **TABLE-H1** The header is the first row that names a time and every wanted column, in any order; otherwise the first that
//!   names a time above a row that has one. What stands above it is a title.
//! - **TABLE-H2** Commas, semicolons or tabs separate cells: those with which there is a header. A line `sep=` says it.
//! - **TABLE-H3** Where the caller has names for columns without any, and no header is found, the first row is one unless it
//!   begins with a time; the first column is the time.
//! - **TABLE-R1** A row of empty cells does not count. One with more cells than the header is refused: `1,990` is two.
//! - **TABLE-N1** `1,990` is a thousand or almost two. Other numbers of its column show whether a comma groups digits or begins the
//!   fraction. The same goes for `1.990`, which without such numbers is almost two between commas and refused elsewhere.
//! - **TABLE-T1** In `04/05/2024` the day is first, or the month, if other dates of the column have it there.
//! - **TABLE-T2** Times that all lie between 36526 and 54789 may be a spreadsheet's days (of 2000 to 2050) as well as seconds.

mod number;
mod text;
mod time;

use std::{
    borrow::Cow,
    cell::{OnceCell, RefCell},
    collections::{BTreeMap, BTreeSet},
};

use csv::StringRecord;

use number::Number;
use quorate_types::UnixMillis;
use text::Records;
use time::Date;

/// What a column of times may be called, but for case, blanks and punctuation.
const TIMES: [&str; 5] = ["timestamp", "time", "date", "datetime", "ts"];

/// How many rows a title may have: more than programs write above their tables.
const MAX_TITLE_ROWS: usize = 100;

/// The separators that are tried, the one of most files first (TABLE-H2).
const SEPARATORS: [u8; 3] = [b',', b';', b'\t'];

/// What is wrong, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}{}: {why}", column.as_ref().map_or_else(String::new, |name| format!(", column {name}")))]
pub struct TableError {
    /// The line, from 1.
    pub line: u64,
    /// The column's name, where it is about a cell.
    pub column: Option<String>,
    /// What is wrong, and what to write instead.
    pub why: String,
}

/// A table whose header was found.
#[derive(Debug)]
pub struct Table<'t> {
    text: Cow<'t, str>,
    separator: u8,
    header: Header,
    /// The marks that begin fractions in a column, as far as its numbers show it.
    decimal_marks: RefCell<BTreeMap<usize, BTreeSet<char>>>,
    is_day_first: OnceCell<Option<bool>>,
    has_day_numbers: OnceCell<bool>,
}

/// The columns, and where the rows begin.
#[derive(Debug)]
struct Header {
    line: u64,
    /// How many rows come before those that count.
    rows: usize,
    names: Vec<String>,
    time: usize,
    /// The time of day, where the date has a column of its own.
    clock: Option<usize>,
    is_written: bool,
}

impl Header {
    /// What a row is as a header, if it names a time.
    fn of(record: &text::Record, rows: usize) -> Option<Self> {
        let names = names(record);
        let plain: Vec<String> = names.iter().map(|name| plain(name)).collect();
        let place = |name: &str| plain.iter().position(|column| column == name);
        let first = plain.iter().position(|name| TIMES.contains(&name.as_str()))?;
        let (time, clock) = match (place("date"), place("time")) {
            (Some(date), Some(clock)) if first == date.min(clock) => (date, Some(clock)),
            _ => (first, None),
        };
        Some(Self { line: record.line, rows, names, time, clock, is_written: true })
    }

    fn column(&self, name: &str) -> Option<usize> {
        let exact = self.names.iter().position(|column| column.eq_ignore_ascii_case(name));
        exact.or_else(|| self.names.iter().position(|column| plain(column) == plain(name)))
    }

    /// The time as it is written.
    fn time_of<'r>(&self, cells: &'r StringRecord) -> Cow<'r, str> {
        let time = cells.get(self.time).unwrap_or_default();
        match self.clock.and_then(|column| cells.get(column)) {
            Some(clock) if time::is_clock(clock) => format!("{time} {clock}").into(),
            Some(_) | None => time.into(),
        }
    }
}

impl<'t> Table<'t> {
    /// Finds the header that has the wanted columns. Without `unnamed`, the names of columns that have none, there must be one.
    ///
    /// # Errors
    /// [`TableError`] where the bytes are no table, or no row names the columns.
    pub fn parse(bytes: &'t [u8], wanted: &[&str], unnamed: &[&str]) -> Result<Self, TableError> {
        let (text, named) = text::decode(bytes)?;
        let separators = named.as_ref().map_or(SEPARATORS.as_slice(), std::slice::from_ref);
        let found = header_with(&text, separators, wanted).or_else(|| header_above_time(&text, separators));
        let (separator, header) = match found {
            Some(found) => found,
            None => first_row(&text, named, unnamed)?,
        };
        Ok(Self {
            text,
            separator,
            header,
            decimal_marks: RefCell::default(),
            is_day_first: OnceCell::new(),
            has_day_numbers: OnceCell::new(),
        })
    }

    /// Whether a row of the table names its columns.
    #[must_use]
    pub const fn is_named(&self) -> bool {
        self.header.is_written
    }

    /// The line of the header.
    #[must_use]
    pub const fn header_line(&self) -> u64 {
        self.header.line
    }

    /// The names of all columns, in their order.
    #[must_use]
    pub fn names(&self) -> &[String] {
        &self.header.names
    }

    /// Where the column with this name stands, but for case, blanks and punctuation.
    #[must_use]
    pub fn column(&self, name: &str) -> Option<usize> {
        self.header.column(name)
    }

    /// The columns that have a name and no part of the time.
    pub fn others(&self) -> impl Iterator<Item = usize> {
        let Header { names, time, clock, .. } = &self.header;
        let is_other = |column: &usize| *column != *time && Some(*column) != *clock;
        (0..names.len()).filter(is_other).filter(|column| !names[*column].is_empty())
    }

    /// The rows below the header.
    pub fn rows(&self) -> impl Iterator<Item = Result<Row<'_>, TableError>> {
        self.records().map(|text::Record { line, cells, is_open }| {
            let row = Row { table: self, line, cells };
            if is_open {
                return Err(row.refuse(None, "a cell begins with a quote here, and no quote ends it"));
            }
            let most = self.header.names.len();
            if row.cells.iter().skip(most).any(|cell| !cell.is_empty()) {
                // TABLE-R1
                let why = format!(
                    "{} cells, and the header has {most}: {}; write a number without commas between its digits, and text that \
                     has commas in quotes",
                    row.cells.len(),
                    self.header.names.join(", ")
                );
                return Err(row.refuse(None, why));
            }
            Ok(row)
        })
    }

    fn records(&self) -> impl Iterator<Item = text::Record> {
        Records::of(&self.text, self.separator).skip(self.header.rows)
    }

    /// Which mark begins the fraction of a number that has only this one (TABLE-N1).
    fn decimal_mark(&self, column: usize, mark: char) -> Option<char> {
        let mut known = self.decimal_marks.borrow_mut();
        let marks = known.entry(column).or_insert_with(|| {
            let shown = |record: text::Record| number::read(record.cells.get(column)?)?.decimal_mark();
            self.records().filter_map(shown).collect()
        });
        match marks.len() {
            0 => (self.separator == b',' && mark == '.').then_some(mark),
            1 => marks.first().copied(),
            _ => None,
        }
    }

    /// Whether dates have the day before the month, if one shows it and none the contrary (TABLE-T1).
    fn is_day_first(&self) -> Option<bool> {
        *self.is_day_first.get_or_init(|| {
            let shown = |record: text::Record| match time::read_date(&self.header.time_of(&record.cells))? {
                Date::DayFirst(_) => Some(true),
                Date::MonthFirst(_) => Some(false),
                Date::Sure(_) | Date::Either { .. } => None,
            };
            let shown: BTreeSet<bool> = self.records().filter_map(shown).collect();
            if shown.len() == 1 { shown.first().copied() } else { None }
        })
    }

    /// Whether all times may be the days of a spreadsheet (TABLE-T2).
    fn has_day_numbers(&self) -> bool {
        *self.has_day_numbers.get_or_init(|| {
            self.records().all(|record| {
                match number::read(record.cells.get(self.header.time).unwrap_or_default()) {
                    Some(Number::Sure { digits, .. } | Number::Either { whole: digits, .. }) => {
                        time::is_day_number(&digits)
                    }
                    None => false,
                }
            })
        })
    }
}

/// A name without what differs between programs: `_time`, `Date/Time`, `date_time`.
fn plain(name: &str) -> String {
    name.chars().filter(|c| c.is_alphanumeric()).map(|c| c.to_ascii_lowercase()).collect()
}

/// The cells of a header. Spreadsheets may write empty ones behind them.
fn names(record: &text::Record) -> Vec<String> {
    let mut names: Vec<String> = record.cells.iter().map(str::to_owned).collect();
    while names.last().is_some_and(String::is_empty) {
        names.pop();
    }
    names
}

/// TABLE-H1, with every wanted column.
fn header_with(text: &str, separators: &[u8], wanted: &[&str]) -> Option<(u8, Header)> {
    if wanted.is_empty() {
        return None;
    }
    separators.iter().find_map(|separator| {
        let rows = Records::of(text, *separator).take(MAX_TITLE_ROWS).zip(1..);
        rows.filter_map(|(record, rows)| Header::of(&record, rows))
            .find(|header| wanted.iter().all(|name| header.column(name).is_some()))
            .map(|header| (*separator, header))
    })
}

/// TABLE-H1, above a row with a time.
fn header_above_time(text: &str, separators: &[u8]) -> Option<(u8, Header)> {
    separators.iter().find_map(|separator| {
        let below = Records::of(text, *separator).skip(1);
        let rows = Records::of(text, *separator).take(MAX_TITLE_ROWS).zip(1..);
        rows.zip(below)
            .filter_map(|((record, rows), below)| Some((Header::of(&record, rows)?, below)))
            .find(|(header, below)| time::is_time(&header.time_of(&below.cells)))
            .map(|(header, _)| (*separator, header))
    })
}

/// The first row as a header, or the names that columns have without one (TABLE-H3).
fn first_row(text: &str, separator: Option<u8>, unnamed: &[&str]) -> Result<(u8, Header), TableError> {
    let error = |line, why| TableError { line, column: None, why };
    let first_line = text.lines().find(|line| !line.trim().is_empty()).unwrap_or_default();
    let separator = separator.unwrap_or_else(|| {
        let stands = |separator: &&u8| first_line.as_bytes().contains(separator);
        SEPARATORS.iter().rev().find(stands).copied().unwrap_or(b',')
    });
    let Some(first) = Records::of(text, separator).next() else {
        return Err(error(1, "there are no rows".to_owned()));
    };
    if unnamed.is_empty() {
        let found: String = first_line.chars().take(40).collect();
        let why = format!(
            "no row names the columns: write `timestamp,value` above the first sample, or call the columns so; this line \
             is {found:?}"
        );
        return Err(error(first.line, why));
    }
    let is_written = !time::is_time(first.cells.get(0).unwrap_or_default());
    let names =
        if is_written { names(&first) } else { unnamed.iter().map(|name| (*name).to_owned()).collect() };
    let rows = usize::from(is_written);
    Ok((separator, Header { line: first.line, rows, names, time: 0, clock: None, is_written }))
}

/// A row below the header.
#[derive(Debug)]
pub struct Row<'t> {
    table: &'t Table<'t>,
    line: u64,
    cells: StringRecord,
}

impl Row<'_> {
    /// Its line, from 1.
    #[must_use]
    pub const fn line(&self) -> u64 {
        self.line
    }

    /// What is wrong with it, or with the cell in this column.
    pub fn refuse(&self, column: Option<usize>, why: impl Into<String>) -> TableError {
        let column = column.and_then(|column| self.table.header.names.get(column).cloned());
        TableError { line: self.line, column, why: why.into() }
    }

    /// A cell without the blanks around it; `None` where the row ends before it.
    #[must_use]
    pub fn cell(&self, column: usize) -> Option<&str> {
        self.cells.get(column)
    }

    /// A number in digits with a point before its fraction, as [`str::parse`] takes it; `None` where there is none.
    ///
    /// # Errors
    /// [`TableError`] where the cell is missing, no number, or has two meanings.
    pub fn number(&self, column: usize) -> Result<Option<String>, TableError> {
        let Some(text) = self.cell(column) else {
            let why =
                format!("the row ends before it, after {} cell(s); is a comma missing?", self.cells.len());
            return Err(self.refuse(Some(column), why));
        };
        if number::is_missing(text) {
            return Ok(None);
        }
        let number = number::read(text).ok_or_else(|| {
            let why = format!(
                "{:?} is not a number, such as 12.5 or -3e-4; leave it empty where there is none",
                shown(text)
            );
            self.refuse(Some(column), why)
        })?;
        self.settle(column, text, number).map(Some)
    }

    /// Of the two meanings that a number may have, the one that its column shows.
    fn settle(&self, column: usize, text: &str, number: Number) -> Result<String, TableError> {
        match number {
            Number::Sure { digits, .. } => Ok(digits),
            Number::Either { mark, whole, fraction } => match self.table.decimal_mark(column, mark) {
                Some(decimal) if decimal == mark => Ok(fraction),
                Some(_) => Ok(whole),
                // Four digits behind a mark can only be a fraction.
                None => Err(self.refuse(
                    Some(column),
                    format!("{text:?} may be {whole} or {fraction}; write {whole}, or {fraction}0 with four digits"),
                )),
            },
        }
    }

    /// The time as it is written, and what it says. Without a zone it is in UTC.
    ///
    /// # Errors
    /// [`TableError`] where there is none, or it has two meanings.
    pub fn time(&self) -> Result<(Cow<'_, str>, UnixMillis), TableError> {
        let Table { header, .. } = self.table;
        let written = header.time_of(&self.cells);
        let refuse = |why: String| self.refuse(Some(header.time), why);
        let at = if let Some(number) = number::read(&written) {
            let digits = self.settle(header.time, &written, number)?;
            if time::is_day_number(&digits) && self.table.has_day_numbers() {
                return Err(refuse(format!(
                    "{written:?} may be a spreadsheet's number of a day, or seconds; write dates, such as 2026-12-01 14:30:00"
                )));
            }
            time::since_1970(&digits)
        } else {
            match time::read_date(&written) {
                Some(Date::Sure(at) | Date::DayFirst(at) | Date::MonthFirst(at)) => Some(at),
                Some(Date::Either { day_first, month_first }) => match self.table.is_day_first() {
                    Some(true) => Some(day_first.at),
                    Some(false) => Some(month_first.at),
                    None => {
                        let (one, other) = (day_first.date, month_first.date);
                        return Err(refuse(format!(
                            "{written:?} may be {one} or {other}; write the year first, as here"
                        )));
                    }
                },
                None => None,
            }
        };
        let at = at.ok_or_else(|| {
            refuse(format!(
                "{:?} is not a time; write a date, such as 2026-12-01 14:30:00, with an offset from UTC if you like, or the \
                 seconds or milliseconds since 1970",
                shown(&written)
            ))
        })?;
        Ok((written, at))
    }
}

/// What is shown of a wrong text: enough to find it.
fn shown(text: &str) -> String {
    text.chars().take(40).collect()
}

#[cfg(test)]
mod tests;
