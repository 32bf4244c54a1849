//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use std::{collections::BTreeSet, sync::Arc};

use quorate_types::{
    Committee, Digest, Domain, Envelope, Epoch, EpochOrigin, KeyId, Millis, PublicKey, Quantity, SecretKey,
    Sensitivity, SourceId, TargetId, UnixMillis,
};

use crate::{
    certified::{CertificateError, Certified, QuorumDocument},
    finding::{Finding, Interval},
    genesis::{ChangingTargets, Genesis, Parameters, Template},
    observation::{
        AttributeValue, ClockReading, MissedSamples, MissedSources, ReportHeader, UnconfirmedSources,
        WindowSummary,
        buckets::{Buckets, BucketsError},
    },
    plan::{DecimalValue, DesiredState, Risk},
    policy::{
        ActionKind, Condition, DetectorSpec, ForEach, Indicator, Policy, PolicyAction, Selector, Target,
        TargetKind, TargetLabels,
        expression::{Expression, StepValue, Truth, ValueRange},
    },
    reading::IndicatorReading,
    receipt::{ReceiptError, VerifiedReceipt},
    root::{
        EpochParameters, GenesisMismatch, Operator, Operators, PredecessorRoot, Root, RootError, Roots,
        VerifiedRoot,
    },
    rules::Rules,
};

