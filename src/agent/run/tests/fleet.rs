//! Tests the fleet agent against the replicas' real routes for heads and plans.

use std::{collections::BTreeMap, num::NonZeroU16};

use axum::{
    extract::Request,
    http::StatusCode,
    middleware::{Next, from_fn},
    response::IntoResponse as _,
};

use super::*;
use crate::{Engine, FleetAgent, FleetSettings, StateFolder, TargetEvent, Targets};
use quorate_documents::{
    head::HeadEntry,
    roster::{Roster, RosterEntry},
};
use quorate_execute::feed::HEADS_HEADER;
use quorate_types::TargetId;

const AT_ONCE: u16 = 4;

fn id(number: u16) -> TargetId {
    TargetId::new(format!("pool/{number:02}")).expect("a valid name")
}

/// The state of the mock engine, and counters of the requests it received.
#[derive(Default)]
struct Seen {
    states: BTreeMap<TargetId, DesiredState>,
    sets: usize,
    reading: usize,
    most_reading: usize,
    /// The targets whose reads block.
    hanging: Vec<TargetId>,
}

#[derive(Clone)]
struct Pools(watch::Sender<Seen>, Engine);

impl Actuator for Pools {
    async fn read(&self, plan: &Plan) -> Result<DesiredState, ActuatorError> {
        self.0.send_modify(|seen| {
            seen.reading += 1;
            seen.most_reading = seen.most_reading.max(seen.reading);
        });
        self.until(|seen| !seen.hanging.contains(&plan.target)).await;
        self.0.send_modify(|seen| seen.reading -= 1);
        Ok(self.0.borrow().states.get(&plan.target).copied().unwrap_or(slots(3)))
    }

    async fn set(&self, plan: &Certified<Plan>, aim: Aim, _: Attempt) -> Result<(), ActuatorError> {
        self.0.send_modify(|seen| {
            seen.sets += 1;
            seen.states.insert(plan.document().target.clone(), aim.of(plan.document()));
        });
        Ok(())
    }
}

impl Targets for Pools {
    type Actuator = Self;

    fn actuator(&mut self, _: &TargetId) -> Option<Result<(Self, Engine), String>> {
        Some(Ok((self.clone(), self.1.clone())))
    }

    fn unmatched(&self) -> Vec<String> {
        Vec::new()
    }
}

impl Pools {
    async fn until(&self, holds: impl Fn(&Seen) -> bool) {
        self.0.subscribe().wait_for(holds).await.expect("the sender is alive");
    }

    fn hang(&self, numbers: std::ops::Range<u16>) {
        self.0.send_modify(|seen| seen.hanging = numbers.map(id).collect());
    }
}

/// A test cluster of two replicas, with two targets per shard. The second replica ignores the header that
/// lists known head numbers, as released versions do.
struct Site {
    folder: tempfile::TempDir,
    feed: watch::Sender<Arc<Feed>>,
    addresses: Vec<String>,
    plan: Plan,
    pools: Pools,
    /// The roster that the replicas serve for every shard. If `None`, they act like a release without roster
    /// support.
    roster: watch::Sender<Option<Roster>>,
    asked_for_rosters: watch::Sender<usize>,
}

impl Site {
    async fn start() -> Self {
        let (feed, seen) = watch::channel(Arc::new(Feed::new(verified_root(), (0..80).map(id))));
        let (mut addresses, roster) = (Vec::new(), watch::Sender::<Option<Roster>>::default());
        let asked_for_rosters = watch::Sender::<usize>::default();
        for is_released in [false, true] {
            let (served, asked) = (roster.subscribe(), asked_for_rosters.clone());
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
            addresses.push(serve(router(api_over(seen.clone()).0).layer(front)).await.0);
        }
        let pools = Pools(
            watch::Sender::default(),
            Engine::new("pools", NonZeroU16::new(AT_ONCE).expect("not zero")),
        );
        Self {
            folder: tempfile::tempdir().expect("a temporary directory"),
            feed,
            addresses,
            plan: plan_of_today(),
            pools,
            roster,
            asked_for_rosters,
        }
    }

    fn publish(&self, shards: std::ops::Range<u16>, number: u64, mode: Mode) {
        self.feed.send_modify(|feed| {
            let feed = Arc::make_mut(feed);
            for shard in shards {
                let mut head = Head {
                    shard: Shard::new(shard),
                    targets: Vec::new(),
                    ..head_of_today(number, mode, &self.plan)
                };
                for target in [id(2 * shard), id(2 * shard + 1)] {
                    let plan = Plan { target: target.clone(), ..self.plan.clone() };
                    let plan = certified_plan(&plan);
                    head.targets.push(HeadEntry { target, seq: self.plan.seq, plan: plan.digest(), mode });
                    feed.log_plan(plan);
                }
                feed.publish_head(certified_head(&head));
            }
        });
    }

