//! Lists the policies that currently cannot act, based on the agreed readings and on the telemetry that this
//! replica received.
//!
//! Only the status uses this module. The control loop does not depend on it.

use crate::{Cycle, TelemetryProblemTracker, UndecidedReason};
use quorate_documents::{
    genesis::Genesis,
    policy::{Condition, Indicator, Policy, Statistic, split_instance_name},
    reading::IndicatorReading,
};
use quorate_knowledge::fold::ReplicatedState;
use quorate_monitor::{Catalog, MissingValueDiagnosis};
use quorate_plan::{HoldReason, MAX_CONSECUTIVE_FAILURES, PlanningReport, PolicyDecision, PolicyReport};

/// The reason label ([`BlockedPolicy::by`]) for a policy that cannot act because its metric has never had a
/// value.
pub const REASON_METRIC_NEVER_SEEN: &str = "never_seen";
/// The reason label ([`BlockedPolicy::by`]) for a policy whose metric is received, but in a form from which
/// the policy cannot compute its value.
pub const REASON_UNUSABLE_SERIES: &str = "unusable_series";
/// The reason label ([`BlockedPolicy::by`]) for a policy whose input value is unknown, or is known only as a
/// range that is too wide to evaluate.
pub const REASON_UNDECIDED: &str = "undecided";
/// The reason label ([`BlockedPolicy::by`]) for a policy whose threshold lies inside a histogram's bucket.
pub const REASON_THRESHOLD_INSIDE_BUCKET: &str = "threshold_inside_bucket";

/// The reason label ([`BlockedPolicy::by`]) for a policy template (a policy with `for_each`) that has halted
/// and issues no plans, because its plans failed or were undone on several targets (FOLD-S9).
pub const REASON_TEMPLATE_HALTED: &str = "halted";
/// The reason label ([`BlockedPolicy::by`]) for a policy whose pool needs more slots than its `max` allows.
pub const REASON_AT_MAXIMUM: &str = "at_maximum";

/// A policy that currently cannot detect its symptom or act on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedPolicy {
    pub policy: String,
    /// The machine-readable reason, used as a metric label.
    pub by: &'static str,
    /// The human-readable description of the reason.
    pub detail: String,
}

/// Returns whether the reason label `by` means that the policy currently cannot detect its symptom.
#[must_use]
pub fn reason_prevents_detection(by: &str) -> bool {
    [REASON_UNUSABLE_SERIES, REASON_UNDECIDED].contains(&by)
}

/// Lists the policies that cannot do their job after a control cycle, each with a label for the cause (`by`)
/// and a description (`detail`).
#[must_use]
pub fn list_blocked_policies(
    report: &PlanningReport,
    cycle: &Cycle,
    visibility: &TelemetryProblemTracker,
    catalog: &Catalog,
) -> Vec<BlockedPolicy> {
    let genesis = cycle.state().genesis();
    let not_ready = cycle.unready_detectors().map(|(policy, by, detail)| BlockedPolicy {
        policy: policy.to_owned(),
        by,
        detail,
    });
    let halted = cycle.state().halted_templates().iter().map(|(name, halt)| {
        let (template, _pattern) = quorate_documents::pattern::split_halt_name(name);
        let detail = HoldReason::Halted { since: halt.since, targets: halt.targets.clone() }.to_string();
        BlockedPolicy { policy: template.to_owned(), by: REASON_TEMPLATE_HALTED, detail }
    });
    let without_data = policies_without_data(report)
        .map(|status| explain_missing_series(status, genesis, visibility.readings(), catalog));
    let at_maximum = report.policies.iter().enumerate().filter_map(|(index, line)| {
        // A policy that wants more than the pool's `max` is reported as having nothing to change.
        if line.decision != (PolicyDecision::Held { why: HoldReason::Noop }) {
            return None;
        }
        let (need, max) = cycle.required_size_above_max(index)?;
        let detail = format!("the pool is at its `max` of {max}, but its load and backlog need {need} slots");
        Some(BlockedPolicy { policy: line.policy.clone(), by: REASON_AT_MAXIMUM, detail })
    });
    halted
        .chain(at_maximum)
        .chain(without_data)
        .chain(undecided_policies(genesis, visibility, catalog))
        .chain(repeatedly_failing_policies(cycle.state()))
        .chain(not_ready)
        .collect()
}

/// Lists the policies that had no data to evaluate in a control cycle. A policy with `for_each` is listed
/// only if it had no data for any of its targets. For example, most Airflow DAGs have never failed and so
/// have no failure series, which should not raise an alert.
pub fn policies_without_data(report: &PlanningReport) -> impl Iterator<Item = BlockedPolicy> {
    fn declared_name(line: &PolicyReport) -> &str {
        split_instance_name(&line.policy).map_or(line.policy.as_str(), |(template, _)| template)
    }
    // The instances of a template are adjacent in the report.
    report.policies.chunk_by(|one, next| declared_name(one) == declared_name(next)).filter_map(|lines| {
        let first = &lines[0];
        let (by, detail) = first.decision.blocked_reason()?;
        // The comparison only avoids formatting the same reason for every instance.
        let all_lack_data = lines
            .iter()
            .all(|line| line.decision == first.decision || line.decision.blocked_reason().is_some());
        all_lack_data.then(|| BlockedPolicy { policy: declared_name(first).to_owned(), by, detail })
    })
}

