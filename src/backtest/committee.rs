//! The committee of a backtest: production monitors and control cycles behind one log in memory, on virtual time
//! (rules BACKTEST-L1 to BACKTEST-L4).
//!
//! It runs no consensus protocol, no network and no disk: what these take is a delay here. Invariant: nothing
//! happens before its time, and things of one moment happen in the order in which they were begun.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::keys::Keys;
use quorate_consensus::{Block, Command, Payload, QuorumCertificate, certify::Endorsement};
use quorate_cycle::{Cycle, CycleConfig, Decided, Output, Reporting};
use quorate_documents::{
    certified::Certified,
    genesis::{Genesis, GenesisError},
    root::VerifiedRoot,
};
use quorate_execute::feed::Feed;
use quorate_knowledge::log::{change::Change, command::EncodedCommand};
use quorate_monitor::{Batch, Monitor, MonitorParameters};
use quorate_types::{Digest, HeadNumber, Millis, ReplicaIndex, Shard, UnixMillis, View};

/// How long an endorsement travels between two replicas: a regional link.
const LINK: Millis = Millis::new(20);

/// How long a command waits until it is committed: two views of some round trips and flushes over such links.
const ORDERING: Millis = Millis::new(100);

/// The most heads of which it is remembered who certified them: some per shard, until all replicas have.
const MAX_TOLD_HEADS: usize = 1_024;

/// Something that happens to the committee at its time.
#[derive(Debug)]
enum Event {
    /// All replicas look at their clocks.
    Beat,
    /// An endorsement reaches everybody but its sender.
    Endorsed(ReplicaIndex, Box<Endorsement>),
    /// What was submitted is committed as one block.
    Commit,
}

/// What the loop outside has to know, in order.
#[derive(Debug)]
pub(crate) enum News {
    /// A control cycle ran at the first replica.
    Decided(Box<Decided>),
    /// A new head of a shard is certified at so many replicas that one is honest.
    Head(Shard),
    /// The first replica folded a change.
    Changed(Box<Change>),
}

#[derive(Debug)]
struct Replica {
    cycle: Cycle,
    monitor: Monitor,
    feed: Feed,
    reporting: Reporting,
}

/// All replicas, and the log between them.
#[derive(Debug)]
pub(crate) struct Committee {
    replicas: Vec<Replica>,
    needed: usize,
    tip: QuorumCertificate,
    submitted: Vec<EncodedCommand>,
    events: BTreeMap<(UnixMillis, u64), Event>,
    begun: u64,
    beat: Millis,
    news: Vec<News>,
    told_heads: BTreeMap<(HeadNumber, Shard), BTreeSet<ReplicaIndex>>,
    #[cfg(test)]
    pub(crate) ordered: Vec<Command>,
}

impl Committee {
    /// A committee that begins to listen at this moment, the start of a window.
    pub(crate) fn new(
        genesis: &Genesis,
        keys: &Keys,
        root: &VerifiedRoot,
        begin: UnixMillis,
    ) -> Result<Self, GenesisError> {
        let committee = Arc::new(root.committee().clone());
        let parameters = &genesis.parameters;
        let replicas = committee.replicas().zip(&keys.replicas).map(|(me, key)| {
            let cycle = Cycle::new(CycleConfig {
                former: Vec::new(),
                genesis: genesis.clone(),
                committee: Arc::clone(&committee),
                operators: root.operators().clone(),
                me,
                key: key.clone(),
            })?;
            let mut monitor = Monitor::new(MonitorParameters::of(genesis.rules, parameters), begin);
            monitor.select(Arc::clone(cycle.state().selection()));
            Ok(Replica {
                cycle,
                monitor,
                feed: Feed::new(root.clone(), genesis.targets.iter().map(|target| target.id.clone())),
                reporting: Reporting::resume_after(None, *parameters, begin),
            })
        });
        let mut this = Self {
            replicas: replicas.collect::<Result<_, GenesisError>>()?,
            needed: committee.size().one_honest(),
            tip: QuorumCertificate::genesis(&committee),
            submitted: Vec::new(),
            events: BTreeMap::new(),
            begun: 0,
            beat: Reporting::beat(parameters),
            news: Vec::new(),
            told_heads: BTreeMap::new(),
            #[cfg(test)]
            ordered: Vec::new(),
        };
        this.schedule(begin, Event::Beat);
        Ok(this)
    }

    /// BACKTEST-L1: every replica's door takes the batch.
    pub(crate) fn ingest(&mut self, batch: &Batch, now: UnixMillis) {
        for replica in &mut self.replicas {
            replica.monitor.ingest(batch, now);
        }
    }

    /// Has a command ordered.
    pub(crate) fn submit(&mut self, command: EncodedCommand, now: UnixMillis) {
        if self.submitted.is_empty() {
            self.schedule(now.plus(ORDERING), Event::Commit);
        }
        self.submitted.push(command);
    }

