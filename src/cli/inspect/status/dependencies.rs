//! `quorate status --dependencies`: lists the dependencies of replicas, relays and agents, and whether they
//! are reachable.
//!
//! Invariant: every replica that does not respond gets its own line.

use std::fmt;

use quorate_client::status::{ReplicaStatusResult, ServiceDependencies};
use quorate_runtime::{circuit_breaker::DependencyState, dependencies::DependencyStatus};
use quorate_types::Utc;

/// Displays the dependencies of each queried replica, relay and agent.
pub(super) struct DependencyList<'a> {
    pub(super) replicas: &'a [ReplicaStatusResult],
    /// The URL and the response of each relay and agent.
    pub(super) services: &'a [(String, Result<ServiceDependencies, quorate_client::NoAnswer>)],
}

impl fmt::Display for DependencyList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, line) in self.replicas.iter().enumerate() {
            if index > 0 {
                writeln!(f)?;
            }
            let status = match &line.response {
                Ok(status) => status,
                Err(error) => {
                    write!(f, "{}: {error}", line.url)?;
                    continue;
                }
            };
            let peers = status.peers.iter().map(|peer| {
                format!(
                    "{} -> {}: {}",
                    status.replica,
                    peer.replica,
                    if peer.connected { "up" } else { "down" }
                )
            });
            let dependencies = status
                .edges
                .iter()
                .map(|dependency| format!("{} -> {}", status.replica, DependencyLine(dependency)));
            f.write_str(&peers.chain(dependencies).collect::<Vec<_>>().join("\n"))?;
        }
        for (url, status) in self.services {
            match status {
                Ok(ServiceDependencies { target, edges: dependencies }) => {
                    let name = match target {
                        Some(target) => format!("agent of {target}"),
                        None => "relay".to_owned(),
                    };
                    for dependency in dependencies {
                        write!(f, "\n{name} -> {}", DependencyLine(dependency))?;
                    }
                }
                Err(error) => write!(f, "\n{url}: {error}")?,
            }
        }
        Ok(())
    }
}

struct DependencyLine<'a>(&'a DependencyStatus);

impl fmt::Display for DependencyLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DependencyStatus { name, state, since_ms, trouble: failure, next_try_ms, attempts, failures } =
            self.0;
        // The JSON value is `away`, but peers are shown as "down" in the same output.
        let state = if *state == DependencyState::Away { "down" } else { state.into() };
        write!(f, "{name}: {state}")?;
        if let Some(since) = since_ms {
            write!(f, " since {}", Utc(*since))?;
        }
        write!(f, "; {failures} of {attempts} attempts failed")?;
        if let Some(failure) = failure {
            write!(f, ", last error: {failure}")?;
        }
        if let Some(next) = next_try_ms {
            write!(f, "; next retry at {}", Utc(*next))?;
        }
        Ok(())
    }
}
