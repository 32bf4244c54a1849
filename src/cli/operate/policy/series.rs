//! `quorate check`: validates a policy file, and checks that the cluster has the series that it refers
//! to.
//!
//! The command contacts a replica only if `--replica` or `QUORATE_REPLICAS` names one. Invariant: an unknown
//! series is a warning, not an error, because an engine may not have sent it yet.

use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::PathBuf,
};

use crate::common::unmatched;
use crate::{Failure, common::connection::AccessFlags, output::CliOutput};
use quorate_analyze::series::DetectionMethod;
use quorate_api::{SeriesList, ServedHistogram, ServedSeries};
use quorate_client::served_genesis;
use quorate_config::unmatched::{KnownObjects, UnmatchedName};
use quorate_config::{
    PolicyFile, attribute_text,
    coverage::{CoverageReport, TemplateCoverage},
    time_zones::{next_periods, time_zone_warnings},
    warnings_under_rules,
};
use quorate_documents::{
    genesis::{Genesis, format_truncated_names},
    observation::SeriesKey,
    policy::{Condition, DetectorSpec, Indicator, Policy, Selector},
    rules::Rules,
};
use quorate_knowledge::fold::preview_members;
use quorate_knowledge::windows::selection::SeriesLookup;
use quorate_runtime::{clock::wall_clock, config_file::suggestion_suffix};
use quorate_types::Millis;

/// The maximum number of series listed per policy instance. An Airflow DAG has one series for each of its
/// tasks.
const MAX_SERIES_LISTED: usize = 20;
/// The maximum number of targets for which the policy check explains why a selector matches no series.
const MAX_REASONS_LISTED: usize = 10;

/// The number of upcoming periods that are listed for each calendar.
const PERIODS_LISTED: usize = 3;

/// Check a policy file

#[derive(Debug, clap::Args)]
pub(crate) struct PolicyCheckArgs {
    /// The file [default: the team's policy file]
    #[arg(env = crate::common::profile::POLICY_VARIABLE, hide_env = true)]
    pub(crate) file: PathBuf,
    /// A replica's address; each policy instance is listed with the series that it matches there [default:
    /// the first replica of the profile or QUORATE_REPLICAS that responds; if none responds, a warning is printed]
    #[arg(long, value_name = "URL")]
    replica: Option<String>,
    /// The replicas to try in turn, from the environment or the profile.
    #[arg(long = "try-replicas", env = "QUORATE_REPLICAS", value_delimiter = ',', hide = true)]
    listed: Vec<String>,

    #[command(flatten)]
    access: AccessFlags,
}

/// Checks the policy file and prints the result. Returns whether it has warnings.
///
/// # Errors
/// Returns [`Failure`] with code 78 if the file is invalid, and 1 if the replica does not respond.
pub(crate) async fn run(arguments: PolicyCheckArgs, output: CliOutput) -> Result<bool, Failure> {
    let file = PolicyFile::read(&arguments.file).map_err(Failure::config_error)?;
    let mut series_count = None;
    let mut warnings = Vec::new();
    let mut instances = Vec::new();
    let file_genesis = file.placeholder_genesis();
    let FetchedState { in_force, series: list } =
        fetch_series_and_policies(&arguments, needs_members(file_genesis), &mut warnings).await?;
    // A file does not list its patterns' members, so they come from the policies in force.
    let genesis = &match &in_force {
        Some(in_force) => preview_members(file_genesis, in_force),
        None => file_genesis.clone(),
    };
    if let Some(list) = list {
        series_count = Some(list.series.len());
        instances = check_against_series(&file, genesis, list, &mut warnings);
    }

    // Warnings fail `--strict` and notes do not. A text that is in both lists stays only as a warning.
    let mut coverage = CoverageReport::from_genesis(genesis, in_force.as_ref());
    let rules_warnings = warnings_under_rules(genesis);
    let mut notes = file.advisory_notes();
    notes.extend(coverage.take_note(genesis));
    notes.retain(|note| !rules_warnings.contains(note));
    let known = if in_force.is_some() { KnownObjects::Members } else { KnownObjects::None };
    let unmatched_names = unmatched::find(genesis, known, &arguments.access).await;
    add_unmatched_names(unmatched_names, &mut notes, &mut warnings);

    let report = PolicyCheckReport {
        file: arguments.file.display().to_string(),
        policies: genesis.declarations().count(),
        series: series_count,
        instances,
        templates: coverage.templates,
        calendars: genesis
            .governance
            .calendars
            .iter()
            .map(|(name, calendar)| (name.clone(), next_periods(calendar, wall_clock(), PERIODS_LISTED)))
            .collect(),
        notes,
        warnings: [
            file.relay_warnings(),
            file.conflict_warnings(),
            rules_warnings,
            time_zone_warnings(&genesis.governance, wall_clock()),
            coverage.warnings,
            warnings,
        ]
        .concat(),
    };
    output.event(&report)?;
    Ok(!report.warnings.is_empty())
}

