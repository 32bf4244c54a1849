//! Tests an agent against one Byzantine replica alongside honest ones, for every kind of misbehaviour. The
//! agent counts the fault by kind and does nothing until it has f + 1 honest responses. It then applies the
//! plan that the quorum certified.

use std::{
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
};

use super::replica::{Behaviour, Quorum, Replica, plan_of_today};
use crate::harness::fixture::{agent_key, cluster_of, root, slots, target, verified_root};
use quorate_agent::{
    Agent, AgentSettings, Event, FaultKind, Replicas,
    actuator::{Actuator, ActuatorError},
};
use quorate_documents::{
    certified::Certified,
    plan::{DesiredState, Plan},
    receipt::{Outcome, VerifiedReceipt},
    root::Roots,
};
use quorate_execute::agent::{Aim, Attempt, Trust};
use quorate_runtime::http::client::HttpClient;
use quorate_types::{Millis, Shard};

/// The test timeout. It is generous so that a loaded machine does not cause failures.
const PATIENCE: Duration = Duration::from_secs(300);

/// An in-memory target that counts how often it was set.
#[derive(Clone, Debug)]
struct Target {
    state: Arc<Mutex<DesiredState>>,
    sets: Arc<AtomicU64>,
}

impl Target {
    fn new() -> Self {
        Self { state: Arc::new(Mutex::new(slots(3))), sets: Arc::default() }
    }

    fn is(&self) -> (DesiredState, u64) {
        (*self.state.lock().expect("the mutex is not poisoned"), self.sets.load(Ordering::SeqCst))
    }
}

impl Actuator for Target {
    async fn read(&self, _: &Plan) -> Result<DesiredState, ActuatorError> {
        Ok(self.is().0)
    }

    async fn set(&self, plan: &Certified<Plan>, aim: Aim, _: Attempt) -> Result<(), ActuatorError> {
        *self.state.lock().expect("the mutex is not poisoned") = aim.of(plan.document());
        self.sets.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }
}

fn settings(replicas: &[&Replica], folder: &Path) -> AgentSettings {
    let addresses: Vec<String> = replicas.iter().map(|replica| replica.url()).collect();
    let root = verified_root();
    let replicas = Replicas::new(HttpClient::new(), &addresses, root.committee().size());
    AgentSettings {
        trust: Trust {
            roots: Roots::new(root),
            target: target(),
            shard: Shard::new(0),
            // A third of it is how long a replica without news is waited for.
            stale_after: Millis::from_secs(9),
            clock_tolerance: Millis::from_secs(300),
        },
        key: agent_key(),
        replicas: replicas.expect("the addresses are distinct"),
        state_folder: folder.join("state"),
        envelopes_folder: None,
    }
}

/// The data that honest replicas withhold at first, so that the agent has to rely on the Byzantine replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Missing {
    /// Only one honest replica responds, but f + 1 = 2 responses are needed.
    Answers,
    /// The quorum's head names a plan that the honest replicas do not have yet.
    Plan,
}

