//! A breadth-first search of everything that honest and Byzantine replicas can do within a few views of
//! either HotStuff variant. It covers all interleavings of votes, timeouts and certificates over production
//! cores.
//!
//! The network is the set of all messages sent. Any replica may receive any of them at any time, in any
//! order, any number of times, or never. Votes and timeouts are delivered as the certificates they form,
//! regardless of which replica formed them. Byzantine replicas add their votes and timeouts to every
//! certificate that lacks only them, claiming any existing certificate as their highest. In their views they
//! propose every block on every certificate, with every timeout certificate, valid or not. They cannot forge
//! signatures.
//!
//! A message that causes no new output affects no other replica, and can equally be delivered just before the
//! replica next sends, because sent messages remain available. So in one step a replica receives any messages
//! in any order until it sends a new one. Messages in a view depend only on certificates of earlier views, so
//! views are explored in sequence. No replica sends in a closed view, and only that view's certificates are
//! kept.
//!
//! With [`HotStuffSearchLimits::merges`], a replica at the start of a view is reduced to its lock and highest
//! QC. It continues as if it had just restarted from a journal with only those, and fetches the blocks it
//! needs. This relies on rule HS-V1, under which votes and timeouts of earlier views affect nothing later,
//! and on the rule that behaviour never depends on who signed a certificate. Without merging, two states are
//! equal only if the cores' full `Debug` output is equal.
//!
//! Invariant: every state that can be reached by sending a message is visited exactly once.

mod deliverable;

use std::{cell::RefCell, collections::BTreeMap, fmt, rc::Rc, sync::Arc};

use super::{
    REPLICAS,
    automaton::{Automaton, ModelEvent, ModelOutput, ReplicaStateId, TIMER_EXPIRY, ViewStatement},
    committee, key, leader, replica,
};
use crate::{statements, trace::describe, wire::WirePayload};
use quorate_consensus::{
    Block, BlockId, BlockResponse, ConsensusRecord, HighestCertificates, Message, Payload, QuorumCertificate,
    Timeout, TimeoutCertificate, Vote, VoteEntry,
};
use quorate_types::{Committee, Millis, Protocol, Signature, View};

/// The parameters and limits of a HotStuff search.
#[derive(Clone, Debug)]
pub struct HotStuffSearchLimits {
    /// The HotStuff variant to explore.
    pub protocol: Protocol,
    /// The indices of the Byzantine replicas.
    pub byzantine: Vec<u8>,
    /// The last view in which replicas send messages.
    pub views: u64,
    /// The number of views at the start of the search in which a child of the previous block must be
    /// certified. The search moves past such a view only once that certificate can be formed, even if no
    /// replica has received it.
    pub certified_views: u64,
    /// The maximum number of times each honest replica may crash and restart with its journal.
    pub restarts: u8,
    /// An injected bug: this replica may crash once and restart without its journal.
    pub forgets: Option<u8>,
    /// Whether the search merges replica states that have the same lock at the start of a view, to reduce the
    /// number of states.
    pub merges: bool,
    /// The maximum number of states to visit.
    pub most_states: usize,
}

/// The statistics and result of a HotStuff search.
#[derive(Clone, Debug)]
pub struct HotStuffSearchResult {
    /// The number of distinct global states.
    pub states: usize,
    /// The number of transitions, including those to already visited states.
    pub transitions: u64,
    /// The greatest breadth-first depth of any state.
    pub depth: usize,
    /// The number of distinct single-replica states.
    pub local_states: usize,
    /// The number of states in which a block can be committed.
    pub with_commits: usize,
    /// The number of states in which a certified block was followed by a certified block that does not
    /// descend from it.
    pub with_unlocks: usize,
    /// Whether all states within the bound were visited.
    pub complete: bool,
    /// The first violation and the trace that led to it.
    pub violation: Option<(String, Vec<String>)>,
}

impl fmt::Display for HotStuffSearchResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { states, transitions, depth, local_states, with_commits, with_unlocks, .. } = self;
        write!(
            f,
            "states={states} transitions={transitions} depth={depth} local_states={local_states} with_commits={with_commits} with_unlocks={with_unlocks}"
        )
    }
}

