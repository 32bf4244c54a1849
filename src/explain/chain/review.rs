//! Gives the list of problems one view of a policy, from the same links that `why` shows.
//!
//! Invariant: it remembers nothing.

use super::{ChainWalk, Evidence, Judgement, LocalFacts, Verdict};
use crate::{
    evaluation::Evaluation,
    problems::{Fault, ProblemKind, SourceState, Subject},
    text::{describe_condition, escape_line},
};
use quorate_cycle::Cycle;
use quorate_documents::{
    policy::{ActionKind, Condition},
    reading::IndicatorReading,
};
use quorate_knowledge::proposal::Proposal;
use quorate_paging::Ending;
use quorate_types::UnixMillis;

/// One policy in the newest confirmed window.
pub(crate) struct PolicyReview<'a> {
    walk: ChainWalk<'a>,
    pub(crate) evidence: Evidence,
    pub(crate) judgement: Option<Judgement>,
}

/// Who has paused the target of a policy that pauses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pause {
    None,
    ByPolicy,
    /// A person has paused it, or has stopped it after the policy did.
    ByPerson {
        has_taken_over: bool,
    },
}

impl<'a> PolicyReview<'a> {
    pub(crate) fn new(
        cycle: &'a Cycle,
        evaluation: &'a Evaluation,
        index: usize,
        local: LocalFacts<'a>,
    ) -> Self {
        let walk = ChainWalk::new(cycle, evaluation, index, local);
        Self { evidence: walk.evidence(), judgement: walk.judge(), walk }
    }

    /// Changes healthy evidence to `Unknown` if the reading of this policy, or of one that it refers to,
    /// leaves out a process that Prometheus cannot scrape. That process may be the one with the symptom.
    pub(crate) fn distrust_health_if_scrapes_fail(&mut self) {
        let seems_healthy = matches!(self.evidence, Evidence::Clear | Evidence::Idle { .. });
        let walk = &self.walk;
        let genesis = walk.cycle.state().genesis();
        // This list includes the policy itself.
        let policies = quorate_plan::referenced_policies(walk.policy, genesis);
        let mut indexes = policies.into_iter().filter_map(|policy| genesis.policy_index(&policy.name));
        if seems_healthy && indexes.any(|index| walk.of_policy(index).omits_failed_scrape()) {
            self.evidence = Evidence::Unknown;
        }
    }

    /// Returns whether the condition is an expression that is true in this window.
    pub(crate) const fn is_true_expression(&self) -> bool {
        matches!(self.walk.policy.condition, Condition::Expression { .. })
            && matches!(self.evidence, Evidence::Found { .. } | Evidence::Pending { .. })
    }

    pub(crate) fn verdict(&self) -> Option<Verdict> {
        self.judgement.as_ref().map(|judgement| judgement.verdict)
    }

    pub(crate) const fn has_action(&self) -> bool {
        self.walk.policy.action.is_some()
    }

    /// Returns whether the policy pages as soon as it has its symptom.
    pub(crate) fn would_page(&self) -> bool {
        self.walk.would_page()
            && !matches!(self.walk.policy.condition, Condition::Capacity(_) | Condition::Goal(_))
    }

    /// Returns whether a symptom would lead to a plan or a page.
    pub(crate) fn would_respond(&self) -> bool {
        self.walk.would_respond()
    }

    /// Returns why the policy has no page to keep open: it is in shadow mode, or an operator has stopped its target.
    pub(crate) fn release(&self) -> Option<Ending> {
        let action = self.walk.policy.action.as_ref()?;
        if self.walk.shadow_obstacle(action).is_some() {
            return Some(Ending::Removed);
        }
        let target = self.walk.target_index()?;
        self.walk.cycle.state().is_taken_over(target).then_some(Ending::Paused)
    }

    /// Returns whether the policy acts, and no person has stopped, paused or switched off its target.
    pub(crate) fn is_in_charge(&self) -> bool {
        self.walk.policy.action.as_ref().is_some_and(|action| !self.walk.is_switched_off(action))
            && self.release().is_none()
            && !matches!(self.pause(), Pause::ByPerson { .. })
    }

    /// Returns whether a value only repeats an earlier sample.
    pub(crate) fn has_carried_value(&self) -> bool {
        self.walk.inputs().any(|(_, reading)| matches!(reading, IndicatorReading::Held { .. }))
    }

    /// Returns whether the value is a sum over a period.
    pub(crate) fn is_sum(&self) -> bool {
        self.walk.policy.summed_period().is_some()
    }

    pub(crate) fn has_silent_source(&self) -> bool {
        let LocalFacts { inputs: Some(inputs), catalog, .. } = self.walk.local else { return false };
        matches!(inputs.source_state(&self.walk.policy.indicator, catalog), SourceState::SilentSince(_))
    }

