//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use std::path::PathBuf;

use quorate_consensus::ClosingStatement;
use quorate_documents::{
    genesis::Genesis,
    policy::Selector,
    root::{Root, VerifiedRoot},
};
use quorate_types::{Digest, Millis, Protocol, SecretKey, TargetId, UnixMillis};

use crate::{
    IncompleteTarget, PolicyDiff, PolicyFile, ReplaySpeed, ReplicaConfig,
    bootstrap::ClusterLayout,
    coverage::CoverageReport,
    draft::{Draft, DraftError, KeyRole},
};

quorate_types::aliases! {
    impl ClusterLayout: fn root(&self) -> PathBuf = root_path;
    impl ClusterLayout: fn genesis(&self) -> PathBuf = genesis_path;
    impl ClusterLayout: fn replica(&self, index: usize) -> PathBuf = replica_dir;
    impl ClusterLayout: fn replica_config(&self, index: usize) -> PathBuf = replica_config_path;
    impl ClusterLayout: fn agent(&self, target: &TargetId) -> PathBuf = agent_dir;
    impl ClusterLayout: fn agent_key(&self, target: &TargetId) -> PathBuf = agent_key_path;
    impl ClusterLayout: fn shared_agent(&self) -> PathBuf = shared_agent_dir;
    impl ClusterLayout: fn shared_agent_key(&self) -> PathBuf = shared_agent_key_path;
    impl ClusterLayout: fn operator_key(&self, index: usize) -> PathBuf = operator_key_path;
    impl ClusterLayout: fn owner_key(&self, index: usize) -> PathBuf = owner_key_path;
    impl ClusterLayout: const fn of(directory: PathBuf) -> Self = new;
    impl CoverageReport: fn of(genesis: &Genesis, before: Option<&Genesis>) -> Self = from_genesis;
    impl Draft: const fn rules(&self) -> Option<u32> = rules_version;
    impl Draft: fn replace(&mut self, replica: Digest, address: &str, key: &SecretKey) -> Result<(), DraftError> = replace_replica;
    impl Draft: fn remove(&mut self, replica: Digest) -> Result<String, DraftError> = remove_replica;
    impl Draft: fn add(&mut self, party: &str, role: KeyRole, name: &str, key: &SecretKey) -> Result<(), DraftError> = add_key;
    impl Draft: fn close(&mut self, closing: &ClosingStatement, epoch: &VerifiedRoot) = add_closing_statement;
    impl Draft: fn genesis(&self) -> Result<Genesis, DraftError> = parse_genesis;
    impl Draft: fn is_next(&self) -> bool = is_for_next_root;
    impl Draft: fn of(in_force: &Root, addresses: &[String], until: UnixMillis) -> Self = from_root;
    impl Draft: const fn agree_by(&mut self, protocol: Protocol, standby: bool) = set_protocol;
    impl Draft: fn root(&self) -> Result<Root, DraftError> = build_first_root;
    impl Draft: fn next_root(&self, before: &VerifiedRoot) -> Result<Root, DraftError> = build_next_root;
    impl Draft: fn next(&self, before: &VerifiedRoot) -> Result<Root, DraftError> = build_next_root;
    impl PolicyDiff: fn between(before: &Genesis, after: &Genesis) -> Self = compute;
    impl PolicyFile: const fn outline(&self) -> &Genesis = placeholder_genesis;
    impl PolicyFile: fn notes(&self) -> Vec<String> = advisory_notes;
    impl PolicyFile: fn seen(&self) -> impl Iterator<Item = (&TargetId, &[Selector])> = state_series_selectors;
    impl PolicyFile: fn genesis_beside(&self, known: &Genesis) -> Result<Genesis, IncompleteTarget> = genesis_with_defaults_from;
    impl ReplaySpeed: fn shorten(self, span: Millis) -> Millis = scale_duration;
    impl ReplicaConfig: fn differences(&self, other: &Self) -> Vec<&'static str> = changed_keys;
}
