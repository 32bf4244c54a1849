//! The one incident of a pipeline, and how people were notified of it.
//!
//! [`Alerts`] decides when it warns and pages. Invariant: a pipeline that cannot be read keeps its incident.

use serde::{Deserialize, Serialize};

use super::{Finding, MIN_PAGING_UNKNOWN, Observation, incident};
use quorate_paging::{Audience, Ending, Health, Incident, Input, Labels, Message, Urgency};
use quorate_pipelines::{Alerts, Notice, Status, Verdict};
use quorate_types::{Millis, UnixMillis};

/// How long a pipeline must be missing from its engine to count as removed. A deploy can hide it briefly.
pub(crate) const MIN_ABSENCE: Millis = Millis::from_secs(5 * 60);
/// A pipeline that has been broken for this long, and for [`DORMANT_PERIODS`], is taken to be abandoned.
const MIN_DORMANCY: Millis = Millis::from_secs(30 * 86_400);
const DORMANT_PERIODS: u64 = 3;
pub(crate) const DORMANT_SUFFIX: &str = ", and has been broken for too long to page";

/// The alert state of one pipeline or other subject, which is kept from poll to poll.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Tracked {
    alerts: Alerts,
    /// Whether its records can be read.
    reads: Health,
    was_paused: bool,
    /// Whether it could not be read at the first start, and has had no verdict since.
    awaits_first_verdict: bool,
    absent_since: Option<UnixMillis>,
    open: Option<Open>,
}

/// A subject's open warning or page.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Open {
    urgency: Urgency,
    announcement: Announcement,
    subject: Labels,
    message: Message,
    /// Whether it comes from a backup, and no read has shown it since.
    #[serde(default)]
    is_restored: bool,
}

/// How people are notified of an incident at its present urgency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Announcement {
    Page,
    Warning {
        at: UnixMillis,
    },
    /// It is part of the first start's summary.
    InSummary,
    /// The first start's summary lists it, but does not page for it.
    Dormant,
    /// It is a warning that follows a page, or waits for the daily limit.
    None,
}

impl Tracked {
    /// Updates the incident from the newest observation. Returns why the page has ended, if it has. At the
    /// watcher's first start, problems are announced together in one summary instead of one by one.
    pub(super) fn observe(
        &mut self,
        observation: Observation<'_>,
        is_first_start: bool,
        now: UnixMillis,
    ) -> Option<Ending> {
        self.absent_since = None;
        let verdict = match observation.finding {
            Finding::Judged(verdict) if verdict.status != Status::Unknown => verdict,
            Finding::Judged(_) | Finding::Unreadable => {
                // Its first verdict comes later, and must still be checked for a long-abandoned pipeline.
                self.awaits_first_verdict |= is_first_start;
                self.observe_unknown(observation, now);
                return None;
            }
            Finding::Unread => {
                self.awaits_first_verdict |= is_first_start;
                return None;
            }
            // The subject is no pipeline with a verdict, but something that only warns, such as a broken
            // file.
            Finding::Warning => {
                let announcement = match &self.open {
                    Some(open) => open.announcement,
                    None if is_first_start => Announcement::InSummary,
                    // The time is part of the warning's key. With a fixed one, the chat posts it at most once
                    // a day.
                    None => Announcement::Warning { at: UnixMillis::ZERO },
                };
                self.set_open(Urgency::Warning, announcement, observation);
                return None;
            }
        };
        self.observe_verdict(verdict, observation, is_first_start, now)
    }

    /// Opens, updates or closes the incident for a known verdict. Returns why the page has ended, if it has.
    fn observe_verdict(
        &mut self,
        verdict: &Verdict,
        observation: Observation<'_>,
        is_first_start: bool,
        now: UnixMillis,
    ) -> Option<Ending> {
        let had_page = self.has_page();
        let paged_as_unreadable = self.reads.is_paging();
        let was_paused = self.was_paused;
        let is_first_verdict = self.awaits_first_verdict || is_first_start;
        // A verdict shows that the pipeline can be read.
        self.reads = Health::default();
        self.was_paused = verdict.is_paused;
        self.awaits_first_verdict = false;

        // The notice is the new page or warning that is due, or the end of a page.
        let notice = self.alerts.update(verdict, now);
        let announcement = match notice {
            // What was already broken when the watcher first read it gets no page of its own. A pipeline is
            // dormant if it had been broken for so long that it counts as abandoned.
            Some(_) if is_first_verdict && is_dormant(verdict, now) => Announcement::Dormant,
            Some(_) if is_first_start => Announcement::InSummary,
            Some(Notice::Page) => Announcement::Page,
            Some(Notice::Warning) => Announcement::Warning { at: now },
            Some(Notice::PageEnded) => Announcement::None,
            // The only page was the one for being unreadable, which this verdict ends.
            None if paged_as_unreadable && !self.alerts.is_paging() => Announcement::None,
            // Nothing new is sent, so the earlier announcement stays.
            None => self.open.as_ref().map_or(Announcement::None, |open| open.announcement),
        };
        match (self.alerts.is_paging(), verdict.status) {
            (true, Status::Page) => self.set_open(Urgency::Page, announcement, observation),
            // A person has cleared the failed run. The page stays as it is until a run succeeds, but this
            // verdict confirms one that was restored from a backup.
            (true, _) => self.open.iter_mut().for_each(|open| open.is_restored = false),
            (false, Status::Warning) => self.set_open(Urgency::Warning, announcement, observation),
            (false, _) => self.open = None,
        }

        let has_page_ended = had_page && !self.has_page();
        has_page_ended.then(|| reason_for_ending(verdict, was_paused))
    }

