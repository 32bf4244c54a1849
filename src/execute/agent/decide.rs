//! Decides an agent's next step from its state, the documents that it received, its clocks and the target's
//! observed state. The parent module lists the rules.
//!
//! These functions have no side effects and keep no state. Invariant: [`AgentStep::Apply`] is returned only
//! after every rule has passed.

mod stale;

use std::{cmp::Ordering, fmt};

use super::{
    limits::is_within_limits,
    state::{AcceptedPlan, AgentState, ApplyGoal, Equivocation, HeadHighWaterMark, PlanProgress},
};
use quorate_documents::{
    certified::{CertificateError, Certified},
    head::{Head, HeadEntry, Mode},
    plan::{DesiredState, Plan},
    receipt::Refusal,
    root::Roots,
};
use quorate_types::{
    CycleNumber, Digest, Envelope, Epoch, HeadNumber, Millis, Shard, TargetId, UnixMillis, from_strict_json,
};

/// The trusted configuration that an operator gave the agent.
#[derive(Clone, Debug)]
pub struct TrustConfig {
    /// The root that the operator configured the agent to trust, and its verified successors.
    pub roots: Roots,
    /// The target that the agent is responsible for.
    pub target: TargetId,
    pub shard: Shard,
    /// How long the agent may go without receiving a newer head before it treats its newest head as stale.
    pub stale_after: Millis,
    /// The maximum difference between the wall clock and the newest head's time.
    pub clock_tolerance: Millis,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeadRefusal {
    /// AGENT-1: the head is not certified for this cluster and epoch.
    #[error("head: {0}")]
    NotCertified(#[from] CertificateError),
    /// AGENT-10: the head is not from the newest epoch that the agent knows. This also happens if an honest
    /// replica is behind or ahead of the agent.
    #[error("head: it is from epoch {got}, but this agent's newest root is for epoch {newest}")]
    OtherEpoch { got: Epoch, newest: Epoch },
    /// AGENT-1: the head is for a different shard.
    #[error("head: it is for shard {got}, not {expected}")]
    OtherShard { got: Shard, expected: Shard },
    /// AGENT-1: the head does not name the target, or names it more than once.
    #[error("head: it does not name target {0} exactly once")]
    NotNamed(TargetId),
    /// AGENT-2: the agent has already accepted a newer head. Any lagging replica causes this, so it does not
    /// indicate an attack.
    #[error("head: number {got} is lower than {newest}, which the agent has already accepted")]
    GoneBack { got: HeadNumber, newest: HeadNumber },
    /// AGENT-2: the head has the same number as the newest head that the agent has accepted, but different
    /// contents.
    #[error("head: two different heads have the number {number}")]
    Equivocation { number: HeadNumber, proof: Box<Equivocation> },
}

/// Verifies a head and checks it against the newest head that the agent has accepted (AGENT-1 and AGENT-2).
pub fn admit_head(
    trust: &TrustConfig,
    newest: Option<&HeadHighWaterMark>,
    envelope: &[u8],
) -> Result<Certified<Head>, HeadRefusal> {
    let head = verify_head(&trust.roots, envelope)?;
    let document = head.document();
    if document.shard != trust.shard {
        return Err(HeadRefusal::OtherShard { got: document.shard, expected: trust.shard });
    }
    if find_head_entry(document, &trust.target).is_none() {
        return Err(HeadRefusal::NotNamed(trust.target.clone()));
    }
    check_high_water_mark(newest, head)
}

/// Verifies a head of any shard against the newest root (AGENT-1 and AGENT-10).
///
/// # Errors
/// Returns [`HeadRefusal::NotCertified`] or [`HeadRefusal::OtherEpoch`].
pub fn verify_head(roots: &Roots, envelope: &[u8]) -> Result<Certified<Head>, HeadRefusal> {
    let committee = roots.newest_root().committee();
    Certified::<Head>::verify(envelope, committee).map_err(|error| {
        match plausible_other_epoch(roots, envelope) {
            Some(got) => HeadRefusal::OtherEpoch { got, newest: committee.epoch() },
            None => error.into(),
        }
    })
}

/// Checks that a head is not older than, and does not contradict, the newest head accepted for its shard
/// (AGENT-2).
///
/// # Errors
/// Returns [`HeadRefusal::GoneBack`] if the head is older, or [`HeadRefusal::Equivocation`] if it has the
/// same number but different contents.
pub fn check_high_water_mark(
    newest: Option<&HeadHighWaterMark>,
    head: Certified<Head>,
) -> Result<Certified<Head>, HeadRefusal> {
    let Some(newest) = newest else { return Ok(head) };
    let document = head.document();
    let got = (document.epoch, document.number);
    let known = (newest.epoch, newest.number);
    if got < known {
        return Err(HeadRefusal::GoneBack { got: document.number, newest: newest.number });
    }
    if got == known && head.digest() != newest.digest {
        let proof = Equivocation { kept: newest.envelope.clone(), other: head.envelope().clone() };
        return Err(HeadRefusal::Equivocation { number: newest.number, proof: Box::new(proof) });
    }
    Ok(head)
}

/// Returns the epoch that a head names, if the head could be valid in that epoch. If the agent has that
/// epoch's root, the signatures must verify. Otherwise the head must name this cluster and a future epoch.
fn plausible_other_epoch(roots: &Roots, envelope: &[u8]) -> Option<Epoch> {
    let envelope = Envelope::from_json(envelope).ok()?;
    let Head { cluster, epoch, .. } = from_strict_json(envelope.unverified_body()).ok()?;
    let newest = roots.newest_root().committee();
    let is_plausible = match roots.root_for_epoch(epoch) {
        Some(root) => Certified::<Head>::verify_envelope(envelope, root.committee()).is_ok(),
        // The agent has no root for that epoch yet, so it cannot check the signatures.
        None => cluster == newest.cluster() && epoch > newest.epoch(),
    };
    is_plausible.then_some(epoch)
}

/// Returns the head with the highest (epoch, number) among verified heads from different replicas.
///
/// # Errors
/// Returns [`Equivocation`] if a head has the number of the newest one before it in the list, but differs.
pub fn newest_head(heads: Vec<Certified<Head>>) -> Result<Option<Certified<Head>>, Box<Equivocation>> {
    let rank = |head: &Certified<Head>| (head.document().epoch, head.document().number);
    let mut newest: Option<Certified<Head>> = None;
    for head in heads {
        match &newest {
            Some(known) if rank(known) == rank(&head) && known.digest() != head.digest() => {
                let kept = known.envelope().clone();
                let other = head.envelope().clone();
                return Err(Box::new(Equivocation { kept, other }));
            }
            Some(known) if rank(known) >= rank(&head) => {}
            Some(_) | None => newest = Some(head),
        }
    }
    Ok(newest)
}

/// Returns the target's entry in a head, if the head names the target exactly once.
pub fn find_head_entry<'a>(head: &'a Head, target: &TargetId) -> Option<&'a HeadEntry> {
    let mut named = head.targets.iter().filter(|entry| entry.target == *target);
    let first = named.next()?;
    if named.next().is_some() { None } else { Some(first) }
}

