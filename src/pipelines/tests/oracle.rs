//! A naive restatement of spec/pipelines.md. It lists every missed run, and counts time one tick at a time.
//!
//! It is not meant to be fast. Invariant: it uses the crate's data types, and none of its logic.

use std::collections::BTreeSet;

use quorate_types::{Millis, UnixMillis};

use super::{DAY, HOUR, Snapshot};
use crate::{Interval, Notice, Reason, RunState, Status, Trigger};

const PAGE_REASONS: [Reason; 5] =
    [Reason::Overdue, Reason::PastDeadline, Reason::NoSuccess, Reason::PausedByQuorate, Reason::FailureLimit];

/// The verdict that the specification requires, with the terms that lead to it.
#[derive(Clone, Debug)]
pub(super) struct Expected {
    pub(super) status: Status,
    pub(super) reasons: BTreeSet<Reason>,
    pub(super) is_paused: bool,
    pub(super) period: u64,
    pub(super) allowance: u64,
    pub(super) page_limit: u64,
    /// `None` if the pipeline owes nothing.
    pub(super) clock: Option<Clock>,
    pub(super) repair: Option<u64>,
    /// The due time and the ID of the newest automatic success.
    newest_success: Option<(u64, String)>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    pub(super) start: u64,
    pub(super) reading: u64,
    pub(super) oldest_due: u64,
}

/// A recorded run, or a missed run that follows from the next due time.
#[derive(Clone, Copy, Debug)]
struct Entry<'a> {
    /// `None` for a run without a record.
    id: Option<&'a str>,
    is_automatic: bool,
    due: u64,
    queued: u64,
    state: RunState,
}

impl Entry<'_> {
    fn success(&self) -> Option<u64> {
        if let RunState::Succeeded { ended } = self.state { Some(ended.as_millis()) } else { None }
    }

    fn failure(&self) -> Option<u64> {
        if let RunState::Failed { ended } = self.state { Some(ended.as_millis()) } else { None }
    }

    fn has_ended(&self) -> bool {
        self.success().is_some() || self.failure().is_some()
    }

    fn had_failed_or_been_missed(&self, moment: u64) -> bool {
        self.failure().is_some_and(|ended| ended <= moment)
            || (self.state == RunState::Missed && self.due <= moment)
    }
}

fn includes(interval: Interval, moment: u64) -> bool {
    interval.start.as_millis() <= moment && interval.end.is_none_or(|end| moment < end.as_millis())
}

fn is_paused_at(input: &Snapshot, moment: u64) -> bool {
    input.pipeline.pauses.iter().any(|pause| includes(pause.during, moment))
}

/// Returns the counted time from `start` until now (term 2).
pub(super) fn counted_since(input: &Snapshot, start: u64) -> u64 {
    let mut counted = 0;
    let mut moment = start;
    while moment < input.now {
        let next = input.now.min((moment / input.tick + 1) * input.tick);
        if !is_paused_at(input, moment) && !input.outages.iter().any(|outage| includes(*outage, moment)) {
            counted += next - moment;
        }
        moment = next;
    }
    counted
}

fn last<T>(count: usize, items: &[T]) -> &[T] {
    &items[items.len().saturating_sub(count)..]
}

/// Returns all runs in order (terms 1 and 4), and the period (term 3).
fn runs_and_period(input: &Snapshot) -> (Vec<Entry<'_>>, u64) {
    let recorded = input.pipeline.runs.iter().map(|run| Entry {
        id: Some(&run.id),
        is_automatic: matches!(
            run.trigger,
            Trigger::Schedule | Trigger::Event | Trigger::Pipeline | Trigger::Substitute
        ),
        due: run.due.as_millis(),
        queued: run.queued.as_millis().max(run.due.as_millis()),
        state: run.state,
    });
    let mut runs: Vec<_> = recorded.collect();

    let mut due_times: Vec<_> = runs.iter().filter(|run| run.is_automatic).map(|run| run.due).collect();
    due_times.sort_unstable();
    due_times.dedup();
    let mut gaps: Vec<_> = last(20, &due_times).windows(2).map(|pair| pair[1] - pair[0]).collect();
    gaps.sort_unstable();
    let period = gaps.get(gaps.len() / 2).copied().unwrap_or(DAY);

    let mut due = input.pipeline.next_due.map_or(u64::MAX, UnixMillis::as_millis);
    while due <= input.now {
        runs.push(Entry { id: None, is_automatic: true, due, queued: due, state: RunState::Missed });
        due += period;
    }
    runs.sort_by_key(|run| (run.due, run.id.is_none(), run.id));
    (runs, period)
}

