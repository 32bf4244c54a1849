//! The corpus seeds: valid encodings of every input format, and scripts that reach deep states. Inputs found
//! by fuzzing are stored next to them in `tests/fuzz/corpus`.
//!
//! Invariant: every process generates the same seeds.

use std::{collections::VecDeque, path::Path};

use bytes::Bytes;
use serde_json::json;

use crate::{
    commands::{
        LogGenerator, START_MS, example_actions, generate_and_commit_blocks, head, new_cycle, plan, receipt,
        signed_report, signed_request, signed_stop_request, state_report,
    },
    evidence::{double_vote, invalid_certificate},
    journal::batch_and_outline,
    messages::{endorsement, proposal_outline},
    script::FuzzScript,
    telemetry::NOW,
    world::{CLUSTER, POLICIES_TOML, REPLICA_COUNT, replica_index, signed_envelope},
};
use quorate_config::{POLICY_EXAMPLE, REPLICA_EXAMPLE};
use quorate_consensus::{
    CHECKPOINT_ENTRY_KIND, Command, Config, ConsensusRecord, Core, CoreRecovery, Input, Message, Output,
    ProtocolSafetyState, SavedConsensusState, StableCheckpoint, StateSnapshot, ViewTimeouts,
    certify::{EndorsementSubject, SubjectKind},
};
use quorate_consensus_io::{
    task,
    transport::{Greeting, Hello, LinkFrame, ProcessId},
};
use quorate_cycle::{EpochEndProof, SigningRecord};
use quorate_documents::{
    advice::Advice,
    engine_errors::{EngineError, EngineErrorReport},
    head::HEAD_TYPE,
    object_list::{ListedObject, ObjectList},
    observation::ClockReading,
    plan::{DesiredState, PLAN_TYPE},
    root::ROOT_TYPE,
    state_report::{TargetObservation, TargetReadResult},
};
use quorate_execute::agent::AgentState;
use quorate_ingest::recording::{self, RecordedRequest};
use quorate_knowledge::{
    evidence::VerifiedEvidence,
    log::command::{ControlCommand, EncodedCommand},
};
use quorate_types::{CycleNumber, Digest, Envelope, Height, Millis, Protocol, UnixMillis, WindowIndex};

/// A seed input: the fuzz target's name, the seed's name and the input bytes.
pub type Seed = (&'static str, String, Vec<u8>);

/// The number of messages of each kind that are kept as seeds. The earliest messages of a kind are kept,
/// because they differ the most from each other.
const SEEDS_PER_KIND: usize = 2;

/// The maximum size of an OTLP body that is used as a seed.
const MAX_BODY_BYTES: usize = 5_000;

/// The choices with which the agent lists the running DAG `etl`, and the pool `load` with 4 slots.
pub(crate) const LIST_DAG: &[u8] = &[20, 0, 1, 1, 0b1, 2, 1, 0];
pub(crate) const LIST_POOL: &[u8] = &[20, 1, 1, 1, 0b10, 0, 4, 1, 0];

/// The choices for a window under rules 4, in which `queue` and `running` are levels, and `failures` and `heartbeat` rise.
const COMBINED_WINDOW: &[u8] = &[
    6, 4, //
    0, 0, 0, 1, 4, 0, 10, 0, 0, 3, 10, 0, 0, 0, //
    5, 0, 0, 1, 4, 0, 10, 0, 0, 3, 4, 0, 0, 0, //
    1, 0, 0, 1, 5, 0, 10, 0, 0, 1, 0, 3, 2, 0, 0, 0, 0, //
    3, 0, 0, 1, 5, 0, 10, 0, 0, 1, 0, 3, 9, 0, 0, 0, 0, //
    0,
];

/// Returns the seeds of all fuzz targets.
#[must_use]
pub fn all_seeds() -> Vec<Seed> {
    let parts = [
        link_seeds(),
        journal_seeds(),
        document_seeds(),
        command_seeds(),
        telemetry_seeds(),
        file_seeds(),
        script_seeds(),
        governance_seeds(),
        plan_seeds(),
        crate::api::seeds(),
        crate::backtest::seeds(),
        crate::credentials::seeds(),
        crate::pages::seeds(),
        crate::pipelines::seeds(),
        crate::evidence::seeds(),
        crate::lineage::seeds(),
        crate::messages::pbft_seeds(),
        crate::relay::seeds(),
        crate::senders::seeds(),
        crate::telemetry_log::seeds(),
    ];
    parts.into_iter().flatten().collect()
}

pub(crate) fn seed(target: &'static str, name: impl Into<String>, bytes: impl Into<Vec<u8>>) -> Seed {
    (target, name.into(), bytes.into())
}

/// Returns the bytes of the seed with this target and name.
#[cfg(test)]
pub(crate) fn find_seed<'a>(seeds: &'a [Seed], target: &str, name: &str) -> &'a [u8] {
    let found = seeds.iter().find(|seed| seed.0 == target && seed.1 == name);
    &found.expect("the seed exists").2
}

