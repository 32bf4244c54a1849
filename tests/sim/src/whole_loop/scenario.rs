//! The parts of a run that are generated from its seed: the cluster, engines, policies, incidents and faults.

use std::ops::Range;
use strum::VariantArray as _;

use super::{
    engine::{DAG_COUNT, EngineIncident},
    fault::{LoopFault, LoopFaultKind},
    policy::{AGGREGATION_PERIOD, PolicyKind, PolicyWithTarget},
    senders::ExportSettings,
    setup::PolicySetup,
    time::{RUN_DURATION, Seconds, WINDOW},
};
use crate::rng::{Cause, Stream};
use quorate_documents::rules::Rules;

/// The number of relays. Engines may share one.
pub(super) const RELAY_COUNT: usize = 2;

/// The complete description of one whole-loop run.
#[derive(Clone, Debug)]
pub(super) struct LoopScenario {
    pub(super) seed: u64,
    pub(super) first_rules: Rules,
    /// The offset of each replica's clock from the true time, in seconds. All offsets are within the
    /// cluster's clock tolerance.
    pub(super) clocks: Vec<i64>,
    /// The replica that all single-replica faults affect, so that they stay within what the committee
    /// tolerates.
    pub(super) weak: usize,
    /// The time from a command's submission to its commit.
    pub(super) log_latency: Seconds,
    pub(super) engines: Vec<ExportSettings>,
    pub(super) watches: Vec<PolicyWithTarget>,
    pub(super) incidents: Vec<EngineIncident>,
    pub(super) faults: Vec<LoopFault>,
}

impl LoopScenario {
    pub(super) fn draw(seed: u64) -> Self {
        let random = &mut Stream::new(seed, Cause::WholeLoop, 0);
        // A run's CPU time grows with its replicas.
        let replicas = match random.below(32) {
            0 => 7,
            1..=12 => 1,
            _ => 4,
        };
        let mut scenario = Self {
            seed,
            first_rules: Rules::Four,
            clocks: (0..replicas).map(|_| [0, 0, 0, 0, 1, -1][random.index(6)]).collect(),
            weak: random.index(replicas),
            log_latency: random.below(2),
            engines: (0..=random.below(4) / 3).map(|_| ExportSettings::draw(random)).collect(),
            watches: Vec::new(),
            incidents: Vec::new(),
            faults: Vec::new(),
        };
        for engine in 0..scenario.engines.len() {
            let mut kinds = PolicyKind::VARIANTS.to_vec();
            for _ in 0..4 - scenario.engines.len() {
                let kind = kinds.swap_remove(random.index(kinds.len()));
                // An engine has one pool of slots.
                kinds.retain(|other| !(kind.sizes_a_pool() && other.sizes_a_pool()));
                scenario.add_policy(kind, engine, random);
            }
        }
        let (general, around_targets) = LoopFaultKind::fault_groups();
        for _ in 0..random.between(1, 4) {
            scenario.add_fault(general[random.index(general.len())], random);
        }
        if scenario.first_rules == Rules::Four && random.chance(500) {
            for _ in 0..random.between(1, 2) {
                scenario.add_target_fault(around_targets[random.index(around_targets.len())], random);
            }
        }
        for fault in scenario.faults.iter_mut().filter(|fault| fault.kind == LoopFaultKind::HandChange) {
            fault.watch = random.index(scenario.watches.len());
        }
        scenario.fit_policies_and_engines();
        scenario
    }

