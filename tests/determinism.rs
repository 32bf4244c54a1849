//! Golden digest tests. Recorded and generated inputs pass through the production monitors, fold, analysis,
//! planning and certification, and must produce the same bytes on every machine and with any compiler
//! settings. `just determinism` runs these tests at every optimisation level, and the simulator's package
//! runs them in its release build. Invariant: they depend only on the I/O-free library.
//!
//! A digest covers every logged plan, every finding and the final replicated state. It changes when one of
//! their encodings or a rule changes, and its transcript in `tests/transcripts/` shows how. The digests of
//! released rules never change. If you change what the state or a detector stores, also raise
//! `Rules::state_version`.

#[path = "support/transcript.rs"]
mod transcript;

use std::collections::BTreeMap;

use quorate_backtest::{
    BacktestEvent, BacktestPlant, BacktestSettings, PlantFailure,
    arrivals::WorkloadJob,
    protocol::{PlantAnswer, PlantAttribute, PlantOrder, PlantSample, PlantSampleKind, StepRange, VERSION},
    queue::{QueuePlant, QueueSettings},
};
use quorate_documents::{
    finding::Finding,
    genesis::{Genesis, Parameters},
    observation::{AttributeValue, Attributes},
    plan::OnStale,
    policy::{
        ActionKind, Condition, DetectorSpec, Goal, Indicator, Policy, PolicyAction, PolicyControls,
        PolicyMode, Risk, Selector, SeriesAggregation, Statistic, Target, TargetKind, ThresholdSide,
    },
    rules::Rules,
};
use quorate_types::{Digest, Millis, Quantity, SourceId, TargetId};

const WINDOW: Millis = Millis::from_secs(10);
const ALLOWED_WAIT: Millis = Millis::from_secs(120);

const AIRFLOW_CSV: &str = include_str!("determinism/airflow.csv");

/// A simulated engine (a backtest plant) that replays a recording several times. Each step returns the
/// samples of the next window.
struct ReplayPlant {
    columns: Vec<PlantSample>,
    rows: Vec<Vec<Option<f64>>>,
    /// The index of the next row to replay. It keeps counting when the recording starts again.
    next: usize,
    repetitions: usize,
}

impl ReplayPlant {
    fn from_csv(text: &str, repetitions: usize) -> Self {
        let mut lines = text.lines().map(|line| line.split(',').skip(1));
        let columns = lines.next().expect("a header").map(parse_column_header).collect();
        let value = |field: &str| (!field.is_empty()).then(|| field.parse().expect("a number"));
        Self {
            columns,
            rows: lines.map(|fields| fields.map(value).collect()).collect(),
            next: 0,
            repetitions,
        }
    }

    /// Returns how much the counter in this column increases during one pass through the recording.
    fn increase_per_repetition(&self, column: usize) -> f64 {
        self.rows.iter().filter_map(|row| row[column]).fold(0.0, f64::max)
    }
}

/// Returns a generator of pseudo-random numbers below `limit`.
fn noise_below(limit: u32) -> impl FnMut() -> u32 {
    let mut state = 1_u64;
    move || {
        // Knuth's MMIX linear congruential generator.
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        u32::try_from(state >> 33).expect("the value has 31 bits") % limit
    }
}

/// Generates 4,000 windows of a noisy latency near 45 ms, with two spikes, a dip, a level shift and an
/// outage.
///
/// The arithmetic is in whole microseconds, so the input is the same on every machine.
fn generated_latency() -> ReplayPlant {
    let mut noise = noise_below(3_000);
    let row = |window: u32| {
        let usual = 40_000 + 7 * (window % 288).abs_diff(144) + noise() + noise() + noise();
        let micros = match window {
            900 => usual * 2,
            1_400..1_403 => usual / 2,
            2_000..2_600 => usual + 15_000,
            3_200..3_203 => usual * 4,
            3_700..3_720 => 0,
            _ => usual,
        };
        vec![Some(f64::from(micros) / 1_000.0)]
    };
    let rows = (0..4_000).map(row).collect();
    ReplayPlant { columns: vec![parse_column_header("gauge request.latency")], rows, next: 0, repetitions: 1 }
}

/// Generates an hour of jobs for the pool, with a rush, a pause and a period of longer jobs.
fn generated_queue() -> QueuePlant {
    let mut noise = noise_below(1_000);
    let mut jobs = Vec::new();
    let mut at_ms = 0;
    while at_ms < 3_600_000 {
        let (gap_seconds, work_seconds) = match at_ms / 60_000 {
            15..25 => (2, 20),
            30 => (400, 20),
            45..55 => (8, 90),
            _ => (8, 20),
        };
        jobs.push(WorkloadJob { at_ms, work_ms: work_seconds * u64::from(500 + noise()) });
        at_ms += gap_seconds * u64::from(500 + noise());
    }
    let settings = QueueSettings { start_up: Millis::from_secs(40), wait_bound: ALLOWED_WAIT };
    QueuePlant::new(settings, TargetId::new("pool").expect("a valid name"), jobs.into(), 3)
}