    /// Publishes a head with a plan for each of these targets, given by number, owner and whether the agent's key is bound.
    fn publish_roster(&self, number: u64, targets: &[(u16, &str, bool)], has_digest: bool) {
        let entry = |(target, owner, is_bound): &(u16, &str, bool)| {
            let agents = Vec::from_iter(is_bound.then(|| agent_key().public().id()));
            let (owner, limits) = ((*owner).to_owned(), self.plan.limits.clone());
            (id(*target), RosterEntry { owner, agents, labels: BTreeMap::new(), limits, initial: slots(3) })
        };
        let roster = Roster { v: 1, stale_after: CALM, targets: targets.iter().map(entry).collect() };
        let mut head = Head { targets: Vec::new(), ..head_of_today(number, Mode::Act, &self.plan) };
        (head.roster, head.stale_after) = (has_digest.then(|| roster.digest()), has_digest.then_some(CALM));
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

    fn agent(&self, name: &str, stale_after: Millis) -> Fleet {
        let AgentSettings { key, replicas, .. } = settings(&self.addresses, self.folder.path(), stale_after);
        let settings = FleetSettings {
            root: verified_root(),
            key,
            replicas,
            stale_after,
            clock_tolerance: CALM,
            state_folder: self.folder.path().join(name),
            envelopes_folder: None,
        };
        let ((sender, events), (stop, stopped)) = (mpsc::channel(10_000), oneshot::channel());
        let agent = FleetAgent::open(settings, sender).expect("the state directory is not locked");
        let task = tokio::spawn(agent.run(self.pools.clone(), async { drop(stopped.await) }));
        Fleet { events, told: Vec::new(), stop, task }
    }
}

struct Fleet {
    events: mpsc::Receiver<TargetEvent>,
    told: Vec<Event>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), AgentError>>,
}

impl Fleet {
    /// Waits until `count` events that start with `words` have been received in total.
    async fn tells(&mut self, count: usize, words: &str) {
        while self.told.iter().filter(|event| event.to_string().starts_with(words)).count() < count {
            let next = tokio::time::timeout(Duration::from_secs(120), self.events.recv()).await;
            self.told
                .push(next.ok().flatten().unwrap_or_else(|| panic!("no {words:?} in {:?}", self.told)).event);
        }
    }

    async fn stop(self) -> Result<(), AgentError> {
        drop(self.stop);
        self.task.await.expect("it does not panic")
    }
}

#[tokio::test]
async fn all_shards_are_found_and_a_target_that_hangs_delays_no_other() {
    let site = Site::start().await;
    site.pools.hang(0..1);
    site.publish(0..2, 50, Mode::Act);
    let mut agent = site.agent("state", CALM);
    agent.tells(3, "receipt sent").await;
    // Publish more shards than the first request covers, with lower head numbers than the known shards.
    site.publish(2..34, 8, Mode::Act);
    agent.tells(67, "receipt sent").await;
    assert_eq!(site.pools.0.borrow().states, (1..68).map(|number| (id(number), slots(6))).collect());
    site.pools.hang(0..0);
    agent.tells(68, "receipt sent").await;
    let is_blame =
        |event: &Event| matches!(event, Event::ReplicaFault { kind, .. } if *kind != FaultKind::Slow);
    assert!(!agent.told.iter().any(is_blame), "{:?}", agent.told);

    let mut second = site.agent("second", CALM);
    second.tells(68, "plan 37 changes nothing").await;
    assert_eq!(site.pools.0.borrow().sets, 68);
    agent.stop().await.and(second.stop().await).expect("both agents exit cleanly");
}

#[tokio::test]
async fn requests_are_bounded_and_a_stop_reaches_targets_that_wait_for_their_turn() {
    let site = Site::start().await;
    site.pools.hang(0..12);
    site.publish(0..6, 8, Mode::Act);
    let mut agent = site.agent("state", CALM);
    site.pools.until(|seen| seen.reading >= AT_ONCE.into()).await;
    site.publish(0..6, 9, Mode::Hold);
    agent.tells(8, "on hold").await;
    site.pools.hang(0..0);
    agent.tells(12, "on hold").await;
    agent.stop().await.expect("the agent exits cleanly");
    let seen = site.pools.0.borrow();
    assert_eq!((seen.sets, seen.most_reading), (0, AT_ONCE.into()));
}

#[tokio::test]
async fn after_a_restart_without_heads_plans_are_taken_back_unless_stopped_or_damaged() {
    let site = Site::start().await;
    site.publish(0..2, 8, Mode::Act);
    let mut agent = site.agent("state", CALM);
    agent.tells(4, "receipt sent").await;
    site.publish(1..3, 9, Mode::Hold);
    agent.tells(2, "on hold").await;
    agent.stop().await.expect("the agent exits cleanly");

    // The replicas now replay the head from before the stop.
    site.feed.send_replace(Arc::new(Feed::new(verified_root(), [])));
    site.publish(1..2, 8, Mode::Act);
    std::fs::write(site.folder.path().join("state/targets/pool+01.state"), "")
        .expect("the test owns the path");
    let mut agent = site.agent("state", Millis::from_secs(1));
    agent.tells(1, "not served").await;
    agent.tells(1, "rolled back plan 37").await;
    agent.tells(2, "heads are stale and the newest one holds").await;
    agent.stop().await.expect("the agent exits cleanly");
    assert!(site.pools.0.borrow().states.values().eq(&[3, 6, 6, 6].map(slots)));
}

