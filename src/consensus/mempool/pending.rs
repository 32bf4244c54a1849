//! Commands that wait to be ordered, by submitter. They stay until they are committed, so those of a block
//! that lost its place are there again by themselves (rule CONS-D2).
//!
//! Invariant: each share of a submitter has room of its own; what fills one keeps nothing of another out.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque},
};

use super::{
    digest_map::{DigestMap, HashKey},
    remembered::{Remembered, Ticket},
};
use crate::{
    chain::{
        block::Payload,
        command::{Command, compact, held_bytes, weight},
    },
    limits::{
        MAX_BLOCK_BYTES, MAX_BLOCK_COMMANDS, MAX_GOSSIP_BYTES, MAX_GOSSIP_COMMANDS, MAX_ORDINARY_BYTES,
        MAX_ORDINARY_COMMANDS, MAX_PENDING_BYTES, MAX_PENDING_COMMANDS, MAX_URGENT_BYTES,
        MAX_URGENT_COMMANDS,
    },
};
use quorate_types::{Digest, ReplicaIndex};

/// What a small command counts in its submitter's turn: it takes one of a block's places, however few bytes it has.
const LEAST_TURN_BYTES: usize = MAX_BLOCK_BYTES / MAX_BLOCK_COMMANDS;

/// After how many bytes of committed commands the waiting ones are copied out of batches that are mostly gone.
const MAX_RELEASED_BYTES: usize = MAX_PENDING_BYTES / 4;

/// Whose command it is at the replica that submits it. The application says so; peers take all that a submitter
/// passes on as its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Share {
    /// The replica's own.
    Own,
    /// Others', which must not wait behind a flood of ordinary ones.
    Urgent,
    /// All others'.
    Ordinary,
}

impl Share {
    /// The most commands of one submitter that wait, and their bytes.
    const fn most(self) -> Waiting {
        match self {
            Self::Own => Waiting { commands: MAX_PENDING_COMMANDS, bytes: MAX_PENDING_BYTES },
            Self::Urgent => Waiting { commands: MAX_URGENT_COMMANDS, bytes: MAX_URGENT_BYTES },
            Self::Ordinary => Waiting { commands: MAX_ORDINARY_COMMANDS, bytes: MAX_ORDINARY_BYTES },
        }
    }
}

/// What became of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// It waits now.
    Waits,
    /// It waits or was committed already.
    Known,
    /// Too many of its share wait.
    Full,
}

/// What became of a batch.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Admissions {
    /// How many of its commands wait now and did not before.
    pub(crate) new: usize,
    /// Those that are committed already.
    pub(crate) committed: Vec<Digest>,
    /// Whether some found no room.
    pub(crate) is_full: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Waiting {
    commands: usize,
    bytes: usize,
}

#[derive(Clone, Debug, Default)]
struct Queue {
    /// In the order of their tickets.
    entries: VecDeque<Entry>,
    /// By [`Share`].
    shares: [Waiting; 3],
}

#[derive(Clone, Debug)]
struct Entry {
    ticket: Ticket,
    share: Share,
    bytes: usize,
    command: Command,
}

/// Where a command waits.
#[derive(Clone, Copy, Debug)]
struct Place {
    submitter: ReplicaIndex,
    index: usize,
}

#[derive(Clone, Debug)]
pub(crate) struct Pending {
    queues: BTreeMap<ReplicaIndex, Queue>,
    /// Whose turn is first in the next block, so that no submitter is served last for ever.
    turn: usize,
    /// The same for the next gossip.
    gossip_turn: usize,
    /// A command with a ticket that is in no queue is committed.
    remembered: Remembered,
    /// Which peers say of a waiting command that it is committed.
    said_committed: BTreeMap<Ticket, BTreeSet<ReplicaIndex>>,
    /// The memory of the commands that have left since the last compaction. Waiting commands of the same batches may keep it alive.
    released: usize,
}

