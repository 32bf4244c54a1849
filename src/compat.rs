//! Every path that was public in a release and is not documented in the crate root.
//!
//! Programs that use these paths must keep compiling, so nothing is removed here: when an item moves or is renamed, point its line at the
//! new definition. Add nothing either. `tests/released_library.rs` checks the list.

#[cfg(feature = "service")]
pub mod agent {
    pub use quorate_agent::{
        Agent, AgentError, AgentSettings, AgentStatus, AgentTrace, Engine, Event, FaultKind, FleetAgent,
        FleetSettings, Insight, Replicas, ReplicasError, StateFile, StateFileError, StateFolder, TargetEvent,
        TargetStatus, Targets,
    };
    pub mod actuator {
        pub use quorate_agent::actuator::{
            Actuator, ActuatorError, Airflow, AirflowLogin, AirflowSettings, AirflowSettingsError,
            AirflowTarget, AnyActuator, Exec, Http, HttpFile, PASSWORD_VARIABLE, PoolMetrics, SecretError,
            SecretSource, WorkerPool, WorkerPoolError, WorkerPoolSettings,
        };
    }
    pub mod config {
        pub use quorate_agent::config::{AGENT_EXAMPLE, AgentFile, FileTargets, Pattern};
    }
}

pub mod analyze {
    pub use quorate_analyze::Analyzer;
    pub mod series {
        pub use quorate_analyze::series::{
            Backlog, BurnRate, Completed, Detector, Explanation, FOUND, Hindrance, Holt, Incidents,
            LevelShift, Limit, MAX_STATE_BYTES, Method, NoObjective, Novelty, Outlier, Range, SOON, Sample,
            Seen, Stall, Verdict,
        };
        pub mod clean {
            pub use quorate_analyze::series::clean::{Clean, CleanSeries as Kind, CleanSeries};
        }
    }
}

pub mod backtest {
    pub use quorate_backtest::{
        Ended, Event, Finished, OWNER, Plant, PlantFailure, Settings, SettingsError, agent_key, run,
    };
    pub mod arrivals {
        pub use quorate_backtest::arrivals::{Job, MAX_JOBS, Work, parse};
    }
    pub mod baseline {
        pub use quorate_backtest::baseline::{Measured, Rule, TargetTracking, World};
    }
    pub mod protocol {
        pub use quorate_backtest::protocol::{
            Account, AnswerError, Attribute, Desired, MAX_LINE_BYTES, Order, PlantAnswer, Sample, SampleKind,
            Span, VERSION,
        };
    }
    pub mod queue {
        pub use quorate_backtest::queue::{Queue, QueueSettings, Totals};
    }
}

pub mod bench {
    #[cfg(feature = "service")]
    pub use quorate_bench::{Durations, FolderError, Quantiles, TemporaryFolder, Usage, UsageError};
    #[cfg(feature = "service")]
    pub mod consensus {
        pub use quorate_bench::consensus::{
            BenchError, Figures, ReplicaError, Said, Seat, Setting, measure, run,
        };
    }
    #[cfg(feature = "service")]
    pub mod cycle {
        pub use quorate_bench::cycle::{CycleBenchError, CycleFigures, CycleSetting, measure_cycles};
    }
    pub mod detectors {
        pub use quorate_analyze::series::clean::CleanSeries;
        #[cfg(feature = "service")]
        pub use quorate_bench::detectors::{Figures, measure};
    }
    #[cfg(feature = "service")]
    pub mod edges {
        pub use quorate_bench::edges::{Figures, measure};
    }
    #[cfg(feature = "service")]
    pub mod evidence {
        pub use quorate_bench::evidence::{Figures, measure};
    }
    #[cfg(feature = "service")]
    pub mod fleet {
        pub use quorate_bench::fleet::{
            AgentCost, Burst, Cost, Figures, FleetError, FleetSetting, Growth, Row, measure,
        };
    }
    #[cfg(feature = "service")]
    pub mod footprint {
        pub use quorate_bench::footprint::{Footprint, FootprintError, FootprintSetting, measure_footprint};
    }
    #[cfg(feature = "service")]
    pub mod ingest {
        pub use quorate_bench::ingest::{
            AloneFigures, DoorAddress, DoorFigures, IngestBenchError, POINTS_PER_REQUEST, SERIES,
            measure_alone, measure_door, serve_door,
        };
    }
    #[cfg(feature = "service")]
    pub mod lineage {
        pub use quorate_bench::lineage::{LineageFigures, measure};
    }
    #[cfg(feature = "service")]
    pub mod paced {
        pub use quorate_bench::paced::{PacedFigures, measure_paced};
    }
}