/// Parses a column header: the kind, the name and an optional attribute.
fn parse_column_header(header: &str) -> PlantSample {
    let mut words = header.split(' ');
    let kind = match words.next() {
        Some("counter") => PlantSampleKind::Counter,
        Some("gauge") => PlantSampleKind::Gauge,
        other => panic!("{other:?} is not a sample kind"),
    };
    let name = words.next().expect("a name").to_owned();
    let attributes = words.map(|word| {
        let (name, value) = word.split_once('=').expect("an attribute");
        (name.to_owned(), PlantAttribute::Text(value.to_owned()))
    });
    let source = SourceId::new("recorded").expect("a valid name");
    PlantSample { source, name, kind, value: 0.0, attributes: attributes.collect(), at_ms: None }
}

impl BacktestPlant for ReplayPlant {
    fn step(&mut self, order: &PlantOrder, _: StepRange) -> Result<PlantAnswer, PlantFailure> {
        let (time, row) = (self.next / self.rows.len(), self.next % self.rows.len());
        self.next += 1;
        let before = f64::from(u32::try_from(time).expect("the repetition count fits in u32"));
        let sample = |(index, value): (usize, &Option<f64>)| {
            let column = &self.columns[index];
            let rise = if column.kind == PlantSampleKind::Counter {
                before * self.increase_per_repetition(index)
            } else {
                0.0
            };
            value.map(|value| PlantSample { value: value + rise, ..column.clone() })
        };
        Ok(PlantAnswer {
            v: VERSION,
            now_ms: order.now_ms,
            samples: self.rows[row].iter().enumerate().filter_map(sample).collect(),
            done: self.next == self.rows.len() * self.repetitions,
            account: None,
        })
    }
}

fn indicator(name: &str, attribute: Option<(&str, &str)>, statistic: Statistic) -> Indicator {
    let attribute = attribute.map(|(name, value)| (name.to_owned(), AttributeValue::Text(value.to_owned())));
    let attributes: Attributes = attribute.into_iter().collect();
    let selector = Selector { source: None, name: name.to_owned(), attributes };
    Indicator { selector, statistic, combine: SeriesAggregation::Sum }
}

fn policy(name: &str, indicator: Indicator, condition: Condition, change: Option<ActionKind>) -> Policy {
    let action = change.map(|change| PolicyAction {
        target: TargetId::new("pool").expect("a valid name"),
        change,
        cooldown: Millis::from_secs(300),
        expiry: Millis::from_secs(900),
        risk: Risk::Low,
        on_stale: OnStale::Hold,
        verify_within: Millis::from_secs(300),
        controls: PolicyControls::ACTING,
        witnesses: Vec::new(),
    });
    Policy { name: name.to_owned(), indicator, condition, action, for_each: None, over: None }
}

const fn detection_condition(detection: Box<DetectorSpec>, hold: Millis) -> Condition {
    Condition::Detection { detection, hold }
}

fn genesis(policies: Vec<Policy>) -> Genesis {
    let id = TargetId::new("pool").expect("a valid name");
    let agent = quorate_backtest::agent_key(&id).public();
    let target = Target {
        id,
        kind: TargetKind::Pool { initial: 3, min: 2, max: 12, max_step: 3 },
        cooldown: Millis::from_secs(120),
        plans_per_hour: 6,
        owner: quorate_backtest::OWNER_NAME.to_owned(),
        agent,
        seen: Vec::new(),
        labels: Default::default(),
        mode: PolicyMode::Act,
    };
    Genesis {
        rules: Rules::NEWEST,
        parameters: Parameters::for_window(WINDOW),
        targets: vec![target],
        sources: Vec::new(),
        policies,
        instances: Default::default(),
        relays: Vec::new(),
        governance: quorate_documents::governance::Governance::default(),
    }
}

