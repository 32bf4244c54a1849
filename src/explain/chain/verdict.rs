//! Judges whether the loop is doing its job for one policy, from the same links that `why` shows.
//!
//! The planner reports only the first limit that it meets, so a cooldown can hide that a pool is at its maximum, and a
//! spent budget can hide that nothing is left to do. Invariant: a verdict does not depend on that order.

use super::{
    ChainWalk,
    losses::{Loss, LostInput, repeated_gaps},
};
use crate::remedies::is_remedy;
use crate::{
    explanation::{Link, Obstacle},
    holds,
    problems::{ProblemKey, ProblemKind, Subject},
    text::describe_symptom,
    vetoes,
};
use quorate_cycle::Veto;
use quorate_documents::{
    finding::{Certainty, Finding, Interval, Symptom},
    governance::{CalendarBound, SizeBounds},
    plan::DesiredState,
    policy::{
        ActionKind, Condition, PolicyAction, PolicyMode, SuccessCriterion, TargetKind, ThresholdSide,
        split_instance_name,
    },
    reading::IndicatorReading,
};
use quorate_plan::{HoldReason, PolicyDecision, calendar_hold, referenced_policies};
use quorate_types::{Millis, Quantity, TargetId, UnixMillis};

/// The state of a policy that has a symptom or lacks data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The condition holds, and the policy would respond to it, but it has not held for its `for` time.
    Pending,
    /// The policy has its inputs, but no new decision.
    Unchanged,
    /// The loop is acting on the symptom, or waits for a cooldown.
    InProgress,
    /// A plan is derived, but not logged yet.
    Uncertified,
    /// People have decided that the policy must not act now.
    Held,
    /// The loop cannot do more.
    Unanswered,
    /// The loop cannot do more until a limit resets. Its occasional further attempts do not answer the symptom.
    Exhausted,
    /// The policy cannot tell whether it has its symptom.
    Blind { would_act: bool },
    /// The policy has never had data, or has lost it while it would not act anyway.
    NoData,
}

impl Verdict {
    pub(crate) const fn lacks_data(self) -> bool {
        matches!(self, Self::Blind { .. } | Self::NoData)
    }
}

/// A verdict with its reason.
pub(crate) struct Judgement {
    pub(crate) verdict: Verdict,
    /// The start of the symptom or of the loss of data, if the replicated state has it.
    pub(crate) since: Option<UnixMillis>,
    /// Whether the missing series is sampled less often than values are held, so that long gaps are usual.
    pub(crate) has_rare_samples: bool,
    /// Whether the reading is incomplete in the way that it is for one lookback after a start or a new selector.
    pub(crate) may_be_warming_up: bool,
    /// The time before which even a true condition would have done nothing.
    pub(crate) hold: Millis,
    pub(crate) obstacle: Option<Box<Obstacle>>,
    /// The problems that cause this state if they exist.
    pub(crate) causes: Vec<ProblemKey>,
    /// The problems that only repeat this state.
    pub(crate) consequences: Vec<ProblemKey>,
}

impl Judgement {
    pub(crate) const fn new(verdict: Verdict, obstacle: Option<Box<Obstacle>>) -> Self {
        Self {
            verdict,
            since: None,
            has_rare_samples: false,
            may_be_warming_up: false,
            hold: Millis::ZERO,
            obstacle,
            causes: Vec::new(),
            consequences: Vec::new(),
        }
    }

    fn stops_at(&self, link: Link) -> bool {
        self.obstacle.as_ref().is_some_and(|obstacle| obstacle.step.link == link)
    }
}

/// What a policy's symptom asks of its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Demand {
    /// The target is in the state that the policy asks for, or a scale-down has reached `min`.
    Met,
    /// A model would shrink the pool, which can wait.
    Optional,
    Change,
    /// The policy asks for more than the target's limits or a bottleneck allow, or its symptom outlasts its change.
    BeyondLimit,
}