pub mod certify {
    pub use quorate_consensus::certify::{
        Certification, Collector, Endorsement, EndorsementError, MAX_SUBJECT_NAME_BYTES,
        MAX_UNFOUNDED_PER_PEER, Subject, SubjectKind, pledge_bytes,
    };
}

#[cfg(feature = "service")]
pub mod cli {
    pub use quorate_cli::{ClientFlags, ExitCode, Failure, main};
    pub mod agent {
        pub use quorate_cli::services::agent::{Arguments, run};
    }
    pub mod analyze {
        pub use quorate_cli::tools::analyze::{Arguments, run};
    }
    pub mod api {
        pub use quorate_cli::inspect::api::{Arguments, run};
    }
    pub mod backtest {
        pub use quorate_cli::tools::backtest::{Arguments, run};
    }
    pub mod bench {
        pub use quorate_cli::tools::bench::{Arguments, run};
    }
    pub mod committee {
        pub use quorate_cli::cluster::{Arguments, run};
    }
    pub mod config {
        pub use quorate_cli::setup::config::{Arguments, run};
    }
    pub mod debug {
        pub use quorate_cli::inspect::debug::{Arguments, run};
    }
    pub mod dev {
        pub use quorate_cli::services::dev::{Arguments, run};
    }
    pub mod draft {
        pub use quorate_cli::cluster::draft::{Arguments, run};
    }
    pub mod evidence {
        pub use quorate_cli::inspect::evidence::{Arguments, run};
    }
    pub mod hazards {
        pub use quorate_cli::tools::hazards::{Arguments, run};
    }
    pub mod init {
        pub use quorate_cli::setup::init::{Arguments, run};
    }
    pub mod inspect_otlp {
        pub use quorate_cli::tools::inspect_otlp::{Arguments, run};
    }
    pub mod join {
        pub use quorate_cli::setup::join::{Arguments, run};
    }
    pub mod key {
        pub use quorate_cli::setup::key::{Arguments, run};
    }
    pub mod output {
        pub use quorate_cli::output::{Format, Output, OutputError, complain};
    }
    pub mod plan {
        pub use quorate_cli::inspect::plan::{Arguments, run};
    }
    pub mod plans {
        pub use quorate_cli::inspect::plans::{Arguments, run};
    }
    pub mod policy {
        pub use quorate_cli::operate::policy::{Arguments, run};
    }
    pub mod relay {
        pub use quorate_cli::services::relay::{Arguments, run};
    }
    pub mod replay_otlp {
        pub use quorate_cli::tools::replay_otlp::{Arguments, run};
    }
    pub mod resume {
        pub use quorate_cli::operate::resume::{Arguments, run};
    }
    pub mod root {
        pub use quorate_cli::setup::root::{Arguments, run};
    }
    pub mod run {
        pub use quorate_cli::services::run::{Arguments, run};
    }
    pub mod status {
        pub use quorate_cli::inspect::status::{Arguments, run};
    }
    pub mod stop {
        pub use quorate_cli::operate::stop::{Arguments, run};
    }
    pub mod targets {
        pub use quorate_cli::operate::targets::{Arguments, run};
    }
    pub mod token {
        pub use quorate_cli::setup::token::{Arguments, run};
    }
    pub mod verify {
        pub use quorate_cli::inspect::verify::{Arguments, run};
    }
}

#[cfg(feature = "service")]
pub mod client {
    pub use quorate_api::client::{
        AwaitingPlan, Committed, Handed, InForce, OperatorClient, OperatorClientError, ServedRoot,
        Surroundings,
    };
}

