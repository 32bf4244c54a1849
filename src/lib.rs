//! A MAPE-K control loop that no single machine, operator or bug can steer alone.
//!
//! Replicas owned by different parties agree on what was observed. Each derives the plan itself, and a plan
//! takes effect only after a Byzantine quorum has signed the same bytes. This library offers the parts that
//! are useful in other programs:
//!
//! | to | use |
//! |---|---|
//! | verify a plan offline | [`documents`] |
//! | order your own commands with HotStuff-2, chained HotStuff or PBFT | [`consensus`] |
//! | find anomalies in a series | [`detectors`] |
//! | decode recorded telemetry | `recordings` |
//! | run the whole loop against your own model of a system | [`control_loop`] |
//!
//! # Features
//!
//! - `service` (default): everything that performs I/O or parses configuration, which is `recordings`,
//!   `consensus::tcp`, `control_loop::PolicyFile` and the `quorate` binary.
//! - `kafka`: lets the relay read a Kafka topic. It builds librdkafka.
//! - `simulator`: caches signature checks, for simulations in one process. It has no effect together with
//!   `service`.
//!
//! Depend on this crate only. The `quorate-*` crates behind it are internal and change without notice. Paths
//! from earlier releases keep working, but are hidden from this documentation.

#[doc(hidden)]
mod compat;
#[doc(hidden)]
pub use compat::*;

/// Keys, identifiers, time and numbers, which the other modules take and return.
pub mod types {
    #[doc(hidden)]
    pub use crate::compat::types::*;
    pub use quorate_types::{
        Committee, CommitteeError, CycleNumber, Digest, Envelope, EnvelopeError, Epoch, HeadNumber, Height,
        InvalidName, KeyError, KeyId, Millis, Protocol, PublicKey, Quantity, QuantityError, ReplicaIndex,
        SecretKey, Signature, SignatureError, SourceId, TargetId, UnixMillis, View,
    };
}

/// Verifies signed documents offline, starting from a root that you trust.
///
/// ```
/// use quorate::documents::verify_documents;
///
/// # let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/released/41e5dad");
/// let read = |name: &str| std::fs::read(format!("{directory}/{name}"));
/// let root = read("root.json")?;
/// let plan = read("plan.json")?;
/// let head = read("head.json")?;
///
/// let verified = verify_documents(&root, &plan, Some(&head))?;
/// assert_eq!(verified.plan.document().target.as_str(), "airflow/extract_pool");
/// assert_eq!(verified.plan.signers().len(), 3);
///
/// // A head is signed by the same quorum, but it is not a plan.
/// assert!(verify_documents(&root, &head, None).is_err());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub mod documents {
    pub use quorate_documents::{
        certified::{CertificateError, Certified},
        head::{Head, HeadEntry, Mode},
        plan::{DesiredState, Limits, OnStale, Plan, PlanReason, PlanVerification, Preconditions},
        receipt::{Receipt, ReceiptError, ReceiptOutcome, VerifiedReceipt},
        root::{Root, RootError, Roots, VerifiedRoot},
    };
    pub use quorate_execute::offline::{DocumentsRefusal, VerifiedDocuments, verify_by, verify_documents};
    pub use quorate_plan::{BundleError, EvidenceBundle, PlanningResult};
}

/// Byzantine consensus on commands, which are opaque bytes.
///
/// [`LocalCommittee`](consensus::LocalCommittee) runs a whole committee in one process on virtual time. `tcp`
/// runs one replica over real connections. To use your own transport, drive a [`Core`](consensus::Core): it
/// takes inputs, returns outputs and performs no I/O.
///
#[doc = concat!("```\n", include_str!("../examples/hotstuff2.rs"), "```")]
pub mod consensus {
    #[doc(hidden)]
    pub use crate::compat::consensus::*;
    pub use quorate_consensus::{
        Block, BlockId, Command, CommandClass, CommandError, CommittedBlock, Config, Core, Input,
        InputRejection, Message, Output, Payload, QuorumCertificate, Verified,
        local::{Conditions, LocalCommittee, LocalReplicaBehaviour, NotCommitted},
    };

