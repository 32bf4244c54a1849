//! Golden digests: recorded inputs through the production monitors, fold, analysis, planning and certificates, to the same
//! bytes on every machine and however the program was compiled. `just determinism` runs this at every level of
//! optimisation; the simulator's package runs it in its release build. Invariant: it needs nothing but the pure library.
//!
//! A digest holds every plan that was logged, every finding, and the replicated state at the end. It changes when one of their
//! encodings does, or a rule; then the new one stands in the failure's text. Those of rules 1 are released and never change. Whoever
//! changes what the state or a detector remembers raises the `version` in `knowledge::fold::state::encoding` as well.

use std::collections::BTreeMap;

use quorate::{
    backtest::{
        self, Event, Plant, PlantFailure, Settings,
        protocol::{Attribute, Order, PlantAnswer, Sample, SampleKind, Span, VERSION},
    },
    knowledge::{
        genesis::{Genesis, Parameters},
        observation::{AttributeValue, Attributes},
        plan::OnStale,
        policy::{
            Action, Change, Combine, Condition, Controls, Detection, Indicator, Mode, Policy, Risk, Selector,
            Side, Statistic, Target, TargetKind,
        },
        rules::Rules,
    },
    types::{Digest, Millis, Quantity, SourceId, TargetId},
};

const WINDOW: Millis = Millis::from_secs(10);

const AIRFLOW: &str = include_str!("determinism/airflow.csv");
const LATENCY: &str = include_str!("determinism/latency.csv");

/// A recording that answers every order with the next window's samples, several times over.
struct Recording {
    columns: Vec<Sample>,
    rows: Vec<Vec<Option<f64>>>,
    /// The next row, counted on over all times.
    next: usize,
    times: usize,
}

impl Recording {
    fn of(text: &str, times: usize) -> Self {
        let mut lines = text.lines().map(|line| line.split(',').skip(1));
        let columns = lines.next().expect("a header").map(column).collect();
        let value = |field: &str| (!field.is_empty()).then(|| field.parse().expect("a number"));
        Self { columns, rows: lines.map(|fields| fields.map(value).collect()).collect(), next: 0, times }
    }

    /// By how much a counter rises each time.
    fn rise(&self, column: usize) -> f64 {
        self.rows.iter().filter_map(|row| row[column]).fold(0.0, f64::max)
    }
}

/// A column's header: kind, name, and an attribute where there is one.
fn column(header: &str) -> Sample {
    let mut words = header.split(' ');
    let kind = match words.next() {
        Some("counter") => SampleKind::Counter,
        Some("gauge") => SampleKind::Gauge,
        other => panic!("{other:?} is not a kind"),
    };
    let name = words.next().expect("a name").to_owned();
    let attributes = words.map(|word| {
        let (name, value) = word.split_once('=').expect("an attribute");
        (name.to_owned(), Attribute::Text(value.to_owned()))
    });
    let source = SourceId::new("recorded").expect("a valid name");
    Sample { source, name, kind, value: 0.0, attributes: attributes.collect(), at_ms: None }
}

impl Plant for Recording {
    fn step(&mut self, order: &Order, _: Span) -> Result<PlantAnswer, PlantFailure> {
        let (time, row) = (self.next / self.rows.len(), self.next % self.rows.len());
        self.next += 1;
        let before = f64::from(u32::try_from(time).expect("a few times"));
        let sample = |(place, value): (usize, &Option<f64>)| {
            let column = &self.columns[place];
            let rise = if column.kind == SampleKind::Counter { before * self.rise(place) } else { 0.0 };
            value.map(|value| Sample { value: value + rise, ..column.clone() })
        };
        Ok(PlantAnswer {
            v: VERSION,
            now_ms: order.now_ms,
            samples: self.rows[row].iter().enumerate().filter_map(sample).collect(),
            done: self.next == self.rows.len() * self.times,
            account: None,
        })
    }
}

fn indicator(name: &str, attribute: Option<(&str, &str)>, statistic: Statistic) -> Indicator {
    let attribute = attribute.map(|(name, value)| (name.to_owned(), AttributeValue::Text(value.to_owned())));
    let attributes: Attributes = attribute.into_iter().collect();
    let selector = Selector { source: None, name: name.to_owned(), attributes };
    Indicator { selector, statistic, combine: Combine::Sum }
}

fn policy(name: &str, indicator: Indicator, condition: Condition, change: Option<Change>) -> Policy {
    let action = change.map(|change| Action {
        target: TargetId::new("pool").expect("a valid name"),
        change,
        cooldown: Millis::from_secs(300),
        expiry: Millis::from_secs(900),
        risk: Risk::Low,
        on_stale: OnStale::Hold,
        verify_within: Millis::from_secs(300),
        controls: Controls::ACTING,
        witnesses: Vec::new(),
    });
    Policy { name: name.to_owned(), indicator, condition, action, for_each: None, over: None }
}

