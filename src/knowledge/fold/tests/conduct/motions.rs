//! Tests for motions and drills: which signatures count, when a drill may start, and when it must stop.

use super::{GOOD, NO_VOTES, NOTHING, Watched, place};
use crate::conduct::{ConductSettings, Drill, DrillEnd, Motion, Response, ThreatLevel, Trouble};
use quorate_types::Millis;

fn drill(replicas: &[usize], seconds: u64) -> Motion {
    let (replicas, lasts_ms) = (replicas.iter().copied().map(place).collect(), Millis::from_secs(seconds));
    Motion::Drill { drill: Drill { replicas, trouble: Trouble::StopLeader {}, lasts_ms } }
}

/// Returns a healthy committee in which Ana's owner runs r0 and Bea's owner runs r1.
fn calm(n: u8) -> Watched {
    let mut watched = Watched::new(n);
    watched.calm(2);
    watched
}

fn end(watched: &Watched) -> Option<DrillEnd> {
    watched.overview().drill.expect("a drill was ordered").end
}

/// COND-M1, COND-M2.
#[test]
fn a_lift_needs_operators_of_enough_owners_after_the_last_offence() {
    let (mut watched, lift) = (calm(4), Motion::Lift { replica: place(2) });
    watched.offend(2);
    watched.sign(0, &lift);
    watched.offend(2);
    watched.sign(1, &lift);
    watched.sign(2, &lift);
    let open = &watched.overview().motions[0];
    assert_eq!((open.signed_for.len(), open.missing, watched.of_replica(2).standing), (1, 1, 40));
    watched.sign(0, &lift);
    let summary = watched.of_replica(2);
    assert_eq!((summary.standing, summary.offences.len(), watched.responses(2)), (100, 2, vec![]));
    assert_eq!(watched.overview().motions, []);
}

/// COND-M3.
#[test]
fn operators_order_only_a_quarantine_that_is_proposed() {
    let (mut watched, quarantine) = (calm(4), Motion::Quarantine { replica: place(2) });
    watched.r2_does(10, NO_VOTES);
    assert!(
        watched.sign(0, &quarantine).is_some_and(|why| why.starts_with("no quarantine is proposed for r2"))
    );
    watched.r2_does(12, NO_VOTES);
    watched.carry(&quarantine);
    assert_eq!(watched.responses(2), [Response::Noted, Response::Quarantine]);
}

#[test]
fn a_motion_out_of_bounds_is_refused_with_its_reason() {
    let usual = ConductSettings::default();
    let set = |settings| Motion::Settings { settings };
    for (motion, why) in [
        (set(usual), "these settings are in force already"),
        (set(ConductSettings { witnesses: 1, ..usual }), "a pattern needs 2 to 3 witnesses"),
        (set(ConductSettings { quarantine_ms: Millis::ZERO, ..usual }), "a quarantine lasts 1m to 30d"),
        (Motion::Lift { replica: place(4) }, "there is no replica r4"),
        (Motion::Lift { replica: place(1) }, "r1 has its whole standing"),
        (drill(&[0, 1], 60), "it names 2 replicas"),
        (drill(&[], 60), "it names 0 replicas"),
        (drill(&[0], 601), "a drill lasts 1s to 10m"),
        (drill(&[1], 60), "ana acts for owner-0, who runs none of the drill's replicas"),
        (Motion::EndDrill {}, "no drill runs"),
    ] {
        let refusal = calm(4).sign(0, &motion).unwrap_or_default();
        assert!(refusal.starts_with(why), "{motion}: {refusal}");
    }
}

/// COND-M1, COND-D1.
#[test]
fn a_drill_needs_the_owners_of_all_its_replicas_and_a_committee_without_faults() {
    let mut watched = calm(7);
    assert_eq!((watched.sign(0, &drill(&[0, 1], 60)), watched.overview().drill), (None, None));
    assert_eq!((watched.sign(2, &drill(&[0, 1], 60)), end(&watched)), (None, None));
    assert!(watched.sign(0, &drill(&[0], 60)).is_some_and(|why| why.starts_with("another drill runs")));
    let mut watched = calm(4);
    watched.values[3] = None;
    watched.calm(1);
    assert!(watched.sign(0, &drill(&[0], 60)).is_some_and(|why| why.starts_with("r3 is suspect or missed")));
}

/// COND-D2, COND-D3.
#[test]
fn a_drill_costs_its_replica_nothing_and_ends_with_its_time_a_failure_or_evidence() {
    let mut drilled = calm(7);
    assert_eq!(drilled.sign(0, &drill(&[0], 100)), None);
    drilled.pass(10, |observer, peer| {
        if peer == 0 {
            NO_VOTES
        } else if observer == 0 {
            NOTHING
        } else {
            GOOD
        }
    });
    assert_eq!(end(&drilled), None);
    let after = |happens: fn(&mut Watched)| {
        let mut watched = drilled.clone();
        happens(&mut watched);
        (end(&watched), watched.of_replica(0).standing, watched.overview().threat.level)
    };
    let failure = |replica| Some(DrillEnd::Failure { replica: place(replica) });
    assert_eq!(after(|it| it.calm(6)), (Some(DrillEnd::Completed), 100, ThreatLevel::Low));
    assert_eq!(after(|it| drop(it.offend(0))), (failure(0), 40, ThreatLevel::High));
    let fails = |it: &mut Watched| {
        it.values[5] = None;
        it.calm(1);
    };
    assert_eq!(after(fails).0, failure(5));
    let aborted = Some(DrillEnd::Aborted { operator: "bob".to_owned() });
    assert_eq!(after(|it| drop(it.sign(2, &Motion::EndDrill {}))).0, aborted);
}

/// COND-D1.
#[test]
fn drills_in_a_row_hide_no_pattern() {
    let mut watched = calm(4);
    watched.sign(0, &drill(&[0], 10));
    for _ in 0..20 {
        watched.pass(1, |_, peer| if peer == 0 { NO_VOTES } else { GOOD });
        assert!(watched.sign(0, &drill(&[0], 10)).is_some());
    }
    assert_eq!(watched.responses(0), [Response::Noted]);
}