pub(crate) fn encode_borsh(value: &impl borsh::BorshSerialize) -> Vec<u8> {
    borsh::to_vec(value).expect("writing to memory does not fail")
}

/// Prefixes `bytes` with their length, which is how script-driven fuzz targets read a byte string from their
/// input.
pub(crate) fn length_prefixed(bytes: &[u8]) -> Vec<u8> {
    let length = u16::try_from(bytes.len()).expect("seeds are small");
    [length.to_le_bytes().as_slice(), bytes].concat()
}

fn link_seeds() -> Vec<Seed> {
    let run = ConsensusTrace::record_a_few_views(Protocol::default());
    let subject = EndorsementSubject { kind: SubjectKind::Plan, number: 3, of: "pool".to_owned() };
    let endorsement = endorsement(subject, b"1", 1, &CLUSTER.replicas[1]);
    let first = run.messages.first().map_or_default(|(_, bytes)| bytes.clone());
    let pong = LinkFrame::Pong { number: 7, time: UnixMillis::new(START_MS) };
    let sent = [
        LinkFrame::Hello(Greeting {
            hello: Hello::for_committee(CLUSTER.committee()),
            process: ProcessId::from_repeated_byte(1),
            met: Some(ProcessId::from_repeated_byte(2)),
        }),
        LinkFrame::Ping { number: 7 },
        pong,
        LinkFrame::Data(Bytes::from(first)),
    ];
    let mut seeds = vec![
        seed("frames", "connection", sent.iter().flat_map(LinkFrame::to_bytes).collect::<Vec<_>>()),
        seed("frames", "grpc", b"\x01\0\0\0\x07message"),
        seed("frames", "empty-data", LinkFrame::Data(Bytes::new()).to_bytes()),
        seed("messages", "outline", encode_borsh(&proposal_outline())),
        seed("messages", "endorsement", encode_borsh(&task::PeerPayload::Endorsement(endorsement.clone()))),
        seed(
            "endorsements",
            "received",
            [b"\x01\x03\x00\x00\x03".as_slice(), &length_prefixed(&encode_borsh(&endorsement))].concat(),
        ),
    ];
    let pbft = ConsensusTrace::record_a_few_views(Protocol::Pbft).messages;
    let pbft = pbft.into_iter().filter(|(name, _)| name.starts_with("pbft"));
    seeds.extend(run.messages.into_iter().chain(pbft).map(|(name, bytes)| seed("messages", name, bytes)));
    seeds
}

fn journal_seeds() -> Vec<Seed> {
    let run = ConsensusTrace::record_a_few_views(Protocol::default());
    let tick = clock_reading_command();
    let seals = [
        SigningRecord::Report { window: WindowIndex::new(100), head: tick.head, body: tick.body },
        SigningRecord::Endorsed {
            subject: EndorsementSubject { kind: SubjectKind::Head, number: 3, of: "0".to_owned() },
            digest: Digest::of(b"head"),
        },
    ];
    let notes: Vec<u8> = seals.iter().flat_map(|seal| length_prefixed(&encode_borsh(seal))).collect();
    let history: Vec<u8> =
        run.records.iter().take(40).flat_map(|record| length_prefixed(&encode_borsh(record))).collect();
    let outline = batch_and_outline(&run.records);
    vec![
        seed("records", "notes", notes),
        seed("records", "outline", outline),
        seed("records", "history", history),
        seed("records", "checkpoint", run.checkpoint_record),
        seed(
            "segments",
            "whole",
            [&[20], [1, 9, b'e', b'n', b't', b'r', b'y', b' ', b'1', b'2', b'3', 1].repeat(20).as_slice()]
                .concat(),
        ),
        seed(
            "segments",
            "changed",
            [&[3], [2, 1, 0, 1].repeat(3).as_slice(), &[0, 9, 0, 200, 0, 4, 8]].concat(),
        ),
    ]
}

/// The messages and journal records of four honest replicas that order a few commands, with one view timing
/// out.
struct ConsensusTrace {
    messages: Vec<(String, Vec<u8>)>,
    records: Vec<ConsensusRecord>,
    /// The first stable checkpoint, as length-prefixed journal entries.
    checkpoint_record: Vec<u8>,
}

