//! The overall service level in a status, and the list of what is missing.
//!
//! Invariant: the level is `full` if and only if nothing is missing.

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use super::{NotReadyReason, SourceStatus, StatusSnapshot, TargetStatus};
use quorate_cycle::health::{HealthInputs, HealthLevel, HealthProblem, TargetFault, UnservedTarget};
use quorate_documents::genesis::{Parameters, format_truncated_names};
use quorate_types::{SourceId, Utc};

/// The overall service level of a replica.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
#[cfg_attr(feature = "schema", schemars(rename = "Working"))]
pub enum ServiceLevel {
    /// Everything works.
    #[default]
    Full,
    /// The control loop runs, but a component such as a peer, the database or an agent is unavailable.
    Degraded,
    /// The control loop runs but lacks telemetry: either no series arrive at all, or some source reaches too
    /// few replicas.
    Blind,
    /// The cluster certifies no new plans. The current plans stay in force.
    Holding,
}

impl ServiceLevel {
    /// All levels, from best to worst.
    pub const ALL: [Self; 4] = [Self::Full, Self::Degraded, Self::Blind, Self::Holding];

    /// Returns the name used in JSON and in metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl StatusSnapshot {
    /// Recomputes the service level (`works`) and the list of what the replica lacks (`without`) from the
    /// rest of the status. `is_settled` is false for the first few windows after a start, while it is not yet
    /// known which sources the relays forward.
    pub fn update_service_level(&mut self, parameters: &Parameters, is_settled: bool) {
        let (level, problems) = self.collect_health_inputs(is_settled).assess(parameters);
        self.without = problems.into_iter().map(describe_problem).collect();
        self.works = match level {
            HealthLevel::Full => ServiceLevel::Full,
            HealthLevel::Degraded => ServiceLevel::Degraded,
            HealthLevel::Blind => ServiceLevel::Blind,
            HealthLevel::Holding => ServiceLevel::Holding,
        };
    }

    fn collect_health_inputs(&self, is_settled: bool) -> HealthInputs<'_> {
        let unreachable = self.peers.iter().filter(|peer| !peer.connected);
        let not_voting = self.peers.iter().filter(|peer| peer.connected && peer.not_voting);
        let lacking = self.margin.iter().flat_map(|margin| margin.without_telemetry.keys());
        // A database failure is already reported in `not_ready`.
        let failing = self
            .edges
            .iter()
            .filter(|dependency| dependency.next_try_ms.is_some() && dependency.name != "database");
        HealthInputs {
            not_ready: self
                .not_ready
                .iter()
                .map(|it| (it.reason.describe_missing(), it.reason.blocks_certification()))
                .collect(),
            now: self.agreed_time_ms,
            window_lag: self.windows.lag_ms,
            without_series_since: self.windows.without_series_since_ms,
            is_settled,
            unreachable_peers: unreachable.map(|peer| peer.replica.as_str()).collect(),
            peers_not_voting: not_voting.map(|peer| peer.replica.as_str()).collect(),
            unserved_targets: self.targets.iter().filter_map(unserved_target).collect(),
            unknown_sources: self.sources.iter().filter_map(source_with_data_gap).collect(),
            replicas_without_telemetry: lacking.map(String::as_str).collect(),
            has_unreadable_source: self.margin.as_ref().is_some_and(|it| !it.unseen_sources.is_empty()),
            blocked_policies: self.hindered.iter().map(|it| (it.policy.as_str(), it.by.as_str())).collect(),
            failing_collectors: failing.map(|dependency| dependency.name.as_str()).collect(),
        }
    }
}