    /// Pages for a pipeline that has been unreadable for too long, unless it already pages for its runs.
    fn observe_unknown(&mut self, mut observation: Observation<'_>, now: UnixMillis) {
        // `self.reads` tracks for how long the pipeline has been unreadable.
        self.reads = self.reads.after(Input::Unknown { page_after: Some(MIN_PAGING_UNKNOWN) }, now);
        // A page that was restored from a backup is not sent until a verdict confirms it, so it must not hold
        // back the page for being unreadable. A long-abandoned (dormant) pipeline gets neither.
        let is_withheld = |open: &Open| open.is_restored && open.announcement != Announcement::Dormant;
        let pages_for_runs = self.alerts.is_paging() && !self.open.as_ref().is_some_and(is_withheld);
        if self.reads.is_paging() && !pages_for_runs {
            observation.message.since = self.reads.since().unwrap_or(now);
            self.set_open(Urgency::Page, Announcement::Page, observation);
        }
    }

    /// Records that a listing lacks this subject. Returns why the page has ended, if it has.
    pub(super) fn observe_absence(&mut self, now: UnixMillis) -> Option<Ending> {
        let had_page = self.has_page();
        let since = *self.absent_since.get_or_insert(now);
        if now.since(since) >= MIN_ABSENCE {
            *self = Self::default();
            return had_page.then_some(Ending::Removed);
        }
        // A warning ends at once. A page waits, because a deploy can hide a pipeline briefly.
        self.open.take_if(|open| open.urgency == Urgency::Warning);
        None
    }

    /// Returns the open incident, if any. A long-abandoned (dormant) pipeline's page is reduced to a warning.
    pub(super) fn to_incident(&self, key: &str) -> Option<Incident> {
        let open = self.open.as_ref()?;
        let mut incident = incident(key.to_owned(), open.urgency, open.subject.clone(), open.message.clone());
        incident.is_confirmed = !open.is_restored;
        if open.announcement == Announcement::Dormant {
            incident.urgency = Urgency::Warning;
            incident.message.title += DORMANT_SUFFIX;
            "It had been broken for over 30 days when quorate first started. It can page again once it has recovered."
                .clone_into(&mut incident.message.action);
        }
        Some(incident)
    }

    /// Returns the open incident in the form that goes to the pager, or `None` if there is none or it is not
    /// announced. `first_start` is the key of the summary that lists what was already broken at the watcher's
    /// first start.
    pub(super) fn to_deliver(&self, key: &str, first_start: &str) -> Option<Incident> {
        let mut incident = self.to_incident(key)?;
        match self.open.as_ref()?.announcement {
            Announcement::Page => {}
            // A chat posts a key only once, so each warning that the rule allows has its own.
            Announcement::Warning { at } => incident.key = format!("{key}@{}", at.as_millis()),
            Announcement::InSummary | Announcement::Dormant => {
                incident.audience = Audience::FirstStart(first_start.to_owned());
            }
            Announcement::None => return None,
        }
        Some(incident)
    }

    pub(super) const fn mark_as_restored(&mut self) {
        if let Some(open) = &mut self.open {
            open.is_restored = true;
        }
    }

    /// Leaves a time in which nothing was read out of the delays.
    pub(super) fn skip_time(&mut self, gap: Millis) {
        self.reads = self.reads.without_time(gap);
        self.absent_since = self.absent_since.map(|since| since.plus(gap));
    }

    /// Returns whether forgetting this subject changes nothing.
    pub(super) fn is_spent(&self, now: UnixMillis) -> bool {
        self.open.is_none()
            && !self.awaits_first_verdict
            && self.reads == Health::Healthy
            && self.alerts.is_spent(now)
    }

    fn has_page(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.urgency == Urgency::Page)
    }

    /// Opens or updates the incident. While its urgency stays the same, its start time never moves forward.
    fn set_open(&mut self, urgency: Urgency, announcement: Announcement, observation: Observation<'_>) {
        let Observation { subject, mut message, .. } = observation;
        // Some problems have no time in the records, and clearing a run moves that of others forward.
        if let Some(open) = &self.open
            && open.urgency == urgency
        {
            message.since = message.since.min(open.message.since);
        }
        self.open = Some(Open { urgency, announcement, subject, message, is_restored: false });
    }
}

/// Returns why a pipeline's page has ended. `was_paused` is whether it was paused at the previous verdict.
fn reason_for_ending(verdict: &Verdict, was_paused: bool) -> Ending {
    if matches!(verdict.status, Status::Manual | Status::Ignored) {
        Ending::Removed
    } else if verdict.is_paused {
        Ending::Paused
    } else if was_paused {
        Ending::Resumed
    } else {
        Ending::Recovered
    }
}

fn is_dormant(verdict: &Verdict, now: UnixMillis) -> bool {
    let limit = MIN_DORMANCY.max(verdict.norms.period.times(DORMANT_PERIODS));
    verdict.debt.as_ref().is_some_and(|debt| now.since(debt.clock_start) > limit)
}
