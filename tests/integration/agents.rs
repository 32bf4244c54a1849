//! Tests agents against Byzantine replicas, and as real processes: two agents on one target, an agent killed
//! during a change, and an agent that receives contradictory documents.

mod byzantine;
mod cluster;
mod fleet;
mod processes;
mod replica;
