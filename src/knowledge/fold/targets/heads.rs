//! Numbers and builds the heads, which publish each shard's newest plans to agents (rules FOLD-H1, FOLD-H2 and
//! FOLD-H4). `state::heads` decides when a head is derived.

use std::{ops::Range, sync::OnceLock};

use super::TargetTable;
use crate::fold::{operations::OperatorState, roster::build_roster, target_controls::TargetControls};
use quorate_documents::{
    genesis::Genesis,
    head::{Head, HeadEntry, Mode, SHARD_TARGETS},
    policy::TargetKind,
};
use quorate_types::{Committee, HeadNumber, Millis, Shard, UnixMillis};

impl TargetTable {
    /// Updates the current time slot (a fixed-length period) after agreed time has advanced, and returns the
    /// shards that need a new head. Every shard needs one when a new slot starts (FOLD-H2).
    pub(in crate::fold) fn advance_time_slot(&mut self, genesis: &Genesis, now: UnixMillis) -> Range<usize> {
        let slot = time_slot_number(now, genesis.parameters.head_slot);
        if self.slot.replace(slot) == Some(slot) { 0..0 } else { 0..self.numbers.len() }
    }

    /// Increments the shard's head number and returns the shard with its new number (FOLD-H2).
    pub(in crate::fold) fn increment_head_number(&mut self, shard: usize) -> Option<(Shard, HeadNumber)> {
        let number = self.numbers.get_mut(shard)?;
        *number = number.next();
        Some((Shard::new(u16::try_from(shard).ok()?), *number))
    }

    /// Builds the newest head of a shard (FOLD-H1).
    pub(in crate::fold) fn build_head(
        &self,
        shard: usize,
        genesis: &Genesis,
        committee: &Committee,
        operations: &OperatorState,
        now: UnixMillis,
    ) -> Option<Head> {
        let number = self.numbers.get(shard)?;
        let first = shard * SHARD_TARGETS;
        let rows = genesis.targets.iter().zip(&self.records).enumerate().skip(first).take(SHARD_TARGETS);
        let present = rows.filter(|(_, (target, _))| target.kind != TargetKind::Removed);
        let targets = present.map(|(index, (target, record))| HeadEntry {
            target: target.id.clone(),
            seq: record.state.newest_seq,
            plan: record.state.newest_plan,
            // Fail safe: a target without controls is on hold.
            mode: operations.target(index).map_or(Mode::Hold, TargetControls::mode),
        });
        let compute_roster_digest = || build_roster(shard, genesis, operations).digest();
        let roster_digest = || {
            self.rosters
                .get(shard)
                .map_or_else(compute_roster_digest, |cached| *cached.get_or_init(compute_roster_digest))
        };

        // FOLD-H4: since rules 3, a head also covers its shard's roster: the targets' owners, agent keys and
        // labels.
        let has_roster = genesis.rules.heads_carry_rosters();
        Some(Head {
            v: 1,
            cluster: committee.cluster(),
            epoch: committee.epoch(),
            shard: Shard::new(u16::try_from(shard).ok()?),
            number: *number,
            time: now,
            targets: targets.collect(),
            log_size: self.log.size(),
            log_root: self.log.root(),
            roster: has_roster.then(roster_digest),
            stale_after: has_roster.then_some(genesis.parameters.stale_after),
        })
    }

    /// Clears the cached digests of the shards' rosters (their targets' owners, agent keys and labels),
    /// because these may have changed (FOLD-H4). Returns the indexes of all shards.
    pub(in crate::fold) fn invalidate_metadata_digests(&mut self) -> Range<usize> {
        self.rosters = vec![OnceLock::new(); self.numbers.len()];
        0..self.numbers.len()
    }
}

/// Returns the number of the time slot that contains `now`. Slots have the length `slot` and are counted from
/// the Unix epoch, so that all replicas enter them together.
const fn time_slot_number(now: UnixMillis, slot: Millis) -> u64 {
    match now.as_millis().checked_div(slot.as_millis()) {
        Some(number) => number,
        None => 0,
    }
}
