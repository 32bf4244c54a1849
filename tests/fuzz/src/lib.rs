//! Fuzz targets: one function over raw bytes for each component that parses input from a peer, a client or a
//! file.
//!
//! libFuzzer (`tests/fuzz/libfuzzer`) and the corpus replay (`tests/replay.rs`) call the
//! same functions. A target panics if the code under test panics or violates a property, for example that a
//! decoded value re-encodes to the same bytes, or that equal logs produce equal states. Targets use no files,
//! clocks or randomness.
//!
//! Invariant: every target is listed in [`TARGETS`], with a limit on the memory that an input may use.

pub mod api;
pub mod backtest;
pub mod commands;
pub mod credentials;
pub mod documents;
pub mod evidence;
pub mod files;
mod grpc;
pub mod journal;
pub mod lineage;
pub mod messages;
pub mod pages;
pub mod pipelines;
pub mod relay;
pub mod script;
pub mod seeds;
pub mod senders;
pub mod snapshots;
pub mod telemetry;
pub mod telemetry_log;
pub mod world;

use peak_alloc::PeakAlloc;
use quorate_config::POLICY_EXAMPLE;

/// A fuzz target and its memory limit.
#[derive(Debug)]
pub struct FuzzTarget {
    /// The name of the target, which is also the name of its corpus directory.
    pub name: &'static str,
    /// The function that runs the target on one input.
    pub run: fn(&[u8]),
    /// The memory limit for an empty input, in bytes.
    pub base_bytes: usize,
    /// The additional memory allowed per input byte, in bytes.
    pub bytes_per_byte: usize,
}

/// All fuzz targets.
///
/// `base_bytes` covers what a decoder may allocate before it reads any content: borsh reserves 1 MiB for a
/// byte string's claimed length, a decompressor allocates its window, and the expression parser its tree. The
/// rest of the limit is a fixed multiple of the input size, with headroom above what the corpora use.
pub const TARGETS: &[FuzzTarget] = &[
    FuzzTarget { name: "frames", run: messages::fuzz_frames, base_bytes: 16 * KIB, bytes_per_byte: 16 },
    FuzzTarget { name: "messages", run: messages::fuzz_messages, base_bytes: 2 * MIB, bytes_per_byte: 64 },
    FuzzTarget { name: "replica", run: messages::fuzz_replica, base_bytes: 4 * MIB, bytes_per_byte: 1024 },
    FuzzTarget {
        name: "endorsements",
        run: messages::fuzz_endorsements,
        base_bytes: 2 * MIB,
        bytes_per_byte: 1024,
    },
    FuzzTarget { name: "records", run: journal::fuzz_records, base_bytes: 3 * MIB, bytes_per_byte: 64 },
    FuzzTarget { name: "segments", run: journal::fuzz_segments, base_bytes: 64 * KIB, bytes_per_byte: 64 },
    FuzzTarget {
        name: "envelopes",
        run: documents::fuzz_envelopes,
        base_bytes: 16 * KIB,
        bytes_per_byte: 64,
    },
    FuzzTarget {
        name: "documents",
        run: documents::fuzz_documents,
        base_bytes: 64 * KIB,
        bytes_per_byte: 128,
    },
    FuzzTarget {
        name: "operator_requests",
        run: documents::fuzz_operator_requests,
        base_bytes: 2 * MIB,
        bytes_per_byte: 128,
    },
    FuzzTarget {
        name: "epoch_ends",
        run: documents::fuzz_epoch_ends,
        base_bytes: 2 * MIB,
        bytes_per_byte: 128,
    },
    FuzzTarget { name: "answers", run: documents::fuzz_responses, base_bytes: 32 * KIB, bytes_per_byte: 128 },
    FuzzTarget { name: "evidence", run: evidence::fuzz_evidence, base_bytes: 2 * MIB, bytes_per_byte: 256 },
    FuzzTarget { name: "commands", run: commands::fuzz_commands, base_bytes: 2 * MIB, bytes_per_byte: 256 },
    FuzzTarget { name: "fold", run: commands::fuzz_fold, base_bytes: 4 * MIB, bytes_per_byte: 4096 },
    FuzzTarget { name: "cycle", run: commands::fuzz_cycle, base_bytes: 4 * MIB, bytes_per_byte: 8192 },
    FuzzTarget {
        name: "snapshots",
        run: snapshots::fuzz_snapshots,
        base_bytes: 4 * MIB,
        bytes_per_byte: 8192,
    },
    FuzzTarget {
        name: "snapshot_bytes",
        run: snapshots::fuzz_snapshot_bytes,
        base_bytes: 2 * MIB,
        bytes_per_byte: 64,
    },
    FuzzTarget { name: "otlp", run: telemetry::fuzz_otlp, base_bytes: 64 * KIB, bytes_per_byte: 256 },
    FuzzTarget {
        name: "otlp_compressed",
        run: telemetry::fuzz_otlp_compressed,
        base_bytes: 16 * MIB,
        bytes_per_byte: 64,
    },
    FuzzTarget {
        name: "remote_write",
        run: telemetry::fuzz_remote_write,
        base_bytes: 16 * MIB,
        bytes_per_byte: 1024,
    },
    FuzzTarget { name: "samples", run: telemetry::fuzz_samples, base_bytes: 64 * KIB, bytes_per_byte: 256 },
    FuzzTarget { name: "senders", run: senders::fuzz_senders, base_bytes: 4 * MIB, bytes_per_byte: 8192 },
    FuzzTarget {
        name: "telemetry_log",
        run: telemetry_log::fuzz_replay,
        base_bytes: 48 * MIB,
        bytes_per_byte: 8192,
    },
    FuzzTarget { name: "lineage", run: lineage::fuzz_events, base_bytes: 2 * MIB, bytes_per_byte: 4096 },
    FuzzTarget { name: "lineage_sql", run: lineage::fuzz_sql, base_bytes: 2 * MIB, bytes_per_byte: 4096 },
    FuzzTarget {
        name: "recordings",
        run: telemetry::fuzz_recordings,
        base_bytes: 16 * MIB,
        bytes_per_byte: 8192,
    },
    FuzzTarget { name: "api", run: api::fuzz_requests, base_bytes: 256 * KIB, bytes_per_byte: 256 },
    FuzzTarget { name: "policies", run: files::fuzz_policy_file, base_bytes: 16 * MIB, bytes_per_byte: 512 },
    FuzzTarget {
        name: "configuration",
        run: files::fuzz_configuration,
        base_bytes: 64 * KIB,
        bytes_per_byte: TOML_BYTES_PER_BYTE,
    },
    FuzzTarget { name: "tables", run: files::fuzz_tables, base_bytes: 256 * KIB, bytes_per_byte: 256 },
    FuzzTarget {
        name: "pipelines",
        run: pipelines::fuzz_pipelines,
        base_bytes: 64 * KIB,
        bytes_per_byte: TOML_BYTES_PER_BYTE,
    },
    FuzzTarget { name: "pages", run: pages::fuzz_state_file, base_bytes: MIB, bytes_per_byte: 512 },
    FuzzTarget {
        name: "credentials",
        run: credentials::fuzz_credentials,
        base_bytes: 16 * MIB,
        bytes_per_byte: 4096,
    },
    FuzzTarget { name: "backtest", run: backtest::fuzz_inputs, base_bytes: 2 * MIB, bytes_per_byte: 2048 },
    FuzzTarget { name: "relay_queue", run: relay::fuzz_queue, base_bytes: 16 * MIB, bytes_per_byte: 1024 },
];

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;
/// The TOML parser allocates a table of about 1 KiB for each dot in a key.
const TOML_BYTES_PER_BYTE: usize = 2 * KIB;

