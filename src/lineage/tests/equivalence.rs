//! Compares live and offline detection on random streams of Airflow, Spark and dbt events.
//!
//! Live detection cannot see future events. It must report every hazard in the whole recording, but only
//! hazards that the events so far support.

use proptest::{collection::vec, prelude::*, sample::select, test_runner::RngSeed};
use serde_json::{Value, json};
use std::collections::BTreeSet;

use super::{
    APPEND_SQL, Edit as _, READ_SQL, READ_THEN_UPDATE_SQL, REBUILD_SQL, complete_event, decode_events,
    lost::{LineagePipeline, unknown_dataset_names},
    run_event, start_event, time_at_second,
};
use crate::{
    Confidence, Hazard, HazardKind, analyze_recording, offline::analyze_with_options,
    races::RaceSearchOptions,
};

const SAMPLE_STATEMENTS: [&str; 7] = [
    REBUILD_SQL,
    READ_THEN_UPDATE_SQL,
    APPEND_SQL,
    READ_SQL,
    "",
    "DELETE FROM t",
    "UPDATE t SET n = 1 WHERE day = 1",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WorkflowShape {
    Plain,
    /// A run that names its data set only in its end event.
    NamedAtEnd,
    Versioned,
    /// Two tasks of a DAG run, the second downstream of the first.
    Tasks,
    /// A task whose first attempt reports its end after the second has started.
    Retried,
    /// A task that runs a Spark job. Only the job reports the SQL.
    Wrapped,
    /// Two dbt models whose events are sent when the command ends.
    Dbt,
    /// Like `Dbt`, but the START event of the dbt command itself is also sent only when the command ends.
    DbtAtEnd,
    /// A dbt model whose SQL is reported by two child runs.
    DbtStatements,
}

#[derive(Clone, Debug)]
struct Workflow {
    shape: WorkflowShape,
    begin: u64,
    length: u64,
    sql: [&'static str; 2],
    /// The type of the last event, or none if the run is killed.
    ending: Option<&'static str>,
    /// The delivery delay of all of the workflow's events, in seconds.
    delay: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DeliveryFault {
    None,
    Repeated(u64),
    Delayed(u64),
    Invalid,
}

impl Workflow {
    /// Returns the workflow's events, each with the second at which it is sent. Each step of the workflow
    /// lasts `scale` seconds.
    fn events(&self, name: &str, scale: u64) -> Vec<(u64, Value)> {
        let [t0, t1, t2, t3] = [0, 1, 2, 3].map(|step| (self.begin + step * self.length) * scale + 1);
        let ([first, second], [a, b]) = (self.sql, ["a", "b"].map(|run| format!("{name}.{run}")));
        let last = |second, run: &str| self.ending.map(|kind| (second, run_event(second, kind, run)));
        let starts = |second, run: &str, sql| (second, start_event(second, run, sql));
        let task = |(second, event): (u64, Value), id, upstream| (second, event.task(name, id, upstream));
        let within = |(second, event): (u64, Value), parent| (second, event.within(parent));
        let (opens, closes) = ((t0, run_event(t0, "START", name)), (t3, complete_event(t3, name)));
        let mut events = match self.shape {
            WorkflowShape::Plain => {
                return [Some(starts(t0, &a, first)), last(t3, &a)].into_iter().flatten().collect();
            }
            WorkflowShape::NamedAtEnd => {
                return vec![opens, (t3, start_event(t3, name, first).with("eventType", "COMPLETE"))];
            }
            WorkflowShape::Versioned => {
                let table = |version| {
                    let table = start_event(0, "", "")["outputs"].clone();
                    table.with("0.facets.version.datasetVersion", version)
                };
                let ends = complete_event(t3, &a).with("outputs", table(name));
                let reads = start_event(t0, &a, READ_THEN_UPDATE_SQL).with("inputs", table("1"));
                return vec![(t0, reads), (t3, ends)];
            }
            WorkflowShape::Tasks => {
                let later = task(starts(t2, &b, second), "b", "['a']");
                vec![task(starts(t0, &a, first), "a", "[]"), (t1, complete_event(t1, &a)), later]
            }
            WorkflowShape::Retried => {
                let attempt = |(second, event): (u64, Value)| {
                    (second, event.with("job.name", "retried").task(name, "a", "[]"))
                };
                let events = [starts(t0, &a, first), starts(t1, &b, first), (t2, complete_event(t2, &b))];
                let events = events.into_iter().chain(last(t3, &a)).map(attempt);
                return [opens].into_iter().chain(events).chain([closes]).collect();
            }
            WorkflowShape::Wrapped => {
                let wrapper = task(starts(t0, &b, ""), "b", "[]");
                vec![wrapper, within(starts(t0, &a, first), &b), (t1, complete_event(t1, &a))]
            }
            WorkflowShape::Dbt | WorkflowShape::DbtAtEnd => {
                let models = [
                    start_event(t0, &a, first),
                    start_event(t2, &b, second),
                    complete_event(t1, &a),
                    complete_event(t3, &b),
                ];
                let late = models.into_iter().map(|event| (t3, event.within(name)));
                let opens = (if self.shape == WorkflowShape::Dbt { t0 } else { t3 }, opens.1);
                let events = [opens].into_iter().chain(late).chain([closes]);
                let as_dbt = |event: Value| event.with("job.facets.jobType.integration", "DBT");
                return events.map(|(at, event)| (at, as_dbt(event))).collect();
            }
            WorkflowShape::DbtStatements => {
                let statement = |second, run: &str, sql| {
                    (second, run_event(second, "START", run).within(&b).with("job.facets.sql.query", sql))
                };
                let (one, other) = (format!("{name}.1"), format!("{name}.2"));
                vec![
                    within(starts(t0, &b, ""), name),
                    statement(t0, &one, first),
                    (t1, complete_event(t1, &one)),
                    statement(t2, &other, second),
                    (t2, complete_event(t2, &other)),
                ]
            }
        };
        events.insert(0, opens);
        events.extend(last(t3, &b).into_iter().chain([closes]));
        events
    }
}

fn arbitrary_workflow() -> impl Strategy<Value = Workflow> {
    use WorkflowShape::{
        Dbt, DbtAtEnd, DbtStatements, NamedAtEnd, Plain, Retried, Tasks, Versioned, Wrapped,
    };
    let shapes =
        select(&[Plain, NamedAtEnd, Versioned, Tasks, Retried, Wrapped, Dbt, DbtAtEnd, DbtStatements][..]);
    let endings = select(&[Some("COMPLETE"), Some("COMPLETE"), Some("FAIL"), None][..]);
    let (sql, delays) =
        ([select(&SAMPLE_STATEMENTS[..]), select(&SAMPLE_STATEMENTS[..])], select(&[0, 0, 9, 40, 590][..]));
    (shapes, 0..12_u64, 1..4_u64, sql, endings, delays).prop_map(
        |(shape, begin, length, sql, ending, delay)| Workflow { shape, begin, length, sql, ending, delay },
    )
}

fn arbitrary_delivery_faults() -> impl Strategy<Value = Vec<DeliveryFault>> {
    let repeated = || (0..8_000_u64).prop_map(DeliveryFault::Repeated);
    let harmless = prop_oneof![4 => Just(DeliveryFault::None), 1 => repeated()];
    let any = prop_oneof![
        16 => Just(DeliveryFault::None), 1 => repeated(), 2 => (0..2_000_u64).prop_map(DeliveryFault::Delayed), 1 => Just(DeliveryFault::Invalid)
    ];
    prop_oneof![vec(harmless, 32), vec(any, 32)]
}

/// The kind of a race, and its two runs.
type RaceIdentity = (HazardKind, BTreeSet<Option<String>>);

fn race_identities(hazards: &[Hazard]) -> BTreeSet<RaceIdentity> {
    hazards
        .iter()
        .map(|it| (it.kind, it.runs.iter().take(2).map(|run| run.run_id.clone()).collect()))
        .collect()
}

fn restart(replica: &LineagePipeline) -> LineagePipeline {
    let state = (&replica.inbox, &replica.tracker, replica.tracker.history(), replica.inbox.seen_events());
    let bytes = borsh::to_vec(&state).expect("it is in memory");
    let (inbox, tracker, history, seen) = borsh::from_slice(&bytes).expect("it is whole");
    let mut replica = LineagePipeline { inbox, tracker };
    replica.tracker.restore_history(history);
    replica.inbox.restore_seen_events(seen);
    replica.inbox.sync_with_tracker(&replica.tracker);
    replica
}

proptest! {
    // `PROPTEST_CASES` continues the same sequence of cases.
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn live_detection_finds_the_same_hazards_as_offline_or_marks_the_data_set_as_unknown(
        workflows in vec(arbitrary_workflow(), 2..5),
        scale in select(&[1_u64, 20, 400, 3_000][..]),
        faults in arbitrary_delivery_faults(),
        restart_at in 0..40_usize,
    ) {
        let (mut sent, mut arrivals, mut is_within_limits) = (Vec::new(), Vec::new(), true);
        for (number, workflow) in workflows.iter().enumerate() {
            // A command's end must arrive within ten minutes of its time, and its models with it.
            let is_dbt = matches!(workflow.shape, WorkflowShape::Dbt | WorkflowShape::DbtAtEnd);
            let delay = if is_dbt { workflow.delay.min(40) } else { workflow.delay };
            is_within_limits &= workflow.shape != WorkflowShape::DbtAtEnd || 3 * workflow.length * scale < 3 * 3_600;
            for (second, event) in workflow.events(&format!("w{number}"), scale) {
                let (second, fault) = (second + delay, faults[sent.len() % faults.len()]);
                is_within_limits &= matches!(fault, DeliveryFault::None | DeliveryFault::Repeated(_));
                match fault {
                    DeliveryFault::None => arrivals.push((second, event.clone())),
                    DeliveryFault::Repeated(after) => arrivals.extend([second, second + after].map(|at| (at, event.clone()))),
                    DeliveryFault::Delayed(by) => arrivals.push((second + by, event.clone())),
                    DeliveryFault::Invalid => arrivals.push((second, event.clone().with("eventTime", json!(null)))),
                }
                sent.push(event);
            }
        }
        // Windows in which nothing can change are joined, to keep the test fast.
        let closes = arrivals.iter().flat_map(|(second, _)| [10, 20, 30, 330, 620].map(|after| second / 10 * 10 + after));
        let (mut replica, mut counted, mut live, mut was_unknown) = (LineagePipeline::new(), Vec::new(), BTreeSet::new(), false);
        let mut previous = 0;
        for (window, close) in closes.collect::<BTreeSet<u64>>().into_iter().enumerate() {
            let mut due = Vec::from_iter(arrivals.iter().filter(|(second, _)| (previous..close).contains(second)));
            due.sort_by_key(|(second, _)| *second);
            due.into_iter().for_each(|(second, event)| _ = replica.post(*second, std::slice::from_ref(event)));
            previous = close;
            if window == restart_at {
                replica = restart(&replica);
            }
            let events = replica.inbox.take_before(time_at_second(close - 10));
            counted.extend(events.iter().cloned());
            let measured = replica.tracker.advance(events, time_at_second(close - 10));
            replica.inbox.sync_with_tracker(&replica.tracker);
            // A window reports at most eight example hazards.
            prop_assume!(measured.witnesses.len() < 8);
            let (new, is_unknown) = (race_identities(&measured.witnesses), !unknown_dataset_names(&measured).is_empty());
            prop_assert!(!is_unknown || !is_within_limits, "unknown at {close} s");
            if !new.is_empty() && !is_unknown {
                let so_far = analyze_with_options(counted.clone(), RaceSearchOptions { least: Confidence::Observed, is_live: true });
                prop_assert!(new.is_subset(&race_identities(&so_far.hazards)), "{new:?} is a false race at {close} s");
            }
            was_unknown |= is_unknown;
            live.extend(new);
        }
        let offline = race_identities(&analyze_recording(decode_events(&sent), Confidence::Observed).hazards);
        prop_assert!(was_unknown || offline.is_subset(&live), "{:?} is missed", offline.difference(&live));
    }
}
