//! Replays a recorded incident through the whole decision path without a network: four monitors, their
//! reports, four control cycles that share one log, and the demo policy. Assertions use event time, in
//! seconds since the recording's first request.
//!
//! The recording is real. It has a harmless burst at 120 s, a backlog of 37 in a pool of 3 slots at 309.1 s,
//! and a stopped scheduler from 800 s to 860 s. It stops at 1010.7 s.

use std::{path::Path, sync::Arc};

use quorate_config::{GenesisDefaults, PolicyFile};
use quorate_consensus::{Block, Command, Payload, QuorumCertificate, certify::Endorsement};
use quorate_cycle::{Cycle, CycleConfig, CycleOutput};
use quorate_documents::{
    finding::Symptom,
    genesis::Genesis,
    observation::AttributeValue,
    plan::{DesiredState, PLAN_TYPE, Plan},
    policy::PolicyMode,
    root::Operators,
    rules::Rules,
};
use quorate_ingest::{
    otlp::{Renamer, decode, rewrite},
    recording::{self, RecordedRequest},
};
use quorate_knowledge::log::{change::FoldChange, command::EncodedCommand};
use quorate_monitor::{Batch, Monitor, MonitorParameters};
use quorate_types::{
    Committee, Digest, Envelope, Epoch, Millis, ReplicaIndex, SecretKey, SourceId, TargetId, UnixMillis,
    View, WindowIndex, encode_pae,
};

const REPLICA_COUNT: u16 = 4;

/// The plans and findings of one run. Times are milliseconds since the recording's first request.
#[derive(Debug, Default, PartialEq)]
struct Decisions {
    /// Each logged plan, with its issue time.
    plans: Vec<(u64, Plan)>,
    /// Each finding as its policy's index in the genesis, its symptom, and the close time of its window.
    findings: Vec<(Option<usize>, Symptom, u64)>,
    /// The evidence bundle of each cycle that produced plans.
    bundles: Vec<Arc<[u8]>>,
}

impl Decisions {
    fn finding_times(&self, symptom: Symptom) -> Vec<u64> {
        let found = self.findings.iter().filter(|(_, found, _)| *found == symptom);
        found.map(|(_, _, close)| *close).collect()
    }

    /// Returns only the parts of the decisions that contain no names: their times, state transitions and
    /// reasons.
    fn name_independent_fields(&self) -> impl PartialEq + std::fmt::Debug + use<> {
        let plans: Vec<_> = self
            .plans
            .iter()
            .map(|(at, plan)| (*at, plan.seq, plan.preconditions.state, plan.desired, plan.reason))
            .collect();
        (plans, self.findings.clone())
    }
}

/// The posted batches with their arrival times, in Unix milliseconds.
struct RecordedTelemetry {
    first: UnixMillis,
    arrivals: Vec<(UnixMillis, Batch)>,
}

fn incident_recording() -> Vec<RecordedRequest> {
    read_recording("examples/airflow-incident.otlp.gz")
}

fn read_recording(file: &str) -> Vec<RecordedRequest> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    let mut requests = recording::read(&file).expect("the recording is in the repository");
    requests.retain(RecordedRequest::is_metrics);
    requests
}

fn decode_telemetry(requests: &[RecordedRequest]) -> RecordedTelemetry {
    let batches: Vec<(u64, Batch)> = requests
        .iter()
        .map(|request| {
            let (kind, encoding) = (request.content_type.as_deref(), request.content_encoding.as_deref());
            (request.received_at_ms, decode(&request.body, kind, encoding).expect("a real engine's body"))
        })
        .collect();
    let (received_at_ms, batch) = batches.first().expect("the recording is not empty");
    let newest = batch.points().map(|point| point.sample.time.to_millis()).max();
    let first = newest.expect("the first request has points").minus(Millis::new(*received_at_ms));
    let arrivals = batches.into_iter().map(|(at, batch)| (first.plus(Millis::new(at)), batch)).collect();
    RecordedTelemetry { first, arrivals }
}

/// Returns the genesis for the demo policy.
fn genesis() -> Genesis {
    parse_genesis(include_str!("../../examples/policies/airflow.toml"))
}

fn parse_genesis(text: &str) -> Genesis {
    let file = PolicyFile::parse("policy.toml", text).expect("the example is valid");
    let agent = SecretKey::from_seed(&[77; 32]).public();
    let completion = GenesisDefaults {
        rules: Rules::NEWEST,
        agents: file.targets().map(|target| (target.clone(), agent)).collect(),
        owner: Some("owner-0".to_owned()),
    };
    file.genesis(&completion).expect("every target is complete")
}