#[cfg(feature = "service")]
pub mod config {
    pub use quorate_config::{
        Checked, Completion, DatabaseUrl, Difference, DifferenceKind, IncompleteTarget, POLICY_EXAMPLE,
        PolicyDiff, PolicyFile, REPLICA_EXAMPLE, ReplicaConfig, ReplicaFlags, Speed, SpeedError, check_file,
        policy_text, scaled,
    };
    pub use quorate_runtime::config_file::{ConfigError, Place, parse_span};
    pub mod draft {
        pub use quorate_config::draft::{Draft, DraftError, NoRecovery, Role};
    }
    pub mod founding {
        pub use quorate_config::founding::{
            AgentKeys, Founding, FoundingError, Layout, ReplicaFile, ReplicaPlace, check_parameters, found,
            found_with, write_replica_files,
        };
    }
    pub mod key_file {
        pub use quorate_config::key_file::{
            KeyFileError, generate_secret_key, read_public_key, read_secret_key, write_public_key,
            write_secret_key,
        };
    }
}

pub(crate) mod consensus {
    pub use quorate_consensus::{
        ArchiveError, Asked, BASE, Base, BlockRequest, BlockResponse, Buffered, CLOSED, Caution,
        CertificateError, Certificates, Checkpoint, CheckpointCertificate, CheckpointVote, ChunkRequest,
        Chunks, Closing, EpochEnd, Gone, Header, Heirs, History, HistoryError, HotStuffSafety,
        InvalidProposal, Kept, NOTE, NewView, PbftMessage, PbftRecord, PbftSafety, PeerAnswer, PrePrepare,
        Prepared, Proposal, ProvenChunk, RECORD, Record, Recovered, Recovery, RecoveryError, Restated,
        RestatedSafety, SignedTimeoutView, Slot, Snapshot, SnapshotId, SnapshotTooLarge, StableCheckpoint,
        Status, StoredProposal, Timeout, TimeoutCertificate, TransferProgress, ViewChange, ViewTimes, Vote,
        VoteEntry, read_batch,
    };
    pub mod batches {
        pub use quorate_consensus::batches::{
            BatchMessage, BatchOutput, Batches, LEAST_NAMED_BYTES, Outline, Run,
        };
    }
    pub mod hotstuff {}
    pub mod journal {
        pub use quorate_consensus::journal::{
            BEGUN_FILE, Damage, Entry, EntryLocation, Identity, Journal, JournalConfig, JournalError,
            MAX_ENTRY_BYTES, OpenError, Recovery, SEGMENT_BYTES, TornTail,
        };
        pub use quorate_disk::{Disk, DiskError, SALT_BYTES, Salt};
        #[cfg(feature = "service")]
        pub use quorate_disk::{FileDisk, FileDiskError, LOCK_FILE};
    }
    pub mod limits {
        pub use quorate_consensus::limits::{
            BATCH_BYTES, CHECKPOINT_RESEND_INTERVAL, CHUNK_CREDIT, COMMITTED_BLOCKS_IN_MEMORY,
            COMMITTED_BYTES_IN_MEMORY, FETCH_ANSWER_BYTES_PER_MS, FETCH_ANSWER_INTERVAL, FETCH_DEADLINE,
            KEPT_CHECKPOINT_VOTES, LEAST_BLOCK_ROOM, LEAST_CHECKPOINT_INTERVAL, MAX_BLOCK_BYTES,
            MAX_BLOCK_COMMANDS, MAX_CHECKPOINT_RESENDS, MAX_CHECKPOINTS_WHILE_SENT, MAX_COMMAND_BYTES,
            MAX_FETCH_DOUBLINGS, MAX_FETCHED_BLOCKS, MAX_FETCHED_BYTES, MAX_GOSSIP_BYTES,
            MAX_GOSSIP_COMMANDS, MAX_KEPT_BYTES, MAX_KEPT_CHECKPOINTS, MAX_NAMED_SNAPSHOTS,
            MAX_OPEN_CHECKPOINTS, MAX_ORDINARY_BYTES, MAX_ORDINARY_COMMANDS, MAX_PENDING_BYTES,
            MAX_PENDING_COMMANDS, MAX_READ_BLOCKS, MAX_READ_BYTES, MAX_SENT_CHUNKS, MAX_SENT_CHUNKS_BYTES,
            MAX_SNAPSHOT_BYTES, MAX_SNAPSHOT_CHUNKS, MAX_TREE_BLOCKS, MAX_URGENT_BYTES, MAX_URGENT_COMMANDS,
            MAX_WAITING_BLOCKS, MAX_WAITING_BYTES, PBFT_WINDOW, REMEMBERED_BLOCKS, REMEMBERED_COMMANDS,
            SNAPSHOT_CHUNK_BYTES, STALE_ANSWER_INTERVAL, TRANSFER_DEADLINE,
        };
    }
    pub mod local {
        pub use quorate_consensus::local::{Behaviour, Conditions, LocalCommittee, NotCommitted, Traffic};
    }
    pub mod pbft {
        pub use quorate_consensus::{
            NewView, PbftMessage, PbftRecord, PbftSafety, PrePrepare, Prepared, Status, ViewChange,
        };
    }
    #[cfg(feature = "service")]
    pub mod task {
        pub use quorate_consensus_io::task::{
            ConsensusRequest, ConsensusStatus, Ends, Event, Frame, Handles, Hindrance, Opened, StartError,
            batch_in, begin, channels, open, read_past, run,
        };
    }
    #[cfg(feature = "service")]
    pub mod transport {
        pub use quorate_consensus_io::transport::{
            AskError, Class, Frame, FrameError, Greeting, Hello, INCOMING_BYTES, INCOMING_FRAMES, Inbound,
            Inbox, LinkSender, LinkStatus, Links, LinksConfig, LinksError, LinksStatus, MAX_ENDING_BYTES,
            MAX_FRAME_BYTES, OUTGOING_BYTES, OUTGOING_FRAMES, Past, Process, SILENCE, SendError,
            ask_how_it_ended,
        };
    }
}

