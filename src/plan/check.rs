//! The checker: invariants that no plan may break, whatever policies ask. It is written without the planner's
//! code and reads nothing but the plan, the snapshot with its genesis and the findings, so that a mistake in the planner is
//! refused here and not signed. It repairs nothing.
//!
//! # The invariants
//!
//! - **I1** The plan is of version 1, of the snapshot's cluster, epoch, cycle and agreed time.
//! - **I2** Its target is in the genesis and in the snapshot.
//! - **I3** It follows the target's newest logged plan, with a higher sequence number.
//! - **I4** The snapshot's window is confirmed.
//! - **I5** The desired state, the precondition and the rollback are of the target's kind.
//! - **I6** The precondition is the target's present state, and the plan changes it.
//! - **I7** Desired and rollback are within the target's bounds: so many slots, such a number, one of the choices; a retry reaches
//!   up to now, and no further back than the target allows.
//! - **I8** Slots and numbers change by at most the target's largest step; a retry covers nothing that the last one did. From I19
//!   on, what is said of slots is said of numbers too.
//! - **I9** The rollback is the precondition: it takes back what the plan changes, no more.
//! - **I10** The target's cooldown has passed since its last logged plan, unless this one takes it back. This rest and that of
//!   I15 are longer, up to an hour, by the whole windows in as many 1024ths of them as the first byte is of SHA-256 over the
//!   target's name, its newest plan's number and that plan's digest.
//! - **I11** The target gets at most its number of plans in 60 minutes of agreed time, this one included, unless this
//!   one takes the last one back.
//! - **I12** It may be applied from now on, expires later than now, and at most a day later.
//! - **I13** It is judged after now.
//! - **I14** The limits it carries are the target's.
//! - **I15** The policy it names is in the genesis, acts on this target, has this risk class, and
//!   has rested for its own cooldown since the target's last plan by it, twice as long (at most an hour) for each of its
//!   plans in a row that made things worse; or the plan takes the last one back.
//! - **I16** It is no larger than a document may be.
//! - **I17** No operator has stopped its target.
//! - **I18** The policy that it names acts: it is not in shadow, and above low risk one of its witnesses sees only sources of
//!   owners of whose sources it sees none itself.
//! - **I19** Slots change by at most that policy's own largest step.
//! - **I20** That policy is not paused in the direction in which slots change, unless the plan takes back.
//! - **I21** A plan that says that it takes back leads from the state that the target's failed plan made to the one that it
//!   carries as the way back, names the same policy, and that policy lets its plans be taken back.
//! - **I22** Any other plan is by a policy of which fewer than four plans in a row made things worse, none waits to be
//!   judged, and that has had fewer plans in 60 minutes than it may.
//! - **I23** Any other plan moves slots by no less than the policy's dead band, and by no more than the policy may still
//!   move them in this direction in 60 minutes.
//! - **I24** Any other plan moves slots no earlier after a plan that moved them the other way than the policy says.
//! - **I25** Any other plan leaves no more targets changing, its own included, than its policy's share of all and the cluster's,
//!   unless its own is the only one.
//! - **I26** A plan that says that it falls back is by a policy with a fallback, and leads to its state or nearer to it; no plan of the
//!   last 60 minutes by that policy has fallen back to there.
//! - **I27** A notice names the policy that the plan names, and a symptom that began by now and that people were not last told of.
//! - **I28** The metrics do not contradict the present state of its target.
//! - **I29** Any other plan is by a policy each of whose witnesses has a finding in the snapshot's window that is proven.
//! - **I30** Its policy asks for at least one approval at medium risk and two at high. Any other plan neither expires nor is
//!   judged before the time for its approvals is over, and is not made while another one waits for its own, or while the
//!   target's newest plan is to be judged.
//! - **I31** Something was found for its policy: for a fallback, that it is blind in the snapshot's window; for any other plan but
//!   one that takes back, a symptom that is proven there, or in an earlier window when tasks are retried.
//! - **I32** Any other plan is not by an instance of a halted template, and not for events that were answered. Its target is not contested,
//!   backing off, or within its cooldown after a manual change. It resumes a manual pause only if its policy says so.

use serde::Serialize;
use std::collections::BTreeMap;

