//! The committee in a backtest: production monitors and control cycles that share one in-memory log, on
//! virtual time (rules BACKTEST-L1 to BACKTEST-L4).
//!
//! There is no consensus protocol, network or disk; each is modelled as a delay. Invariant: no event runs
//! early, and events with the same time run in the order in which they were scheduled.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::keys::BacktestKeys;
use quorate_consensus::{Block, Command, CommittedBlock, Payload, QuorumCertificate, certify::Endorsement};
use quorate_cycle::{
    Cycle, CycleConfig, CycleDriver, CycleResult, DriverOutput, DriverStart, OutgoingBatch, RecentVetoes,
    ReportSchedule, VetoedChange,
};
use quorate_documents::{
    certified::Certified,
    genesis::{Genesis, GenesisError},
    head::Head,
    root::VerifiedRoot,
};
use quorate_execute::feed::Feed;
use quorate_knowledge::{
    log::{change::FoldChange, command::EncodedCommand},
    windows::selection::SeriesSelection,
};
use quorate_monitor::{Batch, IngestOutcome, Monitor, MonitorParameters, PolicyReads, WindowResult};
use quorate_types::{Digest, HeadNumber, Millis, ReplicaIndex, Shard, UnixMillis, View, WindowIndex};

/// The time that one replica's signature on a plan or head takes to reach another replica, typical for a link
/// within one region.
const LINK_DELAY: Millis = Millis::new(20);

/// The time from submitting a command to committing it: two consensus views, each with a few regional round
/// trips and disk flushes.
const COMMIT_DELAY: Millis = Millis::new(100);

/// The maximum number of heads for which the backtest records which replicas have certified them. A head's
/// record is dropped once all replicas have certified it, so a few records per shard are enough.
const MAX_TRACKED_HEADS: usize = 1_024;

#[derive(Debug)]
enum BacktestCommitteeEvent {
    /// All replicas check their timers.
    Tick,
    /// One replica's signature on a plan or head reaches every other replica.
    Endorsed(ReplicaIndex, Box<Endorsement>),
    /// All submitted commands are committed as one block.
    Commit,
}

#[derive(Debug)]
pub(crate) enum CommitteeNotification {
    /// A control cycle ran at the first replica.
    Decided(Box<CycleResult>),
    /// A veto started to apply in that cycle.
    Vetoed(Box<VetoedChange>),
    /// A new head of a shard is certified at enough replicas to include an honest one.
    Head(Shard),
    /// The first replica applied a change to its replicated state.
    Changed(Box<FoldChange>),
}

/// What the committee must produce.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommitteeOutput {
    Everything,
    /// Only findings and plans. It requires a committee of one, whose windows are provided.
    Decisions,
}

#[derive(Debug)]
struct BacktestReplica {
    driver: CycleDriver,
    /// `None` if the windows are provided.
    monitor: Option<Monitor>,
    feed: Feed,
}

/// All replicas of a backtest and their shared log.
#[derive(Debug)]
pub(crate) struct BacktestCommittee {
    replicas: Vec<BacktestReplica>,
    one_honest: usize,
    tip: QuorumCertificate,
    submitted: Vec<EncodedCommand>,
    events: BTreeMap<(UnixMillis, u64), BacktestCommitteeEvent>,
    next_event_seq: u64,
    tick_interval: Millis,
    notifications: Vec<CommitteeNotification>,
    vetoes: RecentVetoes,
    head_certifiers: BTreeMap<(HeadNumber, Shard), BTreeSet<ReplicaIndex>>,
    /// The windows that were closed elsewhere, and are not reported yet.
    provided: BTreeMap<WindowIndex, WindowResult>,
    #[cfg(test)]
    pub(crate) ordered: Vec<Command>,
}

