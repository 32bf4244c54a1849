//! Fuzzes the telemetry that engines post: OTLP bodies in protobuf and JSON, with and without compression,
//! recordings of them, remote write bodies, and plain samples.
//!
//! Invariant: a body decodes to the same result regardless of its compression.

use std::{io::Write as _, path::Path};

use flate2::{
    Compression,
    write::{GzEncoder, ZlibEncoder},
};

use crate::{script::FuzzScript, world::CLUSTER};
use quorate_documents::rules::Rules;
use quorate_ingest::{
    body::DecodeError,
    form::BodyFormat,
    otlp::{OtlpFormat, decode_with_limit, map_times},
    recording,
};
use quorate_monitor::{Batch, Monitor, MonitorParameters};
use quorate_types::{UnixMillis, WindowIndex};

/// The maximum size of a small request body after decompression, in bytes. It matches the limit of the ingest
/// endpoint's fast path.
const MAX_BODY_BYTES: usize = 256 * 1024;

/// The monitor's current time, which is also the timestamp of the samples in the seeds.
pub const NOW: UnixMillis = UnixMillis::new(1_760_000_000_000);

/// Decodes an OTLP body and summarises it into a window. The first byte selects protobuf or JSON.
pub fn fuzz_otlp(bytes: &[u8]) {
    let Some((form, body)) = bytes.split_first() else { return };
    let format = select_otlp_format(*form);
    // Replay uses a separate parser for the same bytes, so fuzz that too.
    drop(map_times(body, Some(format.content_type()), None, &|time| time.wrapping_add(1)));
    let Ok(batch) = decode_with_limit(body, format, None, MAX_BODY_BYTES) else { return };
    ingest_and_check(&batch);
}

/// Decodes a compressed OTLP body, or compresses a plain one and then decodes it. The leading bytes select
/// the format and the compression.
pub fn fuzz_otlp_compressed(bytes: &[u8]) {
    let mut script = FuzzScript::new(bytes);
    let (format, is_gzip, is_compressed) =
        (select_otlp_format(script.read_u8()), script.read_bool(), script.read_bool());
    let encoding = if is_gzip { "gzip" } else { "deflate" };
    let decode = |body: &[u8], encoding: Option<&str>| -> Result<Batch, DecodeError> {
        decode_with_limit(body, format, encoding, MAX_BODY_BYTES)
    };
    let body = script.take_rest();
    if is_compressed {
        if let Ok(batch) = decode(body, Some(encoding)) {
            ingest_and_check(&batch);
        }
        return;
    }
    let compressed = if is_gzip {
        let mut writer = GzEncoder::new(Vec::new(), Compression::fast());
        writer.write_all(body).and_then(|()| writer.finish())
    } else {
        let mut writer = ZlibEncoder::new(Vec::new(), Compression::fast());
        writer.write_all(body).and_then(|()| writer.finish())
    };
    let compressed = decode(&compressed.expect("writing to memory does not fail"), Some(encoding));
    assert_eq!(
        compressed.map(|batch| comparable_summary(&batch)),
        decode(body, None).map(|batch| comparable_summary(&batch))
    );
}

/// Decodes a remote write body. The first byte selects whether the input is used as is or compressed first.
pub fn fuzz_remote_write(bytes: &[u8]) {
    let Some((how, body)) = bytes.split_first() else { return };
    let compressed;
    let body = if how & 1 == 0 {
        body
    } else {
        compressed = snap::raw::Encoder::new().compress_vec(body).expect("writing to memory does not fail");
        &compressed
    };
    let Ok(batch) = BodyFormat::RemoteWrite.decode(body, Some("snappy"), MAX_BODY_BYTES) else { return };
    ingest_and_check(&batch);
    // The newest rules also read the policies, and join the buckets of classic histograms.
    if let Ok(batch) = BodyFormat::RemoteWrite.decode_for(&CLUSTER.genesis, body) {
        ingest_and_check(&batch);
    }
}

/// Decodes the input as plain JSON samples.
pub fn fuzz_samples(bytes: &[u8]) {
    if let Ok(batch) = BodyFormat::Samples.decode(bytes, None, MAX_BODY_BYTES) {
        ingest_and_check(&batch);
    }
}

fn select_otlp_format(form: u8) -> OtlpFormat {
    [OtlpFormat::Protobuf, OtlpFormat::Json][usize::from(form & 1)]
}

fn comparable_summary(batch: &Batch) -> (usize, String) {
    (
        batch.len(),
        format!(
            "{:?}{:?}",
            batch.refusal_counts(),
            batch.points().map(|point| point.identity).collect::<Vec<_>>()
        ),
    )
}

pub(crate) fn ingest_and_check(batch: &Batch) {
    let parameters = &CLUSTER.genesis.parameters;
    let mut monitor =
        Monitor::new(MonitorParameters::from_cluster_parameters(Rules::NEWEST, parameters), NOW);
    let ingested = monitor.ingest(batch, NOW);
    let refused: u64 = ingested.rejected.values().sum();
    assert!(ingested.accepted + refused >= batch.len() as u64, "every point is either accepted or rejected");
    drop(monitor.ingest(batch, NOW));
    let window = WindowIndex::from_time(NOW, parameters.window);
    let closed = monitor.close(window).expect("the window is open");
    assert_eq!(closed.window, window);
    let body = borsh::to_vec(&closed.summary).expect("writing to memory does not fail");
    assert_eq!(borsh::from_slice(&body).ok(), Some(closed.summary), "a report round-trips");
}

/// Parses the input as a packed recording and checks that it round-trips.
pub fn fuzz_recordings(bytes: &[u8]) {
    let Ok(requests) = recording::parse(Path::new("fuzz"), bytes) else { return };
    let mut packed = Vec::new();
    recording::pack(&requests, &mut packed).expect("writing to memory does not fail");
    let again = recording::parse(Path::new("fuzz"), packed.as_slice()).expect("a packed recording parses");
    assert_eq!(again, requests, "a recording round-trips");
}