use quorate_documents::{
    finding::{Finding, Symptom},
    genesis::LONGEST_EXPIRY,
    plan::{DesiredState, Limits, Plan, Reason},
    policy::{
        Action, Change, Condition, Controls, Direction, IfWorse, Mode, Policy, Risk, Target, TargetKind, Way,
        notice_name,
    },
};
use quorate_knowledge::windows::{
    restraints::Restraints,
    snapshot::{Finality, Snapshot, TargetState},
};
use quorate_types::{Digest, MAX_DOCUMENT_BYTES, Millis, TargetId};

/// An invariant that a plan breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Violation {
    /// I1.
    #[error("I1: it belongs to another version, cluster, epoch, cycle or time")]
    Identity,
    /// I2.
    #[error("I2: its target is not known")]
    UnknownTarget,
    /// I3.
    #[error("I3: it does not follow the target's newest plan")]
    Order,
    /// I4.
    #[error("I4: the window is not confirmed")]
    Unconfirmed,
    /// I5.
    #[error("I5: a state is not of the target's kind")]
    Kind,
    /// I6.
    #[error("I6: the precondition is not the present state, or nothing changes")]
    Precondition,
    /// I7.
    #[error("I7: slots or a retry's span are outside the target's bounds")]
    Bounds,
    /// I8.
    #[error("I8: slots change by more than the largest step, or failures are retried twice")]
    Step,
    /// I9.
    #[error("I9: the rollback is not the precondition")]
    Rollback,
    /// I10.
    #[error("I10: the target's cooldown has not passed")]
    Cooldown,
    /// I11.
    #[error("I11: the target has had its plans for the hour")]
    PlansPerHour,
    /// I12.
    #[error("I12: the time in which it may be applied is not sane")]
    Expiry,
    /// I13.
    #[error("I13: it is judged before it can be applied")]
    Verification,
    /// I14.
    #[error("I14: the limits are not the target's")]
    Limits,
    /// I15.
    #[error("I15: no policy in the genesis may ask for it now")]
    Policy,
    /// I16.
    #[error("I16: it is too large")]
    Size,
    /// I17.
    #[error("I17: an operator has stopped the target")]
    Stopped,
    /// I18.
    #[error("I18: its policy is in shadow, or has no witness of another owner")]
    Shadow,
    /// I19.
    #[error("I19: slots change by more than its policy's largest step")]
    PolicyStep,
    /// I20.
    #[error("I20: its policy is paused in this direction")]
    Direction,
    /// I21.
    #[error("I21: it says that it takes back, and does not, or may not")]
    TakesBack,
    /// I22.
    #[error("I22: its policy keeps failing, waits to be judged, or has had its plans for the hour")]
    PolicyBudget,
    /// I23.
    #[error("I23: slots change by less than its policy's dead band, or more than it may move in an hour")]
    PolicySlots,
    /// I24.
    #[error("I24: slots turn round sooner than its policy may")]
    Reversal,
    /// I25.
    #[error("I25: too many targets would be changing at once")]
    BlastRadius,
    /// I26.
    #[error("I26: it says that it falls back, and does not, or did so a short while ago")]
    FallsBack,
    /// I27.
    #[error("I27: people were told of it, or it is another policy's symptom")]
    Notice,
    /// I28.
    #[error("I28: the metrics contradict the target's present state")]
    Contradicted,
    /// I29.
    #[error("I29: a witness of its policy has found nothing that is proven")]
    Witness,
    /// I30.
    #[error(
        "I30: its policy asks for too few approvals, leaves no time for them, or another plan waits for its own"
    )]
    Approvals,
    /// I31.
    #[error("I31: nothing was found that asks for it")]
    Unfounded,
    /// I32.
    #[error("I32: a manual change, a backoff or a halt holds it back")]
    Restrained,
}

/// Checks a plan against every invariant.
///
/// # Errors
/// All the invariants that it breaks, in order.
pub fn check(plan: &Plan, snapshot: &Snapshot<'_>, findings: &[Finding]) -> Result<(), Vec<Violation>> {
    check_with(plan, &Facts::of(snapshot, findings))
}

