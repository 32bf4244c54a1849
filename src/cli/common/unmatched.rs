//! Reports the exceptions and freezes that protect nothing, with the list of a team's engine where there is one.

use std::time::Duration;

use super::connection::{AccessFlags, ClusterFlags};
use crate::{Failure, output::CliOutput};
use quorate_client::served_genesis;
use quorate_config::unmatched::{KnownObjects, UnmatchedName, find_unmatched_names, nearest_target};
use quorate_documents::genesis::Genesis;
use quorate_team::list_objects;
use quorate_types::TargetId;

/// How long to wait for the engine's list. It only improves the advice, so it must not delay a command.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the names in patterns' `except` lists and in freezes that match no object of the engine, such as
/// a misspelled DAG. `known` has the objects that the caller already has. If those are not enough, a team's
/// engine is asked for its list; if that fails or times out, `known` is used after all.
pub(crate) async fn find(
    genesis: &Genesis,
    known: KnownObjects<'_>,
    access: &AccessFlags,
) -> Vec<UnmatchedName> {
    let has_exceptions = genesis.patterns().iter().any(|pattern| !pattern.names.except.is_empty());
    // Objects that a pattern excludes never become members, so only the engine's list has them.
    let needs_list = has_exceptions || matches!(known, KnownObjects::None);
    let mut engine_list = None;
    if needs_list && let Some(team) = access.team() {
        let list = tokio::time::timeout(LIST_TIMEOUT, Box::pin(list_objects(&team, genesis)));
        if let Ok(Ok(objects)) = list.await {
            engine_list = objects;
        }
    }
    find_unmatched_names(genesis, engine_list.as_ref().map_or(known, KnownObjects::Listed))
}

/// Prints the unmatched names. One that nearly matches an object is probably a typo, so it is a warning.
pub(crate) fn print(names: &[UnmatchedName], output: CliOutput) -> Result<(), Failure> {
    for UnmatchedName { text, is_near } in names {
        if *is_near {
            output.warn(text)?;
        } else {
            output.human_line(format_args!("note: {text}"))?;
        }
    }
    Ok(())
}

/// Prints the result for the policies in force. It does not ask the engine, because a status must be quick.
pub(crate) async fn print_for_cluster(cluster: &ClusterFlags, output: CliOutput) -> Result<(), Failure> {
    let Some(genesis) = fetch_genesis(cluster).await else { return Ok(()) };
    print(&find_unmatched_names(&genesis, KnownObjects::Members), output)
}

/// Adds the nearest target to the failure of a request that names an unknown one.
pub(crate) async fn suggest_target(failure: Failure, names: &[TargetId], cluster: &ClusterFlags) -> Failure {
    let Some(genesis) = fetch_genesis(cluster).await else { return failure };
    let targets = genesis.present_targets().map(|(_, target)| &target.id).collect();
    let mut unknown = names.iter().filter(|name| genesis.target(name).is_none());
    match unknown.find_map(|name| nearest_target(name.as_str(), &targets)) {
        Some(near) => failure.with_hint(format!("did you mean {near}?")),
        None => failure,
    }
}

async fn fetch_genesis(cluster: &ClusterFlags) -> Option<Genesis> {
    let fetch = async {
        let replica = cluster.to_access().connect_to_one().await?;
        Ok::<_, Failure>(replica.with_members(served_genesis(&replica.fetch_policies().await?)?).await?)
    };
    tokio::time::timeout(FETCH_TIMEOUT, Box::pin(fetch)).await.ok()?.ok()
}
