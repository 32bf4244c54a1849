//! Tests of which relays must confirm a source, and of what persists across restarts.

use super::{Origins, RequestOrigin};
use crate::heartbeat::{CarriedSource, DeliveryConfirmation, Heartbeat, MAX_RELAYED_SOURCES};
use quorate_types::{Millis, SourceId, UnixMillis};

fn source_id(name: &str) -> SourceId {
    SourceId::new(name).expect("a valid name")
}

fn time_at_second(second: u64) -> UnixMillis {
    UnixMillis::ZERO.plus(Millis::from_secs(second))
}

fn heartbeat(relay: &str, carried: &[&str], since_ms: u64, until_ms: u64) -> Heartbeat {
    let delivered = DeliveryConfirmation { since_ms, until_ms };
    let sources =
        carried.iter().map(|name| (source_id(name), CarriedSource { carried_ms: 0, delivered })).collect();
    Heartbeat { relay: relay.to_owned(), delivered, sources }
}

fn receive_heartbeat(origins: &mut Origins, second: u64, heartbeat: &Heartbeat) {
    origins.record_heartbeat(heartbeat, None, |_| false, time_at_second(second));
}

/// Returns the sources for which a relay has not confirmed delivery in the 10 s window that ends at second
/// `close`.
fn unconfirmed_source_names(origins: &mut Origins, close: u64) -> Vec<String> {
    origins
        .unconfirmed_sources(time_at_second(close - 10), time_at_second(close))
        .keys()
        .map(ToString::to_string)
        .collect()
}

/// Simulates a relay that forwards the source `airflow` and confirms complete delivery every 10 s.
fn run_relay(origins: &mut Origins, relay: &str, seconds: std::ops::Range<u64>) {
    for second in seconds.clone().step_by(10) {
        receive_heartbeat(
            origins,
            second,
            &heartbeat(relay, &["airflow"], (second - seconds.start) * 1_000, 0),
        );
    }
}

fn direct_origin() -> RequestOrigin {
    RequestOrigin::Direct("10.0.0.7".to_owned())
}

#[test]
fn a_window_is_confirmed_only_if_every_relay_covers_all_of_it() {
    let rows = [
        (21, 15_000, 500, true, "the heartbeat covers 6 s to 20.5 s"),
        (21, 10_000, 0, false, "the relay started within the window"),
        (21, 15_000, 1_500, false, "a request from the window is still queued"),
        (19, 15_000, 0, false, "the relay has sent nothing since the window ended"),
    ];
    for (second, since_ms, until_ms, is_confirmed, why) in rows {
        let mut origins = Origins::default();
        assert!(unconfirmed_source_names(&mut origins, 20).is_empty(), "no relay is known");
        receive_heartbeat(&mut origins, second, &heartbeat("a", &["airflow"], since_ms, until_ms));
        assert_eq!(unconfirmed_source_names(&mut origins, 20).is_empty(), is_confirmed, "{why}");
    }
    let mut origins = Origins::default();
    receive_heartbeat(&mut origins, 18, &heartbeat("b", &["airflow"], 15_000, 0));
    receive_heartbeat(&mut origins, 21, &heartbeat("a", &["airflow", "etl"], 15_000, 0));
    assert_eq!(unconfirmed_source_names(&mut origins, 20), ["airflow"], "the other relay is down");
    receive_heartbeat(&mut origins, 21, &heartbeat("b", &[], 15_000, 0));
    assert!(
        unconfirmed_source_names(&mut origins, 20).is_empty(),
        "the relay is back up and lists no source yet"
    );
}

#[test]
fn a_lagging_source_does_not_delay_other_sources() {
    let (mut origins, mut beat) = (Origins::default(), heartbeat("a", &["airflow", "loud"], 15_000, 0));
    beat.sources.get_mut(&source_id("loud")).expect("it is listed").delivered.until_ms = 9_000;
    receive_heartbeat(&mut origins, 21, &beat);
    assert_eq!(unconfirmed_source_names(&mut origins, 20), ["loud"]);
}

