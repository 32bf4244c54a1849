//! The commands that are waiting to be ordered, queued by submitter. A command stays queued until it is
//! committed, so the commands of an abandoned block are proposed again automatically (rule CONS-D2).
//!
//! Invariant: each submitter has a separate quota for each command class, so filling one quota never blocks
//! another.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque, vec_deque},
};

use super::{
    digest_map::{DigestMap, HashKey},
    recent_commands::{ArrivalNumber, RecentCommands},
};
use crate::{
    chain::{
        block::Payload,
        command::{Command, compact, page_memory_bytes, retained_memory_bytes},
    },
    limits::{
        MAX_BLOCK_BYTES, MAX_BLOCK_COMMANDS, MAX_GOSSIP_BYTES, MAX_GOSSIP_COMMANDS, MAX_ORDINARY_BYTES,
        MAX_ORDINARY_COMMANDS, MAX_PENDING_BYTES, MAX_PENDING_COMMANDS, MAX_URGENT_BYTES,
        MAX_URGENT_COMMANDS,
    },
};
use quorate_types::{Digest, ReplicaIndex};

/// The minimum size that a command counts as when a block's capacity is divided fairly among submitters. A
/// block holds a limited number of commands, so even a tiny command uses up part of that capacity.
const MIN_CHARGED_BYTES: usize = MAX_BLOCK_BYTES / MAX_BLOCK_COMMANDS;

/// The number of bytes of committed commands that triggers a compaction. Compaction copies pending commands
/// out of mostly committed batches, so that those batches can be freed.
const COMPACTION_THRESHOLD_BYTES: usize = MAX_PENDING_BYTES / 4;

/// The class of a command, which decides the mempool quota that it counts against. The application chooses
/// the class at the submitting replica. Peers count every command that they receive from that replica as
/// [`Self::Own`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CommandClass {
    /// A command created by the replica itself.
    Own,
    /// A client's command that must not queue behind a flood of ordinary commands.
    Urgent,
    /// Any other client command.
    Ordinary,
}

impl CommandClass {
    /// Returns the per-submitter limit on pending commands and bytes for this class.
    const fn quota(self) -> QuotaUsage {
        match self {
            Self::Own => QuotaUsage { commands: MAX_PENDING_COMMANDS, bytes: MAX_PENDING_BYTES },
            Self::Urgent => QuotaUsage { commands: MAX_URGENT_COMMANDS, bytes: MAX_URGENT_BYTES },
            Self::Ordinary => QuotaUsage { commands: MAX_ORDINARY_COMMANDS, bytes: MAX_ORDINARY_BYTES },
        }
    }
}

/// The result of adding a command to the mempool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MempoolAdmission {
    /// The command was queued.
    Waits,
    /// The command is already queued or committed.
    Known,
    /// The quota for the command's class is full.
    Full,
}

/// The result of adding a batch of commands to the mempool.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct BatchAdmission {
    /// The number of newly queued commands.
    pub(crate) new: usize,
    /// The digests of the commands that are already committed.
    pub(crate) committed: Vec<Digest>,
    /// Whether any command was rejected because the quota is full.
    pub(crate) is_full: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct QuotaUsage {
    commands: usize,
    bytes: usize,
}

#[derive(Clone, Debug, Default)]
struct SubmitterQueue {
    /// The pending commands, in order of arrival.
    entries: VecDeque<PendingCommand>,
    /// The quota usage of each [`CommandClass`].
    usage: [QuotaUsage; 3],
}

#[derive(Clone, Debug)]
struct PendingCommand {
    arrival_number: ArrivalNumber,
    class: CommandClass,
    bytes: usize,
    command: Command,
}

/// The position of a pending command in the submitters' queues.
#[derive(Clone, Copy, Debug)]
struct QueuePosition {
    submitter: ReplicaIndex,
    index: usize,
}

#[derive(Clone, Debug)]
pub(crate) struct Mempool {
    queues: BTreeMap<ReplicaIndex, SubmitterQueue>,
    /// The submitter whose commands are selected first for the next block. It rotates, so that no submitter
    /// is always last.
    turn: usize,
    /// The submitter whose commands are selected first for the next gossip message.
    gossip_turn: usize,
    /// The arrival numbers of recently seen commands. A command that has one but is
    /// in no queue is committed.
    recent: RecentCommands,
    /// For each pending command, the peers that have reported it as committed.
    commit_reports: BTreeMap<ArrivalNumber, BTreeSet<ReplicaIndex>>,
    /// The size in bytes of the commands removed since the mempool was last compacted. Their memory may still
    /// be allocated, because they share buffers with pending commands.
    released_bytes: usize,
}

