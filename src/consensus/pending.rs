//! Commands that wait to be ordered, by submitter. They stay until they are committed, so those of a block
//! that lost its place are there again by themselves (rule CONS-D2).
//!
//! Invariant: each share of a submitter has room of its own; what fills one keeps nothing of another out.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque},
};

use super::{
    block::Payload,
    command::Command,
    digest_map::{DigestMap, HashKey},
    limits::{
        MAX_BLOCK_BYTES, MAX_BLOCK_COMMANDS, MAX_GOSSIP_BYTES, MAX_GOSSIP_COMMANDS, MAX_ORDINARY_BYTES,
        MAX_ORDINARY_COMMANDS, MAX_PENDING_BYTES, MAX_PENDING_COMMANDS, MAX_URGENT_BYTES,
        MAX_URGENT_COMMANDS,
    },
    remembered::Remembered,
};
use crate::types::{Digest, ReplicaIndex};

/// What a small command counts in its submitter's turn: it takes one of a block's places, however few bytes it has.
const LEAST_TURN_BYTES: usize = MAX_BLOCK_BYTES / MAX_BLOCK_COMMANDS;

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
pub(super) enum Admission {
    /// It waits now.
    Waits,
    /// It waits or was committed already.
    Known,
    /// Too many of its share wait.
    Full,
}

#[derive(Clone, Copy, Debug, Default)]
struct Waiting {
    commands: usize,
    bytes: usize,
}

#[derive(Clone, Debug, Default)]
struct Queue {
    commands: VecDeque<Command>,
    shares: BTreeMap<Share, Waiting>,
}

#[derive(Clone, Debug)]
pub(super) struct Pending {
    commands: DigestMap<(ReplicaIndex, Share)>,
    queues: BTreeMap<ReplicaIndex, Queue>,
    /// Whose turn is first in the next block, so that no submitter is served last for ever.
    turn: usize,
    /// The same for the next gossip.
    gossip_turn: usize,
    committed: Remembered,
    /// Which peers say of a waiting command that it is committed.
    said_committed: BTreeMap<Digest, BTreeSet<ReplicaIndex>>,
}

