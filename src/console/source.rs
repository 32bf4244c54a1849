//! Fetches the state of the cluster in the background, so that a page need not wait for the status of a large fleet.
//!
//! Invariant: a view records when it was fetched, so an outdated one is never shown as current.

use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout},
};

use super::agreement::{Agreement, ConfigurationKey};
use crate::ConsoleError;
use quorate_api::proposals::ProposalStatus;
use quorate_client::{
    ClusterAccess, ClusterConnection, NoAnswer, OperatorClient, ReplicaClient,
    access::Connection,
    answers::Replicas,
    files::read_root,
    health::Health,
    served_genesis,
    status::{ReplicaStatusResult, fetch_status},
};
use quorate_config::signer::Signer;
use quorate_documents::{
    certified::Certified,
    genesis::Genesis,
    head::{Head, HeadEntry},
    root::{Operator, Roots},
};
use quorate_explain::problems::ProblemKind;
use quorate_runtime::clock::wall_clock;
use quorate_types::{Envelope, Shard, TargetId, UnixMillis};

/// The time limit of one question to the replicas.
pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_secs(8);
/// How long to wait for the last f replicas.
const STRAGGLER_WAIT: Duration = Duration::from_secs(1);
/// The shortest pause between two fetches. It grows with the time that a fetch takes, up to the longest.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(3);
/// The age from which a page waits for a newer view, and how long it waits.
const MAX_AGE: Duration = Duration::from_secs(10);
const FRESH_VIEW_WAIT: Duration = Duration::from_secs(3);
/// How often the console connects again, which renews its session. It does so sooner if the epoch may have changed.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(600);
const MIN_RECONNECT_INTERVAL: Duration = Duration::from_secs(5);
/// How long a request that is about to be signed waits for news of a later epoch.
const EPOCH_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// The verified roots, and the means to reach their replicas.
#[derive(Clone)]
pub(crate) struct Link {
    pub(crate) replicas: Replicas,
    pub(crate) roots: Roots,
    pub(crate) signer: Option<Signer>,
    opened_at: Instant,
}

/// The state of the cluster at one time.
pub(crate) struct View {
    pub(crate) link: Arc<Link>,
    pub(crate) fetched_ms: UnixMillis,
    fetched_at: Instant,
    /// Each replica's unverified status, or the error from requesting it.
    pub(crate) statuses: Vec<ReplicaStatusResult>,
    pub(crate) agreement: Option<Agreement>,
    pub(crate) health: Health,
    /// The targets and policies that enough replicas confirmed most recently.
    pub(crate) configuration: Option<(ConfigurationKey, Arc<Genesis>)>,
    pub(crate) heads: Option<VerifiedHeads>,
    /// The proposals that are open or hold a target. `None` if too few replicas agree on them.
    pub(crate) proposals: Option<Vec<ProposalStatus>>,
}

/// The newest certified head of each shard.
pub(crate) struct VerifiedHeads {
    /// The time of the oldest of them.
    pub(crate) time: UnixMillis,
    pub(crate) entries: BTreeMap<TargetId, HeadEntry>,
}

/// The handle to the background task.
pub(crate) struct Source {
    latest: watch::Receiver<(Arc<Link>, Option<Arc<View>>)>,
    demand: Arc<Notify>,
    access: ClusterAccess,
    /// The time of the last request that this console got committed.
    acted_at: watch::Sender<Instant>,
}

impl Link {
    /// Connects to the replicas, and fetches the chain of roots. `known` is the chain from an earlier
    /// connection, which is kept if it is longer.
    pub(crate) async fn open(access: &ClusterAccess, known: Option<&Roots>) -> Result<Self, ConsoleError> {
        let pinned = access.root.as_ref().ok_or(ConsoleError::NoRoot)?;
        let Connection { client, urls, roots, signer } = access.connect().await?;
        let roots = match roots {
            Some(roots) => roots,
            // The connection did not provide the roots, so follow them from the pinned one.
            None => {
                OperatorClient::new(client.clone(), &urls, QUERY_TIMEOUT)
                    .fetch_root_chain(read_root(pinned)?)
                    .await
            }
        };
        let epoch = |roots: &Roots| roots.newest_root().committee().epoch();
        // Never go back to an earlier epoch, even if the replicas that responded lag behind.
        let roots = match known {
            Some(known) if epoch(known) > epoch(&roots) => known.clone(),
            Some(_) | None => roots,
        };
        let replicas = Replicas {
            client,
            urls: urls.iter().map(|url| url.trim_end_matches('/').to_owned()).collect(),
            needed: roots.newest_root().committee().size().weak_quorum(),
            straggler_wait: STRAGGLER_WAIT,
            timeout: QUERY_TIMEOUT,
        };
        Ok(Self { replicas, roots, signer, opened_at: Instant::now() })
    }