pub mod cycle {
    pub use quorate_cycle::{
        Alarm, Cycle, CycleConfig, Decided, Ending, EndingError, Folded, Output, Reporting, Seal, Withheld,
    };
}

#[cfg(feature = "service")]
pub mod dev {
    pub use quorate_dev::{
        Asked, DatabaseTemplate, DatabaseTemplateError, DevCluster, DevConfig, DevDatabaseError, DevError,
        DevFolder, DevFolderError, DevPlan, DevPlanError, PortsTaken, ReadyInfo, Shown, SpawnError,
        TakenPort,
    };
    pub mod plant {
        pub use quorate_dev::plant::{ProcessPlant, Stopper};
    }
    pub mod postgres {
        pub use quorate_dev::postgres::{EnsureDatabaseError, PostgresError, PrivatePostgres};
    }
}

pub mod execute {
    pub mod agent {
        pub use quorate_execute::agent::{
            Account, AgentState, Aim, Attempt, DocumentRefusal, Equivocation, Freshness, HeadMark,
            HeadRefusal, Idle, PlanMark, Progress, Settlement, Situation, StateError, Step, Trust,
            admit_head, judge, keeps_mark, newest_head, verify_head,
        };
    }
    pub mod feed {
        pub use quorate_execute::feed::{
            AGENT_HEADER, BUNDLE_BYTES_KEPT, BUNDLES_KEPT, Feed, HEADS_HEADER, PLANS_KEPT_PER_TARGET,
            PLANS_PER_ANSWER, Recalled, TARGET_HEADER,
        };
    }
    pub mod offline {
        pub use quorate_execute::offline::{
            DocumentsRefusal, VerifiedDocuments, verify_by, verify_documents,
        };
    }
}

#[cfg(feature = "service")]
pub mod http {
    pub mod client {
        pub use quorate_runtime::http::client::{
            Bounds, ClientSettings, ClientSettingsError, HttpAnswer, HttpClient, HttpError, end_attempt,
            is_confidential,
        };
    }
    pub mod entrance {
        pub use quorate_api::entrance::{
            Entrance, EntranceConfig, EntranceError, EntranceFlags, EntranceMetrics, Expiry, Unprotected,
        };
    }
    pub mod server {
        pub use quorate_runtime::http::server::{
            Bounds, Cut, HttpCounters, HttpMetrics, ListenError, Server, Tls, TlsError, TlsFiles, listen,
            serve,
        };
        pub mod bounds {
            pub use quorate_runtime::http::server::{
                Bounds,
                bounds::{
                    ANSWER_STALL_TIMEOUT, ANSWER_TIMEOUT, BODY_STALL_TIMEOUT, BODY_TIMEOUT, DRAIN_TIMEOUT,
                    HANDSHAKE_TIMEOUT, HEADER_TIMEOUT, IDLE_TIMEOUT, LINGER_BYTES, LINGER_TIMEOUT,
                    LONG_POLL_TIMEOUT, MAX_BODY_BYTES, MAX_CONNECTIONS, MAX_CONNECTIONS_PER_ADDRESS,
                    MAX_HEAD_BYTES, MAX_HEADERS, MAX_TARGET_BYTES, MAX_TURNED_AWAY, REQUEST_TIMEOUT,
                },
            };
        }
    }
    pub mod tokens {
        pub use quorate_api::tokens::{
            Denial, Guard, GuardCounters, ListFileError, ListedToken, NoRandomness, Scope, Token, TokenName,
            TokenNameError, Tokens, add_token, read_tokens, revoke_token, scopes_for,
        };
    }
}

