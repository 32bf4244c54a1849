//! Fuzzes the telemetry log: decoding its records, and replaying them into a monitor.
//!
//! Invariant: a monitor that continues from any log can report its next window.

use flate2::Crc;

use crate::{
    script::FuzzScript,
    seeds::{Seed, encode_borsh, gauge_body, json_samples_body, length_prefixed, remote_write_request, seed},
    telemetry::NOW,
    world::CLUSTER,
};
use quorate_documents::rules::Rules;
use quorate_ingest::{form::IngestProtocol, telemetry_log::replay_file};
use quorate_monitor::{Monitor, MonitorParameters};

/// Replays a file, and closes the next window.
pub fn fuzz_replay(bytes: &[u8]) {
    let Some(mut monitor) = replay(bytes) else { return };
    let closed = monitor.close(monitor.oldest_open_window()).expect("the window is open");
    let body = encode_borsh(&closed.summary);
    assert_eq!(borsh::from_slice(&body).ok(), Some(closed.summary), "a report round-trips");
}

/// The input is a number of records, which get valid checksums, and then the rest of the file as it is.
fn replay(bytes: &[u8]) -> Option<Monitor> {
    let mut script = FuzzScript::new(bytes);
    let mut file = b"quorate telemetry log 1\n".to_vec();
    for _ in 0..script.read_u8() {
        let record = script.read_bytes();
        let mut checksum = Crc::new();
        checksum.update(record);
        file.extend(encode_borsh(&[checksum.amount(), checksum.sum()]));
        file.extend(record);
    }
    file.extend(script.take_rest());
    let parameters = MonitorParameters::from_cluster_parameters(Rules::NEWEST, &CLUSTER.genesis.parameters);
    let started_at = NOW.plus(CLUSTER.genesis.parameters.window.times(2));
    replay_file(&file, Monitor::new(parameters, started_at), started_at)
}

/// Returns one log for each format, with a restart. An event starts with its tag in the log's private enum.
pub(crate) fn seeds() -> Vec<Seed> {
    let window = CLUSTER.genesis.parameters.window;
    let later = NOW.plus(window);
    let written = snap::raw::Encoder::new().compress_vec(&remote_write_request());
    let written = written.expect("writing to memory does not fail");
    let requests = [
        ("otlp", IngestProtocol::Otlp, "application/json", None, gauge_body()),
        ("samples", IngestProtocol::Samples, "application/json", None, json_samples_body()),
        ("remote-write", IngestProtocol::RemoteWrite, "application/x-protobuf", Some("snappy"), written),
    ];
    let mut seeds = Vec::new();
    for (name, protocol, content_type, encoding, body) in requests {
        let sources = vec!["engine"];
        let request =
            [encode_borsh(&(1_u8, protocol, content_type, encoding, Some(&sources))), body].concat();
        let closed = encode_borsh(&(2_u8, later, sources, false));
        let events =
            [(NOW, vec![0]), (NOW, request.clone()), (later, closed), (later, vec![0]), (later, request)];
        let mut input = vec![u8::try_from(events.len()).expect("seeds are small")];
        for (number, (at, event)) in (0_u64..).zip(events) {
            input.extend(length_prefixed(&[encode_borsh(&(number, at, window)), event].concat()));
        }
        seeds.push(seed("telemetry_log", name, input));
    }
    seeds
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_seed_is_a_log_with_a_sender() {
        for (_, name, input) in super::seeds() {
            assert!(super::replay(&input).is_some_and(|monitor| monitor.series_count() > 0), "{name}");
        }
    }
}
