//! Tests the agent against real HTTP servers that serve the fixture cluster's documents.

mod cluster;
mod fleet;

use std::{
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{Router, http::StatusCode, routing::get};
use tokio::{
    net::TcpListener,
    sync::{Notify, mpsc, oneshot, watch},
    task::JoinHandle,
};

use self::cluster::{
    AgentUnderTest, MockReplicaCluster, ScriptedTarget, expect_stop_on_contradiction, just_issued_head,
    just_issued_plan, serve, settings, slots_state, start, start_with_actuator,
};
use super::{Agent, AgentError, AgentSettings};
use crate::{
    StateFile,
    actuator::{Actuator, ActuatorError},
    event::{AgentEvent, RollbackReason},
    fault::ResponseFaultKind,
    pull::AgentReplicaClient,
};
use quorate_documents::{
    certified::Certified,
    fixtures::{
        agent_key, certified_head, certified_plan, committee, head_listing_plan, plan, target, verified_root,
        {self},
    },
    head::{Head, Mode},
    plan::{DesiredState, Limits, OnStale, Plan, Preconditions},
    receipt::{Receipt, ReceiptOutcome, Refusal, VerifiedReceipt},
    root::{ROOT_TYPE, Root},
};
use quorate_execute::{
    agent::{ApplyGoal, Equivocation, IdleReason, PlanAttempt, PlanProgress, ReceiptDetails, TrustConfig},
    feed::Feed,
};
use quorate_knowledge::log::command::ControlCommand;
use quorate_replica::api::{CommandSubmission, router, testing::api_with_feed};
use quorate_runtime::{clock::wall_clock, http::client::HttpClient};
use quorate_types::{CycleNumber, Digest, Millis, SecretKey, Shard, ShortName, UnixMillis};

const LONG_STALE_AFTER: Millis = Millis::from_secs(300);

#[tokio::test]
async fn a_plan_is_verified_applied_read_back_and_confirmed_by_a_receipt() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = MockReplicaCluster::start().await;
    let target = ScriptedTarget::accepting_all_changes(slots_state(3));
    let mut agent = start(settings(&cluster.addresses, directory.path(), LONG_STALE_AFTER), &target);
    let plan = just_issued_plan();
    let head = just_issued_head(8, Mode::Act, &plan);
    cluster.publish(&plan, &head);
    let receipt = cluster.next_receipt().await;
    assert_eq!(receipt.outcome, ReceiptOutcome::Applied {});
    assert_eq!((receipt.before, receipt.after, receipt.counter), (slots_state(3), slots_state(6), 1));
    assert_eq!(target.state(), slots_state(6));
    agent.wait_for(|event| matches!(event, AgentEvent::Verified { .. }).then_some(())).await;
    agent.wait_for(|event| matches!(event, AgentEvent::Applied { .. }).then_some(())).await;
    agent.wait_for(|event| matches!(event, AgentEvent::ReadBack { .. }).then_some(())).await;
    agent.wait_for(|event| matches!(event, AgentEvent::ReceiptSent { replicas: 2 }).then_some(())).await;
    agent.stop().await;
    let kept =
        |name| std::fs::read(directory.path().join("envelopes").join(name)).expect("the file was saved");
    assert_eq!(kept("root.json"), verified_root().envelope().to_json());
    assert_eq!(kept("head.json"), certified_head(&head).envelope().to_json());
    assert_eq!(kept("plan.json"), certified_plan(&plan).envelope().to_json());
    let receipt_kept =
        VerifiedReceipt::verify(&kept("receipt.json"), &agent_key().public(), committee().cluster());
    assert_eq!(receipt_kept.map(|kept| kept.receipt().clone()), Ok(receipt));
}

/// A mock target that, whenever its state is set, records how many events the agent has emitted so far.
struct EventCountingTarget {
    target: ScriptedTarget,
    events: mpsc::WeakSender<AgentEvent>,
    event_counts: Arc<Mutex<Vec<usize>>>,
}

impl Actuator for EventCountingTarget {
    async fn read(&self, plan: &Plan) -> Result<DesiredState, ActuatorError> {
        self.target.read(plan).await
    }

    async fn set(
        &self,
        plan: &Certified<Plan>,
        aim: ApplyGoal,
        attempt: PlanAttempt,
    ) -> Result<(), ActuatorError> {
        let events = self.events.upgrade().expect("the agent runs");
        let reported = events.max_capacity() - events.capacity();
        self.event_counts.lock().expect("the lock is not poisoned").push(reported);
        self.target.set(plan, aim, attempt).await
    }
}