/// What the plans of one cycle are checked against, indexed once for all of them.
#[derive(Debug)]
pub struct Facts<'a> {
    snapshot: &'a Snapshot<'a>,
    by_digest: BTreeMap<Digest, &'a Policy>,
    by_name: BTreeMap<&'a str, &'a Policy>,
    /// By their policies' names.
    findings: BTreeMap<&'a str, Vec<&'a Finding>>,
    /// How many targets are changing.
    changing: u64,
    /// For each instance that acts on its own target: how many of its template's targets are changing, and how many there are.
    sets: BTreeMap<&'a str, (u64, u64)>,
}

impl<'a> Facts<'a> {
    /// Indexes a snapshot and its findings.
    #[must_use]
    pub fn of(snapshot: &'a Snapshot<'a>, all: &'a [Finding]) -> Self {
        let policies = || snapshot.genesis.policies.iter();
        let mut findings: BTreeMap<&str, Vec<&Finding>> = BTreeMap::new();
        for finding in all {
            if let Some(policy) = &finding.policy {
                findings.entry(policy).or_default().push(finding);
            }
        }
        Self {
            snapshot,
            by_digest: policies().map(|policy| (Digest::of_value(policy), policy)).collect(),
            by_name: policies().map(|policy| (policy.name.as_str(), policy)).collect(),
            findings,
            sets: sets(snapshot),
            changing: snapshot.targets.values().filter(|state| state.changing_until.is_some()).count() as u64,
        }
    }

    fn findings_of(&self, policy: &str) -> impl Iterator<Item = &Finding> {
        self.findings.get(policy).into_iter().flatten().copied()
    }
}

/// As [`check`], at a cost that does not depend on how many targets, policies and findings there are.
///
/// # Errors
/// All the invariants that it breaks, in order.
#[expect(clippy::too_many_lines, reason = "one row for each invariant")]
pub fn check_with(plan: &Plan, facts: &Facts<'_>) -> Result<(), Vec<Violation>> {
    let snapshot = facts.snapshot;
    let target = snapshot.genesis.target(&plan.target);
    let state = snapshot.targets.get(&plan.target);
    let (Some(target), Some(state)) = (target, state) else {
        return Err(vec![Violation::UnknownTarget]);
    };
    let named = facts.by_digest.get(&plan.policy).copied();
    // Where there is no such policy, I15 is broken, and the rest hangs on nothing.
    let controls = named.and_then(|policy| policy.action.as_ref()).map(|action| &action.controls);
    let takes_back = plan.reason == Reason::Rollback;
    let rows = [
        (Violation::Identity, identity_holds(plan, snapshot)),
        (Violation::Order, plan.prev == state.newest_plan && plan.seq > state.newest_seq),
        (Violation::Unconfirmed, snapshot.finality == Finality::Confirmed),
        (Violation::Kind, states(plan).iter().all(|state| is_of_kind(state, &target.kind))),
        (
            Violation::Precondition,
            plan.preconditions.state == state.state && plan.desired != plan.preconditions.state,
        ),
        (
            Violation::Bounds,
            in_bounds(plan.desired, &target.kind)
                && in_bounds(plan.rollback, &target.kind)
                && span_is_allowed(plan, target),
        ),
        (Violation::Step, step_is_allowed(plan, target)),
        (Violation::Rollback, plan.rollback == plan.preconditions.state),
        (Violation::Cooldown, takes_back || has_rested(&target.id, state, target.cooldown, None, snapshot)),
        (
            Violation::PlansPerHour,
            takes_back || logged_this_hour(state, None, snapshot) < u64::from(target.plans_per_hour),
        ),
        (Violation::Expiry, expiry_is_sane(plan)),
        (Violation::Verification, plan.verify.by > plan.issued_at),
        (Violation::Limits, limits_are_the_targets(plan, target)),
        (Violation::Policy, named.is_some_and(|policy| may_ask(plan, policy, state, snapshot))),
        (Violation::Size, plan.to_bytes().len() <= MAX_DOCUMENT_BYTES),
        (Violation::Stopped, !snapshot.stopped.contains_key(&plan.target)),
        (
            Violation::Shadow,
            target.mode == Mode::Act && named.is_none_or(|policy| is_let_out_of_shadow(policy, facts)),
        ),
        (Violation::PolicyStep, controls.is_none_or(|controls| is_within_own_step(plan, controls))),
        (
            Violation::Direction,
            takes_back || controls.is_none_or(|controls| direction_is_open(plan, controls)),
        ),
        (
            Violation::TakesBack,
            !takes_back || controls.is_none_or(|controls| is_the_way_back(plan, state, controls, snapshot)),
        ),
        (
            Violation::PolicyBudget,
            takes_back || named.is_none_or(|policy| has_budget(policy, state, snapshot)),
        ),
        (
            Violation::PolicySlots,
            takes_back || named.is_none_or(|policy| may_move_so_many(plan, policy, state, snapshot)),
        ),
        (
            Violation::Reversal,
            takes_back || controls.is_none_or(|controls| may_turn(plan, controls, state, snapshot)),
        ),
        (
            Violation::BlastRadius,
            takes_back || named.is_none_or(|policy| few_are_changing(plan, policy, state, facts)),
        ),
        (Violation::FallsBack, named.is_none_or(|policy| may_fall_back(plan, policy, state, snapshot))),
        (Violation::Notice, named.is_none_or(|policy| is_news(plan, policy, state))),
        (Violation::Contradicted, state.contradiction.is_none()),
        (Violation::Witness, takes_back || named.is_none_or(|policy| is_witnessed(policy, facts))),
        (Violation::Approvals, named.is_none_or(|policy| leaves_it_to_people(plan, policy, state, snapshot))),
        (Violation::Unfounded, takes_back || named.is_none_or(|policy| is_founded(plan, policy, facts))),
        (
            Violation::Restrained,
            takes_back || named.is_none_or(|policy| is_unrestrained(plan, policy, target, snapshot)),
        ),
    ];
    let broken: Vec<Violation> =
        rows.into_iter().filter(|(_, holds)| !holds).map(|(violation, _)| violation).collect();
    if broken.is_empty() { Ok(()) } else { Err(broken) }
}

