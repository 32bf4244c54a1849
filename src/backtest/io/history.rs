//! Reads a cluster's stored windows for a backtest, page by page.
//!
//! Each page comes from one replica. Invariant: a policy of the file that the statistics cannot answer ends
//! the backtest.

use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use crate::replays::{MAX_PERIOD, Replays};
use quorate_api::on_call::{StoredSeries, StoredWindow, WindowsPage};
use quorate_backtest::{
    SettingsError,
    recorded::{
        declared_name,
        stored::{StoredStatistics, find_unanswerable, needed_statistics},
    },
};
use quorate_client::{NoAnswer, ReplicaClient, answers::fetch_raw_page};
use quorate_documents::{
    finding::Interval,
    genesis::{Genesis, format_truncated_names},
    observation::{AttributeValue, Attributes, SeriesKey},
    policy::{Policy, Selector, Statistic},
};
use quorate_explain::text::{describe_selector, format_count, format_date, format_duration};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_types::{Millis, Quantity, UnixMillis, WindowIndex};

/// The maximum total size of the metric names in one request, which keeps its URL below 8 KB.
const MAX_NAME_BYTES_PER_REQUEST: usize = 2_000;

/// How often a page is requested before the next replica is tried. A replica refuses it while its database is busy.
const MAX_ATTEMPTS: u32 = 3;
const RETRY_BACKOFF: std::time::Duration = std::time::Duration::from_secs(1);

/// The reason why a cluster's stored windows could not be replayed.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error("the policies have a `window` of {}, but the cluster stores windows of {}", format_duration(*wanted), format_duration(*stored))]
    OtherWindow { wanted: Millis, stored: Millis },
    #[error("the window stored for {} does not have the policies' length of {}", format_date(*start), format_duration(*wanted))]
    WindowChanged { start: UnixMillis, wanted: Millis },
    #[error("the stored statistics are not enough to evaluate policy {policy}: {why}")]
    Unanswerable { policy: String, why: String },
    #[error("the cluster stored nothing in this period; {available}")]
    Empty { available: String },
    #[error("a replica sent a malformed value")]
    MalformedValue,
    #[error("no replica serves its stored windows: {}", .0.join("; "))]
    Unavailable(Vec<String>),
}

struct HistoryReader {
    /// The replicas that have not failed yet. The last one is asked.
    replicas: Vec<ReplicaClient>,
    statistics: String,
    selection: SeriesSelection,
    window: Millis,
    /// The starts of the oldest and the newest stored window.
    stored: Option<(UnixMillis, UnixMillis)>,
}

/// Replays the requested period, and returns a description of the input. If `is_open_ended`, the period ends
/// with the newest stored window, whatever this machine's clock shows. `in_force` is the cluster's current
/// genesis, which determines what it stores.
pub async fn replay(
    replicas: impl DoubleEndedIterator<Item = ReplicaClient>,
    in_force: &Genesis,
    is_open_ended: bool,
    replays: &mut Replays,
) -> Result<String, HistoryError> {
    let geneses = replays.geneses();
    let window = in_force.parameters.window;
    if let Some(other) = geneses.iter().find(|genesis| genesis.parameters.window != window) {
        return Err(HistoryError::OtherWindow { wanted: other.parameters.window, stored: window });
    }
    let mut reader = HistoryReader::new(replicas, &geneses, window);
    let groups = group_metric_names(reader.selection.selectors());
    if is_open_ended {
        // A replica cannot make the replay run for ever by claiming a window in the far future.
        let latest = replays.requested.start.plus(MAX_PERIOD);
        replays.requested.end = reader.fetch_end_of_history().await?.min(latest);
    }
    // Round down, because only whole windows are stored.
    let until = WindowIndex::from_time(replays.requested.end, window).start(window);
    let mut next = Some(replays.requested.start);
    let mut replayed_windows = 0;
    let mut incomplete_windows = 0;
    while let Some(since) = next {
        let (windows, next_start) = reader.read_complete_windows(&groups, since..until).await?;
        next = next_start;
        for stored in windows {
            check_answerable(replays, &stored)?;
            incomplete_windows += usize::from(stored.has_unknown || !stored.missed.is_empty());
            let step = stored.into_step(window, &mut replays.coverage);
            replays.feed(&step, window)?;
            replayed_windows += 1;
        }
    }
    let Some(replayed) = replays.replayed.clone() else {
        return Err(HistoryError::Empty { available: reader.describe_stored_period() });
    };
    let windows_in_period = replayed.end.since(replayed.start).as_millis() / window.as_millis();
    let missing = windows_in_period.saturating_sub(replayed_windows);
    warn_about_unknown_windows(replays, usize::try_from(missing).unwrap_or(usize::MAX), incomplete_windows);
    warn_about_unselected_series(replays, in_force);
    Ok(format!("the history of {}", reader.replicas.last().map_or("", ReplicaClient::url)))
}