/// Tracks when the agent last received a head with a higher number, on the monotonic clock (AGENT-3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeadFreshnessTracker {
    newest: Option<(Epoch, HeadNumber)>,
    advanced_at: Millis,
    /// How many times the agent has received a head with a higher number since it started. The first head may
    /// be old when it arrives, but later heads arrive as soon as they are signed.
    advances: u32,
}

impl HeadFreshnessTracker {
    /// Creates a staleness timer that starts at time `monotonic`. `newest` is the newest head that the agent
    /// accepted before it restarted.
    #[must_use]
    pub fn start(newest: Option<&HeadHighWaterMark>, monotonic: Millis) -> Self {
        Self { newest: newest.map(|mark| (mark.epoch, mark.number)), advanced_at: monotonic, advances: 0 }
    }

    /// Returns whether a head has arrived after the first one, which may already have been old.
    const fn has_seen_new_head(&self) -> bool {
        self.advances > 1
    }

    /// Returns how long ago the last newer head arrived, or the agent started if none has.
    const fn time_since_last_head(&self, monotonic: Millis) -> Millis {
        Millis::new(monotonic.as_millis().saturating_sub(self.advanced_at.as_millis()))
    }

    /// Records an accepted head, and resets the staleness timer if the head is newer than all earlier ones.
    pub fn record_head(&mut self, head: &Certified<Head>, monotonic: Millis) {
        let rank = Some((head.document().epoch, head.document().number));
        if rank > self.newest {
            *self = Self { newest: rank, advanced_at: monotonic, advances: self.advances.saturating_add(1) };
        }
    }

