//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_documents::{
    advice::Advice,
    certified::Certified,
    finding::Interval,
    genesis::{Genesis, Parameters},
    observation::{SeriesKey, SignedReport, WindowSummary},
    plan::Plan,
    policy::{Approvals, BoundSource, Indicator, Policy, Selector, Statistic, Target},
    root::{Operators, PredecessorRoot, VerifiedRoot},
    rules::Rules,
};
use quorate_types::{
    Committee, CommitteeSize, ConductCounts, CycleNumber, Digest, Epoch, Evidence, KeyId, PublicKey,
    ReplicaIndex, TargetId, UnixMillis, WindowIndex,
};

use crate::{
    StoreFailureKind,
    conduct::{
        ConductCase, ConductPattern, ConductResponse, ConductSettings, ConductStatement, Reachability,
        ReplicaSummary, SignedConduct, StandbyRootSummary, ThreatLevel, VerifiedCase,
    },
    evidence::{AllegedOffence, EvidenceError, VerifiedEvidence},
    fold::{
        AppliedChanges, EpochContext, EvidenceLog, NewestOperatorRequest, OperatorState, PlanApprovals,
        PolicyAdoption, PolicySignature, PolicySignatures, ReplicatedState, RestoreError, TargetControls,
        conduct::ConductState,
    },
    log::{
        change::{FoldChange, MergedWindow, ReceiptOrder},
        command::{ControlCommand, SharedBody},
        refusal::{EvidenceRefusal, OperatorRefusal, RootRefusal},
    },
    operator_request::{
        OperatorRequestError, VerifiedOperatorRequest,
        policy_list::PolicyList,
        source_owners::SourceChange,
        target_list::{RequiredOwners, TargetChange, TargetList},
        times_change::TimingChange,
    },
    windows::{
        merge::{CountedReports, MergeOutcome, PerReportValues, ReportGroup},
        selection::{EarlierSelection, SeriesLookup, SeriesSelection},
    },
};