    /// Limits the engines' exports to what the faults and policies need, and derives the policies' settings from them.
    pub(super) fn fit_policies_and_engines(&mut self) {
        // Every worker floods the replicas in every export, which costs CPU time. A small memory quota applies to all.
        for (index, engine) in self.engines.iter_mut().enumerate() {
            let limits = |fault: &LoopFault| {
                fault.kind.is_flood() && fault.engine == index || fault.kind == LoopFaultKind::MemoryQuota
            };
            if !self.faults.iter().any(limits) {
                continue;
            }
            engine.workers = engine.workers.min(2);
            engine.groups = engine.workers;
            engine.interval = engine.interval.max(WINDOW / 2);
            engine.has_mixed_intervals = false;
        }
        // Two exports must fit into the time in which a plan is judged.
        for watch in self.watches.iter().filter(|watch| watch.setup.is_judged) {
            let engine = &mut self.engines[watch.engine];
            engine.interval = engine.interval.min(AGGREGATION_PERIOD / 3);
        }
        for watch in &mut self.watches {
            let engine = &self.engines[watch.engine];
            watch.setup.span = watch.setup.span.max(2 * engine.longest_gap());
            // A healthy engine has four pollers for each worker, and completes four jobs per second.
            watch.low_threshold = if watch.kind == PolicyKind::FewJobs {
                watch.setup.span * 5 / 2
            } else if watch.kind == PolicyKind::FewCompletions {
                engine.shortest_interval().max(WINDOW) * 5 / 2
            } else {
                engine.workers as u64 * 5 / 2
            };
        }
    }

    pub(super) fn add_policy(&mut self, kind: PolicyKind, engine: usize, random: &mut Stream) {
        let watch = PolicyWithTarget {
            kind,
            engine,
            dag: 0,
            has_hysteresis: random.chance(500),
            low_threshold: 0,
            hold: [0, 0, 20, 30][random.index(4)],
            milli_intervals: [1_500, 1_500, 2_000, 3_000][random.index(4)],
            latency: if random.chance(750) { 1_000 } else { 3_000 },
            wanted: 0..RUN_DURATION,
            setup: PolicySetup::default(),
        };
        let instances = if kind == PolicyKind::Failures { DAG_COUNT } else { 1 };
        self.watches.extend((0..instances).map(|dag| PolicyWithTarget { dag, ..watch.clone() }));
        if random.chance(600) {
            // The stall detector learns from its first 20 windows with exact completions.
            let start = random.between(if kind == PolicyKind::Stall { 320 } else { 80 }, 350);
            let during = start..start + random.between(20, 280);
            let kind = kind.incidents()[random.index(kind.incidents().len())];
            self.incidents.push(EngineIncident { kind, engine, during });
        }
    }

    fn add_fault(&mut self, kind: LoopFaultKind, random: &mut Stream) {
        let (engine, replicas) = (random.index(self.engines.len()), self.clocks.len() as u64);
        let is_root = |kind| matches!(kind, LoopFaultKind::NewRoot | LoopFaultKind::Upgrade);
        let conflicts = |other: &LoopFault| {
            kind.is_flood() && other.kind.is_flood()
                || is_root(kind) && is_root(other.kind)
                || kind == LoopFaultKind::TargetChange && other.kind == kind
        };
        // A single replica has no peers to compare its clock or its telemetry with.
        let needs_peers = matches!(kind, LoopFaultKind::ReplicaClock | LoopFaultKind::ReplicaUntold);
        if self.faults.iter().any(conflicts) || needs_peers && replicas == 1 {
            return;
        }
        let fault = LoopFault::draw(kind, engine, replicas, random);
        let start = fault.during.start;
        if kind.needs_relay() {
            self.engines[engine].relay.get_or_insert(0);
            // A restart must not make the replicas forget a relay that is down.
            if random.chance(400) {
                let start = start + random.between(5, 60);
                let during = start..start + random.between(1, 15);
                self.faults.push(LoopFault {
                    kind: LoopFaultKind::ClusterDown,
                    amount: replicas,
                    during,
                    ..fault
                });
            }
        } else if kind == LoopFaultKind::Upgrade {
            self.first_rules = if random.chance(300) { Rules::Two } else { Rules::Three };
        } else if kind == LoopFaultKind::PolicyChange {
            let watch = self.watches.iter_mut().find(|watch| watch.kind != PolicyKind::Failures);
            watch.expect("at most one of an engine's policies is a template").wanted =
                if random.chance(700) { start..RUN_DURATION } else { 0..start };
        } else if kind == LoopFaultKind::TargetChange {
            let is_fleet = |watch: &PolicyWithTarget| watch.kind == PolicyKind::Failures;
            if !self.watches.iter().any(is_fleet) {
                self.add_policy(PolicyKind::Failures, engine, random);
            }
            let fleet = self.watches.iter_mut().filter(|watch| is_fleet(watch));
            fleet.zip([start..RUN_DURATION, 0..start]).for_each(|(watch, wanted)| watch.wanted = wanted);
        }
        self.faults.push(fault);
    }