    /// Returns whether the head number has not increased for longer than `stale_after`.
    #[must_use]
    pub fn is_stale(&self, stale_after: Millis, monotonic: Millis) -> bool {
        monotonic.as_millis() > self.advanced_at.plus(stale_after).as_millis()
    }
}

#[derive(Clone, Debug)]
pub struct DecisionInputs<'a> {
    /// The newest head that the agent has accepted since it started, or `None` if there is none yet.
    pub head: Option<&'a Certified<Head>>,
    /// The envelope that a replica returned for the head's plan, if it has been fetched.
    pub plan: Option<&'a [u8]>,
    /// The target's state, if it has been read.
    pub observed: Option<DesiredState>,
    /// When the agent last received a head with a higher number.
    pub freshness: HeadFreshnessTracker,
    /// The monotonic clock.
    pub monotonic: Millis,
    /// The wall clock.
    pub wall: UnixMillis,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AgentStep {
    /// Do nothing until an input changes.
    Wait(IdleReason),
    /// Fetch the plan with this sequence number from the replicas, then decide again.
    Fetch { seq: CycleNumber, digest: Digest },
    /// Read the target, then decide again.
    Read(Box<Certified<Plan>>),
    /// Discard the fetched document, because it is not the plan that the head names.
    Discard(DocumentRefusal),
    /// Two certified documents contradict each other, so store both as evidence and stop the agent.
    Stop(Box<Equivocation>),
    /// Record on disk that the plan is being applied, change the target, and read its state again to confirm
    /// the change.
    Apply {
        /// The plan to apply.
        plan: Box<Certified<Plan>>,
        before: DesiredState,
        /// Whether to set the plan's desired state or its rollback state.
        aim: ApplyGoal,
    },
    /// The target is already in the plan's desired state, so only a receipt is needed.
    AlreadyThere {
        /// The plan that needs a receipt.
        plan: Box<Certified<Plan>>,
        state: DesiredState,
    },
    /// The plan must be rolled back, but the target is already in the rollback state, so only a receipt is
    /// needed.
    AlreadyBack {
        /// The plan that needs a receipt.
        plan: Box<Certified<Plan>>,
        state: DesiredState,
    },
    /// The plan is certified but must not be applied. The receipt states the reason.
    Refuse {
        /// The refused plan.
        plan: Box<Certified<Plan>>,
        why: Refusal,
    },
}

/// The reason why the agent has nothing to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdleReason {
    /// The agent has stopped, because it received two certified documents that contradict each other.
    Stopped,
    /// The result of the last change is unknown, so the target must be read first.
    Unsettled,
    /// The agent has not accepted a head yet.
    NoHead,
    /// No new head has arrived for longer than `stale_after`. The target keeps its current state.
    Stale,
    /// No new heads arrive, and the newest head does not allow a rollback of the target. The applied state is
    /// kept.
    StaleOnHold,
    /// The head's timestamp is too far behind the agent's wall clock. Either the head was signed long ago, as
    /// after an outage, or the agent's clock is ahead. The agent can distinguish the two cases when the next
    /// head arrives.
    HeadOld {
        /// The head's age by the agent's wall clock.
        age: Millis,
    },
    /// The wall clock differs too much from the quorum's time.
    ClockOff {
        /// The difference between the agent's wall clock and the quorum's time.
        by: Millis,
        /// Whether the agent's clock is ahead.
        ahead: bool,
    },
    RootExpired,
    NoPlan,
    /// The target was removed from the cluster.
    Removed,
    /// The agent has already handled the plan that the newest head names.
    UpToDate,
    /// The plan is waiting for operator approvals, did not get them, or is no longer valid.
    Unapproved,
    /// The quorum has put the target on hold.
    Hold,
    /// The plan has been revoked.
    Revoked,
    /// The cluster lost most of its replicas, and no longer has a record of the plan that the agent accepted.
    /// That plan stays applied until a newer one arrives.
    PlanLost,
    /// The plan's `not_before` time has not been reached.
    TooEarly,
    /// The agent rolled the plan back while no new heads arrived, and cannot reapply it because it has since
    /// expired.
    ExpiredSince,
}

impl IdleReason {
    /// Returns whether the agent is able to apply plans but has none to apply. An agent in this state keeps
    /// reading its target's state (AGENT-9).
    #[must_use]
    pub const fn has_nothing_to_apply(self) -> bool {
        match self {
            Self::NoPlan
            | Self::UpToDate
            | Self::Unapproved
            | Self::Hold
            | Self::Revoked
            | Self::PlanLost
            | Self::ExpiredSince => true,
            Self::Stopped
            | Self::Unsettled
            | Self::NoHead
            | Self::Stale
            | Self::StaleOnHold
            | Self::HeadOld { .. }
            | Self::ClockOff { .. }
            | Self::RootExpired
            | Self::Removed
            | Self::TooEarly => false,
        }
    }
}

