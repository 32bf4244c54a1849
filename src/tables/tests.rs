//! Tests that the common formats of a table all parse to the same samples, and that ambiguous input is
//! rejected.

use super::{CsvTable, TableError};

/// The times and values of a table's rows.
type ParsedRows = Vec<(u64, Option<f64>)>;

fn parse_samples(bytes: &[u8]) -> Result<ParsedRows, TableError> {
    let table = CsvTable::parse(bytes, &["value"], &[])?;
    let column = table.column_index("value").expect("the header has the wanted column");
    let sample = |row: Result<super::CsvRow<'_>, TableError>| {
        let row = row?;
        let value = row
            .normalized_number(column)?
            .map(|number| number.parse().expect("the normalized number parses"));
        Ok((row.parse_time()?.1.as_millis(), value))
    };
    table.rows().map(sample).collect()
}

/// A test sample, split into the parts from which each format is built.
struct SampleParts {
    /// The day of the month in April 2024.
    day: u32,
    hour: u32,
    minute: u32,
    thousands: u32,
    units: u32,
    hundredths: u32,
}

const SAMPLES: [SampleParts; 4] = [
    SampleParts { day: 2, hour: 9, minute: 5, thousands: 0, units: 28, hundredths: 70 },
    SampleParts { day: 3, hour: 0, minute: 0, thousands: 1, units: 990, hundredths: 0 },
    SampleParts { day: 13, hour: 13, minute: 30, thousands: 12, units: 345, hundredths: 25 },
    SampleParts { day: 13, hour: 23, minute: 59, thousands: 1, units: 7, hundredths: 5 },
];

impl SampleParts {
    /// Returns the sample's time in seconds since 1970.
    fn unix_seconds(&self) -> u64 {
        // 1 April 2024 is day 19,814 since 1970.
        u64::from((19_813 + self.day) * 86_400 + self.hour * 3600 + self.minute * 60)
    }

    fn value_in_hundredths(&self) -> u32 {
        (self.thousands * 1000 + self.units) * 100 + self.hundredths
    }

    fn format_value(&self, group: &str, decimal: char) -> String {
        let Self { thousands, units, hundredths, .. } = self;
        if *thousands == 0 {
            format!("{units}{decimal}{hundredths:02}")
        } else {
            format!("{thousands}{group}{units:03}{decimal}{hundredths:02}")
        }
    }

    /// Returns the sample's time in each format, with the format's name.
    fn time_in_each_format(&self) -> Vec<(&'static str, String)> {
        let Self { day, hour, minute, .. } = self;
        let half = if *hour < 12 { "AM" } else { "PM" };
        let twelve = (hour + 11) % 12 + 1;
        let seconds = self.unix_seconds();
        vec![
            ("ISO 8601", format!("2024-04-{day:02}T{hour:02}:{minute:02}:00Z")),
            ("SQL", format!("2024-04-{day:02} {hour:02}:{minute:02}:00")),
            ("without seconds", format!("2024-04-{day:02} {hour:02}:{minute:02}")),
            ("with milliseconds", format!("2024-04-{day:02} {hour:02}:{minute:02}:00.000")),
            ("with a zone", format!("2024-04-{day:02} {hour:02}:{minute:02}:00+00:00")),
            ("year, slashes", format!("2024/04/{day:02} {hour:02}:{minute:02}")),
            ("Germany", format!("{day:02}.04.2024 {hour:02}:{minute:02}")),
            ("Britain", format!("{day:02}/04/2024 {hour:02}:{minute:02}")),
            ("America", format!("4/{day}/2024 {twelve}:{minute:02} {half}")),
            ("JavaScript", format!("4/{day}/2024, {twelve}:{minute:02}:00\u{202f}{half}")),
            ("month name", format!("{day} Apr 2024 {hour:02}:{minute:02}:00")),
            ("month name first", format!("April {day}, 2024 {hour:02}:{minute:02}")),
            ("seconds", seconds.to_string()),
            ("seconds with a fraction", format!("{seconds}.000")),
            ("milliseconds", format!("{seconds}000")),
            ("microseconds", format!("{seconds}000000")),
            ("nanoseconds", format!("{seconds}000000000")),
        ]
    }
}

