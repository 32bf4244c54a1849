//! Detects a primary that keeps committing blocks but holds back one submitter's commands (rule PBFT-V6).
//!
//! It signs and sends nothing. Invariant: the primary is not blamed while a submitter's backlog gets a fair
//! share of each block, however long the backlog waits.

use std::collections::BTreeMap;

use crate::mempool::{pending::Mempool, recent_commands::ArrivalNumber};
use quorate_types::{Height, Millis, ReplicaIndex};

#[derive(Clone, Debug, Default)]
pub(super) struct FairnessMonitor {
    watches: BTreeMap<ReplicaIndex, BacklogWatch>,
    /// When each submitter's commands were last forwarded to the primary. An entry is kept after the
    /// submitter's backlog clears, so that no submitter can always be forwarded first.
    turns: BTreeMap<ReplicaIndex, Millis>,
}

/// One submitter's backlog, which a replica monitors to detect a primary that censors commands. It consists
/// of the commands that were pending at an earlier fairness check. Newer commands do not count, or the
/// primary could appear fair by ordering only those.
#[derive(Clone, Copy, Debug)]
struct BacklogWatch {
    /// The arrival sequence number of the newest command in the monitored backlog.
    through: ArrivalNumber,
    /// The committed height at which the primary last ordered a fair share of this submitter's pending
    /// commands. `start_bytes` is the size in bytes of the monitored commands that were still pending then,
    /// with each counted as at least `MIN_CHARGED_BYTES`.
    start_height: Height,
    start_bytes: u64,
    is_underserved: bool,
    forwarded: Option<ForwardedCommands>,
}

/// Commands from a submitter's backlog that this replica has forwarded to the primary, in case the submitter
/// never sent them there.
#[derive(Clone, Copy, Debug)]
struct ForwardedCommands {
    /// When the commands were last forwarded.
    at: Millis,
    /// The arrival sequence number of the newest command in the first message that was forwarded to the
    /// primary.
    through: ArrivalNumber,
    /// The arrival sequence number of this replica's own newest command when it first forwarded the
    /// submitter's commands. The primary queues the forwarded commands behind that command.
    behind: Option<ArrivalNumber>,
    /// When this replica first saw that its own commands, which the primary had queued ahead of the forwarded
    /// ones, were committed. From then on, the primary has no reason to delay the forwarded commands.
    due_since: Option<Millis>,
}

impl BacklogWatch {
    /// Stops tracking the commands that were forwarded for `submitter` once they are committed. Until then,
    /// they become due when the earlier commands of `me`, which the primary orders first, are committed.
    fn update_forwarded(
        &mut self,
        submitter: ReplicaIndex,
        me: ReplicaIndex,
        pending: &Mempool,
        now: Millis,
    ) {
        let is_committed = |whose, through| pending.charged_bytes_through(whose, through) == 0;
        let Some(forwarded) = &mut self.forwarded else { return };
        // `through` is the newest forwarded command, and `behind` the newest command of `me` ahead of it.
        if is_committed(submitter, forwarded.through) {
            self.forwarded = None;
        } else if forwarded.behind.is_none_or(|own_newest| is_committed(me, own_newest)) {
            forwarded.due_since.get_or_insert(now);
        }
    }
}