impl fmt::Display for IdleReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |span: &Millis| span.as_millis() / 1000;
        f.write_str(match self {
            Self::HeadOld { age } => {
                return write!(f, "no new head for {} s: applying nothing new", seconds(age));
            }
            Self::ClockOff { by, ahead } => {
                let way = if *ahead { "ahead of" } else { "behind" };
                let or_lag = if *ahead { ", or an overloaded cluster catches up" } else { "" };
                return write!(
                    f,
                    "this machine's clock is {} s {way} the quorum's: no new plan is applied until you \
                         correct this machine's clock{or_lag}",
                    seconds(by)
                );
            }
            Self::Stopped => {
                "stopped: the quorum signed two conflicting documents, so this agent no longer applies \
                 plans"
            }
            Self::Unsettled => "the last change is not confirmed yet",
            Self::NoHead => "no head yet",
            Self::Stale => "heads are stale: applying nothing new",
            Self::StaleOnHold => {
                "heads are stale and the newest one has the target on hold: leaving the target unchanged"
            }
            Self::RootExpired => "the root has expired: applying nothing new",
            Self::NoPlan => "the target has no plan",
            Self::Removed => "the target was removed from the cluster: leaving it unchanged",
            Self::UpToDate => "up to date",
            Self::Unapproved => "the plan is not approved, or no longer valid: applying nothing new",
            Self::Hold => "on hold: applying nothing new",
            Self::Revoked => "the plan is revoked: applying nothing",
            Self::PlanLost => {
                "the replicas have lost the newest plan that this agent accepted: leaving the target \
                 unchanged until a newer plan arrives"
            }
            Self::TooEarly => "the plan's start time has not been reached",
            Self::ExpiredSince => "the plan was rolled back and has since expired",
        })
    }
}