/// A small random number generator (SplitMix64), so that a seed always yields the same arrival order.
struct ShuffleRng(u64);

impl ShuffleRng {
    fn next_below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((bits ^ (bits >> 31)) % (bound.max(1) as u64)).expect("it is below a usize")
    }

    fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.next_below(last + 1));
        }
    }
}

/// The order in which inputs reach each replica and the log: as recorded, or shuffled with a seed.
enum DeliveryOrder {
    AsRecorded,
    Shuffled(ShuffleRng),
}

impl DeliveryOrder {
    /// Shuffles the points of these batches and splits them into new batches. Does not reorder anything for
    /// `DeliveryOrder::AsRecorded`.
    fn reorder_batches(&mut self, batches: &[&Batch]) -> Vec<Batch> {
        let Self::Shuffled(random) = self else {
            return batches.iter().copied().cloned().collect();
        };
        let mut points: Vec<_> = batches.iter().flat_map(|batch| batch.points_in_context()).collect();
        random.shuffle(&mut points);
        let mut cut = vec![Batch::default()];
        for (point, context) in points {
            if random.next_below(20) == 0 {
                cut.push(Batch::default());
            }
            let batch = cut.last_mut().expect("there is one");
            batch.set_context(context);
            batch.push(&point.series_key(), point.sample.clone());
        }
        cut
    }

    /// Shuffles the commands and splits them into blocks. Does not reorder anything for
    /// `DeliveryOrder::AsRecorded`.
    fn reorder_commands(&mut self, mut commands: Vec<EncodedCommand>) -> Vec<Vec<EncodedCommand>> {
        let Self::Shuffled(random) = self else {
            return vec![commands];
        };
        random.shuffle(&mut commands);
        let mut blocks = vec![Vec::new()];
        for command in commands {
            if random.next_below(2) == 0 {
                blocks.push(Vec::new());
            }
            blocks.last_mut().expect("there is one").push(command);
        }
        blocks
    }
}

/// Four in-process replicas that share one log, which the test orders.
struct InProcessCluster {
    cycles: Vec<Cycle>,
    monitors: Vec<Monitor>,
    tip: QuorumCertificate,
    submitted: Vec<EncodedCommand>,
    endorsements: Vec<(ReplicaIndex, Endorsement)>,
    /// The decisions of each replica.
    decisions: Vec<Decisions>,
    first: UnixMillis,
    order: DeliveryOrder,
}

impl InProcessCluster {
    fn new(genesis: &Genesis, first: UnixMillis, order: DeliveryOrder) -> Self {
        let keys: Vec<SecretKey> = (1..=4).map(|seed| SecretKey::from_seed(&[seed; 32])).collect();
        let members = keys.iter().map(SecretKey::public).collect();
        let committee = Committee::new(Digest::of(b"cluster"), Epoch::new(1), members).expect("four keys");
        let committee = Arc::new(committee);
        let window = genesis.parameters.window;
        let start = WindowIndex::from_time(first, window).start(window);
        // The recordings are too short to wait for the first lookback.
        let mut monitor = Monitor::new(
            MonitorParameters::from_cluster_parameters(genesis.rules, &genesis.parameters),
            start.minus(genesis.parameters.longest_hold),
        );
        monitor.close(WindowIndex::from_time(start.minus(window), window)).expect("the window is open");
        let cycle = |index: u16, key: &SecretKey| {
            let config = CycleConfig {
                former: Vec::new(),
                genesis: genesis.clone(),
                committee: Arc::clone(&committee),
                operators: Operators::default(),
                me: ReplicaIndex::new(index),
                key: key.clone(),
            };
            Cycle::new(config).expect("the genesis is sound")
        };
        Self {
            cycles: (0..REPLICA_COUNT).zip(&keys).map(|(index, key)| cycle(index, key)).collect(),
            monitors: vec![monitor; usize::from(REPLICA_COUNT)],
            tip: QuorumCertificate::genesis(&committee),
            submitted: Vec::new(),
            endorsements: Vec::new(),
            decisions: (0..REPLICA_COUNT).map(|_| Decisions::default()).collect(),
            first,
            order,
        }
    }

