//! `GET /v1/series`: the recently ingested series, whether or not they are in reports, to help operators
//! write policies.
//!
//! The list is informational and not part of the replicated state. Invariant: it holds at most as many
//! reported series as fit in one report, and shares the list of unreported series with the monitor.

use axum::{
    Router,
    body::{Body, Bytes, HttpBody},
    extract::State,
    http::header,
    response::IntoResponse,
    routing::get,
};
use hyper::body::Frame;
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use super::AgentApi;
use quorate_api::{ServedHistogram, ServedSeries, routes};
use quorate_documents::{
    observation::{AttributeValue, SeriesKey},
    policy::Statistic,
};
use quorate_knowledge::log::change::MergedWindow;
use quorate_monitor::{Catalog, UnselectedSeries};
use quorate_types::{Millis, WindowIndex};

/// The number of unselected series (those that no policy or target reads) serialized per response chunk. This
/// bounds the memory used by a request.
const SERIES_PER_CHUNK: usize = 512;

/// The most recent series seen in closed windows since this replica started.
#[derive(Clone, Debug, Default)]
pub struct KnownSeries {
    reported: BTreeMap<SeriesKey, SeriesActivity>,
    /// The series that this replica ingested but that no policy or target selects.
    pub unselected: Arc<Vec<UnselectedSeries>>,
    /// The catalog of data that this replica has received under each metric name.
    pub catalog: Arc<Catalog>,
}

#[derive(Clone, Debug)]
struct SeriesActivity {
    last: WindowIndex,
    /// The most recent window before `last` in which the series had samples.
    before: Option<WindowIndex>,
    /// All statistics that the series had in any window.
    statistics: BTreeSet<Statistic>,
}

impl SeriesActivity {
    /// Builds the activity record of a series that no policy or target selects, as if the series had been
    /// reported.
    fn from_unselected(series: &UnselectedSeries, window: Millis) -> Self {
        let statistics = series.kind.supported_statistics().iter().copied().collect();
        let before = (series.apart > Millis::ZERO).then(|| series.last.minus(series.apart.max(window)));
        let of = |time| WindowIndex::from_time(time, window);
        Self { last: of(series.last), before: before.map(of), statistics }
    }
}

impl KnownSeries {
    /// Records the series of a closed window, and evicts the least recently seen ones beyond `max_series`.
    pub fn record_window(&mut self, closed: &MergedWindow, max_series: usize) {
        for (key, statistics) in &closed.series {
            let last = closed.window;
            match self.reported.get_mut(key) {
                Some(known) => {
                    known.before = Some(known.last);
                    known.last = last;
                    known.statistics.extend(statistics.keys());
                }
                None => {
                    let statistics = statistics.keys().copied().collect();
                    self.reported.insert(key.clone(), SeriesActivity { last, before: None, statistics });
                }
            }
        }

        let mut to_evict = self.reported.len().saturating_sub(max_series);
        if to_evict > 0 {
            let mut windows: Vec<WindowIndex> = self.reported.values().map(|known| known.last).collect();
            windows.sort_unstable();
            let newest_evicted_window = windows[to_evict - 1];
            // Many series can have the same last window, so stop once enough of them are evicted.
            self.reported.retain(|_, known| {
                let is_evicted = to_evict > 0 && known.last <= newest_evicted_window;
                if is_evicted {
                    to_evict -= 1;
                }
                !is_evicted
            });
        }
    }
}

/// Converts a series for the API, with the interval between its samples if that is known.
fn served_series(
    key: &SeriesKey,
    activity: &SeriesActivity,
    catalog: &Catalog,
    window: Millis,
) -> ServedSeries {
    // A series attribute overrides a resource attribute of the same name.
    let attributes = key.resource.iter().chain(&key.attributes);
    let attributes =
        attributes.filter_map(|(name, value)| Some((name.clone(), attribute_to_json(value)?))).collect();
    let statistics = activity.statistics.iter().map(|statistic| statistic.as_str().to_owned()).collect();
    // Without a learned export interval, use the time between the last two windows that had the series.
    let between_windows =
        activity.before.map(|before| activity.last.end_time(window).since(before.end_time(window)));
    let interval = catalog.export_interval(key).or(between_windows);
    ServedSeries {
        source: key.source.clone(),
        name: key.name.clone(),
        attributes,
        statistics,
        apart_ms: interval.map(Millis::as_millis),
    }
}

