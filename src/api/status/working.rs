//! The overall service level in a status, and the list of what is missing.
//!
//! Invariant: the level is `full` if and only if nothing is missing.

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use super::{NotReadyReason, SourceStatus, StatusSnapshot, TargetStatus};
use quorate_cycle::health::{Facts, Level, Problem, TargetFault, UnservedTarget};
use quorate_documents::genesis::{Parameters, some_names};
use quorate_types::{SourceId, Utc};

/// The overall service level of a replica.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Working {
    /// Everything works.
    #[default]
    Full,
    /// The control loop runs, but something is missing.
    Degraded,
    /// The control loop runs, but no series arrive, or too few replicas receive a source.
    Blind,
    /// Nothing new is certified. The plans in force stay in force.
    Holding,
}

impl Working {
    /// All levels, from best to worst.
    pub const ALL: [Self; 4] = [Self::Full, Self::Degraded, Self::Blind, Self::Holding];

    /// Returns the name used in JSON and in metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl StatusSnapshot {
    /// Recomputes `works` and `without` from the rest of the status. `is_settled` is false for the first few
    /// windows after a start, while it is not yet known which sources the relays forward.
    pub fn weigh(&mut self, parameters: &Parameters, is_settled: bool) {
        let (level, problems) = self.facts(is_settled).assess(parameters);
        self.without = problems.into_iter().map(describe).collect();
        self.works = match level {
            Level::Full => Working::Full,
            Level::Degraded => Working::Degraded,
            Level::Blind => Working::Blind,
            Level::Holding => Working::Holding,
        };
    }

    fn facts(&self, is_settled: bool) -> Facts<'_> {
        let unreachable = self.peers.iter().filter(|peer| !peer.connected);
        let not_voting = self.peers.iter().filter(|peer| peer.connected && peer.not_voting);
        let lacking = self.margin.iter().flat_map(|margin| margin.without_telemetry.keys());
        // A database failure is already reported in `not_ready`.
        let failing = self.edges.iter().filter(|edge| edge.next_try_ms.is_some() && edge.name != "database");
        Facts {
            not_ready: self.not_ready.iter().map(|it| (it.reason.missing(), it.reason.holds())).collect(),
            now: self.agreed_time_ms,
            window_lag: self.windows.lag_ms,
            without_series_since: self.windows.without_series_since_ms,
            is_settled,
            unreachable_peers: unreachable.map(|peer| peer.replica.as_str()).collect(),
            peers_not_voting: not_voting.map(|peer| peer.replica.as_str()).collect(),
            unserved_targets: self.targets.iter().filter_map(unserved).collect(),
            unknown_sources: self.sources.iter().filter_map(unknown).collect(),
            replicas_without_telemetry: lacking.map(String::as_str).collect(),
            has_unreadable_source: self.margin.as_ref().is_some_and(|it| !it.unseen_sources.is_empty()),
            blocked_policies: self.hindered.iter().map(|it| (it.policy.as_str(), it.by.as_str())).collect(),
            failing_collectors: failing.map(|edge| edge.name.as_str()).collect(),
        }
    }
}

fn unserved(line: &TargetStatus) -> Option<UnservedTarget<'_>> {
    let fault = TargetFault::of(
        line.unreadable_since_ms.is_some(),
        line.contested.is_some(),
        line.backoff_until_ms.is_some(),
    );
    (fault.is_some() || line.agent_silent_since_ms.or(line.unapplied_since_ms).is_some()).then(|| {
        UnservedTarget {
            fault,
            target: &line.target,
            is_agent_silent: line.agent_silent_since_ms.is_some(),
            unapplied: line.unapplied_since_ms.map(|since| (line.seq, since)),
        }
    })
}

fn unknown(status: &SourceStatus) -> Option<(&SourceId, &str)> {
    // A replica of an earlier release reports no cause.
    let unheard = status.unheard.then_some("relay_unconfirmed");
    status.source.as_ref().zip(status.unknown.as_ref().map(|unknown| unknown.cause.as_str()).or(unheard))
}

