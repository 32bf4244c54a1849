//! Every path that was public in a release and is not documented in the crate root.
//!
//! Programs that use these paths must keep compiling, so nothing is removed here: when an item moves or is
//! renamed, point its line at the new definition. Add nothing either. `tests/released_library.rs` checks the
//! list.

#[cfg(feature = "service")]
pub mod agent {
    pub use quorate_agent::{
        Agent, AgentError, AgentEvent as Event, AgentReplicaClient as Replicas, AgentSettings,
        AgentStateDir as StateFolder, AgentStatus, AgentStatusHandle as Insight,
        AgentTargetStatus as TargetStatus, AgentTrace, EngineLimiter as Engine, FleetAgent, FleetSettings,
        ReplicasError, ResponseFaultKind as FaultKind, StateFile, StateFileError, TargetEvent,
        TargetProvider as Targets,
    };
    pub mod actuator {
        pub use quorate_agent::actuator::{
            Actuator, ActuatorError, AirflowActuator as Airflow, AirflowLogin, AirflowSettings,
            AirflowSettingsError, AirflowTarget, AnyActuator, ExecActuator as Exec, HttpActuator as Http,
            HttpFile, PASSWORD_VARIABLE, PoolMetrics, SecretError, SecretSource, WorkerPool, WorkerPoolError,
            WorkerPoolSettings,
        };
    }
    pub mod config {
        pub use quorate_agent::config::{
            AGENT_EXAMPLE, AgentFile, ConfiguredTargets as FileTargets, TargetPattern as Pattern,
        };
    }
}

pub mod analyze {
    pub use quorate_analyze::Analyzer;
    pub mod series {
        pub use quorate_analyze::series::{
            Anomaly as Seen, BacklogState as Backlog, BurnRate, CompletionState as Completed,
            DEFAULT_HORIZON as SOON, DetectionMethod as Method, DetectorNotReady as Hindrance,
            DetectorVerdict as Verdict, Explanation, FINDING_THRESHOLD as FOUND, Holt,
            IncidentDetector as Incidents, InvalidObjective as NoObjective, LevelShift,
            LimitForecast as Limit, MAX_STATE_BYTES, Novelty, Outlier, RangeDetector as Range,
            SeriesDetector as Detector, SeriesSample as Sample, Stall,
        };
        pub mod clean {
            pub use quorate_analyze::series::clean::{
                CleanSamples as Clean, CleanSeries as Kind, CleanSeries,
            };
        }
    }
}

pub mod backtest {
    pub use quorate_backtest::{
        BacktestEndReason as Ended, BacktestEvent as Event, BacktestPlant as Plant,
        BacktestResult as Finished, BacktestSettings as Settings, OWNER_NAME as OWNER, PlantFailure,
        SettingsError, agent_key, run,
    };
    pub mod arrivals {
        pub use quorate_backtest::arrivals::{JobDurationModel as Work, MAX_JOBS, WorkloadJob as Job, parse};
    }
    pub mod baseline {
        pub use quorate_backtest::baseline::{
            BaselineResult as Measured, BaselineScenario as World, ScalingRule as Rule,
            TargetTrackingAutoscaler as TargetTracking,
        };
    }
    pub mod protocol {
        pub use quorate_backtest::protocol::{
            CostAndViolations as Account, MAX_LINE_BYTES, OrderedTargetState as Desired, PlantAnswer,
            PlantAnswerError as AnswerError, PlantAttribute as Attribute, PlantOrder as Order,
            PlantSample as Sample, PlantSampleKind as SampleKind, StepRange as Span, VERSION,
        };
    }
    pub mod queue {
        pub use quorate_backtest::queue::{PoolTotals as Totals, QueuePlant as Queue, QueueSettings};
    }
}

pub mod bench {
    #[cfg(feature = "service")]
    pub use quorate_bench::{
        BenchTempDir as TemporaryFolder, BenchTempDirError as FolderError, Durations, ProcessUsage as Usage,
        Quantiles, UsageError,
    };
    #[cfg(feature = "service")]
    pub mod consensus {
        pub use quorate_bench::consensus::{
            BenchError, BenchReplicaConfig as Seat, BenchReplicaError as ReplicaError,
            BenchReplicaMessage as Said, ConsensusBenchConfig as Setting, ConsensusBenchResults as Figures,
            measure, run,
        };
    }
    #[cfg(feature = "service")]
    pub mod cycle {
        pub use quorate_bench::cycle::{
            CycleBenchConfig as CycleSetting, CycleBenchError, CycleBenchResults as CycleFigures,
            measure_cycles,
        };
    }
    pub mod detectors {
        pub use quorate_analyze::series::clean::CleanSeries;
        #[cfg(feature = "service")]
        pub use quorate_bench::detectors::{DetectorBenchResults as Figures, measure};
    }
    #[cfg(feature = "service")]
    pub mod edges {
        pub use quorate_bench::circuit_breaker::{BreakerBenchResults as Figures, measure};
    }
    #[cfg(feature = "service")]
    pub mod evidence {
        pub use quorate_bench::evidence::{EvidenceBenchResults as Figures, measure};
    }
    #[cfg(feature = "service")]
    pub mod fleet {
        pub use quorate_bench::fleet::{
            AgentCost, DatabaseGrowth as Growth, FleetBenchConfig as FleetSetting,
            FleetBenchResults as Figures, FleetError, FleetScenario as Row, PlanBurstResults as Burst,
            ReplicaCost as Cost, run_scenarios as measure,
        };
    }
    #[cfg(feature = "service")]
    pub mod footprint {
        pub use quorate_bench::footprint::{
            Footprint, FootprintBenchConfig as FootprintSetting, FootprintError, measure_footprint,
        };
    }
    #[cfg(feature = "service")]
    pub mod ingest {
        pub use quorate_bench::ingest::{
            DecodeBenchResults as AloneFigures, EndpointAddress as DoorAddress,
            EndpointBenchResults as DoorFigures, IngestBenchError, POINTS_PER_REQUEST,
            SERIES_COUNT as SERIES, measure_decoding as measure_alone, measure_endpoint as measure_door,
            serve_endpoint as serve_door,
        };
    }
    #[cfg(feature = "service")]
    pub mod lineage {
        pub use quorate_bench::lineage::{LineageBenchResults as LineageFigures, measure};
    }
    #[cfg(feature = "service")]
    pub mod paced {
        pub use quorate_bench::fixed_rate::{
            FixedRateBenchResults as PacedFigures, measure_fixed_rate as measure_paced,
        };
    }
}