/// Warns about the windows that are `missing` from the history, and the `doubtful` ones, in which the cluster
/// may have missed samples.
fn warn_about_unknown_windows(replays: &mut Replays, missing: usize, doubtful: usize) {
    if missing > 0 {
        let windows = format_count(missing, "window");
        let warning =
            format!("the history lacks {windows} of this period; policies read unknown values there");
        replays.warnings.push(warning);
    }
    if doubtful > 0 {
        let windows = format_count(doubtful, "window");
        replays.warnings.push(format!(
            "the cluster may have missed samples in {windows}; policies may read unknown values there"
        ));
    }
}

/// Joins the metrics' names with line feeds, into groups that each fit one request.
fn group_metric_names(selectors: &[Selector]) -> Vec<String> {
    let mut groups: Vec<String> = Vec::new();
    for name in selectors.iter().map(|selector| selector.name.as_str()).collect::<BTreeSet<_>>() {
        match groups.last_mut() {
            Some(group) if group.len() + name.len() < MAX_NAME_BYTES_PER_REQUEST => {
                group.extend(["\n", name]);
            }
            Some(_) | None => groups.push(name.to_owned()),
        }
    }
    groups
}

/// Fails if the window's statistics cannot answer a policy of the file. Such a policy of the baseline is only
/// left out of the comparison.
fn check_answerable(replays: &mut Replays, window: &StoredStatistics) -> Result<(), HistoryError> {
    if let Some((policy, why)) = find_unanswerable(&replays.file, window).first() {
        return Err(HistoryError::Unanswerable { policy: policy.name.clone(), why: why.to_string() });
    }
    for (policy, why) in replays.baseline.iter().flat_map(|baseline| find_unanswerable(baseline, window)) {
        let name = declared_name(&policy.name);
        if replays.not_compared.insert(name.to_owned()) {
            replays.warnings.push(format!("policy {name} is left out of the comparison: {why}"));
        }
    }
    Ok(())
}

/// Warns about the policy file's selectors that can match series that the cluster does not store. `in_force`
/// is the cluster's current genesis, whose policies determine what it stores.
fn warn_about_unselected_series(replays: &mut Replays, in_force: &Genesis) {
    // Under earlier rules, the cluster stores every series.
    if !in_force.rules.reports_carry_a_selection() {
        return;
    }
    let stored = SeriesSelection::from_genesis(in_force);
    // A selector is covered if every series with its source and attributes is stored, whatever else it has.
    let is_covered = |selector: &Selector| match &selector.source {
        Some(source) => stored.includes_series(&SeriesKey {
            source: source.clone(),
            name: selector.name.clone(),
            attributes: selector.attributes.clone(),
            resource: Attributes::new(),
        }),
        None => stored.selectors().binary_search(selector).is_ok(),
    };
    let coverage = replays.coverage.by_selector(&replays.file);
    let selectors = coverage.iter().map(|covered| covered.selector);
    let uncovered = Vec::from_iter(selectors.filter(|selector| !is_covered(selector)).map(describe_selector));
    if !uncovered.is_empty() {
        replays.warnings.push(format!(
            "the cluster stores only the series that its policies read, so the history may lack some or all of \
             {}; add the policy in shadow mode to store them from now on",
            format_truncated_names(uncovered)
        ));
    }
}

