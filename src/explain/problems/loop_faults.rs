//! The faults of the control loop as a whole, and those that the replicated state shows by itself.
//!
//! Invariant: each is a fact of one moment. How long it must last to page is decided elsewhere.

use super::{
    Fault, InputActivity, Moment, ProblemKind, Subject, limits::stranded_targets, patterns::pattern_faults,
    progress_limit, watch::time_between,
};
use crate::text::format_date;
use quorate_documents::pattern::split_halt_name;
use quorate_knowledge::fold::ReplicatedState;
use quorate_plan::HoldReason;
use quorate_types::Millis;

/// How far the agreed time may be ahead of this replica's clock. The loop pauses for that long.
const MAX_TIME_AHEAD: Millis = Millis::from_secs(30);

/// When the loop last made progress, or else when the process started.
#[derive(Debug)]
pub(super) struct Progress {
    pub(super) last_window: Moment,
    pub(super) last_head: Moment,
}

impl Progress {
    pub(super) const fn new(now: Moment) -> Self {
        Self { last_window: now, last_head: now }
    }

    /// Adds the faults of the loop and of its sources to those of the replica's components.
    pub(super) fn add_faults(
        &self,
        mut faults: Vec<Fault>,
        inputs: &InputActivity,
        state: &ReplicatedState,
        now: Moment,
    ) -> Vec<Fault> {
        let has_wrong_clock = faults.iter().any(|fault| fault.problem.kind == ProblemKind::WrongClock);
        // A wrong clock, or a replica that signs nothing, explains a stall.
        let keys = faults.iter().map(|fault| fault.problem.key());
        let stall_causes =
            keys.filter(|key| matches!(key.kind, ProblemKind::WrongClock | ProblemKind::NotSigning));
        let stall = self.stall(state, now).map(|stall| stall.caused_by(stall_causes));
        // The stall goes first: only the first fault with a key keeps its start time when they are merged.
        if let Some(stall) = stall {
            faults.insert(0, stall);
        }
        // If this replica's own clock is wrong, the difference does not show that the agreed time is.
        if !has_wrong_clock
            && let Some(agreed) = state.now()
            && agreed.since(now.wall) > MAX_TIME_AHEAD
        {
            let cause = format!("it never goes back, so the loop resumes at {}", format_date(agreed));
            faults.push(Fault::new(ProblemKind::TimeAhead, Subject::Cluster, cause));
        }
        // Empty windows are no fault while a source sends: its series may be unselected, or idle counters.
        if inputs.has_sending_source() {
            faults.retain(|fault| fault.problem.kind != ProblemKind::NoTelemetry);
        }
        faults.extend(inputs.silent_named_sources().map(|(source, since)| {
            Fault::new(ProblemKind::SourceSilent, Subject::Source(source.to_string()), "").since(Some(since))
        }));
        faults
    }

    /// Returns a fault if no window has closed with a quorum, or no head has been certified, for too long.
    fn stall(&self, state: &ReplicatedState, now: Moment) -> Option<Fault> {
        let parameters = &state.genesis().parameters;
        let limit = progress_limit(parameters);
        // A cluster without targets signs no heads.
        let needs_heads = state.genesis().present_targets().next().is_some();
        let (last, cause) = if time_between(self.last_window.elapsed, now.elapsed) > limit {
            (self.last_window, "too few replicas report their telemetry")
        } else if needs_heads
            && time_between(self.last_head.elapsed, now.elapsed) > limit.plus(parameters.stale_after)
        {
            (self.last_head, "the replicas sign nothing, so agents apply nothing")
        } else {
            return None;
        };
        Some(Fault::new(ProblemKind::Stalled, Subject::Cluster, cause).since(Some(last.wall)))
    }
}

/// Iterates over the faults that the replicated state shows by itself: halted templates, pauses of unknown
/// origin, faults of patterns, and targets outside their limits.
pub(super) fn state_faults(state: &ReplicatedState) -> impl Iterator<Item = Fault> {
    let halts = state.halted_templates().iter().map(|(name, halt)| {
        let why = HoldReason::Halted { since: halt.since, targets: halt.targets.clone() };
        let (template, _) = split_halt_name(name);
        let subject = Subject::Policy(template.to_owned());
        Fault::new(ProblemKind::PolicyHalted, subject, "its plans did not help or were undone")
            .since(Some(halt.since))
            .details([why.to_string()])
    });
    let untracked = state
        .genesis()
        .present_targets()
        .filter(|(index, _)| state.has_pause_of_unknown_origin(*index) && !state.is_taken_over(*index));
    let untracked = untracked.map(|(_, target)| {
        let cause = "it was found paused after a failed request, a recovery or a removal";
        Fault::new(ProblemKind::UntrackedPause, Subject::Target(target.id.to_string()), cause)
            .about_a_pause(true)
    });
    halts.chain(untracked).chain(pattern_faults(state)).chain(stranded_targets(state))
}
