//! Tests of the backtest loop against the built-in queue and against simulated systems that fail, and worked
//! examples for the baselines.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    BacktestEndReason, BacktestEvent, BacktestPlant, BacktestResult, BacktestSettings, PlantFailure,
    SettingsError, agent_key,
    arrivals::WorkloadJob,
    baseline::{BaselineScenario, TargetTrackingAutoscaler},
    committee::{BacktestCommittee, CommitteeNotification, CommitteeOutput},
    keys::BacktestKeys,
    protocol::{PlantAnswer, PlantOrder, PlantSample, PlantSampleKind, StepRange},
    queue::{QueuePlant, QueueSettings},
    recorded::{RecordedStep, ReplayInput, ReplayMonitor},
    run,
};
use quorate_consensus::{
    Command,
    local::{Conditions, LocalCommittee},
};
use quorate_cycle::{Cycle, CycleConfig, CycleOutput};
use quorate_documents::{
    genesis::{Genesis, MAX_PLANS_PER_HOUR, Parameters},
    plan::{DesiredState, OnStale},
    policy::{
        ActionKind, Condition, Indicator, Policy, PolicyAction, PolicyControls, PolicyMode, Risk, Selector,
        SeriesAggregation, Statistic, Target, TargetKind, ThresholdSide,
    },
    root::VerifiedRoot,
    rules::Rules,
};
use quorate_types::{
    Digest, Millis, Protocol, Quantity, ReplicaIndex, SecretKey, SourceId, TargetId, UnixMillis,
};

fn target() -> TargetId {
    TargetId::new("workers").expect("a valid name")
}

/// Returns a genesis with a policy that adds two workers while more than ten jobs are waiting.
fn genesis() -> Genesis {
    let target = target();
    Genesis {
        rules: Rules::NEWEST,
        parameters: Parameters::for_window(Millis::from_secs(10)),
        sources: Vec::new(),
        targets: vec![Target {
            id: target.clone(),
            kind: TargetKind::Pool { initial: 1, min: 1, max: 20, max_step: 4 },
            cooldown: Millis::from_secs(20),
            plans_per_hour: MAX_PLANS_PER_HOUR,
            owner: super::OWNER_NAME.to_owned(),
            agent: agent_key(&target).public(),
            seen: Vec::new(),
            labels: Default::default(),
            mode: PolicyMode::Act,
        }],
        policies: vec![Policy {
            name: "backlog".to_owned(),
            indicator: Indicator {
                selector: Selector {
                    source: None,
                    name: "queue.depth".to_owned(),
                    attributes: Default::default(),
                },
                statistic: Statistic::Last,
                combine: SeriesAggregation::Sum,
            },
            condition: Condition::Threshold {
                side: ThresholdSide::Above,
                enter: Quantity::from_i64(10),
                leave: Quantity::from_i64(2),
                hold: Millis::ZERO,
            },
            action: Some(PolicyAction {
                target,
                change: ActionKind::AddSlots(2),
                cooldown: Millis::from_secs(20),
                expiry: Millis::from_secs(900),
                risk: Risk::Low,
                on_stale: OnStale::Hold,
                verify_within: Millis::from_secs(300),
                controls: PolicyControls::ACTING,
                witnesses: Vec::new(),
            }),
            for_each: None,
            over: None,
        }],
        instances: Default::default(),
        relays: Vec::new(),
        governance: quorate_documents::governance::Governance::default(),
    }
}

/// Returns a workload of one four-second job per second for five minutes.
fn jobs() -> Arc<[WorkloadJob]> {
    (0..300).map(|second| WorkloadJob { at_ms: second * 1000, work_ms: 4000 }).collect()
}

const QUEUE_SETTINGS: QueueSettings =
    QueueSettings { start_up: Millis::from_secs(30), wait_bound: Millis::from_secs(60) };

const BACKTEST_SETTINGS: BacktestSettings =
    BacktestSettings { replicas: 1, step: Millis::from_secs(1), at_most: Millis::from_secs(3600) };

fn run_to_end(
    settings: BacktestSettings,
    plant: &mut impl BacktestPlant,
) -> (BacktestResult, Vec<(Millis, DesiredState)>) {
    let mut plans = Vec::new();
    let mut watch = |event: BacktestEvent<'_>| {
        if let BacktestEvent::Logged(at, plan) = event {
            plans.push((at, plan.desired));
        }
    };
    let finished = run(&genesis(), settings, plant, &mut watch).expect("the settings are valid");
    (finished, plans)
}

