//! Tests of the order and the conditions of the driver's steps.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    FIRST_WINDOW, WINDOW, cycle_for_genesis,
    ending::{first_root, successor_root},
    fleet::fleet_genesis,
    genesis, summary_with_backlog,
};
use crate::{CycleDriver, DriverOutput, DriverStart, OutgoingBatch, PolledConditions, SigningRecord};
use quorate_consensus::{Block, Command, CommittedBlock, Payload, QuorumCertificate, certify::SubjectKind};
use quorate_documents::{
    fixtures::{committee, owner_keys, replica_keys, signed_envelope},
    genesis::Genesis,
    root::ROOT_TYPE,
};
use quorate_knowledge::log::command::{ControlCommand, EncodedCommand};
use quorate_monitor::{Monitor, MonitorParameters, UnseenSources, WindowResult};
use quorate_types::{Committee, Digest, Epoch, Height, Millis, ReplicaIndex, UnixMillis, View, WindowIndex};

const FIRST: WindowIndex = WindowIndex::new(FIRST_WINDOW);

fn single_replica() -> Committee {
    Committee::new(Digest::of(b"driver"), Epoch::new(1), vec![replica_keys()[0].public()]).expect("one key")
}

fn replaying_driver(genesis: &Genesis, committee: &Committee, start: DriverStart) -> CycleDriver {
    let cycle = cycle_for_genesis(genesis, &Arc::new(committee.clone()), 0);
    CycleDriver::new(cycle, start, FIRST.start(WINDOW))
}

fn running_driver(genesis: &Genesis, committee: &Committee) -> CycleDriver {
    let mut driver = replaying_driver(genesis, committee, DriverStart::default());
    driver.finish_replay(FIRST.start(WINDOW));
    driver
}

fn due_time(window: WindowIndex) -> UnixMillis {
    window.end_time(WINDOW).plus(genesis().parameters.grace)
}

fn block_after(tip: &QuorumCertificate, commands: Vec<EncodedCommand>) -> CommittedBlock {
    let commands =
        commands.into_iter().map(|command| Command::new(command.head, command.body).expect("small"));
    let view = View::new(tip.view.number() + 1);
    let block =
        Arc::new(Block::new(view, ReplicaIndex::new(0), tip.clone(), Payload::new(commands.collect())));
    let certificate =
        QuorumCertificate { view, height: block.height(), block: block.id(), signatures: Vec::new() };
    CommittedBlock { block, certificate }
}

/// Runs the driver until it has no output, with a backlog in every window. Returns the one batch that it
/// sends.
fn drain(driver: &mut CycleDriver, now: UnixMillis) -> OutgoingBatch {
    let mut batches = Vec::new();
    while let Some(output) = driver.poll_output() {
        assert!(!matches!(output, DriverOutput::ServeHead(_)), "a head is served before it is durable");
        if let DriverOutput::CloseWindow(window) = output {
            let summary = summary_with_backlog(37);
            let closed = WindowResult { window, summary, unseen: UnseenSources::default(), left_out: 0 };
            driver.report_window(closed, None, now);
        } else if let DriverOutput::Send(batch) = output {
            batches.push(batch);
        }
    }
    assert!(batches.len() <= 1, "{batches:?}");
    batches.pop().unwrap_or_default()
}

fn tick(driver: &mut CycleDriver, now: UnixMillis) -> OutgoingBatch {
    driver.handle_tick(now);
    drain(driver, now)
}

#[test]
fn a_head_is_served_only_after_its_signing_record_is_durable() {
    let committee = single_replica();
    let mut driver = running_driver(&genesis(), &committee);
    let report = tick(&mut driver, due_time(FIRST));
    assert!(matches!(report.records[..], [SigningRecord::Report { window: FIRST, .. }]), "{report:?}");
    assert_eq!(report.commands.len(), 1, "the report makes a clock reading unnecessary");

    driver.handle_commit(&block_after(&QuorumCertificate::genesis(&committee), report.commands));
    let signed = drain(&mut driver, due_time(FIRST));
    assert!(!signed.records.is_empty());
    assert_eq!(signed.records.len(), signed.endorsements.len());
    driver.handle_durable(signed.held.expect("one signature certifies the head"));
    assert!(matches!(driver.poll_output(), Some(DriverOutput::ServeHead(_))));
}

#[test]
fn replay_sends_only_signing_records_and_then_the_newest_report_again() {
    let committee = single_replica();
    let report = tick(&mut running_driver(&genesis(), &committee), due_time(FIRST));
    let start = DriverStart { signing_records: report.records, ..DriverStart::default() };
    let mut driver = replaying_driver(&genesis(), &committee, start);
    driver.handle_commit(&block_after(&QuorumCertificate::genesis(&committee), report.commands.clone()));
    let replayed = drain(&mut driver, due_time(FIRST));
    assert!(!replayed.records.is_empty());
    assert!(replayed.endorsements.is_empty());
    assert!(replayed.commands.is_empty());

    driver.finish_replay(due_time(FIRST));
    assert_eq!(drain(&mut driver, due_time(FIRST)).commands, report.commands);
}

