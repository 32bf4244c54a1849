//! The task that brings folded blocks into Postgres.
//!
//! Whatever fails is tried again, over another connection and after a growing pause: no state of a database is
//! beyond an operator's repair. It folds nothing. Invariant: the block that is stored next is the one above the height that
//! Postgres itself says it holds.

use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, watch},
    time::sleep,
};

use super::{
    first::{StoreConfig, StoreStartError},
    follower::FollowError,
    progress::StoreProgress,
    queue::{Queue, Unstored},
    source::{Former, Next, Source},
};
use quorate_api::status::StoreState;
use quorate_consensus_io::task::{ConsensusRequest, ConsensusStatus};
use quorate_cycle::CycleConfig;
use quorate_documents::{certified::Certified, head::Head};
use quorate_knowledge::{StoreTrouble, conduct::Trouble};
use quorate_runtime::{
    causes::with_causes,
    clock::Stopwatch,
    edge::EdgeLimits,
    edges::{SharedEdge, UnderWay},
};
use quorate_store::{ApplyError, Budget, ConnectError, LogGap, StoreBase, Swept, Writer};
use quorate_types::{Height, Millis, UnixMillis, View};

const LOG_TARGET: &str = "quorate::replica::storing::task";

/// How many certified heads wait for Postgres: some ten minutes of them. What finds no room is not recorded; the next
/// head says all that it said, and the feed serves it all the same.
const HEAD_QUEUE: usize = 64;

/// How soon a connection is tried again.
const LIMITS: EdgeLimits = EdgeLimits {
    at_once: 1,
    first: Millis::new(250),
    longest: Millis::from_secs(5),
    longest_asked: Millis::from_secs(5),
};

/// How long a database that was emptied under a running replica is left to whoever may restore a backup into it.
const RESTORE_WAIT: Millis = Millis::from_secs(30);

/// How long an idle connection goes without a sign of life.
const PING: Duration = Duration::from_secs(5);

/// How often old days are looked for, in agreed time.
const SWEEP: Millis = Millis::from_secs(3600);

/// The control task's ends.
#[derive(Debug)]
pub(crate) struct StoreEnds {
    /// What it folded.
    pub(crate) queue: Queue,
    /// Heads that a quorum certified.
    pub(crate) heads: mpsc::Sender<Box<Certified<Head>>>,
    /// Where the store stands.
    pub(crate) progress: watch::Receiver<StoreProgress>,
    /// Whether the database answers.
    pub(crate) edge: SharedEdge,
}

/// What the task follows.
#[derive(Debug)]
pub(crate) struct Follows {
    /// The journal's owner.
    pub(crate) journal: mpsc::WeakSender<ConsensusRequest>,
    /// Where consensus stands.
    pub(crate) consensus: watch::Receiver<ConsensusStatus>,
    /// What a drill does to this replica.
    pub(crate) trouble: watch::Receiver<Option<Trouble>>,
    /// Whether the replica ends.
    pub(crate) stop: watch::Receiver<bool>,
}

/// The task's own state.
pub(crate) struct StoreTask {
    config: StoreConfig,
    budget: Budget,
    edge: SharedEdge,
    source: Source,
    /// Up to which height the journal's owner was told that it is stored.
    kept_above: Height,
    interval: u64,
    heads: mpsc::Receiver<Box<Certified<Head>>>,
    consensus: watch::Receiver<ConsensusStatus>,
    progress: watch::Sender<StoreProgress>,
    trouble: watch::Receiver<Option<Trouble>>,
    stop: watch::Receiver<bool>,
    /// Whether the journal was compared with the database.
    is_checked: bool,
    /// In which hour of agreed time old days were last looked for.
    swept: Option<u64>,
    /// Whether this process has stored something.
    has_stored: bool,
    /// Since when the database is found empty that it was stored in.
    emptied: Option<Stopwatch>,
}

