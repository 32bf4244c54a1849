//! Checks a program's own locks and accesses for happens-before violations, using vector clocks (Djit+,
//! Pozniansky and Schuster 2003).
//!
//! - **LOCK-1** A release happens before the next acquire of the same lock. A run starts after its parent's
//!   earlier steps, and ends before its parent's later steps. A run that has ended happens before a run that
//!   starts later.
//! - **LOCK-2** A write and another run's access are unprotected if neither happens before the other and they
//!   share no lock.
//! - **LOCK-3** A read and the next write by the same run are not atomic if another run wrote between them.
//! - **LOCK-4** A cycle of runs, each holding a lock and acquiring the next run's lock, can deadlock unless
//!   two of them hold a common lock (GoodLock, Havelund 2000).
//! - **LOCK-5** If steps are missing or their order is unknown, a hazard is only reported as possible.
//!
//! Locks are exclusive and re-entrant. Invariant: reaching a limit may hide a hazard, but never causes a
//! false one.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    event::{Dataset, EventContent, ExclusionReason, LineageEvent, StepOperation},
    flaws::{Flaw, Flaws},
    hazard::{Confidence, Hazard, HazardKind},
    rows::NameHash,
    run::{LineageRun, Runs},
};
use quorate_types::UnixMillis;

/// The maximum length of a vector clock. A run beyond this limit resets all clocks and access histories.
const MAX_RUNS: usize = 256;

/// The maximum number of locks tracked per run at one time.
const MAX_HELD_LOCKS: usize = 16;

/// The number of runs that are remembered for each pair of locks that were held at the same time. These runs
/// are searched for lock-order cycles. [`MAX_CYCLE_LENGTH`] limits the runs in one cycle, and
/// [`MAX_SEARCHED_LOCK_PAIRS`] limits the lock pairs visited per search.
const MAX_RUNS_PER_LOCK_PAIR: usize = 4;
const MAX_CYCLE_LENGTH: usize = 8;
const MAX_SEARCHED_LOCK_PAIRS: usize = 128;

/// The maximum number of hazards reported per kind and resource.
const MAX_REPORTED_HAZARDS: usize = 16;

/// The namespace and name of a lock or shared resource.
type ResourceName<'a> = (&'a str, &'a str);

/// An event in which a run acquires, releases, reads or writes a resource.
#[derive(Clone, Copy)]
struct ProgramStep<'a> {
    event: &'a LineageEvent,
    run: NameHash,
    operation: StepOperation,
    resource: ResourceName<'a>,
}

/// A processed lock or access event of a program, with the logical clock value of its run. It also lists the
/// events that acquired the locks that the run held at that time.
#[derive(Clone)]
struct ClockedStep<'a> {
    step: ProgramStep<'a>,
    held: Vec<ProgramStep<'a>>,
    /// The run's own entry in its vector clock at this step. The step happens before a step of another run if
    /// that run's clock has reached this value for this run.
    tick: u32,
}

impl ClockedStep<'_> {
    fn shares_a_lock(&self, other: &Self) -> bool {
        self.held.iter().any(|own| other.held.iter().any(|lock| lock.resource == own.resource))
    }
}

#[derive(Clone, Default)]
struct VectorClock(Vec<u32>);

impl VectorClock {
    fn join(&mut self, other: &Self) {
        self.0.resize(self.0.len().max(other.0.len()), 0);
        for (own, other) in self.0.iter_mut().zip(&other.0) {
            *own = (*own).max(*other);
        }
    }

    fn tick_at(&self, index: usize) -> Option<u32> {
        self.0.get(index).copied()
    }
}

#[derive(Default)]
struct AccessHistory<'a> {
    write: Option<ClockedStep<'a>>,
    /// Each run's latest read since its own latest write.
    reads: BTreeMap<NameHash, ClockedStep<'a>>,
}