impl HistoryReader {
    /// Creates a reader of the series and statistics that the policies of `geneses` need.
    fn new(
        replicas: impl DoubleEndedIterator<Item = ReplicaClient>,
        geneses: &[&Genesis],
        window: Millis,
    ) -> Self {
        let selectors = geneses.iter().flat_map(|genesis| &genesis.policies).flat_map(Policy::selectors);
        let statistics: BTreeSet<Statistic> =
            geneses.iter().flat_map(|genesis| needed_statistics(genesis)).collect();
        Self {
            // The list is used as a stack, so the first replica to ask comes last.
            replicas: replicas.rev().collect(),
            statistics: Vec::from_iter(statistics.into_iter().map(Statistic::as_str)).join(","),
            selection: SeriesSelection::new(selectors),
            window,
            stored: None,
        }
    }

    /// Returns the end of the newest stored window.
    async fn fetch_end_of_history(&mut self) -> Result<UnixMillis, HistoryError> {
        // A request for no metrics and no time returns only the range of the stored windows.
        let empty = self.fetch("", &(UnixMillis::ZERO..UnixMillis::ZERO)).await?;
        Ok(empty.newest_ms.unwrap_or_default().plus(self.window))
    }

    fn describe_stored_period(&self) -> String {
        let Some((oldest, newest)) = self.stored else { return "it has none yet".to_owned() };
        format!("it has windows from {} to {}", format_date(oldest), format_date(newest.plus(self.window)))
    }

    /// Returns the key of each series that a policy reads, by its ID in a page. A replica sends all series of a
    /// metric, so the others are left out.
    fn selected_keys(
        &self,
        series: impl IntoIterator<Item = (String, StoredSeries)>,
    ) -> BTreeMap<u64, SeriesKey> {
        let mut keys = BTreeMap::new();
        for (id, series) in series {
            let Ok(id) = id.parse() else { continue };
            let key = to_series_key(series);
            if self.selection.is_read_by_selector(&key) {
                keys.insert(id, key);
            }
        }
        keys
    }

    /// Reads the first windows of `period`, with the metrics of all `groups`. Returns them, and the time at
    /// which to continue if the period has more.
    async fn read_complete_windows(
        &mut self,
        groups: &[String],
        period: Range<UnixMillis>,
    ) -> Result<(Vec<StoredStatistics>, Option<UnixMillis>), HistoryError> {
        let mut windows = BTreeMap::new();
        // The first group of metrics decides where this page ends. The others are read up to the same time.
        let next_start = self.read_page(&groups[0], period.clone(), &mut windows).await?;
        let end = next_start.unwrap_or(period.end);
        for metrics in &groups[1..] {
            let mut unread_from = Some(period.start);
            while let Some(since) = unread_from {
                unread_from = self.read_page(metrics, since..end, &mut windows).await?;
            }
        }
        // The newest window may be stored between two requests, and would then lack some metrics.
        let complete = windows.into_values().filter(|(_, groups_read)| *groups_read == groups.len());
        Ok((complete.map(|(stored, _)| stored).collect(), next_start))
    }

    /// Adds one page to `windows`, which also counts the pages that had each window. Returns the start of the
    /// next page, or `None` if this is the last one in `period`. `metrics` has the names of the metrics,
    /// separated by line feeds.
    async fn read_page(
        &mut self,
        metrics: &str,
        period: Range<UnixMillis>,
        windows: &mut BTreeMap<UnixMillis, (StoredStatistics, usize)>,
    ) -> Result<Option<UnixMillis>, HistoryError> {
        let page = self.fetch(metrics, &period).await?;
        self.stored = page.oldest_ms.zip(page.newest_ms);
        let keys = self.selected_keys(page.series);
        let page_end = page.next.map_or(period.end, |next| next.min(period.end));
        let page_period = period.start..page_end;
        for StoredWindow { start_ms, index, missed, has_unknown, values } in page.windows {
            let window = WindowIndex::new(index);
            if window.start(self.window) != start_ms || !page_period.contains(&start_ms) {
                return Err(HistoryError::WindowChanged { start: start_ms, wanted: self.window });
            }
            let empty = || (StoredStatistics { window, series: BTreeMap::new(), missed, has_unknown }, 0);
            let (stored, pages) = windows.entry(start_ms).or_insert_with(empty);
            *pages += 1;
            for (id, statistic, median, low, high) in values {
                let Some(key) = keys.get(&id) else { continue };
                let statistic = Statistic::ALL.into_iter().find(|known| known.as_str() == statistic);
                let statistic = statistic.ok_or(HistoryError::MalformedValue)?;
                let value = parse_interval(&median, low.as_deref(), high.as_deref())?;
                stored.series.entry(key.clone()).or_default().insert(statistic, value);
            }
        }
        // A cursor that does not advance, or lies beyond the requested period, ends the paging.
        Ok(page.next.filter(|next| period.start < *next && *next <= period.end))
    }

