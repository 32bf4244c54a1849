//! A replica's on-disk epoch history: a record of how each earlier epoch ended, and a journal for each epoch
//! that it took part in.
//!
//! This module does not contact peers. Invariants: the newest epoch is reached from the configured first root
//! through a chain of verified endings, and no epoch is entered before its start is durable.

use bytes::Bytes;
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::sync::mpsc;

use crate::{
    ReplicaError, control::ControlRecoveryData, epochs::first_start::is_journal_missing,
    storing::PreviousEpoch,
};
use quorate_consensus::{
    CheckpointRecord, Config, HistoryOpenError, RecoveredHistory, SnapshotId, ViewTimeouts,
};
use quorate_consensus_io::{
    task::{self, OpenedConsensus, StartError},
    transport::PastEpochs,
};
use quorate_cycle::{
    Cycle, CycleConfig, EpochChain, EpochEndProof, EpochProgress, FinalState, SigningRecord,
    WithheldEndorsements,
};
use quorate_disk::{SALT_BYTES, Salt};
use quorate_documents::{
    genesis::Genesis,
    root::{Roots, VerifiedRoot},
    rules::Rules,
};
use quorate_runtime::durable::replace_file;
use quorate_types::{Epoch, Height, SecretKey, TargetId};

const LOG_TARGET: &str = "quorate::replica::epochs";

/// The history of the cluster's epochs, as stored in a replica's data directory.
#[derive(Clone, Debug)]
pub struct EpochHistory {
    data_dir: PathBuf,
    pub(crate) chain: EpochChain,
}

/// The newest epoch's configuration, its opened journal and the data recovered from that journal.
pub(crate) struct EnteredEpoch {
    pub(crate) cycle_config: CycleConfig,
    pub(crate) opened: OpenedConsensus,
    pub(crate) recovered: ControlRecoveryData,
}

