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
use quorate_types::{Millis, UnixMillis};

impl<'a> ChainWalk<'a> {
    /// Returns the obstacle if another policy that this one depends on has lost its data ("is blind"), and
    /// that keeps this one from acting. Returns `None` otherwise, and always for an explanation that is to be
    /// stored.
    pub(super) fn blind_dependency(&self) -> Option<Box<Obstacle>> {
        // Stored explanations have no local facts. They omit this obstacle, because they are not rewritten
        // when only another policy changes.
        let is_stored_explanation = self.local.inputs.is_none();
        if is_stored_explanation {
            return None;
        }
        let judgement = self.judge_inputs()?;
        if self.lost_input().is_some() {
            return None; // The loss is the policy's own.
        }
        // The loss matters if the policy would act on its current symptom, or on one that the loss hides.
        let would_act_on_symptom = self.symptom().is_some()
            && self.policy.action.as_ref().is_some_and(|action| self.would_act(action));
        let may_hide_symptom = judgement.verdict == Verdict::Blind { would_act: true };
        if would_act_on_symptom || may_hide_symptom { judgement.obstacle } else { None }
    }

    /// Judges the first lost input of the policy or of a policy that it depends on: whether the loss may hide
    /// a symptom, since when, and how long a page should wait. Returns `None` if no loss matters. Only that
    /// first loss is considered.
    pub(super) fn judge_inputs(&self) -> Option<Judgement> {
        let (affected, lost) = self.first_lost_input()?;
        let verdict = self.verdict_on_loss(&lost)?;
        let mut obstacle = affected.loss_obstacle(&lost);
        if affected.index != self.index {
            obstacle.summary = format!("it depends on {}, and {}", affected.policy.name, obstacle.summary);
        }
        let mut judgement = Judgement::new(verdict, Some(obstacle));
        if let Loss::Stopped(since)
        | Loss::SourceSilent(since)
        | Loss::StoppedBeforeStart(since)
        | Loss::StoppedWithoutInterval(since) = lost.loss
        {
            judgement.since = Some(since);
        }
        // An interval of zero means that the series has had too few samples to learn one.
        judgement.has_rare_samples =
            matches!(lost.reading, IndicatorReading::NoSamples { since: Some(_), learned_interval_ms: 0 });
        let is_lower_bound =
            lost.loss == Loss::Imprecise && lost.reading.value().is_some_and(Interval::is_unbounded);
        // An expression could not fire before its `for` time, so a page about its input waits as long. That
        // does not apply to a value that is only a lower bound, because samples may be missing from it.
        if !is_lower_bound && let Some(hold) = self.expression_hold(lost.loss) {
            judgement.hold = hold;
        }
        // Under rules that track senders, a lower bound or a missing first value is normal for a short
        // time after a start or a change of the selector.
        let lacks_first_value = matches!(lost.loss, Loss::Unknown { .. }) && affected.awaits_a_first_value();
        judgement.may_be_warming_up = self.tracks_senders() && (is_lower_bound || lacks_first_value);
        self.link_causes_of_loss(&lost, &mut judgement);
        Some(judgement)
    }

    /// Returns the `for` time of an expression whose input is imprecise or uncounted. The expression could not have
    /// fired any sooner, so the page about the loss waits as long.
    fn expression_hold(&self, loss: Loss) -> Option<Millis> {
        let Condition::Expression { hold, .. } = self.policy.condition else { return None };
        matches!(loss, Loss::Imprecise | Loss::Uncounted).then_some(hold)
    }

    /// Adds the problems of the source or the target that may have caused `lost`. They are added to
    /// `judgement` as candidates, and one that is not a current problem is ignored later.
    fn link_causes_of_loss(&self, lost: &LostInput<'_>, judgement: &mut Judgement) {
        if let Some(source) = &lost.indicator.selector.source {
            let kinds = [ProblemKind::SourceUnreadable, ProblemKind::SourceSilent, ProblemKind::SourceLoss];
            judgement.causes.extend(kinds.map(|kind| kind.about(Subject::Source(source.to_string()))));
        }
        if let (Condition::Failing(_), Some(action)) = (&self.policy.condition, &self.policy.action) {
            let target = Subject::Target(action.target.to_string());
            judgement.causes.push(ProblemKind::TargetUnreadable.about(target));
        }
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

    /// Returns what a lost input means for this policy, or `None` if the loss does not matter. `NoData` is
    /// harmless. `Blind` means that the loss may hide a symptom, and it pages if the policy `would_act` on
    /// that symptom.
    fn verdict_on_loss(&self, lost: &LostInput<'_>) -> Option<Verdict> {
        let would_act = || self.would_respond() || self.has_fallen_back();
        let verdict = match lost.loss {
            // Nothing shows that this series should be arriving.
            Loss::NeverRead | Loss::StoppedBeforeStart(_) => Verdict::NoData,
            // The silence has made a sum low, and the policy acts on that false symptom, whatever the
            // target's state.
            Loss::SourceSilent(since) if self.acts_on_silence_since(since) => {
                Verdict::Blind { would_act: true }
            }
            Loss::Stopped(_) | Loss::SourceSilent(_) | Loss::StoppedWithoutInterval(_) => {
                if would_act() {
                    Verdict::Blind { would_act: true }
                } else {
                    // The policy has nothing to do anyway. For example, its target is paused and exports nothing.
                    Verdict::NoData
                }
            }
            // A policy that never had a value pages only if its metric arrives, but cannot be read.
            Loss::Unusable | Loss::Unknown { has_had_data: false } => {
                let arrives = self.local.catalog.is_some_and(|catalog| catalog.is_unreadable(lost.indicator));
                Verdict::Blind { would_act: arrives && would_act() }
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
            && self.policy.action.as_ref().is_some_and(|action| self.deliberate_hold(action).is_none())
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