fn attribute_to_json(value: &AttributeValue) -> Option<Value> {
    match value {
        AttributeValue::Text(text) => Some(text.clone().into()),
        AttributeValue::Bool(truth) => Some((*truth).into()),
        AttributeValue::Integer(number) => Some((*number).into()),
        AttributeValue::Other(_) => None,
    }
}

pub(super) fn router() -> Router<AgentApi> {
    Router::new().route(routes::SERIES, get(get_series))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    let operation = document.get("/v1/series", "Recently ingested series");
    operation.json_response::<quorate_api::SeriesList>(
        200,
        "The series, with the names and attributes that a policy can select",
    );
}

async fn get_series(State(api): State<AgentApi>) -> impl IntoResponse {
    let known = Arc::clone(&api.series.borrow());
    let (rules, window) = {
        let genesis = &api.in_force.borrow().genesis;
        (genesis.rules.number(), genesis.parameters.window)
    };
    let pieces = SeriesListBody { known, rules, window, next: Some(0), needs_comma: false };
    ([(header::CONTENT_TYPE, "application/json")], Body::new(pieces))
}

/// A [`SeriesList`](quorate_api::SeriesList) that is serialized while it is sent. A fleet's complete list
/// would take more memory than the rest of the replica.
struct SeriesListBody {
    known: Arc<KnownSeries>,
    rules: u32,
    window: Millis,
    /// The index of the next unselected series to serialize, or `None` when the list is complete.
    next: Option<usize>,
    needs_comma: bool,
}

