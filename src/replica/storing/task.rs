//! The task that writes folded blocks to Postgres.
//!
//! Every failure is retried on a new connection with increasing backoff, because an operator can repair any
//! database state. This module does not fold blocks. Invariant: the next block to store is the one above the
//! height that Postgres reports.

use std::{pin::pin, sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, watch},
    time::{sleep, timeout},
};

use super::{
    follower::FollowError,
    progress::StoreProgress,
    queue::{BlockQueueSender, PendingBlock},
    source::{BlockSource, NextBatch, PreviousEpoch},
    startup::{StoreConfig, StoreStartError, is_taken_over},
};
use quorate_api::status::StoreState;
use quorate_consensus_io::task::{ConsensusRequest, ConsensusStatus};
use quorate_cycle::CycleConfig;
use quorate_documents::{certified::Certified, head::Head};
use quorate_knowledge::{StoreFailureKind, conduct::DrillFault};
use quorate_runtime::{
    causes::error_chain,
    circuit_breaker::CircuitBreakerLimits,
    clock::Stopwatch,
    dependencies::{InFlightAttempt, SharedCircuitBreaker},
};
use quorate_store::{
    ApplyError, ConnectError, ExpectedContents, LogGap, StorageBudget, StoreCheckpoint, StoreWriter,
    SweepOutcome,
};
use quorate_types::{Height, Millis, UnixMillis, View};

const LOG_TARGET: &str = "quorate::replica::storing::task";

/// The capacity of the queue of certified heads waiting to be stored, about ten minutes' worth. If the queue
/// is full, a head is not stored in the database. That is harmless, because agents are still served that head
/// and the next head supersedes it.
const HEAD_QUEUE_CAPACITY: usize = 64;

const RECONNECT_BACKOFF: CircuitBreakerLimits = CircuitBreakerLimits {
    at_once: 1,
    first: Millis::new(250),
    longest: Millis::from_secs(5),
    longest_asked: Millis::from_secs(5),
};

/// The time to wait after the database is emptied under a running replica, so that an operator can restore a
/// backup into it.
const RESTORE_GRACE_PERIOD: Millis = Millis::from_secs(30);

/// The interval between pings on an idle connection. The server ends a session that is silent for 30 s.
const PING_INTERVAL: Duration = Duration::from_secs(5);

/// The interval between runs that drop expired daily tables, in agreed time.
const SWEEP_INTERVAL: Millis = Millis::from_secs(3600);

/// Old heads are also deleted whenever this many bytes of new ones have been stored. A large fleet has
/// hundreds of megabytes of heads per hour, and deleting those at once would delay the journal's writes to
/// the same disk.
const HEAD_SWEEP_BYTES: usize = 4 * 1024 * 1024;

/// The channels through which the control task communicates with the store task.
#[derive(Debug)]
pub(crate) struct StoreChannels {
    pub(crate) queue: BlockQueueSender,
    /// Heads that a quorum certified.
    pub(crate) heads: mpsc::Sender<Box<Certified<Head>>>,
    pub(crate) progress: watch::Receiver<StoreProgress>,
    /// The circuit breaker that tracks whether the database is reachable.
    pub(crate) breaker: SharedCircuitBreaker,
}

/// The channels through which the store task reads the journal and watches the rest of the replica.
#[derive(Debug)]
pub(crate) struct StoreTaskInputs {
    /// The channel to the task that owns the journal.
    pub(crate) journal: mpsc::WeakSender<ConsensusRequest>,
    pub(crate) consensus: watch::Receiver<ConsensusStatus>,
    /// The fault that a drill is currently injecting at this replica.
    pub(crate) injected_fault: watch::Receiver<Option<DrillFault>>,
    /// The replica's shutdown signal.
    pub(crate) stop: watch::Receiver<bool>,
}

