//! The state machine that decides when one subject pages.
//!
//! The caller judges the subject and chooses the delays. Invariant: only a lasting good, or the subject's removal, ends
//! a page.

use serde::{Deserialize, Serialize};

use quorate_types::{Millis, UnixMillis};

/// The state of one subject. `good_since` is the first good input after the newest bad one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum Health {
    #[default]
    Healthy,
    Unwell {
        since: UnixMillis,
        good_since: Option<UnixMillis>,
    },
    Paging {
        since: UnixMillis,
        good_since: Option<UnixMillis>,
    },
}

/// One judgement of a subject. `page_after` counts from when it became unwell, and `None` starts no page now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// The subject is healthy again if it is good now, was good at least `lasts` ago, and was never bad in between.
    Good { lasts: Millis },
    /// The subject is bad, and is known to have been so for `age`.
    Bad { age: Millis, page_after: Option<Millis> },
    /// Nothing shows whether the subject is good. Without `page_after`, this changes nothing.
    Unknown { page_after: Option<Millis> },
    /// The subject no longer exists, or is no longer watched.
    Gone,
}

impl Health {
    /// Returns the state that follows `input`. A subject pages once it has been unwell for the input's delay,
    /// and keeps paging until it has been good for long enough, or is gone.
    #[must_use]
    pub fn after(self, input: Input, now: UnixMillis) -> Self {
        match input {
            Input::Gone => Self::Healthy,
            Input::Good { lasts } => self.after_good(lasts, now),
            Input::Bad { age, page_after } => {
                // A subject that is already unwell keeps its start. A new problem may have existed for `age`
                // before it was first observed.
                let since = self.times(now).map_or(now.minus(age), |times| times.since);
                self.unwell(UnwellTimes { since, good_since: None }, page_after, now)
            }
            Input::Unknown { page_after } => match self.times(now) {
                Some(times) => self.unwell(times, page_after, now),
                // Missing data makes a healthy subject unwell only if the caller wants a page for that.
                None if page_after.is_some() => {
                    self.unwell(UnwellTimes { since: now, good_since: None }, page_after, now)
                }
                None => Self::Healthy,
            },
        }
    }

    /// Returns the state after a good input, which is healthy once such inputs have lasted for `recovery_period`.
    fn after_good(self, recovery_period: Millis, now: UnixMillis) -> Self {
        let Some(UnwellTimes { since, good_since }) = self.times(now) else { return Self::Healthy };
        let good_since = good_since.unwrap_or(now);
        if now.since(good_since) >= recovery_period {
            return Self::Healthy;
        }
        self.unwell(UnwellTimes { since, good_since: Some(good_since) }, None, now)
    }

    /// Returns the state of a subject that is not healthy. It pages if it did so before, or has been unwell for
    /// `page_after`.
    fn unwell(self, times: UnwellTimes, page_after: Option<Millis>, now: UnixMillis) -> Self {
        let UnwellTimes { since, good_since } = times;
        let is_page_due = page_after.is_some_and(|delay| now.since(since) >= delay);
        if self.is_paging() || is_page_due {
            Self::Paging { since, good_since }
        } else {
            Self::Unwell { since, good_since }
        }
    }

    /// Returns the times of a subject that is not healthy. They are capped at `now`, so that a clock that was set
    /// back does not delay a page or its end.
    fn times(self, now: UnixMillis) -> Option<UnwellTimes> {
        match self {
            Self::Healthy => None,
            Self::Unwell { since, good_since } | Self::Paging { since, good_since } => {
                Some(UnwellTimes { since: since.min(now), good_since: good_since.map(|time| time.min(now)) })
            }
        }
    }

    /// Leaves `gap` out of the delay before a page, for a sender that has not looked at the subject in that time.
    #[must_use]
    pub const fn without_time(self, gap: Millis) -> Self {
        match self {
            Self::Unwell { since, good_since } => Self::Unwell { since: since.plus(gap), good_since },
            Self::Healthy | Self::Paging { .. } => self,
        }
    }

    #[must_use]
    pub const fn is_paging(self) -> bool {
        matches!(self, Self::Paging { .. })
    }