impl BacktestCommittee {
    /// Creates a committee that starts ingesting at `begin`, which is the start of a window.
    pub(crate) fn new(
        genesis: &Genesis,
        keys: &BacktestKeys,
        root: &VerifiedRoot,
        begin: UnixMillis,
        output: CommitteeOutput,
    ) -> Result<Self, GenesisError> {
        let committee = Arc::new(root.committee().clone());
        let parameters = &genesis.parameters;
        let replicas = committee.replicas().zip(&keys.replicas).map(|(me, key)| {
            let mut cycle = Cycle::new(CycleConfig {
                former: Vec::new(),
                genesis: genesis.clone(),
                committee: Arc::clone(&committee),
                operators: root.operators().clone(),
                me,
                key: key.clone(),
            })?;
            // A replay of recorded metrics needs only decisions, and gets its windows from outside.
            if output == CommitteeOutput::Decisions {
                cycle.use_for_backtest();
            }
            let monitor = (output == CommitteeOutput::Everything)
                .then(|| new_monitor(genesis, Arc::clone(cycle.state().selection()), begin));
            let mut driver = CycleDriver::new(cycle, DriverStart::default(), begin);
            // There is no journal to replay.
            driver.finish_replay(begin);
            Ok(BacktestReplica {
                driver,
                monitor,
                feed: Feed::new(root.clone(), genesis.targets.iter().map(|target| target.id.clone())),
            })
        });
        let mut this = Self {
            replicas: replicas.collect::<Result<_, GenesisError>>()?,
            one_honest: committee.size().weak_quorum(),
            tip: QuorumCertificate::genesis(&committee),
            submitted: Vec::new(),
            events: BTreeMap::new(),
            next_event_seq: 0,
            tick_interval: ReportSchedule::check_interval(parameters),
            notifications: Vec::new(),
            vetoes: RecentVetoes::default(),
            head_certifiers: BTreeMap::new(),
            provided: BTreeMap::new(),
            #[cfg(test)]
            ordered: Vec::new(),
        };
        this.schedule(begin, BacktestCommitteeEvent::Tick);
        Ok(this)
    }

    /// Ingests the batch at every replica (BACKTEST-L1).
    pub(crate) fn ingest(&mut self, batch: &Batch, now: UnixMillis) -> IngestOutcome {
        let mut outcome = IngestOutcome::default();
        for monitor in self.replicas.iter_mut().flat_map(|replica| &mut replica.monitor) {
            outcome = monitor.ingest(batch, now);
        }
        outcome
    }

    /// Provides a window for the only replica to report, before it is due.
    pub(crate) fn provide_window(&mut self, closed: WindowResult) {
        self.provided.insert(closed.window, closed);
    }

    pub(crate) fn policies_with_symptom(&self) -> impl Iterator<Item = &str> {
        self.replicas[0].driver.cycle().policies_with_symptom()
    }

    /// Submits a command to be committed in the next block.
    pub(crate) fn submit(&mut self, command: EncodedCommand, now: UnixMillis) {
        if self.submitted.is_empty() {
            self.schedule(now.plus(COMMIT_DELAY), BacktestCommitteeEvent::Commit);
        }
        self.submitted.push(command);
    }

    pub(crate) fn next_event_at(&self) -> UnixMillis {
        // A tick is always scheduled.
        self.events.first_key_value().map_or(UnixMillis::new(u64::MAX), |((at, _), _)| *at)
    }

    /// Runs the next event and returns the resulting notifications.
    pub(crate) fn advance(&mut self) -> Vec<CommitteeNotification> {
        let Some(((now, _), event)) = self.events.pop_first() else { return Vec::new() };
        match event {
            BacktestCommitteeEvent::Tick => {
                for replica in &mut self.replicas {
                    replica.driver.handle_tick(now);
                }
                self.schedule(now.plus(self.tick_interval), BacktestCommitteeEvent::Tick);
            }
            BacktestCommitteeEvent::Endorsed(from, endorsement) => {
                for (index, replica) in self.replicas.iter_mut().enumerate() {
                    if index == from.as_usize() {
                        continue;
                    }
                    // All replicas are honest here, and a rejected endorsement would only be missing from the
                    // quorum.
                    let _ = replica.driver.handle_endorsement(from, Endorsement::clone(&endorsement));
                }
            }
            BacktestCommitteeEvent::Commit => self.commit(),
        }
        self.drain_outputs(now);
        std::mem::take(&mut self.notifications)
    }

    /// Returns each replica's feed: the heads and plans that it serves to agents.
    pub(crate) fn feeds(&self) -> impl Iterator<Item = &Feed> + Clone {
        self.replicas.iter().map(|replica| &replica.feed)
    }

    /// Returns the root hash of the first replica's state.
    pub(crate) fn state_root(&self) -> Digest {
        self.replicas.first().map_or(Digest::ZERO, |replica| replica.driver.cycle().snapshot_root_digest())
    }

    fn schedule(&mut self, at: UnixMillis, event: BacktestCommitteeEvent) {
        self.events.insert((at, self.next_event_seq), event);
        self.next_event_seq += 1;
    }

