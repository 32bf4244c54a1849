//! Tests the conduct verdicts on adversaries and on honest replicas with faults, and that a false accusation
//! needs f + 1 accusers to succeed.

use quorate_knowledge::conduct::Motion;
use quorate_sim::{
    Scenario,
    adversary::AdversaryKind,
    conduct::{
        ConductRow, FAULT_DURATION_MS, FAULTY_REPLICA, fault_free_scenario, render_table, run_all_rows,
    },
    requests::schedule_conduct_vote,
    run,
};
use quorate_types::{Protocol, ReplicaIndex};
use std::{env, fs};

const DOC_PAGE_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../src/consensus/conduct/results.md");
const PAGE_HEADER: &str = "\
<!-- `just references` writes this page. -->

# Results for each adversary

This simulation runs HotStuff-2 with a fault in r1. [Conduct](README.md#the-simulation) gives its conditions.

";
const GENERATED_MARKER: &str = "<!-- written by `just references` -->\n";

#[test]
fn the_docs_list_the_verdict_for_each_adversary() {
    let rows: Vec<ConductRow> = run_all_rows(Protocol::HotStuff2).collect();
    for row in &rows {
        assert_eq!(row.outcome.violation, None, "{}", row.name);
        let hinders_the_next_leader = row.name == "`mutator`";
        assert!(
            hinders_the_next_leader
                || row.flagged_honest_replicas().iter().all(|noted| *noted == FAULTY_REPLICA),
            "{row}"
        );
        assert!(
            row.evidence_latency_ms() <= Some(5_000) && row.pattern_latency_ms() <= Some(10_000),
            "{row}"
        );
    }
    let seen = |name: &str| {
        let row = rows.iter().find(|row| row.name == name).expect("the table has this row");
        row.detections().into_iter().map(|(what, _)| what).collect::<Vec<_>>()
    };
    assert_eq!(seen("honest"), [""; 0]);
    assert_eq!(seen("honest, no link to r2"), ["unheard"], "a bad link is blamed on neither end");
    for (name, what) in [
        ("`silent`", "absent"),
        ("`double-voter`", "**double_vote**"),
        ("`vote-withholder`", "withholds_votes"),
        ("`lying-reporter`", "outlying_reports"),
        ("`forger`", "unsound_messages"),
        ("`stale-proposer`", "**invalid_certificate**"),
    ] {
        assert!(seen(name).iter().any(|seen| seen == what), "{name}: {:?}", seen(name));
    }
    let page = fs::read_to_string(DOC_PAGE_PATH).expect("the page of results is readable");
    let written = format!("{PAGE_HEADER}{GENERATED_MARKER}{}", render_table(&rows));
    if env::var_os("QUORATE_WRITE_REFERENCES").is_some() {
        fs::write(DOC_PAGE_PATH, &written).expect("the tree is writable");
    } else {
        assert_eq!(page, written, "run `just references`");
    }
}

/// Returns a scenario with false accusers and worst-case operators, who sign a quarantine of r0 regardless of
/// its owner's objections.
fn false_accusers_scenario(accusers: u16) -> Scenario {
    let everybody: Vec<_> = (0..7).map(ReplicaIndex::new).collect();
    let adversaries = (1..=accusers).map(|index| (ReplicaIndex::new(2 * index), AdversaryKind::FalseAccuser));
    let mut scenario =
        Scenario { adversaries: adversaries.collect(), ..fault_free_scenario(7, Protocol::HotStuff2) };
    scenario.errands.extend(schedule_conduct_vote(
        &Motion::Quarantine { replica: everybody[0] },
        FAULT_DURATION_MS - 10_000,
        &everybody,
    ));
    scenario
}

#[test]
fn quarantining_an_honest_replica_takes_more_than_f_false_accusers() {
    let outcome = run(false_accusers_scenario(2));
    assert_eq!(outcome.violation, None);
    assert_eq!(
        outcome.chronicle.facts().filter_map(|(_, fact)| fact.replica()).count(),
        0,
        "{:?}",
        outcome.chronicle
    );
    let violation =
        run(false_accusers_scenario(3)).violation.expect("f + 1 accusers cause a violation").to_string();
    assert!(
        violation
            .contains("a correct replica was penalized: response to misbehaviour of r0 started: quarantine"),
        "{violation}"
    );
}
