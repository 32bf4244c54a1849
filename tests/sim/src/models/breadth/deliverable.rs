//! Computes the deliverable messages from those sent: the certificates that honest and Byzantine votes and
//! timeouts can form, and every proposal that a Byzantine leader can make.
//!
//! This module changes no replica state. Invariant: every certificate verifies, and none needs a signature
//! that an honest replica did not make. The exception is that with merged replicas, one quorum's certificate
//! represents all equivalent ones.

use std::{collections::BTreeMap, rc::Rc, sync::Arc};

use super::{DeliverableMessages, GlobalState, HotStuffSearch};
use crate::{
    models::{QUORUM, REPLICAS, automaton::ViewStatement, index_of, leader, replica},
    statements,
};
use quorate_consensus::{
    Block, BlockId, Command, HighestCertificates, Message, Payload, Proposal, QuorumCertificate,
    SignedTimeoutView, TimeoutCertificate,
};
use quorate_types::{Protocol, ReplicaIndex, Signature, View};

impl HotStuffSearch {
    /// Returns the messages that can be delivered in a global state.
    pub(super) fn deliverable_messages(&mut self, whole: &GlobalState) -> Rc<DeliverableMessages> {
        let sent = whole.replicas.map(|seat| seat.sent);
        if let Some(received) = self.deliverable_cache.get(&(whole.view, whole.past, sent)) {
            return Rc::clone(received);
        }
        let past = self.pasts[whole.past as usize].clone();
        let (newly_certified, broken) = self.formable_certificates(sent);
        let mut certified = past.certified;
        certified.extend(newly_certified);
        let mut messages = Vec::new();
        let loudest = *self.bound.byzantine.first().unwrap_or(&0);
        let genesis = QuorumCertificate::genesis(&self.committee);
        // Certificates of the current view end it, so they are delivered only after it is closed.
        for qc in certified.range(..whole.view).map(|(_, qc)| qc) {
            let certificates = HighestCertificates { high_qc: qc.clone(), high_tc: None };
            messages.push((loudest, self.automaton.intern_message(Message::Certificates(certificates))));
        }
        let mut timed_out = past.timed_out;
        timed_out.extend(self.timeout_certificates(whole.view, sent, &certified));
        messages.extend(past.proposals);
        for tc in timed_out.iter().filter(|tc| tc.view < whole.view) {
            let certificates = HighestCertificates { high_qc: genesis.clone(), high_tc: Some(tc.clone()) };
            messages.push((loudest, self.automaton.intern_message(Message::Certificates(certificates))));
        }
        for at in self.honest_indices() {
            let proposals = self.sent_sets[sent[usize::from(at)] as usize].proposals.values();
            messages.extend(proposals.map(|proposal| (at, *proposal)));
        }
        for proposal in self.byzantine_proposals(whole.view, &genesis, &certified, &timed_out) {
            let from = index_of(proposal.block.proposer());
            messages.push((from, self.automaton.intern_message(Message::Proposal(proposal))));
        }
        let next = u32::try_from(self.deliverable_ids.len()).expect("the number of entries fits in a u32");
        let number = *self.deliverable_ids.entry(messages.clone()).or_insert(next);
        let committed = self.latest_committed_block(&certified);
        let received =
            Rc::new(DeliverableMessages { number, messages, certified, timed_out, committed, broken });
        self.deliverable_cache.insert((whole.view, whole.past, sent), Rc::clone(&received));
        received
    }

    /// Returns the certificates that honest and Byzantine votes can form, and a violation if a view has more
    /// than one.
    fn formable_certificates(
        &self,
        sent: [u32; REPLICAS as usize],
    ) -> (BTreeMap<View, QuorumCertificate>, Option<String>) {
        let mut votes: BTreeMap<(View, BlockId), Vec<(ReplicaIndex, Signature)>> = BTreeMap::new();
        for at in self.honest_indices() {
            for (view, (block, message)) in &self.sent_sets[sent[usize::from(at)] as usize].votes {
                if let ViewStatement::Vote(vote) = self.automaton.classify_message(*message) {
                    votes.entry((*view, *block)).or_default().push((vote.voter, vote.signature));
                }
            }
        }
        let mut certified = BTreeMap::new();
        let mut broken = None;
        for ((view, block), mut signatures) in votes {
            if signatures.len() + self.bound.byzantine.len() < QUORUM {
                continue;
            }
            let height = self
                .automaton
                .block(block)
                .expect("honest replicas only vote for blocks that they have")
                .height();
            let statement = statements::vote_statement(&self.committee, view, height, block);
            if self.bound.merges {
                let first = (0..REPLICAS).take(QUORUM);
                signatures = first.map(|at| (replica(at), self.sign(at, statement.clone()))).collect();
            } else {
                signatures.truncate(QUORUM.saturating_sub(self.bound.byzantine.len()));
                let theirs = self.bound.byzantine.iter();
                signatures.extend(theirs.map(|at| (replica(*at), self.sign(*at, statement.clone()))));
                signatures.sort_unstable();
                signatures.truncate(QUORUM);
            }
            let qc = QuorumCertificate { view, height, block, signatures };
            if certified.insert(view, qc).is_some() {
                broken = Some(format!("two blocks are certified in view {view}"));
            }
        }
        (certified, broken)
    }