impl Pending {
    pub(crate) fn new(key: HashKey) -> Self {
        Self {
            queues: BTreeMap::new(),
            turn: 0,
            gossip_turn: 0,
            remembered: Remembered::new(key),
            said_committed: BTreeMap::new(),
            released: 0,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn len(&self) -> usize {
        self.queues.values().map(|queue| queue.entries.len()).sum()
    }

    /// Returns the weight of the waiting commands, and the memory that they keep alive.
    pub(crate) fn memory(&self) -> (usize, usize) {
        let entries = || self.queues.values().flat_map(|queue| &queue.entries);
        (
            weight(entries().map(|entry| entry.bytes).sum(), self.len()),
            held_bytes(entries().map(|entry| &entry.command)),
        )
    }

    /// How many wait of the submitter with the most.
    pub(crate) fn most_of_one(&self) -> usize {
        self.queues.values().map(|queue| queue.entries.len()).max().unwrap_or(0)
    }

    /// Whether a command of this submitter waits.
    pub(crate) fn has_one_of(&self, submitter: ReplicaIndex) -> bool {
        self.queues.get(&submitter).is_some_and(|queue| !queue.entries.is_empty())
    }

    /// Each submitter's oldest waiting command.
    pub(crate) fn oldest_of_each(&self) -> impl Iterator<Item = (ReplicaIndex, Digest)> {
        self.queues
            .iter()
            .filter_map(|(submitter, queue)| Some((*submitter, queue.entries.front()?.command.digest())))
    }

    /// Returns each submitter's newest waiting command.
    pub(crate) fn newest_of_each(&self) -> impl Iterator<Item = (ReplicaIndex, Ticket)> {
        self.queues.iter().filter_map(|(submitter, queue)| Some((*submitter, queue.entries.back()?.ticket)))
    }

    /// Returns the weight of a submitter's waiting commands up to this one, as turns count it.
    pub(crate) fn weight_through(&self, submitter: ReplicaIndex, through: Ticket) -> u64 {
        let entries = self.queues.get(&submitter).into_iter().flat_map(|queue| &queue.entries);
        entries
            .take_while(|entry| entry.ticket <= through)
            .map(|entry| entry.bytes.max(LEAST_TURN_BYTES) as u64)
            .sum()
    }

    pub(crate) fn ticket(&self, command: &Command) -> Option<Ticket> {
        self.remembered.ticket(&command.digest())
    }

    pub(crate) fn insert(&mut self, submitter: ReplicaIndex, share: Share, command: Command) -> Admission {
        match self.remembered.ticket(&command.digest()) {
            Some(_) => Admission::Known,
            None => self.push(submitter, share, command),
        }
    }

    fn push(&mut self, submitter: ReplicaIndex, share: Share, command: Command) -> Admission {
        let (digest, bytes) = (command.digest(), command.size_bytes());
        let queue = self.queues.entry(submitter).or_default();
        let (waiting, most) = (&mut queue.shares[share as usize], share.most());
        if waiting.commands >= most.commands || waiting.bytes + bytes > most.bytes {
            return Admission::Full;
        }
        *waiting = Waiting { commands: waiting.commands + 1, bytes: waiting.bytes + bytes };
        queue.entries.push_back(Entry { ticket: self.remembered.insert(digest), share, bytes, command });
        Admission::Waits
    }

    /// Takes commands of a submitter's own share until one finds no room.
    pub(crate) fn insert_batch(&mut self, submitter: ReplicaIndex, commands: Vec<Command>) -> Admissions {
        let (count, mut admissions) = (commands.len(), Admissions::default());
        // No clone here: its atomic count would make each command wait for the table's writes of the one before.
        for command in commands {
            if let Some(ticket) = self.remembered.ticket(&command.digest()) {
                admissions.committed.extend(self.place_of(ticket).is_none().then(|| command.digest()));
            } else if !admissions.is_full {
                admissions.is_full = self.push(submitter, Share::Own, command) == Admission::Full;
                admissions.new += usize::from(!admissions.is_full);
            }
        }
        if (1..count).contains(&admissions.new) {
            let mut new = self.newest(submitter, admissions.new);
            compact(&mut new);
            let entries = self.queues.entry(submitter).or_default().entries.iter_mut();
            entries.rev().zip(new.into_iter().rev()).for_each(|(entry, command)| entry.command = command);
        }
        admissions
    }

    /// The last so many of a submitter's waiting commands, oldest first.
    pub(crate) fn newest(&self, submitter: ReplicaIndex, count: usize) -> Vec<Command> {
        let Some(Queue { entries, .. }) = self.queues.get(&submitter) else { return Vec::new() };
        entries.range(entries.len().saturating_sub(count)..).map(|entry| entry.command.clone()).collect()
    }

    /// Those of a block's commands that do not wait yet do so now, as its proposer's.
    pub(crate) fn insert_block(&mut self, proposer: ReplicaIndex, payload: &Payload) {
        let absent = self.places(payload).filter(|(_, place)| place.is_none());
        let mut absent = Vec::from_iter(absent.map(|(command, _)| command.clone()));
        compact(&mut absent);
        for command in absent {
            self.insert(proposer, Share::Own, command);
        }
    }

    fn place_of(&self, ticket: Ticket) -> Option<Place> {
        self.queues.iter().find_map(|(submitter, queue)| {
            let index = queue.entries.binary_search_by_key(&ticket, |entry| entry.ticket).ok()?;
            Some(Place { submitter: *submitter, index })
        })
    }

    /// Where a command waits. Blocks mostly have them in the order of their queues, so looking at the likely place spares the table.
    fn find(&self, command: &Command, likely: Option<Place>) -> Option<Place> {
        let is_there = |place: &Place| {
            self.queues[&place.submitter].entries.get(place.index).is_some_and(|it| it.command == *command)
        };
        likely.filter(is_there).or_else(|| self.place_of(self.remembered.ticket(&command.digest())?))
    }

    fn places<'a>(&'a self, payload: &'a Payload) -> impl Iterator<Item = (&'a Command, Option<Place>)> {
        let mut before: Option<Place> = None;
        payload.commands().iter().map(move |command| {
            before = self.find(command, before.map(|place| Place { index: place.index + 1, ..place }));
            (command, before)
        })
    }

    /// A peer says that a command is committed. One that waits does so no longer once `enough` peers say it.
    pub(crate) fn said_committed(&mut self, digest: Digest, by: ReplicaIndex, enough: usize) {
        let Some(ticket) = self.remembered.ticket(&digest) else { return };
        let Some(place) = self.place_of(ticket) else { return };
        let said = self.said_committed.entry(ticket).or_default();
        said.insert(by);
        if said.len() >= enough {
            self.remove(place);
            self.count_committed(0, 1);
        }
    }

    /// A block is committed: none of its commands waits any more.
    pub(crate) fn commit_block(&mut self, payload: &Payload) {
        let mut place = None;
        for command in payload.commands() {
            // The next of the queue has moved up to the place of the one before.
            place = self.find(command, place);
            match place {
                Some(place) => self.remove(place),
                None => drop(self.remembered.insert(command.digest())),
            }
        }
        self.count_committed(1, payload.commands().len());
    }

    fn remove(&mut self, Place { submitter, index }: Place) {
        let Some(Queue { entries, shares }) = self.queues.get_mut(&submitter) else { return };
        let Some(entry) = (if index == 0 { entries.pop_front() } else { entries.remove(index) }) else {
            return;
        };
        let waiting = &mut shares[entry.share as usize];
        *waiting = Waiting { commands: waiting.commands - 1, bytes: waiting.bytes - entry.bytes };
        self.said_committed.remove(&entry.ticket);
        self.released += weight(entry.bytes, 1);
    }

    fn count_committed(&mut self, blocks: u64, commands: usize) {
        if self.released > MAX_RELEASED_BYTES {
            self.released = 0;
            for Queue { entries, .. } in self.queues.values_mut() {
                let mut commands: Vec<_> = entries.iter().map(|entry| entry.command.clone()).collect();
                compact(&mut commands);
                entries.iter_mut().zip(commands).for_each(|(entry, command)| entry.command = command);
            }
        }
        let waiting = self.queues.values().flat_map(|queue| &queue.entries);
        self.remembered.count(blocks, commands, waiting.map(|entry| (entry.command.digest(), entry.ticket)));
    }

    /// The next block's commands, of at most so many bytes: submitters in turn, each one's oldest first, without those in
    /// earlier blocks and those that are larger than such a block.
    pub(crate) fn next_payload(&mut self, earlier: &[&Payload], room: usize) -> Payload {
        let first = next_turn(&mut self.turn);
        let places = earlier.iter().flat_map(|payload| self.places(payload)).filter_map(|(_, place)| place);
        let mut ordered: Vec<_> =
            places.map(|place| self.queues[&place.submitter].entries[place.index].ticket).collect();
        ordered.sort();
        let mut bodies = DigestMap::new(self.remembered.key(), self.len().min(MAX_BLOCK_COMMANDS));
        let mut bytes = 0;
        let chosen = self.in_turns(None, first, MAX_BLOCK_COMMANDS, |Entry { ticket, command, .. }| {
            if ordered.binary_search(ticket).is_ok() {
                return Choice::Pass;
            }
            // Equal bodies are carried once per block, so they count once.
            let body = if bodies.get(&command.body_digest()).is_some() { 0 } else { command.body().len() };
            let with_this = bytes + command.head().len() + body;
            if with_this > room {
                // One that is larger than the whole block waits for another, and keeps nothing else of its submitter waiting.
                return if command.size_bytes() > room { Choice::Pass } else { Choice::NoRoom };
            }
            bodies.insert(command.body_digest(), ());
            bytes = with_this;
            Choice::Take
        });
        Payload::new(chosen)
    }

    /// The oldest waiting commands of one submitter, or of all in turn, as gossip for a peer that may not have them.
    pub(crate) fn oldest(&mut self, submitter: Option<ReplicaIndex>) -> Vec<Command> {
        let first = next_turn(&mut self.gossip_turn);
        let mut bytes = 0;
        self.in_turns(submitter, first, MAX_GOSSIP_COMMANDS, |entry| {
            let with_this = bytes + entry.bytes;
            if bytes > 0 && with_this > MAX_GOSSIP_BYTES {
                return Choice::NoRoom;
            }
            bytes = with_this;
            Choice::Take
        })
    }

    /// Chooses from one submitter or from all, each one's oldest first. It is the turn of whoever has had the fewest bytes, so no one keeps
    /// the others out. A submitter whose next command finds no room is done. Each one's commands stay together, as in its batches.
    fn in_turns(
        &self,
        submitter: Option<ReplicaIndex>,
        first: usize,
        most: usize,
        mut choose: impl FnMut(&Entry) -> Choice,
    ) -> Vec<Command> {
        let queues = self.queues.iter().filter(|(whose, _)| submitter.is_none_or(|only| only == **whose));
        let mut rows: Vec<_> = queues.map(|(_, queue)| (queue.entries.iter(), Vec::new())).collect();
        let first = first % rows.len().max(1);
        rows.rotate_left(first);
        let mut turns: BinaryHeap<_> = (0..rows.len()).map(|row| Reverse((0, row))).collect();
        let mut count = 0;
        while count < most
            && let Some(Reverse((bytes, row))) = turns.pop()
        {
            let (waiting, chosen) = &mut rows[row];
            let next =
                waiting.map(|entry| (choose(entry), entry)).find(|(choice, _)| *choice != Choice::Pass);
            if let Some((Choice::Take, entry)) = next {
                chosen.push(entry.command.clone());
                count += 1;
                turns.push(Reverse((bytes + entry.bytes.max(LEAST_TURN_BYTES), row)));
            }
        }
        rows.into_iter().flat_map(|(_, chosen)| chosen).collect()
    }
}

/// What becomes of a waiting command that is looked at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Choice {
    /// It is chosen.
    Take,
    /// It is not for this time; the submitter's next one is looked at.
    Pass,
    /// It finds no room, and no later one of its submitter is looked at.
    NoRoom,
}