/// Emitting an event can block for a long time. If the agent emitted events before it set the target, the
/// plan's validation could be out of date by the time it is applied.
#[tokio::test]
async fn plan_events_are_emitted_only_after_the_target_is_set() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = MockReplicaCluster::start().await;
    let (target, reported) =
        (ScriptedTarget::accepting_all_changes(slots_state(3)), Arc::new(Mutex::new(Vec::new())));
    let plan = just_issued_plan();
    cluster.publish(&plan, &just_issued_head(8, Mode::Act, &plan));
    let mut agent =
        start_with_actuator(settings(&cluster.addresses, directory.path(), LONG_STALE_AFTER), |events| {
            EventCountingTarget {
                target: target.clone(),
                events: events.downgrade(),
                event_counts: Arc::clone(&reported),
            }
        });
    // No events are consumed until the target has been set.
    assert_eq!(cluster.next_receipt().await.outcome, ReceiptOutcome::Applied {});
    let [reported] = reported.lock().expect("the lock is not poisoned")[..] else {
        panic!("the target must be set exactly once")
    };
    let mut before = Vec::new();
    for _ in 0..reported {
        before.push(agent.wait_for(|event| Some(event.clone())).await);
    }
    let of_the_plan =
        |event: &AgentEvent| matches!(event, AgentEvent::Verified { .. } | AgentEvent::Applied { .. });
    assert!(!before.iter().any(of_the_plan), "{before:?}");
    agent.wait_for(|event| matches!(event, AgentEvent::Verified { .. }).then_some(())).await;
    agent.wait_for(|event| matches!(event, AgentEvent::Applied { .. }).then_some(())).await;
    agent.stop().await;
}

/// A target that is slow to read, and signals when a read starts.
struct SlowTarget {
    target: ScriptedTarget,
    read_started: Arc<Notify>,
    read_duration: Duration,
}

impl Actuator for SlowTarget {
    async fn read(&self, plan: &Plan) -> Result<DesiredState, ActuatorError> {
        self.read_started.notify_one();
        tokio::time::sleep(self.read_duration).await;
        self.target.read(plan).await
    }

    async fn set(
        &self,
        plan: &Certified<Plan>,
        aim: ApplyGoal,
        attempt: PlanAttempt,
    ) -> Result<(), ActuatorError> {
        self.target.set(plan, aim, attempt).await
    }
}

#[tokio::test]
async fn an_operator_stop_that_arrives_while_the_target_is_read_is_honored() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let cluster = MockReplicaCluster::start().await;
    let (target, began) = (ScriptedTarget::accepting_all_changes(slots_state(3)), Arc::new(Notify::new()));
    let plan = just_issued_plan();
    cluster.publish(&plan, &just_issued_head(8, Mode::Act, &plan));
    let read_duration = Duration::from_millis(1_500);
    let mut agent =
        start_with_actuator(settings(&cluster.addresses, directory.path(), LONG_STALE_AFTER), |_| {
            SlowTarget { target: target.clone(), read_started: Arc::clone(&began), read_duration }
        });
    began.notified().await;
    cluster.publish_head(&just_issued_head(9, Mode::Hold, &plan));
    let idle = |event: &AgentEvent| {
        matches!(event, AgentEvent::Idle { why } if *why == IdleReason::Hold.to_string()).then_some(())
    };
    agent.wait_for(idle).await;
    assert!(target.changes.lock().expect("the lock is not poisoned").is_empty());
    agent.stop().await;
}

/// A notification has no state to read, so the outcome depends only on whether the actuator accepted it.
#[tokio::test]
async fn a_notification_is_sent_without_reading_the_target() {
    let policy = ShortName::new("scheduler-silent").expect("the value is valid");
    let reported = DesiredState::Told { policy, since: UnixMillis::new(7) };
    let notice = Plan {
        limits: Limits::Notice {},
        preconditions: Preconditions { state: DesiredState::Untold {} },
        desired: reported,
        rollback: DesiredState::Untold {},
        ..just_issued_plan()
    };
    // If the agent did read the target, this state would make it refuse the plan.
    let takes = ScriptedTarget::new(slots_state(3), |_, _| Some(slots_state(3)));
    let refuses = ScriptedTarget::new(slots_state(3), |_, _| None);
    let refused = ReceiptOutcome::Refused { why: Refusal::TargetFailed };
    for (target, outcome, after) in
        [(takes, ReceiptOutcome::Applied {}, reported), (refuses, refused, DesiredState::Untold {})]
    {
        let mut cluster = MockReplicaCluster::start().await;
        cluster.publish(&notice, &just_issued_head(8, Mode::Act, &notice));
        let directory = tempfile::tempdir().expect("a temporary directory");
        let agent = start(settings(&cluster.addresses, directory.path(), LONG_STALE_AFTER), &target);
        let receipt = cluster.next_receipt().await;
        assert_eq!((receipt.outcome, receipt.before), (outcome, DesiredState::Untold {}));
        assert_eq!(receipt.after, after);
        assert_eq!(
            target.changes.lock().expect("the lock is not poisoned").len(),
            1,
            "the notification is sent once"
        );
        agent.stop().await;
    }
}