/// Adds a message for each name that matches no object of the engine. It is a warning if the name nearly
/// matches one, which suggests a typo, and otherwise a note.
fn add_unmatched_names(names: Vec<UnmatchedName>, notes: &mut Vec<String>, warnings: &mut Vec<String>) {
    for name in names {
        // The offline check may have produced the same message, without the suggestion at its end.
        notes.retain(|note| !name.text.starts_with(note));
        if name.is_near {
            warnings.push(name.text);
        } else {
            notes.push(name.text);
        }
    }
}

/// Adds a warning for each policy and target that does not fit a replica's series, and returns the series that
/// each instance of a template would read.
fn check_against_series(
    file: &PolicyFile,
    genesis: &Genesis,
    list: SeriesList,
    warnings: &mut Vec<String>,
) -> Vec<InstanceMatches> {
    // If the replica runs a rules version that this binary does not support, use the newest supported one.
    let rules = Rules::from_number(list.rules).unwrap_or(Rules::NEWEST);
    let reported: Vec<ReportedSeries> = list.series.into_iter().map(ReportedSeries::from).collect();
    let index = ReportedSeriesIndex::new(rules, genesis.parameters.longest_hold, &reported);
    let under_replica_rules = Genesis { rules, ..genesis.clone() };
    if let Err(error) = under_replica_rules.check() {
        warnings.push(error.to_string());
    }

    let mut matches = Vec::new();
    for (policy, indices) in genesis.declarations() {
        // A condition on a calendar reads no series.
        if policy.calendar_condition().is_some() {
            continue;
        }
        let instances = &genesis.policies[indices];
        warnings.extend(policy_warnings(&policy.name, instances, &index));
        warnings.extend(
            instances
                .iter()
                .find_map(|instance| bucket_warning(&policy.name, instance, rules, &list.histograms)),
        );
        if policy.for_each.is_some() {
            matches.extend(instances.iter().map(|instance| InstanceMatches::from_policy(instance, &index)));
        }
    }
    warnings.extend(unmatched_state_selector_warnings(file, &index));
    matches
}

/// The data from a replica. It is empty if no replica was queried, or none responded.
#[derive(Default)]
struct FetchedState {
    in_force: Option<Genesis>,
    series: Option<SeriesList>,
}

fn needs_members(outline: &Genesis) -> bool {
    !outline.templates().is_empty() || !outline.patterns().is_empty()
}

/// Fetches a replica's series, and its policies if needed.
///
/// Without `--replica`, it tries each replica in `QUORATE_REPLICAS` (`arguments.listed`), or else those in
/// the root. If none responds, it adds a warning and returns an empty state. If there is none to try, the
/// check is offline, and the state is empty without a warning.
async fn fetch_series_and_policies(
    arguments: &PolicyCheckArgs,
    needs_policies: bool,
    warnings: &mut Vec<String>,
) -> Result<FetchedState, Failure> {
    // The user named this replica, so its failure is an error.
    if let Some(replica) = &arguments.replica {
        return fetch_state(&arguments.access, Some(replica), needs_policies).await;
    }
    let mut last_failure = None;
    // Each candidate is a replica's URL, or `None` for the API addresses in the root.
    let mut candidates: Vec<Option<&str>> =
        arguments.listed.iter().filter(|url| !url.is_empty()).map(|url| Some(url.as_str())).collect();
    if arguments.listed.is_empty() && arguments.access.access_to(&arguments.listed).has_key_and_addresses() {
        candidates.push(None);
    }
    for replica in candidates {
        match fetch_state(&arguments.access, replica, needs_policies).await {
            Ok(fetched) => return Ok(fetched),
            Err(failure) => last_failure = Some(failure.to_string()),
        }
    }
    if let Some(failure) = last_failure {
        let why = failure.lines().next().unwrap_or_default();
        warnings.push(format!(
            "the series were not checked, because no replica in QUORATE_REPLICAS responded: {why}"
        ));
    }
    Ok(FetchedState::default())
}

