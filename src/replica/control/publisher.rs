//! Publishes parts of the replicated state to the API: which agents' receipts are accepted, the state that
//! operator requests have set, and the outcomes of those requests. This module makes no decisions.
//!
//! Invariant: published data reflects committed blocks, never commands that are only queued.

use std::sync::Arc;
use tokio::sync::watch;

use crate::api::{
    ActivePolicies, AgentActivity, AgentApi, ClosedEpoch, EpochMembers, KnownSeries, PendingDocuments,
    RefusedDocuments, RejectionStage, RequestLog, SubmissionKind, SubmissionReceiver, create_queues,
};
use quorate_consensus::{Block, Command};
use quorate_execute::feed::Feed;
use quorate_knowledge::{
    fold::{ConductState, EvidenceLog, OperatorState, ReplicatedState, TargetView},
    log::change::FoldChange,
};
use quorate_monitor::{Catalog, UnselectedSeries};
use quorate_runtime::clock::steady_clock;
use quorate_types::{SecretKey, TargetId};

/// The sending ends of the channels through which the API reads the replicated state.
#[derive(Debug)]
pub(crate) struct StatePublisher {
    operations: watch::Sender<Arc<OperatorState>>,
    beliefs: watch::Sender<Arc<Vec<TargetView>>>,
    seen_agents: AgentActivity,
    in_force: watch::Sender<Arc<ActivePolicies>>,
    requests: watch::Sender<Arc<RequestLog>>,
    series: watch::Sender<Arc<KnownSeries>>,
    evidence: watch::Sender<Arc<EvidenceLog>>,
    conduct: watch::Sender<Option<Arc<ConductState>>>,
    refused: RefusedDocuments,
    waiting: PendingDocuments,
}

impl StatePublisher {
    /// Publishes the initial state. Returns the publisher, the API that reads from it, and the receiver for
    /// the API's submissions.
    pub(crate) fn new(
        state: &ReplicatedState,
        key: SecretKey,
        feed: watch::Receiver<Arc<Feed>>,
        closed: ClosedEpoch,
        heard: AgentActivity,
    ) -> (Self, AgentApi, SubmissionReceiver) {
        let (operations, operations_receiver) = watch::channel(Arc::new(state.operator_state().clone()));
        // `beliefs` are the targets' states as the replicas last agreed on them.
        let (beliefs, beliefs_receiver) = watch::channel(Arc::new(last_known_target_states(state)));
        let (in_force, in_force_receiver) = watch::channel(ActivePolicies::new(state.genesis()));
        let (requests, requests_receiver) = watch::channel(Arc::default());
        let (series, series_receiver) = watch::channel(Arc::default());
        let (evidence, evidence_receiver) = watch::channel(Arc::new(state.evidence().clone()));
        let (conduct, conduct_receiver) = watch::channel(state.conduct().cloned().map(Arc::new));
        let refused = RefusedDocuments::default();
        let (submitter, submissions) = create_queues(refused.clone());
        let operators = state.operators().clone();
        let committee = state.committee().clone();
        let members = EpochMembers { operators, committee, key };
        let api = AgentApi {
            feed,
            members: Arc::new(members),
            in_force: in_force_receiver,
            operations: operations_receiver,
            beliefs: beliefs_receiver,
            requests: requests_receiver,
            series: series_receiver,
            evidence: evidence_receiver,
            conduct: conduct_receiver,
            heard,
            submitter,
            refused: refused.clone(),
            closed,
        };
        let waiting = api.submitter.pending_documents().clone();
        let seen_agents = api.heard.clone();
        let publisher = Self {
            operations,
            beliefs,
            seen_agents,
            in_force,
            requests,
            series,
            evidence,
            conduct,
            refused,
            waiting,
        };
        (publisher, api, submissions)
    }

    pub(crate) const fn refused_documents(&self) -> &RefusedDocuments {
        &self.refused
    }

    /// Publishes the series that are received but not reported, and the catalog of received data by metric
    /// name.
    pub(crate) fn publish_ingested_series(
        &self,
        unselected: Arc<Vec<UnselectedSeries>>,
        catalog: Arc<Catalog>,
    ) {
        self.series.send_modify(|known| {
            let known = Arc::make_mut(known);
            known.unselected = unselected;
            known.catalog = catalog;
        });
    }

