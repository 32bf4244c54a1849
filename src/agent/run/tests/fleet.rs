//! Tests the fleet agent against the replicas' real routes for heads and plans.

use std::{collections::BTreeMap, num::NonZeroU16};

use axum::{
    extract::Request,
    http::StatusCode,
    middleware::{Next, from_fn},
    response::IntoResponse as _,
};

use super::*;
use crate::{AgentStateDir, EngineLimiter, FleetAgent, FleetSettings, TargetEvent, TargetProvider};
use quorate_documents::{
    head::HeadEntry,
    pattern::PATTERN_LABEL,
    roster::{Roster, RosterEntry},
};
use quorate_execute::feed::HEADS_HEADER;
use quorate_types::TargetId;

const MAX_CONCURRENCY: u16 = 4;
const FIRST_MEMBER: u16 = 50;

fn target_id(number: u16) -> TargetId {
    TargetId::new(format!("pool/{number:02}")).expect("a valid name")
}

/// The state of the mock engine, and counters of the requests it received.
#[derive(Default)]
struct MockPoolsState {
    states: BTreeMap<TargetId, DesiredState>,
    sets: usize,
    reads_in_flight: usize,
    max_reads_in_flight: usize,
    /// The targets whose reads block.
    hanging: Vec<TargetId>,
}

#[derive(Clone)]
struct MockPools(watch::Sender<MockPoolsState>, EngineLimiter);

impl Actuator for MockPools {
    async fn read(&self, plan: &Plan) -> Result<DesiredState, ActuatorError> {
        self.0.send_modify(|seen| {
            seen.reads_in_flight += 1;
            seen.max_reads_in_flight = seen.max_reads_in_flight.max(seen.reads_in_flight);
        });
        self.wait_until(|seen| !seen.hanging.contains(&plan.target)).await;
        self.0.send_modify(|seen| seen.reads_in_flight -= 1);
        Ok(self.0.borrow().states.get(&plan.target).copied().unwrap_or(slots_state(3)))
    }

    async fn set(&self, plan: &Certified<Plan>, aim: ApplyGoal, _: PlanAttempt) -> Result<(), ActuatorError> {
        self.0.send_modify(|seen| {
            seen.sets += 1;
            seen.states.insert(plan.document().target.clone(), aim.target_state_for(plan.document()));
        });
        Ok(())
    }
}

impl TargetProvider for MockPools {
    type Actuator = Self;

    fn actuator(&mut self, _: &TargetId) -> Option<Result<(Self, EngineLimiter), String>> {
        Some(Ok((self.clone(), self.1.clone())))
    }

    fn unmatched(&self) -> Vec<String> {
        Vec::new()
    }
}

impl MockPools {
    async fn wait_until(&self, holds: impl Fn(&MockPoolsState) -> bool) {
        self.0.subscribe().wait_for(holds).await.expect("the sender is alive");
    }

    fn block_reads_of(&self, numbers: std::ops::Range<u16>) {
        self.0.send_modify(|seen| seen.hanging = numbers.map(target_id).collect());
    }
}

/// A test cluster of two replicas, with two targets per shard. Like replicas of earlier releases, the second
/// replica ignores the request header in which an agent lists the head numbers that it already has.
struct FleetTestCluster {
    dir: tempfile::TempDir,
    feed: watch::Sender<Arc<Feed>>,
    addresses: Vec<String>,
    plan: Plan,
    pools: MockPools,
    /// The roster (targets with their owners and agent keys) that the replicas serve for every shard. If
    /// `None`, they act like a release that serves no rosters.
    roster: watch::Sender<Option<Roster>>,
    roster_request_count: watch::Sender<usize>,
}