/// Fetches the series from one replica, and the policies in force if it `needs_policies`. Without a URL in
/// `replica`, it uses the API addresses in the root.
async fn fetch_state(
    access: &AccessFlags,
    replica: Option<&str>,
    needs_policies: bool,
) -> Result<FetchedState, Failure> {
    let client = access.access_to(replica).connect_to_one().await?;
    let in_force = if needs_policies {
        Some(client.with_members(served_genesis(&client.fetch_policies().await?)?).await?)
    } else {
        None
    };
    Ok(FetchedState { in_force, series: Some(client.fetch_series().await?) })
}

/// Returns the warnings for a policy or for the instances of a template. A problem that affects many
/// instances is reported once.
fn policy_warnings(name: &str, instances: &[Policy], known: &ReportedSeriesIndex<'_>) -> Vec<String> {
    let mut warnings = unmatched_instance_warnings(name, instances, known);

    // Each of these problems is reported only for the first instance that has it.
    let what = format!("policy {name}");
    for policy in instances {
        let missing = Vec::from_iter(missing_statistic_warnings(&what, policy, known));
        if !missing.is_empty() {
            warnings.extend(missing);
            break;
        }
    }
    warnings.extend(instances.iter().find_map(|policy| sample_interval_warning(&what, policy, known)));
    warnings.extend(instances.iter().find_map(|policy| missing_label_warning(&what, policy, known)));
    warnings
}

/// Returns warnings about the selectors that match no series, for the first of the `instances` of the policy
/// `name` that has one. A `failing` condition gets none once any of its selectors matches.
fn unmatched_instance_warnings(
    name: &str,
    instances: &[Policy],
    known: &ReportedSeriesIndex<'_>,
) -> Vec<String> {
    // A `failing` condition counts failures and successes, and an engine exports each counter only after its
    // first event. So one series for any instance shows that the selectors are right.
    let has_any_series = |policy: &Policy| {
        policy.selectors().into_iter().any(|selector| known.matching_series(selector).next().is_some())
    };
    let is_failing_condition = |policy: &Policy| matches!(policy.condition, Condition::Failing(_));
    if instances.iter().any(|policy| is_failing_condition(policy) && has_any_series(policy)) {
        return Vec::new();
    }

    let unmatched: Vec<&Policy> =
        instances.iter().filter(|policy| known.has_unmatched_selector(policy.selectors())).collect();
    let Some(first) = unmatched.first() else { return Vec::new() };
    let all = instances.len();
    let what = match unmatched.len() {
        1 => format!("policy {}", first.name),
        count => {
            format!("in {count} of the {all} instances of policy {name}, such as {}, a selector", first.name)
        }
    };
    unmatched_selector_warnings(&what, first.selectors(), known).collect()
}

/// Returns a warning if the policy's threshold lies inside a histogram bucket, so that the comparison cannot
/// be decided.
fn bucket_warning(
    name: &str,
    policy: &Policy,
    rules: Rules,
    histograms: &[ServedHistogram],
) -> Option<String> {
    let Selector { source, name: metric, .. } = &policy.indicator.selector;
    let is_read = |histogram: &&ServedHistogram| {
        histogram.name == *metric && source.as_ref().is_none_or(|source| *source == histogram.source)
    };
    let why = histograms.iter().filter(is_read).find_map(|histogram| {
        quorate_monitor::explain_undecidable_threshold(policy, rules, &histogram.bounds)
    })?;
    Some(format!("policy {name}: {why}"))
}

