//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use quorate_documents::{finding::Finding, genesis::Genesis};
use quorate_types::{UnixMillis, WindowIndex};

use crate::{
    Analyzer,
    series::{
        Anomaly, BacklogState, BurnRate, CompletionState, DetectionMethod, DetectorNotReady, DetectorVerdict,
        Holt, IncidentDetector, LevelShift, LimitForecast, Novelty, Outlier, RangeDetector, SeriesDetector,
        SeriesSample, Stall,
    },
};

quorate_types::aliases! {
    impl Analyzer: fn pass_gap(&mut self, last: WindowIndex, now: UnixMillis) -> Finding = skip_unreported_windows;
    impl Analyzer: fn remembered(&self) -> impl Iterator<Item = &Finding> = remembered_findings;
    impl Analyzer: fn fits(&self, genesis: &Genesis) -> bool = matches_genesis;
    impl Analyzer: fn hindered(&self) -> impl Iterator<Item = (&str, DetectorNotReady)> = unready_detectors;
    impl Anomaly: fn against(self) -> f64 = reference_value;
    impl Anomaly: fn measured(self) -> Option<f64> = derived_measurement;
    impl Anomaly: fn apart(self) -> f64 = distance_from_normal;
    impl BurnRate: fn look(&mut self, sample: SeriesSample) -> DetectorVerdict = observe;
    impl DetectionMethod: const fn learned_from(self) -> u64 = warm_up_samples;
    impl DetectionMethod: const fn finds(self) -> &'static str = description;
    impl Holt: fn look(&mut self, sample: SeriesSample) -> DetectorVerdict = observe;
    impl IncidentDetector: fn look(&mut self, sample: SeriesSample) -> DetectorVerdict = observe;
    impl LevelShift: fn look(&mut self, sample: SeriesSample) -> DetectorVerdict = observe;
    impl LimitForecast: fn look(&mut self, sample: SeriesSample) -> DetectorVerdict = observe;
    impl Novelty: fn look(&mut self, sample: SeriesSample) -> DetectorVerdict = observe;
    impl Outlier: fn look(&mut self, sample: SeriesSample) -> DetectorVerdict = observe;
    impl RangeDetector: fn look(&mut self, sample: SeriesSample) -> DetectorVerdict = observe;
    impl SeriesDetector: fn look(&mut self, sample: SeriesSample) -> DetectorVerdict = observe;
    impl Stall: fn look(&mut self, sample: SeriesSample, backlog: BacklogState) -> DetectorVerdict = observe;
    impl Stall: fn see(&mut self, at: UnixMillis, completed: CompletionState, backlog: BacklogState) -> DetectorVerdict = observe_completion;
}
