//! Converts the three lists of names that release 0.3.0 stored beside the journal.
//!
//! Invariant: a page that was open then is open afterwards.

use super::{Fault, PagingMemory, ProblemKind, Subject, tracker::Observation};
use quorate_paging::Health;
use quorate_types::{SourceId, UnixMillis};

impl PagingMemory {
    /// Rebuilds the memory from the files of release 0.3.0. `read` returns the text of a file in the data
    /// directory, which is empty if there is no such file.
    #[must_use]
    pub fn from_name_lists(read: impl Fn(&str) -> String, now: UnixMillis) -> Self {
        let mut memory = Self::default();
        memory.steady_sources =
            read("steady-sources").lines().filter_map(|name| SourceId::new(name).ok()).collect();
        // The listed pages were open, so they page again without a delay.
        let bad = super::policies::PAGE_NOW;
        // Each file lists the policies that had an open page of one kind, one name per line.
        for (file, kind, cause) in [
            (
                "unconfirmed-pages",
                ProblemKind::Symptom,
                "its data stopped during the symptom, and has shown no recovery",
            ),
            ("blind-pages", ProblemKind::PolicyBlind, "its data has stopped"),
        ] {
            for policy in read(file).lines() {
                let fault = Fault::new(kind, Subject::Policy(policy.to_owned()), cause);
                let is_fresh = true;
                memory.faults.observe(&fault.problem.key(), Observation::of(bad, fault), is_fresh, now);
                // A symptom's page follows the state of its readings, so that must be restored too.
                if kind == ProblemKind::Symptom {
                    memory.readings.insert(policy.to_owned(), Health::Healthy.after(bad, now));
                }
            }
        }
        memory
    }
}