#[tokio::test]
async fn a_partial_change_is_reported_as_partial() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = MockReplicaCluster::start().await;
    let mut target = ScriptedTarget::new(slots_state(3), |_, _| None);
    target.error = || ActuatorError::Halfway {
        done: 1,
        of: 2,
        source: Box::new(ActuatorError::Pool("it refuses".to_owned())),
    };
    let plan = just_issued_plan();
    cluster.publish(&plan, &just_issued_head(8, Mode::Act, &plan));
    let mut agent = start(settings(&cluster.addresses, directory.path(), LONG_STALE_AFTER), &target);
    let receipt = cluster.next_receipt().await;
    assert_eq!(receipt.outcome, ReceiptOutcome::Partial {});
    assert_eq!((receipt.before, receipt.after), (slots_state(3), slots_state(3)));
    let failed = |event: &AgentEvent| {
        let AgentEvent::TargetFailed { error, .. } = event else { return None };
        Some(error.clone())
    };
    let error = agent.wait_for(failed).await;
    assert!(
        error.starts_with("retried 1 of 2 failed tasks before this error: worker pool error: it refuses"),
        "{error}"
    );
    agent.wait_for(|event| matches!(event, AgentEvent::DoneInPart { .. }).then_some(())).await;
    agent.stop().await;
}

#[tokio::test]
async fn a_change_that_wins_the_race_against_the_agent_is_not_reverted() {
    struct LosesRace(ScriptedTarget, StatusCode);
    impl Actuator for LosesRace {
        async fn read(&self, plan: &Plan) -> Result<DesiredState, ActuatorError> {
            self.0.read(plan).await
        }

        fn is_atomic(&self) -> bool {
            self.1 != StatusCode::CONFLICT
        }

        async fn set(
            &self,
            plan: &Certified<Plan>,
            aim: ApplyGoal,
            attempt: PlanAttempt,
        ) -> Result<(), ActuatorError> {
            self.0.set(plan, aim, attempt).await?;
            let (doing, said, status) = (String::new(), String::new(), self.1);
            Err(ActuatorError::EngineRefused { doing, status, said, next: "", retry_after: None })
        }
    }

    for status in [StatusCode::CONFLICT, StatusCode::INTERNAL_SERVER_ERROR] {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut cluster = MockReplicaCluster::start().await;
        let (target, plan) =
            (ScriptedTarget::new(slots_state(3), |_, _| Some(slots_state(9))), just_issued_plan());
        cluster.publish(&plan, &just_issued_head(8, Mode::Act, &plan));
        let settings = settings(&cluster.addresses, directory.path(), LONG_STALE_AFTER);
        let agent = start_with_actuator(settings, |_| LosesRace(target.clone(), status));
        let receipt = cluster.next_receipt().await;
        assert_eq!(
            (receipt.outcome, receipt.after),
            (ReceiptOutcome::Refused { why: Refusal::Precondition }, slots_state(9))
        );
        assert_eq!(target.changes.lock().expect("the lock is not poisoned").len(), 1);
        agent.stop().await;
    }
}

#[tokio::test]
async fn receipts_dropped_from_a_full_outbox_are_counted() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = MockReplicaCluster::start().await;
    let (target, plan) = (ScriptedTarget::accepting_all_changes(slots_state(3)), just_issued_plan());
    let older = Plan { seq: CycleNumber::new(36), ..plan.clone() };
    {
        let (file, mut state) =
            StateFile::open(&directory.path().join("state"), &verified_root(), &self::target())
                .expect("it is new");
        for _ in 0..64 {
            let account = ReceiptDetails {
                outcome: ReceiptOutcome::Noop {},
                before: slots_state(3),
                after: slots_state(3),
                at: wall_clock(),
            };
            let progress = PlanProgress::Done { outcome: ReceiptOutcome::Noop {} };
            state.record_outcome(certified_plan(&older), progress, account, &agent_key());
        }
        file.save(&state).expect("the directory is writable");
    }
    cluster.publish(&plan, &just_issued_head(8, Mode::Act, &plan));
    let mut agent = start(settings(&cluster.addresses, directory.path(), LONG_STALE_AFTER), &target);
    let lost = |event: &AgentEvent| {
        let AgentEvent::ReceiptLost { lost } = event else { return None };
        Some(*lost)
    };
    assert_eq!(agent.wait_for(lost).await, 1);
    let receipt = cluster.receipt_with_counter(65).await;
    assert_eq!((receipt.outcome, receipt.lost_receipts), (ReceiptOutcome::Applied {}, 1));
    agent.stop().await;
}

