//! Tests the agent against real HTTP servers that serve the fixture cluster's documents.

mod cluster;
mod fleet;

use std::{
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{Router, routing::get};
use tokio::{
    net::TcpListener,
    sync::{Notify, mpsc, oneshot, watch},
    task::JoinHandle,
};

use self::cluster::{
    Cluster, Running, Target, head_of_today, plan_of_today, serve, settings, slots, start, start_with,
    stops_over,
};
use super::{Agent, AgentError, AgentSettings};
use crate::{
    StateFile,
    actuator::{Actuator, ActuatorError},
    event::{Event, TakenBack},
    fault::FaultKind,
    pull::Replicas,
};
use quorate_documents::{
    certified::Certified,
    fixtures::{
        self, agent_key, certified_head, certified_plan, committee, head_of, plan, target, verified_root,
    },
    head::{Head, Mode},
    plan::{DesiredState, Limits, OnStale, Plan, Preconditions},
    receipt::{Outcome, Receipt, Refusal, VerifiedReceipt},
    root::{ROOT_TYPE, Root, VerifiedRoot},
};
use quorate_execute::{
    agent::{Account, Aim, Attempt, Equivocation, Idle, Progress, Trust},
    feed::Feed,
};
use quorate_knowledge::log::command::ControlCommand;
use quorate_replica::api::{Submission, router, testing::api_over};
use quorate_runtime::{clock::wall_clock, http::client::HttpClient};
use quorate_types::{CycleNumber, Digest, Epoch, Millis, SecretKey, Shard, ShortName, UnixMillis};

const CALM: Millis = Millis::from_secs(300);

#[tokio::test]
async fn a_plan_is_verified_applied_read_back_and_accounted_for() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::start().await;
    let target = Target::obedient(slots(3));
    let mut agent = start(settings(&cluster.addresses, folder.path(), CALM), &target);
    let plan = plan_of_today();
    let head = head_of_today(8, Mode::Act, &plan);
    cluster.publish(&plan, &head);
    let receipt = cluster.receipt().await;
    assert_eq!(receipt.outcome, Outcome::Applied {});
    assert_eq!((receipt.before, receipt.after, receipt.counter), (slots(3), slots(6), 1));
    assert_eq!(target.state(), slots(6));
    agent.wait_for(|event| matches!(event, Event::Verified { .. }).then_some(())).await;
    agent.wait_for(|event| matches!(event, Event::Applied { .. }).then_some(())).await;
    agent.wait_for(|event| matches!(event, Event::ReadBack { .. }).then_some(())).await;
    agent.wait_for(|event| matches!(event, Event::ReceiptSent { replicas: 2 }).then_some(())).await;
    agent.stop().await;
    let kept = |name| std::fs::read(folder.path().join("envelopes").join(name)).expect("the file was saved");
    assert_eq!(kept("root.json"), verified_root().envelope().to_json());
    assert_eq!(kept("head.json"), certified_head(&head).envelope().to_json());
    assert_eq!(kept("plan.json"), certified_plan(&plan).envelope().to_json());
    let receipt_kept =
        VerifiedReceipt::verify(&kept("receipt.json"), &agent_key().public(), committee().cluster());
    assert_eq!(receipt_kept.map(|kept| kept.receipt().clone()), Ok(receipt));
}

/// A target that records how many events had been emitted each time it is set.
struct Watching {
    target: Target,
    events: mpsc::WeakSender<Event>,
    told: Arc<Mutex<Vec<usize>>>,
}

impl Actuator for Watching {
    async fn read(&self, plan: &Plan) -> Result<DesiredState, ActuatorError> {
        self.target.read(plan).await
    }

    async fn set(&self, plan: &Certified<Plan>, aim: Aim, attempt: Attempt) -> Result<(), ActuatorError> {
        let events = self.events.upgrade().expect("the agent runs");
        let told = events.max_capacity() - events.capacity();
        self.told.lock().expect("the lock is not poisoned").push(told);
        self.target.set(plan, aim, attempt).await
    }
}

