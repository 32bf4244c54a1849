//! Builds the replica's status from the state of all its components.
//!
//! The builder only observes: the control loop passes in its [`BlockingConditions`] and never reads the
//! status back. Invariant: the status lists a not-ready reason exactly while that reason applies.

mod target_rows;

use std::{collections::BTreeMap, mem::take, sync::Arc};

use self::target_rows::TargetRowTracker;
use crate::{
    api::RefusedDocuments, observability::event::describe_alarm, status::external::ExternalState,
    storing::StoreProgress,
};
use quorate_api::status::{
    AlarmKind, BlockedPolicyStatus, CheckpointStatus, DrillReport, EvidenceStatus, FindingStatus, GapStatus,
    HeadStatus, Margin, NotReady, NotReadyReason, PeerStatus, PoliciesStatus, RefusedStatus, SourceStatus,
    StatusSnapshot, StoreState, StoreStatus, TransferStatus, Vital,
};
use quorate_consensus::{
    CLOSED_EPOCH_VIEW,
    certify::{EndorsementError, SubjectKind},
};
use quorate_consensus_io::{task::ConsensusStatus, transport::LinksStatus};
use quorate_cycle::{
    BlockingConditions, Cycle, CycleAlarm, FoldedBlock, TelemetryProblemTracker, blocked_policies,
    health::WindowProgress,
};
use quorate_documents::{
    finding::Finding,
    genesis::{Genesis, Parameters},
    head::Head,
};
use quorate_explain::{problems::Problem, remedies::only_shrinks, text::format_elapsed};
use quorate_knowledge::{
    fold::ReplicatedState,
    log::change::{FoldChange, MergedWindow},
    windows::uneven_telemetry::TelemetryDifference,
};
use quorate_monitor::{Catalog, IngestTally};
use quorate_plan::PlanningReport;
use quorate_runtime::clock::STEP_HOLD;
use quorate_types::{KeyId, Millis, ReplicaIndex, UnixMillis, View, WindowIndex};

/// The number of committed blocks by which the store may lag before the replica reports not ready.
const STORE_LAG_HEIGHTS: u64 = 1_000;

pub(crate) struct ReplicaStatusBuilder {
    snapshot: StatusSnapshot,
    rows: TargetRowTracker,
    /// Whether the findings or blocked policies have changed since the status was last published.
    analysis_changed: bool,
    parameters: Parameters,
    key: KeyId,
    /// For each peer, the number of times that one process reconnected after a different process had
    /// connected with the same key, as of the last check. An increase means that two processes are using the
    /// peer's key.
    returned_process_counts: BTreeMap<ReplicaIndex, u64>,
    progress: WindowProgress,
    visibility: TelemetryProblemTracker,
    catalog: Arc<Catalog>,
    /// The size of a recent forward step of the clock.
    clock_step: Option<Millis>,
}

impl ReplicaStatusBuilder {
    pub(crate) fn new(snapshot: StatusSnapshot, parameters: Parameters, key: KeyId) -> Self {
        Self {
            snapshot,
            rows: TargetRowTracker::default(),
            analysis_changed: false,
            parameters,
            key,
            returned_process_counts: BTreeMap::new(),
            progress: WindowProgress::default(),
            visibility: TelemetryProblemTracker::default(),
            catalog: Arc::default(),
            clock_step: None,
        }
    }

    pub(crate) const fn snapshot(&self) -> &StatusSnapshot {
        &self.snapshot
    }

    pub(crate) fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Returns whether the replica may not have seen all sources that its relays forward.
    pub(crate) fn is_warming_up(&self) -> bool {
        !self.progress.is_past_warm_up(self.snapshot.agreed_time_ms, &self.parameters)
    }

    pub(crate) fn show_problems(&mut self, problems: &[Problem]) {
        quorate_api::status::show_problems(&mut self.snapshot, problems);
    }

    pub(crate) const fn record_clock_step(&mut self, step: Option<Millis>) {
        self.clock_step = step;
    }

