//! Maintains the per-target rows of the status incrementally, so that the cost is proportional to what
//! changed.
//!
//! This module makes no decisions. Invariant: the rows are in genesis order, and removed targets have no row.

use std::{collections::BTreeMap, mem::take};

use super::update_if_changed;
use crate::status::external::ExternalState;
use quorate_api::status::{
    AdviceStatus, ApprovalStatus, AwaitedApprovals, RecordStatus, StopStatus, TargetStatus,
};
use quorate_cycle::health;
use quorate_documents::policy::{ActionKind, Approvals, OwnersApproval};
use quorate_knowledge::{
    fold::{PlanApprovals, ReplicatedState},
    log::change::FoldChange,
    windows::snapshot::TrackRecord,
};
use quorate_types::{Millis, PublicKey, TargetId, UnixMillis};

/// The time after a plan is issued within which an agent must send a receipt. It is long enough for an agent
/// to wait for an engine that is slow to show a change.
const RECEIPT_TIMEOUT: Millis = Millis::from_secs(60);

/// The number of targets whose agents are checked for liveness in each status update. At this rate, 5,000
/// targets are checked within one window. That is fast enough, because an agent counts as silent only after a
/// minute.
const ROWS_PER_POLL: usize = 128;

/// The mapping from status rows to targets, and the set of rows modified since the status was last published.
#[derive(Debug, Default)]
pub(super) struct TargetRowTracker {
    /// For each row, the index of its target in the genesis.
    target_indexes: Vec<usize>,
    dirty_rows: Vec<usize>,
    /// The row at which the next liveness check starts.
    next_row_to_check: usize,
    /// The time when each target was first found without an agent. A new target's agent needs time to start.
    first_missed: BTreeMap<TargetId, UnixMillis>,
}

impl TargetRowTracker {
    /// Rebuilds all rows after the targets or policies may have changed.
    pub(super) fn rebuild(&mut self, rows: &mut Vec<TargetStatus>, state: &ReplicatedState) {
        let genesis = state.genesis();
        // The agents' activity is not part of the replicated state, so it is carried over from the old rows.
        let agents =
            take(rows).into_iter().map(|row| (row.target, (row.agent_silent_since_ms, row.agent_asked_ms)));
        let agents: BTreeMap<TargetId, _> = agents.collect();
        // Reset the tracker, except for the times since which the remaining targets have lacked an agent.
        let mut first_missed = take(&mut self.first_missed);
        first_missed.retain(|target, _| genesis.target_index(target).is_some());
        *self = Self { first_missed, ..Self::default() };
        for (index, target) in genesis.present_targets() {
            let (agent_silent_since_ms, agent_asked_ms) = agents.get(&target.id).copied().unwrap_or_default();
            rows.push(TargetStatus {
                agent_silent_since_ms,
                agent_asked_ms,
                ..TargetStatus::new_without_plan(target)
            });
            self.target_indexes.push(index);
        }

        self.add_empty_track_records(rows, state);
        self.refresh_rows(0..rows.len(), rows, state);
    }

    /// Gives each row a track record for every policy whose plans are evaluated, even before its first plan.
    fn add_empty_track_records(&self, rows: &mut [TargetStatus], state: &ReplicatedState) {
        let genesis = state.genesis();
        for policy in &genesis.policies {
            let Some(action) = &policy.action else { continue };
            let learns_scaling = action.change == ActionKind::Scale && genesis.rules.learns_scaling();
            let has_track_record = policy.is_evaluated_under(genesis.rules) || learns_scaling;
            if has_track_record && let Some(row) = self.row_of(&action.target, state) {
                rows[row]
                    .records
                    .push(RecordStatus::from_track_record(&policy.name, &TrackRecord::default()));
            }
        }
    }