/// The vector clocks and access histories. They are reset when the number of runs exceeds [`MAX_RUNS`].
#[derive(Default)]
struct Clocks<'a> {
    /// Each run's index within the vector clocks, and its own clock.
    runs: BTreeMap<NameHash, (usize, VectorClock)>,
    locks: BTreeMap<ResourceName<'a>, VectorClock>,
    histories: BTreeMap<ResourceName<'a>, AccessHistory<'a>>,
}

impl Clocks<'_> {
    fn clock_entry(&mut self, run: NameHash) -> &mut (usize, VectorClock) {
        let index = self.runs.len();
        self.runs.entry(run).or_insert_with(|| {
            (index, VectorClock((0..=index).map(|position| u32::from(position == index)).collect()))
        })
    }

    /// Returns a copy of a run's vector clock for another clock to merge. Then increments the run's clock, so
    /// that the copy does not cover the run's later steps.
    fn copy_and_increment_clock(&mut self, run: NameHash) -> VectorClock {
        let (index, clock) = self.clock_entry(run);
        let published = clock.clone();
        clock.0[*index] += 1;
        published
    }

    fn happens_before(&self, done: &ClockedStep<'_>, run: NameHash) -> bool {
        let (_, clock) = &self.runs[&run];
        let (earlier_index, _) = self.runs[&done.step.run];
        clock.tick_at(earlier_index).is_some_and(|tick| tick >= done.tick)
    }

    /// Forgets all clocks and histories if a clock for `run` would exceed [`MAX_RUNS`], and records that as a
    /// flaw of the run that made `step`.
    fn reset_if_full(&mut self, run: NameHash, step: &ProgramStep<'_>, flaws: &mut Flaws) {
        if self.runs.len() >= MAX_RUNS && !self.runs.contains_key(&run) {
            flaws.record(Flaw::TooManyAtOnce, &step.event.run);
            *self = Self::default();
        }
    }

    /// Makes all steps of the run `from` so far happen before the next step of the run `to`.
    fn order_runs(&mut self, from: NameHash, to: NameHash) {
        let has_steps = self.runs.contains_key(&from);
        if has_steps {
            let clock = self.copy_and_increment_clock(from);
            self.join_into(to, &clock);
        }
    }

    /// Merges `other` into a run's clock, so that all steps that `other` covers happen before the run's next
    /// one.
    fn join_into(&mut self, run: NameHash, other: &VectorClock) {
        let (_, clock) = self.clock_entry(run);
        clock.join(other);
    }
}

/// The events of a run from which no certain hazard can be concluded (LOCK-5).
#[derive(Clone, Copy)]
enum UnclearEvents<'a> {
    All,
    /// This event and the earlier ones.
    Until(&'a LineageEvent),
}

impl UnclearEvents<'_> {
    fn includes(self, event: &LineageEvent) -> bool {
        match self {
            Self::All => true,
            Self::Until(last) => event <= last,
        }
    }
}

struct HappensBeforeChecker<'a> {
    runs: &'a Runs,
    since: UnixMillis,
    /// The runs whose lock and access events are missing or ambiguously ordered.
    unclear: BTreeMap<NameHash, UnclearEvents<'a>>,
    clocks: Clocks<'a>,
    held: BTreeMap<NameHash, Vec<ProgramStep<'a>>>,
    /// The nested acquires, indexed by the lock that was held and then by the lock that was acquired.
    nested: BTreeMap<ResourceName<'a>, BTreeMap<ResourceName<'a>, Vec<ClockedStep<'a>>>>,
    found: BTreeMap<(HazardKind, Confidence, ResourceName<'a>), BTreeMap<BTreeSet<NameHash>, Hazard>>,
}

