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
use quorate_documents::policy::{ActionKind, Approvals, OwnersApproval, Policy};
use quorate_knowledge::{
    fold::{PlanApprovals, ReplicatedState, TargetControls},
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
    next: usize,
    /// The time when each target was first found without an agent. A new target's agent needs time to start.
    first_missed: BTreeMap<TargetId, UnixMillis>,
}

impl TargetRowTracker {
    /// Rebuilds all rows after the targets or policies may have changed.
    pub(super) fn rebuild(&mut self, lines: &mut Vec<TargetStatus>, state: &ReplicatedState) {
        let genesis = state.genesis();
        let agents = take(lines)
            .into_iter()
            .map(|line| (line.target, (line.agent_silent_since_ms, line.agent_asked_ms)));
        let agents: BTreeMap<TargetId, _> = agents.collect();
        *self = Self { first_missed: take(&mut self.first_missed), ..Self::default() };
        self.first_missed.retain(|target, _| genesis.target_index(target).is_some());
        for (index, target) in genesis.present_targets() {
            let (agent_silent_since_ms, agent_asked_ms) = agents.get(&target.id).copied().unwrap_or_default();
            lines.push(TargetStatus {
                agent_silent_since_ms,
                agent_asked_ms,
                ..TargetStatus::new_without_plan(target)
            });
            self.target_indexes.push(index);
        }
        let is_judged = |policy: &&Policy| {
            let scales = policy.action.as_ref().is_some_and(|action| action.change == ActionKind::Scale);
            policy.is_evaluated_under(genesis.rules) || (scales && genesis.rules.learns_scaling())
        };
        for policy in genesis.policies.iter().filter(is_judged) {
            if let Some(line) = policy.action.as_ref().and_then(|action| self.row_of(&action.target, state)) {
                lines[line]
                    .records
                    .push(RecordStatus::from_track_record(&policy.name, &TrackRecord::default()));
            }
        }
        self.refresh_rows(0..lines.len(), lines, state);
    }