    /// Checks that the console has the addresses of enough replicas for at least one to be honest.
    pub(crate) fn check_replica_count(&self) -> Result<(), ConsoleError> {
        let Replicas { urls, needed, .. } = &self.replicas;
        if urls.len() < *needed {
            return Err(ConsoleError::TooFewReplicas { needed: *needed, listed: urls.len() });
        }
        Ok(())
    }

    /// Returns the operator whose key the console has.
    pub(crate) fn operator(&self) -> Option<&Operator> {
        self.roots.newest_root().operators().find_by_key(self.signer.as_ref()?.public().id())
    }

    /// Returns a client for all replicas, whose calls share one deadline.
    pub(crate) fn cluster(&self, patience: Duration) -> ClusterConnection {
        let urls = Vec::from_iter(self.replicas.urls.iter().cloned());
        ClusterConnection::with_roots(
            OperatorClient::new(self.replicas.client.clone(), &urls, patience),
            self.roots.clone(),
        )
    }

    /// Returns each replica's status or error, in the order of their addresses.
    async fn fetch_statuses(&self) -> Vec<ReplicaStatusResult> {
        let cluster = self.roots.newest_root().committee().cluster();
        let ask = |replica: ReplicaClient| async move {
            let report = fetch_status(replica).await?;
            if report.status.cluster != cluster {
                return Err(NoAnswer::new("it belongs to another cluster than the pinned root"));
            }
            Ok(report)
        };
        // The status of a large fleet takes longer than other answers.
        let patient = Replicas { straggler_wait: 2 * STRAGGLER_WAIT, ..self.replicas.clone() };
        let mut results = BTreeMap::from_iter(patient.gather(ask).await);
        let line = |url: &String| {
            ReplicaStatusResult::new(
                url,
                results.remove(url).unwrap_or_else(|| Err(NoAnswer::new("no response in time"))),
            )
        };
        self.replicas.urls.iter().map(line).collect()
    }
}

impl View {
    /// Fetches the statuses, heads and proposals. The configuration and the proposals are fetched only if
    /// f + 1 replicas respond. The configuration of the `previous` view is kept unless it has changed.
    async fn fetch(link: Arc<Link>, previous: Option<&Self>) -> Self {
        let fetched_ms = wall_clock();
        let fetched_at = Instant::now();
        let statuses = link.fetch_statuses().await;
        let agreement = Agreement::new(&statuses, link.replicas.needed);
        let configuration = previous.and_then(|view| view.configuration.clone());
        let mut view = Self {
            health: Health::assess(&statuses),
            link,
            fetched_ms,
            fetched_at,
            statuses,
            agreement,
            configuration,
            heads: None,
            proposals: None,
        };
        let responding = view.responding();
        view.heads = responding.fetch_heads().await;
        // Heads are signed, but the configuration and the proposals need f + 1 replicas to confirm them.
        if responding.replicas.urls.len() < responding.replicas.needed {
            return view;
        }
        let cluster = responding.cluster(QUERY_TIMEOUT);
        view.refresh_configuration(&cluster).await;
        view.proposals = fetch_current_proposals(&cluster).await;
        view
    }

    /// Fetches the configuration if the replicas agree on another than the stored one. That one stays if the
    /// request fails.
    async fn refresh_configuration(&mut self, cluster: &ClusterConnection) {
        // The key identifies the epoch, the policies and the set of targets.
        let Some(agreed_key) = self.agreement.as_ref().and_then(|agreement| agreement.configuration) else {
            return;
        };
        let is_up_to_date = self.configuration.as_ref().is_some_and(|(key, _)| *key == agreed_key);
        if is_up_to_date {
            return;
        }
        if let Some(genesis) = fetch_genesis(cluster, agreed_key).await {
            self.configuration = Some((agreed_key, Arc::new(genesis)));
        }
    }