fn identity_holds(plan: &Plan, snapshot: &Snapshot<'_>) -> bool {
    plan.v == 1
        && plan.cluster == snapshot.cluster
        && plan.epoch == snapshot.epoch
        && plan.seq == snapshot.cycle
        && plan.issued_at == snapshot.now
}

const fn states(plan: &Plan) -> [DesiredState; 3] {
    [plan.desired, plan.preconditions.state, plan.rollback]
}

const fn is_of_kind(state: &DesiredState, kind: &TargetKind) -> bool {
    match state {
        DesiredState::Slots { .. } => matches!(kind, TargetKind::Pool { .. }),
        DesiredState::Paused {} | DesiredState::Running {} => matches!(kind, TargetKind::Switch { .. }),
        DesiredState::Retried { .. } => matches!(kind, TargetKind::Tasks { .. }),
        DesiredState::Number { .. } => matches!(kind, TargetKind::Number { .. }),
        DesiredState::Chosen { .. } => matches!(kind, TargetKind::Choice { .. }),
        DesiredState::Untold {} | DesiredState::Told { .. } => matches!(kind, TargetKind::Notice),
    }
}

/// Whether a state is within the bounds of its kind. One of another kind breaks I5.
fn in_bounds(state: DesiredState, kind: &TargetKind) -> bool {
    match (state, kind) {
        (DesiredState::Slots { slots: amount }, TargetKind::Pool { min, max, .. })
        | (DesiredState::Number { value: amount }, TargetKind::Number { min, max, .. }) => {
            *min <= amount && amount <= *max
        }
        (DesiredState::Chosen { choice }, TargetKind::Choice { values, .. }) => values.contains(&choice),
        (_, _) => true,
    }
}

/// Whether a retry reaches from some moment that is not too long ago up to now. Other plans have no span.
fn span_is_allowed(plan: &Plan, target: &Target) -> bool {
    let (DesiredState::Retried { after, until }, TargetKind::Tasks { within, .. }) =
        (plan.desired, &target.kind)
    else {
        return true;
    };
    after < until && until == plan.issued_at && until.since(after) <= *within
}