fn unserved_target(line: &TargetStatus) -> Option<UnservedTarget<'_>> {
    let fault = TargetFault::from_flags(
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

fn source_with_data_gap(status: &SourceStatus) -> Option<(&SourceId, &str)> {
    // A replica of an earlier release reports no cause.
    let unheard = status.unheard.then_some("relay_unconfirmed");
    status.source.as_ref().zip(status.unknown.as_ref().map(|unknown| unknown.cause.as_str()).or(unheard))
}

/// Describes a health problem for the status output. The text contains no times from this replica's own
/// clock, so that all replicas describe a problem identically.
fn describe_problem(problem: HealthProblem<'_>) -> String {
    match problem {
        HealthProblem::NotReady(lacks) => lacks.to_owned(),
        HealthProblem::StaleWindows(lag) => {
            format!("new windows (the newest is {} s old)", lag.as_millis() / 1000)
        }
        HealthProblem::NoSeries(since) => format!("series (none received since {})", Utc(since)),
        HealthProblem::UnreachablePeer(replica) => format!("replica {replica}"),
        HealthProblem::PeerNotVoting(replica) => format!("replica {replica} (not voting)"),
        HealthProblem::SilentAgent(target) => format!("the agent of {target} (silent)"),
        HealthProblem::MissingReceipt(target, seq, issued) => {
            format!("a receipt for plan {seq} of {target} (issued {})", Utc(issued))
        }
        HealthProblem::FaultyTarget(target, fault) => match fault {
            TargetFault::Unreadable => format!("the agent of {target} (it cannot read the target)"),
            TargetFault::Contested => format!("control of {target} (something else keeps resetting it)"),
            TargetFault::BackingOff => format!("control of {target} (its plans are not applied)"),
        },
        HealthProblem::HaltedPolicies(policies) => {
            format!("the policy {} (halted)", format_truncated_names(policies))
        }
        HealthProblem::MoreTargets(more) => format!("the agents or receipts of {more} more targets"),
        HealthProblem::UnknownSources(cause, sources) => {
            format!("some samples of {} ({cause})", format_truncated_names(sources))
        }
        HealthProblem::ReplicaWithoutTelemetry(replica) => format!("telemetry at replica {replica}"),
        HealthProblem::BlindPolicies(policies) => {
            format!("a usable reading for {}", format_truncated_names(policies))
        }
        HealthProblem::FailingCollector("webhook") => "its chat webhook".to_owned(),
        HealthProblem::FailingCollector(name) => format!("the collector of {name}"),
    }
}

impl NotReadyReason {
    /// Returns whether this reason prevents a replica from certifying plans.
    const fn blocks_certification(self) -> bool {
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

    /// Describes what a replica that is not ready for this reason lacks, such as "a quorum".
    const fn describe_missing(self) -> &'static str {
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
    use super::ServiceLevel;
    use crate::{
        status::{NotReady, NotReadyReason, StatusSnapshot},
        testing::snapshot,
    };
    use quorate_documents::genesis::Parameters;
    use quorate_types::{Millis, UnixMillis};

    #[test]
    fn the_status_has_a_service_level_and_lists_what_is_missing() {
        let since = Some(UnixMillis::new(900_000));
        let reason = |reason| NotReady { reason, detail: String::new() };
        type StatusMutation = fn(&mut StatusSnapshot);
        let rows: [(StatusMutation, ServiceLevel, &str); 7] = [
            (|_| {}, ServiceLevel::Full, ""),
            (|status| status.peers[2].connected = false, ServiceLevel::Degraded, "replica r3"),
            (
                |status| status.targets[0].agent_silent_since_ms = Some(UnixMillis::new(900_000)),
                ServiceLevel::Degraded,
                "the agent of pool (silent)",
            ),
            (
                |status| status.targets[0].unapplied_since_ms = Some(UnixMillis::new(900_000)),
                ServiceLevel::Degraded,
                "a receipt for plan 4 of pool (issued 1970-01-01 00:15:00.000 UTC)",
            ),
            (
                |status| status.windows.without_series_since_ms = Some(UnixMillis::new(900_000)),
                ServiceLevel::Blind,
                "series (none received since 1970-01-01 00:15:00.000 UTC)",
            ),
            (
                |status| status.windows.lag_ms = Millis::from_secs(61),
                ServiceLevel::Holding,
                "new windows (the newest is 61 s old)",
            ),
            (|_| {}, ServiceLevel::Full, ""),
        ];
        for (change, works, missing) in rows {
            let mut status = snapshot();
            status.peers[2].connected = true;
            change(&mut status);
            status.update_service_level(&Parameters::for_window(Millis::from_secs(10)), true);
            assert_eq!((status.works, status.without.join(", ").as_str()), (works, missing));
        }
        let mut status = snapshot();
        status.windows.without_series_since_ms = since;
        status.not_ready = vec![reason(NotReadyReason::NoQuorum), reason(NotReadyReason::StoreFailing)];
        status.update_service_level(&Parameters::for_window(Millis::from_secs(10)), true);
        assert_eq!(status.works, ServiceLevel::Holding);
        assert!(
            status.without.starts_with(&["a quorum".to_owned(), "its database".to_owned()]),
            "{:?}",
            status.without
        );
    }
}
