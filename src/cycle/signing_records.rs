//! Signing records: what this replica has signed outside consensus, stored so that it never signs a
//! conflicting message.
//!
//! Invariant: the replica signs one report per window and one digest per subject (a document's kind, name and
//! number), even across restarts.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeMap;

use quorate_consensus::certify::{EndorsementSubject, SubjectKind};
use quorate_knowledge::log::command::EncodedCommand;
use quorate_types::{ConductCounts, Digest, WindowIndex};

/// How many signed documents a replica remembers for each target, shard or policy. Few are needed, because a
/// plan can be logged for only two or three control cycles, and each head supersedes the previous one. The
/// replica refuses to sign any document with an older sequence number than those it remembers.
const MAX_SUBJECTS_PER_NAME: usize = 16;

/// The placeholder name that stands for all removed targets and policies in the signing records. For each
/// document kind, it holds the highest sequence number signed for any of them. It is empty, so it cannot
/// clash with a real name.
const REMOVED_SUBJECTS_KEY: &str = "";

/// A durable record of one message that this replica signed.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SigningRecord {
    /// A signed report. The exact bytes are stored so that only those are ever resent.
    Report {
        /// The window that the report covers.
        window: WindowIndex,
        /// The first part of the encoded report command, which contains the signature.
        head: Vec<u8>,
        body: Vec<u8>,
    },
    /// This replica's signature on a plan, shadow-mode plan or head.
    Endorsed {
        /// The kind, sequence number and name of the endorsed document.
        subject: EndorsementSubject,
        /// SHA-256 of the document's body.
        digest: Digest,
    },
    /// A high-water mark for discarded records. Any document of this kind and name, up to this sequence
    /// number, may have been signed, so none of them is signed again.
    Forgotten(EndorsementSubject),
    /// This replica's signed counters about its peers' conduct.
    Conduct {
        /// The window that the statement covers.
        window: WindowIndex,
        /// The cumulative counters that were signed. Counters that this replica signs later must not be
        /// lower.
        totals: ConductCounts,
    },
}

/// Whether this replica has already signed a document with a given kind, name and sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SigningStatus {
    /// No such document was ever signed.
    New,
    /// A document with this digest was signed.
    Endorsed(Digest),
    /// The sequence number is so old that its record was discarded, so nothing may be signed for it.
    Forgotten,
}

/// What this replica has signed outside consensus. It is consulted before each new signature.
#[derive(Debug, Default)]
pub(crate) struct SigningRecords {
    /// The endorsed digests, keyed by document kind and by target, shard or policy name. The names come from
    /// the genesis.
    endorsed: BTreeMap<(SubjectKind, String), EndorsementHistory>,
    newest_report: Option<(WindowIndex, EncodedCommand)>,
    newest_conduct: Option<(WindowIndex, ConductCounts)>,
}

/// The digests signed for one target, shard or policy, by the document's sequence number.
#[derive(Debug, Default)]
struct EndorsementHistory {
    /// Sorted by number. A map would take three times the memory.
    endorsed: Vec<(u64, Digest)>,
    /// The highest sequence number whose signing record was discarded. Any number up to this one may have
    /// been signed.
    forgotten: Option<u64>,
}

impl EndorsementHistory {
    /// Records the digest that was signed for a sequence number. Beyond the limit, the oldest record is
    /// dropped, and `forgotten` rises to its number so that it is never signed again.
    fn insert(&mut self, number: u64, digest: Digest) {
        // There is a history for every target, so avoid spare capacity.
        self.endorsed.reserve_exact(1);
        match self.endorsed.binary_search_by_key(&number, |(known, _)| *known) {
            Ok(index) => self.endorsed[index] = (number, digest),
            Err(index) => self.endorsed.insert(index, (number, digest)),
        }
        if self.endorsed.len() > MAX_SUBJECTS_PER_NAME {
            let (oldest, _digest) = self.endorsed.remove(0);
            self.forgotten = self.forgotten.max(Some(oldest));
        }
    }

    fn newest_number(&self) -> Option<u64> {
        self.endorsed.last().map(|(number, _)| *number).max(self.forgotten)
    }

