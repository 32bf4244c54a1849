//! The consensus task's periodic work: detecting reconnections and a duplicate key, retrying commands, and
//! publishing the status.

use tokio::sync::watch;

use super::{
    interface::{ConsensusEvent, ConsensusStatus},
    state::{ConsensusTask, LOG_TARGET, PendingOutput},
};
use quorate_consensus::Input;
use quorate_disk::Disk;
use quorate_types::ReplicaIndex;

impl<D: Disk> ConsensusTask<D> {
    /// Detects reconnected peers and a duplicate key, retries the commands that did not fit in the mempool,
    /// and publishes the status if it has changed.
    pub(super) fn run_housekeeping(&mut self, status: &watch::Sender<ConsensusStatus>) {
        let peers = self.links.status().peers;
        // `self.connects` holds how often each link had connected at the last check.
        let mut previous_counts = std::mem::take(&mut self.connects);
        previous_counts.resize(peers.len(), 0);
        for (peer, previous_connects) in peers.iter().zip(previous_counts) {
            self.connects.push(peer.connects);
            // The link was established again since the last check, and is still up.
            if peer.connects > previous_connects && peer.sending_since.is_some() {
                self.handle_reconnect(peer.peer);
            }
        }
        let reporters = peers.iter().filter(|peer| peer.says_key_in_use).map(|peer| peer.peer);
        self.handle_key_in_use_reports(reporters.collect());

        let now = self.now();
        self.overflow.retry(|command| self.core.handle(now, Input::Submit(command)).is_ok());

        self.status.view = self.core.view();
        self.status.height = self.core.committed_height();
        self.status.pending = self.core.pending_commands();
        self.status.fetching = self.core.fetch_target_height();
        self.status.forgotten = self.core.lost_journal_view();
        self.status.transfer = self.core.transfer_progress();
        self.status.checkpoint = self.core.stable_checkpoint().map(|stable| *stable.checkpoint());
        self.status.backlog = self.backlog.len();
        // The core counts the messages that reach it, and `self.refused` those that were rejected earlier.
        self.status.observed = self.core.conduct_counts().iter().chain(self.refused.iter()).collect();
        self.status.not_voting = self.core.non_voting_peers(now);
        self.status.sent_bytes = peers.iter().map(|peer| (peer.peer, peer.sent_bytes)).collect();
        self.log_failed_removals();
        if *status.borrow() != self.status {
            status.send_replace(self.status.clone());
        }
    }

    /// Notifies the core and the application that a peer has reconnected, so that they resend what it may
    /// have missed.
    pub(super) fn handle_reconnect(&mut self, peer: ReplicaIndex) {
        self.pass_local_input_to_core(Input::PeerConnected(peer));
        self.pending_outputs.push(PendingOutput::Event(ConsensusEvent::PeerConnected(peer)));
    }

    /// Handles the peers that report another process using this replica's key. Stops signing once f + 1 peers
    /// report it (rule CONS-R3).
    pub(super) fn handle_key_in_use_reports(&mut self, reporters: Vec<ReplicaIndex>) {
        // Fewer than f + 1 reports could all be false.
        let includes_honest_peer = reporters.len() >= self.one_honest;
        // `key_in_use` keeps the longest list of reporters so far.
        let has_more_reporters = reporters.len() > self.status.key_in_use.len();
        if !includes_honest_peer || !has_more_reporters {
            return;
        }
        // Stop signing the first time that the threshold is reached.
        if self.status.key_in_use.is_empty() {
            tracing::error!(
                target: LOG_TARGET,
                tellers = ?reporters,
                "another process has this replica's key; this replica has stopped signing"
            );
            self.pass_local_input_to_core(Input::KeyInUse);
        }
        self.status.key_in_use = reporters;
    }

    /// Logs a warning if removing old journal segments has failed again since the last call.
    fn log_failed_removals(&mut self) {
        if let Some((times, error)) = self.history.failed_removals()
            && *times > self.status.failed_removals
        {
            tracing::warn!(
                target: LOG_TARGET, times, %error, "cannot remove old journal segments; retrying at the next checkpoint"
            );
            self.status.failed_removals = *times;
        }
    }
}