fn next_turn(turn: &mut usize) -> usize {
    let first = *turn;
    *turn = turn.wrapping_add(1);
    first
}

#[cfg(test)]
mod tests {
    use super::{Admission, Admissions, HashKey, Pending, Share};
    use crate::{
        chain::{block::Payload, command::Command},
        limits::{
            LEAST_BLOCK_ROOM, MAX_BLOCK_BYTES, MAX_COMMAND_BYTES, MAX_GOSSIP_BYTES, MAX_GOSSIP_COMMANDS,
            MAX_ORDINARY_BYTES, MAX_ORDINARY_COMMANDS, MAX_PENDING_COMMANDS, MAX_URGENT_COMMANDS,
            REMEMBERED_BLOCKS,
        },
    };
    use quorate_types::ReplicaIndex;

    const ME: ReplicaIndex = ReplicaIndex::new(0);

    fn command(name: &str, bytes: usize) -> Command {
        Command::new(name.as_bytes().to_vec(), vec![0; bytes]).expect("it is not too large")
    }

    /// Hands in commands of a share until one finds no room; how many found it.
    fn flood(pending: &mut Pending, share: Share, bytes: usize) -> usize {
        let named = |number| command(&format!("{share:?} {number}"), bytes);
        (0..).take_while(|number| pending.insert(ME, share, named(*number)) == Admission::Waits).count()
    }