#[test]
fn a_replica_whose_clock_is_off_signs_no_report_and_no_time() {
    let mut driver = running_driver(&genesis(), &committee());
    let polled = PolledConditions { peer_clocks_ahead_ms: vec![60_000; 3], ..PolledConditions::default() };
    driver.update_conditions(&polled);
    assert_eq!(tick(&mut driver, due_time(FIRST)).commands, []);

    driver.update_conditions(&PolledConditions::default());
    tick(&mut driver, due_time(FIRST.next()));
    assert_eq!(driver.cycle().newest_reported_window(), Some(FIRST.next()));
}

#[test]
fn a_replica_that_starts_alone_signs_no_time_until_it_knows_a_quorum_of_clocks() {
    let mut driver = running_driver(&genesis(), &committee());
    driver.update_conditions(&PolledConditions {
        peer_clocks_ahead_ms: vec![0],
        ..PolledConditions::default()
    });
    assert_eq!(tick(&mut driver, due_time(FIRST)).commands, []);

    driver.update_conditions(&PolledConditions {
        peer_clocks_ahead_ms: vec![0; 2],
        ..PolledConditions::default()
    });
    tick(&mut driver, due_time(FIRST.next()));
    assert_eq!(driver.cycle().newest_reported_window(), Some(FIRST.next()));
}

#[test]
fn a_replica_that_lags_signs_new_plans_but_repeated_ones_only_in_turn_until_it_has_caught_up() {
    let committee = single_replica();
    let all = 18;
    let some = 16;
    let mut driver = running_driver(&fleet_genesis(genesis().rules, all), &committee);
    let first_report = tick(&mut driver, due_time(FIRST)).commands;
    let mut block = block_after(&QuorumCertificate::genesis(&committee), first_report);
    driver.handle_commit(&block);
    drain(&mut driver, due_time(FIRST));
    let mut window = FIRST.next();
    let mut signed = Vec::new();
    // The committed height, and the number of signed plans. No plan is logged, so each window repeats them.
    for (committed, expected) in [(9, all), (9, some), (9, 0), (4, all), (9, some), (9, some)] {
        let polled = PolledConditions { committed: Height::new(committed), ..PolledConditions::default() };
        driver.update_conditions(&polled);
        let now = due_time(window);
        tick(&mut driver, now.minus(WINDOW));
        let mut reports = tick(&mut driver, now).commands;
        reports.retain(|command| !command.body.is_empty());
        assert_eq!(driver.is_overloaded(), committed == 9, "window {window}");
        block = block_after(&block.certificate, reports);
        driver.handle_commit(&block);
        let endorsements = drain(&mut driver, now).endorsements;
        let plans = endorsements.iter().filter(|endorsement| endorsement.subject.kind == SubjectKind::Plan);
        let targets: BTreeSet<_> = plans.map(|endorsement| endorsement.subject.of.clone()).collect();
        assert_eq!(targets.len(), expected, "window {window}");
        signed.push(targets);
        window = window.next();
    }
    assert_eq!(&signed[4] | &signed[5], signed[0], "two turns cover every plan");
}

#[test]
fn a_checkpoint_is_due_at_each_interval() {
    let mut genesis = genesis();
    genesis.parameters.checkpoint_interval = 2;
    let mut driver = running_driver(&genesis, &committee());
    let mut tip = QuorumCertificate::genesis(&committee());
    for expected in [None, Some(2), None, Some(4)] {
        let committed = block_after(&tip, Vec::new());
        assert_eq!(driver.handle_commit(&committed).map(|due| due.height.number()), expected);
        tip = committed.certificate;
    }
}

#[test]
fn an_epochs_last_block_is_checkpointed_and_delays_the_open_windows() {
    let committee = first_root().committee().clone();
    let mut driver = running_driver(&genesis(), &committee);
    let signers = [owner_keys(), replica_keys()].concat();
    let envelope = signed_envelope(ROOT_TYPE, successor_root(0).to_bytes(), &signers);
    let commands = vec![ControlCommand::Root { envelope }.encode()];
    let last = block_after(&QuorumCertificate::genesis(&committee), commands);
    assert!(driver.handle_commit(&last).is_some_and(|due| due.ends.is_some()));
    drain(&mut driver, FIRST.start(WINDOW));
    assert!(driver.handle_commit(&block_after(&last.certificate, Vec::new())).is_none());

    let deadline = FIRST.end_time(WINDOW).plus(genesis().parameters.deadline);
    for (now, reported) in [(deadline.minus(Millis::new(1)), None), (deadline, Some(FIRST))] {
        tick(&mut driver, now);
        assert_eq!(driver.cycle().newest_reported_window(), reported);
    }
}

#[test]
fn a_window_in_its_grace_period_is_reported_in_the_next_epoch() {
    let genesis = genesis();
    let parameters = MonitorParameters::from_cluster_parameters(genesis.rules, &genesis.parameters);
    let mut monitor = Monitor::new(parameters, FIRST.start(WINDOW));
    let cycle = cycle_for_genesis(&genesis, &Arc::new(committee()), 0);
    let start = DriverStart { follows_previous_epoch: true, ..DriverStart::default() };
    let mut driver = CycleDriver::new(cycle, start, FIRST.end_time(WINDOW));
    driver.finish_replay(FIRST.end_time(WINDOW));
    driver.handle_tick(due_time(FIRST));
    let mut closed = Vec::new();
    while let Some(DriverOutput::CloseWindow(window)) = driver.poll_output() {
        closed.extend(monitor.close(window).ok().map(|result| result.window));
    }
    assert_eq!(closed, [FIRST]);
}
