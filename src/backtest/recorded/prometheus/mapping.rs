//! Maps the metrics and attributes that policies read to Prometheus names and labels.
//!
//! Invariant: no two queries return the same series of a policy.

use std::collections::{BTreeMap, BTreeSet};

use quorate_documents::{
    genesis::Genesis,
    governance::STANDARD_HA_LABELS,
    observation::{AttributeValue, Attributes, SeriesKey},
    policy::{Condition, Selector, Statistic},
};
use quorate_types::{Millis, SourceId};

/// The name under which the series `up` is replayed. A policy may map the name `up` to other series.
const SCRAPE_METRIC: &str = "quorate.backtest.up";

/// The user's mapping from the names in policies to those in Prometheus.
#[derive(Clone, Debug, Default)]
pub struct NameMapping {
    /// Pairs of `METRIC` or `SOURCE:METRIC`, and a Prometheus selector such as `up{job="a"}`.
    pub metrics: Vec<(String, String)>,
    /// Pairs of an attribute and a Prometheus label.
    pub labels: Vec<(String, String)>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum MappingError {
    #[error("no policy reads a metric named {0}")]
    UnknownMetric(String),
    #[error("no policy selects series by an attribute named {0}")]
    UnknownAttribute(String),
    #[error("the policies read {0} from several sources; map each one as SOURCE:{0}")]
    AmbiguousMetric(String),
    /// Two policy files read one metric as different types, so one set of samples cannot serve both.
    #[error(
        "the compared policies read {0} as different types (gauge, counter or histogram); test them separately"
    )]
    ConflictingTypes(String),
    /// A metric is mapped more than once.
    #[error("{0} is mapped twice")]
    Duplicate(String),
    /// The Prometheus side is not a plain selector.
    #[error(
        "{0:?} is not a metric name with optional label matchers, such as queue_depth{{env=\"prod\"}}; raw \
         samples are read, so functions and operators are not supported"
    )]
    NotASelector(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MetricType {
    Gauge,
    Counter,
    Histogram,
    /// The series `up`, which shows when each target was scraped.
    Scrape,
}

/// The request for one metric that policies read.
#[derive(Clone, Debug)]
pub struct MetricQuery {
    pub metric: String,
    /// The Prometheus selectors, without a range. A classic histogram needs two.
    pub selectors: Vec<String>,
    pub(super) metric_type: MetricType,
    /// The source of all results. If it is `None`, the `job` label is the source.
    source: Option<SourceId>,
    /// The source that all the policies' selectors name, if there is one.
    only_source: Option<SourceId>,
    /// The sources of this metric that other queries provide.
    mapped_sources: Vec<SourceId>,
    /// The attribute names that policies use, by Prometheus label.
    attributes: BTreeMap<String, String>,
    /// The selector of `up` for the targets that can have the metric.
    scrapes: String,
    /// The labels that identify the server within a high-availability pair. Remote write drops them too.
    pub(super) ha_labels: Vec<String>,
}

/// How the policies read one metric from one source.
#[derive(Default)]
struct MetricUsage<'a> {
    selectors: Vec<&'a Selector>,
    /// The statistics that each genesis reads, by its index.
    statistics: BTreeSet<(usize, Statistic)>,
}

type SourcesOfMetric<'a> = BTreeMap<Option<&'a SourceId>, MetricUsage<'a>>;

/// Returns the queries that fetch all series that the policies of `geneses` read. If any genesis tracks senders
/// (rules 4), queries for the `up` series of the scraped targets come first.
///
/// # Errors
/// Returns [`MappingError`] if the mapping is invalid, or names something that no policy reads.
pub fn plan_queries(geneses: &[&Genesis], mapping: &NameMapping) -> Result<Vec<MetricQuery>, MappingError> {
    let mut usage: BTreeMap<&str, SourcesOfMetric<'_>> = BTreeMap::new();
    let mut selectors = Vec::new();
    for (genesis_index, genesis) in geneses.iter().enumerate() {
        for (selector, statistic) in list_reads(genesis) {
            let known = usage.entry(&selector.name).or_default().entry(selector.source.as_ref()).or_default();
            known.selectors.push(selector);
            known.statistics.insert((genesis_index, statistic));
            selectors.push(selector);
        }
    }
    // A mapping for an attribute that no policy uses is most likely a typing error.
    let is_selected = |name: &str| selectors.iter().any(|selector| selector.attributes.contains_key(name));
    if let Some((attribute, _)) = mapping.labels.iter().find(|(attribute, _)| !is_selected(attribute)) {
        return Err(MappingError::UnknownAttribute(attribute.clone()));
    }
    let mut queries = build_metric_queries(usage, mapping)?;

    let ha_labels = list_ha_labels(geneses);
    for query in &mut queries {
        query.ha_labels.clone_from(&ha_labels);
    }
    if !geneses.iter().any(|genesis| genesis.rules.tracks_senders()) {
        return Ok(queries);
    }
    Ok(build_scrape_queries(&queries).into_iter().chain(queries).collect())
}

