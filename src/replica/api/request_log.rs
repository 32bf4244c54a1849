//! The outcomes of operator requests, taken from this replica's committed blocks.
//!
//! The log is kept in memory. At startup it is rebuilt from the journal: from the checkpoint record, which
//! contains each operator's newest request, and from the blocks after it.
//!
//! Invariant: a request, which is a digest and a signer, keeps its first outcome. Duplicates do not change it.

use std::collections::{BTreeMap, VecDeque};

use quorate_api::{HeadMark, RequestEffect, RequestOutcome};
use quorate_documents::root::Operators;
use quorate_knowledge::{
    fold::{NewestOperatorRequest, OperatorState},
    log::{change::FoldChange, refusal::OperatorRefusal},
};
use quorate_types::{Digest, Height, KeyId};

/// The number of most recent outcomes to keep. Operators query an outcome within minutes, and together they
/// send far fewer requests than this per hour.
pub(super) const MAX_RETAINED_OUTCOMES: usize = 1_024;

/// The most recent outcomes of operator requests, by request digest.
#[derive(Clone, Debug, Default)]
pub struct RequestLog {
    /// The outcome for each key that has signed the same body, oldest first.
    outcomes: BTreeMap<Digest, Vec<RequestOutcome>>,
    /// The digest of each outcome, oldest first.
    order: VecDeque<Digest>,
}

impl RequestLog {
    /// Returns the first outcome of a request with this digest, from any signer.
    #[must_use]
    pub fn outcome(&self, digest: Digest) -> Option<&RequestOutcome> {
        self.outcomes.get(&digest)?.first()
    }

    /// Returns the outcome of the request that the operator or proposer with this name has signed.
    pub(super) fn outcome_for_signer(&self, digest: Digest, signer: &str) -> Option<&RequestOutcome> {
        self.outcomes.get(&digest)?.iter().find(|outcome| outcome.operator == signer)
    }

    /// Records the outcome of an operator request, if `change` contains one. Returns whether the outcome was
    /// new.
    pub fn record_outcome(&mut self, change: &FoldChange, height: Height) -> bool {
        outcome_of(change, height).is_some_and(|outcome| self.insert(outcome))
    }

    /// Records the outcome of each operator's newest request from a restored state, because this replica may
    /// have skipped the blocks with those requests. Returns whether any outcome was new.
    pub fn restore(&mut self, operations: &OperatorState, operators: &Operators) -> bool {
        self.restore_signers(operations, |key| {
            operators.find_by_key(key).map(|operator| operator.name.clone())
        })
    }

    /// Records the outcome of each signer's newest request from a restored state, because this replica may
    /// have skipped those blocks. Keys for which `name_of` returns no name are left out. Returns whether any
    /// outcome was new.
    pub(crate) fn restore_signers(
        &mut self,
        operations: &OperatorState,
        name_of: impl Fn(KeyId) -> Option<String>,
    ) -> bool {
        let mut has_new_outcome = false;
        for (key, NewestOperatorRequest { digest, took_effect, .. }) in operations.newest_requests() {
            let Some(operator) = name_of(key) else {
                continue;
            };
            let outcome = RequestEffect::OrderedBefore { took_effect };
            has_new_outcome |= self.insert(RequestOutcome { digest, operator, height: None, outcome });
        }
        has_new_outcome
    }

    /// Adds an outcome, and evicts the oldest if the log is full. Returns false if this signer's request
    /// already has an outcome, which is then kept.
    fn insert(&mut self, outcome: RequestOutcome) -> bool {
        if self.outcome_for_signer(outcome.digest, &outcome.operator).is_some() {
            return false;
        }
        if self.order.len() == MAX_RETAINED_OUTCOMES
            && let Some(oldest) = self.order.pop_front()
            && let Some(same_digest) = self.outcomes.get_mut(&oldest)
        {
            // Several signers can share a digest, and their outcomes are stored oldest first.
            same_digest.remove(0);
            if same_digest.is_empty() {
                self.outcomes.remove(&oldest);
            }
        }
        self.order.push_back(outcome.digest);
        self.outcomes.entry(outcome.digest).or_default().push(outcome);
        true
    }
}

