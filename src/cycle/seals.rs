//! Seals: what this replica has signed outside consensus, so that it never signs anything else for it.
//!
//! Invariant: for each window one report, for each subject one digest, across restarts.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeMap;

use quorate_consensus::certify::{Subject, SubjectKind};
use quorate_knowledge::log::command::EncodedCommand;
use quorate_types::{ConductCounts, Digest, WindowIndex};

/// How many subjects are remembered of each target, shard and policy. A plan lapses within two or three cycles, and a head
/// is superseded by the next one. What is older is never signed again, whatever it says.
const MAX_SUBJECTS_PER_NAME: usize = 16;

/// The name under which the highest number of all dropped names of a kind is kept. No target or policy has an empty name.
const DROPPED_NAMES: &str = "";

/// One thing that was signed.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Seal {
    /// A report: the exact bytes, so that only those are ever sent again.
    Report {
        /// On which window.
        window: WindowIndex,
        /// The command's head, with the signature.
        head: Vec<u8>,
        /// The command's body.
        body: Vec<u8>,
    },
    /// An endorsement.
    Endorsed {
        /// What it is about.
        subject: Subject,
        /// SHA-256 of the document's body.
        digest: Digest,
    },
    /// Everything of this kind and name up to this number may have been signed: none of it is signed again.
    Forgotten(Subject),
    /// A statement of conduct.
    Conduct {
        /// On which window.
        window: WindowIndex,
        /// Its totals, below which no later one may be.
        totals: ConductCounts,
    },
}

/// What is known of a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Known {
    /// It was never signed.
    New,
    /// This digest was signed for it.
    Endorsed(Digest),
    /// It is so old that what was signed for it is forgotten: nothing may be signed.
    Forgotten,
}

#[derive(Debug, Default)]
pub(crate) struct Seals {
    /// By kind, and by the target's, the shard's or the policy's name. Names are the genesis'.
    endorsed: BTreeMap<(SubjectKind, String), Numbers>,
    newest_report: Option<(WindowIndex, EncodedCommand)>,
    newest_conduct: Option<(WindowIndex, ConductCounts)>,
}

/// What was signed for one target, shard or policy.
#[derive(Debug, Default)]
struct Numbers {
    endorsed: BTreeMap<u64, Digest>,
    /// Up to this number everything may have been signed and forgotten.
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
            // A base restates an older one, and may stand behind a newer one in the journal.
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

    /// Drops the seals of removed targets and policies whose numbers are all below `below`. One high-water mark per kind replaces
    /// them, so nothing up to their newest number is signed again, even if a name returns.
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

    /// Everything that must be known again after a restart, in an order in which it can be kept.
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
            // What is signed often forgets nothing of what is signed rarely.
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
