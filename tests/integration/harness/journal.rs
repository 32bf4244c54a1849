//! Reads a stopped replica's journal and checks that everything it signed obeys the protocol's safety rules.
//!
//! The rules are reimplemented here from the specification, without the protocol's code. Invariant: a journal
//! is only read while its replica is stopped, which the journal's lock enforces.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_config::{ReplicaConfig, ReplicaFlags};
use quorate_consensus::{
    APPLICATION_ENTRY_KIND, BATCH_ENTRY_KIND, Block, BlockId, CHECKPOINT_ENTRY_KIND, CONSENSUS_ENTRY_KIND,
    ConsensusRecord, OUTLINE_ENTRY_KIND, OutlineReader, PbftRecord, Proposal,
    certify::EndorsementSubject,
    journal::{Journal, JournalConfig, JournalIdentity, SEGMENT_BYTES},
};
use quorate_cycle::SigningRecord;
use quorate_disk::{FileDisk, SALT_BYTES, Salt};
use quorate_replica::Membership;
use quorate_types::{ConductCounts, Digest, Height, View, WindowIndex};

/// The number of signed messages of each kind in a journal.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SignatureCounts {
    pub(crate) votes: usize,
    pub(crate) timeouts: usize,
    pub(crate) proposals: usize,
    pub(crate) endorsements: usize,
    pub(crate) reports: usize,
}

/// Everything that a replica signed and committed, checked in the order of signing.
#[derive(Debug, Default)]
pub(crate) struct JournalAudit {
    pub(crate) votes: BTreeMap<View, BlockId>,
    /// The digest of the proposed block and its certificates, by view.
    pub(crate) proposals: BTreeMap<View, Digest>,
    /// For each view that timed out, the view of the highest quorum certificate that the replica's signed
    /// timeout reported.
    pub(crate) timeouts: BTreeMap<View, View>,
    pub(crate) endorsed: BTreeMap<EndorsementSubject, Digest>,
    /// The header bytes of each report command, by window.
    pub(crate) reports: BTreeMap<WindowIndex, Vec<u8>>,
    /// The digest of each signed checkpoint, by height.
    pub(crate) checkpoints: BTreeMap<Height, Digest>,
    pub(crate) committed: BTreeMap<Height, BlockId>,
    /// The digest of each signed PBFT message, by kind, view and height.
    pub(crate) pbft: BTreeMap<(&'static str, View, Height), Digest>,
    /// The number of blocks that refer to batches written on arrival.
    pub(crate) outlines: usize,
    last_timeout: Option<View>,
    last_checkpoint: Option<Height>,
    /// The view and height of the latest signed PBFT message of each kind.
    slots: BTreeMap<&'static str, (View, Height)>,
    blocks: BTreeMap<BlockId, Arc<Block>>,
    last_report: Option<WindowIndex>,
    last_conduct: Option<(WindowIndex, ConductCounts)>,
    signed: SignatureCounts,
}

/// Returns the journal directory of a replica's newest epoch.
pub(crate) fn journal_directory(replica_file: &Path) -> PathBuf {
    let member = read_membership(replica_file);
    member.epochs.journal_path(member.root.committee().epoch())
}

/// Returns a replica's membership in its newest epoch.
pub(crate) fn read_membership(replica_file: &Path) -> Membership {
    Membership::read(&load_replica_config(replica_file)).expect("the replica ran with these keys")
}

/// Loads a replica's configuration.
pub(crate) fn load_replica_config(replica_file: &Path) -> ReplicaConfig {
    let flags = ReplicaFlags { config: Some(replica_file.to_owned()), ..ReplicaFlags::default() };
    ReplicaConfig::resolve(flags).expect("the replica ran with this file")
}

/// Checks a replica's journal for contradictions and returns its signature counts.
///
/// # Panics
/// Panics if two entries contradict each other.
pub(crate) fn verify_journal(replica_file: &Path) -> SignatureCounts {
    audit_journal(replica_file).signed
}

/// Checks a replica's journal for contradictions and returns everything that the replica signed.
///
/// # Panics
/// Panics if two entries contradict each other.
pub(crate) fn audit_journal(replica_file: &Path) -> JournalAudit {
    let member = read_membership(replica_file);
    let identity =
        JournalIdentity { cluster: member.root.committee().cluster(), key: member.key.public().id() };
    let salt = Salt::new([7; SALT_BYTES]);
    let journal_config = JournalConfig { identity, salt, segment_bytes: SEGMENT_BYTES };
    let disk = FileDisk::open(&journal_directory(replica_file)).expect("the replica has exited");
    let mut rules = JournalAudit::default();
    let has_rules_4 = member.root.root().rules.unwrap_or(member.genesis.rules.number()) >= 4;
    let mut outlines = OutlineReader::default();
    let opened = Journal::open(disk, journal_config, |entry| match entry.kind {
        CONSENSUS_ENTRY_KIND => {
            rules.audit_record(borsh::from_slice(entry.payload).expect("a record decodes"));
        }
        APPLICATION_ENTRY_KIND => {
            rules.add_signing_record(borsh::from_slice(entry.payload).expect("a note decodes"));
        }
        BATCH_ENTRY_KIND if has_rules_4 => outlines.add_batch(&entry).expect("a batch decodes"),
        OUTLINE_ENTRY_KIND if has_rules_4 => {
            rules.outlines += 1;
            rules.audit_record(ConsensusRecord::Block(
                outlines.read_outline(&entry).expect("an outline yields its block"),
            ));
        }
        // A checkpoint record only repeats the content of other entries.
        CHECKPOINT_ENTRY_KIND => {}
        other => panic!("an entry of the unknown kind {other}"),
    });
    opened.expect("the journal is sound");
    rules
}

/// Returns a digest of the content that a proposal's signature covers: the block and its accompanying
/// certificates.
pub(crate) fn proposal_digest(proposal: &Proposal) -> Digest {
    let Proposal { block, entry, .. } = proposal;
    Digest::of_value(&(block.id(), Digest::of_value(&(block.justify(), entry))))
}

impl JournalAudit {
    fn audit_record(&mut self, record: ConsensusRecord) {
        match record {
            ConsensusRecord::Block(block) => {
                self.blocks.insert(block.id(), block);
            }
            ConsensusRecord::Proposal { block, proposal } => {
                self.signed.proposals += 1;
                // The block of the very first proposal may be stored in a checkpoint record.
                if let Some(block) = self.blocks.get(&block) {
                    let view = block.view();
                    let output = proposal_digest(&proposal.with_block(Arc::clone(block)));
                    let earlier = self.proposals.insert(view, output);
                    assert_eq!(earlier, None, "two proposals in view {view}");
                }
            }
            ConsensusRecord::Vote { vote, .. } => {
                self.signed.votes += 1;
                let newest = self.votes.last_key_value().map(|(view, _)| *view);
                assert!(newest < Some(vote.view), "a vote in view {} after one in {newest:?}", vote.view);
                assert!(
                    self.last_timeout < Some(vote.view),
                    "a vote in view {} after a timeout of {:?}",
                    vote.view,
                    self.last_timeout
                );
                self.votes.insert(vote.view, vote.block);
            }
            ConsensusRecord::Timeout(timeout) => {
                self.signed.timeouts += 1;
                self.timeouts.insert(timeout.view, timeout.high_qc.view);
                let earlier = self.last_timeout.replace(timeout.view);
                assert!(earlier < Some(timeout.view), "a timeout of {} after {earlier:?}", timeout.view);
            }
            ConsensusRecord::CheckpointVote(vote) => {
                let height = vote.checkpoint.height;
                self.checkpoints.insert(height, Digest::of_value(&vote.checkpoint));
                let earlier = self.last_checkpoint.replace(height);
                assert!(earlier < Some(height), "a checkpoint at {height} after one at {earlier:?}");
            }
            ConsensusRecord::Committed { height, block, .. } => {
                let earlier = self.committed.insert(height, block);
                assert!(earlier.is_none_or(|earlier| earlier == block), "two blocks at height {height}");
            }
            ConsensusRecord::Pbft(record) => self.check_pbft_record(record),
            ConsensusRecord::Forgotten(_) => {}
        }
    }