/// Returns the labels that distinguish the servers of a high-availability pair: the standard ones, and those
/// that the first genesis adds.
fn list_ha_labels(geneses: &[&Genesis]) -> Vec<String> {
    let mut ha_labels = Vec::from(STANDARD_HA_LABELS.map(str::to_owned));
    if let Some(first) = geneses.first() {
        ha_labels.extend(first.governance.ha_labels.iter().cloned());
    }
    ha_labels
}

/// Returns one query of `up` for each distinct source and selector of scrape targets in `queries`.
fn build_scrape_queries(queries: &[MetricQuery]) -> Vec<MetricQuery> {
    let mut scrape_queries = BTreeMap::new();
    for query in queries {
        scrape_queries.insert((query.source.clone(), query.scrapes.clone()), query.for_scrapes());
    }
    scrape_queries.into_values().collect()
}

/// Builds the queries for each metric in `usage`. A source for which `mapping` names a Prometheus selector gets a
/// query of its own. The other sources of a metric share one.
fn build_metric_queries(
    usage: BTreeMap<&str, SourcesOfMetric<'_>>,
    mapping: &NameMapping,
) -> Result<Vec<MetricQuery>, MappingError> {
    let mut mapped = BTreeMap::new();
    for (name, selector) in &mapping.metrics {
        let metric_and_source = find_metric(&usage, name)?;
        if mapped.insert(metric_and_source, split_selector(selector)?).is_some() {
            return Err(MappingError::Duplicate(name.clone()));
        }
    }
    let mut queries = Vec::new();
    for (metric, sources) in usage {
        let mut unmapped = MetricUsage::default();
        let mut mapped_sources = Vec::new();
        for (source, usage) in sources {
            if let Some((name, matchers)) = mapped.get(&(metric, source)) {
                let query =
                    MetricQuery::new(&usage, name, Vec::from_iter(matchers.map(str::to_owned)), mapping)?;
                queries.push(MetricQuery { source: source.cloned(), ..query });
                mapped_sources.extend(source.cloned());
            } else {
                unmapped.selectors.extend(usage.selectors);
                unmapped.statistics.extend(usage.statistics);
            }
        }
        if !unmapped.selectors.is_empty() {
            let source = unmapped.common_source();
            let job = source.map(|source| format!("job={}", quote(source.as_str())));
            queries.push(MetricQuery {
                mapped_sources,
                ..MetricQuery::new(&unmapped, metric, Vec::from_iter(job), mapping)?
            });
        }
    }
    Ok(queries)
}

/// Iterates over all that the policies read: their indicators, and the other two series of each conservation
/// check.
fn list_reads(genesis: &Genesis) -> impl Iterator<Item = (&Selector, Statistic)> {
    let balances = genesis.policies.iter().filter_map(|policy| {
        let Condition::Conservation { outflow, stock, .. } = &policy.condition else { return None };
        Some([(outflow, Statistic::Increase), (stock, Statistic::Last)])
    });
    genesis.indicators().map(|indicator| (&indicator.selector, indicator.statistic)).chain(balances.flatten())
}

/// Resolves `METRIC` or `SOURCE:METRIC`. Both names may contain colons, so it tries every known pair.
fn find_metric<'a>(
    usage: &BTreeMap<&'a str, SourcesOfMetric<'a>>,
    name: &str,
) -> Result<(&'a str, Option<&'a SourceId>), MappingError> {
    let pairs = usage.iter().flat_map(|(metric, sources)| sources.keys().map(|source| (*metric, *source)));
    let mut found = pairs.filter(|(metric, source)| {
        *metric == name || source.is_some_and(|source| format!("{source}:{metric}") == name)
    });
    let Some(pair) = found.next() else { return Err(MappingError::UnknownMetric(name.to_owned())) };
    if found.next().is_some() {
        return Err(MappingError::AmbiguousMetric(name.to_owned()));
    }
    Ok(pair)
}