impl Pending {
    pub(super) fn new(key: HashKey) -> Self {
        Self {
            commands: DigestMap::new(key, 0),
            queues: BTreeMap::new(),
            turn: 0,
            gossip_turn: 0,
            committed: Remembered::new(key),
            said_committed: BTreeMap::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.commands.len()
    }

    /// How many wait of the submitter with the most.
    pub(super) fn most_of_one(&self) -> usize {
        self.queues.values().map(|queue| queue.commands.len()).max().unwrap_or(0)
    }

    /// Whether a command of this submitter waits.
    pub(super) fn has_one_of(&self, submitter: ReplicaIndex) -> bool {
        self.queues.get(&submitter).is_some_and(|queue| !queue.commands.is_empty())
    }

    /// Each submitter's oldest waiting command.
    pub(super) fn oldest_of_each(&self) -> impl Iterator<Item = (ReplicaIndex, Digest)> {
        self.queues
            .iter()
            .filter_map(|(submitter, queue)| Some((*submitter, queue.commands.front()?.digest())))
    }

    pub(super) fn insert(&mut self, submitter: ReplicaIndex, share: Share, command: Command) -> Admission {
        let digest = command.digest();
        if self.commands.contains(&digest) || self.committed.contains(&digest) {
            return Admission::Known;
        }
        let queue = self.queues.entry(submitter).or_default();
        let (waiting, most) = (queue.shares.entry(share).or_default(), share.most());
        let bytes = waiting.bytes + command.size_bytes();
        if waiting.commands >= most.commands || bytes > most.bytes {
            return Admission::Full;
        }
        *waiting = Waiting { commands: waiting.commands + 1, bytes };
        queue.commands.push_back(command);
        self.commands.insert(digest, (submitter, share));
        Admission::Waits
    }

    pub(super) fn waits(&self, command: &Command) -> bool {
        self.commands.contains(&command.digest())
    }

    /// Whether a command is remembered as committed.
    pub(super) fn is_committed(&self, digest: &Digest) -> bool {
        self.committed.contains(digest)
    }

    /// A peer says that a command is committed. One that waits does so no longer once `enough` peers say it.
    pub(super) fn said_committed(&mut self, digest: Digest, by: ReplicaIndex, enough: usize) {
        if !self.commands.contains(&digest) {
            return;
        }
        let said = self.said_committed.entry(digest).or_default();
        said.insert(by);
        if said.len() >= enough {
            self.commit(digest);
        }
    }

    /// A block is committed: none of its commands waits any more.
    pub(super) fn commit_block(&mut self, payload: &Payload) {
        payload.commands().iter().for_each(|command| self.commit(command.digest()));
        self.committed.end_block();
    }

    /// Forgets a committed command and remembers that it was committed.
    fn commit(&mut self, digest: Digest) {
        self.said_committed.remove(&digest);
        if let Some((submitter, share)) = self.commands.remove(&digest)
            && let Some(queue) = self.queues.get_mut(&submitter)
            // The oldest are committed first but for orphaned blocks, so this looks at the front.
            && let Some(place) = queue.commands.iter().position(|waiting| waiting.digest() == digest)
            && let Some(command) = queue.commands.remove(place)
        {
            let waiting = queue.shares.entry(share).or_default();
            waiting.commands -= 1;
            waiting.bytes -= command.size_bytes();
        }
        self.committed.insert(digest);
    }

    /// The next block's commands, of at most so many bytes: submitters in turn, each one's oldest first, without those in
    /// earlier blocks and those that are larger than such a block.
    pub(super) fn next_payload(&mut self, earlier: &[&Payload], room: usize) -> Payload {
        let first = next_turn(&mut self.turn);
        let table = || DigestMap::new(self.commands.key(), self.len().min(2 * MAX_BLOCK_COMMANDS));
        let (mut ordered, mut bodies) = (table(), table());
        earlier.iter().flat_map(|payload| payload.commands()).for_each(|it| ordered.insert(it.digest(), ()));
        let mut bytes = 0;
        let chosen = self.in_turns(None, first, MAX_BLOCK_COMMANDS, |command| {
            if ordered.contains(&command.digest()) {
                return Choice::Pass;
            }
            // Equal bodies are carried once per block, so they count once.
            let body = if bodies.contains(&command.body_digest()) { 0 } else { command.body().len() };
            let with_this = bytes + command.head().len() + body;
            if with_this > room {
                // One that is larger than the whole block waits for another, and keeps nothing else of its submitter waiting.
                return if command.size_bytes() > room { Choice::Pass } else { Choice::NoRoom };
            }
            bodies.insert(command.body_digest(), ());
            bytes = with_this;
            Choice::Take
        });
        Payload::new(chosen.into_iter().cloned().collect())
    }

    /// The oldest waiting commands of one submitter, or of all in turn, as gossip for a peer that may not have them.
    pub(super) fn oldest(&mut self, submitter: Option<ReplicaIndex>) -> Vec<Command> {
        let first = next_turn(&mut self.gossip_turn);
        let mut bytes = 0;
        let chosen = self.in_turns(submitter, first, MAX_GOSSIP_COMMANDS, |command| {
            let with_this = bytes + command.size_bytes();
            if bytes > 0 && with_this > MAX_GOSSIP_BYTES {
                return Choice::NoRoom;
            }
            bytes = with_this;
            Choice::Take
        });
        chosen.into_iter().cloned().collect()
    }

    /// Chooses from one submitter or from all, each one's oldest first. It is the turn of whoever has had the fewest bytes, so no one keeps
    /// the others out. A submitter whose next command finds no room is done. Each one's commands stay together, as in its batches.
    fn in_turns<'a>(
        &'a self,
        submitter: Option<ReplicaIndex>,
        first: usize,
        most: usize,
        mut choose: impl FnMut(&'a Command) -> Choice,
    ) -> Vec<&'a Command> {
        let queues = self.queues.iter().filter(|(whose, _)| submitter.is_none_or(|only| only == **whose));
        let mut rows: Vec<_> = queues.map(|(_, queue)| (queue.commands.iter(), Vec::new())).collect();
        let first = first % rows.len().max(1);
        rows.rotate_left(first);
        let mut turns: BinaryHeap<_> = (0..rows.len()).map(|row| Reverse((0, row))).collect();
        let mut count = 0;
        while count < most
            && let Some(Reverse((bytes, row))) = turns.pop()
        {
            let (waiting, chosen) = &mut rows[row];
            let next =
                waiting.map(|command| (choose(command), command)).find(|(choice, _)| *choice != Choice::Pass);
            if let Some((Choice::Take, command)) = next {
                chosen.push(command);
                count += 1;
                turns.push(Reverse((bytes + command.size_bytes().max(LEAST_TURN_BYTES), row)));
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
    use super::{Admission, HashKey, Pending, Share};
    use crate::{
        consensus::{
            block::Payload,
            command::Command,
            limits::{
                LEAST_BLOCK_ROOM, MAX_BLOCK_BYTES, MAX_COMMAND_BYTES, MAX_GOSSIP_BYTES, MAX_GOSSIP_COMMANDS,
                MAX_ORDINARY_BYTES, MAX_ORDINARY_COMMANDS, MAX_PENDING_COMMANDS, MAX_URGENT_COMMANDS,
            },
        },
        types::ReplicaIndex,
    };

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
        pending.commit(first.digest());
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
    fn what_waits_in_one_share_is_known_in_all() {
        let mut pending = Pending::new(HashKey::default());
        assert_eq!(pending.insert(ME, Share::Ordinary, command("one", 1)), Admission::Waits);
        assert_eq!(pending.insert(ME, Share::Own, command("one", 1)), Admission::Known);
        assert_eq!(pending.len(), 1);
    }
}
