//! Shared steps for signing a first or a later root: reading the draft, comparing the fingerprint, and
//! writing the file.

use std::{fmt, fs, io, path::Path};

use super::roots::expiry_warning;
use crate::Failure;
use quorate_config::{draft::Draft, signer::Signer};
use quorate_documents::root::{PredecessorRoot, Root};
use quorate_runtime::{durable::replace_file, text_file};
use quorate_types::{Digest, Envelope};

pub(crate) fn parse_fingerprint(text: &str) -> Result<String, InvalidFingerprint> {
    let digits: String = text.to_lowercase().chars().filter(|digit| !digit.is_whitespace()).collect();
    let is_valid =
        digits.len() == FINGERPRINT_DIGITS && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    if is_valid { Ok(digits) } else { Err(InvalidFingerprint) }
}

#[derive(Debug, thiserror::Error)]
#[error("a fingerprint has {FINGERPRINT_DIGITS} hexadecimal digits")]
pub(crate) struct InvalidFingerprint;

/// The number of hexadecimal digits in a fingerprint. At 128 bits, forging another root with the same
/// fingerprint is infeasible.
const FINGERPRINT_DIGITS: usize = 32;

/// Checks that the root matches the fingerprint that the owner entered, then adds the owner's signature to
/// those already in `file`. `before` is the current root, or `None` if `root` is a cluster's first.
pub(crate) fn add_signature_to_file(
    file: &Path,
    root: &Root,
    fingerprint: &str,
    before: Option<PredecessorRoot<'_>>,
    owner_key: &Path,
) -> Result<Envelope, Failure> {
    let root_digest = Digest::of(&root.to_bytes()).to_string();
    if !root_digest.starts_with(fingerprint) {
        let error = anyhow::anyhow!(
            "the draft produces a root with a different fingerprint: {}",
            format_fingerprint(&root_digest)
        );
        return Err(Failure::refusal_error(error)
            .with_hint("review the changes to the draft, then compare the fingerprint again"));
    }
    if let Some(why) = expiry_warning(root) {
        return Err(invalid_file_failure(file, why)
            .with_hint("set a later `expires` in the draft, and compare the fingerprint again"));
    }

    let existing_envelope = match fs::read(file) {
        Ok(bytes) => Some(
            Envelope::from_json(&text_file::to_utf8(bytes))
                .map_err(|error| invalid_file_failure(file, error))?,
        ),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None, // This is the first signature.
        Err(error) => {
            return Err(Failure::operation_error(
                anyhow::Error::new(error).context(file.display().to_string()),
            ));
        }
    };

    let key = Signer::open(owner_key)?;
    let signed =
        root.sign_with(before, existing_envelope.as_ref(), key.public(), |message| key.sign(message));
    // The outer error is about the root and its file, and the inner one comes from the signer.
    let envelope =
        signed.map_err(|error| invalid_file_failure(file, error))?.map_err(Failure::refusal_error)?;
    replace_file(file, &envelope.to_json()).map_err(|error| {
        Failure::operation_error(anyhow::Error::new(error).context(file.display().to_string()))
    })?;
    Ok(envelope)
}

pub(crate) fn read_draft(file: &Path) -> Result<Draft, Failure> {
    let draft = Draft::read(file).map_err(Failure::config_error)?;
    draft
        .ok_or_else(|| Failure::operation_error(anyhow::anyhow!("{}: there is no such file", file.display())))
}

pub(crate) fn invalid_file_failure(file: &Path, error: impl fmt::Display) -> Failure {
    Failure::refusal_error(anyhow::anyhow!("{}: {error}", file.display()))
}

/// Formats a digest as a fingerprint in groups of four digits, which are easy to read aloud.
pub(crate) fn format_fingerprint(digest: &str) -> String {
    let digits: Vec<char> = digest.chars().take(FINGERPRINT_DIGITS).collect();
    digits.chunks(4).map(|group| group.iter().collect::<String>()).collect::<Vec<_>>().join(" ")
}
