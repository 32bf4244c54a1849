//! `quorate relay`: provides one ingest endpoint for an engine, and forwards each request body to every
//! replica.
//!
//! It makes no decisions. Invariant: it exits with code 0 only after a shutdown request.

mod destinations;
mod forget;
mod kafka;

use serde::Serialize;
use std::{
    fmt,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
};
use tokio::{net::TcpListener, sync::watch};

use self::destinations::Destinations;

use crate::common::time::seconds_in;
use crate::{ClientFlags, ExitCode, Failure, output::CliOutput, tools::replay_otlp::parse_ingest_url};
use quorate_api::listener::{ApiListener, ListenerFlags};
use quorate_relay::{
    Relay, RelayConfig, RelayDestination, RelayError, ReplicaStatus,
    queue::{MIN_QUEUE_BYTES, QueueOpenError, QueueRecovery},
};
use quorate_runtime::{
    http::server,
    lifecycle::{notify_ready, wait_for_shutdown_request},
    telemetry::{self, TelemetryConfig},
};
use quorate_types::Millis;

const LOG_TARGET: &str = "quorate::cli::relay";

const EXAMPLES: &str = "\
Examples:
  quorate relay --root root.json --key relay.key
      forward to every replica of the cluster, whatever its membership becomes
  quorate relay --to http://127.0.0.1:8101 --to http://127.0.0.1:8102 --to http://127.0.0.1:8103
      OTEL_EXPORTER_OTLP_ENDPOINT=http://127.0.0.1:4318 then reaches all three replicas
  quorate relay --queue /var/lib/quorate/relay \\
      --to r0=http://10.0.0.1:8101 --to r1=http://10.0.1.1:8101
      name the replicas, so that their queued requests survive an address change
  curl http://127.0.0.1:4318/v1/status
      show each replica's backlog; /metrics, /readyz and /livez are also served

A 2xx status means that the request is durably queued for every replica. The relay retries until the replica \
responds, even after a relay crash, and replicas count duplicates only once. Requests are dropped when they expire \
or the queue is full, and drops are counted per replica.

Clients are served in turn, so a flood delays only the client that sends it. A client is identified by its token or, \
if tokens are not used, by its source name.

If you remove a replica from --to, its queued requests are dropped at the next start.";

/// Forward telemetry to every replica, queueing it on disk for those that are down
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct RelayArgs {
    /// A replica's ingest endpoint; repeat for each replica. /v1/metrics is added if the URL has no path.
    /// NAME defaults to the host and port.
    #[arg(long = "to", value_name = "[NAME=]URL", required_unless_present = "root", value_parser = parse_replica)]
    replicas: Vec<RelayDestination>,
    /// Instead of --to: forward to the replicas in this root, and follow later roots.
    #[arg(long, value_name = "FILE", requires = "key", conflicts_with = "replicas")]
    root: Option<PathBuf>,
    /// The relay's secret key. The policy file must list its public key in a `[[relay]]` table.
    #[arg(long, value_name = "FILE", requires = "root", conflicts_with = "replicas")]
    key: Option<PathBuf>,
    /// A second port at the same address, for exporters that expect gRPC on 4317. Both ports serve HTTP and gRPC.
    #[arg(long, value_name = "PORT")]
    grpc_port: Option<u16>,
    /// Address to listen on.
    #[arg(long, value_name = "ADDRESS", default_value_t = SocketAddr::from((Ipv4Addr::LOCALHOST, 4318)))]
    listen: SocketAddr,
    /// Directory for the queue. It must be on persistent storage and must not be shared with another relay.
    #[arg(long, env = "QUORATE_RELAY_QUEUE", value_name = "DIR", default_value = "quorate-relay-queue")]
    queue: PathBuf,
    /// Maximum size of the queue in bytes. When it is full, the relay drops the oldest requests of the
    /// clients that use the most space, because old samples are the first to become too late for their
    /// window. The default holds 10 minutes of 1,000 requests per second at 1 kB each.
    #[arg(long, value_name = "BYTES", default_value_t = 640 * 1024 * 1024,
          value_parser = clap::value_parser!(u64).range(MIN_QUEUE_BYTES..=MAX_QUEUE_BYTES))]
    queue_bytes: u64,
    /// Seconds after which a queued request is dropped. Replicas reject samples for closed windows, so older
    /// requests would only delay new ones. The default is longer than a replica's restart or upgrade.
    #[arg(long, value_name = "SECONDS", default_value_t = 600,
          value_parser = seconds_in(1..=MAX_AGE_LIMIT_SECONDS))]
    max_age: u64,
    /// Instead of starting a relay, ask the replicas to stop waiting for a relay that is permanently gone.
    /// `quorate status` shows its ID. Its sources then count as silent unless their telemetry arrives by
    /// another route.
    #[arg(long, value_name = "RELAY")]
    forget: Option<String>,
    /// Log filter, such as `info` or `quorate=debug`.
    #[arg(long, env = "QUORATE_LOG_FILTER", value_name = "FILTER", default_value = "info")]
    log_filter: String,
    #[command(flatten)]
    listener: ListenerFlags,
    #[command(flatten)]
    reach: ClientFlags,
    #[command(flatten)]
    kafka: kafka::KafkaFlags,
}

