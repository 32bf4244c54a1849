//! Fetches proposals that f+1 replicas agree on, and displays them.

use serde::Serialize;
use std::fmt;

use super::{
    operator::{ClusterConnection, operator_client_failure},
    replicas::with_query,
};
use crate::Failure;
use quorate_api::{
    proposals::{ProposalStatus, ProposalsPage},
    routes,
};
use quorate_knowledge::proposal::ProposalState;
use quorate_types::{Digest, TargetId, Utc};

impl ClusterConnection {
    /// Fetches all proposals and proposers. A replica of an earlier release has none.
    pub(crate) async fn fetch_proposals(&self) -> Result<ProposalsPage, Failure> {
        let mut all = ProposalsPage::default();
        loop {
            let path =
                with_query(routes::PROPOSALS, &[("after", all.next.as_ref().map(ToString::to_string))]);
            let page = self
                .client
                .fetch_agreed(path, &self.root, |page: Option<ProposalsPage>| Some(page.unwrap_or_default()));
            let page = page.await.map_err(operator_client_failure)?;
            all.proposals.extend(page.proposals);
            (all.proposers, all.next) = (page.proposers, page.next);
            if all.next.is_none() {
                return Ok(all);
            }
        }
    }

    /// Waits until the replicas agree on a status of the proposal that satisfies `is_awaited`.
    pub(crate) async fn await_proposal(
        &self,
        (target, id): (&TargetId, Digest),
        is_awaited: impl Fn(&ProposalStatus) -> bool,
    ) -> Result<ProposalStatus, Failure> {
        let path = with_query(routes::PROPOSALS, &[("target", Some(target.to_string()))]);
        let find = |page: Option<ProposalsPage>| {
            page?.proposals.into_iter().find(|it| it.proposal.id == id && is_awaited(it))
        };
        self.client.fetch_agreed(path, &self.root, find).await.map_err(operator_client_failure)
    }
}

/// A proposal in full.
#[derive(Serialize)]
#[serde(tag = "event", rename = "proposal")]
pub(crate) struct ProposalEvent<'a> {
    #[serde(flatten)]
    pub(crate) status: &'a ProposalStatus,
}

impl fmt::Display for ProposalEvent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ProposalStatus { proposal, delay } = self.status;
        write!(f, "{proposal}\n  change     {}", proposal.change)?;
        // The reason is quoted, because its author could make it look like this program's own words.
        write!(
            f,
            "\n  reason     {:?}\n  proposed   {}",
            proposal.change.reason,
            Utc(proposal.submitted_ms)
        )?;
        if let Some(policy) = &proposal.change.finding {
            write!(f, "\n  finding    {policy}")?;
            proposal.effect.iter().try_for_each(|effect| write!(f, " (effect: {effect})"))?;
        }
        if !proposal.approved_by.is_empty() {
            write!(
                f,
                "\n  approved   {}",
                Vec::from_iter(proposal.approved_by.iter().map(|it| it.name.as_str())).join(", ")
            )?;
        }
        proposal
            .plan
            .iter()
            .try_for_each(|(seq, digest)| write!(f, "\n  plan       {seq} ({:.12})", digest.to_string()))?;
        delay.iter().try_for_each(|delay| write!(f, "\n  delayed    {delay}"))?;
        let id = proposal.id.to_string();
        if proposal.state == ProposalState::Waiting {
            write!(f, "\n  next: an approver runs `quorate proposal approve {id:.12}`")?;
        } else if matches!(proposal.state, ProposalState::Holding { .. }) {
            write!(f, "\n  `quorate proposal release {id:.12}` ends the hold early")?;
        }
        Ok(())
    }
}
