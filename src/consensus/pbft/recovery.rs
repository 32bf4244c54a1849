//! Restores PBFT views and votes from the journal (rule PBFT-R1).

use std::sync::Arc;

use super::{
    agreement::Pbft,
    message::{PbftRecord, PbftSafety, PreparedBlock},
};
use crate::{
    machine::{Agreement, Machine, RecoveryError},
    voting::{certificate::Verified, slot::Slot, vote::Vote, votes::VoteCollector},
};
use quorate_types::{Height, StatementKind};

impl Machine<Pbft> {
    /// Replays one PBFT journal record. A checkpoint record repeats earlier records, so a view change or
    /// new-view message takes effect only if its view is later than the restored one.
    pub(super) fn recover_record(&mut self, record: PbftRecord) -> Result<(), RecoveryError> {
        match record {
            PbftRecord::Prepare(vote) => self.recover_vote(StatementKind::Prepare, vote),
            PbftRecord::Commit { vote, prepared } => {
                self.recover_prepared_block(prepared);
                self.recover_vote(StatementKind::Commit, vote)
            }
            PbftRecord::Prepared(prepared) => {
                self.recover_prepared_block(prepared);
                Ok(())
            }
            PbftRecord::ViewChange(change) => {
                self.check_own_signer(change.sender)?;
                self.signer.recover_signed_slot(StatementKind::ViewChange, Slot::for_view(change.view));
                if change.view > self.protocol.target_view() {
                    self.protocol.view_changes.insert(self.me, Verified::new_unchecked(change.clone()));
                    self.protocol.last_view_change = Some(change);
                }
                Ok(())
            }
            PbftRecord::Suspected(certificate) => {
                self.protocol.suspicions.certificate = Some(certificate);
                Ok(())
            }
            PbftRecord::NewView(new_view) => {
                if new_view.view > self.protocol.view
                    && let Some(decided) = self.switch_view(new_view)
                {
                    self.recover_certificate(&decided);
                }
                Ok(())
            }
        }
    }

    /// Restores a block that this replica voted to commit, unless its height is committed or a block from a
    /// later view is already restored.
    fn recover_prepared_block(&mut self, prepared: PreparedBlock) {
        let known = self.protocol.prepared.as_ref();
        let is_later = known.is_none_or(|known| known.certificate.view < prepared.certificate.view);
        if is_later && prepared.header.height > self.tree.committed_height() {
            self.protocol.prepared = Some(prepared);
        }
    }

    /// Restores one of this replica's votes. Its slot is always recorded, so that it is not signed twice. The
    /// vote is counted again only if it is for an uncommitted height in the current view.
    fn recover_vote(&mut self, kind: StatementKind, vote: Vote) -> Result<(), RecoveryError> {
        self.check_own_signer(vote.voter)?;
        self.signer.recover_signed_slot(kind, Slot::for_statement(kind, vote.view, vote.height));
        if vote.view != self.protocol.view || vote.height <= self.tree.committed_height() {
            return Ok(());
        }
        let is_prepare = kind == StatementKind::Prepare;
        let Some(block) = self.tree.get(vote.block) else {
            // Journal format 2 allows a commit vote without its block. Safety needs only the signed slot and
            // the prepare certificate.
            return if is_prepare { Err(RecoveryError::MissingBlock(vote.block)) } else { Ok(()) };
        };
        self.protocol.proposals.insert(vote.height, Arc::clone(block));
        let votes = if is_prepare { &mut self.protocol.prepares } else { &mut self.protocol.commits };
        votes.add_vote(Verified::new_unchecked(vote));
        Ok(())
    }

    /// Returns the safety state to store in a checkpoint record: everything that future signatures depend on
    /// (rule CONS-K3).
    pub(super) fn safety_state(&self) -> PbftSafety {
        let Pbft { new_view, last_view_change, proposals, prepares, commits, prepared, .. } = &self.protocol;
        let own_vote = |votes: &VoteCollector, height: &Height| {
            votes.find_vote(self.slot_at_height(*height), self.me).cloned()
        };
        let mut records = Vec::new();
        records.extend(new_view.clone().map(PbftRecord::NewView));
        records.extend(self.protocol.suspicions.certificate.clone().map(PbftRecord::Suspected));
        records.extend(last_view_change.clone().map(PbftRecord::ViewChange));
        for height in proposals.keys() {
            records.extend(own_vote(prepares, height).map(PbftRecord::Prepare));
        }
        if let Some(prepared) = prepared.clone() {
            records.push(match own_vote(commits, &prepared.header.height) {
                Some(vote) => PbftRecord::Commit { vote, prepared },
                // The commit vote was cast in an earlier view, but a view change must still report its block.
                None => PbftRecord::Prepared(prepared),
            });
        }
        PbftSafety {
            records,
            signed: self.signer.export_signed_slots(),
            checkpoints: self.signer.checkpoint_votes().cloned().collect(),
            decided: self.protocol.high_qc.get().clone(),
            lost_journal_view: self.lost_journal_view,
        }
    }

    pub(super) fn recover_safety_state(&mut self, safety: PbftSafety) -> Result<(), RecoveryError> {
        let PbftSafety { records, signed, checkpoints, decided, lost_journal_view } = safety;
        records.into_iter().try_for_each(|record| self.recover_record(record))?;
        self.signer.restore_signed_slots(signed);
        checkpoints.into_iter().try_for_each(|vote| self.recover_checkpoint(vote))?;
        self.lost_journal_view = self.lost_journal_view.max(lost_journal_view);
        self.recover_certificate(&Verified::new_unchecked(decided));
        Ok(())
    }
}
