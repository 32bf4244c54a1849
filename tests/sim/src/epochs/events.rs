//! The events of the multi-epoch simulation, and how members handle them.
//!
//! This module only routes events. Invariant: a message from one epoch is never delivered in another, except
//! as a deliberate Byzantine replay.

use std::sync::Arc;

use super::{
    COMMITTEES, EPOCH_DURATION_MS, EpochMember, EpochSimulation, OFFLINE_MEMBER, POLL_INTERVAL_MS,
    roots::{self, member_at, members_of, public_key},
};
use crate::{
    disk::Crash,
    node::NodeEffect,
    wire::{SimMessage, WirePayload},
};
use quorate_consensus::{Block, Command, Input};
use quorate_cycle::{EpochEndProof, EpochRole};
use quorate_types::{Digest, Epoch, UnixMillis};

#[derive(Debug)]
pub(super) enum EpochEvent {
    Arrive {
        epoch: u64,
        from: u8,
        to: u8,
        words: Box<WirePayload>,
    },
    Connect {
        epoch: u64,
        at: u8,
        peer: u8,
    },
    Wake(u8),
    /// A member in a later epoch sends another member the proof of how that member's epoch ended.
    SendEndProof {
        by: u8,
        to: u8,
    },
    Restart(u8),
    Beat,
    /// A member that survived a quorum loss closes its epoch: it stops signing and reports its final state.
    Close(u8),
    /// The owners sign a recovery root with the surviving members.
    Recover,
}

impl EpochSimulation {
    pub(super) fn handle_event(&mut self, event: EpochEvent) -> Result<(), String> {
        match event {
            EpochEvent::Arrive { epoch, from, to, words } => self.deliver_message(epoch, from, to, *words),
            EpochEvent::Connect { epoch, at, peer } => self.connect(epoch, at, peer),
            EpochEvent::Wake(who) => {
                let now_ms = self.now_ms;
                if self.is_byzantine(who) {
                    self.traitor.iter_mut().for_each(|traitor| traitor.wake(now_ms));
                } else if let Some(node) = self.node(who) {
                    node.wake(now_ms).map_err(|error| error.to_string())?;
                }
                self.drain_outputs(who)
            }
            EpochEvent::SendEndProof { by, to } => self.send_end_proofs(by, to),
            EpochEvent::Restart(who) => self.start(who),
            EpochEvent::Beat => self.run_periodic_actions(),
            EpochEvent::Close(who) => self.close_epoch(who),
            EpochEvent::Recover => self.recover(),
        }
    }

    pub(super) fn start(&mut self, who: u8) -> Result<(), String> {
        let now_ms = self.now_ms;
        let Some(member) = self.members.get_mut(&who) else { return Ok(()) };
        let Some(node) = &mut member.node else { return Ok(()) };
        let started = node.start(now_ms)?;
        member.is_up = true;
        let (epoch, root) = (member.epoch(), Arc::clone(member.root()));
        // A member can crash after it stores a commit, so its replay may be the first to apply that block.
        for replayed in started.redelivered {
            let is_first = !self.applied.contains_key(&replayed.committed.block.height().number());
            self.stats.first_applied_by_replay += u64::from(is_first);
            self.record_applied(who, &replayed.committed.block, replayed.application)?;
        }
        for peer in members_of(&root).into_iter().filter(|peer| *peer != who) {
            let delay_ms = self.rng.between(1, 20);
            self.schedule_event(delay_ms, EpochEvent::Connect { epoch, at: who, peer });
            self.schedule_event(delay_ms, EpochEvent::Connect { epoch, at: peer, peer: who });
        }
        self.drain_outputs(who)
    }

    fn connect(&mut self, epoch: u64, at: u8, peer: u8) -> Result<(), String> {
        let root = self.actual_roots.root_for_epoch(Epoch::new(epoch)).cloned();
        let index = root.and_then(|root| root.committee().index_of(public_key(peer)));
        let (index, now_ms) =
            (index.ok_or("a connection came from a replica outside the committee")?, self.now_ms);
        if self.is_byzantine(at) {
            let part = self.traitor.as_mut().and_then(|traitor| traitor.adversary_in(epoch));
            part.into_iter().for_each(|part| part.connected(now_ms, index));
        } else if self.members.get(&at).is_some_and(|member| member.epoch() > epoch) {
            self.schedule_event(5, EpochEvent::SendEndProof { by: at, to: peer });
        } else if self.members.get(&at).is_some_and(|member| member.epoch() == epoch)
            && let Some(node) = self.node(at)
        {
            node.on_connected(now_ms, index).map_err(|error| error.to_string())?;
        }
        self.drain_outputs(at)
    }

