//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use std::sync::Arc;

use quorate_documents::{
    certified::Certified,
    head::Head,
    plan::{DesiredState, Plan},
    policy::Policy,
    root::Roots,
};
use quorate_types::{Digest, Envelope, Millis, SecretKey, TargetId};

use crate::{
    agent::{
        AcceptedPlan, AgentState, ApplyGoal, Equivocation, HeadFreshnessTracker, HeadHighWaterMark,
        PlanProgress, ReadBackResult, ReceiptDetails,
    },
    feed::{Feed, RestoredDocuments},
};

quorate_types::aliases! {
    impl AcceptedPlan: const fn is_in_force(&self) -> bool = is_applied;
    impl AcceptedPlan: fn resting_state(&self) -> Option<DesiredState> = expected_idle_state;
    impl AgentState: fn raise_head(&mut self, head: &Certified<Head>) -> bool = store_head_if_newer;
    impl AgentState: fn stop(&mut self, equivocation: Equivocation) = stop_on_equivocation;
    impl AgentState: fn sign_outbox(&mut self, key: &SecretKey) -> bool = sign_pending_receipts_again;
    impl AgentState: fn raise_mark(&mut self, mark: &Arc<HeadHighWaterMark>) -> bool = store_shared_head_if_newer;
    impl AgentState: fn clear(&mut self, contradiction: Digest) -> bool = clear_equivocation;
    impl AgentState: fn left_unchanged(&mut self) = record_target_unchanged;
    impl AgentState: fn conclude(&mut self, plan: Certified<Plan>, progress: PlanProgress, account: ReceiptDetails, key: &SecretKey) -> &Envelope = record_outcome;
    impl AgentState: fn receipt_accepted(&mut self) = remove_accepted_receipt;
    impl AgentState: fn begin(&mut self, plan: Certified<Plan>, before: DesiredState, aim: ApplyGoal) = start_applying;
    impl ApplyGoal: const fn of(self, plan: &Plan) -> DesiredState = target_state_for;
    impl Feed: fn keep_bundle(&mut self, bundle: Arc<[u8]>) = insert_bundle;
    impl Feed: fn of(roots: Roots, targets: impl IntoIterator<Item = TargetId>) -> Self = with_roots;
    impl Feed: fn restart_plans(&mut self, newest: impl IntoIterator<Item = Arc<Certified<Plan>>>) = replace_plans;
    impl Feed: fn keep_advice_of(&mut self, in_force: &[Policy]) = retain_advice_for;
    impl Feed: fn know(&mut self, targets: impl IntoIterator<Item = TargetId>) = add_targets;
    impl Feed: fn recall(&mut self, documents: RestoredDocuments) = restore;
    impl HeadFreshnessTracker: fn notice(&mut self, head: &Certified<Head>, monotonic: Millis) = record_head;
    impl HeadHighWaterMark: fn of(head: &Certified<Head>) -> Self = from_head;
    impl ReadBackResult: fn of(before: DesiredState, wanted: DesiredState, observed: DesiredState) -> Self = classify;
}