/// The reason why a plan, or a head's entry for it, is discarded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DocumentRefusal {
    /// AGENT-5: the head names a plan that is older than the newest accepted plan.
    #[error("head: it names plan {got}, but the agent has already accepted plan {newest}")]
    SequenceGoneBack { got: CycleNumber, newest: CycleNumber },
    /// AGENT-1: the plan is not certified for this cluster and epoch.
    #[error("plan: {0}")]
    NotCertified(#[from] CertificateError),
    /// AGENT-7: the plan is not the one that the head names.
    #[error("plan: its digest is {got}, but the head names {expected}")]
    OtherPlan { got: Digest, expected: Digest },
    /// AGENT-7: the plan's fields contradict the head or each other.
    #[error("plan: {0}")]
    Fields(&'static str),
}

/// Returns the agent's next step, after checking staleness, the clock, the plan's sequence number and mode,
/// the plan itself and its preconditions (AGENT-3 to AGENT-8).
#[must_use]
pub fn decide_next_step(trust: &TrustConfig, state: &AgentState, now: &DecisionInputs<'_>) -> AgentStep {
    // The quorum has signed conflicting documents, so nothing that it signs can be trusted.
    if state.equivocation().is_some() {
        return AgentStep::Wait(IdleReason::Stopped);
    }
    let progress = state.plan().map(|accepted| &accepted.progress);
    // The outcome of the last change must be known before another one starts.
    if let Some(PlanProgress::Applying { .. }) = progress {
        return AgentStep::Wait(IdleReason::Unsettled);
    }
    if now.freshness.is_stale(trust.stale_after, now.monotonic) {
        return stale::step_when_stale(trust, state, now);
    }
    let Some(head) = now.head else { return AgentStep::Wait(IdleReason::NoHead) };
    // A problem with the clock or the root takes precedence over the plan, with one exception.
    let clock_problem = check_clock_and_root_expiry(trust, head.document(), now);
    let entry = check_sequence_and_mode(trust, state, head);
    match (clock_problem, entry) {
        // Once new heads have been arriving, an old head is no problem for an agent with nothing to apply.
        // The interval between heads can exceed the clock tolerance, and a new plan always comes with a new
        // head.
        (Some(IdleReason::HeadOld { .. }), Err(AgentStep::Wait(idle)))
            if idle.has_nothing_to_apply() && now.freshness.has_seen_new_head() =>
        {
            AgentStep::Wait(idle)
        }
        (Some(problem), _) => AgentStep::Wait(problem),
        (None, Ok(entry)) => decide_step_for_plan(trust, state, now, head, entry),
        (None, Err(step)) => step,
    }
}

/// Checks the wall clock (AGENT-4) and the root's expiry. Returns why the agent must wait, or `None` if both
/// are fine.
fn check_clock_and_root_expiry(
    trust: &TrustConfig,
    head: &Head,
    now: &DecisionInputs<'_>,
) -> Option<IdleReason> {
    let wall = now.wall;
    let behind = head.time.since(wall);
    if behind > trust.clock_tolerance {
        return Some(IdleReason::ClockOff { by: behind, ahead: false });
    }
    let head_age = wall.since(head.time);
    if head_age > trust.clock_tolerance {
        // Either the head is old, or this clock is ahead. It is the clock if the head already looked old when
        // it arrived, unless it was the first one, which may really have been old.
        let waited = now.freshness.time_since_last_head(now.monotonic);
        let looked_old_on_arrival = head_age > trust.clock_tolerance.plus(waited);
        return Some(if looked_old_on_arrival && now.freshness.has_seen_new_head() {
            IdleReason::ClockOff { by: head_age, ahead: true }
        } else {
            IdleReason::HeadOld { age: head_age }
        });
    }
    // Use the later of the two clocks, so that a slow local clock cannot extend the root's validity.
    let has_root_expired = wall.max(head.time) > trust.roots.newest_root().root().not_after;
    has_root_expired.then_some(IdleReason::RootExpired)
}

/// Checks the sequence number and the mode in the head's entry for the target (AGENT-5 and AGENT-6). Returns
/// that entry if its plan must be checked next. Otherwise the error holds the agent's next step.
fn check_sequence_and_mode<'a>(
    trust: &TrustConfig,
    state: &AgentState,
    head: &'a Certified<Head>,
) -> Result<&'a HeadEntry, AgentStep> {
    let wait = |idle| Err(AgentStep::Wait(idle));
    let Some(entry) = find_head_entry(head.document(), &trust.target) else {
        return wait(IdleReason::Removed);
    };
    if let Some(accepted) = state.plan()
        && let Some(step) = step_unless_plan_is_due(trust, accepted, head, entry)
    {
        return Err(step);
    }
    // Sequence number zero means that the target has no plan.
    if entry.seq == CycleNumber::ZERO {
        return wait(IdleReason::NoPlan);
    }
    match entry.mode {
        Mode::Act => Ok(entry),
        Mode::Waiting => wait(IdleReason::Unapproved),
        Mode::Hold => wait(IdleReason::Hold),
        Mode::Revoked => wait(IdleReason::Revoked),
    }
}

/// Compares the plan that the head's `entry` names with the one that the agent has `accepted` (AGENT-5). Returns
/// `None` if the named plan may be due, because it is newer, or is the same and unfinished.
fn step_unless_plan_is_due(
    trust: &TrustConfig,
    accepted: &AcceptedPlan,
    head: &Certified<Head>,
    entry: &HeadEntry,
) -> Option<AgentStep> {
    let plan = accepted.plan.document();
    // AGENT-12: from rules 3 on, a target that was removed and added again starts over at zero.
    let was_added_again = entry.seq == CycleNumber::ZERO && is_from_rules_3_or_later(head.document());
    match entry.seq.cmp(&plan.seq) {
        Ordering::Greater => None,
        // An older plan has two valid explanations. A recovery is reported first, because it also explains a zero.
        Ordering::Less if may_have_lost_plans(&trust.roots, plan.epoch) => {
            Some(AgentStep::Wait(IdleReason::PlanLost))
        }
        Ordering::Less | Ordering::Equal if was_added_again => Some(AgentStep::Wait(IdleReason::NoPlan)),
        Ordering::Less => {
            Some(AgentStep::Discard(DocumentRefusal::SequenceGoneBack { got: entry.seq, newest: plan.seq }))
        }
        Ordering::Equal if entry.plan != accepted.plan.digest() => {
            // The quorum has signed two different plans with one sequence number.
            let kept = accepted.plan.envelope().clone();
            Some(AgentStep::Stop(Box::new(Equivocation { kept, other: head.envelope().clone() })))
        }
        Ordering::Equal => {
            let is_finished = matches!(accepted.progress, PlanProgress::Done { .. });
            is_finished.then_some(AgentStep::Wait(IdleReason::UpToDate))
        }
    }
}

