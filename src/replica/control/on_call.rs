//! Records the history and the reasons of each block, lists the problems, and answers `GET /v1/why` for the present.
//!
//! Invariant: a question costs at most one page of explanations, so the API cannot stall the control loop.

use std::{cell::LazyCell, collections::BTreeMap};

use super::problems::ProblemHandle;
use crate::{
    api::{AgentActivity, Question},
    observability::recent_history::{RecentHistory, new_recorder},
    status::builder::ReplicaStatusBuilder,
};
use quorate_api::{
    on_call::MAX_ITEMS_PER_PAGE,
    status::{FaultContext, RemovedStops, ServiceLevel, list_faults},
};
use quorate_cycle::{Cycle, CycleResult, FoldedBlock};
use quorate_explain::{BlockRecord, DecisionRecorder, LocalFacts};
use quorate_knowledge::log::change::FoldChange;
use quorate_monitor::UnselectedSeries;
use quorate_runtime::clock::steady_clock;
use quorate_types::TargetId;

pub(super) struct OnCallRecorder {
    recorder: DecisionRecorder,
    recent: RecentHistory,
    problems: ProblemHandle,
    agents: AgentActivity,
}

impl OnCallRecorder {
    pub(super) fn new(
        cycle: &Cycle,
        recent: RecentHistory,
        problems: ProblemHandle,
        agents: AgentActivity,
    ) -> Self {
        Self { recorder: new_recorder(cycle), recent, problems, agents }
    }

    pub(super) fn restore_from(&mut self, cycle: &Cycle) {
        self.recorder = new_recorder(cycle);
    }

    /// Records all reasons with the next block. The database skips replayed blocks that it already has.
    pub(super) fn finish_replay(&mut self) {
        self.recorder.repeat_all_reasons();
    }

    /// Builds a block's history entries and reasons for the database, and keeps the entries in memory. It
    /// also schedules a review of the policies if the block calls for one. Unless the block is being
    /// replayed, it posts the entries to chat.
    pub(super) fn record_block(
        &mut self,
        cycle: &Cycle,
        folded: &FoldedBlock,
        results: &[&CycleResult],
        is_replaying: bool,
    ) -> BlockRecord {
        let state = cycle.state();
        let mut record = self.recorder.record_block(cycle, folded, results);
        let mut problems = self.problems.lock();
        let now = problems.now();
        for change in &folded.changes {
            // A review decides which policies should page. After a window it may be delayed, while the
            // replica catches up.
            let needs_review = problems.watch.record_change(change, now);
            if let FoldChange::WindowClosed(closed) = change {
                problems.reviews.request_for_window(closed.window, &state.genesis().parameters, now.wall);
            } else if needs_review {
                problems.reviews.request();
            }
        }

        // Replayed entries were already posted before the restart.
        if !is_replaying {
            problems.post_entries(&record.entries, state.genesis());
            // Entries that arose between blocks, such as the start of a page, are appended to this block's.
            for mut entry in problems.entries.drain(..) {
                entry.height = folded.block.height();
                entry.ordinal = u32::try_from(record.entries.len()).unwrap_or(u32::MAX);
                entry.time_ms = state.now().unwrap_or_default();
                // An entry about a policy is also listed under that policy's target.
                let policy = entry.policies.first().and_then(|name| state.genesis().policy_index(name));
                let action = policy.and_then(|index| state.genesis().policies[index].action.as_ref());
                entry.targets.extend(action.map(|action| action.target.to_string()));
                record.entries.push(entry);
            }
        }
        self.recent.add_block(folded, &record.entries, state);
        record
    }

    pub(super) fn record_head(&self) {
        let mut problems = self.problems.lock();
        let now = problems.now();
        problems.watch.record_head(now);
    }

