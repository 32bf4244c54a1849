//! An honest consensus core without a journal. An adversary wraps it and tampers with its messages.
//!
//! It never restarts and serves no blocks from a journal. Invariant: it only sends messages that an honest
//! replica would send.

use quorate_consensus::{CommittedBlock, Config, Core, CoreRecovery, Input, Message, Output};
use quorate_types::{Millis, ReplicaIndex};

/// The honest consensus core inside an adversary.
#[derive(Debug)]
pub(super) struct Puppet {
    core: Core,
    peers: Vec<ReplicaIndex>,
    committed: Vec<CommittedBlock>,
}

impl Puppet {
    pub(super) fn new(config: Config) -> Self {
        let peers = config.committee.replicas().filter(|peer| *peer != config.me).collect();
        Self { core: CoreRecovery::new(config).finish(), peers, committed: Vec::new() }
    }

    pub(super) fn enable_suspicions(&mut self) {
        self.core.enable_suspicions();
    }

    /// Passes an input to the core, ignoring any error.
    pub(super) fn handle(&mut self, now_ms: u64, input: Input) {
        let _refused = self.core.handle(Millis::new(now_ms), input).is_err();
    }

    pub(super) fn next_wake_ms(&self) -> Option<u64> {
        self.core.next_timeout().map(Millis::as_millis)
    }

    /// Takes the blocks committed since the last call.
    pub(super) fn take_committed_blocks(&mut self) -> Vec<CommittedBlock> {
        std::mem::take(&mut self.committed)
    }

    /// Takes the messages that an honest replica would send now, each with its recipient.
    pub(super) fn take_messages(&mut self) -> Vec<(ReplicaIndex, Message)> {
        let mut messages = Vec::new();
        while let Some(output) = self.core.poll_output() {
            match output {
                Output::Send { to, message } => messages.push((to, message)),
                Output::Broadcast(message) => {
                    messages.extend(self.peers.iter().map(|to| (*to, message.clone())));
                }
                Output::Commit(committed) => self.committed.push(committed),
                Output::Persist(_)
                | Output::Append(_)
                | Output::Stable { .. }
                | Output::Diverged { .. }
                | Output::Install { .. }
                | Output::Evidence(_)
                | Output::ServeFromJournal { .. }
                | Output::ServeChunks { .. } => {}
            }
        }
        messages
    }
}
