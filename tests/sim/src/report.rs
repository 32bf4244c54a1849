//! Simulation results: the outcome of one seed, and the totals over many seeds.
//!
//! This module checks nothing. Invariant: each total is computed only from the runs that were added.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use crate::{
    adversary::AdversaryKind, conduct_history::ConductHistory, control_model::ControlCounts,
    invariants::InvariantViolation, liveness::RecoveryBounds, net::TrafficStats,
};
use quorate_consensus::InputRejection;
use quorate_knowledge::evidence::EvidenceKind;
use quorate_types::ReplicaIndex;

/// The minimum number of non-empty commits per hour of virtual time. With fewer, the simulation was too idle
/// to count as test coverage.
pub const BUSY_COMMITS_PER_HOUR: u64 = 500;

const HOUR_MS: u64 = 3_600_000;

/// The reason why an honest replica rejected an adversary's message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageRejection {
    /// Consensus refused a message.
    ByConsensus(InputRejection),
    /// The control cycle refused an endorsement.
    Endorsement,
}

/// Counts of how honest replicas handled the messages of one kind of adversary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AdversaryStats {
    /// The number of seeds that had this kind of adversary.
    pub seeds: u64,
    /// The number of messages that a handler accepted.
    pub taken: u64,
    /// The number of messages that a handler refused.
    pub refused: u64,
    /// The number of messages that could not be decoded.
    pub undecodable: u64,
}

impl AdversaryStats {
    /// Counts one message by its result. `None` means that it could not be decoded.
    pub const fn count_message(&mut self, answer: Option<Result<(), MessageRejection>>) {
        match answer {
            Some(Ok(())) => self.taken += 1,
            Some(Err(_)) => self.refused += 1,
            None => self.undecodable += 1,
        }
    }

    const fn add(&mut self, other: Self) {
        self.seeds += 1;
        self.taken += other.taken;
        self.refused += other.refused;
        self.undecodable += other.undecodable;
    }
}

/// The outcome of one seed.
#[derive(Clone, Debug)]
pub struct SeedOutcome {
    /// The seed.
    pub seed: u64,
    /// The elapsed virtual time, in milliseconds.
    pub virtual_ms: u64,
    /// The number of committed heights.
    pub commits: u64,
    /// The number of committed blocks that contain commands.
    pub busy_commits: u64,
    /// The time from the end of all faults to the first commit at any replica.
    pub recovered: Option<RecoveryBounds>,
    /// The view in which each replica had last signed when all faults ended, by replica index. It is zero for
    /// adversaries.
    pub signed_views: Vec<u64>,
    /// Counts of the messages that were sent, lost, duplicated or delayed.
    pub traffic: TrafficStats,
    /// Counts of accepted and refused operator requests, plans and receipts.
    pub orders: ControlCounts,
    /// The number of injected faults by name, excluding adversaries.
    pub faults: BTreeMap<&'static str, u64>,
    /// Counts of accepted and refused messages, by kind of adversary.
    pub reached: BTreeMap<AdversaryKind, AdversaryStats>,
    /// The time from the end of all faults until every replica had committed the last command, in
    /// milliseconds.
    pub settled_after_ms: Option<u64>,
    /// The digest of all events.
    pub trace: u64,
    /// The misbehaviour that consensus detected, by replica and kind of evidence.
    pub witnessed: BTreeSet<(ReplicaIndex, EvidenceKind)>,
    /// The misbehaviour for which evidence was logged, whether consensus or a control cycle detected it.
    pub proven: BTreeSet<(ReplicaIndex, EvidenceKind)>,
    /// The history of the cluster's verdicts on each replica's conduct.
    pub chronicle: ConductHistory,
    /// The first invariant violation, if any.
    pub violation: Option<InvariantViolation>,
}