    fn deliver_message(&mut self, epoch: u64, from: u8, to: u8, words: WirePayload) -> Result<(), String> {
        let root = self
            .actual_roots
            .root_for_epoch(Epoch::new(epoch))
            .cloned()
            .ok_or("a message belongs to an unknown epoch")?;
        let index = |who: u8| {
            root.committee()
                .index_of(public_key(who))
                .ok_or("a message's sender or recipient is not in the committee")
        };
        let (indices, now_ms) = ((index(from)?, index(to)?), self.now_ms);
        if self.is_byzantine(to) {
            let letter = SimMessage { from: indices.0, to: indices.1, words, mark: None };
            let part = self.traitor.as_mut().and_then(|traitor| traitor.adversary_in(epoch));
            part.into_iter().for_each(|part| part.receive(now_ms, letter.clone()));
            return self.drain_outputs(to);
        }
        let Some(member) = self.members.get(&to).filter(|member| member.is_up) else { return Ok(()) };
        if member.epoch() != epoch {
            // Replicas in different epochs cannot connect. The one that is behind receives the epoch's ending
            // instead.
            let (by, to) = if member.epoch() > epoch { (to, from) } else { (from, to) };
            self.schedule_event(5, EpochEvent::SendEndProof { by, to });
            return self.maybe_replay_message(epoch, from, to, &words);
        }
        let Some(WirePayload::Consensus(message)) = self.codec.round_trip(&words) else {
            let is_honest = !self.is_byzantine(from) && matches!(words, WirePayload::Consensus(_));
            return if is_honest {
                Err("an honest replica's message could not be decoded after encoding".to_owned())
            } else {
                Ok(())
            };
        };
        let is_traitor = self.is_byzantine(from);
        let Some(node) = self.node(to) else { return Ok(()) };
        if let Err(refused) = node.handle(now_ms, Input::Message { from: indices.0, message })
            && refused.proves_faulty_sender()
            && !is_traitor
        {
            return Err(format!("{to} refused {from}'s message in epoch {epoch}: {refused}"));
        }
        self.drain_outputs(to)
    }

    /// Occasionally replays a message from an earlier epoch to a member in a later epoch.
    fn maybe_replay_message(
        &mut self,
        epoch: u64,
        from: u8,
        to: u8,
        words: &WirePayload,
    ) -> Result<(), String> {
        let Some(member) = self.members.get(&to).filter(|member| member.epoch() > epoch) else {
            return Ok(());
        };
        let from = member.root().committee().index_of(public_key(from));
        let now_ms = self.now_ms;
        if let (Some(from), WirePayload::Consensus(message), true) = (from, words, self.rng.chance(200))
            && let Some(node) = self.node(to)
        {
            let _refused = node.handle(now_ms, Input::Message { from, message: message.clone() });
            return self.drain_outputs(to);
        }
        Ok(())
    }

    fn send_end_proofs(&mut self, by: u8, to: u8) -> Result<(), String> {
        let listens = |member: &&EpochMember| member.is_up || member.node.is_none();
        let Some(listener) = self.members.get(&to).filter(listens) else { return Ok(()) };
        let root = Arc::clone(listener.root());
        if self.is_byzantine(by) {
            let Some(traitor) = &self.traitor else { return Ok(()) };
            let forged = traitor.forge_end_proof(&root, &mut self.rng);
            self.stats.lies += 1;
            // The Byzantine member's ending may happen to be valid.
            return if self.deliver_end_proof(to, &forged, true)? {
                self.enter_epoch(to, None)
            } else {
                Ok(())
            };
        }
        let knows = self.members.get(&by).filter(|member| !member.is_gone).map_or(0, EpochMember::epoch);
        let mut is_news = false;
        // A joining member keeps requesting endings until it reaches its first epoch.
        while let Some(listener) = self.members.get(&to).filter(|listener| listener.epoch() < knows)
            && (!is_news || listener.chain.role(public_key(to)) == EpochRole::Outsider)
        {
            let ending = self
                .endings
                .get(&listener.epoch())
                .cloned()
                .ok_or("no ending is recorded for the member's epoch")?;
            if !self.deliver_end_proof(to, &ending, false)? {
                break;
            }
            is_news = true;
        }
        if is_news {
            self.stats.overtaken += 1;
            return self.enter_epoch(to, None);
        }
        Ok(())
    }

