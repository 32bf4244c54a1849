//! Compares every kind of message with `tests/data/pages.txt`. `QUORATE_WRITE_REFERENCES=1` writes that file.

use std::{collections::BTreeSet, env, fmt::Write as _, fs};

use super::{
    bodies::{ExportTimes, with_unit},
    page_lifecycle::ended,
    pages::submit_request,
    phone::{Phone, sender},
    timeline::{START_TIME, ScenarioWindow},
};
use quorate_documents::{fixtures::operator_keys, plan::DesiredState};
use quorate_explain::problems::{Fault, ProblemKind as Kind, Subject};
use quorate_knowledge::operator_request::{OperatorAction, StopMode, TargetSelection};
use quorate_pager::own_incidents;
use quorate_paging::{Event, Failure, Labels, Silence};
use quorate_types::{Millis, TargetId};

const SNAPSHOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/pages.txt");

const QUEUED: &str = "
[[policy]]
name = 'backlog'
series = { source = 'airflow', name = 'airflow.queued_tasks' }
statistic = 'last'
when = { above = 20, until = 5, for = '3m' }
then = { target = 'airflow/pool/extract', add_slots = 3, risk = 'low', mode = 'act' }
[[target]]
id = 'airflow/pool/extract'
pool = { initial = 3, min = 1, max = 6, max_step = 3 }
cooldown = '1m'
plans_per_hour = 9
";

const FAILING: &str = "
[[policy]]
name = 'keeps-failing'
page = true
when.failing = { failures = { source = 'airflow', name = 'failed' }, successes = { source = 'airflow', name = 'succeeded' }, times = 3 }
then = { target = 'airflow/dag/etl', pause = true, risk = 'low', mode = 'act' }
[[target]]
id = 'airflow/dag/etl'
switch.initially = 'running'
cooldown = '1m'
plans_per_hour = 9
";

fn phone(source: &'static str, policy: &str) -> Phone {
    Phone { source, ..Phone::new(policy) }
}

fn paging(source: &'static str, name: &str, metric: &str, rest: &str) -> Phone {
    phone(
        source,
        &format!(
            "[[policy]]\nname = '{name}'\npage = true\nseries = {{ source = '{source}', name = '{metric}' }}\n{rest}"
        ),
    )
}

fn gauge(
    name: &str,
    value: u32,
) -> impl Fn(ScenarioWindow) -> Vec<opentelemetry_proto::tonic::metrics::v1::Metric> {
    move |at| vec![ExportTimes::new(at).gauge(name, &[], value)]
}

fn acting_policies() -> Vec<Phone> {
    let mut at_maximum = phone("airflow", QUEUED);
    at_maximum.run(70, gauge("airflow.queued_tasks", 80)).run(20, gauge("airflow.queued_tasks", 0));
    at_maximum.run(90, gauge("other", 1));

    let mut with_gaps = phone("airflow", QUEUED);
    with_gaps.run(70, |at| gauge(if at.window % 20 < 10 { "airflow.queued_tasks" } else { "other" }, 80)(at));
    let until = with_gaps.at().time().plus(Millis::from_secs(3_600));
    with_gaps
        .dispatcher
        .set_silence(Silence { name: "extract".to_owned(), until, reason: String::new() }, START_TIME);
    with_gaps.run(1, gauge("other", 1));

    let reduction = QUEUED
        .replace("add_slots = 3", "add_slots = -2, if_worse = 'keep'")
        .replace("airflow.queued_tasks", "database_load_percent");
    let mut reduced = phone("airflow", &reduction);
    reduced.run(70, gauge("database_load_percent", 97));

    let mut paused = phone("airflow", FAILING);
    let failures = |at: ScenarioWindow| {
        let times = ExportTimes::new(at);
        vec![times.counter("failed", &[], (at.window / 6).min(3)), times.counter("succeeded", &[], 0)]
    };
    paused.run(40, failures);
    let targets = TargetSelection::These([TargetId::new("airflow/dag/etl").expect("a valid name")].into());
    let at = paused.at();
    submit_request(
        &mut paused.replica,
        at,
        &operator_keys()[0],
        OperatorAction::Stop { targets, mode: StopMode::Hold },
    );
    paused.run(2, failures);

    let mut resumed = phone("airflow", FAILING);
    resumed.run(40, failures);
    let running =
        [(TargetId::new("airflow/dag/etl").expect("a valid name"), DesiredState::Running {})].into();
    let now = resumed.at().time();
    resumed.replica.report(&running, now);
    resumed.run(20, failures);
    vec![at_maximum, with_gaps, reduced, paused, resumed]
}

