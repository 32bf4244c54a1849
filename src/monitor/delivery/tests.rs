//! Tests of what a relay's heartbeats confirm when bodies are queued, dropped or refused.

use super::{Batch, DeliveryConfirmation, SenderProgress, SourceId, UnixMillis};
use crate::{MetricKind, MetricSample, SampleValue, UnixNanos};
use quorate_documents::observation::{Attributes, SeriesKey};
use quorate_types::{Millis, Quantity};

type TestRelayedSources = super::RelayedSources<&'static str>;
type TestDeliveryTracker = super::DeliveryTracker<&'static str>;

fn time_at_second(second: u64) -> UnixMillis {
    UnixMillis::ZERO.plus(Millis::from_secs(second))
}

/// Sends the relay one point whose source has the same name as the sender.
fn send_point(carried: &mut TestRelayedSources, sender: &'static str, second: u64) {
    let source = SourceId::new(sender).expect("a valid name");
    let key = SeriesKey {
        source,
        name: "m".to_owned(),
        attributes: Attributes::new(),
        resource: Attributes::new(),
    };
    let (start, time, measure) = (UnixNanos::ZERO, UnixNanos::new(5), SampleValue::Level(Quantity::ONE));
    let mut batch = Batch::default();
    batch.push(&key, MetricSample { kind: MetricKind::Gauge, start, time, measure });
    carried.record_batch(&batch, &sender, time_at_second(second));
}

/// Returns, for each named source, the period for which a relay's heartbeat confirms delivery, in seconds
/// before now. An empty name represents all sources that the heartbeat does not list.
fn confirmed_periods<const N: usize>(
    delivery: &mut TestDeliveryTracker,
    carried: &mut TestRelayedSources,
    (second, durable): (u64, u64),
    senders: [(&'static str, u64, u64); N],
    names: [&str; N],
) -> [(u64, u64); N] {
    let progress = senders.map(|(sender, next, lost)| SenderProgress { sender, next, lost }).into();
    let heartbeat = delivery.build_heartbeat("a", time_at_second(second), durable, progress, carried);
    let of = |name: &str| heartbeat.sources.get(name).map_or(heartbeat.delivered, |source| source.delivered);
    names.map(of).map(|DeliveryConfirmation { since_ms, until_ms }| (since_ms / 1_000, until_ms / 1_000))
}

#[test]
fn delivery_is_confirmed_up_to_a_time_once_the_replica_has_answered_every_earlier_request() {
    let (mut delivery, mut carried) =
        (TestDeliveryTracker::new(time_at_second(100)), TestRelayedSources::default());
    let names = ["quick", "slow"];
    names.into_iter().for_each(|name| send_point(&mut carried, name, 101));
    let mut confirmed = |moment, next: [u64; 2], lost| {
        confirmed_periods(
            &mut delivery,
            &mut carried,
            moment,
            [("quick", next[0], 0), ("slow", next[1], lost)],
            names,
        )
    };
    assert_eq!(confirmed((110, 5), [6, 6], 0), [(10, 0), (10, 0)], "all bodies are acknowledged");
    assert_eq!(
        confirmed((111, 9), [10, 7], 0),
        [(11, 0), (11, 1)],
        "bodies up to 6 are acknowledged, which confirms only up to 110 s"
    );
    assert_eq!(
        confirmed((112, 9), [10, 9], 0),
        [(12, 0), (12, 2)],
        "one of the bodies up to 9 is not acknowledged"
    );
    assert_eq!(confirmed((113, 9), [10, 10], 0), [(13, 0), (13, 0)]);
    assert_eq!(confirmed((114, 9), [10, 10], 1), [(14, 0), (0, 0)], "one body was dropped");
    assert_eq!(confirmed((115, 9), [10, 10], 1), [(15, 0), (1, 0)]);
}

#[test]
fn a_lost_request_restarts_the_confirmed_delivery_period_of_each_source_it_may_contain() {
    let (mut delivery, mut carried) =
        (TestDeliveryTracker::new(time_at_second(100)), TestRelayedSources::default());
    let names = ["quiet", "loud"];
    names.into_iter().for_each(|name| send_point(&mut carried, name, 101));
    let senders = names.map(|name| (name, 6, 0));
    carried.record_loss_for_sender(Some(&"loud"), time_at_second(108));
    assert_eq!(confirmed_periods(&mut delivery, &mut carried, (110, 5), senders, names), [(10, 0), (2, 0)]);
    carried.record_loss_for_sender(None, time_at_second(111));
    assert_eq!(confirmed_periods(&mut delivery, &mut carried, (112, 5), senders, names), [(1, 0), (1, 0)]);
    carried.record_loss_for_sources(&SourceId::new("quiet").into_iter().collect(), None, time_at_second(114));
    assert_eq!(confirmed_periods(&mut delivery, &mut carried, (115, 5), senders, names), [(1, 0), (4, 0)]);
}

#[test]
fn bodies_queued_before_a_restart_delay_confirmation_of_unlisted_sources() {
    let (mut delivery, mut carried) =
        (TestDeliveryTracker::new(time_at_second(100)), TestRelayedSources::default());
    send_point(&mut carried, "new", 105);
    let mut confirmed = |second, next| {
        confirmed_periods(
            &mut delivery,
            &mut carried,
            (second, 9),
            [("new", 10, 0), ("old", next, 0)],
            ["new", ""],
        )
    };
    assert_eq!(confirmed(110, 3), [(10, 0), (10, 10)]);
    assert_eq!(confirmed(111, 10), [(11, 0), (11, 0)]);
}

#[test]
fn a_relay_confirms_delivery_only_as_far_as_it_has_read_its_kafka_topic() {
    let (mut delivery, mut carried) =
        (TestDeliveryTracker::new(time_at_second(0)), TestRelayedSources::default());
    for (read, now, behind_ms) in [(4, 5, 1_000), (4, 60, 56_000), (61, 61, 0)] {
        carried.record_topic_position(time_at_second(read));
        delivery.copy_topic_position(&carried);
        assert_eq!(
            delivery
                .build_heartbeat("a", time_at_second(now), 0, Vec::new(), &mut carried)
                .delivered
                .until_ms,
            behind_ms
        );
    }
}

#[test]
fn a_suspended_relay_confirms_nothing_from_before_it_resumed() {
    let (mut delivery, mut carried) =
        (TestDeliveryTracker::new(time_at_second(100)), TestRelayedSources::default());
    send_point(&mut carried, "engine", 101);
    let mut confirmed =
        |second| confirmed_periods(&mut delivery, &mut carried, (second, 5), [("engine", 6, 0)], ["engine"]);
    assert_eq!([105, 130, 131].map(&mut confirmed), [[(5, 0)], [(0, 0)], [(1, 0)]]);
}
