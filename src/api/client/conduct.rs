//! Conduct queries: the overview that replicas agree on, a case that f + 1 replicas have signed, and each
//! replica's drill measurements.
//!
//! Invariant: what a single replica reports about its own links or a drill is returned under that replica's
//! name, never as an agreed value.

use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

use super::{Handed, OperatorClient, OperatorClientError, StatusPart, agreed, post, words};
use crate::status::StatusSnapshot;
use quorate_documents::root::VerifiedRoot;
use quorate_knowledge::conduct::{Overview, VerifiedCase};
use quorate_types::{Envelope, KeyId, ReplicaIndex};

impl OperatorClient {
    /// Returns a copy of this client whose deadline is `by` later. If the deadline has passed, the extension
    /// counts from now.
    #[must_use]
    pub fn extended(&self, by: Duration) -> Self {
        Self { deadline: self.deadline.max(Instant::now()) + by, ..self.clone() }
    }

    /// Waits until enough replicas return the same conduct overview and `is_awaited` accepts it. Also returns
    /// the status of each replica that responded. The overview is `None` under rules 1.
    ///
    /// # Errors
    /// Returns [`OperatorClientError::NoAgreement`] if too few replicas agree.
    pub async fn conduct(
        &self,
        root: &VerifiedRoot,
        is_awaited: impl Fn(&Overview) -> bool,
        progress: impl FnMut(&str, &Handed),
    ) -> Result<(Option<Overview>, Vec<StatusSnapshot>), OperatorClientError> {
        self.conduct_in(StatusPart::Whole, root, is_awaited, progress).await
    }

    /// Works like [`Self::conduct`], but reads only the [summary](StatusSnapshot::summary) of each status.
    ///
    /// # Errors
    /// Returns [`OperatorClientError::NoAgreement`] if too few replicas agree.
    pub async fn conduct_summary(
        &self,
        root: &VerifiedRoot,
        is_awaited: impl Fn(&Overview) -> bool,
        progress: impl FnMut(&str, &Handed),
    ) -> Result<(Option<Overview>, Vec<StatusSnapshot>), OperatorClientError> {
        self.conduct_in(StatusPart::Summary, root, is_awaited, progress).await
    }

    async fn conduct_in(
        &self,
        part: StatusPart,
        root: &VerifiedRoot,
        is_awaited: impl Fn(&Overview) -> bool,
        mut progress: impl FnMut(&str, &Handed),
    ) -> Result<(Option<Overview>, Vec<StatusSnapshot>), OperatorClientError> {
        let (needed, mut found) = (self.enough(root), None);
        let mut answers = self.ask_status(part);
        while answers.next(&mut progress).await {
            let said = answers.read(|status| Some(status.clone()));
            let overviews = said.iter().map(|said| said.conduct.as_ref());
            let overviews: Vec<_> = overviews.filter(|overview| overview.is_none_or(&is_awaited)).collect();
            let overview = agreed(&overviews, needed).map(|(overview, _)| overview.cloned());
            let have_all_answered = answers.latest.len() == self.given();
            let is_hopeless = said.len() + answers.open(said.len()) < needed;
            found = overview.or(found.map(|(earlier, _)| earlier)).map(|overview| (overview, said));
            if is_hopeless || found.is_some() && have_all_answered {
                break;
            }
        }
        found.ok_or_else(|| OperatorClientError::NoAgreement { needed, troubles: answers.troubles() })
    }

    /// Fetches the conduct overview from replicas that have already processed the request with this counter
    /// of an operator's key.
    ///
    /// # Errors
    /// Returns [`OperatorClientError::NoAgreement`] if too few of those replicas agree.
    pub async fn conduct_after(
        &self,
        root: &VerifiedRoot,
        (key, counter): (KeyId, u64),
        mut progress: impl FnMut(&str, &Handed),
    ) -> Result<Overview, OperatorClientError> {
        let needed = self.enough(root);
        let mut answers = self.ask_status(StatusPart::Summary);
        while answers.next(&mut progress).await {
            let said = answers
                .read(|status| (*status.counters.get(&key)? >= counter).then_some(status.conduct.clone()?));
            if let Some((overview, _)) = agreed(&said, needed) {
                return Ok(overview.clone());
            }
        }
        Err(OperatorClientError::NoAgreement { needed, troubles: answers.troubles() })
    }

    /// Fetches the conduct case of a replica, once f + 1 replicas have signed the same case.
    ///
    /// # Errors
    /// Returns [`OperatorClientError::NoAgreement`] if too few replicas agree.
    pub async fn case(
        &self,
        replica: ReplicaIndex,
        root: &VerifiedRoot,
        mut progress: impl FnMut(&str, &Handed),
    ) -> Result<VerifiedCase, OperatorClientError> {
        let needed = root.committee().size().one_honest();
        let mut answers = self.ask(&format!("/v1/replicas/{replica}/case"), 0);
        while answers.next(&mut progress).await {
            let said = answers.read(|answer| Some(answer.body.to_vec()));
            if let Some(case) = VerifiedCase::gather(said.iter().map(Vec::as_slice), root.committee()) {
                return Ok(case);
            }
            if said.len() + answers.open(said.len()) < needed {
                break;
            }
        }
        Err(OperatorClientError::NoAgreement { needed, troubles: answers.troubles() })
    }

    /// Submits a standby root to all replicas.
    ///
    /// # Errors
    /// Returns [`OperatorClientError::Refused`] or [`OperatorClientError::Unanswered`] if no replica accepts
    /// it.
    pub async fn submit_standby(
        &self,
        root: &Envelope,
        mut progress: impl FnMut(&str, &Handed),
    ) -> Result<(), OperatorClientError> {
        let mut handed = BTreeMap::new();
        for (place, url) in self.replicas.iter().enumerate() {
            let answer = post(&self.client, &self.edges[place], url, "roots", root.to_json()).await;
            let said = answer.err().unwrap_or(Handed::Taken);
            progress(url, &said);
            handed.insert(place, said);
        }
        let any = |is_it: fn(&Handed) -> bool| handed.values().any(is_it);
        match (any(|said| matches!(said, Handed::Taken)), any(|said| matches!(said, Handed::Refused(_)))) {
            (true, _) => Ok(()),
            (false, true) => Err(OperatorClientError::Refused(words(&handed, |_| true))),
            (false, false) => Err(OperatorClientError::Unanswered(words(&handed, |_| true))),
        }
    }
}
