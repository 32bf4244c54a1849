//! Applies committed blocks to the replicated state, and analyzes the windows that they close.
//!
//! Invariant: a block's changes are output before the decisions that are based on them.

use std::{collections::BTreeMap, sync::Arc};

use crate::{Cycle, CycleOutput, FoldedBlock, Purpose};
use quorate_consensus::{
    Block,
    certify::{EndorsementSubject, SubjectKind},
};
use quorate_documents::{finding::Finding, head::HEAD_TYPE};
use quorate_knowledge::{
    fold::ValueOrigin,
    log::{
        change::{FoldChange, MergedWindow},
        command::SharedBody,
    },
    operator_request::OperatorAction,
};

impl Cycle {
    /// Applies a committed block to the replicated state. Blocks must be passed in height order, each exactly
    /// once. Blocks after the epoch's last block are ignored (rule CONS-E2).
    pub fn commit(&mut self, block: &Arc<Block>) {
        if self.state.next_root().is_some() {
            return;
        }
        let mut folded = FoldedBlock { block: Arc::clone(block), changes: Vec::new(), bundles: Vec::new() };
        let first_new_output = self.outputs.len();
        // Replicas often report identical bodies, which are then decoded only once.
        let mut bodies = BTreeMap::new();
        for command in block.payload().commands() {
            let body = bodies
                .entry(command.body_digest())
                .or_insert_with(|| SharedBody::with_digest(command.body(), command.body_digest()));
            // A backtest does not encode its reports, so supply the summary that this body stands for.
            if let Purpose::Backtest(summaries) = &mut self.purpose
                && let Some(summary) = summaries.remove(&body.digest())
            {
                body.cache_summary(&summary);
            }
            self.apply_command(command.head(), body, &mut folded);
        }
        // The end of a block yields the heads that it renewed. These involve no findings.
        for head in self.state.end_block() {
            let no_findings = Vec::new();
            self.process_change(&head, no_findings, &mut folded.changes);
            folded.changes.push(head);
        }
        if folded.changes.iter().any(|change| matches!(change, FoldChange::PlanLogged(_))) {
            self.drop_logged_submissions();
        }
        // Emit the state changes before the decisions that are based on them.
        self.outputs.insert(first_new_output, CycleOutput::Folded(folded));
    }

    /// Applies one command, given as its own `head` (header) and a `body` that other commands may share. Its
    /// changes are processed and appended to `folded`. If it closes windows, runs a control cycle on the
    /// newest.
    fn apply_command(&mut self, head: &[u8], body: &SharedBody<'_>, folded: &mut FoldedBlock) {
        let applied = self.state.apply_in_block(head, body);
        let closed = self.state.newest_closed_window();
        // Two different reports from one replica for one window prove that it misbehaved.
        if let Some(evidence) = self.reports.inspect_command(head, &applied.changes, closed, &self.committee)
        {
            self.submit_evidence(evidence);
        }
        let newly_closed = applied.newest_closed_window().map(MergedWindow::without_series);
        // The first control cycle of a block discards the vetoes of the previous block.
        let is_first_cycle = newly_closed.is_some()
            && !folded.changes.iter().any(|change| matches!(change, FoldChange::WindowClosed(_)));
        if is_first_cycle {
            self.vetoes.clear();
        }
        let mut findings = Vec::new();
        for change in applied.changes {
            findings = self.process_change(&change, findings, &mut folded.changes);
            folded.changes.push(change);
        }
        if let Some(closed) = newly_closed {
            self.derive_and_endorse_plans(&closed, findings, folded);
        }
    }

    /// Reacts to one change of the replicated state, for example by analyzing a closed window or signing a
    /// new head. Any changes that result are appended to `changes`.
    ///
    /// `findings` holds the findings so far of the newest closed window, and is returned updated: a window
    /// that closes replaces them, and a finding of the fold is added.
    fn process_change(
        &mut self,
        change: &FoldChange,
        mut findings: Vec<Finding>,
        changes: &mut Vec<FoldChange>,
    ) -> Vec<Finding> {
        match change {
            FoldChange::WindowClosed(closed) => self.analyze_window(closed, changes),
            FoldChange::Gap { last, cycle, .. } => {
                let now = self.state.now().unwrap_or_default();
                let finding = self.analyzer.skip_unreported_windows(*last, now);
                changes.push(FoldChange::Found { cycle: *cycle, finding });
                findings
            }
            FoldChange::HeadDerived(head) => {
                let subject = EndorsementSubject {
                    number: head.number.number(),
                    kind: SubjectKind::Head,
                    of: head.shard.to_string(),
                };
                self.endorse(&subject, HEAD_TYPE, head.to_bytes());
                findings
            }
            FoldChange::PoliciesChanged(change) => {
                // `change.ran` holds the policies that were in force until now.
                self.analyzer.change_policies(&change.ran, self.state.genesis());
                self.collector.set_documents_per_cycle(self.state.genesis().policies.len());
                self.drop_obsolete_signing_records();
                findings
            }
            FoldChange::EvidenceLogged(_) => {
                // Forget the submitted evidence that the log has made redundant.
                for accused in self.submitted_evidence.values_mut() {
                    accused.retain(|_, evidence| {
                        self.state.check_evidence_admissible(&evidence.offence()).is_ok()
                    });
                }
                findings
            }
            FoldChange::Found { finding, .. } => {
                findings.push(finding.clone());
                findings
            }
            FoldChange::OperatorRequestLogged { request, .. } => {
                if let OperatorAction::Relearn { targets } = &request.request().request {
                    self.analyzer.relearn(targets);
                }
                findings
            }
            FoldChange::TimeMoved(_)
            | FoldChange::PlanLogged(_)
            | FoldChange::PlanRefused { .. }
            | FoldChange::ReceiptLogged { .. }
            | FoldChange::ReceiptRefused { .. }
            | FoldChange::ReportRefused { .. }
            | FoldChange::EffectSettled { .. }
            | FoldChange::AdviceScored { .. }
            | FoldChange::OperatorRequestRefused { .. }
            | FoldChange::EvidenceRefused { .. }
            | FoldChange::Conduct(_)
            | FoldChange::EpochEnded(_)
            | FoldChange::RootRefused(_)
            | FoldChange::Target { .. }
            | FoldChange::Malformed => findings,
        }
    }

    /// Evaluates the policies on a closed window, appends the results to `changes`, and returns the findings.
    fn analyze_window(&mut self, closed: &MergedWindow, changes: &mut Vec<FoldChange>) -> Vec<Finding> {
        let now = self.state.now().unwrap_or(closed.closed_at);
        let state = &self.state;
        let target_state = |id: &_| {
            let index = state.genesis().target_index(id)?;
            state.target(index).map(|target| target.state)
        };
        // A series of events has samples only when something happens, so its silence is not a lack of data.
        let expects_values = |index| state.value_origin(index) != ValueOrigin::Events;
        let (found, undecided) = self.analyzer.evaluate_window(closed, now, &target_state, &expects_values);
        self.undecided = undecided;
        // Record whether the workers that were added to pools have helped.
        self.record_gains(changes);
        let cycle = closed.cycle;
        changes.extend(found.iter().cloned().map(|finding| FoldChange::Found { cycle, finding }));
        found
    }
}
