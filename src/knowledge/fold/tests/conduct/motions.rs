//! Tests for operator votes and drills (deliberately injected faults): which signatures count, when a drill
//! may start, and when it must stop.

use super::{ConductHarness, HEALTHY_COUNTS, NO_MESSAGES, NO_VOTES, replica_index};
use crate::conduct::{ConductResponse, ConductSettings, Drill, DrillEnd, DrillFault, Motion, ThreatLevel};
use quorate_types::Millis;

fn fault_drill_proposal(replicas: &[usize], seconds: u64) -> Motion {
    let (replicas, lasts_ms) =
        (replicas.iter().copied().map(replica_index).collect(), Millis::from_secs(seconds));
    Motion::Drill { drill: Drill { replicas, trouble: DrillFault::StopLeader {}, lasts_ms } }
}

/// Returns a healthy committee in which replica 0 belongs to the owner of operator Ana, and replica 1 to the
/// owner of operator Bea.
fn healthy_committee(n: u8) -> ConductHarness {
    let mut watched = ConductHarness::new(n);
    watched.run_healthy_windows(2);
    watched
}

fn fault_drill_outcome(watched: &ConductHarness) -> Option<DrillEnd> {
    watched.overview().drill.expect("a drill was ordered").end
}

/// Checks rules COND-M1, COND-M2.
#[test]
fn restoring_a_replica_needs_enough_owners_to_sign_after_its_last_offence() {
    let (mut watched, lift) = (healthy_committee(4), Motion::Lift { replica: replica_index(2) });
    watched.submit_offence(2);
    watched.submit_operator_vote(0, &lift);
    watched.submit_offence(2);
    watched.submit_operator_vote(1, &lift);
    watched.submit_operator_vote(2, &lift);
    let open = &watched.overview().motions[0];
    assert_eq!((open.signed_for.len(), open.missing, watched.replica_summary(2).standing), (1, 1, 40));
    watched.submit_operator_vote(0, &lift);
    let summary = watched.replica_summary(2);
    assert_eq!((summary.standing, summary.offences.len(), watched.penalties(2)), (100, 2, vec![]));
    assert_eq!(watched.overview().motions, []);
}

/// Checks rule COND-M3.
#[test]
fn operators_can_quarantine_a_replica_only_after_the_cluster_has_proposed_it() {
    let (mut watched, quarantine) = (healthy_committee(4), Motion::Quarantine { replica: replica_index(2) });
    watched.run_windows_with_replica_2_counts(10, NO_VOTES);
    assert!(
        watched
            .submit_operator_vote(0, &quarantine)
            .is_some_and(|why| why.starts_with("no quarantine is proposed for r2"))
    );
    watched.run_windows_with_replica_2_counts(12, NO_VOTES);
    watched.vote_with_both_owners(&quarantine);
    assert_eq!(watched.penalties(2), [ConductResponse::Noted, ConductResponse::Quarantine]);
}

#[test]
fn a_conduct_request_with_out_of_range_values_is_refused_with_a_reason() {
    let usual = ConductSettings::default();
    let set = |settings| Motion::Settings { settings };
    for (motion, why) in [
        (set(usual), "these settings are already in effect"),
        (set(ConductSettings { witnesses: 1, ..usual }), "witnesses must be between 2 and 3"),
        (
            set(ConductSettings { quarantine_ms: Millis::ZERO, ..usual }),
            "the quarantine duration must be between 1m and 30d",
        ),
        (Motion::Lift { replica: replica_index(4) }, "there is no replica r4"),
        (Motion::Lift { replica: replica_index(1) }, "r1 has full standing"),
        (fault_drill_proposal(&[0, 1], 60), "the drill names 2 replicas"),
        (fault_drill_proposal(&[], 60), "the drill names 0 replicas"),
        (fault_drill_proposal(&[0], 601), "the drill duration must be between 1s and 10m"),
        (fault_drill_proposal(&[1], 60), "ana acts for owner-0, who runs none of the drill's replicas"),
        (Motion::EndDrill {}, "no drill is running"),
    ] {
        let refusal = healthy_committee(4).submit_operator_vote(0, &motion).unwrap_or_default();
        assert!(refusal.starts_with(why), "{motion}: {refusal}");
    }
}

/// Checks rules COND-M1, COND-D1.
#[test]
fn a_fault_drill_needs_votes_from_the_owners_of_its_replicas_and_a_healthy_committee() {
    let mut watched = healthy_committee(7);
    assert_eq!(
        (watched.submit_operator_vote(0, &fault_drill_proposal(&[0, 1], 60)), watched.overview().drill),
        (None, None)
    );
    assert_eq!(
        (watched.submit_operator_vote(2, &fault_drill_proposal(&[0, 1], 60)), fault_drill_outcome(&watched)),
        (None, None)
    );
    assert!(
        watched
            .submit_operator_vote(0, &fault_drill_proposal(&[0], 60))
            .is_some_and(|why| why.starts_with("another drill is running"))
    );
    let mut watched = healthy_committee(4);
    watched.values[3] = None;
    watched.run_healthy_windows(1);
    assert!(
        watched
            .submit_operator_vote(0, &fault_drill_proposal(&[0], 60))
            .is_some_and(|why| why.starts_with("r3 is suspect or missed"))
    );
}

/// Checks rules COND-D2, COND-D3.
#[test]
fn a_fault_drill_does_not_lower_standing_and_ends_on_timeout_failure_or_evidence() {
    let mut drilled = healthy_committee(7);
    assert_eq!(drilled.submit_operator_vote(0, &fault_drill_proposal(&[0], 100)), None);
    drilled.run_windows(10, |observer, peer| {
        if peer == 0 {
            NO_VOTES
        } else if observer == 0 {
            NO_MESSAGES
        } else {
            HEALTHY_COUNTS
        }
    });
    assert_eq!(fault_drill_outcome(&drilled), None);
    let after = |happens: fn(&mut ConductHarness)| {
        let mut watched = drilled.clone();
        happens(&mut watched);
        (fault_drill_outcome(&watched), watched.replica_summary(0).standing, watched.overview().threat.level)
    };
    let failure = |replica| Some(DrillEnd::Failure { replica: replica_index(replica) });
    assert_eq!(after(|it| it.run_healthy_windows(6)), (Some(DrillEnd::Completed), 100, ThreatLevel::Low));
    assert_eq!(after(|it| drop(it.submit_offence(0))), (failure(0), 40, ThreatLevel::High));
    let fails = |it: &mut ConductHarness| {
        it.values[5] = None;
        it.run_healthy_windows(1);
    };
    assert_eq!(after(fails).0, failure(5));
    let aborted = Some(DrillEnd::Aborted { operator: "bob".to_owned() });
    assert_eq!(after(|it| drop(it.submit_operator_vote(2, &Motion::EndDrill {}))).0, aborted);
}

/// Checks rule COND-D1.
#[test]
fn consecutive_fault_drills_cannot_hide_real_misbehaviour() {
    let mut watched = healthy_committee(4);
    watched.submit_operator_vote(0, &fault_drill_proposal(&[0], 10));
    for _ in 0..20 {
        watched.run_windows(1, |_, peer| if peer == 0 { NO_VOTES } else { HEALTHY_COUNTS });
        assert!(watched.submit_operator_vote(0, &fault_drill_proposal(&[0], 10)).is_some());
    }
    assert_eq!(watched.penalties(0), [ConductResponse::Noted]);
}