quorate_types::aliases! {
    impl ActionKind: fn widest_target(self, fallback: Option<Self>) -> TargetKind = most_permissive_target_kind;
    impl AttributeValue: fn reads_like(&self, other: &Self) -> bool = has_same_text;
    impl Buckets: fn plus(&self, other: &Self) -> Self = merge;
    impl Buckets: fn of_counts(scale: i64, zero: u64, negative: (i64, &[u64]), positive: (i64, &[u64])) -> Result<Self, BucketsError> = from_exponential_counts;
    impl Buckets: fn of_bounds(bounds: &[f64], counts: &[u64]) -> Result<Self, BucketsError> = approximate_from_bounds;
    impl Buckets: fn risen_since(&self, earlier: &Self) -> Self = increase_since;
    impl Buckets: fn at_most(self, most: usize) -> Self = limit_buckets;
    impl[T: QuorumDocument] Certified<T>: fn verify_of_any['a](envelope_bytes: &[u8], committees: impl Iterator<Item = &'a Committee>) -> Result<Self, CertificateError> = verify_with_any_committee;
    impl ChangingTargets: fn set(&mut self, genesis: &Genesis, index: usize, is_changing: bool) = set_changing;
    impl ChangingTargets: fn too_many(&self, genesis: &Genesis, policy: &Policy, index: usize) -> Option<(usize, usize)> = exceeded_concurrency_limit;
    impl ClockReading: fn statement(&self, domain: &Domain) -> Vec<u8> = signing_bytes;
    impl Condition: fn further_indicators(&self) -> Vec<&Indicator> = additional_indicators;
    impl DecimalValue: fn exactly(value: Quantity, unit: &str) -> Option<Self> = from_quantity_exact;
    impl DesiredState: const fn amount(self) -> Option<u32> = numeric_value;
    impl DetectorSpec: const fn tuned(&self, sensitivity: Sensitivity) -> Option<Self> = with_sensitivity;
    impl DetectorSpec: const fn besides(&self) -> Option<&Indicator> = extra_indicator;
    impl DetectorSpec: const fn is_of_one_value(&self) -> bool = fires_on_single_value;
    impl EpochParameters: fn or(self, earlier: Self) -> Self = with_defaults_from;
    impl EpochParameters: const fn of(parameters: &Parameters) -> Self = from_parameters;
    impl Expression: fn texts(&self, input: impl Fn(usize) -> String) -> Vec<String> = format_subexpressions;
    impl Expression: fn asked(&self) -> impl Iterator<Item = (usize, &str)> = referenced_policies;
    impl Expression: fn value(&self, inputs: &[Option<ValueRange>], found: impl Fn(&str) -> Option<Truth>) -> StepValue = evaluate_final_value;
    impl ForEach: fn covers(&self) -> impl Fn(&TargetId) -> bool = target_matcher;
    impl Genesis: fn declared(&self) -> Vec<Policy> = declared_policies;
    impl Genesis: fn set_of(&self, policy: &Policy) -> Option<&Template> = template_for_policy;
    impl Genesis: fn policy_place(&self, name: &str) -> Option<usize> = policy_index;
    impl Genesis: fn place(&self, id: &TargetId) -> Option<usize> = target_index;
    impl Genesis: fn readings_of(&self, policy: usize, readings: &[IndicatorReading]) -> Vec<IndicatorReading> = readings_for_policy;
    impl Genesis: fn with(self, epoch: EpochParameters) -> Self = with_epoch_parameters;
    impl IndicatorReading: fn absent_after(&self, at: UnixMillis, milli_intervals: u32) -> Option<(UnixMillis, u128)> = detect_absence;
    impl Interval: fn between(low: Quantity, high: Quantity) -> Self = from_bounds;
    impl MissedSamples: fn of(sources: MissedSources) -> Self = from_sources;
    impl MissedSamples: fn is_of(&self, rules: Rules) -> bool = is_valid_under;
    impl Operators: const fn owners_needed(&self) -> usize = required_owner_count;
    impl Operators: fn by_key(&self, key: KeyId) -> Option<&Operator> = find_by_key;
    impl Operators: fn with_replicas_of(self, owners: impl IntoIterator<Item = String>) -> Self = with_replica_owners;
    impl Operators: fn has_role(&self, key: &PublicKey) -> bool = is_operator_or_owner;
    impl Parameters: fn default_times(rules: Rules, window: Millis) -> Self = defaults_for_rules;
    impl Policy: fn is_judged(&self) -> bool = evaluates_plan_effects;
    impl Policy: fn instance(&self, target: &Target, templates: &BTreeSet<&str>) -> Result<Self, String> = instantiate;
    impl Policy: fn acts_on_each(&self) -> bool = acts_on_each_target;
    impl Policy: fn relies_on(&self) -> impl Iterator<Item = &str> = policy_dependencies;
    impl PolicyAction: fn oversteps(&self, kind: &TargetKind) -> Option<u32> = exceeded_max_step;
    impl ReportHeader: fn statement(&self, domain: &Domain) -> Vec<u8> = signing_bytes;
    impl ReportHeader: fn is_of(&self, rules: Rules) -> bool = is_valid_under;
    impl Risk: const fn fewest_approvals(self) -> u32 = min_approvals;
    impl Root: fn signed_by['a](&'a self, envelope: &'a Envelope) -> impl Iterator<Item = &'a str> = signing_owners;
    impl Root: fn sign_after(&self, before: PredecessorRoot<'_>, earlier: Option<&Envelope>, key: &SecretKey) -> Result<Envelope, RootError> = sign_as_successor;
    impl Root: fn check_after(&self, before: PredecessorRoot<'_>) -> Result<(Committee, Operators), RootError> = check_as_successor;
    impl Roots: const fn newest(&self) -> &Arc<VerifiedRoot> = newest_root;
    impl Roots: fn follow(&mut self, envelope_bytes: &[u8]) -> Result<(), RootError> = append_successor;
    impl Roots: fn former(&self) -> &[Arc<VerifiedRoot>] = earlier_roots;
    impl Roots: fn of(&self, epoch: Epoch) -> Option<&Arc<VerifiedRoot>> = root_for_epoch;
    impl Rules: const fn numbered(number: u32) -> Option<Self> = from_number;
    impl Selector: fn fill(&mut self, id: &TargetId, labels: &TargetLabels) -> Result<(), String> = fill_placeholders;
    impl TargetKind: const fn first_state(&self) -> DesiredState = initial_state;
    impl TargetKind: const fn can_be(&self, state: DesiredState) -> bool = accepts_state_kind;
    impl Truth: fn of_finding(finding: Option<&Finding>) -> Option<Self> = from_finding;
    impl UnconfirmedSources: fn of(sources: BTreeSet<SourceId>, named: &BTreeSet<&SourceId>, rules: Rules) -> Self = from_sources;
    impl ValueRange: const fn exactly(number: Quantity) -> Self = from_exact_value;
    impl ValueRange: fn between(one: Quantity, other: Quantity) -> Self = from_endpoints;
    impl ValueRange: const fn low(self) -> Quantity = lower_bound;
    impl ValueRange: const fn high(self) -> Quantity = upper_bound;
    impl VerifiedReceipt: fn verify_of_any['a](envelope_bytes: &[u8], agents: impl IntoIterator<Item = &'a PublicKey>, cluster: Digest) -> Result<Self, ReceiptError> = verify_with_any_key;
    impl VerifiedRoot: fn first(envelope_bytes: &[u8]) -> Result<Self, RootError> = verify_first;
    impl VerifiedRoot: fn check_in_force(&self, genesis: &Genesis) -> Result<(), GenesisMismatch> = check_current_genesis;
    impl VerifiedRoot: fn beginning_at(self, origin: EpochOrigin) -> Self = with_origin;
    impl VerifiedRoot: fn pinned(envelope_bytes: &[u8]) -> Result<Self, RootError> = verify_pinned;
    impl VerifiedRoot: fn following(before: PredecessorRoot<'_>, envelope_bytes: &[u8]) -> Result<Self, RootError> = verify_successor;
    impl VerifiedRoot: fn accepted_by(&self, committee: &Committee) -> usize = count_accepting_replicas;
    impl VerifiedRoot: fn accept(&self, key: &SecretKey) -> Envelope = add_replica_signature;
    impl VerifiedRoot: const fn before(&self) -> PredecessorRoot<'_> = as_predecessor;
    impl WindowSummary: fn is_of(&self, rules: Rules) -> bool = is_valid_under;
}