    /// Publishes the parts of `state` that a block's changes affect, and counts the documents that it
    /// refused.
    pub(crate) fn publish_changes(&self, changes: &[FoldChange], state: &ReplicatedState) {
        let mut may_change_operator_state = false;
        for change in changes {
            match change {
                FoldChange::ReceiptRefused { why, .. } => {
                    self.refused.increment(SubmissionKind::Receipt, RejectionStage::Fold, why.as_str());
                }
                FoldChange::OperatorRequestRefused { why, .. } => {
                    self.refused.increment(
                        SubmissionKind::OperatorRequest,
                        RejectionStage::Fold,
                        why.as_str(),
                    );
                    may_change_operator_state = true;
                }
                // Receipts and plans change the operator state too: a receipt uses up its counter, and a plan
                // may be waiting for approvals.
                FoldChange::OperatorRequestLogged { .. } => may_change_operator_state = true,
                FoldChange::ReceiptLogged { receipt, .. } => {
                    may_change_operator_state = true;
                    self.publish_target_state(&receipt.target, state);
                }
                FoldChange::PlanLogged(plan) => {
                    may_change_operator_state = true;
                    self.publish_target_state(&plan.document().target, state);
                }
                FoldChange::Target { target, .. } => {
                    may_change_operator_state = true;
                    self.publish_target_state(target, state);
                }
                FoldChange::PoliciesChanged(_) => {
                    may_change_operator_state = true;
                    self.publish_policies(state);
                }
                FoldChange::RootRefused(why) => {
                    self.refused.increment(SubmissionKind::Root, RejectionStage::Fold, why.as_str());
                }
                FoldChange::WindowClosed(closed) => {
                    let max_series = state.genesis().parameters.series_limit as usize;
                    self.series.send_modify(|known| Arc::make_mut(known).record_window(closed, max_series));
                }
                FoldChange::TimeMoved(_)
                | FoldChange::Gap { .. }
                | FoldChange::Found { .. }
                | FoldChange::PlanRefused { .. }
                | FoldChange::HeadDerived(_)
                | FoldChange::EffectSettled { .. }
                | FoldChange::AdviceScored { .. }
                | FoldChange::ReportRefused { .. }
                | FoldChange::EvidenceLogged(_)
                | FoldChange::EvidenceRefused { .. }
                | FoldChange::Conduct(_)
                | FoldChange::EpochEnded(_)
                | FoldChange::Malformed => {}
            }
        }
        if changes.iter().any(FoldChange::may_affect_conduct) {
            self.publish_conduct(state);
        }
        if may_change_operator_state {
            self.publish_operations(state);
        }
    }

    /// Publishes the outcomes of the requests and receipts in a block.
    ///
    /// Their effects must already be visible in the API and the status. For example, a client may send an
    /// agent's receipts as soon as it sees that the agent's key is bound.
    pub(crate) fn publish_outcomes(&self, changes: &[FoldChange], block: &Block) {
        self.requests.send_if_modified(|log| {
            let log = Arc::make_mut(log);
            let mut has_new_outcome = false;
            for change in changes {
                has_new_outcome |= log.record_outcome(change, block.height());
            }
            has_new_outcome
        });
        // Release queue slots last, so a client that sees its slot released can also read the outcome.
        self.waiting.mark_ordered(block.payload().commands().iter().map(Command::digest));
    }

    /// Publishes a state that was fetched from peers or restored from the journal.
    pub(crate) fn publish_state(&self, state: &ReplicatedState) {
        self.publish_policies(state);
        self.publish_operations(state);
        self.publish_conduct(state);
    }

    /// Publishes the outcomes of operator requests in blocks that this replica skipped when it installed
    /// `state`.
    pub(crate) fn publish_skipped_outcomes(&self, state: &ReplicatedState) {
        self.requests.send_if_modified(|log| {
            let log = Arc::make_mut(log);
            let proposer = |key| state.genesis().governance.proposer_label(key);
            let has_new_proposal = log.restore_signers(state.operator_state(), proposer);
            log.restore(state.operator_state(), state.operators()) || has_new_proposal
        });
        // The skipped blocks may have contained any pending document, so release all quota slots.
        self.waiting.clear();
    }

    fn publish_policies(&self, state: &ReplicatedState) {
        if self.in_force.borrow().genesis != *state.genesis() {
            self.in_force.send_replace(ActivePolicies::new(state.genesis()));
            self.seen_agents.retain(|target| state.genesis().target_index(target).is_some(), steady_clock());
        }
        self.beliefs.send_replace(Arc::new(last_known_target_states(state)));
    }

    fn publish_target_state(&self, target: &TargetId, state: &ReplicatedState) {
        let Some(index) = state.genesis().target_index(target) else { return };
        self.beliefs.send_modify(|beliefs| {
            if let Some((kept, belief)) = Arc::make_mut(beliefs).get_mut(index).zip(state.target_view(index))
            {
                *kept = belief;
            }
        });
    }

    /// Publishes the state that operator requests have set, such as agent key bindings and stops.
    fn publish_operations(&self, state: &ReplicatedState) {
        if **self.operations.borrow() != *state.operator_state() {
            self.operations.send_replace(Arc::new(state.operator_state().clone()));
        }
    }

    /// Publishes the evidence against replicas and the committee's assessment of their conduct.
    fn publish_conduct(&self, state: &ReplicatedState) {
        if **self.evidence.borrow() != *state.evidence() {
            self.evidence.send_replace(Arc::new(state.evidence().clone()));
        }
        self.conduct.send_replace(state.conduct().cloned().map(Arc::new));
    }
}

fn last_known_target_states(state: &ReplicatedState) -> Vec<TargetView> {
    (0..).map_while(|index| state.target_view(index)).collect()
}