impl SeriesListBody {
    /// Serializes the next chunk of `{"rules":..,"series":[..],"histograms":[..]}`, and advances `self.next`.
    ///
    /// The list has the `reported` series, which policies read, all in the first chunk. The `unselected`
    /// series, which no policy reads, follow in chunks, and `from` is the index of this chunk's first one.
    fn serialize_chunk(&mut self, from: usize) -> serde_json::Result<Bytes> {
        let KnownSeries { reported, unselected, catalog } = &*self.known;
        let end = unselected.len().min(from + SERIES_PER_CHUNK);
        let mut chunk = Vec::new();
        if from == 0 {
            chunk.extend(format!(r#"{{"rules":{},"series":["#, self.rules).bytes());
        }
        let mut append = |key: &SeriesKey, activity: &SeriesActivity| {
            if self.needs_comma {
                chunk.push(b',');
            }
            self.needs_comma = true;
            serde_json::to_writer(&mut chunk, &served_series(key, activity, catalog, self.window))
        };
        if from == 0 {
            for (key, activity) in reported {
                append(key, activity)?;
            }
        }
        for series in &unselected[from..end] {
            let key = series.key();
            // A series that is in both lists was already written with the reported ones.
            if !reported.contains_key(&key) {
                append(&key, &SeriesActivity::from_unselected(series, self.window))?;
            }
        }

        self.next = (end < unselected.len()).then_some(end);
        if self.next.is_none() {
            write_response_end(&mut chunk, catalog)?;
        }
        Ok(chunk.into())
    }
}

impl HttpBody for SeriesListBody {
    type Data = Bytes;
    type Error = serde_json::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Poll::Ready(self.next.take().map(|from| self.serialize_chunk(from).map(Frame::data)))
    }
}

/// Closes the list of series, adds the histograms' bucket bounds if there are any, and closes the response.
fn write_response_end(chunk: &mut Vec<u8>, catalog: &Catalog) -> serde_json::Result<()> {
    chunk.push(b']');
    let histograms: Vec<_> = catalog
        .histograms()
        .map(|(source, name, bounds)| ServedHistogram {
            source: source.clone(),
            name: name.to_owned(),
            bounds: bounds.to_vec(),
        })
        .collect();
    if !histograms.is_empty() {
        chunk.extend(br#","histograms":"#);
        serde_json::to_writer(&mut *chunk, &histograms)?;
    }
    chunk.push(b'}');
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{
        Arc, Body, KnownSeries, Millis, SERIES_PER_CHUNK, SeriesActivity, SeriesListBody, Statistic,
        served_series,
    };
    use quorate_api::SeriesList;
    use quorate_documents::{
        genesis::Parameters,
        observation::{AttributeValue, SeriesKey},
        rules::Rules,
    };
    use quorate_knowledge::{
        log::change::MergedWindow,
        windows::{selection::SeriesSelection, snapshot::Finality},
    };
    use quorate_monitor::{
        Batch, MetricKind, MetricSample, Monitor, MonitorParameters, SampleValue, UnixNanos,
    };
    use quorate_types::{CycleNumber, Quantity, SourceId, UnixMillis, WindowIndex};

    fn key(name: &str) -> SeriesKey {
        let source = SourceId::new("engine").expect("a valid name");
        let attributes = [
            ("pool".to_owned(), AttributeValue::Text("a".to_owned())),
            ("ratio".to_owned(), AttributeValue::Other("0.5".to_owned())),
        ];
        let resource = [("shard".to_owned(), AttributeValue::Integer(3))].into();
        SeriesKey { source, name: name.to_owned(), attributes: attributes.into(), resource }
    }

    fn closed_window(window: u64, names: &[&str]) -> MergedWindow {
        MergedWindow {
            window: WindowIndex::new(window),
            cycle: CycleNumber::new(window),
            closed_at: UnixMillis::ZERO,
            finality: Finality::Confirmed,
            reporters: Vec::new(),
            readings: Vec::new(),
            series: names.iter().map(|name| (key(name), BTreeMap::new())).collect(),
            by_report: BTreeMap::new(),
            uneven: Vec::new(),
        }
    }

    #[test]
    fn the_most_recent_series_are_kept_up_to_the_limit() {
        let mut known = KnownSeries::default();
        let names =
            |known: &KnownSeries| known.reported.keys().map(|key| key.name.clone()).collect::<Vec<_>>();
        known.record_window(&closed_window(1, &["a", "b"]), 3);
        known.record_window(&closed_window(2, &["b", "c"]), 3);
        assert_eq!(names(&known), ["a", "b", "c"]);
        known.record_window(&closed_window(3, &["d"]), 3);
        assert_eq!(names(&known), ["b", "c", "d"], "the least recently seen series is evicted");
        known.record_window(&closed_window(4, &["e", "f", "g", "h"]), 3);
        assert_eq!(names(&known).len(), 3);
    }

    #[tokio::test]
    async fn series_that_no_policy_names_are_listed_too_and_each_once() {
        let window = Millis::from_secs(10);
        for posted in [1, SERIES_PER_CHUNK, 2 * SERIES_PER_CHUNK + 1] {
            let mut monitor = Monitor::new(
                MonitorParameters::from_cluster_parameters(Rules::Two, &Parameters::for_window(window)),
                UnixMillis::ZERO,
            );
            monitor.set_selection(Arc::new(SeriesSelection::new([])));
            let (mut batch, measure) = (Batch::default(), SampleValue::Level(Quantity::ONE));
            let sample = MetricSample {
                kind: MetricKind::Gauge,
                start: UnixNanos::ZERO,
                time: UnixNanos::new(1),
                measure,
            };
            (0..posted).for_each(|nth| batch.push(&key(&nth.to_string()), sample.clone()));
            monitor.ingest(&batch, UnixMillis::ZERO);
            let mut known = KnownSeries {
                unselected: Arc::new(monitor.unselected_series().cloned().collect()),
                ..KnownSeries::default()
            };
            known.record_window(&closed_window(1, &["0", "reported"]), 3);
            let pieces = SeriesListBody {
                known: Arc::new(known),
                rules: 2,
                window,
                next: Some(0),
                needs_comma: false,
            };
            let body = axum::body::to_bytes(Body::new(pieces), usize::MAX).await.expect("the body is finite");
            let list: SeriesList = serde_json::from_slice(&body).expect("the chunks form one JSON list");
            assert_eq!((list.rules, list.series.len()), (2, posted + 1));
            assert!(
                list.series[2..].iter().all(|series| series.statistics == ["last", "min", "max", "mean"])
            );
        }
    }

    #[test]
    fn a_served_series_has_the_fields_that_a_policy_can_select() {
        let statistics = [Statistic::Mean, Statistic::Last].into();
        let known =
            SeriesActivity { last: WindowIndex::new(7), before: Some(WindowIndex::new(1)), statistics };
        let served = served_series(&key("queue"), &known, &super::Catalog::default(), Millis::from_secs(10));
        let text = serde_json::to_string(&served).expect("it has a JSON form");
        let expected = r#"{"source":"engine","name":"queue","attributes":{"pool":"a","shard":3},"statistics":["last","mean"],"apart_ms":60000}"#;
        assert_eq!(text, expected);
        assert_eq!(served.key().attributes.len(), 2);
    }
}
