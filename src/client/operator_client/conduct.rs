//! Conduct queries: the conduct overview that replicas agree on, one replica's case (a record of its conduct
//! that f + 1 replicas have signed), and each replica's measurements of a drill (a planned fault injection).
//!
//! Invariant: what a single replica reports about its own links or a drill is returned under that replica's
//! name, never as an agreed value.

use super::{
    OperatorClient, OperatorClientError, SubmitResponse,
    endpoint::RESPONSE_LIMITS,
    pagination::StatusPart,
    poll::{Resource, error_messages},
};
use crate::{Agreement, round::Tally};
use quorate_api::{routes, status::StatusSnapshot};
use quorate_documents::root::VerifiedRoot;
use quorate_knowledge::conduct::{ConductOverview, VerifiedCase};
use quorate_types::{Envelope, KeyId, ReplicaIndex};

impl OperatorClient {
    /// Waits until enough replicas return the same conduct overview and `is_awaited` accepts it. Also returns
    /// the status of each replica that responded. The overview is `None` under rules version 1.
    pub async fn await_conduct(
        &self,
        root: &VerifiedRoot,
        is_awaited: impl Fn(&ConductOverview) -> bool,
        progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<(Option<ConductOverview>, Vec<StatusSnapshot>), OperatorClientError> {
        self.fetch_conduct(StatusPart::Whole, root, is_awaited, progress).await
    }

    /// Works like [`Self::await_conduct`], but reads only the [summary](StatusSnapshot::summary) of each
    /// status.
    pub async fn conduct_summary(
        &self,
        root: &VerifiedRoot,
        is_awaited: impl Fn(&ConductOverview) -> bool,
        progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<(Option<ConductOverview>, Vec<StatusSnapshot>), OperatorClientError> {
        self.fetch_conduct(StatusPart::Summary, root, is_awaited, progress).await
    }

    /// Polls `part` of each status until f + 1 replicas return the same conduct overview that `is_awaited`
    /// accepts. Returns it with the statuses. The overview is `None` under rules 1, which do not track
    /// conduct.
    async fn fetch_conduct(
        &self,
        part: StatusPart,
        root: &VerifiedRoot,
        is_awaited: impl Fn(&ConductOverview) -> bool,
        mut progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<(Option<ConductOverview>, Vec<StatusSnapshot>), OperatorClientError> {
        let agreement = Agreement::one_honest(root);
        let needed = agreement.needed(self.replica_count());
        let mut poll = self.poll_status(part);
        // The outer `None` means no agreement yet, and the inner one an agreement that there is no overview.
        let mut agreed = None;
        while poll.next(&mut progress).await {
            let tally = poll.round.tally(agreement, |_, status| {
                match &status.as_ref().ok()?.conduct {
                    // This replica's overview is not the awaited one yet, so it does not count.
                    Some(overview) if !is_awaited(overview) => None,
                    // Replicas can also agree that there is no overview.
                    overview => Some(overview.as_ref()),
                }
            });
            if let Tally::Agreed(overview, _count) = tally {
                agreed = Some(overview.cloned());
            }
            // Continue after agreement until every replica has answered, because the caller needs their
            // statuses.
            if poll.is_hopeless(needed) || (agreed.is_some() && poll.round.have_all_answered()) {
                break;
            }
        }
        let overview = agreed.ok_or_else(|| poll.no_agreement(needed))?;
        Ok((overview, poll.responses().cloned().collect()))
    }

    /// Fetches the overview of all replicas' conduct, using only replicas that have already processed a given
    /// operator request. That request is identified by its signing key `key` and its `counter`.
    pub async fn conduct_after_request(
        &self,
        root: &VerifiedRoot,
        (key, counter): (KeyId, u64),
        progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<ConductOverview, OperatorClientError> {
        let after_request = |status: &StatusSnapshot| {
            let has_processed = *status.counters.get(&key)? >= counter;
            if has_processed { status.conduct.clone() } else { None }
        };
        let mut poll = self.poll_status(StatusPart::Summary).outlasting_refusals();
        poll.confirm(root, progress, after_request).await
    }

    /// Fetches a replica's case, the document with all observations and proofs about its conduct, once f + 1
    /// replicas have signed the same document.
    pub async fn fetch_conduct_case(
        &self,
        replica: ReplicaIndex,
        root: &VerifiedRoot,
        mut progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<VerifiedCase, OperatorClientError> {
        let needed = root.committee().size().weak_quorum();
        let mut poll =
            self.poll_path(&format!("/v1/replicas/{replica}/case"), Resource::Changing, RESPONSE_LIMITS);
        while poll.next(&mut progress).await {
            let envelopes = poll.responses().map(|response| &response.body[..]);
            if let Some(case) = VerifiedCase::combine_envelopes(envelopes, root.committee()) {
                return Ok(case);
            }
            if poll.is_hopeless(needed) {
                break;
            }
        }
        Err(poll.no_agreement(needed))
    }

    /// Submits a standby root (a pre-signed next root that switches the consensus protocol) to all replicas.
    ///
    /// # Errors
    /// Returns [`OperatorClientError::Refused`] or [`OperatorClientError::Unanswered`] if no replica accepts
    /// it.
    pub async fn submit_standby(
        &self,
        root: &Envelope,
        mut progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<(), OperatorClientError> {
        let mut responses = Vec::new();
        for replica in self.replicas.iter() {
            let response = match replica.post(routes::NEXT_ROOT, root.to_json()).await {
                Ok(_) => SubmitResponse::Taken,
                Err(failure) => failure,
            };
            progress(&replica.url, &response);
            responses.push(response);
        }
        if responses.contains(&SubmitResponse::Taken) {
            Ok(())
        } else if responses.iter().any(SubmitResponse::is_refusal) {
            Err(OperatorClientError::Refused(error_messages(&responses)))
        } else {
            Err(OperatorClientError::Unanswered(error_messages(&responses)))
        }
    }
}
