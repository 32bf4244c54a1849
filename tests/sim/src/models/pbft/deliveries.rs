//! Computes the messages that can be delivered to a PBFT replica, including all that Byzantine replicas can
//! add.
//!
//! Byzantine replicas vote for every block, claim any existing certificates in their view changes, start
//! their views with any view changes, and propose every prepared block plus two new blocks on each parent.
//! Invariant: a replica receives only as many votes as its peers cast or could cast, and a certificate only
//! if a quorum voted. The model picks the signers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    PbftSearchLimits,
    statement::{PbftBallot, PbftStatement, StatementSet, ViewChangeSummary, VotePhase},
};
use crate::{
    models::{
        QUORUM, REPLICAS,
        automaton::{Automaton, ModelEvent},
        key, leader, replica,
    },
    statements,
};
use quorate_consensus::{
    Block, BlockId, Command, Message, NewView, Payload, PbftMessage, PbftStatus, PrePrepare, PreparedBlock,
    QuorumCertificate, ViewChange, Vote,
};
use quorate_types::{Committee, Height, View};

/// A group of events delivered to a replica in one step.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum PbftDelivery {
    Local(ModelEvent),
    Proposal(PbftBallot),
    /// A block fabricated by a Byzantine primary: its view, its parent (`None` for genesis) and its command.
    Invention(View, Option<BlockId>, u8),
    /// The given number of votes from peers.
    Votes(VotePhase, PbftBallot, usize),
    Decision(PbftBallot),
    Block(BlockId),
    ViewChanges(View, Vec<ViewChangeSummary>),
    NewView(View, Vec<ViewChangeSummary>),
}

/// The votes, view changes and certificates aggregated from all replicas' statements.
#[derive(Debug)]
pub(super) struct StatementTally<'a> {
    bound: &'a PbftSearchLimits,
    voters: BTreeMap<(VotePhase, PbftBallot), Vec<u8>>,
    claims: Vec<(View, ViewChangeSummary)>,
    new_views: BTreeMap<View, &'a [ViewChangeSummary]>,
    pub(super) prepared: Vec<PbftBallot>,
    pub(super) decided: Vec<PbftBallot>,
}

impl<'a> StatementTally<'a> {
    pub(super) fn from_statements(whole: &'a [StatementSet], bound: &'a PbftSearchLimits) -> Self {
        let (mut voters, mut claims, mut new_views) = (BTreeMap::new(), Vec::new(), BTreeMap::new());
        for (at, signed) in (0..).zip(whole) {
            let mut count = |vote| voters.entry(vote).or_insert_with(|| bound.byzantine.clone()).push(at);
            for statement in signed.iter() {
                match statement {
                    PbftStatement::Prepare(ballot) => count((VotePhase::Prepare, *ballot)),
                    PbftStatement::Commit(ballot) => count((VotePhase::Commit, *ballot)),
                    PbftStatement::ViewChange(view, claim) => claims.push((*view, *claim)),
                    PbftStatement::NewView(view, claims) => new_views.extend([(*view, claims.as_slice())]),
                }
            }
        }
        let certified = |phase| {
            let quorums = voters.iter().filter(|((of, _), voters)| *of == phase && voters.len() >= QUORUM);
            quorums.map(|((_, ballot), _)| *ballot).collect()
        };
        let (prepared, decided) = (certified(VotePhase::Prepare), certified(VotePhase::Commit));
        Self { bound, voters, claims, new_views, prepared, decided }
    }

    /// Returns the ballots (blocks at a view and height) that at least one honest replica voted for in this
    /// phase.
    pub(super) fn ballots(&self, phase: VotePhase) -> impl Iterator<Item = PbftBallot> {
        self.voters.keys().filter(move |(of, _)| *of == phase).map(|(_, ballot)| *ballot)
    }

