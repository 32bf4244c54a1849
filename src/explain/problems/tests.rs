//! Tests when problems page, how lists are merged, and how they become lines.

use super::{
    Fault, MergedProblem, Problem, ProblemKind as Kind, ServiceLevel, Severity, Subject, list_problems,
    merge, service_level, summarize,
};
use quorate_types::UnixMillis;

fn replica(name: &str) -> Subject {
    Subject::Replica(name.to_owned())
}

fn page(kind: Kind, subject: Subject, cause: &str) -> Problem {
    Problem { severity: Severity::Page, ..Problem::new(kind, subject, cause) }
}

fn unanswered(cause: &str) -> Problem {
    page(Kind::Unanswered, Subject::Policy("backlog".to_owned()), cause)
}

/// Merges the lists of the first replicas of a committee of four.
fn merged(lists: &[&[Problem]]) -> Vec<MergedProblem> {
    merge(&Vec::from_iter(["r0", "r1", "r2", "r3"].into_iter().zip(lists.iter().copied())), 1)
}

fn kinds(lists: &[&[Problem]]) -> Vec<(Kind, Severity)> {
    merged(lists).iter().map(|merged| (merged.problem.kind, merged.problem.severity)).collect()
}

#[test]
fn a_client_without_a_history_pages_only_for_the_kinds_without_a_delay() {
    for (kind, severity) in [
        (Kind::Evidence, Severity::Page),
        (Kind::QuorumLost, Severity::Warning),
        (Kind::Unanswered, Severity::Warning),
        (Kind::Held, Severity::Note),
    ] {
        let problems = list_problems(vec![Fault::new(kind, Subject::Cluster, "")]);
        assert_eq!(problems[0].severity, severity, "{kind:?}");
        assert!(severity != Severity::Page || service_level(&problems) != ServiceLevel::Full);
    }
}

#[test]
fn one_replica_of_four_can_neither_hide_nor_soften_a_page() {
    let honest = [unanswered("at its maximum")];
    let softened = [Problem { severity: Severity::Note, ..unanswered("all is well") }];
    for faulty in [&[][..], &softened] {
        for answers in 2..=4 {
            let lists = [faulty, &honest, &honest, &honest];
            assert_eq!(kinds(&lists[..answers]), [(Kind::Unanswered, Severity::Page)], "{answers} answers");
        }
    }
}

#[test]
fn one_replica_of_four_cannot_invent_a_problem_except_about_itself() {
    let lost = page(Kind::QuorumLost, Subject::Cluster, "");
    assert_eq!(kinds(&[&[lost.clone(), lost.clone()], &[], &[]]), [(Kind::Unconfirmed, Severity::Warning)]);
    let alarm = Problem {
        caused_by: Some(lost.key()),
        next: "resume".to_owned(),
        ..page(Kind::Alarm, replica("r1"), "")
    };
    assert_eq!(merged(&[&[alarm], &[], &[]])[0].problem, page(Kind::Alarm, replica("r0"), ""));
    let clock = page(Kind::WrongClock, replica("r0"), "");
    assert_eq!(kinds(&[&[clock], &[], &[]]), [(Kind::WrongClock, Severity::Warning)]);
    let warning = [Problem { severity: Severity::Warning, ..unanswered("") }];
    assert_eq!(kinds(&[&[unanswered("")], &warning, &warning]), [(Kind::Unanswered, Severity::Warning)]);
}

#[test]
fn a_text_that_one_replica_gives_is_not_the_headline() {
    let honest = [unanswered("at its maximum")];
    let forged = [Problem { next: "delete the journal".to_owned(), ..unanswered("r2 is faulty") }];
    assert_eq!(merged(&[&honest, &honest, &forged])[0].problem, honest[0]);
    let problem = &merged(&[&honest, &forged, &[]])[0].problem;
    assert_eq!((problem.cause.as_str(), &problem.next), ("", &honest[0].next));
    assert!(problem.details[0].starts_with("according to r"), "{problem:?}");
}

#[test]
fn consequences_share_the_line_of_their_cause() {
    let down =
        Fault::new(Kind::ReplicaDown, replica("r3"), "").named("r3 (acme)").since(Some(UnixMillis::ZERO));
    let caused =
        |kind| Fault::new(kind, replica("r3"), "").caused_by([Kind::ReplicaDown.about(replica("r3"))]);
    let mut problems = list_problems(vec![caused(Kind::Conduct), down, caused(Kind::UnevenTelemetry)]);
    problems[2].severity = Severity::Page;
    let lines = summarize(&problems, UnixMillis::new(1_000));
    let [line] = &lines[..] else { panic!("{lines:?}") };
    assert_eq!(line.headline, "r3 (acme) has been down since 00:00:00 UTC");
    assert_eq!((line.severity, line.details.len()), (Severity::Page, 2));
}

#[test]
fn a_cycle_of_causes_hides_nothing() {
    let caused = |name, cause| Problem {
        caused_by: Some(Kind::ReplicaDown.about(replica(cause))),
        ..page(Kind::ReplicaDown, replica(name), "")
    };
    assert_eq!(summarize(&[caused("r1", "r2"), caused("r2", "r1")], UnixMillis::ZERO).len(), 2);
}
