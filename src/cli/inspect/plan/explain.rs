//! `quorate plan explain`: describes the inputs of a control cycle and each policy's decision.
//!
//! All output is read or computed from the evidence bundle. Invariant: every policy is reported, whether or
//! not it acted.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::Serialize;

use super::{focus::select_instances_to_omit, source::LoadedBundle};
use crate::common::proposals::ProposalEvent;
use crate::{ExitCode, Failure, output::CliOutput};
use quorate_api::proposals::ProposalStatus;
use quorate_documents::{
    finding::Finding,
    observation::MissedSamples,
    plan::Plan,
    policy::{
        Condition, DetectorSpec, Indicator, Policy,
        expression::{ExpressionStep, StepValue, Truth, ValueRange},
    },
    reading::IndicatorReading,
};
use quorate_explain::text::{
    describe_condition, describe_indicator, describe_limits, describe_reading, format_duration,
};
use quorate_knowledge::windows::snapshot::{AdviceRecord, Finality, Snapshot, TargetState, TrackRecord};
use quorate_plan::{
    CheckContext, HoldReason, PlanningReport, PolicyDecision, PolicyReport, check_with_context,
};
use quorate_types::{CycleNumber, Digest, TargetId, UnixMillis, Utc, WindowIndex, from_strict_json};

/// Replays a cycle, and prints its inputs, each policy's decision and the resulting plans. `targets` is a
/// pattern that selects which instances of templates are shown.
pub(super) fn run(
    loaded: &LoadedBundle,
    targets: Option<&str>,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let snapshot = loaded.bundle.snapshot();
    let findings = loaded.bundle.findings();
    let planned = loaded.bundle.replay();
    output.event(&CycleExplanation::new(&snapshot, findings, loaded.bundle.digest()))?;

    // A plan refers to its policy by digest. A plan from a proposal has the proposal's ID there instead.
    let policies = &snapshot.genesis.policies;
    let index_by_digest: BTreeMap<Digest, usize> =
        policies.iter().enumerate().map(|(index, policy)| (Digest::of_value(policy), index)).collect();
    let policy_index = |plan: &Plan| index_by_digest.get(&plan.policy).copied();
    // Each plan is paired with the name of its output event. Advice is a plan from shadow mode.
    let advised = planned.advice.values().map(|advice| ("advice", advice.plan()));
    let plans = planned.plans.iter().map(|plan| ("plan", plan)).chain(advised);

    // By default, only the instances for the target of the plan that the user named are shown.
    let selected_plan = plans.clone().map(|(_, plan)| plan).find(|plan| is_selected(plan, loaded));
    let selected_policy = selected_plan.and_then(policy_index).map(|index| &policies[index]);
    let (hidden, omitted_counts) =
        select_instances_to_omit(snapshot.genesis, &planned.report, targets, selected_policy);
    explain_policies(&snapshot, &planned.report, findings, &hidden, output)?;
    for instances in &omitted_counts {
        output.event(instances)?;
    }

    let context = CheckContext::from_snapshot(&snapshot, findings);
    let certified = loaded.certified.as_deref();
    let mut losers_by_winner = overridden_policies(&planned.report);
    for (event, plan) in plans {
        let index = policy_index(plan);
        if index.is_some_and(|index| hidden.contains(&index)) {
            continue;
        }
        // If several policies tried to change the target, the plan lists those that lost.
        let overridden =
            index.and_then(|index| losers_by_winner.remove(&policies[index].name)).unwrap_or_default();
        print_source_proposal(plan, &snapshot, output)?;
        output.event(&PlanExplanation::new(event, plan, &snapshot, &context, overridden, certified))?;
    }
    Ok(ExitCode::Done)
}

/// Prints the proposal from which the plan was made, if there is one.
fn print_source_proposal(plan: &Plan, snapshot: &Snapshot<'_>, output: CliOutput) -> Result<(), Failure> {
    let due_proposals = &snapshot.restraints.proposals.due;
    for proposal in due_proposals.iter().filter(|proposal| proposal.id == plan.policy) {
        let status = ProposalStatus { proposal: proposal.clone(), delay: None };
        output.event(&ProposalEvent { status: &status })?;
    }
    Ok(())
}