    /// Fetches a page from the first replica that can serve it. A replica that fails is not asked again.
    async fn fetch(
        &mut self,
        metrics: &str,
        period: &Range<UnixMillis>,
    ) -> Result<WindowsPage, HistoryError> {
        let query = [
            ("metrics", Some(metrics.to_owned())),
            ("statistics", Some(self.statistics.clone())),
            ("since", Some(period.start.as_millis().to_string())),
            ("until", Some(period.end.as_millis().to_string())),
        ];
        let mut errors = Vec::new();
        while let Some(replica) = self.replicas.last() {
            let error = match self.fetch_with_retries(replica, &query).await {
                Ok(body) => match serde_json::from_slice(&body) {
                    Ok(page) => return Ok(page),
                    Err(error) => format!("{}: the response is malformed: {error}", replica.url()),
                },
                Err(error) => error.to_string(),
            };
            errors.push(error);
            self.replicas.pop();
        }
        errors.dedup();
        Err(HistoryError::Unavailable(errors))
    }

    /// Requests a page from one replica, and returns the body. Once a page has been served, an error most likely
    /// means a busy database, so the request is retried.
    async fn fetch_with_retries(
        &self,
        replica: &ReplicaClient,
        query: &[(&str, Option<String>)],
    ) -> Result<Vec<u8>, NoAnswer> {
        let has_read_a_page = self.stored.is_some();
        let mut attempts = 0;
        loop {
            attempts += 1;
            let response = fetch_raw_page(replica, "/v1/windows", query).await;
            let should_retry = response.is_err() && has_read_a_page && attempts < MAX_ATTEMPTS;
            if !should_retry {
                return response;
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }
}

/// Parses a stored value. A replica omits an end of the range that equals the median.
fn parse_interval(median: &str, low: Option<&str>, high: Option<&str>) -> Result<Interval, HistoryError> {
    let parse = |text: &str| text.parse::<Quantity>().map_err(|_| HistoryError::MalformedValue);
    let median = parse(median)?;
    Ok(Interval { low: low.map_or(Ok(median), parse)?, median, high: high.map_or(Ok(median), parse)? })
}

fn to_series_key(series: StoredSeries) -> SeriesKey {
    let StoredSeries { source, name, attributes, resource } = series;
    let [attributes, resource] = [attributes, resource]
        .map(|map| map.into_iter().map(|(name, value)| (name, to_attribute_value(value))).collect());
    SeriesKey { source, name, attributes, resource }
}

fn to_attribute_value(value: Value) -> AttributeValue {
    match (value.as_i64(), value) {
        (Some(number), _) => AttributeValue::Integer(number),
        (None, Value::String(text)) => AttributeValue::Text(text),
        (None, Value::Bool(truth)) => AttributeValue::Bool(truth),
        (None, other) => AttributeValue::Other(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_runtime::http::client::HttpClient;

    #[tokio::test]
    async fn each_replica_gets_all_attempts() {
        // The client refuses these addresses at once, so only the backoff takes time.
        let replicas = ["ftp://r0", "ftp://r1"].map(|url| ReplicaClient::new(HttpClient::new(), url));
        let mut reader = HistoryReader::new(replicas.into_iter(), &[], Millis::from_secs(10));
        reader.stored = Some((UnixMillis::ZERO, UnixMillis::ZERO));
        let started = tokio::time::Instant::now();
        assert!(matches!(reader.fetch_end_of_history().await, Err(HistoryError::Unavailable(_))));
        assert!(started.elapsed() >= 2 * (MAX_ATTEMPTS - 1) * RETRY_BACKOFF);
    }
}