    /// When the next thing happens.
    pub(crate) fn next(&self) -> UnixMillis {
        // There always is a next beat.
        self.events.first_key_value().map_or(UnixMillis::new(u64::MAX), |((at, _), _)| *at)
    }

    /// Lets the next thing happen and gives what is to be known of it.
    pub(crate) fn advance(&mut self) -> Vec<News> {
        let Some(((now, _), event)) = self.events.pop_first() else { return Vec::new() };
        match event {
            Event::Beat => {
                for place in 0..self.replicas.len() {
                    self.beat(place, now);
                }
                self.schedule(now.plus(self.beat), Event::Beat);
            }
            Event::Endorsed(from, endorsement) => {
                for (_, replica) in (0..).zip(&mut self.replicas).filter(|(place, _)| *place != from.place())
                {
                    // Replicas are honest here; one that was refused would only be missing.
                    let _ = replica.cycle.receive(from, Endorsement::clone(&endorsement));
                }
            }
            Event::Commit => self.commit(),
        }
        self.collect(now);
        std::mem::take(&mut self.news)
    }

    /// What an agent asks the replicas for.
    pub(crate) fn feeds(&self) -> impl Iterator<Item = &Feed> + Clone {
        self.replicas.iter().map(|replica| &replica.feed)
    }

    /// The root of the first replica's state.
    pub(crate) fn state_root(&self) -> Digest {
        self.replicas.first().map_or(Digest::ZERO, |replica| replica.cycle.root())
    }

    fn schedule(&mut self, at: UnixMillis, event: Event) {
        self.events.insert((at, self.begun), event);
        self.begun += 1;
    }

    /// BACKTEST-L2: reports windows whose grace is over, then lets the cycle's own timers pass.
    fn beat(&mut self, place: usize, now: UnixMillis) {
        let replica = &mut self.replicas[place];
        while let Some(window) = replica.reporting.due(now) {
            let closed = replica.monitor.close(window).expect("windows are closed once, in order");
            replica.cycle.report(window, closed.summary, &closed.unseen, now);
        }
        replica.cycle.tick(now);
    }

    /// BACKTEST-L3: everything that was submitted is one block, in the order of submission.
    fn commit(&mut self) {
        let commands = std::mem::take(&mut self.submitted).into_iter().map(|command| {
            Command::new(command.head, command.body).expect("a cycle's own commands are small enough")
        });
        let view = View::new(self.tip.view.number() + 1);
        let payload = Payload::new(commands.collect());
        #[cfg(test)]
        self.ordered.extend_from_slice(payload.commands());
        let block = Arc::new(Block::new(view, ReplicaIndex::new(0), self.tip.clone(), payload));
        self.tip =
            QuorumCertificate { view, height: block.height(), block: block.id(), signatures: Vec::new() };
        for replica in &mut self.replicas {
            replica.cycle.commit(&block);
        }
    }

    fn collect(&mut self, now: UnixMillis) {
        for place in 0..self.replicas.len() {
            let me = ReplicaIndex::new(u16::try_from(place).expect("a committee has at most 100 replicas"));
            while let Some(output) = self.replicas[place].cycle.poll_output() {
                self.carry_out(me, output, now);
            }
        }
    }

    fn carry_out(&mut self, me: ReplicaIndex, output: Output, now: UnixMillis) {
        let is_first = me.place() == 0;
        match output {
            Output::Submit(command) => self.submit(command, now),
            Output::Endorse(endorsement) => {
                self.schedule(now.plus(LINK), Event::Endorsed(me, Box::new(endorsement)));
            }
            Output::Folded(folded) => {
                for change in folded.changes {
                    if let Change::PlanLogged(certified) = &change {
                        self.replicas[me.as_usize()].feed.log_plan(Certified::clone(certified));
                    }
                    if is_first {
                        self.news.push(News::Changed(Box::new(change)));
                    }
                }
            }
            Output::Decided(decided) if is_first => self.news.push(News::Decided(Box::new(decided))),
            Output::HeadCertified(head) => {
                let (number, shard) = (head.document().number, head.document().shard);
                self.replicas[me.as_usize()].feed.publish_head(*head);
                let at = self.told_heads.entry((number, shard)).or_default();
                if at.insert(me) && at.len() == self.needed {
                    self.news.push(News::Head(shard));
                }
                // A head that is so much older has reached everybody.
                while self.told_heads.len() > MAX_TOLD_HEADS {
                    self.told_heads.pop_first();
                }
            }
            // Nothing is lost here, and replicas that fold one log in one order do not disagree.
            Output::Seal(_)
            | Output::PlanCertified(_)
            | Output::AdviceCertified { .. }
            | Output::Alarm(_)
            | Output::Decided(_) => {}
        }
    }
}
