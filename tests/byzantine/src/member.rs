//! The parts of an honest replica that an adversary reuses: consensus, the journal, the links, and the
//! control cycle, which shows what the other replicas derive. Each adversary decides what to send.
//!
//! It serves no API and no ingest endpoint. Invariant: it votes according to the protocol, so its votes do
//! not expose it.

use std::{sync::Arc, time::Duration};

use quorate_config::ReplicaConfig;
use quorate_consensus::{Block, Command, Config, RecoveredHistory, ViewTimeouts};
use quorate_consensus_io::{
    task::{self, ConsensusEvent, ConsensusHandles, ConsensusRequest},
    transport::{LinkSender, LinksConfig, PastEpochs, PeerLinks},
};
use quorate_cycle::{Cycle, CycleConfig, SigningRecord};
use quorate_disk::{SALT_BYTES, Salt};
use quorate_knowledge::log::command::EncodedCommand;
use quorate_replica::Membership;
use quorate_runtime::{clock::wall_clock, http::server, lifecycle::wait_for_shutdown_request};
use quorate_types::{Committee, WindowIndex};
use tokio::{
    sync::mpsc,
    task::JoinHandle,
    time::{Interval, MissedTickBehavior},
};

/// How often an adversary checks the clock. This is several times per window, even for the shortest window in
/// the tests.
const TICK_INTERVAL: Duration = Duration::from_millis(25);

/// An adversary's running state as a member of the committee.
#[derive(Debug)]
pub(crate) struct AdversaryReplica {
    pub(crate) cycle: Cycle,
    pub(crate) requests: mpsc::Sender<ConsensusRequest>,
    events: mpsc::Receiver<ConsensusEvent>,
    next_window: WindowIndex,
    ticks: Interval,
    shutdown_signal: JoinHandle<()>,
    pub(crate) links: LinkSender,
    _links: PeerLinks,
}

/// An event that an adversary reacts to.
#[derive(Debug)]
pub(crate) enum AdversaryEvent {
    /// The control cycle has advanced and may have pending outputs.
    Moved,
    /// The control cycle has applied this block.
    Committed(Arc<Block>),
    /// This window has closed and needs a report.
    Window(WindowIndex),
    /// Shutdown was requested, or consensus has stopped.
    Ended,
}

impl AdversaryReplica {
    /// Joins the committee with the replica's key, journal and address.
    pub(crate) async fn join(config: &ReplicaConfig, membership: Membership) -> anyhow::Result<Self> {
        let Membership { root, genesis, me, key, .. } = membership;
        let committee = Arc::new(root.committee().clone());
        let core = Config {
            committee: Arc::clone(&committee),
            me,
            key: key.clone(),
            times: ViewTimeouts::default(),
            checkpoint_interval: genesis.parameters.checkpoint_interval,
        };
        // The salt protects against crafted data that peers make a replica store. An adversary's journal is
        // never attacked, so a fixed salt is enough.
        let salt = Salt::new([0; SALT_BYTES]);
        let (opened, recovered) = task::open(core, &config.data_dir.join("journal"), salt)?;
        let (links, inbox) = PeerLinks::start(LinksConfig {
            past: PastEpochs::default(),
            committee: Committee::clone(&committee),
            me,
            secret: key.clone(),
            listener: server::listen(config.listen).await?,
            peers: config.peers.clone(),
            now: wall_clock,
        })?;
        let (ConsensusHandles { requests, events, status: _ }, ends) = task::channels();
        tokio::spawn(task::run(opened, links.sender(), inbox, ends));
        let mut cycle = Cycle::new(CycleConfig {
            former: Vec::new(),
            genesis,
            committee,
            operators: root.operators().clone(),
            me,
            key,
        })?;
        let RecoveredHistory { notes, base, blocks, torn: _ } = recovered;
        if let Some(base) = base {
            cycle.install(&base.snapshot.to_bytes())?;
        }
        for seal in notes.iter().filter_map(|note| borsh::from_slice::<SigningRecord>(note).ok()) {
            cycle.restore_signing_record(seal);
        }
        for committed in blocks {
            cycle.commit(&committed.block);
        }
        // Discard the outputs of the replay, because the replica has already handled them.
        while cycle.poll_output().is_some() {}
        let next_window = WindowIndex::from_time(wall_clock(), cycle.state().genesis().parameters.window);
        let mut ticks = tokio::time::interval(TICK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let shutdown_signal = tokio::spawn(wait_for_shutdown_request());
        Ok(Self {
            cycle,
            requests,
            events,
            next_window,
            ticks,
            shutdown_signal,
            links: links.sender(),
            _links: links,
        })
    }

    /// Waits for the next event and passes it to the control cycle.
    pub(crate) async fn next(&mut self) -> AdversaryEvent {
        tokio::select! {
            event = self.events.recv() => match event {
                Some(ConsensusEvent::Committed(committed)) => {
                    self.cycle.commit(&committed.block);
                    return AdversaryEvent::Committed(committed.block);
                }
                Some(ConsensusEvent::Endorsement { from, endorsement }) => {
                    // An adversary raises no alarms about other replicas.
                    let _ = self.cycle.receive_endorsement(from, endorsement);
                }
                Some(
                    ConsensusEvent::PeerConnected(_)
                    | ConsensusEvent::Stable(_)
                    | ConsensusEvent::Diverged { .. }
                    | ConsensusEvent::Evidence(_),
                ) => {}
                Some(ConsensusEvent::Installed { snapshot, .. }) => {
                    // An adversary need not report its state correctly, so an unreadable snapshot is ignored.
                    let _ = self.cycle.install(&snapshot.to_bytes());
                }
                None => return AdversaryEvent::Ended,
            },
            _ = self.ticks.tick() => {
                let (now, parameters) = (wall_clock(), self.cycle.state().genesis().parameters);
                self.cycle.run_periodic_work(now);
                let window = self.next_window;
                if now >= window.end_time(parameters.window).plus(parameters.grace) {
                    self.next_window = window.next();
                    return AdversaryEvent::Window(window);
                }
            }
            _ = &mut self.shutdown_signal => return AdversaryEvent::Ended,
        }
        AdversaryEvent::Moved
    }
}

/// Converts an encoded control command to a consensus command.
pub(crate) fn to_consensus_command(command: EncodedCommand) -> anyhow::Result<Command> {
    Ok(Command::new(command.head, command.body)?)
}
