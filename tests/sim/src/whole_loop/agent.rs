//! One fleet agent. Its loop is a model of `quorate-agent`, and every decision is made by the production
//! rules of `quorate-execute`.
//!
//! Reads and changes take no time here, so the agent never crashes in the middle of one.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    cluster::LoopCluster,
    fault::LoopFaultKind,
    policy::PolicyWithTarget,
    root::{OWNER, agent_key},
    scenario::LoopScenario,
    setup::TargetOwnership,
    target::SimulatedTarget,
    time::{Seconds, wall_time},
    worker::{AgentChange, AgentWorkerModel, WorkerContext},
};
use quorate_documents::{
    certified::Certified,
    head::Head,
    root::Roots,
    roster::Roster,
    state_report::{StateReport, TargetObservation},
};
use quorate_execute::agent::{
    HeadFreshnessTracker, check_entitlement, effective_stale_timeout, find_head_entry, verify_head,
};
use quorate_knowledge::fold::build_roster;
use quorate_types::{Digest, Millis, Shard, TargetId};

/// The interval at which the agent reads its targets and reports their states, in seconds. No simulated
/// cluster has a `stale_after` setting below this interval.
pub(super) const OBSERVE_INTERVAL: Seconds = 20;

/// The delay before the agent resends the observed states of all targets, if too few replicas accepted its
/// last report.
const REPORT_RETRY_DELAY: Seconds = 3;

/// The `stale_after` setting in the agent's own configuration file. It is not updated when a run changes the
/// cluster's timing settings.
const AGENT_STALE_TIMEOUT: Millis = Millis::from_secs(30);

#[derive(Debug)]
pub(super) struct FleetAgentModel {
    /// One worker for each of the scenario's targets.
    workers: Vec<AgentWorkerModel>,
    owners: BTreeSet<String>,
    roots: Roots,
    head: Option<Certified<Head>>,
    /// The newest confirmed roster (the owners, agent keys and labels of a shard's targets) and its digest.
    /// It is persisted, so it survives a restart.
    roster: Option<(Roster, Digest)>,
    /// The agent's tracker of how fresh its heads are, or `None` while the agent is down.
    freshness: Option<HeadFreshnessTracker>,
    /// The time at which the agent next resends the observed states of all targets, whether or not they
    /// changed.
    full_report_due: Seconds,
}

impl FleetAgentModel {
    pub(super) fn new(scenario: &LoopScenario, cluster: &LoopCluster) -> Self {
        let roots = cluster.replicas[0].roots.clone();
        let worker =
            |(index, watch): (_, &PolicyWithTarget)| AgentWorkerModel::new(index, watch.target_id(), &roots);
        Self {
            workers: scenario.watches.iter().enumerate().map(worker).collect(),
            owners: [OWNER.to_owned()].into(),
            roots,
            head: None,
            roster: None,
            freshness: None,
            full_report_due: 0,
        }
    }

    /// Runs for one second. Returns the changes that it made to targets.
    pub(super) fn step(
        &mut self,
        scenario: &LoopScenario,
        targets: &mut [SimulatedTarget],
        cluster: &mut LoopCluster,
        now: Seconds,
    ) -> Vec<AgentChange> {
        if scenario.is_active(LoopFaultKind::AgentDown, now) {
            self.head = None;
            self.freshness = None;
            return Vec::new();
        }
        let monotonic = Millis::from_secs(now);
        let mut freshness = self.freshness.unwrap_or_else(|| self.start(monotonic));
        if let Some(head) = self.fetch_newer_head(cluster) {
            freshness.record_head(&head, monotonic);
            self.workers.iter_mut().for_each(|worker| worker.admit_head(&head));
            self.head = Some(head);
            self.fetch_roster(cluster);
        } else if !self.has_current_ownership() {
            self.fetch_roster(cluster);
        }
        self.freshness = Some(freshness);
        let head = self.head.as_ref();
        let roster = self.roster.as_ref().map(|(roster, _)| roster);
        let of_cluster =
            head.and_then(|head| head.document().stale_after).or(roster.map(|roster| roster.stale_after));
        let stale_after =
            effective_stale_timeout(Some(AGENT_STALE_TIMEOUT), of_cluster).unwrap_or(AGENT_STALE_TIMEOUT);
        // Stale heads allow only the rollback of a plan that was applied under a confirmed roster.
        let may_act = self.has_current_ownership() || freshness.is_stale(stale_after, monotonic);
        let round = WorkerContext { scenario, head, freshness, stale_after, now };
        let key = agent_key().public().id();
        let mut changes = Vec::new();
        for ((worker, target), watch) in self.workers.iter_mut().zip(targets).zip(&scenario.watches) {
            let entry = roster.and_then(|roster| roster.targets.get(&target.id));
            let is_served = watch.setup.holder != TargetOwnership::Uncovered
                && head.is_none_or(|head| find_head_entry(head.document(), &target.id).is_some())
                && entry.is_some_and(|entry| check_entitlement(entry, Some(key), &self.owners).is_ok());
            if is_served && may_act {
                changes.extend(worker.run_steps(round, target, cluster));
                worker.send_receipts(cluster, now);
            } else {
                worker.forget_observation();
            }
        }
        self.send_observations(cluster, now);
        changes
    }

