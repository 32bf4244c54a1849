//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use std::borrow::Cow;

use quorate_types::UnixMillis;

use crate::{CsvRow, CsvTable, TableError};

quorate_types::aliases! {
    impl CsvRow<'_>: fn number(&self, column: usize) -> Result<Option<String>, TableError> = normalized_number;
    impl CsvRow<'_>: fn time(&self) -> Result<(Cow<'_, str>, UnixMillis), TableError> = parse_time;
    impl CsvRow<'_>: fn refuse(&self, column: Option<usize>, why: impl Into<String>) -> TableError = build_error;
    impl['t] CsvTable<'t>: fn column(&self, name: &str) -> Option<usize> = column_index;
    impl['t] CsvTable<'t>: const fn is_named(&self) -> bool = has_header;
    impl['t] CsvTable<'t>: fn names(&self) -> &[String] = column_names;
    impl['t] CsvTable<'t>: fn others(&self) -> impl Iterator<Item = usize> = value_columns;
}