/// The task that writes folded blocks and certified heads to Postgres.
pub(crate) struct StoreTask {
    config: StoreConfig,
    budget: StorageBudget,
    breaker: SharedCircuitBreaker,
    source: BlockSource,
    /// The stored height that was last reported to the journal, which keeps the blocks above it.
    last_notified_height: Height,
    interval: u64,
    heads: mpsc::Receiver<Box<Certified<Head>>>,
    consensus: watch::Receiver<ConsensusStatus>,
    progress: watch::Sender<StoreProgress>,
    injected_fault: watch::Receiver<Option<DrillFault>>,
    stop: watch::Receiver<bool>,
    /// Whether the journal has been compared with the database to check that the journal is not an outdated
    /// copy.
    is_journal_checked: bool,
    is_only_replica: bool,
    /// The hour of agreed time in which the last retention sweep ran.
    last_sweep_hour: Option<u64>,
    /// The size of the certified heads stored since old heads were last deleted, or `None` if old heads must
    /// wait for the next hourly sweep.
    new_head_bytes: Option<usize>,
    /// Whether the replica has a history, so that a database that returns empty may be about to be restored.
    expects_tables: bool,
    /// The time since the database was first found empty although tables were expected.
    emptied: Option<Stopwatch>,
}

/// An error that ended the use of a database connection.
#[derive(Debug)]
struct ConnectionFailure {
    kind: StoreFailureKind,
    message: String,
}

/// The result of an attempt to connect to the database.
enum ConnectOutcome {
    Connected(StoreWriter),
    /// The attempt failed, and is retried after a backoff.
    Failed(ConnectionFailure),
    /// The replica was stopped during the attempt.
    Stopped,
    /// The database's lock has passed to another process of this replica.
    TakenOver(ConnectError),
}

/// The reason why a database connection is no longer used.
enum DisconnectReason {
    Stopped,
    Failed(ConnectionFailure),
}

impl StoreTask {
    /// Creates the task and the channels that the control task uses to communicate with it. `height` is the
    /// journal's height at startup.
    pub(crate) fn new(
        config: StoreConfig,
        cycle: CycleConfig,
        height: Height,
        inputs: StoreTaskInputs,
        previous_epoch: Option<PreviousEpoch>,
    ) -> (Self, StoreChannels) {
        let StoreTaskInputs { journal, consensus, injected_fault, stop } = inputs;
        let (queue, queued) = BlockQueueSender::new();
        let (head_sender, heads) = mpsc::channel(HEAD_QUEUE_CAPACITY);
        let is_only_replica = cycle.committee.replicas().count() == 1;
        let (progress, progress_receiver) =
            watch::channel(StoreProgress::new(config.outage.stored_height(height), is_only_replica));
        let interval = cycle.genesis.parameters.checkpoint_interval;
        let breaker = SharedCircuitBreaker::new("database", RECONNECT_BACKOFF);
        let task = Self {
            budget: StorageBudget::new(cycle.genesis.rules, config.max_gb),
            config,
            breaker: breaker.clone(),
            source: BlockSource::new(queued, journal, cycle, previous_epoch),
            last_notified_height: Height::ZERO,
            interval,
            heads,
            consensus,
            progress,
            injected_fault,
            stop,
            is_journal_checked: false,
            is_only_replica,
            last_sweep_hour: None,
            new_head_bytes: None,
            expects_tables: height > Height::ZERO,
            emptied: None,
        };
        (task, StoreChannels { queue, heads: head_sender, progress: progress_receiver, breaker })
    }

    /// Stores committed blocks until the replica stops, and reconnects after each failure. Fails only if
    /// another process has taken over the database, or the database shows that the journal is an old copy.
    /// The caller has already checked `startup_connection`, if any, against the journal.
    pub(crate) async fn run(
        mut self,
        mut startup_connection: Option<StoreWriter>,
    ) -> Result<(), StoreStartError> {
        let mut stop = self.stop.clone();
        self.is_journal_checked = startup_connection.is_some();
        // Prevent journal pruning until the database has reported its height.
        self.source.retain_blocks_above(Height::ZERO).await;
        loop {
            let mut attempt = tokio::select! {
                attempt = self.breaker.wait_and_start() => Some(attempt),
                () = wait_for_stop(&mut stop) => return Ok(()),
            };
            let failure = match self.open_connection(startup_connection.take(), &mut stop).await {
                ConnectOutcome::Connected(mut writer) => {
                    self.check_journal_once(&writer)?;
                    self.compare_newest_block(&writer);
                    match self.run_write_loop(&mut writer, &mut attempt).await {
                        Ok(()) | Err(DisconnectReason::Stopped) => {
                            writer.close().await;
                            return Ok(());
                        }
                        Err(DisconnectReason::Failed(failure)) => failure,
                    }
                }
                ConnectOutcome::Failed(failure) => failure,
                ConnectOutcome::Stopped => return Ok(()),
                // Exit, so that only the process that holds the lock votes.
                ConnectOutcome::TakenOver(error) => return Err(StoreStartError::Refused(error)),
            };
            self.schedule_reconnect(attempt, &failure);
            self.report_failure(failure);
        }
    }