impl FairnessMonitor {
    /// Checks whether each submitter's backlog shrank by at least `fair_share` bytes per committed block, and
    /// marks the submitter as underserved if not. A backlog consists of the commands that were pending when
    /// its watch started, up to the arrival number `through`.
    ///
    /// This replica forwards an underserved submitter's commands to the primary. If any of those are still
    /// pending, returns the earliest time at which the primary could have ordered them.
    pub(super) fn check_backlogs(
        &mut self,
        me: ReplicaIndex,
        pending: &Mempool,
        height: Height,
        fair_share: u64,
        now: Millis,
    ) -> Option<Millis> {
        let previous_watches = std::mem::take(&mut self.watches);
        for (submitter, newest) in pending.newest_arrival_per_submitter() {
            let pending_bytes = |through| pending.charged_bytes_through(submitter, through);
            let start_watch = |through| BacklogWatch {
                through,
                start_height: height,
                start_bytes: pending_bytes(through),
                is_underserved: false,
                forwarded: None,
            };
            let Some(mut watch) = previous_watches.get(&submitter).copied() else {
                self.watches.insert(submitter, start_watch(newest));
                continue;
            };
            let remaining_bytes = pending_bytes(watch.through);
            if remaining_bytes == 0 {
                // The monitored backlog has cleared, so monitor the commands that are pending now.
                self.watches.insert(submitter, start_watch(newest));
                continue;
            }
            watch.update_forwarded(submitter, me, pending, now);
            let BacklogWatch { start_height, start_bytes, .. } = watch;
            // At least one block, or a primary that has ordered nothing would count as fair.
            let blocks = height.number().saturating_sub(start_height.number()).max(1);
            let ordered_bytes = start_bytes - remaining_bytes;
            let watch = if ordered_bytes >= blocks.saturating_mul(fair_share) {
                // The primary was fair so far, so measure the rest of the same backlog from this height.
                start_watch(watch.through)
            } else {
                BacklogWatch { is_underserved: true, ..watch }
            };
            self.watches.insert(submitter, watch);
        }
        self.watches.values().filter_map(|watch| watch.forwarded?.due_since).min()
    }

    /// Excludes the blocks up to `height` from the check that the primary serves all submitters fairly. The
    /// record of each submitter's waiting commands is kept, so that a primary cannot erase it by making this
    /// replica lag.
    pub(super) fn skip_to(&mut self, height: Height) {
        self.watches.values_mut().for_each(|watch| watch.start_height = height);
    }

    /// Returns the submitter whose pending commands this replica should forward to the primary next. Among
    /// the submitters that get less than a fair share of each block, it picks the one whose commands were
    /// forwarded least recently. A submitter is skipped if its commands were forwarded after the time
    /// `before`.
    pub(super) fn next_to_forward(&self, before: Option<Millis>) -> Option<ReplicaIndex> {
        // `None` sorts first, so a submitter that was never forwarded is always due, and is picked first.
        let is_due = |watch: &BacklogWatch| {
            watch.is_underserved && watch.forwarded.map(|forwarded| forwarded.at) <= before
        };
        let due = self.watches.iter().filter(|(_, watch)| is_due(watch));
        due.map(|(submitter, _)| *submitter).min_by_key(|submitter| self.turns.get(submitter))
    }

    /// Returns whether the commands that this replica forwarded for `submitter` are still queued behind this
    /// replica's own commands. An honest primary orders those own commands first.
    pub(super) fn is_queued_behind_own_commands(&self, submitter: ReplicaIndex) -> bool {
        let forwarded = self.watches.get(&submitter).and_then(|watch| watch.forwarded);
        forwarded.is_some_and(|forwarded| forwarded.behind.is_some() && forwarded.due_since.is_none())
    }

