//! Parses TOML configuration files into validated types.
//!
//! There are two kinds of file. The *policy file* holds the settings that must be identical on all replicas:
//! timing parameters, targets and policies. It becomes the genesis. The *replica file* holds the settings of
//! a single replica: keys and addresses.
//!
//! This crate starts nothing, and reads only these files and the secrets that they refer to. Invariant: a
//! value of one of these types has passed every check that is possible without starting a service.

mod aliases;
pub mod bootstrap;
mod check;
pub mod coverage;
mod database_url;
pub mod draft;
mod example;
pub mod key_file;
mod on_call;
mod policy_diff;
mod policy_edit;
mod policy_file;
mod policy_text;
mod replica;
mod rules_differences;
mod scale;
pub mod signer;
mod target_names;
pub mod time_zones;
pub mod unmatched;
mod values;
mod webhook;

pub use check::{ValidatedFile, check_file};
pub use database_url::DatabaseUrl;
pub use example::{POLICY_EXAMPLE, REPLICA_EXAMPLE};
pub use on_call::OnCallSettings;
pub use policy_diff::{DifferenceKind, PolicyDiff, PolicyDiffEntry};
pub use policy_edit::{enable_policy, expand_group, is_in_group, without_defaults};
pub use policy_file::{
    DiscoveredState, DiscoveryProposal, EngineListing, GenesisDefaults, IncompleteTarget, MetricLabel,
    PolicyFile, warnings_under_rules,
};
pub use policy_text::{attribute_text, policy_text};
pub use replica::{ReplicaConfig, ReplicaFlags};
pub use rules_differences::describe_rules_differences;
pub use scale::{ReplaySpeed, SpeedError, scale_genesis};
pub use target_names::resolve_target_name;
pub use webhook::WebhookUrl;
