//! Benchmarks the cost of consensus.
//!
//! `cargo bench` prints a table of the protocols on a simulated wide-area network, which is identical on
//! every machine. It also prints the CPU time, on this machine, of certificate verification, encoding, a
//! single command and a control cycle.
//!
//! `quorate bench consensus` measures real processes with journals and TLS.

use quorate_backtest::{
    BacktestPlant, BacktestSettings, PlantFailure, agent_key,
    protocol::{PlantAnswer, PlantOrder, StepRange, VERSION},
    run,
};
use quorate_bench::{Durations, Quantiles};
use quorate_config::{GenesisDefaults, POLICY_EXAMPLE, PolicyFile};
use quorate_consensus::{
    Command, TimerAdjustment,
    local::{Conditions, LocalCommittee, LocalReplicaBehaviour, TrafficTotals},
};
use quorate_documents::rules::Rules;
use quorate_types::{CommitteeSize, Millis, Protocol, ReplicaIndex};
use std::{
    collections::BTreeMap,
    error::Error,
    hint::black_box,
    time::{Duration, Instant},
};

/// A network where messages take 1 to 50 ms, as between data centres on one continent.
const WAN_CONDITIONS: Conditions =
    Conditions { lost: 0, garbled: 0, delay: Millis::new(50), queue: usize::MAX };

/// Returns the number of sequential commands per measurement. Large committees use fewer, because each
/// command needs more messages.
const fn command_count(replicas: u16) -> u16 {
    if replicas <= 7 { 200 } else { 400 / replicas }
}

/// How the honest replicas respond to the faulty ones.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FaultResponse {
    None,
    /// The view timeout is halved, as when the cluster-wide threat level is `high`.
    HalfTimer,
    /// The view timeout is halved for honest replicas, and cut to a quarter for the faulty ones.
    LessInfluence,
}

fn numbered_command(number: u16) -> Result<Command, Box<dyn Error>> {
    Ok(Command::new(number.to_le_bytes().to_vec(), vec![0; 510])?)
}

/// Returns the quantiles of command latency, from submission to commit at all honest replicas, and the total
/// traffic per command.
fn measure_commit_latency_and_traffic(
    protocol: Protocol,
    replicas: u16,
    (behaviour, response): (LocalReplicaBehaviour, FaultResponse),
    network: Conditions,
    count: u16,
) -> Result<(Quantiles, TrafficTotals), Box<dyn Error>> {
    let mut committee = LocalCommittee::new(protocol, replicas, network, 1)?;
    let size = CommitteeSize::new(usize::from(replicas))?;
    // The faulty replicas include the leader of the first view.
    let others = if behaviour == LocalReplicaBehaviour::Honest { 0 } else { size.max_faults() };
    let faulty: Vec<_> = committee.committee().replicas().skip(1).step_by(2).take(others).collect();
    faulty.iter().for_each(|replica| committee.behave(*replica, behaviour));
    committee.set_timer_adjustment(&TimerAdjustment {
        halves_timer: response != FaultResponse::None,
        distrusted: faulty.iter().copied().filter(|_| response == FaultResponse::LessInfluence).collect(),
    });
    let honest: Vec<_> =
        committee.committee().replicas().filter(|replica| !faulty.contains(replica)).collect();
    // Warm up, so that the first failures are not part of the measurement.
    for number in 0..replicas {
        committee.agree(honest[usize::from(number) % honest.len()], &numbered_command(number)?)?;
    }
    let (before, mut taken) = (committee.traffic(), Durations::default());
    for number in replicas..replicas + count {
        let began = committee.now();
        committee.agree(honest[usize::from(number) % honest.len()], &numbered_command(number)?)?;
        taken.add(Duration::from_millis(committee.now().as_millis() - began.as_millis()));
    }
    let after = committee.traffic();
    let each = |sent: u64| sent / u64::from(count);
    Ok((
        taken.quantiles(),
        TrafficTotals {
            messages: each(after.messages - before.messages),
            bytes: each(after.bytes - before.bytes),
        },
    ))
}

/// Prints a table of all protocols, committee sizes and behaviours.
#[expect(clippy::print_stdout, reason = "a benchmark prints its results")]
fn compare_protocols() -> Result<(), Box<dyn Error>> {
    let near = Conditions { delay: Millis::new(1), ..WAN_CONDITIONS };
    for protocol in Protocol::ALL {
        let (silent, _) = measure_commit_latency_and_traffic(
            protocol,
            4,
            (LocalReplicaBehaviour::Silent, FaultResponse::None),
            near,
            1_000,
        )?;
        println!("{} on one machine, one of four silent: p99 {} ms", protocol.name(), silent.p99_us / 1_000);
    }
    println!("\n| protocol | n | messages | KB | p50 | p99 | p50, f silent | p99 | p50, f late | p99 |");
    println!("|---|---|---|---|---|---|---|---|---|---|");
    for replicas in [4, 7, 10, 16, 31] {
        let count = command_count(replicas);
        for protocol in Protocol::ALL {
            let (calm, TrafficTotals { messages, bytes }) = measure_commit_latency_and_traffic(
                protocol,
                replicas,
                (LocalReplicaBehaviour::Honest, FaultResponse::None),
                WAN_CONDITIONS,
                count,
            )?;
            let (silent, _) = measure_commit_latency_and_traffic(
                protocol,
                replicas,
                (LocalReplicaBehaviour::Silent, FaultResponse::None),
                WAN_CONDITIONS,
                count,
            )?;
            // With this delay, a late replica's messages take effect just before the first timer of a view
            // expires.
            let (late, _) = measure_commit_latency_and_traffic(
                protocol,
                replicas,
                (LocalReplicaBehaviour::Late(Millis::new(700)), FaultResponse::None),
                WAN_CONDITIONS,
                count,
            )?;
            let times =
                [calm, silent, late].map(|of| format!("{} ms | {} ms", of.p50_us / 1_000, of.p99_us / 1_000));
            let (name, kilobytes) = (protocol.name(), bytes / 1_000);
            println!("| {name} | {replicas} | {messages} | {kilobytes} | {} |", times.join(" | "));
        }
    }
    println!();
    Ok(())
}