    /// Returns whether this policy or a person has paused the policy's target. Another policy's pause gives
    /// `Pause::None`, and so does a manual pause unless this policy's action is to pause. An operator takes
    /// over this policy's pause by stopping the target.
    pub(crate) fn pause(&self) -> Pause {
        let state = self.walk.cycle.state();
        let Some(action) = &self.walk.policy.action else { return Pause::None };
        let Some(target) = state.genesis().target_index(&action.target) else { return Pause::None };
        let is_by_operator =
            || state.target_view(target).is_some_and(|view| view.restraints.is_paused_by_hand);
        match state.paused_by(target) {
            // An operator's proposal counts as a manual pause (FOLD-U5).
            Some(author)
                if Proposal::is_label(author) && action.change == ActionKind::Pause && is_by_operator() =>
            {
                Pause::ByPerson { has_taken_over: false }
            }
            Some(author) if author != self.walk.policy.name => Pause::None,
            Some(_) if state.is_taken_over(target) => Pause::ByPerson { has_taken_over: true },
            Some(_) => Pause::ByPolicy,
            // The target is paused, but no plan paused it.
            None if action.change == ActionKind::Pause && self.walk.is_in_requested_state(action) => {
                Pause::ByPerson { has_taken_over: false }
            }
            None => Pause::None,
        }
    }

    /// Returns whether the policy pauses its target for a fault, and not by a calendar.
    pub(crate) fn pauses_for_fault(&self) -> bool {
        let policy = self.walk.policy;
        policy.action.as_ref().is_some_and(|action| action.change == ActionKind::Pause)
            && policy.calendar_condition().is_none()
    }

    /// Returns whether the sender has ended a series that the policy reads. `had_ended` is the previous answer.
    pub(crate) fn has_ended(&self, had_ended: bool) -> bool {
        let is_still_ended = had_ended && self.walk.has_input_without_value();
        is_still_ended || self.walk.has_ended_input()
    }

    /// Returns whether an input without a value may have had samples after `time`, which were lost.
    pub(crate) fn may_have_lost_samples_after(&self, time: UnixMillis) -> bool {
        self.walk.inputs().any(|(_, reading)| match reading {
            IndicatorReading::Unknown => true,
            IndicatorReading::NoSamples { since, .. } => since > Some(time),
            IndicatorReading::Fresh(_) | IndicatorReading::Held { .. } => false,
        })
    }

    /// Returns a fault of this kind that describes the policy's symptom or its pause.
    pub(crate) fn symptom_fault(&self, kind: ProblemKind) -> Fault {
        let walk = &self.walk;
        let symptom = walk.symptom().map(|finding| walk.describe_finding(finding));
        let cause = match (walk.has_paused_its_target(), symptom) {
            (true, Some(symptom)) => format!("paused until you resume it in the engine; {symptom}"),
            (true, None) => "paused until you resume it in the engine".to_owned(),
            (false, symptom) => symptom.unwrap_or_else(|| describe_condition(walk.policy)),
        };
        Fault::new(kind, self.subject(), escape_line(&cause))
            .about_a_pause(kind == ProblemKind::Symptom && walk.has_paused_its_target())
            .since(walk.cycle.symptom_start(walk.index))
            .worded(walk.word_symptom(self.judgement.as_ref()))
    }

    /// Returns the judgement as a fault of this kind, with its causes, its consequences and the text of its
    /// page.
    pub(crate) fn fault(&self, kind: ProblemKind) -> Fault {
        let judgement = self.judgement.as_ref();
        let obstacle = judgement.and_then(|judgement| judgement.obstacle.as_deref());
        let mut fault = Fault::new(kind, self.subject(), obstacle.map_or("", |obstacle| &obstacle.summary))
            .since(judgement.and_then(|judgement| judgement.since))
            .details(obstacle.map(|obstacle| escape_line(&obstacle.step.detail).into_owned()));
        if let Some(next) = obstacle.and_then(|obstacle| obstacle.next.as_ref()) {
            fault = fault.next(format!("{next}; for details, run `quorate why {}`", self.walk.policy.name));
        }
        if let Some(judgement) = judgement {
            fault = fault.caused_by(judgement.causes.clone()).causing(judgement.consequences.clone());
        }
        if matches!(kind, ProblemKind::PolicyBlind | ProblemKind::NoData) {
            // Without data, the loop can neither answer a symptom nor see it end, so that is a consequence.
            fault
                .causing(vec![ProblemKind::Unanswered.about(self.subject())])
                .worded(self.walk.word_blindness(obstacle))
        } else {
            fault.worded(self.walk.word_symptom(judgement))
        }
    }

    pub(crate) fn subject(&self) -> Subject {
        Subject::Policy(self.walk.policy.name.clone())
    }
}
