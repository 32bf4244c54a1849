//! Planning: what to do about findings.
//!
//! It is a pure function of a snapshot and the findings in it, computed by every replica alone: equal inputs
//! give equal plan bytes. It signs nothing and certifies nothing, and its plans mean nothing until a quorum
//! has signed the very same bytes. Invariant: every plan that leaves this module has passed [`check`], which
//! shares no code with the planner.
//!
//! # The rules
//!
//! - **PLAN-1** Policies are tried in the genesis' order, but for PLAN-16, and a target gets at most one plan a cycle:
//!   the first. Of another policy that would have changed it as well, the report says what it wanted and why the first
//!   one came first.
//! - **PLAN-2** Only a `Threshold`, `Absence`, `Capacity` or `Expression` finding, or a detector's, of the snapshot's
//!   own, confirmed window is acted on, and a `Blind` one by PLAN-23. `Disputed` and `Unconfirmed` ones are shown and
//!   left to operators.
//! - **PLAN-3** A policy without an action only finds.
//! - **PLAN-4** A policy rests for its cooldown after its own last plan, a target for its cooldown after any plan
//!   for it, and a target gets only so many plans in 60 minutes of agreed time. Logged plans count. What stands when
//!   the rest ends is acted on in the next confirmed window: symptoms are found again in each window in which they last
//!   (ANA-W2), and failures by PLAN-10.
//! - **PLAN-5** The desired state is absolute, computed from the present state; slots move by at most the
//!   target's largest step and stay within its bounds. A target that lies outside its bounds already is left
//!   to operators: any plan for it would need a rollback that breaks them.
//! - **PLAN-6** A desired state that is the present one is not a plan.
//! - **PLAN-7** The plan's precondition and its rollback are the present state: the agent changes only what it
//!   was decided on, and takes back exactly what it changed.
//! - **PLAN-8** A plan that the checker refuses is not planned, and the report says which invariants it breaks.
//! - **PLAN-9** Nothing is planned for a target that operators have stopped; the report names them.
//! - **PLAN-10** A policy that retries acts on its newest remembered finding too (ANA-W6), in every window
//!   after its own, while the target's retried span ends before that window's close and the window is not out of the
//!   target's reach: tasks that failed are there until they are told to run again, whether or not more of them fail. So a
//!   failure in a rest, under a stop, or of which the plan was not applied, is retried by the first plan that may be.
//! - **PLAN-11** A policy that scales gives its target the present slots, raised to the lower end of what its capacity model
//!   found, or lowered to the upper end: only what every choice of points asks for is done.
//! - **PLAN-12** A policy in shadow is derived and checked like any other, up to the plan that it would make; the report tells
//!   that plan as advice. It makes none and takes no target, so an acting policy after it is not held back by it. One advice
//!   stands at a time: a new one is given when what the policy would do has changed, or the last one was scored (FOLD-E8).
//!   Every policy is in shadow for a target that is.
//! - **PLAN-13** A policy's own largest step bounds its plans where it is less than the target's, and a policy that is paused
//!   in one direction makes no plan in that direction.
//! - **PLAN-14** A policy of which k plans in a row made things worse at a target (FOLD-E3) rests there 2^k times its
//!   cooldown, at most an hour. After four it makes no plan for it, until an operator stops and resumes the target
//!   (FOLD-E6).
//! - **PLAN-15** While a target's newest plan has made things worse and the target is as that plan left it, its
//!   policy's plan in a confirmed window is to take it back: to the state that the failed plan carries as the way back.
//!   It waits for no cooldown and no hour's budget, only for a stop to end. A policy may say `if_worse = "keep"`; a
//!   retry cannot be taken back. Under rules 3 a pause is taken back only with `if_worse = "resume"`.
//! - **PLAN-16** A failed plan's policy comes first. Then policies are tried by how many plans in a row of theirs made things
//!   worse, fewest first: of several that could act on one target, the one that helps is chosen.
//! - **PLAN-17** A change of fewer slots than the policy's dead band is not a plan.
//! - **PLAN-18** A policy makes at most its own number of plans in 60 minutes.
//! - **PLAN-19** A policy's plans of 60 minutes move at most so many slots up, and so many down, as it says; the last of them is
//!   made smaller, like by any limit.
//! - **PLAN-20** A policy waits, in each direction, so long as it says after any plan that moved its target the other way.
//! - **PLAN-21** A policy waits until its last plan for the target is judged, if that is applied: otherwise a newer
//!   plan would leave its effect inconclusive (FOLD-E1), for ever.
//! - **PLAN-22** No plan but one that takes back is made when with its target more would be changing at once than its
//!   policy, or the cluster, allows: a target is changing while its newest logged plan is applied and not judged, or
//!   may be applied in time (FOLD-P6), or when it has a plan of this cycle. Telling people something changes no target.
//!   The share of an instance that acts on its own target is one of its template's targets.
//! - **PLAN-23** A policy with a fallback that is found blind goes to the state that the fallback says, in a confirmed
//!   window and within all limits. Once a plan has got there and was applied, it does not go there again for 60
//!   minutes: whoever moves the target after it had reasons.
//! - **PLAN-24** People are told of a symptom once: a notice's state names the policy and since when its symptom lasts, and what
//!   they were last told of that policy (FOLD-A5) is not a plan again. Like a retry, it cannot be taken back.
//! - **PLAN-25** The rests of PLAN-4 and PLAN-14 are longer by up to a quarter, and still at most an hour: by the whole
//!   windows in as many 1024ths of them as the first byte says of the SHA-256 over the target's name and the number and
//!   digest of its newest logged plan. Whoever can drive a metric up and down cannot do it in step with plans whose
//!   times nobody knows before the plan before them. Plans come with windows, so a rest of less than four windows has
//!   no room for it.
//! - **PLAN-26** Nothing is planned for a target while the metrics contradict what its agent says (FOLD-D3), no way
//!   back either: a plan starts from the target's state, and nobody knows it.
//! - **PLAN-27** A policy that names witnesses makes a plan for its symptom only in a window in which each of these policies has
//!   a proven finding of its own. A source that lies to every replica alike is outvoted by none.
//! - **PLAN-28** Above low risk, one of these must see other people's word: all series of both policies name sources
//!   that are bound to owners, and no owner has some of either. Else the policy is in shadow, whatever its mode.
//! - **PLAN-29** While a target's newest plan waits for operators' approvals (FOLD-G1), no policy whose own
//!   plans need some makes one for it: what operators look at does not change under their eyes. Nor does one while the target's newest plan is applied and to
//!   be judged: it may wait for long, and what is in force would never be judged. A plan that needs none does not wait for them. The time in which a plan may be applied, and that in which it must help, begin after that for approvals.
//! - **PLAN-30** No instance of a halted template plans (FOLD-S9). Like PLAN-31 to PLAN-35, this does not hold for a rollback.
//! - **PLAN-31** A contested target gets no plan (FOLD-S5).
//! - **PLAN-32** A target that is paused by hand (FOLD-S4) is resumed only by a policy with `undo_manual_pause`.
//! - **PLAN-33** A target's cooldown also follows a manual change (FOLD-S3).
//! - **PLAN-34** A target that backs off gets no plan (FOLD-S8). Afterwards its policies are tried after those of other targets, so that
//!   it takes only a slot of `changing_at_once` that no other target needs.
//! - **PLAN-35** A policy acts on a count only if the events that are not answered (FOLD-S6) reach its threshold.
//!
//! The report has one line for each policy, in the genesis' order, whether it acted or not.

mod bundle;
mod check;
mod desired;
mod planner;
mod report;
mod rest;
mod restraint;
#[cfg(test)]
mod testing;
mod witness;

pub use bundle::{BundleError, EvidenceBundle, MAX_BUNDLE_BYTES};
pub use check::{Facts, Violation, check, check_with};
pub use planner::{Planned, plan};
pub use report::{Decision, Hold, Limit, PlanningReport, PolicyReport, Precedence, Quiet, Shadow};
pub use rest::MOST_FAILURES;
pub use witness::{Unwitnessed, witnessed};