    fn status(&self, number: u64) -> SigningStatus {
        match self.endorsed.iter().find(|(known, _)| *known == number) {
            Some((_, digest)) => SigningStatus::Endorsed(*digest),
            None if self.forgotten.is_some_and(|forgotten| number <= forgotten) => SigningStatus::Forgotten,
            None => SigningStatus::New,
        }
    }
}

impl SigningRecords {
    /// Adds a record, which is either new or read back from the journal.
    pub(crate) fn insert(&mut self, record: SigningRecord) {
        match record {
            SigningRecord::Report { window, head, body } => {
                self.newest_report = Some((window, EncodedCommand { head, body }));
            }
            // A checkpoint record repeats an older statement, and may come after a newer one in the journal.
            SigningRecord::Conduct { window, .. }
                if self.newest_conduct_counts().is_some_and(|(newest, _)| window < *newest) => {}
            SigningRecord::Conduct { window, totals } => self.newest_conduct = Some((window, totals)),
            SigningRecord::Endorsed { subject, digest } => {
                let EndorsementSubject { kind, number, of } = subject;
                self.endorsed.entry((kind, of)).or_default().insert(number, digest);
            }
            // Any number up to this one may have been signed, but those records were dropped.
            SigningRecord::Forgotten(EndorsementSubject { kind, number, of }) => {
                let history = self.endorsed.entry((kind, of)).or_default();
                history.forgotten = history.forgotten.max(Some(number));
            }
        }
    }

    /// Returns whether this replica has signed, or may have signed, a document with this subject.
    pub(crate) fn signing_status(&self, subject: &EndorsementSubject) -> SigningStatus {
        let history = self.endorsed.get(&(subject.kind, subject.of.clone()));
        match history.map_or(SigningStatus::New, |history| history.status(subject.number)) {
            SigningStatus::New => {
                // A target or policy of this name may have been removed earlier. One entry with a reserved
                // name holds the highest number that was signed for any removed name.
                let dropped = self.endorsed.get(&(subject.kind, REMOVED_SUBJECTS_KEY.to_owned()));
                dropped.map_or(SigningStatus::New, |dropped| dropped.status(subject.number))
            }
            known @ (SigningStatus::Endorsed(_) | SigningStatus::Forgotten) => known,
        }
    }

    /// Drops the signing records of each removed target or policy whose sequence numbers are all less than
    /// `below`. Only the highest dropped number of each document kind is kept, so that none of those numbers
    /// is signed again, even if a name is reused.
    pub(crate) fn prune_removed_subjects(
        &mut self,
        below: u64,
        is_removed: impl Fn(SubjectKind, &str) -> bool,
    ) {
        let is_obsolete = |(kind, name): &(SubjectKind, String), history: &mut EndorsementHistory| {
            let is_old = history.newest_number().is_none_or(|newest| newest < below);
            name != REMOVED_SUBJECTS_KEY && is_old && is_removed(*kind, name)
        };
        let dropped: Vec<_> = self.endorsed.extract_if(.., is_obsolete).collect();
        for ((kind, _), history) in dropped {
            // One entry with a reserved name covers all the removed names of this kind.
            let all_removed = self.endorsed.entry((kind, REMOVED_SUBJECTS_KEY.to_owned())).or_default();
            all_removed.forgotten = all_removed.forgotten.max(history.newest_number());
        }
    }

    /// Returns all records that must survive a restart, in a valid order for restoring them.
    pub(crate) fn records_to_persist(&self) -> Vec<SigningRecord> {
        let mut records = Vec::new();
        if let Some((window, EncodedCommand { head, body })) = &self.newest_report {
            records.push(SigningRecord::Report { window: *window, head: head.clone(), body: body.clone() });
        }
        if let Some((window, totals)) = &self.newest_conduct {
            records.push(SigningRecord::Conduct { window: *window, totals: totals.clone() });
        }
        for ((kind, name), history) in &self.endorsed {
            let subject = |number| EndorsementSubject { kind: *kind, number, of: name.clone() };
            if let Some(number) = history.forgotten {
                records.push(SigningRecord::Forgotten(subject(number)));
            }
            for &(number, digest) in &history.endorsed {
                records.push(SigningRecord::Endorsed { subject: subject(number), digest });
            }
        }
        records
    }

