//! Signing records: what this replica has signed outside consensus, stored so that it never signs a
//! conflicting message.
//!
//! Invariant: the replica signs one report per window and one digest per subject, even across restarts.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeMap;

use quorate_consensus::certify::{Subject, SubjectKind};
use quorate_knowledge::log::command::EncodedCommand;
use quorate_types::{ConductCounts, Digest, WindowIndex};

/// The number of subjects remembered per target, shard and policy. A plan lapses within two or three cycles,
/// and each head supersedes the previous one. Older subjects are never signed again, regardless of their
/// content.
const MAX_SUBJECTS_PER_NAME: usize = 16;

/// The placeholder name that stores the highest number among all dropped names of one kind. No target or
/// policy has an empty name.
const DROPPED_NAMES: &str = "";

/// A durable record of one message that this replica signed.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Seal {
    /// A signed report. The exact bytes are stored so that only those are ever resent.
    Report {
        /// The window that the report covers.
        window: WindowIndex,
        /// The command's head, with the signature.
        head: Vec<u8>,
        /// The command's body.
        body: Vec<u8>,
    },
    /// An endorsement.
    Endorsed {
        /// The subject of the endorsement.
        subject: Subject,
        /// SHA-256 of the document's body.
        digest: Digest,
    },
    /// A high-water mark. Any subject of this kind and name up to this number may have been signed, so none
    /// of them is signed again.
    Forgotten(Subject),
    /// A conduct statement.
    Conduct {
        /// The window that the statement covers.
        window: WindowIndex,
        /// The statement's totals. Later statements must not report lower ones.
        totals: ConductCounts,
    },
}

/// Whether this replica has already signed a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Known {
    /// The subject was never signed.
    New,
    /// This digest was signed for the subject.
    Endorsed(Digest),
    /// The subject is so old that its record was discarded, so nothing may be signed for it.
    Forgotten,
}

#[derive(Debug, Default)]
pub(crate) struct Seals {
    /// The endorsed digests, keyed by subject kind and by target, shard or policy name. The names come from
    /// the genesis.
    endorsed: BTreeMap<(SubjectKind, String), Numbers>,
    newest_report: Option<(WindowIndex, EncodedCommand)>,
    newest_conduct: Option<(WindowIndex, ConductCounts)>,
}

/// The digests signed for one target, shard or policy, by subject number.
#[derive(Debug, Default)]
struct Numbers {
    endorsed: BTreeMap<u64, Digest>,
    /// The high-water mark of discarded records. Any number up to this one may have been signed.
    forgotten: Option<u64>,
}

impl Numbers {
    fn keep(&mut self, number: u64, digest: Digest) {
        self.endorsed.insert(number, digest);
        if self.endorsed.len() > MAX_SUBJECTS_PER_NAME
            && let Some((oldest, _)) = self.endorsed.pop_first()
        {
            self.forgotten = self.forgotten.max(Some(oldest));
        }
    }

    fn newest(&self) -> Option<u64> {
        self.endorsed.last_key_value().map(|(number, _)| *number).max(self.forgotten)
    }

    fn known(&self, number: u64) -> Known {
        match self.endorsed.get(&number) {
            Some(digest) => Known::Endorsed(*digest),
            None if self.forgotten.is_some_and(|forgotten| number <= forgotten) => Known::Forgotten,
            None => Known::New,
        }
    }
}

impl Seals {
    pub(crate) fn keep(&mut self, seal: Seal) {
        match seal {
            Seal::Report { window, head, body } => {
                self.newest_report = Some((window, EncodedCommand { head, body }));
            }
            // A checkpoint record repeats an older statement, and may come after a newer one in the journal.
            Seal::Conduct { window, .. }
                if self.newest_conduct().is_some_and(|(newest, _)| window < *newest) => {}
            Seal::Conduct { window, totals } => self.newest_conduct = Some((window, totals)),
            Seal::Endorsed { subject, digest } => {
                let Subject { kind, number, of } = subject;
                self.endorsed.entry((kind, of)).or_default().keep(number, digest);
            }
            Seal::Forgotten(Subject { kind, number, of }) => {
                let numbers = self.endorsed.entry((kind, of)).or_default();
                numbers.forgotten = numbers.forgotten.max(Some(number));
            }
        }
    }

    pub(crate) fn endorsed(&self, subject: &Subject) -> Known {
        let of_name = self.endorsed.get(&(subject.kind, subject.of.clone()));
        match of_name.map_or(Known::New, |numbers| numbers.known(subject.number)) {
            Known::New => {
                let dropped = self.endorsed.get(&(subject.kind, DROPPED_NAMES.to_owned()));
                dropped.map_or(Known::New, |dropped| dropped.known(subject.number))
            }
            known @ (Known::Endorsed(_) | Known::Forgotten) => known,
        }
    }