    /// Runs the periodic actions: clients resubmit pending commands, the end of the epoch is submitted when
    /// due, replicas may crash, and joining members check whether their epoch has started.
    fn run_periodic_actions(&mut self) -> Result<(), String> {
        self.schedule_event(POLL_INTERVAL_MS, EpochEvent::Beat);
        let (newest, last) = (self.newest_epoch(), COMMITTEES.len() as u64);
        if self.now_ms < EPOCH_DURATION_MS * (last + 1) || self.loss.awaits_recovery() {
            self.waiting.insert(self.next_command);
            self.next_command += 1;
        }
        let mut bodies: Vec<Vec<u8>> =
            self.waiting.iter().take(4).map(|number| number.to_le_bytes().to_vec()).collect();
        let root = Arc::clone(self.actual_roots.newest_root());
        if self.now_ms >= EPOCH_DURATION_MS * newest && newest < last {
            // The owners may have signed two roots. The one that is ordered first takes effect.
            let ends = UnixMillis::new(u64::MAX - self.rng.below(2));
            let members = COMMITTEES[usize::try_from(newest).unwrap_or_default()];
            bodies.push(EpochEndProof::encode_next_root_chunk(roots::next_root_envelope(
                &root, members, ends, None,
            )));
        }
        let members = members_of(&root);
        let (at, now_ms) = (members[self.rng.index(members.len())], self.now_ms);
        for body in bodies {
            // A retry gets a new command head, because replicas deduplicate committed commands.
            let command =
                Command::new(now_ms.to_le_bytes().to_vec(), body).map_err(|error| error.to_string())?;
            if self.members.get(&at).is_some_and(|member| member.epoch() == newest)
                && let Some(node) = self.node(at)
            {
                // A command rejected by a full queue is resubmitted later.
                let _refused = node.handle(now_ms, Input::Submit(command));
            }
        }
        self.drain_outputs(at)?;
        for newcomer in members {
            // The committee also dials a lagging member, whose former peers may all have left.
            let is_dialled = |member: &EpochMember| member.epoch() < newest && now_ms.is_multiple_of(2_000);
            if self.members.get(&newcomer).is_some_and(|member| member.node.is_none() || is_dialled(member)) {
                self.schedule_event(20, EpochEvent::SendEndProof { by: at, to: newcomer });
            }
        }
        self.maybe_crash();
        self.hand_over_epoch();
        self.offer_unneeded_recovery()
    }

    fn maybe_crash(&mut self) {
        let (newest, last) = (self.newest_epoch(), COMMITTEES.len() as u64);
        let is_down = |member: &EpochMember| member.node.is_some() && !member.is_up;
        // Stop injecting crashes once only the last epoch remains, so that the run can finish.
        let is_calm = self.now_ms > EPOCH_DURATION_MS * (last + 2);
        let is_long = newest == self.offline_epoch();
        if self.members.values().any(is_down) || is_calm || !self.rng.chance(if is_long { 1000 } else { 300 })
        {
            return;
        }
        let members = members_of(self.actual_roots.newest_root());
        let victim = if is_long { OFFLINE_MEMBER } else { members[self.rng.index(4)] };
        // Across seeds, this crashes a replica at each output that follows the ordering of an epoch's end.
        let is_ending = self.now_ms >= EPOCH_DURATION_MS * newest && newest < last;
        let outputs = if is_ending { self.seed % 60 } else { self.rng.below(60) };
        let crash = if self.rng.chance(500) { Crash::Power } else { Crash::Process };
        if let Some(node) = self.node(victim) {
            node.crash_after(outputs, crash);
        }
    }