impl FleetTestCluster {
    async fn start() -> Self {
        let (feed, seen) = watch::channel(Arc::new(Feed::new(verified_root(), (0..80).map(target_id))));
        let (mut addresses, roster) = (Vec::new(), watch::Sender::<Option<Roster>>::default());
        let roster_request_count = watch::Sender::<usize>::default();
        for is_released in [false, true] {
            let (served, asked) = (roster.subscribe(), roster_request_count.clone());
            let front = from_fn(move |mut request: Request, next: Next| {
                let (served, asked) = (served.clone(), asked.clone());
                async move {
                    if is_released {
                        request.headers_mut().remove(HEADS_HEADER);
                    }
                    // The fixture's genesis has none of these targets.
                    let (path, roster) = (request.uri().path(), served.borrow().clone());
                    asked.send_modify(|asked| *asked += usize::from(path.starts_with("/v1/rosters/")));
                    match roster {
                        _ if path == "/v1/receipts" => StatusCode::ACCEPTED.into_response(),
                        Some(roster) if path.starts_with("/v1/rosters/") => roster.to_bytes().into_response(),
                        None if path.starts_with("/v1/rosters/") => StatusCode::NOT_FOUND.into_response(),
                        Some(_) | None => next.run(request).await,
                    }
                }
            });
            addresses.push(serve(router(api_with_feed(seen.clone()).0).layer(front)).await.0);
        }
        let pools = MockPools(
            watch::Sender::default(),
            EngineLimiter::new("pools", NonZeroU16::new(MAX_CONCURRENCY).expect("not zero")),
        );
        Self {
            dir: tempfile::tempdir().expect("a temporary directory"),
            feed,
            addresses,
            plan: just_issued_plan(),
            pools,
            roster,
            roster_request_count,
        }
    }

    fn publish(&self, shards: std::ops::Range<u16>, number: u64, mode: Mode) {
        self.feed.send_modify(|feed| {
            let feed = Arc::make_mut(feed);
            for shard in shards {
                let mut head = Head {
                    shard: Shard::new(shard),
                    targets: Vec::new(),
                    ..just_issued_head(number, mode, &self.plan)
                };
                for target in [target_id(2 * shard), target_id(2 * shard + 1)] {
                    let plan = Plan { target: target.clone(), ..self.plan.clone() };
                    let plan = certified_plan(&plan);
                    head.targets.push(HeadEntry { target, seq: self.plan.seq, plan: plan.digest(), mode });
                    feed.log_plan(plan);
                }
                feed.publish_head(certified_head(&head));
            }
        });
    }

    /// Publishes a head with a plan for each of `targets`, and the matching list of owners and agent keys.
    /// Each target is given as its number, its owner, and whether it lists the agent's key. Those with numbers from
    /// [`FIRST_MEMBER`] on belong to a pattern.
    fn publish_roster(&self, number: u64, targets: &[(u16, &str, bool)], has_digest: bool) {
        let entry = |(target, owner, is_bound): &(u16, &str, bool)| {
            let agents = Vec::from_iter(is_bound.then(|| agent_key().public().id()));
            let (owner, limits) = ((*owner).to_owned(), self.plan.limits.clone());
            let pattern = (*target >= FIRST_MEMBER).then(|| (PATTERN_LABEL.to_owned(), "pool/*".to_owned()));
            (
                target_id(*target),
                RosterEntry {
                    owner,
                    agents,
                    labels: BTreeMap::from_iter(pattern),
                    limits,
                    initial: slots_state(3),
                },
            )
        };
        let roster =
            Roster { v: 1, stale_after: LONG_STALE_AFTER, targets: targets.iter().map(entry).collect() };
        let mut head = Head { targets: Vec::new(), ..just_issued_head(number, Mode::Act, &self.plan) };
        (head.roster, head.stale_after) =
            (has_digest.then(|| roster.digest()), has_digest.then_some(LONG_STALE_AFTER));
        self.roster.send_replace(Some(roster.clone()));
        self.feed.send_modify(|feed| {
            let feed = Arc::make_mut(feed);
            for target in roster.targets.into_keys() {
                let plan = certified_plan(&Plan { target: target.clone(), ..self.plan.clone() });
                head.targets.push(HeadEntry {
                    target,
                    seq: self.plan.seq,
                    plan: plan.digest(),
                    mode: Mode::Act,
                });
                feed.log_plan(plan);
            }
            feed.publish_head(certified_head(&head));
        });
    }