pub mod certify {
    pub use quorate_consensus::certify::{
        CertificationEvent as Certification, Endorsement, EndorsementCollector as Collector,
        EndorsementError, EndorsementSubject as Subject, MAX_SUBJECT_NAME_BYTES,
        MAX_UNMATCHED_ENDORSEMENTS as MAX_UNFOUNDED_PER_PEER, SubjectKind,
        endorsement_signing_bytes as pledge_bytes,
    };
}

#[cfg(feature = "service")]
pub mod cli {
    pub use quorate_cli::{ClientFlags, ExitCode, Failure, main};
    pub mod agent {
        pub use quorate_cli::services::agent::{AgentArgs as Arguments, run};
    }
    pub mod analyze {
        pub use quorate_cli::tools::analyze::{AnalyzeArgs as Arguments, run};
    }
    pub mod api {
        pub use quorate_cli::inspect::api::{ApiArgs as Arguments, run};
    }
    pub mod backtest {
        pub use quorate_cli::tools::backtest::{BacktestArgs as Arguments, run};
    }
    pub mod bench {
        pub use quorate_cli::tools::bench::{BenchArgs as Arguments, run};
    }
    pub mod committee {
        pub use quorate_cli::cluster::{ClusterArgs as Arguments, run};
    }
    pub mod config {
        pub use quorate_cli::setup::config::{ConfigArgs as Arguments, run};
    }
    pub mod debug {
        pub use quorate_cli::inspect::debug::{DebugArgs as Arguments, run};
    }
    pub mod dev {
        pub use quorate_cli::services::dev::{DevArgs as Arguments, run};
    }
    pub mod draft {
        pub use quorate_cli::cluster::draft::{DraftArgs as Arguments, run};
    }
    pub mod evidence {
        pub use quorate_cli::inspect::evidence::{EvidenceArgs as Arguments, run};
    }
    pub mod hazards {
        pub use quorate_cli::tools::hazards::{HazardsArgs as Arguments, run};
    }
    pub mod init {
        pub use quorate_cli::setup::init::{InitArgs as Arguments, run};
    }
    pub mod inspect_otlp {
        pub use quorate_cli::tools::inspect_otlp::{InspectOtlpArgs as Arguments, run};
    }
    pub mod join {
        pub use quorate_cli::setup::join::{JoinArgs as Arguments, run};
    }
    pub mod key {
        pub use quorate_cli::setup::key::{KeyArgs as Arguments, run};
    }
    pub mod output {
        pub use quorate_cli::output::{
            CliOutput as Output, OutputError, OutputFormat as Format, print_error as complain,
        };
    }
    pub mod plan {
        pub use quorate_cli::inspect::plan::{PlanArgs as Arguments, run};
    }
    pub mod plans {
        pub use quorate_cli::inspect::plans::{PlanListArgs as Arguments, run};
    }
    pub mod policy {
        pub use quorate_cli::operate::policy::{PolicyArgs as Arguments, run};
    }
    pub mod relay {
        pub use quorate_cli::services::relay::{RelayArgs as Arguments, run};
    }
    pub mod replay_otlp {
        pub use quorate_cli::tools::replay_otlp::{ReplayOtlpArgs as Arguments, run};
    }
    pub mod resume {
        pub use quorate_cli::operate::resume::{ResumeArgs as Arguments, run};
    }
    pub mod root {
        pub use quorate_cli::setup::root::{RootArgs as Arguments, run};
    }
    pub mod run {
        pub use quorate_cli::services::run::{RunArgs as Arguments, run};
    }
    pub mod status {
        pub use quorate_cli::inspect::status::{StatusArgs as Arguments, run};
    }
    pub mod stop {
        pub use quorate_cli::operate::stop::{StopArgs as Arguments, run};
    }
    pub mod targets {
        pub use quorate_cli::operate::targets::{TargetsArgs as Arguments, run};
    }
    pub mod token {
        pub use quorate_cli::setup::token::{TokenArgs as Arguments, run};
    }
    pub mod verify {
        pub use quorate_cli::inspect::verify::{VerifyPlanArgs as Arguments, run};
    }
}

#[cfg(feature = "service")]
pub mod client {
    pub use quorate_client::{
        ActiveStops as InForce, AwaitingPlan, ClusterTopology as Surroundings, CommittedRequest as Committed,
        OperatorClient, OperatorClientError, ServedRoot, SubmitResponse as Handed,
    };
}

