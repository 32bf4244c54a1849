//! Conduct queries: the conduct overview that replicas agree on, one replica's case (a record of its conduct
//! that f + 1 replicas have signed), and each replica's measurements of a drill (a planned fault injection).
//!
//! Invariant: what a single replica reports about its own links or a drill is returned under that replica's
//! name, never as an agreed value.

use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

use super::{
    OperatorClient, OperatorClientError, StatusPart, SubmitResponse, error_messages, find_agreed_value, post,
};
use quorate_api::status::StatusSnapshot;
use quorate_documents::root::VerifiedRoot;
use quorate_knowledge::conduct::{ConductOverview, VerifiedCase};
use quorate_types::{Envelope, KeyId, ReplicaIndex};

impl OperatorClient {
    /// Returns a copy of this client whose deadline is `by` later. If the deadline has passed, the extension
    /// counts from now.
    #[must_use]
    pub fn with_extended_deadline(&self, by: Duration) -> Self {
        Self { deadline: self.deadline.max(Instant::now()) + by, ..self.clone() }
    }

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

    async fn fetch_conduct(
        &self,
        part: StatusPart,
        root: &VerifiedRoot,
        is_awaited: impl Fn(&ConductOverview) -> bool,
        mut progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<(Option<ConductOverview>, Vec<StatusSnapshot>), OperatorClientError> {
        let (needed, mut found) = (self.agreement_threshold(root), None);
        let mut answers = self.poll_status(part);
        while answers.next(&mut progress).await {
            let statuses = answers.filter_map_responses(|status| Some(status.clone()));
            let overviews = statuses.iter().map(|statuses| statuses.conduct.as_ref());
            let overviews: Vec<_> = overviews.filter(|overview| overview.is_none_or(&is_awaited)).collect();
            let overview = find_agreed_value(&overviews, needed).map(|(overview, _)| overview.cloned());
            let have_all_answered = answers.latest.len() == self.replica_count();
            let is_hopeless = statuses.len() + answers.pending_count(statuses.len()) < needed;
            found = overview.or(found.map(|(earlier, _)| earlier)).map(|overview| (overview, statuses));
            if is_hopeless || found.is_some() && have_all_answered {
                break;
            }
        }
        found.ok_or_else(|| OperatorClientError::NoAgreement { needed, troubles: answers.errors() })
    }

    /// Fetches the overview of all replicas' conduct, using only replicas that have already processed a given
    /// operator request. That request is identified by its signing key `key` and its `counter`.
    pub async fn conduct_after_request(
        &self,
        root: &VerifiedRoot,
        (key, counter): (KeyId, u64),
        mut progress: impl FnMut(&str, &SubmitResponse),
    ) -> Result<ConductOverview, OperatorClientError> {
        let needed = self.agreement_threshold(root);
        let mut answers = self.poll_status(StatusPart::Summary);
        while answers.next(&mut progress).await {
            let statuses = answers.filter_map_responses(|status| {
                (*status.counters.get(&key)? >= counter).then_some(status.conduct.clone()?)
            });
            if let Some((overview, _)) = find_agreed_value(&statuses, needed) {
                return Ok(overview.clone());
            }
        }
        Err(OperatorClientError::NoAgreement { needed, troubles: answers.errors() })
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
        let mut answers = self.poll(&format!("/v1/replicas/{replica}/case"), 0);
        while answers.next(&mut progress).await {
            let statuses = answers.filter_map_responses(|answer| Some(answer.body.to_vec()));
            if let Some(case) =
                VerifiedCase::combine_envelopes(statuses.iter().map(Vec::as_slice), root.committee())
            {
                return Ok(case);
            }
            if statuses.len() + answers.pending_count(statuses.len()) < needed {
                break;
            }
        }
        Err(OperatorClientError::NoAgreement { needed, troubles: answers.errors() })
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
        let mut handed = BTreeMap::new();
        for (index, url) in self.replicas.iter().enumerate() {
            let answer = post(&self.client, &self.breakers[index], url, "roots", root.to_json()).await;
            let statuses = answer.err().unwrap_or(SubmitResponse::Taken);
            progress(url, &statuses);
            handed.insert(index, statuses);
        }
        let any = |is_it: fn(&SubmitResponse) -> bool| handed.values().any(is_it);
        match (
            any(|statuses| matches!(statuses, SubmitResponse::Taken)),
            any(|statuses| matches!(statuses, SubmitResponse::Refused(_))),
        ) {
            (true, _) => Ok(()),
            (false, true) => Err(OperatorClientError::Refused(error_messages(&handed, |_| true))),
            (false, false) => Err(OperatorClientError::Unanswered(error_messages(&handed, |_| true))),
        }
    }
}