/// Returns whether the user selected this one plan, by its digest or with `--plan`.
fn is_selected(plan: &Plan, loaded: &LoadedBundle) -> bool {
    match &loaded.name {
        Some(name) => name.matches_digest(Digest::of(&plan.to_bytes())),
        None => loaded.certified.as_deref().is_some_and(|body| body == plan.to_bytes()),
    }
}

/// Prints the decision of each policy whose index is not in `hidden`.
fn explain_policies(
    snapshot: &Snapshot<'_>,
    report: &PlanningReport,
    findings: &[Finding],
    hidden: &BTreeSet<usize>,
    output: CliOutput,
) -> Result<(), Failure> {
    let mut findings_by_policy: BTreeMap<Option<&str>, Vec<Finding>> = BTreeMap::new();
    for finding in findings {
        findings_by_policy.entry(finding.policy.as_deref()).or_default().push(finding.clone());
    }
    for (index, policy) in snapshot.genesis.policies.iter().enumerate() {
        if hidden.contains(&index) {
            continue;
        }
        // An expression can refer to the findings of other policies.
        let names: BTreeSet<&str> = policy.policy_dependencies().chain([policy.name.as_str()]).collect();
        let relevant: Vec<Finding> = names
            .into_iter()
            .filter_map(|name| findings_by_policy.get(&Some(name)))
            .flatten()
            .cloned()
            .collect();
        let decision = &report.policies[index].decision;
        output.event(&PolicyExplanation::new(index, policy, decision, snapshot, &relevant))?;
    }
    Ok(())
}

/// A summary of one control cycle: its window, the replicas that reported that window, and the digest of its
/// evidence bundle.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "cycle")]
struct CycleExplanation {
    cycle: CycleNumber,
    window: WindowIndex,
    closes_at: UnixMillis,
    agreed_time: UnixMillis,
    confirmed: bool,
    /// The replicas whose reports were logged and counted.
    reporters: Vec<String>,
    /// The replicas whose reports were logged but not counted, because they missed part of the window.
    partial: Vec<String>,
    /// For each replica that missed data from only some sources, those sources. The replica's report was
    /// ignored for them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    missed: BTreeMap<String, Vec<String>>,
    /// The findings that do not belong to any policy.
    findings: Vec<String>,
    evidence: Digest,
}

impl CycleExplanation {
    /// Summarizes the cycle: its window, the replicas that reported, and the findings that belong to no
    /// policy. `evidence` is the digest of its evidence bundle.
    fn new(snapshot: &Snapshot<'_>, findings: &[Finding], evidence: Digest) -> Self {
        let mut reporters = Vec::new();
        let mut partial = Vec::new();
        let mut missed = Vec::new();
        for (replica, missed_samples) in snapshot.reporters.iter() {
            match missed_samples {
                MissedSamples::Nothing => reporters.push(replica.to_string()),
                // The report counts, except for these sources.
                MissedSamples::Of(sources) => {
                    reporters.push(replica.to_string());
                    missed.push((replica.to_string(), sources.names()));
                }
                // Samples of any source may be missing, so the report does not count.
                MissedSamples::Anything => partial.push(replica.to_string()),
            }
        }
        Self {
            cycle: snapshot.cycle,
            window: snapshot.window,
            closes_at: snapshot.window.end_time(snapshot.genesis.parameters.window),
            agreed_time: snapshot.now,
            confirmed: snapshot.finality == Finality::Confirmed,
            findings: findings
                .iter()
                .filter(|finding| finding.policy.is_none())
                .map(|finding| describe_finding(finding, snapshot.window))
                .collect(),
            reporters,
            partial,
            missed: missed.into_iter().collect(),
            evidence,
        }
    }
}