    /// Returns the latest block with a certified child in the next view. Chained HotStuff also requires a
    /// grandchild in the view after that.
    fn latest_committed_block(
        &self,
        certified: &BTreeMap<View, QuorumCertificate>,
    ) -> Option<(View, BlockId)> {
        let descendants = if self.bound.protocol == Protocol::ChainedHotStuff { 2 } else { 1 };
        certified.values().rev().find_map(|qc| {
            (0..descendants).try_fold((qc.view, qc.block), |(view, block), _| {
                let justify = self.automaton.block(block)?.justify();
                let consecutive = justify.view != View::ZERO && justify.view.next() == view;
                consecutive.then_some((justify.view, justify.block))
            })
        })
    }

    /// Returns the timeout certificates that the timeouts can form, one for each possible highest QC.
    fn timeout_certificates(
        &self,
        view: View,
        sent: [u32; REPLICAS as usize],
        certified: &BTreeMap<View, QuorumCertificate>,
    ) -> Vec<TimeoutCertificate> {
        let honest: Vec<SignedTimeoutView> = self
            .honest_indices()
            .into_iter()
            .filter_map(|at| self.sent_sets[sent[usize::from(at)] as usize].timeouts.get(&view))
            .filter_map(|message| match self.automaton.classify_message(*message) {
                ViewStatement::Timeout(timeout) => Some(SignedTimeoutView {
                    signer: timeout.sender,
                    high_qc_view: timeout.high_qc.view,
                    signature: timeout.signature,
                }),
                ViewStatement::Proposal(_) | ViewStatement::Vote(_) | ViewStatement::Other => None,
            })
            .collect();
        let genesis = QuorumCertificate::genesis(&self.committee);
        let claims = [&genesis].into_iter().chain(certified.range(..view).map(|(_, qc)| qc));
        let mut by_highest = BTreeMap::new();
        for (claim, chosen) in claims.flat_map(|claim| subsets(&honest).map(move |chosen| (claim, chosen))) {
            let missing = QUORUM.saturating_sub(chosen.len());
            if missing > self.bound.byzantine.len() || chosen.len() > QUORUM {
                continue;
            }
            let mut timeouts = chosen;
            let statement = statements::timeout_statement(&self.committee, view, claim.view);
            for at in self.bound.byzantine.iter().take(missing) {
                let signature = self.sign(*at, statement.clone());
                timeouts.push(SignedTimeoutView {
                    signer: replica(*at),
                    high_qc_view: claim.view,
                    signature,
                });
            }
            timeouts.sort_unstable_by_key(|timeout| timeout.signer);
            let highest = timeouts.iter().map(|timeout| timeout.high_qc_view).max().unwrap_or_default();
            if self.bound.merges {
                let statement = statements::timeout_statement(&self.committee, view, highest);
                let signed = |at| SignedTimeoutView {
                    signer: replica(at),
                    high_qc_view: highest,
                    signature: self.sign(at, statement.clone()),
                };
                timeouts = (0..REPLICAS).take(QUORUM).map(signed).collect();
            }
            let known = if highest == View::ZERO { Some(&genesis) } else { certified.get(&highest) };
            if let Some(high_qc) = known {
                let high_qc = high_qc.clone();
                by_highest.entry(highest).or_insert(TimeoutCertificate { view, timeouts, high_qc });
            }
        }
        by_highest.into_values().collect()
    }

    /// Returns every proposal that a Byzantine leader can make: two blocks on each certificate, with each
    /// timeout certificate or none.
    fn byzantine_proposals(
        &self,
        view: View,
        genesis: &QuorumCertificate,
        certified: &BTreeMap<View, QuorumCertificate>,
        timed_out: &[TimeoutCertificate],
    ) -> Vec<Proposal> {
        let mut proposals = Vec::new();
        let at = leader(view);
        if view.number() <= self.bound.views && self.bound.byzantine.contains(&at) {
            let entries: Vec<Option<&TimeoutCertificate>> =
                timed_out.iter().filter(|tc| tc.view < view).map(Some).chain([None]).collect();
            for justify in [genesis].into_iter().chain(certified.range(..view).map(|(_, qc)| qc)) {
                for text in ["one", "other"] {
                    let command = Command::new(text.as_bytes().to_vec(), Vec::new()).expect("it is small");
                    let payload = Payload::new(vec![command]);
                    let block = Arc::new(Block::new(view, replica(at), justify.clone(), payload));
                    proposals.extend(entries.iter().map(|entry| {
                        let sent = statements::proposal_statement(
                            &self.committee,
                            view,
                            block.id(),
                            justify,
                            *entry,
                        );
                        let signature = self.sign(at, sent);
                        Proposal { block: Arc::clone(&block), entry: entry.cloned(), signature }
                    }));
                }
            }
        }
        proposals
    }
}

fn subsets(of: &[SignedTimeoutView]) -> impl Iterator<Item = Vec<SignedTimeoutView>> {
    (0..1_usize << of.len()).map(|bits| {
        let chosen = of.iter().enumerate().filter(|(index, _)| bits >> index & 1 == 1);
        chosen.map(|(_, timeout)| *timeout).collect()
    })
}
