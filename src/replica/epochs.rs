//! The epochs of a cluster as a replica has them on its disk: how the earlier ones ended, and a journal for each that it took part in.
//!
//! It asks nobody. Invariant: the newest epoch here is one to which endings lead, each verified, from the root that was handed over; and
//! none is gone into before its beginning is durable.

use bytes::Bytes;
use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::sync::mpsc;

use crate::{ReplicaError, control::Remembered, storing::Former};
use quorate_consensus::{Base, Config, HistoryError, Recovered, SnapshotId, ViewTimes};
use quorate_consensus_io::{
    task::{self, Opened, StartError},
    transport::Past,
};
use quorate_cycle::{Cycle, CycleConfig, Ending, EndingError, Seal, Withheld};
use quorate_disk::{SALT_BYTES, Salt};
use quorate_documents::{
    genesis::Genesis,
    root::{EpochParameters, Roots, VerifiedRoot},
    rules::Rules,
};
use quorate_runtime::durable::replace_file;
use quorate_types::{Epoch, Height, PublicKey, SecretKey};

const LOG_TARGET: &str = "quorate::replica::epochs";

/// What a replica knows of its cluster's epochs.
#[derive(Clone, Debug)]
pub struct Epochs {
    folder: PathBuf,
    roots: Roots,
    endings: BTreeMap<Epoch, Bytes>,
}

/// The newest epoch with what its journal holds.
pub(crate) struct Entered {
    pub(crate) seat: CycleConfig,
    pub(crate) opened: Opened,
    pub(crate) remembered: Remembered,
}