/// Emitting an event can block for a long time. Doing that first could apply a plan whose validation is out
/// of date.
#[tokio::test]
async fn a_plan_is_told_of_only_after_the_target_was_set() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::start().await;
    let (target, told) = (Target::obedient(slots(3)), Arc::new(Mutex::new(Vec::new())));
    let plan = plan_of_today();
    cluster.publish(&plan, &head_of_today(8, Mode::Act, &plan));
    let mut agent = start_with(settings(&cluster.addresses, folder.path(), CALM), |events| Watching {
        target: target.clone(),
        events: events.downgrade(),
        told: Arc::clone(&told),
    });
    // No events are consumed until the target has been set.
    assert_eq!(cluster.receipt().await.outcome, Outcome::Applied {});
    let [told] = told.lock().expect("the lock is not poisoned")[..] else {
        panic!("the target must be set exactly once")
    };
    let mut before = Vec::new();
    for _ in 0..told {
        before.push(agent.wait_for(|event| Some(event.clone())).await);
    }
    let of_the_plan = |event: &Event| matches!(event, Event::Verified { .. } | Event::Applied { .. });
    assert!(!before.iter().any(of_the_plan), "{before:?}");
    agent.wait_for(|event| matches!(event, Event::Verified { .. }).then_some(())).await;
    agent.wait_for(|event| matches!(event, Event::Applied { .. }).then_some(())).await;
    agent.stop().await;
}

/// A target that is slow to read, and signals when a read starts.
struct Slow {
    target: Target,
    began: Arc<Notify>,
    takes: Duration,
}

impl Actuator for Slow {
    async fn read(&self, plan: &Plan) -> Result<DesiredState, ActuatorError> {
        self.began.notify_one();
        tokio::time::sleep(self.takes).await;
        self.target.read(plan).await
    }

    async fn set(&self, plan: &Certified<Plan>, aim: Aim, attempt: Attempt) -> Result<(), ActuatorError> {
        self.target.set(plan, aim, attempt).await
    }
}

#[tokio::test]
async fn a_stop_that_comes_while_the_target_is_read_is_heeded() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let cluster = Cluster::start().await;
    let (target, began) = (Target::obedient(slots(3)), Arc::new(Notify::new()));
    let plan = plan_of_today();
    cluster.publish(&plan, &head_of_today(8, Mode::Act, &plan));
    let takes = Duration::from_millis(1_500);
    let mut agent = start_with(settings(&cluster.addresses, folder.path(), CALM), |_| Slow {
        target: target.clone(),
        began: Arc::clone(&began),
        takes,
    });
    began.notified().await;
    cluster.publish_head(&head_of_today(9, Mode::Hold, &plan));
    let idle =
        |event: &Event| matches!(event, Event::Idle { why } if *why == Idle::Hold.to_string()).then_some(());
    agent.wait_for(idle).await;
    assert!(target.changes.lock().expect("the lock is not poisoned").is_empty());
    agent.stop().await;
}

