//! The handover by a replica that has left the committee. It serves the certificate that ended its epoch,
//! because it may hold the only copy.
//!
//! The replica signs nothing during the handover. Invariant: the handover finishes only when every quorum of
//! the next committee has a member that has entered the next epoch.

use std::{collections::BTreeSet, fs, future::pending, time::Duration};
use tokio::task::JoinSet;

use crate::{EpochHistory, ReplicaError, epochs::membership::read_first_root};
use quorate_config::{ReplicaConfig, key_file::read_secret_key};
use quorate_consensus_io::transport::{fetch_epoch_end_proof, serve_epoch_end_proofs};
use quorate_runtime::{durable::replace_file, http::server};
use quorate_types::{Epoch, SecretKey};

const LOG_TARGET: &str = "quorate::replica::leaving";

/// The file in the data directory that records that this replica, after leaving the committee, has finished
/// its handover to the next one.
const HANDOVER_DONE_FILE: &str = "left";

/// The interval at which each member of the next committee is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The interval at which a leaving replica logs which members of the next committee have not started the new
/// epoch.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Serves the record of the epoch's end until the next committee no longer needs it. Call this after
/// [`ReplicaError::Left`].
pub async fn hand_over(config: &ReplicaConfig) -> Result<(), ReplicaError> {
    let epochs = EpochHistory::read(&config.data_dir, read_first_root(config)?)?;
    let path = config.data_dir.join(HANDOVER_DONE_FILE);
    let epoch = format!("{}\n", epochs.chain.epoch());
    // An earlier run has already finished the handover to this epoch.
    if fs::read_to_string(&path).is_ok_and(|finished| finished == epoch) {
        return Ok(());
    }
    let key = read_secret_key(&config.key_file)?;
    let serving = async {
        match server::listen(config.listen).await {
            Ok(listener) => {
                serve_epoch_end_proofs(
                    epochs.roots().newest_root().committee().clone(),
                    &key,
                    listener,
                    epochs.past_epochs(),
                )
                .await
            }
            // The replacement replica may already be using the address, so keep waiting without serving.
            Err(error) => {
                tracing::warn!(target: LOG_TARGET, %error, "cannot listen on this address to serve the epoch's final certificate");
                pending().await
            }
        }
    };
    tokio::select! {
        error = serving => return Err(error.into()),
        () = wait_for_next_committee(&epochs, &key) => {}
    }
    replace_file(&path, epoch.as_bytes()).map_err(|error| ReplicaError::Unreadable { path, error })
}

/// Polls the members of the next committee until so many have started its epoch that every quorum includes
/// one. It logs the others meanwhile.
async fn wait_for_next_committee(epochs: &EpochHistory, secret: &SecretKey) {
    let next = epochs.roots().newest_root();
    let cluster = next.committee().cluster();
    let epoch = next.committee().epoch();
    let ended = epoch.previous().unwrap_or(Epoch::ZERO);
    let mut polls = JoinSet::new();
    let mut unstarted = BTreeSet::new();
    for ((index, key), replica) in next.committee().iter().zip(&next.root().replicas) {
        let key = *key;
        let secret = secret.clone();
        let address = replica.address.clone().unwrap_or_default();
        let name = format!("{index} at {address}");
        unstarted.insert(name.clone());
        polls.spawn(async move {
            // A member has started the next epoch once it serves the proof that the previous one has ended.
            while !matches!(
                fetch_epoch_end_proof(cluster, ended, &secret, (key, &address)).await,
                Ok(Some(_))
            ) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            name
        });
    }

    let may_remain_unstarted = unstarted.len() - epochs.chain.members_required_before_shutdown();
    let mut progress = tokio::time::interval(PROGRESS_LOG_INTERVAL);
    while unstarted.len() > may_remain_unstarted {
        tokio::select! {
            Some(Ok(name)) = polls.join_next() => {
                unstarted.remove(&name);
            }
            _ = progress.tick() => tracing::info!(
                target: LOG_TARGET,
                "this replica has left the committee, and keeps serving the final certificate of epoch \
                     {ended} until {} more of these replicas have started epoch {epoch}: {}",
                unstarted.len() - may_remain_unstarted,
                Vec::from_iter(unstarted.iter().cloned()).join(", ")
            ),
        }
    }
}
