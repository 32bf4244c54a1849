//! The Borsh encoding of [`Goal`]. A goal that needs rules 4 starts with a marker, in the place where others have `wait`.
//!
//! Invariant: each value has exactly one encoding, and a goal that rules 3 allow keeps their encoding.

use borsh::{BorshDeserialize, BorshSerialize, io};

use super::Goal;
use quorate_types::Millis;

/// No valid goal has this `wait`, so earlier releases refuse the extended form.
const EXTENSION_MARKER: Millis = Millis::new(u64::MAX);

impl BorshSerialize for Goal {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        let Self { wait, counts_arrivals, work, completions, backlog, running, startup, concurrency, brake } =
            self;
        // A goal that rules 3 allow keeps their encoding. Any other starts with a marker.
        match (work, completions) {
            (Some(work), Some(completions)) if self.has_only_the_series_of_rules_3() => {
                (wait, work, completions).serialize(writer)?;
            }
            (_, _) => {
                (EXTENSION_MARKER, wait, counts_arrivals, work, completions, running).serialize(writer)?;
            }
        }
        (backlog, startup, concurrency, brake).serialize(writer)
    }
}

impl BorshDeserialize for Goal {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let first = Millis::deserialize_reader(reader)?;
        let (wait, counts_arrivals, work, completions, running) = if first == EXTENSION_MARKER {
            BorshDeserialize::deserialize_reader(reader)?
        } else {
            // In the encoding of rules 3, the first value is `wait`, and the goal counts arrivals but no
            // running jobs.
            let (work, completions) = BorshDeserialize::deserialize_reader(reader)?;
            let wait = first;
            let counts_arrivals = true;
            let running = None;
            (wait, counts_arrivals, Some(work), Some(completions), running)
        };
        let (backlog, startup, concurrency, brake) = BorshDeserialize::deserialize_reader(reader)?;
        let goal =
            Self { wait, counts_arrivals, work, completions, backlog, running, startup, concurrency, brake };
        if first == EXTENSION_MARKER && goal.has_only_the_series_of_rules_3() {
            let why = "the goal uses the extended encoding, although it needs no extended field";
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        Ok(goal)
    }
}
