//! A workflow engine with one pipeline, on virtual time. It creates and ends runs, and applies people's actions.
//!
//! It judges nothing. Invariant: its records never contain a queueing or an end that is still to come.

use std::num::NonZeroU16;

use quorate_types::UnixMillis;

use super::{ORIGIN, Snapshot, time};
use crate::{Interval, Pause, Pipeline, Run, RunState, Settings, Trigger};

/// A pipeline, its engine, and what happens to them. Times are offsets from [`ORIGIN`], in multiples of `tick`.
#[derive(Clone, Debug)]
pub(super) struct History {
    pub(super) tick: u64,
    /// With a schedule, a run is due at the origin and after every period.
    pub(super) trigger: Trigger,
    pub(super) period: u64,
    /// The number of successes before the origin, one period apart.
    pub(super) past_successes: u64,
    /// How long a run takes, until an action changes that.
    pub(super) run_time: u64,
    pub(super) max_active_runs: usize,
    pub(super) backlog: Backlog,
    pub(super) failure_limit: Option<NonZeroU16>,
    pub(super) has_creation_time: bool,
    pub(super) settings: Settings,
    pub(super) actions: Vec<(u64, Action)>,
    pub(super) length: u64,
}

/// What the engine does with a scheduled run that it cannot create on time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Backlog {
    /// Creates it later. Until then, the next due time stays in the past.
    CatchUp,
    /// Never creates it, and the reader reports it as missed.
    Miss,
}

/// How a run ends, and after how much time in which the engine is up and the pipeline is not paused.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outcome {
    Succeeds(u64),
    Fails(u64),
    Hangs,
}

#[derive(Clone, Debug)]
pub(super) enum Action {
    /// Gives these outcomes to the following automatic runs, in a cycle.
    Runs(Vec<Outcome>),
    /// Starts an automatic run that is due now.
    Fire,
    /// Starts a manual run that was due this long ago.
    RunByHand(u64, Outcome),
    /// Queues a run again. This action and the next three count runs from the newest, which is 0.
    Clear(usize, Outcome),
    MarkSucceeded(usize),
    MarkFailed(usize),
    Delete(usize),
    Pause,
    PauseByQuorate,
    Resume,
    EngineDown,
    EngineUp,
    LoadError(bool),
    /// Moves the next due time of a schedule by this duration.
    Postpone(u64),
    Rewind(u64),
    Configure(Settings),
}

impl History {
    /// Runs the history, and passes the records to `observe` after each tick.
    pub(super) fn play(&self, mut observe: impl FnMut(&Snapshot)) -> Snapshot {
        let mut engine = Engine::new(self);
        for step in 0..=self.length / self.tick {
            let offset = step * self.tick;
            engine.advance_to(ORIGIN + offset);
            for (_, action) in self.actions.iter().filter(|(at, _)| *at == offset) {
                engine.apply(action);
            }
            engine.schedule();
            observe(&engine.records);
        }
        engine.records
    }
}

struct Engine<'a> {
    history: &'a History,
    records: Snapshot,
    outcomes: Vec<Outcome>,
    /// The open runs, each with the time that it still needs.
    active: Vec<(Run, Outcome)>,
    last_id: u32,
}

impl<'a> Engine<'a> {
    fn new(history: &'a History) -> Self {
        let created = ORIGIN - history.past_successes * history.period;
        let past = (0..history.past_successes).map(|index| {
            let due = created + index * history.period;
            let state = RunState::Succeeded { ended: time(ORIGIN.min(due + history.run_time)) };
            Run { id: "past".to_owned(), trigger: history.trigger, due: time(due), queued: time(due), state }
        });
        let pipeline = Pipeline {
            runs: past.collect(),
            has_own_trigger: matches!(history.trigger, Trigger::Schedule | Trigger::Event),
            next_due: (history.trigger == Trigger::Schedule).then_some(time(ORIGIN)),
            created: history.has_creation_time.then_some(time(created)),
            failure_limit: history.failure_limit,
            ..Pipeline::default()
        };
        let settings = history.settings;
        let records = Snapshot { pipeline, settings, outages: Vec::new(), now: ORIGIN, tick: history.tick };
        let outcomes = vec![Outcome::Succeeds(history.run_time)];
        Self { history, records, outcomes, active: Vec::new(), last_id: 0 }
    }

    fn is_paused(&self) -> bool {
        self.records.pipeline.pauses.last().is_some_and(|pause| pause.during.end.is_none())
    }

    fn is_down(&self) -> bool {
        self.records.outages.last().is_some_and(|outage| outage.end.is_none())
    }

    fn can_start_runs(&self) -> bool {
        !self.is_paused() && !self.is_down() && !self.records.pipeline.has_load_error
    }