    /// Returns the connection that is `already_open`, or else opens one. It fails, and drops that connection,
    /// while a drill simulates a database outage.
    async fn open_connection(
        &mut self,
        already_open: Option<StoreWriter>,
        stop: &mut watch::Receiver<bool>,
    ) -> ConnectOutcome {
        if let Err(simulated) = self.check_drill() {
            return ConnectOutcome::Failed(simulated);
        }
        if let Some(writer) = already_open {
            return ConnectOutcome::Connected(writer);
        }
        let connected = tokio::select! {
            connected = self.connect() => connected,
            () = wait_for_stop(stop) => return ConnectOutcome::Stopped,
        };
        match connected {
            Ok(writer) => ConnectOutcome::Connected(writer),
            Err(error) if is_taken_over(&error) => ConnectOutcome::TakenOver(error),
            Err(error) => ConnectOutcome::Failed(ConnectionFailure::from_error(error.failure_kind(), &error)),
        }
    }

    /// Compares the journal with the database on the first connection. Fails if the journal is an outdated copy.
    fn check_journal_once(&mut self, writer: &StoreWriter) -> Result<(), StoreStartError> {
        if !self.is_journal_checked {
            self.config.check_journal(writer)?;
            self.is_journal_checked = true;
        }
        Ok(())
    }

    /// Releases the plans if the database is empty, or if its newest block is in the journal (STORE-10).
    pub(crate) fn compare_newest_block(&self, writer: &StoreWriter) {
        let newest = writer.applied_height();
        if newest.height == Height::ZERO || self.config.blocks_at_start.contains(&newest.digest) {
            self.progress.send_modify(|progress| progress.may_lack_blocks = false);
        }
    }

    /// Records a failure in the circuit breaker, which sets the backoff before the next connection. `attempt`
    /// is `None` if the connection had worked, so that its attempt was already recorded as a success.
    fn schedule_reconnect(&self, attempt: Option<InFlightAttempt>, failure: &ConnectionFailure) {
        let Some(attempt) = attempt.or_else(|| self.breaker.try_start()) else { return };
        // A failure that needs an operator gets the longest backoff at once.
        let longest_backoff = Duration::from_millis(RECONNECT_BACKOFF.longest.as_millis());
        let backoff = if failure.kind.is_transient() { None } else { Some(longest_backoff) };
        attempt.record_failure(&failure.message, backoff);
    }

    /// Connects to the database. If it has unexpectedly become empty, this fails for a grace period, so that
    /// an operator can restore a backup before new tables are created.
    async fn connect(&mut self) -> Result<StoreWriter, ConnectError> {
        let is_grace_period_over = self.emptied.is_some_and(|since| since.elapsed() >= RESTORE_GRACE_PERIOD);
        if !self.expects_tables || is_grace_period_over {
            return self.config.connect(ExpectedContents::Anything).await;
        }
        let connected = self.config.connect(ExpectedContents::Tables).await;
        self.emptied = match &connected {
            Err(ConnectError::Emptied) => Some(self.emptied.unwrap_or_else(Stopwatch::start)),
            Ok(_) | Err(_) => None,
        };
        connected
    }

    /// Fails as if Postgres were unreachable while a drill simulates a Postgres outage.
    fn check_drill(&self) -> Result<(), ConnectionFailure> {
        if matches!(*self.injected_fault.borrow(), Some(DrillFault::StopPostgres {})) {
            return Err(ConnectionFailure {
                kind: StoreFailureKind::Unreachable,
                message: "a drill is simulating a database outage".to_owned(),
            });
        }
        Ok(())
    }

    /// Shows a failure in the status, and logs it if it is of a new kind.
    fn report_failure(&mut self, failure: ConnectionFailure) {
        let ConnectionFailure { kind, message } = failure;
        self.source.record_failure();
        let before = self.progress.borrow().clone();
        // At the start of an outage, save the stored height, so that a restart does not reset the lag.
        if before.failure.is_none() {
            self.config.outage.begin(before.applied);
        }
        self.progress.send_modify(|progress| {
            let state = StoreState::Trouble(kind);
            if progress.state != state {
                tracing::warn!(
                    target: LOG_TARGET, state = kind.as_str(), failure = message, "cannot store blocks in the database"
                );
            }
            progress.retries += 1;
            progress.state = state;
            progress.failure = Some(message);
        });
    }