/// Returns the data races and lock-order deadlocks whose last lock or access event is at or after `since`.
pub(crate) fn find_lock_hazards(
    events: &BTreeSet<LineageEvent>,
    runs: &Runs,
    since: UnixMillis,
    flaws: &mut Flaws,
) -> Vec<Hazard> {
    let steps = events.iter().filter_map(|event| {
        let EventContent::Step(operation, name) = &event.content else { return None };
        Some(ProgramStep {
            event,
            run: event.run.key,
            operation: *operation,
            resource: (&event.run.namespace, name),
        })
    });
    let steps: Vec<ProgramStep<'_>> = steps.collect();

    let mut checker = HappensBeforeChecker {
        runs,
        since,
        unclear: find_ambiguous_runs(&steps, flaws),
        clocks: Clocks::default(),
        held: BTreeMap::new(),
        nested: BTreeMap::new(),
        found: BTreeMap::new(),
    };
    // A fork orders a parent's steps before those of a child run that starts, and a join does the reverse when
    // the child ends. Each edge is applied just before the step at which it takes effect.
    let mut edges = forks_and_joins(&steps, runs).into_iter().peekable();
    for (index, step) in steps.iter().enumerate() {
        while let Some(RunEdge { from, to, .. }) = edges.next_if(|edge| edge.before_step <= index) {
            checker.clocks.reset_if_full(to, step, flaws);
            checker.clocks.order_runs(from, to);
        }
        checker.clocks.reset_if_full(step.run, step, flaws);
        checker.process_step(*step);
    }
    checker.found.into_values().flat_map(BTreeMap::into_values).collect()
}

/// A fork or a join: the earlier steps of run `from` happen before the later steps of run `to`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RunEdge {
    /// The index of the first step that follows the edge.
    before_step: usize,
    at: UnixMillis,
    from: NameHash,
    to: NameHash,
}

/// Returns a fork edge from each run's parent at the run's start, and a join edge back at its end (LOCK-1). Each
/// edge has the index of the step before which it applies. Run times have only millisecond precision, so within
/// one millisecond a run's start is ordered as late as possible and its end as early as possible.
fn forks_and_joins(steps: &[ProgramStep<'_>], runs: &Runs) -> BTreeSet<RunEdge> {
    let mut first_and_last_steps: BTreeMap<NameHash, (usize, usize)> = BTreeMap::new();
    for (index, step) in steps.iter().enumerate() {
        let (_first, last) = first_and_last_steps.entry(step.run).or_insert((index, index));
        *last = index;
    }
    let mut edges = BTreeSet::new();
    for (key, (first, last)) in first_and_last_steps {
        let Some(run) = runs.get(&key) else { continue };
        let Some(parent) = run.facts.parent else { continue };
        let start = run.start_time().unwrap_or(steps[first].event.timestamp());
        // The fork precedes the run's first step, and the join follows its last, whatever the timestamps.
        let before_step = steps.partition_point(|step| step.event.timestamp() <= start).min(first);
        edges.insert(RunEdge { before_step, at: start, from: parent, to: key });
        if let Some(end) = run.end_time() {
            let before_step = steps.partition_point(|step| step.event.timestamp() < end).max(last + 1);
            edges.insert(RunEdge { before_step, at: end, from: key, to: parent });
        }
    }
    edges
}

/// Finds the runs whose lock and access events are missing or ambiguously ordered (LOCK-5).
fn find_ambiguous_runs<'a>(
    steps: &[ProgramStep<'a>],
    flaws: &mut Flaws,
) -> BTreeMap<NameHash, UnclearEvents<'a>> {
    let mut unclear = BTreeMap::new();
    // For each lock, the event that acquired it and the re-entrant depth.
    let mut holders: BTreeMap<ResourceName<'_>, (&LineageEvent, usize)> = BTreeMap::new();
    let mut mark = |event: &LineageEvent, affected: UnclearEvents<'a>| {
        flaws.record(Flaw::UnclearSteps, &event.run);
        // Once all of a run's events are affected, they stay so.
        if !matches!(unclear.get(&event.run.key), Some(UnclearEvents::All)) {
            unclear.insert(event.run.key, affected);
        }
    };
    let instant = |step: &ProgramStep<'_>| (step.event.nanos, step.event.sequence, step.run);
    for (index, step) in steps.iter().enumerate() {
        let ties_with_previous = index > 0 && instant(&steps[index - 1]) == instant(step);
        if step.event.exclusion != ExclusionReason::None || ties_with_previous {
            mark(step.event, UnclearEvents::All);
        }
        let holder = holders.get_mut(&step.resource).filter(|(_, depth)| *depth > 0);
        match (step.operation, holder) {
            (StepOperation::Acquire, Some((by, depth))) if by.run.key == step.run => *depth += 1,
            (StepOperation::Release, Some((by, depth))) if by.run.key == step.run => *depth -= 1,
            (StepOperation::Acquire, holder) => {
                if let Some((by, _)) = holder {
                    // Another run still holds the lock, so its release is missing.
                    mark(by, UnclearEvents::All);
                }
                holders.insert(step.resource, (step.event, 1));
            }
            // The run does not hold the lock, so its acquire is missing.
            (StepOperation::Release, _) => mark(step.event, UnclearEvents::Until(step.event)),
            (StepOperation::Read | StepOperation::Write, _) => {}
        }
    }
    unclear
}