impl Mempool {
    pub(crate) fn new(key: HashKey) -> Self {
        Self {
            queues: BTreeMap::new(),
            turn: 0,
            gossip_turn: 0,
            recent: RecentCommands::new(key),
            commit_reports: BTreeMap::new(),
            released_bytes: 0,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn len(&self) -> usize {
        self.queues.values().map(|queue| queue.entries.len()).sum()
    }

    /// Returns two sizes in bytes: the size of the pending commands including their overhead, and the size of
    /// the shared buffers that hold those commands.
    pub(crate) fn memory_usage(&self) -> (usize, usize) {
        let entries = || self.queues.values().flat_map(|queue| &queue.entries);
        (
            page_memory_bytes(entries().map(|entry| entry.bytes).sum(), self.len()),
            retained_memory_bytes(entries().map(|entry| &entry.command)),
        )
    }

    pub(crate) fn longest_queue_len(&self) -> usize {
        self.queues.values().map(|queue| queue.entries.len()).max().unwrap_or(0)
    }

    pub(crate) fn has_pending_from(&self, submitter: ReplicaIndex) -> bool {
        self.queues.get(&submitter).is_some_and(|queue| !queue.entries.is_empty())
    }

    pub(crate) fn oldest_command_per_submitter(&self) -> impl Iterator<Item = (ReplicaIndex, Digest)> {
        self.queues
            .iter()
            .filter_map(|(submitter, queue)| Some((*submitter, queue.entries.front()?.command.digest())))
    }

    /// Returns the arrival sequence number of each submitter's newest pending command.
    pub(crate) fn newest_arrival_per_submitter(&self) -> impl Iterator<Item = (ReplicaIndex, ArrivalNumber)> {
        self.queues
            .iter()
            .filter_map(|(submitter, queue)| Some((*submitter, queue.entries.back()?.arrival_number)))
    }

    /// Returns the total size of a submitter's pending commands up to arrival sequence number `through`. Each
    /// command counts as at least [`MIN_CHARGED_BYTES`].
    pub(crate) fn charged_bytes_through(&self, submitter: ReplicaIndex, through: ArrivalNumber) -> u64 {
        let entries = self.queues.get(&submitter).into_iter().flat_map(|queue| &queue.entries);
        entries
            .take_while(|entry| entry.arrival_number <= through)
            .map(|entry| entry.bytes.max(MIN_CHARGED_BYTES) as u64)
            .sum()
    }

    pub(crate) fn arrival_number(&self, command: &Command) -> Option<ArrivalNumber> {
        self.recent.arrival_number(&command.digest())
    }

    /// Queues a command against the submitter's quota for `class`, unless it is pending or recently
    /// committed.
    pub(crate) fn insert(
        &mut self,
        submitter: ReplicaIndex,
        class: CommandClass,
        command: Command,
    ) -> MempoolAdmission {
        match self.recent.arrival_number(&command.digest()) {
            Some(_) => MempoolAdmission::Known,
            None => self.push(submitter, class, command),
        }
    }

    /// Appends a new command to the submitter's queue, if the quota for its class allows.
    fn push(&mut self, submitter: ReplicaIndex, class: CommandClass, command: Command) -> MempoolAdmission {
        let digest = command.digest();
        let bytes = command.size_bytes();
        let queue = self.queues.entry(submitter).or_default();
        let usage = &mut queue.usage[class as usize];
        let quota = class.quota();
        if usage.commands >= quota.commands || usage.bytes + bytes > quota.bytes {
            return MempoolAdmission::Full;
        }
        *usage = QuotaUsage { commands: usage.commands + 1, bytes: usage.bytes + bytes };
        queue.entries.push_back(PendingCommand {
            arrival_number: self.recent.insert(digest),
            class,
            bytes,
            command,
        });
        MempoolAdmission::Waits
    }

    /// Queues commands until the submitter's quota for [`CommandClass::Own`] is full, and skips known ones.
    /// Returns how many were queued, whether the quota ran out, and the digests of those that are already
    /// committed.
    pub(crate) fn insert_batch(&mut self, submitter: ReplicaIndex, commands: Vec<Command>) -> BatchAdmission {
        let count = commands.len();
        let mut admissions = BatchAdmission::default();
        // Avoid cloning here. The atomic reference count would stall each command until the previous
        // command's table writes complete.
        for command in commands {
            if let Some(arrival_number) = self.recent.arrival_number(&command.digest()) {
                // The command is known. If it is in no queue any more, it is committed.
                if self.position_of(arrival_number).is_none() {
                    admissions.committed.push(command.digest());
                }
                continue;
            }
            if admissions.is_full {
                continue; // The rest of the batch is only searched for committed commands.
            }
            let admission = self.push(submitter, CommandClass::Own, command);
            if admission == MempoolAdmission::Full {
                admissions.is_full = true;
            } else {
                admissions.new += 1;
            }
        }
        // If only a part of the batch was queued, it must not keep the whole batch's buffer allocated.
        let is_partly_queued = admissions.new > 0 && admissions.new < count;
        if is_partly_queued {
            self.compact_newest_commands(submitter, admissions.new);
        }
        admissions
    }

    /// Returns a submitter's newest `count` pending commands, oldest first.
    pub(crate) fn newest_commands(&self, submitter: ReplicaIndex, count: usize) -> Vec<Command> {
        let Some(SubmitterQueue { entries, .. }) = self.queues.get(&submitter) else { return Vec::new() };
        entries.range(entries.len().saturating_sub(count)..).map(|entry| entry.command.clone()).collect()
    }

    /// Queues the block's commands that are not yet pending, with the proposer as their submitter.
    pub(crate) fn insert_block(&mut self, proposer: ReplicaIndex, payload: &Payload) {
        let absent = self.find_queue_positions(payload).filter(|(_, index)| index.is_none());
        let mut absent = Vec::from_iter(absent.map(|(command, _)| command.clone()));
        compact(&mut absent);
        for command in absent {
            self.insert(proposer, CommandClass::Own, command);
        }
    }

    fn position_of(&self, arrival_number: ArrivalNumber) -> Option<QueuePosition> {
        self.queues.iter().find_map(|(submitter, queue)| {
            let index =
                queue.entries.binary_search_by_key(&arrival_number, |entry| entry.arrival_number).ok()?;
            Some(QueuePosition { submitter: *submitter, index })
        })
    }

    /// Finds a pending command. Blocks usually list commands in queue order, so checking the `likely`
    /// position first avoids a table lookup.
    fn find(&self, command: &Command, likely: Option<QueuePosition>) -> Option<QueuePosition> {
        let is_there = |position: &QueuePosition| {
            self.queues[&position.submitter]
                .entries
                .get(position.index)
                .is_some_and(|entry| entry.command == *command)
        };
        likely.filter(is_there).or_else(|| self.position_of(self.recent.arrival_number(&command.digest())?))
    }

    /// Copies a submitter's newest `count` commands out of their batch's buffer, if they use little of it.
    fn compact_newest_commands(&mut self, submitter: ReplicaIndex, count: usize) {
        let mut newest = self.newest_commands(submitter, count);
        compact(&mut newest);
        let entries = self.queues.entry(submitter).or_default().entries.iter_mut();
        entries.rev().zip(newest.into_iter().rev()).for_each(|(entry, command)| entry.command = command);
    }

    /// Pairs each command of a block with its position in the queues, or with `None` if it is not pending.
    fn find_queue_positions<'a>(
        &'a self,
        payload: &'a Payload,
    ) -> impl Iterator<Item = (&'a Command, Option<QueuePosition>)> {
        let mut position: Option<QueuePosition> = None;
        payload.commands().iter().map(move |command| {
            // Blocks usually list commands in queue order, so try the position after the previous one first.
            let likely = position.map(|previous| QueuePosition { index: previous.index + 1, ..previous });
            position = self.find(command, likely);
            (command, position)
        })
    }

    /// Records a peer's report that a command is committed. A pending command is removed once
    /// `required_reporters` distinct peers have reported it.
    pub(crate) fn record_commit_report(
        &mut self,
        digest: Digest,
        reporter: ReplicaIndex,
        required_reporters: usize,
    ) {
        let Some(arrival_number) = self.recent.arrival_number(&digest) else { return };
        let Some(position) = self.position_of(arrival_number) else { return };
        let reporters = self.commit_reports.entry(arrival_number).or_default();
        reporters.insert(reporter);
        if reporters.len() >= required_reporters {
            self.remove(position);
            let committed_blocks = 0;
            let committed_commands = 1;
            self.record_commits_and_compact(committed_blocks, committed_commands);
        }
    }

    /// Removes a committed block's commands from the queues, and remembers them to detect duplicates.
    pub(crate) fn commit_block(&mut self, payload: &Payload) {
        let mut likely_position = None;
        for command in payload.commands() {
            let position = self.find(command, likely_position);
            match position {
                Some(position) => self.remove(position),
                // The command is not pending here, but a late copy of it must still be recognized.
                None => drop(self.recent.insert(command.digest())),
            }
            // Blocks usually follow queue order, and the removal moved the next command to this position.
            likely_position = position;
        }
        let committed_blocks = 1;
        self.record_commits_and_compact(committed_blocks, payload.commands().len());
    }

    /// Removes a pending command and releases its quota.
    fn remove(&mut self, QueuePosition { submitter, index }: QueuePosition) {
        let Some(SubmitterQueue { entries, usage }) = self.queues.get_mut(&submitter) else { return };
        let Some(entry) = (if index == 0 { entries.pop_front() } else { entries.remove(index) }) else {
            return;
        };
        let class_usage = &mut usage[entry.class as usize];
        *class_usage =
            QuotaUsage { commands: class_usage.commands - 1, bytes: class_usage.bytes - entry.bytes };
        self.commit_reports.remove(&entry.arrival_number);
        // The command may share a buffer with others, so its memory is freed only by a later compaction.
        self.released_bytes += page_memory_bytes(entry.bytes, 1);
    }

    /// Counts committed blocks and commands towards the deduplication window. Once enough bytes have been
    /// removed, also copies pending commands out of mostly committed batches, so that those can be freed.
    fn record_commits_and_compact(&mut self, blocks: u64, commands: usize) {
        if self.released_bytes > COMPACTION_THRESHOLD_BYTES {
            self.released_bytes = 0;
            for SubmitterQueue { entries, .. } in self.queues.values_mut() {
                let mut commands: Vec<_> = entries.iter().map(|entry| entry.command.clone()).collect();
                compact(&mut commands);
                entries.iter_mut().zip(commands).for_each(|(entry, command)| entry.command = command);
            }
        }
        let waiting = self.queues.values().flat_map(|queue| &queue.entries);
        self.recent.record_commits(
            blocks,
            commands,
            waiting.map(|entry| (entry.command.digest(), entry.arrival_number)),
        );
    }

    /// Returns the arrival numbers of the pending commands that are in `payloads`, in ascending order.
    fn sorted_arrival_numbers_in(&self, payloads: &[&Payload]) -> Vec<ArrivalNumber> {
        let mut arrival_numbers = Vec::new();
        for payload in payloads {
            for position in self.find_queue_positions(payload).filter_map(|(_, position)| position) {
                arrival_numbers.push(self.queues[&position.submitter].entries[position.index].arrival_number);
            }
        }
        arrival_numbers.sort();
        arrival_numbers
    }

    /// Selects up to `capacity` bytes of commands for the next block. Submitters take turns, oldest command
    /// first. Skips commands that are in `earlier`, the payloads of the uncommitted ancestors, and those that
    /// are larger than `capacity`.
    pub(crate) fn next_payload(&mut self, earlier: &[&Payload], capacity: usize) -> Payload {
        let first_submitter = advance_round_robin(&mut self.turn);
        let already_proposed = self.sorted_arrival_numbers_in(earlier);
        let mut bodies = DigestMap::new(self.recent.key(), self.len().min(MAX_BLOCK_COMMANDS));
        let mut bytes = 0;
        let only_submitter = None;
        let chosen = self.select_fairly(
            only_submitter,
            first_submitter,
            MAX_BLOCK_COMMANDS,
            |PendingCommand { arrival_number, command, .. }| {
                if already_proposed.binary_search(arrival_number).is_ok() {
                    return SelectionDecision::Skip;
                }
                // Identical bodies are sent once per block, so they count once.
                let body_bytes =
                    if bodies.get(&command.body_digest()).is_some() { 0 } else { command.body().len() };
                let bytes_if_taken = bytes + command.head().len() + body_bytes;
                if bytes_if_taken > capacity {
                    // A command larger than the whole block waits for a larger block, without blocking its
                    // submitter's later commands.
                    return if command.size_bytes() > capacity {
                        SelectionDecision::Skip
                    } else {
                        SelectionDecision::DoesNotFit
                    };
                }
                bodies.insert(command.body_digest(), ());
                bytes = bytes_if_taken;
                SelectionDecision::Take
            },
        );
        Payload::new(chosen)
    }

    /// Returns the oldest pending commands of one submitter, or of all submitters in turn, to gossip to a
    /// peer that may lack them. It returns only as many as fit into one message.
    pub(crate) fn oldest_commands_to_gossip(&mut self, submitter: Option<ReplicaIndex>) -> Vec<Command> {
        let first_submitter = advance_round_robin(&mut self.gossip_turn);
        let mut bytes = 0;
        self.select_fairly(submitter, first_submitter, MAX_GOSSIP_COMMANDS, |entry| {
            let bytes_if_taken = bytes + entry.bytes;
            // The first command is always included, whatever its size.
            if bytes > 0 && bytes_if_taken > MAX_GOSSIP_BYTES {
                return SelectionDecision::DoesNotFit;
            }
            bytes = bytes_if_taken;
            SelectionDecision::Take
        })
    }

    /// Selects up to `max_commands` pending commands, oldest first, and returns them grouped by submitter.
    /// With `only_submitter`, the other queues are ignored. The submitter with the fewest selected bytes goes
    /// next, so none can starve the others. `rotation` determines who goes first.
    ///
    /// `choose` decides about each command. After one that does not fit, the rest of its queue is left out.
    fn select_fairly(
        &self,
        only_submitter: Option<ReplicaIndex>,
        rotation: usize,
        max_commands: usize,
        mut choose: impl FnMut(&PendingCommand) -> SelectionDecision,
    ) -> Vec<Command> {
        struct Selection<'a> {
            remaining: vec_deque::Iter<'a, PendingCommand>,
            chosen: Vec<Command>,
        }
        let mut selections = Vec::new();
        for (submitter, queue) in &self.queues {
            if only_submitter.is_none_or(|only| only == *submitter) {
                selections.push(Selection { remaining: queue.entries.iter(), chosen: Vec::new() });
            }
        }
        let first = rotation % selections.len().max(1);
        selections.rotate_left(first);

        // A min-heap of the bytes that each submitter has been given, with its index in `selections`.
        let mut turns: BinaryHeap<_> = (0..selections.len()).map(|index| Reverse((0, index))).collect();
        let mut count = 0;
        while count < max_commands
            && let Some(Reverse((chosen_bytes, index))) = turns.pop()
        {
            let Selection { remaining, chosen } = &mut selections[index];
            for entry in remaining {
                match choose(entry) {
                    SelectionDecision::Skip => {}
                    // The submitter gets no further turn.
                    SelectionDecision::DoesNotFit => break,
                    SelectionDecision::Take => {
                        chosen.push(entry.command.clone());
                        count += 1;
                        // The number of commands is limited too, so even a tiny one has a minimum charge.
                        let charged_bytes = entry.bytes.max(MIN_CHARGED_BYTES);
                        turns.push(Reverse((chosen_bytes + charged_bytes, index)));
                        break;
                    }
                }
            }
        }
        selections.into_iter().flat_map(|selection| selection.chosen).collect()
    }
}