    pub(super) fn apply_changes(
        &mut self,
        lines: &mut Vec<TargetStatus>,
        changes: &[FoldChange],
        state: &ReplicatedState,
    ) {
        let has = |is: fn(&FoldChange) -> bool| changes.iter().any(is);
        if has(|change| matches!(change, FoldChange::PoliciesChanged(_))) {
            return self.rebuild(lines, state);
        }
        if has(|change| {
            matches!(change, FoldChange::WindowClosed(_) | FoldChange::OperatorRequestLogged { .. })
        }) {
            return self.refresh_rows(0..self.target_indexes.len(), lines, state);
        }
        let mut touched = Vec::new();
        if has(|change| matches!(change, FoldChange::TimeMoved(_))) {
            let waits = |line: &usize| {
                lines[*line].awaits.is_some()
                    || state.plan_without_receipt(self.target_indexes[*line]).is_some()
            };
            touched.extend((0..self.target_indexes.len()).filter(waits));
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
        self.refresh_rows(touched, lines, state);
    }

    /// Checks whether the agents of the next batch of targets are still active.
    pub(super) fn check_agents(
        &mut self,
        lines: &mut [TargetStatus],
        outside: &ExternalState,
        state: &ReplicatedState,
        now: UnixMillis,
    ) {
        let end = self.target_indexes.len().min(self.next + ROWS_PER_POLL);
        for (nth, line) in (self.next..).zip(&mut lines[self.next..end]) {
            let index = self.target_indexes[nth];
            let asked = outside.agents.last_request_time(&line.target);
            let has_receipts =
                |controls: &TargetControls| line.agents.iter().any(|key| controls.receipt_counter(*key) > 0);
            let expected_since = if state.genesis().rules.observes_targets() {
                let is_expected = asked.is_none() && health::needs_agent(state, index);
                is_expected.then(|| *self.first_missed.entry(line.target.clone()).or_insert(now))
            } else {
                // An operator who removes an agent permanently also stops its target, so stopped targets need
                // no agent.
                let controls = state.operator_state().target(index).filter(|controls| !controls.is_stopped());
                controls.is_some_and(has_receipts).then_some(outside.started_at)
            };
            let silent = outside.agents.silent_since(&line.target, expected_since, now);
            if line.agent_silent_since_ms != silent || line.agent_asked_ms != asked {
                line.agent_silent_since_ms = silent;
                line.agent_asked_ms = asked;
                self.dirty_rows.push(nth);
            }
        }
        self.next = if end == self.target_indexes.len() { 0 } else { end };
    }

    /// Copies the modified rows into `shown` and returns whether anything changed.
    pub(super) fn publish_into(&mut self, lines: &[TargetStatus], shown: &mut Vec<TargetStatus>) -> bool {
        let mut differs = shown.len() != lines.len();
        if differs {
            *shown = lines.to_vec();
        }
        for line in self.dirty_rows.drain(..) {
            differs |= update_if_changed(&mut shown[line], &lines[line]);
        }
        differs
    }

    fn row_of(&self, target: &TargetId, state: &ReplicatedState) -> Option<usize> {
        self.target_indexes.binary_search(&state.genesis().target_index(target)?).ok()
    }

    fn refresh_rows(
        &mut self,
        which: impl IntoIterator<Item = usize>,
        lines: &mut [TargetStatus],
        state: &ReplicatedState,
    ) {
        for line in which {
            fill_row(&mut lines[line], self.target_indexes[line], state);
            self.dirty_rows.push(line);
        }
    }
}

fn fill_row(line: &mut TargetStatus, index: usize, state: &ReplicatedState) {
    let Some(controls) = state.operator_state().target(index) else { return };
    line.mode = controls.mode();
    let describe = |(key, stop)| StopStatus::new(key, stop, controls.stop_details(key), state.operators());
    line.stopped_by = controls.stops().map(describe).collect();
    line.awaits = controls.plan_approvals().and_then(|consent| awaited_approvals(consent, state));
    line.agents = controls.bound_agent_keys().map(PublicKey::id).collect();
    let is_awaited =
        controls.is_plan_released() && line.awaits.is_none() && state.apply_obstacle(index).is_none();
    let unreported = if is_awaited { state.plan_without_receipt(index) } else { None };
    let issued = unreported.map(|plan| plan.document().issued_at);
    let now = state.now().unwrap_or_default();
    line.unapplied_since_ms = issued.filter(|issued| now.since(*issued) > RECEIPT_TIMEOUT);
    if let Some(belief) = state.target_view(index) {
        let restraints = belief.restraints;
        line.state = belief.state;
        line.unreadable_since_ms = belief.unreadable_since;
        line.changed_by_hand_ms = restraints.changed_by_hand;
        line.contested = restraints.has_too_many_undone_plans().then_some(restraints.resets);
        line.backoff_until_ms = restraints.backoff_until.filter(|until| now < *until);
    }
    if let Some(known) = state.target(index) {
        line.contradicted_since_ms = known.contradiction.map(|contradiction| contradiction.since);
        line.seq = known.newest_seq;
        line.plan = known.newest_plan;
        for shown in &mut line.records {
            let record = known.records.get(&shown.policy).copied().unwrap_or_default();
            shown.better = record.better;
            shown.worse = record.worse;
            shown.inconclusive = record.inconclusive;
        }
        line.advice =
            known.advice.iter().map(|(policy, record)| AdviceStatus::from_record(policy, record)).collect();
    }
}

/// Returns the approvals that a plan still needs, or `None` if it is no longer awaiting any.
fn awaited_approvals(consent: &PlanApprovals, state: &ReplicatedState) -> Option<AwaitedApprovals> {
    let until = consent.pending_deadline(state.now()?)?;
    let Approvals { needed, of_owner, within: _ } = consent.required_approvals();
    let approved = consent.approver_keys().filter_map(|key| state.operators().find_by_key(key));
    Some(AwaitedApprovals {
        needed,
        of_owner: of_owner == OwnersApproval::Required,
        until_ms: until,
        approved_by: approved
            .map(|operator| ApprovalStatus { operator: operator.name.clone(), owner: operator.owner.clone() })
            .collect(),
    })
}