#[tokio::test]
async fn a_contradiction_in_one_shard_stops_all_targets_until_it_is_cleared() {
    let mut site = Site::start().await;
    site.publish(0..2, 8, Mode::Act);
    let mut agent = site.agent("state", CALM);
    agent.tells(4, "receipt sent").await;
    site.plan.desired = slots(7);
    site.publish(1..2, 9, Mode::Act);
    agent.tells(8, "receipt sent").await;
    assert!(matches!(agent.stop().await, Err(AgentError::Equivocation { .. })));

    (site.plan.seq, site.plan.preconditions.state) = (CycleNumber::new(38), slots(6));
    site.publish(0..2, 10, Mode::Act);
    let mut agent = site.agent("state", CALM);
    agent.tells(1, "stopping").await;
    assert!(matches!(agent.stop().await, Err(AgentError::Equivocation { .. })));
    assert_eq!(site.pools.0.borrow().sets, 4);

    let folder = site.folder.path().join("state");
    assert!(
        StateFile::open(&folder, &verified_root(), &id(0)).is_err(),
        "a single-target agent would start without the high-water marks"
    );
    StateFolder::open(&folder, &verified_root())
        .and_then(|folder| folder.clear())
        .expect("the agent has ended");
    let mut agent = site.agent("state", CALM);
    agent.tells(4, "applied plan 38").await;
    agent.stop().await.expect("the agent exits cleanly");
}

#[tokio::test]
async fn the_agent_of_one_target_finds_its_shard_and_blames_nobody() {
    let site = Site::start().await;
    site.publish(0..2, 50, Mode::Act);
    site.publish(2..3, 8, Mode::Act);
    for awaited in ["receipt sent", "up to date"] {
        let mut settings = settings(&site.addresses, site.folder.path(), CALM);
        (settings.trust.target, settings.trust.clock_tolerance) = (id(5), CALM);
        let (sender, mut events) = mpsc::channel(100);
        let mut agent =
            Agent::open(settings, site.pools.clone(), sender).expect("the state directory is not locked");
        agent.find_shard();
        let told = async {
            while let Some(event) =
                events.recv().await.filter(|event| !event.to_string().starts_with(awaited))
            {
                assert!(!matches!(event, Event::ReplicaFault { kind: FaultKind::Foreign, .. }), "{event}");
            }
        };
        Box::pin(agent.run(told)).await.expect("the agent exits cleanly");
    }
    assert_eq!(site.pools.0.borrow().states, [(id(5), slots(6))].into());
}

#[tokio::test]
async fn only_bound_targets_of_the_pinned_owner_are_served_also_after_a_restart() {
    for has_digest in [true, false] {
        let site = Site::start().await;
        site.publish_roster(8, &[(0, "ours", true), (1, "ours", false)], has_digest);
        let mut agent = site.agent("state", Millis::from_secs(60));
        agent.tells(1, "not served: this agent's key is not bound").await;
        agent.tells(1, "receipt sent").await;
        agent.tells(1, "warning: `stale_after` is 60 s, but the cluster's is 300 s").await;
        agent.stop().await.expect("the agent exits cleanly");
        site.publish_roster(9, &[(0, "ours", true), (2, "theirs", true), (3, "ours", true)], has_digest);
        let mut agent = site.agent("state", CALM);
        agent.tells(1, "not served: it belongs to theirs").await;
        agent.tells(1, "applied plan").await;
        site.publish_roster(10, &[(3, "ours", true)], has_digest);
        agent.tells(1, "the target was removed").await;
        agent.stop().await.expect("the agent exits cleanly");
        assert_eq!(site.pools.0.borrow().states, [(id(0), slots(6)), (id(3), slots(6))].into());
    }
}

#[tokio::test]
async fn a_roster_that_the_head_does_not_name_entitles_to_nothing() {
    let site = Site::start().await;
    site.publish_roster(8, &[(0, "ours", false)], true);
    let genuine = site.roster.borrow().clone();
    site.roster.send_modify(|roster| {
        let entries = roster.iter_mut().flat_map(|roster| roster.targets.values_mut());
        entries.for_each(|entry| entry.agents.push(agent_key().public().id()));
    });
    let mut agent = site.agent("state", CALM);
    let asked = site.asked_for_rosters.subscribe().wait_for(|asked| *asked > 2).await.map(drop);
    asked.expect("the sender is alive");
    site.roster.send_replace(genuine);
    agent.tells(1, "not served: this agent's key is not bound").await;
    agent.stop().await.expect("the agent exits cleanly");
    assert_eq!(site.pools.0.borrow().sets, 0);
}