/// The IDs of the messages that one honest replica has sent, by view.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct SentMessageIds {
    votes: BTreeMap<View, (BlockId, u32)>,
    timeouts: BTreeMap<View, u32>,
    proposals: BTreeMap<View, u32>,
}

/// An honest replica's part of a global state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct ReplicaEntry {
    state: ReplicaStateId,
    /// The ID of the set of messages that the replica has sent in the view that is being explored.
    sent: u32,
}

/// A global state of the model: the view that is being explored, and all replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct GlobalState {
    /// The view in which replicas currently send.
    view: View,
    /// The ID of the set of messages from earlier views that can still be delivered.
    past: u32,
    replicas: [ReplicaEntry; REPLICAS as usize],
}

impl SentMessageIds {
    /// Returns the latest view in which the replica has sent a message.
    fn newest_view(&self) -> Option<View> {
        let newest = [
            self.votes.keys().next_back(),
            self.timeouts.keys().next_back(),
            self.proposals.keys().next_back(),
        ];
        newest.into_iter().flatten().max().copied()
    }
}

/// The certificates and proposals that can still be delivered from views that the search has finished
/// exploring.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ClosedViews {
    certified: BTreeMap<View, QuorumCertificate>,
    /// The timeout certificates of the last view that the search has finished exploring. Those of earlier
    /// views have no effect.
    timed_out: Vec<TimeoutCertificate>,
    /// Proposals of certified blocks.
    proposals: Vec<(u8, u32)>,
}

/// The key by which replicas are merged at the start of a view: index, view, highest QC, lock and restart
/// count.
type MergeKey = (u8, View, (View, BlockId), View, u8);

/// The messages and certificates that can be delivered, given the messages sent so far.
#[derive(Debug)]
struct DeliverableMessages {
    /// An ID shared by all states with the same deliverable messages.
    number: u32,
    messages: Vec<(u8, u32)>,
    certified: BTreeMap<View, QuorumCertificate>,
    timed_out: Vec<TimeoutCertificate>,
    /// The latest committable block and its view (an independent implementation of rule HS-C1).
    committed: Option<(View, BlockId)>,
    broken: Option<String>,
}

/// The possible steps of one replica. Each has the event that ends the step, the resulting state, and the ID
/// of the set of messages that the replica has sent.
type ReplicaSteps = Rc<[(ModelEvent, ReplicaStateId, u32)]>;

#[derive(Debug)]
struct HotStuffSearch {
    bound: HotStuffSearchLimits,
    committee: Arc<Committee>,
    automaton: Automaton,
    sent_sets: Vec<SentMessageIds>,
    sent_set_ids: BTreeMap<SentMessageIds, u32>,
    pasts: Vec<ClosedViews>,
    past_numbers: BTreeMap<Vec<(u8, u32)>, u32>,
    merged_states: BTreeMap<MergeKey, ReplicaStateId>,
    deliverable_cache: BTreeMap<(View, u32, [u32; REPLICAS as usize]), Rc<DeliverableMessages>>,
    signatures: RefCell<BTreeMap<(u8, Vec<u8>), Signature>>,
    deliverable_ids: BTreeMap<Vec<(u8, u32)>, u32>,
    steps: BTreeMap<(View, ReplicaStateId, u32, u32), ReplicaSteps>,
    numbers: BTreeMap<GlobalState, usize>,
    /// Each visited state, with its predecessor and the step that led to it.
    visited: Vec<(GlobalState, usize, u8, ModelEvent)>,
    explored: HotStuffSearchResult,
}

/// Visits every state within the bound, stopping at the first violation.
#[must_use]
pub fn explore(bound: HotStuffSearchLimits) -> HotStuffSearchResult {
    let committee = committee(bound.protocol);
    let restarts = bound.restarts;
    let mut search = HotStuffSearch {
        bound,
        automaton: Automaton::new(Arc::clone(&committee), restarts),
        committee,
        sent_sets: vec![SentMessageIds::default()],
        sent_set_ids: BTreeMap::from([(SentMessageIds::default(), 0)]),
        pasts: vec![ClosedViews::default()],
        past_numbers: BTreeMap::from([(Vec::new(), 0)]),
        merged_states: BTreeMap::new(),
        deliverable_cache: BTreeMap::new(),
        signatures: RefCell::new(BTreeMap::new()),
        deliverable_ids: BTreeMap::new(),
        steps: BTreeMap::new(),
        numbers: BTreeMap::new(),
        visited: Vec::new(),
        explored: HotStuffSearchResult {
            states: 0,
            transitions: 0,
            depth: 0,
            local_states: 0,
            with_commits: 0,
            with_unlocks: 0,
            complete: false,
            violation: None,
        },
    };
    search.run();
    let HotStuffSearch { automaton, visited, mut explored, .. } = search;
    explored.states = visited.len();
    explored.local_states = automaton.state_count();
    explored
}