    /// Updates the rows that a block's changes can affect.
    pub(super) fn apply_changes(
        &mut self,
        rows: &mut Vec<TargetStatus>,
        changes: &[FoldChange],
        state: &ReplicatedState,
    ) {
        let has_change = |matches_kind: fn(&FoldChange) -> bool| changes.iter().any(matches_kind);
        if has_change(|change| matches!(change, FoldChange::PoliciesChanged(_))) {
            return self.rebuild(rows, state);
        }
        // A closed window or an operator's request can affect any target.
        if has_change(|change| {
            matches!(change, FoldChange::WindowClosed(_) | FoldChange::OperatorRequestLogged { .. })
        }) {
            return self.refresh_rows(0..self.target_indexes.len(), rows, state);
        }
        let mut touched = Vec::new();
        if has_change(|change| matches!(change, FoldChange::TimeMoved(_))) {
            // The passing of time matters only to rows that wait for approvals or a receipt.
            let is_waiting = |row: &usize| {
                rows[*row].awaits.is_some() || state.plan_without_receipt(self.target_indexes[*row]).is_some()
            };
            touched.extend((0..self.target_indexes.len()).filter(is_waiting));
        }
        for change in changes {
            if let FoldChange::PlanLogged(plan) = change {
                touched.extend(self.row_of(&plan.document().target, state));
            } else if let FoldChange::ReceiptLogged { receipt, .. } = change {
                touched.extend(self.row_of(&receipt.target, state));
            } else if let FoldChange::Target { target, .. } = change {
                touched.extend(self.row_of(target, state));
            }
        }
        self.refresh_rows(touched, rows, state);
    }

    /// Updates, for the next `ROWS_PER_POLL` rows, when the target's agent last sent a request and since when
    /// it has been silent. Successive calls cycle through all rows.
    pub(super) fn check_agents(
        &mut self,
        rows: &mut [TargetStatus],
        external: &ExternalState,
        state: &ReplicatedState,
        now: UnixMillis,
    ) {
        let start = self.next_row_to_check;
        let end = self.target_indexes.len().min(start + ROWS_PER_POLL);
        for (row_index, row) in (start..).zip(&mut rows[start..end]) {
            let target_index = self.target_indexes[row_index];
            let last_request = external.agents.last_request_time(&row.target);
            // An agent that was never seen counts as silent from this time. It is `None` if none is expected.
            let expected_since = if state.genesis().rules.observes_targets() {
                let lacks_agent = last_request.is_none() && health::needs_agent(state, target_index);
                // A new target's agent needs time to start, so count from when it was first missed.
                lacks_agent.then(|| *self.first_missed.entry(row.target.clone()).or_insert(now))
            } else {
                receipts_imply_agent(row, target_index, state).then_some(external.started_at)
            };
            let silent_since = external.agents.silent_since(&row.target, expected_since, now);
            if row.agent_silent_since_ms != silent_since || row.agent_asked_ms != last_request {
                row.agent_silent_since_ms = silent_since;
                row.agent_asked_ms = last_request;
                self.dirty_rows.push(row_index);
            }
        }
        // After the last row, start again with the first.
        self.next_row_to_check = if end == self.target_indexes.len() { 0 } else { end };
    }

    /// Copies the modified rows into `shown` and returns whether anything changed.
    pub(super) fn publish_into(&mut self, rows: &[TargetStatus], shown: &mut Vec<TargetStatus>) -> bool {
        let mut differs = shown.len() != rows.len();
        // Rows were added or removed, so their indexes are no longer comparable.
        if differs {
            *shown = rows.to_vec();
        }
        for row in self.dirty_rows.drain(..) {
            differs |= update_if_changed(&mut shown[row], &rows[row]);
        }
        differs
    }

    fn row_of(&self, target: &TargetId, state: &ReplicatedState) -> Option<usize> {
        self.target_indexes.binary_search(&state.genesis().target_index(target)?).ok()
    }