/// What ended a connection's work.
#[derive(Debug)]
struct Failure {
    trouble: StoreTrouble,
    words: String,
}

/// Why a connection is used no more.
enum Ended {
    /// The replica ends.
    Stopped,
    Failed(Failure),
}

impl StoreTask {
    /// The task, and the ends by which the control task speaks with it. `height` is what the journal held.
    pub(crate) fn new(
        config: StoreConfig,
        cycle: CycleConfig,
        height: Height,
        follows: Follows,
        former: Option<Former>,
    ) -> (Self, StoreEnds) {
        let Follows { journal, consensus, trouble, stop } = follows;
        let (queue, queued) = Queue::new();
        let (head_sender, heads) = mpsc::channel(HEAD_QUEUE);
        let (progress, seen) = watch::channel(StoreProgress::new(height));
        let interval = cycle.genesis.parameters.checkpoint_interval;
        let edge = SharedEdge::new("database", LIMITS);
        let task = Self {
            budget: Budget::new(cycle.genesis.rules, config.max_gb),
            config,
            edge: edge.clone(),
            source: Source::new(queued, journal, cycle, former),
            kept_above: Height::ZERO,
            interval,
            heads,
            consensus,
            progress,
            trouble,
            stop,
            is_checked: false,
            swept: None,
            has_stored: false,
            emptied: None,
        };
        (task, StoreEnds { queue, heads: head_sender, progress: seen, edge })
    }

    /// Stores what is committed until the replica ends. `first` is a connection that is open already.
    pub(crate) async fn run(mut self, mut first: Option<Writer>) -> Result<(), StoreStartError> {
        let mut stop = self.stop.clone();
        self.is_checked = first.is_some();
        // Until the database tells what it holds, the journal keeps what it may need.
        self.source.keep_above(Height::ZERO).await;
        loop {
            let mut attempt = tokio::select! {
                attempt = self.edge.ready() => Some(attempt),
                () = stopped(&mut stop) => return Ok(()),
            };
            let connected = match (self.check_drill(), first.take()) {
                (Err(failure), _) => Err(failure),
                (Ok(()), Some(writer)) => Ok(writer),
                (Ok(()), None) => tokio::select! {
                    connected = self.connect() => connected.map_err(|error| Failure::of(error.trouble(), &error)),
                    () = stopped(&mut stop) => return Ok(()),
                },
            };
            let failure = match connected {
                Ok(mut writer) => {
                    if !self.is_checked {
                        self.config.check_journal(&writer)?;
                        self.is_checked = true;
                    }
                    match self.store(&mut writer, &mut attempt).await {
                        Ok(()) | Err(Ended::Stopped) => {
                            writer.close().await;
                            return Ok(());
                        }
                        Err(Ended::Failed(failure)) => failure,
                    }
                }
                Err(failure) => failure,
            };
            // A connection that worked has told so; its end is another failure.
            if let Some(attempt) = attempt.or_else(|| self.edge.begin()) {
                let longest = Duration::from_millis(LIMITS.longest.as_millis());
                attempt.failed(&failure.words, (!failure.trouble.passes()).then_some(longest));
            }
            self.report(failure);
        }
    }

    async fn connect(&mut self) -> Result<Writer, ConnectError> {
        if !self.has_stored || self.emptied.is_some_and(|since| since.elapsed() >= RESTORE_WAIT) {
            return self.config.connect().await;
        }
        let connected = self.config.reconnect().await;
        self.emptied = match &connected {
            Err(ConnectError::Emptied) => Some(self.emptied.unwrap_or_else(Stopwatch::start)),
            Ok(_) | Err(_) => None,
        };
        connected
    }

    /// While a drill stops Postgres, it is as if that did not answer.
    fn check_drill(&self) -> Result<(), Failure> {
        if matches!(*self.trouble.borrow(), Some(Trouble::StopPostgres {})) {
            return Err(Failure {
                trouble: StoreTrouble::Unreachable,
                words: "a drill has stopped it".to_owned(),
            });
        }
        Ok(())
    }