/// Returns warnings about the targets whose `seen` selector, which selects the series that report its actual
/// state, matches no series. Only the first few targets get their own warning with a reason, because finding
/// one scans all series.
fn unmatched_state_selector_warnings(file: &PolicyFile, known: &ReportedSeriesIndex<'_>) -> Vec<String> {
    let mut targets =
        file.state_series_selectors().filter(|(_, selectors)| known.has_unmatched_selector(*selectors));
    let mut reported = Vec::new();
    for (target, selectors) in targets.by_ref().take(MAX_REASONS_LISTED) {
        reported.extend(unmatched_selector_warnings(&format!("`seen` of target {target}"), selectors, known));
    }
    let more = format_truncated_names(targets.map(|(target, _)| target));
    if !more.is_empty() {
        reported.push(format!("`seen` also matches no series for these targets: {more}"));
    }
    reported
}

/// A policy instance that the file would create, and the series that it would read.
#[derive(Debug, Serialize)]
struct InstanceMatches {
    name: String,
    /// The number of matching series.
    finds: usize,
    /// The first matching series, at most [`MAX_SERIES_LISTED`].
    series: Vec<String>,
}

impl InstanceMatches {
    /// Counts the series that a policy matches, and formats the first few as `name{attribute=value}`.
    fn from_policy(policy: &Policy, known: &ReportedSeriesIndex<'_>) -> Self {
        let selectors = BTreeSet::from_iter(policy.selectors());
        let mut found = selectors.into_iter().flat_map(|selector| known.matching_series(selector));
        let text = |ReportedSeries { key, .. }: &ReportedSeries| {
            let attributes: BTreeMap<_, _> = key.resource.iter().chain(key.attributes.iter()).collect();
            let attributes: Vec<String> = attributes
                .iter()
                .map(|(name, value)| format!("{}={}", name.escape_debug(), attribute_text(value)))
                .collect();
            format!("{}{{{}}}", key.name, attributes.join(","))
        };
        let series: Vec<String> = found.by_ref().take(MAX_SERIES_LISTED).map(text).collect();
        let unlisted = found.count();
        Self { name: policy.name.clone(), finds: series.len() + unlisted, series }
    }
}

/// A series that the cluster has received.
struct ReportedSeries {
    key: SeriesKey,
    statistics: Vec<String>,
    /// The interval between the most recent samples.
    apart: Option<Millis>,
}

impl From<ServedSeries> for ReportedSeries {
    fn from(served: ServedSeries) -> Self {
        Self { key: served.key(), apart: served.apart_ms.map(Millis::new), statistics: served.statistics }
    }
}

/// The series that the cluster has received, indexed for lookup by selector.
struct ReportedSeriesIndex<'a> {
    series: &'a [ReportedSeries],
    lookup: SeriesLookup<'a, ReportedSeries>,
    /// How long a sender's value lasts, if the cluster's rules track senders.
    lookback: Option<Millis>,
}

impl<'a> ReportedSeriesIndex<'a> {
    fn new(rules: Rules, lookback: Millis, series: &'a [ReportedSeries]) -> Self {
        let lookup = SeriesLookup::new(rules, series.iter().map(|posted| (&posted.key, posted)));
        Self { series, lookup, lookback: rules.tracks_senders().then_some(lookback) }
    }

    fn matching_series(&self, selector: &Selector) -> impl Iterator<Item = &'a ReportedSeries> {
        self.lookup.matching_values(selector)
    }

    fn has_unmatched_selector<'s>(&self, selectors: impl IntoIterator<Item = &'s Selector>) -> bool {
        selectors.into_iter().any(|selector| self.matching_series(selector).next().is_none())
    }
}

/// Returns a warning for each selector that matches no series.
fn unmatched_selector_warnings<'a>(
    what: &str,
    selectors: impl IntoIterator<Item = &'a Selector>,
    known: &ReportedSeriesIndex<'_>,
) -> impl Iterator<Item = String> {
    let missing = selectors.into_iter().filter(|selector| known.matching_series(selector).next().is_none());
    missing.map(move |selector| format!("{what} selects nothing: {}", no_match_reason(selector, known)))
}