impl fmt::Display for CycleExplanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let confirmed = if self.confirmed { "confirmed by a quorum" } else { "not confirmed by a quorum" };
        writeln!(f, "cycle {}: window {}, {confirmed}", self.cycle, self.window)?;
        writeln!(f, "  until      {}", Utc(self.closes_at))?;
        writeln!(f, "  decided    {} (agreed time)", Utc(self.agreed_time))?;
        write!(f, "  reported   {}", self.reporters.join(" "))?;
        if !self.partial.is_empty() {
            write!(f, "; replicas whose reports are incomplete and not counted: {}", self.partial.join(" "))?;
        }
        for (replica, sources) in &self.missed {
            // Each entry is a source, or a question that starts with "whether".
            write!(f, "; {replica} lacks the data to report on: {}", sources.join(", "))?;
        }
        for finding in &self.findings {
            write!(f, "\n  found      {finding}")?;
        }
        write!(f, "\n  evidence   {}", self.evidence)
    }
}

/// The inputs, findings and decision of one policy.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "policy")]
struct PolicyExplanation {
    policy: String,
    reads: String,
    condition: String,
    saw: String,
    /// If the policy's condition is an expression: the result of each comparison in it, and of each reference
    /// to another policy's finding.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    parts: Vec<String>,
    findings: Vec<String>,
    decision: PolicyDecision,
    account: String,
}

impl PolicyExplanation {
    /// Explains the policy at `index` in the genesis. `findings` has its own and those that it refers to.
    fn new(
        index: usize,
        policy: &Policy,
        decision: &PolicyDecision,
        snapshot: &Snapshot<'_>,
        findings: &[Finding],
    ) -> Self {
        let own_findings =
            findings.iter().filter(|finding| finding.policy.as_deref() == Some(policy.name.as_str()));
        let readings = snapshot.genesis.readings_for_policy(index, &snapshot.readings);
        let mut reads = describe_inputs(policy, |_, indicator| describe_indicator(indicator));
        if let Some(period) = policy.summed_period() {
            reads += &format!(", over the last {}", format_duration(period));
        }
        Self {
            policy: policy.name.clone(),
            reads,
            condition: describe_condition(policy),
            saw: describe_inputs(policy, |input, _| {
                readings.get(input).map_or_else(|| "nothing".to_owned(), describe_reading)
            }),
            parts: describe_expression_parts(&policy.condition, &readings, snapshot.window, findings),
            findings: own_findings.map(|finding| describe_finding(finding, snapshot.window)).collect(),
            decision: decision.clone(),
            account: decision.to_string(),
        }
    }
}

impl fmt::Display for PolicyExplanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "policy {}: {}", self.policy, self.account)?;
        writeln!(f, "  reads      {}", self.reads)?;
        writeln!(f, "  when       {}", self.condition)?;
        write!(f, "  saw        {}", self.saw)?;
        for part in &self.parts {
            write!(f, "\n  part       {part}")?;
        }
        for finding in &self.findings {
            write!(f, "\n  found      {finding}")?;
        }
        Ok(())
    }
}

/// A plan from this control cycle, or a plan that a shadow-mode policy would have made, with the limits that
/// apply to it.
#[derive(Debug, Serialize)]
struct PlanExplanation {
    event: &'static str,
    target: TargetId,
    change: String,
    /// The other policies that tried to change the target in this cycle, with their desired states.
    over: Vec<String>,
    digest: Digest,
    /// Whether the recomputed plan equals the certified one. `None` if there is no plan to compare with.
    equals_the_certified: Option<bool>,
    limits: String,
    history: String,
    checker: Vec<String>,
}

