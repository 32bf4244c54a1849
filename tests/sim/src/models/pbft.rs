//! A breadth-first search of every message that production cores can send within a few views and heights of
//! PBFT.
//!
//! A sent message remains available, and any replica may receive it at any time or never. Replicas therefore
//! affect each other only through the set of their signed statements, and that set is the global state. To
//! find what a replica can send next, the search follows every path from its first start on which it sends
//! exactly its current statements, using all messages deliverable to it. Some paths deliver a message earlier
//! than was possible, which only adds behaviours.
//!
//! The search assumes that behaviour never depends on who signed a certificate, and that a message that a
//! replica does not act on yet can equally arrive later. The twins model and the simulator assume neither.
//! Invariant: every reachable set of statements is visited exactly once.

mod deliveries;
mod statement;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    rc::Rc,
};

use super::{
    REPLICAS,
    automaton::{Automaton, ModelTransition, ReplicaStateId},
    committee,
};
use deliveries::{DeliveryCache, StatementTally};
use quorate_types::Protocol;
use statement::{PbftStatement, StatementSet, VotePhase};

/// The parameters and limits of a PBFT search.
#[derive(Clone, Debug)]
pub struct PbftSearchLimits {
    /// The indices of the Byzantine replicas.
    pub byzantine: Vec<u8>,
    /// The last view in which replicas send messages.
    pub views: u64,
    /// The last height for which messages are delivered.
    pub heights: u64,
    /// The maximum number of times each honest replica may crash and restart with its journal.
    pub restarts: u8,
    /// An injected bug: this replica may crash once and restart without its journal.
    pub forgets: Option<u8>,
}

/// The statistics of a PBFT search.
#[derive(Clone, Copy, Debug, Default)]
pub struct PbftSearchStats {
    /// The number of distinct global states. A global state is the set of statements that the replicas have
    /// sent.
    pub states: usize,
    /// The number of distinct single-replica states.
    pub local_states: usize,
    /// The number of global states in which the highest height within the search bound is decided.
    pub with_all_decided: usize,
    /// The number of states in which a decided block is decided again in a later view.
    pub with_carried_over: usize,
}

/// An invariant violation found by the PBFT search.
#[derive(Clone, Debug)]
pub struct PbftViolation {
    /// A description of the violated invariant.
    pub what: String,
    /// The statements that each replica had sent at that point.
    pub statements: Vec<String>,
}

/// A replica's response to one delivery: its new state and the statements it sends.
#[derive(Clone, Debug)]
struct Reaction {
    to: ReplicaStateId,
    statements: Rc<[PbftStatement]>,
}

#[derive(Debug)]
struct PbftSearch<'a> {
    bound: &'a PbftSearchLimits,
    automaton: Automaton,
    network: DeliveryCache,
    starts: BTreeMap<u8, Reaction>,
    /// Each replica state's cached response to a delivery of messages, keyed by the state's ID and the
    /// delivery's ID.
    reactions: BTreeMap<(ReplicaStateId, usize), Option<Reaction>>,
    /// A cache of the sets of statements that a replica can have sent after its next step. The key is the IDs
    /// of the messages that can be delivered to it, and the statements that it has sent so far.
    successors: BTreeMap<(Vec<usize>, StatementSet), Vec<StatementSet>>,
}

/// Visits every state within the bound.
///
/// # Errors
/// Returns the first [`PbftViolation`] found, which has a shortest trace.
pub fn explore(bound: &PbftSearchLimits) -> Result<PbftSearchStats, PbftViolation> {
    let mut search = PbftSearch::new(bound);
    let mut first: [StatementSet; REPLICAS as usize] = Default::default();
    for (at, start) in &search.starts {
        first[usize::from(*at)] = Rc::new(start.statements.iter().cloned().collect());
    }
    let honest: Vec<u8> = search.starts.keys().copied().collect();
    let (mut visited, mut open) = (BTreeSet::from([first.clone()]), VecDeque::from([first]));
    let mut explored = PbftSearchStats::default();
    while let Some(whole) = open.pop_front() {
        let violation = |what| PbftViolation {
            what,
            statements: whole.iter().map(|output| format!("{output:?}")).collect(),
        };
        let received = StatementTally::from_statements(&whole, bound);
        search.check_certificates(&received).map_err(violation)?;
        let heights: BTreeSet<_> = received.decided.iter().map(|ballot| ballot.height.number()).collect();
        explored.with_all_decided += usize::from(heights.contains(&bound.heights));
        explored.with_carried_over += usize::from(heights.len() < received.decided.len());
        for at in &honest {
            for output in
                search.successor_states(*at, &whole[usize::from(*at)], &received).map_err(violation)?
            {
                let mut next = whole.clone();
                next[usize::from(*at)] = output;
                if visited.insert(next.clone()) {
                    open.push_back(next);
                }
            }
        }
    }
    Ok(PbftSearchStats { states: visited.len(), local_states: search.automaton.state_count(), ..explored })
}