/// Returns a warning for each statistic that the policy reads but its series lack, such as the last value of
/// a counter.
fn missing_statistic_warnings(
    what: &str,
    policy: &Policy,
    known: &ReportedSeriesIndex<'_>,
) -> impl Iterator<Item = String> {
    let indicators = std::iter::once(&policy.indicator).chain(policy.condition.additional_indicators());
    indicators.filter_map(move |Indicator { selector, statistic, .. }| {
        let available: BTreeSet<&str> = known
            .matching_series(selector)
            .flat_map(|series| &series.statistics)
            .map(String::as_str)
            .collect();
        let name = &selector.name;
        let statistic = statistic.as_str();
        // A selector that matches no series has its own warning.
        let lacks = !available.is_empty() && !available.contains(statistic);
        let available = available.into_iter().collect::<Vec<_>>().join(", ");
        lacks.then(|| {
            format!(
                "{what} reads `{statistic}` of {name}, but that series has only these statistics: {available}"
            )
        })
    })
}

/// Returns a warning if a policy with `failing` filters its series by a label that none of them has.
fn missing_label_warning(what: &str, policy: &Policy, known: &ReportedSeriesIndex<'_>) -> Option<String> {
    let Condition::Failing(failing) = &policy.condition else { return None };
    let filters =
        [(&policy.indicator, &failing.failure_filter), (&failing.successes, &failing.success_filter)];
    filters.into_iter().find_map(|(Indicator { selector, .. }, filter)| {
        let keys = Vec::from_iter(known.matching_series(selector).map(|series| &series.key));
        let has_label =
            |key: &SeriesKey, label: &String| key.attributes.get(label).or(key.resource.get(label)).is_some();
        // A selector that matches no series has its own warning.
        let is_missing = |label: &&String| !keys.is_empty() && !keys.iter().any(|key| has_label(key, label));
        let label = filter.only.keys().chain(filter.except.keys()).find(is_missing)?;
        Some(format!("{what} filters {} by the label `{label}`, which none of its series has", selector.name))
    })
}

/// Returns a warning if the samples of a policy's series are too far apart for one of its durations, or so far
/// apart that its detector needs more than an hour to learn.
fn sample_interval_warning(what: &str, policy: &Policy, known: &ReportedSeriesIndex<'_>) -> Option<String> {
    let selector = &policy.indicator.selector;
    // The shortest time between two samples, in any of the matching series.
    let interval = known.matching_series(selector).filter_map(|series| series.apart).min()?;
    let name = &selector.name;
    let seconds = interval.as_millis() / 1000;
    let twice = 2 * seconds;

    // Only the first problem is reported.
    if may_miss_increases(policy, interval, known.lookback) {
        return Some(format!(
            "{what} may miss events: samples of {name} arrive {seconds} s apart, and an increase is certain \
             only if both of its samples lie within `over`; set `over` to at least {twice} s"
        ));
    }
    if policy.silence_duration().is_some_and(|silence| silence <= interval) {
        return Some(format!(
            "{what} can fire between two exports: samples of {name} arrive {seconds} s apart; allow a \
             silence of at least {twice} s"
        ));
    }
    // `hold` is the policy's `for`, which is zero if it is not set.
    if let Condition::Threshold { hold, .. } = &policy.condition
        && *hold > Millis::ZERO
        && *hold < interval
    {
        return Some(format!(
            "{what} acts after {seconds} s, regardless of `for`: the policy needs a second sample to \
             confirm the condition, and samples of {name} arrive {seconds} s apart"
        ));
    }
    let hours = long_learning_hours(policy, seconds)?;
    Some(format!(
        "{what} must learn for {hours} h before it can detect anything: samples of {name} arrive {seconds} s \
         apart"
    ))
}

/// Returns whether a threshold's `over` is too short to always contain two samples that are `interval` apart.
fn may_miss_increases(policy: &Policy, interval: Millis, lookback: Option<Millis>) -> bool {
    // The lookback is how long a sample stays valid. A longer gap separates rare events, and is not the
    // sender's export interval.
    let is_export_interval = lookback.is_some_and(|lookback| interval <= lookback);
    let is_threshold = matches!(policy.condition, Condition::Threshold { .. });
    is_threshold && is_export_interval && policy.over.is_some_and(|over| over < interval.times(2))
}