    #[test]
    fn a_flood_of_one_share_leaves_the_others_their_room() {
        for (bytes, of_what) in [(0, "commands"), (100_000, "bytes")] {
            let mut pending = Pending::new(HashKey::default());
            let ordinary = flood(&mut pending, Share::Ordinary, bytes);
            assert!(ordinary <= MAX_ORDINARY_COMMANDS && ordinary * bytes <= MAX_ORDINARY_BYTES, "{of_what}");
            assert!(flood(&mut pending, Share::Urgent, bytes) > 8, "a flood of {of_what}");
            let report = command("report", MAX_COMMAND_BYTES / 2);
            assert_eq!(pending.insert(ME, Share::Own, report), Admission::Waits, "a flood of {of_what}");
        }
        let mut pending = Pending::new(HashKey::default());
        assert_eq!(flood(&mut pending, Share::Own, 0), MAX_PENDING_COMMANDS);
        assert_eq!(flood(&mut pending, Share::Urgent, 0), MAX_URGENT_COMMANDS);
    }

    #[test]
    fn a_committed_command_gives_its_share_its_room_back() {
        let mut pending = Pending::new(HashKey::default());
        let first = command("first", 0);
        assert_eq!(pending.insert(ME, Share::Ordinary, first.clone()), Admission::Waits);
        let others = flood(&mut pending, Share::Ordinary, 0);
        pending.commit_block(&Payload::new(vec![first]));
        assert_eq!(pending.insert(ME, Share::Ordinary, command("one more", 0)), Admission::Waits);
        assert_eq!(pending.insert(ME, Share::Ordinary, command("too many", 0)), Admission::Full);
        assert_eq!(pending.len(), others + 1);
    }