#[cfg(feature = "service")]
pub mod config {
    pub use quorate_config::{
        DatabaseUrl, DifferenceKind, GenesisDefaults as Completion, IncompleteTarget, POLICY_EXAMPLE,
        PolicyDiff, PolicyDiffEntry as Difference, PolicyFile, REPLICA_EXAMPLE, ReplaySpeed as Speed,
        ReplicaConfig, ReplicaFlags, SpeedError, ValidatedFile as Checked, check_file, policy_text,
        scale_genesis as scaled,
    };
    pub use quorate_runtime::config_file::{ConfigError, FilePosition as Place};
    pub use quorate_types::parse_duration as parse_span;
    pub mod draft {
        pub use quorate_config::draft::{
            Draft, DraftError, DraftRecoveryError as NoRecovery, KeyRole as Role,
        };
    }
    pub mod founding {
        pub use quorate_config::bootstrap::{
            AgentKeys, BootstrapConfig as Founding, BootstrapError as FoundingError, ClusterLayout as Layout,
            ReplicaFile, ReplicaLocation as ReplicaPlace, check_parameters, create_cluster as found,
            create_cluster_with_agent_keys as found_with, write_replica_files,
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
        APPLICATION_ENTRY_KIND as NOTE, ArchiveError, BlockRequest, BlockResponse, BufferUsage as Buffered,
        CHECKPOINT_ENTRY_KIND as BASE, CLOSED_EPOCH_VIEW as CLOSED, CONSENSUS_ENTRY_KIND as RECORD,
        CatchUpRequest as Asked, Checkpoint, CheckpointCertificate, CheckpointRecord as Base, CheckpointVote,
        ChunkRequest, ChunkResponse as Chunks, ClosingStatement as Closing, CommandClass as Share,
        ConsensusBlockHeader as Header, ConsensusHistory as History, ConsensusRecord as Record,
        ConsensusVerifyError as CertificateError, ContinuingMembers as Heirs, CoreRecovery as Recovery,
        EpochEnd, HighestCertificates as Certificates, HistoryOpenError as HistoryError,
        HistoryStats as Kept, HotStuffSafety, InputRejection as Rejected, InvalidProposal, NewView,
        PbftMessage, PbftRecord, PbftSafety, PbftStatus as Status, PeerAnswer, PrePrepare,
        PreparedBlock as Prepared, Proposal, ProtocolSafetyState as RestatedSafety, ProvenChunk,
        PrunedResponse as Gone, RecoveredHistory as Recovered, RecoveryError,
        SavedConsensusState as Restated, SignedTimeoutView, Slot, SnapshotId, SnapshotTooLarge,
        StableCheckpoint, StateSnapshot as Snapshot, StoredProposal, Timeout, TimeoutCertificate,
        TimerAdjustment as Caution, TransferProgress, ViewChange, ViewTimeouts as ViewTimes, Vote, VoteEntry,
        read_batch,
    };
    pub mod batches {
        pub use quorate_consensus::batches::{
            BatchMessage, BatchOutput, BatchTracker as Batches, CommandRun as Run,
            MIN_REFERENCED_BATCH_BYTES as LEAST_NAMED_BYTES, ProposalOutline as Outline,
        };
    }
    pub mod hotstuff {}
    pub mod journal {
        pub use quorate_consensus::journal::{
            EntryLocation, JOURNAL_MARKER_FILE as BEGUN_FILE, Journal, JournalConfig,
            JournalDamage as Damage, JournalEntry as Entry, JournalError, JournalIdentity as Identity,
            JournalOpenError as OpenError, JournalRecovery as Recovery, MAX_ENTRY_BYTES, SEGMENT_BYTES,
            TornTail,
        };
        pub use quorate_disk::{Disk, DiskError, SALT_BYTES, Salt};
        #[cfg(feature = "service")]
        pub use quorate_disk::{FileDisk, FileDiskError, LOCK_FILE};
    }
    pub mod limits {
        pub use quorate_consensus::limits::{
            BATCH_BYTES, CHECKPOINT_RESEND_INTERVAL, CHUNK_BURST_ALLOWANCE as CHUNK_CREDIT,
            COMMITTED_BLOCKS_IN_MEMORY, COMMITTED_BYTES_IN_MEMORY, DEDUP_WINDOW_BLOCKS as REMEMBERED_BLOCKS,
            DEDUP_WINDOW_COMMANDS as REMEMBERED_COMMANDS, FETCH_ANSWER_BYTES_PER_MS, FETCH_ANSWER_INTERVAL,
            FETCH_DEADLINE, KEPT_CHECKPOINT_VOTES, MAX_BLOCK_BYTES, MAX_BLOCK_COMMANDS,
            MAX_CHECKPOINT_RESENDS, MAX_CHECKPOINTS_DURING_TRANSFER as MAX_CHECKPOINTS_WHILE_SENT,
            MAX_CHUNKS_PER_RESPONSE as MAX_SENT_CHUNKS, MAX_COMMAND_BYTES, MAX_FETCH_DOUBLINGS,
            MAX_FETCHED_BLOCKS, MAX_FETCHED_BYTES, MAX_GOSSIP_BYTES, MAX_GOSSIP_COMMANDS, MAX_KEPT_BYTES,
            MAX_KEPT_CHECKPOINTS, MAX_OPEN_CHECKPOINTS, MAX_ORDINARY_BYTES, MAX_ORDINARY_COMMANDS,
            MAX_PENDING_BYTES, MAX_PENDING_COMMANDS, MAX_READ_BLOCKS, MAX_READ_BYTES, MAX_SENT_CHUNKS_BYTES,
            MAX_SNAPSHOT_BYTES, MAX_SNAPSHOT_CHUNKS, MAX_TREE_BLOCKS,
            MAX_UNCERTIFIED_SNAPSHOTS as MAX_NAMED_SNAPSHOTS, MAX_URGENT_BYTES, MAX_URGENT_COMMANDS,
            MAX_WAITING_BLOCKS, MAX_WAITING_BYTES, MIN_BLOCK_SIZE_LIMIT as LEAST_BLOCK_ROOM,
            MIN_CHECKPOINT_INTERVAL as LEAST_CHECKPOINT_INTERVAL, PBFT_WINDOW, SNAPSHOT_CHUNK_BYTES,
            STALE_ANSWER_INTERVAL, TRANSFER_DEADLINE,
        };
    }
    pub mod local {
        pub use quorate_consensus::local::{
            Conditions, LocalCommittee, LocalReplicaBehaviour as Behaviour, NotCommitted,
            TrafficTotals as Traffic,
        };
    }
    pub mod pbft {
        pub use quorate_consensus::{
            NewView, PbftMessage, PbftRecord, PbftSafety, PbftStatus as Status, PrePrepare,
            PreparedBlock as Prepared, ViewChange,
        };
    }
    #[cfg(feature = "service")]
    pub mod task {
        pub use quorate_consensus_io::task::{
            ConsensusEvent as Event, ConsensusHandles as Handles, ConsensusRequest, ConsensusStatus,
            InjectedFaults as Hindrance, OpenedConsensus as Opened, PeerPayload as Frame, StartError,
            TaskChannels as Ends, channels, decode_batch as batch_in, init_journal as begin, open, run,
            serve_past_epoch_reads as read_past,
        };
    }
    #[cfg(feature = "service")]
    pub mod transport {
        pub use quorate_consensus_io::transport::{
            FrameError, Greeting, Hello, InboundFrame as Inbound, LINK_IDLE_TIMEOUT as SILENCE,
            LinkFrame as Frame, LinkInbox as Inbox, LinkSender, LinkStatus, LinksConfig, LinksError,
            LinksStatus, MAX_EPOCH_END_PROOF_BYTES as MAX_ENDING_BYTES, MAX_FRAME_BYTES,
            MAX_INCOMING_BYTES as INCOMING_BYTES, MAX_INCOMING_FRAMES as INCOMING_FRAMES,
            MAX_OUTGOING_BYTES as OUTGOING_BYTES, MAX_OUTGOING_FRAMES as OUTGOING_FRAMES, PastEpochs as Past,
            PeerLinks as Links, ProbeError as AskError, ProcessId as Process, SendError,
            SendPriority as Class, fetch_epoch_end_proof as ask_how_it_ended,
        };
    }
}

pub mod cycle {
    pub use quorate_cycle::{
        Cycle, CycleAlarm as Alarm, CycleConfig, CycleOutput as Output, CycleResult as Decided,
        EpochEndProof as Ending, EpochEndProofError as EndingError, FoldedBlock as Folded,
        ReportSchedule as Reporting, SigningRecord as Seal, WithheldEndorsements as Withheld,
    };
}

#[cfg(feature = "service")]
pub mod dev {
    pub use quorate_dev::{
        DatabaseTemplate, DatabaseTemplateError, DevCluster, DevClusterUpdate as Shown, DevConfig,
        DevDatabaseError, DevDirectory as DevFolder, DevDirectoryError as DevFolderError, DevError,
        DevOptions as Asked, DevSettings as DevPlan, DevSettingsError as DevPlanError,
        PortsInUseError as PortsTaken, ReadyInfo, SpawnError, UnavailablePort as TakenPort,
    };
    pub mod plant {
        pub use quorate_dev::plant::{PlantStopHandle as Stopper, ProcessPlant};
    }
    pub mod postgres {
        pub use quorate_dev::postgres::{EnsureDatabaseError, PostgresError, PrivatePostgres};
    }
}

pub mod execute {
    pub mod agent {
        pub use quorate_execute::agent::{
            AcceptedPlan as PlanMark, AgentState, AgentStep as Step, ApplyGoal as Aim,
            DecisionInputs as Situation, DocumentRefusal, Equivocation, HeadFreshnessTracker as Freshness,
            HeadHighWaterMark as HeadMark, HeadRefusal, IdleReason as Idle, PlanAttempt as Attempt,
            PlanProgress as Progress, ReadBackResult as Settlement, ReceiptDetails as Account, StateError,
            TrustConfig as Trust, admit_head, check_high_water_mark as keeps_mark, decide_next_step as judge,
            newest_head, verify_head,
        };
    }
    pub mod feed {
        pub use quorate_execute::feed::{
            AGENT_HEADER, Feed, HEADS_HEADER, MAX_BUNDLES as BUNDLES_KEPT,
            MAX_CACHED_BUNDLE_BYTES as BUNDLE_BYTES_KEPT, MAX_PLANS_PER_RESPONSE as PLANS_PER_ANSWER,
            PLANS_KEPT_PER_TARGET, RestoredDocuments as Recalled, TARGET_HEADER,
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
            ClientSettings, ClientSettingsError, HttpClient, HttpError, HttpResponse as HttpAnswer,
            ResponseLimits as Bounds, is_confidential, record_attempt_outcome as end_attempt,
        };
    }
    pub mod entrance {
        pub use quorate_api::listener::{
            ApiListener as Entrance, Expiry, ListenerConfig as EntranceConfig,
            ListenerFlags as EntranceFlags, ListenerMetrics as EntranceMetrics,
            ListenerSetupError as EntranceError, UnprotectedAddress as Unprotected,
        };
    }
    pub mod server {
        pub use quorate_runtime::http::server::{
            HttpCounters, HttpMetrics, ListenError, Server, ServerLimits as Bounds, TerminationReason as Cut,
            Tls, TlsError, TlsFiles, listen, serve,
        };
        pub mod bounds {
            pub use quorate_runtime::http::server::{
                ServerLimits as Bounds,
                bounds::{
                    ANSWER_STALL_TIMEOUT, ANSWER_TIMEOUT, BODY_STALL_TIMEOUT, BODY_TIMEOUT, DRAIN_TIMEOUT,
                    HANDSHAKE_TIMEOUT, HEADER_TIMEOUT, IDLE_TIMEOUT, LINGER_BYTES, LINGER_TIMEOUT,
                    LONG_POLL_TIMEOUT, MAX_BODY_BYTES, MAX_CONNECTIONS, MAX_CONNECTIONS_PER_ADDRESS,
                    MAX_HEAD_BYTES, MAX_HEADERS, MAX_PENDING_REJECTIONS as MAX_TURNED_AWAY, MAX_TARGET_BYTES,
                    REQUEST_TIMEOUT,
                },
            };
        }
    }
    pub mod tokens {
        pub use quorate_api::tokens::{
            Denial, GuardCounters, ListedToken, RandomnessError as NoRandomness, Token,
            TokenFileError as ListFileError, TokenGuard as Guard, TokenName, TokenNameError,
            TokenScope as Scope, Tokens, add_token, read_tokens, required_scopes as scopes_for, revoke_token,
        };
    }
}

pub mod knowledge {
    pub mod advice {
        pub use quorate_documents::advice::{ADVICE_TYPE, Advice};
    }
    pub mod buckets {
        pub use quorate_documents::observation::buckets::{
            Buckets, BucketsError, MAX_BUCKETS, MAX_BUCKETS_PER_DATA_POINT as MAX_COUNTS,
            MAX_REPORTED_BUCKETS,
        };
    }
    pub mod certified {
        pub use quorate_documents::certified::{CertificateError, Certified, QuorumDocument};
    }
    pub mod change {
        pub use quorate_knowledge::log::change::{
            AdviceOutcome as Regret, FoldChange as Change, MergedWindow as ClosedWindow,
            PlanEffect as Effect, PolicyChange, ReceiptOrder as Turn,
        };
    }
    pub mod command {
        pub use quorate_knowledge::log::command::{
            ControlCommand, EncodedCommand, MalformedCommand, SharedBody,
        };
    }
    pub mod conduct {
        pub use quorate_knowledge::conduct::{
            ActivePattern as NotedPattern, CASE_TYPE, CaseError, ConductCase as Case, ConductFact as Fact,
            ConductHeader, ConductOverview as Overview, ConductPattern as Pattern,
            ConductResponse as Response, ConductSettings, ConductStatement, Drill, DrillEnd,
            DrillFault as Trouble, DrillRecord, LoggedOffence as Offence, MAX_CASE_BYTES,
            MAX_DRILL_DURATION as LONGEST_DRILL, MAX_INJECTED_DELAY as LONGEST_DELAY, Motion, OpenMotion,
            Reachability as Reach, ReplicaSummary, SignedConduct, StandbyRootSummary as Standby, Threat,
            ThreatChange, ThreatLevel, VerifiedCase, comma_separated as listed,
        };
    }
    pub mod evidence {
        pub use quorate_knowledge::evidence::{
            AllegedOffence as EvidenceClaim, EVIDENCE_TYPE, EvidenceError, EvidenceKind,
            MAX_EVIDENCE_DOCUMENT_BYTES, MAX_PROOFS_PER_KIND as MAX_PROOFS, StatementSlot as Slot,
            VerifiedEvidence, first_invalid_signature as false_signature,
            is_proposer_entitled as is_entitled, is_supported_by_rules as is_known_to,
        };
    }
    pub mod expression {
        pub use quorate_documents::policy::expression::{
            Comparison, Expression, ExpressionError, ExpressionStep as Step, MAX_INPUTS, MAX_STEPS,
            MAX_TEXT_BYTES, StepValue as Value, Truth, ValueRange as Range, is_valid_series_name as is_name,
        };
    }
    pub mod finding {
        pub use quorate_documents::finding::{
            Certainty, ContradictedClaim as Claim, Finding, Interval, Symptom,
        };
    }
    pub mod fold {
        pub use quorate_knowledge::fold::{
            AppliedChanges as Applied, ConductState as Conduct, EpochContext as Parties, EvidenceLog,
            EvidenceLogEntry as Proof, MAX_BOUND_KEYS, MAX_COUNTER_JUMP, MAX_KEYS_EVER_BOUND,
            MAX_REPORT_BODY_BYTES, NewestOperatorRequest as Newest, OperatorState as Operations,
            OperatorStop as Stop, PlanApprovals as Consent, PolicyAdoption as Adoption, PolicySignature,
            PolicySignatures, ProvenOffence as Proven, ReplicatedState as State, RestoreError,
            TargetControls as Permit, check_root_may_be_ordered as check_ordered,
            contains_standby_root as is_standby, requested_change_digest as wanted_digest,
            required_owner_count as owners_needed, verify_next_root as judge_root,
        };
        pub mod conduct {
            pub use quorate_knowledge::fold::{ConductState as Conduct, contains_standby_root as is_standby};
        }
    }
    pub mod genesis {
        pub use quorate_documents::genesis::{
            CHECKPOINT_INTERVAL, ChangingTargets as Changing, Genesis, GenesisError,
            MAX_CHOICES_PER_TARGET as MOST_CHOICES, MAX_CONSERVATION_WINDOWS, MAX_INSTANCES, MAX_OPERATORS,
            MAX_PLAN_LIFETIME as LONGEST_EXPIRY, MAX_PLANS_PER_HOUR, MAX_POLICIES, MAX_POLICIES_BYTES,
            MAX_POLICY_NAME_BYTES, MAX_RETRIED_TASKS as MOST_RETRIES, MAX_SOURCES,
            MAX_TARGET_STATE_SERIES as MAX_SEEN_SERIES, MAX_TARGETS, MAX_UNIT_BYTES, MAX_WITNESSES,
            PLAN_HISTORY_RETENTION as REMEMBERED, Parameters, Template, TemplateInstanceIndex as Instances,
            check_capacity, check_detection, check_event_count_period as check_over, check_fallback,
            check_labels, check_target_limits as check_kind, check_witness,
            format_truncated_names as some_names, policies_digest, referenced_policy as asked_policy,
        };
    }
    pub mod head {
        pub use quorate_documents::head::{HEAD_TYPE, Head, HeadEntry, Mode, SHARD_TARGETS};
    }
    pub mod merge {
        pub use quorate_knowledge::windows::{
            merge::{
                CountedReports, MergeOutcome as Merged, PerReportValues as ByReport, ReportGroup as Weighted,
                has_enough_reports as says_something,
            },
            selection::selector_matches as selects,
        };
    }
    pub mod observation {
        pub use quorate_documents::observation::{
            AttributeValue, Attributes, ClockReading as Tick, MissedSamples as Missed, MissedSources,
            ReportHeader, SeriesKey, SeriesSummary, SignedClockReading as SignedTick, SignedReport,
            UnconfirmedSources as Unheard, WindowSummary,
        };
    }
    pub mod operator_request {
        pub use quorate_knowledge::operator_request::{
            AllTargets as All, MAX_TARGET_CHANGE_BYTES, OPERATOR_REQUEST_TYPE, OperatorAction,
            OperatorAction as Request, OperatorRequest, OperatorRequestError, StopMode,
            TargetSelection as Selection, VerifiedOperatorRequest,
        };
    }
    pub mod plan {
        pub use quorate_documents::plan::{
            DecimalValue as Measure, DesiredState, Limits, OnStale, PLAN_TYPE, Plan, PlanReason as Reason,
            PlanVerification as Verify, Preconditions, Risk, VerifyElse, VerifyOp,
        };
    }
    pub mod policy {
        pub use quorate_documents::{
            plan::Risk,
            policy::{
                ActionKind as Change, Approvals, BoundSource, CapacityModelSpec as Capacity, Condition,
                DetectorSpec as Detection, DirectionLimits as Direction, DirectionState as Way, Fallback,
                ForEach, IfWorse, Indicator, OwnersApproval, Policy, PolicyAction as Action,
                PolicyControls as Controls, PolicyMode as Mode, Selector, SeriesAggregation as Combine,
                Statistic, SuccessCriterion as Judged, Target, TargetKind, TargetLabels as Labels,
                ThresholdSide as Side, TunableDetector as Tunable, instance_name, matches_glob as matches,
                notification_name as notice_name, split_instance_name,
            },
        };
    }
    pub mod policy_list {
        pub use quorate_knowledge::operator_request::policy_list::{PolicyList, PolicyListError};
    }
    pub mod receipt {
        pub use quorate_documents::receipt::{
            RECEIPT_TYPE, Receipt, ReceiptError, ReceiptOutcome as Outcome, Refusal, VerifiedReceipt,
            claimed_target,
        };
    }
    pub mod refusal {
        pub use quorate_knowledge::log::refusal::{
            ApprovalRefusal as NotAwaited, EvidenceRefusal, OperatorRefusal, PlanRefusal, ReceiptRefusal,
            ReportRefusal, RootRefusal,
        };
    }
    pub mod root {
        pub use quorate_documents::root::{
            EpochParameters, GenesisMismatch, Operator, Operators, PredecessorRoot as Before, ROOT_TYPE,
            RecoveryPoint as Recovery, Root, RootError, RootOperator, RootOwner, RootReplica, Roots,
            UnsignedRootError, VerifiedRoot, is_address,
        };
    }
    pub mod rules {
        pub use quorate_documents::rules::Rules;
    }
    pub mod selection {
        pub use quorate_knowledge::windows::selection::{
            EarlierSelection, SeriesLookup, SeriesSelection, selector_matches as selects,
        };
    }
    pub mod snapshot {
        pub use quorate_documents::reading::IndicatorReading as Reading;
        pub use quorate_knowledge::windows::snapshot::{
            AdviceRecord, Contradiction, FailedPlan, Finality, IndicatorObservation as Seen,
            PendingAdvice as StandingAdvice, PendingEvaluation as Judging, RecentPlan, Snapshot, TargetState,
            TrackRecord,
        };
    }
    pub mod source_owners {
        pub use quorate_knowledge::operator_request::source_owners::SourceChange;
    }
    pub mod store {
        pub use quorate_knowledge::StoreFailureKind as StoreTrouble;
        #[cfg(feature = "service")]
        pub use quorate_store::{
            AppliedBlock, AppliedHeight, ApplyError, ApplyOutcome, BlockHeader, ConnectError, CorruptRow,
            LogGap, NewestDocuments, PRECREATED_DAYS as AHEAD_DAYS, RecordHeadError, StatementError,
            StorageBudget as Budget, StoreCheckpoint as StoreBase, StoreIdentity,
            StoreReadError as ReadError, StoreWriter as Writer, SweepOutcome as Swept, connect_options,
        };
    }
    pub mod target_list {
        pub use quorate_knowledge::operator_request::target_list::{
            RequiredOwners as OwnersAsked, TargetChange, TargetList, TargetListError,
        };
    }
    pub mod times_change {
        pub use quorate_knowledge::operator_request::times_change::TimingChange as TimesChange;
    }
}

#[cfg(feature = "service")]
pub mod lineage {
    pub use quorate_lineage::{
        BadBody, BadEvent, Confidence, Dataset, EventInbox as Inbox, EventTimeError as Untimely, Flaw,
        FlawCount as Flawed, Flaws, Gauge, Hazard, HazardKind, HazardRun as Party, LineageEvent as Event,
        LineageMeasurement as Measured, PROCESSING_DELAY as LAG, RecordingAnalysis as Examined,
        TimelineEntry as Moment, Tracker, analyze_recording as examine, decode,
    };
}

pub mod monitor {
    pub use quorate_monitor::{
        AlreadyClosed, Amount, Batch, BatchPoint as Point, IngestOutcome as Ingested, IngestTally as Tally,
        MAX_BATCH_BYTES, MAX_DELTAS_PER_SERIES, MAX_IDENTITY_BYTES, MAX_OPEN_WINDOWS, MAX_POINTS,
        MAX_SERIES_PER_SOURCE, MAX_SOURCES, MAX_STREAMS, MAX_SUMMARY_BYTES, MetricKind as Kind, MetricKind,
        MetricSample as Sample, Monitor, MonitorParameters, OverQuota, PROCESS_ATTRIBUTES,
        PartitionLimits as ShareLimits, QuotaLossesBySource as OverQuotas, RefusalCounts as Refused,
        RefusalExample as Example, RefusalExamples as Examples, RefusalReason as Reason, RefusedBySource,
        SAMPLES_PER_STREAM, SERIES_IDLE_TIMEOUT as SERIES_IDLE, SampleValue as Measure, SourceCounts,
        Temporality, UnixNanos, UnseenSources as Unseen, UnselectedSeries, WindowResult as Closed,
        is_process_attribute as names_a_process,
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
            endpoint::{
                BODY_TIMEOUT, EndpointCounters as DoorCounters, INGEST_RESULT_TIMEOUT as ANSWER_PATIENCE,
                MAX_SMALL_BODY_BYTES as QUICK_BYTES, MAX_TENANT_BODY_BYTES as MAX_BODIES_BYTES, routes,
                routes_with_timeout as patient_routes,
            },
            permits::AllowedSources as SpeaksFor,
        };
        pub mod answer {
            pub use quorate_ingest::endpoint::response::{
                IngestProgress as Told, NON_OTLP_RETRY_AFTER_SECONDS as RETRY_SOON_SECONDS,
                OTLP_RETRY_AFTER_SECONDS as RETRY_AFTER_SECONDS, error_response as refusal,
                http_status_for_error as status_of, overloaded_response as overloaded,
                success_response as success, unavailable_response as unavailable,
            };
        }
    }
    #[cfg(feature = "service")]
    pub mod form {
        pub use quorate_ingest::form::{BodyFormat as Form, IngestProtocol as Protocol};
    }
    #[cfg(feature = "service")]
    pub mod lineage {
        pub use quorate_ingest::lineage::{IngestStateAtSave as Saved, SharedLineageState as Lineage};
        pub use quorate_runtime::http::server::LINEAGE_PATHS;
    }
    #[cfg(feature = "service")]
    pub mod otlp {
        pub use quorate_ingest::otlp::{
            METRICS_PATHS, OtlpFormat as Format, Renamer as Rename, TRACE_AND_LOG_PATHS as DROPPED_PATHS,
            decode, decode_with_limit as decode_within, map_times, rewrite,
        };
    }
    #[cfg(feature = "service")]
    pub mod recording {
        pub use quorate_ingest::recording::{RecordedRequest, RecordingError, pack, parse, read};
    }
    #[cfg(feature = "service")]
    pub mod relays {
        pub use quorate_ingest::relays::{
            CarriedSource, DeliveryConfirmation as Delivered, HEARTBEATS_PATH, Heartbeat, HeartbeatAnswer,
            MAX_RELAY_ID_BYTES as MAX_RELAY_BYTES, MAX_RELAYED_SOURCES as MAX_CARRIED,
            SOURCE_LISTING_TTL as CARRIED,
        };
    }
    #[cfg(feature = "service")]
    pub mod task {
        pub use quorate_ingest::task::{
            CloseError, IngestError, MAX_QUEUED_BATCHES, MAX_QUEUED_BYTES, MonitorCounters, MonitorHandle,
            PendingClose as Closing, spawn, spawn_with_lineage as spawn_with,
        };
    }
    #[cfg(feature = "service")]
    pub mod totals {
        pub use quorate_ingest::totals::{MAX_START_LEAD_TIME as LEAD, RecordingTotals as Totals, totals};
    }
}

