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
    listener::{ApiListener, KeyListener},
    status::{NotReadyReason, StatusSnapshot},
};
use quorate_config::ReplicaConfig;
use quorate_types::{Digest, PublicKey};

const LOG_TARGET: &str = "quorate::replica::keyed_api";

/// The interval between attempts to listen. A replica that this one replaces may still hold the port.
const LISTEN_RETRY: Duration = Duration::from_secs(2);

pub(crate) struct KeyedApi {
    listener: KeyListener,
    /// The addresses to try, in order.
    addresses: Vec<SocketAddr>,
    cluster: Digest,
    api: AgentApi,
    status: watch::Receiver<StatusSnapshot>,
}

impl KeyedApi {
    /// Prepares the API listener for clients that authenticate with a key. Returns `None` if the root has no
    /// API address for this replica.
    pub(crate) fn new(
        config: &ReplicaConfig,
        member: &Membership,
        listener: &ApiListener,
        api: &AgentApi,
        status: watch::Receiver<StatusSnapshot>,
    ) -> Option<Self> {
        let published = member.root.root().replicas[member.me.as_usize()].api.as_deref()?;
        Some(Self {
            listener: listener.for_keys(&member.key),
            addresses: config.api_listen.map_or_else(|| listen_addresses(published), |address| vec![address]),
            cluster: member.root.committee().cluster(),
            api: api.clone(),
            status,
        })
    }

    /// Serves `routes` until `stop` is true.
    pub(crate) async fn serve(self, routes: Router, mut stop: watch::Receiver<bool>) {
        let Self { listener, addresses, cluster, api, status } = self;
        let mut is_reported = false;
        let socket = loop {
            match TcpListener::bind(&addresses[..]).await {
                Ok(socket) => break socket,
                Err(error) if !std::mem::replace(&mut is_reported, true) => tracing::error!(
                    target: LOG_TARGET,
                    "cannot listen on {}, so clients with keys cannot reach this replica: {error}; free the port, \
                     or set `api_listen`", addresses[0]
                ),
                Err(_) => {}
            }
            if tokio::time::timeout(LISTEN_RETRY, stop.wait_for(|stop| *stop)).await.is_ok() {
                return;
            }
        };
        listener
            .serve(
                socket,
                routes,
                cluster,
                move |key, is_for_telemetry| look_up(&api, &status, key, is_for_telemetry),
                stop,
            )
            .await;
    }
}

/// Returns the published address if it is an IP address, and then its port on all interfaces, because the
/// address may belong to a NAT gateway or a load balancer.
fn listen_addresses(published: &str) -> Vec<SocketAddr> {
    let (host, port) = published.rsplit_once(':').unwrap_or_default();
    let hosts: Vec<IpAddr> = match published.parse().map(|address: SocketAddr| address.ip()) {
        Ok(ip) if ip.is_loopback() => vec![ip],
        Ok(ip @ IpAddr::V4(_)) => vec![ip, Ipv4Addr::UNSPECIFIED.into()],
        Ok(ip @ IpAddr::V6(_)) => vec![ip, Ipv6Addr::UNSPECIFIED.into()],
        Err(_) if host.eq_ignore_ascii_case("localhost") => vec![Ipv4Addr::LOCALHOST.into()],
        Err(_) => vec![Ipv6Addr::UNSPECIFIED.into(), Ipv4Addr::UNSPECIFIED.into()],
    };
    hosts.into_iter().map(|ip| SocketAddr::new(ip, port.parse().unwrap_or_default())).collect()
}

/// Returns the role of a key in the committed state.
fn look_up(
    api: &AgentApi,
    status: &watch::Receiver<StatusSnapshot>,
    key: &PublicKey,
    is_for_telemetry: bool,
) -> Result<KeyHolder, KeyDenial> {
    let (operations, in_force) = (api.operations.borrow().clone(), api.in_force.borrow().clone());
    let (operators, id, raw) = (&api.members.operators, key.id(), Digest::from_bytes(key.to_bytes()));
    if operations.suspended_keys().contains(&id) {
        return Err(operators
            .find_by_key(id)
            .map_or(KeyDenial::Unknown, |it| KeyDenial::Suspended(it.name.clone())));
    }
    if operators.is_operator_or_owner(key) {
        return Ok(KeyHolder::Operator);
    }
    if in_force.genesis.governance.proposer_by_key(id).is_some() {
        return Ok(KeyHolder::Proposer);
    }
    let relay = in_force.genesis.relays.iter().find(|relay| relay.ed25519 == raw);
    let mut controls = in_force.genesis.present_targets().filter_map(|(index, _)| operations.target(index));
    if !(is_for_telemetry && relay.is_some())
        && controls.any(|controls| controls.bound_agent_keys().any(|bound| bound == key))
    {
        return Ok(KeyHolder::Agent);
    }
    if let Some(relay) = relay {
        return Ok(KeyHolder::Relay { name: relay.name.clone(), sources: relay.sources.clone() });
    }
    let is_behind = |reason| matches!(reason, NotReadyReason::Starting | NotReadyReason::CatchingUp);
    let is_behind = status.borrow().not_ready.iter().any(|it| is_behind(it.reason));
    Err(if is_behind { KeyDenial::NotYetKnown } else { KeyDenial::Unknown })
}