    /// One replica with a journal on disk and TLS links to its peers.
    ///
    #[doc = concat!("```\n", include_str!("../examples/over_tcp.rs"), "```")]
    #[cfg(feature = "service")]
    pub mod tcp {
        pub use quorate_consensus_io::{
            task::{
                ConsensusEvent, ConsensusHandles, ConsensusRequest, OpenedConsensus, StartError,
                TaskChannels, channels, open, run,
            },
            transport::{LinkInbox, LinkSender, LinksConfig, LinksError, PastEpochs, PeerLinks},
        };
        pub use quorate_disk::{SALT_BYTES, Salt};
        pub use quorate_runtime::clock::wall_clock;
    }
}

/// Anomaly detectors. Each takes one sample at a time, uses bounded memory, and returns the same result on
/// every machine.
///
/// ```
/// use quorate::{
///     detectors::{Novelty, SeriesDetector, SeriesSample},
///     types::{Quantity, UnixMillis},
/// };
///
/// let mut detector = SeriesDetector::Novelty(Box::new(Novelty::new()));
/// let mut observe = |minute: u64, value: u64| {
///     let at = UnixMillis::new(minute * 60_000);
///     detector.observe(SeriesSample { at, value: Quantity::from_u64(value) })
/// };
/// for minute in 0..2_000 {
///     observe(minute, minute % 7);
/// }
/// assert!(observe(2_000, 2_000 % 7).finding.is_none());
/// assert!((2_001..2_005).any(|minute| observe(minute, 500).finding.is_some()));
/// ```
pub mod detectors {
    pub use quorate_analyze::series::{
        BurnRate, DEFAULT_HORIZON, DetectorVerdict, Explanation, Holt, InvalidObjective, LevelShift,
        LimitForecast, Novelty, Outlier, RangeDetector, SeriesDetector, SeriesSample, Stall,
    };
}

/// Reads recordings of OTLP requests and decodes their metrics.
///
/// ```
/// use quorate::recordings;
///
/// # let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/temporal-delta.otlp.gz");
/// # let path = std::path::Path::new(path);
/// let requests = recordings::read(path)?;
///
/// let request = requests.iter().find(|request| request.is_metrics()).ok_or("no metrics")?;
/// let content_type = request.content_type.as_deref();
/// let encoding = request.content_encoding.as_deref();
/// let batch = recordings::decode(&request.body, content_type, encoding)?;
/// assert!(!batch.is_empty());
///
/// let totals = recordings::totals(&requests);
/// assert!(totals.series.keys().any(|(series, _)| series.name.starts_with("temporal")));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[cfg(feature = "service")]
pub mod recordings {
    pub use quorate_documents::observation::{AttributeValue, Attributes, SeriesKey, SeriesSummary};
    pub use quorate_ingest::{
        body::DecodeError,
        otlp::decode,
        recording::{RecordedRequest, RecordingError, pack, parse, read},
        totals::{RecordingTotals, totals},
    };
    pub use quorate_monitor::{Batch, BatchPoint, MetricKind, MetricSample, SampleValue};
}

/// The production control loop on virtual time, against a [`BacktestPlant`](control_loop::BacktestPlant):
/// your model of the controlled system.
///
#[cfg_attr(feature = "service", doc = concat!("```\n", include_str!("../examples/control_loop.rs"), "```"))]
pub mod control_loop {
    pub use quorate_backtest::{
        BacktestEndReason, BacktestEvent, BacktestPlant, BacktestResult, BacktestSettings, PlantFailure,
        SettingsError, agent_key,
        protocol::{
            CostAndViolations, OrderedTargetState, PlantAnswer, PlantAttribute, PlantOrder, PlantSample,
            PlantSampleKind, StepRange, VERSION,
        },
        run,
    };
    #[cfg(feature = "service")]
    pub use quorate_config::{GenesisDefaults, PolicyFile};
    pub use quorate_documents::{finding::Finding, genesis::Genesis, rules::Rules};
    #[cfg(feature = "service")]
    pub use quorate_runtime::config_file::ConfigError;
}