pub mod plan {
    pub use quorate_plan::{
        BundleError, ChangeLimit as Limit, CheckContext as Facts, EvidenceBundle, HoldReason as Hold,
        MAX_BUNDLE_BYTES, MAX_CONSECUTIVE_FAILURES as MOST_FAILURES, PlanViolation as Violation,
        PlanningReport, PlanningResult as Planned, PolicyDecision as Decision, PolicyReport, Precedence,
        QuietReason as Quiet, ShadowReason as Shadow, WitnessError as Unwitnessed, check,
        check_with_context as check_with, check_witness_independence as witnessed, plan,
    };
}

#[cfg(feature = "service")]
pub mod process {
    pub mod causes {
        pub use quorate_runtime::causes::error_chain as with_causes;
    }
    pub mod clock {
        pub use quorate_runtime::clock::{Stopwatch, wall_clock};
    }
    pub mod durable {
        pub use quorate_runtime::durable::{
            ReadPermission as Readers, create_file, replace_file, replace_private_file,
        };
    }
    pub mod edge {
        pub use quorate_runtime::circuit_breaker::{
            AttemptToken as Attempt, CircuitBreaker as Edge, CircuitBreakerLimits as EdgeLimits,
            DependencyState as EdgeState,
        };
    }
    pub mod edges {
        pub use quorate_runtime::dependencies::{
            DependencyStatus as EdgeStatus, InFlightAttempt as UnderWay, SharedCircuitBreaker as SharedEdge,
            encode_dependency_metrics as encode_edges,
        };
    }
    pub mod lifecycle {
        pub use quorate_runtime::lifecycle::{
            EXIT_WITH_PARENT_ENV as END_WITH_PARENT, ShutdownRequests as Asked,
            listen_for_sighup as reload_requests, notify_ready as tell_ready,
            wait_for_reload_request as asked_to_reload, wait_for_request_count as until,
            wait_for_shutdown_request as asked_to_end, watch_parent_exit as parent_ended,
            watch_shutdown_requests as end_requests,
        };
    }
    pub mod secret_file {
        pub use quorate_runtime::secret_file::{SecretFileError, open_secret};
    }
    pub mod telemetry {
        pub use quorate_runtime::telemetry::{
            CycleStage as Stage, CycleTracer, LogFormat, LogsError, TelemetryConfig, TelemetryError,
            TelemetryHandle as Telemetry, TracesError, init, system_time, trace_id,
        };
    }
}