/// Prints the commit latency with faulty replicas, both with the usual view timeout and with the shorter
/// timeouts that a raised cluster-wide threat level recommends. For replicas that delay their messages, it
/// tries several delays and prints the one with the worst median latency.
#[expect(clippy::print_stdout, reason = "a benchmark prints its results")]
fn compare_under_attack() -> Result<(), Box<dyn Error>> {
    let late =
        |delays: &[u64]| delays.iter().map(|ms| LocalReplicaBehaviour::Late(Millis::new(*ms))).collect();
    println!(
        "| f replicas are | timer | n = 4: `hotstuff-2` | `pbft` | n = 7: `hotstuff-2` | `pbft` |\n|---|---|---|---|---|---|"
    );
    for (name, behaviours, response) in [
        ("honest | usual", vec![LocalReplicaBehaviour::Honest], FaultResponse::None),
        ("honest | half", vec![LocalReplicaBehaviour::Honest], FaultResponse::HalfTimer),
        ("silent | usual", vec![LocalReplicaBehaviour::Silent], FaultResponse::None),
        ("late | usual", late(&[600, 700, 800]), FaultResponse::None),
        ("late | half", late(&[200, 250, 300, 350]), FaultResponse::HalfTimer),
        (
            "late offenders | half, and less influence",
            late(&[25, 50, 100, 350]),
            FaultResponse::LessInfluence,
        ),
    ] {
        let mut times = Vec::new();
        for (replicas, protocol) in
            [4, 7].into_iter().flat_map(|n| [(n, Protocol::HotStuff2), (n, Protocol::Pbft)])
        {
            let mut worst = (0, 0);
            for behaviour in &behaviours {
                let (taken, _) = measure_commit_latency_and_traffic(
                    protocol,
                    replicas,
                    (*behaviour, response),
                    WAN_CONDITIONS,
                    command_count(replicas),
                )?;
                worst = worst.max((taken.p50_us / 1_000, taken.p99_us / 1_000));
            }
            times.push(format!("{} / {}", worst.0, worst.1));
        }
        println!("| {name} | {} |", times.join(" | "));
    }
    println!();
    Ok(())
}

/// Runs `run` `times` times and prints the median and p99 duration.
#[expect(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "a benchmark measures time and prints its results"
)]
fn print_timing(what: &str, times: usize, mut run: impl FnMut()) {
    let mut taken = Durations::default();
    for _ in 0..times {
        let began = Instant::now();
        run();
        taken.add(began.elapsed());
    }
    let Quantiles { p50_us, p99_us, .. } = taken.quantiles();
    println!("{what:<50} {p50_us:>9} us, p99 {p99_us} us");
}

/// A simulated system for a backtest that produces no samples.
struct IdlePlant;

impl BacktestPlant for IdlePlant {
    fn step(&mut self, order: &PlantOrder, _: StepRange) -> Result<PlantAnswer, PlantFailure> {
        Ok(PlantAnswer { v: VERSION, now_ms: order.now_ms, ..PlantAnswer::default() })
    }
}

fn measure_cpu_time() -> Result<(), Box<dyn Error>> {
    for replicas in [4, 31] {
        let mut committee = LocalCommittee::new(Protocol::HotStuff2, replicas, Conditions::CALM, 1)?;
        let decided = committee.agree(ReplicaIndex::new(0), &numbered_command(1)?)?;
        print_timing(&format!("verify the certificate of a block, n = {replicas}"), 200, || {
            drop(black_box(decided.certificate.clone().verify(committee.committee())));
        });
        print_timing(&format!("encode and decode that block, n = {replicas}"), 1_000, || {
            let bytes = borsh::to_vec(&decided).expect("writing to memory does not fail");
            let _ = black_box(borsh::from_slice::<quorate_consensus::CommittedBlock>(&bytes));
        });
    }
    for protocol in Protocol::ALL {
        let mut committee = LocalCommittee::new(protocol, 4, Conditions::CALM, 1)?;
        let mut number = 0;
        print_timing(&format!("a single command on all four replicas, {}", protocol.name()), 200, || {
            number += 1;
            let command = numbered_command(number).expect("the command is within the size limit");
            committee.agree(ReplicaIndex::new(0), &command).expect("the network loses no messages");
        });
    }
    let file = PolicyFile::parse("the example", POLICY_EXAMPLE)?;
    let agents =
        file.targets().map(|target| (target.clone(), agent_key(target).public())).collect::<BTreeMap<_, _>>();
    let genesis =
        file.genesis(&GenesisDefaults { agents, owner: Some("me".to_owned()), rules: Rules::NEWEST })?;
    let window = genesis.parameters.window;
    let settings = BacktestSettings { replicas: 4, step: window, at_most: window.times(100) };
    print_timing("100 control cycles of four replicas", 5, || {
        let _ = black_box(run(&genesis, settings, &mut IdlePlant, &mut |_| {}));
    });
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    compare_under_attack()?;
    compare_protocols()?;
    measure_cpu_time()
}