impl ConsensusTrace {
    fn record_a_few_views(protocol: Protocol) -> Self {
        let config = |me: usize| Config {
            committee: std::sync::Arc::new(CLUSTER.committee().clone().with_protocol(protocol)),
            me: replica_index(me),
            key: CLUSTER.replicas[me].clone(),
            times: ViewTimeouts::default(),
            checkpoint_interval: 2,
        };
        let mut cores: Vec<Core> =
            (0..REPLICA_COUNT).map(|me| CoreRecovery::new(config(me)).finish()).collect();
        let mut run = Self { messages: Vec::new(), records: Vec::new(), checkpoint_record: Vec::new() };
        let mut underway: VecDeque<(usize, usize, Message)> = VecDeque::new();
        for round in 0..6_u8 {
            let now = Millis::from_secs(u64::from(round) * 20);
            let command =
                Command::new(vec![round], vec![b'x'; 8]).expect("the command is within the size limit");
            let _ = cores[usize::from(round) % REPLICA_COUNT].handle(now, Input::Submit(command));
            for (me, core) in cores.iter_mut().enumerate() {
                run.process_outputs(me, core, &mut underway);
            }
            if round == 3 {
                // Drop all messages in flight, so that the view times out on every replica.
                underway.clear();
                for (me, core) in cores.iter_mut().enumerate() {
                    let _ = core.handle(now.plus(Millis::from_secs(10)), Input::Timer);
                    run.process_outputs(me, core, &mut underway);
                }
            }
            for _ in 0..2_000 {
                let Some((from, to, message)) = underway.pop_front() else { break };
                let _ = cores[to].handle(now, Input::Message { from: replica_index(from), message });
                run.process_outputs(to, &mut cores[to], &mut underway);
            }
            underway.clear();
            for (me, core) in cores.iter_mut().enumerate() {
                let _ = core.handle(now, Input::PeerConnected(replica_index((me + 1) % REPLICA_COUNT)));
                run.process_outputs(me, core, &mut underway);
            }
        }
        run
    }

    fn process_outputs(
        &mut self,
        me: usize,
        core: &mut Core,
        underway: &mut VecDeque<(usize, usize, Message)>,
    ) {
        while let Some(output) = core.poll_output() {
            match output {
                Output::Persist(record) | Output::Append(record) if me == 0 => self.records.push(record),
                Output::Send { to, message } => {
                    self.record_message(&message);
                    underway.push_back((me, to.as_usize(), message));
                }
                Output::Broadcast(message) => {
                    self.record_message(&message);
                    let others = (0..REPLICA_COUNT).filter(|other| *other != me);
                    underway.extend(others.map(|to| (me, to, message.clone())));
                }
                Output::Commit(committed) => {
                    let height = committed.block.height();
                    let (snapshot, installed) = (snapshot_at(height).id(), core.installed_height());
                    let _ = core.handle(Millis::ZERO, Input::StateAt { height, snapshot, installed });
                }
                Output::Stable { checkpoint, restated, .. }
                    if me == 0 && self.checkpoint_record.is_empty() =>
                {
                    self.checkpoint_record = encode_checkpoint_record(&checkpoint, &restated);
                }
                Output::Persist(_)
                | Output::Append(_)
                | Output::ServeFromJournal { .. }
                | Output::ServeChunks { .. }
                | Output::Stable { .. }
                | Output::Diverged { .. }
                | Output::Evidence(_)
                | Output::Install { .. } => {}
            }
        }
    }

    fn record_message(&mut self, message: &Message) {
        let kind = match message {
            Message::Proposal(_) => "proposal",
            Message::Vote(_) => "vote",
            Message::Timeout(_) => "timeout",
            Message::Certificates(_) => "certificates",
            Message::Commands(_) => "commands",
            Message::BlockRequest(_) => "block-request",
            Message::BlockResponse(_) => "block-response",
            Message::CheckpointVote(_) => "checkpoint-vote",
            Message::Checkpoint(_) => "checkpoint",
            Message::Gone(_) => "gone",
            Message::ChunkRequest(_) => "chunk-request",
            Message::Chunks(_) => "chunks",
            Message::Committed(_) => "committed",
            // The first byte of the encoding is the kind of PBFT message.
            Message::Pbft(message) => &format!("pbft-{}-", encode_borsh(message)[0]),
        };
        let kept =
            self.messages.iter().filter(|(name, _)| name.trim_end_matches(char::is_numeric) == kind).count();
        if kept < SEEDS_PER_KIND {
            self.messages.push((
                format!("{kind}{kept}"),
                encode_borsh(&task::PeerPayload::Consensus(message.clone())),
            ));
        }
    }
}

fn snapshot_at(height: Height) -> StateSnapshot {
    StateSnapshot::from_bytes(&height.number().to_le_bytes()).expect("the state is within the size limit")
}