    /// Returns a link to the replicas that sent their status, so that a page does not wait for one that is down.
    pub(crate) fn responding(&self) -> Link {
        let mut link = Link::clone(&self.link);
        link.replicas.urls =
            self.statuses.iter().filter(|line| line.response.is_ok()).map(|line| line.url.clone()).collect();
        link
    }

    pub(crate) fn genesis(&self) -> Option<&Genesis> {
        self.configuration.as_ref().map(|(_, genesis)| &**genesis)
    }

    pub(crate) fn lacks_quorum(&self) -> bool {
        self.health.iter().any(|problem| problem.kind == ProblemKind::QuorumLost)
    }

    pub(crate) fn is_outdated(&self) -> bool {
        self.fetched_at.elapsed() > 2 * MAX_AGE
    }

    /// Returns whether it is time to connect again. That happens sooner if the epoch may have changed,
    /// because too few replicas respond or one reports a later epoch.
    fn needs_new_link(&self) -> bool {
        let epoch = self.link.roots.newest_root().committee().epoch();
        let mut epochs = self.statuses.iter().filter_map(|line| Some(line.response.as_ref().ok()?.epoch));
        let may_have_changed =
            epochs.clone().count() < self.link.replicas.needed || epochs.any(|other| other > epoch);
        let interval = if may_have_changed { MIN_RECONNECT_INTERVAL } else { RECONNECT_INTERVAL };
        self.link.opened_at.elapsed() >= interval
    }
}

/// Fetches the proposals that are open, or that still hold their target.
async fn fetch_current_proposals(cluster: &ClusterConnection) -> Option<Vec<ProposalStatus>> {
    let mut proposals = cluster.fetch_proposals().await.ok()?.proposals;
    proposals.retain(|status| status.proposal.is_open() || status.proposal.holds_target());
    Some(proposals)
}

/// Fetches the policies that `key` identifies, with the current members of their patterns.
async fn fetch_genesis(cluster: &ClusterConnection, key: ConfigurationKey) -> Option<Genesis> {
    let served = cluster
        .await_policies(|served| {
            served.status.in_force == key.policies && served.status.since_ms == key.since_ms
        })
        .await
        .ok()?;
    let signed = served_genesis(&served).ok()?;
    cluster.with_members(signed).await.ok()
}

impl Link {
    /// Returns the targets' entries in the newest valid head of each shard, with the time of the oldest of
    /// those heads. Returns `None` if no replica serves a valid head.
    async fn fetch_heads(&self) -> Option<VerifiedHeads> {
        let ask = |replica: ReplicaClient| async move { replica.fetch_heads().await.map_err(NoAnswer::new) };
        let answers = self.replicas.gather(ask).await;
        let envelopes = Vec::from_iter(answers.into_iter().filter_map(|(_, heads)| heads.ok()).flatten());
        let newest = self.newest_valid_heads(envelopes);
        // The heads as a whole are only as recent as that of the slowest shard.
        let oldest = newest.values().min_by_key(|head| head.document().time)?;
        let entries = newest.values().flat_map(|head| &head.document().targets);
        Some(VerifiedHeads {
            time: oldest.document().time,
            entries: entries.map(|entry| (entry.target.clone(), entry.clone())).collect(),
        })
    }

    /// Returns the newest head of each shard among those `envelopes` that have a valid certificate.
    fn newest_valid_heads(&self, mut envelopes: Vec<Envelope>) -> BTreeMap<Shard, Certified<Head>> {
        let mut newest: BTreeMap<Shard, Certified<Head>> = BTreeMap::new();
        while let Some(envelope) = envelopes.pop() {
            // Most replicas send the same heads, which need to be verified only once.
            let is_known =
                newest.values().any(|known| known.envelope().unverified_body() == envelope.unverified_body());
            if is_known {
                continue;
            }
            let committee = self.roots.newest_root().committee();
            let Ok(head) = Certified::<Head>::verify_envelope(envelope, committee) else { continue };
            let known = newest.get(&head.document().shard);
            if known.is_none_or(|known| known.document().number < head.document().number) {
                newest.insert(head.document().shard, head);
            }
        }
        newest
    }
}