    pub(crate) const fn update_parameters(&mut self, genesis: &Genesis) {
        self.parameters = genesis.parameters;
    }

    /// Updates the previously published status and returns whether it changed. Lists that grow with the fleet
    /// are compared and copied only if they were modified.
    pub(crate) fn publish_into(&mut self, published: &mut StatusSnapshot) -> bool {
        let own = &mut self.snapshot;
        // Move the large lists out of both statuses, so that comparing and copying the rest is cheap.
        let targets = take(&mut own.targets);
        let analysis = (take(&mut own.findings), take(&mut own.hindered));
        let mut published_targets = take(&mut published.targets);
        let mut published_analysis = (take(&mut published.findings), take(&mut published.hindered));

        let mut differs = update_if_changed(published, own);
        differs |= self.rows.publish_into(&targets, &mut published_targets);
        if take(&mut self.analysis_changed) {
            differs |= update_if_changed(&mut published_analysis, &analysis);
        }

        // Move the large lists back.
        own.targets = targets;
        (own.findings, own.hindered) = analysis;
        published.targets = published_targets;
        (published.findings, published.hindered) = published_analysis;
        differs
    }

    /// Raises the alarm that a quorum certified a state that differs from this replica's own.
    pub(crate) fn raise_divergence_alarm(&mut self, detail: String, me: ReplicaIndex, now: UnixMillis) {
        self.snapshot.raise_alarm(AlarmKind::Diverged, &me.to_string(), detail, now);
    }

    /// Rebuilds the status of plans and windows from a restored state.
    pub(crate) fn restore_from(&mut self, state: &ReplicatedState) {
        self.rows.rebuild(&mut self.snapshot.targets, state);
        self.update_operations(state);
        self.snapshot.windows.closed = state.newest_closed_window();
        self.update_conduct(state);
    }

    /// Updates the status from components that must be polled: consensus, peer links and the store.
    pub(crate) fn poll_components(
        &mut self,
        consensus: &ConsensusStatus,
        links: &LinksStatus,
        store: Option<StoreProgress>,
        blockers: BlockingConditions,
        state: &ReplicatedState,
        now: UnixMillis,
    ) {
        self.detect_shared_keys(links, now);
        let snapshot = &mut self.snapshot;
        snapshot.view = consensus.view;
        // Consensus publishes its height periodically, so a newer block may already have been applied.
        snapshot.height = snapshot.height.max(consensus.height);
        snapshot.checkpoint = consensus
            .checkpoint
            .map(|stable| CheckpointStatus { height: stable.height, state: stable.state.root() });
        snapshot.transfer = consensus.transfer.map(|transfer| TransferStatus {
            height: transfer.height,
            here: transfer.here,
            chunks: transfer.chunks,
            from: transfer.from.map(|peer| peer.to_string()),
        });
        snapshot.agreed_time_ms = state.now().unwrap_or_default();
        self.progress.record_time(snapshot.agreed_time_ms);
        snapshot.cycle = state.cycle();
        let suspended = state.operator_state().suspended_keys().iter();
        snapshot.suspended =
            suspended.filter_map(|key| Some(state.operators().find_by_key(*key)?.name.clone())).collect();

        snapshot.peers = links
            .peers
            .iter()
            .map(|link| {
                let is_sending = link.sending_since.is_some();
                let is_receiving = link.receiving_since.is_some();
                PeerStatus {
                    replica: link.peer.to_string(),
                    address: link.address.clone(),
                    connected: is_sending && is_receiving,
                    // This is set only if exactly one of the two directions is up.
                    only_outbound: (is_sending != is_receiving).then_some(is_sending),
                    not_voting: consensus.not_voting.contains(&link.peer),
                }
            })
            .collect();

        if let Some(store) = store {
            let lag_heights = consensus.height.number().saturating_sub(store.applied.number());
            let lag_max_heights = snapshot.store.lag_max_heights;
            snapshot.store = StoreStatus {
                state: store.state,
                applied_height: store.applied,
                lag_heights,
                lag_ms: store_lag(snapshot.agreed_time_ms, store.agreed_time, self.progress.started_at()),
                lag_max_heights,
                holds_plans: blockers.holds_plans,
                failure: store.failure,
                gap: store.gap.map(|gap| GapStatus { first: gap.first, last: gap.last }),
                retries: store.retries,
                tables_dropped: store.tables_dropped,
                sweeps_failed: store.sweeps_failed,
            };
        }

        self.snapshot.windows.lag_ms =
            self.progress.window_lag(self.snapshot.windows.closed, now, &self.parameters);
        self.snapshot.not_ready = self.not_ready_reasons(consensus, blockers);
    }