fn step_is_allowed(plan: &Plan, target: &Target) -> bool {
    match (plan.preconditions.state, plan.desired, &target.kind) {
        (
            DesiredState::Slots { slots: before },
            DesiredState::Slots { slots: after },
            TargetKind::Pool { max_step, .. },
        )
        | (
            DesiredState::Number { value: before },
            DesiredState::Number { value: after },
            TargetKind::Number { max_step, .. },
        ) => before.abs_diff(after) <= *max_step,
        (
            DesiredState::Retried { until: before, .. },
            DesiredState::Retried { after, .. },
            TargetKind::Tasks { .. },
        ) => before <= after,
        // States of another kind break I5, and the others have no steps.
        (_, _, _) => true,
    }
}

/// Whether a notice tells people something new of its own policy. Other plans tell nothing.
fn is_news(plan: &Plan, named: &Policy, state: &TargetState) -> bool {
    let DesiredState::Told { policy, since } = plan.desired else { return true };
    let last =
        state.records.iter().find(|(name, _)| **name == named.name).and_then(|(_, record)| record.told);
    Some(policy) == notice_name(&named.name)
        && since <= plan.issued_at
        && last.is_none_or(|last| last != since)
}

/// Whether so much time has passed since the target's last plan, by that policy if one is named, and what the newest plan adds.
fn has_rested(
    target: &TargetId,
    state: &TargetState,
    cooldown: Millis,
    policy: Option<&str>,
    snapshot: &Snapshot<'_>,
) -> bool {
    let hash = Digest::of_value(&(target.as_str(), state.newest_seq.number(), state.newest_plan));
    let [parts, ..] = *hash.as_bytes();
    let share = cooldown.times(u64::from(parts)).as_millis() / 1024;
    let broken_window = share.checked_rem(snapshot.genesis.parameters.window.as_millis()).unwrap_or(share);
    let rest = Millis::from_secs(3600).min(cooldown.plus(Millis::new(share - broken_window)));
    for logged in &state.recent_plans {
        if policy.is_some_and(|name| name != logged.policy) {
            continue;
        }
        if snapshot.now.since(logged.at) < rest {
            return false;
        }
    }
    true
}

/// How many plans for the target were logged in the last 60 minutes, by that policy if one is named.
fn logged_this_hour(state: &TargetState, policy: Option<&str>, snapshot: &Snapshot<'_>) -> u64 {
    let mut counted = 0;
    for logged in &state.recent_plans {
        let is_counted = policy.is_none_or(|name| name == logged.policy);
        if is_counted && snapshot.now.since(logged.at) < Millis::from_secs(3600) {
            counted += 1;
        }
    }
    counted
}

fn expiry_is_sane(plan: &Plan) -> bool {
    plan.not_before == plan.issued_at
        && plan.expires_at > plan.not_before
        && plan.expires_at.since(plan.issued_at) <= LONGEST_EXPIRY
}

fn limits_are_the_targets(plan: &Plan, target: &Target) -> bool {
    match &target.kind {
        &TargetKind::Pool { min, max, max_step, initial: _ } => {
            plan.limits == Limits::Slots { min, max, max_step }
        }
        TargetKind::Switch { .. } => plan.limits == Limits::Switch {},
        &TargetKind::Tasks { most, within } => plan.limits == Limits::Tasks { most, within },
        TargetKind::Number { unit, initial: _, min, max, max_step } => {
            let (unit, min, max, max_step) = (unit.clone(), *min, *max, *max_step);
            plan.limits == Limits::Number { unit, min, max, max_step }
        }
        TargetKind::Choice { initial: _, values } => {
            matches!(&plan.limits, Limits::Choice { values: carried } if carried == values)
        }
        TargetKind::Notice => plan.limits == Limits::Notice {},
        TargetKind::Removed => false,
    }
}

fn may_ask(plan: &Plan, policy: &Policy, state: &TargetState, snapshot: &Snapshot<'_>) -> bool {
    policy.action.as_ref().is_some_and(|action| {
        let rest = long_rest(policy, action, state);
        action.target == plan.target
            && action.risk == plan.risk
            && (plan.reason == Reason::Rollback
                || has_rested(&plan.target, state, rest, Some(&policy.name), snapshot))
    })
}

