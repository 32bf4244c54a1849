//! Judges what a lost input means for a policy: it is blind, or it merely has no data.
//!
//! The input may be the policy's own, a witness's, or that of a policy to which its expression refers.

use super::{
    ChainWalk,
    losses::{Loss, LostInput},
    verdict::{Judgement, Verdict},
};
use crate::{
    explanation::Obstacle,
    problems::{ProblemKind, Subject},
};
use quorate_documents::{finding::Interval, policy::Condition, reading::IndicatorReading};
use quorate_plan::referenced_policies;
use quorate_types::UnixMillis;

impl<'a> ChainWalk<'a> {
    /// Returns the loss of a policy that this one depends on, if that keeps this one from acting.
    pub(super) fn blind_dependency(&self) -> Option<Box<Obstacle>> {
        // A stored reason is not renewed when only another policy changes.
        self.local.inputs?;
        let judgement = self.judge_inputs()?;
        if self.lost_input().is_some() {
            return None; // The loss is the policy's own.
        }
        let is_needed = self.symptom().is_some()
            && self.policy.action.as_ref().is_some_and(|action| self.would_act(action));
        let would_act = judgement.verdict == Verdict::Blind { would_act: true };
        if is_needed || would_act { judgement.obstacle } else { None }
    }

    /// Judges the inputs of the policy, and those of the policies that it depends on.
    pub(super) fn judge_inputs(&self) -> Option<Judgement> {
        let (walk, lost) = self.first_lost_input()?;
        let verdict = self.verdict_on_loss(&lost)?;
        let mut obstacle = walk.loss_obstacle(&lost);
        if walk.index != self.index {
            obstacle.summary = format!("it depends on {}, and {}", walk.policy.name, obstacle.summary);
        }
        let mut judgement = Judgement::new(verdict, Some(obstacle));
        if let Loss::Stopped(since)
        | Loss::SourceSilent(since)
        | Loss::StoppedBeforeStart(since)
        | Loss::StoppedWithoutInterval(since) = lost.loss
        {
            judgement.since = Some(since);
        }
        judgement.has_rare_samples =
            matches!(lost.reading, IndicatorReading::NoSamples { since: Some(_), learned_interval_ms: 0 });
        let is_lower_bound =
            lost.loss == Loss::Imprecise && lost.reading.value().is_some_and(Interval::is_unbounded);
        if let (Condition::Expression { hold, .. }, Loss::Imprecise | Loss::Uncounted) =
            (&self.policy.condition, lost.loss)
            && !is_lower_bound
        {
            judgement.hold = *hold;
        }
        let is_unproven_absence = matches!(lost.loss, Loss::Unknown { .. }) && walk.awaits_a_first_value();
        judgement.may_be_warming_up = self.tracks_senders() && (is_lower_bound || is_unproven_absence);
        if let Some(source) = &lost.indicator.selector.source {
            let kinds = [ProblemKind::SourceUnreadable, ProblemKind::SourceSilent, ProblemKind::SourceLoss];
            judgement.causes.extend(kinds.map(|kind| kind.about(Subject::Source(source.to_string()))));
        }
        if let (Condition::Failing(_), Some(action)) = (&self.policy.condition, &self.policy.action) {
            judgement
                .causes
                .push(ProblemKind::TargetUnreadable.about(Subject::Target(action.target.to_string())));
        }
        Some(judgement)
    }

    /// Returns the first policy that has lost an input, among this one and its dependencies, and that input.
    fn first_lost_input(&self) -> Option<(Self, LostInput<'a>)> {
        if let Some(lost) = self.lost_input() {
            return Some((self.of_policy(self.index), lost));
        }
        self.dependencies().find_map(|index| {
            let walk = self.of_policy(index);
            let lost = walk.lost_input()?;
            Some((walk, lost))
        })
    }

    /// Returns what a lost input means for this policy, or `None` if the loss does not matter.
    fn verdict_on_loss(&self, lost: &LostInput<'_>) -> Option<Verdict> {
        let would_act = || self.would_respond();
        let verdict = match lost.loss {
            Loss::NeverRead | Loss::StoppedBeforeStart(_) => Verdict::NoData,
            // The silence itself made a sum low, so the target's state does not answer the symptom.
            Loss::SourceSilent(since) if self.acts_on_silence_since(since) => {
                Verdict::Blind { would_act: true }
            }
            Loss::Stopped(_) | Loss::SourceSilent(_) | Loss::StoppedWithoutInterval(_) if !would_act() => {
                Verdict::NoData
            }
            Loss::Unusable | Loss::Unknown { has_had_data: false } => {
                let arrives = self.local.catalog.is_some_and(|catalog| catalog.is_unreadable(lost.indicator));
                Verdict::Blind { would_act: arrives && would_act() }
            }
            Loss::Stopped(_) | Loss::SourceSilent(_) | Loss::StoppedWithoutInterval(_) => {
                Verdict::Blind { would_act: true }
            }
            // A paused target has no runs that could narrow its count.
            Loss::Imprecise if matches!(self.policy.condition, Condition::Failing(_)) && !would_act() => {
                return None;
            }
            Loss::Unknown { .. } | Loss::UnprovenSilence(_) | Loss::Imprecise | Loss::Uncounted => {
                Verdict::Blind { would_act: would_act() }
            }
        };
        Some(verdict)
    }

    /// Returns whether the policy is free to act on a low sum that began after its source fell silent at `since`.
    fn acts_on_silence_since(&self, since: UnixMillis) -> bool {
        self.is_low_sum()
            && self.evaluation.finding(self.index).is_some_and(|finding| finding.since > since)
            && self.policy.action.as_ref().is_some_and(|action| self.standing_hold(action).is_none())
    }

    /// Returns the policy's witnesses, and the policies to which an undecided expression refers.
    pub(super) fn dependencies(&self) -> impl Iterator<Item = usize> {
        let witnesses = self.policy.action.iter().flat_map(|action| &action.witnesses);
        witnesses.filter_map(|name| self.cycle.state().genesis().policy_index(name)).chain(self.referenced())
    }

    /// Returns the policies to which an undecided expression refers.
    pub(super) fn referenced(&self) -> impl Iterator<Item = usize> {
        let genesis = self.cycle.state().genesis();
        let is_undecided =
            matches!(self.policy.condition, Condition::Expression { .. }) && !self.is_decided();
        let referenced = if is_undecided { referenced_policies(self.policy, genesis) } else { Vec::new() };
        // The first one is the policy itself.
        referenced.into_iter().skip(1).filter_map(|policy| genesis.policy_index(&policy.name))
    }
}
