//! The agent's decision logic, without I/O: its persistent state and its next step.
//!
//! The rules are checked in this order. Input that fails one rule never reaches a later one.
//!
//! - **AGENT-1** *Documents.* The agent checks the size, the envelope, the type, the signatures of a quorum
//!   of distinct keys from the pinned root, and then the body. A head must be for this cluster, epoch and
//!   shard, and must name the target.
//! - **AGENT-2** *High-water mark.* A head's (epoch, number) must not be lower than that of the newest
//!   admitted head. The same number with different bytes is equivocation: the agent stores both heads and
//!   stops until the stop is cleared by hand.
//! - **AGENT-3** *Staleness.* If the head number has not increased for `stale_after` on the monotonic clock,
//!   the agent applies nothing new and follows the applied plan's `on_stale` mode. `hold` keeps the applied
//!   state. `rollback` sets the target to the certified rollback state, under two conditions. The newest
//!   admitted head must have the mode `act`, because a stopped target must not be changed. The target must
//!   still be in the plan's desired state (compare-and-set), so that a partitioned agent never undoes a later
//!   change. When heads are fresh again, a rolled-back plan is reapplied. Under rules 3, the agent reapplies
//!   only a plan that it rolled back itself, and never rolls back a pause that was already in place, because
//!   a person may have made either change. `stale_after` is the cluster's value, or the agent's own if that
//!   is longer. If its stored head was older than that plus the clock tolerance when it started, an agent rolls
//!   nothing back until it has received a head.
//! - **AGENT-4** *Clock.* If the wall clock differs from the head's time by more than the tolerance, the
//!   agent applies nothing new.
//! - **AGENT-5** *Sequence.* The head's entry is compared with the newest plan that the agent has accepted. A
//!   lower sequence number is rejected. An equal number with a different digest is equivocation. An equal
//!   number needs no action if that plan is finished.
//! - **AGENT-6** *Mode.* In the modes hold and revoked, the agent applies nothing new.
//! - **AGENT-7** *Plan.* The plan's digest must match the head. Its fields must be consistent with the head
//!   and with each other, and its states must be within its limits. The head's time must have reached
//!   `not_before`, and neither that time nor the wall clock may have passed `expires_at`.
//! - **AGENT-8** *Preconditions.* The target must be in the state on which the plan was based.
//! - **AGENT-9** *Idle.* While there is nothing to do, the agent reads the target regularly and sends the
//!   result in a state report. If the target has left the state of the plan in force, something else has
//!   changed it. The agent does not undo that change but reports it in a receipt, because the next plan must
//!   be based on the actual state.
//! - **AGENT-10** *Epochs.* The agent adopts the root of the next epoch if it is a valid successor of the
//!   newest known root and f + 1 replicas serve it, because an honest replica serves only roots that took
//!   effect. A head is verified only against the newest root, and a plan against the root of its own epoch.
//!   After an epoch that lost its quorum, a head may name a plan that is older than the newest accepted plan.
//!   The accepted plan then stays in place.
//! - **AGENT-11** *Entitlement.* The agent serves a target that matches a pattern only if the roster shows
//!   that the agent's key is bound to the target and that the target belongs to the agent's owner. Anyone can
//!   bind a public key, so the key alone proves nothing. A roster is valid if the head contains its digest
//!   or, before rules 3, if f + 1 replicas serve it.
//! - **AGENT-12** *Removal.* A target that its shard's head no longer names is left unchanged. If it is added
//!   again without a plan, the previously accepted plan is no longer in force.
//! - **AGENT-13** *Refused key.* While f + 1 replicas refuse the key with which the agent connects, it changes
//!   nothing, and its heads do not become stale.
//!
//! If all rules pass, the agent persists its intent, sets the target, reads it back, persists the receipt and
//! sends the receipt, in that order.

mod decide;
mod entitlement;
mod limits;
mod state;

pub(crate) use decide::check_time_order;
pub use decide::{
    AgentStep, DecisionInputs, DocumentRefusal, HeadFreshnessTracker, HeadRefusal, IdleReason, TrustConfig,
    admit_head, check_high_water_mark, decide_next_step, find_head_entry, newest_head, verify_head,
};
pub use entitlement::{EntitlementError, check_entitlement, effective_stale_timeout};
pub(crate) use limits::is_within_limits;
pub use state::{
    AcceptedPlan, AgentState, ApplyGoal, Equivocation, HeadHighWaterMark, PlanAttempt, PlanProgress,
    ReadBackResult, ReceiptDetails, StateError,
};
