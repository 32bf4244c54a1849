//! Parses a table of job arrivals into jobs with arrival times and durations.
//!
//! This module opens no files. Times must not decrease. A row is one job, or the number of jobs in its
//! `count` column, spread evenly until the next row. Without a header, the columns are the time and the
//! count. Invariant: jobs are sorted by time, and the first row is at time zero.

use quorate_tables::{CsvRow as Cells, CsvTable, TableError};
use quorate_types::UnixMillis;

/// The maximum number of jobs in one file. At 16 bytes each, they take 80 MB.
pub const MAX_JOBS: usize = 5_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkloadJob {
    /// The job's arrival time, in milliseconds after the time of the first row in the arrivals file.
    pub at_ms: u64,
    /// The processing time in milliseconds, at least 1.
    pub work_ms: u64,
}

/// The formula for a job's duration: a fixed part, plus parts that are proportional to numeric columns of the
/// job's row in the arrivals file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobDurationModel {
    /// The fixed part of the duration, in microseconds.
    pub base_us: u64,
    /// The proportional parts: a column name and the microseconds per unit of that column.
    pub per: Vec<(String, u64)>,
}

/// The start of the year 2000. Smaller times are offsets, and not dates.
const EARLIEST_DATE: UnixMillis = UnixMillis::new(946_684_800_000);
const TIME_COLUMN: &str = "timestamp";
const COUNT_COLUMN: &str = "count";

/// Parses the contents of an arrivals file into jobs.
pub fn parse(bytes: &[u8], work: &JobDurationModel) -> Result<Vec<WorkloadJob>, TableError> {
    parse_with_date(bytes, work).map(|(jobs, _)| jobs)
}

/// Parses a CSV file of job arrivals. Returns the jobs, with times relative to the first row, and that row's
/// date. The date is `None` if the file's times only count from an arbitrary start.
pub fn parse_with_date(
    bytes: &[u8],
    work: &JobDurationModel,
) -> Result<(Vec<WorkloadJob>, Option<UnixMillis>), TableError> {
    let duration_columns: Vec<&str> = work.per.iter().map(|(name, _)| name.as_str()).collect();
    let table = CsvTable::parse(bytes, &duration_columns, &[TIME_COLUMN, COUNT_COLUMN])?;
    let columns = ArrivalColumns::from_table(&table, work)?;
    let line_error = |line, why| TableError { line, column: None, why };
    let mut rows: Vec<ArrivalRow> = Vec::new();
    for row in table.rows() {
        let cells = row?;
        let row = columns.parse_row(&cells, work)?;
        if rows.last().is_some_and(|earlier| row.at_ms < earlier.at_ms) {
            return Err(
                cells.build_error(None, "this row is older than the one above it; sort the file by time")
            );
        }
        rows.push(row);
        if rows.len() > MAX_JOBS {
            return Err(cells.build_error(None, format!("there are more than {MAX_JOBS} rows")));
        }
    }
    if rows.is_empty() {
        return Err(line_error(table.header_line(), "there are no rows below the header".to_owned()));
    }
    let first_time = UnixMillis::new(rows[0].at_ms);
    let date = (first_time >= EARLIEST_DATE).then_some(first_time);
    let Some(jobs) = expand_rows(&rows) else {
        let why = format!("the rows must add up to between 1 and {MAX_JOBS} jobs");
        return Err(line_error(table.header_line(), why));
    };
    Ok((jobs, date))
}

struct ArrivalColumns {
    /// The index of the column with each row's number of jobs, if there is one.
    count: Option<usize>,
    durations: Vec<DurationColumn>,
}

/// A column whose value adds to the duration of a row's jobs.
struct DurationColumn {
    index: usize,
    /// The microseconds of work that each unit in the column adds.
    us_per_unit: u64,
}

struct ArrivalRow {
    at_ms: u64,
    count: u64,
    work_ms: u64,
}