fn is_let_out_of_shadow(policy: &Policy, facts: &Facts<'_>) -> bool {
    let Some(action) = &policy.action else { return true };
    if action.controls.mode == Mode::Shadow {
        return false;
    }
    if action.risk == Risk::Low {
        return true;
    }
    let Some(own) = owners_seen(policy, facts) else { return false };
    action.witnesses.iter().filter_map(|name| facts.by_name.get(name.as_str())).any(|witness| {
        owners_seen(witness, facts).is_some_and(|others| others.iter().all(|other| !own.contains(other)))
    })
}

/// The owners of all sources whose series a policy reads, itself or through the findings that it asks for; `None` when one of
/// them is not known.
fn owners_seen<'a>(policy: &Policy, facts: &Facts<'a>) -> Option<Vec<&'a str>> {
    let snapshot = facts.snapshot;
    let (mut owners, mut heard, mut unread) = (Vec::new(), Vec::new(), vec![policy]);
    while let Some(next) = unread.pop() {
        if heard.contains(&next.name.as_str()) {
            continue;
        }
        heard.push(next.name.as_str());
        for selector in next.selectors() {
            let source = selector.source.as_ref()?;
            let place = snapshot.genesis.sources.binary_search_by(|bound| bound.id.cmp(source)).ok()?;
            owners.push(snapshot.genesis.sources.get(place)?.owner.as_str());
        }
        if let Condition::Expression { expression, .. } = &next.condition {
            for (_, name) in expression.asked() {
                unread.push(facts.by_name.get(name)?);
            }
        }
    }
    Some(owners)
}

const fn holds_for_all(symptom: Symptom) -> bool {
    match symptom {
        Symptom::Threshold
        | Symptom::Absence
        | Symptom::Capacity
        | Symptom::Expression
        | Symptom::Novelty
        | Symptom::Holt
        | Symptom::Range
        | Symptom::LevelShift
        | Symptom::BurnRate
        | Symptom::Limit
        | Symptom::Stall
        | Symptom::Outlier => true,
        Symptom::Disputed
        | Symptom::Unconfirmed
        | Symptom::Gap
        | Symptom::Blind
        | Symptom::Withheld
        | Symptom::Contradicted => false,
    }
}

fn is_founded(plan: &Plan, policy: &Policy, facts: &Facts<'_>) -> bool {
    facts.findings_of(&policy.name).any(|finding| {
        let is_new = finding.window == facts.snapshot.window;
        match (plan.reason, plan.desired) {
            (Reason::Fallback, _) => is_new && finding.symptom == Symptom::Blind,
            (_, DesiredState::Retried { .. }) => holds_for_all(finding.symptom),
            (_, _) => is_new && holds_for_all(finding.symptom),
        }
    })
}

fn is_witnessed(policy: &Policy, facts: &Facts<'_>) -> bool {
    let is_proof =
        |finding: &Finding| holds_for_all(finding.symptom) && finding.window == facts.snapshot.window;
    let mut witnesses = policy.action.iter().flat_map(|action| &action.witnesses);
    witnesses.all(|witness| facts.findings_of(witness).any(is_proof))
}

fn leaves_it_to_people(plan: &Plan, policy: &Policy, state: &TargetState, snapshot: &Snapshot<'_>) -> bool {
    let Some(action) = &policy.action else { return true };
    let fewest = match action.risk {
        Risk::Low => 0,
        Risk::Medium => 1,
        Risk::High => 2,
    };
    let asked = action.controls.approvals;
    // What may wait for long must not end the judgement of what is in force.
    let others_wait = snapshot.awaiting.contains_key(&plan.target) || state.judging.is_some();
    let has_time = plan.expires_at.since(plan.issued_at) > asked.within
        && plan.verify.by.since(plan.issued_at) > asked.within;
    asked.needed >= fewest
        && (plan.reason == Reason::Rollback || asked.needed == 0 || (has_time && !others_wait))
}

fn failures_in_a_row(policy: &Policy, state: &TargetState) -> u32 {
    match state.records.get(&policy.name) {
        Some(record) => record.failures_in_a_row,
        None => 0,
    }
}

