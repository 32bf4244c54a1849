//! Generates the summaries of reports, including those that no honest monitor would build.
//!
//! Invariant: every summary decodes, so that its content reaches the fold.

use borsh::BorshDeserialize;

use crate::script::FuzzScript;
use quorate_documents::observation::{
    AttributeValue, IncompleteSeries, SeriesKey, SeriesSummary, WindowSummary,
    combined::{
        CombinedGrowth, CombinedLevel, CombinedSeries, CombinedValue, Freshness, IncreaseAge, LevelDoubt,
        NewestValues, Totals, Turnover,
    },
};
use quorate_types::{Millis, Quantity, SourceId};

/// Returns a summary of one series whose value is above a policy's threshold.
#[must_use]
pub fn example_summary() -> WindowSummary {
    generate_summary(&mut FuzzScript::new(&[1, 0, 0, 0, 9, 3, 3, 100, 0, 0]))
}

/// Generates a summary of up to seven series, which may include those that the policies select.
pub(super) fn generate_summary(script: &mut FuzzScript<'_>) -> WindowSummary {
    WindowSummary { series: (0..script.pick(8)).map(|_| generate_series(script)).collect() }
}

fn generate_series(script: &mut FuzzScript<'_>) -> (SeriesKey, SeriesSummary) {
    let name = ["queue", "failures", "duration", "heartbeat", "other", "running"][script.pick(6)];
    let state = script.read_bool().then(|| ("state".to_owned(), AttributeValue::Text("failed".to_owned())));
    let key = SeriesKey {
        source: SourceId::new(["engine", "other"][script.pick(2)]).expect("a valid name"),
        name: name.to_owned(),
        attributes: state.into_iter().collect(),
        resource: Default::default(),
    };
    let samples = script.read_u64();
    let summary = match script.pick(8) {
        0 => SeriesSummary::Increase { increase: generate_quantity(script), samples },
        1 => SeriesSummary::Distribution {
            count: script.read_u64(),
            sum: generate_quantity(script),
            samples,
            buckets: borsh::from_slice(script.read_bytes()).unwrap_or_default(),
        },
        2 | 3 => {
            let value = generate_quantity(script);
            let other = generate_similar(script, value);
            SeriesSummary::Level { last: value, min: other, max: value, sum: value, samples }
        }
        4 => generate_combined(script, |script| CombinedValue::Level(generate_level(script, samples))),
        5 => generate_combined(script, |script| CombinedValue::Growth(generate_growth(script).into())),
        6 => generate_combined(script, |_| CombinedValue::Unchanged),
        _ => {
            return (IncompleteSeries::key(), SeriesSummary::Incomplete(generate_losses(script, key).into()));
        }
    };
    (key, summary)
}

fn generate_combined(
    script: &mut FuzzScript<'_>,
    generate_value: impl FnOnce(&mut FuzzScript<'_>) -> CombinedValue,
) -> SeriesSummary {
    let freshness = [
        Freshness::Sampled,
        Freshness::Carried,
        Freshness::Overdue,
        Freshness::Unreachable,
        Freshness::LongUnreachable,
    ];
    let turnover = [Turnover::None, Turnover::New, Turnover::MayBeReplaced, Turnover::FurtherRelease];
    SeriesSummary::Combined(CombinedSeries {
        freshness: freshness[script.pick(freshness.len())],
        interval: Millis::new(script.read_u64().saturating_mul(1_000)),
        turnover: turnover[script.pick(turnover.len())],
        totals: script.read_bool().then(|| Totals {
            streams: script.read_u8().into(),
            events: u32::try_from(script.read_u64()).unwrap_or(u32::MAX),
        }),
        value: generate_value(script),
    })
}

fn generate_level(script: &mut FuzzScript<'_>, samples: u64) -> CombinedLevel {
    let last = generate_quantity(script);
    let [min, max, sum] = generate_around(script, last);
    let doubt = match script.pick(3) {
        0 => LevelDoubt::None,
        1 => LevelDoubt::Sum { fall: generate_quantity(script), rise: generate_quantity(script) },
        _ => {
            let [min, max, sum] = generate_around(script, last);
            LevelDoubt::Gauge { min, max, sum, samples: script.read_u64() }
        }
    };
    CombinedLevel { last, min, max, sum, samples, doubt, is_partial: script.read_bool() }
}

fn generate_growth(script: &mut FuzzScript<'_>) -> CombinedGrowth {
    let generate_increase = |script: &mut FuzzScript<'_>| {
        let age: IncreaseAge = read_one_byte(script).expect("every byte is an age");
        (age, generate_quantity(script))
    };
    let increases = Vec::from_iter((0..script.pick(4)).map(|_| generate_increase(script)));
    let newest = increases.first().map_or(Quantity::ZERO, |(_, increase)| *increase);
    let mut growth = CombinedGrowth { increases, newest, ..CombinedGrowth::default() };
    growth.add_rate(newest, Millis::from_secs(10));
    if script.read_bool() {
        [growth.newest, growth.doubtful, growth.hourly_rate] = generate_around(script, newest);
        growth.unpaced = generate_quantity(script);
    }
    growth.lacks_rates = script.read_bool();
    growth.unit = script.read_bool().then(|| read_one_byte(script)).flatten();
    growth.values = script.read_bool().then(|| NewestValues {
        count: script.read_u64(),
        sum: generate_quantity(script),
        doubtful_count: script.read_u64(),
        doubtful_sum: generate_quantity(script),
        doubtful_quantiles: script.read_bool().then(|| generate_around(script, newest)),
        buckets: borsh::from_slice(script.read_bytes()).unwrap_or_default(),
    });
    growth
}

/// Generates a list of losses that may include the series `key`, in any of the ways that a list can name it.
fn generate_losses(script: &mut FuzzScript<'_>, key: SeriesKey) -> IncompleteSeries {
    let mut losses = IncompleteSeries::default();
    let source = script.read_bool().then(|| key.source.clone());
    match script.pick(7) {
        0 => losses.everything = true,
        1 => losses.unnamed_sources = true,
        2 => losses.sources = [key.source].into(),
        3 => losses.metrics = [(key.name, [source].into())].into(),
        4 => losses.selectors = [(source, key.name, key.attributes)].into(),
        5 => losses.cut_off = [key.source].into(),
        _ => losses.series = [key].into(),
    }
    losses
}

fn read_one_byte<T: BorshDeserialize>(script: &mut FuzzScript<'_>) -> Option<T> {
    borsh::from_slice(&[script.read_u8()]).ok()
}

/// Returns `usual` three times, or three quantities of which each may differ.
fn generate_around(script: &mut FuzzScript<'_>, usual: Quantity) -> [Quantity; 3] {
    if script.read_bool() { std::array::from_fn(|_| generate_similar(script, usual)) } else { [usual; 3] }
}

fn generate_similar(script: &mut FuzzScript<'_>, usual: Quantity) -> Quantity {
    if script.read_bool() { generate_quantity(script) } else { usual }
}

fn generate_quantity(script: &mut FuzzScript<'_>) -> Quantity {
    match script.pick(4) {
        0 => Quantity::from_nanos(i128::from_le_bytes(std::array::from_fn(|_| script.read_u8()))),
        1 => Quantity::from_nanos(if script.read_bool() { i128::MAX } else { i128::MIN }),
        2 => Quantity::from_i64(-i64::from(script.read_u8())),
        _ => Quantity::from_u64(script.read_u64()),
    }
}
