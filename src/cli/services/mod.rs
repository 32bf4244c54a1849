//! Commands that run a replica, a relay, an agent or a development cluster.

pub mod agent;
mod brief;
pub mod dev;
pub mod relay;
pub mod run;
pub(crate) mod watch;