impl ArrivalColumns {
    /// Finds the count column, and the columns that the duration model `work` names. Fails if one of the
    /// latter is missing, or if the table's only value column would be unused.
    fn from_table(table: &CsvTable<'_>, work: &JobDurationModel) -> Result<Self, TableError> {
        let header_error = |why| TableError { line: table.header_line(), column: None, why };
        let mut durations = Vec::new();
        for (name, us_per_unit) in &work.per {
            let index = find_duration_column(table, name)?;
            durations.push(DurationColumn { index, us_per_unit: *us_per_unit });
        }
        let count = table.column_index(COUNT_COLUMN);
        let uses_no_column = durations.is_empty() && count.is_none();
        let value_columns: Vec<usize> = table.value_columns().collect();
        if uses_no_column && let [only_column] = value_columns[..] {
            // This column most likely holds the counts. Ignoring it would make each row one job.
            let name = &table.column_names()[only_column];
            return Err(header_error(format!(
                "the column {name} is not used; rename it to `count` if it holds the number of jobs \
                 per row"
            )));
        }
        Ok(Self { count, durations })
    }

    /// Parses a row's time and count, and computes the duration of its jobs, which is at least 1 ms.
    fn parse_row(&self, cells: &Cells<'_>, work: &JobDurationModel) -> Result<ArrivalRow, TableError> {
        let mut work_us = u128::from(work.base_us);
        for column in &self.durations {
            let units = parse_integer(cells, column.index)?;
            work_us += u128::from(units) * u128::from(column.us_per_unit);
        }
        let Ok(work_ms) = u64::try_from((work_us / 1000).max(1)) else {
            return Err(cells.build_error(None, "the job's duration is too large to represent"));
        };
        // A file without a header may omit the count column.
        let count = match self.count {
            Some(column) if cells.cell(column).is_some() => parse_integer(cells, column)?,
            Some(_) | None => 1,
        };
        let (_as_written, at) = cells.parse_time()?;
        Ok(ArrivalRow { at_ms: at.as_millis(), count, work_ms })
    }
}

/// Parses a cell as an integer. Accepts a fractional part that is all zeros, as in `3.0`, and an exponent, as in
/// `1.2E+01`, because some programs write integers that way.
fn parse_integer(cells: &Cells<'_>, column: usize) -> Result<u64, TableError> {
    let number = cells.normalized_number(column)?.unwrap_or_default();
    let read = parse_whole_number(&number);
    read.ok_or_else(|| {
        let text = cells.cell(column).unwrap_or_default();
        cells.build_error(Some(column), format!("{text:?} is not a whole number of at most 18 digits"))
    })
}

fn parse_whole_number(text: &str) -> Option<u64> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let fraction = fraction.trim_end_matches('0');
    let zeros = exponent.parse::<u32>().ok()?.checked_sub(u32::try_from(fraction.len()).ok()?)?;
    let number = format!("{whole}{fraction}").parse::<u64>().ok()?.checked_mul(10_u64.checked_pow(zeros)?)?;
    (number < 10_u64.pow(18)).then_some(number)
}

/// Returns the index of a column that the duration model names.
fn find_duration_column(table: &CsvTable<'_>, name: &str) -> Result<usize, TableError> {
    let header_error = |why| TableError { line: table.header_line(), column: None, why };
    if !table.has_header() {
        return Err(header_error(format!("there is no column {name}, because the file has no header row")));
    }
    table.column_index(name).ok_or_else(|| {
        let columns = table.column_names().join(", ");
        header_error(format!("there is no column {name}; the columns are {columns}"))
    })
}

/// Spreads each row's jobs evenly over the time until the next row. Returns `None` if there are no jobs or
/// too many.
fn expand_rows(rows: &[ArrivalRow]) -> Option<Vec<WorkloadJob>> {
    let first_ms = rows.first()?.at_ms;
    let last = rows.len() - 1;
    let mut jobs = Vec::new();
    for (index, row) in rows.iter().enumerate() {
        let gap = match rows.get(index + 1) {
            Some(next) => next.at_ms - row.at_ms,
            // The last row's jobs are spread over as long a period as those of the row before it.
            None if last > 0 => row.at_ms - rows[last - 1].at_ms,
            None => 0,
        };
        for number in 0..row.count {
            let offset_ms = u128::from(gap) * u128::from(number) / u128::from(row.count);
            let at_ms =
                row.at_ms - first_ms + u64::try_from(offset_ms).expect("the offset is less than the gap");
            jobs.push(WorkloadJob { at_ms, work_ms: row.work_ms });
            if jobs.len() > MAX_JOBS {
                return None;
            }
        }
    }
    (!jobs.is_empty()).then_some(jobs)
}

#[cfg(test)]
mod tests {
    use super::{JobDurationModel, WorkloadJob, parse};

    const fn job(at_ms: u64, work_ms: u64) -> WorkloadJob {
        WorkloadJob { at_ms, work_ms }
    }