impl HotStuffSearch {
    fn run(&mut self) {
        let mut whole = GlobalState { view: View::new(1), ..GlobalState::default() };
        for at in self.honest_indices() {
            let step = self.automaton.start(at, 0);
            let (sent, broken) = self.record_sent(at, whole.view, 0, &step.sent);
            self.record_violation(broken);
            whole.replicas[usize::from(at)] = ReplicaEntry { state: step.to, sent };
        }
        self.visit(whole, 0, 0, ModelEvent::Timer);
        let (mut from, mut layer_ends) = (0, self.visited.len());
        while from < self.visited.len() && self.explored.violation.is_none() {
            if self.visited.len() > self.bound.most_states {
                return;
            }
            if from == layer_ends {
                self.explored.depth += 1;
                layer_ends = self.visited.len();
            }
            self.visit_successors(from);
            from += 1;
        }
        self.explored.complete = self.explored.violation.is_none();
    }

    /// Signs a statement with the key of replica `at`. The model holds all keys, but signs only what an
    /// honest replica has signed or a Byzantine replica could sign.
    fn sign(&self, at: u8, statement: Vec<u8>) -> Signature {
        let mut signatures = self.signatures.borrow_mut();
        *signatures.entry((at, statement)).or_insert_with_key(|(at, statement)| key(*at).sign(statement))
    }

    fn honest_indices(&self) -> Vec<u8> {
        (0..REPLICAS).filter(|at| !self.bound.byzantine.contains(at)).collect()
    }

    fn visit_successors(&mut self, from: usize) {
        let whole = self.visited[from].0;
        let received = self.deliverable_messages(&whole);
        for at in self.honest_indices() {
            for (event, state, output) in self.possible_steps(at, &whole, &received).iter() {
                self.explored.transitions += 1;
                let mut next = whole;
                let seat = &mut next.replicas[usize::from(at)];
                (seat.state, seat.sent) = (*state, *output);
                self.visit(next, from, at, *event);
            }
            if let Some((what, way)) = self.explored.violation.take() {
                let way = if way.is_empty() { self.trace_to(from) } else { way };
                self.explored.violation = Some((what, way));
                return;
            }
        }
        let extends_all =
            received.certified.get(&whole.view).is_some_and(|qc| qc.height.number() == qc.view.number());
        let may_end = whole.view.number() > self.bound.certified_views || extends_all;
        if whole.view.number() <= self.bound.views && may_end && can_enter_next_view(whole.view, &received) {
            let next = self.close_view(&whole, &received);
            self.visit(next, from, REPLICAS, ModelEvent::Timer);
        }
    }

    /// Finishes exploring the current view, and returns the global state at the start of the next view.
    fn close_view(&mut self, whole: &GlobalState, received: &DeliverableMessages) -> GlobalState {
        let view = whole.view;
        let mut past = ClosedViews { certified: received.certified.clone(), ..ClosedViews::default() };
        past.timed_out = received.timed_out.iter().filter(|tc| tc.view == view).cloned().collect();
        let certifies = |message: u32| match self.automaton.classify_message(message) {
            ViewStatement::Proposal(proposal) => {
                past.certified.values().any(|qc| qc.block == proposal.block.id())
            }
            ViewStatement::Vote(_) | ViewStatement::Timeout(_) | ViewStatement::Other => false,
        };
        if !self.bound.merges {
            past.proposals =
                received.messages.iter().copied().filter(|(_, message)| certifies(*message)).collect();
        }
        let mut next = *whole;
        for at in self.honest_indices() {
            let seat = &mut next.replicas[usize::from(at)];
            seat.sent = 0;
            if self.bound.merges {
                seat.state = self.canonical_state(at, view, seat.state);
            }
        }
        next.view = view.next();
        next.past = self.intern_closed_views(past);
        next
    }

