//! Compares the cost and service level of the shipped scaling policy with other scaling rules, on generated
//! and real arrivals. Everything runs on virtual time, so the results are the same on every machine.

use std::{env, fs, path::Path, sync::Arc};

use quorate_backtest::{
    BacktestEndReason, BacktestSettings, OWNER_NAME, agent_key,
    arrivals::{JobDurationModel, WorkloadJob, parse},
    baseline::{BaselineResult, BaselineScenario, QueueLengthSearch, TargetTrackingAutoscaler},
    queue::{QueuePlant, QueueSettings},
    run,
};
use quorate_config::{GenesisDefaults, PolicyFile};
use quorate_documents::{genesis::Genesis, rules::Rules};
use quorate_types::{Millis, TargetId};

/// How much of the job arrival trace the test with four replicas replays, in milliseconds. The first five
/// minutes include a burst after an idle period.
const SHORT_REPLAY_MS: u64 = 5 * 60 * 1000;

const BURSTY_TRACE_CSV: &[u8] = include_bytes!("../../examples/traces/bursts.csv");
const STEADY_TRACE_CSV: &[u8] = include_bytes!("../../examples/traces/steady.csv");

const INITIAL_SLOTS: u32 = 5;
const SLOT_BOUNDS: (u32, u32) = (1, 200);

const FOUR_SERIES: &str = include_str!("../../examples/policies/scaling.toml");
const THREE_SERIES: &str = include_str!("../../examples/policies/goal.toml");

fn genesis(text: &str) -> Genesis {
    let file = PolicyFile::parse("scaling.toml", text).expect("the example is valid");
    let completion = GenesisDefaults {
        rules: Rules::NEWEST,
        agents: file.targets().map(|target| (target.clone(), agent_key(target).public())).collect(),
        owner: Some(OWNER_NAME.to_owned()),
    };
    file.genesis(&completion).expect("every target is complete")
}

fn parse_arrivals(table: &[u8]) -> Arc<[WorkloadJob]> {
    let work = JobDurationModel {
        base_us: 0,
        per: vec![("ContextTokens".to_owned(), 500), ("GeneratedTokens".to_owned(), 30_000)],
    };
    parse(table, &work).expect("the trace is sound").into()
}

fn scenario_with_jobs(jobs: Arc<[WorkloadJob]>) -> BaselineScenario {
    BaselineScenario {
        settings: QueueSettings { start_up: Millis::from_secs(60), wait_bound: Millis::from_secs(120) },
        target: TargetId::new("workers").expect("a valid name"),
        jobs,
        step: Millis::from_secs(1),
        at_most: Millis::from_secs(2 * 3600),
    }
}

/// Runs the shipped policy through the whole control loop and returns its results.
fn measure_shipped_policy(world: &BaselineScenario, replicas: usize) -> BaselineResult {
    measure_policy(FOUR_SERIES, world, replicas, Millis::ZERO)
}

fn measure_policy(text: &str, world: &BaselineScenario, replicas: usize, exports: Millis) -> BaselineResult {
    let queue = QueuePlant::new(world.settings, world.target.clone(), Arc::clone(&world.jobs), INITIAL_SLOTS);
    let mut queue = queue.with_export_interval(exports);
    let settings = BacktestSettings { replicas, step: world.step, at_most: world.at_most };
    let finished = run(&genesis(text), settings, &mut queue, &mut |_| {}).expect("the settings are sound");
    assert_eq!(finished.ended, BacktestEndReason::Done);
    BaselineResult {
        account: queue.cost_and_violations(),
        totals: *queue.totals(),
        is_done: queue.is_done(),
        ended_ms: finished.after.as_millis(),
    }
}