/// A notification has no state to read, so the outcome depends only on whether the actuator accepted it.
#[tokio::test]
async fn people_are_told_without_a_target_to_read() {
    let policy = ShortName::new("scheduler-silent").expect("the value is valid");
    let told = DesiredState::Told { policy, since: UnixMillis::new(7) };
    let notice = Plan {
        limits: Limits::Notice {},
        preconditions: Preconditions { state: DesiredState::Untold {} },
        desired: told,
        rollback: DesiredState::Untold {},
        ..plan_of_today()
    };
    // If the agent did read the target, this state would make it refuse the plan.
    let takes = Target::new(slots(3), |_, _| Some(slots(3)));
    let refuses = Target::new(slots(3), |_, _| None);
    let refused = Outcome::Refused { why: Refusal::TargetFailed };
    for (target, outcome, after) in
        [(takes, Outcome::Applied {}, told), (refuses, refused, DesiredState::Untold {})]
    {
        let mut cluster = Cluster::start().await;
        cluster.publish(&notice, &head_of_today(8, Mode::Act, &notice));
        let folder = tempfile::tempdir().expect("a temporary directory");
        let agent = start(settings(&cluster.addresses, folder.path(), CALM), &target);
        let receipt = cluster.receipt().await;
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
async fn a_target_that_was_changed_in_part_is_told_as_that() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::start().await;
    let mut target = Target::new(slots(3), |_, _| None);
    target.error = || ActuatorError::Halfway {
        done: 1,
        of: 2,
        source: Box::new(ActuatorError::Pool("it refuses".to_owned())),
    };
    let plan = plan_of_today();
    cluster.publish(&plan, &head_of_today(8, Mode::Act, &plan));
    let mut agent = start(settings(&cluster.addresses, folder.path(), CALM), &target);
    let receipt = cluster.receipt().await;
    assert_eq!(receipt.outcome, Outcome::Partial {});
    assert_eq!((receipt.before, receipt.after), (slots(3), slots(3)));
    let failed = |event: &Event| {
        let Event::TargetFailed { error, .. } = event else { return None };
        Some(error.clone())
    };
    let error = agent.wait_for(failed).await;
    assert!(
        error.starts_with("retried 1 of 2 failed tasks before this error: worker pool error: it refuses"),
        "{error}"
    );
    agent.wait_for(|event| matches!(event, Event::DoneInPart { .. }).then_some(())).await;
    agent.stop().await;
}

#[tokio::test]
async fn receipts_that_no_replica_takes_are_given_up_one_by_one_and_counted() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::start().await;
    let (target, plan) = (Target::obedient(slots(3)), plan_of_today());
    let older = Plan { seq: CycleNumber::new(36), ..plan.clone() };
    {
        let (file, mut state) =
            StateFile::open(&folder.path().join("state"), &verified_root(), &self::target())
                .expect("it is new");
        for _ in 0..64 {
            let account =
                Account { outcome: Outcome::Noop {}, before: slots(3), after: slots(3), at: wall_clock() };
            let progress = Progress::Done { outcome: Outcome::Noop {} };
            state.conclude(certified_plan(&older), progress, account, &agent_key());
        }
        file.save(&state).expect("the directory is writable");
    }
    cluster.publish(&plan, &head_of_today(8, Mode::Act, &plan));
    let mut agent = start(settings(&cluster.addresses, folder.path(), CALM), &target);
    let lost = |event: &Event| {
        let Event::ReceiptLost { lost } = event else { return None };
        Some(*lost)
    };
    assert_eq!(agent.wait_for(lost).await, 1);
    let receipt = cluster.newest_receipt(65).await;
    assert_eq!((receipt.outcome, receipt.lost_receipts), (Outcome::Applied {}, 1));
    agent.stop().await;
}

#[tokio::test]
async fn a_lying_a_stalling_and_a_missing_replica_change_nothing() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::start().await;
    let plan = plan_of_today();
    let forged = Head { number: quorate_types::HeadNumber::new(99), ..head_of_today(99, Mode::Hold, &plan) };
    let forged =
        fixtures::seal(quorate_documents::head::HEAD_TYPE, forged.to_bytes(), &fixtures::replica_keys()[..1]);
    let lie = format!("{{\"heads\":[{}]}}", String::from_utf8(forged).expect("JSON is UTF-8"));
    let liar = Router::new().route("/v1/heads", get(move || std::future::ready(lie.clone())));
    let stalling = Router::new().fallback(std::future::pending::<()>);
    let (liar, _) = serve(liar).await;
    let (stalling, _) = serve(stalling).await;
    let (missing, server) = serve(Router::new()).await;
    server.abort();
    let asked = [vec![liar, stalling, missing], cluster.addresses[..2].to_vec()].concat();
    let target = Target::obedient(slots(3));
    // Without a new head, a round ends after a third of this `stale_after`.
    let mut agent = start(settings(&asked, folder.path(), Millis::from_secs(3)), &target);
    let uncertified =
        |event: &Event| matches!(event, Event::ReplicaFault { kind: FaultKind::Uncertified, .. });
    agent.wait_for(|event| uncertified(event).then_some(())).await;
    cluster.publish(&plan, &head_of_today(8, Mode::Act, &plan));
    let receipt = cluster.receipt().await;
    assert_eq!(receipt.outcome, Outcome::Applied {});
    assert!(receipt.refused_documents > 0);
    agent.stop().await;
}

#[tokio::test]
async fn of_two_roots_that_owners_signed_the_one_that_enough_replicas_serve_is_followed() {
    let in_force = fixtures::next_root();
    let other = Root { not_after: in_force.not_after.plus(Millis::from_secs(1)), ..in_force.clone() };
    let mut addresses = Vec::new();
    for root in [&other, &in_force, &in_force] {
        let envelope = fixtures::seal(ROOT_TYPE, root.to_bytes(), &fixtures::owner_keys());
        let serves = Router::new().route("/v1/roots/2", get(move || std::future::ready(envelope.clone())));
        addresses.push(serve(serves).await.0);
    }
    let (missing, server) = serve(Router::new()).await;
    server.abort();
    let verified = |envelope: &[u8]| {
        let root = VerifiedRoot::following(verified_root().before(), envelope).ok()?;
        Some(root.committee().root())
    };
    let one_each = [addresses[0].clone(), addresses[1].clone(), missing];
    for (asked, expected) in [(addresses, Some(&in_force)), (one_each.to_vec(), None)] {
        let replicas =
            Replicas::new(HttpClient::new(), &asked, committee().size()).expect("there are enough addresses");
        let root = replicas.root(Epoch::new(2), verified).await;
        let digest = root.as_deref().and_then(verified);
        assert_eq!(digest, expected.map(|root| Digest::of(&root.to_bytes())));
    }
}

