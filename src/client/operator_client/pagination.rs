//! Reads status and policies in pages whose size does not depend on the size of the fleet.
//!
//! Replicas of earlier releases lack the paged routes. They respond with 404, or with 403 because of the
//! token's scope. The client then falls back to their single large response.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use axum::http::StatusCode;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::{
    OperatorClient, OperatorClientError, SubmitResponse,
    endpoint::{Endpoint, RESPONSE_LIMITS, UNPAGED_RESPONSE_LIMITS},
    poll::Poll,
};
use quorate_api::{
    ServedPolicies,
    on_call::{ReviewItem, ReviewPage, review_items},
    pages::{PoliciesPage, RemovedPage, TargetPage},
    patterns::{BoundKeys, MembersPage},
    routes,
    status::{StatusSnapshot, TargetStatus},
};
use quorate_documents::{genesis::Genesis, policy::Target, root::VerifiedRoot};
use quorate_runtime::http::client::ResponseLimits;
use quorate_types::{Digest, KeyId, PublicKey, TargetId};

/// The maximum number of target names in one query. It keeps the URL below 2,200 bytes.
const NAMES_PER_QUERY: usize = 16;

/// The part of a replica's status that a caller needs. A replica that runs an earlier release always returns
/// its entire status.
#[derive(Clone)]
pub(super) enum StatusPart {
    Summary,
    /// The status summary and the status of the named targets.
    Named(Arc<BTreeSet<TargetId>>),
    /// The summary and all targets.
    Targets,
    /// Everything, in one response.
    Whole,
}

impl OperatorClient {
    /// Fetches the last definitions of the removed targets with these names. The genesis keeps a target's
    /// entry after the target is removed.
    ///
    /// The call uses at most half of the time until the client's deadline, so that the caller can continue if
    /// too few replicas have this route.
    ///
    /// # Errors
    /// Returns [`OperatorClientError::NoAgreement`] if too few replicas agree, or if they run an earlier
    /// release.
    pub async fn fetch_removed_targets(
        &self,
        names: &BTreeSet<&TargetId>,
        root: &VerifiedRoot,
    ) -> Result<Vec<Target>, OperatorClientError> {
        let client = Self { deadline: Instant::now() + self.time_left() / 2, ..self.clone() };
        let named = |removed: &Vec<Target>| {
            Some(removed.iter().filter(|target| names.contains(&target.id)).cloned().collect())
        };
        let mut poll = client.poll(|replica| PageReader::new(replica).fetch_removed_targets());
        poll.confirm(root, |_, _| {}, named).await
    }

    /// Returns `signed`, the configuration in force, with the current members of its patterns added. f + 1
    /// replicas must agree on them.
    pub async fn with_members(
        &self,
        signed: Genesis,
        root: &VerifiedRoot,
    ) -> Result<Genesis, OperatorClientError> {
        if signed.patterns().is_empty() {
            return Ok(signed);
        }
        let mut poll = self.poll(|replica| PageReader::new(replica).fetch_members());
        let members = poll.confirm(root, |_, _| {}, |members| Some(members.clone())).await?;
        Ok(signed.with_members(members))
    }

    /// Fetches the agent keys that each of these targets or patterns accepts now. The result is empty if the
    /// replicas run an earlier release without this route.
    pub async fn fetch_bound_keys(
        &self,
        names: BTreeSet<TargetId>,
        root: &VerifiedRoot,
    ) -> Result<BTreeMap<TargetId, Vec<PublicKey>>, OperatorClientError> {
        /// Names with the same keys share one request.
        #[derive(PartialEq, Eq, PartialOrd, Ord)]
        enum Group<'a> {
            SameKeys(&'a [KeyId]),
            UnknownKeys(TargetId),
        }
        if names.is_empty() {
            return Ok(BTreeMap::new());
        }
        // The status has only the IDs of the keys, and the keys themselves take one request for each name.
        // Thousands of targets usually have the same IDs, so only the first name of each group is requested.
        let key_ids = self.fetch_agent_keys(root, |_, _| {}).await?;
        let mut groups: BTreeMap<_, Vec<TargetId>> = BTreeMap::new();
        for name in names {
            let group = match key_ids.get(&name) {
                Some(ids) => Group::SameKeys(ids),
                None => Group::UnknownKeys(name.clone()),
            };
            groups.entry(group).or_default().push(name);
        }
        let mut bound = BTreeMap::new();
        for names in groups.into_values() {
            let path = format!("{}?target={}", routes::AGENT_KEYS, names[0]);
            let mut poll = self.poll(move |replica| fetch_keys_if_served(replica, path.clone()));
            let agreed = poll.confirm(root, |_, _| {}, |keys| Some(keys.clone())).await?;
            // The replicas lack this route, so asking for the other groups is pointless.
            let Some(BoundKeys { keys }) = agreed else { break };
            let keys =
                Vec::from_iter(keys.iter().filter_map(|key| PublicKey::from_bytes(key.as_bytes()).ok()));
            bound.extend(names.into_iter().map(|name| (name, keys.clone())));
        }
        Ok(bound)
    }