    pub(crate) const fn newest_conduct_counts(&self) -> Option<&(WindowIndex, ConductCounts)> {
        self.newest_conduct.as_ref()
    }

    pub(crate) const fn newest_reported_window(&self) -> Option<WindowIndex> {
        match &self.newest_report {
            Some((window, _)) => Some(*window),
            None => None,
        }
    }

    pub(crate) fn newest_report_command(&self) -> Option<EncodedCommand> {
        self.newest_report.as_ref().map(|(_, command)| command.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::{MAX_SUBJECTS_PER_NAME, SigningRecord, SigningRecords, SigningStatus};
    use quorate_consensus::certify::{EndorsementSubject, SubjectKind};
    use quorate_types::{Digest, WindowIndex};

    fn plan_subject(of: &str, number: u64) -> EndorsementSubject {
        EndorsementSubject { kind: SubjectKind::Plan, number, of: of.to_owned() }
    }

    fn endorsement_record(of: &str, number: u64) -> SigningRecord {
        SigningRecord::Endorsed {
            subject: plan_subject(of, number),
            digest: Digest::of(&number.to_le_bytes()),
        }
    }

    #[test]
    fn a_document_whose_signing_record_was_dropped_never_counts_as_unsigned() {
        let most = MAX_SUBJECTS_PER_NAME as u64;
        let mut seals = SigningRecords::default();
        seals.insert(SigningRecord::Report { window: WindowIndex::new(7), head: vec![1], body: vec![2] });
        for number in 1..=most + 1 {
            seals.insert(endorsement_record("pool", 10 * number));
        }
        seals.insert(endorsement_record("dag", 5));
        let mut again = SigningRecords::default();
        for seal in seals.records_to_persist() {
            again.insert(seal);
        }
        for seals in [&seals, &again] {
            assert_eq!(seals.newest_reported_window(), Some(WindowIndex::new(7)));
            let known = |of, number| seals.signing_status(&plan_subject(of, number));
            let endorsed = |number: u64| SigningStatus::Endorsed(Digest::of(&number.to_le_bytes()));
            let newest = 10 * (most + 1);
            // A name that is signed often does not evict the records of a name that is signed rarely.
            let cases = [
                ("pool", 10, SigningStatus::Forgotten),
                ("pool", 3, SigningStatus::Forgotten),
                ("pool", 15, SigningStatus::New),
                ("pool", 20, endorsed(20)),
                ("pool", newest, endorsed(newest)),
                ("pool", newest + 1, SigningStatus::New),
                ("dag", 5, endorsed(5)),
                ("dag", 4, SigningStatus::New),
                ("other", 1, SigningStatus::New),
            ];
            for (of, number, expected) in cases {
                assert_eq!(known(of, number), expected, "{of} {number}");
            }
        }
    }

    #[test]
    fn sequence_numbers_signed_for_removed_targets_are_never_signed_again() {
        let mut seals = SigningRecords::default();
        (1..=100).for_each(|number| seals.insert(endorsement_record(&format!("removed-{number}"), number)));
        seals.insert(endorsement_record("pool", 5));
        seals.prune_removed_subjects(100, |_, name| name != "pool");
        assert_eq!(
            seals.records_to_persist().len(),
            3,
            "the mark, the pool, and the name that was signed in this cycle"
        );
        let mut restarted = SigningRecords::default();
        seals.records_to_persist().into_iter().for_each(|seal| restarted.insert(seal));
        restarted.insert(endorsement_record("removed-7", 101));
        let known = |of, number| restarted.signing_status(&plan_subject(of, number));
        assert_eq!([known("removed-7", 7), known("removed-99", 99)], [SigningStatus::Forgotten; 2]);
        assert_eq!([known("removed-7", 102), known("new", 100)], [SigningStatus::New; 2]);
        assert!(matches!(known("pool", 5), SigningStatus::Endorsed(_)));
    }

    #[test]
    fn the_number_of_signing_records_per_target_is_bounded() {
        let mut seals = SigningRecords::default();
        for number in 0..10_000 {
            seals.insert(endorsement_record("pool", number));
        }
        assert_eq!(seals.records_to_persist().len(), MAX_SUBJECTS_PER_NAME + 1);
    }
}
