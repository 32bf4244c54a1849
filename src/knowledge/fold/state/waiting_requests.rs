//! Holds a request that grants something until f + 1 replicas confirm that it was committed in time (rule FOLD-O30).
//!
//! The agreed time cannot show that. It stands still during an outage, and the times that replicas queued during the
//! outage are as old as the request. Invariant: a waiting request has changed nothing, not even its key's counter.

use std::collections::BTreeSet;

use super::ReplicatedState;
use crate::{
    fold::{epoch_context::EpochContext, waiting::WaitingRequest},
    log::{
        change::FoldChange,
        confirmation::Confirmation,
        refusal::{OperatorRefusal, ReportRefusal},
    },
    operator_request::VerifiedOperatorRequest,
};
use quorate_types::{ReplicaIndex, UnixMillis};

/// The maximum number of one key's requests that wait. A request waits for one round of consensus, and the API
/// accepts this many at once.
const MAX_WAITING_PER_KEY: usize = 16;

impl ReplicatedState {
    /// Returns the number up to which this replica should confirm the waiting requests, if its `clock` shows that one
    /// of them was committed in time and its confirmation is not logged yet.
    #[must_use]
    pub fn due_confirmation(&self, replica: ReplicaIndex, clock: UnixMillis) -> Option<u64> {
        let seen_at = self.lagging_time(clock);
        let is_due = |request: &WaitingRequest| {
            seen_at <= request.expires_at && !request.confirmed_by.contains(&replica)
        };
        self.waiting.requests.iter().any(is_due).then_some(self.waiting.total)
    }

    /// Returns the agreed time that a working cluster has reached at `clock`. An expiry refers to agreed time.
    const fn lagging_time(&self, clock: UnixMillis) -> UnixMillis {
        clock.minus(self.genesis.parameters.window).minus(self.genesis.parameters.grace)
    }

    /// Returns whether the request must wait. One that would be refused anyway does not.
    pub(super) fn must_wait(&self, request: &VerifiedOperatorRequest) -> bool {
        let parties =
            EpochContext { genesis: &self.genesis, operators: &self.operators, committee: &self.committee };
        self.genesis.rules.confirms_grants()
            && request.request().request.is_grant()
            && self.operations.check_request(request, parties).is_ok()
    }

    /// Queues a request until replicas confirm it. A duplicate is refused. If the key's queue is full, its
    /// request with the lowest counter is refused instead.
    pub(super) fn add_waiting_request(
        &mut self,
        request: &VerifiedOperatorRequest,
        changes: &mut Vec<FoldChange>,
    ) {
        let new = WaitingRequest {
            number: self.waiting.total + 1,
            signer: request.operator().key.id(),
            signer_name: request.operator().name.clone(),
            digest: request.digest(),
            counter: request.request().counter,
            expires_at: request.request().expires_at,
            envelope: request.envelope().to_json(),
            confirmed_by: BTreeSet::new(),
        };
        let requests = &mut self.waiting.requests;
        let from_same_key = requests.iter().enumerate().filter(|(_, waiting)| waiting.signer == new.signer);
        if from_same_key.clone().any(|(_, waiting)| waiting.digest == new.digest) {
            return changes.push(new.refuse(OperatorRefusal::Duplicate { took_effect: false }));
        }
        let is_full = from_same_key.clone().count() >= MAX_WAITING_PER_KEY;
        let highest_counter =
            from_same_key.clone().map(|(_, waiting)| waiting.counter).fold(new.counter, u64::max);

        // Refuse the dropped request as outdated, just as if a later request of this key had been committed
        // first.
        if is_full && let Some((position, _)) = from_same_key.min_by_key(|(_, waiting)| waiting.counter) {
            let dropped = requests.remove(position);
            self.operations.discard_request(dropped.signer, dropped.counter, dropped.digest);
            let why = OperatorRefusal::OldCounter { got: dropped.counter, last: highest_counter };
            changes.push(dropped.refuse(why));
        }
        self.waiting.total = new.number;
        requests.push(new);
    }

    /// Counts a replica's confirmation for each waiting request that it had seen before that request expired.
    ///
    /// For example, an approval is held up in an outage and committed an hour late. The agreed time has stood
    /// still, so the request does not look expired. But honest replicas sign their confirmations with their
    /// own clocks, and those come too late to count.
    pub(super) fn apply_confirmation(&mut self, confirmation: &Confirmation, changes: &mut Vec<FoldChange>) {
        let replica = confirmation.replica;
        if !confirmation.is_authentic(&self.committee) {
            return changes.push(FoldChange::ReportRefused { replica, why: ReportRefusal::BadSignature });
        }
        let seen_at = self.lagging_time(confirmation.signed_at);
        for request in &mut self.waiting.requests {
            // Requests are numbered in log order, and a confirmation covers all up to the number `through`.
            if request.number <= confirmation.through && seen_at <= request.expires_at {
                request.confirmed_by.insert(replica);
            }
        }
    }

    /// Applies the requests that have their confirmations, and refuses those that have expired.
    pub(super) fn settle_waiting_requests(&mut self, changes: &mut Vec<FoldChange>) {
        let needed = self.committee.size().weak_quorum();
        let now = self.agreed.now();
        let is_settled = |request: &mut WaitingRequest| {
            let has_expired = now.is_some_and(|now| now > request.expires_at);
            request.confirmed_by.len() >= needed || has_expired
        };
        for waiting in Vec::from_iter(self.waiting.requests.extract_if(.., is_settled)) {
            // Only the envelope is stored, so verify it again. Executing an expired request refuses it.
            match self.verify_request(&waiting.envelope) {
                Ok(request) => self.execute_request(request, changes),
                Err(why) => changes.push(waiting.refuse(why)),
            }
        }
    }
}
