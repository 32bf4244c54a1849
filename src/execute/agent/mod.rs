//! The agent's decisions, without the world: what it remembers and what it does next.
//!
//! The rules, in the order in which they are checked. What fails an earlier one never reaches a later one.
//!
//! - **AGENT-1** *Documents.* Size, envelope, type, a quorum of distinct keys of the pinned root, then the body. A head
//!   is for this cluster, epoch and shard, and names the target.
//! - **AGENT-2** *High water.* A head's (epoch, number) never falls below the newest that was admitted; the same number
//!   with other bytes is equivocation: both are kept and the agent stops for good.
//! - **AGENT-3** *Staleness.* When the number has not risen for `stale_after` on the monotonic clock, nothing new is
//!   applied and the applied plan's `on_stale` mode holds: `hold` keeps what is applied; `rollback` gives the
//!   target the certified rollback, but only while the newest admitted head says `act`, because a stopped target
//!   is changed by nobody, and only out of the plan's desired state (compare-and-set), so that an agent that is
//!   cut off never undoes what came later. Fresh heads put a rolled-back plan in force again. Under rules 3 that
//!   is only a plan that this agent rolled back itself, and a pause that it found in place is never rolled back, because a person
//!   may have made either change. `stale_after` is the cluster's, or the agent's own if that is longer.
//! - **AGENT-4** *Clock.* A wall clock further than the tolerance from the head's time is a fault: nothing new.
//! - **AGENT-5** *Sequence.* The head's entry against the newest plan that was taken up: lower is refused, equal with
//!   another digest is equivocation, equal and settled needs nothing.
//! - **AGENT-6** *Mode.* Hold and revoked apply nothing new.
//! - **AGENT-7** *Plan.* Its digest is the head's; its own fields agree with the head and with each other; its states
//!   keep its limits; the head's time has reached `not_before`, and neither clock has passed `expires_at`.
//! - **AGENT-8** *Preconditions.* The target is in the state that the plan was decided on.
//! - **AGENT-9** *Rest.* While there is nothing to do, the target is read regularly, and the result goes into a state report. If it has left the state of the
//!   plan in force, somebody else has moved it: that is not undone, but a receipt says so, because the next plan must
//!   be decided on what is.
//! - **AGENT-10** *Epochs.* The root of the next epoch is followed when it follows the newest one that is known, and f + 1 replicas serve it:
//!   an honest one serves only what took effect. A head counts by the newest root alone, a plan by that of its own epoch. After an epoch
//!   that lost its quorum, a head may name an older plan than the newest that was taken up: that one stays as it is.
//! - **AGENT-11** *Entitlement.* A target that a pattern covers is served only if the roster shows that the agent's key is bound to it and
//!   that it belongs to the agent's owner. Anyone can bind a public key, so the key alone proves nothing. A roster counts if the head
//!   has its digest, or before rules 3 if f + 1 replicas serve it.
//! - **AGENT-12** *Removal.* A target that its shard's head no longer names is left as it is. If it returns without a plan, the plan that
//!   was taken up before is no longer in force.
//!
//! Then, in this order: the intention is made durable, the target is set, read back, and the receipt is made
//! durable before it is sent.

mod decide;
mod entitlement;
mod state;

pub use decide::{
    DocumentRefusal, Freshness, HeadRefusal, Idle, Situation, Step, Trust, admit_head, entry_of, judge,
    keeps_mark, newest_head, verify_head,
};
pub(crate) use decide::{keeps_limits, times_in_order};
pub use entitlement::{NotEntitled, check_entitlement, stale_after};
pub use state::{
    Account, AgentState, Aim, Attempt, Equivocation, HeadMark, PlanMark, Progress, Settlement, StateError,
};