impl Epochs {
    /// Reads them from a replica's folder, from the first root on.
    ///
    /// # Errors
    /// [`ReplicaError`] when a file cannot be read, or leads nowhere.
    pub fn read(folder: &Path, first: VerifiedRoot) -> Result<Self, ReplicaError> {
        let mut epochs =
            Self { folder: folder.to_owned(), roots: Roots::new(first), endings: BTreeMap::new() };
        loop {
            let path = epochs.ending_file();
            match fs::read(&path) {
                Ok(bytes) => {
                    epochs.follow(bytes.into()).map_err(|error| ReplicaError::Ending { path, error })?;
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(epochs),
                Err(error) => return Err(ReplicaError::Unreadable { path, error }),
            }
        }
    }

    /// The roots, as far as they took effect.
    #[must_use]
    pub const fn roots(&self) -> &Roots {
        &self.roots
    }

    /// Whether a root before the newest had this key among its replicas.
    pub(crate) fn had(&self, key: &PublicKey) -> bool {
        self.roots.former().iter().any(|root| root.committee().place_of(key).is_some())
    }

    /// What peers are told who are in an earlier epoch.
    pub(crate) fn past(&self) -> Past {
        let newest = self.roots.newest().committee();
        let former = self.roots.former().iter().flat_map(|root| root.committee().iter());
        let mut members: Vec<PublicKey> =
            former.map(|(_, key)| *key).filter(|key| newest.place_of(key).is_none()).collect();
        members.sort_unstable_by_key(PublicKey::id);
        members.dedup();
        Past { endings: self.endings.clone(), members }
    }

    /// Takes note of how the newest epoch ended: durably, before anything is done in the next one.
    ///
    /// # Errors
    /// [`ReplicaError`]: it did not end so, or the disk fails.
    pub(crate) fn note(&mut self, ending: &Bytes) -> Result<(), ReplicaError> {
        let (path, mut next) = (self.ending_file(), self.clone());
        next.follow(ending.clone()).map_err(|error| ReplicaError::Ending { path: path.clone(), error })?;
        replace_file(&path, ending).map_err(|error| ReplicaError::Unreadable { path, error })?;
        *self = next;
        Ok(())
    }

    fn follow(&mut self, bytes: Bytes) -> Result<(), EndingError> {
        let newest = self.roots.newest();
        let ending: Ending = borsh::from_slice(&bytes).map_err(|_| EndingError::NotAnEnd)?;
        let (epoch, next) = (newest.committee().epoch(), ending.verify(newest)?);
        self.roots.push(next);
        self.endings.insert(epoch, bytes);
        Ok(())
    }

    fn ending_file(&self) -> PathBuf {
        self.folder.join(format!("ended-{}", self.roots.newest().committee().epoch()))
    }

    /// The journal of an epoch.
    #[must_use]
    pub fn journal(&self, epoch: Epoch) -> PathBuf {
        let is_first = epoch == Epoch::new(1);
        self.folder.join(if is_first { "journal".to_owned() } else { format!("journal-{epoch}") })
    }

    /// The part of this key's holder in an epoch, if it has one.
    pub(crate) fn seat(&self, epoch: Epoch, genesis: &Genesis, key: &SecretKey) -> Option<CycleConfig> {
        let root = self.roots.of(epoch)?;
        let me = root.committee().place_of(&key.public())?;
        let before = |other: &&Arc<VerifiedRoot>| other.committee().epoch() < epoch;
        let rules = root.root().rules.and_then(Rules::numbered).unwrap_or(genesis.rules);
        let roots = self.roots.iter().filter(|other| other.committee().epoch() <= epoch);
        let parameters =
            roots.fold(EpochParameters::default(), |newer, root| newer.or(root.root().parameters));
        // The state with which a later epoch begins has the policies in force. Those of the founding need not fit its windows.
        let genesis =
            if epoch > Epoch::new(1) { genesis.clone().without_policies() } else { genesis.clone() };
        Some(CycleConfig {
            genesis: Genesis { rules, ..genesis }.with(parameters),
            committee: Arc::new(root.committee().clone()),
            operators: root.operators().clone(),
            former: self.roots.former().iter().filter(before).cloned().collect(),
            me,
            key: key.clone(),
        })
    }

    /// Goes into the newest epoch: opens its journal, and goes on to the next when that tells of an end.
    ///
    /// # Errors
    /// [`ReplicaError`], also when the newest epoch is one without this replica.
    pub(crate) fn enter(&mut self, genesis: &Genesis, key: &SecretKey) -> Result<Entered, ReplicaError> {
        loop {
            let epoch = self.roots.newest().committee().epoch();
            let seat = self.seat(epoch, genesis, key).ok_or(ReplicaError::Left { epoch })?;
            let folder = self.journal(epoch);
            let (mut opened, mut remembered) = open_journal(core_config(&seat), &folder)?;
            if seat.committee.origin().is_some() && remembered.base.is_none() {
                drop(opened);
                let reported = self.begin(&seat, genesis, key)?;
                (opened, remembered) = open_journal(core_config(&seat), &folder)?;
                remembered.reported = reported;
            }
            let Some(ending) = remembered.base.as_ref().and_then(Ending::of) else {
                if seat.genesis.rules.suspects_before_view_changes() {
                    opened.enable_suspicions();
                }
                // While the rules are 1, a peer may run a program that knows no others, and this replica may return to one.
                let opened = if seat.genesis.rules.allows_outlines_and_checksums() {
                    opened
                } else {
                    opened.keeping_formats_1()
                };
                return Ok(Entered { seat, opened, remembered });
            };
            drop(opened);
            let ending = borsh::to_vec(&ending).expect("writing to memory does not fail");
            self.note(&ending.into())?;
        }
    }

    /// Begins an epoch's journal with the state in which the one before ended, if that can be had from its journal; otherwise peers give it
    /// (rule CONS-E3). Gives what was reported last.
    fn begin(
        &self,
        seat: &CycleConfig,
        genesis: &Genesis,
        key: &SecretKey,
    ) -> Result<Option<Seal>, ReplicaError> {
        let epoch = seat.committee.epoch();
        let before = epoch.previous().and_then(|before| self.seat(before, genesis, key));
        let Some(before) = before else { return Ok(None) };
        let folder = self.journal(before.committee.epoch());
        if !folder.exists() {
            return Ok(None);
        }
        let (_, remembered) = open_journal(core_config(&before), &folder)?;
        // A window of another length is another one.
        let is_same = before.genesis.parameters.window == seat.genesis.parameters.window;
        let is_report = |seal: &&Seal| is_same && matches!(seal, Seal::Report { .. });
        let reported = remembered.seals.iter().rev().find(is_report).cloned();
        let Some(origin) = seat.committee.origin() else { return Ok(None) };
        let ended = state_at(origin.height, before, &remembered)?.snapshot_in_chunks().ok();
        if let Some(state) = ended.filter(|state| state.id() == SnapshotId::of_origin(origin)) {
            task::begin(core_config(seat), &self.journal(epoch), random_salt()?, state)?;
            self.remove_old(epoch);
        }
        Ok(reported)
    }

    /// The epoch before, for a database that lacks some of it; `None` where this replica had no part in it.
    pub(crate) fn former(&self, genesis: &Genesis, key: &SecretKey) -> Result<Option<Former>, ReplicaError> {
        let newest = self.roots.newest().committee();
        let former = newest.epoch().previous().filter(|epoch| self.journal(*epoch).exists());
        let Some((epoch, origin)) = former.zip(newest.origin()) else { return Ok(None) };
        let Some(config) = self.seat(epoch, genesis, key) else { return Ok(None) };
        let (core, folder, salt) = (core_config(&config), self.journal(epoch), random_salt()?);
        let (journal, requests) = mpsc::channel(1);
        tokio::task::spawn_blocking(move || task::read_past(&core, &folder, salt, requests));
        Ok(Some(Former { config, last: origin.height, journal }))
    }

    /// What came before the epoch before is needed no more. That one's journal stays, so that this one can be begun again.
    fn remove_old(&self, begun: Epoch) {
        let old = begun.previous().and_then(Epoch::previous).filter(|old| *old > Epoch::ZERO);
        let Some(folder) = old.map(|old| self.journal(old)).filter(|folder| folder.exists()) else { return };
        if let Err(error) = fs::remove_dir_all(&folder) {
            tracing::warn!(
                target: LOG_TARGET,
                %error, folder = %folder.display(), "the journal of an earlier epoch can be removed by hand"
            );
        }
    }
}

/// The control cycle after the block of this height, or after the newest below it that the journal has.
pub(crate) fn state_at(
    height: Height,
    seat: CycleConfig,
    remembered: &Remembered,
) -> Result<Cycle, ReplicaError> {
    let mut cycle = begin_cycle(seat, remembered.base.as_ref())?;
    cycle.withhold(Withheld::Everything);
    for committed in remembered.blocks.iter().take_while(|committed| committed.block.height() <= height) {
        cycle.commit(&committed.block);
        while cycle.poll_output().is_some() {}
    }
    Ok(cycle)
}

/// The control cycle as the journal's newest checkpoint has it.
pub(crate) fn begin_cycle(seat: CycleConfig, base: Option<&Base>) -> Result<Cycle, ReplicaError> {
    let mut cycle = Cycle::new(seat).expect("the genesis was checked");
    if let Some(Base { checkpoint, snapshot }) = base {
        let unreadable = |error| ReplicaError::Snapshot { height: checkpoint.height(), error };
        cycle.install(&snapshot.to_bytes()).map_err(unreadable)?;
    }
    Ok(cycle)
}

fn core_config(seat: &CycleConfig) -> Config {
    Config {
        committee: Arc::clone(&seat.committee),
        me: seat.me,
        key: seat.key.clone(),
        times: ViewTimes::default(),
        checkpoint_interval: seat.genesis.parameters.checkpoint_interval,
    }
}

/// Opens a journal and reads the application's notes in it. A replica that cannot read what it signed must not
/// sign anything else.
fn open_journal(core: Config, folder: &Path) -> Result<(Opened, Remembered), ReplicaError> {
    let (opened, Recovered { notes, base, blocks, torn }) = task::open(core, folder, random_salt()?)?;
    let seals = notes.iter().map(|note| borsh::from_slice(note)).collect::<Result<_, _>>();
    let unknown = |_| StartError::Journal { folder: folder.to_owned(), error: HistoryError::UnknownEntry };
    let seals = seals.map_err(unknown)?;
    Ok((opened, Remembered { base, seals, blocks, torn, ..Remembered::default() }))
}

fn random_salt() -> Result<Salt, ReplicaError> {
    let mut bytes = [0; SALT_BYTES];
    getrandom::fill(&mut bytes).map_err(|error| ReplicaError::Random(error.to_string()))?;
    Ok(Salt::new(bytes))
}

#[cfg(test)]
mod tests {
    use super::Epochs;
    use quorate_cycle::Cycle;
    use quorate_documents::{
        fixtures::{finding_policy, next_root, owner_keys, replica_keys, roots, seal, verified_root},
        genesis::{Genesis, Parameters},
        policy::{Condition, Statistic},
        root::{EpochParameters, ROOT_TYPE, Root, VerifiedRoot},
        rules::Rules,
    };
    use quorate_types::{Epoch, Millis, Quantity, SourceId};
    use std::{collections::BTreeMap, path::PathBuf};