    /// Makes every replica ingest the batches, close the window and report it. Then processes all resulting
    /// commands.
    fn process_window(&mut self, window: WindowIndex, arrived: &[&Batch], now: UnixMillis) {
        for index in 0..self.cycles.len() {
            for batch in self.order.reorder_batches(arrived) {
                self.monitors[index].ingest(&batch, now);
            }
            let closed = self.monitors[index].close(window).expect("windows are closed in order");
            // Simulate a small clock skew.
            let signed_at = now.plus(Millis::new(7 * index as u64));
            self.cycles[index].report_window(window, closed.summary, &closed.unseen, signed_at);
        }
        for pause in [100, 2_000] {
            self.run_until_idle();
            for cycle in &mut self.cycles {
                cycle.run_periodic_work(now.plus(Millis::new(pause)));
            }
        }
        self.run_until_idle();
    }

    /// Commits submitted commands and delivers endorsements until none are left.
    fn run_until_idle(&mut self) {
        loop {
            self.collect_cycle_outputs();
            let (commands, endorsements) =
                (std::mem::take(&mut self.submitted), std::mem::take(&mut self.endorsements));
            if commands.is_empty() && endorsements.is_empty() {
                return;
            }
            for (from, endorsement) in endorsements {
                for index in (0..self.cycles.len()).filter(|index| *index != from.as_usize()) {
                    self.cycles[index]
                        .receive_endorsement(from, endorsement.clone())
                        .expect("replicas are honest");
                }
            }
            for commands in self.order.reorder_commands(commands) {
                self.commit(commands);
            }
        }
    }

    fn commit(&mut self, commands: Vec<EncodedCommand>) {
        let commands = commands.into_iter().map(|one| Command::new(one.head, one.body).expect("it is small"));
        let view = View::new(self.tip.view.number() + 1);
        let payload = Payload::new(commands.collect());
        let block = Arc::new(Block::new(view, ReplicaIndex::new(0), self.tip.clone(), payload));
        self.tip =
            QuorumCertificate { view, height: block.height(), block: block.id(), signatures: Vec::new() };
        for cycle in &mut self.cycles {
            cycle.commit(&block);
        }
    }

    fn collect_cycle_outputs(&mut self) {
        for ((cycle, decisions), index) in self.cycles.iter_mut().zip(&mut self.decisions).zip(0..) {
            while let Some(output) = cycle.poll_output() {
                match output {
                    CycleOutput::Submit(command) => self.submitted.push(command),
                    CycleOutput::Endorse(endorsement) => {
                        self.endorsements.push((ReplicaIndex::new(index), endorsement));
                    }
                    CycleOutput::Folded(folded) => {
                        for change in folded.changes {
                            record_change(decisions, change, cycle.state().genesis(), self.first);
                        }
                    }
                    CycleOutput::Alarm(alarm) => panic!("honest replicas raise no alarm: {alarm:?}"),
                    CycleOutput::Decided(decided) => decisions.bundles.extend(decided.bundle),
                    CycleOutput::Seal(_)
                    | CycleOutput::PlanCertified(_)
                    | CycleOutput::AdviceCertified { .. }
                    | CycleOutput::HeadCertified(_) => {}
                }
            }
        }
    }
}

fn record_change(decisions: &mut Decisions, change: FoldChange, genesis: &Genesis, first: UnixMillis) {
    if let FoldChange::Found { finding, .. } = &change {
        let index = finding.policy.as_ref().map(|name| {
            let named = genesis.policies.iter().position(|policy| policy.name == *name);
            named.expect("findings name policies of the genesis")
        });
        let close = finding.window.end_time(genesis.parameters.window).since(first).as_millis();
        decisions.findings.push((index, finding.symptom, close));
    }
    if let FoldChange::PlanLogged(certified) = change {
        let plan = certified.document().clone();
        decisions.plans.push((plan.issued_at.since(first).as_millis(), plan));
    }
}

/// Runs four replicas over the telemetry, asserts that they agree, and returns their decisions.
fn replay_telemetry(telemetry: &RecordedTelemetry, genesis: &Genesis, order: DeliveryOrder) -> Decisions {
    let parameters = &genesis.parameters;
    let mut cluster = InProcessCluster::new(genesis, telemetry.first, order);
    let (last, _) = telemetry.arrivals.last().expect("the recording is not empty");
    let mut window = WindowIndex::from_time(telemetry.first, parameters.window);
    let mut arrivals = telemetry.arrivals.as_slice();
    while window.start(parameters.window) <= *last {
        let report_at = window.end_time(parameters.window).plus(parameters.grace);
        let (arrived, later) = arrivals.split_at(arrivals.partition_point(|(at, _)| *at < report_at));
        let arrived: Vec<&Batch> = arrived.iter().map(|(_, batch)| batch).collect();
        cluster.process_window(window, &arrived, report_at);
        (arrivals, window) = (later, window.next());
    }
    let mut decisions = cluster.decisions.into_iter();
    let of_the_first = decisions.next().expect("there are four");
    assert!(decisions.all(|of_another| of_another == of_the_first), "all replicas decide the same");
    of_the_first
}