/// Returns the owed runs (terms 4 and 5), and the repair that counts (term 6).
fn owed_and_repair<'a>(input: &Snapshot, runs: &[Entry<'a>]) -> (Vec<Entry<'a>>, Option<u64>) {
    let mut owed = Vec::new();
    let mut success_due = 0;
    for run in runs.iter().filter(|run| run.is_automatic) {
        let is_before_creation = input.pipeline.created.is_some_and(|created| run.due < created.as_millis());
        if run.success().is_some() {
            owed.clear();
            success_due = run.due;
        } else if run.state != RunState::Missed || !(is_before_creation || is_paused_at(input, run.due)) {
            owed.push(*run);
        }
    }

    let resumes =
        input.pipeline.pauses.iter().filter_map(|pause| pause.during.end).map(UnixMillis::as_millis);
    let manual = runs.iter().filter(|run| !run.is_automatic && run.due >= success_due);
    let repair = resumes
        .chain(manual.filter_map(Entry::success))
        .filter(|moment| owed.iter().any(|run| run.had_failed_or_been_missed(*moment)))
        .min();
    if let Some(moment) = repair {
        owed.retain(|run| !run.had_failed_or_been_missed(moment));
    }
    (owed, repair)
}

/// Returns the clock (term 7).
fn clock(input: &Snapshot, owed: &[Entry<'_>], successes: &[Entry<'_>]) -> Option<Clock> {
    let oldest = owed.first()?;
    let queueings = owed.iter().filter(|run| run.state != RunState::Missed).map(|run| run.queued);
    let mut start = queueings.min().unwrap_or(u64::MAX);
    if oldest.state == RunState::Missed && oldest.due < start {
        start = oldest.due;
    }
    start = start.max(successes.last().and_then(Entry::success).unwrap_or(0));
    Some(Clock { start, reading: counted_since(input, start), oldest_due: oldest.due })
}

