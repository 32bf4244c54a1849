//! `quorate analyze --suggest`: shows what each detector would have found in a recording, at each
//! sensitivity. It recommends none, because only the user knows which findings were real incidents.

use serde::Serialize;
use std::fmt;
use strum::VariantArray as _;

use super::{
    scoring::{AnalyzeArgs, build_detector},
    series_table,
};
use crate::{ExitCode, Failure, common::table_file, output::CliOutput};
use quorate_analyze::series::{DetectionMethod, SeriesSample};
use quorate_types::{Sensitivity, UnixMillis, Utc};

/// The maximum number of alarm times in a human-readable line.
const MAX_LISTED_ALARMS: usize = 5;

/// The alarms that one detector would have raised at one sensitivity.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "suggestion")]
struct DetectorSuggestion {
    detector: &'static str,
    sensitivity: Sensitivity,
    /// The start time of each finding.
    alarms_at_ms: Vec<UnixMillis>,
    alarms_a_day: f64,
}

impl fmt::Display for DetectorSuggestion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { detector, sensitivity, alarms_at_ms, alarms_a_day } = self;
        let (sensitivity, alarms) = (<&str>::from(*sensitivity), alarms_at_ms.len());
        write!(f, "{detector:<12} {sensitivity:<12} {alarms:>6} {alarms_a_day:>9.1}  ")?;
        let named: Vec<String> =
            alarms_at_ms.iter().take(MAX_LISTED_ALARMS).map(|at| Utc(*at).to_string()).collect();
        let more = if alarms > MAX_LISTED_ALARMS { ", ..." } else { "" };
        write!(f, "{}{more}", named.join(", "))
    }
}

/// Prints what each detector would have found.
pub(super) fn run(arguments: &AnalyzeArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let bytes = table_file::read(&arguments.input).map_err(Failure::operation_error)?;
    let mut samples: Vec<SeriesSample> = Vec::new();
    series_table::parse_csv_samples(&bytes, |_, sample| samples.extend(sample)).map_err(|error| {
        Failure::operation_error(anyhow::Error::new(error).context(arguments.input.display().to_string()))
    })?;
    output.human_line("detector     sensitivity  alarms   per day  alarm start times")?;
    for method in [
        DetectionMethod::Auto,
        DetectionMethod::Novelty,
        DetectionMethod::Outlier,
        DetectionMethod::LevelShift,
    ] {
        for sensitivity in Sensitivity::VARIANTS {
            if method == DetectionMethod::LevelShift && *sensitivity != Sensitivity::Normal {
                continue;
            }
            let wanted = AnalyzeArgs { detector: method, sensitivity: *sensitivity, ..arguments.clone() };
            output.event(&build_suggestion(&wanted, &samples)?)?;
        }
    }
    output.human_line("Choose the setting that finds the incidents you know of, with few other alarms.")?;
    Ok(ExitCode::Done)
}

fn build_suggestion(wanted: &AnalyzeArgs, samples: &[SeriesSample]) -> Result<DetectorSuggestion, Failure> {
    const SECONDS_PER_DAY: f64 = 86_400.0;
    let mut detector = build_detector(wanted)?;
    let (mut lasts, mut alarms_at_ms) = (false, Vec::new());
    for sample in samples {
        let is_found = detector.observe(*sample).finding.is_some();
        if is_found && !lasts {
            alarms_at_ms.push(sample.at);
        }
        lasts = is_found;
    }
    let span =
        samples.first().zip(samples.last()).map_or(0, |(first, last)| last.at.since(first.at).as_millis());
    let days = std::time::Duration::from_millis(span).as_secs_f64() / SECONDS_PER_DAY;
    let alarms = u32::try_from(alarms_at_ms.len()).unwrap_or(u32::MAX);
    let alarms_a_day = if days > 0.0 { f64::from(alarms) / days } else { 0.0 };
    Ok(DetectorSuggestion {
        detector: wanted.detector.name(),
        sensitivity: wanted.sensitivity,
        alarms_at_ms,
        alarms_a_day,
    })
}
