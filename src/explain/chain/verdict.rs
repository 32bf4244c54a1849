//! Judges whether the loop is doing its job for one policy, from the same links that `why` shows.
//!
//! The planner reports only the first limit that it meets, so a cooldown can hide that a pool is at its maximum, and a
//! spent budget can hide that nothing is left to do. Invariant: a verdict does not depend on that order.

use super::{ChainWalk, demand::Demand, losses::repeated_gaps};
use crate::{
    explanation::{Link, Obstacle},
    holds,
    problems::{ProblemKey, ProblemKind, Subject},
    vetoes,
};
use quorate_cycle::Veto;
use quorate_documents::{
    finding::{Certainty, Finding, Symptom},
    policy::{PolicyAction, PolicyMode, split_instance_name},
};
use quorate_plan::{HoldReason, PolicyDecision, calendar_hold};
use quorate_types::{Millis, UnixMillis};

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

impl ChainWalk<'_> {
    /// Returns the policy's state, from the verdict on its inputs ("blindness" is a loss of data) and that on
    /// its symptom. Returns `None` if the policy has its data and nothing to do.
    pub(super) fn judge(&self) -> Option<Judgement> {
        let blindness = self.judge_inputs();
        let input_verdict = blindness.as_ref().map(|blindness| blindness.verdict);
        // Blindness that keeps the policy from acting outranks any finding.
        if input_verdict == Some(Verdict::Blind { would_act: true }) {
            return blindness;
        }
        // A symptom is judged even if an input is missing: a model sizes its pool from the backlog before the
        // first job has finished.
        let has_symptom = self.symptom().is_some();
        let judgement = if blindness.is_none() || has_symptom { self.judge_finding() } else { None };

        match (judgement, blindness) {
            // A witness without data will never confirm the symptom.
            (Some(held), Some(blind)) if self.awaits_blind_witness(&held) => {
                Some(Judgement { since: held.since, ..Judgement::new(Verdict::Unanswered, blind.obstacle) })
            }
            (judgement, blindness) => judgement.or(blindness),
        }
    }

    /// Returns whether the judgement waits for a witness, while a policy that this one depends on has lost its data.
    fn awaits_blind_witness(&self, judgement: &Judgement) -> bool {
        judgement.stops_at(Link::Witness)
            && self.dependencies().any(|index| self.of_policy(index).lost_input().is_some())
    }

    /// Judges what the loop does about the policy's symptom, and links the related problems. Returns `None`
    /// if the policy has no action, or nothing needs to change. Without a proven symptom,
    /// `judge_without_symptom` decides.
    fn judge_finding(&self) -> Option<Judgement> {
        let action = self.policy.action.as_ref()?;
        let Some(finding) = self.symptom() else {
            return self.judge_without_symptom(action);
        };
        let needs_no_change = matches!(self.demand(action, finding), Demand::Met | Demand::Optional);
        if needs_no_change && self.goal_fault().is_none() {
            return None;
        }
        let mut judgement = self.judge_symptom(action);
        // An autoscaler has a new finding in every window, so its start time means nothing.
        judgement.since = (finding.symptom != Symptom::Capacity).then_some(finding.since);
        self.link_problems(action, &mut judgement);
        Some(judgement)
    }

    /// Judges a policy that has no proven symptom. Returns `None` if nothing needs to change.
    fn judge_without_symptom(&self, action: &PolicyAction) -> Option<Judgement> {
        // A symptom is pending during its `for` time. This verdict is listed as a problem only if that never
        // ends, which means that gaps in the data keep restarting it.
        if self.cycle.pending_symptom(self.index).is_some() && self.would_respond() && !self.can_wait(action)
        {
            return Some(Judgement::new(Verdict::Pending, Some(repeated_gaps())));
        }
        // Without a new and certain decision, the previous verdict stays.
        let is_doubtful = self.evaluation.finding(self.index).is_some();
        if self.awaits_new_samples() || is_doubtful {
            return Some(Judgement::new(Verdict::Unchanged, None));
        }
        None
    }

    /// Adds the problems that may be causes or consequences of `judgement`. Problems are linked by key, and a
    /// key without a problem is ignored, so all candidates are listed.
    fn link_problems(&self, action: &PolicyAction, judgement: &mut Judgement) {
        let target = || Subject::Target(action.target.to_string());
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
    }

    /// Returns the key that the problem would have if the policy's template had paused as many targets as it may.
    fn pause_cap(&self) -> Option<ProblemKey> {
        let (template, _) = split_instance_name(&self.policy.name)?;
        Some(ProblemKind::PauseCap.about(Subject::Policy(template.to_owned())))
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

    /// Returns whether the planner's reason `why` is a rate limit that should not page. That is so if it only
    /// delays the release of idle capacity, or if operators' approvals set the pace.
    fn is_deliberate_pace(&self, action: &PolicyAction, why: &HoldReason) -> bool {
        // The other targets count as changing only because operators have not approved their plans yet.
        if matches!(why, HoldReason::TooManyChanging { .. })
            && action.controls.approvals.needed > 0
            && self.has_unapproved_sibling()
        {
            return true;
        }
        let is_rate_limit = matches!(
            why,
            HoldReason::PlansPerHour { .. }
                | HoldReason::PolicyPlansPerHour { .. }
                | HoldReason::SlotsPerHour { .. }
                | HoldReason::TooManyChanging { .. }
                | HoldReason::BackedOff { .. }
                | HoldReason::KeepsFailing { .. }
        );
        is_rate_limit && self.releases_idle_capacity(action)
    }

    /// Returns whether a proposer's hold that no person has approved keeps the policy from responding to a load or a
    /// failure. A return to normal can wait for the hold.
    fn is_held_unattended(&self, action: &PolicyAction) -> bool {
        let holder = self.cycle.state().proposals().holder(&action.target);
        !self.can_wait(action)
            && holder.is_some_and(|hold| hold.is_from_proposer && hold.approved_by.is_empty())
    }

    /// Returns the halt of the policy's template.
    pub(super) fn halt(&self, action: &PolicyAction) -> Option<Box<Obstacle>> {
        let (template, _) = split_instance_name(&self.policy.name)?;
        let target = self.cycle.state().genesis().target(&action.target)?;
        let halt = self.cycle.state().halted_templates().get(&target.halt_name(template))?;
        let why = HoldReason::Halted { since: halt.since, targets: halt.targets.clone() };
        Some(holds::obstacle(&why, self.policy, action))
    }

    /// Returns what the loop does about a symptom that still asks for a change. The first explanation that
    /// applies wins. `Held` means that people have chosen not to act, and `Unanswered` that the loop cannot
    /// act.
    fn judge_symptom(&self, action: &PolicyAction) -> Judgement {
        let (decision, _decided_in) = self.evaluation.decision(self.index);
        let judged = |verdict, obstacle| Judgement::new(verdict, Some(obstacle));
        let planner_hold = if let PolicyDecision::Held { why } = decision { Some(why) } else { None };
        // A stop, a freeze, shadow mode or a pending approval.
        if let Some(obstacle) = self.deliberate_hold(action).or_else(|| self.pending_approval()) {
            return judged(Verdict::Held, obstacle);
        }
        if let Some(veto) = self.evaluation.veto(self.index) {
            return judged(self.verdict_on_veto(action, veto), vetoes::obstacle(veto));
        }
        if let Some(why) = planner_hold
            && holds::verdict(why) == Verdict::Held
        {
            // If no person has chosen the proposal's hold, it must not suppress the page.
            let is_unattended = matches!(why, HoldReason::Proposal { .. }) && self.is_held_unattended(action);
            let verdict = if is_unattended { Verdict::Unanswered } else { Verdict::Held };
            return judged(verdict, holds::obstacle(why, self.policy, action));
        }
        // A dead end, such as a pool at its `max`, outlasts the planner's cooldowns and budgets.
        if let Some(obstacle) = self.dead_end(action) {
            return judged(Verdict::Unanswered, obstacle);
        }
        if let Some(why) = planner_hold {
            let is_deliberate = self.is_deliberate_pace(action, why) || holds::turns_off(why, self.policy);
            let verdict = if is_deliberate { Verdict::Held } else { holds::verdict(why) };
            return judged(verdict, holds::obstacle(why, self.policy, action));
        }

        self.judge_derived_plan()
    }

    /// Judges a policy that nothing holds back, and that has therefore derived a plan.
    fn judge_derived_plan(&self) -> Judgement {
        let is_logged = self.newest_plan().is_some_and(|plan| self.is_of_recent_cycle(plan.document.seq));
        if is_logged {
            return Judgement::new(Verdict::InProgress, None);
        }
        let obstacle = super::plan::awaits_certificate("it is derived in every cycle, but never logged");
        Judgement::new(Verdict::Uncertified, Some(obstacle))
    }

    /// Classifies a veto of the policy's plan: `InProgress` if it ends by itself, `Held` if it needs no page
    /// of its own, and `Unanswered` if a person must step in.
    fn verdict_on_veto(&self, action: &PolicyAction, veto: &Veto) -> Verdict {
        match veto {
            // The next sample ends this veto.
            Veto::StaleSample { .. } => Verdict::InProgress,
            // The policy that made the pause pages already.
            Veto::PagedPause { paused_by } if self.is_acting(paused_by) => Verdict::Held,
            // The cap itself pages, once for all of a template's targets.
            Veto::PauseCap { .. } if self.pause_cap().is_some() => Verdict::Held,
            Veto::ScheduledPause { .. } | Veto::OwnName { needs_person: false, .. } => Verdict::Held,
            // Operators set the pace of approvals, and releasing idle capacity is never urgent.
            Veto::TooManyChanging { .. }
                if action.controls.approvals.needed > 0 || self.releases_idle_capacity(action) =>
            {
                Verdict::Held
            }
            Veto::TooManyChanging { .. }
            | Veto::ResumedByPerson { .. }
            | Veto::ResumedInPeriod { .. }
            | Veto::OwnName { needs_person: true, .. }
            | Veto::ResumedAtCap { .. }
            | Veto::MissingCompletions
            | Veto::PauseCap { .. }
            | Veto::PagedPause { .. }
            | Veto::PauseFromBeforeRestore
            | Veto::PauseFromBeforeReturn => Verdict::Unanswered,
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

    /// Returns what keeps the policy from acting on purpose, whether or not it has a symptom: shadow mode, a
    /// stop, a target that was deleted in its engine, or a calendar.
    pub(super) fn deliberate_hold(&self, action: &PolicyAction) -> Option<Box<Obstacle>> {
        let state = self.cycle.state();
        if let Some(shadow) = self.shadow_obstacle(action) {
            return Some(shadow);
        }
        if let Err(stop) = self.check_stops(action) {
            return Some(stop);
        }
        let now = state.now()?;
        // A target that a pattern added counts as deleted only while an agent's list of the engine's objects
        // confirms that. Otherwise it may have returned, and its symptom is unanswered.
        if let Some(target) = state.genesis().target(&action.target)
            && state.inventory().is_missing_now(target, now) == Some(true)
        {
            return Some(holds::leaving());
        }
        let why = calendar_hold(state.genesis(), self.policy, now)?;
        // A calendar that is out of date also blocks plans, but not on purpose.
        (holds::verdict(&why) == Verdict::Held).then(|| holds::obstacle(&why, self.policy, action))
    }

    /// Returns the hold on a member that its engine no longer lists.
    pub(super) fn leaving_obstacle(&self, action: &PolicyAction) -> Option<Box<Obstacle>> {
        let state = self.cycle.state();
        let target = state.genesis().target(&action.target)?;
        state.inventory().is_leaving(target, state.now()?).then(holds::leaving)
    }
}