    /// Executes all pending outputs of a member.
    pub(super) fn drain_outputs(&mut self, who: u8) -> Result<(), String> {
        if self.is_byzantine(who) {
            self.drain_byzantine_outputs();
            return Ok(());
        }
        loop {
            let now_ms = self.now_ms;
            let Some(member) = self.members.get_mut(&who) else { return Ok(()) };
            let (epoch, root) = (member.epoch(), Arc::clone(member.root()));
            let Some(node) = &mut member.node else { return Ok(()) };
            let Some(effect) = node.step(now_ms)? else { break };
            match effect {
                NodeEffect::Sent { to, words } => {
                    let to = member_at(&root, to)
                        .ok_or("a message is addressed to an index outside the committee")?;
                    self.send(epoch, who, to, words);
                }
                NodeEffect::Committed(committed) => {
                    let state =
                        node.application_digest().ok_or("a replica applied a block while it was down")?;
                    self.record_applied(who, &committed.block, state)?;
                }
                NodeEffect::Installed(begun) => {
                    self.stats.transfers += 1;
                    let height = begun.checkpoint.height().number();
                    if !self.matches_state_digest(height, begun.application.digest()) {
                        return Err(format!("member {who} installed the wrong state at height {height}"));
                    }
                }
                NodeEffect::Crashed(_) => {
                    self.stats.crashes += 1;
                    member.is_up = false;
                    let is_asleep = who == OFFLINE_MEMBER && epoch == self.offline_epoch();
                    let wakes_ms = EPOCH_DURATION_MS * (COMMITTEES.len() as u64 + 1);
                    let away_ms = if is_asleep { wakes_ms.saturating_sub(now_ms) } else { 0 };
                    self.schedule_event(away_ms.max(400), EpochEvent::Restart(who));
                    return Ok(());
                }
                NodeEffect::Stable(checkpoint) => {
                    let state = node.checkpoint_state();
                    if let Some((traitor, state)) = self.traitor.as_mut().zip(state) {
                        traitor.record_checkpoint(epoch, checkpoint, state);
                    }
                }
                NodeEffect::Witnessed(evidence) => {
                    let offender = member_at(&root, evidence.offender());
                    if offender.is_none_or(|offender| !self.is_byzantine(offender)) {
                        return Err(format!("member {who} accused honest member {offender:?}"));
                    }
                }
                NodeEffect::Diverged(_) | NodeEffect::Alarm(_) => {
                    return Err(format!("member {who} raised an alarm: {effect:?}"));
                }
                NodeEffect::Inside
                | NodeEffect::Folded(_)
                | NodeEffect::Submitted(_)
                | NodeEffect::Decided(_)
                | NodeEffect::Certified(..) => {}
            }
        }
        self.advance_epoch_or_sleep(who)
    }

    /// Records that a member applied a block, and checks that the block and the resulting state are the same
    /// as on every other member.
    fn record_applied(&mut self, who: u8, block: &Block, state: Digest) -> Result<(), String> {
        let (height, applied) = (block.height().number(), (block.id(), state));
        if *self.applied.entry(height).or_insert(applied) != applied {
            return Err(format!("member {who} applied a conflicting block at height {height}"));
        }
        for command in block.payload().commands() {
            if let Ok(number) = <[u8; 8]>::try_from(command.body()) {
                self.waiting.remove(&u64::from_le_bytes(number));
            }
        }
        Ok(())
    }

    fn drain_byzantine_outputs(&mut self) {
        let Some(traitor) = &mut self.traitor else { return };
        let (who, letters) = (traitor.who, traitor.take_messages());
        let wake_ms = traitor.next_wake_ms();
        for (epoch, letter) in letters {
            let root = self.actual_roots.root_for_epoch(Epoch::new(epoch)).cloned();
            if let Some(to) = root.and_then(|root| member_at(&root, letter.to)) {
                self.send(epoch, who, to, letter.words);
            }
        }
        if let Some(wake_ms) = wake_ms {
            self.schedule_event(wake_ms.saturating_sub(self.now_ms).max(1), EpochEvent::Wake(who));
        }
    }

    fn send(&mut self, epoch: u64, from: u8, to: u8, words: WirePayload) {
        let is_slow = self.slow.is_some_and(|slow| slow == from || slow == to);
        let delay_ms = self.rng.between(1, if is_slow { 400 } else { 40 });
        if self.rng.chance(20) {
            // A link loses messages only when it breaks, so schedule a reconnection.
            self.schedule_event(delay_ms + 20, EpochEvent::Connect { epoch, at: from, peer: to });
        } else if from != to {
            self.schedule_event(delay_ms, EpochEvent::Arrive { epoch, from, to, words: Box::new(words) });
        }
    }

    /// Moves the member to the next epoch if this one has ended. Otherwise schedules its next wake-up.
    fn advance_epoch_or_sleep(&mut self, who: u8) -> Result<(), String> {
        let Some(member) = self.members.get(&who) else { return Ok(()) };
        let Some(node) = &member.node else { return Ok(()) };
        if let (Some(closed), Some(core)) = (member.closed, node.core())
            && core.signed_view() > closed
        {
            return Err(format!(
                "member {who} signed in view {} of an epoch that it had closed",
                core.signed_view()
            ));
        }
        let wake_ms = node.next_wake_ms();
        if let Some(base) = node.final_checkpoint() {
            let ending = EpochEndProof::from_checkpoint_record(&base)
                .ok_or("an epoch ended, but its final state does not record the ending")?;
            self.deliver_end_proof(who, &ending, false)?;
            return self.enter_epoch(who, Some(base.snapshot));
        }
        if let Some(wake_ms) = wake_ms {
            self.schedule_event(wake_ms.saturating_sub(self.now_ms), EpochEvent::Wake(who));
        }
        Ok(())
    }
}