#[tokio::test]
async fn one_replica_alone_moves_nothing_and_stale_heads_take_the_plan_back() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::start().await;
    let target = Target::obedient(slots(3));
    let plan = plan_of_today();
    cluster.publish(&plan, &head_of_today(8, Mode::Act, &plan));
    let agent = start(settings(&cluster.addresses, folder.path(), CALM), &target);
    assert_eq!(cluster.receipt().await.outcome, Outcome::Applied {});
    agent.stop().await;

    // The documents are unchanged, but only one replica is still reachable.
    let alone = [cluster.addresses[0].clone(), "http://127.0.0.1:9".to_owned()];
    let mut agent = start(settings(&alone, folder.path(), Millis::from_secs(1)), &target);
    agent.wait_for(|event| matches!(event, Event::Answers { answered: 1, needed: 2 }).then_some(())).await;
    let taken_back = |event: &Event| {
        if let Event::TakenBack { why: TakenBack::Stale, state, .. } = event { Some(*state) } else { None }
    };
    assert_eq!(agent.wait_for(taken_back).await, slots(3));
    agent.stop().await;

    // Once the cluster is back and publishes a new head, the plan is applied again.
    let agent = start(settings(&cluster.addresses, folder.path(), CALM), &target);
    cluster.publish(&plan, &head_of_today(9, Mode::Act, &plan));
    let mut last = cluster.receipt().await;
    while last.outcome != (Outcome::Applied {}) || last.counter < 3 {
        last = cluster.receipt().await;
    }
    assert_eq!(target.state(), slots(6));
    agent.stop().await;
    let first = Attempt::FIRST;
    let changes = target.changes.lock().expect("the lock is not poisoned");
    assert_eq!(*changes, [(Aim::Desired, first), (Aim::Rollback, first), (Aim::Desired, first.next())]);
}

#[tokio::test]
async fn a_target_that_somebody_else_moves_is_left_there_and_told() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::start().await;
    let target = Target::obedient(slots(3));
    // The target is read once per `stale_after`. That is short here, so the plan must not roll back on stale
    // heads.
    let plan = Plan { on_stale: OnStale::Hold, ..plan_of_today() };
    let mut heads = (8..).map(|number| head_of_today(number, Mode::Act, &plan));
    cluster.publish(&plan, &heads.next().expect("the iterator is infinite"));
    let agent = start(settings(&cluster.addresses, folder.path(), Millis::from_secs(1)), &target);
    let mut receipt = async |counter| loop {
        tokio::select! {
            receipt = cluster.newest_receipt(counter) => break receipt,
            () = tokio::time::sleep(Duration::from_millis(200)) => {}
        }
        cluster.publish_head(&heads.next().expect("the iterator is infinite"));
    };
    assert_eq!(receipt(1).await.outcome, Outcome::Applied {});
    *target.state.lock().expect("the lock is not poisoned") = slots(9);
    let receipt = receipt(2).await;
    assert_eq!(receipt.outcome, Outcome::Reverted {});
    assert_eq!((receipt.before, receipt.after), (slots(6), slots(9)));
    agent.stop().await;
    assert_eq!(target.state(), slots(9));
}

#[tokio::test]
async fn a_target_that_lands_elsewhere_is_put_back_by_the_certified_rollback() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::start().await;
    let target = Target::new(slots(3), |wanted, aim| match aim {
        Aim::Desired => Some(slots(5)),
        Aim::Rollback | Aim::Revert => Some(wanted),
    });
    let plan = plan_of_today();
    cluster.publish(&plan, &head_of_today(8, Mode::Act, &plan));
    let agent = start(settings(&cluster.addresses, folder.path(), CALM), &target);
    let receipt = cluster.receipt().await;
    assert_eq!(receipt.outcome, Outcome::Reverted {});
    assert_eq!((receipt.before, receipt.after), (slots(3), slots(3)));
    agent.stop().await;
}