/// Encodes the parts of a checkpoint record, each after its tag in the journal's private enum.
fn encode_checkpoint_record(checkpoint: &StableCheckpoint, saved: &SavedConsensusState) -> Vec<u8> {
    let mut parts = vec![(0, encode_borsh(checkpoint))];
    parts.extend(snapshot_at(checkpoint.height()).chunks().iter().map(|chunk| (1, encode_borsh(chunk))));
    parts.extend(saved.uncommitted.iter().map(|block| (3, encode_borsh(&(block, false)))));
    parts.push(match &saved.safety {
        ProtocolSafetyState::HotStuff(safety) => (4, encode_borsh(safety)),
        ProtocolSafetyState::Pbft(safety) => (6, encode_borsh(safety)),
    });
    parts.push((5, Vec::new()));
    parts
        .iter()
        .flat_map(|(tag, part)| length_prefixed(&[&[CHECKPOINT_ENTRY_KIND, *tag], &**part].concat()))
        .collect()
}

fn document_seeds() -> Vec<Seed> {
    let (plan, agent) = (plan(1, 1), &CLUSTER.agents[0]);
    let head = head(&plan, 1);
    let (receipt, stop) = (receipt(&plan, 1, agent), signed_stop_request(1, &CLUSTER.operators[0]));
    let certified = |kind, body| signed_envelope(kind, body, &CLUSTER.replicas[..3]);
    let (plan_envelope, head_envelope) =
        (certified(PLAN_TYPE, plan.to_bytes()), certified(HEAD_TYPE, head.to_bytes()));
    let list =
        |name: &str, envelope: &[u8]| format!("{{\"{name}\":[{}]}}", String::from_utf8_lossy(envelope));
    let body_of = |envelope: &[u8]| {
        Envelope::from_json(envelope).expect("the envelope is valid").unverified_body().to_vec()
    };
    let body = |kind: u8, body: Vec<u8>| [&[kind], body.as_slice()].concat();
    let state = AgentState::new(CLUSTER.committee().cluster(), CLUSTER.target(1));
    let (key, signature) = (agent.public().to_bytes(), agent.sign(b"message"));
    let proven =
        VerifiedEvidence::verify(double_vote(1, 7), CLUSTER.committee()).expect("the evidence verifies");
    // The view, height and block of a certificate without signatures, followed by no timeout certificate.
    let certificates = encode_borsh(&(3_u64, 2_u64, Digest::of(b"block"), 0_u32, false));
    // Two votes of the first replica for different blocks in view 1.
    let vote = |block: u8| {
        [&[2, 1], length_prefixed(&[&[1], [0; 15].as_slice(), &[block; 32]].concat()).as_slice()].concat()
    };
    let votes = [[2, 0, 1].as_slice(), &vote(1), &vote(2)].concat();
    let key_and_signature = [key.as_slice(), signature.as_bytes(), b"message"];
    vec![
        seed("answers", "heads", list("heads", &head_envelope)),
        seed("answers", "plans", list("plans", &plan_envelope)),
        seed("answers", "agent-state", state.to_bytes()),
        seed("answers", "signature", key_and_signature.concat()),
        seed("documents", "plan", body(0, plan.to_bytes())),
        seed("documents", "head", body(1, head.to_bytes())),
        seed("documents", "receipt", body(2, body_of(&receipt))),
        seed("documents", "advice", body(3, Advice::new(plan.clone()).to_bytes())),
        seed("operator_requests", "stop", body_of(&stop)),
        seed("documents", "root", body(4, CLUSTER.root.root().to_bytes())),
        seed("evidence", "document", [&[0], proven.to_json().as_slice()].concat()),
        seed("evidence", "encoded", [&[1], encode_borsh(proven.evidence()).as_slice()].concat()),
        seed(
            "evidence",
            "certificate",
            [&[1], encode_borsh(&invalid_certificate(2, certificates)).as_slice()].concat(),
        ),
        seed("evidence", "signed", votes),
        seed("envelopes", "plan", plan_envelope),
        seed("envelopes", "head", head_envelope),
        seed("envelopes", "receipt", receipt),
        seed("envelopes", "stop", stop),
        seed(
            "envelopes",
            "root",
            signed_envelope(ROOT_TYPE, CLUSTER.root.root().to_bytes(), &CLUSTER.owners),
        ),
    ]
}

fn clock_reading_command() -> EncodedCommand {
    let tick = ClockReading { replica: replica_index(0), signed_at: UnixMillis::new(START_MS) };
    ControlCommand::Tick(tick.sign(&CLUSTER.committee().domain(0), &CLUSTER.replicas[0])).encode()
}

fn command_seeds() -> Vec<Seed> {
    let plan = plan(1, 1);
    let one = |name: &str, command: EncodedCommand| {
        seed("commands", name, [length_prefixed(&command.head), command.body].concat())
    };
    let report =
        signed_report(0, WindowIndex::new(100), START_MS + 12_000, false, crate::commands::example_summary());
    let envelope = signed_envelope(PLAN_TYPE, plan.to_bytes(), &CLUSTER.replicas[..3]);
    vec![
        one("tick", clock_reading_command()),
        one("report", report.encode()),
        one("certified", ControlCommand::Certified { envelope }.encode()),
        one("receipt", ControlCommand::Receipt { envelope: receipt(&plan, 1, &CLUSTER.agents[0]) }.encode()),
        one("evidence", ControlCommand::Evidence(double_vote(1, 7)).encode()),
        one(
            "stop",
            ControlCommand::OperatorRequest { envelope: signed_stop_request(1, &CLUSTER.operators[0]) }
                .encode(),
        ),
    ]
}