const fn slots_state(slots: u32) -> DesiredState {
    DesiredState::Slots { slots }
}

#[test]
fn the_incident_grows_the_pool_once_and_the_silent_scheduler_only_yields_findings() {
    let decisions =
        replay_telemetry(&decode_telemetry(&incident_recording()), &genesis(), DeliveryOrder::AsRecorded);
    let [(issued_at, plan)] = decisions.plans.as_slice() else {
        panic!("one plan, not {:?}", decisions.plans);
    };
    assert!((309_100..329_100).contains(issued_at), "within 20 s of the backlog, not at {issued_at} ms");
    assert_eq!(plan.target.as_str(), "airflow/extract_pool");
    assert_eq!(
        (plan.preconditions.state, plan.desired, plan.rollback),
        (slots_state(3), slots_state(6), slots_state(3))
    );

    let silent = decisions.finding_times(Symptom::Absence);
    let (incident, end): (Vec<u64>, Vec<u64>) = silent.into_iter().partition(|close| *close < 1_000_000);
    let (first, last) = incident.first().zip(incident.last()).expect("the scheduler was silent");
    assert!(
        (815_000..=835_000).contains(first),
        "the first finding follows a period of silence, but was at {first} ms"
    );
    assert!(
        (850_000..=875_000).contains(last),
        "findings stop when the scheduler recovers, but the last was at {last} ms"
    );
    assert!(
        end.iter().all(|close| *close > 1_020_000),
        "later findings only follow the end of the recording: {end:?}"
    );
    assert!(incident.len() >= 3, "findings repeat throughout the outage: {incident:?}");

    let backlog = decisions.finding_times(Symptom::Threshold);
    assert!(backlog.iter().all(|close| (309_100..530_000).contains(close)), "one incident: {backlog:?}");
    for symptom in [Symptom::Disputed, Symptom::Unconfirmed, Symptom::Gap] {
        assert_eq!(decisions.finding_times(symptom), Vec::<u64>::new(), "{symptom:?}");
    }
}

/// Runs `quorate plan` in a directory that contains only these files, with no network, database or
/// configuration.
fn run_plan_command(files: &[(&str, &[u8])], arguments: &[&str]) -> std::process::Output {
    let directory = tempfile::tempdir().expect("a temporary directory");
    for (name, bytes) in files {
        std::fs::write(directory.path().join(name), bytes).expect("the directory is writable");
    }
    let mut quorate = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"));
    quorate.env_clear().current_dir(directory.path()).arg("plan").args(arguments);
    quorate.output().expect("the program is built")
}

fn signed_plan_envelope(plan: &Plan) -> Vec<u8> {
    let (body, key) = (plan.to_bytes(), SecretKey::from_seed(&[1; 32]));
    let signature = (key.public().id(), key.sign(&encode_pae(PLAN_TYPE, &body)));
    Envelope::new(PLAN_TYPE, body, vec![signature]).to_json()
}

/// Runs the example policy on a Temporal task queue whose workers fall behind. The policy's hold times are
/// set to zero, because the recording is too short for them.
#[test]
fn the_temporal_policy_adds_workers_when_activities_wait() {
    let text = include_str!("../../examples/policies/temporal.toml");
    let genesis =
        parse_genesis(&text.replace("for = \"30s\"", "for = \"0s\"").replace("for = \"1m\"", "for = \"0s\""));
    let telemetry = decode_telemetry(&read_recording("tests/data/temporal-cumulative.otlp.gz"));
    let decisions = replay_telemetry(&telemetry, &genesis, DeliveryOrder::AsRecorded);
    let plans: Vec<_> =
        decisions.plans.iter().map(|(_, plan)| (plan.target.as_str(), plan.desired)).collect();
    assert_eq!(plans, [("temporal/ingest-workers", slots_state(4))], "{:?}", decisions.findings);
    assert!(decisions.findings.iter().any(|(policy, ..)| *policy == Some(1)), "{:?}", decisions.findings);
}