/// Returns the whole hours for which the policy's detector must learn from samples that are
/// `interval_seconds` apart, if that takes more than an hour. Only detectors that fire on a single value are
/// checked.
fn long_learning_hours(policy: &Policy, interval_seconds: u64) -> Option<u64> {
    const MINUTE_SECONDS: u64 = 60;
    const HOUR_MINUTES: u64 = 60;
    let Condition::Detection { detection, .. } = &policy.condition else { return None };
    if !detection.fires_on_single_value() {
        return None;
    }
    // All other detectors are estimated with the warm-up of the outlier detector.
    let method = if matches!(**detection, DetectorSpec::LevelShift) {
        DetectionMethod::LevelShift
    } else {
        DetectionMethod::Outlier
    };
    let minutes = method.warm_up_samples() * interval_seconds / MINUTE_SECONDS;
    (minutes > HOUR_MINUTES).then_some(minutes / HOUR_MINUTES)
}

/// Explains why a selector matches no series: no series has its name, none its source, or none its
/// attributes.
fn no_match_reason(selector: &Selector, known: &ReportedSeriesIndex<'_>) -> String {
    let keys = || known.series.iter().map(|series| &series.key);
    let named: Vec<&SeriesKey> = keys().filter(|key| key.name == selector.name).collect();
    let Some(first) = named.first() else {
        let near = suggestion_suffix(&selector.name, keys().map(|key| key.name.as_str()));
        // Without a similar name, a typo is unlikely, and the points may have been rejected.
        let refused = if near.is_empty() {
            "; if a source sends it, see `quorate status` for rejected points"
        } else {
            ""
        };
        return format!("no series {} was reported recently{near}{refused}", selector.name);
    };
    if let Some(source) = &selector.source
        && named.iter().all(|key| key.source != *source)
    {
        return format!(
            "{} was reported for {}, but not for {source}; if {source} sends it, see `quorate status` \
             for rejected points",
            selector.name, first.source
        );
    }
    let attributes: Vec<String> =
        first.attributes.iter().map(|(name, value)| format!("{name} = {}", attribute_text(value))).collect();
    let attributes = if attributes.is_empty() { "none".to_owned() } else { attributes.join(", ") };
    format!(
        "{} was reported only with attributes that the selector does not match, such as {attributes}",
        selector.name
    )
}

#[derive(Debug, Serialize)]
struct PolicyCheckReport {
    file: String,
    policies: usize,
    /// The number of series that the cluster has. Absent if no replica was queried.
    #[serde(skip_serializing_if = "Option::is_none")]
    series: Option<usize>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    instances: Vec<InstanceMatches>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    templates: Vec<TemplateCoverage>,
    /// The next periods of each calendar.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    calendars: BTreeMap<String, Vec<String>>,
    notes: Vec<String>,
    warnings: Vec<String>,
}