#[test]
fn a_dead_relay_is_tracked_across_a_week_and_a_restart_until_an_operator_removes_it() {
    let mut origins = Origins::default();
    origins.record_request(&RequestOrigin::Relay("a".to_owned()), "airflow", true, time_at_second(100));
    assert!(origins.has_unsaved_changes());
    let mut origins = Origins::restore(&origins.save()).expect("it was just saved");
    let week = 7 * 86_400;
    assert_eq!(
        origins.unconfirmed_sources(time_at_second(week - 10), time_at_second(week)),
        [(source_id("airflow"), "a".to_owned())].into()
    );
    assert!(origins.forget_relay("a", Some(&[source_id("etl")].into())).is_empty(), "another source's token");
    assert_eq!(origins.forget_relay("a", None), [source_id("airflow")]);
    assert!(unconfirmed_source_names(&mut origins, week).is_empty());
}

#[test]
fn a_dead_relay_is_forgotten_when_its_source_moves_to_another_route() {
    let mut by_relay = Origins::default();
    run_relay(&mut by_relay, "old", 100..1_000);
    let mut directly = by_relay.clone();
    assert_eq!(unconfirmed_source_names(&mut by_relay, 1_010), ["airflow"]);
    run_relay(&mut by_relay, "new", 2_000..2_030);
    assert!(unconfirmed_source_names(&mut by_relay, 2_020).is_empty());
    directly.record_request(&direct_origin(), "airflow", true, time_at_second(2_000));
    assert_eq!(
        unconfirmed_source_names(&mut directly, 2_000),
        ["airflow"],
        "this window's samples went to the dead relay"
    );
    assert!(unconfirmed_source_names(&mut directly, 2_020).is_empty());
}

#[test]
fn a_relay_that_forwarded_part_of_a_source_is_not_replaced_by_a_parallel_relay() {
    let mut origins = Origins::default();
    run_relay(&mut origins, "one", 100..200);
    run_relay(&mut origins, "other", 200..210);
    run_relay(&mut origins, "one", 210..1_000);
    run_relay(&mut origins, "other", 2_000..2_030);
    assert_eq!(unconfirmed_source_names(&mut origins, 2_020), ["airflow"]);
    let mut restarted = Origins::restore(&origins.save()).expect("it was just saved");
    receive_heartbeat(&mut restarted, 2_040, &heartbeat("other", &["airflow"], 100_000, 0));
    assert_eq!(unconfirmed_source_names(&mut restarted, 2_040), ["airflow"]);
}

#[test]
fn after_corrupt_saved_state_a_source_is_unconfirmed_until_its_data_arrives() {
    let mut bytes = Origins::default().save();
    *bytes.last_mut().expect("it is not empty") ^= 1;
    assert!(Origins::restore(&bytes).is_none());
    let mut origins = Origins::new_after_corruption();
    origins.register_named_source(&source_id("airflow"));
    assert_eq!(unconfirmed_source_names(&mut origins, 100), ["airflow"]);
    origins.record_request(&direct_origin(), "airflow", true, time_at_second(105));
    assert!(unconfirmed_source_names(&mut origins, 120).is_empty());
}

#[test]
fn the_sources_of_a_client_persist_across_a_restart() {
    let mut origins = Origins::default();
    origins.record_request(&direct_origin(), "airflow", true, time_at_second(100));
    let origins = Origins::restore(&origins.save()).expect("it was just saved");
    assert_eq!(origins.sources_of_client(&direct_origin()), [source_id("airflow")].into());
    assert!(origins.sources_of_client(&RequestOrigin::Direct("10.0.0.8".to_owned())).is_empty());
}

#[test]
fn a_relay_cannot_register_sources_outside_its_token_or_exhaust_memory() {
    let (mut origins, beat) = (Origins::default(), heartbeat("a", &["airflow", "etl"], 0, 0));
    origins.record_heartbeat(&beat, Some(&[source_id("etl")].into()), |_| false, time_at_second(21));
    assert_eq!(unconfirmed_source_names(&mut origins, 20), ["etl"]);
    for number in 0..MAX_RELAYED_SOURCES + 10 {
        receive_heartbeat(&mut origins, 21, &heartbeat("a", &[&format!("invented-{number}")], 0, 0));
    }
    assert_eq!(unconfirmed_source_names(&mut origins, 20).len(), MAX_RELAYED_SOURCES);
    origins.record_heartbeat(&beat, None, |named| named.as_str() == "airflow", time_at_second(21));
    assert!(
        unconfirmed_source_names(&mut origins, 20).contains(&"airflow".to_owned()),
        "a source that a policy names is always tracked"
    );
}