#[test]
fn every_plan_is_replayed_and_explained_from_its_bundle_in_an_empty_directory() {
    // Allow a plan in every window, so that there are several.
    let mut genesis = genesis();
    for target in &mut genesis.targets {
        (target.cooldown, target.plans_per_hour) = (Millis::ZERO, 600);
    }
    for action in genesis.policies.iter_mut().filter_map(|policy| policy.action.as_mut()) {
        action.cooldown = Millis::ZERO;
    }
    // Add a shadow-mode policy that gives advice for the same target in the same cycles.
    let acting = genesis.policies.iter().find(|policy| policy.name == "extract-backlog");
    let mut on_trial = acting.expect("it is there").clone();
    on_trial.name = "on-trial".to_owned();
    on_trial.action.as_mut().expect("the policy has an action").controls.mode = PolicyMode::Shadow;
    genesis.policies.insert(0, on_trial);
    let decisions =
        replay_telemetry(&decode_telemetry(&incident_recording()), &genesis, DeliveryOrder::AsRecorded);
    assert!(!decisions.plans.is_empty());
    for (_, plan) in &decisions.plans {
        let bundle = decisions.bundles.iter().find(|bundle| Digest::of(bundle) == plan.evidence);
        let bundle = bundle.expect("its evidence is kept");
        let envelope = signed_plan_envelope(plan);
        let files = [("bundle", &bundle[..]), ("plan.json", &envelope)];
        let replayed = run_plan_command(&files, &["replay", "--bundle", "bundle", "--plan", "plan.json"]);
        assert_eq!(replayed.status.code(), Some(0), "{replayed:?}");
        let output = String::from_utf8_lossy(&replayed.stdout).into_owned();
        assert!(output.contains(&Digest::of(&plan.to_bytes()).to_string()), "{output}");
        assert!(output.contains("the certified plan has exactly these bytes"), "{output}");
        let explained = run_plan_command(&files, &["explain", "--bundle", "bundle", "--plan", "plan.json"]);
        assert_eq!(explained.status.code(), Some(0), "{explained:?}");
        let output = String::from_utf8_lossy(&explained.stdout).into_owned();
        assert!(output.contains(", which matches the served plan") && !output.contains("NOT"), "{output}");

        let forged =
            signed_plan_envelope(&Plan { expires_at: plan.expires_at.plus(Millis::new(1)), ..plan.clone() });
        let files = [("bundle", &bundle[..]), ("plan.json", &forged)];
        let refused = run_plan_command(&files, &["replay", "--bundle", "bundle", "--plan", "plan.json"]);
        assert_eq!(refused.status.code(), Some(4), "{refused:?}");
        let output = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert!(output.contains("the plan has expires_at"), "{output}");
    }
    let (_, first) = &decisions.plans[0];
    let bundle = decisions.bundles.iter().find(|bundle| Digest::of(bundle) == first.evidence);
    let bundle = bundle.expect("its evidence is kept");
    let explained = run_plan_command(&[("bundle", bundle)], &["explain", "--bundle", "bundle"]);
    assert_eq!(explained.status.code(), Some(0), "{explained:?}");
    let output = String::from_utf8_lossy(&explained.stdout).into_owned();
    for words in [
        "confirmed by a quorum",
        "reported   r0 r1 r2 r3",
        "policy extract-backlog: fired: airflow/extract_pool from 3 slots to 6 slots",
        "found      threshold 37, compared with 20, since ",
        "quiet: no symptom",
        "limits     2 to 12 slots, changing by at most 3 per plan",
        "checker    breaks no invariant",
    ] {
        assert!(output.contains(words), "{words:?} is not in\n{output}");
    }
    let damaged = [&bundle[..bundle.len() - 1], &[7, 7]].concat();
    let refused = run_plan_command(&[("bundle", &damaged)], &["explain", "--bundle", "bundle"]);
    assert_eq!(refused.status.code(), Some(4), "{refused:?}");
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("bundle: not a valid evidence bundle"),
        "{refused:?}"
    );
}

