//! Parses the arguments and files that describe a cluster: replica addresses, the pinned root and target
//! names. Nothing here uses the network.

use std::{
    fs,
    io::{self, Read},
    path::Path,
};

use super::profile::{Profile, is_profile_file};
use crate::Failure;
use quorate_documents::root::VerifiedRoot;
use quorate_runtime::text_file;
use quorate_types::{MAX_ENVELOPE_BYTES, TargetId};

/// The default addresses of the replicas that `quorate dev` starts.
pub(crate) const DEV_REPLICA_URLS: [&str; 4] =
    ["http://127.0.0.1:7101", "http://127.0.0.1:7103", "http://127.0.0.1:7105", "http://127.0.0.1:7107"];

/// Returns the first address in a comma-separated list such as `QUORATE_REPLICAS`, for flags that take one
/// replica.
pub(crate) fn parse_first_address(listed: &str) -> Result<String, std::convert::Infallible> {
    Ok(listed.split(',').next().unwrap_or_default().trim().to_owned())
}

/// Parses a target name given on the command line.
pub(crate) fn parse_target(name: &str) -> Result<TargetId, String> {
    TargetId::new(name).map_err(|error| error.to_string())
}

/// Reads and verifies the pinned root in a file, or in a profile.
///
/// # Errors
/// Returns [`Failure`] with code 1 if the file cannot be read, and 4 if it does not contain a valid root.
pub(crate) fn read_root(path: &Path) -> Result<VerifiedRoot, Failure> {
    let refused = |error| Failure::refusal_error(anyhow::anyhow!("{}: {error}", path.display()));
    let bytes = read_envelope(path)?;
    // A root in JSON stays valid under any file name.
    let is_profile = is_profile_file(path) && !bytes.trim_ascii_start().starts_with(b"{");
    let bytes = if is_profile { Profile::read(path)?.root.into_bytes() } else { bytes };
    VerifiedRoot::verify_pinned(&bytes).map_err(refused)
}

/// Reads the file of a signed document.
///
/// # Errors
/// Returns [`Failure`] with code 1 if the file cannot be read.
pub(crate) fn read_envelope(path: &Path) -> Result<Vec<u8>, Failure> {
    read_document(path, MAX_ENVELOPE_BYTES)
}

/// Reads a document and converts it to UTF-8.
///
/// An oversized document is truncated to `longest + 1` bytes, so that the caller's size check still rejects
/// it.
pub(crate) fn read_document(path: &Path, longest: usize) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    // UTF-16 needs at most twice as many bytes, plus a byte order mark.
    let file =
        fs::File::open(path).and_then(|file| file.take(2 * longest as u64 + 4).read_to_end(&mut bytes));
    file.map_err(|error: io::Error| {
        Failure::operation_error(anyhow::Error::new(error).context(format!("cannot read {}", path.display())))
    })?;
    let mut text = text_file::to_utf8(bytes);
    text.truncate(longest + 1);
    Ok(text)
}
