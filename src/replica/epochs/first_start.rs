//! Distinguishes a replica's first start in an epoch from a start whose journal was lost.
//!
//! A new journal would let the key sign again what it has signed before. Invariant: none is created while the
//! data directory or f + 1 peers show that this replica has run in the epoch.

use std::{fs, io, path::Path};
use tokio::task::JoinSet;

use crate::{Membership, ReplicaError};
use quorate_config::ReplicaConfig;
use quorate_consensus::journal::JOURNAL_MARKER_FILE;
use quorate_consensus_io::transport::peer_has_seen_key;
use quorate_runtime::durable::replace_file;
use quorate_types::{Epoch, PublicKey};

/// The file in the data directory that records the newest epoch in which the replica has run, and its key ID.
const START_RECORD_FILE: &str = "started";

/// Returns whether a directory holds no trace of a journal. An unreadable one is reported when it is opened.
pub(crate) fn is_journal_missing(journal: &Path) -> bool {
    match fs::read_dir(journal) {
        Ok(entries) => !entries.flatten().any(|entry| {
            entry.file_name() == JOURNAL_MARKER_FILE
                || entry.path().extension().is_some_and(|extension| extension == "journal")
        }),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Checks that the replica has not run in the newest epoch, whose journal is missing. If it has, a new
/// journal would let it sign twice. Checks the local record of starts first, and then asks the peers.
pub(crate) async fn check_first_start(
    config: &ReplicaConfig,
    member: &Membership,
) -> Result<(), ReplicaError> {
    check_first_start_locally(config, member)?;
    let Some(peers) = peers_confirming_earlier_run(config, member).await else { return Ok(()) };
    // Record this locally, because the peers lose this information when they restart.
    record_start(&config.data_dir, member.epochs.chain.epoch(), member.key.public())?;
    Err(missing_journal_error(member, format!("its peers {}", peers.join(", "))))
}

/// Fails if the local record of starts shows that the replica has already run in the newest epoch, whose
/// journal is missing. It could then sign twice. This does not ask the peers.
pub(crate) fn check_first_start_locally(
    config: &ReplicaConfig,
    member: &Membership,
) -> Result<(), ReplicaError> {
    if last_started_epoch(&config.data_dir, member.key.public())? < member.epochs.chain.epoch() {
        return Ok(());
    }
    Err(missing_journal_error(
        member,
        format!("the file {}", config.data_dir.join(START_RECORD_FILE).display()),
    ))
}

fn missing_journal_error(member: &Membership, shown_by: String) -> ReplicaError {
    let epoch = member.epochs.chain.epoch();
    ReplicaError::JournalMissing { path: member.epochs.journal_path(epoch), epoch, shown_by }
}

/// Records durably that the replica has run in this epoch.
pub(crate) fn record_start(data_dir: &Path, epoch: Epoch, key: PublicKey) -> Result<(), ReplicaError> {
    if last_started_epoch(data_dir, key)? >= epoch {
        return Ok(());
    }
    let path = data_dir.join(START_RECORD_FILE);
    let written = fs::create_dir_all(data_dir)
        .and_then(|()| replace_file(&path, format!("{epoch} {}\n", key.id()).as_bytes()));
    written.map_err(|error| ReplicaError::Unreadable { path, error })
}

/// Returns the newest epoch in which this key has run, or epoch zero if the file is missing or belongs to
/// another key.
fn last_started_epoch(data_dir: &Path, key: PublicKey) -> Result<Epoch, ReplicaError> {
    let path = data_dir.join(START_RECORD_FILE);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Epoch::ZERO),
        Err(error) => return Err(ReplicaError::Unreadable { path, error }),
    };
    // The file contains `EPOCH KEY_ID`.
    if let Some((epoch, key_id)) = text.trim().split_once(' ')
        && let Ok(epoch) = epoch.parse()
    {
        return Ok(if key_id == key.id().to_string() { Epoch::new(epoch) } else { Epoch::ZERO });
    }
    let error = io::Error::other("the file does not contain an epoch and a key ID");
    Err(ReplicaError::Unreadable { path, error })
}

/// Returns the peers that have seen this replica in the epoch, if there are enough to prove that it ran.
/// Stops waiting once the remaining responses cannot change the result.
async fn peers_confirming_earlier_run(config: &ReplicaConfig, member: &Membership) -> Option<Vec<String>> {
    let committee = member.root.committee();
    let cluster = committee.cluster();
    let epoch = committee.epoch();
    let mut answers = JoinSet::new();
    for ((peer, key), address) in committee.iter().zip(member.addresses(config)) {
        let key = *key;
        let secret = member.key.clone();
        if peer != member.me {
            answers.spawn(async move {
                let has_seen = peer_has_seen_key(cluster, epoch, &secret, (key, &address)).await;
                // An unreachable peer proves nothing.
                has_seen.unwrap_or(false).then(|| peer.to_string())
            });
        }
    }
    let needed = member.epochs.chain.peers_needed_to_prove_journal_loss();
    let mut confirming = Vec::new();
    while confirming.len() < needed {
        let is_still_possible = confirming.len() + answers.len() >= needed;
        if !is_still_possible {
            return None;
        }
        if let Ok(Some(peer)) = answers.join_next().await? {
            confirming.push(peer);
        }
    }
    confirming.sort();
    Some(confirming)
}