/// Whether to include one pending command in the block or gossip message that is being filled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SelectionDecision {
    /// Select the command.
    Take,
    /// Skip the command and consider the submitter's next one.
    Skip,
    /// The command does not fit. Consider no more commands from this submitter.
    DoesNotFit,
}

fn advance_round_robin(turn: &mut usize) -> usize {
    let first = *turn;
    *turn = turn.wrapping_add(1);
    first
}

#[cfg(test)]
mod tests {
    use super::{BatchAdmission, CommandClass, HashKey, Mempool, MempoolAdmission};
    use crate::{
        chain::{block::Payload, command::Command},
        limits::{
            DEDUP_WINDOW_BLOCKS, MAX_BLOCK_BYTES, MAX_COMMAND_BYTES, MAX_GOSSIP_BYTES, MAX_GOSSIP_COMMANDS,
            MAX_ORDINARY_BYTES, MAX_ORDINARY_COMMANDS, MAX_PENDING_COMMANDS, MAX_URGENT_COMMANDS,
            MIN_BLOCK_SIZE_LIMIT,
        },
    };
    use quorate_types::ReplicaIndex;

    const LOCAL_REPLICA: ReplicaIndex = ReplicaIndex::new(0);

    fn command(name: &str, bytes: usize) -> Command {
        Command::new(name.as_bytes().to_vec(), vec![0; bytes]).expect("the command is within the size limit")
    }