    /// Stores blocks and heads over one connection until it fails or the replica stops. `attempt` is the
    /// circuit breaker's record of this connection, which is marked as a success once an operation has
    /// worked.
    async fn run_write_loop(
        &mut self,
        writer: &mut StoreWriter,
        attempt: &mut Option<InFlightAttempt>,
    ) -> Result<(), DisconnectReason> {
        let mut stop = self.stop.clone();
        self.start_using(writer).await?;
        let mut needs_ping = true;
        while !*stop.borrow() {
            self.check_drill()?;
            while let Ok(head) = self.heads.try_recv() {
                self.store_head(writer, &head).await?;
            }
            let blocks = match self.next_batch(writer).await? {
                NextBatch::Blocks(blocks) => blocks,
                NextBatch::Missing(checkpoint) => {
                    self.skip_to_checkpoint(writer, &checkpoint).await?;
                    continue;
                }
            };
            if !blocks.is_empty() {
                self.store_blocks(writer, &blocks).await?;
                needs_ping = false;
                self.mark_healthy(attempt);
                self.notify_journal_once_per_checkpoint(writer).await;
                self.rotate_daily_tables(writer).await?;
                continue;
            }
            // There is nothing to store. A connection counts as healthy only once an operation has succeeded.
            if needs_ping {
                writer
                    .ping()
                    .await
                    .map_err(|error| ConnectionFailure::from_error(error.failure_kind(), &error))?;
                needs_ping = false;
                self.mark_healthy(attempt);
            }
            tokio::select! {
                () = self.source.wait_for_block() => {}
                Some(head) = self.heads.recv() => self.store_head(writer, &head).await?,
                // The server ends an idle session, so make the next iteration ping it.
                () = sleep(PING_INTERVAL) => needs_ping = true,
                () = wait_for_stop(&mut stop) => return Ok(()),
            }
        }
        Ok(())
    }

    /// Prepares a new connection: sets its storage budget, publishes its progress, and drops the partitions that
    /// an earlier sweep left detached.
    async fn start_using(&mut self, writer: &mut StoreWriter) -> Result<(), DisconnectReason> {
        writer.set_budget(self.budget);
        self.publish_progress(writer);
        // The stored height may have changed while there was no connection, for example by a restore.
        self.notify_journal(writer.applied_height().height).await;
        let leftovers = writer.drop_detached_partitions().await;
        self.record_sweep(leftovers)?;
        Ok(())
    }

    /// Waits for the next blocks to store. A replay of the journal can take long, so this pings the database
    /// meanwhile to keep the session and its lock.
    async fn next_batch(&mut self, writer: &mut StoreWriter) -> Result<NextBatch, DisconnectReason> {
        let mut next = pin!(self.source.next(writer.applied_height().height));
        loop {
            if let Ok(batch) = timeout(PING_INTERVAL, &mut next).await {
                return Ok(batch?);
            }
            writer
                .ping()
                .await
                .map_err(|error| ConnectionFailure::from_error(error.failure_kind(), &error))?;
        }
    }

    /// Skips ahead to a checkpoint. Earlier blocks that the journal no longer holds stay missing, and a row
    /// records the gap (STORE-4).
    async fn skip_to_checkpoint(
        &self,
        writer: &mut StoreWriter,
        checkpoint: &StoreCheckpoint,
    ) -> Result<(), ConnectionFailure> {
        let gap = LogGap { first: writer.applied_height().height.next(), last: checkpoint.height };
        let signed = self.record_signed_position(writer);
        let skipped = writer.skip_to_checkpoint(checkpoint, signed).await;
        skipped.map_err(|error| ConnectionFailure::from_error(error.failure_kind(), &error))?;
        tracing::warn!(
            target: LOG_TARGET,
            first = %gap.first, last = %gap.last, "skipped blocks that are no longer in the journal; they will be missing from the database"
        );
        self.compare_newest_block(writer);
        self.publish_progress(writer);
        Ok(())
    }