    /// Updates the status of dependencies, expiry dates, waiting proposals, the recovery alarm and agents.
    pub(crate) fn update_dependencies(
        &mut self,
        external: &ExternalState,
        state: &ReplicatedState,
        now: UnixMillis,
    ) {
        self.snapshot.edges = external.dependency_statuses();
        self.snapshot.expires = external.expiries();
        let zones = quorate_config::time_zones::time_zone_ends(&state.genesis().governance).into_iter();
        self.snapshot.expires.extend(zones.map(|(name, at_ms)| quorate_api::listener::Expiry {
            what: format!("time zone table {name}"),
            at_ms,
        }));
        self.snapshot.waiting_proposals = state
            .proposals()
            .iter()
            .filter(|proposal| proposal.state == quorate_knowledge::proposal::ProposalState::Waiting)
            .count();
        self.snapshot.recovery_alarm = external.recovery_alarm.get().cloned();
        self.rows.check_agents(&mut self.snapshot.targets, external, state, now);
    }

    /// Updates the fault tolerance margin, the drill report and, if newly measured, the health indicators.
    pub(crate) fn update_health(
        &mut self,
        vitals: Option<Vec<Vital>>,
        drill: Option<DrillReport>,
        blockers: BlockingConditions,
        state: &ReplicatedState,
    ) {
        let snapshot = &mut self.snapshot;
        let absent = snapshot.peers.iter().filter(|peer| !peer.connected || peer.not_voting);
        // The margin counts the replicas that do not vote: absent peers, and this replica if it has stopped
        // signing.
        let mut not_voting = Vec::from_iter(absent.map(|peer| &peer.replica));
        if blockers.is_silent {
            not_voting.push(&snapshot.replica);
        }
        let missing = not_voting.into_iter().filter_map(|name| name.parse().ok());
        let size = state.committee().size();
        let margin = Margin::compute(size, missing.collect(), snapshot.conduct.as_ref(), state.operators());
        let lacking = self.visibility.replicas_with_uneven_telemetry(TelemetryDifference::Missing);
        let extra = self.visibility.replicas_with_uneven_telemetry(TelemetryDifference::Extra);
        snapshot.margin = Some(margin.with_telemetry(size, &lacking, &extra));
        snapshot.drill = drill;
        if let Some(vitals) = vitals {
            snapshot.vitals = vitals;
        }
    }

    /// Raises an alarm for each peer whose key is used by two processes.
    fn detect_shared_keys(&mut self, links: &LinksStatus, now: UnixMillis) {
        for link in &links.peers {
            // A restarted peer never returns to its old process, so each new return means that two are
            // running.
            let known_returns = self.returned_process_counts.entry(link.peer).or_default();
            if link.returned_processes > *known_returns {
                *known_returns = link.returned_processes;
                let detail = "two processes connect alternately with this peer's key: either the peer was started \
                     twice, or its key was stolen";
                let by = link.peer.to_string();
                self.snapshot.raise_alarm(AlarmKind::KeyInUse, &by, detail.to_owned(), now);
            }
        }
    }