#[tokio::test]
async fn lying_stalling_and_unreachable_replicas_are_tolerated() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = MockReplicaCluster::start().await;
    let plan = just_issued_plan();
    let forged =
        Head { number: quorate_types::HeadNumber::new(99), ..just_issued_head(99, Mode::Hold, &plan) };
    let forged = fixtures::signed_envelope(
        quorate_documents::head::HEAD_TYPE,
        forged.to_bytes(),
        &fixtures::replica_keys()[..1],
    );
    let lie = format!("{{\"heads\":[{}]}}", String::from_utf8(forged).expect("JSON is UTF-8"));
    let liar = Router::new().route("/v1/heads", get(move || std::future::ready(lie.clone())));
    let stalling = Router::new().fallback(std::future::pending::<()>);
    let (liar, _) = serve(liar).await;
    let (stalling, _) = serve(stalling).await;
    let (missing, server) = serve(Router::new()).await;
    server.abort();
    let asked = [vec![liar, stalling, missing], cluster.addresses[..2].to_vec()].concat();
    let target = ScriptedTarget::accepting_all_changes(slots_state(3));
    // Without a new head, a round ends after a third of this `stale_after`.
    let mut agent = start(settings(&asked, directory.path(), Millis::from_secs(3)), &target);
    let uncertified = |event: &AgentEvent| {
        matches!(event, AgentEvent::ReplicaFault { kind: ResponseFaultKind::Uncertified, .. })
    };
    agent.wait_for(|event| uncertified(event).then_some(())).await;
    cluster.publish(&plan, &just_issued_head(8, Mode::Act, &plan));
    let receipt = cluster.next_receipt().await;
    assert_eq!(receipt.outcome, ReceiptOutcome::Applied {});
    assert!(receipt.refused_documents > 0);
    agent.stop().await;
}

#[tokio::test]
async fn the_agent_follows_the_signed_root_that_enough_replicas_serve() {
    let in_force = fixtures::next_root();
    let other = Root { not_after: in_force.not_after.plus(Millis::from_secs(1)), ..in_force.clone() };
    let mut addresses = Vec::new();
    for root in [&other, &in_force, &in_force] {
        let envelope = fixtures::signed_envelope(ROOT_TYPE, root.to_bytes(), &fixtures::owner_keys());
        let serves = Router::new().route("/v1/roots/2", get(move || std::future::ready(envelope.clone())));
        addresses.push(serve(serves).await.0);
    }
    let (missing, server) = serve(Router::new()).await;
    server.abort();
    let one_each = [addresses[0].clone(), addresses[1].clone(), missing];
    for (asked, expected) in [(addresses, Some(&in_force)), (one_each.to_vec(), None)] {
        let replicas = AgentReplicaClient::new(HttpClient::new(), &asked, committee().size())
            .expect("there are enough addresses");
        let root = replicas.fetch_next_root(&verified_root()).await;
        let digest = root.map(|root| root.committee().root());
        assert_eq!(digest, expected.map(|root| Digest::of(&root.to_bytes())));
    }
}

#[tokio::test]
async fn one_replica_is_not_enough_and_stale_heads_roll_the_plan_back() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = MockReplicaCluster::start().await;
    let target = ScriptedTarget::accepting_all_changes(slots_state(3));
    let plan = just_issued_plan();
    cluster.publish(&plan, &just_issued_head(8, Mode::Act, &plan));
    let agent = start(settings(&cluster.addresses, directory.path(), LONG_STALE_AFTER), &target);
    assert_eq!(cluster.next_receipt().await.outcome, ReceiptOutcome::Applied {});
    agent.stop().await;

    // The documents are unchanged, but only one replica is still reachable.
    let alone = [cluster.addresses[0].clone(), "http://127.0.0.1:9".to_owned()];
    let mut agent = start(settings(&alone, directory.path(), Millis::from_secs(1)), &target);
    agent
        .wait_for(|event| matches!(event, AgentEvent::Answers { answered: 1, needed: 2 }).then_some(()))
        .await;
    let taken_back = |event: &AgentEvent| {
        if let AgentEvent::TakenBack { why: RollbackReason::Stale, state, .. } = event {
            Some(*state)
        } else {
            None
        }
    };
    assert_eq!(agent.wait_for(taken_back).await, slots_state(3));
    agent.stop().await;

    // Once the cluster is back and publishes a new head, the plan is applied again.
    let agent = start(settings(&cluster.addresses, directory.path(), LONG_STALE_AFTER), &target);
    cluster.publish(&plan, &just_issued_head(9, Mode::Act, &plan));
    let mut last = cluster.next_receipt().await;
    while last.outcome != (ReceiptOutcome::Applied {}) || last.counter < 3 {
        last = cluster.next_receipt().await;
    }
    assert_eq!(target.state(), slots_state(6));
    agent.stop().await;
    let first = PlanAttempt::FIRST;
    let changes = target.changes.lock().expect("the lock is not poisoned");
    assert_eq!(
        *changes,
        [(ApplyGoal::Desired, first), (ApplyGoal::Rollback, first), (ApplyGoal::Desired, first.next())]
    );
}

