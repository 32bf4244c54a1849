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

use super::replica::{MockQuorum, MockReplica, MockReplicaBehaviour, recent_plan};
use crate::harness::fixture::{agent_key, cluster_id, root, slots_state, target, verified_root};
use quorate_agent::{
    Agent, AgentEvent, AgentReplicaClient, AgentSettings, ResponseFaultKind,
    actuator::{Actuator, ActuatorError},
};
use quorate_documents::{
    certified::Certified,
    plan::{DesiredState, Plan},
    receipt::{ReceiptOutcome, VerifiedReceipt},
    root::Roots,
};
use quorate_execute::agent::{ApplyGoal, PlanAttempt, TrustConfig};
use quorate_runtime::http::client::HttpClient;
use quorate_types::{Millis, Shard};

/// The test timeout. It is generous so that a loaded machine does not cause failures.
const TIMEOUT: Duration = Duration::from_secs(300);

/// An in-memory target that counts how often it was set.
#[derive(Clone, Debug)]
struct InMemoryTarget {
    state: Arc<Mutex<DesiredState>>,
    sets: Arc<AtomicU64>,
}

impl InMemoryTarget {
    fn new() -> Self {
        Self { state: Arc::new(Mutex::new(slots_state(3))), sets: Arc::default() }
    }

    fn state_and_set_count(&self) -> (DesiredState, u64) {
        (*self.state.lock().expect("the mutex is not poisoned"), self.sets.load(Ordering::SeqCst))
    }
}

impl Actuator for InMemoryTarget {
    async fn read(&self, _: &Plan) -> Result<DesiredState, ActuatorError> {
        Ok(self.state_and_set_count().0)
    }

    async fn set(&self, plan: &Certified<Plan>, aim: ApplyGoal, _: PlanAttempt) -> Result<(), ActuatorError> {
        *self.state.lock().expect("the mutex is not poisoned") = aim.target_state_for(plan.document());
        self.sets.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }
}

fn settings(replicas: &[&MockReplica], directory: &Path) -> AgentSettings {
    let addresses: Vec<String> = replicas.iter().map(|replica| replica.url()).collect();
    let root = verified_root();
    let replicas = AgentReplicaClient::new(HttpClient::new(), &addresses, root.committee().size());
    AgentSettings {
        trust: TrustConfig {
            roots: Roots::new(root),
            target: target(),
            shard: Shard::new(0),
            // A third of it is how long a replica without news is waited for.
            stale_after: Millis::from_secs(9),
            clock_tolerance: Millis::from_secs(300),
        },
        key: agent_key(),
        replicas: replicas.expect("the addresses are distinct"),
        state_folder: directory.join("state"),
        envelopes_folder: None,
    }
}

/// The data that honest replicas withhold at first, so that the agent has to rely on the Byzantine replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WithheldData {
    /// Only one honest replica responds, but f + 1 = 2 responses are needed.
    Answers,
    /// The certified head references a plan that the honest replicas do not have yet.
    Plan,
}