impl<'a> HappensBeforeChecker<'a> {
    /// Updates the held locks and the vector clocks for one step, and records the hazards that it completes.
    fn process_step(&mut self, step: ProgramStep<'a>) {
        let (own_component, clock) = self.clocks.clock_entry(step.run);
        let held = self.held.entry(step.run).or_default();
        // This has the locks that the run held before the step.
        let clocked = ClockedStep { step, held: held.clone(), tick: clock.0[*own_component] };
        // A lock can be re-entrant, so this finds the run's latest acquire of it.
        let held_position = held.iter().rposition(|lock| lock.resource == step.resource);
        match step.operation {
            StepOperation::Acquire => {
                if held.len() < MAX_HELD_LOCKS {
                    held.push(step);
                }
                // LOCK-1: the lock's last release happens before this acquire.
                let released = self.clocks.locks.get(&step.resource).cloned().unwrap_or_default();
                self.clocks.join_into(step.run, &released);
                // Only a new lock that is taken while holding another can be part of a cycle.
                if held_position.is_none() && !clocked.held.is_empty() {
                    self.record_nested_acquire(&clocked);
                }
            }
            StepOperation::Release => {
                if let Some(held_position) = held_position {
                    held.remove(held_position);
                }
                // The lock's next holder inherits this clock. The run's later steps are not ordered by it.
                let clock = self.clocks.copy_and_increment_clock(step.run);
                self.clocks.locks.entry(step.resource).or_default().join(&clock);
            }
            StepOperation::Read | StepOperation::Write => self.check_access(clocked),
        }
    }

    /// Checks a read or write for unprotected and non-atomic access (LOCK-2, LOCK-3), and stores it in its
    /// resource's history.
    fn check_access(&mut self, clocked: ClockedStep<'a>) {
        let ProgramStep { run, resource, operation, .. } = clocked.step;
        let mut history = self.clocks.histories.remove(&resource).unwrap_or_default();
        let writes = operation == StepOperation::Write;
        // This access replaces the run's own earlier read, with which it cannot race.
        let own_read = history.reads.remove(&run);
        if writes && let Some(read) = &own_read {
            self.check_atomicity(read, &history, &clocked);
        }
        if let Some(earlier) = self.find_unprotected_access(&history, &clocked) {
            self.record_hazard(HazardKind::UnprotectedAccess, &[earlier, &clocked]);
        }
        if writes {
            history.write = Some(clocked);
        } else {
            history.reads.insert(run, clocked);
        }
        self.clocks.histories.insert(resource, history);
    }