/// Returns the `job="..."` matcher in a comma-separated list, unless its value contains a comma or a quote.
fn find_job_matcher(matchers: &str) -> Option<&str> {
    let has_whole_value = |matcher: &str| matcher.matches('"').count() == 2;
    matchers.split(',').map(str::trim).find(|matcher| matcher.starts_with("job=") && has_whole_value(matcher))
}

/// Splits `name{matchers}` into its two parts.
fn split_selector(text: &str) -> Result<(&str, Option<&str>), MappingError> {
    let invalid = || MappingError::NotASelector(text.to_owned());
    let (name, matchers) = match text.split_once('{') {
        Some((name, rest)) => (name.trim(), rest.trim_end().strip_suffix('}').ok_or_else(invalid)?),
        None => (text.trim(), ""),
    };
    // These characters show a PromQL expression, such as `rate(x[5m])`, which has no raw samples.
    let is_expression_syntax = |letter: char| letter.is_whitespace() || "()[]{}\"".contains(letter);
    if name.is_empty() || name.contains(is_expression_syntax) {
        return Err(invalid());
    }
    let matchers = matchers.trim().trim_end_matches(',');
    Ok((name, (!matchers.is_empty()).then_some(matchers)))
}

impl MetricQuery {
    /// Returns whether the policies read this metric from no other source.
    #[must_use]
    pub fn is_only_for(&self, source: &SourceId) -> bool {
        self.only_source.as_ref() == Some(source)
    }

    /// Builds the query for the Prometheus metric `name`. It extends the label `matchers` by the attributes
    /// on whose value all selectors in `usage` agree, if the label's name in Prometheus is certain.
    fn new(
        usage: &MetricUsage<'_>,
        name: &str,
        mut matchers: Vec<String>,
        mapping: &NameMapping,
    ) -> Result<Self, MappingError> {
        let first = usage.selectors[0];
        let attribute_names: BTreeSet<&String> =
            usage.selectors.iter().flat_map(|selector| selector.attributes.keys()).collect();
        let mut attribute_by_label = BTreeMap::new();
        for attribute in attribute_names {
            let mapped_label =
                mapping.labels.iter().find(|(name, _)| name == attribute).map(|(_, label)| label.clone());
            // A classic Prometheus name has only letters, digits and underscores. A name with other characters,
            // such as dots, may be stored unchanged or with underscores.
            let label = mapped_label.clone().unwrap_or_else(|| to_classic_name(attribute));
            let spelling = mapped_label.as_ref().unwrap_or(attribute);
            let is_name_certain = to_classic_name(spelling) == *spelling;
            // The server filters by a label only if all policies agree on its value, and its name is certain.
            if let Some(value) = first.attributes.get(attribute)
                && usage.selectors.iter().all(|selector| selector.attributes.get(attribute) == Some(value))
                && is_name_certain
            {
                matchers.push(format!("{label}={}", quote(&value.to_string())));
            }
            attribute_by_label.insert(label, attribute.clone());
        }

        // A classic histogram is stored as two metrics, so it needs a selector for each.
        let metric_type = usage.metric_type(name, &first.name)?;
        let metric_names = match metric_type {
            MetricType::Gauge | MetricType::Counter | MetricType::Scrape => vec![name.to_owned()],
            MetricType::Histogram => {
                let family = name.strip_suffix("_bucket").unwrap_or(name);
                vec![format!("{family}_bucket"), format!("{family}_sum")]
            }
        };
        let matchers: String = matchers.iter().flat_map(|matcher| [",", matcher]).collect();
        // `up` is selected only by `job`, because it lacks the metric's own labels.
        let job = find_job_matcher(&matchers).unwrap_or_default();
        let selectors =
            metric_names.iter().map(|name| format!("{{__name__={}{matchers}}}", quote(name))).collect();

        Ok(Self {
            metric: first.name.clone(),
            selectors,
            metric_type,
            source: None,
            only_source: usage.common_source().cloned(),
            mapped_sources: Vec::new(),
            attributes: attribute_by_label,
            scrapes: format!("up{{{job}}}"),
            ha_labels: Vec::new(),
        })
    }

    fn for_scrapes(&self) -> Self {
        Self {
            metric: SCRAPE_METRIC.to_owned(),
            selectors: vec![self.scrapes.clone()],
            metric_type: MetricType::Scrape,
            mapped_sources: Vec::new(),
            attributes: BTreeMap::new(),
            ..self.clone()
        }
    }

