//! The committee in a backtest: production monitors and control cycles that share one in-memory log, on
//! virtual time (rules BACKTEST-L1 to BACKTEST-L4).
//!
//! There is no consensus protocol, network or disk; each is modelled as a delay. Invariant: no event runs
//! early, and events with the same time run in the order in which they were scheduled.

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

/// The time that an endorsement takes between two replicas, typical for a link within one region.
const LINK: Millis = Millis::new(20);

/// The time from submitting a command to committing it: two consensus views, each with a few regional round
/// trips and disk flushes.
const ORDERING: Millis = Millis::new(100);

/// The maximum number of heads for which the certifying replicas are tracked. A few per shard are needed,
/// until all replicas have certified them.
const MAX_TOLD_HEADS: usize = 1_024;

/// An event that is scheduled for the committee.
#[derive(Debug)]
enum Event {
    /// All replicas check their timers.
    Beat,
    /// An endorsement reaches every replica except its sender.
    Endorsed(ReplicaIndex, Box<Endorsement>),
    /// All submitted commands are committed as one block.
    Commit,
}

/// A notification from the committee to the backtest loop.
#[derive(Debug)]
pub(crate) enum News {
    /// A control cycle ran at the first replica.
    Decided(Box<Decided>),
    /// A new head of a shard is certified at enough replicas to include an honest one.
    Head(Shard),
    /// The first replica applied a change to its replicated state.
    Changed(Box<Change>),
}

#[derive(Debug)]
struct Replica {
    cycle: Cycle,
    monitor: Monitor,
    feed: Feed,
    reporting: Reporting,
}

/// All replicas of a backtest and their shared log.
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
    /// Creates a committee that starts ingesting at `begin`, which is the start of a window.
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

    /// Ingests the batch at every replica (BACKTEST-L1).
    pub(crate) fn ingest(&mut self, batch: &Batch, now: UnixMillis) {
        for replica in &mut self.replicas {
            replica.monitor.ingest(batch, now);
        }
    }

    /// Submits a command to be committed in the next block.
    pub(crate) fn submit(&mut self, command: EncodedCommand, now: UnixMillis) {
        if self.submitted.is_empty() {
            self.schedule(now.plus(ORDERING), Event::Commit);
        }
        self.submitted.push(command);
    }

    /// Returns the time of the next event.
    pub(crate) fn next(&self) -> UnixMillis {
        // A tick is always scheduled.
        self.events.first_key_value().map_or(UnixMillis::new(u64::MAX), |((at, _), _)| *at)
    }

    /// Runs the next event and returns the resulting notifications.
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
                    // All replicas are honest here, and a rejected endorsement would only be missing from the
                    // quorum.
                    let _ = replica.cycle.receive(from, Endorsement::clone(&endorsement));
                }
            }
            Event::Commit => self.commit(),
        }
        self.collect(now);
        std::mem::take(&mut self.news)
    }

    /// Returns the replicas' feeds, which agents poll.
    pub(crate) fn feeds(&self) -> impl Iterator<Item = &Feed> + Clone {
        self.replicas.iter().map(|replica| &replica.feed)
    }

    /// Returns the root hash of the first replica's state.
    pub(crate) fn state_root(&self) -> Digest {
        self.replicas.first().map_or(Digest::ZERO, |replica| replica.cycle.root())
    }

    fn schedule(&mut self, at: UnixMillis, event: Event) {
        self.events.insert((at, self.begun), event);
        self.begun += 1;
    }

    /// Reports the windows whose grace period is over, then runs the control cycle's timers (BACKTEST-L2).
    fn beat(&mut self, place: usize, now: UnixMillis) {
        let replica = &mut self.replicas[place];
        while let Some(window) = replica.reporting.due(now) {
            let closed = replica.monitor.close(window).expect("windows are closed once, in order");
            replica.cycle.report(window, closed.summary, &closed.unseen, now);
        }
        replica.cycle.tick(now);
    }

    /// Commits all submitted commands as one block, in submission order (BACKTEST-L3).
    fn commit(&mut self) {
        let commands = std::mem::take(&mut self.submitted).into_iter().map(|command| {
            Command::new(command.head, command.body)
                .expect("commands from a control cycle are within the size limit")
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
                // The oldest tracked head has reached every replica by now.
                while self.told_heads.len() > MAX_TOLD_HEADS {
                    self.told_heads.pop_first();
                }
            }
            // No message is lost in a backtest, and replicas that apply the same log never diverge.
            Output::Seal(_)
            | Output::PlanCertified(_)
            | Output::AdviceCertified { .. }
            | Output::Alarm(_)
            | Output::Decided(_) => {}
        }
    }
}