#[tokio::test]
async fn an_external_change_is_reported_and_not_undone() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = MockReplicaCluster::start().await;
    let target = ScriptedTarget::accepting_all_changes(slots_state(3));
    // The target is read once per `stale_after`. That is short here, so the plan must not roll back on stale
    // heads.
    let plan = Plan { on_stale: OnStale::Hold, ..just_issued_plan() };
    let mut heads = (8..).map(|number| just_issued_head(number, Mode::Act, &plan));
    cluster.publish(&plan, &heads.next().expect("the iterator is infinite"));
    let agent = start(settings(&cluster.addresses, directory.path(), Millis::from_secs(1)), &target);
    let mut receipt = async |counter| loop {
        tokio::select! {
            receipt = cluster.receipt_with_counter(counter) => break receipt,
            () = tokio::time::sleep(Duration::from_millis(200)) => {}
        }
        cluster.publish_head(&heads.next().expect("the iterator is infinite"));
    };
    assert_eq!(receipt(1).await.outcome, ReceiptOutcome::Applied {});
    *target.state.lock().expect("the lock is not poisoned") = slots_state(9);
    let receipt = receipt(2).await;
    assert_eq!(receipt.outcome, ReceiptOutcome::Reverted {});
    assert_eq!((receipt.before, receipt.after), (slots_state(6), slots_state(9)));
    agent.stop().await;
    assert_eq!(target.state(), slots_state(9));
}

#[tokio::test]
async fn a_write_that_shows_late_is_reported_as_applied() {
    /// Returns the previous state once after a write.
    struct Lagging(ScriptedTarget, Mutex<Option<DesiredState>>);
    impl Actuator for Lagging {
        async fn read(&self, plan: &Plan) -> Result<DesiredState, ActuatorError> {
            let current = self.0.read(plan).await?;
            let stale = self.1.lock().expect("the lock is not poisoned").take();
            Ok(stale.unwrap_or(current))
        }

        async fn set(
            &self,
            plan: &Certified<Plan>,
            aim: ApplyGoal,
            attempt: PlanAttempt,
        ) -> Result<(), ActuatorError> {
            *self.1.lock().expect("the lock is not poisoned") = Some(slots_state(3));
            self.0.set(plan, aim, attempt).await
        }
    }

    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = MockReplicaCluster::start().await;
    let target = ScriptedTarget::new(slots_state(3), |wanted, _| Some(wanted));
    let plan = just_issued_plan();
    cluster.publish(&plan, &just_issued_head(8, Mode::Act, &plan));
    let settings = settings(&cluster.addresses, directory.path(), LONG_STALE_AFTER);
    let agent = start_with_actuator(settings, |_| Lagging(target.clone(), Mutex::new(None)));
    let receipt = cluster.next_receipt().await;
    assert_eq!((receipt.outcome, receipt.after), (ReceiptOutcome::Applied {}, plan.desired));
    assert_eq!(target.changes.lock().expect("the lock is not poisoned").len(), 1);
    agent.stop().await;
}

#[tokio::test]
async fn a_failed_change_reports_the_state_found_and_leaves_it_alone() {
    let stubborn = ScriptedTarget::new(slots_state(3), |_, _| None);
    let broken = ScriptedTarget::new(slots_state(3), |_, _| Some(slots_state(5)));
    for (target, after) in [(stubborn, slots_state(3)), (broken, slots_state(5))] {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut cluster = MockReplicaCluster::start().await;
        let plan = just_issued_plan();
        cluster.publish(&plan, &just_issued_head(8, Mode::Act, &plan));
        let agent = start(settings(&cluster.addresses, directory.path(), LONG_STALE_AFTER), &target);
        let receipt = cluster.next_receipt().await;
        assert_eq!(receipt.outcome, ReceiptOutcome::Refused { why: Refusal::TargetFailed });
        assert_eq!((receipt.before, receipt.after), (after, after));
        assert_eq!(target.changes.lock().expect("the lock is not poisoned").len(), 1);
        agent.stop().await;
    }
}

