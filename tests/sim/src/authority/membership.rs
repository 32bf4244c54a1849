//! The part of the reference model that says when a DAG joins its pattern and when it is retired
//! (spec/policies.md). It uses no production code or type.

/// All of these are in seconds.
pub(super) const LIST_INTERVAL: u64 = 30;
const LIST_LIFETIME: u64 = 120;
const RETIRE_AFTER: u64 = 300;
/// The number of windows within which a due change must happen: one batch interval, and the next report.
const WINDOWS_TO_CHANGE: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct Membership {
    pub(super) is_member: bool,
    listed_at: u64,
    /// Whether a list has had the DAG as new since it was last a target.
    is_joining: bool,
    /// The time since which the lists have missed the member without a break.
    missing_since: Option<u64>,
    changed_at: Option<u64>,
    windows_waited: u32,
}

impl Membership {
    /// Records a signed change. `is_covered` tells whether the DAG now has a pattern and no row.
    pub(super) fn configure(&mut self, is_covered: bool, was_target: bool) {
        self.missing_since.take_if(|_| !is_covered);
        self.is_joining &= is_covered;
        self.is_member = is_covered && was_target;
    }

    pub(super) fn record_list(&mut self, now: u64, exists: bool) {
        let earlier = self.missing_since.filter(|_| now <= self.listed_at + LIST_LIFETIME);
        self.missing_since = (self.is_member && !exists).then_some(earlier.unwrap_or(now));
        self.is_joining = exists && !self.is_member;
        self.listed_at = now;
    }

    /// Returns whether the newest list lacks the member.
    pub(super) const fn is_leaving(&self) -> bool {
        self.missing_since.is_some()
    }

    fn is_due_to_retire(&self, now: u64) -> bool {
        now <= self.listed_at + LIST_LIFETIME
            && self.missing_since.is_some_and(|since| self.listed_at >= since + RETIRE_AFTER)
    }

    /// Checks that the DAG may join or be retired now, and records that it has.
    pub(super) fn check_change(&mut self, now: u64) -> Result<(), String> {
        if self.changed_at.replace(now).is_some_and(|earlier| now < earlier + LIST_INTERVAL) {
            return Err("two batches are less than 30 s apart".to_owned());
        }
        let is_due = if self.is_member { self.is_due_to_retire(now) } else { self.is_joining };
        *self = Self {
            is_member: !self.is_member,
            listed_at: self.listed_at,
            changed_at: self.changed_at,
            ..Self::default()
        };
        if is_due { Ok(()) } else { Err("the members changed without a reason".to_owned()) }
    }

    /// Checks, when a window closes, that no change is overdue.
    pub(super) fn check_progress(&mut self, now: u64, may_be_held: bool) -> Result<(), String> {
        let is_due = self.is_joining || self.is_due_to_retire(now) && !may_be_held;
        self.windows_waited = if is_due { self.windows_waited + 1 } else { 0 };
        if self.windows_waited > WINDOWS_TO_CHANGE {
            Err("a change of members is overdue".to_owned())
        } else {
            Ok(())
        }
    }
}
