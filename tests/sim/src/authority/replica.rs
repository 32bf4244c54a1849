//! A cluster of one replica: the production control cycle on a log that commits at once.

use std::sync::Arc;

use super::setup::{recovery_root, replica_key};
use quorate_consensus::{Block, Command, CommittedBlock, Payload, QuorumCertificate};
use quorate_cycle::{Cycle, CycleConfig, CycleDriver, DriverOutput, DriverStart};
use quorate_documents::{
    certified::Certified,
    genesis::Genesis,
    head::Head,
    observation::WindowSummary,
    root::{RecoveryPoint, Roots, VerifiedRoot},
};
use quorate_knowledge::{fold::ReplicatedState, log::command::EncodedCommand};
use quorate_monitor::{UnseenSources, WindowResult};
use quorate_types::{EpochOrigin, Height, ReplicaIndex, UnixMillis, View};

pub(super) struct Replica {
    genesis: Genesis,
    pub(super) roots: Roots,
    driver: CycleDriver,
    tip: QuorumCertificate,
    /// The commands that the next block will have.
    pub(super) pending: Vec<EncodedCommand>,
    pub(super) head: Option<Certified<Head>>,
    /// The telemetry of every window.
    pub(super) summary: WindowSummary,
}

fn new_cycle(genesis: &Genesis, roots: &Roots) -> Cycle {
    let root = roots.newest_root();
    let config = CycleConfig {
        genesis: genesis.clone(),
        committee: Arc::new(root.committee().clone()),
        operators: root.operators().clone(),
        former: roots.earlier_roots().to_vec(),
        me: ReplicaIndex::new(0),
        key: replica_key().clone(),
    };
    Cycle::new(config).expect("the genesis is valid")
}

impl Replica {
    pub(super) fn new(genesis: Genesis, root: VerifiedRoot, now: UnixMillis) -> Self {
        let tip = QuorumCertificate::genesis(root.committee());
        let roots = Roots::new(root);
        let mut driver = CycleDriver::new(new_cycle(&genesis, &roots), DriverStart::default(), now);
        driver.finish_replay(now);
        Self {
            genesis,
            roots,
            driver,
            tip,
            pending: Vec::new(),
            head: None,
            summary: WindowSummary::default(),
        }
    }

    pub(super) const fn cycle(&self) -> &Cycle {
        self.driver.cycle()
    }

    pub(super) const fn state(&self) -> &ReplicatedState {
        self.driver.cycle().state()
    }

    /// Runs the timers and commits until nothing is pending. Returns the folded blocks and the cycles' results.
    pub(super) fn settle(&mut self, now: UnixMillis) -> Result<Vec<DriverOutput>, String> {
        let mut outputs = Vec::new();
        loop {
            self.driver.handle_tick(now);
            self.poll(now, &mut outputs)?;
            if self.pending.is_empty() {
                return Ok(outputs);
            }
            let commands = self.pending.drain(..).map(|command| {
                Command::new(command.head, command.body).expect("the command is within the size limit")
            });
            let view = View::new(self.tip.view.number() + 1);
            let block =
                Block::new(view, ReplicaIndex::new(0), self.tip.clone(), Payload::new(commands.collect()));
            self.tip =
                QuorumCertificate { view, height: block.height(), block: block.id(), signatures: Vec::new() };
            let checkpoint = self
                .driver
                .handle_commit(&CommittedBlock { block: Arc::new(block), certificate: self.tip.clone() });
            self.poll(now, &mut outputs)?;
            if let Some(last) = checkpoint.filter(|checkpoint| checkpoint.ends.is_some()) {
                self.start_next_epoch(last.height, now)?;
            }
        }
    }

    fn poll(&mut self, now: UnixMillis, outputs: &mut Vec<DriverOutput>) -> Result<(), String> {
        while let Some(output) = self.driver.poll_output() {
            match output {
                DriverOutput::CloseWindow(window) => {
                    let closed = WindowResult {
                        window,
                        summary: self.summary.clone(),
                        unseen: UnseenSources::default(),
                        left_out: 0,
                    };
                    self.driver.report_window(closed, None, now);
                }
                DriverOutput::Send(batch) => {
                    self.pending.extend(batch.commands);
                    if let Some(held) = batch.held {
                        self.driver.handle_durable(held);
                    }
                }
                DriverOutput::ServeHead(head) => self.head = Some(*head),
                DriverOutput::Alarm(alarm) => return Err(format!("the replica raised {alarm:?}")),
                DriverOutput::Folded(_) | DriverOutput::Decided(_) => outputs.push(output),
                DriverOutput::AdjustTimers(_)
                | DriverOutput::ServeAdvice(..)
                | DriverOutput::PlanCertified(_) => {}
            }
        }
        Ok(())
    }

    fn start_next_epoch(&mut self, last: Height, now: UnixMillis) -> Result<(), String> {
        let ended = self.driver.cycle();
        let snapshot = ended.snapshot_in_chunks().expect("the state is small");
        let next = ended.state().next_root().expect("the epoch has ended");
        self.roots.push(VerifiedRoot::clone(next).with_origin(snapshot.id().to_epoch_origin(last)));
        self.start_from(&snapshot.to_bytes(), DriverStart::default(), now)
    }

    /// Starts a new epoch from the current state, as a restore from a backup does.
    pub(super) fn restore(&mut self, now: UnixMillis) -> Result<(), String> {
        let snapshot = self.cycle().snapshot_in_chunks().expect("the state is small");
        let EpochOrigin { height, root: state, chunks, bytes, .. } =
            snapshot.id().to_epoch_origin(self.tip.height);
        let point = RecoveryPoint { height, state, chunks, bytes };
        let next = recovery_root(self.roots.newest_root(), point);
        self.roots.push(next.with_origin(point.origin()));
        self.start_from(&snapshot.to_bytes(), DriverStart::default(), now)
    }

    /// Restarts from a checkpoint of the current state.
    pub(super) fn restart(&mut self, now: UnixMillis) -> Result<(), String> {
        let cycle = self.driver.cycle();
        let start = DriverStart { signing_records: cycle.signing_records(), ..DriverStart::default() };
        self.start_from(&cycle.snapshot(), start, now)
    }

    fn start_from(&mut self, snapshot: &[u8], start: DriverStart, now: UnixMillis) -> Result<(), String> {
        let mut cycle = new_cycle(&self.genesis, &self.roots);
        cycle
            .install(snapshot)
            .map_err(|error| format!("the replica cannot restore its own state: {error}"))?;
        self.driver = CycleDriver::new(cycle, DriverStart { has_checkpoint: true, ..start }, now);
        self.driver.finish_replay(now);
        Ok(())
    }
}
