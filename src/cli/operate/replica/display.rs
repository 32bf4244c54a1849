//! Formats the ranking of all replicas and the conduct record (case) of a single replica for display.
//!
//! Invariant: a response to misbehaviour that is reported but not enforced is marked as such wherever it
//! appears.

use serde::Serialize;
use std::{collections::BTreeSet, fmt};

use crate::common::text::write_table;
use quorate_api::status::StatusSnapshot;
use quorate_knowledge::conduct::{
    ConductCase, ConductOverview, ConductResponse, LoggedOffence, OpenMotion, Reachability, ReplicaSummary,
    VerifiedCase, comma_separated,
};
use quorate_types::{Millis, ReplicaIndex, UnixMillis, Utc, format_duration};

/// The number of recent changes of the cluster-wide threat level that human-readable output shows.
const MAX_THREAT_CHANGES_SHOWN: usize = 8;

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "replicas")]
pub(super) struct ReplicaRanking {
    #[serde(flatten)]
    overview: ConductOverview,
    /// The peers that each replica currently reports as disconnected. This field stays up to date even
    /// without a quorum, unlike the fields that come from the replicated state.
    links: Reachability,
}

impl ReplicaRanking {
    /// Sorts the replicas by standing, lowest first, and adds the peer connections that each replica's own
    /// status shows as down.
    pub(super) fn new(mut overview: ConductOverview, status: &[StatusSnapshot]) -> Self {
        // Returns the peers to which a replica has no connection, or `None` if it did not respond.
        let disconnected_peers = |replica: ReplicaIndex| {
            let own = status.iter().find(|status| status.replica == replica.to_string())?;
            let disconnected = own.peers.iter().filter(|peer| !peer.connected);
            Some(disconnected.filter_map(|peer| peer.replica.parse().ok()).collect())
        };
        let links = Reachability(overview.reach.replicas().map(disconnected_peers).collect());
        overview.replicas.sort_by_key(|summary| summary.standing);
        Self { overview, links }
    }

    pub(super) fn is_degraded(&self) -> bool {
        self.overview.replicas.iter().any(|summary| !summary.responses.is_empty())
            || [&self.links, &self.overview.reach].iter().any(|reach| !reach.problems().is_empty())
    }
}

impl fmt::Display for ReplicaRanking {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ConductOverview {
            epoch,
            protocol,
            judged_ms,
            replicas,
            reach,
            threat,
            standby,
            settings,
            motions,
            drill,
        } = &self.overview;
        let row = |summary: &ReplicaSummary| {
            let kinds: BTreeSet<_> = summary.offences.iter().map(|offence| offence.kind.as_str()).collect();
            let patterns = comma_separated(summary.patterns.iter().map(|noted| noted.pattern));
            let replica = summary.replica.to_string();
            let standing = summary.standing.to_string();
            vec![
                replica,
                summary.owner.clone(),
                standing,
                patterns,
                comma_separated(kinds),
                summary.format_responses(settings.respond),
            ]
        };
        write_table(
            f,
            &["REPLICA", "OWNER", "STANDING", "PATTERNS", "PROVEN", "RESPONSES"],
            replicas.iter().map(row),
        )?;
        writeln!(f, "epoch {epoch} uses {}; {}", protocol.name(), evaluation_time_text(*judged_ms))?;
        let timer =
            if threat.level.halves_view_timeout() { "half the timeout" } else { "the normal timeout" };
        writeln!(
            f,
            "cluster-wide threat level {}, which recommends the protocol {} with {timer}",
            threat.level,
            threat.level.protocol().name()
        )?;
        for change in threat.history.iter().rev().take(MAX_THREAT_CHANGES_SHOWN) {
            writeln!(f, "  {} {change}", Utc(change.at_ms))?;
        }
        standby.iter().try_for_each(|root| writeln!(f, "{root}"))?;
        write_connectivity(f, reach)?;
        for failure in self.links.problems() {
            writeln!(f, "current connection problem: {failure}")?;
        }
        if let Some(record) = drill
            && record.end.is_none()
        {
            writeln!(f, "drill in progress: {}", record.drill)?;
        }
        for OpenMotion { motion, signed_for, missing } in motions {
            writeln!(
                f,
                "open vote, signed by operators of {}, {missing} more needed: {motion}",
                comma_separated(signed_for)
            )?;
        }
        write!(f, "settings: {settings}")
    }
}

fn evaluation_time_text(at: UnixMillis) -> String {
    if at == UnixMillis::ZERO {
        "conduct has not been evaluated yet".to_owned()
    } else {
        format!("conduct was evaluated at {}", Utc(at))
    }
}