    /// Returns the canonical state into which the search merges equivalent replica states. It is a
    /// just-restarted replica with the same lock, which voted for an arbitrary block in `view` and then timed
    /// that view out.
    fn canonical_state(&mut self, at: u8, view: View, state: ReplicaStateId) -> ReplicaStateId {
        let local = self.automaton.replica_state(state);
        let (high_qc, lock, restarts) =
            (local.core.high_qc().get().clone(), local.locked_view(), local.restarts);
        let likeness: MergeKey = (at, view, (high_qc.view, high_qc.block), lock, restarts);
        if let Some(known) = self.merged_states.get(&likeness) {
            return *known;
        }
        let genesis = QuorumCertificate::genesis(&self.committee);
        let block = |justify| Arc::new(Block::new(view, replica(leader(view)), justify, Payload::default()));
        // A vote locks on the view of the certificate in its block's parent. Neither block is ever certified.
        let parent = block(QuorumCertificate { view: lock, ..genesis.clone() });
        let voted = block(QuorumCertificate { height: parent.height(), block: parent.id(), ..genesis });
        let statement = statements::vote_statement(&self.committee, view, voted.height(), voted.id());
        let signature = self.sign(at, statement);
        let vote = Vote { view, height: voted.height(), block: voted.id(), voter: replica(at), signature };
        let signature = self.sign(at, statements::timeout_statement(&self.committee, view, high_qc.view));
        let timeout = Timeout { view, high_qc, entry: None, sender: replica(at), signature };
        let journal = vec![
            ConsensusRecord::Timeout(timeout),
            ConsensusRecord::Block(parent),
            ConsensusRecord::Block(voted),
            ConsensusRecord::Vote { vote, entry: VoteEntry::Justification, high_qc: None },
        ];
        let like = self.automaton.state_from_journal(at, journal, restarts);
        self.merged_states.insert(likeness, like);
        like
    }

    fn intern_closed_views(&mut self, past: ClosedViews) -> u32 {
        let mut print: Vec<(u8, u32)> = past.proposals.clone();
        for qc in past.certified.values() {
            let certificates = HighestCertificates { high_qc: qc.clone(), high_tc: None };
            print.push((0, self.automaton.intern_message(Message::Certificates(certificates))));
        }
        for tc in &past.timed_out {
            let certificates = HighestCertificates { high_qc: tc.high_qc.clone(), high_tc: Some(tc.clone()) };
            print.push((0, self.automaton.intern_message(Message::Certificates(certificates))));
        }
        let next = u32::try_from(self.pasts.len()).expect("the number of entries fits in a u32");
        let number = *self.past_numbers.entry(print).or_insert(next);
        if number == next {
            self.pasts.push(past);
        }
        number
    }

    /// Returns all steps of a replica that end with a new message in the current view.
    fn possible_steps(
        &mut self,
        at: u8,
        whole: &GlobalState,
        received: &DeliverableMessages,
    ) -> ReplicaSteps {
        let ReplicaEntry { state, sent, .. } = whole.replicas[usize::from(at)];
        let asked = (whole.view, state, sent, received.number);
        if let Some(steps) = self.steps.get(&asked) {
            return Rc::clone(steps);
        }
        let mut steps = Vec::new();
        let (mut silent, mut next) = (vec![state], 0);
        while let Some(state) = silent.get(next).copied() {
            next += 1;
            for event in self.possible_events(at, whole.view, state, received) {
                let now = if event == ModelEvent::Timer { TIMER_EXPIRY } else { Millis::ZERO };
                let step = self.automaton.step(state, now, event);
                let (says, broken) = self.record_sent(at, whole.view, sent, &step.sent);
                self.record_violation(broken);
                let broken = self.check_replica_state(at, step.to, received);
                self.record_violation(broken);
                if says != sent {
                    // Messages for a later view are explored when the search reaches that view.
                    let in_time = self.sent_sets[says as usize].newest_view() == Some(whole.view);
                    if in_time && whole.view.number() <= self.bound.views {
                        // After voting in the last view, a replica has nothing more to send.
                        let is_done = whole.view.number() == self.bound.views
                            && !self.sent_sets[says as usize].votes.is_empty();
                        let to = if self.bound.merges && is_done {
                            self.canonical_state(at, whole.view, step.to)
                        } else {
                            step.to
                        };
                        steps.push((event, to, says));
                    }
                } else if !silent.contains(&step.to)
                    && self.automaton.replica_state(step.to).core.view() <= whole.view
                {
                    silent.push(step.to);
                }
            }
        }
        steps.sort_by_key(|(_, to, says)| (*to, *says));
        steps.dedup_by_key(|(_, to, says)| (*to, *says));
        let steps: ReplicaSteps = steps.into();
        self.steps.insert(asked, Rc::clone(&steps));
        steps
    }