/// The number formats: a group separator and a decimal mark.
const NUMBER_FORMATS: [(&str, char); 8] = [
    ("", '.'),
    (",", '.'),
    ("'", '.'),
    ("", ','),
    (".", ','),
    (" ", ','),
    ("\u{a0}", ','),
    ("\u{202f}", ','),
];

/// Formats a row, quoting the cells that need it.
fn format_row(cells: &[&str], separator: char) -> String {
    let quoted = |cell: &&str| {
        if cell.contains([separator, '"']) {
            format!("\"{}\"", cell.replace('"', "\"\""))
        } else {
            (*cell).to_owned()
        }
    };
    cells.iter().map(quoted).collect::<Vec<_>>().join(&separator.to_string()) + "\n"
}

/// Returns the same table in each layout that programs produce.
fn table_in_each_layout(header: &[&str], rows: &[Vec<&str>], separator: char) -> Vec<(&'static str, String)> {
    let body: Vec<String> = rows.iter().map(|cells| format_row(cells, separator)).collect();
    let (header, all) = (format_row(header, separator), body.concat());
    let blank = separator.to_string().repeat(2) + "\n";
    vec![
        ("plain", format!("{header}{all}")),
        ("sep=", format!("sep={separator}\n{header}{all}")),
        ("a title", format!("Load of the cluster\nExported{separator}2024-04-14\n\n{header}{all}")),
        ("empty rows", format!("{header}{}\n{blank}   \n{}{blank}{blank}", body[0], body[1..].concat())),
        ("an empty column", format!("{header}{all}").replace('\n', &format!("{separator}\n"))),
    ]
}

/// Returns the same text in each encoding and with each kind of line ending.
fn text_in_each_encoding(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let utf16 = |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
        "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(bytes).collect()
    };
    let (code_page, _, _) = encoding_rs::WINDOWS_1252.encode(text);
    let mut all = vec![
        ("UTF-8", text.as_bytes().to_vec()),
        ("a byte-order mark", format!("\u{feff}{text}").into_bytes()),
        ("UTF-16", utf16(u16::to_le_bytes)),
        ("UTF-16, big-endian", utf16(u16::to_be_bytes)),
        ("UTF-16 without a byte-order mark", utf16(u16::to_le_bytes)[2..].to_vec()),
        ("CRLF line endings", text.replace('\n', "\r\n").into_bytes()),
        ("CR line endings", text.replace('\n', "\r").into_bytes()),
        ("no final newline", text.trim_end().as_bytes().to_vec()),
    ];
    if !text.contains('\u{202f}') {
        all.push(("a code page", code_page.into_owned()));
    }
    all
}

#[test]
fn every_common_table_format_parses_to_the_same_samples() {
    let expected: ParsedRows = SAMPLES
        .iter()
        .map(|sample| (sample.unix_seconds() * 1000, Some(f64::from(sample.value_in_hundredths()) / 100.0)))
        .collect();
    let forms = SAMPLES[0].time_in_each_format().len();
    let mut tables = 0;
    for (group, decimal) in NUMBER_FORMATS {
        for form in 0..forms {
            let times: Vec<_> =
                SAMPLES.iter().map(|sample| sample.time_in_each_format().swap_remove(form)).collect();
            let numbers: Vec<_> = SAMPLES.iter().map(|sample| sample.format_value(group, decimal)).collect();
            for separator in [',', ';', '\t'] {
                let rows = times.iter().zip(&numbers);
                let rows: Vec<Vec<&str>> =
                    rows.map(|((_, time), number)| vec![number.as_str(), "Köln", time.as_str()]).collect();
                // Rotate through the layouts and encodings, because testing every combination would take
                // thousands of tables.
                let layouts = table_in_each_layout(&["Value", "host", "Time"], &rows, separator);
                let (layout, text) = &layouts[tables % layouts.len()];
                let stored = text_in_each_encoding(text);
                let (storage, bytes) = &stored[tables / layouts.len() % stored.len()];
                tables += 1;
                let form = times[0].0;
                assert_eq!(
                    parse_samples(bytes).as_ref(),
                    Ok(&expected),
                    "{storage}, {layout}, {form}, numbers as 1{group}234{decimal}5:\n{text}"
                );
            }
        }
    }
}

