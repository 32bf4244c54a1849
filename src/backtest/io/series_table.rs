//! Parses a recorded series from a table with a time column and a value column. It does no file I/O and no
//! detection.
//!
//! Invariant: samples are produced in row order, and their timestamps never decrease.

use quorate_analyze::series::SeriesSample;
use quorate_tables::{CsvTable, TableError};
use quorate_types::{Quantity, UnixMillis};

/// The name of the value column. Any name is accepted if there is only one column besides the time.
const VALUE_COLUMN: &str = "value";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowCounts {
    pub(crate) rows: usize,
    pub(crate) empty: usize,
    /// The number of rows whose timestamp is older than that of an earlier row. Such a row is given the
    /// newest timestamp seen so far, because samples are processed in row order.
    pub(crate) older: usize,
}

/// Parses a CSV recording, and calls `each` with every row's original timestamp text and its sample (`None`
/// if the row has no value). On error, the caller must discard the rows that it has received.
pub fn parse_csv_samples(
    bytes: &[u8],
    mut each: impl FnMut(&str, Option<SeriesSample>),
) -> Result<RowCounts, TableError> {
    let table = CsvTable::parse(bytes, &[VALUE_COLUMN], &[])?;
    let column = value_column(&table)?;
    let mut counted = RowCounts::default();
    let mut newest = UnixMillis::ZERO;
    let mut newest_line = table.header_line();
    for row in table.rows() {
        let row = row?;
        let (timestamp_text, at) = row.parse_time()?;
        // A detector needs times that never decrease, so an older row gets the newest time so far.
        if at < newest {
            counted.older += 1;
        } else {
            newest = at;
            newest_line = row.line();
        }
        let mut sample = None;
        if let Some(number) = row.normalized_number(column)? {
            let Some(value) = number.parse().ok().and_then(|value: f64| Quantity::from_f64(value).ok())
            else {
                let why = format!("{number} is outside the range -1e29 to 1e29");
                return Err(row.build_error(Some(column), why));
            };
            sample = Some(SeriesSample { at: newest, value });
        }
        counted.rows += 1;
        counted.empty += usize::from(sample.is_none());
        each(&timestamp_text, sample);
    }
    check_row_counts(counted, &table, newest_line)?;
    Ok(counted)
}

/// Rejects a table that has no samples, or whose rows are mostly out of order. `newest_line` is the line of the
/// latest timestamp.
fn check_row_counts(counted: RowCounts, table: &CsvTable<'_>, newest_line: u64) -> Result<(), TableError> {
    let line_error = |line, why| Err(TableError { line, column: None, why });
    let RowCounts { rows, empty, older } = counted;
    if rows == empty {
        let why = "there are no samples; at least one row with a value must follow the header";
        return line_error(table.header_line(), why.to_owned());
    }
    // If most rows are out of order, the file is unsorted or one timestamp is far in the future.
    if older * 2 > rows {
        let why = format!(
            "{older} of {rows} rows are older than this one but come after it; sort the file by time, \
             or correct this timestamp"
        );
        return line_error(newest_line, why);
    }
    Ok(())
}

/// Returns the index of the column to analyze: the one named [`VALUE_COLUMN`], or else the only one with values.
fn value_column(table: &CsvTable<'_>) -> Result<usize, TableError> {
    let others: Vec<usize> = table.value_columns().collect();
    match (table.column_index(VALUE_COLUMN), others.as_slice()) {
        (Some(column), _) | (None, &[column]) => Ok(column),
        (None, _) => {
            let columns = table.column_names().join(", ");
            let why = format!("the columns are {columns}; rename the column to analyze to `{VALUE_COLUMN}`");
            Err(TableError { line: table.header_line(), column: None, why })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{RowCounts, parse_csv_samples};

    #[test]
    fn an_out_of_order_row_gets_the_newest_timestamp_and_a_row_without_a_value_is_counted() {
        let file = b"timestamp,value\r\n20,1\r\n10,-2.5e1\r\n25,\r\n26,NaN\r\n30,3\r\n\r\n\n";
        let mut seen = Vec::new();
        let counted = parse_csv_samples(file, |written, sample| {
            seen.push((
                written.to_owned(),
                sample.map(|sample| (sample.at.as_millis(), sample.value.to_string())),
            ));
        });
        assert_eq!(counted, Ok(RowCounts { rows: 5, empty: 2, older: 1 }));
        let sample = |at, value: &str| Some((at, value.to_owned()));
        let expected = [
            ("20", sample(20_000, "1")),
            ("10", sample(20_000, "-25")),
            ("25", None),
            ("26", None),
            ("30", sample(30_000, "3")),
        ];
        assert_eq!(seen, expected.map(|(written, sample)| (written.to_owned(), sample)));
    }

    #[test]
    fn the_only_non_time_column_is_used_as_the_value_column() {
        let values = |file: &str| {
            let mut values = Vec::new();
            parse_csv_samples(file.as_bytes(), |_, sample| {
                values.extend(sample.map(|sample| sample.value.to_string()));
            })?;
            Ok::<_, super::TableError>(values)
        };
        assert_eq!(values("Time,\"{job=\"\"a\"\"}\"\n1700000000000,5\n"), Ok(vec!["5".to_owned()]));
        assert_eq!(values("Date,Time,load\n2024-04-13,08:00,5\n"), Ok(vec!["5".to_owned()]));
        let refused =
            values("time,cpu,memory\n1,2,3\n").expect_err("the value column is ambiguous").to_string();
        assert!(
            refused.contains("line 1: the columns are time, cpu, memory; rename the column"),
            "{refused}"
        );
    }

    #[test]
    fn an_empty_or_unsorted_recording_is_rejected() {
        let rows = [
            ("timestamp,value", "line 1: there are no samples"),
            ("timestamp,value\n1,\n", "line 1: there are no samples"),
            ("timestamp,value\n1,1e30\n", "line 2, column value: 1e30 is outside the range"),
            ("timestamp,value\n3,1\n2,1\n1,1\n", "line 2: 2 of 3 rows are older"),
            ("timestamp,value\n1,1\n99,1\n2,1\n3,1\n4,1\n", "line 3: 3 of 5 rows are older"),
        ];
        for (file, expected) in rows {
            let reported = parse_csv_samples(file.as_bytes(), |_, _| {}).expect_err(file).to_string();
            assert!(reported.starts_with(expected), "{reported}");
        }
    }
}
