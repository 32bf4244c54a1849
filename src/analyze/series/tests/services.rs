//! Measures detector accuracy on labelled series from generated and real services. These are the figures in
//! docs/detectors.md.
//!
//! An event is a run of labelled samples with gaps of at most three samples. An alarm is the first finding in
//! a run of consecutive findings. An alarm belongs to an event if it is inside the event or within three
//! samples of it.

use std::{env, fs, path::Path};

use super::{CleanSamples, CleanSeries, Quantity, SeriesDetector, SeriesSample, detector_by_name, quantity};
use quorate_tables::CsvTable;

/// The held-out series of Microsoft's Cloud Monitoring Dataset on which detector accuracy is measured. Twelve
/// other series were used to tune the detectors' constants.
const HELD_OUT_SERIES: [&str; 11] = [
    "application-crash-rate-1/app1-02.csv",
    "application-crash-rate-1/app1-04.csv",
    "application-crash-rate-2/app2-02.csv",
    "application-crash-rate-2/app2-04.csv",
    "consumer-purchase-rate/purchase-01.csv",
    "consumer-purchase-rate/purchase-03.csv",
    "data-ingress-rate/ingress-03.csv",
    "middle-tier-api-dependency-latency/outbound-02.csv",
    "middle-tier-api-dependency-latency/outbound-04.csv",
    "middle-tier-api-dependency-latency/outbound-06.csv",
    "middle-tier-api-dependency-latency/outbound-08.csv",
];

struct LabelledSeries {
    samples: Vec<SeriesSample>,
    /// The indexes of the first and the last sample of each labelled anomaly.
    events: Vec<(usize, usize)>,
}

/// Reads a file with the columns `TimeStamp,Value,Label`.
fn read_series(path: &Path) -> LabelledSeries {
    let bytes = fs::read(path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()));
    let table = CsvTable::parse(&bytes, &["Value", "Label"], &[]).expect("it is a CSV file");
    let [value, label] = ["Value", "Label"].map(|name| table.column_index(name).expect("the column exists"));
    let mut samples = Vec::new();
    let mut events: Vec<(usize, usize)> = Vec::new();
    for row in table.rows() {
        let row = row.expect("the row is valid");
        let Some(value) = row.cell(value).filter(|value| !value.is_empty()) else { continue };
        if row.cell(label) == Some("1") {
            match events.last_mut().filter(|(_, last)| samples.len() - *last <= 3) {
                Some((_, last)) => *last = samples.len(),
                None => events.push((samples.len(), samples.len())),
            }
        }
        let (_, at) = row.parse_time().expect("the row has a time");
        samples.push(SeriesSample { at, value: quantity(value.parse().expect("a number")) });
    }
    LabelledSeries { samples, events }
}

/// Returns `[events, detected events, alarms, false alarms]`. The event counts exclude the first event of
/// each series. Events and alarms during the warm-up samples are ignored.
fn measure_accuracy(mut detector: impl FnMut() -> SeriesDetector, services: &[LabelledSeries]) -> [usize; 4] {
    let [mut later, mut found, mut alarms, mut wrong] = [0; 4];
    for LabelledSeries { samples, events } in services {
        let learned = 300.min(samples.len() / 4);
        let mut detector = detector();
        let seen: Vec<bool> =
            samples.iter().map(|sample| detector.observe(*sample).finding.is_some()).collect();
        let begins = |at: &usize| seen[*at] && (*at == 0 || !seen[*at - 1]);
        let of_series: Vec<usize> = (0..samples.len()).filter(begins).collect();
        let is_of = |alarm: usize, (first, last): (usize, usize)| alarm + 3 >= first && alarm <= last + 3;
        for event in events.iter().filter(|(first, _)| *first >= learned).skip(1) {
            later += 1;
            found += usize::from(of_series.iter().any(|alarm| is_of(*alarm, *event)));
        }
        for alarm in of_series.into_iter().filter(|alarm| *alarm >= learned) {
            alarms += 1;
            wrong += usize::from(!events.iter().any(|event| is_of(alarm, *event)));
        }
    }
    [later, found, alarms, wrong]
}

#[test]
#[ignore = "needs a public data set: `just detectors-on-services DIRECTORY`"]
fn accuracy_on_real_services_matches_the_docs() {
    let directory = env::var_os("QUORATE_SERVICES").expect("QUORATE_SERVICES names the data set's directory");
    let held_out = HELD_OUT_SERIES.map(|name| read_series(&Path::new(&directory).join(name)));
    assert_eq!(held_out.iter().map(|service| service.samples.len()).sum::<usize>(), 24_866);
    for (name, expected) in
        [("incidents", [30, 11, 36, 16]), ("outlier", [30, 18, 51, 17]), ("level-shift", [30, 1, 15, 14])]
    {
        let measured @ [later, found, alarms, wrong] = measure_accuracy(|| detector_by_name(name), &held_out);
        println!("{name}: {found} of {later} later incidents found, {wrong} of {alarms} alarms false");
        assert_eq!(measured, expected, "{name}");
    }
}

/// Generates one service for each kind of anomaly-free series. Each has five incidents of ten samples,
/// alternating between outages and surges.
fn generated_services() -> Vec<LabelledSeries> {
    let service = |(kind, seed)| {
        let mut samples: Vec<SeriesSample> = CleanSamples::new(kind, seed).take(5000).collect();
        let events = [1000, 1700, 2500, 3400, 4400].map(|first| (first, first + 9));
        for ((first, last), is_outage) in events.into_iter().zip([true, false].into_iter().cycle()) {
            for SeriesSample { value, .. } in &mut samples[first..=last] {
                *value = if is_outage { Quantity::ZERO } else { value.plus(*value) };
            }
        }
        LabelledSeries { samples, events: events.into() }
    };
    CleanSeries::ALL.into_iter().zip(200..).map(service).collect()
}

#[test]
fn accuracy_on_generated_services_matches_the_docs() {
    let services = generated_services();
    let found = ["incidents", "outlier", "level-shift"]
        .map(|name| measure_accuracy(|| detector_by_name(name), &services));
    assert_eq!(found, [[44, 26, 55, 19], [44, 26, 44, 10], [44, 1, 4, 3]]);
}