/// Each row has a time as text and the expected milliseconds since 1970.
#[test]
fn times_with_zones_and_fractional_seconds_are_parsed() {
    let rows = [
        ("1970-01-01", Some(0)),
        ("2000-02-29T23:59:59Z", Some(951_868_799_000)),
        ("2023-11-14T22:13:20.123456", Some(1_700_000_000_123)),
        ("2023-11-14 22:13:20,5", Some(1_700_000_000_500)),
        ("2023-11-15T00:13:20.5+02:00", Some(1_700_000_000_500)),
        ("2023-11-15T00:13:20+02", Some(1_700_000_000_000)),
        ("2023-11-14 17:13:20 -0500", Some(1_700_000_000_000)),
        ("2023-11-15 03:43:20+05:30", Some(1_700_000_000_000)),
        ("2023-11-14 22:13:20 UTC", Some(1_700_000_000_000)),
        ("14-Nov-2023 10:13:20 PM", Some(1_700_000_000_000)),
        ("Tue, 14 Nov 2023 22:13:20 GMT", Some(1_700_000_000_000)),
        ("1700000000.5", Some(1_700_000_000_500)),
        ("1700000000123456789", Some(1_700_000_000_123)),
        ("60", Some(60_000)),
        ("2100-02-29", None),
        ("2023-02-28 24:00:00", None),
        ("2023-13-01", None),
        ("13/13/2023", None),
        ("1969-12-31 00:00:00", None),
        ("1970-01-01 00:00:00+01:00", None),
        ("2023-02-28 00:00:00.", None),
        ("2023-02-28 00:00:00+99:00", None),
        ("2023-11-14 22:13:20+a\u{20ac}", None),
        ("2023-11-14 22:13:20 CET", None),
        ("14.11.23", None),
        ("20231114", None),
        ("1.7E+09", None),
        ("-5", None),
        ("yesterday", None),
        ("", None),
    ];
    for (text, millis) in rows {
        let read = parse_samples(format!("timestamp,value\n\"{text}\",1\n").as_bytes());
        assert_eq!(read.ok().map(|samples| samples[0].0), millis, "{text}");
    }
}

#[test]
fn numbers_with_signs_digit_grouping_and_exponents_are_parsed() {
    let rows = [
        ("1990", Some(1990.0)),
        ("1.990", Some(1.99)),
        ("1,234,567", Some(1_234_567.0)),
        ("12,34,567.5", Some(1_234_567.5)),
        ("1.234.567", Some(1_234_567.0)),
        ("-1 234 567", Some(-1_234_567.0)),
        ("\u{2212}0,125", Some(-0.125)),
        ("+1,99E+03", Some(1990.0)),
        (".5", Some(0.5)),
        ("5.", Some(5.0)),
        ("-2.5e-1", Some(-0.25)),
        ("1,990", None),
        ("1,23,4", None),
        ("1234,567,890", None),
        ("1,234.567,8", None),
        ("5,", None),
        ("1e", None),
        ("inf", None),
        ("28 ms", None),
        ("5 %", None),
        ("high", None),
    ];
    for (text, value) in rows {
        let read = parse_samples(format!("timestamp,value\n1,\"{text}\"\n").as_bytes());
        assert_eq!(read.ok().map(|samples| samples[0].1), value.map(Some), "{text}");
    }
    for text in ["", "NaN", "null", "N/A"] {
        assert_eq!(
            parse_samples(format!("timestamp,value\n1,{text}\n").as_bytes()),
            Ok(vec![(1000, None)]),
            "{text}"
        );
    }
}

