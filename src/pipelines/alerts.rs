//! Turns a pipeline's successive verdicts into notices: the section "Notices" in spec/pipelines.md.
//!
//! It delivers nothing. Invariant: pages and their ends alternate.

use serde::{Deserialize, Serialize};

use crate::{DAY, Reason, Status, Verdict, verdict::Progress};
use quorate_types::UnixMillis;

/// What has been sent about one pipeline.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alerts {
    phase: Phase,
    last_warning: Option<UnixMillis>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Phase {
    #[default]
    Well,
    /// A warning applies, and waits for the daily limit.
    HeldBack,
    /// A warning applies, and people have been notified of it or of a page.
    Notified,
    /// `owed_at` is the pipeline's progress when it last paged for an owed run, for as long as that holds the page open.
    Paging { owed_at: Option<Progress> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Notice {
    Warning,
    Page,
    PageEnded,
}

impl Alerts {
    /// Advances the phase with the newest verdict, and returns the notice to send, if any.
    pub fn update(&mut self, verdict: &Verdict, now: UnixMillis) -> Option<Notice> {
        // Missing records must neither start a page nor end one.
        if verdict.status == Status::Unknown {
            return None;
        }
        let was_paging = self.is_paging();
        // An overdue run keeps a page open until the pipeline makes progress, even if the status improves.
        let progress_at_page = self.page_for_owed_run(verdict);
        if verdict.status == Status::Page || progress_at_page.is_some() {
            self.phase = Phase::Paging { owed_at: progress_at_page };
            return (!was_paging).then_some(Notice::Page);
        }
        if verdict.status != Status::Warning {
            self.phase = Phase::Well;
            return was_paging.then_some(Notice::PageEnded);
        }
        if was_paging {
            // The page has already reported this problem, so no warning follows it.
            self.phase = Phase::Notified;
            return Some(Notice::PageEnded);
        }
        self.warn(now)
    }

    /// Returns a warning, unless this problem has had one, or another was sent in the last 24 hours.
    fn warn(&mut self, now: UnixMillis) -> Option<Notice> {
        if self.phase == Phase::Notified {
            return None;
        }
        if self.last_warning.is_some_and(|sent| now < sent.plus(DAY)) {
            self.phase = Phase::HeldBack;
            return None;
        }
        self.phase = Phase::Notified;
        self.last_warning = Some(now);
        Some(Notice::Warning)
    }

    /// Returns `Some` while a run that is overdue or past its deadline keeps a page open. The value is the
    /// pipeline's progress (its newest success and repair) when that reason last applied. A later success or
    /// repair ends the page.
    fn page_for_owed_run(&self, verdict: &Verdict) -> Option<Progress> {
        let mut reasons = verdict.problems.iter().map(|problem| problem.reason);
        if reasons.any(|reason| matches!(reason, Reason::Overdue | Reason::PastDeadline)) {
            return Some(verdict.progress.clone());
        }
        let Phase::Paging { owed_at: Some(at_page) } = &self.phase else { return None };
        let has_progressed =
            verdict.progress.success > at_page.success || verdict.progress.repair > at_page.repair;
        // Clearing a failed run restarts the clock, but the pipeline is not fixed until a run succeeds.
        let still_owes_run = verdict.debt.is_some() && !verdict.is_paused;
        (still_owes_run && !has_progressed).then(|| at_page.clone())
    }

    #[must_use]
    pub const fn is_paging(&self) -> bool {
        matches!(self.phase, Phase::Paging { .. })
    }

    /// Returns whether a new `Alerts` would send the same notices from now on.
    #[must_use]
    pub fn is_spent(&self, now: UnixMillis) -> bool {
        self.phase == Phase::Well && self.last_warning.is_none_or(|sent| now >= sent.plus(DAY))
    }

    /// Returns when a warning that is held back can be sent.
    #[must_use]
    pub fn held_back_until(&self) -> Option<UnixMillis> {
        if self.phase == Phase::HeldBack { self.last_warning.map(|sent| sent.plus(DAY)) } else { None }
    }
}
