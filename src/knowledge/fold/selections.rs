//! The current series selection, and which of its selectors the seven previous selections contained (rule
//! MERGE-12).
//!
//! The selectors of earlier selections are not stored, because only current selectors are ever looked up.
//! Invariant: each current selector has an age, which is at most the number of earlier selections.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::sync::Arc;

use crate::windows::selection::{EarlierSelection, SeriesSelection};
use quorate_documents::genesis::Genesis;
use quorate_types::Digest;

/// The number of earlier series selections (the sets of series that reports carry) that are tracked. A
/// replica has up to eight open windows, and each may have started under a different selection, so seven are
/// kept besides the current one.
const MAX_EARLIER_SELECTIONS: u8 = 7;

/// The current selection, and enough about earlier ones to use reports that were built before a policy
/// change.
#[derive(Clone, Debug)]
pub(super) struct SeriesSelectionHistory {
    current: Arc<SeriesSelection>,
    /// The digests of the earlier selections, newest first.
    earlier: Vec<Digest>,
    /// For each selector in the current series selection (the set of series that reports carry), the number
    /// of consecutive earlier selections that also contained it.
    ages: Vec<u8>,
}

/// The error for a report whose series selection (the set of series that it carries) is neither the current
/// one nor a recent one.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnknownSelection;

impl SeriesSelectionHistory {
    pub(super) fn new(genesis: &Genesis) -> Self {
        let current = Arc::new(SeriesSelection::from_genesis(genesis));
        Self { ages: vec![0; current.selectors().len()], earlier: Vec::new(), current }
    }

    pub(super) const fn current_selection(&self) -> &Arc<SeriesSelection> {
        &self.current
    }

    /// Recomputes the set of series that reports must carry, after the policies or targets have changed.
    pub(super) fn update(&mut self, genesis: &Genesis) {
        let next = SeriesSelection::from_genesis(genesis);
        if next.digest() == self.current.digest() {
            return;
        }
        let current_index = |selector| self.current.selectors().binary_search(selector);
        // A selector's age is the number of consecutive earlier selections that had it, among those that are
        // kept.
        let next_age = |selector| {
            current_index(selector).map_or(0, |index| MAX_EARLIER_SELECTIONS.min(self.ages[index] + 1))
        };
        self.ages = next.selectors().iter().map(next_age).collect();
        self.earlier.insert(0, self.current.digest());
        self.earlier.truncate(MAX_EARLIER_SELECTIONS.into());
        self.current = Arc::new(next);
    }

    /// Looks up the earlier series selection whose digest a report names. Returns `Ok(None)` if the report
    /// uses the current selection or carries all series.
    pub(super) fn lookup(
        &self,
        named: Option<Digest>,
    ) -> Result<Option<EarlierSelection<'_>>, UnknownSelection> {
        let Some(named) = named.filter(|named| *named != self.current.digest()) else { return Ok(None) };
        let (age, _) =
            (1..).zip(&self.earlier).find(|(_, earlier)| **earlier == named).ok_or(UnknownSelection)?;
        Ok(Some(EarlierSelection { in_force: &self.current, ages: &self.ages, age }))
    }

    /// Restores the history of which series the reports had to carry, from a snapshot's `bytes`. `self` must
    /// have been built from the genesis of the same snapshot.
    pub(super) fn restore(&mut self, bytes: &mut &[u8]) -> io::Result<()> {
        let (earlier, ages) = <(Vec<Digest>, Vec<u8>)>::deserialize(bytes)?;
        if earlier.len() > MAX_EARLIER_SELECTIONS.into()
            || ages.len() != self.ages.len()
            || ages.iter().any(|age| usize::from(*age) > earlier.len())
        {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the series that it records as selected do not match its policies",
            ));
        }
        self.earlier = earlier;
        self.ages = ages;
        Ok(())
    }
}

/// Serializes only the earlier series selections. The current one is omitted, because it is derived from the
/// genesis.
impl BorshSerialize for SeriesSelectionHistory {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        (&self.earlier, &self.ages).serialize(writer)
    }
}