    /// Returns each reason for which this replica does not take full part, with an explanation for operators.
    fn not_ready_reasons(&self, consensus: &ConsensusStatus, blockers: BlockingConditions) -> Vec<NotReady> {
        let mut reasons = Vec::new();
        let mut reason = |reason, detail| reasons.push(NotReady { reason, detail });
        // This replica counts towards the quorum too.
        let linked = 1 + self.snapshot.peers.iter().filter(|peer| peer.connected).count();
        if linked < self.snapshot.quorum {
            let detail = format!(
                "only {linked} of the {} replicas that a quorum needs are connected",
                self.snapshot.quorum
            );
            reason(NotReadyReason::NoQuorum, detail);
        }
        if let Some(view) = consensus.forgotten {
            let (kind, detail) = signing_stopped_reason(view);
            reason(kind, detail);
        }
        if !consensus.key_in_use.is_empty() {
            let reporting_peers: Vec<_> = consensus.key_in_use.iter().map(ToString::to_string).collect();
            let detail = format!(
                "another process has this replica's key {}: it connected to {} after this process did; \
                 nothing is signed until a restart. Stop the other process, and start this one with \
                 the data directory that signed last; if you do not run another process, the key was \
                 stolen and must be replaced",
                self.key,
                reporting_peers.join(", ")
            );
            reason(NotReadyReason::KeyInUse, detail);
        }
        if let Some(height) = blockers.diverged {
            let detail = format!(
                "the state that a quorum certified at height {height} differs from this replica's; \
                     this replica endorses no plans or heads until it has installed the certified state \
                     from its peers"
            );
            reason(NotReadyReason::Diverged, detail);
        }
        if let Some(detail) = self.describe_catching_up(consensus) {
            reason(NotReadyReason::CatchingUp, detail);
        }
        if let Some((kind, detail)) = store_not_ready_reason(&self.snapshot.store) {
            reason(kind, detail);
        }
        if let Some(detail) = self.describe_wrong_clock(blockers.clock_off_ms) {
            reason(NotReadyReason::ClockOff, detail);
        }
        reasons
    }

    /// Describes the download of the certified state or of missing blocks, if one is in progress.
    fn describe_catching_up(&self, consensus: &ConsensusStatus) -> Option<String> {
        if let Some(transfer) = &self.snapshot.transfer {
            let from = transfer.from.as_deref().unwrap_or("no peer yet");
            return Some(format!(
                "downloading the certified state at height {} from peers: {} of {} chunks, requested \
                 from {from}",
                transfer.height, transfer.here, transfer.chunks
            ));
        }
        let target = consensus.fetching?;
        Some(format!("fetching blocks up to height {target}, now at {}", consensus.height))
    }

    /// Describes what is wrong with the clock, if anything. `off_ms` is its offset from the other replicas'
    /// clocks, if that is too large.
    fn describe_wrong_clock(&self, off_ms: Option<i64>) -> Option<String> {
        if let Some(step) = self.clock_step {
            return Some(format!(
                "the clock has stepped forward by {}; this replica signs no time until that has lasted {}: correct \
                 the clock, or restart the replica if the new time is right",
                format_elapsed(step),
                format_elapsed(STEP_HOLD)
            ));
        }
        let off = off_ms?;
        Some(format!(
            "the clock is {off} ms from the median of the quorum's clocks: correct this machine's clock"
        ))
    }

    /// Updates the status with a block's changes. A block that only advances time is reflected at the next
    /// poll.
    pub(crate) fn apply_block(&mut self, folded: &FoldedBlock, state: &ReplicatedState) {
        self.update_findings(&folded.changes, state);

        if folded.changes.iter().any(FoldChange::may_affect_conduct) {
            self.update_conduct(state);
        }
        if folded.changes.iter().any(|change| !matches!(change, FoldChange::TimeMoved(_))) {
            self.snapshot.height = self.snapshot.height.max(folded.block.height());
        }
        let affects_operations = |change: &FoldChange| {
            matches!(
                change,
                FoldChange::OperatorRequestLogged { .. }
                    | FoldChange::OperatorRequestRefused { .. }
                    | FoldChange::PoliciesChanged(_)
            )
        };
        if folded.changes.iter().any(affects_operations) {
            self.update_operations(state);
        }
        self.rows.apply_changes(&mut self.snapshot.targets, &folded.changes, state);
    }