    fn deliveries_for(&self, at: u8) -> Vec<PbftDelivery> {
        let PbftSearchLimits { byzantine, views, heights, restarts, forgets } = self.bound;
        let mut all = vec![PbftDelivery::Local(ModelEvent::Timer)];
        all.extend((*restarts > 0).then_some(PbftDelivery::Local(ModelEvent::Restart)));
        all.extend((*forgets == Some(at)).then_some(PbftDelivery::Local(ModelEvent::Forget)));
        for ((phase, ballot), voters) in &self.voters {
            let peers = voters.iter().filter(|voter| **voter != at).count();
            all.push(PbftDelivery::Votes(*phase, *ballot, peers.min(QUORUM - 1)));
        }
        all.extend(
            self.decided.iter().flat_map(|it| [PbftDelivery::Decision(*it), PbftDelivery::Block(it.block)]),
        );
        for view in (1..=*views).map(View::new) {
            let choices = self.view_change_combinations(view);
            let mut of_peers = choices.iter().filter(|claims| claims.iter().all(|claim| claim.sender != at));
            if leader(view) == at {
                all.extend(of_peers.map(|claims| PbftDelivery::ViewChanges(view, claims.clone())));
                continue;
            }
            // A backup only counts view changes. Their certificates are delivered separately.
            let blank = peers(at, view).take(QUORUM - 1).map(|sender| ViewChangeSummary {
                sender,
                decided: None,
                prepared: None,
            });
            all.extend(of_peers.next().map(|_| PbftDelivery::ViewChanges(view, blank.collect())));
            if byzantine.contains(&leader(view)) {
                all.extend(choices.into_iter().map(|claims| PbftDelivery::NewView(view, claims)));
                let earlier = self.prepared.iter().filter(|it| it.view < view);
                all.extend(earlier.map(|it| PbftDelivery::Proposal(PbftBallot { view, ..*it })));
                let parents = self.ballots(VotePhase::Prepare).filter(|it| it.height.number() < *heights);
                for parent in parents.map(|it| Some(it.block)).chain([None]) {
                    all.extend([0, 1].map(|command| PbftDelivery::Invention(view, parent, command)));
                }
            } else {
                all.extend(
                    self.new_views.get(&view).map(|claims| PbftDelivery::NewView(view, claims.to_vec())),
                );
                all.extend(
                    self.ballots(VotePhase::Prepare).filter(|it| it.view == view).map(PbftDelivery::Proposal),
                );
            }
        }
        all
    }

    /// Returns every set of view-change messages for `view` whose number of distinct senders is the quorum
    /// size, or one less.
    fn view_change_combinations(&self, view: View) -> Vec<Vec<ViewChangeSummary>> {
        let earlier = |ballots: &[PbftBallot]| -> Vec<Option<PbftBallot>> {
            ballots.iter().filter(|it| it.view < view).copied().map(Some).chain([None]).collect()
        };
        let mut claims: Vec<_> =
            self.claims.iter().filter(|(of, _)| *of == view).map(|(_, it)| *it).collect();
        for decided in earlier(&self.decided) {
            let next = decided.map_or(Height::ZERO, |it| it.height).next();
            for prepared in
                earlier(&self.prepared).into_iter().filter(|it| it.is_none_or(|it| it.height == next))
            {
                claims.extend(self.bound.byzantine.iter().map(|at| ViewChangeSummary {
                    sender: *at,
                    decided,
                    prepared,
                }));
            }
        }
        claims.sort_unstable();
        let mut choices: Vec<Vec<ViewChangeSummary>> = vec![Vec::new()];
        for claim in claims {
            let open = choices
                .iter()
                .filter(|it| it.len() < QUORUM && it.iter().all(|it| it.sender != claim.sender));
            let longer: Vec<_> = open.map(|chosen| [chosen.as_slice(), &[claim]].concat()).collect();
            choices.extend(longer);
        }
        choices.retain(|chosen| chosen.len() + 1 >= QUORUM);
        choices
    }
}

/// Returns all replicas except `of`, starting with the view's primary, whose prepare vote is part of its
/// proposal.
fn peers(of: u8, view: View) -> impl Iterator<Item = u8> {
    (0..REPLICAS).map(move |after| (leader(view) + after) % REPLICAS).filter(move |peer| *peer != of)
}

/// A cache of the groups of signed messages that can be delivered to a replica in one step. Each group is
/// built once and identified by an index.
#[derive(Debug)]
pub(super) struct DeliveryCache {
    committee: Committee,
    numbers: BTreeMap<(u8, PbftDelivery), usize>,
    events: Vec<Vec<ModelEvent>>,
}

impl DeliveryCache {
    pub(super) fn new(committee: &Committee) -> Self {
        Self { committee: committee.clone(), numbers: BTreeMap::new(), events: Vec::new() }
    }

    /// Returns the IDs of all groups of messages that can be delivered to a replica in one step. IDs are not
    /// shared between replicas.
    pub(super) fn delivery_ids(
        &mut self,
        at: u8,
        received: &StatementTally<'_>,
        automaton: &mut Automaton,
    ) -> Vec<usize> {
        let number = |delivery| {
            *self.numbers.entry((at, delivery)).or_insert_with_key(|(_, delivery)| {
                let messages =
                    PeerSigner { committee: &self.committee, automaton, to: at }.build_messages(delivery);
                let from = (at + 1) % REPLICAS;
                let hears = |message| ModelEvent::Receive {
                    from,
                    message: automaton.intern_message(Message::Pbft(message)),
                };
                let local = if let PbftDelivery::Local(event) = delivery { Some(*event) } else { None };
                self.events.push(messages.into_iter().map(hears).chain(local).collect());
                self.events.len() - 1
            })
        };
        received.deliveries_for(at).into_iter().map(number).collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub(super) fn delivery_events(&self, delivery: usize) -> &[ModelEvent] {
        &self.events[delivery]
    }
}

/// A signer that uses a replica's peers' keys to sign the messages delivered to that replica. If a
/// certificate held the replica's own signature, the replica might conclude that it had lost its journal.
struct PeerSigner<'a> {
    committee: &'a Committee,
    automaton: &'a Automaton,
    to: u8,
}