    /// Stores blocks in one transaction, and publishes the progress.
    async fn store_blocks(
        &mut self,
        writer: &mut StoreWriter,
        blocks: &[Arc<PendingBlock>],
    ) -> Result<(), ConnectionFailure> {
        if self.is_only_replica
            && let Some(newest) = blocks.last()
        {
            // STORE-9: consensus publishes its status only periodically. If it hangs or has exited, the blocks
            // are stored anyway, and STORE-10 covers them.
            let published = self.consensus.wait_for(|status| status.height >= newest.height());
            drop(timeout(PING_INTERVAL, published).await);
        }
        // The database also stores how far this replica has signed, so that it can expose a lost journal
        // later.
        let signed = self.record_signed_position(writer);
        let (blocks, records): (Vec<_>, Vec<_>) =
            blocks.iter().map(|pending| (&pending.block, &pending.record)).unzip();
        let applied = writer.apply_with_records(&blocks, &records, signed).await;
        applied.map_err(|error| ConnectionFailure::from_error(error.failure_kind(), &error))?;
        self.source.record_stored(writer.applied_height().height);
        // STORE-10: the database accepts only blocks that continue its own.
        self.progress.send_modify(|progress| progress.may_lack_blocks = false);
        // From now on, an empty database means that someone has emptied it.
        self.expects_tables = true;
        self.emptied = None;
        // Record every successful transaction, so that failures can be compared with successes.
        if let Some(attempt) = self.breaker.try_start() {
            attempt.record_success();
        }
        self.publish_progress(writer);
        Ok(())
    }

    /// Passes the newest view and height that this replica has signed, according to its journal, to the
    /// database writer. Returns that view.
    fn record_signed_position(&self, writer: &mut StoreWriter) -> View {
        // The status has no signature until the journal's first sync. Opening the journal has synced it too.
        let at_start = self.config.journal_at_start.signed;
        writer.record_signed_view(at_start.view, at_start.height);
        let consensus = self.consensus.borrow();
        writer.record_signed_view(consensus.signed, consensus.signed_height);
        consensus.signed
    }

    /// Publishes the stored height, its agreed time and any gap.
    fn publish_progress(&self, writer: &StoreWriter) {
        let applied = writer.applied_height();
        let gap = writer.newest_log_gap();
        self.progress.send_modify(|progress| {
            progress.applied = applied.height;
            progress.agreed_time = applied.agreed_time;
            progress.gap = gap;
        });
    }

    /// Sends the stored height to the journal once per checkpoint interval. More frequent updates would not
    /// allow more pruning.
    async fn notify_journal_once_per_checkpoint(&mut self, writer: &StoreWriter) {
        let stored = writer.applied_height().height;
        let checkpoints_passed = |height: Height| height.number() / self.interval;
        if checkpoints_passed(stored) > checkpoints_passed(self.last_notified_height) {
            self.notify_journal(stored).await;
        }
    }

    /// Sends the stored height to the journal, which keeps the blocks above it.
    async fn notify_journal(&mut self, stored: Height) {
        self.last_notified_height = stored;
        self.source.retain_blocks_above(stored).await;
    }

    /// Records that the connection works, in the circuit breaker and in the status, and ends any outage.
    fn mark_healthy(&self, attempt: &mut Option<InFlightAttempt>) {
        if let Some(attempt) = attempt.take() {
            attempt.record_success();
        }
        let has_recovered = self.progress.send_if_modified(|progress| {
            let is_change = progress.state != StoreState::Storing;
            // The first connection after startup is not a recovery, so it is not logged.
            if is_change && progress.failure.is_some() {
                tracing::info!(target: LOG_TARGET, applied = %progress.applied, "storing blocks has resumed");
            }
            progress.state = StoreState::Storing;
            progress.failure = None;
            is_change
        });
        if has_recovered {
            self.config.outage.end();
        }
    }

    /// Creates the next day's tables and drops expired daily tables, once per hour of agreed time. A failure
    /// to drop a table does not prevent blocks from being stored.
    async fn rotate_daily_tables(&mut self, writer: &mut StoreWriter) -> Result<(), ConnectionFailure> {
        let now = writer.applied_height().agreed_time;
        let hour = now.as_millis() / SWEEP_INTERVAL.as_millis();
        // The agreed time is zero until a block has set it.
        if now == UnixMillis::ZERO || self.last_sweep_hour == Some(hour) {
            return Ok(());
        }
        // Mark this hour as done first, so a failed sweep is retried in an hour and does not delay blocks
        // until then.
        self.last_sweep_hour = Some(hour);
        // Start counting the bytes of new heads, to delete old ones between these sweeps. Without a size
        // limit, there are too many heads to scan them that often.
        let has_size_limit = self.budget.most_bytes.is_some();
        self.new_head_bytes = if has_size_limit { Some(0) } else { None };
        let swept = writer.sweep(self.config.keep_days, now).await;
        let has_more = self.record_sweep(swept)?;
        if has_more {
            // Continue after the next transaction instead of in an hour.
            self.last_sweep_hour = None;
        }
        Ok(())
    }

