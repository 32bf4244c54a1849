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

/// The input that leaves a [`Health`] as it is.
const NO_NEWS: Input = Input::Unknown { page_after: None };

/// The input that starts a page without a delay.
pub(super) const PAGE_NOW: Input = Input::Bad { age: Millis::ZERO, page_after: Some(Millis::ZERO) };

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

    /// Returns the health input for a good reading, with how long readings must stay good to count as a
    /// recovery. `longest_hold` is how long a sample's value is carried forward without a new one. Returns
    /// `NO_NEWS` just after the process has started.
    fn good(self, policy: &PolicyReview<'_>) -> Input {
        let Parameters { longest_hold, window, .. } = *self.parameters;
        // A new process may not have received every sender's export yet.
        if self.uptime <= longest_hold {
            NO_NEWS
        } else if policy.has_carried_value() {
            // One sample is carried for `longest_hold`, and must not end a page by itself.
            Input::Good { lasts: longest_hold.plus(window) }
        } else {
            // Wait for the sender's next export, but no longer than it takes to start a page.
            Input::Good { lasts: longest_export_interval(longest_hold).min(self.page_after) }
        }
    }

    /// Returns the next state of a policy's readings, given what the newest window shows. Here `Paging` only
    /// means that the readings have shown the symptom for long enough. Unlike the detector's state, this one
    /// outlasts gaps in the data.
    pub(super) fn readings_after(self, before: Health, evidence: Evidence) -> Health {
        let input = match evidence {
            Evidence::Found { age } => Input::Bad { age, page_after: Some(Millis::ZERO) },
            Evidence::Pending { hold, is_sparse } => {
                // The detector should report the symptom after `hold`. If it has not done so `longest_hold`
                // later, gaps keep restarting it, and the readings count as showing the symptom.
                let detector_deadline = hold.plus(self.parameters.longest_hold);
                // A sparse histogram gets longer: two slow events with nothing between are no lasting
                // symptom.
                let margin = if is_sparse { self.page_after } else { Millis::ZERO };
                Input::Bad { age: Millis::ZERO, page_after: Some(detector_deadline.plus(margin)) }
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

    /// Returns the health input for a symptom that seems to be over. A sum over a period also falls when its
    /// source stops, so it counts as a recovery only while the source keeps sending.
    fn recovered(self, policy: &PolicyReview<'_>) -> Input {
        let good = self.good(policy);
        let is_too_early_to_judge = good == NO_NEWS;
        if !policy.is_sum() || is_too_early_to_judge {
            good
        } else if policy.has_silent_source() {
            NO_NEWS
        } else {
            // It takes this long to notice that the source has stopped.
            Input::Good { lasts: self.parameters.longest_hold.plus(self.parameters.window) }
        }
    }

    /// Returns the observation for the page about a policy's own symptom. That page is open while the
    /// readings show the symptom, or while the policy keeps its target paused. It ends at once if the policy
    /// is not set to page, or a person has taken over. `readings.is_paging()` means that the readings have
    /// shown the symptom for long enough.
    pub(super) fn judge_symptom_page(self, policy: &PolicyReview<'_>, readings: Health) -> Observation {
        let is_shown = readings.is_paging() && shows_symptom(policy.evidence);
        let pause = policy.pause();
        if !policy.would_page() {
            return Observation::gone(Ending::Removed);
        }
        // A person has stopped the target, or has paused it and no symptom remains, so no page is needed.
        if let Pause::ByPerson { has_taken_over } = pause
            && (has_taken_over || !is_shown)
        {
            return Observation::gone(Ending::Paused);
        }
        if is_shown || pause == Pause::ByPolicy {
            let page_now = Input::Bad { age: self.age(readings), page_after: Some(Millis::ZERO) };
            return Observation::of(page_now, policy.symptom_fault(ProblemKind::Symptom));
        }
        self.without_symptom(policy, readings).into()
    }

    /// Returns the observation for a policy's "unanswered" page, which reports a symptom that the loop cannot
    /// fix. The observation's input starts or continues that page (`Bad`), counts towards its end (`Good`),
    /// ends it at once (`Gone`), or shows nothing new (`Unknown`).
    ///
    /// `readings` is whether, and since when, the policy's readings show the symptom. `before` is the
    /// previous state of this page, and `was_blind` is whether the policy lacked data until now.
    pub(super) fn judge_unanswered_page(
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
        let page_after = Some(self.unanswered_delay(verdict, self.age(readings), was_blind));
        let unanswered = || {
            let fault = policy.fault(ProblemKind::Unanswered).since(readings.since());
            Observation::of(Input::Bad { age: Millis::ZERO, page_after }, fault)
        };
        let is_shown = readings.is_paging() && shows_symptom(policy.evidence);
        match verdict {
            Some(Verdict::Unanswered | Verdict::Exhausted) => unanswered(),
            // Every plan waits briefly for its certificate, so this is listed only if the wait lasts.
            Some(Verdict::Uncertified) => unanswered().shown_after(super::progress_limit(self.parameters)),
            // The readings show the symptom, but gaps keep the detector from reporting it.
            Some(Verdict::Pending) if is_shown => unanswered(),
            // The loop is responding. That cancels a page that is not due yet, but does not end an open one:
            // only the end of the symptom does.
            Some(Verdict::InProgress) if before.is_paging() => unanswered(),
            Some(Verdict::InProgress) => Input::Good { lasts: Millis::ZERO }.into(),
            // People have chosen not to act. That starts no page, but does not end an open one either.
            Some(Verdict::Held) if before.is_paging() => {
                Input::Bad { age: Millis::ZERO, page_after: None }.into()
            }
            Some(Verdict::Held) => self.recovered(policy).into(),
            // The symptom was unanswered, and then its data was lost. The delay keeps running, so that the
            // loss cannot prevent the page. A new process (not `is_warm`) may only lack its first samples.
            Some(Verdict::Blind { would_act: true }) if before != Health::Healthy && self.is_warm() => {
                Input::Unknown { page_after }.into()
            }
            // The symptom lasts, but there is no verdict, because nothing is left to change.
            None if matches!(policy.evidence, Evidence::Found { .. }) => {
                self.judge_applied_change(policy, before)
            }
            // The verdict shows nothing about a response, so the readings decide whether the page ends.
            Some(Verdict::Pending | Verdict::Unchanged | Verdict::Blind { .. } | Verdict::NoData) | None => {
                self.without_symptom(policy, readings).into()
            }
        }
    }

    /// Returns the observation for the "unanswered" page of a policy whose symptom lasts, and whose target is
    /// in the requested state. That starts no page, and a pause ends an open one only if a person made it.
    fn judge_applied_change(self, policy: &PolicyReview<'_>, before: Health) -> Observation {
        if !before.is_paging() || !policy.pauses_for_fault() {
            return self.recovered(policy).into();
        }
        if let Pause::ByPerson { .. } = policy.pause() {
            return Observation::gone(Ending::Paused);
        }
        let fault = policy.symptom_fault(ProblemKind::Unanswered);
        Observation::of(Input::Bad { age: Millis::ZERO, page_after: None }, fault)
    }

    /// Returns how long a symptom must stay unanswered before it pages. `was_blind` is whether the policy
    /// lacked data until now.
    fn unanswered_delay(self, verdict: Option<Verdict>, symptom_age: Millis, was_blind: bool) -> Millis {
        if symptom_age < self.page_after {
            return self.page_after;
        }
        // The symptom is already old enough to page.
        match verdict {
            // A used-up limit does not clear in a moment.
            Some(Verdict::Exhausted) => Millis::ZERO,
            // The missing data may have hidden this obstacle for a long time.
            Some(Verdict::Unanswered) if was_blind => Millis::ZERO,
            // Any other obstacle gets a moment to clear.
            Some(_) | None => SETTLING_TIME.min(self.page_after),
        }
    }

    /// Returns the observation for a policy's missing-data page, whose previous state is `before`:
    ///
    /// - The policy has its data: that counts towards a recovery.
    /// - The loss may hide a symptom on which the policy would act: it pages after a delay.
    /// - Any other loss starts no page. It keeps an open page open while the policy still needs the data, and
    ///   otherwise ends that page and is only listed.
    pub(super) fn judge_missing_data_page(self, policy: &PolicyReview<'_>, before: Health) -> Observation {
        let brief_period = self.parameters.window.times(BRIEF_WINDOWS);
        let Some(judgement) = policy.judgement.as_ref().filter(|judgement| judgement.verdict.lacks_data())
        else {
            return self.data_is_back(policy, before).into();
        };
        // The fault is listed only after a gap that is longer than normal for this series.
        let usual_gap = if judgement.has_rare_samples {
            self.page_after
        } else if judgement.may_be_warming_up {
            self.parameters.longest_hold.plus(brief_period)
        } else {
            brief_period
        };
        let kind =
            if judgement.verdict == Verdict::NoData { ProblemKind::NoData } else { ProblemKind::PolicyBlind };
        // A policy that acts needs its data until people put it in shadow mode, stop its target, or switch that
        // target off. A freeze is temporary, and quorate's own change shows nothing about the data.
        let still_needs_data = || policy.would_respond() || policy.is_in_charge();
        let input = if judgement.verdict == (Verdict::Blind { would_act: true }) {
            // A new process starts no page, because it may only lack the samples of its first minutes.
            // `judgement.hold` is an expression's `for` time, before which the policy could not have fired.
            let page_after = self.is_warm().then_some(self.page_after.max(judgement.hold));
            Input::Bad { age: Millis::ZERO, page_after }
        } else if before.is_paging() && still_needs_data() {
            // The data is still missing, so the open page continues.
            NO_NEWS
        } else {
            // This loss calls for no page, so it is only listed.
            Input::Gone
        };
        // The reason to report if this input ends an open page.
        let ending = policy.release().unwrap_or(Ending::Paused);
        Observation::of(input, policy.fault(kind)).shown_after(usual_gap).ending_as(ending)
    }

    /// Returns the input for a policy that has its data. An open page needs a lasting recovery, and a warning only
    /// a brief one.
    fn data_is_back(self, policy: &PolicyReview<'_>, before: Health) -> Input {
        let lasting_recovery = self.good(policy);
        let is_too_early_to_judge = lasting_recovery == NO_NEWS;
        if before.is_paging() || is_too_early_to_judge {
            lasting_recovery
        } else {
            Input::Good { lasts: self.parameters.window.times(BRIEF_WINDOWS) }
        }
    }

    /// Returns the observations for a policy whose sender has ended its series, in the order of
    /// `POLICY_KINDS`: its symptom, the lack of an answer, and missing data. All three pages end, except that
    /// the symptom's can stay open while the policy keeps its target paused.
    pub(super) fn ended(self, policy: &PolicyReview<'_>) -> [Observation; 3] {
        let gone = || Observation::gone(Ending::Removed);
        let symptom = if policy.pause() == Pause::ByPolicy {
            self.judge_symptom_page(policy, Health::Healthy)
        } else {
            gone()
        };
        [symptom, gone(), ended_series_note(policy)]
    }

    fn age(self, health: Health) -> Millis {
        self.now.since(health.since().unwrap_or(self.now))
    }
}

/// Returns the observation for the missing-data page of a policy whose sender has ended its series. That is
/// listed, but does not page.
pub(super) fn ended_series_note(policy: &PolicyReview<'_>) -> Observation {
    let no_data = Fault::new(ProblemKind::NoData, policy.subject(), "its sender has ended the series");
    Observation::of(Input::Gone, no_data).ending_as(Ending::Removed)
}

const fn shows_symptom(evidence: Evidence) -> bool {
    matches!(
        evidence,
        Evidence::Found { .. } | Evidence::Pending { .. } | Evidence::Between { is_certain: true }
    )
}