    /// Submits commands of one class until its quota is full, and returns how many were accepted.
    fn submit_until_full(pending: &mut Mempool, share: CommandClass, bytes: usize) -> usize {
        let named = |number| command(&format!("{share:?} {number}"), bytes);
        (0..)
            .take_while(|number| {
                pending.insert(LOCAL_REPLICA, share, named(*number)) == MempoolAdmission::Waits
            })
            .count()
    }

    #[test]
    fn flooding_one_class_does_not_use_the_quota_of_the_others() {
        for (bytes, of_what) in [(0, "commands"), (100_000, "bytes")] {
            let mut pending = Mempool::new(HashKey::default());
            let ordinary = submit_until_full(&mut pending, CommandClass::Ordinary, bytes);
            assert!(ordinary <= MAX_ORDINARY_COMMANDS && ordinary * bytes <= MAX_ORDINARY_BYTES, "{of_what}");
            assert!(submit_until_full(&mut pending, CommandClass::Urgent, bytes) > 8, "a flood of {of_what}");
            let report = command("report", MAX_COMMAND_BYTES / 2);
            assert_eq!(
                pending.insert(LOCAL_REPLICA, CommandClass::Own, report),
                MempoolAdmission::Waits,
                "a flood of {of_what}"
            );
        }
        let mut pending = Mempool::new(HashKey::default());
        assert_eq!(submit_until_full(&mut pending, CommandClass::Own, 0), MAX_PENDING_COMMANDS);
        assert_eq!(submit_until_full(&mut pending, CommandClass::Urgent, 0), MAX_URGENT_COMMANDS);
    }

