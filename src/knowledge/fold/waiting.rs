//! The requests that wait for confirmations (rule FOLD-O30).

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeSet;

use crate::log::{change::FoldChange, refusal::OperatorRefusal};
use quorate_types::{Digest, KeyId, ReplicaIndex, UnixMillis};

/// The requests that wait for confirmations, in the order of the log.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct WaitingRequests {
    pub(super) requests: Vec<WaitingRequest>,
    /// The number of requests that have ever waited.
    pub(super) total: u64,
}

/// A committed request that takes effect only once f + 1 replicas confirm that they saw it before it expired.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct WaitingRequest {
    /// The request's position among all that have ever waited, starting at 1. Confirmations refer to it.
    pub(super) number: u64,
    pub(super) signer: KeyId,
    pub(super) signer_name: String,
    pub(super) digest: Digest,
    pub(super) counter: u64,
    pub(super) expires_at: UnixMillis,
    /// The signed request, which is verified again when it is applied.
    pub(super) envelope: Vec<u8>,
    pub(super) confirmed_by: BTreeSet<ReplicaIndex>,
}

impl WaitingRequests {
    /// Drops all requests, because their signatures are valid only in the epoch that has ended.
    pub(super) fn clear(&mut self) {
        self.requests.clear();
    }
}

impl WaitingRequest {
    pub(super) fn refuse(self, why: OperatorRefusal) -> FoldChange {
        FoldChange::OperatorRequestRefused { request: Some((self.digest, self.signer_name)), why }
    }
}