    fn start_agent(&self, name: &str, stale_after: Millis) -> FleetAgentUnderTest {
        let AgentSettings { key, replicas, .. } = settings(&self.addresses, self.dir.path(), stale_after);
        let settings = FleetSettings {
            root: verified_root(),
            key,
            replicas,
            stale_after,
            clock_tolerance: LONG_STALE_AFTER,
            state_folder: self.dir.path().join(name),
            envelopes_folder: None,
        };
        let ((sender, events), (stop, stopped)) = (mpsc::channel(10_000), oneshot::channel());
        let agent = FleetAgent::open(settings, sender).expect("the state directory is not locked");
        let task = tokio::spawn(agent.run(self.pools.clone(), async { drop(stopped.await) }));
        FleetAgentUnderTest { events, received: Vec::new(), stop, task }
    }
}

struct FleetAgentUnderTest {
    events: mpsc::Receiver<TargetEvent>,
    received: Vec<AgentEvent>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), AgentError>>,
}

impl FleetAgentUnderTest {
    /// Waits until `count` events that start with `words` have been received in total.
    async fn wait_for_events(&mut self, count: usize, words: &str) {
        while self.received.iter().filter(|event| event.to_string().starts_with(words)).count() < count {
            let next = tokio::time::timeout(Duration::from_secs(120), self.events.recv()).await;
            self.received.push(
                next.ok().flatten().unwrap_or_else(|| panic!("no {words:?} in {:?}", self.received)).event,
            );
        }
    }

    async fn stop(self) -> Result<(), AgentError> {
        drop(self.stop);
        self.task.await.expect("it does not panic")
    }
}

#[tokio::test]
async fn all_shards_are_found_and_a_target_that_hangs_delays_no_other() {
    let site = FleetTestCluster::start().await;
    site.pools.block_reads_of(0..1);
    site.publish(0..2, 50, Mode::Act);
    let mut agent = site.start_agent("state", LONG_STALE_AFTER);
    agent.wait_for_events(3, "receipt sent").await;
    // Publish more shards than the first request covers, with lower head numbers than the known shards.
    site.publish(2..34, 8, Mode::Act);
    agent.wait_for_events(67, "receipt sent").await;
    assert_eq!(
        site.pools.0.borrow().states,
        (1..68).map(|number| (target_id(number), slots_state(6))).collect()
    );
    site.pools.block_reads_of(0..0);
    agent.wait_for_events(68, "receipt sent").await;
    let is_blame = |event: &AgentEvent| matches!(event, AgentEvent::ReplicaFault { kind, .. } if *kind != ResponseFaultKind::Slow);
    assert!(!agent.received.iter().any(is_blame), "{:?}", agent.received);

    let mut second = site.start_agent("second", LONG_STALE_AFTER);
    second.wait_for_events(68, "plan 37 changes nothing").await;
    assert_eq!(site.pools.0.borrow().sets, 68);
    agent.stop().await.and(second.stop().await).expect("both agents exit cleanly");
}

#[tokio::test]
async fn engine_concurrency_is_limited_and_an_operator_stop_applies_to_waiting_targets() {
    let site = FleetTestCluster::start().await;
    site.pools.block_reads_of(0..12);
    site.publish(0..6, 8, Mode::Act);
    let mut agent = site.start_agent("state", LONG_STALE_AFTER);
    site.pools.wait_until(|seen| seen.reads_in_flight >= MAX_CONCURRENCY.into()).await;
    site.publish(0..6, 9, Mode::Hold);
    agent.wait_for_events(8, "on hold").await;
    site.pools.block_reads_of(0..0);
    agent.wait_for_events(12, "on hold").await;
    agent.stop().await.expect("the agent exits cleanly");
    let seen = site.pools.0.borrow();
    assert_eq!((seen.sets, seen.max_reads_in_flight), (0, MAX_CONCURRENCY.into()));
}

