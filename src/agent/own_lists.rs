//! Remembers what the agent's own lists have shown, so that its workers need not wait for a head that shows it.
//!
//! After an outage, a head can name a plan for a workload that an autoscaler has taken over meanwhile.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

use quorate_documents::object_list::{LIST_LIFETIME, ObjectList};
use quorate_types::{Millis, TargetId};

/// The members that the newest complete list of each pattern has missed.
pub(crate) type MissingMembers = BTreeMap<String, BTreeSet<TargetId>>;

/// It is `None` if the agent lists no engine.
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

    /// Records an attempt to list a pattern, with the list that it produced, if any. Returns the missing
    /// members of all patterns if they have changed, so that the caller can save them.
    pub(crate) fn record(
        &self,
        pattern: &str,
        list: Option<&ObjectList>,
        now: Millis,
    ) -> Option<MissingMembers> {
        let mut attempts = self.lock();
        // Nothing is tracked in an agent that does not list its engines.
        let Attempts { times, missing } = attempts.as_mut()?;
        times.insert(pattern.to_owned(), now);
        // A failed or empty list does not show that any member is gone, so the earlier result stays.
        let complete = list.filter(|list| list.error.is_none() && list.listed > 0)?;
        let earlier = missing.remove(pattern).unwrap_or_default();
        if !complete.missing.is_empty() {
            missing.insert(pattern.to_owned(), complete.missing.clone());
        }
        (earlier != complete.missing).then(|| missing.clone())
    }

    /// Returns whether the newest complete list of a pattern has missed this member.
    pub(crate) fn lacks(&self, pattern: &str, member: &TargetId) -> bool {
        let attempts = self.lock();
        let missing = attempts.as_ref().and_then(|attempts| attempts.missing.get(pattern));
        missing.is_some_and(|missing| missing.contains(member))
    }

    /// Returns whether the members of a pattern must wait for an attempt to list it.
    pub(crate) fn is_due(&self, pattern: &str, now: Millis) -> bool {
        let is_old = |at: &Millis| now > at.plus(LIST_LIFETIME);
        self.lock().as_ref().is_some_and(|attempts| attempts.times.get(pattern).is_none_or(is_old))
    }

    fn lock(&self) -> MutexGuard<'_, Option<Attempts>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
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