    #[test]
    fn committing_a_command_frees_its_quota() {
        let mut pending = Mempool::new(HashKey::default());
        let first = command("first", 0);
        assert_eq!(
            pending.insert(LOCAL_REPLICA, CommandClass::Ordinary, first.clone()),
            MempoolAdmission::Waits
        );
        let others = submit_until_full(&mut pending, CommandClass::Ordinary, 0);
        pending.commit_block(&Payload::new(vec![first]));
        assert_eq!(
            pending.insert(LOCAL_REPLICA, CommandClass::Ordinary, command("one more", 0)),
            MempoolAdmission::Waits
        );
        assert_eq!(
            pending.insert(LOCAL_REPLICA, CommandClass::Ordinary, command("too many", 0)),
            MempoolAdmission::Full
        );
        assert_eq!(pending.len(), others + 1);
    }

    /// Submits `commands` commands of `bytes` bytes each from one submitter.
    fn submit(pending: &mut Mempool, submitter: u16, commands: usize, bytes: usize) {
        for number in 0..commands {
            // Vary the bodies, because identical bodies count once in a block.
            let body = vec![u8::try_from(number % 251).expect("a small remainder"); bytes];
            let command =
                Command::new(format!("{submitter}: {number}").into_bytes(), body).expect("small enough");
            let admission = pending.insert(ReplicaIndex::new(submitter), CommandClass::Own, command);
            assert_eq!(admission, MempoolAdmission::Waits);
        }
    }