/// Writes the connectivity matrix if there is a connectivity problem, and a one-line summary otherwise.
fn write_connectivity(f: &mut fmt::Formatter<'_>, reach: &Reachability) -> fmt::Result {
    let failures = reach.problems();
    if failures.is_empty() {
        let Reachability(reports) = reach;
        return if reports.iter().all(Option::is_some) {
            writeln!(f, "all replicas can reach each other")
        } else {
            writeln!(f, "some replicas have not reported their connectivity recently")
        };
    }
    let names: Vec<String> = reach.replicas().map(|replica| replica.to_string()).collect();
    let heading: Vec<&str> = ["RECEIVES FROM"].into_iter().chain(names.iter().map(String::as_str)).collect();
    let row = |observer: ReplicaIndex| {
        let cell = |peer| match reach.receives_from(observer, peer) {
            _ if peer == observer => "",
            Some(true) => "yes",
            Some(false) => "NO",
            None => "?",
        };
        [observer.to_string()].into_iter().chain(reach.replicas().map(|peer| cell(peer).to_owned())).collect()
    };
    write_table(f, &heading, reach.replicas().map(row))?;
    failures.iter().try_for_each(|failure| writeln!(f, "{failure}"))
}

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "case")]
pub(super) struct CaseReport<'a> {
    #[serde(flatten)]
    case: &'a ConductCase,
    signed_by: &'a [ReplicaIndex],
}

impl<'a> CaseReport<'a> {
    pub(super) fn from_case(verified: &'a VerifiedCase) -> Self {
        Self { case: verified.case(), signed_by: verified.signers() }
    }
}

impl fmt::Display for CaseReport<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ConductCase {
            epoch, judged_ms, keyid, summary, respond, observed, merged, reach, proofs, ..
        } = self.case;
        let ReplicaSummary {
            replica,
            owner,
            standing,
            patterns,
            offences,
            quarantines,
            quarantine_left_ms,
            ..
        } = summary;
        writeln!(
            f,
            "{replica} of epoch {epoch}, run by {owner}, has a standing of {standing}\n  key {keyid}"
        )?;
        for noted in patterns {
            writeln!(f, "suspicious pattern: {noted}, since {}", Utc(noted.since_ms))?;
        }
        for LoggedOffence { kind, epoch, about, digest, at_ms } in offences {
            writeln!(
                f,
                "proven misbehaviour: {}, {about} of epoch {epoch}, logged at {}\n  evidence {digest}",
                kind.as_str(),
                Utc(*at_ms)
            )?;
        }
        if !summary.responses.is_empty() {
            writeln!(f, "responses: {}", summary.format_responses(*respond))?;
        }
        if *quarantine_left_ms > Millis::ZERO {
            // Round the remaining time up to whole minutes.
            let minute = Millis::from_secs(60);
            let minutes_left = quarantine_left_ms.as_millis().div_ceil(minute.as_millis());
            let left = Millis::from_secs(minutes_left * 60);
            writeln!(
                f,
                "  this replica's quarantine (number {quarantines}) ends in {}, or in half that time \
                     if the replica votes correctly",
                format_duration(left)
            )?;
        }
        write_next_steps(f, summary)?;

        // The other replicas (the observers) count this replica's faults. The table has a row for each
        // counter, with the merged value and then each observer's own.
        let observers: Vec<String> = observed.keys().map(ToString::to_string).collect();
        let heading: Vec<&str> =
            ["COUNTER", "MERGED"].into_iter().chain(observers.iter().map(String::as_str)).collect();
        let counters: BTreeSet<_> = observed.values().flat_map(|counts| counts.keys()).collect();
        let row = |counter: &_| {
            let mut cells = vec![<&str>::from(counter).to_owned()];
            for counts in std::iter::once(merged).chain(observed.values()) {
                cells.push(counts.get(counter).unwrap_or(&0).to_string());
            }
            cells
        };
        write_table(f, &heading, counters.into_iter().map(row))?;
        write_connectivity(f, reach)?;
        write!(
            f,
            "verified: signed by {}; proofs included: {}; {}",
            comma_separated(self.signed_by),
            proofs.len(),
            evaluation_time_text(*judged_ms)
        )
    }
}

/// Writes the commands to run if a quarantine or the removal of this replica has been proposed.
fn write_next_steps(f: &mut fmt::Formatter<'_>, summary: &ReplicaSummary) -> fmt::Result {
    let replica = summary.replica;
    if summary.responses.contains(&ConductResponse::QuarantineProposed) {
        writeln!(
            f,
            "  next: contact its owner first; operators can then vote with `quorate replica quarantine \
             {replica}`"
        )?;
    }
    if summary.responses.contains(&ConductResponse::RemovalProposed) {
        writeln!(
            f,
            "  next: prepare a new root for the owners to sign that removes this replica or replaces its \
             key:"
        )?;
        writeln!(f, "    quorate cluster remove next.toml {replica}")?;
        writeln!(f, "    quorate cluster replace next.toml {replica} --with HOST:PORT=KEY")?;
    }
    Ok(())
}