/// Returns a genesis with the policies of `examples/policies/airflow.toml`, a policy that releases slots, and
/// detectors on finished tasks.
fn airflow_genesis() -> Genesis {
    let scheduled =
        || indicator("airflow.pool.scheduled_slots", Some(("pool_name", "extract_pool")), Statistic::Last);
    let open = indicator("airflow.pool.open_slots", Some(("pool_name", "extract_pool")), Statistic::Last);
    let heartbeat = indicator("airflow.scheduler_heartbeat", None, Statistic::Increase);
    let finished = |state| indicator("airflow.ti.finish", Some(("state", state)), Statistic::Increase);
    let past = |side, enter, leave, hold| Condition::Threshold {
        side,
        enter: Quantity::from_i64(enter),
        leave: Quantity::from_i64(leave),
        hold: Millis::from_secs(hold),
    };
    let burns = DetectorSpec::BurnRate {
        objective: Quantity::from_nanos(999_900_000),
        of: indicator("airflow.ti.finish", None, Statistic::Increase),
    };
    let limit = DetectorSpec::Limit { limit: Quantity::from_i64(100), within: Millis::from_secs(3600) };
    genesis(vec![
        policy("backlog", scheduled(), past(ThresholdSide::Above, 20, 5, 0), Some(ActionKind::AddSlots(3))),
        policy("idle", open, past(ThresholdSide::Above, 4, 3, 60), Some(ActionKind::AddSlots(-2))),
        policy("silent", heartbeat, Condition::Absence { after_milli_intervals: 1500 }, None),
        policy("burns", finished("failed"), detection_condition(Box::new(burns), Millis::ZERO), None),
        policy("fills", scheduled(), detection_condition(Box::new(limit), Millis::ZERO), None),
        policy(
            "stalls",
            finished("success"),
            detection_condition(
                Box::new(DetectorSpec::Stall { backlog: scheduled() }),
                Millis::from_secs(20),
            ),
            None,
        ),
    ])
}

/// Returns a genesis with every detector that learns a baseline. Two of the policies have an action.
fn latency_genesis() -> Genesis {
    let detector = |name, detection, change| {
        let latency = indicator("request.latency", None, Statistic::Last);
        policy(name, latency, detection_condition(Box::new(detection), Millis::ZERO), change)
    };
    genesis(vec![
        detector("novelty", DetectorSpec::Novelty, Some(ActionKind::AddSlots(2))),
        detector("holt", DetectorSpec::Holt, None),
        detector("range", DetectorSpec::Range, None),
        detector("level-shift", DetectorSpec::LevelShift, Some(ActionKind::SetSlots(2))),
    ])
}

/// Returns a genesis with a goal that reads the backlog and the named series of a [`QueuePlant`].
fn goal_genesis(names: &[&str]) -> Genesis {
    let series =
        |name, statistic| names.contains(&name).then(|| indicator(&format!("queue.{name}"), None, statistic));
    let arrivals = series("arrivals", Statistic::Increase);
    let goal = Goal {
        wait: ALLOWED_WAIT,
        counts_arrivals: arrivals.is_some(),
        work: series("work_seconds", Statistic::Increase),
        completions: series("completions", Statistic::Increase),
        backlog: indicator("queue.depth", None, Statistic::Last),
        running: series("running", Statistic::Last),
        startup: Goal::DEFAULT_STARTUP,
        concurrency: 1,
        brake: None,
    };
    let main = arrivals.unwrap_or_else(|| goal.backlog.clone());
    let mut policy = policy("goal", main, Condition::Goal(Box::new(goal)), Some(ActionKind::Scale));
    policy.action.as_mut().expect("the policy has an action").cooldown = WINDOW;
    let mut genesis = genesis(vec![policy]);
    let pool = &mut genesis.targets[0];
    pool.kind = TargetKind::Pool { initial: 3, min: 1, max: 100, max_step: 100 };
    pool.cooldown = WINDOW;
    pool.plans_per_hour = 120;
    genesis
}

/// A readable log of a backtest: every plan, and the start and end of every finding.
#[derive(Default)]
struct BacktestLog {
    lines: Vec<String>,
    /// The findings that were active in the previous control cycle, keyed by policy and symptom.
    active: BTreeMap<(String, &'static str), String>,
}

impl BacktestLog {
    fn push(&mut self, at: Millis, text: &str) {
        self.lines.push(format!("{:>6} s  {text}", at.as_millis() / 1_000));
    }