/// The upper limit for `--queue-bytes`. Startup reads the whole queue, which would take minutes for a larger
/// one.
const MAX_QUEUE_BYTES: u64 = 64 * 1024 * 1024 * 1024;

/// The upper limit for `--max-age`: one week, far older than any sample that a replica accepts.
const MAX_AGE_LIMIT_SECONDS: u64 = 7 * 24 * 3_600;

/// Parses `[NAME=]URL`. The name defaults to the URL's host and port.
fn parse_replica(text: &str) -> anyhow::Result<RelayDestination> {
    const MAX_NAME_BYTES: usize = 64;
    let is_name = |name: &str| {
        let allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        !name.is_empty() && name.len() <= MAX_NAME_BYTES && name.chars().all(allowed)
    };
    // An `=` after the scheme belongs to the URL's query.
    if let Some((name, url)) = text.split_once('=')
        && !name.contains("://")
    {
        if !is_name(name) {
            anyhow::bail!(
                "{name:?} is not a valid replica name: use up to 64 letters, digits, dots, dashes or underscores"
            );
        }
        return Ok(RelayDestination { name: name.to_owned(), address: parse_ingest_url(url)? });
    }
    let address = parse_ingest_url(text)?;
    // The name appears in metrics and in the queue's files, so it must not contain a login.
    let (public_url, _login) = quorate_runtime::http::client::split_login(&address);
    let after_scheme = public_url.split("://").nth(1);
    let host_and_port = after_scheme.and_then(|rest| rest.split('/').next());
    let name = host_and_port.unwrap_or(&public_url);
    Ok(RelayDestination { name: name.to_owned(), address })
}

/// Runs the relay until shutdown is requested.
pub async fn run(arguments: RelayArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let mut destinations = match arguments.root.as_deref().zip(arguments.key.as_deref()) {
        Some((root, key)) => Destinations::from_root(root, key, &arguments.queue)?,
        None => Destinations::fixed(arguments.replicas.clone(), &arguments.reach)?,
    };
    if let Some(relay) = &arguments.forget {
        return forget::run(relay, &destinations.replicas, &destinations.client, output).await;
    }
    let telemetry =
        TelemetryConfig { log_filter: arguments.log_filter.clone(), ..TelemetryConfig::default() };
    let telemetry = telemetry::init(&telemetry).map_err(Failure::config_error)?;
    let api = ApiListener::open(&arguments.listener.config(), arguments.listen);
    let api = api.map_err(Failure::config_error)?;
    // The sockets stay open while the relay switches to new replicas, so that clients wait and are not
    // refused.
    let sockets = open_sockets(arguments.listen, arguments.grpc_port).await?;
    let mut shutdown = std::pin::pin!(wait_for_shutdown_request());
    // Each iteration runs a relay for one list of replicas, until a new root changes it or the process exits.
    let status = loop {
        let config = RelayConfig {
            replicas: destinations.replicas.clone(),
            folder: arguments.queue.clone(),
            queue_bytes: arguments.queue_bytes,
            max_age: Millis::from_secs(arguments.max_age),
        };
        let mut relay = Relay::start(config, &destinations.client).map_err(relay_failure)?;
        arguments.kafka.clone().attach(&mut relay)?;
        log_recovery(relay.recovery());
        let (stop, stopped) = watch::channel(false);
        // Each server gets copies of the sockets, so that the originals stay open when it stops.
        let listeners: Result<_, _> =
            sockets.iter().map(|socket| socket.try_clone().and_then(TcpListener::from_std)).collect();
        let listeners = listeners.map_err(Failure::operation_error)?;
        let server = tokio::spawn(api.clone().serve_all(listeners, relay.routes(api.metrics()), stopped));
        output.event(&RelayListeningEvent {
            address: sockets[0].local_addr().map_err(Failure::operation_error)?,
            scheme: api.scheme(),
            replicas: destinations.replicas.len(),
            queue: arguments.queue.clone(),
            waiting: relay.recovery().waiting,
        })?;
        notify_ready();

        let is_shutdown = tokio::select! {
            () = &mut shutdown => true,
            () = destinations.wait_for_change() => false,
        };
        stop.send_replace(true);
        if is_shutdown {
            // No relay follows, so new connections must be refused instead of waiting.
            drop(sockets);
            server.await.map_err(Failure::operation_error)?;
            break relay.stop().await;
        }
        server.await.map_err(Failure::operation_error)?;
        relay.stop_at_once().await;
    };
    for replica in status.replicas {
        output.event(&RelayStoppedEvent { replica })?;
    }
    telemetry.shutdown().await;
    Ok(ExitCode::Done)
}