#[tokio::test]
async fn an_agent_killed_while_applying_recovers_by_reading_the_target() {
    let cases = [
        (slots_state(6), ReceiptOutcome::Applied {}, slots_state(6)),
        (slots_state(3), ReceiptOutcome::Applied {}, slots_state(6)),
        (slots_state(4), ReceiptOutcome::Refused { why: Refusal::Precondition }, slots_state(4)),
    ];
    for (found, outcome, after) in cases {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut cluster = MockReplicaCluster::start().await;
        let plan = just_issued_plan();
        {
            let state_directory = directory.path().join("state");
            let (file, mut state) =
                StateFile::open(&state_directory, &verified_root(), &target()).expect("it is new");
            state.start_applying(certified_plan(&plan), slots_state(3), ApplyGoal::Desired);
            file.save(&state).expect("the directory is writable");
        }
        let target = ScriptedTarget::accepting_all_changes(found);
        let agent = start(settings(&cluster.addresses, directory.path(), LONG_STALE_AFTER), &target);
        cluster.publish(&plan, &just_issued_head(8, Mode::Act, &plan));
        let receipt = cluster.next_receipt().await;
        assert_eq!((receipt.outcome, receipt.after), (outcome, after), "found {found:?}");
        let before = if after == plan.desired { slots_state(3) } else { found };
        assert_eq!((receipt.before, receipt.counter), (before, 1));
        agent.stop().await;
    }
}

#[tokio::test]
async fn two_plans_with_the_same_number_stop_the_agent_until_an_operator_clears_it() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = MockReplicaCluster::start().await;
    let target = ScriptedTarget::accepting_all_changes(slots_state(3));
    let plan = just_issued_plan();
    cluster.publish(&plan, &just_issued_head(8, Mode::Act, &plan));
    let agent = start(settings(&cluster.addresses, directory.path(), LONG_STALE_AFTER), &target);
    assert_eq!(cluster.next_receipt().await.outcome, ReceiptOutcome::Applied {});
    let other = Plan { desired: slots_state(7), ..plan.clone() };
    let contradicting = just_issued_head(9, Mode::Act, &other);
    cluster.publish(&other, &contradicting);
    let proof = Equivocation {
        kept: certified_plan(&plan).envelope().clone(),
        other: certified_head(&contradicting).envelope().clone(),
    };
    expect_stop_on_contradiction(agent, &proof).await;
    let receipt = cluster.receipt_with_counter(2).await;
    assert_eq!(receipt.outcome, ReceiptOutcome::Refused { why: Refusal::Contradiction });
    assert_eq!(
        (receipt.before, receipt.after),
        (slots_state(6), slots_state(6)),
        "the target is left as it is"
    );
    for (number, envelope) in [(1, &proof.kept), (2, &proof.other)] {
        let name = format!("contradiction-{}-{number}.json", proof.digest());
        let kept = std::fs::read(directory.path().join("state").join(name)).expect("the file was saved");
        assert_eq!(kept, envelope.to_json());
    }

    // A restart does not help: the agent ignores plans with the same number and with later numbers.
    let later =
        Plan { seq: CycleNumber::new(38), preconditions: Preconditions { state: slots_state(6) }, ..other };
    cluster.publish(&later, &just_issued_head(10, Mode::Act, &later));
    expect_stop_on_contradiction(
        start(settings(&cluster.addresses, directory.path(), LONG_STALE_AFTER), &target),
        &proof,
    )
    .await;
    assert_eq!(target.state(), slots_state(6));

    // After an operator clears the contradiction, the agent continues with later plans.
    {
        let opened = StateFile::open(&directory.path().join("state"), &verified_root(), &self::target());
        let (file, mut state) = opened.expect("the agent has ended");
        assert!(state.clear_equivocation(proof.digest()));
        file.save(&state).expect("the directory is writable");
    }
    let agent = start(settings(&cluster.addresses, directory.path(), LONG_STALE_AFTER), &target);
    let receipt = cluster.receipt_with_counter(3).await;
    assert_eq!((receipt.seq, receipt.outcome), (CycleNumber::new(38), ReceiptOutcome::Applied {}));
    assert_eq!(target.state(), slots_state(7));
    agent.stop().await;
    cluster.kill();
}

#[tokio::test]
async fn two_heads_with_the_same_number_from_different_replicas_stop_the_agent() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (one, other) = (MockReplicaCluster::start().await, MockReplicaCluster::start().await);
    let plan = just_issued_plan();
    let (acting, holding) = (just_issued_head(8, Mode::Act, &plan), just_issued_head(8, Mode::Hold, &plan));
    one.publish(&plan, &acting);
    other.publish(&plan, &holding);
    // Both replicas must respond, and each serves a different head.
    let addresses = [one.addresses[0].clone(), other.addresses[0].clone()];
    let target = ScriptedTarget::accepting_all_changes(slots_state(3));
    let agent = start(settings(&addresses, directory.path(), LONG_STALE_AFTER), &target);
    let AgentUnderTest { mut events, stop: _stop, task } = agent;
    while !matches!(events.recv().await, Some(AgentEvent::Equivocation { .. })) {}
    let ended = task.await.expect("it does not panic");
    assert!(matches!(ended, Err(AgentError::Equivocation { .. })), "{ended:?}");
    assert_eq!(target.state(), slots_state(3), "no plan was applied");
    let opened = StateFile::open(&directory.path().join("state"), &verified_root(), &self::target());
    let (_file, state) = opened.expect("the agent has ended");
    let kept = state.equivocation().expect("it is durable");
    let mut bodies = [&kept.kept, &kept.other].map(|envelope| envelope.unverified_body().to_vec());
    let mut expected = [acting.to_bytes(), holding.to_bytes()];
    bodies.sort_unstable();
    expected.sort_unstable();
    assert_eq!(bodies, expected);
}