#[cfg(feature = "service")]
pub mod relay {
    pub use quorate_relay::{
        QueueHealth, Relay, RelayConfig, RelayDestination as Replica, RelayEndpointStatus as DoorStatus,
        RelayError, RelayStatus, ReplicaReachability as Reach, ReplicaStatus,
    };
    #[cfg(feature = "kafka")]
    pub mod kafka {
        pub use quorate_relay::kafka::{PropertiesError, Topic, TopicSettings};
    }
    pub mod queue {
        pub use quorate_relay::queue::{
            ClientProgress as SpeakerProgress, DamagedRange as Damage, DeliveryOutcome as Outcome,
            DequeueLimits as Wanted, DroppedBodies as Dropped, Lag, MAX_QUEUE_CLIENTS as MAX_SPEAKERS,
            MIN_QUEUE_BYTES as LEAST_QUEUE_BYTES, QueueClient as Speaker, QueueConfig, QueueEntry as Taken,
            QueueOpenError as OpenError, QueueRecovery as Recovery, QueueStatus, QueuedRequest as Kept,
            RelayQueue as Queue, ReplicaQueueStatus as LaneStatus,
        };
    }
}

#[cfg(feature = "service")]
pub mod replica {
    pub use quorate_replica::{
        EpochHistory as Epochs, Membership, Participation, PendingMember as Appointment, Replica,
        ReplicaError, ReplicaEvent, StoreStartError, format_observation as seen,
    };
    pub mod api {
        pub use quorate_api::{
            HeadMark, ProvenOffences, RequestEffect as Outcome, RequestOutcome, SeriesList, ServedPolicies,
            ServedSeries,
        };
        pub use quorate_replica::api::{
            ActivePolicies as InForce, AgentActivity as HeardAgents, AgentApi, ClosedEpoch,
            CommandSubmission as Submission, EpochMembers as Members, KnownSeries, LONGEST_WAIT_SECONDS,
            OPENAPI_JSON as OPENAPI, PendingDocuments as Waiting, RefusedDocuments, RejectionStage as Stage,
            RequestLog, SubmissionKind as DocumentKind, SubmissionReceiver as Submissions, Submitter,
            create_queues as queues, router,
        };
    }
    pub mod health {
        pub use quorate_replica::status::health::router;
    }
    pub mod metrics {
        pub use quorate_replica::observability::metrics::{MetricSources as Sources, Metrics, router};
    }
    pub mod status {
        pub use quorate_api::status::{
            AdviceStatus, Alarm, AlarmKind, ApprovalStatus, AwaitedApprovals,
            BlockedPolicyStatus as HinderedPolicyStatus, CheckpointStatus, DrillMeasurements as Pace,
            DrillReport, EvidenceStatus, FindingStatus, GapStatus, HeadStatus, Margin, NotReady,
            NotReadyReason, PeerStatus, PendingAdviceStatus as StandingStatus, PoliciesStatus,
            PolicySignatureStatus, QuotaLoss as AboveShare, RecordStatus, RefusedStatus,
            ServiceLevel as Working, SourceStatus, StatusSnapshot, StopStatus, StoreState, StoreStatus,
            TargetStatus, TransferStatus, Vital, VitalKind, WindowStatus,
        };
        pub use quorate_replica::status::router;
    }
}

pub mod tables {
    pub use quorate_tables::{CsvRow as Row, CsvTable as Table, TableError};
}

pub(crate) mod types {
    pub use quorate_types::{
        CommitteeSize, CommitteeSizeError, ConductCounter, ConductCounts, DURATION_UNITS as SPAN_UNITS,
        Domain, EpochOrigin as Origin, Evidence, Hasher, InclusionProof, InvalidReplicaName,
        InvalidShortName, MAX_CERTIFICATES_BYTES, MAX_DOCUMENT_BYTES, MAX_ENVELOPE_BYTES, MAX_REPLICAS,
        MerkleTree, ParseDigestError, ParsedStatement as Statement, ProofTree, Sensitivity, Shard, ShortName,
        SignedStatement, StatementKind, StrictJsonError, Utc, VerifiedPayload as Signed, WindowIndex,
        encode_pae as pae, format_duration as span_text, from_strict_json, leaf_hash, statement_bytes,
    };
}