fn paging_policies() -> Vec<Phone> {
    let threshold = "statistic = 'last'\ncombine = 'max'\nwhen = { above = 5, until = 4 }";
    let mut deployment = paging("prefect", "runs-keep-failing", "prefect.failures_in_a_row", threshold);
    let failures =
        |at| ExportTimes::new(at).gauge("prefect.failures_in_a_row", &[("deployment", "bad-deploy")], 5);
    deployment.run(3, |at| vec![failures(at)]);
    let other = gauge("other", 1);
    deployment.run(1, |at| [other(at), vec![ended(failures(at))]].concat()).run(15, &other);

    let mut silent = paging(
        "airflow",
        "scheduler-silent",
        "airflow.scheduler_heartbeat",
        "statistic = 'increase'\nwhen = { inactive = '3m' }",
    );
    silent.run(40, |at| {
        vec![ExportTimes::new(at).counter("airflow.scheduler_heartbeat", &[], at.window.min(10))]
    });

    let mut slow = paging(
        "airflow",
        "tasks-are-slow",
        "airflow.task_duration",
        "statistic = 'mean'\nwhen = { above = 1000, until = 500 }",
    );
    slow.run(5, |at| {
        vec![with_unit("ms", ExportTimes::new(at).timer("airflow.task_duration", &[], at.window))]
    });

    let mut stuck = phone(
        "airflow",
        "[[policy]]\nname = 'tasks-do-not-start'\npage = true\nwhen = { expr = 'running_tasks <= 0 && queued_tasks >= 1' }
        inputs.running_tasks = { source = 'airflow', name = 'running', statistic = 'last' }
        inputs.queued_tasks = { source = 'airflow', name = 'queued', statistic = 'last' }",
    );
    stuck.run(3, |at| [gauge("running", 0)(at), gauge("queued", 12)(at)].concat());

    let two = QUEUED.to_owned()
        + "[[policy]]\nname = 'disk-full'\npage = true\nseries = { source = 'airflow', name = 'disk' }\n"
        + threshold;
    let mut lost_source = phone("airflow", &two);
    lost_source
        .run(70, |at| [gauge("airflow.queued_tasks", 0)(at), gauge("disk", 0)(at)].concat())
        .run(90, |_| Vec::new());
    vec![deployment, silent, slow, stuck, lost_source]
}

/// Returns one fault of each kind that pages, other than those of a policy.
fn faults() -> Vec<Fault> {
    let replica = || Subject::Replica("r3".to_owned());
    let dag = |name| Subject::Target(format!("airflow/dag/{name}"));
    let template = || Subject::Policy("keeps-failing".to_owned());
    vec![
        Fault::new(Kind::QuorumLost, Subject::Cluster, ""),
        Fault::new(
            Kind::TimeAhead,
            Subject::Cluster,
            "it never goes back, so the loop resumes at 2027-01-15 09:00:00 UTC",
        ),
        Fault::new(Kind::Stalled, Subject::Cluster, "too few replicas report their telemetry"),
        Fault::new(Kind::Restarting, replica(), "it has started 5 times in 160 s")
            .since(Some(START_TIME.minus(Millis::from_secs(150)))),
        Fault::new(Kind::DiskFull, replica(), "97 MiB are free"),
        Fault::new(Kind::PollFailing, replica(), "the metric dagster.failing_triggers is missing")
            .details(["cannot read the schedules and sensors: this schedule has no next date".to_owned()]),
        Fault::new(Kind::WatcherDown, replica(), "no pipeline is being checked"),
        Fault::new(Kind::ReplicaDown, replica(), "the cluster has no replica to spare")
            .details(["its peers cannot connect to r3 at 10.0.0.4:7100".to_owned()]),
        Fault::new(Kind::Evidence, replica(), "double_vote"),
        Fault::new(Kind::Alarm, replica(), "it refuses a recovery root"),
        Fault::new(
            Kind::Threat,
            Subject::Cluster,
            "more replicas are suspected than the cluster can tolerate",
        ),
        Fault::new(Kind::Expiring, replica(), "the certificate expires on 2027-01-17 12:00:00 UTC"),
        Fault::new(Kind::PolicyHalted, template(), "its plans did not help or were undone"),
        Fault::new(
            Kind::PauseCap,
            template(),
            "12 of 40 targets are paused or have the symptom, so look for a common cause",
        ),
        Fault::new(Kind::NotRestored, dag("etl"), "proposal 3 has not returned it to running"),
        Fault::new(
            Kind::UntrackedPause,
            dag("etl"),
            "it was found paused after a failed request, a recovery or a removal",
        ),
    ]
}