impl<'a> ChainWalk<'a> {
    /// Returns `None` if the policy can see and has nothing to do.
    pub(super) fn judge(&self) -> Option<Judgement> {
        let blindness = self.judge_inputs();
        let input_verdict = blindness.as_ref().map(|blindness| blindness.verdict);
        if input_verdict == Some(Verdict::Blind { would_act: true }) {
            return blindness;
        }
        // A model sizes its pool from the backlog even before the first job has finished.
        let has_symptom = self.symptom().is_some();
        let judgement = if blindness.is_none() || has_symptom { self.judge_finding() } else { None };
        let awaits_witness = |judgement: &Judgement| {
            judgement.stops_at(Link::Witness)
                && self.dependencies().any(|index| self.of_policy(index).lost_input().is_some())
        };
        match (judgement, blindness) {
            // A witness without data will never confirm the symptom.
            (Some(held), Some(blind)) if awaits_witness(&held) => {
                Some(Judgement { since: held.since, ..Judgement::new(Verdict::Unanswered, blind.obstacle) })
            }
            (judgement, blindness) => judgement.or(blindness),
        }
    }

    fn judge_finding(&self) -> Option<Judgement> {
        let action = self.policy.action.as_ref()?;
        let Some(finding) = self.symptom() else {
            if self.cycle.pending_symptom(self.index).is_some()
                && self.would_respond()
                && !self.can_wait(action)
            {
                return Some(Judgement::new(Verdict::Pending, Some(repeated_gaps())));
            }
            let is_doubtful = self.evaluation.finding(self.index).is_some();
            if self.awaits_new_samples() || is_doubtful {
                return Some(Judgement::new(Verdict::Unchanged, None));
            }
            return None;
        };
        if matches!(self.demand(action, finding), Demand::Met | Demand::Optional)
            && self.goal_fault().is_none()
        {
            return None;
        }
        let target = || Subject::Target(action.target.to_string());
        let mut judgement = self.judge_symptom(action);
        // A model has a new finding in every window.
        judgement.since = (finding.symptom != Symptom::Capacity).then_some(finding.since);
        if judgement.verdict == Verdict::Held {
            judgement.causes.push(ProblemKind::Stopped.about(target()));
            judgement.causes.extend(self.pause_cap());
            if judgement.stops_at(Link::Approval) {
                judgement.causes.push(ProblemKind::AwaitingReview.about(Subject::Cluster));
            }
        } else {
            if let Some((template, _)) = split_instance_name(&self.policy.name) {
                judgement.causes.push(ProblemKind::PolicyHalted.about(Subject::Policy(template.to_owned())));
            }
            if judgement.stops_at(Link::Agent) {
                let unserved = [ProblemKind::TargetUnreadable, ProblemKind::NoAgent];
                judgement.causes.extend(unserved.map(|kind| kind.about(target())));
            }
            let repeated = [ProblemKind::NotApplied, ProblemKind::Contested, ProblemKind::Contradicted];
            judgement.consequences.extend(repeated.map(|kind| kind.about(target())));
            judgement
                .consequences
                .push(ProblemKind::PolicySuspended.about(Subject::Policy(self.policy.name.clone())));
        }
        Some(judgement)
    }

    /// Returns the key that the problem would have if the policy's template had paused as many targets as it may.
    fn pause_cap(&self) -> Option<ProblemKey> {
        let (template, _) = split_instance_name(&self.policy.name)?;
        Some(ProblemKind::PauseCap.about(Subject::Policy(template.to_owned())))
    }

    /// Returns whether the policy would page for a symptom. One in shadow mode does not.
    pub(super) fn would_page(&self) -> bool {
        self.cycle.state().genesis().governance.asks_for_page(&self.policy.name)
            && self.policy.action.as_ref().is_none_or(|action| self.shadow_obstacle(action).is_none())
            && !self.expects_silence()
    }

