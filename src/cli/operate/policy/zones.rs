//! `quorate policy zones`: writes the offsets of the calendars' time zones into a policy file.

use anyhow::{Context as _, anyhow};
use jiff::{Span, Timestamp, civil::Date, tz::TimeZone};
use std::path::PathBuf;

use crate::{ExitCode, Failure, common::files::rewrite_file, output::CliOutput};
use quorate_config::{PolicyFile, time_zones::write_time_zones};
use quorate_runtime::{clock::wall_clock, config_file::ConfigText, text_file};
use quorate_types::UnixMillis;

/// The default and the largest number of years for which offsets are written. Governments change the rules often.
const DEFAULT_YEARS: i16 = 5;
const MAX_YEARS: i16 = 20;

#[derive(Debug, clap::Args)]
pub(super) struct ZonesArgs {
    /// The policy file, which is changed in place
    file: PathBuf,
    /// The date up to which offsets are written [default: 1 January in five years]
    #[arg(long, value_name = "YYYY-MM-DD")]
    until: Option<Date>,
}

/// Writes the UTC offsets of the calendars' time zones, from now until `--until`, into the policy file.
pub(super) fn run(
    ZonesArgs { file: path, until }: &ZonesArgs,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let now = wall_clock();
    let file = path.display().to_string();
    let today =
        Timestamp::from_millisecond(now.as_millis().cast_signed()).map_err(Failure::operation_error)?;
    let today = TimeZone::UTC.to_datetime(today).date();
    let in_years = |years| today.saturating_add(Span::new().years(years));
    let until = until.unwrap_or_else(|| in_years(DEFAULT_YEARS).first_of_year());
    if until <= today || until > in_years(MAX_YEARS) {
        return Err(Failure::usage_error(anyhow!("--until must be in the next {MAX_YEARS} years")));
    }

    let end = TimeZone::UTC.to_timestamp(until.into()).map_err(Failure::usage_error)?;
    let before = text_file::read(path).context(file.clone()).map_err(Failure::config_error)?;
    let written = write_time_zones(
        ConfigText { file: &file, text: &before },
        now,
        UnixMillis::new(end.as_millisecond().cast_unsigned()),
    );
    let (text, zones) = written.map_err(Failure::config_error)?;
    // The file is replaced only if the new text is valid.
    PolicyFile::parse(&file, &text).map_err(Failure::config_error)?;
    rewrite_file(path, &text)?;
    if zones.is_empty() {
        output.human_line(format_args!("{file} has no calendar outside UTC, so it needs no offsets"))?;
    } else {
        output.human_line(format_args!(
            "wrote the offsets of {} until {until} to {file}; next: `quorate check {file}`",
            zones.join(", ")
        ))?;
    }
    Ok(ExitCode::Done)
}
