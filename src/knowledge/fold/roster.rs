//! Builds a shard's roster, which lists the owners, agent keys and labels of its targets (rule FOLD-H4).

use super::{operations::OperatorState, target_controls::TargetControls};
use quorate_documents::{
    genesis::Genesis,
    head::SHARD_TARGETS,
    policy::TargetKind,
    roster::{Roster, RosterEntry},
};
use quorate_types::PublicKey;

/// Builds a shard's roster: the owners, agent keys and labels of its targets. The roster is empty if the
/// shard does not exist.
#[must_use]
pub fn build_roster(shard: usize, genesis: &Genesis, operations: &OperatorState) -> Roster {
    let targets = genesis.targets.iter().enumerate().skip(shard * SHARD_TARGETS).take(SHARD_TARGETS);
    let entries = targets.filter(|(_, target)| target.kind != TargetKind::Removed).map(|(index, target)| {
        let agents = operations.target(index).into_iter().flat_map(TargetControls::bound_agent_keys);
        let entry = RosterEntry {
            owner: target.owner.clone(),
            agents: agents.map(PublicKey::id).collect(),
            labels: (*target.labels).clone(),
            limits: target.kind.limits(),
            initial: target.kind.initial_state(),
        };
        (target.id.clone(), entry)
    });
    Roster { v: 1, stale_after: genesis.parameters.stale_after, targets: entries.collect() }
}