    /// Drops the signing records of removed targets and policies whose numbers are all below `below`. One
    /// high-water mark per kind replaces them, so nothing up to their newest number is signed again, even if
    /// a name is reused.
    pub(crate) fn drop_removed(&mut self, below: u64, is_removed: impl Fn(SubjectKind, &str) -> bool) {
        let is_obsolete = |(kind, name): &(SubjectKind, String), numbers: &mut Numbers| {
            name != DROPPED_NAMES && numbers.newest() < Some(below) && is_removed(*kind, name)
        };
        let dropped: Vec<_> = self.endorsed.extract_if(.., is_obsolete).collect();
        for ((kind, _), numbers) in dropped {
            let mark = self.endorsed.entry((kind, DROPPED_NAMES.to_owned())).or_default();
            mark.forgotten = mark.forgotten.max(numbers.newest());
        }
    }

    /// Returns all records that must survive a restart, in a valid order for restoring them.
    pub(crate) fn all(&self) -> Vec<Seal> {
        let endorsed = self.endorsed.iter().flat_map(|((kind, of), numbers)| {
            let subject = move |number| Subject { kind: *kind, number, of: of.clone() };
            let forgotten = numbers.forgotten.map(move |number| Seal::Forgotten(subject(number)));
            let kept = numbers.endorsed.iter();
            let kept = kept.map(move |(number, digest)| Seal::Endorsed {
                subject: Subject { kind: *kind, number: *number, of: of.clone() },
                digest: *digest,
            });
            forgotten.into_iter().chain(kept)
        });
        let report = self.newest_report.iter().map(|(window, EncodedCommand { head, body })| Seal::Report {
            window: *window,
            head: head.clone(),
            body: body.clone(),
        });
        let conduct = self.newest_conduct.clone().map(|(window, totals)| Seal::Conduct { window, totals });
        report.chain(conduct).chain(endorsed).collect()
    }

    pub(crate) const fn newest_conduct(&self) -> Option<&(WindowIndex, ConductCounts)> {
        self.newest_conduct.as_ref()
    }

    pub(crate) const fn newest_report(&self) -> Option<WindowIndex> {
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
    use super::{Known, MAX_SUBJECTS_PER_NAME, Seal, Seals};
    use quorate_consensus::certify::{Subject, SubjectKind};
    use quorate_types::{Digest, WindowIndex};

    fn subject(of: &str, number: u64) -> Subject {
        Subject { kind: SubjectKind::Plan, number, of: of.to_owned() }
    }

    fn signed(of: &str, number: u64) -> Seal {
        Seal::Endorsed { subject: subject(of, number), digest: Digest::of(&number.to_le_bytes()) }
    }

    #[test]
    fn what_was_signed_and_forgotten_is_never_taken_for_new_also_after_all_is_written_down_again() {
        let most = MAX_SUBJECTS_PER_NAME as u64;
        let mut seals = Seals::default();
        seals.keep(Seal::Report { window: WindowIndex::new(7), head: vec![1], body: vec![2] });
        for number in 1..=most + 1 {
            seals.keep(signed("pool", 10 * number));
        }
        seals.keep(signed("dag", 5));
        let mut again = Seals::default();
        for seal in seals.all() {
            again.keep(seal);
        }
        for seals in [&seals, &again] {
            assert_eq!(seals.newest_report(), Some(WindowIndex::new(7)));
            let known = |of, number| seals.endorsed(&subject(of, number));
            let endorsed = |number: u64| Known::Endorsed(Digest::of(&number.to_le_bytes()));
            let newest = 10 * (most + 1);
            // A name that is signed often does not evict the records of a name that is signed rarely.
            let cases = [
                ("pool", 10, Known::Forgotten),
                ("pool", 3, Known::Forgotten),
                ("pool", 15, Known::New),
                ("pool", 20, endorsed(20)),
                ("pool", newest, endorsed(newest)),
                ("pool", newest + 1, Known::New),
                ("dag", 5, endorsed(5)),
                ("dag", 4, Known::New),
                ("other", 1, Known::New),
            ];
            for (of, number, expected) in cases {
                assert_eq!(known(of, number), expected, "{of} {number}");
            }
        }
    }

    #[test]
    fn removed_names_leave_one_mark_and_their_numbers_are_never_signed_again() {
        let mut seals = Seals::default();
        (1..=100).for_each(|number| seals.keep(signed(&format!("removed-{number}"), number)));
        seals.keep(signed("pool", 5));
        seals.drop_removed(100, |_, name| name != "pool");
        assert_eq!(seals.all().len(), 3, "the mark, the pool, and the name that was signed in this cycle");
        let mut restarted = Seals::default();
        seals.all().into_iter().for_each(|seal| restarted.keep(seal));
        restarted.keep(signed("removed-7", 101));
        let known = |of, number| restarted.endorsed(&subject(of, number));
        assert_eq!([known("removed-7", 7), known("removed-99", 99)], [Known::Forgotten; 2]);
        assert_eq!([known("removed-7", 102), known("new", 100)], [Known::New; 2]);
        assert!(matches!(known("pool", 5), Known::Endorsed(_)));
    }

    #[test]
    fn many_subjects_of_one_name_take_no_more_room_than_a_few() {
        let mut seals = Seals::default();
        for number in 0..10_000 {
            seals.keep(signed("pool", number));
        }
        assert_eq!(seals.all().len(), MAX_SUBJECTS_PER_NAME + 1);
    }
}