/// Returns whether the head was made under rules 3 or later. Only those heads have a roster.
fn is_from_rules_3_or_later(head: &Head) -> bool {
    head.roster.is_some()
}

/// AGENT-10: returns whether plans of this epoch may have been lost, because the cluster has since recovered
/// from a lost quorum.
fn may_have_lost_plans(roots: &Roots, epoch: Epoch) -> bool {
    let mut later = roots.iter().take_while(|root| root.committee().epoch() > epoch);
    later.any(|root| root.root().recovery.is_some())
}

/// Checks the contents and preconditions of the plan that the head names (AGENT-7 and AGENT-8), and returns
/// the agent's next step.
fn decide_step_for_plan(
    trust: &TrustConfig,
    state: &AgentState,
    now: &DecisionInputs<'_>,
    head: &Certified<Head>,
    entry: &HeadEntry,
) -> AgentStep {
    let accepted = state.plan().filter(|accepted| accepted.plan.digest() == entry.plan);
    let plan = match obtain_named_plan(trust, accepted, now.plan, entry) {
        Ok(plan) => plan,
        Err(step) => return step,
    };
    let document = plan.document();

    let was_rolled_back = accepted.is_some_and(|accepted| accepted.progress == PlanProgress::RolledBack {});
    let refuse = |why| AgentStep::Refuse { plan: Box::new(plan.clone()), why };
    if !is_within_limits(document) {
        return refuse(Refusal::Limits);
    }
    if head.document().time < document.not_before {
        return AgentStep::Wait(IdleReason::TooEarly);
    }
    // Only the quorum's time can start a plan, but either clock can end it, so a wrong local clock never
    // extends it.
    if now.wall.max(head.document().time) > document.expires_at {
        // A plan that was applied and then rolled back already has a receipt.
        return if was_rolled_back {
            AgentStep::Wait(IdleReason::ExpiredSince)
        } else {
            refuse(Refusal::Expired)
        };
    }
    // A plan that the agent rolled back while heads were stale is reapplied from its rollback state.
    let expected = if was_rolled_back { document.rollback } else { document.preconditions.state };
    match now.observed {
        None => AgentStep::Read(Box::new(plan)),
        Some(state) if state == document.desired => AgentStep::AlreadyThere { plan: Box::new(plan), state },
        Some(before) if before == expected => {
            AgentStep::Apply { plan: Box::new(plan), before, aim: ApplyGoal::Desired }
        }
        Some(_) => refuse(Refusal::Precondition),
    }
}

/// Returns the verified plan that the head's `entry` names: the `accepted` one, which needs no new verification,
/// or else the `fetched` one (AGENT-7). The error is the step that fetches or discards a plan.
fn obtain_named_plan(
    trust: &TrustConfig,
    accepted: Option<&AcceptedPlan>,
    fetched: Option<&[u8]>,
    entry: &HeadEntry,
) -> Result<Certified<Plan>, AgentStep> {
    let plan = match (accepted, fetched) {
        (Some(accepted), _) => accepted.plan.clone(),
        (None, None) => return Err(AgentStep::Fetch { seq: entry.seq, digest: entry.plan }),
        (None, Some(envelope)) => {
            Certified::<Plan>::verify_with_any_committee(envelope, trust.roots.committees())
                .map_err(|error| AgentStep::Discard(error.into()))?
        }
    };
    if plan.digest() != entry.plan {
        return Err(AgentStep::Discard(DocumentRefusal::OtherPlan {
            got: plan.digest(),
            expected: entry.plan,
        }));
    }
    check_plan_fields(plan.document(), entry)
        .map_err(|what| AgentStep::Discard(DocumentRefusal::Fields(what)))?;
    Ok(plan)
}

fn check_plan_fields(plan: &Plan, entry: &HeadEntry) -> Result<(), &'static str> {
    if plan.target != entry.target {
        Err("it is for another target")
    } else if plan.seq != entry.seq {
        Err("its sequence number is not the head's")
    } else {
        check_time_order(plan)
    }
}

/// Checks that the plan's issue time, start time and expiry time are in that order. The error names the two
/// times that are out of order.
pub(crate) fn check_time_order(plan: &Plan) -> Result<(), &'static str> {
    if plan.not_before < plan.issued_at {
        Err("its start time is before its issue time")
    } else if plan.expires_at < plan.not_before {
        Err("it expires before its start time")
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
