//! The output of `quorate root sign`: who has signed the next root, and how many signatures are missing.

use std::{collections::BTreeSet, fmt, path::Path};

use serde::Serialize;

use quorate_documents::root::{Root, VerifiedRoot};
use quorate_types::{Envelope, PublicKey};

/// The owners who have signed the next root, and the number of signatures still needed.
#[derive(Serialize)]
#[serde(tag = "event", rename = "next_root_signed")]
pub(super) struct RootSigningProgress {
    file: String,
    signed_by: Vec<String>,
    /// The number of signatures still needed from the current owners.
    missing: usize,
    /// The number of signatures still needed from the next root's owners.
    missing_next: usize,
}

impl RootSigningProgress {
    /// Counts the signatures in `envelope`. A root needs enough of both the current owners and its own.
    pub(super) fn new(file: &Path, before: &VerifiedRoot, next: &Root, envelope: &Envelope) -> Self {
        let signing_owners = |root: &Root| -> Vec<String> {
            let owners = root.owners.iter().filter(|owner| {
                PublicKey::from_bytes(owner.ed25519.as_bytes())
                    .is_ok_and(|key| envelope.signatures().iter().any(|(signer, _)| *signer == key.id()))
            });
            owners.map(|owner| owner.name.clone()).collect()
        };
        let current_signers = signing_owners(before.root());
        let next_signers = signing_owners(next);
        let count_missing =
            |root: &Root, signers: &[String]| (root.owner_threshold as usize).saturating_sub(signers.len());
        let missing = count_missing(before.root(), &current_signers);
        let missing_next = count_missing(next, &next_signers);
        let signed_by: BTreeSet<String> = current_signers.into_iter().chain(next_signers).collect();
        Self {
            file: file.display().to_string(),
            signed_by: signed_by.into_iter().collect(),
            missing,
            missing_next,
        }
    }
}

impl fmt::Display for RootSigningProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, signed_by, missing, missing_next } = self;
        write!(f, "{file}: signed by {}", signed_by.join(", "))?;
        if *missing == 0 && *missing_next == 0 {
            return write!(f, ": enough signatures\n  next: quorate cluster submit {file}");
        }
        write!(
            f,
            "; still missing: {missing} of the current owners, {missing_next} of the next epoch's \
             owners\n  next: pass the file to another owner"
        )
    }
}
