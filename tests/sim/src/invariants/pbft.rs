//! Independent checks on the PBFT messages that a correct replica sends. It sends one vote of each kind per
//! view and height, in order, and persists each before sending it. Its commit votes follow a quorum of
//! prepares, and its view changes omit no prepared block.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    Invariants,
    sent_messages::{SentMessages, is_payload_durable},
};
use crate::disk::SimDisk;
use quorate_consensus::{BlockId, PbftMessage, PrePrepare, ViewChange, Vote};
use quorate_types::{Digest, Height, ReplicaIndex, View};

/// The block that a replica voted for, by view and height.
type VotesBySlot = BTreeMap<(View, Height), BlockId>;

/// The PBFT messages that one honest replica has sent, across all its restarts.
#[derive(Debug, Default)]
pub(super) struct SentPbftMessages {
    prepares: VotesBySlot,
    commits: VotesBySlot,
    changes: BTreeMap<View, Digest>,
}

impl SentPbftMessages {
    /// Returns the latest view for which the replica sent a view change.
    fn latest_view_change(&self) -> Option<View> {
        self.changes.last_key_value().map(|(view, _)| *view)
    }
}

impl Invariants {
    pub(super) fn check_honest_pbft_message(
        &mut self,
        replica: ReplicaIndex,
        message: &PbftMessage,
        disk: &SimDisk,
    ) {
        match message {
            PbftMessage::PrePrepare(PrePrepare { block, prepare }) => {
                self.blocks.entry(block.id()).or_insert_with(|| Arc::clone(block));
                self.check_view_has_quorum(replica, prepare);
                self.check_one_durable_vote_per_slot(
                    replica,
                    prepare,
                    "prepare",
                    |sent| &mut sent.pbft.prepares,
                    disk,
                );
            }
            PbftMessage::Prepare(vote) => {
                self.check_view_has_quorum(replica, vote);
                self.check_one_durable_vote_per_slot(
                    replica,
                    vote,
                    "prepare",
                    |sent| &mut sent.pbft.prepares,
                    disk,
                );
            }
            PbftMessage::Commit(vote) => {
                let slot = (vote.view, vote.height);
                let prepared =
                    self.is_sent_by_quorum(|sent| sent.pbft.prepares.get(&slot) == Some(&vote.block));
                self.require(prepared, || {
                    format!("{replica} sent a commit vote for {slot:?}, which no quorum has prepared")
                });
                self.check_one_durable_vote_per_slot(
                    replica,
                    vote,
                    "commit",
                    |sent| &mut sent.pbft.commits,
                    disk,
                );
                if self.is_sent_by_quorum(|sent| sent.pbft.commits.get(&slot) == Some(&vote.block))
                    && let Some(block) = self.blocks.get(&vote.block).cloned()
                {
                    self.mark_committable(&block);
                    self.committable_at.entry(vote.height).or_insert((vote.view, vote.block));
                }
            }
            PbftMessage::ViewChange(change) => {
                self.check_view_change_includes_prepared(replica, change, disk);
            }
            PbftMessage::NewView(_)
            | PbftMessage::Status(_)
            | PbftMessage::Wanted(_)
            | PbftMessage::Suspicion(_)
            | PbftMessage::Suspected(_)
            | PbftMessage::Block(_)
            | PbftMessage::Decided(_) => {}
        }
    }

    /// Checks two properties of a replica's prepare vote. A quorum must have requested the vote's view,
    /// unless it is the first view. The vote must not conflict with a block decided in an earlier view.
    fn check_view_has_quorum(&mut self, replica: ReplicaIndex, prepare: &Vote) {
        let Vote { view, height, block, .. } = prepare;
        let asked = |sent: &SentMessages| sent.pbft.changes.contains_key(view);
        let begun = *view == View::new(1) || self.is_sent_by_quorum(asked);
        self.require(begun, || format!("{replica} voted in view {view}, which no quorum requested"));
        let decided =
            self.committable_at.get(height).filter(|(in_view, _)| in_view < view).map(|(_, block)| *block);
        self.require(decided.is_none_or(|decided| decided == *block), || {
            format!("{replica} voted for a block that conflicts with the decided block at height {height}")
        });
    }

    fn check_one_durable_vote_per_slot(
        &mut self,
        replica: ReplicaIndex,
        vote: &Vote,
        kind: &str,
        of: impl Fn(&mut SentMessages) -> &mut VotesBySlot,
        disk: &SimDisk,
    ) {
        let slot = (vote.view, vote.height);
        let sent = self.sent.entry(replica).or_default();
        let left = sent.pbft.latest_view_change();
        let votes = of(sent);
        let before = votes.insert(slot, vote.block);
        let newest = votes.last_key_value().map(|(slot, _)| *slot);
        self.require(before.is_none_or(|before| before == vote.block), || {
            format!("{replica} signed two {kind}s for {slot:?}")
        });
        self.require(vote.voter == replica, || format!("{replica} sent another replica's {kind}"));
        if before.is_some() {
            return;
        }
        self.require(newest == Some(slot), || {
            format!("{replica} signed a {kind} for {slot:?} after {newest:?}")
        });
        self.require(left.is_none_or(|left| left <= vote.view), || {
            format!("{replica} signed a {kind} for {slot:?} after it had sent a view change to view {left:?}")
        });
        let block = self.blocks.get(&vote.block).cloned();
        self.require(block.is_some(), || {
            format!("{replica} signed a {kind} for a block that was never proposed")
        });
        let durable = disk.contains_synced_bytes(vote.signature.as_bytes())
            && block.is_none_or(|block| is_payload_durable(disk, &block));
        self.require(durable, || format!("{replica}'s {kind} for {slot:?} was sent before it was durable"));
    }

    /// Checks a view change. For each undecided height at which the replica sent a commit vote, it must
    /// include a block prepared in that view or a later one.
    fn check_view_change_includes_prepared(
        &mut self,
        replica: ReplicaIndex,
        change: &ViewChange,
        disk: &SimDisk,
    ) {
        let ViewChange { view, decided, prepared, sender, signature } = change;
        let digest = Digest::of_value(&(decided, prepared));
        let sent = self.sent.entry(replica).or_default();
        let before = sent.pbft.changes.insert(*view, digest);
        let hidden = sent.pbft.commits.keys().find(|(voted, height)| {
            let is_named = prepared
                .iter()
                .any(|prepared| prepared.header.height == *height && prepared.certificate.view >= *voted);
            voted < view && *height > decided.height && !is_named
        });
        let hidden = hidden.copied();
        self.require(before.is_none_or(|before| before == digest), || {
            format!("{replica} signed two view changes to view {view}")
        });
        self.require(*sender == replica, || format!("{replica} sent another replica's view change"));
        self.require(hidden.is_none(), || {
            format!(
                "{replica} sent a commit vote for {hidden:?} but omitted it from its view change to view \
                 {view}"
            )
        });
        if before.is_none() {
            self.require(disk.contains_synced_bytes(signature.as_bytes()), || {
                format!("{replica}'s view change to view {view} was sent before it was durable")
            });
        }
    }
}