impl Source {
    /// Starts the task that fetches a new view (a snapshot of the cluster's status) whenever a page asks for
    /// one. The task also reopens the `link` to the replicas when needed, and ends after the `Source` is
    /// dropped.
    pub(crate) fn start(access: ClusterAccess, link: Link) -> Self {
        const PAUSE_PER_FETCH_TIME: u32 = 4;
        let mut link = Arc::new(link);
        let demand = Arc::new(Notify::new());
        let (sender, latest) = watch::channel((Arc::clone(&link), None));
        let (acted_at, mut actions) = watch::channel(Instant::now());
        let source = Self { acted_at, latest, demand: Arc::clone(&demand), access: access.clone() };
        tokio::spawn(async move {
            let mut view: Option<Arc<View>> = None;
            while !sender.is_closed() {
                demand.notified().await;
                let started = Instant::now();
                let mut fetched = View::fetch(Arc::clone(&link), view.as_deref()).await;
                if fetched.needs_new_link() {
                    // If connecting fails, keep the old link, and wait a whole interval before the next attempt.
                    let reopened = match Link::open(&access, Some(&link.roots)).await {
                        Ok(reopened) => reopened,
                        Err(_) => Link { opened_at: Instant::now(), ..Link::clone(&link) },
                    };
                    link = Arc::new(reopened);
                    // If a new epoch has started, the view was fetched under the old root, so fetch it again.
                    if link.roots.newest_root() != fetched.link.roots.newest_root() {
                        fetched = View::fetch(Arc::clone(&link), Some(&fetched)).await;
                    }
                }
                view = Some(Arc::new(fetched));
                sender.send_replace((Arc::clone(&link), view.clone()));
                // Slow fetches get longer pauses, to limit the load. A committed request ends the pause
                // early.
                let pause = (PAUSE_PER_FETCH_TIME * started.elapsed()).clamp(MIN_PAUSE, MAX_PAUSE);
                drop(timeout(pause, actions.changed()).await);
            }
        });
        source
    }

    /// Returns the newest link and view at once, and starts fetching the next view.
    pub(crate) fn latest(&self) -> (Arc<Link>, Option<Arc<View>>) {
        self.demand.notify_one();
        self.latest.borrow().clone()
    }

    /// Returns the link (the connection and roots) to sign with. It is opened again if a new epoch has
    /// started since the last refresh. If that fails, the old link is returned.
    pub(crate) async fn link_for_signing(&self) -> Arc<Link> {
        // Signing does not need the cached view of the cluster.
        let (link, _) = self.latest();
        let cluster = link.cluster(EPOCH_CHECK_TIMEOUT);
        // The chain starts at the link's newest root, so it has earlier roots only if a successor was found.
        let chain = cluster.client.fetch_root_chain(cluster.root.clone()).await;
        let is_epoch_current = chain.earlier_roots().is_empty();
        if is_epoch_current {
            return link;
        }
        match Link::open(&self.access, Some(&link.roots)).await {
            Ok(reopened) => Arc::new(reopened),
            Err(_) => link,
        }
    }

    /// Makes the next pages wait for a view that shows the effect of a request.
    pub(crate) fn record_action(&self) {
        self.acted_at.send_replace(Instant::now());
        self.demand.notify_one();
    }

    /// Requests a new view (a snapshot of the cluster's status), and returns the link to the replicas with
    /// the newest view, or `None` if there is none yet. It first waits up to [`FRESH_VIEW_WAIT`] if that view
    /// is missing, older than [`MAX_AGE`], or from before the operator's last request.
    pub(crate) async fn fresh(&self) -> (Arc<Link>, Option<Arc<View>>) {
        let mut changes = self.latest.clone();
        let acted_at = *self.acted_at.borrow();
        let is_fresh = |view: &Arc<View>| view.fetched_at >= acted_at && view.fetched_at.elapsed() <= MAX_AGE;
        self.demand.notify_one();
        // After the timeout, the old view is better than none.
        let fresh_view = changes.wait_for(|(_link, view)| view.as_ref().is_some_and(is_fresh));
        drop(timeout(FRESH_VIEW_WAIT, fresh_view).await);
        self.latest()
    }
}