    /// Returns whether the policy watches for the silence of its own target, which is scaled to zero.
    fn expects_silence(&self) -> bool {
        let state = self.cycle.state();
        let size = || {
            let (_, target) = split_instance_name(&self.policy.name)?;
            let index = state.genesis().target_index(&TargetId::new(target).ok()?)?;
            state.target(index)?.state.numeric_value()
        };
        self.watches_silence() && size() == Some(0)
    }

    pub(super) fn has_paused_its_target(&self) -> bool {
        let paused_by = self.target_index().and_then(|index| self.cycle.state().paused_by(index));
        paused_by == Some(&self.policy.name)
    }

    /// Returns the policy's finding, if it is certain or only its detector's budget holds it back.
    pub(super) fn symptom(&self) -> Option<&Finding> {
        let is_present = |finding: &&Finding| {
            finding.symptom.certainty() == Certainty::Proven || finding.symptom == Symptom::Withheld
        };
        self.evaluation.finding(self.index).filter(is_present)
    }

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

    /// Judges the inputs of the policy, and those of the policies that it depends on.
    fn judge_inputs(&self) -> Option<Judgement> {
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

    /// Returns whether the policy is free to act on a low sum that began after its source fell silent at `since`.
    fn acts_on_silence_since(&self, since: UnixMillis) -> bool {
        self.is_low_sum()
            && self.evaluation.finding(self.index).is_some_and(|finding| finding.since > since)
            && self.policy.action.as_ref().is_some_and(|action| self.standing_hold(action).is_none())
    }

    /// Returns whether a symptom would lead to a plan or, if the policy has no action, to a page.
    pub(super) fn would_respond(&self) -> bool {
        match &self.policy.action {
            Some(action) => self.would_act(action) && !self.is_switched_off(action),
            None => self.would_page(),
        }
    }

    /// Returns whether a symptom would lead to a plan, or would page because it outlasts one.
    fn would_act(&self, action: &PolicyAction) -> bool {
        (!self.is_at_rest(action) || self.must_not_be_outlasted(action))
            && self.standing_hold(action).is_none()
    }

    /// Returns whether a person has scaled the pool to zero, which no plan could have done. It then exports nothing.
    fn is_switched_off(&self, action: &PolicyAction) -> bool {
        let kind = self.cycle.state().genesis().target(&action.target).map(|target| &target.kind);
        matches!(kind, Some(TargetKind::Pool { min: 1.., .. } | TargetKind::Pool { max: 0, .. }))
            && self.target_state().and_then(DesiredState::numeric_value) == Some(0)
    }

    /// Returns whether the target is where the policy would put it, so that a symptom would change nothing. A paused
    /// pipeline may export nothing, and so may a counter of rejections once a rate is back at its maximum.
    pub(super) fn is_at_rest(&self, action: &PolicyAction) -> bool {
        let state = self.target_state();
        let amount = state.and_then(DesiredState::numeric_value);
        let kind = self.cycle.state().genesis().target(&action.target).map(|target| &target.kind);
        match (action.change, kind) {
            (ActionKind::Pause, _) => state == Some(DesiredState::Paused {}),
            (ActionKind::Resume | ActionKind::ResumeManualPause, _) => {
                state == Some(DesiredState::Running {})
            }
            (ActionKind::Choose(choice), _) => state == Some(DesiredState::Chosen { choice }),
            (
                ActionKind::AddSlots(..=-1),
                Some(TargetKind::Pool { min, .. } | TargetKind::Number { min, .. }),
            ) => amount == Some(*min),
            (ActionKind::SetSlots(wanted), _) => amount == Some(wanted),
            (
                ActionKind::AddSlots(1..),
                Some(TargetKind::Pool { max, .. } | TargetKind::Number { max, .. }),
            ) => self.restores_capacity(action) && amount == Some(*max),
            _ => false,
        }
    }

    /// Returns whether the policy raises its target because there is spare capacity, and not because of a load.
    fn restores_capacity(&self, action: &PolicyAction) -> bool {
        self.policy.calendar_condition().is_some() || self.acts_when_calm(action)
    }

    /// Returns whether a hold only limits the pace at which the policy gives up idle capacity or asks for approvals.
    fn is_deliberate_pace(&self, action: &PolicyAction, why: &HoldReason) -> bool {
        if matches!(why, HoldReason::TooManyChanging { .. })
            && action.controls.approvals.needed > 0
            && self.has_unapproved_sibling()
        {
            return true;
        }
        let is_pace = matches!(
            why,
            HoldReason::PlansPerHour { .. }
                | HoldReason::PolicyPlansPerHour { .. }
                | HoldReason::SlotsPerHour { .. }
                | HoldReason::TooManyChanging { .. }
                | HoldReason::BackedOff { .. }
                | HoldReason::KeepsFailing { .. }
        );
        is_pace && self.releases_idle_capacity(action)
    }

    /// Returns whether a proposer's hold that no person has approved keeps the policy from responding to a load or a
    /// failure. A return to normal can wait for the hold.
    fn is_held_unattended(&self, action: &PolicyAction) -> bool {
        let holder = self.cycle.state().proposals().holder(&action.target);
        !self.can_wait(action)
            && holder.is_some_and(|hold| hold.is_from_proposer && hold.approved_by.is_empty())
    }

    /// Returns whether the policy returns its target to normal or gives back idle capacity, which is never urgent.
    fn can_wait(&self, action: &PolicyAction) -> bool {
        self.restores_capacity(action)
            || self.releases_idle_capacity(action)
            || matches!(action.change, ActionKind::Resume | ActionKind::ResumeManualPause)
            || matches!(self.policy.condition, Condition::Brake { engages: false })
    }

    fn is_reduction(&self, action: &PolicyAction) -> bool {
        let target = self.cycle.state().genesis().target(&action.target);
        let initial = target.and_then(|target| target.kind.initial_state().numeric_value());
        matches!(action.change, ActionKind::AddSlots(..=-1))
            || matches!(action.change, ActionKind::SetSlots(wanted) if Some(wanted) < initial)
    }

    /// Returns whether the policy makes a reduction or a choice that is meant to end its symptom.
    fn must_not_be_outlasted(&self, action: &PolicyAction) -> bool {
        (self.is_reduction(action) || matches!(action.change, ActionKind::Choose(_)))
            && action.controls.judged != SuccessCriterion::ByNothing
            && !self.can_wait(action)
    }

    fn releases_idle_capacity(&self, action: &PolicyAction) -> bool {
        let amount = self.target_state().and_then(DesiredState::numeric_value);
        let lowers = matches!(action.change, ActionKind::AddSlots(..=-1))
            || matches!(action.change, ActionKind::SetSlots(wanted) if Some(wanted) < amount);
        let is_unjudged_expression = matches!(self.policy.condition, Condition::Expression { .. })
            && action.controls.judged == SuccessCriterion::ByNothing;
        let is_low = matches!(self.policy.condition, Condition::Threshold { side: ThresholdSide::Below, .. });
        if lowers && (self.acts_when_calm(action) || is_unjudged_expression) {
            return true;
        }
        // A low value can also be a fault, such as a low rate of successes.
        is_low && self.is_reduction(action) && self.is_raised_for_load(&action.target)
    }

    /// Returns whether another policy raises the target in order to end a symptom.
    fn is_raised_for_load(&self, target: &TargetId) -> bool {
        let genesis = self.cycle.state().genesis();
        let initial = genesis.target(target).and_then(|target| target.kind.initial_state().numeric_value());
        genesis.declarations().any(|(policy, instances)| {
            let Some(action) = &policy.action else { return false };
            let raises = matches!(action.change, ActionKind::AddSlots(1..) | ActionKind::Scale)
                || matches!(action.change, ActionKind::SetSlots(wanted) if Some(wanted) > initial);
            let is_for_target = || match &genesis.policies[instances] {
                [only] => only.action.as_ref().is_some_and(|action| action.target == *target),
                _ => genesis.policy(&format!("{}@{target}", policy.name)).is_some(),
            };
            let aims_to_end_symptom =
                action.change == ActionKind::Scale || action.controls.judged != SuccessCriterion::ByNothing;
            raises && aims_to_end_symptom && is_for_target()
        })
    }

    /// Returns whether the policy's condition is the absence of load, which its plans are not meant to end.
    fn acts_when_calm(&self, action: &PolicyAction) -> bool {
        matches!(self.policy.condition, Condition::Threshold { side: ThresholdSide::Below, .. })
            && action.controls.judged == SuccessCriterion::ByNothing
    }

    /// Returns the halt of the policy's template.
    pub(super) fn halt(&self, action: &PolicyAction) -> Option<Box<Obstacle>> {
        let (template, _) = split_instance_name(&self.policy.name)?;
        let target = self.cycle.state().genesis().target(&action.target)?;
        let halt = self.cycle.state().halted_templates().get(&target.halt_name(template))?;
        let why = HoldReason::Halted { since: halt.since, targets: halt.targets.clone() };
        Some(holds::obstacle(&why, self.policy, action))
    }

    /// Returns the policy's witnesses, and the policies to which an undecided expression refers.
    fn dependencies(&self) -> impl Iterator<Item = usize> {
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

    /// Judges a symptom that still asks for a change. Deliberate holds come first, and then dead ends.
    fn judge_symptom(&self, action: &PolicyAction) -> Judgement {
        let (decision, _) = self.evaluation.decision(self.index);
        let judged = |verdict, obstacle| Judgement::new(verdict, Some(obstacle));
        let hold = match decision {
            PolicyDecision::Held { why } => Some((holds::verdict(why), why)),
            PolicyDecision::Quiet { .. }
            | PolicyDecision::Found
            | PolicyDecision::Fired { .. }
            | PolicyDecision::TookBack { .. }
            | PolicyDecision::Advised { .. } => None,
        };
        if let Some(obstacle) = self.standing_hold(action).or_else(|| self.pending_approval()) {
            judged(Verdict::Held, obstacle)
        } else if let Some(veto) = self.evaluation.veto(self.index) {
            judged(self.verdict_on_veto(action, veto), vetoes::obstacle(veto))
        } else if let Some((Verdict::Held, why)) = hold {
            let is_unseen = matches!(why, HoldReason::Proposal { .. }) && self.is_held_unattended(action);
            let verdict = if is_unseen { Verdict::Unanswered } else { Verdict::Held };
            judged(verdict, holds::obstacle(why, self.policy, action))
        } else if let Some(obstacle) = self.dead_end(action) {
            judged(Verdict::Unanswered, obstacle)
        } else if let Some((_, why)) = hold.filter(|(_, why)| self.is_deliberate_pace(action, why)) {
            judged(Verdict::Held, holds::obstacle(why, self.policy, action))
        } else if let Some((verdict, why)) = hold {
            judged(verdict, holds::obstacle(why, self.policy, action))
        } else if self.newest_plan().is_none_or(|plan| !self.is_of_recent_cycle(plan.document.seq)) {
            judged(
                Verdict::Uncertified,
                super::plan::awaits_certificate("it is derived in every cycle, but never logged"),
            )
        } else {
            Judgement::new(Verdict::InProgress, None)
        }
    }

    fn verdict_on_veto(&self, action: &PolicyAction, veto: &Veto) -> Verdict {
        match veto {
            Veto::StaleSample { .. } => Verdict::InProgress,
            // The policy that made the pause pages already.
            Veto::PagedPause { paused_by } if self.is_acting(paused_by) => Verdict::Held,
            // The cap itself pages, once for all of a template's targets.
            Veto::PauseCap { .. } if self.pause_cap().is_some() => Verdict::Held,
            Veto::ScheduledPause { .. } => Verdict::Held,
            // People set the pace of approvals.
            Veto::TooManyChanging { .. }
                if action.controls.approvals.needed > 0 || self.releases_idle_capacity(action) =>
            {
                Verdict::Held
            }
            Veto::TooManyChanging { .. }
            | Veto::ResumedByPerson { .. }
            | Veto::ResumedAtCap { .. }
            | Veto::MissingCompletions
            | Veto::PauseCap { .. }
            | Veto::PagedPause { .. }
            | Veto::PauseFromBeforeRestore => Verdict::Unanswered,
        }
    }

    fn is_acting(&self, policy: &str) -> bool {
        let action = self.cycle.state().genesis().policy(policy).and_then(|policy| policy.action.as_ref());
        action.is_some_and(|action| action.controls.mode == PolicyMode::Act)
    }

    /// Returns whether a plan is from the newest control cycle or the one before it.
    fn is_of_recent_cycle(&self, seq: quorate_types::CycleNumber) -> bool {
        seq.number() + 1 >= self.evaluation.window.cycle.number()
    }

    /// Returns what keeps the policy from acting on purpose, whether or not it has a symptom.
    pub(super) fn standing_hold(&self, action: &PolicyAction) -> Option<Box<Obstacle>> {
        let state = self.cycle.state();
        if let Some(shadow) = self.shadow_obstacle(action) {
            return Some(shadow);
        }
        if let Err(stop) = self.check_stops(action) {
            return Some(stop);
        }
        let now = state.now()?;
        // A member that no agent can list may have returned, so its symptom is unanswered instead.
        if let Some(target) = state.genesis().target(&action.target)
            && state.inventory().is_missing_now(target, now) == Some(true)
        {
            return Some(holds::leaving());
        }
        let why = calendar_hold(state.genesis(), self.policy, now)?;
        (holds::verdict(&why) == Verdict::Held).then(|| holds::obstacle(&why, self.policy, action))
    }

    /// Returns the hold on a member that its engine no longer lists.
    pub(super) fn leaving_obstacle(&self, action: &PolicyAction) -> Option<Box<Obstacle>> {
        let state = self.cycle.state();
        let target = state.genesis().target(&action.target)?;
        state.inventory().is_leaving(target, state.now()?).then(holds::leaving)
    }

    /// Returns why no plan can answer the symptom, if that is so.
    pub(super) fn dead_end(&self, action: &PolicyAction) -> Option<Box<Obstacle>> {
        let finding = self.symptom()?;
        match self.demand(action, finding) {
            Demand::Met => self.goal_fault(),
            Demand::BeyondLimit => Some(self.limit_obstacle(action, finding)),
            Demand::Optional | Demand::Change => self
                .leaving_obstacle(action)
                .or_else(|| self.agent_obstacle(action))
                .or_else(|| self.goal_fault()),
        }
    }

    /// Returns why a goal is not met although its pool has the size that it asks for, or is about to.
    pub(super) fn goal_fault(&self) -> Option<Box<Obstacle>> {
        let learned = self.cycle.learned_scaling(self.index)?;
        if let Some(contradiction) = learned.contradiction {
            return Some(holds::contradictory_series(contradiction));
        }
        if !learned.keeps_missing {
            return None;
        }
        Some(match self.lost_input() {
            Some(lost) if !self.works_around(&lost) => self.loss_obstacle(&lost),
            Some(_) | None => holds::missed_goal(),
        })
    }

    fn limit_obstacle(&self, action: &PolicyAction, finding: &Finding) -> Box<Obstacle> {
        if let Some(limit) = self.scaling_limit(action) {
            return limit;
        }
        let state = self.target_state().map_or_else(String::new, |state| format!(" at {state}"));
        let band = match action.controls.up.dead_band {
            ..=1 => String::new(),
            band => format!("; its dead band forbids a step of less than {band}"),
        };
        let symptom = describe_symptom(self.policy, finding);
        let detail =
            format!("{symptom}, with {}{state}{band}{}", action.target, self.lowered_max_note(action));
        if matches!(action.change, ActionKind::SetSlots(_)) || self.must_not_be_outlasted(action) {
            holds::at_set_size(detail)
        } else {
            holds::at_maximum(detail)
        }
    }

    /// Returns why a model's pool stays below the size that its load needs.
    pub(super) fn scaling_limit(&self, action: &PolicyAction) -> Option<Box<Obstacle>> {
        let learned = self.cycle.learned_scaling(self.index);
        // Wrong series also make the limit and the needed size wrong.
        if let Some(contradiction) = learned.and_then(|learned| learned.contradiction) {
            return Some(holds::contradictory_series(contradiction));
        }
        if let Some(limit) = learned.and_then(|learned| learned.limit) {
            return Some(holds::bottleneck(limit, action));
        }
        let (need, max) = self.cycle.required_size_above_max(self.index)?;
        let obstacle = holds::at_maximum(format!(
            "its load and backlog need {need} slots, but its `max` is {max}{}",
            self.lowered_max_note(action)
        ));
        Some(obstacle.next(if learned.is_some_and(|learned| learned.is_checking) {
            "the pool is kept smaller, to measure whether its workers slow each other down; wait for the result"
        } else if learned.is_some_and(|learned| learned.is_stalled) {
            "no job finishes, so check that the workers start and that `completions` counts, before you raise `max`"
        } else {
            "check that all workers have started; then find the source of the load, or raise `max` with `quorate policy \
             apply`"
        }))
    }

    /// Names the policy that has lowered the target's `max`, if one has.
    fn lowered_max_note(&self, action: &PolicyAction) -> String {
        let SizeBounds { max, max_by, .. } = self.cycle.state().size_bounds(&action.target);
        max_by.map_or_else(String::new, |policy| {
            format!("; the calendar of policy {policy} allows at most {max} now")
        })
    }

    fn target_state(&self) -> Option<DesiredState> {
        let target = self.cycle.state().target(self.target_index()?)?;
        Some(target.state)
    }

    /// Compares what the finding asks for with the target's current state.
    pub(super) fn demand(&self, action: &PolicyAction, finding: &Finding) -> Demand {
        let state = self.target_state();
        let is_met = match action.change {
            _ if self.evaluation.is_answered(&self.policy.name) => true,
            ActionKind::AddSlots(_) | ActionKind::SetSlots(_) | ActionKind::Scale => {
                return self.demand_on_amount(action, finding).unwrap_or(Demand::Change);
            }
            ActionKind::Pause => state == Some(DesiredState::Paused {}),
            ActionKind::Resume | ActionKind::ResumeManualPause => state == Some(DesiredState::Running {}),
            ActionKind::Choose(choice) => state == Some(DesiredState::Chosen { choice }),
            ActionKind::Notify => self.has_notified(action, finding),
            ActionKind::Retry => false,
        };
        if !is_met {
            Demand::Change
        } else if self.must_not_be_outlasted(action) && !self.evaluation.is_answered(&self.policy.name) {
            Demand::BeyondLimit
        } else {
            Demand::Met
        }
    }

    fn has_notified(&self, action: &PolicyAction, finding: &Finding) -> bool {
        let state = self.cycle.state();
        let target = state.genesis().target_index(&action.target).and_then(|index| state.target(index));
        let Some(target) = target else { return false };
        let is_planned =
            target.records.get(&self.policy.name).is_some_and(|record| record.told == Some(finding.since));
        let newest = target.recent_plans.iter().rfind(|plan| plan.policy == self.policy.name);
        is_planned && newest.is_none_or(|plan| plan.applied)
    }

    /// Returns whether the target's newest plan is this policy's, and raises its size.
    fn was_raised(&self) -> bool {
        self.newest_plan().is_some_and(|plan| {
            plan.record.policy == self.policy.name
                && plan.document.desired.numeric_value() > plan.document.preconditions.state.numeric_value()
        })
    }

    /// Returns the demand on a pool or a number, or `None` if the target or the finding has no amount.
    fn demand_on_amount(&self, action: &PolicyAction, finding: &Finding) -> Option<Demand> {
        let amount = i64::from(self.target_state()?.numeric_value()?);
        let (TargetKind::Pool { initial, min, max, .. } | TargetKind::Number { initial, min, max, .. }) =
            self.cycle.state().genesis().target(&action.target)?.kind
        else {
            return None;
        };
        if amount > max.into() && matches!(action.change, ActionKind::AddSlots(1..)) {
            return Some(Demand::Change);
        }
        let bounds = self.cycle.state().size_bounds(&action.target);
        let min = i64::from(min.max(bounds.min));
        let max = i64::from(max.min(bounds.max));
        // A dead band forbids smaller steps, also the last one to a limit.
        let can_rise_to =
            |wanted: i64| wanted.min(max) - amount >= i64::from(action.controls.up.dead_band.max(1));
        let can_fall_to =
            |wanted: i64| amount - wanted.max(min) >= i64::from(action.controls.down.dead_band.max(1));
        let change_if = |is_possible, otherwise| if is_possible { Demand::Change } else { otherwise };
        Some(match action.change {
            // A backlog at the limit is a fault only if it delays a pipeline, for which the watcher pages.
            ActionKind::AddSlots(1..) if !self.restores_capacity(action) && !is_remedy(self.policy) => {
                change_if(can_rise_to(max), Demand::BeyondLimit)
            }
            ActionKind::AddSlots(1..) => change_if(can_rise_to(max), Demand::Met),
            ActionKind::AddSlots(_) if self.must_not_be_outlasted(action) => {
                change_if(can_fall_to(min), Demand::BeyondLimit)
            }
            ActionKind::AddSlots(_) => change_if(can_fall_to(min), Demand::Met),
            ActionKind::SetSlots(wanted) => {
                let is_possible = match self.policy.calendar_bound() {
                    Some(CalendarBound::Min(_)) => can_rise_to(wanted.into()),
                    Some(CalendarBound::Max(_)) => can_fall_to(wanted.into()),
                    None => can_rise_to(wanted.into()) || can_fall_to(wanted.into()),
                };
                // Any other condition may describe an idle pool, which is no fault.
                let is_above =
                    matches!(self.policy.condition, Condition::Threshold { side: ThresholdSide::Above, .. });
                let is_raise = (wanted >= initial && is_above) || (wanted > initial && self.was_raised());
                let answers_load = is_raise
                    && action.controls.judged != SuccessCriterion::ByNothing
                    && !self.restores_capacity(action);
                let is_outlasted = answers_load || self.must_not_be_outlasted(action);
                change_if(is_possible, if is_outlasted { Demand::BeyondLimit } else { Demand::Met })
            }
            ActionKind::Scale => {
                let size = finding.observed?;
                let whole = |slots: Quantity| slots.to_i64().unwrap_or(i64::MAX);
                let has_bottleneck = finding.against > Some(Quantity::ZERO);
                let needs_more = has_bottleneck || self.cycle.required_size_above_max(self.index).is_some();
                if can_rise_to(whole(size.low)) {
                    Demand::Change
                } else if needs_more && (has_bottleneck || !can_rise_to(max)) {
                    Demand::BeyondLimit
                } else if can_fall_to(whole(size.high)) {
                    Demand::Optional
                } else {
                    Demand::Met
                }
            }
            ActionKind::Pause
            | ActionKind::Resume
            | ActionKind::ResumeManualPause
            | ActionKind::Retry
            | ActionKind::Choose(_)
            | ActionKind::Notify => return None,
        })
    }
}