    /// Records a block's findings and closed windows. Findings that also occur in a healthy system are
    /// hidden: those of policies that only shrink an idle pool, and those of an autoscaling goal's witnesses.
    fn update_findings(&mut self, changes: &[FoldChange], state: &ReplicatedState) {
        let genesis = state.genesis();
        for change in changes {
            if let FoldChange::Found { finding, .. } = change {
                let policy = finding.policy.as_deref().and_then(|name| genesis.policy_index(name));
                let only_shrinks_idle_pool =
                    policy.is_some_and(|index| only_shrinks(&genesis.policies[index]));
                if !only_shrinks_idle_pool {
                    self.add_finding(finding);
                }
            } else if let FoldChange::WindowClosed(closed) = change {
                self.record_closed_window(closed);
                // The witnesses of autoscaling goals have findings in a healthy system.
                let witnesses = genesis.goal_witnesses();
                let is_from_witness = |finding: &FindingStatus| {
                    finding.policy.as_deref().is_some_and(|name| witnesses.contains(name))
                };
                self.snapshot.findings.retain(|finding| !is_from_witness(finding));
                self.visibility.record_window(closed, genesis);
            }
        }
    }

    /// Updates the policy status and the operators' request counters.
    fn update_operations(&mut self, state: &ReplicatedState) {
        self.snapshot.policies = PoliciesStatus::from_state(state);
        self.snapshot.counters =
            state.operator_state().newest_requests().map(|(key, newest)| (key, newest.counter)).collect();
    }

    /// Updates the evidence against replicas and their agreed conduct.
    fn update_conduct(&mut self, state: &ReplicatedState) {
        self.snapshot.conduct =
            state.conduct().map(|conduct| conduct.overview(state.committee(), state.operators()));
        self.snapshot.evidence = state.evidence().iter().map(EvidenceStatus::from_offence).collect();
    }

    pub(crate) fn update_sources(&mut self, tally: &IngestTally, catalog: Arc<Catalog>) {
        self.catalog = catalog;
        self.snapshot.sources = SourceStatus::list_from_tally(tally);
    }

    pub(crate) fn update_rejections(&mut self, refused: &RefusedDocuments) {
        let rows = refused.counts().into_iter().map(|(kind, stage, reason, count)| RefusedStatus {
            document: kind.as_str().to_owned(),
            stage: stage.as_str().to_owned(),
            reason: reason.to_owned(),
            count,
        });
        self.snapshot.refused = rows.collect();
    }

    /// Records that this replica missed no telemetry in `window`.
    pub(crate) const fn set_complete_window(&mut self, window: WindowIndex) {
        self.snapshot.windows.whole = Some(window);
    }

    pub(crate) const fn set_reported_window(&mut self, window: Option<WindowIndex>) {
        self.snapshot.windows.reported = window;
    }

    /// Adds a finding to the status. A window's findings arrive before the change that closes the window.
    fn add_finding(&mut self, finding: &Finding) {
        self.analysis_changed = true;
        self.snapshot.findings.push(FindingStatus::from_finding(finding));
    }

    /// Records a closed window and drops the findings of all other windows.
    fn record_closed_window(&mut self, closed: &MergedWindow) {
        self.analysis_changed = true;
        self.snapshot.findings.retain(|finding| finding.window == closed.window);
        self.snapshot.windows.closed = Some(closed.window);
        self.snapshot.windows.lag_ms = self.progress.record_window(closed, &self.parameters);
        self.snapshot.windows.without_series_since_ms = self.progress.empty_windows_since();
    }