    /// Counts the commands from each of four submitters.
    fn count_by_submitter(commands: &[Command]) -> [usize; 4] {
        let of =
            |submitter: u8| commands.iter().filter(|command| command.head()[0] == b'0' + submitter).count();
        [0, 1, 2, 3].map(of)
    }

    #[test]
    fn gossip_includes_every_submitter_even_if_one_has_a_long_queue() {
        let mut pending = Mempool::new(HashKey::default());
        submit(&mut pending, 0, 2 * MAX_GOSSIP_COMMANDS, 0);
        submit(&mut pending, 3, 5, 0);
        let all = pending.oldest_commands_to_gossip(None);
        assert_eq!(count_by_submitter(&all), [MAX_GOSSIP_COMMANDS - 5, 0, 0, 5]);
        assert_eq!(
            count_by_submitter(&pending.oldest_commands_to_gossip(Some(ReplicaIndex::new(3)))),
            [0, 0, 0, 5]
        );

        // A submitter whose commands each fill a whole message must still let the others through in some
        // rounds.
        let mut pending = Mempool::new(HashKey::default());
        submit(&mut pending, 0, 3, MAX_GOSSIP_BYTES);
        submit(&mut pending, 1, 20, 1_000);
        submit(&mut pending, 2, 20, 1_000);
        let turns: Vec<_> =
            (0..3).map(|_| count_by_submitter(&pending.oldest_commands_to_gossip(None))).collect();
        assert_eq!(turns, [[1, 0, 0, 0], [0, 20, 20, 0], [0, 20, 20, 0]]);
    }

