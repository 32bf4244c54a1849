//! Reads the current epoch, which a draft of the next root would replace, from the replicas or from a root
//! file.

use std::{path::Path, time::Duration};

use crate::{
    Failure,
    common::{connection::accept_any, operator::ReplicaQueryArgs, runtime::run_async},
    output::CliOutput,
};
use quorate_api::OutdatedAgents;
use quorate_client::{ClusterConnection, ClusterTopology, OperatorClient, files::read_root};
use quorate_config::{GenesisDefaults, PolicyFile, ReplicaConfig};
use quorate_documents::{genesis::Genesis, root::VerifiedRoot, rules::Rules};

/// The extra time allowed for fetching the cluster's current rules version. It is needed because earlier
/// requests to a replica that is down can use up all of `--timeout`.
const RULES_FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The current epoch, which a draft of the next root would replace.
pub(super) struct CurrentEpoch {
    pub(super) root: VerifiedRoot,
    pub(super) around: ClusterTopology,
    /// The cluster's current rules version. It is `None` if the cluster is still on its first root, which
    /// does not record the version, and no replica could be queried.
    pub(super) rules: Option<u32>,
    /// The agents that are too old for the draft's rules. `None` if the draft needs no agent upgrade, or no
    /// replica was queried.
    pub(super) outdated: Option<OutdatedAgents>,
    /// The policies in force, if they were fetched.
    pub(super) policies: Option<Genesis>,
}

/// Fetches the current root, the replicas' peer addresses, and the targets whose agents have not identified
/// themselves to any replica.
pub(super) async fn fetch_root_and_peers(
    arguments: ReplicaQueryArgs,
    output: CliOutput,
) -> Result<(VerifiedRoot, ClusterTopology), Failure> {
    let ClusterConnection { client, root, .. } = arguments.connect(output).await?;
    let around = client.fetch_topology(&root, output.progress().of_responses()).await;
    Ok((root, around))
}

/// Returns whether the rules version `next` is newer than `in_force`. It counts as newer if that is unknown.
pub(super) fn is_upgrade(in_force: Option<u32>, next: u32) -> bool {
    in_force.is_none_or(|in_force| in_force < next)
}

/// Reads the current epoch from the replicas. If `draft_rules` is newer than the cluster's rules version, it
/// also tries to fetch the policies, which the upgrade would affect. If those rules need upgraded agents, it
/// fetches the outdated agents too.
async fn fetch_current_epoch(
    draft_rules: Option<u32>,
    arguments: ReplicaQueryArgs,
    output: CliOutput,
) -> Result<CurrentEpoch, Failure> {
    let ClusterConnection { client, root, .. } = arguments.connect(output).await?;
    let around = client.fetch_topology(&root, output.progress().of_responses()).await;
    let mut rules = root.root().rules;
    let mut policies = None;
    let is_draft_newer = draft_rules.is_some_and(|draft| is_upgrade(rules, draft));
    // A cluster's first root does not record the rules version, but the policies do.
    if rules.is_none() || is_draft_newer {
        policies = try_fetch_policies(&client, &root).await;
        let known_rules = rules.or(policies.as_ref().map(|genesis| genesis.rules.number()));
        rules = rules_or_lower_bound(known_rules, draft_rules, &root, output)?;
    }

    let needs_new_agents = |number| Rules::from_number(number).is_some_and(Rules::requires_upgraded_agents);
    let mut outdated = None;
    if let Some(draft_rules) = draft_rules
        && is_upgrade(rules, draft_rules)
        && needs_new_agents(draft_rules)
    {
        let client = client.with_extended_deadline(RULES_FETCH_TIMEOUT);
        outdated = Some(client.fetch_outdated_agents(&root, draft_rules).await);
    }
    Ok(CurrentEpoch { root, around, rules, outdated, policies })
}

/// Fetches the policies in force. Any error gives `None`, because a cluster that has lost most of its
/// replicas must still be able to get a new root.
async fn try_fetch_policies(client: &OperatorClient, root: &VerifiedRoot) -> Option<Genesis> {
    let ignore_progress = |_: &str, _: &_| {};
    let client = client.with_extended_deadline(RULES_FETCH_TIMEOUT);
    let served = client.await_policies(root, accept_any, ignore_progress).await.ok()?;
    let file = PolicyFile::parse("the policies in force", &served.text).ok()?;
    file.genesis(&GenesisDefaults::default()).ok()
}

/// Reads the current epoch offline from `root_file` if given, otherwise from the replicas.
pub(super) fn load_current_epoch(
    draft_rules: Option<u32>,
    root_file: Option<&Path>,
    replicas: ReplicaQueryArgs,
    output: CliOutput,
) -> Result<CurrentEpoch, Failure> {
    let Some(root_file) = root_file else {
        return run_async(fetch_current_epoch(draft_rules, replicas, output));
    };
    let root = read_root(root_file)?;
    // A first root has neither addresses nor a rules version, so the files beside it provide them.
    let addresses_in_root =
        || root.root().replicas.iter().map(|replica| replica.address.clone().unwrap_or_default()).collect();
    let addresses = configured_addresses(root_file, &root).unwrap_or_else(addresses_in_root);
    let known_rules = root.root().rules.or_else(|| read_genesis_rules(root_file, &root));
    let rules = rules_or_lower_bound(known_rules, draft_rules, &root, output)?;
    Ok(CurrentEpoch {
        root,
        around: ClusterTopology { addresses, unheard: Vec::new() },
        rules,
        outdated: None,
        policies: None,
    })
}

/// Reads the rules version from the `genesis.toml` that `init` wrote next to the root file.
///
/// A first root does not record its rules version, but it does contain the digest of the genesis.
fn read_genesis_rules(root_file: &Path, root: &VerifiedRoot) -> Option<u32> {
    let file = PolicyFile::read(&root_file.with_file_name("genesis.toml")).ok()?;
    let genesis = file.genesis(&GenesisDefaults::default()).ok()?;
    (genesis.digest() == root.root().genesis).then(|| genesis.rules.number())
}

/// Returns `known_rules`, the version in force, or else the oldest version that the root allows.
///
/// If the draft sets no version either, it gets that guess, which may be older than the version in force.
/// That gets a warning now, because the replicas would refuse the root only after the owners have signed it.
fn rules_or_lower_bound(
    known_rules: Option<u32>,
    draft_rules: Option<u32>,
    root: &VerifiedRoot,
    output: CliOutput,
) -> Result<Option<u32>, Failure> {
    if known_rules.or(draft_rules).is_none() {
        output.warn(
            "the cluster's rules version is unknown, so the replicas may refuse this draft; before anyone signs, \
             set its `rules` to the value in a replica's genesis.toml, and run `quorate cluster propose`",
)?;
    }
    Ok(known_rules.or(root.root().known_rules()))
}

/// Reads the replica addresses from a configuration file that `init` or `join` wrote next to the root file. A
/// first root contains no addresses.
fn configured_addresses(file: &Path, root: &VerifiedRoot) -> Option<Vec<String>> {
    ["replica.toml", "replicas/r0/replica.toml"].into_iter().find_map(|name| {
        let (root_file, peers) = ReplicaConfig::bootstrap_peers(&file.with_file_name(name))?;
        let is_same = read_root(&root_file).ok()?.root() == root.root();
        (is_same && peers.len() == root.root().replicas.len()).then_some(peers)
    })
}