    /// Fetches the motions, policy changes and plans that wait for operators.
    pub async fn fetch_review_items(
        &self,
        root: &VerifiedRoot,
    ) -> Result<Vec<ReviewItem>, OperatorClientError> {
        let mut poll = self.poll(|replica| PageReader::new(replica).fetch_review_items());
        poll.confirm(root, |_, _| {}, |items| Some(items.clone())).await
    }

    /// Polls `path` until `part` extracts the same value from the responses of enough replicas. `part` gets `None`
    /// for status 404, and returns `None` to keep waiting.
    pub async fn fetch_agreed<A: DeserializeOwned + Clone + Send + 'static, T: Clone + PartialEq>(
        &self,
        path: String,
        root: &VerifiedRoot,
        part: impl Fn(Option<A>) -> Option<T>,
    ) -> Result<T, OperatorClientError> {
        let mut poll = self.poll(move |replica| fetch_if_found::<A>(replica, path.clone()));
        poll.confirm(root, |_, _| {}, |answer| part(answer.clone())).await
    }

    /// Requests `path` from the replicas, and returns the first response that `verify` accepts. Returns `None`
    /// once every replica has failed or sent something else.
    pub async fn fetch_verified<T>(&self, path: &str, verify: impl Fn(&[u8]) -> Option<T>) -> Option<T> {
        let bounds = ResponseLimits { body_bytes: quorate_plan::MAX_BUNDLE_BYTES, ..RESPONSE_LIMITS };
        // One at a time, because a response can be tens of megabytes.
        for replica in self.replicas.iter() {
            if let Ok(response) = replica.client.get(&format!("{}{path}", replica.url), bounds).await
                && response.status.is_success()
                && let Some(verified) = verify(&response.body)
            {
                return Some(verified);
            }
        }
        None
    }

    pub(super) fn poll_status(&self, part: StatusPart) -> Poll<StatusSnapshot> {
        self.poll(move |replica| PageReader::new(replica).fetch_status(part.clone()))
    }
}

/// A reader that fetches one paginated result from one replica.
pub(super) struct PageReader {
    replica: Endpoint,
    /// The total size of the responses so far. A faulty replica could serve pages forever.
    read_bytes: usize,
}

impl PageReader {
    pub(super) const fn new(replica: Endpoint) -> Self {
        Self { replica, read_bytes: 0 }
    }

    /// Fetches and parses one page. Fails once this reader's pages together exceed
    /// [`UNPAGED_RESPONSE_LIMITS`], so that a faulty replica cannot serve pages forever.
    async fn fetch_json<T: DeserializeOwned>(
        &mut self,
        path: &str,
        bounds: ResponseLimits,
    ) -> Result<T, SubmitResponse> {
        let body = self.replica.get(path, bounds).await?.body;
        self.read_bytes += body.len();
        if self.read_bytes > UNPAGED_RESPONSE_LIMITS.body_bytes {
            let url = &self.replica.url;
            let most = UNPAGED_RESPONSE_LIMITS.body_bytes;
            return Err(SubmitResponse::Refused(format!(
                "{url}{path}: the pages exceed the limit of {most} bytes in total"
            )));
        }
        parse_json(&self.replica, path, &body)
    }

    /// Fetches the replica's status summary, with the targets that `part` selects.
    async fn fetch_status(mut self, part: StatusPart) -> Result<StatusSnapshot, SubmitResponse> {
        let mut status: StatusSnapshot = match self.fetch_json("/v1/status/summary", RESPONSE_LIMITS).await {
            // An earlier release has only the unpaged route.
            Err(SubmitResponse::Refused(_)) => {
                return self.fetch_json("/v1/status", UNPAGED_RESPONSE_LIMITS).await;
            }
            summary => summary?,
        };
        match part {
            StatusPart::Summary => {}
            StatusPart::Named(names) => {
                let names: Vec<&str> = names.iter().map(TargetId::as_str).collect();
                status.targets.extend(self.fetch_named_targets(&names).await?);
            }
            StatusPart::Targets => status.targets.extend(self.fetch_all_targets().await?),
            StatusPart::Whole => return self.fetch_json("/v1/status", UNPAGED_RESPONSE_LIMITS).await,
        }
        Ok(status)
    }

    /// Fetches the statuses of these targets, in batches.
    async fn fetch_named_targets(&mut self, names: &[&str]) -> Result<Vec<TargetStatus>, SubmitResponse> {
        let mut targets = Vec::new();
        for batch in names.chunks(NAMES_PER_QUERY) {
            let path = format!("/v1/status/targets?names={}", batch.join(","));
            let page: TargetPage = self.fetch_json(&path, RESPONSE_LIMITS).await?;
            targets.extend(page.targets);
        }
        Ok(targets)
    }