pub mod knowledge {
    pub mod advice {
        pub use quorate_documents::advice::{ADVICE_TYPE, Advice};
    }
    pub mod buckets {
        pub use quorate_documents::observation::buckets::{
            Buckets, BucketsError, MAX_BUCKETS, MAX_COUNTS, MAX_REPORTED_BUCKETS,
        };
    }
    pub mod certified {
        pub use quorate_documents::certified::{CertificateError, Certified, QuorumDocument};
    }
    pub mod change {
        pub use quorate_knowledge::log::change::{Change, ClosedWindow, Effect, PolicyChange, Regret, Turn};
    }
    pub mod command {
        pub use quorate_knowledge::log::command::{
            ControlCommand, EncodedCommand, MalformedCommand, SharedBody,
        };
    }
    pub mod conduct {
        pub use quorate_knowledge::conduct::{
            CASE_TYPE, Case, CaseError, ConductHeader, ConductSettings, ConductStatement, Drill, DrillEnd,
            DrillRecord, Fact, LONGEST_DELAY, LONGEST_DRILL, MAX_CASE_BYTES, Motion, NotedPattern, Offence,
            OpenMotion, Overview, Pattern, Reach, ReplicaSummary, Response, SignedConduct, Standby, Threat,
            ThreatChange, ThreatLevel, Trouble, VerifiedCase, listed,
        };
    }
    pub mod evidence {
        pub use quorate_knowledge::evidence::{
            EVIDENCE_TYPE, EvidenceClaim, EvidenceError, EvidenceKind, MAX_EVIDENCE_DOCUMENT_BYTES,
            MAX_PROOFS, Slot, VerifiedEvidence, false_signature, is_entitled, is_known_to,
        };
    }
    pub mod expression {
        pub use quorate_documents::policy::expression::{
            Comparison, Expression, ExpressionError, MAX_INPUTS, MAX_STEPS, MAX_TEXT_BYTES, Range, Step,
            Truth, Value, is_name,
        };
    }
    pub mod finding {
        pub use quorate_documents::finding::{Certainty, Claim, Finding, Interval, Symptom};
    }
    pub mod fold {
        pub use quorate_knowledge::fold::{
            Adoption, Applied, Conduct, Consent, EvidenceLog, MAX_BOUND_KEYS, MAX_COUNTER_JUMP,
            MAX_KEYS_EVER_BOUND, MAX_REPORT_BODY_BYTES, Newest, Operations, Parties, Permit, PolicySignature,
            PolicySignatures, Proof, Proven, RestoreError, State, Stop, check_ordered, is_standby,
            judge_root, owners_needed, wanted_digest,
        };
        pub mod conduct {
            pub use quorate_knowledge::fold::{Conduct, is_standby};
        }
    }
    pub mod genesis {
        pub use quorate_documents::genesis::{
            CHECKPOINT_INTERVAL, Changing, Genesis, GenesisError, Instances, LONGEST_EXPIRY,
            MAX_CONSERVATION_WINDOWS, MAX_INSTANCES, MAX_OPERATORS, MAX_PLANS_PER_HOUR, MAX_POLICIES,
            MAX_POLICIES_BYTES, MAX_POLICY_NAME_BYTES, MAX_SEEN_SERIES, MAX_SOURCES, MAX_TARGETS,
            MAX_UNIT_BYTES, MAX_WITNESSES, MOST_CHOICES, MOST_RETRIES, Parameters, REMEMBERED, Template,
            asked_policy, check_capacity, check_detection, check_fallback, check_kind, check_labels,
            check_over, check_witness, policies_digest, some_names,
        };
    }
    pub mod head {
        pub use quorate_documents::head::{HEAD_TYPE, Head, HeadEntry, Mode, SHARD_TARGETS};
    }
    pub mod merge {
        pub use quorate_knowledge::windows::{
            merge::{ByReport, CountedReports, Merged, Weighted, says_something},
            selection::selects,
        };
    }
    pub mod observation {
        pub use quorate_documents::observation::{
            AttributeValue, Attributes, Missed, MissedSources, ReportHeader, SeriesKey, SeriesSummary,
            SignedReport, SignedTick, Tick, Unheard, WindowSummary,
        };
    }
    pub mod operator_request {
        pub use quorate_knowledge::operator_request::{
            All, MAX_TARGET_CHANGE_BYTES, OPERATOR_REQUEST_TYPE, OperatorAction, OperatorAction as Request,
            OperatorRequest, OperatorRequestError, Selection, StopMode, VerifiedOperatorRequest,
        };
    }
    pub mod plan {
        pub use quorate_documents::plan::{
            DesiredState, Limits, Measure, OnStale, PLAN_TYPE, Plan, Preconditions, Reason, Risk, Verify,
            VerifyElse, VerifyOp,
        };
    }
    pub mod policy {
        pub use quorate_documents::{
            plan::Risk,
            policy::{
                Action, Approvals, BoundSource, Capacity, Change, Combine, Condition, Controls, Detection,
                Direction, Fallback, ForEach, IfWorse, Indicator, Judged, Labels, Mode, OwnersApproval,
                Policy, Selector, Side, Statistic, Target, TargetKind, Tunable, Way, instance_name, matches,
                notice_name, split_instance_name,
            },
        };
    }
    pub mod policy_list {
        pub use quorate_knowledge::operator_request::policy_list::{PolicyList, PolicyListError};
    }
    pub mod receipt {
        pub use quorate_documents::receipt::{
            Outcome, RECEIPT_TYPE, Receipt, ReceiptError, Refusal, VerifiedReceipt, claimed_target,
        };
    }
    pub mod refusal {
        pub use quorate_knowledge::log::refusal::{
            EvidenceRefusal, NotAwaited, OperatorRefusal, PlanRefusal, ReceiptRefusal, ReportRefusal,
            RootRefusal,
        };
    }
    pub mod root {
        pub use quorate_documents::root::{
            Before, EpochParameters, GenesisMismatch, Operator, Operators, ROOT_TYPE, Recovery, Root,
            RootError, RootOperator, RootOwner, RootReplica, Roots, UnsignedRootError, VerifiedRoot,
            is_address,
        };
    }
    pub mod rules {
        pub use quorate_documents::rules::Rules;
    }
    pub mod selection {
        pub use quorate_knowledge::windows::selection::{
            EarlierSelection, SeriesLookup, SeriesSelection, selects,
        };
    }
    pub mod snapshot {
        pub use quorate_documents::reading::Reading;
        pub use quorate_knowledge::windows::snapshot::{
            AdviceRecord, Contradiction, FailedPlan, Finality, Judging, RecentPlan, Seen, Snapshot,
            StandingAdvice, TargetState, TrackRecord,
        };
    }
    pub mod source_owners {
        pub use quorate_knowledge::operator_request::source_owners::SourceChange;
    }
    pub mod store {
        pub use quorate_knowledge::StoreTrouble;
        #[cfg(feature = "service")]
        pub use quorate_store::{
            AHEAD_DAYS, AppliedBlock, AppliedHeight, ApplyError, ApplyOutcome, BlockHeader, Budget,
            ConnectError, CorruptRow, LogGap, NewestDocuments, ReadError, RecordHeadError, StatementError,
            StoreBase, StoreIdentity, Swept, Writer, connect_options,
        };
    }
    pub mod target_list {
        pub use quorate_knowledge::operator_request::target_list::{
            OwnersAsked, TargetChange, TargetList, TargetListError,
        };
    }
    pub mod times_change {
        pub use quorate_knowledge::operator_request::times_change::TimesChange;
    }
}