    /// Stores a certified head, and deletes old heads if enough new ones have been stored.
    async fn store_head(
        &mut self,
        writer: &mut StoreWriter,
        head: &Certified<Head>,
    ) -> Result<(), ConnectionFailure> {
        record_head(writer, head).await?;
        let Some(new_head_bytes) = &mut self.new_head_bytes else {
            return Ok(()); // Old heads wait for the hourly sweep.
        };
        *new_head_bytes += head.envelope().unverified_body().len();
        if *new_head_bytes < HEAD_SWEEP_BYTES {
            return Ok(());
        }

        // If the sweep fails, this stays `None`, so that no further sweep delays blocks within the hour.
        self.new_head_bytes = None;
        let swept = writer.sweep_heads(self.config.keep_days, writer.applied_height().agreed_time).await;
        if let Ok(SweepOutcome { has_more, .. }) = swept {
            // If old heads remain, start at the threshold, so that the next head triggers another sweep.
            self.new_head_bytes = Some(if has_more { HEAD_SWEEP_BYTES } else { 0 });
        }
        self.record_sweep(swept)?;
        Ok(())
    }

    /// Records the result of a retention sweep, and returns whether more data remains to be deleted. A
    /// refused statement is only logged, and gives `false`. Any other error is returned.
    fn record_sweep(&self, swept: Result<SweepOutcome, ApplyError>) -> Result<bool, ConnectionFailure> {
        match swept {
            Ok(SweepOutcome { dropped, has_more }) => {
                if dropped > 0 {
                    tracing::info!(target: LOG_TARGET, tables = dropped, "dropped daily tables older than the retention period");
                    self.progress.send_modify(|progress| progress.tables_dropped += dropped);
                }
                Ok(has_more)
            }
            // The connection still works after a refused statement, such as one that timed out on a lock.
            Err(error @ ApplyError::Statement(_))
                if error.failure_kind() != StoreFailureKind::Unreachable =>
            {
                tracing::warn!(
                    target: LOG_TARGET, error = %error_chain(&error), "cannot delete expired data; will retry later"
                );
                self.progress.send_modify(|progress| progress.sweeps_failed += 1);
                Ok(false)
            }
            Err(error) => Err(ConnectionFailure::from_error(error.failure_kind(), &error)),
        }
    }
}

/// Stores a certified head. It fails only if the database does, and not if just this head is rejected.
async fn record_head(writer: &mut StoreWriter, head: &Certified<Head>) -> Result<(), ConnectionFailure> {
    let Err(error) = writer.record_certified_head(head).await else { return Ok(()) };
    match error.failure_kind() {
        Some(failure) => Err(ConnectionFailure::from_error(failure, &error)),
        // The next head supersedes this one.
        None => {
            tracing::warn!(
                target: LOG_TARGET, error = %error_chain(&error), "cannot store a certified head in the database; the next head will supersede it"
            );
            Ok(())
        }
    }
}

impl From<ConnectionFailure> for DisconnectReason {
    fn from(failure: ConnectionFailure) -> Self {
        Self::Failed(failure)
    }
}

impl From<FollowError> for DisconnectReason {
    fn from(error: FollowError) -> Self {
        match error {
            FollowError::ConsensusGone => Self::Stopped,
            FollowError::Pruned | FollowError::Journal(_) | FollowError::State(..) => {
                Self::Failed(ConnectionFailure::from_error(StoreFailureKind::Faulty, &error))
            }
        }
    }
}

impl ConnectionFailure {
    fn from_error(kind: StoreFailureKind, error: &(dyn std::error::Error + 'static)) -> Self {
        Self { kind, message: error_chain(error) }
    }
}

async fn wait_for_stop(stop: &mut watch::Receiver<bool>) {
    // A dropped sender also means stop.
    let _ = stop.wait_for(|stop| *stop).await;
}