#[tokio::test]
async fn a_restart_with_stale_heads_rolls_back_all_targets_except_stopped_and_corrupt_ones() {
    let site = FleetTestCluster::start().await;
    site.publish(0..2, 8, Mode::Act);
    let mut agent = site.start_agent("state", LONG_STALE_AFTER);
    agent.wait_for_events(4, "receipt sent").await;
    site.publish(1..3, 9, Mode::Hold);
    agent.wait_for_events(2, "on hold").await;
    agent.stop().await.expect("the agent exits cleanly");

    // The replicas now replay the head from before the stop.
    site.feed.send_replace(Arc::new(Feed::new(verified_root(), [])));
    site.publish(1..2, 8, Mode::Act);
    std::fs::write(site.dir.path().join("state/targets/pool+01.state"), "").expect("the test owns the path");
    let mut agent = site.start_agent("state", Millis::from_secs(1));
    agent.wait_for_events(1, "not served").await;
    agent.wait_for_events(1, "rolled back plan 37").await;
    agent.wait_for_events(2, "heads are stale and the newest one has the target on hold").await;
    agent.stop().await.expect("the agent exits cleanly");
    assert!(site.pools.0.borrow().states.values().eq(&[3, 6, 6, 6].map(slots_state)));
}

#[tokio::test]
async fn equivocation_in_one_shard_stops_all_targets_until_an_operator_clears_it() {
    let mut site = FleetTestCluster::start().await;
    site.publish(0..2, 8, Mode::Act);
    let mut agent = site.start_agent("state", LONG_STALE_AFTER);
    agent.wait_for_events(4, "receipt sent").await;
    site.plan.desired = slots_state(7);
    site.publish(1..2, 9, Mode::Act);
    agent.wait_for_events(8, "receipt sent").await;
    assert!(matches!(agent.stop().await, Err(AgentError::Equivocation { .. })));

    (site.plan.seq, site.plan.preconditions.state) = (CycleNumber::new(38), slots_state(6));
    site.publish(0..2, 10, Mode::Act);
    let mut agent = site.start_agent("state", LONG_STALE_AFTER);
    agent.wait_for_events(1, "stopping").await;
    assert!(matches!(agent.stop().await, Err(AgentError::Equivocation { .. })));
    assert_eq!(site.pools.0.borrow().sets, 4);

    let directory = site.dir.path().join("state");
    assert!(
        StateFile::open(&directory, &verified_root(), &target_id(0)).is_err(),
        "a single-target agent would start without the high-water marks"
    );
    AgentStateDir::open(&directory, &verified_root())
        .and_then(|directory| directory.clear_equivocation_proof())
        .expect("the agent has ended");
    let mut agent = site.start_agent("state", LONG_STALE_AFTER);
    agent.wait_for_events(4, "applied plan 38").await;
    agent.stop().await.expect("the agent exits cleanly");
}

#[tokio::test]
async fn a_single_target_agent_finds_its_shard_without_reporting_replica_faults() {
    let site = FleetTestCluster::start().await;
    site.publish(0..2, 50, Mode::Act);
    site.publish(2..3, 8, Mode::Act);
    for awaited in ["receipt sent", "up to date"] {
        let mut settings = settings(&site.addresses, site.dir.path(), LONG_STALE_AFTER);
        (settings.trust.target, settings.trust.clock_tolerance) = (target_id(5), LONG_STALE_AFTER);
        let (sender, mut events) = mpsc::channel(100);
        let mut agent =
            Agent::open(settings, site.pools.clone(), sender).expect("the state directory is not locked");
        agent.find_shard();
        let reported = async {
            while let Some(event) =
                events.recv().await.filter(|event| !event.to_string().starts_with(awaited))
            {
                assert!(
                    !matches!(event, AgentEvent::ReplicaFault { kind: ResponseFaultKind::Foreign, .. }),
                    "{event}"
                );
            }
        };
        Box::pin(agent.run(reported)).await.expect("the agent exits cleanly");
    }
    assert_eq!(site.pools.0.borrow().states, [(target_id(5), slots_state(6))].into());
}