#[tokio::test]
async fn a_target_that_refuses_and_one_that_cannot_be_put_back_are_told_as_they_are() {
    let stubborn = Target::new(slots(3), |_, _| None);
    let broken = Target::new(slots(3), |_, _| Some(slots(5)));
    for (target, after) in [(stubborn, slots(3)), (broken, slots(5))] {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let mut cluster = Cluster::start().await;
        let plan = plan_of_today();
        cluster.publish(&plan, &head_of_today(8, Mode::Act, &plan));
        let agent = start(settings(&cluster.addresses, folder.path(), CALM), &target);
        let receipt = cluster.receipt().await;
        assert_eq!(receipt.outcome, Outcome::Refused { why: Refusal::TargetFailed });
        assert_eq!((receipt.before, receipt.after), (after.min(slots(3)), after));
        agent.stop().await;
    }
}

#[tokio::test]
async fn an_agent_that_was_killed_while_applying_settles_by_reading_the_target() {
    let cases = [
        (slots(6), Outcome::Applied {}, slots(6)),
        (slots(3), Outcome::Applied {}, slots(6)),
        (slots(4), Outcome::Refused { why: Refusal::Precondition }, slots(4)),
    ];
    for (found, outcome, after) in cases {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let mut cluster = Cluster::start().await;
        let plan = plan_of_today();
        {
            let state_folder = folder.path().join("state");
            let (file, mut state) =
                StateFile::open(&state_folder, &verified_root(), &target()).expect("it is new");
            state.begin(certified_plan(&plan), slots(3), Aim::Desired);
            file.save(&state).expect("the directory is writable");
        }
        let target = Target::obedient(found);
        let agent = start(settings(&cluster.addresses, folder.path(), CALM), &target);
        cluster.publish(&plan, &head_of_today(8, Mode::Act, &plan));
        let receipt = cluster.receipt().await;
        assert_eq!((receipt.outcome, receipt.after), (outcome, after), "found {found:?}");
        assert_eq!((receipt.before, receipt.counter), (slots(3), 1));
        agent.stop().await;
    }
}

#[tokio::test]
async fn two_plans_under_one_number_stop_the_agent_until_a_person_clears_it() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::start().await;
    let target = Target::obedient(slots(3));
    let plan = plan_of_today();
    cluster.publish(&plan, &head_of_today(8, Mode::Act, &plan));
    let agent = start(settings(&cluster.addresses, folder.path(), CALM), &target);
    assert_eq!(cluster.receipt().await.outcome, Outcome::Applied {});
    let other = Plan { desired: slots(7), ..plan.clone() };
    let contradicting = head_of_today(9, Mode::Act, &other);
    cluster.publish(&other, &contradicting);
    let proof = Equivocation {
        kept: certified_plan(&plan).envelope().clone(),
        other: certified_head(&contradicting).envelope().clone(),
    };
    stops_over(agent, &proof).await;
    let receipt = cluster.newest_receipt(2).await;
    assert_eq!(receipt.outcome, Outcome::Refused { why: Refusal::Contradiction });
    assert_eq!((receipt.before, receipt.after), (slots(6), slots(6)), "the target is left as it is");
    for (number, envelope) in [(1, &proof.kept), (2, &proof.other)] {
        let name = format!("contradiction-{}-{number}.json", proof.digest());
        let kept = std::fs::read(folder.path().join("state").join(name)).expect("the file was saved");
        assert_eq!(kept, envelope.to_json());
    }

    // A restart does not help: the agent ignores plans with the same number and with later numbers.
    let later = Plan { seq: CycleNumber::new(38), preconditions: Preconditions { state: slots(6) }, ..other };
    cluster.publish(&later, &head_of_today(10, Mode::Act, &later));
    stops_over(start(settings(&cluster.addresses, folder.path(), CALM), &target), &proof).await;
    assert_eq!(target.state(), slots(6));

    // After an operator clears the contradiction, the agent continues with later plans.
    {
        let opened = StateFile::open(&folder.path().join("state"), &verified_root(), &self::target());
        let (file, mut state) = opened.expect("the agent has ended");
        assert!(state.clear(proof.digest()));
        file.save(&state).expect("the directory is writable");
    }
    let agent = start(settings(&cluster.addresses, folder.path(), CALM), &target);
    let receipt = cluster.newest_receipt(3).await;
    assert_eq!((receipt.seq, receipt.outcome), (CycleNumber::new(38), Outcome::Applied {}));
    assert_eq!(target.state(), slots(7));
    agent.stop().await;
    cluster.kill();
}