fn long_rest(policy: &Policy, action: &Action, state: &TargetState) -> Millis {
    let hour = Millis::from_secs(3600);
    let mut rest = action.cooldown;
    for _ in 0..failures_in_a_row(policy, state).min(4) {
        rest = rest.plus(rest);
    }
    if rest < hour { rest } else { hour }
}

fn is_unrestrained(plan: &Plan, policy: &Policy, target: &Target, snapshot: &Snapshot<'_>) -> bool {
    let Restraints { targets, halts, answered } = &snapshot.restraints;
    let is_halted = policy.name.split_once('@').is_some_and(|(template, _)| halts.contains_key(template));
    let is_fallback = plan.reason == Reason::Fallback;
    let overrules_people =
        !is_fallback && policy.action.as_ref().is_some_and(|it| it.change == Change::ResumeManualPause);
    let is_free = targets.get(&plan.target).is_none_or(|own| {
        own.resets < 3
            && own.backoff_until.is_none_or(|until| until <= snapshot.now)
            && own
                .changed_by_hand
                .is_none_or(|at| at <= snapshot.now && snapshot.now.since(at) >= target.cooldown)
            && (!own.is_paused_by_hand || overrules_people)
    });
    is_free && !is_halted && (is_fallback || !answered.contains(&policy.name))
}

fn is_the_way_back(plan: &Plan, state: &TargetState, controls: &Controls, snapshot: &Snapshot<'_>) -> bool {
    let ends_pause = plan.desired == DesiredState::Running {} && snapshot.genesis.rules.protects_pauses();
    state.failed.as_ref().is_some_and(|failed| {
        failed.policy == plan.policy
            && failed.made == plan.preconditions.state
            && failed.back == plan.desired
            && (controls.if_worse == IfWorse::Resume || controls.if_worse == IfWorse::Rollback && !ends_pause)
            && !matches!(
                plan.desired,
                DesiredState::Retried { .. } | DesiredState::Untold {} | DesiredState::Told { .. }
            )
    })
}

fn has_budget(policy: &Policy, state: &TargetState, snapshot: &Snapshot<'_>) -> bool {
    let Some(most) = policy.action.as_ref().map(|action| action.controls.plans_per_hour) else {
        return true;
    };
    let so_far = logged_this_hour(state, Some(&policy.name), snapshot);
    let waits = state.judging.as_ref().is_some_and(|judging| judging.policy == policy.name);
    failures_in_a_row(policy, state) < 4 && !waits && most.is_none_or(|most| so_far < u64::from(most))
}

/// Slots, or what a number counts, added and taken away by going from one state to another.
fn moved(from: DesiredState, to: DesiredState) -> (u64, u64) {
    match (from, to) {
        (DesiredState::Slots { slots: from }, DesiredState::Slots { slots: to })
        | (DesiredState::Number { value: from }, DesiredState::Number { value: to }) => {
            (u64::from(to.saturating_sub(from)), u64::from(from.saturating_sub(to)))
        }
        // Nothing else is counted.
        (_, _) => (0, 0),
    }
}

fn may_move_so_many(plan: &Plan, policy: &Policy, state: &TargetState, snapshot: &Snapshot<'_>) -> bool {
    let Some(controls) = policy.action.as_ref().map(|action| &action.controls) else { return true };
    let (mut added, mut taken) = moved(plan.preconditions.state, plan.desired);
    let band = |moved: u64, of: &Direction| moved > 0 && moved < u64::from(of.dead_band);
    if band(added, &controls.up) || band(taken, &controls.down) {
        return false;
    }
    for logged in &state.recent_plans {
        let counts = logged.policy == policy.name && snapshot.now.since(logged.at) < Millis::from_secs(3600);
        let (more, fewer) = if counts { moved(logged.from, logged.to) } else { (0, 0) };
        // What the other direction has used up does not concern this plan.
        added += if added > 0 { more } else { 0 };
        taken += if taken > 0 { fewer } else { 0 };
    }
    let fits = |sum: u64, most: Option<u32>| most.is_none_or(|most| sum <= u64::from(most));
    fits(added, controls.up.slots_per_hour) && fits(taken, controls.down.slots_per_hour)
}

