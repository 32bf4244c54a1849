//! A client for all replicas together with the verified roots, and the queries that need both.
//!
//! Invariant: every result is confirmed by f + 1 replicas of the current root.

use std::time::Duration;

use crate::{
    ClientError, OperatorClient, Progress, ServedRoot,
    access::{ClusterAccess, Connection},
    answers::with_query,
    files::read_root,
};
use quorate_api::{
    ServedPolicies,
    patterns::{ServedPattern, ServedPatterns},
    proposals::{ProposalStatus, ProposalsPage},
    routes,
    status::StatusSnapshot,
};
use quorate_config::{GenesisDefaults, PolicyFile, signer::Signer};
use quorate_documents::{
    genesis::Genesis,
    root::{Roots, VerifiedRoot},
};
use quorate_knowledge::conduct::ConductOverview;
use quorate_types::{Digest, TargetId};

/// A client for the replicas, with the roots that their responses are verified against.
#[derive(Debug)]
pub struct ClusterConnection {
    pub client: OperatorClient,
    /// The current root.
    pub root: VerifiedRoot,
    /// The chain of roots up to and including the current one.
    pub roots: Roots,
    /// The number of replicas that serve the root. `None` if the root was pinned with `--root`.
    pub(crate) served_by: Option<usize>,
    /// The operator's key, if one was given.
    pub signer: Option<Signer>,
    pub progress: Progress,
}

impl ClusterConnection {
    /// Creates a connection that reports no progress, for roots that were already verified against the pinned one.
    pub fn with_roots(client: OperatorClient, roots: Roots) -> Self {
        let root = VerifiedRoot::clone(roots.newest_root());
        Self { client, root, roots, served_by: None, signer: None, progress: Progress::default() }
    }

    /// Creates the client, and follows the chain of roots to the newest one. The chain starts at the pinned
    /// root, or else at the first root that a majority of the replicas serve.
    pub async fn open(
        access: &ClusterAccess,
        timeout: Duration,
        progress: Progress,
    ) -> Result<Self, ClientError> {
        let Connection { client: http, urls, roots, signer } = access.connect().await?;
        let mut client = OperatorClient::new(http, &urls, timeout);
        // The number of replicas that serve the root. It stays `None` if the root is pinned.
        let mut served_by = None;
        let roots = match (roots, &access.root) {
            // `connect` has already followed the roots at the addresses that this client will use.
            (Some(roots), _) if access.replicas.is_empty() => roots,
            (_, Some(path)) => client.fetch_root_chain(read_root(path)?).await,
            (_, None) => {
                let ServedRoot { root, served_by: count } =
                    client.fetch_first_root(progress.of_responses()).await?;
                served_by = Some(count);
                // Finding a majority may have used up the timeout. Restart it, because later queries need
                // only f + 1 replicas.
                client.restart_deadline(timeout);
                client.fetch_root_chain(root).await
            }
        };
        Ok(Self { served_by, signer, progress, ..Self::with_roots(client, roots) })
    }

    /// Waits until enough replicas serve a conduct overview that satisfies `is_awaited`. Returns it with each
    /// replica's status.
    pub async fn await_conduct_overview(
        &self,
        is_awaited: impl Fn(&ConductOverview) -> bool,
    ) -> Result<(ConductOverview, Vec<StatusSnapshot>), ClientError> {
        let (overview, statuses) =
            self.client.conduct_summary(&self.root, is_awaited, self.progress.of_responses()).await?;
        Ok((overview.ok_or(ClientError::ConductNotTracked)?, statuses))
    }

    /// Waits until enough replicas serve policies that satisfy `is_awaited`. Returns the active policies and
    /// the signatures for pending changes.
    pub async fn await_policies(
        &self,
        is_awaited: impl Fn(&ServedPolicies) -> bool,
    ) -> Result<ServedPolicies, ClientError> {
        Ok(self.client.await_policies(&self.root, is_awaited, self.progress.of_responses()).await?)
    }

    /// Returns the configuration that the replicas serve, with the current members of its patterns.
    pub async fn with_members(&self, signed: Genesis) -> Result<Genesis, ClientError> {
        Ok(self.client.with_members(signed, &self.root).await?)
    }

    /// Fetches the patterns with their keys.
    pub async fn fetch_patterns(&self) -> Result<Vec<ServedPattern>, ClientError> {
        let patterns = |served: Option<ServedPatterns>| Some(served.unwrap_or_default().patterns);
        Ok(self.client.fetch_agreed(routes::PATTERNS.to_owned(), &self.root, patterns).await?)
    }

    /// Fetches all proposals and proposers. A replica of an earlier release has none.
    pub async fn fetch_proposals(&self) -> Result<ProposalsPage, ClientError> {
        let mut all = ProposalsPage::default();
        loop {
            let path =
                with_query(routes::PROPOSALS, &[("after", all.next.as_ref().map(ToString::to_string))]);
            let empty_if_not_found = |page: Option<ProposalsPage>| Some(page.unwrap_or_default());
            let page = self.client.fetch_agreed(path, &self.root, empty_if_not_found).await?;
            all.proposals.extend(page.proposals);
            all.proposers = page.proposers;
            all.next = page.next;
            if all.next.is_none() {
                return Ok(all);
            }
        }
    }

    /// Waits until the replicas agree on a status of the proposal that satisfies `is_awaited`.
    pub async fn await_proposal(
        &self,
        (target, id): (&TargetId, Digest),
        is_awaited: impl Fn(&ProposalStatus) -> bool,
    ) -> Result<ProposalStatus, ClientError> {
        let path = with_query(routes::PROPOSALS, &[("target", Some(target.to_string()))]);
        let find = |page: Option<ProposalsPage>| {
            page?.proposals.into_iter().find(|status| status.proposal.id == id && is_awaited(status))
        };
        Ok(self.client.fetch_agreed(path, &self.root, find).await?)
    }
}

/// Parses the genesis from the policy text that a replica serves.
pub fn served_genesis(served: &ServedPolicies) -> Result<Genesis, ClientError> {
    let file =
        PolicyFile::parse("the policies in force", &served.text).map_err(ClientError::UnreadablePolicies)?;
    file.genesis(&GenesisDefaults::default()).map_err(ClientError::IncompletePolicies)
}