/// Returns the outcome of an operator's request, if `change` logs or refuses one. Returns `None` for the
/// refusal of a duplicate, or of a request whose digest is unknown.
fn outcome_of(change: &FoldChange, height: Height) -> Option<RequestOutcome> {
    if let FoldChange::OperatorRequestLogged { request, heads } = change {
        let heads = heads.iter().map(|(shard, number)| HeadMark { shard: *shard, number: *number });
        let outcome =
            RequestEffect::Committed { request: request.request().request.clone(), heads: heads.collect() };
        let operator = request.operator().name.clone();
        return Some(RequestOutcome { digest: request.digest(), operator, height: Some(height), outcome });
    }
    // A request without a digest cannot be queried, and the rejection of a duplicate is not the outcome of
    // the original.
    let FoldChange::OperatorRequestRefused { request: Some((digest, operator)), why } = change else {
        return None;
    };
    if let OperatorRefusal::Duplicate { .. } = why {
        return None;
    }
    let outcome = RequestEffect::Refused { reason: why.as_str().to_owned(), why: why.to_string() };
    Some(RequestOutcome { digest: *digest, operator: operator.clone(), height: Some(height), outcome })
}

#[cfg(test)]
mod tests {
    use super::{MAX_RETAINED_OUTCOMES, RequestEffect, RequestLog};
    use quorate_knowledge::log::{change::FoldChange, refusal::OperatorRefusal};
    use quorate_types::{Digest, Height};

    fn refusal_change(number: usize, why: OperatorRefusal) -> FoldChange {
        let digest = Digest::of(&number.to_le_bytes());
        FoldChange::OperatorRequestRefused { request: Some((digest, "ana".to_owned())), why }
    }

    #[test]
    fn two_signers_of_the_same_bytes_have_separate_outcomes() {
        let mut log = RequestLog::default();
        for (height, signer) in [(1, "ana"), (2, "bea")] {
            let request = Some((Digest::ZERO, signer.to_owned()));
            let change = FoldChange::OperatorRequestRefused { request, why: OperatorRefusal::LastKey };
            assert!(log.outcome_for_signer(Digest::ZERO, signer).is_none());
            assert!(log.record_outcome(&change, Height::new(height)));
            let outcome = log.outcome_for_signer(Digest::ZERO, signer);
            assert_eq!(outcome.and_then(|outcome| outcome.height), Some(Height::new(height)));
        }
        assert_eq!(log.outcome(Digest::ZERO).map(|outcome| outcome.operator.as_str()), Some("ana"));
    }

    #[test]
    fn the_first_outcome_is_kept_and_old_outcomes_are_evicted() {
        let mut log = RequestLog::default();
        let digest = |number: usize| Digest::of(&number.to_le_bytes());
        assert!(!log.record_outcome(
            &refusal_change(0, OperatorRefusal::Duplicate { took_effect: false }),
            Height::new(1)
        ));
        assert!(log.record_outcome(&refusal_change(0, OperatorRefusal::LastKey), Height::new(2)));
        assert!(!log.record_outcome(&refusal_change(0, OperatorRefusal::KeyTaken), Height::new(3)));
        let first = log.outcome(digest(0)).expect("it is kept");
        assert_eq!(first.height, Some(Height::new(2)));
        assert!(matches!(&first.outcome, RequestEffect::Refused { reason, .. } if reason == "last_key"));
        for number in 1..=MAX_RETAINED_OUTCOMES {
            assert!(log.record_outcome(&refusal_change(number, OperatorRefusal::LastKey), Height::new(4)));
        }
        assert!(log.outcome(digest(0)).is_none());
        assert!(log.outcome(digest(MAX_RETAINED_OUTCOMES)).is_some());
    }
}