#[test]
fn plans_take_effect_with_the_same_delays_as_in_production() {
    let (finished, plans) =
        run_to_end(BACKTEST_SETTINGS, &mut QueuePlant::new(QUEUE_SETTINGS, target(), jobs(), 1));
    assert_eq!(finished.ended, BacktestEndReason::Done);
    // Eleven jobs are waiting after about 15 s. That window closes at 20 s and is reported at 22 s. Its plan
    // is certified and ordered within the next second.
    let (at, state) = plans.first().expect("the queue grew");
    assert_eq!(*state, DesiredState::Slots { slots: 3 });
    assert!((22_000..23_000).contains(&at.as_millis()), "{at}");
    assert!(plans.len() >= 2 && finished.plans == plans.len() as u64);
    let last = plans.last().map(|(_, state)| *state);
    assert_eq!(
        finished.desired.first().map(|desired| desired.state),
        last,
        "the agent has applied the last plan"
    );
}

#[test]
fn equal_inputs_give_equal_results_and_different_inputs_give_different_digests() {
    let (one, _) = run_to_end(BACKTEST_SETTINGS, &mut QueuePlant::new(QUEUE_SETTINGS, target(), jobs(), 1));
    let (other, _) = run_to_end(BACKTEST_SETTINGS, &mut QueuePlant::new(QUEUE_SETTINGS, target(), jobs(), 1));
    assert_eq!(one, other);
    let (changed, _) =
        run_to_end(BACKTEST_SETTINGS, &mut QueuePlant::new(QUEUE_SETTINGS, target(), jobs(), 2));
    assert_ne!(one.digest, changed.digest);
}

#[test]
fn four_replicas_log_the_same_plans_as_one_but_slightly_later() {
    let (_, of_one) =
        run_to_end(BACKTEST_SETTINGS, &mut QueuePlant::new(QUEUE_SETTINGS, target(), jobs(), 1));
    let settings = BacktestSettings { replicas: 4, ..BACKTEST_SETTINGS };
    let (_, of_four) = run_to_end(settings, &mut QueuePlant::new(QUEUE_SETTINGS, target(), jobs(), 1));
    let states = |plans: &[(Millis, DesiredState)]| plans.iter().map(|(_, state)| *state).collect::<Vec<_>>();
    assert_eq!(states(&of_one), states(&of_four));
    assert!(of_one.iter().zip(&of_four).all(|((one, _), (four, _))| four > one));
}

/// A queue that fails after a given number of steps.
struct FailingPlant(QueuePlant, u64);

impl BacktestPlant for FailingPlant {
    fn step(&mut self, order: &PlantOrder, span: StepRange) -> Result<PlantAnswer, PlantFailure> {
        self.1 = self.1.checked_sub(1).ok_or_else(|| PlantFailure("it is gone".to_owned()))?;
        self.0.step(order, span)
    }
}

#[test]
fn a_simulator_failure_ends_the_backtest_and_its_last_response_is_kept() {
    let (finished, _) = run_to_end(
        BACKTEST_SETTINGS,
        &mut FailingPlant(QueuePlant::new(QUEUE_SETTINGS, target(), jobs(), 1), 40),
    );
    assert_eq!(finished.ended, BacktestEndReason::Failed(PlantFailure("it is gone".to_owned())));
    assert_eq!(finished.after, Millis::from_secs(40));
    let last = finished.last.expect("the plant answered before it failed");
    assert!(last.samples.iter().any(|sample| sample.name == "queue.depth" && sample.value > 20.0));
    assert!(finished.account.is_some_and(|account| account.worker_ms > 0));
}

#[test]
fn a_simulation_step_that_does_not_divide_the_window_length_is_rejected() {
    let settings = BacktestSettings { step: Millis::from_secs(3), ..BACKTEST_SETTINGS };
    let refused =
        run(&genesis(), settings, &mut QueuePlant::new(QUEUE_SETTINGS, target(), jobs(), 1), &mut |_| {});
    assert!(matches!(refused, Err(SettingsError::Step { .. })));
}

fn scenario() -> BaselineScenario {
    BaselineScenario {
        settings: QUEUE_SETTINGS,
        target: target(),
        jobs: jobs(),
        step: Millis::from_secs(1),
        at_most: Millis::from_secs(3600),
    }
}