    /// Commands of a submitter, of some bytes each.
    fn submit(pending: &mut Pending, submitter: u16, commands: usize, bytes: usize) {
        for number in 0..commands {
            // Equal bodies would count once in a block.
            let body = vec![u8::try_from(number % 251).expect("a small remainder"); bytes];
            let command =
                Command::new(format!("{submitter}: {number}").into_bytes(), body).expect("small enough");
            let admission = pending.insert(ReplicaIndex::new(submitter), Share::Own, command);
            assert_eq!(admission, Admission::Waits);
        }
    }

    /// How many of the commands are of each of four submitters.
    fn by_submitter(commands: &[Command]) -> [usize; 4] {
        let of =
            |submitter: u8| commands.iter().filter(|command| command.head()[0] == b'0' + submitter).count();
        [0, 1, 2, 3].map(of)
    }

    #[test]
    fn gossip_holds_the_oldest_of_every_submitter_however_many_one_has() {
        let mut pending = Pending::new(HashKey::default());
        submit(&mut pending, 0, 2 * MAX_GOSSIP_COMMANDS, 0);
        submit(&mut pending, 3, 5, 0);
        let all = pending.oldest(None);
        assert_eq!(by_submitter(&all), [MAX_GOSSIP_COMMANDS - 5, 0, 0, 5]);
        assert_eq!(by_submitter(&pending.oldest(Some(ReplicaIndex::new(3)))), [0, 0, 0, 5]);

        // One whose commands find no room beside anything else leaves the others theirs, in some of the turns.
        let mut pending = Pending::new(HashKey::default());
        submit(&mut pending, 0, 3, MAX_GOSSIP_BYTES);
        submit(&mut pending, 1, 20, 1_000);
        submit(&mut pending, 2, 20, 1_000);
        let turns: Vec<_> = (0..3).map(|_| by_submitter(&pending.oldest(None))).collect();
        assert_eq!(turns, [[1, 0, 0, 0], [0, 20, 20, 0], [0, 20, 20, 0]]);
    }