    /// Records that a submitter's commands up to the arrival number `through` were forwarded to the primary.
    /// `behind` is this replica's own newest command, which the primary will order first.
    pub(super) fn record_forwarded(
        &mut self,
        submitter: ReplicaIndex,
        through: ArrivalNumber,
        behind: Option<ArrivalNumber>,
        at: Millis,
    ) {
        if let Some(watch) = self.watches.get_mut(&submitter) {
            // Submitters take turns at being forwarded, so remember when this one last had its turn.
            self.turns.insert(submitter, at);
            // A repeat updates only the time.
            let forwarded =
                watch.forwarded.get_or_insert(ForwardedCommands { at, through, behind, due_since: None });
            forwarded.at = at;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{FairnessMonitor, Height, Mempool, Millis, ReplicaIndex};
    use crate::{Command, Payload, mempool::digest_map::HashKey};

    const LOCAL_REPLICA: ReplicaIndex = ReplicaIndex::new(0);
    const OTHER_REPLICA: ReplicaIndex = ReplicaIndex::new(2);
    const FAIR_SHARE_BYTES: u64 = 20_000;

    fn submit(pending: &mut Mempool, submitter: ReplicaIndex, numbers: std::ops::Range<u8>) -> Vec<Command> {
        let command = |number| Command::new([number], vec![0; 9_999]).expect("the size is within the limit");
        let commands: Vec<_> = numbers.map(command).collect();
        pending.insert_batch(submitter, commands.clone());
        commands
    }

    /// Commits a block at `height` and runs the fairness check. The test clock advances by one second per
    /// height.
    fn commit(
        fairness: &mut FairnessMonitor,
        pending: &mut Mempool,
        commands: &[Command],
        height: u64,
    ) -> Option<Millis> {
        pending.commit_block(&Payload::new(commands.to_vec()));
        fairness.check_backlogs(
            LOCAL_REPLICA,
            pending,
            Height::new(height),
            FAIR_SHARE_BYTES,
            Millis::from_secs(height),
        )
    }

    #[test]
    fn the_primary_is_blamed_for_a_backlog_only_if_the_backlog_gets_less_than_a_fair_share() {
        let (mut fairness, mut pending) = (FairnessMonitor::default(), Mempool::new(HashKey::default()));
        let backlog = submit(&mut pending, OTHER_REPLICA, 0..50);
        for (height, block) in (0..).zip(backlog.chunks(2).take(10)) {
            commit(&mut fairness, &mut pending, block, height);
            assert_eq!(
                fairness.next_to_forward(None),
                None,
                "an overloaded but honest primary is not blamed, at height {height}"
            );
        }
        let junk = submit(&mut pending, OTHER_REPLICA, 100..110);
        commit(&mut fairness, &mut pending, &[&backlog[20..21], &junk].concat(), 10);
        assert_eq!(fairness.next_to_forward(None), Some(OTHER_REPLICA));
    }

    #[test]
    fn the_timer_for_forwarded_commands_starts_when_the_forwarders_own_commands_commit() {
        let (mut fairness, mut pending) = (FairnessMonitor::default(), Mempool::new(HashKey::default()));
        let (held, own) =
            (submit(&mut pending, OTHER_REPLICA, 0..1), submit(&mut pending, LOCAL_REPLICA, 1..9));
        commit(&mut fairness, &mut pending, &own[..2], 0);
        commit(&mut fairness, &mut pending, &own[2..4], 1);
        let through = pending.arrival_number(&held[0]).expect("the command is pending");
        fairness.record_forwarded(
            OTHER_REPLICA,
            through,
            pending.arrival_number(&own[7]),
            Millis::from_secs(1),
        );
        assert_eq!(fairness.next_to_forward(Some(Millis::ZERO)), None);
        assert_eq!(commit(&mut fairness, &mut pending, &own[4..6], 2), None);
        assert!(fairness.is_queued_behind_own_commands(OTHER_REPLICA));
        assert_eq!(commit(&mut fairness, &mut pending, &own[6..], 3), Some(Millis::from_secs(3)));
        assert!(!fairness.is_queued_behind_own_commands(OTHER_REPLICA));
        assert_eq!(commit(&mut fairness, &mut pending, &held, 4), None);
    }

    #[test]
    fn a_submitter_whose_forwarded_commands_commit_immediately_does_not_starve_the_others() {
        let (mut fairness, mut pending) = (FairnessMonitor::default(), Mempool::new(HashKey::default()));
        let primary = ReplicaIndex::new(1);
        let junk = submit(&mut pending, primary, 0..9);
        submit(&mut pending, OTHER_REPLICA, 10..20);
        commit(&mut fairness, &mut pending, &junk[..1], 0);
        commit(&mut fairness, &mut pending, &junk[1..2], 1);
        assert_eq!(fairness.next_to_forward(None), Some(primary));
        let through = pending.arrival_number(&junk[2]).expect("the command is pending");
        fairness.record_forwarded(primary, through, None, Millis::from_secs(1));
        commit(&mut fairness, &mut pending, &junk[2..3], 2);
        assert_eq!(fairness.next_to_forward(None), Some(OTHER_REPLICA));
    }
}
