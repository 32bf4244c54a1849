//! Agents against replicas that lie, and agents as real processes: on one target together, killed in the middle of
//! a change, and in front of a contradiction.

mod cluster;
mod fleet;
mod lies;
mod processes;
mod replica;