    fn report(&mut self, failure: Failure) {
        let Failure { trouble, words } = failure;
        self.source.failed();
        self.progress.send_modify(|progress| {
            let state = StoreState::Trouble(trouble);
            if progress.state != state {
                tracing::warn!(
                    target: LOG_TARGET, state = trouble.as_str(), failure = words, "blocks are not stored"
                );
            }
            progress.retries += 1;
            progress.state = state;
            progress.failure = Some(words);
        });
    }

    /// Stores blocks and heads over one connection until it fails or the replica ends.
    async fn store(&mut self, writer: &mut Writer, attempt: &mut Option<UnderWay>) -> Result<(), Ended> {
        let mut stop = self.stop.clone();
        writer.set_budget(self.budget);
        self.show(writer);
        self.tell_kept(writer, true).await;
        let leftovers = writer.drop_leftovers().await;
        self.count_swept(leftovers)?;
        let mut lives = false;
        while !*stop.borrow() {
            self.check_drill()?;
            while let Ok(head) = self.heads.try_recv() {
                record(writer, &head).await?;
            }
            let blocks = match self.source.next(writer.applied().height).await? {
                Next::Blocks(blocks) => blocks,
                Next::Missing(base) => {
                    self.pass_over(writer, &base).await?;
                    continue;
                }
            };
            if !blocks.is_empty() {
                self.apply(writer, &blocks).await?;
                lives = true;
                self.works(attempt);
                self.tell_kept(writer, false).await;
                self.sweep(writer).await?;
                continue;
            }
            // Only a connection on which something was done is known to work.
            if !lives {
                writer.ping().await.map_err(|error| Failure::of(error.trouble(), &error))?;
                lives = true;
                self.works(attempt);
            }
            tokio::select! {
                () = self.source.changed() => {}
                Some(head) = self.heads.recv() => record(writer, &head).await?,
                () = sleep(PING) => lives = false,
                () = stopped(&mut stop) => return Ok(()),
            }
        }
        Ok(())
    }

    /// Goes on from a checkpoint: what the journal no longer holds below it stays missing, and a row says so (STORE-4).
    async fn pass_over(&self, writer: &mut Writer, base: &StoreBase) -> Result<(), Failure> {
        let gap = LogGap { first: writer.applied().height.next(), last: base.height };
        let signed = self.note_signed(writer);
        let begun = writer.begin_at(base, signed).await;
        begun.map_err(|error| Failure::of(error.trouble(), &error))?;
        tracing::warn!(
            target: LOG_TARGET,
            first = %gap.first, last = %gap.last, "blocks that the journal no longer holds are not stored"
        );
        self.show(writer);
        Ok(())
    }

    /// Stores blocks in one transaction.
    async fn apply(&mut self, writer: &mut Writer, blocks: &[Arc<Unstored>]) -> Result<(), Failure> {
        let signed = self.note_signed(writer);
        let blocks: Vec<_> = blocks.iter().map(|unstored| &unstored.block).collect();
        let applied = writer.apply_all(&blocks, signed).await;
        applied.map_err(|error| Failure::of(error.trouble(), &error))?;
        self.source.stored(writer.applied().height);
        (self.has_stored, self.emptied) = (true, None);
        // Each transaction counts, so that failures are seen against them.
        if let Some(attempt) = self.edge.begin() {
            attempt.answered();
        }
        self.show(writer);
        Ok(())
    }

    /// Passes on what the journal durably holds as signed, and returns its view.
    fn note_signed(&self, writer: &mut Writer) -> View {
        let consensus = self.consensus.borrow();
        writer.note_signed(consensus.signed, consensus.signed_height);
        consensus.signed
    }