    /// Stores the invariant violation `broken`, unless one is already stored. The trace that led to it is
    /// added later by the caller.
    fn record_violation(&mut self, broken: Option<String>) {
        let kept = self.explored.violation.take();
        self.explored.violation = kept.or(broken.map(|what| (what, Vec::new())));
    }

    /// Returns the events that can happen to a replica next.
    fn possible_events(
        &mut self,
        at: u8,
        view: View,
        state: ReplicaStateId,
        received: &DeliverableMessages,
    ) -> Vec<ModelEvent> {
        let mut events: Vec<ModelEvent> = received
            .messages
            .iter()
            .map(|(from, message)| ModelEvent::Receive { from: *from, message: *message })
            .collect();
        let local = self.automaton.replica_state(state);
        // A replica that times out the last view sends nothing more within the bound.
        if local.is_timer_running() && view.number() < self.bound.views {
            events.push(ModelEvent::Timer);
        }
        if local.restarts < self.bound.restarts {
            events.push(ModelEvent::Restart);
        }
        if local.restarts == 0 && self.bound.forgets == Some(at) {
            events.push(ModelEvent::Forget);
        }
        if let Some((from, request)) = local.asked {
            events.extend(
                self.answer_block_request(request, received)
                    .map(|message| ModelEvent::Receive { from, message }),
            );
        }
        events
    }

    /// Builds the response to a block request. Returns `None` unless the requested block's certificate is
    /// deliverable, which it is for any request that a replica really sends.
    fn answer_block_request(&mut self, request: u32, received: &DeliverableMessages) -> Option<u32> {
        let Message::BlockRequest(request_of) = self.automaton.message_by_id(request).clone() else {
            return None;
        };
        let tip = received.certified.values().find(|qc| qc.block == request_of.target)?.clone();
        let mut blocks = Vec::new();
        let mut at = request_of.target;
        while let Some(block) =
            self.deliverable_block(at, received).filter(|block| block.height() > request_of.above)
        {
            at = block.parent();
            blocks.push(block);
        }
        blocks.reverse();
        Some(self.automaton.intern_message(Message::BlockResponse(BlockResponse { blocks, tip })))
    }

    /// Returns a block as it was proposed, with the exact certificate that is deliverable in this state.
    fn deliverable_block(&self, id: BlockId, received: &DeliverableMessages) -> Option<Arc<Block>> {
        let proposed = received.messages.iter().find_map(|(_, message)| {
            match self.automaton.classify_message(*message) {
                ViewStatement::Proposal(proposal) if proposal.block.id() == id => Some(&proposal.block),
                ViewStatement::Proposal(_)
                | ViewStatement::Vote(_)
                | ViewStatement::Timeout(_)
                | ViewStatement::Other => None,
            }
        });
        proposed.or_else(|| self.automaton.block(id)).cloned()
    }