fn telemetry_seeds() -> Vec<Seed> {
    let mut seeds = vec![
        seed("otlp", "gauge", [b"\x01".as_slice(), &gauge_body()].concat()),
        seed("otlp_compressed", "gauge", [b"\x01\x01\x00".as_slice(), &gauge_body()].concat()),
        seed(
            "recordings",
            "two",
            pack_requests(&[recorded_request(1, gauge_body()), recorded_request(2, Vec::new())]),
        ),
        seed("recordings", "none", pack_requests(&[])),
    ];
    let recorded: &[(&str, &[u8])] = &[
        ("sdk", include_bytes!("../../data/otlp-sdk.otlp.gz")),
        ("temporal", include_bytes!("../../data/temporal-delta.otlp.gz")),
    ];
    for (name, packed) in recorded {
        let requests = recording::parse(Path::new(name), *packed).expect("the file is a valid recording");
        let small =
            requests.iter().filter(|request| request.body.len() < MAX_BODY_BYTES && request.is_metrics());
        // One request per size class and kind is enough, because fuzzing finds the cases in between.
        for request in small.step_by(9) {
            let form = u8::from(request.content_type.as_deref().is_some_and(|kind| kind.contains("json")));
            let name = format!("{name}{}", request.n);
            seeds.push(match request.content_encoding.as_deref() {
                Some("gzip") => {
                    seed("otlp_compressed", name, [&[form, 1, 1], request.body.as_slice()].concat())
                }
                Some("deflate") => {
                    seed("otlp_compressed", name, [&[form, 0, 1], request.body.as_slice()].concat())
                }
                Some(_) | None => seed("otlp", name, [&[form], request.body.as_slice()].concat()),
            });
        }
    }
    let written = include_bytes!("../../data/prometheus-remote-write.gz").as_slice();
    let written = recording::parse(Path::new("written"), written).expect("the file is a valid recording");
    seeds.extend(written.iter().step_by(5).map(|request| {
        seed("remote_write", format!("prometheus{}", request.n), [&[0], request.body.as_slice()].concat())
    }));
    seeds.push(seed("remote_write", "plain", [&[1], remote_write_request().as_slice()].concat()));
    seeds.push(seed("samples", "each-kind", json_samples_body()));
    seeds.push(seed("samples", "none", r#"{"source":"engine","samples":[]}"#));
    seeds
}

/// Returns a remote write `WriteRequest` for one counter, with a sample at the current time and a staleness
/// marker.
pub(crate) fn remote_write_request() -> Vec<u8> {
    let field = |tag: u8, bytes: &[u8]| {
        let length = u8::try_from(bytes.len()).expect("a seed is small");
        [&[tag, length], bytes].concat()
    };
    let label = |name: &str, value: &str| {
        field(0x0a, &[field(0x0a, name.as_bytes()), field(0x12, value.as_bytes())].concat())
    };
    let sample = |bits: u64| {
        let time = (0..6).map(|index| {
            let more = if index < 5 { 0x80 } else { 0 };
            u8::try_from((NOW.as_millis() >> (7 * index)) & 0x7f).expect("the value has seven bits") | more
        });
        let time: Vec<u8> = time.collect();
        field(0x12, &[&[0x09], bits.to_le_bytes().as_slice(), &[0x10], &time].concat())
    };
    let labels = [label("__name__", "runs_total"), label("job", "engine"), label("le", "5")];
    let samples = [sample(30.0_f64.to_bits()), sample(0x7ff0_0000_0000_0002)];
    field(0x0a, &[labels.concat(), samples.concat()].concat())
}

pub(crate) fn json_samples_body() -> Vec<u8> {
    let sample = |kind: &str, value: serde_json::Value| {
        json!({"name": "queue", "at_ms": NOW.as_millis(), "value": value, "kind": kind,
            "attributes": {"pool": "extract", "shard": 3, "eager": true}})
    };
    let samples =
        [sample("gauge", json!(12.5)), sample("counter", json!("7.25")), sample("increase", json!(3))];
    json!({"source": "engine", "samples": samples}).to_string().into_bytes()
}

pub(crate) fn gauge_body() -> Vec<u8> {
    let nanos = u128::from(NOW.as_millis()) * 1_000_000;
    let point = json!({
        "attributes": [{"key": "pool_name", "value": {"stringValue": "extract_pool"}}],
        "timeUnixNano": nanos.to_string(),
        "asInt": "30",
    });
    let metric = json!({"name": "queue", "gauge": {"dataPoints": [point]}});
    let request = json!({"resourceMetrics": [{
        "resource": {"attributes": [{"key": "service.name", "value": {"stringValue": "engine"}}]},
        "scopeMetrics": [{"metrics": [metric]}],
    }]});
    request.to_string().into_bytes()
}

fn recorded_request(n: u64, body: Vec<u8>) -> RecordedRequest {
    RecordedRequest {
        n,
        received_at_ms: n * 10,
        path: "/v1/metrics".to_owned(),
        content_type: Some("application/json".to_owned()),
        content_encoding: None,
        body,
        notes: serde_json::Map::new(),
    }
}

fn pack_requests(requests: &[RecordedRequest]) -> Vec<u8> {
    let mut bytes = Vec::new();
    recording::pack(requests, &mut bytes).expect("writing to memory does not fail");
    bytes
}

const SAMPLE_CSV: &str =
    "time,host,value\n13/04/2024 08:00,a,28.7\n04/05/2024 8:10 PM,b,\n2024-04-13T08:20:00+02:00,c,1.990\n";

const TIME_ZONE_POLICIES: &str = r#"
[[time_zone]]
name = "Europe/Berlin"
until = "2028-01-01T00:00:00Z"
offsets = ["2027-01-01T00:00:00Z +01:00", "2027-03-28T01:00:00Z +02:00"]

[[calendar]]
name = "office"
time_zone = "Europe/Berlin"
weekly = [{ days = ["mon-fri"], from = "08:00", to = "18:00" }]

[[policy]]
name = "by-day"
when = { during = "office" }
"#;

fn file_seeds() -> Vec<Seed> {
    vec![
        seed("policies", "example", POLICY_EXAMPLE),
        seed("policies", "world", POLICIES_TOML),
        seed("policies", "airflow", include_str!("../../../examples/policies/airflow.toml")),
        seed("policies", "actions", include_str!("../../../examples/policies/actions.toml")),
        seed("policies", "rows", include_str!("../../../examples/policies/fleet-pools.toml")),
        seed("policies", "starter", include_str!("../../../examples/starters/dagster.toml")),
        seed("policies", "time-zone", TIME_ZONE_POLICIES),
        seed("tables", "plain", SAMPLE_CSV),
        seed(
            "tables",
            "title",
            format!("sep=;\r\nLoad\r\n\r\n{}", SAMPLE_CSV.replace(',', ";").replace('.', ",")),
        ),
        seed("tables", "numbers", "1.5\t2\n45000\t1,990\n60000.25\t-1.2e3\n"),
        seed("configuration", "example", REPLICA_EXAMPLE),
        seed("configuration", "agent", quorate_agent::config::AGENT_EXAMPLE),
        seed("configuration", "http-pool", include_str!("../../../examples/engines/dagster-pool.toml")),
        seed(
            "configuration",
            "http-switch",
            include_str!("../../../examples/engines/temporal-schedule.toml"),
        ),
        seed("configuration", "duration", "90s"),
        seed("configuration", "least", "data_dir = \"d\"\nlisten = \"127.0.0.1:1\"\npeers = [\"a:1\"]\n"),
    ]
}

/// Returns the seeds of the fuzz targets that interpret their input as a script: a sequence of choices, whose
/// meaning each target defines.
fn script_seeds() -> Vec<Seed> {
    let begin: &[u8] = &[5, 1, 1, 1, 1];
    // Windows with one series each: `queue` from source `engine`, without attributes, at a level of 100.
    let window: &[u8] = &[6, 1, 0, 0, 0, 9, 3, 3, 100, 0, 0];
    // Plans that raise the pool from 8 to 12 slots. A later plan reads one more choice, to follow its
    // predecessor.
    let first_plan: &[u8] = &[9, 1, 0, 0, 1, 5, 0, 0, 12, 0, 8, 1];
    let plan: &[u8] = &[9, 1, 0, 0, 1, 1, 5, 0, 0, 12, 0, 8, 1];
    let stop: &[u8] = &[12, 3, 1, 0, 0, 1, 1, 0];
    let proven: &[u8] = &[13, 1, 7, 13, 1, 7, 13, 1, 8];
    let resume: &[u8] = &[12, 3, 1, 0, 2, 1, 1, 1, 0];
    let receipt: &[u8] = &[11, 1, 1, 0];
    let replayed: &[u8] = &[2, 0, 3, 1, 0, 10, 0, 4, 7];
    let busy =
        [begin, window, first_plan, receipt, window, stop, plan, resume, proven, window, plan, replayed]
            .concat();
    let quiet = [begin, window, window, &[0, 200], begin, window, &[8, 1, 1, 1, 1, 0, 0, 2], window].concat();
    let (mut cycle, mut log) = (new_cycle(0), LogGenerator::new());
    drop(generate_and_commit_blocks(&mut log, &mut FuzzScript::new(&busy), &mut cycle, usize::MAX));
    let views: Vec<u8> =
        (0..24_u8).flat_map(|step| [3 + step % 5, step % 3, 1 + step % 9, 7, 1, 0, 3, 1]).collect();
    let endorsed: Vec<u8> = (0..24_u8).flat_map(|step| [1, step % 4, 0, 0, step % 6, step % 3]).collect();
    let asked: &[u8] = &[
        0, 1, 1, 7, b's', b'h', b'a', b'r', b'd', b'=', b'0', 0, 0, 0, 1, 1, 1, 11, b't', b'a', b'r', b'g',
        b'e', b't', b'=', b'p', b'o', b'o', b'l', 0, 0, 0, 4, 0, 0, 0, 1, 1, 3, 0, 5, 0, 0, 0, 2, 9, 1,
    ];
    let evidence =
        VerifiedEvidence::verify(double_vote(1, 1), CLUSTER.committee()).expect("the evidence verifies");
    let digest = evidence.digest().to_string();
    let proven = [&[8, 1, 0, 0, 0, 0, 0, 9, 1, 0, 64], digest.as_bytes(), &[0, 0, 0]].concat();
    vec![
        seed("snapshots", "busy", [&[20], busy.as_slice(), &[0], quiet.as_slice()].concat()),
        seed("snapshots", "changed", [&[12], busy.as_slice()].concat()),
        seed("snapshot_bytes", "new", new_cycle(0).snapshot()),
        seed("snapshot_bytes", "busy", cycle.snapshot()),
        seed("evidence", "bundle", [&[3], &*log.newest_bundle.expect("the script leads to a plan")].concat()),
        seed("fold", "busy", busy.clone()),
        seed("fold", "quiet", quiet.clone()),
        seed("cycle", "busy", busy),
        seed("cycle", "quiet", quiet),
        seed("replica", "views", views),
        seed("replica", "timers", [0_u8, 100].repeat(12)),
        seed("endorsements", "mixed", endorsed),
        seed("api", "asked", asked),
        seed("api", "proven", proven),
        seed("api", "posted", [4_u8, 0, 0, 0, 2, 1, 5, 0, 0, 0, 2, 2, 0].repeat(3)),
    ]
}

/// Returns scripts that log plans for each target, with several different plan reasons.
fn plan_seeds() -> Vec<Seed> {
    let begin: &[u8] = &[5, 1, 1, 1, 1];
    // A window in which `queue` is 10, so that no policy acts.
    let window: &[u8] = &[6, 1, 0, 0, 0, 9, 3, 3, 10, 0, 0];
    // A target's first plan. `reason` is an index into `PLAN_REASONS`, and `states` selects the desired state
    // and the rollback.
    let plan = |target: u8, reason: u8, states: &[u8]| {
        [&[9, target + 5 * reason, 0, 0, 1, 5, 0], states, &[1]].concat()
    };
    let approve = |operator: u8| [12, 0, 0, 0, 7, 1, 1, operator];
    let (raise, receipt): (&[u8], &[u8]) = (&[0, 12, 0, 8], &[11, 1, 4, 0]);
    // The pool's second plan, one cycle later, which goes back to 8 slots.
    let rollback: &[u8] = &[9, 31, 0, 1, 1, 1, 5, 0, 0, 8, 0, 12, 1];
    // The proposer asks for 12 slots for 60 s, and an operator approves.
    let proposed: &[u8] = &[16, 1, 0, 0, 12, 1, 60, 0, 0b1_0000, 16, 1, 1, 0b1];
    let scripts = [
        ("approved-plan", [&*plan(0, 0, &[1, 2]), &approve(0), &approve(1)].concat()),
        ("capacity-plan", plan(3, 2, &[0, 9, 0, 5])),
        ("fallback-plan", plan(2, 5, &[7, 0, 9, 7, 0, 0])),
        ("rollback-plan", [&*plan(1, 0, raise), receipt, rollback].concat()),
        ("proposal-plan", [proposed, &plan(1, 7, raise), receipt].concat()),
    ];
    let for_both_targets = |(name, script): (&str, Vec<u8>)| {
        let script = [begin, window, &script, window].concat();
        [seed("snapshots", name, [&[23], &*script].concat()), seed("fold", name, script)]
    };
    scripts.into_iter().flat_map(for_both_targets).collect()
}

/// Returns the body of an agent's report that the pool has changed.
pub(crate) fn example_state_report() -> Vec<u8> {
    let found = TargetReadResult::State(DesiredState::Slots { slots: 9 });
    let observation = TargetObservation { seq: CycleNumber::new(0), at: UnixMillis::new(START_MS), found };
    serde_json::to_vec(&state_report(CLUSTER.target(1), observation)).expect("a report is valid JSON")
}

fn example_engine_errors() -> Vec<u8> {
    let errors = [(CLUSTER.target(1), EngineError::new(CycleNumber::new(4), "403 Forbidden"))].into();
    let report =
        EngineErrorReport { v: 1, cluster: CLUSTER.committee().cluster(), at: UnixMillis::new(1), errors };
    serde_json::to_vec(&report).expect("a report is valid JSON")
}

fn example_object_list() -> Vec<u8> {
    let mut list = ObjectList::new(CLUSTER.committee().cluster(), UnixMillis::new(1), "engine/dag/*");
    list.new.push(ListedObject { name: vec!["nightly etl".to_owned()], state: DesiredState::Running {} });
    list.missing.insert(CLUSTER.target(0));
    list.skipped.entry("it has no limit".to_owned()).or_default().add(CLUSTER.target(1));
    serde_json::to_vec(&list).expect("a list is valid JSON")
}

/// Returns the documents and scripts for proposals, configuration changes, next roots and state reports.
fn governance_seeds() -> Vec<Seed> {
    let begin: &[u8] = &[5, 1, 1, 1, 1];
    // A window in which `queue` is 10, so that no policy acts.
    let window: &[u8] = &[6, 1, 0, 0, 0, 9, 3, 3, 10, 0, 0];
    // The proposer asks for 12 slots for 60 s, and an operator approves.
    let proposed: &[u8] = &[16, 1, 0, 0, 12, 1, 60, 0, 0b1_0000, 16, 1, 1, 0b1];
    let observed: &[u8] = &[18, 1, 1, 2, 0, 9, 0];
    // Flipping the lowest bit at this offset of the encoded genesis makes a cooldown 1 ms longer.
    let (genesis, cooldown) = (encode_borsh(&CLUSTER.genesis), encode_borsh(&(10_000_u64, 60_u32)));
    let offset = genesis.windows(cooldown.len()).position(|bytes| bytes == cooldown);
    let [low, high, ..] = offset.expect("a target has this cooldown and rate").to_le_bytes();
    let mut scripts = vec![
        ("proposal", [proposed, window, window].concat()),
        ("observed", [observed, window].concat()),
        ("members", [LIST_DAG, LIST_POOL, &COMBINED_WINDOW.repeat(5)].concat()),
        ("combined", COMBINED_WINDOW.repeat(3)),
        ("mutated-genesis", [&[17, 0, low, high, 4, 1, 0b1111], window].concat()),
        ("next-root", [&[19, 0], window].concat()),
    ];
    let next_root = CLUSTER.next_root().to_bytes();
    let chunk = EpochEndProof::encode_next_root_chunk(CLUSTER.sign_next_root(next_root.clone()));
    let lost = EpochEndProof::Lost { next: CLUSTER.sign_next_root(next_root.clone()) };
    let mut seeds = vec![
        seed("documents", "next-root", [&[5], &*next_root].concat()),
        seed("documents", "state-report", [&[6], &*example_state_report()].concat()),
        seed("documents", "object-list", [&[6], &*example_object_list()].concat()),
        seed("documents", "engine-errors", [&[6], &*example_engine_errors()].concat()),
        seed("epoch_ends", "lost", encode_borsh(&lost)),
        seed("epoch_ends", "next-root-chunk", chunk),
    ];
    for (name, action) in example_actions() {
        let json = serde_json::to_vec(&action).expect("an action is valid JSON");
        let signers = if matches!(name, "change" | "drill") {
            0b1111
        } else if name == "suspend" {
            0
        } else {
            1
        };
        scripts.push((name, [&[15], &*length_prefixed(&json), &[signers], window].concat()));
        let envelope = signed_request(action, 1, UnixMillis::new(START_MS), &CLUSTER.operators[0]);
        let envelope = Envelope::from_json(&envelope).expect("the envelope is valid");
        seeds.push(seed("operator_requests", name, envelope.unverified_body()));
    }
    let mut all = begin.to_vec();
    for (name, script) in scripts {
        if !matches!(name, "next-root" | "suspend" | "mutated-genesis") {
            all.extend(&script);
        }
        seeds.push(seed("fold", name, [begin, window, &script].concat()));
        seeds.push(seed("cycle", name, [begin, window, &script].concat()));
    }
    let mut cycle = new_cycle(0);
    drop(generate_and_commit_blocks(
        &mut LogGenerator::new(),
        &mut FuzzScript::new(&all),
        &mut cycle,
        usize::MAX,
    ));
    seeds.extend(crate::documents::response_seeds(cycle.state()));
    seeds.push(seed("snapshot_bytes", "governed", cycle.snapshot()));
    seeds.push(seed("snapshots", "governed", [&[23], &*all].concat()));
    seeds
}