    /// Returns how long before a page the query's samples must start. A target's last two scrapes can be a lookback
    /// before its end marker takes effect.
    #[must_use]
    pub fn lead(&self, lookback: Millis) -> Millis {
        if self.metric_type == MetricType::Scrape { lookback.times(2) } else { Millis::ZERO }
    }

    /// Returns an expression for the series that have ended within the last `lookback`. Raw samples omit end markers.
    #[must_use]
    pub fn ended_series(&self, lookback: Millis) -> String {
        let selector = self.selectors.last().map_or("", String::as_str);
        format!("last_over_time({selector}[{}ms]) unless {selector}", lookback.as_millis())
    }

    /// Converts the labels of a Prometheus result to a series key. Returns `None` if its `job` is not a valid
    /// source, or belongs to another query.
    pub(super) fn series_key(&self, labels: &BTreeMap<String, String>) -> Option<SeriesKey> {
        let source = match &self.source {
            Some(source) => source.clone(),
            None => {
                let job = SourceId::new(labels.get("job").map_or("unknown_service", String::as_str)).ok()?;
                // A source that is mapped to another query must not also come from this one.
                if self.mapped_sources.contains(&job) {
                    return None;
                }
                job
            }
        };
        let is_attribute = |label: &str| match label {
            "__name__" => false,
            // `job` is the source, unless the mapping has fixed one.
            "job" => self.source.is_some(),
            "le" => self.metric_type != MetricType::Histogram,
            // The servers of a high-availability pair differ in these labels, but have the same series.
            _ => !self.ha_labels.iter().any(|name| name == label),
        };
        let attributes = labels.iter().filter(|(label, _)| is_attribute(label)).map(|(label, value)| {
            (self.attributes.get(label).unwrap_or(label).clone(), AttributeValue::Text(value.clone()))
        });
        Some(SeriesKey {
            source,
            name: self.metric.clone(),
            attributes: attributes.collect(),
            resource: Attributes::new(),
        })
    }
}

impl MetricUsage<'_> {
    /// Returns the source that all selectors name, if there is one.
    fn common_source(&self) -> Option<&SourceId> {
        let first = self.selectors.first()?;
        let is_shared = self.selectors.iter().all(|other| other.source == first.source);
        if is_shared { first.source.as_ref() } else { None }
    }

    /// Returns the type that each genesis implies, if they all imply the same. `name` is the metric's name
    /// in Prometheus.
    fn metric_type(&self, name: &str, name_in_policies: &str) -> Result<MetricType, MappingError> {
        let mut statistics_by_genesis: BTreeMap<usize, Vec<Statistic>> = BTreeMap::new();
        for (genesis_index, statistic) in &self.statistics {
            statistics_by_genesis.entry(*genesis_index).or_default().push(*statistic);
        }
        let mut types =
            statistics_by_genesis.values().map(|statistics| infer_type(statistics, name, name_in_policies));
        match types.next() {
            Some(first) if types.all(|other| other == first) => Ok(first),
            Some(_) | None => Err(MappingError::ConflictingTypes(name_in_policies.to_owned())),
        }
    }
}

/// Infers a metric's type from how the policies read it, and else from its Prometheus name.
fn infer_type(statistics: &[Statistic], name: &str, name_in_policies: &str) -> MetricType {
    let reads_quantile = statistics.iter().any(|statistic| statistic.quantile().is_some());
    // A mean implies a histogram only if the user has mapped the metric to a `_bucket` series.
    let is_mapped_to_buckets = name.ends_with("_bucket") && name != name_in_policies;
    if reads_quantile || (is_mapped_to_buckets && statistics.contains(&Statistic::Mean)) {
        return MetricType::Histogram;
    }
    // A metric that is also read in other ways is a counter only if its name suggests that.
    let is_read_in_one_way = statistics.len() == 1;
    let has_counter_suffix =
        ["_total", "_count", "_sum", "_bucket"].iter().any(|suffix| name.ends_with(suffix));
    if statistics.contains(&Statistic::Increase) && (is_read_in_one_way || has_counter_suffix) {
        return MetricType::Counter;
    }
    MetricType::Gauge
}

/// Replaces the characters that Prometheus 2 does not allow in names with underscores, as exporters do.
#[must_use]
pub fn to_classic_name(name: &str) -> String {
    name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_")
}

/// Quotes text as a `PromQL` string, whose escapes include those of JSON.
fn quote(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