#[test]
fn the_smallest_static_pool_has_no_violations_and_a_smaller_one_has_some() {
    let world = scenario();
    let (workers, measured) = world.find_smallest_fixed_pool(100).expect("100 workers are enough");
    assert_eq!(measured.account.violation_minutes, 0);
    assert!(world.measure_fixed_pool(workers - 1).account.violation_minutes > 0);
    assert_eq!((world.mean_workers(), world.total_work_ms()), (5, 1_200_000));
    assert!(workers <= 4, "four workers keep up, and the allowed wait of a minute may permit fewer");
}

#[test]
fn a_schedule_built_from_known_arrivals_meets_the_slo_and_costs_no_more_than_a_fixed_pool() {
    let world = scenario();
    let (workers, smallest) = world.find_smallest_fixed_pool(100).expect("100 workers are enough");
    let foresight = world.measure_clairvoyant_schedule(workers).expect("there is a schedule");
    assert!(foresight.is_done && foresight.account.violation_minutes == 0);
    assert!(foresight.account.worker_ms >= world.total_work_ms());
    assert!(foresight.account.worker_ms <= smallest.account.worker_ms);
}

#[test]
fn the_baseline_autoscaler_doubles_the_pool_at_once_but_delays_scaling_down() {
    // The single worker is always busy. 100% utilisation against a target of 50% recommends two workers,
    // which is within the limit of four more per step.
    let world = scenario();
    let mut rule = TargetTrackingAutoscaler::new(50, 1, (1, 100));
    let measured = world.measure(1, &mut rule);
    assert!(measured.is_done && measured.totals.completed == 300);
    let mut seen = Vec::new();
    let mut rule = TargetTrackingAutoscaler::new(50, 1, (1, 100));
    let mut queue = QueuePlant::new(QUEUE_SETTINGS, target(), jobs(), 1);
    for moment in (1000..=900_000).step_by(1000) {
        queue.advance(moment);
        let workers = super::baseline::ScalingRule::workers(&mut rule, moment, &queue);
        queue.scale_to(workers);
        if seen.last().is_none_or(|(_, before)| *before != workers) {
            seen.push((moment, workers));
        }
    }
    assert_eq!(seen[..2], [(1000, 1), (15_000, 2)]);
    let most = seen.iter().map(|(_, workers)| *workers).max().expect("the pool size was recorded");
    let shrinks = seen.windows(2).find(|pair| pair[1].1 < pair[0].1).expect("the pool eventually shrinks");
    assert!(most >= 8 && shrinks[1].0 >= 300_000, "{seen:?}");
}

/// Replays a backtest's commands one by one through the given consensus protocol. Returns one replica's
/// command digests, plan digests and state root.
fn replay_with_protocol(
    protocol: Protocol,
    recorded: &[Command],
    root: &VerifiedRoot,
    key: &SecretKey,
) -> (Vec<Digest>, Vec<Digest>, Digest) {
    let mut cycle = Cycle::new(CycleConfig {
        former: Vec::new(),
        genesis: genesis(),
        committee: Arc::new(root.committee().clone()),
        operators: root.operators().clone(),
        me: ReplicaIndex::new(0),
        key: key.clone(),
    })
    .expect("the genesis is valid");
    let mut replicas =
        LocalCommittee::new(protocol, 4, Conditions::CALM, 1).expect("four replicas are a valid committee");
    for command in recorded {
        replicas.agree(ReplicaIndex::new(0), command).expect("the network loses no messages");
    }
    let (mut commands, mut plans) = (Vec::new(), Vec::new());
    for committed in replicas.take_committed(ReplicaIndex::new(0)) {
        commands.extend(committed.block.payload().commands().iter().map(Command::digest));
        cycle.commit(&committed.block);
        while let Some(output) = cycle.poll_output() {
            if let CycleOutput::Decided(decided) = output {
                plans.extend(decided.plans.iter().map(|(digest, _)| *digest));
            }
        }
    }
    (commands, plans, cycle.snapshot_root_digest())
}