    fn per_llm_token_duration_model() -> JobDurationModel {
        JobDurationModel { base_us: 0, per: vec![("In".to_owned(), 500), ("Out".to_owned(), 30_000)] }
    }

    #[test]
    fn arrival_times_and_job_sizes_are_parsed_from_named_columns() {
        let text = "TIMESTAMP,In,Out\n2023-11-16 23:59:59.9799600,4808,10\n2023-11-17T00:00:00.08Z,1,0\n";
        assert_eq!(
            parse(text.as_bytes(), &per_llm_token_duration_model()),
            Ok(vec![job(0, 2704), job(101, 1)])
        );
    }

    #[test]
    fn the_jobs_of_a_row_arrive_evenly_until_the_time_of_the_next_row() {
        let work = JobDurationModel { base_us: 5_000_000, per: Vec::new() };
        let times = |text: &str| -> Vec<u64> {
            parse(text.as_bytes(), &work).expect("the input is valid").iter().map(|job| job.at_ms).collect()
        };
        assert_eq!(times("0,2\n60,3\n120,0\n"), [0, 30_000, 60_000, 80_000, 100_000]);
        assert_eq!(times("timestamp,count\n10,1\n20,2\n"), [0, 10_000, 15_000]);
        assert_eq!(times("7.5\n7.75\n"), [0, 250]);
        assert_eq!(times("\u{feff}0,2\n10,1\n"), [0, 5_000, 10_000], "with a byte-order mark");
        assert_eq!(times("Time,Count\n10,1\n20,2\n"), [0, 10_000, 15_000]);
        assert_eq!(
            times("Jobs of a day\n\ncount;host;time\n1;a;13.04.2024 08:00\n2,0;b;13.04.2024 08:01\n"),
            [0, 60_000, 90_000]
        );
        assert_eq!(times("0,5;2\n10,5;1\n"), [0, 5_000, 10_000], "with semicolons and decimal commas");
        let refused = parse(b"time,requests\n1,100\n", &work)
            .expect_err("the requests column would be ignored")
            .to_string();
        assert!(refused.starts_with("line 1: the column requests is not used"), "{refused}");
    }

    #[test]
    fn a_whole_number_may_have_a_fraction_or_an_exponent() {
        let read =
            ["12", "12.00", "1.2E+01", "1.2e1", "1.25E+01", "1E+18", "-1", ""].map(super::parse_whole_number);
        assert_eq!(read, [Some(12), Some(12), Some(12), Some(12), None, None, None, None]);
    }

    /// Each test case has the contents of an arrivals file and the expected start of the error message.
    #[test]
    fn errors_name_the_problem_and_its_location() {
        let rows = [
            ("", "line 1: there are no rows"),
            ("TIMESTAMP,In,Out\n", "line 1: there are no rows below the header"),
            ("TIMESTAMP,In\n1,2\n", "line 1: there is no column Out; the columns are TIMESTAMP, In"),
            ("1,2\n", "line 1: there is no column In, because the file has no header row"),
            ("t,In,Out\n1, x,2\n", "line 2, column In: \"x\" is not a number"),
            ("t,In,Out\n1,2.5,2\n", "line 2, column In: \"2.5\" is not a whole number of at most 18 digits"),
            ("t,In,Out\n1,2\n", "line 2, column Out: the row has only 2 cell(s)"),
            ("t,In,Out\n1,2,3,4\n", "line 2: the row has 4 cells, but the header has 3: t, In, Out"),
            ("t,In,Out\n5,1,1\n4,1,1\n", "line 3: this row is older than the one above it"),
            (
                "t,In,Out\n2023-13-01 00:00:00,1,1\n",
                "line 2, column t: \"2023-13-01 00:00:00\" is not a time",
            ),
            ("t,In,Out\n20231301,1,1\n20231116,1,1\n", "line 3, column t: \"20231116\" is not a time"),
            (
                "45383.01042,1\n45383.02083,1\n",
                "line 1, column timestamp: \"45383.01042\" is ambiguous: it could be a spreadsheet's",
            ),
        ];
        for (text, expected) in rows {
            let work = if text.starts_with('4') {
                JobDurationModel::default()
            } else {
                per_llm_token_duration_model()
            };
            let reported = parse(text.as_bytes(), &work).expect_err(text).to_string();
            assert!(reported.starts_with(expected), "{reported}");
        }
    }
}