    /// Starts the agent and reloads its state files.
    fn start(&mut self, monotonic: Millis) -> HeadFreshnessTracker {
        self.workers.iter_mut().for_each(AgentWorkerModel::restart);
        self.full_report_due = 0;
        HeadFreshnessTracker::start(self.workers[0].head_high_water_mark(), monotonic)
    }

    fn fetch_newer_head(&mut self, cluster: &LoopCluster) -> Option<Certified<Head>> {
        if !cluster.answers_agents() {
            return None;
        }
        let rank = |head: &Certified<Head>| (head.document().epoch, head.document().number);
        let heads = cluster
            .running_replicas()
            .filter_map(|(replica, process)| Some((replica, process.feed.head(Shard::new(0))?)));
        let (replica, head) = heads.max_by_key(|(_, head)| rank(head))?;
        if self.head.as_ref().is_some_and(|known| rank(known) >= rank(head)) {
            return None;
        }
        if self.roots.root_for_epoch(head.document().epoch).is_none() {
            let root = replica.roots.newest_root().envelope().to_json();
            self.roots.append_successor(&root).expect("the owner signed the root");
            self.workers.iter_mut().for_each(|worker| worker.set_trusted_roots(&self.roots));
        }
        verify_head(&self.roots, &head.envelope().to_json()).ok()
    }

    fn has_current_ownership(&self) -> bool {
        let named = self.head.as_ref().and_then(|head| head.document().roster);
        self.roster.as_ref().is_some_and(|(_, digest)| named.is_none_or(|named| named == *digest))
    }

    /// Fetches the roster (the owners, agent keys and labels of a shard's targets) that the newest head
    /// references. Under rules version 2, heads reference no roster, so it is fetched with every head.
    fn fetch_roster(&mut self, cluster: &LoopCluster) {
        let Some(named) = self.head.as_ref().map(|head| head.document().roster) else { return };
        if named.is_some() && self.has_current_ownership() {
            return;
        }
        let mut served = cluster.running_replicas().map(|(_, process)| {
            let state = process.driver.cycle().state();
            let roster = build_roster(0, state.genesis(), state.operator_state());
            let digest = roster.digest();
            (roster, digest)
        });
        if let Some(confirmed) = served.find(|(_, digest)| named.is_none_or(|named| named == *digest)) {
            self.roster = Some(confirmed);
        }
    }

    /// Sends the target observations that changed immediately, and resends all observations periodically.
    fn send_observations(&mut self, cluster: &mut LoopCluster, now: Seconds) {
        let is_all_due = now >= self.full_report_due;
        if is_all_due {
            self.full_report_due = now + OBSERVE_INTERVAL;
        }
        let due = self.workers.iter_mut().filter_map(|worker| worker.observation_to_send(is_all_due));
        let targets: BTreeMap<TargetId, TargetObservation> = due.collect();
        if targets.is_empty() {
            return;
        }
        if !cluster.answers_agents() {
            self.full_report_due = self.full_report_due.min(now + REPORT_RETRY_DELAY);
            return;
        }
        let id = self.roots.newest_root().committee().cluster();
        let mut report = StateReport { v: 1, cluster: id, at: wall_time(now, 0), targets };
        let news = cluster.post_state_report(&report, now);
        if !news.is_empty() {
            report.targets.retain(|target, _| news.contains(target));
            cluster.post_state_report(&report, now);
        }
    }
}