    /// Returns whether the subject pages, but has been good since it was last bad.
    #[must_use]
    pub const fn is_recovering(self) -> bool {
        matches!(self, Self::Paging { good_since: Some(_), .. })
    }

    /// Returns the time at which the subject became unwell.
    #[must_use]
    pub const fn since(self) -> Option<UnixMillis> {
        match self {
            Self::Healthy => None,
            Self::Unwell { since, .. } | Self::Paging { since, .. } => Some(since),
        }
    }
}

#[derive(Clone, Copy)]
struct UnwellTimes {
    /// The time at which the subject became unwell.
    since: UnixMillis,
    /// The start of its current run of good inputs.
    good_since: Option<UnixMillis>,
}

#[cfg(test)]
mod tests {
    use super::{Health, Input, Millis, UnixMillis};

    const STEP: Millis = Millis::from_secs(10);
    const PAGE_AFTER_STEPS: usize = 3;
    const LASTING_STEPS: usize = 2;

    /// `?` is an unknown that may page, and `-` one that may not.
    fn input(letter: char) -> Input {
        let page_after = Some(STEP.times(PAGE_AFTER_STEPS as u64));
        match letter {
            'g' => Input::Good { lasts: STEP.times(LASTING_STEPS as u64) },
            'b' => Input::Bad { age: Millis::ZERO, page_after },
            '?' => Input::Unknown { page_after },
            '-' => Input::Unknown { page_after: None },
            _ => Input::Gone,
        }
    }

    fn time(step: usize) -> UnixMillis {
        UnixMillis::new(1_800_000_000_000).plus(STEP.times(step as u64))
    }

    /// Returns when the current episode began and whether it pages, from the whole history instead of from a state.
    fn expected(history: &[char]) -> (Option<usize>, bool) {
        let mut from = 0;
        let start = |from: usize, to: usize| (from..to).find(|step| "b?".contains(history[*step]));
        for (step, letter) in history.iter().enumerate() {
            let since_bad = (start(from, step).unwrap_or(step)..=step)
                .rev()
                .take_while(|earlier| history[*earlier] != 'b');
            let first_good = since_bad.filter(|earlier| history[*earlier] == 'g').last();
            if *letter == 'x'
                || *letter == 'g' && first_good.is_some_and(|first| step - first >= LASTING_STEPS)
            {
                from = step + 1;
            }
        }
        let began = start(from, history.len());
        (began, began.is_some_and(|began| start(began + PAGE_AFTER_STEPS, history.len()).is_some()))
    }

    fn check_continuations(health: Health, history: &mut Vec<char>) -> usize {
        if history.len() == 8 {
            return 1;
        }
        let stored = serde_json::to_string(&health).unwrap();
        let restarted: Health = serde_json::from_str(&stored).unwrap();
        assert_eq!(restarted, health);
        let mut sequences = 0;
        for letter in "gb?-x".chars() {
            let next = restarted.after(input(letter), time(history.len()));
            history.push(letter);
            let (began, pages) = expected(history);
            assert_eq!((next.since(), next.is_paging()), (began.map(time), pages), "{history:?}");
            sequences += check_continuations(next, history);
            history.pop();
        }
        sequences
    }

    #[test]
    fn every_sequence_of_eight_inputs_follows_the_rule_with_a_restart_at_every_step() {
        assert_eq!(check_continuations(Health::Healthy, &mut Vec::new()), 390_625);
    }

    #[test]
    fn the_known_age_of_a_fault_counts_towards_its_delay() {
        let bad = Input::Bad { age: STEP.times(3), page_after: Some(STEP.times(3)) };
        assert_eq!(Health::Healthy.after(bad, time(5)), Health::Paging { since: time(2), good_since: None });
    }

    #[test]
    fn a_clock_that_was_set_back_delays_a_page_by_at_most_its_usual_delay() {
        let unwell = Health::Healthy.after(input('b'), time(1_000)).after(input('b'), time(0));
        assert!(unwell.after(input('b'), time(PAGE_AFTER_STEPS)).is_paging());
    }
}