    /// Returns whether the owners sign a standby root (a pre-signed next root that switches the consensus
    /// protocol) at the start. They do in runs with a replica outage and no other root change.
    pub(super) fn has_standby_root(&self) -> bool {
        let has = |kind| self.faults.iter().any(|fault| fault.kind == kind);
        self.clocks.len() > 1
            && has(LoopFaultKind::ReplicaDown)
            && !has(LoopFaultKind::NewRoot)
            && !has(LoopFaultKind::Upgrade)
    }

    /// Returns the faults that are active at this time.
    pub(super) fn active_faults(&self, now: Seconds) -> impl Iterator<Item = &LoopFault> {
        self.faults.iter().filter(move |fault| fault.during.contains(&now))
    }

    pub(super) fn is_active(&self, kind: LoopFaultKind, now: Seconds) -> bool {
        self.active_faults(now).any(|fault| fault.kind == kind)
    }

    /// Returns the faults of one kind that affect the target with index `watch`, whether or not they are
    /// active.
    pub(super) fn faults_of_target(
        &self,
        watch: usize,
        kind: LoopFaultKind,
    ) -> impl Iterator<Item = &LoopFault> {
        self.faults.iter().filter(move |fault| fault.kind == kind && fault.watch == watch)
    }

    /// Returns whether a fault of this kind is active on the target with index `watch`.
    pub(super) fn target_has_fault(&self, watch: usize, kind: LoopFaultKind, now: Seconds) -> bool {
        self.faults_of_target(watch, kind).any(|fault| fault.during.contains(&now))
    }

    /// Returns the indices of all instances of the template that the policy at `index` belongs to. The range
    /// is empty if that policy is not a template instance.
    pub(super) fn template_instances_of(&self, index: usize) -> Range<usize> {
        let PolicyWithTarget { kind, dag, .. } = self.watches[index];
        if kind == PolicyKind::Failures { index - dag..index - dag + DAG_COUNT } else { 0..0 }
    }

    /// Returns the `head_slot` setting (the interval between heads) that should be in force at this time. The
    /// cluster's `stale_after` setting is three times as long.
    pub(super) fn head_slot(&self, now: Seconds) -> Seconds {
        match self.faults.iter().find(|fault| fault.kind == LoopFaultKind::NewTimes) {
            Some(fault) if now < fault.during.start => WINDOW,
            Some(_) => 4 * WINDOW,
            // Signing heads would otherwise take much of a run's CPU time. A new plan gets its head at once
            // anyway.
            None => 3 * WINDOW,
        }
    }

    pub(super) fn longest_stale_after(&self) -> Seconds {
        3 * self.head_slot(RUN_DURATION)
    }

    /// Returns the active faults of a relay.
    pub(super) fn relay_faults(&self, relay: usize, now: Seconds) -> impl Iterator<Item = &LoopFault> {
        self.active_faults(now)
            .filter(move |it| it.kind.needs_relay() && self.engines[it.engine].relay == Some(relay))
    }

    /// Returns the relay to which an engine sends at this time.
    pub(super) fn relay_of(&self, engine: usize, now: Seconds) -> Option<usize> {
        let is_bypassed =
            |fault: &LoopFault| fault.kind == LoopFaultKind::RelayBypassed && fault.has_operator_reacted(now);
        self.engines[engine].relay.filter(|relay| !self.relay_faults(*relay, now).any(is_bypassed))
    }

    /// Returns whether `replica` is affected by a fault that affects `count` replicas. Such a fault affects
    /// consecutive replicas, starting with the designated faulty replica `weak`.
    pub(super) fn is_among_affected(&self, replica: usize, count: u64) -> bool {
        (((replica + self.clocks.len() - self.weak) % self.clocks.len()) as u64) < count
    }

    /// Returns the number of faulty replicas that the committee tolerates.
    pub(super) fn tolerated_faults(&self) -> usize {
        quorate_types::CommitteeSize::new(self.clocks.len())
            .expect("the committee size is valid")
            .max_faults()
    }
}