#[cfg(feature = "service")]
pub mod lineage {
    pub use quorate_lineage::{
        BadBody, BadEvent, Confidence, Dataset, Event, Examined, Flaw, Flawed, Flaws, Gauge, Hazard,
        HazardKind, Inbox, LAG, Measured, Moment, Party, Tracker, Untimely, decode, examine,
    };
}

pub mod monitor {
    pub use quorate_monitor::{
        AlreadyClosed, Amount, Batch, Closed, Example, Examples, Ingested, MAX_BATCH_BYTES,
        MAX_DELTAS_PER_SERIES, MAX_IDENTITY_BYTES, MAX_OPEN_WINDOWS, MAX_POINTS, MAX_SERIES_PER_SOURCE,
        MAX_SOURCES, MAX_STREAMS, MAX_SUMMARY_BYTES, Measure, MetricKind as Kind, MetricKind, Monitor,
        MonitorParameters, OverQuota, OverQuotas, PROCESS_ATTRIBUTES, Point, Reason, Refused,
        RefusedBySource, SAMPLES_PER_STREAM, SERIES_IDLE, Sample, ShareLimits, SourceCounts, Tally,
        Temporality, UnixNanos, Unseen, UnselectedSeries, names_a_process,
    };
    pub mod body {
        #[cfg(feature = "service")]
        pub use quorate_ingest::body::{
            DecodeError, Encoding, MAX_ATTRIBUTES, MAX_BODY_BYTES, MAX_DECOMPRESSED_BYTES, MAX_NAME_BYTES,
        };
        pub use quorate_monitor::MAX_IDENTITY_BYTES;
    }
    #[cfg(feature = "service")]
    pub mod door {
        pub use quorate_ingest::{
            door::{
                ANSWER_PATIENCE, BODY_TIMEOUT, DoorCounters, MAX_BODIES_BYTES, QUICK_BYTES, patient_routes,
                routes,
            },
            places::SpeaksFor,
        };
        pub mod answer {
            pub use quorate_ingest::door::answer::{
                RETRY_AFTER_SECONDS, RETRY_SOON_SECONDS, Told, overloaded, refusal, status_of, success,
                unavailable,
            };
        }
    }
    #[cfg(feature = "service")]
    pub mod form {
        pub use quorate_ingest::form::{Form, Protocol};
    }
    #[cfg(feature = "service")]
    pub mod lineage {
        pub use quorate_ingest::lineage::{Lineage, Saved};
        pub use quorate_runtime::http::server::LINEAGE_PATHS;
    }
    #[cfg(feature = "service")]
    pub mod otlp {
        pub use quorate_ingest::otlp::{
            DROPPED_PATHS, Format, METRICS_PATHS, Rename, decode, decode_within, map_times, rewrite,
        };
    }
    #[cfg(feature = "service")]
    pub mod recording {
        pub use quorate_ingest::recording::{RecordedRequest, RecordingError, pack, parse, read};
    }
    #[cfg(feature = "service")]
    pub mod relays {
        pub use quorate_ingest::relays::{
            CARRIED, CarriedSource, Delivered, HEARTBEATS_PATH, Heartbeat, HeartbeatAnswer, MAX_CARRIED,
            MAX_RELAY_BYTES,
        };
    }
    #[cfg(feature = "service")]
    pub mod task {
        pub use quorate_ingest::task::{
            CloseError, Closing, IngestError, MAX_QUEUED_BATCHES, MAX_QUEUED_BYTES, MonitorCounters,
            MonitorHandle, spawn, spawn_with,
        };
    }
    #[cfg(feature = "service")]
    pub mod totals {
        pub use quorate_ingest::totals::{LEAD, Totals, totals};
    }
}

