//! Measures detector accuracy on labelled series from generated services. These are figures in
//! benches/decisions.md.
//!
//! An event is a run of labelled samples with gaps of at most three samples. An alarm is the first finding in
//! a run of consecutive findings. An alarm belongs to an event if it is inside the event or within three
//! samples of it.

use super::{CleanSamples, CleanSeries, Quantity, SeriesDetector, SeriesSample, detector_by_name};

struct LabelledSeries {
    samples: Vec<SeriesSample>,
    /// The indexes of the first and the last sample of each labelled anomaly.
    events: Vec<(usize, usize)>,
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
    let found = ["incidents", "outlier", "level-shift", "auto"]
        .map(|name| measure_accuracy(|| detector_by_name(name), &services));
    assert_eq!(found, [[44, 26, 55, 19], [44, 26, 44, 10], [44, 1, 4, 3], [44, 32, 52, 11]]);
}
