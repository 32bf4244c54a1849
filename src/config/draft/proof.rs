//! Proofs of possession: each key in a draft signs its own entry, unless the root in force already names it.

use super::{DraftError, DraftKey, KeyRole};
use quorate_documents::root::Root;
use quorate_types::{Digest, PublicKey, Signature, encode_pae};

/// The payload type that provides domain separation for proofs of possession.
const PROOF_TYPE: &str = "application/vnd.quorate.draft.v1+text";

/// Returns the bytes that a key signs to prove possession of its secret key in a draft entry. Names contain
/// no newlines, so different entries always have different bytes.
pub(super) fn proof_payload(
    party: &str,
    role: KeyRole,
    DraftKey { name, key, api, .. }: &DraftKey,
) -> Vec<u8> {
    let api = api.as_ref().map_or_else(String::new, |api| format!("\n{api}"));
    encode_pae(PROOF_TYPE, format!("{party}\n{role}\n{name}\n{key}{api}").as_bytes())
}

/// Returns whether the current root lists this key for the same party and role.
fn is_in_root(in_force: &Root, party: &str, role: KeyRole, key: Digest) -> bool {
    let is_entry = |ed25519: &Digest, owner: &str| *ed25519 == key && owner == party;
    match role {
        KeyRole::Owner => in_force.owners.iter().any(|owner| is_entry(&owner.ed25519, &owner.name)),
        KeyRole::Replica => {
            in_force.replicas.iter().any(|replica| is_entry(&replica.ed25519, &replica.owner))
        }
        KeyRole::Operator => {
            in_force.operators.iter().any(|operator| is_entry(&operator.ed25519, &operator.owner))
        }
    }
}

/// Returns the public key of an entry if its proof of possession is valid or the current root already lists
/// it.
pub(super) fn verify_entry(
    party: &str,
    role: KeyRole,
    entry: &DraftKey,
    in_force: Option<&Root>,
) -> Result<PublicKey, DraftError> {
    let DraftKey { name, key: raw, proof, .. } = entry;
    let is_already_listed = in_force.is_some_and(|root| is_in_root(root, party, role, *raw));
    let party = party.to_owned();
    let name = name.clone();
    let key = match PublicKey::from_bytes(raw.as_bytes()) {
        Ok(key) => key,
        Err(error) => return Err(DraftError::Key { party, role, name, error }),
    };
    let signed = proof_payload(&party, role, entry);
    let is_proven = parse_signature(proof).is_some_and(|proof| key.verify(&signed, &proof).is_ok());
    if is_proven || is_already_listed { Ok(key) } else { Err(DraftError::Unproven { party, role, name }) }
}

/// Parses a signature from 128 lower-case hexadecimal digits.
fn parse_signature(hex: &str) -> Option<Signature> {
    Some(Signature::from_bytes(base16ct::lower::decode_vec(hex).ok()?.try_into().ok()?))
}
