//! Remembers what a single moment does not show: how long each fault has lasted, and when the loop last made progress.
//!
//! It outlives epochs, but not the process. Invariant: durations are measured on the monotonic clock, so a step of the
//! wall clock neither causes nor delays a page.

use std::collections::BTreeMap;

use super::{
    Fault, Problem, ProblemKey, ProblemKind, Subject,
    inputs::{Durations, InputActivity},
    list_problems, progress_limit,
};
use crate::{
    DecisionRecorder, LocalFacts,
    chain::{Judgement, Verdict},
    text::format_date,
};
use quorate_cycle::Cycle;
use quorate_documents::{genesis::Parameters, policy::Policy};
use quorate_knowledge::{fold::ReplicatedState, log::change::FoldChange, windows::snapshot::Finality};
use quorate_monitor::Catalog;
use quorate_plan::HoldReason;
use quorate_types::{Millis, SourceId, UnixMillis};

/// The number of windows for which a policy must lack data before that is listed. A restart causes up to two.
const MIN_WINDOWS_WITHOUT_DATA: u64 = 3;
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
    /// When each fault was first seen, and since when it has been one that may page.
    first_seen: BTreeMap<ProblemKey, (UnixMillis, Millis)>,
    last_window: Moment,
    last_head: Moment,
    inputs: InputActivity,
    /// The sources that the policies named at their last review.
    named_sources: Vec<SourceId>,
    policies: BTreeMap<String, PolicyState>,
}

/// What is remembered of a policy that has a symptom or lacks data.
#[derive(Debug, Default)]
struct PolicyState {
    fault: Option<Fault>,
    /// Whether the fault lasts while the loop tries again.
    outlasts_attempts: bool,
    without_data_since: Option<Millis>,
    /// Since when the policy would have acted, and has lacked data that it once had.
    blind_since: Option<Millis>,
    /// Since when the policy has derived plans, none of which was logged.
    uncertified_since: Option<Millis>,
}

impl ProblemWatch {
    #[must_use]
    pub fn new(page_after: Millis, now: Moment) -> Self {
        Self {
            page_after,
            started: now.elapsed,
            first_seen: BTreeMap::new(),
            last_window: now,
            last_head: now,
            inputs: InputActivity::default(),
            named_sources: Vec::new(),
            policies: BTreeMap::new(),
        }
    }

    #[must_use]
    pub const fn inputs(&self) -> &InputActivity {
        &self.inputs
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
        } else if let FoldChange::PoliciesChanged(_) = change {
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
        for (index, policy) in state.genesis().policies.iter().enumerate() {
            let Some(judgement) = recorder.judge(cycle, index, local) else { continue };
            let mut known = before.remove(&policy.name).unwrap_or_default();
            known.update(judgement, policy, state, (now.elapsed, self.page_after));
            self.policies.insert(policy.name.clone(), known);
        }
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
            Fault::new(
                ProblemKind::PolicyHalted,
                Subject::Policy(name.clone()),
                "its plans did not help or were undone",
            )
            .since(Some(halt.since))
            .details([why.to_string()])
        }));
        faults.extend(self.named_sources.iter().filter_map(|source| {
            let since = self.inputs.silent_since(source)?;
            Some(
                Fault::new(ProblemKind::SourceSilent, Subject::Source(source.to_string()), "")
                    .since(Some(since)),
            )
        }));
        faults.extend(self.policies.values().filter_map(|policy| policy.fault.clone()));
        let before = std::mem::take(&mut self.first_seen);
        for fault in &mut faults {
            let key = fault.problem.key();
            let (first, pageable) = before.get(&key).copied().unwrap_or((now.wall, now.elapsed));
            let pageable = if fault.may_page { pageable } else { now.elapsed };
            fault.observed_for = time_between(pageable, now.elapsed);
            fault.problem.since_ms.get_or_insert(first);
            self.first_seen.insert(key, (first, pageable));
        }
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

impl PolicyState {
    fn is(&self, kind: ProblemKind) -> bool {
        self.fault.as_ref().is_some_and(|fault| fault.problem.kind == kind)
    }

    fn update(
        &mut self,
        judgement: Judgement,
        policy: &Policy,
        state: &ReplicatedState,
        times: (Millis, Millis),
    ) {
        let (now, page_after) = times;
        let parameters = &state.genesis().parameters;
        let verdict = judgement.verdict;
        let lasted = |since: &mut Option<Millis>, applies: bool| {
            *since = applies.then(|| since.unwrap_or(now));
            time_between(since.unwrap_or(now), now)
        };
        if verdict == Verdict::NotEvaluated {
            return;
        }
        let without_data = lasted(&mut self.without_data_since, verdict.lacks_data());
        let blind = lasted(&mut self.blind_since, verdict == Verdict::Blind { would_act: true });
        let uncertified = lasted(&mut self.uncertified_since, verdict == Verdict::Uncertified);
        let was_unanswered = self.is(ProblemKind::Unanswered);
        let usual_gap = if judgement.has_rare_samples {
            page_after
        } else {
            parameters.window.times(MIN_WINDOWS_WITHOUT_DATA)
        };
        let kind = match verdict {
            // Lost data is no recovery, so the symptom stays listed until the loss itself pages.
            Verdict::Blind { would_act: true } if was_unanswered && blind < page_after => return,
            Verdict::Blind { .. } | Verdict::NoData if without_data < usual_gap.min(page_after) => None,
            Verdict::Unchanged if was_unanswered || self.is(ProblemKind::Held) => return,
            Verdict::Blind { .. } => Some(ProblemKind::PolicyBlind),
            Verdict::NoData => Some(ProblemKind::NoData),
            Verdict::Uncertified if uncertified > progress_limit(parameters) => Some(ProblemKind::Unanswered),
            Verdict::InProgress | Verdict::Uncertified if self.outlasts_attempts => return,
            Verdict::InProgress | Verdict::Uncertified | Verdict::Unchanged | Verdict::NotEvaluated => None,
            Verdict::Unanswered | Verdict::Exhausted => Some(ProblemKind::Unanswered),
            Verdict::Held => Some(ProblemKind::Held),
        };
        self.outlasts_attempts = verdict == Verdict::Exhausted;
        self.fault = kind.map(|kind| {
            let mut fault = policy_fault(kind, judgement, policy);
            fault.lasted = match fault.problem.since_ms {
                Some(since) if !verdict.lacks_data() => state.now().unwrap_or_default().since(since),
                Some(_) | None => blind,
            };
            fault.is_settled = verdict.lacks_data();
            fault
        });
    }
}

fn policy_fault(kind: ProblemKind, judgement: Judgement, policy: &Policy) -> Fault {
    let Judgement { verdict, since, obstacle, causes, consequences, .. } = judgement;
    let mut fault = Fault::new(kind, Subject::Policy(policy.name.clone()), "")
        .since(since)
        .paging_only_if(verdict != Verdict::Blind { would_act: false })
        .caused_by(causes);
    fault.consequences = consequences;
    if let Some(obstacle) = obstacle {
        fault.problem.cause = obstacle.summary;
        fault.problem.details.push(crate::text::escape_line(&obstacle.step.detail).into_owned());
        if let Some(next) = obstacle.next {
            fault.problem.next = format!("{next}; see {}", fault.problem.next);
        }
    }
    fault
}

pub(super) const fn time_between(earlier: Millis, later: Millis) -> Millis {
    Millis::new(later.as_millis().saturating_sub(earlier.as_millis()))
}