    /// Checks a PBFT record. PBFT has separate votes for each height of a view, and a replica must cast them
    /// in order.
    fn check_pbft_record(&mut self, record: PbftRecord) {
        let (kind, slot, output) = match record {
            PbftRecord::Prepare(vote) => ("prepare", (vote.view, vote.height), vote.block),
            PbftRecord::Commit { vote, .. } => ("commit", (vote.view, vote.height), vote.block),
            PbftRecord::ViewChange(change) => (
                "view change",
                (change.view, Height::ZERO),
                Digest::of_value(&(change.decided, change.prepared)),
            ),
            // A backup also stores the primary's new-view message, which must be the same on all replicas.
            PbftRecord::NewView(new) => {
                ("new view", (new.view, Height::ZERO), Digest::of_value(&new.changes))
            }
            PbftRecord::Prepared(_) | PbftRecord::Suspected(_) => return,
        };
        self.pbft.insert((kind, slot.0, slot.1), output);
        self.signed.votes += 1;
        let earlier = self.slots.insert(kind, slot);
        assert!(earlier < Some(slot), "a {kind} in {slot:?} after one in {earlier:?}");
    }

    fn add_signing_record(&mut self, seal: SigningRecord) {
        match seal {
            SigningRecord::Report { window, head, .. } => {
                self.signed.reports += 1;
                self.reports.insert(window, head);
                let earlier = self.last_report.replace(window);
                assert!(earlier < Some(window), "a report on {window} after one on {earlier:?}");
            }
            SigningRecord::Endorsed { subject, digest } => {
                self.signed.endorsements += 1;
                let earlier = self.endorsed.insert(subject.clone(), digest);
                assert!(earlier.is_none_or(|earlier| earlier == digest), "two digests for {subject:?}");
            }
            SigningRecord::Conduct { window, totals } => {
                if let Some((earlier, before)) = self.last_conduct.replace((window, totals.clone())) {
                    assert!(
                        earlier < window && totals.increase_since(&before).is_some(),
                        "conduct totals or windows regress at {window}"
                    );
                }
            }
            // This record retracts nothing. The items that it covers are never signed again.
            SigningRecord::Forgotten(_) => {}
        }
    }
}
