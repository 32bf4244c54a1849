//! Serves the API at the address that the root lists for this replica, where clients authenticate with their
//! keys.
//!
//! Invariant: a failure to listen there never stops the replica from voting.

use axum::Router;
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};
use tokio::{net::TcpListener, sync::watch};

use crate::{Membership, api::AgentApi};
use quorate_api::{
    keys::{KeyDenial, KeyHolder},
    listener::ApiListener,
    status::{NotReadyReason, StatusSnapshot},
};
use quorate_config::ReplicaConfig;
use quorate_types::{Digest, PublicKey, SecretKey};

const LOG_TARGET: &str = "quorate::replica::keyed_api";

/// The interval between attempts to listen. A replica that this one replaces may still hold the port.
const LISTEN_RETRY: Duration = Duration::from_secs(2);

/// The keyed API's addresses in one epoch, and the state in which it looks up keys.
#[derive(Clone, Debug)]
pub(crate) struct KeyedApi {
    /// The addresses to try, in order.
    addresses: Vec<SocketAddr>,
    cluster: Digest,
    api: AgentApi,
    status: watch::Receiver<StatusSnapshot>,
}

impl KeyedApi {
    /// Returns the settings for serving the API to clients that authenticate with a key, or `None` if the
    /// root has no API address for this replica.
    pub(crate) fn new(
        config: &ReplicaConfig,
        member: &Membership,
        api: &AgentApi,
        status: watch::Receiver<StatusSnapshot>,
    ) -> Option<Self> {
        let published = member.root.root().replicas[member.me.as_usize()].api.as_deref()?;
        Some(Self {
            addresses: config.api_listen.map_or_else(|| listen_addresses(published), |address| vec![address]),
            cluster: member.root.committee().cluster(),
            api: api.clone(),
            status,
        })
    }
}

/// Serves `routes` at the address of the newest epoch, until `stop` is true. The socket is closed only if an
/// epoch changes the address.
pub(crate) async fn serve(
    listener: ApiListener,
    key: SecretKey,
    routes: Router,
    mut epoch_api: watch::Receiver<Option<KeyedApi>>,
    mut stop: watch::Receiver<bool>,
) {
    let addresses_and_cluster =
        |keyed: &Option<KeyedApi>| keyed.as_ref().map(|api| (api.addresses.clone(), api.cluster));
    loop {
        let current = addresses_and_cluster(&epoch_api.borrow());
        let current_api = epoch_api.clone();
        let (close, closing) = watch::channel(false);
        // Without an address in the root there is nothing to serve, and only the wait below runs.
        let serving = async {
            let Some((addresses, cluster)) = &current else { return };
            let Some(socket) = bind(addresses, closing.clone()).await else { return };
            let look_up = move |key: &PublicKey, is_for_telemetry| match &*current_api.borrow() {
                Some(KeyedApi { api, status, .. }) => look_up(api, status, key, is_for_telemetry),
                None => Err(KeyDenial::Unknown),
            };
            listener.for_keys(&key).serve(socket, routes.clone(), *cluster, look_up, closing).await;
        };
        // Closes the server at shutdown or when the address changes, and returns true for a new address.
        let wait_for_move = async {
            let has_moved = tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => false,
                moved = epoch_api.wait_for(|keyed| addresses_and_cluster(keyed) != current) => moved.is_ok(),
            };
            close.send_replace(true);
            has_moved
        };
        let ((), has_moved) = tokio::join!(serving, wait_for_move);
        if !has_moved {
            return;
        }
    }
}

/// Retries until one of the addresses is free. Returns `None` if `stop` becomes true first.
async fn bind(addresses: &[SocketAddr], mut stop: watch::Receiver<bool>) -> Option<TcpListener> {
    let mut has_logged_failure = false;
    loop {
        match TcpListener::bind(addresses).await {
            Ok(socket) => return Some(socket),
            // Log only the first failure.
            Err(_) if has_logged_failure => {}
            Err(error) => {
                has_logged_failure = true;
                tracing::error!(
                    target: LOG_TARGET,
                    "cannot listen on {}, so clients with keys cannot reach this replica: {error}; free the port, \
                     or set `api_listen`", addresses[0]
                );
            }
        }
        let was_stopped = tokio::time::timeout(LISTEN_RETRY, stop.wait_for(|stop| *stop)).await.is_ok();
        if was_stopped {
            return None;
        }
    }
}

