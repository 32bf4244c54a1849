//! A replica's identity: the roots, the genesis, its key, and the epoch that it may take part in.
//!
//! Invariant: a [`Membership`] always describes a member of the newest locally known epoch.

use std::{fs, path::PathBuf, time::Duration};

use crate::{
    ReplicaError,
    epochs::{
        first_start,
        history::{EnteredEpoch, EpochHistory, rebuild_cycle_at},
    },
};
use quorate_config::{GenesisDefaults, PolicyFile, ReplicaConfig, key_file::read_secret_key};
use quorate_consensus::ClosingStatement;
use quorate_consensus_io::transport::fetch_epoch_end_proof;
use quorate_cycle::{EpochEndProof, EpochProgress, EpochRole, FinalState};
use quorate_documents::{
    genesis::Genesis,
    root::{Root, RootError, RootReplica, VerifiedRoot},
};
use quorate_runtime::text_file;
use quorate_types::{Envelope, Epoch, Height, PublicKey, ReplicaIndex, SecretKey, from_strict_json};

const LOG_TARGET: &str = "quorate::replica::membership";

/// The interval at which a joining replica polls its peers until its first epoch starts.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The configuration that all replicas share, and this replica's identity in the committee.
#[derive(Clone, Debug)]
pub struct Membership {
    /// The newest root.
    pub root: VerifiedRoot,
    /// The genesis that every root commits to.
    pub genesis: Genesis,
    /// This replica's index in the committee.
    pub me: ReplicaIndex,
    pub key: SecretKey,
    pub epochs: EpochHistory,
}

/// A replica that is waiting to join: it is listed in a root that is not yet known to have taken effect.
#[derive(Debug)]
pub struct PendingMember {
    genesis: Genesis,
    key: SecretKey,
    epochs: EpochHistory,
    /// The keys and addresses of the other replicas in the root that adds this replica. An operator supplied
    /// that root and it is not yet trusted, so these entries are used only to find peers to query.
    others: Vec<(PublicKey, String)>,
}

/// Whether a replica is a committee member or is waiting to join.
#[derive(Debug)]
pub enum Participation {
    /// The replica is a member of the current committee.
    Member(Box<Membership>),
    /// The replica becomes a member once its epoch starts.
    Appointed(Box<PendingMember>),
}

impl Participation {
    /// Returns the replica's name, or `newcomer` if it is not a member yet.
    #[must_use]
    pub fn name(&self) -> String {
        match self {
            Self::Member(member) => member.me.to_string(),
            Self::Appointed(_) => "newcomer".to_owned(),
        }
    }

    /// Reads and validates the root, the genesis, the key and the epoch history. Returns `Member` if the key
    /// is in the newest known committee, and `Appointed` if only the configured next root lists it. Fails for
    /// any other key, including one that has left the committee.
    pub fn read(config: &ReplicaConfig) -> Result<Self, ReplicaError> {
        let root = read_first_root(config)?;
        let path = config.genesis_file.clone();
        let genesis = PolicyFile::read(&path)?
            .genesis(&GenesisDefaults::default())
            .map_err(|error| ReplicaError::Incomplete { path: path.clone(), error })?;
        root.check_genesis(&genesis)
            .map_err(|error| ReplicaError::WrongGenesis { path: path.clone(), error })?;
        genesis.check().map_err(|error| ReplicaError::Genesis { path, error })?;
        let key = read_secret_key(&config.key_file)?;
        let epochs = EpochHistory::read(&config.data_dir, root)?;
        if let Some(member) = Membership::from_newest_epoch(&epochs, &genesis, &key) {
            return Ok(Self::Member(Box::new(member)));
        }
        if epochs.chain.role(&key.public()) == EpochRole::Former {
            return Err(ReplicaError::Left { epoch: epochs.roots().newest_root().committee().epoch() });
        }

        // The key is in no known root, so it must be listed in the next root, which an operator supplies.
        let not_named = || ReplicaError::NotAReplica { path: config.key_file.clone() };
        let path = config.next_root_file.clone().ok_or_else(not_named)?;
        let others = read_peers_from_root(&path, &key.public())?.ok_or_else(not_named)?;
        Ok(Self::Appointed(Box::new(PendingMember { genesis, key, epochs, others })))
    }
}

impl Membership {
    /// Reads the membership like [`Participation::read`], but requires that the replica is already a member.
    ///
    /// # Errors
    /// Returns the errors of [`Participation::read`], or [`ReplicaError::NotYet`] if the replica is waiting
    /// to join.
    pub fn read(config: &ReplicaConfig) -> Result<Self, ReplicaError> {
        match Participation::read(config)? {
            Participation::Member(member) => Ok(*member),
            Participation::Appointed(_) => Err(ReplicaError::NotYet),
        }
    }

