//! Checks whether a root may start the next epoch (rule FOLD-N6). The API runs the checks before it submits a
//! root, and the fold runs them after the root is ordered.
//!
//! Invariant: a root that passes is compatible with the current policies, targets and sources.

use std::{collections::BTreeSet, fmt};

use super::{EpochContext, OperatorState, rights::check_targets_stay_controlled};
use crate::log::refusal::RootRefusal;
use quorate_documents::{
    genesis::Genesis,
    policy::TargetKind,
    root::{PredecessorRoot, Root, VerifiedRoot},
    rules::Rules,
};
use quorate_types::{Committee, Digest, KeyId, Millis, PublicKey, UnixMillis};

/// The minimum time for which a new root must remain valid, measured from agreed time.
const MIN_REMAINING_VALIDITY: Millis = Millis::from_secs(24 * 3600);

/// Checks that the replicas may order this root. It must not be a recovery root (used after a lost quorum) or
/// a standby root (signed in advance for a protocol switch). A quorum of replicas must also have confirmed
/// that their program version supports it, because a program without that support would ignore the root.
/// Since rules 2, no confirmation is needed if the rules are unchanged, because every replica then supports
/// both the rules and the root command.
///
/// # Errors
/// Returns [`RootRefusal::NotClosed`] for a recovery root, [`RootRefusal::Standby`] for a standby root, and
/// [`RootRefusal::TooFewAccept`] if too few replicas have confirmed.
pub fn check_root_may_be_ordered(next: &VerifiedRoot, parties: EpochContext<'_>) -> Result<(), RootRefusal> {
    let EpochContext { genesis: Genesis { rules, .. }, committee, .. } = parties;
    if next.root().recovery.is_some() {
        return Err(RootRefusal::NotClosed(committee.epoch()));
    }
    if next.root().standby {
        return Err(RootRefusal::STANDBY_TOO_SOON);
    }
    let needs_no_confirmation =
        rules.orders_roots_without_acceptance() && next.root().rules == Some(rules.number());
    let got = next.count_accepting_replicas(committee);
    let needed = committee.size().quorum();
    if needs_no_confirmation || got >= needed {
        Ok(())
    } else {
        Err(RootRefusal::TooFewAccept { got, needed })
    }
}

/// Runs the checks on a new root that need no replicated state: enough current replicas must remain in its
/// committee, and it must stay valid for at least a day. `next` is the root's committee.
///
/// # Errors
/// Returns [`RootRefusal::TooFewStay`] or [`RootRefusal::Expires`] if the corresponding check fails.
pub fn check_succession(
    committee: &Committee,
    next: &Committee,
    root: &Root,
    now: Option<UnixMillis>,
) -> Result<(), RootRefusal> {
    let size = next.size();
    let stay = next.iter().filter(|(_, key)| committee.index_of(key).is_some()).count();
    // Without this exception, a single-replica cluster could not grow.
    let grows_by_one = stay == committee.size().replicas() && size.replicas() == stay + 1;
    // After a lost quorum, one remaining replica with the state must be enough.
    let is_recovery = root.recovery.is_some() && stay > 0;
    // The next epoch must be able to start without the replicas that have never taken part.
    if stay < size.quorum() && !grows_by_one && !is_recovery {
        return Err(RootRefusal::TooFewStay { stay, needed: size.quorum() });
    }
    if root.not_after < now.unwrap_or_default().plus(MIN_REMAINING_VALIDITY) {
        return Err(RootRefusal::Expires(root.not_after));
    }
    Ok(())
}

