//! Finds the owner or proposer that claims to have signed an operator request.

use quorate_documents::{
    governance::Governance,
    root::{Operator, Operators},
};
use quorate_types::{Envelope, KeyId, PublicKey};

/// An owner or a proposer that claims to have signed a request.
pub(super) struct NonOperatorSigner {
    pub(super) as_operator: Operator,
    pub(super) is_proposer: bool,
}

impl NonOperatorSigner {
    /// Returns the owner or proposer whose key the envelope's first signature names, without verifying it. An
    /// owner counts only if `accepts_owner` returns true. Otherwise an operator's key or an unknown one gives
    /// `None`.
    pub(super) fn find(
        envelope: &Envelope,
        operators: &Operators,
        governance: &Governance,
        accepts_owner: impl FnOnce() -> bool,
    ) -> Option<Self> {
        let (key_id, _) = *envelope.signatures().first()?;
        if let Some((name, key)) = operators.find_owner(key_id)
            && accepts_owner()
        {
            let as_operator = Operator { name: "the owner".to_owned(), key: *key, owner: name.to_owned() };
            return Some(Self { as_operator, is_proposer: false });
        }
        if operators.find_by_key(key_id).is_some() {
            return None;
        }
        Some(Self { as_operator: proposer_as_signer(governance, key_id)?, is_proposer: true })
    }
}

fn proposer_as_signer(governance: &Governance, key: KeyId) -> Option<Operator> {
    let (name, proposer) = governance.proposer_by_key(key)?;
    let owner = proposer.owner.clone().unwrap_or_else(|| "no owner".to_owned());
    Some(Operator {
        name: format!("proposer {name}"),
        key: PublicKey::from_bytes(proposer.ed25519.as_bytes()).ok()?,
        owner,
    })
}
