//! Remembers what a single moment does not show: how long each fault has lasted, and when the loop last made progress.
//!
//! It outlives epochs, but not the process. Invariant: durations are measured on the monotonic clock, so a step of the
//! wall clock neither causes nor delays a page.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Fault, Problem, ProblemKey, ProblemKind, SETTLING_TIME, Subject,
    bursts::PossibleBursts,
    inputs::{Durations, InputActivity},
    limits::stranded_targets,
    list_problems,
    pages::PolicyPages,
    patterns::{
        MissingTargets, excuse_leaving_members, find_missing_targets, missing_target_faults, pattern_faults,
    },
    policies::{PolicyState, Review},
    progress_limit,
    proposals::overdue_rollbacks,
};
use crate::{
    DecisionRecorder, LocalFacts,
    chain::{Judgement, Verdict},
    text::format_date,
};
use quorate_cycle::Cycle;
use quorate_documents::{genesis::Parameters, pattern::split_halt_name};
use quorate_knowledge::{fold::ReplicatedState, log::change::FoldChange, windows::snapshot::Finality};
use quorate_monitor::{Catalog, UnselectedSeries};
use quorate_plan::HoldReason;
use quorate_types::{Millis, SourceId, UnixMillis};

/// How far the agreed time may be ahead of this replica's clock. The loop pauses for that long.
const MAX_TIME_AHEAD: Millis = Millis::from_secs(30);

/// One moment on both of a replica's clocks.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    pub wall: UnixMillis,
    /// The time on the monotonic clock, from any fixed start.
    pub elapsed: Millis,
}

/// The state from which one replica lists its problems.
#[derive(Debug)]
pub struct ProblemWatch {
    page_after: Millis,
    started: Millis,
    first_review: Option<Millis>,
    /// When each fault was first seen, and since when it has been one that may page.
    first_seen: BTreeMap<ProblemKey, (UnixMillis, Millis)>,
    last_window: Moment,
    last_head: Moment,
    inputs: InputActivity,
    /// The sources that the policies named at their last review.
    named_sources: Vec<SourceId>,
    policies: BTreeMap<String, Box<PolicyState>>,
    missing_targets: MissingTargets,
    policy_pages: PolicyPages,
    bursts: PossibleBursts,
    blind_before_restart: BTreeSet<String>,
}

impl ProblemWatch {
    /// `steady_sources` are the [`InputActivity::steady_sources`] of this replica's previous process.
    #[must_use]
    pub fn new(page_after: Millis, steady_sources: Vec<SourceId>, now: Moment) -> Self {
        Self {
            page_after,
            started: now.elapsed,
            first_review: None,
            first_seen: BTreeMap::new(),
            last_window: now,
            last_head: now,
            inputs: InputActivity::new(steady_sources, now),
            named_sources: Vec::new(),
            policies: BTreeMap::new(),
            missing_targets: MissingTargets::new(),
            policy_pages: PolicyPages::default(),
            bursts: PossibleBursts::default(),
            blind_before_restart: BTreeSet::new(),
        }
    }

    #[must_use]
    pub const fn inputs(&self) -> &InputActivity {
        &self.inputs
    }

    /// Returns the policies whose pages last only because their data is lost. The replicated state does not show these.
    pub fn unconfirmed_pages(&self) -> impl Iterator<Item = &str> {
        self.policy_pages.unconfirmed()
    }

    /// Returns the policies that have been blind for long enough to page.
    pub fn blind_pages(&self) -> impl Iterator<Item = &str> {
        let faults = self.policies.values().filter_map(|state| state.fault.as_ref());
        let blind = faults
            .filter(|fault| fault.problem.kind == ProblemKind::PolicyBlind && fault.pages(self.page_after));
        blind
            .map(|fault| fault.problem.subject.name())
            .chain(self.blind_before_restart.iter().map(String::as_str))
    }