    /// Recomputes the replica's problems, if that is due. It collects the faults of all components, decides
    /// which of them page, and publishes the result to the status, the API and the pager.
    pub(super) fn update_problems(
        &mut self,
        cycle: &Cycle,
        status: &mut ReplicaStatusBuilder,
        unselected: &[UnselectedSeries],
    ) {
        let mut problems = self.problems.lock();
        if !problems.start_renewal(status.snapshot()) {
            return;
        }
        let state = cycle.state();
        let now = problems.now();
        let accepted_by_source =
            status.snapshot().sources.iter().filter_map(|row| Some((row.source.as_ref()?, row.accepted)));
        problems.watch.record_sources(accepted_by_source, status.catalog(), &state.genesis().parameters, now);

        // A review decides which policies should page. It visits every policy, so it has a slower schedule.
        if problems.reviews.is_due(now.elapsed) {
            problems.reviews.record_review(state.genesis().policies.len(), now.elapsed);
            let late_loss_entries = with_local_facts(&self.agents, status, |local| {
                problems.watch.review_policies(&self.recorder, cycle, local, now);
                self.recorder
                    .take_late_losses(cycle, LocalFacts { inputs: Some(problems.watch.inputs()), ..local })
            });
            problems.add_entries(late_loss_entries);
            problems.watch.review_series(unselected, state, now);
        }

        let context = FaultContext {
            is_warming_up: status.is_warming_up(),
            operators: Some(state.operators()),
            engine_errors: self.agents.engine_errors(now.wall),
            removed: RemovedStops::new(state.operator_state(), state.operators()),
        };
        problems.watch.record_engine_errors(&context.engine_errors);
        let mut faults = list_faults(status.snapshot(), &state.genesis().parameters, &context);
        faults.extend(problems.silence_faults(&status.snapshot().replica));
        faults.extend(self.agents.failing_agents(state, now.wall));
        if let Some(failure) = problems.poll_failure.read() {
            faults.extend(failure.fault(&status.snapshot().replica, state.genesis(), now.wall));
        }
        problems.follower.refresh();
        faults.extend(problems.follower.fault(&status.snapshot().replica, now.wall));

        let list = problems.watch.assess(faults, state, now);
        status.show_problems(&list);
        for (target, error) in self.agents.take_new_engine_errors() {
            problems.post_engine_error(&target, &error, state.genesis());
        }
        problems.publish(list, state);
    }

    /// Answers a question from the API: it runs a read, or explains why some policies do not act.
    pub(super) fn answer(&self, question: Question, cycle: &Cycle, status: &ReplicaStatusBuilder) {
        let (policies, answer) = match question {
            Question::Why { policies, answer } => (policies, answer),
            Question::Read(read) => return read(cycle, &self.recorder),
        };
        let problems = self.problems.lock();
        let snapshot = status.snapshot();
        // At the level `Holding`, the replica lacks something that every policy needs.
        let missing_dependency =
            if snapshot.works == ServiceLevel::Holding { snapshot.without.first() } else { None };
        let explanations = with_local_facts(&self.agents, status, |local| {
            let inputs = Some(problems.watch.inputs());
            let local =
                LocalFacts { stalled_without: missing_dependency.map(String::as_str), inputs, ..local };
            let indices = policies.iter().filter_map(|name| cycle.state().genesis().policy_index(name));
            indices.take(MAX_ITEMS_PER_PAGE).map(|index| self.recorder.explain(cycle, index, local)).collect()
        });
        // The client may have disconnected.
        let _ = answer.send(explanations);
    }
}

/// Calls `read` with the facts that only this replica has: its metric catalog, silent agents and engine
/// errors.
fn with_local_facts<T>(
    agents: &AgentActivity,
    status: &ReplicaStatusBuilder,
    read: impl FnOnce(LocalFacts<'_>) -> T,
) -> T {
    // These maps grow with the fleet, so they are built only if `read` uses them.
    let silent: LazyCell<BTreeMap<_, _>, _> = LazyCell::new(|| {
        let rows = status.snapshot().targets.iter();
        rows.filter_map(|row| Some((&row.target, row.agent_silent_since_ms?))).collect()
    });
    let errors = LazyCell::new(|| agents.engine_errors(steady_clock()));
    read(LocalFacts {
        catalog: Some(status.catalog()),
        agent_silent_since: Some(&|target: &TargetId| silent.get(target).copied()),
        engine_error: Some(&|target: &TargetId| errors.get(target).cloned()),
        ..LocalFacts::default()
    })
}
