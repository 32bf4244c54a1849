//! Turns the review of one policy into inputs for [`Health`].
//!
//! Four questions have a state each: whether the readings show the symptom, and whether a page is due for the symptom, for
//! the lack of an answer or for the lack of data. Invariant: missing data is never a recovery.

use super::{Fault, ProblemKind, SETTLING_TIME, tracker::Observation};
use crate::chain::{Evidence, Pause, PolicyReview, Verdict};
use quorate_documents::{genesis::Parameters, observation::combined::longest_export_interval};
use quorate_paging::{Ending, Health, Input};
use quorate_types::{Millis, UnixMillis};

/// The number of windows for which data must be missing to be listed, or back to count. A restart loses up to two.
const BRIEF_WINDOWS: u64 = 3;

const NO_NEWS: Input = Input::Unknown { page_after: None };

/// The time and the settings of one review of the policies.
#[derive(Clone, Copy, Debug)]
pub(super) struct Review<'a> {
    pub(super) now: UnixMillis,
    /// How long this process has run. A new one lacks the samples of its first minutes, and cannot see a silent source.
    pub(super) uptime: Millis,
    pub(super) page_after: Millis,
    pub(super) parameters: &'a Parameters,
}

impl Review<'_> {
    /// Returns whether this process has had the time to receive two exports of every sender.
    pub(super) fn is_warm(self) -> bool {
        self.uptime > self.parameters.longest_hold.times(2)
    }

    /// Returns the input for a good reading, with how long it must stay good to count as a recovery.
    fn good(self, policy: &PolicyReview<'_>) -> Input {
        let Parameters { longest_hold, window, .. } = *self.parameters;
        // A new process may not have received every sender's export yet.
        if self.uptime <= longest_hold {
            NO_NEWS
        } else if policy.has_carried_value() {
            // One sample is carried for `longest_hold`, and must not end a page by itself.
            Input::Good { lasts: longest_hold.plus(window) }
        } else {
            Input::Good { lasts: longest_export_interval(longest_hold).min(self.page_after) }
        }
    }

    /// Returns the next state of a policy's readings, in which `Paging` means that they show the symptom.
    /// Unlike the detector's state, it outlasts gaps.
    pub(super) fn readings_after(self, before: Health, evidence: Evidence) -> Health {
        let input = match evidence {
            Evidence::Found { age } => Input::Bad { age, page_after: Some(Millis::ZERO) },
            Evidence::Pending { hold, is_sparse } => {
                // Two slow events with nothing in between are no lasting symptom.
                let margin = if is_sparse { self.page_after } else { Millis::ZERO };
                Input::Bad {
                    age: Millis::ZERO,
                    page_after: Some(hold.plus(self.parameters.longest_hold).plus(margin)),
                }
            }
            // A value between the two thresholds does not end a symptom, and neither does a short idle
            // period.
            Evidence::Between { .. } if before.is_paging() => NO_NEWS,
            Evidence::Idle { age } if age < self.page_after => NO_NEWS,
            Evidence::Unknown => NO_NEWS,
            Evidence::Between { .. } | Evidence::Idle { .. } | Evidence::Clear => {
                Input::Good { lasts: Millis::ZERO }
            }
        };
        before.after(input, self.now)
    }

    /// Returns the input of a page that follows the symptom, if the newest window does not show that symptom.
    fn without_symptom(self, policy: &PolicyReview<'_>, readings: Health) -> Input {
        if readings == Health::Healthy && policy.evidence != Evidence::Unknown {
            self.recovered(policy)
        } else {
            NO_NEWS
        }
    }

    /// Returns the input for a symptom that is over. A sum over a period also falls when its source has stopped.
    fn recovered(self, policy: &PolicyReview<'_>) -> Input {
        let good = self.good(policy);
        if !policy.is_sum() || good == NO_NEWS {
            good
        } else if policy.has_silent_source() {
            NO_NEWS
        } else {
            // It takes this long to notice that the source has stopped.
            Input::Good { lasts: self.parameters.longest_hold.plus(self.parameters.window) }
        }
    }

    /// Judges the page that a policy asks for. It lasts as long as the symptom, or the policy's pause of its target.
    pub(super) fn symptom(self, policy: &PolicyReview<'_>, readings: Health) -> Observation {
        let is_shown = readings.is_paging() && shows_symptom(policy.evidence);
        match policy.pause() {
            _ if !policy.would_page() => Observation::gone(Ending::Removed),
            // A person has stopped the target, or has paused it and no symptom remains, so no page is needed.
            Pause::ByPerson { has_taken_over } if has_taken_over || !is_shown => {
                Observation::gone(Ending::Paused)
            }
            pause if is_shown || pause == Pause::ByPolicy => {
                let input = Input::Bad { age: self.age(readings), page_after: Some(Millis::ZERO) };
                Observation::of(input, policy.symptom_fault())
            }
            Pause::None | Pause::ByPolicy | Pause::ByPerson { .. } => {
                self.without_symptom(policy, readings).into()
            }
        }
    }

    /// Judges whether the loop can do nothing more about a symptom. `readings` is the state of the symptom,
    /// `before` is the previous result, and `was_blind` is whether the policy lacked data until now.
    pub(super) fn answer(
        self,
        policy: &PolicyReview<'_>,
        readings: Health,
        before: Health,
        was_blind: bool,
    ) -> Observation {
        // Shadow mode or an operator's stop ends the fault, although the symptom may last.
        if before != Health::Healthy
            && let Some(ending) = policy.release()
        {
            return Observation::gone(ending);
        }
        let verdict = policy.verdict();
        // A young symptom gets the full delay. For an older one, a new obstacle gets a moment to clear. A
        // spent limit gets none, and neither does an obstacle that missing data may have hidden.
        let page_after = Some(match verdict {
            _ if self.age(readings) < self.page_after => self.page_after,
            Some(Verdict::Exhausted) => Millis::ZERO,
            Some(Verdict::Unanswered) if was_blind => Millis::ZERO,
            Some(_) | None => SETTLING_TIME.min(self.page_after),
        });
        let unanswered = || {
            let fault = policy.fault(ProblemKind::Unanswered).since(readings.since());
            Observation::of(Input::Bad { age: Millis::ZERO, page_after }, fault)
        };
        let is_shown = readings.is_paging() && shows_symptom(policy.evidence);
        match verdict {
            Some(Verdict::Unanswered | Verdict::Exhausted) => unanswered(),
            // Every plan is uncertified for a moment.
            Some(Verdict::Uncertified) => unanswered().shown_after(super::progress_limit(self.parameters)),
            // The readings show the symptom, but gaps keep the detector from reporting it.
            Some(Verdict::Pending) if is_shown => unanswered(),
            // Another attempt does not end an open page. Only the end of the symptom does.
            Some(Verdict::InProgress) if before.is_paging() => unanswered(),
            Some(Verdict::InProgress) => Input::Good { lasts: Millis::ZERO }.into(),
            // A hold starts no page, but is no recovery either.
            Some(Verdict::Held) if before.is_paging() => {
                Input::Bad { age: Millis::ZERO, page_after: None }.into()
            }
            Some(Verdict::Held) => self.recovered(policy).into(),
            // Losing the data of an unanswered symptom must not keep it from paging.
            Some(Verdict::Blind { would_act: true }) if before != Health::Healthy && self.is_warm() => {
                Input::Unknown { page_after }.into()
            }
            // The target is in a state that needs no further answer, such as paused.
            None if matches!(policy.evidence, Evidence::Found { .. }) => self.recovered(policy).into(),
            Some(Verdict::Pending | Verdict::Unchanged | Verdict::Blind { .. } | Verdict::NoData) | None => {
                self.without_symptom(policy, readings).into()
            }
        }
    }

    /// Judges whether a policy that acts or pages has lost data that it once had.
    pub(super) fn data(self, policy: &PolicyReview<'_>, before: Health) -> Observation {
        let brief = self.parameters.window.times(BRIEF_WINDOWS);
        let Some(judgement) = policy.judgement.as_ref().filter(|judgement| judgement.verdict.lacks_data())
        else {
            let good = self.good(policy);
            // The data is back. An open page needs a lasting recovery, and a warning only a brief one.
            return Observation::from(if before.is_paging() || good == NO_NEWS {
                good
            } else {
                Input::Good { lasts: brief }
            });
        };
        // The fault is listed only after a gap that is longer than normal for this series.
        let usual_gap = if judgement.has_rare_samples {
            self.page_after
        } else if judgement.may_be_warming_up {
            self.parameters.longest_hold.plus(brief)
        } else {
            brief
        };
        let kind =
            if judgement.verdict == Verdict::NoData { ProblemKind::NoData } else { ProblemKind::PolicyBlind };
        let input = if judgement.verdict == (Verdict::Blind { would_act: true }) {
            // A new process starts no page, because it may only lack the samples of its first minutes.
            let page_after = self.is_warm().then_some(self.page_after.max(judgement.hold));
            Input::Bad { age: Millis::ZERO, page_after }
        } else if before.is_paging()
            && (policy.would_respond() || (policy.is_held() && policy.release().is_none()))
        {
            // The data is still missing, so the open page continues.
            NO_NEWS
        } else {
            Input::Gone
        };
        let ending = policy.release().unwrap_or(Ending::Paused);
        Observation::of(input, policy.fault(kind)).shown_after(usual_gap).ending_as(ending)
    }

    /// Judges a policy whose sender has ended its series, for each of the `POLICY_KINDS`. Only its pause can
    /// still page.
    pub(super) fn ended(self, policy: &PolicyReview<'_>) -> [Observation; 3] {
        let gone = || Observation::gone(Ending::Removed);
        let symptom =
            if policy.pause() == Pause::ByPolicy { self.symptom(policy, Health::Healthy) } else { gone() };
        let no_data = Fault::new(ProblemKind::NoData, policy.subject(), "its sender has ended the series");
        [symptom, gone(), Observation::of(Input::Gone, no_data).ending_as(Ending::Removed)]
    }

    fn age(self, health: Health) -> Millis {
        self.now.since(health.since().unwrap_or(self.now))
    }
}

const fn shows_symptom(evidence: Evidence) -> bool {
    matches!(
        evidence,
        Evidence::Found { .. } | Evidence::Pending { .. } | Evidence::Between { is_certain: true }
    )
}
