//! `quorate status --dependencies`: lists the dependencies of replicas, relays and agents, and whether they
//! are reachable.
//!
//! Invariant: every replica that does not respond gets its own line.

use std::fmt;

use super::answers::{Line, Neighbour};
use quorate_runtime::edges::EdgeStatus;
use quorate_types::Utc;

/// Displays the dependencies of each queried replica, relay and agent.
pub(super) struct Edges<'a>(pub(super) &'a [Line], pub(super) &'a [(String, Result<Neighbour, String>)]);

impl fmt::Display for Edges<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, line) in self.0.iter().enumerate() {
            if place > 0 {
                writeln!(f)?;
            }
            let said = match &line.said {
                Ok(said) => said,
                Err(error) => {
                    write!(f, "{}: {error}", line.url)?;
                    continue;
                }
            };
            let peers = said.peers.iter().map(|peer| {
                format!(
                    "{} -> {}: {}",
                    said.replica,
                    peer.replica,
                    if peer.connected { "up" } else { "down" }
                )
            });
            let edges = said.edges.iter().map(|edge| format!("{} -> {}", said.replica, EdgeLine(edge)));
            f.write_str(&peers.chain(edges).collect::<Vec<_>>().join("\n"))?;
        }
        for (url, said) in self.1 {
            match said {
                Ok(Neighbour { target, edges }) => {
                    let name = target
                        .as_ref()
                        .map_or_else(|| "relay".to_owned(), |target| format!("agent of {target}"));
                    edges.iter().try_for_each(|edge| write!(f, "\n{name} -> {}", EdgeLine(edge)))?;
                }
                Err(error) => write!(f, "\n{url}: {error}")?,
            }
        }
        Ok(())
    }
}

struct EdgeLine<'a>(&'a EdgeStatus);

impl fmt::Display for EdgeLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let EdgeStatus { name, state, since_ms, trouble, next_try_ms, attempts, failures } = self.0;
        write!(f, "{name}: {}", <&str>::from(*state))?;
        if let Some(since) = since_ms {
            write!(f, " since {}", Utc(*since))?;
        }
        write!(f, "; {failures} of {attempts} attempts failed")?;
        if let Some(trouble) = trouble {
            write!(f, ", last error: {trouble}")?;
        }
        next_try_ms.map_or(Ok(()), |next| write!(f, "; next retry at {}", Utc(next)))
    }
}