    #[test]
    fn a_submitter_of_the_largest_commands_leaves_the_others_room_in_every_block() {
        let mut pending = Pending::new(HashKey::default());
        submit(&mut pending, 0, 8, MAX_COMMAND_BYTES - 100);
        for submitter in 1..4 {
            submit(&mut pending, submitter, 200, 1_000);
        }
        let mut earlier = Vec::new();
        for block in 0..4 {
            let payload = pending.next_payload(&Vec::from_iter(&earlier), MAX_BLOCK_BYTES);
            let [large, others @ ..] = by_submitter(payload.commands());
            assert!(large >= 1, "block {block}");
            if block == 0 {
                assert_eq!(others, [200; 3], "all that the others have, beside one of the large ones");
            }
            earlier.push(payload);
        }
        assert_eq!(
            earlier.iter().flat_map(Payload::commands).count(),
            600 + 7,
            "two of the large ones a block once the others have none"
        );
    }

    #[test]
    fn submitters_share_a_full_block_by_bytes_and_each_one_s_commands_stay_together() {
        let mut pending = Pending::new(HashKey::default());
        submit(&mut pending, 0, 100, 20_000);
        submit(&mut pending, 1, 200, 2_000);
        let payload = pending.next_payload(&[], 402_000);
        assert_eq!(by_submitter(payload.commands()), [10, 100, 0, 0]);
        assert_eq!(by_submitter(&payload.commands()[..10]), [10, 0, 0, 0]);
    }

    #[test]
    fn a_small_block_leaves_a_large_command_waiting_and_takes_the_others() {
        let mut pending = Pending::new(HashKey::default());
        submit(&mut pending, 0, 1, MAX_COMMAND_BYTES - 100);
        let after = Command::new(b"0: after it".to_vec(), vec![0; 10]).expect("small enough");
        assert_eq!(pending.insert(ReplicaIndex::new(0), Share::Own, after), Admission::Waits);
        submit(&mut pending, 1, 5, 1_000);
        let small = pending.next_payload(&[], LEAST_BLOCK_ROOM);
        assert_eq!(by_submitter(small.commands()), [1, 5, 0, 0]);
        assert_eq!(pending.next_payload(&[&small], MAX_BLOCK_BYTES).commands().len(), 1);
    }

    #[test]
    fn a_committed_command_is_not_ordered_again_and_of_an_unknown_one_nothing_is_kept() {
        let mut pending = Pending::new(HashKey::default());
        let first = command("first", 10);
        assert_eq!(pending.insert(ME, Share::Own, first.clone()), Admission::Waits);
        pending.commit_block(&Payload::new(vec![first.clone()]));
        assert_eq!(pending.insert(ReplicaIndex::new(1), Share::Own, first), Admission::Known);
        pending.said_committed(command("unknown", 10).digest(), ME, 2);
        assert!(pending.said_committed.is_empty());
    }

