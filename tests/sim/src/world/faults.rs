//! Injects and ends faults: link failures, crashes, restarts and disk faults. Healing ends all of them at
//! once.
//!
//! The scenario determines the faults and their times. Invariant: after healing, no link is cut or slow, no
//! disk is full and no replica is down, except for permanent damage.

use super::{ConsensusWorld, Participant, TrackedCommand, WorldEvent, index_as_u64, liveness_bound_ms};
use crate::{
    disk::{Crash, SimDisk},
    scenario::{DiskDamage, ScenarioFault},
};
use quorate_types::ReplicaIndex;

/// The delay before restarting a replica that failed to start or exited on a journal error, in milliseconds.
const RESTART_DELAY_MS: u64 = 500;

/// The maximum time that a link needs to reconnect, in milliseconds.
const MAX_RECONNECT_MS: u64 = 20;

impl ConsensusWorld<'_> {
    pub(super) fn inject_fault(&mut self, index: usize) {
        let fault = self.scenario.faults[index].1.clone();
        self.trace.record_event(self.now_ms, &[14, index as u64], || format!("fault: {fault:?}"));
        self.count_fault(&fault);
        match fault {
            ScenarioFault::Cut { from, to, for_ms } => self.cut_link(from, to, for_ms),
            ScenarioFault::Partition { part, for_ms } => {
                for one in self.all_replicas.clone() {
                    for other in self.all_replicas.clone() {
                        if part.contains(&one) != part.contains(&other) {
                            self.cut_link(one, other, for_ms);
                        }
                    }
                }
            }
            ScenarioFault::Crash { replica, after_outputs, crash, away_ms } => {
                self.downtime_ms.insert(replica, away_ms);
                if let Some(Participant::Honest(node)) = self.participants.get_mut(&replica) {
                    node.crash_after(after_outputs, crash);
                }
            }
            ScenarioFault::Clog { from, to, for_ms } => self.network.stall(from, to, self.now_ms + for_ms),
            ScenarioFault::Slow { replica, by_ms, for_ms } => {
                self.network.slow_down(replica, by_ms, self.now_ms + for_ms);
            }
            ScenarioFault::Narrow { most_bytes } => self.max_message_bytes = Some(most_bytes),
            ScenarioFault::Leap { replica, by_ms } => {
                if let Some(Participant::Honest(node)) = self.participants.get_mut(&replica) {
                    node.advance_clock(by_ms);
                }
                self.drain_outputs(replica);
            }
            ScenarioFault::SetClock { replica, skew_ms } => {
                if let Some(Participant::Honest(node)) = self.participants.get_mut(&replica) {
                    node.set_wall_clock(skew_ms);
                }
                self.drain_outputs(replica);
            }
            ScenarioFault::SyncFails { .. }
            | ScenarioFault::Full { .. }
            | ScenarioFault::Copy { .. }
            | ScenarioFault::Damage { .. } => {
                self.inject_disk_fault(&fault);
            }
        }
    }

    /// Counts a fault that takes effect immediately. Crashes are counted when they occur, and disks count
    /// their own faults.
    fn count_fault(&mut self, fault: &ScenarioFault) {
        let counts = match fault {
            ScenarioFault::Cut { from, to, .. } | ScenarioFault::Clog { from, to, .. } => from != to,
            ScenarioFault::Partition { part, .. } => !part.is_empty() && part.len() < self.all_replicas.len(),
            ScenarioFault::Slow { .. } | ScenarioFault::Narrow { .. } => true,
            ScenarioFault::Leap { replica, .. }
            | ScenarioFault::SetClock { replica, .. }
            | ScenarioFault::Damage { replica, .. } => self.is_up(*replica),
            ScenarioFault::Crash { .. }
            | ScenarioFault::SyncFails { .. }
            | ScenarioFault::Full { .. }
            | ScenarioFault::Copy { .. } => false,
        };
        if counts {
            *self.faults.entry(fault.name()).or_default() += 1;
        }
    }

    fn is_up(&self, replica: ReplicaIndex) -> bool {
        matches!(self.participants.get(&replica), Some(Participant::Honest(node)) if node.core().is_some())
    }

    /// Adds the disks' fault counts: the injected failures, and the effects of crashes on unsynced bytes.
    pub(super) fn count_disk_faults(&mut self) {
        for seat in self.participants.values() {
            if let Participant::Honest(node) = seat {
                for (name, count) in node.disk().fault_counts() {
                    *self.faults.entry(name).or_default() += count;
                }
            }
        }
    }

    fn inject_disk_fault(&mut self, fault: &ScenarioFault) {
        match *fault {
            ScenarioFault::SyncFails { replica } => self.with_disk(replica, SimDisk::fail_next_sync),
            ScenarioFault::Full { replica, for_ms } => {
                self.with_disk(replica, |disk| disk.set_full(true));
                self.schedule_event(self.now_ms + for_ms, WorldEvent::DiskFreed(replica));
            }
            ScenarioFault::Copy { replica } => self.with_disk(replica, SimDisk::take_backup),
            ScenarioFault::Damage { replica, damage, away_ms } => {
                if let Some(Participant::Honest(node)) = self.participants.get_mut(&replica) {
                    node.crash(Crash::Power);
                }
                match damage {
                    DiskDamage::Rot => self.with_disk(replica, SimDisk::flip_random_bit),
                    DiskDamage::OlderCopy => self.with_disk(replica, SimDisk::restore_backup),
                    DiskDamage::Gone => drop(self.gone.insert(replica)),
                }
                self.schedule_event(self.now_ms + away_ms, WorldEvent::Restart(replica));
            }
            ScenarioFault::Cut { .. }
            | ScenarioFault::Partition { .. }
            | ScenarioFault::Crash { .. }
            | ScenarioFault::Clog { .. }
            | ScenarioFault::Slow { .. }
            | ScenarioFault::Narrow { .. }
            | ScenarioFault::Leap { .. }
            | ScenarioFault::SetClock { .. } => {}
        }
    }

    pub(super) fn with_disk(&self, replica: ReplicaIndex, work: impl Fn(&SimDisk)) {
        if let Some(Participant::Honest(node)) = self.participants.get(&replica) {
            work(node.disk());
        }
    }

    pub(super) fn free_disk_space(&mut self, replica: ReplicaIndex) {
        self.with_disk(replica, |disk| disk.set_full(false));
        self.restart(replica);
    }

    pub(super) fn cut_link(&mut self, from: ReplicaIndex, to: ReplicaIndex, for_ms: u64) {
        self.network.cut_link(from, to);
        self.schedule_event(self.now_ms + for_ms, WorldEvent::Mend { from, to });
    }

    pub(super) fn restore_link(&mut self, from: ReplicaIndex, to: ReplicaIndex) {
        if self.network.restore_link(from, to) {
            self.schedule_connection(from, to);
        }
    }

    /// Schedules a connection between two replicas, if the link works in both directions.
    pub(super) fn schedule_connection(&mut self, one: ReplicaIndex, other: ReplicaIndex) {
        if one != other && self.network.is_link_up(one, other) && self.network.is_link_up(other, one) {
            let spread = (index_as_u64(one) * 7 + index_as_u64(other) * 3) % MAX_RECONNECT_MS;
            self.schedule_event(self.now_ms + 1 + spread, WorldEvent::Connect { at: one, peer: other });
            self.schedule_event(self.now_ms + 1 + spread, WorldEvent::Connect { at: other, peer: one });
        }
    }

    pub(super) fn restart(&mut self, replica: ReplicaIndex) {
        let Some(Participant::Honest(node)) = self.participants.get_mut(&replica) else { return };
        let early = self.now_ms < self.scenario.first_start_ms(replica);
        if node.core().is_some() || self.gone.contains(&replica) || early {
            return;
        }
        self.trace.record_event(self.now_ms, &[15, index_as_u64(replica)], || format!("{replica} starts"));
        self.invariants.record_start(replica);
        if self.scenario.joins.is_some_and(|(joins, _)| joins == replica) && node.incarnation() == 0 {
            *self.faults.entry("joined late").or_default() += 1;
        }
        match node.start(self.now_ms) {
            Ok(started) => {
                if let Some(begun) = &started.begun {
                    self.invariants.check_restored_state(replica, begun);
                }
                for redelivered in &started.redelivered {
                    self.invariants.check_applied_block(replica, &redelivered.committed, redelivered.root);
                    redelivered.folded.iter().for_each(|folded| self.on_folded(replica, folded));
                }
            }
            Err(_) if node.disk().has_failed() => {
                // Keep restarting the replica until its disk works.
                node.crash(Crash::Process);
                self.schedule_event(self.now_ms + RESTART_DELAY_MS, WorldEvent::Restart(replica));
                return;
            }
            Err(error) => {
                let damaged = !self.scenario.is_correct(replica);
                self.invariants.require(damaged, || format!("{replica} refused its own journal: {error}"));
                *self.faults.entry("journal refused").or_default() += u64::from(damaged);
                return;
            }
        }
        if !self.check_journal(replica) {
            return;
        }
        self.drain_outputs(replica);
        for peer in self.all_replicas.clone() {
            self.schedule_connection(replica, peer);
        }
    }

    pub(super) fn on_crash(&mut self, replica: ReplicaIndex, why: &'static str) {
        self.trace
            .record_event(self.now_ms, &[16, index_as_u64(replica)], || format!("{replica} crashes: {why}"));
        *self.faults.entry(why).or_default() += 1;
        let away_ms = self.downtime_ms.remove(&replica);
        self.schedule_event(self.now_ms + away_ms.unwrap_or(RESTART_DELAY_MS), WorldEvent::Restart(replica));
    }

    /// Ends all faults: restores the links, restarts the replicas, and resubmits the client commands that a
    /// crash may have lost.
    pub(super) fn heal_all_faults(&mut self) {
        self.trace.record_event(self.now_ms, &[17], || "all faults are over".to_owned());
        self.events_at_healing = Some(self.trace.event_count());
        self.network.heal_all();
        self.max_message_bytes = None;
        for replica in self.all_replicas.clone() {
            if let Some(Participant::Honest(node)) = self.participants.get_mut(&replica) {
                node.cancel_crash();
                node.disk().clear_faults();
            }
            self.restart(replica);
        }
        self.record_healing();
        for (index, one) in self.all_replicas.clone().into_iter().enumerate() {
            for other in self.all_replicas.clone().into_iter().skip(index + 1) {
                self.schedule_connection(one, other);
            }
        }
        for index in 0..self.submitted.len() {
            let TrackedCommand { at, incarnation, .. } = &self.submitted[index];
            let alive = match self.participants.get(at) {
                Some(Participant::Honest(node)) => Some(node.incarnation()),
                Some(Participant::Adversary(_)) | None => None,
            };
            if *incarnation != alive {
                self.submit_to_replica(index);
            }
        }
        // A command that only a replica with a damaged disk received may be lost with that disk.
        let kept = self.submitted.iter().filter(|submitted| self.scenario.is_correct(submitted.at));
        self.waiting = Some(kept.map(|submitted| submitted.command.digest()).collect());
        self.remove_committed();
        let judged_ms = self.now_ms + liveness_bound_ms(self.scenario.replicas);
        self.schedule_event(judged_ms, WorldEvent::Judge);
        // Control cycles submit commands until the telemetry ends, and those commands get the same time
        // bound.
        let last_ms = self.scenario.telemetry.as_ref().map_or(0, |telemetry| telemetry.end_ms());
        self.schedule_event(
            judged_ms.max(last_ms) + liveness_bound_ms(self.scenario.replicas),
            WorldEvent::Judge,
        );
    }
}