const LIES: [(Behaviour, FaultKind, Missing); 23] = [
    (Behaviour::OldHead, FaultKind::OldHead, Missing::Plan),
    (Behaviour::ForgedHead, FaultKind::Uncertified, Missing::Answers),
    (Behaviour::OtherShard, FaultKind::Foreign, Missing::Answers),
    (Behaviour::OtherTargets, FaultKind::Foreign, Missing::Answers),
    (Behaviour::TwoHeads, FaultKind::Malformed, Missing::Answers),
    (Behaviour::OldPlan, FaultKind::Foreign, Missing::Plan),
    (Behaviour::OtherTargetsPlan, FaultKind::Foreign, Missing::Plan),
    (Behaviour::UnsignedPlan, FaultKind::Uncertified, Missing::Plan),
    (Behaviour::NoPlan, FaultKind::NoPlan, Missing::Plan),
    (Behaviour::Silent, FaultKind::Slow, Missing::Answers),
    (Behaviour::EndlessBody, FaultKind::TooLarge, Missing::Answers),
    (Behaviour::SlowBody, FaultKind::Slow, Missing::Answers),
    (Behaviour::EndlessInterim, FaultKind::Slow, Missing::Answers),
    (Behaviour::SlowHead, FaultKind::Slow, Missing::Answers),
    (Behaviour::EndlessHeaders, FaultKind::Unreachable, Missing::Answers),
    (Behaviour::Garbage, FaultKind::Unreachable, Missing::Answers),
    (Behaviour::Html, FaultKind::Malformed, Missing::Answers),
    (Behaviour::OtherJson, FaultKind::Malformed, Missing::Answers),
    (Behaviour::ClosesMidway, FaultKind::Unreachable, Missing::Answers),
    (Behaviour::ClosesAtOnce, FaultKind::Unreachable, Missing::Answers),
    (Behaviour::Error, FaultKind::Status, Missing::Answers),
    (Behaviour::NoContent, FaultKind::Status, Missing::Answers),
    (Behaviour::Redirect, FaultKind::Status, Missing::Answers),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_lie_is_counted_by_its_kind_and_the_agent_acts_on_what_the_quorum_certified() {
    let mut rows = JoinSet::new();
    for (behaviour, kind, missing) in LIES {
        rows.spawn(async move {
            let row = tokio::time::timeout(PATIENCE, survives(behaviour, kind, missing));
            row.await.unwrap_or_else(|_| panic!("{behaviour:?}: timed out"));
        });
    }
    while let Some(row) = rows.join_next().await {
        row.expect("each case passes");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_is_slow_or_endless_is_counted_though_the_others_are_enough() {
    for (behaviour, kind) in
        [(Behaviour::SlowBody, FaultKind::Slow), (Behaviour::EndlessBody, FaultKind::TooLarge)]
    {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let quorum = Quorum::start();
        let liar = Replica::start(behaviour, &quorum);
        let honest = [(); 3].map(|()| Replica::start(Behaviour::Honest, &quorum));
        quorum.publish(&plan_of_today());
        let (target, (sender, events)) = (Target::new(), mpsc::channel(100));
        let settings = settings(&[&liar, &honest[0], &honest[1], &honest[2]], folder.path());
        let agent = Agent::open(settings, target.clone(), sender).expect("the directory is writable");
        let running = tokio::spawn(agent.run(std::future::pending()));
        let mut told = Told { behaviour, events, seen: Vec::new() };
        let counted =
            |event: &Event| matches!(event, Event::ReplicaFault { kind: of, count: 2, .. } if *of == kind);
        tokio::time::timeout(PATIENCE, told.until(counted)).await.expect("the fault is counted twice");
        assert_eq!(
            target.is(),
            (slots(6), 1),
            "{behaviour:?}: the agent acted on the other replicas' responses"
        );
        // The agent sends one request at a time, but the Byzantine replica sees a request finish slightly
        // later than the agent does.
        assert!(liar.most_at_once.load(Ordering::SeqCst) <= 2, "{behaviour:?}");
        running.abort();
    }
}

async fn survives(behaviour: Behaviour, kind: FaultKind, missing: Missing) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let quorum = Quorum::start();
    let liar = Replica::start(behaviour, &quorum);
    let honest = Replica::start(Behaviour::Honest, &quorum);
    let late = Replica::start(
        if missing == Missing::Answers { Behaviour::Down } else { Behaviour::Honest },
        &quorum,
    );
    quorum.serve_plan(missing == Missing::Answers);
    quorum.publish(&plan_of_today());

    let (target, (sender, events)) = (Target::new(), mpsc::channel(100));
    let (stop, stopped) = oneshot::channel::<()>();
    let settings = settings(&[&liar, &honest, &late], folder.path());
    let agent = Agent::open(settings, target.clone(), sender).expect("the directory is writable");
    let running = tokio::spawn(agent.run(async { drop(stopped.await) }));
    let url = liar.url();
    let mut told = Told { behaviour, events, seen: Vec::new() };
    told.until(|event| {
        matches!(event, Event::ReplicaFault { replica, kind: of, count: 1, .. } if *replica == url && *of == kind)
    })
    .await;
    assert_eq!(target.is(), (slots(3), 0), "{behaviour:?}: the target is unchanged");

    late.up();
    quorum.serve_plan(true);
    told.until(|event| matches!(event, Event::ReceiptSent { .. })).await;
    assert_eq!(target.is(), (slots(6), 1), "{behaviour:?}: the certified plan is applied exactly once");
    let verify = |receipt: &Vec<u8>| {
        VerifiedReceipt::verify(receipt, &agent_key().public(), cluster_of(&root()))
            .expect("the agent signed the receipt")
    };
    // f + 1 replicas acknowledged the receipt. The Byzantine replica may be one of them.
    let receipt = quorum.receipts().first().map(verify).expect("an honest replica accepted the receipt");
    assert_eq!(receipt.receipt().outcome, Outcome::Applied {}, "{behaviour:?}");
    let is_attack = kind.is_sign_of_attack();
    assert_eq!(receipt.receipt().refused_documents > 0, is_attack, "{behaviour:?}: {:?}", receipt.receipt());
    assert_eq!(liar.followed.load(Ordering::SeqCst), 0, "{behaviour:?}: redirects are not followed");
    stop.send(()).expect("the agent is still running");
    // Keep draining events. The agent emits them during shutdown and fails if the receiver is dropped.
    while told.events.recv().await.is_some() {}
    running.await.expect("it does not panic").expect("the agent exits cleanly");
}

/// The events that an agent emits, with those received so far.
struct Told {
    behaviour: Behaviour,
    events: mpsc::Receiver<Event>,
    seen: Vec<Event>,
}

impl Told {
    async fn until(&mut self, is_it: impl Fn(&Event) -> bool) {
        let Self { behaviour, events, seen } = self;
        loop {
            let event = events
                .recv()
                .await
                .unwrap_or_else(|| panic!("{behaviour:?}: the agent exited after {seen:?}"));
            if let Event::ReplicaFault { why, .. } = &event {
                let is_plain = why.chars().count() < 250 && !why.chars().any(char::is_control);
                assert!(is_plain, "{behaviour:?}: {why:?}");
            }
            let found = is_it(&event);
            seen.push(event);
            if found {
                return;
            }
        }
    }
}
