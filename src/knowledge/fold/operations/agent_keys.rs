//! Decides the requests that bind and unbind agent keys (rules FOLD-O10, FOLD-O11, FOLD-O19 and FOLD-M8).

use std::sync::Arc;

use super::{OperatorState, not_permitted_refusal};
use crate::{
    fold::{epoch_context::EpochContext, target_controls::TargetControls},
    log::refusal::OperatorRefusal,
    operator_request::OperatorAction,
};
use quorate_documents::{genesis::Genesis, root::Operator};
use quorate_types::{Digest, PublicKey, TargetId};

/// What a key is bound to.
#[derive(Clone, Copy)]
pub(super) enum KeyHome<'a> {
    /// The listed target at this index.
    Target(usize),
    /// The pattern with this name, and so all its members.
    Pattern(&'a str),
}

impl OperatorState {
    /// Returns each target or pattern that the request names (its `KeyHome`), with its controls as they would
    /// be after the request. It stores nothing. An action that is not about agent keys gives an empty list.
    pub(super) fn changed_keys<'a>(
        &self,
        action: &OperatorAction,
        operator: &Operator,
        parties: EpochContext<'a>,
    ) -> Result<Vec<(KeyHome<'a>, TargetControls)>, OperatorRefusal> {
        let find = |target| self.find_key_home(target, operator, parties.genesis);
        if let OperatorAction::BindAgent { target, ed25519, replaces } = action {
            let (home, controls) = find(target)?;
            let key = parse_agent_key(*ed25519, parties)?;
            controls.check_can_bind_key(key.id(), *replaces)?;
            return Ok(vec![(home, controls.with_agent_key_change(Some(key), *replaces)?)]);
        }
        if let OperatorAction::UnbindAgent { target, keyid } = action {
            let (home, controls) = find(target)?;
            controls.check_can_unbind_key(*keyid)?;
            let key_to_bind = None;
            return Ok(vec![(home, controls.with_agent_key_change(key_to_bind, Some(*keyid))?)]);
        }
        let OperatorAction::ChangeAgents { targets, bind, unbind } = action else { return Ok(Vec::new()) };
        let bind = bind.map(|raw| parse_agent_key(raw, parties)).transpose()?;
        let mut changed = Vec::new();
        for target in targets {
            let (home, controls) = find(target)?;
            changed.push((home, controls.with_agent_key_change(bind, *unbind)?));
        }
        Ok(changed)
    }

    pub(super) fn store_keys(&mut self, home: KeyHome<'_>, controls: TargetControls, genesis: &Genesis) {
        if genesis.rules.refuses_unbound_keys() {
            self.remember_unbound_keys(&controls);
        }
        match home {
            KeyHome::Target(index) => self.targets[index] = Arc::new(controls),
            KeyHome::Pattern(name) => self.set_pattern_controls(name, controls, genesis),
        }
    }

    /// Returns the target or pattern that a request names as `id`, and the controls that hold its agent keys.
    /// Fails unless the operator acts for its owner, and for a pattern's member, which has no keys of its
    /// own.
    fn find_key_home<'a>(
        &self,
        id: &TargetId,
        operator: &Operator,
        genesis: &'a Genesis,
    ) -> Result<(KeyHome<'a>, &TargetControls), OperatorRefusal> {
        let unknown = || OperatorRefusal::UnknownTarget(id.clone());

        // A request names a pattern by the ID of its stand-in, a placeholder target for all its members.
        let (home, owner, controls) = if let Some(pattern) = genesis.pattern_for_stand_in(id) {
            (KeyHome::Pattern(pattern.name()), &pattern.owner, self.pattern_controls(pattern.name()))
        } else {
            let index = genesis.target_index(id).ok_or_else(unknown)?;
            let target = &genesis.targets[index];
            if let Some(pattern) = target.pattern() {
                return Err(OperatorRefusal::BadTargets(format!(
                    "{id} has the keys of its pattern; change them with --target '{pattern}'"
                )));
            }
            (KeyHome::Target(index), &target.owner, self.target(index))
        };
        if *owner != operator.owner {
            let no_hint = "";
            return Err(not_permitted_refusal(operator, id, owner, no_hint));
        }
        Ok((home, controls.ok_or_else(unknown)?))
    }
}

/// Parses an agent key, and checks that it does not belong to a proposer, replica, operator or owner
/// (FOLD-O10). `ed25519` holds the 32 bytes of the public key, not a hash.
fn parse_agent_key(ed25519: Digest, parties: EpochContext<'_>) -> Result<PublicKey, OperatorRefusal> {
    let key = PublicKey::from_bytes(ed25519.as_bytes()).map_err(OperatorRefusal::BadKey)?;
    let is_proposer = parties.genesis.governance.proposer_by_key(key.id()).is_some();
    if is_proposer
        || parties.committee.index_of(&key).is_some()
        || parties.operators.is_operator_or_owner(&key)
    {
        return Err(OperatorRefusal::KeyTaken);
    }
    Ok(key)
}