/// Listens at `address`, and also on the gRPC port of the same host if there is one.
async fn open_sockets(
    address: SocketAddr,
    grpc_port: Option<u16>,
) -> Result<Vec<std::net::TcpListener>, Failure> {
    let mut sockets = Vec::new();
    for port in [address.port()].into_iter().chain(grpc_port) {
        let socket =
            server::listen(SocketAddr::new(address.ip(), port)).await.map_err(Failure::operation_error)?;
        sockets.push(socket.into_std().map_err(Failure::operation_error)?);
    }
    Ok(sockets)
}

/// Logs the data that was truncated, lost or dropped when the relay opened its queue.
fn log_recovery(recovery: &QueueRecovery) {
    if recovery.torn_bytes > 0 {
        let bytes = recovery.torn_bytes;
        tracing::info!(
            target: LOG_TARGET,
            bytes,
            "truncated an incomplete write at the end of the queue; none of it had been acknowledged"
        );
    }
    for damage in &recovery.damage {
        tracing::warn!(target: LOG_TARGET, %damage, "the queue is corrupt; the readable requests will still be sent");
    }
    if !recovery.damage.is_empty() {
        tracing::warn!(target: LOG_TARGET, bodies = recovery.lost_bodies, "queued requests were lost to corruption");
    }
    for (replica, bodies) in &recovery.forgotten {
        tracing::warn!(
            target: LOG_TARGET,
            replica, bodies, "the replica is no longer listed in --to or the root; dropped its queued requests"
        );
    }
}

fn relay_failure(error: RelayError) -> Failure {
    match &error {
        RelayError::InUse { .. }
        | RelayError::Folder { .. }
        | RelayError::Random(_)
        | RelayError::Thread(_)
        | RelayError::Queue { error: QueueOpenError::Disk(_), .. } => Failure::operation_error(error),
        RelayError::Queue { error: QueueOpenError::Version { .. }, .. } => Failure::refusal_error(error),
    }
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "relay_listening")]
struct RelayListeningEvent {
    address: SocketAddr,
    scheme: &'static str,
    replicas: usize,
    queue: PathBuf,
    /// The number of requests that were still queued when the relay last stopped, for the replica with the
    /// largest backlog.
    waiting: u64,
}

impl fmt::Display for RelayListeningEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, scheme, replicas, queue, waiting } = self;
        write!(
            f,
            "relay: {scheme}://{address} forwards to {replicas} replicas, with its queue in {}",
            queue.display()
        )?;
        if *waiting > 0 {
            write!(f, "; sending {waiting} requests queued by the previous run")?;
        }
        Ok(())
    }
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "relay_ended")]
struct RelayStoppedEvent {
    #[serde(flatten)]
    replica: ReplicaStatus,
}

impl fmt::Display for RelayStoppedEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ReplicaStatus { name, sent, refused, dropped, lag, .. } = &self.replica;
        write!(
            f,
            "relay: {name} accepted {sent} requests and refused {refused}; {} were dropped before delivery",
            dropped.total()
        )?;
        match lag.bodies {
            0 => Ok(()),
            1 => write!(f, "; 1 request is queued for {name} and will be sent at the next start"),
            bodies => {
                write!(f, "; {bodies} requests are queued for {name} and will be sent at the next start")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::parse_replica;

    #[test]
    fn a_replica_name_defaults_to_its_host_and_port() {
        let parsed = |text| {
            parse_replica(text)
                .map(|replica| (replica.name, replica.address))
                .map_err(|error| error.to_string())
        };
        let is = |name: &str, address: &str| Ok((name.to_owned(), address.to_owned()));
        for (text, name, address) in [
            ("http://127.0.0.1:8101", "127.0.0.1:8101", "http://127.0.0.1:8101/v1/metrics"),
            ("r0=http://10.0.0.1:8101/", "r0", "http://10.0.0.1:8101/v1/metrics"),
            ("http://[::1]:1/x?tenant=a", "[::1]:1", "http://[::1]:1/x?tenant=a"),
            ("eu-1.a=https://quorate.example/otlp", "eu-1.a", "https://quorate.example/otlp"),
        ] {
            assert_eq!(parsed(text), is(name, address), "{text}");
        }
        for (text, reported) in [
            ("a b=http://127.0.0.1:8101", "\"a b\" is not a valid replica name"),
            ("=http://127.0.0.1:8101", "\"\" is not a valid replica name"),
            ("r0=127.0.0.1:8101", "expected an address"),
            ("ftp://127.0.0.1", "expected an address"),
        ] {
            let refused = parse_replica(text).expect_err("the replica argument is invalid");
            assert!(refused.to_string().contains(reported), "{text}: {refused}");
        }
    }
}