    #[test]
    fn a_submitter_of_maximum_size_commands_does_not_starve_the_others() {
        let mut pending = Mempool::new(HashKey::default());
        submit(&mut pending, 0, 8, MAX_COMMAND_BYTES - 100);
        for submitter in 1..4 {
            submit(&mut pending, submitter, 200, 1_000);
        }
        let mut earlier = Vec::new();
        for block in 0..4 {
            let payload = pending.next_payload(&Vec::from_iter(&earlier), MAX_BLOCK_BYTES);
            let [large, others @ ..] = count_by_submitter(payload.commands());
            assert!(large >= 1, "block {block}");
            if block == 0 {
                assert_eq!(others, [200; 3], "the first block has all small commands and one large command");
            }
            earlier.push(payload);
        }
        assert_eq!(
            earlier.iter().flat_map(Payload::commands).count(),
            600 + 7,
            "each block has two large commands once the small ones are drained"
        );
    }

    #[test]
    fn a_full_block_is_split_evenly_by_bytes_and_grouped_by_submitter() {
        let mut pending = Mempool::new(HashKey::default());
        submit(&mut pending, 0, 100, 20_000);
        submit(&mut pending, 1, 200, 2_000);
        let payload = pending.next_payload(&[], 402_000);
        assert_eq!(count_by_submitter(payload.commands()), [10, 100, 0, 0]);
        assert_eq!(count_by_submitter(&payload.commands()[..10]), [10, 0, 0, 0]);
    }

    #[test]
    fn a_small_block_leaves_a_large_command_waiting_and_takes_the_others() {
        let mut pending = Mempool::new(HashKey::default());
        submit(&mut pending, 0, 1, MAX_COMMAND_BYTES - 100);
        let after = Command::new(b"0: after it".to_vec(), vec![0; 10]).expect("small enough");
        assert_eq!(pending.insert(ReplicaIndex::new(0), CommandClass::Own, after), MempoolAdmission::Waits);
        submit(&mut pending, 1, 5, 1_000);
        let small = pending.next_payload(&[], MIN_BLOCK_SIZE_LIMIT);
        assert_eq!(count_by_submitter(small.commands()), [1, 5, 0, 0]);
        assert_eq!(pending.next_payload(&[&small], MAX_BLOCK_BYTES).commands().len(), 1);
    }

    #[test]
    fn committed_commands_are_not_requeued_and_reports_of_unknown_commands_are_dropped() {
        let mut pending = Mempool::new(HashKey::default());
        let first = command("first", 10);
        assert_eq!(pending.insert(LOCAL_REPLICA, CommandClass::Own, first.clone()), MempoolAdmission::Waits);
        pending.commit_block(&Payload::new(vec![first.clone()]));
        assert_eq!(pending.insert(ReplicaIndex::new(1), CommandClass::Own, first), MempoolAdmission::Known);
        pending.record_commit_report(command("unknown", 10).digest(), LOCAL_REPLICA, 2);
        assert!(pending.commit_reports.is_empty());
    }