impl PlanExplanation {
    /// Explains a recomputed plan, and runs the plan checker on it. `event` is `plan`, or `advice` in shadow
    /// mode. `over` lists the policies that it overrode, and `certified` is the body of a replica's plan to
    /// compare it with.
    fn new(
        event: &'static str,
        plan: &Plan,
        snapshot: &Snapshot<'_>,
        context: &CheckContext<'_>,
        over: Vec<String>,
        certified: Option<&[u8]>,
    ) -> Self {
        let body = plan.to_bytes();
        // A cycle can produce several plans and advice. Compare only the one with the certified plan's policy
        // and target.
        let is_counterpart = |other: Plan| other.target == plan.target && other.policy == plan.policy;
        let certified = certified.filter(|bytes| from_strict_json::<Plan>(bytes).is_ok_and(is_counterpart));
        let target = snapshot.genesis.target(&plan.target);
        let rate_limits = target.map_or(String::new(), |target| {
            format!(
                ", at most {} plans per hour, at least {} apart",
                target.plans_per_hour,
                format_duration(target.cooldown)
            )
        });
        Self {
            event,
            target: plan.target.clone(),
            change: format!("{} -> {} (rollback: {})", plan.preconditions.state, plan.desired, plan.rollback),
            over,
            digest: Digest::of(&body),
            equals_the_certified: certified.map(|certified| certified == body),
            limits: describe_limits(&plan.limits) + &rate_limits,
            history: snapshot.targets.get(&plan.target).map_or(String::new(), describe_plan_history),
            checker: match check_with_context(plan, context) {
                Ok(()) => Vec::new(),
                Err(violations) => violations.iter().map(ToString::to_string).collect(),
            },
        }
    }
}

impl fmt::Display for PlanExplanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} for {}: {}", self.event, self.target, self.change)?;
        for other in &self.over {
            writeln!(f, "  overrides  {other}")?;
        }
        writeln!(f, "  limits     {}", self.limits)?;
        writeln!(f, "  history    {}", self.history)?;
        let checker = self.checker.join(", ");
        writeln!(f, "  checker    {}", if checker.is_empty() { "breaks no invariant" } else { &checker })?;
        write!(f, "  digest     {}", self.digest)?;
        match self.equals_the_certified {
            Some(true) => write!(f, ", which matches the served {}", self.event),
            Some(false) => write!(f, ", which does NOT match the served {}", self.event),
            None => Ok(()),
        }
    }
}

/// Formats each series that the policy reads, using `describe`, which gets the input's index and indicator.
/// If there are several, each is prefixed with its input name.
fn describe_inputs(policy: &Policy, describe: impl Fn(usize, &Indicator) -> String) -> String {
    let Some(names) = input_names(policy) else { return describe(0, &policy.indicator) };
    let reads_only_findings = matches!(policy.condition, Condition::Expression { .. }) && names.is_empty();
    if reads_only_findings {
        return "the findings of other policies".to_owned();
    }
    // The first input is the policy's own indicator, and the condition has the others.
    let indicators = std::iter::once(&policy.indicator).chain(policy.condition.additional_indicators());
    let mut inputs = Vec::new();
    for (input, (name, indicator)) in names.into_iter().zip(indicators).enumerate() {
        inputs.push(format!("{name} = {}", describe(input, indicator)));
    }
    inputs.join("; ")
}

/// Returns the names of a policy's inputs, or `None` if it is described by its indicator alone.
fn input_names(policy: &Policy) -> Option<Vec<&str>> {
    match &policy.condition {
        Condition::Expression { expression, .. } => {
            Some(expression.names().iter().map(String::as_str).collect())
        }
        Condition::Capacity(_) | Condition::Goal(_) => {
            Some(policy.job_series().into_iter().map(<&str>::from).collect())
        }
        Condition::Failing(_) => Some(vec!["failures since the last success", "successes"]),
        Condition::Detection { detection, .. } => match **detection {
            DetectorSpec::BurnRate { .. } => Some(vec!["errors", "of"]),
            DetectorSpec::Stall { .. } => Some(vec!["completions", "backlog"]),
            DetectorSpec::Novelty
            | DetectorSpec::Holt
            | DetectorSpec::Range
            | DetectorSpec::LevelShift
            | DetectorSpec::Limit { .. }
            | DetectorSpec::Outlier
            | DetectorSpec::Frozen
            | DetectorSpec::Auto
            | DetectorSpec::Tuned { .. } => None,
        },
        Condition::Threshold { .. }
        | Condition::Brake { .. }
        | Condition::Absence { .. }
        | Condition::Inactivity { .. }
        | Condition::Conservation { .. } => None,
    }
}