    #[test]
    fn the_founding_policies_need_not_fit_the_windows_of_a_later_epoch() {
        let mut policy = finding_policy("flow");
        policy.indicator.statistic = Statistic::Increase;
        policy.indicator.selector.source = SourceId::new("engine").ok();
        let (outflow, stock) = (policy.indicator.selector.clone(), policy.indicator.selector.clone());
        let over = Millis::from_secs(300);
        policy.condition = Condition::Conservation { outflow, stock, tolerance: Quantity::ZERO, over };
        let genesis = Genesis {
            rules: Rules::NEWEST,
            parameters: Parameters::default_times(Rules::NEWEST, Millis::from_secs(10)),
            targets: Vec::new(),
            sources: Vec::new(),
            policies: vec![policy],
            instances: Default::default(),
        };
        let window = Some(Millis::from_secs(600));
        let parameters = EpochParameters { window, ..EpochParameters::default() };
        assert!(genesis.check().is_ok() && genesis.clone().with(parameters).check().is_err());

        let next = seal(ROOT_TYPE, Root { parameters, ..next_root() }.to_bytes(), &owner_keys());
        let mut roots = roots();
        roots.push(VerifiedRoot::following(verified_root().before(), &next).expect("its owners have signed"));
        let epochs = Epochs { folder: PathBuf::new(), roots, endings: BTreeMap::new() };
        let seat = epochs.seat(Epoch::new(2), &genesis, &replica_keys()[0]).expect("it stays");
        assert_eq!(seat.genesis.parameters.window, Millis::from_secs(600));
        assert!(Cycle::new(seat).is_ok());
    }
}
