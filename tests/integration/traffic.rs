//! Checks that no bytes sent between four replicas contain a plan before that plan is certified. The replicas
//! run the production consensus and control cycle. Only the network is simulated, so that the test can read
//! the traffic.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use base64::Engine as _;
use quorate_consensus::{Command, Config, Core, CoreRecovery, Input, Output, ViewTimeouts};
use quorate_consensus_io::task::PeerPayload;
use quorate_cycle::{Cycle, CycleConfig};
use quorate_documents::{
    genesis::{Genesis, Parameters},
    observation::{SeriesKey, SeriesSummary, WindowSummary},
    plan::OnStale,
    policy::{
        ActionKind, Condition, Indicator, Policy, PolicyAction, PolicyControls, PolicyMode, Risk, Selector,
        SeriesAggregation, Statistic, Target, TargetKind, ThresholdSide,
    },
    root::Operators,
    rules::Rules,
};
use quorate_monitor::UnseenSources;
use quorate_types::{
    Committee, Digest, Epoch, Millis, Quantity, ReplicaIndex, SecretKey, SourceId, TargetId, WindowIndex,
};

const REPLICAS: u16 = 4;
const WINDOW: Millis = Millis::from_secs(10);
const FIRST_WINDOW: u64 = 1000;

struct TappedReplica {
    core: Core,
    cycle: Cycle,
}

/// A frame in flight.
struct FrameInFlight {
    from: ReplicaIndex,
    to: ReplicaIndex,
    bytes: Vec<u8>,
}

struct TappedCluster {
    now: Millis,
    replicas: Vec<TappedReplica>,
    wires: VecDeque<FrameInFlight>,
    /// Every frame sent so far.
    recorded: Vec<Vec<u8>>,
    /// The bodies of the plans that were derived.
    plans: Vec<Vec<u8>>,
    /// The number of frames that had been sent when the first replica certified a plan.
    certified_at: Option<usize>,
}

impl TappedCluster {
    fn new() -> Self {
        let keys: Vec<SecretKey> =
            (1..=REPLICAS).map(|index| SecretKey::from_seed(&[index.to_le_bytes()[0]; 32])).collect();
        let members = keys.iter().map(SecretKey::public).collect();
        let committee = Committee::new(Digest::of(b"traffic"), Epoch::new(1), members);
        let committee = Arc::new(committee.expect("four distinct keys"));
        let replica = |(index, key): (u16, SecretKey)| {
            let me = ReplicaIndex::new(index);
            let (committee, times) = (Arc::clone(&committee), ViewTimeouts::default());
            let core = Config {
                committee: Arc::clone(&committee),
                me,
                key: key.clone(),
                times,
                checkpoint_interval: 0,
            };
            let cycle = Cycle::new(CycleConfig {
                former: Vec::new(),
                genesis: genesis(),
                committee,
                operators: Operators::default(),
                me,
                key,
            });
            TappedReplica {
                core: CoreRecovery::new(core).finish(),
                cycle: cycle.expect("the genesis is sound"),
            }
        };
        Self {
            now: Millis::ZERO,
            replicas: (0..REPLICAS).zip(keys).map(replica).collect(),
            wires: VecDeque::new(),
            recorded: Vec::new(),
            plans: Vec::new(),
            certified_at: None,
        }
    }

    fn send(&mut self, from: ReplicaIndex, to: Option<ReplicaIndex>, frame: &PeerPayload) {
        let bytes = borsh::to_vec(frame).expect("writing to memory does not fail");
        self.recorded.push(bytes.clone());
        let peers = (0..REPLICAS).map(ReplicaIndex::new).filter(|peer| *peer != from);
        let addressed = peers.filter(|peer| to.is_none_or(|to| to == *peer));
        self.wires.extend(addressed.map(|to| FrameInFlight { from, to, bytes: bytes.clone() }));
    }

    /// Processes a replica's outputs until there are none left.
    fn process_outputs(&mut self, me: ReplicaIndex) {
        loop {
            let replica = &mut self.replicas[me.as_usize()];
            if let Some(output) = replica.core.poll_output() {
                match output {
                    Output::Persist(_) | Output::Append(_) => {}
                    Output::Send { to, message } => self.send(me, Some(to), &PeerPayload::Consensus(message)),
                    Output::Broadcast(message) => self.send(me, None, &PeerPayload::Consensus(message)),
                    Output::Commit(committed) => replica.cycle.commit(&committed.block),
                    Output::Stable { .. } | Output::Diverged { .. } | Output::Install { .. } => {
                        panic!("no checkpoint is made")
                    }
                    Output::Evidence(evidence) => panic!("no replica is faulty: {evidence:?}"),
                    Output::ServeFromJournal { .. } | Output::ServeChunks { .. } => {
                        panic!("all blocks are in memory")
                    }
                }
            } else if let Some(output) = replica.cycle.poll_output() {
                match output {
                    quorate_cycle::CycleOutput::Endorse(endorsement) => {
                        self.send(me, None, &PeerPayload::Endorsement(endorsement));
                    }
                    quorate_cycle::CycleOutput::Submit(command) => {
                        let command = Command::new(command.head, command.body)
                            .expect("the command is within the size limit");
                        replica
                            .core
                            .handle(self.now, Input::Submit(command))
                            .expect("the queue has capacity");
                    }
                    quorate_cycle::CycleOutput::Decided(decided) => {
                        self.plans.extend(decided.plans.iter().map(|(_, plan)| plan.to_bytes()));
                    }
                    quorate_cycle::CycleOutput::PlanCertified(_) => {
                        self.certified_at = self.certified_at.or(Some(self.recorded.len()));
                    }
                    quorate_cycle::CycleOutput::Alarm(alarm) => panic!("no replica is faulty: {alarm:?}"),
                    quorate_cycle::CycleOutput::Seal(_)
                    | quorate_cycle::CycleOutput::Folded(_)
                    | quorate_cycle::CycleOutput::AdviceCertified { .. }
                    | quorate_cycle::CycleOutput::HeadCertified(_) => {}
                }
            } else {
                return;
            }
        }
    }

