//! Finds out who has signed an operator request, and verifies that signature.

use super::{
    OPERATOR_REQUEST_TYPE, OperatorAction, OperatorRequest, OperatorRequestError, REQUEST_BY_DIGEST_TYPE,
    digest_text, parse,
};
use quorate_documents::{
    governance::Governance,
    root::{Operator, Operators},
    rules::Rules,
};
use quorate_types::{Envelope, KeyId, PublicKey};

/// An owner or a proposer that claims to have signed a request.
pub(super) struct NonOperatorSigner {
    pub(super) as_operator: Operator,
    pub(super) is_proposer: bool,
}

impl NonOperatorSigner {
    /// Returns the owner or proposer whose key the envelope's first signature names, without verifying it.
    pub(super) fn find(
        rules: Rules,
        envelope: &Envelope,
        operators: &Operators,
        governance: &Governance,
    ) -> Option<Self> {
        let (key_id, _) = *envelope.signatures().first()?;
        // FOLD-O22: since rules 3, an owner's key is accepted, but only for a suspension.
        let accepts_owner = || {
            rules.authenticates_by_key()
                && parse(envelope.unverified_body()).is_ok_and(|request| is_suspension(&request))
        };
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

pub(super) fn is_suspension(request: &OperatorRequest) -> bool {
    matches!(request.request, OperatorAction::Suspend { .. })
}

/// Verifies that exactly one of `keys` has signed the request, and returns that key's ID.
pub(super) fn verify_single_signature<'a>(
    rules: Rules,
    envelope: &Envelope,
    keys: impl IntoIterator<Item = &'a PublicKey>,
) -> Result<KeyId, OperatorRequestError> {
    let threshold = 1;
    // FOLD-O25: since rules 3, the signature may cover the body's digest, for signers that limit a message's size.
    let is_digest_signed = rules.authenticates_by_key() && envelope.document_type() == REQUEST_BY_DIGEST_TYPE;
    let signed = if is_digest_signed {
        let digest = digest_text(envelope.unverified_body());
        let of_digest = Envelope::new(REQUEST_BY_DIGEST_TYPE, digest, envelope.signatures().to_vec());
        of_digest.verify(REQUEST_BY_DIGEST_TYPE, keys, threshold)?
    } else {
        envelope.verify(OPERATOR_REQUEST_TYPE, keys, threshold)?
    };
    match signed.signers.as_slice() {
        [signer] => Ok(*signer),
        signers => Err(OperatorRequestError::Signatures(signers.len())),
    }
}