/// Describes whether each part of an expression holds: its comparisons, with their values, and the findings
/// that it refers to.
fn describe_expression_parts(
    condition: &Condition,
    readings: &[IndicatorReading],
    window: WindowIndex,
    findings: &[Finding],
) -> Vec<String> {
    let Condition::Expression { expression, .. } = condition else { return Vec::new() };
    // The range of possible values of each input, or `None` if its reading has no value.
    let ranges: Vec<Option<ValueRange>> =
        readings.iter().map(|reading| reading.value().map(Into::into)).collect();
    let finding_holds = |policy: &str| {
        let is_current_finding =
            |finding: &&Finding| finding.window == window && finding.policy.as_deref() == Some(policy);
        Truth::from_finding(findings.iter().find(is_current_finding))
    };

    // Each step is formatted twice: with the inputs' names, and with their values.
    let with_names = expression.format_subexpressions(|input| expression.names()[input].clone());
    let with_values = expression.format_subexpressions(|input| {
        ranges.get(input).copied().flatten().map_or_else(|| "?".to_owned(), |range| range.to_string())
    });
    let values = expression.evaluate(&ranges, finding_holds);
    let mut parts = Vec::new();
    for (index, (step, value)) in expression.steps().iter().zip(values).enumerate() {
        let holds = match value {
            StepValue::Condition(Truth::Every) => "holds",
            StepValue::Condition(Truth::Some) => {
                "holds for only some of the values in the range of the reading"
            }
            StepValue::Condition(Truth::None) => "does not hold",
            StepValue::Unknown(_) => "cannot be decided",
            StepValue::Number(_) => continue,
        };
        // Steps that only combine other conditions get no line.
        if matches!(step, ExpressionStep::Compare(_)) {
            parts.push(format!("{} {holds}: {}", with_names[index], with_values[index]));
        } else if matches!(step, ExpressionStep::Found(_)) {
            parts.push(format!("{} {holds}", with_names[index]));
        }
    }
    parts
}

/// Returns the policies that tried to change a target in this cycle but were overridden by another policy,
/// keyed by the name of the overriding policy.
fn overridden_policies(report: &PlanningReport) -> BTreeMap<&String, Vec<String>> {
    let mut overridden: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for PolicyReport { policy, decision } in &report.policies {
        if let PolicyDecision::Held { why: HoldReason::TargetTaken { by, wanted, .. } } = decision {
            overridden.entry(by).or_default().push(format!("policy {policy}, which wanted {wanted}"));
        }
    }
    overridden
}

fn describe_finding(finding: &Finding, window: WindowIndex) -> String {
    let mut words = finding.to_string();
    words += &format!(", since {}", Utc(finding.since));
    if finding.window != window {
        words += &format!(", carried over from window {}", finding.window);
    }
    words
}