#[tokio::test]
async fn two_heads_under_one_number_stop_the_agent_whoever_serves_them() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let (one, other) = (Cluster::start().await, Cluster::start().await);
    let plan = plan_of_today();
    let (acting, holding) = (head_of_today(8, Mode::Act, &plan), head_of_today(8, Mode::Hold, &plan));
    one.publish(&plan, &acting);
    other.publish(&plan, &holding);
    // Both replicas must respond, and each serves a different head.
    let addresses = [one.addresses[0].clone(), other.addresses[0].clone()];
    let target = Target::obedient(slots(3));
    let agent = start(settings(&addresses, folder.path(), CALM), &target);
    let Running { mut events, stop: _stop, task } = agent;
    while !matches!(events.recv().await, Some(Event::Equivocation { .. })) {}
    let ended = task.await.expect("it does not panic");
    assert!(matches!(ended, Err(AgentError::Equivocation { .. })), "{ended:?}");
    assert_eq!(target.state(), slots(3), "no plan was applied");
    let opened = StateFile::open(&folder.path().join("state"), &verified_root(), &self::target());
    let (_file, state) = opened.expect("the agent has ended");
    let kept = state.equivocation().expect("it is durable");
    let mut bodies = [&kept.kept, &kept.other].map(|envelope| envelope.unverified_body().to_vec());
    let mut expected = [acting.to_bytes(), holding.to_bytes()];
    bodies.sort_unstable();
    expected.sort_unstable();
    assert_eq!(bodies, expected);
}

#[tokio::test]
async fn a_clock_a_day_off_keeps_what_is_applied_applies_nothing_new_says_so_and_recovers() {
    const DAY: Millis = Millis::from_secs(86_400);
    // Only the skew matters, so shift the quorum's clock instead of the machine's.
    let shifts: [fn(UnixMillis) -> UnixMillis; 2] = [|now| now.plus(DAY), |now| now.minus(DAY)];
    for shift in shifts {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let mut cluster = Cluster::start().await;
        let target = Target::obedient(slots(3));
        let plan = plan_of_today();
        cluster.publish(&plan, &head_of_today(8, Mode::Act, &plan));
        let mut agent = start(settings(&cluster.addresses, folder.path(), CALM), &target);
        assert_eq!(cluster.receipt().await.outcome, Outcome::Applied {});

        let now = shift(wall_clock());
        let next = Plan {
            seq: CycleNumber::new(38),
            issued_at: now,
            not_before: now,
            expires_at: now.plus(Millis::from_secs(900)),
            preconditions: Preconditions { state: slots(6) },
            desired: slots(7),
            ..plan
        };
        cluster.publish(&next, &Head { time: now, ..head_of_today(9, Mode::Act, &next) });
        let clock_fault = |event: &Event| {
            matches!(event, Event::Idle { why } if why.starts_with("this machine's clock is ")).then_some(())
        };
        agent.wait_for(clock_fault).await;
        assert_eq!(target.state(), slots(6), "the applied plan stays in effect, and no new plan is applied");

        let now = wall_clock();
        let last = Plan { seq: CycleNumber::new(39), issued_at: now, not_before: now, ..next };
        let last = Plan { expires_at: now.plus(Millis::from_secs(900)), ..last };
        cluster.publish(&last, &head_of_today(10, Mode::Act, &last));
        let receipt = cluster.newest_receipt(2).await;
        assert_eq!((receipt.seq, receipt.outcome), (CycleNumber::new(39), Outcome::Applied {}));
        assert_eq!(target.state(), slots(7));
        agent.stop().await;
    }
}

#[tokio::test]
async fn a_plan_that_holds_stays_in_force_while_heads_are_stale_and_after() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::start().await;
    let target = Target::obedient(slots(3));
    let plan = Plan { on_stale: OnStale::Hold, ..plan_of_today() };
    cluster.publish(&plan, &head_of_today(8, Mode::Act, &plan));
    let mut agent = start(settings(&cluster.addresses, folder.path(), Millis::from_secs(1)), &target);
    let idle = |is: Idle| {
        move |event: &Event| matches!(event, Event::Idle { why } if *why == is.to_string()).then_some(())
    };
    agent.wait_for(idle(Idle::Stale)).await;
    assert_eq!(target.state(), slots(6));
    cluster.publish(&plan, &head_of_today(9, Mode::Act, &plan));
    agent.wait_for(idle(Idle::UpToDate)).await;
    assert_eq!(target.state(), slots(6));
    assert_eq!(cluster.receipt().await.outcome, Outcome::Applied {});
    agent.stop().await;
}