pub mod plan {
    pub use quorate_plan::{
        BundleError, Decision, EvidenceBundle, Facts, Hold, Limit, MAX_BUNDLE_BYTES, MOST_FAILURES, Planned,
        PlanningReport, PolicyReport, Precedence, Quiet, Shadow, Unwitnessed, Violation, check, check_with,
        plan, witnessed,
    };
}

#[cfg(feature = "service")]
pub mod process {
    pub mod causes {
        pub use quorate_runtime::causes::with_causes;
    }
    pub mod clock {
        pub use quorate_runtime::clock::{Stopwatch, wall_clock};
    }
    pub mod durable {
        pub use quorate_runtime::durable::{Readers, create_file, replace_file, replace_private_file};
    }
    pub mod edge {
        pub use quorate_runtime::edge::{Attempt, Edge, EdgeLimits, EdgeState};
    }
    pub mod edges {
        pub use quorate_runtime::edges::{EdgeStatus, SharedEdge, UnderWay, encode_edges};
    }
    pub mod lifecycle {
        pub use quorate_runtime::lifecycle::{
            Asked, END_WITH_PARENT, asked_to_end, asked_to_reload, end_requests, parent_ended,
            reload_requests, tell_ready, until,
        };
    }
    pub mod secret_file {
        pub use quorate_runtime::secret_file::{SecretFileError, open_secret};
    }
    pub mod telemetry {
        pub use quorate_runtime::telemetry::{
            CycleTracer, LogFormat, LogsError, Stage, Telemetry, TelemetryConfig, TelemetryError,
            TracesError, init, system_time, trace_id,
        };
    }
}

