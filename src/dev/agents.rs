//! Configures the agents of a development cluster: one agent per target for a few targets, or one shared
//! agent for many. Each target is a worker pool.
//!
//! This module starts nothing. Invariant: a target gets an agent only if its agent key is in the cluster's
//! directory, and that agent leaves the target alone while another key is bound to it.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use crate::error::DevError;
use quorate_config::{
    PolicyFile,
    bootstrap::{AgentKeys, ClusterLayout},
    key_file::read_secret_key,
};
use quorate_documents::{
    genesis::Genesis,
    policy::{Target, TargetKind},
};
use quorate_runtime::{causes::error_chain, durable::replace_file};
use quorate_types::TargetId;

/// The prefix of agent process names.
pub(crate) const AGENT_NAME_PREFIX: &str = "agent";

/// The maximum number of targets for which each gets a separate agent process, so that users can kill one and
/// watch the effect.
const MAX_SEPARATE_AGENTS: usize = 16;

pub(crate) fn agent_keys_for(policies: &PolicyFile) -> AgentKeys {
    if policies.targets_without_agent().count() > MAX_SEPARATE_AGENTS {
        AgentKeys::Shared
    } else {
        AgentKeys::Separate
    }
}

pub(crate) struct DevAgent {
    pub(crate) name: String,
    /// A human-readable description of the agent's targets.
    pub(crate) serves: String,
    /// The agent's command-line flags, except those for the root and the replicas.
    pub(crate) flags: Vec<(&'static str, String)>,
    /// The directory in which the agent stores each target's signed documents.
    pub(crate) envelopes: BTreeMap<TargetId, PathBuf>,
    /// The name of the event that the agent emits once it is running.
    pub(crate) ready: &'static str,
}

/// Returns the agents to start. If targets use the cluster's shared agent key, one agent serves them all.
/// Otherwise each target whose own key is in the cluster's directory gets an agent. The agents' worker pools
/// export metrics to `otlp`.
pub(crate) fn agents_to_start(
    layout: &ClusterLayout,
    genesis: &Genesis,
    otlp: &str,
) -> Result<Vec<DevAgent>, DevError> {
    let path = layout.shared_agent_key_path();
    if path.exists() {
        let key = read_secret_key(&path)
            .map_err(|error| DevError::NotAsFounded { path, why: error_chain(&error) })?
            .public();
        let targets: Vec<&Target> = genesis.targets.iter().filter(|target| target.agent == key).collect();
        // The shared key may exist only for patterns. The listed targets then have separate keys.
        if !targets.is_empty() {
            return Ok(vec![shared_agent(layout, genesis, &targets, otlp)?]);
        }
    }
    let with_key = genesis.targets.iter().filter(|target| layout.agent_key_path(&target.id).exists());
    Ok(with_key.map(|target| separate_agent(layout, target, otlp)).collect())
}

/// Returns an agent that serves one target with a simulated worker pool.
fn separate_agent(layout: &ClusterLayout, target: &Target, otlp: &str) -> DevAgent {
    let id = &target.id;
    let agent_dir = layout.agent_dir(&target.id);
    DevAgent {
        name: format!("{AGENT_NAME_PREFIX}-{}", id.as_str().replace(['/', ':'], "_")),
        serves: format!("{id} with a worker pool"),
        flags: vec![
            ("--actuator", "worker-pool".to_owned()),
            ("--target", id.to_string()),
            ("--key", layout.agent_key_path(id).display().to_string()),
            ("--state-dir", agent_dir.join("state").display().to_string()),
            ("--envelopes", agent_dir.join("envelopes").display().to_string()),
            ("--slots", initial_slots(target).to_string()),
            ("--otlp", otlp.to_owned()),
            ("--simulated", true.to_string()),
        ],
        envelopes: [(id.clone(), agent_dir.join("envelopes"))].into(),
        ready: "started", // The event that this agent emits once it is ready.
    }
}

/// Writes the configuration file of one agent that serves all of `targets`, and returns that agent.
fn shared_agent(
    layout: &ClusterLayout,
    genesis: &Genesis,
    targets: &[&Target],
    otlp: &str,
) -> Result<DevAgent, DevError> {
    let owners: BTreeSet<&String> = targets.iter().map(|target| &target.owner).collect();
    // Export twice per window, but at most once a second.
    let export_interval_ms = (genesis.parameters.window.as_millis() / 2).max(1_000);
    let mut text = format!(
        "# `quorate dev` writes this at each start. `quorate config example --agent` explains every key.\n\
         key_file = \"agent.key\"\n\
         state_dir = \"state\"\n\
         envelopes_dir = \"envelopes\"\n\
         owner = {:?}\n\n\
         [[engine]]\n\
         name = \"worker-pools\"\n\
         worker_pool_metrics = {{ otlp = \"{otlp}\", every = \"{}ms\" }}\n",
        Vec::from_iter(owners),
        export_interval_ms,
    );
    // Targets with the same initial size share one table.
    let mut by_slots: BTreeMap<u32, Vec<&str>> = BTreeMap::new();
    for target in targets {
        by_slots.entry(initial_slots(target)).or_default().push(target.id.as_str());
    }
    for (slots, ids) in by_slots {
        text += &format!("\n[[engine.target]]\nid = {ids:#?}\nworker_pool = {{ slots = {slots} }}\n");
    }
    let path = layout.shared_agent_dir().join("agent.toml");
    let envelopes = layout.shared_agent_dir().join("envelopes");
    replace_file(&path, text.as_bytes()).map_err(|error| DevError::Write { path: path.clone(), error })?;
    Ok(DevAgent {
        name: AGENT_NAME_PREFIX.to_owned(),
        serves: format!("{} targets, each with a worker pool", targets.len()),
        flags: vec![("--config", path.display().to_string()), ("--simulated", true.to_string())],
        envelopes: targets
            .iter()
            .map(|target| (target.id.clone(), envelopes.join(target.id.file_name())))
            .collect(),
        ready: "serving",
    })
}

/// Returns the initial number of slots of a target's worker pool. It is 1 for a target that has no size.
const fn initial_slots(target: &Target) -> u32 {
    match target.kind {
        TargetKind::Pool { initial, .. } | TargetKind::Number { initial, .. } => initial,
        TargetKind::Switch { .. }
        | TargetKind::Tasks { .. }
        | TargetKind::Choice { .. }
        | TargetKind::Notice
        | TargetKind::Removed => 1,
    }
}
