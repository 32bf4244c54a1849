//! Remembers what the agent's own lists have shown, so that its workers need not wait for a head that shows it.
//!
//! After an outage, a head can name a plan for a workload that an autoscaler has taken over meanwhile.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

use quorate_documents::object_list::{LIST_LIFETIME, ObjectList};
use quorate_types::{Millis, TargetId};

/// The newest attempt to list each pattern. It is `None` if the agent lists no engine.
#[derive(Debug, Default)]
pub(crate) struct OwnLists(Mutex<Option<BTreeMap<String, Attempt>>>);

#[derive(Debug)]
struct Attempt {
    /// The time by the agent's stopwatch.
    at: Millis,
    /// The members that the newest complete list has missed.
    missing: BTreeSet<TargetId>,
}

impl OwnLists {
    /// Makes members wait for an attempt to list their pattern.
    pub(crate) fn start(&self) {
        *self.lock() = Some(BTreeMap::new());
    }

    /// Records an attempt, with the list that it produced, if any. A failed one blocks no further member.
    pub(crate) fn record(&self, pattern: &str, list: Option<&ObjectList>, now: Millis) {
        if let Some(attempts) = self.lock().as_mut() {
            let earlier = attempts.remove(pattern).map(|attempt| attempt.missing);
            let complete = list.filter(|list| list.error.is_none() && list.listed > 0);
            let missing = complete.map(|list| list.missing.clone()).or(earlier).unwrap_or_default();
            attempts.insert(pattern.to_owned(), Attempt { at: now, missing });
        }
    }

    /// Returns whether the newest complete list of a pattern has missed this member.
    pub(crate) fn lacks(&self, pattern: &str, member: &TargetId) -> bool {
        let attempts = self.lock();
        let attempt = attempts.as_ref().and_then(|attempts| attempts.get(pattern));
        attempt.is_some_and(|attempt| attempt.missing.contains(member))
    }

    /// Returns whether the members of a pattern must wait for an attempt to list it.
    pub(crate) fn is_due(&self, pattern: &str, now: Millis) -> bool {
        let is_old = |attempt: &Attempt| now > attempt.at.plus(LIST_LIFETIME);
        self.lock().as_ref().is_some_and(|attempts| attempts.get(pattern).is_none_or(is_old))
    }

    fn lock(&self) -> MutexGuard<'_, Option<BTreeMap<String, Attempt>>> {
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
        lists.start();
        assert_eq!(blocked(0), [true, true]);

        let mut list = ObjectList::new(Digest::ZERO, UnixMillis::ZERO, "pool/*");
        list.listed = 1;
        list.missing.insert(members[0].clone());
        lists.record("pool/*", Some(&list), Millis::ZERO);
        assert_eq!([blocked(120), blocked(121)], [[true, false], [true, true]]);

        list.listed = 0;
        list.missing.insert(members[1].clone());
        lists.record("pool/*", Some(&list), Millis::from_secs(130));
        assert_eq!(blocked(130), [true, false], "an empty list shows nothing");
    }
}