impl FuzzTarget {
    /// Returns the target with this name.
    #[must_use]
    pub fn find_by_name(name: &str) -> Option<&'static Self> {
        TARGETS.iter().find(|target| target.name == name)
    }

    /// Triggers one-time initialization, so that its memory is not counted against any input.
    pub fn warm_up(&self) {
        std::sync::LazyLock::force(&world::CLUSTER);
        (self.run)(&[]);
        (self.run)(&[0; 64]);
        // The expression parser builds its tables on first use.
        (self.run)(POLICY_EXAMPLE.as_bytes());
    }

    /// Returns the memory limit for this input, in bytes.
    #[must_use]
    pub const fn memory_limit(&self, input: &[u8]) -> usize {
        self.base_bytes + self.bytes_per_byte * input.len()
    }
}

/// Runs a target and returns its peak memory use in bytes, above what was allocated before. Nothing else may
/// run in the process at the same time.
pub fn measure_peak_memory(target: &FuzzTarget, input: &[u8], allocator: &PeakAlloc) -> usize {
    allocator.reset_peak_usage();
    let before = allocator.current_usage();
    (target.run)(input);
    allocator.peak_usage().saturating_sub(before)
}

/// Runs a target and panics if it exceeds its memory limit.
pub fn run_with_memory_limit(target: &FuzzTarget, input: &[u8], allocator: &PeakAlloc) {
    let (held, most) = (measure_peak_memory(target, input, allocator), target.memory_limit(input));
    assert!(
        held <= most,
        "a {}-byte input to {} used {held} bytes of memory; the limit is {most}",
        input.len(),
        target.name
    );
}