#[tokio::test]
async fn a_day_of_clock_skew_is_reported_and_blocks_new_plans_until_it_is_fixed() {
    const DAY: Millis = Millis::from_secs(86_400);
    // Only the skew matters, so shift the quorum's clock instead of the machine's.
    let shifts: [fn(UnixMillis) -> UnixMillis; 2] = [|now| now.plus(DAY), |now| now.minus(DAY)];
    for shift in shifts {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut cluster = MockReplicaCluster::start().await;
        let target = ScriptedTarget::accepting_all_changes(slots_state(3));
        let plan = just_issued_plan();
        cluster.publish(&plan, &just_issued_head(8, Mode::Act, &plan));
        let mut agent = start(settings(&cluster.addresses, directory.path(), LONG_STALE_AFTER), &target);
        assert_eq!(cluster.next_receipt().await.outcome, ReceiptOutcome::Applied {});

        let now = shift(wall_clock());
        let next = Plan {
            seq: CycleNumber::new(38),
            issued_at: now,
            not_before: now,
            expires_at: now.plus(Millis::from_secs(900)),
            preconditions: Preconditions { state: slots_state(6) },
            desired: slots_state(7),
            ..plan
        };
        cluster.publish(&next, &Head { time: now, ..just_issued_head(9, Mode::Act, &next) });
        let clock_fault = |event: &AgentEvent| {
            matches!(event, AgentEvent::Idle { why } if why.starts_with("this machine's clock is "))
                .then_some(())
        };
        agent.wait_for(clock_fault).await;
        assert_eq!(
            target.state(),
            slots_state(6),
            "the applied plan stays in effect, and no new plan is applied"
        );

        let now = wall_clock();
        let last = Plan { seq: CycleNumber::new(39), issued_at: now, not_before: now, ..next };
        let last = Plan { expires_at: now.plus(Millis::from_secs(900)), ..last };
        cluster.publish(&last, &just_issued_head(10, Mode::Act, &last));
        let receipt = cluster.receipt_with_counter(2).await;
        assert_eq!((receipt.seq, receipt.outcome), (CycleNumber::new(39), ReceiptOutcome::Applied {}));
        assert_eq!(target.state(), slots_state(7));
        agent.stop().await;
    }
}

#[tokio::test]
async fn a_plan_with_on_stale_hold_stays_in_effect_during_and_after_stale_heads() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = MockReplicaCluster::start().await;
    let target = ScriptedTarget::accepting_all_changes(slots_state(3));
    let plan = Plan { on_stale: OnStale::Hold, ..just_issued_plan() };
    cluster.publish(&plan, &just_issued_head(8, Mode::Act, &plan));
    let mut agent = start(settings(&cluster.addresses, directory.path(), Millis::from_secs(1)), &target);
    let idle = |is: IdleReason| {
        move |event: &AgentEvent| {
            matches!(event, AgentEvent::Idle { why } if *why == is.to_string()).then_some(())
        }
    };
    agent.wait_for(idle(IdleReason::Stale)).await;
    assert_eq!(target.state(), slots_state(6));
    cluster.publish(&plan, &just_issued_head(9, Mode::Act, &plan));
    agent.wait_for(idle(IdleReason::UpToDate)).await;
    assert_eq!(target.state(), slots_state(6));
    assert_eq!(cluster.next_receipt().await.outcome, ReceiptOutcome::Applied {});
    agent.stop().await;
}

