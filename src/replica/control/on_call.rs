//! Records the history and the reasons of each block, and answers `GET /v1/why` for the present.
//!
//! Invariant: a question costs at most one page of explanations, so the API cannot stall the control loop.

use std::{cell::LazyCell, collections::BTreeMap};

use crate::{
    api::Question,
    observability::{
        recent_history::{RecentHistory, new_recorder},
        webhook::WebhookQueue,
    },
};
use quorate_api::{
    on_call::MAX_ITEMS_PER_PAGE,
    status::{ServiceLevel, StatusSnapshot},
};
use quorate_cycle::{Cycle, CycleResult, FoldedBlock};
use quorate_explain::{BlockRecord, DecisionRecorder, LocalFacts};
use quorate_monitor::Catalog;
use quorate_types::TargetId;

pub(super) struct OnCallRecorder {
    recorder: DecisionRecorder,
    recent: RecentHistory,
    webhook: Option<WebhookQueue>,
}

impl OnCallRecorder {
    pub(super) fn new(cycle: &Cycle, recent: RecentHistory, webhook: Option<WebhookQueue>) -> Self {
        Self { recorder: new_recorder(cycle), recent, webhook }
    }

    pub(super) fn restore_from(&mut self, cycle: &Cycle) {
        self.recorder = new_recorder(cycle);
    }

    /// Records all reasons with the next block. The database skips replayed blocks that it already has.
    pub(super) fn finish_replay(&mut self) {
        self.recorder.repeat_all_reasons();
    }

    pub(super) fn record_block(
        &mut self,
        cycle: &Cycle,
        folded: &FoldedBlock,
        results: &[&CycleResult],
        is_replaying: bool,
    ) -> BlockRecord {
        let record = self.recorder.record_block(cycle, folded, results);
        self.recent.add_block(folded, &record.entries, cycle.state());
        if let Some(webhook) = self.webhook.as_ref().filter(|_| !is_replaying) {
            webhook.notify(&record.entries, cycle.state().genesis().parameters.window);
        }
        record
    }

    pub(super) fn answer(
        &self,
        question: Question,
        cycle: &Cycle,
        status: &StatusSnapshot,
        catalog: &Catalog,
    ) {
        let (policies, answer) = match question {
            Question::Why { policies, answer } => (policies, answer),
            Question::Read(read) => return read(cycle.state()),
        };
        let without = (status.works == ServiceLevel::Holding).then(|| status.without.first()).flatten();
        let silent: LazyCell<BTreeMap<_, _>, _> = LazyCell::new(|| {
            status.targets.iter().filter_map(|row| Some((&row.target, row.agent_silent_since_ms?))).collect()
        });
        let local = LocalFacts {
            catalog: Some(catalog),
            stalled_without: without.map(String::as_str),
            agent_silent_since: Some(&|target: &TargetId| silent.get(target).copied()),
        };
        let indices = policies.iter().filter_map(|name| cycle.state().genesis().policy_index(name));
        let explanations =
            indices.take(MAX_ITEMS_PER_PAGE).map(|index| self.recorder.explain(cycle, index, local));
        // The client may have disconnected.
        let _ = answer.send(explanations.collect());
    }
}