    /// Returns the addresses of the committee's members. The first root has no addresses, so in that case
    /// they come from the replica's configuration.
    #[must_use]
    pub fn addresses(&self, config: &ReplicaConfig) -> Vec<String> {
        let replicas = &self.root.root().replicas;
        let named: Option<Vec<String>> = replicas.iter().map(|replica| replica.address.clone()).collect();
        named.unwrap_or_else(|| config.peers.clone())
    }

    /// Closes an epoch that has lost its quorum, so that this replica signs nothing more in it (rule
    /// CONS-E4). Returns the statement of its newest committed block and state, which a recovery needs.
    ///
    /// # Errors
    /// Returns [`ReplicaError`] if the journal cannot be used, `epoch` is not the newest epoch, or the record
    /// of what this replica signed in it is lost.
    pub fn close(&mut self, epoch: Epoch) -> Result<ClosingStatement, ReplicaError> {
        let cannot = |why| ReplicaError::NotClosed { epoch, why };
        let entered =
            self.open_existing_epoch()?.ok_or_else(|| cannot("it has no journal for its newest epoch"))?;
        let EnteredEpoch { cycle_config, opened, recovered } = entered;
        if cycle_config.committee.epoch() != epoch {
            return Err(cannot("it is in a different epoch"));
        }
        // An epoch after the first has its initial state as a checkpoint in the journal.
        if cycle_config.committee.origin().is_some() && recovered.checkpoint_record.is_none() {
            return Err(cannot("it does not have the epoch's initial state"));
        }
        if opened.committed_height() == Height::ZERO {
            return Err(cannot(
                "no block was committed in this epoch, so there is no state to recover; create the cluster \
                 again",
            ));
        }
        let state =
            rebuild_cycle_at(opened.committed_height(), cycle_config, &recovered)?.snapshot_in_chunks();
        let state = state.map_err(|_| cannot("its state is too large to transfer to other replicas"))?;
        let closing = opened.close(state.id())?;
        closing.ok_or_else(|| cannot("its journal was lost, so it has no record of what it signed"))
    }

    /// Opens the newest journal, and returns whether an epoch could continue from its state. It signs nothing.
    #[doc(hidden)]
    pub fn has_recoverable_state(&mut self) -> Result<bool, ReplicaError> {
        let entered = self.open_existing_epoch()?;
        Ok(entered.is_some_and(|entered| entered.opened.committed_height() > Height::ZERO))
    }

    /// Ends the epoch that this replica has closed with a signed recovery root, and creates the next one's journal.
    #[doc(hidden)]
    pub fn enter_recovery_epoch(&mut self, root: &[u8]) -> Result<(), ReplicaError> {
        self.epochs.record_own_ending(&EpochEndProof::Lost { next: root.to_vec() })?;
        self.open_newest_epoch(Some(self.epochs.chain.epoch()), &mut None).map(drop)
    }

    /// Enters the newest epoch recorded in this replica's journals. Creates the epoch's journal if this is
    /// the first start in it. `ended` is the final state of the epoch that has just run.
    pub(crate) async fn enter_epoch(
        &mut self,
        config: &ReplicaConfig,
        mut ended: Option<FinalState>,
    ) -> Result<EnteredEpoch, ReplicaError> {
        // If the epoch that has just run ended normally, its final checkpoint is the proof. Store that first.
        if let Some(ending) =
            ended.as_ref().and_then(|state| EpochEndProof::from_checkpoint_record(&state.record))
        {
            self.epochs.record_own_ending(&ending)?;
        }

        // A missing journal is created in a second pass, after a check that it was not lost. Otherwise this
        // key could sign again what it has signed before.
        let mut first_start_epoch = None;
        loop {
            if let Some(entered) = self.open_newest_epoch(first_start_epoch, &mut ended)? {
                first_start::record_start(
                    &config.data_dir,
                    entered.cycle_config.committee.epoch(),
                    self.key.public(),
                )?;
                return Ok(entered);
            }
            first_start::check_first_start(config, self).await?;
            first_start_epoch = Some(self.epochs.chain.epoch());
        }
    }

    /// Opens the newest epoch's journal, or returns `None` if it is missing.
    fn open_existing_epoch(&mut self) -> Result<Option<EnteredEpoch>, ReplicaError> {
        self.open_newest_epoch(None, &mut None)
    }