    pub(crate) fn update_blocked_policies(&mut self, report: &PlanningReport, cycle: &Cycle) {
        let blocked = blocked_policies::list_blocked_policies(report, cycle, &self.visibility, &self.catalog);
        self.analysis_changed = true;
        let stopped = blocked_policies::policies_with_stopped_series(
            cycle.state().genesis(),
            self.visibility.readings(),
        );
        self.snapshot.hindered = blocked.into_iter().chain(stopped).map(BlockedPolicyStatus::from).collect();
    }

    pub(crate) const fn record_head(&mut self, head: &Head) {
        if head.shard.number() == 0 {
            self.snapshot.head = Some(HeadStatus { number: head.number, time_ms: head.time });
        }
    }

    /// Adds an alarm to the status and returns the name of the replica that it concerns.
    pub(crate) fn raise_alarm(&mut self, alarm: &CycleAlarm, me: ReplicaIndex, now: UnixMillis) -> String {
        let (kind, by) = match alarm {
            CycleAlarm::Disagreement { subject, by, .. } => match subject.kind {
                SubjectKind::Plan | SubjectKind::Advice => (AlarmKind::OtherPlan, *by),
                SubjectKind::Head => (AlarmKind::OtherHead, *by),
            },
            CycleAlarm::OwnContradiction { .. } => (AlarmKind::OwnContradiction, me),
        };
        let by = by.to_string();
        self.snapshot.raise_alarm(kind, &by, describe_alarm(alarm), now);
        by
    }

    pub(crate) fn raise_bad_signature_alarm(
        &mut self,
        from: ReplicaIndex,
        error: &EndorsementError,
        now: UnixMillis,
    ) {
        self.snapshot.raise_alarm(AlarmKind::BadSignature, &from.to_string(), error.to_string(), now);
    }
}

/// Overwrites `copy` with `original` if they differ, and returns whether they did.
fn update_if_changed<T: Clone + PartialEq>(copy: &mut T, original: &T) -> bool {
    let differs = copy != original;
    if differs {
        copy.clone_from(original);
    }
    differs
}

/// Returns how far the newest stored block lags behind the agreed time `now`. If that block's time, `stored`,
/// is zero (unknown), the lag is measured from `began`, the time of startup.
fn store_lag(now: UnixMillis, stored: UnixMillis, began: UnixMillis) -> Millis {
    now.since(if stored == UnixMillis::ZERO { began } else { stored })
}

/// Returns why the database makes the replica not ready, with details: writes fail, or it lags too far.
/// Returns `None` if neither applies.
fn store_not_ready_reason(store: &StoreStatus) -> Option<(NotReadyReason, String)> {
    let held = if !store.holds_plans {
        ""
    } else if store.lag_heights > store.lag_max_heights {
        "; no plans are signed until the database has caught up"
    } else {
        "; no plans are signed until the database shows that the journal is not an older copy"
    };
    let behind = format!("behind by {} blocks{held}", store.lag_heights);
    match store.state {
        StoreState::Trouble(problem) => {
            let failure = store.failure.as_deref().unwrap_or_default();
            Some((NotReadyReason::StoreFailing, format!("{}: {failure}; {behind}", problem.as_str())))
        }
        StoreState::Absent | StoreState::Connecting | StoreState::Storing => {
            let is_far_behind = store.holds_plans || store.lag_heights > STORE_LAG_HEIGHTS;
            is_far_behind.then_some((NotReadyReason::StoreBehind, behind))
        }
    }
}