#[tokio::test]
async fn a_partitioned_agent_does_not_change_a_stopped_target() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = MockReplicaCluster::start().await;
    let target = ScriptedTarget::accepting_all_changes(slots_state(3));
    let plan = just_issued_plan();
    cluster.publish(&plan, &just_issued_head(8, Mode::Act, &plan));
    let agent = start(settings(&cluster.addresses, directory.path(), LONG_STALE_AFTER), &target);
    assert_eq!(cluster.next_receipt().await.outcome, ReceiptOutcome::Applied {});
    agent.stop().await;

    // The agent receives the stop, and then loses contact with the cluster.
    cluster.kill();
    {
        let opened = StateFile::open(&directory.path().join("state"), &verified_root(), &self::target());
        let (file, mut state) = opened.expect("the agent has ended");
        assert!(state.store_head_if_newer(&certified_head(&just_issued_head(9, Mode::Hold, &plan))));
        file.save(&state).expect("the directory is writable");
    }
    let mut agent = start(settings(&cluster.addresses, directory.path(), Millis::from_secs(1)), &target);
    let on_hold = |event: &AgentEvent| {
        let is_held =
            matches!(event, AgentEvent::Idle { why } if *why == IdleReason::StaleOnHold.to_string());
        (is_held || matches!(event, AgentEvent::TakenBack { .. })).then_some(is_held)
    };
    assert!(agent.wait_for(on_hold).await);
    assert_eq!(target.state(), slots_state(6));
    agent.stop().await;
}

#[tokio::test]
async fn unsent_receipts_signed_with_an_old_key_are_sent_with_the_agents_new_key() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = MockReplicaCluster::start().await;
    let (target, plan) = (ScriptedTarget::accepting_all_changes(slots_state(3)), just_issued_plan());
    let older = Plan { seq: CycleNumber::new(36), ..plan.clone() };
    {
        let state_directory = directory.path().join("state");
        let (file, mut state) =
            StateFile::open(&state_directory, &verified_root(), &self::target()).expect("it is new");
        let account = ReceiptDetails {
            outcome: ReceiptOutcome::Noop {},
            before: slots_state(3),
            after: slots_state(3),
            at: wall_clock(),
        };
        let progress = PlanProgress::Done { outcome: ReceiptOutcome::Noop {} };
        let unbound = SecretKey::from_seed(&[77; 32]);
        state.record_outcome(certified_plan(&older), progress, account, &unbound);
        file.save(&state).expect("the directory is writable");
    }
    cluster.publish(&plan, &just_issued_head(8, Mode::Act, &plan));
    let mut agent = start(settings(&cluster.addresses, directory.path(), LONG_STALE_AFTER), &target);
    let (waited, newer) = (cluster.receipt_with_counter(1).await, cluster.receipt_with_counter(2).await);
    assert_eq!((waited.seq, waited.outcome), (CycleNumber::new(36), ReceiptOutcome::Noop {}));
    assert_eq!((newer.seq, newer.outcome), (CycleNumber::new(37), ReceiptOutcome::Applied {}));
    agent.wait_for(|event| matches!(event, AgentEvent::ReceiptSent { .. }).then_some(())).await;
    agent.stop().await;
}

#[tokio::test]
async fn a_partitioned_agent_never_undoes_another_agents_later_change() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = MockReplicaCluster::start().await;
    let target = ScriptedTarget::accepting_all_changes(slots_state(3));
    let plan = just_issued_plan();
    cluster.publish(&plan, &just_issued_head(8, Mode::Act, &plan));
    let agent = start(settings(&cluster.addresses, directory.path(), LONG_STALE_AFTER), &target);
    assert_eq!(cluster.next_receipt().await.outcome, ReceiptOutcome::Applied {});
    agent.stop().await;

    // Meanwhile another agent, which can reach the quorum, has applied a newer plan.
    *target.state.lock().expect("the lock is not poisoned") = slots_state(9);
    cluster.publish_head(&Head {
        time: wall_clock().minus(LONG_STALE_AFTER),
        ..just_issued_head(9, Mode::Act, &plan)
    });
    let agent = start(settings(&cluster.addresses, directory.path(), Millis::from_secs(1)), &target);
    let receipt = cluster.receipt_with_counter(2).await;
    assert_eq!(receipt.outcome, ReceiptOutcome::Refused { why: Refusal::Precondition });
    assert_eq!((receipt.after, target.state()), (slots_state(9), slots_state(9)));
    agent.stop().await;
}

#[tokio::test]
async fn a_receipt_that_the_replicas_queue_and_then_lose_is_sent_until_it_is_committed() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = MockReplicaCluster::start_losing_commands(4).await;
    let target = ScriptedTarget::accepting_all_changes(slots_state(3));
    let plan = just_issued_plan();
    cluster.publish(&plan, &just_issued_head(8, Mode::Act, &plan));
    let mut agent = start(settings(&cluster.addresses, directory.path(), LONG_STALE_AFTER), &target);
    agent.wait_for(|event| matches!(event, AgentEvent::ReceiptSent { .. }).then_some(())).await;
    assert!(!cluster.receipts.is_empty(), "the agent dropped a receipt that was not committed");
    assert_eq!(cluster.next_receipt().await.outcome, ReceiptOutcome::Applied {});
    agent.stop().await;
}