    /// Records a hazard if another run wrote between one run's `read` and its `write` (LOCK-3).
    fn check_atomicity(
        &mut self,
        read: &ClockedStep<'a>,
        history: &AccessHistory<'a>,
        write: &ClockedStep<'a>,
    ) {
        let Some(other_write) = &history.write else { return };
        let is_between = read.step.event < other_write.step.event;
        if is_between && !self.is_ordered_by_lifetime(&other_write.step, &write.step) {
            self.record_hazard(HazardKind::NonAtomicAccess, &[read, other_write, write]);
        }
    }

    /// Returns an earlier access that conflicts with `access`, and neither happens before it nor shares a lock
    /// with it (LOCK-2). A read conflicts only with a write, but a write also conflicts with reads.
    fn find_unprotected_access<'h>(
        &self,
        history: &'h AccessHistory<'a>,
        access: &ClockedStep<'a>,
    ) -> Option<&'h ClockedStep<'a>> {
        let is_unprotected = |earlier: &&ClockedStep<'a>| {
            !self.clocks.happens_before(earlier, access.step.run)
                && !earlier.shares_a_lock(access)
                && !self.is_ordered_by_lifetime(&earlier.step, &access.step)
        };
        if access.step.operation == StepOperation::Write {
            history.write.iter().chain(history.reads.values()).find(is_unprotected)
        } else {
            history.write.iter().find(is_unprotected)
        }
    }

    /// Returns whether `earlier` is known to happen before `later` just from the start and end times of their
    /// runs, without considering locks (LOCK-1).
    fn is_ordered_by_lifetime(&self, earlier: &ProgramStep<'_>, later: &ProgramStep<'_>) -> bool {
        let earlier_run = self.runs.get(&earlier.run);
        let later_run = self.runs.get(&later.run);
        let later_start = later_run.and_then(LineageRun::first_observed_at);
        // The earlier step's run started the later one as a child, after that step.
        let was_forked_afterwards = later_run.is_some_and(|run| run.facts.parent == Some(earlier.run))
            && later_start.is_some_and(|start| start >= earlier.event.timestamp());
        if was_forked_afterwards {
            return true;
        }
        let Some(earlier_run) = earlier_run else { return false };
        let Some(end) = earlier_run.end_time() else { return false };
        let ended_before_start =
            later_start.is_some_and(|start| end <= start && start <= later.event.timestamp());
        // The earlier run is a child of the later one, and had ended by the later step.
        let was_joined = earlier_run.facts.parent == Some(later.run) && end <= later.event.timestamp();
        ended_before_start || was_joined
    }

    /// Records a nested acquire and checks it for a lock order cycle (LOCK-4).
    fn record_nested_acquire(&mut self, acquire: &ClockedStep<'a>) {
        // A nested acquire takes a lock while its run already holds another.
        let mut path = vec![acquire];
        let mut budget = MAX_SEARCHED_LOCK_PAIRS;
        // Cycles that were completed before `since` have already been reported.
        if acquire.step.event.timestamp() >= self.since && self.find_cycle(&mut path, &mut budget) {
            let cycle: Vec<ClockedStep<'a>> = path.into_iter().rev().cloned().collect();
            self.record_hazard(HazardKind::LockOrder, &cycle.iter().collect::<Vec<_>>());
        }
        // Remember the most recent distinct runs that took this lock while holding each of the others.
        for lock in &acquire.held {
            let takers =
                self.nested.entry(lock.resource).or_default().entry(acquire.step.resource).or_default();
            takers.retain(|taker| taker.step.run != acquire.step.run);
            takers.insert(0, acquire.clone());
            takers.truncate(MAX_RUNS_PER_LOCK_PAIR);
        }
    }

    /// Searches for a lock-order cycle by extending `path`, a chain of nested lock acquisitions, until its
    /// last run acquires a lock that its first run holds. Returns whether it found a cycle, which is then left in
    /// `path`. `budget` is the number of acquisitions that may still be examined.
    fn find_cycle<'s>(&'s self, path: &mut Vec<&'s ClockedStep<'a>>, budget: &mut usize) -> bool {
        let wanted = path[path.len() - 1].step.resource;
        if path[0].held.iter().any(|lock| lock.resource == wanted) {
            return true;
        }
        // Follow each acquire by a run that held the wanted lock at that time.
        let Some(acquires_by_lock) = self.nested.get(&wanted) else { return false };
        for next in acquires_by_lock.values().flatten() {
            if *budget == 0 || path.len() == MAX_CYCLE_LENGTH {
                break;
            }
            *budget -= 1;
            if path.iter().all(|member| self.can_block_each_other(member, next)) {
                path.push(next);
                if self.find_cycle(path, budget) {
                    return true;
                }
                path.pop();
            }
        }
        false
    }

    /// Returns whether two acquires belong to different runs that can reach them at the same time.
    fn can_block_each_other(&self, one: &ClockedStep<'a>, other: &ClockedStep<'a>) -> bool {
        if one.step.run == other.step.run || one.shares_a_lock(other) {
            return false;
        }
        !self.is_ordered_by_lifetime(&other.step, &one.step)
            && !self.is_ordered_by_lifetime(&one.step, &other.step)
    }

    /// Records a hazard, unless it precedes `since` or is already recorded for the same runs. `trace` lists
    /// the lock and access events that show it, ending with the event that is being processed.
    fn record_hazard(&mut self, kind: HazardKind, trace: &[&ClockedStep<'a>]) {
        if trace.last().is_none_or(|last| last.step.event.timestamp() < self.since) {
            return;
        }
        // A cycle involves several locks. Naming it after the least one makes the name independent of where
        // it starts.
        let Some(resource) = trace.iter().map(|clocked| clocked.step.resource).min() else { return };
        // LOCK-5: a hazard is only possible if one of its runs has missing or ambiguously ordered steps.
        let is_unclear = |step: ProgramStep<'_>| {
            self.unclear.get(&step.run).is_some_and(|events| events.includes(step.event))
        };
        let unclear = trace.iter().find(|clocked| is_unclear(clocked.step));
        let confidence = if unclear.is_some() { Confidence::Possible } else { Confidence::Observed };
        let runs: BTreeSet<NameHash> = trace.iter().map(|clocked| clocked.step.run).collect();
        let found = self.found.entry((kind, confidence, resource)).or_default();
        if found.len() == MAX_REPORTED_HAZARDS || found.contains_key(&runs) {
            return;
        }

        let (namespace, name) = resource;
        let dataset = Dataset { namespace: namespace.to_owned(), name: name.to_owned() };
        let mut hazard = Hazard::new(kind, confidence, dataset, remedy_for(kind));
        add_trace_to_timeline(&mut hazard, trace);
        if let Some(clocked) = unclear {
            hazard.add_run_note(
                &clocked.step.event.run,
                "has lock, read or write events that are missing, or whose order is unknown",
            );
        }
        found.insert(runs, hazard);
    }
}

/// Adds the steps of `trace`, and those that acquired the locks held at each, to a hazard's timeline.
fn add_trace_to_timeline(hazard: &mut Hazard, trace: &[&ClockedStep<'_>]) {
    let steps = trace.iter().flat_map(|clocked| clocked.held.iter().chain([&clocked.step]));
    // The map sorts the events and removes duplicates.
    for (event, step) in steps.map(|step| (step.event, step)).collect::<BTreeMap<_, _>>() {
        let verb = match step.operation {
            StepOperation::Acquire => "acquires",
            StepOperation::Read => "reads",
            StepOperation::Write => "writes",
            StepOperation::Release => "releases",
        };
        let (_, name) = step.resource;
        hazard.add_timeline_entry(event.timestamp(), &event.run, format!("{verb} {name}"));
    }
}

fn remedy_for(kind: HazardKind) -> &'static str {
    if kind == HazardKind::LockOrder {
        "take these locks in the same order everywhere"
    } else {
        "protect every access with the same lock, and keep holding it between a read and the write \
         that depends on that read"
    }
}