    fn run_until_idle(&mut self) {
        while let Some(FrameInFlight { from, to, bytes }) = self.wires.pop_front() {
            let replica = &mut self.replicas[to.as_usize()];
            match borsh::from_slice(&bytes).expect("what is sent can be read") {
                PeerPayload::Consensus(message) => {
                    let input = Input::Message { from, message };
                    replica.core.handle(self.now, input).expect("an honest message");
                }
                PeerPayload::Batch(_) => panic!("cores send complete proposals, never batches"),
                PeerPayload::Endorsement(endorsement) => {
                    replica.cycle.receive_endorsement(from, endorsement).expect("an honest endorsement");
                }
            }
            self.process_outputs(to);
        }
    }

    /// Makes all replicas report a window with this backlog, and runs the cluster until it is idle.
    fn report_backlog(&mut self, window: u64, backlog: i64) {
        let window = WindowIndex::new(window);
        let reported_at = window.end_time(WINDOW).plus(Millis::from_secs(2));
        for index in (0..REPLICAS).map(ReplicaIndex::new) {
            let cycle = &mut self.replicas[index.as_usize()].cycle;
            cycle.report_window(window, backlog_summary(backlog), &UnseenSources::default(), reported_at);
            self.process_outputs(index);
        }
        self.run_until_idle();
        // Advance the clock, so that the replica whose turn it is submits the certificate.
        for index in (0..REPLICAS).map(ReplicaIndex::new) {
            self.replicas[index.as_usize()].cycle.run_periodic_work(reported_at.plus(Millis::from_secs(2)));
            self.process_outputs(index);
        }
        self.run_until_idle();
    }
}

fn genesis() -> Genesis {
    let pool = TargetKind::Pool { initial: 3, min: 1, max: 12, max_step: 4 };
    let target = TargetId::new("pool").expect("a valid name");
    let minute = Millis::from_secs(60);
    Genesis {
        rules: Rules::NEWEST,
        parameters: Parameters::for_window(WINDOW),
        sources: Vec::new(),
        targets: vec![Target {
            id: target.clone(),
            kind: pool,
            cooldown: minute,
            plans_per_hour: 4,
            owner: "owner-0".to_owned(),
            agent: SecretKey::from_seed(&[21; 32]).public(),
            seen: Vec::new(),
            labels: Default::default(),
            mode: PolicyMode::Act,
        }],
        policies: vec![Policy {
            name: "backlog".to_owned(),
            indicator: Indicator {
                selector: Selector {
                    source: None,
                    name: "backlog".to_owned(),
                    attributes: Default::default(),
                },
                statistic: Statistic::Last,
                combine: SeriesAggregation::Sum,
            },
            condition: Condition::Threshold {
                side: ThresholdSide::Above,
                enter: Quantity::from_i64(20),
                leave: Quantity::from_i64(5),
                hold: Millis::ZERO,
            },
            action: Some(PolicyAction {
                target,
                change: ActionKind::AddSlots(3),
                cooldown: minute,
                expiry: Millis::from_secs(900),
                risk: Risk::Low,
                on_stale: OnStale::Hold,
                verify_within: minute,
                controls: PolicyControls::ACTING,
                witnesses: Vec::new(),
            }),
            for_each: None,
            over: None,
        }],
        instances: Default::default(),
        relays: Vec::new(),
        governance: quorate_documents::governance::Governance::default(),
    }
}

fn backlog_summary(backlog: i64) -> WindowSummary {
    let key = SeriesKey {
        source: SourceId::new("engine").expect("a valid name"),
        name: "backlog".to_owned(),
        attributes: Default::default(),
        resource: Default::default(),
    };
    let value = Quantity::from_i64(backlog);
    let level = SeriesSummary::Level { last: value, min: value, max: value, sum: value, samples: 1 };
    WindowSummary { series: BTreeMap::from([(key, level)]) }
}

/// Returns whether `bytes` contain a part that is unique to this plan, either raw or in Base64 as in an
/// envelope.
///
/// That part is the target and the fields after it, because other documents start with the same leading
/// fields. It starts at a multiple of three bytes, where its Base64 encoding does not depend on earlier
/// bytes.
fn contains_plan(bytes: &[u8], plan: &[u8]) -> bool {
    let telling = &plan[90..150];
    let encoded = base64::engine::general_purpose::STANDARD.encode(telling);
    [telling, encoded.as_bytes()]
        .iter()
        .any(|telling| bytes.windows(telling.len()).any(|run| run == *telling))
}

#[test]
fn no_frame_holds_a_plan_before_a_quorum_has_endorsed_it() {
    let mut cluster = TappedCluster::new();
    cluster.report_backlog(FIRST_WINDOW, 2);
    cluster.report_backlog(FIRST_WINDOW + 1, 37);
    assert_eq!(cluster.plans.len(), usize::from(REPLICAS), "every replica derives the plan");
    let plan = cluster.plans[0].clone();
    assert!(cluster.plans.iter().all(|other| *other == plan), "and all derive the same bytes");
    let certified_at = cluster.certified_at.expect("a quorum endorsed it");
    let (before, after) = cluster.recorded.split_at(certified_at);
    assert!(before.iter().all(|frame| !contains_plan(frame, &plan)));
    assert!(after.iter().any(|frame| contains_plan(frame, &plan)), "the certificate itself carries the plan");
}
