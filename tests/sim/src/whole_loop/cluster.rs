//! The replicas and an ideal ordered log between them. The log loses nothing, and commits only while a quorum
//! is up.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use super::{
    fault::LoopFaultKind,
    policy,
    replica::{LoopReplica, ReplicaProcess},
    root,
    scenario::LoopScenario,
    time::Seconds,
};
use quorate_consensus::{Block, Command, CommittedBlock, Payload, QuorumCertificate};
use quorate_cycle::{DriverOutput, OutgoingBatch};
use quorate_documents::{genesis::Genesis, root::Roots, state_report::StateReport};
use quorate_knowledge::log::command::{ControlCommand, EncodedCommand};
use quorate_types::{CommitteeSize, ReplicaIndex, TargetId, View};

#[derive(Debug)]
pub(super) struct LoopCluster {
    pub(super) replicas: Vec<LoopReplica>,
    pub(super) size: CommitteeSize,
    /// The commands that are not committed yet, with their submission times.
    pending: VecDeque<(Seconds, EncodedCommand)>,
    blocks: Vec<CommittedBlock>,
    tip: QuorumCertificate,
}

impl LoopCluster {
    pub(super) fn new(scenario: &LoopScenario) -> Self {
        Self::with_genesis(scenario, &policy::genesis(scenario))
    }

    pub(super) fn with_genesis(scenario: &LoopScenario, genesis: &Genesis) -> Self {
        let root = root::first_root(genesis, scenario.clocks.len());
        let replica = |index| LoopReplica::new(scenario, index, genesis, Roots::new(root.clone()));
        Self {
            replicas: (0..scenario.clocks.len()).map(replica).collect(),
            size: root.committee().size(),
            pending: VecDeque::new(),
            blocks: Vec::new(),
            tip: QuorumCertificate::genesis(root.committee()),
        }
    }

    /// Returns the replicas that are up.
    pub(super) fn running_replicas(&self) -> impl Iterator<Item = (&LoopReplica, &ReplicaProcess)> + Clone {
        self.replicas.iter().filter_map(|replica| Some((replica, replica.process.as_ref()?)))
    }

    pub(super) fn has_quorum(&self) -> bool {
        self.spare_replicas().is_some()
    }

    /// Returns how many more replicas are running than a quorum needs, or `None` without a quorum.
    pub(super) fn spare_replicas(&self) -> Option<usize> {
        self.running_replicas().count().checked_sub(self.size.quorum())
    }

    /// Returns whether at least f + 1 replicas are up. With fewer, an agent accepts no response.
    pub(super) fn answers_agents(&self) -> bool {
        self.running_replicas().count() >= self.size.weak_quorum()
    }

    /// Posts the agent's report of target states to all replicas. If some replica finds every state in the
    /// report new, the report is submitted to the log. Returns the targets whose states were new to a replica
    /// that found only part of the report new.
    pub(super) fn post_state_report(&mut self, report: &StateReport, now: Seconds) -> BTreeSet<TargetId> {
        let mut all_news = BTreeSet::new();
        let mut is_ordered = false;
        for process in self.replicas.iter_mut().filter_map(|replica| replica.process.as_mut()) {
            let news = process.receive_state_report(report, now);
            if news.len() == report.targets.len() {
                is_ordered = true;
            } else {
                all_news.extend(news);
            }
        }
        // Signing only the reports that are ordered saves CPU time.
        if is_ordered {
            let envelope = report.sign(root::agent_key()).to_json();
            self.submit(ControlCommand::StateReport { envelope }.encode(), now);
        }
        all_news
    }

    pub(super) fn submit(&mut self, command: EncodedCommand, now: Seconds) {
        self.pending.push_back((now, command));
    }

    /// Returns whether a command that was submitted at or before this time is still pending.
    pub(super) fn has_pending(&self, submitted: Seconds) -> bool {
        self.pending.front().is_some_and(|(oldest, _)| *oldest <= submitted)
    }

    /// Runs for one second. Returns the replicas' folded blocks, decisions and warnings, each with the
    /// replica's index.
    pub(super) fn step(&mut self, scenario: &LoopScenario, now: Seconds) -> Vec<(usize, DriverOutput)> {
        let mut outputs = Vec::new();
        let mut events = Vec::new();
        // Conduct statements cost CPU time, and only the threat level needs them.
        let received = scenario
            .has_standby_root()
            .then(|| Vec::from_iter(self.running_replicas().map(|(replica, _)| replica.replica_index())));
        self.replicas.iter_mut().for_each(|replica| replica.run_periodic_work(received.as_deref()));
        let may_commit = self.has_quorum() && !scenario.is_active(LoopFaultKind::LogDelay, now);
        loop {
            for replica in self.replicas.iter_mut().filter(|replica| replica.process.is_some()) {
                replica.poll(&mut outputs);
                self.blocks[replica.height..].iter().for_each(|block| replica.commit(block, &mut outputs));
            }
            let is_idle = outputs.is_empty();
            for (from, output) in outputs.drain(..) {
                if let DriverOutput::Send(batch) = output {
                    self.send(from, batch, now);
                } else {
                    events.push((from, output));
                }
            }
            if is_idle && !(may_commit && self.append_block(now.saturating_sub(scenario.log_latency))) {
                return events;
            }
        }
    }

    fn send(&mut self, from: usize, batch: OutgoingBatch, now: Seconds) {
        let sender = self.replicas[from].replica_index();
        for endorsement in batch.endorsements {
            let peers = self.replicas.iter_mut().filter(|replica| replica.index != from);
            for peer in peers.filter_map(|replica| replica.process.as_mut()) {
                // A replica that is catching up still signs for an epoch that has ended, and its peers refuse
                // those signatures.
                let _ = peer.driver.handle_endorsement(sender, endorsement.clone());
            }
        }
        for command in batch.commands {
            self.submit(command, now);
        }
    }

    /// Commits the commands that were submitted up to this time. Returns whether there were any.
    fn append_block(&mut self, submitted: Seconds) -> bool {
        let due = self.pending.partition_point(|(time, _)| *time <= submitted);
        if due == 0 {
            return false;
        }
        let commands = self.pending.drain(..due).map(|(_, command)| {
            Command::new(command.head, command.body).expect("the command is within the size limit")
        });
        let view = View::new(self.tip.view.number() + 1);
        let block =
            Block::new(view, ReplicaIndex::new(0), self.tip.clone(), Payload::new(commands.collect()));
        self.tip =
            QuorumCertificate { view, height: block.height(), block: block.id(), signatures: Vec::new() };
        self.blocks.push(CommittedBlock { block: Arc::new(block), certificate: self.tip.clone() });
        true
    }
}