    /// Adds a step's output to the replica's sent messages and checks for equivocation. Retransmissions for
    /// closed views are ignored.
    fn record_sent(
        &mut self,
        at: u8,
        view: View,
        before: u32,
        sent: &[ModelOutput],
    ) -> (u32, Option<String>) {
        let mut output = self.sent_sets[before as usize].clone();
        let mut first_broken = None;
        for ModelOutput { message, .. } in sent {
            let broken = match self.automaton.classify_message(*message) {
                ViewStatement::Vote(vote) if vote.view >= view => {
                    let newest = output.timeouts.keys().next_back();
                    let late = newest.is_some_and(|newest| *newest >= vote.view);
                    let new = !output.votes.contains_key(&vote.view);
                    let known = *output.votes.entry(vote.view).or_insert((vote.block, *message));
                    if known.0 != vote.block {
                        Some(format!("{at} signed two votes in view {}", vote.view))
                    } else {
                        (new && late).then(|| format!("{at} voted in view {} after timing it out", vote.view))
                    }
                }
                ViewStatement::Timeout(timeout) if timeout.view >= view => {
                    let known = *output.timeouts.entry(timeout.view).or_insert(*message);
                    (known != *message).then(|| format!("{at} signed two timeouts for view {}", timeout.view))
                }
                ViewStatement::Proposal(proposal) if proposal.block.view() >= view => {
                    let view = proposal.block.view();
                    let known = *output.proposals.entry(view).or_insert(*message);
                    (known != *message).then(|| format!("{at} signed two proposals for view {view}"))
                }
                ViewStatement::Proposal(_)
                | ViewStatement::Vote(_)
                | ViewStatement::Timeout(_)
                | ViewStatement::Other => None,
            };
            first_broken = first_broken.or(broken);
        }
        let next = u32::try_from(self.sent_sets.len()).expect("the number of entries fits in a u32");
        let number = *self.sent_set_ids.entry(output.clone()).or_insert(next);
        if number == next {
            self.sent_sets.push(output);
        }
        (number, first_broken)
    }

    fn visit(&mut self, whole: GlobalState, before: usize, at: u8, event: ModelEvent) {
        let number = self.visited.len();
        let new = *self.numbers.entry(whole).or_insert(number) == number;
        if new {
            self.visited.push((whole, before, at, event));
            let broken = self.check_global_state(&whole);
            self.record_violation(broken);
        }
        if let Some((what, way)) = self.explored.violation.take() {
            let way = if way.is_empty() { self.trace_to(self.numbers[&whole]) } else { way };
            self.explored.violation = Some((what, way));
        }
    }

    /// Checks the invariants over all sent messages, and returns the violation if any.
    fn check_global_state(&mut self, whole: &GlobalState) -> Option<String> {
        let received = self.deliverable_messages(whole);
        if received.broken.is_some() {
            return received.broken.clone();
        }
        let certified: Vec<_> = received.certified.values().collect();
        let replaced =
            |pair: &[&QuorumCertificate]| !self.automaton.is_descendant(pair[1].block, pair[0].block);
        self.explored.with_unlocks += usize::from(certified.windows(2).any(replaced));
        let (view, tip) = received.committed?;
        self.explored.with_commits += 1;
        certified.iter().find(|qc| qc.view > view && !self.automaton.is_descendant(qc.block, tip)).map(|qc| {
            format!("a block certified in view {} conflicts with the block committed in view {view}", qc.view)
        })
    }

    /// Checks the invariants of one reachable replica state, and returns the violation if any.
    fn check_replica_state(
        &self,
        at: u8,
        state: ReplicaStateId,
        received: &DeliverableMessages,
    ) -> Option<String> {
        let local = self.automaton.replica_state(state);
        if local.core.lost_journal_view().is_some() && self.bound.forgets != Some(at) {
            return Some(format!("{at} wrongly concluded that it lost its journal"));
        }
        let may_commit =
            |block| received.committed.is_some_and(|(_, tip)| self.automaton.is_descendant(tip, block));
        local
            .committed
            .iter()
            .find(|block| !may_commit(**block))
            .map(|block| format!("{at} committed {block:?} without certificates in enough consecutive views"))
    }

    fn trace_to(&self, number: usize) -> Vec<String> {
        let mut way = Vec::new();
        let mut at = number;
        while at != 0 {
            let (_, before, who, event) = self.visited[at];
            if who == REPLICAS {
                at = before;
                continue;
            }
            way.push(match event {
                ModelEvent::Receive { message, .. } => {
                    let words = WirePayload::Consensus(self.automaton.message_by_id(message).clone());
                    format!("{who} receives {}", describe(&words))
                }
                ModelEvent::Reaches(peer) => format!("{who} connects to {peer}"),
                ModelEvent::Timer => format!("{who} times out"),
                ModelEvent::Restart => format!("{who} restarts"),
                ModelEvent::Forget => format!("{who} restarts without its journal"),
            });
            at = before;
        }
        way.reverse();
        way
    }
}

/// Returns whether a certificate exists with which a replica can enter the next view.
fn can_enter_next_view(view: View, received: &DeliverableMessages) -> bool {
    received.certified.contains_key(&view) || received.timed_out.iter().any(|tc| tc.view == view)
}