#[tokio::test]
async fn only_targets_with_the_agents_key_and_pinned_owner_are_served_even_after_a_restart() {
    for has_digest in [true, false] {
        let site = FleetTestCluster::start().await;
        site.publish_roster(8, &[(0, "ours", true), (1, "ours", false)], has_digest);
        let mut agent = site.start_agent("state", Millis::from_secs(60));
        agent.wait_for_events(1, "not served by this agent: this agent's key is not bound").await;
        agent.wait_for_events(1, "receipt sent").await;
        agent
            .wait_for_events(
                1,
                "warning: the agent's `stale_after` (60 s) is shorter than the cluster's (300 s)",
            )
            .await;
        agent.stop().await.expect("the agent exits cleanly");
        site.publish_roster(9, &[(0, "ours", true), (2, "theirs", true), (3, "ours", true)], has_digest);
        let mut agent = site.start_agent("state", LONG_STALE_AFTER);
        agent.wait_for_events(1, "not served by this agent: the target belongs to theirs").await;
        agent.wait_for_events(1, "applied plan").await;
        site.publish_roster(10, &[(3, "ours", true)], has_digest);
        agent.wait_for_events(1, "the target was removed").await;
        agent.stop().await.expect("the agent exits cleanly");
        assert_eq!(
            site.pools.0.borrow().states,
            [(target_id(0), slots_state(6)), (target_id(3), slots_state(6))].into()
        );
    }
}

#[tokio::test]
async fn the_state_of_a_retired_member_is_deleted_but_its_receipt_counter_is_not_used_again() {
    let site = FleetTestCluster::start().await;
    site.publish_roster(8, &[0, 1, FIRST_MEMBER].map(|target| (target, "ours", true)), true);
    let mut agent = site.start_agent("state", LONG_STALE_AFTER);
    agent.wait_for_events(3, "receipt sent").await;
    site.publish_roster(9, &[(0, "ours", true)], true);
    agent.wait_for_events(1, "serving 1 ").await;
    agent.stop().await.expect("the agent exits cleanly");

    let directory =
        AgentStateDir::open(&site.dir.path().join("state"), &verified_root()).expect("it is free");
    let [row, member] = [1, FIRST_MEMBER].map(target_id);
    assert!(directory.paths().target_state_path(&row).exists());
    assert!(!directory.paths().target_state_path(&member).exists());
    let returned = directory.paths().read_target_state(directory.roots(), &member).expect("it is new");
    assert_eq!(returned.receipt_counter(), 1);
}

#[tokio::test]
async fn a_list_of_owners_and_agent_keys_that_does_not_match_the_head_grants_no_access() {
    let site = FleetTestCluster::start().await;
    site.publish_roster(8, &[(0, "ours", false)], true);
    let genuine = site.roster.borrow().clone();
    site.roster.send_modify(|roster| {
        let entries = roster.iter_mut().flat_map(|roster| roster.targets.values_mut());
        entries.for_each(|entry| entry.agents.push(agent_key().public().id()));
    });
    let mut agent = site.start_agent("state", LONG_STALE_AFTER);
    let asked = site.roster_request_count.subscribe().wait_for(|asked| *asked > 2).await.map(drop);
    asked.expect("the sender is alive");
    site.roster.send_replace(genuine);
    agent.wait_for_events(1, "not served by this agent: this agent's key is not bound").await;
    agent.stop().await.expect("the agent exits cleanly");
    assert_eq!(site.pools.0.borrow().sets, 0);
}