/// Returns the addresses to try for the `published` API address, in order: that address if it is an IP
/// address, and then its port on all interfaces, because the address may belong to a NAT gateway or a load
/// balancer. A loopback address or `localhost` gives only the loopback address.
fn listen_addresses(published: &str) -> Vec<SocketAddr> {
    let (host, port) = published.rsplit_once(':').unwrap_or_default();
    let hosts: Vec<IpAddr> = match published.parse().map(|address: SocketAddr| address.ip()) {
        // A loopback address must not fall back to all interfaces, which would expose the API.
        Ok(ip) if ip.is_loopback() => vec![ip],
        Ok(ip @ IpAddr::V4(_)) => vec![ip, Ipv4Addr::UNSPECIFIED.into()],
        Ok(ip @ IpAddr::V6(_)) => vec![ip, Ipv6Addr::UNSPECIFIED.into()],
        Err(_) if host.eq_ignore_ascii_case("localhost") => vec![Ipv4Addr::LOCALHOST.into()],
        // A host name can resolve to either address family.
        Err(_) => vec![Ipv6Addr::UNSPECIFIED.into(), Ipv4Addr::UNSPECIFIED.into()],
    };
    hosts.into_iter().map(|ip| SocketAddr::new(ip, port.parse().unwrap_or_default())).collect()
}

/// Returns the role of a key in the committed state. A suspended key is denied. `is_for_telemetry` is whether
/// the request is for an ingest route. An unknown key is denied as `NotYetKnown` while this replica is
/// behind, because a block that it lacks may add the key.
fn look_up(
    api: &AgentApi,
    status: &watch::Receiver<StatusSnapshot>,
    key: &PublicKey,
    is_for_telemetry: bool,
) -> Result<KeyHolder, KeyDenial> {
    let operator_state = api.operations.borrow().clone();
    let in_force = api.in_force.borrow().clone();
    let operators = &api.members.operators;
    let id = key.id();
    let key_bytes = Digest::from_bytes(key.to_bytes());
    if operator_state.suspended_keys().contains(&id) {
        return Err(operators
            .find_by_key(id)
            .map_or(KeyDenial::Unknown, |operator| KeyDenial::Suspended(operator.name.clone())));
    }
    if operators.is_operator_or_owner(key) {
        return Ok(KeyHolder::Operator);
    }
    if in_force.genesis.governance.proposer_by_key(id).is_some() {
        return Ok(KeyHolder::Proposer);
    }
    let relay = in_force.genesis.relays.iter().find(|relay| relay.ed25519 == key_bytes);
    // A key can be both an agent's and a relay's. On telemetry routes, it is the relay's.
    let acts_as_relay = is_for_telemetry && relay.is_some();
    if !acts_as_relay && operator_state.all_bound_keys(&in_force.genesis).any(|bound| bound == key) {
        return Ok(KeyHolder::Agent);
    }
    if let Some(relay) = relay {
        return Ok(KeyHolder::Relay { name: relay.name.clone(), sources: relay.sources.clone() });
    }

    Err(if is_behind(&status.borrow()) { KeyDenial::NotYetKnown } else { KeyDenial::Unknown })
}

/// Returns whether the replica may not yet have applied the newest blocks, such as one that adds a key.
fn is_behind(status: &StatusSnapshot) -> bool {
    status
        .not_ready
        .iter()
        .any(|why| matches!(why.reason, NotReadyReason::Starting | NotReadyReason::CatchingUp))
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use std::{net::SocketAddr, sync::Arc, time::Duration};
    use tokio::{net::TcpStream, sync::watch};

    use super::{KeyedApi, serve};
    use crate::api::testing::api_with_feed;
    use quorate_api::{
        listener::{ApiListener, ListenerConfig},
        testing::snapshot,
    };
    use quorate_documents::fixtures::verified_root;
    use quorate_execute::feed::Feed;
    use quorate_types::{Digest, SecretKey};

    fn keyed_at(address: SocketAddr) -> KeyedApi {
        let (api, _) = api_with_feed(watch::channel(Arc::new(Feed::new(verified_root(), []))).1);
        KeyedApi {
            addresses: vec![address],
            cluster: Digest::ZERO,
            api,
            status: watch::channel(snapshot()).1,
        }
    }

    async fn wait_until_open(address: SocketAddr, is_open: bool) {
        let poll = async {
            while TcpStream::connect(address).await.is_ok() != is_open {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), poll).await.expect("the socket follows the epoch");
    }

    #[tokio::test]
    async fn the_socket_follows_the_address_in_the_newest_root() {
        // No other test uses this loopback address, so none can take the ports after they are released.
        let sockets = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.57:0").expect("a free port"));
        let [first, second] = sockets.map(|socket| socket.local_addr().expect("it is bound"));
        let listener = ApiListener::open(&ListenerConfig::default(), first).expect("loopback needs no files");
        let epoch = watch::Sender::new(None);
        let stop = watch::Sender::new(false);
        let key = SecretKey::from_seed(&[1; 32]);
        let server = tokio::spawn(serve(listener, key, Router::new(), epoch.subscribe(), stop.subscribe()));

        epoch.send_replace(Some(keyed_at(first)));
        wait_until_open(first, true).await;
        epoch.send_replace(Some(keyed_at(second)));
        wait_until_open(second, true).await;
        wait_until_open(first, false).await;
        epoch.send_replace(None);
        wait_until_open(second, false).await;
        stop.send_replace(true);
        server.await.expect("no panic");
    }
}