fn assert_beats_other_rules(trace: &str, table: &[u8]) {
    let world = scenario_with_jobs(parse_arrivals(table));
    let own = measure_shipped_policy(&world, 1);
    assert_eq!(own.account.violation_minutes, 0, "{trace}");
    let (_, tuned) = QueueLengthSearch::new(&world, INITIAL_SLOTS, SLOT_BOUNDS).tune_target();
    assert_eq!(tuned.account.violation_minutes, 0, "{trace}");
    assert!(
        own.account.worker_ms * 100 < tuned.account.worker_ms * 110 && own.totals.changes <= 40,
        "{trace}: {own:?} {tuned:?}"
    );
    for percent in [70, 80, 90] {
        let mut rule = TargetTrackingAutoscaler::new(percent, INITIAL_SLOTS, SLOT_BOUNDS);
        let other = world.measure(INITIAL_SLOTS, &mut rule);
        assert!(other.is_done);
        assert!(other.account.violation_minutes > 0, "{trace}, {percent} %");
        let (cost, others) = (own.account.worker_ms, other.account.worker_ms);
        assert!(cost < others, "{trace}, {percent} %: {cost} is not less than {others}");
    }
}

#[test]
fn the_shipped_policy_beats_other_rules_on_generated_traces() {
    assert_beats_other_rules("bursts.csv", BURSTY_TRACE_CSV);
    assert_beats_other_rules("steady.csv", STEADY_TRACE_CSV);
}

#[test]
fn long_jobs_start_in_time_in_a_pool_that_has_seen_only_short_ones() {
    let short = (0..=40).map(|index| WorkloadJob { at_ms: index * 30_000, work_ms: 5_000 });
    let mut jobs = Vec::from_iter(short.chain([WorkloadJob { at_ms: 605_000, work_ms: 600_000 }; 20]));
    jobs.sort_by_key(|job| job.at_ms);
    let world = scenario_with_jobs(jobs.into());
    for (policy, seconds) in [(FOUR_SERIES, 10), (FOUR_SERIES, 60), (THREE_SERIES, 10)] {
        let result = measure_policy(policy, &world, 1, Millis::from_secs(seconds));
        assert!(result.account.violation_minutes <= 2, "{seconds} s: {result:?}\n{policy}");
    }
}

#[test]
fn the_queue_length_rule_keeps_the_workers_of_running_jobs() {
    let jobs = (0..30).map(|minute| WorkloadJob { at_ms: minute * 60_000, work_ms: 300_000 });
    let world = scenario_with_jobs(jobs.collect());
    let mut search = QueueLengthSearch::new(&world, INITIAL_SLOTS, SLOT_BOUNDS);
    let [(_, tuned), (_, fully_tuned)] = [search.tune_target(), search.tune_all()];
    assert_eq!([tuned.account.violation_minutes, fully_tuned.account.violation_minutes], [0, 0]);
    assert!(fully_tuned.account.worker_ms < tuned.account.worker_ms, "{fully_tuned:?} {tuned:?}");
}

#[test]
#[ignore = "needs a public data set: `just scaling-on-traces DIRECTORY`"]
fn the_shipped_policy_beats_other_rules_on_real_traces() {
    let directory = env::var_os("QUORATE_TRACES").expect("QUORATE_TRACES names the data set's directory");
    for trace in ["AzureLLMInferenceTrace_code.csv", "AzureLLMInferenceTrace_conv.csv"] {
        let path = Path::new(&directory).join(trace);
        let table = fs::read(&path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()));
        assert_beats_other_rules(trace, &table);
    }
}

#[test]
fn scaling_with_four_replicas_costs_about_the_same_as_with_one() {
    let mut world = scenario_with_jobs(parse_arrivals(BURSTY_TRACE_CSV));
    world.jobs = world.jobs.iter().copied().filter(|job| job.at_ms < SHORT_REPLAY_MS).collect();
    let (one, four) = (measure_shipped_policy(&world, 1), measure_shipped_policy(&world, 4));
    assert_eq!((one.is_done, four.is_done), (true, true));
    let apart = one.account.worker_ms.abs_diff(four.account.worker_ms);
    assert!(
        apart * 20 < one.account.worker_ms,
        "the costs differ only by the certification delay: {apart} ms"
    );
}