    #[test]
    fn blocks_in_any_order_take_out_their_commands_and_no_others() {
        let mut pending = Pending::new(HashKey::default());
        (0..2).for_each(|submitter| submit(&mut pending, submitter, 6, 1));
        let all = pending.oldest(None);
        let block = |places: &[usize]| Payload::new(places.iter().map(|place| all[*place].clone()).collect());
        let (first, second) = (block(&[2, 3, 1, 6, 7, 7]), block(&[11, 5]));
        pending.insert_block(ME, &first);
        assert_eq!(pending.len(), 12, "they wait already");
        assert_eq!(pending.next_payload(&[&second, &first], MAX_BLOCK_BYTES), block(&[0, 4, 8, 9, 10]));
        pending.commit_block(&first);
        pending.insert_block(ME, &first);
        assert_eq!(pending.oldest(Some(ME)), block(&[0, 4, 5]).commands());
        assert_eq!(pending.len(), 7);
    }

    #[test]
    fn a_command_that_waited_for_generations_is_known_before_its_commit_and_after() {
        let mut pending = Pending::new(HashKey::default());
        let [old, unseen, new] = ["old", "unseen", "new"].map(|name| command(name, 1));
        assert_eq!(pending.insert(ME, Share::Own, old.clone()), Admission::Waits);
        (0..3 * REMEMBERED_BLOCKS).for_each(|_| pending.commit_block(&Payload::default()));
        assert_eq!(pending.insert_batch(ME, vec![old.clone()]), Admissions::default());
        pending.commit_block(&Payload::new(vec![unseen.clone(), old.clone()]));
        (0..REMEMBERED_BLOCKS).for_each(|_| pending.commit_block(&Payload::default()));
        let committed = vec![old.digest(), unseen.digest()];
        let admissions = pending.insert_batch(ME, vec![new.clone(), old, new.clone(), unseen]);
        assert_eq!(admissions, Admissions { new: 1, committed, is_full: false });
        assert_eq!(pending.oldest(None), [new]);
    }

    #[test]
    fn what_is_taken_of_a_batch_does_not_keep_the_rest_in_memory() {
        let mut pending = Pending::new(HashKey::default());
        submit(&mut pending, 0, MAX_PENDING_COMMANDS - 1, 0);
        let batch =
            Command::many(&[("taken", vec![1]), ("refused", vec![2; 100_000])]).expect("small enough");
        let admissions = pending.insert_batch(ME, batch.clone());
        assert_eq!((admissions.new, admissions.is_full), (1, true));
        let kept = pending.newest(ME, 1).remove(0);
        assert!(kept == batch[0] && !std::ptr::eq(kept.body(), batch[0].body()));
    }

    #[test]
    fn what_waits_in_one_share_is_known_in_all() {
        let mut pending = Pending::new(HashKey::default());
        assert_eq!(pending.insert(ME, Share::Ordinary, command("one", 1)), Admission::Waits);
        assert_eq!(pending.insert(ME, Share::Own, command("one", 1)), Admission::Known);
        assert_eq!(pending.len(), 1);
    }

    #[test]
    fn a_small_waiting_command_does_not_keep_its_committed_batch_alive() {
        let (mut pending, submitter) = (Pending::new(HashKey::default()), ReplicaIndex::new(1));
        let mut first = None;
        for number in 0..5_u8 {
            let batch = Command::many(&[([number], Vec::new()), ([number], vec![7; 2_000_000])])
                .expect("below the limit");
            // The batch is kept here, so that no copy can get its address.
            first.get_or_insert_with(|| batch[0].clone());
            pending.insert_batch(submitter, batch.clone());
            pending.commit_block(&Payload::new(batch[1..].to_vec()));
        }
        let (waiting, first) = (pending.newest(submitter, 5).remove(0), first.expect("there were batches"));
        assert_eq!(waiting, first);
        assert_ne!(waiting.head().as_ptr(), first.head().as_ptr());
    }
}
