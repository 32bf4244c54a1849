//! `quorate status --dependencies`: lists the dependencies of replicas, relays and agents, and whether they
//! are reachable.
//!
//! Invariant: every replica that does not respond gets its own line.

use std::fmt;

use super::responses::{ReplicaStatusResult, ServiceDependencies};
use quorate_runtime::dependencies::DependencyStatus;
use quorate_types::Utc;

/// Displays the dependencies of each queried replica, relay and agent.
pub(super) struct DependencyList<'a>(
    pub(super) &'a [ReplicaStatusResult],
    pub(super) &'a [(String, Result<ServiceDependencies, String>)],
);

impl fmt::Display for DependencyList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, line) in self.0.iter().enumerate() {
            if place > 0 {
                writeln!(f)?;
            }
            let output = match &line.response {
                Ok(output) => output,
                Err(error) => {
                    write!(f, "{}: {error}", line.url)?;
                    continue;
                }
            };
            let peers = output.peers.iter().map(|peer| {
                format!(
                    "{} -> {}: {}",
                    output.replica,
                    peer.replica,
                    if peer.connected { "up" } else { "down" }
                )
            });
            let edges =
                output.edges.iter().map(|edge| format!("{} -> {}", output.replica, DependencyLine(edge)));
            f.write_str(&peers.chain(edges).collect::<Vec<_>>().join("\n"))?;
        }
        for (url, output) in self.1 {
            match output {
                Ok(ServiceDependencies { target, edges }) => {
                    let name = target
                        .as_ref()
                        .map_or_else(|| "relay".to_owned(), |target| format!("agent of {target}"));
                    edges.iter().try_for_each(|edge| write!(f, "\n{name} -> {}", DependencyLine(edge)))?;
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
        let DependencyStatus { name, state, since_ms, trouble: failure, next_try_ms, attempts, failures } = self.0;
        write!(f, "{name}: {}", <&str>::from(*state))?;
        if let Some(since) = since_ms {
            write!(f, " since {}", Utc(*since))?;
        }
        write!(f, "; {failures} of {attempts} attempts failed")?;
        if let Some(failure) = failure {
            write!(f, ", last error: {failure}")?;
        }
        next_try_ms.map_or(Ok(()), |next| write!(f, "; next retry at {}", Utc(next)))
    }
}