    /// Shows how far the log is stored.
    fn show(&self, writer: &Writer) {
        let (applied, gap) = (writer.applied(), writer.gap());
        self.progress.send_modify(|progress| {
            (progress.applied, progress.agreed_time, progress.gap) =
                (applied.height, applied.agreed_time, gap);
        });
    }

    /// Tells the journal's owner what is stored, once a checkpoint: more often would change nothing.
    async fn tell_kept(&mut self, writer: &Writer, at_once: bool) {
        let stored = writer.applied().height;
        let passed = |height: Height| height.number() / self.interval;
        if at_once || passed(stored) > passed(self.kept_above) {
            self.kept_above = stored;
            self.source.keep_above(stored).await;
        }
    }

    fn works(&self, attempt: &mut Option<UnderWay>) {
        if let Some(attempt) = attempt.take() {
            attempt.answered();
        }
        self.progress.send_if_modified(|progress| {
            let recovers = progress.state != StoreState::Storing;
            if recovers && progress.failure.is_some() {
                tracing::info!(target: LOG_TARGET, applied = %progress.applied, "blocks are stored again");
            }
            progress.state = StoreState::Storing;
            progress.failure = None;
            recovers
        });
    }

    /// Once an hour of agreed time, makes the next day's tables and drops those of days that are too old. A day
    /// that cannot be dropped keeps no block from being stored.
    async fn sweep(&mut self, writer: &mut Writer) -> Result<(), Failure> {
        let now = writer.applied().agreed_time;
        let hour = now.as_millis() / SWEEP.as_millis();
        if now == UnixMillis::ZERO || self.swept == Some(hour) {
            return Ok(());
        }
        // Whatever becomes of it, it is tried again in an hour, and blocks come first until then.
        self.swept = Some(hour);
        let swept = writer.sweep(self.config.keep_days, now).await;
        if self.count_swept(swept)? {
            self.swept = None;
        }
        Ok(())
    }

    /// Says whether there is more to drop.
    fn count_swept(&self, swept: Result<Swept, ApplyError>) -> Result<bool, Failure> {
        match swept {
            Ok(Swept { dropped, has_more }) => {
                if dropped > 0 {
                    tracing::info!(target: LOG_TARGET, tables = dropped, "dropped days older than are kept");
                    self.progress.send_modify(|progress| progress.tables_dropped += dropped);
                }
                Ok(has_more)
            }
            Err(error @ ApplyError::Statement(_)) if error.trouble() != StoreTrouble::Unreachable => {
                tracing::warn!(
                    target: LOG_TARGET, error = %with_causes(&error), "old days are dropped later"
                );
                self.progress.send_modify(|progress| progress.sweeps_failed += 1);
                Ok(false)
            }
            Err(error) => Err(Failure::of(error.trouble(), &error)),
        }
    }
}

async fn record(writer: &mut Writer, head: &Certified<Head>) -> Result<(), Failure> {
    let Err(error) = writer.record_certified_head(head).await else { return Ok(()) };
    match error.trouble() {
        Some(trouble) => Err(Failure::of(trouble, &error)),
        // It is superseded by the next one.
        None => {
            tracing::warn!(
                target: LOG_TARGET, error = %with_causes(&error), "a certified head was not recorded"
            );
            Ok(())
        }
    }
}

impl From<Failure> for Ended {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<FollowError> for Ended {
    fn from(error: FollowError) -> Self {
        match error {
            FollowError::ConsensusGone => Self::Stopped,
            FollowError::Pruned | FollowError::Journal(_) | FollowError::State(..) => {
                Self::Failed(Failure::of(StoreTrouble::Faulty, &error))
            }
        }
    }
}

impl Failure {
    fn of(trouble: StoreTrouble, error: &(dyn std::error::Error + 'static)) -> Self {
        Self { trouble, words: with_causes(error) }
    }
}

async fn stopped(stop: &mut watch::Receiver<bool>) {
    // A sender that is gone means the same.
    let _ = stop.wait_for(|stop| *stop).await;
}