    /// Continues the [`Self::unconfirmed_pages`] and [`Self::blind_pages`] of this replica's previous process.
    pub fn restore_pages<'a>(
        &mut self,
        unconfirmed: impl Iterator<Item = &'a str>,
        blind: impl Iterator<Item = &'a str>,
    ) {
        self.policy_pages.restore(unconfirmed);
        self.blind_before_restart = blind.map(str::to_owned).collect();
    }

    /// Records how many points of each source this replica has accepted.
    pub fn record_sources<'a>(
        &mut self,
        accepted: impl Iterator<Item = (&'a SourceId, u64)>,
        catalog: &Catalog,
        parameters: &Parameters,
        now: Moment,
    ) {
        let durations = Durations {
            observed: time_between(self.started, now.elapsed),
            longest_pause: parameters.longest_hold,
            steady_after: self.page_after,
        };
        self.inputs.record_sources(accepted, |source| catalog.is_periodic(source), now, durations);
    }

    /// Records a change of the replicated state. Returns whether it calls for [`Self::review_policies`].
    pub fn record_change(&mut self, change: &FoldChange, now: Moment) -> bool {
        // A window without a quorum of reports leads to no plan, so it is no progress.
        if matches!(change, FoldChange::WindowClosed(closed) if closed.finality == Finality::Confirmed) {
            self.last_window = now;
        } else if matches!(change, FoldChange::PoliciesChanged(change) if change.is_signed()) {
            // New limits may allow what earlier ones did not.
            self.policies.values_mut().for_each(|state| state.outlasts_attempts = false);
        }
        matches!(change, FoldChange::WindowClosed(_) | FoldChange::OperatorRequestLogged { .. })
    }

    pub const fn record_head(&mut self, now: Moment) {
        self.last_head = now;
    }

    /// Judges every policy.
    pub fn review_policies(
        &mut self,
        recorder: &DecisionRecorder,
        cycle: &Cycle,
        local: LocalFacts<'_>,
        now: Moment,
    ) {
        let state = cycle.state();
        self.named_sources = state.genesis().named_sources().into_iter().cloned().collect();
        self.inputs.record_jobs(recorder.jobs_of_models_without_a_counter());
        let local = LocalFacts { inputs: Some(&self.inputs), ..local };
        let mut before = std::mem::take(&mut self.policies);
        // A new process needs two exports to read a total, and a minute to detect a dead agent.
        let follows_restart = time_between(*self.first_review.get_or_insert(now.elapsed), now.elapsed)
            < state.genesis().parameters.longest_hold.times(2).plus(SETTLING_TIME);
        let review = Review {
            now: now.elapsed,
            agreed: state.now().unwrap_or_default(),
            follows_restart,
            blind_before_restart: &self.blind_before_restart,
            page_after: self.page_after,
            parameters: &state.genesis().parameters,
        };
        let mut undecided = BTreeSet::new();
        for (index, policy) in state.genesis().policies.iter().enumerate() {
            let known = before.remove(&policy.name);
            let clear = || {
                known
                    .as_deref()
                    .is_some_and(PolicyState::has_incident)
                    .then(|| Judgement::new(Verdict::Clear, None))
            };
            let judgement = recorder.judge(cycle, index, local).or_else(clear);
            let verdict = judgement.as_ref().map_or(Verdict::Clear, |judgement| judgement.verdict);
            // A new process cannot tell yet whether a source is silent.
            let may_lack_data = verdict.lacks_data()
                || !self.inputs.is_complete() && self.policy_pages.is_unconfirmed(&policy.name);
            if policy.action.is_none()
                && (matches!(verdict, Verdict::Pending | Verdict::NotEvaluated)
                    || may_lack_data && !recorder.would_ignore_symptom(cycle, index))
            {
                undecided.insert(policy.name.as_str());
            }
            let Some(judgement) = judgement else { continue };
            let mut known = known.unwrap_or_default();
            known.update(judgement, &policy.name, review);
            self.policies.insert(policy.name.clone(), known);
        }
        if let Some(pages) = recorder.requested_pages(cycle) {
            self.policy_pages.update(pages, undecided, state);
        }
        self.bursts.update(recorder, cycle, local.catalog, review);
        self.blind_before_restart.retain(|name| {
            follows_restart && (!self.inputs.is_complete() || self.policies.contains_key(name))
        });
        let with_gaps = self.policies.iter().filter(|(_, state)| state.blames_gaps);
        self.inputs.record_repeated_gaps(with_gaps.map(|(name, _)| name.clone()).collect());
    }

    /// Looks for series that a template would read if they had a target. `unselected` are those that no policy reads.
    pub fn review_series(&mut self, unselected: &[UnselectedSeries], state: &ReplicatedState, now: Moment) {
        self.missing_targets = find_missing_targets(unselected, state, now.wall);
    }

    /// Lists the problems. `faults` are those that the replica's components show at this moment.
    pub fn assess(&mut self, mut faults: Vec<Fault>, state: &ReplicatedState, now: Moment) -> Vec<Problem> {
        let has_wrong_clock = faults.iter().any(|fault| fault.problem.kind == ProblemKind::WrongClock);
        let own_causes = [ProblemKind::WrongClock, ProblemKind::NotSigning];
        let own_causes = Vec::from_iter(
            faults
                .iter()
                .map(|fault| &fault.problem)
                .filter(|own| own_causes.contains(&own.kind))
                .map(Problem::key),
        );
        // The first fault with a key has the start time.
        faults.splice(..0, self.stall(state, now).map(|stall| stall.caused_by(own_causes)));
        if let Some(agreed) =
            state.now().filter(|agreed| agreed.since(now.wall) > MAX_TIME_AHEAD && !has_wrong_clock)
        {
            let cause = format!("it never goes back, so the loop resumes at {}", format_date(agreed));
            faults.push(Fault::new(ProblemKind::TimeAhead, Subject::Cluster, cause));
        }
        // Windows have only the series that are selected, and a counter without events may have none.
        if self.inputs.has_sending_source() {
            faults.retain(|fault| fault.problem.kind != ProblemKind::NoTelemetry);
        }
        faults.extend(state.halted_templates().iter().map(|(name, halt)| {
            let why = HoldReason::Halted { since: halt.since, targets: halt.targets.clone() };
            let cause = "its plans did not help or were undone";
            let mut fault = Fault::new(
                ProblemKind::PolicyHalted,
                Subject::Policy(split_halt_name(name).0.to_owned()),
                cause,
            );
            fault.is_settled = state.now().is_some_and(|now| now.since(halt.since) >= SETTLING_TIME);
            fault.since(Some(halt.since)).details([why.to_string()])
        }));
        faults.extend(self.named_sources.iter().filter_map(|source| {
            let since = self.inputs.silent_since(source)?;
            Some(
                Fault::new(ProblemKind::SourceSilent, Subject::Source(source.to_string()), "")
                    .since(Some(since)),
            )
        }));
        faults.extend(self.bursts.faults(now.elapsed).cloned());
        faults.extend(self.policies.values().filter_map(|policy| policy.fault.clone()));
        faults.extend(self.policy_pages.faults(state.genesis()).cloned());
        faults.extend(pattern_faults(state).into_iter().chain(missing_target_faults(&self.missing_targets)));
        faults.extend(overdue_rollbacks(state).chain(stranded_targets(state)));
        excuse_leaving_members(&mut faults, state);
        let before = std::mem::take(&mut self.first_seen);
        for fault in &mut faults {
            let key = fault.problem.key();
            let (first, pageable) = before.get(&key).copied().unwrap_or((now.wall, now.elapsed));
            let pageable = if fault.may_page { pageable } else { now.elapsed };
            fault.observed_for = time_between(pageable, now.elapsed);
            fault.problem.since_ms.get_or_insert(first);
            self.first_seen.insert(key, (first, pageable));
        }
        faults.retain(|fault| fault.observed_for >= fault.shown_after.min(self.page_after));
        list_problems(faults, self.page_after)
    }

    fn stall(&self, state: &ReplicatedState, now: Moment) -> Option<Fault> {
        let parameters = &state.genesis().parameters;
        let limit = progress_limit(parameters);
        let needs_heads = state.genesis().present_targets().next().is_some();
        let (last, cause) = if time_between(self.last_window.elapsed, now.elapsed) > limit {
            (self.last_window, "no window closes with a quorum of reports")
        } else if needs_heads
            && time_between(self.last_head.elapsed, now.elapsed) > limit.plus(parameters.stale_after)
        {
            (self.last_head, "no head is certified, so agents apply nothing")
        } else {
            return None;
        };
        Some(Fault::new(ProblemKind::Stalled, Subject::Cluster, cause).since(Some(last.wall)))
    }
}

pub(super) const fn time_between(earlier: Millis, later: Millis) -> Millis {
    Millis::new(later.as_millis().saturating_sub(earlier.as_millis()))
}