    /// Closes a window that is due at one replica, and reports it at once (BACKTEST-L2).
    fn report_window(&mut self, me: ReplicaIndex, window: WindowIndex, now: UnixMillis) {
        let replica = &mut self.replicas[me.as_usize()];
        let closed = match &mut replica.monitor {
            Some(monitor) => monitor.close(window).expect("windows are closed once, in order"),
            None => self.provided.remove(&window).expect("a window is provided before it is due"),
        };
        // No consensus protocol runs, so there is no conduct to report.
        replica.driver.report_window(closed, None, now);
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
        // Consensus is not simulated: replica 0 proposes every block, and its certificate has no signatures.
        let block = Arc::new(Block::new(view, ReplicaIndex::new(0), self.tip.clone(), payload));
        self.tip =
            QuorumCertificate { view, height: block.height(), block: block.id(), signatures: Vec::new() };
        let committed = CommittedBlock { block, certificate: self.tip.clone() };
        for replica in &mut self.replicas {
            // No replica restarts or falls behind, so no checkpoint is taken.
            replica.driver.handle_commit(&committed);
        }
    }

    fn drain_outputs(&mut self, now: UnixMillis) {
        for index in 0..self.replicas.len() {
            let me = ReplicaIndex::new(u16::try_from(index).expect("a committee has at most 100 replicas"));
            while let Some(output) = self.replicas[index].driver.poll_output() {
                self.handle_output(me, output, now);
            }
        }
    }

    /// Sends a batch. There is no journal, so its records count as durable at once.
    fn send(&mut self, me: ReplicaIndex, batch: OutgoingBatch, now: UnixMillis) {
        for endorsement in batch.endorsements {
            self.schedule(now.plus(LINK_DELAY), BacktestCommitteeEvent::Endorsed(me, Box::new(endorsement)));
        }
        for command in batch.commands {
            self.submit(command, now);
        }
        // `held` has the certificates that the driver may use only once their records are durable.
        if let Some(held) = batch.held {
            self.replicas[me.as_usize()].driver.handle_durable(held);
        }
    }

    /// Carries out one output of the replica `me`. All replicas decide the same, so only the first one's
    /// decisions and changes become notifications.
    fn handle_output(&mut self, me: ReplicaIndex, output: DriverOutput, now: UnixMillis) {
        let is_first = me.as_u16() == 0;
        match output {
            DriverOutput::CloseWindow(window) => self.report_window(me, window, now),
            DriverOutput::Send(batch) => self.send(me, batch, now),
            DriverOutput::Folded(folded) => {
                for change in folded.changes {
                    if let FoldChange::PlanLogged(certified) = &change {
                        self.replicas[me.as_usize()].feed.log_plan(Certified::clone(certified));
                    }
                    if is_first {
                        self.notifications.push(CommitteeNotification::Changed(Box::new(change)));
                    }
                }
            }
            DriverOutput::Decided(decided) if is_first => self.notify_of_decision(me, decided),
            DriverOutput::ServeHead(head) => self.serve_head(me, *head),
            // No message is lost in a backtest, and replicas that apply the same log never diverge.
            DriverOutput::AdjustTimers(_)
            | DriverOutput::PlanCertified(_)
            | DriverOutput::ServeAdvice(..)
            | DriverOutput::Alarm(_)
            | DriverOutput::Decided(_) => {}
        }
    }

    /// Queues notifications for a control cycle of the replica `me`, and for each of its vetoes that is new.
    fn notify_of_decision(&mut self, me: ReplicaIndex, decided: CycleResult) {
        let vetoes = self.replicas[me.as_usize()].driver.cycle().vetoes_in(decided.cycle);
        self.notifications.push(CommitteeNotification::Decided(Box::new(decided)));
        for vetoed in vetoes {
            let is_new = self.vetoes.insert(vetoed);
            if is_new {
                self.notifications.push(CommitteeNotification::Vetoed(Box::new(vetoed.clone())));
            }
        }
    }

    /// Publishes a head at the replica `me`. Agents are notified once, when enough replicas serve the head to
    /// include an honest one.
    fn serve_head(&mut self, me: ReplicaIndex, head: Certified<Head>) {
        let number = head.document().number;
        let shard = head.document().shard;
        self.replicas[me.as_usize()].feed.publish_head(head);
        let certifiers = self.head_certifiers.entry((number, shard)).or_default();
        let is_new_certifier = certifiers.insert(me);
        if is_new_certifier && certifiers.len() == self.one_honest {
            self.notifications.push(CommitteeNotification::Head(shard));
        }
        // The oldest tracked head has reached every replica by now.
        while self.head_certifiers.len() > MAX_TRACKED_HEADS {
            self.head_certifiers.pop_first();
        }
    }
}

pub(crate) fn new_monitor(genesis: &Genesis, selection: Arc<SeriesSelection>, begin: UnixMillis) -> Monitor {
    let mut monitor =
        Monitor::new(MonitorParameters::from_cluster_parameters(genesis.rules, &genesis.parameters), begin);
    monitor.set_lookback(genesis.parameters.longest_hold);
    monitor.set_selection(selection);
    monitor.set_policy_reads(Arc::new(PolicyReads::from_genesis(genesis)));
    monitor
}