    fn update_findings(&mut self, at: Millis, findings: &[Finding]) {
        let mut previous = std::mem::take(&mut self.active);
        for finding in findings {
            let policy = finding.policy.as_deref().unwrap_or("(no policy)");
            let key = (policy.to_owned(), finding.symptom.as_str());
            if previous.remove(&key).is_none() {
                self.push(at, &format!("start {policy}: {finding}"));
            }
            self.active.insert(key, finding.to_string());
        }
        for ((policy, _), last) in previous {
            self.push(at, &format!("end   {policy}: last {last}"));
        }
    }
}

/// Runs a backtest and compares it with its transcript. Returns the totals of plans and findings, and the
/// digest.
fn check_backtest(
    name: &str,
    rules: Rules,
    genesis: Genesis,
    mut plant: impl BacktestPlant,
    replicas: usize,
) -> (String, String) {
    let genesis = &Genesis { rules, ..genesis };
    let settings = BacktestSettings { replicas, step: WINDOW, at_most: Millis::from_secs(1_000_000) };
    let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
    let mut findings_digest = Digest::ZERO;
    let mut log = BacktestLog::default();
    let mut watch = |event: BacktestEvent<'_>| match event {
        BacktestEvent::Decided(at, decided) => {
            for finding in &decided.findings {
                *counts.entry(finding.symptom.as_str()).or_default() += 1;
            }
            findings_digest = Digest::of_value(&(findings_digest, &decided.findings));
            log.update_findings(at, &decided.findings);
        }
        BacktestEvent::Logged(at, plan) => {
            log.push(at, &format!("plan  {}: {} (rollback: {})", plan.target, plan.desired, plan.rollback));
        }
        BacktestEvent::Answered(..) => {}
    };
    let finished =
        quorate_backtest::run(genesis, settings, &mut plant, &mut watch).expect("the settings are valid");
    let digest = Digest::of_value(&(findings_digest, finished.digest)).to_string()[..23].to_owned();
    let counts: Vec<String> = counts.iter().map(|(symptom, count)| format!("{count} {symptom}")).collect();
    let totals = format!("{} plans; {}", finished.plans, counts.join(", "));
    log.lines.push(totals.clone());
    transcript::assert_matches_transcript(&format!("{name}-rules-{}", rules.number()), &log.lines, &digest);
    (totals, digest)
}

#[test]
fn a_recorded_incident_leads_to_the_same_bytes_on_every_machine() {
    // The digests are also pinned here, where `just transcripts` cannot rewrite them.
    let pinned = [
        (Rules::One, "7bc3b9e16af893c8a16622f"),
        (Rules::Two, "7620ca4a79930a7d916dda5"),
        (Rules::Three, "ab815b4fb13906cd6700627"),
        (Rules::Four, "e411fc4d1ef87abd4f96940"),
    ];
    for (rules, expected) in pinned {
        let (totals, digest) =
            check_backtest("airflow", rules, airflow_genesis(), ReplayPlant::from_csv(AIRFLOW_CSV, 12), 4);
        // Under rules 4, some readings are unknown during the first lookback.
        let unknown = if rules.tracks_senders() { ", 16 unconfirmed" } else { "" };
        let burns = if rules.learns_from_quiet_periods() { 280 } else { 271 };
        assert_eq!(
            totals,
            format!("18 plans; 48 absence, {burns} burn-rate, 264 threshold{unknown}"),
            "{rules}"
        );
        assert_eq!(digest, expected, "{rules}");
    }
}

#[test]
fn learning_detectors_lead_to_the_same_bytes_on_every_machine() {
    let pinned = [
        (Rules::One, "8 plans; 2 holt, 2 level-shift, 6 novelty, 3 range", "28a42eb8e3effc6db150c29"),
        (Rules::Two, "8 plans; 2 level-shift, 6 novelty, 1248 outlier", "0255d4dfa0c00f839ab4f6b"),
        (Rules::Three, "8 plans; 2 level-shift, 6 novelty, 1248 outlier", "23eec488fc105b88717877e"),
        (Rules::Four, "8 plans; 2 level-shift, 6 novelty, 1248 outlier", "9f2b2a8c044c8bd7cc55839"),
    ];
    for (rules, totals, digest) in pinned {
        let found = check_backtest("latency", rules, latency_genesis(), generated_latency(), 1);
        assert_eq!(found, (totals.to_owned(), digest.to_owned()), "{rules}");
    }
}

#[test]
fn goals_lead_to_the_same_bytes_on_every_machine() {
    let counters = ["arrivals", "work_seconds", "completions"];
    let pinned: [(&str, Rules, &[&str], &str); _] = [
        ("goal", Rules::Three, &counters, "4bf083d3f9339ae54d6ffe1"),
        ("goal", Rules::Four, &counters, "0f7708de94423a30181f8f6"),
        ("goal-derived", Rules::Four, &["completions", "running"], "d82cf683c1c30592c10bf6f"),
        ("goal-gauges", Rules::Four, &["running"], "3b391cccaeb80e1823cd7a6"),
    ];
    for (name, rules, series, expected) in pinned {
        let (_, digest) = check_backtest(name, rules, goal_genesis(series), generated_queue(), 1);
        assert_eq!(digest, expected, "{name} under {rules}");
    }
}