#[test]
fn plans_and_state_are_the_same_under_every_consensus_protocol() {
    let keys = BacktestKeys::new(1).expect("one replica is a valid committee");
    let root = keys.build_root(&genesis()).expect("the root is valid");
    let begin = UnixMillis::new(1_800_000_000_000);
    let mut committee = BacktestCommittee::new(&genesis(), &keys, &root, begin, CommitteeOutput::Everything)
        .expect("the genesis is valid");
    let depth = PlantSample {
        source: SourceId::new("queue").expect("a valid name"),
        name: "queue.depth".to_owned(),
        kind: PlantSampleKind::Gauge,
        value: 50.0,
        attributes: BTreeMap::new(),
        at_ms: None,
    };
    for second in 1..=60 {
        let now = begin.plus(Millis::from_secs(second));
        let answer = PlantAnswer { now_ms: now, samples: vec![depth.clone()], ..PlantAnswer::default() };
        committee.ingest(&answer.to_batch(begin), now);
        while committee.next_event_at() <= now {
            committee.advance();
        }
    }
    let [one, others @ ..] =
        Protocol::ALL.map(|by| replay_with_protocol(by, &committee.ordered, &root, &keys.replicas[0]));
    assert_eq!(one.0, committee.ordered.iter().map(Command::digest).collect::<Vec<_>>());
    assert!(!one.1.is_empty(), "a queue of fifty needs a plan");
    others.iter().for_each(|other| assert_eq!(*other, one));
}

/// Returns each cycle's findings, plans and reasons, for a queue whose depth grows without any arrivals.
fn decisions(genesis: &Genesis, output: CommitteeOutput) -> Vec<String> {
    let keys = BacktestKeys::new(1).expect("one replica is a valid committee");
    let root = keys.build_root(genesis).expect("the root is valid");
    let begin = UnixMillis::new(1_800_000_000_000);
    let mut committee =
        BacktestCommittee::new(genesis, &keys, &root, begin, output).expect("the genesis is valid");
    let sample = |name: &str, kind, value| PlantSample {
        source: SourceId::new("queue").expect("a valid name"),
        name: name.to_owned(),
        kind,
        value,
        attributes: BTreeMap::new(),
        at_ms: None,
    };
    let mut monitor = ReplayMonitor::new(genesis, begin, false);
    let mut decisions = Vec::new();
    for second in 1..=240_u32 {
        let now = begin.plus(Millis::from_secs(second.into()));
        let samples = vec![
            sample("queue.depth", PlantSampleKind::Gauge, second.into()),
            sample("queue.in", PlantSampleKind::Counter, 0.0),
            sample("queue.out", PlantSampleKind::Counter, 0.0),
        ];
        let batch = PlantAnswer { now_ms: now, samples, ..PlantAnswer::default() }.to_batch(begin);
        committee.ingest(&batch, now);
        monitor.feed(&RecordedStep { end: now.plus(Millis::new(1)), batch, stored: None }, &mut |input| {
            if let ReplayInput::Window(closed) = input {
                committee.provide_window(*closed);
            }
        });
        while committee.next_event_at() <= now {
            for notification in committee.advance() {
                if let CommitteeNotification::Decided(result) = notification {
                    decisions.push(format!("{:?}", (result.findings, result.plans, result.report)));
                }
            }
        }
    }
    decisions
}

#[test]
fn skipping_heads_and_encoded_reports_changes_no_decision() {
    let threshold = genesis().policies.remove(0);
    let selector = |name: &str| Selector {
        name: name.to_owned(),
        source: SourceId::new("queue").ok(),
        ..threshold.indicator.selector.clone()
    };
    let balance = Policy {
        indicator: Indicator {
            selector: selector("queue.in"),
            statistic: Statistic::Increase,
            ..threshold.indicator
        },
        condition: Condition::Conservation {
            outflow: selector("queue.out"),
            stock: selector("queue.depth"),
            tolerance: Quantity::ONE,
            over: Millis::from_secs(30),
        },
        action: None,
        ..threshold.clone()
    };
    for rules in (1..).map_while(Rules::from_number) {
        for policy in [&threshold, &balance] {
            let genesis = Genesis { rules, policies: vec![policy.clone()], ..genesis() };
            let expected = decisions(&genesis, CommitteeOutput::Everything);
            assert!(
                expected.iter().any(|cycle| cycle.contains("symptom: Threshold")),
                "{rules}: {expected:?}"
            );
            assert_eq!(decisions(&genesis, CommitteeOutput::Decisions), expected, "{rules}");
        }
    }
}