    fn advance_to(&mut self, now: u64) {
        let elapsed = now - self.records.now;
        self.records.now = now;
        if self.is_paused() || self.is_down() {
            return;
        }
        let ended = time(now);
        let mut has_new_failure = false;
        for (run, outcome) in std::mem::take(&mut self.active) {
            match outcome {
                Outcome::Succeeds(left) if left <= elapsed => self.end(run, RunState::Succeeded { ended }),
                Outcome::Fails(left) if left <= elapsed => {
                    self.end(run, RunState::Failed { ended });
                    has_new_failure = true;
                }
                Outcome::Succeeds(left) => self.active.push((run, Outcome::Succeeds(left - elapsed))),
                Outcome::Fails(left) => self.active.push((run, Outcome::Fails(left - elapsed))),
                Outcome::Hangs => self.active.push((run, outcome)),
            }
        }
        if has_new_failure && let Some(limit) = self.history.failure_limit {
            let newest_first = self.records.pipeline.runs.iter().rev().filter(|run| run.ended_at().is_some());
            if newest_first.take_while(|run| run.failed_at().is_some()).count() >= usize::from(limit.get()) {
                self.pause(false);
            }
        }
    }

    fn schedule(&mut self) {
        while let Some(due) = self.records.pipeline.next_due.filter(|due| *due <= time(self.records.now)) {
            if self.can_start_runs() && self.active.len() < self.history.max_active_runs {
                self.start_automatic(due.as_millis());
            } else if self.history.backlog == Backlog::Miss {
                let missed = self.new_run(Trigger::Schedule, due.as_millis());
                self.end(missed, RunState::Missed);
            } else {
                return;
            }
            self.records.pipeline.next_due = Some(time(due.as_millis() + self.history.period));
        }
    }

    fn apply(&mut self, action: &Action) {
        let now = self.records.now;
        let next_due = self.records.pipeline.next_due.map(UnixMillis::as_millis);
        match *action {
            Action::Runs(ref outcomes) => self.outcomes.clone_from(outcomes),
            Action::Fire if self.can_start_runs() => self.start_automatic(now),
            Action::RunByHand(age, outcome) => {
                let run = self.new_run(Trigger::Manual, now - age);
                self.queue(run, outcome);
            }
            Action::Clear(index, outcome) => {
                if let Some(run) = self.remove(index) {
                    self.queue(run, outcome);
                }
            }
            Action::MarkSucceeded(index) => self.mark(index, RunState::Succeeded { ended: time(now) }),
            Action::MarkFailed(index) => self.mark(index, RunState::Failed { ended: time(now) }),
            Action::Delete(index) => drop(self.remove(index)),
            Action::Pause => self.pause(false),
            Action::PauseByQuorate => self.pause(true),
            Action::Resume if self.is_paused() => {
                self.records.pipeline.pauses.last_mut().unwrap().during.end = Some(time(now));
            }
            Action::EngineDown if !self.is_down() => {
                self.records.outages.push(Interval { start: time(now), end: None });
            }
            Action::EngineUp if self.is_down() => {
                self.records.outages.last_mut().unwrap().end = Some(time(now));
            }
            Action::LoadError(has_error) => self.records.pipeline.has_load_error = has_error,
            Action::Postpone(shift) => self.records.pipeline.next_due = next_due.map(|due| time(due + shift)),
            Action::Rewind(shift) => self.records.pipeline.next_due = next_due.map(|due| time(due - shift)),
            Action::Configure(settings) => self.records.settings = settings,
            Action::Fire | Action::Resume | Action::EngineDown | Action::EngineUp => {}
        }
    }

    fn pause(&mut self, is_by_quorate: bool) {
        if !self.is_paused() {
            let during = Interval { start: time(self.records.now), end: None };
            self.records.pipeline.pauses.push(Pause { during, is_by_quorate });
        }
    }

    fn new_run(&mut self, trigger: Trigger, due: u64) -> Run {
        self.last_id += 1;
        let id = format!("run-{:04}", self.last_id);
        Run { id, trigger, due: time(due), queued: time(due), state: RunState::Open }
    }

    fn start_automatic(&mut self, due: u64) {
        let run = self.new_run(self.history.trigger, due);
        self.queue(run, self.outcomes[0]);
        self.outcomes.rotate_left(1);
    }

    fn queue(&mut self, run: Run, outcome: Outcome) {
        let run = Run { queued: time(self.records.now), state: RunState::Open, ..run };
        self.records.pipeline.runs.insert(run.clone());
        self.active.push((run, outcome));
    }

    fn end(&mut self, run: Run, state: RunState) {
        self.records.pipeline.runs.insert(Run { state, ..run });
    }

    fn mark(&mut self, index: usize, state: RunState) {
        if let Some(run) = self.remove(index) {
            self.end(run, state);
        }
    }

    fn remove(&mut self, index: usize) -> Option<Run> {
        let run = self.records.pipeline.runs.iter().rev().nth(index)?.clone();
        self.records.pipeline.runs.retain(|other| *other != run);
        self.active.retain(|(other, _)| *other != run);
        Some(run)
    }
}
