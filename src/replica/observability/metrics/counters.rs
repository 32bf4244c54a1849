//! The metrics that the control task updates as it applies blocks.
//!
//! The counters start at zero with the process, and include replayed blocks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, PoisonError},
};

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::Registry,
};

use crate::status::problems::SharedProblems;
use quorate_documents::{
    finding::Symptom,
    genesis::Genesis,
    policy::{Policy, TargetKind},
};
use quorate_knowledge::log::change::{FoldChange, PlanEffect};
use quorate_types::{Millis, TargetId};

/// The histogram buckets for plan latency, in seconds. They range from the time of a control cycle during a
/// fast replay to that of a cycle that waits until its deadline.
const PLAN_LATENCY_BUCKETS: [f64; 11] = [0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct KindLabel {
    pub(super) kind: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct TargetLabel {
    pub(super) target: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PolicyLabel {
    policy: String,
}

const RECEIPT_OUTCOME_LABELS: [&str; 5] = ["applied", "noop", "refused", "reverted", "partial"];

/// Creates a counter family with each kind initialized to zero, so that the first increment is visible as an
/// increase.
fn zeroed_counters<const KINDS: usize>(kinds: [&'static str; KINDS]) -> Family<KindLabel, Counter> {
    let family = Family::default();
    for kind in kinds {
        drop(family.get_or_create(&KindLabel { kind }));
    }
    family
}

/// The replica's counters; tasks share one behind an `Arc`.
#[derive(Debug)]
pub struct Metrics {
    windows_closed: Family<KindLabel, Counter>,
    window_gaps: Counter,
    findings: Family<KindLabel, Counter>,
    findings_without_action: Family<PolicyLabel, Gauge>,
    /// The label values of `findings_without_action`, which a family cannot list.
    policies_without_action: Mutex<Vec<String>>,
    plans_logged: Counter,
    plans_refused: Family<KindLabel, Counter>,
    heads_derived: Counter,
    receipts_logged: Family<KindLabel, Counter>,
    receipts_refused: Family<KindLabel, Counter>,
    pub(super) receipts_lost: Family<TargetLabel, Gauge>,
    plan_effects: Family<KindLabel, Counter>,
    advice_scored: Family<KindLabel, Counter>,
    reports_refused: Family<KindLabel, Counter>,
    operator_requests_logged: Family<KindLabel, Counter>,
    operator_requests_refused: Family<KindLabel, Counter>,
    evidence: Family<KindLabel, Counter>,
    evidence_refused: Family<KindLabel, Counter>,
    conduct_facts: Family<KindLabel, Counter>,
    target_facts: Family<KindLabel, Counter>,
    roots_refused: Family<KindLabel, Counter>,
    malformed_commands: Counter,
    plan_seconds: Histogram,
    pub(crate) problems: SharedProblems,
}

impl Metrics {
    /// Creates the metrics with all counters at zero.
    #[must_use]
    pub fn new() -> Self {
        Self {
            windows_closed: Family::default(),
            window_gaps: Counter::default(),
            findings: zeroed_counters(Symptom::ALL.map(Symptom::as_str)),
            findings_without_action: Family::default(),
            policies_without_action: Mutex::default(),
            plans_logged: Counter::default(),
            plans_refused: Family::default(),
            heads_derived: Counter::default(),
            receipts_logged: zeroed_counters(RECEIPT_OUTCOME_LABELS),
            receipts_refused: Family::default(),
            receipts_lost: Family::default(),
            plan_effects: zeroed_counters(PlanEffect::ALL.map(PlanEffect::as_str)),
            advice_scored: Family::default(),
            reports_refused: Family::default(),
            operator_requests_logged: Family::default(),
            operator_requests_refused: Family::default(),
            evidence: Family::default(),
            evidence_refused: Family::default(),
            conduct_facts: Family::default(),
            target_facts: Family::default(),
            roots_refused: Family::default(),
            malformed_commands: Counter::default(),
            plan_seconds: Histogram::new(PLAN_LATENCY_BUCKETS),
            problems: SharedProblems::default(),
        }
    }

    /// Removes the per-target metric series of each target in `changed` that is no longer in `genesis`.
    pub(crate) fn drop_removed_targets(&self, changed: &[TargetId], genesis: &Genesis) {
        let is_removed =
            |id: &&TargetId| genesis.target(id).is_none_or(|target| target.kind == TargetKind::Removed);
        for target in changed.iter().filter(is_removed) {
            self.receipts_lost.remove(&TargetLabel { target: target.as_str().to_owned() });
        }
    }

    /// Sets the gauge of findings for `policies`, which are those without an action. `found` has the names of
    /// the policies with a finding. The value is 1 or 0, and for a template the number of its instances with
    /// a finding.
    ///
    /// Instances share one series, so that the number of series does not grow with the targets. A zero is
    /// exported too, so that an alert can take the median over the replicas.
    pub(crate) fn record_findings<'a>(
        &self,
        policies: impl IntoIterator<Item = &'a Policy>,
        found: impl Iterator<Item = &'a str>,
    ) {
        let found: BTreeSet<&str> = found.collect();
        let mut counts = BTreeMap::<&str, i64>::new();
        for Policy { name, .. } in policies {
            // An instance is named `TEMPLATE@TARGET`. Any other policy is counted under its own name.
            let template = name.split_once('@').map_or(name.as_str(), |(template, _)| template);
            *counts.entry(template).or_default() += i64::from(found.contains(name.as_str()));
        }

        // Remove the series of policies that no longer exist.
        let mut names = self.policies_without_action.lock().unwrap_or_else(PoisonError::into_inner);
        for policy in names.drain(..).filter(|policy| !counts.contains_key(policy.as_str())) {
            self.findings_without_action.remove(&PolicyLabel { policy });
        }
        for (policy, count) in counts {
            self.findings_without_action.get_or_create(&PolicyLabel { policy: policy.to_owned() }).set(count);
            names.push(policy.to_owned());
        }
    }

    /// Updates the counters for a change made by a committed command.
    pub fn record_change(&self, change: &FoldChange) {
        let count = |family: &Family<KindLabel, Counter>, kind| {
            family.get_or_create(&KindLabel { kind }).inc();
        };
        match change {
            // The requests that caused these changes are counted instead.
            FoldChange::TimeMoved(_) | FoldChange::PoliciesChanged(_) => {}
            FoldChange::WindowClosed(window) => count(&self.windows_closed, window.finality.as_str()),
            FoldChange::Gap { .. } => {
                self.window_gaps.inc();
            }
            FoldChange::Found { finding, .. } => count(&self.findings, finding.symptom.as_str()),
            FoldChange::PlanLogged(_) => {
                self.plans_logged.inc();
            }
            FoldChange::PlanRefused { why, .. } => count(&self.plans_refused, why.as_str()),
            FoldChange::HeadDerived(_) => {
                self.heads_derived.inc();
            }
            FoldChange::ReceiptLogged { receipt, .. } => {
                count(&self.receipts_logged, receipt.outcome.as_str());
                let target = TargetLabel { target: receipt.target.as_str().to_owned() };
                let lost = i64::try_from(receipt.lost_receipts).unwrap_or(i64::MAX);
                self.receipts_lost.get_or_create(&target).set(lost);
            }
            FoldChange::ReceiptRefused { why, .. } => count(&self.receipts_refused, why.as_str()),
            FoldChange::EffectSettled { effect, .. } => count(&self.plan_effects, effect.as_str()),
            FoldChange::AdviceScored { regret, .. } => count(&self.advice_scored, regret.as_str()),
            FoldChange::ReportRefused { why, .. } => count(&self.reports_refused, why.as_str()),
            FoldChange::OperatorRequestLogged { request, .. } => {
                count(&self.operator_requests_logged, request.request().request.kind());
            }
            FoldChange::OperatorRequestRefused { why, .. } => {
                count(&self.operator_requests_refused, why.as_str());
            }
            FoldChange::EvidenceLogged(evidence) => count(&self.evidence, evidence.kind().as_str()),
            FoldChange::EvidenceRefused { why, .. } => count(&self.evidence_refused, why.as_str()),
            FoldChange::Conduct(fact) => count(&self.conduct_facts, fact.kind()),
            FoldChange::Target { fact, .. } => count(&self.target_facts, (&**fact).into()),
            FoldChange::RootRefused(why) => count(&self.roots_refused, why.as_str()),
            // The epoch's number is in the status.
            FoldChange::EpochEnded(_) => {}
            FoldChange::Malformed => {
                self.malformed_commands.inc();
            }
        }
    }

    /// Records the time from the end of a window until its plan was logged.
    pub fn record_plan_latency(&self, took: Millis) {
        self.plan_seconds.observe(millis_to_seconds(took));
    }

    /// Returns the counter families that have a `kind` label, each with its metric name and help text.
    pub(super) const fn counters_by_kind(
        &self,
    ) -> [(&'static str, &'static str, &Family<KindLabel, Counter>); 15] {
        [
            (
                "windows_closed",
                "Windows closed, by whether enough replica reports confirmed them",
                &self.windows_closed,
            ),
            (
                "target_facts",
                "Events on targets, by kind: observed states, manual changes, withdrawn plans and \
                     halted policy templates",
                &self.target_facts,
            ),
            ("findings", "Findings, by symptom", &self.findings),
            ("plans_refused", "Certified plans that were refused, by reason", &self.plans_refused),
            ("receipts_logged", "Agents' receipts, by outcome", &self.receipts_logged),
            (
                "plan_effects",
                "Plans whose effect on the symptom was evaluated, by result",
                &self.plan_effects,
            ),
            (
                "advice_scored",
                "Evaluated shadow-mode plans, by whether the symptom persisted without action",
                &self.advice_scored,
            ),
            ("receipts_refused", "Receipts that were refused, by reason", &self.receipts_refused),
            (
                "reports_refused",
                "Reports, signed clock readings and conduct statements that were refused, by reason",
                &self.reports_refused,
            ),
            (
                "operator_requests_logged",
                "Operators' requests that took effect, by kind",
                &self.operator_requests_logged,
            ),
            (
                "operator_requests_refused",
                "Operator requests that were committed but refused, by reason",
                &self.operator_requests_refused,
            ),
            ("evidence", "Proven offences of replicas, by kind", &self.evidence),
            (
                "evidence_refused",
                "Evidence that was refused as invalid or redundant, by reason",
                &self.evidence_refused,
            ),
            (
                "conduct_facts",
                "Changes in the conduct record, by kind: misbehaviour patterns, standing, sanctions \
                     against replicas, the cluster-wide threat level and drills",
                &self.conduct_facts,
            ),
            (
                "roots_refused",
                "Roots that were refused and did not start an epoch, by reason",
                &self.roots_refused,
            ),
        ]
    }

    /// Adds all of these metrics to `registry`, which shares their values instead of copying them.
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "findings_without_action",
            "For each policy without an action, 1 if it has a finding in the newest cycle; for a template, the \
             number of its instances that have one",
            self.findings_without_action.clone(),
        );
        for (name, help, family) in self.counters_by_kind() {
            registry.register(name, help, family.clone());
        }
        let mut counter = |name, help, counter: &Counter| registry.register(name, help, counter.clone());
        counter("window_gaps", "Ranges of windows that no replica reported", &self.window_gaps);
        counter("plans_logged", "Plans committed to the plan log", &self.plans_logged);
        counter("heads_derived", "Heads derived", &self.heads_derived);
        counter(
            "malformed_commands",
            "Committed commands that could not be decoded",
            &self.malformed_commands,
        );
        let help = "Receipts that a target's agent could not deliver, as counted in the newest receipt from that \
             agent";
        registry.register("receipts_lost", help, self.receipts_lost.clone());
        let help = "Seconds from a window's end until its plan is logged";
        registry.register("plan_seconds", help, self.plan_seconds.clone());
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

#[expect(clippy::cast_precision_loss, reason = "a display value; durations lie far below 2^53 ms")]
fn millis_to_seconds(took: Millis) -> f64 {
    took.as_millis() as f64 / 1000.0
}