const BYZANTINE_CASES: [(MockReplicaBehaviour, ResponseFaultKind, WithheldData); 23] = [
    (MockReplicaBehaviour::OldHead, ResponseFaultKind::OldHead, WithheldData::Plan),
    (MockReplicaBehaviour::ForgedHead, ResponseFaultKind::Uncertified, WithheldData::Answers),
    (MockReplicaBehaviour::OtherShard, ResponseFaultKind::Foreign, WithheldData::Answers),
    (MockReplicaBehaviour::OtherTargets, ResponseFaultKind::Foreign, WithheldData::Answers),
    (MockReplicaBehaviour::TwoHeads, ResponseFaultKind::Malformed, WithheldData::Answers),
    (MockReplicaBehaviour::OldPlan, ResponseFaultKind::Foreign, WithheldData::Plan),
    (MockReplicaBehaviour::OtherTargetsPlan, ResponseFaultKind::Foreign, WithheldData::Plan),
    (MockReplicaBehaviour::UnsignedPlan, ResponseFaultKind::Uncertified, WithheldData::Plan),
    (MockReplicaBehaviour::NoPlan, ResponseFaultKind::NoPlan, WithheldData::Plan),
    (MockReplicaBehaviour::Silent, ResponseFaultKind::Slow, WithheldData::Answers),
    (MockReplicaBehaviour::EndlessBody, ResponseFaultKind::TooLarge, WithheldData::Answers),
    (MockReplicaBehaviour::SlowBody, ResponseFaultKind::Slow, WithheldData::Answers),
    (MockReplicaBehaviour::EndlessInterim, ResponseFaultKind::Slow, WithheldData::Answers),
    (MockReplicaBehaviour::SlowHead, ResponseFaultKind::Slow, WithheldData::Answers),
    (MockReplicaBehaviour::EndlessHeaders, ResponseFaultKind::Unreachable, WithheldData::Answers),
    (MockReplicaBehaviour::Garbage, ResponseFaultKind::Unreachable, WithheldData::Answers),
    (MockReplicaBehaviour::Html, ResponseFaultKind::Malformed, WithheldData::Answers),
    (MockReplicaBehaviour::OtherJson, ResponseFaultKind::Malformed, WithheldData::Answers),
    (MockReplicaBehaviour::ClosesMidway, ResponseFaultKind::Unreachable, WithheldData::Answers),
    (MockReplicaBehaviour::ClosesAtOnce, ResponseFaultKind::Unreachable, WithheldData::Answers),
    (MockReplicaBehaviour::Error, ResponseFaultKind::Status, WithheldData::Answers),
    (MockReplicaBehaviour::NoContent, ResponseFaultKind::Status, WithheldData::Answers),
    (MockReplicaBehaviour::Redirect, ResponseFaultKind::Status, WithheldData::Answers),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_replica_fault_is_counted_by_kind_and_the_agent_applies_the_certified_plan() {
    let mut rows = JoinSet::new();
    for (behaviour, kind, missing) in BYZANTINE_CASES {
        rows.spawn(async move {
            let row = tokio::time::timeout(TIMEOUT, assert_agent_tolerates(behaviour, kind, missing));
            row.await.unwrap_or_else(|_| panic!("{behaviour:?}: timed out"));
        });
    }
    while let Some(row) = rows.join_next().await {
        row.expect("each case passes");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_or_endless_response_counts_as_a_fault_even_if_the_other_replicas_suffice() {
    for (behaviour, kind) in [
        (MockReplicaBehaviour::SlowBody, ResponseFaultKind::Slow),
        (MockReplicaBehaviour::EndlessBody, ResponseFaultKind::TooLarge),
    ] {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let quorum = MockQuorum::start();
        let liar = MockReplica::start(behaviour, &quorum);
        let honest = [(); 3].map(|()| MockReplica::start(MockReplicaBehaviour::Honest, &quorum));
        quorum.publish(&recent_plan());
        let (target, (sender, events)) = (InMemoryTarget::new(), mpsc::channel(100));
        let settings = settings(&[&liar, &honest[0], &honest[1], &honest[2]], directory.path());
        let agent = Agent::open(settings, target.clone(), sender).expect("the directory is writable");
        let running = tokio::spawn(agent.run(std::future::pending()));
        let mut reported = AgentEventStream { behaviour, events, seen: Vec::new() };
        let counted = |event: &AgentEvent| matches!(event, AgentEvent::ReplicaFault { kind: of, count: 2, .. } if *of == kind);
        tokio::time::timeout(TIMEOUT, reported.wait_for(counted)).await.expect("the fault is counted twice");
        assert_eq!(
            target.state_and_set_count(),
            (slots_state(6), 1),
            "{behaviour:?}: the agent acted on the other replicas' responses"
        );
        // The agent sends one request at a time, but the Byzantine replica sees a request finish slightly
        // later than the agent does.
        assert!(liar.most_at_once.load(Ordering::SeqCst) <= 2, "{behaviour:?}");
        running.abort();
    }
}

async fn assert_agent_tolerates(
    behaviour: MockReplicaBehaviour,
    kind: ResponseFaultKind,
    missing: WithheldData,
) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let quorum = MockQuorum::start();
    let liar = MockReplica::start(behaviour, &quorum);
    let honest = MockReplica::start(MockReplicaBehaviour::Honest, &quorum);
    let late = MockReplica::start(
        if missing == WithheldData::Answers {
            MockReplicaBehaviour::Down
        } else {
            MockReplicaBehaviour::Honest
        },
        &quorum,
    );
    quorum.set_serves_plan(missing == WithheldData::Answers);
    quorum.publish(&recent_plan());

    let (target, (sender, events)) = (InMemoryTarget::new(), mpsc::channel(100));
    let (stop, stopped) = oneshot::channel::<()>();
    let settings = settings(&[&liar, &honest, &late], directory.path());
    let agent = Agent::open(settings, target.clone(), sender).expect("the directory is writable");
    let running = tokio::spawn(agent.run(async { drop(stopped.await) }));
    let url = liar.url();
    let mut reported = AgentEventStream { behaviour, events, seen: Vec::new() };
    reported.wait_for(|event| {
        matches!(event, AgentEvent::ReplicaFault { replica, kind: of, count: 1, .. } if *replica == url && *of == kind)
    })
    .await;
    assert_eq!(target.state_and_set_count(), (slots_state(3), 0), "{behaviour:?}: the target is unchanged");

    late.bring_up();
    quorum.set_serves_plan(true);
    reported.wait_for(|event| matches!(event, AgentEvent::ReceiptSent { .. })).await;
    assert_eq!(
        target.state_and_set_count(),
        (slots_state(6), 1),
        "{behaviour:?}: the certified plan is applied exactly once"
    );
    let verify = |receipt: &Vec<u8>| {
        VerifiedReceipt::verify(receipt, &agent_key().public(), cluster_id(&root()))
            .expect("the agent signed the receipt")
    };
    // f + 1 replicas acknowledged the receipt. The Byzantine replica may be one of them.
    let receipt = quorum.receipts().first().map(verify).expect("an honest replica accepted the receipt");
    assert_eq!(receipt.receipt().outcome, ReceiptOutcome::Applied {}, "{behaviour:?}");
    let is_attack = kind.is_sign_of_attack();
    assert_eq!(receipt.receipt().refused_documents > 0, is_attack, "{behaviour:?}: {:?}", receipt.receipt());
    assert_eq!(liar.followed.load(Ordering::SeqCst), 0, "{behaviour:?}: redirects are not followed");
    stop.send(()).expect("the agent is still running");
    // Keep draining events. The agent emits them during shutdown and fails if the receiver is dropped.
    while reported.events.recv().await.is_some() {}
    running.await.expect("it does not panic").expect("the agent exits cleanly");
}

/// A stream of an agent's events, together with the events that the test has received so far.
struct AgentEventStream {
    behaviour: MockReplicaBehaviour,
    events: mpsc::Receiver<AgentEvent>,
    seen: Vec<AgentEvent>,
}

impl AgentEventStream {
    async fn wait_for(&mut self, is_it: impl Fn(&AgentEvent) -> bool) {
        let Self { behaviour, events, seen } = self;
        loop {
            let event = events
                .recv()
                .await
                .unwrap_or_else(|| panic!("{behaviour:?}: the agent exited after {seen:?}"));
            if let AgentEvent::ReplicaFault { why, .. } = &event {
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