/// Lists the policies that read a level, such as a queue's length, whose series has stopped. A policy with
/// `for_each` is listed only if the series has stopped for all its targets.
pub fn policies_with_stopped_series(
    genesis: &Genesis,
    readings: &[IndicatorReading],
) -> impl Iterator<Item = BlockedPolicy> {
    genesis.declarations().filter_map(|(declared, indices)| {
        let watches_silence = declared.condition.watches_silence();
        let reads_level =
            matches!(declared.indicator.statistic, Statistic::Last | Statistic::Min | Statistic::Max);
        // Silence is normal for an event count, and is the very symptom of an absence policy.
        if !reads_level || watches_silence {
            return None;
        }
        let readings = readings.get(indices)?;
        let are_all_silent =
            readings.iter().all(|reading| matches!(reading, IndicatorReading::NoSamples { .. }));
        let any_had_samples = readings
            .iter()
            .any(|reading| matches!(reading, IndicatorReading::NoSamples { since: Some(_), .. }));
        let has_stopped = are_all_silent && any_had_samples;
        has_stopped.then(|| BlockedPolicy {
            policy: declared.name.clone(),
            by: "no_samples",
            detail: format!("its series {} has stopped", declared.indicator.selector.name.escape_debug()),
        })
    })
}

/// Lists the policies that are suspended because too many of their plans in a row made things worse.
pub fn repeatedly_failing_policies(state: &ReplicatedState) -> impl Iterator<Item = BlockedPolicy> {
    let targets = (0..state.genesis().targets.len()).filter_map(|index| state.target(index));
    let records = targets.flat_map(|target| &target.records);
    records.filter(|(_, record)| record.failures_in_a_row >= MAX_CONSECUTIVE_FAILURES).map(
        |(policy, record)| BlockedPolicy {
            policy: policy.clone(),
            by: "keeps_failing",
            detail: HoldReason::KeepsFailing { times: record.failures_in_a_row }.to_string(),
        },
    )
}

/// Improves the `detail` text of a policy that is blocked because its metric has never had a value. The new
/// text describes which samples, if any, this replica has received. `readings` are the merged metric values
/// of the newest closed window.
fn explain_missing_series(
    mut status: BlockedPolicy,
    genesis: &Genesis,
    readings: &[IndicatorReading],
    catalog: &Catalog,
) -> BlockedPolicy {
    if status.by != REASON_METRIC_NEVER_SEEN {
        return status;
    }
    let Some((policy, indicator)) = never_sampled_input(&status.policy, genesis, readings) else {
        return status;
    };
    let name = indicator.selector.name.escape_debug();
    match catalog.explain_missing_value(indicator) {
        MissingValueDiagnosis::Nothing => {
            status.detail = format!("no samples of its series {name} have been received");
        }
        // An inactivity policy has no value until its counter first rises.
        MissingValueDiagnosis::Pending(_) if matches!(policy.condition, Condition::Inactivity { .. }) => {
            status.detail = format!("samples of {name} are arriving, but the value has not increased yet");
        }
        MissingValueDiagnosis::Pending(detail) => status.detail = detail,
        MissingValueDiagnosis::Unusable(detail) => {
            status.by = REASON_UNUSABLE_SERIES;
            status.detail = detail;
        }
    }
    status
}

/// Returns the policy with this name, and its first input that has never had a sample. A template is represented
/// by its first instance.
fn never_sampled_input<'a>(
    name: &str,
    genesis: &'a Genesis,
    readings: &[IndicatorReading],
) -> Option<(&'a Policy, &'a Indicator)> {
    let (_declared, mut indices) = genesis.declarations().find(|(declared, _)| declared.name == name)?;
    let index = indices.next()?;
    let policy = &genesis.policies[index];
    let indicators = std::iter::once(&policy.indicator).chain(policy.condition.additional_indicators());
    let (indicator, _reading) = indicators
        .zip(genesis.readings_for_policy(index, readings))
        .find(|(_, reading)| matches!(reading, IndicatorReading::NoSamples { since: None, .. }))?;
    Some((policy, indicator))
}

/// Lists the policies that cannot determine whether their condition holds, either because their metric's
/// value is inconclusive or because their threshold lies inside a histogram bucket.
fn undecided_policies(
    genesis: &Genesis,
    visibility: &TelemetryProblemTracker,
    catalog: &Catalog,
) -> Vec<BlockedPolicy> {
    let status = |policy: &str, by, detail| BlockedPolicy { policy: policy.to_owned(), by, detail };
    let inconclusive = visibility.undecided_policies().map(|(policy, why)| {
        let detail = match why {
            UndecidedReason::Unknown => {
                "its reading is unknown, because samples of its source may be missing or reach too few replicas"
                    .to_owned()
            }
            UndecidedReason::Range(value) => format!("its reading is known only to lie in the range {value}, which is too wide to evaluate the \
                 condition"),
        };
        status(policy, REASON_UNDECIDED, detail)
    });
    let inside_bucket = genesis.declarations().filter_map(|(declared, indices)| {
        let detail =
            catalog.explain_undecidable_threshold(genesis.policies[indices].first()?, genesis.rules)?;
        Some(status(&declared.name, REASON_THRESHOLD_INSIDE_BUCKET, detail))
    });
    inconclusive.chain(inside_bucket).collect()
}