impl<'a> PbftSearch<'a> {
    fn new(bound: &'a PbftSearchLimits) -> Self {
        let committee = committee(Protocol::Pbft);
        let mut search = Self {
            bound,
            network: DeliveryCache::new(&committee),
            automaton: Automaton::new(committee, bound.restarts),
            starts: BTreeMap::new(),
            reactions: BTreeMap::new(),
            successors: BTreeMap::new(),
        };
        for at in (0..REPLICAS).filter(|at| !bound.byzantine.contains(at)) {
            let start = search.automaton.start(at, 0);
            let start = search.restrict_to_bound(&start).expect("the first view is within every bound");
            search.starts.insert(at, start);
        }
        search
    }

    /// Returns each possible set of all statements that a replica has sent, just after it sends its next new
    /// statement.
    fn successor_states(
        &mut self,
        at: u8,
        output: &StatementSet,
        received: &StatementTally<'_>,
    ) -> Result<Vec<StatementSet>, String> {
        let asked = (self.network.delivery_ids(at, received, &mut self.automaton), Rc::clone(output));
        if let Some(known) = self.successors.get(&asked) {
            return Ok(known.clone());
        }
        // A bit set tracks which of its statements the replica has sent on a path.
        let bits = |statements: &[PbftStatement]| -> u64 {
            output
                .iter()
                .enumerate()
                .filter(|(_, it)| statements.contains(it))
                .map(|(index, _)| 1 << index)
                .sum()
        };
        let all = (1 << output.len()) - 1;
        let start = (self.starts[&at].to, bits(&self.starts[&at].statements));
        let (mut visited, mut open, mut successors) = (BTreeSet::from([start]), vec![start], BTreeSet::new());
        while let Some((state, made)) = open.pop() {
            self.check_replica(at, state, received)?;
            for delivery in &asked.0 {
                let Some(Reaction { to, statements }) = self.cached_reaction(state, *delivery) else {
                    continue;
                };
                let earlier = output.iter().enumerate().filter(|(index, _)| made >> index & 1 == 1);
                statement::check_statements(earlier.map(|(_, it)| it).collect(), &statements)
                    .map_err(|what| format!("{at} {what}"))?;
                let next = (to, made | bits(&statements));
                if statements.iter().all(|statement| output.contains(statement)) {
                    open.extend(visited.insert(next).then_some(next));
                } else if made == all {
                    successors.insert(Rc::new(output.iter().chain(statements.iter()).cloned().collect()));
                }
            }
        }
        Ok(self.successors.entry(asked).or_insert(Vec::from_iter(successors)).clone())
    }

    fn cached_reaction(&mut self, state: ReplicaStateId, delivery: usize) -> Option<Reaction> {
        if let Some(known) = self.reactions.get(&(state, delivery)) {
            return known.clone();
        }
        let step = self.automaton.apply_events(state, self.network.delivery_events(delivery));
        let reaction = step.and_then(|step| self.restrict_to_bound(&step));
        self.reactions.insert((state, delivery), reaction.clone());
        reaction
    }

    /// Removes a step's statements for heights beyond the search bound. Returns `None` if the step goes past
    /// the bound's last view or exceeds its restart limit.
    fn restrict_to_bound(&self, step: &ModelTransition) -> Option<Reaction> {
        let PbftSearchLimits { views, heights, restarts, forgets, .. } = *self.bound;
        let statements = step
            .sent
            .iter()
            .filter_map(|sent| PbftStatement::from_message(self.automaton.message_by_id(sent.message)));
        let statements: Rc<[_]> =
            statements.filter(|statement| statement.slot().1.number() <= heights).collect();
        let is_within = statements.iter().all(|statement| statement.slot().0.number() <= views)
            && self.automaton.replica_state(step.to).restarts <= restarts.max(forgets.is_some().into());
        is_within.then_some(Reaction { to: step.to, statements })
    }

    /// Checks that at most one block is prepared per slot, and that no conflicting block is prepared after a
    /// decision.
    fn check_certificates(&self, received: &StatementTally<'_>) -> Result<(), String> {
        let descends = |block, from| self.automaton.is_descendant(block, from);
        for (one, other) in
            received.prepared.iter().flat_map(|one| received.prepared.iter().map(move |it| (one, it)))
        {
            if (one.view, one.height) == (other.view, other.height) && one.block != other.block {
                return Err(format!("two blocks are prepared in one slot: {one:?}, {other:?}"));
            }
            let is_bound =
                received.decided.contains(one) && (other.view > one.view || received.decided.contains(other));
            if is_bound && !descends(one.block, other.block) && !descends(other.block, one.block) {
                return Err(format!("{other:?} is prepared but conflicts with {one:?}, which is decided"));
            }
        }
        let unprepared =
            received.ballots(VotePhase::Commit).find(|ballot| !received.prepared.contains(ballot));
        unprepared.map_or(Ok(()), |ballot| {
            Err(format!("a replica sent a commit vote for {ballot:?}, which is not prepared"))
        })
    }

    fn check_replica(
        &self,
        at: u8,
        state: ReplicaStateId,
        received: &StatementTally<'_>,
    ) -> Result<(), String> {
        let local = self.automaton.replica_state(state);
        if local.core.lost_journal_view().is_some() && self.bound.forgets != Some(at) {
            return Err(format!("{at} wrongly concluded that it lost its journal"));
        }
        let undecided =
            local.committed.iter().find(|block| received.decided.iter().all(|it| it.block != **block));
        undecided.map_or(Ok(()), |block| Err(format!("{at} commits {block:?}, which is not decided")))
    }
}
