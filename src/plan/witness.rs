//! Checks that a policy's witnesses (other policies that must also show a symptom) read independent sources
//! (rules PLAN-27 and PLAN-28).
//!
//! Voting among replicas cannot correct a source that sends the same false data to all of them. Above low
//! risk, another owner's source must therefore show a symptom too. This module does not check whether the
//! witnesses have findings.
//!
//! Invariant: a series that names no source, or whose source has no owner, never counts as independent.

use std::collections::BTreeSet;

use quorate_documents::{
    genesis::Genesis,
    policy::{Condition, Policy, PolicyAction, Risk},
};
use quorate_types::SourceId;

/// The reason why a policy above low risk stays in shadow mode, regardless of its configured mode.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WitnessError {
    /// The policy names no witness, which is a second policy that must also show a symptom.
    #[error(
        "it names no `witness`: add a second policy that confirms the symptom from a source of a different \
         owner"
    )]
    NoWitness,
    #[error(
        "a series of policy {policy} names no `source`, so its owner cannot be determined; set `source` on \
         the series"
    )]
    AnySource {
        /// The policy that reads the series without a source: either the policy being checked or one of its
        /// `witness` policies.
        policy: String,
    },
    /// A series comes from a source that is not bound to an owner.
    #[error("source {source_id} of policy {policy} has no owner: bind it with `[[source]]`")]
    Unbound { policy: String, source_id: SourceId },
    /// The policy and its witnesses (the policies that must confirm its symptom) read sources of the same
    /// owner, so they are not independent.
    #[error(
        "the policy and its `witness` policy both read sources owned by {owner}, so that owner alone could \
         trigger a plan; use a `witness` policy that reads another owner's sources"
    )]
    SameOwner { owner: String },
}

/// Checks that the action is low risk, or that at least one of its `witness` policies shares no source owner
/// with `policy` (PLAN-28).
pub fn check_witness_independence(
    policy: &Policy,
    action: &PolicyAction,
    genesis: &Genesis,
) -> Result<(), WitnessError> {
    match action.risk {
        Risk::Low => return Ok(()),
        Risk::Medium | Risk::High => {}
    }
    let policy_owners = source_owners(policy, genesis)?;
    let witnesses = action.witnesses.iter().filter_map(|name| genesis.policy(name));
    let mut last_error = WitnessError::NoWitness;
    for witness in witnesses {
        match source_owners(witness, genesis) {
            Ok(witness_owners) => {
                // One witness without a shared owner is enough.
                let Some(&shared) = witness_owners.intersection(&policy_owners).next() else { return Ok(()) };
                last_error = WitnessError::SameOwner { owner: shared.to_owned() };
            }
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Returns the owners of the sources that a policy reads, directly or through the policies whose findings it
/// refers to.
fn source_owners<'a>(policy: &Policy, genesis: &'a Genesis) -> Result<BTreeSet<&'a str>, WitnessError> {
    let mut owners = BTreeSet::new();
    for policy in referenced_policies(policy, genesis) {
        for selector in policy.selectors() {
            let Some(id) = &selector.source else {
                return Err(WitnessError::AnySource { policy: policy.name.clone() });
            };
            let Some(source) = genesis.sources.iter().find(|source| source.id == *id) else {
                return Err(WitnessError::Unbound { policy: policy.name.clone(), source_id: id.clone() });
            };
            owners.insert(source.owner.as_str());
        }
    }
    Ok(owners)
}

/// Returns a policy and all policies whose findings its expression refers to, transitively and without
/// duplicates.
#[must_use]
pub fn referenced_policies<'a>(policy: &'a Policy, genesis: &'a Genesis) -> Vec<&'a Policy> {
    let mut found = vec![policy];
    let mut visited = 0;
    while let Some(next) = found.get(visited).copied() {
        visited += 1;
        let Condition::Expression { expression, .. } = &next.condition else { continue };
        for (_, name) in expression.referenced_policies() {
            let is_new = found.iter().all(|known| known.name != name);
            if is_new && let Some(referenced) = genesis.policy(name) {
                found.push(referenced);
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::{WitnessError, check_witness_independence};
    use crate::testing::policy;
    use quorate_documents::policy::{ActionKind, BoundSource, Policy, Risk};
    use quorate_types::SourceId;

    fn source(name: &str) -> SourceId {
        SourceId::new(name).expect("a valid name")
    }

    fn policy_reading_from(name: &str, from: Option<&str>) -> Policy {
        let mut policy = policy(name, "pool", ActionKind::AddSlots(3));
        policy.indicator.selector.source = from.map(source);
        policy
    }

    /// Sources a and b belong to one owner, c belongs to another, and d has no owner.
    #[test]
    fn a_policy_above_low_risk_needs_confirmation_from_another_owners_source() {
        let bound = [("a", "owner-0"), ("b", "owner-0"), ("c", "owner-1")];
        let sources = bound.map(|(id, owner)| BoundSource { id: source(id), owner: owner.to_owned() });
        let same = || Err(WitnessError::SameOwner { owner: "owner-0".to_owned() });
        let any = |policy: &str| Err(WitnessError::AnySource { policy: policy.to_owned() });
        let unbound =
            |policy: &str| Err(WitnessError::Unbound { policy: policy.to_owned(), source_id: source("d") });
        type WitnessCase<'a> = (Option<&'a str>, &'a [Option<&'a str>], Result<(), WitnessError>);
        let rows: [WitnessCase<'_>; 10] = [
            (Some("a"), &[], Err(WitnessError::NoWitness)),
            (Some("a"), &[Some("c")], Ok(())),
            (Some("c"), &[Some("b")], Ok(())),
            (Some("a"), &[Some("a")], same()),
            (Some("a"), &[Some("b")], same()),
            (Some("a"), &[Some("b"), Some("c")], Ok(())),
            (None, &[Some("c")], any("acts")),
            (Some("a"), &[None], any("w0")),
            (Some("d"), &[Some("c")], unbound("acts")),
            (Some("a"), &[Some("d")], unbound("w0")),
        ];
        for (own, witnesses, expected) in rows {
            let mut acting = policy_reading_from("acts", own);
            let named = witnesses
                .iter()
                .zip(0..)
                .map(|(from, index)| policy_reading_from(&format!("w{index}"), *from));
            let mut policies: Vec<Policy> = named.collect();
            let mut action = acting.action.take().expect("it acts");
            action.witnesses = policies.iter().map(|witness| witness.name.clone()).collect();
            acting.action = Some(action.clone());
            policies.push(acting.clone());
            let mut genesis = crate::testing::genesis(Vec::new(), policies);
            genesis.sources = sources.to_vec();
            let what = format!("{own:?} and {witnesses:?}");
            assert_eq!(
                check_witness_independence(&acting, &action, &genesis),
                Ok(()),
                "{what}: low risk needs none"
            );
            for risk in [Risk::Medium, Risk::High] {
                action.risk = risk;
                assert_eq!(check_witness_independence(&acting, &action, &genesis), expected, "{what}");
            }
        }
    }
}