quorate_types::aliases! {
    impl AllegedOffence: fn of(evidence: &Evidence, committee: &Committee) -> Result<Self, EvidenceError> = from_evidence;
    impl AppliedChanges: fn newest_closed(&self) -> Option<&MergedWindow> = newest_closed_window;
    impl AppliedChanges: fn closed(&self) -> impl Iterator<Item = &MergedWindow> = closed_windows;
    impl ConductPattern: const fn is_without_votes(self) -> bool = contributes_no_votes;
    impl ConductSettings: fn witnesses_in(&self, size: CommitteeSize) -> usize = required_observers;
    impl ConductState: fn check_standby(&self, envelope: &[u8], context: (EpochContext<'_>, &OperatorState), bootstrap: Digest, now: Option<UnixMillis>) -> Result<StandbyRootSummary, RootRefusal> = check_standby_root;
    impl ConductState: fn in_force(&self, response: ConductResponse) -> BTreeSet<ReplicaIndex> = replicas_under_response;
    impl ConductState: fn standby(&self) -> impl Iterator<Item = StandbyRootSummary> = standby_roots;
    impl ConductState: fn case(&self, replica: ReplicaIndex, committee: &Committee, operators: &Operators, log: &EvidenceLog) -> Option<ConductCase> = build_conduct_case;
    impl ConductStatement: fn read(&self, size: CommitteeSize) -> Option<ConductCounts> = decode_totals;
    impl ControlCommand: fn report_in(head: &[u8]) -> Option<SignedReport> = decode_report_header;
    impl['a] CountedReports<'a>: fn indicator(&self, indicator: &Indicator) -> MergeOutcome = merge_in_window;
    impl['a] CountedReports<'a>: fn outliers['i](&self, indicators: impl Iterator<Item = &'i Indicator>) -> Vec<ReportGroup<'a>> = find_outliers;
    impl['a] CountedReports<'a>: fn all_series(&self) -> BTreeMap<SeriesKey, BTreeMap<Statistic, Interval>> = merge_all_series;
    impl['a] CountedReports<'a>: fn by_report(&self, indicators: &[&Indicator]) -> Option<PerReportValues> = values_per_report;
    impl['a] CountedReports<'a>: fn says_as_much_as['i](&self, all: &Self, indicators: impl Iterator<Item = &'i Indicator>) -> bool = can_merge_as_much_as;
    impl EarlierSelection<'_>: fn has(&self, key: &SeriesKey) -> bool = includes_series;
    impl FoldChange: const fn touches_conduct(&self) -> bool = may_affect_conduct;
    impl OperatorState: fn counter(&self, key: KeyId) -> u64 = request_counter;
    impl OperatorState: fn newest(&self) -> impl Iterator<Item = (KeyId, NewestOperatorRequest)> = newest_requests;
    impl OperatorState: fn judge(&self, request: &VerifiedOperatorRequest, parties: EpochContext<'_>) -> Result<(), OperatorRefusal> = check_request;
    impl PlanApprovals: const fn plan(&self) -> Digest = plan_digest;
    impl PlanApprovals: const fn asked(&self) -> Approvals = required_approvals;
    impl PlanApprovals: fn given(&self) -> impl Iterator<Item = KeyId> = approver_keys;
    impl PlanApprovals: fn awaited(&self, now: UnixMillis) -> Option<UnixMillis> = pending_deadline;
    impl PolicyList: fn counts(&self) -> (usize, usize) = count_unchanged_and_changed;
    impl PolicyList: fn between(in_force: &[Policy], wanted: &[Policy]) -> Self = from_difference;
    impl PolicyList: fn policies(&self, in_force: &[Policy]) -> Option<Vec<Policy>> = resolve;
    impl PolicySignatures: const fn adopted(&self) -> Option<&PolicyAdoption> = latest_adoption;
    impl PolicySignatures: fn waiting(&self) -> impl Iterator<Item = (KeyId, PolicySignature)> = pending_signatures;
    impl Reachability: fn groups(&self) -> Vec<BTreeSet<ReplicaIndex>> = connected_components;
    impl Reachability: fn hears(&self, observer: ReplicaIndex, peer: ReplicaIndex) -> Option<bool> = receives_from;
    impl Reachability: fn troubles(&self) -> Vec<String> = problems;
    impl ReplicaSummary: fn responses_in_words(&self, respond: bool) -> String = format_responses;
    impl ReplicatedState: fn root(&self) -> Digest = state_digest;
    impl ReplicatedState: fn newest_closed(&self) -> Option<WindowIndex> = newest_closed_window;
    impl ReplicatedState: fn is_logged(&self, target: &TargetId, seq: CycleNumber) -> bool = is_plan_logged;
    impl ReplicatedState: const fn operations(&self) -> &OperatorState = operator_state;
    impl ReplicatedState: fn advise(&mut self, policy: &str, advice: &Advice) -> Option<FoldChange> = record_advice;
    impl ReplicatedState: fn unreported(&self, index: usize) -> Option<&Certified<Plan>> = plan_without_receipt;
    impl ReplicatedState: fn wants_tick(&self, replica: ReplicaIndex, reported: UnixMillis, clock: UnixMillis) -> bool = should_submit_clock_reading;
    impl ReplicatedState: fn restored(&self, bytes: &mut &[u8]) -> Result<Self, RestoreError> = decode_state;
    impl ReplicatedState: fn admits(&self, claim: &AllegedOffence) -> Result<(), EvidenceRefusal> = check_evidence_admissible;
    impl ReplicatedState: fn judge(&self, evidence: Evidence) -> Result<VerifiedEvidence, EvidenceRefusal> = verify_evidence;
    impl ReplicatedState: const fn before(&self) -> PredecessorRoot<'_> = as_predecessor;
    impl ReplicatedState: fn ended_by(self, next: VerifiedRoot) -> Self = with_next_root;
    impl ReplicatedState: fn after(self, initial_genesis_digest: Digest, former_committees: Vec<Committee>) -> Self = with_history;
    impl ReplicatedState: fn succeeded(self, committee: Committee, operators: Operators) -> Self = into_next_epoch;
    impl ReplicatedState: fn begun(&self, before: &VerifiedRoot, bytes: &mut &[u8]) -> Result<Self, RestoreError> = restore_from_previous_epoch;
    impl['a, V] SeriesLookup<'a, V>: fn selected(&self, selector: &Selector) -> impl Iterator<Item = &'a V> + Clone = matching_values;
    impl SeriesSelection: fn has(&self, key: &SeriesKey) -> bool = includes_series;
    impl SeriesSelection: fn of(genesis: &Genesis) -> Self = from_genesis;
    impl SeriesSelection: fn names(&self, key: &SeriesKey) -> bool = is_read_by_selector;
    impl['a] SharedBody<'a>: fn of(bytes: &'a [u8]) -> Self = new;
    impl['a] SharedBody<'a>: fn share(&self, summary: &Arc<WindowSummary>) = cache_summary;
    impl['a] SharedBody<'a>: const fn known(bytes: &'a [u8], digest: Digest) -> Self = with_digest;
    impl SignedConduct: fn verifies(&self, committee: &Committee) -> bool = has_valid_signature;
    impl SourceChange: fn between(in_force: &[BoundSource], wanted: &[BoundSource]) -> Option<Self> = from_difference;
    impl SourceChange: fn owners_asked(&self, in_force: &[BoundSource]) -> BTreeSet<String> = required_owners;
    impl StoreFailureKind: const fn passes(self) -> bool = is_transient;
    impl TargetChange: fn between(in_force: &[Target], wanted: &[Target]) -> Option<Self> = from_difference;
    impl TargetControls: fn agents(&self) -> impl Iterator<Item = &PublicKey> = bound_agent_keys;
    impl TargetControls: fn receipt_turn(&self, key: KeyId, counter: u64) -> Option<ReceiptOrder> = classify_receipt_counter;
    impl TargetControls: const fn lifted(&self) -> CycleNumber = resumed_in_cycle;
    impl TargetControls: const fn consent(&self) -> Option<&PlanApprovals> = plan_approvals;
    impl TargetList: fn between(in_force: &[Target], wanted: &[Target]) -> Option<Self> = from_difference;
    impl TargetList: fn targets(&self, in_force: &[Target]) -> Result<Vec<Target>, String> = apply_to;
    impl TargetList: fn before(&self, in_force: &[Target]) -> Digest = current_definitions_digest;
    impl TargetList: fn replaced['a](&'a self, in_force: &'a [Target]) -> Vec<(Option<&'a Target>, &'a Target)> = pair_with_current;
    impl TargetList: fn owners(&self, in_force: &[Target]) -> RequiredOwners = required_owners;
    impl ThreatLevel: const fn halves_timer(self) -> bool = halves_view_timeout;
    impl TimingChange: fn between(in_force: &Parameters, wanted: &Parameters) -> Option<Self> = from_difference;
    impl TimingChange: fn is_possible(&self, in_force: &Parameters) -> bool = keeps_fixed_parameters;
    impl VerifiedCase: fn gather['a](answers: impl IntoIterator<Item = &'a [u8]>, committee: &Committee) -> Option<Self> = combine_envelopes;
    impl VerifiedEvidence: fn claim(&self) -> AllegedOffence = offence;
    impl VerifiedEvidence: fn verify_at(evidence: Evidence, index: Option<u16>, committee: &Committee) -> Result<Self, EvidenceError> = verify_with_signature_index;
    impl VerifiedOperatorRequest: fn verify_under(rules: Rules, bytes: &[u8], operators: &Operators, cluster: Digest, epoch: Epoch) -> Result<Self, OperatorRequestError> = verify_with_rules;
}