#[cfg(feature = "service")]
pub mod relay {
    pub use quorate_relay::{
        DoorStatus, QueueHealth, Reach, Relay, RelayConfig, RelayError, RelayStatus, Replica, ReplicaStatus,
    };
    #[cfg(feature = "kafka")]
    pub mod kafka {
        pub use quorate_relay::kafka::{PropertiesError, Topic, TopicSettings};
    }
    pub mod queue {
        pub use quorate_relay::queue::{
            Damage, Dropped, Kept, LEAST_QUEUE_BYTES, Lag, LaneStatus, MAX_SPEAKERS, OpenError, Outcome,
            Queue, QueueConfig, QueueStatus, Recovery, Speaker, SpeakerProgress, Taken, Wanted,
        };
    }
}

#[cfg(feature = "service")]
pub mod replica {
    pub use quorate_replica::{
        Appointment, Epochs, Membership, Participation, Replica, ReplicaError, ReplicaEvent, StoreStartError,
        seen,
    };
    pub mod api {
        pub use quorate_api::{
            HeadMark, Outcome, ProvenOffences, RequestOutcome, SeriesList, ServedPolicies, ServedSeries,
        };
        pub use quorate_replica::api::{
            AgentApi, ClosedEpoch, DocumentKind, HeardAgents, InForce, KnownSeries, LONGEST_WAIT_SECONDS,
            Members, OPENAPI, RefusedDocuments, RequestLog, Stage, Submission, Submissions, Submitter,
            Waiting, queues, router,
        };
    }
    pub mod health {
        pub use quorate_replica::health::router;
    }
    pub mod metrics {
        pub use quorate_replica::metrics::{Metrics, Sources, router};
    }
    pub mod status {
        pub use quorate_api::status::{
            AboveShare, AdviceStatus, Alarm, AlarmKind, ApprovalStatus, AwaitedApprovals, CheckpointStatus,
            DrillReport, EvidenceStatus, FindingStatus, GapStatus, HeadStatus, HinderedPolicyStatus, Margin,
            NotReady, NotReadyReason, Pace, PeerStatus, PoliciesStatus, PolicySignatureStatus, RecordStatus,
            RefusedStatus, SourceStatus, StandingStatus, StatusSnapshot, StopStatus, StoreState, StoreStatus,
            TargetStatus, TransferStatus, Vital, VitalKind, WindowStatus, Working,
        };
        pub use quorate_replica::status::router;
    }
}

pub mod tables {
    pub use quorate_tables::{Row, Table, TableError};
}

pub(crate) mod types {
    pub use quorate_types::{
        CommitteeSize, CommitteeSizeError, ConductCounter, ConductCounts, Domain, Evidence, Hasher,
        InclusionProof, InvalidReplicaName, InvalidShortName, MAX_CERTIFICATES_BYTES, MAX_DOCUMENT_BYTES,
        MAX_ENVELOPE_BYTES, MAX_REPLICAS, MerkleTree, Origin, ParseDigestError, ProofTree, SPAN_UNITS,
        Sensitivity, Shard, ShortName, Signed, SignedStatement, Statement, StatementKind, StrictJsonError,
        Utc, WindowIndex, from_strict_json, leaf_hash, pae, span_text, statement_bytes,
    };
}
