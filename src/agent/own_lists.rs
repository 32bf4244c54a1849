//! Remembers what the agent's own lists have shown, so that its workers need not wait for a head that shows it.
//!
//! After an outage, a head can name a plan for a workload that an autoscaler has taken over meanwhile.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

use quorate_documents::object_list::{LIST_LIFETIME, ObjectList};
use quorate_types::{Millis, TargetId};

/// For each pattern, the members that the engine's newest complete list does not contain.
pub(crate) type MissingMembers = BTreeMap<String, BTreeSet<TargetId>>;

/// The results of the agent's own attempts to list each pattern. Contains `None` if the agent lists no engine.
#[derive(Debug, Default)]
pub(crate) struct OwnLists(Mutex<Option<Attempts>>);

#[derive(Debug)]
struct Attempts {
    /// The time of the newest attempt to list each pattern, by the agent's stopwatch.
    times: BTreeMap<String, Millis>,
    missing: MissingMembers,
}

impl OwnLists {
    /// Makes members wait for an attempt to list their pattern. `missing` is from the agent's last run.
    pub(crate) fn start(&self, missing: MissingMembers) {
        *self.lock() = Some(Attempts { times: BTreeMap::new(), missing });
    }

    /// Records an attempt to list a pattern. `list` is the engine's objects compared with the pattern's members, if
    /// the attempt got that far. Returns the missing members of all patterns if they have changed, so that the
    /// caller can save them.
    pub(crate) fn record(
        &self,
        pattern: &str,
        list: Option<&ObjectList>,
        now: Millis,
    ) -> Option<MissingMembers> {
        let mut guard = self.lock();
        // Nothing is tracked in an agent that does not list its engines.
        let attempts = guard.as_mut()?;
        attempts.times.insert(pattern.to_owned(), now);

        let list = list?;
        if list.error.is_some() || list.listed == 0 {
            return None; // A failed or empty list does not show that any member is gone.
        }
        let has_changed = attempts.replace_missing(pattern, &list.missing);
        has_changed.then(|| attempts.missing.clone())
    }

    /// Returns whether this member is missing from the newest complete list of its pattern.
    pub(crate) fn lacks(&self, pattern: &str, member: &TargetId) -> bool {
        let attempts = self.lock();
        let missing = attempts.as_ref().and_then(|attempts| attempts.missing.get(pattern));
        missing.is_some_and(|missing| missing.contains(member))
    }

    /// Returns whether a pattern's members must wait, because the agent has not tried to list it within
    /// [`LIST_LIFETIME`].
    pub(crate) fn is_due(&self, pattern: &str, now: Millis) -> bool {
        let guard = self.lock();
        let Some(attempts) = guard.as_ref() else { return false };
        attempts.times.get(pattern).is_none_or(|attempted_at| now > attempted_at.plus(LIST_LIFETIME))
    }

    fn lock(&self) -> MutexGuard<'_, Option<Attempts>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Attempts {
    /// Replaces the missing members of `pattern`, and returns whether they have changed.
    fn replace_missing(&mut self, pattern: &str, members: &BTreeSet<TargetId>) -> bool {
        let previous = self.missing.remove(pattern).unwrap_or_default();
        if !members.is_empty() {
            self.missing.insert(pattern.to_owned(), members.clone());
        }
        previous != *members
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::{Digest, UnixMillis};

    #[test]
    fn a_member_is_changed_only_after_a_recent_attempt_and_while_no_list_lacks_it() {
        let lists = OwnLists::default();
        let members = ["pool/gone", "pool/here"].map(|name| TargetId::new(name).expect("a valid name"));
        let blocked = |seconds| {
            let is_due = lists.is_due("pool/*", Millis::from_secs(seconds));
            members.each_ref().map(|member| is_due || lists.lacks("pool/*", member))
        };
        assert_eq!(blocked(0), [false, false], "this agent lists no engine");
        lists.start(MissingMembers::new());
        assert_eq!(blocked(0), [true, true]);

        let mut list = ObjectList::new(Digest::ZERO, UnixMillis::ZERO, "pool/*");
        list.listed = 1;
        list.missing.insert(members[0].clone());
        let saved = lists.record("pool/*", Some(&list), Millis::ZERO).expect("a member has gone");
        assert_eq!([blocked(120), blocked(121)], [[true, false], [true, true]]);

        list.listed = 0;
        list.missing.insert(members[1].clone());
        lists.record("pool/*", Some(&list), Millis::from_secs(130));
        assert_eq!(blocked(130), [true, false], "an empty list shows nothing");

        lists.start(saved);
        assert!(lists.lacks("pool/*", &members[0]), "a restart forgets no missing member");
    }
}