/// Returns the allowance (term 8).
fn allowance(input: &Snapshot, successes: &[Entry<'_>], period: u64) -> u64 {
    let minimum = input.settings.min_allowance.as_millis();
    if successes.len() < 3 {
        return period.clamp(HOUR, DAY).max(minimum);
    }
    let mut timings = Vec::new();
    let mut whole_runs = Vec::new();
    let mut previous_end = 0;
    for run in successes {
        let end = run.success().unwrap();
        timings.push(end.saturating_sub(run.queued.max(previous_end)));
        whole_runs.push(end.saturating_sub(run.queued));
        previous_end = end;
    }
    let mut recent = last(20, &timings).to_vec();
    recent.sort_unstable();
    let second_longest = recent[recent.len() - 2];
    let shortest_whole_run = last(20, &whole_runs).iter().min().unwrap();
    (4 * second_longest).min(DAY).max(minimum).max(2 * shortest_whole_run)
}

/// Applies the section "Verdict".
pub(super) fn judge(input: &Snapshot) -> Expected {
    let (runs, period) = runs_and_period(input);
    let (mut owed, repair) = owed_and_repair(input, &runs);
    if !starts_by_itself(input) {
        owed.clear();
    }
    let successes: Vec<_> =
        runs.iter().filter(|run| run.is_automatic && run.success().is_some()).copied().collect();
    let allowance = allowance(input, &successes, period);
    let mut expected = Expected {
        status: Status::Well,
        reasons: BTreeSet::new(),
        is_paused: is_paused_at(input, input.now),
        period,
        allowance,
        page_limit: allowance + period.min(DAY).max(input.settings.min_period.as_millis()),
        clock: clock(input, &owed, &successes),
        repair,
        newest_success: successes.last().map(|run| (run.due, run.id.unwrap().to_owned())),
    };
    if input.settings.ignore {
        return Expected { status: Status::Ignored, ..expected };
    }
    if !starts_by_itself(input) && input.settings.every.is_none() {
        return Expected { status: Status::Manual, ..expected };
    }

    let rows = conditions(input, &runs, &owed, &expected);
    expected.reasons = rows.iter().filter(|row| row.1 == Some(true)).map(|row| row.0).collect();
    if PAGE_REASONS.iter().any(|reason| expected.reasons.contains(reason)) {
        expected.status = Status::Page;
    } else if !expected.reasons.is_empty() {
        expected.status = Status::Warning;
    } else if rows.iter().any(|row| row.1.is_none()) {
        expected.status = Status::Unknown;
    }
    expected
}

fn starts_by_itself(input: &Snapshot) -> bool {
    let automatic = input.pipeline.runs.iter().filter(|run| run.trigger != Trigger::Manual);
    let newest = automatic.max_by_key(|run| (run.due, &run.id));
    input.pipeline.has_own_trigger || newest.is_some_and(|run| run.trigger == Trigger::Pipeline)
}

/// Evaluates each row of the table. A condition is `None` if it needs a first sign of life that is not known.
fn conditions(
    input: &Snapshot,
    runs: &[Entry<'_>],
    owed: &[Entry<'_>],
    terms: &Expected,
) -> [(Reason, Option<bool>); 11] {
    let pipeline = &input.pipeline;
    let is_active = !terms.is_paused;
    let deadline = input.settings.deadline.map(Millis::as_millis);
    let clock_reached = |limit: u64| terms.clock.is_some_and(|clock| clock.reading >= limit);
    let recorded = runs.iter().filter(|run| run.id.is_some());
    let first_sign = recorded.map(|run| run.due).chain(pipeline.created.map(UnixMillis::as_millis)).min();
    let reached_since = |event: Option<u64>, limit: u64| {
        event.or(first_sign).map(|start| counted_since(input, start) >= limit)
    };

    let overdue = is_active && deadline.is_none() && clock_reached(terms.page_limit);
    let past_deadline = is_active
        && deadline.zip(owed.first()).is_some_and(|(limit, run)| counted_since(input, run.due) >= limit);
    let no_success = match input.settings.every {
        Some(every) if is_active => {
            reached_since(runs.iter().filter_map(Entry::success).max(), every.as_millis())
        }
        _ => Some(false),
    };
    let by_quorate =
        pipeline.pauses.iter().any(|pause| pause.is_by_quorate && includes(pause.during, input.now));

    let ended = runs.iter().rev().filter(|run| run.has_ended());
    let failures_in_a_row = ended.clone().take_while(|run| run.failure().is_some()).count();
    let at_limit = pipeline.failure_limit.is_some_and(|limit| failures_in_a_row >= usize::from(limit.get()));
    let last_ten = ended.filter(|run| run.is_automatic).take(10);
    let flaky = starts_by_itself(input) && last_ten.filter(|run| run.failure().is_some()).count() >= 6;

    let stuck = starts_by_itself(input)
        && runs
            .iter()
            .filter(|run| run.is_automatic && run.state == RunState::Open)
            .filter(|run| !owed.iter().any(|other| other.due == run.due && other.id == run.id))
            .any(|run| counted_since(input, run.queued) >= terms.allowance);

    let has_no_plan = pipeline.next_due.is_none_or(|due| due.as_millis() > input.now + 365 * DAY);
    let idle = if is_active && starts_by_itself(input) && has_no_plan {
        let newest = runs.iter().rfind(|run| run.is_automatic);
        reached_since(newest.map(|run| run.queued), (3 * terms.period).max(4 * DAY))
    } else {
        Some(false)
    };

    [
        (Reason::Overdue, Some(overdue)),
        (Reason::PastDeadline, Some(past_deadline)),
        (Reason::NoSuccess, no_success),
        (Reason::PausedByQuorate, Some(by_quorate)),
        (Reason::FailureLimit, Some(terms.is_paused && (pipeline.is_paused_by_engine || at_limit))),
        (Reason::NotLoading, Some(is_active && pipeline.has_load_error)),
        (Reason::Failed, Some(owed.iter().any(|run| run.failure().is_some()))),
        (Reason::Late, Some(clock_reached(terms.allowance))),
        (Reason::Stuck, Some(stuck)),
        (Reason::Flaky, Some(flaky)),
        (Reason::Idle, idle),
    ]
}

/// The section "Notices".
#[derive(Debug, Default)]
pub(super) struct Sender {
    pub(super) is_page_open: bool,
    /// The time at which a warning that is held back may be sent.
    pub(super) held_back_until: Option<u64>,
    /// The last verdict in which `overdue` or `past_deadline` applied, for as long as it holds the page open.
    last_overdue: Option<Expected>,
    /// Whether anything has been sent since the pipeline last had neither level.
    has_sent: bool,
    last_warning: Option<u64>,
}

impl Sender {
    pub(super) fn update(&mut self, verdict: &Expected, now: u64) -> Option<Notice> {
        if verdict.status == Status::Unknown {
            return None;
        }
        if verdict.reasons.contains(&Reason::Overdue) || verdict.reasons.contains(&Reason::PastDeadline) {
            self.last_overdue = Some(verdict.clone());
        } else if self.last_overdue.as_ref().is_some_and(|earlier| releases_page(earlier, verdict)) {
            self.last_overdue = None;
        }
        self.held_back_until = None;
        let mut notice = None;
        if verdict.status == Status::Page {
            notice = (!self.is_page_open).then_some(Notice::Page);
            self.is_page_open = true;
        } else if self.is_page_open {
            if self.last_overdue.is_none() {
                notice = Some(Notice::PageEnded);
                self.is_page_open = false;
            }
        } else if verdict.status == Status::Warning && !self.has_sent {
            self.held_back_until = self.last_warning.map(|sent| sent + DAY).filter(|until| now < *until);
            if self.held_back_until.is_none() {
                notice = Some(Notice::Warning);
                self.last_warning = Some(now);
            }
        }
        let has_level = matches!(verdict.status, Status::Page | Status::Warning);
        self.has_sent = has_level && (self.has_sent || notice.is_some());
        notice
    }
}

fn releases_page(earlier: &Expected, verdict: &Expected) -> bool {
    verdict.newest_success > earlier.newest_success
        || verdict.repair > earlier.repair
        || verdict.clock.is_none()
        || verdict.is_paused
        || matches!(verdict.status, Status::Ignored | Status::Manual)
}