impl EpochHistory {
    /// Reads the epoch history from a replica's data directory. Starting at the first root, it verifies the
    /// stored proof of each epoch's end, until it reaches an epoch without one.
    pub fn read(directory: &Path, first: VerifiedRoot) -> Result<Self, ReplicaError> {
        let mut epochs = Self { data_dir: directory.to_owned(), chain: EpochChain::new(first) };
        loop {
            let path = epochs.epoch_end_path();
            match fs::read(&path) {
                Ok(bytes) => {
                    epochs
                        .chain
                        .advance_epoch(&bytes, EpochProgress::default())
                        .map_err(|error| ReplicaError::Ending { path, error })?;
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(epochs),
                Err(error) => return Err(ReplicaError::Unreadable { path, error }),
            }
        }
    }

    /// Returns the roots that have taken effect.
    #[must_use]
    pub const fn roots(&self) -> &Roots {
        self.chain.roots()
    }

    /// Returns the epoch history that is served to peers still in an earlier epoch.
    pub(crate) fn past_epochs(&self) -> PastEpochs {
        let endings = self
            .chain
            .epoch_end_proofs()
            .iter()
            .map(|(epoch, bytes)| (*epoch, Bytes::copy_from_slice(bytes)));
        PastEpochs { endings: endings.collect(), members: self.chain.former_members() }
    }

    /// Durably records how the newest epoch ended. This must happen before any work in the next epoch.
    pub(crate) fn record_ending(
        &mut self,
        ending: &[u8],
        progress: EpochProgress,
    ) -> Result<(), ReplicaError> {
        let path = self.epoch_end_path();
        // Verify the proof on a copy, so that the chain advances only once the proof is on disk.
        let mut next = self.chain.clone();
        next.advance_epoch(ending, progress)
            .map_err(|error| ReplicaError::Ending { path: path.clone(), error })?;
        replace_file(&path, ending).map_err(|error| ReplicaError::Unreadable { path, error })?;
        self.chain = next;
        Ok(())
    }

    /// Records an ending that this replica's own state proves.
    pub(crate) fn record_own_ending(&mut self, ending: &EpochEndProof) -> Result<(), ReplicaError> {
        let ending = borsh::to_vec(ending).expect("writing to memory does not fail");
        self.record_ending(&ending, EpochProgress::default())
    }

    fn epoch_end_path(&self) -> PathBuf {
        self.data_dir.join(format!("ended-{}", self.chain.epoch()))
    }

    #[must_use]
    pub fn journal_path(&self, epoch: Epoch) -> PathBuf {
        let is_first = epoch == Epoch::new(1);
        self.data_dir.join(if is_first { "journal".to_owned() } else { format!("journal-{epoch}") })
    }

    /// Opens the journal of the newest epoch. If that journal records the end of its epoch, continues with
    /// the next one.
    ///
    /// A missing journal is created only for the epoch `first_start`, in which the caller has checked that
    /// this replica has never run. For any other epoch, this returns `None`. `ended` is the previous epoch's
    /// final state, if it is still in memory.
    pub(crate) fn enter_newest_epoch(
        &mut self,
        genesis: &Genesis,
        key: &SecretKey,
        first_start: Option<Epoch>,
        ended: &mut Option<FinalState>,
    ) -> Result<Option<EnteredEpoch>, ReplicaError> {
        loop {
            let epoch = self.chain.epoch();
            let cycle_config =
                self.chain.cycle_config(epoch, genesis, key).ok_or(ReplicaError::Left { epoch })?;
            let directory = self.journal_path(epoch);
            if first_start != Some(epoch) && is_journal_missing(&directory) {
                return Ok(None);
            }
            let (mut opened, mut recovered) = open_journal(consensus_config(&cycle_config), &directory)?;
            // An epoch after the first starts from the previous epoch's final state. Write that state if the
            // journal lacks it, which requires closing the journal first.
            let follows_earlier_epoch = cycle_config.committee.origin().is_some();
            if follows_earlier_epoch && recovered.checkpoint_record.is_none() {
                drop(opened);
                let reported = self.init_journal(&cycle_config, genesis, key, ended.take())?;
                (opened, recovered) = open_journal(consensus_config(&cycle_config), &directory)?;
                recovered.reported = reported;
            }

            let ending = recovered.checkpoint_record.as_ref().and_then(EpochEndProof::from_checkpoint_record);
            let Some(ending) = ending else {
                // The epoch has not ended, so it is the one to run.
                let opened = configure_for_rules(opened, cycle_config.genesis.rules);
                return Ok(Some(EnteredEpoch { cycle_config, opened, recovered }));
            };
            drop(opened);
            self.record_own_ending(&ending)?;
        }
    }

    /// Initializes an epoch's journal with the final state of the previous epoch, if the previous journal has
    /// that state. Otherwise the state is later fetched from peers (rule CONS-E3). Returns the record of the
    /// last report that this replica signed in the previous epoch, or `None` if it has no journal of that
    /// epoch or the window length has changed. `ended` is that epoch's final state, if it is still in memory.
    fn init_journal(
        &self,
        config: &CycleConfig,
        genesis: &Genesis,
        key: &SecretKey,
        ended: Option<FinalState>,
    ) -> Result<Option<SigningRecord>, ReplicaError> {
        let epoch = config.committee.epoch();
        // There is nothing to copy if this replica was not in the previous epoch, or has no journal of it.
        let previous = epoch.previous().and_then(|previous| self.chain.cycle_config(previous, genesis, key));
        let Some(previous) = previous else { return Ok(None) };
        let directory = self.journal_path(previous.committee.epoch());
        if !directory.exists() {
            return Ok(None);
        }
        // The origin is the height and digest of the state from which the new epoch starts.
        let Some(origin) = config.committee.origin() else { return Ok(None) };

        // Prefer the final state in memory to reading the previous journal.
        let recovered = match ended.filter(|ended| ended.record.checkpoint.height() == origin.height) {
            Some(FinalState { record, signing_records }) => ControlRecoveryData {
                checkpoint_record: Some(record),
                signing_records,
                ..ControlRecoveryData::default()
            },
            None => open_journal(consensus_config(&previous), &directory).map(|(_, recovered)| recovered)?,
        };
        // An earlier report is only relevant if the window length is unchanged.
        let has_same_window = previous.genesis.parameters.window == config.genesis.parameters.window;
        let last_report = if has_same_window { newest_report(&recovered.signing_records) } else { None };

        // Use the checkpoint if it is the state that the new root names. Otherwise replay the blocks after
        // it.
        let state = match recovered.checkpoint_record {
            Some(record) if record.snapshot.id() == SnapshotId::from_origin(origin) => Some(record.snapshot),
            _ => rebuild_cycle_at(origin.height, previous, &recovered)?.snapshot_in_chunks().ok(),
        };
        // The replay gives another state if the previous journal lacks its last blocks.
        if let Some(state) = state.filter(|state| state.id() == SnapshotId::from_origin(origin)) {
            task::init_journal(consensus_config(config), &self.journal_path(epoch), random_salt()?, state)?;
            self.remove_old_journal(epoch);
        }
        Ok(last_report)
    }

    /// Returns a reader for the previous epoch, to backfill a database that lacks some of its blocks. Returns
    /// `None` if there is no such epoch, or this replica did not take part in it or has no journal of it.
    pub(crate) fn previous_epoch(
        &self,
        genesis: &Genesis,
        key: &SecretKey,
    ) -> Result<Option<PreviousEpoch>, ReplicaError> {
        let committee = self.roots().newest_root().committee();
        let Some(epoch) = committee.epoch().previous() else { return Ok(None) };
        // The current epoch's origin is the last state of the previous one.
        let Some(origin) = committee.origin() else { return Ok(None) };
        if !self.journal_path(epoch).exists() {
            return Ok(None);
        }
        let Some(config) = self.chain.cycle_config(epoch, genesis, key) else { return Ok(None) };
        let consensus = consensus_config(&config);
        let directory = self.journal_path(epoch);
        let salt = random_salt()?;
        let (journal, requests) = mpsc::channel(1);
        tokio::task::spawn_blocking(move || {
            task::serve_past_epoch_reads(&consensus, &directory, salt, requests);
        });
        Ok(Some(PreviousEpoch { config, last: origin.height, journal }))
    }

    /// Removes the journal from two epochs ago. The previous epoch's journal is kept so that the current
    /// epoch can be initialized again.
    fn remove_old_journal(&self, started: Epoch) {
        let Some(old) = started.previous().and_then(Epoch::previous) else { return };
        let path = self.journal_path(old);
        // The first epoch is 1.
        if old == Epoch::ZERO || !path.exists() {
            return;
        }
        if let Err(error) = fs::remove_dir_all(&path) {
            tracing::warn!(
                target: LOG_TARGET,
                %error, folder = %path.display(), "cannot remove the journal of an earlier epoch; it is safe to remove it by hand"
            );
        }
    }
}

/// Rebuilds the control cycle as of the block at `height`, or as of the journal's newest block if that is
/// lower.
pub(crate) fn rebuild_cycle_at(
    height: Height,
    config: CycleConfig,
    recovered: &ControlRecoveryData,
) -> Result<Cycle, ReplicaError> {
    let mut cycle = restore_cycle(config, recovered)?;
    // Only the state is wanted, so the cycle signs nothing and its outputs are discarded.
    cycle.set_withheld_endorsements(WithheldEndorsements::Everything);
    for committed in recovered.blocks.iter().take_while(|committed| committed.block.height() <= height) {
        cycle.commit(&committed.block);
        while cycle.poll_output().is_some() {}
    }
    Ok(cycle)
}

/// Restores the control cycle from the journal's newest checkpoint.
pub(crate) fn restore_cycle(
    config: CycleConfig,
    recovered: &ControlRecoveryData,
) -> Result<Cycle, ReplicaError> {
    let mut cycle = Cycle::new(config).expect("the genesis was checked");
    if let Some(CheckpointRecord { checkpoint, snapshot }) = &recovered.checkpoint_record {
        let unreadable = |error| ReplicaError::Snapshot { height: checkpoint.height(), error };
        // The previous epoch's feed has verified plans, which are reused instead of verified again.
        let verified_plan =
            |target: &TargetId| recovered.previous_feed.as_ref()?.plans(target)?.back().cloned();
        cycle.install_reusing(&snapshot.to_bytes(), &verified_plan).map_err(unreadable)?;
    }
    Ok(cycle)
}

fn consensus_config(config: &CycleConfig) -> Config {
    Config {
        committee: Arc::clone(&config.committee),
        me: config.me,
        key: config.key.clone(),
        times: ViewTimeouts::default(),
        checkpoint_interval: config.genesis.parameters.checkpoint_interval,
    }
}

/// Opens a journal and reads the records of what this replica has signed. A replica that cannot read what it
/// signed must not sign anything else.
fn open_journal(
    core: Config,
    directory: &Path,
) -> Result<(OpenedConsensus, ControlRecoveryData), ReplicaError> {
    let (opened, RecoveredHistory { notes, base, blocks, torn }) =
        task::open(core, directory, random_salt()?)?;
    let signing_records = notes.iter().map(|note| borsh::from_slice(note)).collect::<Result<_, _>>();
    let unknown =
        |_| StartError::Journal { folder: directory.to_owned(), error: HistoryOpenError::UnknownEntry };
    let signing_records = signing_records.map_err(unknown)?;
    Ok((
        opened,
        ControlRecoveryData {
            checkpoint_record: base,
            signing_records,
            blocks,
            torn,
            ..ControlRecoveryData::default()
        },
    ))
}

fn random_salt() -> Result<Salt, ReplicaError> {
    let mut bytes = [0; SALT_BYTES];
    getrandom::fill(&mut bytes).map_err(|error| ReplicaError::Random(error.to_string()))?;
    Ok(Salt::new(bytes))
}

/// Enables the consensus features and formats that `rules` allow. They depend on the rules, because every
/// replica that runs those rules must support them.
fn configure_for_rules(mut opened: OpenedConsensus, rules: Rules) -> OpenedConsensus {
    if rules.suspects_before_view_changes() {
        opened.enable_suspicions();
    }
    if rules.writes_batches_on_arrival() {
        opened.write_batches_on_arrival();
    }
    if rules.allows_outlines_and_checksums() {
        opened
    } else {
        // Under rules version 1, a peer may run a release that only supports version 1 formats, and this
        // replica may be downgraded to one.
        opened.restrict_to_format_1()
    }
}

fn newest_report(records: &[SigningRecord]) -> Option<SigningRecord> {
    records.iter().rev().find(|record| matches!(record, SigningRecord::Report { .. })).cloned()
}