    /// Copies the current state of their targets into these rows, and marks them for the next publication.
    fn refresh_rows(
        &mut self,
        row_indexes: impl IntoIterator<Item = usize>,
        rows: &mut [TargetStatus],
        state: &ReplicatedState,
    ) {
        for row in row_indexes {
            fill_row(&mut rows[row], self.target_indexes[row], state);
            self.dirty_rows.push(row);
        }
    }
}

/// Copies the state of the target at `index` in the genesis into its row.
fn fill_row(row: &mut TargetStatus, index: usize, state: &ReplicatedState) {
    let Some(controls) = state.operator_state().target(index) else { return };
    row.mode = controls.mode();
    let describe = |(key, stop)| StopStatus::new(key, stop, controls.stop_details(key), state.operators());
    row.stopped_by = controls.stops().map(describe).collect();
    row.awaits = controls.plan_approvals().and_then(|approvals| awaited_approvals(approvals, state));
    row.agents = controls.bound_agent_keys().map(PublicKey::id).collect();

    let now = state.now().unwrap_or_default();
    // A missing receipt is shown only for a plan that agents may apply.
    let is_receipt_due =
        controls.is_plan_released() && row.awaits.is_none() && state.apply_obstacle(index).is_none();
    row.unapplied_since_ms = if is_receipt_due { overdue_plan_issued_at(index, state, now) } else { None };

    if let Some(view) = state.target_view(index) {
        let restraints = view.restraints;
        row.state = view.state;
        row.unreadable_since_ms = view.unreadable_since;
        row.changed_by_hand_ms = restraints.changed_by_hand;
        // A target is contested if its plans keep being undone. The value is the number of those resets.
        row.contested = restraints.has_too_many_undone_plans().then_some(restraints.resets);
        row.backoff_until_ms = restraints.backoff_until.filter(|until| now < *until);
    }

    if let Some(target) = state.target(index) {
        row.contradicted_since_ms = target.contradiction.map(|contradiction| contradiction.since);
        row.seq = target.newest_seq;
        row.plan = target.newest_plan;
        for status in &mut row.records {
            let record = target.records.get(&status.policy).copied().unwrap_or_default();
            status.better = record.better;
            status.worse = record.worse;
            status.inconclusive = record.inconclusive;
        }
        row.advice =
            target.advice.iter().map(|(policy, record)| AdviceStatus::from_record(policy, record)).collect();
    }
}

/// Returns when the plan of the target at `index` was issued, if it has lacked a receipt for [`RECEIPT_TIMEOUT`].
fn overdue_plan_issued_at(index: usize, state: &ReplicatedState, now: UnixMillis) -> Option<UnixMillis> {
    let issued_at = state.plan_without_receipt(index)?.document().issued_at;
    (now.since(issued_at) > RECEIPT_TIMEOUT).then_some(issued_at)
}

/// Returns the approvals that a plan still needs, or `None` if it is no longer awaiting any.
fn awaited_approvals(approvals: &PlanApprovals, state: &ReplicatedState) -> Option<AwaitedApprovals> {
    let until = approvals.pending_deadline(state.now()?)?;
    let Approvals { needed, of_owner, within: _ } = approvals.required_approvals();
    let approved = approvals.approver_keys().filter_map(|key| state.operators().find_by_key(key));
    Some(AwaitedApprovals {
        needed,
        of_owner: of_owner == OwnersApproval::Required,
        until_ms: until,
        approved_by: approved
            .map(|operator| ApprovalStatus { operator: operator.name.clone(), owner: operator.owner.clone() })
            .collect(),
    })
}

/// Returns whether the target at `index` should have an agent, under rules without state reports. Only past
/// receipts show that. A stopped target needs none, because an operator who removes an agent also stops it.
fn receipts_imply_agent(row: &TargetStatus, index: usize, state: &ReplicatedState) -> bool {
    let Some(controls) = state.operator_state().target(index) else { return false };
    !controls.is_stopped() && row.agents.iter().any(|key| controls.receipt_counter(*key) > 0)
}
