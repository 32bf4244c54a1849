//! The selection in force, and what the seven before it have of it (rule MERGE-12).
//!
//! Earlier selectors are not kept: only those in force are ever asked for. Invariant: each selector in force has an age, which is at most
//! the number of earlier selections.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::sync::Arc;

use crate::windows::selection::{EarlierSelection, SeriesSelection};
use quorate_documents::genesis::Genesis;
use quorate_types::Digest;

/// With the one in force, as many as a replica has open windows, each of which may have begun under another.
const MAX_EARLIER: u8 = 7;

#[derive(Clone, Debug)]
pub(super) struct Selections {
    in_force: Arc<SeriesSelection>,
    /// The newest first.
    earlier: Vec<Digest>,
    /// For each selector in force, how many of these in a row had it.
    ages: Vec<u8>,
}

/// A report names none of the last selections.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnknownSelection;

impl Selections {
    pub(super) fn new(genesis: &Genesis) -> Self {
        let in_force = Arc::new(SeriesSelection::of(genesis));
        Self { ages: vec![0; in_force.selectors().len()], earlier: Vec::new(), in_force }
    }

    pub(super) const fn in_force(&self) -> &Arc<SeriesSelection> {
        &self.in_force
    }

    /// Other policies or targets are in force.
    pub(super) fn follow(&mut self, genesis: &Genesis) {
        let next = SeriesSelection::of(genesis);
        if next.digest() == self.in_force.digest() {
            return;
        }
        let place = |selector| self.in_force.selectors().binary_search(selector);
        let age = |selector| place(selector).map_or(0, |place| MAX_EARLIER.min(self.ages[place] + 1));
        self.ages = next.selectors().iter().map(age).collect();
        self.earlier.insert(0, self.in_force.digest());
        self.earlier.truncate(MAX_EARLIER.into());
        self.in_force = Arc::new(next);
    }

    /// The selection that a report names; `None` when the report has all series of the one in force.
    pub(super) fn named(
        &self,
        named: Option<Digest>,
    ) -> Result<Option<EarlierSelection<'_>>, UnknownSelection> {
        let Some(named) = named.filter(|named| *named != self.in_force.digest()) else { return Ok(None) };
        let (age, _) =
            (1..).zip(&self.earlier).find(|(_, earlier)| **earlier == named).ok_or(UnknownSelection)?;
        Ok(Some(EarlierSelection { in_force: &self.in_force, ages: &self.ages, age }))
    }

    /// Reads back what was written beside the genesis that this one was made of.
    pub(super) fn restore(&mut self, bytes: &mut &[u8]) -> io::Result<()> {
        let (earlier, ages) = <(Vec<Digest>, Vec<u8>)>::deserialize(bytes)?;
        if earlier.len() > MAX_EARLIER.into()
            || ages.len() != self.ages.len()
            || ages.iter().any(|age| usize::from(*age) > earlier.len())
        {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "its selections are not those of its policies",
            ));
        }
        (self.earlier, self.ages) = (earlier, ages);
        Ok(())
    }
}

/// The one in force follows from the genesis.
impl BorshSerialize for Selections {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        (&self.earlier, &self.ages).serialize(writer)
    }
}