    /// Opens the newest epoch's journal, and updates this membership to that epoch. Returns `None` if the
    /// journal is missing, unless the epoch is `first_start`, for which it is created. `ended` is the
    /// previous epoch's final state, if it is still in memory.
    fn open_newest_epoch(
        &mut self,
        first_start: Option<Epoch>,
        ended: &mut Option<FinalState>,
    ) -> Result<Option<EnteredEpoch>, ReplicaError> {
        let entered = self.epochs.enter_newest_epoch(&self.genesis, &self.key, first_start, ended)?;
        let left = ReplicaError::Left { epoch: self.epochs.chain.epoch() };
        *self = Self::from_newest_epoch(&self.epochs, &self.genesis, &self.key).ok_or(left)?;
        Ok(entered)
    }

    fn from_newest_epoch(epochs: &EpochHistory, genesis: &Genesis, key: &SecretKey) -> Option<Self> {
        let root = VerifiedRoot::clone(epochs.roots().newest_root());
        let me = root.committee().index_of(&key.public())?;
        Some(Self { root, genesis: genesis.clone(), me, key: key.clone(), epochs: epochs.clone() })
    }
}

impl PendingMember {
    /// Polls the peers for epoch endings until an epoch starts that includes this replica.
    ///
    /// # Errors
    /// Returns [`ReplicaError`] if an ending cannot be written to disk.
    pub async fn wait_for_epoch(mut self) -> Result<Membership, ReplicaError> {
        let mut has_logged_error = false;
        loop {
            let mut has_advanced = false;
            for (key, address) in &self.others {
                let newest = self.epochs.roots().newest_root().committee();
                let cluster = newest.cluster();
                let epoch = newest.epoch();
                let answer = match fetch_epoch_end_proof(cluster, epoch, &self.key, (*key, address)).await {
                    Ok(answer) => answer,
                    Err(error) => {
                        // Log only the first failure, because the peers are polled every second.
                        if !has_logged_error {
                            has_logged_error = true;
                            tracing::info!(
                                target: LOG_TARGET,
                                %error, "waiting for this replica's first epoch to start"
                            );
                        }
                        continue;
                    }
                };
                if let Some(ending) = answer {
                    has_advanced |= record_ending_if_valid(&mut self.epochs, &ending, address)?;
                }
                if let Some(member) = Membership::from_newest_epoch(&self.epochs, &self.genesis, &self.key) {
                    return Ok(member);
                }
            }
            if !has_advanced {
                // No peer has proved that the epoch has ended, so wait before polling again.
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
}

pub(crate) fn read_first_root(config: &ReplicaConfig) -> Result<VerifiedRoot, ReplicaError> {
    let path = config.root_file.clone();
    VerifiedRoot::verify_first(&read_file_as_utf8(&path)?).map_err(|error| ReplicaError::Root { path, error })
}

fn read_file_as_utf8(path: &PathBuf) -> Result<Vec<u8>, ReplicaError> {
    fs::read(path)
        .map(text_file::to_utf8)
        .map_err(|error| ReplicaError::Unreadable { path: path.clone(), error })
}

/// Returns the keys and addresses of the other replicas in a root file, or `None` if the root does not list
/// this replica. The root is not verified, because it only shows which peers to ask for the proofs that
/// epochs have ended, and those proofs are verified.
fn read_peers_from_root(
    path: &PathBuf,
    me: &PublicKey,
) -> Result<Option<Vec<(PublicKey, String)>>, ReplicaError> {
    let refused = |error: String| ReplicaError::Root { path: path.clone(), error: RootError::Body(error) };
    let envelope =
        Envelope::from_json(&read_file_as_utf8(path)?).map_err(|error| refused(error.to_string()))?;
    let root: Root =
        from_strict_json(envelope.unverified_body()).map_err(|error| refused(error.to_string()))?;
    let key_and_address = |replica: &RootReplica| {
        Some((PublicKey::from_bytes(replica.ed25519.as_bytes()).ok()?, replica.address.clone()?))
    };
    let all: Vec<_> = root.replicas.iter().filter_map(key_and_address).collect();
    let others: Vec<_> = all.iter().filter(|(key, _)| key != me).cloned().collect();
    let lists_me = others.len() < all.len();
    Ok(lists_me.then_some(others))
}

/// Stores a peer's proof that the newest epoch has ended, and returns whether it was valid. An invalid proof is
/// only logged, because another peer will return the valid one.
fn record_ending_if_valid(
    epochs: &mut EpochHistory,
    ending: &[u8],
    peer: &str,
) -> Result<bool, ReplicaError> {
    match epochs.record_ending(ending, EpochProgress::default()) {
        Ok(()) => Ok(true),
        Err(error @ ReplicaError::Ending { .. }) => {
            tracing::warn!(target: LOG_TARGET, %error, peer, "a peer sent an invalid proof that an epoch has ended; ignoring it");
            Ok(false)
        }
        Err(error) => Err(error),
    }
}