/// The totals over many seeds. Its `Display` output is the last line of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SimulationReport {
    /// The number of seeds.
    pub seeds: u64,
    /// The elapsed virtual time, in milliseconds.
    pub virtual_ms: u64,
    /// The number of committed heights.
    pub commits: u64,
    /// The number of committed blocks that contain commands.
    pub busy_commits: u64,
    /// Counts of the messages that were sent, lost, duplicated or delayed.
    pub traffic: TrafficStats,
    /// Counts of accepted and refused operator requests, plans and receipts.
    pub orders: ControlCounts,
    /// The number of injected faults, by name.
    pub faults: BTreeMap<&'static str, u64>,
    /// Counts of accepted and refused messages, by kind of adversary.
    pub reached: BTreeMap<AdversaryKind, AdversaryStats>,
    /// The number of seeds that violated an invariant.
    pub violations: u64,
    /// The longest time from the end of all faults to the last commit, in milliseconds, and the seed of that
    /// run.
    pub slowest: (u64, u64),
}

impl SimulationReport {
    /// Adds a seed's outcome.
    pub fn add(&mut self, outcome: &SeedOutcome) {
        self.seeds += 1;
        self.virtual_ms += outcome.virtual_ms;
        self.commits += outcome.commits;
        self.busy_commits += outcome.busy_commits;
        self.traffic.add(outcome.traffic);
        self.orders.add(outcome.orders);
        for (name, count) in &outcome.faults {
            *self.faults.entry(name).or_default() += count;
        }
        for (kind, reached) in &outcome.reached {
            self.reached.entry(*kind).or_default().add(*reached);
        }
        self.violations += u64::from(outcome.violation.is_some());
        self.slowest = self.slowest.max((outcome.settled_after_ms.unwrap_or(0), outcome.seed));
    }
}

impl SimulationReport {
    /// Returns the number of non-empty commits per hour of virtual time.
    #[must_use]
    pub const fn busy_commits_per_hour(&self) -> u64 {
        match (self.busy_commits * HOUR_MS).checked_div(self.virtual_ms) {
            Some(commits) => commits,
            None => 0,
        }
    }

    /// Returns whether the runs had at least [`BUSY_COMMITS_PER_HOUR`] non-empty commits per hour of virtual
    /// time. The minimum keeps idle time from counting as test coverage.
    #[must_use]
    pub const fn has_enough_commits(&self) -> bool {
        self.busy_commits_per_hour() >= BUSY_COMMITS_PER_HOUR
    }

    /// Formats the counts of faults, adversary messages, network messages and control commands as lines of
    /// text.
    #[must_use]
    pub fn format_details(&self) -> String {
        let faults = self.faults.iter().map(|(name, count)| format!("  {name}: {count}\n"));
        let reached = self.reached.iter().map(|(kind, reached)| {
            let AdversaryStats { seeds, taken, refused, undecodable } = reached;
            format!(
                "  {kind:?}: {seeds} seeds, {taken} messages accepted, {refused} refused, {undecodable} \
                 undecodable\n"
            )
        });
        let TrafficStats { sent, cut_off, lost, doubled, held_back, overtaking, late } = self.traffic;
        let ControlCounts {
            requests,
            refused_requests,
            policy_changes,
            plans,
            refused_plans,
            receipts,
            refused_receipts,
        } = self.orders;
        let network = format!(
            "messages: {sent} sent, {lost} lost, {cut_off} dropped on a cut link, {doubled} \
             duplicated, {held_back} held back, {overtaking} overtook another, {late} late by a second \
             or more\n"
        );
        let orders = format!(
            "control: {plans} plans logged, {refused_plans} refused; {requests} operators' requests logged, \
             {refused_requests} refused; policies changed {policy_changes} times; {receipts} receipts logged, {refused_receipts} refused\n"
        );
        let busy = format!(
            "non-empty commits: {}, {} per cluster-hour\n",
            self.busy_commits,
            self.busy_commits_per_hour()
        );
        let lines = ["faults:\n".to_owned()].into_iter().chain(faults);
        let lines = lines.chain(["adversaries:\n".to_owned()]).chain(reached);
        lines.chain([network, orders, busy]).collect()
    }
}

impl fmt::Display for SimulationReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hundredths = self.virtual_ms / 36_000;
        let (hours, rest) = (hundredths / 100, hundredths % 100);
        let Self { seeds, commits, violations, .. } = self;
        let faults =
            self.faults.values().sum::<u64>() + self.reached.values().map(|kind| kind.seeds).sum::<u64>();
        write!(
            f,
            "seeds={seeds} cluster_hours={hours}.{rest:02} commits={commits} faults={faults} violations={violations}"
        )
    }
}