/// Verifies that the root in `envelope` may succeed the current root. `bootstrap` is the digest of the
/// cluster's initial genesis.
pub fn verify_next_root(
    envelope: &[u8],
    parties: EpochContext<'_>,
    bootstrap: Digest,
    operations: &OperatorState,
    now: Option<UnixMillis>,
) -> Result<VerifiedRoot, RootRefusal> {
    let EpochContext { genesis, operators, committee } = parties;
    let before = PredecessorRoot { committee, operators, genesis: bootstrap };
    let next = VerifiedRoot::verify_successor(before, envelope)
        .map_err(|error| RootRefusal::NotVerified(error.to_string()))?;
    check_succession(committee, next.committee(), next.root(), now)?;

    // The current policies, targets and sources must stay valid under the rules and parameters of the new
    // root.
    let rules = check_next_rules(next.root(), genesis.rules)?;
    let to_conflict_refusal = |why: &dyn fmt::Display| RootRefusal::InForce(why.to_string());
    let next_genesis = Genesis { rules, ..genesis.clone() }.with_epoch_parameters(next.root().parameters);
    if !genesis.rules.roots_change_parameters() && next_genesis.parameters != genesis.parameters {
        return Err(RootRefusal::ParametersTooSoon);
    }
    next_genesis.check().map_err(|error| to_conflict_refusal(&error))?;
    next.check_current_genesis(genesis).map_err(|error| to_conflict_refusal(&error))?;

    let is_rules_3_or_later = rules.authenticates_by_key();
    if is_rules_3_or_later {
        check_root_keeps_targets_controlled(&next, parties, operations)?;
    }
    check_agent_keys_have_no_role(&next, genesis, operations)?;
    Ok(next)
}

/// Returns the rules version of a new root. It must be at least `least`, and this program must support it.
fn check_next_rules(root: &Root, least: Rules) -> Result<Rules, RootRefusal> {
    let asked = root.rules.unwrap_or_default();
    Rules::from_number(asked).filter(|rules| *rules >= least).ok_or(RootRefusal::Rules {
        asked,
        least: least.number(),
        newest: Rules::NEWEST.number(),
    })
}

/// Checks that each target keeps an operator who can stop and resume it under the `next` root.
fn check_root_keeps_targets_controlled(
    next: &VerifiedRoot,
    EpochContext { genesis, operators, .. }: EpochContext<'_>,
    operations: &OperatorState,
) -> Result<(), RootRefusal> {
    // FOLD-O24: a standby or recovery root is not refused for a target that already has no operator.
    let is_urgent = next.root().standby || next.root().recovery.is_some();
    let excuses_uncontrolled = is_urgent && genesis.rules.authenticates_by_key();
    // Given the configuration `before`, the check skips the targets that had no operator in it.
    let before = excuses_uncontrolled.then_some((genesis, operators));
    // A standby root is checked as if no key were suspended.
    let no_keys = BTreeSet::new();
    let suspended = if next.root().standby { &no_keys } else { operations.suspended_keys() };
    check_targets_stay_controlled(before, genesis, next.operators(), suspended)
        .map_err(|error| RootRefusal::InForce(error.to_string()))
}

/// Checks that the root lists no bound agent key as the key of a replica, an operator or an owner.
fn check_agent_keys_have_no_role(
    next: &VerifiedRoot,
    genesis: &Genesis,
    operations: &OperatorState,
) -> Result<(), RootRefusal> {
    let replicas: BTreeSet<KeyId> = next.committee().iter().map(|(_, key)| key.id()).collect();
    let has_role =
        |key: &PublicKey| replicas.contains(&key.id()) || next.operators().is_operator_or_owner(key);
    for pattern in genesis.patterns() {
        if operations
            .pattern_controls(pattern.name())
            .is_some_and(|keys| keys.bound_agent_keys().any(has_role))
        {
            return Err(RootRefusal::AgentKeyTaken(pattern.stand_in_id()));
        }
    }
    let targets = genesis.targets.iter().zip(0..).filter(|(target, _)| target.kind != TargetKind::Removed);
    for (target, index) in targets {
        if operations.target(index).is_some_and(|controls| controls.bound_agent_keys().any(has_role)) {
            return Err(RootRefusal::AgentKeyTaken(target.id.clone()));
        }
    }
    Ok(())
}