    /// Fetches the statuses of all targets, page by page.
    async fn fetch_all_targets(&mut self) -> Result<Vec<TargetStatus>, SubmitResponse> {
        let mut targets = Vec::new();
        let mut query = String::new();
        loop {
            let page: TargetPage =
                self.fetch_json(&format!("/v1/status/targets{query}"), RESPONSE_LIMITS).await?;
            targets.extend(page.targets);
            let Some(after) = page.next else { return Ok(targets) };
            query = format!("?after={after}");
        }
    }

    /// Fetches all pages of the items that await an operator's review.
    async fn fetch_review_items(mut self) -> Result<Vec<ReviewItem>, SubmitResponse> {
        let mut items = Vec::new();
        let mut next_query = Some(String::new()); // The first page needs no query.
        while let Some(cursor) = next_query {
            let page: ReviewPage =
                match self.fetch_json(&format!("/v1/review{cursor}"), RESPONSE_LIMITS).await {
                    // An earlier release lacks this route, so derive the items from its status.
                    Err(SubmitResponse::Refused(_)) => {
                        let status = self.fetch_status(StatusPart::Targets).await?;
                        return Ok(review_items(&status).into_values().collect());
                    }
                    page => page?,
                };
            items.extend(page.items);
            next_query = page.next.map(|after| format!("?after={after}"));
        }
        Ok(items)
    }

    /// Fetches all pages of the last definitions of removed targets.
    async fn fetch_removed_targets(mut self) -> Result<Vec<Target>, SubmitResponse> {
        let mut removed = Vec::new();
        let mut next_query = Some(String::new()); // The first page needs no query.
        while let Some(cursor) = next_query {
            let page: RemovedPage =
                self.fetch_json(&format!("/v1/removed-targets{cursor}"), RESPONSE_LIMITS).await?;
            removed.extend(page.targets.iter().cloned());
            next_query = page.next.map(|after| format!("?after={after}"));
        }
        Ok(removed)
    }

    /// Fetches all pages of the targets that are currently members of a pattern.
    async fn fetch_members(mut self) -> Result<Vec<Target>, SubmitResponse> {
        let mut members = Vec::new();
        let mut next_query = Some(String::new()); // The first page needs no query.
        while let Some(cursor) = next_query {
            let page: MembersPage =
                self.fetch_json(&format!("{}{cursor}", routes::MEMBERS), RESPONSE_LIMITS).await?;
            members.extend(page.targets.iter().cloned());
            next_query = page.next.map(|after| format!("?after={after}"));
        }
        Ok(members)
    }

    /// Downloads the text of the policies in force page by page, and checks it against the last page's
    /// digest.
    pub(super) async fn fetch_policies(mut self) -> Result<ServedPolicies, SubmitResponse> {
        let mut page: PoliciesPage = match self.fetch_json("/v1/policies/text", RESPONSE_LIMITS).await {
            // An earlier release has only the unpaged route.
            Err(SubmitResponse::Refused(_)) => {
                return self.fetch_json("/v1/policies", UNPAGED_RESPONSE_LIMITS).await;
            }
            first => first?,
        };
        let mut text = std::mem::take(&mut page.text);
        while let Some(offset) = page.next {
            page = self.fetch_json(&format!("/v1/policies/text?offset={offset}"), RESPONSE_LIMITS).await?;
            text += &page.text;
        }
        if Digest::of(text.as_bytes()) != page.digest {
            return Err(SubmitResponse::Unanswered(format!(
                "{}: the policies changed while they were being downloaded; try again",
                self.replica.url
            )));
        }
        Ok(ServedPolicies { status: page.status, text })
    }
}

/// Fetches and parses a JSON resource. Returns `None` if the replica responds with 404.
async fn fetch_if_found<T: DeserializeOwned>(
    replica: Endpoint,
    path: String,
) -> Result<Option<T>, SubmitResponse> {
    let answer = replica.get_any_status(&path, RESPONSE_LIMITS).await?;
    if answer.status == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    parse_json(&replica, &path, &replica.require_success(answer)?.body)
}

/// Fetches a target's agent keys. Returns `None` for an earlier release, which responds with 404 or 403.
async fn fetch_keys_if_served(replica: Endpoint, path: String) -> Result<Option<BoundKeys>, SubmitResponse> {
    let answer = replica.get_any_status(&path, RESPONSE_LIMITS).await?;
    if matches!(answer.status, StatusCode::NOT_FOUND | StatusCode::FORBIDDEN) {
        return Ok(None);
    }
    parse_json(&replica, &path, &replica.require_success(answer)?.body)
}

fn parse_json<T: DeserializeOwned>(replica: &Endpoint, path: &str, body: &[u8]) -> Result<T, SubmitResponse> {
    serde_json::from_slice(body).map_err(|error| {
        SubmitResponse::Refused(format!("{}{path}: the response is malformed: {error}", replica.url))
    })
}
