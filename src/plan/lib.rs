//! Planning: turns findings into plans.
//!
//! Planning is a pure function of a snapshot and its findings. Every replica computes it independently, and
//! equal inputs give identical plan bytes. This crate signs and certifies nothing: a plan has no effect until
//! a quorum has signed exactly the same bytes. Invariant: every plan that leaves this crate has passed
//! [`check`], which shares no code with the planner.
//!
//! # The rules
//!
//! - **PLAN-1** Policies are tried in genesis order, except as PLAN-16 reorders them. A target gets at most
//!   one plan per cycle, and the first one wins. If another policy would also have changed the target, the
//!   report shows the state that it wanted and why the first policy took precedence.
//! - **PLAN-2** The planner acts only on findings from the snapshot's own window, and only if that window is
//!   confirmed. It acts on `Threshold`, `Absence`, `Capacity`, `Expression` and detector findings, and on
//!   `Blind` findings as PLAN-23 describes. `Disputed` and `Unconfirmed` findings are reported and left to
//!   operators.
//! - **PLAN-3** A policy without an action produces only findings.
//! - **PLAN-4** A policy's cooldown starts with its own last plan. A target's cooldown starts with any plan
//!   for it. A target also gets a limited number of plans per 60 minutes of agreed time. Only logged plans
//!   count. A condition that persists after the cooldown is acted on in the next confirmed window: symptoms
//!   are found again in every window in which they last (ANA-W2), and PLAN-10 covers failures.
//!   Under rules 4, a calendar's policy skips the target's cooldown after the rollback of a proposal.
//! - **PLAN-5** The desired state is absolute and is computed from the current state. Slots change by at most
//!   the target's maximum step and stay within its bounds. A target that is already outside its bounds is
//!   left to operators, because the rollback of any plan for it would violate those bounds.
//! - **PLAN-6** No plan is made if the desired state equals the current state.
//! - **PLAN-7** A plan's precondition and rollback state both equal the current state. The agent therefore
//!   changes only the state that the decision was based on, and rolls back exactly what it changed.
//! - **PLAN-8** A plan that the checker rejects is dropped, and the report lists the invariants that it
//!   violates.
//! - **PLAN-9** No plan is made for a target that operators have stopped. The report names those operators.
//! - **PLAN-10** A retry policy also acts on its newest remembered finding (ANA-W6) in every later window.
//!   This holds while the target's retried period ends before the close of the finding's window, and that
//!   window is within the target's retry horizon. Failed tasks stay failed until they are retried, whether or
//!   not more tasks fail. So the first permitted plan retries a failure that happened during a cooldown or a
//!   stop, or whose plan was not applied. Under rules 4, a policy's newest unsent notification likewise stays due for
//!   an hour, unless it is in shadow mode or depends on a witness, an approval or a calendar.
//! - **PLAN-11** A scaling policy clamps the target's current slots to the interval that its capacity model
//!   computed. It therefore makes only the change that every value in the input intervals calls for.
//! - **PLAN-12** A policy in shadow mode is derived and checked like any other, but the report shows the
//!   resulting plan as advice. It produces no plan and does not claim the target, so it does not block a
//!   later acting policy. Only one piece of advice is pending at a time. New advice is issued when the
//!   policy's proposed change differs, or when the previous advice has been scored (FOLD-E8). If a target is
//!   in shadow mode, so is every policy for that target.
//! - **PLAN-13** A policy's own maximum step limits its plans if it is smaller than the target's. A policy
//!   that is paused in one direction makes no plans in that direction.
//! - **PLAN-14** If k consecutive plans of a policy made things worse at a target (FOLD-E3), the policy's
//!   cooldown for that target is multiplied by 2^k, up to one hour. After four such plans, the policy makes
//!   no more plans for the target until an operator stops and resumes it (FOLD-E6).
//! - **PLAN-15** If a target's newest plan made things worse and the target is still in the state that the
//!   plan set, the plan's policy rolls it back in a confirmed window. The rollback restores the rollback
//!   state of the failed plan. It ignores cooldowns and hourly budgets, and only a stop delays it. A policy
//!   can opt out with `if_worse = "keep"`. A retry cannot be rolled back. Under rules 3, a pause is rolled
//!   back only with `if_worse = "resume"`.
//! - **PLAN-16** The policy of a failed plan is tried first. The others are tried in ascending order of how
//!   many of their consecutive plans made things worse. If several policies could act on one target, the one
//!   that helps is therefore chosen.
//! - **PLAN-17** No plan is made for a change of fewer slots than the policy's dead band.
//! - **PLAN-18** A policy makes at most its configured number of plans per 60 minutes.
//! - **PLAN-19** Within 60 minutes, a policy's plans add and remove at most the number of slots configured
//!   for each direction. As with any limit, the last plan is reduced to fit.
//! - **PLAN-20** After any plan moves a target in one direction, a policy waits for its configured delay
//!   before it moves the target in the opposite direction. Each direction has a separate delay.
//! - **PLAN-21** If a policy's last plan for the target was applied, the policy waits until that plan has
//!   been evaluated. Otherwise each new plan would leave the effect of the previous one inconclusive
//!   (FOLD-E1), indefinitely.
//! - **PLAN-22** No plan except a rollback is made if it would leave more targets changing at once than the
//!   policy or the cluster allows. A target is changing while its newest logged plan is applied but not yet
//!   evaluated or can still be applied in time (FOLD-P6), or when it has a plan in this cycle. A notification
//!   changes no target. For an instance that acts on its own target, the limit is a fraction of its
//!   template's targets.
//! - **PLAN-23** If a policy with a fallback is found to be blind, it moves the target to the fallback state,
//!   in a confirmed window and within all limits. Once a plan has reached that state and was applied, the
//!   policy does not fall back again for 60 minutes. A later change to the target is assumed to be
//!   deliberate.
//! - **PLAN-24** Each symptom is notified once. A notice's state holds the policy's name and the symptom's
//!   start time. No plan is made if these match the last notification for that policy (FOLD-A5). Like a
//!   retry, a notification cannot be rolled back.
//! - **PLAN-25** The cooldowns of PLAN-4 and PLAN-14 get jitter of up to a quarter, and are still capped at
//!   one hour. The jitter is `cooldown * b / 1024`, rounded down to whole windows. `b` is the first byte of
//!   the SHA-256 of the target's name and the sequence number and digest of its newest logged plan. A plan's
//!   time is thus unpredictable until the previous plan exists, so an attacker who can drive a metric up and
//!   down cannot synchronize with the plans. Plans are made once per window, so a cooldown shorter than four
//!   windows gets no jitter.
//! - **PLAN-26** No plan, not even a rollback, is made for a target while the metrics contradict the state
//!   that its agent reports (FOLD-D3). A plan starts from the target's state, and that state is unknown.
//! - **PLAN-27** A policy that names witness policies makes a plan, even a fallback, only in a window in which
//!   each witness also has a proven finding. Voting among replicas cannot correct a source that sends the
//!   same false data to all of them.
//! - **PLAN-28** Above low risk, at least one witness must read independent data: every series of both
//!   policies names a source that is bound to an owner, and the two policies have no owner in common.
//!   Otherwise the policy runs in shadow mode, regardless of its configured mode.
//! - **PLAN-29** While a target's newest plan awaits operator approval (FOLD-G1), policies that require
//!   approval make no plan for that target, so the plan under review does not change. They also make none
//!   while the target's newest plan is applied and awaits evaluation: the new plan could wait a long time,
//!   and the applied plan would never be evaluated. A plan that requires no approval does not wait for
//!   approvals. The periods in which a plan may be applied and in which it must help start after the approval
//!   period. Under rules 3, an approved plan is not replaced until its agent responds or it expires, so that
//!   a new plan cannot void the approvals.
//! - **PLAN-30** Instances of a halted template make no plans (FOLD-S9). Rollbacks are exempt from this rule
//!   and from PLAN-31 to PLAN-35.
//! - **PLAN-31** A contested target gets no plan (FOLD-S5).
//! - **PLAN-32** A manually paused target (FOLD-S4) is resumed only by a policy with `undo_manual_pause`.
//! - **PLAN-33** A manual change also starts the target's cooldown (FOLD-S3).
//! - **PLAN-34** A target in backoff gets no plan (FOLD-S8). After the backoff, its policies are tried after
//!   those of other targets, so it uses only `changing_at_once` capacity that no other target needs.
//! - **PLAN-35** A policy acts on an event count only if the events that have not been answered yet (FOLD-S6)
//!   reach its threshold.
//! - **PLAN-36** A frozen target gets no plan except a rollback or a notification. A policy with a schedule makes
//!   no plan outside it, except a rollback. A calendar whose offsets have run out allows no such plan.
//! - **PLAN-37** These plans expire no later than the next freeze begins or the schedule ends.
//! - **PLAN-38** An approved proposal becomes a plan as soon as its target's limits allow (FOLD-Q2). Proposals are
//!   tried oldest first, after policies' rollbacks and before their other plans.
//! - **PLAN-39** Policies make no plan for a target while a proposal's plan waits for its agent, while its hold
//!   lasts, or while the earlier state is being restored.
//! - **PLAN-40** The plan that restores the earlier state is a rollback, so only a stop delays it, or metrics
//!   that contradict the target's state.
//! - **PLAN-41** Under rules 3, a policy that does not scale a pool takes it no lower than the size that the pool's
//!   capacity model or goal recommends, if that one may act. Rollbacks, fallbacks and proposals are exempt.
//! - **PLAN-42** Under rules 4, a policy does not repeat the change of a plan that is valid and has no receipt, and
//!   does not replace such a rollback. A policy that requires approval makes no plan at all during that time.
//! - **PLAN-43** Under rules 4, a plan uses no hourly budget if it was not applied and the target's state has not changed
//!   since, or had not when the next plan was made. That plan takes over its charge, because at most one of the two
//!   can meet its precondition. Retries always count.
//! - **PLAN-44** Under rules 4, a policy's limit in PLAN-22 applies to every plan for its targets. The limit of a
//!   policy in shadow mode applies to proposals, but not to other policies.
//!   A template's plans that wait for approvals count towards its own limit and its pattern's, for its own plans only.
//! - **PLAN-45** Under rules 4, a template that pauses because of a symptom holds at most a share of its targets paused:
//!   its `max_paused`, or else a tenth but at least three. Plans that may still be applied count. Fallbacks are exempt.
//!   The pauses of renamed or removed policies count too, except those of calendars. A target that an operator has stopped does not count.
//!   A failed pause counts for up to two minutes of its backoff, and afterwards if the target was found paused (FOLD-U5).
//! - **PLAN-46** Under rules 4, a policy with a calendar and `min` or `max` moves its target into that bound. Meanwhile,
//!   no other policy moves the target out of it or further from it. A `max` overrides a `min` and PLAN-41. Rollbacks and
//!   proposals are exempt.
//! - **PLAN-47** Under rules 4, a pattern's `min` formula also applies to the size that a person gave a member last. That
//!   result acts as a `min` of PLAN-46, so a policy gives back only what the loop has added.
//!
//! The report has one line for each policy, in genesis order, whether or not the policy acted.

mod aliases;
mod bundle;
mod calendars;
mod check;
mod cooldown;
mod desired;
mod planner;
mod report;
mod restraint;
#[cfg(test)]
mod testing;
mod witness;

pub use bundle::{BundleError, EvidenceBundle, MAX_BUNDLE_BYTES};
pub use calendars::calendar_hold;
pub use check::{CheckContext, PlanViolation, check, check_with_context};
pub use cooldown::MAX_CONSECUTIVE_FAILURES;
pub use planner::{
    PlanFilter, PlanSource, PlanningResult, plan, plan_from_partial_snapshot, plan_with_filter,
};
pub use report::{
    ChangeLimit, HoldReason, PlanningReport, PolicyDecision, PolicyReport, Precedence, QuietReason,
    ShadowReason,
};
pub use witness::{WitnessError, check_witness_independence, referenced_policies};