/// Describes what is missing. The text contains no times from this replica's own clock, so that all replicas
/// describe a problem identically.
fn describe(problem: Problem<'_>) -> String {
    match problem {
        Problem::NotReady(lacks) => lacks.to_owned(),
        Problem::StaleWindows(lag) => format!("new windows (the newest is {} s old)", lag.as_millis() / 1000),
        Problem::NoSeries(since) => format!("series (none received since {})", Utc(since)),
        Problem::UnreachablePeer(replica) => format!("replica {replica}"),
        Problem::PeerNotVoting(replica) => format!("replica {replica} (not voting)"),
        Problem::SilentAgent(target) => format!("the agent of {target} (silent)"),
        Problem::MissingReceipt(target, seq, issued) => {
            format!("a receipt for plan {seq} of {target} (issued {})", Utc(issued))
        }
        Problem::FaultyTarget(target, fault) => match fault {
            TargetFault::Unreadable => format!("the agent of {target} (it cannot read the target)"),
            TargetFault::Contested => format!("control of {target} (something else keeps resetting it)"),
            TargetFault::BackingOff => format!("control of {target} (its plans are not applied)"),
        },
        Problem::HaltedPolicies(policies) => format!("the policy {} (halted)", some_names(policies)),
        Problem::MoreTargets(more) => format!("the agents or receipts of {more} more targets"),
        Problem::UnknownSources(cause, sources) => {
            format!("some samples of {} ({cause})", some_names(sources))
        }
        Problem::ReplicaWithoutTelemetry(replica) => format!("telemetry at replica {replica}"),
        Problem::BlindPolicies(policies) => format!("a usable reading for {}", some_names(policies)),
        Problem::FailingCollector(name) => format!("the collector of {name}"),
    }
}

impl NotReadyReason {
    /// Returns whether this reason prevents a replica from certifying plans.
    const fn holds(self) -> bool {
        match self {
            Self::Starting
            | Self::NoQuorum
            | Self::JournalRefused
            | Self::EpochClosed
            | Self::KeyInUse
            | Self::Diverged => true,
            Self::CatchingUp | Self::StoreFailing | Self::StoreBehind | Self::ClockOff => false,
        }
    }

    /// Describes what a replica lacks for this reason.
    const fn missing(self) -> &'static str {
        match self {
            Self::Starting => "its journal (being read)",
            Self::CatchingUp => "the newest blocks (being fetched)",
            Self::NoQuorum => "a quorum",
            Self::JournalRefused => "a usable journal",
            Self::EpochClosed => "the next root (its epoch is closed)",
            Self::KeyInUse => "exclusive use of its key",
            Self::Diverged => "the certified state",
            Self::StoreFailing => "its database",
            Self::StoreBehind => "the newest blocks in its database",
            Self::ClockOff => "a correct clock",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Working;
    use crate::{
        status::{NotReady, NotReadyReason, StatusSnapshot},
        testing::snapshot,
    };
    use quorate_documents::genesis::Parameters;
    use quorate_types::{Millis, UnixMillis};

    #[test]
    fn one_word_says_how_much_works_and_the_rest_without_what() {
        let since = Some(UnixMillis::new(900_000));
        let reason = |reason| NotReady { reason, detail: String::new() };
        type Change = fn(&mut StatusSnapshot);
        let rows: [(Change, Working, &str); 7] = [
            (|_| {}, Working::Full, ""),
            (|said| said.peers[2].connected = false, Working::Degraded, "replica r3"),
            (
                |said| said.targets[0].agent_silent_since_ms = Some(UnixMillis::new(900_000)),
                Working::Degraded,
                "the agent of pool (silent)",
            ),
            (
                |said| said.targets[0].unapplied_since_ms = Some(UnixMillis::new(900_000)),
                Working::Degraded,
                "a receipt for plan 4 of pool (issued 1970-01-01 00:15:00.000 UTC)",
            ),
            (
                |said| said.windows.without_series_since_ms = Some(UnixMillis::new(900_000)),
                Working::Blind,
                "series (none received since 1970-01-01 00:15:00.000 UTC)",
            ),
            (
                |said| said.windows.lag_ms = Millis::from_secs(61),
                Working::Holding,
                "new windows (the newest is 61 s old)",
            ),
            (|_| {}, Working::Full, ""),
        ];
        for (change, works, missing) in rows {
            let mut said = snapshot();
            said.peers[2].connected = true;
            change(&mut said);
            said.weigh(&Parameters::for_window(Millis::from_secs(10)), true);
            assert_eq!((said.works, said.without.join(", ").as_str()), (works, missing));
        }
        let mut said = snapshot();
        said.windows.without_series_since_ms = since;
        said.not_ready = vec![reason(NotReadyReason::NoQuorum), reason(NotReadyReason::StoreFailing)];
        said.weigh(&Parameters::for_window(Millis::from_secs(10)), true);
        assert_eq!(said.works, Working::Holding);
        assert!(
            said.without.starts_with(&["a quorum".to_owned(), "its database".to_owned()]),
            "{:?}",
            said.without
        );
    }
}
