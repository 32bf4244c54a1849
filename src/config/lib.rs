//! Configuration: TOML in, checked types out.
//!
//! Two kinds of files are read. The *policy file* says what all replicas must hold equally: times, targets,
//! policies; it becomes the genesis. The *replica file* says what is one replica's own: keys and
//! addresses. Nothing is started here, and nothing but these files and the secrets they name is read. Invariant:
//! a value of one of these types has passed every check that can be made without starting anything.

mod check;
pub mod coverage;
pub mod draft;
mod example;
pub mod founding;
pub mod key_file;
mod policy_diff;
mod policy_file;
mod policy_text;
mod replica;
mod scale;
mod values;

pub use check::{Checked, check_file};
pub use example::{POLICY_EXAMPLE, REPLICA_EXAMPLE};
pub use policy_diff::{Difference, DifferenceKind, PolicyDiff};
pub use policy_file::{Completion, Found, IncompleteTarget, Listing, MetricLabel, PolicyFile, Proposal};
pub use policy_text::{attribute_text, policy_text};
pub use replica::{DatabaseUrl, ReplicaConfig, ReplicaFlags};
pub use scale::{Speed, SpeedError, scaled};
