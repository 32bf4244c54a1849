//! What a status says in one word of how much works, and without what. Invariant: the word is `full` exactly when nothing is missing.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use strum::IntoStaticStr;

use super::{NotReadyReason, StatusSnapshot, TargetStatus};
use quorate_documents::genesis::{Parameters, some_names};
use quorate_types::{Millis, SourceId, Utc};

/// How long windows may stay behind before nothing new counts as certified, beside the length of three of them.
const STANDS_STILL: Millis = Millis::from_secs(30);

/// How many targets are named for what they lack. One agent may serve thousands, and each has its line.
const MAX_NAMED_TARGETS: usize = 16;

/// How much works.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Working {
    /// Everything.
    #[default]
    Full,
    /// The loop runs, without something.
    Degraded,
    /// The loop runs, but no series come, or too few replicas receive a source.
    Blind,
    /// Nothing new is certified: what is in force stays.
    Holding,
}

impl Working {
    /// All of them, in order.
    pub const ALL: [Self; 4] = [Self::Full, Self::Degraded, Self::Blind, Self::Holding];

    /// Its name in JSON and as a label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl StatusSnapshot {
    /// Says how much works as things are. What relays carry is only known some windows after the start.
    pub fn weigh(&mut self, parameters: &Parameters, is_settled: bool) {
        let stands_still = self.windows.lag_ms > parameters.window.times(3).plus(STANDS_STILL);
        let holds = |reason: &NotReadyReason| match reason {
            NotReadyReason::Starting
            | NotReadyReason::NoQuorum
            | NotReadyReason::JournalRefused
            | NotReadyReason::EpochClosed
            | NotReadyReason::KeyInUse
            | NotReadyReason::Diverged => true,
            NotReadyReason::CatchingUp
            | NotReadyReason::StoreFailing
            | NotReadyReason::StoreBehind
            | NotReadyReason::ClockOff => false,
        };
        // Exporters may post as rarely as values are held.
        let is_blind = self
            .windows
            .without_series_since_ms
            .is_some_and(|since| self.agreed_time_ms.since(since) >= parameters.longest_hold);
        self.without = self.missing(stands_still, is_blind, is_settled);
        self.works = if stands_still || self.not_ready.iter().any(|reason| holds(&reason.reason)) {
            Working::Holding
        } else if is_blind || self.margin.as_ref().is_some_and(|margin| !margin.unseen_sources.is_empty()) {
            Working::Blind
        } else if self.without.is_empty() {
            Working::Full
        } else {
            Working::Degraded
        };
    }

    /// Without times by this replica's own clock, so that all replicas say the same of the same.
    fn missing(&self, stands_still: bool, is_blind: bool, is_settled: bool) -> Vec<String> {
        let mut missing: Vec<String> =
            self.not_ready.iter().map(|reason| reason.reason.missing().to_owned()).collect();
        if stands_still {
            missing.push(format!(
                "new windows (the newest is {} s old)",
                self.windows.lag_ms.as_millis() / 1000
            ));
        }
        if let Some(since) = self.windows.without_series_since_ms.filter(|_| is_blind) {
            missing.push(format!("series (none came since {})", Utc(since)));
        }
        let away = self.peers.iter().filter(|peer| !peer.connected);
        missing.extend(away.map(|peer| format!("replica {}", peer.replica)));
        let lacks = |line: &&TargetStatus| line.agent_silent_since_ms.or(line.unapplied_since_ms).is_some();
        let mut lacking = self.targets.iter().filter(lacks);
        for TargetStatus { target, seq, agent_silent_since_ms, unapplied_since_ms, .. } in
            lacking.by_ref().take(MAX_NAMED_TARGETS)
        {
            if agent_silent_since_ms.is_some() {
                missing.push(format!("the agent of {target} (silent)"));
            }
            if let Some(since) = unapplied_since_ms {
                missing.push(format!("a receipt for plan {seq} of {target} (issued {})", Utc(*since)));
            }
        }
        if let more @ 1.. = lacking.count() {
            missing.push(format!("the agents or receipts of {more} more targets"));
        }
        if is_settled {
            missing.extend(self.missing_telemetry());
        }
        // The database has a reason of its own.
        let edges = self.edges.iter().filter(|edge| edge.next_try_ms.is_some() && edge.name != "database");
        missing.extend(edges.map(|edge| format!("the collector of {}", edge.name)));
        missing
    }

    /// Lists what keeps the loop from seeing symptoms.
    fn missing_telemetry(&self) -> Vec<String> {
        let mut by_cause: BTreeMap<&str, Vec<&SourceId>> = BTreeMap::new();
        for status in &self.sources {
            // A replica of an earlier release gives no cause.
            let unheard = status.unheard.then_some("relay_unconfirmed");
            let cause = status.unknown.as_ref().map(|unknown| unknown.cause.as_str()).or(unheard);
            if let Some((cause, source)) = cause.zip(status.source.as_ref()) {
                by_cause.entry(cause).or_default().push(source);
            }
        }
        let sources = by_cause
            .into_iter()
            .map(|(cause, sources)| format!("some samples of {} ({cause})", some_names(sources)));
        let replicas = self.margin.iter().flat_map(|margin| margin.without_telemetry.keys());
        let replicas = replicas.map(|replica| format!("telemetry at replica {replica}"));
        let blind = self.hindered.iter().filter(|policy| policy.is_blind());
        let blind: Vec<&String> = blind.map(|hindered| &hindered.policy).collect();
        let policies = (!blind.is_empty()).then(|| format!("a usable reading for {}", some_names(blind)));
        sources.chain(replicas).chain(policies).collect()
    }
}

impl NotReadyReason {
    /// What a replica lacks for this reason.
    const fn missing(self) -> &'static str {
        match self {
            Self::Starting => "its journal (being read)",
            Self::CatchingUp => "the newest blocks (being fetched)",
            Self::NoQuorum => "a quorum",
            Self::JournalRefused => "a journal that it may go on from",
            Self::EpochClosed => "a root after its closed epoch",
            Self::KeyInUse => "a key of its own",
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
                "series (none came since 1970-01-01 00:15:00.000 UTC)",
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