impl PeerSigner<'_> {
    fn build_messages(&self, delivery: &PbftDelivery) -> Vec<PbftMessage> {
        match delivery {
            PbftDelivery::Local(_) => Vec::new(),
            PbftDelivery::Proposal(ballot) => vec![self.proposal(ballot.view, self.block(ballot.block))],
            PbftDelivery::Invention(view, parent, command) => {
                let mut link = QuorumCertificate::genesis(self.committee);
                if let Some(parent) = parent.map(|parent| self.block(parent)) {
                    (link.view, link.height, link.block) = (parent.view(), parent.height(), parent.id());
                }
                let payload = Payload::new(vec![Command::new([*command], []).expect("it is small")]);
                vec![self.proposal(*view, Arc::new(Block::new(*view, replica(leader(*view)), link, payload)))]
            }
            PbftDelivery::Votes(phase, ballot, count) => {
                let message =
                    if *phase == VotePhase::Prepare { PbftMessage::Prepare } else { PbftMessage::Commit };
                self.votes(*phase, *ballot).take(*count).map(message).collect()
            }
            PbftDelivery::Decision(ballot) => {
                let decided = self.certificate(VotePhase::Commit, *ballot);
                vec![PbftMessage::Status(PbftStatus { view: ballot.view, decided })]
            }
            PbftDelivery::Block(block) => vec![PbftMessage::Block(self.block(*block))],
            PbftDelivery::ViewChanges(view, claims) => {
                let changes =
                    claims.iter().map(|claim| PbftMessage::ViewChange(self.view_change(*view, claim)));
                let named = claims.iter().filter_map(|claim| claim.prepared);
                changes.chain(named.map(|it| PbftMessage::Block(self.block(it.block)))).collect()
            }
            PbftDelivery::NewView(view, claims) => {
                let changes: Vec<_> = claims.iter().map(|claim| self.view_change(*view, claim)).collect();
                let signature =
                    key(leader(*view)).sign(&statements::new_view_statement(self.committee, *view, &changes));
                vec![PbftMessage::NewView(NewView { view: *view, changes, signature })]
            }
        }
    }

    fn block(&self, id: BlockId) -> Arc<Block> {
        Arc::clone(self.automaton.block(id).expect("replicas vote only for what was proposed"))
    }

    fn proposal(&self, view: View, block: Arc<Block>) -> PbftMessage {
        let mut prepares =
            self.votes(VotePhase::Prepare, PbftBallot { view, height: block.height(), block: block.id() });
        PbftMessage::PrePrepare(PrePrepare {
            block,
            prepare: prepares.next().expect("the primary is a peer"),
        })
    }

    fn votes(
        &self,
        phase: VotePhase,
        PbftBallot { view, height, block }: PbftBallot,
    ) -> impl Iterator<Item = Vote> {
        let statement = if phase == VotePhase::Prepare {
            statements::prepare_statement
        } else {
            statements::vote_statement
        };
        let signed = statement(self.committee, view, height, block);
        peers(self.to, view).map(move |at| Vote {
            view,
            height,
            block,
            voter: replica(at),
            signature: key(at).sign(&signed),
        })
    }

    fn certificate(&self, phase: VotePhase, ballot: PbftBallot) -> QuorumCertificate {
        let mut signatures: Vec<_> =
            self.votes(phase, ballot).map(|vote| (vote.voter, vote.signature)).collect();
        signatures.sort_unstable();
        QuorumCertificate { view: ballot.view, height: ballot.height, block: ballot.block, signatures }
    }

    fn view_change(&self, view: View, claim: &ViewChangeSummary) -> ViewChange {
        let genesis = || QuorumCertificate::genesis(self.committee);
        let decided = claim.decided.map_or_else(genesis, |it| self.certificate(VotePhase::Commit, it));
        let prepared = claim.prepared.map(|it| PreparedBlock {
            header: self.block(it.block).header(),
            certificate: self.certificate(VotePhase::Prepare, it),
        });
        let signed = statements::view_change_statement(self.committee, view, &decided, prepared.as_ref());
        ViewChange {
            view,
            decided,
            prepared,
            sender: replica(claim.sender),
            signature: key(claim.sender).sign(&signed),
        }
    }
}