impl fmt::Display for PolicyCheckReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, policies, series, instances, templates, calendars, notes, warnings } = self;
        write!(f, "{file}: valid policy file; policies: {policies}")?;
        if let Some(series) = series {
            write!(f, "; the cluster has {series} series")?;
        }
        for (name, periods) in calendars {
            write!(
                f,
                "\n  calendar {name}:{}",
                if periods.is_empty() { " no period in the next year" } else { "" }
            )?;
            periods.iter().try_for_each(|period| write!(f, "\n    {period}"))?;
        }
        for InstanceMatches { name, finds, series } in instances {
            write!(f, "\n  {name} matches {finds} series")?;
            series.iter().try_for_each(|series| write!(f, "\n    {series}"))?;
        }
        templates.iter().try_for_each(|template| write!(f, "\n  {template}"))?;
        notes.iter().try_for_each(|note| write!(f, "\n  note: {note}"))?;
        warnings.iter().try_for_each(|warning| write!(f, "\n  warning: {warning}"))
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Condition, Millis, ReportedSeries, ReportedSeriesIndex, missing_statistic_warnings,
        sample_interval_warning, unmatched_selector_warnings,
    };
    use quorate_documents::{
        fixtures::policy_without_action,
        observation::{AttributeValue, SeriesKey},
        policy::{Policy, ThresholdSide},
        rules::Rules,
    };
    use quorate_types::{Quantity, SourceId};

    #[test]
    fn an_unmatched_selector_warning_suggests_the_closest_series() {
        let series = [queue_series(&["last"])];
        let known = ReportedSeriesIndex::new(Rules::One, Millis::from_secs(90), &series);
        let policy = policy_without_action("waiting");
        let reported = |policy: &Policy| {
            unmatched_selector_warnings("it", policy.selectors(), &known).collect::<Vec<_>>()
        };
        assert_eq!(reported(&policy), [""; 0]);
        type SelectorMutation = fn(&mut quorate_documents::policy::Selector);
        let cases: [(SelectorMutation, &str); 4] = [
            (|selector| selector.name = "queeu".to_owned(), "did you mean queue?"),
            (|selector| selector.name = "another".to_owned(), "see `quorate status`"),
            (
                |selector| selector.source = SourceId::new("other").ok(),
                "was reported for engine, but not for other",
            ),
            (
                |selector| drop(selector.attributes.insert("pool".to_owned(), AttributeValue::Integer(1))),
                "such as pool = \"1\"",
            ),
        ];
        for (change, words) in cases {
            let mut policy = policy.clone();
            change(&mut policy.indicator.selector);
            let reported = reported(&policy);
            assert!(reported.len() == 1 && reported[0].contains(words), "{reported:?}");
        }
    }

    fn queue_series(statistics: &[&str]) -> ReportedSeries {
        let key = SeriesKey {
            source: SourceId::new("engine").expect("a valid name"),
            name: "queue".to_owned(),
            attributes: [("pool".to_owned(), AttributeValue::Text("1".to_owned()))].into(),
            resource: Default::default(),
        };
        let statistics = statistics.iter().map(|name| (*name).to_owned()).collect();
        ReportedSeries { key, statistics, apart: Some(Millis::from_secs(60)) }
    }

    #[test]
    fn a_hold_time_shorter_than_the_sample_interval_causes_a_warning() {
        let series = [queue_series(&["last"])];
        let known = ReportedSeriesIndex::new(Rules::NEWEST, Millis::from_secs(90), &series);
        for (seconds, is_reported) in [(0, false), (30, true), (60, false)] {
            let enter = Quantity::ONE;
            let leave = Quantity::ZERO;
            let hold = Millis::from_secs(seconds);
            let condition = Condition::Threshold { side: ThresholdSide::Above, enter, leave, hold };
            let policy = Policy { condition, ..policy_without_action("waiting") };
            let reported = sample_interval_warning("it", &policy, &known);
            assert_eq!(
                reported.is_some_and(|reported| reported.starts_with("it acts after 60 s")),
                is_reported,
                "{seconds} s"
            );
        }
    }

    #[test]
    fn a_period_that_is_too_short_for_the_export_interval_causes_a_warning() {
        let series = [queue_series(&["increase"])];
        let known = ReportedSeriesIndex::new(Rules::NEWEST, Millis::from_secs(90), &series);
        let above = Condition::Threshold {
            side: ThresholdSide::Above,
            enter: Quantity::ONE,
            leave: Quantity::ZERO,
            hold: Millis::ZERO,
        };
        let absent = Condition::Absence { after_milli_intervals: 1000 };
        for (condition, seconds, is_reported) in
            [(&above, 119, true), (&above, 120, false), (&absent, 60, true), (&absent, 90, false)]
        {
            let over = Some(Millis::from_secs(seconds));
            let policy = Policy { condition: condition.clone(), over, ..policy_without_action("waiting") };
            let reported = sample_interval_warning("it", &policy, &known);
            assert_eq!(
                reported.is_some_and(|text| text.ends_with("at least 120 s")),
                is_reported,
                "{seconds} s"
            );
        }
    }

    #[test]
    fn reading_a_statistic_that_the_series_lacks_causes_a_warning() {
        let policy = policy_without_action("waiting");
        let rows: [(&[&str], &[&str]); 4] = [
            (&["last", "max", "mean", "min"], &[]),
            (
                &["increase"],
                &["it reads `last` of queue, but that series has only these statistics: increase"],
            ),
            // A distribution without values has no known statistics yet.
            (&[], &[]),
            (
                &["increase", "mean"],
                &["it reads `last` of queue, but that series has only these statistics: increase, mean"],
            ),
        ];
        for (statistics, expected) in rows {
            let series = [queue_series(statistics)];
            let known = ReportedSeriesIndex::new(Rules::NEWEST, Millis::from_secs(90), &series);
            assert_eq!(missing_statistic_warnings("it", &policy, &known).collect::<Vec<_>>(), expected);
        }
    }
}