    #[test]
    fn a_block_removes_exactly_its_commands_in_any_order() {
        let mut pending = Mempool::new(HashKey::default());
        (0..2).for_each(|submitter| submit(&mut pending, submitter, 6, 1));
        let all = pending.oldest_commands_to_gossip(None);
        let block =
            |indices: &[usize]| Payload::new(indices.iter().map(|index| all[*index].clone()).collect());
        let (first, second) = (block(&[2, 3, 1, 6, 7, 7]), block(&[11, 5]));
        pending.insert_block(LOCAL_REPLICA, &first);
        assert_eq!(pending.len(), 12, "the commands are already pending");
        assert_eq!(pending.next_payload(&[&second, &first], MAX_BLOCK_BYTES), block(&[0, 4, 8, 9, 10]));
        pending.commit_block(&first);
        pending.insert_block(LOCAL_REPLICA, &first);
        assert_eq!(pending.oldest_commands_to_gossip(Some(LOCAL_REPLICA)), block(&[0, 4, 5]).commands());
        assert_eq!(pending.len(), 7);
    }

    #[test]
    fn a_long_pending_command_is_deduplicated_before_and_after_its_commit() {
        let mut pending = Mempool::new(HashKey::default());
        let [old, unseen, new] = ["old", "unseen", "new"].map(|name| command(name, 1));
        assert_eq!(pending.insert(LOCAL_REPLICA, CommandClass::Own, old.clone()), MempoolAdmission::Waits);
        (0..3 * DEDUP_WINDOW_BLOCKS).for_each(|_| pending.commit_block(&Payload::default()));
        assert_eq!(pending.insert_batch(LOCAL_REPLICA, vec![old.clone()]), BatchAdmission::default());
        pending.commit_block(&Payload::new(vec![unseen.clone(), old.clone()]));
        (0..DEDUP_WINDOW_BLOCKS).for_each(|_| pending.commit_block(&Payload::default()));
        let committed = vec![old.digest(), unseen.digest()];
        let admissions = pending.insert_batch(LOCAL_REPLICA, vec![new.clone(), old, new.clone(), unseen]);
        assert_eq!(admissions, BatchAdmission { new: 1, committed, is_full: false });
        assert_eq!(pending.oldest_commands_to_gossip(None), [new]);
    }

    #[test]
    fn a_partly_accepted_batch_does_not_keep_rejected_commands_in_memory() {
        let mut pending = Mempool::new(HashKey::default());
        submit(&mut pending, 0, MAX_PENDING_COMMANDS - 1, 0);
        let batch =
            Command::new_batch(&[("taken", vec![1]), ("refused", vec![2; 100_000])]).expect("small enough");
        let admissions = pending.insert_batch(LOCAL_REPLICA, batch.clone());
        assert_eq!((admissions.new, admissions.is_full), (1, true));
        let kept = pending.newest_commands(LOCAL_REPLICA, 1).remove(0);
        assert!(kept == batch[0] && !std::ptr::eq(kept.body(), batch[0].body()));
    }

    #[test]
    fn duplicates_are_detected_across_classes() {
        let mut pending = Mempool::new(HashKey::default());
        assert_eq!(
            pending.insert(LOCAL_REPLICA, CommandClass::Ordinary, command("one", 1)),
            MempoolAdmission::Waits
        );
        assert_eq!(
            pending.insert(LOCAL_REPLICA, CommandClass::Own, command("one", 1)),
            MempoolAdmission::Known
        );
        assert_eq!(pending.len(), 1);
    }

    #[test]
    fn a_small_waiting_command_does_not_keep_its_committed_batch_alive() {
        let (mut pending, submitter) = (Mempool::new(HashKey::default()), ReplicaIndex::new(1));
        let mut first = None;
        for number in 0..5_u8 {
            let batch = Command::new_batch(&[([number], Vec::new()), ([number], vec![7; 2_000_000])])
                .expect("below the limit");
            // Keep the batch alive here, so that a copy cannot reuse its address.
            first.get_or_insert_with(|| batch[0].clone());
            pending.insert_batch(submitter, batch.clone());
            pending.commit_block(&Payload::new(batch[1..].to_vec()));
        }
        let (waiting, first) =
            (pending.newest_commands(submitter, 5).remove(0), first.expect("there were batches"));
        assert_eq!(waiting, first);
        assert_ne!(waiting.head().as_ptr(), first.head().as_ptr());
    }
}