fn other_messages() -> Vec<Phone> {
    let template = FAILING
        .replace("target = 'airflow/dag/etl', ", "")
        .replace("page = true", "for_each = { target = 'airflow/dag/*' }");
    let (template, target) = template.split_at(template.find("[[target]]").expect("it has a target"));
    let names = ["billing", "etl", "orders", "sales", "stock"];
    let template = template.to_owned() + &names.map(|name| target.replace("etl", name)).concat();
    let healthy = |at| {
        vec![
            ExportTimes::new(at).counter("failed", &[], 0),
            ExportTimes::new(at).counter("succeeded", &[], 0),
        ]
    };
    let with_faults = |faults| {
        let mut phone = Phone { faults, ..phone("airflow", &template) };
        phone.run(62, healthy);
        phone
    };
    let mut phones = Vec::from_iter(faults().into_iter().map(|fault| with_faults(vec![fault])));
    phones.iter_mut().for_each(|phone| phone.messages.drain(..phone.messages.len() - 1).for_each(drop));

    let paused = |name| Fault::new(Kind::UntrackedPause, Subject::Target(format!("airflow/dag/{name}")), "");
    let mut flood = with_faults(Vec::from(names.map(paused)));
    flood.faults.truncate(3);
    flood.run(8, healthy).messages.drain(..3);

    let agent = Fault::new(Kind::NoAgent, Subject::Target("airflow/dag/etl".to_owned()), "");
    let database = Fault::new(Kind::DatabaseFailing, Subject::Replica("r0".to_owned()), "unreachable");
    let mut own = with_faults(vec![agent, database]);
    let failure = Failure {
        since: START_TIME,
        is_lasting: true,
        error: "it responded with 400 Bad Request: Invalid routing key".to_owned(),
    };
    own.own_incidents = vec![
        own_incidents::failing_destination("pagerduty", &failure),
        own_incidents::hung_sender(&sender(), START_TIME.plus(Millis::from_secs(500))),
        own_incidents::failed_sender(
            &sender(),
            "cannot write the journal: no space is left".to_owned(),
            own.at().time(),
        ),
        own_incidents::test(own.at().time()),
    ];
    own.dispatcher.push_event(&Event {
        subject: Labels::default(),
        is_routine: true,
        time: own.at().time(),
        title: "Applied",
        text: "the agent applied plan 12 to airflow/pool/extract: 3 -> 6 slots. Policy: backlog.".to_owned(),
        command: "quorate history --target airflow/pool/extract".to_owned(),
    });
    own.run(1, healthy).own_incidents.pop();
    own.run(1, healthy);
    phones.extend([flood, own]);
    phones
}

#[test]
fn every_kind_of_message_leads_with_the_broken_thing_and_equals_the_snapshot() {
    let mut snapshot = "Every kind of message, as plain text. The tests write this file.\n".to_owned();
    let mut seen = BTreeSet::new();
    for phone in [acting_policies(), paging_policies(), other_messages()].iter().flatten() {
        for (_, headline) in phone.pages() {
            let has_jargon =
                ["policy", "symptom", "window", ">=", "<="].iter().any(|word| headline.contains(word));
            assert!(!has_jargon, "{headline}");
        }
        for (.., text) in &phone.messages {
            if seen.insert(text.clone()) {
                writeln!(snapshot, "\n--- {}\n{text}", seen.len()).expect("a string can grow");
            }
        }
    }
    // A test of `quorate-watch` writes the rest.
    let stored = fs::read_to_string(SNAPSHOT).expect("the snapshot exists");
    snapshot.push_str(&stored[stored.find("\n=== ").unwrap_or(stored.len())..]);
    if env::var_os("QUORATE_WRITE_REFERENCES").is_some() {
        fs::write(SNAPSHOT, &snapshot).expect("the snapshot can be written");
    }
    assert_eq!(snapshot, fs::read_to_string(SNAPSHOT).expect("the snapshot exists"));
}