fn may_turn(plan: &Plan, controls: &Controls, state: &TargetState, snapshot: &Snapshot<'_>) -> bool {
    let (added, taken) = moved(plan.preconditions.state, plan.desired);
    state.recent_plans.iter().all(|logged| {
        let (more, fewer) = moved(logged.from, logged.to);
        let ago = snapshot.now.since(logged.at);
        let turns_up = added > 0 && fewer > 0 && ago < controls.up.after_reversal;
        let turns_down = taken > 0 && more > 0 && ago < controls.down.after_reversal;
        !turns_up && !turns_down
    })
}

fn sets<'a>(snapshot: &Snapshot<'a>) -> BTreeMap<&'a str, (u64, u64)> {
    let mut sets = BTreeMap::new();
    for template in snapshot.genesis.templates().iter().filter(|template| template.policy.acts_on_each()) {
        let instances = &snapshot.genesis.policies[template.places.clone()];
        let states =
            instances.iter().filter_map(|policy| snapshot.targets.get(&policy.action.as_ref()?.target));
        let changing = states.filter(|state| state.changing_until.is_some()).count() as u64;
        sets.extend(
            instances.iter().map(|policy| (policy.name.as_str(), (changing, instances.len() as u64))),
        );
    }
    sets
}

fn few_are_changing(plan: &Plan, policy: &Policy, state: &TargetState, facts: &Facts<'_>) -> bool {
    if matches!(plan.desired, DesiredState::Told { .. }) {
        return true;
    }
    let snapshot = facts.snapshot;
    let Some(action) = &policy.action else { return true };
    let all = (facts.changing, snapshot.targets.len() as u64);
    let own = facts.sets.get(policy.name.as_str()).copied().unwrap_or(all);
    let fits = |(changing, targets): (u64, u64), share: u32| {
        let changing = changing + u64::from(state.changing_until.is_none());
        changing == 1 || changing * 1000 <= u64::from(share) * targets
    };
    fits(all, snapshot.genesis.parameters.changing_milli)
        && action.controls.changing_milli.is_none_or(|share| fits(own, share))
}

fn may_fall_back(plan: &Plan, policy: &Policy, state: &TargetState, snapshot: &Snapshot<'_>) -> bool {
    if plan.reason != Reason::Fallback {
        return true;
    }
    let Some(fallback) = policy.action.as_ref().and_then(|action| action.controls.fallback) else {
        return false;
    };
    let is_there = |reached: DesiredState| match (fallback.change, reached) {
        (
            Change::SetSlots(whole),
            DesiredState::Slots { slots: amount } | DesiredState::Number { value: amount },
        ) => amount == whole,
        (Change::Choose(wanted), DesiredState::Chosen { choice }) => choice == wanted,
        (Change::Pause, DesiredState::Paused {}) | (Change::Resume, DesiredState::Running {}) => true,
        (_, _) => false,
    };
    let is_nearer = match (fallback.change, plan.preconditions.state, plan.desired) {
        (Change::SetSlots(whole), DesiredState::Slots { slots: from }, DesiredState::Slots { slots: to })
        | (
            Change::SetSlots(whole),
            DesiredState::Number { value: from },
            DesiredState::Number { value: to },
        ) => (from < to && to <= whole) || (whole <= to && to < from),
        (_, _, _) => is_there(plan.desired),
    };
    let was_there = state.recent_plans.iter().any(|logged| {
        logged.policy == policy.name
            && logged.reason == Reason::Fallback
            && logged.applied
            && is_there(logged.to)
            && snapshot.now.since(logged.at) < Millis::from_secs(3600)
    });
    is_nearer && !was_there
}

fn is_within_own_step(plan: &Plan, controls: &Controls) -> bool {
    let (added, taken) = moved(plan.preconditions.state, plan.desired);
    controls.max_step.is_none_or(|most| added.max(taken) <= u64::from(most))
}

fn direction_is_open(plan: &Plan, controls: &Controls) -> bool {
    let (added, taken) = moved(plan.preconditions.state, plan.desired);
    (added == 0 || controls.up.way == Way::Open) && (taken == 0 || controls.down.way == Way::Open)
}

#[cfg(test)]
mod tests;