/// Explains why consensus has stopped signing. `forgotten` is a view in which this replica has signed but of
/// which its journal has no record, or a reserved value if the replica has closed its epoch.
fn signing_stopped_reason(forgotten: View) -> (NotReadyReason, String) {
    if forgotten == CLOSED_EPOCH_VIEW {
        let detail =
            "this replica has closed its epoch after the quorum was lost, and is waiting for the next root";
        return (NotReadyReason::EpochClosed, detail.to_owned());
    }
    let detail = format!(
        "this replica signed in view {forgotten}, but its journal has no record of that: the \
         journal was lost or is an older copy; nothing is signed until the key is replaced"
    );
    (NotReadyReason::JournalRefused, detail)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{ReplicaStatusBuilder, store_lag, store_not_ready_reason};
    use quorate_api::{
        status::{NotReadyReason, StoreState, StoreStatus},
        testing::snapshot,
    };
    use quorate_documents::{
        finding::{Finding, Symptom},
        genesis::Parameters,
    };
    use quorate_knowledge::{StoreFailureKind, log::change::MergedWindow, windows::snapshot::Finality};
    use quorate_types::{CycleNumber, KeyId, Millis, Quantity, UnixMillis, WindowIndex};

    #[test]
    fn a_failing_or_lagging_store_gives_a_not_ready_reason_with_its_error_and_lag() {
        let failure = StoreState::Trouble(StoreFailureKind::DiskFull);
        let at = |state, lag_heights, holds_plans| StoreStatus {
            state,
            lag_heights,
            holds_plans,
            failure: Some("no space".to_owned()),
            ..StoreStatus::default()
        };
        let held = "; no plans are signed until the database has caught up";
        let cases = [
            (
                at(StoreState::Absent, 5_000_000, false),
                Some((NotReadyReason::StoreBehind, "behind by 5000000 blocks".to_owned())),
            ),
            (at(StoreState::Storing, 1_000, false), None),
            (at(StoreState::Connecting, 3, false), None),
            (
                at(StoreState::Storing, 21, true),
                Some((NotReadyReason::StoreBehind, format!("behind by 21 blocks{held}"))),
            ),
            (
                at(failure, 7, false),
                Some((NotReadyReason::StoreFailing, "disk_full: no space; behind by 7 blocks".to_owned())),
            ),
            (
                at(failure, 70, true),
                Some((
                    NotReadyReason::StoreFailing,
                    format!("disk_full: no space; behind by 70 blocks{held}"),
                )),
            ),
        ];
        for (store, expected) in cases {
            assert_eq!(store_not_ready_reason(&store), expected, "{store:?}");
        }
    }

    #[test]
    fn store_lag_is_measured_from_the_newest_block_or_from_startup_if_unknown() {
        let at = UnixMillis::new;
        for (now, stored, began, expected) in
            [(100, 90, 50, 10), (100, 0, 50, 50), (100, 120, 50, 0), (0, 0, 0, 0)]
        {
            assert_eq!(store_lag(at(now), at(stored), at(began)), Millis::new(expected), "{stored} at {now}");
        }
    }

    #[test]
    fn a_finding_is_shown_until_a_window_closes_without_it() {
        let found = |window| Finding {
            policy: Some("scheduler-silent".to_owned()),
            symptom: Symptom::Absence,
            window: WindowIndex::new(window),
            since: UnixMillis::new(70_000),
            claim: None,
            observed: None,
            against: Some(Quantity::from_i64(30)),
        };
        let closed = |window| MergedWindow {
            window: WindowIndex::new(window),
            cycle: CycleNumber::ZERO,
            closed_at: UnixMillis::new(100_000),
            finality: Finality::Confirmed,
            reporters: Vec::new(),
            readings: Vec::new(),
            series: BTreeMap::new(),
            by_report: BTreeMap::new(),
            uneven: Vec::new(),
        };
        let parameters = Parameters::for_window(Millis::from_secs(10));
        let mut status_builder = ReplicaStatusBuilder::new(snapshot(), parameters, KeyId::ZERO);
        for (window, is_found) in [(8, true), (9, true), (10, false), (11, true)] {
            if is_found {
                status_builder.add_finding(&found(window));
            }
            status_builder.record_closed_window(&closed(window));
            let shown: Vec<_> =
                status_builder.snapshot.findings.iter().map(|finding| finding.window).collect();
            assert_eq!(shown, Vec::from_iter(is_found.then_some(WindowIndex::new(window))), "{window}");
        }
    }
}