#[test]
fn plans_are_byte_identical_for_any_order_and_batching_of_inputs() {
    let (telemetry, genesis) = (decode_telemetry(&incident_recording()), genesis());
    let as_recorded = replay_telemetry(&telemetry, &genesis, DeliveryOrder::AsRecorded);
    assert_eq!(as_recorded.plans.len(), 1);
    for seed in 1..=2 {
        let shuffled = replay_telemetry(&telemetry, &genesis, DeliveryOrder::Shuffled(ShuffleRng(seed)));
        let bytes = |decisions: &Decisions| -> Vec<Vec<u8>> {
            decisions.plans.iter().map(|(_, plan)| plan.to_bytes()).collect()
        };
        assert_eq!(bytes(&shuffled), bytes(&as_recorded), "seed {seed}");
        assert_eq!(shuffled, as_recorded, "seed {seed}");
    }
}

/// Returns a hashed name that retains nothing of the original.
fn hashed_name(name: &str) -> String {
    format!("x{}", &Digest::of(name.as_bytes()).to_string()[..12])
}

fn renamed_requests(requests: &[RecordedRequest], later: Millis) -> Vec<RecordedRequest> {
    let shift_ns = later.as_millis() * 1_000_000;
    let names = Renamer { metric: &hashed_name, attribute: &|_, value| hashed_name(value) };
    let rename = |request: &RecordedRequest| {
        let (kind, encoding) = (request.content_type.as_deref(), request.content_encoding.as_deref());
        let body = rewrite(&request.body, kind, encoding, &|time| time + shift_ns, &names);
        RecordedRequest {
            body: body.expect("a real engine's body"),
            content_encoding: None,
            ..request.clone()
        }
    };
    requests.iter().map(rename).collect()
}

fn renamed_genesis(mut genesis: Genesis) -> Genesis {
    let target = |id: &TargetId| TargetId::new(hashed_name(id.as_str())).expect("a valid name");
    for one in &mut genesis.targets {
        one.id = target(&one.id);
    }
    genesis.targets.sort_by(|one, other| one.id.cmp(&other.id));
    for policy in &mut genesis.policies {
        policy.name = hashed_name(&policy.name);
        let selector = &mut policy.indicator.selector;
        selector.name = hashed_name(&selector.name);
        selector.source = selector
            .source
            .as_ref()
            .map(|source| SourceId::new(hashed_name(source.as_str())).expect("a name"));
        let renamed = |value: &AttributeValue| match value {
            AttributeValue::Text(text) => AttributeValue::Text(hashed_name(text)),
            AttributeValue::Bool(_) | AttributeValue::Integer(_) | AttributeValue::Other(_) => value.clone(),
        };
        let attributes = selector.attributes.iter().map(|(name, value)| (name.clone(), renamed(value)));
        selector.attributes = attributes.collect();
        if let Some(action) = &mut policy.action {
            action.target = target(&action.target);
        }
    }
    genesis
}

#[test]
fn renaming_and_time_shifting_the_recording_changes_no_decision() {
    let (requests, genesis) = (incident_recording(), genesis());
    let original = replay_telemetry(&decode_telemetry(&requests), &genesis, DeliveryOrder::AsRecorded);
    let other_names = renamed_genesis(genesis.clone());

    let whole_windows = genesis.parameters.window.times(123_456);
    let copy = decode_telemetry(&renamed_requests(&requests, whole_windows));
    let of_copy = replay_telemetry(&copy, &other_names, DeliveryOrder::AsRecorded);
    assert_eq!(of_copy.name_independent_fields(), original.name_independent_fields());
    assert_eq!(of_copy.plans[0].1.target.as_str(), hashed_name("airflow/extract_pool"));

    // The window boundaries are now shifted, so decisions may move by at most one window.
    for odd in [1_700, 8_800] {
        let copy = decode_telemetry(&renamed_requests(&requests, whole_windows.plus(Millis::new(odd))));
        let of_copy = replay_telemetry(&copy, &other_names, DeliveryOrder::AsRecorded);
        let [(issued_at, plan)] = of_copy.plans.as_slice() else {
            panic!("one plan, not {:?}", of_copy.plans);
        };
        assert!((309_100..329_100).contains(issued_at), "shifted by {odd} ms: at {issued_at} ms");
        assert_eq!((plan.preconditions.state, plan.desired), (slots_state(3), slots_state(6)));
        let silent = of_copy.finding_times(Symptom::Absence);
        let silent: Vec<_> = silent.into_iter().filter(|close| *close < 1_000_000).collect();
        assert!(silent.iter().all(|close| (815_000..=875_000).contains(close)), "{silent:?}");
        assert!(silent.len() >= 3, "{silent:?}");
    }
}