/// Describes a target's recent plans, each policy's track record on it, and any plan that awaits a rollback.
fn describe_plan_history(state: &TargetState) -> String {
    let policies: BTreeSet<&str> = state.recent_plans.iter().map(|plan| plan.policy.as_str()).collect();
    let policies: Vec<&str> = policies.into_iter().collect();
    let mut text = match state.recent_plans.last() {
        None => "no plan in the last hour".to_owned(),
        Some(newest) => format!(
            "plans in the last hour: {}, the newest at {}, by {}",
            state.recent_plans.len(),
            Utc(newest.at),
            policies.join(", ")
        ),
    };
    // The records count whether each policy's applied plans made its symptom better or worse.
    for (policy, record) in &state.records {
        let TrackRecord { better, worse, inconclusive, failures_in_a_row, told: notified_symptom_start } =
            record;
        text += &format!(
            "; outcomes of plans by {policy}: {better} better, {worse} worse, {inconclusive} inconclusive"
        );
        if *failures_in_a_row > 0 {
            text += &format!(", the last {failures_in_a_row} evaluated plans made things worse");
        }
        if let Some(since) = notified_symptom_start {
            text += &format!(", last notified about a symptom that started at {}", Utc(*since));
        }
    }
    for (policy, AdviceRecord { needless, regretted, unknown, .. }) in &state.advice {
        text += &format!(
            "; outcomes of the unapplied shadow-mode plans of {policy}: {regretted} regretted (needed, \
                 as the symptom persisted), {needless} needless (the symptom ended by itself), {unknown} \
                 unknown"
        );
    }
    if let Some(failed) = &state.failed {
        text += &format!("; the newest plan made things worse, and a rollback would restore {}", failed.back);
    }
    text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::PolicyExplanation;
    use quorate_config::PolicyFile;
    use quorate_documents::{finding::Interval, genesis::Genesis, reading::IndicatorReading, rules::Rules};
    use quorate_knowledge::windows::snapshot::{Finality, Snapshot};
    use quorate_plan::plan;
    use quorate_types::{CycleNumber, Digest, Epoch, Quantity, UnixMillis, WindowIndex};

    const STARVATION_POLICIES: &str = r#"
[[policy]]
name = "starved"
when = { expr = "backlog > 20 && done / started < 0.5 && !found('silent')", for = "30s" }
[policy.inputs]
backlog = { name = "waiting", statistic = "last" }
done = { name = "finished", statistic = "increase" }
started = { name = "begun", statistic = "increase" }

[[policy]]
name = "silent"
series = { name = "heartbeat" }
statistic = "increase"
when = { absent = 1.5 }
"#;

    #[test]
    fn an_expression_is_explained_with_its_inputs_and_each_subexpression() {
        let file = PolicyFile::parse("starved.toml", STARVATION_POLICIES).expect("it is valid");
        let genesis = Genesis {
            rules: Rules::NEWEST,
            parameters: *file.parameters(),
            targets: Vec::new(),
            sources: Vec::new(),
            policies: file.policies().to_vec(),
            instances: Default::default(),
            relays: Vec::new(),
            governance: quorate_documents::governance::Governance::default(),
        };
        let exactly = |value| {
            let point = Quantity::from_i64(value);
            IndicatorReading::Fresh(Interval { low: point, median: point, high: point })
        };
        let snapshot = Snapshot {
            cluster: Digest::ZERO,
            epoch: Epoch::new(1),
            cycle: CycleNumber::new(1),
            now: UnixMillis::ZERO,
            window: WindowIndex::new(1),
            finality: Finality::Confirmed,
            reporters: Vec::new(),
            readings: vec![exactly(37), exactly(1), exactly(12), exactly(15)],
            targets: BTreeMap::new(),
            stopped: BTreeMap::new(),
            awaiting: BTreeMap::new(),
            restraints: Default::default(),
            genesis: &genesis,
        };
        let explained = |snapshot: &Snapshot<'_>| {
            let planned = plan(snapshot, &[]);
            let decision = &planned.report.policies[0].decision;
            PolicyExplanation::new(0, &genesis.policies[0], decision, snapshot, &[]).to_string()
        };
        let expected = "policy starved: quiet: no symptom
  reads      backlog = newest value of waiting, summed over all series; done = increase of finished, summed over all series; started = increase of begun, summed over all series
  when       backlog > 20 && done / started < 0.5 && !found('silent'), for 30 s
  saw        backlog = 37; done = 12; started = 15
  part       backlog > 20 holds: 37 > 20
  part       done / started < 0.5 does not hold: 12 / 15 < 0.5
  part       found('silent') does not hold";
        assert_eq!(explained(&snapshot), expected);
        let missing = IndicatorReading::NoSamples { since: None, learned_interval_ms: 0 };
        let account = explained(&Snapshot { readings: vec![exactly(37), exactly(1), missing], ..snapshot });
        assert!(
            account.contains(
                "quiet: the expression cannot be evaluated, because this part has not had a value yet: done"
            ),
            "{account}"
        );
        assert!(account.contains("done / started < 0.5 cannot be decided: ? / ? < 0.5"), "{account}");
    }
}