const fn detects(detection: Box<Detection>, hold: Millis) -> Condition {
    Condition::Detection { detection, hold }
}

fn genesis(policies: Vec<Policy>) -> Genesis {
    let id = TargetId::new("pool").expect("a valid name");
    let agent = backtest::agent_key(&id).public();
    let target = Target {
        id,
        kind: TargetKind::Pool { initial: 3, min: 2, max: 12, max_step: 3 },
        cooldown: Millis::from_secs(120),
        plans_per_hour: 6,
        owner: backtest::OWNER.to_owned(),
        agent,
        seen: Vec::new(),
        labels: Default::default(),
        mode: Mode::Act,
    };
    Genesis {
        rules: Rules::NEWEST,
        parameters: Parameters::for_window(WINDOW),
        targets: vec![target],
        sources: Vec::new(),
        policies,
        instances: Default::default(),
    }
}

/// The policies of `examples/policies/airflow.toml`, one that gives slots back, and detectors over what is completed.
fn airflow() -> Genesis {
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
    let burns = Detection::BurnRate {
        objective: Quantity::from_nanos(999_900_000),
        of: indicator("airflow.ti.finish", None, Statistic::Increase),
    };
    let limit = Detection::Limit { limit: Quantity::from_i64(100), within: Millis::from_secs(3600) };
    genesis(vec![
        policy("backlog", scheduled(), past(Side::Above, 20, 5, 0), Some(Change::AddSlots(3))),
        policy("idle", open, past(Side::Above, 4, 3, 60), Some(Change::AddSlots(-2))),
        policy("silent", heartbeat, Condition::Absence { after_milli_intervals: 1500 }, None),
        policy("burns", finished("failed"), detects(Box::new(burns), Millis::ZERO), None),
        policy("fills", scheduled(), detects(Box::new(limit), Millis::ZERO), None),
        policy(
            "stalls",
            finished("success"),
            detects(Box::new(Detection::Stall { backlog: scheduled() }), Millis::from_secs(20)),
            None,
        ),
    ])
}

/// Every detector that learns what is usual, two of which act.
fn latency() -> Genesis {
    let detector = |name, detection, change| {
        let latency = indicator("request.latency", None, Statistic::Last);
        policy(name, latency, detects(Box::new(detection), Millis::ZERO), change)
    };
    genesis(vec![
        detector("novelty", Detection::Novelty, Some(Change::AddSlots(2))),
        detector("holt", Detection::Holt, None),
        detector("range", Detection::Range, None),
        detector("level-shift", Detection::LevelShift, Some(Change::SetSlots(2))),
    ])
}

/// What a recording came to under these rules: plans, findings, and the digest of all.
fn outcome(rules: Rules, genesis: Genesis, mut recording: Recording, replicas: usize) -> String {
    let genesis = &Genesis { rules, ..genesis };
    let settings = Settings { replicas, step: WINDOW, at_most: Millis::from_secs(1_000_000) };
    let mut findings: BTreeMap<&str, u32> = BTreeMap::new();
    let mut told = Digest::ZERO;
    let mut watch = |event: Event<'_>| {
        if let Event::Decided(_, decided) = event {
            for finding in &decided.findings {
                *findings.entry(finding.symptom.as_str()).or_default() += 1;
            }
            told = Digest::of_value(&(told, &decided.findings));
        }
    };
    let finished =
        backtest::run(genesis, settings, &mut recording, &mut watch).expect("the settings are sound");
    let digest = Digest::of_value(&(told, finished.digest)).to_string();
    let findings: Vec<String> =
        findings.iter().map(|(symptom, count)| format!("{count} {symptom}")).collect();
    format!("{} plans; {}; {}", finished.plans, findings.join(", "), &digest[..23])
}

#[test]
fn a_recorded_incident_leads_to_the_same_bytes_on_every_machine() {
    let pinned = [(Rules::One, "7bc3b9e16af893c8a16622f"), (Rules::Two, "7620ca4a79930a7d916dda5")];
    for (rules, digest) in pinned {
        let found = outcome(rules, airflow(), Recording::of(AIRFLOW, 12), 4);
        assert_eq!(found, format!("18 plans; 48 absence, 271 burn-rate, 264 threshold; {digest}"), "{rules}");
    }
}

#[test]
fn learning_detectors_lead_to_the_same_bytes_on_every_machine() {
    let pinned = [
        (Rules::One, "5 plans; 3 holt, 8 novelty, 3 range; 6fcbe45af60e6a55face41b"),
        (Rules::Two, "5 plans; 8 novelty, 20 outlier; 9608e287f46a892aaed8f5f"),
    ];
    for (rules, expected) in pinned {
        assert_eq!(outcome(rules, latency(), Recording::of(LATENCY, 1), 1), expected, "{rules}");
    }
}