/// Other cells in a column can resolve an ambiguous cell. Each row has a table and the expected sample from
/// its last row.
#[test]
fn other_cells_in_a_column_resolve_an_ambiguous_cell() {
    let day = |day: u64| 1_711_929_600_000 + (day - 1) * 86_400_000;
    let rows = [
        ("time;value\n1;28,7\n2;1.990", (2000, 1990.0)),
        ("time;value\n1;28,7\n2;1,990", (2000, 1.99)),
        ("time;value\n1;28.7\n2;1.990", (2000, 1.99)),
        ("time,value\n1,\"2,100.5\"\n2,\"1,990\"", (2000, 1990.0)),
        ("time;value\n13/04/2024;1\n02/04/2024;1", (day(2), 1.0)),
        ("time;value\n04/13/2024;1\n04/02/2024;1", (day(2), 1.0)),
        ("time;value\n04/04/2024;1", (day(4), 1.0)),
        ("#group,false,false,false\n,result,_time,_value\n,,2024-04-04T00:00:00Z,5", (day(4), 5.0)),
        ("Value,Date,Time\n1,2024-04-04,00:00", (day(4), 1.0)),
        ("time;value\n36600;1\n54800;1", (54_800_000, 1.0)),
    ];
    for (text, (at, value)) in rows {
        let samples = parse_samples(text.as_bytes()).expect(text);
        assert_eq!(samples.last(), Some(&(at, Some(value))), "{text}");
    }
}

#[test]
fn ambiguous_or_invalid_input_is_rejected_with_its_line_and_a_fix() {
    let rows: [(&[u8], &str, &str); 18] = [
        (b"", "line 1: there are no rows", ""),
        (b"\n\ntime,load\nx,1", "line 3: no header row found", "`timestamp,value`"),
        (b"PK\x03\x04rest", "line 1: the file is a workbook", "save the sheet as CSV"),
        (b"time,value\n1,1\n2,1,990", "line 3: the row has 3 cells, but the header has 2", "without commas"),
        (
            b"time,value,\n1,1,\n2,1,990",
            "line 3: the row has 3 cells, but the header has 2",
            "without commas",
        ),
        (b"time,value\n\n1", "line 3, column value: the row has only 1 cell(s)", "comma"),
        (
            b"time,value\n1,\"1,990\"",
            "line 2, column value: \"1,990\" is ambiguous: it could mean 1990 or 1.990",
            "1.9900",
        ),
        (
            b"time;value\r\n1;1.990",
            "line 2, column value: \"1.990\" is ambiguous: it could mean 1990 or 1.990",
            "1.9900",
        ),
        (b"time;value\n1;1,5\n2;1.5\n3;1.990", "line 4, column value: \"1.990\" is ambiguous", "write 1990"),
        (
            b"time;value\n04/05/2024;1",
            "line 2, column time: \"04/05/2024\" is ambiguous: it could mean 2024-05-04 or 2024-04-05",
            "year first",
        ),
        (b"time;value\n13/04/2024;1\n04/13/2024;1\n04/05/2024;1", "line 4, column time", "year first"),
        (
            b"time,value\n45383.01042,1",
            "line 2, column time: \"45383.01042\" is ambiguous: it could be a spreadsheet's",
            "2026-12-01",
        ),
        (
            b"time;value\n45383,01042;1",
            "line 2, column time: \"45383,01042\" is ambiguous: it could be a spreadsheet's",
            "seconds",
        ),
        (b"time,value\r1,1\r\ryesterday,1", "line 4, column time: \"yesterday\" is not a time", "1970"),
        (b"time,value\n1,2\n,3", "line 3, column time: \"\" is not a time", "2026-12-01 14:30:00"),
        (b"time,value\n1,\xff", "line 2, column value: \"\u{ff}\" is not a number", "12.5"),
        (b"time,value,note\n1,2,\"open\n2,3,\n", "line 2: a quoted cell starts here", "no closing quote"),
        (b"sep=|\ntime|value\n1|x", "line 3, column value: \"x\" is not a number", "empty"),
    ];
    for (bytes, expected, advice) in rows {
        let reported = parse_samples(bytes).expect_err(expected).to_string();
        assert!(reported.starts_with(expected) && reported.contains(advice), "{reported}");
    }
}
