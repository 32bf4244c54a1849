//! Injects and ends faults: link failures, crashes, restarts and disk faults. Healing ends all of them at
//! once.
//!
//! The scenario determines the faults and their times. Invariant: after healing, no link is cut or slow, no
//! disk is full and no replica is down, except for permanent damage.

use super::{Event, Seat, Submitted, World, liveness_bound_ms, number};
use crate::{
    disk::{Crash, SimDisk},
    scenario::{Damage, Fault},
};
use quorate_types::ReplicaIndex;

/// The delay before restarting a replica that failed to start or exited on a journal error, in milliseconds.
const RESTART_MS: u64 = 500;

/// The maximum time that a link needs to reconnect, in milliseconds.
const RECONNECT_MS: u64 = 20;

impl World<'_> {
    pub(super) fn fault(&mut self, index: usize) {
        let fault = self.scenario.faults[index].1.clone();
        self.trace.event(self.now_ms, &[14, index as u64], || format!("fault: {fault:?}"));
        self.count(&fault);
        match fault {
            Fault::Cut { from, to, for_ms } => self.cut(from, to, for_ms),
            Fault::Partition { part, for_ms } => {
                for one in self.everybody.clone() {
                    for other in self.everybody.clone() {
                        if part.contains(&one) != part.contains(&other) {
                            self.cut(one, other, for_ms);
                        }
                    }
                }
            }
            Fault::Crash { replica, after_outputs, crash, away_ms } => {
                self.away_ms.insert(replica, away_ms);
                if let Some(Seat::Honest(node)) = self.seats.get_mut(&replica) {
                    node.crash_after(after_outputs, crash);
                }
            }
            Fault::Clog { from, to, for_ms } => self.network.clog(from, to, self.now_ms + for_ms),
            Fault::Slow { replica, by_ms, for_ms } => {
                self.network.slow_down(replica, by_ms, self.now_ms + for_ms);
            }
            Fault::Narrow { most_bytes } => self.narrow = Some(most_bytes),
            Fault::Leap { replica, by_ms } => {
                if let Some(Seat::Honest(node)) = self.seats.get_mut(&replica) {
                    node.leap(by_ms);
                }
                self.pump(replica);
            }
            Fault::SetClock { replica, skew_ms } => {
                if let Some(Seat::Honest(node)) = self.seats.get_mut(&replica) {
                    node.set_wall_clock(skew_ms);
                }
                self.pump(replica);
            }
            Fault::SyncFails { .. } | Fault::Full { .. } | Fault::Copy { .. } | Fault::Damage { .. } => {
                self.disk_fault(&fault);
            }
        }
    }

    /// Counts a fault that takes effect immediately. Crashes are counted when they occur, and disks count
    /// their own faults.
    fn count(&mut self, fault: &Fault) {
        let counts = match fault {
            Fault::Cut { from, to, .. } | Fault::Clog { from, to, .. } => from != to,
            Fault::Partition { part, .. } => !part.is_empty() && part.len() < self.everybody.len(),
            Fault::Slow { .. } | Fault::Narrow { .. } => true,
            Fault::Leap { replica, .. } | Fault::SetClock { replica, .. } | Fault::Damage { replica, .. } => {
                self.is_up(*replica)
            }
            Fault::Crash { .. } | Fault::SyncFails { .. } | Fault::Full { .. } | Fault::Copy { .. } => false,
        };
        if counts {
            *self.faults.entry(fault.name()).or_default() += 1;
        }
    }

    fn is_up(&self, replica: ReplicaIndex) -> bool {
        matches!(self.seats.get(&replica), Some(Seat::Honest(node)) if node.core().is_some())
    }

    /// Adds the disks' fault counts: the injected failures, and the effects of crashes on unsynced bytes.
    pub(super) fn count_what_disks_met(&mut self) {
        for seat in self.seats.values() {
            if let Seat::Honest(node) = seat {
                for (name, count) in node.disk().met() {
                    *self.faults.entry(name).or_default() += count;
                }
            }
        }
    }

    fn disk_fault(&mut self, fault: &Fault) {
        match *fault {
            Fault::SyncFails { replica } => self.on_disk(replica, SimDisk::fail_next_sync),
            Fault::Full { replica, for_ms } => {
                self.on_disk(replica, |disk| disk.set_full(true));
                self.push(self.now_ms + for_ms, Event::Room(replica));
            }
            Fault::Copy { replica } => self.on_disk(replica, SimDisk::copy),
            Fault::Damage { replica, damage, away_ms } => {
                if let Some(Seat::Honest(node)) = self.seats.get_mut(&replica) {
                    node.crash(Crash::Power);
                }
                match damage {
                    Damage::Rot => self.on_disk(replica, SimDisk::rot),
                    Damage::OlderCopy => self.on_disk(replica, SimDisk::go_back),
                    Damage::Gone => drop(self.gone.insert(replica)),
                }
                self.push(self.now_ms + away_ms, Event::Restart(replica));
            }
            Fault::Cut { .. }
            | Fault::Partition { .. }
            | Fault::Crash { .. }
            | Fault::Clog { .. }
            | Fault::Slow { .. }
            | Fault::Narrow { .. }
            | Fault::Leap { .. }
            | Fault::SetClock { .. } => {}
        }
    }

    pub(super) fn on_disk(&self, replica: ReplicaIndex, work: impl Fn(&SimDisk)) {
        if let Some(Seat::Honest(node)) = self.seats.get(&replica) {
            work(node.disk());
        }
    }

    pub(super) fn room(&mut self, replica: ReplicaIndex) {
        self.on_disk(replica, |disk| disk.set_full(false));
        self.restart(replica);
    }

    pub(super) fn cut(&mut self, from: ReplicaIndex, to: ReplicaIndex, for_ms: u64) {
        self.network.cut(from, to);
        self.push(self.now_ms + for_ms, Event::Mend { from, to });
    }

    pub(super) fn mend(&mut self, from: ReplicaIndex, to: ReplicaIndex) {
        if self.network.mend(from, to) {
            self.link(from, to);
        }
    }

    /// Schedules a connection between two replicas, if the link works in both directions.
    pub(super) fn link(&mut self, one: ReplicaIndex, other: ReplicaIndex) {
        if one != other && self.network.passes(one, other) && self.network.passes(other, one) {
            let spread = (number(one) * 7 + number(other) * 3) % RECONNECT_MS;
            self.push(self.now_ms + 1 + spread, Event::Connect { at: one, peer: other });
            self.push(self.now_ms + 1 + spread, Event::Connect { at: other, peer: one });
        }
    }

    pub(super) fn restart(&mut self, replica: ReplicaIndex) {
        let Some(Seat::Honest(node)) = self.seats.get_mut(&replica) else { return };
        let early = self.now_ms < self.scenario.first_start_ms(replica);
        if node.core().is_some() || self.gone.contains(&replica) || early {
            return;
        }
        self.trace.event(self.now_ms, &[15, number(replica)], || format!("{replica} starts"));
        self.invariants.started(replica);
        if self.scenario.joins.is_some_and(|(joins, _)| joins == replica) && node.incarnation() == 0 {
            *self.faults.entry("joined late").or_default() += 1;
        }
        match node.start(self.now_ms) {
            Ok(started) => {
                if let Some(begun) = &started.begun {
                    self.invariants.began(replica, begun);
                }
                for redelivered in &started.redelivered {
                    self.invariants.applied(replica, &redelivered.committed, redelivered.root);
                    redelivered.folded.iter().for_each(|folded| self.folded(replica, folded));
                }
            }
            Err(_) if node.disk().has_failed() => {
                // Keep restarting the replica until its disk works.
                node.crash(Crash::Process);
                self.push(self.now_ms + RESTART_MS, Event::Restart(replica));
                return;
            }
            Err(error) => {
                let damaged = !self.scenario.is_sound(replica);
                self.invariants.claim(damaged, || format!("{replica} refused its own journal: {error}"));
                *self.faults.entry("journal refused").or_default() += u64::from(damaged);
                return;
            }
        }
        if !self.check_journal(replica) {
            return;
        }
        self.pump(replica);
        for peer in self.everybody.clone() {
            self.link(replica, peer);
        }
    }

    pub(super) fn crashed(&mut self, replica: ReplicaIndex, why: &'static str) {
        self.trace.event(self.now_ms, &[16, number(replica)], || format!("{replica} crashes: {why}"));
        *self.faults.entry(why).or_default() += 1;
        let away_ms = self.away_ms.remove(&replica);
        self.push(self.now_ms + away_ms.unwrap_or(RESTART_MS), Event::Restart(replica));
    }

    /// Ends all faults: restores the links, restarts the replicas, and resubmits the client commands that a
    /// crash may have lost.
    pub(super) fn heal(&mut self) {
        self.trace.event(self.now_ms, &[17], || "all faults are over".to_owned());
        self.events_at_healing = Some(self.trace.events());
        self.network.calm();
        self.narrow = None;
        for replica in self.everybody.clone() {
            if let Some(Seat::Honest(node)) = self.seats.get_mut(&replica) {
                node.spare();
                node.disk().heal();
            }
            self.restart(replica);
        }
        self.note_healing();
        for (place, one) in self.everybody.clone().into_iter().enumerate() {
            for other in self.everybody.clone().into_iter().skip(place + 1) {
                self.link(one, other);
            }
        }
        for place in 0..self.submitted.len() {
            let Submitted { at, incarnation, .. } = &self.submitted[place];
            let alive = match self.seats.get(at) {
                Some(Seat::Honest(node)) => Some(node.incarnation()),
                Some(Seat::Adversary(_)) | None => None,
            };
            if *incarnation != alive {
                self.hand_in(place);
            }
        }
        // A command that only a replica with a damaged disk received may be lost with that disk.
        let kept = self.submitted.iter().filter(|submitted| self.scenario.is_sound(submitted.at));
        self.waiting = Some(kept.map(|submitted| submitted.command.digest()).collect());
        self.strike_out();
        let judged_ms = self.now_ms + liveness_bound_ms(self.scenario.replicas);
        self.push(judged_ms, Event::Judge);
        // Control cycles submit commands until the telemetry ends, and those commands get the same time
        // bound.
        let last_ms = self.scenario.telemetry.as_ref().map_or(0, |telemetry| telemetry.end_ms());
        self.push(judged_ms.max(last_ms) + liveness_bound_ms(self.scenario.replicas), Event::Judge);
    }
}