#[tokio::test]
async fn a_stopped_target_is_left_as_it_is_by_an_agent_that_is_cut_off() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::start().await;
    let target = Target::obedient(slots(3));
    let plan = plan_of_today();
    cluster.publish(&plan, &head_of_today(8, Mode::Act, &plan));
    let agent = start(settings(&cluster.addresses, folder.path(), CALM), &target);
    assert_eq!(cluster.receipt().await.outcome, Outcome::Applied {});
    agent.stop().await;

    // The agent receives the stop, and then loses contact with the cluster.
    cluster.kill();
    {
        let opened = StateFile::open(&folder.path().join("state"), &verified_root(), &self::target());
        let (file, mut state) = opened.expect("the agent has ended");
        assert!(state.raise_head(&certified_head(&head_of_today(9, Mode::Hold, &plan))));
        file.save(&state).expect("the directory is writable");
    }
    let mut agent = start(settings(&cluster.addresses, folder.path(), Millis::from_secs(1)), &target);
    let on_hold = |event: &Event| {
        let is_held = matches!(event, Event::Idle { why } if *why == Idle::StaleOnHold.to_string());
        (is_held || matches!(event, Event::TakenBack { .. })).then_some(is_held)
    };
    assert!(agent.wait_for(on_hold).await);
    assert_eq!(target.state(), slots(6));
    agent.stop().await;
}

#[tokio::test]
async fn receipts_that_an_older_key_signed_reach_the_quorum_under_the_agents_new_key() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::start().await;
    let (target, plan) = (Target::obedient(slots(3)), plan_of_today());
    let older = Plan { seq: CycleNumber::new(36), ..plan.clone() };
    {
        let state_folder = folder.path().join("state");
        let (file, mut state) =
            StateFile::open(&state_folder, &verified_root(), &self::target()).expect("it is new");
        let account =
            Account { outcome: Outcome::Noop {}, before: slots(3), after: slots(3), at: wall_clock() };
        let progress = Progress::Done { outcome: Outcome::Noop {} };
        let unbound = SecretKey::from_seed(&[77; 32]);
        state.conclude(certified_plan(&older), progress, account, &unbound);
        file.save(&state).expect("the directory is writable");
    }
    cluster.publish(&plan, &head_of_today(8, Mode::Act, &plan));
    let mut agent = start(settings(&cluster.addresses, folder.path(), CALM), &target);
    let (waited, newer) = (cluster.newest_receipt(1).await, cluster.newest_receipt(2).await);
    assert_eq!((waited.seq, waited.outcome), (CycleNumber::new(36), Outcome::Noop {}));
    assert_eq!((newer.seq, newer.outcome), (CycleNumber::new(37), Outcome::Applied {}));
    agent.wait_for(|event| matches!(event, Event::ReceiptSent { .. }).then_some(())).await;
    agent.stop().await;
}

#[tokio::test]
async fn an_agent_that_is_cut_off_never_undoes_what_came_later() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::start().await;
    let target = Target::obedient(slots(3));
    let plan = plan_of_today();
    cluster.publish(&plan, &head_of_today(8, Mode::Act, &plan));
    let agent = start(settings(&cluster.addresses, folder.path(), CALM), &target);
    assert_eq!(cluster.receipt().await.outcome, Outcome::Applied {});
    agent.stop().await;

    // Meanwhile another agent, which can reach the quorum, has applied a newer plan.
    *target.state.lock().expect("the lock is not poisoned") = slots(9);
    cluster.publish_head(&Head { time: wall_clock().minus(CALM), ..head_of_today(9, Mode::Act, &plan) });
    let agent = start(settings(&cluster.addresses, folder.path(), Millis::from_secs(1)), &target);
    let receipt = cluster.newest_receipt(2).await;
    assert_eq!(receipt.outcome, Outcome::Refused { why: Refusal::Precondition });
    assert_eq!((receipt.after, target.state()), (slots(9), slots(9)));
    agent.stop().await;
}
